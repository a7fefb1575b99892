//! Consumers that one broker group knows, and another one has missed.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use raftmq_cluster_tests::attack::receive_reply;
use raftmq_message::RecordIter;
use raftmq_remoting::Command as Frame;
use raftmq_remoting::encode::encode_command;
use rustix::process::{Pid, Signal, kill_process};

use super::*;

/// A client of the topic Sales, which has one queue on each broker group.
struct Client {
    stream: TcpStream,
    input: BytesMut,
}

impl Client {
    fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, input: BytesMut::new() }
    }

    fn of_a(cluster: &Cluster) -> Self {
        Self::connect(cluster.client_address(1, 10_911))
    }

    fn of_b(cluster: &Cluster) -> Self {
        Self::connect(cluster.client_address(4, 10_921))
    }

    fn call(&mut self, code: i32, fields: &str, body: &str) -> Frame {
        let pairs = fields.split_whitespace().map(|field| field.split_once('=').unwrap());
        let fields = BTreeMap::from_iter([("topic", "Sales"), ("queueId", "0")].into_iter().chain(pairs));
        self.stream.write_all(&encode_request(code, &json!(fields), body.as_bytes())).unwrap();
        std::iter::repeat_with(|| receive_reply(&mut self.stream, &mut self.input).unwrap())
            .find(Frame::is_response)
            .unwrap()
    }

    /// Returns once a pull can see the message. The body is also its tag.
    fn send(&mut self, body: &str) {
        let fields = format!("a=shop b=Sales c=TBW102 d=1 e=0 f=0 g=1000 h=0 i=TAGS\u{1}{body}");
        wait_until("the send", || self.call(request::SEND_MESSAGE_V2, &fields, body).code == 0);
        // This query waits for reput. It needs its own connection, because the broker trusts one that it has told an offset.
        Self::connect(self.stream.peer_addr().unwrap()).call(request::GET_MAX_OFFSET, "", "");
    }

    fn read_as_new_member(&mut self, group: &str) -> Vec<String> {
        self.join(group, "new", "CLUSTERING");
        let start = self.offset(request::QUERY_CONSUMER_OFFSET, group).unwrap();
        self.read(group, start)
    }

    /// Starts like a lite pull consumer that has sent no heartbeat yet.
    fn read_as_new_puller(&mut self, group: &str) -> Vec<String> {
        let stored = self.offset(request::QUERY_CONSUMER_OFFSET, group);
        let start = stored.or_else(|| self.offset(request::GET_MAX_OFFSET, group)).unwrap();
        bodies(&self.pull(group, start, "sysFlag=20 subscription=*"))
    }

    fn join(&mut self, group: &str, id: &str, model: &str) {
        self.join_with_filter(group, id, model, "*");
    }

    fn join_with_filter(&mut self, group: &str, id: &str, model: &str, tag: &str) {
        self.join_as(json!({ "groupName": group, "messageModel": model }), id, tag);
    }

    fn join_as(&mut self, mut consumer: Value, id: &str, tag: &str) {
        consumer["subscriptionDataSet"] =
            json!([{ "topic": "Sales", "subString": tag, "expressionType": "TAG", "subVersion": 0 }]);
        let heartbeat = json!({ "clientID": id, "consumerDataSet": [consumer] }).to_string();
        assert_eq!(self.call(request::HEART_BEAT, "", &heartbeat).code, 0);
    }

    fn offset(&mut self, code: i32, group: &str) -> Option<i64> {
        self.call(code, &format!("consumerGroup={group}"), "").ext.get_i64("offset").unwrap()
    }

    fn commit(&mut self, group: &str, offset: i64) {
        let fields = format!("consumerGroup={group} commitOffset={offset}");
        assert_eq!(self.call(request::UPDATE_CONSUMER_OFFSET, &fields, "").code, 0);
    }

    /// Returns the bodies. They stay in flight for an hour.
    fn pop(&mut self, group: &str, topic: &str) -> Vec<String> {
        let fields = format!(
            "consumerGroup={group} topic={topic} queueId=-1 maxMsgNums=32 invisibleTime=3600000 pollTime=0 initMode=0 expType=TAG exp=*"
        );
        bodies(&self.call(request::POP_MESSAGE, &fields, ""))
    }

    /// Stores a retry as a client does whose send-back has failed.
    fn store_retry(&mut self, group: &str, topic: &str, failures: u32, body: &str) {
        let fields = format!(
            "a=shop b=%RETRY%{group} c=TBW102 d=1 e=0 f=0 g=1000 h=0 i=RETRY_TOPIC\u{1}{topic} j={failures}"
        );
        wait_until("the send", || self.call(request::SEND_MESSAGE_V2, &fields, body).code == 0);
    }

    /// `more` adds or replaces fields.
    fn pull(&mut self, group: &str, offset: i64, more: &str) -> Frame {
        let fields = format!(
            "consumerGroup={group} queueOffset={offset} maxMsgNums=32 sysFlag=0 commitOffset=0 suspendTimeoutMillis=0 subVersion=0 {more}"
        );
        self.call(request::PULL_MESSAGE, &fields, "")
    }

    /// Pulls until the offset stays, and returns the bodies.
    fn read(&mut self, group: &str, offset: i64) -> Vec<String> {
        let answer = self.pull(group, offset, "");
        let next = answer.ext.get_i64("nextBeginOffset").unwrap().filter(|next| *next != offset);
        [bodies(&answer), next.map(|next| self.read(group, next)).unwrap_or_default()].concat()
    }

    fn answer_leader(&mut self, report: &str) {
        // The leader stores each answer before it asks again, but may not know the consumer at the first one.
        for _ in 0..3 {
            let question =
                std::iter::repeat_with(|| receive_reply(&mut self.stream, &mut self.input).unwrap())
                    .find(|frame| frame.code == request::GET_CONSUMER_RUNNING_INFO)
                    .unwrap();
            self.write(&Frame::response_to(&question, 0).with_body(report.to_owned()));
        }
    }

    fn write(&mut self, frame: &Frame) {
        let mut bytes = BytesMut::new();
        encode_command(frame, &mut bytes).unwrap();
        self.stream.write_all(&bytes).unwrap();
    }

    fn members(&mut self) -> Value {
        let answer = self.call(request::GET_CONSUMER_LIST_BY_GROUP, "consumerGroup=ledger", "");
        serde_json::from_slice::<Value>(&answer.body).unwrap()["consumerIdList"].clone()
    }
}

fn is_drained(mut client: Client) -> bool {
    String::from_utf8_lossy(&client.call(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, "", "").body)
        .contains("pod-0")
}

