//! The network endpoint of a process: one listening address, shared by all Raft groups that have a member in the process. The
//! first message on a connection, the [hello](crate::network::handshake), says which group the connection is for.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_store::ScrubThrottle;
use raftmq_world::{Accepted, Acceptor, ConnectionLimit, LimitPolicy, Stream, World};
use tokio::io::AsyncWriteExt;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::timeout;

use crate::api::StartError;
use crate::leadership::heartbeats::Heartbeats;
use crate::leadership::lease::GrantedNodeLease;
use crate::log::repair_server::RepairServer;
use crate::network::handshake::receive_hello;
use crate::network::hello::NO_MEMBER_REASON;
use crate::network::transport::KEEP_ALIVE;
use crate::network::wire::{self, LeaseReply, LeaseRequest};
use crate::server::{AuthenticatedPeer, GroupServer};

/// Limits the accepted connections, including those that have not authenticated yet or are being refused.
const CONNECTIONS_MAX: usize = 4096;
/// This many reasons for closed connections are remembered, as refused members take turns.
const RECENT_REASONS_MAX: usize = 8;
/// Limits the connections that have not authenticated yet. Each uses less than 8 KiB, or 80 KiB with TLS.
const PENDING_HANDSHAKES_MAX: usize = 64;
/// A new connection has to authenticate within this time.
const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// The address at which other processes reach the members in this process, with the resources that these members share.
/// It is open while at least one member runs. Clones are handles to the same endpoint.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<EndpointInner>,
}

struct EndpointInner {
    address: SocketAddr,
    world: World,
    groups: Mutex<RegisteredGroups>,
    pending_handshakes: Mutex<PendingHandshakes>,
    /// The reasons of the last warnings about closed connections, kept so that the warnings are not repeated.
    recent_reasons: Mutex<Vec<String>>,
    heartbeats: Arc<Heartbeats>,
    scrub: ScrubThrottle,
}

#[derive(Default)]
struct RegisteredGroups {
    services: BTreeMap<String, ServiceState>,
    accepting: Option<JoinHandle<()>>,
}

/// How far a member's startup has progressed, which determines the requests that it serves.
#[derive(Clone)]
enum ServiceState {
    /// No request is served: connections are reset, as if the address were not open yet.
    Starting,
    /// Only requests for log frames (entries as stored on disk) are served, so that other members can repair their logs.
    Repairing(Arc<RepairServer>),
    /// All requests are served.
    Running(Arc<GroupServer>),
}

impl ServiceState {
    fn close(&self) {
        match self {
            Self::Starting => {}
            Self::Repairing(server) => server.close(),
            Self::Running(server) => server.close(),
        }
    }
}

/// The server that takes over a connection after its caller has authenticated.
enum ConnectionServer {
    Repair(Arc<RepairServer>),
    Group(Arc<GroupServer>, Box<AuthenticatedPeer>),
}

/// Connections that have not authenticated yet. If there are too many, a new one replaces the oldest: members authenticate at
/// once, and idle connections from other callers must not lock members out.
#[derive(Default)]
struct PendingHandshakes {
    accepted: u64,
    sessions: VecDeque<(u64, AbortHandle)>,
}

impl PendingHandshakes {
    /// Adds a new connection, aborting the oldest one if the limit is reached. `session` is given the connection's number and
    /// spawns the task that serves it.
    fn add_session(&mut self, session: impl FnOnce(u64) -> AbortHandle) {
        if self.sessions.len() >= PENDING_HANDSHAKES_MAX
            && let Some((_, oldest)) = self.sessions.pop_front()
        {
            oldest.abort();
        }
        self.accepted += 1;
        self.sessions.push_back((self.accepted, session(self.accepted)));
    }

    /// Removes a connection that has authenticated or ended.
    fn remove_session(&mut self, number: u64) {
        self.sessions.retain(|(pending, _)| *pending != number);
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint").field("address", &self.inner.address).finish_non_exhaustive()
    }
}

impl Endpoint {
    /// Creates an endpoint without groups. It starts to listen when the first group is registered.
    pub fn new(address: SocketAddr, world: World) -> Self {
        Self {
            inner: Arc::new(EndpointInner {
                address,
                groups: Mutex::default(),
                pending_handshakes: Mutex::default(),
                recent_reasons: Mutex::default(),
                heartbeats: Arc::new(Heartbeats::new(world.clock.clone())),
                scrub: ScrubThrottle::default(),
                world,
            }),
        }
    }

