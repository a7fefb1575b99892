//! Serves the connections that other members open.
//!
//! The *Raft core* is this member's openraft instance. A *hello* is the handshake message in which a member identifies itself. A
//! *frame* is a log entry as stored on disk. A *directory* is a node's data directory, seen as a Raft participant: each has its
//! own Raft id, so a node whose disk was replaced joins as a new member.
//!
//! The requests of a connection go to the Raft core in the order in which they arrive, without waiting for earlier
//! replies. The replies go back in the same order.

use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesOrdered;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use raftmq_store::{FORK_ADVICE, Store, StoreError};
use raftmq_world::LogScope;
use raftmq_world::{Mutation, Stream, Threads};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce};
use tokio::task::coop::{Unconstrained, unconstrained};
use tokio::time::{Instant, sleep};

use crate::clock::Clocks;
use crate::leadership::disk_space::GroupDiskSpace;
use crate::leadership::election::decide_vote;
use crate::leadership::followers::Followers;
use crate::leadership::lease::{GrantedNodeLease, Leases};
use crate::log::log_purger::SnapshotInstaller;
use crate::log::repair_server::FrameSource;
use crate::network::handshake::{Handshake, ReceivedHello};
use crate::network::hello::{DISK_FULL_REASON, NOT_JOINED_REASON};
use crate::network::hello::{Hello, PeerRegistry};
use crate::network::transport::Transport;
use crate::network::wire::{
    self, AppendRequest, AppendResponse, ElectionRequest, LeaseReply, LeaseRequest, MemberDetails,
    MembershipReply, Message, MessageKind, VoteResponse,
};
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::types::{LogId, NodeId, Vote, entry_id, log_id};

/// Limits the connections that one node may have to one group. This bounds memory, as each connection can buffer a partly
/// received message.
const CONNECTIONS_OF_NODE_MAX: usize = 16;
/// At most this many requests of a connection wait for the Raft core. At this limit, reading from the connection pauses.
const PENDING_REQUESTS_MAX: usize = 128;
/// The minimum size of a connection's read buffer, which is otherwise sized at four times the last read. The minimum is small, so
/// that a connection that carries only heartbeats uses little memory.
const READ_BUFFER_BYTES_MIN: usize = 4 * 1024;
/// The maximum size to which the read buffer is grown in advance. It lets a 1 MiB append request arrive in a few reads.
const READ_BUFFER_BYTES_MAX: usize = 256 * 1024;
/// A member whose disk is full checks for free space this often.
const DISK_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A connection is closed if an append request on it waits longer than this for disk space. The leader then resends the entries.
const DISK_SPACE_TIMEOUT: Duration = Duration::from_millis(500);

/// Resolves to an encoded reply, or to `None` if the request could not be answered.
type ReplyFuture = Pin<Box<dyn Future<Output = Option<BytesMut>> + Send>>;

/// Handles a byte stream that another member has opened. Its arguments are that member's node id and the stream; it
/// returns when the stream has ended.
pub type StreamHandler = Box<dyn Fn(u64, Stream) -> BoxFuture<'static, ()> + Send + Sync>;

/// Answers the lease requests of a node, one for each group that it leads. The granted leases share one
/// [`GrantedNodeLease`], so that a single short message renews all of them.
pub(crate) type LeaseGranter =
    Box<dyn Fn(u64, &[LeaseRequest], &Arc<GrantedNodeLease>) -> Vec<LeaseReply> + Send + Sync>;

/// Serves the connections of one group.
pub(crate) struct GroupServer {
    handshake: Handshake,
    /// The remaining connection permits of each node that has connected.
    free_connections: Mutex<BTreeMap<u64, Arc<Semaphore>>>,
    request_handler: RequestHandler,
    membership_lookup: Arc<dyn MembershipLookup>,
    closed: SetOnce<()>,
    /// The scope for this group's connections, which the endpoint accepts for all groups of the node.
    pub(crate) log_scope: LogScope,
}

/// A member that has authenticated, with the permit for its connection.
pub(crate) struct AuthenticatedPeer {
    theirs: Hello,
    _permit: OwnedSemaphorePermit,
}

