//! Records a client's requests, so that the next broker process can answer them if this one is killed.
//!
//! The supervisor (the process that restarts the broker) *preserves* a connection by keeping its socket open. Each preserved
//! connection has *notes*: a fixed-size byte area that also survives the restart. The recorder writes there.
//!
//! Only clients that keep waiting for answers after a disconnect need a recorder. A request's note is not removed when the request
//! is answered: these clients match answers by `opaque` and ignore a second one.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use raftmq_remoting::command::language;
use raftmq_remoting::header::PullHeader;
use raftmq_remoting::{Command, Serialization};
use raftmq_world::hash::{HashMap, hash_of};
use raftmq_world::{PreservedConnection, ReadHalf, TcpByteCounts};
use tokio::io::AsyncReadExt;

use crate::limits::PEEK_BYTES_MAX;
use crate::network::buffers;
use crate::network::channel::Channel;
use crate::network::output_buffer::WRITTEN_COUNTS_AT;
use crate::remoting::hand_backs::Keeper;
use crate::remoting::handlers::pull::write_retry_reply;
use crate::remoting::requests::{self, Handler};
use crate::reply::{Refusal, may_be_refused};

// The layout of the notes. No record crosses a page boundary, so killing the process cannot leave one half written.
/// Offset of the note that says where the next frame begins, in bytes since the start of the connection.
const NEXT_FRAME_NOTE_AT: usize = WRITTEN_COUNTS_AT.end;
/// Offset of the note about the latest partly received frame: its position in the byte stream, its length so far, and its bytes.
const PARTIAL_FRAME_NOTE_AT: usize = NEXT_FRAME_NOTE_AT + 8;
const PARTIAL_FRAME_BYTES_MAX: usize = 2048;
/// Offset of a ring buffer with the `opaque` of each recent request other than a pull.
const REQUEST_NOTES_AT: usize = 4096;
const REQUEST_NOTES_MAX: usize = 1024;
/// Offset of the notes about the latest pull from each queue. Each has the pull's queue offset and its `opaque`.
const PULL_NOTES_AT: usize = REQUEST_NOTES_AT + REQUEST_NOTES_MAX * 4;
const PULL_NOTE_BYTES: usize = 16;
const PULL_NOTES_MAX: usize = (PreservedConnection::NOTES_BYTES - PULL_NOTES_AT) / PULL_NOTE_BYTES;

/// Writer of the notes about one client's requests.
pub(crate) struct RequestRecorder {
    preserved: Arc<PreservedConnection>,
    /// Number of bytes that were received over the connection, including those read by earlier processes.
    received_bytes: u64,
    /// Number of bytes that the last `peek` returned. They stay in the socket's buffer until `finish_read` removes them.
    peeked_bytes: usize,
    /// Number of requests recorded so far, not counting pulls.
    recorded_requests: usize,
    /// The slot in the notes for each pull, by a hash of its consumer group and queue. One slot is enough, because a client has
    /// only one outstanding pull per queue.
    pull_slots: HashMap<u64, usize>,
}

impl RequestRecorder {
    /// Returns true if the client keeps waiting for an answer after a disconnect, until the request times out (3 s for a send,
    /// 30 s for a pull). The official Go and C++ clients do so, as does the Python client, which wraps the C++ one.
    pub(crate) fn is_needed_for(command: &Command) -> bool {
        matches!(command.language, language::GO | language::CPP)
    }

    /// Starts recording a client's requests. Returns `None` if there is no supervisor to preserve the connection.
    pub(crate) fn start(channel: &Channel) -> Option<Self> {
        Some(Self::new(channel.preserve()?))
    }

    fn new(preserved: Arc<PreservedConnection>) -> Self {
        let read = preserved.byte_counts().read;
        Self {
            preserved,
            received_bytes: read,
            peeked_bytes: 0,
            recorded_requests: 0,
            pull_slots: HashMap::default(),
        }
    }

