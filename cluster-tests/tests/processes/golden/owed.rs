//! An archive of feature level 6 with leases, a user, a recall, and retries in queues that their groups do
//! not read. All its delays and invisible times are over, so the date does not matter.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use raftmq_client::{ClientConfig, Connection};
use raftmq_cluster_tests::harness::{BROKER_NAME, Group, GroupOptions, PortKind, pack};
use raftmq_message::{RecordIter, RecordView};
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{AckHeader, PopResponse};
use tokio::time::sleep;

use super::group_options;
use crate::TIMEOUT;
use crate::folder::Folder;

const ACL_KEY: &str = "the key of the golden archive";
const USER: &str = "shop";
const SECRET: &str = "golden secret";
/// The leases and timers last this long, so they are pending in the archive.
const PENDING_MS: u64 = 40_000;
/// The broker moves retries only when it has seen for a while how their group reads.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, PartialEq)]
enum Reading {
    Pull,
    Pop,
    PopInOrder,
}

/// Each group with its topic, the way in which it reads now, and the bodies that it is owed.
const OWED: [(&str, &str, Reading, &str); 7] = [
    ("to-pull", "orders", Reading::Pull, "abcd"),
    ("to-pop", "orders", Reading::Pop, "ab"),
    // The retries of these two share the topic `%RETRY%shop_orders`.
    ("shop", "orders", Reading::Pop, "abcd"),
    ("shop_orders", "orders", Reading::Pull, "ab"),
    ("leased", "orders", Reading::Pop, "acd"),
    ("orderly", "orders", Reading::PopInOrder, "bcd"),
    ("reminded", "reminders", Reading::Pop, "k"),
];

fn archive_path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden/format-3-owed.tar.gz")
}

fn start_group(folder: &Folder, archive: Option<PathBuf>) -> Group {
    std::fs::write(folder.path("acl.key"), ACL_KEY).unwrap();
    let mut options = GroupOptions { archive, ..group_options() };
    let key = format!("--acl-key-file={}", folder.path("acl.key").display());
    options.flags.extend([key, "--acl".to_owned(), "--admin-trust-loopback".to_owned()]);
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group
}

fn command(code: i32, fields: &str) -> Command {
    Command::request(code, fields.split(' ').map(|field| field.split_once('=').unwrap()).collect())
}

fn send(topic: &str, body: char, properties: &str) -> Command {
    let fields = format!("a=g b={topic} c=TBW102 d=1 e=0 f=0 g=1 h=0 i={properties}UNIQ_KEY\u{1}{body}\u{2}");
    command(request::SEND_MESSAGE_V2, &fields).with_body(body.to_string())
}

fn body_of(record: &RecordView<'_>) -> char {
    record.body()[0].into()
}

struct User(Connection);

impl User {
    async fn connect(group: &Group) -> Self {
        let network = ClientConfig::new("").with_credentials(USER, SECRET).world.network;
        let address = group.node(1).addr(PortKind::Client).to_string();
        Self(Connection::connect(&*network, &address, TIMEOUT, 8).await.unwrap())
    }

    async fn call(&self, request: Command) -> Command {
        self.0.call(request, TIMEOUT).await.unwrap()
    }

    async fn require(&self, request: Command) -> Command {
        let answer = self.call(request).await;
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        answer
    }

    /// Returns each message with the request that acknowledges it.
    async fn pop(
        &self,
        group: &str,
        topic: &str,
        reading: Reading,
        invisible_ms: u64,
    ) -> Vec<(char, Command)> {
        let fields = format!(
            "consumerGroup={group} topic={topic} queueId=-1 maxMsgNums=32 invisibleTime={invisible_ms} \
             pollTime=0 order={}",
            reading == Reading::PopInOrder
        );
        let answer = self.call(command(request::POP_MESSAGE, &fields)).await;
        let with_ack = |record: RecordView<'_>| {
            let place = (record.topic(), record.queue_id(), record.queue_offset());
            let ack =
                AckHeader::of_message(group, BROKER_NAME, &PopResponse::decode(&answer).unwrap(), place);
            (body_of(&record), Command::request(request::ACK_MESSAGE, ack.to_ext()))
        };
        RecordIter::new(&answer.body).flatten().map(with_ack).collect()
    }

    /// Pulls and commits the next messages, and returns them with their physical offsets.
    async fn pull(&self, group: &str, topic: &str) -> Vec<(char, i64)> {
        let queue = format!("consumerGroup={group} topic={topic} queueId=0");
        let committed = self.call(command(request::QUERY_CONSUMER_OFFSET, &queue)).await;
        let fields = format!(
            "{queue} queueOffset={} maxMsgNums=32 sysFlag=4 commitOffset=0 suspendTimeoutMillis=0 \
             subscription=* subVersion=0",
            committed.ext.get("offset").unwrap_or("0".into())
        );
        let answer = self.call(command(request::PULL_MESSAGE, &fields)).await;
        if let Some(next) = answer.ext.get("nextBeginOffset") {
            self.require(command(request::UPDATE_CONSUMER_OFFSET, &format!("{queue} commitOffset={next}")))
                .await;
        }
        RecordIter::new(&answer.body).flatten().map(|own| (body_of(&own), own.physical_offset())).collect()
    }

    async fn consume(&self, group: &str, topic: &str, reading: Reading) -> Vec<char> {
        let mut bodies = Vec::new();
        if reading == Reading::Pull {
            for topic in [topic, &format!("%RETRY%{group}")] {
                bodies.extend(self.pull(group, topic).await.into_iter().map(|(body, _)| body));
            }
            return bodies;
        }
        for (body, ack) in self.pop(group, topic, reading, PENDING_MS).await {
            self.call(ack).await;
            bodies.push(body);
        }
        bodies
    }
}

