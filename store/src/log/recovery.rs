//! Opens a CommitLog after a clean stop or a crash at any moment.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index. The *watermarks* record how far the
//! log is durable and committed.
//!
//! Frames are read from the last checkpoint of the views on, or from the newest snapshot if there is no checkpoint. The scrub
//! task verifies the rest in the background ([`crate::scrub`]).
//!
//! *Entries that were durable are kept.* If a frame among them is corrupt, recovery skips it and keeps the frames after it
//! ([`crate::log::resync`]); the scrub repairs it from another member. If no member has the entry, the next startup truncates the
//! log there ([`CorruptionPolicy::RepairCommitted`]). Beyond the durable watermark, the first corrupt frame ends the log, and
//! everything from there on is erased. A filler (padding at the end of a segment) without an entry after it is erased too,
//! because the next entry may fit into its place. If a frame has valid checksums but impossible content, such as a skipped index,
//! recovery fails before it changes anything.
//!
//! The watermark can lag behind, so erased frames might have been acknowledged. A torn write never was. Disks write sectors
//! atomically, so a torn frame is recognized by a sector that still holds zeros or its old bytes
//! ([`crate::log::recycled_segments`]). Two other cases are not safe. A frame that has all its sectors but fails its checksum was
//! written completely and corrupted later. And intact frames after a torn one are ambiguous: a power loss can persist any subset
//! of a write's pages, but the disk might also have damaged a durable frame. In both cases the last lost entry is recorded before
//! anything is erased ([`Watermarks::possible_loss`]), and the entries have to come back from other members.

use std::path::Path;
use std::sync::Arc;

use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::frame::{FRAME_HEADER_BYTES, FrameHeader, FrameKind, decode_frame, resembles_frame};
use crate::log::frame_index::{EntryPosition, EntryPositionHints};
use crate::log::frame_reader::{FrameReader, header_at};
use crate::log::recycled_segments::SECTOR;
use crate::log::resync::{find_resync_point, last_intact_entry};
use crate::log::segment::{Segment, Segments};
use crate::log::watermarks::{EntryId, LogEnd, Tail, Watermarks, WatermarksFile};
use raftmq_message::record;
use raftmq_world::{Disk, Mutation, data_end};

/// The state that earlier runs recorded about a log.
pub(crate) struct RecoveryInput<'a> {
    /// The last entry before the newest checkpoint, with the positions of some entries.
    pub(crate) checkpoint: Option<(LogEnd, EntryPositionHints)>,
    /// The watermarks of the last run, which recovery corrects.
    pub(crate) watermarks: &'a mut Watermarks,
    pub(crate) watermarks_file: &'a mut WatermarksFile,
}

/// Decides what recovery does with corrupt entries that were durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionPolicy {
    /// The entries are repaired with copies from other members.
    Repair,
    /// Committed entries are repaired with copies from other members, but the log is truncated before a corrupt uncommitted
    /// entry. Used once it is known that no other member has that entry.
    RepairCommitted,
    /// Startup fails with an error that names the file and the position. Used if there is no other member to repair from.
    Refuse,
    /// The log is truncated before the first corrupt entry. Used when an operator has accepted the loss of all entries from there
    /// on.
    Truncate,
}

pub(crate) struct RecoveredLog {
    pub(crate) log: CommitLog,
    /// Recovery has verified the frames from this physical offset on.
    pub(crate) read_from: u64,
}

