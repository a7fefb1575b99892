//! Decides which filters of a consumer group the log records, and when it forgets them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::parts::DeployTaskParts;
use crate::clients::{Connection, Subscription, Subscriptions};
use crate::error::Error;
use crate::queue::retry_names::is_retry_queue;
use crate::state::{ContestedFilter, Deployment};

/// A filter is remembered for at least this long after its last consumer has left.
const DEPARTURE_MS_MIN: i64 = 30_000;
/// The recorded filters of one consumer group have at most this many bytes, which is half of what one change may have. Further
/// ones get a [stand-in](ContestedFilter::stand_in).
const FILTER_BYTES_MAX: usize = raftmq_raft::CHANGE_BYTES_MAX / 2;

/// Identifies a filter among those of its consumer group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FilterKey<'a> {
    topic: &'a str,
    expression_type: &'a str,
    expression: &'a str,
}

impl<'a> FilterKey<'a> {
    fn of_recorded(ContestedFilter { topic, expression_type, expression, .. }: &'a ContestedFilter) -> Self {
        Self { topic, expression_type, expression }
    }

    fn of_running(Subscription { topic, expression_type, expression, .. }: &'a Subscription) -> Self {
        Self { topic, expression_type, expression }
    }

    fn bytes(self) -> usize {
        self.topic.len() + self.expression.len() + size_of::<ContestedFilter>()
    }
}

fn running_filters(variants: &[Arc<Subscriptions>]) -> BTreeSet<FilterKey<'_>> {
    let valid = variants.iter().flat_map(|variant| variant.all()).filter(|own| own.filter.is_ok());
    valid.map(|own| FilterKey::of_running(&own.data)).collect()
}

fn disagree_on(variants: &[Arc<Subscriptions>], topic: &str) -> bool {
    let mut filters = variants.iter().filter_map(|variant| variant.filter(topic));
    filters.next().is_some_and(|first| filters.any(|other| other != first))
}

/// Tells for each recorded filter whether a running consumer has it. A stand-in runs while a filter of its topic is not recorded.
pub(super) fn running_flags(filters: &[ContestedFilter], variants: &[Arc<Subscriptions>]) -> Vec<bool> {
    let running = running_filters(variants);
    let recorded = filters.iter().map(FilterKey::of_recorded).collect();
    let incomplete: BTreeSet<_> = running.difference(&recorded).map(|filter| filter.topic).collect();
    let is_running = |known: &ContestedFilter| match known.is_stand_in() {
        true => incomplete.contains(known.topic.as_str()),
        false => running.contains(&FilterKey::of_recorded(known)),
    };
    filters.iter().map(is_running).collect()
}

/// Returns the known filters together with the running ones of the same topics, and of the topics on which consumers disagree.
/// With `keeps_all`, it has those of all topics.
pub(super) fn contested_filters(
    known: &[ContestedFilter],
    variants: &[Arc<Subscriptions>],
    keeps_all: bool,
) -> Vec<ContestedFilter> {
    let recorded: BTreeSet<_> = known.iter().map(FilterKey::of_recorded).collect();
    let recorded_topics: BTreeSet<_> = recorded.iter().map(|filter| filter.topic).collect();
    let is_contested = |topic| {
        keeps_all && !is_retry_queue(topic) || recorded_topics.contains(topic) || disagree_on(variants, topic)
    };
    let mut filters = known.to_vec();
    let mut bytes: usize = recorded.iter().map(|filter| filter.bytes()).sum();
    let running = running_filters(variants);
    for new in running.difference(&recorded).filter(|new| is_contested(new.topic)) {
        if bytes + new.bytes() <= FILTER_BYTES_MAX {
            bytes += new.bytes();
            filters.push(ContestedFilter {
                topic: new.topic.to_owned(),
                expression_type: new.expression_type.to_owned(),
                expression: new.expression.to_owned(),
                departure: None,
            });
        } else if !filters.iter().any(|known| known.is_stand_in() && known.topic == new.topic) {
            filters.push(ContestedFilter::stand_in(new.topic));
        }
    }
    filters
}

/// Removes each departed filter once the consumer group and its lane set have passed all that was owed to it, and the
/// running filter of a topic once it is the only one. With `keeps_last`, the filters that have run last stay.
pub(super) async fn forget_passed_filters<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    deployment: &mut Deployment,
    variants: &[Arc<Subscriptions>],
    keeps_last: bool,
) -> Result<(), Error> {
    let old_ms = parts.replica.group().clock().now_ms() - DEPARTURE_MS_MIN;
    let Deployment { group, filters, .. } = deployment;
    let topics: BTreeSet<_> = filters.iter().map(|known| known.topic.clone()).collect();
    for topic in topics {
        let exists = parts.replica.topic_or_light_queue(&topic).is_ok();
        if keeps_last && exists && variants.iter().all(|variant| variant.get(&topic).is_none()) {
            continue;
        }
        let end_of = |known: &ContestedFilter| {
            let left = known.departure.filter(|left| known.topic == topic && left.time_ms <= old_ms)?;
            Some(left.physical_offset)
        };
        for end in BTreeSet::from_iter(filters.iter().filter_map(end_of)) {
            if !parts.lane_set_has_passed(group, &topic, end).await? {
                break;
            }
            filters.retain(|known| end_of(known) != Some(end));
        }
    }
    if !keeps_last {
        let running = running_flags(filters, variants);
        let unsettled = filters
            .iter()
            .zip(running)
            .filter(|(known, is_running)| !is_running || disagree_on(variants, &known.topic));
        let unsettled: BTreeSet<_> = unsettled.map(|(known, _)| known.topic.clone()).collect();
        filters.retain(|known| unsettled.contains(&known.topic));
    }
    Ok(())
}
