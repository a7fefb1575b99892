//! Handles pulls by queue and offset, and the offsets of groups. They are the same as those of remoting clients.

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_broker::Error;
use raftmq_broker::consume::offsets::CommitOutcome;
use raftmq_broker::consume::old_offsets::{PullClient, Requester};
use raftmq_broker::consume::pull::{
    PullAction, PullFilter, PullOutcome, PullRequest, PullResponder, PullResult,
};
use raftmq_grpc::pb::pull_message_response::Content;
use raftmq_grpc::pb::{self, Code, QueryOffsetPolicy};
use raftmq_grpc::{ProtoMessage, name_of, timestamp_ms};
use raftmq_message::RecordIter;
use raftmq_store::Boundary;
use tokio::sync::oneshot;

use super::call::{Call, CallResult, answer, answer_ok};
use super::failure::Failure;
use super::output::message_response;
use super::plain_bodies::PlainBodies;
use crate::group::waiting_reads::pull_within_share;
use crate::network::pieces::Piece;
use crate::network::shares::{Budget, Claim};

/// Passes the result of a held pull to its call.
struct HeldPull {
    connection: u64,
    reply: Mutex<Option<oneshot::Sender<Result<PullResult, Error>>>>,
    _claim: Claim,
}

impl HeldPull {
    fn complete(&self, result: Result<PullResult, Error>) {
        // The client may have cancelled the call.
        let _ = self.reply.lock().take().map(|reply| reply.send(result));
    }
}

impl PullResponder for HeldPull {
    fn connection(&self) -> u64 {
        self.connection
    }

    fn is_client_gone(&self) -> bool {
        self.reply.lock().as_ref().is_none_or(oneshot::Sender::is_closed)
    }

    fn answer(&self, result: PullResult) {
        self.complete(Ok(result));
    }

    fn refuse(&self, _group: &str, _topic: &str, error: Error) {
        self.complete(Err(error));
    }

    fn flush(&self) {}
}

/// The responses are the status, the messages, and the offset for the next pull. After `ILLEGAL_OFFSET`, that is the nearest valid one.
pub(super) async fn pull(call: &Call, request: &pb::PullMessageRequest) -> CallResult {
    let queue = call.own_queue(&request.message_queue)?;
    let topic = name_of(&queue.topic);
    let filter = request.filter_expression.as_ref();
    let pull = PullRequest {
        repeats_below: 0,
        client: PullClient::Ordinary,
        connection: call.connection_id,
        group: call.consumer_group(name_of(&request.group), topic).await?,
        topic,
        queue_id: queue.id,
        offset: request.offset,
        max_messages: request.batch_size,
        max_bytes: None,
        denied: call.denied_topics(topic),
        filter: PullFilter::Expression {
            expression: filter.map_or("", |filter| &filter.expression),
            expression_type: filter.map(pb::FilterExpression::type_name),
        },
        commit_offset: None,
        hold: call.poll_time(request.long_polling_timeout),
    };
    let (reply, held) = oneshot::channel();
    let account = &call.outlet.account;
    let responder = || {
        Box::new(HeldPull {
            connection: call.connection_id,
            reply: Mutex::new(Some(reply)),
            _claim: account.claim(Budget::HeldPulls, 1),
        }) as Box<_>
    };
    let result = match pull_within_share(&call.context, account, pull, || (), responder).await?.0 {
        PullOutcome::Answered(result) => result,
        PullOutcome::Held => match held.await {
            Ok(Err(error)) if error.is_interruption() => return Err(Failure::interrupted()),
            Err(_) => return Err(Failure::interrupted()),
            Ok(result) => result?,
        },
    };
    let status = match result.action {
        PullAction::Found => pb::Status::ok(),
        PullAction::NotFound | PullAction::RetryImmediately => {
            pb::Status::new(Code::MessageNotFound, "no new message")
        }
        PullAction::OffsetMoved => {
            pb::Status::new(Code::IllegalOffset, format!("continue at offset {}", result.next_offset))
        }
        PullAction::RetryLater => {
            pb::Status::new(Code::TooManyRequests, "too many pulls are waiting for messages")
        }
    };
    match result.records.iter().map(|slice| slice.len() as u64).sum() {
        0 => call.context.stats.count_missed_get(),
        bytes => call.context.stats.count_get(result.messages, bytes),
    }
    call.prepare_delivery(&result.records).await;
    let bodies = PlainBodies::of(call, &Vec::from_iter(&result.records)).await;
    let encode = |content| Piece::from(pb::PullMessageResponse { content: Some(content) }.encode_to_vec());
    let mut responses = vec![encode(Content::Status(status))];
    for slice in result.records {
        let is_copy = slice.is_copy();
        let stored = Bytes::from(slice);
        let records = RecordIter::new(&stored).flatten();
        responses.extend(records.map(|record| {
            message_response(bodies.message_of(call, &stored, &record, topic), &stored, &record, is_copy)
        }));
    }
    responses.push(encode(Content::NextOffset(result.next_offset)));
    Ok(responses)
}

