//! The replicated state of an archive: its objects, and where each topic begins in them.
//!
//! *Invariant 16* of ARCHITECTURE.md: only the open attempt can add objects. So an object of another attempt
//! that is not in the list never will be, and even an outdated member may delete it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use serde::{Deserialize, Serialize};

use crate::objects::{Class, Object, ObjectId, ObjectList};
use crate::rescue::{DeletedTopics, Deletion, RescueCommand};

/// Queue ids, each with the offset of its first message that has not expired.
pub type FirstOffsets = Vec<(u32, u64)>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Opens an attempt to archive the segment at `start`, and ends the one before.
    Begin { attempt: u64, start: u64, folder: String, group: String },
    /// Puts a topic into a class from the attempt's segment on, unless it was deleted during the attempt.
    Join { attempt: u64, topic: String, class: Class, first_offsets: FirstOffsets },
    /// Ends an attempt, whose objects hold the log below `end`.
    Add { attempt: u64, end: u64, objects: Vec<Object> },
    /// Gives up the segments below this physical offset that are not archived.
    Skip(u64),
    /// Lets the topic that has joined in the attempt `joined` expire. It needs no segment before `start`.
    Expire { topic: String, joined: u64, start: u64, first_offsets: FirstOffsets },
    /// Removes the objects that no topic needs.
    Release,
    /// Lets this group delete the objects of its predecessors.
    TakeOver(String),
    /// Ends the use of an archive that has no objects.
    Close,
    /// Keeps the objects that only topics have needed which were deleted without a [`RescueCommand`], as during
    /// an upgrade. Those that are kept since `cutoff_ms` or longer are given up.
    Spare { now_ms: i64, cutoff_ms: i64 },
    /// Ends an attempt that has uploaded a lost object again. There is no copy if its messages have all gone.
    /// `rescue` becomes the segment's object for the messages of deleted topics.
    Replace { attempt: u64, lost: ObjectId, copy: Option<Object>, rescue: Option<Object> },
    /// Removes objects whose directories show that they have no message which is still needed.
    ReleaseObjects(Vec<ObjectId>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TopicEntry {
    /// This attempt tells the topic from earlier ones with its name.
    pub(crate) joined: u64,
    /// The topic is in each class from a physical offset on, up to that of the next.
    classes: Vec<(u64, Class)>,
    /// Other queues begin at 0. The log has these offsets, as consumers need them while the store is away.
    first_offsets: BTreeMap<u32, u64>,
}

impl TopicEntry {
    /// Returns the entry that a child would have as a topic of one queue. No catalog has such an entry.
    pub(crate) fn of_child(since: u64, queue_id: u32, first_offset: u64) -> Self {
        Self {
            joined: 0,
            classes: vec![(since, Class::CHILDREN)],
            first_offsets: [(queue_id, first_offset)].into(),
        }
    }

    /// Returns the objects that the topic may need: its own, and the indexes of children that may point to them.
    fn needed_spans(&self) -> impl Iterator<Item = (Class, Range<u64>)> {
        let indexes = self.classes.first().map(|(start, _)| (Class::CHILDREN, *start..u64::MAX));
        self.spans().chain(indexes)
    }

    pub(crate) fn spans(&self) -> impl Iterator<Item = (Class, Range<u64>)> {
        let ends = self.classes.iter().skip(1).map(|(start, _)| *start).chain([u64::MAX]);
        self.classes.iter().zip(ends).map(|((start, class), end)| (*class, *start..end))
    }

    pub(crate) fn first_offset(&self, queue_id: u32) -> u64 {
        self.first_offsets.get(&queue_id).copied().unwrap_or(0)
    }

    fn expire(&mut self, start: u64, first_offsets: FirstOffsets) {
        let passed = self.classes.partition_point(|(from, _)| *from <= start);
        if passed > 0 {
            self.classes.drain(..passed - 1);
            self.classes[0].0 = start;
        }
        for (queue_id, offset) in first_offsets {
            self.first_offsets.insert(queue_id, offset.max(self.first_offset(queue_id)));
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    /// The segments below this physical offset are archived or given up.
    end: u64,
    last_attempt: u64,
    /// While that attempt is open: the topics that were deleted since it began.
    deleted: Option<BTreeSet<String>>,
}

impl Progress {
    fn is_open(&self, attempt: u64) -> bool {
        attempt == self.last_attempt && self.deleted.is_some()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Spared {
    /// True from the deletion of a topic until [`CatalogCommand::Spare`]. No object is released meanwhile.
    is_due: bool,
    since_ms: BTreeMap<ObjectId, i64>,
}

impl Spared {
    fn keeps(&self, id: ObjectId) -> bool {
        self.is_due || self.since_ms.contains_key(&id)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogImage {
    spared: Spared,
    progress: Progress,
    objects: ObjectList,
    topics: Vec<(String, TopicEntry)>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    spared: Arc<Spared>,
    progress: Progress,
    objects: Arc<ObjectList>,
    topics: Arc<BTreeMap<String, Arc<TopicEntry>>>,
    deleted: Arc<DeletedTopics>,
}

/// The reason why the messages of a topic keep an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claimant {
    /// They have not expired.
    Topic,
    /// Their topic was deleted at this time.
    Deleted { deleted_ms: i64 },
}

/// The topics that keep objects, as the catalog had them at one moment.
pub struct Claimants(Content);

impl Claimants {
    pub fn objects(&self) -> &ObjectList {
        &self.0.objects
    }

    /// Returns the reasons why an object has to stay if it has messages of a topic with this name.
    pub fn of(&self, topic: &str, id: ObjectId) -> impl Iterator<Item = Claimant> + use<> {
        let is_unexpired = self.0.topics.get(topic).is_some_and(|entry| id.is_within(entry.needed_spans()));
        let deleted = self.0.deleted.deleted_ms(topic, id).map(|deleted_ms| Claimant::Deleted { deleted_ms });
        is_unexpired.then_some(Claimant::Topic).into_iter().chain(deleted)
    }

    /// Returns true if [`CatalogCommand::Spare`] keeps an object, or may be about to.
    pub fn is_spared(&self, id: ObjectId) -> bool {
        self.0.spared.keeps(id)
    }
}

impl Content {
    fn begin(&mut self, attempt: u64, start: u64, folder: String, group: String) {
        self.progress = Progress { end: start, last_attempt: attempt, deleted: Some(BTreeSet::new()) };
        if self.objects.writers.last().is_none_or(|(last, _)| *last != group) {
            let objects = Arc::make_mut(&mut self.objects);
            objects.writers.push((group, attempt));
            objects.folder = folder;
        }
    }

    fn join(&mut self, topic: String, class: Class, first_offsets: FirstOffsets) {
        let Progress { end, last_attempt, deleted } = &self.progress;
        if deleted.as_ref().is_some_and(|deleted| !deleted.contains(&topic)) {
            let new = || Arc::new(TopicEntry { joined: *last_attempt, ..TopicEntry::default() });
            let entry = Arc::make_mut(Arc::make_mut(&mut self.topics).entry(topic).or_insert_with(new));
            entry.classes.retain(|(start, _)| start < end);
            entry.classes.push((*end, class));
            entry.expire(0, first_offsets);
        }
    }

    /// Returns the objects that no topic needs, by class and in the order of the log.
    fn unneeded(&self) -> Vec<ObjectId> {
        let mut needed: BTreeMap<Class, BTreeSet<(u64, u64)>> = BTreeMap::new();
        for (class, span) in
            self.topics.values().flat_map(|topic| topic.needed_spans()).chain(self.deleted.spans())
        {
            needed.entry(class).or_default().insert((span.start, span.end));
        }
        let mut unneeded = Vec::new();
        for class in self.objects.classes.keys() {
            let mut covered = 0;
            for (start, end) in needed.remove(class).into_iter().flatten().chain([(u64::MAX, u64::MAX)]) {
                unneeded.extend(self.objects.within(*class, covered..start).iter().map(|object| object.id));
                covered = end.max(covered);
            }
        }
        unneeded.retain(|id| !self.spared.keeps(*id));
        unneeded
    }

    fn spare(&mut self, now_ms: i64, cutoff_ms: i64) {
        let is_due = std::mem::take(&mut Arc::make_mut(&mut self.spared).is_due);
        let orphans = if is_due { self.unneeded() } else { Vec::new() };
        let since_ms = &mut Arc::make_mut(&mut self.spared).since_ms;
        since_ms.retain(|_, since_ms| *since_ms > cutoff_ms);
        since_ms.extend(orphans.into_iter().map(|id| (id, now_ms)));
    }

    fn release(&mut self, ids: Vec<ObjectId>) {
        let released = BTreeSet::from_iter(ids);
        Arc::make_mut(&mut self.objects).classes.retain(|_, objects| {
            objects.retain(|object| !released.contains(&object.id));
            !objects.is_empty()
        });
    }

    /// Turns a topic's entry into a deletion, which keeps its objects and those that are still to be written.
    fn begin_rescue(&mut self, topic: String, deleted_ms: i64) {
        // An upload that is under way may have the topic in its usual class.
        let end = self.progress.end + u64::from(self.progress.deleted.is_some());
        let entry = Arc::make_mut(&mut self.topics).remove(&topic).unwrap_or_default();
        let archived = entry.spans().map(|(class, span)| (class, span.start..span.end.min(end)));
        let spans = archived.filter(|(_, span)| !span.is_empty()).chain([(Class::RESCUES, 0..u64::MAX)]);
        let deletion = Deletion { deleted_ms, spans: spans.collect() };
        Arc::make_mut(&mut self.deleted).0.entry(topic).or_default().push(deletion);
    }
}

#[derive(Debug, Default)]
pub struct Catalog(RwLock<Content>);

impl Catalog {
    /// Returns false if the command is outdated, and has no effect.
    pub fn apply(&self, command: CatalogCommand) -> bool {
        let content = &mut *self.0.write();
        let progress = &mut content.progress;
        match command {
            CatalogCommand::Begin { attempt, start, folder, group }
                if attempt == progress.last_attempt + 1 && start >= progress.end =>
            {
                content.begin(attempt, start, folder, group);
            }
            CatalogCommand::Join { attempt, topic, class, first_offsets } if progress.is_open(attempt) => {
                content.join(topic, class, first_offsets);
            }
            CatalogCommand::Add { attempt, end, objects } if progress.is_open(attempt) => {
                *progress = Progress { end, deleted: None, ..*progress };
                let classes = &mut Arc::make_mut(&mut content.objects).classes;
                objects
                    .into_iter()
                    .for_each(|object| classes.entry(object.id.class).or_default().push(object));
            }
            CatalogCommand::Replace { attempt, lost, copy, rescue } if progress.is_open(attempt) => {
                progress.deleted = None;
                let objects = Arc::make_mut(&mut content.objects);
                objects.replace(lost, copy);
                rescue.into_iter().for_each(|object| objects.put(object));
            }
            CatalogCommand::Skip(end) if end > progress.end => {
                *progress = Progress { end, deleted: None, ..*progress }
            }
            CatalogCommand::Expire { topic, joined, start, first_offsets } => {
                let entry = Arc::make_mut(&mut content.topics).get_mut(&topic);
                let Some(entry) = entry.filter(|entry| entry.joined == joined) else { return false };
                Arc::make_mut(entry).expire(start.min(progress.end), first_offsets);
            }
            CatalogCommand::Spare { now_ms, cutoff_ms } => content.spare(now_ms, cutoff_ms),
            CatalogCommand::Release => content.release(content.unneeded()),
            CatalogCommand::ReleaseObjects(ids) => content.release(ids),
            CatalogCommand::TakeOver(group) => Arc::make_mut(&mut content.objects).heir = Some(group),
            CatalogCommand::Close if content.objects.classes.is_empty() => {
                let progress = Progress { last_attempt: progress.last_attempt, ..Progress::default() };
                *content = Content { progress, ..Content::default() };
            }
            _ => return false,
        }
        true
    }

    pub fn apply_rescue(&self, command: RescueCommand) {
        let mut content = self.0.write();
        match command {
            RescueCommand::Begin { topic, now_ms } => content.begin_rescue(topic, now_ms),
            RescueCommand::End { cutoff_ms } => Arc::make_mut(&mut content.deleted).end(cutoff_ms),
        }
    }

    pub fn deleted_topics(&self) -> Arc<DeletedTopics> {
        self.0.read().deleted.clone()
    }

    pub fn restore_deleted_topics(&self, deleted: DeletedTopics) {
        self.0.write().deleted = Arc::new(deleted);
    }

    pub fn claimants(&self) -> Claimants {
        Claimants(self.0.read().clone())
    }

    /// Returns the times since which [`CatalogCommand::Spare`] keeps objects.
    pub fn sparing_times(&self) -> BTreeSet<i64> {
        let spared = self.0.read().spared.clone();
        spared.since_ms.values().copied().collect()
    }

    /// Applies the deletion of a topic.
    pub fn forget_topic(&self, topic: &str) {
        let mut content = self.0.write();
        if Arc::make_mut(&mut content.topics).remove(topic).is_some() {
            Arc::make_mut(&mut content.spared).is_due = true;
        }
        if let Some(deleted) = &mut content.progress.deleted {
            deleted.insert(topic.to_owned());
        }
    }

    /// Returns true from the first attempt on, until the archive is closed.
    pub fn is_in_use(&self) -> bool {
        !self.0.read().objects.writers.is_empty()
    }

    /// Returns true if no command has had an effect.
    pub fn is_new(&self) -> bool {
        let content = self.0.read();
        content.progress == Progress::default() && *content.objects == ObjectList::default()
    }

    /// Returns the physical offset below which all segments are archived or given up.
    pub fn end(&self) -> u64 {
        self.0.read().progress.end
    }

    pub fn next_attempt(&self) -> u64 {
        self.0.read().progress.last_attempt + 1
    }

    pub fn objects(&self) -> Arc<ObjectList> {
        self.0.read().objects.clone()
    }

    pub fn topic_names(&self) -> Vec<String> {
        let topics = self.0.read().topics.clone();
        topics.keys().cloned().collect()
    }

    /// Returns the class of a topic's next messages, if it has joined.
    pub fn class_of(&self, topic: &str) -> Option<Class> {
        Some(self.0.read().topics.get(topic)?.classes.last()?.1)
    }

    /// Returns the offset of a queue's first message, if its topic has joined.
    pub fn first_offset(&self, topic: &str, queue_id: u32) -> Option<u64> {
        Some(self.0.read().topics.get(topic)?.first_offset(queue_id))
    }

    /// Returns the objects that [`CatalogCommand::Release`] would remove.
    pub fn unneeded(&self) -> Vec<ObjectId> {
        let content = self.0.read().clone();
        content.unneeded()
    }

    /// Returns true if [`CatalogCommand::Spare`] would have an effect.
    pub fn has_to_spare(&self, cutoff_ms: i64) -> bool {
        let spared = self.0.read().spared.clone();
        spared.is_due || spared.since_ms.values().any(|since_ms| *since_ms <= cutoff_ms)
    }

    /// Returns true if an object is not in the list, and never will be.
    pub(crate) fn is_garbage(&self, id: ObjectId) -> bool {
        let Content { progress, objects, .. } = &*self.0.read();
        id.attempt <= progress.last_attempt && !progress.is_open(id.attempt) && !objects.has(id)
    }

    pub(crate) fn topic(&self, name: &str) -> Option<(Arc<TopicEntry>, Arc<ObjectList>)> {
        let content = self.0.read();
        Some((content.topics.get(name)?.clone(), content.objects.clone()))
    }

    pub fn capture_image(&self) -> impl FnOnce() -> CatalogImage + Send + Sync + use<> {
        let Content { spared, progress, objects, topics, .. } = self.0.read().clone();
        move || CatalogImage {
            spared: Arc::unwrap_or_clone(spared),
            progress,
            objects: Arc::unwrap_or_clone(objects),
            topics: topics.iter().map(|(name, entry)| (name.clone(), TopicEntry::clone(entry))).collect(),
        }
    }

    pub fn restore(&self, CatalogImage { spared, progress, objects, topics }: CatalogImage) {
        let topics = topics.into_iter().map(|(name, entry)| (name, Arc::new(entry))).collect();
        let mut content = self.0.write();
        *content = Content {
            deleted: content.deleted.clone(),
            spared: Arc::new(spared),
            progress,
            objects: Arc::new(objects),
            topics: Arc::new(topics),
        };
    }
}
