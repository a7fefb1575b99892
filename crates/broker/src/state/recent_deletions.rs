//! [`RecentDeletions`]: the table of the topics and light queues that were deleted last. A new queue can get the name
//! of a deleted one, and this table keeps the two apart:
//!
//! * Running consumers still have offsets from the deleted queue. `consume/old_offsets` recognizes these offsets.
//! * The archive still has indexes of a deleted light queue. `queue/child_reader.rs` begins after these indexes.
//!
//! A restore counts as a deletion too, of the end of every queue. Its name is [`RESTORE`].
//!
//! [`Removals`](super::Removals) reports every deletion. Until the first command of this table, checkpoints have the
//! content elsewhere, because earlier releases do not know the table (`unfinished_upgrade.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RwLock};
use raftmq_message::child::is_light_queue;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use raftmq_world::hash::{HashMap, HashSet};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::Notify;

use super::offset_queries::{Asker, OffsetQueries};

/// From this level on, the log and the checkpoints may name this table.
pub(crate) const DELETIONS_FEATURE_LEVEL: FeatureLevel = 9;

/// The name of all restores and recoveries, which no topic can have. The ends of the restored logs take the place of its
/// offsets. Its generation never changes, so that its marks outlast the next restore.
pub(crate) const RESTORE: &str = "(restore)";

/// The oldest deleted topics are forgotten once their names and offsets together exceed this number. It is above the
/// default limits of topics and offsets together, so that all topics of a full broker group can be deleted.
const TOPIC_ENTRIES_MAX: usize = 1_200_000;

/// The same limit for light queues. These come and go by the thousand, so they must not push the topics out.
const LIGHT_QUEUE_ENTRIES_MAX: usize = 65_536;

/// The most [`StartMark`]s of one [`Content`]. Beyond this number, the oldest deletions are no longer watched.
const MARKS_MAX: usize = 1_000_000;

/// The committed offsets in one topic, by consumer group and queue id.
pub(crate) type OffsetsByGroup = BTreeMap<String, BTreeMap<u32, u64>>;

/// The holder of an offset in one queue. A broadcasting consumer keeps its offset on its own host, under its client id.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OffsetHolder<'a> {
    pub(crate) group: &'a str,
    pub(crate) client_id: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
}

impl<'a> OffsetHolder<'a> {
    /// The members of any other consumer group share one offset, so they count as one holder without a client id.
    fn whole_group(group: &'a str, topic: &'a str, queue_id: u32) -> Self {
        Self { group, client_id: "", topic, queue_id }
    }

    /// Stands for a consumer group's claim to the first messages of a recreated topic.
    fn start_of(group: &'a str, topic: &'a str) -> Self {
        Self { group, client_id: "\0start", topic, queue_id: 0 }
    }
}

/// Says that an [`OffsetHolder`] has begun the queue that followed one particular deletion. It is a hash, so that its
/// size does not depend on the names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StartMark(pub(super) [u8; 8]);

impl StartMark {
    pub(super) fn new(holder: OffsetHolder<'_>, generation: u64) -> Self {
        // The name of a consumer group has no zero byte.
        let digest = Sha256::new()
            .chain_update(generation.to_le_bytes())
            .chain_update(holder.queue_id.to_le_bytes())
            .chain_update(holder.group)
            .chain_update([0])
            .chain_update(holder.client_id)
            .finalize();
        Self(std::array::from_fn(|index| digest[index]))
    }
}

/// From the first command on, the table is in every checkpoint. One of the first two commands precedes each
/// [`Removal`](super::Removal) in the same change, and [`Self::Generation`] follows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionCommand {
    /// A topic is deleted.
    Topic,
    /// A light queue is deleted. A new one with this name has no message in a segment before `segment_start`.
    LightQueue { name: String, segment_start: u64 },
    /// Consumers have begun the present queues with this name.
    Begun { name: String, marks: Vec<StartMark> },
    /// Gives the last deletion of a name the same number on all members. Their own counts differ if some of them have
    /// missed a deletion under an earlier release.
    Generation { name: String, generation: u64 },
}

/// All deletions of one name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    pub(super) name: String,
    /// This is 0 unless a light queue had the name.
    pub(super) segment_start: u64,
    pub(super) offsets: OffsetsByGroup,
    /// Each deletion of the name has a higher number than the one before it: the end of the log at its time, or else a count.
    pub(super) generation: u64,
    /// The holders of offsets that have begun the present queues; `None` if they are not watched.
    pub(super) begun: Option<BTreeSet<StartMark>>,
}

