//! Tests pending messages whose segments expire.

use raftmq_broker::state::{Topic, TopicCommand, Topics};
use raftmq_message::topic::{PARCEL_TOPIC, TIMER_TOPIC};

use super::*;
use crate::tests::transactions::{
    COMMIT, ROLLBACK, assert_commit_is_refused, end_header, end_transaction_request, producer_heartbeat,
    send_half_message,
};

const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
const BODY_BYTES: usize = 100 << 10;

fn timer(delay_ms: i64, body: impl Into<bytes::Bytes>) -> Command {
    send_with(&format!("TIMER_DELAY_MS={delay_ms};"), "").with_body(body.into())
}

fn recall(sent: &Command) -> Command {
    let handle = SendResponse::decode(sent).unwrap().recall_handle.unwrap().into_owned();
    Command::request(request::RECALL_MESSAGE, RecallHeader { topic: "T".into(), handle }.to_ext())
}

fn view(physical_offset: u64) -> Command {
    let mut ext = Ext::new();
    ext.set("offset", &physical_offset.to_string());
    Command::request(request::VIEW_MESSAGE_BY_ID, ext)
}

pub(super) async fn set(server: &BrokerServer, name: &str, value: &str) {
    let broker = &server.context.broker;
    broker.change_settings(&[(name, value)]).await.unwrap();
}

/// Sends other messages until everything that is in the log now has expired.
async fn expire_all(f: &Fixture) {
    expire_with(f, 2).await;
}

async fn expire_with(f: &Fixture, segments: usize) {
    let end = f.group.store().max_physical_offset();
    set(&f.broker, "fileReservedTime", "1ms").await;
    let mut client = f.client().await;
    for _ in 0..segments * f.group.config().segment_bytes as usize / BODY_BYTES {
        client.call_ok(send("Other", vec![0; BODY_BYTES])).await;
    }
    f.wait_until(|f| {
        f.broker.context.broker.retention().request_scan().unwrap();
        f.group.store().min_physical_offset() > end
    })
    .await;
    set(&f.broker, "fileReservedTime", "72").await;
}

