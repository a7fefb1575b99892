//! Finds messages in the log itself, when a view (a ConsumeQueue or an index) is corrupt and gives a wrong position or none.

use std::ops::Range;

use raftmq_message::RecordView;

use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::frame::FrameKind;
use crate::log::queue_offsets::NO_QUEUE_OFFSET;
use crate::log::segment::LogSlice;
use crate::log::verify_on_read::find_intact_frame_at;
use crate::store::Store;

/// This many units on each side of a corrupt one are searched for an intact unit, whose position bounds the search in the log.
const NEIGHBOURS_MAX: u64 = 256;

impl Store {
    /// Returns the message with a queue offset; `None` if it has been removed from the log. `expected_offset` is its physical
    /// offset according to a view. If another record is there, the log is searched between the neighbouring messages of the
    /// queue. May block on disk I/O.
    ///
    /// # Errors
    /// The log is corrupt there and is being repaired from other members, or the disk refused the read.
    pub fn read_message(
        &self,
        topic: &str,
        queue_id: u32,
        queue_offset: u64,
        expected_offset: u64,
    ) -> Result<Option<LogSlice>, StoreError> {
        // If the log is corrupt, `is_being_repaired` is called for its side effect: it requests a repair of the segment.
        let found = self.find_message((topic, queue_id), queue_offset, expected_offset);
        found.inspect_err(|error| _ = self.is_being_repaired(error))
    }

    /// True if the record's queue still contains it. False if its topic was dropped, or if it has expired. May block on disk I/O.
    ///
    /// # Errors
    /// See [`read_message`](Self::read_message).
    pub fn is_in_queue(&self, record: &RecordView<'_>) -> Result<bool, StoreError> {
        let (topic, queue_offset) = (record.topic(), record.queue_offset() as u64);
        let Ok(queue_id) = u32::try_from(record.queue_id()) else { return Ok(false) };
        let Some(queue) = self.queue(topic, queue_id) else { return Ok(false) };
        if !(queue.min_offset()..queue.max_offset()).contains(&queue_offset) {
            return Ok(false);
        }
        let Some(unit) = queue.try_read(queue_offset, 1)?.first().copied() else { return Ok(false) };
        let here = record.physical_offset() as u64;
        if unit.physical_offset == here {
            return Ok(true);
        }
        // The unit points to another record: either the topic was created again, or the unit is corrupt.
        let found = self.read_message(topic, queue_id, queue_offset, unit.physical_offset)?;
        Ok(found.is_some_and(|found| found.physical_offset() == here))
    }

    /// Returns the record at a position that an index names. The position must not come from a client, for
    /// which there is [`record_at`](Store::record_at).
    ///
    /// # Errors
    /// The log is corrupt there; it is repaired in the background.
    pub fn indexed_record(&self, physical_offset: u64) -> Result<Option<LogSlice>, StoreError> {
        let readable = self.min_physical_offset()..self.reput.revealed();
        if readable.contains(&physical_offset)
            && let Ok(segment) = self.log().segments.segment_at(physical_offset)
        {
            self.log().verify(&segment, physical_offset, 1)?;
        }
        Ok(self.unproven_record_at(physical_offset))
    }

