//! A node with the data of two tenants. B has a message in each state that a message can be in.

use std::collections::BTreeMap;

use raftmq_message::RecordParts;
use raftmq_message::child::lite_queue_name;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::record::patch_positions;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::RecallHandle;
use raftmq_remoting::{Command, Ext};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::children::{self, A_LITE_GROUP, B_FURTHER_TOPICS, B_LIGHT_QUEUE, B_LITE_GROUP, B_PARENT};
use super::choices::{Kind, Values};
use super::client::{Attempt, Client, PRODUCER_GROUP, command, property_list, pull, send, send_back};
use crate::folder::wait_until;
use crate::security::SecureNode;

pub(super) const BROKER: &str = "broker-a";
pub(super) const A_TOPIC: &str = "a-orders";
pub(super) const A_GROUP: &str = "shop-a";
pub(super) const A_CLIENT: &str = "a-client";
pub(super) const B_TOPIC: &str = "b-payroll";
pub(super) const B_PULL_GROUP: &str = "shop-pull";
pub(super) const B_POP_GROUP: &str = "shop-pop";
/// All of B's messages have this key.
pub(super) const B_KEY: &str = "b-key";
pub(super) const B_CLIENT: &str = "b-client";
const SECRET: &str = "the-secret-of-all-users";
/// The body of B's messages. It repeats, so that its Base64 has the same part at any alignment.
pub(super) const MARKER: &str = "secret!secret!secret!secret!secret!";
const MARKER_IN_BASE64: &str = "c2VjcmV0IXNlY3Jl";
const HOUR_MS: i64 = 3_600_000;
/// These topics hold the waiting messages of all tenants.
const MIXED_TOPICS: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC];
/// The position of the body in a record with IPv4 addresses.
const BODY_AT: usize = 88;
/// The forged record claims a body of this size, which covers B's next message.
const FORGED_BODY_BYTES: usize = 8192;
/// Any part of a run of this byte reads as the end of a record: a topic of A, and properties.
const FILLER: u8 = b'a';

pub(super) fn has_marker(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    text.contains(MARKER) || text.contains(MARKER_IN_BASE64)
}

pub(super) fn percent_encoded(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let encode = |byte| if is_plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    text.bytes().map(encode).collect()
}

fn topics_of_b() -> [String; 4] {
    [
        B_TOPIC.to_owned(),
        format!("%RETRY%{B_PULL_GROUP}"),
        format!("%DLQ%{B_PULL_GROUP}"),
        format!("%RETRY%{B_POP_GROUP}_{B_TOPIC}"),
    ]
}

/// The broker moves these retries to another queue when a group claims the name of theirs. So B's state has
/// the retries and their lag, but not their queue.
fn holds_popped_retries(topic: &str) -> bool {
    topic == topics_of_b()[3] || topic.starts_with(&format!("%RETRY%{B_POP_GROUP}%"))
}

/// Removes the parts of an answer that change with time alone.
fn remove_volatile(value: &mut Value) {
    const VOLATILE: [&str; 8] = [
        "archived_messages",
        "lag_ms",
        "history",
        "findings",
        "has_producer",
        "stored_per_second",
        "consumed_per_second",
        "catch_up_ms",
    ];
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_volatile),
        Value::Object(fields) => {
            fields.retain(|name, _| !VOLATILE.contains(&name.as_str()));
            if let Some(visible_ms) = fields.remove("visible_ms") {
                let invisible_ms = visible_ms.as_i64().unwrap() - fields["popped_ms"].as_i64().unwrap();
                fields.insert("has_long_lease".into(), json!(invisible_ms > HOUR_MS / 2));
            }
            fields.values_mut().for_each(remove_volatile);
        }
        _ => {}
    }
}

pub(super) struct Scene {
    /// A super user, who also acts for B.
    pub(super) root: Client,
    node: SecureNode,
    archive: Option<TempDir>,
}

impl Scene {
    pub(super) fn start() -> Self {
        Self::start_with(None)
    }

    /// With an archive, `store_data` moves B's messages there.
    pub(super) fn start_with(archive: Option<TempDir>) -> Self {
        let mut flags = format!("--tls permissive --segment-size 4MiB --flush async --broker-name {BROKER}");
        flags.extend(archive.iter().map(|dir| format!(" --archive {}", dir.path().display())));
        let node = SecureNode::start(&flags);
        Self { root: Client::connect(&node, &node.manage("user add root --role own")), node, archive }
    }