fn bodies(answer: &Frame) -> Vec<String> {
    RecordIter::new(&answer.body)
        .map(|record| String::from_utf8(record.unwrap().body().to_vec()).unwrap())
        .collect()
}

/// Node 4 alone has broker-b.
fn with_two_groups() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[4]);
    for command in [
        "cluster add-broker broker-b --replicas 1 --yes",
        "topic create Sales --queues 1",
        "group create ledger",
    ] {
        cluster.succeed(1, command);
    }
    cluster
}

/// Lets the first message on broker-b expire, so that a new consumer group starts at the end there.
fn age_queue(cluster: &Cluster) {
    age_queue_at(cluster, Client::of_b(cluster));
}

fn age_queue_at(cluster: &Cluster, mut client: Client) {
    client.send("expired");
    expire_first_message(cluster, &mut client);
}

fn expire_first_message(cluster: &Cluster, client: &mut Client) {
    cluster.succeed(1, "topic change Sales --retention 1s --yes");
    wait_until("the expiry", || client.offset(request::GET_MIN_OFFSET, "ledger") == Some(1));
    cluster.succeed(1, "topic change Sales --retention 1h --yes");
}

/// A subscription's time is rounded down, so it includes the messages of the last milliseconds.
fn pass_rounding_of_starts() {
    std::thread::sleep(Duration::from_millis(20));
}

#[test]
fn readers_that_began_during_an_outage_get_all_later_messages_of_that_broker_group() {
    let mut cluster = with_two_groups();
    age_queue(&cluster);
    Client::of_b(&cluster).send("before");
    cluster.kill(4);
    Client::of_a(&cluster).commit("ledger", 0);
    let mut broadcaster = Client::of_a(&cluster);
    broadcaster.join("screens", "screen", "BROADCASTING");
    wait_until("the consumer group", || cluster.run(1, "group list").1.contains("screens"));
    cluster.start(&[4]);
    Client::of_b(&cluster).send("first");
    cluster.kill(4);
    cluster.start(&[4]);
    let mut client = Client::of_b(&cluster);
    client.send("second");

    let end = client.offset(request::GET_MAX_OFFSET, "screens").unwrap();
    client.join("screens", "screen", "BROADCASTING");
    assert_eq!(client.read("screens", end), ["first", "second"]);
    assert!(client.read("screens", end).is_empty(), "only its first pull is sent back");
    assert_eq!(
        client.offset(request::QUERY_CONSUMER_OFFSET, "ledger"),
        None,
        "the consumer may want older messages too"
    );
    assert_eq!(client.offset(request::GET_MAX_OFFSET, "ledger"), Some(2));
    for (group, expected) in [("ledger", &["first", "second"][..]), ("new", &["second"])] {
        let pop = format!("consumerGroup={group} maxMsgNums=32 invisibleTime=60000 pollTime=0 initMode=1");
        assert_eq!(bodies(&client.call(request::POP_MESSAGE, &pop, "")), expected);
    }
}

#[test]
fn stopped_group_gets_the_messages_of_a_broker_group_to_which_mqadmin_has_added_its_topic() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic delete Sales --broker broker-b --yes");
    Client::of_a(&cluster).commit("ledger", 0);
    let mut client = Client::of_b(&cluster);
    let topic =
        "defaultTopic=TBW102 readQueueNums=1 writeQueueNums=1 perm=6 topicFilterType=SINGLE_TAG order=false";
    assert_eq!(client.call(request::UPDATE_AND_CREATE_TOPIC, topic, "").code, 0);
    age_queue(&cluster);
    client.send("owed");
    wait_until("the start", || client.offset(request::QUERY_CONSUMER_OFFSET, "ledger") == Some(1));
    assert_eq!(cluster.json(1, "group show ledger")["lag"], 1);
    cluster.succeed(1, "offset copy ledger copy --yes");
    assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "copy"), Some(1));
    cluster.succeed(1, "offset delete ledger Sales --yes");
    wait_until("the end of the claim", || client.offset(request::QUERY_CONSUMER_OFFSET, "ledger").is_none());
}

#[test]
fn awaited_group_keeps_its_start_through_overlapping_outages_and_holds_up_a_retirement() {
    let mut cluster = with_two_groups();
    age_queue(&cluster);
    cluster.kill(4);
    cluster.succeed(1, "group create late --broker broker-a");
    Client::of_a(&cluster).commit("late", 0);
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    cluster.start(&[4]);
    let mut client = Client::of_b(&cluster);
    client.send("owed");
    assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "late"), Some(1), "nobody can report it");
    cluster.kill(4);
    cluster.start(&[1, 2, 3, 4]);
    wait_until("the start", || {
        Client::of_b(&cluster).offset(request::QUERY_CONSUMER_OFFSET, "late") == Some(1)
    });
    cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    wait_until("the reason", || cluster.succeed(1, "cluster layout").contains("the consumer group late"));

    assert!(cluster.run(1, "topic change Sales --permission both").1.contains("break their order"));
    let mut names = (0..).map(|number| format!("a=shop b=New{number} c=TBW102 d=1 e=0 f=0 g=1000 h=0"));
    wait_until("the end of automatic creation", || {
        Client::of_b(&cluster).call(request::SEND_MESSAGE_V2, &names.next().unwrap(), "x").code == 17
    });
    assert!(
        cluster.run(1, "topic change Sales --permission both --broker broker-b").1.contains("being retired")
    );
    cluster.succeed(1, "topic create Fresh");
    assert_eq!(cluster.json(1, "topic show Fresh")["configs"][1]["permission"], "read");
}

#[test]
fn retirement_waits_for_a_device_that_has_begun_a_light_queue_only_elsewhere() {
    let cluster = with_two_groups();
    let commit = |mut client: Client, device, offset| {
        let fields = format!("consumerGroup=%LMQ%{device} topic=%LMQ%news commitOffset={offset}");
        assert_eq!(client.call(request::UPDATE_CONSUMER_OFFSET, &fields, "").code, 0);
    };
    commit(Client::of_a(&cluster), "offline", 0);
    cluster
        .succeed(1, "message send Sales news --queue broker-b/0 --property INNER_MULTI_DISPATCH=%LMQ%news");
    commit(Client::of_b(&cluster), "online", 1);
    cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    wait_until("the reason", || cluster.succeed(1, "cluster layout").contains("the light queue %LMQ%news"));
    commit(Client::of_b(&cluster), "offline", 1);
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
}

