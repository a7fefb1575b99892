//! Requests that read and change the settings of topics and consumer groups.

use std::collections::BTreeMap;

use raftmq_broker::metadata::names::check_group_name;
use raftmq_broker::state::{FilterType, GroupSubscription, RetryPolicy, SubscriptionGroup, Topic};
use raftmq_message::child::reserved_part;
use raftmq_message::topic::{is_system_topic, validate_topic};
use raftmq_remoting::body::{
    CustomizedRetryPolicy, DataVersion, ExponentialRetryPolicy, GroupRetryPolicy, SimpleSubscriptionData,
    SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupWrapper, TopicConfig, TopicConfigList,
    TopicFilterType,
};
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{CreateTopicHeader, DeleteGroupHeader, GroupConfigHeader, TopicHeader};
use raftmq_remoting::{Command, fastjson};

use crate::group::group_context::GroupContext;
use crate::remoting::handlers::attributes;
use crate::remoting::handlers::convert::{topic_config, topic_table};
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// Highest value of a topic's permission, which has bits for priority, read, write and inherit.
const PERM_MAX: i32 = 15;

/// Handles request 17: creates a topic or changes its settings.
pub(crate) async fn put_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    let header = CreateTopicHeader::decode(command)?;
    put_topics(context, &[topic_config_from(header)?]).await
}

/// Handles request 18: creates topics or changes their settings. Invalid ones are skipped.
pub(crate) async fn put_topic_list(context: &GroupContext, command: &Command) -> HandlerResult {
    let list: TopicConfigList =
        fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("topic settings: {error}")))?;
    put_topics(context, &list.topic_config_list).await
}

/// Creates or updates each topic, continuing after any that is refused.
pub(crate) async fn put_topics(context: &GroupContext, configs: &[TopicConfig]) -> HandlerResult {
    let mut refusals = Vec::new();
    context
        .change_topics(async {
            for config in configs {
                let before = context.state.topics.get(&config.topic_name);
                let put = match topic_from(config, before.as_deref()) {
                    Ok(topic) => {
                        let (read, write) = (topic.read_queues, topic.write_queues);
                        tracing::info!(topic = topic.name, read, write, "creating or changing a topic");
                        context.broker.config_manager.put_topic(topic).await.map_err(Refusal::from)
                    }
                    Err(refusal) => Err(refusal),
                };
                refusals.extend(put.err());
            }
            Ok(())
        })
        .await?;
    reply_to_list(configs.len(), refusals)
}

/// The answer to a request with several topics or groups lists at most this many reasons for refusals.
const LISTED_REFUSALS_MAX: usize = 10;

/// Builds the answer to a request that configures `count` topics or groups. A refused item does not prevent the others from being
/// applied; the answer lists the reasons for the refusals.
fn reply_to_list(count: usize, mut refusals: Vec<Refusal>) -> HandlerResult {
    if refusals.is_empty() {
        return Reply::empty();
    }
    // A refusal caused by lost leadership takes precedence and is returned unchanged, so that the whole request is forwarded to
    // the next leader.
    let at = refusals.iter().position(|refusal| refusal.needs_leader).unwrap_or(0);
    if count == 1 || refusals[at].needs_leader {
        return Err(refusals.swap_remove(at));
    }
    let reasons: Vec<_> = refusals.iter().take(LISTED_REFUSALS_MAX).map(|refusal| &*refusal.remark).collect();
    let remark = format!("{} of {count} refused: {}", refusals.len(), reasons.join("; "));
    Err(Refusal::new(refusals[0].code, remark))
}

/// Converts the header of a create-topic request to topic settings. Attribute names keep their `+` (set) or `-` (remove) prefix.
fn topic_config_from(header: CreateTopicHeader) -> Result<TopicConfig, Refusal> {
    Ok(TopicConfig {
        attributes: attributes::parse(header.attributes.as_deref().unwrap_or_default())?,
        order: header.order,
        perm: header.perm,
        read_queue_nums: header.read_queue_nums,
        topic_filter_type: header.topic_filter_type,
        topic_name: header.topic,
        topic_sys_flag: header.topic_sys_flag.unwrap_or(0),
        write_queue_nums: header.write_queue_nums,
    })
}

