//! The maps of the client registry: the clients of each group, and the groups of each connection. The methods here keep the two
//! directions consistent.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_world::hash::{HashMap, HashSet};
use tokio::sync::Notify;

use super::address_counts::AddressCounts;
use super::data::{Client, Connection, Membership};
use super::group::ConsumerGroup;
use super::listing::ClientListing;
use super::members::{Member, Members};
use crate::sparse_map::shrink_if_sparse;

/// The registered producers and consumers, indexed by group name and by connection id.
pub(super) struct ClientTables<C: Connection> {
    pub(super) producers: HashMap<String, Members<C>>,
    /// The producers of all groups, each once. In request-reply messaging, a reply is addressed to a client id without a
    /// group, so the client is looked up here.
    pub(super) all_producers: Members<C>,
    pub(super) consumers: HashMap<String, ConsumerGroup<C>>,
    pub(super) by_connection: HashMap<u64, HashSet<Membership>>,
    pub(super) listing: ClientListing,
    /// The number of memberships over all connections.
    pub(super) memberships: AddressCounts,
    /// The memory used by the subscriptions of all consumer groups, in bytes.
    pub(super) subscription_bytes: AddressCounts,
    /// The running consumer groups whose subscriptions have changed since a leader last asked.
    pub(super) resubscribed: BTreeSet<String>,
    pub(super) resubscription: Arc<Notify>,
}

impl<C: Connection> Default for ClientTables<C> {
    fn default() -> Self {
        Self {
            producers: HashMap::default(),
            all_producers: Members::default(),
            consumers: HashMap::default(),
            by_connection: HashMap::default(),
            listing: ClientListing::default(),
            memberships: AddressCounts::default(),
            subscription_bytes: AddressCounts::default(),
            resubscribed: BTreeSet::new(),
            resubscription: Arc::default(),
        }
    }
}

impl<C: Connection> ClientTables<C> {
    /// Adds a membership to `by_connection`, after the caller has added the client to the group. `before` is the member that
    /// it has replaced, if the heartbeat only renewed the membership. If the connection has closed in the meantime, the client is
    /// removed from the group instead.
    pub(super) fn add_membership(
        &mut self,
        membership: Membership,
        client: &Client<C>,
        before: Option<&Member<C>>,
    ) {
        let connection = client.connection.id();
        self.memberships.add(client.connection.address().ip(), before.is_none().into());
        if before.is_none_or(|before| before.client.id != client.id) {
            before.into_iter().for_each(|renamed| self.listing.remove(&renamed.client, &membership));
            self.listing.add(client, &membership);
        }
        // `connection_closed` has already run for a closed connection, so nothing else would remove this membership.
        if client.connection.is_closed() {
            self.remove_membership(connection, &membership);
            return;
        }
        self.by_connection.entry(connection).or_default().insert(membership);
    }

    /// Removes memberships, each given with its connection id. Returns the consumer groups whose members have to be
    /// notified.
    pub(super) fn remove_memberships(
        &mut self,
        memberships: impl IntoIterator<Item = (u64, Membership)>,
    ) -> Vec<String> {
        let notified = memberships
            .into_iter()
            .filter(|(connection, membership)| self.remove_membership(*connection, membership));
        notified.map(|(_, membership)| membership.group).collect()
    }

    /// Removes a membership of a connection. Returns true if the members of its consumer group have to be notified.
    pub(super) fn remove_membership(&mut self, connection: u64, membership: &Membership) -> bool {
        if membership.is_consumer {
            return self.remove_consumer(connection, membership);
        }
        self.remove_producer(connection, membership);
        false
    }

    fn remove_producer(&mut self, connection: u64, membership: &Membership) {
        let Some(members) = self.producers.get_mut(&membership.group) else { return };
        let Some(removed) = members.remove(connection) else { return };
        if members.is_empty() {
            self.producers.remove(&membership.group);
            shrink_if_sparse(&mut self.producers);
        }
        self.forget_membership(&removed.client, membership);
        let mut others = self.by_connection.get(&connection).into_iter().flatten();
        if others.all(|other| other.is_consumer) {
            self.all_producers.remove(connection);
        }
    }

    /// Removes a consumer. Returns true if the other members of its group have to be notified.
    fn remove_consumer(&mut self, connection: u64, membership: &Membership) -> bool {
        let name = &membership.group;
        let Some(group) = self.consumers.get_mut(name) else { return false };
        let present = group.members.count();
        let Some(removed) = group.members.remove(connection) else { return false };
        group.leave_variant(&removed, &mut self.subscription_bytes);
        if group.update_running(name).is_some() {
            self.resubscribed.insert(name.clone());
            self.resubscription.notify_one();
        }
        let must_notify = group.members.count() < present && group.shares_queues();
        if group.members.is_empty() {
            self.consumers.remove(name);
            self.resubscribed.remove(name);
            shrink_if_sparse(&mut self.consumers);
        }
        self.forget_membership(&removed.client, membership);
        must_notify
    }

    /// Removes a membership from `by_connection`, the listing and the total count.
    fn forget_membership(&mut self, client: &Client<C>, membership: &Membership) {
        let connection = client.connection.id();
        self.listing.remove(client, membership);
        self.memberships.sub(client.connection.address().ip(), 1);
        let Some(memberships) = self.by_connection.get_mut(&connection) else { return };
        memberships.remove(membership);
        if memberships.is_empty() {
            self.by_connection.remove(&connection);
            shrink_if_sparse(&mut self.by_connection);
        }
    }

    /// Returns the memberships without a heartbeat since `before_ms`, each with its connection id.
    pub(super) fn memberships_silent_since(&self, before_ms: u64) -> Vec<(u64, Membership)> {
        let of = |is_consumer: bool, group: &String, members: &Members<C>| {
            let silent = members.all_connections().filter(|(_, member)| member.last_heartbeat_ms < before_ms);
            silent
                .map(|(connection, _)| (connection, Membership { is_consumer, group: group.clone() }))
                .collect::<Vec<_>>()
        };
        let producers = self.producers.iter().flat_map(|(name, members)| of(false, name, members));
        let consumers = self.consumers.iter().flat_map(|(name, group)| of(true, name, &group.members));
        producers.chain(consumers).collect()
    }
}
