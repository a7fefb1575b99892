//! Queries about registered clients, their groups and their subscriptions.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use raftmq_world::hash::hash_of;

use super::SubscriptionLookup;
use super::data::{
    Client, Connection, ConsumeFromWhere, ConsumeSettings, ConsumeType, ConsumerData, Membership,
    MessageModel, Subscription,
};
use super::group::ConsumerGroup;
use super::listing::Position;
use super::members::{Member, Members, accepting_broker};
use super::registry::ClientRegistry;
use super::subscriptions::{DistinctVariants, MemberSubscriptions, Subscriptions};

/// The groups that a client has registered for over one connection.
#[derive(Debug)]
pub struct ClientRegistration<C> {
    pub client: Client<C>,
    /// The client's producer groups.
    pub producers: Vec<String>,
    /// The client's consumer groups, with their subscriptions.
    pub consumers: Vec<ConsumerData>,
}

/// A client in one of its groups.
pub struct ListedClient<C> {
    pub client: Client<C>,
    pub group: String,
    /// `None` in a producer group.
    pub consume_type: Option<ConsumeType>,
}

/// A consumer group's members and subscriptions.
#[derive(Debug)]
pub struct ConsumerGroupInfo<C> {
    /// The members of the group, sorted by the broker that accepted their connection, then by age.
    pub clients: Vec<Client<C>>,
    pub consume_settings: ConsumeSettings,
    /// The newest subscription to each topic, sorted by topic.
    pub subscriptions: Vec<Subscription>,
}

