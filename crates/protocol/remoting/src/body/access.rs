//! Bodies of the requests that manage users and their permissions.

use serde::{Deserialize, Serialize};

/// A user of ACL 2.0: the body of requests 3001 and 3002, and of the answer to 3004.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct UserInfo {
    pub username: String,
    pub password: String,
    /// `Super` or `Normal`.
    pub user_type: String,
    /// `enable` or `disable`.
    pub user_status: String,
}

/// A user's permissions in ACL 2.0: the body of requests 3006 and 3007, and of the answer to 3009.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AclInfo {
    /// `User:NAME`.
    pub subject: String,
    pub policies: Vec<PolicyInfo>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyInfo {
    /// `Custom` or `Default`.
    pub policy_type: String,
    pub entries: Vec<PolicyEntryInfo>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyEntryInfo {
    pub resource: String,
    pub actions: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub source_ips: Vec<String>,
    /// `Allow` or `Deny`.
    pub decision: String,
}

/// The accounts of ACL 1.0: the body of the answer to request 54.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlainAclConfig {
    pub global_white_addrs: Vec<String>,
    pub plain_access_configs: Vec<PlainAccessConfig>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PlainAccessConfig {
    pub access_key: String,
    pub secret_key: String,
    pub white_remote_address: String,
    pub admin: bool,
    pub default_topic_perm: String,
    pub default_group_perm: String,
    pub topic_perms: Vec<String>,
    pub group_perms: Vec<String>,
}
