//! Handles pops, their acknowledgements, and the requests that look at a popped topic without leasing a message.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::consume::pop::{Popped, PoppedBatch, Receive, StartAt};
use raftmq_broker::produce::delay::waiting::WaitingMessages;
use raftmq_broker::queue::retry_queues::{GroupTopic, is_retry_queue, popped_topic};
use raftmq_broker::state::{PopQueue, Receipt, attempt_number};
use raftmq_broker::{Error, LimitReached};
use raftmq_message::migration::WAITING_FIELD;
use raftmq_remoting::body::{BatchAck, BatchAckRequest};
use raftmq_remoting::codes::response;
use raftmq_remoting::command::language;
use raftmq_remoting::encode::encode_header;
use raftmq_remoting::header::{
    AckHeader, LITE_TOPIC_FIELD, NotificationResponse, ORDERLY_REVIVE_QUEUE, PeekHeader, PollingInfoResponse,
    PopHeader, PopResponse,
};
use raftmq_remoting::{Command, fastjson};
use raftmq_store::LogSlice;

use crate::group::denied_topics::denied_topics;
use crate::group::group_context::GroupContext;
use crate::group::waiting_reads::receive_within_share;
use crate::limits::{BATCH_ACK_MESSAGES_MAX, BULK_BYTES_MIN};
use crate::network::channel::Channel;
use crate::remoting::handlers::child_records::ReadFrom;
use crate::remoting::handlers::last_retries::guard_last_retries;
use crate::reply::{HandlerResult, Refusal, RefusalReason, Reply};

pub(super) fn duration_of(field: &str, ms: i64) -> Result<Duration, Refusal> {
    u64::try_from(ms)
        .map(Duration::from_millis)
        .map_err(|_| Refusal::invalid_parameter(format!("{field} is {ms}, but must not be negative")))
}

pub(super) fn message_count(max_msg_nums: i32) -> Result<usize, Refusal> {
    let count = usize::try_from(max_msg_nums).ok().filter(|count| *count > 0);
    count.ok_or_else(|| {
        Refusal::invalid_parameter(format!("maxMsgNums is {max_msg_nums}, but must be above 0"))
    })
}

/// Returns a receive that leases nothing. Like a pull, it creates its group.
async fn probe_of(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
) -> Result<Receive, Refusal> {
    let header = PeekHeader::decode(command)?;
    let state = &context.state;
    let group = header.consumer_group;
    if context.replica.popping_group(&group, &header.topic).is_err() || state.unused_groups.has(&group) {
        Box::pin(context.create_group_for(&group, Some(&header.topic))).await?;
    }
    let filter = context
        .broker
        .parse_filter(&header.expression.unwrap_or_default(), header.expression_type.as_deref());
    let channel = channel.clone();
    Ok(Receive {
        group,
        denied: denied_topics(context, &channel, command, &header.topic),
        topic: header.topic,
        queue_id: header.queue_id.try_into().ok(),
        filter: filter.map_err(Error::from)?,
        is_lite: false,
        max_messages: 0,
        invisible: Duration::ZERO,
        wait: duration_of("pollTime", header.poll_time.max(0))?,
        start: StartAt::First,
        is_orderly: header.order,
        attempt_id: attempt_number(header.attempt_id.as_deref()).filter(|_| header.order),
        client_id: None,
        ends_with_client: false,
        is_abandoned: Box::new(move || channel.is_closed()),
    })
}

/// Handles request 200050. If it succeeds, it has written the answer itself.
pub(crate) async fn pop(
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    command: Command,
) -> HandlerResult {
    let header = PopHeader::decode(&command)?;
    let child = context.replica.is_light_queue(&header.topic).then_some(ReadFrom::LightQueue(&header.topic));
    let receive = Receive {
        max_messages: message_count(header.max_msg_nums)?,
        invisible: duration_of("invisibleTime", header.invisible_time)?,
        start: if header.init_mode == 0 { StartAt::First } else { StartAt::Last },
        client_id: context
            .broker
            .clients()
            .member(&header.consumer_group, channel.id)
            .map(|(client, _)| client.id.to_string()),
        // A client that has merely lost its connection may still work on its messages, which must not overtake each other.
        ends_with_client: !header.order && child.is_none(),
        ..probe_of(&context, &channel, &command).await?
    };
    let mut popped = pop_or_refuse(&context, &channel, receive).await?;
    if command.language == language::JAVA {
        guard_last_retries(&context, &channel, &header, &mut popped).await;
    }
    if popped.batches.is_empty() {
        return Err(Refusal::no_popped_message());
    }
    let answer =
        Command::response_to(&command, response::SUCCESS).with_ext(response_for(&header, &popped).to_ext());
    write_popped(&context, &channel, &answer, popped, child).await
}

