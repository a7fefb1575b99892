//! Heartbeats: once per interval, this node sends one message to each other node. It carries the
//! [lease](crate::leadership::lease) requests of all groups whose leader is on this node.
//!
//! The *Raft core* is this member's openraft instance.
//!
//! An idle group therefore needs no connection, timer or system call of its own, however many groups there are. A full request
//! lists every group. Between two full requests a short renewal request extends the leases of all groups at once, as long as none
//! of the members has revoked the shared lease ([`GrantedNodeLease`](crate::leadership::lease::GrantedNodeLease)). An idle group
//! still fails over like any other, because each follower notices by itself when the lease expires. Heartbeats are pipelined: one
//! is sent without waiting for the reply to the previous one, so a slow network delays renewals but does not make them less
//! frequent.
//!
//! The connection's handshake is made on behalf of just one group. Another group's requests over it are valid only if that
//! group's two members have each received the other's hello (the handshake message that identifies a member) since the other last
//! started. If a hello is missing, the leader opens a separate connection for that group to exchange hellos.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_world::Clock;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::leadership::disk_space::GroupDiskSpace;
use crate::leadership::followers::Followers;
use crate::leadership::lease::{HeldNodeLease, Leases};
use crate::network::transport::{Connection, Transport};
use crate::network::wire::{self, LeaseReply, LeaseRequest, Message};
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::types::{NodeId, Vote};

/// A connection without a reply for this long is closed, and a new one needs a complete handshake. Otherwise a leader that can
/// send but not receive would keep its followers from electing another one.
const HEARTBEAT_REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// At most this many heartbeats can be unanswered on one connection.
const PENDING_HEARTBEATS_MAX: usize = 64;
/// The backoff after a failed exchange of hellos grows up to this limit. Failures can persist, for example if the node's data
/// directory was replaced.
const HELLO_RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A heartbeat lists all groups at least this often, instead of renewing their leases together: only the reply to such a full
/// request reports disk space and preferred leaders.
const FULL_LEASE_REQUEST_INTERVAL: Duration = Duration::from_millis(500);
/// openraft refuses proposals when no majority has answered an append for 20 s, whatever the leases of this module say.
const LONG_SILENCE: Duration = Duration::from_secs(8);

/// A member from which a leader requests a lease at every heartbeat.
pub(crate) struct LeaseTarget {
    pub(crate) member: NodeId,
    /// The address that the member had when it joined the group.
    pub(crate) address: String,
    pub(crate) vote: Vote,
    pub(crate) interval: Duration,
    pub(crate) transport: Transport,
    pub(crate) leases: Arc<Leases>,
    pub(crate) group_disk_space: Arc<GroupDiskSpace>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) raft: RaftCore,
    /// Notified when the leader and the member have to exchange hellos again because one of them has restarted.
    pub(crate) needs_hello: Notify,
    /// Notified when the member's Raft core follows another leader or none, or when the member answers after a long silence.
    pub(crate) needs_append: Notify,
    /// The time of the last full request that the member has answered.
    pub(crate) answered_at: Mutex<Duration>,
}

/// Heartbeats of all groups in this process, one task per node.
pub(crate) struct Heartbeats {
    clock: Arc<dyn Clock>,
    nodes: Mutex<BTreeMap<u64, TargetNode>>,
}

/// The members on one node from which leases are requested. The list is copy-on-write, so comparing pointers detects changes.
type LeaseTargets = Arc<Vec<Arc<LeaseTarget>>>;

/// The lease targets on one node. Removed together with its task when the last target is removed.
struct TargetNode {
    targets: LeaseTargets,
    /// Notified when a target was added. A lease is then requested from it at once.
    targets_changed: Arc<Notify>,
    task: AbortHandle,
}

/// A heartbeat without a reply yet.
struct PendingHeartbeat {
    id: u64,
    sent_at: Instant,
    /// The time at which the heartbeat was sent, on the monotonic clock that measures leases.
    requested_at: Duration,
    request: HeartbeatRequest,
}

