//! Messages that carry parts of the log: append requests, frames that replace corrupt ones, and snapshots.
//!
//! A *frame* is a log entry as stored on disk.

use bytes::{BufMut, Bytes, BytesMut};
use openraft::raft::{AppendError, AppendResult};
use raftmq_store::{EntryId, FrameKind, VerifiedFrame};

use super::fields::{INDEX_MAX, TERM_MAX, put_log_id, put_vote};
use super::message::{Message, MessageKind, WireError, put_head, put_message, set_length};
use crate::types::{Entry, Frame, FrameBytes, LogId, Payload, TypeConfig, Vote, entry_id, log_id};

pub(crate) type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;

/// A member's reply to an append request. It does not repeat the ids of entries, which the leader knows from its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendResponse {
    /// The member has stored all entries of the request.
    Success,
    /// The member's log does not have the entry that precedes the request.
    Conflict,
    /// The member has this vote, which is later than the leader's vote.
    HigherVote(Vote),
}

impl From<AppendResult<TypeConfig>> for AppendResponse {
    fn from(result: AppendResult<TypeConfig>) -> Self {
        match result {
            Ok(_) => Self::Success,
            Err(AppendError::Conflict { .. }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// Writes an append request to `out` without the frames of its entries, and returns these frames. The caller has to send them
/// right after it. The written part includes the length of each frame.
pub(crate) fn put_append_head<'a>(out: &mut BytesMut, id: u64, request: &'a AppendRequest) -> Vec<&'a [u8]> {
    let start = put_head(out, MessageKind::Append, id);
    put_vote(out, &request.vote);
    put_log_id(out, request.prev_log_id);
    put_log_id(out, request.leader_commit);
    let frames: Vec<&[u8]> = request.entries.iter().map(frame_of).collect();
    out.put_u32_le(frames.len() as u32);
    for frame in &frames {
        out.put_u32_le(frame.len() as u32);
    }
    set_length(out, start, frames.iter().map(|f| f.len()).sum());
    frames
}

/// Returns the on-disk bytes of an entry. Panics if the entry was not read from the log; entries that replication sends always
/// are.
pub(super) fn frame_of(entry: &Entry) -> &[u8] {
    match &entry.payload {
        Payload::Frame(frame) => frame.bytes.as_ref(),
        other => unreachable!("entry {} is replicated before it was laid out: {other}", entry.log_id),
    }
}

pub(crate) fn read_append(message: Message) -> Result<AppendRequest, WireError> {
    let mut reader = message.reader();
    let vote = reader.vote()?;
    let prev_log_id = reader.log_id("previous entry")?;
    let leader_commit = reader.log_id("commit index")?;
    let count = reader.u32("entry count")? as usize;
    reader.require_bytes(count.saturating_mul(4), "entry lengths")?;
    let lengths: Vec<usize> =
        (0..count).map(|_| reader.u32("entry length").map(|n| n as usize)).collect::<Result<_, _>>()?;
    let mut entries = Vec::with_capacity(count);
    for length in lengths {
        entries.push(entry_of(reader.bytes(length, "entry")?)?);
    }
    reader.expect_end()?;
    let request = AppendRequest { vote, prev_log_id, entries, leader_commit };
    check_order(&request)?;
    Ok(request)
}

impl Message {
    /// Returns the append request, or `None` if the message is of another kind or invalid.
    pub(crate) fn append_request(&self) -> Option<AppendRequest> {
        let copy = Self { content: self.content.clone(), ..*self };
        (self.kind == MessageKind::Append).then(|| read_append(copy).ok()).flatten()
    }
}

/// Checks that the entries continue from `prev_log_id` with consecutive indexes and non-decreasing terms, and that none has a
/// later term than the leader.
fn check_order(request: &AppendRequest) -> Result<(), WireError> {
    let mut before = request.prev_log_id.as_ref().map(entry_id);
    for entry in &request.entries {
        let id = entry_id(&entry.log_id);
        let follows =
            before.map_or(id.index == 0, |before| id.index == before.index + 1 && id.term >= before.term);
        if !follows || id.term > request.vote.leader_id.term {
            return Err(WireError::Bad { kind: MessageKind::Append, what: "order of entries" });
        }
        before = Some(id);
    }
    Ok(())
}

/// Decodes an entry from its frame. A deposed leader may read a frame while truncating it from its log, and so send invalid
/// bytes. Rejecting them here only ends the connection; later they would look like a corrupt log and stop this member.
pub(super) fn entry_of(bytes: Bytes) -> Result<Entry, WireError> {
    let bad = WireError::Bad { kind: MessageKind::Append, what: "frame" };
    match VerifiedFrame::new(bytes).map(|frame| (frame.header(), frame)) {
        Ok((header, frame))
            if header.kind != FrameKind::Filler && header.index < INDEX_MAX && header.term <= TERM_MAX =>
        {
            Ok(Entry {
                log_id: log_id(EntryId { term: header.term, index: header.index }),
                payload: Payload::Frame(Frame::new(&header, FrameBytes::Wire(frame))),
            })
        }
        _ => Err(bad),
    }
}

/// Writes the reply to an append request to `out`. `clock_ms` is the sender's wall clock, in ms since the epoch.
pub(crate) fn put_append_reply(out: &mut BytesMut, id: u64, response: &AppendResponse, clock_ms: i64) {
    put_message(out, MessageKind::AppendReply, id, |out| {
        out.put_i64_le(clock_ms);
        match response {
            AppendResponse::Success => out.put_u8(0),
            AppendResponse::Conflict => out.put_u8(2),
            AppendResponse::HigherVote(vote) => {
                out.put_u8(3);
                put_vote(out, vote);
            }
        }
    });
}

/// Returns the reply and the sender's wall clock, in ms since the epoch.
pub(crate) fn read_append_reply(message: Message) -> Result<(AppendResponse, i64), WireError> {
    let mut reader = message.reader();
    let clock_ms = reader.u64("clock")?.cast_signed();
    let response = match reader.u8("outcome")? {
        0 => AppendResponse::Success,
        2 => AppendResponse::Conflict,
        3 => AppendResponse::HigherVote(reader.vote()?),
        _ => return Err(WireError::Bad { kind: MessageKind::AppendReply, what: "outcome" }),
    };
    reader.expect_end()?;
    Ok((response, clock_ms))
}

/// Appends a request for whole frames of the log, starting at a physical offset. `kind` says whether they have to be committed.
pub(crate) fn put_frames_request(out: &mut BytesMut, kind: MessageKind, id: u64, physical_offset: u64) {
    put_message(out, kind, id, |out| out.put_u64_le(physical_offset));
}

/// Returns the physical offset from which frames are requested.
pub(crate) fn read_frames_request(message: Message) -> Result<u64, WireError> {
    let mut reader = message.reader();
    let physical_offset = reader.u64("physical offset")?;
    reader.expect_end()?;
    Ok(physical_offset)
}

/// Appends the reply to a request for frames. `start` is the physical offset at which the sender's log begins. `frames` holds the
/// raw frames, and is empty if the sender does not have them.
pub(crate) fn put_frames_reply(out: &mut BytesMut, id: u64, start: u64, frames: &[u8]) {
    put_message(out, MessageKind::FramesReply, id, |out| {
        out.put_u64_le(start);
        out.put_slice(frames);
    });
}

/// Returns the physical offset at which the sender's log begins, and the raw frames (empty if the sender does not have them).
pub(crate) fn read_frames_reply(message: Message) -> Result<(u64, Bytes), WireError> {
    match message.kind {
        MessageKind::FramesReply => {
            let mut reader = message.reader();
            Ok((reader.u64("start of the log")?, reader.remaining_bytes()))
        }
        kind => Err(WireError::Bad { kind, what: "kind: frames were expected" }),
    }
}

/// One chunk of an encoded [`SegmentSnapshot`](raftmq_store::SegmentSnapshot).
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SnapshotChunk {
    /// The vote of the leader that sends the snapshot.
    pub(crate) vote: Vote,
    /// The last entry that the snapshot includes.
    pub(crate) last_log_id: LogId,
    /// The size of the whole snapshot.
    pub(crate) total_bytes: u64,
    /// The position of this chunk in the snapshot, in bytes.
    pub(crate) offset: u64,
    pub(crate) bytes: Bytes,
}

/// Appends one chunk of a snapshot as a request with this `id`.
pub(crate) fn put_snapshot_chunk(out: &mut BytesMut, id: u64, chunk: &SnapshotChunk) {
    put_message(out, MessageKind::SnapshotChunk, id, |out| {
        put_vote(out, &chunk.vote);
        put_log_id(out, Some(chunk.last_log_id));
        out.put_u64_le(chunk.total_bytes);
        out.put_u64_le(chunk.offset);
        out.put_slice(&chunk.bytes);
    });
}

pub(crate) fn read_snapshot_chunk(message: Message) -> Result<SnapshotChunk, WireError> {
    let mut reader = message.reader();
    let (vote, last) = (reader.vote()?, reader.log_id("last entry")?);
    let last = last.ok_or(WireError::Bad { kind: MessageKind::SnapshotChunk, what: "last entry" })?;
    let (total_bytes, offset) = (reader.u64("length")?, reader.u64("offset")?);
    Ok(SnapshotChunk { vote, last_log_id: last, total_bytes, offset, bytes: reader.remaining_bytes() })
}

/// A member's reply to a snapshot chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotChunkReply {
    /// The member waits for the next chunk.
    Continue,
    /// The member's log already has the last entry of the snapshot.
    NotNeeded,
    /// The member has the whole snapshot, and restarts with it.
    Complete,
}

impl SnapshotChunkReply {
    const ALL: [Self; 3] = [Self::Continue, Self::NotNeeded, Self::Complete];
}

/// Appends the reply to the snapshot chunk with the request id `id`.
pub(crate) fn put_chunk_reply(out: &mut BytesMut, id: u64, reply: SnapshotChunkReply) {
    put_message(out, MessageKind::SnapshotChunkReply, id, |out| out.put_u8(reply as u8));
}

pub(crate) fn read_chunk_reply(message: Message) -> Result<SnapshotChunkReply, WireError> {
    let mut reader = message.reader();
    let reply = SnapshotChunkReply::ALL.get(usize::from(reader.u8("outcome")?)).copied();
    let reply = reply.ok_or(WireError::Bad { kind: MessageKind::SnapshotChunkReply, what: "outcome" })?;
    reader.expect_end()?;
    Ok(reply)
}
