//! Executes operations through the HTTP API of whichever node answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use raftmq_api::{HttpRequest, Problem, ProblemKind, Request, Service};
use raftmq_world::Network;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use crate::http::client::{exchange, problem_of};

/// The next address is tried too if the one before has not answered in this time.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(50);
/// The search for a node that serves takes this long at most, as one of them may hang.
const SERVING_NODE_PATIENCE: Duration = Duration::from_secs(1);

/// The errors that say so end a request that a node has not understood.
pub(crate) const EARLIER_RELEASE: &str = "an earlier release";
/// These words separate the failures of an action from the brokers that have made it.
pub(super) const PARTLY_MADE: &str = "; the change is made on ";
/// A node begins its error like this if it lacks an operation or a parameter.
const NOT_UNDERSTOOD: [&str; 3] = ["there is no operation", "there is no parameter", "unknown field"];

fn with_remedy(Problem { kind, detail }: Problem) -> Problem {
    let remedy = "; start a node, or name others with --addr HOST:PORT,HOST:PORT";
    Problem { kind, detail: if detail.starts_with("connect to") { detail + remedy } else { detail } }
}

/// Returns the first node that serves, or else the first that answers. An action must go to a single node, so
/// a query makes the choice.
pub(crate) async fn first_answering(network: &dyn Network, addresses: &[String]) -> Result<String, Problem> {
    if let [only] = addresses {
        return Ok(only.clone());
    }
    // A node that has not joined its group, or is cut off, answers too.
    match timeout(SERVING_NODE_PATIENCE, first_available(network, addresses, "/health/serving")).await {
        Ok(Ok(serving)) => Ok(serving),
        _ => first_available(network, addresses, "/api/v1/session").await,
    }
}

async fn first_available(network: &dyn Network, addresses: &[String], path: &str) -> Result<String, Problem> {
    let probes = addresses.iter().zip(0..).map(|(address, turn)| {
        Box::pin(async move {
            sleep(NEXT_NODE_DELAY * turn).await;
            match exchange(network, ("GET", address, path), "").await.map_err(with_remedy)? {
                (502..=504, body) => Err(problem_of(address, 503, &String::from_utf8_lossy(&body))),
                _ => Ok(address.clone()),
            }
        })
    });
    Ok(select_ok(probes).await?.0)
}

pub(crate) struct RemoteService {
    network: Arc<dyn Network>,
    addresses: Vec<String>,
    chosen: OnceCell<String>,
}

impl RemoteService {
    pub(crate) fn new(network: Arc<dyn Network>, addresses: Vec<String>) -> Self {
        Self { network, addresses, chosen: OnceCell::new() }
    }

    pub(super) async fn address(&self) -> Result<&String, Problem> {
        self.chosen.get_or_try_init(|| first_answering(&*self.network, &self.addresses)).await
    }

    async fn send(&self, address: &str, request: Request) -> Result<Value, Problem> {
        let HttpRequest { method, target, body } = request.to_http();
        let answer = exchange(&*self.network, (method, address, &target), &body).await;
        let (status, body) = answer.map_err(|problem| match problem.kind {
            ProblemKind::OutcomeUnknown if request.effect().is_none() => {
                ProblemKind::Unavailable.with(problem)
            }
            _ => with_remedy(problem),
        })?;
        if let (200, Ok(answer)) = (status, serde_json::from_slice(&body)) {
            return Ok(answer);
        }
        let problem = problem_of(address, status, &String::from_utf8_lossy(&body));
        let lacks_api = matches!(status, 404 | 405)
            && body.starts_with(b"{")
            && serde_json::from_slice::<Problem>(&body).is_err();
        if lacks_api || NOT_UNDERSTOOD.iter().any(|start| problem.detail.starts_with(start)) {
            return Err(ProblemKind::Failed
                .with(format!("{problem}; a node of {EARLIER_RELEASE} does not have this command")));
        }
        Err(if problem.detail.contains(PARTLY_MADE) {
            ProblemKind::OutcomeUnknown.with(problem)
        } else {
            problem
        })
    }
}

impl Service for RemoteService {
    fn execute(&self, request: Request) -> BoxFuture<'_, Result<Value, Problem>> {
        Box::pin(async {
            let path = request.spec().path;
            let is_in_path = |name: &str| path.contains(&format!("{{{name}}}"));
            if let Some((name, _)) =
                request.fields().into_iter().find(|(name, text)| text.is_empty() && is_in_path(name))
            {
                return Err(ProblemKind::Invalid.with(format!("the {name} is empty")));
            }
            self.send(self.address().await?, request).await
        })
    }

    /// The node checks each operation when it gets it.
    fn check(&self, _: &Request) -> Result<(), Problem> {
        Ok(())
    }
}
