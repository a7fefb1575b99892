//! The actions that concern one message and one consumer group.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::messages::GetMessage;

/// Skip one message for one consumer group, and keep it as a dead letter. You also need the right to read the topic
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SkipMessage {
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
    /// The consumer group. The message must be in flight, or be the next one that the consumer group gets from its queue
    pub group: String,
    /// Only show what would change
    #[serde(default)]
    pub preview: bool,
}

impl SkipMessage {
    pub fn new(group: &str, GetMessage { topic, broker, queue, offset }: GetMessage) -> Self {
        Self { topic, broker, queue, offset, group: group.to_owned(), preview: false }
    }
}

/// Deliver a stored message to one consumer group again. You also need the right to read the topic
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RedeliverMessage {
    pub topic: String,
    pub broker: String,
    pub queue: u32,
    pub offset: u64,
    /// The only consumer group that gets the message
    pub group: String,
    /// Only show what would change
    #[serde(default)]
    pub preview: bool,
}

impl RedeliverMessage {
    pub fn new(group: &str, GetMessage { topic, broker, queue, offset }: GetMessage) -> Self {
        Self { topic, broker, queue, offset, group: group.to_owned(), preview: false }
    }
}
