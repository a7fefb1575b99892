//! Read access to queues: first and last offsets, offsets by time, and store times of messages.

use std::ops::Range;
use std::sync::Arc;

pub use raftmq_archive::read_all;
use raftmq_message::record::store_timestamp_ms;
use raftmq_store::{Boundary, FrameKind, LogSlice, Store, StoreError, Unit};

use crate::error::Error;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;

/// Looks up queues, offsets and records in this member's store.
pub struct QueueLookup {
    pub(super) replica: Arc<Replica>,
    /// The size of the machine's memory.
    pub(super) memory_bytes: u64,
}

impl QueueLookup {
    /// Reads from this member's store, which may lag behind the leader's.
    pub fn new(replica: Arc<Replica>, memory_bytes: u64) -> Self {
        Self { replica, memory_bytes }
    }

    pub(super) fn store(&self) -> &Store {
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

    pub(crate) fn reader<'a>(&'a self, topic: &'a str, queue_id: u32) -> QueueReader<'a> {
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
