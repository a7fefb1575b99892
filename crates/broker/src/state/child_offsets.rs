//! The table of consumer offsets in lite topics. They are apart from the other offsets, which requests list
//! in full. The commands of pops and removals change them.

use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::{FIRST_CHILD_ID, StoreError};
use serde::{Deserialize, Serialize};

use super::by_queue::QueueMap;

/// The feature level of lite topics and light queues.
pub const CHILDREN_FEATURE_LEVEL: FeatureLevel = 8;
/// Checkpoints share blocks of this many queue ids with the table.
const BLOCK_IDS: u32 = 1024;

/// Returns true if a queue id stands for a lite topic.
pub fn is_child(queue_id: u32) -> bool {
    queue_id >= FIRST_CHILD_ID
}

/// Queue ids with their offsets, sorted.
type Block = Vec<(u32, u64)>;

#[derive(Debug, Default)]
pub struct ChildOffsets(RwLock<Content>);

#[derive(Debug, Default)]
struct Content {
    blocks: QueueMap<Arc<Block>>,
    count: usize,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum NoCommand {}

fn position_in(block: &Block, queue_id: u32) -> Result<usize, usize> {
    block.binary_search_by_key(&queue_id, |(own, _)| *own)
}

impl ChildOffsets {
    pub fn count(&self) -> usize {
        self.0.read().count
    }

    pub(super) fn get(&self, group: &str, parent: &str, queue_id: u32) -> Option<u64> {
        let content = self.0.read();
        let block = content.blocks.get(group, parent, queue_id / BLOCK_IDS)?;
        Some(block[position_in(block, queue_id).ok()?].1)
    }

    /// Returns the ids of the children in which a group has an offset, in order.
    pub fn ids_of(&self, group: &str, parent: &str) -> Vec<u32> {
        let blocks = self.0.read().blocks.of_topic(group, parent).cloned().unwrap_or_default();
        blocks.values().flat_map(|block| block.iter().map(|(queue_id, _)| *queue_id)).collect()
    }

    pub(super) fn groups_with(&self, parent: &str) -> Vec<String> {
        self.0.read().blocks.groups_with(parent).map(str::to_owned).collect()
    }

    pub(super) fn set(&self, group: &str, parent: &str, queue_id: u32, offset: u64) {
        let Content { blocks, count } = &mut *self.0.write();
        match blocks.get_mut(group, parent, queue_id / BLOCK_IDS).map(Arc::make_mut) {
            Some(block) => match position_in(block, queue_id) {
                Ok(at) => {
                    block[at].1 = offset;
                    return;
                }
                Err(at) => block.insert(at, (queue_id, offset)),
            },
            None => blocks.insert(group, parent, queue_id / BLOCK_IDS, Arc::new(vec![(queue_id, offset)])),
        }
        *count += 1;
    }

    pub(super) fn remove(&self, group: &str, parent: &str, queue_id: u32) {
        let Content { blocks, count } = &mut *self.0.write();
        if let Some(block) = blocks.get_mut(group, parent, queue_id / BLOCK_IDS)
            && let Ok(at) = position_in(block, queue_id)
        {
            Arc::make_mut(block).remove(at);
            blocks.remove_value_if(group, parent, queue_id / BLOCK_IDS, |block| block.is_empty());
            *count -= 1;
        }
    }

    pub(super) fn forget_group(&self, group: &str) {
        self.change_blocks(|blocks| blocks.remove_group(group));
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.change_blocks(|blocks| blocks.remove_topic(topic));
    }

    fn change_blocks(&self, change: impl FnOnce(&mut QueueMap<Arc<Block>>)) {
        let Content { blocks, count } = &mut *self.0.write();
        change(blocks);
        *count = blocks.by_topic().flat_map(|(.., own)| own.values()).map(|block| block.len()).sum();
    }
}

impl Table for ChildOffsets {
    const ID: u8 = 18;
    const NAME: &'static str = "child offsets";
    const IMAGE_VERSION: u8 = 1;
    type Command = NoCommand;
    type Outcome = ();
    /// The group and the parent of each block.
    type Image = Vec<(String, String, Block)>;

    fn level(command: &NoCommand) -> FeatureLevel {
        match *command {}
    }

    fn apply(&self, command: NoCommand) -> Result<(), StoreError> {
        match command {}
    }

    fn has_image(&self) -> bool {
        self.count() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let blocks = self.0.read().blocks.clone();
        move || {
            blocks
                .all()
                .map(|(group, parent, _, block)| (group.into(), parent.into(), block.to_vec()))
                .collect()
        }
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        *self.0.write() = Content::default();
        for (group, parent, block) in image {
            block.into_iter().for_each(|(queue_id, offset)| self.set(&group, &parent, queue_id, offset));
        }
        Ok(())
    }
}
