//! Tests of the released paths, with a real node.

use serde_json::{Value, json};

use super::*;
use crate::http_client::request::{ask, send_request};

struct TestNode {
    node: Node,
    addr: String,
    _dir: tempfile::TempDir,
}

impl TestNode {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let free = [(); 4].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let [clients, members, addr, names] = free.map(|listener| listener.local_addr().unwrap().to_string());
        let line = format!(
            "raftmq broker --found --dir {} --id 1 --peers 1={members} --raft {members} --listen {clients} \
             --admin {addr} --namesrv {names} --namesrv-listen {names} --segment-size 1MiB",
            dir.path().display()
        );
        let args = <crate::Cli as clap::Parser>::parse_from(line.split_whitespace()).into_broker().unwrap();
        let own =
            Self { node: Box::pin(Node::start(&args, World::system())).await.unwrap(), addr, _dir: dir };
        for _ in 0..3000 {
            if own.get("/delay").await.1["levels"][0].is_object()
                && own.get("/cluster").await.1["feature_level"] == raftmq_broker::state::FEATURE_LEVEL
            {
                return own;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the node does not serve")
    }

    async fn send(&self, method: &str, path: &str, body: &str) -> (u16, Value) {
        let network = World::system().network;
        let (status, body) = send_request(&*network, method, &self.addr, path, body).await.unwrap();
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }

    async fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "").await
    }

    async fn create(&self, path: &str, body: Value) {
        let (status, answer) = self.send("POST", &format!("/api/v1{path}"), &body.to_string()).await;
        assert_eq!(status, 200, "{answer}");
    }
}

#[tokio::test]
async fn queries_answer_as_documented() {
    let mut admin = TestNode::start().await;
    for number in 10..22 {
        let queues = if number == 21 { 2 } else { 999 };
        admin.create("/topics", json!({ "topic": format!("T{number}"), "queues": queues })).await;
    }
    let first = admin.get("/topics").await.1;
    assert_eq!((first["items"].as_array().unwrap().len(), &first["after"]), (10, &json!("T19")));
    let queues = [0, 1].map(|id| json!({ "queue_id": id, "min_offset": 0, "max_offset": 0 }));
    let last = json!({
        "name": "T21", "read_queues": 2, "write_queues": 2, "perm": 6, "order": false, "queues": queues,
    });
    assert_eq!(admin.get("/topics?after=T20").await, (200, json!({ "items": [last] })));
    assert!(!admin.get("/topics?system=true").await.1.to_string().contains("T21"));

    admin.create("/groups", json!({ "group": "z%b" })).await;
    admin.create("/groups/z%25b/offsets/reset", json!({ "topic": "T21", "to": "first" })).await;
    let offsets = [0, 1].map(|id| json!({ "topic": "T21", "queue_id": id, "committed": 0 }));
    let group = json!({ "name": "z%b", "consume_enable": true, "retry_max_times": 16, "offsets": offsets });
    assert_eq!(admin.get("/groups?after=z").await, (200, json!({ "items": [group] })));
    assert_eq!(admin.get("/groups/z%25b").await.1["name"], "z%b");
    let delay = admin.get("/delay").await.1;
    assert_eq!(delay["levels"][0], json!({ "level": 1, "stored": 0, "delivered": 0 }));
    assert!(["stored", "scanned", "due_ms"].iter().all(|field| delay["timer"][field].is_number()));
    assert_eq!(admin.get("/members").await.1["items"][0]["role"], "leader");
    assert_eq!(admin.get("/retention").await.1["begins_at"], 0);
    assert_eq!(admin.get("/stats").await.1["totals"]["put_messages"], 0);
    assert_eq!(admin.get("/transactions?group=P&after=3").await.1["items"], json!([]));

    for item in admin.get("/").await.1["items"].as_array().unwrap() {
        let path = item["path"].as_str().unwrap().replace("NAME", "z%25b").replace("BROKER", "broker-a");
        let status = match &*path {
            "/upgrade" => 405,
            "/login" | "/audit" => 404,
            _ => 200,
        };
        assert_eq!(admin.get(&path).await.0, status, "{path}");
    }
    for (path, code, why) in [
        ("/nothing", 404, "/nothing"),
        ("/groups/nobody", 404, "nobody"),
        ("/transactions?after=x", 400, "after"),
        ("/groups/", 404, "/groups/"),
        ("/topics?sytem=true", 400, "sytem"),
        ("/topics?system=maybe", 400, "system"),
        ("/groups?system=true", 400, "system"),
        ("/groups/%FF", 400, "UTF-8"),
    ] {
        let (status, body) = admin.get(path).await;
        assert_eq!(status, code, "{path}: {body}");
        assert!(body["reason"].as_str().is_some_and(|reason| reason.contains(why)), "{path}: {body}");
    }
    admin.node.stop().await;
}

#[tokio::test]
async fn changes_are_checked_and_need_a_running_member() {
    let mut admin = TestNode::start().await;
    for (path, body, status) in [
        ("/members/4", r#"{"seat": "voter"}"#, 200),
        ("/members/4", r#"{"seat": "learner", "force": true}"#, 200),
        ("/members/1", r#"{"seat": "nothing"}"#, 409),
        ("/members/4", r#"{"seat": "voter", "replaces": 1}"#, 200),
        ("/members/4", r#"{"seat": "king"}"#, 400),
        ("/members/x", r#"{"seat": "voter"}"#, 400),
        ("/brokers/broker-a/leader", r#"{"node": 1}"#, 200),
        ("/leader", r#"{"node": 9}"#, 409),
        ("/leader", "{}", 400),
        ("/upgrade", r#"{"finish": false}"#, 400),
        ("/settings", r#"{"name": "fileReservedTime", "value": "7d"}"#, 200),
        ("/settings", r#"{"name": "fileReservedTime", "value": "soon"}"#, 400),
        ("/transactions/7", r#"{"end": "rollback"}"#, 404),
        ("/transactions/7", r#"{"end": "perhaps"}"#, 400),
        ("/transactions/7", "", 400),
        ("/transactions/x", r#"{"end": "commit"}"#, 400),
        ("/users/ann", r#"{"broker": "broker-b"}"#, 400),
    ] {
        let (actual, answer) = admin.send("POST", path, body).await;
        assert_eq!(actual, status, "{path} {body}: {answer}");
        let stream = World::system().network.connect(&admin.addr).await.unwrap();
        let of_page = axum::http::Request::post(path).header("origin", "http://page").body("".into());
        assert_eq!(ask(stream, of_page.unwrap()).await.unwrap().0, 403, "{path}");
    }
    assert_eq!(admin.get("/cluster").await.1["seats"], json!({ "1": { "until": 4 }, "4": "voter" }));
    admin.node.members.first().stop().await;
    for path in ["members", "topics", "groups", "groups/g", "delay", "transactions", "retention", "stats"] {
        let (status, body) = admin.get(&format!("/brokers/broker-a/{path}")).await;
        assert_eq!((status, &body["status"]), (503, &json!("not served")), "{path}");
    }
    assert_eq!(admin.send("POST", "/leader", r#"{"node": 1}"#).await.0, 503);
    admin.node.admin.shutdown().await;
}
