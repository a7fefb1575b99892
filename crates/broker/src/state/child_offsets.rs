//! The table of consumer offsets in lite topics. They are apart from the other offsets, which requests list
//! in full. The commands of pops and removals change them.

use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::{FIRST_CHILD_ID, StoreError};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::by_queue::QueueMap;

/// The feature level of lite topics, light queues and priorities.
pub(crate) const CHILDREN_FEATURE_LEVEL: FeatureLevel = 8;
/// Checkpoints share blocks of this many queue ids with the table. They differ in their lowest byte.
const BLOCK_IDS: u32 = 256;

/// Returns true if a queue id stands for a lite topic.
pub fn is_child(queue_id: u32) -> bool {
    queue_id >= FIRST_CHILD_ID
}

/// The lowest byte of each queue id with its offset, sorted. A `u64` would pad each pair to 16 bytes.
type Block = Vec<(u8, [u8; 8])>;

/// A block that an image shares with the table.
#[derive(Debug)]
pub struct BlockImage(Arc<Block>);

impl Serialize for BlockImage {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|(low, offset)| (*low, u64::from_le_bytes(*offset))))
    }
}

impl<'de> Deserialize<'de> for BlockImage {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let pairs = Vec::<(u8, u64)>::deserialize(deserializer)?;
        Ok(Self(Arc::new(pairs.iter().map(|(low, offset)| (*low, offset.to_le_bytes())).collect())))
    }
}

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
    // A search would miss the processor's cache several times.
    if block.len() == BLOCK_IDS as usize {
        return Ok((queue_id % BLOCK_IDS) as usize);
    }
    block.binary_search_by_key(&(queue_id as u8), |(id, _)| *id)
}

/// Returns the queue ids and offsets in the block with this number.
fn offsets_in(number: u32, block: &Block) -> impl Iterator<Item = (u32, u64)> {
    let first = number.wrapping_mul(BLOCK_IDS);
    block.iter().map(move |(low, offset)| (first + u32::from(*low), u64::from_le_bytes(*offset)))
}

impl ChildOffsets {
    pub fn count(&self) -> usize {
        self.0.read().count
    }

    pub(super) fn get(&self, group: &str, parent: &str, queue_id: u32) -> Option<u64> {
        let content = self.0.read();
        let block = content.blocks.get(group, parent, queue_id / BLOCK_IDS)?;
        Some(u64::from_le_bytes(block[position_in(block, queue_id).ok()?].1))
    }

    /// Returns the ids of the children in which a group has an offset, in order.
    pub(crate) fn ids_of(&self, group: &str, parent: &str) -> Vec<u32> {
        let blocks = self.0.read().blocks.of_topic(group, parent).cloned().unwrap_or_default();
        blocks.iter().flat_map(|(number, block)| offsets_in(*number, block)).map(|entry| entry.0).collect()
    }

    pub(super) fn groups_with(&self, parent: &str) -> Vec<String> {
        self.0.read().blocks.groups_with(parent).map(str::to_owned).collect()
    }

    pub(super) fn set(&self, group: &str, parent: &str, queue_id: u32, offset: u64) {
        let pair = (queue_id as u8, offset.to_le_bytes());
        let Content { blocks, count } = &mut *self.0.write();
        match blocks.get_mut(group, parent, queue_id / BLOCK_IDS).map(Arc::make_mut) {
            Some(block) => match position_in(block, queue_id) {
                Ok(at) => {
                    block[at] = pair;
                    return;
                }
                Err(at) => block.insert(at, pair),
            },
            None => blocks.insert(group, parent, queue_id / BLOCK_IDS, Arc::new(vec![pair])),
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
        *count =
            blocks.by_topic().flat_map(|(.., of_parent)| of_parent.values()).map(|block| block.len()).sum();
    }
}

impl Table for ChildOffsets {
    const ID: u8 = 18;
    const NAME: &'static str = "child offsets";
    const IMAGE_VERSION: u8 = 1;
    type Command = NoCommand;
    type Outcome = ();
    /// The group, the parent and the number of each block.
    type Image = Vec<(String, String, u32, BlockImage)>;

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
                .map(|(group, parent, number, block)| {
                    (group.into(), parent.into(), number, BlockImage(block.clone()))
                })
                .collect()
        }
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        *self.0.write() = Content::default();
        for (group, parent, number, BlockImage(block)) in image {
            for (queue_id, offset) in offsets_in(number, &block) {
                self.set(&group, &parent, queue_id, offset);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_has_the_offsets_of_all_blocks_as_of_its_capture() {
        let ids = [FIRST_CHILD_ID, FIRST_CHILD_ID + 255, FIRST_CHILD_ID + 256, u32::MAX];
        let dense = ChildOffsets::default();
        (0..300).for_each(|number| dense.set("g", "p", FIRST_CHILD_ID + number, number.into()));
        assert!((0..300).all(|number| dense.get("g", "p", FIRST_CHILD_ID + number) == Some(number.into())));
        let table = ChildOffsets::default();
        ids.iter().rev().for_each(|id| table.set("g", "p", *id, u64::from(*id) << 32));
        let image = table.capture_image();
        table.set("g", "p", ids[1], 1);
        table.remove("g", "p", ids[0]);
        assert_eq!(table.ids_of("g", "p"), &ids[1..]);
        table.restore(image()).unwrap();
        assert_eq!(table.count(), ids.len());
        assert!(ids.iter().all(|id| table.get("g", "p", *id) == Some(u64::from(*id) << 32)));
    }
}
