//! The archived messages of one topic, and the search for their keys.

use std::cmp::Reverse;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use raftmq_message::RecordView;

use crate::cache::Cache;
use crate::catalog::{FirstOffsets, TopicEntry};
use crate::format::{ArchivedUnit, key_hash, topic_hash};
use crate::objects::{Object, ObjectId, ObjectList};
use crate::open_object::OpenObject;
use crate::reading::{ReadError, note_failure, read_all, without_waiting};

/// A search for a key covers at most this many objects, and only as many as the cache has indexes for.
const SEARCHED_OBJECTS_MAX: usize = 1024;
/// It loads the indexes of this many objects at a time.
const SEARCHED_OBJECTS_PER_STEP: usize = 64;
/// It needs about this much memory for the pages of an object, and this many times its directory's bytes.
const SEARCHED_PAGE_BYTES: usize = 64 << 10;
const SEARCHED_DIRECTORY_FACTOR: usize = 3;
/// It looks at this many units of one object, and reads this many records, each of which may need a block.
const HITS_PER_OBJECT_MAX: usize = 1024;
const SEARCHED_RECORDS_MAX: usize = 128;

/// The result of a search for a key.
#[derive(Debug, Default)]
pub struct KeyMatches {
    /// The newest is first.
    pub records: Vec<Bytes>,
    /// True if the search has left out objects or hits, because they were too many or damaged.
    pub is_partial: bool,
}

/// A topic as the catalog had it at one moment.
pub struct ArchivedTopic<'a> {
    pub(crate) cache: &'a Arc<Cache>,
    pub(crate) name: &'a str,
    pub(crate) entry: Arc<TopicEntry>,
    pub(crate) list: Arc<ObjectList>,
    /// The segments from this physical offset on are left out.
    pub(crate) end: u64,
    /// False while this member's catalog is older than the start of its log.
    pub(crate) is_complete: bool,
}

