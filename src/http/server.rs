//! Puts the routes of a node together, protects them and serves them.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use raftmq_cluster::reachable_address;
use raftmq_service::{Admin, NodeMember};
use raftmq_world::{Listener, World};
use tokio::task::JoinHandle;

use super::index::{unknown_method, unknown_path};
use super::listener::{GrpcHandler, LimitedListener, Peer};
use super::login::Authenticator;
use super::state::{self, NodeState, SharedState};
use super::web_host::WebHost;
use super::{commit_log, dev, group_routes, listener, operations, view, web_host};
use crate::http_client::group::BrokerList;
use crate::node::member::{Member, NodeResources};
use crate::node::member_set::MemberSet;

/// The listening socket of the admin API before its server starts.
pub(crate) struct BoundListener {
    listener: Listener,
    addr: SocketAddr,
    world: World,
}

/// How the admin API is protected.
#[derive(Default)]
struct Protection {
    authenticator: Option<Arc<Authenticator>>,
    /// The names that operators have given to the nodes. Without an authenticator, other public names are refused.
    host_names: Arc<[String]>,
    /// The routes that check their callers themselves.
    web: Router,
}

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

    /// Starts the server for a node's members. Paths without a broker name are about the node's first broker group.
    /// `released` returns further routes for the members that it gets.
    pub(crate) fn serve(
        self,
        members: &Arc<MemberSet>,
        resources: &NodeResources,
        admin: Arc<Admin>,
        released: fn(&[Arc<Member>], Arc<Admin>, &World) -> Router,
    ) -> AdminServer {
        let args = &resources.args;
        let segment_bytes = args.segment_size;
        let own_address =
            reachable_address(&self.addr.to_string(), args.member_address().unwrap_or_default());
        let shared = move |member: &Arc<Member>| {
            let config = member.config();
            let registrant = member.clone();
            let probed = member.clone();
            let examined = member.clone();
            let waiting = member.clone();
            let archiving = member.clone();
            let moving = member.clone();
            let (node_id, member) = (config.node_id, member.clone());
            let source = move || match member.running() {
                Ok(serving) => serving.group.status(),
                Err(reason) => view::stopped_status(node_id, segment_bytes, reason),
            };
            SharedState {
                cluster: config.cluster.clone(),
                broker_name: config.broker_name.clone(),
                name_servers: Box::new(move || registrant.name_servers()),
                is_serving: Box::new(move || probed.server().is_ok_and(|server| server.is_serving())),
                obstacle: Box::new(move || examined.obstacle()),
                waits_for_space: Box::new(move || waiting.waits_for_space()),
                archive_fault: Box::new(move || archiving.server().ok()?.broker().archiver().fault()),
                idle_at: moving.is_idle().then(|| own_address.clone()),
                is_in_transit: Box::new(move || moving.is_in_transit()),
                source: Box::new(source),
            }
        };
        let node = node_state(members, resources, admin.clone());
        let operations = admin.clone();
        let first = members.first();
        let logins = members.clone();
        let authenticator =
            first.config().access.clone().filter(|access| access.is_enforced).map(|access| Authenticator {
                access,
                cluster: args.cluster.clone(),
                has_initial_users: first
                    .config()
                    .initial_users
                    .as_ref()
                    .is_some_and(|initial| !initial.accounts.is_empty()),
                users: Box::new(move || logins.first().login_users()),
                trusts_loopback: args.security.admin_trust_loopback,
                failures: Default::default(),
            });
        let authenticator = authenticator.map(Arc::new);
        let (host_names, clock) = (web_host::host_names(args), self.world.clock.clone());
        let protection = Protection {
            host_names: host_names.as_slice().into(),
            web: raftmq_web::routes(Arc::new(WebHost {
                admin,
                authenticator: authenticator.clone(),
                host_names,
                clock,
            })),
            authenticator,
        };
        let dev = args.dev.clone().map(dev::routes).unwrap_or_default();
        let of_node = operations::routes(members, &self.world).merge(dev);
        let world = self.world.clone();
        let routes = group_routes::following(members.clone(), move |first, placed| {
            let idle = Some(first).filter(|first| first.is_idle());
            let members: Vec<_> = idle.into_iter().chain(placed).cloned().collect();
            let of_members = commit_log::routes(&members, &world.threads, &operations).merge(released(
                &members,
                operations.clone(),
                &world,
            ));
            let brokers = members.iter().map(&shared).collect();
            protection.routes(brokers, node.clone(), of_members.merge(of_node.clone()))
        });
        self.serve_routes(
            routes,
            args.security.max_connections_per_address,
            Some(grpc_handler(resources.port())),
        )
    }

    /// Serves protected routes in a new task. `connections_per_address` is 0 for any number. `grpc` serves gRPC clients,
    /// which are checked like those on the client port.
    fn serve_routes(
        self,
        router: Router,
        connections_per_address: usize,
        grpc: Option<GrpcHandler>,
    ) -> AdminServer {
        let listener = LimitedListener::new(self.listener, self.world.network, connections_per_address, grpc);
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

impl Protection {
    /// Returns all routes with their guards. The first broker group is also served without the prefix `/brokers/<name>`.
    /// The authenticator learns the role that a request needs from the route that has matched, so it has to be part of this router.
    fn routes(&self, brokers: Vec<SharedState>, node: NodeState, more_routes: Router) -> Router {
        let router = state::routes(brokers, node).merge(more_routes);
        let router = router.fallback(unknown_path).method_not_allowed_fallback(unknown_method);
        let router = match self.authenticator.clone() {
            Some(authenticator) => authenticator.guard(router),
            None => router.layer(from_fn_with_state(self.host_names.clone(), web_host::refuse_foreign_hosts)),
        };
        let router = router.merge(self.web.clone()).layer(from_fn(raftmq_web::redirect_browsers));
        router.layer(from_fn(listener::run_in_turn))
    }
}

fn node_state(members: &Arc<MemberSet>, resources: &NodeResources, admin: Arc<Admin>) -> NodeState {
    let members = members.clone();
    let layout = resources.layout.clone();
    let own = resources.args.id;
    let lacking_replica = move || layout.borrow().as_ref()?.lacking_replica(own).cloned();
    let layout = resources.layout.clone();
    let broker_list = move || {
        let Some(layout) = layout.borrow().clone() else { return BrokerList::default() };
        let http = |node: &u64| Some(layout.nodes.get(node)?.http.clone());
        let elsewhere = layout.live_groups().filter(|(name, _)| members.get(name).is_none());
        let elsewhere =
            elsewhere.map(|(name, group)| (name.clone(), group.nodes.iter().filter_map(http).collect()));
        BrokerList { home: Some(layout.first_group.clone()), elsewhere: elsewhere.collect() }
    };
    NodeState {
        exposure: resources.args.exposure(),
        obstacle: Arc::new(move || admin.cluster.obstacle()),
        lacking_replica: Arc::new(lacking_replica),
        broker_list: Arc::new(broker_list),
    }
}

fn grpc_handler(port: raftmq_front::NodePort) -> GrpcHandler {
    Arc::new(move |stream, peer| drop(raftmq_world::spawn(port.clone().serve_grpc(stream, peer))))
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

#[cfg(test)]
mod tests;
