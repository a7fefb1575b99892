//! Removes the parts of a reply that always differ between two brokers or two runs. All such rules are in this module, each with
//! its reason.

use anyhow::Result;
use serde_json::{Map, Value, json};

use crate::frame::{ByteReader, ReceivedFrame};
use crate::script::{CaseNames, now_ms};
use crate::session::Reply;

/// A number within this many ms of the current Unix time is taken to be a timestamp, and is replaced by `"now"`.
const TIME_RANGE_MS: u64 = 24 * 3600 * 1000;

/// Header fields of replies that are not compared.
const IGNORED_FIELDS: [&str; 11] = [
    // Each broker creates its own ids.
    "msgId",
    "transactionId",
    "batchUniqId",
    // RocketMQ 5.4.0 returns handles to recall delayed messages, and RaftMQ cannot recall messages.
    "recallHandle",
    // The values of these fields depend on the settings of the broker.
    "MSG_REGION",
    "TRACE_ON",
    // How far the message index has been built depends on timing.
    "indexLastUpdatePhyoffset",
    "indexLastUpdateTimestamp",
    // The `DataVersion` of a broker table, as JSON text. Other cases that run at the same time advance it.
    "version",
    // These counts include the topics and groups of other cases.
    "totalTopicNum",
    "totalGroupNum",
];

/// Members of JSON bodies that are not compared.
const IGNORED_MEMBERS: [&str; 23] = [
    // Versions of the broker's tables, which other cases change too.
    "dataVersion",
    "mappingDataVersion",
    // Empty members that RocketMQ 5.x has for static topics, which RaftMQ does not support.
    "topicQueueMappingDetailMap",
    "topicQueueMappingInfoMap",
    // Each broker and each connection has its own address.
    "clientAddr",
    "remoteIP",
    "brokerAddr",
    // Message rates and lags, which depend on the time of the request.
    "consumeTps",
    "topicPutTps",
    "totalDiff",
    "totalInflightDiff",
    // Statistics, which RocketMQ updates only every ten seconds.
    "statsMinute",
    "statsHour",
    "statsDay",
    // Physical offsets and record sizes, which depend on the properties that each broker adds to a message.
    "physicOffset",
    "physicSize",
    // The difference between two timestamps, which depends on timing.
    "delayTime",
    // Formatted copies of numeric timestamps in the same body. The Java client can derive them from the numbers.
    "consumeTimeStampStr",
    "maxTimeStampStr",
    "minTimeStampStr",
    // JSON members that RocketMQ 5.x adds and that always have the same value, if they are present at all.
    "enableActingMaster",
    "zoneName",
    // The filter servers of RocketMQ 4.x, which none of the tested brokers uses.
    "filterServerTable",
];

/// Properties that a broker adds to a stored message, with values that differ between brokers.
const IGNORED_PROPERTIES: [&str; 6] =
    ["MSG_REGION", "TRACE_ON", "CLUSTER", "UNIQ_KEY", "ORIGIN_MESSAGE_ID", "STORE_TIME"];

/// Request codes whose replies list all topics or groups. Only the topics and groups of the test case are compared.
const LIST_CODES: [i64; 12] = [21, 201, 328, 317, 106, 206, 224, 304, 311, 312, 313, 43];

/// Request codes whose reply bodies describe the broker itself. Only the presence of a body is compared.
const BROKER_INFO_CODES: [i64; 4] = [28, 26, 319, 25];

/// Request codes whose reply bodies are stored messages.
const MESSAGE_CODES: [i64; 4] = [11, 361, 33, 12];

/// Returns the comparable parts of the reply to a request with this code.
pub fn normalise_reply(code: i64, reply: &Reply, names: &CaseNames) -> Value {
    match reply {
        Reply::Closed => json!({"code": "closed"}),
        Reply::TimedOut => json!({"code": "none"}),
        Reply::Skipped => json!({"code": "not asked"}),
        Reply::Received(received) => json!({
            "code": received.code,
            "ext": normalise_fields(received, names),
            "body": normalise_body(code, received, names),
        }),
    }
}