pub(super) async fn pop_or_refuse(
    context: &GroupContext,
    channel: &Channel,
    receive: Receive,
) -> Result<Popped, Refusal> {
    match receive_within_share(context, channel.account(), receive).await {
        Ok(Some(popped)) => Ok(popped),
        Err(error @ Error::NotServing(_)) if !error.is_interruption() => Err(error.into()),
        Ok(None) | Err(Error::NotServing(_)) => {
            context.stats.count_missed_get();
            Err(Refusal::no_popped_message())
        }
        Err(Error::LimitReached(limit @ LimitReached::WaitingReceives(_))) => {
            Err(Refusal::new(response::POLLING_FULL, limit.to_string()).because(RefusalReason::Busy))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn write_popped(
    context: &GroupContext,
    channel: &Arc<Channel>,
    answer: &Command,
    mut popped: Popped,
    child: Option<ReadFrom<'_>>,
) -> HandlerResult {
    let len = popped.batches.iter().map(PoppedBatch::bytes).sum();
    context.stats.count_get(popped.batches.iter().map(|batch| batch.messages.len() as u64).sum(), len as u64);
    let records: Vec<_> =
        popped.batches.iter_mut().flat_map(|batch| std::mem::take(&mut batch.records)).collect();
    if len >= BULK_BYTES_MIN {
        channel.account().wait_for_turn().await;
    }
    channel.wait_to_write().await;
    let places = popped.batches.iter().flat_map(|batch| &batch.messages).copied();
    let appended = match child.map(|child| child.rewrite(&records, places)) {
        Some(body) => channel.append_rewritten(|out| encode_header(answer, body.len(), out), &body),
        None => channel.append_records(answer.opaque, |out| encode_header(answer, len, out), &records, len),
    };
    appended.map_err(|error| Refusal::error(format!("the answer cannot be sent: {error}")))?;
    channel.flush();
    Reply::empty()
}

fn concatenated<'a>(records: impl Iterator<Item = &'a LogSlice>) -> Vec<u8> {
    records.map(|slice| &**slice).collect::<Vec<&[u8]>>().concat()
}

fn response_for(header: &PopHeader, popped: &Popped) -> PopResponse {
    let list = |item: &dyn Fn(u8, &PoppedBatch) -> String| {
        Some(
            popped
                .batches
                .iter()
                .map(|batch| item(batch.is_retry.into(), batch))
                .collect::<Vec<_>>()
                .join(";"),
        )
    };
    let offsets = |retry, PoppedBatch { queue_id, messages, .. }: &PoppedBatch, count| {
        let offsets: Vec<_> = messages.iter().take(count).map(|(offset, _)| offset.to_string()).collect();
        format!("{retry} {queue_id} {}", offsets.join(","))
    };
    let attempts = |retry, PoppedBatch { queue_id, messages, .. }: &PoppedBatch| {
        let lowest = messages.iter().map(|(_, attempts)| *attempts).min().unwrap_or(0);
        let retried = messages.iter().filter(|(_, attempts)| *attempts > 0);
        let items = retried.map(|(offset, attempts)| format!("{retry} qo{queue_id}%{offset} {attempts}"));
        items.chain([format!("{retry} {queue_id} {lowest}")]).collect::<Vec<_>>().join(";")
    };
    PopResponse {
        pop_time: popped.popped_ms,
        invisible_time: header.invisible_time,
        revive_queue_id: if header.order { ORDERLY_REVIVE_QUEUE } else { 0 },
        rest: popped.rest.cast_signed(),
        start_offsets: list(&|retry, batch| offsets(retry, batch, 1)),
        message_offsets: list(&|retry, batch| offsets(retry, batch, usize::MAX)),
        order_counts: header.order.then(|| list(&attempts)).flatten(),
    }
}

fn existing_queue(
    context: &GroupContext,
    group: String,
    topic: String,
    queue_id: i32,
) -> Result<PopQueue, Refusal> {
    let queues_max = context.process.limits.group.queues_per_topic;
    let popped = context.replica.topic_or_light_queue(popped_topic(&group, &topic))?;
    let queue_id = popped.possible_queue(queue_id, queues_max)?;
    Ok(PopQueue { group, topic, queue_id })
}

fn receipt_of(
    context: &GroupContext,
    command: &Command,
    header: AckHeader,
) -> Result<(PopQueue, Receipt), Refusal> {
    let popped_ms = header
        .pop_time()
        .ok_or_else(|| Refusal::invalid_parameter("extraInfo is not the receipt of a popped message"))?;
    let mut queue = existing_queue(context, header.consumer_group, header.topic, header.queue_id)?;
    let is_bound = || context.state.groups.get(&queue.group).is_some_and(|group| group.lite().is_some());
    if let Some(name) = command.ext.get(LITE_TOPIC_FIELD).filter(|name| !name.is_empty() && is_bound()) {
        let child = context.replica.store().children().find(&queue.topic, &name);
        queue.queue_id = child.ok_or_else(not_in_flight)?.queue_id;
    }
    let receipt = Receipt { offset: header.offset.try_into().map_err(|_| not_in_flight())?, popped_ms };
    Ok((context.broker.pop_service().accept_receipt(queue, receipt), receipt))
}

fn not_in_flight() -> Refusal {
    Refusal::new(
        response::NO_MESSAGE,
        "the receipt is not valid any more: the message was acknowledged before, or its invisible time was over",
    )
}

/// Handles request 200051.
pub(crate) async fn acknowledge(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let (queue, receipt) = receipt_of(&context, &command, AckHeader::decode(&command)?)?;
    if context.broker.pop_service().acknowledge(&queue, &[receipt]).await? {
        Reply::empty()
    } else {
        Err(not_in_flight())
    }
}

/// Handles request 200151. It succeeds only if all messages were in flight, but acknowledges those that were in any case.
pub(crate) async fn acknowledge_batch(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let BatchAckRequest { acks } = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("acknowledgements: {error}")))?;
    let mut batches = Vec::new();
    let mut count = 0;
    for ack in acks {
        let offsets = ack.offsets().ok_or_else(|| {
            Refusal::invalid_parameter(
                "a batch of acknowledgements needs a start offset of 0 or more, and a bit set in base64",
            )
        })?;
        let BatchAck { consumer_group, topic, retry, queue_id, pop_time, .. } = ack;
        let receipts: Vec<_> = offsets
            .take(BATCH_ACK_MESSAGES_MAX + 1)
            .map(|offset| Receipt { offset, popped_ms: pop_time })
            .collect();
        count += receipts.len().max(1);
        if count > BATCH_ACK_MESSAGES_MAX {
            return Err(Refusal::invalid_parameter(format!(
                "one request can acknowledge at most {BATCH_ACK_MESSAGES_MAX} messages"
            )));
        }
        let is_origin = matches!(&*retry, "1" | "2") && !is_retry_queue(&topic);
        let topic =
            if is_origin { GroupTopic { group: &consumer_group, topic: &topic }.usual_name() } else { topic };
        let named = existing_queue(&context, consumer_group, topic, queue_id)?;
        let accept = |queue, receipt: &Receipt| context.broker.pop_service().accept_receipt(queue, *receipt);
        batches.push((receipts.iter().fold(named, accept), receipts));
    }
    let service = context.broker.pop_service();
    let outcomes = futures_util::future::try_join_all(
        batches.iter().map(|(queue, receipts)| service.acknowledge(queue, receipts)),
    )
    .await?;
    if outcomes.is_empty() || outcomes.contains(&false) { Err(not_in_flight()) } else { Reply::empty() }
}