    /// Calls `visit` for every message that was stored at `stored_ms` (ms since the epoch) or later, in order. The scan begins at
    /// a segment boundary, so it also reads some older messages. Blocks on disk I/O.
    ///
    /// # Errors
    /// The log is corrupt there, or the disk refused the read.
    pub fn for_each_message_since(
        &self,
        stored_ms: i64,
        visit: &mut dyn FnMut(&RecordView<'_>),
    ) -> Result<(), StoreError> {
        let mut from = self.min_physical_offset();
        while let Some((start, _)) = self.next_segment(from).filter(|(_, last_ms)| *last_ms < stored_ms) {
            from = start;
        }
        let read = self.log().for_each_record(from..self.dispatched_physical_offset(), &mut |_, record| {
            if record.store_timestamp_ms() >= stored_ms {
                visit(record);
            }
            true
        });
        read.inspect_err(|error| _ = self.is_being_repaired(error))
    }

    /// Finds the message at `queue_offset` in the log. It tries the physical offset `expected_offset` first, and then searches.
    fn find_message(
        &self,
        (topic, queue_id): (&str, u32),
        queue_offset: u64,
        expected_offset: u64,
    ) -> Result<Option<LogSlice>, StoreError> {
        let is_wanted = |record: &RecordView<'_>| is_message(record, topic, queue_id, queue_offset);
        if let Some(found) = self.log().record_at(expected_offset, is_wanted)? {
            return Ok(Some(found));
        }
        let Some(queue) = self.queue(topic, queue_id) else { return Ok(None) };
        let first = queue.min_offset();
        if queue_offset < first {
            return Ok(None);
        }
        // Units of the neighbouring messages bound the search, if the records that they point to exist.
        let physical_offset_of = |offset: u64| -> Result<Option<u64>, StoreError> {
            let Some(unit) = queue.try_read(offset, 1)?.first().copied() else { return Ok(None) };
            let is_right = |record: &RecordView<'_>| is_message(record, topic, queue_id, offset);
            let found = self.log().record_at(unit.physical_offset, is_right)?;
            Ok(found.map(|_| unit.physical_offset))
        };
        let before = (first.max(queue_offset.saturating_sub(NEIGHBOURS_MAX))..queue_offset).rev();
        let behind = queue_offset + 1..queue.max_offset().min(queue_offset + 1 + NEIGHBOURS_MAX);
        let from = before.map(physical_offset_of).find_map(Result::transpose).transpose()?;
        let until = behind.map(physical_offset_of).find_map(Result::transpose).transpose()?;
        let range = from.unwrap_or(self.log().start())..until.unwrap_or(self.log().end());
        let mut found = None;
        self.log().for_each_record(range, &mut |slice, record| {
            if is_wanted(record) {
                found = Some(slice.clone());
            }
            found.is_none()
        })?;
        tracing::warn!(topic, queue_id, queue_offset, place = expected_offset,
            found = ?found.as_ref().map(LogSlice::physical_offset),
            "a queue or an index names a wrong position for this queue offset, so the log was searched for \
             the message");
        Ok(found)
    }
}

fn is_message(record: &RecordView<'_>, topic: &str, queue_id: u32, queue_offset: u64) -> bool {
    record.topic() == topic
        && record.queue_id() == queue_id as i32
        && record.queue_offset() as u64 == queue_offset
}

impl CommitLog {
    /// Returns the record at `physical_offset` if there is one and `is_wanted` accepts it.
    ///
    /// # Errors
    /// The accepted record is corrupt; it is repaired in the background.
    fn record_at(
        &self,
        physical_offset: u64,
        is_wanted: impl Fn(&RecordView<'_>) -> bool,
    ) -> Result<Option<LogSlice>, StoreError> {
        if !(self.start()..self.end()).contains(&physical_offset) {
            return Ok(None);
        }
        let segment = self.segments.segment_at(physical_offset)?;
        let end = self.end().min(segment.end()) - segment.base;
        let bytes = &segment.file.bytes()[(physical_offset - segment.base) as usize..end as usize];
        let Ok(record) = RecordView::parse(bytes) else { return Ok(None) };
        if record.physical_offset() as u64 != physical_offset || !is_wanted(&record) {
            return Ok(None);
        }
        self.verify(&segment, physical_offset, record.total_size())?;
        Ok(LogSlice::new(segment.clone(), physical_offset, record.total_size()))
    }

    /// Calls `visit` for the records that begin in `range`, in order, until it returns `false`. Skips records that belong to no
    /// queue, because their topic was dropped.
    ///
    /// # Errors
    /// The log is corrupt there, or the disk refused the read.
    pub(crate) fn for_each_record(
        &self,
        range: Range<u64>,
        visit: &mut dyn FnMut(&LogSlice, &RecordView<'_>) -> bool,
    ) -> Result<(), StoreError> {
        let mut cursor = self.cursor_at(self.frame_start(range.start)?);
        while cursor.position() < range.end
            && let Some(frame) = cursor.next()?
        {
            if frame.header.kind != FrameKind::Messages {
                continue;
            }
            let (mut at, end) = (frame.header.records_at(), frame.bytes.len());
            while at < end {
                let here = frame.header.physical_offset + at as u64;
                let record = RecordView::parse(&frame.bytes.as_ref()[at..])
                    .map_err(|e| frame.bytes.segment().corruption_error(here, format!("no record: {e}")))?;
                let slice = frame.bytes.slice(at..at + record.total_size());
                at += record.total_size();
                let is_of_queue = record.queue_offset() as u64 != NO_QUEUE_OFFSET;
                if range.contains(&here) && is_of_queue && !visit(&slice, &record) {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the start of the frame that contains `physical_offset`, or the log's start if `physical_offset` is before it. Each
    /// segment begins with a frame.
    fn frame_start(&self, physical_offset: u64) -> Result<u64, StoreError> {
        if physical_offset <= self.start() {
            return Ok(self.start());
        }
        let segment = self.segments.segment_at(physical_offset)?;
        if physical_offset == segment.base {
            return Ok(physical_offset);
        }
        let header = find_intact_frame_at(&segment, physical_offset)?;
        let is_corrupt =
            || segment.corruption_error(physical_offset, "this message is in a corrupt frame".to_owned());
        header.map(|header| header.physical_offset).ok_or_else(is_corrupt)
    }
}
