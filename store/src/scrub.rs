//! The scrub: a background task that repeatedly verifies the whole log, a small step at a time, and repairs corrupt frames with
//! another member's bytes.
//!
//! Startup recovery reads only the part of the log after the last checkpoint, because a crash cannot damage anything older. But
//! the disk can, and no consumer might read those parts for a long time. So each round (one pass through the log) reads
//! everything that is committed, at a limited rate; the first round begins at startup. When a round finds a corrupt frame, it
//! continues at the start of the next segment. Readers also verify the frames that they read ([`crate::log::integrity`]); if one
//! finds a corrupt frame, the scrub reads that segment next.
//!
//! Frames from another member replace a corrupt one only if they fit into the checksum chain at both ends: they must continue the
//! preceding frame, and the following frame must continue them. That keeps *Invariant 3*, by which committed entries never
//! change: the same bytes are written again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Clock, Next, Step};

use crate::dispatch::reput::Reput;
use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::frame::{FRAME_HEADER_BYTES, decode_frame};
use crate::log::frame_reader::FrameReader;
use crate::log::integrity::ReplacementFrames;
use crate::log::recovery::{FrameCheck, FrameDefect};
use crate::log::segment::Segment;
use crate::worker::FailureReporter;

/// A step reads this many bytes of the log, rounded up to whole frames.
const STEP_BYTES: u64 = 1 << 20;
/// The shortest time between two steps of a round, across all logs of a process. It is 1/128 s, which with `STEP_BYTES` limits
/// the scrub to 128 MiB/s. Segments that readers have reported as corrupt are read without this limit.
const STEP_INTERVAL: Duration = Duration::from_micros(7_812);
/// The interval at which a round checks for new commits when it has caught up with the committed part but has not reached its
/// end.
const COMMIT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A round begins this long after the start of the previous one, or when that one has ended, whichever is later.
const ROUND_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);

/// Limits the rate at which all logs of a process are verified together. Clones share the limit.
#[derive(Clone, Debug, Default)]
pub struct ScrubThrottle {
    /// The earliest time at which one of the logs may be read again.
    next: Arc<Mutex<Duration>>,
}

impl ScrubThrottle {
    /// Charges one step to the shared rate limit, and returns the earliest time for the caller's next step.
    fn reserve_step(&self, now: Duration) -> Duration {
        let mut next = self.next.lock();
        *next = now.max(*next) + STEP_INTERVAL;
        *next
    }
}

/// The background task that verifies the log.
pub(crate) struct ScrubStep {
    log: Arc<CommitLog>,
    reput: Arc<Reput>,
    clock: Arc<dyn Clock>,
    throttle: ScrubThrottle,
    reader: FrameReader,
    round: Round,
    /// Parts of the log that are read before the round continues: segments that a reader reported as corrupt, and the rest of a
    /// segment after a repaired frame.
    urgent: VecDeque<(Arc<Segment>, FrameCheck)>,
    /// For each corrupt frame, by physical offset, the state of the [`FrameCheck`] just before it. Replacement frames are
    /// validated from that state.
    corrupt_frames: BTreeMap<u64, FrameCheck>,
    stop: Arc<AtomicBool>,
    on_failure: FailureReporter,
}

/// One pass through the log.
struct Round {
    frames: FrameCheck,
    /// The physical offset at which the round ends.
    end: u64,
    began: Duration,
    /// The earliest time of the next step.
    next: Duration,
}

/// The result of one call of [`read_frames`].
enum ReadOutcome {
    /// More frames are left before the end.
    Partial,
    /// The end is reached.
    Complete,
    /// A frame is corrupt.
    Corrupt(StoreError),
}

impl ScrubStep {
    /// Recovery has already read the log from `end` on, so the first round stops there.
    pub(crate) fn new(
        log: Arc<CommitLog>,
        reput: Arc<Reput>,
        (clock, throttle): (Arc<dyn Clock>, ScrubThrottle),
        end: u64,
        stop: Arc<AtomicBool>,
        on_failure: FailureReporter,
    ) -> Self {
        let (began, frames) = (clock.monotonic(), FrameCheck::following(log.prefix_end()));
        let round = Round { frames, end, began, next: began };
        let reader = FrameReader::default();
        let (urgent, corrupt_frames) = (VecDeque::new(), BTreeMap::new());
        Self { log, reput, clock, throttle, reader, round, urgent, corrupt_frames, stop, on_failure }
    }

