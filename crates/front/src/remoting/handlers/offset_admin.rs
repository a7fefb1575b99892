//! Admin requests that change the offsets of a consumer group: resets, and copies from another group.

use std::collections::BTreeSet;

use raftmq_broker::consume::owed::is_bound;
use raftmq_broker::consume::resets::OffsetTarget;
use raftmq_broker::queue::QueueKind;
use raftmq_remoting::Command;
use raftmq_remoting::body::OffsetTable;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{CloneOffsetsHeader, ResetOffsetHeader};

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply, body};

/// Handles request 222: resets a group's offsets in a topic to a time, to an offset or to the end.
pub(crate) async fn reset_offset(context: &GroupContext, command: &Command) -> HandlerResult {
    let header = ResetOffsetHeader::decode(command)?;
    let topic = context.replica.topic_or_light_queue(&header.topic).map_err(|_| {
        Refusal::new(response::TOPIC_NOT_EXIST, format!("Topic {} does not exist", header.topic))
    })?;
    let group = context.state.groups.get(&header.group);
    let is_device = context.replica.is_device_group(&header.group) && topic.kind == QueueKind::LightQueue;
    if group.is_none() && !is_device {
        let remark = format!("Group {} does not exist", header.group);
        return Err(Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    }
    context.broker.intervention(&header.group).check_not_broadcasting("reset the offsets")?;
    let (queue_id, target) = reset_target(&header, context.replica.group().clock().now_ms());
    if let Some(group) = group.filter(|group| is_bound(&context.replica, &group.name, &topic.name)) {
        if queue_id.is_some() {
            let remedy = "leave out the queue, or use `raftmq offset reset --lite-topic`";
            return Err(Refusal::invalid_parameter(format!(
                "cannot reset a single queue, because {} consumes lite topics: {remedy}",
                group.name
            )));
        }
        context.broker.seek_in_lite_topics(&group, None, target.into(), header.is_force).await?;
        return body(OffsetTable { offset_table: Default::default() }.to_json());
    }
    let reached = context
        .broker
        .resets()
        .reset_group_offsets(&header.group, &topic, queue_id, target, header.is_force)
        .await?;
    // Offsets fit in 63 bits, so the conversion is lossless.
    let queue_offset = |(id, offset): (u32, u64)| (context.message_queue(&topic.name, id), offset as i64);
    body(OffsetTable { offset_table: reached.into_iter().map(queue_offset).collect() }.to_json())
}

/// Returns the id of the queue to reset (`None` for all queues), and where to reset it to.
fn reset_target(header: &ResetOffsetHeader, now_ms: i64) -> (Option<i32>, OffsetTarget) {
    let queue_id = (header.queue_id >= 0).then_some(header.queue_id);
    let target = match (queue_id, header.offset, header.timestamp) {
        (Some(_), offset, _) if offset != -1 => OffsetTarget::Offset(offset),
        (_, _, ..0) => OffsetTarget::End,
        (_, _, timestamp_ms) => OffsetTarget::of_tool(timestamp_ms, now_ms),
    };
    (queue_id, target)
}

/// Handles request 314: copies the offsets of one group to another.
pub(crate) async fn clone_offsets(context: &GroupContext, command: &Command) -> HandlerResult {
    context.leader_term()?;
    let header = CloneOffsetsHeader::decode(command)?;
    let source = &header.source;
    let destination = &header.destination;
    let check = context.broker.check_offset_copy(source, destination);
    let copy = check.map_err(|error| Refusal::invalid_parameter(error.to_string()))?;
    context.change_topics(context.broker.consumer_groups().create_copy(destination, source)).await?;
    let subscribed: BTreeSet<_> = context.broker.clients().subscribed_topics(source).into_iter().collect();
    let requested_topic = header.topic.filter(|topic| !topic.is_empty()).map(|topic| topic.to_string());
    let is_offline = header.offline;
    let is_selected = move |topic: &str| {
        requested_topic.as_deref().is_none_or(|requested_topic| requested_topic == topic)
            && (is_offline || subscribed.is_empty() || subscribed.contains(topic))
    };
    context.broker.copy_offsets(copy, is_selected).await?;
    Reply::empty()
}