    pub(crate) fn world(&self) -> &World {
        &self.inner.world
    }

    pub(crate) fn heartbeats(&self) -> &Arc<Heartbeats> {
        &self.inner.heartbeats
    }

    /// Returns the rate limiter that all groups of this process share for scrubbing their stores.
    pub(crate) fn scrub(&self) -> &ScrubThrottle {
        &self.inner.scrub
    }

    /// Registers a group whose member is about to start. Until the member serves requests, connections to the group are reset,
    /// and callers try again.
    pub(crate) fn register(&self, group: &str) -> Result<EndpointRegistration, StartError> {
        let inner = &self.inner;
        let mut groups = inner.groups.lock();
        if groups.services.contains_key(group) {
            return Err(StartError::Config(format!(
                "this process already has a member of the broker group {group}"
            )));
        }
        if groups.accepting.is_none() {
            let addr = inner.address;
            let listener =
                inner.world.network.listen(addr).map_err(|source| StartError::Listen { addr, source })?;
            let connection_limit = ConnectionLimit::new("a member's", CONNECTIONS_MAX, LimitPolicy::Refuse);
            groups.accepting = Some(tokio::spawn(
                inner.clone().accept_connections(Acceptor::new(listener, connection_limit)),
            ));
        }
        groups.services.insert(group.to_owned(), ServiceState::Starting);
        Ok(EndpointRegistration {
            inner: inner.clone(),
            group: group.to_owned(),
            is_closed: AtomicBool::default(),
        })
    }
}

/// The registration of one group at an endpoint.
pub(crate) struct EndpointRegistration {
    inner: Arc<EndpointInner>,
    group: String,
    /// True once this registration has ended. A request that is still being served can keep the registration in memory for a long
    /// time, and meanwhile the group may have registered again.
    is_closed: AtomicBool,
}

impl EndpointRegistration {
    /// Serves all requests of the group's other members from now on.
    pub(crate) fn start_serving(&self, server: GroupServer) {
        self.set_service(ServiceState::Running(Arc::new(server)));
    }

    /// Serves only requests for log frames, with which other members repair their logs, until this member has started.
    pub(crate) fn start_serving_repairs(&self, server: RepairServer) {
        self.set_service(ServiceState::Repairing(Arc::new(server)));
    }

    /// Replaces the server that handles this group's connections, and closes the previous one.
    fn set_service(&self, service: ServiceState) {
        if let Some(current) = self.inner.groups.lock().services.get_mut(&self.group) {
            std::mem::replace(current, service).close();
        }
    }

    /// Ends the group's connections. Stops listening at the address if no other group uses it.
    pub(crate) async fn close(&self) {
        if let Some(accepting) = self.unregister() {
            // The task was cancelled, so its result is an error.
            let _ = accepting.await;
        }
    }

    /// Removes the group. If it was the last one, returns the task that accepts connections, which is being cancelled.
    fn unregister(&self) -> Option<JoinHandle<()>> {
        let mut groups = self.inner.groups.lock();
        if self.is_closed.swap(true, Ordering::Relaxed) {
            return None;
        }
        groups.services.remove(&self.group)?.close();
        if !groups.services.is_empty() {
            return None;
        }
        groups.accepting.take().inspect(JoinHandle::abort)
    }
}

impl Drop for EndpointRegistration {
    fn drop(&mut self) {
        self.unregister();
    }
}

impl EndpointInner {
    async fn accept_connections(self: Arc<Self>, acceptor: Acceptor) {
        loop {
            let Accepted { stream, peer, permit } = acceptor.next().await;
            // The session cannot remove itself before it is added, because both need this lock.
            self.pending_handshakes.lock().add_session(|number| {
                let inner = self.clone();
                let session = async move {
                    let ended = inner.serve_connection(stream, peer, number).await;
                    inner.pending_handshakes.lock().remove_session(number);
                    if let Err(e) = ended {
                        inner.log_closed_connection(peer, &e);
                    }
                    drop(permit);
                };
                tokio::spawn(session).abort_handle()
            });
        }
    }

