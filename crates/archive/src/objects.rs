//! The list of a group's objects, and their keys.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use raftmq_world::Mutation;
use serde::{Deserialize, Serialize};

use crate::format::{Extent, FOOTER_BYTES};

/// Topics with similar retention times share objects, so that none keeps the others' bytes for much longer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Class(u8);

impl Class {
    /// An absent group can keep its retries for as long as its topics, which must not keep other messages.
    pub const RETRIES: Self = Self(100);
    /// The messages of topics that were deleted before their segment was archived. No consumer reads them.
    pub const RESCUES: Self = Self(101);
    /// The indexes of children. They point to the messages in the other objects of their segment.
    pub const CHILDREN: Self = Self(102);

    pub fn is_for_rescues(self) -> bool {
        self == Self::RESCUES
    }

    /// Topics without a time of their own have one class, and the others one for each power of two.
    pub fn of(retention: Option<Duration>) -> Self {
        Self(retention.map_or(0, |time| time.as_secs().max(1).ilog2() as u8 + 1))
    }
}

/// The parts of an object's key. No two uploads share one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ObjectId {
    /// The physical offset of the segment.
    pub start: u64,
    pub class: Class,
    pub term: u64,
    /// The catalog counts the attempts of a group and of its predecessors.
    pub attempt: u64,
}

impl ObjectId {
    /// Returns true if one of these ranges of segments has the object, in its class.
    pub(crate) fn is_within(self, mut spans: impl Iterator<Item = (Class, Range<u64>)>) -> bool {
        spans.any(|(class, span)| class == self.class && span.contains(&self.start))
    }

    pub(crate) fn file_name(self) -> String {
        let Self { start, class: Class(class), term, attempt } = self;
        if Mutation::ShareObjectKeys.is_on() {
            return format!("{start:020}-{class}");
        }
        format!("{start:020}-{class}-{term}-{attempt}")
    }

    pub(crate) fn parse(file_name: &str) -> Option<Self> {
        let numbers: Vec<u64> = file_name.split('-').map(|part| part.parse().ok()).collect::<Option<_>>()?;
        let [start, class, term, attempt] = numbers.try_into().ok()?;
        Some(Self { start, class: Class(class.try_into().ok()?), term, attempt })
            .filter(|id| id.file_name() == file_name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub id: ObjectId,
    /// The earliest store time in the object.
    pub first_ms: i64,
    /// The last store time in its segment.
    pub last_ms: i64,
    pub directory: Extent,
}

impl Object {
    pub fn bytes(&self) -> u64 {
        self.directory.range().end + FOOTER_BYTES
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectList {
    /// The name of the broker that began the archive; empty if the group uses none.
    pub(crate) folder: String,
    /// The ids of the groups that have written, oldest first, each with its first attempt.
    pub(crate) writers: Vec<(String, u64)>,
    /// The group that may delete the objects of its predecessors.
    pub(crate) heir: Option<String>,
    /// The objects of each class are in the order of the log.
    pub(crate) classes: BTreeMap<Class, Vec<Object>>,
}

impl ObjectList {
    pub fn all(&self) -> impl Iterator<Item = &Object> {
        self.classes.values().flatten()
    }

    /// Returns the objects of a class whose segments begin in a range of physical offsets.
    pub(crate) fn within(&self, class: Class, starts: Range<u64>) -> &[Object] {
        let objects = self.classes.get(&class).map_or(&[][..], Vec::as_slice);
        let objects = &objects[..objects.partition_point(|object| object.id.start < starts.end)];
        &objects[objects.partition_point(|object| object.id.start < starts.start)..]
    }

    pub(crate) fn get(&self, id: ObjectId) -> Option<&Object> {
        self.within(id.class, id.start..id.start.saturating_add(1)).iter().find(|object| object.id == id)
    }

    pub fn has(&self, id: ObjectId) -> bool {
        self.get(id).is_some()
    }

    /// Lists an object, in the place of any other one of its class and segment.
    pub(crate) fn put(&mut self, object: Object) {
        let objects = self.classes.entry(object.id.class).or_default();
        match objects.binary_search_by_key(&object.id.start, |listed| listed.id.start) {
            Ok(at) => objects[at] = object,
            Err(at) => objects.insert(at, object),
        }
    }

    /// Puts a copy in the place of an object, if that object is still listed.
    pub(crate) fn replace(&mut self, lost: ObjectId, copy: Option<Object>) {
        let Some(objects) = self.classes.get_mut(&lost.class) else { return };
        let Some(at) = objects.iter().position(|object| object.id == lost) else { return };
        objects.splice(at..=at, copy);
        self.classes.retain(|_, objects| !objects.is_empty());
    }

    pub(crate) fn writer_of(&self, id: ObjectId) -> &str {
        self.writers.iter().rfind(|(_, first)| *first <= id.attempt).map_or("", |(group, _)| group)
    }

    pub fn key(&self, id: ObjectId) -> String {
        format!("{}/{}/{}", self.folder, self.writer_of(id), id.file_name())
    }

    pub(crate) fn may_delete(&self, group: &str, writer: &str) -> bool {
        writer == group || self.heir.as_deref() == Some(group)
    }

    /// Returns the ids of the groups whose objects `group` reads, but must not delete.
    pub fn predecessors(&self, group: &str) -> Vec<String> {
        let writers = self.writers.iter().map(|(writer, _)| writer);
        writers.filter(|writer| !self.may_delete(group, writer)).cloned().collect()
    }
}