/// Builds the topic that `config` describes. `before` is the existing topic, if any. Attribute names in `config` start with `+`
/// (set) or `-` (remove).
fn topic_from(config: &TopicConfig, before: Option<&Topic>) -> Result<Topic, Refusal> {
    let name = &config.topic_name;
    validate_topic(name).map_err(|error| Refusal::invalid_parameter(error.to_string()))?;
    if is_system_topic(name) {
        return Err(Refusal::invalid_parameter(format!("The topic[{name}] is conflict with system topic.")));
    }
    let count = |field: &str, count: i32| {
        u32::try_from(count).ok().filter(|count| *count > 0).ok_or_else(|| {
            Refusal::invalid_parameter(format!("{field} of topic[{name}] is {count}, must be above 0"))
        })
    };
    if !(0..=PERM_MAX).contains(&config.perm) {
        return Err(Refusal::invalid_parameter(format!("perm {} is not a permission", config.perm)));
    }
    let before = before.map(|topic| &topic.attributes);
    Ok(Topic {
        name: name.clone(),
        read_queues: count("readQueueNums", config.read_queue_nums)?,
        write_queues: count("writeQueueNums", config.write_queue_nums)?,
        perm: config.perm as u32,
        sys_flag: config.topic_sys_flag.cast_unsigned(),
        order: config.order,
        filter_type: match config.topic_filter_type {
            TopicFilterType::SingleTag => FilterType::SingleTag,
            TopicFilterType::MultiTag => FilterType::MultiTag,
        },
        attributes: attributes::apply_changes(attributes::TOPIC_ATTRIBUTES, before, &config.attributes)?,
    })
}

/// Handles request 215: deletes a topic. Succeeds even if the topic does not exist.
///
/// RocketMQ 5.x tools send this request to every member in any order and stop at the first error. So a follower forwards it
/// instead of refusing it.
pub(crate) async fn delete_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    delete_named_topic(context, &TopicHeader::decode(command)?.topic).await
}

pub(crate) async fn delete_named_topic(context: &GroupContext, topic: &str) -> HandlerResult {
    if topic.trim().is_empty() {
        return Err(Refusal::invalid_parameter("The specified topic is blank."));
    }
    if is_system_topic(topic) {
        return Err(Refusal::invalid_parameter(format!("The topic[{topic}] is conflict with system topic.")));
    }
    if reserved_part(topic).is_some() {
        let remark = "a lite topic cannot be deleted: set lite.topic.expiration, or delete its parent";
        return Err(Refusal::invalid_parameter(remark));
    }
    let term = context.leader_term()?;
    if context.state.topics.has(topic) || context.replica.is_light_queue(topic) {
        remove_topic(context, term, topic).await?;
    }
    Reply::empty()
}

/// Deletes a topic with its messages and offsets.
pub(crate) async fn remove_topic(context: &GroupContext, term: u64, topic: &str) -> Result<(), Refusal> {
    tracing::info!(topic, "deleting a topic");
    let deletion = async {
        // Consumer offsets committed before the deletion completes must not carry over to a new topic of the same name.
        let _commit_pause = context.broker.offsets.pause_proposals().await;
        context.broker.offsets.discard_topic(topic);
        // The remains of a topic with such a name still have their queues.
        let has_queues =
            || context.broker.views.derived.queues().topics().into_iter().any(|own| *own == *topic);
        let outcome = if context.replica.is_light_queue(topic) && !has_queues() {
            context.broker.lite.delete_light_queue(term, topic).await
        } else {
            Box::pin(context.broker.retries.delete_topic(term, topic)).await
        };
        context.broker.offsets.discard_topic(topic);
        outcome
    };
    context.change_topics(deletion).await?;
    Ok(())
}

/// Handles request 21: returns the settings of all topics.
pub(crate) fn get_all_topics(context: &GroupContext) -> HandlerResult {
    let version = context.data_version();
    json(&topic_table(&context.state.topics.all(), version))
}

/// Handles request 351: returns the settings of a topic.
pub(crate) fn get_topic(context: &GroupContext, command: &Command) -> HandlerResult {
    let name = TopicHeader::decode(command)?.topic;
    let topic = context.state.topics.get(&name).ok_or_else(|| {
        Refusal::new(response::TOPIC_NOT_EXIST, format!("No topic in this broker. topic: {name}"))
    })?;
    json(&topic_config(&topic))
}

