//! Users, the caller's own login, and the audit log.

use clap::{Args, ValueEnum};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Show who the caller is
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetSession {}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct Session {
    /// Null if no login is needed.
    pub user: Option<String>,
    pub role: UserRole,
    pub cluster: String,
    pub node: u64,
    pub version: String,
}

/// List the users by name
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListUsers {
    /// Only on this broker group. Default: all
    #[arg(skip)]
    pub broker: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Continue the list at this position. The previous page of the list gives the position
    #[arg(long)]
    pub after: Option<String>,
    /// Sort by this column of the table, such as role. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

/// Show a user with its rules and limits
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetUser {
    pub name: String,
    /// Only on this broker group. Default: all
    #[arg(skip)]
    pub broker: Option<String>,
}

/// Create or change a user. Values that you leave out do not change
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PutUser {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// True to create the user, and false to change an existing one
    pub create: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<UserRole>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enabled: Option<bool>,
    /// Rules that allow actions, such as `Topic:orders=Pub,Sub`. Each rule replaces the user's earlier permissions for the same resource
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<String>,
    /// Rules that deny actions, in the same form as `allow`. An earlier denial stays until you allow the denied action with `allow`, or name the resource in `revoke`
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub deny: Vec<String>,
    /// The resources whose permissions and denials are removed
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoke: Vec<String>,
    /// 0 means no limit
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_second: Option<u64>,
    /// 0 means no limit
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_second: Option<u64>,
    /// Make the change even if it demotes or disables the last enabled super user
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Only on this broker group. Default: all
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broker: Option<String>,
}

/// Store the accounts and the trusted addresses of RocketMQ's plain_acl.yml
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportUsers {
    /// The text of the file
    pub plain_acl: String,
    /// Only on this broker group. Default: all
    pub broker: Option<String>,
}

impl ImportUsers {
    /// Names the addresses and the users for the audit log. It reads the whole file, so the effect does not.
    pub fn summary(&self) -> String {
        let acl = raftmq_access::read_acl_file(&self.plain_acl).0.unwrap_or_default();
        let addresses = acl.trusted_addresses.map(|all| Vec::from_iter(all.iter().map(ToString::to_string)));
        let names: Vec<_> = acl.accounts.iter().map(|account| account.access_key.as_str()).collect();
        format!("trusted addresses {addresses:?}, users {}", names.join(" "))
    }
}

/// Copy the users and the trusted addresses of one broker group to all other broker groups
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CopyUsers {
    /// The broker group whose users are copied
    pub from: String,
    /// Only on this broker group. Default: all
    pub broker: Option<String>,
}

/// Show the users and the trusted addresses of one broker group
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBrokerUsers {
    pub broker: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct BrokerUsers {
    pub users: Vec<User>,
    /// The addresses whose requests are not checked.
    pub trusted_addresses: Vec<String>,
}

/// Delete a user, and close its connections
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct DeleteUser {
    pub name: String,
    /// Delete the user even if it is the last enabled super user
    #[arg(long)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Only on this broker group. Default: all
    #[arg(skip)]
    pub broker: Option<String>,
}

/// A user's role in the HTTP API and the web UI.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema, ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum UserRole {
    /// No access to the HTTP API and the web UI
    #[default]
    None,
    /// Read the cluster's state and its metrics
    View,
    /// Also change settings, transfer leadership and end transactions
    Operate,
    /// Do everything, on all ports
    Own,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct User {
    pub name: String,
    pub role: UserRole,
    pub is_enabled: bool,
    /// Rules such as `allow Topic:orders=Pub,Sub`.
    pub rules: Vec<String>,
    /// The addresses from which the user needs no signature.
    pub trusted_addresses: Vec<String>,
    /// 0 means no limit.
    pub requests_per_second: u64,
    /// 0 means no limit.
    pub bytes_per_second: u64,
    pub brokers: Vec<String>,
}

/// List the latest changes and denied requests of all nodes, the newest first
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct ListAudit {
    /// Only entries whose user, request or outcome contains this text, ignoring case
    #[arg(long)]
    pub search: Option<String>,
    /// List at most this many items
    #[arg(long)]
    pub limit: Option<u32>,
    /// Sort by this column of the table, such as user. Put - before the name to sort in descending order
    #[arg(long, value_name = "COLUMN", allow_hyphen_values = true)]
    pub sort: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct AuditEntry {
    pub time_ms: i64,
    pub node: u64,
    pub user: String,
    pub address: String,
    pub request: String,
    /// `done`, `failed` or `denied`.
    pub outcome: String,
    pub reason: String,
}
