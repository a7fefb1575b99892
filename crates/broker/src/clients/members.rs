//! The members of one producer or consumer group, by connection and by client id.
//!
//! Brokers forward client registrations to each other, so a client that is connected to several brokers appears here with several
//! connections. The *origin* of a connection is the broker that accepted it. To count such a client only once, only the
//! connections of one origin count as members (are *present*): the origin that has the most connections with that client id. Two
//! clients that share an id have two connections at the same origin, and therefore still count as two members.

use raftmq_world::hash::HashMap;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::data::{Client, Connection};
use super::subscriptions::MemberSubscriptions;

/// A connection id holds its origin (the broker that accepted the connection) in the bits from this position up.
const CONNECTION_ORIGIN_SHIFT: u32 = 40;

/// Returns the broker that accepted a connection: 0 for this one, otherwise the number of the link over which another
/// broker forwards the client's registrations.
pub fn accepting_broker(connection: u64) -> u64 {
    connection >> CONNECTION_ORIGIN_SHIFT
}

/// Returns the local id of a connection that another broker accepted. `link` is the number of the link to that broker,
/// and `connection` the id that the other broker uses.
pub fn remote_connection_id(link: u64, connection: u64) -> u64 {
    debug_assert!(link > 0, "link 0 stands for this broker");
    link << CONNECTION_ORIGIN_SHIFT | id_at_accepting_broker(connection)
}

pub fn id_at_accepting_broker(connection: u64) -> u64 {
    connection & ((1 << CONNECTION_ORIGIN_SHIFT) - 1)
}

/// One connection of a client that belongs to the group.
pub(super) struct Member<C: Connection> {
    pub(super) client: Client<C>,
    pub(super) last_heartbeat_ms: u64,
    /// `None` for a producer, and for a consumer whose heartbeats had no subscriptions yet.
    pub(super) subscriptions: Option<MemberSubscriptions>,
    /// True if this connection counts as a member; see the module documentation.
    is_present: bool,
}

impl<C: Connection> Member<C> {
    pub(super) fn new(client: Client<C>, last_heartbeat_ms: u64) -> Self {
        Self { client, last_heartbeat_ms, subscriptions: None, is_present: false }
    }

    /// Returns true if the link to the broker that accepted this connection has ended.
    pub(super) fn is_orphaned(&self) -> bool {
        accepting_broker(self.client.connection.id()) != 0 && self.client.connection.is_closed()
    }
}

/// The clients of a group, indexed by connection id and by client id.
pub(super) struct Members<C: Connection> {
    /// Members by connection id. This sorts them by the broker that accepted the connection, then by age, the oldest
    /// first.
    by_connection: BTreeMap<u64, Member<C>>,
    by_id: HashMap<Arc<str>, Vec<u64>>,
    /// The number of connections that count as members.
    present: usize,
}

impl<C: Connection> Default for Members<C> {
    fn default() -> Self {
        Self { by_connection: BTreeMap::new(), by_id: HashMap::default(), present: 0 }
    }
}

impl<C: Connection> Members<C> {
    pub(super) fn is_empty(&self) -> bool {
        self.by_connection.is_empty()
    }

    /// Returns the number of members. A client that is connected to several brokers counts once.
    pub(super) fn count(&self) -> usize {
        self.present
    }

    /// Returns the number of members with this client id. A client that is connected to several brokers counts once.
    pub(super) fn count_by_client_id(&self, id: &str) -> usize {
        let connections = self.by_id.get(id).into_iter().flatten();
        connections.filter(|connection| self.by_connection[connection].is_present).count()
    }

    /// Returns true if a registration of the client id `id` over `connection` increases the number of members.
    pub(super) fn would_add_member(&self, id: &str, connection: u64) -> bool {
        let connections = self.by_id.get(id).into_iter().flatten();
        let same_origin = connections.filter(|other| {
            accepting_broker(**other) == accepting_broker(connection) && **other != connection
        });
        !self.by_connection.contains_key(&connection) && same_origin.count() >= self.count_by_client_id(id)
    }

    pub(super) fn get(&self, connection: u64) -> Option<&Member<C>> {
        self.by_connection.get(&connection)
    }

    pub(super) fn get_mut(&mut self, connection: u64) -> Option<&mut Member<C>> {
        self.by_connection.get_mut(&connection)
    }

    /// Returns all members with their connections. A client that is connected to several brokers occurs several times.
    pub(super) fn all_connections(&self) -> impl Iterator<Item = (u64, &Member<C>)> {
        self.by_connection.iter().map(|(connection, member)| (*connection, member))
    }

    /// Returns the members, sorted by the broker that accepted their connection, then by age. A client that is
    /// connected to several brokers occurs once.
    pub(super) fn distinct_members(&self) -> impl Iterator<Item = &Member<C>> {
        self.by_connection.values().filter(|member| member.is_present)
    }

    /// Returns the client ids of all members, each once.
    pub(super) fn client_ids(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_id.keys()
    }