impl Deletion {
    fn entries(&self) -> usize {
        1 + self.offsets.values().map(BTreeMap::len).sum::<usize>()
    }

    fn marks(&self) -> usize {
        self.begun.as_ref().map_or(0, BTreeSet::len)
    }
}

/// The deletions of all topics, or those of all light queues.
#[derive(Clone, Debug, Default)]
struct Content {
    /// The oldest deletion has the lowest number.
    by_number: BTreeMap<u64, Arc<Deletion>>,
    numbers: HashMap<String, u64>,
    entries: usize,
    marks: usize,
}

impl Content {
    fn get(&self, name: &str) -> Option<&Deletion> {
        Some(self.by_number.get(self.numbers.get(name)?)?)
    }

    fn take(&mut self, name: &str) -> Option<Deletion> {
        let deletion = self.by_number.remove(&self.numbers.remove(name)?)?;
        self.entries -= deletion.entries();
        self.marks -= deletion.marks();
        Some(Arc::unwrap_or_clone(deletion))
    }

    fn push(&mut self, deletion: Deletion) {
        let number = self.by_number.last_key_value().map_or(0, |(last, _)| last + 1);
        self.entries += deletion.entries();
        self.marks += deletion.marks();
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

    /// Removes the oldest deletion while the table is too large. The newest deletion always stays, and so does a restore.
    fn take_excess(&mut self, entries_max: usize) -> Option<Deletion> {
        let is_too_large = self.entries > entries_max
            && self.by_number.len() > 1 + usize::from(self.numbers.contains_key(RESTORE));
        let oldest = self
            .by_number
            .values()
            .find(|deletion| deletion.name != RESTORE)
            .filter(|_| is_too_large)?
            .name
            .clone();
        self.take(&oldest)
    }

    fn get_mut(&mut self, name: &str) -> Option<&mut Deletion> {
        self.by_number.get_mut(self.numbers.get(name)?).map(Arc::make_mut)
    }

    fn add_marks(&mut self, name: &str, marks: &[StartMark]) {
        if let Some(begun) = self.get_mut(name).and_then(|deletion| deletion.begun.as_mut()) {
            self.marks += marks.iter().filter(|mark| begun.insert(**mark)).count();
        }
        // A restore stays watched, at the price that its consumers are checked again.
        if self.marks > MARKS_MAX
            && let Some(begun) = self.get_mut(RESTORE).and_then(|restore| restore.begun.as_mut())
        {
            self.marks -= std::mem::take(begun).len();
        }
        // A single mark is never dropped, because its consumer would be sent back although it has begun.
        let mut with_marks = self.by_number.values_mut().filter(|deletion| deletion.marks() > 0);
        while self.marks > MARKS_MAX
            && let Some(oldest) = with_marks.next()
        {
            self.marks -= oldest.marks();
            warn_of_limit(&oldest.name, MARKS_MAX);
            Arc::make_mut(oldest).begun = None;
        }
    }
}

fn warn_of_limit(name: &str, limit: usize) {
    if !is_light_queue(name) {
        tracing::warn!(
            event = "deletion-forgotten",
            topic = name,
            limit,
            "the table of deletions is full, so the oldest deletion is forgotten"
        );
    }
}

/// The content of the table. A clone is cheap.
#[derive(Clone, Debug, Default)]
struct Known {
    topics: Arc<Content>,
    light_queues: Arc<Content>,
    /// This is false until the first command of the table.
    has_own_image: bool,
}

impl Known {
    fn content_for(&self, name: &str) -> &Content {
        if is_light_queue(name) { &self.light_queues } else { &self.topics }
    }

    fn content_for_change(&mut self, name: &str) -> &mut Content {
        Arc::make_mut(if is_light_queue(name) { &mut self.light_queues } else { &mut self.topics })
    }

    fn into_image(self) -> Vec<Deletion> {
        let deletions = self.topics.by_number.values().chain(self.light_queues.by_number.values());
        deletions.map(|deletion| Deletion::clone(deletion)).collect()
    }
}

#[derive(Debug, Default)]
pub struct RecentDeletions {
    /// Most brokers delete nothing, so their pulls take no lock here.
    has_any: AtomicBool,
    known: RwLock<Known>,
    unannounced: Mutex<HashSet<String>>,
    deleted: Notify,
    /// The marks that this member has made and that are not in the table yet, by the deleted name.
    unwritten: Mutex<BTreeSet<(String, StartMark)>>,
    marked: Notify,
    pub(crate) queries: OffsetQueries,
}

impl RecentDeletions {
    /// Returns the number of deleted names and of their offsets.
    pub(super) fn count(&self) -> usize {
        let known = self.known.read();
        known.topics.entries + known.light_queues.entries
    }

