//! A call while it is executed, on the member that the client is connected to or on the leader.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_access::Principal;
use raftmq_broker::Error;
use raftmq_broker::consume::pop::AnswerReport;
use raftmq_broker::queue::denied_topics::DeniedTopics;
use raftmq_broker::queue::filter::Filter;
use raftmq_broker::state::SubscriptionGroup;
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{Metadata, ProtoDuration, ProtoMessage, duration_from};
use raftmq_message::RecordView;
use raftmq_store::LogSlice;
use tokio::time::Instant;

use super::failure::Failure;
use crate::group::denied_topics::denied_to;
use crate::group::group_context::GroupContext;
use crate::limits::{
    BULK_BYTES_MIN, GRPC_ANSWER_TIME, GRPC_POLL_TIME, GRPC_REFUSAL_TIME, PULL_BYTES_MAX, SEND_LEADER_WAIT_MAX,
};
use crate::network::grpc_connection::GrpcConnection;
use crate::network::grpc_outlet::Outlet;
use crate::network::mux::MuxSession;
use crate::network::pieces::Piece;
use crate::network::shares::Holder;

/// The Node.js client names this as its language.
pub(super) const NODE_LANGUAGE: &str = "HTTP";
pub(super) const RUST_LANGUAGE: &str = "RUST";

/// The encoded responses of a call. Only receives and pulls have more than one.
pub(super) type Answer = Vec<Piece>;
pub(super) type CallResult = Result<Answer, Failure>;

#[derive(Clone)]
pub(super) struct Call {
    pub(super) context: Arc<GroupContext>,
    pub(super) metadata: Metadata,
    pub(super) peer: SocketAddr,
    /// The id of the client's connection on this member, whichever member has accepted it.
    pub(super) connection_id: u64,
    pub(super) origin: Origin,
    /// The caller's account, and its output if the client is connected to this member.
    pub(super) outlet: Arc<Outlet>,
    pub(super) began: Instant,
    /// For a push consumer's receive: which earlier answers have reached it.
    pub(super) answers: AnswerReport,
    /// The bytes that the call counts towards a rate limit.
    pub(super) charged_bytes: u64,
}

#[derive(Clone)]
pub(super) enum Origin {
    Client(Arc<GrpcConnection>),
    Member(Arc<MuxSession>),
}

pub(super) fn answer(response: &impl ProtoMessage) -> CallResult {
    Ok(vec![response.encode_to_vec().into()])
}

pub(super) fn answer_ok() -> CallResult {
    answer(&pb::StatusResponse { status: Some(pb::Status::ok()) })
}

/// Returns the holder for which a call counts, once its signature has been checked.
pub(super) fn holder_of(context: &GroupContext, metadata: &Metadata, peer: SocketAddr) -> Holder {
    let name = context.enforced_access().and_then(|_| metadata.access_key());
    let user = name.and_then(|name| context.login_users().user(name).cloned());
    user.map_or(Holder::Address(peer.ip()), |user| Holder::of(&Principal::User(user), peer.ip()))
}

impl Call {
    /// Returns the client's connection, unless another member has forwarded the call.
    pub(super) fn connection(&self) -> Option<&Arc<GrpcConnection>> {
        match &self.origin {
            Origin::Client(connection) => Some(connection),
            Origin::Member(_) => None,
        }
    }

    pub(super) fn denied_topics(&self, queue: &str) -> DeniedTopics {
        let Self { context, metadata, peer, .. } = self;
        denied_to(context, peer.ip(), queue, |access| {
            access.authenticate(&context.login_users(), peer.ip(), metadata.access_key(), |secret| {
                metadata.is_signed_with(secret)
            })
        })
    }

    pub(super) fn is_from_go(&self) -> bool {
        matches!(&*self.metadata.language, "GO" | "GOLANG")
    }

    /// Returns the time for which the client still waits.
    pub(super) fn time_left(&self) -> Option<Duration> {
        self.metadata.timeout().map(|timeout| timeout.saturating_sub(self.began.elapsed()))
    }

