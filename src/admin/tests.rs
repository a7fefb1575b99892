//! Tests of the admin API with fake members.

use std::io::{Read, Write};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_broker::Error;
use raftmq_broker::state::{OffsetCommit, SubscriptionGroup, TimerProgress, Topic};
use raftmq_raft::{DiskStatus, MemberStatus, Role};
use serde_json::Value;
use tokio::io::AsyncWriteExt;

use super::*;
use raftmq_world::World;

/// A fake member. The test controls its status and its number of topics; all other answers are fixed.
struct FakeSource {
    status: Arc<Mutex<GroupStatus>>,
    topics: usize,
}

impl StatusSource for FakeSource {
    fn status(&self) -> GroupStatus {
        self.status.lock().clone()
    }

    fn topics(&self, after: &str, system: bool) -> Page<TopicView> {
        let topics: Vec<_> = (0..self.topics).map(|n| Topic::new(format!("T{n:04}"), 99, 6)).collect();
        let ends = |_: &str, queue_id| (u64::from(queue_id), 100);
        let listed = topics.iter().filter(|topic| topic.name.as_str() > after && !system);
        Page::fill_page(listed, |topic| TopicView::new(topic, &ends))
    }

    fn retention(&self) -> serde_json::Value {
        json!({ "begins_at": 0 })
    }

    fn groups(&self, _: &str) -> Page<GroupView> {
        let commit = |queue_id| OffsetCommit { group: "g".into(), topic: "T".into(), queue_id, offset: 7 };
        let group = SubscriptionGroup::new("g");
        Page::fill_page([group].iter(), |group| GroupView::new(group, vec![commit(1), commit(0)]))
    }

    fn group(&self, name: &str) -> Option<Value> {
        (name == "a%b c").then(|| json!({ "name": name }))
    }

    fn delay(&self) -> DelayView {
        let timer = TimerProgress { scanned: 4, due_ms: 77, offset: 3 };
        DelayView::new(vec![LevelView::new(1, 2, 5)], timer, 6)
    }

    fn transactions(&self, group: Option<&str>, after: Option<u64>) -> Value {
        json!({ "group": group, "after": after })
    }

    fn end_transaction(&self, queue_offset: u64, is_commit: bool) -> EndTransactionFuture<'_> {
        let result =
            if queue_offset == 7 && is_commit { Ok(()) } else { Err(Error::EndTransactionRejected("none")) };
        Box::pin(std::future::ready(result))
    }

    fn stats(&self) -> Value {
        json!({ "put": 1 })
    }

    fn set_roles(&self, roles: Vec<(u64, DesiredRole)>, is_forced: bool) -> MembershipFuture<'_> {
        let loses_quorum = roles.contains(&(2, DesiredRole::Removed)) && !is_forced;
        let done = if loses_quorum { Err(ProposeError::Refused("no quorum".into())) } else { Ok(()) };
        Box::pin(std::future::ready(done))
    }

    fn transfer_leadership(&self, node: u64) -> MembershipFuture<'_> {
        let done = if node == 2 { Ok(()) } else { Err(ProposeError::NotLeader { leader: None }) };
        Box::pin(std::future::ready(done))
    }
}

/// Returns the status of a healthy leader with one follower.
fn status() -> GroupStatus {
    let member = |id, role, matched_index: Option<u64>| MemberStatus {
        id,
        raft_id: format!("{id:016x}"),
        raft: format!("127.0.0.1:{}", 10_912 + 100 * (id - 1)),
        client: Some("127.0.0.1:10911".into()),
        admin: None,
        max_feature_level: Some(1),
        voter: true,
        role,
        online: matched_index.map(|_| true),
        clock_ahead_ms: matched_index.map(|_| 0),
        write_ms: matched_index.map(|_| 2),
        matched_index,
        lag: matched_index.map(|index| 9 - index),
    };
    GroupStatus {
        node_id: 1,
        group_id: Some("00ff".into()),
        role: Role::Leader,
        term: 3,
        leader_id: Some(1),
        last_index: Some(9),
        commit_index: Some(8),
        applied_index: Some(7),
        min_physical_offset: 0,
        max_physical_offset: 400,
        flushed_physical_offset: 300,
        dispatched_physical_offset: 200,
        feature_level: 1,
        ready: true,
        stopped: None,
        pending_reason: None,
        corrupt_frames: Vec::new(),
        repaired_frames: 2,
        members: vec![member(1, Role::Leader, Some(9)), member(2, Role::Follower, None)],
        segment_bytes: 1 << 30,
        desired_roles: Default::default(),
        disk: Some(DiskStatus {
            total_bytes: 900,
            free_bytes: 500,
            reserve_bytes: 50,
            log_bytes: 400,
            full: None,
        }),
    }
}

