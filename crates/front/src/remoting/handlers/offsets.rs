//! Requests about offsets: those of consumer groups, the bounds of a queue, and offsets by time.

use std::sync::Arc;

use futures_util::future::Either;
use raftmq_broker::StoredStart;
use raftmq_broker::consume::old_offsets::Requester;
use raftmq_broker::queue::QueueKind;
use raftmq_message::topic::is_system_group;
use raftmq_remoting::Command;
use raftmq_remoting::codes::response;
use raftmq_remoting::command::language;
use raftmq_remoting::header::{
    EarliestStoreTimeResponse, OffsetResponse, QueryConsumerOffsetHeader, QueueHeader, SearchOffsetHeader,
    UpdateConsumerOffsetHeader,
};
use raftmq_remoting::signature::was_sent_one_way;
use raftmq_store::Boundary;
use tokio::time::Instant;

use crate::group::group_context::GroupContext;
use crate::group::late_starts::{LateStart, Starter};
use crate::network::channel::Channel;
use crate::network::resumed_queues::QueueKey;
use crate::remoting::handlers::rewinds::{DoubtedPosition, is_of_first_deliveries};
use crate::remoting::handlers::starts::start_offset;
use crate::remoting::handlers::strangers::runs_member;
use crate::reply::{HandlerResult, Refusal, Reply};
use raftmq_broker::consume::offsets::CommitOutcome;
use raftmq_broker::consume::owed::is_bound;
use raftmq_broker::names::check_group_name;
use raftmq_broker::queue::reader::QueueReader;

/// No connection has this id.
const NO_CONNECTION: u64 = u64::MAX;

/// Builds a reply that contains an offset. Offsets fit in 63 bits, so the cast is lossless.
fn offset_reply(offset: u64) -> HandlerResult {
    Reply::with_fields(OffsetResponse { offset: offset as i64 }.to_ext())
}

/// Handles request 14: returns the offset that a group has committed for a queue. If the group has committed none, returns either
/// an offset to start from or `QUERY_NOT_FOUND`, which leaves the choice to the client.
pub(crate) async fn query_consumer_offset(
    context: &Arc<GroupContext>,
    connection: u64,
    command: &Command,
) -> HandlerResult {
    let header = QueryConsumerOffsetHeader::decode(command)?;
    let group = &header.consumer_group;
    let topic = &header.topic;
    let committed = || context.broker.offsets().get(group, topic, u32::try_from(header.queue_id).ok()?);
    let wants_start = header.set_zero_if_not_found != Some(false);
    if wants_start && committed().is_none() {
        context.broker.begin_queried_topic(group, topic).await;
    } else if wants_start && let Some(offset) = committed() {
        let queue_id = header.queue_id.cast_unsigned();
        let start = context.broker.correct_guessed_start(connection, group, topic, queue_id).await;
        if start == StoredStart::NeedsTime {
            let starter = Starter { connection, topic, queue_id: header.queue_id };
            // A consumer that has not registered yet may ask for the end instead, and gets the guess then.
            let guess =
                LateStart { group: group.to_string(), offset, awaits_time_since: Some(Instant::now()) };
            context.late_starts.offer(starter, Some(guess));
            return Err(no_offset());
        }
    }
    if let Some(committed) = committed() {
        // rocketmq-mqtt pulls as another group than it commits, so no pull would apply a reset.
        if header.queue_id == 0 && context.replica.is_light_queue(topic) && context.leader_term().is_ok() {
            context.broker.offsets().apply_reset(NO_CONNECTION, group, topic, 0, committed.cast_signed());
        }
        context.broker.note_offset_query(connection, topic, header.queue_id.cast_unsigned(), committed);
        return offset_reply(committed);
    }
    let mut first = None;
    if wants_start {
        // Without this wait, a queue whose messages were only just acknowledged could look empty.
        context.replica.wait_until_visible().await;
        context.leader_term()?;
        first = context.run_patient_lookup(move |context| start_offset(context, connection, &header)).await?;
    }
    offset_reply(first.ok_or_else(no_offset)?)
}

fn no_offset() -> Refusal {
    Refusal::new(response::QUERY_NOT_FOUND, "Not found, maybe this group consumer boot first")
}

