//! Tests light queues and lite topics over remoting.

use raftmq_broker::consume::owed::ConsumeState;
use raftmq_broker::state::{SubscriptionGroup, Topic};
use raftmq_message::properties::names::{MULTI_DISPATCH, MULTI_QUEUE_OFFSET};
use raftmq_message::{RecordIter, RecordView};
use serde_json::{Value, json};

use super::*;

const QUEUE: &str = "%LMQ%home%+%#";
const DEVICE: &str = "%LMQ%lamp@1.2";

/// Returns a request with fields such as `topic=T queueId=0`.
pub(super) fn request_with(code: i32, fields: &str) -> Command {
    Command::request(code, fields.split(' ').filter_map(|field| field.split_once('=')).collect())
}

fn send_to_queue(body: &'static str) -> Command {
    send_with(&format!("{MULTI_DISPATCH}=%LMQ%other,{QUEUE};"), body)
}

fn pull_as_device(offset: i64, hold_ms: i64) -> Command {
    let mut command = pull(QUEUE, offset, hold_ms, "*");
    command.ext.set("consumerGroup", DEVICE);
    command
}

async fn info(client: &mut Client, code: i32, fields: &str) -> Value {
    serde_json::from_slice(&client.call_ok(request_with(code, fields)).await.body).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn device_pulls_a_light_queue_through_a_follower() {
    let (cluster, leader, follower, mut producer) = TestCluster::start_with_reader("G").await;
    cluster
        .wait_until(|own| own.members.iter().all(|(_, group)| group.feature_level() == FEATURE_LEVEL))
        .await;
    let mut device = cluster.client(follower).await;
    device.write([pull_as_device(0, 20_000)]).await;
    cluster.wait_until(|own| own.members[leader].0.stats().held_pulls == 1).await;
    let large = vec![7; crate::limits::PULL_BYTES_MAX + 1];
    producer.call_ok(send_to_queue("").with_body(large.clone())).await;
    let forwarded = device.read_answer().await;
    let record = RecordView::parse(&forwarded.body).unwrap();
    assert_eq!((record.topic(), record.queue_offset()), ("T", 0));
    assert_eq!(record.property(MULTI_DISPATCH).unwrap(), format!("%LMQ%other,{QUEUE}"));
    assert_eq!(record.property(MULTI_QUEUE_OFFSET), Some("-1,0"));
    assert!(record.body() == large);
    assert!(device.call_ok(pull(QUEUE, 0, 5000, "*")).await.body == forwarded.body);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn light_queue_has_offsets_and_orderly_pops_until_it_is_deleted() {
    let (f, mut client) = start_with(&["plain"]).await;
    let fields = format!("consumerGroup={DEVICE} groupName={DEVICE} topic={QUEUE} queueId=0");
    let about = |code: i32, more: &str| request_with(code, &format!("{fields} {more}"));
    client.call_ok(about(request::UPDATE_CONSUMER_OFFSET, "commitOffset=1")).await;
    for body in ["a", "b"] {
        client.call_ok(send_to_queue(body)).await;
    }
    for (code, more, offset) in [
        (request::GET_MAX_OFFSET, "", 2),
        (request::GET_MIN_OFFSET, "", 0),
        (request::QUERY_CONSUMER_OFFSET, "", 1),
        (request::SEARCH_OFFSET_BY_TIMESTAMP, "timestamp=1", 0),
        (request::SEARCH_OFFSET_BY_TIMESTAMP, "timestamp=9000000000000", 2),
        (request::SEARCH_OFFSET_BY_TIMESTAMP, "timestamp=9000000000000 boundaryType=UPPER", 1),
    ] {
        let answer = client.call_ok(about(code, more)).await;
        assert_eq!(answer.ext.get_i64("offset"), Ok(Some(offset)), "{code} {more}");
    }
    assert_eq!(message_bodies(&client.call_ok(pull_as_device(1, 0)).await.body), [b"b"]);
    assert!(!f.state.topics.has(QUEUE) && !f.state.groups.has(DEVICE));
    let broker = &f.broker.context.broker;
    assert!(store_topic(broker, Topic::new("%LMQ%other", 1, 6)).await.is_err());
    assert!(client.call(pull("%LMQ%$T$a", 0, 0, "*")).await.remark.unwrap().contains("lite topic"));
    let reset = format!("group={DEVICE} timestamp=1");
    client.call_ok(about(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    // A commit counts only once the device has asked for its new offset.
    for offset in [0, 2] {
        client.call_ok(about(request::UPDATE_CONSUMER_OFFSET, "commitOffset=2")).await;
        let answer = client.call_ok(about(request::QUERY_CONSUMER_OFFSET, "")).await;
        assert_eq!(answer.ext.get_i64("offset"), Ok(Some(offset)));
    }
    let stats = client.call_ok(about(request::GET_TOPIC_STATS_INFO, "")).await;
    assert!(String::from_utf8_lossy(&stats.body).contains(r#""maxOffset":2"#));
    let settings = "enableLmqQuota=true\nminLiteTTl=900000\npriorityOrderAsc=true";
    client.call_ok(request_with(request::UPDATE_BROKER_CONFIG, "").with_body(settings)).await;
    for refused in [
        send_with(&format!("{MULTI_DISPATCH}=%LMQ%$SYS%x;"), "x"),
        request_with(request::DELETE_TOPIC_IN_BROKER, "topic=%LMQ%$T$a"),
    ] {
        assert!(client.call(refused).await.remark.unwrap().contains("lite topic"));
    }

    let pop = || PopHeader { topic: QUEUE.into(), ..pop_of(1) };
    for (body, times, is_consumed) in [("a", 0, false), ("a", 1, true), ("b", 0, true)] {
        let mut held = client.pop(pop()).await.remove(0);
        assert_eq!((held.body.as_str(), held.reconsume_times), (body, times));
        assert!(client.pop(PopHeader { poll_time: 0, ..pop() }).await.is_empty());
        held.ack.topic = QUEUE.into();
        client.call_ok(if is_consumed { held.acknowledgement() } else { held.release() }).await;
    }
    let stored = client.call_ok(pull_as_device(0, 0)).await.body;
    let message = RecordIter::new(&stored).flatten().next().unwrap();
    let broker = &f.broker.context.broker;
    let metrics = crate::metrics::BrokerMetrics::collect(&f.broker.context);
    let light = metrics.traffic.iter().filter(|own| &*own.traffic.topic == "%LMQ%");
    assert_eq!(light.count(), 2, "the devices and G each have a series");
    assert_eq!(broker.consume_state_of("G", &message), Some(ConsumeState::Passed));
    client.call_ok(about(request::DELETE_SUBSCRIPTIONGROUP, "")).await;
    assert_eq!([DEVICE, "G"].map(|group| f.state.offsets.get(group, QUEUE, 0)), [None, Some(2)]);
    client.call_ok(about(request::DELETE_TOPIC_IN_BROKER, "")).await;
    assert_eq!(f.state.offsets.get("G", QUEUE, 0), None);
    for (topic, end) in [(QUEUE, 0), ("%LMQ%other", 2), ("T", 3)] {
        assert_eq!(client.query_queue_field(request::GET_MAX_OFFSET, topic, "offset").await, end);
    }

    // One queue is left. Those of waiting messages do not count.
    client
        .call_ok(request_with(request::UPDATE_BROKER_CONFIG, "").with_body("maxLmqConsumeQueueNum=4"))
        .await;
    let timer = "TIMER_DELAY_SEC=3600;";
    for (delay, queues, fits) in [
        (timer, "%LMQ%a,%LMQ%b,%LMQ%other", true),
        (timer, "%LMQ%c,%LMQ%d,%LMQ%e,%LMQ%f", false),
        ("", "%LMQ%c,%LMQ%d,%LMQ%e", true),
        ("DELAY=18;", "%LMQ%c", true),
        ("", "%LMQ%f", false),
    ] {
        let code = client.call_for_code(send_with(&format!("{delay}{MULTI_DISPATCH}={queues};"), "x")).await;
        assert_eq!(code == response::SUCCESS, fits, "{queues}");
        while !broker.replica().wait_until_visible().await {}
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lite_topics_are_subscribed_popped_and_reported() {
    let (f, mut client) = start_with(&["plain"]).await;
    let mut parent = Topic::new("T", 1, 6);
    parent.attributes.insert("message.type".into(), "LITE".into());
    let mut group = SubscriptionGroup::new("G");
    group.attributes.insert("lite.bind.topic".into(), "T".into());
    let broker = &f.broker.context.broker;
    store_topic(broker, parent).await.unwrap();
    store_group(broker, group).await.unwrap();
    for (name, body) in [("a", "skipped"), ("b", "other"), ("a", "wanted")] {
        client.call_ok(send_with(&format!("__LITE_TOPIC={name};"), body)).await;
    }
    for (action, code) in [("ADD", response::INVALID_PARAMETER), ("PARTIAL_ADD", response::SUCCESS)] {
        let body = json!({"subscriptionSet": [{
            "action": action, "clientId": "c", "group": "G", "topic": "T", "liteTopicSet": ["a"],
            "offsetOption": {"type": "OFFSET", "value": 1},
        }]});
        let subscribe = request_with(request::LITE_SUBSCRIPTION_CTL, "").with_body(body.to_string());
        assert_eq!(client.call_for_code(subscribe).await, code);
    }
    let names = "topic=T parentTopic=T group=G consumerGroup=G clientId=c";
    for (code, more, path, expected) in [
        (request::GET_BROKER_LITE_INFO, "", "/groupMeta/T", json!(["G"])),
        (request::GET_PARENT_TOPIC_INFO, "", "/liteTopicCount", json!(2)),
        (request::GET_LITE_TOPIC_INFO, "liteTopic=a", "/subscriber/0/clientId", json!("c")),
        (request::GET_LITE_CLIENT_INFO, "", "/liteTopicSet", json!(["%LMQ%$T$a"])),
        (request::GET_LITE_GROUP_INFO, "topK=1", "/lagCountTopK/0/liteTopic", json!("a")),
        (request::GET_LITE_GROUP_INFO, "liteTopic=a", "/totalLagCount", json!(1)),
    ] {
        let body = info(&mut client, code, &format!("{names} {more}")).await;
        assert_eq!(body.pointer(path), Some(&expected), "{body}");
    }
    let commit = request_with(request::UPDATE_CONSUMER_OFFSET, &format!("{names} queueId=0 commitOffset=1"));
    assert!(client.call(commit).await.remark.unwrap().contains("reset it to a time"));
    client.call_ok(request_with(request::TRIGGER_LITE_DISPATCH, names)).await;
    for (attempts, code) in [("0", request::CHANGE_MESSAGE_INVISIBLETIME), ("1", request::ACK_MESSAGE)] {
        let fields = format!("{names} maxMsgNum=32 invisibleTime={HOUR_MS} pollTime=8000");
        let answer = client.call_ok(request_with(request::POP_LITE_MESSAGE, &fields)).await;
        assert_eq!(message_bodies(&answer.body), [b"wanted"]);
        let record = RecordView::parse(&answer.body).unwrap();
        assert_eq!(record.property(MULTI_DISPATCH), Some("%LMQ%$T$a"));
        assert_eq!(record.property(MULTI_QUEUE_OFFSET), Some("1"));
        let popped = PopResponse::decode(&answer).unwrap();
        assert_eq!(popped.order_counts.as_deref(), Some(attempts));
        let mut ext = AckHeader::of_message("G", "broker-a", &popped, ("T", 0, 1)).to_ext();
        ext.set("liteTopic", "b").set("invisibleTime", "0");
        assert_eq!(client.call_for_code(Command::request(code, ext.clone())).await, response::NO_MESSAGE);
        ext.set("liteTopic", "a");
        client.call_ok(Command::request(code, ext)).await;
    }
    assert_eq!(info(&mut client, request::GET_LITE_GROUP_INFO, names).await["totalLagCount"], 0);
    f.stop().await;
}
