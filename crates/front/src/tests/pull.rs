//! Tests of pulls: permissions, filters, long polling and limits. A *held* pull is one that waits at the broker for messages.

use std::io;
use std::thread::ThreadId;

use raftmq_remoting::body::MessageModel;
use raftmq_world::{Disk, DiskFile, DiskLayer, FileLayer, OsDisk};

use super::*;
use raftmq_broker::state::{GroupCommand, Groups, SubscriptionGroup, Topic, TopicCommand, Topics};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_is_held_until_matching_message_or_timeout() {
    let f = Fixture::start().await;
    let (mut producer, mut consumer) = (f.client().await, f.client().await);
    producer.call_ok(send("T", "zero")).await;
    consumer.call_ok(pull("T", 0, 5000, "*")).await;

    let start = Instant::now();
    let nothing = consumer.call(pull("T", 1, 300, "*")).await;
    assert_eq!((nothing.code, nothing.remark.as_deref()), (19, Some("OFFSET_OVERFLOW_ONE")));
    assert!(start.elapsed() >= Duration::from_millis(300));
    assert_eq!(PullResponse::decode(&nothing).unwrap().next_begin_offset, 1);

    let start = Instant::now();
    consumer.write([pull("T", 1, 20_000, "TagB"), pull("T", 1, 20_000, "TagA")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 2).await;
    producer.call_ok(send("T", "one")).await;
    let found = consumer.read().await.unwrap();
    assert_eq!((found.code, message_bodies(&found.body)), (0, vec![b"one".to_vec()]));
    assert!(start.elapsed() < Duration::from_secs(5));
    assert_eq!(f.broker.stats().held_pulls, 1, "a pull for another tag is still held");
    drop(consumer);
    f.wait_until(|f| f.broker.stats().held_pulls == 0).await;

    // A pull from an empty queue ends with code 19 (`PULL_NOT_FOUND`) too.
    let mut consumer = f.client().await;
    let mut other = pull("T", 0, 200, "*");
    other.ext.set("queueId", "3");
    assert_eq!(consumer.call(other).await.code, 19);
    f.stop().await;
}

/// A disk that reports its files as never being in the page cache, and records which threads read them.
#[derive(Clone, Debug, Default)]
struct ColdDisk(Arc<Mutex<Vec<ThreadId>>>);

/// A file opened through a `ColdDisk`: the real file, and that disk.
#[derive(Debug)]
struct ColdFile(Arc<dyn DiskFile>, ColdDisk);

impl DiskLayer for ColdDisk {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ColdFile(OsDisk.open(path)?, self.clone())))
    }
    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(ColdFile(OsDisk.create(path, len)?, self.clone())))
    }
}

impl FileLayer for ColdFile {
    fn below(&self) -> &dyn DiskFile {
        &*self.0
    }
    fn in_memory(&self, _position: u64, _len: u64) -> u64 {
        0
    }
    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.1.0.lock().push(std::thread::current().id());
        self.0.read_at(position, bytes)
    }
}

