//! A tenant can neither take another tenant's messages with a lane, nor slow its consumers down or make it lose messages.

use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext};
use serde_json::{Value, json};

use super::client::{Attempt, Client, command, pull, send};
use super::scene::{A_GROUP, B_CLIENT, B_PULL_GROUP, B_TOPIC, MARKER, Scene, has_marker};
use crate::folder::wait_until;

const B_LANE: &str = "shop-canary";
/// B's consumer group has offsets in this topic, but no longer subscribes to it.
const B_DROPPED_TOPIC: &str = "b-dropped";
const A_LANE: &str = "shop-a-lane";

/// Returns true if a request succeeds, and false if it is denied. Any other answer would prove nothing.
#[track_caller]
fn is_permitted(client: &Client, attempt: &Attempt) -> bool {
    if let Attempt::Broker(request) = attempt {
        let answer = client.call(request.clone());
        let is_decided = [response::SUCCESS, response::NO_PERMISSION].contains(&answer.code);
        assert!(is_decided, "{attempt}: {:?}", answer.remark);
        return answer.code == response::SUCCESS;
    }
    let answer = String::from_utf8(client.run(attempt).bytes).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") || answer.starts_with("HTTP/1.1 403"), "{attempt}: {answer}");
    answer.starts_with("HTTP/1.1 200")
}

fn change(group: &str, fields: &Value) -> Attempt {
    Attempt::http("PATCH", &format!("/groups/{group}"), fields)
}

fn create(group: &str, mut fields: Value) -> Attempt {
    fields["group"] = json!(group);
    Attempt::http("POST", "/groups", &fields)
}

fn delete(path: &str) -> Attempt {
    Attempt::Http { method: "DELETE".into(), target: format!("/api/v1{path}"), body: String::new() }
}

/// Returns the requests 200 and 225 that set attributes. The list begins with a consumer group of A.
fn by_remoting(group: &str, attributes: &Value) -> [Attempt; 2] {
    let config = json!({"groupName": group, "attributes": attributes});
    let list = json!({"groupConfigList": [{"groupName": A_GROUP}, config]});
    [
        (request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, config),
        (request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST, list),
    ]
    .map(|(code, body)| Attempt::Broker(Command::request(code, Ext::new()).with_body(body.to_string())))
}

/// Returns all ways to create a lane of B's consumer group, and to change and end the lane that B has.
fn attempts_on_lanes() -> Vec<Attempt> {
    let attributes = [format!("lane.base={B_PULL_GROUP}"), "lane.rule=100%".to_owned()];
    let signed = json!({"+lane.base": B_PULL_GROUP, "+lane.rule": "100%"});
    let [by_200, _] = by_remoting("shop-by-200", &signed);
    let [_, by_225] = by_remoting("shop-by-225", &signed);
    let mut attempts = vec![
        create("shop-by-fields", json!({"lane_of": B_PULL_GROUP, "lane_rule": "100%"})),
        create("shop-by-attributes", json!({"attributes": attributes})),
        by_200,
        by_225,
        change(B_LANE, &json!({"lane_rule": "90%"})),
        change(B_LANE, &json!({"attributes": ["lane.rule=80%"]})),
        change(B_LANE, &json!({"lane_idle_time": "1h"})),
        change(B_LANE, &json!({"lane_idle_time": "0s"})),
        // A lane that gets no messages holds back those that it has taken from its base group.
        change(B_LANE, &json!({"paused": true})),
    ];
    for attributes in [json!({"+lane.rule": "70%"}), json!({"+lane.idle.ms": "3600000"})] {
        attempts.extend(by_remoting(B_LANE, &attributes));
    }
    attempts.push(change(B_LANE, &json!({"end_lane": true})));
    attempts.push(change(B_LANE, &json!({"attributes": ["lane.ended=true"]})));
    attempts.extend(by_remoting(B_LANE, &json!({"+lane.ended": "true"})));
    attempts
}

/// Returns all ways to slow B's consumers down.
fn attempts_on_consumers() -> Vec<Attempt> {
    let fields = [
        json!({"paused": true}),
        json!({"rate_limit": 1}),
        json!({"drain": [B_CLIENT]}),
        json!({"undrain": [B_CLIENT]}),
        json!({"attributes": ["consume.paused=true"]}),
    ];
    let attributes = [
        json!({"+consume.paused": "true"}),
        json!({"+consume.rate.limit": "1"}),
        json!({"+consume.draining": B_CLIENT}),
    ];
    let by_api = fields.iter().map(|fields| change(B_PULL_GROUP, fields));
    by_api.chain(attributes.iter().flat_map(|attributes| by_remoting(B_PULL_GROUP, attributes))).collect()
}

/// Returns all ways to make B give up messages.
fn attempts_on_messages() -> Vec<Attempt> {
    vec![
        delete(&format!("/groups/{B_PULL_GROUP}/deferred-messages?topic={B_TOPIC}")),
        delete(&format!("/groups/{B_PULL_GROUP}/deferred-messages")),
        delete(&format!("/groups/{B_PULL_GROUP}/stopped-consumers")),
        delete(&format!("/groups/{B_PULL_GROUP}/topics/{B_DROPPED_TOPIC}/offsets")),
    ]
}