impl ArchivedTopic<'_> {
    /// Returns the attempt in which the topic has joined the archive.
    pub fn joined(&self) -> u64 {
        self.entry.joined
    }

    pub fn first_offset(&self, queue_id: u32) -> u64 {
        self.entry.first_offset(queue_id)
    }

    fn slices(&self) -> impl Iterator<Item = &[Object]> {
        self.entry.spans().map(|(class, span)| self.list.within(class, span.start..span.end.min(self.end)))
    }

    /// Returns the object with an index, in the order of the log.
    pub fn object(&self, index: usize) -> Option<&Object> {
        self.slices().flatten().nth(index)
    }

    /// Returns the object for the segment at `start`, unless the topic has expired there.
    pub fn object_at(&self, start: u64) -> Option<&Object> {
        let (class, _) = self.entry.spans().find(|(_, span)| span.contains(&start) && start < self.end)?;
        self.list.within(class, start..start + 1).first()
    }

    /// Returns the topic's message at a position in the segment at `start`, unless it has expired.
    pub fn record_at(&self, start: u64, position: u32) -> Result<Option<Bytes>, ReadError> {
        let Some(object) = self.object_at(start) else { return Ok(None) };
        let read = || {
            let open = self.open(object)?;
            open.number_at(position)?.map(|number| open.record(&open.unit(number)?)).transpose()
        };
        let is_held =
            |bytes: &Bytes| RecordView::parse(bytes).is_ok_and(|record| self.holds(object.id, &record));
        Ok(read().inspect_err(note_failure)?.filter(is_held))
    }

    /// Starts to load that message. Returns false if the cache has no room for it.
    pub fn load_ahead_at(&self, start: u64, position: u32) -> bool {
        without_waiting(|| {
            let Some(Ok(open)) = self.object_at(start).map(|object| self.open(object)) else { return true };
            let Ok(Some(number)) = open.number_at(position) else { return true };
            open.load_ahead(number..number + 1, 1).is_some()
        })
    }

    /// Returns the number of objects that `is_before` accepts, which have to be the first ones.
    pub fn count_while(&self, is_before: impl Fn(&Object) -> bool) -> usize {
        self.slices().map(|objects| objects.partition_point(&is_before)).sum()
    }

    pub(crate) fn open(&self, object: &Object) -> Result<OpenObject<'_>, ReadError> {
        OpenObject::new(self.cache, &self.list, object)
    }

    /// Returns the offsets at which the queues begin in one of the topic's objects.
    pub fn first_offsets_in(&self, object: &Object) -> Result<FirstOffsets, ReadError> {
        let directory = self.open(object).inspect_err(note_failure)?.directory;
        Ok(directory.runs(self.name).iter().map(|run| (run.queue_id, run.first_offset)).collect())
    }

    /// Returns false if a record of an object has expired, or belongs to an earlier topic with this name.
    pub(crate) fn holds(&self, id: ObjectId, record: &RecordView<'_>) -> bool {
        record.topic() == self.name
            && id.is_within(self.entry.spans())
            && record.queue_offset().cast_unsigned() >= self.first_offset(record.queue_id().cast_unsigned())
    }

    /// Returns the newest `max` messages with a key's hash that `is_wanted` accepts.
    pub fn find_key(
        &self,
        key: &str,
        stored_ms: RangeInclusive<i64>,
        max: usize,
        is_wanted: impl Fn(&RecordView<'_>) -> bool,
    ) -> Result<KeyMatches, ReadError> {
        let first = self.count_while(|object| object.last_ms < *stored_ms.start());
        let indexes = first..self.count_while(|object| object.first_ms <= *stored_ms.end());
        let objects = self.searched_objects(indexes.clone());
        let mut matches = KeyMatches { records: Vec::new(), is_partial: objects.len() < indexes.len() };
        let mut reads_left = SEARCHED_RECORDS_MAX;
        let mut damage = None;
        for objects in objects.chunks(SEARCHED_OBJECTS_PER_STEP) {
            let hits = objects.iter().map(|object| match self.hits(object, key) {
                Err(error @ ReadError::Damaged(_)) => {
                    damage = Some(error);
                    Ok(Vec::new())
                }
                other => other,
            });
            let hits = read_all(hits).inspect_err(note_failure)?;
            matches.is_partial |= damage.is_some();
            matches.is_partial |= hits.iter().any(|units| units.len() == HITS_PER_OBJECT_MAX);
            let hits =
                objects.iter().zip(&hits).flat_map(|(object, units)| std::iter::repeat(*object).zip(units));
            let mut hits = hits.filter(|(_, unit)| stored_ms.contains(&unit.stored_ms)).peekable();
            while hits.peek().is_some() {
                let next = hits.by_ref().take(reads_left.min(max - matches.records.len()));
                let read =
                    read_all(next.map(|(object, unit)| Ok((object.id, self.open(object)?.record(unit)?))));
                for (id, bytes) in read.inspect_err(note_failure)? {
                    reads_left -= 1;
                    if RecordView::parse(&bytes)
                        .is_ok_and(|record| self.holds(id, &record) && is_wanted(&record))
                    {
                        matches.records.push(bytes);
                    }
                }
                if reads_left == 0 || matches.records.len() == max {
                    matches.is_partial |= matches.records.len() < max;
                    return Ok(matches);
                }
            }
        }
        damage.filter(|_| matches.records.is_empty()).map_or(Ok(matches), Err).inspect_err(note_failure)
    }

    /// Returns the objects for a search, newest first. If they are too many, it takes those at both ends,
    /// because clients search for an id from the time on that it contains.
    fn searched_objects(&self, mut indexes: Range<usize>) -> Vec<&Object> {
        let mut objects = Vec::new();
        let mut bytes_left = self.cache.index_bytes_max() / 4 * 3;
        while objects.len() < SEARCHED_OBJECTS_MAX && bytes_left > 0 {
            let index = if objects.len() % 2 == 0 { indexes.next_back() } else { indexes.next() };
            let Some(object) = index.and_then(|index| self.object(index)) else { break };
            let directory_bytes = SEARCHED_DIRECTORY_FACTOR * object.directory.plain_bytes as usize;
            bytes_left =
                bytes_left.saturating_sub(directory_bytes + SEARCHED_PAGE_BYTES.min(object.bytes() as usize));
            objects.push(object);
        }
        objects.sort_by_key(|object| Reverse(object.id.start));
        objects
    }

    /// Returns the units with a key's hash, newest first.
    fn hits(&self, object: &Object, key: &str) -> Result<Vec<ArchivedUnit>, ReadError> {
        let object = self.open(object)?;
        if object.directory.runs(self.name).iter().all(|run| run.count == 0) {
            return Ok(Vec::new());
        }
        let numbers = object.look_up(
            &object.directory.keys,
            key_hash(topic_hash(self.name), key),
            HITS_PER_OBJECT_MAX,
        )?;
        let mut units = read_all(numbers.into_iter().map(|number| object.unit(number)))?;
        units.sort_by_key(|unit| Reverse(unit.physical_offset));
        Ok(units)
    }
}
