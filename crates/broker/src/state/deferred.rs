//! The table of deferred messages. A message is *deferred* if a consumer has passed over it although its consumer group is
//! owed that message: another consumer's filter matches it, or it is a retry. The message stays where it is, and this table
//! has its offset.
//!
//! The table also has the *undecided* messages: those of a lane set that no known filter matches, and that the base group has yet
//! to pass. They count nowhere, until the deploy task either defers them or forgets them.

use std::ops::{Deref, Range};
use std::sync::Arc;

use raftmq_message::child::is_light_queue;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::bypasses::{Bypasses, UNDECIDED_FEATURE_LEVEL};
use super::child_offsets::NoCommand;
use super::group_queue::PopQueue;
use super::offset_set::OffsetSet;
use super::queue_sets::{QueueSets, QueueSetsImage};
use super::topics::Topics;

/// The feature level of deferred messages, lanes, rate limits and the floors of resets.
pub(crate) const DEPLOYMENT_FEATURE_LEVEL: FeatureLevel = 9;
/// From this level on, the messages of light queues can be deferred too.
pub(crate) const LIGHT_DEFERRAL_FEATURE_LEVEL: FeatureLevel = 10;

/// One command has at most this many offsets.
pub(crate) const DEFERRED_PER_COMMAND_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeferredCommand {
    Add {
        queue: PopQueue,
        offsets: Vec<u64>,
    },
    /// Removes messages that are delivered by copies in the same entry, or that are discarded.
    Remove {
        queue: PopQueue,
        offsets: Vec<u64>,
    },
    RemoveRange {
        queue: PopQueue,
        offsets: Range<u64>,
    },
    /// Marks messages as undecided, unless they are deferred.
    AddUndecided {
        queue: PopQueue,
        offsets: Vec<u64>,
    },
    /// Defers the wanted messages if they are still undecided, and forgets the unwanted ones.
    Settle {
        queue: PopQueue,
        wanted: Vec<u64>,
        unwanted: Vec<u64>,
    },
    ForgetUndecided {
        queue: PopQueue,
        offsets: Range<u64>,
    },
}

/// The changes of this table that a reader needs in one queue before it goes on.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Deferrals {
    pub(crate) owed: Vec<u64>,
    pub(crate) undecided: Vec<u64>,
    /// These were undecided, but the reader takes them, so nobody else has to.
    pub(crate) taken: Vec<u64>,
}

impl Deferrals {
    pub(crate) fn len(&self) -> usize {
        self.owed.len() + self.undecided.len() + self.taken.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn into_commands(self, queue: PopQueue) -> impl Iterator<Item = DeferredCommand> {
        let Self { owed, undecided, taken } = self;
        let commands = [
            (!owed.is_empty()).then(|| Mark::Deferred.addition(queue.clone(), owed)),
            (!undecided.is_empty()).then(|| Mark::Undecided.addition(queue.clone(), undecided)),
            (!taken.is_empty()).then(|| Mark::Undecided.removal(queue, taken)),
        ];
        commands.into_iter().flatten()
    }
}

/// The two states in which this table can have a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mark {
    Deferred,
    Undecided,
}

impl Mark {
    pub(crate) fn addition(self, queue: PopQueue, offsets: Vec<u64>) -> DeferredCommand {
        match self {
            Self::Deferred => DeferredCommand::Add { queue, offsets },
            Self::Undecided => DeferredCommand::AddUndecided { queue, offsets },
        }
    }

    pub(crate) fn removal(self, queue: PopQueue, offsets: Vec<u64>) -> DeferredCommand {
        match self {
            Self::Deferred => DeferredCommand::Remove { queue, offsets },
            Self::Undecided => DeferredCommand::Settle { queue, wanted: Vec::new(), unwanted: offsets },
        }
    }
}

#[derive(Debug)]
pub struct Deferred {
    topics: Arc<Topics>,
    owed: QueueSets,
    /// Invariant: none of these messages is in `owed`.
    pub undecided: Arc<Undecided>,
    pub(crate) bypasses: Arc<Bypasses>,
}

impl Deferred {
    pub(super) fn new(topics: Arc<Topics>) -> Self {
        let bypasses = Arc::new(Bypasses::new(topics.clone()));
        Self { topics, owed: QueueSets::default(), undecided: Arc::default(), bypasses }
    }