enum HeartbeatRequest {
    /// A lease request for each group. `requested` has the targets that are in the message: those of `targets` whose group needs
    /// a lease now.
    Full { targets: LeaseTargets, requested: Vec<Arc<LeaseTarget>> },
    /// A request to renew the leases of the last full request.
    Renewal(Arc<HeldNodeLease>),
}

enum HeartbeatResult {
    /// Result of a full request: the new shared lease, or `None` unless every group in the request got a lease. Either way, the
    /// previous shared lease from that node is no longer renewed.
    Full(Option<GrantedLeases>),
    /// True if all leases were renewed.
    Renewal(bool),
}

/// The leases that one node has granted to all groups in a full request.
struct GrantedLeases {
    targets: LeaseTargets,
    held_node_lease: Arc<HeldNodeLease>,
    granted_at: Instant,
}

/// Keeps a member among the lease targets until this guard is dropped.
struct LeaseTargetGuard<'a> {
    heartbeats: &'a Heartbeats,
    target: Arc<LeaseTarget>,
}

impl Drop for LeaseTargetGuard<'_> {
    fn drop(&mut self) {
        let mut nodes = self.heartbeats.nodes.lock();
        let number = node_of(self.target.member);
        let Some(node) = nodes.get_mut(&number) else { return };
        Arc::make_mut(&mut node.targets).retain(|target| !Arc::ptr_eq(target, &self.target));
        if node.targets.is_empty() {
            node.task.abort();
            nodes.remove(&number);
        }
    }
}

impl Heartbeats {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, nodes: Mutex::default() }
    }

    /// Requests leases from a member until this future is dropped.
    pub(crate) async fn request_leases(self: Arc<Self>, target: Arc<LeaseTarget>) {
        let _guard = self.add_target(target.clone());
        let mut pause = target.interval;
        loop {
            tokio::select! {
                () = target.needs_hello.notified() => match target.exchange_hello().await {
                    Ok(()) => pause = target.interval,
                    Err(error) => {
                        tracing::debug!(node = node_of(target.member), "exchanging hellos failed: {error}");
                        sleep(pause).await;
                        pause = (pause * 2).min(HELLO_RETRY_PAUSE_MAX);
                    }
                },
                // An openraft heartbeat (an empty append request) tells the member who leads, and renews openraft's own lease.
                () = target.needs_append.notified() => {
                    if target.raft.trigger().heartbeat().await.is_err() {
                        return;
                    }
                }
            }
            sleep(target.interval).await;
        }
    }

    /// Includes `target` in the heartbeats to its node until the returned guard is dropped.
    fn add_target(self: &Arc<Self>, target: Arc<LeaseTarget>) -> LeaseTargetGuard<'_> {
        let number = node_of(target.member);
        let mut nodes = self.nodes.lock();
        let node = nodes.entry(number).or_insert_with(|| {
            let targets_changed = Arc::new(Notify::new());
            let task = tokio::spawn(self.clone().run(number, targets_changed.clone())).abort_handle();
            TargetNode { targets: Arc::default(), targets_changed, task }
        });
        Arc::make_mut(&mut node.targets).push(target.clone());
        node.targets_changed.notify_one();
        drop(nodes);
        LeaseTargetGuard { heartbeats: self, target }
    }

    /// Returns the members on this node from which leases are requested.
    fn targets_on(&self, node: u64) -> LeaseTargets {
        self.nodes.lock().get(&node).map(|node| node.targets.clone()).unwrap_or_default()
    }

    /// Keeps a connection to a node open. Each attempt uses a different group for the handshake, as the node may refuse some of
    /// the groups.
    async fn run(self: Arc<Self>, node: u64, targets_changed: Arc<Notify>) {
        for attempt in 0.. {
            let targets = self.targets_on(node);
            // The list is empty once the last target was removed, which also ends this task.
            let Some(target) = targets.get(attempt % targets.len().max(1)) else { return };
            let ended = match target.connect().await {
                Ok(connection) => self.send_heartbeats(node, target, connection, &targets_changed).await,
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                tracing::debug!(node, "heartbeats to the node were interrupted: {error}");
            }
            sleep(target.interval).await;
        }
    }

    /// Sends heartbeats to `node` until `connection` fails. `connection_target` is the member with which the handshake was made.
    async fn send_heartbeats(
        &self,
        node: u64,
        connection_target: &LeaseTarget,
        mut connection: Connection,
        targets_changed: &Notify,
    ) -> io::Result<()> {
        let mut pending: VecDeque<PendingHeartbeat> = VecDeque::new();
        let mut next = Instant::now();
        let mut granted: Option<GrantedLeases> = None;
        loop {
            let overdue = pending.front().map(|oldest| oldest.sent_at + HEARTBEAT_REPLY_TIMEOUT);
            tokio::select! {
                biased;
                reply = connection.receive(&connection_target.transport) => {
                    let reply = reply?;
                    let due = pending.pop_front().filter(|oldest| oldest.id == reply.id);
                    match due.ok_or_else(unexpected_reply)?.handle_reply(reply, self.clock.monotonic())? {
                        HeartbeatResult::Full(of_all) => granted = of_all,
                        HeartbeatResult::Renewal(true) => {}
                        HeartbeatResult::Renewal(false) => (granted, next) = (None, Instant::now()),
                    }
                }
                () = sleep_until(overdue.unwrap_or(next)), if overdue.is_some() => return Err(reply_timeout()),
                () = targets_changed.notified() => next = Instant::now(),
                () = sleep_until(next), if pending.len() < PENDING_HEARTBEATS_MAX => {
                    let targets = self.targets_on(node);
                    // A renewal is safe only if all earlier heartbeats have been answered: a late reply may mean that a lease has
                    // ended meanwhile.
                    let is_same = |granted: &&GrantedLeases| {
                        let is_recent = granted.granted_at.elapsed() < FULL_LEASE_REQUEST_INTERVAL && !granted.held_node_lease.is_released();
                        is_recent && pending.is_empty() && Arc::ptr_eq(&granted.targets, &targets)
                    };
                    let heartbeat = match granted.as_ref().filter(is_same) {
                        Some(granted) => Some(PendingHeartbeat::send_renewal(&mut connection, granted, self.clock.monotonic()).await?),
                        None => PendingHeartbeat::send_requests(&mut connection, &targets, self.clock.monotonic()).await?,
                    };
                    pending.extend(heartbeat);
                    next = Instant::now() + self.clock.until_next_tick(connection_target.interval);
                }
            }
        }
    }
}

