//! The body that changes subscriptions to lite topics.

use serde::{Deserialize, Serialize};

/// Body of request 200071.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteSubscriptionRequest {
    pub subscription_set: Vec<LiteSubscriptionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LiteSubscriptionData {
    /// `PARTIAL_ADD`, `PARTIAL_REMOVE`, `COMPLETE_ADD` or `COMPLETE_REMOVE`.
    pub action: String,
    pub client_id: String,
    pub group: String,
    pub topic: String,
    pub lite_topic_set: Vec<String>,
    pub offset_option: Option<OffsetOption>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OffsetOption {
    /// `POLICY`, `OFFSET`, `TAIL_N` or `TIMESTAMP`.
    #[serde(rename = "type")]
    pub kind: String,
    /// A policy is 0 for the group's offset, 1 for the first message, or 2 for the end.
    pub value: i64,
}
