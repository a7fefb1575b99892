//! Tests of retried sends, which are stored only once, and of identical messages that are sent on purpose, which are stored each
//! time.

use raftmq_message::batch::BatchMessage;
use raftmq_message::record::sys_flag;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use raftmq_remoting::body::TopicFilterType;
use raftmq_remoting::header::{CreateTopicHeader, EndTransactionHeader};

use super::test_cluster::TestCluster;
use super::*;

/// Returns a unique key in the format of official clients.
fn unique_key(counter: u16) -> String {
    format!("7F0000010001AABBCCDD00001000{counter:04X}")
}

/// Builds a send to topic T with `unique_key(counter)` and the additional encoded properties `more`. `change` adjusts its header.
fn send_with_key(counter: u16, more: &str, change: impl FnOnce(&mut SendHeader<'_>)) -> Command {
    let list = format!("UNIQ_KEY\u{1}{}\u{2}{more}", unique_key(counter));
    let mut header = SendHeader { properties: list.into(), ..send_header("T") };
    change(&mut header);
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("body")
}

/// Returns the queue offset and the message id from the answer to a send.
fn message_position(answer: &Command) -> (i64, String) {
    let fields = SendResponse::decode(answer).unwrap();
    (fields.queue_offset, fields.msg_id.to_string())
}

fn count_stored_messages(group: &Group, topic: &str) -> u64 {
    let stored = |queue_id| group.store().queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
    (0..4).map(stored).sum()
}

/// Sends `first`, closes the connection, and sends `second` over a new one. Returns both answers.
async fn send_and_retry(f: &Fixture, first: Command, second: Command) -> [Command; 2] {
    let mut client = f.client().await;
    let first = client.call_ok(first).await;
    drop(client);
    f.wait_until(|f| f.broker.context.connections.count() == 0).await;
    [first, f.client().await.call_ok(second).await]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_over_another_connection_is_stored_once() {
    let f = Fixture::start().await;
    let half = "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}";
    let in_an_hour = "TIMER_DELAY_SEC\u{1}3600\u{2}";
    let batch = |counter| {
        let mut body = BytesMut::new();
        for counter in [counter, counter + 1] {
            let properties = format!("UNIQ_KEY\u{1}{}\u{2}", unique_key(counter));
            BatchMessage { flag: 0, body: b"m", properties: &properties }.encode_into(&mut body).unwrap();
        }
        send_with_key(1000, "", |header| header.batch = true).with_body(body.freeze())
    };
    let other_queue = |header: &mut SendHeader<'_>| header.queue_id = 1;
    let prepared = |header: &mut SendHeader<'_>| header.sys_flag = sys_flag::TRANSACTION_PREPARED;
    let cases = [
        ("T", 1, send_with_key(1, "", |_| ()), send_with_key(1, "", other_queue)),
        ("T", 3, batch(2), batch(2)),
        (
            SCHEDULE_TOPIC,
            1,
            send_with_key(4, "DELAY\u{1}3\u{2}", |_| ()),
            send_with_key(4, "DELAY\u{1}3\u{2}", |_| ()),
        ),
        (TIMER_TOPIC, 1, send_with_key(6, in_an_hour, |_| ()), send_with_key(6, in_an_hour, |_| ())),
        (TRANS_HALF_TOPIC, 1, send_with_key(5, half, prepared), send_with_key(5, half, prepared)),
    ];
    for (n, (topic, count, first, second)) in cases.into_iter().enumerate() {
        let answers = send_and_retry(&f, first, second).await;
        assert_eq!(message_position(&answers[0]), message_position(&answers[1]), "{topic}");
        assert_eq!(answers[0].ext, answers[1].ext, "{topic}");
        f.client().await.call_ok(send("T2", "behind")).await;
        f.wait_until(|f| count_stored_messages(&f.group, "T2") > n as u64).await;
        assert_eq!(count_stored_messages(&f.group, topic), count, "{topic}");
    }
    assert_eq!(f.broker.stats().totals.duplicates_skipped, 5);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_retry_of_one_producer_within_its_timeout_is_a_duplicate() {
    let f = Fixture::start().await;
    let headers = ["KEYS\u{1}k\u{2}traceparent\u{1}00-1\u{2}", "traceparent\u{1}00-2\u{2}KEYS\u{1}k\u{2}"];
    let after = |counter, ms: i64| send_with_key(counter, "", move |header| header.born_timestamp_ms += ms);
    let of_group =
        |group: &'static str| send_with_key(4, "", move |header| header.producer_group = group.into());
    for (case, first, second, is_retry) in [
        (
            "other tracing headers",
            send_with_key(1, headers[0], |_| ()),
            send_with_key(1, headers[1], |_| ()),
            true,
        ),
        ("after two timeouts", after(2, 0), after(2, 6000), true),
        ("by a job that runs every 20 s", after(3, 0), after(3, 20_000), false),
    ] {
        let answers = send_and_retry(&f, first, second).await;
        assert_eq!(message_position(&answers[0]) == message_position(&answers[1]), is_retry, "{case}");
    }
    let of_both = send_and_retry(&f, of_group("P"), of_group("Q")).await;
    assert_ne!(
        message_position(&of_both[0]),
        message_position(&of_both[1]),
        "a send of another producer group is no retry"
    );
    let retry = f.client().await.call_ok(of_group("P")).await;
    assert_eq!(
        message_position(&of_both[0]),
        message_position(&retry),
        "all messages with the key are checked, not only the newest"
    );
    // Two clients can generate the same unique key. Both stay connected and get their answers, so neither send is a retry.
    let mut clients = [f.client().await, f.client().await];
    let first = clients[0].call_ok(send_with_key(5, "", |_| ())).await;
    assert_ne!(
        message_position(&first),
        message_position(&clients[1].call_ok(send_with_key(5, "", |_| ())).await)
    );
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_attempt_that_is_handled_after_its_retry_is_a_duplicate() {
    let f = Fixture::start().await;
    let (context, mut retrying) = (&f.broker.context, f.client().await);
    retrying.call_ok(send_with_key(1, "", |_| ())).await;
    f.wait_until(|f| count_stored_messages(&f.group, "T") == 1).await;
    let unit = (0..4).find_map(|queue_id| f.group.store().queue("T", queue_id)?.get(0)).unwrap();
    let record = f.group.store().record_at(unit.physical_offset).unwrap();
    let stored = context.broker.send_encoder().find_duplicates(&record).unwrap().remove(0);

    // The first attempt came over another connection, and has waited for a leader.
    let network = &context.process.world.network;
    let listener = network.listen(([127, 0, 0, 1], 0).into()).unwrap();
    let _client = network.connect(&listener.local_addr().unwrap().to_string()).await.unwrap();
    let (stream, peer) = listener.accept().await.unwrap();
    let channel = context.process.open_channel(77, peer, stream.into_split().1);
    context.connections.add(channel.clone());
    let group = raftmq_world::hash::hash_of(&*send_header("T").producer_group);
    let candidate = context.dedup.new_candidate(stored.send_times, group);
    let is_intentional = || context.dedup.is_intentional(&stored, &channel, &context.connections, &candidate);
    assert!(is_intentional(), "two open connections belong to two clients");
    context.close_channel(&channel);
    assert!(!is_intentional());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_that_only_resembles_a_retry_is_stored() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    // Each identical send follows the answer to the previous one on the same connection, so it is intentional and is stored.
    for n in 0..3 {
        assert_eq!(message_position(&client.call_ok(send_with_key(1, "", |_| ())).await).0, n);
    }
    assert_eq!(f.broker.stats().totals.duplicates_stored, 2);
    // Two identical sends arrive before either is answered. If their born timestamps are 1 ms apart, both are intentional. If
    // they are 3 s apart, which is the client's timeout, the second is a retry.
    for (waited_ms, is_same) in [(1, false), (3000, true)] {
        let key = 2 + u16::from(is_same);
        let later = send_with_key(key, "", |header| header.born_timestamp_ms += waited_ms);
        client.write([send_with_key(key, "", |_| ()), later]).await;
        assert_eq!(
            message_position(&client.read_answer().await) == message_position(&client.read_answer().await),
            is_same
        );
    }
    // A retry (born 3 s later) overtakes the original send. The original is then skipped as the duplicate.
    client.call_ok(send_with_key(4, "", |header| header.born_timestamp_ms = 3000)).await;
    client.call_ok(send_with_key(4, "", |_| ())).await;
    assert_eq!(f.broker.stats().totals.duplicates_skipped, 2);
    drop(client);
    let others: [(&str, Command); 6] = [
        ("body", send_with_key(5, "", |_| ()).with_body("other")),
        ("tags", send_with_key(5, "TAGS\u{1}b\u{2}", |_| ())),
        ("flag", send_with_key(5, "", |header| header.flag = 7)),
        ("tries", send_with_key(5, "", |header| header.reconsume_times = 1)),
        ("topic", send_with_key(5, "", |header| header.topic = "T2".into())),
        ("key", send_with_key(6, "", |_| ())),
    ];
    send_and_retry(&f, send_with_key(5, "", |_| ()), others[0].1.clone()).await;
    for (case, other) in &others[1..] {
        let before = count_stored_messages(&f.group, "T") + count_stored_messages(&f.group, "T2");
        f.client().await.call_ok(other.clone()).await;
        f.wait_until(|f| {
            count_stored_messages(&f.group, "T") + count_stored_messages(&f.group, "T2") > before
        })
        .await;
        assert_eq!(f.broker.stats().totals.duplicates_skipped, 2, "{case}");
    }
    // This topic has deduplication disabled.
    let header = CreateTopicHeader {
        topic: "T3".into(),
        default_topic: None,
        read_queue_nums: 4,
        write_queue_nums: 4,
        perm: 6,
        topic_filter_type: TopicFilterType::SingleTag,
        topic_sys_flag: None,
        order: false,
        attributes: Some("+dedup.window.ms=0".into()),
    };
    f.client().await.call_ok(Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext())).await;
    let to_t3 = || send_with_key(7, "", |header| header.topic = "T3".into());
    let answers = send_and_retry(&f, to_t3(), to_t3()).await;
    assert_ne!(message_position(&answers[0]), message_position(&answers[1]));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn decided_half_message_does_not_deduplicate_new_one() {
    let f = Fixture::start().await;
    let half = || {
        send_with_key(1, "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}", |header| {
            header.sys_flag = sys_flag::TRANSACTION_PREPARED;
        })
    };
    let mut client = f.client().await;
    let first = message_position(&client.call_ok(half()).await);
    let end = EndTransactionHeader {
        producer_group: "P".into(),
        queue_offset: first.0,
        physical_offset: OffsetMessageId::parse(&first.1).unwrap().physical_offset as i64,
        commit_or_rollback: sys_flag::TRANSACTION_ROLLBACK,
        from_check: false,
        msg_id: None,
    };
    client.call_ok(Command::request(request::END_TRANSACTION, end.to_ext())).await;
    f.wait_until(|f| f.broker.context.broker.transactions().pending_by_group().is_empty()).await;
    drop(client);
    f.wait_until(|f| f.broker.context.connections.count() == 0).await;
    assert_eq!(message_position(&f.client().await.call_ok(half()).await).0, first.0 + 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_is_recognized_after_leader_change_and_restart() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.client(cluster.leader().await).await;
    for n in 0..4 {
        let first = message_position(&client.call_ok(send_with_key(n, "", |_| ())).await);
        assert_eq!(first.0, i64::from(n));
        client = cluster.transfer_leadership().await;
        let retry = client.call_ok(send_with_key(n, "", |_| ())).await;
        assert_eq!(message_position(&retry).0, first.0);
    }
    cluster.stop().await;

    let f = Fixture::start().await;
    let first = f.client().await.call_ok(send_with_key(1, "", |_| ())).await;
    let f = f.restart().await;
    let retry = f.client().await.call_ok(send_with_key(1, "", |_| ())).await;
    assert_eq!(message_position(&retry).0, message_position(&first).0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_delivered_delayed_message_is_not_stored() {
    let f = Fixture::start().await;
    let due_ms = f.broker.context.process.epoch_ms() + 300;
    let timed = || send_with_key(1, &format!("TIMER_DELIVER_MS\u{1}{due_ms}\u{2}"), |_| ());
    let mut client = f.client().await;
    let first = client.call_ok(timed()).await;
    drop(client);
    f.wait_until(|f| f.broker.context.connections.count() == 0 && count_stored_messages(&f.group, "T") == 1)
        .await;
    let retry = f.client().await.call_ok(timed()).await;
    assert_ne!(
        message_position(&first),
        message_position(&retry),
        "the answer names the position of the delivered message"
    );
    assert_eq!((count_stored_messages(&f.group, "T"), f.broker.stats().totals.duplicates_skipped), (1, 1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_after_reply_to_retry_is_stored_again() {
    let f = Fixture::start().await;
    let first = message_position(&f.client().await.call_ok(send_with_key(1, "", |_| ())).await);
    f.wait_until(|f| f.broker.context.connections.count() == 0).await;
    let mut client = f.client().await;
    assert_eq!(message_position(&client.call_ok(send_with_key(1, "", |_| ())).await), first);
    for n in 1..3 {
        assert_eq!(message_position(&client.call_ok(send_with_key(1, "", |_| ())).await).0, first.0 + n);
    }
    let totals = f.broker.stats().totals;
    assert_eq!((totals.duplicates_skipped, totals.duplicates_stored), (1, 2));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_that_share_a_key_on_purpose_are_not_looked_up() {
    const SENDS: u64 = 200;
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send_with_key(1, "", |_| ())).await;
    client.write((1..SENDS).map(|_| send_with_key(1, "", |_| ()))).await;
    for offset in 1..SENDS {
        assert_eq!(message_position(&client.read_answer().await).0, offset as i64);
    }
    let looked_up = f.broker.stats().totals.duplicates_stored;
    assert!(looked_up < SENDS / 2, "{looked_up} sends were looked up");

    drop(client);
    f.wait_until(|f| f.broker.context.connections.count() == 0).await;
    let retry = f.client().await.call_ok(send_with_key(1, "", |_| ())).await;
    assert_eq!(message_position(&retry).0, SENDS as i64 - 1, "a retry is still recognised");
    f.stop().await;
}