/// Opens the log in `dir`. `prefix_end` describes the removed part before the first segment.
pub(crate) fn open_log(
    disk: Arc<dyn Disk>,
    dir: &Path,
    segment_bytes: u64,
    prefix_end: LogEnd,
    RecoveryInput { checkpoint, watermarks, watermarks_file }: RecoveryInput<'_>,
    policy: CorruptionPolicy,
) -> Result<RecoveredLog, StoreError> {
    if watermarks.flushed.tail.end == 0 {
        watermarks.flushed.tail.chain = prefix_end.tail.chain;
    }
    let log = CommitLog::new(Segments::open(disk, dir, segment_bytes, prefix_end.tail.end)?, prefix_end);
    let durable = watermarks.flushed.tail;
    // A checkpoint is never ahead of the durable log, but the disk may have lost the newest watermarks.
    let checkpoint = checkpoint.filter(|(checkpoint, _)| checkpoint.tail.end <= durable.end);
    let (start, hints) = checkpoint.unwrap_or_else(|| (prefix_end, EntryPositionHints::empty()));
    add_entry_hints(&log, start.tail, &hints)?;
    // A dispatched entry is committed, even if the watermarks record an earlier one.
    let committed = start.tail.last.max(watermarks.committed);
    let LogScan { tail, torn, frames, committed_end, .. } =
        LogScan::run(&log, start, durable, (committed, policy))?;
    log.integrity.set_verified_from(start.tail.end);
    log.integrity.set_recovered_positions(committed_end, durable.end.min(tail.end));
    log.set_recovered(tail, frames.newest_ms);
    let has_lost = tail.end < durable.end;
    if has_lost && policy == CorruptionPolicy::Refuse {
        return Err(lost_entries_error(&log, frames.at, torn, durable.end));
    }
    if !watermarks.clean || has_lost || torn.is_some() || frames.at > tail.end {
        let corrupt_entry = if torn.is_some() { find_corrupt_entry(&log, &frames)? } else { None };
        let lost_entry = last_intact_entry_behind(&log, tail.end)?
            .max(durable.last.filter(|_| has_lost))
            .max(corrupt_entry);
        if let Some(lost_entry) = lost_entry {
            tracing::warn!(
                event = "corrupt-data",
                physical_offset = tail.end,
                "the log is corrupt here and has lost entries up to {lost_entry:?}, which this member may \
                 have acknowledged"
            );
            watermarks.possible_loss =
                watermarks.possible_loss.max(Some(lost_entry)).filter(|entry| Some(*entry) > tail.last);
            if has_lost {
                watermarks.flushed = LogEnd { tail, last_ms: frames.newest_ms };
            }
            watermarks_file.write_durably(Watermarks { clean: false, ..*watermarks })?;
        }
        erase_behind(&log, tail.end, torn)?;
        rewrite(&log, durable.end, tail.end)?;
    }
    log.segments.resume_at(tail.end)?;
    log.zero_ahead.zero_margin(&log.segments, log.end())?;
    Ok(RecoveredLog { log, read_from: start.tail.end })
}

/// Returns the error for a log that ends before its durable end.
fn lost_entries_error(log: &CommitLog, at: u64, torn: Option<String>, durable: u64) -> StoreError {
    let what =
        torn.unwrap_or_else(|| format!("the log ends here, but was durable up to physical offset {durable}"));
    match log.segments.segment_at(at) {
        Ok(segment) => segment.corruption_error(at, what),
        Err(_) => missing_segment_error(log, at, what),
    }
}

fn missing_segment_error(log: &CommitLog, at: u64, what: String) -> StoreError {
    StoreError::Corrupt { path: log.segments.dir().to_owned(), position: 0, physical_offset: at, what }
}

/// The reason why a frame failed a [`FrameCheck`].
pub(crate) enum FrameDefect {
    /// The frame is damaged or does not belong at this position, which a write torn by a crash could explain.
    Torn(String),
    /// The frame is intact, but is not a valid successor of the previous one. A crash cannot cause this.
    Invalid(String),
}

impl FrameDefect {
    pub(crate) fn into_description(self) -> String {
        match self {
            Self::Torn(what) | Self::Invalid(what) => what,
        }
    }
}

/// Verifies that each frame validly continues the previous one: checksums, index and term, the physical offsets of the frame and
/// its records, and non-decreasing store timestamps (*invariants 1, 2 and 6*).
#[derive(Clone)]
pub(crate) struct FrameCheck {
    /// Physical offset of the next frame.
    pub(crate) at: u64,
    /// The header checksum of the previous frame, if it is known. The next frame must have it in its `chain` field.
    chain: Option<u32>,
    /// The last entry that was checked.
    last: Option<EntryId>,
    /// The store timestamp of the last message, in ms.
    newest_ms: i64,
    /// Length of the filler directly before the next frame, or 0.
    filler_bytes: usize,
}

impl FrameCheck {
    pub(crate) fn new(at: u64, chain: u32) -> Self {
        Self { at, chain: Some(chain), last: None, newest_ms: 0, filler_bytes: 0 }
    }

    /// Starts at a frame whose predecessor is unknown.
    pub(crate) fn starting_at(at: u64) -> Self {
        Self { at, chain: None, last: None, newest_ms: 0, filler_bytes: 0 }
    }

