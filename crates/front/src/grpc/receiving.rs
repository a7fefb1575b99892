//! Handles receives, and the calls that end or change the lease of a received message. All of them are operations of pop.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use raftmq_broker::Error;
use raftmq_broker::consume::pop::{Popped, Receive, StartAt, attempts_of};
use raftmq_broker::metadata::rocketmq_limits::proxy;
use raftmq_broker::queue::retry_queues::GroupTopic;
use raftmq_broker::state::{PUSH_LEASE_TIME, PopQueue, Receipt, attempt_number};
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{ProtoDuration, ProtoMessage, ReceiptHandle, duration_from, name_of, timestamp_of};
use raftmq_message::RecordIter;

use super::call::{Answer, Call, CallResult, NODE_LANGUAGE, RUST_LANGUAGE, answer, answer_ok};
use super::failure::Failure;
use super::output::message_response;
use super::plain_bodies::PlainBodies;
use super::proxy_limits;
use super::retry_policies::delay_meant_by_node_client;
use crate::group::waiting_reads::receive_within_share;
use crate::limits::{BATCH_ACK_MESSAGES_MAX, INVISIBLE_TIME_MAX, POP_MESSAGES_MAX};
use crate::network::pieces::Piece;

pub(super) async fn receive(call: &Call, request: &pb::ReceiveMessageRequest) -> CallResult {
    let context = &call.context;
    let queue = call.own_queue(&request.message_queue)?;
    let service = context.broker.pop_service();
    let topic = name_of(&queue.topic);
    let max_messages = usize::try_from(request.batch_size).ok().filter(|count| *count > 0);
    let max_messages =
        max_messages.ok_or_else(|| Failure::new(Code::BadRequest, "batch_size has to be above 0"))?;
    let invisible = if request.auto_renew {
        PUSH_LEASE_TIME
    } else {
        invisible_time(call, request.invisible_duration, proxy::INVISIBLE_TIME_MIN)?
    };
    if invisible.is_zero() {
        return Err(Failure::new(
            Code::IllegalInvisibleTime,
            "the invisible time of a receive request has to be above 0",
        ));
    }
    let group = call.consumer_group(name_of(&request.group), topic).await?;
    let is_lite = group.lite().is_some();
    // These push consumers go on with the rest of an answer while a failed message waits for its retry.
    let passes_failures = call.is_from_go() || [RUST_LANGUAGE, "DOTNET"].contains(&&*call.metadata.language);
    let max_messages = match request.auto_renew {
        true if passes_failures && (group.consume_message_orderly || is_lite) => 1,
        true => max_messages,
        false => max_messages.min(POP_MESSAGES_MAX),
    };
    let receive = Receive {
        group: group.name.clone(),
        topic: topic.to_owned(),
        // A simple consumer asks the queues of its route in turn. It would wait at an empty one while others have messages.
        queue_id: u32::try_from(queue.id).ok().filter(|_| request.auto_renew && !is_lite),
        is_lite,
        filter: call.filter(&request.filter_expression)?,
        denied: call.denied_topics(topic),
        max_messages,
        invisible,
        wait: call.poll_time(request.long_polling_timeout),
        start: StartAt::Last,
        is_orderly: group.consume_message_orderly,
        attempt_id: match request.auto_renew {
            true => Some(call.answers.id),
            false => attempt_number(request.attempt_id.as_deref()).filter(|_| group.consume_message_orderly),
        },
        client_id: Some(call.metadata.client_id.clone()),
        ends_with_client: request.auto_renew,
        // A call that is cancelled drops its receive.
        is_abandoned: Box::new(|| false),
    };
    if request.auto_renew {
        Box::pin(service.limit_unconfirmed(&receive, &call.answers)).await?;
    }
    let popped = match receive_within_share(context, &call.outlet.account, receive).await {
        Err(error) if error.is_interruption() => return Err(Failure::interrupted()),
        popped => popped?.filter(|popped| !popped.batches.is_empty()),
    };
    let mut responses = match popped {
        Some(popped) => {
            for batch in &popped.batches {
                call.prepare_delivery(&batch.records).await;
            }
            let slices: Vec<_> = popped.batches.iter().flat_map(|batch| &batch.records).collect();
            let bodies = PlainBodies::of(call, &slices).await;
            let mut left_out = Vec::new();
            let responses = responses_with(call, topic, popped, &bodies, &mut left_out);
            if !left_out.is_empty() {
                Box::pin(release(call, &request.group, &queue.topic, &left_out)).await?;
            }
            responses
        }
        None => {
            context.stats.count_missed_get();
            vec![encode(Content::Status(pb::Status::new(Code::MessageNotFound, "no new message")))]
        }
    };
    responses.push(encode(Content::DeliveryTimestamp(timestamp_of(context.process.epoch_ms()))));
    Ok(responses)
}

