//! Sends requests to a client: directly if it is connected to this member of the Raft group, and otherwise through the member
//! that it is connected to.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_broker::clients::{Connection, id_at_accepting_broker, remote_connection_id};
use raftmq_remoting::{Command, Ext};

use crate::network::calls::CallError;
use crate::network::channel::Channel;
use crate::network::grpc_client::GrpcClient;
use crate::network::mux::MuxSession;

/// Ext field of commands between members: the client's connection id at the member to which the client is connected.
pub(crate) const CLIENT_CONNECTION_FIELD: &str = "clientConnection";
/// Ext field of commands between members: the client's address.
pub(crate) const CLIENT_ADDRESS_FIELD: &str = "clientAddress";
/// Ext field of commands between members: present if the client uses gRPC.
const CLIENT_GRPC_FIELD: &str = "clientGrpc";
/// Ext field of commands between members: present if the client's subscriptions are partial.
const CLIENT_PARTIAL_FIELD: &str = "clientPartial";

/// Connection of a client to any member of the group.
pub(crate) enum ClientConnection {
    /// The client is connected to this member.
    Local(Arc<Channel>),
    /// The client is connected to this member, with gRPC.
    Grpc(Arc<GrpcClient>),
    /// The client is connected to another member.
    Remote(RemoteClient),
}

/// A client that is connected to another member.
pub(crate) struct RemoteClient {
    /// The id by which this member refers to the client's connection.
    pub(crate) id: u64,
    /// The id by which the other member refers to the client's connection.
    remote_id: u64,
    address: SocketAddr,
    is_grpc: bool,
    has_partial_subscriptions: bool,
    mux: Arc<MuxSession>,
}

impl RemoteClient {
    /// Returns the client whose requests the member at the other end of `mux` forwards over `channel`.
    pub(super) fn behind(channel: &Channel, mux: Arc<MuxSession>) -> Self {
        Self {
            id: channel.id,
            remote_id: id_at_accepting_broker(channel.id),
            address: channel.peer,
            is_grpc: false,
            has_partial_subscriptions: false,
            mux,
        }
    }

    /// Returns the client that a command of the member at the other end of `mux` names in its `fields`.
    pub(crate) fn named_in(fields: &Ext, mux_number: u64, mux: &Arc<MuxSession>) -> Option<Self> {
        let remote_id = fields.get(CLIENT_CONNECTION_FIELD)?.parse().ok()?;
        let address = fields.get(CLIENT_ADDRESS_FIELD)?.parse().ok()?;
        let is_grpc = fields.get(CLIENT_GRPC_FIELD).is_some();
        Some(Self {
            id: remote_connection_id(mux_number, remote_id),
            remote_id,
            address,
            is_grpc,
            has_partial_subscriptions: fields.get(CLIENT_PARTIAL_FIELD).is_some(),
            mux: mux.clone(),
        })
    }
}

impl ClientConnection {
    /// Adds the fields by which other members know this client of this member.
    pub(crate) fn name_in(&self, fields: &mut Ext) {
        fields
            .set(CLIENT_CONNECTION_FIELD, &self.id().to_string())
            .set(CLIENT_ADDRESS_FIELD, &self.address().to_string());
        if self.is_grpc() {
            fields.set(CLIENT_GRPC_FIELD, "true");
        }
        if self.has_partial_subscriptions() {
            fields.set(CLIENT_PARTIAL_FIELD, "true");
        }
    }

    /// Sends the client a request and waits for the answer, whose response code may be an error.
    pub(crate) async fn call(&self, mut request: Command, max_wait: Duration) -> Result<Command, CallError> {
        match self {
            Self::Local(channel) => channel.call(request, max_wait).await,
            Self::Grpc(client) => client.call(request, max_wait).await,
            Self::Remote(remote) => {
                request.ext.set(CLIENT_CONNECTION_FIELD, &remote.remote_id.to_string());
                remote.mux.call(request, max_wait).await
            }
        }
    }

    /// Sends the client a command that needs no answer. Returns false if the command is dropped here, for example because too
    /// much output is buffered.
    pub(crate) fn send_oneway(&self, mut command: Command) -> bool {
        match self {
            Self::Local(channel) if channel.is_congested() || !channel.has_share_for(&command) => {
                return false;
            }
            Self::Local(channel) => channel.send_oneway(&mut command),
            Self::Grpc(client) => return client.send_oneway(&command),
            Self::Remote(remote) if remote.mux.is_congested() => return false,
            Self::Remote(remote) => {
                command.ext.set(CLIENT_CONNECTION_FIELD, &remote.remote_id.to_string());
                remote.mux.send_oneway(&command);
            }
        }
        !self.is_closed()
    }

    /// Returns the channel of a remoting client that is connected to this member.
    pub(crate) fn local_channel(&self) -> Option<&Arc<Channel>> {
        match self {
            Self::Local(channel) => Some(channel),
            Self::Grpc(_) | Self::Remote(_) => None,
        }
    }
}

impl Connection for ClientConnection {
    fn is_grpc(&self) -> bool {
        matches!(self, Self::Grpc(_) | Self::Remote(RemoteClient { is_grpc: true, .. }))
    }

    fn has_partial_subscriptions(&self) -> bool {
        match self {
            Self::Local(_) => false,
            Self::Grpc(client) => !client.has_listed_topics.load(Ordering::Relaxed),
            Self::Remote(remote) => remote.has_partial_subscriptions,
        }
    }

    fn id(&self) -> u64 {
        match self {
            Self::Local(channel) => channel.id,
            Self::Grpc(client) => client.id,
            Self::Remote(remote) => remote.id,
        }
    }

    fn address(&self) -> SocketAddr {
        match self {
            Self::Local(channel) => channel.peer,
            Self::Grpc(client) => client.connection.peer,
            Self::Remote(remote) => remote.address,
        }
    }

    fn is_closed(&self) -> bool {
        match self {
            Self::Local(channel) => channel.is_closed(),
            Self::Grpc(client) => client.has_ended.load(Ordering::Acquire),
            Self::Remote(remote) => remote.mux.is_closed(),
        }
    }
}
