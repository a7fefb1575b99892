//! Read access to queues: first and last offsets, offsets by time, and store times of messages.

use std::ops::Range;
use std::sync::Arc;

pub use raftmq_archive::read_all;
use raftmq_message::record::store_timestamp_ms;
use raftmq_store::{Boundary, FrameKind, LogSlice, Store, StoreError, Unit};

use crate::error::Error;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{OffsetCommit, ReaderKey};

/// Looks up queues, offsets and records in this member's store.
pub struct QueueLookup {
    replica: Arc<Replica>,
}

impl QueueLookup {
    /// Reads from this member's store, which may lag behind the leader's.
    pub fn new(replica: Arc<Replica>) -> Self {
        Self { replica }
    }

    fn store(&self) -> &Store {
        self.replica.store()
    }

    /// Validates the queue id in a request. Returns `None` unless the topic has this queue, or had it before its number of
    /// queues was reduced.
    pub fn existing_queue_id(&self, topic: &str, queue_id: i32) -> Option<u32> {
        let topic = self.replica.topic_or_light_queue(topic).ok()?;
        let queue_id = u32::try_from(queue_id).ok()?;
        let existed = || self.store().queue(&topic.name, queue_id).is_some();
        (queue_id < topic.queues() || existed()).then_some(queue_id)
    }

    /// Returns the offset of a queue's first message and the offset after its last. Both are 0 if the queue never had a
    /// message.
    pub fn offset_bounds(&self, topic: &str, queue_id: u32) -> (u64, u64) {
        let offsets = self.reader(topic, queue_id).unexpired();
        (offsets.start, offsets.end)
    }

    /// Returns the offset of a queue's first message. In a light queue it may be that of an expired one,
    /// if the search would need the archive, or the disk while `may_block` is false.
    pub fn first_offset(&self, topic: &str, queue_id: u32, may_block: bool) -> u64 {
        let exact =
            self.reader(topic, queue_id).child().and_then(|child| child.unexpired_from(0, may_block).ok());
        exact.unwrap_or_else(|| self.offset_bounds(topic, queue_id).0)
    }

    fn reader<'a>(&'a self, topic: &'a str, queue_id: u32) -> QueueReader<'a> {
        QueueReader::new(&self.replica, topic, queue_id)
    }

    /// Returns the store time of the message at an offset for a report; see [`QueueReader::reported_ms`].
    pub fn store_time_at(&self, topic: &str, queue_id: u32, offset: u64) -> Option<i64> {
        self.reader(topic, queue_id).reported_ms(offset)
    }

    /// Returns the time at which the log's first message was stored, in ms since the epoch. May block on disk reads.
    pub fn earliest_store_time(&self) -> Option<i64> {
        /// Limits how many log entries are searched for the first message. A new log begins with entries that contain none.
        const ENTRIES_MAX: usize = 4096;
        let dispatched = self.store().dispatched_physical_offset();
        let mut cursor = self.store().log().cursor_at(self.store().min_physical_offset());
        for _ in 0..ENTRIES_MAX {
            // An error does not mean corruption here: the start of the log can be deleted at any time.
            let frame = cursor.next().ok()?.filter(|frame| frame.header.end() <= dispatched)?;
            if frame.header.kind == FrameKind::Messages {
                return store_timestamp_ms(frame.records());
            }
        }
        None
    }

    /// Returns the queue offset that corresponds to a store time in ms since the epoch; 0 for a queue that never had a
    /// message.
    ///
    /// # Errors
    /// The queue could not be read.
    pub fn offset_at_time(
        &self,
        topic: &str,
        queue_id: u32,
        timestamp_ms: i64,
        boundary: Boundary,
    ) -> Result<u64, Error> {
        let found = self.reader(topic, queue_id).offset_at_time(timestamp_ms, boundary);
        found.map_err(Error::from)
    }

    /// Returns the record at a physical offset, or `None` if no record starts there.
    pub fn record_at(&self, physical_offset: i64) -> Option<LogSlice> {
        crate::queue::reader::record_at(&self.replica, u64::try_from(physical_offset).ok()?)
    }

    /// Returns the facts about a queue that determine where a consumer group without a committed offset starts. The queue
    /// may be empty.
    pub fn new_group_queue(&self, topic: &str, queue_id: i32) -> Option<NewGroupQueue> {
        let queue_id = self.existing_queue_id(topic, queue_id)?;
        let end = self.store().dispatched_physical_offset();
        let queue = self.reader(topic, queue_id);
        let offsets = queue.unexpired();
        let first = match (self.store().queue(topic, queue_id), queue.archived()) {
            // A new group begins where it would without an archive.
            (_, Some((archived, _))) => archived.first_segment(),
            (Some(local), None) => local.get(0).map(|unit| unit.physical_offset),
            (None, None) => queue.child().and_then(|child| {
                let in_log = child.local().units(0..1, false).ok()?.pop();
                in_log.map(|unit| unit.physical_offset).or_else(|| child.first_archived_segment())
            }),
        };
        Some(NewGroupQueue {
            min_offset: offsets.start,
            max_offset: offsets.end,
            bytes_behind: first.map_or(u64::MAX, |first| end.saturating_sub(first)),
        })
    }

