//! The paths for the state and the health of a node's groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use raftmq_api::percent_encoded;
use raftmq_raft::{GroupStatus, Role};
use serde::Serialize;
use serde_json::json;

use super::index::list_paths;
use super::response::{error_response, ok_response};
use super::view;
use super::view::{BrokerView, ClusterView, Page};
use crate::http_client::group::BrokerList;

/// The data that the handlers of one group share.
pub(super) struct SharedState {
    pub(super) cluster: String,
    pub(super) broker_name: String,
    pub(super) name_servers: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    pub(super) is_serving: Box<dyn Fn() -> bool + Send + Sync>,
    /// Returns a reason outside Raft why the member is not ready.
    pub(super) obstacle: Box<dyn Fn() -> Option<&'static str> + Send + Sync>,
    /// Returns true if the member has stopped for lack of disk space, which a restart of the process would not cure.
    pub(super) waits_for_space: Box<dyn Fn() -> bool + Send + Sync>,
    /// Returns the reason if the member cannot use its archive.
    pub(super) archive_fault: Box<dyn Fn() -> Option<String> + Send + Sync>,
    /// The node's own HTTP address if it has no replica of this broker group, which is its first one.
    pub(super) idle_at: Option<String>,
    /// Returns true while the node's readiness does not depend on this member.
    pub(super) is_in_transit: Box<dyn Fn() -> bool + Send + Sync>,
    /// The status of a stopped member includes the reason.
    pub(super) source: Box<dyn Fn() -> GroupStatus + Send + Sync>,
}

impl SharedState {
    fn status(&self) -> GroupStatus {
        (self.source)()
    }

    /// Returns the status for answers that say whether the member is ready.
    fn status_with_obstacle(&self) -> GroupStatus {
        let status = self.status();
        match (self.obstacle)() {
            Some(obstacle) => {
                GroupStatus { ready: false, pending_reason: Some(obstacle.to_owned()), ..status }
            }
            None => status,
        }
    }
}

type GroupStateArg = State<Arc<SharedState>>;

/// The axum extractor for the states of all the node's groups.
type AllGroupStatesArg = State<Arc<[Arc<SharedState>]>>;

/// The data about the node as a whole.
#[derive(Clone)]
pub(super) struct NodeState {
    /// Describes what the node leaves open to strangers, for `/health`.
    pub(super) exposure: Option<String>,
    /// Returns the reason if the node is no part of its cluster.
    pub(super) obstacle: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    /// Returns a broker group of the cluster of which the node has no complete replica.
    pub(super) lacking_replica: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    pub(super) broker_list: Arc<dyn Fn() -> BrokerList + Send + Sync>,
}

pub(super) fn routes(brokers: Vec<SharedState>, node: NodeState) -> Router {
    let brokers: Arc<[Arc<SharedState>]> = brokers.into_iter().map(Arc::new).collect();
    let node_routes = Router::new()
        .route("/brokers", get(list_brokers))
        .route("/health", get(all_health))
        .route("/health/ready", get(all_ready))
        .route("/health/serving", get(any_serving))
        .layer(Extension(node))
        .with_state(brokers.iter().filter(|shared| shared.idle_at.is_none()).cloned().collect());
    let mut router = node_routes.merge(group_routes().with_state(brokers[0].clone()));
    for shared in brokers.iter() {
        let health = Router::new()
            .route("/health", get(health))
            .route("/health/ready", get(ready))
            .route("/health/serving", get(serving));
        let group_router = group_routes().merge(health).with_state(shared.clone());
        router = router.nest(&format!("/brokers/{}", percent_encoded(&shared.broker_name)), group_router);
    }
    router
}

/// Returns the HTTP routes of one group, except the health checks.
fn group_routes() -> Router<Arc<SharedState>> {
    Router::new().route("/", get(list_paths)).route("/cluster", get(cluster))
}

/// The answer to `GET /brokers`.
#[derive(Serialize)]
struct NodeBrokers {
    #[serde(flatten)]
    own: Page<BrokerView>,
    #[serde(flatten)]
    of_layout: BrokerList,
}

async fn list_brokers(
    State(brokers): AllGroupStatesArg,
    Extension(node): Extension<NodeState>,
) -> Json<NodeBrokers> {
    let view =
        |shared: &Arc<SharedState>| BrokerView::new(&shared.broker_name, shared.status_with_obstacle());
    Json(NodeBrokers {
        own: Page::single_page(brokers.iter().map(view).collect()),
        of_layout: (node.broker_list)(),
    })
}

/// Handles `GET /cluster`: describes the broker group as this member sees it.
async fn cluster(State(shared): GroupStateArg) -> Json<ClusterView> {
    let names = (shared.cluster.as_str(), shared.broker_name.as_str());
    let view = ClusterView::new(names, (shared.name_servers)(), shared.status_with_obstacle());
    Json(view.with_own_address(shared.idle_at.clone()))
}

