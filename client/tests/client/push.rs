//! Tests of the push consumer with a simulated broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_client::{
    AllocateMessageQueueStrategy, Client, ConsumeConcurrentlyStatus, ConsumeFromWhere, ConsumeMessageContext,
    ConsumeMessageHook, ConsumeOrderlyStatus, ConsumeReturnType, LocalFileOffsetStore, MessageListener,
    MessageModel, MessageQueue, MessageSelector, PushConsumer, PushConsumerConfig, World,
};
use raftmq_remoting::codes::{request, response};
use tokio::sync::{Semaphore, mpsc, watch};

use super::broker::{Broker, BrokerState, StoredMessage};
use super::fake::{FakeServer, Routes, abandon, client};

/// The test fixture: a simulated broker, a name server that routes the test topics to it, and a client.
pub(crate) struct TestGroup {
    pub(crate) broker: Broker,
    pub(crate) routes: Routes,
    pub(crate) client: Client,
    _names: FakeServer,
}

impl TestGroup {
    pub(crate) async fn start() -> Self {
        let (broker, routes) = (Broker::start().await, Routes::default());
        for topic in ["T", "U", "%RETRY%g"] {
            routes.set_leader(topic, broker.server.addr);
        }
        let name_server = routes.serve().await;
        Self { broker, routes, client: client(&[&name_server]), _names: name_server }
    }

    /// Starts a consumer of the topic T.
    pub(crate) async fn start_consumer(
        &self,
        config: PushConsumerConfig,
        listener: MessageListener,
    ) -> PushConsumer {
        let consumer = PushConsumer::new(self.client.clone(), config).unwrap();
        consumer.subscribe("T", MessageSelector::all()).await.unwrap();
        consumer.register_message_listener(listener).unwrap();
        consumer.start().await.unwrap();
        consumer
    }

    /// Returns the consumer offsets at the broker, by topic and queue id.
    fn committed_offsets(&self) -> BTreeMap<(String, i32), i64> {
        self.broker.with_state(|state| state.offsets.clone())
    }
}

pub(crate) fn config() -> PushConsumerConfig {
    PushConsumerConfig {
        consume_from_where: ConsumeFromWhere::FirstOffset,
        persist_consumer_offset_interval: Duration::from_millis(50),
        suspend_current_queue_time: Duration::from_millis(20),
        ..PushConsumerConfig::new("g")
    }
}

/// Receives the queue id, body and number of failed deliveries of each message that a listener gets.
pub(crate) type ConsumedReceiver = mpsc::UnboundedReceiver<(i32, String, i32)>;

/// Returns a concurrent listener that records the queue, body and number of failed deliveries of each message. `answer` maps a
/// message's body to the status that the listener returns.
pub(crate) fn recording_listener(
    answer: impl Fn(&str) -> ConsumeConcurrentlyStatus + Send + Sync + 'static,
) -> (ConsumedReceiver, MessageListener) {
    let (sender, consumed) = mpsc::unbounded_channel();
    let listener = MessageListener::concurrently_fn(move |messages, _| {
        let mut status = ConsumeConcurrentlyStatus::ConsumeSuccess;
        for message in messages.iter() {
            let body = String::from_utf8(message.body.to_vec()).unwrap();
            if answer(&body) == ConsumeConcurrentlyStatus::ReconsumeLater {
                status = ConsumeConcurrentlyStatus::ReconsumeLater;
            }
            // The send fails only if the test has dropped the receiver.
            drop(sender.send((message.queue_id, body, message.reconsume_times)));
        }
        async move { status }
    });
    (consumed, listener)
}

/// Returns an orderly listener that records messages like [`recording_listener`].
fn recording_orderly_listener(
    answer: impl Fn(&str, i32) -> ConsumeOrderlyStatus + Send + Sync + 'static,
) -> (ConsumedReceiver, MessageListener) {
    let (sender, consumed) = mpsc::unbounded_channel();
    let listener = MessageListener::orderly_fn(move |messages, _| {
        let message = &messages[0];
        let body = String::from_utf8(message.body.to_vec()).unwrap();
        drop(sender.send((message.queue_id, body.clone(), message.reconsume_times)));
        let status = answer(&body, message.reconsume_times);
        async move { status }
    });
    (consumed, listener)
}

/// Waits for the listener's next message. Returns its queue id, body and number of failed deliveries.
pub(crate) async fn next_consumed(consumed: &mut ConsumedReceiver) -> (i32, String, i32) {
    let next = tokio::time::timeout(Duration::from_secs(20), consumed.recv()).await;
    next.expect("nothing is consumed").unwrap()
}

