//! Search for messages by key, by unique key or by tag. Keys are found in the index, also those of carried messages.
//! Tags are not indexed, so they are found by scanning the ConsumeQueues of the topic. A caller continues either search
//! in the archive.

use std::cmp::Reverse;
use std::sync::Arc;

use raftmq_archive::optional;
use raftmq_message::properties::{names, split_keys};
use raftmq_message::topic::PARCEL_TOPIC;
use raftmq_message::{RecordView, hash};
use raftmq_store::{Boundary, IndexFiles, LogSlice, StoreError};

use crate::error::Error;
use crate::limits::{QUERY_BYTES_MAX, QUERY_INDEX_ENTRIES_MAX, QUERY_QUEUE_UNITS_MAX};
use crate::queue::archived::{ArchiveView, archived_slice, unreadable};
use crate::queue::queues::{read_all, units_in};
use crate::queue::reader::{QueueReader, store_time, unpack};
use crate::replica::Replica;

/// A search over many topics takes no further one once it has covered this many archived objects.
const ARCHIVED_OBJECTS_MAX: usize = 1024;
/// A topic counts as at least this many objects, because its hits need blocks.
const OBJECTS_PER_TOPIC_MIN: usize = 4;
/// A search by tag reads at most this many archived units.
const ARCHIVED_UNITS_MAX: u64 = 128 * 1024;

pub struct MessageSearch {
    replica: Arc<Replica>,
    index: Arc<IndexFiles>,
}

/// A search for messages of one topic.
#[derive(Clone, Debug)]
pub struct KeyQuery {
    /// The topic in which the messages are stored.
    pub topic: String,
    /// A key, a unique key, or a tag for [`MessageSearch::find_by_tag`].
    pub key: String,
    /// The inclusive range of store timestamps to search, in ms since the epoch.
    pub stored_ms: (i64, i64),
    /// The largest number of messages to return.
    pub max: usize,
}

impl KeyQuery {
    /// Asks for messages that were stored no earlier than `message`, such as its copies.
    pub fn since(message: &RecordView<'_>, topic: &str, key: &str, max: usize) -> Self {
        let stored_ms = (message.store_timestamp_ms(), i64::MAX);
        Self { topic: topic.to_owned(), key: key.to_owned(), stored_ms, max }
    }

    /// Returns true if a record really has the queried topic, key and store time. An index hit does not prove that, because the
    /// index stores only hashes of keys, and timestamps in whole seconds.
    fn matches(&self, record: &RecordView<'_>) -> bool {
        let (begin_ms, end_ms) = self.stored_ms;
        record.topic() == self.topic
            && (begin_ms..=end_ms).contains(&record.store_timestamp_ms())
            && has_key(record, &self.key)
    }
}

/// Returns true if `key` is the unique key of a message, or one of its keys.
pub fn has_key(record: &RecordView<'_>, key: &str) -> bool {
    let keys = record.property(names::KEYS).into_iter().flat_map(split_keys);
    record.property(names::UNIQ_KEY).into_iter().chain(keys).any(|known| known == key)
}

/// The entries that the index has for a query.
pub struct KeyHits {
    query: KeyQuery,
    positions: Vec<u64>,
}

impl KeyHits {
    /// Returns true if the index may have further entries for the key.
    pub fn is_partial(&self) -> bool {
        self.positions.len() == self.query.max
    }
}

/// The result of [`MessageSearch::read_all`].
#[derive(Default)]
pub struct KeyedMessages {
    pub messages: Vec<LogSlice>,
    /// True if older messages may have the key too.
    pub is_partial: bool,
}

impl MessageSearch {
    pub fn new(replica: Arc<Replica>, index: Arc<IndexFiles>) -> Self {
        Self { replica, index }
    }

    /// Returns the newest messages with a key that are in the log or carried, oldest first. Blocks on the disk.
    ///
    /// # Errors
    /// The index or one of these messages cannot be read now.
    pub fn find(&self, query: &KeyQuery) -> Result<Vec<LogSlice>, Error> {
        self.find_where(query, |_| true)
    }

