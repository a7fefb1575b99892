//! Topics and their queues.

use std::collections::BTreeMap;

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::problem::{Problem, ProblemKind};
use crate::settings::TOPIC_RETENTION;
use crate::time::parse_duration;

/// The values of the attribute message.type, in lower case.
pub const MESSAGE_TYPES: [&str; 6] = ["normal", "fifo", "delay", "transaction", "priority", "lite"];
pub const DEFAULT_QUEUES: u32 = 8;
/// The reason why a change of a light queue is refused.
pub const LIGHT_QUEUE_HAS_NO_SETTINGS: &str = "cannot change a light queue, because a light queue has no settings: change the topics that \
         store its messages instead";

/// Returns the consequences of creating a topic that other broker groups already have.
pub fn spread_warning() -> String {
    crate::tr!("answer-create-topic-extends")
}

/// List the topics by name
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListTopics {
    /// Only names that contain this text, ignoring case
    #[arg(long)]
    pub search: Option<String>,
    /// Also list retry, dead-letter and system topics
    #[arg(long)]
    #[serde(default)]
    pub all: bool,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as messages. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Show a topic with its queues and consumer groups
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetTopic {
    pub topic: String,
}

/// Create a topic
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct CreateTopic {
    pub topic: String,
    /// The number of queues on each broker group. Default: 8
    #[arg(long)]
    pub queues: Option<u32>,
    /// The permission decides if clients may read the topic, write to it, or do both. Default: both
    #[arg(long)]
    pub permission: Option<TopicPermission>,
    /// Mark the topic as ordered
    #[arg(long)]
    #[serde(default)]
    pub ordered: bool,
    /// An attribute as NAME=VALUE, such as retention.ms=3600000
    #[arg(long = "attribute", value_name = "NAME=VALUE")]
    #[serde(default)]
    pub attributes: Vec<String>,
    /// Only on this broker group. Default: all
    #[arg(long)]
    pub broker: Option<String>,
}

// The attributes of a topic that have flags and form fields of their own.
#[derive(Clone, Debug, Default, Args)]
pub struct TopicAttributes {
    /// Keep the messages for this time, such as 7d or 1h30m, or `forever`. This sets the attribute retention.ms
    #[arg(long, value_name = "DURATION")]
    pub retention: Option<String>,
    /// The kind of the topic's messages. This sets the attribute message.type
    #[arg(long = "type", value_name = "TYPE", value_parser = MESSAGE_TYPES, ignore_case = true)]
    pub message_type: Option<String>,
}

impl TopicAttributes {
    /// Returns `others` and these attributes, each as NAME=VALUE.
    ///
    /// # Errors
    /// The retention is no duration, or an attribute is given twice.
    pub fn added_to(&self, others: &[String]) -> Result<Vec<String>, Problem> {
        let retention_ms = match self.retention.as_deref() {
            Some("forever") => Some("-1".to_owned()),
            time => time.map(parse_duration).transpose()?.map(|ms| ms.to_string()),
        };
        let message_type = self.message_type.as_deref().map(str::to_uppercase);
        let mut all = others.to_vec();
        for (name, value) in [(TOPIC_RETENTION, retention_ms), ("message.type", message_type)] {
            let Some(value) = value else { continue };
            if others.iter().any(|other| other.split('=').next() == Some(name)) {
                return Err(ProblemKind::Invalid.with(crate::tr!("answer-duplicate-attribute", name)));
            }
            all.push(format!("{name}={value}"));
        }
        Ok(all)
    }
}

/// Change a topic. Values that you leave out do not change
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ChangeTopic {
    pub topic: String,
    /// The number of queues that consumers can read from. The number applies to each broker group
    #[arg(long)]
    pub read_queues: Option<u32>,
    /// The number of queues that producers can send to. The number applies to each broker group
    #[arg(long)]
    pub write_queues: Option<u32>,
    /// The permission decides if clients may read the topic, write to it, or do both
    #[arg(long)]
    pub permission: Option<TopicPermission>,
    /// If this is true, the topic gets RocketMQ's flag for ordered topics. The flag does not make consumers read in order
    #[arg(long, value_name = "true|false")]
    pub ordered: Option<bool>,
    /// An attribute as NAME=VALUE. NAME= removes the attribute
    #[arg(long = "attribute", value_name = "NAME=VALUE")]
    #[serde(default)]
    pub attributes: Vec<String>,
    /// Only on this broker group. Default: all broker groups that have the topic
    #[arg(long)]
    pub broker: Option<String>,
}

/// Delete a topic with its messages and the offsets of its consumer groups
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct DeleteTopic {
    pub topic: String,
    /// Only on this broker group. Default: all
    #[arg(long)]
    pub broker: Option<String>,
    /// For a topic of dead letters: delete only its messages, and keep the empty topic with its attributes
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_settings: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum TopicPermission {
    None,
    Read,
    Write,
    #[default]
    Both,
}

/// A topic on all its broker groups.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TopicSummary {
    pub name: String,
    pub brokers: Vec<String>,
    pub queues: u64,
    /// The messages that are kept.
    pub messages: u64,
    /// The average of the last minute.
    pub stored_per_second: f64,
    /// An estimate of the size of the kept messages, from a sample of them. An earlier release reports null here and below.
    #[serde(default)]
    pub bytes: Option<u64>,
    /// The attribute message.type, or NORMAL if the topic has none.
    #[serde(default)]
    pub message_type: Option<String>,
    /// The shortest retention time of any broker group, or -1 for no limit.
    #[serde(default)]
    pub retention_ms: Option<i64>,
    /// The first 100 consumer groups of each broker group that subscribe to the topic or have offsets in it.
    #[serde(default)]
    pub consumer_groups: Option<Vec<String>>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TopicSample {
    pub time_ms: i64,
    /// The average of the minute before this time.
    pub stored_per_second: f64,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Topic {
    #[serde(flatten)]
    pub summary: TopicSummary,
    pub configs: Vec<TopicConfig>,
    /// Up to 1,024 queues of each broker group.
    pub queue_offsets: Vec<Queue>,
    /// Up to 1,000 consumer groups of each broker group.
    pub groups: Vec<TopicConsumer>,
    /// The rate of the last hour, oldest first.
    #[serde(default)]
    pub history: Vec<TopicSample>,
}

/// The settings of a topic on one broker group.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TopicConfig {
    pub broker: String,
    pub read_queues: u32,
    pub write_queues: u32,
    pub permission: TopicPermission,
    pub ordered: bool,
    pub attributes: BTreeMap<String, String>,
    /// The retention time in force, or -1 for no limit. An earlier release reports null here and below.
    pub retention_ms: Option<i64>,
    /// The messages that only the archive has.
    pub archived_messages: Option<u64>,
    /// True for a light queue. It has no settings, and its messages expire with their own topics.
    #[serde(default)]
    pub is_light_queue: bool,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Queue {
    pub broker: String,
    pub queue: u32,
    /// The offset of the first message.
    pub min_offset: u64,
    /// The offset after the last message.
    pub max_offset: u64,
    pub last_stored_ms: Option<i64>,
}

/// A consumer group that consumes a topic.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct TopicConsumer {
    pub group: String,
    pub lag: u64,
}