fn numbered_bodies(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|n| format!("{prefix}{n}")).collect()
}

#[tokio::test]
async fn shutdown_commits_consumed_messages_and_leaves_the_group() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 70));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    group.broker.store_messages("T", 1, numbered_bodies("b", 5));
    let mut bodies = Vec::new();
    for _ in 0..75 {
        bodies.push(next_consumed(&mut consumed).await.1);
    }
    consumer.shutdown().await;
    bodies.sort();
    let mut expected = [numbered_bodies("a", 70), numbered_bodies("b", 5)].concat();
    expected.sort();
    assert_eq!(bodies, expected);
    assert!(consumed.try_recv().is_err(), "nothing twice");
    let committed = group.committed_offsets();
    assert_eq!((committed[&("T".into(), 0)], committed[&("T".into(), 1)]), (70, 5));
    group.broker.with_state(|state| {
        let heartbeat = state.heartbeats.first().unwrap();
        assert_eq!(heartbeat.client_id, group.client.client_id());
        let member = &heartbeat.consumer_data_set[0];
        let topics: Vec<_> = member.subscription_data_set.iter().map(|data| data.topic.as_str()).collect();
        assert_eq!((member.group_name.as_str(), topics), ("g", vec!["%RETRY%g", "T"]));
        let left = state.unregistered.last().unwrap();
        assert_eq!(
            (left.client_id.as_str(), left.consumer_group.as_deref()),
            (group.client.client_id(), Some("g"))
        );
    });
    assert!(consumer.assigned_queues().is_empty());
}

#[tokio::test]
async fn committed_offset_waits_for_slowest_message_and_full_queue_is_not_pulled() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 100));
    let (first, others) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let (started, done) = (watch::Sender::new(0), watch::Sender::new(0));
    let (gates, starts, ends) = ((first.clone(), others.clone()), started.clone(), done.clone());
    let listener = MessageListener::concurrently_fn(move |messages, _| {
        let gate = if messages[0].queue_offset == 0 { gates.0.clone() } else { gates.1.clone() };
        let ends = ends.clone();
        starts.send_modify(|count| *count += 1);
        async move {
            gate.acquire().await.unwrap().forget();
            ends.send_modify(|count| *count += 1);
            ConsumeConcurrentlyStatus::ConsumeSuccess
        }
    });
    let config = PushConsumerConfig {
        pull_batch_size: 10,
        pull_threshold_for_queue: 15,
        consume_thread_max: 100,
        ..config()
    };
    let consumer = group.start_consumer(config, listener).await;
    let committed = |offset| move |state: &BrokerState| state.offsets.get(&("T".into(), 0)) == Some(&offset);
    started.subscribe().wait_for(|count| *count == 20).await.unwrap();
    group.broker.wait_until("the first offset", committed(0)).await;
    assert_eq!(*started.borrow(), 20, "two pulls are past the threshold");
    others.add_permits(99);
    done.subscribe().wait_for(|count| *count == 99).await.unwrap();
    assert_eq!(group.committed_offsets()[&("T".into(), 0)], 0);
    first.add_permits(1);
    group.broker.wait_until("the last offset", committed(100)).await;
    consumer.shutdown().await;
}

#[tokio::test]
async fn unconsumed_message_is_sent_back_and_redelivered_under_its_own_topic() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 3));
    let (mut consumed, listener) = recording_listener(|body| match body {
        "a1" => ConsumeConcurrentlyStatus::ReconsumeLater,
        "a2" => panic!("on purpose"),
        _ => ConsumeConcurrentlyStatus::ConsumeSuccess,
    });
    let consumer = group.start_consumer(config(), listener).await;
    group.broker.wait_until("what failed", |state| state.sent_back.len() == 2).await;
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&3)).await;
    let mut sent_back = group.broker.with_state(|state| state.sent_back.clone());
    sent_back.sort_by_key(|header| header.offset);
    let fields: Vec<_> = sent_back
        .iter()
        .map(|h| {
            (h.offset, h.group.as_str(), h.delay_level, h.origin_topic.as_deref(), h.max_reconsume_times)
        })
        .collect();
    assert_eq!(fields, [(100, "g", 0, Some("T"), Some(16)), (200, "g", 0, Some("T"), Some(16))]);
    while consumed.try_recv().is_ok() {}
    let redelivered = StoredMessage {
        body: "again".into(),
        properties: "RETRY_TOPIC\u{1}T\u{2}".into(),
        reconsume_times: 1,
    };
    group.broker.with_state(|state| state.queues.insert(("%RETRY%g".into(), 1), vec![redelivered]));
    assert_eq!(next_consumed(&mut consumed).await, (1, "again".into(), 1));
    consumer.shutdown().await;
}

