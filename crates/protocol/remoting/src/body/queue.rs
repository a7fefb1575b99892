//! Bodies about message queues: locks, and statistics in maps with queues as keys.
//!
//! Java writes such a map with whole objects as keys, `{{"brokerName":"b","queueId":0,"topic":"T"}:1}`, and 5.x clients cannot
//! read any other form. These bodies therefore have their own `to_json`.

use std::collections::BTreeMap;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use crate::body::SubscriptionData;
use crate::fastjson::{self, BodyError};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageQueue {
    pub broker_name: String,
    pub queue_id: i32,
    pub topic: String,
}

pub type QueueMap<V> = BTreeMap<MessageQueue, V>;

/// Body of requests 41 and 42: queues that a client locks or unlocks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LockBatchRequest {
    pub client_id: String,
    pub consumer_group: String,
    pub mq_set: Vec<MessageQueue>,
    pub only_this_broker: bool,
}

/// Answer to request 41: the queues whose locks the client now holds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LockBatchResponse {
    #[serde(rename = "lockOKMQSet")]
    pub lock_ok_mq_set: Vec<MessageQueue>,
}

/// State of one queue in a [`TopicStatsTable`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicOffset {
    /// Store time of the last message in milliseconds since 1970, or 0 for an empty queue.
    pub last_update_timestamp: i64,
    pub max_offset: i64,
    pub min_offset: i64,
}

/// Answer to request 202: the offsets of a topic's queues.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopicStatsTable {
    #[serde(deserialize_with = "read_map")]
    pub offset_table: QueueMap<TopicOffset>,
    /// Messages per second.
    pub topic_put_tps: f64,
}

impl TopicStatsTable {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"offsetTable\":".to_vec();
        write_map(&mut out, &self.offset_table)?;
        out.extend_from_slice(b",\"topicPutTps\":");
        serde_json::to_writer(&mut out, &self.topic_put_tps)?;
        out.push(b'}');
        Ok(out)
    }
}

/// A consumer group's progress in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OffsetWrapper {
    pub broker_offset: i64,
    pub consumer_offset: i64,
    pub pull_offset: i64,
    /// Store time of the last consumed message, in milliseconds since 1970.
    pub last_timestamp: i64,
}

/// Answer to request 208: a consumer group's progress.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeStats {
    /// Messages per second.
    pub consume_tps: f64,
    #[serde(deserialize_with = "read_map")]
    pub offset_table: QueueMap<OffsetWrapper>,
}

impl ConsumeStats {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"consumeTps\":".to_vec();
        serde_json::to_writer(&mut out, &self.consume_tps)?;
        out.extend_from_slice(b",\"offsetTable\":");
        write_map(&mut out, &self.offset_table)?;
        out.push(b'}');
        Ok(out)
    }
}

/// Answer to request 317: the progress of every group.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConsumeStatsList {
    /// Address as `ip:port`.
    pub broker_addr: String,
    /// Each consumer group's name and its progress in each of its topics.
    pub groups: Vec<(String, Vec<ConsumeStats>)>,
    /// Number of messages that are not consumed yet, over all groups.
    pub total_diff: i64,
}

impl ConsumeStatsList {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"brokerAddr\":".to_vec();
        serde_json::to_writer(&mut out, &self.broker_addr)?;
        out.extend_from_slice(b",\"consumeStatsList\":[");
        for (index, (group, topics)) in self.groups.iter().enumerate() {
            out.extend_from_slice(if index > 0 { b",{" } else { b"{" });
            serde_json::to_writer(&mut out, group)?;
            out.extend_from_slice(b":[");
            for (index, stats) in topics.iter().enumerate() {
                if index > 0 {
                    out.push(b',');
                }
                out.extend_from_slice(&stats.to_json()?);
            }
            out.extend_from_slice(b"]}");
        }
        out.extend_from_slice(b"],\"totalDiff\":");
        serde_json::to_writer(&mut out, &self.total_diff)?;
        // `totalInflightDiff` counts messages that consumers have fetched but not consumed. The broker does not track it and
        // reports 0.
        out.extend_from_slice(b",\"totalInflightDiff\":0}");
        Ok(out)
    }
}