/// Handles request 200: creates a consumer group or changes its settings.
pub(crate) async fn put_group(context: &GroupContext, command: &Command) -> HandlerResult {
    let config: SubscriptionGroupConfig =
        fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("group settings: {error}")))?;
    put_groups(context, &[config]).await
}

/// Handles request 225: creates consumer groups or changes their settings. Invalid ones are skipped.
pub(crate) async fn put_group_list(context: &GroupContext, command: &Command) -> HandlerResult {
    let list: SubscriptionGroupList =
        fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("group settings: {error}")))?;
    put_groups(context, &list.group_config_list).await
}

/// Creates or updates each subscription group, continuing after any that is refused.
async fn put_groups(context: &GroupContext, configs: &[SubscriptionGroupConfig]) -> HandlerResult {
    let queues_max = context.process.limits.group.queues_per_topic;
    let mut refusals = Vec::new();
    for config in configs {
        let before = context.state.groups.get(&config.group_name);
        let put = match group_from(config, before.as_deref(), queues_max) {
            Ok(group) => {
                tracing::info!(group = group.name, "creating or changing a subscription group");
                context.broker.config_manager.put_group(group).await.map_err(Refusal::from)
            }
            Err(refusal) => Err(refusal),
        };
        refusals.extend(put.err());
    }
    reply_to_list(configs.len(), refusals)
}

/// Builds the consumer group that `config` describes. `before` is the existing group, if any. Attribute names in `config` start
/// with `+` (set) or `-` (remove).
fn group_from(
    config: &SubscriptionGroupConfig,
    before: Option<&SubscriptionGroup>,
    queues_max: u32,
) -> Result<SubscriptionGroup, Refusal> {
    let name = &config.group_name;
    if before.is_none() {
        check_group_name(name)?;
    }
    let negative = |field: &str| Refusal::invalid_parameter(format!("{field} of group[{name}] is below 0"));
    let before = before.map(|group| &group.attributes);
    let retry_queues = u32::try_from(config.retry_queue_nums).map_err(|_| negative("retryQueueNums"))?;
    if retry_queues > queues_max {
        let remark = format!("retryQueueNums of group[{name}] is {retry_queues}, at most {queues_max}");
        return Err(Refusal::invalid_parameter(remark));
    }
    Ok(SubscriptionGroup {
        name: name.clone(),
        consume_enable: config.consume_enable,
        consume_from_min_enable: config.consume_from_min_enable,
        consume_broadcast_enable: config.consume_broadcast_enable,
        retry_queues,
        retry_max_times: config.retry_max_times,
        broker_id: u64::try_from(config.broker_id).map_err(|_| negative("brokerId"))?,
        which_broker_when_consume_slowly: u64::try_from(config.which_broker_when_consume_slowly)
            .map_err(|_| negative("whichBrokerWhenConsumeSlowly"))?,
        notify_consumer_ids_changed: config.notify_consumer_ids_changed_enable,
        consume_message_orderly: config.consume_message_orderly,
        group_sys_flag: config.group_sys_flag,
        consume_timeout_minutes: config.consume_timeout_minute,
        attributes: attributes::apply_changes(attributes::GROUP_ATTRIBUTES, before, &config.attributes)?,
        retry_policy: retry_policy_from_wire(&config.group_retry_policy),
        subscriptions: config.subscription_data_set.iter().map(subscription_from_wire).collect(),
    })
}

/// RocketMQ's name for a retry policy with growing delays.
const EXPONENTIAL: &str = "EXPONENTIAL";

fn retry_policy_from_wire(policy: &GroupRetryPolicy) -> RetryPolicy {
    let exponential = policy.exponential_retry_policy.as_ref();
    RetryPolicy {
        is_exponential: policy.kind == EXPONENTIAL,
        exponential: exponential.map(|policy| (policy.initial, policy.max, policy.multiplier)),
        customized: policy.customized_retry_policy.as_ref().map(|policy| policy.next.clone()),
    }
}

