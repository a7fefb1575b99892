//! The CommitLog: every Raft entry of the group as a frame (a header and a payload), in segments of fixed length.
//!
//! One writer at a time appends or truncates. Readers take two short locks, and get slices of the mapped segments. The log knows
//! frames and the positions of messages; it does not know Raft or the rules for commits and syncs.
//!
//! *Invariant 1*: the layout is a pure function of the log's prefix. The position of a frame or filler (padding at the end of a
//! segment) depends only on the bytes before it and the group's segment length. Only [`CommitLog::place_frame`] decides it. An
//! entry that is refused leaves no trace.

use std::borrow::Cow;
use std::io::IoSlice;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use parking_lot::{Mutex, RwLock};
use raftmq_world::{Mutation, PAGE_BYTES};

use crate::error::{FORK_ADVICE, StoreError};
use crate::files::block_set::BlockSet;
use crate::log::frame::{FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES_MAX, FrameHeader, FrameKind, VerifiedFrame};
use crate::log::frame_index::{EntryPosition, FrameIndex};
use crate::log::growth_notifier::GrowthNotifier;
use crate::log::integrity::LogIntegrity;
use crate::log::queue_offsets::{MessagePosition, QueueOffsets};
use crate::log::recycled_segments::SECTOR;
use crate::log::segment::{LogSlice, Segment, Segments};
use crate::log::topic_changes::{self, TopicChanges};
use crate::log::usage::LogUsage;
use crate::log::watermarks::{EntryId, LogEnd, Tail};
use crate::log::zero_ahead::ZeroAhead;

/// An entry that the leader appends. It has no position yet.
#[derive(Debug)]
pub struct NewEntry<'a> {
    pub id: EntryId,
    pub kind: FrameKind,
    /// The node id of this leader; zero for an entry that bootstraps the group.
    pub leader: u64,
    /// The command for the replicated state that precedes the messages in the same entry. Empty if there is none.
    pub command: &'a [u8],
    /// The payload without `command`, split across buffers. For messages, each buffer holds whole records, and the append writes
    /// their queue offsets and physical offsets into it.
    pub pieces: &'a mut [BytesMut],
    /// The leader's clock in ms since the epoch, which becomes the store timestamp of the messages.
    pub now_ms: i64,
    /// True if clients sent these messages. If their topic has been deleted in the meantime, they are written to the log but
    /// added to no queue. Messages that the leader itself produces, such as due delayed messages, are always queued, as in
    /// RocketMQ.
    pub is_from_client: bool,
}

/// The position of an appended entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendedFrame {
    /// Physical offset of the frame's first byte.
    pub start: u64,
    /// Physical offset just past the frame, which is the log's new end.
    pub end: u64,
}

#[derive(Debug)]
pub struct CommitLog {
    pub(crate) segments: Segments,
    /// Position, checksum and store time of the last entry before the first segment. This entry was removed with the older
    /// segments.
    prefix_end: RwLock<LogEnd>,
    pub(crate) topic_changes: TopicChanges,
    pub(crate) frames: RwLock<FrameIndex>,
    pub(crate) writer: Mutex<AppendState>,
    /// Physical offset just past the last frame. Bytes below it are readable.
    pub(crate) end: AtomicU64,
    pub(crate) truncations: AtomicU64,
    pub(crate) zero_ahead: ZeroAhead,
    pub(crate) growth_notifier: GrowthNotifier,
    pub(crate) integrity: LogIntegrity,
    pub(crate) resident_blocks: BlockSet,
    pub(crate) usage: LogUsage,
}

/// The state that the next append depends on.
#[derive(Debug)]
pub(crate) struct AppendState {
    pub(crate) tail: Tail,
    pub(crate) offsets: QueueOffsets,
    /// True while the queue offsets are unknown, because corrupt entries have to be repaired first.
    pub(crate) awaits_repair: bool,
    /// The reason why all appends are refused, if there is one.
    pub(crate) stop_reason: Option<String>,
}