/// Offsets by queue. Used for offset resets (the body of request 220 and the answer to 222), and for the file in which broadcast
/// consumers store their offsets.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OffsetTable {
    #[serde(deserialize_with = "read_map")]
    pub offset_table: QueueMap<i64>,
}

impl OffsetTable {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"offsetTable\":".to_vec();
        write_map(&mut out, &self.offset_table)?;
        out.push(b'}');
        Ok(out)
    }
}

/// A consumer's answer to request 221: its offsets.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClientStatus {
    #[serde(deserialize_with = "read_map")]
    pub message_queue_table: QueueMap<i64>,
}

impl ClientStatus {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"messageQueueTable\":".to_vec();
        write_map(&mut out, &self.message_queue_table)?;
        out.push(b'}');
        Ok(out)
    }
}

/// Answer to request 223: the offsets of each member of a consumer group, by client id.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConsumerStatus {
    pub consumer_table: BTreeMap<String, QueueMap<i64>>,
}

impl ConsumerStatus {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"consumerTable\":{".to_vec();
        for (index, (client, queues)) in self.consumer_table.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            serde_json::to_writer(&mut out, client)?;
            out.push(b':');
            write_map(&mut out, queues)?;
        }
        // The Java class also has the field `messageQueueTable`, but only clients fill it, so it is left empty.
        out.extend_from_slice(b"},\"messageQueueTable\":{}}");
        Ok(out)
    }
}

/// A consumer group's time lag in one queue. Timestamps are in milliseconds since 1970, and the delay is in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueTimeSpan {
    /// Store time of the last consumed message.
    pub consume_time_stamp: i64,
    /// How long the oldest unconsumed message has been waiting.
    pub delay_time: i64,
    /// Store time of the last message in the queue.
    pub max_time_stamp: i64,
    pub message_queue: MessageQueue,
    /// Store time of the first message in the queue.
    pub min_time_stamp: i64,
}

/// Answer to request 303: a consumer group's time lag in each queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeTimeSpan {
    pub consume_time_span_set: Vec<QueueTimeSpan>,
}

/// Answer to request 321: entries of a ConsumeQueue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueryConsumeQueueResponse {
    /// Description of the filter that the broker uses for the given group, or a note that the group has no members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter_data: Option<String>,
    pub max_queue_index: i64,
    pub min_queue_index: i64,
    pub queue_data: Vec<ConsumeQueueData>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subscription_data: Option<SubscriptionData>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeQueueData {
    /// Whether the message matches the consumer group's filter. Applies only to filters other than tag lists.
    pub eval: bool,
    pub physic_offset: i64,
    /// Size of the record in bytes.
    pub physic_size: i32,
    /// Java's string hash of the message's tags.
    pub tags_code: i64,
}

/// Writes a map with its keys as objects, which is not valid JSON.
pub(super) fn write_map<V: Serialize>(out: &mut Vec<u8>, map: &QueueMap<V>) -> Result<(), BodyError> {
    out.push(b'{');
    for (index, (queue, value)) in map.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        serde_json::to_writer(&mut *out, queue)?;
        out.push(b':');
        serde_json::to_writer(&mut *out, value)?;
    }
    out.push(b'}');
    Ok(())
}

/// Reads a map keyed by queue. [`crate::fastjson`] has already turned each key object into a string of JSON.
pub(super) fn read_map<'de, D: Deserializer<'de>, V: Deserialize<'de>>(
    deserializer: D,
) -> Result<QueueMap<V>, D::Error> {
    let by_text = BTreeMap::<String, V>::deserialize(deserializer)?;
    let entries = by_text.into_iter().map(|(text, value)| {
        let queue =
            fastjson::parse(text.as_bytes()).map_err(|e| D::Error::custom(format!("queue {text:?}: {e}")))?;
        Ok((queue, value))
    });
    entries.collect()
}
