//! The ConsumeQueue: the positions in the log of the messages of one queue.
//!
//! It has one unit of 20 bytes for each message, at file position queue offset × 20. It is built from the log and holds committed
//! messages only. Only reput writes to it; any thread reads. If the disk has corrupted a unit, its first reader rebuilds it
//! (`repair.rs`).
//!
//! New units stay in a buffer in memory, where readers find them, until there are enough to write or until a checkpoint. So a
//! queue with few messages costs reput no file access, even if there are very many queues, and has no open file between two
//! checkpoints. Buffered units that a crash loses are dispatched again.
//!
//! An appended unit becomes visible to readers only when it is *published*, at the end of reput's batch.

mod by_time;
mod low_watermark;
mod recovery;
mod repair;
mod unit;
mod unit_log;
mod unsynced_queues;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::error::StoreError;
use crate::files::block_set::BLOCK_BYTES;
use crate::files::mapped_file_queue::{MappedFileQueue, PositionedFile, name_of};
use crate::files::open_files::OpenFiles;
use crate::files::space_need::{SpaceNeed, lacks_inodes};
pub use by_time::Boundary;
pub(crate) use low_watermark::LowWatermark;
use repair::UnitFiles;
pub use unit::{RecordRun, UNIT_SIZE, Unit};
use unit::{UNIT_BYTES, UnitPosition};
pub(crate) use unit_log::{QueueName, UnitLog, Verdict};
pub(crate) use unsynced_queues::UnsyncedQueues;

/// Default number of units in a file. RocketMQ has 300,000, which is 6 MB. These files have 1.3 MB, so that retention frees disk
/// space in smaller pieces. At 100,000 messages a second over all queues, one or two new files are created a second.
pub const DEFAULT_UNITS_PER_FILE: u64 = 65_536;

/// When this many bytes are buffered, reput writes them at the end of the batch.
const BUFFER_WRITE_BYTES: usize = 64 * UNIT_SIZE;

/// When this many bytes (51,200 units) are buffered, reput writes them even if it first has to wait for a checkpoint that is
/// writing the same queue.
const BUFFER_WAIT_BYTES: usize = 800 * BUFFER_WRITE_BYTES;

/// After reput has written the buffer, it keeps an allocation of up to this many bytes for reuse. A checkpoint frees the
/// allocation whatever its size, because there may be very many queues.
const BUFFER_CAPACITY_KEPT: usize = 4 * BUFFER_WRITE_BYTES;

/// A queue's first file needs up to this many new directories: its own and its topic's.
const NEW_DIRECTORIES_MAX: u64 = 2;

/// The positions of one queue's messages in the log.
#[derive(Debug)]
pub struct ConsumeQueue {
    files: MappedFileQueue,
    unsynced_queues: Arc<UnsyncedQueues<Self>>,
    /// The physical offsets below which messages have expired.
    low_watermark: LowWatermark,
    /// The end of the readable units. Invariant: every unit in `[min_offset, max_offset)` is in a file or in the buffer, and none
    /// changes.
    max_offset: AtomicU64,
    /// Units below this queue offset are in files, the others are buffered. Changed only while `tail` is locked.
    written: AtomicU64,
    tail: Mutex<Tail>,
    /// Locked by every thread that writes or removes files, always before `tail`.
    sync_state: Mutex<SyncState>,
    /// Caches the result of `is_in_memory`: one plus the number of the file block that was last found in the page cache, or 0 for
    /// none. If the block has been evicted since, the only harm is that one read waits for the disk.
    resident_block: AtomicU64,
    /// A hash of the topic and the queue id, for the checksums of units.
    hash: u32,
    /// Locked while a reader rebuilds corrupt units.
    repair_lock: Mutex<()>,
}

/// The state that appends change. Invariant: `max_offset <= next`, and `buffer` holds the units `[written, next)`.
#[derive(Debug, Default)]
struct Tail {
    buffer: Vec<u8>,
    /// The queue offset of the next unit to be appended.
    next: u64,
    /// The physical offset of the last unit's record, or an upper bound for it. The next unit must point past it.
    last_physical: Option<u64>,
    /// True if the queue is in the list of queues to sync at the next checkpoint.
    is_listed: bool,
    /// True if the queue is in the list of queues that have grown since the last checkpoint.
    is_grown: bool,
    /// True if the queue's topic was dropped. Then nothing is appended, and the units do not count towards the total of all
    /// queues.
    is_dropped: bool,
    /// The disk space for the published units of `buffer`, as the total of all queues counts it.
    unwritten: SpaceNeed,
}