#[test]
fn returning_broker_group_knows_its_lanes_before_it_takes_a_message() {
    let mut cluster = with_two_groups();
    cluster.kill(4);
    cluster.run(1, "group create test --lane-of ledger --lane-rule TAGS='test'");
    cluster.start(&[4]);
    let mut client = Client::of_b(&cluster);
    for group in ["test", "ledger"] {
        client.send(group);
        client.join(group, "c", "CLUSTERING");
    }
    assert_eq!(client.offset(request::GET_MAX_OFFSET, "ledger"), Some(2));
    for group in ["test", "ledger"] {
        assert_eq!(client.read(group, 0), [group]);
    }
}

const JOINERS: [u64; 3] = [4, 5, 6];

/// Starts the three members of broker-b again, after they have missed the creation of the lane "test". Returns the first one that
/// logs `text`.
fn return_until(cluster: &mut Cluster, text: &str) -> u64 {
    cluster.start(&FOUNDERS);
    cluster.start(&JOINERS);
    for command in
        ["cluster add-broker broker-b --yes", "topic create Sales --queues 1", "group create ledger"]
    {
        cluster.succeed(1, command);
    }
    JOINERS.into_iter().for_each(|node| cluster.kill(node));
    // These changes keep the first leader busy.
    for number in 0..60 {
        cluster.run(1, &format!("group create earlier-{number}"));
    }
    cluster.run(1, "group create test --lane-of ledger --lane-rule TAGS='test'");
    let join = format!("--join-cluster {}", cluster.address(1, PortKind::Admin));
    let logs = JOINERS.map(|node| (node, cluster.folder.path(&format!("n{node}.log"))));
    for (node, log) in &logs {
        fs::remove_file(log).unwrap();
        cluster.spawn(*node, &join);
    }
    let began = Instant::now();
    loop {
        if let Some((node, _)) = logs.iter().find(|(_, log)| fs::read_to_string(log).unwrap().contains(text))
        {
            return *node;
        }
        assert!(began.elapsed() < TIMEOUT, "no node has logged {text}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn check_missed_lane(cluster: &Cluster, node: u64) {
    let address = cluster.client_address(node, 10_921);
    wait_until("the port", || TcpStream::connect(address).is_ok());
    let mut client = Client::connect(address);
    for group in ["test", "ledger"] {
        client.send(group);
    }
    for group in ["test", "ledger"] {
        client.join(group, "c", "CLUSTERING");
        assert_eq!(BTreeSet::from_iter(client.read(group, 0)), [group.to_owned()].into());
    }
}

#[test]
fn next_leader_finishes_the_return_of_a_broker_group() {
    let mut cluster = Cluster::new();
    let leader = return_until(&mut cluster, "earlier-");
    cluster.kill(leader);
    check_missed_lane(&cluster, JOINERS.into_iter().find(|node| *node != leader).unwrap());
}

#[test]
fn slow_followers_do_not_end_the_return_of_a_broker_group() {
    let mut cluster = Cluster::new();
    let leader = return_until(&mut cluster, "serves as leader");
    let followers = JOINERS.iter().filter(|node| **node != leader);
    let pids: Vec<_> = followers.map(|node| Pid::from_child(&cluster.processes[node])).collect();
    let signal = |signal| pids.iter().for_each(|pid| kill_process(*pid, signal).unwrap());
    signal(Signal::STOP);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // This outlasts the leader's patience with other broker groups.
            std::thread::sleep(Duration::from_millis(1800));
            signal(Signal::CONT);
        });
        check_missed_lane(&cluster, leader);
    });
}

#[test]
fn missed_deletion_judges_a_delayed_message_by_the_time_of_its_send() {
    let mut cluster = with_two_groups();
    cluster.succeed(1, "message send Sales reminder --queue broker-b/0 --delay 2s");
    cluster.succeed(1, "topic create Used --queues 1");
    cluster.kill(4);
    cluster.run(1, "topic delete Used --yes");
    cluster.run(1, "topic delete Sales --yes");
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    cluster.start(&[4]);
    wait_until("the delivery", || {
        Client::of_b(&cluster).offset(request::GET_MAX_OFFSET, "ledger") == Some(1)
    });
    let waiting = "a=shop b=Used c=TBW102 d=1 e=0 f=0 g=1000 h=0 i=DELAY\u{1}18";
    assert_eq!(Client::of_b(&cluster).call(request::SEND_MESSAGE_V2, waiting, "newer").code, 0);
    cluster.start(&FOUNDERS);
    wait_until("the deletion", || !cluster.succeed(4, "topic list").contains("Sales"));
    assert!(cluster.succeed(4, "topic list").contains("Used"));
}

#[test]
fn consumer_on_one_broker_group_keeps_its_offsets_on_all() {
    let cluster = with_two_groups();
    let mut on_a = Client::of_a(&cluster);
    on_a.send("first");
    on_a.commit("ledger", 1);
    let mut on_b = Client::of_b(&cluster);
    on_b.join("ledger", "returning", "CLUSTERING");
    wait_until("the offset", || cluster.json(1, "group show ledger")["queues"][0]["committed"] == 1);
    let (status, output) = cluster.run(1, "offset delete ledger Sales --yes");
    assert!(status != 0 && output.contains("subscribe to Sales on broker-b"), "{status}: {output}");
    assert_eq!(on_a.offset(request::QUERY_CONSUMER_OFFSET, "ledger"), Some(1));
}

#[test]
fn deferred_retries_can_be_given_up_on_a_broker_group_without_their_topic() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic create Solo --queues 1 --broker broker-a");
    let join = |id: &str, topics: &[&str]| {
        let subscription = |topic| json!({ "topic": topic, "subString": "*", "expressionType": "TAG" });
        let consumer = json!({
            "groupName": "ledger",
            "messageModel": "CLUSTERING",
            "consumeType": "CONSUME_PASSIVELY",
            "subscriptionDataSet": Vec::from_iter(topics.iter().map(subscription)),
        });
        let mut client = Client::of_b(&cluster);
        let heartbeat = json!({ "clientID": id, "consumerDataSet": [consumer] }).to_string();
        assert_eq!(client.call(request::HEART_BEAT, "", &heartbeat).code, 0);
        client
    };
    let mut old = join("old", &["%RETRY%ledger", "Sales"]);
    let new = join("new", &["%RETRY%ledger", "Sales", "Solo", "Deleted"]);
    for origin in ["Solo", "Deleted"] {
        old.store_retry("ledger", origin, 0, "failed");
    }
    let deferred = || cluster.json(1, "group show ledger")["deferred"].clone();
    wait_until("the pull", || {
        let answer = old.pull("ledger", 0, "topic=%RETRY%ledger");
        assert!(bodies(&answer).is_empty());
        answer.ext.get_i64("nextBeginOffset").unwrap() == Some(2)
    });
    let commit = "consumerGroup=ledger commitOffset=2 topic=%RETRY%ledger";
    assert_eq!(old.call(request::UPDATE_CONSUMER_OFFSET, commit, "").code, 0);
    wait_until("the deferral", || deferred() == 2);
    drop(new);
    cluster.succeed(1, "group discard-deferred ledger --topic Solo --yes");
    assert_eq!(deferred(), 1);
    assert_ne!(cluster.run(1, "group discard-deferred ledger --topic Misspelt --yes").0, 0);
    cluster.succeed(1, "group discard-deferred ledger --topic Deleted --yes");
    assert_eq!(deferred(), 0);
}

