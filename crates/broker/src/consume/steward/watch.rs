//! Records in the log which consumers of a consumer group disagree or are drained, so that a new leader knows that too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::Purpose;
use raftmq_store::Boundary;
use tokio::time::Instant;

use super::inherited::Inherited;
use super::parts::StewardParts;
use crate::clients::{Audience, Connection, ConsumeFromWhere, SubscriptionLookup, Subscriptions};
use crate::consume::offsets::{initial_offset, split_into_batches};
use crate::consume::owed::topics_of;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::queues::QueueLookup;
use crate::queue::retry_names::is_retry_queue;
use crate::replica::Replica;
use crate::state::{
    ContestedFilter, Departure, Deployment, Deployments, FloorCommand, NamedCommand, OffsetCommit,
    ResetFloors, short_id,
};

/// A consumer has left once it has been away for this long. Before that, it may only be connecting again.
const ABSENCE_TIME: Duration = Duration::from_secs(5);
/// A filter is remembered for at least this long after its last consumer has left.
const DEPARTURE_MS_MIN: i64 = 30_000;
/// The remembered filters of one consumer group have at most this many bytes. Further ones count only while they run.
const FILTER_BYTES_MAX: usize = 32 * 1024;
/// A consumer that is being drained has shown its queues by its pulls after this time.
const DRAIN_TIME_MIN: Duration = Duration::from_secs(2);
/// After this time, it loses its queues even if it has not finished.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(60);
/// The steward notices a new topic within this time.
const NOTICE_MS_MAX: i64 = 2000;
/// Clients that start at a time begin this long ago by default.
const DEFAULT_START_AGE_MS: i64 = 1_800_000;

/// The steward's memory of consumers during one term.
pub(super) struct Watch {
    /// The consumer groups that earlier leaders have entered.
    inherited: Inherited,
    /// The version of the table of consumer groups, and those that were draining consumers then.
    draining: (Option<u64>, Vec<String>),
    /// For each consumer group, the time since which a filter has had no consumer, or a consumer is being drained.
    since: BTreeMap<String, BTreeMap<Waited, Instant>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Waited {
    Filter { topic: String, expression: String },
    Consumer(String),
}

/// Measures for how many rounds in a row something has been waited for.
struct Clocks {
    earlier: BTreeMap<Waited, Instant>,
    present: BTreeMap<Waited, Instant>,
}

impl Clocks {
    fn time_of(&mut self, waited: Waited) -> Duration {
        let since = self.earlier.remove(&waited).unwrap_or_else(Instant::now);
        self.present.entry(waited).or_insert(since).elapsed()
    }
}

impl Watch {
    pub(super) fn new(replica: &Replica) -> Self {
        let inherited =
            Inherited::new(replica.state().deployments.all().iter().map(|known| known.group.clone()));
        Self { inherited, draining: (None, Vec::new()), since: BTreeMap::new() }
    }

    /// Returns the consumer groups that have an entry in the table, or need one.
    pub(super) fn groups<C: Connection>(&mut self, parts: &StewardParts<'_, C>) -> BTreeSet<String> {
        let state = parts.replica.state();
        let version = Some(state.groups.version());
        if self.draining.0 != version {
            let draining = state.groups.all().into_iter().filter(|group| group.draining().next().is_some());
            self.draining = (version, draining.map(|group| group.name.clone()).collect());
        }
        let mut groups = parts.clients.disagreeing_groups();
        groups.extend(state.deployments.all().iter().map(|known| known.group.clone()));
        groups.extend(self.draining.1.iter().cloned());
        groups.extend(state.lanes.all().iter().flat_map(|family| family.lanes()).map(str::to_owned));
        self.since.retain(|group, _| groups.contains(group));
        groups
    }

