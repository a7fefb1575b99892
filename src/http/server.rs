//! Puts the routes of a node together, protects them and serves them.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use raftmq_admin::{Admin, NodeMember};
use raftmq_world::{Listener, World};
use tokio::task::JoinHandle;

use super::index::{unknown_method, unknown_path};
use super::listener::{GrpcHandler, LimitedListener, Peer};
use super::login::Gate;
use super::state::{self, SharedState};
use super::web_host::WebHost;
use super::{commit_log, dev, listener, operations, view, web_host};
use crate::config::BrokerArgs;
use crate::node::member::Member;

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
            let registrant = member.clone();
            let probed = member.clone();
            let examined = member.clone();
            let waiting = member.clone();
            let archiving = member.clone();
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
                source: Box::new(source),
            }
        };
        let shared = members.iter().map(shared).collect();
        let operations = operations::routes(members, &self.world);
        let first = members[0].clone();
        let gate = first.config().access.clone().filter(|access| access.is_enforced).map(|access| Gate {
            access,
            cluster: args.cluster.clone(),
            has_initial_users: first
                .config()
                .initial_users
                .as_ref()
                .is_some_and(|initial| !initial.accounts.is_empty()),
            users: Box::new(move || first.login_users()),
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
        let dev = args.dev.clone().map(dev::routes).unwrap_or_default();
        self.serve_sources(shared, operations.merge(log).merge(dev).merge(released), protection)
    }

    /// Serves the admin API of `brokers` in a new task. The first broker group is also served without the prefix
    /// `/brokers/<name>`.
    fn serve_sources(
        self,
        brokers: Vec<SharedState>,
        more_routes: Router,
        protection: Protection,
    ) -> AdminServer {
        let router = state::routes(brokers, protection.exposure).merge(more_routes);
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