/// Handles request 200053. The answer has the first `popTime`, so the old receipt and the new one are both valid.
pub(crate) async fn change_invisible_time(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = AckHeader::decode(&command)?;
    let invisible =
        header.invisible_time.ok_or_else(|| Refusal::invalid_parameter("invisibleTime is missing"))?;
    let invisible = duration_of("invisibleTime", invisible)?;
    let is_attempt = !header.suspend;
    let revive_queue_id = header.revive_queue_id().unwrap_or(0);
    let (queue, receipt) = receipt_of(&context, &command, header)?;
    let visible_ms =
        context.broker.pop_service().change_invisible_time(queue, receipt, invisible, is_attempt).await?;
    let invisible_time = visible_ms.ok_or_else(not_in_flight)?.saturating_sub(receipt.popped_ms);
    Reply::with_fields(
        PopResponse {
            pop_time: receipt.popped_ms,
            invisible_time,
            revive_queue_id,
            ..PopResponse::default()
        }
        .to_ext(),
    )
}

/// Handles request 200052.
pub(crate) async fn peek(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
) -> HandlerResult {
    let PeekHeader { consumer_group, topic, queue_id, max_msg_nums, .. } = PeekHeader::decode(command)?;
    if let Some(offsets) = command.ext.get(WAITING_FIELD) {
        return peek_waiting(context, topic, queue_id, &offsets).await;
    }
    let count = message_count(max_msg_nums)?;
    let denied = denied_topics(context, channel, command, &topic);
    let lookup = context.run_lookup(move |context| {
        context.broker.pop_service().peek(&consumer_group, &topic, queue_id.try_into().ok(), count, &denied)
    });
    let (records, rest) = lookup.await??;
    if records.is_empty() {
        return Err(Refusal::new(response::PULL_NOT_FOUND, "NO_MESSAGE_IN_QUEUE"));
    }
    Ok(Reply {
        ext: PopResponse { rest: rest.cast_signed(), ..PopResponse::default() }.to_ext(),
        body: concatenated(records.iter()).into(),
    })
}

