//! A multiplexed connection between two members, over which one forwards its clients' requests to the other. It carries many byte
//! streams, each with a flow-control window, and commands that belong to no stream. Each frame has this layout:
//!
//! | offset | size | field (little-endian) |
//! |---|---|---|
//! | 0 | 4 | length of the content |
//! | 4 | 1 | kind |
//! | 5 | 4 | stream, 0 for a command |
//! | 9 | | content |
//!
//! A stream carries one client's connection: its first frame holds the id and the address of that connection, and both
//! sides can close it. A side sends no more data than the receiver's window allows.

use std::io::{self, ErrorKind};
use std::net::{Shutdown, SocketAddr};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use raftmq_remoting::encode::{EncodeError, encode_command};
use raftmq_remoting::{Command, frame};
use raftmq_world::hash::HashMap;
use raftmq_world::{ReadHalf, Socket, Stream};
use tokio::io::{AsyncReadExt, ReadBuf};

use crate::limits::{CALLS_PER_MUX_MAX, READ_BYTES_MAX, UNSHARED_BYTES_MAX};
use crate::network::buffers;
use crate::network::calls::{CallError, PendingCalls};
use crate::network::channel::Channel;

/// Bytes of a frame's header: length, kind and stream.
const FRAME_HEADER_BYTES: usize = 9;
/// Size of a stream's flow-control window in each direction: the most bytes that can be sent but not yet read by the receiver.
const STREAM_WINDOW_BYTES: usize = 256 * 1024;
/// Limits the content of a frame. It must have room for the largest command that a client may send.
const FRAME_CONTENT_BYTES_MAX: usize = frame::FRAME_LEN_MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum FrameKind {
    /// Opens a stream. The content is the id of the client's connection and the client's address.
    Open = 1,
    Data = 2,
    /// Reports the number of bytes that the receiver has read, so that the sender may send that many more.
    Window = 3,
    /// Closes a stream.
    End = 4,
    /// Carries a frame of the remoting protocol that belongs to no stream.
    Command = 5,
}

impl FrameKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [Self::Open, Self::Data, Self::Window, Self::End, Self::Command]
            .into_iter()
            .find(|kind| *kind as u8 == byte)
    }
}

/// An event that the reader of a [`MuxSession`] passes on to its caller.
pub(crate) enum MuxEvent {
    /// The other member has opened a stream to forward a client's requests. `client` is its id for that client's connection.
    StreamOpened { stream: Stream, client: u64, address: SocketAddr },
    /// The other member sent a request outside of any stream.
    Command(Command),
}

/// The sending side of a multiplexed connection to another member.
pub(crate) struct MuxSession {
    pub(crate) output: Arc<Channel>,
    streams: Mutex<StreamTable>,
    calls: PendingCalls,
}

#[derive(Default)]
struct StreamTable {
    open: HashMap<u32, Weak<MuxStream>>,
    last_number: u32,
}

/// The receiving side of a [`MuxSession`].
pub(crate) struct MuxReader {
    mux: Arc<MuxSession>,
    reader: ReadHalf,
    input: BytesMut,
}

impl MuxSession {
    /// Creates a session that writes to `output`, and its reader.
    pub(crate) fn new(output: Arc<Channel>, reader: ReadHalf) -> (Arc<Self>, MuxReader) {
        let calls = PendingCalls::new(CALLS_PER_MUX_MAX);
        let mux = Arc::new(Self { output, streams: Mutex::default(), calls });
        (mux.clone(), MuxReader { mux, reader, input: BytesMut::new() })
    }

    /// Sends the output. Returns when the connection is closed.
    pub(crate) async fn write_loop(&self) {
        self.output.write_loop().await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.output.is_closed()
    }

    /// Returns true if too much output is buffered to add something large now.
    pub(crate) fn is_congested(&self) -> bool {
        self.output.is_congested()
    }

