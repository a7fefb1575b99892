//! Pop consumption: the messages that a consumer group has got and not acknowledged.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::pending::Content;

/// Choose whether a consumer group pulls or pops a topic. The choice applies only to consumers that let the broker assign their queues
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SetRequestMode {
    pub group: String,
    pub topic: String,
    pub mode: RequestMode,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum RequestMode {
    #[default]
    Pull,
    Pop,
}

/// List the messages that a consumer group has popped and not acknowledged, the oldest first
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListInFlight {
    pub group: String,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as attempts. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct InFlightMessage {
    /// The popped topic, or the consumer group's retry topic for it.
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
    pub physical_offset: u64,
    pub id: String,
    pub stored_ms: i64,
    /// The number of deliveries, including the present one.
    pub attempts: u32,
    /// The id of the consumer that has the message; null if it is not connected.
    pub owner: Option<String>,
    pub popped_ms: i64,
    /// The time at which the message is delivered again.
    pub visible_ms: i64,
    /// True if the message has expired or was deleted. The position is then the one in its lite topic or light queue,
    /// and `id`, `physical_offset` and `stored_ms` have no meaning.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_gone: bool,
    /// The lite topic or light queue from which the message was popped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lite_topic: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<Content>,
}

/// Release or acknowledge a popped message without asking its consumer
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndLease {
    pub group: String,
    /// The topic, as the list of messages in flight shows it
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
    pub end: LeaseEnd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LeaseEnd {
    /// The message is delivered again at once, and the present delivery does not count as an attempt.
    #[default]
    Release,
    /// The message counts as consumed.
    Acknowledge,
}

impl InFlightMessage {
    pub fn position(&self) -> String {
        format!("{}/{}/{}", self.broker, self.queue, self.offset)
    }
}
