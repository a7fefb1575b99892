//! Registers the clients that send heartbeats, subject to [`Limits`], and removes those that unregister, disconnect or time out.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::data::{Client, Connection, ConsumeType, ConsumerData, Membership};
use super::group::{ConsumerGroup, topics_of};
use super::members::{Member, Members, accepting_broker};
use super::subscriptions::MemberSubscriptions;
use super::tables::ClientTables;
use crate::error::{Error, LimitReached};
use crate::limits::{CLIENT_EXPIRY, Limits, is_within_share};

/// The connected producers and consumers of all groups.
pub struct ClientRegistry<C: Connection> {
    pub(super) tables: Mutex<ClientTables<C>>,
    disagreement: Notify,
    groups_max: usize,
    clients_per_group_max: usize,
    memberships_max: usize,
    memberships_per_connection_max: usize,
    subscription_bytes_max: usize,
}

/// The amounts that [`Limits`] bounds.
#[derive(Default)]
pub(crate) struct ClientCounts {
    pub(crate) producer_groups: usize,
    pub(crate) consumer_groups: usize,
    pub(crate) memberships: usize,
    pub(crate) subscription_bytes: usize,
}

/// The effect of a consumer's heartbeat on its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatEffect {
    /// True if the members have to rebalance, because the set of members or topics changed.
    pub must_notify_members: bool,
    /// True if the consumer's own subscriptions changed.
    pub is_filter_changed: bool,
}

impl<C: Connection> ClientRegistry<C> {
    pub fn new(limits: &Limits) -> Self {
        Self {
            tables: Mutex::default(),
            disagreement: Notify::new(),
            groups_max: limits.groups,
            clients_per_group_max: limits.clients_per_group,
            memberships_max: limits.memberships,
            memberships_per_connection_max: limits.memberships_per_connection,
            subscription_bytes_max: limits.subscription_bytes,
        }
    }

    pub(crate) fn counts(&self) -> ClientCounts {
        let tables = self.tables.lock();
        ClientCounts {
            producer_groups: tables.producers.len(),
            consumer_groups: tables.consumers.len(),
            memberships: tables.memberships.total,
            subscription_bytes: tables.subscription_bytes.total,
        }
    }

    /// Waits until the subscriptions of running consumer groups have changed, and returns their names.
    pub(crate) async fn next_resubscribed(&self) -> BTreeSet<String> {
        let resubscription = self.tables.lock().resubscription.clone();
        resubscription.notified().await;
        std::mem::take(&mut self.tables.lock().resubscribed)
    }

    /// Waits until a consumer has brought subscriptions that differ from those of the others in its consumer group or lane set.
    pub(crate) async fn next_disagreement(&self) {
        self.disagreement.notified().await;
    }

    pub(crate) fn announce_disagreement(&self) {
        self.disagreement.notify_one();
    }

    /// Adds or renews a member of a producer group.
    pub fn register_producer(&self, group: &str, client: &Client<C>, now_ms: u64) -> Result<(), Error> {
        let mut tables = self.tables.lock();
        if !tables.producers.contains_key(group)
            && !has_room(&tables, client, tables.producers.len(), self.groups_max)
        {
            return Err(LimitReached::ProducerGroups(self.groups_max).into());
        }
        let membership = Membership { is_consumer: false, group: group.to_owned() };
        self.check_membership_limits(&tables, &membership, client)?;
        let members = tables.producers.entry(group.to_owned()).or_default();
        let before = add_or_renew_member(members, client, now_ms, self.clients_per_group_max)?;
        for orphan in members.orphans_of(client) {
            tables.remove_membership(orphan, &membership);
        }
        tables.all_producers.insert(Member::new(client.clone(), now_ms));
        tables.add_membership(membership, client, before.as_ref());
        Ok(())
    }

