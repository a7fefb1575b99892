//! Handles requests to lock and unlock queues, which orderly consumers use to get exclusive access to a queue.

use raftmq_broker::clients::locks::{LockHolder, TopicQueue, check_lock_request};
use raftmq_remoting::body::{LockBatchRequest, LockBatchResponse, MessageQueue};
use raftmq_remoting::{Command, fastjson};
use raftmq_world::hash::HashSet;

use crate::group::group_context::GroupContext;
use crate::network::channel::Channel;
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// Handles request 41: grants or renews queue locks, and returns those of the requested queues that the client now holds.
pub(crate) async fn lock_queues(context: &GroupContext, request: &Command) -> HandlerResult {
    let batch = parse_lock_request(request)?;
    if !context.state.groups.has(&batch.consumer_group) {
        context.create_group(&batch.consumer_group).await?;
    }
    let granted = context.broker.locks().lock(lock_holder(&batch), requested_queues(&batch)).await?;
    json(&LockBatchResponse { lock_ok_mq_set: granted_queues(batch.mq_set, &granted) })
}

fn lock_holder(batch: &LockBatchRequest) -> LockHolder<'_> {
    LockHolder { group: &batch.consumer_group, client_id: &batch.client_id }
}

/// Returns the queues that the request names, without those with negative ids, which cannot exist.
fn requested_queues(batch: &LockBatchRequest) -> Vec<TopicQueue> {
    let named = |queue: &MessageQueue| Some((queue.topic.clone(), u32::try_from(queue.queue_id).ok()?));
    batch.mq_set.iter().filter_map(named).collect()
}

/// Returns the requested queues that were granted.
fn granted_queues(mut queues: Vec<MessageQueue>, granted: &[TopicQueue]) -> Vec<MessageQueue> {
    let granted: HashSet<_> = granted.iter().map(|(topic, id)| (topic.as_str(), *id)).collect();
    queues.retain(|queue| {
        u32::try_from(queue.queue_id).is_ok_and(|id| granted.contains(&(queue.topic.as_str(), id)))
    });
    queues
}

/// Handles request 42: releases queue locks. The request is ignored if the same client id has since registered over a newer
/// connection.
pub(crate) async fn unlock_queues(
    context: &GroupContext,
    channel: &Channel,
    request: &Command,
) -> HandlerResult {
    let batch = parse_lock_request(request)?;
    let group = &batch.consumer_group;
    if !context.state.groups.has(group) {
        return Err(raftmq_broker::Error::NoGroup(group.clone()).into());
    }
    if !context.broker.clients().has_newer_connection(group, &batch.client_id, channel.id) {
        context.broker.locks().unlock(lock_holder(&batch), requested_queues(&batch)).await?;
    }
    Reply::empty()
}

fn parse_lock_request(request: &Command) -> Result<LockBatchRequest, Refusal> {
    let batch: LockBatchRequest = fastjson::parse(&request.body)
        .map_err(|error| Refusal::error(format!("invalid lock request: {error}")))?;
    check_lock_request(lock_holder(&batch), batch.mq_set.len())?;
    Ok(batch)
}