/// Answers questions about the members of a group.
pub(crate) trait MembershipLookup: Send + Sync {
    /// Returns true if the group has, or should have, a member on this node.
    fn has_node(&self, node: u64) -> bool;

    /// Returns true if an operator has removed this node from the group.
    fn is_removed(&self, node: u64) -> bool;

    /// Answers a peer that asks whether it is a member, and that may also ask to join.
    fn answer_membership_query(
        &self,
        theirs: &Hello,
        bootstrap_members: &str,
        wants_to_join: bool,
    ) -> MembershipReply;
}

impl GroupServer {
    pub(crate) fn new(
        handshake: Handshake,
        membership_lookup: Arc<dyn MembershipLookup>,
        request_handler: RequestHandler,
    ) -> Self {
        Self {
            handshake,
            free_connections: Mutex::default(),
            request_handler,
            membership_lookup,
            closed: SetOnce::new(),
            log_scope: LogScope::current(),
        }
    }

    /// Ends all connections.
    pub(crate) fn close(&self) {
        // A second call has no effect.
        let _ = self.closed.set(());
    }

    /// Authenticates the caller, whose hello is `theirs`, and checks that it may connect.
    ///
    /// # Errors
    /// See [`Handshake::accept_caller`].
    pub(crate) async fn admit_caller(
        &self,
        stream: &mut Stream,
        received: &mut BytesMut,
        theirs: ReceivedHello,
    ) -> io::Result<AuthenticatedPeer> {
        let accepting =
            self.handshake.accept_caller(stream, received, theirs, |theirs| self.acquire_connection(theirs));
        let (theirs, permit) = accepting.await?;
        Ok(AuthenticatedPeer { theirs, _permit: permit })
    }

    /// Fails if the sender's node has no part in this group.
    fn check_node(&self, theirs: &Hello) -> Result<(), String> {
        let node = theirs.node();
        let own = self.handshake.peer_registry.own_hello();
        // An unknown node is admitted if it is in this group and its log is ahead of this member's: it may have joined after this
        // member was stopped or backed up.
        let has_newer_log = own.group.is_some() && theirs.group == own.group && theirs.last > own.last;
        if !has_newer_log && !self.membership_lookup.has_node(node) {
            return Err(format!("node {node} is not a member of this broker group"));
        }
        Ok(())
    }