/// Uses a single-threaded runtime, so the test's thread is also the broker's network thread. No disk read must happen on it.
#[tokio::test]
async fn network_thread_does_not_wait_for_disk() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), ColdDisk::default());
    let world = World { disk: Arc::new(disk.clone()), ..World::system() };
    let members = [Member { id: 1, raft: free_address().to_string() }];
    let (group, state, views) = start_member_in(world, 1, &members, dir.path()).await;
    let config = broker_config(&group);
    let broker =
        start(config, group.clone(), state.clone(), views, process(Limits::default()), &Default::default())
            .unwrap();
    wait_until(|| broker.context.leader_term().is_ok() && state.topics.has("C1_REPLY_TOPIC")).await;
    let mut client = Client::connect(broker.address).await;
    // The store keeps up to one segment (1 MiB in tests) of recent writes in memory. Sending 1.5 MB ensures that the first
    // messages have to be read from disk.
    for number in 0..50 {
        client.call_ok(send("T", vec![number; 30_000])).await;
    }
    while !broker.context.replica.wait_until_visible().await {}
    disk.0.lock().clear();
    for hold_ms in [0, 5000] {
        let found = client.call_ok(pull("T", 0, hold_ms, "*")).await;
        assert_eq!(message_bodies(&found.body)[0], vec![0; 30_000]);
        client.call_ok(pull("T", 49, hold_ms, "*")).await;
    }
    let first_stored = client.query_queue_field(request::GET_EARLIEST_MSG_STORETIME, "T", "timestamp").await;
    assert!(first_stored > 0);
    assert_eq!(broker.stats().held_pulls, 0);
    let readers = disk.0.lock().clone();
    assert!(!readers.is_empty() && !readers.contains(&std::thread::current().id()), "{readers:?}");
    broker.shutdown().await;
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn output_to_client_that_does_not_read_is_limited() {
    let limits = Limits { output_bytes_pause: 64 * 1024, output_bytes_close: 1 << 20, ..Limits::default() };
    let f = Fixture::start_with(limits).await;
    let mut client = f.client().await;
    for _ in 0..8 {
        client.call_ok(send("T", vec![b'x'; 30_000])).await;
    }
    client.call_ok(pull("T", 7, 5000, "*")).await;
    assert_eq!(client.call(pull("T", 9, 5000, "*")).await.code, response::PULL_OFFSET_MOVED);
    // This client requests 1,000 answers of about 240 kB (the 8 messages above), and reads none of them for now.
    let mut greedy = f.client().await;
    greedy.write((0..1000).map(|_| pull("T", 0, 0, "*"))).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let waiting = f.broker.context.process.shares.used(Budget::Output);
    assert!(waiting <= 1 << 20, "{waiting} bytes wait");
    client.call_ok(send("T", "others go on")).await;
    let mut answers = 0;
    while answers < 1000 {
        let answer = greedy.read().await.expect("a client that reads again is served on");
        assert!(matches!(answer.code, response::SUCCESS | response::PULL_RETRY_IMMEDIATELY));
        answers += 1;
    }
    f.stop().await;
}

/// Returns a pull from queue 0 that uses the subscription of its group.
fn pull_by_subscription(group: &str, topic: &str, version: i64) -> Command {
    let mut pull = pull(topic, 0, 0, "*");
    pull.ext.set("consumerGroup", group).set("subVersion", &version.to_string()).set("sysFlag", "0");
    pull
}

