//! Messages that consumers cannot see yet: delayed ones, retries, and those of open transactions.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::messages::{Body, GetMessage};

/// The content of a message in a list of pending messages. It is left out if the caller may not read the message's topic.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Content {
    /// The topic to which the producer has sent the message.
    pub topic: String,
    pub tag: Option<String>,
    /// The first eight keys.
    pub keys: Vec<String>,
    /// Null if the earlier messages on this page were so large that this body was not read.
    pub body: Option<Body>,
    /// The position at which the message waits. Ask for the message at this position to get its timeline.
    pub place: GetMessage,
}

/// List the delayed messages that are not delivered yet, in the order in which they are due
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListDelayed {
    /// Only this topic
    #[arg(long)]
    pub topic: Option<String>,
    /// Only the messages with this key or id
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as topic. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Cancel one delayed message, or all delayed messages of a topic. Cancelling all affects only messages that were sent with
/// a delivery time, not with a delay level
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct CancelDelayed {
    /// The topic. You can also name a topic that was deleted
    pub topic: String,
    /// Only the message with this id, as the list of delayed messages shows it. To cancel a message that was sent with a delay level, you must give its id
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Only on this broker group. Default: all
    #[arg(long)]
    pub broker: Option<String>,
    /// Continue at this position, which the previous response returned
    #[arg(skip)]
    pub after: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Cancelled {
    pub cancelled: u64,
    /// The value of the parameter `after` for the next messages, or null if there are none.
    pub after: Option<String>,
}

impl Cancelled {
    pub fn summary(&self) -> String {
        crate::tr!("answer-cancel-delayed-done", message = crate::text::counted(self.cancelled, "message"))
    }
}

/// List the messages of a consumer group that are waiting for a retry
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListRetries {
    pub group: String,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as retries. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct DelayedMessage {
    pub due_ms: i64,
    /// The topic to which it is delivered.
    pub topic: String,
    pub id: String,
    pub broker: String,
    pub physical_offset: u64,
    pub stored_ms: i64,
    /// The delay level; null if the producer has chosen the time.
    pub level: Option<u32>,
    pub reconsume_times: i32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<Content>,
}

/// List the transactions that are neither committed nor rolled back
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListTransactions {
    /// Only this producer group
    #[arg(long)]
    pub group: Option<String>,
    /// Only the messages with this key or id
    #[arg(long)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as checks. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// End a transaction without asking its producer
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndTransaction {
    pub broker: String,
    /// The transaction's offset in the queue of half messages
    pub offset: u64,
    pub end: TransactionEnd,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum TransactionEnd {
    #[default]
    Commit,
    Rollback,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Transaction {
    pub broker: String,
    pub offset: u64,
    pub id: String,
    pub topic: String,
    pub producer_group: String,
    pub stored_ms: i64,
    /// The number of times that producers were asked for the outcome.
    pub checks: u32,
    /// True if a producer of the producer group is connected and can be asked.
    pub has_producer: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content: Option<Content>,
}
