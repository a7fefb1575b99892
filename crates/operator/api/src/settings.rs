//! The settings of brokers and nodes.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::text::counted;
use crate::tr;

/// The attribute with a topic's own retention time.
pub const TOPIC_RETENTION: &str = "retention.ms";
/// RocketMQ's attribute for the same in hours.
pub const TOPIC_RESERVE_TIME: &str = "reserve.time";
/// In a preview, this value stands for the removal of an attribute.
pub const REMOVED_ATTRIBUTE: &str = "none";

/// List the settings of the broker groups and of the node to which you connect. The list shows each default, and where each value was set
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListSettings {
    /// Only settings whose key or RocketMQ name contains this text, ignoring case
    #[arg(long)]
    pub search: Option<String>,
    /// Only settings that do not have their default value
    #[arg(long)]
    #[serde(default)]
    pub changed: bool,
    /// Sort by this column of the table, such as origin. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Change a setting of running broker groups
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ChangeSetting {
    /// The key of the setting, such as retention_hours
    pub key: String,
    #[arg(allow_negative_numbers = true)]
    pub value: String,
    /// Only on this broker group. Default: all
    #[arg(long)]
    pub broker: Option<String>,
}

/// Count the messages that would expire if you shortened the retention or turned off expiry_paused
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PreviewSetting {
    pub key: String,
    pub value: String,
    /// Only on this broker group. Default: all
    pub broker: Option<String>,
    /// The topic, if `key` is the topic attribute retention.ms or reserve.time. To preview the removal of the attribute, set `value` to none
    pub topic: Option<String>,
    /// The new value of the topic attribute reserve.time, if you change reserve.time and retention.ms together
    pub reserve_time: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Expiry {
    /// The messages that are beyond the new limits. They are deleted with their segments.
    pub messages: u64,
    /// The number of expiring messages that are deleted at once; null if a broker group of an earlier release cannot tell.
    #[serde(default)]
    pub at_once: Option<u64>,
    /// The part of them that lite topics and light queues lose although their topics are kept for longer; null if a broker group of an
    /// earlier release cannot tell.
    #[serde(default)]
    pub in_children_only: Option<u64>,
    /// The number of deleted topics whose messages could no longer be rescued from the archive, or not all; null if a broker group of an
    /// earlier release cannot tell.
    #[serde(default)]
    pub ended_rescues: Option<u64>,
}

impl Expiry {
    /// Returns what stands in for the summary if a broker group cannot count, as while its archive is away.
    pub fn unknown() -> String {
        tr!("answer-retention-loss-unknown")
    }

    pub fn summary(&self) -> String {
        let mut summary = tr!("answer-retention-loss", messages = counted(self.messages, "message"));
        if let Some(at_once) = self.at_once.filter(|_| self.messages > 0) {
            summary += &tr!("answer-retention-immediate-loss", messages = counted(at_once, "message"));
        }
        if let Some(in_children) = self.in_children_only.filter(|count| *count > 0) {
            summary += &tr!("answer-retention-lite-loss", messages = counted(in_children, "message"));
        }
        if let Some(rescues) = self.ended_rescues.filter(|count| *count > 0) {
            summary +=
                &tr!("answer-retention-rescue-risk", deleted_topics = counted(rescues, "deleted topic"));
        }
        summary
    }

    /// Returns true if an operator has to be told of the effect.
    pub fn is_loss(&self) -> bool {
        self.messages > 0 || self.ended_rescues.is_some_and(|count| count > 0)
    }

    /// Returns true if consumers lose messages that the retention of their topic promises to keep.
    pub fn breaks_topic_retention(&self) -> bool {
        self.in_children_only.is_some_and(|count| count > 0)
    }

    /// Adds up the previews of several broker groups.
    pub fn sum(parts: &[Self]) -> Self {
        Self {
            messages: parts.iter().map(|part| part.messages).sum(),
            at_once: parts.iter().map(|part| part.at_once).sum(),
            in_children_only: parts.iter().map(|part| part.in_children_only).sum(),
            ended_rescues: parts.iter().map(|part| part.ended_rescues).sum(),
        }
    }
}

/// A value of a setting. If broker groups have different values, each value is a separate item.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Setting {
    pub key: String,
    pub value: String,
    pub default: String,
    /// `default`, `flag`, `environment`, a file with its line, or `broker` for a value in the broker group's log.
    pub origin: String,
    /// The broker groups that have this value; empty for a setting of the node, which cannot change while the node runs.
    pub brokers: Vec<String>,
    pub unit: String,
    pub meaning: String,
    pub rocketmq_name: Option<String>,
}