impl<C: Connection> ClientRegistry<C> {
    /// Lists the clients by id and then by group, a producer before a consumer. The list begins at the id and group in `start`.
    /// If several open connections share both, it has the newest. The registry is locked only during each step.
    pub fn list_from(
        &self,
        start: Option<(&str, &str)>,
    ) -> impl Iterator<Item = ListedClient<C>> + use<'_, C> {
        let mut position = Position::at(start);
        let steps = std::iter::from_fn(move || {
            let tables = self.tables.lock();
            let (id, Membership { is_consumer, group }) = tables.listing.advance(&mut position)?;
            let consumers = tables.consumers.get(&group).filter(|_| is_consumer);
            let members = consumers.map(|known| &known.members).or_else(|| tables.producers.get(&group));
            Some(members.and_then(|members| members.newest_member(id)).map(|member| ListedClient {
                client: member.client.clone(),
                group,
                consume_type: consumers.map(|known| known.consume_settings.kind),
            }))
        });
        steps.flatten()
    }

    /// Returns the connections that members of a consumer group have to this broker.
    pub fn consumer_connections(&self, group: &str) -> Vec<Arc<C>> {
        let tables = self.tables.lock();
        let members = tables.consumers.get(group).map(|group| group.members.all_connections());
        let own = members.into_iter().flatten().filter(|(connection, _)| accepting_broker(*connection) == 0);
        own.map(|(_, member)| member.client.connection.clone()).collect()
    }

    /// If the members of a consumer group have inconsistent subscriptions, returns their client ids, grouped into one list per
    /// distinct set of subscriptions. Otherwise the result is empty. An id can be in several lists if several processes use it.
    pub fn subscription_conflicts(&self, group: &str) -> Vec<Vec<String>> {
        let tables = self.tables.lock();
        let members =
            || tables.consumers.get(group).into_iter().flat_map(ConsumerGroup::subscriptions_by_member);
        let distinct = DistinctVariants::of(members().map(|(_, own)| own));
        if !distinct.conflict() {
            return Vec::new();
        }
        let differing = members().filter(|(_, own)| distinct.has(&own.shared));
        by_variant(differing).into_iter().map(|(_, ids)| ids).collect()
    }

    /// Returns the subscriptions of each variant of a consumer group, with the sorted client ids of that variant.
    pub fn variants(&self, group: &str) -> Vec<(Arc<Subscriptions>, Vec<String>)> {
        let tables = self.tables.lock();
        by_variant(tables.consumers.get(group).into_iter().flat_map(ConsumerGroup::subscriptions_by_member))
    }

    /// Returns the sorted names of the consumer groups whose consumers subscribe differently.
    pub(crate) fn disagreeing_groups(&self) -> BTreeSet<String> {
        let tables = self.tables.lock();
        let disagreeing = tables.consumers.iter().filter(|(_, group)| group.running.len() > 1);
        disagreeing.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the consumer groups whose consumers broadcast, each with the kind of these consumers.
    pub(crate) fn broadcasting_groups(&self) -> Vec<(String, ConsumeType)> {
        let tables = self.tables.lock();
        let groups = tables.consumers.iter().map(|(name, group)| (name, group.consume_settings));
        let broadcasting = groups.filter(|(_, settings)| settings.model == MessageModel::Broadcasting);
        broadcasting.map(|(name, settings)| (name.clone(), settings.kind)).collect()
    }

    /// Returns true if a consumer group has consumers, and all of them broadcast.
    pub fn is_broadcasting(&self, group: &str) -> bool {
        self.audience(group, None).is_some_and(|audience| audience.is_broadcasting())
    }

    /// Returns the client id of each member of a consumer group.
    pub fn consumer_ids(&self, group: &str) -> Vec<String> {
        let tables = self.tables.lock();
        let members = tables.consumers.get(group).map(|group| group.members.distinct_members());
        members.into_iter().flatten().map(|member| member.client.id.to_string()).collect()
    }

    /// Returns the newest member of a consumer group with this client id.
    pub fn consumer_client(&self, group: &str, id: &str) -> Option<Client<C>> {
        let tables = self.tables.lock();
        tables.consumers.get(group)?.members.newest_member(id).map(|member| member.client.clone())
    }

    /// Returns the member of a consumer group that uses `connection`, and the group's settings without its subscriptions.
    pub fn member(&self, group: &str, connection: u64) -> Option<(Client<C>, ConsumerData)> {
        let tables = self.tables.lock();
        let known = tables.consumers.get(group)?;
        let data = ConsumerData {
            group: group.to_owned(),
            consume_settings: known.consume_settings,
            ..ConsumerData::default()
        };
        Some((known.members.get(connection)?.client.clone(), data))
    }

    /// Returns the client that has joined any group over a connection.
    pub fn client_on(&self, connection: u64) -> Option<Client<C>> {
        let tables = self.tables.lock();
        let Membership { is_consumer, group } = tables.by_connection.get(&connection)?.iter().next()?;
        let members =
            if *is_consumer { &tables.consumers.get(group)?.members } else { tables.producers.get(group)? };
        Some(members.get(connection)?.client.clone())
    }

    /// Returns the members of a broadcasting consumer group, including all those that share a client id.
    pub(crate) fn broadcasters(&self, group: &str) -> Vec<Client<C>> {
        let tables = self.tables.lock();
        let known = tables.consumers.get(group);
        let known = known.filter(|known| known.consume_settings.model == MessageModel::Broadcasting);
        known.map(|known| clients_of(&known.members)).unwrap_or_default()
    }

    /// Returns the remoting push consumer on a connection, if it subscribes to a topic in a consumer group and does not broadcast.
    pub fn push_subscriber(&self, group: &str, topic: &str, connection: u64) -> Option<Client<C>> {
        let tables = self.tables.lock();
        let known = tables.consumers.get(group);
        let known = known.filter(|known| known.consume_settings.kind == ConsumeType::Passively)?;
        let member = known.members.get(connection).filter(|member| !member.client.connection.is_grpc())?;
        let own = member.subscriptions.as_ref()?;
        let shares_topic = own.shared.model == MessageModel::Clustering && own.get(topic).is_some();
        shares_topic.then(|| member.client.clone())
    }

    /// Returns the groups that heartbeats over `connection` have registered, one entry for each client id.
    pub fn registrations(&self, connection: u64) -> Vec<ClientRegistration<C>> {
        let tables = self.tables.lock();
        let mut registrations: Vec<ClientRegistration<C>> = Vec::new();
        for Membership { is_consumer, group } in tables.by_connection.get(&connection).into_iter().flatten() {
            let consumers = tables.consumers.get(group).filter(|_| *is_consumer);
            let members = consumers.map(|group| &group.members).or_else(|| tables.producers.get(group));
            let Some(member) = members.and_then(|members| members.get(connection)) else { continue };
            let registration = find_or_add_registration(&mut registrations, &member.client);
            match consumers {
                None => registration.producers.push(group.clone()),
                Some(consumers) => registration.consumers.push(ConsumerData {
                    group: group.clone(),
                    consume_settings: consumers.consume_settings,
                    subscriptions: member.subscriptions.iter().flat_map(|own| own.declared()).collect(),
                }),
            }
        }
        registrations
    }

    /// Returns a consumer group's settings; `None` if the group has no members.
    pub fn consume_settings(&self, group: &str) -> Option<ConsumeSettings> {
        let tables = self.tables.lock();
        tables.consumers.get(group).map(|group| group.consume_settings)
    }

    /// Returns true if a topic has subscribers in a consumer group, and all of them are known to start at the end of its queues.
    pub fn starts_at_queue_end(&self, group: &str, topic: &str) -> bool {
        let tables = self.tables.lock();
        let mut subscribers =
            tables.consumers.get(group).into_iter().flat_map(|group| group.subscribers_of(topic)).peekable();
        subscribers.peek().is_some() && subscribers.all(|(_, own)| own.starts_at_end)
    }

    /// Returns true if a subscriber of a topic in a consumer group starts at the first message.
    pub(crate) fn starts_at_first_message(&self, group: &str, topic: &str) -> bool {
        let tables = self.tables.lock();
        tables.consumers.get(group).is_some_and(|group| {
            group.subscribers_of(topic).any(|(_, own)| own.from_where == ConsumeFromWhere::FirstOffset)
        })
    }

    /// Returns the start that the consumer on a connection has declared, if it shares a topic with its consumer group. Over the VIP
    /// port, a consumer does not ask on the connection of its heartbeats, so its start is known only if all subscribers agree.
    pub(crate) fn start_of_member(
        &self,
        group: &str,
        connection: u64,
        topic: &str,
    ) -> Option<ConsumeFromWhere> {
        let tables = self.tables.lock();
        let group = tables.consumers.get(group)?;
        let start_of = |own: &MemberSubscriptions| {
            (own.shared.model == MessageModel::Clustering && own.get(topic).is_some())
                .then_some(own.from_where)
        };
        if let Some(member) = group.members.get(connection) {
            return start_of(member.subscriptions.as_ref()?);
        }
        let mut starts = group.subscribers_of(topic).map(|(_, own)| start_of(own));
        let first = starts.next()?;
        first.filter(|_| starts.all(|start| start == first))
    }

    /// Returns true if a member of a consumer group reads only by popping.
    pub(crate) fn has_popper(&self, group: &str) -> bool {
        self.tables.lock().consumers.get(group).is_some_and(|group| {
            group.consume_settings.kind == ConsumeType::Pop
                || group.members.all_connections().any(|(_, member)| member.client.connection.is_grpc())
        })
    }

    /// Returns how long ago a deployment began to add a topic to the subscriptions of a consumer group.
    pub(crate) fn added_topic_age(&self, group: &str, topic: &str) -> Option<Duration> {
        Some(self.tables.lock().consumers.get(group)?.topic_times.get(&hash_of(topic))?.added?.elapsed())
    }

    /// Returns true if a member of a consumer group has declared its subscriptions.
    pub fn has_subscriber(&self, group: &str) -> bool {
        self.tables.lock().consumers.get(group).is_some_and(|group| !group.running.is_empty())
    }

    /// Returns the ids of a consumer group's members that have not listed their topics, each with true if it names this one.
    pub(crate) fn partial_consumers(&self, group: &str, topic: &str) -> Vec<(Arc<str>, bool)> {
        let tables = self.tables.lock();
        tables.consumers.get(group).into_iter().flat_map(|group| group.partial_consumers(topic)).collect()
    }

    /// Returns the version of a consumer group's subscription to a topic.
    pub fn subscription_version(&self, group: &str, topic: &str) -> Option<i64> {
        Some(self.subscription(group, topic)?.version)
    }

    /// Returns true if a member of the group uses the same client id over a newer connection.
    pub fn has_newer_connection(&self, group: &str, id: &str, connection: u64) -> bool {
        let tables = self.tables.lock();
        tables.consumers.get(group).is_some_and(|group| group.members.has_newer_connection(id, connection))
    }

    /// Returns the members of a consumer group; if several use one client id, only the newest.
    pub fn consumer_clients(&self, group: &str) -> Vec<Client<C>> {
        let tables = self.tables.lock();
        let Some(group) = tables.consumers.get(group) else { return Vec::new() };
        let newest = group.members.client_ids().filter_map(|id| group.members.newest_member(id));
        let mut clients: Vec<_> = newest.map(|member| member.client.clone()).collect();
        clients.sort_unstable_by(|a, b| a.id.cmp(&b.id));
        clients
    }

    /// Returns the address of a consumer's newest open connection to each broker, with the time of its last heartbeat there.
    pub(crate) fn heartbeats_of(&self, group: &str, id: &str) -> BTreeMap<SocketAddr, u64> {
        let tables = self.tables.lock();
        let Some(members) = tables.consumers.get(group).map(|group| &group.members) else {
            return BTreeMap::new();
        };
        let is_newest =
            |connection: &C| !connection.is_closed() && !members.has_newer_connection(id, connection.id());
        let newest = members.with_client_id(id).filter(|member| is_newest(&member.client.connection));
        newest.map(|member| (member.client.connection.address(), member.last_heartbeat_ms)).collect()
    }

    /// Calls `visit` with each consumer group and each topic that it subscribes to.
    pub(crate) fn for_each_subscription(&self, mut visit: impl FnMut(&str, &str)) {
        for (name, group) in &self.tables.lock().consumers {
            group.topics().into_iter().for_each(|topic| visit(name, topic));
        }
    }

    /// Returns the newest subscription to a topic that any member of a consumer group has.
    pub fn subscription(&self, group: &str, topic: &str) -> Option<Subscription> {
        let tables = self.tables.lock();
        tables.consumers.get(group)?.newest_subscription(topic)
    }

    /// Returns the number of producers in all groups.
    pub fn producer_count(&self) -> usize {
        self.tables.lock().producers.values().map(Members::count).sum()
    }

    /// Returns every producer with its group and the time of its last heartbeat, in ms of the clock that the caller of
    /// [`register_producer`](Self::register_producer) uses.
    pub fn producers(&self) -> Vec<(String, Client<C>, u64)> {
        let tables = self.tables.lock();
        let of_group = |(group, members): (&String, &Members<C>)| {
            let known = |member: &Member<C>| (group.clone(), member.client.clone(), member.last_heartbeat_ms);
            members.distinct_members().map(known).collect::<Vec<_>>()
        };
        tables.producers.iter().flat_map(of_group).collect()
    }

    /// Returns the names of all consumer groups with members.
    pub fn consumer_groups(&self) -> Vec<String> {
        self.tables.lock().consumers.keys().cloned().collect()
    }

    /// Returns the number of producer groups and of consumer groups with members.
    pub fn producer_and_consumer_group_counts(&self) -> (usize, usize) {
        let tables = self.tables.lock();
        (tables.producers.len(), tables.consumers.len())
    }

    /// Returns the topics that a consumer group subscribes to.
    pub fn subscribed_topics(&self, group: &str) -> Vec<String> {
        let tables = self.tables.lock();
        tables
            .consumers
            .get(group)
            .map(|group| group.topics().into_iter().map(str::to_owned).collect())
            .unwrap_or_default()
    }

    /// Returns the newest producer of any group with this client id.
    pub fn producer_client(&self, id: &str) -> Option<Client<C>> {
        self.tables.lock().all_producers.newest_member(id).map(|member| member.client.clone())
    }

    /// Returns the members of a producer group; `None` if the group has no members.
    pub fn producer_group(&self, group: &str) -> Option<Vec<Client<C>>> {
        self.tables.lock().producers.get(group).map(clients_of)
    }

    /// Returns a consumer group's members and subscriptions; `None` if the group has no members.
    pub fn consumer_group(&self, group: &str) -> Option<ConsumerGroupInfo<C>> {
        let tables = self.tables.lock();
        let group = tables.consumers.get(group)?;
        let subscriptions =
            group.topics().into_iter().filter_map(|topic| group.newest_subscription(topic)).collect();
        Some(ConsumerGroupInfo {
            clients: clients_of(&group.members),
            consume_settings: group.consume_settings,
            subscriptions,
        })
    }
}

