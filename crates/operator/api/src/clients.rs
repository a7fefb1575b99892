//! The connected producers and consumers.

use clap::Args;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// List the connected producers and consumers by client id
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListClients {
    /// Only clients whose id, address, producer group or consumer group contains this text, ignoring case
    #[arg(long)]
    pub search: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as version. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// A client as a member of one producer group or consumer group.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Client {
    pub id: String,
    pub role: ClientRole,
    /// The producer group or the consumer group.
    pub group: String,
    pub address: String,
    pub language: String,
    /// The version of RocketMQ that the client claims.
    pub version: String,
    pub brokers: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientRole {
    #[default]
    Producer,
    PushConsumer,
    PullConsumer,
}
