//! An operator's action loses only what its preview names: resets, skips, and messages that one consumer group gets again.

use std::io::Write;
use std::net::TcpStream;

use raftmq_cluster_tests::attack::{encode_request, receive_reply};
use raftmq_cluster_tests::harness::PortKind;
use raftmq_message::RecordIter;
use raftmq_remoting::Command;
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use super::shop::{Shop, http};
use crate::folder::wait_until;

/// The ways to pop the topic `Jobs`, or its children.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Popper {
    Concurrent,
    Fifo,
    Lite,
    Light,
}

const POPPERS: [Popper; 4] = [Popper::Concurrent, Popper::Fifo, Popper::Lite, Popper::Light];

impl Popper {
    fn group(self) -> String {
        format!("{self:?}")
    }

    fn topic(self) -> &'static str {
        if self == Self::Light { "%LMQ%jobs" } else { "Jobs" }
    }

    /// Waits for the next messages, and keeps them in flight.
    fn pop(self, shop: &mut Shop, count: u32) -> Vec<String> {
        let code = if self == Self::Lite { request::POP_LITE_MESSAGE } else { request::POP_MESSAGE };
        let pop = json!({
            "clientId": "client", "consumerGroup": self.group(), "topic": self.topic(), "queueId": "0",
            "maxMsgNum": count.to_string(), "maxMsgNums": count.to_string(), "invisibleTime": "3600000",
            "pollTime": "20000", "initMode": "0", "order": (self == Self::Fifo).to_string(),
        });
        bodies(&shop.exchange(0, code, pop, ""))
    }
}

fn bodies(answer: &Command) -> Vec<String> {
    let records = RecordIter::new(&answer.body);
    records.map(|record| String::from_utf8_lossy(record.unwrap().body()).into_owned()).collect()
}

/// Returns a shop with a consumer group for each popper, and with messages that all of them get.
fn shop_with_jobs(jobs: &[&str]) -> Shop {
    let mut shop = Shop::start();
    shop.run("topic create Jobs --queues 1 --broker broker-a --attribute message.type=LITE");
    shop.run("group create Lite --attribute lite.bind.topic=Jobs --attribute lite.sub.wildcard=1");
    shop.run("group create Fifo --orderly true");
    shop.run("group create Concurrent");
    shop.run("group create Light");
    for job in jobs {
        shop.send(
            "Jobs",
            0,
            &format!("UNIQ_KEY={job};__LITE_TOPIC=ann;INNER_MULTI_DISPATCH=%LMQ%jobs;"),
            job,
        );
    }
    wait_until("the jobs", || shop.get("/topics/Jobs")["messages"] == jobs.len());
    shop
}

fn pull(shop: &mut Shop, group: &str, topic: &str, offset: u64) -> Vec<String> {
    let fields = json!({
        "consumerGroup": group, "topic": topic, "queueId": "0", "queueOffset": offset.to_string(), "maxMsgNums": "32",
        "sysFlag": "6", "commitOffset": "0", "suspendTimeoutMillis": "20000", "subscription": "*", "subVersion": "0",
        "expressionType": "TAG",
    });
    bodies(&shop.exchange(0, request::PULL_MESSAGE, fields, ""))
}

fn join(shop: &mut Shop, group: &str, (kind, model): (&str, &str), tags: &str) {
    let subscription =
        json!({ "topic": "Orders", "subString": tags, "expressionType": "TAG", "subVersion": 1 });
    let consumer = json!({ "groupName": group, "consumeType": kind, "messageModel": model, "subscriptionDataSet": [subscription] });
    let heartbeat = json!({ "clientID": "host-1@7", "consumerDataSet": [consumer], "producerDataSet": [] });
    shop.call(0, request::HEART_BEAT, json!({}), &heartbeat.to_string());
    wait_until("the consumer", || shop.get("/groups")["items"].to_string().contains(group));
    wait_until("the consumer", || shop.get(&format!("/groups/{group}"))["consumers"] == 1);
}

