//! The JSON API below `/api/v1`.

use std::collections::BTreeSet;

use raftmq_cluster_tests::harness::{NODE_IDS, PortBlock, PortKind, ProcessGroupGuard};
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use super::schema;
use super::shop::{HOSTILE, Shop, api, assert_inert, http};
use crate::folder::{Folder, address_flags, stop, wait_until};

fn encoded(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Returns one field of all items of a list.
pub(super) fn column(items: &Value, field: &str) -> Value {
    items.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

/// Reads a list in pages of `limit` items. `path` has a query.
pub(super) fn all_items(shop: &Shop, path: &str, limit: u32) -> Vec<Value> {
    let (mut items, mut after) = (Vec::new(), String::new());
    loop {
        let page = shop.get(&format!("{path}&limit={limit}&after={}", encoded(&after)));
        items.extend(page["items"].as_array().unwrap().clone());
        let Some(next) = page["after"].as_str() else { return items };
        after = next.to_owned();
    }
}

/// Returns the operation of the description that serves a request such as `GET /topics/a?limit=1`.
fn operation_of<'a>(description: &'a Value, request: &str) -> &'a Value {
    let (method, target) = request.split_once(' ').unwrap();
    let segments: Vec<_> = target.split('?').next().unwrap().split('/').collect();
    let fits = |path: &str| {
        path.split('/').count() == segments.len()
            && path.split('/').zip(&segments).all(|(own, given)| own.starts_with('{') || own == *given)
    };
    &description["paths"].as_object().unwrap().iter().find(|(path, _)| fits(path)).unwrap().1
        [method.to_lowercase()]
}

