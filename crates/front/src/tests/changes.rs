//! Gives a broker the topics and consumer groups that a test needs, by the same changes as any front.

use std::collections::BTreeMap;

use raftmq_broker::metadata::{AttributeChanges, GroupChange, PermissionChange, TopicChange};
use raftmq_broker::state::{SubscriptionGroup, Topic};
use raftmq_broker::{Broker, Error};

use crate::network::client_connection::ClientConnection;

fn replacing(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> AttributeChanges {
    let mut changes = AttributeChanges::default();
    before.keys().filter(|name| !after.contains_key(*name)).for_each(|name| changes.remove(name));
    after.iter().for_each(|(name, value)| changes.set(name, value));
    changes
}

/// Creates or replaces a topic.
pub(super) async fn store_topic(broker: &Broker<ClientConnection>, topic: Topic) -> Result<(), Error> {
    let before = broker.replica().state().topics.get(&topic.name).map(|old| old.attributes.clone());
    let change = TopicChange {
        attributes: replacing(&before.unwrap_or_default(), &topic.attributes),
        name: topic.name,
        read_queues: Some(topic.read_queues.cast_signed()),
        write_queues: Some(topic.write_queues.cast_signed()),
        permission: Some(PermissionChange::All(topic.perm.cast_signed())),
        sys_flag: Some(topic.sys_flag),
        is_ordered: Some(topic.order),
        filter_type: Some(topic.filter_type),
        is_coordinated: false,
    };
    broker.topics().change_topic(&change).await
}

/// Creates or replaces a consumer group.
pub(super) async fn store_group(
    broker: &Broker<ClientConnection>,
    group: SubscriptionGroup,
) -> Result<(), Error> {
    let before = broker.replica().state().groups.get(&group.name).map(|old| old.attributes.clone());
    let change = GroupChange {
        attributes: replacing(&before.unwrap_or_default(), &group.attributes),
        name: group.name,
        consume_enable: Some(group.consume_enable),
        consume_from_min_enable: Some(group.consume_from_min_enable),
        consume_broadcast_enable: Some(group.consume_broadcast_enable),
        retry_queues: Some(group.retry_queues.cast_signed()),
        retry_max_times: Some(group.retry_max_times),
        broker_id: Some(group.broker_id.cast_signed()),
        which_broker_when_consume_slowly: Some(group.which_broker_when_consume_slowly.cast_signed()),
        notify_consumer_ids_changed: Some(group.notify_consumer_ids_changed),
        consume_message_orderly: Some(group.consume_message_orderly),
        group_sys_flag: Some(group.group_sys_flag),
        consume_timeout_minutes: Some(group.consume_timeout_minutes),
        retry_policy: Some(group.retry_policy),
        subscriptions: Some(group.subscriptions),
        ..GroupChange::default()
    };
    broker.consumer_groups().change_group(&change).await
}