    /// Does the most urgent piece of work: a repair, else reading a suspect segment, else the next part of the round.
    fn advance(&mut self) -> Result<Next, StoreError> {
        if let Some(replacement) = self.log.integrity.take_replacement() {
            let ReplacementFrames { physical_offset, frames, are_committed, callback } = replacement;
            let (result, failed) = match self.repair(physical_offset, &frames, are_committed) {
                // The frames do not fit, or the write failed. The repair can be tried again, and the node does not stop.
                Err(e @ (StoreError::Illegal(_) | StoreError::Io { doing: "write", .. })) => (Err(e), None),
                Err(e) => (Err(StoreError::Stopped(e.to_string())), Some(e)),
                Ok(()) => (Ok(()), None),
            };
            callback(result);
            return failed.map_or(Ok(Next::Again), Err);
        }
        if self.urgent.is_empty()
            && let Some(segment) = self.log.integrity.next_suspect()
        {
            self.urgent.push_back((self.log.segments.segment_at(segment)?, FrameCheck::starting_at(segment)));
        }
        match self.urgent.pop_front() {
            Some((segment, frames)) => self.read_urgent(segment, frames),
            None => self.continue_round(),
        }
    }

    /// Verifies the next part of a segment from `urgent`, and requeues the segment if it is not finished.
    fn read_urgent(&mut self, segment: Arc<Segment>, mut frames: FrameCheck) -> Result<Next, StoreError> {
        let committed = self.reput.repairable_end();
        match read_frames(&self.log, &mut self.reader, &mut frames, segment.end().min(committed))? {
            ReadOutcome::Partial => self.urgent.push_front((segment, frames)),
            ReadOutcome::Complete if !self.log.integrity.finish_segment_scrub(segment.base) => {
                let what = "readers report it as corrupt again and again, but all its checksums are right";
                return Err(segment.corruption_error(segment.base, what.to_owned()));
            }
            ReadOutcome::Complete => {}
            ReadOutcome::Corrupt(what) => self.add_corrupt_frame(&segment, frames, &what),
        }
        Ok(Next::Again)
    }

    /// Verifies the next frames of the current pass over the log, if they are committed and the throttle allows it.
    fn continue_round(&mut self) -> Result<Next, StoreError> {
        let now = self.clock.monotonic();
        let round = &mut self.round;
        if round.frames.at >= round.end {
            return Ok(self.begin_next_round(now));
        }
        if now < round.next {
            return Ok(Next::WaitFor(round.next - now));
        }
        let committed = round.end.min(self.reput.repairable_end());
        if round.frames.at >= committed {
            return Ok(Next::WaitFor(COMMIT_POLL_INTERVAL));
        }
        let read = read_frames(&self.log, &mut self.reader, &mut round.frames, committed)?;
        round.next = self.throttle.reserve_step(now);
        if let ReadOutcome::Corrupt(what) = read {
            let segment = self.log.segments.segment_at(round.frames.at)?;
            let corrupt = std::mem::replace(&mut round.frames, FrameCheck::starting_at(segment.end()));
            self.add_corrupt_frame(&segment, corrupt, &what);
        }
        Ok(Next::Again)
    }

    /// Begins the next round if it is due, and returns the time until then if it is not.
    fn begin_next_round(&mut self, now: Duration) -> Next {
        let round = &mut self.round;
        let due = round.began + ROUND_INTERVAL;
        if now < due {
            return Next::WaitFor(due - now);
        }
        (round.began, round.next) = (now, now);
        (round.frames, round.end) =
            (FrameCheck::following(self.log.prefix_end()), self.reput.repairable_end());
        Next::Again
    }

