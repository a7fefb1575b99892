//! The admin API of every member: JSON over HTTP.
//!
//! | module | content |
//! |---|---|
//! | `view` | the JSON bodies, made from a member's state |
//! | `operations` | the paths for metrics, logs, settings and upgrades |
//! | `users` | the paths for users |
//! | `commit_log` | the paths that serve the log |
//! | `login` | logins, roles, and the path of the audit log |
//! | `web_host` | connects `/api/v1` and the web UI, which `raftmq-web` serves, to this node |
//! | `response` | the responses that all paths share |
//! | `listener` | limits the number and the lifetime of connections |
//! | `shares` | shares connections and turns for requests among callers |
//! | `paths` | tells probes from other requests |
//! | `client` | the HTTP client of commands |
//! | `group_client` | finds a group's leader for commands |
//!
//! | path | answer |
//! |---|---|
//! | `/` | this list |
//! | `/cluster` | the group from this member's point of view, and the disk usage |
//! | `/members` | only the group's members |
//! | `POST /members/NODE` with `{"seat": "voter"}` | sets a node's desired role; leader only |
//! | `POST /leader` with `{"node": NODE}` | transfers leadership to another node; leader only |
//! | `/topics?after=NAME` | one page of topics with the offsets of their queues; `system=true` selects the system topics |
//! | `/groups?after=NAME` | one page of subscription groups with their offsets |
//! | `/groups/NAME` | one subscription group: members, subscriptions, lag, locks, resets |
//! | `/delay` | progress of the delivery of delayed messages |
//! | `/transactions?group=NAME&after=OFFSET` | one page of pending transactions |
//! | `POST /transactions/OFFSET` with `{"end": "commit"}` or `{"end": "rollback"}` | ends a transaction; leader only |
//! | `/retention` | start of the log, reasons why old messages are kept, and messages that expired unconsumed |
//! | `/commitlog`, `/commitlog/OFFSET`, `/snapshots/OFFSET` | the extent of the committed log; its bytes; the snapshot of a segment |
//! | `/stats` | counters of the broker |
//! | `/settings` | the group's settings; `POST` changes one on the leader |
//! | `POST /upgrade` with `{"finish": true}` | finishes an upgrade; leader only |
//! | `/users`, `/users/NAME` | the users; `POST` and `DELETE` change them on the leader |
//! | `POST /login`, `POST /logout`, `/audit` | with access control: sets and removes a cookie; the latest changes and denials |
//! | `/metrics`, `/logs` | the metrics of the whole node; the latest lines of its log |
//! | `/health` | 200 while at least one of the node's groups runs here, otherwise 503 with the reason |
//! | `/health/ready` | 200 while this node's member of every group is ready, otherwise 503 with the reason |
//! | `/brokers` | the node's groups by broker name |
//! | `/brokers/BROKER/cluster` | one of these groups; the paths of a group exist below `/brokers/BROKER` |
//!
//! Paths without a broker name refer to the node's first group, except the `/health` paths, which cover all groups. If a group's
//! member is not running, `/cluster`, `/brokers` and the `/health` paths report the reason, and the other paths return 503 with
//! that reason.
//!
//! `seat` is `voter`, `learner`, or `nothing` to remove the node. Adding `"replaces": NODE` to that request names a member that
//! leaves the group once the new node votes. In the answers of the `/health` paths, the field `not_served` maps the broker name
//! of each group that fails the check to the reason.
//!
//! Lists are in the field `items`. Errors have the fields `status` and `reason`, with a matching HTTP status code.
//!
//! No `GET` request waits for the group: answers contain the state that this member knows, even during an election.