/// Handles request 15: commits a group's offset for a queue. The offset is recorded before this function returns, so that
/// the client's next request sees it, unless the client has to be asked first. The future completes once the offset is
/// stored in the log.
pub(crate) fn update_consumer_offset(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
) -> Result<impl Future<Output = HandlerResult> + Send + use<>, Refusal> {
    let header = UpdateConsumerOffsetHeader::decode(command)?;
    let group = &header.consumer_group;
    let topic = &header.topic;
    let needs_no_creation =
        is_system_group(group) && check_group_name(group).is_ok() || context.replica.is_device_group(group);
    if context.state.groups.get(group).is_none() && !needs_no_creation {
        return Err(Refusal::new(
            response::SUBSCRIPTION_GROUP_NOT_EXIST,
            format!("Group {group} not exist!"),
        ));
    }
    // `mqadmin cloneGroupOffset` copies with this request, and would report success.
    if is_bound(&context.replica, group, topic) {
        return Err(Refusal::invalid_parameter(format!(
            "cannot store the offset: {group} consumes lite topics, so it has no offsets in the queues of \
             {topic}. Instead, reset it to a time"
        )));
    }
    // Queue ids beyond the topic's current queue count are accepted: after a topic shrinks, a client keeps committing offsets for
    // the removed queues until it notices.
    let resolved = context.replica.topic_or_light_queue(topic)?;
    let queues_max = if resolved.kind == QueueKind::LightQueue {
        1
    } else {
        context.process.limits.group.queues_per_topic
    };
    let queue_id = resolved.possible_queue(header.queue_id, queues_max)?;
    let committed = u64::try_from(header.commit_offset).map_err(|_| {
        Refusal::error(format!("commitOffset[{}] must not be negative", header.commit_offset))
    })?;
    context.late_starts.take(Starter { connection: channel.id, topic, queue_id: header.queue_id });
    if DoubtedPosition::of(context, channel, command, group, topic, header.queue_id)
        .is_some_and(|position| position.rejects(committed))
        || is_of_first_deliveries(channel, QueueKey::new(group, topic, header.queue_id), || {
            Some(committed) < context.broker.offsets().get(group, topic, queue_id)
        })
    {
        let remark = "the offset is ignored until the consumer has pulled from the stored one";
        return Err(Refusal::new(response::SUCCESS, remark));
    }
    // Among RocketMQ's clients, only tools wait for the answer. The Rust client always does, so it is asked where that matters.
    let requester = if was_sent_one_way(command) { Requester::Member } else { Requester::Anyone };
    let must_ask = requester == Requester::Anyone
        && command.language == language::RUST
        && context.broker.is_commit_only_for_tools(channel.id, group, topic, queue_id, committed);
    if !must_ask {
        return commit(context, channel, &header, queue_id, requester, command.is_oneway()).map(Either::Left);
    }
    let context = context.clone();
    let channel = channel.clone();
    Ok(Either::Right(Box::pin(async move {
        let is_member = runs_member(&context, &channel, &header.consumer_group).await.ok_or_else(|| {
            Refusal::error(
                "the offset may be from before the topic was recreated, and the client has not said whether it runs a \
                 consumer: try again, or use `raftmq offset reset`",
            )
        })?;
        if is_member {
            return Reply::empty();
        }
        commit(&context, &channel, &header, queue_id, requester, false)?.await
    })))
}

fn commit(
    context: &GroupContext,
    channel: &Channel,
    header: &UpdateConsumerOffsetHeader,
    queue_id: u32,
    requester: Requester,
    is_oneway: bool,
) -> Result<impl Future<Output = HandlerResult> + Send + use<>, Refusal> {
    let UpdateConsumerOffsetHeader { consumer_group: group, topic, .. } = header;
    let committed = header.commit_offset.cast_unsigned();
    let commit_outcome = match context
        .broker
        .is_commit_from_before_reset(channel.id, group, topic, queue_id, committed)
    {
        true => CommitOutcome::Ignored,
        false => context.broker.commit_offset(requester, channel.id, group, topic, queue_id, committed)?,
    };
    let outcome = match commit_outcome {
        // The commit is ignored because an operator has reset the offset. As in RocketMQ, the client still gets SUCCESS, with an
        // explanatory remark.
        CommitOutcome::Ignored => {
            return Err(Refusal::new(response::SUCCESS, "Offset has been previously reset"));
        }
        CommitOutcome::Pending if !is_oneway => Some(context.broker.offsets().request_flush()?),
        CommitOutcome::Pending | CommitOutcome::Committed => None,
    };
    Ok(async move {
        if let Some(outcome) = outcome {
            outcome.await?;
        }
        Reply::empty()
    })
}

