//! Derives A's requests from the sample of each request code. `permission_matrix` checks that every row of
//! the request table has a sample.

use bytes::BytesMut;
use raftmq_message::batch::BatchMessage;
use raftmq_remoting::Command;
use serde_json::{Value, json};

use super::choices::{Chooser, Kind, Row};
use super::client::Attempt;
use super::scene::{B_KEY, BROKER};

const SAMPLES: &str = include_str!("../../../compat/security/requests.json");

pub(super) fn rows(chooser: &mut Chooser) -> Vec<Row> {
    let file: Value = serde_json::from_str(SAMPLES).unwrap();
    let mut rows = Vec::new();
    for sample in file["samples"].as_array().unwrap() {
        for server in sample["servers"].as_array().unwrap() {
            let to_server = if server == "broker" { Attempt::Broker } else { Attempt::NameServer };
            let name = sample["name"].as_str().unwrap().to_owned();
            rows.push(chooser.row(name, |chooser| to_server(command_of(sample, chooser))));
        }
    }
    rows
}

fn command_of(sample: &Value, chooser: &mut Chooser) -> Command {
    let mut body = BytesMut::from(sample["text"].as_str().unwrap_or_default());
    if sample["fields"]["m"] == "true" {
        let properties = &chooser.value(Kind::Properties);
        BatchMessage { flag: 0, body: b"own", properties }.encode_into(&mut body).unwrap();
    } else if !sample["body"].is_null() {
        body.extend_from_slice(vary("", &sample["body"], chooser).to_string().as_bytes());
    }
    let fields = vary("", &sample["fields"], chooser);
    let fields = fields.as_object().into_iter().flatten();
    let ext = fields.map(|(name, value)| (name.as_str(), value.as_str().unwrap())).collect();
    Command::request(sample["code"].as_i64().unwrap() as i32, ext).with_body(body.freeze())
}

/// Replaces the names, positions and handles in a field of a sample.
fn vary(name: &str, value: &Value, chooser: &mut Chooser) -> Value {
    let text = match value {
        Value::Object(fields) => {
            return fields.iter().map(|(name, value)| (name.clone(), vary(name, value, chooser))).collect();
        }
        Value::Array(items) => return items.iter().map(|item| vary(name, item, chooser)).collect(),
        Value::String(text) => text.as_str(),
        _ if name == "pt" => return json!(chooser.value(Kind::PopTime).parse::<i64>().unwrap()),
        other => return other.clone(),
    };
    json!(match (name, text) {
        ("groupName", "Scratch") => chooser.value(Kind::ScratchGroup),
        ("topic" | "topicName", "Scratch") => chooser.value(Kind::ScratchTopic),
        (_, "Sessions") => chooser.value(Kind::Parent),
        (_, "Chat") => chooser.value(Kind::LiteGroup),
        ("action", "PARTIAL_ADD") => chooser.one_of(&["COMPLETE_REMOVE", "PARTIAL_ADD"]).into(),
        (_, "Billing" | "Copy" | "Online" | "Popping") | ("group" | "consumerGroup", _) => {
            chooser.value(Kind::Group)
        }
        (_, "Orders") | ("topic", _) => chooser.value(Kind::Topic),
        (_, "$offset" | "$half_offset") => chooser.value(Kind::PhysicalOffset),
        (_, "$id" | "$half_id") => chooser.value(Kind::MessageId),
        (_, "$half_queue_offset") => "0".into(),
        ("clientId" | "clientID", _) => chooser.value(Kind::ClientId),
        ("i" | "properties", _) => chooser.value(Kind::Properties),
        ("recallHandle", _) => chooser.value(Kind::RecallHandle),
        ("extraInfo", _) => format!("0 {} 5000 0 0 {BROKER} 0 0", chooser.value(Kind::PopTime)),
        ("r", _) => chooser.one_of(&["0", "1"]).into(),
        ("key", _) => B_KEY.into(),
        ("exp", _) => "*".into(),
        // A dead letter can be read at once, and a retry only later.
        ("delayLevel", _) => "-1".into(),
        _ => text.into(),
    })
}