    /// Waits until little enough output is buffered to add something large.
    pub(crate) async fn wait_to_write(&self) {
        self.output.wait_to_write().await;
    }

    /// Closes the connection and all its streams, and cancels unanswered requests.
    pub(crate) fn close(&self) {
        self.output.flush();
        self.output.close();
        self.calls.cancel_all();
        let open = std::mem::take(&mut self.streams.lock().open);
        for stream in open.values().filter_map(Weak::upgrade) {
            stream.mark_closed();
        }
    }

    /// Opens a stream for a client's connection.
    pub(crate) fn open_stream(self: &Arc<Self>, client: u64, address: SocketAddr) -> Stream {
        let mut streams = self.streams.lock();
        streams.last_number = match streams.last_number.wrapping_add(1) {
            0 => 1,
            next => next,
        };
        let number = streams.last_number;
        let stream = MuxStream::new(self.clone(), number);
        streams.open.insert(number, Arc::downgrade(&stream));
        drop(streams);
        self.write(FrameKind::Open, number, |out| {
            out.put_u64_le(client);
            out.put_slice(address.to_string().as_bytes());
        });
        if self.is_closed() {
            stream.mark_closed();
        }
        Stream::other(stream)
    }

    /// Sends a command that needs no answer.
    pub(crate) fn send_oneway(&self, command: &Command) {
        self.output.append(|out| {
            if let Err(error) = write_command(command, out) {
                tracing::warn!(%error, code = command.code, "a command for another member cannot be encoded");
            }
        });
        self.output.flush_soon();
    }

    /// Sends a request and waits for the answer, whose response code may be an error.
    pub(crate) async fn call(&self, request: Command, max_wait: Duration) -> Result<Command, CallError> {
        self.output.call_with(&self.calls, request, max_wait, write_command).await
    }

    /// Sends a frame for stream number `stream`. `content` writes its payload.
    fn write(&self, kind: FrameKind, stream: u32, content: impl FnOnce(&mut BytesMut)) {
        self.output.append(|out| write_frame(out, kind, stream, content));
        self.output.flush_soon();
    }

    fn stream(&self, number: u32) -> Option<Arc<MuxStream>> {
        self.streams.lock().open.get(&number)?.upgrade()
    }
}

/// Appends a frame whose content is written by `content`.
fn write_frame(out: &mut BytesMut, kind: FrameKind, stream: u32, content: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u8(kind as u8);
    out.put_u32_le(stream);
    content(out);
    // The length fits into 32 bits: contents are far below 4 GiB.
    let len = (out.len() - start - FRAME_HEADER_BYTES) as u32;
    out[start..start + 4].copy_from_slice(&len.to_le_bytes());
}

/// Appends the frame of a command, or nothing if the command cannot be encoded.
fn write_command(command: &Command, out: &mut BytesMut) -> Result<(), EncodeError> {
    let start = out.len();
    let mut encoded = Ok(());
    write_frame(out, FrameKind::Command, 0, |out| encoded = encode_command(command, out));
    encoded.inspect_err(|_| out.truncate(start))
}

fn protocol_error(violation: impl std::fmt::Display) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("protocol error: another member sent {violation}"))
}

