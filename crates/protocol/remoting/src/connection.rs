//! A connection to a server. Many callers send requests at the same time, and responses are matched by `opaque`.
//!
//! One task reads from and writes to the socket. Callers append encoded frames to a shared buffer, which is sent with one
//! write. Requests from the server go into an optional channel, whose receiver can answer them. When the connection
//! closes, every waiting caller gets an error that says whether its request was sent completely. If it was not, the
//! server cannot have executed it.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_world::hash::HashMap;
use raftmq_world::{Credentials, KeepAlive, Network, ReadHalf, Stream, WriteHalf};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc::Sender;
use tokio::sync::{Notify, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::command::Command;
use crate::encode::{EncodeError, encode_command};
use crate::frame::{self, FRAME_LEN_MAX};
use crate::signature::sign_frames;

/// Limits the bytes of encoded requests that wait to be written to the socket. Two frames of maximum size fit.
const UNWRITTEN_BYTES_MAX: usize = 2 * FRAME_LEN_MAX;
/// Each read has a buffer of at least this many bytes.
const READ_BUFFER_BYTES_MIN: usize = 64 * 1024;
/// An empty write buffer with a larger capacity than this is freed.
const RETAINED_WRITE_BUFFER_BYTES_MAX: usize = 1024 * 1024;
/// A connection is closed after this many timeouts in a row if it also received nothing for [`SILENCE_TIMEOUT`].
const CONSECUTIVE_TIMEOUTS_MAX: u32 = 3;
/// TCP keep-alive settings. If the server's machine goes down without closing the connection, they reveal the dead connection
/// within seconds of the machine coming back.
const KEEP_ALIVE: KeepAlive =
    KeepAlive { after: Duration::from_secs(1), interval: Duration::from_secs(1), probes: 10 };
/// Repeated request timeouts close a connection only if it has received nothing for this long; see [`CONSECUTIVE_TIMEOUTS_MAX`].
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reasons for which a request got no response.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The connection could not be established.
    #[error("cannot connect to {addr}: {reason}")]
    Connect {
        addr: String,
        /// The error of the operating system, or the timeout.
        reason: String,
    },
    /// The request was not sent completely: the connection closed first, or a local limit was reached.
    #[error("request not sent to {addr}: {reason}")]
    NotSent {
        addr: String,
        /// The reason for which the connection closed, or the limit that was reached.
        reason: String,
    },
    /// The connection closed after the request was sent, so the peer may have executed it.
    #[error("no answer from {addr}: {reason}")]
    Lost {
        addr: String,
        /// The reason for which the connection closed.
        reason: String,
    },
    /// No response arrived in time.
    #[error("no answer from {addr} within {} ms", waited.as_millis())]
    Timeout {
        addr: String,
        /// The timeout that the caller has set.
        waited: Duration,
        /// True if the request had already been queued for writing, so the peer might have executed it.
        sent: bool,
    },
    /// The request is too large for a frame.
    #[error("the request for {addr} cannot be encoded: {source}")]
    Encode {
        addr: String,
        /// Says which part of the request is too large.
        source: EncodeError,
    },
}

impl CallError {
    /// Returns true if the peer may have executed the request.
    pub fn may_have_been_executed(&self) -> bool {
        matches!(self, Self::Lost { .. } | Self::Timeout { sent: true, .. })
    }
}

/// Returns the instant `timeout` from now, or 30 years from now if that would overflow.
pub fn deadline_in(timeout: Duration) -> Instant {
    const FAR_FUTURE: Duration = Duration::from_secs(30 * 365 * 24 * 60 * 60);
    let now = Instant::now();
    now.checked_add(timeout).unwrap_or_else(|| now + FAR_FUTURE)
}

/// A connection to a broker or a name server. It closes when it is dropped.
#[derive(Debug)]
pub struct Connection {
    shared: Arc<SharedConnection>,
}