fn retry_policy_to_wire(policy: &RetryPolicy) -> GroupRetryPolicy {
    let kind = if policy.is_exponential { EXPONENTIAL.to_owned() } else { GroupRetryPolicy::default().kind };
    GroupRetryPolicy {
        kind,
        exponential_retry_policy: policy
            .exponential
            .map(|(initial, max, multiplier)| ExponentialRetryPolicy { initial, max, multiplier }),
        customized_retry_policy: policy.customized.clone().map(|next| CustomizedRetryPolicy { next }),
    }
}

fn subscription_from_wire(subscription: &SimpleSubscriptionData) -> GroupSubscription {
    GroupSubscription {
        topic: subscription.topic.clone(),
        expression_type: subscription.expression_type.clone(),
        expression: subscription.expression.clone(),
        version: subscription.version,
    }
}

fn subscription_to_wire(subscription: &GroupSubscription) -> SimpleSubscriptionData {
    SimpleSubscriptionData {
        topic: subscription.topic.clone(),
        expression_type: subscription.expression_type.clone(),
        expression: subscription.expression.clone(),
        version: subscription.version,
    }
}

/// Converts a subscription group from the broker's type to the wire type.
fn group_config(group: &SubscriptionGroup) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig {
        group_name: group.name.clone(),
        consume_enable: group.consume_enable,
        consume_from_min_enable: group.consume_from_min_enable,
        consume_broadcast_enable: group.consume_broadcast_enable,
        consume_message_orderly: group.consume_message_orderly,
        // The three casts below are lossless, because `group_from` converted these values from the same signed types.
        retry_queue_nums: group.retry_queues as i32,
        retry_max_times: group.retry_max_times,
        broker_id: group.broker_id as i64,
        which_broker_when_consume_slowly: group.which_broker_when_consume_slowly as i64,
        notify_consumer_ids_changed_enable: group.notify_consumer_ids_changed,
        group_sys_flag: group.group_sys_flag,
        consume_timeout_minute: group.consume_timeout_minutes,
        attributes: group.attributes.clone(),
        group_retry_policy: retry_policy_to_wire(&group.retry_policy),
        subscription_data_set: group.subscriptions.iter().map(subscription_to_wire).collect(),
    }
}

/// Handles request 201: returns the settings of all consumer groups.
pub(crate) fn get_all_groups(context: &GroupContext) -> HandlerResult {
    let groups = context.state.groups.all();
    json(&SubscriptionGroupWrapper {
        data_version: DataVersion {
            counter: context.state.groups.version() as i64,
            ..context.data_version()
        },
        forbidden_table: BTreeMap::new(),
        subscription_group_table: groups
            .iter()
            .map(|group| (group.name.clone(), group_config(group)))
            .collect(),
    })
}

/// Handles request 352: returns the settings of a consumer group.
pub(crate) fn get_group(context: &GroupContext, command: &Command) -> HandlerResult {
    let name = GroupConfigHeader::decode(command)?.group;
    match context.state.groups.get(&name) {
        Some(group) => json(&group_config(&group)),
        None => {
            let remark = format!("No group in this broker. group: {name}");
            Err(Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark))
        }
    }
}

/// Handles request 207: deletes a consumer group. Also deletes its offsets if the request says so, even those of a group
/// that was deleted before.
pub(crate) async fn delete_group(context: &GroupContext, command: &Command) -> HandlerResult {
    let header = DeleteGroupHeader::decode(command)?;
    delete_named_group(context, &header.group_name, header.clean_offset || header.remove_offset).await
}

