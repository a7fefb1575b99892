//! Appends answers with messages or large bodies. A large message is copied only if it has to be rewritten,
//! so a client that does not read it holds no memory. Archived messages do, and count towards its share.

use bytes::{Bytes, BytesMut};
use prost::Message;
use raftmq_remoting::Serialization;
use raftmq_remoting::encode::{EncodeError, write_response};
use raftmq_store::LogSlice;

use crate::limits::PULL_BYTES_MAX;
use crate::network::channel::Channel;
use crate::network::output_buffer::Sink;
use crate::network::pieces::{ANSWER_IN_PIECES, ForwardedPiece, ForwardedPieces, Piece, RecordPosition};
use crate::network::shares::{Budget, guarded};

/// Returns true for a message in the log that is too large to share an answer to a pull with others.
fn is_large(records: &LogSlice) -> bool {
    records.len() > PULL_BYTES_MAX && !records.is_copy()
}

impl<S: Sink> Channel<S> {
    /// Appends the answer to the request with this `opaque`. Its body is the `len` bytes of `records`.
    pub(crate) fn append_records(
        &self,
        opaque: i32,
        encode_header: impl FnOnce(&mut BytesMut) -> Result<(), EncodeError>,
        records: &[LogSlice],
        len: usize,
    ) -> Result<(), EncodeError> {
        let mut encoded = Ok(());
        // A copy of small messages saves system calls, but needs memory.
        if len <= PULL_BYTES_MAX && self.account().admit(Budget::Output, len).is_ok() {
            self.append(|out| {
                encoded = encode_header(out)
                    .map(|()| records.iter().for_each(|slice| out.extend_from_slice(slice)));
            });
            return encoded;
        }
        if self.carrier.get().is_some_and(|mux| mux.accepts_positions()) && records.iter().any(is_large) {
            let mut header = BytesMut::new();
            encode_header(&mut header)?;
            return self.append_positions(opaque, header.into(), records);
        }
        let share = |slice: &LogSlice| match slice.is_copy() {
            true => guarded(slice.clone().into(), self.account().claim(Budget::Output, slice.len())),
            false => Bytes::from(slice.clone()),
        };
        let shared: Vec<_> = records.iter().map(share).collect();
        let mut output = self.output.lock();
        self.append_locked(&mut output, |out| encoded = encode_header(out));
        if encoded.is_ok() && !self.is_closed() {
            shared.into_iter().for_each(|bytes| output.append_shared(bytes));
        }
        encoded
    }

    /// Appends an answer whose records differ from those in the log.
    pub(crate) fn append_rewritten(
        &self,
        encode_header: impl FnOnce(&mut BytesMut) -> Result<(), EncodeError>,
        records: &[u8],
    ) -> Result<(), EncodeError> {
        let mut encoded = Ok(());
        self.append(|out| encoded = encode_header(out).map(|()| out.extend_from_slice(records)));
        encoded
    }

    fn append_positions(
        &self,
        opaque: i32,
        mut head: Vec<u8>,
        records: &[LogSlice],
    ) -> Result<(), EncodeError> {
        let mut pieces = Vec::new();
        let mut output = self.output.lock();
        for slice in records {
            let record = RecordPosition::of(slice).filter(|_| is_large(slice));
            if record.is_some() {
                output.count_as_appended(slice.len());
                pieces.push(ForwardedPiece { head: std::mem::take(&mut head), record });
            } else {
                head.extend_from_slice(slice);
            }
        }
        pieces.push(ForwardedPiece { head, record: None });
        let body = ForwardedPieces { pieces }.encode_to_vec();
        let mut encoded = Ok(());
        self.append_locked(&mut output, |out| {
            encoded = write_response(out, Serialization::Json, opaque, ANSWER_IN_PIECES, None, &[], &body);
        });
        encoded
    }

    /// Appends the pieces of one frame.
    pub(crate) fn append_pieces(&self, pieces: Vec<Piece>) {
        let mut output = self.output.lock();
        for Piece { head, record } in pieces {
            self.append_locked(&mut output, |out| out.extend_from_slice(&head));
            record.filter(|_| !self.is_closed()).into_iter().for_each(|record| output.append_shared(record));
        }
    }

    /// Appends a header, and a body that has its own claim on memory.
    pub(crate) fn append_claimed(&self, head: Bytes, body: Bytes) {
        self.append_pieces(vec![Piece { head, record: Some(body) }]);
    }
}
