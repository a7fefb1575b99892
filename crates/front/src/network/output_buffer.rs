//! Output of one connection that its socket has not taken yet, and the counts of written bytes.
//!
//! The counts matter for a *preserved* connection, whose socket stays open across a broker restart. They are saved in its
//! *notes*, a byte area that also survives, so that the next process can tell whether a frame was left half written.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use raftmq_world::{PreservedConnection, WriteHalf};

use crate::network::buffers;
use crate::network::shares::{Account, Budget, Claim};

/// Where the notes store two counts of written bytes, both at frame boundaries. If the socket's own count equals either of them
/// after the process is killed, the client has received only complete frames.
pub(crate) const WRITTEN_COUNTS_AT: Range<usize> = 0..16;

/// A chunk takes about this much memory besides its bytes.
const CHUNK_OVERHEAD_BYTES: usize = 128;
/// A system call takes about as long as a copy of this many bytes.
const WRITE_COST_BYTES: usize = 4096;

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
    /// The output before `bytes`, each chunk with the memory that it counts as.
    chunks: VecDeque<(Bytes, usize)>,
    chunk_bytes: usize,
    bytes: BytesMut,
    memory: Claim,
    /// True if the connection's writing task has to send the rest.
    is_blocked: bool,
    /// Bytes written to the connection. For a preserved connection, those of earlier processes are included.
    written: u64,
    /// Value of `written` when the buffer was last empty. That is always a frame boundary.
    complete_frames: u64,
    /// Bytes that this process has appended.
    appended: u64,
}

impl OutputBuffer {
    pub(crate) fn new(account: &Arc<Account>) -> Self {
        Self {
            chunks: VecDeque::new(),
            chunk_bytes: 0,
            bytes: BytesMut::new(),
            memory: account.claim(Budget::Output, 0),
            is_blocked: false,
            written: 0,
            complete_frames: 0,
            appended: 0,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.chunk_bytes + self.bytes.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the memory that the output takes. Shared bytes do not count.
    pub(crate) fn memory(&self) -> usize {
        self.memory.amount()
    }

    pub(crate) fn move_to(&mut self, account: &Arc<Account>) {
        self.memory.move_to(account);
    }

    pub(crate) fn has_shared_bytes(&self) -> bool {
        !self.chunks.is_empty()
    }

    /// Returns true if the connection's writing task has to send the rest.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Lets `encode` append bytes.
    pub(crate) fn append(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        if self.is_empty() {
            self.bytes = buffers::take_buffer();
        }
        let before = self.bytes.len();
        encode(&mut self.bytes);
        let added = self.bytes.len().saturating_sub(before);
        self.memory.grow(added);
        self.appended += added as u64;
    }

    /// Appends bytes without copying them. They are a slice of the log, or have a claim of their own.
    pub(crate) fn append_shared(&mut self, shared: Bytes) {
        if !self.bytes.is_empty() {
            // A header must not keep a large buffer of the pool.
            self.chunks.push_back((Bytes::copy_from_slice(&self.bytes), self.bytes.len()));
            self.chunk_bytes += self.bytes.len();
            buffers::recycle(std::mem::take(&mut self.bytes));
        }
        if !shared.is_empty() {
            self.memory.grow(CHUNK_OVERHEAD_BYTES);
            self.chunk_bytes += shared.len();
            self.count_as_appended(shared.len());
            self.chunks.push_back((shared, CHUNK_OVERHEAD_BYTES));
        }
    }

    /// Counts bytes that the client gets towards its rate limit.
    pub(crate) fn count_as_appended(&mut self, bytes: usize) {
        self.appended += bytes as u64;
    }

    pub(crate) fn appended(&self) -> u64 {
        self.appended
    }

    /// Writes until the buffer is empty, the socket is full, or `bytes_max` bytes are written.
    pub(crate) fn write_to(&mut self, sink: &impl Sink, mut bytes_max: usize) -> io::Result<()> {
        self.is_blocked = true;
        while !self.is_empty() {
            if bytes_max == 0 {
                return Ok(());
            }
            let next = self.chunks.front().map_or(&self.bytes[..], |(chunk, _)| chunk);
            match sink.try_write(&next[..next.len().min(bytes_max)]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.advance(written);
                    bytes_max = bytes_max.saturating_sub(written.max(WRITE_COST_BYTES));
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.is_blocked = false;
        self.chunks = VecDeque::new();
        self.complete_frames = self.written;
        buffers::recycle(std::mem::take(&mut self.bytes));
        Ok(())
    }

    fn advance(&mut self, written: usize) {
        self.written += written as u64;
        let Some((chunk, memory)) = self.chunks.front_mut() else {
            self.bytes.advance(written);
            return self.memory.shrink(written);
        };
        chunk.advance(written);
        self.chunk_bytes -= written;
        if chunk.is_empty() {
            self.memory.shrink(*memory);
            self.chunks.pop_front();
        }
    }

    /// Drops the buffered bytes and resets the counts of written bytes.
    pub(crate) fn clear(&mut self) {
        *self = Self { appended: self.appended, ..Self::new(self.memory.account()) };
    }

    /// Initializes the byte counts from the socket of a newly preserved or inherited connection, and saves them in its notes.
    pub(crate) fn continue_byte_counts(&mut self, preserved: &PreservedConnection) {
        self.written = preserved.byte_counts().written;
        if self.is_empty() {
            self.complete_frames = self.written;
        }
        self.record_byte_counts(preserved);
    }

    /// Saves two frame boundaries in the notes: the bytes written when the buffer was last empty, and the total once the current
    /// buffer is written. Must be called before more bytes are written.
    pub(crate) fn record_byte_counts(&self, preserved: &PreservedConnection) {
        let all = self.written + self.len() as u64;
        preserved.write_notes(
            WRITTEN_COUNTS_AT.start,
            [self.complete_frames.to_le_bytes(), all.to_le_bytes()].as_flattened(),
        );
    }
}
