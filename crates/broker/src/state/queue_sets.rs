//! [`QueueSets`]: a set of offsets for each queue of each consumer group.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;

use super::by_queue::QueueMap;
use super::group_queue::PopQueue;
use super::offset_set::OffsetSet;

/// Nothing more is added once all consumer groups together have this many words of 64 offsets.
const WORDS_MAX: usize = 1_000_000;
/// One consumer group may have this many of them, so that it leaves room for the others.
const GROUP_WORDS_MAX: usize = WORDS_MAX / 4;

pub(super) type QueueSetsImage = Vec<(PopQueue, OffsetSet)>;

#[derive(Debug, Default)]
pub struct QueueSets {
    queues: RwLock<QueueMap<Arc<OffsetSet>>>,
    /// The number of words in all sets. It lets readers skip the lock while all are empty.
    words: AtomicUsize,
}

impl QueueSets {
    pub(super) fn word_count(&self) -> usize {
        self.words.load(Ordering::Acquire)
    }

    /// Returns the number of words of all consumer groups, and its limit.
    pub(crate) fn usage(&self) -> (usize, usize) {
        (self.word_count(), WORDS_MAX)
    }

    pub(crate) fn has_room(&self, group: &str) -> bool {
        let words = self.word_count();
        let of_group = || self.of_group(group).iter().map(|(_, set)| set.word_count()).sum::<usize>();
        words < GROUP_WORDS_MAX || words < WORDS_MAX && of_group() < GROUP_WORDS_MAX
    }

    pub fn count_of(&self, group: &str) -> u64 {
        self.of_group(group).iter().map(|(_, set)| set.count_in(0..u64::MAX)).sum()
    }

    pub(super) fn contains(&self, queue: &PopQueue, offset: u64) -> bool {
        self.get(&queue.group, &queue.topic, queue.queue_id).is_some_and(|set| set.contains(offset))
    }

    pub(crate) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<Arc<OffsetSet>> {
        if self.word_count() == 0 { None } else { self.queues.read().get(group, topic, queue_id).cloned() }
    }

    /// Returns the sets of a consumer group that are not empty, sorted by topic and queue id.
    pub(crate) fn of_group(&self, group: &str) -> Vec<(PopQueue, Arc<OffsetSet>)> {
        let queues = self.queues.read();
        let all = queues.values_of_group(group).into_iter();
        all.map(|(topic, queue_id, set)| (PopQueue::new(group, topic, queue_id), set.clone())).collect()
    }

    /// Returns the sorted names of the consumer groups that have offsets here.
    pub(crate) fn groups(&self) -> Vec<String> {
        let mut groups: Vec<_> = self.queues.read().groups().cloned().collect();
        groups.sort_unstable();
        groups
    }

    pub(super) fn change_all(&self, change: impl FnOnce(&mut QueueMap<Arc<OffsetSet>>)) {
        let mut queues = self.queues.write();
        change(&mut queues);
        self.words.store(queues.all().map(|(.., set)| set.word_count()).sum(), Ordering::Release);
    }

    fn change_queue(&self, queue: &PopQueue, change: impl FnOnce(&mut OffsetSet)) {
        let (group, topic, queue_id) = queue.key();
        let mut queues = self.queues.write();
        let mut set = queues.get_mut(group, topic, queue_id).map(std::mem::take).unwrap_or_default();
        let others = self.word_count() - set.word_count();
        change(Arc::make_mut(&mut set));
        self.words.store(others + set.word_count(), Ordering::Release);
        match set.word_count() {
            0 => queues.remove_value_if(group, topic, queue_id, |_| true),
            _ => queues.insert(group, topic, queue_id, set),
        }
    }

    pub(super) fn insert(&self, queue: &PopQueue, offsets: &[u64]) {
        self.change_queue(queue, |set| offsets.iter().for_each(|offset| set.insert(*offset)));
    }

    pub(super) fn remove(&self, queue: &PopQueue, offsets: &[u64]) {
        self.change_queue(queue, |set| offsets.iter().for_each(|offset| set.remove(*offset)));
    }

    pub(super) fn remove_range(&self, queue: &PopQueue, offsets: &Range<u64>) {
        self.change_queue(queue, |set| set.remove_range(offsets));
    }

    pub(super) fn capture_image(&self) -> impl FnOnce() -> QueueSetsImage + Send + Sync + use<> {
        let queues = self.queues.read().clone();
        move || {
            let all = queues.all();
            all.map(|(group, topic, id, set)| (PopQueue::new(group, topic, id), (**set).clone())).collect()
        }
    }

    pub(super) fn restore(&self, image: QueueSetsImage) {
        self.change_all(|queues| {
            *queues = QueueMap::default();
            for (queue, set) in image {
                queues.insert(&queue.group, &queue.topic, queue.queue_id, Arc::new(set));
            }
        });
    }
}
