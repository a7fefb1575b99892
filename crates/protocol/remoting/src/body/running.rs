//! Diagnostics that a consumer returns to operators: the answers to requests 307 (running info) and 309 (consume directly).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::queue::{read_map, write_map};
use super::{ConsumeFromWhere, MessageModel, QueueMap, SubscriptionData};
use crate::fastjson::BodyError;

/// Answer to request 307: state and statistics of a consumer.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConsumerRunningInfo {
    /// The consumer's settings, plus details about the client under keys that start with `PROP_`.
    pub properties: BTreeMap<String, String>,
    pub subscription_set: Vec<SubscriptionData>,
    pub mq_table: QueueMap<ProcessQueueInfo>,
    /// Statistics by topic.
    pub status_table: BTreeMap<String, ConsumeStatus>,
}

impl ConsumerRunningInfo {
    /// Returns the body in the form that Java clients read.
    pub fn to_json(&self) -> Result<Vec<u8>, BodyError> {
        self.to_json_with(None)
    }

    /// Like [`to_json`](Self::to_json), with the stack traces of the consumer's threads.
    pub fn to_json_with(&self, stack_traces: Option<&str>) -> Result<Vec<u8>, BodyError> {
        let mut out = b"{\"mqTable\":".to_vec();
        write_map(&mut out, &self.mq_table)?;
        out.extend_from_slice(b",\"properties\":");
        serde_json::to_writer(&mut out, &self.properties)?;
        out.extend_from_slice(b",\"statusTable\":");
        serde_json::to_writer(&mut out, &self.status_table)?;
        out.extend_from_slice(b",\"subscriptionSet\":");
        serde_json::to_writer(&mut out, &self.subscription_set)?;
        if let Some(stack_traces) = stack_traces {
            out.extend_from_slice(b",\"jstack\":");
            serde_json::to_writer(&mut out, stack_traces)?;
        }
        out.push(b'}');
        Ok(out)
    }
}

/// The part of an answer to request 307 that contains the consumer's subscriptions.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunningSubscriptions {
    pub subscription_set: Vec<SubscriptionData>,
}

/// The part of an answer to request 307 that contains the consumer's settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
pub struct RunningProperties {
    pub properties: RunningSettings,
}

/// The part of an answer to request 307 that a heartbeat contains too.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunningConsumer {
    pub properties: DeclaredSettings,
    pub subscription_set: Vec<SubscriptionData>,
}

/// The settings of a Java consumer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeclaredSettings {
    pub message_model: Option<MessageModel>,
    pub consume_from_where: Option<ConsumeFromWhere>,
    #[serde(flatten)]
    pub running: RunningSettings,
}

/// The settings of a consumer that the broker needs. Java reports each as a text.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunningSettings {
    /// Only a push consumer has it, and -1 stands for the default.
    pub max_reconsume_times: Option<String>,
    /// Only a lite pull consumer has it.
    pub auto_commit: Option<String>,
    #[serde(rename = "PROP_CONSUMER_START_TIMESTAMP")]
    pub started_ms: Option<String>,
}

impl RunningSettings {
    pub fn start_time_ms(&self) -> Option<i64> {
        self.started_ms.as_ref()?.parse().ok()
    }

    /// Returns true if the application of a lite pull consumer decides which offsets are saved.
    pub fn commits_by_hand(&self) -> bool {
        self.auto_commit.as_deref() == Some("false")
    }
}

/// The part of an answer to request 307 that contains the consumer's queues and settings.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RunningQueues {
    pub properties: RunningSettings,
    #[serde(deserialize_with = "read_map")]
    pub mq_table: QueueMap<ProcessQueueInfo>,
}

/// State of a queue that is assigned to a consumer. All times are in milliseconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProcessQueueInfo {
    pub commit_offset: i64,
    pub cached_msg_min_offset: i64,
    pub cached_msg_max_offset: i64,
    pub cached_msg_count: i32,
    pub cached_msg_size_in_mi_b: i32,
    pub locked: bool,
    pub last_lock_timestamp: i64,
    /// True if the consumer has released the queue. The misspelling comes from RocketMQ's Java class.
    pub droped: bool,
    pub last_pull_timestamp: i64,
    pub last_consume_timestamp: i64,
}

/// A consumer's statistics for a topic. Rates are in messages per second.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumeStatus {
    #[serde(rename = "pullTPS")]
    pub pull_tps: f64,
    /// Average time that the listener needs for a batch, in milliseconds.
    #[serde(rename = "consumeRT")]
    pub consume_rt: f64,
    #[serde(rename = "consumeOKTPS")]
    pub consume_ok_tps: f64,
    #[serde(rename = "consumeFailedTPS")]
    pub consume_failed_tps: f64,
    #[serde(rename = "consumeFailedMsgs")]
    pub consume_failed_msgs: i64,
}

/// Answer to request 309: the result of passing one message directly to the consumer's message listener.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ConsumeMessageDirectlyResult {
    pub order: bool,
    pub auto_commit: bool,
    /// `CR_SUCCESS`, `CR_LATER` or `CR_THROW_EXCEPTION`.
    pub consume_result: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remark: Option<String>,
    /// Time that the listener needed, in milliseconds.
    pub spent_time_mills: i64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::MessageQueue;

    #[test]
    fn queues_are_written_as_objects() {
        let queue = MessageQueue { broker_name: "b".into(), queue_id: 1, topic: "T".into() };
        let info = ConsumerRunningInfo {
            mq_table: [(queue, ProcessQueueInfo { cached_msg_count: 3, ..Default::default() })].into(),
            status_table: [("T".to_owned(), ConsumeStatus { consume_failed_msgs: 2, ..Default::default() })]
                .into(),
            ..Default::default()
        };
        let text = String::from_utf8(info.to_json().unwrap()).unwrap();
        assert!(
            text.starts_with(r#"{"mqTable":{{"brokerName":"b","queueId":1,"topic":"T"}:{"commitOffset":0,"#),
            "{text}"
        );
        assert!(text.contains(r#""cachedMsgCount":3,"cachedMsgSizeInMiB":0,"locked":false"#), "{text}");
        assert!(text.contains(r#""statusTable":{"T":{"pullTPS":0.0,"consumeRT":0.0,"#), "{text}");
        assert!(text.ends_with(r#""subscriptionSet":[]}"#), "{text}");
        let subscription = SubscriptionData { topic: "T".into(), sub_version: 7, ..Default::default() };
        let info = ConsumerRunningInfo { subscription_set: vec![subscription.clone()], ..info };
        let read: RunningSubscriptions = crate::fastjson::parse(&info.to_json().unwrap()).unwrap();
        assert_eq!(read.subscription_set, [subscription]);
        let read: RunningQueues = crate::fastjson::parse(&info.to_json().unwrap()).unwrap();
        assert_eq!(read.mq_table, info.mq_table);
    }
}