/// The position of the next frame, with the filler before it.
struct FramePlacement {
    /// The physical offset and the encoded header of a filler that ends the current segment, if the frame does not fit there.
    filler: Option<(u64, [u8; FRAME_HEADER_BYTES])>,
    /// Physical offset of the frame.
    start: u64,
    /// Header checksum of the previous frame or filler.
    chain: u32,
}

impl CommitLog {
    /// Creates a log without frames. `prefix_end` describes the removed part before the first segment.
    pub(crate) fn new(segments: Segments, prefix_end: LogEnd) -> Self {
        let tail = prefix_end.tail;
        Self {
            end: AtomicU64::new(tail.end),
            integrity: LogIntegrity::new(segments.segment_bytes()),
            segments,
            prefix_end: RwLock::new(prefix_end),
            topic_changes: topic_changes::no_changes,
            frames: RwLock::default(),
            writer: Mutex::new(AppendState {
                tail,
                offsets: QueueOffsets::default(),
                awaits_repair: false,
                stop_reason: None,
            }),
            truncations: AtomicU64::new(0),
            zero_ahead: ZeroAhead::default(),
            growth_notifier: GrowthNotifier::default(),
            resident_blocks: BlockSet::default(),
            usage: LogUsage::default(),
        }
    }

    /// Sets the log's end and the newest store timestamp that recovery found.
    pub(crate) fn set_recovered(&self, tail: Tail, newest_ms: i64) {
        let mut writer = self.writer.lock();
        writer.tail = tail;
        writer.offsets.observe_timestamp(newest_ms);
        self.end.store(tail.end, Ordering::SeqCst);
    }

    /// Refuses appends until the queue offsets are [set](Self::set_queue_offsets).
    pub(crate) fn await_repair(&self) {
        self.writer.lock().awaits_repair = true;
    }

    /// Returns a `QueueOffsets` with the log's store timestamps but no queues. The caller fills it without holding the log's
    /// lock, because that is slow, and then passes it to [`Self::set_queue_offsets`].
    pub(crate) fn new_queue_offsets(&self) -> QueueOffsets {
        self.writer.lock().offsets.without_queues()
    }

    /// Sets the queue offsets at the log's end, which recovery has computed.
    pub(crate) fn set_queue_offsets(&self, offsets: QueueOffsets) {
        let mut writer = self.writer.lock();
        (writer.offsets, writer.awaits_repair) = (offsets, false);
    }

    pub(crate) fn with_queue_offsets<T>(&self, f: impl FnOnce(&mut QueueOffsets) -> T) -> T {
        f(&mut self.writer.lock().offsets)
    }

    /// Refuses all later writes. Returns whether every write so far succeeded.
    pub(crate) fn stop_writes(&self) -> bool {
        let mut writer = self.writer.lock();
        let intact = writer.stop_reason.is_none();
        writer.stop_reason.get_or_insert_with(|| "it was closed".to_owned());
        intact
    }

    /// Physical offset of the first byte that has not been removed.
    pub fn start(&self) -> u64 {
        self.segments.start()
    }

    /// Returns position, checksum and store time of the last entry before the first segment.
    pub(crate) fn prefix_end(&self) -> LogEnd {
        *self.prefix_end.read()
    }

    /// Returns the last entry that was removed from the log's start, or `None` if none was.
    pub fn last_removed(&self) -> Option<EntryId> {
        self.prefix_end().tail.last
    }