pub(crate) mod client;
pub(crate) mod commit_log;
pub(crate) mod group_client;
mod listener;
mod login;
mod operations;
mod paths;
mod response;
mod shares;
pub(crate) mod users;
mod view;
pub(crate) mod web_host;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::Context;
use axum::extract::rejection::{JsonRejection, PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use raftmq_admin::Admin;
use raftmq_api::percent_encoded;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_raft::{DesiredRole, GroupStatus, ProposeError};
use raftmq_world::{Listener, Threads, World};
use serde::Deserialize;
use serde_json::json;
use tokio::task::JoinHandle;

use crate::config::BrokerArgs;
use crate::member::{Member, RunningMember};
use listener::{GrpcHandler, LimitedListener, Peer};
use login::Gate;
use response::{NotServed, bad_request, change_response, error_response, ok_response, refuse_web_page};
use view::{BrokerView, ClusterView, DelayView, GroupView, LevelView, MemberView, Page, TopicView};
use web_host::WebHost;

type EndTransactionFuture<'a> = Pin<Box<dyn Future<Output = Result<(), raftmq_broker::Error>> + Send + 'a>>;
type MembershipFuture<'a> = Pin<Box<dyn Future<Output = Result<(), ProposeError>> + Send + 'a>>;

/// Gives the request handlers access to a running member.
trait StatusSource: Send + Sync + 'static {
    fn status(&self) -> GroupStatus;
    /// Returns one page of the topics whose names sort after `after`: only system topics if `system` is true, otherwise only the
    /// others.
    fn topics(&self, after: &str, system: bool) -> Page<TopicView>;
    /// Returns one page of the subscription groups whose names sort after `after`.
    fn groups(&self, after: &str) -> Page<GroupView>;
    /// Returns the report of a subscription group, or `None` if it does not exist.
    fn group(&self, name: &str) -> Option<serde_json::Value>;
    /// Returns the report on delayed messages.
    fn delay(&self) -> DelayView;
    /// Returns one page of the pending transactions after the queue offset `after`. `group` restricts it to one producer group.
    fn transactions(&self, group: Option<&str>, after: Option<u64>) -> serde_json::Value;
    /// Commits a transaction or rolls it back.
    fn end_transaction(&self, queue_offset: u64, is_commit: bool) -> EndTransactionFuture<'_>;
    /// Returns the report on message retention.
    fn retention(&self) -> serde_json::Value;
    fn stats(&self) -> serde_json::Value;
    /// Sets the desired roles of nodes. With `is_forced`, the change is accepted even if too few of the remaining voters answer.
    fn set_roles(&self, roles: Vec<(u64, DesiredRole)>, is_forced: bool) -> MembershipFuture<'_>;
    /// Transfers leadership to another node.
    fn transfer_leadership(&self, node: u64) -> MembershipFuture<'_>;
}

impl StatusSource for RunningMember {
    fn status(&self) -> GroupStatus {
        self.group.status()
    }

    fn topics(&self, after: &str, system: bool) -> Page<TopicView> {
        let store = self.group.store();
        let ends = |topic: &str, queue_id| {
            store.queue(topic, queue_id).map_or((0, 0), |queue| (queue.min_offset(), queue.max_offset()))
        };
        let topics = self.server.state().topics.all();
        let listed = topics.iter().filter(|topic| topic.name.as_str() > after);
        let listed = listed.filter(|topic| self.server.is_system_topic(&topic.name) == system);
        Page::fill_page(listed, |topic| TopicView::new(topic, &ends))
    }

    fn groups(&self, after: &str) -> Page<GroupView> {
        let state = self.server.state();
        let groups = state.groups.all();
        let view = |group: &Arc<_>| GroupView::new(group, state.offsets.of_group(&group.name));
        Page::fill_page(groups.iter().filter(|group| group.name.as_str() > after), view)
    }

    fn group(&self, name: &str) -> Option<serde_json::Value> {
        self.server.group_report(name).map(|report| json!(report))
    }