#[test]
fn every_operation_answers_as_the_description_says() {
    let shop = Shop::start();
    let (description, mut used) = (shop.get("/openapi.json"), BTreeSet::new());
    let mut call = |request: &str, body: Value, status: u16| {
        let (operation, answer) = (operation_of(&description, request), api(shop.address, request, &body));
        assert_eq!(answer.status, status, "{request}: {}", answer.body);
        let (response, media) =
            if status == 200 { ("200", "application/json") } else { ("default", "application/problem+json") };
        assert!(answer.head.contains(&format!("content-type: {media}\r\n")), "{}", answer.head);
        let check = |part: &Value, media: &str, value: &Value| {
            schema::check(&description, &part["content"][media]["schema"], value)
        };
        check(&operation["responses"][response], media, &answer.json())
            .unwrap_or_else(|error| panic!("{request}: {error}"));
        if !body.is_null() {
            assert_eq!(
                check(&operation["requestBody"], "application/json", &body).is_ok(),
                body.get("queus").is_none(),
                "{request}"
            );
        }
        assert_inert(&answer.body);
        used.insert(operation["operationId"].to_string());
        answer.json()
    };
    let none = || Value::Null;
    assert_eq!(call("GET /session", none(), 200)["role"], "own");
    // On a busy machine, the overview says that it has left the consumer groups out.
    let mut overviews = (0..100).map(|_| call("GET /overview", none(), 200));
    let overview = overviews.find(|overview| overview["warnings"].is_null()).unwrap();
    assert_eq!(column(&overview["brokers"], "name"), json!(["broker-a", "broker-b"]));
    assert!(
        overview["findings"]
            .to_string()
            .contains("Consumer group mail has consumers with different subscriptions"),
        "{overview}"
    );
    assert_eq!(call("GET /brokers", none(), 200)["items"][1]["members"].as_array().unwrap().len(), 3);
    assert_eq!(column(&call("GET /topics", none(), 200)["items"], "messages"), json!([3]));
    assert_eq!(column(&call("GET /topics/Orders", none(), 200)["groups"], "lag"), json!([1, 3]));
    assert_eq!(call("GET /topics/Orders/messages?limit=1", none(), 200)["items"][0]["body"], HOSTILE);
    assert_eq!(
        column(&call("GET /topics/Orders/messages?sql=amount%3E10", none(), 200)["items"], "id"),
        json!(["A1"])
    );
    let message = call("GET /topics/Orders/messages/broker-a/0/0", none(), 200);
    let traced = json!({ "group": "billing", "state": "dead", "consumer": "127.0.0.1", "consumed_ms": 1_767_225_600_000_i64, "succeeded": true });
    assert_eq!(message["consumption"][0], traced);
    assert_eq!(
        column(&call("GET /messages?key=order-1&topic=Orders", none(), 200)["items"], "id"),
        json!(["A1", "A0"])
    );
    assert_eq!(
        column(
            &call(&format!("GET /messages?id={}", message["offset_id"].as_str().unwrap()), none(), 200)["items"],
            "id"
        ),
        json!(["A0"])
    );
    assert_eq!(column(&call("GET /groups", none(), 200)["items"], "dead_letters"), json!([2, 0]));
    assert_eq!(call("GET /groups/mail", none(), 200)["conflicts"], json!([[HOSTILE], ["host-1@7"]]));
    assert_eq!(column(&call("GET /clients", none(), 200)["items"], "id"), json!([HOSTILE, "host-1@7"]));
    assert_eq!(column(&call("GET /delayed-messages", none(), 200)["items"], "id"), json!(["D0", "A1"]));
    assert_eq!(column(&call("GET /groups/billing/retries", none(), 200)["items"], "level"), json!([18]));

    // Three orders and two dead letters are older than a second.
    wait_until("the preview", || shop.get("/settings/retention_ms?value=1000")["messages"] == 5);
    assert_eq!(call("GET /settings/retention_hours?value=1", none(), 200)["messages"], 0);
    let question = http(shop.address, "POST /ui/actions/ChangeSetting", "", "key=retention_ms&value=1000");
    assert!(question.body.contains("up to 5 messages expire"), "{}", question.body);
    let kept_longer = call("PATCH /topics/Orders", json!({ "attributes": ["retention.ms=604800000"] }), 200);
    assert!(kept_longer.to_string().contains("kept only for 3d"), "{kept_longer}");
    call("PATCH /topics/Orders", json!({ "attributes": ["retention.ms=-1", "reserve.time=100"] }), 200);
    assert_eq!(shop.get("/topics/Orders")["configs"][0]["retention_ms"], 72 * 3_600_000);
    assert_eq!(call("GET /settings/retention.ms?topic=Orders&value=none", none(), 200)["messages"], 0);
    call("PATCH /topics/Orders", json!({ "attributes": ["reserve.time="] }), 200);

    call("PUT /groups/mail/modes/Orders", json!({ "mode": "pop" }), 200);
    assert_eq!(shop.get("/groups/mail")["popped_topics"], json!(["Orders"]));
    assert_eq!(call("GET /lite-topics", none(), 200)["items"], json!([]));
    assert_eq!(call("GET /groups/mail/in-flight", none(), 200)["items"], json!([]));
    call("POST /groups/mail/in-flight/Orders/broker-a/0/0", json!({ "end": "release" }), 404);

    let resend = "POST /groups/billing/dead-letters/resend";
    assert_eq!(call(resend, json!({ "positions": ["broker-a/0/1"] }), 200)["resent"], 1);
    assert_eq!(
        call(resend, json!({ "all": true }), 200),
        json!({ "resent": 1, "skipped": 1, "failed": 0, "first_failure": null, "after": null })
    );
    wait_until("the copies", || shop.get("/topics/%25RETRY%25billing")["messages"] == 2);
    assert!(column(&call("GET /groups/billing/dead-letters", none(), 200)["items"], "resent_ms")[1].is_i64());
    let copy = &call("GET /topics/%25RETRY%25billing/messages?from=first", none(), 200)["items"][0];
    assert_eq!(
        json!([copy["body"], copy["reconsume_times"], copy["properties"]["RETRY_TOPIC"]]),
        json!(["two coffees", 0, "Orders"])
    );
    assert_eq!(shop.get("/topics/Orders")["messages"], 3, "other groups get nothing");

    let reset = |preview| json!({ "topic": "Orders", "to": "1h", "preview": preview });
    // The lag includes the two resent messages.
    for (is_preview, lag) in [(true, 3), (false, 5)] {
        assert_eq!(call("POST /groups/billing/offsets/reset", reset(is_preview), 200)["repeated"], 2);
        assert_eq!(shop.get("/groups/billing")["lag"], lag);
    }
    call("POST /groups/audit/offsets/copy", json!({ "source": "billing" }), 200);
    call("PATCH /groups/audit", json!({ "enabled": false }), 200);
    assert!(shop.get("/groups/audit")["findings"][0]["text"].as_str().unwrap().contains("disabled"));
    call("DELETE /groups/audit/deferred-messages?topic=Orders", none(), 200);
    call("DELETE /groups/audit/stopped-consumers", none(), 200);
    call("DELETE /groups/audit/topics/Orders/offsets", none(), 200);
    assert!(!column(&shop.get("/groups/audit")["queues"], "topic").to_string().contains("Orders"));
    call("DELETE /groups/audit/topics/Orders/offsets", none(), 404);
    call("DELETE /groups/audit", none(), 200);
    call("GET /groups/audit", none(), 404);
    call("POST /groups", json!({ "group": "billing" }), 409);

    assert_eq!(call("POST /topics", json!({ "topic": "Orders" }), 200)["brokers"], json!(["broker-b"]));
    assert_eq!(call("POST /topics", json!({ "topic": "Orders" }), 409)["type"], "urn:raftmq:problem:exists");
    call("POST /topics", json!({ "topic": "<b>" }), 400);
    call("POST /topics", json!({ "topic": "a", "queus": 1 }), 400);
    let sent = call("POST /topics/Orders/messages", json!({ "body": "/wA=", "is_base64": true }), 200);
    wait_until("the message", || {
        shop.get(&format!("/messages?id={}", sent["id"].as_str().unwrap()))["items"][0]["body"] == "/wA="
    });
    call("POST /topics/Ordres/messages", json!({ "body": "x" }), 404);
    call("POST /topics/Orders/messages/broker-a/0/99/resend", json!({}), 404);
    for verb in ["skip", "redeliver"] {
        let preview = json!({ "group": "billing", "preview": true });
        call(&format!("POST /topics/Orders/messages/broker-a/0/0/{verb}"), preview.clone(), 200);
        call(&format!("POST /topics/Orders/messages/broker-a/0/99/{verb}"), preview, 404);
    }
    let copy = call("POST /topics/Orders/messages/broker-a/0/0/resend", json!({}), 200);
    assert_ne!(copy["id"], "A0", "consumers that skip known ids must not skip the copy");
    wait_until("the copy", || {
        let found = shop.get(&format!("/messages?id={}", copy["id"].as_str().unwrap()));
        ["body", "tag", "keys"].iter().all(|field| found["items"][0][field] == message[field])
    });
    call(
        "PATCH /topics/Orders",
        json!({ "permission": "read", "attributes": ["retention.ms=3600000"] }),
        200,
    );
    assert_eq!(column(&shop.get("/topics/Orders")["configs"], "read_queues"), json!([1, 1]));
    call("POST /topics/Orders/messages", json!({ "body": "x" }), 409);

    assert_eq!(column(&call("GET /transactions", none(), 200)["items"], "id"), json!(["T0", "T1"]));
    call("POST /transactions/broker-a/0", json!({ "end": "commit" }), 200);
    call("POST /transactions/broker-a/7", json!({ "end": "commit" }), 404);
    for (offset, state) in [(0, "transaction_ended"), (1, "undecided")] {
        let path = format!("/topics/RMQ_SYS_TRANS_HALF_TOPIC/messages/broker-a/0/{offset}");
        wait_until(state, || column(&shop.get(&path)["timeline"], "kind") == json!(["prepared", state]));
    }
    let committed = shop.get("/topics/RMQ_SYS_TRANS_HALF_TOPIC/messages/broker-a/0/0");
    assert_eq!(committed["timeline"][1]["outcome"], "committed");
    let rollback = |id| {
        let node = shop.group.node(id).addr(raftmq_cluster_tests::harness::PortKind::Admin);
        shop.folder.run(&format!("admin rollback 1 --addr {node}")).0
    };
    assert_eq!([1, 2, 3].map(rollback).iter().sum::<i32>(), 2, "only the leader serves the released path");
    call("DELETE /topics/Orders", none(), 200);
    assert_eq!(call("POST /delayed-messages/cancel", json!({ "topic": "Other" }), 200)["cancelled"], 0);
    call("DELETE /topics/TBW102", none(), 409);
    call("PUT /settings/retention_hours", json!({ "value": "24", "broker": "broker-b" }), 200);
    assert_eq!(
        column(&call("GET /settings?search=filereserved", none(), 200)["items"], "origin"),
        json!(["broker", "default"])
    );
    call("PUT /users/shop", json!({ "create": true, "secret": "12345678", "role": "view" }), 200);
    call("PUT /users/shop", json!({ "deny": ["Topic:B=Sub"] }), 200);
    let revoked = call("PUT /users/shop", json!({ "revoke": ["Topic:B"] }), 200).to_string();
    assert_eq!(revoked.matches("no longer denied Topic:B=Sub").count(), 1, "{revoked}");
    assert_eq!(column(&call("GET /users", none(), 200)["items"], "role"), json!(["view"]));
    assert!(!call("GET /users/shop", none(), 200).to_string().contains("12345678"));
    call("DELETE /users/shop", none(), 200);
    let acl =
        "globalWhiteRemoteAddresses:\n- 10.0.0.1\naccounts:\n- accessKey: imported\n  secretKey: abcdefgh";
    call("POST /users", json!({ "plain_acl": acl, "broker": "broker-b" }), 200);
    assert_eq!(call("GET /brokers/broker-b/users", none(), 200)["trusted_addresses"], json!(["10.0.0.1"]));
    assert_eq!(shop.get("/users/imported")["brokers"], json!(["broker-b"]));
    std::fs::write(shop.folder.path("secret"), "another secret").unwrap();
    let mut add =
        shop.folder.command(&format!("user add imported --secret-from-stdin --addr {}", shop.address));
    let partly = add.stdin(std::fs::File::open(shop.folder.path("secret")).unwrap()).output().unwrap();
    assert_eq!(partly.status.code(), Some(7), "{partly:?}");
    call("POST /copy-users", json!({ "from": "broker-b" }), 200);
    call("POST /brokers/broker-a/finish-upgrade", json!({}), 200);
    call("GET /audit", none(), 409);
    assert!(call("GET /events", none(), 200)["items"].to_string().contains("election"));
    assert_eq!(call("GET /archive", none(), 200)["items"], json!([]));
    call("POST /archive/take-over", json!({}), 404);

    call("PUT /brokers/broker-a/members/4", json!({ "role": "learner" }), 200);
    wait_until("the pending change", || {
        let broker = call("GET /brokers/broker-a", none(), 200);
        broker["pending_changes"][0].as_str().is_some_and(|text| text.contains("Node 4 has not joined"))
    });
    for broker in ["broker-a", "broker-b"] {
        call(&format!("PUT /brokers/{broker}/leader"), json!({ "node": 2 }), 200);
    }
    assert_eq!(call("POST /nodes/2/step-down", json!({}), 200)["brokers"], json!(["broker-a", "broker-b"]));
    call("PUT /brokers/broker-a/leader", json!({ "node": 9 }), 409);
    assert_eq!(call("GET /layout", none(), 200)["brokers"][1]["voters"], json!([1, 2, 3]));
    let plan = call("POST /brokers", json!({ "broker": "broker-c", "replicas": 1, "preview": true }), 200);
    assert!(plan["change"].is_null() && plan["steps"][0].is_string(), "{plan}");
    call("POST /layout/rebalance", json!({ "preview": true }), 200);
    call("POST /brokers/broker-a/retire", json!({}), 409);
    call("POST /brokers/broker-b/retire", json!({ "preview": true }), 200);
    call("POST /topics/Missing/resize", json!({ "queues": 2, "preview": true }), 404);
    call("POST /topics/Missing/spread", json!({ "preview": true }), 404);
    call("POST /nodes/3/decommission", json!({}), 409);
    call("POST /layout/cancel", json!({}), 404);

    let described = description["paths"]
        .as_object()
        .unwrap()
        .values()
        .flat_map(|methods| methods.as_object().unwrap().values());
    assert_eq!(used, described.map(|operation| operation["operationId"].to_string()).collect());
    for (request, headers, body, status) in [
        ("GET /api/v1/nothing", "", "", 404),
        ("PUT /api/v1/topics", "", "", 405),
        ("GET /api/v1/topics?limit=1001", "", "", 400),
        ("GET /api/v1/topics/%FF", "", "", 400),
        ("POST /api/v1/topics", "Content-Type: text/plain\r\n", r#"{"topic": "a"}"#, 400),
        ("DELETE /api/v1/groups/billing", "Origin: http://other.invalid\r\n", "", 403),
        ("GET /api/v1/topics", "Host: rebound.invalid\r\n", "", 403),
    ] {
        let answer = http(shop.address, request, headers, body);
        assert_eq!((answer.status, &answer.json()["status"]), (status, &json!(status)), "{request}");
    }
}

#[test]
fn pages_of_a_list_have_every_item_once_and_in_order() {
    let shop = Shop::start();
    shop.ok("POST /topics", json!({ "topic": "Many", "queues": 3 }));
    let delayed = |number| json!({ "body": number, "tag": if number % 10 == 0 { "tenth" } else { "other" }, "delay": (number >= 200).then_some("2h") });
    std::fs::write(
        shop.folder.path("lines"),
        (0..260).map(|number| format!("{}\n", delayed(number))).collect::<String>(),
    )
    .unwrap();
    shop.folder.expect(
        &format!("message send Many --file lines --format json --namesrv {}", shop.group.name_servers()),
        0,
        "queue broker-b/",
    );
    let all = |path: &str, limit| all_items(&shop, path, limit);
    wait_until("all messages", || {
        shop.get("/topics/Many")["messages"] == 200 && all("/delayed-messages?topic=Many", 1000).len() == 60
    });
    for (path, count, time, sign) in [
        ("/topics/Many/messages?from=first", 200, "stored_ms", 1),
        ("/topics/Many/messages?from=last", 200, "stored_ms", -1),
        ("/topics/Many/messages?tag=tenth", 20, "stored_ms", -1),
        ("/delayed-messages?topic=", 62, "due_ms", 1),
        ("/transactions?group=shop", 2, "offset", 1),
    ] {
        let whole = all(path, 1000);
        assert_eq!(
            whole.iter().map(|item| item["id"].to_string()).collect::<BTreeSet<_>>().len(),
            count,
            "{path}"
        );
        assert!(whole.is_sorted_by_key(|item| sign * item[time].as_i64().unwrap()), "{path}");
        assert_eq!(all(path, if count > 2 { 7 } else { 1 }), whole, "{path}");
    }
    for path in ["/topics?all=true", "/groups?search=", "/clients?search="] {
        let names = |limit| {
            all(path, limit)
                .iter()
                .map(|item| json!([item["name"], item["id"], item["brokers"]]))
                .collect::<Vec<_>>()
        };
        assert_eq!(names(1), names(1000), "{path}");
    }
}

#[test]
fn one_delayed_message_is_cancelled_by_its_id() {
    let mut shop = Shop::start();
    // The third delay level is ten seconds.
    for properties in ["UNIQ_KEY=L0;DELAY=3;", "UNIQ_KEY=L1;DELAY=3;", "UNIQ_KEY=D1;TIMER_DELAY_SEC=3600;"] {
        shop.send("Orders", 0, properties, "later");
    }
    for id in ["L0", "D0"] {
        wait_until(id, || {
            shop.ok("POST /delayed-messages/cancel", json!({ "topic": "Orders", "id": id }))["cancelled"] == 1
        });
    }
    let waiting = || column(&shop.get("/delayed-messages?topic=Orders")["items"], "id");
    wait_until("the delivery of the other message of that level", || waiting() == json!(["D1"]));
    let newest = || column(&shop.get("/topics/Orders/messages?from=last")["items"], "id").to_string();
    wait_until("the other message", || newest().contains("L1"));
    assert!(!newest().contains("L0"), "{}", newest());
}

#[test]
fn list_of_delayed_messages_continues_behind_recalled_ones() {
    let mut shop = Shop::start();
    for number in 0..6 {
        let properties = format!("UNIQ_KEY\u{1}R{number}\u{2}TIMER_DELAY_SEC\u{1}{}\u{2}", 1000 + number);
        let fields = json!({ "a": "shop", "b": "Orders", "c": "TBW102", "d": "1", "e": "0", "f": "0", "g": "1000", "h": "0", "i": properties });
        let sent = shop.call(0, request::SEND_MESSAGE_V2, fields, "later");
        if (1..5).contains(&number) {
            let fields = json!({ "topic": "Orders", "recallHandle": sent.get("recallHandle").unwrap() });
            shop.call(0, request::RECALL_MESSAGE, fields, "");
        }
    }
    let whole = json!(["R0", "R5", "D0", "A1"]);
    wait_until("the recalls", || column(&shop.get("/delayed-messages")["items"], "id") == whole);
    assert_eq!(column(&json!(all_items(&shop, "/delayed-messages?topic=", 1)), "id"), whole);

    // Each broker has more than one request cancels.
    shop.ok("POST /topics", json!({ "topic": "Many" }));
    std::fs::write(shop.folder.path("lines"), "x\n".repeat(550)).unwrap();
    // With a chosen queue, a late send is not repeated at the other broker.
    for queue in ["broker-a/0", "broker-b/0"] {
        let send = format!("send Many --file lines --delay 3h --queue {queue} --addr {}", shop.address);
        shop.folder.expect(&send, 0, "delayed");
    }
    wait_until("the timers", || all_items(&shop, "/delayed-messages?topic=Many", 1000).len() == 1100);
    shop.ok("DELETE /topics/Many", Value::Null);
    let cancel = format!("delay cancel Many --addr {}", shop.address);
    shop.folder.expect(&cancel, 2, "at least 1,000 delayed messages");
    shop.folder.expect(&format!("{cancel} --yes --json"), 0, "\"cancelled\": 1100");
    shop.folder.expect(&format!("{cancel} --yes"), 0, "Cancelled 0 messages.");
    let listed = || column(&json!(all_items(&shop, "/delayed-messages?topic=", 1000)), "id");
    wait_until("the others to remain", || listed() == whole);
}

#[test]
fn every_dead_letter_is_resent_once_whatever_its_id_and_its_neighbours() {
    let mut shop = Shop::start();
    shop.send(
        "%DLQ%billing",
        0,
        &format!("long={};", "x".repeat(32_640)),
        "has no room for further properties",
    );
    let offset = shop.send("Orders", 0, "UNIQ_KEY=Same;", "fails again and again");
    for _ in 0..100 {
        shop.call(
            0,
            request::CONSUMER_SEND_MSG_BACK,
            json!({ "group": "billing", "offset": offset.to_string(), "delayLevel": "-1" }),
            "",
        );
    }
    let addresses = NODE_IDS.map(|id| shop.group.node(id).addr(PortKind::Admin));
    let resend =
        |address| api(address, "POST /groups/billing/dead-letters/resend", &json!({ "all": true })).json();
    let reports = std::thread::scope(|scope| {
        addresses.map(|address| scope.spawn(move || resend(address))).map(|thread| thread.join().unwrap())
    });
    assert_eq!(
        reports.iter().map(|report| report["resent"].as_u64().unwrap()).sum::<u64>(),
        102,
        "{reports:?}"
    );
    assert!(reports[0]["first_failure"].as_str().unwrap().starts_with("broker-a/0/2: "), "{reports:?}");

    shop.ok("PATCH /topics/Orders", json!({ "read_queues": 3 }));
    for queue in ["0", "1", "2"] {
        let commit = json!({ "consumerGroup": "billing", "topic": "Orders", "queueId": queue, "commitOffset": i64::MAX.to_string() });
        shop.call(0, request::UPDATE_CONSUMER_OFFSET, commit, "");
    }
    assert_eq!(
        shop.ok("POST /groups/billing/offsets/reset", json!({ "topic": "Orders", "to": "first" }))["repeated"],
        4
    );
}

#[test]
fn queries_work_without_a_majority_and_say_so() {
    let mut shop = Shop::start();
    let own = shop.get("/session")["node"].as_u64().unwrap();
    let others: Vec<_> = NODE_IDS.into_iter().filter(|id| *id != own).collect();
    let addresses = NODE_IDS.map(|id| shop.group.node(id).addr(PortKind::Admin).to_string()).join(",");
    let findings = |shop: &Shop| shop.get("/overview")["findings"].to_string();
    shop.group.kill_node(others[0]).unwrap();
    wait_until("the absent node", || {
        findings(&shop).contains(&format!("broker-a, broker-b: Node {} is down", others[0]))
    });
    wait_until("an action", || {
        api(shop.address, "PATCH /groups/billing", &json!({ "max_retries": 3 })).status == 200
    });

    shop.group.pause_node(others[1]).unwrap();
    wait_until("the lost majority", || findings(&shop).contains("broker-a, broker-b: There is no leader"));
    wait_until("the warning", || {
        shop.get("/topics/Orders/messages")["warnings"].to_string().matches("may be outdated").count() == 2
    });
    shop.folder.expect(&format!("message list Orders --addr {addresses}"), 0, "two coffees");
    shop.folder.expect(&format!("member list --addr {}", shop.address), 0, "leaderless");
    shop.folder.expect(&format!("topic create New --addr {addresses}"), 5, "broker-a: ");
    shop.group.resume_node(others[1]).unwrap();
}

#[test]
fn node_reaches_brokers_on_other_nodes_through_the_name_server() {
    let (folder, guard, ports) =
        (Folder::new(), ProcessGroupGuard::new().unwrap(), [(); 2].map(|()| PortBlock::reserve().unwrap()));
    let start = |name: &str, own: &PortBlock| {
        let flags = address_flags(own);
        let (peer, name_server) = (own.addr(PortKind::Raft), ports[0].addr(PortKind::NameServer));
        let group =
            format!("--broker-name {name} --peers 1={peer} --found --no-secret --namesrv {name_server}");
        folder.start(&format!("broker --id 1 --dir {name} --segment-size 1MiB {group} {flags}"), &guard)
    };
    let (near, far, address) =
        (start("near", &ports[0]), start("far", &ports[1]), ports[0].addr(PortKind::Admin));
    wait_until("both leaders", || {
        folder.run(&format!("cluster brokers --addr {address}")).1.matches("node 1").count() == 2
    });
    assert_eq!(
        api(address, "POST /topics", &json!({ "topic": "Far", "broker": "far" })).json()["brokers"],
        json!(["far"])
    );
    assert_eq!(
        api(address, "POST /topics/Far/messages", &json!({ "body": "hello" })).json()["broker"],
        "far"
    );
    wait_until("the message", || {
        api(address, "GET /topics/Far/messages", &Value::Null).json()["items"][0]["body"] == "hello"
    });

    let far_pid = rustix::process::Pid::from_child(&far);
    rustix::process::kill_process(far_pid, rustix::process::Signal::STOP).unwrap();
    let partial = api(address, "GET /topics?all=true", &Value::Null).json();
    rustix::process::kill_process(far_pid, rustix::process::Signal::CONT).unwrap();
    assert!(
        partial["warnings"][0].as_str().unwrap().starts_with("This result leaves out the broker group far"),
        "{partial}"
    );
    assert_eq!(partial["items"][0]["brokers"], json!(["near"]));
    [far, near].into_iter().for_each(stop);
}

#[test]
fn messages_in_flight_are_listed_released_and_acknowledged() {
    let mut shop = Shop::start();
    shop.pop_orders();
    let metrics = NODE_IDS
        .map(|id| http(shop.group.node(id).addr(PortKind::Admin), "GET /metrics", "", "").body)
        .concat();
    assert!(
        metrics
            .lines()
            .any(|line| line.starts_with("rocketmq_consumer_inflight_messages{") && line.ends_with(" 3"))
    );
    let first = shop.get("/groups/workers/in-flight?limit=2");
    let rest =
        shop.get(&format!("/groups/workers/in-flight?after={}", encoded(first["after"].as_str().unwrap())));
    assert_eq!(
        [column(&first["items"], "id"), column(&rest["items"], "id")],
        [json!(["A0", "A1"]), json!(["A2"])]
    );
    shop.ok("POST /groups/workers/in-flight/Orders/broker-a/0/0", json!({ "end": "acknowledge" }));
    shop.ok("POST /groups/workers/in-flight/Orders/broker-a/0/1", json!({ "end": "release" }));
    wait_until("the end of the lease", || {
        column(&shop.get("/groups/workers/in-flight")["items"], "id") == json!(["A2"])
    });
    let retries = || shop.get("/topics/%25RETRY%25workers_Orders/messages")["items"].clone();
    wait_until("the copy", || column(&retries(), "id") == json!(["A1"]));
    assert_eq!(retries()[0]["reconsume_times"], 0, "a release is no attempt");
}