    /// Takes over a connection from the previous broker process. Answers every recorded request with an error or "retry", so that
    /// the client repeats those that it still waits for. Returns the new recorder, and the bytes of a partly received frame that
    /// the previous process had already taken from the socket.
    ///
    /// # Errors
    /// The previous process had written only part of an answer or had consumed request bytes that are not in the notes, or an I/O
    /// operation fails.
    pub(crate) async fn resume(
        inherited: PreservedConnection,
        channel: &Channel,
        reader: &mut ReadHalf,
    ) -> io::Result<(Self, BytesMut)> {
        let byte_counts = inherited.byte_counts();
        let notes = inherited.notes()?;
        let next_frame = read_u64(&notes[NEXT_FRAME_NOTE_AT..PARTIAL_FRAME_NOTE_AT]);
        let partial_frame = find_partial_frame(&notes, byte_counts, next_frame).ok_or_else(|| {
            io::Error::other(
                "cannot resume the connection, because a frame was only partly read when the broker stopped",
            )
        })?;
        inherited.clear()?;
        let mut recorder = Self::new(channel.resume_preserved(inherited));
        recorder.record_next_frame(next_frame);
        recorder.record_partial_frame(partial_frame);
        reply_to_recorded(&notes, channel);
        // The earlier process handled these bytes, but was killed before it removed them from the socket's buffer.
        discard(reader, next_frame.saturating_sub(byte_counts.read)).await?;
        recorder.received_bytes = byte_counts.read.max(next_frame);
        Ok((recorder, partial_frame.into()))
    }

    /// Reads the available bytes but leaves them in the socket's buffer, as the next process may have to read them again.
    pub(crate) async fn peek(&mut self, reader: &mut ReadHalf, input: &mut BytesMut) -> io::Result<usize> {
        let before = input.len();
        input.resize(before + PEEK_BYTES_MAX, 0);
        self.peeked_bytes = reader.peek(&mut input[before..]).await?;
        self.received_bytes += self.peeked_bytes as u64;
        input.truncate(before + self.peeked_bytes);
        Ok(self.peeked_bytes)
    }

    /// Call this after handling all complete frames from `peek`. Saves the remaining `partial_frame` in the notes, then removes
    /// all peeked bytes from the socket's buffer.
    pub(crate) async fn finish_read(
        &mut self,
        reader: &mut ReadHalf,
        partial_frame: &[u8],
    ) -> io::Result<()> {
        self.record_partial_frame(partial_frame);
        discard(reader, std::mem::take(&mut self.peeked_bytes) as u64).await
    }

    /// Records a request that is about to be handled. `behind` is the number of bytes that follow it in the input read so far.
    pub(crate) fn record(&mut self, command: &Command, behind: usize) {
        // The next process could only answer with an error. Clients misread that as "no offset" after a consumer offset query,
        // and the Go client as a success after a send-back.
        let understands_error = may_be_refused(command.code) && Keeper::of(command) != Some(Keeper::Client);
        if !command.is_oneway() && !command.is_response() && understands_error {
            self.record_request(command);
        }
        self.record_next_frame(self.received_bytes - behind as u64);
    }

    /// Saves the request's `opaque` in the notes, and for a pull also its queue offset.
    fn record_request(&mut self, command: &Command) {
        let opaque = command.opaque.to_le_bytes();
        let is_pull =
            requests::find_spec(command.code).is_ok_and(|spec| matches!(spec.handler, Handler::Pull));
        let Some(pull) = is_pull.then(|| PullHeader::decode(command).ok()).flatten() else {
            self.preserved
                .write_notes(REQUEST_NOTES_AT + self.recorded_requests % REQUEST_NOTES_MAX * 4, &opaque);
            self.recorded_requests += 1;
            return;
        };
        if self.pull_slots.len() == PULL_NOTES_MAX {
            self.pull_slots.clear();
        }
        let next = self.pull_slots.len();
        let queue = hash_of((&pull.consumer_group, &pull.topic, pull.queue_id));
        let slot = *self.pull_slots.entry(queue).or_insert(next);
        let mut note = [0; PULL_NOTE_BYTES];
        note[..8].copy_from_slice(&pull.queue_offset.to_le_bytes());
        note[8..12].copy_from_slice(&opaque);
        self.preserved.write_notes(PULL_NOTES_AT + slot * PULL_NOTE_BYTES, &note);
    }

