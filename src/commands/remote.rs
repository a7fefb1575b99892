//! Executes operations through the HTTP API of whichever node answers.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_ok};
use raftmq_api::text::quoted;
use raftmq_api::{GetSession, HttpRequest, Problem, ProblemKind, Request, Service};
use raftmq_world::Network;
use serde_json::Value;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use crate::admin::client::{connect, exchange};
use crate::causes::with_causes;

/// The next address is tried too if the one before has not answered in this time.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct RemoteService {
    network: Arc<dyn Network>,
    addresses: Vec<String>,
    chosen: OnceCell<String>,
}

impl RemoteService {
    pub(crate) fn new(network: Arc<dyn Network>, addresses: Vec<String>) -> Self {
        let only = addresses.first().filter(|_| addresses.len() == 1).cloned();
        Self { network, addresses, chosen: OnceCell::new_with(only) }
    }

    /// Returns the first node that answers. An action must go to a single node, so the choice is made with a query.
    async fn choose(&self) -> Result<String, Problem> {
        let probes = self.addresses.iter().zip(0..).map(|(address, turn)| {
            Box::pin(async move {
                sleep(NEXT_NODE_DELAY * turn).await;
                match self.send(address, GetSession {}.into()).await {
                    Err(problem) if problem.kind == ProblemKind::Unavailable => Err(problem),
                    answer => Ok(answer.map(|_| address.clone())),
                }
            })
        });
        select_ok(probes).await?.0
    }

    async fn send(&self, address: &str, request: Request) -> Result<Value, Problem> {
        let HttpRequest { method, target, body } = request.to_http();
        let stream = connect(&*self.network, address).await.map_err(|error| {
            let remedy = "start a node, or name others with --addr HOST:PORT,HOST:PORT";
            ProblemKind::Unavailable.with(format!("{}; {remedy}", with_causes(&error)))
        })?;
        let unanswered =
            if request.effect().is_some() { ProblemKind::OutcomeUnknown } else { ProblemKind::Unavailable };
        let answer = exchange(stream, &*self.network, (method, address, &target), &body).await;
        let (status, body) = answer.map_err(|error| unanswered.with(with_causes(&error)))?;
        match (status, serde_json::from_str::<Value>(&body)) {
            (200, Ok(answer)) => Ok(answer),
            _ => Err(serde_json::from_str(&body).unwrap_or_else(|_| {
                let cause = format!("{address} has answered {status} {}", quoted(body.trim()));
                ProblemKind::Failed
                    .with(format!("{cause}; a node of an earlier release does not have this command"))
            })),
        }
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
            self.send(self.chosen.get_or_try_init(|| self.choose()).await?, request).await
        })
    }

    /// The node checks each operation when it gets it.
    fn check(&self, _: &Request) -> Result<(), Problem> {
        Ok(())
    }
}