    /// Starts at the end of a part of the log that is already verified.
    pub(crate) fn following(LogEnd { tail, last_ms }: LogEnd) -> Self {
        Self { last: tail.last, newest_ms: last_ms, ..Self::new(tail.end, tail.chain) }
    }

    /// Returns whether the previous frame has this header checksum.
    pub(crate) fn follows(&self, checksum: u32) -> bool {
        self.chain == Some(checksum)
    }

    /// Checks the frame at the start of `bytes`, advances past it, and returns its header and header checksum. `left` is the
    /// number of bytes from the frame's start to the segment's end; `bytes` may be shorter than that.
    pub(crate) fn check_next(
        &mut self,
        bytes: &[u8],
        left: usize,
    ) -> Result<(FrameHeader, u32), FrameDefect> {
        let (header, checksum, payload) =
            decode_frame(bytes).map_err(|e| FrameDefect::Torn(e.to_string()))?;
        if header.physical_offset != self.at {
            let at = header.physical_offset;
            return Err(FrameDefect::Torn(format!(
                "a frame has the wrong physical offset {at} in its header"
            )));
        }
        if let Some(expected) = self.chain.filter(|chain| *chain != header.chain) {
            let found = header.chain;
            return Err(FrameDefect::Torn(format!(
                "a frame expects to be behind checksum {found:08x}, but the frame before it has \
                 {expected:08x}"
            )));
        }
        let len = header.frame_len();
        if header.kind != FrameKind::Filler {
            self.check_entry(&header, payload).map_err(FrameDefect::Invalid)?;
            if len <= self.filler_bytes {
                let filled = self.filler_bytes;
                return Err(FrameDefect::Invalid(format!(
                    "a frame of {len} bytes follows a filler of {filled} bytes, although the frame would \
                     have fitted there"
                )));
            }
            self.last = Some(EntryId { term: header.term, index: header.index });
            self.filler_bytes = 0;
        } else if len != left {
            return Err(FrameDefect::Invalid(format!(
                "a filler of {len} bytes does not match the {left} bytes that are left in the segment"
            )));
        } else {
            self.filler_bytes = len;
        }
        self.chain = Some(checksum);
        self.at = header.end();
        Ok((header, checksum))
    }

    fn check_entry(&mut self, header: &FrameHeader, payload: &[u8]) -> Result<(), String> {
        let FrameHeader { term, index, .. } = *header;
        if self.last.is_some_and(|l| l.index.checked_add(1) != Some(index) || term < l.term) {
            return Err(format!(
                "entry {index} of term {term} does not follow the previous entry, {:?}",
                self.last
            ));
        }
        let mut records = 0;
        if header.kind == FrameKind::Messages {
            let mut at = header.physical_offset + header.records_at() as u64;
            for record in raftmq_message::RecordIter::new(&payload[header.command_len as usize..]) {
                let record = record.map_err(|e| e.to_string())?;
                let (claimed_offset, stored_ms) =
                    (record.physical_offset() as u64, record.store_timestamp_ms());
                if claimed_offset != at {
                    return Err(format!(
                        "a record at physical offset {at} claims to be at physical offset {claimed_offset}"
                    ));
                }
                if stored_ms < self.newest_ms {
                    let newest_ms = self.newest_ms;
                    return Err(format!(
                        "a record at physical offset {at} has store timestamp {stored_ms}, which is \
                         earlier than the previous timestamp {newest_ms}"
                    ));
                }
                self.newest_ms = stored_ms;
                at += record.total_size() as u64;
                records += 1;
            }
        }
        if records != header.records {
            return Err(format!("the frame has {records} records, but its header says {}", header.records));
        }
        Ok(())
    }
}

/// Reads the frames of a log in order, and finds the log's end.
struct LogScan<'a> {
    log: &'a CommitLog,
    /// The last entry that was read, with its position and checksum.
    tail: Tail,
    /// Verifies the next frame, which follows `tail` or the filler after `tail`.
    frames: FrameCheck,
    reader: FrameReader,
    /// The end of the durable log according to the watermarks. A log that reaches this position must have exactly this entry
    /// there.
    durable: Tail,
    policy: CorruptionPolicy,
    /// The last entry known to be committed.
    committed: Option<EntryId>,
    /// Everything before this physical offset is committed.
    committed_end: u64,
    /// A description of the damaged frame at which the scan ended; `None` if the log ends cleanly, with unwritten space.
    torn: Option<String>,
}

