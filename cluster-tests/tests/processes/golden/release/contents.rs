//! Writes the messages and tables of a release's golden file, and checks them.
//!
//! | topic | messages | where they are |
//! |---|---|---|
//! | `Orders` | plain messages, with a consumer offset | the older ones only in the archive |
//! | `Idle`, `%DLQ%billing` | one plain message, and one dead letter | only in the archive |
//! | `Later` | timer messages, of which one is recalled, and a message with a delay level | carried |
//! | `Payments` | half messages | carried |
//! | `Jobs` | popped messages, some with a lease and some with a retry | the leased ones carried, the retries only in the archive |
//! | `Chats` | lite topics, with subscriptions and offsets | in the log |
//! | `Signals` | a light queue with an offset | in the log |

use raftmq_cluster_tests::harness::BROKER_NAME;
use raftmq_grpc::pb;
use raftmq_message::id::OffsetMessageId;
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use super::endpoint::{Endpoint, bodies};
use crate::folder::{Folder, wait_until};

const SEGMENT_BYTES: u64 = 64 << 10;
/// The messages of `Orders` fill this many segments, which leave the disks.
const ARCHIVED_SEGMENTS: u64 = 3;
const ORDERS: usize = 100;
/// At least this many messages of `Orders` are in those segments.
const ARCHIVED_ORDERS_MIN: usize = 70;
/// Timers and leases last this long, so they are still pending when the nodes end. The delay level 6 has the same time.
const PENDING_MS: u64 = 120_000;
/// The leases that a check takes outlast the test.
pub(super) const HOUR_MS: u64 = 3_600_000;
const JOBS: [&str; 3] = ["job-0", "job-1", "job-2"];
/// The consumer groups `leased` have not acknowledged these jobs.
const STILL_LEASED: [&str; 2] = [JOBS[0], JOBS[2]];
/// The delayed messages that are not recalled, in alphabetical order.
const DELAYED: [&str; 3] = ["delayed-by-level", "delayed-by-timer-0", "delayed-by-timer-1"];
const RECALLED: &str = "delayed-and-recalled";
const LIGHT_QUEUE: &str = "%LMQ%door";
const KV_KEY: &str = "namespace=ORDER_TOPIC_CONFIG key=Orders";

/// The moment of a check, relative to `raftmq cluster finish-upgrade`. A check consumes messages and commits a transaction,
/// so each stage has its own consumer groups and its own half message.
#[derive(Clone, Copy, Debug)]
pub(super) enum Stage {
    BeforeFinish,
    AfterFinish,
}

impl Stage {
    pub(super) const ALL: [Self; 2] = [Self::BeforeFinish, Self::AfterFinish];

    /// Returns the number of checks before this one.
    fn number(self) -> usize {
        self as usize
    }

    /// Returns the name of a consumer group or a message that belongs to this stage.
    fn name(self, prefix: &str) -> String {
        format!("{prefix}-{}", self.number())
    }
}

fn order(number: usize) -> String {
    format!("order-{number:03} ").repeat(200)
}

/// Writes everything. `wait_for_log_start` has to wait until the logs of all nodes begin at a physical offset.
pub(super) fn write(endpoint: &Endpoint<'_>, wait_for_log_start: impl FnOnce(u64)) {
    for topic in ["Orders", "Idle", "Later", "Payments", "Jobs", "Signals"] {
        endpoint.manage(&format!("topic create {topic} --queues 1"));
    }
    endpoint.manage("group create billing --max-retries 5");
    let idle = endpoint.send("Idle", "idle", "UNIQ_KEY=I0").ext.get("msgId").unwrap().into_owned();
    let idle_offset = OffsetMessageId::parse(&idle).unwrap().physical_offset;
    endpoint.require(
        request::CONSUMER_SEND_MSG_BACK,
        &format!("group=billing offset={idle_offset} delayLevel=-1"),
    );
    write_pops(endpoint);
    let recall_handle = write_pending_messages(endpoint);
    for number in 0..ORDERS {
        endpoint.send("Orders", &order(number), &format!("UNIQ_KEY=O{number} TAGS=new KEYS=key-{number}"));
    }
    endpoint.manage(&format!("settings set local_retention_bytes {SEGMENT_BYTES} --yes"));
    wait_for_log_start(ARCHIVED_SEGMENTS * SEGMENT_BYTES);

    // Lite topics and light queues keep all segments on the disks, so they come after the expiry.
    write_children(endpoint);
    endpoint.require(request::RECALL_MESSAGE, &format!("topic=Later recallHandle={recall_handle}"));
    endpoint.require(
        request::UPDATE_CONSUMER_OFFSET,
        "consumerGroup=billing topic=Orders queueId=0 commitOffset=7",
    );
    endpoint.require_of_name_server(request::PUT_KV_CONFIG, &format!("{KV_KEY} value=broker-a:1"));
    endpoint.manage("group mode billing Jobs pop");
    endpoint.manage("user add shop --role view --allow Topic:Orders=Pub,Sub");
}