    /// Durably removes everything before `prefix_end`, which must be at the start of a segment. If `may_recycle` is true, a
    /// removed segment's file may be reused for a future segment.
    pub(crate) fn remove_below(&self, prefix_end: LogEnd, may_recycle: bool) -> Result<(), StoreError> {
        {
            let mut current = self.prefix_end.write();
            if current.tail.end >= prefix_end.tail.end {
                return Ok(());
            }
            *current = prefix_end;
        }
        let first = prefix_end.tail.last.map_or(0, |last| last.index + 1);
        let first = EntryPosition { index: first, physical_offset: prefix_end.tail.end };
        self.frames.write().forget_before(first);
        self.integrity.forget_below(prefix_end.tail.end);
        self.segments.remove_below(prefix_end.tail.end, may_recycle)
    }

    /// Physical offset just past the last frame.
    pub fn end(&self) -> u64 {
        self.end.load(Ordering::SeqCst)
    }

    /// Returns the disk space that the log uses, in bytes.
    pub(crate) fn allocated_bytes(&self) -> u64 {
        self.segments.allocated_end().saturating_sub(self.start())
    }

    /// Returns the disk space that is allocated past the log's end, in bytes.
    pub(crate) fn preallocated_bytes(&self) -> u64 {
        self.segments.allocated_end().saturating_sub(self.end())
    }

    /// Returns whether the position of an entry is cached, so that reading the entry needs no search.
    pub fn is_position_cached(&self, index: u64) -> bool {
        self.frames.read().is_recent(index)
    }

    pub fn last(&self) -> Option<EntryId> {
        self.writer.lock().tail.last
    }

    /// Returns the newest store timestamp of all messages that this log ever held, in ms since the epoch, or 0 without messages.
    pub fn newest_timestamp_ms(&self) -> i64 {
        self.writer.lock().offsets.newest_timestamp_ms()
    }

    /// Returns the offset that a queue's next message will get, or `None` while the log awaits its repair.
    pub fn next_queue_offset(&self, topic: &str, queue_id: u32) -> Option<u64> {
        let writer = self.writer.lock();
        (!writer.awaits_repair).then(|| writer.offsets.next_offset(topic, queue_id))
    }

    /// Returns the id, position and checksum of the last entry, and the store timestamp of the last message. If that message is
    /// unknown, the timestamp is only a lower bound.
    pub(crate) fn tail(&self) -> LogEnd {
        let writer = self.writer.lock();
        LogEnd { tail: writer.tail, last_ms: writer.offsets.last_timestamp_ms() }
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segments.segment_bytes()
    }

    /// Returns the physical offset at which the segment with this physical offset begins.
    pub fn segment_start(&self, physical_offset: u64) -> u64 {
        physical_offset - physical_offset % self.segment_bytes()
    }

    /// Returns the number of truncations since startup. A reader compares it with an earlier value to notice a truncation.
    pub(crate) fn truncations(&self) -> u64 {
        self.truncations.load(Ordering::SeqCst)
    }

    /// Returns bytes of the log, or `None` if they are not within one segment below the log's end.
    pub fn slice(&self, physical_offset: u64, len: usize) -> Option<LogSlice> {
        if physical_offset.checked_add(len as u64)? > self.end() {
            return None;
        }
        LogSlice::new(self.segments.segment_at(physical_offset).ok()?, physical_offset, len)
    }

