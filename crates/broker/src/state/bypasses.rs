//! The table of *bypasses*: the offsets over which the deploy task has moved a base group, in a topic that only a lane reads. No
//! filter of the base group has met these messages, although they are behind its offset.

use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::by_queue::QueueMap;
use super::group_queue::PopQueue;
use super::topics::Topics;

/// From this level on, bypasses are recorded and messages can be undecided.
pub(crate) const UNDECIDED_FEATURE_LEVEL: FeatureLevel = 10;

/// As a command, this extends the open bypass of a queue, or else begins a new one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Bypass {
    pub(crate) queue: PopQueue,
    pub(crate) offsets: Range<u64>,
}

/// The last bypass in each queue. It is deleted together with the offset of its consumer group.
#[derive(Debug)]
pub(crate) struct Bypasses {
    topics: Arc<Topics>,
    queues: RwLock<QueueMap<Range<u64>>>,
}

/// A bypass is *open* until its consumer group has passed as many later messages. By then, its consumers would have got through the
/// bypassed ones too, so a version that hangs or is soon replaced gives up none of them.
fn is_open(bypass: &Range<u64>, cursor: u64) -> bool {
    cursor.saturating_sub(bypass.end) < bypass.end.saturating_sub(bypass.start)
}

impl Bypasses {
    pub(super) fn new(topics: Arc<Topics>) -> Self {
        Self { topics, queues: RwLock::default() }
    }

    /// Returns the bypass of a queue if it is [open](is_open) for a consumer group with this cursor.
    pub(crate) fn open(&self, group: &str, topic: &str, queue_id: u32, cursor: u64) -> Option<Range<u64>> {
        self.queues.read().get(group, topic, queue_id).filter(|bypass| is_open(bypass, cursor)).cloned()
    }

    pub(super) fn change_all(&self, change: impl FnOnce(&mut QueueMap<Range<u64>>)) {
        change(&mut self.queues.write());
    }
}

impl Table for Bypasses {
    const ID: u8 = 42;
    const NAME: &'static str = "bypasses";
    const IMAGE_VERSION: u8 = 1;
    type Command = Bypass;
    type Outcome = ();
    type Image = Vec<Bypass>;

    fn level(_: &Bypass) -> FeatureLevel {
        UNDECIDED_FEATURE_LEVEL
    }

    fn apply(&self, Bypass { queue, offsets }: Bypass) -> Result<(), StoreError> {
        let (group, topic, queue_id) = queue.key();
        // The topic may have been deleted while the command was in flight.
        if self.topics.has(topic) {
            let open = self.open(group, topic, queue_id, offsets.start).unwrap_or_else(|| offsets.clone());
            let joined = open.start.min(offsets.start)..open.end.max(offsets.end);
            self.queues.write().insert(group, topic, queue_id, joined);
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.queues.read().groups().next().is_some()
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let queues = self.queues.read().clone();
        move || {
            let bypass = |(group, topic, queue_id, offsets): (_, _, _, &Range<u64>)| Bypass {
                queue: PopQueue::new(group, topic, queue_id),
                offsets: offsets.clone(),
            };
            queues.all().map(bypass).collect()
        }
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        let mut queues = QueueMap::default();
        for Bypass { queue, offsets } in image {
            queues.insert(&queue.group, &queue.topic, queue.queue_id, offsets);
        }
        *self.queues.write() = queues;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{OffsetCommand, State, Topic, TopicCommand};

    #[test]
    fn bypass_grows_while_it_is_open_and_goes_with_the_offsets() {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("t", 1, 6))).unwrap();
        let bypasses = &state.deferred.bypasses;
        let add = |offsets| bypasses.apply(Bypass { queue: PopQueue::new("g", "t", 0), offsets }).unwrap();
        let open_at = |cursor| bypasses.open("g", "t", 0, cursor);
        add(10..15);
        add(15..20);
        assert_eq!([0, 20, 29, 30].map(open_at), [Some(10..20), Some(10..20), Some(10..20), None]);
        add(29..30);
        assert_eq!(open_at(30), Some(10..30));
        add(50..51);
        assert_eq!(open_at(51), Some(50..51));
        let forgotten = OffsetCommand::ForgetTopic { group: "g".into(), topic: "t".into() };
        for command in [forgotten, OffsetCommand::ForgetGroup("g".into())] {
            add(51..52);
            state.offsets.apply(command).unwrap();
            assert!(!bypasses.has_image());
        }
    }
}