#[test]
fn leases_and_stranded_retries_of_level_6_are_delivered() {
    let folder = Folder::new();
    let group = start_group(&folder, Some(archive_path()));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let user = User::connect(&group).await;
        let deadline = Instant::now() + DELIVERY_TIMEOUT;
        let mut received = OWED.map(|_| Vec::new());
        let mut is_last_round = false;
        while !is_last_round {
            let is_complete = OWED.iter().zip(&received).all(|((.., owed), got)| got.len() >= owed.len());
            is_last_round = is_complete || Instant::now() > deadline;
            for ((group, topic, reading, _), got) in OWED.iter().zip(&mut received) {
                got.extend(user.consume(group, topic, *reading).await);
                if *reading != Reading::PopInOrder {
                    got.sort_unstable();
                }
            }
            sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(received.map(String::from_iter), OWED.map(|(.., owed)| owed));
        assert_eq!(user.call(send("payroll", 'x', "")).await.code, response::NO_PERMISSION);
    });
}

#[test]
#[ignore = "writes the archive if it is missing; RAFTMQ_BIN has to be a release of feature level 6"]
fn write_the_archive() {
    if archive_path().exists() {
        return;
    }
    let folder = Folder::new();
    let mut group = start_group(&folder, None);
    group.wait_feature_level(TIMEOUT).unwrap();
    let address = group.node(1).addr(PortKind::Admin);
    for topic in ["orders", "reminders", "payroll"] {
        folder.expect(&format!("topic create {topic} --queues 1 --addr {address}"), 0, "");
    }
    std::fs::write(folder.path("secret"), SECRET).unwrap();
    let rules = "--allow Topic:orders=Pub,Sub --allow Topic:reminders=Pub,Sub --allow Group:*=Sub";
    let mut adding = folder.command(&format!("user add {USER} {rules} --secret-from-stdin --addr {address}"));
    assert!(adding.stdin(std::fs::File::open(folder.path("secret")).unwrap()).status().unwrap().success());
    group.wait_converged(TIMEOUT).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let user = User::connect(&group).await;
        for body in 'a'..='d' {
            user.require(send("orders", body, "")).await;
        }
        sleep(Duration::from_secs(1)).await;
        for name in ["to-pull", "shop"] {
            assert_eq!(user.pop(name, "orders", Reading::Pop, 100).await.len(), 4);
        }
        for name in ["to-pop", "shop_orders"] {
            for (_, offset) in &user.pull(name, "orders").await[..2] {
                let fields = format!("group={name} offset={offset} delayLevel=1");
                user.require(command(request::CONSUMER_SEND_MSG_BACK, &fields)).await;
            }
        }
        // The retries become due meanwhile, and a checkpoint is written.
        sleep(Duration::from_secs(12)).await;
        for (name, reading, acknowledged) in
            [("leased", Reading::Pop, 1), ("orderly", Reading::PopInOrder, 0)]
        {
            user.require(user.pop(name, "orders", reading, PENDING_MS).await.remove(acknowledged).1).await;
        }
        let delay = format!("TIMER_DELAY_MS\u{1}{PENDING_MS}\u{2}");
        let sent = user.require(send("reminders", 'r', &delay)).await;
        user.require(send("reminders", 'k', &delay)).await;
        let fields = format!("topic=reminders recallHandle={}", sent.ext.get("recallHandle").unwrap());
        user.require(command(request::RECALL_MESSAGE, &fields)).await;
    });
    group.wait_converged(TIMEOUT).unwrap();
    // Node 3 gets the leases and the recall into a checkpoint, and the others have them in their logs.
    group.stop_node(3, TIMEOUT).unwrap();
    group.kill_all().unwrap();
    pack(group.nodes().map(|node| node.dir()), &archive_path()).unwrap();
}
