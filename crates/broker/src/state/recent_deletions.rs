//! [`RecentDeletions`]: the table of the topics and light queues that were deleted last. A new queue can get the name
//! of a deleted one, and this table keeps the two apart:
//!
//! * Running consumers still have offsets from the deleted queue. `queue/stale_offsets.rs` recognizes these offsets.
//! * The archive still has indexes of a deleted light queue. `queue/child_reader.rs` begins after these indexes.
//!
//! [`Removals`](super::Removals) reports every deletion. Until the first command of this table, the content is in no
//! checkpoint, because earlier releases do not know the table. Each member then has only the deletions that its
//! process has applied.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use raftmq_world::hash::{HashMap, HashSet};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::by_queue::QueueMap;

/// From this level on, a broker group remembers its deletions across restarts.
pub(crate) const DELETIONS_FEATURE_LEVEL: FeatureLevel = 9;

/// The oldest deletions are forgotten once their names and offsets together exceed this number.
const ENTRIES_MAX: usize = 65_536;

/// The committed offsets in one topic, by consumer group and queue id.
pub(super) type OffsetsByGroup = BTreeMap<String, BTreeMap<u32, u64>>;

/// A command that precedes a [`Removal`](super::Removal) in the same change. From the first such command on, the
/// table is in every checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionCommand {
    /// A topic is deleted.
    Topic,
    /// A light queue is deleted. A new one with this name has no message in a segment before `segment_start`.
    LightQueue { name: String, segment_start: u64 },
}

/// All deletions of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    name: String,
    /// This is 0 unless a light queue had the name.
    segment_start: u64,
    offsets: OffsetsByGroup,
}

impl Deletion {
    fn entries(&self) -> usize {
        1 + self.offsets.values().map(BTreeMap::len).sum::<usize>()
    }
}

#[derive(Clone, Debug, Default)]
struct Content {
    is_replicated: bool,
    /// The oldest deletion has the lowest number.
    by_number: BTreeMap<u64, Arc<Deletion>>,
    numbers: HashMap<String, u64>,
    entries: usize,
}

impl Content {
    fn get(&self, name: &str) -> Option<&Deletion> {
        Some(self.by_number.get(self.numbers.get(name)?)?)
    }

    fn take(&mut self, name: &str) -> Option<Deletion> {
        let deletion = self.by_number.remove(&self.numbers.remove(name)?)?;
        self.entries -= deletion.entries();
        Some(Arc::unwrap_or_clone(deletion))
    }

    fn push(&mut self, deletion: Deletion) {
        let number = self.by_number.last_key_value().map_or(0, |(last, _)| last + 1);
        self.entries += deletion.entries();
        self.numbers.insert(deletion.name.clone(), number);
        self.by_number.insert(number, Arc::new(deletion));
    }

    /// Changes the deletion of a name, and makes it the newest one.
    fn renew(&mut self, name: &str, change: impl FnOnce(&mut Deletion)) {
        let mut deletion =
            self.take(name).unwrap_or_else(|| Deletion { name: name.to_owned(), ..Deletion::default() });
        change(&mut deletion);
        self.push(deletion);
    }

    /// Removes the oldest deletion while the table is too large. The newest deletion always stays.
    fn take_excess(&mut self) -> Option<Deletion> {
        let is_too_large = self.entries > ENTRIES_MAX && self.by_number.len() > 1;
        let oldest = self.by_number.values().next().filter(|_| is_too_large)?.name.clone();
        self.take(&oldest)
    }
}

#[derive(Debug, Default)]
pub struct RecentDeletions {
    /// Most brokers delete nothing, so their pulls take no lock here.
    has_any: AtomicBool,
    content: RwLock<Arc<Content>>,
    /// The queues in which this process has seen a consumer group leave its old offset behind. This is not replicated.
    left_behind: RwLock<QueueMap<()>>,
    unannounced: Mutex<HashSet<String>>,
    deleted: Notify,
}

impl RecentDeletions {
    pub(super) fn record(&self, topic: &str, offsets: OffsetsByGroup) {
        let mut shared = self.content.write();
        let content = Arc::make_mut(&mut shared);
        // A consumer may not have pulled since an earlier deletion, so the offsets from then stay.
        content.renew(topic, |deletion| {
            for (group, queues) in offsets {
                deletion.offsets.entry(group).or_default().extend(queues);
            }
        });
        content.get(topic).into_iter().for_each(|deletion| self.clear_marks(deletion));
        while let Some(oldest) = content.take_excess() {
            self.clear_marks(&oldest);
            self.unannounced.lock().remove(&oldest.name);
        }
        self.unannounced.lock().insert(topic.to_owned());
        self.has_any.store(true, Ordering::Release);
        self.deleted.notify_one();
    }

    /// Undoes [`Self::forget_offset`] for the offsets of a deletion.
    fn clear_marks(&self, deletion: &Deletion) {
        let mut left_behind = self.left_behind.write();
        for (group, queues) in &deletion.offsets {
            for queue_id in queues.keys() {
                left_behind.remove_value_if(group, &deletion.name, *queue_id, |()| true);
            }
        }
    }

