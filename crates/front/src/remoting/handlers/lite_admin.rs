//! Handles mqadmin's commands about lite topics. Each may read the disk or visit many children, so it runs
//! on a thread for reports.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use raftmq_broker::consume::owed::{ChildBacklog, child_backlogs};
use raftmq_broker::queue::child_reader::ChildReader;
use raftmq_broker::state::lite_attributes::EXPIRATION;
use raftmq_broker::state::{LiteGroup, Subscriber, SubscriptionGroup, Topic};
use raftmq_broker::{ChildError, Error};
use raftmq_message::child::lite_queue_name;
use raftmq_remoting::Command;
use raftmq_remoting::body::{OffsetWrapper, TopicOffset};
use raftmq_remoting::header::{
    LiteClientHeader, LiteDispatchHeader, LiteGroupHeader, LiteTopicHeader, TopicHeader,
};
use raftmq_store::StoreError;
use serde_json::{Value, json};

use crate::group::group_context::GroupContext;
use crate::reply::{self, HandlerResult, Refusal, Reply};

/// A request lists or wakes at most this many lite topics.
const LISTED_MAX: usize = 10_000;
/// RocketMQ's value for a number that does not exist.
const ABSENT: i64 = -1;

/// Handles request 200074.
pub(crate) fn broker_info(context: &GroupContext, _: &Command) -> HandlerResult {
    let state = &context.state;
    let parents = state.topics.all().into_iter().filter(|topic| topic.is_parent());
    let minutes: BTreeMap<_, _> = parents.map(|topic| (topic.name.clone(), idle_minutes(&topic))).collect();
    let children = context.replica.store().children().totals().0;
    reply::json(&json!({
        "storeType": "default",
        "maxLmqNum": context.broker.settings().tables.children.min(i32::MAX as usize),
        "currentLmqNum": children,
        "liteSubscriptionCount": state.lite_subscriptions.count(),
        "orderInfoCount": ABSENT,
        "cqTableSize": state.topics.count() + children,
        "offsetTableSize": state.offsets.count() + state.offsets.children.count(),
        "eventMapSize": ABSENT,
        "topicMeta": minutes,
        "groupMeta": groups_by_parent(context),
    }))
}

/// Handles request 200075.
pub(crate) fn parent_info(context: &GroupContext, command: &Command) -> HandlerResult {
    let parent = existing_parent(context, &TopicHeader::decode(command)?.topic)?;
    let children = context.replica.store().children();
    let own = children.parents().into_iter().find(|(name, _)| **name == *parent.name);
    reply::json(&json!({
        "topic": parent.name,
        "ttl": idle_minutes(&parent),
        "groups": groups_by_parent(context).remove(&parent.name).unwrap_or_default(),
        "lmqNum": children.totals().0,
        "liteTopicCount": own.map_or(0, |(_, count)| count),
    }))
}

/// Handles request 200076.
pub(crate) fn topic_info(context: &GroupContext, command: &Command) -> HandlerResult {
    let LiteTopicHeader { parent_topic, lite_topic } = LiteTopicHeader::decode(command)?;
    existing_parent(context, &parent_topic)?;
    let child = context.replica.store().children().find(&parent_topic, &lite_topic);
    let child = child.map(|child| ChildReader::new(&context.replica, child));
    let offsets = match &child {
        Some(child) => TopicOffset {
            last_update_timestamp: child.last_store_ms().map_err(unreadable)?.unwrap_or(0),
            max_offset: child.offsets().end.cast_signed(),
            min_offset: child.unexpired_from(0, true).map_err(unreadable)?.cast_signed(),
        },
        None => TopicOffset::default(),
    };
    let groups = context.state.groups.all();
    let clients = context.state.lite_subscriptions.subscribers_of(&parent_topic, &lite_topic);
    let subscribers: Vec<_> = groups
        .iter()
        .filter_map(|group| group.lite())
        .filter(|lite| lite.is_wildcard && lite.parent == parent_topic)
        .map(|lite| json!({"clientId": "*", "group": lite.name}))
        .chain(
            clients
                .iter()
                .map(|subscriber| json!({"clientId": subscriber.client_id, "group": subscriber.group})),
        )
        .collect();
    reply::json(&json!({
        "parentTopic": parent_topic,
        "liteTopic": lite_topic,
        "subscriber": subscribers,
        "topicOffset": offsets,
        "shardingToBroker": child.is_some(),
    }))
}

