//! Tracks which parts of the log on disk are verified, suspect or corrupt.
//!
//! A disk may corrupt bytes at any time, and the kernel may reload them from the disk at any time. So a verification is valid for
//! a moment only. Recovery verifies the end of the log at startup, each append verifies the bytes that it writes, and readers of
//! older parts verify a block at a time ([`crate::log::verify_on_read`]). A reader that finds corrupt bytes reports the segment
//! as *suspect* and retries later. The scrub, a background task that verifies checksums ([`crate::scrub`]), then reads that
//! segment first, and records its corrupt frames. The layer above the store fetches replacements for them from other members.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::files::block_set::{BLOCK_BYTES, BlockSet};
use crate::worker::Callback;

/// A verification is valid for at least this time and at most twice as long. Pages that were used in this time are still in the
/// page cache, so the disk cannot have changed them.
const VERIFICATION_LIFETIME: Duration = Duration::from_secs(5);
/// The number of times that readers can report a segment as suspect without the scrub finding anything wrong in it. Further
/// reports are taken to have a cause other than a corrupt log.
const UNCONFIRMED_REPORTS_MAX: u32 = 3;

/// A frame of the log whose bytes on this disk are corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CorruptFrame {
    /// Physical offset at which the frame begins, or should begin.
    pub physical_offset: u64,
    /// The file, the position, and the defect that was found there.
    pub description: String,
}

/// Intact frames, fetched from another member, with which to overwrite the log from a corrupt frame on.
pub(crate) struct ReplacementFrames {
    pub(crate) physical_offset: u64,
    pub(crate) frames: Bytes,
    /// True if the other member knows that the frames are committed.
    pub(crate) are_committed: bool,
    /// Called with the result once the frames are written or refused.
    pub(crate) callback: Callback,
}

/// The verification and repair state of one log.
pub(crate) struct LogIntegrity {
    /// Everything from this physical offset on was verified recently: by an append, or during startup.
    verified_from: AtomicU64,
    /// The blocks that readers have verified recently, each of `block_bytes` bytes.
    verified_blocks: BlockSet,
    block_bytes: u64,
    /// Everything below this physical offset was known to be committed at startup, so other members have it.
    committed: AtomicU64,
    /// The log was durable below this physical offset when the store was opened. Reset to 0 when startup is finished, because
    /// uncommitted entries may be truncated from then on.
    durable: AtomicU64,
    /// True while any segment is suspect.
    has_suspects: AtomicBool,
    state: Mutex<State>,
    listeners: Mutex<Listeners>,
}

#[derive(Default)]
struct Listeners {
    /// Wakes the scrub, because there is work for it.
    wake_scrub: Option<Box<dyn Fn() + Send + Sync>>,
    /// Called when a new corrupt frame is found.
    on_corrupt_frame: Option<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct State {
    /// Keyed by the physical offset of a segment.
    suspect_segments: BTreeMap<u64, SuspectSegment>,
    /// The physical offsets of segments in which a frame was repaired, and whose later frames the scrub has yet to verify.
    unread_segments: BTreeSet<u64>,
    /// Maps the physical offset of each corrupt frame to the physical offset of its segment and a description of the defect.
    corrupt_frames: BTreeMap<u64, (u64, String)>,
    replacements: VecDeque<ReplacementFrames>,
    repaired: u64,
    /// The time at which `expire_verification` last expired old verifications, and the log's end at that time.
    last_expiry: (Duration, u64),
}

/// A segment in which readers have found corrupt bytes.
#[derive(Default)]
struct SuspectSegment {
    /// True until the scrub has read the segment.
    awaits_scrub: bool,
    /// The number of reports after which the scrub found nothing wrong.
    unconfirmed_reports: u32,
}

impl State {
    /// Returns true if the segment at the physical offset `segment` has a corrupt frame or is waiting to be verified by the
    /// scrub.
    fn is_suspect(&self, segment: u64) -> bool {
        self.suspect_segments.get(&segment).is_some_and(|suspect| suspect.awaits_scrub)
            || self.unread_segments.contains(&segment)
            || self.corrupt_frames.values().any(|(base, _)| *base == segment)
    }
}

impl std::fmt::Debug for LogIntegrity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogIntegrity")
            .field("corrupt_frames", &self.state.lock().corrupt_frames)
            .finish_non_exhaustive()
    }
}

impl LogIntegrity {
    pub(crate) fn new(segment_bytes: u64) -> Self {
        Self {
            verified_from: AtomicU64::new(0),
            verified_blocks: BlockSet::default(),
            block_bytes: BLOCK_BYTES.min(1 << segment_bytes.trailing_zeros()),
            committed: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            has_suspects: AtomicBool::new(false),
            state: Mutex::default(),
            listeners: Mutex::default(),
        }
    }

    /// Records that startup recovery has verified everything from this physical offset on.
    pub(crate) fn set_verified_from(&self, physical_offset: u64) {
        self.verified_from.store(physical_offset, Ordering::Release);
    }

