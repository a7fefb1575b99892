//! Requests about producer and consumer groups: members, subscriptions and progress.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_broker::clients::Connection;
use raftmq_broker::consume::owed::LiteLag;
use raftmq_broker::counters::traffic::TrafficKind;
use raftmq_broker::queue::retry_queues::is_retry_queue_of;
use raftmq_broker::state::Topic;
use raftmq_message::child::is_light_queue;
use raftmq_remoting::Command;
use raftmq_remoting::body::{
    ConsumeStats, ConsumeStatsList, ConsumeTimeSpan, GroupList, OffsetWrapper, ProducerConnection,
    ProducerInfo, ProducerTable, QuerySubscription, QueueMap, QueueTimeSpan, TopicList,
};
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{
    BrokerConsumeStatsHeader, ConsumeStatsHeader, ConsumerGroupHeader, GroupConfigHeader, GroupTopicHeader,
    ProducerGroupHeader, QuerySubscriptionHeader, TopicHeader,
};

use crate::bodies::{self, connection_body, subscription_data};
use crate::group::group_context::GroupContext;
use crate::limits::{REPORTED_PRODUCERS_MAX, REPORTED_QUEUES_MAX};
use crate::reply::{HandlerResult, Refusal, body, json};

/// Handles request 203: returns the members and subscriptions of a consumer group.
pub(crate) fn consumer_connection(context: &GroupContext, command: &Command) -> HandlerResult {
    let group = ConsumerGroupHeader::decode(command)?.consumer_group;
    match context.broker.clients().consumer_group(&group) {
        Some(info) => json(&bodies::consumer_connection(info)),
        None => {
            let remark = format!("the consumer group[{group}] not online");
            Err(Refusal::new(response::CONSUMER_NOT_ONLINE, remark))
        }
    }
}

/// Handles request 204: returns the members of a producer group.
pub(crate) fn producer_connection(context: &GroupContext, command: &Command) -> HandlerResult {
    let group = ProducerGroupHeader::decode(command)?.producer_group;
    match context.broker.clients().producer_group(&group) {
        Some(clients) => {
            json(&ProducerConnection { connection_set: clients.iter().map(connection_body).collect() })
        }
        None => Err(Refusal::error(format!("the producer group[{group}] not exist"))),
    }
}

/// Handles request 328: returns all producers by group.
pub(crate) async fn all_producers(context: &Arc<GroupContext>) -> HandlerResult {
    let count = context.broker.clients().producer_count();
    if count > REPORTED_PRODUCERS_MAX {
        let remark = format!(
            "cannot list {count} producers, because the limit is {REPORTED_PRODUCERS_MAX}: ask for one \
             producer group at a time"
        );
        return Err(Refusal::error(remark));
    }
    context.run_report(producer_table).await
}

/// Replies with the connected clients of every producer group.
fn producer_table(context: &GroupContext) -> HandlerResult {
    let boot_ms = context.boot_timestamp_ms;
    let mut table = ProducerTable::default();
    for (group, client, last_heartbeat_ms) in context.broker.clients().producers() {
        table.data.entry(group).or_default().push(ProducerInfo {
            client_id: client.id.to_string(),
            language: client.language.to_owned(),
            last_update_timestamp: boot_ms
                .saturating_add(i64::try_from(last_heartbeat_ms).unwrap_or(i64::MAX)),
            remote_ip: format!("/{}", client.connection.address()),
            version: client.version,
        });
    }
    json(&table)
}

/// Handles request 300: returns the groups that consume a topic or have consumed it.
pub(crate) fn consumer_groups_of_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    let topic = TopicHeader::decode(command)?.topic;
    json(&GroupList { group_list: context.broker.groups_of_topic(&topic) })
}

/// Handles request 343: returns the topics that a group has consumed.
pub(crate) fn topics_of_group(context: &GroupContext, command: &Command) -> HandlerResult {
    let group = GroupConfigHeader::decode(command)?.group;
    json(&TopicList {
        topic_list: context.broker.consume_progress().committed_topics(&group).into_iter().collect(),
        ..TopicList::default()
    })
}

/// Handles request 345: returns the subscription of a group to a topic.
pub(crate) fn subscription(context: &GroupContext, command: &Command) -> HandlerResult {
    let QuerySubscriptionHeader { group, topic } = QuerySubscriptionHeader::decode(command)?;
    let topic = topic.unwrap_or_default();
    let subscription_data = context.broker.clients().subscription(&group, &topic).map(subscription_data);
    json(&QuerySubscription { group, topic, subscription_data })
}

/// Handles request 208: returns the progress of a consumer group.
pub(crate) async fn consume_stats(context: &Arc<GroupContext>, command: &Command) -> HandlerResult {
    context.replica.wait_until_visible().await;
    context.leader_term()?;
    let header = ConsumeStatsHeader::decode(command)?;
    context.run_report(move |context| stats_of_group(context, &header)).await
}