/// A request that the server has sent to this client.
#[derive(Debug)]
pub struct PeerRequest {
    pub command: Command,
    shared: Arc<SharedConnection>,
}

impl PeerRequest {
    /// Returns the address of the server that sent the request.
    pub fn addr(&self) -> &str {
        &self.shared.addr
    }

    /// Sends a response, unless the server expects none or the connection is closed.
    pub fn reply(&self, mut answer: Command) {
        if self.command.is_oneway() {
            return;
        }
        answer.opaque = self.command.opaque;
        if let Err(error) = self.shared.queue_answer(&answer) {
            tracing::debug!(
                addr = self.addr(),
                code = self.command.code,
                %error,
                "a response to the peer was not sent"
            );
        }
    }
}

#[derive(Debug)]
struct SharedConnection {
    addr: String,
    /// Signs every request, if set.
    credentials: Option<Credentials>,
    /// Channel for the server's requests. Without one they are ignored.
    requests: Option<Sender<PeerRequest>>,
    state: Mutex<ConnectionState>,
    /// Limits the number of requests that await a response. Each of them holds one permit.
    in_flight: Semaphore,
    /// Notified when the write buffer has new data.
    output_queued: Notify,
    /// Notified when the write buffer was emptied or the connection has closed.
    buffer_drained: Notify,
    /// Notified when the connection should close.
    close_requested: Notify,
}

#[derive(Debug)]
struct ConnectionState {
    unwritten: BytesMut,
    /// Number of bytes that were ever added to `unwritten`.
    queued_bytes: u64,
    /// Number of bytes that were ever written to the socket. It never exceeds `queued_bytes`.
    written_bytes: u64,
    waiters: HashMap<i32, ResponseWaiter>,
    next_opaque: i32,
    /// Set when the connection has closed.
    close_reason: Option<String>,
    timeouts_in_a_row: u32,
    last_received_at: Instant,
}

#[derive(Debug)]
struct ResponseWaiter {
    /// Value of `queued_bytes` right after this request was queued. The request has been sent completely once `written_bytes`
    /// reaches this value.
    frame_end: u64,
    answer: oneshot::Sender<Result<Command, CallError>>,
}

impl Connection {
    /// Connects to a server. At most `in_flight_max` requests wait for a response at a time; further callers wait for
    /// their turn.
    pub async fn connect(
        network: &dyn Network,
        addr: &str,
        timeout: Duration,
        in_flight_max: usize,
    ) -> Result<Self, CallError> {
        Self::connect_with(network, addr, timeout, in_flight_max, None).await
    }

    /// Connects like [`Connection::connect`]. The server's requests go into the channel `requests`.
    pub async fn connect_with(
        network: &dyn Network,
        addr: &str,
        timeout: Duration,
        in_flight_max: usize,
        requests: Option<Sender<PeerRequest>>,
    ) -> Result<Self, CallError> {
        let failed = |reason: String| CallError::Connect { addr: addr.to_owned(), reason };
        let connecting = tokio::time::timeout(timeout, network.connect(addr)).await;
        let stream = connecting
            .map_err(|_| failed(format!("no connection within {} ms", timeout.as_millis())))?
            .and_then(|stream| stream.keep_alive(KEEP_ALIVE).map(|()| stream))
            .map_err(|error| failed(error.to_string()))?;
        let shared = Arc::new(SharedConnection {
            addr: addr.to_owned(),
            credentials: network.credentials().cloned(),
            requests,
            state: Mutex::new(ConnectionState {
                unwritten: BytesMut::new(),
                queued_bytes: 0,
                written_bytes: 0,
                waiters: HashMap::default(),
                next_opaque: 1,
                close_reason: None,
                timeouts_in_a_row: 0,
                last_received_at: Instant::now(),
            }),
            in_flight: Semaphore::new(in_flight_max.max(1)),
            output_queued: Notify::new(),
            buffer_drained: Notify::new(),
            close_requested: Notify::new(),
        });
        tokio::spawn(run_socket(shared.clone(), stream));
        Ok(Self { shared })
    }

