//! Lists, finds and shows the messages of one broker.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Range;

use bytes::Bytes;
use raftmq_api::text::unescaped_json;
use raftmq_api::time::{Position, parse_time};
use raftmq_api::*;
use raftmq_broker::archive::BLOCK_BYTES;
use raftmq_broker::limits::QUERY_BYTES_MAX;
use raftmq_broker::queue::filter::Filter;
use raftmq_broker::queue::light_queues::is_in_light_queue;
use raftmq_broker::queue::message_search::{ArchiveSearch, KeyQuery};
use raftmq_broker::queue::queues::read_all;
use raftmq_broker::queue::reader::QueueReader;
use raftmq_broker::queue::retry_queues::is_resent_into_child;
use raftmq_broker::{Error, Replica};
use raftmq_client::MessageExt;
use raftmq_cluster::call::Found;
use raftmq_message::RecordView;
use raftmq_message::properties::{self, split_keys};
use raftmq_message::record::{store_timestamp_ms, sys_flag};
use raftmq_message::topic::{TRACE_TOPIC, WAITING_TOPICS};
use raftmq_store::{Boundary, LogSlice, StoreError};

use super::local::{LocalMember, not_found, problem_of};
use super::waiting::KEYED_MESSAGES_MAX;
use crate::cursor::{Cursor, Direction};

pub(super) const LISTED_BODY_BYTES_MAX: usize = 1024;
pub(super) const BODY_BYTES_MAX: usize = 4 << 20;
/// A page ends after this much work, even if a filter has left it empty. A unit is about 4 ns, as in [`Filter::matches`].
pub(super) const PAGE_WORK_MAX: usize = 10_000_000;
/// A search gives each topic the work of a page, so that it hides no other, and all topics this much.
const SEARCH_WORK_MAX: usize = 8 * PAGE_WORK_MAX;
/// A search in a light queue asks the archive for the topics of this many of its newest archived messages.
const SEARCHED_CHILD_UNITS_MAX: u64 = 100_000;
/// The work of reading a record, and that of copying and decompressing a byte of a body.
const RECORD_WORK: usize = 500;
const BODY_BYTES_PER_WORK: usize = 4;
/// A page also ends at this size, as properties can be large and the answer has to fit into a frame.
const PAGE_PROPERTY_BYTES_MAX: usize = 1 << 20;
/// A page ends once it needs about this many bytes of archived blocks, as the cache has to hold them all.
const PAGE_BLOCK_BYTES_MAX: u64 = 64 << 20;

pub(crate) fn direction_of(list: &ListMessages) -> Direction {
    if list.from.as_deref().is_none_or(|from| Position::parse(from) == Ok(Position::Last)) {
        Direction::NewestFirst
    } else {
        Direction::OldestFirst
    }
}

pub(super) fn unreadable(error: StoreError) -> Problem {
    problem_of(Error::Store(error.to_string()))
}

fn property_bytes_of(message: &Message) -> usize {
    message.properties.iter().map(|(name, value)| name.len() + value.len()).sum()
}

pub(super) fn contains(message: &MessageExt, text: &str) -> bool {
    let has_text = |body: &str| {
        body.contains(text) || !text.is_ascii() && body.contains("\\u") && unescaped_json(body).contains(text)
    };
    message.keys().into_iter().flat_map(split_keys).any(|key| key.contains(text))
        || message.body.utf8_chunks().any(|chunk| has_text(chunk.valid()))
}

/// Estimates the archived blocks that consecutive messages of some queues need.
#[derive(Default)]
pub(super) struct NeededBlocks {
    /// Each queue begins in another block of each segment's object.
    runs: BTreeSet<(usize, u64)>,
    record_bytes: u64,
}

impl NeededBlocks {
    pub(super) fn add(&mut self, replica: &Replica, queue: usize, physical_offset: u64, bytes: u32) {
        if physical_offset < replica.store().expired_end() {
            self.runs.insert((queue, physical_offset / replica.store().log().segment_bytes()));
            self.record_bytes += u64::from(bytes);
        }
    }

    pub(super) fn are_too_many(&self) -> bool {
        (self.runs.len() * BLOCK_BYTES) as u64 + self.record_bytes > PAGE_BLOCK_BYTES_MAX
    }
}