fn normalise_fields(received: &ReceivedFrame, names: &CaseNames) -> Value {
    let kept = received.ext.iter().filter(|(name, _)| !IGNORED_FIELDS.contains(&name.as_str()));
    let kept =
        kept.map(|(name, value)| (name.clone(), normalise_scalar(&Value::from(mask_case_id(value, names)))));
    Value::Object(kept.collect())
}

/// Replaces the case's id, which is part of its topic, group and client names, by `~`, as the id differs from run to run.
fn mask_case_id(text: &str, names: &CaseNames) -> String {
    text.replace(&names.id, "~")
}

/// Converts a frame's body to JSON that can be compared between servers. `code` is the request code.
fn normalise_body(code: i64, received: &ReceivedFrame, names: &CaseNames) -> Value {
    if received.body.is_empty() {
        return Value::Null;
    }
    if BROKER_INFO_CODES.contains(&code) {
        return "present".into();
    }
    if MESSAGE_CODES.contains(&code) && received.code == 0 {
        return normalise_records(&received.body, names)
            .unwrap_or_else(|error| format!("unreadable: {error:#}").into());
    }
    let text = String::from_utf8_lossy(&received.body);
    let Ok(parsed) = crate::relaxed::parse(&text) else { return mask_case_id(&text, names).into() };
    let parsed = if LIST_CODES.contains(&code) { keep_parts_of_case(&names.id, parsed) } else { parsed };
    normalise_value(&parsed, names)
}

/// Keeps the members and elements of a JSON value that contain the id of the test case, and removes those of other cases.
fn keep_parts_of_case(id: &str, value: Value) -> Value {
    match value {
        Value::Object(members) => {
            let kept = members.into_iter().filter_map(|(key, value)| {
                if key.contains(id) {
                    return Some((key, value));
                }
                value.to_string().contains(id).then(|| (key, keep_parts_of_case(id, value)))
            });
            Value::Object(kept.collect())
        }
        Value::Array(elements) => {
            let kept = elements.into_iter().filter(|element| element.to_string().contains(id));
            kept.map(|element| keep_parts_of_case(id, element)).collect()
        }
        other => other,
    }
}

fn normalise_value(value: &Value, names: &CaseNames) -> Value {
    match value {
        Value::Object(members) => {
            let mut kept = Map::new();
            for (key, value) in members {
                // A null member counts as absent, because some JSON encoders omit it.
                if value.is_null() || IGNORED_MEMBERS.contains(&key.as_str()) {
                    continue;
                }
                let value = if key == "brokerAddrs" { remove_followers(value) } else { value.clone() };
                kept.insert(mask_case_id(key, names), normalise_value(&value, names));
            }
            Value::Object(kept)
        }
        Value::Array(elements) => {
            // Arrays are sorted, because many of them are serialized Java sets, whose order is arbitrary.
            let mut elements: Vec<_> =
                elements.iter().map(|element| normalise_value(element, names)).collect();
            elements.sort_by_key(Value::to_string);
            elements.into()
        }
        Value::String(text) => normalise_scalar(&mask_case_id(text, names).into()),
        other => normalise_scalar(other),
    }
}

/// Removes RaftMQ's followers (local addresses with a non-zero broker id) from `brokerAddrs`, as the Java brokers run alone.
fn remove_followers(value: &Value) -> Value {
    let Value::Object(members) = value else { return value.clone() };
    let kept = members.iter().filter(|(id, addr)| *id == "0" || !addr.to_string().contains("127.0.0.1"));
    Value::Object(kept.map(|(id, addr)| (id.clone(), addr.clone())).collect())
}

/// Replaces a current timestamp by `"now"` and a loopback address by `"address"`, as both differ between brokers.
fn normalise_scalar(value: &Value) -> Value {
    let number = match value {
        Value::Number(number) => number.as_i64(),
        Value::String(text) if text.contains("127.0.0.1:") => return "address".into(),
        Value::String(text) => text.parse().ok(),
        _ => None,
    };
    if number.is_some_and(|number| number.abs_diff(now_ms()) < TIME_RANGE_MS) {
        "now".into()
    } else {
        value.clone()
    }
}

