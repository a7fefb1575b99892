//! Sends single requests to the leader of the first broker group, for workloads that have to know the outcome of every try.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_client::{Client, ClientError, Routed};
use raftmq_remoting::Command;
use raftmq_remoting::codes::response;
use tokio::time::{sleep, timeout};

use crate::sequential_producer::BROKER_NAME;

/// The pause before a failed request is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct LeaderCalls {
    client: Client,
    /// A topic that is never deleted. Its route shows the current leader.
    routed_topic: String,
    /// The timeout of one try of a request.
    try_timeout: Duration,
    routed: Mutex<Option<Routed>>,
}

impl LeaderCalls {
    pub(crate) fn new(client: Client, routed_topic: &str, try_timeout: Duration) -> Self {
        Self { client, routed_topic: routed_topic.to_owned(), try_timeout, routed: Mutex::default() }
    }

    /// Sends a request once. After a failure, it looks the leader up again and pauses.
    pub(crate) async fn call(&self, request: Command) -> Result<Command, ClientError> {
        let result = self.try_call(request).await;
        if result.as_ref().map_or(true, |answer| answer.code == response::SERVICE_NOT_AVAILABLE) {
            let after = self.routed.lock().take().map_or(0, |routed| routed.lookup);
            let refreshed = self.client.routes().refresh(&self.routed_topic, after, false);
            // A failed lookup is ignored, because the next request fetches the route itself.
            let routed = timeout(self.try_timeout, refreshed).await.ok().and_then(Result::ok);
            *self.routed.lock() = routed;
            sleep(RETRY_PAUSE).await;
        }
        result
    }

    async fn try_call(&self, request: Command) -> Result<Command, ClientError> {
        let cached_route = self.routed.lock().clone();
        let routed = match cached_route {
            Some(routed) => routed,
            None => self.client.routes().get(&self.routed_topic).await?,
        };
        let unroutable =
            || ClientError::Unroutable { topic: self.routed_topic.clone(), what: "leader".to_owned() };
        let leader = routed.route.leader(BROKER_NAME).ok_or_else(unroutable)?;
        let connection = self.client.connection_within(leader, self.try_timeout).await?;
        Ok(connection.call(request, self.try_timeout).await?)
    }
}