    /// Adds or renews a member of a consumer group. If `without_subscriptions` is set, the member's subscriptions do not
    /// change.
    pub fn register_consumer(
        &self,
        data: &ConsumerData,
        without_subscriptions: bool,
        client: &Client<C>,
        now_ms: u64,
    ) -> Result<HeartbeatEffect, Error> {
        let mut guard = self.tables.lock();
        let tables = &mut *guard;
        if !tables.consumers.contains_key(&data.group)
            && !has_room(tables, client, tables.consumers.len(), self.groups_max)
        {
            return Err(LimitReached::ConsumerGroups(self.groups_max).into());
        }
        let membership = Membership { is_consumer: true, group: data.group.clone() };
        self.check_membership_limits(tables, &membership, client)?;
        let connection = client.connection.id();
        let declared = match without_subscriptions {
            true => None,
            false => Some(self.plan_subscriptions(tables, data, client)?),
        };
        let group = tables.consumers.entry(data.group.clone()).or_default();
        let present = group.members.count_by_client_id(&client.id);
        let before = add_or_renew_member(&mut group.members, client, now_ms, self.clients_per_group_max)?;
        let is_renamed = before.as_ref().is_some_and(|member| member.client.id != client.id);
        let is_membership_changed = is_renamed || group.members.count_by_client_id(&client.id) != present;

        group.consume_settings = data.consume_settings;
        let earlier = before.as_ref().and_then(|member| member.subscriptions.as_ref());
        let own = declared.or_else(|| earlier.cloned());
        let is_filter_changed =
            earlier.zip(own.as_ref()).is_some_and(|(earlier, own)| earlier.shared != own.shared);
        let is_renewal = !is_renamed
            && earlier.map(|earlier| (&earlier.versions, earlier.is_partial))
                == own.as_ref().map(|own| (&own.versions, own.is_partial));
        own.into_iter().for_each(|own| group.join_variant(connection, own, &mut tables.subscription_bytes));
        before.iter().for_each(|before| group.leave_variant(before, &mut tables.subscription_bytes));
        let replaced =
            (is_filter_changed || !is_renewal).then(|| group.update_running(&data.group)).flatten();
        if replaced.is_some() {
            tables.resubscribed.insert(data.group.clone());
            tables.resubscription.notify_one();
            if group.running.len() > 1 {
                self.disagreement.notify_one();
            }
        }
        let are_topics_changed = replaced.is_some_and(|replaced| topics_of(&replaced) != group.topics());
        // Without a notification, a lite pull consumer takes its queues only 20 s after its start, even if it broadcasts.
        let is_pulling =
            data.consume_settings.kind == ConsumeType::Actively && !data.subscriptions.is_empty();
        let mut must_notify_members =
            (is_membership_changed || are_topics_changed) && (group.shares_queues() || is_pulling);
        for orphan in group.members.orphans_of(client) {
            must_notify_members |= tables.remove_membership(orphan, &membership);
        }
        tables.add_membership(membership, client, before.as_ref());
        Ok(HeartbeatEffect { must_notify_members, is_filter_changed })
    }

    /// Returns the subscriptions that a heartbeat gives its consumer. Fails if they need more memory than before, and the
    /// consumer's address would then exceed its share of `subscription_bytes_max`.
    fn plan_subscriptions(
        &self,
        tables: &ClientTables<C>,
        data: &ConsumerData,
        client: &Client<C>,
    ) -> Result<MemberSubscriptions, Error> {
        let none = ConsumerGroup::default();
        let group = tables.consumers.get(&data.group).unwrap_or(&none);
        let new = group.subscriptions_after(client, data);
        let growth = group.growth_by(client.connection.id(), &new);
        let total = tables.subscription_bytes.total + growth;
        let held = tables.subscription_bytes.of(client.connection.address().ip()) + growth;
        if growth > 0 && !is_within_share(self.subscription_bytes_max, total, held) {
            return Err(LimitReached::SubscriptionBytes(self.subscription_bytes_max).into());
        }
        Ok(new)
    }