fn encode(content: Content) -> Piece {
    pb::ReceiveMessageResponse { content: Some(content) }.encode_to_vec().into()
}

/// Makes the messages with these handles visible again, without using up an attempt.
async fn release(
    call: &Call,
    group: &Option<pb::Resource>,
    topic: &Option<pb::Resource>,
    handles: &[String],
) -> Result<(), Failure> {
    let receipts =
        handles.iter().map(|handle| receipt_of(call, group, topic, handle)).collect::<Result<Vec<_>, _>>()?;
    let service = call.context.broker.pop_service();
    let changes = receipts
        .into_iter()
        .map(|(queue, receipt)| service.change_invisible_time(queue, receipt, Duration::ZERO, false));
    futures_util::future::try_join_all(Vec::from_iter(changes)).await?;
    Ok(())
}

/// Adds to `left_out` the handles of the messages for which the answer has no room.
fn responses_with(
    call: &Call,
    topic: &str,
    Popped { popped_ms, batches, .. }: Popped,
    bodies: &PlainBodies,
    left_out: &mut Vec<String>,
) -> Answer {
    let mut responses = vec![encode(Content::Status(pb::Status::ok()))];
    let broker_name = &call.context.config.broker_name;
    for batch in batches {
        call.context.stats.count_get(batch.messages.len() as u64, batch.bytes() as u64);
        let is_retry = batch.is_retry;
        let queue_id = batch.queue_id;
        let mut leased = batch.messages.into_iter();
        for slice in batch.records {
            let is_copy = slice.is_copy();
            let stored = Bytes::from(slice);
            for (record, (offset, earlier)) in RecordIter::new(&stored).flatten().zip(&mut leased) {
                let handle = ReceiptHandle { is_retry, queue_id, offset, popped_ms, broker_name }.to_string();
                if bodies.ends_at(&record) || !left_out.is_empty() {
                    left_out.push(handle);
                    continue;
                }
                let mut message = bodies.message_of(call, &stored, &record, topic);
                let system = message.system_properties.get_or_insert_default();
                system.receipt_handle = Some(handle);
                system.queue_offset = Some(offset.cast_signed());
                system.delivery_attempt = Some(attempts_of(&record, is_retry, earlier.saturating_add(1)));
                responses.push(message_response(message, &stored, &record, is_copy));
            }
        }
    }
    responses
}

/// `proxy_min` is the shortest time that RocketMQ's proxy takes in this call.
fn invisible_time(
    call: &Call,
    time: Option<ProtoDuration>,
    proxy_min: Duration,
) -> Result<Duration, Failure> {
    let time = duration_from(time);
    if call.context.broker.settings().has_rocketmq_limits {
        proxy_limits::check_invisible_time(time, proxy_min)?;
    }
    let reason =
        || format!("the invisible time has to be from 0 to {} hours", INVISIBLE_TIME_MAX.as_secs() / 3600);
    time.filter(|time| *time <= INVISIBLE_TIME_MAX)
        .ok_or_else(|| Failure::new(Code::IllegalInvisibleTime, reason()))
}

/// Returns the delivery that a handle names. The group and the topic are those of the request, for which the caller has rights.
fn receipt_of(
    call: &Call,
    group: &Option<pb::Resource>,
    topic: &Option<pb::Resource>,
    handle: &str,
) -> Result<(PopQueue, Receipt), Failure> {
    let handle =
        ReceiptHandle::parse(handle).filter(|handle| handle.broker_name == call.context.config.broker_name);
    let ReceiptHandle { is_retry, queue_id, offset, popped_ms, .. } = handle
        .ok_or_else(|| invalid_handle("the receipt handle does not belong to a message from this broker"))?;
    let group = name_of(group);
    let topic = name_of(topic);
    call.context.state.topics.existing_topic(topic)?;
    if !call.context.state.groups.has(group) {
        return Err(Error::NoGroup(group.chars().take(256).collect()).into());
    }
    let topic = if is_retry { GroupTopic { group, topic }.usual_name() } else { topic.to_owned() };
    let named = PopQueue { group: group.to_owned(), topic, queue_id };
    let receipt = Receipt { offset, popped_ms };
    Ok((call.context.broker.pop_service().accept_receipt(named, receipt), receipt))
}

