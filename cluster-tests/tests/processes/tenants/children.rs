//! The part of the scene with B's lite topic, light queue and topic with priorities.

use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Ext};
use serde_json::{Value, json};

use super::client::{Attempt, Client, command, send};
use super::scene::{A_CLIENT, B_CLIENT, B_KEY, MARKER, Scene};

pub(super) const B_PARENT: &str = "b-sessions";
const B_PRIORITY_TOPIC: &str = "b-urgent";
pub(super) const B_LIGHT_QUEUE: &str = "%LMQ%b-inbox";
pub(super) const B_FURTHER_TOPICS: [&str; 3] = [B_PARENT, B_PRIORITY_TOPIC, B_LIGHT_QUEUE];
pub(super) const B_LITE_TOPIC: &str = "child";
pub(super) const B_LITE_GROUP: &str = "shop-lite";
/// This group of A is bound to B's parent, and has a subscription as if A had once had the right to it.
pub(super) const A_LITE_GROUP: &str = "shop-bound";

pub(super) fn store(root: &Client) {
    for (topic, kind, properties) in [
        (B_PARENT, "LITE", format!("__LITE_TOPIC={B_LITE_TOPIC}")),
        (B_PRIORITY_TOPIC, "PRIORITY", format!("_SYS_MSG_PRIORITY_=0 INNER_MULTI_DISPATCH={B_LIGHT_QUEUE}")),
    ] {
        let fields = format!(
            "topic={topic} defaultTopic=TBW102 readQueueNums=2 writeQueueNums=2 perm=6 order=false \
             topicFilterType=SINGLE_TAG attributes=+message.type={kind}"
        );
        root.call_ok(command(request::UPDATE_AND_CREATE_TOPIC, &fields));
        root.store(send(topic, &format!("KEYS={B_KEY} {properties}"), MARKER));
    }
    for group in [A_LITE_GROUP, B_LITE_GROUP] {
        let body = json!({"groupName": group, "attributes": {"+lite.bind.topic": B_PARENT}});
        root.call_ok(with_body(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &body));
    }
}

pub(super) fn renew_subscriptions(root: &Client) {
    let entries = [(A_LITE_GROUP, A_CLIENT), (B_LITE_GROUP, B_CLIENT)].map(|(group, client)| {
        json!({
            "action": "PARTIAL_ADD", "clientId": client, "group": group, "topic": B_PARENT,
            "liteTopicSet": [B_LITE_TOPIC],
        })
    });
    root.call_ok(with_body(request::LITE_SUBSCRIPTION_CTL, &json!({"subscriptionSet": entries})));
}

/// Returns the ends of the queues, the subscribers of the lite topic, and B's progress in it.
pub(super) fn state(root: &Client) -> Value {
    let ends = B_FURTHER_TOPICS.map(|topic| {
        let answer = root.call_ok(command(request::GET_MAX_OFFSET, &format!("topic={topic} queueId=0")));
        answer.ext.get_i64("offset").unwrap()
    });
    let fields = format!("parentTopic={B_PARENT} liteTopic={B_LITE_TOPIC} group={B_LITE_GROUP}");
    let reports = [request::GET_LITE_TOPIC_INFO, request::GET_LITE_GROUP_INFO]
        .map(|code| String::from_utf8_lossy(&root.call_ok(command(code, &fields)).body).into_owned());
    json!([ends, reports])
}

fn with_body(code: i32, body: &Value) -> Command {
    Command::request(code, Ext::new()).with_body(body.to_string())
}

#[test]
fn binding_a_group_and_filling_a_light_queue_need_rights() {
    let scene = Scene::start();
    store(&scene.root);
    let right = format!("Topic:{B_PARENT}=Sub");
    for (user, right, code, status) in [
        ("stranger", "Topic:a*=All", response::NO_PERMISSION, "HTTP/1.1 403"),
        ("reader", right.as_str(), response::SUCCESS, "HTTP/1.1 200"),
    ] {
        let client = scene.add_user(user, &["Group:*=All", right], &[], 0);
        let put = |body: Value| with_body(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &body);
        client.call_ok(put(json!({"groupName": user})));
        let attributes = [format!("lite.bind.topic={B_PARENT}")];
        for attempt in [
            Attempt::http("POST", "/groups", &json!({"group": "new", "attributes": attributes})),
            Attempt::http("PATCH", &format!("/groups/{user}"), &json!({"attributes": attributes})),
        ] {
            let answer = client.run(&attempt).bytes;
            assert!(answer.starts_with(status.as_bytes()), "{}", String::from_utf8_lossy(&answer));
        }
        let bind = put(json!({"groupName": user, "attributes": {"+lite.bind.topic": B_PARENT}}));
        assert_eq!(client.call(bind).code, code, "{user}");
    }
    let device = scene.add_user("device", &["Topic:*=All"], &["Topic:%LMQ%a@b:%+%#=Pub"], 0);
    for (queue, code) in [("%LMQ%a@b:%+%#", response::NO_PERMISSION), ("%LMQ%a", response::SUCCESS)] {
        let properties = format!("__LITE_TOPIC=a INNER_MULTI_DISPATCH={queue}");
        assert_eq!(device.call(send(B_PARENT, &properties, "on")).code, code, "{queue}");
    }
}
