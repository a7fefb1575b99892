//! Tests of transactions in a real group: each is committed or rolled back only once, even across leader changes, and the broker
//! keeps checking with producers until one of them reports the outcome.

use std::sync::atomic::Ordering;

use raftmq_broker::metadata::dynamic_config::{TransactionCheckTimes, TransactionSettings};
use raftmq_message::RecordView;
use raftmq_message::record::{patch_positions, sys_flag};
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};
use raftmq_remoting::body::ProducerData;
use raftmq_remoting::header::{CheckTransactionHeader, EndTransactionHeader};

use super::test_cluster::TestCluster;
use super::*;

pub(super) const COMMIT: i32 = sys_flag::TRANSACTION_COMMIT;
pub(super) const ROLLBACK: i32 = sys_flag::TRANSACTION_ROLLBACK;

/// Returns a request that sends a half message with `key` as its unique key and body. `more` holds further encoded properties.
pub(super) fn send_half_message(key: &str, more: &str) -> Command {
    let list = format!("TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}UNIQ_KEY\u{1}{key}\u{2}TAGS\u{1}a\u{2}{more}");
    let header =
        SendHeader { properties: list.into(), sys_flag: sys_flag::TRANSACTION_PREPARED, ..send_header("T") };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(key.to_owned())
}

/// Returns the header with which a producer ends the transaction of a stored half message.
pub(super) fn end_header(stored: &Command, commit_or_rollback: i32) -> EndTransactionHeader {
    let fields = SendResponse::decode(stored).unwrap();
    EndTransactionHeader {
        producer_group: "P".into(),
        queue_offset: fields.queue_offset,
        physical_offset: OffsetMessageId::parse(&fields.msg_id).unwrap().physical_offset as i64,
        commit_or_rollback,
        from_check: false,
        msg_id: None,
    }
}

pub(super) fn end_transaction_request(end: &EndTransactionHeader) -> Command {
    Command::request(request::END_TRANSACTION, end.to_ext())
}

/// Returns a heartbeat of a producer in group P.
pub(super) fn producer_heartbeat(client: &str) -> Command {
    let producer = ProducerData { group_name: "P".into() };
    let body =
        HeartbeatData { client_id: client.into(), producer_data_set: vec![producer], ..Default::default() };
    Command::request(request::HEART_BEAT, Ext::new()).with_body(fastjson::to_vec(&body).unwrap())
}

/// Returns the first `count` messages of a topic.
async fn pull_messages(client: &mut Client, topic: &str, count: usize) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    while found.len() < count {
        client.write([pull(topic, found.len() as i64, 5000, "*")]).await;
        found.extend(message_bodies(&client.read_answer().await.body));
    }
    found
}

/// Returns the number of messages in queue 0 of a topic.
fn count_stored_messages(group: &Group, topic: &str) -> u64 {
    group.store().queue(topic, 0).map_or(0, |queue| queue.max_offset())
}