/// Tracks which changes to the queue's files still need a sync.
#[derive(Debug, Default)]
struct SyncState {
    /// Units below this queue offset are durable.
    synced: u64,
    /// True if units were removed from the end of the last file, and that is not durable yet.
    is_truncated: bool,
    unsynced_creation: UnsyncedCreation,
}

/// The files or directories that were created without a sync. Their parent directories have to be synced, or a crash can lose
/// them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UnsyncedCreation {
    #[default]
    Nothing,
    /// New files, so the queue's directory has to be synced.
    Files,
    /// A new queue directory, so all directories above it have to be synced too.
    Directory,
}

/// The range of the queue's files that is written but not yet synced.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnsyncedRange {
    /// The start and the end of the range, as positions in bytes.
    from: u64,
    end: u64,
    /// The queue offset up to which units are durable after this range is synced.
    units: u64,
    pub(crate) creation: UnsyncedCreation,
}

impl ConsumeQueue {
    /// Opens the queue in `dir`; a missing directory is an empty queue. The queue shows no units before
    /// [`recover`](Self::recover) is called.
    ///
    /// # Errors
    /// See [`MappedFileQueue::open`]. [`StoreError::Corrupt`] if a file starts in the middle of a unit.
    pub fn open(files: Arc<OpenFiles>, dir: &Path, units_per_file: u64) -> Result<Arc<Self>, StoreError> {
        Self::open_in_table(files, dir, units_per_file, Arc::default(), LowWatermark::default())
    }

    /// Like [`open`](Self::open), for a queue that shares `unsynced_queues` with the other queues of a `ConsumeQueues` table.
    pub(crate) fn open_in_table(
        files: Arc<OpenFiles>,
        dir: &Path,
        units_per_file: u64,
        unsynced_queues: Arc<UnsyncedQueues<Self>>,
        low_watermark: LowWatermark,
    ) -> Result<Arc<Self>, StoreError> {
        let files = MappedFileQueue::open(files, dir, file_len(units_per_file)?)?;
        let start = files.range().map_or(0, |range| range.start);
        if !start.is_multiple_of(UNIT_BYTES) {
            return Err(StoreError::Corrupt {
                path: dir.to_owned(),
                position: 0,
                physical_offset: start,
                what: "its first file starts in the middle of a unit".to_owned(),
            });
        }
        let queue = Self::new(files, unsynced_queues, low_watermark);
        queue.reset(
            start / UNIT_BYTES,
            None,
            SyncState { synced: start / UNIT_BYTES, ..SyncState::default() },
        );
        Ok(Arc::new(queue))
    }

    /// Creates a queue without files. The disk is not searched for any.
    pub(crate) fn create_in_table(
        files: Arc<OpenFiles>,
        dir: &Path,
        units_per_file: u64,
        unsynced_queues: Arc<UnsyncedQueues<Self>>,
        low_watermark: LowWatermark,
    ) -> Result<Arc<Self>, StoreError> {
        let files = MappedFileQueue::new(files, dir, file_len(units_per_file)?);
        Ok(Arc::new(Self::new(files, unsynced_queues, low_watermark)))
    }

    /// Opens a queue whose end is already known: its maximum offset is `next`, and all its units point below the physical offset
    /// `limit`. Files are opened only when they are needed, and their content from `next` on is ignored.
    pub(crate) fn restore_in_table(
        files: Arc<OpenFiles>,
        dir: &Path,
        units_per_file: u64,
        unsynced_queues: Arc<UnsyncedQueues<Self>>,
        low_watermark: LowWatermark,
        (next, limit): (u64, u64),
    ) -> Result<Arc<Self>, StoreError> {
        let end = next.checked_mul(UNIT_BYTES).ok_or_else(|| offset_overflow_error(next))?;
        let files = MappedFileQueue::with_end(files, dir, file_len(units_per_file)?, (end, UNIT_SIZE as u16));
        let queue = Self::new(files, unsynced_queues, low_watermark);
        queue.reset(next, limit.checked_sub(1), SyncState { synced: next, ..SyncState::default() });
        Ok(Arc::new(queue))
    }