    /// Looks up the newest `query.max` entries that the index has for a key. Reads no message.
    ///
    /// # Errors
    /// The index cannot be read.
    pub fn look_up(&self, query: KeyQuery) -> Result<KeyHits, Error> {
        let positions = self.index_hits(&query, &query.topic, query.stored_ms, query.max)?;
        Ok(KeyHits { query, positions })
    }

    /// Returns the wanted messages behind these entries of the index, and the carried ones with the same key, newest first.
    /// Blocks on the disk.
    ///
    /// # Errors
    /// The index or one of these messages cannot be read now.
    pub fn read_all(
        &self,
        hits: &KeyHits,
        is_wanted: impl Fn(&RecordView<'_>) -> bool,
    ) -> Result<KeyedMessages, Error> {
        let is_wanted = |slice: &LogSlice| RecordView::parse(slice).is_ok_and(|record| is_wanted(&record));
        let query = &hits.query;
        let mut is_partial = hits.is_partial();
        let mut found = Vec::new();
        for position in &hits.positions {
            found.extend(self.matching_record(query, *position)?.filter(is_wanted));
        }
        if self.replica.state().carried.has_topic(&query.topic) {
            let hits = self.index_hits(query, PARCEL_TOPIC, (query.stored_ms.0, i64::MAX), query.max)?;
            is_partial |= hits.len() == query.max;
            let mut carried = Vec::new();
            for position in hits {
                carried.extend(self.matching_in_parcel(query, position)?);
                if carried.len() > query.max {
                    is_partial = true;
                    break;
                }
            }
            found.extend(carried.into_iter().take(query.max).filter(is_wanted));
        }
        Ok(KeyedMessages { messages: newest_first(found, usize::MAX), is_partial })
    }

    fn index_hits(
        &self,
        query: &KeyQuery,
        topic: &str,
        stored_ms: (i64, i64),
        max: usize,
    ) -> Result<Vec<u64>, Error> {
        let hits = self.index.query_with_repair(self.replica.store(), (topic, &query.key), stored_ms, max);
        hits.map_err(Error::from)
    }

    /// Like [`Self::find`], but only wanted messages count towards the query's maximum.
    pub(crate) fn find_where(
        &self,
        query: &KeyQuery,
        is_wanted: impl Fn(&RecordView<'_>) -> bool,
    ) -> Result<Vec<LogSlice>, Error> {
        let is_wanted = |slice: &LogSlice| RecordView::parse(slice).is_ok_and(|record| is_wanted(&record));
        let mut found = self.search_index(query, &query.topic, query.stored_ms, |position| {
            Ok(Vec::from_iter(self.matching_record(query, position)?.filter(is_wanted)))
        })?;
        if found.len() < query.max && self.replica.state().carried.has_topic(&query.topic) {
            // A parcel is stored later than the messages in it.
            let since = (query.stored_ms.0, i64::MAX);
            found.extend(self.search_index(query, PARCEL_TOPIC, since, |position| {
                Ok(self.matching_in_parcel(query, position)?.filter(is_wanted).collect())
            })?);
        }
        Ok(limit_reply_bytes(newest_first(found, query.max)))
    }

    /// Looks up the key of a query among the records of `topic`, and lets `read` turn each hit into messages. Returns
    /// the newest of these first.
    fn search_index(
        &self,
        query: &KeyQuery,
        topic: &str,
        stored_ms: (i64, i64),
        read: impl Fn(u64) -> Result<Vec<LogSlice>, Error>,
    ) -> Result<Vec<LogSlice>, Error> {
        let mut hits_max = query.max;
        loop {
            let hits = self.index_hits(query, topic, stored_ms, hits_max)?;
            let count = hits.len();
            let mut found = Vec::new();
            for position in hits {
                found.extend(read(position)?);
                if found.len() >= query.max {
                    found.truncate(query.max);
                    break;
                }
            }
            // If false hits (hash collisions, or messages just outside the time range) left too few results and the index may
            // have more entries, query it again with a higher limit.
            if found.len() < query.max && count == hits_max && hits_max < QUERY_INDEX_ENTRIES_MAX {
                hits_max = (hits_max * 8).min(QUERY_INDEX_ENTRIES_MAX);
                continue;
            }
            return Ok(found);
        }
    }

    /// Returns the matching messages in the parcel at a physical offset, the newest first. A parcel that has been
    /// replaced has none, and neither has one of a deleted topic.
    fn matching_in_parcel(
        &self,
        query: &KeyQuery,
        physical_offset: u64,
    ) -> Result<impl Iterator<Item = LogSlice>, Error> {
        let parcel = self.indexed_record(physical_offset)?;
        let number = parcel.as_ref().and_then(|slice| {
            let record = RecordView::parse(slice).ok().filter(|record| record.topic() == PARCEL_TOPIC)?;
            Some(record.queue_offset().cast_unsigned())
        });
        let is_match = move |message: &LogSlice| {
            RecordView::parse(message).is_ok_and(|record| {
                let parcels =
                    || self.replica.state().carried.of_queue(&query.topic, record.queue_id().cast_unsigned());
                query.matches(&record) && parcels().iter().any(|listed| Some(listed.number) == number)
            })
        };
        let messages =
            parcel.filter(|_| number.is_some()).and_then(|slice| unpack(&slice)).unwrap_or_default();
        Ok(messages.into_iter().rev().map(|(_, message)| message).filter(is_match))
    }

    fn indexed_record(&self, physical_offset: u64) -> Result<Option<LogSlice>, Error> {
        self.replica.store().indexed_record(physical_offset).map_err(Error::from)
    }

    /// Returns the newest messages whose tag equals `query.key`, in log order. Reads at most [`QUERY_QUEUE_UNITS_MAX`]
    /// ConsumeQueue units and about [`QUERY_INDEX_ENTRIES_MAX`] records, starting with the newest. Blocks on the disk.
    ///
    /// # Errors
    /// A queue cannot be read.
    pub fn find_by_tag(&self, query: &KeyQuery) -> Result<Vec<LogSlice>, Error> {
        let Some(topic) = self.replica.state().topics.get(&query.topic) else { return Ok(Vec::new()) };
        let queues = topic.queues().max(1);
        let units_max = QUERY_QUEUE_UNITS_MAX / u64::from(queues);
        let records_max = QUERY_INDEX_ENTRIES_MAX.div_ceil(queues as usize);
        let mut found = Vec::new();
        for queue_id in 0..queues {
            self.find_in_queue(query, queue_id, units_max, records_max, &mut found)?;
        }
        found.sort_unstable_by_key(|(physical_offset, _)| Reverse(*physical_offset));
        found.truncate(query.max);
        Ok(limit_reply_bytes(found.into_iter().map(|(_, record)| record).collect()))
    }

    /// Scans one queue backwards for the queried tag, and adds up to `query.max` matches to `found`, each with its physical
    /// offset. Reads at most `units_max` ConsumeQueue units and `records_max` records.
    fn find_in_queue(
        &self,
        query: &KeyQuery,
        queue_id: u32,
        units_max: u64,
        mut records_max: usize,
        found: &mut Vec<(u64, LogSlice)>,
    ) -> Result<(), Error> {
        const UNITS_PER_READ: u64 = 4096;
        let store = self.replica.store();
        let Some(queue) = store.queue(&query.topic, queue_id) else { return Ok(()) };
        let code = hash::tags_code(&query.key);
        let full = found.len() + query.max;
        let newest = queue.offset_by_time(query.stored_ms.1, Boundary::Upper, |unit| store_time(store, unit));
        let mut end = queue.max_offset().min(newest? + 1);
        let lowest = queue.min_offset().max(end.saturating_sub(units_max));
        while end > lowest && found.len() < full {
            let from = lowest.max(end.saturating_sub(UNITS_PER_READ));
            let units = queue.try_read(from, (end - from) as usize)?;
            for unit in units.iter().rev().filter(|unit| unit.tags_code == code) {
                if records_max == 0 {
                    return Ok(());
                }
                records_max -= 1;
                let slice = store.record(unit.physical_offset, unit.size).ok().flatten();
                let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
                let Some(record) = record else { continue };
                if record.store_timestamp_ms() < query.stored_ms.0 {
                    return Ok(());
                }
                let is_wanted = record.store_timestamp_ms() <= query.stored_ms.1
                    && record.property(names::TAGS) == Some(&query.key);
                if is_wanted && found.len() < full {
                    found.extend(slice.map(|slice| (unit.physical_offset, slice)));
                }
            }
            end = from;
        }
        Ok(())
    }

    /// Returns the record at a physical offset if it matches the query and its topic still contains it.
    fn matching_record(&self, query: &KeyQuery, physical_offset: u64) -> Result<Option<LogSlice>, Error> {
        let store = self.replica.store();
        let Some(slice) = self.indexed_record(physical_offset)? else { return Ok(None) };
        let Ok(record) = RecordView::parse(&slice) else { return Ok(None) };
        // The index keeps the keys of deleted topics, so check that the message is still in its ConsumeQueue. If the queue cannot
        // be read, assume that it is.
        let is_wanted = query.matches(&record) && store.is_in_queue(&record).unwrap_or(true);
        Ok(is_wanted.then_some(slice))
    }
}

/// Returns the physical offset that a message got when it was sent, although it may be carried now.
fn sent_position(message: &LogSlice) -> i64 {
    RecordView::parse(message).map_or(0, |record| record.physical_offset())
}

/// Returns the newest `max` messages, each once. A message can be found in two places while it moves.
fn newest_first(mut messages: Vec<LogSlice>, max: usize) -> Vec<LogSlice> {
    messages.sort_by_cached_key(|message| Reverse(sent_position(message)));
    messages.dedup_by_key(|message| sent_position(message));
    messages.truncate(max);
    messages
}

/// Truncates `newest`, which is sorted newest first, to [`QUERY_BYTES_MAX`] bytes, but keeps at least one message. Returns the
/// remaining messages oldest first.
fn limit_reply_bytes(mut newest: Vec<LogSlice>) -> Vec<LogSlice> {
    let mut bytes = 0;
    let fitting = newest.iter().take_while(|record| {
        let is_first = bytes == 0;
        bytes += record.len();
        is_first || bytes <= QUERY_BYTES_MAX
    });
    let count = fitting.count();
    newest.truncate(count);
    newest.reverse();
    newest
}

/// The archive's part of one search, which may cover many topics. It keeps the log's hits whatever happens.
#[derive(Default)]
pub struct ArchiveSearch {
    /// Each topic gets only this many of its newest objects.
    share: Option<usize>,
    objects: usize,
    is_partial: bool,
    failure: Option<String>,
}

/// Archived messages with the newest first, and true if the search has left some out.
type ArchivedHits = Result<(Vec<LogSlice>, bool), StoreError>;

impl ArchiveSearch {
    /// Begins a search over all topics, in which none uses up the part of the others.
    pub fn of_all_topics(replica: &Replica) -> Self {
        let topics = replica.archive().catalog().topic_names().len().max(1);
        Self { share: Some((ARCHIVED_OBJECTS_MAX / topics).max(OBJECTS_PER_TOPIC_MIN)), ..Self::default() }
    }

    /// Returns the cause and the remedy, if further archived messages may match.
    pub fn gap(&self) -> Option<String> {
        let partial =
            "only a part of the archive was searched: search in one topic and in a shorter time range";
        self.failure.clone().or_else(|| self.is_partial.then(|| partial.to_owned()))
    }

    /// Returns true if the same search may find more later.
    pub fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Adds archived messages to the result of [`MessageSearch::find`].
    pub fn add_by_key(&mut self, replica: &Replica, query: &KeyQuery, found: &mut Vec<LogSlice>) {
        self.add(replica, query, found, |rest| find_archived(replica, rest, |_| true));
    }

    /// Adds archived messages to the result of [`MessageSearch::find_by_tag`].
    pub fn add_by_tag(&mut self, replica: &Replica, query: &KeyQuery, found: &mut Vec<LogSlice>) {
        self.add(replica, query, found, |rest| find_archived_by_tag(replica, rest));
    }

    fn add(
        &mut self,
        replica: &Replica,
        query: &KeyQuery,
        found: &mut Vec<LogSlice>,
        search: impl FnOnce(&KeyQuery) -> ArchivedHits,
    ) {
        let Some(topic) = ArchiveView::of(replica).topic(&query.topic) else { return };
        let older = topic.count_while(|object| object.last_ms < query.stored_ms.0);
        let objects = topic.count_while(|object| object.first_ms <= query.stored_ms.1).saturating_sub(older);
        if objects == 0 || found.len() >= query.max {
            return;
        }
        let bytes: usize = found.iter().map(LogSlice::len).sum();
        if self.objects >= ARCHIVED_OBJECTS_MAX || bytes >= QUERY_BYTES_MAX / 2 {
            self.is_partial = true;
            return;
        }
        let left_out = self.share.map_or(0, |share| objects.saturating_sub(share));
        let first = topic.object(older + left_out).filter(|_| left_out > 0);
        let stored_ms = (first.map_or(query.stored_ms.0, |object| object.first_ms), query.stored_ms.1);
        self.is_partial |= left_out > 0;
        self.objects += (objects - left_out).max(OBJECTS_PER_TOPIC_MIN);
        match optional(|| search(&KeyQuery { max: query.max - found.len(), stored_ms, ..query.clone() })) {
            Ok((archived, is_partial)) => {
                self.is_partial |= is_partial;
                *found =
                    limit_reply_bytes(newest_first(found.drain(..).chain(archived).collect(), query.max));
            }
            Err(error) => self.failure = Some(error.to_string()),
        }
    }
}

/// Returns the newest archived messages with a key that `is_wanted` accepts.
pub fn find_archived(
    replica: &Replica,
    query: &KeyQuery,
    is_wanted: impl Fn(&RecordView<'_>) -> bool,
) -> ArchivedHits {
    let Some(topic) = ArchiveView::of(replica).topic(&query.topic) else { return Ok((Vec::new(), false)) };
    let stored_ms = query.stored_ms.0..=query.stored_ms.1;
    let found = topic
        .find_key(&query.key, stored_ms, query.max, |record| query.matches(record) && is_wanted(record))
        .map_err(unreadable)?;
    let records = found.records.into_iter().map(|record| archived_slice(&[record]));
    Ok((records.collect(), found.is_partial))
}

fn find_archived_by_tag(replica: &Replica, query: &KeyQuery) -> ArchivedHits {
    let queues = replica.state().topics.get(&query.topic).map_or(0, |topic| topic.queues());
    let code = hash::tags_code(&query.key);
    let mut is_partial = false;
    let mut hits = Vec::new();
    let scan = |queue_id: u32| -> Result<(), StoreError> {
        let queue = QueueReader::new(replica, &query.topic, queue_id);
        let Some((_, end)) = queue.archived() else { return Ok(()) };
        let first = queue.offset_at_time(query.stored_ms.0, Boundary::Lower)?;
        let end = end.min(queue.offset_at_time(query.stored_ms.1.saturating_add(1), Boundary::Lower)?);
        let lowest = end.saturating_sub(ARCHIVED_UNITS_MAX / u64::from(queues));
        is_partial |= first < lowest;
        let units = units_in(queue, first.max(lowest)..end)?.into_iter();
        let tagged = units.filter(|(_, unit)| unit.tags_code == code);
        hits.extend(tagged.map(|(offset, unit)| (unit.physical_offset, queue, offset)));
        Ok(())
    };
    read_all((0..queues).map(scan))?;
    hits.sort_unstable_by_key(|hit| Reverse(hit.0));
    let read = read_all(hits.iter().take(query.max).map(|(_, queue, at)| queue.unexpired_message(*at)))?;
    let has_tag = |slice: &LogSlice| {
        RecordView::parse(slice).is_ok_and(|record| record.property(names::TAGS) == Some(&query.key))
    };
    let records: Vec<_> = read.into_iter().flatten().filter(has_tag).collect();
    let lacks_some = records.len() < query.max && (is_partial || hits.len() > query.max);
    Ok((records, lacks_some))
}
