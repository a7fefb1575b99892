//! The admin API of every member: JSON over HTTP.
//!
//! | module | content |
//! |---|---|
//! | `view` | the JSON bodies, made from a member's state |
//! | `operations` | the paths for metrics and logs |
//! | `commit_log` | the paths that serve the log |
//! | `login` | logins, roles, and the path of the audit log |
//! | `web_host` | connects `/api/v1` and the web UI, which `raftmq-web` serves, to this node |
//! | `response` | the responses that all paths share |
//! | `listener` | limits the number and the lifetime of connections |
//! | `shares` | shares connections and turns for requests among callers |
//! | `paths` | gives each group its paths; tells probes from other requests |
//! | `client` | the HTTP client of commands |
//! | `group_client` | finds a group's leader for commands |
//!
//! `docs/reference/http-api.md` lists the paths. Those that `/api/v1` has replaced
//! are in the module `released`.
//! No `GET` request waits for the group: answers contain the state that this member knows, even during an election.

pub(crate) mod client;
pub(crate) mod commit_log;
pub(crate) mod group_client;
mod listener;
mod login;
mod operations;
pub(crate) mod paths;
pub(crate) mod response;
mod shares;
pub(crate) mod view;
pub(crate) mod web_host;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use raftmq_admin::Admin;
use raftmq_api::percent_encoded;
use raftmq_raft::GroupStatus;
use raftmq_world::{Listener, World};
use serde_json::json;
use tokio::task::JoinHandle;

use crate::config::BrokerArgs;
use crate::node::member::Member;
use listener::{GrpcHandler, LimitedListener, Peer};
use login::Gate;
use response::{error_response, ok_response};
use view::{BrokerView, ClusterView, Page};
use web_host::WebHost;

/// The data that the handlers of one group share.
struct SharedState {
    cluster: String,
    broker_name: String,
    name_servers: Vec<String>,
    /// The status of a stopped member includes the reason.
    source: Box<dyn Fn() -> GroupStatus + Send + Sync>,
}

impl SharedState {
    fn status(&self) -> GroupStatus {
        (self.source)()
    }
}

type GroupStateArg = State<Arc<SharedState>>;
/// The axum extractor for the states of all the node's groups.
type AllGroupStatesArg = State<Arc<[Arc<SharedState>]>>;

/// The listening socket of the admin API before its server starts.
pub(crate) struct BoundListener {
    listener: Listener,
    addr: SocketAddr,
    world: World,
}

/// How the admin API is protected.
#[derive(Default)]
struct Protection {
    gate: Option<Arc<Gate>>,
    /// The names that operators have given to the nodes. Without a gate, other public names are refused.
    host_names: Arc<[String]>,
    /// The routes that check their callers themselves.
    web: Router,
    exposure: Option<String>,
    /// 0 for any.
    connections_per_address: usize,
    /// Serves gRPC clients, which are checked like those on the client port.
    grpc: Option<GrpcHandler>,
}

/// Describes what the node leaves open to strangers, for `/health`.
#[derive(Clone)]
struct Exposure(Option<String>);

/// The running server of the admin API. Dropping it stops it.
pub(crate) struct AdminServer {
    task: JoinHandle<()>,
}

/// Binds the address, so that a port in use is detected before anything else starts.
pub(crate) fn bind(addr: SocketAddr, world: World) -> anyhow::Result<BoundListener> {
    let listener =
        world.network.listen(addr).with_context(|| format!("listen on {addr} for the admin API"))?;
    let addr = listener.local_addr().context("the admin API's address")?;
    Ok(BoundListener { listener, addr, world })
}

impl BoundListener {
    pub(crate) fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    /// Starts the server for a node's members. Paths without a broker name are about the first of them.
    pub(crate) fn serve(
        self,
        members: &[Arc<Member>],
        args: &BrokerArgs,
        admin: Arc<Admin>,
        released: Router,
    ) -> AdminServer {
        let segment_bytes = args.segment_size;
        let shared = |member: &Arc<Member>| {
            let config = member.config();
            let (node_id, member) = (config.node_id, member.clone());
            let source = move || match member.running() {
                Ok(serving) => serving.group.status(),
                Err(reason) => view::stopped_status(node_id, segment_bytes, reason),
            };
            SharedState {
                cluster: config.cluster.clone(),
                broker_name: config.broker_name.clone(),
                name_servers: config.namesrv.clone(),
                source: Box::new(source),
            }
        };
        let shared = members.iter().map(shared).collect();
        let operations = operations::routes(members, &self.world);
        let first = members[0].clone();
        let gate = first.config().access.clone().filter(|access| access.is_enforced).map(|access| Gate {
            access,
            cluster: args.cluster.clone(),
            users: Box::new(move || first.users().unwrap_or_default()),
            trusts_loopback: args.security.admin_trust_loopback,
            failures: Default::default(),
        });
        let gate = gate.map(Arc::new);
        let (host_names, clock) = (web_host::host_names(args), self.world.clock.clone());
        let log = commit_log::routes(members, &self.world.threads);
        let protection = Protection {
            host_names: host_names.as_slice().into(),
            web: raftmq_web::routes(Arc::new(WebHost { admin, gate: gate.clone(), host_names, clock })),
            gate,
            exposure: args.exposure(),
            connections_per_address: args.security.max_connections_per_address,
            grpc: Some(grpc_handler(members.into())),
        };
        self.serve_sources(shared, operations.merge(log).merge(released), protection)
    }

