//! The state of one HTTP/2 connection of gRPC clients: its rights, its unsent output, and whether it has to end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_access::Grants;
use raftmq_world::hash::HashMap;
use tokio::sync::watch;

use crate::limits::Limits;
use crate::network::gauge::Gauge;
use crate::network::grpc_outlet::Outlet;
use crate::network::login_pauses::LoginPauses;
use crate::network::shares::{Holder, Shares};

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
    /// True once the client has closed the connection in order, after the answer to its only call.
    pub(crate) was_for_one_call: AtomicBool,
    pub(crate) login_pauses: LoginPauses,
    /// The time at which the last call began, in ms since the process started.
    pub(crate) active_ms: AtomicU64,
    pub(crate) open_calls: Gauge,
    state: watch::Sender<ConnectionState>,
    /// The output of Telemetry streams.
    telemetry_outlet: Arc<Outlet>,
    /// The output of all other calls.
    outlets: Mutex<HashMap<Holder, Arc<Outlet>>>,
    shares: Arc<Shares>,
    output_pause: usize,
}

impl GrpcConnection {
    pub(crate) fn new(
        id: u64,
        peer: SocketAddr,
        is_encrypted: bool,
        limits: &Limits,
        shares: Arc<Shares>,
    ) -> Self {
        Self {
            id,
            peer,
            is_encrypted,
            grants: Mutex::default(),
            is_authenticated: AtomicBool::default(),
            was_for_one_call: AtomicBool::default(),
            login_pauses: LoginPauses::default(),
            active_ms: AtomicU64::default(),
            open_calls: Gauge::default(),
            state: watch::Sender::new(ConnectionState::Open),
            telemetry_outlet: Outlet::new(
                shares.account(Holder::Address(peer.ip())),
                limits.output_bytes_pause,
            ),
            outlets: Mutex::default(),
            shares,
            output_pause: limits.output_bytes_pause,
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

    pub(crate) fn outlet(&self, holder: Holder) -> Arc<Outlet> {
        let create = |holder: &Holder| Outlet::new(self.shares.account(holder.clone()), self.output_pause);
        self.outlets.lock().entry(holder).or_insert_with_key(create).clone()
    }

    /// Returns true if a holder has read none of its output since the previous call.
    pub(crate) fn is_stalled(&self) -> bool {
        self.outlets.lock().values().any(|outlet| outlet.is_stalled())
    }

    /// Counts bytes of a Telemetry stream as unsent until they are dropped.
    pub(crate) fn count_as_output(&self, bytes: Bytes) -> Bytes {
        let memory = bytes.len();
        self.telemetry_outlet.count(bytes, memory)
    }

    /// Returns true if a Telemetry command has to wait.
    pub(crate) fn is_congested(&self) -> bool {
        self.telemetry_outlet.is_congested()
    }

    /// Waits until a Telemetry command can be added.
    pub(crate) async fn wait_to_write(&self) {
        self.telemetry_outlet.wait_to_write().await;
    }
}
