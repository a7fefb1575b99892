//! The table of expiry offsets: physical offsets below which messages have expired, for the whole log and for
//! topics with a shorter retention time.
//!
//! Expiry is replicated as physical offsets rather than times, so the same messages expire on every member. Each member then
//! deletes its own segment files; see `raftmq_store::Store::removable_end`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::{ConsumeQueues, StoreError};
use serde::{Deserialize, Serialize};

/// A command that lets messages expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpiryCommand {
    /// All messages below this physical offset expire.
    Log(u64),
    /// For each pair of topic and physical offset, the topic's messages below that offset expire.
    Topics(Vec<(String, u64)>),
}

/// The expiry offsets as written into checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryOffsetsImage {
    log: u64,
    /// Expiry offsets by topic; only those above `log` are kept.
    topics: BTreeMap<String, u64>,
}

/// Physical offsets below which messages have expired.
#[derive(Debug, Default)]
pub struct ExpiryOffsets {
    image: RwLock<ExpiryOffsetsImage>,
    /// The ConsumeQueues, which are told the expiry offsets so that they stop serving expired messages. `None` in tests.
    queues: Option<Arc<ConsumeQueues>>,
}

impl ExpiryOffsets {
    /// Creates a table without expired messages, which passes its changes on to `queues`.
    pub(crate) fn with_queues(queues: Arc<ConsumeQueues>) -> Self {
        Self { image: RwLock::default(), queues: Some(queues) }
    }

    /// Returns the physical offset below which the messages of all topics have expired.
    pub fn log_expiry_offset(&self) -> u64 {
        self.image.read().log
    }

    /// Returns the physical offset below which a topic's messages have expired.
    pub fn topic_expiry_offset(&self, topic: &str) -> u64 {
        let image = self.image.read();
        image.topics.get(topic).copied().unwrap_or_default().max(image.log)
    }

    /// Returns true if a topic has expired beyond the start of the log, and so in all of the archive.
    pub(crate) fn is_ahead_of_log(&self, topic: &str) -> bool {
        self.image.read().topics.contains_key(topic)
    }

    /// Returns the number of topics that have expired beyond the start of the log.
    pub(crate) fn topic_count(&self) -> usize {
        self.image.read().topics.len()
    }

    fn expire_queues(&self, image: &ExpiryOffsetsImage) {
        if let Some(queues) = &self.queues {
            queues.expire(image.log);
            image.topics.iter().for_each(|(topic, below)| queues.expire_topic(topic, *below));
        }
    }
}

impl Table for ExpiryOffsets {
    const ID: u8 = 9;
    const NAME: &'static str = "expired";
    const IMAGE_VERSION: u8 = 1;
    type Command = ExpiryCommand;
    type Outcome = ();
    type Image = ExpiryOffsetsImage;

    fn level(_: &ExpiryCommand) -> FeatureLevel {
        3
    }

    fn apply(&self, command: ExpiryCommand) -> Result<(), StoreError> {
        let mut image = self.image.write();
        let changed = match command {
            ExpiryCommand::Log(below) => {
                image.log = below.max(image.log);
                let log = image.log;
                image.topics.retain(|_, below| *below > log);
                ExpiryOffsetsImage { log, topics: BTreeMap::new() }
            }
            ExpiryCommand::Topics(topics) => {
                let log = image.log;
                for (topic, below) in topics.iter().filter(|(_, below)| *below > log) {
                    let own = image.topics.entry(topic.clone()).or_default();
                    *own = (*below).max(*own);
                }
                ExpiryOffsetsImage { log, topics: topics.into_iter().collect() }
            }
        };
        self.expire_queues(&changed);
        Ok(())
    }

    fn has_image(&self) -> bool {
        *self.image.read() != ExpiryOffsetsImage::default()
    }

    fn capture_image(&self) -> impl FnOnce() -> ExpiryOffsetsImage + Send + Sync + 'static {
        let image = self.image.read().clone();
        move || image
    }

    fn restore(&self, image: ExpiryOffsetsImage) -> Result<(), StoreError> {
        self.expire_queues(&image);
        *self.image.write() = image;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_offsets_never_decrease() {
        let expired = ExpiryOffsets::default();
        let topics = |below: &[(&str, u64)]| {
            let below = below.iter().map(|(topic, below)| ((*topic).to_owned(), *below)).collect();
            expired.apply(ExpiryCommand::Topics(below)).unwrap();
        };
        assert!(!expired.has_image());
        topics(&[("a", 50), ("b", 70)]);
        topics(&[("a", 40)]);
        assert_eq!(
            (
                expired.log_expiry_offset(),
                expired.topic_expiry_offset("a"),
                expired.topic_expiry_offset("b"),
                expired.topic_expiry_offset("c")
            ),
            (0, 50, 70, 0)
        );
        expired.apply(ExpiryCommand::Log(60)).unwrap();
        expired.apply(ExpiryCommand::Log(10)).unwrap();
        topics(&[("a", 55)]);
        assert_eq!(
            (
                expired.log_expiry_offset(),
                expired.topic_expiry_offset("a"),
                expired.topic_expiry_offset("b"),
                expired.topic_expiry_offset("c")
            ),
            (60, 60, 70, 60)
        );
        let image = expired.capture_image()();
        assert_eq!(image.topics.len(), 1);
        let again = ExpiryOffsets::default();
        again.restore(image).unwrap();
        assert_eq!((again.topic_expiry_offset("a"), again.topic_expiry_offset("b")), (60, 70));
    }
}
