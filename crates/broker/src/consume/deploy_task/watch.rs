//! Records in the log which consumers of a consumer group disagree or are drained, so that a new leader knows that too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use raftmq_raft::Purpose;
use tokio::time::Instant;

use super::drains::has_messages;
use super::filters::{contested_filters, forget_passed_filters, running_flags};
use super::inherited::Inherited;
use super::parts::DeployTaskParts;
use super::sightings::Sightings;
use crate::clients::{Audience, Connection, SubscriptionLookup, Subscriptions};
use crate::consume::offsets::split_into_batches;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::replica::Replica;
use crate::state::{
    ContestedFilter, Departure, Deployment, Deployments, FloorCommand, LIGHT_DEFERRAL_FEATURE_LEVEL,
    NamedCommand, OffsetCommit, ResetFloors, SubscriptionGroup,
};

/// A consumer has left once it has been away for this long. Before that, it may only be connecting again.
const ABSENCE_TIME: Duration = Duration::from_secs(5);
/// A filter stays for up to this long while a consumer has not shown its own. gRPC clients repeat their settings within ten
/// minutes of a reconnect, except for Rust's, which never lists its topics.
const UNKNOWN_FILTER_TIME_MAX: Duration = Duration::from_mins(15);
/// A consumer that is being drained has shown its queues by its pulls after this time, and the other broker groups have
/// reported on it.
const DRAIN_TIME_MIN: Duration = Duration::from_secs(3);
/// After this time, it loses its queues even if it has not finished.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(60);

/// The deploy task's memory of consumers during one term.
pub(super) struct Watch {
    /// The consumer groups that earlier leaders have entered.
    inherited: Inherited,
    /// The version of the table of consumer groups, and those that were draining consumers then.
    draining: (Option<u64>, Vec<String>),
    /// For each consumer group, the time since which a filter has had no consumer, or a consumer is being drained.
    since: BTreeMap<String, BTreeMap<Waited, Instant>>,
    /// For each consumer group, the sightings in each topic of which a filter may have lost its consumers.
    sightings: BTreeMap<String, BTreeMap<String, Sightings>>,
    updated_at: Instant,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Waited {
    /// No consumer has shown this filter.
    Unseen {
        topic: String,
        expression: String,
    },
    /// All consumers have shown that they lack this filter.
    Absent {
        topic: String,
        expression: String,
    },
    Consumer(String),
}

/// Measures for how many rounds in a row something has been waited for.
struct Clocks {
    earlier: BTreeMap<Waited, Instant>,
    present: BTreeMap<Waited, Instant>,
}

impl Clocks {
    fn start_of(&mut self, waited: Waited) -> Instant {
        let since = self.earlier.remove(&waited).unwrap_or_else(Instant::now);
        *self.present.entry(waited).or_insert(since)
    }

    fn time_of(&mut self, waited: Waited) -> Duration {
        self.start_of(waited).elapsed()
    }
}

impl Watch {
    pub(super) fn new(replica: &Replica) -> Self {
        let inherited =
            Inherited::new(replica.state().deployments.all().iter().map(|known| known.group.clone()));
        Self {
            inherited,
            draining: (None, Vec::new()),
            since: BTreeMap::new(),
            sightings: BTreeMap::new(),
            updated_at: Instant::now(),
        }
    }

    /// Returns the consumer groups that have an entry in the table, or need one.
    fn groups<C: Connection>(&mut self, parts: &DeployTaskParts<'_, C>) -> BTreeSet<String> {
        let state = parts.replica.state();
        let version = Some(state.groups.version());
        if self.draining.0 != version {
            let draining = state.groups.all().into_iter().filter(|group| group.draining().next().is_some());
            self.draining = (version, draining.map(|group| group.name.clone()).collect());
        }
        let mut groups = parts.clients.disagreeing_groups();
        groups.extend(state.deployments.all().iter().map(|known| known.group.clone()));
        groups.extend(self.draining.1.iter().cloned());
        groups.extend(state.lanes.all().iter().flat_map(|lane_set| lane_set.members()).map(str::to_owned));
        self.since.retain(|group, _| groups.contains(group));
        self.sightings.retain(|group, _| groups.contains(group));
        groups
    }

    /// Returns the consumer groups that were draining consumers at the last call of [`Self::groups`].
    pub(super) fn draining_groups(&self) -> &[String] {
        &self.draining.1
    }

    /// Brings all entries up to date, unless that was done less than `pause` ago and no new disagreement has begun.
    pub(super) async fn update_all<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &Leadership,
        pause: Duration,
        finish: &mut impl FnMut(&str, Result<bool, Error>),
    ) {
        if parts.clients.next_disagreement().now_or_never().is_some() || self.updated_at.elapsed() >= pause {
            for group in self.groups(parts) {
                finish(&group, Box::pin(self.update(parts, leadership, &group)).await.map(|()| false));
            }
            self.updated_at = Instant::now();
        }
    }

