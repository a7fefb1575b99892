//! Tests that a delayed message is delivered exactly once when it is due, even if the broker restarts in the meantime.

use raftmq_broker::state::TimerProgress;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_message::{RecordParts, RecordView};
use raftmq_raft::{BatchCompletion, MessageBatch, MessagePosition, ProposeError};
use raftmq_store::FRAME_HEADER_BYTES;
use tokio::sync::oneshot;

use super::*;

/// Sends the physical offset of a batch's first message over a channel once the batch is committed.
struct ChannelCompletion(oneshot::Sender<u64>);

impl BatchCompletion for ChannelCompletion {
    fn complete(self: Box<Self>, outcome: Result<&[MessagePosition], &ProposeError>) {
        let _ = self.0.send(outcome.unwrap()[0].physical_offset);
    }
}

fn now_ms() -> i64 {
    raftmq_world::World::system().clock.now_ms()
}

/// Writes a delayed message destined for topic D directly into `topic`, which is the timer or the schedule topic. Returns the
/// message's store time.
async fn store_delayed_message(
    group: &Group,
    topic: &str,
    queue_id: i32,
    body: &str,
    properties: &str,
) -> i64 {
    let keys = &body[..body.len().min(10)];
    let properties = format!("KEYS\u{1}{keys}\u{2}REAL_TOPIC\u{1}D\u{2}REAL_QID\u{1}0\u{2}{properties}");
    let host = "127.0.0.1:1".parse().unwrap();
    let parts = RecordParts {
        topic,
        queue_id,
        flag: 0,
        sys_flag: 0,
        born_timestamp_ms: 5,
        born_host: host,
        store_host: host,
        reconsume_times: 0,
        prepared_transaction_offset: 0,
        body: body.as_bytes(),
        properties: &[&properties],
    };
    let mut records = BytesMut::new();
    parts.encode_into(&mut records).unwrap();
    let (sender, physical_offset) = oneshot::channel();
    let batch = MessageBatch {
        records,
        count: 1,
        change: None,
        term: None,
        completion: Box::new(ChannelCompletion(sender)),
    };
    group.submit(batch);
    let physical_offset = physical_offset.await.unwrap();
    let (dispatch_sender, dispatched) = oneshot::channel();
    let callback = Box::new(move |done| drop(dispatch_sender.send(done)));
    group.store().notify_when_dispatched(physical_offset + 1, callback);
    timeout(TEST_TIMEOUT, dispatched).await.unwrap().unwrap().unwrap();
    RecordView::parse(&group.store().record_at(physical_offset).unwrap()).unwrap().store_timestamp_ms()
}

/// Pulls from topic D until `count` messages have arrived. Returns their bodies and store times.
async fn pull_delivered_messages(f: &Fixture, count: usize) -> Vec<(String, i64)> {
    let mut client = f.client().await;
    f.wait_until(|f| f.group.store().queue("D", 0).is_some_and(|queue| queue.max_offset() >= count as u64))
        .await;
    let mut found = Vec::new();
    while found.len() < count {
        let answer = client.call_ok(pull("D", found.len() as i64, 5000, "*")).await;
        for record in RecordIter::new(&answer.body) {
            let record = record.unwrap();
            let body = String::from_utf8(record.body().to_vec()).unwrap();
            found.push((body.clone(), record.store_timestamp_ms()));
            if body == "first" {
                continue;
            }
            assert_eq!((record.property("REAL_TOPIC"), record.born_timestamp_ms()), (Some("D"), 5));
            assert_eq!(record.property("KEYS"), Some(&body[..]));
        }
    }
    found
}

