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
//! | `large_answers` | answers whose messages or bodies are not copied |
//! | `reply_history` | answers to sends that the client has received in time or missed |

mod client_calls;
mod flow_control;
mod large_answers;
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

use crate::limits::{
    BULK_BYTES_MIN, CALLS_PER_CONNECTION_MAX, CONNECTION_IDLE_TIMEOUT, Limits, TURN_BYTES_MAX,
    UNSHARED_BYTES_MAX,
};
use crate::network::calls::PendingCalls;
use crate::network::gauge::Gauge;
use crate::network::output_buffer::{OutputBuffer, Sink};
use crate::network::resumed_queues::ResumedQueues;
use crate::network::shares::{Account, Budget, Claim};

/// A client's connection with its output, its limits and its open requests.
pub(crate) struct Channel<S: Sink = WriteHalf> {
    /// Unique among all connections of this process.
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    sink: S,
    output: Mutex<OutputBuffer>,
    /// Wakes the writing task when the socket is full, or when output was left to it.
    has_output: Notify,
    /// Wakes the reading task when the connection may be read again.
    resume: Notify,
    /// Wakes tasks that wait until less output is buffered.
    drained: Notify,
    open_requests: Gauge,
    open_bytes: Mutex<Claim>,
    limits: ChannelLimits,
    /// The account until a user logs in.
    first_account: Arc<Account>,
    /// The account of the first user that has logged in.
    user_account: OnceLock<Arc<Account>>,
    /// The connection to the member that forwards this client's requests, if one does.
    carrier: OnceLock<Arc<Channel>>,
    /// True if the peer is a member that takes large records from its own log.
    accepts_positions: AtomicBool,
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
    /// The channel keeps the limits that the client has reported, so that a pop need not ask again.
    pub(crate) retry_limits: Mutex<Vec<RetryLimit>>,
    pub(crate) resumed_queues: Mutex<ResumedQueues>,
    /// True if an old C++ consumer sends messages back over this connection.
    pub(crate) carries_send_backs: AtomicBool,
    /// If the peer is a member, this is the address at which its clients reach it.
    pub(crate) store_host: OnceLock<SocketAddr>,
}

/// The number of retries after which a client gives up the messages of a consumer group.
pub(crate) struct RetryLimit {
    pub(crate) group: String,
    /// `None` if the client has not answered.
    pub(crate) limit: Option<i32>,
    /// In ms since the process started.
    pub(crate) asked_ms: u64,
}

/// A range of physical offsets in which every message from this connection was acknowledged before the client could time out.
#[derive(Default)]
struct TimelyReplies {
    /// Term of the leader that acknowledged the messages. Sends of other terms may have been answered by another
    /// member.
    term: u64,
    stored: Range<u64>,
    /// Counts the times that the client has had a reason to retry a stored message.
    lapses: u64,
}

/// The limits from [`Limits`] that apply to one channel.
#[derive(Clone, Copy)]
struct ChannelLimits {
    requests: usize,
    bytes: usize,
    output_pause: usize,
    output_close: usize,
}

impl<S: Sink> Channel<S> {
    pub(crate) fn new(id: u64, peer: SocketAddr, sink: S, limits: &Limits, account: Arc<Account>) -> Self {
        Self {
            id,
            peer,
            sink,
            output: Mutex::new(OutputBuffer::new(&account)),
            has_output: Notify::new(),
            resume: Notify::new(),
            drained: Notify::new(),
            open_requests: Gauge::default(),
            open_bytes: Mutex::new(account.claim(Budget::InFlight, 0)),
            limits: ChannelLimits {
                requests: limits.requests_per_connection,
                bytes: limits.bytes_per_connection,
                output_pause: limits.output_bytes_pause,
                output_close: limits.output_bytes_close,
            },
            first_account: account,
            user_account: OnceLock::new(),
            carrier: OnceLock::new(),
            accepts_positions: AtomicBool::new(false),
            calls: PendingCalls::new(CALLS_PER_CONNECTION_MAX),
            active_ms: AtomicU64::new(0),
            closed: AtomicBool::new(false),
            timely_replies: Mutex::default(),
            missed_replies: Mutex::default(),
            preserved: OnceLock::new(),
            grants: Mutex::default(),
            is_authenticated: AtomicBool::new(false),
            charged_output: AtomicU64::new(0),
            retry_limits: Mutex::default(),
            resumed_queues: Mutex::default(),
            carries_send_backs: AtomicBool::new(false),
            store_host: OnceLock::new(),
        }
    }

    /// Returns the account for which everything counts that this connection takes.
    pub(crate) fn account(&self) -> &Arc<Account> {
        self.user_account.get().unwrap_or(&self.first_account)
    }

    /// Moves the connection to the account of its user. Only the first call has an effect.
    pub(crate) fn set_user_account(&self, account: impl FnOnce() -> Arc<Account>) {
        self.user_account.get_or_init(|| {
            let account = account();
            self.output.lock().move_to(&account);
            self.open_bytes.lock().move_to(&account);
            account
        });
    }