#[tokio::test]
async fn message_that_cannot_be_sent_back_is_consumed_again_locally() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    // With this code, the client cannot know whether the broker has stored the message that was sent back.
    let unknown = response::SERVICE_NOT_AVAILABLE;
    group.broker.with_state(|state| state.refuse.insert(request::CONSUMER_SEND_MSG_BACK, unknown));
    let seen = Mutex::new(0);
    let (mut consumed, listener) = recording_listener(move |_| {
        *seen.lock() += 1;
        if *seen.lock() == 1 {
            ConsumeConcurrentlyStatus::ReconsumeLater
        } else {
            ConsumeConcurrentlyStatus::ConsumeSuccess
        }
    });
    let consumer = group.start_consumer(config(), listener).await;
    assert_eq!(next_consumed(&mut consumed).await, (0, "a0".into(), 0));
    assert_eq!(next_consumed(&mut consumed).await, (0, "a0".into(), 1));
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&1)).await;
    consumer.shutdown().await;
}

/// Stores one message and runs a consumer whose listener rejects it. Checks that the committed offset moves past the message, and
/// that the listener got it only once.
async fn send_back_one(group: &TestGroup) {
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ReconsumeLater);
    let config = PushConsumerConfig { max_reconsume_times: Some(-1), ..config() };
    let consumer = group.start_consumer(config, listener).await;
    assert_eq!(next_consumed(&mut consumed).await, (0, "a0".into(), 0));
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&1)).await;
    assert!(consumed.try_recv().is_err());
    consumer.shutdown().await;
}

#[tokio::test]
async fn slow_broker_gets_a_message_back_once() {
    let group = TestGroup::start().await;
    // The delay is several times the test client's `try_timeout` of 150 ms, after which other requests would be retried.
    let slow = Duration::from_millis(700);
    group.broker.with_state(|state| state.delayed.insert(request::CONSUMER_SEND_MSG_BACK, slow));
    send_back_one(&group).await;
    group.broker.with_state(|state| {
        assert_eq!((state.sent_back.len(), state.sent.len()), (1, 0));
        assert_eq!(state.sent_back[0].max_reconsume_times, Some(16), "-1 is the default");
    });
}

#[tokio::test]
async fn send_back_is_retried_at_a_busy_broker() {
    let group = TestGroup::start().await;
    group.broker.with_state(|state| state.busy.insert(request::CONSUMER_SEND_MSG_BACK, 3));
    send_back_one(&group).await;
    group.broker.with_state(|state| assert_eq!((state.sent_back.len(), state.sent.len()), (1, 0)));
}

#[tokio::test]
async fn message_refused_by_send_back_goes_to_the_retry_topic() {
    let group = TestGroup::start().await;
    group
        .broker
        .with_state(|state| state.refuse.insert(request::CONSUMER_SEND_MSG_BACK, response::SYSTEM_ERROR));
    send_back_one(&group).await;
    let sent = group.broker.with_state(|state| state.sent.clone());
    let (topic, properties, times, most) = &sent[0];
    assert_eq!((sent.len(), topic.as_str(), *times, *most), (1, "%RETRY%g", 1, Some(16)));
    assert!(properties.contains("DELAY\u{1}3\u{2}"), "{properties}");
}

#[tokio::test]
async fn messages_of_a_listener_with_timeout_are_not_consumed() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    let listener = MessageListener::concurrently_fn(|_, _| std::future::pending());
    let config = PushConsumerConfig {
        consume_timeout: Duration::from_millis(50),
        await_termination_when_shutdown: Duration::from_millis(50),
        ..config()
    };
    let consumer = group.start_consumer(config, listener).await;
    group.broker.wait_until("what took too long", |state| state.sent_back.len() == 1).await;
    assert_eq!(group.broker.with_state(|state| state.sent_back[0].delay_level), 3);
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&1)).await;
    consumer.shutdown().await;
}