impl<'a> LogScan<'a> {
    /// Scans the log from `start` to its end, and returns the finished scan.
    fn run(
        log: &'a CommitLog,
        start: LogEnd,
        durable: Tail,
        (committed, policy): (Option<EntryId>, CorruptionPolicy),
    ) -> Result<Self, StoreError> {
        let (frames, reader, committed_end) =
            (FrameCheck::following(start), FrameReader::default(), start.tail.end);
        let tail = start.tail;
        let mut scan =
            Self { log, tail, frames, reader, durable, policy, committed, committed_end, torn: None };
        while scan.step()? {}
        Ok(scan)
    }

    /// Reads one frame. Returns `false` at the log's end.
    fn step(&mut self) -> Result<bool, StoreError> {
        let at = self.frames.at;
        let Ok(segment) = self.log.segments.segment_at(at) else { return Ok(false) };
        let left = (segment.end() - at) as usize;
        if left < FRAME_HEADER_BYTES {
            self.frames.at = segment.end();
            return Ok(true);
        }
        let bytes = match self.reader.read_frame(&segment, at) {
            Ok(bytes) => bytes,
            Err(e) => return if self.skip_corruption(&e)? { Ok(true) } else { Err(e) },
        };
        if bytes[..FRAME_HEADER_BYTES].iter().all(|b| *b == 0) {
            return self.skip_corruption(&"there are zeros instead of a frame");
        }
        match self.frames.check_next(bytes, left) {
            Ok((header, checksum)) => {
                if header.kind != FrameKind::Filler {
                    let id = EntryId { term: header.term, index: header.index };
                    let tail = Tail { last: Some(id), at, chain: checksum, end: header.end() };
                    if at < self.durable.end
                        && tail.end >= self.durable.end
                        && !tail.matches_watermark(&self.durable)
                    {
                        let recorded = self.durable;
                        return Err(segment.corruption_error(
                            at,
                            format!("the log has {tail:?} here, but the watermarks record {recorded:?}"),
                        ));
                    }
                    self.tail = tail;
                    self.log.frames.write().push(id, header.physical_offset);
                    if self.is_committed(id.index) {
                        self.committed_end = tail.end;
                    }
                }
                Ok(true)
            }
            Err(FrameDefect::Torn(what)) => {
                Ok(self.skip_corruption(&what)? || self.end_log_at(&segment, what)?)
            }
            Err(FrameDefect::Invalid(what)) => Err(segment.corruption_error(at, what)),
        }
    }

    /// Ends the scan at a frame that failed its check. Records `what` in `torn`, unless the bytes are merely the old content of a
    /// recycled file. Always returns `false`, as `step` does at the log's end.
    fn end_log_at(&mut self, segment: &Arc<Segment>, what: String) -> Result<bool, StoreError> {
        let (segment, at) = (self.log.segments.mask_old_sectors(segment), self.frames.at);
        let mut header = [0; FRAME_HEADER_BYTES];
        let read = segment.file.read_at(at - segment.base, &mut header);
        read.map_err(StoreError::io_at("read", segment.file.path(), at - segment.base))?;
        self.torn = (header != [0; FRAME_HEADER_BYTES]).then_some(what);
        Ok(false)
    }

    fn is_committed(&self, index: u64) -> bool {
        self.committed.is_some_and(|committed| index <= committed.index)
    }

    /// Returns whether the policy allows repairing the entry with this index from another member.
    fn may_be_repaired(&self, index: u64) -> bool {
        match self.policy {
            CorruptionPolicy::Repair => true,
            CorruptionPolicy::RepairCommitted => self.is_committed(index),
            CorruptionPolicy::Refuse | CorruptionPolicy::Truncate => false,
        }
    }