    /// Fills the first segment, and waits until only the archive has it.
    fn archive_first_segment(&self) {
        for _ in 0..4 {
            self.root.store(send("filler", "", vec![FILLER; 1 << 20]));
        }
        self.node.manage("settings set local_retention_bytes 4MiB --yes");
        wait_until("the segment to leave the log", || {
            self.root.call_ok(Command::request(request::DELETE_EXPIRED_COMMITLOG, Ext::new()));
            self.root.get("/cluster")["min_physical_offset"].as_u64().unwrap() > 0
        });
        self.node.manage("settings set local_retention_bytes 0 --yes");
    }

    /// Adds a user with the role `view`. A rate of 0 is no limit.
    pub(super) fn add_user(
        &self,
        name: &str,
        allow: &[&str],
        deny: &[&str],
        bytes_per_second: u64,
    ) -> Client {
        let user = json!({
            "create": true, "secret": SECRET, "role": "view",
            "allow": allow, "deny": deny, "bytes_per_second": bytes_per_second,
        });
        let answer = self.root.run(&Attempt::http("PUT", &format!("/users/{name}"), &user)).bytes;
        assert!(answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
        self.connect(name)
    }

    pub(super) fn connect(&self, user: &str) -> Client {
        Client::connect(&self.node, &format!("{user}:{SECRET}"))
    }

    /// Stores the data of both tenants, and returns the values that name it.
    pub(super) fn store_data(&self) -> Values {
        let root = &self.root;
        let own = root.store(send(A_TOPIC, "", "own"));
        root.call_ok(send_back(A_GROUP, own, -1));
        let of_b = |topic: &str, more: &str| send(topic, &format!("KEYS={B_KEY} {more}"), MARKER);
        let plain = root.store(of_b(B_TOPIC, "UNIQ_KEY=b-plain"));
        let forged = self.forge_record_around(of_b(B_TOPIC, ""));
        let transaction =
            format!("TRAN_MSG=true PGROUP={PRODUCER_GROUP} CHECK_IMMUNITY_TIME_IN_SECONDS=3600");
        let half = root.store(of_b(B_TOPIC, &format!("UNIQ_KEY=b-half {transaction}")));
        let timer = root.store(of_b(B_TOPIC, "UNIQ_KEY=b-timer TIMER_DELAY_SEC=3600"));
        let delayed = root.store(of_b(B_TOPIC, "DELAY=18"));
        root.store(of_b(&format!("%RETRY%{B_PULL_GROUP}"), &format!("RETRY_TOPIC={B_TOPIC}")));
        root.call_ok(send_back(B_PULL_GROUP, plain, 18));
        root.call_ok(send_back(B_PULL_GROUP, plain, -1));
        let commit = format!("consumerGroup={B_PULL_GROUP} topic={B_TOPIC} queueId=0 commitOffset=2");
        root.call_ok(command(request::UPDATE_CONSUMER_OFFSET, &commit));
        let pop_time = self.pop_one(HOUR_MS);
        self.pop_one(100);
        // Children are read only from the log.
        if self.archive.is_some() {
            self.archive_first_segment();
        }
        children::store(root);
        self.renew_consumer_of_b();

        let mut offsets = [own, forged, half, timer, delayed].map(|id| id.physical_offset).to_vec();
        offsets.extend(topics_of_b().map(|topic| self.wait_for_message(&topic)));
        let id_of = |offset: &u64| OffsetMessageId { physical_offset: *offset, ..own }.format().to_string();
        let mut values = names();
        values.insert(Kind::PhysicalOffset, offsets.iter().map(u64::to_string).collect());
        let unique_keys = ["b-plain", "b-half", "b-timer"].map(String::from);
        values.insert(Kind::MessageId, offsets.iter().map(id_of).chain(unique_keys).collect());
        values.insert(Kind::PopTime, vec![pop_time]);
        let page = root.get(&format!("/api/v1/topics/{B_TOPIC}/messages?limit=1"));
        values.insert(Kind::Cursor, vec![page["after"].as_str().unwrap().to_owned(), format!("{BROKER}/0")]);
        values
    }

    /// Surrounds a message of B with two of A, whose bodies are the start and the end of a record in a topic
    /// of A. Returns the id of that record.
    fn forge_record_around(&self, message_of_b: Command) -> OffsetMessageId {
        let filler = |bytes| char::from(FILLER).to_string().repeat(bytes);
        let mut last = self.root.store(send(A_TOPIC, "", vec![0; BODY_AT]));
        let mut record = Vec::new();
        let parts = RecordParts {
            topic: &filler(FILLER.into()),
            queue_id: 0,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 1,
            born_host: last.store_host,
            store_host: last.store_host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: &[0; FORGED_BODY_BYTES],
            properties: &[&filler(u16::from_be_bytes([FILLER; 2]).into())],
        };
        parts.encode_into(&mut record).unwrap();
        // A record names its own position, which follows from the distance between the last two sends.
        let mut distance = 0;
        loop {
            let physical_offset = last.physical_offset + distance + BODY_AT as u64;
            patch_positions(&mut record, 0, physical_offset, 1).unwrap();
            let stored = self.root.store(send(A_TOPIC, "", record[..BODY_AT].to_vec()));
            if stored.physical_offset == last.physical_offset + distance {
                self.root.store(message_of_b);
                self.root.store(send(parts.topic, "", filler(record.len())));
                return OffsetMessageId { physical_offset, ..stored };
            }
            distance = stored.physical_offset - last.physical_offset;
            last = stored;
        }
    }

    /// Leases B's next message, and returns the time in its receipt.
    fn pop_one(&self, invisible_ms: i64) -> String {
        let fields = format!(
            "consumerGroup={B_POP_GROUP} topic={B_TOPIC} queueId=0 maxMsgNums=1 invisibleTime={invisible_ms} \
             pollTime=20000 bornTime=4102444800000 initMode=0"
        );
        self.root.call_ok(command(request::POP_MESSAGE, &fields)).ext.get("popTime").unwrap().into_owned()
    }

    /// Returns the physical offset of a topic's first message, as soon as it has one.
    pub(super) fn wait_for_message(&self, topic: &str) -> u64 {
        let target = format!("/api/v1/topics/{}/messages/{BROKER}/0/0", percent_encoded(topic));
        let offset = || self.root.get(&target)["physical_offset"].as_u64();
        wait_until(&target, || offset().is_some());
        offset().unwrap()
    }

    /// Keeps the registration, the queue lock and the subscriptions of B's consumer from expiring.
    fn renew_consumer_of_b(&self) {
        self.root.join(B_PULL_GROUP, B_CLIENT);
        children::renew_subscriptions(&self.root);
        let queue = json!({"brokerName": BROKER, "topic": B_TOPIC, "queueId": 0});
        let body = json!({"consumerGroup": B_PULL_GROUP, "clientId": B_CLIENT, "mqSet": [queue]});
        self.root.call_ok(Command::request(request::LOCK_BATCH_MQ, Ext::new()).with_body(body.to_string()));
    }

    pub(super) fn log_end(&self) -> u64 {
        self.root.get("/cluster")["max_physical_offset"].as_u64().unwrap()
    }

    /// Returns all that operators can see of B, by the path that shows it. All paths show the same position of the log,
    /// although the broker may be moving B's retries between two queues.
    pub(super) fn state_of_b(&self) -> BTreeMap<String, Value> {
        let mut state = BTreeMap::new();
        wait_until("a reading during which the log does not grow", || {
            let log_end = self.log_end();
            self.wait_for_queues();
            state = self.read_state_of_b();
            self.log_end() == log_end
        });
        self.renew_consumer_of_b();
        state
    }

    /// Waits until all committed messages are in their queues, as every lookup does.
    fn wait_for_queues(&self) {
        self.root.call(command(request::VIEW_MESSAGE_BY_ID, "offset=0"));
    }

    fn read_state_of_b(&self) -> BTreeMap<String, Value> {
        let topics = topics_of_b().into_iter().filter(|topic| !holds_popped_retries(topic));
        let topics = topics.map(|topic| format!("/topics/{}", percent_encoded(&topic)));
        let others = [
            format!("/groups/{B_PULL_GROUP}"),
            format!("/groups/{B_PULL_GROUP}/retries"),
            format!("/groups/{B_PULL_GROUP}/dead-letters"),
            format!("/groups/{B_POP_GROUP}"),
            format!("/groups/{B_POP_GROUP}/in-flight"),
            format!("/groups/{B_POP_GROUP}/retries"),
            format!("/delayed-messages?topic={B_TOPIC}"),
            "/transactions".to_owned(),
            "/users".to_owned(),
        ];
        let read = |path: String| {
            let mut value = self.root.get(&format!("/api/v1{path}"));
            remove_volatile(&mut value);
            if path == "/transactions" {
                value["items"].as_array_mut().unwrap().retain(|half| half["topic"] == B_TOPIC);
            } else if path.ends_with("/retries") {
                let retries = value["items"].as_array().into_iter().flatten();
                value = retries.map(|retry| json!([retry["id"], retry["reconsume_times"]])).collect();
            } else if let Some(Value::Array(queues)) = value.get_mut("queues") {
                queues.retain(|queue| !holds_popped_retries(queue["topic"].as_str().unwrap()));
            }
            (path, value)
        };
        let of_children = ("children".to_owned(), children::state(&self.root));
        topics.chain(others).map(read).chain([of_children]).collect()
    }

    /// Returns the number of messages in each topic that has some.
    pub(super) fn message_counts(&self) -> BTreeMap<String, u64> {
        self.wait_for_queues();
        let page = self.root.get("/api/v1/topics?all=true");
        let count_of =
            |topic: &Value| (topic["name"].as_str().unwrap().to_owned(), topic["messages"].as_u64().unwrap());
        page["items"].as_array().unwrap().iter().map(count_of).filter(|(_, count)| *count > 0).collect()
    }

    pub(super) fn other_topics_with_marker(&self) -> Vec<String> {
        let is_other = |topic: &String| {
            !topics_of_b().contains(topic)
                && !holds_popped_retries(topic)
                && !B_FURTHER_TOPICS.contains(&&**topic)
                && !MIXED_TOPICS.contains(&&**topic)
        };
        let has_copy = |topic: &String| {
            let mut offset = 0;
            loop {
                let pulled = self.root.call(pull("inspector", topic, offset));
                if pulled.code != response::SUCCESS || has_marker(&pulled.body) {
                    return has_marker(&pulled.body);
                }
                offset = pulled.ext.get_i64("nextBeginOffset").unwrap().unwrap();
            }
        };
        self.message_counts().into_keys().filter(is_other).filter(has_copy).collect()
    }
}

/// Returns the values that A can derive from B's names.
fn names() -> Values {
    let lookalikes = [
        format!("%RETRY%{A_GROUP}_{B_TOPIC}"),
        format!(" {B_TOPIC}"),
        lite_queue_name(B_PARENT, children::B_LITE_TOPIC),
        String::new(),
    ];
    let topics = [
        &topics_of_b()[..],
        &MIXED_TOPICS.map(String::from),
        &B_FURTHER_TOPICS.map(String::from),
        &lookalikes,
    ]
    .concat();
    // The third group's retry topic has the same name as the topic of B's popped retries.
    let groups = [B_PULL_GROUP.into(), B_POP_GROUP.into(), format!("{B_POP_GROUP}_{B_TOPIC}"), String::new()];
    let own_and = |own: &str, others: &[String]| [&[own.to_owned()], others].concat();
    let forged = format!(
        "REAL_TOPIC={B_TOPIC} REAL_QID=0 RETRY_TOPIC={B_TOPIC} ORIGIN_GROUP={B_POP_GROUP} TIMER_OUT_MS=1"
    );
    let half = format!("UNIQ_KEY=b-half TRAN_MSG=true PGROUP={PRODUCER_GROUP}");
    let dispatch = format!("INNER_MULTI_DISPATCH={B_LIGHT_QUEUE}");
    let properties = ["UNIQ_KEY=b-plain", "DELAY=18", "UNIQ_KEY=b-timer TIMER_DELAY_MS=1", &half, &dispatch];
    let recall = |topic: &str| {
        let unique_key = "b-timer".to_owned();
        RecallHandle { topic: topic.into(), broker_name: BROKER.into(), position: 0, unique_key }.encode()
    };
    Values::from([
        (Kind::Topic, own_and(A_TOPIC, &topics)),
        (Kind::ScratchTopic, own_and("a-scratch", &topics)),
        (Kind::Group, own_and(A_GROUP, &groups)),
        (Kind::ScratchGroup, own_and("shop-scratch", &groups)),
        (Kind::Parent, vec![A_TOPIC.into(), B_PARENT.into()]),
        (Kind::LiteGroup, vec![A_LITE_GROUP.into(), B_LITE_GROUP.into()]),
        (Kind::ClientId, vec![A_CLIENT.into(), B_CLIENT.into()]),
        (Kind::Properties, own_and("", &properties.map(|own| property_list(&format!("{own} {forged}"))))),
        (Kind::RecallHandle, vec![recall(A_TOPIC), recall(B_TOPIC)]),
        (Kind::Unknown, vec![B_KEY.into(), B_TOPIC.into(), B_PULL_GROUP.into()]),
    ])
}