    /// Authenticates the caller, then hands the connection to the server of the caller's group. `number` identifies the
    /// connection in `pending_handshakes`.
    async fn serve_connection(
        self: &Arc<Self>,
        stream: Stream,
        peer: SocketAddr,
        number: u64,
    ) -> io::Result<()> {
        stream.keep_alive(KEEP_ALIVE)?;
        let mut stream = timeout(HELLO_TIMEOUT, self.world.network.secure_accepted(stream, peer)).await??;
        let mut received = BytesMut::with_capacity(wire::HELLO_BYTES_MAX);
        let authenticating = timeout(HELLO_TIMEOUT, self.authenticate(&mut stream, &mut received));
        let late =
            |_| Err(io::Error::new(io::ErrorKind::TimedOut, "the caller has not authenticated in time"));
        let destination = match authenticating.await.unwrap_or_else(late) {
            Ok(destination) => destination,
            Err(error) => {
                if error.kind() == io::ErrorKind::Other {
                    let mut out = BytesMut::new();
                    wire::put_refusal(&mut out, 0, &error.to_string());
                    stream.write_all(&out).await?;
                }
                return Err(error);
            }
        };
        self.pending_handshakes.lock().remove_session(number);
        let (server, authenticated_peer) = match destination {
            ConnectionServer::Repair(server) => return server.serve(stream, received).await,
            ConnectionServer::Group(server, authenticated_peer) => (server, authenticated_peer),
        };
        let inner = Arc::downgrade(self);
        let grant_leases =
            Box::new(move |node, requests: &[LeaseRequest], granted_node_lease: &_| match inner.upgrade() {
                Some(inner) => requests
                    .iter()
                    .map(|request| inner.grant_lease(node, request, granted_node_lease))
                    .collect(),
                None => vec![LeaseReply::default(); requests.len()],
            });
        server.log_scope.clone().wrap(server.serve(stream, received, *authenticated_peer, grant_leases)).await
    }

    /// Performs the handshake of an incoming connection, and returns the server for the group named in the peer's hello.
    async fn authenticate(
        &self,
        stream: &mut Stream,
        received: &mut BytesMut,
    ) -> io::Result<ConnectionServer> {
        let theirs = receive_hello(stream, received).await?;
        let group = theirs.group_name();
        let service = self.groups.lock().services.get(group).cloned();
        match service {
            None => Err(io::Error::other(format!("{NO_MEMBER_REASON} {group}"))),
            Some(ServiceState::Starting) => Err(io::Error::new(
                io::ErrorKind::ConnectionReset,
                format!("the member of the broker group {group} is starting"),
            )),
            Some(ServiceState::Repairing(server)) => {
                server.admit_caller(stream, received, theirs).await?;
                Ok(ConnectionServer::Repair(server))
            }
            Some(ServiceState::Running(server)) => {
                let authenticated_peer = server.admit_caller(stream, received, theirs).await?;
                Ok(ConnectionServer::Group(server, Box::new(authenticated_peer)))
            }
        }
    }

    /// Answers the lease request of a group's leader, which runs on `node`.
    fn grant_lease(
        &self,
        node: u64,
        request: &LeaseRequest,
        granted_node_lease: &Arc<GrantedNodeLease>,
    ) -> LeaseReply {
        let service = self.groups.lock().services.get(&request.group).cloned();
        match service {
            Some(ServiceState::Running(server)) => server.grant_lease(node, request, granted_node_lease),
            _ => LeaseReply::default(),
        }
    }

    /// Logs the end of a connection. A refused member connects again at once, so the same reason is logged only once.
    fn log_closed_connection(&self, from: SocketAddr, error: &io::Error) {
        if matches!(
            error.kind(),
            // These errors do not deserve a warning here: a peer may close its connection at any time, and the store logs a full
            // disk itself.
            io::ErrorKind::UnexpectedEof
                | io::ErrorKind::ConnectionReset
                | io::ErrorKind::BrokenPipe
                | io::ErrorKind::StorageFull
        ) {
            tracing::debug!("the connection from {from} ended: {error}");
            return;
        }
        let reason = error.to_string();
        let mut recent = self.recent_reasons.lock();
        if !recent.contains(&reason) {
            tracing::warn!("the connection from {from} was closed: {reason}");
            recent.insert(0, reason);
            recent.truncate(RECENT_REASONS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn restarted_member_stays_registered_when_old_registration_drops() {
        let endpoint = Endpoint::new(([127, 0, 0, 1], 0).into(), World::system());
        let last = endpoint.register("a").unwrap();
        last.close().await;
        let next = endpoint.register("a").unwrap();
        drop(last);
        assert!(endpoint.register("a").is_err(), "the group is still there");
        drop(next);
        endpoint.register("a").unwrap();
    }
}