    /// Returns the server's address as it was passed to [`Connection::connect`].
    pub fn addr(&self) -> &str {
        &self.shared.addr
    }

    /// Returns true if the connection has closed.
    pub fn is_closed(&self) -> bool {
        self.shared.state.lock().close_reason.is_some()
    }

    /// Waits until the connection has closed.
    pub async fn closed(&self) {
        loop {
            // Create the future before checking `is_closed`, so that a close right after the check is not missed.
            let changed = self.shared.buffer_drained.notified();
            if self.is_closed() {
                return;
            }
            changed.await;
        }
    }

    /// Closes the connection. Callers that wait for a response get an error.
    pub fn close(&self) {
        self.shared.close("closed");
    }

    /// Sends a request and returns the response, even if its code is an error.
    pub async fn call(&self, mut request: Command, timeout: Duration) -> Result<Command, CallError> {
        self.exchange(timeout, |opaque, out| {
            request.opaque = opaque;
            encode_command(&request, out)
        })
        .await
    }

    /// Sends a request that expects no response. Returns when the request is in the write buffer.
    pub async fn call_oneway(&self, request: Command, timeout: Duration) -> Result<(), CallError> {
        let mut request = request.oneway();
        self.send_oneway(timeout, |opaque, out| {
            request.opaque = opaque;
            encode_command(&request, out)
        })
        .await
    }

    /// Sends a request like [`Connection::call`]. `encode` is called with the assigned `opaque`, and writes the frame.
    pub async fn exchange(
        &self,
        timeout: Duration,
        encode: impl FnOnce(i32, &mut BytesMut) -> Result<(), EncodeError>,
    ) -> Result<Command, CallError> {
        let shared = &*self.shared;
        let deadline = deadline_in(timeout);
        let too_late = |sent| CallError::Timeout { addr: shared.addr.clone(), waited: timeout, sent };
        let permit = timeout_at(deadline, shared.in_flight.acquire()).await;
        let _permit = permit.map_err(|_| too_late(false))?.map_err(|_| shared.not_sent_error("closed"))?;
        timeout_at(deadline, shared.wait_for_buffer_space()).await.map_err(|_| too_late(false))?;
        let (answer, answered) = oneshot::channel();
        let opaque = shared.queue_request(Some(answer), encode)?;
        let _guard = ResponseWaiterGuard { shared, opaque };
        match timeout_at(deadline, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(CallError::Lost { addr: shared.addr.clone(), reason: "abandoned".to_owned() }),
            Err(_) => {
                shared.count_timeout();
                Err(too_late(true))
            }
        }
    }

    /// Sends a request like [`Connection::call_oneway`]. `encode` is called with the assigned `opaque`, and writes the frame.
    pub async fn send_oneway(
        &self,
        timeout: Duration,
        encode: impl FnOnce(i32, &mut BytesMut) -> Result<(), EncodeError>,
    ) -> Result<(), CallError> {
        let shared = &*self.shared;
        let too_late = |_| CallError::Timeout { addr: shared.addr.clone(), waited: timeout, sent: false };
        tokio::time::timeout(timeout, shared.wait_for_buffer_space()).await.map_err(too_late)?;
        shared.queue_request(None, encode).map(drop)
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.shared.close("this process has closed the connection");
    }
}

impl SharedConnection {
    fn not_sent_error(&self, reason: &str) -> CallError {
        CallError::NotSent { addr: self.addr.clone(), reason: reason.to_owned() }
    }

    async fn wait_for_buffer_space(&self) {
        loop {
            let drained = self.buffer_drained.notified();
            tokio::pin!(drained);
            // Subscribe to the notification before checking for buffer space, so that one sent right after the check is not
            // missed.
            drained.as_mut().enable();
            if self.state.lock().has_buffer_space() {
                return;
            }
            drained.await;
        }
    }

