//! Decides where a pulling consumer starts in a queue in which it has no offset.

use std::sync::Arc;
use std::time::Duration;

use raftmq_broker::clients::ConsumeType;
use raftmq_broker::queue::starts::{Newcomer, Start};
use raftmq_broker::state::{BroadcasterKey, ReaderKey};
use raftmq_message::topic::is_retry_queue;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{PullHeader, QueryConsumerOffsetHeader, pull_flag};

use crate::group::group_context::GroupContext;
use crate::group::late_starts::{LateStart, Starter};
use crate::reply::Refusal;

/// Consumers have found a broker group this long after its return.
const ARRIVAL_TIME: Duration = Duration::from_secs(120);

/// May block on the disk.
fn start_of(context: &GroupContext, group: &str, topic: &str, queue_id: i32) -> Option<Start> {
    let queues = context.broker.queues();
    let id = queues.existing_queue_id(topic, queue_id)?;
    let age = context.broker.clients().added_topic_age(group, topic);
    let subscribed_ms = age.map(|age| context.replica.group().clock().now_ms() - age.as_millis() as i64);
    let newcomer = Newcomer { group, topic, subscribed_ms, memory_bytes: context.process.world.memory_bytes };
    let start = queues.start_of(newcomer, id).unwrap_or(Some(Start::Fixed(0)));
    // Clients begin a retry queue at its start.
    start.filter(|start| matches!(start, Start::Fixed(_)) || !is_retry_queue(topic))
}

/// Returns the answer to a query for an offset that is not stored, or `None` to leave the start to the consumer. May block on
/// the disk.
pub(super) fn start_offset(
    context: &GroupContext,
    connection: u64,
    header: &QueryConsumerOffsetHeader,
) -> Option<u64> {
    let QueryConsumerOffsetHeader { consumer_group: group, topic, queue_id, .. } = header;
    let late = match start_of(context, group, topic, *queue_id) {
        Some(Start::AtLatest(offset)) if !context.broker.clients().starts_at_queue_end(group, topic) => {
            Some(LateStart { group: group.to_string(), offset })
        }
        Some(start) => {
            context.broker.note_offset_query(connection, topic, queue_id.cast_unsigned(), start.offset());
            return Some(start.offset());
        }
        None => None,
    };
    context.late_starts.offer(Starter { connection, topic, queue_id: *queue_id }, late);
    None
}

/// Returns the offset to which a subscriber has to go back, whose first pull is at the end of a queue.
pub(super) async fn restart_of_first_pull(
    context: &Arc<GroupContext>,
    starter: Starter<'_>,
    header: &PullHeader<'_>,
) -> Result<Option<u64>, Refusal> {
    let group = header.consumer_group.to_string();
    let topic = header.topic.to_string();
    let clients = context.broker.clients();
    let is_lite = header.sys_flag & pull_flag::LITE_PULL != 0;
    let needs_heartbeat = header.sys_flag & pull_flag::SUBSCRIPTION == 0 || is_lite;
    let Starter { connection, queue_id, .. } = starter;
    let client_id = context.broker.consumer_id(&group, connection);
    let has_chosen = context.late_starts.has_chosen(starter);
    let lacks_offset =
        context.late_starts.end_queries(starter) > 0 && !context.late_starts.has_sought(starter);
    // A pull consumer does not declare its start, but its queries show it.
    let defaults_to_end = is_lite && has_chosen && lacks_offset;
    if client_id.is_none() && !defaults_to_end {
        if needs_heartbeat && awaits_broadcaster(context, &group, lacks_offset) {
            return Err(Refusal::new(
                response::SUBSCRIPTION_NOT_EXIST,
                "the consumer has not registered yet",
            ));
        }
        return Ok(None);
    }
    // The application of any other consumer chooses each offset itself.
    let is_push =
        clients.consume_settings(&group).is_some_and(|settings| settings.kind == ConsumeType::Passively);
    let is_managed = is_lite && lacks_offset
        || clients.subscription_version(&group, &topic).is_some() && (needs_heartbeat || is_push);
    let broadcaster = client_id.filter(|_| clients.is_broadcasting(&group));
    let has_offset = context.broker.offsets().get(&group, &topic, queue_id.cast_unsigned()).is_some();
    if !is_managed || broadcaster.is_none() && has_offset {
        context.late_starts.note_pull(starter, &group);
        return Ok(None);
    }
    let starts_at_end = defaults_to_end || clients.starts_at_queue_end(&group, &topic);
    let pulled = header.queue_offset.cast_unsigned();
    let lookup = move |context: &GroupContext| {
        let id = context.broker.queues().existing_queue_id(&topic, queue_id)?;
        if broadcaster.is_some() {
            let reader = ReaderKey { group: &group, topic: &topic, broadcaster: broadcaster.as_deref() };
            return start_of_broadcaster(context, reader, id, lacks_offset);
        }
        let start = match start_of(context, &group, &topic, queue_id) {
            Some(Start::AtLatest(offset)) if !has_chosen => offset.min(pulled),
            _ => pulled,
        };
        if starts_at_end {
            keep_start(context, connection, &group, &topic, id, start);
        }
        Some(start)
    };
    let start = context.run_patient_lookup(lookup).await?.filter(|start| *start < pulled);
    context.late_starts.note_pull(starter, &header.consumer_group);
    if let Some(start) = start {
        context.broker.note_offset_query(connection, starter.topic, queue_id.cast_unsigned(), start);
    }
    Ok(start)
}