#[test]
fn retries_on_a_broker_group_without_their_topic_reach_consumers_that_pop() {
    let cluster = with_two_groups();
    for command in [
        "topic create Solo --queues 1 --broker broker-a",
        "group create busy",
        "group create base",
        "offset reset base Solo --to first --yes",
        "group create canary --lane-of base --lane-rule 50%",
    ] {
        cluster.succeed(1, command);
    }
    let [mut on_a, mut on_b] = [Client::of_a(&cluster), Client::of_b(&cluster)];
    // Only "busy" also pops on the broker group that has the retries.
    for group in ["ledger", "busy", "canary"] {
        on_b.store_retry(group, "Solo", 99, "dead");
        on_b.store_retry(group, "Solo", 1, "failed");
        for body in ["failed", "dead"] {
            let mut received = Vec::new();
            wait_until(&format!("{body} in {group}"), || {
                received = on_a.pop(group, "Solo");
                if group == "busy" && body == "dead" {
                    assert!(on_b.pop(group, "Sales").is_empty());
                }
                !received.is_empty()
            });
            assert_eq!(received, [body], "{group}");
            if body == "failed" {
                cluster.succeed(1, &format!("dlq resend {group} --all --yes"));
            }
        }
    }
    wait_until("a lag of only the messages in flight", || cluster.json(1, "group show ledger")["lag"] == 2);
}

#[test]
fn large_retry_waits_through_a_restart_until_its_topic_is_popped_on_another_broker_group() {
    let mut cluster = with_two_groups();
    cluster.succeed(1, "topic create Solo --queues 1 --broker broker-a");
    let large = "x".repeat(800 << 10);
    for body in [&*large, "small"] {
        Client::of_b(&cluster).store_retry("ledger", "Solo", 1, body);
    }
    cluster.kill(4);
    cluster.start(&[4]);
    let mut on_b = Client::of_b(&cluster);
    wait_until("the deferral", || {
        on_b.pop("ledger", "Sales").is_empty() && cluster.json(1, "group show ledger")["deferred"] == 2
    });
    let mut on_a = Client::of_a(&cluster);
    let mut sizes = Vec::new();
    wait_until("the retries", || {
        sizes.extend(on_a.pop("ledger", "Solo").iter().map(String::len));
        sizes.len() >= 2
    });
    assert_eq!(sizes, [large.len(), 5]);
}

#[test]
fn canary_gets_no_resent_message_of_its_base_group_from_a_broker_group_without_the_topic() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic create Solo --queues 1 --broker broker-a");
    cluster.succeed(1, "group create canary --lane-of ledger --lane-rule 50%");
    let [mut on_a, mut on_b] = [Client::of_a(&cluster), Client::of_b(&cluster)];
    on_b.store_retry("ledger", "Solo", 0, "resent");
    wait_until("the deferral", || {
        on_b.pop("ledger", "Sales").is_empty() && cluster.json(1, "group show ledger")["deferred"] == 1
    });
    for body in ["first", "second"] {
        on_b.store_retry("canary", "Solo", 1, body);
        let mut received = Vec::new();
        wait_until(body, || {
            received = on_a.pop("canary", "Solo");
            !received.is_empty()
        });
        assert_eq!(received, [body]);
    }
    wait_until("the base group's message", || on_a.pop("ledger", "Solo") == ["resent"]);
}

#[test]
fn retirement_hands_over_a_large_dead_letter() {
    let cluster = with_two_groups();
    Client::of_b(&cluster).store_retry("ledger", "Sales", 99, &"x".repeat(800 << 10));
    cluster.succeed(1, "cluster retire-broker broker-b --yes");
    wait_until("the copy", || cluster.json(1, "dlq list ledger")["items"][0]["broker"] == "broker-a");
}

#[test]
fn retry_that_an_ended_lane_has_on_a_broker_group_without_its_topic_reaches_a_base_group_that_pops() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic create Solo --queues 1 --broker broker-a");
    cluster.succeed(1, "group create canary --lane-of ledger --lane-rule 50%");
    Client::of_b(&cluster).store_retry("canary", "Solo", 1, "failed");
    cluster.succeed(1, "group change canary --end-lane --yes");
    let mut on_a = Client::of_a(&cluster);
    wait_until("the retry", || on_a.pop("ledger", "Solo") == ["failed"]);
}

#[test]
fn figures_of_a_silent_broker_group_are_unknown() {
    let mut cluster = with_two_groups();
    cluster.kill(4);
    let mut status = String::new();
    wait_until("the finding", || {
        status = cluster.run(1, "status").1;
        status.contains("[broker-silent]")
    });
    let row = status.lines().find(|line| line.starts_with("broker-b")).unwrap();
    assert!(row.split_whitespace().skip(2).all(|cell| cell == "unknown"), "{status}");
}

#[test]
fn broker_groups_agree_on_a_drain() {
    let cluster = with_two_groups();
    let join = |mut client: Client, id| {
        client.join("ledger", id, "CLUSTERING");
        client
    };
    let mut on_a = join(Client::of_a(&cluster), "drained");
    let on_b = join(Client::of_b(&cluster), "drained");
    let mut other = join(Client::of_b(&cluster), "other");
    on_a.send("slow");
    wait_until("the message", || on_a.read("ledger", 0) == ["slow"]);
    cluster.succeed(1, "group change ledger --drain drained");
    // Nothing shows that a broker group has looked at a drain and left it as it is.
    let let_rounds_pass = || std::thread::sleep(std::time::Duration::from_secs(6));
    let_rounds_pass();
    assert_eq!(other.members().as_array().unwrap().len(), 2, "the consumer still works on broker-a");
    on_a.commit("ledger", 1);
    wait_until("the drain", || other.members() == json!(["other"]));

    drop(on_b);
    let _reconnected = join(Client::of_b(&cluster), "drained");
    let_rounds_pass();
    assert_eq!(other.members(), json!(["other"]));
    drop(on_a);
    wait_until("the end of the drain", || other.members().as_array().unwrap().len() == 2);
}

