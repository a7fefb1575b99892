//! A copy of a broker group's users, for a name server that runs without a group of its own.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use raftmq_access::Directory;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, ConnectionPool};
use raftmq_world::Network;

use crate::handler::RequestHandler;
use crate::permissions::ClusterUsers;

/// The copy is compared with the group's users at this interval, which bounds the delay of a revocation.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct UserCopy(RwLock<Option<ClusterUsers>>);

impl UserCopy {
    pub(crate) fn get(&self) -> Option<ClusterUsers> {
        self.0.read().clone()
    }

    /// Keeps the copy equal to the users of the registered group whose name sorts first. It stays as it is while that group has no
    /// leader. Never returns.
    pub(crate) async fn keep_current(&self, handler: &RequestHandler, network: Arc<dyn Network>) {
        let pool = ConnectionPool::new(network, REQUEST_TIMEOUT, 1);
        loop {
            if let Some((cluster, leader)) = handler.first_leader()
                && let Err(reason) = self.refresh(&pool, &cluster, &leader).await
            {
                tracing::warn!(
                    event = "no-users",
                    leader,
                    "the name server cannot fetch the users: {reason}"
                );
            }
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    }

    async fn refresh(&self, pool: &ConnectionPool, cluster: &str, leader: &str) -> Result<(), String> {
        let known = self.get().map(|(_, directory)| directory.revision()).unwrap_or_default();
        let request =
            Command::request(request::GET_USER_DIRECTORY, [("known", known.as_str())].into_iter().collect());
        let answer = pool.call(leader, request, REQUEST_TIMEOUT).await.map_err(|error| error.to_string())?;
        if answer.code != response::SUCCESS {
            return Err(answer.remark.unwrap_or_default());
        }
        if !answer.body.is_empty() {
            let directory = Directory::from_bytes(&answer.body).ok_or("the answer is of another release")?;
            *self.0.write() = Some((cluster.into(), Arc::new(directory)));
        }
        Ok(())
    }
}
