//! The table of lane checkpoints. A *checkpoint* is the offset that a running lane had in a queue when this broker group lost touch with those
//! that can delete the lane. Another consumer group may have taken its name since then, and what that one consumes here is still owed to
//! the base group.

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::group_queue::PopQueue;
use super::named::{Named, NamedTable};
use super::offset_commit::OffsetCommit;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LaneCheckpoint {
    name: String,
    offset: u64,
}

fn name_of(lane: &str, topic: &str, queue_id: u32) -> String {
    format!("{lane} {topic} {queue_id}")
}

impl LaneCheckpoint {
    pub(crate) fn of_commit(OffsetCommit { group, topic, queue_id, offset }: &OffsetCommit) -> Self {
        Self { name: name_of(group, topic, *queue_id), offset: *offset }
    }

    /// Returns the entry which says that a lane has all its checkpoints. It had not begun a queue in which it has none.
    pub(crate) fn completing(lane: &str) -> Self {
        Self { name: lane.to_owned(), offset: 0 }
    }

    pub(crate) fn lane(&self) -> &str {
        self.name.split_once(' ').map_or(&self.name, |(lane, _)| lane)
    }
}

impl Named for LaneCheckpoint {
    const TABLE_ID: u8 = 45;
    const TABLE_NAME: &'static str = "lane checkpoints";
    const PER_CHANGE_MAX: usize = 128;
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.name
    }
}

pub(crate) type LaneCheckpoints = NamedTable<LaneCheckpoint>;

impl LaneCheckpoints {
    pub(crate) fn are_complete(&self, lane: &str) -> bool {
        self.has(lane)
    }

    pub(crate) fn offset_in(&self, queue: &PopQueue) -> Option<u64> {
        Some(self.get(&name_of(&queue.group, &queue.topic, queue.queue_id))?.offset)
    }
}
