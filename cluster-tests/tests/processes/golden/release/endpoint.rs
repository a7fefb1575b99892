//! Sends commands and requests to one node, as operators and clients would.

use std::net::{SocketAddr, TcpStream};

use raftmq_client::World;
use raftmq_cluster_tests::attack::{call_over, encode_request};
use raftmq_cluster_tests::harness::PortKind;
use raftmq_grpc::{Connection, Method, pb};
use raftmq_message::{RecordIter, RecordView};
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::folder::Folder;

/// The system flag of a half message.
const TRANSACTION_PREPARED: i32 = 4;

/// The addresses of a node, and the folder in which commands run.
pub(super) struct Endpoint<'a> {
    folder: &'a Folder,
    admin: SocketAddr,
    client: SocketAddr,
    name_server: SocketAddr,
}

impl<'a> Endpoint<'a> {
    pub(super) fn new(folder: &'a Folder, address_of: impl Fn(PortKind) -> SocketAddr) -> Self {
        Self {
            folder,
            admin: address_of(PortKind::Admin),
            client: address_of(PortKind::Client),
            name_server: address_of(PortKind::NameServer),
        }
    }

    /// Runs a command through the admin API, and returns its output.
    #[track_caller]
    pub(super) fn manage(&self, command: &str) -> String {
        self.folder.expect(&format!("{command} --addr {}", self.admin), 0, "")
    }

    /// Runs a command that prints a list, and returns these fields of each item.
    #[track_caller]
    pub(super) fn list(&self, command: &str, fields: &[&str]) -> Value {
        let page: Value = serde_json::from_str(&self.manage(&format!("{command} --json"))).unwrap();
        let row = |item: &Value| fields.iter().map(|field| item[field].clone()).collect::<Value>();
        page["items"].as_array().unwrap().iter().map(row).collect()
    }

    fn status(&self) -> Value {
        let output = self.folder.expect(&format!("admin --addr {} cluster", self.admin), 0, "");
        serde_json::from_str(&output).unwrap()
    }

    pub(super) fn feature_level(&self) -> u64 {
        self.status()["feature_level"].as_u64().unwrap()
    }

    /// Returns the highest feature level that the node's build can use.
    pub(super) fn highest_feature_level(&self) -> u64 {
        let status = self.status();
        let levels = status["members"].as_array().unwrap().iter();
        levels.filter_map(|member| member["highest_feature_level"].as_u64()).max().unwrap()
    }

    /// Sends a request to the broker. `fields` has the form `NAME=VALUE NAME=VALUE`.
    pub(super) fn call(&self, code: i32, fields: &str) -> Command {
        exchange(self.client, code, &parse_fields(fields), "")
    }

    /// Like [`Self::call`], but asserts that the request succeeds.
    #[track_caller]
    pub(super) fn require(&self, code: i32, fields: &str) -> Command {
        require_success(self.call(code, fields))
    }

    /// Like [`Self::require`], but for the name server.
    #[track_caller]
    pub(super) fn require_of_name_server(&self, code: i32, fields: &str) -> Command {
        require_success(exchange(self.name_server, code, &parse_fields(fields), ""))
    }

    /// Stores a message in queue 0. `properties` has the same form as the fields of a request.
    #[track_caller]
    pub(super) fn send(&self, topic: &str, body: &str, properties: &str) -> Command {
        let sys_flag = if properties.contains("TRAN_MSG=true") { TRANSACTION_PREPARED } else { 0 };
        let properties: String =
            properties.split_whitespace().map(|pair| pair.replacen('=', "\u{1}", 1) + "\u{2}").collect();
        let mut fields = parse_fields(&format!("a=shop b={topic} c=TBW102 d=1 e=0 f={sys_flag} g=1000 h=0"));
        fields["i"] = properties.into();
        require_success(exchange(self.client, request::SEND_MESSAGE_V2, &fields, body))
    }

    /// Returns the bodies of all messages in queue 0 of a topic.
    #[track_caller]
    pub(super) fn read(&self, topic: &str) -> Vec<String> {
        let mut all_bodies = Vec::new();
        loop {
            let fields = format!(
                "consumerGroup=reader topic={topic} queueId=0 queueOffset={} maxMsgNums=32 sysFlag=4 \
                 commitOffset=0 suspendTimeoutMillis=0 subscription=* subVersion=0",
                all_bodies.len()
            );
            let answer = self.call(request::PULL_MESSAGE, &fields);
            if answer.code == response::PULL_NOT_FOUND {
                return all_bodies;
            }
            all_bodies.extend(bodies(&require_success(answer)));
        }
    }

    /// Pops the messages of a topic that are visible now.
    pub(super) fn pop(&self, group: &str, topic: &str, invisible_ms: u64) -> Command {
        let fields = format!(
            "consumerGroup={group} topic={topic} queueId=-1 maxMsgNums=32 invisibleTime={invisible_ms} pollTime=0"
        );
        self.call(request::POP_MESSAGE, &fields)
    }

    /// Subscribes a gRPC client to lite topics. The subscription outlives the connection.
    pub(super) fn subscribe(&self, client_id: &str, subscription: &pb::SyncLiteSubscriptionRequest) {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let network = World::system().network;
            let connection =
                Connection::connect(&*network, &self.client.to_string(), client_id).await.unwrap();
            let answer =
                connection.call::<pb::StatusResponse>(Method::SyncLiteSubscription, subscription).await;
            assert_eq!(answer.unwrap().status, Some(pb::Status::ok()));
        });
    }
}

/// Returns the bodies of the messages in the answer to a pull or a pop.
pub(super) fn bodies(answer: &Command) -> Vec<String> {
    let text_of = |record: RecordView<'_>| String::from_utf8(record.body().to_vec()).unwrap();
    RecordIter::new(&answer.body).map(|record| text_of(record.unwrap())).collect()
}

fn parse_fields(fields: &str) -> Value {
    let pairs = fields.split_whitespace().map(|field| field.split_once('=').unwrap());
    Value::Object(pairs.map(|(name, value)| (name.to_owned(), json!(value))).collect())
}

fn exchange(address: SocketAddr, code: i32, fields: &Value, body: &str) -> Command {
    let mut stream = TcpStream::connect(address).unwrap();
    call_over(&mut stream, &encode_request(code, fields, body.as_bytes()), TIMEOUT).unwrap()
}

#[track_caller]
fn require_success(answer: Command) -> Command {
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    answer
}