/// Handles request 200077.
pub(crate) fn client_info(context: &GroupContext, command: &Command) -> HandlerResult {
    let LiteClientHeader { parent_topic, group, client_id, max_count } = LiteClientHeader::decode(command)?;
    let parent = bound(&*existing_group(context, &group)?)?.parent.to_owned();
    if parent != parent_topic {
        return Err(Error::from(ChildError::OtherParent { group, parent }).into());
    }
    let subscriber = Subscriber { group, parent, client_id };
    let names = context.state.lite_subscriptions.names_of(&subscriber);
    let listed: Vec<_> =
        names.iter().take(list_len(max_count)).map(|name| lite_queue_name(&parent_topic, name)).collect();
    let count = if names.is_empty() { ABSENT } else { names.len() as i64 };
    reply::json(&json!({
        "parentTopic": parent_topic,
        "group": subscriber.group,
        "clientId": subscriber.client_id,
        "lastAccessTime": ABSENT,
        "lastConsumeTime": ABSENT,
        "liteTopicCount": count,
        "liteTopicSet": listed,
    }))
}

/// Handles request 200078.
pub(crate) fn group_info(context: &GroupContext, command: &Command) -> HandlerResult {
    let LiteGroupHeader { group, lite_topic, top_k } = LiteGroupHeader::decode(command)?;
    let settings = existing_group(context, &group)?;
    let lite = bound(&settings)?;
    let lag = if lite_topic.is_empty() {
        lag_in_all(context, lite, list_len(top_k))
    } else {
        lag_in_one(context, lite, &lite_topic)
    };
    let mut body = lag.map_err(unreadable)?;
    body["group"] = group.into();
    body["parentTopic"] = lite.parent.into();
    body["liteTopic"] = lite_topic.into();
    reply::json(&body)
}

fn lag_in_one(context: &GroupContext, group: LiteGroup<'_>, name: &str) -> Result<Value, StoreError> {
    let Some(child) = context.replica.store().children().find(group.parent, name) else {
        return Ok(json!({"totalLagCount": ABSENT, "earliestUnconsumedTimestamp": ABSENT}));
    };
    let backlog = ChildBacklog::new(&context.replica, group, child)?;
    let oldest = backlog.oldest_offset();
    let oldest_ms = store_ms(&backlog.child, oldest)?;
    let consumed_ms = oldest.checked_sub(1).map_or(Ok(None), |last| store_ms(&backlog.child, last))?;
    let offsets = OffsetWrapper {
        broker_offset: backlog.child.offsets().end.cast_signed(),
        consumer_offset: oldest.cast_signed(),
        pull_offset: backlog.next.cast_signed(),
        last_timestamp: consumed_ms.unwrap_or(0),
    };
    Ok(json!({
        "totalLagCount": backlog.lag(),
        "earliestUnconsumedTimestamp": oldest_ms.unwrap_or(ABSENT),
        "liteTopicOffsetWrapper": offsets,
    }))
}