/// Leaves each consumer group `leased` with two leases and an acknowledged message, and each one `retrying` with three retries.
fn write_pops(endpoint: &Endpoint<'_>) {
    for job in JOBS {
        endpoint.send("Jobs", job, &format!("UNIQ_KEY={job}"));
    }
    wait_until("the jobs", || endpoint.read("Jobs") == JOBS);
    for stage in Stage::ALL {
        assert_eq!(bodies(&endpoint.pop(&stage.name("retrying"), "Jobs", 100)), JOBS);
        let retries = format!("topic=%RETRY%{}_Jobs queueId=0", stage.name("retrying"));
        wait_until("the retries", || {
            endpoint.call(request::GET_MAX_OFFSET, &retries).ext.get("offset").is_some_and(|end| end == "3")
        });
        let group = stage.name("leased");
        assert_eq!(bodies(&endpoint.pop(&group, "Jobs", PENDING_MS)), JOBS);
        endpoint.manage(&format!("group acknowledge {group} Jobs {BROKER_NAME}/0/1 --yes"));
    }
}

/// Sends the delayed messages and the half messages, and returns the handle that recalls one of the former.
fn write_pending_messages(endpoint: &Endpoint<'_>) -> String {
    let timer =
        |body: &str| endpoint.send("Later", body, &format!("UNIQ_KEY={body} TIMER_DELAY_MS={PENDING_MS}"));
    // This message is due first, so it would arrive before the others if its recall were lost.
    let recall_handle = timer(RECALLED).ext.get("recallHandle").unwrap().into_owned();
    endpoint.send("Later", DELAYED[0], "UNIQ_KEY=L0 DELAY=6");
    for body in &DELAYED[1..] {
        timer(body);
    }
    for stage in Stage::ALL {
        let body = stage.name("undecided");
        endpoint.send("Payments", &body, &format!("UNIQ_KEY={body} TRAN_MSG=true PGROUP=shop"));
    }
    recall_handle
}

fn write_children(endpoint: &Endpoint<'_>) {
    endpoint.manage("topic create Chats --queues 1 --attribute message.type=LITE");
    for body in ["ann-0", "bob-0", "ann-1", "eve-0", "ann-2"] {
        endpoint.send("Chats", body, &format!("UNIQ_KEY={body} __LITE_TOPIC={}", &body[..3]));
    }
    for stage in Stage::ALL {
        let group = stage.name("agents");
        endpoint.manage(&format!("group create {group} --attribute lite.bind.topic=Chats"));
        let subscription = pb::SyncLiteSubscriptionRequest {
            topic: Some(pb::Resource::named("Chats")),
            group: Some(pb::Resource::named(&group)),
            lite_topic_set: vec!["ann".into(), "bob".into()],
            ..Default::default()
        };
        endpoint.subscribe("agent", &subscription);
        endpoint.manage(&format!("offset reset {group} Chats --lite-topic ann --to 1 --yes"));
    }
    for body in ["open", "closed"] {
        endpoint.send("Signals", body, &format!("UNIQ_KEY={body} INNER_MULTI_DISPATCH={LIGHT_QUEUE}"));
    }
    wait_until("the light queue", || endpoint.list("topic children", &["max_offset"]) == json!([[2]]));
    let commit = format!("consumerGroup=billing topic={LIGHT_QUEUE} queueId=0 commitOffset=1");
    endpoint.require(request::UPDATE_CONSUMER_OFFSET, &commit);
}

