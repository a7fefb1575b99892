//! Conversions between the bodies of the remoting protocol and the broker's types for clients and topics.
//! Members and name servers exchange these bodies too, whichever protocol a client speaks.

use std::sync::Arc;

use raftmq_broker::clients::{
    Client, Connection, ConsumeFromWhere, ConsumeSettings, ConsumeType, ConsumerData, ConsumerGroupInfo,
    MessageModel, Subscription,
};
use raftmq_broker::state::{FilterType, Topic};
use raftmq_remoting::body;

use crate::network::client_connection::ClientConnection;

/// Converts a heartbeat's consumer entry from the wire type to the broker's type.
pub(crate) fn consumer_from(data: &body::ConsumerData) -> ConsumerData {
    ConsumerData {
        group: data.group_name.clone(),
        consume_settings: ConsumeSettings {
            from_where: match data.consume_from_where {
                body::ConsumeFromWhere::LastOffset => ConsumeFromWhere::LastOffset,
                body::ConsumeFromWhere::FirstOffset => ConsumeFromWhere::FirstOffset,
                body::ConsumeFromWhere::Timestamp => ConsumeFromWhere::Timestamp,
                body::ConsumeFromWhere::MinOffset => ConsumeFromWhere::MinOffset,
                body::ConsumeFromWhere::MaxOffset => ConsumeFromWhere::MaxOffset,
                body::ConsumeFromWhere::LastOffsetAndFromMinWhenBootFirst => {
                    ConsumeFromWhere::LastOffsetAndFromMinWhenBootFirst
                }
            },
            kind: match data.consume_type {
                body::ConsumeType::Passively => ConsumeType::Passively,
                body::ConsumeType::Actively => ConsumeType::Actively,
                body::ConsumeType::Pop => ConsumeType::Pop,
            },
            model: match data.message_model {
                body::MessageModel::Clustering => MessageModel::Clustering,
                body::MessageModel::Broadcasting => MessageModel::Broadcasting,
            },
        },
        subscriptions: data.subscription_data_set.iter().map(subscription_from).collect(),
    }
}

/// Converts a subscription from the wire type to the broker's type.
pub(crate) fn subscription_from(data: &body::SubscriptionData) -> Subscription {
    Subscription {
        topic: data.topic.clone(),
        expression: data.sub_string.clone(),
        expression_type: data.expression_type.clone(),
        tags: data.tags_set.clone(),
        codes: data.code_set.clone(),
        is_class_filter: data.class_filter_mode,
        version: data.sub_version,
    }
}

/// Converts a subscription from the broker's type to the wire type.
pub(crate) fn subscription_data(subscription: Subscription) -> body::SubscriptionData {
    body::SubscriptionData {
        topic: subscription.topic,
        sub_string: subscription.expression,
        expression_type: subscription.expression_type,
        tags_set: subscription.tags,
        code_set: subscription.codes,
        class_filter_mode: subscription.is_class_filter,
        sub_version: subscription.version,
    }
}

/// Describes a client as an entry in a response's list of connections.
pub(crate) fn connection_body(client: &Client<ClientConnection>) -> body::Connection {
    body::Connection {
        client_addr: client.connection.address().to_string(),
        client_id: client.id.to_string(),
        language: client.language.to_owned(),
        version: client.version,
    }
}

/// Converts a consumer group's settings and subscriptions to the wire type used in heartbeats.
pub(crate) fn consumer_data(data: ConsumerData) -> body::ConsumerData {
    let (consume_from_where, consume_type, message_model) = consume_settings_bodies(data.consume_settings);
    body::ConsumerData {
        group_name: data.group,
        consume_from_where,
        consume_type,
        message_model,
        subscription_data_set: data.subscriptions.into_iter().map(subscription_data).collect(),
        ..body::ConsumerData::default()
    }
}

/// Builds the response body that lists a consumer group's clients, settings and subscriptions.
pub(crate) fn consumer_connection(group: ConsumerGroupInfo<ClientConnection>) -> body::ConsumerConnection {
    let (consume_from_where, consume_type, message_model) = consume_settings_bodies(group.consume_settings);
    let by_topic = |subscription: Subscription| (subscription.topic.clone(), subscription_data(subscription));
    body::ConsumerConnection {
        connection_set: group.clients.iter().map(connection_body).collect(),
        consume_from_where,
        consume_type,
        message_model,
        subscription_table: group.subscriptions.into_iter().map(by_topic).collect(),
    }
}

/// Converts each of a consumer's settings to its wire type.
fn consume_settings_bodies(
    ConsumeSettings { from_where, kind, model }: ConsumeSettings,
) -> (body::ConsumeFromWhere, body::ConsumeType, body::MessageModel) {
    let from_where = match from_where {
        ConsumeFromWhere::LastOffset => body::ConsumeFromWhere::LastOffset,
        ConsumeFromWhere::FirstOffset => body::ConsumeFromWhere::FirstOffset,
        ConsumeFromWhere::Timestamp => body::ConsumeFromWhere::Timestamp,
        ConsumeFromWhere::MinOffset => body::ConsumeFromWhere::MinOffset,
        ConsumeFromWhere::MaxOffset => body::ConsumeFromWhere::MaxOffset,
        ConsumeFromWhere::LastOffsetAndFromMinWhenBootFirst => {
            body::ConsumeFromWhere::LastOffsetAndFromMinWhenBootFirst
        }
    };
    let kind = match kind {
        ConsumeType::Passively => body::ConsumeType::Passively,
        ConsumeType::Actively => body::ConsumeType::Actively,
        ConsumeType::Pop => body::ConsumeType::Pop,
    };
    let model = match model {
        MessageModel::Clustering => body::MessageModel::Clustering,
        MessageModel::Broadcasting => body::MessageModel::Broadcasting,
    };
    (from_where, kind, model)
}

/// Converts a topic's settings to RocketMQ's wire type.
pub(crate) fn topic_config(topic: &Topic) -> body::TopicConfig {
    body::TopicConfig {
        attributes: topic.attributes.clone(),
        order: topic.order,
        // The conversions are lossless: permissions have four bits, and numbers of queues are far below 2^31.
        perm: topic.perm as i32,
        read_queue_nums: topic.read_queues as i32,
        topic_filter_type: match topic.filter_type {
            FilterType::SingleTag => body::TopicFilterType::SingleTag,
            FilterType::MultiTag => body::TopicFilterType::MultiTag,
        },
        topic_name: topic.name.clone(),
        topic_sys_flag: topic.sys_flag.cast_signed(),
        write_queue_nums: topic.write_queues as i32,
    }
}

/// Converts topics to the body that answers request 21 (`GET_ALL_TOPIC_CONFIG`).
pub(crate) fn topic_table(
    topics: &[Arc<Topic>],
    data_version: body::DataVersion,
) -> body::TopicConfigSerializeWrapper {
    body::TopicConfigSerializeWrapper {
        data_version,
        topic_config_table: topics.iter().map(|topic| (topic.name.clone(), topic_config(topic))).collect(),
    }
}
