//! [`Subscriptions`]: the topics and filters of a consumer. Consumers that subscribe alike share one value.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_world::hash::hash_of;

use super::data::{ConsumeFromWhere, MessageModel, Subscription};
use crate::error::FilterError;
use crate::limits::SQL_OPERATIONS_PER_GROUP_MAX;
use crate::queue::filter::{Filter, SUB_ALL, is_tag_type, split_tags};

/// A subscription from a heartbeat, with its filter or the error in its expression.
#[derive(Debug)]
pub struct CompiledSubscription {
    pub data: Subscription,
    pub filter: Result<Filter, FilterError>,
}

impl CompiledSubscription {
    /// Returns the approximate size of this subscription in memory.
    fn memory_bytes(&self) -> usize {
        let Subscription { topic, expression, expression_type, tags, codes, .. } = &self.data;
        let texts = topic.len() + expression.len() + expression_type.len();
        let tags = tags.iter().map(|tag| size_of::<String>() + tag.len()).sum::<usize>();
        let filter = self.filter.as_ref().map_or(0, Filter::memory_bytes);
        size_of::<Self>() + texts + tags + size_of_val(codes.as_slice()) + filter
    }
}

/// The subscriptions of a heartbeat by topic, each with its newest version.
pub(super) type Declared<'a> = BTreeMap<&'a str, &'a Subscription>;

#[derive(Debug)]
pub struct Subscriptions {
    /// Sorted by topic. Each consumer has versions of its own, so those in here mean nothing.
    all: Vec<CompiledSubscription>,
    pub(super) model: MessageModel,
    /// See [`fingerprint_of`].
    pub(crate) fingerprint: u64,
}

impl PartialEq for Subscriptions {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl Subscriptions {
    /// The topics are sorted, so all brokers disable the same SQL92 expressions if these exceed their limit together.
    pub(super) fn compile(model: MessageModel, declared: &Declared<'_>, fingerprint: u64) -> Self {
        let mut operations = 0;
        let compile = |data: &&Subscription| {
            let mut filter = data.filter();
            match filter.as_ref().map_or(0, Filter::sql_operations) {
                more if operations + more > SQL_OPERATIONS_PER_GROUP_MAX => {
                    filter = Err(FilterError::TooManyOperationsOfGroup);
                }
                more => operations += more,
            }
            CompiledSubscription { data: (*data).clone(), filter }
        };
        Self { all: declared.values().map(compile).collect(), model, fingerprint }
    }

    /// Returns the subscriptions sorted by topic.
    pub fn all(&self) -> &[CompiledSubscription] {
        &self.all
    }

    pub(super) fn position_of(&self, topic: &str) -> Option<usize> {
        self.all.binary_search_by(|known| known.data.topic.as_str().cmp(topic)).ok()
    }

    pub fn get(&self, topic: &str) -> Option<&CompiledSubscription> {
        Some(&self.all[self.position_of(topic)?])
    }

    /// Returns the filter for a topic; `None` if there is no valid one.
    pub fn filter(&self, topic: &str) -> Option<&Filter> {
        self.get(topic)?.filter.as_ref().ok()
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|known| known.data.topic.as_str())
    }

    /// Returns true if these subscriptions have all topics of `part` with the same filters.
    fn includes(&self, part: &Self) -> bool {
        self.model == part.model
            && part
                .topics()
                .all(|topic| self.get(topic).is_some() && self.filter(topic) == part.filter(topic))
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.all.iter().map(CompiledSubscription::memory_bytes).sum()
    }
}

/// Returns a hash of a consumer's message model and subscriptions. It does not depend on the order or the versions of the
/// subscriptions, nor on the kind of consumer: push and simple consumers can share a group.
pub(super) fn fingerprint_of(model: MessageModel, declared: &Declared<'_>) -> u64 {
    let filters: Vec<_> =
        declared.iter().map(|(topic, data)| (topic, expression_fingerprint(data))).collect();
    hash_of((model.rocketmq_name(), filters))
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

/// The subscriptions of one consumer, with its own versions of them.
#[derive(Clone, Debug)]
pub(crate) struct MemberSubscriptions {
    pub(crate) shared: Arc<Subscriptions>,
    /// One version for each of the shared subscriptions.
    pub(super) versions: Arc<[i64]>,
    /// See [`ConsumeSettings::surely_starts_at_end`](super::data::ConsumeSettings::surely_starts_at_end).
    pub(super) starts_at_end: bool,
    pub(super) from_where: ConsumeFromWhere,
    /// True if the consumer has not listed its topics over any connection, so that it may have more.
    pub(super) is_partial: bool,
}

impl MemberSubscriptions {
    /// Returns the version of the subscription to a topic, and that subscription.
    pub(crate) fn get(&self, topic: &str) -> Option<(i64, &CompiledSubscription)> {
        let position = self.shared.position_of(topic)?;
        Some((self.versions[position], &self.shared.all[position]))
    }

    /// Returns the subscriptions as the consumer has declared them.
    pub(super) fn declared(&self) -> impl Iterator<Item = Subscription> {
        let all = self.shared.all.iter().zip(&*self.versions);
        all.map(|(known, version)| Subscription { version: *version, ..known.data.clone() })
    }

    pub(super) fn newest_version(&self) -> i64 {
        self.versions.iter().copied().max().unwrap_or(i64::MIN)
    }
}

/// The distinct subscriptions of some consumers, sorted by fingerprint.
pub(super) struct DistinctVariants<'a>(Vec<&'a MemberSubscriptions>);

impl<'a> DistinctVariants<'a> {
    /// Leaves out partial subscriptions that others include, because nothing shows that their consumer lacks the other topics.
    pub(super) fn of(all: impl Iterator<Item = &'a MemberSubscriptions>) -> Self {
        let mut all: Vec<_> = all.collect();
        all.sort_by_key(|own| (Reverse(own.versions.len()), own.shared.fingerprint, own.is_partial));
        all.dedup_by_key(|own| own.shared.fingerprint);
        let is_included = |own: &MemberSubscriptions| {
            let mut longer = all.iter().take_while(|other| other.versions.len() > own.versions.len());
            own.is_partial && longer.any(|other| other.shared.includes(&own.shared))
        };
        let mut variants: Vec<_> = all.iter().copied().filter(|own| !is_included(own)).collect();
        variants.sort_by_key(|own| own.shared.fingerprint);
        Self(variants)
    }

    pub(super) fn subscriptions(&self) -> Vec<Arc<Subscriptions>> {
        self.0.iter().map(|own| own.shared.clone()).collect()
    }

    pub(super) fn has(&self, subscriptions: &Subscriptions) -> bool {
        self.0.binary_search_by_key(&subscriptions.fingerprint, |own| own.shared.fingerprint).is_ok()
    }

    /// Returns true if the consumers are known to differ. Partial subscriptions alone show that only by two filters for one topic.
    pub(super) fn conflict(&self) -> bool {
        let mut filters = BTreeMap::new();
        let is_second_filter = |own: &'a CompiledSubscription| {
            let filter = own.filter.as_ref().ok();
            *filters.entry(&own.data.topic).or_insert(filter) != filter
        };
        self.0.len() > 1
            && (self.0.iter().any(|own| !own.is_partial)
                || self.0.iter().flat_map(|own| own.shared.all()).any(is_second_filter))
    }
}