    fn new(
        files: MappedFileQueue,
        unsynced_queues: Arc<UnsyncedQueues<Self>>,
        low_watermark: LowWatermark,
    ) -> Self {
        let (max_offset, written, resident_block) = Default::default();
        let (tail, sync_state, repair_lock) = Default::default();
        let topic = files.dir().parent().map_or("", name_of);
        let hash = crc32c::crc32c_append(crc32c::crc32c(topic.as_bytes()), name_of(files.dir()).as_bytes());
        Self {
            files,
            unsynced_queues,
            low_watermark,
            max_offset,
            written,
            tail,
            sync_state,
            resident_block,
            hash,
            repair_lock,
        }
    }

    /// Lets an empty queue without files start at `queue_offset`, because this member never had its earlier messages. The name of
    /// its first file records that, and is durable after the next checkpoint.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] if the queue has files or units. [`StoreError::Illegal`] if the offset is too large for a file
    /// position. The disk refused to create the file.
    pub fn start_at(self: &Arc<Self>, queue_offset: u64) -> Result<(), StoreError> {
        {
            let tail = self.tail.lock();
            self.check_not_dropped(&tail)?;
            if self.files.range().is_some() || tail.next != 0 {
                return Err(StoreError::Divergence(format!(
                    "{} has units and cannot start at {queue_offset}",
                    self.files.dir().display()
                )));
            }
        }
        let position =
            queue_offset.checked_mul(UNIT_BYTES).ok_or_else(|| offset_overflow_error(queue_offset))?;
        self.files.push_unsynced(position)?;
        let sync_state = SyncState {
            synced: queue_offset,
            unsynced_creation: UnsyncedCreation::Directory,
            ..SyncState::default()
        };
        self.reset(queue_offset, None, sync_state);
        self.mark_unsynced(&mut self.tail.lock());
        Ok(())
    }

    pub(crate) fn dir(&self) -> &Path {
        self.files.dir()
    }

    /// True if no unit was ever written to a file, or if the queue's topic was dropped.
    pub(crate) fn has_no_files(&self) -> bool {
        self.files.range().is_none()
    }

    /// Returns the offset of the first message that has not expired; the maximum offset if there is none.
    pub fn min_offset(&self) -> u64 {
        let first = self.files.range().map_or(0, |range| range.start / UNIT_BYTES);
        let is_expired =
            |offset, limit| Ok(self.unit_at(offset)?.is_none_or(|unit| unit.physical_offset < limit));
        self.low_watermark.first_offset(first, self.max_offset(), is_expired)
    }

    /// Returns the offset of the first message whose record is at or after a physical offset; the maximum offset if there is
    /// none.
    ///
    /// # Errors
    /// The disk refused to open a file.
    pub fn offset_from(&self, physical_offset: u64) -> Result<u64, StoreError> {
        let is_before =
            |offset| Ok(self.unit_at(offset)?.is_none_or(|unit| unit.physical_offset < physical_offset));
        low_watermark::find_first_unexpired(self.min_offset(), self.max_offset(), is_before)
    }

    /// Marks the messages of this topic below a physical offset as expired.
    pub(crate) fn expire(&self, physical_offset: u64) {
        self.low_watermark.raise(physical_offset);
    }

    /// The queue offset of the next message.
    pub fn max_offset(&self) -> u64 {
        self.max_offset.load(Ordering::Acquire)
    }

