//! The events in the life of a message.

use std::collections::BTreeSet;

use raftmq_message::properties::names;
use raftmq_message::topic::{DLQ_PREFIX, RETRY_PREFIX, SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::messages::{GetMessage, Message};

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Event {
    /// Null for a present state whose beginning is not recorded.
    pub time_ms: Option<i64>,
    pub kind: EventKind,
    /// The consumer group.
    pub group: Option<String>,
    /// The number of the delivery, from 1 on. A resend starts the count again.
    pub attempt: Option<u32>,
    /// The consumer's id or host, if a lease or a trace records it.
    pub consumer: Option<String>,
    /// The message or copy that was stored at this time.
    pub message: Option<GetMessage>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// The message was stored for a later delivery.
    Scheduled,
    /// The delay ends.
    Due,
    Recalled,
    /// The message entered its queue.
    #[default]
    Stored,
    /// A consumer has popped the message, and still has it.
    InFlight,
    /// A trace records that a listener got the message, and no result.
    Received,
    ListenerSucceeded,
    ListenerFailed,
    /// A consumer sent the message back.
    Failed,
    /// The consumer group can get the message again from this time on.
    RetryDue,
    DeadLetter,
    Resent,
    Consumed,
    Filtered,
    Waiting,
    /// Events of this consumer group may be missing.
    Unknown,
}

impl Message {
    /// Returns true for a retry or a dead letter.
    pub fn is_copy(&self) -> bool {
        [RETRY_PREFIX, DLQ_PREFIX].iter().any(|prefix| self.target_topic().starts_with(prefix))
    }

    /// Returns the topic in which consumers get the message, once it no longer waits.
    fn target_topic(&self) -> &str {
        let waits = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC].contains(&self.topic.as_str());
        self.properties.get(names::REAL_TOPIC).filter(|_| waits).unwrap_or(&self.topic)
    }
}

/// Leaves out those results of a search that the timeline of another result includes.
pub fn distinct_messages(found: &[Message]) -> Vec<&Message> {
    let is_original = |message: &&Message| !message.is_copy() && message.target_topic() == message.topic;
    let mut ids: BTreeSet<_> = found.iter().filter(is_original).map(|message| &message.id).collect();
    let is_new = |message: &&Message| {
        let origin = message.properties.get(names::ORIGIN_MESSAGE_ID);
        found.iter().all(|other| Some(&other.offset_id) != origin)
    };
    // The oldest copy has the longest timeline.
    let oldest_first = found.iter().rev();
    let mut distinct: Vec<_> =
        oldest_first.filter(|one| is_original(one) || is_new(one) && ids.insert(&one.id)).collect();
    distinct.reverse();
    distinct
}