#[tokio::test]
async fn orderly_failure_stops_the_queue_until_the_message_is_consumed() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 40));
    group.broker.store_messages("T", 1, numbered_bodies("b", 40));
    let (mut consumed, listener) = recording_orderly_listener(|body, times| match (body, times) {
        ("a5", 0..=2) => ConsumeOrderlyStatus::SuspendCurrentQueueAMoment,
        ("b7", 0) => panic!("on purpose"),
        _ => ConsumeOrderlyStatus::Success,
    });
    let consumer = group.start_consumer(config(), listener).await;
    let mut seen = [Vec::new(), Vec::new()];
    for _ in 0..84 {
        let (queue, body, times) = next_consumed(&mut consumed).await;
        seen[queue as usize].push((body, times));
    }
    let expected = |prefix: &str, failing: usize, failures: i32| -> Vec<_> {
        let times = |n| if n == failing { failures } else { 0 };
        (0..40)
            .flat_map(|n| (0..=times(n)).map(move |times| (n, times)))
            .map(|(n, times)| (format!("{prefix}{n}"), times))
            .collect()
    };
    assert_eq!(seen, [expected("a", 5, 3), expected("b", 7, 1)]);
    consumer.shutdown().await;
    let committed = group.committed_offsets();
    assert_eq!((committed[&("T".into(), 0)], committed[&("T".into(), 1)]), (40, 40));
    let unlocked = group.broker.with_state(|state| state.unlocked.clone());
    assert_eq!(unlocked.iter().filter(|queue| queue.topic == "T").count(), 2);
}

#[tokio::test]
async fn orderly_message_that_failed_too_often_goes_to_the_retry_topic() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 3));
    let (mut consumed, listener) = recording_orderly_listener(|body, _| match body {
        "a1" => ConsumeOrderlyStatus::SuspendCurrentQueueAMoment,
        _ => ConsumeOrderlyStatus::Success,
    });
    let config = PushConsumerConfig { max_reconsume_times: Some(2), ..config() };
    let consumer = group.start_consumer(config, listener).await;
    let mut seen = Vec::new();
    for _ in 0..5 {
        let (_, body, times) = next_consumed(&mut consumed).await;
        seen.push((body, times));
    }
    let expected = [("a0", 0), ("a1", 0), ("a1", 1), ("a1", 2), ("a2", 0)];
    assert_eq!(seen, expected.map(|(body, times)| (body.to_owned(), times)));
    consumer.shutdown().await;
    assert_eq!(group.committed_offsets()[&("T".into(), 0)], 3);
    let sent = group.broker.with_state(|state| state.sent.clone());
    let (topic, properties, times, most) = &sent[0];
    assert_eq!((sent.len(), topic.as_str(), *times, *most), (1, "%RETRY%g", 2, Some(2)));
    assert!(properties.contains("RETRY_TOPIC\u{1}T\u{2}"), "{properties}");
    assert!(!properties.contains("RECONSUME_TIME"), "{properties}");
}

#[tokio::test]
async fn queue_locked_by_another_member_is_not_consumed() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    group.broker.store_messages("T", 1, numbered_bodies("b", 1));
    group.broker.with_state(|state| state.locked_by_others.insert(0));
    let (mut consumed, listener) = recording_orderly_listener(|_, _| ConsumeOrderlyStatus::Success);
    let consumer = group.start_consumer(config(), listener).await;
    assert_eq!(next_consumed(&mut consumed).await.1, "b0");
    assert!(consumer.assigned_queues().iter().all(|queue| queue.queue_id == 1));
    group.broker.with_state(|state| state.locked_by_others.clear());
    assert_eq!(next_consumed(&mut consumed).await.1, "a0");
    consumer.shutdown().await;
}

#[tokio::test]
async fn consumer_commits_a_moved_offset_and_continues_there() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 10));
    group.broker.with_state(|state| state.move_to = Some((("T".into(), 0), 7)));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    let mut seen = [
        next_consumed(&mut consumed).await.1,
        next_consumed(&mut consumed).await.1,
        next_consumed(&mut consumed).await.1,
    ];
    seen.sort();
    assert_eq!(seen, ["a7", "a8", "a9"]);
    // Move the offset again, this time backwards from 10 to 9, while the consumer is waiting in a long poll.
    group.broker.with_state(|state| state.move_to = Some((("T".into(), 0), 9)));
    assert_eq!(next_consumed(&mut consumed).await.1, "a9");
    consumer.shutdown().await;
    assert_eq!(group.committed_offsets()[&("T".into(), 0)], 10);
}

