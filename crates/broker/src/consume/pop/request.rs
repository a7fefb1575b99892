//! A request to pop messages, and its result.

use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_store::LogSlice;

use crate::queue::denied_topics::DeniedTopics;
use crate::queue::filter::Filter;

/// This many interrupted deliveries in a row use up no attempt. A consumer then gets such messages one at a
/// time, so that the next interruption is charged to the one that has caused it.
pub(super) const FREE_INTERRUPTIONS_MAX: u32 = 3;

/// The position at which a group begins a topic in which it has no offset.
#[derive(Clone, Copy, Debug)]
pub enum StartAt {
    First,
    /// The last message, or an earlier [start](crate::queue::starts).
    Last,
}

pub struct Receive {
    pub group: String,
    pub topic: String,
    /// `None` reads all queues.
    pub queue_id: Option<u32>,
    /// If true, this reads the lite topics of `client_id` instead of queues, and each in order.
    pub is_lite: bool,
    pub filter: Filter,
    pub denied: DeniedTopics,
    /// 0 leases nothing, and only asks whether there is a message.
    pub max_messages: usize,
    pub invisible: Duration,
    /// The time for which the request may wait for a message.
    pub wait: Duration,
    pub start: StartAt,
    /// If true, a queue yields nothing while one of its messages is in flight.
    pub is_orderly: bool,
    /// See [`LeaseTerms::attempt_id`](crate::state::LeaseTerms::attempt_id).
    pub attempt_id: Option<u32>,
    /// The id of the group's member that asks, if it has registered.
    pub client_id: Option<String>,
    /// True if the leases also end when that member leaves.
    pub ends_with_client: bool,
    /// Returns true once nobody waits for the answer.
    pub is_abandoned: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Receive {
    /// Returns true if a push consumer asks, which confirms each answer.
    pub(super) fn is_push(&self) -> bool {
        self.ends_with_client && self.attempt_id.is_some()
    }

    pub(super) fn is_probe(&self) -> bool {
        self.max_messages == 0
    }
}

/// The messages for a receive.
#[derive(Debug, Default)]
pub struct Popped {
    /// See [`LeaseTerms::popped_ms`](crate::state::LeaseTerms::popped_ms).
    pub popped_ms: i64,
    pub batches: Vec<PoppedBatch>,
    /// The number of further messages in the queues that were read.
    pub rest: u64,
}

/// The messages from one queue.
#[derive(Debug)]
pub struct PoppedBatch {
    /// True if the queue belongs to the group's retry topic.
    pub is_retry: bool,
    pub queue_id: u32,
    /// The offset of each message, with the number of its earlier attempts in this queue.
    pub messages: Vec<(u64, u32)>,
    pub records: Vec<LogSlice>,
}

impl PoppedBatch {
    pub fn bytes(&self) -> usize {
        self.records.iter().map(|slice| slice.len()).sum()
    }
}

/// Returns the attempts of a group at a message, of which `deliveries` were from its present queue. Only a copy in the group's
/// retry topic counts earlier ones: a message that was sent with a count of retries has used up no attempt of this group.
pub fn attempts_of(record: &RecordView<'_>, is_retry: bool, deliveries: u32) -> i32 {
    if is_retry { record.reconsume_times() } else { 0 }.saturating_add_unsigned(deliveries)
}
