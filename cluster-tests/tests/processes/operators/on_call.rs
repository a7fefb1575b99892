//! The questions of somebody on call. A follower gets them, as it knows least.

use std::cell::Cell;
use std::net::TcpStream;

use raftmq_cluster_tests::attack::{call_over, encode_request};
use raftmq_cluster_tests::harness::{NODE_IDS, PortKind};
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use super::http_api::{all_items, column};
use super::shop::{Shop, api, http};
use crate::TIMEOUT;
use crate::folder::wait_until;

#[test]
fn on_call_questions_have_answers() {
    let mut shop = Shop::start();
    shop.ok("POST /topics", json!({ "topic": "Notes", "queues": 1, "broker": "broker-a" }));
    check_timeline(&mut shop);
    check_consumers(&mut shop);
    check_search(&mut shop);
    check_sorting(&shop);
    check_sizes(&shop);
    for id in NODE_IDS {
        if shop.group.node(id).addr(PortKind::Admin) != shop.address {
            shop.group.kill_node(id).unwrap();
        }
    }
    wait_until("the check to fail", || {
        let (status, output) = shop.folder.run(&format!("cluster overview --check --addr {}", shop.address));
        status == 1 && output.contains("critical finding") && output.contains(" down ")
    });
}

/// Waits for a message of queue 0, and returns it.
fn message(shop: &Shop, topic: &str, offset: u64) -> Value {
    let path = format!("/topics/{}/messages/broker-a/0/{offset}", topic.replace('%', "%25"));
    wait_until(&path, || api(shop.address, &format!("GET {path}"), &Value::Null).status == 200);
    shop.get(&path)
}

fn check_timeline(shop: &mut Shop) {
    shop.ok("POST /groups", json!({ "group": "audit" }));
    shop.send("Notes", 0, "UNIQ_KEY=N0;DELAY=1;", "note");
    for (topic, level) in [("Notes", "1"), ("%RETRY%audit", "-1")] {
        let offset = message(shop, topic, 0)["physical_offset"].to_string();
        let failure = json!({ "group": "audit", "offset": offset, "delayLevel": level });
        shop.call(0, request::CONSUMER_SEND_MSG_BACK, failure, "");
        let has_failure = || message(shop, "Notes", 0)["timeline"].to_string().contains("failed");
        wait_until("the failure of a group without an offset", has_failure);
        let commit = json!({ "consumerGroup": "audit", "topic": topic, "queueId": "0", "commitOffset": "1" });
        shop.call(0, request::UPDATE_CONSUMER_OFFSET, commit, "");
    }
    message(shop, "%DLQ%audit", 0);
    assert_eq!(shop.get("/groups/audit")["resent_dead_letters"], 0);
    for copy in [1, 2] {
        shop.ok("POST /groups/audit/dead-letters/resend", json!({ "positions": ["broker-a/0/0"] }));
        message(shop, "%RETRY%audit", copy);
        assert_eq!(shop.get("/groups/audit")["resent_dead_letters"], 1);
    }
    let timeline = |topic| message(shop, topic, 0)["timeline"].clone();
    wait_until("the index", || timeline("Notes").to_string().matches("resent").count() == 2);
    let kinds = "scheduled due stored failed retry_due dead_letter resent resent waiting";
    assert_eq!(column(&timeline("Notes"), "kind"), Value::from_iter(kinds.split(' ')));
    assert_eq!(column(&timeline("Notes"), "attempt"), json!([null, null, null, 1, 2, 2, null, null, null]));
    assert_eq!(timeline("%DLQ%audit"), timeline("Notes"));
    shop.ok("DELETE /topics/%25DLQ%25audit", Value::Null);
    wait_until("the count to end", || shop.get("/groups/audit")["resent_dead_letters"] == 0);
}

fn check_consumers(shop: &mut Shop) {
    let pull = json!({
        "consumerGroup": "mail", "topic": "Orders", "queueId": "0", "queueOffset": "0", "maxMsgNums": "3",
        "sysFlag": "4", "commitOffset": "0", "suspendTimeoutMillis": "0", "subscription": "*",
        "subVersion": "0",
    });
    for (client, id) in [(1, super::shop::HOSTILE), (0, "host-1@7")] {
        wait_until("the queue's consumer", || {
            // Only the member that has served a pull knows of it, and the leader may change.
            shop.call(client, request::PULL_MESSAGE, pull.clone(), "");
            let group = shop.get("/groups/mail");
            group["queues"][0]["consumer"] == id && group["consumed_per_second"].as_f64() > Some(0.0)
        });
    }
    shop.pop_orders();
    let timeline = message(shop, "Orders", 2)["timeline"].clone();
    let popped = &timeline[1];
    assert_eq!(
        json!([popped["kind"], popped["group"], popped["attempt"]]),
        json!(["in_flight", "workers", 1])
    );
}

