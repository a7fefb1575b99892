//! Serves one HTTP/2 connection. hyper runs each of its calls in a task of its own.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use raftmq_grpc::AuthorityMask;
use raftmq_grpc::framing::Executor;
use raftmq_world::{KeepAlive, Stream};
use tokio::time::timeout;

use super::clients;
use super::gateway::Gateway;
use super::legs::Legs;
use super::service::Service;
use crate::group::group_context::GroupContext;
use crate::group::neighbours::LocalGroups;
use crate::limits::{
    CONNECTION_IDLE_TIMEOUT, DRAIN_TIMEOUT, GRPC_CALLS_PER_CONNECTION_MAX, GRPC_HEADER_BYTES_MAX,
};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};

/// A Telemetry stream keeps a connection from being idle, so only probes reveal that its host is gone.
pub(super) const KEEP_ALIVE: KeepAlive =
    KeepAlive { after: Duration::from_secs(60), interval: Duration::from_secs(15), probes: 4 };

/// How long a member that is cut off refuses connections.
const REFUSE_TIME: Duration = Duration::from_secs(2);
/// How long it then accepts them, before it turns its clients away again.
const ACCEPT_TIME: Duration = Duration::from_secs(8);

/// Makes clients change to another member while this one is cut off. They try the same address first, so it has to fail for a moment.
/// It must not fail for long: the majority may be lost everywhere, and clients wait longer after each failed connection.
pub(crate) async fn turn_away_while_cut_off(context: Arc<GroupContext>) {
    let clients = &context.grpc_clients;
    loop {
        context.wait_for_cut_off(true).await;
        clients.set_turning_away(true);
        clients.advance_connections_to(ConnectionState::Ending);
        let _ = timeout(REFUSE_TIME, context.wait_for_cut_off(false)).await;
        clients.set_turning_away(false);
        let _ = timeout(ACCEPT_TIME, context.wait_for_cut_off(false)).await;
    }
}

/// The way by which a connection has come to its member.
pub(crate) enum Entrance {
    OwnPort(LocalGroups),
    /// A port that all members of the node share.
    NodePort(LocalGroups),
    /// Another node relays calls that are all for this broker group.
    Uplink,
}

/// Serves a connection until it ends, or until the member that owns the port stops.
pub(crate) async fn serve(
    port_group: Arc<GroupContext>,
    entrance: Entrance,
    stream: Stream,
    connection: Arc<GrpcConnection>,
) {
    port_group.grpc_clients.add_connection(connection.clone());
    let gateway =
        |groups| Some(Gateway::new(Legs::new(port_group.process.clone(), groups, connection.clone())));
    let (gateway, port_owners) = match entrance {
        Entrance::OwnPort(groups) => (gateway(groups), LocalGroups::default()),
        Entrance::NodePort(groups) => (gateway(groups.clone()), groups),
        Entrance::Uplink => (None, LocalGroups::default()),
    };
    let is_turned_away = port_group.grpc_clients.is_turning_away() && port_owners.running().len() <= 1;
    let service = Arc::new(Service {
        port_group: port_group.clone(),
        gateway,
        port_owners,
        connection: connection.clone(),
    });
    // A broker that has begun to stop may have ended its connections already.
    let is_served =
        !port_group.replica.is_stopping() && !is_turned_away && stream.keep_alive(KEEP_ALIVE).is_ok();
    // The orderly end of an uplink does not show that its answer has reached the client.
    if is_served && run(&service, stream).await && service.gateway.is_some() {
        connection.was_for_one_call.store(true, Ordering::Relaxed);
    }
    clients::remove_connection(&port_group, &connection);
}

/// Returns true if the peer has made a single call, and has closed the connection in order after its answer.
async fn run(service: &Arc<Service>, stream: Stream) -> bool {
    let connection = &service.connection;
    let socket = stream.into_socket();
    let call_count = AtomicU64::new(0);
    let calls = service_fn(|request| {
        call_count.fetch_add(1, Ordering::Relaxed);
        let service = service.clone();
        // The box saves copies of the large future, which hyper and tokio move several times.
        Box::pin(async move { Ok::<_, Infallible>(service.serve_call(request).await) })
    });
    let mut builder = Builder::new(Executor);
    builder
        .max_concurrent_streams(GRPC_CALLS_PER_CONNECTION_MAX)
        .max_header_list_size(GRPC_HEADER_BYTES_MAX)
        .auto_date_header(false);
    // A client that gives up many waiting calls at once must not look like an attack on HTTP/2.
    builder.max_pending_accept_reset_streams(1024);
    let masked = tokio::io::join(AuthorityMask::new(Stream::other(socket.clone())), Stream::other(socket));
    let mut serving = Box::pin(builder.serve_connection(TokioIo::new(masked), calls));
    let serve_and_drain = async {
        tokio::select! {
            ended = &mut serving => return ended.map(|()| connection.open_calls.get() == 0),
            () = connection.wait_for(ConnectionState::Ending) => {}
            () = wait_until_idle(connection) => {}
        }
        // Clients repeat no call that a closing connection loses, so the calls that are on their way are still served.
        serving.as_mut().graceful_shutdown();
        timeout(DRAIN_TIMEOUT, serving).await.unwrap_or(Ok(())).map(|()| false)
    };
    // A closed connection must write nothing more, as its user may have lost the right to the answers.
    let ended = tokio::select! {
        biased;
        () = connection.wait_for(ConnectionState::Closed) => Ok(false),
        ended = serve_and_drain => ended,
    };
    if let Err(error) = &ended {
        tracing::debug!(peer = %connection.peer, %error, "closing a gRPC connection");
    }
    ended.unwrap_or(false) && call_count.load(Ordering::Relaxed) == 1
}

async fn wait_until_idle(connection: &GrpcConnection) {
    loop {
        let active_ms = connection.active_ms.load(Ordering::Relaxed);
        tokio::time::sleep(CONNECTION_IDLE_TIMEOUT).await;
        let is_idle =
            connection.open_calls.get() == 0 && connection.active_ms.load(Ordering::Relaxed) == active_ms;
        // A slice of the log keeps its segment on the disk, so it must not wait for ever.
        if is_idle || connection.is_stalled() {
            return;
        }
    }
}