struct TestServer {
    addr: String,
    /// The state of the first group.
    status: Arc<Mutex<GroupStatus>>,
    /// The reason why the last group's member does not run, or `None` while it runs.
    down_reason: Arc<Mutex<Option<String>>>,
    _admin: AdminServer,
}

impl TestServer {
    async fn start() -> Self {
        Self::start_with(&["broker-a"]).await
    }

    /// Starts a server with one fake member for each broker name.
    async fn start_with(names: &[&str]) -> Self {
        let (status, down) = (Arc::new(Mutex::new(status())), Arc::<Mutex<Option<String>>>::default());
        let shared = |name: &str| {
            let is_first = name == names[0];
            let status = if is_first { status.clone() } else { Arc::new(Mutex::new(self::status())) };
            let (fake, down) = (Arc::new(FakeSource { status, topics: 250 }), down.clone());
            let is_last = Some(&name) == names.last();
            let source = move || match down.lock().clone().filter(|_| is_last) {
                None => Ok(fake.clone() as Arc<dyn StatusSource>),
                Some(reason) => Err(Box::new(view::stopped_status(1, 1 << 30, reason))),
            };
            SharedState {
                cluster: "C".into(),
                broker_name: name.into(),
                name_servers: vec!["127.0.0.1:9876".into()],
                source: Box::new(source),
                threads: World::system().threads,
            }
        };
        let bound = bind("127.0.0.1:0".parse().unwrap(), World::system()).unwrap();
        let addr = bound.local_addr().to_string();
        let admin = bound.serve_sources(
            names.iter().copied().map(shared).collect(),
            Router::new(),
            Protection { host_names: ["mq.example.com".to_owned()].into(), ..Protection::default() },
        );
        Self { addr, status, down_reason: down, _admin: admin }
    }

    /// Sends a GET request, and returns the HTTP status code and the JSON body.
    async fn get(&self, path: &str) -> (u16, Value) {
        self.ask("GET", path).await
    }

    /// Sends a request without a body.
    async fn ask(&self, method: &'static str, path: &str) -> (u16, Value) {
        self.post(method, path, "").await
    }

    /// Sends a request with any method and the body `json`. Returns the status code and the parsed answer.
    async fn post(&self, method: &'static str, path: &str, json: &str) -> (u16, Value) {
        let network = World::system().network;
        let (status, body) = client::send_request(&*network, method, &self.addr, path, json).await.unwrap();
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }
}

#[tokio::test]
async fn cluster_response_matches_documentation() {
    let admin = TestServer::start().await;
    let (status, cluster) = admin.get("/cluster").await;
    let expected = json!({
        "cluster": "C", "broker_name": "broker-a", "group_id": "00ff", "node_id": 1, "role": "leader", "leader_id": 1, "term": 3,
        "last_index": 9, "commit_index": 8, "applied_index": 7, "ready": true,
        "min_physical_offset": 0, "max_physical_offset": 400,
        "flushed_physical_offset": 300, "dispatched_physical_offset": 200, "feature_level": 1, "mended": 2,
        "segment_bytes": 1 << 30, "name_servers": ["127.0.0.1:9876"],
        "disk": {"total_bytes": 900, "free_bytes": 500, "reserve_bytes": 50, "log_bytes": 400, "full": null},
        "members": [
            {"id": 1, "directory": "0000000000000001", "raft": "127.0.0.1:10912", "listen": "127.0.0.1:10911", "admin": null,
             "role": "leader", "voter": true, "highest_feature_level": 1, "online": true, "clock_ahead_ms": 0, "write_ms": 2, "matched_index": 9, "lag": 0},
            {"id": 2, "directory": "0000000000000002", "raft": "127.0.0.1:11012", "listen": "127.0.0.1:10911", "admin": null,
             "role": "follower", "voter": true, "highest_feature_level": 1, "online": null, "clock_ahead_ms": null, "write_ms": null, "matched_index": null, "lag": null},
        ],
    });
    assert_eq!((status, &cluster), (200, &expected));
    assert_eq!(admin.get("/members").await, (200, json!({ "items": expected["members"] })));
    assert_eq!(admin.get("/stats").await, (200, json!({ "put": 1 })));
    assert_eq!(admin.get("/retention").await, (200, json!({ "begins_at": 0 })));
}

