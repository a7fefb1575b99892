//! [`ConsumerGroup`]: the members of one consumer group and their subscriptions. It also detects when the members' subscriptions
//! are inconsistent.

use raftmq_world::hash::{HashMap, HashSet, hash_of};

use super::data::{Connection, ConsumeSettings, ConsumerData, MessageModel, Subscription};
use super::members::Members;
use crate::consume::filter::{Filter, FilterError, SUB_ALL, is_tag_type, split_tags};
use crate::limits::SQL_OPERATIONS_PER_GROUP_MAX;

/// A consumer group's filter for one topic.
#[derive(Debug, PartialEq, Eq)]
pub struct TopicFilter {
    /// True if each member of the group gets all messages.
    pub is_broadcasting: bool,
    /// The newest version of the subscription, with its filter or the error in its expression. `None` if the group does not
    /// subscribe to the topic.
    pub subscription: Option<(i64, Result<Filter, FilterError>)>,
}

/// A subscription from a heartbeat, with its filter or the error in its expression.
pub(super) struct CompiledSubscription {
    pub(super) data: Subscription,
    pub(super) filter: Result<Filter, FilterError>,
}

impl CompiledSubscription {
    /// Returns the approximate size of this subscription in memory, including its entry in the table of subscriptions.
    fn memory_bytes(&self) -> usize {
        let Subscription { topic, expression, expression_type, tags, codes, .. } = &self.data;
        let texts = 2 * topic.len() + expression.len() + expression_type.len();
        let tags = tags.iter().map(|tag| size_of::<String>() + tag.len()).sum::<usize>();
        let filter = self.filter.as_ref().map_or(0, Filter::memory_bytes);
        size_of::<(String, Self)>() + texts + tags + size_of_val(codes.as_slice()) + filter
    }

    /// Returns the number of operations in the SQL92 filter; 0 for any other filter and for an invalid one.
    fn filter_operations(&self) -> usize {
        self.filter.as_ref().map_or(0, Filter::sql_operations)
    }
}

/// The effect of a heartbeat on its group's subscriptions, before it is applied.
pub(super) struct SubscriptionChange {
    /// The heartbeat's subscriptions that are for a new topic or have a higher version than the group's current ones.
    newer: Vec<CompiledSubscription>,
    /// True if the filter of an already subscribed topic changes.
    pub(super) is_filter_changed: bool,
    /// The memory used by all subscriptions of the group after the change, in bytes.
    pub(super) memory_bytes: usize,
}

pub(super) struct ConsumerGroup<C: Connection> {
    pub(super) consume_settings: ConsumeSettings,
    /// Subscriptions by topic.
    pub(super) subscriptions: HashMap<String, CompiledSubscription>,
    /// The memory used by all subscriptions of the group, in bytes.
    pub(super) memory_bytes: usize,
    /// The address for which that memory counts: that of the client that has last changed its size.
    pub(super) holder: Option<std::net::IpAddr>,
    pub(super) members: Members<C>,
    /// The number of members with each [`subscription_fingerprint`], which is a hash of a member's subscriptions. More than one
    /// entry means that the members' subscriptions are inconsistent.
    pub(super) fingerprints: HashMap<u64, usize>,
}

impl<C: Connection> Default for ConsumerGroup<C> {
    fn default() -> Self {
        Self {
            consume_settings: ConsumeSettings::default(),
            subscriptions: HashMap::default(),
            memory_bytes: 0,
            holder: None,
            members: Members::default(),
            fingerprints: HashMap::default(),
        }
    }
}

impl<C: Connection> ConsumerGroup<C> {
    /// Returns true if the members divide the queues among them, so that they have to rebalance after a change.
    pub(super) fn shares_queues(&self) -> bool {
        self.consume_settings.model != MessageModel::Broadcasting && !self.members.is_empty()
    }

    /// Changes the subscription fingerprint of the member on `connection` from `before` to `now`. Logs a warning if the new
    /// fingerprint differs from those of all other members.
    pub(super) fn set_subscription_fingerprint(
        &mut self,
        group: &str,
        connection: u64,
        before: Option<u64>,
        now: Option<u64>,
    ) {
        let Some(member) = self.members.get_mut(connection) else { return };
        member.fingerprint = now;
        let client = member.client.id.clone();
        if before == now {
            return;
        }
        self.forget_subscription_fingerprint(group, before);
        let Some(now) = now else { return };
        let same = self.fingerprints.entry(now).or_default();
        *same += 1;
        if *same == 1 && self.fingerprints.len() > 1 {
            let ways = self.fingerprints.len();
            tracing::warn!(event = "subscription-conflict", group, %client, ways, "the members of a consumer group subscribe differently");
        }
    }