    /// Takes one of the connection permits of the node that sent `theirs`, or returns the reason why it is
    /// not allowed to connect.
    fn acquire_connection(&self, theirs: &Hello) -> Result<OwnedSemaphorePermit, String> {
        let node = theirs.node();
        // A removed node is admitted, because it learns of its removal through its membership query.
        let is_of_group = theirs.group == self.handshake.peer_registry.own_hello().group;
        if !(is_of_group && self.membership_lookup.is_removed(node)) {
            self.check_node(theirs)?;
        }
        // A peer that has lost log entries is still admitted, because it learns of the loss through its membership query. Apart
        // from that query, it may only request log frames.
        let permits = self
            .free_connections
            .lock()
            .entry(node)
            .or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS_OF_NODE_MAX)))
            .clone();
        let too_many =
            |_| format!("node {node} has {CONNECTIONS_OF_NODE_MAX} connections open, which is the limit");
        permits.try_acquire_owned().map_err(too_many)
    }

    /// Serves a connection until it ends.
    pub(crate) async fn serve(
        &self,
        stream: Stream,
        received: BytesMut,
        authenticated_peer: AuthenticatedPeer,
        grant_leases: LeaseGranter,
    ) -> io::Result<()> {
        let (theirs, peer_registry) = (authenticated_peer.theirs.clone(), &self.handshake.peer_registry);
        let refusal_reason = match (theirs.group, peer_registry.own_hello().group) {
            (Some(_), Some(_)) => match self.check_node(&theirs) {
                Ok(()) => self.request_handler.transport.register_peer(theirs.clone(), None).await.err(),
                Err(reason) => Some(reason),
            },
            _ => Some(NOT_JOINED_REASON.to_owned()),
        };
        let remote_member = RemoteMember {
            theirs,
            refusal_reason,
            request_handler: self.request_handler.clone(),
            peer_registry: peer_registry.clone(),
            membership_lookup: self.membership_lookup.clone(),
            grant_leases,
            granted_node_lease: Mutex::default(),
            snapshot_buffer: Arc::default(),
        };
        let (replies, remote_member) = (FuturesOrdered::new(), Arc::new(remote_member));
        let session = MemberSession {
            stream,
            received,
            replies,
            blocked_append: None,
            pipelined_bytes: 0,
            remote_member,
        };
        tokio::select! {
            ended = Box::pin(session.serve_requests()) => ended,
            _ = self.closed.wait() => Ok(()),
        }
    }

    /// Answers the lease request of this group's leader, which runs on `node`.
    pub(crate) fn grant_lease(
        &self,
        node: u64,
        request: &LeaseRequest,
        granted_node_lease: &Arc<GrantedNodeLease>,
    ) -> LeaseReply {
        let (peer_registry, request_handler) = (&self.handshake.peer_registry, &self.request_handler);
        let leader = request.vote.leader_id.voted_for;
        let has_hello = node_of(leader) == node && peer_registry.has_current_hello(leader, request.boot);
        let granted = if has_hello {
            request_handler.leases.grant_lease(&request.vote, request.requested, granted_node_lease)
        } else {
            None
        };
        if granted.is_some() {
            peer_registry.note_lease_request();
        }
        LeaseReply {
            member: Some((peer_registry.id(), peer_registry.boot_id())),
            has_hello,
            granted,
            follows: request_handler.follows_leader(&request.vote),
            disk_space: request_handler.group_disk_space.level_to_report(),
            disk_used: request_handler.store.disk_used_percent(),
            is_preferred: request_handler.followers.is_preferred(),
            write_latency: request_handler.leases.write_latency.typical_latency(),
            details: MemberDetails {
                disk_sizes: request_handler.group_disk_space.own_sizes(),
                entry_limits: request_handler.group_disk_space.own_entry_limits(),
                is_filled_by_neighbour: request_handler.group_disk_space.is_filled_by_neighbour(),
            },
        }
    }
}

/// The state of one incoming connection from another member.
struct MemberSession {
    stream: Stream,
    received: BytesMut,
    replies: FuturesOrdered<PolledReply>,
    /// An append request that waits for disk space, and the time of its arrival.
    blocked_append: Option<(Message, Instant)>,
    /// The size of the requests that were accepted since none was pending.
    pipelined_bytes: u64,
    remote_member: Arc<RemoteMember>,
}

/// The member at the other end of a connection, with the objects that answer its requests.
struct RemoteMember {
    theirs: Hello,
    /// The reason why the member is refused, if it is. It may then only query its membership and request log frames.
    refusal_reason: Option<String>,
    request_handler: RequestHandler,
    peer_registry: Arc<PeerRegistry>,
    membership_lookup: Arc<dyn MembershipLookup>,
    grant_leases: LeaseGranter,
    /// The last lease that was granted over this connection, with its duration.
    granted_node_lease: Mutex<Option<(Arc<GrantedNodeLease>, Duration)>>,
    /// The part of a snapshot that was received over this connection.
    snapshot_buffer: Arc<Mutex<BytesMut>>,
}

impl MemberSession {
    async fn serve_requests(mut self) -> io::Result<()> {
        let mut read_bytes = READ_BUFFER_BYTES_MIN;
        loop {
            while self.replies.len() < PENDING_REQUESTS_MAX {
                let Some(message) = self.next_request().await? else { break };
                if message.kind == MessageKind::OpenStream {
                    return self.hand_off_stream(message.id).await;
                }
                match self.remote_member.handle_request(message) {
                    Ok(reply) => self.replies.push_back(PolledReply::start(reply).await),
                    Err(error) => return self.send_refusal(error).await,
                }
            }
            let waiting_for_disk_space = self.blocked_append.is_some();
            let reading = self.replies.len() < PENDING_REQUESTS_MAX && !waiting_for_disk_space;
            let replying = !self.replies.is_empty();
            if self.received.capacity() - self.received.len() < read_bytes / 4 {
                self.received.reserve(read_bytes);
            }
            tokio::select! {
                biased;
                Some(reply) = self.replies.next(), if replying => self.write_replies(reply).await?,
                read = self.stream.read_buf(&mut self.received), if reading => {
                    match read? {
                        0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                        read => read_bytes = (4 * read).clamp(READ_BUFFER_BYTES_MIN, READ_BUFFER_BYTES_MAX),
                    }
                }
                () = sleep(DISK_SPACE_POLL_INTERVAL), if waiting_for_disk_space => {}
            }
        }
    }

