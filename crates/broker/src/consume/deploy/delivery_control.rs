//! [`DeliveryControl`]: the rules that pulls and pops share about which messages a reader may get, and when.

use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::retry_topic;

use super::other_filters::{OtherFilter, OtherFilterCache, Presence};
use super::pace::Pace;
use super::read_policy::{Leftovers, OtherFilters, ReadPolicy, RetryFilter, Verdict};
use super::retry_reader::RetryReader;
use crate::clients::{Audience, SubscriptionLookup, Subscriptions};
use crate::consume::filter_cache::FilterCache;
use crate::consume::topics_elsewhere::TopicsElsewhere;
use crate::queue::filter::Filter;
use crate::queue::kind::QueueKind;
use crate::queue::retry_names::popped_topic;
use crate::replica::Replica;
use crate::state::{
    DEPLOYMENT_FEATURE_LEVEL, LIGHT_DEFERRAL_FEATURE_LEVEL, LaneSet, SubscriptionGroup,
    UNDECIDED_FEATURE_LEVEL,
};

/// One reader in one queue.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'a> {
    pub(crate) group: &'a SubscriptionGroup,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    pub(crate) kind: QueueKind,
    pub(crate) filter: &'a Filter,
}

pub(crate) struct DeliveryControl {
    replica: Arc<Replica>,
    pub(crate) subscriptions: Arc<dyn SubscriptionLookup>,
    /// The parsed filters of pulls, pops and deployments.
    pub(crate) filters: FilterCache,
    pub(crate) pace: Pace,
    other_filters: OtherFilterCache,
    pub(crate) topics_elsewhere: Arc<TopicsElsewhere>,
}

impl DeliveryControl {
    pub(crate) fn new(replica: Arc<Replica>, subscriptions: Arc<dyn SubscriptionLookup>) -> Self {
        Self {
            replica,
            subscriptions,
            filters: FilterCache::default(),
            pace: Pace::default(),
            other_filters: OtherFilterCache::default(),
            topics_elsewhere: Arc::default(),
        }
    }

    /// Returns true if a reader gets no messages for now. `client_id` is called only if the answer depends on it. During a
    /// drain, a reader without an id waits too: after a failover, it may be the drained consumer before its next heartbeat.
    pub(crate) fn is_closed<Id: AsRef<str>>(
        group: &SubscriptionGroup,
        client_id: impl FnOnce() -> Option<Id>,
    ) -> bool {
        let is_draining = || {
            group.draining().next().is_some()
                && client_id().is_none_or(|own| group.draining().any(|id| id == own.as_ref()))
        };
        !group.attributes.is_empty()
            && (group.is_paused() || group.is_ended_lane() || group.is_awaited_lane() || is_draining())
    }

    /// Returns how many of the `found` messages of a queue the rate limit allows now.
    ///
    /// # Errors
    /// Returns the time after which the reader should ask again.
    pub(crate) fn admit(&self, reading: Reading<'_>, found: usize) -> Result<usize, Duration> {
        let Reading { group, topic, queue_id, kind, .. } = reading;
        let Some(limit) = group.rate_limit().filter(|_| found > 0) else { return Ok(found) };
        // A receive looks at only some lite topics of a parent, and a turn of its own would put a low priority before a higher one.
        let state = self.replica.state();
        let has_one_turn = kind == QueueKind::LiteTopic
            || state.topics.get(popped_topic(&group.name, topic)).is_some_and(|topic| topic.has_priorities());
        self.pace.admit(&group.name, limit, (topic, if has_one_turn { 0 } else { queue_id }), found)
    }

    /// Returns true if the consumers of a consumer group disagree, or have just done so.
    pub(crate) fn is_contested(&self, group: &str, audience: &Audience) -> bool {
        audience.disagrees() || self.has_recorded_filters(group)
    }

    fn has_recorded_filters(&self, group: &str) -> bool {
        let deployments = &self.replica.state().deployments;
        deployments.version() > 0 && deployments.get(group).is_some_and(|known| !known.filters.is_empty())
    }

    /// Returns true if the other consumers cannot affect a pull that brings its own filter. The read policy of such a pull is empty.
    pub(crate) fn is_independent(&self, group: &str, topic: &str, kind: QueueKind) -> bool {
        !kind.holds_retries_of(group, topic)
            && self.subscriptions.is_unanimous(group)
            && !self.has_recorded_filters(group)
            && !self.has_lane_rules(group, topic)
    }

    /// Returns true if lanes own messages of a topic, or have owned some that a consumer group has yet to pass.
    fn has_lane_rules(&self, group: &str, topic: &str) -> bool {
        self.has_lane_set(group) || !self.replica.state().fences.in_topic(group, topic).is_empty()
    }