    fn delay(&self) -> DelayView {
        let (store, state) = (self.group.store(), self.server.state());
        let stored =
            |topic: &str, queue_id| store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset());
        let levels = state.topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.read_queues);
        let levels = (1..=levels).map(|level| {
            LevelView::new(level, state.delay.next_offset_of_level(level), stored(SCHEDULE_TOPIC, level - 1))
        });
        DelayView::new(levels.collect(), state.delay.timer_progress(), stored(TIMER_TOPIC, 0))
    }

    fn transactions(&self, group: Option<&str>, after: Option<u64>) -> serde_json::Value {
        json!(self.server.transactions(group, after))
    }

    fn end_transaction(&self, queue_offset: u64, is_commit: bool) -> EndTransactionFuture<'_> {
        Box::pin(self.server.end_transaction(queue_offset, is_commit))
    }

    fn retention(&self) -> serde_json::Value {
        let (store, retention) = (self.group.store(), self.server.retention());
        let lost = retention.unconsumed_losses();
        let lost = lost
            .iter()
            .map(|lost| json!({"group": lost.group, "topic": lost.topic, "messages": lost.messages}));
        json!({
            "begins_at": store.min_physical_offset(),
            "expired_below": self.server.state().expiry_offsets.log_expiry_offset(),
            "ends_at": store.max_physical_offset(),
            "held": retention.hold().map(|held| json!({"physical_offset": held.physical_offset, "by": held.by})),
            "unconsumed": lost.collect::<Vec<_>>(),
        })
    }

    fn stats(&self) -> serde_json::Value {
        json!(self.server.stats())
    }

    fn set_roles(&self, roles: Vec<(u64, DesiredRole)>, is_forced: bool) -> MembershipFuture<'_> {
        Box::pin(async move { self.group.set_desired_roles(&roles, is_forced).await })
    }

    fn transfer_leadership(&self, node: u64) -> MembershipFuture<'_> {
        Box::pin(async move {
            let role = self.group.role();
            if !role.ready {
                return Err(ProposeError::NotLeader { leader: role.leader });
            }
            if role.leader != Some(node) {
                self.server.transfer_leadership_to(node).await;
            }
            match self.group.role().leader {
                Some(leader) if leader == node => Ok(()),
                _ => Err(ProposeError::Refused(format!(
                    "node {node} did not become the leader: it has to be a voter that answers and has nearly the whole log"
                ))),
            }
        })
    }
}

/// `Ok` gives access to a running member. `Err` holds the status of a stopped one, including the reason why it is stopped.
type CurrentStatus = Result<Arc<dyn StatusSource>, Box<GroupStatus>>;

/// The data that the handlers of one group share.
struct SharedState {
    cluster: String,
    broker_name: String,
    name_servers: Vec<String>,
    source: Box<dyn Fn() -> CurrentStatus + Send + Sync>,
    threads: Arc<dyn Threads>,
}

impl SharedState {
    fn status(&self) -> GroupStatus {
        (self.source)().map_or_else(|status| *status, |source| source.status())
    }

