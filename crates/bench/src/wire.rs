//! Buffers of a connection, and the exchange of bytes with its socket.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_remoting::signature::sign_frames;
use raftmq_world::{Credentials, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::frames::{Response, ResponseScanner};

/// The input buffer grows to at most this size, which is enough for the protocol's largest frame (16 MiB).
const INPUT_BYTES_MAX: usize = 17 * 1024 * 1024;
/// A connection without a response for this long is closed.
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Input and output buffers of a connection.
#[derive(Debug)]
pub(super) struct ConnectionBuffers {
    pub(super) input: InputBuffer,
    /// Requests, of which the first `written` bytes have been sent.
    pub(super) output: Vec<u8>,
    written: usize,
    /// Signs the requests before they are sent, if set.
    credentials: Option<Credentials>,
    /// The number of bytes at the start of `output` that are signed.
    signed: usize,
}

/// Received bytes; those from `taken` to `filled` are not decoded yet.
#[derive(Debug)]
pub(super) struct InputBuffer {
    scanner: ResponseScanner,
    bytes: Vec<u8>,
    filled: usize,
    taken: usize,
}

impl ConnectionBuffers {
    /// Creates empty buffers. The input buffer is `input_bytes` long at first and grows when a response does not fit.
    pub(super) fn new(input_bytes: usize) -> Self {
        let input = InputBuffer {
            scanner: ResponseScanner::default(),
            bytes: vec![0; input_bytes],
            filled: 0,
            taken: 0,
        };
        Self { input, output: Vec::new(), written: 0, credentials: None, signed: 0 }
    }

    pub(super) fn sign_with(&mut self, credentials: Option<&Credentials>) {
        self.credentials = credentials.cloned();
    }

    /// Empties the buffers, for a new connection.
    pub(super) fn clear(&mut self) {
        (self.input.filled, self.input.taken, self.written, self.signed) = (0, 0, 0, 0);
        self.output.clear();
    }

    /// Writes pending output and reads once. No bytes are lost if the returned future is dropped early.
    pub(super) async fn exchange(&mut self, stream: &mut Stream) -> Result<(), String> {
        match poll_fn(|cx| self.poll(stream, cx)).await.map_err(|e| e.to_string())? {
            0 => Err("closed by the server".to_owned()),
            read => {
                self.input.filled += read;
                Ok(())
            }
        }
    }

    /// Writes as much output as the stream accepts, then reads into the input buffer. Returns the number of bytes read.
    fn poll(&mut self, stream: &mut Stream, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Some(credentials) = &self.credentials {
            let mut signed = BytesMut::new();
            sign_frames(self.output[self.signed..].into(), credentials, &mut signed)
                .map_err(io::Error::other)?;
            self.output.truncate(self.signed);
            self.output.extend_from_slice(&signed);
            self.signed = self.output.len();
        }
        while self.written < self.output.len() {
            match Pin::new(&mut *stream).poll_write(cx, &self.output[self.written..]) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(Ok(written)) => self.written += written,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        if self.written == self.output.len() {
            self.output.clear();
            (self.written, self.signed) = (0, 0);
        }
        let mut read_buf = ReadBuf::new(self.input.spare_capacity());
        ready!(Pin::new(stream).poll_read(cx, &mut read_buf))?;
        Poll::Ready(Ok(read_buf.filled().len()))
    }
}

impl InputBuffer {
    /// Decodes the next complete response.
    #[inline]
    pub(super) fn next(&mut self) -> Result<Option<Response<'_>>, String> {
        let response = self.scanner.next(&self.bytes[self.taken..self.filled])?;
        self.taken += response.as_ref().map_or(0, |response| response.len);
        Ok(response)
    }

    /// Returns free buffer space for the next read.
    fn spare_capacity(&mut self) -> &mut [u8] {
        self.bytes.copy_within(self.taken..self.filled, 0);
        self.filled -= self.taken;
        self.taken = 0;
        if self.filled == self.bytes.len() {
            // `INPUT_BYTES_MAX` is always enough, because `ResponseScanner` rejects longer frames.
            self.bytes.resize((self.bytes.len() * 2).min(INPUT_BYTES_MAX), 0);
        }
        &mut self.bytes[self.filled..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_restored_from_any_split() {
        let header = |opaque: u32| format!("{{\"code\":0,\"flag\":1,\"opaque\":{opaque}}}");
        let mut stream = Vec::new();
        for opaque in 1..=40_u32 {
            let (header, body) = (header(opaque), vec![opaque as u8; opaque as usize * 3]);
            stream.extend_from_slice(&((header.len() + body.len() + 4) as u32).to_be_bytes());
            stream.extend_from_slice(&(header.len() as u32).to_be_bytes());
            stream.extend_from_slice(header.as_bytes());
            stream.extend_from_slice(&body);
        }
        for cut in [1, 7, 64, 1000] {
            let mut wire = ConnectionBuffers::new(16);
            let mut seen = 0;
            let mut rest = &stream[..];
            while !rest.is_empty() {
                let read_buf = wire.input.spare_capacity();
                let len = cut.min(read_buf.len()).min(rest.len());
                read_buf[..len].copy_from_slice(&rest[..len]);
                wire.input.filled += len;
                rest = &rest[len..];
                while let Some(response) = wire.input.next().unwrap() {
                    seen += 1;
                    assert_eq!(
                        (response.opaque, response.body),
                        (seen, &vec![seen as u8; seen as usize * 3][..])
                    );
                }
            }
            assert_eq!(seen, 40);
        }
    }
}