/// Returns the minimum and maximum offset of the requested queue. Like RocketMQ, it treats a missing queue as an empty
/// one.
fn queue_bounds(context: &GroupContext, topic: &str, queue_id: i32) -> (u64, u64) {
    let queues = context.broker.queues();
    let bounds = |id| (queues.first_offset(topic, id, false), queues.offset_bounds(topic, id).1);
    queues.existing_queue_id(topic, queue_id).map_or((0, 0), bounds)
}

/// Handles request 30: returns the offset after a queue's last committed message, or a [late start](crate::group::late_starts).
pub(crate) async fn max_offset(
    context: &GroupContext,
    channel: &Channel,
    command: &Command,
) -> HandlerResult {
    context.replica.wait_until_visible().await;
    context.leader_term()?;
    let QueueHeader { topic, queue_id, .. } = QueueHeader::decode(command)?;
    let starter = Starter { connection: channel.id, topic: &topic, queue_id };
    let start = context.late_starts.take(starter).and_then(|LateStart { group, offset, .. }| {
        let id = queue_id.cast_unsigned();
        // Once the consumer reads the queue, its query for the end has another purpose.
        let is_starting = context
            .broker
            .traffic()
            .last_pull(&group, &topic, id)
            .is_none_or(|pull| pull.connection != channel.id);
        is_starting.then(|| context.broker.offsets().get(&group, &topic, id).unwrap_or(offset))
    });
    let end = start.unwrap_or_else(|| queue_bounds(context, &topic, queue_id).1);
    context.late_starts.note_end(starter, end);
    if let Ok(queue_id) = u32::try_from(queue_id) {
        context.broker.note_offset_query(channel.id, &topic, queue_id, end);
    }
    offset_reply(end)
}

/// Handles request 31: returns the offset of a queue's first message.
pub(crate) fn min_offset(context: &GroupContext, channel: &Channel, command: &Command) -> HandlerResult {
    let QueueHeader { topic, queue_id, .. } = QueueHeader::decode(command)?;
    context.late_starts.note_seek(Starter { connection: channel.id, topic: &topic, queue_id });
    offset_reply(queue_bounds(context, &topic, queue_id).0)
}

/// Handles request 32: returns the time at which a queue's first message was stored, or -1 if the queue has none.
pub(crate) async fn earliest_store_time(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let QueueHeader { topic, queue_id, .. } = QueueHeader::decode(&command)?;
    let first = move |context: &GroupContext| {
        let queues = context.broker.queues();
        let id = queues.existing_queue_id(&topic, queue_id)?;
        let queue = QueueReader::new(&context.replica, &topic, id);
        // The lookup fails as a whole if the archive cannot be read.
        let (offset, _) = queue.units_from(queues.first_offset(&topic, id, true), 1).ok()?;
        queue.stored_ms(offset).ok()?
    };
    let timestamp = context.run_patient_lookup(first).await?.unwrap_or(-1);
    Reply::with_fields(EarliestStoreTimeResponse { timestamp }.to_ext())
}

/// Handles request 29: returns the offset for a time, or 0 if the queue does not exist. The time of a consumer whose start was
/// only a guess replaces that start.
pub(crate) async fn search_offset(
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    command: Command,
) -> HandlerResult {
    let header = SearchOffsetHeader::decode(&command)?;
    let Some(queue_id) = context.broker.queues().existing_queue_id(&header.topic, header.queue_id) else {
        return offset_reply(0);
    };
    let topic = header.topic.to_string();
    let starter = Starter { connection: channel.id, topic: &topic, queue_id: header.queue_id };
    if let Some(LateStart { group, .. }) = context.late_starts.take_guess(starter) {
        context.broker.start_at_time(channel.id, &group, &topic, header.timestamp).await?;
        if let Some(start) = context.broker.offsets().get(&group, &topic, queue_id) {
            context.broker.note_offset_query(channel.id, &topic, queue_id, start);
            return offset_reply(start);
        }
    }
    let is_upper = header.boundary_type.is_some_and(|boundary| boundary.eq_ignore_ascii_case("UPPER"));
    let boundary = if is_upper { Boundary::Upper } else { Boundary::Lower };
    let search = context.run_patient_lookup(move |context| {
        context.broker.queues().offset_at_time(&header.topic, queue_id, header.timestamp, boundary)
    });
    let offset = search.await??;
    context.broker.note_offset_query(channel.id, &topic, queue_id, offset);
    offset_reply(offset)
}
