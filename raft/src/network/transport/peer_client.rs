//! Calls to one member: votes, snapshots and other single requests.

use std::io::{self};
use std::time::Duration;

use bytes::BytesMut;
use openraft::RPCTypes;
use openraft::errors::{RPCError, Timeout, Unreachable};
use openraft::network::RPCOption;
use raftmq_store::SegmentSnapshot;
use tokio::time::{Instant, timeout_at};

use super::{Connection, Transport};
use crate::network::wire::{
    self, ElectionRequest, Message, MessageKind, SnapshotChunk, SnapshotChunkReply, VoteResponse,
};
use crate::types::{NodeId, TypeConfig, Vote, log_id};

/// A snapshot is sent in chunks of at most this many bytes.
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// openraft's network client for one member. It connects when it is first used.
pub(crate) struct PeerClient {
    pub(super) transport: Transport,
    pub(super) target: NodeId,
    /// The address that the member had when it joined the group.
    pub(super) address: String,
    pub(super) connection: Option<Connection>,
}

impl PeerClient {
    /// Asks the target member whether it would vote for this member.
    pub(crate) async fn pre_vote(
        &mut self,
        election_request: ElectionRequest,
        option: &RPCOption,
    ) -> RpcResult<VoteResponse> {
        self.call_vote(MessageKind::PreVote, election_request, option).await
    }
}

pub(super) type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

pub(super) fn unreachable_error(error: &io::Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

impl PeerClient {
    /// Closes the connection if a write was incomplete.
    pub(super) fn close_after_incomplete_write(&mut self) {
        if self.connection.as_ref().is_some_and(|c| c.is_writing) {
            self.connection = None;
        }
    }

    /// Returns the open connection, or opens a new one.
    pub(crate) async fn connection(&mut self) -> io::Result<&mut Connection> {
        self.close_after_incomplete_write();
        if self.connection.is_none() {
            self.connection = Some(self.transport.connect(self.target, &self.address).await?);
        }
        Ok(self.connection.as_mut().expect("set above"))
    }

    /// Sends a request and waits for its reply. Closes the connection if the reply is late.
    pub(super) async fn call_member(
        &mut self,
        option: &RPCOption,
        write: impl FnOnce(&mut BytesMut, u64),
    ) -> RpcResult<Message> {
        let deadline = Instant::now() + option.hard_ttl();
        let transport = self.transport.clone();
        let exchange = async {
            let connection = self.connection().await?;
            let id = connection.next_request_id();
            let mut out = BytesMut::new();
            write(&mut out, id);
            connection.send(&out, &[]).await?;
            loop {
                let message = connection.receive(&transport).await?;
                // Replies to requests that have timed out are skipped.
                if message.id == id {
                    return Ok(message);
                }
            }
        };
        let outcome = timeout_at(deadline, exchange).await;
        match outcome {
            Ok(Ok(message)) => Ok(message),
            Ok(Err(e)) => {
                self.connection = None;
                Err(unreachable_error(&e))
            }
            Err(_) => {
                self.connection = None;
                Err(self.timeout_error(RPCTypes::Vote, option.hard_ttl()))
            }
        }
    }

    pub(super) fn timeout_error(&self, action: RPCTypes, timeout: Duration) -> RPCError<TypeConfig> {
        RPCError::Timeout(Timeout {
            action,
            id: self.transport.handshake.peer_registry.id(),
            target: self.target,
            timeout,
        })
    }

    /// Sends a snapshot in chunks, until the member has it or does not need it.
    pub(super) async fn send_snapshot(
        &mut self,
        vote: Vote,
        snapshot: &SegmentSnapshot,
        option: &RPCOption,
    ) -> RpcResult<SnapshotChunkReply> {
        let (bytes, last) = (snapshot.encode(), log_id(snapshot.last_entry()));
        let mut chunk_reply = SnapshotChunkReply::Continue;
        for at in (0..bytes.len()).step_by(SNAPSHOT_CHUNK_BYTES) {
            let chunk = bytes.slice(at..bytes.len().min(at + SNAPSHOT_CHUNK_BYTES));
            let chunk = SnapshotChunk {
                vote,
                last_log_id: last,
                total_bytes: bytes.len() as u64,
                offset: at as u64,
                bytes: chunk,
            };
            let reply = self.call_member(option, |out, id| wire::put_snapshot_chunk(out, id, &chunk)).await?;
            chunk_reply =
                wire::read_chunk_reply(reply).map_err(|e| unreachable_error(&io::Error::other(e)))?;
            if chunk_reply != SnapshotChunkReply::Continue {
                break;
            }
        }
        Ok(chunk_reply)
    }

    /// Sends a vote or pre-vote request, depending on `kind`, and waits for the reply.
    pub(super) async fn call_vote(
        &mut self,
        kind: MessageKind,
        election_request: ElectionRequest,
        option: &RPCOption,
    ) -> RpcResult<VoteResponse> {
        let reply = self
            .call_member(option, |out, id| wire::put_election_request(out, kind, id, &election_request))
            .await?;
        wire::read_vote_reply(reply).map_err(|e| unreachable_error(&io::Error::other(e)))
    }
}
