//! Tests of settings that operators change at run time, and of message counts.

use std::collections::BTreeSet;

use raftmq_remoting::body::BrokerStatsData;

use super::test_cluster::TestCluster;
use super::*;

fn update_config_request(text: &'static str) -> Command {
    Command::request(request::UPDATE_BROKER_CONFIG, Ext::new()).with_body(text)
}

async fn read_setting(client: &mut Client, name: &str) -> Option<String> {
    let answer = client.call_ok(Command::request(request::GET_BROKER_CONFIG, Ext::new())).await;
    let text = String::from_utf8(answer.body.to_vec()).unwrap();
    let mut lines = text.lines().filter_map(|line| line.split_once('='));
    lines.find(|(key, _)| *key == name).map(|(_, value)| value.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setting_applies_on_every_member_and_in_next_term() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut follower = cluster.client((leader + 1) % 3).await;
    assert_eq!(read_setting(&mut follower, "autoCreateTopicEnable").await.as_deref(), Some("true"));
    // A follower accepts the change too, and forwards it to the leader.
    follower.call_ok(update_config_request("autoCreateTopicEnable=false\nmaxMessageSize=100\n")).await;
    cluster
        .wait_until(|cluster| {
            cluster.members.iter().all(|(broker, _)| broker.context.broker.settings().message_bytes == 100)
        })
        .await;
    assert_eq!(follower.call(send("new", "x")).await.code, response::TOPIC_NOT_EXIST);
    let mut next = cluster.transfer_leadership().await;
    assert_eq!(next.call(send("new", "x")).await.code, response::TOPIC_NOT_EXIST);
    next.call_ok(update_config_request("autoCreateTopicEnable=true")).await;
    next.call_ok(send("new", "x")).await;
    assert_eq!(next.call(send("new", vec![b'x'; 101])).await.code, response::MESSAGE_ILLEGAL);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_are_changed_all_or_none() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for (text, words) in [
        ("maxMessageSize=100\nautoCreateTopicEnable=maybe", "true or false"),
        ("maxMessageSize=100\nfoo=1", "is not a setting"),
        ("maxMessageSize=100\nlistenPort=1", "--listen"),
        ("maxMessageSize=100\nenablePropertyFilter=false", "enablePropertyFilter is true"),
        ("brokerRole=SYNC_MASTER", "describes one member"),
        ("maxMessageSize=0", "a number of bytes"),
        ("maxMessageSize=99999999999", "a number of bytes"),
        ("brokerPermission=7", "4 to read"),
        ("transactionCheckInterval=0", "above 0"),
        ("", "no settings"),
    ] {
        let refused = client.call(update_config_request(text)).await;
        assert!(refused.remark.as_ref().is_some_and(|remark| remark.contains(words)), "{text} {refused:?}");
    }
    assert_eq!(read_setting(&mut client, "maxMessageSize").await.as_deref(), Some("4194304"));
    let f = f.restart().await;
    let mut client = f.client().await;
    client.call_ok(update_config_request("enablePropertyFilter=true\nrecallMessageEnable=TRUE")).await;
    client.call_ok(update_config_request("aclEnable=false\ntraceOn=false")).await;
    assert_eq!(client.call_ok(send("T", "x")).await.ext.get("TRACE_ON").as_deref(), Some("false"));
    client.call_ok(update_config_request("rejectTransactionMessage=true")).await;
    let f = f.restart().await;
    let mut client = f.client().await;
    assert_eq!(read_setting(&mut client, "traceOn").await.as_deref(), Some("false"), "a start keeps it");
    let header = SendHeader {
        properties: "TRAN_MSG\u{1}true\u{2}PGROUP\u{1}P\u{2}".into(),
        sys_flag: 4,
        ..send_header("T")
    };
    let half = Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("x");
    assert_eq!(client.call(half).await.code, response::NO_PERMISSION);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_permission_is_registered_with_routes() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "x")).await;
    // This query waits until the message is dispatched.
    client.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await;
    let versions = |f: &Fixture| {
        let registrations = f.registrations.lock();
        let broker_registrations = registrations.iter().filter(|(code, _)| *code == request::REGISTER_BROKER);
        let bodies = broker_registrations
            .map(|(_, registration)| fastjson::parse::<RegisterBrokerBody>(&registration.body).unwrap());
        bodies.map(|body| body.topic_config_serialize_wrapper.data_version.counter).collect::<BTreeSet<_>>()
    };
    let registered = |f: &Fixture| {
        let registrations = f.registrations.lock();
        let last = registrations.iter().rev().filter(|(code, _)| *code == request::REGISTER_BROKER);
        let mut bodies =
            last.map(|(_, registration)| fastjson::parse::<RegisterBrokerBody>(&registration.body).unwrap());
        bodies.find_map(|body| {
            body.topic_config_serialize_wrapper.topic_config_table.get("T").map(|topic| topic.perm)
        })
    };
    f.wait_until(|f| registered(f) == Some(6)).await;
    let known = versions(&f).len();
    client.call_ok(update_config_request("brokerPermission=4")).await;
    f.wait_until(|f| registered(f) == Some(4)).await;
    client.call_ok(update_config_request("brokerPermission=2")).await;
    f.wait_until(|f| registered(f) == Some(2)).await;
    assert!(
        versions(&f).len() >= known + 2,
        "RocketMQ's name servers ignore a registration with a known version"
    );
    assert_eq!(client.call(pull("T", 0, 0, "*")).await.code, response::NO_PERMISSION);
    client.call_ok(update_config_request("brokerPermission=6")).await;
    client.call_ok(pull("T", 0, 0, "*")).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_are_counted_by_topic_group_and_queue() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    for n in 0..10 {
        client.call_ok(send("T", format!("{n}"))).await;
    }
    // Wait until all messages are in the ConsumeQueue, because a pull cannot see them before that.
    f.wait_until(|f| f.group.store().queue("T", 0).is_some_and(|queue| queue.max_offset() == 10)).await;
    assert_eq!(message_bodies(&client.call_ok(pull("T", 0, 5000, "*")).await.body).len(), 10);
    let mut sums = Vec::new();
    for (name, key) in [
        ("TOPIC_PUT_NUMS", "T"),
        ("QUEUE_PUT_NUMS", "T@0"),
        ("GROUP_GET_NUMS", "T@G"),
        ("QUEUE_GET_NUMS", "T@0@G"),
        ("TOPIC_PUT_SIZE", "T"),
        ("GROUP_GET_SIZE", "T@G"),
        ("BROKER_GET_NUMS", "C1"),
    ] {
        let ext = [("statsName", name), ("statsKey", key)].into_iter().collect();
        let answer = client.call_ok(Command::request(request::VIEW_BROKER_STATS_DATA, ext)).await;
        let data: BrokerStatsData = fastjson::parse(&answer.body).unwrap();
        let [minute, hour, day] = [data.stats_minute, data.stats_hour, data.stats_day];
        assert!(minute.sum == hour.sum && hour.sum == day.sum && minute.tps > 0.0, "{name}: {data:?}");
        sums.push(minute.sum);
    }
    assert_eq!(sums[..4], [10; 4]);
    assert!(sums[4] > 1000 && sums[4] == sums[5] && sums[6] == 10, "{sums:?}");
    for (name, key) in [
        ("TOPIC_PUT_NUMS", "U"),
        ("TOPIC_PUT_NUMS", "T@G"),
        ("GROUP_GET_NUMS", "T@H"),
        ("FOO", "T"),
        ("QUEUE_PUT_NUMS", "T@x"),
        ("BROKER_PUT_NUMS", "C2"),
        ("", ""),
    ] {
        let ext = [("statsName", name), ("statsKey", key)].into_iter().collect();
        let answer = client.call(Command::request(request::VIEW_BROKER_STATS_DATA, ext)).await;
        assert_eq!(answer.remark, Some(format!("The stats <{name}> <{key}> not exist")));
    }
    f.stop().await;
}