    /// Decrements the number of members that have `fingerprint`.
    pub(super) fn forget_subscription_fingerprint(&mut self, group: &str, fingerprint: Option<u64>) {
        let Some(fingerprint) = fingerprint else { return };
        let Some(same) = self.fingerprints.get_mut(&fingerprint) else { return };
        *same -= 1;
        if *same == 0 {
            self.fingerprints.remove(&fingerprint);
            if self.fingerprints.len() == 1 {
                tracing::info!(group, "the members of a consumer group subscribe alike again");
            }
        }
    }

    /// Computes the effect of a heartbeat's subscriptions. Newer versions replace known ones, and topics that the heartbeat
    /// does not name are removed.
    pub(super) fn plan_change(&self, subscriptions: &[Subscription]) -> SubscriptionChange {
        let mut newer = HashMap::default();
        for data in subscriptions {
            let known_version = self.subscriptions.get(&data.topic).map(|known| known.data.version);
            let version = newer
                .get(&data.topic)
                .map(|known: &CompiledSubscription| known.data.version)
                .or(known_version);
            if version.is_none_or(|version| version < data.version) {
                let subscription = CompiledSubscription { data: data.clone(), filter: data.filter() };
                newer.insert(&data.topic, subscription);
            }
        }
        let unchanged =
            subscriptions.iter().map(|data| &data.topic).filter(|topic| !newer.contains_key(topic));
        let unchanged: HashSet<_> = unchanged.collect();
        let unchanged = unchanged.into_iter().filter_map(|topic| self.subscriptions.get(topic));
        let mut memory_bytes = 0;
        let mut operations = 0;
        for subscription in unchanged {
            memory_bytes += subscription.memory_bytes();
            operations += subscription.filter_operations();
        }
        // The subscriptions are sorted, so that all brokers disable the same SQL92 expressions when the group exceeds
        // `SQL_OPERATIONS_PER_GROUP_MAX`.
        let mut newer: Vec<_> = newer.into_values().collect();
        newer.sort_unstable_by(|a, b| a.data.topic.cmp(&b.data.topic));
        for subscription in &mut newer {
            if operations + subscription.filter_operations() > SQL_OPERATIONS_PER_GROUP_MAX {
                subscription.filter = Err(FilterError::TooManyOperationsOfGroup);
            }
            memory_bytes += subscription.memory_bytes();
            operations += subscription.filter_operations();
        }
        let has_new_filter = |known: &CompiledSubscription| {
            let before = self.subscriptions.get(&known.data.topic);
            before.is_some_and(|before| before.filter != known.filter)
        };
        let is_filter_changed = newer.iter().any(has_new_filter);
        SubscriptionChange { newer, is_filter_changed, memory_bytes }
    }

    /// Applies a change that [`plan_change`](Self::plan_change) returned for `subscriptions`. Returns true if the set of
    /// topics changed.
    pub(super) fn apply_subscription_change(
        &mut self,
        subscriptions: &[Subscription],
        change: SubscriptionChange,
    ) -> bool {
        let mut changed = false;
        for subscription in change.newer {
            changed |= self.subscriptions.insert(subscription.data.topic.clone(), subscription).is_none();
        }
        let before = self.subscriptions.len();
        let kept: HashSet<_> = subscriptions.iter().map(|data| data.topic.as_str()).collect();
        self.subscriptions.retain(|topic, _| kept.contains(topic.as_str()));
        self.memory_bytes = change.memory_bytes;
        changed || self.subscriptions.len() != before
    }
}

/// Returns a hash of a member's message model and subscriptions. It does not depend on the order or the
/// versions of the subscriptions, nor on the kind of consumer: push and simple consumers can share a group.
pub(super) fn subscription_fingerprint(data: &ConsumerData) -> u64 {
    let mut subscriptions: Vec<_> =
        data.subscriptions.iter().map(|data| (&data.topic, expression_fingerprint(data))).collect();
    subscriptions.sort_unstable();
    hash_of((data.consume_settings.model.rocketmq_name(), subscriptions))
}

/// Returns a hash that is equal for all spellings of one set of tags.
fn expression_fingerprint(data: &Subscription) -> u64 {
    if !is_tag_type(Some(&data.expression_type)) {
        return hash_of((&data.expression_type, data.expression.trim()));
    }
    if data.expression.is_empty() || data.expression == SUB_ALL {
        return hash_of(SUB_ALL);
    }
    let mut tags: Vec<_> = split_tags(&data.expression).collect();
    tags.sort_unstable();
    tags.dedup();
    hash_of(tags)
}