    /// Appends a request to the write buffer, and returns its `opaque`. If `answer` is given, the response is delivered to it.
    fn queue_request(
        &self,
        answer: Option<oneshot::Sender<Result<Command, CallError>>>,
        encode: impl FnOnce(i32, &mut BytesMut) -> Result<(), EncodeError>,
    ) -> Result<i32, CallError> {
        let mut state = self.state.lock();
        if let Some(reason) = &state.close_reason {
            return Err(self.not_sent_error(reason));
        }
        let opaque = state.take_opaque();
        let before = state.unwritten.len();
        let encoded = match &self.credentials {
            None => encode(opaque, &mut state.unwritten),
            Some(credentials) => {
                let mut unsigned = BytesMut::new();
                encode(opaque, &mut unsigned)
                    .and_then(|()| sign_frames(unsigned, credentials, &mut state.unwritten))
            }
        };
        encoded.map_err(|source| CallError::Encode { addr: self.addr.clone(), source })?;
        state.queued_bytes += (state.unwritten.len() - before) as u64;
        if let Some(answer) = answer {
            let frame_end = state.queued_bytes;
            state.waiters.insert(opaque, ResponseWaiter { frame_end, answer });
        }
        drop(state);
        self.output_queued.notify_one();
        Ok(opaque)
    }

    /// Appends the response to a server's request to the write buffer. The caller must have set its `opaque`.
    fn queue_answer(&self, answer: &Command) -> Result<(), CallError> {
        if !self.state.lock().has_buffer_space() {
            return Err(self.not_sent_error("the write buffer is full"));
        }
        self.queue_request(None, |_, out| encode_command(answer, out)).map(drop)
    }

    /// Passes a received response to the caller that waits for it, or handles a request from the server.
    fn handle_command(self: &Arc<Self>, command: Command) {
        let waiter = {
            let mut state = self.state.lock();
            state.timeouts_in_a_row = 0;
            state.last_received_at = Instant::now();
            if command.is_response() { state.waiters.remove(&command.opaque) } else { None }
        };
        match waiter {
            // The send fails only if the caller has stopped waiting.
            Some(waiter) => drop(waiter.answer.send(Ok(command))),
            None if command.is_response() => {
                tracing::trace!(
                    addr = self.addr,
                    code = command.code,
                    "a response has arrived, but no request is waiting for it"
                );
            }
            None => self.handle_request(command),
        }
    }

    /// Passes a request from the server to the `requests` channel. If the channel is full, the request is dropped, as the server
    /// will repeat it.
    fn handle_request(self: &Arc<Self>, command: Command) {
        let code = command.code;
        let request = PeerRequest { command, shared: self.clone() };
        let Some(requests) = &self.requests else {
            return tracing::trace!(addr = self.addr, code, "an unexpected request");
        };
        if requests.try_send(request).is_err() {
            tracing::warn!(
                addr = self.addr,
                code,
                "a request of the peer was dropped, because too many requests are waiting"
            );
        }
    }

    /// Records that a request timed out, and closes the connection if the server appears to be dead.
    fn count_timeout(&self) {
        let mut state = self.state.lock();
        state.timeouts_in_a_row += 1;
        let is_unresponsive = state.timeouts_in_a_row >= CONSECUTIVE_TIMEOUTS_MAX
            && state.last_received_at.elapsed() >= SILENCE_TIMEOUT;
        drop(state);
        if is_unresponsive {
            self.close("silent");
        }
    }

