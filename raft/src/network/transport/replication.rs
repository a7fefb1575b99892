//! openraft's network client. Its append requests are pipelined: a limited number of them is in flight at
//! once, and the replies come in the same order.

use std::collections::VecDeque;
use std::io::{self};
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderResponse,
};
use openraft::{BasicNode, OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use tokio::time::{Instant, timeout};

use super::peer_client::{PeerClient, RpcResult, unreachable_error};
use super::{REPLICATION_REPLY_TIMEOUT, Transport};
use crate::network::commit_notices::CommitNotices;
use crate::network::wire::{
    self, AppendRequest, AppendResponse, ElectionRequest, Message, MessageKind, SnapshotChunkReply,
    VoteRequest, VoteResponse,
};
use crate::state::member_identity::node_of;
use crate::state::state_machine::SnapshotContent;
use crate::types::{CommittedLeaderId, LogId, Membership, NodeId, TypeConfig, Vote};

/// One replication stream has at most this many requests in flight.
const WINDOW_REQUESTS_MAX: usize = 64;

/// A replication stream pauses while its entries in flight total at least this many bytes.
const WINDOW_BYTES_MAX: usize = 8 << 20;

impl RaftNetworkFactory<TypeConfig> for Transport {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &BasicNode) -> PeerClient {
        PeerClient { transport: self.clone(), target, address: node.addr.clone(), connection: None }
    }
}

/// An append request without a reply yet.
struct InFlightAppend {
    id: u64,
    prev: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
    /// The time before the write. The member may read its clock and reply before that write returns.
    began_at: Instant,
    sent_at: Instant,
}

/// A stream of append requests to one member, and the replies to them.
struct AppendStream<'a, S> {
    peer_client: &'a mut PeerClient,
    /// `None` once the stream of requests has ended.
    requests: Option<S>,
    commit_notices: CommitNotices,
    in_flight: VecDeque<InFlightAppend>,
    bytes: usize,
    ended: bool,
}

/// The next event of an append stream.
enum StreamEvent {
    Reply(io::Result<Message>),
    Request(Option<AppendRequest>),
    CommitNoticeDue,
    TimedOut,
}

