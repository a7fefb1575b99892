//! Bodies about pop consumption and about queues that the broker assigns.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use super::{MessageModel, MessageQueue};

/// Body of request 401: sets whether a consumer group reads a topic in pull mode or in pop mode.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageRequestMode {
    pub consumer_group: String,
    /// `PULL` or `POP`.
    pub mode: String,
    pub pop_share_queue_num: i32,
    pub topic: String,
}

/// Answer to request 402: the request modes by topic and group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageRequestModes {
    pub message_request_mode_map: BTreeMap<String, BTreeMap<String, MessageRequestMode>>,
}

/// Body of request 400: asks for a consumer's queues of a topic, on all brokers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AssignmentQuery {
    pub client_id: String,
    pub consumer_group: String,
    pub message_model: MessageModel,
    pub strategy_name: String,
    pub topic: String,
}

/// Answer to request 400.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Assignments {
    /// With `None`, the consumer keeps its queues and asks again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message_queue_assignments: Option<Vec<Assignment>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Assignment {
    /// The queue id -1 stands for all queues of a broker.
    pub message_queue: MessageQueue,
    /// `PULL` or `POP`.
    pub mode: String,
}

/// Body of request 200151.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchAckRequest {
    pub acks: Vec<BatchAck>,
}

/// Acknowledges messages that one pop has got from one queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BatchAck {
    #[serde(rename = "c", alias = "consumerGroup")]
    pub consumer_group: String,
    #[serde(rename = "t", alias = "topic")]
    pub topic: String,
    /// `0`, unless the queue belongs to the group's retry topic for `topic`.
    #[serde(rename = "r", alias = "retry")]
    pub retry: String,
    #[serde(rename = "so", alias = "startOffset")]
    pub start_offset: i64,
    #[serde(rename = "q", alias = "queueId")]
    pub queue_id: i32,
    #[serde(rename = "pt", alias = "popTime")]
    pub pop_time: i64,
    /// Bytes in base64, with one bit for each offset from `start_offset` on. The lowest bit comes first.
    #[serde(rename = "b", alias = "bitSet")]
    pub bits: String,
}

impl BatchAck {
    /// Returns the acknowledged offsets; `None` if the start or the bits are invalid.
    pub fn offsets(&self) -> Option<impl Iterator<Item = u64> + use<>> {
        let (start, bytes) = (u64::try_from(self.start_offset).ok()?, STANDARD.decode(&self.bits).ok()?);
        let of_byte = |(byte, first): (u8, u64)| {
            (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| first + bit)
        };
        Some(bytes.into_iter().zip((start..).step_by(8)).flat_map(of_byte))
    }
}