    /// Returns the end of all waits for a leader. A refusal has to reach the client before its timeout.
    pub(super) fn leader_deadline(&self) -> Instant {
        let patience = self.metadata.timeout().map(|timeout| timeout.saturating_sub(GRPC_REFUSAL_TIME));
        self.began + patience.unwrap_or(SEND_LEADER_WAIT_MAX).min(SEND_LEADER_WAIT_MAX)
    }

    /// Returns the headers with which the call goes on to another node.
    pub(super) fn onward_metadata(&self) -> Metadata {
        Metadata { timeout_ms: self.time_left().map(|left| left.as_millis() as u32), ..self.metadata.clone() }
    }

    /// Returns the time for which the call may wait for a message. The answer comes in time even if a client asks for its whole
    /// timeout, as the Rust client does.
    pub(super) fn poll_time(&self, asked: Option<ProtoDuration>) -> Duration {
        let allowed = self.time_left().map(|left| left - GRPC_ANSWER_TIME.min(left / 2));
        let asked = duration_from(asked).map(|asked| asked.saturating_sub(self.began.elapsed()));
        asked.into_iter().chain(allowed).min().unwrap_or(GRPC_POLL_TIME)
    }

    /// Waits until the connection can take a large answer.
    pub(super) async fn wait_to_write(&self) {
        match &self.origin {
            Origin::Client(_) => self.outlet.wait_to_write().await,
            Origin::Member(mux) => mux.wait_to_write().await,
        }
    }

    /// Waits until the messages in `records` can be encoded without delaying others.
    pub(super) async fn prepare_delivery(&self, records: &[LogSlice]) {
        let account = &self.outlet.account;
        for large in records.iter().filter(|slice| slice.len() > PULL_BYTES_MAX) {
            Box::pin(account.run_job(self.compute_digest(large.clone()))).await;
        }
        if records.iter().map(|slice| slice.len()).sum::<usize>() >= BULK_BYTES_MIN {
            account.wait_for_turn().await;
        }
        self.wait_to_write().await;
    }

    /// Computes the digest of a large message on a background thread, as that takes 2 ms for each MB.
    async fn compute_digest(&self, record: LogSlice) {
        if !self.context.body_digests.has(record.physical_offset()) {
            let digest = move |context: &GroupContext| {
                RecordView::parse(&record).map(|record| context.body_digests.md5_of(&record))
            };
            // After a failure, `message_of` computes the digest.
            let _ = self.context.run_lookup(digest).await;
        }
    }

    /// Returns the consumer group of a call about a topic. It is created if the settings allow that.
    pub(super) async fn consumer_group(
        &self,
        name: &str,
        topic: &str,
    ) -> Result<Arc<SubscriptionGroup>, Failure> {
        let state = &self.context.state;
        match state.groups.get(name).filter(|_| !state.unused_groups.has(name)) {
            Some(group) => Ok(group),
            None => Ok(Box::pin(self.context.create_group_for(name, Some(topic))).await?),
        }
    }

    pub(super) fn filter(&self, expression: &Option<pb::FilterExpression>) -> Result<Filter, Failure> {
        let Some(filter) = expression else { return Ok(Filter::All) };
        let parsed = self.context.broker.parse_filter(&filter.expression, Some(filter.type_name()));
        Ok(parsed.map_err(Error::from)?)
    }

    /// Returns the queue of a request, which has to be one of this broker.
    pub(super) fn own_queue<'a>(
        &self,
        queue: &'a Option<pb::MessageQueue>,
    ) -> Result<&'a pb::MessageQueue, Failure> {
        let queue = queue
            .as_ref()
            .ok_or_else(|| Failure::new(Code::BadRequest, "the request does not specify a queue"))?;
        let own_name = &self.context.config.broker_name;
        if queue.broker.as_ref().is_some_and(|broker| !broker.name.is_empty() && broker.name != *own_name) {
            let reason = format!(
                "the queue does not belong to {own_name}: send the request to the endpoints that the \
                 route lists for this queue"
            );
            return Err(Failure::new(Code::BadRequest, reason));
        }
        if self.context.replica.is_light_queue(raftmq_grpc::name_of(&queue.topic)) {
            return Err(Failure::new(
                Code::Unsupported,
                "gRPC clients cannot use light queues: use a remoting client, or use lite topics",
            ));
        }
        Ok(queue)
    }
}
