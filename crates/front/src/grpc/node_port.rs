//! Serves gRPC clients on the ports that belong to a whole node, whether or not it has a member of any broker group.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::{Accepted, Acceptor, Stream};
use tokio::time::{sleep, timeout};

use super::connection::{self, Entrance};
use super::opening::{Protocol, detect_protocol};
use super::tunnel::Tunnel;
use crate::group::group_context::GroupContext;
use crate::group::neighbours::LocalGroups;
use crate::group::process_context::ProcessContext;
use crate::limits::CONNECTION_IDLE_TIMEOUT;

/// The pause between attempts to listen doubles from the first value up to the second.
const LISTEN_PAUSE_MIN: Duration = Duration::from_millis(2);
const LISTEN_PAUSE_MAX: Duration = Duration::from_secs(1);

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
    pub(crate) async fn serve_admitted(self, stream: Stream, peer: SocketAddr) {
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
        } else if let Some(home) = best() {
            let state = process.open_grpc_connection(peer, stream.is_encrypted());
            Box::pin(connection::serve(home, Entrance::NodePort(groups), stream, state)).await;
        }
    }
}