    /// Passes the connection to the stream handler as a byte stream. The connection must not have carried other requests.
    async fn hand_off_stream(mut self, id: u64) -> io::Result<()> {
        let remote_member = self.remote_member.clone();
        if let Some(reason) = &remote_member.refusal_reason {
            return self.send_refusal(io::Error::other(reason.clone())).await;
        }
        if !self.replies.is_empty() || !self.received.is_empty() {
            return self
                .send_refusal(io::Error::other("a stream can be opened only on an unused connection"))
                .await;
        }
        // Just after startup the handler might not be set yet, so wait for it.
        let handle_stream = remote_member.request_handler.stream_handler.wait().await;
        let mut out = BytesMut::new();
        wire::put_open_stream(&mut out, MessageKind::OpenStreamReply, id);
        self.stream.write_all(&out).await?;
        handle_stream(remote_member.theirs.node(), self.stream).await;
        Ok(())
    }

    /// Sends the reason for the refusal, and ends the connection.
    async fn send_refusal(&mut self, error: io::Error) -> io::Result<()> {
        let mut out = BytesMut::new();
        wire::put_refusal(&mut out, 0, &error.to_string());
        self.stream.write_all(&out).await?;
        Err(error)
    }

    /// Returns the next complete request, if it can be accepted. While disk space is scarce, append requests are
    /// accepted one at a time. One that does not fit waits, and is refused after [`DISK_SPACE_TIMEOUT`], because the
    /// Raft core stops if it cannot write to the log.
    async fn next_request(&mut self) -> io::Result<Option<Message>> {
        let (message, since) = match self.blocked_append.take() {
            Some(blocked) => blocked,
            None => match wire::take_message(&mut self.received).map_err(io::Error::other)? {
                Some(message) => (message, Instant::now()),
                None => return Ok(None),
            },
        };
        let group_disk_space = &self.remote_member.request_handler.group_disk_space;
        // With small segments, a disk that is not full may still lack the space for a whole pipeline.
        let earlier_bytes = if self.replies.is_empty() { 0 } else { self.pipelined_bytes };
        let bytes = earlier_bytes + message.content().len() as u64;
        if message.kind != MessageKind::Append || group_disk_space.has_space_for_pipeline(bytes) {
            self.pipelined_bytes = bytes;
            return Ok(Some(message));
        }
        if self.replies.is_empty() {
            self.pipelined_bytes = bytes;
            let request = message.append_request();
            let Some(request) = request.filter(|request| !group_disk_space.has_space_for_entries(request))
            else {
                return Ok(Some(message));
            };
            if since.elapsed() >= DISK_SPACE_TIMEOUT {
                let disk_full = self.remote_member.request_handler.refuse_entries(&request);
                return self.send_refusal(disk_full).await.map(|()| None);
            }
        }
        self.blocked_append = Some((message, since));
        Ok(None)
    }

    /// Writes a reply, together with the following ones that are ready.
    async fn write_replies(&mut self, first: Option<BytesMut>) -> io::Result<()> {
        let ended = || io::Error::new(io::ErrorKind::UnexpectedEof, "the Raft core has stopped");
        let mut out = first.ok_or_else(ended)?;
        while let Some(Some(next)) = futures_util::FutureExt::now_or_never(self.replies.next()) {
            out.extend_from_slice(&next.ok_or_else(ended)?);
        }
        self.stream.write_all(&out).await
    }
}

/// The future of a reply, polled once so that its request is already in the Raft core's queue.
enum PolledReply {
    Ready(Option<Option<BytesMut>>),
    Pending(Unconstrained<ReplyFuture>),
}

