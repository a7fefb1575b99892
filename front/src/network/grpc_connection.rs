//! The state of one HTTP/2 connection of gRPC clients: its rights, its unsent output, and whether it has to end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_access::Grants;
use tokio::sync::{Notify, watch};

use crate::limits::Limits;
use crate::network::gauge::Gauge;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionState {
    Open,
    /// The client is told to connect again. Calls that wait end at once, and the others are completed.
    Ending,
    Closed,
}

pub(crate) struct GrpcConnection {
    /// Unique among all connections of this process.
    pub(crate) id: u64,
    pub(crate) peer: SocketAddr,
    pub(crate) is_encrypted: bool,
    /// The users and rights that the connection has used.
    pub(crate) grants: Mutex<Grants>,
    pub(crate) is_authenticated: AtomicBool,
    /// No signature is checked before this time, in ms since the process started. That limits the guessing of secrets.
    pub(crate) next_login_ms: AtomicU64,
    /// The time at which the last call began, in ms since the process started.
    pub(crate) active_ms: AtomicU64,
    pub(crate) open_calls: Gauge,
    /// The bytes of output that were not counted towards a rate limit yet.
    pub(crate) uncharged_output: AtomicU64,
    state: watch::Sender<ConnectionState>,
    output: Gauge,
    /// The unsent bytes of all connections.
    buffered_output: Arc<Gauge>,
    drained: Notify,
    output_pause: usize,
    output_all: usize,
}

/// Bytes that count as a connection's output until they are dropped.
struct CountedOutput(Bytes, Arc<GrpcConnection>);

impl AsRef<[u8]> for CountedOutput {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for CountedOutput {
    fn drop(&mut self) {
        let Self(bytes, connection) = self;
        connection.output.sub(bytes.len());
        connection.buffered_output.sub(bytes.len());
        connection.drained.notify_waiters();
    }
}

impl GrpcConnection {
    pub(crate) fn new(
        id: u64,
        peer: SocketAddr,
        is_encrypted: bool,
        limits: &Limits,
        buffered_output: Arc<Gauge>,
    ) -> Self {
        Self {
            id,
            peer,
            is_encrypted,
            grants: Mutex::default(),
            is_authenticated: AtomicBool::default(),
            next_login_ms: AtomicU64::default(),
            active_ms: AtomicU64::default(),
            open_calls: Gauge::default(),
            uncharged_output: AtomicU64::default(),
            state: watch::Sender::new(ConnectionState::Open),
            output: Gauge::default(),
            buffered_output,
            drained: Notify::new(),
            output_pause: limits.output_bytes_pause,
            output_all: limits.output_bytes,
        }
    }

    /// A connection never returns to an earlier state.
    pub(crate) fn advance_to(&self, state: ConnectionState) {
        self.state.send_modify(|present| *present = state.max(*present));
    }

    pub(crate) fn has_reached(&self, state: ConnectionState) -> bool {
        *self.state.borrow() >= state
    }

    pub(crate) async fn wait_for(&self, state: ConnectionState) {
        // This cannot fail, as `self` has the sender.
        let _ = self.state.subscribe().wait_for(|present| *present >= state).await;
    }

    /// Counts `bytes` as unsent until they are dropped. Closes the connection if its client has stopped reading.
    pub(crate) fn count_as_output(self: &Arc<Self>, bytes: Bytes) -> Bytes {
        self.uncharged_output.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.buffered_output.add(bytes.len());
        let waiting = self.output.add(bytes.len());
        if waiting > self.output_all && !self.has_reached(ConnectionState::Closed) {
            tracing::warn!(
                event = "client-refused",
                peer = %self.peer, waiting, limit = self.output_all,
                "closing the connection of a client that does not read"
            );
            self.advance_to(ConnectionState::Closed);
        }
        Bytes::from_owner(CountedOutput(bytes, self.clone()))
    }

    /// Returns true if a large answer has to wait. If the whole process has too much output, a connection gets one at a time.
    pub(crate) fn is_congested(&self) -> bool {
        let own = self.output.get();
        own > self.output_pause || own > 0 && self.buffered_output.get() > self.output_all
    }

    pub(crate) async fn wait_to_write(&self) {
        loop {
            // Created before the check, so that a notification after the check is not missed.
            let drained = self.drained.notified();
            if !self.is_congested() {
                return;
            }
            drained.await;
        }
    }
}