impl MuxReader {
    /// Waits for the next event from the other member.
    ///
    /// # Errors
    /// The connection has ended, or the other member has violated the protocol.
    pub(crate) async fn next(&mut self) -> io::Result<MuxEvent> {
        loop {
            while let Some((kind, stream, content)) = self.next_frame()? {
                if let Some(event) = self.handle_frame(kind, stream, content)? {
                    return Ok(event);
                }
            }
            if self.input.is_empty() {
                buffers::recycle(std::mem::take(&mut self.input));
                self.reader.readable().await?;
                self.input = buffers::take_buffer();
            }
            self.input.reserve(READ_BYTES_MAX);
            if self.reader.read_buf(&mut self.input).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Takes the next complete frame from the input buffer, and returns its kind, stream number and content.
    fn next_frame(&mut self) -> io::Result<Option<(FrameKind, u32, BytesMut)>> {
        let Some(header) = self.input.first_chunk::<FRAME_HEADER_BYTES>() else { return Ok(None) };
        let mut header = &header[..];
        let len = header.get_u32_le() as usize;
        let kind = header.get_u8();
        let stream = header.get_u32_le();
        if len > FRAME_CONTENT_BYTES_MAX {
            return Err(protocol_error(format_args!("{len} bytes at once")));
        }
        let kind = FrameKind::from_byte(kind)
            .ok_or_else(|| protocol_error(format_args!("an unknown kind, {kind}")))?;
        if self.input.len() < FRAME_HEADER_BYTES + len {
            self.input.reserve(FRAME_HEADER_BYTES + len - self.input.len());
            return Ok(None);
        }
        self.input.advance(FRAME_HEADER_BYTES);
        Ok(Some((kind, stream, self.input.split_to(len))))
    }

    /// Handles a frame for the stream with this `number`. Returns an event if the frame opens a stream or carries a request.
    fn handle_frame(
        &self,
        kind: FrameKind,
        number: u32,
        mut content: BytesMut,
    ) -> io::Result<Option<MuxEvent>> {
        match kind {
            FrameKind::Open => {
                let client =
                    content.try_get_u64_le().map_err(|_| protocol_error("an incomplete open frame"))?;
                let address = std::str::from_utf8(&content).ok().and_then(|text| text.parse().ok());
                let address =
                    address.ok_or_else(|| protocol_error("an open frame without a valid address"))?;
                let stream = MuxStream::new(self.mux.clone(), number);
                self.mux.streams.lock().open.insert(number, Arc::downgrade(&stream));
                return Ok(Some(MuxEvent::StreamOpened { stream: Stream::other(stream), client, address }));
            }
            FrameKind::Command => {
                let frame = frame::decode(&mut content, FRAME_CONTENT_BYTES_MAX).map_err(protocol_error)?;
                // The command may originate from a client. An invalid one must not close this connection, which other
                // clients share.
                match Command::decode(frame.ok_or_else(|| protocol_error("an incomplete command"))?) {
                    Ok(command) if command.is_response() => self.mux.calls.complete(command),
                    Ok(command) => return Ok(Some(MuxEvent::Command(command))),
                    Err(error) => {
                        tracing::warn!(%error, "another member sent a command that cannot be decoded")
                    }
                }
            }
            // Frames for a stream that this side has closed are ignored: the other member sent them before it
            // learned of the close.
            FrameKind::Data => {
                if let Some(stream) = self.mux.stream(number) {
                    stream.receive(&content)?;
                }
            }
            FrameKind::Window => {
                let read =
                    content.try_get_u32_le().map_err(|_| protocol_error("an incomplete window frame"))?;
                if let Some(stream) = self.mux.stream(number) {
                    stream.extend_send_window(read as usize);
                }
            }
            FrameKind::End => {
                if let Some(stream) = self.mux.stream(number) {
                    stream.mark_closed();
                }
            }
        }
        Ok(None)
    }
}

/// One end of a client's connection that is carried by a [`MuxSession`].
struct MuxStream {
    mux: Arc<MuxSession>,
    number: u32,
    state: Mutex<StreamState>,
}

struct StreamState {
    received_data: BytesMut,
    /// Bytes that were read here and not yet reported to the other member.
    unreported_read_bytes: usize,
    /// Number of bytes that can still be sent before the other member has to extend the window.
    send_window: usize,
    /// True if no more data is sent or received. Data that has arrived can still be read.
    is_closed: bool,
    read_waker: Option<Waker>,
    write_waker: Option<Waker>,
}

impl std::fmt::Debug for MuxStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "MuxStream({})", self.number)
    }
}

