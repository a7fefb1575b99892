//! Topics, consumer groups and settings that only some broker groups have.

use raftmq_remoting::codes::request;
use serde_json::json;

use super::shop::{Shop, api};
use crate::folder::wait_until;

#[test]
fn spread_topic_keeps_its_settings_and_warns_about_the_order() {
    let shop = Shop::start();
    let created =
        shop.run("topic create Parcels --queues 4 --ordered --attribute message.type=FIFO --broker broker-a");
    assert!(!created.contains("out of order"), "{created}");
    wait_until("the topic", || shop.get("/topics?search=Parcels")["items"][0]["name"] == "Parcels");
    let spread = shop.run("topic create Parcels");
    assert!(spread.contains("out of order"), "{spread}");
    wait_until("both parts", || !shop.get("/topics/Parcels")["configs"][1].is_null());
    let part = &shop.get("/topics/Parcels")["configs"][1];
    assert_eq!(
        json!([part["broker"], part["write_queues"], part["ordered"], part["attributes"]]),
        json!(["broker-b", 4, true, { "message.type": "FIFO" }])
    );
}

#[test]
fn topics_that_are_created_at_the_same_time_reach_all_broker_groups() {
    let shop = Shop::start();
    let address = shop.address;
    let create = |thread: u32| {
        for number in 0..8 {
            let answer =
                api(address, "POST /topics", &json!({ "topic": format!("parallel-{thread}-{number}") }));
            assert_eq!(answer.json()["brokers"], json!(["broker-a", "broker-b"]), "{}", answer.body);
        }
    };
    std::thread::scope(|scope| (0..8).for_each(|thread| drop(scope.spawn(move || create(thread)))));
}

#[test]
fn overview_names_what_differs_between_broker_groups() {
    let shop = Shop::start();
    let names = ["retention_hours", "shipping", "Parcels"];
    let named = || {
        let findings = shop.get("/overview")["findings"].to_string();
        names.map(|name| findings.contains(name))
    };
    shop.run("topic create Parcels");
    shop.run("topic change Parcels --attribute message.type=FIFO --broker broker-b");
    shop.run("group create shipping --orderly true --broker broker-a");
    shop.run("settings set retention_hours 720 --broker broker-a --yes");
    wait_until("all differences", || named() == [true; 3]);

    shop.run("topic change Parcels --attribute message.type=FIFO");
    shop.run("group create shipping --orderly true");
    shop.run("settings set retention_hours 720 --yes");
    wait_until("no difference", || named() == [false; 3]);
}

#[test]
fn broker_group_that_lacks_a_consumers_topic_does_not_choose_its_order() {
    let mut shop = Shop::start();
    shop.run("topic create Parcels --type fifo --broker broker-b");
    wait_until("the topic", || shop.get("/topics?search=Parcels")["items"][0]["name"] == "Parcels");
    let consumer = |group: &str, topic: &str| json!({ "groupName": group, "subscriptionDataSet": [{ "topic": topic, "subString": "*", "subVersion": 1 }] });
    let consumers = [consumer("couriers", "Parcels"), consumer("auditors", "Orders")];
    let heartbeat = json!({ "clientID": "host-1@7", "consumerDataSet": consumers, "producerDataSet": [] });
    shop.call(0, request::HEART_BEAT, json!({}), &heartbeat.to_string());
    let groups = || shop.get("/groups")["items"].to_string();
    wait_until("the other consumer group", || groups().contains("auditors"));
    assert!(!groups().contains("couriers"), "{}", groups());
}