/// Asserts that the old messages are only in the archive, and the pending ones only in parcels. `log` is the flag of `raftmq log`
/// that names a stopped node's directory or a backup. No broker takes part, so this shows what the files hold.
pub(super) fn check_placement(folder: &Folder, log: &str) {
    let in_log = print_messages(folder, &format!("log messages {log}"));
    let mut topics: Vec<_> = in_log.iter().map(|message| message["topic"].as_str().unwrap()).collect();
    // The checks of half messages are in the log or in an expired segment, depending on their time.
    topics.retain(|topic| *topic != "RMQ_SYS_TRANS_OP_HALF_TOPIC");
    topics.sort_unstable();
    topics.dedup();
    // So the log has no job, retry or dead letter, and no original record of a delayed message or a half message.
    assert_eq!(topics, ["Chats", "Orders", "Signals", "rmq_sys_carried"], "{log}");

    let offsets_of_orders = |messages: &[Value]| -> Vec<usize> {
        let orders = messages.iter().filter(|message| message["topic"] == "Orders");
        orders.map(|message| message["offset"].as_u64().unwrap() as usize).collect()
    };
    let local_orders = offsets_of_orders(&in_log);
    let first_local = local_orders[0];
    assert!(first_local >= ARCHIVED_ORDERS_MIN, "{log} has the orders {local_orders:?}");
    assert_eq!(local_orders, Vec::from_iter(first_local..ORDERS));
    let archived = print_messages(folder, "log archived archive --topic Orders");
    assert_eq!(offsets_of_orders(&archived)[..first_local], Vec::from_iter(0..first_local));
    for stage in Stage::ALL {
        let retries = format!("log archived archive --topic %RETRY%{}_Jobs", stage.name("retrying"));
        assert_eq!(print_messages(folder, &retries).len(), JOBS.len());
    }

    let parcels = folder.expect(&format!("log messages {log} --topic rmq_sys_carried"), 0, RECALLED);
    let halves = Stage::ALL.map(|stage| stage.name("undecided"));
    for body in DELAYED.into_iter().chain(STILL_LEASED).chain(halves.iter().map(String::as_str)) {
        assert!(parcels.contains(body), "no parcel of {log} has the message {body}");
    }
}

fn print_messages(folder: &Folder, command: &str) -> Vec<Value> {
    let output = folder.command(&format!("{command} --json")).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(Result::unwrap).collect()
}

/// Asserts that a running broker group has everything. The stages have to be checked in their order, each of them once.
pub(super) fn check(endpoint: &Endpoint<'_>, stage: Stage) {
    check_archived_messages(endpoint, stage);
    check_children(endpoint, stage);
    check_pending_messages(endpoint, stage);
    check_popped(endpoint, &stage.name("leased"), "Jobs", &STILL_LEASED);
    check_popped(endpoint, &stage.name("retrying"), "Jobs", &JOBS);
    check_tables(endpoint);
}

fn check_archived_messages(endpoint: &Endpoint<'_>, stage: Stage) {
    assert!(endpoint.read("Orders") == Vec::from_iter((0..ORDERS).map(order)), "{stage:?}");
    assert_eq!(endpoint.list("message search --topic Orders --key key-3", &["offset"]), json!([[3]]));
    assert_eq!(endpoint.read("%DLQ%billing"), ["idle"]);
    // A queue of which the log has no message goes on at its next offset.
    let sent = endpoint.send("Idle", "idle", &format!("UNIQ_KEY={}", stage.name("new")));
    assert_eq!(sent.ext.get("queueOffset").unwrap(), (stage.number() + 1).to_string());
    wait_until("the new message", || endpoint.read("Idle") == vec!["idle"; stage.number() + 2]);
}