    /// The queue offset of the first buffered unit.
    fn written_end(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Returns the unit at `queue_offset`. If its file cannot be opened, the error is logged and the result is `None`.
    pub fn get(&self, queue_offset: u64) -> Option<Unit> {
        self.unit_at(queue_offset).unwrap_or_else(|error| {
            tracing::error!(event = "disk-failure", %error, queue_offset, "cannot read a consume queue");
            None
        })
    }

    /// Returns at most `max_units` units from queue offset `from` on; none if `from` is below the minimum offset or at the
    /// maximum. If a file cannot be opened, the error is logged and the result ends there.
    pub fn read(&self, from: u64, max_units: usize) -> Vec<Unit> {
        let (units, failed) = self.read_available(from, max_units);
        if let Some(error) = failed {
            let queue_offset = from + units.len() as u64;
            tracing::error!(event = "disk-failure", %error, queue_offset, "cannot read a consume queue");
        }
        units
    }

    /// Like [`read`](Self::read), but returns an error if the first unit cannot be read. So an empty result means that `from` is
    /// at the maximum offset or above, or that `max_units` is 0.
    ///
    /// # Errors
    /// The disk refused to open the file that holds `from`. [`StoreError::Illegal`] if no file holds it.
    pub fn try_read(&self, from: u64, max_units: usize) -> Result<Vec<Unit>, StoreError> {
        let (units, failed) = self.read_available(from, max_units);
        match failed {
            Some(error) if units.is_empty() => Err(error),
            None if units.is_empty() && max_units > 0 && from < self.max_offset() => {
                Err(repair::missing_unit_error(&self.files, from))
            }
            _ => Ok(units),
        }
    }

    /// Returns the physical offset of the first unexpired message at queue offset `offset` or later; `None` if there is none.
    ///
    /// # Errors
    /// The disk refused a read.
    pub fn physical_offset_from(&self, offset: u64) -> Result<Option<u64>, StoreError> {
        let units = self.try_read(offset.max(self.min_offset()), 1)?;
        Ok(units.first().map(|unit| unit.physical_offset))
    }

    /// True if the units from `from` on, at most `max_units`, can be read without waiting for the disk.
    pub fn is_in_memory(&self, from: u64, max_units: usize) -> bool {
        let end = self.written_end().min(from.saturating_add(max_units as u64));
        if from >= end {
            return true;
        }
        let block = from * UNIT_BYTES / BLOCK_BYTES;
        let is_known = self.resident_block.load(Ordering::Relaxed) == block + 1;
        if is_known && end * UNIT_BYTES <= (block + 1) * BLOCK_BYTES {
            return true;
        }
        // The rest of the block is checked too, because consumers usually read it next.
        let len = ((block + 1) * BLOCK_BYTES).min(self.written_end() * UNIT_BYTES).max(end * UNIT_BYTES)
            - from * UNIT_BYTES;
        let resident_len = self.files.bytes_in_memory(from * UNIT_BYTES, len);
        if resident_len >= len {
            self.resident_block.store(block + 1, Ordering::Relaxed);
        }
        resident_len >= (end - from) * UNIT_BYTES
    }

    /// Like [`read`](Self::read), but returns only units that need neither the disk nor a repair; `None` if the first one does.
    pub fn read_if_in_memory(&self, from: u64, max_units: usize) -> Option<Vec<Unit>> {
        if !self.is_in_memory(from, max_units) {
            return None;
        }
        let (units, is_complete) = self.read_intact(from, max_units).ok()?;
        (is_complete || !units.is_empty()).then_some(units)
    }

    /// Reads up to `max_units` units from `from` on, repairing corrupt ones. If an error interrupts the read, it is returned
    /// together with the units read so far.
    fn read_available(&self, from: u64, max_units: usize) -> (Vec<Unit>, Option<StoreError>) {
        let end = from.saturating_add(max_units as u64);
        let (mut units, mut is_complete) = match self.read_intact(from, max_units) {
            Ok(read) => read,
            Err(error) => return (Vec::new(), Some(error)),
        };
        while !is_complete {
            let next = from + units.len() as u64;
            let read = self.read_unverified(next, end.min(self.max_offset()), &mut units).and_then(|()| {
                let next = from + units.len() as u64;
                self.read_intact(next, (end - next) as usize)
            });
            match read {
                Ok((more, is_rest)) => {
                    units.extend(more);
                    is_complete = is_rest;
                }
                Err(error) => return (units, Some(error)),
            }
        }
        (units, None)
    }

    /// Reads up to `max_units` units from `from` on, and stops before the first one with a wrong checksum. The second value is
    /// `false` if it stopped for that reason.
    fn read_intact(&self, from: u64, max_units: usize) -> Result<(Vec<Unit>, bool), StoreError> {
        let end = self.max_offset().min(from.saturating_add(max_units as u64));
        let mut units = Vec::with_capacity(end.saturating_sub(from) as usize);
        let mut next = from;
        while next < end {
            let in_files = end.min(self.written_end());
            if next >= in_files {
                if self.read_buffered(next, end, &mut units) {
                    break;
                }
                continue;
            }
            let file = match self.file_at(next) {
                Ok(Some(file)) => file,
                Err(error) if units.is_empty() => return Err(error),
                // The units so far are returned. The next read begins at this file and reports the error.
                Ok(None) | Err(_) => break,
            };
            let PositionedFile { start, file } = file;
            let first = (next - start / UNIT_BYTES) as usize;
            let (here, _) = file.bytes().as_chunks::<UNIT_SIZE>();
            let wanted = &here[first..here.len().min(first + (in_files - next) as usize)];
            let position_of = |index| UnitPosition { queue_hash: self.hash, queue_offset: next + index };
            let (mut index, mut are_intact) = (0, true);
            units.extend(wanted.iter().map(|bytes| {
                let (unit, is_intact) = Unit::decode(bytes, position_of(index));
                (index, are_intact) = (index + 1, are_intact & is_intact);
                unit
            }));
            if !are_intact {
                let intact =
                    (0..).zip(wanted).take_while(|(index, bytes)| Unit::decode(bytes, position_of(*index)).1);
                units.truncate((next - from) as usize + intact.count());
                return Ok((units, false));
            }
            next = from + units.len() as u64;
        }
        Ok((units, true))
    }

    /// Adds at least one unit to `units`, from queue offset `from` on. The unit at `from` is in a file and has a wrong checksum,
    /// so it is checked against the log or rebuilt from it.
    #[cold]
    fn read_unverified(&self, from: u64, end: u64, units: &mut Vec<Unit>) -> Result<(), StoreError> {
        let _guard = self.repair_lock.lock();
        if from >= end.min(self.written_end()) {
            return Err(repair::missing_unit_error(&self.files, from));
        }
        let (last, queue_hash) = (self.tail.lock().last_physical, self.hash);
        let physical_end = last.map_or(u64::MAX, |last| last.saturating_add(1));
        let files = UnitFiles {
            files: &self.files,
            queue_hash,
            log: self.log(),
            end: self.written_end(),
            physical_end,
        };
        files.read(from, end, units)
    }

    /// Returns the file that holds a queue offset.
    fn file_at(&self, queue_offset: u64) -> Result<Option<PositionedFile>, StoreError> {
        let position = queue_offset * UNIT_BYTES;
        self.files
            .file_at(position)
            .or_else(|error| repair::replace_lost_file(&self.files, self.log(), position, error))
    }

    /// The log that corrupt units are rebuilt from.
    fn log(&self) -> Option<&dyn UnitLog> {
        self.unsynced_queues.log.get().map(|log| &**log)
    }

    /// Adds the buffered units from `from` up to `end` to `units`. Returns `false` if the unit at `from` was written to a file
    /// meanwhile.
    fn read_buffered(&self, from: u64, end: u64, units: &mut Vec<Unit>) -> bool {
        let tail = self.tail.lock();
        let Some(skipped) = from.checked_sub(self.written.load(Ordering::Relaxed)) else { return false };
        let (buffer, _) = tail.buffer.as_chunks::<UNIT_SIZE>();
        let buffer = buffer.get(skipped as usize..).unwrap_or_default();
        units.extend(buffer.iter().take((end - from) as usize).map(Unit::decode_buffered));
        true
    }

    fn unit_at(&self, queue_offset: u64) -> Result<Option<Unit>, StoreError> {
        let (units, failed) = self.read_available(queue_offset, 1);
        failed.map_or(Ok(units.first().copied()), Err)
    }

    /// Searches for the queue offset at a point in time. As in RocketMQ 5, the result for each `boundary` is:
    ///
    /// | `time_ms` | lower | upper |
    /// |---|---|---|
    /// | any, the queue is empty | minimum | minimum |
    /// | before the first message | minimum | minimum |
    /// | in between | first stored at that time or later | last stored at that time or before |
    /// | after the last message | maximum | last message |
    ///
    /// `store_time_of` returns the store time of a message in ms, or `None` if the log no longer has it; such a message counts as
    /// older than any time. If store times are not in ascending order, the result is only approximate.
    ///
    /// # Errors
    /// The disk refused to open a file, or a message whose time is needed is corrupt.
    pub fn offset_by_time(
        &self,
        time_ms: i64,
        boundary: Boundary,
        store_time_of: impl Fn(Unit) -> Result<Option<i64>, StoreError>,
    ) -> Result<u64, StoreError> {
        let time_at = |offset| self.unit_at(offset)?.map_or(Ok(None), &store_time_of);
        by_time::find(self.min_offset()..self.max_offset(), time_ms, boundary, time_at)
    }

    /// Adds a unit that readers do not see yet. Called by reput only. *Invariant 4* (the queue matches the log) is checked here.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] if `queue_offset` is not the next one, or if the unit's record is not after the previous one in
    /// the log. Then the queue does not match the log, and has to be removed and rebuilt.
    pub fn append(&self, queue_offset: u64, unit: Unit) -> Result<(), StoreError> {
        let mut tail = self.tail.lock();
        if queue_offset != tail.next || !unit.can_follow(tail.last_physical, u64::MAX) {
            return Err(self.out_of_order_unit_error(&tail, queue_offset, unit));
        }
        self.check_not_dropped(&tail)?;
        tail.buffer.extend_from_slice(&unit.encode(UnitPosition { queue_hash: self.hash, queue_offset }));
        tail.next += 1;
        tail.last_physical = Some(unit.physical_offset);
        Ok(())
    }

    #[cold]
    fn out_of_order_unit_error(&self, tail: &Tail, queue_offset: u64, unit: Unit) -> StoreError {
        StoreError::Divergence(format!(
            "{}: {unit:?} at queue offset {queue_offset} does not follow the last one (next queue offset {}, \
             physical offset before it {:?}); remove this directory to have it rebuilt",
            self.files.dir().display(),
            tail.next,
            tail.last_physical,
        ))
    }

    /// Publishes all appended units (makes them readable), and returns the new maximum offset. Called by reput at the end of a
    /// batch. Writes the buffer if it is large.
    ///
    /// # Errors
    /// The disk refused the write.
    pub fn publish(self: &Arc<Self>) -> Result<u64, StoreError> {
        let (next, buffered_bytes) = {
            let mut tail = self.tail.lock();
            if !tail.buffer.is_empty() {
                self.mark_unsynced(&mut tail);
            }
            self.set_max_offset(tail.next);
            self.count_unwritten(&mut tail);
            (tail.next, tail.buffer.len())
        };
        if buffered_bytes >= BUFFER_WRITE_BYTES {
            // A checkpoint can hold this lock while it waits for the disk. Reput then skips the write rather than wait for the
            // lock, unless the buffer is very large.
            let guard = self.sync_state.try_lock();
            let guard =
                guard.or_else(|| (buffered_bytes >= BUFFER_WAIT_BYTES).then(|| self.sync_state.lock()));
            match guard.map_or(Ok(()), |mut state| self.write_buffer(&mut state, BUFFER_CAPACITY_KEPT)) {
                // The units stay in the buffer, as dispatch has to reach the entry that frees space.
                Err(error) if error.is_disk_full() && buffered_bytes < BUFFER_WAIT_BYTES => {}
                written => written?,
            }
        }
        Ok(next)
    }

    /// Brings this queue's part of the space that all buffers need up to date.
    fn count_unwritten(&self, tail: &mut Tail) {
        let buffered = self.written_end() * UNIT_BYTES..self.max_offset() * UNIT_BYTES;
        let need = SpaceNeed::of_append(buffered, self.files.file_len(), NEW_DIRECTORIES_MAX);
        if need != tail.unwritten {
            self.unsynced_queues.adjust_unwritten(std::mem::replace(&mut tail.unwritten, need), need);
        }
    }

    /// Fails like a full disk if another file would take one of the spare inodes.
    fn check_inodes(&self) -> Result<(), StoreError> {
        if self.unsynced_queues.store_dir.get().is_some_and(|dir| lacks_inodes(self.files.disk(), dir)) {
            let error = io::Error::new(io::ErrorKind::StorageFull, "too few inodes are free");
            return Err(StoreError::io("create a file in", self.dir())(error));
        }
        Ok(())
    }

    /// Marks the queue to be written and synced by the next checkpoint.
    fn mark_unsynced(self: &Arc<Self>, tail: &mut Tail) {
        if !std::mem::replace(&mut tail.is_listed, true) {
            self.unsynced_queues.add(Arc::downgrade(self));
        }
        if !std::mem::replace(&mut tail.is_grown, true) {
            self.unsynced_queues.add_grown(Arc::downgrade(self));
        }
    }

    /// Clears `is_grown`, and returns the maximum offset for a new checkpoint to record; `None` if the topic was dropped.
    pub(crate) fn begin_checkpoint(&self) -> Option<u64> {
        let mut tail = self.tail.lock();
        tail.is_grown = false;
        (!tail.is_dropped).then(|| self.max_offset())
    }

    /// Called when a checkpoint takes the queue from the list of unsynced queues. New units put it there again.
    pub(crate) fn clear_unsynced_mark(&self) {
        self.tail.lock().is_listed = false;
    }

    /// Puts the queue back on the list of unsynced queues, because the checkpoint failed.
    pub(crate) fn restore_unsynced_mark(self: &Arc<Self>) {
        self.mark_unsynced(&mut self.tail.lock());
    }

    fn set_max_offset(&self, max_offset: u64) {
        // Release ordering: a thread that reads this maximum also sees the units below it.
        let before = self.max_offset.swap(max_offset, Ordering::AcqRel);
        self.unsynced_queues.adjust_units(before, max_offset);
    }

    /// Writes the published units of the buffer to files without a sync, and frees the buffer.
    pub(crate) fn write_buffered_units(&self) -> Result<(), StoreError> {
        let mut sync_state = self.sync_state.lock();
        self.write_buffer(&mut sync_state, 0)
    }

    /// Moves the published units from the buffer to the files. The buffer is shrunk if its capacity exceeds `capacity_kept`
    /// bytes.
    fn write_buffer(&self, sync_state: &mut SyncState, capacity_kept: usize) -> Result<(), StoreError> {
        // The units are copied, because readers would wait for the disk if `tail` stayed locked.
        let (position, units) = {
            let (tail, written) = (self.tail.lock(), self.written_end());
            let published = (self.max_offset() - written) as usize * UNIT_SIZE;
            (written * UNIT_BYTES, tail.buffer[..published].to_vec())
        };
        self.write_at(sync_state, position, &units)?;
        let mut tail = self.tail.lock();
        tail.buffer.drain(..units.len());
        if tail.buffer.capacity() > capacity_kept {
            tail.buffer.shrink_to_fit();
        }
        self.written.store((position + units.len() as u64) / UNIT_BYTES, Ordering::Release);
        self.count_unwritten(&mut tail);
        Ok(())
    }

    /// Writes `rest` at the byte `position` of the queue, creating files as needed.
    fn write_at(
        &self,
        sync_state: &mut SyncState,
        mut position: u64,
        mut rest: &[u8],
    ) -> Result<(), StoreError> {
        while !rest.is_empty() {
            let PositionedFile { start, file } = match self.file_at(position / UNIT_BYTES)? {
                Some(found) => {
                    if found.start == position && self.files.take_unused_flag() {
                        sync_state.unsynced_creation = UnsyncedCreation::Directory;
                    }
                    found
                }
                None => {
                    self.check_inodes()?;
                    let creation = if self.files.range().is_none() {
                        UnsyncedCreation::Directory
                    } else {
                        UnsyncedCreation::Files
                    };
                    sync_state.unsynced_creation = sync_state.unsynced_creation.max(creation);
                    self.files.push_unsynced(position)?
                }
            };
            let within = position - start;
            let capacity = usize::try_from(file.len() - within).unwrap_or(usize::MAX);
            let (now, later) = rest.split_at(rest.len().min(capacity));
            file.write_at(within, now).map_err(StoreError::io("write", file.path()))?;
            position += now.len() as u64;
            rest = later;
        }
        Ok(())
    }

    /// Makes every published unit durable. The caller has to sync the directories above the queue's own.
    ///
    /// # Errors
    /// The disk refused a write or sync.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.write_buffered_units()?;
        let unsynced = self.take_unsynced();
        self.sync_files(&unsynced)?;
        if unsynced.creation > UnsyncedCreation::Nothing {
            self.files.sync_dir()?;
        }
        self.mark_synced(&unsynced);
        Ok(())
    }