    fn read<T>(&self, name: &str, read: impl FnOnce(&Deletion) -> Option<T>) -> Option<T> {
        let content = self.has_any.load(Ordering::Acquire).then(|| self.content.read())?;
        read(content.get(name)?)
    }

    /// Waits for deletions, and returns the names that were deleted since the last call.
    pub(crate) async fn next_names(&self) -> HashSet<String> {
        self.deleted.notified().await;
        std::mem::take(&mut self.unannounced.lock())
    }

    pub(crate) fn has(&self, topic: &str) -> bool {
        self.read(topic, |_| Some(())).is_some()
    }

    /// Returns the start of the first segment in which the present light queue with this name can have a message.
    pub(crate) fn first_segment_of(&self, light_queue: &str) -> u64 {
        self.read(light_queue, |deletion| Some(deletion.segment_start)).unwrap_or(0)
    }

    /// Returns the offset that a consumer group had in a queue when that was deleted.
    pub(crate) fn old_offset(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let offset = self.read(topic, |deletion| deletion.offsets.get(group)?.get(&queue_id).copied())?;
        self.left_behind.read().get(group, topic, queue_id).is_none().then_some(offset)
    }

    /// Lets this member alone forget an old offset. Another member at worst sends the consumer group back once more.
    pub(crate) fn forget_offset(&self, group: &str, topic: &str, queue_id: u32) {
        self.left_behind.write().insert(group, topic, queue_id, ());
    }
}

impl Table for RecentDeletions {
    const ID: u8 = 22;
    const NAME: &'static str = "recent deletions";
    const IMAGE_VERSION: u8 = 1;
    type Command = DeletionCommand;
    type Outcome = ();
    /// The oldest deletion comes first.
    type Image = Vec<Deletion>;

    fn level(_: &DeletionCommand) -> FeatureLevel {
        DELETIONS_FEATURE_LEVEL
    }

    fn apply(&self, command: DeletionCommand) -> Result<(), StoreError> {
        let mut shared = self.content.write();
        if !shared.is_replicated {
            // The members know different deletions so far, but the table has to be equal on all of them.
            *shared = Arc::new(Content { is_replicated: true, ..Content::default() });
            *self.left_behind.write() = QueueMap::default();
        }
        if let DeletionCommand::LightQueue { name, segment_start } = command {
            Arc::make_mut(&mut shared).renew(&name, |deletion| deletion.segment_start = segment_start);
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.content.read().is_replicated
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<Deletion> + Send + Sync + 'static {
        let content = self.content.read().clone();
        move || content.by_number.values().map(|deletion| Deletion::clone(deletion)).collect()
    }

    fn restore(&self, image: Vec<Deletion>) -> Result<(), StoreError> {
        // A deletion follows each command, so only a checkpoint without this table gives an empty image.
        let has_any = !image.is_empty();
        let mut content = Content { is_replicated: has_any, ..Content::default() };
        image.into_iter().for_each(|deletion| content.push(deletion));
        *self.content.write() = Arc::new(content);
        *self.left_behind.write() = QueueMap::default();
        self.has_any.store(has_any, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offsets(count: usize) -> OffsetsByGroup {
        [("G".to_owned(), (0..count as u32).map(|id| (id, 7)).collect())].into()
    }

    #[test]
    fn oldest_deletions_are_forgotten_beyond_the_limit() {
        let deletions = RecentDeletions::default();
        deletions.record("a", offsets(1));
        deletions.record("b", offsets(ENTRIES_MAX / 2));
        deletions.record("a", OffsetsByGroup::default());
        deletions.record("c", offsets(ENTRIES_MAX / 2));
        assert_eq!(
            ["a", "b", "c"].map(|topic| deletions.old_offset("G", topic, 0)),
            [Some(7), None, Some(7)]
        );
    }

    #[test]
    fn members_have_equal_images_whatever_their_processes_have_seen() {
        let running = RecentDeletions::default();
        let restarted = RecentDeletions::default();
        running.record("before the upgrade", offsets(1));
        assert!(!running.has_image());
        for member in [&running, &restarted] {
            member.apply(DeletionCommand::LightQueue { name: "q".into(), segment_start: 4096 }).unwrap();
            member.record("q", offsets(1));
        }
        running.forget_offset("G", "q", 0);
        assert_eq!(running.old_offset("G", "q", 0), None);
        assert_eq!(running.capture_image()(), restarted.capture_image()());

        let restored = RecentDeletions::default();
        restored.restore(running.capture_image()()).unwrap();
        assert!(restored.has_image());
        assert_eq!((restored.old_offset("G", "q", 0), restored.first_segment_of("q")), (Some(7), 4096));
        running.record("q", offsets(1));
        assert_eq!(running.old_offset("G", "q", 0), Some(7), "the offset is stale in the third queue");
    }
}