#[test]
fn lite_pull_consumer_keeps_its_first_start_unless_it_seeks() {
    let cluster = with_two_groups();
    age_queue(&cluster);
    for (seeks, expected) in [(true, None), (false, Some(1))] {
        let mut client = Client::of_b(&cluster);
        assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "ledger"), None);
        if seeks {
            client.offset(request::GET_MIN_OFFSET, "ledger");
        }
        let end = client.offset(request::GET_MAX_OFFSET, "ledger").unwrap();
        client.pull("ledger", end, "sysFlag=20 subscription=*");
        assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "ledger"), expected);
    }
}

#[test]
fn broadcaster_that_forgets_its_offsets_in_an_outage_gets_its_backlog() {
    let mut cluster = with_two_groups();
    let mut on_a = Client::of_a(&cluster);
    let mut client = Client::of_b(&cluster);
    ["processed", "backlog"].into_iter().for_each(|body| client.send(body));
    on_a.join("ledger", "screen", "BROADCASTING");
    client.join("ledger", "screen", "BROADCASTING");
    let report = r#"{"mqTable":{{"brokerName":"broker-b","queueId":0,"topic":"Sales"}:{"commitOffset":1}}}"#;
    client.answer_leader(report);
    // It can also lose its route and keep its connection.
    assert!(client.read("ledger", 2).is_empty());
    let end = client.offset(request::GET_MAX_OFFSET, "ledger").unwrap();
    assert_eq!(client.read("ledger", end), ["backlog"]);
    cluster.kill(4);
    drop(on_a);
    cluster.start(&[4]);
    let mut client = Client::of_b(&cluster);
    client.send("later");
    client.join("ledger", "screen", "BROADCASTING");
    let end = client.offset(request::GET_MAX_OFFSET, "ledger").unwrap();
    assert_eq!(client.read("ledger", end), ["backlog", "later"]);
}

#[test]
fn offsets_from_before_a_restore_skip_no_new_message() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "topic create Sales --queues 1");
    cluster.succeed(1, "group create stopping");
    Client::of_a(&cluster).send("saved");
    cluster.succeed(1, "backup backups");
    let address = cluster.restore_first_group("");
    wait_until("the leader", || cluster.run(1, "topic list").1.contains("Sales"));
    let mut client = Client::connect(address);
    ["first", "second"].into_iter().for_each(|body| client.send(body));
    for stale in [9, 2] {
        client.commit("stopping", stale);
        assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "stopping"), Some(1));
    }
    for (group, id, model, stale) in [
        ("running", "a", "CLUSTERING", 2),
        ("screens", "a", "BROADCASTING", 9),
        ("screens", "b", "BROADCASTING", 3),
        // This one has restarted before it could save its new offset.
        ("screens", "b", "BROADCASTING", 2),
    ] {
        let mut consumer = Client::connect(address);
        consumer.join(group, id, model);
        assert_eq!(consumer.read(group, stale), ["first", "second"]);
    }
    // One member that has gone back proves nothing about another.
    client.commit("running", 3);
    assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "running"), Some(1));
    client.join("running", "b", "CLUSTERING");
    assert_eq!(client.read("running", 3), ["first", "second"]);
    client.commit("running", 3);
    assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "running"), Some(3));
    client.join("screens", "new", "BROADCASTING");
    let end = client.offset(request::GET_MAX_OFFSET, "screens").unwrap();
    assert!(client.read("screens", end).is_empty());

    // Old Java answers a reset by forgetting its offset, and asks for the end.
    let mut old = Client::connect(address);
    assert_eq!(old.pull("screens", 2, "").code, 25, "it has to register first");
    old.join("screens", "old", "BROADCASTING");
    old.pull("screens", 2, "");
    let end = old.offset(request::GET_MAX_OFFSET, "screens").unwrap();
    assert_eq!(old.read("screens", end), ["first", "second"]);
    // Consumers that have left their old offsets behind can reconnect without repetitions.
    client.send("third");
    assert_eq!(old.read("screens", end), ["third"]);
    for (group, id, model) in [("screens", "old", "BROADCASTING"), ("running", "a", "CLUSTERING")] {
        let mut consumer = Client::connect(address);
        consumer.join(group, id, model);
        assert!(consumer.read(group, 4).is_empty(), "{group}");
    }
    // A lite pull consumer goes on committing the lost messages that it has fetched.
    let lite = "sysFlag=20 subscription=*";
    client.pull("lite", 2, lite);
    let mut client = Client::connect(address);
    assert_eq!(bodies(&client.pull("lite", 1, lite)).len(), 3);
    for (committed, stored) in [(2, 1), (4, 4)] {
        client.commit("lite", committed);
        assert_eq!(client.offset(request::QUERY_CONSUMER_OFFSET, "lite"), Some(stored));
    }

    std::fs::remove_dir_all(cluster.folder.path("backups")).unwrap();
    cluster.succeed(1, "backup backups");
    let address = cluster.restore_first_group("");
    wait_until("the leader", || cluster.run(1, "topic list").1.contains("Sales"));
    for (id, offset, expected) in [("absent", 2, &["first", "second", "third"][..]), ("new", 3, &["third"])] {
        let mut consumer = Client::connect(address);
        consumer.join("screens", id, "BROADCASTING");
        assert_eq!(consumer.read("screens", offset), expected, "after a second restore");
    }
}

#[test]
fn timeline_follows_a_copy_that_a_client_has_sent_to_another_broker_group() {
    let cluster = with_two_groups();
    let mut home = Client::of_a(&cluster);
    let mut other = Client::of_b(&cluster);
    other.join("ledger", "pod", "CLUSTERING");
    let send = |client: &mut Client, fields: &str, properties: &str| {
        let fields =
            format!("a=shop c=TBW102 d=1 e=0 f=0 g=1000 h=0 {fields} i=UNIQ_KEY\u{1}ID\u{2}{properties}");
        wait_until("the send", || client.call(request::SEND_MESSAGE_V2, &fields, "poison").code == 0);
        client.offset(request::GET_MAX_OFFSET, "ledger");
    };
    let wait_for = |state: &str, last_event: &str| {
        wait_until(state, || {
            let (_, text, ..) = cluster.run(1, "message show Sales broker-a/0/0 --json");
            let shown: Value = serde_json::from_str(&text).unwrap_or_default();
            shown["consumption"][0]["state"] == state
                && shown["timeline"].as_array().unwrap().last().unwrap()["kind"] == last_event
        });
    };
    home.commit("ledger", 0);
    send(&mut home, "b=Sales", "");
    home.commit("ledger", 1);
    wait_for("consumed", "consumed");
    let copy = "RETRY_TOPIC\u{1}Sales\u{2}ORIGIN_MESSAGE_ID\u{1}ID\u{2}DELAY\u{1}18";
    send(&mut other, "b=%RETRY%ledger j=1 l=2", copy);
    wait_for("retrying", "waiting");
    send(&mut other, "b=%RETRY%ledger j=17 l=2", copy);
    wait_for("dead", "dead_letter");
    home.join("ledger", "pod", "CLUSTERING");
    let commit_retries = |client: &mut Client, offset: i64| {
        let fields = format!("topic=%RETRY%ledger consumerGroup=ledger commitOffset={offset}");
        wait_until("the commit", || client.call(request::UPDATE_CONSUMER_OFFSET, &fields, "").code == 0);
    };
    send(&mut home, "b=%RETRY%ledger j=1 l=2", "RETRY_TOPIC\u{1}Sales\u{2}ORIGIN_MESSAGE_ID\u{1}ID");
    commit_retries(&mut home, 0);
    commit_retries(&mut home, 1);
    wait_for("consumed", "consumed");
    send(&mut other, "b=%RETRY%ledger j=17 l=2", "RETRY_TOPIC\u{1}Sales");
    wait_for("dead", "dead_letter");
}