    /// Sets the physical offsets up to which the log was committed and durable, as startup recovery has found them.
    pub(crate) fn set_recovered_positions(&self, committed: u64, durable: u64) {
        self.committed.store(committed, Ordering::Release);
        self.durable.store(durable, Ordering::Release);
    }

    /// Records that startup has finished: uncommitted entries may be truncated from now on.
    pub(crate) fn finish_start(&self) {
        self.durable.store(0, Ordering::Release);
    }

    /// Returns the physical offset below which the log was durable at startup, or 0 once startup has finished.
    pub(crate) fn durable_at_start(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Returns the physical offset below which the log was known to be committed at startup.
    pub(crate) fn committed_at_start(&self) -> u64 {
        self.committed.load(Ordering::Acquire)
    }

    /// Expires older verifications, so that readers verify those parts again. `now` is the monotonic time, and `end` the log's
    /// end.
    pub(crate) fn expire_verification(&self, now: Duration, end: u64) {
        let mut state = self.state.lock();
        let (at, before) = state.last_expiry;
        if now < at + VERIFICATION_LIFETIME {
            return;
        }
        state.last_expiry = (now, end);
        self.verified_from
            .store(before.min(end).max(self.verified_from.load(Ordering::Acquire)), Ordering::Release);
        self.verified_blocks.clear();
    }

    /// Returns the length of the blocks that are verified together. The length of a segment is a multiple of it.
    pub(crate) fn block_bytes(&self) -> u64 {
        self.block_bytes
    }

    /// Records that readers have verified the bytes from `start`, the start of a block, to `end`, the end of a block or of the
    /// log.
    pub(crate) fn add_verified(&self, start: u64, end: u64) {
        self.blocks(start, end).for_each(|block| self.verified_blocks.insert(block));
    }

    /// Returns the numbers of the blocks that overlap the physical offsets `start..end`.
    #[inline]
    fn blocks(&self, start: u64, end: u64) -> RangeInclusive<u64> {
        start / self.block_bytes..=(end - 1) / self.block_bytes
    }

    pub(crate) fn set_scrub_waker(&self, wake_scrub: Box<dyn Fn() + Send + Sync>) {
        self.listeners.lock().wake_scrub = Some(wake_scrub);
    }

    pub(crate) fn set_corruption_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.listeners.lock().on_corrupt_frame = Some(listener);
    }

    /// Returns whether the bytes from `start` to `end` were verified recently and their segment, which begins at the physical
    /// offset `segment`, is not suspect.
    pub(crate) fn is_verified(&self, segment: u64, start: u64, end: u64) -> bool {
        self.is_verified_without_lock(start, end)
            || self.was_verified(start, end) && !self.state.lock().is_suspect(segment)
    }

    /// The lock-free fast path of [`is_verified`](Self::is_verified). It returns `false` while any segment at all is suspect.
    #[inline]
    pub(crate) fn is_verified_without_lock(&self, start: u64, end: u64) -> bool {
        self.was_verified(start, end) && !self.has_suspects.load(Ordering::Acquire)
    }

    #[inline]
    fn was_verified(&self, start: u64, end: u64) -> bool {
        start >= self.verified_from.load(Ordering::Acquire)
            || self.blocks(start, end).all(|block| self.verified_blocks.contains(block))
    }

    /// Returns whether a listener is set that fetches replacements from other members.
    pub(crate) fn has_repairer(&self) -> bool {
        self.listeners.lock().on_corrupt_frame.is_some()
    }

    /// Reports a segment in which a reader has found corrupt bytes. The scrub then reads it.
    pub(crate) fn report_suspect(&self, segment: u64) {
        let mut state = self.state.lock();
        if state.is_suspect(segment) {
            return;
        }
        state.suspect_segments.entry(segment).or_default().awaits_scrub = true;
        self.has_suspects.store(true, Ordering::Release);
        drop(state);
        self.wake_scrub();
    }

    fn wake_scrub(&self) {
        if let Some(wake) = &self.listeners.lock().wake_scrub {
            wake();
        }
    }

    /// Returns a suspect segment that the scrub has to read, if there is one.
    pub(crate) fn next_suspect(&self) -> Option<u64> {
        let state = self.state.lock();
        let mut waiting = state.suspect_segments.iter().filter(|(_, suspect)| suspect.awaits_scrub);
        waiting.next().map(|(segment, _)| *segment)
    }

    /// Records that the scrub has read a segment and found no new corrupt frame. Returns `false` once the segment has been
    /// reported more than `UNCONFIRMED_REPORTS_MAX` times with that result.
    pub(crate) fn finish_segment_scrub(&self, segment: u64) -> bool {
        let mut state = self.state.lock();
        state.unread_segments.remove(&segment);
        let mut is_plausible = true;
        if let Some(suspect) = state.suspect_segments.get_mut(&segment)
            && std::mem::take(&mut suspect.awaits_scrub)
        {
            suspect.unconfirmed_reports += 1;
            is_plausible = suspect.unconfirmed_reports <= UNCONFIRMED_REPORTS_MAX;
        }
        self.update_has_suspects(&state);
        is_plausible
    }

