//! `raftmq migrate` from a stand-in for RocketMQ. `scripts/compat/migration-seeds` has the real one.

use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

use raftmq_client::{Client, ClientConfig};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_message::RecordIter;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_testkit::{FakeServer, Reply};
use serde_json::json;
use tokio::runtime::Runtime;

use super::rocketmq::RocketMq;
use crate::TIMEOUT;
use crate::folder::{Folder, addresses, wait_until};

const REVIVE_TOPIC: &str = "rmq_sys_REVIVE_LOG_C";

/// The broker `old`, and a group `new` of one node.
struct Site {
    old: Arc<Mutex<RocketMq>>,
    server: FakeServer,
    node: Option<Child>,
    guard: ProcessGroupGuard,
    ports: PortBlock,
    folder: Folder,
    runtime: Runtime,
}

impl Drop for Site {
    fn drop(&mut self) {
        self.kill_node();
    }
}

impl Site {
    fn start() -> Self {
        let runtime = Runtime::new().unwrap();
        let old = Arc::new(Mutex::new(RocketMq::new()));
        let served = old.clone();
        let answer = move |request| Reply::Answer(served.lock().unwrap().answer(&request));
        let mut site = Self {
            old,
            server: runtime.block_on(FakeServer::start_raw(answer)),
            node: None,
            guard: ProcessGroupGuard::new().unwrap(),
            ports: PortBlock::reserve().unwrap(),
            folder: Folder::new(),
            runtime,
        };
        site.old().brokers.insert("old".into(), site.server.addr.to_string());
        site.start_node("--found");
        wait_until("the new group", || site.old().brokers.contains_key("new"));
        site
    }

    fn start_node(&mut self, flags: &str) {
        let [(_, client), (_, raft), (_, admin), _] = addresses(&self.ports);
        let command = format!(
            "broker {flags} --id 1 --dir data --broker-name new --segment-size 16MiB --listen {client} \
             --raft {raft} --admin {admin} --peers 1={raft} --namesrv {}",
            self.server.addr
        );
        self.node = Some(self.folder.start(&command, &self.guard));
    }

    fn kill_node(&mut self) {
        if let Some(mut node) = self.node.take() {
            node.kill().unwrap();
            node.wait().unwrap();
        }
    }

    fn old(&self) -> MutexGuard<'_, RocketMq> {
        self.old.lock().unwrap()
    }

    #[track_caller]
    fn migrate(&self, arguments: &str, status: i32, expected: &[&str]) {
        let command = format!("migrate {arguments} --yes --route-seconds 0 --from {}", self.server.addr);
        let output = self.folder.expect(&command, status, "");
        for text in expected {
            assert!(output.contains(text), "{text:?} is missing in: {output}");
        }
    }

    /// Sends the new group a request with fields such as `topic=a queueId=0`.
    fn call(&self, code: i32, fields: &str, body: &'static str) -> Command {
        let fields = fields.split(' ').filter_map(|field| field.split_once('='));
        let request = Command::request(code, fields.collect()).with_body(body);
        self.runtime.block_on(async {
            let client = Client::new(ClientConfig::new(&self.server.addr.to_string()));
            let connection = client.connection(&self.ports.addr(PortKind::Client).to_string()).await.unwrap();
            connection.call(request, TIMEOUT).await.unwrap()
        })
    }

    fn create_lopsided_topic(&self) {
        let topic = "topic=Lopsided defaultTopic=TBW102 readQueueNums=1 writeQueueNums=2 perm=6 order=false \
                     topicFilterType=SINGLE_TAG";
        wait_until("a topic", || {
            self.call(request::UPDATE_AND_CREATE_TOPIC, topic, "").code == response::SUCCESS
        });
    }

    fn configure(&self, settings: &'static str) {
        wait_until(settings, || {
            self.call(request::UPDATE_BROKER_CONFIG, "", settings).code == response::SUCCESS
        });
    }

    /// Returns the start of the body and some properties of each message of a topic on the new group.
    fn stored(&self, topic: &str, properties: &[&str]) -> Vec<String> {
        // This request waits until all acknowledged messages are in their queues.
        self.call(request::GET_TOPIC_STATS_INFO, &format!("topic={topic}"), "");
        let fields = format!(
            "topic={topic} consumerGroup=TOOLS_CONSUMER queueId=0 queueOffset=0 maxMsgNums=32 sysFlag=4 \
             commitOffset=0 suspendTimeoutMillis=0 subscription=* subVersion=0"
        );
        let answer = self.call(request::PULL_MESSAGE, &fields, "");
        let texts = RecordIter::new(&answer.body).map(Result::unwrap).map(|record| {
            let values: Vec<_> = properties.iter().filter_map(|name| record.property(name)).collect();
            format!("{:.5} {}", String::from_utf8_lossy(record.body()), values.join(" "))
        });
        texts.collect()
    }
}