    /// Forgets everything below `start`, the new first offset of the log.
    fn skip_removed(&mut self, start: u64) {
        if self.round.frames.at < start {
            self.round.frames = FrameCheck::following(self.log.prefix_end());
        }
        self.urgent.retain(|(segment, _)| segment.base >= start);
        self.corrupt_frames = self.corrupt_frames.split_off(&start);
    }

    fn add_corrupt_frame(&mut self, segment: &Segment, frames: FrameCheck, what: &StoreError) {
        let at = frames.at;
        self.corrupt_frames.insert(at, frames);
        self.log.integrity.report_corrupt_frame(segment.base, at, what.to_string());
    }

    /// Replaces the corrupt frame at `corrupt_offset`, and as many frames after it as needed, with another member's frames.
    /// `are_committed` means that the other member knows them to be committed. Committed frames are written even if they do not
    /// cover all the damage; the first frame after them is then recorded as corrupt.
    ///
    /// # Errors
    /// [`StoreError::Illegal`] if the frames do not fit into the checksum chain. After that error or a failed write, the repair
    /// can be tried again. Any other error stops the node.
    fn repair(
        &mut self,
        corrupt_offset: u64,
        mut replacement: &[u8],
        are_committed: bool,
    ) -> Result<(), StoreError> {
        let Some(mut frames) = self.corrupt_frames.get(&corrupt_offset).cloned() else { return Ok(()) };
        // If this entry is not known to be committed here, other members may have a different one in its place.
        let are_committed = are_committed && corrupt_offset < self.reput.known_committed_end();
        let segment = self.log.segments.segment_at(corrupt_offset)?;
        let mismatch = |what: String| {
            StoreError::Illegal(format!(
                "another member's frames do not fit at physical offset {corrupt_offset}: {what}"
            ))
        };
        let mut fitting = Vec::new();
        let is_continued = loop {
            let is_continued = self.is_continued(&segment, &frames, are_committed);
            if is_continued || replacement.is_empty() {
                break is_continued;
            }
            let (at, mut behind) = (frames.at, frames.clone());
            let left = (segment.end() - at) as usize;
            let (header, checksum) =
                behind.check_next(replacement, left).map_err(|defect| mismatch(defect.into_description()))?;
            let (frame, rest) = replacement.split_at(header.frame_len());
            if are_committed {
                self.check_continues(&segment, &behind, checksum)?;
            }
            fitting.push((at, frame));
            (frames, replacement) = (behind, rest);
        };
        if !is_continued && !are_committed {
            return Err(mismatch("the next frame here does not follow the received frames".to_owned()));
        }
        for (at, frame) in fitting {
            let written = segment.file.write_at(at - segment.base, frame);
            written.map_err(StoreError::io("write", segment.file.path()))?;
        }
        self.finish_repair(segment, corrupt_offset, frames, is_continued)
    }

    /// True if the local log validly continues from the position that `frames` has reached, so that no more frames need
    /// replacing. With `are_committed`, reaching the end of the segment or of the repairable part of the log is enough.
    fn is_continued(&mut self, segment: &Segment, frames: &FrameCheck, are_committed: bool) -> bool {
        let left = (segment.end() - frames.at) as usize;
        if are_committed && (left < FRAME_HEADER_BYTES || frames.at >= self.reput.repairable_end()) {
            return true;
        }
        let tail = self.log.tail().tail;
        if frames.at == tail.end {
            return frames.follows(tail.chain);
        }
        self.reader.discard_buffer();
        left >= FRAME_HEADER_BYTES
            && self
                .reader
                .read_frame(segment, frames.at)
                .is_ok_and(|own| frames.clone().check_next(own, left).is_ok())
    }