fn check_children(endpoint: &Endpoint<'_>, stage: Stage) {
    let group = stage.name("agents");
    let columns = ["name", "max_offset", "subscriber_count"];
    let children = endpoint.list(&format!("topic children Chats --group {group}"), &columns);
    assert_eq!(children, json!([["ann", 3, 1], ["bob", 1, 1], ["eve", 1, 0]]));
    // The client does not subscribe again, so the broker has to know its lite topics from the table.
    let pop = format!(
        "clientId=agent consumerGroup={group} topic=Chats maxMsgNum=32 invisibleTime={HOUR_MS} pollTime=0"
    );
    let received = collect(3, || bodies(&endpoint.call(request::POP_LITE_MESSAGE, &pop)));
    assert_eq!(received, ["ann-1", "ann-2", "bob-0"]);

    assert_eq!(endpoint.read(LIGHT_QUEUE), ["open", "closed"]);
    assert_eq!(committed_offset(endpoint, LIGHT_QUEUE), "1");
}

fn check_pending_messages(endpoint: &Endpoint<'_>, stage: Stage) {
    wait_until("the delayed messages", || endpoint.read("Later").len() >= DELAYED.len());
    let mut delivered = endpoint.read("Later");
    delivered.sort_unstable();
    assert_eq!(delivered, DELAYED);

    let halves = Stage::ALL.map(|stage| stage.name("undecided"));
    let (committed, undecided) = halves.split_at(stage.number());
    let listed = Value::from_iter(undecided.iter().map(|id| json!([id])));
    wait_until("the open transactions", || endpoint.list("transaction list", &["id"]) == listed);
    assert_eq!(endpoint.read("Payments"), committed);
    endpoint.manage(&format!("transaction commit {BROKER_NAME}/{} --yes", stage.number()));
    wait_until("the committed message", || endpoint.read("Payments") == halves[..=stage.number()]);
}

pub(super) fn check_popped(endpoint: &Endpoint<'_>, group: &str, topic: &str, expected: &[&str]) {
    assert_eq!(collect(expected.len(), || bodies(&endpoint.pop(group, topic, HOUR_MS))), expected, "{group}");
}

fn check_tables(endpoint: &Endpoint<'_>) {
    assert_eq!(committed_offset(endpoint, "Orders"), "7");
    let group: Value = serde_json::from_str(&endpoint.manage("group show billing --json")).unwrap();
    assert_eq!(group["max_retries"], 5);
    let users = endpoint.list("user list", &["name", "role", "rules"]);
    // The second rule comes with the role.
    assert_eq!(users, json!([["shop", "view", ["allow Topic:Orders=Pub,Sub", "allow Cluster:*=Get"]]]));
    let setting = endpoint.list("settings list --search local_retention_bytes", &["value"]);
    assert_eq!(setting, json!([[SEGMENT_BYTES.to_string()]]));
    let order_config = endpoint.require_of_name_server(request::GET_KV_CONFIG, KV_KEY);
    assert_eq!(order_config.ext.get("value").unwrap(), "broker-a:1");
    let modes = endpoint.require(request::GET_ALL_MESSAGE_REQUEST_MODE, "");
    let modes: Value = serde_json::from_slice(&modes.body).unwrap();
    assert_eq!(modes["messageRequestModeMap"]["Jobs"]["billing"]["mode"], "POP", "{modes}");
}

fn committed_offset(endpoint: &Endpoint<'_>, topic: &str) -> String {
    let queue = format!("consumerGroup=billing topic={topic} queueId=0");
    endpoint.require(request::QUERY_CONSUMER_OFFSET, &queue).ext.get("offset").unwrap().into_owned()
}

/// Receives until at least `count` messages have come and no further one is there, and returns their sorted bodies.
#[track_caller]
fn collect(count: usize, receive: impl Fn() -> Vec<String>) -> Vec<String> {
    let mut received = Vec::new();
    wait_until("the messages of a consumer group", || {
        let more = receive();
        let is_complete = more.is_empty() && received.len() >= count;
        received.extend(more);
        is_complete
    });
    received.sort_unstable();
    received
}
