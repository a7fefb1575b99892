//! Connects `raftmq send` and `raftmq receive` to the brokers, and adds advice for the user to their error messages.

use std::time::Duration;

use clap::Args;
use raftmq_api::time::format_duration;
use raftmq_api::{GetTopic, Problem, ProblemKind};
use raftmq_client::{Client, ClientConfig, ClientError};
use raftmq_message::matched_texts::{DELAY_TOO_LONG, NOT_LEADER};
use raftmq_world::World;
use tokio::time::{Instant, sleep};

use crate::cli::operations::spelling;
use crate::cli::outage;
use crate::cli::target::TargetArgs;
use crate::http_client::remote::RemoteService;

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
    async fn service(&self, world: &World) -> Option<RemoteService> {
        let (name_servers, _) = self.target.for_client(self.namesrv.as_deref(), world).await.ok()?;
        outage::service_of(&self.target.resolve(world).ok()?, &name_servers).await
    }

    /// Returns the end of a sentence if a topic does not exist, and a similar one does.
    pub(crate) async fn suggestion(&self, topic: &str, world: &World) -> Option<String> {
        spelling::of_request(&self.service(world).await?, &GetTopic { topic: topic.to_owned() }.into()).await
    }

    /// Adds a likely cause to an error: broker groups without a leader, or a misspelled topic.
    pub(crate) async fn explain_failure(
        &self,
        error: anyhow::Error,
        topic: &str,
        world: &World,
    ) -> anyhow::Error {
        use ProblemKind::{NotFound, OutcomeUnknown, Unavailable};
        let Some(&Problem { kind: kind @ (NotFound | Unavailable | OutcomeUnknown), .. }) =
            error.downcast_ref()
        else {
            return error;
        };
        let Some(service) = self.service(world).await else { return error };
        match outage::describe(&service).await {
            Some(outage) if kind == OutcomeUnknown => kind.with(format!("{outage}\n{error:#}")).into(),
            // A member's own error may name a leader that is long gone.
            Some(outage) => Unavailable.with(outage).into(),
            None if kind == NotFound
                && let Some(suggestion) = Box::pin(self.suggestion(topic, world)).await =>
            {
                kind.with(format!("there is no topic {topic}{suggestion}")).into()
            }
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

fn delay_limit_in(remark: &str) -> Option<u64> {
    remark.split_once(DELAY_TOO_LONG)?.1.split_once("ms")?.0.parse().ok()
}

/// Adds advice for the user to an error of the client.
pub(crate) fn explain(error: ClientError) -> Problem {
    kind_of(&error).with(match &error {
        ClientError::NoRoute { topic, .. } => format!(
            "there is no topic {topic}, or none of its broker groups has a leader: see `raftmq topic list` and `raftmq status`"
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
        // The node that this member takes for the leader may be long gone.
        ClientError::Refused { code: 14, remark, .. } if remark.starts_with(NOT_LEADER) => {
            "no leader of the broker group has answered: see `raftmq status`".to_owned()
        }
        ClientError::Refused { code: 13, remark, .. } if let Some(max_ms) = delay_limit_in(remark) => {
            format!("the delay is too long: the broker allows at most {}", format_duration(max_ms))
        }
        _ => crate::causes::with_causes(&error.into()),
    })
}