    /// Skips to the next intact frame if the corrupt ones were durable and the policy allows their repair, and reports their
    /// segments to the scrub. Returns whether it skipped them.
    fn skip_corruption(&mut self, what: &dyn std::fmt::Display) -> Result<bool, StoreError> {
        let (at, next) = (self.frames.at, self.tail.last.map_or(0, |last| last.index + 1));
        if at >= self.durable.end || !self.may_be_repaired(next) || Mutation::EndLogAtCorruption.is_on() {
            return Ok(false);
        }
        let before = Tail { chain: self.frames.chain.unwrap_or(self.tail.chain), ..self.tail };
        let resync = find_resync_point(self.log, at, &before, &self.durable)?;
        let Some(last) = resync.tail.last.filter(|last| self.may_be_repaired(last.index)) else {
            return Ok(false);
        };
        tracing::warn!(
            event = "corrupt-data",
            physical_offset = at,
            until = resync.tail.end,
            "the log is corrupt here, and is repaired from another member: {what}"
        );
        let mut frames = self.log.frames.write();
        (next..=last.index).for_each(|index| frames.push(EntryId { term: last.term, index }, at));
        if !resync.knows_terms {
            frames.forget_terms();
        }
        drop(frames);
        let segments = self.log.segments.list();
        let corrupt = segments.iter().filter(|segment| segment.end() > at && segment.base < resync.tail.end);
        corrupt.for_each(|segment| self.log.integrity.report_suspect(segment.base));
        self.frames = FrameCheck {
            newest_ms: self.frames.newest_ms,
            last: resync.tail.last,
            ..FrameCheck::new(resync.tail.end, resync.tail.chain)
        };
        self.tail = resync.tail;
        if self.is_committed(last.index) {
            self.committed_end = resync.tail.end;
        }
        Ok(true)
    }
}

/// Seeds the frame index for the part of the log before the checkpoint, which recovery does not scan. It adds the first entry of
/// each segment, the positions that the checkpoint recorded, and the last entry before the checkpoint.
fn add_entry_hints(
    log: &CommitLog,
    Tail { last, at, end, .. }: Tail,
    hints: &EntryPositionHints,
) -> Result<(), StoreError> {
    let Some(last) = last.filter(|_| end > log.start()) else { return Ok(()) };
    if end > log.segments.end() {
        let what =
            format!("the log ends at physical offset {}, but was durable up to {end}", log.segments.end());
        return Err(missing_segment_error(log, at, what));
    }
    for segment in log.segments.list().iter().filter(|segment| segment.base < end) {
        add_segment_hint(log, segment)?;
    }
    // The log's start may have moved since the checkpoint.
    let is_in_log = |point: &EntryPosition| point.physical_offset >= log.start();
    let entries = hints.entries.iter().copied().filter(is_in_log).collect();
    let hints = EntryPositionHints { terms: hints.terms.clone(), entries };
    log.frames.write().restore(EntryPosition { index: last.index, physical_offset: at }, &hints);
    Ok(())
}

/// Adds a segment's first entry to the frame index. A corrupt header there is not an error, because the scrub finds it later.
fn add_segment_hint(log: &CommitLog, segment: &Segment) -> Result<(), StoreError> {
    let header = header_at(segment, segment.base)?;
    // Even if its header is corrupt, the index of the log's first entry is known: it follows the last removed entry.
    let before = log.prefix_end().tail;
    let first = before.last.map_or(0, |last| last.index + 1);
    let index = header.map(|header| header.index).or((segment.base == before.end).then_some(first));
    if let Some(index) = index {
        log.frames.write().insert_sparse(EntryPosition { index, physical_offset: segment.base });
    }
    Ok(())
}

/// Examines the damaged frame at `frames.at`. Returns its entry id if it may have been written completely and corrupted later,
/// and `None` if it is a torn write.
fn find_corrupt_entry(log: &CommitLog, frames: &FrameCheck) -> Result<Option<EntryId>, StoreError> {
    let segment = log.segments.mask_old_sectors(&log.segments.segment_at(frames.at)?);
    let header = header_at(&segment, frames.at)?;
    let len = header.as_ref().map_or(FRAME_HEADER_BYTES, FrameHeader::frame_len);
    let mut reader = FrameReader::default();
    let bytes = reader.read_frame(&segment, frames.at)?;
    let frame = &bytes[..len.min(bytes.len())];
    if !resembles_frame(frame, frames.at, frames.chain) || lacks_sector(frame, frames.at, header.as_ref()) {
        return Ok(None);
    }
    let next =
        frames.last.map_or(EntryId { term: 0, index: 0 }, |last| EntryId { index: last.index + 1, ..last });
    Ok(Some(header.map_or(next, |FrameHeader { term, index, .. }| EntryId { term, index })))
}

