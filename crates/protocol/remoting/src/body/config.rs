//! Settings of topics and consumer groups, and the body of a broker's registration.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::names;

/// Bits of a topic's permission.
pub mod perm {
    pub const READ: i32 = 4;
    pub const WRITE: i32 = 2;
    /// Automatically created topics may copy this topic's settings.
    pub const INHERIT: i32 = 1;
}

names! {
    /// Whether a message may have one tag or several. Only `SingleTag` is in use.
    TopicFilterType {
        SingleTag = 0 or "SINGLE_TAG",
        MultiTag = 1 or "MULTI_TAG",
    }
}

/// Version of a set of settings. It changes whenever any of them changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataVersion {
    pub counter: i64,
    /// Term of the leader that changed the settings last.
    pub state_version: i64,
    /// Time of the last change in milliseconds since 1970.
    pub timestamp: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfig {
    pub attributes: BTreeMap<String, String>,
    pub order: bool,
    /// The topic's permissions, as a sum of the bits in [`perm`].
    pub perm: i32,
    pub read_queue_nums: i32,
    pub topic_filter_type: TopicFilterType,
    pub topic_name: String,
    pub topic_sys_flag: i32,
    pub write_queue_nums: i32,
}

impl Default for TopicConfig {
    /// Returns Java's defaults: 16 queues, readable and writable.
    fn default() -> Self {
        Self {
            attributes: BTreeMap::new(),
            order: false,
            perm: perm::READ | perm::WRITE,
            read_queue_nums: 16,
            topic_filter_type: TopicFilterType::SingleTag,
            topic_name: String::new(),
            topic_sys_flag: 0,
            write_queue_nums: 16,
        }
    }
}

/// Body of request 18: topics to create or update. Attribute names start with `+` (set) or `-` (remove).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfigList {
    pub topic_config_list: Vec<TopicConfig>,
}

/// The settings of a broker's topics: the answer to request 21, and part of a broker's registration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicConfigSerializeWrapper {
    pub data_version: DataVersion,
    pub topic_config_table: BTreeMap<String, TopicConfig>,
}

/// Body of request 103: a broker's registration. RocketMQ's name servers add the listed topics to those they already know. They
/// ignore `all_topics`, `changed_since` and `deleted_topics`, which are RaftMQ extensions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RegisterBrokerBody {
    pub filter_server_list: Vec<String>,
    pub topic_config_serialize_wrapper: TopicConfigSerializeWrapper,
    /// True if the body lists all of the broker's topics, so that the name server can remove the broker from any other topic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_topics: bool,
    /// If set, the body lists only the topics that are new or changed since the registration with this version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub changed_since: Option<DataVersion>,
    /// Topics that were deleted since `changed_since`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deleted_topics: Vec<String>,
}

/// Delays after which a group's failed messages are delivered again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupRetryPolicy {
    /// `CUSTOMIZED` or `EXPONENTIAL`.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exponential_retry_policy: Option<ExponentialRetryPolicy>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customized_retry_policy: Option<CustomizedRetryPolicy>,
}

impl Default for GroupRetryPolicy {
    fn default() -> Self {
        Self { kind: "CUSTOMIZED".to_owned(), exponential_retry_policy: None, customized_retry_policy: None }
    }
}

/// Delays that grow by a constant factor, in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExponentialRetryPolicy {
    pub initial: i64,
    pub max: i64,
    pub multiplier: i64,
}

impl Default for ExponentialRetryPolicy {
    /// Returns Java's defaults: delays that double from 5 seconds up to two hours.
    fn default() -> Self {
        Self { initial: 5_000, max: 7_200_000, multiplier: 2 }
    }
}

/// An explicit list of retry delays, in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CustomizedRetryPolicy {
    pub next: Vec<i64>,
}

impl Default for CustomizedRetryPolicy {
    /// Returns Java's defaults: the 18 delay levels.
    fn default() -> Self {
        const SECONDS: [i64; 18] =
            [1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200];
        Self { next: SECONDS.map(|seconds| seconds * 1000).to_vec() }
    }
}

/// A subscription that is stored with a group's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SimpleSubscriptionData {
    pub topic: String,
    pub expression_type: String,
    pub expression: String,
    pub version: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupConfig {
    pub group_name: String,
    pub consume_enable: bool,
    pub consume_from_min_enable: bool,
    pub consume_broadcast_enable: bool,
    pub consume_message_orderly: bool,
    pub retry_queue_nums: i32,
    pub retry_max_times: i32,
    pub group_retry_policy: GroupRetryPolicy,
    pub broker_id: i64,
    pub which_broker_when_consume_slowly: i64,
    pub notify_consumer_ids_changed_enable: bool,
    pub group_sys_flag: i32,
    pub consume_timeout_minute: i32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subscription_data_set: Vec<SimpleSubscriptionData>,
    pub attributes: BTreeMap<String, String>,
}

impl Default for SubscriptionGroupConfig {
    /// Returns the defaults of Java's `SubscriptionGroupConfig`.
    fn default() -> Self {
        Self {
            group_name: String::new(),
            consume_enable: true,
            consume_from_min_enable: true,
            consume_broadcast_enable: true,
            consume_message_orderly: false,
            retry_queue_nums: 1,
            retry_max_times: 16,
            group_retry_policy: GroupRetryPolicy::default(),
            broker_id: 0,
            which_broker_when_consume_slowly: 1,
            notify_consumer_ids_changed_enable: true,
            group_sys_flag: 0,
            consume_timeout_minute: 15,
            subscription_data_set: Vec::new(),
            attributes: BTreeMap::new(),
        }
    }
}

/// Body of request 225: settings of several consumer groups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupList {
    pub group_config_list: Vec<SubscriptionGroupConfig>,
}

/// Body of request 5003: consumer groups to delete.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GroupDeletionList {
    pub group_name_list: Vec<String>,
    /// True if the offsets of the consumer groups are deleted too.
    pub clean_offset: bool,
}

/// Body of request 513: the queues that one broker has of a static topic.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StaticTopicMapping {
    /// The number of queues on all brokers.
    pub total_queues: i32,
    /// The places that each of this broker's queues has had, by the id under which clients know the queue.
    pub hosted_queues: BTreeMap<String, Vec<StaticQueuePlace>>,
}

/// The place of a static topic's queue, from some offset on.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StaticQueuePlace {
    /// The name of the broker.
    pub bname: String,
    pub queue_id: i32,
    /// The first offset here, as clients count it.
    pub logic_offset: i64,
    /// The first offset here, as the broker counts it.
    pub start_offset: i64,
}

/// Answer to request 201: the settings of all consumer groups. 5.x clients need `forbidden_table` even if it is empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SubscriptionGroupWrapper {
    pub data_version: DataVersion,
    /// The topics that each consumer group is not allowed to read, by group name.
    pub forbidden_table: BTreeMap<String, BTreeMap<String, i32>>,
    pub subscription_group_table: BTreeMap<String, SubscriptionGroupConfig>,
}
