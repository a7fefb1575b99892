//! Finds the requests whose refusal would lose a message, because their client takes every answer for a success.
//!
//! Such a request is *held*: it has a forwarding queue apart from the client's other requests, in which it is tried again after
//! a temporary refusal. If it has not succeeded by its deadline, it is dropped without an answer, and the client keeps the
//! message. Only the member to which the client is connected does that. A leader tells that member about every refusal.
//! `docs/internals/hand-backs.md` says what each official client does.

use raftmq_broker::clients::accepting_broker;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::reply::{Refusal, RefusalReason};

/// Returns true for a send-back of the Go client. Up to 2.1.2 it commits past the message after any answer. Later versions read
/// the response code, but they report the same version number, and silence is safe for them too.
pub(super) fn takes_any_answer_for_success(command: &Command) -> bool {
    command.code == request::CONSUMER_SEND_MSG_BACK
        && command.language == language::GO
        && !command.is_oneway()
}

/// Returns true if this member holds the request, so that no refusal of it may be written to `channel`.
pub(super) fn is_held(channel: &Channel, command: &Command) -> bool {
    takes_any_answer_for_success(command) && accepting_broker(channel.id) == 0
}

/// Returns true if another attempt may succeed, and cannot store a second copy.
pub(super) fn is_worth_another_attempt(refusal: &Refusal) -> bool {
    refusal.code == response::SERVICE_NOT_AVAILABLE && refusal.reason != RefusalReason::OutcomeUnknown
}

/// Logs why a held request gets no answer, as its client only sees a timeout.
pub(super) fn log_dropped(context: &GroupContext, channel: &Channel, refusal: &Refusal) {
    let Refusal { code, remark, .. } = refusal;
    let (peer, now_ms) = (channel.peer, context.process.uptime_ms());
    if let Some(before) = context.refusal_log.record(&peer.ip().to_string(), *code, now_ms) {
        tracing::warn!(
            event = "client-refused", %peer, code, %remark, before,
            "a Go consumer's failed message cannot be stored for a retry: the consumer gets no answer, so it \
             keeps the message and tries it again by itself"
        );
    }
}