#[tokio::test]
async fn health_and_readiness_give_reason() {
    let admin = TestServer::start().await;
    assert_eq!(admin.get("/health").await, (200, json!({ "status": "ok" })));
    assert_eq!(admin.get("/health/ready").await.0, 200);
    let change = |change: fn(&mut GroupStatus)| change(&mut admin.status.lock());
    change(|status| status.ready = false);
    let (code, body) = admin.get("/health/ready").await;
    assert!(code == 503 && body["reason"].as_str().unwrap().contains("has not applied"), "{body}");
    change(|status| (status.role, status.leader_id) = (Role::Candidate, None));
    let (code, body) = admin.get("/health/ready").await;
    assert!(code == 503 && body["reason"].as_str().unwrap().contains("no leader"), "{body}");
    assert_eq!(admin.get("/cluster").await.1["leader_id"], Value::Null);
    assert_eq!(admin.get("/health").await.0, 200, "a node is healthy during an election");
    change(|status| status.stopped = Some("disk full".into()));
    for path in ["/health", "/health/ready"] {
        let (code, body) = admin.get(path).await;
        assert!(code == 503 && body["reason"].as_str().unwrap().contains("disk full"), "{body}");
    }
}

#[tokio::test]
async fn member_with_full_disk_is_healthy_but_not_ready() {
    let admin = TestServer::start().await;
    let set_full = |full: Option<&str>| {
        admin.status.lock().disk.as_mut().unwrap().full = full.map(str::to_owned);
    };
    set_full(Some("7 bytes are free"));
    let (code, body) = admin.get("/health/ready").await;
    assert!(code == 503 && body["reason"].as_str().unwrap().contains("7 bytes are free"), "{body}");
    let (_, cluster) = admin.get("/cluster").await;
    assert_eq!((&cluster["ready"], &cluster["disk"]["full"]), (&json!(false), &json!("7 bytes are free")));
    assert_eq!(admin.get("/brokers").await.1["items"][0]["ready"], false);
    assert_eq!(admin.get("/health").await.0, 200, "messages that are stored are still served");
    set_full(None);
    assert_eq!(admin.get("/health/ready").await.0, 200);
}

#[tokio::test]
async fn brokers_response_lists_every_group() {
    let admin = TestServer::start_with(&["broker-a", "b {c}"]).await;
    let leads =
        |name| json!({"broker_name": name, "role": "leader", "leader_id": 1, "term": 3, "ready": true});
    assert_eq!(admin.get("/brokers").await, (200, json!({ "items": [leads("broker-a"), leads("b {c}")] })));
    for (path, name) in [("/cluster", "broker-a"), ("/brokers/b%20%7Bc%7D/cluster", "b {c}")] {
        assert_eq!(admin.get(path).await.1["broker_name"], name);
    }
    admin.status.lock().ready = false;
    let (code, body) = admin.get("/health/ready").await;
    assert!(code == 503 && body["reason"].as_str().unwrap().starts_with("broker-a: "), "{body}");
    assert_eq!(admin.get("/brokers/broker-a/health/ready").await.0, 503);
    assert_eq!(admin.get("/brokers/b%20%7Bc%7D/health/ready").await.0, 200);
    assert_eq!(admin.get("/brokers/c/cluster").await.0, 404);
}