    /// Serves the admin API of `brokers` in a new task. The first broker group is also served without the prefix
    /// `/brokers/<name>`.
    fn serve_sources(
        self,
        brokers: Vec<SharedState>,
        more_routes: Router,
        protection: Protection,
    ) -> AdminServer {
        let brokers: Arc<[Arc<SharedState>]> = brokers.into_iter().map(Arc::new).collect();
        let node_routes = Router::new()
            .route("/brokers", get(list_brokers))
            .route("/health", get(all_health))
            .route("/health/ready", get(all_ready))
            .layer(Extension(Exposure(protection.exposure)))
            .with_state(brokers.clone());
        let mut router = node_routes.merge(more_routes).merge(group_routes().with_state(brokers[0].clone()));
        for shared in brokers.iter() {
            let health = Router::new().route("/health", get(health)).route("/health/ready", get(ready));
            let group_router = group_routes().merge(health).with_state(shared.clone());
            router = router.nest(&format!("/brokers/{}", percent_encoded(&shared.broker_name)), group_router);
        }
        let router = router.fallback(unknown_path).method_not_allowed_fallback(unknown_method);
        let router = match protection.gate {
            Some(gate) => gate.guard(router),
            None => router.layer(from_fn_with_state(protection.host_names, web_host::refuse_foreign_hosts)),
        };
        let router = router.merge(protection.web).layer(from_fn(raftmq_web::redirect_browsers));
        let router = router.layer(from_fn(listener::run_in_turn));
        let listener = LimitedListener::new(
            self.listener,
            self.world.network,
            protection.connections_per_address,
            protection.grpc,
        );
        let task = tokio::spawn(async move {
            // `serve` does not return, because it continues after failed accepts.
            if let Err(error) =
                axum::serve(listener, router.into_make_service_with_connect_info::<Peer>()).await
            {
                tracing::error!(event = "internal-error", %error, "the admin API ended");
            }
        });
        AdminServer { task }
    }
}

fn grpc_handler(members: Arc<[Arc<Member>]>) -> GrpcHandler {
    Arc::new(move |stream, peer| {
        let members = members.clone();
        let brokers =
            move || members.iter().filter_map(|member| Some(member.running().ok()?.server)).collect();
        raftmq_world::spawn(raftmq_front::serve_grpc(brokers, stream, peer));
    })
}

/// Returns the HTTP routes of one group, except the health checks.
fn group_routes() -> Router<Arc<SharedState>> {
    Router::new().route("/", get(list_paths)).route("/cluster", get(cluster))
}