impl<S> AppendStream<'_, S>
where
    S: Stream<Item = AppendRequest> + OptionalSend + Unpin,
{
    /// Returns the result of the oldest request in flight, or `None` when all are answered and no more requests come.
    async fn next(&mut self) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        while !self.ended {
            if self.requests.is_none() && self.in_flight.is_empty() {
                return None;
            }
            let outcome = match self.next_stream_event().await {
                StreamEvent::Reply(Ok(message)) => self.on_reply(message).transpose(),
                StreamEvent::Reply(Err(e)) => Some(Err(unreachable_error(&e))),
                StreamEvent::Request(Some(request)) => {
                    let request = self.commit_notices.pass(request, Instant::now());
                    self.send_if_any(request).await
                }
                StreamEvent::Request(None) => {
                    self.requests = None;
                    self.send_held_notice().await
                }
                StreamEvent::CommitNoticeDue => self.send_held_notice().await,
                StreamEvent::TimedOut => Some(Err(self
                    .peer_client
                    .timeout_error(RPCTypes::AppendEntries, REPLICATION_REPLY_TIMEOUT))),
            };
            if let Some(outcome) = outcome {
                if !matches!(outcome, Ok(Ok(_))) {
                    self.ended = true;
                }
                if outcome.is_err() {
                    self.peer_client.connection = None;
                }
                return Some(outcome);
            }
        }
        None
    }

    async fn next_stream_event(&mut self) -> StreamEvent {
        let has_window = self.in_flight.len() < WINDOW_REQUESTS_MAX && self.bytes < WINDOW_BYTES_MAX;
        let transport = self.peer_client.transport.clone();
        // The connection is opened only when there is a request to send. openraft backs off after a failure by delaying the next
        // request, so this also delays the reconnect.
        let Some(connection) = self.peer_client.connection.as_mut() else {
            return match (&mut self.requests, self.in_flight.is_empty()) {
                (Some(requests), true) => StreamEvent::Request(requests.next().await),
                _ => StreamEvent::Reply(Err(io::ErrorKind::NotConnected.into())),
            };
        };
        let deadline = self.in_flight.front().map(|oldest| oldest.sent_at + REPLICATION_REPLY_TIMEOUT);
        let waiting = deadline.is_some();
        let notice_due = self.commit_notices.due();
        let requests = &mut self.requests;
        let next_request = async {
            match requests {
                Some(requests) => requests.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            reply = connection.receive(&transport), if waiting => StreamEvent::Reply(reply),
            request = next_request, if has_window => StreamEvent::Request(request),
            () = tokio::time::sleep_until(notice_due.unwrap_or_else(Instant::now)), if notice_due.is_some() => StreamEvent::CommitNoticeDue,
            () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now)), if waiting => StreamEvent::TimedOut,
        }
    }

    async fn send_held_notice(&mut self) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        let notice = self.commit_notices.release();
        self.send_if_any(notice).await
    }

    /// Returns an outcome only if sending fails.
    async fn send_if_any(
        &mut self,
        request: Option<AppendRequest>,
    ) -> Option<RpcResult<AppendResult<TypeConfig>>> {
        self.send(request?).await.err().map(|e| Err(unreachable_error(&e)))
    }

    async fn send(&mut self, request: AppendRequest) -> io::Result<()> {
        // Since this connection was opened, the member may have restarted or been replaced by a copy of its directory.
        // Acknowledgements from the old process must not be credited to the new one.
        let peer_registry = self.peer_client.transport.peer_registry();
        let connection = self.peer_client.connection.as_ref();
        if connection
            .is_some_and(|connection| peer_registry.is_superseded(connection.target, connection.boot))
        {
            return Err(io::Error::other("the member has restarted"));
        }
        let connection = self.peer_client.connection().await?;
        let id = connection.next_request_id();
        let mut head = BytesMut::with_capacity(128);
        let frames = wire::put_append_head(&mut head, id, &request);
        let bytes = frames.iter().map(|f| f.len()).sum();
        let began_at = Instant::now();
        timeout(REPLICATION_REPLY_TIMEOUT, connection.send(&head, &frames)).await.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, "the member does not read from the connection")
        })??;
        let last = request.entries.last().map(|e| e.log_id).or(request.prev_log_id);
        self.bytes += bytes;
        self.in_flight.push_back(InFlightAppend {
            id,
            prev: request.prev_log_id,
            last,
            bytes,
            began_at,
            sent_at: Instant::now(),
        });
        Ok(())
    }

    /// Handles a reply. Returns `Ok(None)` for a leftover reply to a request that an earlier `AppendStream` sent on this
    /// connection.
    fn on_reply(&mut self, message: Message) -> RpcResult<Option<AppendResult<TypeConfig>>> {
        let Some(oldest) = self.in_flight.front() else { return Ok(None) };
        if message.kind == MessageKind::AppendReply && message.id < oldest.id {
            return Ok(None);
        }
        if message.kind != MessageKind::AppendReply || message.id != oldest.id {
            let what = format!(
                "received a {:?} message with id {} instead of the reply to {}",
                message.kind, message.id, oldest.id
            );
            return Err(unreachable_error(&io::Error::other(what)));
        }
        let (response, clock_ms) =
            wire::read_append_reply(message).map_err(|e| unreachable_error(&io::Error::other(e)))?;
        let oldest = self.in_flight.pop_front().expect("looked at above");
        self.peer_client.transport.clocks.compare_clock(
            node_of(self.peer_client.target),
            clock_ms,
            oldest.began_at.elapsed(),
        );
        self.bytes -= oldest.bytes;
        Ok(Some(match (response, oldest.prev) {
            (AppendResponse::Success, _) => Ok(oldest.last),
            (AppendResponse::HigherVote(vote), _) => Err(AppendError::HigherVote(vote)),
            (AppendResponse::Conflict, Some(log_id)) => Err(AppendError::Conflict { log_id, hint: None }),
            (AppendResponse::Conflict, None) => {
                let what = "the member reports a conflict, but no entry precedes the request";
                return Err(unreachable_error(&io::Error::other(what)));
            }
        }))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotContent;

    async fn append_entries(
        &mut self,
        request: AppendRequest,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let requests = futures_util::stream::once(std::future::ready(request));
        let mut replies = self.stream_append(Box::pin(requests), option).await?;
        replies.next().await.unwrap_or_else(|| Err(unreachable_error(&io::ErrorKind::UnexpectedEof.into())))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            self.close_after_incomplete_write();
            let stream = AppendStream {
                peer_client: self,
                requests: Some(requests),
                commit_notices: CommitNotices::default(),
                in_flight: VecDeque::new(),
                bytes: 0,
                ended: false,
            };
            let replies = futures_util::stream::unfold(stream, |mut stream| async move {
                stream.next().await.map(|outcome| (outcome, stream))
            });
            let replies: BoxStream<'s, _> = Box::pin(replies);
            Ok(replies)
        })
    }

    async fn vote(&mut self, request: VoteRequest, option: RPCOption) -> RpcResult<VoteResponse> {
        let all_answered = self.transport.all_answered.load(Ordering::Relaxed) == request.vote.leader_id.term;
        let is_transfer = request.leadership_transfer_from.is_some();
        let election_request = ElectionRequest { vote_request: request, is_transfer, all_answered };
        self.call_vote(MessageKind::Vote, election_request, &option).await
    }

    /// Sends a snapshot to a member whose log ends before this log begins. The member then restarts with it, and the call fails.
    /// openraft repeats the call, which succeeds once the member replies that its log has the snapshot's last entry.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::Snapshot<CommittedLeaderId, Membership, SnapshotContent>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let not_sent = |what: &str| StreamingError::Unreachable(Unreachable::new(&io::Error::other(what)));
        let SnapshotContent::Segment(log_snapshot) = snapshot.snapshot else {
            return Err(not_sent("the log begins with its first entry, so there is no snapshot to send"));
        };
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote, &log_snapshot, &option) => match sent {
                Ok(SnapshotChunkReply::NotNeeded) => Ok(SnapshotResponse::new(vote)),
                Ok(_) => {
                    self.transport.restarting_members.add_member();
                    Err(not_sent("the member restarts with the snapshot"))
                }
                Err(RPCError::Timeout(timeout)) => Err(StreamingError::Timeout(timeout)),
                Err(error) => Err(not_sent(&error.to_string())),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: wire::TransferRequest,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let reply = self.call_member(&option, |out, id| wire::put_transfer(out, id, &request)).await?;
        let accepted =
            wire::read_transfer_reply(reply).map_err(|e| unreachable_error(&io::Error::other(e)))?;
        let expected = *request.from_leader();
        Ok(if accepted {
            Ok(())
        } else {
            Err(TransferLeaderError::VoteChanged { expected, actual: expected })
        })
    }
}
