//! The table of the gRPC connections of one broker, and of the clients on them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_grpc::Metadata;
use raftmq_world::hash::HashMap;

use crate::network::grpc_client::{ClientKey, GrpcClient, client_key};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};

#[derive(Default)]
pub(crate) struct GrpcClients(Mutex<Table>);

#[derive(Default)]
struct Table {
    connections: HashMap<u64, Arc<GrpcConnection>>,
    is_turning_away: bool,
    /// The clients by the id of their connection, and by their user and client id.
    by_connection: BTreeMap<u64, BTreeMap<ClientKey, Arc<GrpcClient>>>,
    by_id: HashMap<u64, Arc<GrpcClient>>,
}

impl GrpcClients {
    pub(crate) fn add_connection(&self, connection: Arc<GrpcConnection>) {
        self.0.lock().connections.insert(connection.id, connection);
    }

    /// Returns true while clients are told to connect to another member.
    pub(crate) fn is_turning_away(&self) -> bool {
        self.0.lock().is_turning_away
    }

    pub(crate) fn set_turning_away(&self, is_turning_away: bool) {
        self.0.lock().is_turning_away = is_turning_away;
    }

    /// Removes a connection, and returns its clients.
    pub(crate) fn remove_connection(&self, id: u64) -> Vec<Arc<GrpcClient>> {
        let mut table = self.0.lock();
        table.connections.remove(&id);
        table.by_connection.get(&id).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    pub(crate) fn connections(&self) -> Vec<Arc<GrpcConnection>> {
        self.0.lock().connections.values().cloned().collect()
    }

    pub(crate) fn advance_connections_to(&self, state: ConnectionState) {
        self.connections().iter().for_each(|connection| connection.advance_to(state));
    }

    pub(crate) fn connection_count(&self) -> usize {
        self.0.lock().connections.len()
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<GrpcClient>> {
        self.0.lock().by_id.get(&id).cloned()
    }

    pub(crate) fn find(&self, connection: u64, caller: &Metadata) -> Option<Arc<GrpcClient>> {
        self.0.lock().by_connection.get(&connection)?.get(&client_key(caller)).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<GrpcClient>> {
        self.0.lock().by_id.values().cloned().collect()
    }

    /// Adds a client, and returns the one that its connection has with its client id. Returns `None` if the connection or the
    /// table has as many as allowed.
    pub(crate) fn add(
        &self,
        client: GrpcClient,
        of_connection_max: usize,
        max: usize,
    ) -> Option<Arc<GrpcClient>> {
        let Table { by_connection, by_id, .. } = &mut *self.0.lock();
        let of_connection = by_connection.get(&client.connection.id);
        if let Some(present) = of_connection.and_then(|clients| clients.get(&client.key)) {
            return Some(present.clone());
        }
        if of_connection.map_or(0, BTreeMap::len) >= of_connection_max || by_id.len() >= max {
            return None;
        }
        let client = Arc::new(client);
        by_connection.entry(client.connection.id).or_default().insert(client.key.clone(), client.clone());
        by_id.insert(client.id, client.clone());
        Some(client)
    }

    /// Returns false if the client was removed before.
    pub(crate) fn remove(&self, client: &GrpcClient) -> bool {
        let Table { by_connection, by_id, .. } = &mut *self.0.lock();
        let Some(of_connection) = by_id.remove(&client.id).and(by_connection.get_mut(&client.connection.id))
        else {
            return false;
        };
        of_connection.remove(&client.key);
        if of_connection.is_empty() {
            by_connection.remove(&client.connection.id);
        }
        true
    }
}