#[test]
fn finish_counts_the_messages_that_statistics_omit() {
    let site = Site::start();
    site.migrate("start", 0, &[]);
    site.old().store(SCHEDULE_TOPIC, 17, "x", "");
    site.migrate("finish", 1, &["backlog 0, retries 0, delayed 1"]);
    site.old().counters.insert("scheduleMessageOffset_18", "1,1");

    site.old().store(TRANS_HALF_TOPIC, 0, "x", "");
    site.migrate("finish", 1, &["delayed 0, half messages 1"]);
    site.old().offsets.insert((TRANS_HALF_TOPIC, "CID_RMQ_SYS_TRANS", 0), 1);

    // The topic takes sends in queue 0, is only read in queue 3, and has lost the others.
    let queues = [0, 3, 15, 30];
    for id in queues {
        site.old().store("Orders", id, "x", "");
    }
    site.migrate("finish", 1, &["billing has a backlog of 4 in Orders on old, and cannot read queue 30"]);
    site.old().offsets.extend(queues.map(|id| (("Orders", "billing", id), 1)));

    site.old().store("Orders", 90, "x", "");
    site.old().offsets.insert(("Orders", "billing", 90), 0);
    site.migrate("finish", 1, &["cannot read queue 90"]);
    site.old().offsets.insert(("Orders", "billing", 90), 1);

    for topic in ["%RETRY%billing_Orders", "%RETRY%billing+Orders"] {
        site.old().store(topic, 0, "x", "");
        site.migrate("finish", 1, &[&format!("waiting: billing has a backlog of 1 in {topic}")]);
        site.old().offsets.insert((topic, "billing", 0), 1);
    }
    site.migrate("finish", 0, &["old can be stopped"]);
}

