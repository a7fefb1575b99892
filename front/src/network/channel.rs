//! The broker's end of a client's connection, to which any thread can write without blocking on the socket.
//!
//! A request is *open* until it is answered. A connection is *preserved* if the supervisor (the process that restarts the broker)
//! keeps its socket open, so that the next broker process inherits it.
//!
//! Written bytes are collected in one buffer, which a flush sends with one system call. If the socket is full, the
//! connection's writing task sends the rest. The channel does not interpret the bytes.
//!
//! | module | contents |
//! |---|---|
//! | `client_calls` | requests and commands that the broker sends to the client |
//! | `flow_control` | limits of open requests and of buffered output |
//! | `reply_history` | answers to sends that the client has received in time or missed |

mod client_calls;
mod flow_control;
mod reply_history;
#[cfg(test)]
mod tests;

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_access::Grants;
use raftmq_world::{CrashPolicy, PreservedConnection, WriteHalf};
use tokio::sync::Notify;

use crate::limits::{CALLS_PER_CONNECTION_MAX, Limits};
use crate::network::calls::PendingCalls;
use crate::network::gauge::Gauge;
use crate::network::output_buffer::{OutputBuffer, Sink};

/// A client's connection with its output, its limits and its open requests.
pub(crate) struct Channel<S: Sink = WriteHalf> {
    /// Unique among all connections of this process.
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    sink: S,
    output: Mutex<OutputBuffer>,
    /// Wakes the writing task when the socket is full.
    blocked: Notify,
    /// Wakes the reading task when the connection may be read again.
    resume: Notify,
    /// Wakes tasks that wait until less output is buffered.
    drained: Notify,
    open_requests: Gauge,
    open_bytes: Gauge,
    limits: ChannelLimits,
    /// Bytes that are buffered in the output of all channels.
    buffered_output: Arc<Gauge>,
    /// Requests that the broker has sent to this client.
    pub(crate) calls: PendingCalls,
    /// Time at which the client last sent something, in ms since the process started.
    active_ms: AtomicU64,
    closed: AtomicBool,
    timely_replies: Mutex<TimelyReplies>,
    /// Range of arrival times, in ms since the epoch, of the sends whose answers the client may have missed.
    missed_replies: Mutex<Range<i64>>,
    /// Set if the connection is preserved, so that the next broker process can resume it.
    preserved: OnceLock<Arc<PreservedConnection>>,
    /// The users and rights that the connection has used.
    pub(crate) grants: Mutex<Grants>,
    /// True once a request on this connection has proved who sends it.
    pub(crate) is_authenticated: AtomicBool,
    /// The bytes of output that were counted towards a rate limit.
    charged_output: AtomicU64,
}

/// A range of physical offsets in which every message from this connection was acknowledged before the client could time out.
#[derive(Default)]
struct TimelyReplies {
    /// Term of the leader that acknowledged the messages. Sends of other terms may have been answered by another
    /// member.
    term: u64,
    stored: Range<u64>,
}

/// The limits from [`Limits`] that apply to one channel.
#[derive(Clone, Copy)]
struct ChannelLimits {
    requests: usize,
    bytes: usize,
    output_pause: usize,
    output_close: usize,
    output_all: usize,
}

impl<S: Sink> Channel<S> {
    /// Creates a channel. `buffered` is the process-wide count of buffered output bytes, which all channels share.
    pub(crate) fn new(id: u64, peer: SocketAddr, sink: S, limits: &Limits, buffered: Arc<Gauge>) -> Self {
        Self {
            id,
            peer,
            sink,
            output: Mutex::new(OutputBuffer::new(buffered.clone())),
            blocked: Notify::new(),
            resume: Notify::new(),
            drained: Notify::new(),
            open_requests: Gauge::default(),
            open_bytes: Gauge::default(),
            limits: ChannelLimits {
                requests: limits.requests_per_connection,
                bytes: limits.bytes_per_connection,
                output_pause: limits.output_bytes_pause,
                output_close: limits.output_bytes_close,
                output_all: limits.output_bytes,
            },
            buffered_output: buffered,
            calls: PendingCalls::new(CALLS_PER_CONNECTION_MAX),
            active_ms: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            timely_replies: Mutex::default(),
            missed_replies: Mutex::default(),
            preserved: OnceLock::new(),
            grants: Mutex::default(),
            is_authenticated: AtomicBool::new(false),
            charged_output: AtomicU64::new(0),
        }
    }

    /// Lets `encode` append to the output without sending it. Call [`Channel::flush`] afterwards.
    pub(crate) fn append(&self, encode: impl FnOnce(&mut BytesMut)) {
        self.append_locked(&mut self.output.lock(), encode);
    }

    /// Appends to `output`, which the caller has locked. Closes the connection if the unsent bytes exceed `limits.output_close`.
    fn append_locked(&self, output: &mut OutputBuffer, encode: impl FnOnce(&mut BytesMut)) {
        if self.is_closed() {
            return;
        }
        output.append(encode);
        if output.len() > self.limits.output_close {
            tracing::warn!(
                event = "client-refused",
                peer = %self.peer, waiting = output.len(), limit = self.limits.output_close,
                "closing the connection of a client that does not read"
            );
            self.close_with_output(output);
        }
    }