/// Replies with one consumer group's offsets in each queue of the selected topics, and its consumption rate.
fn stats_of_group(context: &GroupContext, header: &ConsumeStatsHeader) -> HandlerResult {
    let mut stats = ConsumeStats::default();
    for topic in find_selected_topics(context, header) {
        check_queue_count(stats.offset_table.len(), &topic)?;
        stats.offset_table.append(&mut offsets_by_queue(context, &header.consumer_group, &topic)?);
        stats.consume_tps += context
            .broker
            .traffic()
            .messages_per_second(&topic.name, TrafficKind::Got(&header.consumer_group));
    }
    body(stats.to_json())
}

/// The topics in which a consumer group's progress is requested.
#[derive(Debug, PartialEq, Eq)]
enum TopicSelection<'a> {
    /// All topics that the group consumes.
    Consumed,
    /// One topic. It is skipped if the group subscribes to other topics only.
    Subscribed(&'a str),
    /// These topics, even if the group does not consume them.
    Listed(BTreeSet<&'a str>),
}

/// Returns the topics that the request selects. As in RocketMQ, `topic_list` takes precedence over `topic`, and blank
/// names are ignored.
fn selected_topics(header: &ConsumeStatsHeader) -> TopicSelection<'_> {
    let is_name = |name: &&str| !name.trim().is_empty();
    let list = header.topic_list.as_deref().unwrap_or_default();
    let listed: BTreeSet<_> = list.split(';').filter(is_name).collect();
    match header.topic.as_deref().filter(is_name) {
        _ if !listed.is_empty() => TopicSelection::Listed(listed),
        Some(topic) => TopicSelection::Subscribed(topic),
        None => TopicSelection::Consumed,
    }
}

fn find_selected_topics(context: &GroupContext, header: &ConsumeStatsHeader) -> Vec<Arc<Topic>> {
    let topic = |name: &str| context.replica.topic_or_light_queue(name).ok().map(|topic| topic.settings);
    match selected_topics(header) {
        TopicSelection::Consumed => {
            let progress = context.broker.consume_progress();
            let mut light = progress.committed_topics(&header.consumer_group);
            light.retain(|name| is_light_queue(name) && !context.state.topics.has(name));
            let mut topics = progress.owed_topics(&header.consumer_group);
            topics.extend(light.iter().map(String::as_str).filter_map(topic).take(REPORTED_QUEUES_MAX + 1));
            topics
        }
        TopicSelection::Subscribed(name) => {
            let subscribed = context.broker.clients().subscribed_topics(&header.consumer_group);
            let is_consumed = subscribed.is_empty()
                || is_retry_queue_of(&header.consumer_group, name)
                || subscribed.iter().any(|topic| topic == name);
            topic(name).filter(|_| is_consumed).into_iter().collect()
        }
        TopicSelection::Listed(names) => names.into_iter().filter_map(topic).collect(),
    }
}

/// Handles request 317: returns the progress of every group in every topic that it consumes.
pub(crate) async fn broker_consume_stats(context: &Arc<GroupContext>, command: &Command) -> HandlerResult {
    context.replica.wait_until_visible().await;
    context.leader_term()?;
    let header = BrokerConsumeStatsHeader::decode(command)?;
    context.run_report(move |context| stats_of_groups(context, &header)).await
}

/// Replies with the offsets and consumption rates of all consumer groups, and their total lag.
fn stats_of_groups(context: &GroupContext, header: &BrokerConsumeStatsHeader) -> HandlerResult {
    let mut list =
        ConsumeStatsList { broker_addr: context.config.advertise.clone(), ..ConsumeStatsList::default() };
    let mut queues = 0;
    for group in context.state.groups.all() {
        let mut of_group = Vec::new();
        for topic in context
            .broker
            .consume_progress()
            .owed_topics(&group.name)
            .iter()
            .filter(|topic| topic.order || !header.is_order)
        {
            check_queue_count(queues, topic)?;
            let offset_table = offsets_by_queue(context, &group.name, topic)?;
            queues += offset_table.len();
            list.total_diff += offset_table.values().map(lag).sum::<i64>();
            let consume_tps =
                context.broker.traffic().messages_per_second(&topic.name, TrafficKind::Got(&group.name));
            of_group.push(ConsumeStats { consume_tps, offset_table });
        }
        list.groups.push((group.name.clone(), of_group));
    }
    body(list.to_json())
}

/// Returns an error if adding the topic's queues to the `queues` already in the answer would exceed `REPORTED_QUEUES_MAX`.
fn check_queue_count(queues: usize, topic: &Topic) -> Result<(), Refusal> {
    if queues + topic.read_queues as usize > REPORTED_QUEUES_MAX {
        let remark = format!(
            "cannot report more than {REPORTED_QUEUES_MAX} queues: ask for one consumer group or one \
             topic at a time"
        );
        return Err(Refusal::error(remark));
    }
    Ok(())
}