fn tagged_send_request(topic: &str, tag: &str, body: &str) -> Command {
    let properties = format!("TAGS\u{1}{tag}\u{2}");
    let header = SendHeader { properties: properties.as_str().into(), ..send_header(topic) };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_is_refused_with_the_code_that_rocketmq_gives() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    client.call_ok(pull("T", 0, 5000, "*")).await;
    let unreadable = "topic=W&defaultTopic=TBW102&readQueueNums=4&writeQueueNums=4&perm=2&topicFilterType=\
                      SINGLE_TAG&topicSysFlag=0&order=false";
    let ext = unreadable.split('&').map(|pair| pair.split_once('=').unwrap()).collect();
    client.call_ok(Command::request(request::UPDATE_AND_CREATE_TOPIC, ext)).await;
    let disabled =
        SubscriptionGroupConfig { group_name: "off".into(), consume_enable: false, ..Default::default() };
    client.call_ok(put_group(&disabled)).await;
    let no_broadcast = SubscriptionGroupConfig {
        group_name: "shared".into(),
        consume_broadcast_enable: false,
        ..Default::default()
    };
    client.call_ok(put_group(&no_broadcast)).await;

    let of_queue = |queue: &str| {
        let mut pull = pull("T", 0, 0, "*");
        pull.ext.set("queueId", queue);
        pull
    };
    let of_group = |group: &str, topic: &str| {
        let mut pull = pull(topic, 0, 0, "*");
        pull.ext.set("consumerGroup", group);
        pull
    };
    for (pull, code, words) in [
        (of_group("off", "absent"), response::NO_PERMISSION, "subscription group no permission, off"),
        (of_group("G", "absent"), response::TOPIC_NOT_EXIST, "topic[absent] not exist"),
        (of_group("G", "W"), response::NO_PERMISSION, "the topic[W] pulling message is forbidden"),
        (of_queue("4"), response::INVALID_PARAMETER, "queueId[4] is illegal"),
        (of_queue("-1"), response::INVALID_PARAMETER, "queueId[-1] is illegal"),
        (pull("T", 0, 0, " || "), response::SUBSCRIPTION_PARSE_FAILED, "names no tag"),
        (
            pull_by_subscription("G", "T", 0),
            response::SUBSCRIPTION_NOT_EXIST,
            "the consumer's group info not exist",
        ),
        (of_group("TOOLS_CONSUMER", "T"), response::SUCCESS, "FOUND"),
        (of_group("CID_RMQ_SYS_X", "T"), response::SUCCESS, "FOUND"),
    ] {
        let answer = client.call(pull).await;
        let remark = answer.remark.unwrap_or_default();
        assert!(
            answer.code == code && remark.contains(words),
            "{} {remark}, not {code} {words}",
            answer.code
        );
    }
    for tools in ["TOOLS_CONSUMER", "CID_RMQ_SYS_X"] {
        assert!(f.state.groups.get(tools).is_none(), "pulls of tools create no group");
    }

    client.write([heartbeat("a", consumer("G", &[("T", "TagA", 5), ("U", " || ", 5)]))]).await;
    assert_eq!(client.read_answer().await.code, response::SUCCESS);
    for (topic, version, code) in [
        ("%RETRY%G", 0, response::SUBSCRIPTION_NOT_EXIST),
        ("T", 6, response::SUBSCRIPTION_NOT_LATEST),
        ("T", 5, response::SUCCESS),
        ("T", 0, response::SUCCESS),
    ] {
        assert_eq!(
            client.call_for_code(pull_by_subscription("G", topic, version)).await,
            code,
            "{topic} {version}"
        );
    }
    client.write([send("U", "x")]).await;
    assert_eq!(client.read_answer().await.code, response::SUCCESS);
    let unusable = client.call_for_code(pull_by_subscription("G", "U", 5)).await;
    assert_eq!(
        unusable,
        response::SUBSCRIPTION_PARSE_FAILED,
        "the heartbeat is accepted, and the pull is refused"
    );

    let broadcasting =
        ConsumerData { message_model: MessageModel::Broadcasting, ..consumer("shared", &[("T", "*", 1)]) };
    client.call_ok(heartbeat("a", broadcasting)).await;
    let answer = client.call(pull_by_subscription("shared", "T", 1)).await;
    assert_eq!(answer.code, response::NO_PERMISSION);
    assert!(answer.remark.unwrap().contains("can not consume by broadcast way"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_not_created_if_creation_is_disabled() {
    let f = Fixture::start_configured(|config| config.dynamic_config.auto_create_group = false).await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    client.call_ok(heartbeat("a", consumer("G", &[("T", "*", 1)]))).await;
    for pull in [pull("T", 0, 0, "*"), pull_by_subscription("G", "T", 1)] {
        assert_eq!(client.call(pull).await.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    }
    assert!(f.broker.context.broker.clients().consumer_ids("G").is_empty());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_outside_a_queue_are_corrected() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    client.call_ok(pull("T", 0, 5000, "*")).await;
    let moved = response::PULL_OFFSET_MOVED;
    for (queue, offset, code, next) in [
        ("0", -1, moved, 0),
        ("0", i64::MIN, moved, 0),
        ("0", 2, moved, 1),
        ("0", i64::MAX, moved, 1),
        ("0", 1, response::PULL_NOT_FOUND, 1),
        ("1", 0, response::PULL_NOT_FOUND, 0),
        ("1", 7, moved, 0),
        ("1", -7, moved, 0),
    ] {
        let mut pull = pull("T", offset, 0, "*");
        pull.ext.set("queueId", queue);
        let answer = client.call(pull).await;
        let fields = PullResponse::decode(&answer).unwrap();
        assert_eq!((answer.code, fields.next_begin_offset), (code, next), "{queue} {offset}");
        assert_eq!((fields.min_offset, fields.max_offset), (0, i64::from(queue == "0")));
        assert_eq!((fields.topic_sys_flag, fields.group_sys_flag), (Some(0), Some(0)));
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_is_limited_in_messages_and_bytes() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for _ in 0..4 {
        client.call_ok(send("T", vec![b'x'; 100_000])).await;
    }
    client.call_ok(pull("T", 3, 5000, "*")).await;
    for (code, field, limit, count) in [
        (request::PULL_MESSAGE, "maxMsgNums", "1", 1),
        (request::LITE_PULL_MESSAGE, "maxMsgNums", "0", 1),
        (request::LITE_PULL_MESSAGE, "maxMsgBytes", "250000", 2),
        (request::PULL_MESSAGE, "maxMsgBytes", "1", 1),
        (request::PULL_MESSAGE, "maxMsgBytes", "-1", 2),
        (request::PULL_MESSAGE, "maxMsgNums", "2147483647", 2),
    ] {
        let mut pull = Command { code, ..pull("T", 0, 0, "*") };
        pull.ext.set(field, limit);
        let answer = client.call_ok(pull).await;
        let fields = PullResponse::decode(&answer).unwrap();
        assert_eq!(
            (message_bodies(&answer.body).len(), fields.next_begin_offset),
            (count, count as i64),
            "{field} {limit}"
        );
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tags_of_the_same_code_are_told_apart() {
    let f = Fixture::start().await;
    let (mut producer, mut consumer) = (f.client().await, f.client().await);
    for (tag, body) in [("BB", "zero"), ("Aa", "one"), ("BB", "two")] {
        producer.call_ok(tagged_send_request("T", tag, body)).await;
    }
    consumer.call_ok(pull("T", 2, 5000, "*")).await;
    let answer = consumer.call_ok(pull("T", 0, 0, "Aa")).await;
    assert_eq!(message_bodies(&answer.body), [b"one"]);
    let answer = consumer.call(pull("T", 2, 0, "Aa")).await;
    assert_eq!((answer.code, answer.remark.as_deref()), (20, Some("NO_MATCHED_MESSAGE")));
    assert_eq!(PullResponse::decode(&answer).unwrap().next_begin_offset, 3);

    consumer.write([pull("T", 3, 20_000, "Aa")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    producer.call_ok(tagged_send_request("T", "BB", "three")).await;
    producer.call_ok(tagged_send_request("T", "Aa", "four")).await;
    assert_eq!(message_bodies(&consumer.read_answer().await.body), [b"four"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn properties_are_filtered_by_expressions() {
    let f = Fixture::start().await;
    let (mut producer, mut consumer) = (f.client().await, f.client().await);
    let coloured = |colour: &str, size: &str| {
        let properties = format!("colour\u{1}{colour}\u{2}size\u{1}{size}\u{2}");
        let header = SendHeader { properties: properties.as_str().into(), ..send_header("T") };
        Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(format!("{colour} {size}"))
    };
    let sql = |offset: i64, hold_ms: i64, expression: &str| {
        let mut pull = pull("T", offset, hold_ms, expression);
        pull.ext.set("expressionType", "SQL92");
        pull
    };
    for (colour, size) in [("red", "1"), ("blue", "2"), ("red", "3"), ("red", "none")] {
        producer.call_ok(coloured(colour, size)).await;
    }
    consumer.call_ok(pull("T", 3, 5000, "*")).await;
    let answer = consumer.call_ok(sql(0, 0, "colour = 'red' AND size > 1")).await;
    assert_eq!(message_bodies(&answer.body), [b"red 3"]);
    assert_eq!(PullResponse::decode(&answer).unwrap().next_begin_offset, 4);
    assert_eq!(consumer.call(sql(0, 0, "colour = 'green'")).await.code, response::PULL_RETRY_IMMEDIATELY);
    let answer = consumer.call(sql(0, 0, "colour = ")).await;
    assert_eq!(answer.code, response::SUBSCRIPTION_PARSE_FAILED);
    assert!(answer.remark.unwrap().contains("at byte 9"));

    // Now the expression comes from the group's heartbeat instead of from the pull. A held pull waits until a message matches it.
    let of = |version: i64, expression: &str| {
        let mut consumer = super::consumer("S", &[("T", expression, version)]);
        consumer.subscription_data_set[0].expression_type = "SQL92".into();
        heartbeat("s", consumer)
    };
    consumer.write([of(1, "colour ==")]).await;
    assert_eq!(consumer.read_answer().await.code, response::SUCCESS);
    assert_eq!(
        consumer.call_for_code(pull_by_subscription("S", "T", 1)).await,
        response::SUBSCRIPTION_PARSE_FAILED
    );
    consumer.call_ok(of(2, "colour <> 'red'")).await;
    assert_eq!(message_bodies(&consumer.call_ok(pull_by_subscription("S", "T", 2)).await.body), [b"blue 2"]);
    let mut pull_to_hold = pull_by_subscription("S", "T", 2);
    pull_to_hold.ext.set("queueOffset", "4").set("sysFlag", "2").set("suspendTimeoutMillis", "20000");
    consumer.write([pull_to_hold]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    producer.call_ok(coloured("red", "4")).await;
    producer.call_ok(coloured("blue", "5")).await;
    assert_eq!(message_bodies(&consumer.read_answer().await.body), [b"blue 5"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pull_with_expensive_expression_is_answered_in_steps() {
    const MESSAGE_COUNT: i64 = 40;
    let f = Fixture::start().await;
    let (mut producer, mut consumer) = (f.client().await, f.client().await);
    let long = vec!["k = 'x'"; 100].join(" OR ");
    let sql = |offset: i64, hold_ms: i64| {
        let mut pull = pull("T", offset, hold_ms, &long);
        pull.ext.set("expressionType", "SQL92");
        pull
    };
    producer.call_ok(send("T", "zero")).await;
    consumer.call_ok(pull("T", 0, 5000, "*")).await;
    consumer.write([sql(1, 20_000)]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    let properties = format!("k\u{1}{}\u{2}", "y".repeat(3000));
    let mut body = BytesMut::new();
    for _ in 0..MESSAGE_COUNT {
        BatchMessage { flag: 0, body: b"x", properties: &properties }.encode_into(&mut body).unwrap();
    }
    let batch = SendHeader { batch: true, ..send_header("T") }.to_ext();
    producer.call_ok(Command::request(request::SEND_BATCH_MESSAGE, batch).with_body(body.freeze())).await;
    let mut answer = consumer.read_answer().await;
    let mut next = 1;
    while next < MESSAGE_COUNT + 1 {
        assert_eq!((answer.code, answer.remark.as_deref()), (20, Some("NO_MATCHED_MESSAGE")));
        let further = PullResponse::decode(&answer).unwrap().next_begin_offset;
        assert!(further > next && further < next + MESSAGE_COUNT / 2, "{further}");
        next = further;
        answer = consumer.call(sql(next, 0)).await;
    }
    assert_eq!(answer.code, response::PULL_NOT_FOUND);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_in_pull_is_committed_and_never_decreases() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    client.call_ok(pull("T", 0, 5000, "*")).await;
    for (offset, committed) in [("7", Some(7)), ("3", Some(7)), ("-1", Some(7)), ("9", Some(9))] {
        let mut pull = pull("T", 0, 0, "*");
        pull.ext.set("commitOffset", offset).set("sysFlag", "5");
        client.call_ok(pull).await;
        f.wait_until(|f| f.state.offsets.get("G", "T", 0) == committed).await;
        assert_eq!(f.broker.context.broker.offsets().get("G", "T", 0), committed);
    }
    let mut unflagged = pull("T", 0, 0, "*");
    unflagged.ext.set("commitOffset", "11");
    client.call_ok(unflagged).await;
    assert_eq!(f.broker.context.broker.offsets().get("G", "T", 0), Some(9));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pull_is_answered_at_offset_reset() {
    let f = Fixture::start().await;
    let (mut operator, mut consumer) = (f.client().await, f.client().await);
    operator.call_ok(send("T", "zero")).await;
    consumer.call_ok(pull("T", 0, 5000, "*")).await;
    consumer.write([pull("T", 1, 20_000, "*")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    let ext = [("group", "G"), ("topic", "T"), ("timestamp", "0"), ("isForce", "true")].into_iter().collect();
    operator.call_ok(Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET, ext)).await;
    let reset_reply = consumer.read_answer().await;
    assert_eq!((reset_reply.code, reset_reply.remark.as_deref()), (21, Some("OFFSET_RESET")));
    assert_eq!(PullResponse::decode(&reset_reply).unwrap().next_begin_offset, 0);
    assert_eq!(message_bodies(&consumer.call_ok(pull("T", 0, 0, "*")).await.body), [b"zero"]);
    f.stop().await;
}

/// Returns a long-polling pull that uses the subscription that group G has registered.
fn held_pull(topic: &str, offset: i64, hold_ms: i64) -> Command {
    let mut pull = pull_by_subscription("G", topic, 0);
    pull.ext.set("queueOffset", &offset.to_string()).set("sysFlag", "2");
    pull.ext.set("suspendTimeoutMillis", &hold_ms.to_string());
    pull
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pull_uses_latest_subscription_of_its_consumer() {
    let f = Fixture::start().await;
    let mut producer = f.client().await;
    let mut b = f.client().await;
    producer.call_ok(send("T", "zero")).await;
    producer.call_ok(pull("T", 0, 5000, "*")).await;
    b.call_ok(heartbeat("c", consumer("G", &[("T", "TagB", 2)]))).await;
    b.write([held_pull("T", 1, 20_000)]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    // The message does not match the current subscription, so the held pull skips it and keeps waiting.
    producer.call_ok(tagged_send_request("T", "TagA", "one")).await;
    f.wait_until(|f| f.group.store().queue("T", 0).is_some_and(|queue| queue.max_offset() == 2)).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(f.broker.stats().held_pulls, 1);
    // Once the subscription changes to TagA, the held pull returns the skipped message at once, although no new message has
    // arrived.
    b.write([heartbeat("c", consumer("G", &[("T", "TagA", 3)])).oneway()]).await;
    let answer = b.read_answer().await;
    assert_eq!((answer.code, message_bodies(&answer.body)), (response::SUCCESS, vec![b"one".to_vec()]));
    assert_eq!(PullResponse::decode(&answer).unwrap().next_begin_offset, 2);

    // Later messages are filtered by the latest subscription, not by the one that was current when the pull arrived.
    b.write([held_pull("T", 2, 20_000)]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    assert_eq!(b.call_for_code(heartbeat("c", consumer("G", &[("T", "TagC", 4)]))).await, response::SUCCESS);
    producer.call_ok(tagged_send_request("T", "TagA", "two")).await;
    producer.call_ok(tagged_send_request("T", "TagC", "three")).await;
    assert_eq!(message_bodies(&b.read_answer().await.body), [b"three"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pull_is_refused_after_topic_or_group_change() {
    let f = Fixture::start().await;
    let (mut other, mut consumer) = (f.client().await, f.client().await);
    let context = f.broker.context.clone();
    let topic = async |queues: u32, perm: u32| {
        context.replica.change_table::<Topics>(&TopicCommand::Put(Topic::new("T", queues, perm))).await
    };
    let delete_topic =
        async || context.replica.change_table::<Topics>(&TopicCommand::Delete { name: "T".into() }).await;
    let group = async |change: fn(&mut SubscriptionGroup)| {
        let mut group = SubscriptionGroup::new("G");
        change(&mut group);
        context.replica.change_table::<Groups>(&GroupCommand::Put(group)).await
    };
    let delete_group =
        async || context.replica.change_table::<Groups>(&GroupCommand::Delete { name: "G".into() }).await;
    topic(2, 6).await.unwrap();
    other.call_ok(send("T", "zero")).await;
    other.call_ok(pull("T", 0, 5000, "*")).await;
    let join = |version| heartbeat("c", super::consumer("G", &[("T", "*", version)]));
    let of_second_queue = || {
        let mut pull = held_pull("T", 0, 400);
        pull.ext.set("queueId", "1");
        pull
    };
    for (case, held, code, words) in [
        (0, held_pull("T", 1, 400), response::NO_PERMISSION, "pulling message is forbidden"),
        (1, of_second_queue(), response::INVALID_PARAMETER, "queueId[1] is illegal"),
        (2, held_pull("T", 1, 400), response::TOPIC_NOT_EXIST, "not exist"),
        (3, held_pull("T", 1, 400), response::NO_PERMISSION, "subscription group no permission"),
        (4, held_pull("T", 1, 400), response::PULL_NOT_FOUND, "OFFSET_OVERFLOW_ONE"),
        (5, held_pull("T", 1, 400), response::SUBSCRIPTION_NOT_EXIST, "subscription not exist"),
    ] {
        topic(2, 6).await.unwrap();
        group(|_| ()).await.unwrap();
        assert_eq!(consumer.call_for_code(join(2 * case)).await, response::SUCCESS);
        consumer.write([held]).await;
        f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
        match case {
            0 => drop(topic(2, 2).await.unwrap()),
            1 => drop(topic(1, 6).await.unwrap()),
            2 => drop(delete_topic().await.unwrap()),
            3 => drop(group(|group| group.consume_enable = false).await.unwrap()),
            // Deleting the group does not fail the held pull, because the next pull would recreate the group with default
            // settings.
            4 => drop(delete_group().await.unwrap()),
            _ => {
                consumer.write([heartbeat("c", super::consumer("G", &[("U", "*", 99)]))]).await;
                assert_eq!(consumer.read_answer().await.code, response::SUCCESS);
            }
        }
        let answer = consumer.read_answer().await;
        let remark = answer.remark.unwrap_or_default();
        assert!(answer.code == code && remark.contains(words), "{case}: {} {remark}", answer.code);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pull_of_deleted_group_is_refused_if_creation_is_disabled() {
    let f = Fixture::start_configured(|config| config.dynamic_config.auto_create_group = false).await;
    let (mut other, mut consumer) = (f.client().await, f.client().await);
    other.call_ok(put_group(&SubscriptionGroupConfig { group_name: "G".into(), ..Default::default() })).await;
    other.call_ok(send("T", "zero")).await;
    other.call_ok(pull("T", 0, 5000, "*")).await;
    consumer.write([pull("T", 1, 20_000, "*")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    let delete = [("groupName", "G")].into_iter().collect();
    other.call_ok(Command::request(request::DELETE_SUBSCRIPTIONGROUP, delete)).await;
    other.call_ok(send("T", "one")).await;
    assert_eq!(consumer.read_answer().await.code, response::SUBSCRIPTION_GROUP_NOT_EXIST);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn thousands_of_held_pulls_are_answered_by_one_message() {
    const PULL_COUNT: usize = 4000;
    let f = Fixture::start().await;
    let (mut producer, mut consumer) = (f.client().await, f.client().await);
    producer.call_ok(send("T", "zero")).await;
    producer.call_ok(pull("T", 0, 5000, "*")).await;
    consumer.write((0..PULL_COUNT).map(|_| pull("T", 1, 20_000, "*"))).await;
    f.wait_until(|f| f.broker.stats().held_pulls == PULL_COUNT).await;
    producer.call_ok(send("T", "one")).await;
    for _ in 0..PULL_COUNT {
        let answer = consumer.read_answer().await;
        // All answers go over one connection. If its output backs up, the remaining pulls are told to retry.
        assert!(matches!(answer.code, response::SUCCESS | response::PULL_RETRY_IMMEDIATELY));
    }
    assert_eq!(f.broker.stats().held_pulls, 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pull_over_hold_limit_gets_flow_control() {
    let group = raftmq_broker::Limits { held_pulls: 1, ..Default::default() };
    let f = Fixture::start_with(Limits { group, ..Limits::default() }).await;
    let (mut held, mut other) = (f.client().await, f.client().await);
    held.call_ok(send("T", "zero")).await;
    // A pull must not wait for the message, as it would keep the only place until just after its answer.
    assert!(f.broker.context.replica.wait_until_visible().await);
    held.write([pull("T", 1, 20_000, "*")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    let turned_away = other.call(pull("T", 1, 20_000, "*")).await;
    assert_eq!(turned_away.code, response::FLOW_CONTROL, "{:?}", turned_away.remark);
    other.call_ok(pull("T", 0, 20_000, "*")).await;
    other.call_ok(send("T", "one")).await;
    assert_eq!(held.read_answer().await.code, response::SUCCESS);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_consumers_are_refused_without_effect_on_others() {
    let f = Fixture::start().await;
    let (mut hostile, mut other) = (f.client().await, f.client().await);
    other.call_ok(send("T", "zero")).await;
    other.call_ok(pull("T", 0, 5000, "*")).await;
    // The expression is too long to be accepted, but still fits into a request header.
    let answer = hostile.call(pull("T", 0, 0, &"x".repeat(200_000))).await;
    assert_eq!(answer.code, response::SUBSCRIPTION_PARSE_FAILED);
    let long = "x".repeat(1 << 20);
    assert_ne!(hostile.call(heartbeat(&long, consumer("H", &[]))).await.code, response::SUCCESS);
    assert!(f.broker.context.broker.clients().consumer_ids("H").is_empty());
    let absurd = consumer("H", &[("T", &long[..500_000], 1)]);
    assert_eq!(hostile.call_for_code(heartbeat("h", absurd)).await, response::SUCCESS);
    assert_eq!(
        hostile.call_for_code(pull_by_subscription("H", "T", 1)).await,
        response::SUBSCRIPTION_PARSE_FAILED
    );
    // This exceeds the limit of held pulls per connection. The excess pulls are answered at once with `FLOW_CONTROL`.
    hostile.write((0..5000).map(|_| pull("T", 1, 20_000, "*"))).await;
    for _ in 0..5000 - Limits::default().group.held_pulls_per_connection {
        assert_eq!(hostile.read_answer().await.code, response::FLOW_CONTROL);
    }
    other.call_ok(pull("T", 0, 0, "*")).await;
    drop(hostile);
    f.wait_until(|f| f.broker.stats().held_pulls == 0).await;
    f.stop().await;
}