impl MuxStream {
    fn new(mux: Arc<MuxSession>, number: u32) -> Arc<Self> {
        let state = StreamState {
            received_data: BytesMut::new(),
            unreported_read_bytes: 0,
            send_window: STREAM_WINDOW_BYTES,
            is_closed: false,
            read_waker: None,
            write_waker: None,
        };
        Arc::new(Self { mux, number, state: Mutex::new(state) })
    }

    /// Buffers data from the other member and wakes the reader. Fails if the data exceeds the flow control window.
    fn receive(&self, data: &[u8]) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Ok(());
        }
        if state.received_data.len() + data.len() > STREAM_WINDOW_BYTES {
            return Err(protocol_error("more data than the window allows"));
        }
        // A few bytes that a client does not read must not keep a large buffer of the pool.
        if state.received_data.is_empty() && data.len() > UNSHARED_BYTES_MAX {
            state.received_data = buffers::take_buffer();
        }
        state.received_data.extend_from_slice(data);
        wake(&mut state.read_waker);
        Ok(())
    }

    fn extend_send_window(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.send_window = state.send_window.saturating_add(bytes).min(STREAM_WINDOW_BYTES);
        wake(&mut state.write_waker);
    }

    /// Ends sending and receiving; data that has arrived can still be read. Returns false if the stream was already closed.
    fn mark_closed(&self) -> bool {
        let mut state = self.state.lock();
        let is_new = !std::mem::replace(&mut state.is_closed, true);
        wake(&mut state.read_waker);
        wake(&mut state.write_waker);
        is_new
    }

    /// Closes the stream and tells the other member.
    fn close(&self) {
        if self.mark_closed() {
            self.mux.write(FrameKind::End, self.number, |_| ());
        }
        self.mux.streams.lock().open.remove(&self.number);
    }
}

fn wake(waker: &mut Option<Waker>) {
    if let Some(waker) = waker.take() {
        waker.wake();
    }
}

impl Drop for MuxStream {
    fn drop(&mut self) {
        self.close();
    }
}

impl Socket for MuxStream {
    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.received_data.is_empty() {
            if state.is_closed {
                return Poll::Ready(Ok(()));
            }
            state.read_waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let len = state.received_data.len().min(buf.remaining());
        buf.put_slice(&state.received_data[..len]);
        state.received_data.advance(len);
        if state.received_data.is_empty() {
            let buffer = std::mem::take(&mut state.received_data);
            if len > UNSHARED_BYTES_MAX {
                buffers::recycle(buffer);
            }
        }
        state.unreported_read_bytes += len;
        let should_report = state.unreported_read_bytes >= STREAM_WINDOW_BYTES / 2 && !state.is_closed;
        let read = if should_report { std::mem::take(&mut state.unreported_read_bytes) } else { 0 };
        drop(state);
        if read > 0 {
            // The number fits into 32 bits: it is at most the size of the window.
            self.mux.write(FrameKind::Window, self.number, |out| out.put_u32_le(read as u32));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if !state.received_data.is_empty() || state.is_closed {
            return Poll::Ready(Ok(()));
        }
        state.read_waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.poll_writable(cx) {
            Poll::Ready(Ok(())) => Poll::Ready(self.try_write(bytes)),
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Pending => Poll::Pending,
        }
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.state.lock();
        if state.send_window > 0 || state.is_closed {
            return Poll::Ready(Ok(()));
        }
        state.write_waker = Some(cx.waker().clone());
        Poll::Pending
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let len = {
            let mut state = self.state.lock();
            if state.is_closed {
                return Err(ErrorKind::BrokenPipe.into());
            }
            let len = bytes.len().min(state.send_window);
            if len == 0 && !bytes.is_empty() {
                return Err(ErrorKind::WouldBlock.into());
            }
            state.send_window -= len;
            len
        };
        self.mux.write(FrameKind::Data, self.number, |out| out.put_slice(&bytes[..len]));
        Ok(len)
    }

    /// Closes both directions, as a stream cannot be half open.
    fn shut(&self, _how: Shutdown) {
        self.close();
    }
}