#[tokio::test]
async fn expired_messages_do_not_affect_pulled_ones() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 12));
    let (gates, began) = (Arc::new([Semaphore::new(0), Semaphore::new(0)]), watch::Sender::new(Vec::new()));
    let (waiting, starts) = (gates.clone(), began.clone());
    let listener = MessageListener::concurrently_fn(move |messages, _| {
        let (offset, gates) = (messages[0].queue_offset, waiting.clone());
        starts.send_modify(|offsets| offsets.push(offset));
        async move {
            gates[usize::from(offset > 0)].acquire().await.unwrap().forget();
            ConsumeConcurrentlyStatus::ConsumeSuccess
        }
    });
    let config = PushConsumerConfig { pull_batch_size: 4, pull_threshold_for_queue: 4, ..config() };
    let consumer = group.start_consumer(config, listener).await;
    let mut began = began.subscribe();
    began.wait_for(|offsets| offsets.len() == 4).await.unwrap();
    group.broker.with_state(|state| state.min_offset = 8);
    gates[1].add_permits(100);
    began.wait_for(|offsets| offsets.len() == 8).await.unwrap();
    let committed = group.committed_offsets().get(&("T".into(), 0)).copied();
    assert_eq!(committed.unwrap_or(0), 0, "the first is not consumed");
    gates[0].add_permits(1);
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&12)).await;
    let mut offsets = began.borrow().clone();
    offsets.sort_unstable();
    assert_eq!(offsets, [0, 1, 2, 3, 8, 9, 10, 11]);
    consumer.shutdown().await;
}

#[tokio::test]
async fn lagging_follower_does_not_reset_the_offset() {
    let group = TestGroup::start().await;
    let follower = Broker::start().await;
    group.routes.set_follower(follower.server.addr);
    group.broker.store_messages("T", 0, numbered_bodies("a", 40));
    group.broker.with_state(|state| state.suggest = 2);
    follower.with_state(|state| state.move_to = Some((("T".into(), 0), 0)));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    let mut bodies = Vec::new();
    for _ in 0..40 {
        bodies.push(next_consumed(&mut consumed).await.1);
    }
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&40)).await;
    bodies.sort();
    bodies.dedup();
    assert_eq!((bodies.len(), consumed.try_recv().is_err()), (40, true), "nothing twice");
    follower.with_state(|state| assert!(state.move_to.is_none(), "the follower got the pull"));
    consumer.shutdown().await;
}

#[tokio::test]
async fn queues_move_to_another_member_and_back() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 4));
    group.broker.store_messages("T", 1, numbered_bodies("b", 4));
    let (mut consumed, listener) = recording_orderly_listener(|_, _| ConsumeOrderlyStatus::Success);
    // Make the commit interval so long that no periodic commit happens. Releasing the queue has to commit its offset.
    let config =
        PushConsumerConfig { persist_consumer_offset_interval: Duration::from_secs(600), ..config() };
    let consumer = group.start_consumer(config, listener).await;
    for _ in 0..8 {
        next_consumed(&mut consumed).await;
    }
    // The other member's id sorts after the client's, so that member gets queue 1 and the client keeps queue 0.
    let other = format!("{}0", group.client.client_id());
    let notified = |members: &[&str]| {
        group
            .broker
            .with_state(|state| state.other_members = members.iter().map(|id| (*id).to_owned()).collect());
        let ext = raftmq_remoting::header::ConsumerGroupHeader { consumer_group: "g".into() }.to_ext();
        let notification =
            raftmq_remoting::Command::request(request::NOTIFY_CONSUMER_IDS_CHANGED, ext).oneway();
        group.broker.server.send_to_clients(&notification);
    };
    notified(&[&other]);
    let given_up = |queue: &raftmq_client::MessageQueue| queue.topic == "T" && queue.queue_id == 1;
    group.broker.wait_until("the unlocked queue", |state| state.unlocked.iter().any(given_up)).await;
    assert_eq!(group.committed_offsets()[&("T".into(), 1)], 4);
    group.broker.store_messages("T", 1, ["b4".to_owned()]);
    group.broker.store_messages("T", 0, ["a4".to_owned()]);
    assert_eq!(next_consumed(&mut consumed).await.1, "a4");
    assert!(consumed.try_recv().is_err());
    notified(&[]);
    assert_eq!(next_consumed(&mut consumed).await.1, "b4");
    consumer.shutdown().await;
}

#[tokio::test]
async fn consumer_follows_a_new_leader() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 2));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    for _ in 0..2 {
        next_consumed(&mut consumed).await;
    }
    group.broker.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&2)).await;
    let TestGroup { broker, routes, .. } = &group;
    let new = Broker::start().await;
    new.store_messages("T", 0, numbered_bodies("a", 3));
    new.with_state(|state| state.offsets = broker.with_state(|old| old.offsets.clone()));
    for topic in ["T", "U", "%RETRY%g"] {
        routes.set_leader(topic, new.server.addr);
    }
    // The old leader keeps its connections open and leaves the long polls unanswered, so the consumer has to learn of the new
    // leader from the name server.
    assert_eq!(next_consumed(&mut consumed).await.1, "a2");
    new.wait_until("a heartbeat", |state| !state.heartbeats.is_empty()).await;
    new.wait_until("the offset", |state| state.offsets.get(&("T".into(), 0)) == Some(&3)).await;
    consumer.shutdown().await;
}