    /// Returns access to the running member, or an error if the member is not running.
    fn source(&self) -> Result<Arc<dyn StatusSource>, NotServed> {
        (self.source)()
            .map_err(|status| NotServed::new(&self.broker_name, &status.stopped.unwrap_or_default()))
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
    pub(crate) fn serve(self, members: &[Arc<Member>], args: &BrokerArgs, admin: Arc<Admin>) -> AdminServer {
        let segment_bytes = args.segment_size;
        let shared = |member: &Arc<Member>| {
            let config = member.config();
            let (node_id, member) = (config.node_id, member.clone());
            let source = move || match member.running() {
                Ok(serving) => Ok(Arc::new(serving) as Arc<dyn StatusSource>),
                Err(reason) => Err(Box::new(view::stopped_status(node_id, segment_bytes, reason))),
            };
            SharedState {
                cluster: config.cluster.clone(),
                broker_name: config.broker_name.clone(),
                name_servers: config.namesrv.clone(),
                source: Box::new(source),
                threads: self.world.threads.clone(),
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
        self.serve_sources(shared, operations.merge(log), protection)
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
    Router::new()
        .route("/", get(list_paths))
        .route("/cluster", get(cluster))
        .route("/members", get(members))
        .route("/members/{node}", post(set_role))
        .route("/leader", post(transfer_leadership))
        .route("/topics", get(topics))
        .route("/groups", get(groups))
        .route("/groups/{name}", get(subscription_group))
        .route("/delay", get(delay))
        .route("/transactions", get(transactions))
        .route("/transactions/{queue_offset}", post(end_transaction))
        .route("/retention", get(retention))
        .route("/stats", get(stats))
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

/// The parameters of `/topics`. Unknown parameters are errors, so that misspelt ones are noticed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicPage {
    #[serde(default)]
    after: String,
    #[serde(default)]
    system: bool,
}

/// The parameters of `/groups`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupPage {
    #[serde(default)]
    after: String,
}

/// The parameters of `/transactions`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionPage {
    group: Option<String>,
    after: Option<u64>,
}

/// The request body that ends a transaction. It is JSON because browsers do not let a web page send JSON to another origin
/// without the server's permission (CORS).
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EndTransactionRequest {
    end: TransactionEnd,
}

/// The request body that sets a node's desired role.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetRoleRequest {
    // In JSON the field is `seat`, the name that scripts and the documentation use.
    #[serde(rename = "seat")]
    role: RequestedRole,
    /// The number of the node that leaves the group once the new node votes.
    replaces: Option<u64>,
    /// Accepts the change even if too few of the remaining voters answer.
    #[serde(default)]
    force: bool,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum RequestedRole {
    Voter,
    Learner,
    Nothing,
}

/// The request body that transfers leadership.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransferRequest {
    node: u64,
}

#[derive(Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum TransactionEnd {
    Commit,
    Rollback,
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
    (
        "/settings",
        "the group's settings; POST {\"name\": NAME, \"value\": TEXT} changes one, as `raftmq config set` does",
    ),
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

async fn members(State(shared): GroupStateArg) -> Result<Json<Page<MemberView>>, Response> {
    Ok(Json(Page::single_page(shared.source()?.status().members.into_iter().map(MemberView::from).collect())))
}

async fn topics(
    State(shared): GroupStateArg,
    page: Result<Query<TopicPage>, QueryRejection>,
) -> Result<Response, Response> {
    let Query(page) = page.map_err(|error| bad_request(error.body_text()))?;
    Ok(Json(shared.source()?.topics(&page.after, page.system)).into_response())
}

/// Handles `GET /groups`: lists one page of the subscription groups.
async fn groups(
    State(shared): GroupStateArg,
    page: Result<Query<GroupPage>, QueryRejection>,
) -> Result<Response, Response> {
    let Query(page) = page.map_err(|error| bad_request(error.body_text()))?;
    Ok(Json(shared.source()?.groups(&page.after)).into_response())
}

async fn subscription_group(
    State(shared): GroupStateArg,
    name: Result<Path<String>, PathRejection>,
) -> Result<Response, Response> {
    let Path(name) = name.map_err(|error| bad_request(error.body_text()))?;
    // The report may cover tens of thousands of queues, so it is built on a background thread to keep the runtime responsive.
    let (group_name, source) = (name.clone(), shared.source()?);
    let group = shared.threads.run(move || source.group(&group_name)).await;
    Ok(match group {
        Some(Some(group)) => Json(group).into_response(),
        None => error_response(StatusCode::INTERNAL_SERVER_ERROR, "failed", "the report failed".to_owned()),
        Some(None) => error_response(StatusCode::NOT_FOUND, "not found", format!("no group {name:?}")),
    })
}

/// Handles `GET /delay`: reports on delayed messages.
async fn delay(State(shared): GroupStateArg) -> Result<Json<DelayView>, Response> {
    Ok(Json(shared.source()?.delay()))
}

async fn transactions(
    State(shared): GroupStateArg,
    page: Result<Query<TransactionPage>, QueryRejection>,
) -> Result<Response, Response> {
    let Query(page) = page.map_err(|error| bad_request(error.body_text()))?;
    let source = shared.source()?;
    // Listing transactions reads their messages from disk, so it runs on a background thread.
    let listed = shared.threads.run(move || source.transactions(page.group.as_deref(), page.after)).await;
    Ok(match listed {
        Some(listed) => Json(listed).into_response(),
        None => error_response(StatusCode::INTERNAL_SERVER_ERROR, "failed", "the report failed".to_owned()),
    })
}

async fn set_role(
    State(shared): GroupStateArg,
    node: Result<Path<u64>, PathRejection>,
    headers: HeaderMap,
    request: Result<Json<SetRoleRequest>, JsonRejection>,
) -> Response {
    if let Some(refused) = refuse_web_page(&headers) {
        return refused;
    }
    let (node, SetRoleRequest { role, replaces, force }) = match (node, request) {
        (Ok(Path(node)), Ok(Json(request))) => (node, request),
        (Err(error), _) => return bad_request(error.body_text()),
        (_, Err(error)) => return bad_request(error.body_text()),
    };
    let role = match role {
        RequestedRole::Voter => DesiredRole::Voter,
        RequestedRole::Learner => DesiredRole::Learner,
        RequestedRole::Nothing => DesiredRole::Removed,
    };
    let replaced = replaces.map(|replaced_node| (replaced_node, DesiredRole::UntilReplaced(node)));
    match shared.source() {
        Ok(source) => change_response(
            source.set_roles([(node, role)].into_iter().chain(replaced).collect(), force).await,
        ),
        Err(not_served) => not_served.into(),
    }
}

async fn transfer_leadership(
    State(shared): GroupStateArg,
    headers: HeaderMap,
    request: Result<Json<TransferRequest>, JsonRejection>,
) -> Response {
    match (refuse_web_page(&headers), request, shared.source()) {
        (Some(refused), ..) => refused,
        (_, Err(error), _) => bad_request(error.body_text()),
        (_, _, Err(not_served)) => not_served.into(),
        (None, Ok(Json(TransferRequest { node })), Ok(source)) => {
            change_response(source.transfer_leadership(node).await)
        }
    }
}

async fn end_transaction(
    State(shared): GroupStateArg,
    queue_offset: Result<Path<u64>, PathRejection>,
    headers: HeaderMap,
    end: Result<Json<EndTransactionRequest>, JsonRejection>,
) -> Response {
    if let Some(refused) = refuse_web_page(&headers) {
        return refused;
    }
    let (queue_offset, end) = match (queue_offset, end) {
        (Ok(Path(queue_offset)), Ok(Json(EndTransactionRequest { end }))) => (queue_offset, end),
        (Err(error), _) => return bad_request(error.body_text()),
        (_, Err(error)) => return bad_request(error.body_text()),
    };
    let source = match shared.source() {
        Ok(source) => source,
        Err(not_served) => return not_served.into(),
    };
    match source.end_transaction(queue_offset, end == TransactionEnd::Commit).await {
        Ok(()) => ok_response(),
        Err(error @ raftmq_broker::Error::EndTransactionRejected(_)) => {
            error_response(StatusCode::NOT_FOUND, "not found", error.to_string())
        }
        Err(error @ raftmq_broker::Error::OutcomeUnknown(_)) => {
            error_response(StatusCode::GATEWAY_TIMEOUT, "unknown", format!("{error}; check /transactions"))
        }
        Err(error) => error_response(StatusCode::SERVICE_UNAVAILABLE, "not done", error.to_string()),
    }
}

/// Handles `GET /retention`: reports on message retention.
async fn retention(State(shared): GroupStateArg) -> Result<Json<serde_json::Value>, Response> {
    Ok(Json(shared.source()?.retention()))
}

async fn stats(State(shared): GroupStateArg) -> Result<Json<serde_json::Value>, Response> {
    Ok(Json(shared.source()?.stats()))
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
