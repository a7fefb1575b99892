//! Output of one connection that its socket has not taken yet, and the counts of written bytes.
//!
//! The counts matter for a *preserved* connection, whose socket stays open across a broker restart. They are saved in its
//! *notes*, a byte area that also survives, so that the next process can tell whether a frame was left half written.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, BytesMut};
use raftmq_world::{PreservedConnection, WriteHalf};

use crate::network::buffers;
use crate::network::gauge::Gauge;

/// Where the notes store two counts of written bytes, both at frame boundaries. If the socket's own count equals either of them
/// after the process is killed, the client has received only complete frames.
pub(crate) const WRITTEN_COUNTS_AT: Range<usize> = 0..16;

/// Destination of a connection's output: a socket, or a buffer in tests.
pub(crate) trait Sink: Send + Sync {
    /// Writes as many bytes as the socket takes now, and returns their number.
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
    /// Closes the connection in both directions.
    fn shut(&self);
}

impl Sink for WriteHalf {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Self::try_write(self, bytes)
    }

    fn shut(&self) {
        Self::shut(self);
    }
}

/// Buffered output of one connection.
pub(crate) struct OutputBuffer {
    bytes: BytesMut,
    /// Bytes that are buffered for all connections of the process.
    process_total: Arc<Gauge>,
    /// True if the socket was full at the last write.
    is_blocked: bool,
    /// Bytes written to the connection. For a preserved connection, those of earlier processes are included.
    written: u64,
    /// Value of `written` when the buffer was last empty. That is always a frame boundary.
    complete_frames: u64,
    /// Bytes that this process has appended.
    appended: u64,
}

impl OutputBuffer {
    /// Creates an empty buffer. `process_total` is the count of buffered bytes that all connections share.
    pub(crate) fn new(process_total: Arc<Gauge>) -> Self {
        Self {
            bytes: BytesMut::new(),
            process_total,
            is_blocked: false,
            written: 0,
            complete_frames: 0,
            appended: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns true if the socket was full at the last write.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Lets `encode` append bytes.
    pub(crate) fn append(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        if self.bytes.is_empty() {
            self.bytes = buffers::take_buffer();
        }
        let before = self.bytes.len();
        encode(&mut self.bytes);
        let added = self.bytes.len().saturating_sub(before);
        self.process_total.add(added);
        self.appended += added as u64;
    }

    pub(crate) fn appended(&self) -> u64 {
        self.appended
    }

    /// Writes until the buffer is empty or the socket is full.
    pub(crate) fn write_to(&mut self, sink: &impl Sink) -> io::Result<()> {
        self.is_blocked = false;
        while !self.bytes.is_empty() {
            match sink.try_write(&self.bytes) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.bytes.advance(written);
                    self.written += written as u64;
                    self.process_total.sub(written);
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.is_blocked = true;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.complete_frames = self.written;
        buffers::recycle(std::mem::take(&mut self.bytes));
        Ok(())
    }

    /// Drops the buffered bytes and resets all counts.
    pub(crate) fn clear(&mut self) {
        self.process_total.sub(self.bytes.len());
        *self = Self::new(self.process_total.clone());
    }

    /// Initializes the byte counts from the socket of a newly preserved or inherited connection, and saves them in its notes.
    pub(crate) fn continue_byte_counts(&mut self, preserved: &PreservedConnection) {
        self.written = preserved.byte_counts().written;
        if self.bytes.is_empty() {
            self.complete_frames = self.written;
        }
        self.record_byte_counts(preserved);
    }

    /// Saves two frame boundaries in the notes: the bytes written when the buffer was last empty, and the total once the current
    /// buffer is written. Must be called before more bytes are written.
    pub(crate) fn record_byte_counts(&self, preserved: &PreservedConnection) {
        let all = self.written + self.bytes.len() as u64;
        preserved.write_notes(
            WRITTEN_COUNTS_AT.start,
            [self.complete_frames.to_le_bytes(), all.to_le_bytes()].as_flattened(),
        );
    }
}