    /// Checks the limits on the number of group memberships, in total and for this connection. An existing membership can
    /// always be renewed.
    fn check_membership_limits(
        &self,
        tables: &ClientTables<C>,
        membership: &Membership,
        client: &Client<C>,
    ) -> Result<(), Error> {
        let of_connection = tables.by_connection.get(&client.connection.id());
        if of_connection.is_some_and(|known| known.contains(membership)) {
            return Ok(());
        }
        if !has_room(tables, client, tables.memberships.total, self.memberships_max) {
            return Err(LimitReached::Memberships(self.memberships_max).into());
        }
        let max = self.memberships_per_connection_max;
        if of_connection.is_some_and(|known| known.len() >= max) {
            return Err(LimitReached::MembershipsPerConnection(max).into());
        }
        Ok(())
    }

    /// Dates the subscriptions of a deleted consumer group from now on, or its successor would replay what it has consumed.
    pub(crate) fn restart_subscriptions(&self, group: &str) {
        self.tables
            .lock()
            .consumers
            .get_mut(group)
            .into_iter()
            .for_each(ConsumerGroup::restart_subscriptions);
    }

    /// Removes a connection from a producer group, a consumer group, or both. Returns true if the consumer group's members
    /// have to be notified.
    pub fn unregister(&self, connection: u64, producer: Option<&str>, consumer: Option<&str>) -> bool {
        let mut tables = self.tables.lock();
        if let Some(group) = producer {
            tables.remove_membership(connection, &Membership { is_consumer: false, group: group.to_owned() });
        }
        consumer.is_some_and(|group| {
            tables.remove_membership(connection, &Membership { is_consumer: true, group: group.to_owned() })
        })
    }

    /// Removes all memberships of a closed connection. Returns the consumer groups whose members have to be notified.
    pub fn connection_closed(&self, connection: u64) -> Vec<String> {
        let mut tables = self.tables.lock();
        let memberships = tables.by_connection.remove(&connection).unwrap_or_default();
        tables.remove_memberships(memberships.into_iter().map(|membership| (connection, membership)))
    }

    /// Removes all clients whose registrations were forwarded over `link`, because that link to another broker has ended.
    /// Returns the consumer groups whose members have to be notified.
    pub fn broker_link_closed(&self, link: u64) -> Vec<String> {
        let mut tables = self.tables.lock();
        let connections: Vec<_> = tables
            .by_connection
            .keys()
            .copied()
            .filter(|connection| accepting_broker(*connection) == link)
            .collect();
        let memberships = connections.into_iter().flat_map(|connection| {
            let memberships = tables.by_connection.remove(&connection).unwrap_or_default();
            memberships.into_iter().map(move |membership| (connection, membership))
        });
        let memberships: Vec<_> = memberships.collect();
        tables.remove_memberships(memberships)
    }

    /// Returns true if a consumer is still registered over a link that has ended.
    pub fn has_orphaned_consumers(&self) -> bool {
        let tables = self.tables.lock();
        let mut members = tables.consumers.values().flat_map(|group| group.members.all_connections());
        members.any(|(_, member)| member.is_orphaned())
    }

    /// Removes members without a heartbeat for [`CLIENT_EXPIRY`]. Returns the consumer groups whose members have to be
    /// notified.
    pub fn remove_silent_clients(&self, now_ms: u64) -> Vec<String> {
        let mut tables = self.tables.lock();
        let silent = tables.memberships_silent_since(now_ms.saturating_sub(CLIENT_EXPIRY.as_millis() as u64));
        tables.remove_memberships(silent)
    }
}

/// Returns true if a client may add one to `used` groups or memberships. Its share goes by the memberships of
/// its address, which all members of the Raft group know alike.
fn has_room<C: Connection>(tables: &ClientTables<C>, client: &Client<C>, used: usize, limit: usize) -> bool {
    is_within_share(limit, used + 1, tables.memberships.of(client.connection.address().ip()) + 1)
}

/// Adds or renews a member, and returns the previous member with the same connection. Fails if a new member would take the group
/// above `max` members.
fn add_or_renew_member<C: Connection>(
    members: &mut Members<C>,
    client: &Client<C>,
    now_ms: u64,
    max: usize,
) -> Result<Option<Member<C>>, Error> {
    if members.count() >= max && members.would_add_member(&client.id, client.connection.id()) {
        return Err(LimitReached::ClientsPerGroup(max).into());
    }
    Ok(members.insert(Member::new(client.clone(), now_ms)))
}
