//! Finds the send-backs whose refusal would lose a message, because their client commits past it after any answer.
//!
//! Such a request is *held*: it has a forwarding queue apart from the client's other requests, in which it is tried again after
//! a temporary refusal. Its [`Keeper`] decides for how long. Only the member to which the client is connected holds a request, and
//! a leader tells that member about every refusal. `docs/internals/hand-backs.md` says what each official client does.

use raftmq_broker::clients::accepting_broker;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::reply::{Refusal, RefusalReason};

/// The version number that the C++ client reports up to its release 1.2.4.
const OLD_CPP_VERSION_MAX: i32 = 63;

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
            _ => is_old_cpp(command).then_some(Self::Broker),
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

/// Returns true if this member holds the request, so that only its forwarding queue may refuse it.
pub(super) fn is_held(channel: &Channel, command: &Command) -> bool {
    Keeper::of(command).is_some() && accepting_broker(channel.id) == 0
}

/// Returns true if the sender is the C++ client up to 1.2.4, or one that wraps it.
pub(super) fn is_old_cpp(command: &Command) -> bool {
    command.language == language::CPP && command.version <= OLD_CPP_VERSION_MAX
}