fn check_search(shop: &mut Shop) {
    shop.send("Notes", 0, "UNIQ_KEY=N1;", &format!("{}needle", "hay ".repeat(5000)));
    // A body that cannot be decompressed uses up the work of a page.
    for number in 2..12 {
        shop.send("Notes", 1, &format!("UNIQ_KEY=N{number};"), "hay");
    }
    message(shop, "Notes", 11);
    let path = "/topics/Notes/messages?containing=needle";
    assert_eq!(shop.get(path)["reached_ms"], message(shop, "Notes", 11)["stored_ms"]);
    assert_eq!(column(&json!(all_items(shop, path, 50)), "id"), json!(["N1"]));
    let page = http(shop.address, &format!("GET /ui{path}"), "", "").body;
    assert!(page.contains("It has reached") && !page.contains("There are no"), "{page}");
    let next = page.split("rel=\"next\" href=\"").nth(1).unwrap().split('"').next().unwrap();
    let page = http(shop.address, &format!("GET {}", next.replace("&amp;", "&")), "", "").body;
    assert!(page.contains(">broker-a/0/1<") && !page.contains("It has reached"), "{page}");
}

fn check_sorting(shop: &Shop) {
    // Only the sum of both brokers puts Spread before Wide.
    shop.ok("POST /topics", json!({ "topic": "Spread", "queues": 6 }));
    shop.ok("POST /topics", json!({ "topic": "Wide", "queues": 9, "broker": "broker-b" }));
    let names = |sort| column(&json!(all_items(shop, &format!("/topics?sort={sort}"), 3)), "name");
    wait_until("the topics", || names("-queues") == json!(["Spread", "Wide", "Notes", "Orders"]));
    assert_eq!(names("messages"), json!(["Spread", "Wide", "Orders", "Notes"]));
    for query in ["sort=colour", "sort=queues&after=Notes", "sort=queues&limit=0"] {
        assert_eq!(api(shop.address, &format!("GET /topics?{query}"), &Value::Null).status, 400, "{query}");
    }
    let page = http(shop.address, "GET /ui/topics/Notes/messages?sort=-size", "", "").body;
    assert!(page.contains("of this list are sorted"), "{page}");
}

fn check_sizes(shop: &Shop) {
    let stored = Cell::new(0.0);
    // A send counts as a retry once the leader has seen the first connection end.
    wait_until("a send that is stored once", || {
        let fields = json!({
            "a": "shop", "b": "Notes", "c": "TBW102", "d": "1", "e": "0", "f": "0", "g": "1000", "h": "0",
            "i": format!("UNIQ_KEY\u{1}7F0000010001AABBCCDD00001000{:04}\u{2}", stored.get()),
        });
        let send = encode_request(request::SEND_MESSAGE_V2, &fields, b"twice");
        let [first, retry] = [(); 2].map(|()| {
            let mut client = TcpStream::connect(shop.group.node(1).addr(PortKind::Client)).unwrap();
            let answer = call_over(&mut client, &send, TIMEOUT).unwrap();
            answer.ext.get("queueOffset").unwrap().parse::<f64>().unwrap()
        });
        stored.set(retry + 1.0);
        first == retry
    });
    let metrics =
        NODE_IDS.map(|id| http(shop.group.node(id).addr(PortKind::Admin), "GET /metrics", "", "").body);
    let lines = metrics.iter().flat_map(|text| text.lines());
    let counts =
        lines.filter_map(|line| line.strip_prefix("rocketmq_message_size_count")?.rsplit(' ').next());
    assert_eq!(counts.map(|count| count.parse::<f64>().unwrap()).sum::<f64>(), stored.get());
}

#[test]
fn events_tell_of_a_killed_leader_and_of_a_transfer() {
    let mut shop = Shop::start();
    let wait_for = |shop: &Shop, text: String| {
        wait_until(&text, || shop.get("/events?broker=broker-a")["items"].to_string().contains(&text));
    };
    let own = shop.get("/session")["node"].as_u64().unwrap();
    let first = shop.get("/brokers/broker-a")["leader"].as_u64().unwrap();
    let second = NODE_IDS.into_iter().find(|id| ![own, first].contains(id)).unwrap();
    shop.ok("PUT /brokers/broker-a/leader", json!({ "node": second }));
    wait_for(&shop, format!("Node {first} handed the leadership to node {second}."));
    shop.group.kill_node(second).unwrap();
    wait_for(&shop, format!("as node {second} stopped answering"));
    shop.group.start_node(second).unwrap();
    wait_for(&shop, format!("Node {second} is back after a restart"));
    let events = shop.get("/events?broker=broker-a")["items"].take();
    assert!(
        events
            .as_array()
            .unwrap()
            .iter()
            .any(|one| one["cause"] == "leader-silent" && one["duration_ms"].is_u64())
    );
}

#[test]
fn commands_explain_common_mistakes() {
    let shop = Shop::start();
    for (command, status, text) in [
        ("topic show Ordrs", 3, "did you mean \"Orders\"?"),
        ("group show biling", 3, "did you mean \"billing\"?"),
        ("receive Ordrs", 3, "did you mean \"Orders\"?"),
        ("send Ordrs x", 0, "the first message creates it; did you mean \"Orders\"?"),
        ("send Orders x --delay 400d", 2, "allows at most 366d"),
        ("topic create Empty --queues 0", 2, "needs at least one queue"),
    ] {
        shop.folder.expect(&format!("{command} --addr {}", shop.address), status, text);
    }
}
