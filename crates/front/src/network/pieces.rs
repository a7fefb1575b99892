//! The pieces of an answer with large messages, and their form between two members.
//!
//! All members have the same log (*Invariant 1* of `ARCHITECTURE.md`). So the leader tells a follower only
//! where a large record is, and the follower sends it from its own log: see `group/record_sources.rs`.

use bytes::Bytes;
use raftmq_message::RecordView;

/// Request code between members: the sender understands [`ForwardedPiece`]s in answers.
pub(crate) const POSITIONS_ACCEPTED: i32 = 100_030;
/// Request code between members: the body is a [`RecordPosition`], and that of the answer is the record.
pub(crate) const READ_RECORD: i32 = 100_031;
/// Response code between members: the body has the [`ForwardedPieces`] of the frame for the client.
pub(crate) const ANSWER_IN_PIECES: i32 = 100_032;

/// Encoded bytes, and the record that follows them. In a gRPC response, only the record's body follows.
pub(crate) struct Piece {
    pub(crate) head: Bytes,
    pub(crate) record: Option<Bytes>,
}

impl Piece {
    /// Returns the body of the record; no bytes without one.
    pub(crate) fn body(&self) -> Bytes {
        let body_of = |record: &Bytes| Some(record.slice_ref(RecordView::parse(record).ok()?.body()));
        self.record.as_ref().and_then(body_of).unwrap_or_default()
    }
}

impl From<Vec<u8>> for Piece {
    fn from(head: Vec<u8>) -> Self {
        Self { head: head.into(), record: None }
    }
}

#[derive(Clone, Copy, prost::Message)]
pub(crate) struct RecordPosition {
    #[prost(uint64, tag = "1")]
    pub(crate) physical_offset: u64,
    #[prost(uint32, tag = "2")]
    pub(crate) size: u32,
}

impl RecordPosition {
    /// Returns `None` unless `stored` is exactly one record.
    pub(crate) fn of(stored: &[u8]) -> Option<Self> {
        let record = RecordView::parse(stored).ok().filter(|record| record.total_size() == stored.len())?;
        let physical_offset = record.physical_offset().try_into().ok()?;
        Some(Self { physical_offset, size: stored.len().try_into().ok()? })
    }
}

#[derive(prost::Message)]
pub(crate) struct ForwardedPiece {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) head: Vec<u8>,
    #[prost(message, optional, tag = "2")]
    pub(crate) record: Option<RecordPosition>,
}

impl From<Piece> for ForwardedPiece {
    fn from(Piece { head, record }: Piece) -> Self {
        Self { head: head.into(), record: record.as_deref().and_then(RecordPosition::of) }
    }
}

#[derive(prost::Message)]
pub(crate) struct ForwardedPieces {
    #[prost(message, repeated, tag = "1")]
    pub(crate) pieces: Vec<ForwardedPiece>,
}