#[tokio::test]
async fn suggested_follower_is_pulled_until_it_fails() {
    let group = TestGroup::start().await;
    let follower = Broker::start().await;
    group.routes.set_follower(follower.server.addr);
    group.broker.store_messages("T", 0, numbered_bodies("a", 40));
    follower.store_messages("T", 0, numbered_bodies("a", 50));
    for broker in [&group.broker, &follower] {
        broker.with_state(|state| state.suggest = 2);
    }
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    for _ in 0..50 {
        next_consumed(&mut consumed).await;
    }
    group
        .broker
        .wait_until("the offset, at the leader", |state| state.offsets.get(&("T".into(), 0)) == Some(&50))
        .await;
    follower.with_state(|state| {
        assert!(state.offsets.is_empty() && !state.heartbeats.is_empty());
        let offsets = state.pulls.iter().filter(|(topic, _)| topic == "T").map(|(_, offset)| *offset);
        assert_eq!(offsets.min(), Some(32), "the leader returned the first 32");
    });
    group.broker.store_messages("T", 0, (40..51).map(|n| format!("a{n}")));
    drop(follower);
    assert_eq!(next_consumed(&mut consumed).await.1, "a50");
    consumer.shutdown().await;
}

#[tokio::test]
async fn refused_pull_is_retried_and_unknown_subscription_is_sent() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    group
        .broker
        .with_state(|state| state.refuse.insert(request::PULL_MESSAGE, response::SUBSCRIPTION_NOT_EXIST));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    group.broker.wait_until("more heartbeats", |state| state.heartbeats.len() > 1).await;
    group.broker.with_state(|state| state.refuse.clear());
    assert_eq!(next_consumed(&mut consumed).await.1, "a0");
    consumer.shutdown().await;
}

#[tokio::test]
async fn subscription_can_change_and_pulling_can_be_suspended() {
    let group = TestGroup::start().await;
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    consumer.subscribe("U", MessageSelector::by_tag("x")).await.unwrap();
    let tagged = |tag: &str, body: &str| StoredMessage {
        body: body.into(),
        properties: format!("TAGS\u{1}{tag}\u{2}"),
        ..StoredMessage::default()
    };
    group.broker.with_state(|state| {
        state.queues.insert(("U".into(), 0), vec![tagged("y", "filtered"), tagged("x", "subscribed")])
    });
    assert_eq!(next_consumed(&mut consumed).await.1, "subscribed");
    let mut versions = group.broker.with_state(|state| {
        let all = state
            .heartbeats
            .iter()
            .flat_map(|heartbeat| &heartbeat.consumer_data_set[0].subscription_data_set);
        all.filter(|data| data.topic == "U").map(|data| data.sub_version).collect::<Vec<_>>()
    });
    consumer.subscribe("U", MessageSelector::by_sql("a = 1")).await.unwrap();
    group.broker.with_state(|state| {
        let last = &state.heartbeats.last().unwrap().consumer_data_set[0].subscription_data_set;
        let changed = last.iter().find(|data| data.topic == "U").unwrap();
        assert_eq!((changed.expression_type.as_str(), changed.sub_string.as_str()), ("SQL92", "a = 1"));
        versions.push(changed.sub_version);
    });
    assert!(versions.is_sorted() && versions.first() < versions.last(), "{versions:?}");
    consumer.unsubscribe("U").await;
    consumer.suspend();
    assert!(consumer.is_suspended());
    // The long polls that are already waiting at the broker still return a0 and b0. No further pull is sent until `resume`, so c0
    // does not arrive before that.
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    group.broker.store_messages("T", 1, numbered_bodies("b", 1));
    next_consumed(&mut consumed).await;
    next_consumed(&mut consumed).await;
    group.broker.store_messages("T", 0, numbered_bodies("c", 1));
    assert!(consumed.try_recv().is_err());
    consumer.resume();
    assert_eq!(next_consumed(&mut consumed).await.1, "c0");
    assert!(consumer.assigned_queues().iter().all(|queue| queue.topic != "U"));
    group.broker.with_state(|state| {
        state.refuse.insert(request::CHECK_CLIENT_CONFIG, response::SUBSCRIPTION_PARSE_FAILED)
    });
    let error = consumer.subscribe("U", MessageSelector::by_sql("a =")).await.unwrap_err().to_string();
    assert!(error.contains("code 23"), "{error}");
    consumer.shutdown().await;
}

