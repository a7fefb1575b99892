//! The admin API's report on a consumer group: its members, subscriptions and lag.

use raftmq_message::topic::dlq_topic;
use raftmq_world::hash::HashMap;
use serde::Serialize;

use crate::broker::Broker;
use crate::clients::{ClientRegistry, Connection};
use crate::consume::owed;
use crate::limits::REPORTED_QUEUES_MAX;
use crate::queue::retry_queues::is_retry_queue_of;
use crate::state::Topic;

/// State of a consumer group.
#[derive(Debug, Serialize)]
pub struct GroupReport {
    name: String,
    consume_enable: bool,
    broadcast_enable: bool,
    retry_queues: u32,
    retry_max_times: i32,
    /// Broker id from which the group prefers to read; 0 is the leader.
    broker_id: u64,
    /// The connected consumers of the group; `None` if this broker knows of none.
    #[serde(skip_serializing_if = "Option::is_none")]
    consumers: Option<Consumers>,
    /// Messages that are not consumed yet, summed over the listed queues and all children; `None` if a child
    /// cannot be read.
    lag: Option<u64>,
    /// Queues of all topics that the group consumes, sorted by topic.
    queues: Vec<QueueReport>,
    /// Number of queues that are left out, because `queues` lists at most [`REPORTED_QUEUES_MAX`].
    queues_omitted: usize,
    /// Messages in the group's retry topics.
    retry_messages: u64,
    /// Messages in the group's dead letter topic.
    dead_letters: u64,
}

/// The connected consumers of one group, with their settings and subscriptions.
#[derive(Debug, Serialize)]
struct Consumers {
    consume_type: &'static str,
    message_model: &'static str,
    consume_from_where: &'static str,
    members: Vec<MemberReport>,
    subscriptions: Vec<SubscriptionReport>,
    /// If the members' subscriptions are inconsistent, one list of client ids per distinct set of subscriptions; otherwise empty.
    conflicts: Vec<Vec<String>>,
}

#[derive(Debug, Serialize)]
struct MemberReport {
    client_id: String,
    address: String,
    language: &'static str,
    version: i32,
}

#[derive(Debug, Serialize)]
struct SubscriptionReport {
    topic: String,
    expression_type: String,
    expression: String,
    version: i64,
}

#[derive(Debug, Serialize)]
struct QueueReport {
    topic: String,
    queue_id: u32,
    min_offset: u64,
    max_offset: u64,
    /// The group's committed offset in this queue; `None` before the first commit.
    committed: Option<u64>,
    lag: u64,
    /// The offset to which an operator has reset the group, if no consumer has picked up the reset yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pending_reset: Option<u64>,
    /// Client that holds the queue's lock.
    #[serde(skip_serializing_if = "Option::is_none")]
    locked_by: Option<String>,
}

/// Client ids of lock holders, by topic and queue id.
type LockOwners = HashMap<(String, u32), String>;

/// Reports on a consumer group. Returns `None` if the group does not exist.
pub fn report_group<C: Connection>(broker: &Broker<C>, name: &str) -> Option<GroupReport> {
    let state = broker.replica().state();
    let group = state.groups.get(name)?;
    let locks = state.locks.of_group(name).into_iter();
    let locks = locks.map(|lock| ((lock.topic, lock.queue_id), lock.client_id)).collect();
    let mut queues = Vec::new();
    let mut queues_omitted = 0;
    let mut lag = 0;
    for topic in broker.consume_progress().owed_topics(name) {
        if owed::is_bound(broker.replica(), name, &topic.name) {
            continue;
        }
        let remaining = REPORTED_QUEUES_MAX.saturating_sub(queues.len());
        for queue_id in (0..topic.read_queues).take(remaining) {
            let queue = queue_report(broker, name, &topic, queue_id, &locks);
            lag += queue.lag;
            queues.push(queue);
        }
        queues_omitted += (topic.read_queues as usize).saturating_sub(remaining);
    }
    let lite = group.lite().into_iter().flat_map(|lite| owed::child_backlogs(broker.replica(), lite));
    let mut children = lite.chain(owed::light_backlogs(broker.replica(), name));
    let lag = children.try_fold(lag, |sum: u64, backlog| Some(sum + backlog.ok()?.lag()));
    Some(GroupReport {
        name: name.to_owned(),
        consume_enable: group.consume_enable,
        broadcast_enable: group.consume_broadcast_enable,
        retry_queues: group.retry_queues,
        retry_max_times: group.retry_max_times,
        broker_id: group.broker_id,
        consumers: report_consumers(broker.clients(), name),
        lag,
        queues,
        queues_omitted,
        retry_messages: owed::topics_of(broker.replica(), name)
            .iter()
            .filter(|topic| is_retry_queue_of(name, topic))
            .map(|topic| message_count(broker, topic))
            .sum(),
        dead_letters: message_count(broker, &dlq_topic(name)),
    })
}

fn report_consumers<C: Connection>(clients: &ClientRegistry<C>, group: &str) -> Option<Consumers> {
    let info = clients.consumer_group(group)?;
    let members = info.clients.into_iter().map(|client| MemberReport {
        client_id: client.id.to_string(),
        address: client.connection.address().to_string(),
        language: client.language,
        version: client.version,
    });
    let subscriptions = info.subscriptions.into_iter().map(|subscription| SubscriptionReport {
        topic: subscription.topic,
        expression_type: subscription.expression_type,
        expression: subscription.expression,
        version: subscription.version,
    });
    Some(Consumers {
        consume_type: info.consume_settings.kind.rocketmq_name(),
        message_model: info.consume_settings.model.rocketmq_name(),
        consume_from_where: info.consume_settings.from_where.rocketmq_name(),
        members: members.collect(),
        subscriptions: subscriptions.collect(),
        conflicts: clients.subscription_conflicts(group),
    })
}

fn queue_report<C: Connection>(
    broker: &Broker<C>,
    group: &str,
    topic: &Topic,
    queue_id: u32,
    locks: &LockOwners,
) -> QueueReport {
    let state = broker.replica().state();
    let (min_offset, max_offset) = broker.queues().offset_bounds(&topic.name, queue_id);
    let backlog = broker.consume_progress().backlog(group, &topic.name, queue_id);
    QueueReport {
        topic: topic.name.clone(),
        queue_id,
        min_offset,
        max_offset,
        committed: backlog.committed,
        lag: backlog.lag(),
        pending_reset: state.offsets.pending_reset(group, &topic.name, queue_id).map(|reset| reset.offset),
        locked_by: locks.get(&(topic.name.clone(), queue_id)).cloned(),
    }
}

/// Counts the messages in a topic, consumed or not.
fn message_count<C: Connection>(broker: &Broker<C>, topic: &str) -> u64 {
    broker.replica().state().topics.get(topic).map_or(0, |topic| broker.message_count(&topic))
}