/// The text names the code, because Java's exceptions show only its number and programs search for the name.
fn invalid_handle(reason: &str) -> Failure {
    Failure::new(Code::InvalidReceiptHandle, format!("INVALID_RECEIPT_HANDLE: {reason}"))
}

fn require_in_flight(was_in_flight: bool) -> Result<(), Failure> {
    let reason = "the handle is not valid any more: the message was acknowledged before, or its invisible time was over";
    if was_in_flight { Ok(()) } else { Err(invalid_handle(reason)) }
}

pub(super) async fn acknowledge(call: &Call, request: &pb::AckMessageRequest) -> CallResult {
    if !(1..=BATCH_ACK_MESSAGES_MAX).contains(&request.entries.len()) {
        return Err(Failure::new(
            Code::BadRequest,
            format!("one request must acknowledge from 1 to {BATCH_ACK_MESSAGES_MAX} messages"),
        ));
    }
    // A leadership transfer waits for the call. If it were repeated, it would fail although it has had its effect.
    let _in_flight = call.context.open_sends.begin();
    let results = join_all(request.entries.iter().map(|entry| async {
        let (queue, receipt) = receipt_of(call, &request.group, &request.topic, &entry.receipt_handle)?;
        require_in_flight(call.context.broker.pop_service().acknowledge(&queue, &[receipt]).await?)
    }))
    .await;
    if let Some(failure) =
        results.iter().find_map(|result| result.as_ref().err().filter(|refusal| refusal.needs_leader))
    {
        return Err(failure.clone());
    }
    let result_entry =
        |(entry, result): (&pb::AckMessageEntry, Result<(), Failure>)| pb::AckMessageResultEntry {
            message_id: entry.message_id.clone(),
            receipt_handle: entry.receipt_handle.clone(),
            status: Some(result.map_or_else(|failure| failure.status(), |()| pb::Status::ok())),
        };
    let entries: Vec<_> = request.entries.iter().zip(results).map(result_entry).collect();
    answer(&pb::AckMessageResponse {
        status: Some(pb::Status::of_entries(entries.iter().flat_map(|entry| &entry.status))),
        entries,
    })
}

/// The new handle is the old one, so a client may go on with either.
pub(super) async fn change_invisible_time(
    call: &Call,
    request: &pb::ChangeInvisibleDurationRequest,
) -> CallResult {
    let (queue, receipt) = receipt_of(call, &request.group, &request.topic, &request.receipt_handle)?;
    let mut invisible = invisible_time(call, request.invisible_duration, Duration::ZERO)?;
    let is_attempt = !request.suspend();
    let state = &call.context.state;
    if is_attempt
        && call.metadata.language == NODE_LANGUAGE
        && state.pops.terms_of(&queue, receipt).is_some_and(|terms| terms.ends_with_owner)
        && let Some(group) = state.groups.get(&queue.group)
    {
        invisible = delay_meant_by_node_client(&group, invisible).min(INVISIBLE_TIME_MAX);
    }
    require_in_flight(
        call.context
            .broker
            .pop_service()
            .change_invisible_time(queue, receipt, invisible, is_attempt)
            .await?
            .is_some(),
    )?;
    answer(&pb::ChangeInvisibleDurationResponse {
        status: Some(pb::Status::ok()),
        receipt_handle: request.receipt_handle.clone(),
    })
}

/// A message that is not in flight any more counts as done. Clients would otherwise repeat the call for ever, and block their queue.
pub(super) async fn make_dead_letter(
    call: &Call,
    request: &pb::ForwardMessageToDeadLetterQueueRequest,
) -> CallResult {
    let (queue, receipt) = receipt_of(call, &request.group, &request.topic, &request.receipt_handle)?;
    call.context.broker.pop_service().make_dead_letter(queue, receipt).await?;
    answer_ok()
}
