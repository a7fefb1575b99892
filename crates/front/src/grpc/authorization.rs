//! Checks who makes a call, and whether it has the rights in the method's row of the table. The member that a client is connected
//! to checks each call, and the leader checks a forwarded one again, with the client's own signature and address.

use std::sync::atomic::Ordering;

use raftmq_access::{Actions, Denial, Need, Principal};
use raftmq_broker::queue::retry_queues::require_topic;
use raftmq_grpc::pb::Code;
use raftmq_grpc::{Method, Request};

use super::call::Call;
use super::failure::Failure;
use super::methods::{Protected, Traffic, spec_of};

/// The caller of one call. Without access control, it may do everything.
pub(super) struct Caller {
    principal: Option<Principal>,
    method: Method,
}

impl Caller {
    /// Checks the signature in the headers, so a stranger's request is never read.
    pub(super) fn authenticate(call: &Call, method: Method) -> Result<Self, Failure> {
        let context = &call.context;
        let mut caller = Self { principal: None, method };
        let Some(access) = context.enforced_access() else { return Ok(caller) };
        let connection = call.connection();
        // The users are read under the lock, so a call either is among the grants or is checked against newer users.
        let mut grants = connection.map(|connection| connection.grants.lock());
        let directory = context.login_users();
        let metadata = &call.metadata;
        match access.authenticate(&directory, call.peer.ip(), metadata.access_key(), |secret| {
            metadata.is_signed_with(secret)
        }) {
            Ok(principal) => {
                grants.iter_mut().for_each(|grants| grants.record(&principal, None));
                connection
                    .iter()
                    .for_each(|connection| connection.is_authenticated.store(true, Ordering::Relaxed));
                caller.principal = Some(principal);
                Ok(caller)
            }
            Err(_) if directory.version() == 0 => Err(Failure::new(
                Code::InternalServerError,
                "this broker cannot check logins, because it has no users yet, or no leader has confirmed its users",
            )),
            Err(denial) => Err(caller.deny(call, &denial)),
        }
    }

    /// Checks the topic and the group that a request names. A name that is missing stands for all topics or groups.
    pub(super) fn authorize(&self, call: &Call, request: &Request) -> Result<(), Failure> {
        let spec = spec_of(self.method);
        let actions = Actions::of(spec.actions);
        let group = Need::group(request.group(), actions);
        let topic = |reader| {
            require_topic(&call.context.state, request.topic(), reader, actions, |need| {
                self.require(call, need)
            })
        };
        match spec.protected {
            Protected::Nothing => Ok(()),
            Protected::Topic => topic(None),
            Protected::Group if request.group().is_empty() => Ok(()),
            Protected::Group => self.require(call, group),
            Protected::GroupAndTopic => self.require(call, group).and_then(|()| topic(Some(request.group()))),
        }
    }

    pub(super) fn require(&self, call: &Call, need: Need<'_>) -> Result<(), Failure> {
        let Some(principal) = &self.principal else { return Ok(()) };
        let mut grants = call.connection().map(|connection| connection.grants.lock());
        // The user may have lost the right while the request was arriving, or since its stream began.
        let present = match principal {
            Principal::User(user) => {
                call.context.login_users().user(&user.name).cloned().map(Principal::User)
            }
            other => Some(other.clone()),
        };
        let present = present.ok_or(Denial::Unauthenticated { cause: "unknown user" });
        present
            .and_then(|present| present.require(need, call.peer.ip()))
            .map_err(|denial| self.deny(call, &denial))?;
        grants.iter_mut().for_each(|grants| grants.record(principal, Some(need)));
        Ok(())
    }

    /// Counts a call that carries messages towards the caller's rate limits.
    pub(super) fn check_rate(&self, call: &Call) -> Result<(), Failure> {
        let limited = self.principal.as_ref().filter(|_| spec_of(self.method).traffic != Traffic::None);
        let Some((access, principal)) = call.context.enforced_access().zip(limited) else { return Ok(()) };
        let admitted = access.admit(principal, || call.charged_bytes);
        admitted.map_err(|limit| Failure::new(Code::TooManyRequests, format!("[RATE_LIMIT]{limit}")))
    }

    /// Records a denial in the audit log, and returns the failure for the client.
    fn deny(&self, call: &Call, denial: &Denial) -> Failure {
        if let Some(access) = call.context.enforced_access() {
            access.audit.record_denial(
                call.metadata.access_key().unwrap_or_default(),
                call.peer,
                self.method.name(),
                denial,
            );
        }
        let code = if matches!(denial, Denial::Unauthenticated { .. }) {
            Code::Unauthorized
        } else {
            Code::Forbidden
        };
        Failure::new(code, denial.to_string())
    }
}
