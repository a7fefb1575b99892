//! Consumer lag by group and queue.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_store::StoreError;

use crate::clients::{ClientRegistry, Connection};
use crate::consume::offsets::PendingOffsets;
use crate::consume::owed::{self, Backlog, LiteLag};
use crate::queue::queues::QueueLookup;
use crate::queue::retry_queues::GroupTopic;
use crate::replica::Replica;
use crate::state::Topic;

/// Computes the lag of consumer groups.
pub struct ConsumeProgress<C: Connection> {
    replica: Arc<Replica>,
    queues: Arc<QueueLookup>,
    offsets: Arc<PendingOffsets>,
    clients: Arc<ClientRegistry<C>>,
}

/// The lag of one consumer group in one queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueProgress {
    /// The offset of the next message that will be stored.
    pub max_offset: u64,
    /// The committed offset, plus the later messages that the group is not owed. RocketMQ's tools take its
    /// distance from the end as the lag.
    pub consumed: u64,
    /// The number of messages that are popped and not acknowledged.
    pub in_flight: u64,
    /// The store timestamp of the last consumed message, in ms since the epoch.
    pub consumed_stored_ms: Option<i64>,
}

/// Store timestamps of the messages at both ends of a queue and around a consumer group's offset, in ms since the epoch. A
/// field is `None` if there is no message at that offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueTimestamps {
    /// The store timestamp of the queue's first message.
    pub first_ms: Option<i64>,
    /// The store timestamp of the queue's last message.
    pub last_ms: Option<i64>,
    /// The store timestamp of the last message that the group has consumed, or of the queue's first message if the
    /// group has not committed an offset.
    pub consumed_ms: Option<i64>,
    /// The store timestamp of the next message that the group will consume.
    pub next_ms: Option<i64>,
}

impl<C: Connection> ConsumeProgress<C> {
    pub(crate) fn new(
        replica: Arc<Replica>,
        queues: Arc<QueueLookup>,
        offsets: Arc<PendingOffsets>,
        clients: Arc<ClientRegistry<C>>,
    ) -> Self {
        Self { replica, queues, offsets, clients }
    }

    /// Returns the topics for which a group has committed offsets.
    pub fn committed_topics(&self, group: &str) -> BTreeSet<String> {
        let commits = self.replica.state().offsets.of_group(group);
        commits.into_iter().map(|commit| commit.topic).chain(self.parent_of(group)).collect()
    }

    /// Returns true if a deletion of a consumer group's offsets in a topic has something to delete. An ended lane can have handed
    /// it messages of a topic in which it has no offsets.
    pub fn has_place_in(&self, group: &str, topic: &str) -> bool {
        self.queues.owes_start(group, topic)
            || self.committed_topics(group).contains(topic)
            || owed::topics_of(&self.replica, group).contains(topic)
    }

    fn parent_of(&self, group: &str) -> Option<String> {
        Some(self.replica.state().groups.get(group)?.lite()?.parent.to_owned())
    }

    /// Returns a group's lag in the parent to which it is bound, or in a light queue; `None` for any other
    /// topic. May block on the disk.
    pub fn lag_in_children(&self, group: &str, topic: &str) -> Result<Option<LiteLag>, StoreError> {
        if let Some(backlog) = owed::light_backlog(&self.replica, group, topic) {
            let mut lag = LiteLag::default();
            lag.add(&backlog?)?;
            return Ok(Some(lag));
        }
        let group = self.replica.state().groups.get(group);
        let lite = group.as_ref().and_then(|group| group.lite()).filter(|lite| lite.parent == topic);
        lite.map(|lite| LiteLag::of(&self.replica, lite)).transpose()
    }

    /// Returns the topics in which a consumer group is owed messages: those in which it has offsets or retries or is awaited,
    /// and those to which its connected members subscribe.
    pub fn owed_topics(&self, group: &str) -> Vec<Arc<Topic>> {
        let mut names = owed::topics_of(&self.replica, group);
        let is_ended_lane = self.replica.state().groups.get(group).is_some_and(|group| group.is_ended_lane());
        let subscribed = if is_ended_lane { Vec::new() } else { self.clients.subscribed_topics(group) };
        // A client may subscribe to the usual name of a pair's queue, although that is another group's.
        names.extend(subscribed.into_iter().filter(|name| GroupTopic::of_queue(group, name).is_none()));
        names.extend(self.parent_of(group));
        if !is_ended_lane {
            names.extend(self.replica.state().awaited_readers.topics_of(group));
        }
        names.iter().filter_map(|name| self.replica.state().topics.get(name)).collect()
    }

    /// Returns a group's unconsumed messages in a queue. May block on the disk.
    pub fn backlog(&self, group: &str, topic: &str, queue_id: u32) -> Backlog {
        let committed = self.offsets.get(group, topic, queue_id);
        let start = || self.queues.start_of_subscriber(group, topic, queue_id);
        let mut backlog = Backlog::new(&self.replica, group, topic, queue_id, committed.or_else(start));
        backlog.committed = committed;
        backlog
    }

    /// Returns how far `group` has consumed a queue. A missing consumer offset counts as 0.
    pub fn queue_progress(&self, group: &str, topic: &str, queue_id: u32) -> QueueProgress {
        let backlog = self.backlog(group, topic, queue_id);
        let committed = backlog.committed.unwrap_or(0);
        let last = committed.checked_sub(1);
        // Expired messages after the committed offset count, as in RocketMQ, unless a lease holds it back.
        let consumed = match backlog.in_flight() {
            0 => (committed + backlog.max_offset - backlog.first).saturating_sub(backlog.lag()),
            _ => backlog.max_offset.saturating_sub(backlog.lag()),
        };
        QueueProgress {
            max_offset: backlog.max_offset,
            consumed,
            in_flight: backlog.in_flight(),
            consumed_stored_ms: last.and_then(|last| self.queues.store_time_at(topic, queue_id, last)),
        }
    }

    /// Returns the store times of a queue's first and last messages and of those on either side of the group's consumer offset.
    pub fn queue_timestamps(&self, group: &str, topic: &str, queue_id: u32) -> QueueTimestamps {
        let stored_at = |offset| self.queues.store_time_at(topic, queue_id, offset);
        let (min, max) = self.queues.offset_bounds(topic, queue_id);
        let committed = self.offsets.get(group, topic, queue_id).unwrap_or(0);
        let first_ms = stored_at(min);
        QueueTimestamps {
            first_ms,
            last_ms: max.checked_sub(1).and_then(stored_at),
            consumed_ms: committed.checked_sub(1).map_or(first_ms, stored_at),
            next_ms: if committed < max { stored_at(committed.max(min)) } else { None },
        }
    }
}