    pub(super) fn record(&self, topic: &str, offsets: OffsetsByGroup) {
        let mut known = self.known.write();
        let content = known.content_for_change(topic);
        // A consumer may not have pulled since an earlier deletion, so the offsets from then stay.
        content.renew(topic, |deletion| {
            for (group, queues) in offsets {
                deletion.offsets.entry(group).or_default().extend(queues);
            }
            deletion.generation += 1;
            deletion.begun = Some(BTreeSet::new());
        });
        let entries_max = if is_light_queue(topic) { LIGHT_QUEUE_ENTRIES_MAX } else { TOPIC_ENTRIES_MAX };
        while let Some(oldest) = content.take_excess(entries_max) {
            warn_of_limit(&oldest.name, entries_max);
            self.unannounced.lock().remove(&oldest.name);
        }
        self.unannounced.lock().insert(topic.to_owned());
        self.has_any.store(true, Ordering::Release);
        self.deleted.notify_one();
    }

    pub(super) fn set_generation(&self, name: &str, generation: u64) {
        if name == RESTORE {
            self.known.write().content_for_change(name).renew(name, |restore| {
                let all = restore.offsets.entry(name.to_owned()).or_default();
                all.insert(all.len() as u32, generation);
                restore.begun.get_or_insert_default();
            });
            self.has_any.store(true, Ordering::Release);
        } else if let Some(deletion) = self.known.write().content_for_change(name).get_mut(name) {
            deletion.generation = generation;
        }
    }

    /// Returns the end of the log at each restore, with the oldest first.
    pub(crate) fn restores(&self) -> Vec<u64> {
        self.read(RESTORE, |restore| Some(restore.offsets.get(RESTORE)?.values().copied().collect()))
            .unwrap_or_default()
    }

    /// Notes that a client was told an offset of a queue.
    pub(crate) fn note_told(&self, connection: u64, topic: &str, queue_id: u32, offset: u64) {
        for generation in self.generation(topic).into_iter().chain(self.restores()) {
            self.queries.record(Asker { connection, topic, queue_id, generation }, offset);
        }
    }

    /// Returns the number of the last deletion of a topic.
    pub(crate) fn generation(&self, topic: &str) -> Option<u64> {
        self.read(topic, |deletion| Some(deletion.generation))
    }