/// The offsets of a queue that a list has not reached yet.
struct QueueScan<'a> {
    queue: QueueReader<'a>,
    offsets: Range<u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct NextMessage {
    /// The rank is higher for a message that comes earlier in the list.
    rank: u64,
    physical_offset: u64,
    offset: u64,
    bytes: u32,
}

impl QueueScan<'_> {
    fn next(&mut self, direction: Direction) -> Result<Option<NextMessage>, Problem> {
        let is_forward = direction == Direction::OldestFirst;
        while let Some(offset) = if is_forward { self.offsets.next() } else { self.offsets.next_back() } {
            let (found, mut units) = self.queue.units_from(offset, 1).map_err(unreadable)?;
            if found == offset {
                return Ok(units.pop().map(|unit| NextMessage {
                    rank: if is_forward { !unit.physical_offset } else { unit.physical_offset },
                    physical_offset: unit.physical_offset,
                    offset,
                    bytes: unit.size,
                }));
            }
            // The messages before `found` have just expired, or an operator has given them up.
            if is_forward {
                self.offsets.start = found;
            } else {
                self.skip_gap_at_end().map_err(unreadable)?;
            }
        }
        Ok(None)
    }

    fn skip_gap_at_end(&mut self) -> Result<(), StoreError> {
        let mut lowest = self.offsets.start;
        while lowest < self.offsets.end {
            let middle = lowest.midpoint(self.offsets.end);
            if self.queue.units_from(middle, 1)?.0 < self.offsets.end {
                lowest = middle + 1;
            } else {
                self.offsets.end = middle;
            }
        }
        Ok(())
    }
}

impl LocalMember {
    /// Returns the offset of the first message in a queue that was stored at a time or later.
    pub(super) fn offset_at(&self, topic: &str, queue: u32, time_ms: i64) -> Result<u64, Problem> {
        self.broker().queues().offset_at_time(topic, queue, time_ms, Boundary::Lower).map_err(problem_of)
    }

    /// Returns the offset that separates the messages of a queue before a cursor from those after it.
    pub(super) fn offset_of_cursor(
        &self,
        topic: &str,
        queue_id: u32,
        cursor: Cursor<'_>,
        direction: Direction,
    ) -> Result<u64, Problem> {
        let queue = QueueReader::new(self.broker().replica(), topic, queue_id);
        let first = self.offset_at(topic, queue_id, cursor.time_ms)?;
        let end = self.offset_at(topic, queue_id, cursor.time_ms.saturating_add(1))?;
        let is_forward = direction == Direction::OldestFirst;
        Ok(match cursor.order_of(self.name()) {
            Ordering::Equal => {
                let own = queue
                    .offset_from(cursor.physical_offset.saturating_add(is_forward.into()))
                    .map_err(unreadable)?;
                own.max(first).min(end)
            }
            order if (order == Ordering::Greater) == is_forward => first,
            _ => end,
        })
    }