const PUSH: (&str, &str) = ("CONSUME_PASSIVELY", "CLUSTERING");

/// Returns the time just after a topic's last message.
fn time_after_last(shop: &Shop, topic: &str) -> i64 {
    shop.get(&format!("/topics/{topic}/messages?limit=1"))["items"][0]["stored_ms"].as_i64().unwrap() + 1
}

#[track_caller]
fn expect_refusal(shop: &Shop, command: &str, reason: &str) {
    shop.folder.expect(&format!("{command} --addr {}", shop.address), 6, reason);
}

fn count(shop: &Shop, list: &str) -> usize {
    shop.get(list)["items"].as_array().unwrap().len()
}

/// Sends the request of `mqadmin resetOffsetByTime`.
fn reset_as_mqadmin(shop: &Shop, group: &str, time_ms: i64) -> Command {
    let fields =
        json!({ "group": group, "topic": "Orders", "timestamp": time_ms.to_string(), "isForce": "true" });
    let mut stream = TcpStream::connect(shop.group.node(1).addr(PortKind::Client)).unwrap();
    stream.write_all(&encode_request(request::INVOKE_BROKER_TO_RESET_OFFSET, &fields, b"")).unwrap();
    receive_reply(&mut stream, &mut Default::default()).unwrap()
}

#[test]
fn reset_to_a_time_keeps_the_retries_that_the_end_and_mqadmins_now_drop() {
    let shop = Shop::start();
    let time_ms = time_after_last(&shop, "Orders");
    let done = shop.expect(&format!("offset reset billing Orders --to {time_ms} --yes"), "skips 1 message.");
    assert!(!done.contains("retry"), "{done}");
    shop.expect("offset reset billing Orders --to last --rewind-only --yes", "skips 0 messages");
    assert_eq!(count(&shop, "/groups/billing/retries"), 1);

    let named = "skips 1 message. This includes 1 message in flight or waiting for a retry";
    shop.expect("offset reset billing Orders --to last --preview", named);
    assert_eq!(reset_as_mqadmin(&shop, "billing", time_ms).code, 0);
    wait_until("the end of the retry", || count(&shop, "/groups/billing/retries") == 0);
}

#[test]
fn reset_to_a_time_keeps_popped_messages_that_wait_for_their_retry() {
    let mut shop = shop_with_jobs(&["one", "two"]);
    let time_ms = time_after_last(&shop, "Jobs");
    for popper in POPPERS {
        assert_eq!(popper.pop(&mut shop, 2), ["one", "two"]);
        let reset = format!("offset reset {} {}", popper.group(), popper.topic());
        wait_until("the leases", || count(&shop, &format!("/groups/{}/in-flight", popper.group())) == 2);
        shop.expect(&format!("{reset} --to last --preview"), "This includes 2 messages in flight");
        let done = shop.expect(&format!("{reset} --to {time_ms} --yes"), "skips 0 messages");
        assert!(popper.group() != "Concurrent" || done.contains("gets 2 messages again"), "{done}");
        assert_eq!(popper.pop(&mut shop, 2), ["one", "two"], "{popper:?}");
    }
}

#[test]
fn rewind_skips_no_backlog_and_still_sets_running_consumers_back() {
    let mut shop = shop_with_jobs(&["one", "two"]);
    let time_ms = time_after_last(&shop, "Orders");
    let rewind = |to: String| {
        shop.ok(
            "POST /groups/billing/offsets/reset",
            json!({ "topic": "Orders", "to": to, "rewind_only": true }),
        )
    };
    let effect = |reset: Value| json!([reset["queues"][0]["after"], reset["skipped"], reset["repeated"]]);
    assert_eq!(effect(rewind(time_ms.to_string())), json!([2, 0, 0]));
    // This consumer has read further than the broker knows.
    let commit =
        json!({ "consumerGroup": "billing", "topic": "Orders", "queueId": "0", "commitOffset": "3" });
    shop.call(0, request::UPDATE_CONSUMER_OFFSET, commit, "");
    assert_eq!(shop.get("/groups/billing")["lag"], 1);
    shop.expect(
        "offset reset billing Orders --to first --rewind-only --yes",
        "gets 2 messages again and skips 0",
    );

    for popper in POPPERS {
        assert_eq!(popper.pop(&mut shop, 1), ["one"]);
        let group = popper.group();
        shop.expect(
            &format!("offset reset {group} {} --to last --rewind-only --yes", popper.topic()),
            "skips 0",
        );
        assert_eq!(shop.get(&format!("/groups/{group}"))["lag"], 2, "{popper:?}");
    }
}