    /// Appends an entry on the leader, after the last frame. Adds the position of each message to `positions`.
    ///
    /// *Invariant 2*: a message's queue offset and physical offset never change. They are assigned here and nowhere else, because
    /// the entry's place in the log is not known any earlier.
    ///
    /// # Errors
    /// [`StoreError::Illegal`], [`StoreError::TooLarge`] and [`StoreError::Divergence`] refuse the entry, and nothing has
    /// changed. After a disk error or a wrong layout, all later appends fail.
    pub fn append(
        &self,
        entry: NewEntry<'_>,
        positions: &mut Vec<MessagePosition>,
    ) -> Result<AppendedFrame, StoreError> {
        let NewEntry { id, kind, leader, command, pieces, now_ms, is_from_client } = entry;
        if kind == FrameKind::Filler {
            return Err(StoreError::Illegal("a filler is not an entry".into()));
        }
        if kind != FrameKind::Messages && !command.is_empty() {
            return Err(StoreError::Illegal(format!(
                "an entry of kind {kind:?} cannot have a separate command"
            )));
        }
        self.usage.note_append(false);
        let mut writer = self.writer.lock();
        writer.check_next_entry(id)?;
        let payload_len = command.len() + pieces.iter().map(|p| p.len()).sum::<usize>();
        self.check_size(payload_len)?;
        let placement = self.place_frame(&writer.tail, FRAME_HEADER_BYTES + payload_len);
        self.segments.allocate(placement.start + (FRAME_HEADER_BYTES + payload_len) as u64)?;

        let first_new = positions.len();
        writer.offsets.change_topics(placement.start, &command_of(kind, command, pieces), self.topic_changes);
        if kind == FrameKind::Messages {
            let records_at = (FRAME_HEADER_BYTES + command.len()) as u64;
            let (at, is_from_client) =
                (placement.start + records_at, is_from_client && !Mutation::StoreBehindDrop.is_on());
            if let Err(e) = writer.offsets.assign_positions(pieces, at, now_ms, is_from_client, positions) {
                writer.offsets.undo_topic_changes(placement.start);
                return Err(e);
            }
        }
        let header = FrameHeader {
            kind,
            payload_len: payload_len as u32,
            records: (positions.len() - first_new) as u32,
            command_len: command.len() as u32,
            term: id.term,
            index: id.index,
            physical_offset: placement.start,
            leader,
            chain: placement.chain,
            payload_checksum: pieces
                .iter()
                .fold(crc32c::crc32c(command), |checksum, piece| crc32c::crc32c_append(checksum, piece)),
        };
        let (bytes, checksum) = header.encode();
        let mut slices = Vec::with_capacity(2 + pieces.len());
        slices.push(IoSlice::new(&bytes));
        if !command.is_empty() {
            slices.push(IoSlice::new(command));
        }
        slices.extend(pieces.iter().map(|p| IoSlice::new(p)));
        let written = self.write(&mut writer, &placement, &header, checksum, &slices);
        if written.is_err() {
            positions.truncate(first_new);
        }
        written
    }

    /// Appends an entry on a follower. `frame` holds the bytes of entry `id` in the leader's log. The frame and its messages must
    /// get the same offsets here as on the leader (*invariants 1 and 2*); otherwise the logs have diverged, and the error stops
    /// the node.
    ///
    /// # Errors
    /// As [`append`](Self::append).
    pub fn append_frame(
        &self,
        id: EntryId,
        frame: &VerifiedFrame<impl AsRef<[u8]>>,
    ) -> Result<AppendedFrame, StoreError> {
        let (header, checksum, frame) = (frame.header(), frame.header_checksum(), frame.bytes());
        check_received(id, &header, frame)?;
        let payload = &frame[FRAME_HEADER_BYTES..];
        self.usage.note_append(true);
        let mut writer = self.writer.lock();
        writer.check_next_entry(id)?;
        self.check_size(payload.len())?;
        let placement = self.place_frame(&writer.tail, frame.len());
        if header.physical_offset != placement.start || header.chain != placement.chain {
            return Err(StoreError::Divergence(format!(
                "the broker group's log has forked: entry {} of term {} stands at physical offset {} behind \
                 checksum {:08x} in the leader's log, but here at {} behind {:08x}. {FORK_ADVICE}",
                id.index, id.term, header.physical_offset, header.chain, placement.start, placement.chain
            )));
        }
        self.segments.allocate(placement.start + frame.len() as u64)?;
        let (command, messages) = header.split_payload(payload);
        writer.offsets.change_topics(placement.start, command, self.topic_changes);
        let records =
            match writer.offsets.check_records(messages, placement.start + header.records_at() as u64) {
                Ok(records) => records,
                Err(e) => {
                    writer.offsets.undo_topic_changes(placement.start);
                    return Err(e);
                }
            };
        if records != header.records {
            writer.offsets.revert_records(messages, &[])?;
            writer.offsets.undo_topic_changes(placement.start);
            return Err(StoreError::Divergence(format!(
                "entry {} announces {} records but holds {records}",
                id.index, header.records
            )));
        }
        self.write(&mut writer, &placement, &header, checksum, &[IoSlice::new(frame)])
    }