    fn has_lane_set(&self, group: &str) -> bool {
        self.replica.state().lanes.lane_set_of(group).is_some()
    }

    /// Returns true if a consumer pulls a queue in order. Such a consumer has a lock.
    pub(crate) fn pulls_in_order(&self, Reading { group, topic, queue_id, .. }: Reading<'_>) -> bool {
        group.consume_message_orderly
            || self.replica.state().locks.locked_until_ms(&group.name, topic, queue_id).is_some()
    }

    pub(crate) fn read_policy_of_pull(&self, reading: Reading<'_>, audience: &Audience) -> ReadPolicy {
        let name = &reading.group.name;
        if audience.is_broadcasting() {
            return ReadPolicy {
                ignores_lanes: self.has_lane_rules(name, reading.topic),
                ..ReadPolicy::default()
            };
        }
        let own = audience.own.as_ref().map(|own| &own.shared);
        if reading.kind.holds_retries_of(name, reading.topic) {
            // A consumer that does not subscribe to its retries reads this queue like any other.
            let own = own.filter(|own| own.get(reading.topic).is_some());
            let filter = own.map(|own| {
                RetryFilter::ByOrigin(RetryReader {
                    own: own.clone(),
                    variants: audience.variants.clone(),
                    topics_elsewhere: self.topics_elsewhere.of_group(name),
                })
            });
            return filter.map(|filter| self.read_policy_of_retries(name, filter)).unwrap_or_default();
        }
        if !self.is_contested(name, audience) && !self.has_lane_set(name) {
            return ReadPolicy::default();
        }
        let reads_retries = own.is_some_and(|own| own.get(&retry_topic(name)).is_some());
        let registered = own.and_then(|own| own.filter(reading.topic));
        self.read_policy_of_topic(reading, registered, reads_retries && !self.pulls_in_order(reading))
    }

    pub(crate) fn read_policy_of_pop(&self, reading: Reading<'_>, is_orderly: bool) -> ReadPolicy {
        let name = &reading.group.name;
        if *reading.filter == Filter::All {
            return ReadPolicy::default();
        }
        if reading.kind.holds_retries_of(name, reading.topic) {
            return self.read_policy_of_retries(name, RetryFilter::OfTopic(reading.filter.clone()));
        }
        // The usual pop has the one filter that all consumers have registered.
        let variants =
            self.subscriptions.audience(name, None).map(|audience| audience.variants).unwrap_or_default();
        let is_own = |variant: &Arc<Subscriptions>| {
            variant.filter(reading.topic).is_none_or(|filter| filter == reading.filter)
        };
        if variants.len() <= 1
            && variants.iter().all(is_own)
            && !self.has_recorded_filters(name)
            && !self.has_lane_set(name)
        {
            return ReadPolicy::default();
        }
        self.read_policy_of_topic(reading, None, !is_orderly)
    }

    fn is_upgraded(&self) -> bool {
        self.replica.group().feature_level() >= DEPLOYMENT_FEATURE_LEVEL
    }

    /// Returns the verdict for a message that the reader should defer.
    fn deferral(&self, group: &str) -> Verdict {
        if self.is_upgraded() && self.replica.state().deferred.has_room(group) {
            Verdict::Defer
        } else {
            Verdict::Wait
        }
    }

    /// Returns true if a reader's own messages can reach it as retries.
    pub(crate) fn can_defer(&self, Reading { group, kind, .. }: Reading<'_>) -> bool {
        !kind.is_lite_or_light() && group.retry_queues > 0 && self.deferral(&group.name) == Verdict::Defer
    }

    /// Until an upgrade is finished, retries are not filtered, because one that nobody takes would block its queue.
    fn read_policy_of_retries(&self, group: &str, filter: RetryFilter) -> ReadPolicy {
        ReadPolicy {
            retries: self.is_upgraded().then(|| (filter, self.deferral(group))),
            ..ReadPolicy::default()
        }
    }

    /// Returns all filters that count for a consumer group in a topic, whether or not their consumers have registered here.
    pub(crate) fn other_filters(&self, group: &str, topic: &str) -> Arc<[OtherFilter]> {
        self.other_filters.get(self.replica.state(), &*self.subscriptions, &self.filters, group, topic)
    }

    /// Returns the filters with which a consumer group reads a topic, or will when its consumers are back.
    pub(crate) fn own_filters(&self, group: &str, topic: &str) -> Vec<Filter> {
        let other_filters = self.other_filters(group, topic);
        let own = other_filters
            .iter()
            .filter(|other_filter| other_filter.relative.is_none() && other_filter.is_current());
        own.map(|other_filter| other_filter.filter.clone()).collect()
    }

