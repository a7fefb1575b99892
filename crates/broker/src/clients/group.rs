//! [`ConsumerGroup`]: the members of one consumer group and their subscriptions. Each distinct set of subscriptions is a variant.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use raftmq_world::hash::hash_of;
use tokio::time::Instant;

use super::address_counts::AddressCounts;
use super::data::{Client, Connection, ConsumeSettings, ConsumerData, MessageModel, Subscription};
use super::members::{Member, Members};
use super::subscriptions::{Declared, DistinctVariants, MemberSubscriptions, Subscriptions, fingerprint_of};

struct SubscriptionVariant {
    subscriptions: Arc<Subscriptions>,
    connections: usize,
    /// The address for which the memory of the subscriptions counts: that of the variant's first member.
    holder: IpAddr,
}

#[derive(Clone, Copy)]
pub(super) struct TopicTimes {
    /// The time since which the topic has had a subscriber.
    pub(super) subscribed: Instant,
    /// The time at which some variant has first lacked it.
    pub(super) added: Option<Instant>,
}

pub(super) struct ConsumerGroup<C: Connection> {
    pub(super) consume_settings: ConsumeSettings,
    pub(super) members: Members<C>,
    /// The variants by the fingerprints of their subscriptions.
    variants: BTreeMap<u64, SubscriptionVariant>,
    /// The subscriptions of each variant that has a consumer. An older connection of a consumer can still have the
    /// subscriptions that this consumer has replaced over another connection, and these are left out.
    pub(super) running: Arc<[Arc<Subscriptions>]>,
    /// The number of ways in which the consumers are known to subscribe, as the diagnostic log has it.
    logged_ways: usize,
    /// The subscribed topics, by the hashes of their names.
    pub(super) topic_times: BTreeMap<u64, TopicTimes>,
}

impl<C: Connection> Default for ConsumerGroup<C> {
    fn default() -> Self {
        Self {
            consume_settings: ConsumeSettings::default(),
            members: Members::default(),
            variants: BTreeMap::new(),
            running: Arc::default(),
            logged_ways: 0,
            topic_times: BTreeMap::new(),
        }
    }
}

impl<C: Connection> ConsumerGroup<C> {
    /// Returns true if the members divide the queues among them, so that they have to rebalance after a change.
    pub(super) fn shares_queues(&self) -> bool {
        self.consume_settings.model != MessageModel::Broadcasting && !self.members.is_empty()
    }

    pub(super) fn has_several_variants(&self) -> bool {
        self.variants.len() > 1
    }

    /// Returns the subscriptions that a heartbeat gives the member on a connection. A version that is not newer replaces
    /// nothing, because heartbeats can overtake each other. Partial subscriptions add to those that the client already has,
    /// over whichever connection, unless a later list of its topics has replaced them.
    pub(super) fn subscriptions_after(&self, client: &Client<C>, data: &ConsumerData) -> MemberSubscriptions {
        let before =
            self.members.get(client.connection.id()).and_then(|member| member.subscriptions.as_ref());
        let is_partial = client.connection.has_partial_subscriptions();
        let present = is_partial.then(|| self.present_subscriptions(&client.id)).flatten();
        let kept: Vec<_> = present.into_iter().flat_map(MemberSubscriptions::declared).collect();
        let listed = present.filter(|present| !present.is_partial);
        let oldest = listed.and_then(|listed| listed.versions.iter().copied().min()).unwrap_or(i64::MIN);
        let mut declared = Declared::new();
        let mut versions = BTreeMap::new();
        for new in data.subscriptions.iter().filter(|own| own.version >= oldest).chain(&kept) {
            let topic = new.topic.as_str();
            let known =
                before.and_then(|before| before.get(topic)).filter(|(version, _)| *version >= new.version);
            let (version, newest) =
                known.map_or((new.version, new), |(version, known)| (version, &known.data));
            if versions.get(topic).is_none_or(|other| *other < version) {
                versions.insert(topic, version);
                declared.insert(topic, newest);
            }
        }
        let fingerprint = fingerprint_of(data.consume_settings.model, &declared);
        let shared = match self.variants.get(&fingerprint) {
            Some(variant) => variant.subscriptions.clone(),
            None => Arc::new(Subscriptions::compile(data.consume_settings.model, &declared, fingerprint)),
        };
        let starts_at_end = data.consume_settings.surely_starts_at_end();
        MemberSubscriptions {
            shared,
            versions: versions.into_values().collect(),
            starts_at_end,
            from_where: data.consume_settings.from_where,
            is_partial: is_partial && listed.is_none(),
        }
    }

