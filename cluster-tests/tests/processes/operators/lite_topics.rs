//! The commands for lite topics, light queues and priorities.

use raftmq_client::World;
use raftmq_cluster_tests::harness::PortKind;
use raftmq_grpc::{Connection, Method, pb};
use raftmq_remoting::codes::request;
use serde_json::json;

use super::http_api::{all_items, column};
use super::shop::{Shop, http};
use crate::folder::wait_until;

#[track_caller]
fn assert_refused(shop: &Shop, command: &str, reason: &str) {
    let (status, output) = shop.folder.run(&format!("{command} --addr {}", shop.address));
    assert!(status != 0 && output.contains(reason), "{command}: {output}");
}

#[track_caller]
fn wait_for_lag(shop: &Shop, lag: u64, in_flight: u64) {
    wait_until("the lag", || {
        let group = shop.get("/groups/agents");
        group["lag"] == lag && group["in_flight"] == in_flight
    });
}

#[test]
fn subscription_at_one_broker_reaches_the_broker_of_its_parent() {
    let mut shop = Shop::start();
    shop.run("topic create Chats --broker broker-b --attribute message.type=LITE");
    shop.run("group create agents --attribute lite.bind.topic=Chats");
    shop.expect("message send Chats hi --lite-topic ann", "broker-b/");
    let subscription = pb::SyncLiteSubscriptionRequest {
        topic: Some(pb::Resource::named("Chats")),
        group: Some(pb::Resource::named("agents")),
        lite_topic_set: vec!["ann".into()],
        ..Default::default()
    };
    let broker_a = shop.group.node(1).addr(PortKind::Client).to_string();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(Connection::connect(&*World::system().network, &broker_a, "c")).unwrap();
    wait_until("the route of the parent", || {
        let answer = client.call::<pb::StatusResponse>(Method::SyncLiteSubscription, &subscription);
        runtime.block_on(answer).unwrap().status == Some(pb::Status::ok())
    });
    wait_for_lag(&shop, 1, 0);

    shop.run("topic create Chats --broker broker-a --attribute message.type=LITE");
    shop.send("Chats", 0, "__LITE_TOPIC=bob;", "hi");
    shop.run("group create local --broker broker-a --attribute lite.bind.topic=Chats");
    let refused = pb::SyncLiteSubscriptionRequest {
        group: Some(pb::Resource::named("local")),
        lite_topic_set: vec!["bob".into()],
        ..subscription
    };
    let answer = runtime.block_on(client.call::<pb::StatusResponse>(Method::SyncLiteSubscription, &refused));
    let status = answer.unwrap().status.unwrap();
    assert!(status.message.starts_with("broker-b: "), "{status:?}");
    wait_until("a lite topic without a subscriber", || {
        shop.get("/lite-topics?topic=Chats&name=bob")["items"][0]["subscriber_count"] == 0
    });

    shop.send("Chats", 0, "__LITE_TOPIC=ann;", "hi");
    shop.expect(
        "group create sole --attribute lite.bind.topic=Chats --attribute lite.sub.model=Exclusive",
        "",
    );
    shop.run("group create far --broker broker-b --attribute lite.bind.topic=Chats");
    let address = shop.group.node(2).addr(PortKind::Client).to_string();
    let rival = runtime.block_on(Connection::connect(&*World::system().network, &address, "d")).unwrap();
    let subscribe = async |client: &Connection, group: &str| {
        let request = pb::SyncLiteSubscriptionRequest {
            group: Some(pb::Resource::named(group)),
            lite_topic_set: vec!["ann".into()],
            ..refused.clone()
        };
        client
            .call::<pb::StatusResponse>(Method::SyncLiteSubscription, &request)
            .await
            .unwrap()
            .status
            .unwrap()
    };
    let race = |group: &str| {
        let both = async { tokio::join!(subscribe(&client, group), subscribe(&rival, group)) };
        <[pb::Status; 2]>::from(runtime.block_on(both))
    };
    wait_until("routes with broker-a", || {
        race("far").iter().all(|own| own.message.starts_with("broker-a: "))
    });
    for _ in 0..5 {
        wait_until("both takeovers", || race("sole").iter().all(|own| own.code() == pb::Code::Ok));
        wait_until("one owner on both brokers", || {
            let page = shop.get("/lite-topics?topic=Chats&name=ann");
            ["sole/c", "sole/d"].into_iter().any(|owner| {
                (0..2).all(|at: usize| page["items"][at]["subscribers"].to_string().contains(owner))
            })
        });
    }
}