impl AdminServer {
    /// Stops the server and waits until its listening socket is closed.
    pub(crate) async fn shutdown(&mut self) {
        self.task.abort();
        // The result only says that the task was aborted.
        let _ = (&mut self.task).await;
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// All paths of the admin API with their descriptions, which a request for `/` returns.
const PATHS: [(&str, &str); 24] = [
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
    ("/groups", "subscription groups with their committed offsets; ?after=NAME for the next page"),
    (
        "/groups/NAME",
        "one group: members, subscriptions, lag, locks, pending resets, retries and dead letters",
    ),
    ("/delay", "progress of the delivery of delayed messages"),
    (
        "/transactions",
        "transactions that nobody has ended; ?group=NAME a producer group's; ?after=OFFSET the next page; POST \
         {\"end\": \"commit\"} or {\"end\": \"rollback\"} to /transactions/OFFSET ends one",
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
    ("/settings", "the group's settings; POST {\"name\": NAME, \"value\": TEXT} changes one"),
    ("/upgrade", "POST {\"finish\": true} finishes an upgrade, as `raftmq cluster finish-upgrade` does"),
    ("/users", "the users and their rules; POST and DELETE on /users/NAME change one, as `raftmq user` does"),
    ("/login", "with access control: POST with a password sets a cookie, and POST to /logout removes it"),
    ("/audit", "with access control: the latest changes and denied requests on this node"),
    ("/metrics", "the metrics of all the node's groups, for Prometheus"),
    ("/logs", "the latest lines of this process's log"),
    ("/health", "200 while the node runs, otherwise 503 with the reason"),
    ("/health/ready", "200 while every group can count on its member, otherwise 503 with the reason"),
    ("/brokers", "the node's groups by broker name"),
    (
        "/brokers/BROKER/cluster",
        "one of these groups; the paths above exist below /brokers/BROKER, except /login, /audit, /metrics and /logs",
    ),
    ("/", "this list"),
];

async fn list_paths() -> Json<Page<serde_json::Value>> {
    Json(Page::single_page(
        PATHS.iter().map(|(path, description)| json!({ "path": path, "says": description })).collect(),
    ))
}

async fn unknown_path(uri: Uri) -> Response {
    let reason = format!("the path {} does not exist; / lists all paths", uri.path());
    error_response(StatusCode::NOT_FOUND, "not found", reason)
}

async fn unknown_method(method: Method, uri: Uri) -> Response {
    let reason = format!("{} does not support {method}; / lists all paths", uri.path());
    error_response(StatusCode::METHOD_NOT_ALLOWED, "not allowed", reason)
}

async fn list_brokers(State(brokers): AllGroupStatesArg) -> Json<Page<BrokerView>> {
    let view = |shared: &Arc<SharedState>| BrokerView::new(&shared.broker_name, shared.status());
    Json(Page::single_page(brokers.iter().map(view).collect()))
}

/// Handles `GET /cluster`: describes the broker group as this member sees it.
async fn cluster(State(shared): GroupStateArg) -> Json<ClusterView> {
    let names = (shared.cluster.as_str(), shared.broker_name.as_str());
    Json(ClusterView::new(names, shared.name_servers.clone(), shared.status()))
}

/// Answers the health check of one broker group, which fails if its member on this node has stopped.
async fn health(State(shared): GroupStateArg) -> Response {
    health_response(shared.status().stopped, "stopped")
}

/// Answers the readiness check of one broker group.
async fn ready(State(shared): GroupStateArg) -> Response {
    health_response(view::not_ready_reason(&shared.status()), "not ready")
}

/// Reports the node as healthy while at least one of its groups runs here.
async fn all_health(
    State(brokers): AllGroupStatesArg,
    Extension(Exposure(exposure)): Extension<Exposure>,
) -> Response {
    let stopped = reasons_by_group(&brokers, |status| status.stopped);
    if stopped.len() == brokers.len() {
        return health_response(Some(describe_reasons(&brokers, &stopped)), "stopped");
    }
    let mut body = json!({ "status": "ok" });
    if !stopped.is_empty() {
        body["not_served"] = json!(stopped);
    }
    if let Some(exposure) = exposure {
        body["unsecured"] = json!(exposure);
    }
    Json(body).into_response()
}

/// Answers the node's readiness check, which fails with status 503 unless its members of all broker groups are ready.
async fn all_ready(State(brokers): AllGroupStatesArg) -> Response {
    let not_ready = reasons_by_group(&brokers, |status| view::not_ready_reason(&status));
    if not_ready.is_empty() {
        return health_response(None, "not ready");
    }
    let body = json!({ "status": "not ready", "reason": describe_reasons(&brokers, &not_ready), "not_served": not_ready });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

/// Calls `reason` with each group's status, and collects the reasons that it returns by broker name.
fn reasons_by_group(
    brokers: &[Arc<SharedState>],
    reason: impl Fn(GroupStatus) -> Option<String>,
) -> BTreeMap<String, String> {
    let reason = |shared: &Arc<SharedState>| Some((shared.broker_name.clone(), reason(shared.status())?));
    brokers.iter().filter_map(reason).collect()
}

/// Joins the reasons why groups are unhealthy or not ready in one line, with the names of the groups if the node has several.
fn describe_reasons(brokers: &[Arc<SharedState>], reasons: &BTreeMap<String, String>) -> String {
    let describe = |(name, reason): (&String, &String)| {
        if brokers.len() > 1 { format!("{name}: {reason}") } else { reason.clone() }
    };
    reasons.iter().map(describe).collect::<Vec<_>>().join("; ")
}

/// Returns the response of a health check: 200, or 503 if there is a reason why the check fails.
fn health_response(reason: Option<String>, status: &str) -> Response {
    match reason {
        None => ok_response(),
        Some(reason) => error_response(StatusCode::SERVICE_UNAVAILABLE, status, reason),
    }
}

#[cfg(test)]
mod tests;
