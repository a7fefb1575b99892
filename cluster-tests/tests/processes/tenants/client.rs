//! Makes one user's requests in all three protocols, and keeps every byte that the node sends back.

use std::fmt;
use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::{Bytes, BytesMut};
use raftmq_cluster_tests::harness::PortKind;
use raftmq_grpc::{Connection, Method, ProtoMessage, Request};
use raftmq_message::id::OffsetMessageId;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext, encode, frame, signature};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::TIMEOUT;
use crate::security::SecureNode;

/// Both tenants use this producer group, as no rule protects its name.
pub(super) const PRODUCER_GROUP: &str = "Shop";

#[derive(Clone)]
pub(super) enum Attempt {
    Broker(Command),
    NameServer(Command),
    Grpc { method: Method, client_id: String, request: Bytes },
    Http { method: String, target: String, body: String },
}

impl Attempt {
    pub(super) fn grpc(method: Method, request: &impl ProtoMessage) -> Self {
        Self::Grpc { method, client_id: "client".into(), request: request.encode_to_vec().into() }
    }

    pub(super) fn http(method: &str, path: &str, body: &Value) -> Self {
        Self::Http { method: method.into(), target: format!("/api/v1{path}"), body: body.to_string() }
    }
}

impl fmt::Display for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broker(command) | Self::NameServer(command) => {
                write!(f, "{:?} {:?}", command.ext.iter().collect::<Vec<_>>(), command.body)
            }
            Self::Grpc { method, request, .. } => {
                write!(f, "{:?}", Request::decode(*method, request.clone()))
            }
            Self::Http { method, target, body } => write!(f, "{method} {target} {body}"),
        }
    }
}

pub(super) struct Answer {
    /// The answer, and the broker's own requests that have arrived before it.
    pub(super) bytes: Vec<u8>,
    /// True for HTTP status 400.
    pub(super) is_malformed: bool,
}

pub(super) struct Client {
    token: String,
    broker: TcpStream,
    name_server: TcpStream,
    http_address: String,
    grpc: Connection,
    runtime: Runtime,
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

fn write_command(mut stream: &TcpStream, command: &Command) {
    let mut buffer = BytesMut::new();
    encode::encode_command(command, &mut buffer).unwrap();
    stream.write_all(&buffer).unwrap();
}

impl Client {
    pub(super) fn connect(node: &SecureNode, token: &str) -> Self {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let address = node.address(PortKind::Client);
        let world = node.world(token);
        let client = Self {
            token: token.to_owned(),
            broker: connect(&address),
            name_server: connect(&node.address(PortKind::NameServer)),
            http_address: node.address(PortKind::Admin),
            grpc: runtime.block_on(Connection::connect(&*world.network, &address, "client")).unwrap(),
            runtime,
        };
        // A port that offers TLS closes a connection whose first bytes come late, so the name server is asked at once.
        let first_request = Command::request(request::GET_BROKER_CLUSTER_INFO, Default::default());
        client.exchange(&client.name_server, first_request);
        client
    }

    pub(super) fn run(&self, attempt: &Attempt) -> Answer {
        let bytes = match attempt {
            Attempt::Broker(command) => self.exchange(&self.broker, command.clone()).1,
            Attempt::NameServer(command) => self.exchange(&self.name_server, command.clone()).1,
            Attempt::Grpc { method, client_id, request } => {
                self.call_grpc(*method, client_id, request.clone())
            }
            Attempt::Http { method, target, body } => self.call_http(method, target, body),
        };
        Answer { is_malformed: bytes.starts_with(b"HTTP/1.1 400"), bytes }
    }