    /// Returns the first offset after a cursor, in a list of pending messages with the oldest first.
    pub(super) fn pending_after(
        &self,
        queue: QueueReader<'_>,
        cursor: Option<Cursor<'_>>,
    ) -> Result<u64, Problem> {
        let Some(cursor) = cursor else { return Ok(0) };
        let is_listed = |record: &RecordView<'_>| {
            let order = record.store_timestamp_ms().cmp(&cursor.time_ms).then(cursor.order_of(self.name()));
            order.then(record.physical_offset().cast_unsigned().cmp(&cursor.physical_offset)).is_le()
        };
        queue.partition_point(is_listed).map_err(unreadable)
    }

    fn scan_of<'a>(&'a self, list: &'a ListMessages, queue_id: u32) -> Result<QueueScan<'a>, Problem> {
        let topic = &list.topic;
        let direction = direction_of(list);
        let queue = QueueReader::new(self.broker().replica(), topic, queue_id);
        let from = list.from.as_deref().map(Position::parse).transpose()?;
        let until_ms = list.until.as_deref().map(parse_time).transpose()?;
        let cursor = list.after.as_deref().map(|after| Cursor::parse(after, direction)).transpose()?;
        let mut start = match from {
            Some(Position::Offset(_)) if list.queue.is_none() && queue.child().is_none() => {
                return Err(ProblemKind::Invalid.with(tr!("answer-offset-needs-queue")));
            }
            Some(Position::Offset(offset)) => offset,
            Some(Position::Time(time_ms)) => self.offset_at(topic, queue_id, time_ms)?,
            _ => 0,
        };
        let mut end =
            until_ms.map_or(Ok(u64::MAX), |until_ms| self.offset_at(topic, queue_id, until_ms + 1))?;
        match (
            cursor.map(|cursor| self.offset_of_cursor(topic, queue_id, cursor, direction)).transpose()?,
            direction,
        ) {
            (Some(offset), Direction::OldestFirst) => start = start.max(offset),
            (Some(offset), Direction::NewestFirst) => end = end.min(offset),
            (None, _) => {}
        }
        let stored = queue.unexpired();
        Ok(QueueScan { queue, offsets: start.max(stored.start)..end.min(stored.end) })
    }

    /// Returns the ids of the queues that a list reads.
    fn listed_queues(&self, list: &ListMessages) -> Result<Range<u32>, Problem> {
        let topic = self.existing_topic_or_light_queue(&list.topic)?;
        let queue_id = match (list.queue, &list.lite_topic) {
            (None, None) => return Ok(0..topic.queues()),
            (Some(_), Some(_)) => {
                return Err(ProblemKind::Invalid
                    .with("cannot list the messages: name a queue or a lite topic, but not both"));
            }
            (Some(queue), None) => {
                let existing = self.broker().queues().existing_queue_id(&topic.name, queue.cast_signed());
                existing.ok_or_else(|| not_found("queue", &format!("{}/{queue}", self.name())))?
            }
            (None, Some(name)) => {
                let child = self.broker().replica().store().children().find(&topic.name, name);
                child.ok_or_else(|| not_found("lite topic", name))?.queue_id
            }
        };
        Ok(queue_id..queue_id + 1)
    }

    pub(super) fn list_messages(&self, list: &ListMessages) -> Result<Page<Message>, Problem> {
        let queue_ids = self.listed_queues(list)?;
        let size = page_size(list.limit)?;
        let direction = direction_of(list);
        let given = [(&list.tag, "TAG"), (&list.sql, "SQL92")].into_iter();
        let filters =
            given.filter_map(|(expression, kind)| Some(Filter::parse(expression.as_deref()?, Some(kind))));
        let filters =
            filters.collect::<Result<Vec<_>, _>>().map_err(|error| ProblemKind::Invalid.with(error))?;
        let mut scans = read_all(queue_ids.map(|id| self.scan_of(list, id)))?;
        let mut next = BinaryHeap::new();
        for (at, first) in
            read_all(scans.iter_mut().map(|scan| scan.next(direction)))?.into_iter().enumerate()
        {
            next.extend(first.map(|unit| (unit, at)));
        }
        let mut items = Vec::new();
        let mut work = 0;
        let mut property_bytes = 0;
        let mut blocks = NeededBlocks::default();
        let mut unloaded = 0;
        while let Some((NextMessage { physical_offset, offset, bytes, .. }, at)) = next.pop() {
            next.extend(scans[at].next(direction)?.map(|unit| (unit, at)));
            blocks.add(self.broker().replica(), at, physical_offset, bytes);
            let record = match scans[at].queue.unexpired_message(offset) {
                // This run's result is dropped. It goes on, so that the page's blocks load side by side.
                Err(StoreError::Archive(_)) if items.len() + unloaded < size && !blocks.are_too_many() => {
                    unloaded += 1;
                    continue;
                }
                read => read.map_err(unreadable)?,
            };
            // A child still has the units of messages that are gone from their topics.
            work += RECORD_WORK;
            if let Some(record) = &record
                && filters.iter().all(|filter| filter.matches(record, &mut work))
            {
                let message = self.decompress(record, &mut work)?;
                if list.containing.as_deref().is_none_or(|text| contains(&message, text)) {
                    let message = self.describe(message, LISTED_BODY_BYTES_MAX);
                    property_bytes += property_bytes_of(&message);
                    items.push(message);
                }
            }
            if !next.is_empty()
                && (items.len() == size
                    || blocks.are_too_many()
                    || work > PAGE_WORK_MAX
                    || property_bytes > PAGE_PROPERTY_BYTES_MAX)
            {
                let time_ms = match &record {
                    Some(record) => store_timestamp_ms(record),
                    None => scans[at].queue.stored_ms(offset).map_err(unreadable)?,
                };
                let Some(time_ms) = time_ms else { continue };
                return Ok(Page {
                    items,
                    after: Some(Cursor { time_ms, broker: self.name(), physical_offset }.key(direction)),
                });
            }
        }
        Ok(Page::whole(items))
    }

    /// Adds its cost to `work`.
    pub(super) fn decode(
        &self,
        record: &[u8],
        body_bytes_max: usize,
        work: &mut usize,
    ) -> Result<Message, Problem> {
        let is_waiting = RecordView::parse(record).is_ok_and(|record| self.is_waiting(&record));
        Ok(Message { is_waiting, ..self.describe(self.decompress(record, work)?, body_bytes_max) })
    }

    pub(super) fn decompress(&self, record: &[u8], work: &mut usize) -> Result<MessageExt, Problem> {
        let decoded = MessageExt::decode_records(&Bytes::copy_from_slice(record), self.name())
            .ok()
            .and_then(|mut all| all.pop());
        let message =
            decoded.ok_or_else(|| ProblemKind::Failed.with("a stored message cannot be decoded"))?;
        // A failed decompression may have produced any number of bytes.
        let has_failed = message.sys_flag & sys_flag::COMPRESSED != 0;
        *work += if has_failed {
            PAGE_WORK_MAX
        } else {
            RECORD_WORK + (record.len() + message.body.len()) / BODY_BYTES_PER_WORK
        };
        Ok(message)
    }

    fn describe(&self, message: MessageExt, body_bytes_max: usize) -> Message {
        let offset_id = message.offset_message_id();
        Message {
            broker: self.name().to_owned(),
            queue: message.queue_id.cast_unsigned(),
            offset: message.queue_offset.cast_unsigned(),
            physical_offset: message.physical_offset.cast_unsigned(),
            id: message.message_id.clone().unwrap_or(offset_id.clone()),
            offset_id,
            tag: message.tags().map(str::to_owned),
            keys: message.keys().into_iter().flat_map(split_keys).map(str::to_owned).collect(),
            stored_ms: message.store_timestamp_ms,
            born_ms: message.born_timestamp_ms,
            born_host: message.born_host.to_string(),
            reconsume_times: message.reconsume_times,
            flag: message.flag,
            properties: properties::iter(&message.properties)
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
            body: Body::new(&message.body, body_bytes_max),
            resent_ms: None,
            is_waiting: false,
            topic: message.topic,
        }
    }

    /// Returns the newest records of a topic with a key or a unique key, in the order of the log.
    /// It asks the archive only if the log has none.
    pub(super) fn find(
        &self,
        topic: &str,
        key: &str,
        stored_ms: (i64, i64),
        max: usize,
    ) -> Result<Vec<LogSlice>, Problem> {
        let query = KeyQuery { topic: topic.to_owned(), key: key.to_owned(), stored_ms, max };
        let mut found = self.broker().message_search().find(&query).map_err(problem_of)?;
        if found.is_empty() {
            ArchiveSearch::default().add_by_key(self.broker().replica(), &query, &mut found);
        }
        Ok(found)
    }

    pub(super) fn search_messages(&self, search: &SearchMessages) -> Result<Found, Problem> {
        let ((Some(key), None) | (None, Some(key))) = (&search.key, &search.id) else {
            return Err(ProblemKind::Invalid.with(tr!("answer-search-needs-term")));
        };
        let time = |text: &Option<String>, default| text.as_deref().map_or(Ok(default), parse_time);
        let stored_ms = (time(&search.since, 0)?, time(&search.until, i64::MAX)?);
        let size = page_size(search.limit)?;
        // A light queue has messages of any topics, and no index of its own.
        let light_queue =
            search.topic.as_deref().filter(|name| self.broker().replica().has_light_queue(name));
        let only_topic = search.topic.as_deref().filter(|_| light_queue.is_none());
        let topics = match only_topic {
            Some(topic) => vec![self.existing_topic(topic)?],
            // Traces have the keys of the messages that they are about.
            None => self.state().topics.all().into_iter().filter(|topic| topic.name != TRACE_TOPIC).collect(),
        };
        let mut records = Vec::from_iter(search.id.as_deref().and_then(|id| self.record_with_offset_id(id)));
        let mut is_complete = true;
        if let Some(topic) = only_topic.filter(|topic| !WAITING_TOPICS.contains(topic)) {
            let waiting = self.waiting_with_key(&WAITING_TOPICS, key, stored_ms, KEYED_MESSAGES_MAX)?;
            is_complete = !waiting.is_partial;
            let is_for_topic =
                |slice: &LogSlice| RecordView::parse(slice).is_ok_and(|record| record.real_topic() == topic);
            records.extend(waiting.messages.into_iter().filter(is_for_topic));
        }
        let mut in_log = Vec::new();
        for topic in &topics {
            let query = KeyQuery { topic: topic.name.clone(), key: key.clone(), stored_ms, max: size + 1 };
            in_log.push((self.broker().message_search().find(&query).map_err(problem_of)?, query));
        }
        let is_in_named_queue = |slice: &LogSlice| {
            light_queue.is_none_or(|name| {
                RecordView::parse(slice)
                    .is_ok_and(|record| is_in_light_queue(self.broker().replica(), &record, name))
            })
        };
        // A resent copy has the id and the topic of its original, which may be in the archive.
        let is_hit = |slice: &LogSlice| {
            is_in_named_queue(slice)
                && RecordView::parse(slice).is_ok_and(|record| !is_resent_into_child(&record))
        };
        let is_found_by_id = search.id.is_some()
            && (!records.is_empty() || in_log.iter().any(|(found, _)| found.iter().any(is_hit)));
        let child = light_queue.and_then(|name| QueueReader::new(self.broker().replica(), name, 0).child());
        let archived_topics = child.map(|child| child.archived_topics(SEARCHED_CHILD_UNITS_MAX));
        let (archived_topics, has_all_topics) = archived_topics.transpose().map_err(unreadable)?.unzip();
        is_complete &= has_all_topics != Some(false);
        let mut archive = if search.topic.is_some() {
            ArchiveSearch::default()
        } else {
            ArchiveSearch::of_all_topics(self.broker().replica())
        };
        for (mut found, query) in in_log {
            let may_be_archived = archived_topics.as_ref().is_none_or(|topics| topics.contains(&query.topic));
            if may_be_archived && !is_found_by_id {
                archive.add_by_key(self.broker().replica(), &query, &mut found);
            }
            // The messages of other queues may have taken the places of those in the light queue.
            is_complete &= light_queue.is_none() || found.len() < query.max;
            // The search stops at the message that would exceed its limit of bytes.
            is_complete &= found.iter().map(|record| record.len()).sum::<usize>() < QUERY_BYTES_MAX / 3;
            records.extend(found);
        }
        let archive_failure = archive.gap().filter(|_| archive.has_failed());
        if let Some(failure) = archive_failure.as_ref().filter(|_| records.is_empty()) {
            return Err(ProblemKind::Unavailable.with(failure.clone()));
        }
        is_complete &= archive.has_failed() || archive.gap().is_none();
        records.retain(is_in_named_queue);
        records.sort_by_key(|record| Reverse(store_timestamp_ms(record)));
        let mut messages = Vec::new();
        let mut work = 0;
        let mut bytes = 0;
        let mut work_by_topic = BTreeMap::new();
        for record in &records {
            if messages.len() == size || work >= SEARCH_WORK_MAX || bytes > PAGE_PROPERTY_BYTES_MAX {
                return Ok(Found { messages, is_complete: false, archive_failure });
            }
            let topic = RecordView::parse(record).map_or("", |record| record.real_topic());
            let topic_work = work_by_topic.entry(topic).or_default();
            let before = *topic_work;
            if before >= PAGE_WORK_MAX {
                is_complete = false;
                continue;
            }
            let message = self.decode(record, LISTED_BODY_BYTES_MAX, topic_work)?;
            work += *topic_work - before;
            bytes += property_bytes_of(&message);
            messages.extend(Some(message).filter(|message| {
                only_topic.is_none_or(|topic| [&message.topic, message.shown_topic()].contains(&topic))
            }));
        }
        Ok(Found { messages, is_complete, archive_failure })
    }

    /// Returns the record at an offset of a queue.
    pub(super) fn record(&self, topic: &str, queue: u32, offset: u64) -> Result<LogSlice, Problem> {
        let missing = || {
            let position = format!("{}/{queue}/{offset}", self.name());
            ProblemKind::NotFound.with(match self.broker().replica().is_light_queue(topic) {
                true => tr!("answer-message-missing-light-queue", topic, position),
                false => tr!("answer-message-missing", topic, position),
            })
        };
        QueueReader::new(self.broker().replica(), topic, queue)
            .message_at(offset)
            .map_err(unreadable)?
            .ok_or_else(missing)
    }
}