#[test]
fn group_that_the_backup_lacks_gets_everything_since_the_restore() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "topic create Sales --queues 1");
    age_queue_at(&cluster, Client::of_a(&cluster));
    Client::of_a(&cluster).send("saved");
    cluster.succeed(1, "backup backups");
    let address = cluster.restore_first_group("");
    wait_until("the leader", || cluster.run(1, "group create ledger").0 == 0);
    let mut running = Client::connect(address);
    running.send("first");
    pass_rounding_of_starts();
    running.join("ledger", "running", "CLUSTERING");
    running.send("second");
    wait_until("the lag", || cluster.json(1, "group show ledger")["lag"] == 2);
    cluster.succeed(1, "offset copy ledger copy --yes");
    for group in ["rewound", "stopped"] {
        Client::connect(address).join(group, "pod", "CLUSTERING");
    }
    cluster.succeed(1, "offset reset rewound Sales --to last --rewind-only --yes");
    for group in ["ledger", "copy", "rewound"] {
        assert_eq!(Client::connect(address).read_as_new_member(group), ["first", "second"], "{group}");
    }
    assert!(Client::connect(address).read_as_new_puller("lite").is_empty(), "it may be seeking the end");
    assert_eq!(running.read("ledger", 3), ["first", "second"]);
    cluster.succeed(1, "group create popping");
    let pop = "consumerGroup=popping queueId=-1 maxMsgNums=32 invisibleTime=60000 pollTime=0 initMode=1";
    let popped = Client::connect(address).call(request::POP_MESSAGE, pop, "");
    assert_eq!(bodies(&popped), ["first", "second"], "its heartbeat comes later");

    std::fs::remove_dir_all(cluster.folder.path("backups")).unwrap();
    cluster.succeed(1, "backup backups");
    let address = cluster.restore_first_group("");
    wait_until("the leader", || cluster.run(1, "group create later").0 == 0);
    assert_eq!(Client::connect(address).read_as_new_member("stopped"), ["first", "second"]);
}

#[test]
fn start_in_a_recreated_topic_outlasts_a_restart_and_ends_with_the_offsets() {
    let mut cluster = with_two_groups();
    let mut client = Client::of_b(&cluster);
    let expected =
        [("absent", &["earlier", "owed"][..]), ("anew", &["owed"]), ("deleted", &[]), ("dropped", &[])];
    client.send("old");
    for (group, _) in expected {
        cluster.succeed(1, &format!("group create {group}"));
        client.commit(group, 1);
    }
    cluster.succeed(1, "topic delete Sales --yes");
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-b");
    // This group starts anew, but a running member might still have its old offset.
    client.commit("anew", 0);
    cluster.succeed(1, "offset delete anew Sales --yes");
    age_queue(&cluster);
    client.send("earlier");
    pass_rounding_of_starts();
    expected.iter().for_each(|(group, _)| client.join(group, "first", "CLUSTERING"));
    client.send("owed");

    cluster.kill(4);
    cluster.start(&[4]);
    wait_until("the leader", || cluster.run(1, "offset delete dropped Sales --yes").0 == 0);
    cluster.succeed(1, "group delete deleted --yes");
    for (group, bodies) in expected {
        assert_eq!(Client::of_b(&cluster).read_as_new_member(group), bodies, "{group}");
    }
}

/// Returns a client of broker-b, on which Sales has been deleted under these readers, and now is an old topic with one message.
fn recreate_topic(cluster: &Cluster, readers: &[&str]) -> Client {
    let mut client = Client::of_b(cluster);
    client.send("old");
    for group in readers {
        cluster.succeed(1, &format!("group create {group}"));
        client.commit(group, 1);
    }
    cluster.succeed(1, "topic delete Sales --yes");
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-b");
    age_queue(cluster);
    client.send("owed");
    pass_rounding_of_starts();
    client
}

#[test]
fn copies_and_pull_consumers_get_the_start_in_a_recreated_topic() {
    let cluster = with_two_groups();
    recreate_topic(&cluster, &["joined", "silent", "lite", "deleted", "dropped"]).join(
        "joined",
        "pod",
        "CLUSTERING",
    );
    for group in ["joined", "silent"] {
        wait_until("the lag", || cluster.json(1, &format!("group show {group}"))["lag"] == 1);
        cluster.succeed(1, &format!("offset copy {group} {group}-copy --yes"));
        assert_eq!(Client::of_b(&cluster).read_as_new_member(&format!("{group}-copy")), ["owed"], "{group}");
    }
    assert_eq!(Client::of_b(&cluster).read_as_new_puller("lite"), ["owed"]);
    cluster.succeed(1, "group delete deleted --yes");
    cluster.succeed(1, "offset delete dropped Sales --yes");
    for group in ["deleted", "dropped"] {
        assert!(Client::of_b(&cluster).read_as_new_member(group).is_empty(), "{group}");
    }
}

#[test]
fn stopped_former_reader_gets_a_topic_that_is_recreated_on_more_broker_groups() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic delete Sales --broker broker-b --yes");
    Client::of_a(&cluster).commit("ledger", 0);
    cluster.succeed(1, "topic delete Sales --yes");
    cluster.succeed(1, "topic create Sales --queues 1");
    let mut client = Client::of_b(&cluster);
    client.send("early");
    wait_until("the lag", || cluster.json(1, "group show ledger")["lag"] == 1);
    expire_first_message(&cluster, &mut client);
    client.send("owed");
    pass_rounding_of_starts();
    assert_eq!(client.read_as_new_member("ledger"), ["owed"]);
}