impl PolledReply {
    /// Polls `reply` once right away, so that requests start being processed in the order in which they arrived.
    async fn start(reply: ReplyFuture) -> Self {
        // tokio's cooperative budget could defer this very poll, and then a later request would overtake this one.
        let mut reply = unconstrained(reply);
        match futures_util::poll!(&mut reply) {
            Poll::Ready(bytes) => Self::Ready(Some(bytes)),
            Poll::Pending => Self::Pending(reply),
        }
    }
}

impl Future for PolledReply {
    type Output = Option<BytesMut>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Ready(bytes) => Poll::Ready(bytes.take().flatten()),
            Self::Pending(reply) => Pin::new(reply).poll(context),
        }
    }
}

/// Handles requests from other members.
#[derive(Clone)]
pub(crate) struct RequestHandler {
    pub(crate) raft: RaftCore,
    pub(crate) transport: Transport,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) group_disk_space: Arc<GroupDiskSpace>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) store: Arc<Store>,
    pub(crate) threads: Arc<dyn Threads>,
    pub(crate) stream_handler: Arc<SetOnce<StreamHandler>>,
    pub(crate) snapshot_installer: Arc<SnapshotInstaller>,
    /// Setting this stops the directory for good.
    pub(crate) fork_reason: Arc<SetOnce<String>>,
}

