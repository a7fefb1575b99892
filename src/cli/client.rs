//! Connects `raftmq send` and `raftmq receive` to the brokers, and adds advice for the user to their error messages.

use std::time::Duration;

use clap::Args;
use raftmq_api::{Problem, ProblemKind};
use raftmq_client::{Client, ClientConfig, ClientError};
use raftmq_world::World;
use tokio::time::{Instant, sleep};

use crate::cli::outage;
use crate::cli::target::TargetArgs;

/// These words are in the error for a topic without a route.
const NO_ROUTE: &str = "or none of its broker groups has a leader";
/// A command waits this long for a route, because the leader of a new group first has to register its topics with the name
/// servers.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause between two lookups of a topic's route.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The name servers through which a command finds the brokers.
#[derive(Args, Clone, Debug)]
pub(crate) struct NameServerArgs {
    /// Name servers as host:port;host:port. Default: the name servers of the cluster that `raftmq context show` prints
    #[arg(long, value_name = "LIST")]
    namesrv: Option<String>,
    #[command(flatten)]
    target: TargetArgs,
}

impl NameServerArgs {
    /// Adds the broker groups that have no leader to the error of a command that may have failed for that reason.
    pub(crate) async fn explain_outage(&self, error: anyhow::Error, world: &World) -> anyhow::Error {
        let kind = match error.downcast_ref::<Problem>() {
            Some(Problem { kind: ProblemKind::NotFound, detail }) if detail.contains(NO_ROUTE) => {
                ProblemKind::Unavailable
            }
            Some(Problem {
                kind: kind @ (ProblemKind::Unavailable | ProblemKind::OutcomeUnknown), ..
            }) => *kind,
            _ => return error,
        };
        let Ok(target) = self.target.resolve(world) else { return error };
        let Ok((name_servers, _)) = self.target.for_client(self.namesrv.as_deref(), world).await else {
            return error;
        };
        match outage::describe(&target, &name_servers).await {
            // A member's own error may name a leader that is long gone.
            Some(outage) if kind == ProblemKind::Unavailable => kind.with(outage).into(),
            Some(outage) => kind.with(format!("{outage}\n{error:#}")).into(),
            None if kind == ProblemKind::Unavailable && error.to_string().contains("the leader") => kind
                .with(format!("no leader of the broker group has answered: see `raftmq status`\n{error:#}"))
                .into(),
            None => error,
        }
    }

    /// Creates a client and waits until the name servers return the topic's route or, for a topic that does not exist yet, the
    /// default route through which a send creates it.
    ///
    /// # Errors
    /// Fails at once if no name server answers, and after a few seconds if they return no route.
    pub(crate) async fn connect(&self, world: World, topic: &str) -> anyhow::Result<Client> {
        let (name_servers, world) = self.target.for_client(self.namesrv.as_deref(), &world).await?;
        let client = Client::new(ClientConfig { world, ..ClientConfig::new(&name_servers) });
        client.cluster_info().await.map_err(explain)?;
        let deadline = Instant::now() + ROUTE_TIMEOUT;
        while let Err(error) = client.routes().get_for_sending(topic).await {
            if Instant::now() >= deadline {
                return Err(explain(error).into());
            }
            sleep(ROUTE_POLL_INTERVAL).await;
        }
        Ok(client)
    }
}

/// The cause of a [`ClientError::NameServer`].
#[derive(PartialEq, Eq)]
enum NameServerFault {
    NoPermission,
    Certificate,
    NoAnswer,
}

impl NameServerFault {
    /// The client's released API has only a text for this error, so this function alone reads it.
    fn of(reason: &str) -> Self {
        if reason.contains("code 16") {
            Self::NoPermission
        } else if reason.contains("certificate") {
            Self::Certificate
        } else {
            Self::NoAnswer
        }
    }
}

/// Returns the class of a client's error. docs/reference/errors.md explains the response codes.
pub(crate) fn kind_of(error: &ClientError) -> ProblemKind {
    match error {
        ClientError::Invalid(_) | ClientError::Refused { code: 13 | 23 | 29, .. } => ProblemKind::Invalid,
        ClientError::NoRoute { .. } | ClientError::Refused { code: 17 | 26, .. } => ProblemKind::NotFound,
        ClientError::NameServer { reason }
            if NameServerFault::of(reason) == NameServerFault::NoPermission =>
        {
            ProblemKind::Forbidden
        }
        ClientError::Refused { code: 16, .. } => ProblemKind::Forbidden,
        ClientError::Refused { code: 2 | 14, .. } => ProblemKind::Unavailable,
        ClientError::Refused { .. } => ProblemKind::Refused,
        ClientError::Malformed { .. } | ClientError::OffsetFile { .. } => ProblemKind::Failed,
        _ => ProblemKind::Unavailable,
    }
}

/// Adds advice for the user to an error of the client.
pub(crate) fn explain(error: ClientError) -> Problem {
    kind_of(&error).with(match &error {
        ClientError::NoRoute { topic, .. } => format!(
            "there is no topic {topic}, {NO_ROUTE}: see `raftmq cluster overview`. The first message to a \
             topic creates the topic, unless autoCreateTopicEnable is off on the brokers"
        ),
        ClientError::NameServer { reason } => match NameServerFault::of(reason) {
            NameServerFault::NoPermission => {
                let refusal = reason.rsplit_once("? ").map_or(&**reason, |(_, refusal)| refusal);
                format!("{refusal}; check RAFTMQ_CLIENT_TOKEN and the access rules of the user that it names")
            }
            // The server runs, and the reason has its own remedy.
            NameServerFault::Certificate => error.to_string(),
            NameServerFault::NoAnswer => format!(
                "{error}; check that the nodes are running, or name another name server with --namesrv \
                 HOST:PORT (the usual port is 9876). For a trial, start a node with `raftmq dev`. A secured cluster needs RAFTMQ_CLIENT_TOKEN and \
                 RAFTMQ_CLIENT_CA_FILE"
            ),
        },
        _ => crate::causes::with_causes(&error.into()),
    })
}
