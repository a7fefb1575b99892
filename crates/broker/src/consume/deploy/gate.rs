//! [`Gate`]: the rules that pulls and pops share about which messages a reader may get, and when.

use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::retry_topic;

use super::pace::Pace;
use super::sieve::{RetryFilter, Rival, Sieve, Verdict};
use crate::clients::{Audience, SubscriptionLookup, Subscriptions};
use crate::consume::filter::Filter;
use crate::consume::filter_cache::FilterCache;
use crate::queue::kind::QueueKind;
use crate::queue::retry_names::is_retry_queue_of;
use crate::replica::Replica;
use crate::state::{ContestedFilter, DEPLOYMENT_FEATURE_LEVEL, Departure, SubscriptionGroup, is_child};

/// One reader in one queue.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'a> {
    pub(crate) group: &'a SubscriptionGroup,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    pub(crate) filter: &'a Filter,
}

/// A filter that counts for a consumer group, whether or not one of its consumers has registered with this member.
pub(crate) struct RecordedFilter {
    pub(crate) filter: Filter,
    departure: Option<Departure>,
    /// See [`ContestedFilter::stand_in`].
    is_stand_in: bool,
}

pub(crate) struct Gate {
    replica: Arc<Replica>,
    pub(crate) subscriptions: Arc<dyn SubscriptionLookup>,
    /// The parsed filters of pulls, pops and deployments.
    pub(crate) filters: FilterCache,
    pub(crate) pace: Pace,
}

impl Gate {
    pub(crate) fn new(replica: Arc<Replica>, subscriptions: Arc<dyn SubscriptionLookup>) -> Self {
        Self { replica, subscriptions, filters: FilterCache::default(), pace: Pace::default() }
    }

    /// Returns true if a reader gets no messages for now. `client_id` is called only if the answer depends on it.
    pub(crate) fn is_closed<Id: AsRef<str>>(
        group: &SubscriptionGroup,
        client_id: impl FnOnce() -> Option<Id>,
    ) -> bool {
        let is_draining = || {
            group.draining().next().is_some()
                && client_id().is_some_and(|own| group.draining().any(|id| id == own.as_ref()))
        };
        !group.attributes.is_empty() && (group.is_paused() || group.is_ended_lane() || is_draining())
    }

    /// Returns how many of the `found` messages of a queue the rate limit allows now.
    ///
    /// # Errors
    /// Returns the time after which the reader should ask again.
    pub(crate) fn admit(&self, reading: Reading<'_>, found: usize) -> Result<usize, Duration> {
        let Reading { group, topic, queue_id, .. } = reading;
        match group.rate_limit().filter(|_| found > 0) {
            // The lite topics of a parent have one turn together, because a receive looks at only some of them.
            Some(limit) => self.pace.admit(
                &group.name,
                limit,
                (topic, if is_child(queue_id) { 0 } else { queue_id }),
                found,
            ),
            None => Ok(found),
        }
    }

    /// Returns true if the consumers of a consumer group disagree, or have just done so.
    pub(crate) fn is_contested(&self, group: &str, audience: &Audience) -> bool {
        audience.disagrees() || self.has_recorded_filters(group)
    }

    fn has_recorded_filters(&self, group: &str) -> bool {
        let deployments = &self.replica.state().deployments;
        deployments.version() > 0 && deployments.get(group).is_some_and(|known| !known.filters.is_empty())
    }

    /// Returns true if the other consumers cannot affect a pull that brings its own filter. The sieve of such a pull is empty.
    pub(crate) fn is_independent(&self, group: &str, topic: &str) -> bool {
        !is_retry_queue_of(group, topic)
            && self.subscriptions.is_unanimous(group)
            && !self.has_recorded_filters(group)
    }

    /// Returns true if a consumer pulls a queue in order. Such a consumer has a lock.
    pub(crate) fn pulls_in_order(&self, Reading { group, topic, queue_id, .. }: Reading<'_>) -> bool {
        group.consume_message_orderly
            || self.replica.state().locks.locked_until_ms(&group.name, topic, queue_id).is_some()
    }

