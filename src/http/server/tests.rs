//! Tests of the admin API with fake members.

use std::io::{Read, Write};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_raft::{DiskStatus, MemberStatus, Role};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::http_client::request;
use raftmq_raft::GroupStatus;
use raftmq_world::World;
use serde_json::json;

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
            let down = down.clone();
            let is_serving = name != "cut-off";
            let archive_fault = (name == "unmounted").then(|| "the directory is not there".to_owned());
            let is_last = Some(&name) == names.last();
            let source = move || match down.lock().clone().filter(|_| is_last) {
                None => status.lock().clone(),
                Some(reason) => view::stopped_status(1, 1 << 30, reason),
            };
            SharedState {
                cluster: "C".into(),
                broker_name: name.into(),
                name_servers: Box::new(|| vec!["127.0.0.1:9876".into()]),
                is_serving: Box::new(move || is_serving),
                obstacle: Box::new(move || crate::node::member::serving_obstacle(is_serving)),
                waits_for_space: Box::new(|| false),
                archive_fault: Box::new(move || archive_fault.clone()),
                idle_at: None,
                is_in_transit: Box::new(|| false),
                source: Box::new(source),
            }
        };
        let bound = bind("127.0.0.1:0".parse().unwrap(), World::system()).unwrap();
        let addr = bound.local_addr().to_string();
        let node = NodeState {
            exposure: None,
            obstacle: Arc::new(|| None),
            lacking_replica: Arc::new(|| None),
            broker_list: Arc::new(BrokerList::default),
        };
        let more = Router::new().route("/leader", axum::routing::post(async |body: String| body));
        let protection =
            Protection { host_names: ["mq.example.com".to_owned()].into(), ..Protection::default() };
        let routes = protection.routes(names.iter().copied().map(shared).collect(), node, more);
        let admin = bound.serve_routes(routes, 0, None);
        Self { addr, status, down_reason: down, _admin: admin }
    }

    /// Sends a GET request, and returns the HTTP status code and the JSON body.
    async fn get(&self, path: &str) -> (u16, Value) {
        self.ask("GET", path).await
    }

    /// Sends a request without a body.
    async fn ask(&self, method: &'static str, path: &str) -> (u16, Value) {
        let network = World::system().network;
        let (status, body) = request::send_request(&*network, method, &self.addr, path, "").await.unwrap();
        (status, serde_json::from_str(&body).unwrap_or(Value::String(body)))
    }
}

#[tokio::test]
async fn health_checks_name_a_failing_archive_and_still_pass() {
    let admin = TestServer::start_with(&["broker-a", "unmounted"]).await;
    let expected =
        json!({ "status": "ok", "archive_failing": { "unmounted": "the directory is not there" } });
    for path in ["/health", "/health/ready", "/brokers/unmounted/health", "/brokers/unmounted/health/ready"] {
        assert_eq!(admin.get(path).await, (200, expected.clone()), "{path}");
    }
    assert_eq!(admin.get("/brokers/broker-a/health").await, (200, json!({ "status": "ok" })));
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
    for prefix in ["", "/brokers/broker-a"] {
        assert_eq!(admin.get(&format!("{prefix}/health/ready?full_disks=ok")).await.0, 200);
    }
    admin.status.lock().role = Role::Follower;
    assert_eq!(admin.get("/health/ready?full_disks=ok").await.0, 503);
    set_full(None);
    assert_eq!(admin.get("/health/ready").await.0, 200);
}

#[tokio::test]
async fn node_serves_while_any_member_does() {
    let admin = TestServer::start_with(&["cut-off"]).await;
    assert_eq!((admin.get("/health/serving").await.0, admin.get("/health/ready").await.0), (503, 503));
    let (_, cluster) = admin.get("/cluster").await;
    let reason = "it cannot connect to its leader, or waits for its first users";
    assert_eq!((&cluster["ready"], &cluster["waits"]), (&json!(false), &json!(reason)));
    let admin = TestServer::start_with(&["a", "cut-off"]).await;
    for (prefix, status) in [("", 200), ("/brokers/a", 200), ("/brokers/cut-off", 503)] {
        assert_eq!(admin.get(&format!("{prefix}/health/serving")).await.0, status);
    }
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
    // If no group runs, the node is unhealthy.
    admin.status.lock().stopped = Some("disk full".into());
    let (code, body) = admin.get("/health").await;
    assert_eq!((code, &body["reason"]), (503, &json!("broker-a: disk full; broker-b: votes are lost")));
}

#[tokio::test]
async fn invalid_requests_are_answered_or_closed() {
    let admin = TestServer::start().await;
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
async fn only_probes_scrapes_and_the_cluster_state_pass_under_a_foreign_host_name() {
    let admin = TestServer::start().await;
    let network = World::system().network;
    let is_refused = async |host: &str, path: &str| {
        let stream = network.connect(&admin.addr).await.unwrap();
        let request = axum::http::Request::get(path).header("host", host).body("".into()).unwrap();
        request::ask(stream, request).await.unwrap().0 == 403
    };
    let (_, list) = admin.get("/").await;
    let listed = list["items"].as_array().unwrap().iter().map(|item| item["path"].as_str().unwrap());
    let open = ["/health", "/health/ready", "/health/serving", "/brokers/broker-a/health/ready", "/metrics"];
    let open = [&open[..], &["/cluster", "/brokers/broker-a/cluster", "/brokers/BROKER/cluster"]].concat();
    for path in listed.chain(open.clone()).chain(["/groups/health", "/brokers/broker-a/groups/health"]) {
        assert_eq!(is_refused("other.example:8081", path).await, !open.contains(&path), "{path}");
        assert!(!is_refused("mq.example.com:8081", path).await, "{path}");
    }
}

#[tokio::test]
async fn connection_stays_open_while_it_is_used() {
    let server = TestServer::start().await;
    let mut stream = tokio::net::TcpStream::connect(&server.addr).await.unwrap();
    for _ in 0..12 {
        stream.write_all(b"HEAD /health HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        assert!(head.starts_with(b"HTTP/1.1 200"));
        tokio::time::sleep(Duration::from_secs(1)).await;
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