fn by_variant<'a>(
    members: impl Iterator<Item = (&'a str, &'a MemberSubscriptions)>,
) -> Vec<(Arc<Subscriptions>, Vec<String>)> {
    let mut variants = BTreeMap::new();
    for (id, own) in members {
        let (_, ids) =
            variants.entry(own.shared.fingerprint).or_insert((own.shared.clone(), BTreeSet::new()));
        ids.insert(id.to_owned());
    }
    let mut variants: Vec<_> =
        variants.into_values().map(|(variant, ids)| (variant, Vec::from_iter(ids))).collect();
    variants.sort_by(|(_, one), (_, other)| one.cmp(other));
    variants
}

/// Returns the registration of a client, which is added if it is missing.
fn find_or_add_registration<'a, C: Connection>(
    registrations: &'a mut Vec<ClientRegistration<C>>,
    client: &Client<C>,
) -> &'a mut ClientRegistration<C> {
    let known = registrations.iter().position(|known| known.client.id == client.id);
    let index = known.unwrap_or(registrations.len());
    if known.is_none() {
        let client = client.clone();
        registrations.push(ClientRegistration { client, producers: Vec::new(), consumers: Vec::new() });
    }
    &mut registrations[index]
}

fn clients_of<C: Connection>(members: &Members<C>) -> Vec<Client<C>> {
    members.distinct_members().map(|member| member.client.clone()).collect()
}