    /// Returns the answer, and all bytes up to its end. The broker's own requests are answered with success.
    fn exchange(&self, mut stream: &TcpStream, mut command: Command) -> (Command, Vec<u8>) {
        let (name, secret) = self.token.split_once(':').unwrap();
        signature::sign(&mut command, name, secret.as_bytes());
        write_command(stream, &command);
        let mut received = Vec::new();
        loop {
            let mut length = [0; 4];
            stream.read_exact(&mut length).unwrap_or_else(|error| panic!("{command:?}: {error}"));
            let mut buffer = BytesMut::from(&length[..]);
            buffer.resize(4 + u32::from_be_bytes(length) as usize, 0);
            stream.read_exact(&mut buffer[4..]).unwrap();
            received.extend_from_slice(&buffer);
            let next = Command::decode(frame::decode(&mut buffer, usize::MAX).unwrap().unwrap()).unwrap();
            if next.is_response() {
                return (next, received);
            } else if !next.is_oneway() {
                write_command(stream, &Command::response_to(&next, response::SUCCESS));
            }
        }
    }

    fn call_grpc(&self, method: Method, client_id: &str, request: Bytes) -> Vec<u8> {
        let mut connection = self.grpc.clone();
        connection.metadata.client_id = client_id.to_owned();
        self.runtime.block_on(async {
            let mut responses = connection.open(method, futures_util::stream::iter([request])).await.unwrap();
            let mut received = Vec::new();
            while let Ok(Some(response)) = responses.message().await {
                received.extend_from_slice(&response);
            }
            received
        })
    }

    fn call_http(&self, method: &str, target: &str, body: &str) -> Vec<u8> {
        let Self { token, http_address, .. } = self;
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: {http_address}\r\nAuthorization: Bearer {token}\r\n\
             Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = connect(http_address);
        stream.write_all(request.as_bytes()).unwrap();
        let mut received = Vec::new();
        stream.read_to_end(&mut received).unwrap();
        received
    }

    pub(super) fn get(&self, target: &str) -> Value {
        let answer = String::from_utf8(self.call_http("GET", target, "")).unwrap();
        serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap()
    }

    pub(super) fn call(&self, command: Command) -> Command {
        self.exchange(&self.broker, command).0
    }

    #[track_caller]
    pub(super) fn call_ok(&self, command: Command) -> Command {
        let answer = self.call(command);
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        answer
    }

    #[track_caller]
    pub(super) fn store(&self, send: Command) -> OffsetMessageId {
        OffsetMessageId::parse(&self.call_ok(send).ext.get("msgId").unwrap()).unwrap()
    }

    /// Registers the connection as a producer, and as a consumer of `group`.
    pub(super) fn join(&self, group: &str, client_id: &str) {
        let body = json!({
            "clientID": client_id,
            "producerDataSet": [{"groupName": PRODUCER_GROUP}],
            "consumerDataSet": [{"groupName": group, "messageModel": "CLUSTERING"}],
        });
        self.call_ok(Command::request(request::HEART_BEAT, Ext::new()).with_body(body.to_string()));
    }
}

/// Returns a request with fields such as `topic=a queueId=0`.
pub(super) fn command(code: i32, fields: &str) -> Command {
    Command::request(code, fields.split(' ').map(|field| field.split_once('=').unwrap()).collect())
}

/// Encodes properties such as `KEYS=k DELAY=1`.
pub(super) fn property_list(properties: &str) -> String {
    properties.replace('=', "\u{1}").replace(' ', "\u{2}")
}

pub(super) fn send(topic: &str, properties: &str, body: impl Into<Bytes>) -> Command {
    let list = property_list(properties);
    let fields = format!("a={PRODUCER_GROUP} b={topic} c=TBW102 d=1 e=0 f=0 g=1 h=0 i={list}");
    command(request::SEND_MESSAGE_V2, &fields).with_body(body.into())
}

pub(super) fn send_back(group: &str, message: OffsetMessageId, delay_level: i32) -> Command {
    let fields = format!("group={group} offset={} delayLevel={delay_level}", message.physical_offset);
    command(request::CONSUMER_SEND_MSG_BACK, &fields)
}

pub(super) fn pull(group: &str, topic: &str, offset: i64) -> Command {
    let fields = format!(
        "consumerGroup={group} topic={topic} queueId=0 queueOffset={offset} maxMsgNums=32 sysFlag=4 \
         commitOffset=0 suspendTimeoutMillis=0 subscription=* subVersion=0"
    );
    command(request::PULL_MESSAGE, &fields)
}