    /// Saves a partly received frame in the notes. If it is too long for them, only its end position is saved, so the next
    /// process skips the frame and that request gets no answer.
    fn record_partial_frame(&self, partial_frame: &[u8]) {
        let start = self.received_bytes - partial_frame.len() as u64;
        let len = partial_frame.len() as u64;
        match partial_frame.first_chunk() {
            Some(length) if partial_frame.len() > PARTIAL_FRAME_BYTES_MAX => {
                self.record_next_frame(start + 4 + u64::from(u32::from_be_bytes(*length)));
            }
            _ if !partial_frame.is_empty() => {
                self.preserved.write_notes(
                    PARTIAL_FRAME_NOTE_AT,
                    &[&start.to_le_bytes()[..], &len.to_le_bytes(), partial_frame].concat(),
                );
            }
            _ => {}
        }
    }

    /// Saves in the notes that the next frame begins `next` bytes after the start of the connection.
    fn record_next_frame(&self, next: u64) {
        self.preserved.write_notes(NEXT_FRAME_NOTE_AT, &next.to_le_bytes());
    }
}

/// Returns the partial frame that the earlier process had consumed from the socket; empty if it had consumed only whole frames.
/// Returns `None` if the connection cannot be resumed: the client has received only part of an answer, or the notes lack some
/// bytes of the partial frame.
fn find_partial_frame(notes: &[u8], byte_counts: TcpByteCounts, next_frame: u64) -> Option<&[u8]> {
    let has_complete_answers =
        notes[WRITTEN_COUNTS_AT].chunks(8).any(|count| read_u64(count) == byte_counts.written);
    let (header, content) = notes[PARTIAL_FRAME_NOTE_AT..REQUEST_NOTES_AT].split_at(16);
    let start = read_u64(&header[..8]);
    let len = read_u64(&header[8..]);
    // The partial-frame note is not erased when its frame is complete, so it is current only if it starts at `next_frame`.
    let noted_bytes = if start == next_frame { len } else { 0 };
    let read_bytes = byte_counts.read.saturating_sub(next_frame);
    if !has_complete_answers || read_bytes > noted_bytes {
        return None;
    }
    content.get(..read_bytes as usize)
}

fn read_u64(bytes: &[u8]) -> u64 {
    bytes.try_into().map_or(0, u64::from_le_bytes)
}

/// Removes bytes from the socket's buffer that were read with [`RequestRecorder::peek`].
async fn discard(reader: &mut ReadHalf, mut bytes: u64) -> io::Result<()> {
    let mut discarded = buffers::take_buffer();
    while bytes > 0 {
        discarded.resize(bytes.min(PEEK_BYTES_MAX as u64) as usize, 0);
        bytes -= reader.read_exact(&mut discarded).await? as u64;
    }
    buffers::recycle(discarded);
    Ok(())
}

/// Answers each recorded pull with "retry immediately", and every other recorded request with an "outcome unknown" error.
fn reply_to_recorded(notes: &[u8], channel: &Channel) {
    let (opaques, pulls) = notes[REQUEST_NOTES_AT..].split_at(REQUEST_NOTES_MAX * 4);
    let refusal = Refusal::outcome_unknown("the broker was restarted");
    channel.write(|out| {
        for opaque in
            opaques.as_chunks::<4>().0.iter().copied().map(i32::from_le_bytes).filter(|opaque| *opaque != 0)
        {
            refusal.write(out, Serialization::Json, opaque);
        }
        for pull in pulls.as_chunks::<PULL_NOTE_BYTES>().0 {
            let offset = pull[..8].try_into().map_or(0, i64::from_le_bytes);
            let opaque = pull[8..12].try_into().map_or(0, i32::from_le_bytes);
            if opaque != 0 {
                write_retry_reply(out, opaque, Serialization::Json, offset, &refusal.remark);
            }
        }
    });
}