/// Answers the health check of one broker group, which fails if its member on this node has stopped.
async fn health(State(shared): GroupStateArg) -> Response {
    match shared.status().stopped {
        None => Json(ok_body(&[shared])).into_response(),
        reason => health_response(reason, "stopped"),
    }
}

/// Answers the readiness check of one broker group.
async fn ready(State(shared): GroupStateArg, uri: Uri) -> Response {
    match not_ready_reason(&shared, ignores_disks(std::slice::from_ref(&shared), &uri)) {
        None => Json(ok_body(&[shared])).into_response(),
        reason => health_response(reason, "not ready"),
    }
}

fn has_option(uri: &Uri, option: &str) -> bool {
    uri.query().is_some_and(|query| query.split('&').any(|given| given == option))
}

/// Reports the node as healthy while at least one of its groups runs here, or waits for disk space.
async fn all_health(State(brokers): AllGroupStatesArg, Extension(node): Extension<NodeState>) -> Response {
    let stopped = reasons_by_group(&brokers, |shared| shared.status().stopped);
    let has_future = |shared: &Arc<SharedState>| (shared.waits_for_space)() || (shared.is_in_transit)();
    if !stopped.is_empty() && stopped.len() == brokers.len() && !brokers.iter().any(has_future) {
        return health_response(Some(describe_reasons(&brokers, &stopped)), "stopped");
    }
    let mut body = ok_body(&brokers);
    if !stopped.is_empty() {
        body["not_served"] = json!(stopped);
    }
    if let Some(exposure) = node.exposure {
        body["unsecured"] = json!(exposure);
    }
    Json(body).into_response()
}

/// Answers the node's readiness check, which fails with status 503 unless its members of all broker groups are ready.
/// A member in transit counts only if the node has nothing else to show: no other member, and no layout.
async fn all_ready(
    State(brokers): AllGroupStatesArg,
    Extension(node): Extension<NodeState>,
    uri: Uri,
) -> Response {
    if let Some(obstacle) = (node.obstacle)() {
        return health_response(Some(obstacle), "not ready");
    }
    if let Some(broker) = has_option(&uri, "replicas=all").then(|| (node.lacking_replica)()).flatten() {
        return health_response(Some(format!("this node has no complete replica of {broker}")), "not ready");
    }
    let ignores_disks = ignores_disks(&brokers, &uri);
    let mut counted: Vec<_> = brokers.iter().filter(|shared| !(shared.is_in_transit)()).cloned().collect();
    if counted.is_empty() && (node.broker_list)().home.is_none() {
        counted = brokers.to_vec();
    }
    let not_ready = reasons_by_group(&counted, |shared| not_ready_reason(shared, ignores_disks));
    if not_ready.is_empty() {
        return Json(ok_body(&brokers)).into_response();
    }
    let body = json!({ "status": "not ready", "reason": describe_reasons(&brokers, &not_ready), "not_served": not_ready });
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

/// Returns the body of a check that passes. A failing archive is named, but fails no check: when the store is
/// away, all nodes would leave their balancer, although they still serve everything but old messages.
fn ok_body(brokers: &[Arc<SharedState>]) -> serde_json::Value {
    let mut body = json!({ "status": "ok" });
    let faults = reasons_by_group(brokers, |shared| (shared.archive_fault)());
    if !faults.is_empty() {
        body["archive_failing"] = json!(faults);
    }
    body
}

/// Kubernetes has one check for restarts and for traffic, and consumers have to reach full disks. Only a
/// leader counts as ready then, so that a single full follower still holds up the restarts of the others.
fn ignores_disks(brokers: &[Arc<SharedState>], uri: &Uri) -> bool {
    has_option(uri, "full_disks=ok") && brokers.iter().any(|shared| shared.status().role == Role::Leader)
}

fn not_ready_reason(shared: &SharedState, ignores_disks: bool) -> Option<String> {
    if let Some(obstacle) = (shared.obstacle)() {
        return Some(obstacle.to_owned());
    }
    let status = shared.status();
    view::not_ready_reason(&status).filter(|_| !status.ready || !ignores_disks)
}

/// Calls `reason` with each group, and collects the reasons that it returns by broker name.
fn reasons_by_group(
    brokers: &[Arc<SharedState>],
    reason: impl Fn(&SharedState) -> Option<String>,
) -> BTreeMap<String, String> {
    let reason = |shared: &Arc<SharedState>| Some((shared.broker_name.clone(), reason(shared)?));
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

async fn serving(State(shared): GroupStateArg) -> Response {
    any_serving(State([shared].into())).await
}

async fn any_serving(State(brokers): AllGroupStatesArg) -> Response {
    let is_serving = brokers.iter().any(|shared| (shared.is_serving)());
    let reason =
        "this node cannot serve clients: no leader is reachable, or the node is waiting for its first users";
    health_response((!is_serving).then(|| reason.to_owned()), "not serving")
}