/// Returns the progress of a group in each queue of a topic. All lite topics together are queue 0.
fn offsets_by_queue(
    context: &GroupContext,
    group: &str,
    topic: &Topic,
) -> Result<QueueMap<OffsetWrapper>, Refusal> {
    if let Some(lag) = lag_in_children(context, group, &topic.name)? {
        let consumed = lag.stored.saturating_sub(lag.messages);
        let offsets = OffsetWrapper {
            broker_offset: lag.stored as i64,
            consumer_offset: consumed as i64,
            pull_offset: (consumed + lag.in_flight) as i64,
            last_timestamp: 0,
        };
        return Ok([(context.message_queue(&topic.name, 0), offsets)].into_iter().collect());
    }
    Ok((0..topic.read_queues)
        .map(|id| (context.message_queue(&topic.name, id), queue_offsets(context, group, &topic.name, id)))
        .collect())
}

fn lag_in_children(context: &GroupContext, group: &str, topic: &str) -> Result<Option<LiteLag>, Refusal> {
    let lag = context.broker.consume_progress().lag_in_children(group, topic);
    lag.map_err(|error| Refusal::error(error.to_string()))
}

/// Returns a queue's maximum offset, the group's committed offset, and the store time of the last message that it consumed.
fn queue_offsets(context: &GroupContext, group: &str, topic: &str, queue_id: u32) -> OffsetWrapper {
    let progress = context.broker.consume_progress().queue_progress(group, topic, queue_id);
    OffsetWrapper {
        broker_offset: progress.max_offset as i64,
        consumer_offset: progress.consumed as i64,
        pull_offset: (progress.consumed + progress.in_flight) as i64,
        last_timestamp: progress.consumed_stored_ms.unwrap_or(0),
    }
}

/// Returns the number of messages that are not consumed yet.
fn lag(progress: &OffsetWrapper) -> i64 {
    progress.broker_offset.saturating_sub(progress.consumer_offset).max(0)
}

/// Handles request 303: returns the time by which a group lags behind in each queue of a topic.
pub(crate) async fn consume_time_span(context: &Arc<GroupContext>, command: &Command) -> HandlerResult {
    context.replica.wait_until_visible().await;
    context.leader_term()?;
    let header = GroupTopicHeader::decode(command)?;
    let topic = context.state.topics.get(&header.topic).ok_or_else(|| Refusal::no_topic(&header.topic))?;
    context
        .run_report(move |context| {
            if let Some(lag) = lag_in_children(context, &header.group, &topic.name)? {
                let span = QueueTimeSpan {
                    consume_time_stamp: -1,
                    delay_time: lag.age_ms(context.message_time_ms()).cast_signed(),
                    ..time_span(context, &header.group, &topic.name, 0)
                };
                return json(&ConsumeTimeSpan { consume_time_span_set: vec![span] });
            }
            let spans = (0..topic.read_queues).map(|id| time_span(context, &header.group, &topic.name, id));
            json(&ConsumeTimeSpan { consume_time_span_set: spans.collect() })
        })
        .await
}

/// Returns the store times of a queue's first, last and last consumed messages, and the age of the next one to be consumed.
fn time_span(context: &GroupContext, group: &str, topic: &str, queue_id: u32) -> QueueTimeSpan {
    let span = context.broker.consume_progress().queue_timestamps(group, topic, queue_id);
    // As in RocketMQ, a timestamp is -1 if the message that it refers to does not exist.
    QueueTimeSpan {
        message_queue: context.message_queue(topic, queue_id),
        min_time_stamp: span.first_ms.unwrap_or(-1),
        max_time_stamp: span.last_ms.unwrap_or(-1),
        consume_time_stamp: span.consumed_ms.unwrap_or(-1),
        delay_time: span.next_ms.map_or(0, |next_ms| (context.message_time_ms() - next_ms).max(0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consume_stats_are_refused_over_queue_limit() {
        let topic = Topic::new("t", 1024, 6);
        assert!(check_queue_count(REPORTED_QUEUES_MAX - 1024, &topic).is_ok());
        let refusal = check_queue_count(REPORTED_QUEUES_MAX - 1023, &topic).unwrap_err();
        assert!(refusal.remark.contains("50000 queues"), "{refusal:?}");
    }

    #[test]
    fn topic_list_precedes_single_topic() {
        let header = |topic: &str, list: &str| ConsumeStatsHeader {
            consumer_group: "g".into(),
            topic: Some(topic.to_owned()),
            topic_list: Some(list.to_owned()),
        };
        assert_eq!(selected_topics(&header(" ", " ; ")), TopicSelection::Consumed);
        assert_eq!(selected_topics(&header("a", "")), TopicSelection::Subscribed("a"));
        assert_eq!(selected_topics(&header("a", "c;b;")), TopicSelection::Listed(["b", "c"].into()));
    }
}
