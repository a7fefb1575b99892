//! Executes operations through the HTTP API of whichever node answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use raftmq_api::{HttpRequest, Problem, ProblemKind, Request, Service};
use raftmq_world::Network;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::{sleep, timeout};

use super::remote_error::RemoteError;
use super::request::{exchange, problem_of};

/// The next address is tried too if the one before has not answered in this time.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(50);
/// The search for a node that serves takes this long at most, as one of them may hang.
const SERVING_NODE_PATIENCE: Duration = Duration::from_secs(1);

/// Returns the first node that serves, or else the first that answers. An action must go to a single node, so
/// a query makes the choice.
pub(crate) async fn first_answering(
    network: &dyn Network,
    addresses: &[String],
) -> Result<String, RemoteError> {
    if let [only] = addresses {
        return Ok(only.clone());
    }
    // A node that has not joined its group, or is cut off, answers too.
    match timeout(SERVING_NODE_PATIENCE, first_available(network, addresses, "/health/serving")).await {
        Ok(Ok(serving)) => Ok(serving),
        _ => first_available(network, addresses, "/api/v1/session").await,
    }
}

async fn first_available(
    network: &dyn Network,
    addresses: &[String],
    path: &str,
) -> Result<String, RemoteError> {
    let probes = addresses.iter().zip(0..).map(|(address, turn)| {
        Box::pin(async move {
            sleep(NEXT_NODE_DELAY * turn).await;
            match exchange(network, "GET", address, path, "").await? {
                (502..=504, body) => {
                    Err(RemoteError::Other(problem_of(address, 503, &String::from_utf8_lossy(&body))))
                }
                _ => Ok(address.clone()),
            }
        })
    });
    let mut probes = FuturesUnordered::from_iter(probes);
    let mut errors = Vec::new();
    while let Some(result) = probes.next().await {
        match result {
            Ok(address) => return Ok(address),
            Err(error) => errors.push(error),
        }
    }
    // The refusal of a running node says more than a failed connection to another node.
    let telling = errors.into_iter().min_by_key(|error| matches!(error, RemoteError::NoConnection(_)));
    Err(telling.expect("a target has at least one address"))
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

    pub(crate) async fn address(&self) -> Result<&String, RemoteError> {
        self.chosen.get_or_try_init(|| first_answering(&*self.network, &self.addresses)).await
    }

    /// Executes an operation with a single request.
    pub(crate) async fn send(&self, request: Request) -> Result<Value, RemoteError> {
        let path = request.spec().path;
        let is_in_path = |name: &str| path.contains(&format!("{{{name}}}"));
        if let Some((name, _)) =
            request.fields().into_iter().find(|(name, text)| text.is_empty() && is_in_path(name))
        {
            return Err(RemoteError::Other(ProblemKind::Invalid.with(format!("the {name} is empty"))));
        }
        let address = self.address().await?;
        let HttpRequest { method, target, body } = request.to_http();
        let answer = exchange(&*self.network, method, address, &target, &body).await;
        let (status, body) = answer.map_err(|error| match error.into() {
            RemoteError::Other(problem)
                if problem.kind == ProblemKind::OutcomeUnknown && request.effect().is_none() =>
            {
                RemoteError::Other(ProblemKind::Unavailable.with(problem))
            }
            other => other,
        })?;
        match serde_json::from_slice(&body) {
            Ok(answer) if status == 200 => Ok(answer),
            _ => Err(RemoteError::of_answer(address, status, &body)),
        }
    }
}

impl Service for RemoteService {
    fn execute(&self, request: Request) -> BoxFuture<'_, Result<Value, Problem>> {
        Box::pin(async { Ok(self.send(request).await?) })
    }

    /// The node checks each operation when it gets it.
    fn check(&self, _: &Request) -> Result<(), Problem> {
        Ok(())
    }
}