#[tokio::test]
async fn shutdown_waits_for_the_listener_until_its_timeout() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 2));
    let (gate, started) = (Arc::new(Semaphore::new(0)), watch::Sender::new(0));
    let (waiting, starting) = (gate.clone(), started.clone());
    let listener = MessageListener::concurrently_fn(move |messages, _| {
        let (offset, gate) = (messages[0].queue_offset, waiting.clone());
        starting.send_modify(|count| *count += 1);
        async move {
            let permits = if offset == 0 { 1 } else { 1000 };
            gate.acquire_many(permits).await.unwrap().forget();
            ConsumeConcurrentlyStatus::ConsumeSuccess
        }
    });
    let config = PushConsumerConfig {
        persist_consumer_offset_interval: Duration::from_secs(600),
        await_termination_when_shutdown: Duration::from_millis(300),
        ..config()
    };
    let consumer = group.start_consumer(config, listener).await;
    started.subscribe().wait_for(|count| *count == 2).await.unwrap();
    let shutdown = async {
        consumer.shutdown().await;
    };
    let finish = async { gate.add_permits(1) };
    tokio::join!(shutdown, finish);
    assert_eq!(group.committed_offsets()[&("T".into(), 0)], 1, "the first was consumed, the second was not");
}

#[tokio::test]
async fn abandoned_start_and_shutdown_complete() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let never = Duration::from_secs(600);
    let config = PushConsumerConfig {
        persist_consumer_offset_interval: never,
        await_termination_when_shutdown: Duration::MAX,
        broker_suspend_max_time: Duration::MAX,
        ..config()
    };
    let consumer = PushConsumer::new(group.client.clone(), config).unwrap();
    consumer.subscribe("T", MessageSelector::all()).await.unwrap();
    consumer.register_message_listener(listener).unwrap();
    abandon(consumer.start()).await;
    assert_eq!(next_consumed(&mut consumed).await.1, "a0");
    abandon(consumer.shutdown()).await;
    drop(consumer);
    group.broker.wait_until("to be left", |state| !state.unregistered.is_empty()).await;
    assert_eq!(group.committed_offsets()[&("T".into(), 0)], 1);
}

#[tokio::test]
async fn dropped_consumer_leaves_its_group() {
    let group = TestGroup::start().await;
    let (_consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener.clone()).await;
    drop(consumer);
    group.broker.wait_until("to be left", |state| !state.unregistered.is_empty()).await;
    // A consumer that joins right after another one was dropped stays in the group, although the dropped one leaves in the
    // background.
    let consumer = group.start_consumer(config(), listener.clone()).await;
    drop(consumer);
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    next_consumed(&mut consumed).await;
    assert_eq!(group.broker.with_state(|state| state.unregistered.len()), 1);
    consumer.shutdown().await;
    assert_eq!(group.broker.with_state(|state| state.unregistered.len()), 2);
}

/// An allocation strategy that panics on its first call, and gives the consumer all queues on later calls.
#[derive(Debug, Default)]
struct PanickingStrategy(std::sync::atomic::AtomicBool);

impl AllocateMessageQueueStrategy for PanickingStrategy {
    fn name(&self) -> &str {
        "CLUMSY"
    }
    fn allocate(&self, _: &str, _: &str, queues: &[MessageQueue], _: &[String]) -> Vec<MessageQueue> {
        assert!(self.0.swap(true, std::sync::atomic::Ordering::Relaxed), "on purpose");
        queues.to_vec()
    }
}

#[tokio::test]
async fn panicking_strategy_is_called_again() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 1));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let strategy = Arc::new(PanickingStrategy::default());
    let config = PushConsumerConfig { allocate_message_queue_strategy: strategy, ..config() };
    let consumer = group.start_consumer(config, listener).await;
    assert_eq!(next_consumed(&mut consumed).await.1, "a0");
    consumer.shutdown().await;
}

#[tokio::test]
async fn broadcast_member_has_every_queue_and_keeps_its_offsets() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 2));
    group.broker.store_messages("T", 1, numbered_bodies("b", 2));
    group.broker.with_state(|state| state.other_members.insert("another".into()));
    let dir = tempfile::tempdir().unwrap();
    let store = || Arc::new(LocalFileOffsetStore::new(&World::system(), dir.path(), "c", "g").unwrap());
    let config = || PushConsumerConfig {
        message_model: MessageModel::Broadcasting,
        offset_store: Some(store()),
        ..config()
    };
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ReconsumeLater);
    let consumer = group.start_consumer(config(), listener).await;
    for _ in 0..4 {
        next_consumed(&mut consumed).await;
    }
    consumer.shutdown().await;
    group.broker.store_messages("T", 1, ["b2".to_owned()]);
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    assert_eq!(next_consumed(&mut consumed).await.1, "b2");
    consumer.shutdown().await;
    group.broker.with_state(|state| {
        assert!(state.sent_back.is_empty() && state.offsets.is_empty());
        let topics =
            state.heartbeats.iter().flat_map(|h| &h.consumer_data_set).flat_map(|c| &c.subscription_data_set);
        assert!(topics.into_iter().all(|data| data.topic == "T"));
    });
}

