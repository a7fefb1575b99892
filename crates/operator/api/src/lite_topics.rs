//! Lite topics and light queues.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// List the lite topics of a parent topic. If you name no topic, list the light queues
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListLiteTopics {
    /// The topic whose lite topics you want to list. Without a topic, the list shows the light queues (%LMQ%...) instead
    pub topic: Option<String>,
    /// Only the lite topic or light queue with exactly this name
    #[arg(long)]
    pub name: Option<String>,
    /// Show the offset and the lag of this consumer group, and list only subscribers from this consumer group
    #[arg(long)]
    pub group: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as lag. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// A lite topic or a light queue on one broker group.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct LiteTopic {
    pub name: String,
    pub broker: String,
    /// The position in the broker group's list. A later lite topic may get the same number.
    pub number: u32,
    pub min_offset: u64,
    pub max_offset: u64,
    pub last_stored_ms: Option<i64>,
    pub subscriber_count: u64,
    /// The first 10 subscribers, as GROUP/CLIENT.
    pub subscribers: Vec<String>,
    /// The offset of the consumer group; null before it has begun.
    pub committed: Option<u64>,
    /// Null if no consumer group is given, or if the consumer group has neither read this lite topic nor subscribed to it.
    pub lag: Option<u64>,
}