#[test]
fn broadcasting_consumer_group_gets_no_offsets_from_any_tool() {
    let mut shop = Shop::start();
    join(&mut shop, "caches", ("CONSUME_PASSIVELY", "BROADCASTING"), "*");
    let answer = reset_as_mqadmin(&shop, "caches", 1);
    assert!(answer.code != 0 && answer.remark.unwrap().contains("broadcasts"));
    for command in [
        "offset reset caches Orders --to first",
        "message skip Orders broker-a/0/0 --group caches",
        "message resend Orders broker-a/0/0 --group caches",
        "offset copy billing caches --topic Orders",
    ] {
        expect_refusal(&shop, &format!("{command} --yes"), "the consumer group broadcasts");
    }
    for node in 1..=3 {
        let metrics = http(shop.group.node(node).addr(PortKind::Admin), "GET /metrics", "", "").body;
        let is_lag =
            |line: &str| line.starts_with("rocketmq_consumer_lag_messages") && line.contains("caches");
        assert!(metrics.lines().filter(|line| is_lag(line)).all(|line| line.ends_with(" 0")), "{metrics}");
    }
}

#[test]
fn pulled_message_is_skipped_only_if_no_other_is_lost_with_it() {
    let mut shop = Shop::start();
    shop.run("group create ledger");
    let skip = |offset: u64| format!("message skip Orders broker-a/0/{offset} --group ledger");
    expect_refusal(&shop, &format!("{} --yes", skip(0)), "does not get it");
    shop.run("offset reset ledger Orders --to first --yes");
    expect_refusal(&shop, &skip(1), "has not consumed the message at offset 0");
    shop.expect(&format!("{} --preview", skip(0)), "This is a preview.");
    assert_eq!(shop.get("/groups/ledger")["dead_letters"], 0);

    // The first message has another tag, so it is no loss.
    join(&mut shop, "ledger", PUSH, "paid");
    shop.expect(&format!("{} --yes", skip(1)), "is now a dead letter of ledger");
    expect_refusal(&shop, &format!("{} --yes", skip(1)), "has passed it already");
    let ledger = shop.get("/groups/ledger");
    assert_eq!(json!([ledger["dead_letters"], ledger["queues"][0]["committed"]]), json!([1, 2]));
    shop.run("dlq resend ledger --all --yes");
    assert_eq!(pull(&mut shop, "ledger", "%RETRY%ledger", 0), ["two coffees"]);
    // The retry is the next message of its own queue.
    shop.run("message skip %RETRY%ledger broker-a/0/0 --group ledger --yes");
    wait_until("the second dead letter", || shop.get("/groups/ledger")["dead_letters"] == 2);
}

#[test]
fn skipped_popped_message_becomes_a_dead_letter_and_its_queue_goes_on() {
    let mut shop = shop_with_jobs(&["poison", "next"]);
    for popper in POPPERS {
        let group = popper.group();
        assert_eq!(popper.pop(&mut shop, 1), ["poison"]);
        expect_refusal(
            &shop,
            &format!("message skip Jobs broker-a/0/1 --group {group} --yes"),
            "not in flight",
        );
        shop.run(&format!("message skip Jobs broker-a/0/0 --group {group} --yes"));
        assert_eq!(popper.pop(&mut shop, 1), ["next"], "{popper:?}");
        shop.run(&format!("group acknowledge {group} Jobs broker-a/0/1 --yes"));
        shop.expect(&format!("dlq resend {group} --all --yes"), "Resent 1 dead letter.");
        assert_eq!(popper.pop(&mut shop, 1), ["poison"], "{popper:?}");
    }
}

