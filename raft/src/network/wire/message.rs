//! The head of each message (length, kind and id), and the limits and errors of all messages.
//!
//! A *frame* is a log entry as stored on disk.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use raftmq_store::FRAME_PAYLOAD_BYTES_MAX;

/// The maximum size of a message. It fits the largest possible frame, or a batch of frames that replication reads at once.
pub(crate) const MESSAGE_BYTES_MAX: usize = 12 << 20;
const _: () = assert!(FRAME_PAYLOAD_BYTES_MAX + (1 << 20) < MESSAGE_BYTES_MAX);
/// The size of the length, kind and id in front of each message.
pub(crate) const MESSAGE_HEAD_BYTES: usize = 13;
/// The version of this protocol. Members with different versions refuse to connect, with an error that names the version.
pub(super) const PROTOCOL_VERSION: u32 = 6;

/// The kind of a message, with its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum MessageKind {
    Hello = 1,
    /// The peer refuses to communicate. The content is the reason.
    Refusal = 2,
    Append = 3,
    AppendReply = 4,
    Vote = 5,
    /// Asks whether the peer would vote for the sender.
    PreVote = 6,
    VoteReply = 7,
    Transfer = 8,
    TransferReply = 9,
    /// Requests leases for several groups, whose leaders are all on the sender's node.
    Lease = 13,
    LeaseReply = 14,
    /// Requests a renewal of all leases of the last [`Lease`](Self::Lease) message.
    LeaseRenewal = 19,
    LeaseRenewalReply = 20,
    /// Proves that the sender knows the members' secret.
    Proof = 10,
    /// Asks whether the sender, with its current data directory, is a member of the group.
    MembershipQuery = 11,
    MembershipReply = 12,
    /// Requests committed frames of the log, to replace corrupt ones.
    Frames = 15,
    FramesReply = 16,
    /// Requests a byte stream. After the reply the connection carries only the bytes of the stream.
    OpenStream = 17,
    OpenStreamReply = 18,
    /// One chunk of the snapshot with which the sender's log begins, for a member whose log ends before that point.
    SnapshotChunk = 21,
    SnapshotChunkReply = 22,
    /// Requests frames like [`Frames`](Self::Frames), even if they are not committed. The requesting member can check that they
    /// match the frames that it originally stored.
    UncommittedFrames = 23,
}

impl MessageKind {
    fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Hello,
            2 => Self::Refusal,
            3 => Self::Append,
            4 => Self::AppendReply,
            5 => Self::Vote,
            6 => Self::PreVote,
            7 => Self::VoteReply,
            8 => Self::Transfer,
            9 => Self::TransferReply,
            13 => Self::Lease,
            14 => Self::LeaseReply,
            19 => Self::LeaseRenewal,
            20 => Self::LeaseRenewalReply,
            10 => Self::Proof,
            11 => Self::MembershipQuery,
            12 => Self::MembershipReply,
            15 => Self::Frames,
            16 => Self::FramesReply,
            17 => Self::OpenStream,
            18 => Self::OpenStreamReply,
            21 => Self::SnapshotChunk,
            22 => Self::SnapshotChunkReply,
            23 => Self::UncommittedFrames,
            _ => return None,
        })
    }
}

/// The reason why received bytes are not a valid message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error(
        "an internal message from another member has {length} bytes, but its size must be between 9 and \
         {limit} bytes"
    )]
    Length { length: usize, limit: usize },
    #[error(
        "the other member uses protocol version {0} and this release uses version {PROTOCOL_VERSION}: run \
         the same release on both nodes"
    )]
    Version(u32),
    #[error("unknown message kind {0}")]
    Kind(u8),
    #[error("a {kind:?} message from another member is truncated: it ends before its {what} is complete")]
    Short { kind: MessageKind, what: &'static str },
    #[error("a {kind:?} message from another member has {left} unexpected bytes at its end")]
    Trailing { kind: MessageKind, left: usize },
    #[error("a {kind:?} message from another member has an invalid {what}")]
    Bad { kind: MessageKind, what: &'static str },
}

/// A received message.
#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) kind: MessageKind,
    pub(crate) id: u64,
    pub(super) content: Bytes,
}

impl Message {
    /// Returns the content as it was sent.
    pub(crate) fn content(&self) -> &Bytes {
        &self.content
    }
}

/// Removes the next complete message from `buffer`. Returns `None` while the message is incomplete.
pub(crate) fn take_message(buffer: &mut BytesMut) -> Result<Option<Message>, WireError> {
    take_message_within(buffer, MESSAGE_BYTES_MAX)
}

/// Does the same as [`take_message`] for a message of at most `limit` bytes.
pub(crate) fn take_message_within(buffer: &mut BytesMut, limit: usize) -> Result<Option<Message>, WireError> {
    let Some(length) = buffer.first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes(*length) as usize;
    if !(MESSAGE_HEAD_BYTES - 4..=limit).contains(&length) {
        return Err(WireError::Length { length, limit });
    }
    if buffer.len() < 4 + length {
        // Reserving space for the rest lets a large message arrive in few reads.
        buffer.reserve(4 + length - buffer.len());
        return Ok(None);
    }
    let mut bytes = buffer.split_to(4 + length).freeze();
    bytes.advance(4);
    let kind = bytes.get_u8();
    let kind = MessageKind::from_byte(kind).ok_or(WireError::Kind(kind))?;
    let id = bytes.get_u64_le();
    Ok(Some(Message { kind, id, content: bytes }))
}

/// Appends a message whose content `write` produces.
pub(super) fn put_message(out: &mut BytesMut, kind: MessageKind, id: u64, write: impl FnOnce(&mut BytesMut)) {
    let start = put_head(out, kind, id);
    write(out);
    set_length(out, start, 0);
}

/// Appends a message head with a placeholder for the length. Returns its offset in `out`, to be passed to [`set_length`].
pub(super) fn put_head(out: &mut BytesMut, kind: MessageKind, id: u64) -> usize {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u8(kind as u8);
    out.put_u64_le(id);
    start
}

/// Fills in the length field of the message that begins at `out[start]`. `outside` is the number of further bytes of the message
/// that are sent from other buffers.
pub(super) fn set_length(out: &mut BytesMut, start: usize, outside: usize) {
    let length = (out.len() - start - 4 + outside) as u32;
    out[start..start + 4].copy_from_slice(&length.to_le_bytes());
}
