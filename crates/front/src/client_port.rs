//! Hands each new connection of a client to the protocol that it speaks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::{Accepted, Acceptor, Stream};
use tokio::time::{sleep, timeout};

use crate::group::group_context::GroupContext;
use crate::group::neighbours::LocalGroups;
use crate::group::process_context::ProcessContext;
use crate::grpc;
use crate::grpc::connection::Entrance;
use crate::grpc::opening::{Protocol, detect_protocol};
use crate::grpc::tunnel::Tunnel;
use crate::grpc::uplink::Greeting;
use crate::limits::CONNECTION_IDLE_TIMEOUT;
use crate::remoting::connection::spawn_connection;

/// A node sends its whole greeting at once.
const GREETING_TIME_MAX: Duration = Duration::from_secs(1);
/// The pause between attempts to listen doubles from the first value up to the second.
const LISTEN_PAUSE_MIN: Duration = Duration::from_millis(2);
const LISTEN_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Spawns a task that serves a connection until it closes. The connection id is assigned before the task starts, so ids increase
/// in the order in which connections are accepted.
pub(crate) fn serve_client(context: &Arc<GroupContext>, groups: LocalGroups, accepted: Accepted) {
    let Accepted { stream, peer, permit } = accepted;
    let Some(claim) = context.process.admit_connection(peer) else { return };
    if let Err(error) = stream.reset_unless_shut() {
        tracing::debug!(%peer, %error, "a new connection has ended before it could be served");
    }
    let id = context.process.next_connection_id();
    let context = context.clone();
    raftmq_world::spawn(async move {
        let opened = tokio::select! {
            biased;
            opened = timeout(CONNECTION_IDLE_TIMEOUT, detect_protocol(&context.process, stream, peer)) => opened,
            _ = context.has_closed_connections.wait() => return,
        };
        match opened.unwrap_or_else(|idle| Err(idle.into())) {
            // A broker that has begun to stop meanwhile may have closed its connections already.
            Ok(_) if context.replica.is_stopping() => {}
            // The port has served gRPC clients before this member began to copy its log.
            Ok((stream, Protocol::Grpc)) if !context.replica.group().has_joined() => {
                let process = context.process.clone();
                drop(context);
                Box::pin(NodePort { process, groups }.serve_admitted(stream, peer)).await;
            }
            Ok((stream, Protocol::Grpc)) => {
                let state = context.process.open_grpc_connection(peer, stream.is_encrypted());
                Box::pin(grpc::connection::serve(context, Entrance::OwnPort(groups), stream, state)).await;
            }
            Ok((mut stream, Protocol::Uplink)) => {
                let greeting =
                    Box::pin(timeout(GREETING_TIME_MAX, Greeting::accept(&context, &mut stream))).await;
                drop(permit);
                drop(claim);
                match greeting.unwrap_or_else(|late| Err(late.into())) {
                    Ok((greeting, client)) => {
                        Box::pin(serve_uplink(context, groups, stream, greeting, client)).await
                    }
                    Err(error) => tracing::debug!(%peer, %error, "an uplink is refused"),
                }
            }
            Ok((mut stream, Protocol::Remoting)) => {
                let inherited = stream.take_preserved();
                spawn_connection(&context, stream, id, peer, (permit, claim), inherited, None);
            }
            Err(error) => tracing::debug!(%peer, %error, "a new connection has ended during its handshake"),
        }
    });
}

/// Serves the uplink of another node, which counts as a connection of that node's client.
async fn serve_uplink(
    context: Arc<GroupContext>,
    groups: LocalGroups,
    stream: Stream,
    greeting: Greeting,
    peer: SocketAddr,
) {
    let process = context.process.clone();
    if let Some(_permit) = process.connection_limit.try_admit(peer)
        && let Some(_claim) = process.admit_connection(peer)
    {
        let entrance = if greeting.broker.is_some() { Entrance::Uplink } else { Entrance::OwnPort(groups) };
        let state = process.open_grpc_connection(peer, greeting.is_encrypted);
        grpc::connection::serve(context, entrance, stream, state).await;
    }
}

/// Serves gRPC clients on the ports that belong to a whole node, whether or not it has a member of any broker group.
#[derive(Clone)]
pub struct NodePort {
    pub process: Arc<ProcessContext>,
    pub groups: LocalGroups,
}

impl NodePort {
    /// Serves a gRPC connection of the HTTP port until it ends.
    pub async fn serve_grpc(self, stream: Stream, peer: SocketAddr) {
        if let Some(_permit) = self.process.connection_limit.try_admit(peer)
            && let Some(_claim) = self.process.admit_connection(peer)
        {
            self.serve_admitted(stream, peer).await;
        }
    }

    /// Keeps the client port open for gRPC while the node has no member there, and resets other connections. It begins as soon
    /// as the last member has released the address, and ends when the future is dropped.
    pub fn listen(self, address: SocketAddr) -> impl Future<Output = ()> {
        let mut listener = self.process.world.network.listen(address);
        async move {
            let mut pause = LISTEN_PAUSE_MIN;
            let acceptor = loop {
                match listener {
                    Ok(listener) => break Acceptor::new(listener, self.process.connection_limit.clone()),
                    Err(error) => {
                        tracing::debug!(%address, %error, "the client port is not free for gRPC clients")
                    }
                }
                sleep(pause).await;
                pause = (pause * 2).min(LISTEN_PAUSE_MAX);
                listener = self.process.world.network.listen(address);
            };
            loop {
                raftmq_world::spawn(self.clone().serve_accepted(acceptor.next().await));
            }
        }
    }

    async fn serve_accepted(self, Accepted { stream, peer, permit: _permit }: Accepted) {
        if let Some(_claim) = self.process.admit_connection(peer)
            && stream.reset_unless_shut().is_ok()
            && let Ok(Ok((stream, Protocol::Grpc))) =
                timeout(CONNECTION_IDLE_TIMEOUT, detect_protocol(&self.process, stream, peer)).await
        {
            self.serve_admitted(stream, peer).await;
        }
    }

    /// Gives the connection to a member that serves, if possible on this node.
    async fn serve_admitted(self, stream: Stream, peer: SocketAddr) {
        let Self { process, groups } = self;
        let is_fit = |own: &GroupContext| own.is_serving() && !own.is_retired(&own.config.broker_name);
        let best = || groups.running().into_iter().min_by_key(|own| (!is_fit(own), !own.is_first_of_node()));
        // A member that has lost its leader turns its clients away by itself.
        if best().is_none_or(|own| !is_fit(&own) && !own.replica.group().has_joined())
            && let Some(tunnel) = Tunnel::open(&process, peer, stream.is_encrypted()).await
        {
            if let Err(error) = tunnel.pass(stream).await {
                tracing::debug!(%peer, %error, "a gRPC connection to another node has ended");
            }
        } else if let Some(port_group) = best() {
            let state = process.open_grpc_connection(peer, stream.is_encrypted());
            Box::pin(grpc::connection::serve(port_group, Entrance::NodePort(groups), stream, state)).await;
        }
    }
}
