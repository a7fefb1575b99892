//! [`RecentDeletions`]: the topics and light queues that this process has seen deleted, with the offsets that consumer
//! groups had in them. Running consumers still have such offsets, and `queue/stale_offsets.rs` recognizes them.
//!
//! This is no table. It is in no checkpoint, and no command's result depends on it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use raftmq_world::hash::{HashMap, HashSet};
use tokio::sync::Notify;

/// The oldest deletions are forgotten once their names and offsets together exceed this number.
const ENTRIES_MAX: usize = 65_536;

/// The committed offsets in one topic, by consumer group and queue id.
pub(super) type OffsetsByGroup = HashMap<String, BTreeMap<u32, u64>>;

#[derive(Debug, Default)]
struct Content {
    topics: HashMap<String, OffsetsByGroup>,
    /// The names in `topics` with the number of their entries, the oldest deletion first.
    order: VecDeque<(String, usize)>,
    entries: usize,
    unannounced: HashSet<String>,
}

#[derive(Debug, Default)]
pub struct RecentDeletions {
    /// Most brokers delete nothing, so their pulls take no lock here.
    has_any: AtomicBool,
    content: RwLock<Content>,
    deleted: Notify,
}

impl RecentDeletions {
    pub(super) fn record(&self, topic: &str, offsets: OffsetsByGroup) {
        let content = &mut *self.content.write();
        if content.topics.contains_key(topic) {
            content.order.retain(|(name, entries)| {
                content.entries -= if name == topic { *entries } else { 0 };
                name != topic
            });
        }
        // A consumer may not have pulled since an earlier deletion, so the offsets from then stay.
        let known = content.topics.entry(topic.to_owned()).or_default();
        known.extend(offsets);
        let entries = 1 + known.values().map(BTreeMap::len).sum::<usize>();
        content.entries += entries;
        content.order.push_back((topic.to_owned(), entries));
        while content.entries > ENTRIES_MAX
            && content.order.len() > 1
            && let Some((oldest, entries)) = content.order.pop_front()
        {
            content.topics.remove(&oldest);
            content.unannounced.remove(&oldest);
            content.entries -= entries;
        }
        content.unannounced.insert(topic.to_owned());
        self.has_any.store(true, Ordering::Release);
        self.deleted.notify_one();
    }

    /// Waits for deletions, and returns the names that were deleted since the last call.
    pub(crate) async fn next_names(&self) -> HashSet<String> {
        self.deleted.notified().await;
        std::mem::take(&mut self.content.write().unannounced)
    }

    pub(crate) fn has(&self, topic: &str) -> bool {
        self.has_any.load(Ordering::Acquire) && self.content.read().topics.contains_key(topic)
    }

    /// Returns the offset that a consumer group had in a queue when that was deleted.
    pub(crate) fn old_offset(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let content = self.has_any.load(Ordering::Acquire).then(|| self.content.read())?;
        content.topics.get(topic)?.get(group)?.get(&queue_id).copied()
    }

    pub(crate) fn forget_offset(&self, group: &str, topic: &str, queue_id: u32) {
        let mut content = self.content.write();
        if let Some(offsets) = content.topics.get_mut(topic).and_then(|groups| groups.get_mut(group)) {
            offsets.remove(&queue_id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_deletions_are_forgotten_beyond_the_limit() {
        let deletions = RecentDeletions::default();
        let offsets = |count: usize| {
            OffsetsByGroup::from_iter([("G".to_owned(), (0..count as u32).map(|id| (id, 7)).collect())])
        };
        deletions.record("a", offsets(1));
        deletions.record("b", offsets(ENTRIES_MAX / 2));
        deletions.record("a", OffsetsByGroup::default());
        deletions.record("c", offsets(ENTRIES_MAX / 2));
        assert_eq!(
            ["a", "b", "c"].map(|topic| deletions.old_offset("G", topic, 0)),
            [Some(7), None, Some(7)]
        );
    }
}
