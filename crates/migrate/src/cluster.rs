//! Sends requests to the name servers and brokers of a cluster, which may be RocketMQ's or RaftMQ's.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use raftmq_remoting::body::ClusterInfo;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, ConnectionPool, fastjson};
use raftmq_world::World;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const IN_FLIGHT_MAX: usize = 256;
/// A request is repeated for this long while its broker has no leader. DLedger needs some 20 s to register a new one.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(40);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct Cluster {
    pool: ConnectionPool,
    pub(crate) name_servers: Vec<String>,
    /// The brokers as of the last answer of a name server.
    known: RefCell<ClusterInfo>,
}

/// The error of a server that is down or out of reach.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NoAnswer(String);

/// Returns a request with these header fields.
pub(crate) fn command<const N: usize>(code: i32, fields: [(&str, &str); N]) -> Command {
    Command::request(code, fields.into_iter().collect())
}

/// Returns `answer` if it reports success. `server` is its sender.
pub(crate) fn successful(server: &str, answer: Command) -> anyhow::Result<Command> {
    let hint = if answer.code == response::NO_PERMISSION {
        "; set RAFTMQ_CLIENT_TOKEN to the login of a user who is a super user on both the old and \
             the new brokers"
    } else {
        ""
    };
    ensure!(
        answer.code == response::SUCCESS,
        "{server} refuses with code {}: {}{hint}",
        answer.code,
        answer.remark.as_deref().unwrap_or_default()
    );
    Ok(answer)
}

/// Decodes the body of an answer that has to report success.
pub(crate) fn body_of<T: DeserializeOwned>(server: &str, answer: Command) -> anyhow::Result<T> {
    fastjson::parse(&successful(server, answer)?.body)
        .map_err(|error| anyhow!("{server} has sent an unreadable answer: {error}"))
}

impl Cluster {
    /// Connects to all name servers, because each of them has to learn of every step.
    pub(crate) async fn connect(name_servers: Vec<String>, world: &World) -> anyhow::Result<Self> {
        ensure!(!name_servers.is_empty(), "no name server is given: expected host:port;host:port");
        let pool = ConnectionPool::new(world.network.clone(), CONNECT_TIMEOUT, IN_FLIGHT_MAX);
        let cluster = Self { pool, name_servers, known: RefCell::default() };
        cluster.refresh().await.map_err(|error| match error.is::<raftmq_remoting::CallError>() {
            true => NoAnswer(format!("{error:#}")).into(),
            false => error,
        })?;
        Ok(cluster)
    }

    /// Asks the first name server that answers for the brokers.
    async fn refresh(&self) -> anyhow::Result<()> {
        let mut failure = anyhow!("there is no name server");
        for addr in &self.name_servers {
            match self
                .call(addr, command(request::GET_BROKER_CLUSTER_INFO, []))
                .await
                .and_then(|answer| body_of(addr, answer))
            {
                Ok(info) => {
                    self.known.replace(info);
                    return Ok(());
                }
                Err(error) => failure = error,
            }
        }
        Err(failure.context("cannot ask a name server for the brokers"))
    }

    /// Returns the name and the cluster of each registered broker.
    pub(crate) fn brokers(&self) -> Vec<(String, String)> {
        let known = self.known.borrow();
        known.broker_addr_table.iter().map(|(name, broker)| (name.clone(), broker.cluster.clone())).collect()
    }

    /// Returns the addresses of all members of a broker.
    pub(crate) fn members(&self, broker: &str) -> Vec<String> {
        let known = self.known.borrow();
        known
            .broker_addr_table
            .get(broker)
            .into_iter()
            .flat_map(|broker| broker.broker_addrs.values().cloned())
            .collect()
    }

    /// Sends a request to one address, and returns any answer.
    pub(crate) async fn call(&self, addr: &str, request: Command) -> anyhow::Result<Command> {
        Ok(self.pool.call(addr, request, REQUEST_TIMEOUT).await?)
    }

    /// Sends a request to every name server, and fails unless all report success.
    pub(crate) async fn tell_name_servers(&self, request: Command) -> anyhow::Result<()> {
        for addr in &self.name_servers {
            successful(addr, self.call(addr, request.clone()).await?)?;
        }
        Ok(())
    }

    /// Sends an idempotent request to a broker's leader, and returns any answer. Waits for a failover.
    pub(crate) async fn call_broker(&self, broker: &str, request: Command) -> anyhow::Result<Command> {
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        loop {
            let leader = self
                .known
                .borrow()
                .broker_addr_table
                .get(broker)
                .and_then(|data| data.broker_addrs.get(&0).cloned());
            let answer =
                async { self.call(&leader.context("no leader is registered")?, request.clone()).await };
            let is_late = Instant::now() >= deadline;
            match answer.await {
                Ok(answer) if is_late || !is_temporary(answer.code) => return Ok(answer),
                Err(error) if is_late => bail!(NoAnswer(format!("{broker} does not answer: {error:#}"))),
                _ => sleep(RETRY_PAUSE).await,
            }
            self.refresh().await?;
        }
    }

    /// Like [`Self::call_broker`], and fails unless the broker reports success.
    pub(crate) async fn tell(&self, broker: &str, request: Command) -> anyhow::Result<Command> {
        successful(broker, self.call_broker(broker, request).await?)
    }

    /// Like [`Self::tell`], and decodes the answer's body.
    pub(crate) async fn ask<T: DeserializeOwned>(&self, broker: &str, request: Command) -> anyhow::Result<T> {
        body_of(broker, self.call_broker(broker, request).await?)
    }
}

pub(crate) fn is_temporary(code: i32) -> bool {
    matches!(code, response::SYSTEM_BUSY | response::SERVICE_NOT_AVAILABLE | response::NOT_LEADER_FOR_QUEUE)
}