    /// Returns the rule for the messages of a member that no filter matches; `None` if it may skip them. `list` has the
    /// [filters](Self::other_filters) that count for that member.
    pub(crate) fn leftovers(
        &self,
        lane_set: &LaneSet,
        member: &str,
        topic: &str,
        list: &[OtherFilter],
    ) -> Option<Leftovers> {
        let state = self.replica.state();
        let base = &lane_set.base;
        let has_begun = state.offsets.has_begun(base, topic);
        // A test environment can read a topic for good that production never reads.
        if !has_begun && lane_set.sharers().all(|sharer| sharer != member) {
            return None;
        }
        let mut of_base =
            list.iter().filter(|other| other.relative.as_deref().unwrap_or(member) == base).peekable();
        let has_unknown_filter = has_begun && of_base.peek().is_none();
        let has_room = self.replica.group().feature_level() >= UNDECIDED_FEATURE_LEVEL
            && state.deferred.undecided.has_room(member);
        // The base group's own messages have to stay in its lag while it has consumers of which nothing is known.
        let verdict = if has_unknown_filter && (member == base || !has_room) {
            self.deferral(member)
        } else {
            has_room.then_some(Verdict::LeaveUndecided)?
        };
        Some(Leftovers {
            base: base.clone(),
            are_offsets_final: of_base.any(OtherFilter::is_current),
            verdict,
        })
    }

    /// Returns true if the filters of a member of a lane set are known, and none of them is for this topic.
    pub(crate) fn has_no_filter_for(&self, member: &str, topic: &str) -> bool {
        let has_left = |other_filter: &OtherFilter| {
            other_filter.relative.is_some() || matches!(other_filter.presence, Presence::Departed(_))
        };
        self.replica.state().deployments.get(member).is_some_and(|known| !known.filters.is_empty())
            && self.other_filters(member, topic).iter().all(has_left)
    }

    /// Returns true if neither a running member nor its relatives subscribe to that member's messages in a topic.
    pub(crate) fn is_dropped(&self, lane_set: &LaneSet, member: &str, topic: &str) -> bool {
        lane_set.end_of(member).is_none()
            && self.has_no_filter_for(member, topic)
            && !self.is_wanted_by_relatives(lane_set, member, topic)
    }

    /// Returns true if another member of a lane set subscribes to a topic, and so may want this member's messages there.
    pub(crate) fn is_wanted_by_relatives(&self, lane_set: &LaneSet, member: &str, topic: &str) -> bool {
        let is_wanting = |other_filter: &OtherFilter| {
            other_filter.relative.as_ref().is_some_and(|other| lane_set.may_want_from(other, member))
        };
        self.other_filters(member, topic)
            .iter()
            .any(|other_filter| other_filter.is_current() && is_wanting(other_filter))
    }

    /// `may_retry` is true if the reader's messages may arrive later as retries.
    fn read_policy_of_topic(
        &self,
        reading: Reading<'_>,
        registered: Option<&Filter>,
        may_retry: bool,
    ) -> ReadPolicy {
        let Reading { group, topic, kind, filter: own, .. } = reading;
        if *own == Filter::All {
            return ReadPolicy::default();
        }
        let list = self.other_filters(&group.name, topic);
        let is_child = kind.is_lite_or_light();
        let lane_set = self.replica.state().lanes.lane_set_of(&group.name);
        let leftovers = lane_set
            .filter(|lane_set| lane_set.base != group.name && !is_child)
            .and_then(|lane_set| self.leftovers(&lane_set, &group.name, topic, &list));
        if leftovers.is_none() && list.iter().all(|other_filter| other_filter.filter == *own) {
            return ReadPolicy::default();
        }
        let deferral = self.deferral(&group.name);
        let other_filters = OtherFilters {
            list,
            registered: registered.cloned(),
            // The readers of children keep the order, so they wait wherever there is a consumer to wait for.
            of_running: if is_child || !may_retry { Verdict::Wait } else { deferral },
            of_absent: match kind {
                QueueKind::LiteTopic => Verdict::Wait,
                QueueKind::LightQueue
                    if self.replica.group().feature_level() < LIGHT_DEFERRAL_FEATURE_LEVEL =>
                {
                    Verdict::Pass
                }
                QueueKind::LightQueue if !self.replica.state().groups.has(&group.name) => Verdict::Wait,
                _ => deferral,
            },
            // A stand-in also matches messages that no consumer would ever take, so waiting for one could last for good.
            of_stand_in: if is_child { Verdict::Wait } else { deferral },
            leftovers,
        };
        ReadPolicy { other_filters: Some(other_filters), ..ReadPolicy::default() }
    }
}
