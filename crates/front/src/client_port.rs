//! Hands each new connection on the client port to the protocol that it speaks.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::{Accepted, Stream};
use tokio::time::timeout;

use crate::group::group_context::GroupContext;
use crate::group::neighbours::LocalGroups;
use crate::grpc;
use crate::grpc::connection::Entrance;
use crate::grpc::node_port::NodePort;
use crate::grpc::opening::{Protocol, detect_protocol};
use crate::grpc::uplink::Greeting;
use crate::limits::CONNECTION_IDLE_TIMEOUT;
use crate::remoting::connection::spawn_connection;

/// A node sends its whole greeting at once.
const GREETING_TIME_MAX: Duration = Duration::from_secs(1);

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
            Ok((stream, Protocol::Uplink)) => {
                if let Err(error) = Box::pin(serve_uplink(context, groups, stream, (permit, claim))).await {
                    tracing::debug!(%peer, %error, "an uplink is refused");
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
    mut stream: Stream,
    of_node: impl Send,
) -> io::Result<()> {
    let process = context.process.clone();
    let (greeting, peer) = timeout(GREETING_TIME_MAX, Greeting::accept(&context, &mut stream)).await??;
    drop(of_node);
    if let Some(_permit) = process.connection_limit.try_admit(peer)
        && let Some(_claim) = process.admit_connection(peer)
    {
        let entrance = if greeting.broker.is_some() { Entrance::Uplink } else { Entrance::OwnPort(groups) };
        let state = process.open_grpc_connection(peer, greeting.is_encrypted);
        grpc::connection::serve(context, entrance, stream, state).await;
    }
    Ok(())
}