    /// Returns the offset at which a lane starts in a queue, whatever its consumers ask for. It is `None` for any other
    /// consumer group, and for the queues that lanes do not share. May block on the disk.
    pub fn lane_start(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let state = self.replica.state();
        let is_lane = state.groups.is_lane(group);
        let queue = self.reader(topic, queue_id);
        if !is_lane || !state.topics.has(topic) || queue.kind().is_retries() {
            return None;
        }
        let start = state.lanes.lane_set_of(group).and_then(|lane_set| lane_set.start_of(group));
        let stored = queue.unexpired();
        Some(start.map_or(stored.end, |start| queue.offset_from(start).unwrap_or(stored.start)))
    }

    /// Returns the offset of the first message that a queue has got since a reader began its topic on another broker group. May
    /// block on the disk.
    pub fn awaited_offset(&self, reader: ReaderKey<'_>, queue_id: u32) -> Option<u64> {
        let since = self.replica.state().awaited_readers.since(reader)?;
        let queue = self.reader(reader.topic, queue_id);
        Some(queue.offset_from(since).unwrap_or_else(|_| queue.unexpired().start))
    }

    /// Returns the [start](Self::awaited_offset) in each queue in which a consumer group is awaited. May block on the disk.
    pub fn awaited_starts(&self, group: &str) -> Vec<OffsetCommit> {
        let state = self.replica.state();
        let mut starts = Vec::new();
        for topic in &state.awaited_readers.topics_of(group) {
            let queues = 0..state.topics.get(topic).map_or(0, |topic| topic.read_queues);
            for queue_id in queues.filter(|id| state.offsets.get(group, topic, *id).is_none()) {
                let offset = self.awaited_offset(ReaderKey { group, topic, broadcaster: None }, queue_id);
                starts.extend(offset.map(|offset| OffsetCommit {
                    group: group.to_owned(),
                    topic: topic.clone(),
                    queue_id,
                    offset,
                }));
            }
        }
        starts
    }

    /// Returns the offset at which a consumer group should start in a queue for which it has no committed offset. Returns `None`
    /// unless the group has committed an offset for another queue of the topic, here or on another broker group.
    ///
    /// This case arises if the group was offline when the queue was added or got its first messages. The group's offsets in the
    /// other queues show how far into the commit log it had read: to its last consumed message or its first unconsumed one,
    /// whichever comes first. It starts with this queue's first message after that point.
    pub fn first_unseen_offset(&self, group: &str, topic: &str, queue_id: i32) -> Option<u64> {
        let queue_id = self.existing_queue_id(topic, queue_id)?;
        if let Some(offset) = self.awaited_offset(ReaderKey { group, topic, broadcaster: None }, queue_id) {
            return Some(offset);
        }
        let mut commits = self.replica.state().offsets.of_group(group);
        commits.retain(|commit| commit.topic == topic);
        if commits.is_empty() {
            return None;
        }
        let mut consumed = 0;
        let mut unconsumed = u64::MAX;
        for OffsetCommit { queue_id, offset, .. } in commits {
            let queue = self.reader(topic, queue_id);
            let last = offset.checked_sub(1).and_then(|last| queue.unit_at(last).ok()?);
            consumed = consumed.max(last.map_or(0, |unit| unit.physical_offset + 1));
            // If a queue cannot be read, none of its messages count as seen, so that no message is skipped.
            let next = queue.units_from(offset, 1).map(|(_, mut units)| units.pop());
            unconsumed =
                unconsumed.min(next.map_or(0, |unit| unit.map_or(u64::MAX, |next| next.physical_offset)));
        }
        let queue = self.reader(topic, queue_id);
        Some(queue.offset_from(consumed.min(unconsumed)).unwrap_or_else(|_| queue.unexpired().start))
    }
}

/// Returns the units of the unexpired messages in a range, each with its offset.
pub fn units_in(queue: QueueReader<'_>, mut offsets: Range<u64>) -> Result<Vec<(u64, Unit)>, StoreError> {
    let mut found = Vec::new();
    while !offsets.is_empty() {
        let (first, units) = queue.units_from(offsets.start, (offsets.end - offsets.start) as usize)?;
        if units.is_empty() {
            break;
        }
        offsets.start = first + units.len() as u64;
        found.extend((first..offsets.end).zip(units));
    }
    Ok(found)
}

/// The facts about a queue that `initial_offset` needs to decide where a consumer group without a committed offset starts.
#[derive(Clone, Copy, Debug)]
pub struct NewGroupQueue {
    pub min_offset: u64,
    pub max_offset: u64,
    /// The size of the log from the queue's first message to the end, in bytes.
    pub bytes_behind: u64,
}