/// Returns the error for a heartbeat that was not answered in time.
fn reply_timeout() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "no reply to a heartbeat in time")
}

fn unexpected_reply() -> io::Error {
    io::Error::other("the reply does not match the oldest request")
}

impl PendingHeartbeat {
    /// Requests a renewal of the leases of the last full request.
    async fn send_renewal(
        connection: &mut Connection,
        granted: &GrantedLeases,
        requested_at: Duration,
    ) -> io::Result<Self> {
        let (id, sent_at) = (connection.next_request_id(), Instant::now());
        let mut out = BytesMut::new();
        wire::put_lease_renewal(&mut out, id);
        connection.send_in_time(&out).await?;
        Ok(Self {
            id,
            sent_at,
            requested_at,
            request: HeartbeatRequest::Renewal(granted.held_node_lease.clone()),
        })
    }

    /// Requests a lease for each group that needs one. Returns `None` if no group does.
    async fn send_requests(
        connection: &mut Connection,
        targets: &LeaseTargets,
        requested_at: Duration,
    ) -> io::Result<Option<Self>> {
        let requested = targets.iter().filter_map(|target| Some((target.clone(), target.lease_request()?)));
        let (requested, requests): (Vec<_>, Vec<_>) = requested.unzip();
        if requests.is_empty() {
            return Ok(None);
        }
        let (id, sent_at) = (connection.next_request_id(), Instant::now());
        let mut out = BytesMut::new();
        wire::put_lease_requests(&mut out, id, &requests);
        connection.send_in_time(&out).await?;
        Ok(Some(Self {
            id,
            sent_at,
            requested_at,
            request: HeartbeatRequest::Full { targets: targets.clone(), requested },
        }))
    }