    pub(crate) fn set_carrier(&self, carrier: Arc<Channel>) {
        self.carrier.get_or_init(|| carrier);
    }

    /// Returns the store host of the member that forwards this client's requests, if it has told one.
    pub(crate) fn forwarding_host(&self) -> Option<SocketAddr> {
        self.carrier.get()?.store_host.get().copied()
    }

    pub(crate) fn accepts_positions(&self) -> bool {
        self.accepts_positions.load(Ordering::Relaxed)
    }

    pub(crate) fn set_accepts_positions(&self) {
        self.accepts_positions.store(true, Ordering::Relaxed);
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
        if output.memory() > self.limits.output_close {
            tracing::warn!(
                event = "client-refused",
                peer = %self.peer, waiting = output.len(), limit = self.limits.output_close,
                "closing the connection of a client that does not read"
            );
            self.close_with_output(output);
        }
    }

    /// Sends the buffered output, or leaves it to the writing task if the socket is full or it needs turns.
    pub(crate) fn flush(&self) {
        let mut output = self.output.lock();
        if output.is_blocked() || output.is_empty() {
            return;
        }
        let may_be_awaited = output.len() > UNSHARED_BYTES_MAX;
        let needs_turns = output.has_shared_bytes()
            || output.len() >= BULK_BYTES_MIN && self.carrier.get().is_some_and(|mux| mux.is_congested());
        if let Err(error) = self.drain(&mut output, if needs_turns { 0 } else { usize::MAX }) {
            tracing::debug!(peer = %self.peer, %error, "write failed");
            self.close_with_output(&mut output);
        }
        if may_be_awaited {
            self.resume.notify_one();
            self.drained.notify_waiters();
        }
        if output.is_blocked() {
            self.has_output.notify_one();
        }
    }

    /// Leaves the flush of small output to the writing task. So a task that serves many connections does not
    /// encrypt and write for them, and the output of many tasks shares a system call.
    pub(crate) fn flush_soon(&self) {
        if self.unsent_bytes() < TURN_BYTES_MAX { self.has_output.notify_one() } else { self.flush() }
    }

    /// Waits until the output is not full, then appends to it and has it flushed.
    pub(crate) async fn write_when_drained(&self, encode: impl FnOnce(&mut BytesMut)) {
        loop {
            // Created before the check, so that a notification after the check is not missed.
            let drained = self.drained.notified();
            {
                let mut output = self.output.lock();
                if self.is_closed() || !self.is_full(output.len()) {
                    self.append_locked(&mut output, encode);
                    break;
                }
            }
            drained.await;
        }
        self.flush_soon();
    }

    /// Calls [`Channel::append`] and then [`Channel::flush`].
    pub(crate) fn write(&self, encode: impl FnOnce(&mut BytesMut)) {
        self.append(encode);
        self.flush();
    }

    /// Writes until the buffer is empty, the socket is full, or `bytes_max` bytes are written.
    fn drain(&self, output: &mut OutputBuffer, bytes_max: usize) -> io::Result<()> {
        if let Some(preserved) = self.preserved.get() {
            output.record_byte_counts(preserved);
        }
        output.write_to(&self.sink, bytes_max)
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
        self.has_output.notify_one();
        self.resume.notify_one();
        self.drained.notify_waiters();
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns true if the output takes too much memory to add anything that can be refused.
    pub(crate) fn is_congested(&self) -> bool {
        self.is_full(self.output.lock().memory())
    }

    /// Returns true if `bytes` of output fill this connection. Little does if its holder has no share left.
    fn is_full(&self, bytes: usize) -> bool {
        bytes > self.limits.output_pause
            || bytes > UNSHARED_BYTES_MAX && self.account().admit(Budget::Output, 0).is_err()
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

    /// Sends the output that others have left. Returns when the connection is closed.
    pub(crate) async fn write_loop(&self) {
        while !self.is_closed() {
            self.has_output.notified().await;
            self.flush();
            while !self.is_closed() && self.output.lock().is_blocked() {
                // The box keeps the task of an idle connection small.
                if let Err(error) = Box::pin(self.write_when_possible()).await {
                    tracing::debug!(peer = %self.peer, %error, "write failed");
                    self.close();
                }
                self.resume.notify_one();
                self.drained.notify_waiters();
            }
        }
    }

    async fn write_when_possible(&self) -> io::Result<()> {
        // A slice of the log keeps its segment on the disk, so it must not wait for ever.
        tokio::time::timeout(CONNECTION_IDLE_TIMEOUT, self.sink.writable()).await??;
        self.account().wait_for_turn().await;
        if let Some(mux) = self.carrier.get() {
            mux.wait_to_write().await;
        }
        let mut output = self.output.lock();
        let bytes_max = if output.has_shared_bytes() { TURN_BYTES_MAX } else { usize::MAX };
        self.drain(&mut output, bytes_max)
    }
}

impl<S: Sink> std::fmt::Debug for Channel<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Channel({} {})", self.id, self.peer)
    }
}