    fn check_size(&self, payload_len: usize) -> Result<(), StoreError> {
        let limit = FRAME_PAYLOAD_BYTES_MAX.min(self.segment_bytes() as usize - FRAME_HEADER_BYTES);
        if payload_len > limit {
            return Err(StoreError::TooLarge {
                what: "an entry",
                size: payload_len as u64,
                limit: limit as u64,
            });
        }
        Ok(())
    }

    /// Returns the position of a frame of `frame_len` bytes. That is after the last frame if the whole frame fits into this
    /// segment, and the start of the next segment otherwise. A filler covers the unused end of the segment.
    fn place_frame(&self, tail: &Tail, frame_len: usize) -> FramePlacement {
        let start = self.next_frame_start(tail.end, frame_len as u64);
        let gap = start - tail.end;
        if gap < FRAME_HEADER_BYTES as u64 {
            return FramePlacement { filler: None, start, chain: tail.chain };
        }
        let (bytes, chain) = filler_header(tail, gap).encode();
        FramePlacement { filler: Some((tail.end, bytes)), start, chain }
    }

    /// Returns the physical offset at which a frame is [placed](Self::place_frame) in a log that ends at `end`.
    pub(crate) fn next_frame_start(&self, end: u64, frame_len: u64) -> u64 {
        let segment_end = self.segments.end_of(end);
        if segment_end - end >= frame_len { end } else { segment_end }
    }

