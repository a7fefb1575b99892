//! A cluster of two brokers on three nodes, with messages, consumers, a retry, dead letters and open transactions.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use raftmq_cluster_tests::attack::{encode_request, encode_request_in_language, receive_reply};
use raftmq_cluster_tests::harness::{Group, GroupOptions, Leases, NODE_IDS, PortKind};
use raftmq_message::id::OffsetMessageId;
use raftmq_remoting::Ext;
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::folder::{Folder, wait_until};

/// The requests that a broker sends to consumers without being asked.
const NOTIFICATIONS: [i32; 2] = [request::NOTIFY_CONSUMER_IDS_CHANGED, request::RESET_CONSUMER_CLIENT_OFFSET];

/// Text that a page, a terminal or a spreadsheet would execute.
pub(super) const HOSTILE: &str = "=1+1<script>alert(1)</script>\u{1b}[2J\u{9b}\u{202e}";

pub(crate) struct Answer {
    pub(crate) status: u16,
    pub(super) head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}

/// Sends `request`, such as `GET /ui`. Each of `headers` ends with a line break.
pub(crate) fn http(address: SocketAddr, request: &str, headers: &str, body: &str) -> Answer {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let host = if headers.contains("Host:") { String::new() } else { format!("Host: {address}\r\n") };
    let text = format!(
        "{request} HTTP/1.1\r\n{host}{headers}Connection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(text.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    Answer { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

/// Sends a request such as `GET /topics` to the JSON API.
pub(super) fn api(address: SocketAddr, request: &str, body: &Value) -> Answer {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    http(address, &request.replacen(' ', " /api/v1", 1), "Content-Type: application/json\r\n", &body)
}

pub(super) struct Shop {
    pub(super) group: Group,
    pub(super) folder: Folder,
    /// The HTTP address of a node that does not lead broker-a at the start.
    pub(super) address: SocketAddr,
    /// The connections of the clients, which stay registered while these are open.
    clients: [TcpStream; 2],
}

impl Shop {
    /// Runs a command that has to succeed and to print `expected`, and returns its output.
    #[track_caller]
    pub(super) fn expect(&self, command: &str, expected: &str) -> String {
        self.folder.expect(&format!("{command} --addr {}", self.address), 0, expected)
    }

    /// Runs a command that has to succeed, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, command: &str) -> String {
        self.expect(command, "")
    }

    pub(super) fn start() -> Self {
        let folder = Folder::new();
        std::fs::write(folder.path("key"), "a key that is long enough for secrets").unwrap();
        let flags = [
            "--acl-key-file",
            folder.path("key").to_str().unwrap(),
            "--transaction-timeout-ms",
            "3600000",
            "--histogram-topics",
            "Notes",
        ]
        .map(str::to_owned)
        .into();
        let options = GroupOptions {
            segment_size: "1MiB".into(),
            more_groups: vec!["broker-b".into()],
            flags,
            // A busy machine must cause no election: a send could then be stored by both brokers.
            leases: Leases::VeryLong,
            ..GroupOptions::default()
        };
        let mut group = Group::start(&options).unwrap();
        group.move_leaders_to_preferred_nodes(&["broker-a", "broker-b"], TIMEOUT).unwrap();
        let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
        let is_current = |name, id| {
            group.status_of(name, id).is_some_and(|status| status.ready && status.feature_level >= 8)
        };
        wait_until("both brokers", || {
            NODE_IDS.into_iter().all(|id| is_current("broker-a", id) && is_current("broker-b", id))
        });
        let follower = group.node(NODE_IDS.into_iter().rfind(|id| *id != leader).unwrap());
        let clients = [(); 2].map(|()| TcpStream::connect(follower.addr(PortKind::Client)).unwrap());
        let mut shop = Self { address: follower.addr(PortKind::Admin), group, folder, clients };
        shop.fill();
        shop
    }

    #[track_caller]
    pub(super) fn ok(&self, request: &str, body: Value) -> Value {
        let answer = api(self.address, request, &body);
        assert_eq!(answer.status, 200, "{request}: {}", answer.body);
        answer.json()
    }

    #[track_caller]
    pub(super) fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), Value::Null)
    }

    /// Sends a request to broker-a, and returns the fields of the answer.
    pub(super) fn call(&mut self, client: usize, code: i32, fields: Value, body: &str) -> Ext {
        self.exchange(client, code, fields, body).ext
    }

    /// Like [`Self::call`], but returns the whole answer.
    pub(super) fn exchange(
        &mut self,
        client: usize,
        code: i32,
        fields: Value,
        body: &str,
    ) -> raftmq_remoting::Command {
        let stream = &mut self.clients[client];
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&encode_request(code, &fields, body.as_bytes())).unwrap();
        let mut input = Default::default();
        let mut answer = receive_reply(stream, &mut input).unwrap();
        // The broker also tells consumers that their group has changed, or was reset.
        while NOTIFICATIONS.contains(&answer.code) {
            answer = receive_reply(stream, &mut input).unwrap();
        }
        assert_eq!(answer.code, 0, "{code}: {:?}", answer.remark);
        answer
    }

    /// Sends many requests to broker-a, several at a time, and requires that all of them succeed.
    pub(super) fn call_all(&self, code: i32, requests: &[Value]) {
        let mut stream = self.clients[0].try_clone().unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut input = Default::default();
        for part in requests.chunks(200) {
            let encode = |(id, fields)| encode_request_in_language("JAVA", id, code, fields, b"body");
            let frames = (1..).zip(part).flat_map(encode);
            stream.write_all(&Vec::from_iter(frames)).unwrap();
            let answers = std::iter::repeat_with(|| receive_reply(&mut stream, &mut input).unwrap());
            let answers = answers.filter(|answer| !NOTIFICATIONS.contains(&answer.code));
            answers.take(part.len()).for_each(|answer| assert_eq!(answer.code, 0, "{:?}", answer.remark));
        }
    }

    pub(super) fn send_fields(topic: &str, sys_flag: i32, properties: &str) -> Value {
        let properties: String =
            properties.split_terminator(';').map(|pair| pair.replacen('=', "\u{1}", 1) + "\u{2}").collect();
        json!({ "a": "shop", "b": topic, "c": "TBW102", "d": "1", "e": "0", "f": sys_flag.to_string(), "g": "1000", "h": "0", "i": properties })
    }

    /// Stores a message, and returns its physical offset. `properties` has the form `NAME=VALUE;NAME=VALUE;`.
    pub(super) fn send(&mut self, topic: &str, sys_flag: i32, properties: &str, body: &str) -> u64 {
        let fields = Self::send_fields(topic, sys_flag, properties);
        OffsetMessageId::parse(&self.call(0, request::SEND_MESSAGE_V2, fields, body).get("msgId").unwrap())
            .unwrap()
            .physical_offset
    }

    /// Lets the new group `workers` pop the messages of the topic Orders.
    pub(super) fn pop_orders(&mut self) {
        let fields = json!({
            "consumerGroup": "workers", "topic": "Orders", "queueId": "-1", "maxMsgNums": "3", "invisibleTime": "3600000", "pollTime": "5000",
        });
        self.call(0, request::POP_MESSAGE, fields, "");
        wait_until("the leases", || self.get("/groups/workers")["in_flight"] == 3);
    }

    fn fill(&mut self) {
        self.ok("POST /topics", json!({ "topic": "Orders", "queues": 1, "broker": "broker-a" }));
        self.ok("POST /groups", json!({ "group": "billing" }));
        let offsets = [
            self.send("Orders", 0, "UNIQ_KEY=A0;TAGS=new;KEYS=order-1;amount=5;", r#"{"item":"tea"}"#),
            self.send("Orders", 0, "UNIQ_KEY=A1;TAGS=paid;KEYS=order-1 card;amount=50;", "two coffees"),
            self.send("Orders", 0, &format!("UNIQ_KEY=A2;TAGS={HOSTILE};"), HOSTILE),
        ];
        let commit =
            json!({ "consumerGroup": "billing", "topic": "Orders", "queueId": "0", "commitOffset": "2" });
        self.call(0, request::UPDATE_CONSUMER_OFFSET, commit, "");
        for (offset, level) in [(offsets[0], -1), (offsets[1], -1), (offsets[1], 18)] {
            let fields =
                json!({ "group": "billing", "offset": offset.to_string(), "delayLevel": level.to_string() });
            self.call(0, request::CONSUMER_SEND_MSG_BACK, fields, "");
        }
        self.send("Orders", 0, "UNIQ_KEY=D0;TIMER_DELAY_SEC=3600;", "later");
        for id in ["T0", "T1"] {
            self.send("Orders", 4, &format!("UNIQ_KEY={id};TRAN_MSG=true;PGROUP=shop;"), "undecided");
        }
        let trace = "SubBefore|1767225600000|r|billing|q|A0|0|k;SubAfter|q|A0|3|true|k|0;"
            .replace('|', "\u{1}")
            .replace(';', "\u{2}");
        self.send("RMQ_SYS_TRACE_TOPIC", 0, "KEYS=A0;", &trace);
        for (client, id, tag) in [(0, "host-1@7", "new"), (1, HOSTILE, "paid")] {
            let subscription = json!({ "topic": "Orders", "subString": tag, "expressionType": "TAG", "subVersion": client + 1 });
            let consumer = json!({ "groupName": "mail", "consumeType": "CONSUME_PASSIVELY", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription] });
            let heartbeat = json!({ "clientID": id, "consumerDataSet": [consumer], "producerDataSet": [] });
            self.call(client, request::HEART_BEAT, json!({}), &heartbeat.to_string());
        }
        wait_until("the follower's copy", || {
            api(self.address, "GET /groups/mail", &Value::Null).json()["consumers"] == 2
                && self.get("/transactions")["items"].as_array().unwrap().len() == 2
                && self.get("/topics/RMQ_SYS_TRACE_TOPIC")["messages"] == 1
        });
    }
}

/// Asserts that text has none of the characters of [`HOSTILE`] that a terminal or a browser would obey.
#[track_caller]
pub(super) fn assert_inert(text: &str) {
    assert!(!text.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{text:?}");
}
