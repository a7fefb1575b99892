//! Executes operations for one caller: checks its permissions, and records its actions in the audit log.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use raftmq_access::Principal;
use raftmq_api::language::Language;
use raftmq_api::{Problem, ProblemKind, Request, Service, Session};
use serde_json::{Value, json};

use crate::cluster::Admin;
use crate::keyed_lists;
use crate::permissions::{Caller, role_of};

#[derive(Clone)]
struct CallerSession {
    admin: Arc<Admin>,
    caller: Caller,
}

impl Admin {
    pub fn session(self: &Arc<Self>, caller: Caller) -> Arc<dyn Service> {
        Arc::new(CallerSession { admin: self.clone(), caller })
    }
}

impl CallerSession {
    async fn run(self, request: Request) -> Result<Value, Problem> {
        let node = self.admin.node();
        let Caller { principal, address } = &self.caller;
        let request = request.with_absolute_times(node.world.clock.now_ms(), |utc_ms| utc_ms);
        // The audit log has one language.
        let effect = Language::English.apply(|| request.effect());
        let audit = node.access.as_ref().map(|access| &access.audit).zip(principal.as_ref());
        let mut description = format!("{}: {}", request.spec().name, effect.as_deref().unwrap_or("a query"));
        if let Err(denial) = self.caller.check(node, &request) {
            audit.inspect(|(audit, principal)| {
                audit.record_denial(principal.name(), *address, &description, &denial)
            });
            return Err(ProblemKind::Forbidden.with(denial));
        }
        if let Request::GetSession(_) = request {
            return Ok(json!(Session {
                user: principal.as_ref().map(|principal| principal.name().to_owned()),
                role: role_of(self.caller.role(&node.cluster)),
                cluster: node.cluster.clone(),
                node: node.node_id,
                version: env!("CARGO_PKG_VERSION").to_owned(),
            }));
        }
        if effect.is_none() && request.parameters().contains_key("sort") {
            return Box::pin(request.fill_page(&self, 1)).await;
        }
        if let Request::ImportUsers(import) = &request {
            description += &format!(" The file has: {}", import.summary());
        }
        let result = Box::pin(self.execute_within_limits(request)).await;
        if let Some((audit, principal)) = audit.filter(|_| effect.is_some()) {
            audit.record_change(
                principal.name(),
                *address,
                &description,
                result.as_ref().err().map(|problem| &*problem.detail),
            );
        }
        result
    }

    /// Counts the operations that carry messages towards the user's rate limits, like the same requests on the client port.
    async fn execute_within_limits(&self, request: Request) -> Result<Value, Problem> {
        let limited = self.admin.node().access.as_ref().zip(self.caller.principal.as_ref());
        let admit = |bytes: &dyn Fn() -> usize| {
            let admitted =
                limited.map_or(Ok(()), |(access, principal)| access.admit(principal, || bytes() as u64));
            admitted.map_err(|limit| ProblemKind::TooManyRequests.with(limit))
        };
        let reads_messages = matches!(
            request,
            Request::ListMessages(_)
                | Request::SearchMessages(_)
                | Request::GetMessage(_)
                | Request::ListDeadLetters(_)
                | Request::ListDelayed(_)
                | Request::ListRetries(_)
                | Request::ListInFlight(_)
                | Request::ListTransactions(_)
        );
        // The size of these is known only afterwards, and each takes a thread and memory that users share.
        let is_costly = reads_messages
            || matches!(
                request,
                Request::ResendDeadLetters(_)
                    | Request::ResendMessage(_)
                    | Request::RedeliverMessage(_)
                    | Request::SkipMessage(_)
            );
        let _turn = match limited {
            Some((_, Principal::User(user))) if is_costly => Some(self.admin.turns.take(&user.name).await),
            _ => None,
        };
        match &request {
            Request::SendMessage(send) => admit(&|| json!(send).to_string().len())?,
            _ if is_costly => admit(&|| 0)?,
            _ => {}
        }
        let answer = keyed_lists::execute(&self.admin, request, &self.caller).await?;
        if let Some((access, _)) = limited.filter(|_| reads_messages) {
            self.caller.charge(Some(access), answer.to_string().len());
        }
        Ok(answer)
    }
}

impl Service for CallerSession {
    fn execute(&self, request: Request) -> BoxFuture<'_, Result<Value, Problem>> {
        if request.effect().is_none() {
            return Box::pin(self.clone().run(request));
        }
        // An action has a task of its own, so that it reaches all brokers and the audit log even if its caller disconnects.
        let task = raftmq_world::spawn(Language::current().scope(self.clone().run(request)));
        Box::pin(async { task.await.unwrap_or_else(|error| Err(ProblemKind::OutcomeUnknown.with(error))) })
    }

    fn check(&self, request: &Request) -> Result<(), Problem> {
        self.caller.check(self.admin.node(), request).map_err(|denial| ProblemKind::Forbidden.with(denial))
    }

    fn validate(&self, request: &Request) -> Result<(), Problem> {
        self.admin.members.validate(request)
    }
}
