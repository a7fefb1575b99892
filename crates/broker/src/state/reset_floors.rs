//! The table of the offsets to which consumer groups were reset, for as long as they have not moved on from there. A running
//! consumer can still commit the end of messages that it had fetched before the reset, and that commit must not undo it.

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::by_queue::QueueMap;
use super::deferred::DEPLOYMENT_FEATURE_LEVEL;
use super::offset_commit::OffsetCommit;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FloorCommand {
    Set(Vec<OffsetCommit>),
    /// Removes floors, unless a later reset has replaced them.
    Remove(Vec<OffsetCommit>),
}

#[derive(Debug, Default)]
pub(crate) struct ResetFloors(RwLock<QueueMap<u64>>);

impl ResetFloors {
    pub(crate) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        self.0.read().get(group, topic, queue_id).copied()
    }

    pub(crate) fn all(&self) -> Vec<OffsetCommit> {
        commits_of(&self.0.read())
    }
}

fn commits_of(floors: &QueueMap<u64>) -> Vec<OffsetCommit> {
    let commit = |(group, topic, queue_id, offset): (&str, &str, u32, &u64)| OffsetCommit {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queue_id,
        offset: *offset,
    };
    floors.all().map(commit).collect()
}

impl Table for ResetFloors {
    const ID: u8 = 28;
    const NAME: &'static str = "floors of resets";
    const IMAGE_VERSION: u8 = 1;
    type Command = FloorCommand;
    type Outcome = ();
    type Image = Vec<OffsetCommit>;

    fn level(_: &FloorCommand) -> FeatureLevel {
        DEPLOYMENT_FEATURE_LEVEL
    }

    fn apply(&self, command: FloorCommand) -> Result<(), StoreError> {
        let mut floors = self.0.write();
        match command {
            FloorCommand::Set(resets) => {
                resets.iter().for_each(|new| floors.insert(&new.group, &new.topic, new.queue_id, new.offset));
            }
            FloorCommand::Remove(resets) => {
                for OffsetCommit { group, topic, queue_id, offset } in resets {
                    floors.remove_value_if(&group, &topic, queue_id, |floor| *floor == offset);
                }
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.0.read().groups().next().is_some()
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<OffsetCommit> + Send + Sync + 'static {
        let floors = self.0.read().clone();
        move || commits_of(&floors)
    }

    fn restore(&self, image: Vec<OffsetCommit>) -> Result<(), StoreError> {
        *self.0.write() = QueueMap::default();
        self.apply(FloorCommand::Set(image))
    }
}