    fn read<T>(&self, name: &str, read: impl Fn(&Deletion) -> Option<T>) -> Option<T> {
        let known = self.has_any.load(Ordering::Acquire).then(|| self.known.read())?;
        read(known.content_for(name).get(name)?)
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

    pub(crate) fn offset_at_deletion(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        self.read(topic, |deletion| deletion.offsets.get(group)?.get(&queue_id).copied())
    }

    /// Returns the offset that a consumer group had in a queue when that was deleted, unless it has begun the new queue.
    pub(crate) fn old_offset(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let offset = self.offset_at_deletion(group, topic, queue_id)?;
        self.awaits(OffsetHolder::whole_group(group, topic, queue_id)).then_some(offset)
    }

    /// Returns true if a consumer group was reading a topic at its deletion, and its offsets have not been deleted since.
    pub(crate) fn owes_start(&self, group: &str, topic: &str) -> bool {
        self.read(topic, |deletion| deletion.offsets.get(group).map(drop)).is_some()
            && self.awaits(OffsetHolder::start_of(group, topic))
    }

    /// Returns the topics in which a consumer group is [owed the start](Self::owes_start), whether they exist again or not.
    pub(crate) fn topics_owed_to(&self, group: &str) -> Vec<String> {
        let topics = self.known.read().topics.clone();
        let read = topics.by_number.values().filter(|deletion| deletion.offsets.contains_key(group));
        read.map(|deletion| deletion.name.clone()).filter(|topic| self.owes_start(group, topic)).collect()
    }

    /// Returns the consumer groups that are [owed the start](Self::owes_start) of a topic.
    pub(crate) fn groups_owed(&self, topic: &str) -> Vec<String> {
        let readers = self.read(topic, |deletion| Some(Vec::from_iter(deletion.offsets.keys().cloned())));
        readers.into_iter().flatten().filter(|group| self.owes_start(group, topic)).collect()
    }

    pub(crate) fn forget_start(&self, group: &str, topic: &str) {
        if self.owes_start(group, topic) {
            self.mark(OffsetHolder::start_of(group, topic));
        }
    }

    /// Notes that a consumer group has left its old offset behind.
    pub(crate) fn forget_offset(&self, group: &str, topic: &str, queue_id: u32) {
        self.mark(OffsetHolder::whole_group(group, topic, queue_id));
    }

    /// Returns the mark that the table lacks for a holder; `None` if it needs none.
    fn missing_mark(&self, holder: OffsetHolder<'_>) -> Option<(String, StartMark)> {
        self.read(holder.topic, |deletion| {
            let begun = deletion.begun.as_ref()?;
            let mark = StartMark::new(holder, deletion.generation);
            (!begun.contains(&mark)).then(|| (deletion.name.clone(), mark))
        })
    }

    /// Returns true if a holder may still have its offset from a deleted queue.
    pub(crate) fn awaits(&self, holder: OffsetHolder<'_>) -> bool {
        let Some(mark) = self.missing_mark(holder) else { return false };
        let unwritten = self.unwritten.lock();
        // Without room for its mark, the consumer would be sent back after every pull.
        let is_awaited = unwritten.len() < MARKS_MAX && !unwritten.contains(&mark);
        drop(unwritten);
        // The mark may have moved into the table in the meantime.
        is_awaited && self.missing_mark(holder).is_some()
    }

    /// Returns true if a holder was marked, and its deletion is still watched.
    pub(crate) fn has_mark(&self, holder: OffsetHolder<'_>) -> bool {
        self.read(holder.topic, |deletion| deletion.begun.as_ref().map(drop)).is_some()
            && !self.awaits(holder)
    }

    /// Notes that a holder has begun the present queue.
    pub(crate) fn mark(&self, holder: OffsetHolder<'_>) {
        let Some(mark) = self.missing_mark(holder) else { return };
        let mut unwritten = self.unwritten.lock();
        if unwritten.len() < MARKS_MAX && unwritten.insert(mark) {
            self.marked.notify_one();
        }
    }

    /// Waits for marks that are not in the table, and returns one deleted name with at most `max` of its marks.
    pub(crate) async fn next_marks(&self, max: usize) -> (String, Vec<StartMark>) {
        loop {
            if let Some(marks) = self.unwritten_marks(max) {
                return marks;
            }
            self.marked.notified().await;
        }
    }

    /// Returns true while a failover could send a consumer back that has begun its queue.
    pub fn has_unwritten_marks(&self) -> bool {
        !self.unwritten.lock().is_empty()
    }

    fn unwritten_marks(&self, max: usize) -> Option<(String, Vec<StartMark>)> {
        let unwritten = self.unwritten.lock();
        let name = unwritten.first()?.0.clone();
        let of_name = unwritten.iter().take_while(|(other, _)| *other == name);
        let marks = of_name.take(max).map(|(_, mark)| *mark).collect();
        Some((name, marks))
    }

    /// Enters marks that the log has.
    pub(super) fn add_marks(&self, name: &str, marks: &[StartMark]) {
        self.known.write().content_for_change(name).add_marks(name, marks);
        let mut unwritten = self.unwritten.lock();
        for mark in marks {
            unwritten.remove(&(name.to_owned(), *mark));
        }
    }

    /// Captures the deletions for the image of the offsets. There are none once this table has an image of its own.
    pub(super) fn capture_for_notes(&self) -> impl FnOnce() -> Vec<Deletion> + Send + Sync + use<> {
        let known = Some(self.known.read().clone()).filter(|known| !known.has_own_image);
        move || known.unwrap_or_default().into_image()
    }

    /// Replaces the content by the deletions in the image of the offsets. If the checkpoint has an image of this table,
    /// that image is restored afterwards.
    pub(super) fn restore_from_notes(&self, deletions: Vec<Deletion>) {
        self.replace(Known::default(), deletions);
    }

    fn replace(&self, mut known: Known, deletions: Vec<Deletion>) {
        self.has_any.fetch_or(!deletions.is_empty(), Ordering::Release);
        for deletion in deletions {
            known.content_for_change(&deletion.name).push(deletion);
        }
        *self.known.write() = known;
    }
}

impl Table for RecentDeletions {
    const ID: u8 = 22;
    const NAME: &'static str = "recent deletions";
    const IMAGE_VERSION: u8 = 1;
    type Command = DeletionCommand;
    type Outcome = ();
    /// The topics and then the light queues, each with the oldest deletion first.
    type Image = Vec<Deletion>;