/// Lists the `count` lite topics with the most unconsumed messages, and those with the oldest.
fn lag_in_all(context: &GroupContext, group: LiteGroup<'_>, count: usize) -> Result<Value, StoreError> {
    let mut total: u64 = 0;
    let mut earliest_ms: Option<i64> = None;
    let mut largest = BinaryHeap::new();
    let mut oldest = BinaryHeap::new();
    for backlog in child_backlogs(&context.replica, group) {
        let backlog = backlog?;
        let Some(ms) = store_ms(&backlog.child, backlog.oldest_offset())? else { continue };
        let lag = backlog.lag();
        total += lag;
        earliest_ms = Some(earliest_ms.unwrap_or(ms).min(ms));
        largest.push((Reverse(lag), ms, backlog.child.name().to_owned()));
        oldest.push((ms, lag, backlog.child.name().to_owned()));
        if largest.len() > count {
            largest.pop();
            oldest.pop();
        }
    }
    let largest = largest.into_sorted_vec().into_iter().map(|(lag, ms, name)| lag_entry(&name, lag.0, ms));
    let oldest = oldest.into_sorted_vec().into_iter().map(|(ms, lag, name)| lag_entry(&name, lag, ms));
    Ok(json!({
        "totalLagCount": total,
        "earliestUnconsumedTimestamp": earliest_ms.unwrap_or(ABSENT),
        "lagCountTopK": Vec::from_iter(largest),
        "lagTimestampTopK": Vec::from_iter(oldest),
    }))
}

fn lag_entry(name: &str, lag: u64, oldest_ms: i64) -> Value {
    json!({"liteTopic": name, "lagCount": lag, "earliestUnconsumedTimestamp": oldest_ms})
}

/// Handles request 200079: makes receives look again at the lite topics with unconsumed messages.
pub(crate) fn dispatch(context: &GroupContext, command: &Command) -> HandlerResult {
    let LiteDispatchHeader { group, client_id } = LiteDispatchHeader::decode(command)?;
    let settings = existing_group(context, &group)?;
    let lite = bound(&settings)?;
    let is_for_all = client_id.is_empty() || lite.is_wildcard;
    let subscriber = Subscriber { group, parent: lite.parent.to_owned(), client_id };
    let names = context.state.lite_subscriptions.names_of(&subscriber);
    let mut ids = Vec::new();
    for backlog in child_backlogs(&context.replica, lite) {
        let backlog = backlog.map_err(unreadable)?;
        if ids.len() == LISTED_MAX {
            break;
        } else if backlog.lag() > 0 && (is_for_all || names.contains(backlog.child.name())) {
            ids.push(backlog.child.queue_id());
        }
    }
    context.broker.pop_service().wake_children(lite, ids.into_iter());
    Reply::empty()
}

fn existing_parent(context: &GroupContext, name: &str) -> Result<Arc<Topic>, Error> {
    let topic = context.state.topics.existing_topic(name)?;
    if topic.is_parent() { Ok(topic) } else { Err(ChildError::NoParent(name.to_owned()).into()) }
}

fn existing_group(context: &GroupContext, name: &str) -> Result<Arc<SubscriptionGroup>, Error> {
    context.state.groups.get(name).ok_or_else(|| Error::NoGroup(name.to_owned()))
}

fn bound(group: &SubscriptionGroup) -> Result<LiteGroup<'_>, Error> {
    group.lite().ok_or_else(|| ChildError::Unbound(group.name.clone()).into())
}

fn groups_by_parent(context: &GroupContext) -> BTreeMap<String, Vec<String>> {
    let mut groups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for lite in context.state.groups.all().iter().filter_map(|group| group.lite()) {
        groups.entry(lite.parent.to_owned()).or_default().push(lite.name.to_owned());
    }
    groups
}

fn idle_minutes(parent: &Topic) -> i64 {
    parent.attributes.get(EXPIRATION).and_then(|minutes| minutes.parse().ok()).unwrap_or(ABSENT)
}

fn list_len(requested: i32) -> usize {
    usize::try_from(requested).unwrap_or(0).min(LISTED_MAX)
}

fn store_ms(child: &ChildReader<'_>, offset: u64) -> Result<Option<i64>, StoreError> {
    Ok(child.unit_at(offset)?.map(|unit| unit.store_timestamp_ms))
}

fn unreadable(error: impl std::fmt::Display) -> Refusal {
    Error::Store(error.to_string()).into()
}