impl RemoteMember {
    /// Returns the future of a request's reply. It resolves to `None` if the Raft core has stopped.
    fn handle_request(self: &Arc<Self>, message: Message) -> io::Result<ReplyFuture> {
        let id = message.id;
        if message.kind == MessageKind::MembershipQuery {
            let (bootstrap_members, wants_to_join) =
                wire::read_membership_query(message).map_err(io::Error::other)?;
            let remote_member = self.clone();
            return Ok(Box::pin(async move {
                let mut out = BytesMut::new();
                wire::put_membership_reply(
                    &mut out,
                    id,
                    &remote_member.membership_lookup.answer_membership_query(
                        &remote_member.theirs,
                        &bootstrap_members,
                        wants_to_join,
                    ),
                );
                Some(out)
            }));
        }
        // Even a refused peer may request frames: a member restored from a backup queries its membership only after startup, and
        // may need to repair its log in order to start. One that names no group has lost the entry that does.
        let is_repair = matches!(message.kind, MessageKind::Frames | MessageKind::UncommittedFrames)
            && (self.theirs.group.is_none() || self.theirs.group == self.peer_registry.own_hello().group);
        if let Some(reason) = self.refusal_reason.as_ref().filter(|_| !is_repair) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason.clone()));
        }
        self.handle_member_request(message)
    }

    fn handle_member_request(self: &Arc<Self>, message: Message) -> io::Result<ReplyFuture> {
        let (id, raft, mut out) = (message.id, self.request_handler.raft.clone(), BytesMut::new());
        Ok(match message.kind {
            MessageKind::Append => {
                let request = wire::read_append(message).map_err(io::Error::other)?;
                self.check_sender(request.vote.leader_id.voted_for)?;
                let sent = request.entries.iter().map(|entry| entry.log_id);
                let sent = request.prev_log_id.into_iter().chain(sent);
                self.request_handler.check_leaders_log(&request.vote, sent)?;
                if !self.request_handler.group_disk_space.allocate_entries(&request) {
                    return Err(self.request_handler.refuse_entries(&request));
                }
                let (clocks, peer_registry) =
                    (self.request_handler.clocks.clone(), self.peer_registry.clone());
                Box::pin(async move {
                    let vote = request.vote;
                    let response = AppendResponse::from(raft.append_entries(request).await.ok()?);
                    if !matches!(response, AppendResponse::HigherVote(_)) {
                        peer_registry.note_append();
                        peer_registry.last_leader.follow(vote);
                    }
                    wire::put_append_reply(&mut out, id, &response, clocks.now_ms());
                    Some(out)
                })
            }
            MessageKind::Lease => {
                let requests = wire::read_lease_requests(message).map_err(io::Error::other)?;
                let granted_node_lease = Arc::default();
                let mut replies = (self.grant_leases)(self.theirs.node(), &requests, &granted_node_lease);
                if self.theirs.max_feature_level < MemberDetails::FEATURE_LEVEL {
                    replies.iter_mut().for_each(|reply| reply.details = MemberDetails::default());
                }
                let shortest = replies.iter().filter_map(|reply| reply.granted).min();
                *self.granted_node_lease.lock() = shortest.map(|granted| (granted_node_lease, granted));
                wire::put_lease_replies(&mut out, id, &replies);
                Box::pin(std::future::ready(Some(out)))
            }
            MessageKind::LeaseRenewal => {
                let now = self.request_handler.leases.now();
                let granted_node_lease = self.granted_node_lease.lock();
                let renewed =
                    granted_node_lease.as_ref().filter(|(lease, granted)| lease.renew(now, *granted));
                wire::put_lease_renewal_reply(&mut out, id, renewed.map(|(_, granted)| *granted));
                Box::pin(std::future::ready(Some(out)))
            }
            MessageKind::PreVote => {
                let election_request = wire::read_election_request(message).map_err(io::Error::other)?;
                self.check_sender(election_request.vote_request.vote.leader_id.voted_for)?;
                wire::put_vote_reply(&mut out, id, &self.request_handler.pre_vote(&election_request));
                Box::pin(std::future::ready(Some(out)))
            }
            MessageKind::Vote => {
                let election_request = wire::read_election_request(message).map_err(io::Error::other)?;
                self.check_sender(election_request.vote_request.vote.leader_id.voted_for)?;
                // The vote runs in its own task, so that its result is recorded even if the connection closes: the Raft core may
                // still grant it.
                let voting = raftmq_world::spawn(self.request_handler.clone().vote(election_request));
                Box::pin(async move {
                    wire::put_vote_reply(&mut out, id, &voting.await.ok()??);
                    Some(out)
                })
            }
            MessageKind::Frames | MessageKind::UncommittedFrames => {
                let source = FrameSource {
                    store: self.request_handler.store.clone(),
                    threads: self.request_handler.threads.clone(),
                };
                Box::pin(async move { source.reply_with_frames(message).await.ok() })
            }
            MessageKind::SnapshotChunk => {
                let chunk = wire::read_snapshot_chunk(message).map_err(io::Error::other)?;
                self.check_sender(chunk.vote.leader_id.voted_for)?;
                if !self.request_handler.follows_leader(&chunk.vote) {
                    return Err(io::Error::other(
                        "refused a snapshot from a member that is not this member's leader",
                    ));
                }
                self.request_handler.check_leaders_log(&chunk.vote, [chunk.last_log_id].into_iter())?;
                let (snapshot_installer, received) =
                    (self.request_handler.snapshot_installer.clone(), self.snapshot_buffer.clone());
                let request_handler = self.request_handler.clone();
                Box::pin(async move {
                    let accepted = request_handler
                        .threads
                        .run(move || snapshot_installer.receive_chunk(&mut received.lock(), &chunk))
                        .await?;
                    match accepted {
                        Ok(accepted) => wire::put_chunk_reply(&mut out, id, accepted),
                        Err(StoreError::Divergence(evidence)) => {
                            let fork = request_handler.report_fork(&evidence);
                            wire::put_refusal(&mut out, id, &fork.to_string());
                        }
                        Err(error) => wire::put_refusal(&mut out, id, &error.to_string()),
                    }
                    Some(out)
                })
            }
            MessageKind::Transfer => {
                let request = wire::read_transfer(message).map_err(io::Error::other)?;
                self.check_sender(request.from_leader().leader_id.voted_for)?;
                self.peer_registry.last_leader.note_transfer(*request.from_leader());
                Box::pin(async move {
                    let accepted = raft.handle_transfer_leader(request).await.ok()?;
                    wire::put_transfer_reply(&mut out, id, accepted.is_ok());
                    Some(out)
                })
            }
            kind => return Err(io::Error::other(format!("received an unexpected {kind:?} message"))),
        })
    }

    /// Checks that `id`, the leader or candidate named in a request, is the Raft id with which this connection's peer
    /// authenticated.
    fn check_sender(&self, id: NodeId) -> io::Result<()> {
        if id == self.theirs.id {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "node {} sent a request in the name of another directory, which belongs to node {}",
            self.theirs.node(),
            node_of(id)
        )))
    }
}