    async fn update<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &Leadership,
        name: &str,
    ) -> Result<(), Error> {
        let state = parts.replica.state();
        let before = state.deployments.get(name).unwrap_or_default();
        let mut after = Deployment { group: name.to_owned(), ..Deployment::default() };
        let audience = parts.clients.audience(name, None);
        let is_broadcasting = audience.as_ref().is_some_and(Audience::is_broadcasting);
        let is_contested =
            |audience: &Audience| !contested_filters(&[], &audience.variants, false).is_empty();
        let is_of_device = parts.replica.is_device_group(name)
            && parts.replica.group().feature_level() >= LIGHT_DEFERRAL_FEATURE_LEVEL;
        // Only a stored consumer group can have deferred messages. The readers of any other one wait instead.
        if is_of_device
            && !is_broadcasting
            && audience.as_ref().is_some_and(is_contested)
            && let Err(error) = parts.groups.create_group(name).await
        {
            tracing::debug!(group = name, %error, "a device's consumer group cannot be created");
        }
        let unstored = || is_of_device.then(|| Arc::new(SubscriptionGroup::new(name)));
        if let Some(group) = state.groups.get(name).or_else(unstored) {
            let mut clocks =
                Clocks { earlier: self.since.remove(name).unwrap_or_default(), present: BTreeMap::new() };
            let knows_all = self.inherited.knows_consumers_of(name);
            let variants = audience.as_ref().map_or(&[][..], |audience| &audience.variants);
            let now_ms = parts.replica.group().clock().now_ms();
            let since_ms = before.disagreeing_since_ms;
            after.disagreeing_since_ms =
                if variants.len() > 1 { since_ms.or(Some(now_ms)) } else { since_ms.filter(|_| !knows_all) };
            // The filters of a member count for its whole lane set, also while all its consumers are away.
            let keeps_filters = state.lanes.lane_set_of(name).is_some();
            // A broadcasting consumer may only be the first of its consumer group to register with a new leader.
            let has_only_broadcasters = is_broadcasting && knows_all;
            let variants = if has_only_broadcasters { &[] } else { variants };
            if keeps_filters || !has_only_broadcasters && !group.is_ended_lane() {
                after.filters = contested_filters(&before.filters, variants, keeps_filters);
                if !keeps_filters || !variants.is_empty() {
                    let sightings = self.sightings.entry(name.to_owned()).or_default();
                    note_departures(
                        parts,
                        name,
                        &mut after.filters,
                        variants,
                        &mut clocks,
                        sightings,
                        knows_all,
                    );
                }
            }
            for id in group.draining() {
                let time = clocks.time_of(Waited::Consumer(id.to_owned()));
                let has_finished = time >= DRAIN_TIME_MAX
                    || time >= DRAIN_TIME_MIN
                        && !has_messages(parts, name, id)
                        && !parts.groups.drains.is_elsewhere(name, id, |drain| drain.is_busy);
                after.drained.extend(
                    (has_finished || before.drained.iter().any(|known| known == id)).then(|| id.to_owned()),
                );
            }
            after.drained.sort_unstable();
            self.since.insert(name.to_owned(), clocks.present);
            forget_passed_filters(parts, &mut after, variants, keeps_filters).await?;
        }
        let command = match after.is_over() {
            true => state.deployments.has(name).then(|| NamedCommand::Delete { name: name.to_owned() }),
            false => (after != *before).then_some(NamedCommand::Put(after)),
        };
        if let Some(command) = command {
            leadership
                .write(Entry::command::<Deployments>(Purpose::Consumption, &command)?)
                .in_time()
                .await?;
        }
        Ok(())
    }

    /// Removes the floors of resets from which their consumer groups have moved on, or whose consumers have all left.
    pub(super) async fn remove_floors<C: Connection>(
        &self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &Leadership,
    ) -> Result<(), Error> {
        let state = parts.replica.state();
        let is_over = |floor: &OffsetCommit| {
            state.offsets.get(&floor.group, &floor.topic, floor.queue_id) != Some(floor.offset)
                || self.inherited.knows_all_consumers()
                    && parts.clients.consume_settings(&floor.group).is_none()
        };
        for floors in split_into_batches(state.reset_floors.all().into_iter().filter(is_over)) {
            let command = FloorCommand::Remove(floors);
            leadership
                .write(Entry::command::<ResetFloors>(Purpose::Consumption, &command)?)
                .in_time()
                .await?;
        }
        Ok(())
    }
}

/// `knows_all` is false while a running consumer may not have registered with this leader yet.
fn note_departures<C: Connection>(
    DeployTaskParts { replica, clients, .. }: &DeployTaskParts<'_, C>,
    group: &str,
    filters: &mut [ContestedFilter],
    variants: &[Arc<Subscriptions>],
    clocks: &mut Clocks,
    sightings: &mut BTreeMap<String, Sightings>,
    knows_all: bool,
) {
    let earlier = std::mem::take(sightings);
    let running = running_flags(filters, variants);
    for (known, is_running) in filters.iter_mut().zip(running) {
        if is_running {
            known.departure = None;
        } else if known.departure.is_none() {
            let unseen = Waited::Unseen { topic: known.topic.clone(), expression: known.expression.clone() };
            let absent = Waited::Absent { topic: known.topic.clone(), expression: known.expression.clone() };
            let unseen_since = clocks.start_of(unseen);
            let are_all_known = sightings
                .entry(known.topic.clone())
                .or_insert_with_key(|topic| {
                    Sightings::after(earlier.get(topic), clients.partial_consumers(group, topic))
                })
                .are_all_since(unseen_since);
            let has_left = unseen_since.elapsed() >= UNKNOWN_FILTER_TIME_MAX
                || are_all_known && clocks.time_of(absent) >= ABSENCE_TIME;
            known.departure = (has_left && knows_all).then(|| Departure {
                physical_offset: replica.store().dispatched_physical_offset(),
                time_ms: replica.group().clock().now_ms(),
            });
        }
    }
}