    /// Returns the range that needs a sync, and resets the flags for unsynced truncation and creation. They never have to be
    /// restored, because a failed sync stops the member.
    pub(crate) fn take_unsynced(&self) -> UnsyncedRange {
        let mut sync_state = self.sync_state.lock();
        let units = self.written_end();
        let end = units * UNIT_BYTES + u64::from(std::mem::take(&mut sync_state.is_truncated));
        UnsyncedRange {
            from: sync_state.synced * UNIT_BYTES,
            end,
            units,
            creation: std::mem::take(&mut sync_state.unsynced_creation),
        }
    }

    /// Syncs the files that contain `unsynced`.
    pub(crate) fn sync_files(&self, unsynced: &UnsyncedRange) -> Result<(), StoreError> {
        let mut position = unsynced.from;
        while position < unsynced.end {
            let found = {
                // Locked so that the files are not removed at the same time.
                let _guard = self.sync_state.lock();
                // The oldest files may have been removed since. They need no sync.
                position = position.max(self.files.range().map_or(unsynced.end, |range| range.start));
                if position >= unsynced.end {
                    return Ok(());
                }
                self.file_at(position / UNIT_BYTES)?
            };
            let Some(PositionedFile { start, file }) = found else { break };
            file.sync().map_err(StoreError::io("sync", file.path()))?;
            position = start + self.files.file_len();
        }
        Ok(())
    }

