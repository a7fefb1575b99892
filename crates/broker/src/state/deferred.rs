//! The table of deferred messages. A message is *deferred* if a consumer has passed over it although its consumer group is
//! owed that message: another consumer's filter matches it, or it is a retry. The message stays where it is, and this table
//! has its offset.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use raftmq_message::child::is_light_queue;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::by_queue::QueueMap;
use super::group_queue::PopQueue;
use super::offset_set::OffsetSet;
use super::topics::Topics;

/// The feature level of deferred messages, lanes, rate limits and the floors of resets.
pub(crate) const DEPLOYMENT_FEATURE_LEVEL: FeatureLevel = 9;
/// From this level on, the messages of light queues can be deferred too.
pub(crate) const LIGHT_DEFERRAL_FEATURE_LEVEL: FeatureLevel = 10;

/// One command has at most this many offsets.
pub(crate) const DEFERRED_PER_COMMAND_MAX: usize = 1024;
/// No more messages are deferred once all consumer groups together have this many words of 64 offsets.
const WORDS_MAX: usize = 1_000_000;
/// One consumer group may have this many of them, so that it leaves room for the others.
const GROUP_WORDS_MAX: usize = WORDS_MAX / 4;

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
}

#[derive(Debug)]
pub struct Deferred {
    topics: Arc<Topics>,
    queues: RwLock<QueueMap<Arc<OffsetSet>>>,
    /// The number of words in all sets. It lets readers skip the lock while nothing is deferred.
    words: AtomicUsize,
}

impl Deferred {
    pub(super) fn new(topics: Arc<Topics>) -> Self {
        Self { topics, queues: RwLock::default(), words: AtomicUsize::new(0) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.words.load(Ordering::Acquire) == 0
    }

    /// Returns the number of words of all consumer groups, and its limit.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.words.load(Ordering::Acquire), WORDS_MAX)
    }

    /// Returns true if further messages may be deferred for a consumer group.
    pub fn has_room(&self, group: &str) -> bool {
        let words = self.words.load(Ordering::Acquire);
        let of_group = || self.of_group(group).iter().map(|(_, set)| set.word_count()).sum::<usize>();
        words < GROUP_WORDS_MAX || words < WORDS_MAX && of_group() < GROUP_WORDS_MAX
    }

    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<Arc<OffsetSet>> {
        if self.is_empty() { None } else { self.queues.read().get(group, topic, queue_id).cloned() }
    }

    /// Returns the queues in which a consumer group has deferred messages, sorted by topic and queue id.
    pub(crate) fn of_group(&self, group: &str) -> Vec<(PopQueue, Arc<OffsetSet>)> {
        let queues = self.queues.read();
        let all = queues.values_of_group(group).into_iter();
        all.map(|(topic, queue_id, set)| (PopQueue::new(group, topic, queue_id), set.clone())).collect()
    }

    /// Returns the number of deferred messages that a consumer group has.
    pub fn count_of(&self, group: &str) -> u64 {
        self.of_group(group).iter().map(|(_, set)| set.count_in(0..u64::MAX)).sum()
    }

    /// Returns the sorted names of the consumer groups that have deferred messages.
    pub(crate) fn groups(&self) -> Vec<String> {
        let mut groups: Vec<_> = self.queues.read().groups().cloned().collect();
        groups.sort_unstable();
        groups
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.change_all(|queues| queues.remove_topic(topic));
    }

    pub(super) fn forget_group(&self, group: &str) {
        self.change_all(|queues| queues.remove_group(group));
    }

    fn change_all(&self, change: impl FnOnce(&mut QueueMap<Arc<OffsetSet>>)) {
        let mut queues = self.queues.write();
        change(&mut queues);
        self.words.store(queues.all().map(|(.., set)| set.word_count()).sum(), Ordering::Release);
    }

    fn change_queue(&self, queue: &PopQueue, change: impl FnOnce(&mut OffsetSet)) {
        let (group, topic, queue_id) = queue.key();
        let mut queues = self.queues.write();
        let mut set = queues.get_mut(group, topic, queue_id).map(std::mem::take).unwrap_or_default();
        let others = self.words.load(Ordering::Acquire) - set.word_count();
        change(Arc::make_mut(&mut set));
        self.words.store(others + set.word_count(), Ordering::Release);
        match set.word_count() {
            0 => queues.remove_value_if(group, topic, queue_id, |_| true),
            _ => queues.insert(group, topic, queue_id, set),
        }
    }
}

impl Table for Deferred {
    const ID: u8 = 27;
    const NAME: &'static str = "deferred messages";
    const IMAGE_VERSION: u8 = 1;
    type Command = DeferredCommand;
    type Outcome = ();
    type Image = Vec<(PopQueue, OffsetSet)>;

    fn level(_: &DeferredCommand) -> FeatureLevel {
        DEPLOYMENT_FEATURE_LEVEL
    }

    fn apply(&self, command: DeferredCommand) -> Result<(), StoreError> {
        match command {
            // The topic was deleted while the command was in flight.
            DeferredCommand::Add { queue, .. }
                if !self.topics.has(&queue.topic) && !is_light_queue(&queue.topic) => {}
            DeferredCommand::Add { queue, offsets } => {
                self.change_queue(&queue, |set| offsets.into_iter().for_each(|offset| set.insert(offset)));
            }
            DeferredCommand::Remove { queue, offsets } => {
                self.change_queue(&queue, |set| offsets.into_iter().for_each(|offset| set.remove(offset)));
            }
            DeferredCommand::RemoveRange { queue, offsets } => {
                self.change_queue(&queue, |set| set.remove_range(&offsets));
            }
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        !self.is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let queues = self.queues.read().clone();
        move || {
            let all = queues.all();
            all.map(|(group, topic, id, set)| (PopQueue::new(group, topic, id), (**set).clone())).collect()
        }
    }

    fn restore(&self, image: Self::Image) -> Result<(), StoreError> {
        self.change_all(|queues| {
            *queues = QueueMap::default();
            for (queue, set) in image {
                queues.insert(&queue.group, &queue.topic, queue.queue_id, Arc::new(set));
            }
        });
        Ok(())
    }
}
