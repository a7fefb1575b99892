//! Finds the send-backs whose refusal would lose a message, because their client commits past it after any answer.
//!
//! Such a request is *held*: it has a forwarding queue apart from the client's other requests, in which it is tried again after
//! a temporary refusal. Its [`Keeper`] decides for how long. Only the member to which the client is connected holds a request, and
//! a leader tells that member about every refusal. `docs/internals/hand-backs.md` says what each official client does.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use raftmq_broker::clients::accepting_broker;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::reply::{Refusal, RefusalReason};

/// The side that has to keep a failed message while its copy cannot be stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Keeper {
    /// The Go client keeps the message only if it gets no answer. So the request is dropped unanswered before the client's
    /// timeout. Versions after 2.1.2 read the response code, but report the same number, and silence is safe for them too.
    Client,
    /// The C++ client up to 1.2.4 commits even after a timeout, so the request waits for a leader long after the client has gone
    /// on. If it is given up, the connection is closed, and the consumer then has to go back to its stored offset.
    Broker,
}

impl Keeper {
    /// Returns `None` unless the request is a send-back whose client would lose the message after a refusal.
    pub(super) fn of(command: &Command) -> Option<Self> {
        if command.code != request::CONSUMER_SEND_MSG_BACK || command.is_oneway() {
            return None;
        }
        match command.language {
            language::GO => Some(Self::Client),
            _ => command.is_from_old_cpp().then_some(Self::Broker),
        }
    }

    /// Returns true if another attempt may succeed. After an unknown outcome it may also store a second copy, which is only
    /// worth it if the client has not kept the message.
    pub(super) fn retries_after(self, refusal: &Refusal) -> bool {
        refusal.code == response::SERVICE_NOT_AVAILABLE
            && (self == Self::Broker || refusal.reason != RefusalReason::OutcomeUnknown)
    }

    /// Logs why a held request is given up, as its client does not tell.
    pub(super) fn log_failure(self, context: &GroupContext, channel: &Channel, refusal: &Refusal) {
        let Refusal { code, remark, .. } = refusal;
        let peer = channel.peer;
        let now_ms = context.process.uptime_ms();
        let sender = format!("{self:?} {}", peer.ip());
        let Some(before) = context.refusal_log.record(&sender, *code, now_ms) else { return };
        match self {
            Self::Client => tracing::warn!(
                event = "client-refused", %peer, code, %remark, before,
                "a Go consumer's failed message cannot be stored for a retry: the consumer gets no answer, so it \
                 keeps the message and tries it again by itself"
            ),
            Self::Broker => tracing::warn!(
                event = "client-refused", %peer, code, %remark, before,
                "a C++ consumer's failed message cannot be stored for a retry: its connection is closed, so that it \
                 gets the messages since its last commit again"
            ),
        }
    }
}

/// Watches a connection over which an old C++ consumer sends messages back but does not pull, as when its route has a host name.
/// The client drops send-backs while such a connection opens and when it breaks, so it has to go back at both times.
#[derive(Default)]
pub(super) struct SendBackWatch {
    /// The consumer groups that have sent messages back, each with true if it pulls over another connection.
    groups: BTreeMap<String, bool>,
}

impl SendBackWatch {
    pub(super) fn observe(&mut self, context: &GroupContext, channel: &Channel, command: &Command) {
        if Keeper::of(command) == Some(Keeper::Broker)
            && let Some(group) = command.ext.get("group")
            && !self.groups.contains_key(&*group)
            && context.state.groups.has(&group)
        {
            channel.carries_send_backs.store(true, Ordering::Relaxed);
            self.groups.insert(group.to_string(), rewind_if_pulling_elsewhere(context, channel, &group));
        }
    }

    pub(super) fn end(&self, context: &GroupContext, channel: &Channel) {
        for (group, _) in self.groups.iter().filter(|(_, pulls_elsewhere)| **pulls_elsewhere) {
            rewind_if_pulling_elsewhere(context, channel, group);
        }
    }
}

/// Returns true unless the consumer group pulls over this connection. A send-back names no client, so all consumers of the
/// consumer group on that host then go back.
fn rewind_if_pulling_elsewhere(context: &GroupContext, channel: &Channel, group: &str) -> bool {
    let of_host = context.connections.of_host(channel.peer.ip());
    // A member forwards the pulls and the send-backs of one connection over two streams.
    if of_host.iter().any(|other| other.peer == channel.peer && other.resumed_queues.lock().has_group(group))
    {
        return false;
    }
    of_host.iter().for_each(|other| other.resumed_queues.lock().doubt(group, context.process.uptime_ms()));
    true
}

/// Returns true if this member holds the request, so that only its forwarding queue may refuse it.
pub(super) fn is_held(channel: &Channel, command: &Command) -> bool {
    Keeper::of(command).is_some() && accepting_broker(channel.id) == 0
}