#[test]
fn popped_message_returns_to_one_consumer_group_only() {
    let mut shop = shop_with_jobs(&["job"]);
    for popper in POPPERS {
        assert_eq!(popper.pop(&mut shop, 1), ["job"]);
        shop.run(&format!("group acknowledge {} Jobs broker-a/0/0 --yes", popper.group()));
    }
    for (at, popper) in POPPERS.into_iter().enumerate() {
        shop.run(&format!("message resend Jobs broker-a/0/0 --group {} --yes", popper.group()));
        assert_eq!(popper.pop(&mut shop, 8), ["job"], "{popper:?}");
        for other in &POPPERS[at + 1..] {
            assert_eq!(shop.get(&format!("/groups/{}", other.group()))["lag"], 0, "{other:?}");
        }
    }
}

#[test]
fn pulled_message_returns_as_a_retry_unless_no_consumer_would_get_it() {
    let mut shop = Shop::start();
    // This message is newer than the dead letters, and must not count as one of them.
    shop.send("Orders", 0, "UNIQ_KEY=A3;", "late");
    shop.expect("message resend Orders broker-a/0/3 --group billing --yes", "gets the message twice");
    assert_eq!(pull(&mut shop, "billing", "%RETRY%billing", 0), ["late"]);
    wait_until("the count", || shop.get("/groups/billing")["resent_dead_letters"] == 0);
    assert_eq!(shop.get("/topics/Orders")["messages"], 4);

    let resend =
        |topic: &str, group: &str| format!("message resend {topic} broker-a/0/0 --group {group} --yes");
    expect_refusal(&shop, &resend("%DLQ%billing", "mail"), "does not read this message");
    expect_refusal(&shop, &resend("%RETRY%billing", "mail"), "does not read this message");
    join(&mut shop, "paid", PUSH, "paid");
    expect_refusal(&shop, &resend("Orders", "paid"), "does not match the subscription");
    join(&mut shop, "reports", ("CONSUME_ACTIVELY", "CLUSTERING"), "*");
    shop.run("offset reset reports Orders --to first --yes");
    pull(&mut shop, "reports", "Orders", 0);
    expect_refusal(&shop, &resend("Orders", "reports"), "do not read its retries");
    shop.run("message skip Orders broker-a/0/0 --group reports --yes");
    expect_refusal(&shop, &resend("%DLQ%reports", "reports"), "do not read its retries");
    expect_refusal(&shop, "dlq resend reports broker-a/0/0 --yes", "do not read its retries");
    let done = shop.run(&resend("%DLQ%billing", "billing"));
    assert!(!done.contains("twice"), "{done}");
}

#[test]
fn pages_skip_and_deliver_a_message_of_the_second_broker_group() {
    let shop = Shop::start();
    shop.run("topic create Notes --queues 1 --broker broker-b");
    wait_until("the route", || {
        super::shop::api(shop.address, "POST /topics/Notes/messages", &json!({ "body": "note" })).status
            == 200
    });
    shop.run("offset reset billing Notes --to first --yes");
    let page = || http(shop.address, "GET /ui/topics/Notes/messages/broker-b/0/0", "", "").body;
    for (action, question) in [("SkipMessage", "becomes a dead letter"), ("RedeliverMessage", "get nothing")]
    {
        wait_until(action, || page().contains(action));
        let post = |more: &str| {
            let fields = format!("group=billing&topic=Notes&broker=broker-b&queue=0&offset=0{more}");
            http(
                shop.address,
                &format!("POST /ui/actions/{action}"),
                "Sec-Fetch-Site: same-origin\r\n",
                &fields,
            )
        };
        let asked = post("").body;
        assert!(asked.contains(question) && asked.contains("note"), "{asked}");
        assert_eq!(post("&confirmed=true").status, 303);
    }
    shop.expect("message show %DLQ%billing broker-b/0/0", "note");
    shop.expect("message show %RETRY%billing broker-b/0/0", "note");
}

