//! Prints messages, one per line: the body, a tab, then id, queue, offset, tag and keys; or JSON.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use raftmq_api::Body;
use raftmq_api::text::{one_line, safe_json};
use raftmq_broker::queue::copies::resent_properties;
use raftmq_client::MessageExt;
use raftmq_message::properties::{self, names, split_keys};
use serde_json::json;

/// Prints messages to standard output.
pub(crate) struct MessagePrinter {
    /// Only messages with this key are printed, if it is set.
    key: Option<String>,
    is_json: bool,
    /// True if lines of text name the topic.
    has_topics: bool,
    /// The number of messages that may still be printed.
    remaining: AtomicU64,
}

impl MessagePrinter {
    pub(crate) fn new(key: Option<String>, is_json: bool, limit: Option<u64>) -> Self {
        Self { key, is_json, has_topics: false, remaining: AtomicU64::new(limit.unwrap_or(u64::MAX)) }
    }

    /// Makes each line name its topic.
    pub(crate) fn with_topics(self) -> Self {
        Self { has_topics: true, ..self }
    }

    pub(super) fn has_reached_limit(&self) -> bool {
        self.remaining.load(Ordering::Relaxed) == 0
    }

    /// Prints a message, unless a key filter is set and the message lacks that key.
    ///
    /// # Errors
    /// Standard output cannot be written, or the program that reads it has ended. The limit ends the output in the same way.
    pub(crate) fn print(&self, message: &MessageExt) -> anyhow::Result<()> {
        if self.key.as_deref().is_some_and(|key| !has_key(message, key)) {
            return Ok(());
        }
        let line = if self.is_json {
            json_line(message)
        } else {
            let topic = if self.has_topics { format!(" topic {}", message.topic) } else { String::new() };
            format!("{}\t{}", one_line(&message.body), one_line(description(message) + &topic))
        };
        io::stdout().lock().write_all((line + "\n").as_bytes()).context("write to standard output")?;
        if self.remaining.fetch_sub(1, Ordering::Relaxed) == 1 {
            Err(io::Error::from(ErrorKind::BrokenPipe).into())
        } else {
            Ok(())
        }
    }
}

fn has_key(message: &MessageExt, key: &str) -> bool {
    message.keys().is_some_and(|keys| keys.split(' ').any(|own| own == key))
}

fn id_of(message: &MessageExt) -> String {
    message.message_id.clone().unwrap_or_else(|| message.offset_message_id())
}

fn description(message: &MessageExt) -> String {
    let MessageExt { broker_name, queue_id, queue_offset, .. } = message;
    let tag = message.tags().map_or(String::new(), |tag| format!(" tag {tag}"));
    let keys = message.keys().map_or(String::new(), |keys| format!(" key {keys}"));
    format!("{} queue {broker_name}/{queue_id} offset {queue_offset}{tag}{keys}", id_of(message))
}

/// Has only the application's properties and the lite topic, so that the line can be sent again as a new message. The
/// field `light_queues` names the light queues that have had the message, and tells a send not to enter them again.
fn json_line(message: &MessageExt) -> String {
    let kept: BTreeMap<_, _> = resent_properties(&message.properties, message.sys_flag).collect();
    let is_of_application = |name: &str| !names::is_reserved(name) || name == names::SHARDING_KEY;
    let light_queues = properties::get(&message.properties, names::MULTI_DISPATCH);
    let mut of_application: BTreeMap<&str, &str> = properties::iter(&message.properties).collect();
    of_application.retain(|name, _| is_of_application(name));
    let Body { body, is_base64, .. } = Body::new(&message.body, usize::MAX);
    let mut line = json!({
        "topic": message.topic, "broker": *message.broker_name, "queue": message.queue_id, "offset": message.queue_offset,
        "id": id_of(message), "stored_ms": message.store_timestamp_ms, "tag": message.tags(),
        "keys": message.keys().into_iter().flat_map(split_keys).collect::<Vec<_>>(), "properties": of_application, "body": body, "is_base64": is_base64,
    });
    if let Some(name) = kept.get(names::LITE_TOPIC) {
        line["lite_topic"] = json!(name);
    }
    if let Some(list) = light_queues {
        line["light_queues"] = json!(list.split(',').collect::<Vec<_>>());
    }
    safe_json(&line.to_string())
}

#[cfg(test)]
mod tests {
    use raftmq_message::RecordParts;
    use raftmq_message::record::sys_flag::{IN_LIGHT_QUEUES, IN_LITE_TOPIC};
    use serde_json::Value;

    use super::*;

    #[test]
    fn json_line_names_the_lite_topic_and_the_light_queues() {
        let list = properties::from_pairs([
            (names::LITE_TOPIC, "chat"),
            (names::MULTI_DISPATCH, "%LMQ%a,%LMQ%b"),
            ("colour", "red"),
        ]);
        for (sys_flag, lite_topic) in
            [(IN_LITE_TOPIC | IN_LIGHT_QUEUES, json!("chat")), (IN_LIGHT_QUEUES, Value::Null)]
        {
            let host = ([127, 0, 0, 1], 1).into();
            let parts = RecordParts {
                topic: "T",
                queue_id: 0,
                flag: 0,
                sys_flag,
                born_timestamp_ms: 1,
                born_host: host,
                store_host: host,
                reconsume_times: 0,
                prepared_transaction_offset: 0,
                body: b"hello",
                properties: &[&list],
            };
            let mut record = Vec::new();
            parts.encode_into(&mut record).unwrap();
            let message = MessageExt::decode_records(&record.into(), "broker-a").unwrap().remove(0);
            let line: Value = serde_json::from_str(&json_line(&message)).unwrap();
            assert_eq!(line["lite_topic"], lite_topic);
            assert_eq!(line["properties"], json!({"colour": "red", "INNER_MULTI_DISPATCH": "%LMQ%a,%LMQ%b"}));
            assert_eq!(line["light_queues"], json!(["%LMQ%a", "%LMQ%b"]));
        }
    }
}