    /// Closes the connection and sends an error to all callers that wait. Only the first call has an effect.
    fn close(&self, reason: &str) {
        let mut state = self.state.lock();
        if state.close_reason.is_some() {
            return;
        }
        state.close_reason = Some(reason.to_owned());
        let written_bytes = state.written_bytes;
        let waiters = std::mem::take(&mut state.waiters);
        state.unwritten = BytesMut::new();
        drop(state);
        for waiter in waiters.into_values() {
            let error = if waiter.frame_end <= written_bytes {
                CallError::Lost { addr: self.addr.clone(), reason: reason.to_owned() }
            } else {
                self.not_sent_error(reason)
            };
            // The send fails only if the caller has stopped waiting.
            drop(waiter.answer.send(Err(error)));
        }
        self.buffer_drained.notify_waiters();
        self.close_requested.notify_one();
    }
}

impl ConnectionState {
    /// Returns true if a sender does not have to wait: the write buffer has space, or the connection has closed.
    fn has_buffer_space(&self) -> bool {
        self.unwritten.len() < UNWRITTEN_BYTES_MAX || self.close_reason.is_some()
    }

    /// Allocates the next `opaque` (request id), skipping those of requests that still await a response.
    fn take_opaque(&mut self) -> i32 {
        loop {
            let opaque = self.next_opaque;
            self.next_opaque = opaque.checked_add(1).unwrap_or(1);
            // The loop terminates, as there are far more `opaque` values than requests in flight.
            if !self.waiters.contains_key(&opaque) {
                return opaque;
            }
        }
    }
}

/// Removes a request from the table of waiters when its caller has the response or has stopped waiting.
struct ResponseWaiterGuard<'a> {
    shared: &'a SharedConnection,
    opaque: i32,
}

impl Drop for ResponseWaiterGuard<'_> {
    fn drop(&mut self) {
        self.shared.state.lock().waiters.remove(&self.opaque);
    }
}

/// Reads from and writes to the socket until either direction ends or the connection is closed.
async fn run_socket(shared: Arc<SharedConnection>, stream: Stream) {
    let (reader, writer) = stream.into_split();
    let reason = tokio::select! {
        reason = read_commands(&shared, reader) => reason,
        reason = write_queued_frames(&shared, writer) => reason,
        () = shared.close_requested.notified() => return,
    };
    shared.close(&reason);
}

/// Reads and dispatches incoming commands until the connection ends, and returns the reason why it ended.
async fn read_commands(shared: &Arc<SharedConnection>, mut reader: ReadHalf) -> String {
    let mut input = BytesMut::new();
    loop {
        // If `input` holds a partial frame, `frame::decode` has already checked its length, so this reserves at most
        // `FRAME_LEN_MAX` bytes.
        input.reserve(frame::missing_bytes(&input).unwrap_or(0).max(READ_BUFFER_BYTES_MIN));
        match reader.read_buf(&mut input).await {
            Ok(0) => return "closed by the peer".to_owned(),
            Ok(_) => {}
            Err(error) => return format!("read: {error}"),
        }
        loop {
            match frame::decode(&mut input, FRAME_LEN_MAX) {
                Ok(None) => break,
                Ok(Some(frame)) => match Command::decode(frame) {
                    Ok(command) => shared.handle_command(command),
                    Err(error) => return format!("bad header from the peer: {error}"),
                },
                Err(error) => return format!("bad frame from the peer: {error}"),
            }
        }
    }
}

/// Writes queued frames to the socket until a write fails, and returns the error text.
async fn write_queued_frames(shared: &SharedConnection, mut writer: WriteHalf) -> String {
    let mut output = BytesMut::new();
    loop {
        shared.output_queued.notified().await;
        std::mem::swap(&mut output, &mut shared.state.lock().unwritten);
        shared.buffer_drained.notify_waiters();
        let mut at = 0;
        while at < output.len() {
            match writer.write(&output[at..]).await {
                Ok(0) => return "write: the socket accepts no data".to_owned(),
                Ok(written) => {
                    at += written;
                    shared.state.lock().written_bytes += written as u64;
                }
                Err(error) => return format!("write: {error}"),
            }
        }
        output.clear();
        if output.capacity() > RETAINED_WRITE_BUFFER_BYTES_MAX {
            output = BytesMut::new();
        }
    }
}
