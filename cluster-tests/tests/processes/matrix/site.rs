//! One node with access control and an archive, and the ways in which operators and clients talk to it.

use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Child;

use anyhow::{Context, Result, ensure};
use bytes::BytesMut;
use raftmq_api::{ChangeSetting, CreateTopic, HttpRequest, Operation, PutUser, Request, UserRole};
use raftmq_cluster_tests::attack::{call_over, receive_reply};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::{Command, Ext, signature};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};
use crate::operators::shop::http;

/// This user may do everything.
pub(super) const OWNER: &str = "owner";
pub(super) const SECRET: &str = "the-secret-of-all-users";
const SEGMENT_BYTES: u64 = 1 << 20;
const FILLER_TOPIC: &str = "Filler";
const FILLER_BYTES: usize = 200 << 10;

/// The time for which a message with the first delay level waits. A restart changes it for the messages that already wait.
#[derive(Clone, Copy)]
pub(super) enum Delay {
    Endless,
    Over,
}

pub(super) struct Site {
    pub(super) folder: Folder,
    ports: PortBlock,
    guard: ProcessGroupGuard,
    node: Option<Child>,
    connection: RefCell<Option<TcpStream>>,
}

impl Site {
    pub(super) fn start() -> Self {
        let mut folder = Folder::new();
        fs::create_dir(folder.path("archive")).unwrap();
        let key = fs::OpenOptions::new().create_new(true).write(true).mode(0o600).open(folder.path("key"));
        key.unwrap().write_all(b"0123456789abcdef0123456789abcdef").unwrap();
        folder.set_variable("RAFTMQ_CLIENT_ACL_KEY_FILE", "key");
        let ports = PortBlock::reserve().unwrap();
        let guard = ProcessGroupGuard::new().unwrap();
        let mut site = Self { folder, ports, guard, node: None, connection: RefCell::default() };
        site.start_node("node --found", Delay::Endless);
        let owner = PutUser {
            name: OWNER.to_owned(),
            create: true,
            secret: Some(SECRET.to_owned()),
            role: Some(UserRole::Own),
            ..PutUser::default()
        };
        wait_until("the first user", || site.api(owner.clone()).is_ok());
        site.api(CreateTopic { topic: FILLER_TOPIC.to_owned(), queues: Some(1), ..CreateTopic::default() })
            .unwrap();
        // No producer answers the checks of the open transactions, which would be discarded on a slow machine.
        let key = "transaction_check_interval_ms".to_owned();
        site.api(ChangeSetting { key, value: "3600000".to_owned(), broker: None }).unwrap();
        site
    }

    pub(super) fn stop_node(&mut self) {
        self.connection.take();
        stop(self.node.take().unwrap());
    }

    pub(super) fn start_node(&mut self, dir: &str, delay: Delay) {
        let level = match delay {
            Delay::Endless => "1d",
            Delay::Over => "1s",
        };
        let command = format!(
            "broker --id 1 --dir {dir} --peers 1={} --segment-size {SEGMENT_BYTES} --drain 0 --archive {} --acl \
             --acl-key-file key --admin-trust-loopback --message-delay-level {level} {}",
            self.ports.addr(PortKind::Raft),
            self.folder.path("archive").display(),
            address_flags(&self.ports)
        );
        let mut node = self.folder.start(&command, &self.guard);
        wait_until("the node", || {
            assert!(node.try_wait().unwrap().is_none(), "{}", self.folder.read("output"));
            let admin = self.ports.addr(PortKind::Admin);
            TcpStream::connect(admin).is_ok() && self.status()["ready"] == true
        });
        self.node = Some(node);
    }

    fn status(&self) -> Value {
        let answer = http(self.ports.addr(PortKind::Admin), "GET /cluster", "", "");
        serde_json::from_str(&answer.body).unwrap_or_default()
    }

    /// Fills the log until everything that it holds now has left the disk.
    pub(super) fn push_all_out_of_the_log(&self) {
        let end = self.status()["max_physical_offset"].as_u64().unwrap();
        let limit =
            |value: String| ChangeSetting { key: "local_retention_bytes".to_owned(), value, broker: None };
        self.api(limit(SEGMENT_BYTES.to_string())).unwrap();
        let filler = "x".repeat(FILLER_BYTES);
        wait_until("the old segments to leave the disk", || {
            self.send(FILLER_TOPIC, 0, "", &filler).unwrap();
            self.status()["min_physical_offset"].as_u64().unwrap() >= end
        });
        self.api(limit((1000 * SEGMENT_BYTES).to_string())).unwrap();
    }