/// Answers a peek that asks for the delayed messages which still wait in a range of offsets, such as `5..900`.
async fn peek_waiting(
    context: &Arc<GroupContext>,
    topic: String,
    queue_id: i32,
    offsets: &str,
) -> HandlerResult {
    let range =
        offsets.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    let Some((offsets, queue_id)) = range.zip(u32::try_from(queue_id).ok()) else {
        return Err(Refusal::invalid_parameter(
            "the field `waiting` needs a queue id, and a range of offsets such as 5..900",
        ));
    };
    context.replica.wait_until_visible().await;
    let read = move |context: &GroupContext| {
        WaitingMessages::read(&context.replica, &topic, queue_id, offsets.clone())
    };
    let WaitingMessages { records, next_offset } = context.run_lookup(read).await??;
    Ok(Reply {
        ext: [(WAITING_FIELD, next_offset.to_string().as_str())].into_iter().collect(),
        body: concatenated(records.iter()).into(),
    })
}

/// Handles request 200054.
pub(crate) async fn notify(
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    command: Command,
) -> HandlerResult {
    let probe = probe_of(&context, &channel, &command).await?;
    let (has_message, is_polling_full) = match receive_within_share(&context, channel.account(), probe).await
    {
        Ok(found) => (found.is_some(), false),
        Err(error) if error.is_interruption() => (false, false),
        Err(Error::LimitReached(LimitReached::WaitingReceives(_))) => (false, true),
        Err(error) => return Err(error.into()),
    };
    Reply::with_fields(NotificationResponse { has_message, is_polling_full }.to_ext())
}

/// Handles request 200055.
pub(crate) async fn polling_info(context: &GroupContext, command: &Command) -> HandlerResult {
    let PeekHeader { consumer_group, topic, queue_id, .. } = PeekHeader::decode(command)?;
    context.replica.topic_or_light_queue(&topic)?;
    let waiting =
        context.broker.pop_service().waiting_count(&consumer_group, &topic, queue_id.try_into().ok()).await?;
    Reply::with_fields(PollingInfoResponse { waiting: waiting.try_into().unwrap_or(i32::MAX) }.to_ext())
}
