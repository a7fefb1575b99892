//! Requests for statistics about topics and traffic.

use std::sync::Arc;

use raftmq_broker::counters::traffic::{RecentCounts, TrafficCounts, TrafficKind, WindowCounts};
use raftmq_remoting::Command;
use raftmq_remoting::body::{
    BrokerStatsData, BrokerStatsItem, QueueMap, TopicList, TopicOffset, TopicStatsTable,
};
use raftmq_remoting::header::{StatsHeader, TopicHeader};

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, body, json};

/// Handles request 202: returns the offsets of a topic's queues.
pub(crate) async fn topic_stats(context: &Arc<GroupContext>, command: &Command) -> HandlerResult {
    context.replica.wait_until_visible().await;
    let name = TopicHeader::decode(command)?.topic;
    let topic = context.replica.topic_or_light_queue(&name).map_err(|_| Refusal::no_topic(&name))?;
    let stats = move |context: &GroupContext| {
        let mut offset_table = QueueMap::new();
        for queue_id in 0..topic.queues() {
            offset_table
                .insert(context.message_queue(&name, queue_id), topic_offset(context, &name, queue_id));
        }
        let topic_put_tps = context.broker.traffic().messages_per_second(&name, TrafficKind::Put);
        body(TopicStatsTable { offset_table, topic_put_tps }.to_json())
    };
    context.run_lookup(stats).await?
}

/// Returns a queue's minimum and maximum offsets, and the store time of its last message.
fn topic_offset(context: &GroupContext, topic: &str, queue_id: u32) -> TopicOffset {
    let queues = context.broker.queues();
    let (min, max) = queues.offset_bounds(topic, queue_id);
    let last = max.checked_sub(1).and_then(|last| queues.store_time_at(topic, queue_id, last));
    TopicOffset { last_update_timestamp: last.unwrap_or(0), max_offset: max as i64, min_offset: min as i64 }
}

/// Handles request 315: returns one of RocketMQ's named statistics for the last minute, hour and day.
pub(crate) fn stats_data(context: &Arc<GroupContext>, command: &Command) -> HandlerResult {
    let StatsHeader { name, key } = StatsHeader::decode(command)?;
    match find_counts(context, &name, &key) {
        Some((spans, figure)) => {
            let [stats_minute, stats_hour, stats_day] =
                spans.map(|span| stats_item(&span, figure(&span.counts)));
            json(&BrokerStatsData { stats_day, stats_hour, stats_minute })
        }
        None => Err(Refusal::error(format!("The stats <{name}> <{key}> not exist"))),
    }
}

/// Reports `sum`, a statistic's total over the time window `span`, with its rate per second and its average per operation.
fn stats_item(span: &WindowCounts, sum: u64) -> BrokerStatsItem {
    let times = span.counts.operations;
    BrokerStatsItem {
        avgpt: if times == 0 { 0.0 } else { sum as f64 / times as f64 },
        sum: sum as i64,
        tps: sum as f64 / span.seconds,
    }
}

/// Picks the counter that a statistic reports: messages, bytes or latency.
type CountSelector = fn(&TrafficCounts) -> u64;

/// Finds the counts for a RocketMQ statistic such as `GROUP_GET_NUMS`. The parts of `key` are joined by `@`, as in `topic@group`.
fn find_counts(context: &GroupContext, name: &str, key: &str) -> Option<(RecentCounts, CountSelector)> {
    let (kind, figure) = name.rsplit_once('_')?;
    let figure: CountSelector = match figure {
        "NUMS" => |counts| counts.messages,
        "SIZE" => |counts| counts.bytes,
        "LATENCY" => |counts| counts.took_ms,
        _ => return None,
    };
    let traffic = context.broker.traffic();
    let parts: Vec<_> = key.split('@').collect();
    let queue = |id: &str| id.parse().ok();
    let spans = match (kind, name, parts.as_slice()) {
        ("BROKER_PUT", _, [cluster]) if *cluster == context.config.cluster => Some(traffic.totals().0),
        ("BROKER_GET", _, [cluster]) if *cluster == context.config.cluster => Some(traffic.totals().1),
        (_, "TOPIC_PUT_LATENCY", [id, topic]) => traffic.counts_of(topic, Some(queue(id)?), TrafficKind::Put),
        (_, "GROUP_GET_LATENCY", [id, topic, group]) => {
            traffic.counts_of(topic, Some(queue(id)?), TrafficKind::Got(group))
        }
        ("TOPIC_PUT", _, [topic]) => traffic.counts_of(topic, None, TrafficKind::Put),
        ("QUEUE_PUT", _, [topic, id]) => traffic.counts_of(topic, Some(queue(id)?), TrafficKind::Put),
        ("GROUP_GET", _, [topic, group]) => traffic.counts_of(topic, None, TrafficKind::Got(group)),
        ("QUEUE_GET", _, [topic, id, group]) => {
            traffic.counts_of(topic, Some(queue(id)?), TrafficKind::Got(group))
        }
        ("SNDBCK_PUT", _, [topic, group]) => traffic.counts_of(topic, None, TrafficKind::SentBack(group)),
        _ => None,
    };
    spans.map(|spans| (spans, figure))
}

/// Handles request 305: returns the topics that the broker itself uses.
pub(crate) fn system_topics(context: &GroupContext) -> HandlerResult {
    let topics = context.state.topics.all();
    let of_system =
        topics.iter().map(|topic| &topic.name).filter(|name| context.broker.topics().is_system_topic(name));
    json(&TopicList { topic_list: of_system.cloned().collect(), ..TopicList::default() })
}
