//! Dead letters and leases in lite topics and light queues, in the states that the matrix of queues does not reach.

use raftmq_message::RecordIter;
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use super::shop::Shop;
use crate::folder::wait_until;

const HOUR_MS: &str = "3600000";

/// Waits until a consumer group gets messages, and returns their bodies.
fn receive(shop: &mut Shop, group: &str, topic: &str) -> Vec<String> {
    let code = if topic.starts_with("%LMQ%") { request::POP_MESSAGE } else { request::POP_LITE_MESSAGE };
    let pop = json!({
        "clientId": "client", "consumerGroup": group, "topic": topic, "queueId": "0", "maxMsgNum": "8",
        "maxMsgNums": "8", "invisibleTime": HOUR_MS, "pollTime": "20000", "initMode": "0",
    });
    let answer = shop.exchange(0, code, pop, "");
    RecordIter::new(&answer.body)
        .map(|record| String::from_utf8_lossy(record.unwrap().body()).into_owned())
        .collect()
}

/// Waits until a consumer group has one message in flight that `is_wanted` accepts, and ends its lease with a command.
fn end_lease(shop: &Shop, verb: &str, group: &str, is_wanted: impl Fn(&Value) -> bool) {
    let mut lease = Value::Null;
    wait_until("the lease", || {
        lease = shop.get(&format!("/groups/{group}/in-flight"))["items"][0].clone();
        !lease.is_null() && is_wanted(&lease)
    });
    let topic = lease["topic"].as_str().unwrap();
    shop.run(&format!("group {verb} {group} {topic} broker-a/{}/{} --yes", lease["queue"], lease["offset"]));
}

fn create_parent(shop: &Shop, groups: &[&str]) {
    shop.run("topic create Chats --queues 1 --broker broker-a --attribute message.type=LITE");
    for group in groups {
        shop.run(&format!(
            "group create {group} --attribute lite.bind.topic=Chats --attribute lite.sub.wildcard=1"
        ));
    }
}

#[test]
fn popped_dead_letter_returns_to_its_light_queue_whatever_the_offsets_say() {
    let mut shop = Shop::start();
    shop.run("topic create Signals --queues 1 --broker broker-a");
    shop.run("group create doors --max-retries 0");
    shop.send("Signals", 0, "INNER_MULTI_DISPATCH=%LMQ%a,%LMQ%b;POPPED_FROM=%LMQ%a;", "open");
    let pop = json!({
        "consumerGroup": "doors", "topic": "%LMQ%b", "queueId": "0", "maxMsgNums": "1", "invisibleTime": "100",
        "pollTime": "20000", "initMode": "0",
    });
    shop.call(0, request::POP_MESSAGE, pop, "");
    wait_until("the dead letter", || shop.get("/groups/doors")["dead_letters"] == 1);

    shop.run("offset reset doors Signals --to last --yes");
    shop.run("topic delete %LMQ%b --yes");
    shop.run("dlq resend doors --all --yes");
    assert_eq!(receive(&mut shop, "doors", "%LMQ%b"), ["open"]);
    assert!(shop.run("message show %LMQ%b broker-a/0/0").contains("Signals"));
}

#[test]
fn new_light_queue_and_its_readers_have_no_part_in_the_messages_of_a_deleted_one() {
    let mut shop = Shop::start();
    shop.run("topic create Signals --queues 1 --broker broker-a");
    shop.run("group create doors");
    shop.send("Signals", 0, "INNER_MULTI_DISPATCH=%LMQ%a;KEYS=door;", "before");
    wait_until("the light queue", || shop.run("topic children").contains("%LMQ%a"));
    shop.run("topic delete %LMQ%a --yes");
    shop.send("Signals", 0, "INNER_MULTI_DISPATCH=%LMQ%a;KEYS=door;", "after");
    assert_eq!(receive(&mut shop, "doors", "%LMQ%a"), ["after"]);
    let readers = |offset: u64| shop.run(&format!("message show Signals broker-a/0/{offset}"));
    wait_until("the reader", || readers(1).contains("doors"));
    assert!(!readers(0).contains("doors"));
    let found = shop.expect("message search --topic %LMQ%a --key door", "after");
    assert!(!found.contains("before"), "{found}");
    shop.folder.expect(
        &format!("message show %LMQ%a broker-a/0/1 --addr {}", shop.address),
        3,
        "the name of that original topic",
    );
}

#[test]
fn resent_copy_is_no_lag_of_other_consumer_groups_and_no_rescue_repeats_it() {
    let mut shop = Shop::start();
    create_parent(&shop, &["failing", "content", "late"]);
    let stored = shop.send("Chats", 0, "__LITE_TOPIC=ann;", "hello");
    for group in ["failing", "content"] {
        assert_eq!(receive(&mut shop, group, "Chats"), ["hello"]);
        end_lease(&shop, "acknowledge", group, |_| true);
    }
    let dead = json!({ "group": "failing", "offset": stored.to_string(), "delayLevel": "-1" });
    shop.call(0, request::CONSUMER_SEND_MSG_BACK, dead, "");
    shop.run("dlq resend failing --all --yes");
    wait_until("the copy", || shop.get("/groups/failing")["lag"] == 1);
    assert_eq!(shop.get("/groups/content")["lag"], 0);

    shop.run("backup copy --broker broker-a");
    let printed = shop.folder.expect("log messages --backup copy --topic Chats --json", 0, "");
    assert_eq!(printed.matches("hello").count(), 1, "{printed}");

    // The source has not begun the lite topic, so the destination begins it again too.
    shop.run("offset copy late content --yes");
    assert_eq!(receive(&mut shop, "content", "Chats"), ["hello"]);
}

#[test]
fn lease_of_an_expired_message_is_listed_and_can_be_ended() {
    let mut shop = Shop::start();
    create_parent(&shop, &["acknowledging", "resetting"]);
    shop.send("Chats", 0, "__LITE_TOPIC=ann;", "old");
    for group in ["acknowledging", "resetting"] {
        assert_eq!(receive(&mut shop, group, "Chats"), ["old"]);
    }
    // The lite topic stays only if it has a message that has not expired.
    shop.run("topic change Chats --attribute retention.ms=10000 --yes");
    wait_until("the expiry of the first message", || {
        shop.send("Chats", 0, "__LITE_TOPIC=ann;", "new");
        shop.get("/lite-topics?topic=Chats")["items"][0]["min_offset"] != 0
    });
    shop.run("topic change Chats --attribute retention.ms= --yes");
    shop.send("Chats", 0, "__LITE_TOPIC=ann;", "new");

    end_lease(&shop, "acknowledge", "acknowledging", |lease| lease["is_gone"] == true);
    shop.run("offset reset resetting Chats --to first --yes");
    for group in ["acknowledging", "resetting"] {
        assert_eq!(receive(&mut shop, group, "Chats")[0], "new");
    }
}