    /// Sends the buffered output, or leaves it to the writing task if the socket is full.
    pub(crate) fn flush(&self) {
        let mut output = self.output.lock();
        if output.is_blocked() || output.is_empty() {
            return;
        }
        let was_full = output.len() > self.limits.output_pause;
        if let Err(error) = self.drain(&mut output) {
            tracing::debug!(peer = %self.peer, %error, "write failed");
            self.close_with_output(&mut output);
        }
        if was_full {
            self.drained.notify_waiters();
        }
        if output.is_blocked() {
            self.blocked.notify_one();
        }
    }

    /// Waits until the buffered output is at most `output_pause` bytes, then appends and flushes like [`Channel::write`].
    pub(crate) async fn write_when_drained(&self, encode: impl FnOnce(&mut BytesMut)) {
        loop {
            // Created before the check, so that a notification after the check is not missed.
            let drained = self.drained.notified();
            {
                let mut output = self.output.lock();
                if self.is_closed() || output.len() <= self.limits.output_pause {
                    self.append_locked(&mut output, encode);
                    break;
                }
            }
            drained.await;
        }
        self.flush();
    }

    /// Calls [`Channel::append`] and then [`Channel::flush`].
    pub(crate) fn write(&self, encode: impl FnOnce(&mut BytesMut)) {
        self.append(encode);
        self.flush();
    }

    /// Writes until the buffer is empty or the socket is full.
    fn drain(&self, output: &mut OutputBuffer) -> io::Result<()> {
        if let Some(preserved) = self.preserved.get() {
            output.record_byte_counts(preserved);
        }
        output.write_to(&self.sink)
    }

    /// Closes the connection. Its reading task notices that and removes it from the table of open connections.
    pub(crate) fn close(&self) {
        self.close_with_output(&mut self.output.lock());
    }

    /// Closes the connection and discards the unsent bytes in `output`, which the caller has locked.
    fn close_with_output(&self, output: &mut OutputBuffer) {
        if self.closed.swap(true, Ordering::AcqRel) {
            return;
        }
        output.clear();
        self.sink.shut();
        self.calls.cancel_all();
        self.blocked.notify_one();
        self.resume.notify_one();
        self.drained.notify_waiters();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn unsent_bytes(&self) -> usize {
        self.output.lock().len()
    }

    /// Returns the bytes of output that were not counted towards a rate limit yet.
    pub(crate) fn uncharged_output(&self) -> u64 {
        self.output.lock().appended().saturating_sub(self.charged_output.load(Ordering::Relaxed))
    }

    pub(crate) fn charge_output(&self, bytes: u64) {
        self.charged_output.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Records that the client has sent something.
    pub(crate) fn record_activity(&self, now_ms: u64) {
        self.active_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Returns the time at which the client last sent something, in ms since the process started.
    pub(crate) fn last_activity_ms(&self) -> u64 {
        self.active_ms.load(Ordering::Relaxed)
    }
}

impl Channel<WriteHalf> {
    /// Preserves the connection, so that the next broker process can resume it if this one is killed. Returns `None`
    /// without a supervisor.
    pub(crate) fn preserve(&self) -> Option<Arc<PreservedConnection>> {
        Some(self.resume_preserved(self.sink.preserve(CrashPolicy::Resume)?))
    }

    /// Delays the connection's reset after a crash: the next broker process resets it once it listens, rather than the kernel
    /// doing so at once. This avoids a race in Java clients from 5.3 on: if a connection closes just as one thread starts a send,
    /// they lose track of the requests that other threads have sent over it. By the time of the delayed reset, all threads are
    /// waiting for answers, so none is starting a send.
    pub(crate) fn preserve_until_reset(&self) -> Option<PreservedConnection> {
        self.sink.preserve(CrashPolicy::Reset)
    }

    /// Like [`Channel::preserve`], for a connection that is preserved already.
    pub(crate) fn resume_preserved(&self, preserved: PreservedConnection) -> Arc<PreservedConnection> {
        let mut output = self.output.lock();
        output.continue_byte_counts(&preserved);
        self.preserved.get_or_init(|| Arc::new(preserved)).clone()
    }

    /// Sends output that the socket did not take at once. Returns when the connection is closed.
    pub(crate) async fn write_loop(&self) {
        while !self.is_closed() {
            self.blocked.notified().await;
            while !self.is_closed() && self.output.lock().is_blocked() {
                if let Err(error) = self.write_when_possible().await {
                    tracing::debug!(peer = %self.peer, %error, "write failed");
                    self.close();
                }
                self.resume.notify_one();
                self.drained.notify_waiters();
            }
        }
    }

    async fn write_when_possible(&self) -> io::Result<()> {
        self.sink.writable().await?;
        self.drain(&mut self.output.lock())
    }
}

impl<S: Sink> std::fmt::Debug for Channel<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Channel({} {})", self.id, self.peer)
    }
}