/// Returns true if an unregistered consumer may have to go back. Only its heartbeat tells which broadcasting consumer it is.
fn awaits_broadcaster(context: &GroupContext, group: &str, lacks_offset: bool) -> bool {
    context.state.awaited_readers.of_group(group).iter().any(|reader| reader.key().broadcaster.is_some())
        || lacks_offset && context.state.broadcast_places.has_group(group)
}

/// May block on the disk.
fn start_of_broadcaster(
    context: &GroupContext,
    reader: ReaderKey<'_>,
    queue_id: u32,
    lacks_offset: bool,
) -> Option<u64> {
    let queues = context.broker.queues();
    let awaited = queues.awaited_offset(reader, queue_id);
    if !lacks_offset {
        return awaited;
    }
    let key =
        BroadcasterKey { group: reader.group, topic: Some(reader.topic), client_id: reader.broadcaster? };
    let known = context.state.broadcast_places.offset(key, queue_id).into_iter().chain(awaited).min();
    let is_arriving = context.in_contact_since.lock().elapsed() < ARRIVAL_TIME;
    known.or_else(|| queues.unreported_offset(reader.topic, queue_id).filter(|_| is_arriving))
}

/// Stores the start of a consumer group that has chosen the end of a queue, as a restart before its first commit would choose a
/// later end. The topic's other queues are begun too, or they would count as added ones. May block on the disk.
fn keep_start(context: &GroupContext, connection: u64, group: &str, topic: &str, queue_id: u32, offset: u64) {
    let broker = &context.broker;
    if !context.state.groups.has(group) {
        return;
    }
    let start = |id: u32| {
        let owed = start_of(context, group, topic, id.cast_signed());
        owed.map_or_else(|| broker.queues().offset_bounds(topic, id).1, Start::offset)
    };
    let queues = 0..context.state.topics.get(topic).map_or(0, |topic| topic.read_queues);
    let starts: Vec<_> = queues.map(|id| (id, if id == queue_id { offset } else { start(id) })).collect();
    for (id, offset) in starts.into_iter().filter(|(id, _)| broker.offsets().get(group, topic, *id).is_none())
    {
        if id != queue_id {
            broker.note_offset_query(connection, topic, id, offset);
        }
        if let Err(error) = broker.commit_offset(connection, group, topic, id, offset) {
            return tracing::debug!(%error, group, topic, "the start of a consumer group cannot be stored");
        }
    }
}
