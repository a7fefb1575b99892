//! Maps Java's body classes to our types.

use raftmq_remoting::body::*;
use raftmq_remoting::fastjson::{BodyError, parse, to_vec};
use serde_json::Value;

use super::outcome::Outcome;

type BodyRoundTrip = fn(&[u8]) -> Result<Vec<u8>, BodyError>;

macro_rules! readers {
    ($($java:literal: $ty:ident $(. $to_json:ident)?;)*) => {
        /// For each Java class, a function that decodes a body into our matching type and encodes it again.
        pub(crate) const READERS: &[(&str, BodyRoundTrip)] = &[$(($java, |text| readers!(@ text $ty $($to_json)?)),)*];
    };
    (@ $text:ident $ty:ident) => { to_vec(&parse::<$ty>($text)?) };
    (@ $text:ident $ty:ident $to_json:ident) => { parse::<$ty>($text)?.$to_json() };
}

readers! {
    "CheckClientRequestBody": CheckClientRequest;
    "ClusterInfo": ClusterInfo;
    "ConsumeMessageDirectlyResult": ConsumeMessageDirectlyResult;
    "ConsumeStats": ConsumeStats.to_json;
    "ConsumerConnection": ConsumerConnection;
    "DataVersion": DataVersion;
    "GetConsumerListByGroupResponseBody": ConsumerIdList;
    "GetConsumerStatusBody": ClientStatus.to_json;
    "GroupList": GroupList;
    "HeartbeatData": HeartbeatData;
    "KVTable": KvTable;
    "LockBatchRequestBody": LockBatchRequest;
    "LockBatchResponseBody": LockBatchResponse;
    "ProducerConnection": ProducerConnection;
    "ProducerTableInfo": ProducerTable;
    "QueryConsumeTimeSpanBody": ConsumeTimeSpan;
    "QuerySubscriptionResponseBody": QuerySubscription;
    "RegisterBrokerBody": RegisterBrokerBody;
    "ResetOffsetBody": OffsetTable.to_json;
    "SubscriptionGroupConfig": SubscriptionGroupConfig;
    "SubscriptionGroupList": SubscriptionGroupList;
    "SubscriptionGroupWrapper": SubscriptionGroupWrapper;
    "TopicConfigSerializeWrapper": TopicConfigSerializeWrapper;
    "TopicList": TopicList;
    "TopicRouteData": TopicRouteData;
    "TopicStatsTable": TopicStatsTable.to_json;
    "UnlockBatchRequestBody": LockBatchRequest;
}

/// Replaces the placeholder (a control character) in `text` with `member`, decodes the body, and returns the value at `path`.
pub(crate) fn decode_outcome(read: BodyRoundTrip, text: &str, path: &str, member: &str) -> Outcome {
    match round_trip(read, text, member) {
        Some(body) => Outcome::Value(value_at_path(&body, path).cloned().unwrap_or_default()),
        None => Outcome::Refused,
    }
}

/// Returns true if our body type has a field at `path`. Its type is unknown, so values of several types are tried to see whether
/// one survives decoding and encoding.
pub(crate) fn has_member(read: BodyRoundTrip, text: &str, path: &str) -> bool {
    let is_there =
        |member| round_trip(read, text, member).is_some_and(|body| value_at_path(&body, path).is_some());
    ["3", "\"x\"", "{}", "[3]"].into_iter().any(is_there)
}

/// Replaces the placeholder `\u{1}` in `text` with `member`, then decodes and re-encodes the body. Returns `None` if it is
/// refused.
fn round_trip(read: BodyRoundTrip, text: &str, member: &str) -> Option<Value> {
    let written = read(text.replace('\u{1}', member).as_bytes()).ok()?;
    Some(parse(&written).unwrap())
}

/// Follows a `/`-separated path into `body`. A step into a list takes its first element, and `*` takes a map's first value.
fn value_at_path<'a>(body: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('/').try_fold(body, |at, step| match at {
        Value::Array(elements) => elements.first(),
        Value::Object(members) if step == "*" => members.values().next(),
        Value::Object(members) => members.get(step),
        _ => None,
    })
}