    /// Returns an error if the local frame at `frames.at` is intact but is not chained to `checksum`, the header checksum of the
    /// replacement before it. Both frames are committed, so that would mean that the two members' logs have diverged.
    fn check_continues(
        &mut self,
        segment: &Segment,
        frames: &FrameCheck,
        checksum: u32,
    ) -> Result<(), StoreError> {
        let at = frames.at;
        if (segment.end() - at) < FRAME_HEADER_BYTES as u64 || at >= self.reput.repairable_end() {
            return Ok(());
        }
        let Ok(own) = self.reader.read_frame(segment, at) else { return Ok(()) };
        match decode_frame(own) {
            Ok((header, ..)) if header.physical_offset == at && header.chain != checksum => {
                Err(StoreError::Divergence(format!(
                    "another member's frame before physical offset {at} has checksum {checksum:08x}, but \
                     the frame there expects the previous checksum {:08x}",
                    header.chain
                )))
            }
            _ => Ok(()),
        }
    }

    /// Syncs the replaced frames, which end at `frames.at`. If the local log continues from there (`is_continued`), the rest of
    /// the segment is queued for verification; otherwise the next frame is recorded as corrupt.
    fn finish_repair(
        &mut self,
        segment: Arc<Segment>,
        corrupt_offset: u64,
        frames: FrameCheck,
        is_continued: bool,
    ) -> Result<(), StoreError> {
        if frames.at == corrupt_offset && !is_continued {
            return Err(StoreError::Illegal(format!(
                "another member sent no frames for physical offset {corrupt_offset}"
            )));
        }
        segment.file.sync().map_err(StoreError::io("sync", segment.file.path()))?;
        self.reader.discard_buffer();
        self.corrupt_frames.remove(&corrupt_offset);
        if is_continued {
            tracing::info!(
                physical_offset = corrupt_offset,
                until = frames.at,
                "corrupt frames were repaired with copies from another member"
            );
            self.urgent.push_front((segment, frames));
        } else {
            let what =
                segment.corruption_error(frames.at, "this frame is corrupt, like the one before it".into());
            self.add_corrupt_frame(&segment, frames, &what);
        }
        self.log.integrity.mark_repaired(corrupt_offset);
        Ok(())
    }
}

/// Verifies about [`STEP_BYTES`] bytes of frames from `frames.at` on, stopping early at `end` or at a corrupt frame.
///
/// # Errors
/// A frame has the right checksum, but cannot follow the one before it.
fn read_frames(
    log: &CommitLog,
    reader: &mut FrameReader,
    frames: &mut FrameCheck,
    end: u64,
) -> Result<ReadOutcome, StoreError> {
    let step_end = end.min(frames.at + STEP_BYTES);
    while frames.at < step_end {
        let segment = log.segments.segment_at(frames.at)?;
        let (at, left) = (frames.at, (segment.end() - frames.at) as usize);
        if left < FRAME_HEADER_BYTES {
            frames.at = segment.end();
            continue;
        }
        let checked = reader.read_frame(&segment, at).map(|bytes| frames.check_next(bytes, left));
        match checked {
            Ok(Ok(_)) => {}
            // The failure may come from bytes that were buffered before the frame was written, so retry with a fresh read.
            _ if reader.discard_buffer() => {}
            Ok(Err(FrameDefect::Torn(what))) => {
                return Ok(ReadOutcome::Corrupt(segment.corruption_error(at, what)));
            }
            Ok(Err(FrameDefect::Invalid(what))) => return Err(segment.corruption_error(at, what)),
            Err(e) => return Ok(ReadOutcome::Corrupt(e)),
        }
    }
    Ok(if frames.at >= end { ReadOutcome::Complete } else { ReadOutcome::Partial })
}

impl Step for ScrubStep {
    fn step(&mut self) -> Next {
        if self.stop.load(Ordering::Relaxed) {
            while let Some(ReplacementFrames { callback, .. }) = self.log.integrity.take_replacement() {
                callback(Err(StoreError::Stopped("it was closed".into())));
            }
            return Next::End;
        }
        let start = self.log.prefix_end().tail.end;
        self.skip_removed(start);
        self.advance().unwrap_or_else(|e| {
            if self.log.prefix_end().tail.end > start {
                // Old segments were removed during this step, which may have caused the error, so try again.
                return Next::Again;
            }
            tracing::error!(
                event = "corrupt-data",
                "the log is corrupt and cannot be repaired, so the node stops: {e}"
            );
            (self.on_failure)("check of the log", &e);
            Next::End
        })
    }
}