    pub(crate) fn marked(&self, mark: Mark) -> &QueueSets {
        match mark {
            Mark::Deferred => &self.owed,
            Mark::Undecided => &self.undecided,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.owed.word_count() == 0
    }

    /// Returns the number of words of all consumer groups, and its limit.
    pub(crate) fn usage(&self) -> (usize, usize) {
        self.owed.usage()
    }

    /// Returns true if further messages may be deferred for a consumer group.
    pub fn has_room(&self, group: &str) -> bool {
        self.owed.has_room(group)
    }

    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<Arc<OffsetSet>> {
        self.owed.get(group, topic, queue_id)
    }

    /// Returns the queues in which a consumer group has deferred messages, sorted by topic and queue id.
    pub(crate) fn of_group(&self, group: &str) -> Vec<(PopQueue, Arc<OffsetSet>)> {
        self.owed.of_group(group)
    }

    /// Returns the number of deferred messages that a consumer group has.
    pub fn count_of(&self, group: &str) -> u64 {
        self.owed.count_of(group)
    }

    /// Returns the sorted names of the consumer groups that have deferred messages.
    pub(crate) fn groups(&self) -> Vec<String> {
        self.owed.groups()
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.owed.change_all(|queues| queues.remove_topic(topic));
        self.undecided.change_all(|queues| queues.remove_topic(topic));
        self.bypasses.forget_topic(topic);
    }

    pub(super) fn forget_group(&self, group: &str) {
        self.owed.change_all(|queues| queues.remove_group(group));
        self.undecided.change_all(|queues| queues.remove_group(group));
        self.bypasses.forget_group(group);
    }

    fn add(&self, queue: &PopQueue, offsets: &[u64]) {
        self.owed.insert(queue, offsets);
        self.undecided.remove(queue, offsets);
    }
}

impl Table for Deferred {
    const ID: u8 = 27;
    const NAME: &'static str = "deferred messages";
    const IMAGE_VERSION: u8 = 1;
    type Command = DeferredCommand;
    type Outcome = ();
    type Image = QueueSetsImage;

    fn level(command: &DeferredCommand) -> FeatureLevel {
        use DeferredCommand::*;
        match command {
            Add { .. } | Remove { .. } | RemoveRange { .. } => DEPLOYMENT_FEATURE_LEVEL,
            AddUndecided { .. } | Settle { .. } | ForgetUndecided { .. } => UNDECIDED_FEATURE_LEVEL,
        }
    }

    fn apply(&self, command: DeferredCommand) -> Result<(), StoreError> {
        let undecided = &self.undecided;
        match command {
            // The topic was deleted while the command was in flight.
            DeferredCommand::Add { queue, .. } | DeferredCommand::AddUndecided { queue, .. }
                if !self.topics.has(&queue.topic) && !is_light_queue(&queue.topic) => {}
            DeferredCommand::Add { queue, offsets } => self.add(&queue, &offsets),
            DeferredCommand::Remove { queue, offsets } => self.owed.remove(&queue, &offsets),
            DeferredCommand::RemoveRange { queue, offsets } => self.owed.remove_range(&queue, &offsets),
            DeferredCommand::AddUndecided { queue, mut offsets } => {
                offsets.retain(|offset| !self.owed.contains(&queue, *offset));
                undecided.insert(&queue, &offsets);
            }
            DeferredCommand::Settle { queue, mut wanted, unwanted } => {
                wanted.retain(|offset| undecided.contains(&queue, *offset));
                self.add(&queue, &wanted);
                undecided.remove(&queue, &unwanted);
            }
            DeferredCommand::ForgetUndecided { queue, offsets } => undecided.remove_range(&queue, &offsets),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        self.owed.capture_image()
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        self.owed.restore(image);
        Ok(())
    }
}

/// The undecided messages. They have an image of their own, so that earlier releases can read that of [`Deferred`], and limits
/// of their own, so that they take no room from messages that are owed.
#[derive(Debug, Default)]
pub struct Undecided(QueueSets);

impl Deref for Undecided {
    type Target = QueueSets;

    fn deref(&self) -> &QueueSets {
        &self.0
    }
}

impl Table for Undecided {
    const ID: u8 = 41;
    const NAME: &'static str = "undecided messages";
    const IMAGE_VERSION: u8 = 1;
    type Command = NoCommand;
    type Outcome = ();
    type Image = QueueSetsImage;

    fn level(command: &NoCommand) -> FeatureLevel {
        match *command {}
    }

    fn apply(&self, command: NoCommand) -> Result<(), StoreError> {
        match command {}
    }

    fn has_image(&self) -> bool {
        self.0.word_count() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        self.0.capture_image()
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        self.0.restore(image);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{State, Topic, TopicCommand};

    #[test]
    fn settlement_defers_only_what_is_still_undecided() {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("t", 1, 6))).unwrap();
        let queue = || PopQueue::new("g", "t", 0);
        let offsets_after = |command| {
            state.deferred.apply(command).unwrap();
            [&state.deferred.owed, &state.deferred.undecided.0]
                .map(|sets| Vec::from_iter(sets.get("g", "t", 0).unwrap_or_default().within(0..u64::MAX)))
        };
        offsets_after(DeferredCommand::Add { queue: queue(), offsets: vec![1] });
        let added = DeferredCommand::AddUndecided { queue: queue(), offsets: vec![1, 2, 3, 4, 5, 70] };
        assert_eq!(offsets_after(added), [vec![1], vec![2, 3, 4, 5, 70]]);
        offsets_after(DeferredCommand::Add { queue: queue(), offsets: vec![2, 3] });
        offsets_after(DeferredCommand::Remove { queue: queue(), offsets: vec![3] });
        let settled = DeferredCommand::Settle { queue: queue(), wanted: vec![3, 4], unwanted: vec![1, 2, 5] };
        assert_eq!(offsets_after(settled), [vec![1, 2, 4], vec![70]]);
        let forgotten = DeferredCommand::ForgetUndecided { queue: queue(), offsets: 0..100 };
        assert_eq!(offsets_after(forgotten), [vec![1, 2, 4], vec![]]);
    }
}