    pub(crate) fn sieve_of_pull(&self, reading: Reading<'_>, audience: &Audience) -> Sieve {
        let name = &reading.group.name;
        if audience.is_broadcasting() {
            return Sieve::default();
        }
        let own = audience.own.as_ref().map(|own| &own.shared);
        if is_retry_queue_of(name, reading.topic) {
            // A consumer that does not subscribe to its retries reads this queue like any other.
            let own = own.filter(|own| own.get(reading.topic).is_some());
            return own
                .map(|own| self.sieve_of_retries(name, RetryFilter::ByOrigin(own.clone())))
                .unwrap_or_default();
        }
        if !self.is_contested(name, audience) {
            return Sieve::default();
        }
        let reads_retries = own.is_some_and(|own| own.get(&retry_topic(name)).is_some());
        let mut rivals =
            self.rivals(reading, &audience.parties, reads_retries && !self.pulls_in_order(reading));
        // Pull consumers can register one filter and pull with another. They are not their own rivals.
        let registered = own.and_then(|own| own.filter(reading.topic));
        rivals.retain(|rival| Some(&rival.filter) != registered);
        Sieve { rivals, retries: None }
    }

    pub(crate) fn sieve_of_pop(&self, reading: Reading<'_>, is_orderly: bool) -> Sieve {
        let name = &reading.group.name;
        if *reading.filter == Filter::All {
            return Sieve::default();
        }
        if is_retry_queue_of(name, reading.topic) {
            return self.sieve_of_retries(name, RetryFilter::OfTopic(reading.filter.clone()));
        }
        let parties =
            self.subscriptions.audience(name, None).map(|audience| audience.parties).unwrap_or_default();
        Sieve { rivals: self.rivals(reading, &parties, !is_orderly), retries: None }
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

    /// Until an upgrade is finished, retries are not filtered, because one that nobody takes would block its queue.
    fn sieve_of_retries(&self, group: &str, filter: RetryFilter) -> Sieve {
        Sieve { rivals: Vec::new(), retries: self.is_upgraded().then(|| (filter, self.deferral(group))) }
    }

    /// Returns the filters that the log has for a consumer group in a topic.
    pub(crate) fn recorded_filters(&self, group: &str, topic: &str) -> Vec<RecordedFilter> {
        let deployment = self.replica.state().deployments.get(group);
        let recorded = deployment.iter().flat_map(|deployment| &deployment.filters);
        let parse = |known: &ContestedFilter| {
            let is_stand_in = known.is_stand_in();
            let filter = match is_stand_in {
                true => Filter::All,
                false => self.filters.parse(&known.expression, Some(&known.expression_type)).ok()?,
            };
            Some(RecordedFilter { filter, departure: known.departure, is_stand_in })
        };
        recorded.filter(|known| known.topic == topic).filter_map(parse).collect()
    }

    /// `may_retry` is true if the reader's messages may arrive later as retries.
    fn rivals(&self, reading: Reading<'_>, parties: &[Arc<Subscriptions>], may_retry: bool) -> Vec<Rival> {
        let Reading { group, topic, queue_id, filter: own } = reading;
        let running: Vec<_> = parties.iter().filter_map(|party| party.filter(topic)).collect();
        let mut filters = self.recorded_filters(&group.name, topic);
        filters.retain(|known| !running.contains(&&known.filter));
        filters.extend(running.into_iter().filter(|filter| *filter != own).map(|filter| RecordedFilter {
            filter: filter.clone(),
            departure: None,
            is_stand_in: false,
        }));
        let is_child = || {
            let kind = QueueKind::of(self.replica.state(), topic, queue_id);
            matches!(kind, QueueKind::LiteTopic | QueueKind::LightQueue)
        };
        let others = filters.into_iter().filter(|known| known.filter != *own);
        let rivals = others.filter_map(|RecordedFilter { filter, departure, is_stand_in }| {
            let verdict = match departure {
                // A stand-in also matches messages that no consumer would ever take, so waiting for one could last for good.
                None if is_child() || !may_retry && !is_stand_in => Verdict::Wait,
                // The messages of children have no retries, and there is no consumer left to wait for.
                Some(_) if is_child() => return None,
                _ => self.deferral(&group.name),
            };
            Some(Rival { filter, below: departure.map_or(u64::MAX, |left| left.physical_offset), verdict })
        });
        rivals.collect()
    }
}