#[test]
fn commands_for_a_base_group_include_the_messages_of_its_lane() {
    let mut shop = shop_with_jobs(&[]);
    shop.run("offset reset Concurrent Jobs --to first --yes");
    shop.run("group create canary --lane-of Concurrent --lane-rule TAGS='new'");
    for (job, tag) in [("first", "new"), ("second", "new"), ("third", "old")] {
        shop.send("Jobs", 0, &format!("UNIQ_KEY={job};__LITE_TOPIC=ann;TAGS={tag};"), job);
    }
    // The base group passes the lane's messages, and keeps its own in flight.
    assert_eq!(Popper::Concurrent.pop(&mut shop, 1), ["third"]);
    wait_until("the lease", || count(&shop, "/groups/Concurrent/in-flight") == 1);
    wait_until("the lane's offset", || shop.get("/groups/canary")["lag"] == 3);
    let base = shop.get("/groups/Concurrent");
    assert_eq!(json!([base["lag"], base["lane_lag"]]), json!([3, 2]));
    shop.expect("offset reset Concurrent Jobs --to last --preview", "skips 3 messages");
    shop.expect("message show Jobs broker-a/0/0", "waiting in canary");

    shop.expect("message skip Jobs broker-a/0/0 --group Concurrent --yes", "The lane canary has the message");
    wait_until("the dead letter", || shop.get("/groups/canary")["dead_letters"] == 1);
    shop.expect("message show Jobs broker-a/0/0", "dead in canary");
}

/// Returns the cause of a skip, or else the state.
fn passage(shop: &Shop, group: &str, topic: &str, offset: u64) -> String {
    let details = shop.get(&format!("/topics/{topic}/messages/broker-a/0/{offset}"));
    let own = details["consumption"].as_array().unwrap().iter().find(|one| one["group"] == group);
    own.and_then(|own| own["skipped"]["cause"].as_str().or(own["state"].as_str()))
        .unwrap_or_default()
        .to_owned()
}

#[test]
fn timeline_tells_how_every_kind_of_popping_consumer_group_got_past_a_message() {
    let mut shop = shop_with_jobs(&["acknowledged", "held", "unread"]);
    for popper in POPPERS {
        let group = popper.group();
        let topic = popper.topic();
        assert_eq!(popper.pop(&mut shop, 2).len(), 2);
        wait_until("the leases", || passage(&shop, &group, "Jobs", 1) == "in_flight");
        shop.run(&format!("group acknowledge {group} Jobs broker-a/0/0 --yes"));
        shop.run(&format!("group reset {group} {topic} --to last --broker broker-a --yes"));
        wait_until(&group, || {
            [0, 1, 2].map(|offset| passage(&shop, &group, "Jobs", offset))
                == ["acknowledged_by_operator", "skipped_by_reset", "skipped_by_reset"]
        });
    }
}

#[test]
fn timeline_remembers_a_late_start_and_an_earlier_filter() {
    let mut shop = Shop::start();
    let commit = |shop: &mut Shop, group: &str| {
        let fields =
            json!({ "consumerGroup": group, "topic": "Orders", "queueId": "0", "commitOffset": "2" });
        shop.call(0, request::UPDATE_CONSUMER_OFFSET, fields, "");
    };
    pull(&mut shop, "late", "Orders", 1);
    commit(&mut shop, "late");
    wait_until("the start", || {
        [0, 1].map(|at| passage(&shop, "late", "Orders", at)) == ["skipped_at_start", "consumed"]
    });
    join(&mut shop, "picky", PUSH, "rare");
    commit(&mut shop, "picky");
    shop.call(0, request::UNREGISTER_CLIENT, json!({ "clientID": "host-1@7", "consumerGroup": "picky" }), "");
    join(&mut shop, "picky", PUSH, "*");
    wait_until("the new filter", || {
        [0, 2].map(|at| passage(&shop, "picky", "Orders", at)) == ["filtered", "waiting"]
    });
}