#[test]
fn retirement_waits_for_a_stopped_former_reader_of_a_recreated_topic() {
    let cluster = with_two_groups();
    let mut client = recreate_topic(&cluster, &["stopped"]);
    wait_until("the lag", || cluster.json(1, "group show stopped")["lag"] == 1);
    cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    wait_until("the wait", || cluster.succeed(1, "cluster layout").contains("consumer group stopped"));
    assert_eq!(client.read_as_new_member("stopped"), ["owed"]);
}

#[test]
fn subscriber_of_a_young_topic_keeps_its_start_when_the_topic_ages() {
    let cluster = with_two_groups();
    Client::of_b(&cluster).join("ledger", "crashed", "CLUSTERING");
    age_queue(&cluster);
    let mut client = Client::of_b(&cluster);
    client.send("owed");
    pass_rounding_of_starts();
    let unforced = "group=ledger timestamp=-1 isForce=false offset=-1 queueId=-1";
    assert_eq!(client.call(request::INVOKE_BROKER_TO_RESET_OFFSET, unforced, "").code, 0);
    assert_eq!(client.read_as_new_member("ledger"), ["owed"]);
}

#[test]
fn shrink_waits_for_a_group_that_has_only_subscribed_to_a_recreated_topic() {
    let cluster = with_two_groups();
    let mut client = recreate_topic(&cluster, &["joined", "pulling", "filtering"]);
    cluster.succeed(1, "topic resize Sales --queues 2 --yes");
    let fields = "a=shop b=Sales c=TBW102 d=1 e=1 f=0 g=1000 h=0";
    assert_eq!(client.call(request::SEND_MESSAGE_V2, fields, "last").code, 0);
    pass_rounding_of_starts();
    Client::of_b(&cluster).join("joined", "pod", "CLUSTERING");
    Client::of_b(&cluster).join_as(
        json!({ "groupName": "pulling", "consumeType": "CONSUME_ACTIVELY" }),
        "pod",
        "*",
    );
    // This consumer passes the queue without a commit.
    let mut filtering = Client::of_b(&cluster);
    filtering.join_with_filter("filtering", "pod", "CLUSTERING", "other");
    for offset in [0, 1] {
        filtering.pull("filtering", offset, "queueId=1 sysFlag=20 subscription=other");
    }

    let plan = cluster.succeed(1, "topic resize Sales --queues 1 --yes --detach");
    assert!(plan.contains("removal waits") && !plan.contains("No consumer group"), "{plan}");
    for group in ["joined", "pulling"] {
        wait_until(group, || {
            cluster.succeed(1, "cluster layout").contains(&format!("consumer group {group}"))
        });
        assert_eq!(bodies(&client.pull(group, 0, "queueId=1 sysFlag=4 subscription=*")), ["last"]);
        let commit = format!("consumerGroup={group} queueId=1 commitOffset=1");
        assert_eq!(client.call(request::UPDATE_CONSUMER_OFFSET, &commit, "").code, 0);
    }
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
}

#[test]
fn consumer_that_never_commits_filtered_messages_passes_a_barrier() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic delete Sales --broker broker-b --yes");
    cluster.succeed(1, "group change ledger --orderly true");
    let mut client = Client::of_a(&cluster);
    client.commit("ledger", 0);
    client.send("viewed");
    cluster.succeed(1, "topic resize Sales --queues 2 --yes");
    client.send("paid");
    client.join_with_filter("ledger", "pod", "CLUSTERING", "paid");
    wait_until("the newer message", || {
        bodies(&client.pull("ledger", 1, "sysFlag=20 subscription=paid")) == ["paid"]
    });
}

#[test]
fn orderly_group_that_is_rewound_to_before_a_spread_waits_for_the_older_messages() {
    let cluster = with_two_groups();
    cluster.succeed(1, "topic delete Sales --broker broker-b --yes");
    cluster.succeed(1, "group change ledger --orderly true");
    let [mut on_a, mut on_b] = [Client::of_a(&cluster), Client::of_b(&cluster)];
    on_a.send("packed");
    on_a.commit("ledger", 1);
    cluster.succeed(1, "topic spread Sales --yes");
    let spread_ms = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis();
    on_b.send("shipped");
    on_a.join("ledger", "pod", "CLUSTERING");
    on_b.join("ledger", "pod", "CLUSTERING");
    let is_held = || cluster.json(1, "group show ledger")["held_topics"] == json!(["Sales"]);
    wait_until("the end of the barrier", || !is_held());
    assert_eq!(on_b.read("ledger", 0), ["shipped"]);

    cluster.succeed(1, "offset reset ledger Sales --to first --yes");
    assert!(is_held());
    assert_eq!(on_a.read("ledger", 0), ["packed"]);
    assert!(on_b.read("ledger", 0).is_empty());
    on_a.commit("ledger", 1);
    wait_until("the newer message", || on_b.read("ledger", 0) == ["shipped"] && !is_held());
    let since_spread = format!("group=ledger timestamp={spread_ms} isForce=true offset=-1 queueId=-1");
    assert_eq!(on_b.call(request::INVOKE_BROKER_TO_RESET_OFFSET, &since_spread, "").code, 0);
    assert!(!is_held());
}

#[test]
fn broadcaster_that_never_commits_keeps_its_place_only_until_it_restarts() {
    let cluster = with_two_groups();
    let subscription = json!({ "topic": "Sales", "subString": "*" });
    let consumer = json!({ "groupName": "ledger", "messageModel": "BROADCASTING", "consumeType": "CONSUME_ACTIVELY", "subscriptionDataSet": [subscription] });
    let body = json!({ "clientID": "screen", "consumerDataSet": [consumer] }).to_string();
    let mut heartbeat = Frame::request(request::HEART_BEAT, Default::default()).with_body(body);
    heartbeat.language = raftmq_remoting::command::language::JAVA;
    heartbeat.version = 475;
    for (started_ms, expected) in [(1000, &[][..]), (1000, &["after", "before", "after"]), (2000, &["after"])]
    {
        let mut client = Client::of_b(&cluster);
        client.send("before");
        client.write(&heartbeat);
        while !receive_reply(&mut client.stream, &mut client.input).unwrap().is_response() {}
        let end = client.offset(request::GET_MAX_OFFSET, "ledger").unwrap();
        client.pull("ledger", end, "");
        let settings =
            json!({ "autoCommit": "false", "PROP_CONSUMER_START_TIMESTAMP": started_ms.to_string() });
        Client::of_b(&cluster).send("after");
        client.answer_leader(&json!({ "properties": settings }).to_string());
        // Only its first start is served at once. After a refusal, it asks for the end again.
        if !expected.is_empty() {
            let end = client.offset(request::GET_MAX_OFFSET, "ledger").unwrap();
            assert_eq!(client.read("ledger", end), expected);
        }
    }
}