impl RequestHandler {
    /// Returns true if this member's Raft core follows the leader named in `vote`, in that vote's term.
    fn follows_leader(&self, vote: &Vote) -> bool {
        let server = self.raft.server_metrics();
        let server = server.borrow_watched();
        let leader = vote.leader_id;
        server.current_leader == Some(leader.voted_for) && server.vote.leader_id.term == leader.term
    }

    /// Notes that this member has no space for the entries of a request, and returns the error for the leader.
    fn refuse_entries(&self, request: &AppendRequest) -> io::Error {
        self.group_disk_space.record_refusal(request);
        io::Error::new(io::ErrorKind::StorageFull, DISK_FULL_REASON)
    }

    /// Stops this member if the `entries` of the leader with `vote` contradict what is committed here.
    /// openraft compares no entries up to the commit index, so it would acknowledge them without having them.
    fn check_leaders_log(&self, vote: &Vote, entries: impl Iterator<Item = LogId>) -> io::Result<()> {
        let Some(committed) = self.store.committed() else { return Ok(()) };
        let Some(theirs) = entries.map(|id| entry_id(&id)).find(|id| id.contradicts(committed)) else {
            return Ok(());
        };
        // A leader of an earlier term may lack committed entries, and the Raft core refuses it.
        if vote.leader_id.term < self.leases.vote().leader_id.term.max(committed.term) {
            return Ok(());
        }
        Err(self.report_fork(&format!(
            "it has committed entry {} of term {}, but its leader, node {}, has entry {} of term {}",
            committed.index,
            committed.term,
            node_of(vote.leader_id.voted_for),
            theirs.index,
            theirs.term
        )))
    }

    /// Stops this directory for good, and returns the error for the leader.
    fn report_fork(&self, evidence: &str) -> io::Error {
        let directory = self.store.path_of("");
        let reason = format!(
            "the broker group's log has forked. The directory {} shows this: {evidence}. {FORK_ADVICE}",
            directory.display()
        );
        // The first reason stays.
        let _ = self.fork_reason.set(reason.clone());
        io::Error::other(reason)
    }

    fn last_log_id(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow_watched().last_log
    }

    /// Returns true if this member may have acknowledged, and then lost, entries that the candidate lacks. A candidate that has
    /// heard from every voter is exempt, because it has all entries that still exist.
    fn is_behind_possible_loss(&self, election_request: &ElectionRequest) -> bool {
        let possible_loss = self.store.possible_loss().map(log_id);
        possible_loss > election_request.vote_request.last_log_id
            && !election_request.all_answered
            && !Mutation::VoteInDoubt.is_on()
    }

    /// Answers a pre-vote request.
    fn pre_vote(&self, election_request: &ElectionRequest) -> VoteResponse {
        let (candidate, own_last) =
            (election_request.vote_request.vote.leader_id.voted_for, self.last_log_id());
        let granted = !self.is_behind_possible_loss(election_request)
            && self.leases.pre_vote(candidate, election_request.vote_request.last_log_id, own_last);
        VoteResponse::new(self.leases.vote(), own_last, granted)
    }

    /// Answers a vote request; `None` if the Raft core has stopped.
    async fn vote(self, election_request: ElectionRequest) -> Option<VoteResponse> {
        if self.is_behind_possible_loss(&election_request) {
            return Some(VoteResponse::new(self.leases.vote(), self.last_log_id(), false));
        }
        let Some(pending_vote) = self.leases.try_begin_vote(election_request.is_transfer) else {
            return Some(VoteResponse::new(self.leases.vote(), self.last_log_id(), false));
        };
        let response = decide_vote(&self.raft, &pending_vote, election_request.vote_request).await?;
        pending_vote.record_decision(&response.vote, response.vote_granted);
        Some(response)
    }
}