    /// Records a corrupt frame that the scrub has found.
    pub(crate) fn report_corrupt_frame(&self, segment: u64, physical_offset: u64, what: String) {
        let mut state = self.state.lock();
        state.suspect_segments.remove(&segment);
        state.unread_segments.remove(&segment);
        let is_new = state.corrupt_frames.insert(physical_offset, (segment, what.clone())).is_none();
        self.update_has_suspects(&state);
        drop(state);
        if is_new {
            tracing::error!(
                event = "corrupt-data",
                physical_offset,
                "the log has a corrupt frame, which is repaired from another member: {what}"
            );
            if let Some(listener) = &self.listeners.lock().on_corrupt_frame {
                listener();
            }
        }
    }

    /// Records that a frame was repaired. Its segment stays suspect until the scrub has verified the frames after it and any
    /// other corrupt frames in it are repaired.
    pub(crate) fn mark_repaired(&self, physical_offset: u64) {
        let mut state = self.state.lock();
        if let Some((segment, _)) = state.corrupt_frames.remove(&physical_offset)
            && !state.is_suspect(segment)
        {
            state.unread_segments.insert(segment);
        }
        state.repaired += 1;
        self.update_has_suspects(&state);
    }

    fn update_has_suspects(&self, state: &State) {
        let has_suspects = !state.corrupt_frames.is_empty()
            || !state.unread_segments.is_empty()
            || state.suspect_segments.values().any(|suspect| suspect.awaits_scrub);
        self.has_suspects.store(has_suspects, Ordering::Release);
    }

    /// Returns all corrupt frames.
    pub(crate) fn corrupt_frames(&self) -> Vec<CorruptFrame> {
        let state = self.state.lock();
        let corrupt_frame = |(at, (_, what)): (&u64, &(u64, String))| CorruptFrame {
            physical_offset: *at,
            description: what.clone(),
        };
        state.corrupt_frames.iter().map(corrupt_frame).collect()
    }

    /// Forgets all findings about the log before `start`, its new first physical offset.
    pub(crate) fn forget_below(&self, start: u64) {
        let mut state = self.state.lock();
        state.suspect_segments = state.suspect_segments.split_off(&start);
        state.unread_segments = state.unread_segments.split_off(&start);
        state.corrupt_frames = state.corrupt_frames.split_off(&start);
        self.update_has_suspects(&state);
    }

    /// Returns the number of frames that were repaired since startup.
    pub(crate) fn repaired_count(&self) -> u64 {
        self.state.lock().repaired
    }

    /// Queues frames of another member, and wakes the scrub to write them.
    pub(crate) fn add_replacement(&self, replacement: ReplacementFrames) {
        self.state.lock().replacements.push_back(replacement);
        self.wake_scrub();
    }

    pub(crate) fn take_replacement(&self) -> Option<ReplacementFrames> {
        self.state.lock().replacements.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verified_blocks_expire_after_a_moment() {
        let (integrity, block) = (LogIntegrity::new(1 << 30), BLOCK_BYTES);
        integrity.set_verified_from(10 * block);
        let is_verified = |start: u64| integrity.is_verified(0, start, start + 100);
        assert!(is_verified(10 * block) && !is_verified(9 * block));
        integrity.add_verified(8 * block, 9 * block + 5);
        assert!(is_verified(9 * block) && is_verified(8 * block) && !is_verified(8 * block - 50));
        integrity.expire_verification(VERIFICATION_LIFETIME, 12 * block);
        assert!(is_verified(10 * block) && !is_verified(9 * block));
        integrity.expire_verification(VERIFICATION_LIFETIME, 20 * block);
        integrity.expire_verification(2 * VERIFICATION_LIFETIME, 20 * block);
        assert!(!is_verified(11 * block) && is_verified(12 * block));
        assert_eq!(LogIntegrity::new(3 * 4096).block_bytes(), 4096);
    }

    #[test]
    fn segment_with_repaired_frame_is_unverified_until_read() {
        let integrity = LogIntegrity::new(4096);
        integrity.report_corrupt_frame(1000, 1100, "corrupt".into());
        integrity.report_corrupt_frame(1000, 1200, "corrupt".into());
        integrity.mark_repaired(1100);
        assert!(!integrity.is_verified(1000, 1500, 1600));
        integrity.mark_repaired(1200);
        assert!(!integrity.is_verified(1000, 1500, 1600) && integrity.is_verified(0, 500, 600));
        assert!(integrity.corrupt_frames().is_empty() && integrity.next_suspect().is_none());
        assert!(integrity.finish_segment_scrub(1000));
        assert!(integrity.is_verified(1000, 1500, 1600) && integrity.is_verified_without_lock(1500, 1600));
    }
}
