//! The unconsumed messages of a consumer group in one queue.

use std::sync::Arc;

use raftmq_broker::clients::MessageModel;
use raftmq_broker::state::Topic;
use raftmq_store::{ConsumeQueue, Unit};

use super::local::LocalMember;

pub(super) struct Backlog {
    pub(super) queue_id: u32,
    pub(super) committed: Option<u64>,
    /// The offset of the first unconsumed message.
    pub(super) first: u64,
    pub(super) max_offset: u64,
    queue: Option<Arc<ConsumeQueue>>,
}

impl Backlog {
    pub(super) fn lag(&self) -> u64 {
        self.max_offset.saturating_sub(self.first)
    }

    pub(super) fn first_unit(&self) -> Option<Unit> {
        self.queue.as_ref().filter(|_| self.lag() > 0)?.get(self.first)
    }
}

impl LocalMember {
    pub(super) fn is_broadcasting(&self, group: &str) -> bool {
        self.broker()
            .clients
            .consume_settings(group)
            .is_some_and(|settings| settings.model == MessageModel::Broadcasting)
    }

    /// Returns the backlog of each queue of a topic, and nothing for a group that keeps its offsets itself.
    pub(super) fn backlogs(&self, group: &str, topic: &Topic) -> Vec<Backlog> {
        let queues = if self.is_broadcasting(group) { 0 } else { topic.read_queues };
        (0..queues).map(|queue_id| self.backlog(group, &topic.name, queue_id)).collect()
    }

    pub(super) fn backlog(&self, group: &str, topic: &str, queue_id: u32) -> Backlog {
        let queue = self.broker().replica.store().queue(topic, queue_id);
        let (min_offset, max_offset) =
            queue.as_ref().map_or((0, 0), |queue| (queue.min_offset(), queue.max_offset()));
        let committed = self.broker().offsets.get(group, topic, queue_id);
        Backlog {
            queue_id,
            committed,
            first: committed.unwrap_or(0).max(min_offset).min(max_offset),
            max_offset,
            queue,
        }
    }

    /// Returns the age of a message, or 0 if it cannot be read.
    pub(super) fn age_ms(&self, unit: Option<Unit>) -> u64 {
        let record = unit
            .and_then(|unit| self.broker().replica.store().record(unit.physical_offset, unit.size).ok()?);
        let stored_ms = record.and_then(|record| raftmq_message::record::store_timestamp_ms(&record));
        stored_ms.map_or(0, |stored_ms| self.now_ms().saturating_sub(stored_ms).max(0).unsigned_abs())
    }
}