#[tokio::test]
async fn unserved_group_is_listed_with_its_reason() {
    let admin = TestServer::start_with(&["broker-a", "broker-b"]).await;
    *admin.down_reason.lock() = Some("votes are lost".into());
    let (_, list) = admin.get("/brokers").await;
    assert_eq!((&list["items"][0]["ready"], &list["items"][0]["stopped"]), (&json!(true), &Value::Null));
    assert_eq!(list["items"][1]["stopped"], "votes are lost");
    let (code, cluster) = admin.get("/brokers/broker-b/cluster").await;
    assert_eq!(
        (code, &cluster["role"], &cluster["stopped"]),
        (200, &json!("stopped"), &json!("votes are lost"))
    );
    let not_served = json!({ "broker-b": "votes are lost" });
    assert_eq!(admin.get("/health").await, (200, json!({ "status": "ok", "not_served": not_served })));
    assert_eq!(admin.get("/brokers/broker-a/health").await.0, 200);
    assert_eq!(admin.get("/brokers/broker-b/health").await.0, 503);
    let (code, ready) = admin.get("/health/ready").await;
    assert_eq!((code, &ready["not_served"]["broker-b"]), (503, &json!("stopped: votes are lost")));
    assert_eq!(ready["reason"], "broker-b: stopped: votes are lost");
    for path in ["members", "topics", "groups", "groups/g", "delay", "transactions", "retention", "stats"] {
        let (code, body) = admin.get(&format!("/brokers/broker-b/{path}")).await;
        assert!(code == 503 && body["reason"].as_str().unwrap().contains("votes are lost"), "{path}: {body}");
        assert_ne!(admin.get(&format!("/{path}")).await.0, 503, "{path}");
    }
    let (code, _) = admin.post("POST", "/brokers/broker-b/leader", r#"{"node": 2}"#).await;
    assert_eq!(code, 503);
    // If no group runs, the node is unhealthy.
    admin.status.lock().stopped = Some("disk full".into());
    let (code, body) = admin.get("/health").await;
    assert_eq!((code, &body["reason"]), (503, &json!("broker-a: disk full; broker-b: votes are lost")));
}

#[tokio::test]
async fn long_lists_are_paginated() {
    let admin = TestServer::start().await;
    let (mut path, mut names) = ("/topics".to_owned(), Vec::new());
    let mut pages = 0;
    loop {
        let (_, page) = admin.get(&path).await;
        names.extend(page["items"].as_array().unwrap().iter().map(|topic| topic["name"].clone()));
        pages += 1;
        match page["after"].as_str() {
            Some(after) => path = format!("/topics?after={after}"),
            None => break,
        }
    }
    let expected: Vec<_> = (0..250).map(|n| json!(format!("T{n:04}"))).collect();
    assert_eq!((pages, names), (3, expected));
    let (_, first) = admin.get("/topics").await;
    let queue = json!({"queue_id": 98, "min_offset": 98, "max_offset": 100});
    assert_eq!(first["items"][0]["queues"][98], queue);
    let (_, groups) = admin.get("/groups").await;
    let offsets = json!([
        {"topic": "T", "queue_id": 0, "committed": 7}, {"topic": "T", "queue_id": 1, "committed": 7}
    ]);
    assert_eq!(groups["items"][0]["offsets"], offsets);
}

#[tokio::test]
async fn group_and_delay_responses_match_documentation() {
    let admin = TestServer::start().await;
    assert_eq!(admin.get("/groups/a%25b%20c").await, (200, json!({ "name": "a%b c" })));
    let (status, body) = admin.get("/groups/nobody").await;
    assert!(status == 404 && body["reason"].as_str().unwrap().contains("nobody"), "{body}");
    let delay = json!({
        "levels": [{"level": 1, "stored": 5, "delivered": 2}],
        "timer": {"stored": 6, "scanned": 4, "due_ms": 77},
    });
    assert_eq!(admin.get("/delay").await, (200, delay));
}

#[tokio::test]
async fn transactions_are_listed_and_ended() {
    let admin = TestServer::start().await;
    let listed = admin.get("/transactions?group=P&after=3").await;
    assert_eq!(listed, (200, json!({ "group": "P", "after": 3 })));
    let end = async |path, json| admin.post("POST", path, json).await.0;
    assert_eq!(end("/transactions/7", r#"{"end": "commit"}"#).await, 200);
    assert_eq!(end("/transactions/7", r#"{"end": "rollback"}"#).await, 404);
    // Imitate a request from a web page by injecting an `Origin` header through the path.
    let of_page = "/transactions/7 HTTP/1.1\r\nOrigin: http://page\r\nX:";
    assert_eq!(end(of_page, r#"{"end": "commit"}"#).await, 403);
    for (path, json) in [
        ("/transactions/7", ""),
        ("/transactions/7", r#"{"end": "perhaps"}"#),
        ("/transactions/x", r#"{"end": "commit"}"#),
        ("/transactions?after=x", ""),
    ] {
        assert_eq!(end(path, json).await / 100, 4, "{path} {json}");
    }
}

#[tokio::test]
async fn roles_and_leadership_can_be_changed() {
    let admin = TestServer::start().await;
    for (path, json, code) in [
        ("/members/4", r#"{"seat": "voter"}"#, 200),
        ("/members/4", r#"{"seat": "learner", "force": true}"#, 200),
        ("/members/4", r#"{"seat": "voter", "replaces": 2}"#, 200),
        ("/members/2", r#"{"seat": "nothing"}"#, 409),
        ("/members/4", r#"{"seat": "king"}"#, 400),
        ("/members/x", r#"{"seat": "voter"}"#, 400),
        ("/members/4 HTTP/1.1\r\nOrigin: http://page\r\nX:", r#"{"seat": "voter"}"#, 403),
        ("/leader", r#"{"node": 2}"#, 200),
        ("/leader", r#"{"node": 9}"#, 503),
        ("/leader", "{}", 400),
    ] {
        assert_eq!(admin.post("POST", path, json).await.0, code, "{path} {json}");
    }
}

#[tokio::test]
async fn root_lists_every_path() {
    let admin = TestServer::start().await;
    let (_, list) = admin.get("/").await;
    for item in list["items"].as_array().unwrap() {
        let path = item["path"].as_str().unwrap().replace("NAME", "a%25b%20c");
        let path = path.replace("BROKER", "broker-a");
        // These paths need real members, so the modules `operations`, `operators`, `backup` and `security` of the cluster tests cover them.
        if [
            "/settings",
            "/upgrade",
            "/commitlog",
            "/metrics",
            "/logs",
            "/users",
            "/login",
            "/audit",
            "/ui",
            "/api/v1/openapi.json",
        ]
        .contains(&path.as_str())
        {
            continue;
        }
        assert_eq!(admin.get(&path).await.0, 200, "{path}");
    }
    assert_eq!(admin.get("/topics?system=true").await, (200, json!({ "items": [] })));
}

#[tokio::test]
async fn invalid_requests_are_answered_or_closed() {
    let admin = TestServer::start().await;
    for (path, code, why) in [
        ("/nothing", 404, "/nothing"),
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
    let (status, body) = admin.ask("POST", "/cluster").await;
    assert!(status == 405 && body["reason"].as_str().unwrap().contains("POST"), "{body}");
    let addr = admin.addr.clone();
    let sent = tokio::task::spawn_blocking(move || {
        for bytes in [&[0xFF; 64][..], &vec![b'A'; 4 << 20]] {
            let mut stream = std::net::TcpStream::connect(&addr).unwrap();
            stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
            // The server may close the connection before it has read everything.
            let _ = stream.write_all(bytes);
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer);
            assert!(answer.is_empty() || answer.starts_with(b"HTTP/1.1 4"), "{answer:?}");
        }
    });
    sent.await.unwrap();
    assert_eq!(admin.get("/health").await.0, 200);
}

#[tokio::test]
async fn only_probes_and_scrapes_pass_under_a_foreign_host_name() {
    let admin = TestServer::start().await;
    let network = World::system().network;
    let is_refused = async |host: &str, path: &str| {
        let stream = network.connect(&admin.addr).await.unwrap();
        let request = axum::http::Request::get(path).header("host", host).body("".into()).unwrap();
        client::ask(stream, request).await.unwrap().0 == 403
    };
    let (_, list) = admin.get("/").await;
    let listed = list["items"].as_array().unwrap().iter().map(|item| item["path"].as_str().unwrap());
    let open = ["/health", "/health/ready", "/brokers/broker-a/health/ready", "/metrics"];
    for path in listed.chain(open).chain(["/groups/health", "/brokers/broker-a/groups/health"]) {
        assert_eq!(is_refused("other.example:8081", path).await, !open.contains(&path), "{path}");
        assert!(!is_refused("mq.example.com:8081", path).await, "{path}");
    }
}

#[tokio::test]
async fn stalled_connections_keep_neither_probes_nor_operators_out() {
    let admin = TestServer::start().await;
    let network = World::system().network;
    let mut stalled = Vec::new();
    for start in [
        "",
        "GET /cluster HT",
        "GET /cluster HTTP/1.1\r\n\r\n",
        "POST /leader HTTP/1.1\r\nContent-Type: application/json\r\nContent-Length: 9\r\n\r\n{",
    ] {
        for _ in 0..70 {
            let mut stream = network.connect(&admin.addr).await.unwrap();
            stream.write_all(start.as_bytes()).await.unwrap();
            stalled.push(stream);
        }
        for path in ["/health/ready", "/cluster"] {
            assert_eq!(admin.get(path).await.0, 200, "{path} beside {start:?}");
        }
    }
}
