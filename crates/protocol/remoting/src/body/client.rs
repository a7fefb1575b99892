//! Request and response bodies that describe clients: heartbeats, subscriptions and connections.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::names;

names! {
    /// Start position of a consumer group that has no offsets yet.
    ConsumeFromWhere {
        LastOffset = 0 or "CONSUME_FROM_LAST_OFFSET",
        FirstOffset = 4 or "CONSUME_FROM_FIRST_OFFSET",
        Timestamp = 5 or "CONSUME_FROM_TIMESTAMP",
        MinOffset = 2 or "CONSUME_FROM_MIN_OFFSET",
        MaxOffset = 3 or "CONSUME_FROM_MAX_OFFSET",
        LastOffsetAndFromMinWhenBootFirst = 1 or "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
    }
}

names! {
    /// The way in which a consumer gets its messages.
    ConsumeType {
        Passively = 1 or "CONSUME_PASSIVELY",
        Actively = 0 or "CONSUME_ACTIVELY",
        Pop = 2 or "CONSUME_POP",
    }
}

names! {
    /// The message model: the members of a group share the messages, or each member gets all of them.
    MessageModel {
        Clustering = 1 or "CLUSTERING",
        Broadcasting = 0 or "BROADCASTING",
    }
}

/// A consumer group's subscription to a topic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionData {
    pub class_filter_mode: bool,
    /// Java's string hashes of the tags in `tags_set`.
    pub code_set: Vec<i32>,
    /// `TAG` or `SQL92`.
    pub expression_type: String,
    pub sub_string: String,
    /// A version that grows with each change. Java clients use milliseconds, Go clients nanoseconds.
    pub sub_version: i64,
    pub tags_set: Vec<String>,
    pub topic: String,
}

impl Default for SubscriptionData {
    fn default() -> Self {
        Self {
            class_filter_mode: false,
            code_set: Vec::new(),
            expression_type: "TAG".to_owned(),
            sub_string: String::new(),
            sub_version: 0,
            tags_set: Vec::new(),
            topic: String::new(),
        }
    }
}

/// A producer group in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerData {
    pub group_name: String,
}

/// A consumer group in a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerData {
    pub consume_from_where: ConsumeFromWhere,
    pub consume_type: ConsumeType,
    pub group_name: String,
    pub message_model: MessageModel,
    pub subscription_data_set: Vec<SubscriptionData>,
    pub unit_mode: bool,
}

/// Body of request 34: a client's heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HeartbeatData {
    #[serde(rename = "clientID")]
    pub client_id: String,
    pub consumer_data_set: Vec<ConsumerData>,
    pub heartbeat_fingerprint: i32,
    pub producer_data_set: Vec<ProducerData>,
    /// True if the subscriptions have not changed and are left out.
    pub without_sub: bool,
}

impl HeartbeatData {
    /// Returns true if the heartbeat omits the subscriptions. The `without_sub` flag counts only together with a non-zero
    /// fingerprint, as in `ClientManageProcessor.heartBeat` of RocketMQ 5.4.0.
    pub fn is_without_subscriptions(&self) -> bool {
        self.without_sub && self.heartbeat_fingerprint != 0
    }
}

/// Body of request 46: a subscription that the broker should validate.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CheckClientRequest {
    pub client_id: String,
    pub group: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub subscription_data: SubscriptionData,
}

/// Answer to request 38: the client ids of a consumer group's members.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerIdList {
    pub consumer_id_list: Vec<String>,
}

/// The connection of one client.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Connection {
    /// Address as `ip:port`.
    pub client_addr: String,
    pub client_id: String,
    /// Name of the client's language, see [`crate::command::language`].
    pub language: String,
    pub version: i32,
}

/// Answer to request 203: the connections of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumerConnection {
    pub connection_set: Vec<Connection>,
    pub consume_from_where: ConsumeFromWhere,
    pub consume_type: ConsumeType,
    pub message_model: MessageModel,
    /// Subscriptions by topic.
    pub subscription_table: BTreeMap<String, SubscriptionData>,
}

/// Answer to request 204: the connections of a producer group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerConnection {
    pub connection_set: Vec<Connection>,
}

/// Answer to request 328: all producers, by group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProducerTable {
    pub data: BTreeMap<String, Vec<ProducerInfo>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProducerInfo {
    pub client_id: String,
    /// Name of the client's language, see [`crate::command::language`].
    pub language: String,
    /// Time of the last heartbeat in milliseconds since 1970.
    pub last_update_timestamp: i64,
    /// Address as `/ip:port`.
    #[serde(rename = "remoteIP")]
    pub remote_ip: String,
    pub version: i32,
}

/// Answer to request 300: names of consumer groups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupList {
    pub group_list: Vec<String>,
}

/// Answer to request 345: a group's subscription to a topic, which is `None` if the broker has none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QuerySubscription {
    pub group: String,
    pub topic: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data: Option<SubscriptionData>,
}