#[test]
fn operators_see_and_change_lite_topics_and_priorities() {
    let mut shop = Shop::start();
    shop.expect("topic create Jobs --queues 4 --broker broker-a --attribute message.type=PRIORITY", "Jobs");
    shop.expect("group create urgent --priority-factor 80", "urgent");
    assert_eq!(shop.get("/groups/urgent")["priority_factor"], 80);
    assert_refused(&shop, "group change urgent --priority-factor 101 --yes", "0 to 100");
    shop.expect("message send Jobs now --priority 2", "broker-a/2 offset 0");

    shop.run("topic create Chats --attribute message.type=LITE --attribute lite.topic.expiration=60");
    shop.run("group create agents --attribute lite.bind.topic=Chats --attribute lite.sub.wildcard=1");
    shop.run("group create idle --attribute lite.bind.topic=Chats");
    assert_refused(&shop, "group create wrong --attribute lite.sub.model=Mine", "Exclusive");
    assert_refused(&shop, "message send Chats hi --lite-topic a.b", "ASCII letters");
    assert_refused(&shop, "message send Jobs hi --lite-topic ann", "is no parent");
    assert_refused(&shop, "message send Chast hi --lite-topic ann", "is unknown to the name servers");
    for name in ["ann", "bob", "ann"] {
        shop.expect(&format!("message send Chats hi --lite-topic {name}"), "broker-a/0");
    }
    wait_for_lag(&shop, 3, 0);
    assert_eq!(column(&shop.get("/topics/Chats")["groups"], "lag"), json!([3, 0]));
    let children = json!(all_items(&shop, "/lite-topics?topic=Chats&group=agents", 1));
    assert_eq!(column(&children, "name"), json!(["ann", "bob"]));
    assert_eq!(column(&children, "lag"), json!([2, 1]));
    shop.expect("topic children Chats --name bob", "bob");
    shop.expect("group show agents", "broker-a/ann");
    assert_refused(&shop, "topic children Chats --group urgent", "lite.bind.topic");
    let page = http(shop.address, "GET /ui/lite-topics?topic=Chats", "Accept-Language: zh-CN\r\n", "").body;
    assert!(page.contains("的轻量主题") && page.contains("bob"), "{page}");

    shop.expect("offset reset agents Chats --to last --preview", "skips 3 messages");
    shop.expect("offset reset agents Chats --lite-topic ann --to 2 --yes", "skips 2 messages");
    wait_for_lag(&shop, 1, 0);
    let pop = json!({
        "clientId": "c", "consumerGroup": "agents", "topic": "Chats", "maxMsgNum": "1", "attemptId": "1",
        "invisibleTime": "3600000", "pollTime": "5000", "bornTime": "4102444800000",
    });
    shop.call(0, request::POP_LITE_MESSAGE, pop, "");
    wait_for_lag(&shop, 1, 1);
    shop.expect("group in-flight agents", "bob");
    let message = shop.get("/topics/Chats/messages/broker-a/0/0");
    assert_eq!(message["consumption"][0]["skipped"]["cause"], "skipped_by_reset");
    shop.run("group acknowledge agents Chats broker-a/0/1 --yes");
    wait_for_lag(&shop, 0, 0);
    let reset = json!({ "topic": "Chats", "group": "agents", "timestamp": "0" });
    shop.call(0, request::INVOKE_BROKER_TO_RESET_OFFSET, reset, "");
    wait_for_lag(&shop, 3, 0);
    shop.expect("offset reset idle Chats --to last --yes", "No offset has moved");
    assert_refused(&shop, "topic change Chats --read-queues 9 --attribute message.type=", "no more messages");
    let page = http(shop.address, "GET /ui/groups/agents", "", "").body;
    assert!(page.contains("Chats"), "{page}");
    let page = http(shop.address, "GET /ui/groups/agents?view=settings", "", "").body;
    assert!(page.contains("Copy offsets"), "{page}");
    assert_refused(&shop, "offset copy agents other --yes", "lite.bind.topic=Chats");
    assert_refused(&shop, "offset copy urgent agents --yes", "reset to a time");

    let stored = shop.send("Orders", 0, "INNER_MULTI_DISPATCH=%LMQ%door;", "open");
    wait_until("the light queue", || shop.get("/lite-topics")["items"][0]["name"] == "%LMQ%door");
    assert_refused(&shop, "topic delete %LMQ%door", "stay in their topics");
    let fields = json!({
        "consumerGroup": "urgent", "topic": "%LMQ%door", "queueId": "0", "commitOffset": "1",
    });
    shop.call(0, request::UPDATE_CONSUMER_OFFSET, fields, "");
    let fields = json!({
        "consumerGroup": "%LMQ%lamp@1", "topic": "%LMQ%door", "queueId": "0", "commitOffset": "0",
    });
    shop.call(0, request::UPDATE_CONSUMER_OFFSET, fields, "");
    wait_until("the device's group", || shop.get("/groups?search=lamp")["items"][0]["lag"] == 1);
    shop.expect("group show %LMQ%lamp@1", "%LMQ%door");
    shop.run("group in-flight %LMQ%lamp@1");
    shop.expect("group delete %LMQ%lamp@1 --yes", "is deleted");
    assert_refused(&shop, "group show %LMQ%lamp@1", "no consumer group");
    let mode = json!({ "consumerGroup": "urgent", "topic": "%LMQ%door", "mode": "POP" });
    shop.call(0, request::SET_MESSAGE_REQUEST_MODE, json!({}), &mode.to_string());
    let dead = json!({ "group": "urgent", "offset": stored.to_string(), "delayLevel": "-1" });
    shop.call(0, request::CONSUMER_SEND_MSG_BACK, dead, "");
    shop.expect("dlq resend urgent --all --yes", "1 dead letter");
    wait_until("the resent message", || shop.get("/groups/urgent")["lag"] == 1);
    shop.expect("topic show %LMQ%door", "urgent");
    shop.expect("message list %LMQ%door", "open");
    assert_refused(&shop, "topic change %LMQ%door --read-queues 2", "has no settings");
    shop.expect("offset reset urgent %LMQ%door --to last --yes", "skips 1 message");
    let metrics = http(shop.address, "GET /metrics", "", "").body;
    for (name, value) in [("raftmq_lite_topics{", " 2"), ("raftmq_light_queues{", " 1")] {
        assert!(metrics.lines().any(|line| line.starts_with(name) && line.ends_with(value)), "{name}");
    }

    // Of a message's leases in several queues, the listed one ends.
    shop.run("topic create Signals --broker broker-a");
    shop.send("Signals", 0, "INNER_MULTI_DISPATCH=%LMQ%one,%LMQ%two;", "on");
    wait_until("both queues", || !shop.get("/lite-topics")["items"][2].is_null());
    for (queue, invisible_ms) in [("%LMQ%one", "3600000"), ("%LMQ%two", "7200000")] {
        let pop = json!({
            "consumerGroup": "urgent", "topic": queue, "queueId": "0", "maxMsgNums": "1",
            "invisibleTime": invisible_ms, "pollTime": "5000",
        });
        shop.call(0, request::POP_MESSAGE, pop, "");
    }
    for queue in ["%LMQ%two", "%LMQ%one"] {
        wait_until(queue, || shop.get("/groups/urgent/in-flight")["items"][0]["lite_topic"] == queue);
        shop.run("group acknowledge urgent Signals broker-a/0/0 --yes");
    }
}