pub(crate) async fn delete_named_group(
    context: &GroupContext,
    name: &str,
    clean_offsets: bool,
) -> HandlerResult {
    let (term, state) = (context.leader_term()?, &context.state);
    // A device's group consists of its offsets, which may all be pending.
    let is_device = context.replica.is_device_group(name);
    let clean_offsets = clean_offsets || is_device;
    if is_device || state.groups.has(name) || clean_offsets && !state.offsets.of_group(name).is_empty() {
        tracing::info!(group = name, clean_offsets, "deleting a subscription group");
        // An offset commit that reached the log after the deletion would recreate the group. Acknowledged commits are in the log
        // already. Wait for those being written, and discard the rest, including any that arrive during the deletion.
        let _commit_pause = context.broker.offsets.pause_proposals().await;
        context.broker.offsets.discard_group(name);
        let outcome = Box::pin(context.broker.retries.delete_group(term, name, clean_offsets)).await;
        context.broker.offsets.discard_group(name);
        outcome?;
    }
    Reply::empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn create_topic_header(topic: &str) -> CreateTopicHeader {
        CreateTopicHeader {
            topic: topic.into(),
            default_topic: None,
            read_queue_nums: 4,
            write_queue_nums: 8,
            perm: 6,
            topic_filter_type: TopicFilterType::MultiTag,
            topic_sys_flag: Some(1),
            order: true,
            attributes: Some("+message.type=NORMAL".into()),
        }
    }

    fn topic_from_header(header: CreateTopicHeader, before: Option<&Topic>) -> Result<Topic, Refusal> {
        topic_from(&topic_config_from(header)?, before)
    }

    #[test]
    fn topic_is_unchanged_by_conversion_to_config_and_back() {
        let topic = topic_from_header(create_topic_header("t"), None).unwrap();
        let config = topic_config(&topic);
        assert_eq!((config.read_queue_nums, config.write_queue_nums, config.perm), (4, 8, 6));
        assert_eq!((config.topic_sys_flag, config.order), (1, true));
        assert_eq!(config.topic_filter_type, TopicFilterType::MultiTag);
        assert_eq!(config.attributes["message.type"], "NORMAL");
        let change =
            CreateTopicHeader { attributes: Some("-message.type".into()), ..create_topic_header("t") };
        assert!(topic_from_header(change.clone(), None).is_err());
        assert!(topic_from_header(change, Some(&topic)).unwrap().attributes.is_empty());
    }

    #[test]
    fn invalid_topics_are_refused() {
        for bad in [
            create_topic_header("a b"),
            create_topic_header("TBW102"),
            CreateTopicHeader { read_queue_nums: 0, ..create_topic_header("t") },
            CreateTopicHeader { write_queue_nums: -1, ..create_topic_header("t") },
            CreateTopicHeader { perm: 16, ..create_topic_header("t") },
        ] {
            let refusal = topic_from_header(bad.clone(), None).unwrap_err();
            assert_eq!(refusal.code, response::INVALID_PARAMETER, "{bad:?}");
        }
    }

    #[test]
    fn group_is_unchanged_by_conversion_to_config_and_back() {
        let config = SubscriptionGroupConfig {
            group_name: "g".into(),
            consume_enable: false,
            retry_queue_nums: 3,
            retry_max_times: -1,
            group_sys_flag: 2,
            group_retry_policy: GroupRetryPolicy {
                kind: EXPONENTIAL.into(),
                exponential_retry_policy: Some(ExponentialRetryPolicy { initial: 1, max: 9, multiplier: 2 }),
                customized_retry_policy: Some(CustomizedRetryPolicy { next: vec![5, 7] }),
            },
            subscription_data_set: vec![SimpleSubscriptionData {
                topic: "t".into(),
                expression_type: "TAG".into(),
                expression: "a || b".into(),
                version: 3,
            }],
            attributes: [("+priority.factor".to_owned(), "100".to_owned())].into(),
            ..SubscriptionGroupConfig::default()
        };
        let group = group_from(&config, None, 8).unwrap();
        let attributes = [("priority.factor".to_owned(), "100".to_owned())].into();
        assert_eq!(group_config(&group), SubscriptionGroupConfig { attributes, ..config.clone() });
        let unchanged = SubscriptionGroupConfig { attributes: BTreeMap::new(), ..config.clone() };
        assert_eq!(group_from(&unchanged, Some(&group), 8).unwrap(), group, "what is not named stays");
        for bad in [
            SubscriptionGroupConfig { broker_id: -1, ..config.clone() },
            SubscriptionGroupConfig { retry_queue_nums: 9, ..config.clone() },
            SubscriptionGroupConfig { retry_queue_nums: -1, ..config.clone() },
            SubscriptionGroupConfig { group_name: "a b".into(), ..config },
        ] {
            assert_eq!(group_from(&bad, None, 8).unwrap_err().code, response::INVALID_PARAMETER, "{bad:?}");
        }
    }
}
