//! The list of paths, and the answers to unknown ones.

use axum::Json;
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use serde_json::json;

use super::response::error_response;
use super::view::Page;

/// All paths of the admin API with their descriptions, which a request for `/` returns.
const PATHS: [(&str, &str); 25] = [
    ("/ui", "the web UI"),
    ("/api/v1/openapi.json", "the description of the API for the whole cluster"),
    ("/cluster", "this node's role, the leader, the term, positions in the log, disk usage, all members"),
    (
        "/members",
        "only the members; POST {\"seat\": \"voter\"}, \"learner\" or \"nothing\" to /members/NODE to set a node's role, \
         and {\"node\": NODE} to /leader to transfer leadership; `raftmq member` does both",
    ),
    (
        "/topics",
        "topics with their queues and offsets; ?system=true for system topics; ?after=NAME for the next page",
    ),
    ("/groups", "consumer groups with their committed offsets; ?after=NAME for the next page"),
    (
        "/groups/NAME",
        "one consumer group: members, subscriptions, lag, locks, pending resets, retries and dead letters",
    ),
    ("/delay", "progress of the delivery of delayed messages"),
    (
        "/transactions",
        "transactions that nobody has ended; ?group=NAME for those of one producer group; ?after=OFFSET for \
         the next page; POST {\"end\": \"commit\"} or {\"end\": \"rollback\"} to /transactions/OFFSET ends \
         one",
    ),
    (
        "/retention",
        "start of the log, reasons why old messages are kept, and messages that expired unconsumed",
    ),
    (
        "/commitlog",
        "the extent of the committed log; /commitlog/OFFSET and /snapshots/OFFSET return its bytes, for `raftmq backup`",
    ),
    ("/stats", "counters since the start, and rates per second"),
    ("/settings", "the broker group's settings; POST {\"name\": NAME, \"value\": TEXT} changes one"),
    ("/upgrade", "POST {\"finish\": true} finishes an upgrade, as `raftmq cluster finish-upgrade` does"),
    ("/users", "the users and their rules; POST and DELETE on /users/NAME change one, as `raftmq user` does"),
    ("/login", "with access control: POST with a password sets a cookie, and POST to /logout removes it"),
    ("/audit", "with access control: the latest changes and denied requests on this node"),
    ("/metrics", "the metrics of all the node's broker groups, for Prometheus"),
    ("/logs", "the latest lines of this process's log"),
    ("/health", "200 while the node runs, otherwise 503 with the reason"),
    ("/health/serving", "200 while a balancer should send clients to this node, otherwise 503"),
    (
        "/health/ready",
        "200 while every broker group can rely on its member on this node, otherwise 503 with the reason",
    ),
    ("/brokers", "the node's broker groups by broker name"),
    (
        "/brokers/BROKER/cluster",
        "one of these broker groups; the paths above exist below /brokers/BROKER, except /login, /audit, \
         /metrics and /logs",
    ),
    ("/", "this list"),
];

pub(super) async fn list_paths() -> Json<Page<serde_json::Value>> {
    Json(Page::single_page(
        PATHS.iter().map(|(path, description)| json!({ "path": path, "says": description })).collect(),
    ))
}

pub(super) async fn unknown_path(uri: Uri) -> Response {
    let reason = format!("the path {} does not exist; / lists all paths", uri.path());
    error_response(StatusCode::NOT_FOUND, "not found", reason)
}

pub(super) async fn unknown_method(method: Method, uri: Uri) -> Response {
    let reason = format!("{} does not support {method}; / lists all paths", uri.path());
    error_response(StatusCode::METHOD_NOT_ALLOWED, "not allowed", reason)
}