    /// Writes the filler and the frame, and makes the frame readable.
    fn write(
        &self,
        writer: &mut AppendState,
        placement: &FramePlacement,
        header: &FrameHeader,
        checksum: u32,
        frame: &[IoSlice<'_>],
    ) -> Result<AppendedFrame, StoreError> {
        let len = frame.iter().map(|piece| piece.len()).sum();
        if let Err(e) = check_layout(&writer.tail, placement, header, len, self.segment_bytes()) {
            writer.stop_reason = Some(e.to_string());
            return Err(e);
        }
        let (sector_end, segment_end) =
            (header.end().next_multiple_of(SECTOR), self.segments.end_of(writer.tail.end));
        let filler_written = placement
            .filler
            .iter()
            .try_for_each(|(at, bytes)| self.write_at(*at, &[IoSlice::new(bytes)], segment_end));
        if let Err(e) = filler_written.and_then(|()| self.write_at(placement.start, frame, sector_end)) {
            // A part of the frame may be on the disk. The next startup erases it.
            writer.stop_reason = Some(e.to_string());
            return Err(e);
        }
        let last = EntryId { term: header.term, index: header.index };
        writer.tail = Tail { last: Some(last), at: placement.start, chain: checksum, end: header.end() };
        self.frames.write().push(last, header.physical_offset);
        self.end.store(header.end(), Ordering::SeqCst);
        self.growth_notifier.notify_growth();
        Ok(AppendedFrame { start: header.physical_offset, end: header.end() })
    }

    /// Writes `pieces` at a physical offset, followed by [zeros](padded_end). `stale_end` is the end of the bytes that a start
    /// reads with them: the last sector of a frame, or the rest of the segment after a filler.
    fn write_at(
        &self,
        physical_offset: u64,
        pieces: &[IoSlice<'_>],
        stale_end: u64,
    ) -> Result<(), StoreError> {
        static ZEROS: [u8; 64 << 10] = [0; 64 << 10];
        let segment = self.segments.segment_at(physical_offset)?;
        let len: usize = pieces.iter().map(|p| p.len()).sum();
        let (position, end) = (physical_offset - segment.base, physical_offset + len as u64);
        self.zero_ahead.wait_until_idle_below(end);
        let zeros_end = padded_end(&segment, physical_offset..end, stale_end);
        let written = match pieces {
            _ if zeros_end > end => {
                let zeros = (end..zeros_end).step_by(ZEROS.len());
                let zeros =
                    zeros.map(|at| IoSlice::new(&ZEROS[..ZEROS.len().min((zeros_end - at) as usize)]));
                segment
                    .file
                    .write_vectored_at(position, &pieces.iter().copied().chain(zeros).collect::<Vec<_>>())
            }
            [one] => segment.file.write_at(position, one),
            many => segment.file.write_vectored_at(position, many),
        };
        written.map_err(StoreError::io("write", segment.file.path()))
    }

    /// Durably erases the log from the physical offset `from` on: later segments are removed, and the segment that contains
    /// `from` is zeroed up to `to`. The caller guarantees that nothing was written beyond `to`.
    pub(crate) fn erase(&self, from: u64, to: u64) -> Result<(), StoreError> {
        self.segments.remove_from(from)?;
        let Ok(segment) = self.segments.segment_at(from) else { return Ok(()) };
        let to = to.min(segment.end());
        if to > from {
            self.zero_ahead.wait_until_idle_below(u64::MAX);
            let zeroed = segment.file.write_zeros(from - segment.base, to - from);
            zeroed.map_err(StoreError::io("erase", segment.file.path()))?;
        }
        segment.file.sync().map_err(StoreError::io("sync", segment.file.path()))
    }
}

impl AppendState {
    /// Returns an error if the log accepts no writes, because it awaits a repair, has failed or was closed.
    pub(crate) fn check_working(&self) -> Result<(), StoreError> {
        if self.awaits_repair {
            return Err(StoreError::Stopped("corrupt entries have to be repaired first".to_owned()));
        }
        self.stop_reason.as_ref().map_or(Ok(()), |reason| Err(StoreError::Stopped(reason.clone())))
    }

    /// Returns an error unless the entry has the next index and its term is not lower than the last one.
    fn check_next_entry(&self, id: EntryId) -> Result<(), StoreError> {
        self.check_working()?;
        let is_next = match self.tail.last {
            Some(last) => last.index.checked_add(1) == Some(id.index) && id.term >= last.term,
            None => true,
        };
        if is_next {
            return Ok(());
        }
        Err(StoreError::Divergence(format!(
            "entry {id:?} does not follow the last one, {:?}",
            self.tail.last
        )))
    }
}

/// Returns the physical offset up to which zeros follow a write. A recycled segment (a reused file) still holds old bytes, which are
/// replaced up to `stale_end`. In other segments, the first write to a page repeats the zeros up to its end, so that the kernel need
/// not read them from the disk.
fn padded_end(segment: &Segment, written: std::ops::Range<u64>, stale_end: u64) -> u64 {
    let page_end = |at: u64| segment.base + (at - segment.base).next_multiple_of(PAGE_BYTES);
    if segment.is_recycled {
        stale_end
    } else if page_end(written.start) < written.end {
        page_end(written.end).min(segment.end())
    } else {
        written.end
    }
}

/// Verifies the layout (*invariant 1*) before a write. The header must state the frame's own length and position, and the
/// checksum of the previous header. The frame must lie within one segment, and follow the log's end with nothing in between but a
/// filler or a gap too small for one.
fn check_layout(
    tail: &Tail,
    placement: &FramePlacement,
    header: &FrameHeader,
    len: usize,
    segment_bytes: u64,
) -> Result<(), StoreError> {
    let filled = match &placement.filler {
        Some((at, _)) => *at == tail.end && placement.start.is_multiple_of(segment_bytes),
        None => placement.start - tail.end.min(placement.start) < FRAME_HEADER_BYTES as u64,
    };
    let within = (header.end() - 1) / segment_bytes == placement.start / segment_bytes;
    let matches_header =
        (header.physical_offset, header.chain, header.frame_len()) == (placement.start, placement.chain, len);
    if placement.start >= tail.end && filled && within && matches_header {
        return Ok(());
    }
    Err(StoreError::Divergence(format!(
        "cannot write {len} bytes at physical offset {} behind checksum {:08x}: the log ends at {}, and \
         their header is {header:?}",
        placement.start, placement.chain, tail.end
    )))
}

/// Checks that `frame`, which another member sent, is entry `id` and nothing more.
fn check_received(id: EntryId, header: &FrameHeader, frame: &[u8]) -> Result<(), StoreError> {
    let EntryId { term, index } = id;
    if header.kind == FrameKind::Filler {
        return Err(StoreError::Illegal(format!("received a filler as entry {index} of term {term}")));
    }
    if frame.len() != header.frame_len() || (header.term, header.index) != (term, index) {
        return Err(StoreError::Illegal(format!(
            "received {} bytes as entry {index} of term {term}, but they hold a frame of {} bytes for \
             entry {} of term {}",
            frame.len(),
            header.frame_len(),
            header.index,
            header.term
        )));
    }
    Ok(())
}

/// Returns the command in an entry, or an empty slice if there is none.
fn command_of<'a>(kind: FrameKind, command: &'a [u8], pieces: &'a [BytesMut]) -> Cow<'a, [u8]> {
    match (kind, pieces) {
        (FrameKind::Command, [one]) => Cow::Borrowed(one),
        (FrameKind::Command, many) => Cow::Owned(many.concat()),
        _ => Cow::Borrowed(command),
    }
}

/// Returns the header of a filler that covers the last `left` bytes of a segment.
fn filler_header(tail: &Tail, left: u64) -> FrameHeader {
    FrameHeader {
        kind: FrameKind::Filler,
        payload_len: (left - FRAME_HEADER_BYTES as u64) as u32,
        records: 0,
        command_len: 0,
        term: tail.last.map_or(0, |l| l.term),
        index: tail.last.map_or(0, |l| l.index),
        physical_offset: tail.end,
        leader: 0,
        chain: tail.chain,
        payload_checksum: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_with_wrong_placement_is_refused() {
        const SEGMENT_BYTES: u64 = 4096;
        let tail = Tail { last: None, at: 0, chain: 7, end: 1000 };
        let header = |physical_offset, payload_len| FrameHeader {
            kind: FrameKind::Blank,
            payload_len,
            physical_offset,
            chain: 7,
            ..filler_header(&tail, FRAME_HEADER_BYTES as u64)
        };
        let placement = |start, filler: Option<u64>| FramePlacement {
            filler: filler.map(|at| (at, [0; FRAME_HEADER_BYTES])),
            start,
            chain: 7,
        };
        let check = |placement, header: FrameHeader, len| {
            check_layout(&tail, &placement, &header, len, SEGMENT_BYTES)
        };
        assert!(check(placement(1000, None), header(1000, 36), 100).is_ok());
        assert!(check(placement(4096, Some(1000)), header(4096, 36), 100).is_ok());
        for (placement, header, len) in [
            (placement(1000, None), header(1000, 36), 99),
            (placement(1000, None), header(1001, 36), 100),
            (placement(999, None), header(999, 36), 100),
            (placement(1064, None), header(1064, 36), 100),
            (placement(1000, None), header(1000, 3040), 3104),
            (placement(4096, Some(1001)), header(4096, 36), 100),
            (placement(2000, Some(1000)), header(2000, 36), 100),
            (placement(1000, None), FrameHeader { chain: 8, ..header(1000, 36) }, 100),
        ] {
            assert!(matches!(check(placement, header, len), Err(StoreError::Divergence(_))), "{header:?}");
        }
    }
}
