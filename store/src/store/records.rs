//! Reads the queues and messages of a store.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_message::record::{RecordView, is_record};

use super::Store;
use super::failures::schedule_view_rebuild;
use crate::error::StoreError;
use crate::log::queue_offsets::NO_QUEUE_OFFSET;
use crate::log::segment::LogSlice;
use crate::views::arrivals::ArrivalListener;
use crate::views::child_queues::ChildQueues;
use crate::views::consume_queue::{ConsumeQueue, RecordRun};

/// This many bytes are loaded into the page cache before a record is parsed. They cover its header, and all of a small record.
const FIRST_READ_BYTES: u64 = 4096;

impl Store {
    /// Returns a queue; `None` if no message was ever dispatched to it.
    pub fn queue(&self, topic: &str, queue_id: u32) -> Option<Arc<ConsumeQueue>> {
        self.queues.get(topic, queue_id)
    }

    /// Returns the topics that have queues, sorted.
    pub fn topics(&self) -> Vec<Arc<str>> {
        self.queues.topics()
    }

    /// Returns the queues of a topic to which a message was ever dispatched, by their ids.
    pub fn queues_of(&self, topic: &str) -> BTreeMap<u32, Arc<ConsumeQueue>> {
        self.queues.of_topic(topic)
    }

    pub fn children(&self) -> &ChildQueues {
        &self.children
    }

    /// Returns the record that a ConsumeQueue unit points to; `None` if the log does not reach that far.
    ///
    /// # Errors
    /// The record or the unit is corrupt. The repair is under way.
    pub fn record(&self, physical_offset: u64, size: u32) -> Result<Option<LogSlice>, StoreError> {
        let Some(record) = self.log.slice(physical_offset, size as usize) else { return Ok(None) };
        self.log.verify(record.segment(), physical_offset, record.len())?;
        if !is_record(&record, size) {
            return Err(self.report_bad_view(&record));
        }
        Ok(Some(record))
    }

    /// Returns one slice of the log for each run of adjacent records. Every record must have passed
    /// [`check_record`](Self::check_record). `None` if a record has expired since, or if the unit that points to it is corrupt.
    pub fn records(&self, runs: &[RecordRun]) -> Option<Vec<LogSlice>> {
        let end = self.log.end();
        let mut slices: Vec<LogSlice> = Vec::with_capacity(runs.len());
        for run in runs {
            if run.physical_offset + u64::from(run.len) > end {
                return None;
            }
            let near = slices
                .last()
                .and_then(|last| last.slice_of_same_segment(run.physical_offset, run.len as usize));
            let slice = match near {
                Some(slice) => slice,
                None => self.log.slice(run.physical_offset, run.len as usize)?,
            };
            if !run.matches_records(&slice) {
                self.report_bad_view(&slice);
                return None;
            }
            slices.push(slice);
        }
        Some(slices)
    }

    /// Makes the next startup rebuild the views, because one of them contradicts the log.
    fn report_bad_view(&self, records: &LogSlice) -> StoreError {
        let error = records.segment().corruption_error(
            records.physical_offset(),
            format!(
                "a queue or an index refers to a record of {} bytes here, but the log has no such record",
                records.len()
            ),
        );
        schedule_view_rebuild(&self.needs_view_rebuild, &self.failures, &error);
        error
    }

    /// Returns an error if the record that a ConsumeQueue unit points to cannot be read now.
    ///
    /// # Errors
    /// See [`record`](Self::record).
    #[inline]
    pub fn check_record(&self, physical_offset: u64, size: u32) -> Result<(), StoreError> {
        if self.log.integrity.is_verified_without_lock(physical_offset, physical_offset + u64::from(size)) {
            return Ok(());
        }
        self.record(physical_offset, size).map(drop)
    }

    /// Returns the dispatched bytes at a physical offset if they look like a record of a queue. A part of a
    /// message's body can look like one too, which only [`record_at`](Self::record_at) rules out.
    pub(crate) fn unproven_record_at(&self, physical_offset: u64) -> Option<LogSlice> {
        let readable = self.reput.revealed().checked_sub(physical_offset)?;
        let segment = self.log.segments.segment_at(physical_offset).ok()?;
        // Bytes are loaded first, because an unreadable sector under a memory map would end the process.
        self.log.load_pages(physical_offset..physical_offset + FIRST_READ_BYTES).ok()?;
        let bytes = segment.file.bytes().get((physical_offset - segment.base) as usize..)?;
        let bytes = bytes.get(..usize::try_from(readable).ok()?).unwrap_or(bytes);
        let record = RecordView::parse(bytes).ok()?;
        let here = record.physical_offset() as u64 == physical_offset
            && record.queue_offset() as u64 != NO_QUEUE_OFFSET;
        let found = here.then(|| LogSlice::new(segment.clone(), physical_offset, record.total_size()))??;
        // The checksum is verified last, so that a client's offset that points to no record is not reported as corruption.
        self.log.verify(&segment, physical_offset, found.len()).ok()?;
        Some(found)
    }

    /// Fills `bytes` from the log with one system call, and returns false if that fails. No checksum is verified, so the bytes
    /// only serve to choose the records that are then read properly. May block on the disk.
    pub fn read_unverified(&self, physical_offset: u64, bytes: &mut [u8]) -> bool {
        let segment = self.log.segments.segment_at(physical_offset);
        segment.is_ok_and(|segment| segment.file.read_at(physical_offset - segment.base, bytes).is_ok())
    }

    /// Sets the listener that is called whenever reput has made a batch of messages readable. Replaces an earlier listener.
    pub fn set_arrival_listener(&self, listener: ArrivalListener) {
        self.queues.set_arrival_listener(listener);
    }
}