    /// Returns by how many bytes the memory grows if the member on a connection gets these subscriptions.
    pub(super) fn growth_by(&self, connection: u64, new: &MemberSubscriptions) -> usize {
        let bytes_if = |member: &MemberSubscriptions, connections: Option<usize>| {
            let is_alone = self.variants.get(&member.shared.fingerprint).map(|variant| variant.connections)
                == connections;
            size_of_val(&*member.versions) + if is_alone { member.shared.memory_bytes() } else { 0 }
        };
        let before = self.members.get(connection).and_then(|member| member.subscriptions.as_ref());
        bytes_if(new, None).saturating_sub(before.map_or(0, |before| bytes_if(before, Some(1))))
    }

    /// Counts a member that has been added or renewed in its variant.
    pub(super) fn join_variant(
        &mut self,
        connection: u64,
        new: MemberSubscriptions,
        bytes: &mut AddressCounts,
    ) {
        let Some(member) = self.members.get_mut(connection) else { return };
        let holder = member.client.connection.address().ip();
        bytes.add(holder, size_of_val(&*new.versions));
        let variant = self.variants.entry(new.shared.fingerprint).or_insert_with(|| {
            bytes.add(holder, new.shared.memory_bytes());
            SubscriptionVariant { subscriptions: new.shared.clone(), connections: 0, holder }
        });
        variant.connections += 1;
        member.subscriptions = Some(new);
    }

    /// Takes a member that has been removed or replaced out of its variant.
    pub(super) fn leave_variant(&mut self, member: &Member<C>, bytes: &mut AddressCounts) {
        let Some(old) = &member.subscriptions else { return };
        bytes.sub(member.client.connection.address().ip(), size_of_val(&*old.versions));
        let Some(variant) = self.variants.get_mut(&old.shared.fingerprint) else { return };
        variant.connections -= 1;
        if variant.connections == 0 {
            bytes.sub(variant.holder, variant.subscriptions.memory_bytes());
            self.variants.remove(&old.shared.fingerprint);
        }
    }

    /// Brings [`Self::running`] up to date after a change of the members, and logs when they begin or cease to disagree.
    /// Returns the earlier value if it has changed.
    pub(super) fn update_running(&mut self, group: &str) -> Option<Arc<[Arc<Subscriptions>]>> {
        let running: Vec<_> = if self.has_several_variants() {
            let distinct = DistinctVariants::of(self.all_present_subscriptions());
            let running = distinct.subscriptions();
            self.log_conflict(group, if distinct.conflict() { running.len() } else { 1 });
            running
        } else {
            self.log_conflict(group, self.variants.len());
            self.variants.values().map(|variant| variant.subscriptions.clone()).collect()
        };
        if *running == *self.running {
            return None;
        }
        self.note_topics();
        Some(std::mem::replace(&mut self.running, running.into()))
    }

    fn log_conflict(&mut self, group: &str, ways: usize) {
        let before = std::mem::replace(&mut self.logged_ways, ways);
        if ways > before.max(1) {
            tracing::warn!(
                event = "subscription-conflict",
                group,
                ways,
                "the consumers of a consumer group have different subscriptions"
            );
        } else if ways == 1 && before > 1 {
            tracing::info!(group, "the consumers of a consumer group have the same subscriptions again");
        }
    }

