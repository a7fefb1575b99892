//! The table of the properties that only the broker sets, and on which brokers and consumers therefore rely.
//!
//! A sent message loses them. It is not refused, because applications send messages that they have received.

use raftmq_message::properties::{self, names};

use crate::queue::kind::QueueKind;

/// Returns true if a client cannot set this property in a message to a queue of this kind.
#[inline]
pub(super) fn is_broker_property(name: &str, kind: QueueKind) -> bool {
    match name {
        // The broker adds these to every message.
        names::MSG_REGION | names::TRACE_ON | names::CLUSTER => true,
        // These say where and when a waiting message is delivered.
        names::REAL_TOPIC | names::REAL_QID | names::TIMER_OUT_MS | names::TIMER_ENQUEUE_MS => true,
        // These select the group that gets a retry, and the deliveries that count as attempts.
        names::ORIGIN_GROUP | names::INTERRUPTED_DELIVERIES => true,
        // This decides who may read a copy.
        names::GUARDED_TOPIC => true,
        // This decides which reset or discard gives up a retry.
        names::READ_FROM => true,
        // A consumer copies this when it stores the retry of a dead letter.
        names::DEAD_IN => !kind.is_retries(),
        // A consumer would acknowledge with this receipt instead of the one that it gets.
        names::POP_CK => true,
        // A reader of a light queue takes this for its offset there.
        names::MULTI_QUEUE_OFFSET => true,
        // This marks a dead letter as resent, so that an operator's next resend skips it.
        names::RESENT_FROM => true,
        // This decides in which light queue a dead letter is resent.
        super::failed_delivery::POPPED_FROM => true,
        // These report what the broker has done with a half message or a reply.
        names::TRANSACTION_CHECK_TIMES | names::TRAN_PREPARED_QUEUE_OFFSET | names::PUSH_REPLY_TIME => true,
        // A consumer takes a retry or dead letter for a message of the topic that these name. It sets them
        // itself when it sends a failed message to its group's topics.
        names::RETRY_TOPIC | names::DLQ_ORIGIN_TOPIC | names::DLQ_ORIGIN_MESSAGE_ID => {
            kind == QueueKind::Ordinary
        }
        _ => false,
    }
}

/// Returns the properties of a client's message to a queue of this kind without those that only the broker sets.
pub fn remove_broker_properties(list: &str, kind: QueueKind) -> String {
    properties::from_pairs(properties::iter(list).filter(|(name, _)| !is_broker_property(name, kind)))
}
