//! Lite topics and light queues.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// List the lite topics of a parent, or the light queues
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListLiteTopics {
    /// The parent. Without it, the light queues are listed
    pub topic: Option<String>,
    /// Only the one with exactly this name
    #[arg(long)]
    pub name: Option<String>,
    /// Show the offset and the lag of this consumer group, and only its subscribers
    #[arg(long)]
    pub group: Option<String>,
    /// The largest number of items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue after this position, which the previous page has named
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as lag; a leading - puts the largest first
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// A lite topic or a light queue on one broker.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LiteTopic {
    pub name: String,
    pub broker: String,
    /// The place in the broker's list. A later lite topic may get it again.
    pub number: u32,
    pub min_offset: u64,
    pub max_offset: u64,
    pub last_stored_ms: Option<i64>,
    pub subscriber_count: u64,
    /// The first 10 subscribers, as GROUP/CLIENT.
    pub subscribers: Vec<String>,
    /// The offset of the consumer group; null before it has begun.
    pub committed: Option<u64>,
    /// Null without a consumer group, or if that has neither begun this one nor subscribes to it.
    pub lag: Option<u64>,
}