    /// A topic counts as added even if only partial subscriptions lack it, because that can only move its start earlier.
    fn note_topics(&mut self) {
        let mut sharing: Vec<_> = self.all_present_subscriptions().map(|own| &own.shared).collect();
        // Broadcasting consumers have offsets of their own, so the consumer group is owed nothing for their time.
        sharing.retain(|variant| variant.model != MessageModel::Broadcasting);
        sharing.sort_by_key(|variant| variant.fingerprint);
        sharing.dedup();
        let mut subscribers = BTreeMap::new();
        for topic in sharing.iter().flat_map(|variant| variant.topics()) {
            *subscribers.entry(hash_of(topic)).or_insert(0) += 1;
        }
        let now = Instant::now();
        let times = |(hash, variants): (u64, usize)| {
            let known =
                self.topic_times.get(&hash).copied().unwrap_or(TopicTimes { subscribed: now, added: None });
            (hash, TopicTimes { added: known.added.or((variants < sharing.len()).then_some(now)), ..known })
        };
        self.topic_times = subscribers.into_iter().map(times).collect();
    }

    pub(super) fn restart_subscriptions(&mut self) {
        self.topic_times.clear();
        self.note_topics();
    }

    /// Returns the subscriptions that a consumer has declared last, over any of its connections.
    fn present_subscriptions(&self, client_id: &str) -> Option<&MemberSubscriptions> {
        let all = self.members.with_client_id(client_id).filter_map(|member| member.subscriptions.as_ref());
        all.max_by_key(|own| (own.newest_version(), own.versions.len(), !own.is_partial))
    }

    fn all_present_subscriptions(&self) -> impl Iterator<Item = &MemberSubscriptions> {
        self.members.client_ids().filter_map(|id| self.present_subscriptions(id))
    }

    /// Returns the ids of the consumers that have not listed their topics, each with true if it names this one.
    pub(super) fn partial_consumers(&self, topic: &str) -> impl Iterator<Item = (Arc<str>, bool)> {
        self.members.client_ids().filter_map(move |id| {
            let own = self.present_subscriptions(id);
            own.is_none_or(|own| own.is_partial)
                .then(|| (id.clone(), own.is_some_and(|own| own.get(topic).is_some())))
        })
    }

    /// Returns the client id and the subscriptions of each member. Several remoting clients can have the same id, whereas
    /// the connections with the id of a gRPC client are all its own.
    pub(super) fn subscriptions_by_member(&self) -> impl Iterator<Item = (&str, &MemberSubscriptions)> {
        self.members.distinct_members().filter_map(|Member { client, subscriptions, .. }| {
            let own = match client.connection.is_grpc() {
                true => self.present_subscriptions(&client.id),
                false => subscriptions.as_ref(),
            };
            Some((&*client.id, own?))
        })
    }

    /// Returns the sorted topics to which any member subscribes.
    pub(super) fn topics(&self) -> Vec<&str> {
        topics_of(&self.running)
    }

    /// Returns the members that subscribe to a topic, each with the version of that subscription.
    pub(super) fn subscribers_of(&self, topic: &str) -> impl Iterator<Item = (i64, &MemberSubscriptions)> {
        let all = self.members.all_connections().filter_map(|(_, member)| member.subscriptions.as_ref());
        all.filter_map(move |own| Some((own.get(topic)?.0, own)))
    }

    /// Returns the subscription to a topic with the highest version. RocketMQ's tools know only this one.
    pub(super) fn newest_subscription(&self, topic: &str) -> Option<Subscription> {
        let (version, own) = self.subscribers_of(topic).max_by_key(|(version, _)| *version)?;
        Some(Subscription { version, ..own.get(topic)?.1.data.clone() })
    }
}

pub(super) fn topics_of(variants: &[Arc<Subscriptions>]) -> Vec<&str> {
    let mut topics: Vec<_> = variants.iter().flat_map(|variant| variant.topics()).collect();
    topics.sort_unstable();
    topics.dedup();
    topics
}
