//! Which messages a consumer group receives, and from where: filters, broadcasting, offset resets and reads from followers.

use std::sync::{Arc, Mutex};

use raftmq_client::{MessageModel, MessageSelector};
use raftmq_cluster_tests::test_consumer::ConsumePredicate;
use raftmq_remoting::body::KvTable;
use raftmq_remoting::fastjson;
use serde_json::json;

use super::*;

const UPDATE_GROUP_CODE: i32 = 200;
const RESET_OFFSETS_CODE: i32 = 222;
const RUNTIME_INFO_CODE: i32 = 28;

/// Returns a shared list, and a listener callback that appends each message's body to the list and reports success.
fn create_body_recorder() -> (Arc<Mutex<Vec<String>>>, ConsumePredicate) {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let is_consumed = {
        let bodies = bodies.clone();
        move |message: &MessageExt| {
            bodies.lock().unwrap().push(String::from_utf8_lossy(&message.body).into_owned());
            true
        }
    };
    (bodies, Arc::new(is_consumed))
}

/// Starts two consumers in the consumer group `name`. Returns them and the list in which they record the bodies they receive.
fn start_recording_consumers(
    group: &Group,
    name: &str,
    selector: MessageSelector,
) -> (Vec<TestConsumer>, Arc<Mutex<Vec<String>>>) {
    let (bodies, is_consumed) = create_body_recorder();
    let options = TestConsumerOptions {
        selector,
        is_consumed,
        ..TestConsumerOptions::new(group.name_servers(), "Choice", name)
    };
    (start_consumers(2, &options, &Deliveries::default()), bodies)
}

#[test]
fn filters_select_matching_messages() {
    const MESSAGES: usize = 120;
    let group = start_group(&[]);
    create_topic(&group, "Choice");
    // The tags "AaAa" and "BBBB" have the same hash code.
    let tags = ["AaAa", "BBBB", "other"];
    let message = |n: usize| {
        let message = Message::new("Choice", n.to_string()).with_tags(tags[n % 3]);
        message.with_property("n", &n.to_string()).with_property("side", ["left", "right"][n % 2])
    };
    let expected = |is_selected: &dyn Fn(usize) -> bool| {
        count_occurrences((0..MESSAGES).filter(|n| is_selected(*n)).map(|n| n.to_string()))
    };
    let groups = [
        ("by-tag", MessageSelector::by_tag("AaAa"), expected(&|n| n % 3 == 0)),
        ("by-tags", MessageSelector::by_tag("BBBB || other"), expected(&|n| n % 3 != 0)),
        (
            "by-sql",
            MessageSelector::by_sql("n BETWEEN 10 AND 99 AND side = 'left' OR TAGS IN ('other') AND n < 10"),
            expected(&|n| (10..100).contains(&n) && n % 2 == 0 || n % 3 == 2 && n < 10),
        ),
        ("by-sql-2", MessageSelector::by_sql("side IS NULL OR n > 110"), expected(&|n| n > 110)),
        ("all", MessageSelector::all(), expected(&|_| true)),
    ];
    let groups = groups.map(|(name, selector, expected)| {
        (name, start_recording_consumers(&group, name, selector), expected)
    });
    let test_client = TestClient::new(&group);
    (0..MESSAGES).for_each(|n| drop(test_client.send(&message(n))));
    let messages = |expected: &BTreeMap<_, usize>| expected.values().sum::<usize>();
    for (name, (_, bodies), expected) in &groups {
        wait_until(name, || bodies.lock().unwrap().len() >= messages(expected));
    }
    wait_for_late_duplicates();
    for (name, (consumers, bodies), expected) in groups {
        consumers.into_iter().for_each(TestConsumer::leave_group);
        assert_eq!(count_occurrences(bodies.lock().unwrap().iter().cloned()), expected, "{name}");
    }
}

#[test]
fn every_consumer_of_broadcasting_group_gets_all_messages() {
    const MESSAGES: usize = 100;
    let group = start_group(&[]);
    create_topic(&group, "Choice");
    let offsets = tempfile::tempdir().unwrap();
    let start_consumer = |number: u32| {
        let (bodies, is_consumed) = create_body_recorder();
        let mut options = TestConsumerOptions {
            is_consumed,
            ..TestConsumerOptions::new(group.name_servers(), "Choice", "broadcast")
        };
        options.config.message_model = MessageModel::Broadcasting;
        let id = format!("member-{number}");
        let store = raftmq_client::LocalFileOffsetStore::new(
            &raftmq_client::World::system(),
            offsets.path(),
            &id,
            "broadcast",
        )
        .unwrap();
        options.config.offset_store = Some(Arc::new(store));
        (TestConsumer::start(number, &options, &Deliveries::default()).unwrap(), bodies)
    };
    let test_client = TestClient::new(&group);
    let send = |numbers: std::ops::Range<usize>| {
        numbers.for_each(|n| drop(test_client.send(&Message::new("Choice", n.to_string()))));
    };
    let expected = |numbers: std::ops::Range<usize>| count_occurrences(numbers.map(|n| n.to_string()));
    let consumers = [start_consumer(1), start_consumer(2)];
    for (consumer, _) in &consumers {
        wait_until("all queues", || consumer.queues("Choice").len() == QUEUES as usize);
    }
    send(0..MESSAGES);
    for (_, bodies) in &consumers {
        wait_until("all messages", || bodies.lock().unwrap().len() >= MESSAGES);
    }
    wait_for_late_duplicates();
    for (consumer, bodies) in consumers {
        consumer.leave_group();
        assert_eq!(count_occurrences(bodies.lock().unwrap().iter().cloned()), expected(0..MESSAGES));
    }
    // A consumer that restarts continues at its stored offsets.
    send(MESSAGES..2 * MESSAGES);
    let (consumer, bodies) = start_consumer(1);
    wait_until("the rest", || bodies.lock().unwrap().len() >= MESSAGES);
    wait_for_late_duplicates();
    consumer.leave_group();
    assert_eq!(count_occurrences(bodies.lock().unwrap().iter().cloned()), expected(MESSAGES..2 * MESSAGES));
}

