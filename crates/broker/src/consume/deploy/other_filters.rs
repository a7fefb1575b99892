//! [`OtherFilter`]: a filter that makes a consumer group owed a message, although the reader's own filter may reject it.
//!
//! All readers of a topic in one consumer group share one list, so a read costs the same however many filters there are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::RecordView;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

use crate::clients::{SubscriptionLookup, Subscriptions};
use crate::consume::filter_cache::FilterCache;
use crate::queue::filter::Filter;
use crate::state::{LaneSet, State};

/// All lists are built anew after this time, which frees those that nobody uses any more.
const LIST_AGE_MAX: Duration = Duration::from_secs(5);

type SubscriptionVariants = Arc<[Arc<Subscriptions>]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    Running,
    /// The last consumer with the filter has left at this physical offset. The filter counts for the earlier messages.
    Departed(u64),
    /// The filter matches everything, in place of filters for which the table of deployments has no room.
    StandIn,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct OtherFilter {
    pub(crate) filter: Filter,
    pub(crate) presence: Presence,
    /// Set if the filter is that of another member of the reader's lane set.
    pub(crate) relative: Option<Arc<str>>,
}

impl OtherFilter {
    /// Returns true if this filter makes the message owed. Adds the estimated CPU cost to `work`.
    pub(crate) fn wants(
        &self,
        lane_set: Option<&LaneSet>,
        record: &RecordView<'_>,
        work: &mut usize,
    ) -> bool {
        let position = record.physical_offset().cast_unsigned();
        !matches!(self.presence, Presence::Departed(end) if end <= position)
            && self.filter.matches_record(record, work)
            && self.relative.as_ref().is_none_or(|member| {
                lane_set.is_some_and(|lane_set| lane_set.counts_filter_of(member, record, work))
            })
    }

    /// Returns true if a consumer has this filter now, or had it when its whole consumer group stopped.
    pub(crate) fn is_current(&self) -> bool {
        self.presence == Presence::Running
    }
}

/// The state from which a list was built.
struct Sources {
    versions: [u64; 2],
    /// The running consumers of each member of the lane set, or of the consumer group alone.
    variants: Vec<Option<SubscriptionVariants>>,
}

impl Sources {
    fn are(&self, other: &Self) -> bool {
        let is_same = |pair: (&Option<SubscriptionVariants>, &Option<SubscriptionVariants>)| match pair {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (one, other) => one.is_none() && other.is_none(),
        };
        self.versions == other.versions && self.variants.iter().zip(&other.variants).all(is_same)
    }
}

struct List {
    sources: Sources,
    other_filters: Arc<[OtherFilter]>,
}

#[derive(Default)]
struct Lists {
    since: Option<Instant>,
    by_group_and_topic: HashMap<(String, String), List>,
}

#[derive(Default)]
pub(super) struct OtherFilterCache(Mutex<Lists>);

impl OtherFilterCache {
    /// Returns the running and the recorded filters of a consumer group in a topic, and those of the rest of its lane set.
    pub(super) fn get(
        &self,
        state: &State,
        subscriptions: &dyn SubscriptionLookup,
        filters: &FilterCache,
        group: &str,
        topic: &str,
    ) -> Arc<[OtherFilter]> {
        let versions = [state.deployments.version(), state.lanes.version()];
        let lane_set = state.lanes.lane_set_of(group);
        let members: Vec<_> =
            lane_set.as_ref().map_or_else(|| vec![group], |lane_set| lane_set.members().collect());
        let variants_of = |member: &&str| {
            let audience = subscriptions.audience(member, None)?;
            // Broadcasting consumers read every message themselves, so they need nothing from a relative.
            (*member == group || !audience.is_broadcasting()).then_some(audience.variants)
        };
        let sources = Sources { versions, variants: members.iter().map(variants_of).collect() };
        let key = (group.to_owned(), topic.to_owned());
        if let Some(list) = self.0.lock().current().get(&key).filter(|list| list.sources.are(&sources)) {
            return list.other_filters.clone();
        }
        let mut other_filters = Vec::new();
        for (member, variants) in members.iter().zip(&sources.variants) {
            let own = filters_of(state, filters, member, topic, variants.as_deref().unwrap_or_default());
            let relative: Option<Arc<str>> = (*member != group).then(|| (*member).into());
            other_filters.extend(
                own.into_iter()
                    .map(|other_filter| OtherFilter { relative: relative.clone(), ..other_filter }),
            );
        }
        let other_filters: Arc<[OtherFilter]> = other_filters.into();
        self.0.lock().current().insert(key, List { sources, other_filters: other_filters.clone() });
        other_filters
    }
}

impl Lists {
    fn current(&mut self) -> &mut HashMap<(String, String), List> {
        if self.since.is_none_or(|since| since.elapsed() > LIST_AGE_MAX) {
            *self = Self { since: Some(Instant::now()), ..Self::default() };
        }
        &mut self.by_group_and_topic
    }
}

/// Returns each filter of one consumer group in a topic once.
fn filters_of(
    state: &State,
    filters: &FilterCache,
    group: &str,
    topic: &str,
    variants: &[Arc<Subscriptions>],
) -> Vec<OtherFilter> {
    let mut seen = BTreeSet::new();
    let mut other_filters = Vec::new();
    for own in variants.iter().filter_map(|variant| variant.get(topic)) {
        if let Ok(filter) = &own.filter
            && seen.insert((own.data.expression_type.as_str(), own.data.expression.as_str()))
        {
            other_filters.push(OtherFilter {
                filter: filter.clone(),
                presence: Presence::Running,
                relative: None,
            });
        }
    }
    let deployment = state.deployments.get(group);
    for known in deployment.iter().flat_map(|deployment| &deployment.filters) {
        if known.topic != topic || seen.contains(&(known.expression_type.as_str(), known.expression.as_str()))
        {
            continue;
        }
        let presence = match known.departure {
            Some(left) => Presence::Departed(left.physical_offset),
            None if known.is_stand_in() => Presence::StandIn,
            None => Presence::Running,
        };
        let filter = match known.is_stand_in() {
            true => Some(Filter::All),
            false => filters.parse(&known.expression, Some(&known.expression_type)).ok(),
        };
        other_filters.extend(filter.map(|filter| OtherFilter { filter, presence, relative: None }));
    }
    other_filters
}
