//! Connects `/api/v1` and the web UI to this node: its members, its logins and its host names.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use raftmq_api::text::quoted;
use raftmq_api::{Problem, ProblemKind, Service};
use raftmq_cluster::layout::{Layout, NodeRecord};
use raftmq_cluster::level9::MissedUsers;
use raftmq_front::BrokerServer;
use raftmq_service::{Admin, Caller, NodeMember, NodeParts};
use raftmq_world::Clock;
use tokio::sync::watch;

use super::listener::Peer;
use super::login::{Authenticator, host_name, logout_cookie};
use super::paths::{is_probe, without_broker};
use super::response::error_response;
use crate::config::BrokerArgs;
use crate::config::catalog::Catalog;
use crate::node::member::{Member, NodeResources};
use crate::node::member_set::MemberSet;
use crate::security::Security;

/// Nobody can register a name with one of these endings in the public DNS.
const PRIVATE_SUFFIXES: [&str; 5] = [".localhost", ".local", ".internal", ".home.arpa", ".svc"];

impl NodeMember for Member {
    fn broker_name(&self) -> &str {
        self.name()
    }

    fn server(&self) -> Result<BrokerServer, String> {
        self.running().map(|running| running.server)
    }

    fn obstacle(&self) -> Option<&'static str> {
        Member::obstacle(self)
    }

    fn known_missed_changes(&self) -> Option<MissedUsers> {
        self.user_confirmation().changes()
    }
}

pub(crate) fn new_admin(
    members: &Arc<MemberSet>,
    resources: &NodeResources,
    security: Security,
    record: NodeRecord,
    layout: watch::Sender<Option<Arc<Layout>>>,
) -> Arc<Admin> {
    let args = &resources.args;
    let addresses = args.certified_addresses();
    let listed = members.clone();
    let registering = members.clone();
    let node = Arc::new(raftmq_cluster::Node {
        world: resources.process.world().clone(),
        cluster: args.cluster.clone(),
        node_id: args.id,
        name_servers: Box::new(move || registering.first().name_servers()),
        record,
        joins_cluster: args.join_cluster.is_some(),
        layout,
        settings: Box::new(Catalog {
            described: args.described.clone(),
            group_values: args.group_values.clone(),
        }),
        access: members.first().config().access.clone().filter(|access| access.is_enforced),
        exposure: args.exposure(),
        certificate_faults: Box::new(move || security.certificate_faults(&addresses)),
    });
    let members =
        move || listed.placed().iter().map(|member| member.clone() as Arc<dyn NodeMember>).collect();
    Admin::new(NodeParts { node, members: Box::new(members) })
}

pub(super) struct WebHost {
    pub(super) admin: Arc<Admin>,
    pub(super) authenticator: Option<Arc<Authenticator>>,
    /// The names that operators have given to the nodes.
    pub(super) host_names: Vec<String>,
    pub(super) clock: Arc<dyn Clock>,
}

/// Returns the host names in a node's settings.
pub(super) fn host_names(args: &BrokerArgs) -> Vec<String> {
    let members = args.peers.iter().map(|peer| &peer.raft);
    let addresses =
        members.chain(&args.advertise).chain(args.namesrv.iter().flatten()).chain(&args.admin_hosts);
    let hosts = addresses.map(|address| address.rsplit_once(':').map_or(&**address, |(host, _)| host));
    hosts.map(|host| host.trim_end_matches('.').to_lowercase()).collect()
}

/// Returns false for a name that a stranger may own. Such a name can be made to resolve to this node (DNS rebinding), and the
/// stranger's page in an operator's browser could then read messages.
fn is_own_name(host: &str, known: &[String]) -> bool {
    let host = host.trim_end_matches('.').to_lowercase();
    !host.contains('.')
        || host.parse::<IpAddr>().is_ok()
        || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix))
        || known.contains(&host)
}

/// Returns the reason for refusing a host name that is not [the node's own](is_own_name).
fn unknown_host(host: &str) -> String {
    let remedy = "use the node's IP address, add the host name to admin_hosts, or turn on access control";
    format!("this node does not know the host name {}: {remedy}", quoted(host))
}

/// Guards the paths of a node that has no access control. Probes, scrapes and the state of a broker group pass under any
/// name, as load balancers and service discovery choose their own. These paths show no messages.
pub(super) async fn refuse_foreign_hosts(
    State(known): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    let host = host_name(request.headers());
    let path = request.uri().path();
    let is_state = request.method().is_safe() && without_broker(path) == "/cluster";
    if is_own_name(host, &known) || is_probe(&request) || path == "/metrics" || is_state {
        return next.run(request).await;
    }
    error_response(StatusCode::FORBIDDEN, "forbidden", unknown_host(host))
}

fn peer_of(request: &Parts) -> Result<&Peer, Problem> {
    let peer = request.extensions.get::<ConnectInfo<Peer>>();
    peer.map(|ConnectInfo(peer)| peer)
        .ok_or_else(|| ProblemKind::Failed.with("the request has no connection"))
}

impl raftmq_web::Host for WebHost {
    fn session(&self, request: &Parts) -> Result<Arc<dyn Service>, Problem> {
        let (address, host) = (peer_of(request)?.address, host_name(&request.headers));
        let principal = match &self.authenticator {
            Some(authenticator) => Some(authenticator.identify(
                &request.headers,
                address,
                Some(&format!("{} {}", request.method, request.uri.path())),
            )?),
            None if is_own_name(host, &self.host_names) => None,
            None => return Err(ProblemKind::Forbidden.with(unknown_host(host))),
        };
        Ok(self.admin.session(Caller { principal, address }))
    }

    fn log_in(&self, request: &Parts, name: &str, secret: &str) -> Result<String, Problem> {
        let authenticator = self.authenticator.as_ref().ok_or_else(|| {
            ProblemKind::Refused
                .with("access control is off, so there is no login, and you do not need to log in")
        })?;
        authenticator.log_in(name, secret, peer_of(request)?)
    }

    fn log_out(&self, request: &Parts) -> String {
        peer_of(request).map(logout_cookie).unwrap_or_default()
    }

    fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_of_operations_is_current() {
        use raftmq_access::{Actions, Role};
        use raftmq_api::Permission;

        let description = raftmq_api::openapi();
        let row = |spec: &raftmq_api::Spec| {
            let summary =
                description["paths"][spec.path][spec.method.to_lowercase()]["summary"].as_str().unwrap();
            let needs = match spec.permission {
                Permission::Role(Role::View) => String::new(),
                Permission::Group(actions) => Actions::of(actions).names().join(" or "),
                other => other.describe(),
            };
            format!("| `{} {}` | {summary} | {needs} |\n", spec.method, spec.path)
        };
        let rows: String = raftmq_api::OPERATIONS.iter().map(row).collect();
        crate::generated_pages::check_page(
            "docs/reference/api.md",
            &format!("\n| request | operation | also needs |\n|---|---|---|\n{rows}\n"),
        );
    }

    #[test]
    fn names_that_strangers_can_own_are_refused() {
        let is_own = |host| is_own_name(host, &["mq1.example.com".to_owned()]);
        assert!(
            [
                "localhost",
                "mq1",
                "10.0.0.1",
                "::1",
                "MQ1.example.com.",
                "raftmq.default.svc",
                "a.svc.cluster.local"
            ]
            .into_iter()
            .all(is_own)
        );
        assert!(
            !["example.com", "127.0.0.1.example.com", "localhost.example.com", "mq1.example.com.evil.org"]
                .into_iter()
                .any(is_own)
        );
    }
}