    /// Marks `unsynced` as durable.
    pub(crate) fn mark_synced(&self, unsynced: &UnsyncedRange) {
        self.sync_state.lock().synced = unsynced.units;
    }

    /// Removes the files whose units all point below `physical_offset`. The last file stays, because its name and units tell the
    /// queue's maximum offset.
    ///
    /// # Errors
    /// The disk returned an error.
    pub(crate) fn drop_below(&self, physical_offset: u64) -> Result<(), StoreError> {
        if self.files.has_one_file() {
            return Ok(());
        }
        let mut end = 0;
        for start in self.files.file_starts() {
            // The file that is still being filled has no unit in its last slot, so the loop stops there.
            let last = self.unit_at((start + self.files.file_len()) / UNIT_BYTES - 1)?;
            if last.is_none_or(|last| last.physical_offset >= physical_offset) {
                break;
            }
            end = start + self.files.file_len();
        }
        let _guard = self.sync_state.lock();
        self.files.remove_below(end)
    }

    /// Reads the files, publishes the units that point below `physical_limit`, and removes later ones, durably after the next
    /// flush. Called before any other use of the queue. Everything below the limit has to have been flushed; the units above may
    /// be torn or missing.
    ///
    /// # Errors
    /// The disk returned an error.
    pub fn recover(self: &Arc<Self>, physical_limit: u64) -> Result<(), StoreError> {
        let found = recovery::recover(&self.files, self.hash, physical_limit)?;
        let creation = if found.is_unused { UnsyncedCreation::Directory } else { UnsyncedCreation::Nothing };
        let sync_state =
            SyncState { synced: found.next, is_truncated: found.is_truncated, unsynced_creation: creation };
        self.reset(found.next, found.last_physical, sync_state);
        if found.is_truncated {
            self.mark_unsynced(&mut self.tail.lock());
        }
        // Recovery has mapped whole files. Closing them releases the mappings.
        self.files.close_files();
        Ok(())
    }