/// Returns whether a sector of the frame is all zeros, and so was never written. Sectors in the middle of a message are not
/// examined, because a body can legitimately contain zeros.
fn lacks_sector(frame: &[u8], physical_offset: u64, header: Option<&FrameHeader>) -> bool {
    /// The position, within a record, of the lowest byte of its physical offset field. The sector that holds this byte is a
    /// reliable sign of a write: it is never all zeros, and it differs from any old record's sector in a recycled file.
    const DISTINCT_BYTE_AT: usize = record::PHYSICAL_OFFSET_AT + 7;
    let lacks = |at: usize| {
        let sector = (physical_offset + at as u64) / SECTOR * SECTOR;
        let start = sector.saturating_sub(physical_offset) as usize;
        let end = ((sector + SECTOR - physical_offset) as usize).min(frame.len());
        frame[start..end].iter().all(|b| *b == 0)
    };
    let messages = header.filter(|header| header.kind == FrameKind::Messages);
    let mut at = messages.map_or(frame.len(), FrameHeader::records_at);
    if (0..at).step_by(SECTOR as usize).any(lacks) || lacks(at - 1) || lacks(frame.len() - 1) {
        return true;
    }
    while at + DISTINCT_BYTE_AT < frame.len() {
        if lacks(at + DISTINCT_BYTE_AT) {
            return true;
        }
        let Ok(size) = record::record_total_size(&frame[at..]) else { return false };
        at += size;
    }
    false
}

/// Returns the last entry past the log's end whose frame is intact.
fn last_intact_entry_behind(log: &CommitLog, end: u64) -> Result<Option<EntryId>, StoreError> {
    let mut last_intact = None;
    for segment in log.segments.list().iter().filter(|segment| segment.end() > end) {
        let from = end.max(segment.base) - segment.base;
        last_intact =
            last_intact.max(last_intact_entry(segment, &log.segments.mask_old_sectors(segment), from)?);
    }
    Ok(last_intact)
}

/// Erases the bytes past the log's end, so that no later startup reads them as entries.
fn erase_behind(log: &CommitLog, end: u64, torn: Option<String>) -> Result<(), StoreError> {
    // Segments past the end are created again when they are needed.
    log.segments.remove_from(log.segments.end_of(end))?;
    let Ok(segment) = log.segments.segment_at(end) else { return Ok(()) };
    let segment = log.segments.mask_old_sectors(&segment);
    let dirty =
        data_end(&*segment.file, end - segment.base).map_err(StoreError::io("read", segment.file.path()))?;
    let Some(dirty_end) = dirty else { return Ok(()) };
    tracing::warn!(
        file = %segment.file.path().display(),
        physical_offset = end,
        "erasing the torn end of the log: {}",
        torn.unwrap_or_else(|| "bytes of an unfinished write".into())
    );
    log.erase(end, segment.base + dirty_end)
}