fn timer_count(f: &Fixture) -> u64 {
    f.broker.context.broker.delay().runtime_info()["timerCongestNum"].parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipts_and_attempts_outlive_their_segments() {
    let (f, mut client) = start_with(&["acknowledged", "released", "passed", "unread"]).await;
    let held = client.pop(pop_of(3)).await;
    expire_all(&f).await;
    let losses = f.broker.context.broker.retention().unconsumed_losses();
    assert_eq!(losses.iter().map(|loss| loss.messages).collect::<Vec<_>>(), [1]);
    expire_all(&f).await;
    let f = f.restart().await;
    let mut client = f.client().await;
    let lag = raftmq_broker::observe::lag::consumer_lags(&f.broker.context.replica).remove(0);
    assert!(lag.in_flight == 3 && lag.age_ms > Some(0), "{lag:?}");
    assert_eq!(f.broker.context.broker.consume_progress().queue_progress("G", "T", 0).consumed, 4 - 3);
    client.call_ok(held[0].acknowledgement()).await;
    client.call_ok(held[1].release()).await;
    let again = client.pop(pop_of(32)).await;
    assert_eq!((bodies(&again), again[0].reconsume_times), (vec!["released"], 1));

    let mut commit = Ext::new();
    for (name, value) in [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0"), ("commitOffset", "4")] {
        commit.set(name, value);
    }
    client.call_ok(Command::request(request::UPDATE_CONSUMER_OFFSET, commit)).await;
    let passed = client.pop(pop_of(32)).await;
    assert_eq!(bodies(&passed), ["passed"], "no pull can have got it");
    client.call_ok(again[0].acknowledgement()).await;
    client.call_ok(passed[0].acknowledgement()).await;
    expire_all(&f).await;
    assert_eq!(f.state.carried.bytes_from(0), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rewind_keeps_the_messages_in_flight_whose_segments_have_expired() {
    let (f, mut client) = start_with(&["acknowledged", "held"]).await;
    let held = client.pop(pop_of(2)).await;
    expire_all(&f).await;
    client.call_ok(held[0].acknowledgement()).await;
    let topic = f.state.topics.get("T").unwrap();
    let first = raftmq_broker::consume::resets::OffsetTarget::Time(0);
    f.broker.context.broker.resets().rewind_group_offsets("G", &topic, None, first).await.unwrap();
    assert_eq!(bodies(&client.pop(pop_of(32)).await), ["held"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_keep_their_order_ids_and_recall_handles() {
    let (f, mut client) = start_with(&["first"]).await;
    let mut sent = Vec::new();
    // There are several blocks and parcels, and only the last timers are in the index.
    for number in 0..600 {
        sent.push(client.call_ok(timer(YEAR_MS / 600 * (600 - number), number.to_string())).await);
    }
    let waiting = |f: &Fixture, max| {
        let due = f.broker.context.broker.waiting_timers((0, 0), max).unwrap();
        due.iter().map(|entry| entry.queue_offset).collect::<Vec<_>>()
    };
    client.call_ok(recall(&sent[0])).await;
    assert_eq!(waiting(&f, 1000), (1..600).rev().collect::<Vec<_>>());
    assert_eq!(f.views.timers.count_due_from(0), 4);
    expire_all(&f).await;
    client.call_ok(recall(&sent[1])).await;
    expire_all(&f).await;
    f.wait_until(|f| !raftmq_raft::Table::has_image(&*f.state.recalls)).await;

    let f = f.restart().await;
    let mut client = f.client().await;
    assert_eq!(f.group.store().queue(TIMER_TOPIC, 0).unwrap().min_offset(), 600);
    assert_eq!(waiting(&f, 1000), (2..600).rev().collect::<Vec<_>>());
    assert_eq!((waiting(&f, 2), timer_count(&f)), (vec![599, 598], 598));
    let id = OffsetMessageId::parse(&SendResponse::decode(&sent[300]).unwrap().msg_id).unwrap();
    assert_eq!(message_bodies(&client.call_ok(view(id.physical_offset)).await.body), [b"300"]);
    let parcel = f.group.store().queue(PARCEL_TOPIC, 0).unwrap().physical_offset_from(0).unwrap().unwrap();
    for wrong in [id.physical_offset + 1, parcel] {
        assert_eq!(client.call_for_code(view(wrong)).await, response::SYSTEM_ERROR);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transactions_keep_their_checks_and_are_decided_once() {
    let (f, mut client) = start_with(&["first"]).await;
    set(&f.broker, "transactionTimeOut", "0").await;
    set(&f.broker, "transactionCheckInterval", "3600000").await;
    let mut producer = f.client().await;
    producer.call_ok(producer_heartbeat("p")).await;
    let mut halves = Vec::new();
    for key in ["by position", "rolled back", "by key"] {
        halves.push(client.call_ok(send_half_message(key, "")).await);
    }
    let checks = |f: &Fixture| {
        let pending =
            f.broker.context.broker.transactions().pending_transactions(None, 0, 9, |_| true).unwrap().items;
        pending.iter().map(|half| (half.queue_offset, half.checks)).collect::<Vec<_>>()
    };
    f.wait_until(|f| checks(f) == [(0, 1), (1, 1), (2, 1)]).await;
    drop(producer);
    expire_all(&f).await;
    client.call_ok(end_transaction_request(&end_header(&halves[1], ROLLBACK))).await;
    let f = f.restart().await;
    let mut client = f.client().await;
    assert_commit_is_refused(&mut client, &halves[1]).await;
    assert_eq!(checks(&f), [(0, 1), (2, 1)]);
    expire_all(&f).await;
    let f = f.restart().await;
    let mut client = f.client().await;
    for _ in 0..2 {
        client.call_ok(end_transaction_request(&end_header(&halves[0], COMMIT))).await;
    }
    assert_eq!(f.broker.context.broker.end_transaction_by_key("T", "by key", true).await, Ok(true));
    client.store(&[]).await;
    assert_eq!(bodies(&client.pop(pop_of(32)).await), ["by position", "by key"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn segments_of_timers_stay_until_later_ones_make_carrying_worth_it() {
    let (f, mut client) = start_with(&["first"]).await;
    client.pop(pop_of(1)).await;
    set(&f.broker, "fileReservedTime", "1ms").await;
    for _ in 0..21 {
        client.call_ok(timer(YEAR_MS, vec![0; BODY_BYTES])).await;
    }
    let retention = f.broker.context.broker.retention();
    wait_until(|| retention.request_scan().is_ok() && retention.hold().is_some()).await;
    assert_eq!(
        (retention.hold().unwrap().by.as_str(), f.state.carried.bytes_from(0)),
        ("delayed messages", 0)
    );
    expire_all(&f).await;
    assert_eq!(timer_count(&f), 21);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn longest_delay_is_a_setting() {
    let (f, mut client) = start_with(&["first"]).await;
    assert_eq!(client.call_for_code(timer(YEAR_MS + 25 * HOUR_MS, "x")).await, response::MESSAGE_ILLEGAL);
    set(&f.broker, "timerMaxDelaySec", "60").await;
    client.call_ok(timer(60_000, "x")).await;
    assert!(client.call(timer(60_001, "x")).await.remark.unwrap().contains("max delay 60000ms"));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn largest_message_is_carried_and_retried() {
    let (f, mut client) = start_with(&[]).await;
    let mut bytes = f.group.config().segment_bytes as usize;
    while client.call_for_code(send("T", vec![b'x'; bytes])).await == response::MESSAGE_ILLEGAL {
        bytes -= 64;
    }
    client.store(&[]).await;
    for attempts in 0..2 {
        let held = client.pop(pop_of(1)).await.remove(0);
        assert_eq!((held.body.len(), held.reconsume_times), (bytes, attempts));
        expire_with(&f, 5).await;
        client.call_ok(held.release()).await;
    }
    f.wait_until(|f| f.group.store().queue("%DLQ%G", 0).is_some()).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_messages_of_a_removed_queue_go_to_a_remaining_one() {
    let (f, mut client) = start_with(&["first"]).await;
    let to_last_queue = |mut send: Command| {
        send.ext.set("e", "3");
        send
    };
    let half = client.call_ok(to_last_queue(send_half_message("half", ""))).await;
    let shrunk = Topic { read_queues: 1, write_queues: 1, ..(*f.state.topics.get("T").unwrap()).clone() };
    client.call_ok(to_last_queue(timer(3000, "timer"))).await;
    f.group.propose(raftmq_raft::Change::new::<Topics>(&TopicCommand::Put(shrunk)).unwrap()).await.unwrap();
    let early = f.group.store().queue("T", 3).map_or(0, |queue| queue.max_offset());
    client.call_ok(end_transaction_request(&end_header(&half, COMMIT))).await;
    f.wait_until(|f| f.group.store().queue("T", 0).unwrap().max_offset() + early == 3).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn carried_timers_are_found_once_by_key_and_by_id() {
    let (f, mut client) = start_with(&["first"]).await;
    let keyed =
        |id: &'static str| send_with(&format!("TIMER_DELAY_MS={YEAR_MS};KEYS=order;UNIQ_KEY={id};"), id);
    for id in ["A", "B"] {
        client.call_ok(keyed(id)).await;
    }
    expire_all(&f).await;
    client.call_ok(keyed("C")).await;
    for _ in 0..2 {
        for (key, expected) in [("order", "ABC"), ("B", "B")] {
            let query = crate::tests::queries::key_query(TIMER_TOPIC, key);
            let answer = client.call_ok(Command::request(request::QUERY_MESSAGE, query.to_ext())).await;
            assert_eq!(message_bodies(&answer.body).concat(), expected.as_bytes());
        }
        expire_all(&f).await;
    }
    f.stop().await;
}