fn existing_queue<'a>(call: &Call, queue: &'a Option<pb::MessageQueue>) -> Result<(&'a str, u32), Failure> {
    let queue = call.own_queue(queue)?;
    let topic = name_of(&queue.topic);
    Ok((topic, call.context.state.topics.existing_topic(topic)?.existing_queue(queue.id)?))
}

fn offset_answer(offset: u64) -> CallResult {
    answer(&pb::OffsetResponse { status: Some(pb::Status::ok()), offset: offset.cast_signed() })
}

/// Answers once the offset is in the log. An offset that an operator has reset meanwhile stays.
pub(super) async fn update_offset(call: &Call, request: &pb::UpdateOffsetRequest) -> CallResult {
    let offsets = call.context.broker.offsets();
    let (topic, queue_id) = existing_queue(call, &request.message_queue)?;
    let offset = u64::try_from(request.offset)
        .map_err(|_| Failure::new(Code::IllegalOffset, "the offset must not be negative"))?;
    let group = call.consumer_group(name_of(&request.group), topic).await?;
    if let CommitOutcome::Pending = call.context.broker.commit_offset(
        Requester::Anyone,
        call.connection_id,
        &group.name,
        topic,
        queue_id,
        offset,
    )? {
        offsets.request_flush()?.await?;
    }
    answer_ok()
}

pub(super) fn get_offset(call: &Call, request: &pb::GetOffsetRequest) -> CallResult {
    let (topic, queue_id) = existing_queue(call, &request.message_queue)?;
    let committed = call.context.broker.offsets().get(name_of(&request.group), topic, queue_id);
    offset_answer(committed.ok_or_else(|| {
        Failure::new(Code::OffsetNotFound, "the consumer group has no offset in this queue")
    })?)
}

pub(super) async fn query_offset(call: &Call, request: &pb::QueryOffsetRequest) -> CallResult {
    let context = &call.context;
    let (topic, queue_id) = existing_queue(call, &request.message_queue)?;
    // Without this wait, the queue could lack messages that were only just acknowledged.
    context.replica.wait_until_visible().await;
    context.leader_term()?;
    let (first, end) = context.broker.queues().offset_bounds(topic, queue_id);
    let offset = match (request.query_offset_policy(), request.timestamp) {
        (QueryOffsetPolicy::Beginning, _) => first,
        (QueryOffsetPolicy::End, _) => end,
        (QueryOffsetPolicy::Timestamp, None) => {
            return Err(Failure::new(Code::BadRequest, "the policy TIMESTAMP needs a timestamp"));
        }
        (QueryOffsetPolicy::Timestamp, Some(time)) => {
            let topic = topic.to_owned();
            context
                .run_patient_lookup(move |context| {
                    context.broker.queues().offset_at_time(
                        &topic,
                        queue_id,
                        timestamp_ms(time),
                        Boundary::Lower,
                    )
                })
                .await??
        }
    };
    context.broker.note_offset_query(call.connection_id, topic, queue_id, offset);
    offset_answer(offset)
}
