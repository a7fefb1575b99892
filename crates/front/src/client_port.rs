//! Hands each new connection on the client port to the protocol that it speaks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_world::{Accepted, Stream};
use tokio::time::timeout;

use crate::group::group_context::GroupContext;
use crate::grpc;
use crate::limits::CONNECTION_IDLE_TIMEOUT;
use crate::remoting::connection::spawn_connection;

/// Spawns a task that serves a connection until it closes. The connection id is assigned before the task starts, so ids increase
/// in the order in which connections are accepted.
pub(crate) fn serve_client(context: &Arc<GroupContext>, accepted: Accepted) {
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
            opened = timeout(CONNECTION_IDLE_TIMEOUT, detect_protocol(&context, stream, peer)) => opened,
            _ = context.has_closed_connections.wait() => return,
        };
        match opened.unwrap_or_else(|idle| Err(idle.into())) {
            // A broker that has begun to stop meanwhile may have closed its connections already.
            Ok(_) if context.replica.is_stopping() => {}
            Ok((stream, Protocol::Grpc)) => {
                Box::pin(grpc::connection::serve(context, None, stream, peer)).await
            }
            Ok((mut stream, Protocol::Remoting)) => {
                let inherited = stream.take_preserved();
                spawn_connection(&context, stream, id, peer, (permit, claim), inherited, None);
            }
            Err(error) => tracing::debug!(%peer, %error, "a new connection has ended during its handshake"),
        }
    });
}

enum Protocol {
    Remoting,
    Grpc,
}

/// Performs the TLS handshake if the client begins one, and then waits for the bytes that tell its protocol.
async fn detect_protocol(
    context: &GroupContext,
    stream: Stream,
    peer: SocketAddr,
) -> io::Result<(Stream, Protocol)> {
    let stream = context.process.world.network.secure_accepted(stream, peer).await?;
    // Only remoting connections outlive a process, and they go on in the middle of their bytes.
    if stream.is_inherited() {
        return Ok((stream, Protocol::Remoting));
    }
    let (stream, is_grpc) = stream.starts_with(raftmq_grpc::PREFACE_START).await?;
    Ok((stream, if is_grpc { Protocol::Grpc } else { Protocol::Remoting }))
}
