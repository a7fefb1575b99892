//! A user's limit of bytes holds for every request that stores or delivers messages.

use raftmq_grpc::{Method, pb};
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use serde_json::json;

use super::all_rows;
use super::client::{Attempt, Client, pull, send, send_back};
use super::scene::{A_GROUP, A_TOPIC, B_TOPIC, BROKER, Scene};
use crate::folder::wait_until;

const RULES: [&str; 2] = ["Topic:a*=All", "Group:shop-*=All"];
/// A large message takes minutes to pay off at this rate, and a request without one less than a second.
const BYTES_PER_SECOND: u64 = 100;
const LARGE_BYTES: usize = 20_000;

fn is_limited(user: &Client) -> bool {
    let answer = user.call(send(A_TOPIC, "", "x"));
    answer.code == response::SERVICE_NOT_AVAILABLE && answer.remark.unwrap().contains("[RATE_LIMIT]")
}

fn reply(properties: &str) -> Command {
    Command { code: request::SEND_REPLY_MESSAGE_V2, ..send("DefaultCluster_REPLY_TOPIC", properties, "x") }
}

#[test]
fn user_over_its_limit_stores_no_message_with_any_request() {
    let scene = Scene::start();
    let rows = all_rows(&scene, 1);
    let user = scene.add_user("a", &RULES, &[], 1);
    user.store(send(A_TOPIC, "", vec![0; LARGE_BYTES]));
    let counts = scene.message_counts();
    for row in rows {
        user.run(&row.attempts[0]);
        assert_eq!(scene.message_counts(), counts, "{}", row.name);
    }
    assert_eq!(scene.add_user("nobody", &[], &[], 0).call(reply("")).code, response::NO_PERMISSION);
}

#[test]
fn properties_and_copies_count_towards_the_limit() {
    let scene = Scene::start();
    let large = "x".repeat(LARGE_BYTES);
    let property = format!("large={large}");
    let stored = scene.root.store(send(A_TOPIC, "", large.clone()));
    scene.root.call_ok(send_back(A_GROUP, stored, -1));
    scene.wait_for_message(&format!("%DLQ%{A_GROUP}"));
    let message = pb::Message {
        topic: Some(pb::Resource::named(A_TOPIC)),
        user_properties: [("large".into(), large)].into(),
        system_properties: Some(pb::SystemProperties { message_id: "id".into(), ..Default::default() }),
        body: "x".into(),
    };
    let posted = json!({"body": "x", "properties": [property]});
    let positions = json!({"positions": [format!("{BROKER}/0/0")]});
    assert!(!is_limited(&scene.add_user("idle", &RULES, &[], BYTES_PER_SECOND)));
    for (name, attempt) in [
        ("send", Attempt::Broker(send(A_TOPIC, &property, "x"))),
        ("reply", Attempt::Broker(reply(&property))),
        ("send-back", Attempt::Broker(send_back(A_GROUP, stored, 18))),
        ("grpc", Attempt::grpc(Method::SendMessage, &pb::SendMessageRequest { messages: vec![message] })),
        ("http", Attempt::http("POST", &format!("/topics/{A_TOPIC}/messages"), &posted)),
        ("resend", Attempt::http("POST", &format!("/groups/{A_GROUP}/dead-letters/resend"), &positions)),
    ] {
        let user = scene.add_user(name, &RULES, &[], BYTES_PER_SECOND);
        user.run(&attempt);
        assert!(is_limited(&user), "{name}");
    }
}

#[test]
fn delivered_messages_count_although_their_connection_ends() {
    let scene = Scene::start();
    scene.root.store(send(A_TOPIC, "", vec![0; LARGE_BYTES]));
    scene.wait_for_message(A_TOPIC);
    let queue = pb::MessageQueue { topic: Some(pb::Resource::named(A_TOPIC)), ..Default::default() };
    let request = pb::PullMessageRequest {
        group: Some(pb::Resource::named(A_GROUP)),
        message_queue: Some(queue),
        batch_size: 1,
        ..Default::default()
    };
    for (name, attempt) in [
        ("remoting", Attempt::Broker(pull(A_GROUP, A_TOPIC, 0))),
        ("grpc", Attempt::grpc(Method::PullMessage, &request)),
    ] {
        assert!(scene.add_user(name, &RULES, &[], BYTES_PER_SECOND).run(&attempt).bytes.len() > LARGE_BYTES);
        // A resend of nothing costs no bytes, so it cannot reach the limit by itself.
        let probe = Attempt::http("POST", &format!("/groups/{A_GROUP}/dead-letters/resend"), &json!({}));
        let user = scene.connect(name);
        wait_until(name, || user.run(&probe).bytes.starts_with(b"HTTP/1.1 429"));
    }
}

#[test]
fn requests_that_run_together_pass_the_limit_once() {
    let scene = Scene::start();
    let stored = scene.root.store(send(A_TOPIC, "KEYS=k", vec![b'x'; LARGE_BYTES]));
    scene.root.call_ok(send_back(A_GROUP, stored, -1));
    scene.wait_for_message(&format!("%DLQ%{A_GROUP}"));
    let positions = json!({"positions": [format!("{BROKER}/0/0")]});
    for (name, attempt) in [
        ("resend", Attempt::http("POST", &format!("/groups/{A_GROUP}/dead-letters/resend"), &positions)),
        ("show", Attempt::http("GET", &format!("/topics/{A_TOPIC}/messages/{BROKER}/0/0"), &json!({}))),
    ] {
        scene.add_user(name, &RULES, &[], BYTES_PER_SECOND);
        let attempt = &attempt;
        let answers = std::thread::scope(|scope| {
            let users = [(); 4].map(|()| scene.connect(name));
            users.map(|user| scope.spawn(move || user.run(attempt))).map(|run| run.join().unwrap())
        });
        let served = answers.iter().filter(|answer| answer.bytes.starts_with(b"HTTP/1.1 200"));
        assert_eq!(served.count(), 1, "{name}");
    }
}

#[test]
fn search_neither_tells_of_nor_pays_for_a_forbidden_topic() {
    let scene = Scene::start();
    let user = scene.add_user("a", &RULES, &[], 0);
    user.store(send(A_TOPIC, "KEYS=k", "mine"));
    scene.wait_for_message(A_TOPIC);
    let mut undecodable = send(B_TOPIC, "KEYS=k", "not compressed");
    undecodable.ext.set("f", "1");
    scene.root.store(undecodable);
    scene.wait_for_message(B_TOPIC);
    assert_eq!(user.get("/api/v1/messages?key=k")["items"].as_array().unwrap().len(), 1);
    let named = Attempt::http("GET", &format!("/messages?key=k&topic={B_TOPIC}"), &json!({}));
    assert!(user.run(&named).bytes.starts_with(b"HTTP/1.1 403"));
}