#[test]
fn group_consumes_messages_again_after_offset_reset() {
    const MESSAGES: usize = 60;
    let mut group = start_group(&[]);
    create_topic(&group, "Choice");
    let (consumers, bodies) = start_recording_consumers(&group, "set-back", MessageSelector::all());
    let test_client = TestClient::new(&group);
    let send = |numbers: std::ops::Range<usize>| {
        numbers.for_each(|n| drop(test_client.send(&Message::new("Choice", n.to_string()))));
    };
    let wait_for = |count: usize| wait_until("messages", || bodies.lock().unwrap().len() >= count);
    send(0..MESSAGES);
    wait_for(MESSAGES);
    // Store timestamps are in whole ms. The pauses put the reset time strictly between the first and the second set of messages.
    std::thread::sleep(Duration::from_millis(5));
    let reset_time_ms =
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_millis();
    std::thread::sleep(Duration::from_millis(5));
    send(MESSAGES..2 * MESSAGES);
    wait_for(2 * MESSAGES);

    let leader = group.wait_ready(TIMEOUT).unwrap().node_id;
    let fields = json!({
        "topic": "Choice", "group": "set-back", "timestamp": reset_time_ms.to_string(), "isForce": "true",
        "isC": "false", "queueId": "-1", "offset": "-1",
    });
    call_node(&group, leader, RESET_OFFSETS_CODE, &fields, b"");
    wait_for(3 * MESSAGES);
    // After the reset the group goes on with new messages.
    send(2 * MESSAGES..2 * MESSAGES + 10);
    wait_for(3 * MESSAGES + 10);
    wait_for_late_duplicates();
    consumers.into_iter().for_each(TestConsumer::leave_group);
    let times = count_occurrences(bodies.lock().unwrap().iter().map(|body| body.parse::<usize>().unwrap()));
    for (n, times) in times {
        let expected = if (MESSAGES..2 * MESSAGES).contains(&n) { 2 } else { 1 };
        assert_eq!(times, expected, "message {n}");
    }
}

/// Returns the number of messages that a node has delivered to consumers today.
fn count_delivered_messages(group: &Group, node: u64) -> u64 {
    let answer = call_node(group, node, RUNTIME_INFO_CODE, &json!({}), b"");
    let info: KvTable = fastjson::parse(&answer.body).unwrap();
    info.table["msgGetTotalTodayNow"].parse().unwrap()
}

/// Returns the number of messages that the leader delivers while a follower delivers several hundred messages.
fn count_delivered_by_leader(group: &Group, leader: u64, follower: u64) -> u64 {
    let before = (count_delivered_messages(group, leader), count_delivered_messages(group, follower));
    wait_until("the follower to deliver messages", || {
        count_delivered_messages(group, follower) >= before.1 + SERVING_ACKS_MIN
    });
    count_delivered_messages(group, leader) - before.0
}

#[test]
fn group_loses_no_messages_when_its_follower_is_killed() {
    let mut group = start_group(&[]);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let follower = raftmq_cluster_tests::harness::NODE_IDS.into_iter().find(|id| *id != leader).unwrap();
    let settings = json!({
        "groupName": "followers", "consumeEnable": true, "consumeFromMinEnable": true, "consumeBroadcastEnable": true,
        "retryQueueNums": 1, "retryMaxTimes": 16, "brokerId": follower, "whichBrokerWhenConsumeSlowly": 1,
    });
    call_node(&group, leader, UPDATE_GROUP_CODE, &json!({}), settings.to_string().as_bytes());
    let options = load_options(&group, 61);
    workload::prepare_topic(&options).unwrap();
    let log = Deliveries::default();
    let consumers = start_consumers(
        2,
        &TestConsumerOptions::new(group.name_servers(), &options.topic, "followers"),
        &log,
    );
    let workload = start_load(&options);
    // At first the leader delivers too: it serves the first pull of each queue, and messages that the follower does not have yet.
    wait_until("only the follower to deliver messages", || {
        count_delivered_by_leader(&group, leader, follower) == 0
    });
    assert_eq!(count_delivered_by_leader(&group, leader, follower), 0, "the leader still delivers messages");
    group.kill_node(follower).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.start_node(follower).unwrap();
    let history = stop_load(workload);
    check_deliveries(&history, &log, consumers, ConsumptionRules { disturbances: 1, in_order: false });
}