    pub(super) fn api<O: Operation>(&self, operation: O) -> Result<O::Output> {
        let HttpRequest { method, target, body } = Into::<Request>::into(operation).to_http();
        let line = format!("{method} {target}");
        let answer =
            http(self.ports.addr(PortKind::Admin), &line, "Content-Type: application/json\r\n", &body);
        ensure!(answer.status == 200, "{line} {body}: {}", answer.body);
        Ok(serde_json::from_str(&answer.body)?)
    }

    /// Runs a command of the program that needs no node, and returns its standard output.
    pub(super) fn run(&self, command: &str) -> Result<String> {
        let output = self.folder.command(command).output()?;
        ensure!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    pub(super) fn run_as_operator(&self, command: &str) -> Result<String> {
        self.run(&format!("{command} --addr {}", self.ports.addr(PortKind::Admin)))
    }

    pub(super) fn run_as_client(&self, command: &str) -> Result<String> {
        self.run(&format!("{command} --namesrv {}", self.ports.addr(PortKind::NameServer)))
    }

    /// Sends a request as a user, and returns any answer. `fields` has the form `NAME=VALUE NAME=VALUE`.
    pub(super) fn call_as(&self, user: &str, code: i32, fields: &str) -> Result<Command> {
        self.exchange(user, Command::request(code, parse_fields(fields)?))
    }

    /// Sends a request as the owner, and fails unless it succeeds.
    pub(super) fn call(&self, code: i32, fields: &str) -> Result<Command> {
        require_success(self.call_as(OWNER, code, fields)?)
    }

    /// Stores a message. `properties` has the same form as the fields of a request.
    pub(super) fn send(&self, topic: &str, queue_id: usize, properties: &str, body: &str) -> Result<Command> {
        let sys_flag = if properties.contains("TRAN_MSG=true") { 4 } else { 0 };
        let mut fields =
            parse_fields(&format!("a=shop b={topic} c=TBW102 d=1 e={queue_id} f={sys_flag} g=1000 h=0"))?;
        let encoded: String =
            properties.split_whitespace().map(|pair| pair.replacen('=', "\u{1}", 1) + "\u{2}").collect();
        fields.set("i", &encoded);
        let send = Command::request(request::SEND_MESSAGE_V2, fields).with_body(body.to_owned());
        require_success(self.exchange(OWNER, send)?)
    }

    /// Registers a consumer that subscribes to one topic with a filter of tags. It runs until its connection is dropped.
    pub(super) fn join(&self, group: &str, client_id: &str, topic: &str, filter: &str) -> Result<TcpStream> {
        let subscription =
            json!({"topic": topic, "expressionType": "TAG", "subString": filter, "subVersion": 1});
        let consumer = json!({"groupName": group, "subscriptionDataSet": [subscription]});
        let body = json!({"clientID": client_id, "consumerDataSet": [consumer]});
        let heartbeat = Command::request(request::HEART_BEAT, Ext::new()).with_body(body.to_string());
        let mut stream = TcpStream::connect(self.ports.addr(PortKind::Client))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(&encode_signed(OWNER, heartbeat)?)?;
        let mut input = BytesMut::new();
        // The broker may announce the change of the consumers before it answers.
        loop {
            let answer = receive_reply(&mut stream, &mut input)?;
            if answer.is_response() {
                return require_success(answer).map(|_| stream);
            }
        }
    }

    fn exchange(&self, user: &str, request: Command) -> Result<Command> {
        let bytes = encode_signed(user, request)?;
        let mut connection = self.connection.borrow_mut();
        let stream =
            connection.get_or_insert_with(|| TcpStream::connect(self.ports.addr(PortKind::Client)).unwrap());
        call_over(stream, &bytes, TIMEOUT)
    }
}

fn encode_signed(user: &str, mut request: Command) -> Result<BytesMut> {
    signature::sign(&mut request, user, SECRET.as_bytes());
    let mut bytes = BytesMut::new();
    encode_command(&request, &mut bytes)?;
    Ok(bytes)
}

fn parse_fields(fields: &str) -> Result<Ext> {
    let mut parsed = Ext::new();
    for field in fields.split_whitespace() {
        let (name, value) = field.split_once('=').context("a field has no value")?;
        parsed.set(name, value);
    }
    Ok(parsed)
}

fn require_success(answer: Command) -> Result<Command> {
    ensure!(
        answer.code == response::SUCCESS,
        "the request is refused with {}: {:?}",
        answer.code,
        answer.remark
    );
    Ok(answer)
}