    fn level(_: &DeletionCommand) -> FeatureLevel {
        DELETIONS_FEATURE_LEVEL
    }

    fn apply(&self, command: DeletionCommand) -> Result<(), StoreError> {
        self.known.write().has_own_image = true;
        match command {
            DeletionCommand::Topic => {}
            DeletionCommand::LightQueue { name, segment_start } => {
                let mut known = self.known.write();
                known
                    .content_for_change(&name)
                    .renew(&name, |deletion| deletion.segment_start = segment_start);
            }
            DeletionCommand::Begun { name, marks } => self.add_marks(&name, &marks),
            DeletionCommand::Generation { name, generation } => self.set_generation(&name, generation),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        self.known.read().has_own_image
    }

    fn capture_image(&self) -> impl FnOnce() -> Vec<Deletion> + Send + Sync + 'static {
        let known = self.known.read().clone();
        move || known.into_image()
    }

    fn restore(&self, image: Vec<Deletion>) -> Result<(), StoreError> {
        self.replace(Known { has_own_image: true, ..Known::default() }, image);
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
        deletions.record("b", offsets(TOPIC_ENTRIES_MAX / 2));
        deletions.record("a", OffsetsByGroup::default());
        deletions.record("c", offsets(TOPIC_ENTRIES_MAX / 2));
        assert_eq!(
            ["a", "b", "c"].map(|topic| deletions.old_offset("G", topic, 0)),
            [Some(7), None, Some(7)]
        );
    }

    #[test]
    fn deleted_light_queues_push_out_no_topic() {
        let deletions = RecentDeletions::default();
        deletions.record("T", offsets(1));
        deletions.record("%LMQ%old", offsets(1));
        deletions.record("%LMQ%new", offsets(LIGHT_QUEUE_ENTRIES_MAX));
        assert_eq!(["T", "%LMQ%old", "%LMQ%new"].map(|name| deletions.has(name)), [true, false, true]);
    }

    fn delete(deletions: &RecentDeletions, topic: &str) {
        deletions.apply(DeletionCommand::Topic).unwrap();
        deletions.record(topic, OffsetsByGroup::default());
    }

    fn broadcaster(topic: &str, queue_id: u32) -> OffsetHolder<'_> {
        OffsetHolder { group: "G", client_id: "host@DEFAULT", topic, queue_id }
    }

    #[test]
    fn mark_from_before_a_further_deletion_does_not_count() {
        let deletions = RecentDeletions::default();
        delete(&deletions, "T");
        deletions.mark(broadcaster("T", 0));
        assert_eq!([0, 1].map(|queue_id| deletions.awaits(broadcaster("T", queue_id))), [false, true]);
        let (name, marks) = deletions.unwritten_marks(9).unwrap();
        delete(&deletions, "T");
        deletions.apply(DeletionCommand::Begun { name, marks }).unwrap();
        assert!(deletions.awaits(broadcaster("T", 0)));
        assert_eq!(deletions.unwritten_marks(9), None);
    }

    #[test]
    fn oldest_deletion_stops_watching_broadcasters_beyond_the_limit() {
        let deletions = RecentDeletions::default();
        for topic in ["old", "new"] {
            delete(&deletions, topic);
            let others = (0..MARKS_MAX as u64 / 2).map(|number| StartMark(number.to_be_bytes()));
            let marks: Vec<_> = others.chain([StartMark::new(broadcaster(topic, 0), 1)]).collect();
            deletions.add_marks(topic, &marks);
        }
        assert_eq!(["old", "new"].map(|topic| deletions.awaits(broadcaster(topic, 0))), [false, false]);
        assert_eq!(["old", "new"].map(|topic| deletions.awaits(broadcaster(topic, u32::MAX))), [false, true]);
    }

    #[test]
    fn members_have_equal_images_whatever_their_processes_have_seen() {
        let running = RecentDeletions::default();
        let restarted = RecentDeletions::default();
        running.record("before the upgrade", offsets(1));
        assert!(!running.has_image());
        restarted.restore_from_notes(running.capture_for_notes()());
        for member in [&running, &restarted] {
            member.apply(DeletionCommand::LightQueue { name: "q".into(), segment_start: 4096 }).unwrap();
            member.record("q", offsets(1));
        }
        assert_eq!(running.old_offset("G", "before the upgrade", 0), Some(7));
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