fn timer_property(due_ms: i64) -> String {
    format!("TIMER_OUT_MS\u{1}{due_ms}\u{2}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_that_are_handed_over_again_are_stored_once() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for body in ["a", "b", "c"] {
        client.call_ok(send("T", body)).await;
    }
    f.wait_until(|f| f.broker.context.broker.queues().offset_bounds("T", 0).1 == 3).await;
    let originals = client.call_ok(pull("T", 0, 0, "*")).await.body;
    let adopt = async |f: &Fixture, series: &str, count: usize| {
        let records = raftmq_message::RecordIter::new(&originals).flatten().take(count);
        let messages: Vec<_> =
            records.map(|record| raftmq_broker::HandedOverMessage { record, due_ms: None }).collect();
        let broker = &f.broker.context.broker;
        broker.adopt(series, &messages).await.unwrap();
        broker.replica().wait_until_visible().await;
        broker.queues().offset_bounds("T", 0).1 - 3
    };
    assert_eq!([adopt(&f, "one series", 2).await, adopt(&f, "one series", 3).await], [2, 3]);
    let f = f.restart().await;
    assert_eq!([adopt(&f, "one series", 3).await, adopt(&f, "another series", 1).await], [3, 4]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_messages_are_delivered_once_when_due() {
    let f = Fixture::start().await;
    f.client().await.call_ok(send("D", "first")).await;
    let now_ms = now_ms();
    let due = [now_ms + 900, now_ms + 300, now_ms - 5, now_ms + 600];
    for (name, due_ms) in ["900", "300", "past", "600"].iter().zip(due) {
        store_delayed_message(&f.group, TIMER_TOPIC, 0, name, &timer_property(due_ms)).await;
    }
    // This message cannot be delivered, because its queue id is not a number. It must not hold up the others.
    store_delayed_message(
        &f.group,
        TIMER_TOPIC,
        0,
        "nowhere",
        &format!("{}REAL_QID\u{1}x\u{2}", timer_property(now_ms)),
    )
    .await;
    let stored_ms = store_delayed_message(&f.group, SCHEDULE_TOPIC, 0, "level", "DELAY\u{1}1\u{2}").await;
    let found = pull_delivered_messages(&f, 6).await;
    let bodies: Vec<_> = found.iter().map(|(body, _)| body.as_str()).collect();
    let mut sorted = bodies.clone();
    sorted.sort_unstable();
    assert_eq!(sorted, ["300", "600", "900", "first", "level", "past"]);
    let of = |name: &str| found.iter().find(|(body, _)| body == name).unwrap().1;
    assert!(of("300") >= due[1] && of("600") >= due[3] && of("900") >= due[0], "{found:?}");
    assert!(of("level") >= stored_ms + 1000);
    assert!(bodies.iter().position(|b| *b == "300") < bodies.iter().position(|b| *b == "600"));

    let answer =
        f.client().await.call_ok(Command::request(request::GET_BROKER_RUNTIME_INFO, Ext::new())).await;
    let table: KvTable = fastjson::parse(&answer.body).unwrap();
    assert_eq!(table.table["scheduleMessageOffset_1"], "1,1");
    assert_eq!(table.table["scheduleMessageOffset_18"], "0,0");
    assert!(table.table["timerCongestNum"].parse::<u32>().unwrap() <= 5);
    f.stop().await;
}

/// The large message fits into a log entry as stored, but not once it is rewritten for delivery. The test writes it to the log
/// directly, because the broker would refuse such a send.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_message_that_log_refuses_is_skipped() {
    let f = Fixture::start().await;
    f.client().await.call_ok(send("D", "first")).await;
    let now_ms = now_ms();
    let properties = format!("{}REAL_TOPIC\u{1}{}\u{2}", timer_property(now_ms + 400), "D".repeat(120));
    let entry_bytes = (1 << 20) - FRAME_HEADER_BYTES;
    let body = "x".repeat(entry_bytes - 320);
    store_delayed_message(&f.group, TIMER_TOPIC, 0, "before", &timer_property(now_ms + 400)).await;
    store_delayed_message(&f.group, TIMER_TOPIC, 0, &body, &properties).await;
    store_delayed_message(&f.group, TIMER_TOPIC, 0, "behind", &timer_property(now_ms + 400)).await;
    let bodies: Vec<_> = pull_delivered_messages(&f, 3).await.into_iter().map(|(body, _)| body).collect();
    assert_eq!(bodies, ["first", "before", "behind"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn accepted_delayed_message_can_be_delivered() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let topic = "D".repeat(120);
    client.call_ok(send(&topic, "first")).await;
    let mut body = vec![b'x'; (1 << 20) - FRAME_HEADER_BYTES];
    loop {
        let properties = "TIMER_DELAY_MS\u{1}50\u{2}".into();
        let ext = SendHeader { properties, ..send_header(&topic) }.to_ext();
        let request = Command::request(request::SEND_MESSAGE_V2, ext).with_body(body.clone());
        match client.call_for_code(request).await {
            response::SUCCESS => break,
            code => assert_eq!(code, response::MESSAGE_ILLEGAL),
        }
        body.truncate(body.len() - 16);
    }
    f.wait_until(|f| f.group.store().queue(&topic, 0).is_some_and(|queue| queue.max_offset() == 2)).await;
    f.stop().await;
}

/// If the only due message is undeliverable, the timer's progress is still written to the log, in an entry without messages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_without_messages_is_applied() {
    let f = Fixture::start().await;
    store_delayed_message(
        &f.group,
        TIMER_TOPIC,
        0,
        "nowhere",
        &format!("{}REAL_QID\u{1}x\u{2}", timer_property(now_ms())),
    )
    .await;
    f.wait_until(|f| f.state.delay.timer_progress().scanned == 1).await;
    let log = f.group.store().log();
    // The leader's tasks may have written commands since.
    let mut frames = (0..=log.last().unwrap().index).rev().map(|index| log.frame(index).unwrap().unwrap());
    let last = frames.find(|frame| frame.header.kind != raftmq_store::FrameKind::Command).unwrap();
    assert_eq!((last.header.kind, last.records().len()), (raftmq_store::FrameKind::Messages, 0));
    let f = f.restart().await;
    assert_eq!(f.state.delay.timer_progress().scanned, 1);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_continues_from_stored_progress_after_restart() {
    let f = Fixture::start().await;
    f.client().await.call_ok(send("D", "first")).await;
    let now_ms = now_ms();
    store_delayed_message(&f.group, TIMER_TOPIC, 0, "soon", &timer_property(now_ms + 1)).await;
    store_delayed_message(&f.group, TIMER_TOPIC, 0, "later", &timer_property(now_ms + 600_000)).await;
    let level_ms = store_delayed_message(&f.group, SCHEDULE_TOPIC, 1, "level", "DELAY\u{1}2\u{2}").await;
    assert_eq!(pull_delivered_messages(&f, 2).await[1].0, "soon");
    let progress = f.state.delay.timer_progress();
    assert_eq!((progress.due_ms, progress.offset), (now_ms + 1, 0));
    let f = f.restart().await;
    assert_eq!(f.state.delay.timer_progress(), progress);
    store_delayed_message(&f.group, TIMER_TOPIC, 0, "past", &timer_property(now_ms)).await;
    let found = pull_delivered_messages(&f, 4).await;
    let bodies: Vec<_> = found.iter().map(|(body, _)| body.as_str()).collect();
    assert_eq!(bodies, ["first", "soon", "past", "level"]);
    assert!(found[3].1 >= level_ms + 5000);
    let expected = TimerProgress { scanned: 3, ..progress };
    assert_eq!(f.state.delay.timer_progress(), expected);
    f.stop().await;
}
