//! Tests of lite topics and light queues whose messages only the archive has.

use raftmq_broker::state::SubscriptionGroup;
use raftmq_message::properties::names::{LITE_TOPIC, MULTI_DISPATCH, MULTI_QUEUE_OFFSET};
use raftmq_remoting::header::PopHeader;

use super::*;
use crate::tests::denied_topics::start_secured;
use crate::tests::shares::by;

const QUEUE: &str = "%LMQ%lamp";

/// Returns a send whose body and tag are `body`.
fn send_to_child(topic: &str, property: &str, child: &str, body: &'static str) -> Command {
    let properties = format!("{property}\u{1}{child}\u{2}TAGS\u{1}{body}\u{2}").into();
    let header = SendHeader { properties, ..send_header(topic) };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body)
}

fn request_with(code: i32, fields: &str) -> Command {
    Command::request(code, fields.split(' ').filter_map(|field| field.split_once('=')).collect())
}

/// Pulls the light queue from an offset up to its end. Returns the bodies back to back.
async fn drain(client: &mut Client, mut offset: i64, tags: &str) -> String {
    let mut bodies = Vec::new();
    loop {
        let answer = client.call(pull(QUEUE, offset, 0, tags)).await;
        if answer.code == response::PULL_NOT_FOUND {
            return String::from_utf8(bodies.concat()).unwrap();
        }
        assert!([response::SUCCESS, response::PULL_RETRY_IMMEDIATELY].contains(&answer.code), "{answer:?}");
        bodies.extend(message_bodies(&answer.body));
        offset = PullResponse::decode(&answer).unwrap().next_begin_offset;
    }
}

async fn expire_topic(f: &Fixture, topic: Topic) {
    let broker = &f.broker.context.broker;
    let name = topic.name.clone();
    let mut attributes = topic.attributes.clone();
    attributes.insert("retention.ms".to_owned(), "1".to_owned());
    broker.replica().change_table::<Topics>(&TopicCommand::Put(Topic { attributes, ..topic })).await.unwrap();
    let has_expired = || broker.replica().archive().catalog().first_offset(&name, 0) > Some(0);
    wait_until(|| broker.retention().request_scan().is_ok() && has_expired()).await;
}

/// Creates the parent topic `T` and the consumer group `G`, which reads all its lite topics.
async fn store_lite_parent_and_group(f: &Fixture) -> Topic {
    let broker = &f.broker.context.broker;
    let mut parent = Topic::new("T", 1, 6);
    parent.attributes.insert("message.type".into(), "LITE".into());
    let mut group = SubscriptionGroup::new("G");
    group.attributes.insert("lite.bind.topic".into(), "T".into());
    group.attributes.insert("lite.sub.wildcard".into(), "true".into());
    store_topic(broker, parent.clone()).await.unwrap();
    store_group(broker, group).await.unwrap();
    parent
}

