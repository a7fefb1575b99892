//! Connects `raftmq send` and `raftmq receive` to the brokers, and adds advice for the user to their error messages.

use std::time::Duration;

use anyhow::anyhow;
use clap::Args;
use raftmq_client::{Client, ClientConfig, ClientError};
use raftmq_world::World;
use tokio::time::{Instant, sleep};

pub(crate) const DEFAULT_NAME_SERVER: &str = "127.0.0.1:9876";
/// A command waits this long for a route, because the leader of a new group first has to register its topics with the name
/// servers.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two lookups of a topic's route.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The name servers through which a command finds the brokers.
#[derive(Args, Clone, Debug)]
pub(crate) struct NameServerArgs {
    /// Name servers as host:port;host:port
    #[arg(long, value_name = "LIST", default_value = DEFAULT_NAME_SERVER)]
    namesrv: String,
}

impl NameServerArgs {
    /// Creates a client and waits until the name servers return the topic's route or, for a topic that does not exist yet, the
    /// default route through which a send creates it.
    ///
    /// # Errors
    /// Fails at once if no name server answers, and after a few seconds if they return no route.
    pub(crate) async fn connect(&self, world: World, topic: &str) -> anyhow::Result<Client> {
        let client = Client::new(ClientConfig { world, ..ClientConfig::new(&self.namesrv) });
        client.cluster_info().await.map_err(|error| self.explain(error))?;
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        while let Err(error) = client.routes().get_for_sending(topic).await {
            if Instant::now() >= deadline {
                return Err(self.explain(error));
            }
            sleep(ROUTE_POLL_INTERVAL).await;
        }
        Ok(client)
    }

    /// Adds advice for the user to an error of the client.
    pub(crate) fn explain(&self, error: ClientError) -> anyhow::Error {
        match &error {
            ClientError::NoRoute { topic, .. } => anyhow!(
                "there is no topic {topic} at {}; its first message creates it, unless the brokers have \
                 autoCreateTopicEnable off",
                self.namesrv
            ),
            ClientError::NameServer { .. } => anyhow!(
                "{error}; start one with `raftmq dev` or `raftmq cluster up`, or name another with --namesrv HOST:PORT; \
                 a secured group needs RAFTMQ_CLIENT_TOKEN and RAFTMQ_CLIENT_CA_FILE"
            ),
            _ => error.into(),
        }
    }
}