/// Requires that a commit fails because of an earlier rollback.
pub(super) async fn assert_commit_is_refused(client: &mut Client, stored: &Command) {
    let answer = client.call(end_transaction_request(&end_header(stored, COMMIT))).await;
    assert_eq!(answer.code, response::SYSTEM_ERROR);
    assert!(answer.remark.unwrap().contains("was rolled back"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_is_decided_once_by_its_producer_group() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let mut halves = Vec::new();
    for key in ["A", "B", "C"] {
        let answer = client.call_ok(send_half_message(key, "")).await;
        assert_eq!(answer.ext.get("transactionId").as_deref(), Some(key));
        halves.push(answer);
    }
    let [a, b, c] = &halves[..] else { unreachable!() };
    let good = end_header(a, COMMIT);
    for (wrong, why) in [
        (EndTransactionHeader { producer_group: "Q".into(), ..good.clone() }, "The producer group wrong"),
        (
            EndTransactionHeader { queue_offset: 1, ..good.clone() },
            "The transaction state table offset wrong",
        ),
        (
            EndTransactionHeader { physical_offset: good.physical_offset + 1, ..good.clone() },
            "Find prepared transaction message failed",
        ),
        (
            EndTransactionHeader { physical_offset: -1, ..good.clone() },
            "Find prepared transaction message failed",
        ),
        (
            EndTransactionHeader { physical_offset: i64::MAX, ..good.clone() },
            "Find prepared transaction message failed",
        ),
    ] {
        let answer = client.call(end_transaction_request(&wrong)).await;
        assert_eq!((answer.code, answer.remark.as_deref()), (response::SYSTEM_ERROR, Some(why)));
    }
    assert_eq!(count_stored_messages(&f.group, "T"), 0);
    client.call_ok(end_transaction_request(&end_header(b, ROLLBACK))).await;
    client.call_ok(end_transaction_request(&end_header(c, 0))).await;
    client.call_ok(end_transaction_request(&good)).await;
    // A commit or rollback of a transaction that has already ended has no effect. Only a commit that cannot deliver fails.
    for late in [end_header(a, COMMIT), end_header(a, ROLLBACK), end_header(b, ROLLBACK)] {
        client.call_ok(end_transaction_request(&late)).await;
    }
    assert_commit_is_refused(&mut client, b).await;
    client.write([end_transaction_request(&end_header(c, COMMIT)).oneway()]).await;
    client.call_ok(send("T", "last")).await;
    let mut all = pull_messages(&mut client, "T", 3).await;
    all.sort();
    assert_eq!(all, [b"A".to_vec(), b"C".to_vec(), b"last".to_vec()]);
    let unit = f.group.store().queue("T", 0).unwrap().get(0).unwrap();
    let slice = f.group.store().record(unit.physical_offset, unit.size).unwrap().unwrap();
    let record = RecordView::parse(&slice).unwrap();
    assert_eq!((record.sys_flag(), record.prepared_transaction_offset()), (COMMIT, good.physical_offset));
    assert_eq!((record.property("REAL_TOPIC"), record.property("PGROUP")), (None, Some("P")));
    // An ordinary message cannot be committed as if it were a half message. Nor can clients send directly to the
    // half-message topic.
    let other = client.call_ok(send("T", "x")).await;
    assert_eq!(
        client.call(end_transaction_request(&end_header(&other, COMMIT))).await.code,
        response::SYSTEM_ERROR
    );
    assert_eq!(client.call(send(TRANS_HALF_TOPIC, "x")).await.code, response::NO_PERMISSION);
    let counts = f.broker.context.broker.transactions().counts();
    assert_eq!(counts.committed.load(Ordering::Relaxed), 2);
    assert_eq!(counts.rolled_back.load(Ordering::Relaxed), 1);
    f.stop().await;
}

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Makes the broker ask producers about undecided transactions every `CHECK_INTERVAL`, at most three times each.
fn with_frequent_checks(config: &mut BrokerConfig) {
    config.dynamic_config.transactions = TransactionSettings {
        times: TransactionCheckTimes { first: CHECK_INTERVAL, interval: CHECK_INTERVAL },
        checks_max: 3,
        ..Default::default()
    };
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_are_checked_until_decision_or_limit() {
    let f = Fixture::start_configured(with_frequent_checks).await;
    let (mut client, mut producer) = (f.client().await, f.client().await);
    producer.call_ok(producer_heartbeat("p")).await;
    let unknown = client.call_ok(send_half_message("unknown", "")).await;
    client.call_ok(send_half_message("later", "CHECK_IMMUNITY_TIME_IN_SECONDS\u{1}3600\u{2}")).await;
    for times in 1..=3 {
        let check = producer.next_request().await;
        assert_eq!((check.code, check.is_oneway()), (request::CHECK_TRANSACTION_STATE, true));
        let header = CheckTransactionHeader::decode(&check).unwrap();
        assert_eq!(
            (header.msg_id.as_deref(), header.topic.as_deref()),
            (Some("unknown"), Some(TRANS_HALF_TOPIC))
        );
        assert_eq!(header.physical_offset, end_header(&unknown, COMMIT).physical_offset);
        let record = RecordView::parse(&check.body).unwrap();
        assert_eq!((record.topic(), record.queue_id(), record.body()), ("T", 0, &b"unknown"[..]));
        assert_eq!(record.property("TRANSACTION_CHECK_TIMES"), Some(times.to_string().as_str()));
        assert_eq!(record.physical_offset(), header.physical_offset);
    }
    assert_eq!(pull_messages(&mut client, TRANS_CHECK_MAX_TIME_TOPIC, 1).await, [b"unknown".to_vec()]);
    client.call_ok(end_transaction_request(&end_header(&unknown, ROLLBACK))).await;

    client.call_ok(send_half_message("known", "")).await;
    let header = CheckTransactionHeader::decode(&producer.next_request().await).unwrap();
    let answer = EndTransactionHeader {
        producer_group: "P".into(),
        queue_offset: header.queue_offset,
        physical_offset: header.physical_offset,
        commit_or_rollback: COMMIT,
        from_check: true,
        msg_id: header.msg_id,
    };
    producer.write([end_transaction_request(&answer).oneway()]).await;
    assert_eq!(pull_messages(&mut client, "T", 1).await, [b"known".to_vec()]);
    let transactions = f.broker.context.broker.transactions();
    f.wait_until(|_| transactions.pending_by_group() == [("P".into(), 1)]).await;
    let pending = transactions.pending_transactions(Some("P"), 0, 9, |_| true).unwrap().items;
    assert_eq!((pending.len(), pending[0].unique_key.as_str(), pending[0].checks), (1, "later", 0));
    assert_eq!(
        transactions.find_pending("T", "later"),
        Some((pending[0].queue_offset, pending[0].physical_offset))
    );
    assert_eq!(
        (transactions.find_pending("T", "known"), transactions.find_pending("U", "later")),
        (None, None)
    );
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_transactions_survive_restart() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let mut halves = Vec::new();
    for n in 0..10 {
        halves.push(client.call_ok(send_half_message(&n.to_string(), "")).await);
    }
    for half in halves.iter().step_by(2) {
        client.call_ok(end_transaction_request(&end_header(half, COMMIT))).await;
    }
    let f = f.restart().await;
    let mut client = f.client().await;
    for half in &halves {
        client.call_ok(end_transaction_request(&end_header(half, COMMIT))).await;
    }
    f.wait_until(|f| f.broker.context.broker.transactions().pending_by_group().is_empty()).await;
    assert_eq!(count_stored_messages(&f.group, "T"), 10);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_survive_leadership_transfers() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.client(cluster.leader().await).await;
    let mut last = None;
    for n in 0..6 {
        let stored = client.call_ok(send_half_message(&n.to_string(), "")).await;
        client = cluster.transfer_leadership().await;
        if let Some(before) = last.replace(end_header(&stored, COMMIT)) {
            client.call_ok(end_transaction_request(&before)).await;
        }
        client.call_ok(end_transaction_request(&end_header(&stored, COMMIT))).await;
    }
    assert_eq!(pull_messages(&mut client, "T", 6).await.len(), 6);
    client.call_ok(send("T", "last")).await;
    let leader = cluster.leader().await;
    cluster.wait_until(|cluster| count_stored_messages(&cluster.members[leader].1, "T") == 7).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_inside_a_body_is_no_message() {
    // Position of the body in a record whose hosts have IPv4 addresses.
    const BODY_AT: u64 = 88;
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let real = end_header(&client.call_ok(send_half_message("A", "")).await, COMMIT);
    f.wait_until(|f| f.group.store().record_at(real.physical_offset as u64).is_some()).await;
    let record = f.group.store().record_at(real.physical_offset as u64).unwrap();
    // Embed a copy of the half message's record in an ordinary message's body. To look valid, the copy must contain its own
    // physical offset, so predict that from the distance between the last two sends, and repeat until the prediction is right.
    let (mut last, mut step) = (0, 0);
    let forged = loop {
        let next = last + step + BODY_AT;
        let mut body = BytesMut::from(&record[..]);
        patch_positions(&mut body, real.queue_offset as u64, next, 1).unwrap();
        let stored = client.call_ok(send("T", "").with_body(body.freeze())).await;
        let stored = end_header(&stored, COMMIT).physical_offset as u64;
        if stored + BODY_AT == next {
            break next;
        }
        (last, step) = (stored, stored - last);
    };
    f.wait_until(|f| f.group.store().record_at(forged - BODY_AT).is_some()).await;
    for code in [request::VIEW_MESSAGE_BY_ID, request::CONSUMER_SEND_MSG_BACK] {
        for (offset, expected) in [(forged, response::SYSTEM_ERROR), (forged - BODY_AT, response::SUCCESS)] {
            let offset = offset.to_string();
            let fields = [("offset", &*offset), ("group", "G"), ("delayLevel", "1")];
            let answer = client.call(Command::request(code, fields.into_iter().collect())).await;
            assert_eq!(answer.code, expected, "request {code}");
        }
    }
    let lie = EndTransactionHeader { physical_offset: forged as i64, ..real.clone() };
    assert_eq!(client.call(end_transaction_request(&lie)).await.code, response::SYSTEM_ERROR);
    client.call_ok(end_transaction_request(&real)).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_for_deleted_topic_recreates_it() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let stored_half = client.call_ok(send_half_message("A", "")).await;
    let delete = [("topic", "T")].into_iter().collect();
    client.call_ok(Command::request(request::DELETE_TOPIC_IN_BROKER, delete)).await;
    client.call_ok(end_transaction_request(&end_header(&stored_half, COMMIT))).await;
    f.wait_until(|f| count_stored_messages(&f.group, "T") == 1).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_are_decided_after_all_op_messages_have_expired() {
    let f = Fixture::start_configured(|config| config.dynamic_config.retention.time = Duration::from_secs(1))
        .await;
    let mut client = f.client().await;
    let old = client.call_ok(send_half_message("old", "")).await;
    client.call_ok(end_transaction_request(&end_header(&old, ROLLBACK))).await;
    for n in 0..25 {
        let header = SendHeader { properties: "".into(), ..send_header("Filler") };
        client
            .call_ok(
                Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(vec![n; 100 << 10]),
            )
            .await;
    }
    f.wait_until(|f| f.group.store().min_physical_offset() > 0).await;
    drop(client);
    // Without its checkpoint the member rebuilds the ConsumeQueues, and keeps nothing of the expired op message.
    let f = f.restart_after(|dir| std::fs::remove_file(dir.join("dispatched")).unwrap()).await;
    let mut client = f.client().await;
    let new = client.call_ok(send_half_message("new", "")).await;
    client.call_ok(end_transaction_request(&end_header(&new, COMMIT))).await;
    assert_eq!(pull_messages(&mut client, "T", 1).await, [b"new".to_vec()]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_members_of_a_producer_group_cannot_use_up_the_checks() {
    let f = Fixture::start_configured(with_frequent_checks).await;
    let mut producers = Vec::new();
    for number in 0..5 {
        producers.push(f.client().await);
        producers[number].call_ok(producer_heartbeat(&number.to_string())).await;
    }
    producers[0].write([send_half_message("own", "").oneway()]).await;
    let mut numbers = Vec::new();
    while numbers.last().is_none_or(|last| last != "3") {
        let check = producers[0].next_request().await;
        let record = RecordView::parse(&check.body).unwrap();
        numbers.push(record.property("TRANSACTION_CHECK_TIMES").unwrap().to_owned());
    }
    assert_eq!(numbers[0], "1");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_sent_checks_count_and_a_late_commit_delivers_once_under_any_leader() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let server = &cluster.members[leader].0;
    let settings =
        [("transactionTimeOut", "0"), ("transactionCheckInterval", "50"), ("transactionCheckMax", "1")];
    server.change_settings(&settings).await.unwrap();
    let mut client = cluster.client(leader).await;
    let half = client.call_ok(send_half_message("paid", "")).await;
    let transactions = server.context.broker.transactions();
    let pending = || transactions.pending_transactions(None, 0, 9, |_| true).unwrap().items;
    cluster.wait_until(|_| pending().first().is_some_and(|half| half.next_turn > 2)).await;
    assert_eq!(pending()[0].checks, 0);

    let mut producer = cluster.client((leader + 1) % cluster.members.len()).await;
    producer.call_ok(producer_heartbeat("p")).await;
    let check = producer.next_request().await;
    assert_eq!(RecordView::parse(&check.body).unwrap().property("TRANSACTION_CHECK_TIMES"), Some("1"));
    assert_eq!(pull_messages(&mut client, TRANS_CHECK_MAX_TIME_TOPIC, 1).await, [b"paid".to_vec()]);

    let commit = || end_transaction_request(&end_header(&half, COMMIT));
    for _ in 0..2 {
        client = cluster.transfer_leadership().await;
        client.write([commit().oneway(), commit().oneway()]).await;
        client.call_ok(commit()).await;
    }
    client.call_ok(send("T", "last")).await;
    assert_eq!(pull_messages(&mut client, "T", 2).await, [b"paid".to_vec(), b"last".to_vec()]);
    cluster.stop().await;
}

/// Commits the transaction of the given-up message at a queue offset, as an operator's resend does.
async fn resend_given_up(f: &Fixture, offset: u64) -> Result<bool, raftmq_broker::Error> {
    let unit = f.group.store().queue(TRANS_CHECK_MAX_TIME_TOPIC, 0).unwrap().get(offset).unwrap();
    let copy = f.group.store().record(unit.physical_offset, unit.size).unwrap().unwrap();
    f.broker.context.broker.transactions().commit_discarded(copy).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unasked_transaction_is_given_up_by_age_and_its_first_late_decision_is_final() {
    let f = Fixture::start_configured(|config| {
        with_frequent_checks(config);
        config.dynamic_config.transactions.checks_max = 1;
        config.dynamic_config.transactions.unasked_time_max = Duration::ZERO;
    })
    .await;
    let mut client = f.client().await;
    let mut halves = Vec::new();
    for key in ["rolled back", "resent", "by key"] {
        halves.push(client.call_ok(send_half_message(key, "")).await);
    }
    let given_up = pull_messages(&mut client, TRANS_CHECK_MAX_TIME_TOPIC, 3).await;
    let offset_of = |key: &str| given_up.iter().position(|body| body == key.as_bytes()).unwrap() as u64;
    client.call_ok(end_transaction_request(&end_header(&halves[0], ROLLBACK))).await;
    assert_eq!(resend_given_up(&f, offset_of("resent")).await, Ok(true));

    let f = f.restart_after(|dir| std::fs::remove_file(dir.join("dispatched")).unwrap()).await;
    let mut client = f.client().await;
    assert_commit_is_refused(&mut client, &halves[0]).await;
    client.call_ok(end_transaction_request(&end_header(&halves[1], COMMIT))).await;
    assert_eq!(f.broker.context.broker.end_transaction_by_key("T", "by key", true).await, Ok(true));
    for offset in 0..3 {
        assert!(matches!(
            resend_given_up(&f, offset).await,
            Err(raftmq_broker::Error::EndTransactionRejected(_))
        ));
    }
    client.call_ok(send("T", "last")).await;
    assert_eq!(pull_messages(&mut client, "T", 3).await, [&b"resent"[..], b"by key", b"last"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn list_is_complete_right_after_a_restart() {
    const COUNT: usize = 5000;
    let f = Fixture::start_configured(|config| {
        config.dynamic_config.transactions.times.first = Duration::from_secs(3600)
    })
    .await;
    let mut client = f.client().await;
    for first in (0..COUNT).step_by(100) {
        client.write((first..first + 100).map(|number| send_half_message(&number.to_string(), ""))).await;
        for _ in 0..100 {
            assert_eq!(client.read_answer().await.code, response::SUCCESS);
        }
    }
    assert!(f.broker.context.replica.wait_until_visible().await);
    let f = f.restart().await;
    assert_eq!(f.broker.context.broker.transactions().pending_count(), COUNT as u64);
    let last =
        f.broker.context.broker.transactions().pending_transactions(None, COUNT as u64 - 1, 9, |_| true);
    assert_eq!(last.unwrap().items.len(), 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_commit_fails_after_its_topic_has_left_and_earlier_decisions_stay_final() {
    let f = Fixture::start_configured(|config| {
        with_frequent_checks(config);
        config.dynamic_config.transactions.checks_max = 0;
    })
    .await;
    let mut client = f.client().await;
    let mut halves = Vec::new();
    for key in ["rolled back", "committed", "undecided"] {
        halves.push(client.call_ok(send_half_message(key, "")).await);
        pull_messages(&mut client, TRANS_CHECK_MAX_TIME_TOPIC, halves.len()).await;
    }
    client.call_ok(end_transaction_request(&end_header(&halves[0], ROLLBACK))).await;
    client.call_ok(end_transaction_request(&end_header(&halves[1], COMMIT))).await;
    let delete = [("topic", "T")].into_iter().collect();
    client.call_ok(Command::request(request::DELETE_TOPIC_IN_BROKER, delete)).await;

    let answer = client.call(end_transaction_request(&end_header(&halves[2], COMMIT))).await;
    assert_eq!(answer.code, response::SYSTEM_ERROR);
    assert!(answer.remark.unwrap().contains("raftmq message resend"));
    for offset in 0..2 {
        let refused = resend_given_up(&f, offset).await;
        assert!(matches!(refused, Err(raftmq_broker::Error::EndTransactionRejected(_))));
    }
    assert_eq!(resend_given_up(&f, 2).await, Ok(false));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn checks_in_a_burst_count_only_if_a_java_producer_answers() {
    let f = Fixture::start_configured(with_frequent_checks).await;
    let mut client = f.client().await;
    let first = client.call_ok(send_half_message("answered", "")).await;
    for number in 0..200 {
        client.call_ok(send_half_message(&number.to_string(), "")).await;
    }
    let mut producer = f.client().await;
    let language = raftmq_remoting::command::language::JAVA;
    producer.call_ok(Command { language, ..producer_heartbeat("p") }).await;
    let transactions = f.broker.context.broker.transactions();
    while count_stored_messages(&f.group, TRANS_CHECK_MAX_TIME_TOPIC) == 0 {
        if CheckTransactionHeader::decode(&producer.next_request().await).unwrap().queue_offset == 0 {
            client
                .call_ok(end_transaction_request(&EndTransactionHeader {
                    from_check: true,
                    ..end_header(&first, 0)
                }))
                .await;
        }
    }
    assert_eq!(pull_messages(&mut client, TRANS_CHECK_MAX_TIME_TOPIC, 1).await, [b"answered".to_vec()]);
    let others = transactions.pending_transactions(None, 1, 1000, |_| true).unwrap().items;
    assert_eq!(others.iter().filter(|half| half.checks == 0).count(), 200);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_message_that_another_producer_passes_on_is_an_ordinary_one() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for group in ["P", "forwarder"] {
        let mut send = send_half_message(group, "CLUSTER\u{1}DefaultCluster\u{2}");
        send.ext.set("a", group);
        client.call_ok(send).await;
    }
    assert_eq!(pull_messages(&mut client, "T", 1).await, [b"forwarder".to_vec()]);
    assert_eq!(count_stored_messages(&f.group, TRANS_HALF_TOPIC), 1);
    f.stop().await;
}