fn join(client: &Client, client_id: &str, filter: &str) {
    let subscription =
        |topic: &str, filter: &str| json!({"topic": topic, "subString": filter, "subVersion": 1});
    let subscriptions = [subscription(B_TOPIC, filter), subscription(&format!("%RETRY%{B_PULL_GROUP}"), "*")];
    let consumer = json!({"groupName": B_PULL_GROUP, "subscriptionDataSet": subscriptions});
    let body = json!({"clientID": client_id, "consumerDataSet": [consumer]});
    client.call_ok(Command::request(request::HEART_BEAT, Ext::new()).with_body(body.to_string()));
}

/// Gives B a deferred message, a message in a dropped topic, and a lane without messages.
fn store_data_of_b(scene: &Scene) {
    let root = &scene.root;
    root.store(send(B_TOPIC, "TAGS=refund", MARKER));
    root.store(send(B_DROPPED_TOPIC, "", MARKER));
    let new = scene.add_user("b", &["Topic:b*=All", &format!("Group:{B_PULL_GROUP}=All")], &[], 0);
    join(root, B_CLIENT, "paid");
    join(&new, "b-new-client", "paid || refund");
    let mut old_pull = pull(B_PULL_GROUP, B_TOPIC, 0);
    old_pull.ext.set("subscription", "paid");
    assert!(!has_marker(&root.call(old_pull).body));
    for (topic, offset) in [(B_TOPIC, 1), (B_DROPPED_TOPIC, 0)] {
        let commit = format!("consumerGroup={B_PULL_GROUP} topic={topic} queueId=0 commitOffset={offset}");
        root.call_ok(command(request::UPDATE_CONSUMER_OFFSET, &commit));
    }
    assert!(is_permitted(root, &create(B_LANE, json!({"lane_of": B_PULL_GROUP, "lane_rule": "0%"}))));
    wait_until("the lag in both topics", || state_of(root, B_PULL_GROUP)["lag"] == 2);
    assert_eq!(state_of(root, B_PULL_GROUP)["deferred"], 1);
}

/// Returns what the attempts would change in a consumer group.
fn state_of(root: &Client, group: &str) -> Value {
    let shown = root.get(&format!("/api/v1/groups/{group}"));
    let config = root.call_ok(command(request::GET_SUBSCRIPTIONGROUP_CONFIG, &format!("group={group}"))).body;
    json!({
        "config": String::from_utf8_lossy(&config),
        "lanes": shown["lanes"],
        "deferred": shown["deferred"],
        "lag": if group == B_LANE { &Value::Null } else { &shown["lag"] },
    })
}

#[test]
fn only_the_right_to_update_a_group_changes_its_lanes_its_pace_and_its_deferred_messages() {
    let scene = Scene::start();
    let root = &scene.root;
    store_data_of_b(&scene);
    let state = || [B_PULL_GROUP, B_LANE].map(|group| state_of(root, group));
    let before = state();

    // This tenant has all rights on B's lane and on B's topics.
    let all = ["Topic:*=All", "Group:shop-*=All"];
    let stranger = scene.add_user("a", &all, &[&format!("Group:{B_PULL_GROUP}=All")], 0);
    for attempt in [attempts_on_lanes(), attempts_on_consumers(), attempts_on_messages()].concat() {
        assert!(!is_permitted(&stranger, &attempt), "{attempt}");
    }
    let reader = scene.add_user("reader", &all, &[&format!("Group:{B_PULL_GROUP}=Update")], 0);
    for attempt in [attempts_on_lanes(), attempts_on_messages()].concat() {
        assert!(!is_permitted(&reader, &attempt), "{attempt}");
    }

    // The tenant's own lane cannot be moved to B, and the rights on B's lane give nothing of its base group.
    assert!(is_permitted(&stranger, &create(A_GROUP, json!({}))));
    assert!(is_permitted(&stranger, &create(A_LANE, json!({"lane_of": A_GROUP, "lane_rule": "100%"}))));
    for attempt in by_remoting(A_LANE, &json!({"+lane.base": B_PULL_GROUP})) {
        assert!(!is_permitted(&stranger, &attempt), "{attempt}");
    }
    let of_lane = stranger.call(pull(B_LANE, B_TOPIC, 0));
    assert!(of_lane.code != response::NO_PERMISSION && !has_marker(&of_lane.body), "{of_lane:?}");
    assert!(!is_permitted(&stranger, &Attempt::Broker(pull(B_PULL_GROUP, B_TOPIC, 0))));
    assert_eq!(state(), before);

    // The same requests succeed for a user with that right. Like a reset, they need it on their topic too.
    let updater =
        scene.add_user("updater", &["Topic:b*=Update", &format!("Group:{B_PULL_GROUP}=Update")], &[], 0);
    for attempt in attempts_on_messages() {
        assert!(is_permitted(&updater, &attempt), "{attempt}");
    }
    assert_eq!(state_of(root, B_PULL_GROUP)["lag"], 0);
    let owner = scene.add_user("owner", &all, &[], 0);
    for attempt in [attempts_on_lanes(), attempts_on_consumers()].concat() {
        assert!(is_permitted(&owner, &attempt), "{attempt}");
    }
}
