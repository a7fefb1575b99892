//! Decides where a pulling consumer starts in a queue in which it has no offset.

use std::sync::Arc;

use raftmq_broker::clients::{Connection, ConsumeType};
use raftmq_broker::consume::offsets::initial_offset;
use raftmq_broker::state::ReaderKey;
use raftmq_message::topic::is_retry_queue;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{PullHeader, QueryConsumerOffsetHeader, pull_flag};
use raftmq_store::Boundary;

use crate::group::group_context::GroupContext;
use crate::group::late_starts::{LateStart, Starter};
use crate::reply::Refusal;

enum Start {
    /// Every consumer starts here.
    Fixed(u64),
    /// The consumer group is owed the messages from here on, and a consumer may also want earlier ones.
    AtLatest(u64),
}

/// May block on the disk.
fn start_of(context: &GroupContext, group: &str, topic: &str, queue_id: i32) -> Option<Start> {
    let queues = context.broker.queues();
    let id = queues.existing_queue_id(topic, queue_id)?;
    let first = queues.lane_start(group, topic, id).or_else(|| {
        initial_offset(queues.new_group_queue(topic, queue_id), context.process.world.memory_bytes)
    });
    if first.is_some() || is_retry_queue(topic) {
        return first.map(Start::Fixed);
    }
    let since_deployment = context.broker.clients().added_topic_age(group, topic).map(|age| {
        let since_ms = context.replica.group().clock().now_ms() - age.as_millis() as i64;
        queues.offset_at_time(topic, id, since_ms, Boundary::Lower).unwrap_or(0)
    });
    let owed =
        queues.first_unseen_offset(group, topic, queue_id).into_iter().chain(since_deployment).min()?;
    Some(if owed <= queues.offset_bounds(topic, id).0 { Start::Fixed(owed) } else { Start::AtLatest(owed) })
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
        Some(Start::Fixed(offset) | Start::AtLatest(offset)) => return Some(offset),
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
    let needs_heartbeat =
        header.sys_flag & pull_flag::SUBSCRIPTION == 0 || header.sys_flag & pull_flag::LITE_PULL != 0;
    let mut consumers = clients.consumer_clients(&group).into_iter();
    let Some(own) = consumers.find(|client| client.connection.id() == starter.connection) else {
        // Only its heartbeat tells which broadcasting consumer this is.
        let awaited = context.state.awaited_readers.of_group(&group);
        return match needs_heartbeat && awaited.iter().any(|reader| reader.key().broadcaster.is_some()) {
            true => {
                Err(Refusal::new(response::SUBSCRIPTION_NOT_EXIST, "the consumer has not registered yet"))
            }
            false => Ok(None),
        };
    };
    // The application of any other consumer chooses each offset itself.
    let is_managed = clients.subscription_version(&group, &topic).is_some()
        && (needs_heartbeat
            || clients
                .consume_settings(&group)
                .is_some_and(|settings| settings.kind == ConsumeType::Passively));
    let broadcaster = clients.is_broadcasting(&group).then_some(own.id);
    let queue_id = starter.queue_id;
    let has_offset = context.broker.offsets().get(&group, &topic, queue_id.cast_unsigned()).is_some();
    if !is_managed || broadcaster.is_none() && has_offset {
        context.late_starts.note_pull(starter, &group);
        return Ok(None);
    }
    let has_chosen = context.late_starts.has_chosen(starter);
    let pulled = header.queue_offset.cast_unsigned();
    let lookup = move |context: &GroupContext| {
        let queues = context.broker.queues();
        let id = queues.existing_queue_id(&topic, queue_id)?;
        if broadcaster.is_some() {
            return queues.awaited_offset(
                ReaderKey { group: &group, topic: &topic, broadcaster: broadcaster.as_deref() },
                id,
            );
        }
        let start = match start_of(context, &group, &topic, queue_id) {
            Some(Start::AtLatest(offset)) if !has_chosen => offset.min(pulled),
            _ => pulled,
        };
        keep_start(context, &group, &topic, id, start);
        Some(start)
    };
    let start = context.run_patient_lookup(lookup).await?;
    context.late_starts.note_pull(starter, &header.consumer_group);
    Ok(start.filter(|start| *start < pulled))
}

/// Stores the start of a consumer group that has chosen the end of a queue, as a restart before its first commit would choose a
/// later end. The topic's other queues are begun too, or they would count as added ones. May block on the disk.
fn keep_start(context: &GroupContext, group: &str, topic: &str, queue_id: u32, offset: u64) {
    let broker = &context.broker;
    if !context.state.groups.has(group) || !broker.clients().starts_at_queue_end(group, topic) {
        return;
    }
    let start = |id: u32| match start_of(context, group, topic, id.cast_signed()) {
        _ if id == queue_id => offset,
        Some(Start::Fixed(offset) | Start::AtLatest(offset)) => offset,
        None => broker.queues().offset_bounds(topic, id).1,
    };
    let queues = 0..context.state.topics.get(topic).map_or(0, |topic| topic.read_queues);
    let starts: Vec<_> = queues.map(|id| (id, start(id))).collect();
    for (id, offset) in starts.into_iter().filter(|(id, _)| broker.offsets().get(group, topic, *id).is_none())
    {
        if let Err(error) = broker.commit_offset(group, topic, id, offset) {
            return tracing::debug!(%error, group, topic, "the start of a consumer group cannot be stored");
        }
    }
}