async fn wait_for_loss(f: &Fixture, topic: &str, messages: u64) {
    let retention = f.broker.context.broker.retention();
    wait_until(|| {
        retention.unconsumed_losses().iter().any(|loss| loss.topic == topic && loss.messages == messages)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn light_queue_is_read_from_the_archive_until_it_or_its_topics_go() {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    let client = &mut f.client().await;
    for (topic, body) in [("T", "a"), ("Short", "b"), ("T", "c")] {
        client.call_ok(send_to_child(topic, MULTI_DISPATCH, QUEUE, body)).await;
    }
    archive_all(&f.broker, client).await;
    client.call_ok(send_to_child("T", MULTI_DISPATCH, QUEUE, "d")).await;
    archive_all(&f.broker, client).await;
    client.call_ok(send_to_child("T", MULTI_DISPATCH, QUEUE, "e")).await;
    assert_eq!(client.query_queue_field(request::GET_MAX_OFFSET, QUEUE, "offset").await, 5);
    assert_eq!(drain(client, 0, "*").await, "abcde");
    assert_eq!(drain(client, 0, "c || e").await, "ce");
    let fourth = client.call_ok(pull(QUEUE, 3, 0, "*")).await.body;
    let fourth = RecordView::parse(&fourth).unwrap();
    assert_eq!(fourth.property(MULTI_QUEUE_OFFSET), Some("3"));
    let at_time = format!("topic={QUEUE} queueId=0 timestamp={}", fourth.store_timestamp_ms());
    let found = client.call_ok(request_with(request::SEARCH_OFFSET_BY_TIMESTAMP, &at_time)).await;
    assert_eq!(found.ext.get_i64("offset"), Ok(Some(3)));

    let pop = PopHeader { topic: QUEUE.into(), ..pop_of(1) };
    assert_eq!(read(client, Command::request(request::POP_MESSAGE, pop.to_ext())).await, "a");
    let lags = f.broker.context.replica.read(consumer_lags).await.unwrap();
    assert_eq!((lags[0].topic.as_str(), lags[0].messages, lags[0].in_flight), ("%LMQ%", 5, 1));

    expire_topic(&f, Topic::new("Short", 4, 6)).await;
    assert_eq!(drain(client, 0, "*").await, "acde");
    wait_for_loss(&f, "%LMQ%", 1).await;

    client.call_ok(request_with(request::DELETE_TOPIC_IN_BROKER, &format!("topic={QUEUE}"))).await;
    for (body, expected) in [("x", "x"), ("y", "xy")] {
        client.call_ok(send_to_child("T", MULTI_DISPATCH, QUEUE, body)).await;
        archive_all(&f.broker, client).await;
        assert_eq!(drain(client, 0, "*").await, expected);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_light_queue_gets_no_message_of_a_deleted_one_although_no_index_shows_the_deletion() {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    let client = &mut f.client().await;
    client.call_ok(send_to_child("T", MULTI_DISPATCH, QUEUE, "old")).await;
    archive_all(&f.broker, client).await;
    client.call_ok(request_with(request::DELETE_TOPIC_IN_BROKER, &format!("topic={QUEUE}"))).await;
    // The new queue's first message goes before its segment is archived, so that segment gets no index.
    client.call_ok(send_to_child("Short", MULTI_DISPATCH, QUEUE, "gone")).await;
    client.call_ok(request_with(request::DELETE_TOPIC_IN_BROKER, "topic=Short")).await;
    archive_all(&f.broker, client).await;
    client.call_ok(send_to_child("T", MULTI_DISPATCH, QUEUE, "new")).await;
    archive_all(&f.broker, client).await;
    assert_eq!(drain(client, 0, "*").await, "new");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lite_topics_are_popped_and_reset_in_the_archive() {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    let parent = store_lite_parent_and_group(&f).await;
    let client = &mut f.client().await;
    for (child, body) in [("one", "a"), ("two", "b")] {
        client.call_ok(send_to_child("T", LITE_TOPIC, child, body)).await;
    }
    archive_all(&f.broker, client).await;
    let names = "topic=T parentTopic=T group=G consumerGroup=G clientId=c";
    let info = client.call_ok(request_with(request::GET_LITE_GROUP_INFO, names)).await.body;
    assert_eq!(serde_json::from_slice::<serde_json::Value>(&info).unwrap()["totalLagCount"], 2);

    let pop = request_with(
        request::POP_LITE_MESSAGE,
        &format!("{names} maxMsgNum=1 invisibleTime=3600000 pollTime=8000"),
    );
    for _ in 0..2 {
        let mut bodies = [read(client, pop.clone()).await, read(client, pop.clone()).await];
        bodies.sort();
        assert_eq!(bodies, ["a", "b"]);
        client.call_ok(reset_request(&reset_header(1, true))).await;
    }
    expire_topic(&f, parent).await;
    wait_for_loss(&f, "T", 2).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lite_consumer_is_told_that_the_archive_cannot_be_read() {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    store_lite_parent_and_group(&f).await;
    let client = &mut f.client().await;
    client.call_ok(send_to_child("T", LITE_TOPIC, "one", "old")).await;
    archive_all(&f.broker, client).await;
    let pop = request_with(
        request::POP_LITE_MESSAGE,
        "topic=T consumerGroup=G clientId=c maxMsgNum=1 invisibleTime=3600000 pollTime=8000",
    );

    *bucket.read_fault.lock() = Some(Fault::Fail);
    let answer = client.call(pop.clone()).await;
    assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE, "{answer:?}");
    assert!(answer.remark.unwrap().contains("the store is away"));
    client.call_ok(send_to_child("T", LITE_TOPIC, "two", "new")).await;
    assert_eq!(pop_when_available(client, &pop).await, "new");

    *bucket.read_fault.lock() = None;
    assert_eq!(pop_when_available(client, &pop).await, "old");
    f.stop().await;
}

/// Repeats a pop while it is refused, for up to 30 seconds. Returns the bodies back to back.
async fn pop_when_available(client: &mut Client, pop: &Command) -> String {
    for _ in 0..300 {
        let answer = client.call(pop.clone()).await;
        if answer.code != response::SERVICE_NOT_AVAILABLE {
            return String::from_utf8(message_bodies(&answer.body).concat()).unwrap();
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("every pop was refused");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_topic_is_not_read_from_the_archive_through_a_light_queue() {
    let bucket = Arc::new(MemoryBucket::default());
    let (cluster, leader) = start_secured(|config| bucket.configure(config)).await;
    let broker = &leader.context.broker;
    let client = &mut Client::connect(leader.address).await;
    for topic in ["Payroll", "Large"] {
        store_topic(broker, Topic::new(topic, 1, 6)).await.unwrap();
    }
    client.call_ok(by("hr", send_to_child("Payroll", MULTI_DISPATCH, QUEUE, "salary"))).await;
    for _ in 0..4 {
        let header = SendHeader { properties: "".into(), ..send_header("Large") };
        let send = Command::request(request::SEND_MESSAGE_V2, header.to_ext());
        client.call_ok(by("hr", send.with_body(vec![b'x'; LARGE_BYTES]))).await;
    }
    wait_until(|| broker.retention().request_scan().is_ok() && broker.replica().store().expired_end() > 0)
        .await;
    assert_eq!(client.call(by("other", pull(QUEUE, 0, 0, "*"))).await.code, response::NO_PERMISSION);
    assert_eq!(read(client, by("hr", pull(QUEUE, 0, 0, "*"))).await, "salary");
    cluster.stop().await;
}