/// Rewrites the part of the log that may not be durable, with its own bytes. After a failed sync the kernel may hold pages that
/// differ from the disk but count as written, and another sync would skip them.
fn rewrite(log: &CommitLog, from: u64, to: u64) -> Result<(), StoreError> {
    const CHUNK_BYTES: u64 = 1 << 20;
    let mut chunk = vec![0; CHUNK_BYTES as usize];
    for segment in log.segments.list().iter().filter(|s| s.end() > from && s.base < to) {
        let (file, end) = (&segment.file, to.min(segment.end()) - segment.base);
        let mut position = from.saturating_sub(segment.base);
        while position < end {
            let chunk = &mut chunk[..CHUNK_BYTES.min(end - position) as usize];
            file.read_at(position, chunk).map_err(StoreError::io_at("read", file.path(), position))?;
            file.write_at(position, chunk).map_err(StoreError::io("write", file.path()))?;
            position += chunk.len() as u64;
        }
    }
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use raftmq_message::record::patch_positions;
    use raftmq_world::OsDisk;

    use super::*;
    use crate::NewEntry;
    use crate::log::queue_offsets::tests::test_record;

    const SEGMENT_BYTES: u64 = 64 * 1024;

    /// Opens a log, with its watermarks file in another directory.
    pub(crate) fn open(dir: &Path, mut watermarks: Watermarks) -> Result<CommitLog, StoreError> {
        let other_dir = tempfile::tempdir().unwrap();
        let (mut file, _) =
            WatermarksFile::open(&OsDisk, &other_dir.path().join("marks"), &other_dir.path().join("log"))
                .unwrap();
        let input =
            RecoveryInput { checkpoint: None, watermarks: &mut watermarks, watermarks_file: &mut file };
        let before = LogEnd::empty(7);
        open_log(Arc::new(OsDisk), dir, SEGMENT_BYTES, before, input, CorruptionPolicy::Repair)
            .map(|recovered| recovered.log)
    }

    /// Creates a log with `count` blank entries of one term.
    pub(crate) fn log_of_blanks(dir: &Path, found: Watermarks, term: u64, count: u64) -> Arc<CommitLog> {
        let log = open(dir, found).unwrap();
        for index in 0..count {
            let (id, kind) = (EntryId { term, index }, FrameKind::Blank);
            let entry = NewEntry {
                id,
                kind,
                leader: 1,
                command: &[],
                pieces: &mut [],
                now_ms: 0,
                is_from_client: true,
            };
            log.append(entry, &mut Vec::new()).unwrap();
        }
        Arc::new(log)
    }

    /// Returns a frame with two records, and its header checksum. Each pair in `records` holds an error to add to the record's
    /// physical offset (0 for a correct one) and its store timestamp.
    fn frame(index: u64, at: u64, chain: u32, records: [(u64, i64); 2]) -> (Vec<u8>, u32) {
        let mut payload = Vec::new();
        for (off, stored_ms) in records {
            let here = at + (FRAME_HEADER_BYTES + payload.len()) as u64;
            let mut record = test_record();
            patch_positions(&mut record, 0, here + off, stored_ms).unwrap();
            payload.extend(record);
        }
        let header = FrameHeader {
            kind: FrameKind::Messages,
            payload_len: payload.len() as u32,
            records: 2,
            command_len: 0,
            term: 1,
            index,
            physical_offset: at,
            leader: 1,
            chain,
            payload_checksum: crc32c::crc32c(&payload),
        };
        let (bytes, checksum) = header.encode();
        ([&bytes[..], &payload].concat(), checksum)
    }

    /// Checks a frame that ends its segment.
    fn check_next_frame(check: &mut FrameCheck, frame: &[u8]) -> Result<(), FrameDefect> {
        check.check_next(frame, frame.len()).map(drop)
    }

    #[test]
    fn intact_frame_that_no_append_writes_is_invalid() {
        let good = frame(0, 0, 7, [(0, 5), (0, 5)]);
        let end = good.0.len() as u64;
        let next = |records| {
            let mut check = FrameCheck::new(0, 7);
            check_next_frame(&mut check, &good.0).ok().unwrap();
            check_next_frame(&mut check, &frame(1, end, good.1, records).0)
        };
        assert!(next([(0, 5), (0, 6)]).is_ok());
        for records in [[(1, 5), (0, 6)], [(0, 5), (1, 6)], [(0, 4), (0, 6)], [(0, 6), (0, 5)]] {
            assert!(matches!(next(records), Err(FrameDefect::Invalid(_))), "{records:?}");
        }
        // A frame is also invalid if it follows a filler in whose space it would have fit.
        let filler = FrameHeader {
            kind: FrameKind::Filler,
            payload_len: good.0.len() as u32 - FRAME_HEADER_BYTES as u32,
            records: 0,
            physical_offset: 0,
            payload_checksum: 0,
            ..FrameHeader::decode(&good.0).unwrap().0
        };
        let mut check = FrameCheck::new(0, 7);
        let (mut bytes, chain) = (filler.encode().0.to_vec(), filler.encode().1);
        bytes.resize(filler.frame_len(), 0);
        check_next_frame(&mut check, &bytes).ok().unwrap();
        let behind = frame(0, end, chain, [(0, 5), (0, 5)]);
        assert!(matches!(check_next_frame(&mut check, &behind.0), Err(FrameDefect::Invalid(_))));
    }

    #[test]
    fn start_refuses_log_with_invalid_frame() {
        for (records, starts) in [([(0, 5), (0, 5)], true), ([(0, 5), (0, 4)], false)] {
            let dir = tempfile::tempdir().unwrap();
            let open = || open(dir.path(), Watermarks::default());
            let log = open().unwrap();
            log.segments.segment_at(0).unwrap().file.write_at(0, &frame(0, 0, 7, records).0).unwrap();
            drop(log);
            match open() {
                Ok(log) => assert!(starts && log.last().is_some()),
                Err(e) => assert!(!starts && matches!(e, StoreError::Corrupt { .. }), "{e}"),
            }
        }
    }
}