/// Parses stored messages, and leaves out physical offsets, store times, hosts and checksums.
fn normalise_records(bytes: &[u8], names: &CaseNames) -> Result<Value> {
    /// The bits of `sysFlag` that mark the born host and the store host, in this order, as IPv6 addresses.
    const LONG_HOST_FLAGS: [i32; 2] = [16, 32];
    /// The magic number of records whose topic length takes two bytes.
    const LONG_TOPIC_MAGIC: i32 = -626_843_477;
    let (mut at, mut messages) = (ByteReader(bytes), Vec::new());
    while !at.0.is_empty() {
        let size = at.take_i32()?;
        let mut record = ByteReader(at.take_bytes((size - 4).max(0) as usize)?);
        let magic = record.take_i32()?;
        record.take_bytes(4)?;
        let (queue, flag, offset) = (record.take_i32()?, record.take_i32()?, record.take_i64()?);
        record.take_bytes(8)?;
        let (sys_flag, born) = (record.take_i32()?, record.take_i64()?);
        let host_bytes = |bit: i32| if sys_flag & bit == 0 { 8 } else { 20 };
        record.take_bytes(host_bytes(LONG_HOST_FLAGS[0]))?;
        record.take_bytes(8)?;
        record.take_bytes(host_bytes(LONG_HOST_FLAGS[1]))?;
        let times = record.take_i32()?;
        record.take_bytes(8)?;
        let length = record.take_i32()? as usize;
        let body = String::from_utf8_lossy(record.take_bytes(length)?).into_owned();
        let length =
            if magic == LONG_TOPIC_MAGIC { record.take_i16()? as usize } else { record.take_u8()?.into() };
        let topic = String::from_utf8_lossy(record.take_bytes(length)?).into_owned();
        let length = record.take_i16()? as u16;
        let properties = String::from_utf8_lossy(record.take_bytes(length.into())?).into_owned();
        messages.push(json!({
            "queueId": queue, "flag": flag, "queueOffset": offset, "sysFlag": sys_flag,
            "bornTimestamp": normalise_scalar(&born.into()), "reconsumeTimes": times, "body": mask_case_id(&body, names),
            "topic": mask_case_id(&topic, names), "properties": normalise_properties(&properties, names),
        }));
    }
    Ok(messages.into())
}

fn normalise_properties(text: &str, names: &CaseNames) -> Value {
    let pairs = text.split('\u{2}').filter_map(|pair| pair.split_once('\u{1}'));
    let kept = pairs.filter(|(name, _)| !IGNORED_PROPERTIES.contains(name));
    Value::Object(
        kept.map(|(name, value)| (name.to_owned(), normalise_scalar(&mask_case_id(value, names).into())))
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn reply_with_body(body: &str) -> Reply {
        let ext =
            BTreeMap::from([("msgId".to_owned(), "X".to_owned()), ("offset".to_owned(), "3".to_owned())]);
        let body = body.as_bytes().to_vec();
        Reply::Received(ReceivedFrame {
            code: 0,
            opaque: 1,
            is_reply: true,
            is_oneway: false,
            remark: String::new(),
            ext,
            body,
        })
    }

    #[test]
    fn values_that_always_differ_are_removed() {
        let names = CaseNames::new(1, 2);
        let body = format!(
            r#"{{"dataVersion":1,"b":[2,1],"t":{},"n":null,"g":"g{}","a":"127.0.0.1:1"}}"#,
            now_ms(),
            names.id
        );
        let normal = normalise_reply(203, &reply_with_body(&body), &names);
        assert_eq!(normal["body"], json!({"b": [1, 2], "t": "now", "g": "g~", "a": "address"}));
        assert_eq!(normal["ext"], json!({"offset": "3"}));
    }

    #[test]
    fn lists_of_all_topics_are_reduced_to_the_case() {
        let names = CaseNames::new(1, 2);
        let body = format!(r#"{{"topicConfigTable":{{"other":{{"perm":6}},"t{}":{{"perm":4}}}}}}"#, names.id);
        assert_eq!(
            normalise_reply(21, &reply_with_body(&body), &names)["body"],
            json!({"topicConfigTable": {"t~": {"perm": 4}}})
        );
    }
}