    /// Brings the entry of one consumer group up to date.
    pub(super) async fn update<C: Connection>(
        &mut self,
        parts: &StewardParts<'_, C>,
        leadership: &Leadership,
        name: &str,
    ) -> Result<(), Error> {
        let state = parts.replica.state();
        let before = state.deployments.get(name).unwrap_or_default();
        let mut after = Deployment { group: name.to_owned(), ..Deployment::default() };
        let audience = parts.clients.audience(name, None);
        let is_broadcasting = audience.as_ref().is_some_and(Audience::is_broadcasting);
        if let Some(group) = state.groups.get(name) {
            let mut clocks =
                Clocks { earlier: self.since.remove(name).unwrap_or_default(), present: BTreeMap::new() };
            let knows_all = self.inherited.knows_consumers_of(name);
            let parties = audience.as_ref().map_or(&[][..], |audience| &audience.parties);
            let now_ms = parts.replica.group().clock().now_ms();
            let since_ms = before.disagreeing_since_ms;
            after.disagreeing_since_ms =
                if parties.len() > 1 { since_ms.or(Some(now_ms)) } else { since_ms.filter(|_| !knows_all) };
            // The end of a lane needs the last filters of its consumers, which have usually stopped by then.
            let keeps_filters = group.lane().is_some() && state.lanes.family_of(name).is_some();
            if !is_broadcasting && (keeps_filters || !group.is_ended_lane()) {
                after.filters = contested_filters(&before.filters, parties, keeps_filters);
                note_departures(parts.replica, &mut after.filters, parties, &mut clocks, knows_all);
            }
            for id in group.draining() {
                let time = clocks.time_of(Waited::Consumer(id.to_owned()));
                let has_finished =
                    time >= DRAIN_TIME_MAX || time >= DRAIN_TIME_MIN && !has_messages(parts, name, id);
                after.drained.extend(
                    (has_finished || before.drained.iter().any(|known| known == id)).then(|| id.to_owned()),
                );
            }
            after.drained.sort_unstable();
            self.since.insert(name.to_owned(), clocks.present);
            forget_settled_topics(parts, &mut after, parties, keeps_filters).await?;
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
        match audience.filter(|audience| !is_broadcasting && audience.parties.len() > 1) {
            Some(audience) if !state.groups.get(name).is_some_and(|group| group.is_ended_lane()) => {
                begin_added_topics(parts, leadership, name, &audience).await
            }
            _ => Ok(()),
        }
    }

    /// Removes the floors of resets from which their consumer groups have moved on, or whose consumers have all left.
    pub(super) async fn remove_floors<C: Connection>(
        &self,
        parts: &StewardParts<'_, C>,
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

fn disagree_on(parties: &[Arc<Subscriptions>], topic: &str) -> bool {
    let mut filters = parties.iter().filter_map(|party| party.filter(topic));
    filters.next().is_some_and(|first| filters.any(|other| other != first))
}

fn is_running(known: &ContestedFilter, parties: &[Arc<Subscriptions>]) -> bool {
    let mut subscriptions = parties.iter().filter_map(|party| party.get(&known.topic));
    subscriptions.any(|own| {
        own.data.expression == known.expression && own.data.expression_type == known.expression_type
    })
}

/// Returns the known filters together with the running ones of the same topics, and of the topics on which parties disagree.
/// With `keeps_all`, it has those of all topics.
fn contested_filters(
    known: &[ContestedFilter],
    parties: &[Arc<Subscriptions>],
    keeps_all: bool,
) -> Vec<ContestedFilter> {
    let mut filters = known.to_vec();
    let size = |filter: &ContestedFilter| {
        filter.topic.len() + filter.expression.len() + size_of::<ContestedFilter>()
    };
    let mut bytes: usize = filters.iter().map(size).sum();
    for own in parties.iter().flat_map(|party| party.all()).filter(|own| own.filter.is_ok()) {
        let topic = &own.data.topic;
        let mut of_topic = filters.iter().filter(|known| known.topic == *topic).peekable();
        let is_contested =
            keeps_all && !is_retry_queue(topic) || of_topic.peek().is_some() || disagree_on(parties, topic);
        let is_known = |known: &ContestedFilter| {
            known.expression == own.data.expression && known.expression_type == own.data.expression_type
        };
        if is_contested && !of_topic.any(is_known) {
            let new = ContestedFilter {
                topic: topic.clone(),
                expression_type: own.data.expression_type.clone(),
                expression: own.data.expression.clone(),
                departure: None,
            };
            bytes += size(&new);
            filters.extend((bytes <= FILTER_BYTES_MAX).then_some(new));
        }
    }
    filters
}

/// `knows_all` is false while a running consumer may not have registered with this leader yet.
fn note_departures(
    replica: &Replica,
    filters: &mut [ContestedFilter],
    parties: &[Arc<Subscriptions>],
    clocks: &mut Clocks,
    knows_all: bool,
) {
    for known in filters {
        if is_running(known, parties) {
            known.departure = None;
        } else if known.departure.is_none() {
            let absent = Waited::Filter { topic: known.topic.clone(), expression: known.expression.clone() };
            known.departure = (clocks.time_of(absent) >= ABSENCE_TIME && knows_all).then(|| Departure {
                physical_offset: replica.store().dispatched_physical_offset(),
                time_ms: replica.group().clock().now_ms(),
            });
        }
    }
}

/// Removes the filters of the topics on which the consumers agree, once they have passed all that was owed to other filters.
/// With `keeps_last`, the filters that have run last stay.
async fn forget_settled_topics<C: Connection>(
    parts: &StewardParts<'_, C>,
    deployment: &mut Deployment,
    parties: &[Arc<Subscriptions>],
    keeps_last: bool,
) -> Result<(), Error> {
    let old_ms = parts.replica.group().clock().now_ms() - DEPARTURE_MS_MIN;
    let topics: BTreeSet<_> = deployment.filters.iter().map(|known| known.topic.clone()).collect();
    for topic in topics.into_iter().filter(|topic| !disagree_on(parties, topic)) {
        let absent =
            deployment.filters.iter().filter(|known| known.topic == topic && !is_running(known, parties));
        let departures: Option<Vec<_>> =
            absent.map(|known| known.departure.filter(|left| left.time_ms <= old_ms)).collect();
        let Some(departures) = departures else { continue };
        let is_running_now = parties.iter().any(|party| party.get(&topic).is_some());
        if keeps_last && (departures.is_empty() || !is_running_now) {
            continue;
        }
        let last = departures.iter().map(|left| left.physical_offset).max().unwrap_or(0);
        if parts.has_passed(&deployment.group, &topic, last).await? {
            deployment
                .filters
                .retain(|known| known.topic != topic || keeps_last && is_running(known, parties));
        }
    }
    Ok(())
}

/// Returns true if a consumer has pulled or popped messages that it has not finished.
fn has_messages<C: Connection>(parts: &StewardParts<'_, C>, group: &str, client_id: &str) -> bool {
    let state = parts.replica.state();
    let owner = Some(short_id(client_id));
    let leases = state.pops.of_group(group);
    let is_unfinished = |topic: &str, queue_id| {
        parts.traffic.last_pull(group, topic, queue_id).is_some_and(|pull| {
            parts.clients.client_id(group, pull.connection).as_deref() == Some(client_id)
                && parts.offsets.get(group, topic, queue_id).unwrap_or(0).cast_signed() < pull.offset
        })
    };
    let mut names = topics_of(parts.replica, group);
    names.extend(parts.clients.subscribed_topics(group));
    let mut topics = names.iter().filter_map(|name| state.topics.get(name));
    leases.iter().any(|(.., leases)| leases.leases().any(|lease| lease.terms.owner == owner))
        || topics.any(|topic| (0..topic.read_queues).any(|queue_id| is_unfinished(&topic.name, queue_id)))
}

/// Fixes where a consumer group starts in the topics to which only some consumers subscribe. Clients give queues of such a topic
/// to the other consumers too, and whoever reads these queues later would start at their ends.
async fn begin_added_topics<C: Connection>(
    parts: &StewardParts<'_, C>,
    leadership: &Leadership,
    group: &str,
    audience: &Audience,
) -> Result<(), Error> {
    let now_ms = parts.replica.group().clock().now_ms();
    let from_where = audience.settings.from_where;
    let since_ms = match from_where {
        ConsumeFromWhere::FirstOffset => 0,
        ConsumeFromWhere::Timestamp => now_ms - DEFAULT_START_AGE_MS,
        _ => now_ms - NOTICE_MS_MAX,
    };
    let memory_bytes = parts.memory_bytes;
    for topic in parts.topics_of(group) {
        if audience.subscribes_to(&topic.name)
            && audience.parties.iter().any(|party| party.get(&topic.name).is_none())
        {
            let reader = group.to_owned();
            let name = topic.name.clone();
            let start = move |queues: &QueueLookup, queue_id: u32| {
                let by_time = queues.offset_at_time(&name, queue_id, since_ms, Boundary::Lower).unwrap_or(0);
                queues
                    .lane_start(&reader, &name, queue_id)
                    .or_else(|| {
                        initial_offset(queues.new_group_queue(&name, queue_id.cast_signed()), memory_bytes)
                    })
                    .or_else(|| {
                        Some(queues.first_unseen_offset(&reader, &name, queue_id.cast_signed())?.min(by_time))
                    })
                    .unwrap_or(by_time)
            };
            parts.begin_queues(leadership, group, &topic, start).await?;
        }
    }
    Ok(())
}