    /// Returns all connections of a client id.
    pub(super) fn with_client_id(&self, id: &str) -> impl Iterator<Item = &Member<C>> {
        self.by_id.get(id).into_iter().flatten().map(|connection| &self.by_connection[connection])
    }

    /// Returns the newest open connection of a client id. Connections to this broker take precedence over those to others.
    pub(super) fn newest_member(&self, id: &str) -> Option<&Member<C>> {
        let connections = self.by_id.get(id).into_iter().flatten();
        let open = connections.filter(|id| !self.by_connection[id].client.connection.is_closed());
        let newest = open.max_by_key(|connection| (accepting_broker(**connection) == 0, **connection))?;
        self.by_connection.get(newest)
    }

    /// Returns true if the broker that accepted `connection` has a newer open connection with the client id `id`.
    pub(super) fn has_newer_connection(&self, id: &str, connection: u64) -> bool {
        let newer =
            |other: &&u64| accepting_broker(**other) == accepting_broker(connection) && **other > connection;
        let mut connections = self.by_id.get(id).into_iter().flatten().filter(newer);
        connections.any(|other| !self.by_connection[other].client.connection.is_closed())
    }

    /// Returns the orphaned connections that a client leaves behind by registering over another one.
    pub(super) fn orphans_of(&self, client: &Client<C>) -> Vec<u64> {
        let connections = self.by_id.get(&client.id).into_iter().flatten().copied();
        connections
            .filter(|id| *id != client.connection.id() && self.by_connection[id].is_orphaned())
            .collect()
    }

    /// Adds a member, and returns the previous member with the same connection.
    pub(super) fn insert(&mut self, member: Member<C>) -> Option<Member<C>> {
        let connection = member.client.connection.id();
        let id = member.client.id.clone();
        let before = self.remove(connection);
        self.by_connection.insert(connection, member);
        self.by_id.entry(id.clone()).or_default().push(connection);
        self.choose_counted_connections(&id);
        before
    }

    pub(super) fn remove(&mut self, connection: u64) -> Option<Member<C>> {
        let removed = self.by_connection.remove(&connection)?;
        self.present -= usize::from(removed.is_present);
        let id = &removed.client.id;
        if let Some(connections) = self.by_id.get_mut(id) {
            connections.retain(|other| *other != connection);
            if connections.is_empty() {
                self.by_id.remove(id);
            }
        }
        self.choose_counted_connections(id);
        Some(removed)
    }

    /// Decides which connections of the client id `id` count as members: those accepted by the broker that has the most of them.
    /// A tie goes to the lowest origin, and thus to this broker (origin 0) before any other.
    fn choose_counted_connections(&mut self, id: &str) {
        let Some(connections) = self.by_id.get(id) else { return };
        let count_from = |from: u64| {
            connections.iter().filter(|connection| accepting_broker(**connection) == from).count()
        };
        let origins = connections.iter().map(|connection| accepting_broker(*connection));
        let present_origin = origins.max_by_key(|from| (count_from(*from), std::cmp::Reverse(*from)));
        for connection in connections {
            let Some(member) = self.by_connection.get_mut(connection) else { continue };
            self.present -= usize::from(member.is_present);
            member.is_present = present_origin == Some(accepting_broker(*connection));
            self.present += usize::from(member.is_present);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    /// A fake connection that consists only of its id.
    struct TestConnection(u64);

    impl Connection for TestConnection {
        fn id(&self) -> u64 {
            self.0
        }
        fn address(&self) -> SocketAddr {
            ([127, 0, 0, 1], 1).into()
        }
        fn is_closed(&self) -> bool {
            false
        }
    }

    fn member(id: &str, connection: u64) -> Member<TestConnection> {
        let client = Client {
            id: id.into(),
            connection: Arc::new(TestConnection(connection)),
            language: "JAVA",
            version: 493,
        };
        Member::new(client, 0)
    }

    #[test]
    fn client_with_several_origins_is_present_once() {
        let mut members = Members::default();
        for connection in [remote_connection_id(1, 7), 3, remote_connection_id(2, 5)] {
            members.insert(member("a", connection));
            assert_eq!((members.count(), members.count_by_client_id("a")), (1, 1));
        }
        assert_eq!(
            members.newest_member("a").unwrap().client.connection.0,
            3,
            "a connection to this broker takes precedence"
        );
        assert!(!members.has_newer_connection("a", 3), "the other connections belong to the same client");
        assert!(
            !members.would_add_member("a", remote_connection_id(3, 1)) && members.would_add_member("a", 4)
        );
        members.insert(member("a", 4));
        assert!(
            members.count() == 2 && members.has_newer_connection("a", 3),
            "a second process uses the same id"
        );
        for connection in [4, 3, remote_connection_id(1, 7)] {
            members.remove(connection);
            assert_eq!(members.count(), 1);
        }
        members.remove(remote_connection_id(2, 5));
        assert!(members.count() == 0 && members.is_empty());
    }
}