#[test]
fn finish_waits_for_popped_messages_until_they_are_acknowledged_or_retried() {
    let site = Site::start();
    site.migrate("start", 0, &[]);
    let pop = |rest| format!(r#"{{"c":"billing","t":"Orders","q":0,"pt":1,"so":0,{rest}}}"#);
    let timer = |tag| format!("TAGS={tag} REAL_TOPIC={REVIVE_TOPIC} TIMER_OUT_MS=1000");
    site.old().store(TIMER_TOPIC, 0, &pop(r#""n":3,"d":[0,2,5]"#), &timer("ck"));
    site.old().store(TIMER_TOPIC, 0, &pop(r#""ao":2"#), &timer("ack"));
    site.migrate("finish", 1, &["billing has not acknowledged 2 popped messages of Orders"]);
    site.old().store(TIMER_TOPIC, 0, &pop(r#""aol":[0,5]"#), &timer("bAck"));
    site.migrate("status", 0, &["nothing is left"]);

    site.old().timers_reached_ms = 2000;
    site.old().store(REVIVE_TOPIC, 0, &pop(r#""n":1"#), "TAGS=ck");
    site.migrate("finish", 1, &["popped 1"]);
    site.old().offsets.insert((REVIVE_TOPIC, "CID_RMQ_SYS_REVIVE_GROUP", 0), 0);
    site.migrate("finish", 0, &["popped 0"]);
}

#[test]
fn each_unknown_blocks_finish_until_it_is_waived() {
    let site = Site::start();
    for topic in ["Unread", "rmq_sys_novel", TRANS_CHECK_MAX_TIME_TOPIC, "%RETRY%gone", "%DLQ%billing"] {
        site.old().store(topic, 0, "x", "");
    }
    site.old().put_group("newcomer");
    site.old().settings.insert("transRocksDBEnable", "true");
    site.old().settings.insert("popConsumerKVServiceEnable", "true");
    site.old().counters.insert("brokerVersionDesc", "V6_0_0");
    site.migrate("start", 0, &["`finish` will need --waive popConsumerKVServiceEnable"]);
    site.old().broken_topic = Some(SCHEDULE_TOPIC);
    let names = [
        "Unread",
        "rmq_sys_novel",
        TRANS_CHECK_MAX_TIME_TOPIC,
        "%RETRY%gone",
        "popConsumerKVServiceEnable",
        "version",
        SCHEDULE_TOPIC,
    ];
    for name in names {
        let others: Vec<_> = names.into_iter().filter(|other| *other != name).collect();
        site.migrate(&format!("finish --waive {}", others.join(",")), 1, &[&format!("add --waive {name}")]);
    }
    let expected = [
        "delayed unknown, half messages unknown",
        "may read any topic: newcomer",
        "lost with the old data: %DLQ%billing",
    ];
    site.migrate(&format!("finish --waive {}", names.join(",")), 0, &expected);
}

#[test]
fn plan_names_every_problem_and_start_copies_request_modes() {
    let site = Site::start();
    let long = "g".repeat(121);
    site.old().put_group(&long);
    site.old().put_topic("Wide", 2000, 2000);
    for topic in ["a.b", "new", "RMQ_SYS_audit"] {
        site.old().put_topic(topic, 1, 1);
        site.old().offsets.insert((topic, "billing", 0), 0);
    }
    site.old().put_topic("Orders", 4, 2).attributes.insert("cleanup.policy".into(), "COMPACTION".into());
    site.old().modes["Orders"]["billing"] =
        json!({"topic": "Orders", "consumerGroup": "billing", "mode": "POP"});
    let limits =
        [("timerMaxDelaySec", "99999999"), ("maxMessageSize", "8388608"), ("messageDelayLevel", "1d")];
    site.old().settings.extend(limits);
    site.old().settings.insert("priorityOrderAsc", "false");
    site.old().put_topic("Lopsided", 1, 1).attributes.insert("message.type".into(), "PRIORITY".into());
    site.create_lopsided_topic();
    site.old().put_group("off");
    site.call(
        request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
        "",
        r#"{"groupName":"off","consumeEnable":false}"#,
    );
    site.configure("maxSubscriptionGroupCount=1\nbrokerPermission=2");
    let problems = [
        "more than 120 characters",
        "Wide needs 2000 queues",
        "new refuses a.b",
        "new refuses consumers",
        "Lopsided has more write queues",
        "Lopsided loses priorities",
        "--waive priorityOrderAsc",
        "--waive consumeEnable",
        "topic new: ",
        "--waive RMQ_SYS_audit",
        "--waive cleanup.policy",
        "--waive timerMaxDelaySec",
        "--waive maxMessageSize",
        "--waive messageDelayLevel",
        "maxSubscriptionGroupCount is 1",
    ];
    site.migrate("plan", 1, &problems);
    site.migrate("start", 1, &problems);
    assert!(!site.folder.path("migration.json").exists());

    site.configure("maxSubscriptionGroupCount=100\nbrokerPermission=6");
    let waived =
        "consumeEnable,cleanup.policy,timerMaxDelaySec,maxMessageSize,messageDelayLevel,priorityOrderAsc";
    site.migrate(
        &format!("start --topic Orders --ignore-group {long} --waive {waived}"),
        0,
        &["is switched"],
    );
    let modes = site.call(request::GET_ALL_MESSAGE_REQUEST_MODE, "", "");
    let modes: serde_json::Value = serde_json::from_slice(&modes.body).unwrap();
    assert_eq!(modes["messageRequestModeMap"]["Orders"]["billing"]["mode"], "POP");
}

#[test]
fn plan_refuses_a_broker_that_needs_a_login_which_clients_lack() {
    let site = Site::start();
    site.create_lopsided_topic();
    site.old().settings.insert("aclEnable", "true");
    site.migrate("plan --to old", 1, &["without a login will be refused", "--waive aclEnable"]);
}

#[test]
fn ignored_group_counts_again_when_it_runs() {
    let site = Site::start();
    site.old().store("Orders", 0, "x", "");
    site.migrate("start --ignore-group billing", 0, &[]);
    site.migrate("status", 0, &["nothing is left"]);
    site.old().message_model = "BROADCASTING";
    site.migrate("finish", 1, &["billing broadcasts"]);
    site.old().message_model = "CLUSTERING";
    site.migrate("finish", 1, &["waiting: billing has a backlog of 1"]);
    site.migrate("finish --ignore-group billing", 0, &["lost with the old data: Orders"]);
}

#[test]
fn carrying_resumes_and_copies_each_pending_message_once() {
    let site = Site::start();
    site.migrate("start", 0, &[]);
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let due_ms = now_ms + 7_200_000;
    let timer = format!("REAL_TOPIC=Orders REAL_QID=3 TIMER_OUT_MS={} TIMER_DELAY_SEC=9", due_ms - 1000);
    site.old().store_ms = now_ms;
    site.old().timers_reached_ms = now_ms;
    site.old().store(SCHEDULE_TOPIC, 17, "retry", "DELAY=18 REAL_TOPIC=%RETRY%billing REAL_QID=0");
    site.old().store(TIMER_TOPIC, 0, "delivered", "REAL_TOPIC=Orders TIMER_OUT_MS=1000");
    site.old().store(TIMER_TOPIC, 0, "twin", &timer);
    site.old().store(TIMER_TOPIC, 0, "twin", &timer);
    site.old().store(TIMER_TOPIC, 0, "recalled", &format!("{timer} UNIQ_KEY=K"));
    site.old().store(TIMER_TOPIC, 0, "0", &format!("{timer} TIMER_DEL_UNIQKEY=Orders+K"));
    site.old().store("%DLQ%billing", 0, "small", "RETRY_TOPIC=Orders DELAY=3");
    site.old().store("%DLQ%billing", 0, &"large".repeat(1000), "RETRY_TOPIC=Orders");
    site.old().store("Orders", 0, "unread", "");
    site.migrate("finish --carry", 1, &["backlog 1, retries 0, delayed 3"]);
    assert_eq!(site.stored(TIMER_TOPIC, &[]), [""; 0]);

    site.old().offsets.insert(("Orders", "billing", 0), 1);
    site.old().store(TIMER_TOPIC, 0, "orphan", &timer.replace("Orders", "Deleted"));
    site.migrate("finish --carry", 1, &["1 delayed messages for the deleted topic Deleted"]);
    assert_eq!(site.stored(TIMER_TOPIC, &[]), [""; 0]);

    site.old().offsets.insert(("%DLQ%billing", "peek", 0), 1);
    let finish = "finish --carry --waive Deleted --ignore-group peek";
    site.configure("maxMessageSize=4096");
    site.migrate(finish, 1, &["4 messages are carried over", "1 messages for %DLQ%billing are not"]);
    // The old broker stores a carried timer again, and delivers it.
    site.old().store(TIMER_TOPIC, 0, "twin", &format!("{timer} TIMER_ROLL_TIMES=1"));
    site.old().store("Orders", 3, "twin", &timer);
    site.configure("maxMessageSize=8192");
    site.migrate(finish, 0, &["5 messages are carried over", "stop old for good within"]);
    let timers =
        ["twin Orders 1", "twin Orders 1", "retry %RETRY%billing 0"].map(|text| format!("{text} {due_ms}"));
    assert_eq!(site.stored(TIMER_TOPIC, &["REAL_TOPIC", "REAL_QID", "TIMER_OUT_MS"]), timers);
    assert_eq!(site.stored("%DLQ%billing", &["RETRY_TOPIC"]), ["small Orders", "large Orders"]);
    site.migrate("status", 1, &["is finished"]);
    site.migrate("start", 1, &["--waive carried"]);
}

#[test]
fn existing_group_leaves_the_route_to_a_broker_of_its_name() {
    let mut site = Site::start();
    site.kill_node();
    let holder = site.server.addr.to_string();
    site.old().brokers = [("new".into(), holder.clone())].into();
    site.start_node("");
    wait_until("the warning", || site.folder.read("output").contains("another system has this broker name"));
    // A change of a topic is registered before it is answered.
    site.create_lopsided_topic();
    site.migrate("plan", 1, &["a --broker-name that no old broker has"]);
    assert_eq!(site.old().brokers["new"], holder);
}