/// Records the request id, batch size and outcome at each hook call. The outcome is `None` before the listener has run.
#[derive(Default)]
struct RecordingHook(Mutex<Vec<(String, usize, Option<ConsumeReturnType>)>>);

impl ConsumeMessageHook for RecordingHook {
    fn name(&self) -> &str {
        "seen"
    }
    fn consume_message_before(&self, context: &ConsumeMessageContext<'_>) {
        self.0.lock().push((context.request_id.to_owned(), context.messages.len(), None));
    }
    fn consume_message_after(
        &self,
        context: &ConsumeMessageContext<'_>,
        outcome: ConsumeReturnType,
        _: Duration,
    ) {
        self.0.lock().push((context.request_id.to_owned(), context.messages.len(), Some(outcome)));
    }
}

#[tokio::test]
async fn batches_have_the_configured_size_and_hooks_get_them() {
    let group = TestGroup::start().await;
    group.broker.store_messages("T", 0, numbered_bodies("a", 5));
    let (mut consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let config = PushConsumerConfig { consume_message_batch_max_size: 4, consume_thread_max: 1, ..config() };
    let consumer = PushConsumer::new(group.client.clone(), config).unwrap();
    let seen = Arc::new(RecordingHook::default());
    consumer.register_consume_message_hook(seen.clone());
    consumer.register_message_listener(listener).unwrap();
    consumer.subscribe("T", MessageSelector::all()).await.unwrap();
    consumer.start().await.unwrap();
    for _ in 0..5 {
        next_consumed(&mut consumed).await;
    }
    consumer.shutdown().await;
    let mut seen = std::mem::take(&mut *seen.0.lock());
    // Group the records by batch. The sort is stable, so each batch's "before" record stays ahead of its "after" record.
    seen.sort_by_key(|(id, size, _)| (*size, id.clone()));
    let sizes: Vec<_> = seen.iter().map(|(_, size, outcome)| (*size, *outcome)).collect();
    let success = Some(ConsumeReturnType::Success);
    assert_eq!(sizes, [(1, None), (1, success), (4, None), (4, success)]);
    assert_eq!((&seen[0].0, &seen[2].0), (&seen[1].0, &seen[3].0));
    assert_ne!(seen[1].0, seen[2].0);
}

#[tokio::test]
async fn client_joins_a_group_once_and_consumer_starts_once() {
    let group = TestGroup::start().await;
    let (_consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = PushConsumer::new(group.client.clone(), config()).unwrap();
    assert!(consumer.start().await.unwrap_err().to_string().contains("no listener"));
    consumer.register_message_listener(listener.clone()).unwrap();
    assert!(consumer.register_message_listener(listener.clone()).is_err());
    consumer.start().await.unwrap();
    assert!(consumer.start().await.unwrap_err().to_string().contains("started before"));
    let second = PushConsumer::new(group.client.clone(), config()).unwrap();
    second.register_message_listener(listener.clone()).unwrap();
    assert!(
        second
            .start()
            .await
            .unwrap_err()
            .to_string()
            .contains("has a consumer of the consumer group g already")
    );
    drop(consumer);
    let third = group.start_consumer(config(), listener).await;
    drop(second);
    assert!(!third.is_suspended());
    third.shutdown().await;
    third.shutdown().await;
}

#[tokio::test]
async fn messages_that_arrive_during_unsubscribe_are_not_skipped() {
    let group = TestGroup::start().await;
    let (_consumed, listener) = recording_listener(|_| ConsumeConcurrentlyStatus::ConsumeSuccess);
    let consumer = group.start_consumer(config(), listener).await;
    group
        .broker
        .wait_until("pulls of both queues", |state| {
            state.pulls.iter().filter(|(topic, _)| topic == "T").count() >= 2
        })
        .await;
    // `unsubscribe` releases the queues only after its heartbeat, so the waiting pull returns before that.
    group.broker.with_state(|state| state.delayed.insert(request::HEART_BEAT, Duration::from_millis(300)));
    let store = async { group.broker.store_messages("T", 0, numbered_bodies("a", 3)) };
    tokio::join!(consumer.unsubscribe("T"), store);
    consumer.shutdown().await;
    assert_eq!(group.committed_offsets().get(&("T".to_owned(), 0)).copied().unwrap_or(0), 0);
}