#[test]
fn tool_cannot_open_queues_before_a_spread_has_its_barrier() {
    let mut cluster = with_two_groups();
    cluster.succeed(1, "topic delete Sales --broker broker-b --yes");
    // The change waits for the name server of this node.
    cluster.kill(3);
    wait_until("the spread", || cluster.run(1, "topic spread Sales --yes --detach").0 == 0);
    wait_until("the wait", || cluster.succeed(1, "cluster layout").contains("name server"));
    let open =
        "defaultTopic=TBW102 readQueueNums=1 writeQueueNums=1 perm=6 topicFilterType=SINGLE_TAG order=false";
    let refusal = Client::of_b(&cluster).call(request::UPDATE_AND_CREATE_TOPIC, open, "");
    assert!(refusal.remark.unwrap().contains("being spread"));
    assert!(
        cluster.run(1, "topic change Sales --permission read --broker broker-a").1.contains("being spread")
    );
    cluster.start(&[3]);
    wait_until("the switch", || cluster.json(1, "topic show Sales")["configs"][1]["permission"] == "both");
}

#[test]
fn change_for_the_cluster_is_refused_whole_in_a_resize_and_made_whole_after_it() {
    let mut cluster = with_two_groups();
    cluster.succeed(1, "topic delete Sales --broker broker-a --yes");
    cluster.kill(3);
    wait_until("the resize", || cluster.run(1, "topic resize Sales --queues 2 --yes --detach").0 == 0);
    wait_until("the wait", || cluster.succeed(1, "cluster layout").contains("name server"));
    for change in ["--permission read", "--queues 3"] {
        assert_eq!(cluster.run(1, &format!("topic change Sales {change} --yes")).0, 6);
    }
    cluster.succeed(1, "cluster cancel --yes");
    wait_until("the change", || cluster.run(1, "topic change Sales --permission read --yes").0 != 6);
    assert_eq!(cluster.json(1, "topic show Sales")["configs"][0]["permission"], "read");
}

#[test]
fn later_parts_of_a_consumer_group_keep_its_order_its_pause_and_the_retention_of_its_dead_letters() {
    let cluster = with_two_groups();
    for command in [
        "group create paused --orderly true --broker broker-a",
        "group pause paused",
        "group create paused",
        "group change ledger --orderly true --broker broker-a",
        "topic delete Sales --broker broker-b --yes",
        "topic create %DLQ%ledger --broker broker-a",
        "topic change %DLQ%ledger --retention 30d --yes",
    ] {
        cluster.succeed(1, command);
    }
    Client::of_a(&cluster).commit("ledger", 0);
    cluster.succeed(1, "topic spread Sales --yes");
    let mut client = Client::of_b(&cluster);
    let all: Value =
        serde_json::from_slice(&client.call(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, "", "").body).unwrap();
    let [paused, ledger] = ["paused", "ledger"].map(|name| &all["subscriptionGroupTable"][name]);
    assert_eq!([&paused["consumeMessageOrderly"], &ledger["consumeMessageOrderly"]], [true, true]);
    assert_eq!(paused["attributes"]["consume.paused"], "true");

    client.send("poison");
    cluster.succeed(1, "message skip Sales broker-b/0/0 --group ledger --yes");
    wait_until("the retention", || {
        cluster.json(1, "topic show %DLQ%ledger")["configs"][1]["attributes"]["retention.ms"] == "2592000000"
    });
}

#[test]
fn missed_drain_spares_the_next_consumer_with_the_same_id() {
    let mut cluster = with_two_groups();
    let mut old = Client::of_a(&cluster);
    old.join("ledger", "pod-0", "CLUSTERING");
    cluster.kill(4);
    cluster.run(1, "group change ledger --drain pod-0");
    assert!(is_drained(Client::of_a(&cluster)));
    // A change counts as missed only after some seconds.
    std::thread::sleep(std::time::Duration::from_secs(3));
    drop(old);
    wait_until("the end of the drain", || !is_drained(Client::of_a(&cluster)));
    cluster.start(&[4]);
    wait_until("a later change", || cluster.run(1, "group change ledger --max-retries 3").0 == 0);
    assert!(!is_drained(Client::of_b(&cluster)));
}

#[test]
fn drain_ends_on_a_broker_group_that_has_seen_only_the_next_consumer() {
    let cluster = with_two_groups();
    let mut old = Client::of_a(&cluster);
    old.join("ledger", "pod-0", "CLUSTERING");
    cluster.succeed(1, "group change ledger --drain pod-0");
    // Nothing shows that the leaders have looked at the drain.
    std::thread::sleep(std::time::Duration::from_secs(4));
    let mut new = Client::of_b(&cluster);
    new.join("ledger", "pod-0", "CLUSTERING");
    assert!(is_drained(Client::of_b(&cluster)));
    drop(old);
    wait_until("the end of the drain", || {
        !is_drained(Client::of_a(&cluster)) && !is_drained(Client::of_b(&cluster))
    });
}

#[test]
fn drain_ends_although_a_new_leader_has_seen_only_the_next_consumer() {
    let cluster = with_two_groups();
    let lead = |node: u64| {
        let transfer = format!("member transfer {node} --broker broker-a --yes");
        wait_until("the transfer", || cluster.run(1, &transfer).0 == 0);
    };
    lead(2);
    let mut old = Client::of_b(&cluster);
    old.join("ledger", "pod-0", "CLUSTERING");
    cluster.succeed(1, "group change ledger --drain pod-0");
    // Nothing shows that the leaders have looked at the drain.
    std::thread::sleep(std::time::Duration::from_secs(4));
    let mut new = Client::of_a(&cluster);
    new.join("ledger", "pod-0", "CLUSTERING");
    lead(3);
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(is_drained(Client::of_a(&cluster)));
    drop(old);
    wait_until("the end of the drain", || {
        !is_drained(Client::of_a(&cluster)) && !is_drained(Client::of_b(&cluster))
    });
}

#[test]
fn resize_from_or_to_a_single_queue_takes_the_sends_of_both_routes_in_one_queue() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for (topic, before, after) in [("Grown", 1, 4), ("Shrunk", 4, 1)] {
        cluster.succeed(1, &format!("topic create {topic} --queues {before}"));
        let plan = cluster.succeed(1, &format!("topic resize {topic} --queues {after} --preview"));
        assert!(plan.contains("queue 0"), "{plan}");
    }
}