    /// Records the leases that the reply to this heartbeat grants or renews.
    fn handle_reply(self, reply: Message, now: Duration) -> io::Result<HeartbeatResult> {
        let (targets, requested) = match self.request {
            HeartbeatRequest::Full { targets, requested } => (targets, requested),
            HeartbeatRequest::Renewal(held_node_lease) => {
                let lease_length = wire::read_lease_renewal_reply(reply).map_err(io::Error::other)?;
                if let Some(lease_length) = lease_length {
                    held_node_lease.record_renewal(self.requested_at, lease_length, now);
                }
                return Ok(HeartbeatResult::Renewal(lease_length.is_some()));
            }
        };
        let replies = wire::read_lease_replies(reply).map_err(io::Error::other)?;
        if replies.len() != requested.len() {
            return Err(unexpected_reply());
        }
        let held_node_lease = Arc::default();
        let results = requested
            .iter()
            .zip(replies)
            .map(|(target, reply)| target.handle_reply(self.requested_at, reply, &held_node_lease));
        // `count` runs the iterator to its end, so every target handles its reply, even after another member has refused.
        let refused = results.filter(|is_granted| !is_granted).count();
        Ok(HeartbeatResult::Full((refused == 0).then(|| GrantedLeases {
            targets,
            held_node_lease,
            granted_at: Instant::now(),
        })))
    }
}

impl LeaseTarget {
    async fn connect(&self) -> io::Result<Connection> {
        self.transport.connect(self.member, &self.address).await
    }

    /// Requests a lease over a new connection of this group. Its handshake exchanges the hellos of the two members.
    async fn exchange_hello(self: &Arc<Self>) -> io::Result<()> {
        let mut connection = self.connect().await?;
        let own_target = Arc::new(vec![self.clone()]);
        let Some(pending) =
            PendingHeartbeat::send_requests(&mut connection, &own_target, self.leases.now()).await?
        else {
            return Ok(());
        };
        let reply = timeout(HEARTBEAT_REPLY_TIMEOUT, connection.receive(&self.transport)).await;
        pending.handle_reply(reply.map_err(|_| reply_timeout())??, self.leases.now()).map(drop)
    }

    /// Returns the next lease request for this member, or `None` if no lease should be requested from it now.
    fn lease_request(&self) -> Option<LeaseRequest> {
        let lease_length = self.leases.lease_duration_to_request(self.vote.leader_id.term)?;
        let peer_registry = self.transport.peer_registry();
        if peer_registry.lost_entries(self.member).is_some() {
            // No lease is requested from a member that has lost entries. Hearing from no leader, the member then asks the group
            // about its membership, and so learns of the loss.
            self.needs_hello.notify_one();
            return None;
        }
        Some(LeaseRequest {
            group: peer_registry.group_name().to_owned(),
            boot: peer_registry.boot_id(),
            vote: self.vote,
            requested: lease_length,
        })
    }

    /// Handles the member's reply. Returns true if the member has granted a lease and its Raft core follows this leader.
    fn handle_reply(
        &self,
        requested_at: Duration,
        reply: LeaseReply,
        held_node_lease: &Arc<HeldNodeLease>,
    ) -> bool {
        let peer_registry = self.transport.peer_registry();
        let has_valid_hello = reply.member.is_some_and(|(id, boot)| {
            id == self.member
                && peer_registry.has_current_hello(id, boot)
                && peer_registry.lost_entries(id).is_none()
        });
        if !has_valid_hello || !reply.has_hello {
            self.needs_hello.notify_one();
            return false;
        }
        let silence =
            requested_at.saturating_sub(std::mem::replace(&mut self.answered_at.lock(), requested_at));
        if !reply.follows || silence > LONG_SILENCE {
            self.needs_append.notify_one();
        }
        self.group_disk_space.record_report(self.member, &reply);
        self.followers.record_report(self.member, reply.is_preferred, reply.write_latency);
        if let Some(lease_length) = reply.granted {
            self.leases.record_granted_lease(
                self.vote.leader_id.term,
                self.member,
                requested_at,
                lease_length,
                held_node_lease,
            );
        }
        reply.granted.is_some() && reply.follows
    }
}