    /// Empties the buffer and sets the queue's end to the queue offset `next`.
    fn reset(&self, next: u64, last_physical: Option<u64>, state: SyncState) {
        let mut sync_state = self.sync_state.lock();
        let mut tail = self.tail.lock();
        *sync_state = state;
        self.written.store(next, Ordering::Release);
        self.unsynced_queues.adjust_unwritten(tail.unwritten, SpaceNeed::default());
        let Tail { is_listed, is_grown, is_dropped, .. } = *tail;
        *tail = Tail { next, last_physical, is_listed, is_grown, is_dropped, ..Tail::default() };
        self.set_max_offset(next);
    }

    /// Marks the queue's topic as dropped: nothing can be appended any more, and the units no longer count towards the total of
    /// all queues. Published units stay readable. The next checkpoint still makes them durable, because a restart may recover
    /// from a checkpoint before the drop.
    pub(crate) fn mark_dropped(&self) {
        let mut tail = self.tail.lock();
        if !std::mem::replace(&mut tail.is_dropped, true) {
            self.unsynced_queues.adjust_units(self.max_offset(), 0);
        }
    }

    /// Forgets the files of a queue whose topic was [dropped](Self::mark_dropped). The caller then removes them from the disk.
    /// Readers that still hold the queue find it empty.
    pub(crate) fn detach_files(&self) {
        let mut sync_state = self.sync_state.lock();
        let mut tail = self.tail.lock();
        *sync_state = SyncState::default();
        self.written.store(0, Ordering::Release);
        self.unsynced_queues.adjust_unwritten(tail.unwritten, SpaceNeed::default());
        *tail = Tail { is_dropped: true, ..Tail::default() };
        self.max_offset.store(0, Ordering::Release);
        self.files.forget_files();
    }

    fn check_not_dropped(&self, tail: &Tail) -> Result<(), StoreError> {
        if tail.is_dropped {
            return Err(StoreError::Divergence(format!(
                "{} belongs to a dropped topic",
                self.files.dir().display()
            )));
        }
        Ok(())
    }
}

fn offset_overflow_error(queue_offset: u64) -> StoreError {
    StoreError::Illegal(format!("queue offset {queue_offset} is too large for a position in a file"))
}

/// The length of a file in bytes.
fn file_len(units_per_file: u64) -> Result<u64, StoreError> {
    units_per_file.checked_mul(UNIT_BYTES).ok_or_else(|| {
        StoreError::Illegal(format!("{units_per_file} units in a file are too many to count its bytes"))
    })
}
