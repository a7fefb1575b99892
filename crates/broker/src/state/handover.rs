//! The table that records the last steps of a broker group that is being retired. During such a *handover*, the broker
//! group takes no sends and delivers no delayed messages. Its delayed messages and dead letters are copied to other broker
//! groups.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HandoverCommand {
    /// Begins the handover for the change with this id, which is not 0.
    Begin(u64),
    /// Other broker groups have all messages of a queue before this offset. A broker group that takes such messages records
    /// in the same way how far it has got, under a name that no topic can have.
    Copied { topic: String, queue_id: u32, next_offset: u64 },
    /// The change was cancelled. The copied offsets stay, so that a further handover copies no message twice.
    End,
}

type CopiedOffsets = BTreeMap<(String, u32), u64>;

#[derive(Debug, Default)]
pub struct Handover {
    /// This is 0 while no handover is running.
    change: AtomicU64,
    copied: RwLock<CopiedOffsets>,
}

impl Handover {
    pub(crate) fn copied_queue_count(&self) -> usize {
        self.copied.read().len()
    }

    /// Returns the id of the change whose handover is running.
    pub fn change(&self) -> Option<u64> {
        Some(self.change.load(Ordering::Acquire)).filter(|change| *change > 0)
    }

    /// Returns the first offset of a queue that has not been copied.
    pub fn next_offset(&self, topic: &str, queue_id: u32) -> u64 {
        self.copied.read().get(&(topic.to_owned(), queue_id)).copied().unwrap_or(0)
    }
}

impl Table for Handover {
    const ID: u8 = 25;
    const NAME: &'static str = "handover";
    const IMAGE_VERSION: u8 = 1;
    type Command = HandoverCommand;
    type Outcome = ();
    type Image = (u64, CopiedOffsets);

    fn level(_: &HandoverCommand) -> FeatureLevel {
        9
    }

    fn apply(&self, command: HandoverCommand) -> Result<(), StoreError> {
        match command {
            HandoverCommand::Begin(change) => self.change.store(change, Ordering::Release),
            HandoverCommand::Copied { topic, queue_id, next_offset } => {
                let mut copied = self.copied.write();
                let offset = copied.entry((topic, queue_id)).or_default();
                *offset = next_offset.max(*offset);
            }
            HandoverCommand::End => self.change.store(0, Ordering::Release),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.change().is_some() || !self.copied.read().is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let image = (self.change().unwrap_or(0), self.copied.read().clone());
        move || image
    }

    fn restore(&self, (change, copied): Self::Image) -> Result<(), StoreError> {
        self.change.store(change, Ordering::Release);
        *self.copied.write() = copied;
        Ok(())
    }
}
