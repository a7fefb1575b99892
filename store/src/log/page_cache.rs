//! Tells which bytes of the log can be read without waiting for the disk, loads others into the page cache, and evicts
//! those that nobody reads.

use std::ops::Range;
use std::time::Duration;

use crate::error::StoreError;
use crate::files::block_set::BLOCK_BYTES;
use crate::log::commit_log::CommitLog;

/// This many bytes at the log's end are assumed to be in the page cache, because they were written most recently.
pub const RECENT_BYTES: u64 = 64 << 20;
/// Pages are loaded into the page cache in chunks of this size.
const READ_CHUNK_BYTES: u64 = 64 << 10;
/// Pages are evicted in chunks of this size.
const EVICTED_CHUNK_BYTES: u64 = 4 << 20;
/// A chunk is evicted only if the log has grown by as much within this time, which is 16 MiB/s. A slower log does not strain the
/// cache, and its pages help the member's consumers after a failover.
const EVICTED_CHUNK_TIME_MAX: Duration = Duration::from_millis(250);

/// Evicts the pages of a log that grows fast and that [nobody reads](crate::log::usage). New entries then reuse these pages, and
/// neither wait for the kernel to reclaim others nor displace those that are read.
#[derive(Debug, Default)]
pub(crate) struct CacheTrimmer {
    /// Pages below this physical offset have been evicted or passed over.
    end: u64,
    /// The monotonic time at which `end` last moved.
    moved_at: Duration,
}

impl CacheTrimmer {
    /// Evicts the chunks that have left the recent part of the log. The member has no more use for the log below `dispatched`.
    /// Pages that are not durable stay, because evicting them starts their writeback, and reput must not wait for the disk.
    pub(crate) fn trim(&mut self, log: &CommitLog, dispatched: u64, now: Duration) {
        let until = dispatched.saturating_sub(RECENT_BYTES).min(log.segments.durable());
        let until = until / EVICTED_CHUNK_BYTES * EVICTED_CHUNK_BYTES;
        if until <= self.end {
            return;
        }
        let is_fast = self.end > 0 && now.saturating_sub(self.moved_at) <= EVICTED_CHUNK_TIME_MAX;
        if is_fast && log.is_unread() {
            log.evict_pages(self.end..until);
        }
        *self = Self { end: until, moved_at: now };
    }
}

impl CommitLog {
    /// Returns true for a follower's log from which no consumer has read lately.
    pub(crate) fn is_unread(&self) -> bool {
        self.usage.is_unread(self.end())
    }

    /// Returns true if an entry can be read without a search and without waiting for the disk, or does not exist yet.
    pub fn is_entry_in_memory(&self, index: u64) -> bool {
        let position = self.frames.read().find(index);
        self.is_position_cached(index)
            && position.is_none_or(|at| self.end().saturating_sub(at.physical_offset) <= RECENT_BYTES)
    }

    /// Drops a range of the log from the page cache.
    pub(crate) fn evict_pages(&self, mut range: Range<u64>) {
        while !range.is_empty() {
            let end = range.end.min(self.segments.end_of(range.start));
            if let Ok(segment) = self.segments.segment_at(range.start) {
                segment.file.evict(range.start - segment.base, end - range.start);
            }
            range.start = end;
        }
        self.resident_blocks.clear();
    }

    /// Returns how many of `len` bytes from a physical offset on can be read without waiting for the disk. Returns `len` if the
    /// first byte is not in the log. Readers ask before they read, so a call also marks the log as read.
    pub fn bytes_in_memory(&self, physical_offset: u64, len: u64) -> u64 {
        self.usage.note_read(self.end());
        if self.end().saturating_sub(physical_offset) <= RECENT_BYTES.min(self.segment_bytes()) {
            return len;
        }
        let (mut at, end) = (physical_offset, physical_offset + len);
        while at < end && self.is_block_in_memory(at / BLOCK_BYTES) {
            at = (at / BLOCK_BYTES + 1) * BLOCK_BYTES;
        }
        if at >= end {
            return len;
        }
        if !self.integrity.is_verified_without_lock(at, at + 1) {
            // This block is only partly in memory, and any read from it must first verify the whole block, so none of it counts.
            return at.saturating_sub(physical_offset);
        }
        let Ok(segment) = self.segments.segment_at(at) else { return len };
        at - physical_offset + segment.file.in_memory(at - segment.base, end - at)
    }

    fn is_block_in_memory(&self, block: u64) -> bool {
        if self.resident_blocks.contains(block) {
            return true;
        }
        let start = block * BLOCK_BYTES;
        let Ok(segment) = self.segments.segment_at(start) else { return false };
        let is_resident = segment.file.in_memory(start - segment.base, BLOCK_BYTES) >= BLOCK_BYTES;
        if is_resident {
            self.resident_blocks.insert(block);
        }
        is_resident
    }

    /// Loads a range of the log into the page cache, stopping at the end of its first segment or of the log. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the disk cannot read the bytes. Accessing them through the memory map would crash with SIGBUS.
    pub fn load_pages(&self, range: Range<u64>) -> Result<(), StoreError> {
        let Ok(segment) = self.segments.segment_at(range.start) else { return Ok(()) };
        let end = range.end.min(segment.end()).min(self.end());
        let (mut at, mut chunk) = (range.start, Vec::new());
        while at < end {
            let len = READ_CHUNK_BYTES.min(end - at);
            if segment.file.in_memory(at - segment.base, len) < len {
                chunk.resize(len as usize, 0);
                segment.file.read_at(at - segment.base, &mut chunk).map_err(|error| {
                    self.integrity.report_suspect(segment.base);
                    segment.corruption_error(at, format!("the disk cannot read the bytes: {error}"))
                })?;
            }
            at += len;
        }
        Ok(())
    }
}
