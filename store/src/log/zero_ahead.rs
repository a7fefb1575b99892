//! Allocates the blocks past the log's end and fills them with zeros before the log reaches them. Syncing a frame in such a block
//! is then faster, because the file system has no metadata to update.
//!
//! On ext4, a sync of blocks that are allocated but were never written takes two to three times as long, because the file system
//! also has to record that they are written now. The zeros use disk bandwidth, so they are written at a limited rate, and not at
//! all while the log grows fast: then the log needs the bandwidth, and each sync serves so many messages that its cost matters
//! little. In that case the log is written into blocks that are only allocated, or into those of a recycled segment
//! ([`crate::log::recycled_segments`]), which were written before and need no zeros.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::error::StoreError;
use crate::log::frame::{FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES_MAX};
use crate::log::segment::Segments;

/// Background zeroing stays at least this far ahead of the log's end, so that a frame being appended never reaches a chunk that
/// is being zeroed. It is twice the largest frame, because a frame can be preceded by almost its own length of padding at a
/// segment's end.
const MARGIN_BYTES: u64 = 2 * (FRAME_PAYLOAD_BYTES_MAX + FRAME_HEADER_BYTES) as u64;
/// Zeros are written at most this far ahead of the log's end. In a short log, the limit is `MARGIN_BYTES` plus the log's length.
const ZEROED_AHEAD_BYTES: u64 = 4 * MARGIN_BYTES;
/// Disk space is allocated at least this far ahead of the log's end. That is more than [`MARGIN_BYTES`], because a recycled
/// segment has to be read before it is used ([`crate::log::recycled_segments`]).
const ALLOCATED_AHEAD_BYTES: u64 = MARGIN_BYTES / 2 * 3;
/// Zeros are written in chunks of this size.
const CHUNK_BYTES: u64 = 1 << 20;
/// Segments smaller than this are created in advance, but not zeroed.
const SEGMENT_BYTES_MIN: u64 = ZEROED_AHEAD_BYTES;

/// No zeros are written while the log grows by more than this per step (call of [`ZeroAhead::step`]) on average. Steps are 10 to
/// 15 ms apart, so this is about 30 MB/s.
const GROWTH_BYTES_MAX: u64 = CHUNK_BYTES / 3;
/// The growth is averaged over this many steps.
const GROWTH_STEPS: u64 = 16;

/// The value of `busy_from` while no chunk is being zeroed.
const NO_CHUNK: u64 = u64::MAX;

/// Tracks how far the space past the log's end has been zeroed.
#[derive(Debug)]
pub(crate) struct ZeroAhead {
    /// The start of the chunk that is being zeroed, or [`NO_CHUNK`].
    busy_from: AtomicU64,
    /// Locked while a chunk is being zeroed.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Zeros are written up to this physical offset.
    zeroed_end: u64,
    /// The log's end at the previous call of [`ZeroAhead::step`].
    last_end: u64,
    /// The average growth of the log between two steps, times [`GROWTH_STEPS`].
    growth: u64,
}

impl State {
    /// Records the log's end, and returns whether the log grows too fast for zeroing to be worthwhile.
    fn grows_fast(&mut self, end: u64) -> bool {
        let grown = end.saturating_sub(self.last_end);
        self.last_end = end;
        self.growth = self.growth - self.growth / GROWTH_STEPS + grown;
        self.growth > GROWTH_BYTES_MAX * GROWTH_STEPS
    }
}

impl Default for ZeroAhead {
    fn default() -> Self {
        Self { busy_from: AtomicU64::new(NO_CHUNK), state: Mutex::default() }
    }
}

impl ZeroAhead {
    /// Waits until no chunk below `end` is being zeroed. The writer calls this before it writes up to `end`.
    pub(crate) fn wait_until_idle_below(&self, end: u64) {
        if end > self.busy_from.load(Ordering::SeqCst) {
            drop(self.state.lock());
        }
    }

    /// Writes zeros into the next chunk if the log's end, which `end` returns, is close enough to it. Allocates the chunk's disk
    /// space if `can_allocate` is true. Returns whether a chunk was prepared.
    pub(crate) fn step(
        &self,
        segments: &Segments,
        can_allocate: bool,
        end: impl Fn() -> u64,
    ) -> Result<bool, StoreError> {
        if segments.segment_bytes() < SEGMENT_BYTES_MIN {
            // Small segments are not filled with zeros. The next segment is only created when the current one is half full.
            let end = end();
            if end % segments.segment_bytes() >= segments.segment_bytes() / 2 {
                segments.allocate_if(can_allocate, segments.end_of(end) + segments.segment_bytes())?;
            }
            return Ok(false);
        }
        let mut state = self.state.lock();
        let Some((from, to)) = self.reserve_chunk(&mut state, segments, &end) else {
            drop(state);
            segments.allocate_if(can_allocate, end() + ALLOCATED_AHEAD_BYTES)?;
            return Ok(false);
        };
        let zeroed = segments.allocate_if(can_allocate, to).and_then(|is_allocated| {
            if is_allocated {
                let segment = segments.segment_at(from)?;
                if !segment.is_recycled {
                    let zeroed = segment.file.write_zeros(from - segment.base, to - from);
                    zeroed.map_err(StoreError::io("zero", segment.file.path()))?;
                }
            }
            Ok(is_allocated)
        });
        self.busy_from.store(NO_CHUNK, Ordering::SeqCst);
        if matches!(zeroed, Ok(true)) {
            state.zeroed_end = to;
        }
        zeroed
    }

    /// Returns the next chunk and marks it as busy. The chunk is within one segment, and starts at least [`MARGIN_BYTES`] past
    /// the log's end.
    fn reserve_chunk(
        &self,
        state: &mut State,
        segments: &Segments,
        current_end: impl Fn() -> u64,
    ) -> Option<(u64, u64)> {
        let end = current_end();
        let from = state.zeroed_end.max((end + MARGIN_BYTES).next_multiple_of(CHUNK_BYTES));
        if state.grows_fast(end) || from >= end + ZEROED_AHEAD_BYTES.min(MARGIN_BYTES + end) {
            return None;
        }
        self.busy_from.store(from, Ordering::SeqCst);
        // The log may have reached the chunk meanwhile. The writer reads `busy_from` after it has published the log's end, and
        // this function reads the log's end after it has published `busy_from`. So at least one of them notices the other.
        if current_end() + MARGIN_BYTES > from {
            self.busy_from.store(NO_CHUNK, Ordering::SeqCst);
            return None;
        }
        Some((from, (from + CHUNK_BYTES).min(segments.end_of(from))))
    }

    /// Writes zeros directly past the log's end, into the margin that [`Self::step`] leaves out. Called before anything is
    /// appended.
    pub(crate) fn zero_margin(&self, segments: &Segments, end: u64) -> Result<(), StoreError> {
        if segments.segment_bytes() < SEGMENT_BYTES_MIN {
            return Ok(());
        }
        let segment = segments.segment_at(end)?;
        let from = end.next_multiple_of(4096);
        let to = (end + MARGIN_BYTES)
            .next_multiple_of(CHUNK_BYTES)
            .min(segments.allocated_end())
            .min(segment.end());
        if to > from && !segment.is_recycled {
            segment
                .file
                .write_zeros(from - segment.base, to - from)
                .map_err(StoreError::io("zero", segment.file.path()))?;
            segment.file.sync().map_err(StoreError::io("sync", segment.file.path()))?;
        }
        let mut state = self.state.lock();
        state.zeroed_end = to;
        state.last_end = end;
        Ok(())
    }
}
