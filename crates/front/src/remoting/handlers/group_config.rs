//! Translates the requests that read, change and delete consumer groups. The rules for these changes are the broker's.

use std::collections::BTreeMap;

use raftmq_broker::metadata::{AttributeChanges, GroupChange};
use raftmq_broker::retain::deletion::GroupDeletion;
use raftmq_broker::state::{GroupSubscription, RetryPolicy, SubjectKind, SubscriptionGroup};
use raftmq_remoting::body::{
    CustomizedRetryPolicy, DataVersion, ExponentialRetryPolicy, GroupDeletionList, GroupRetryPolicy,
    SimpleSubscriptionData, SubscriptionGroupConfig, SubscriptionGroupList, SubscriptionGroupWrapper,
};
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{DeleteGroupHeader, GroupConfigHeader};
use raftmq_remoting::{Command, fastjson};

use crate::group::group_context::GroupContext;
use crate::remoting::handlers::config_lists::reply_to_list;
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// Handles request 200: creates a consumer group or changes its settings.
pub(crate) async fn put_group(context: &GroupContext, command: &Command) -> HandlerResult {
    let config: SubscriptionGroupConfig = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid consumer group settings: {error}")))?;
    put_groups(context, &[config]).await
}

/// Handles request 225: creates consumer groups or changes their settings. Invalid ones are skipped.
pub(crate) async fn put_group_list(context: &GroupContext, command: &Command) -> HandlerResult {
    let list: SubscriptionGroupList = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid consumer group settings: {error}")))?;
    put_groups(context, &list.group_config_list).await
}

/// Creates or updates each subscription group, continuing after any that is refused.
async fn put_groups(context: &GroupContext, configs: &[SubscriptionGroupConfig]) -> HandlerResult {
    let mut refusals = Vec::new();
    for config in configs {
        let change = change_from(config);
        match context.broker.consumer_groups().change_group_for_tool(&change).await {
            Ok(()) => context.recorder().note_group(&change).await,
            Err(error) => refusals.push(Refusal::from(error)),
        }
    }
    reply_to_list(configs.len(), refusals)
}

/// A request replaces all settings of a consumer group, and keeps only the attributes that it does not name.
fn change_from(config: &SubscriptionGroupConfig) -> GroupChange {
    GroupChange {
        name: config.group_name.clone(),
        consume_enable: Some(config.consume_enable),
        consume_from_min_enable: Some(config.consume_from_min_enable),
        consume_broadcast_enable: Some(config.consume_broadcast_enable),
        retry_queues: Some(config.retry_queue_nums),
        retry_max_times: Some(config.retry_max_times),
        broker_id: Some(config.broker_id),
        which_broker_when_consume_slowly: Some(config.which_broker_when_consume_slowly),
        notify_consumer_ids_changed: Some(config.notify_consumer_ids_changed_enable),
        consume_message_orderly: Some(config.consume_message_orderly),
        group_sys_flag: Some(config.group_sys_flag),
        consume_timeout_minutes: Some(config.consume_timeout_minute),
        attributes: AttributeChanges::from_signed(config.attributes.clone()),
        retry_policy: Some(retry_policy_from_wire(&config.group_retry_policy)),
        subscriptions: Some(config.subscription_data_set.iter().map(subscription_from_wire).collect()),
        ..GroupChange::default()
    }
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
        // The three casts below are lossless, because a `GroupChange` has these values in the same signed types.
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

async fn delete(context: &GroupContext, deletion: GroupDeletion<'_>) -> Result<(), Refusal> {
    let subject = SubjectKind::Group.named(deletion.name);
    context.delete_group(deletion).await?;
    context.recorder().note_deletion(subject).await;
    Ok(())
}

/// Handles request 207: deletes a consumer group. Also deletes its offsets if the request says so, even those of a group
/// that was deleted before.
pub(crate) async fn delete_group(context: &GroupContext, command: &Command) -> HandlerResult {
    let header = DeleteGroupHeader::decode(command)?;
    let with_offsets = header.clean_offset || header.remove_offset;
    delete(context, GroupDeletion { name: &header.group_name, with_offsets }).await?;
    Reply::empty()
}

/// Handles request 5003: deletes consumer groups, continuing after any that is refused.
pub(crate) async fn delete_group_list(context: &GroupContext, command: &Command) -> HandlerResult {
    let list: GroupDeletionList = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid list of consumer groups: {error}")))?;
    let mut refusals = Vec::new();
    for name in &list.group_name_list {
        let deleted = delete(context, GroupDeletion { name, with_offsets: list.clean_offset }).await;
        refusals.extend(deleted.err());
    }
    reply_to_list(list.group_name_list.len(), refusals)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group_from(
        config: &SubscriptionGroupConfig,
        before: Option<&SubscriptionGroup>,
        queues_max: u32,
    ) -> Result<SubscriptionGroup, Refusal> {
        Ok(change_from(config).apply(before, queues_max)?)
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
