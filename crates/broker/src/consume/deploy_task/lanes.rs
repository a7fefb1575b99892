//! The deploy task's work for lanes: it gives them their offsets, ends those that are idle, and serves the topics that only
//! some members of a lane set read.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::topic::dlq_topic;
use raftmq_raft::Purpose;
use tokio::time::Instant;

use super::base_starts::await_base_group;
use super::defer_unread::{Heirs, defer_unread, pass_unread_topic};
use super::inherited::Inherited;
use super::parts::DeployTaskParts;
use super::release::Takers;
use super::take_over::take_dead_letters;
use crate::clients::Connection;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::metadata::{Disuse, GroupChange};
use crate::queue::queues::QueueLookup;
use crate::replica::Replica;
use crate::state::delivery_attributes::Lane;
use crate::state::{
    BaseTopic, BypassCommand, Bypasses, ContestedFilter, Departure, Deployments, LaneSet, NamedCommand,
    ReaderKey, SubscriptionGroup, Topic, UNDECIDED_FEATURE_LEVEL,
};

/// The consumers of a lane get this long after its end to commit what they have consumed. Clients commit every 5 s.
const LAST_COMMIT_WAIT: Duration = Duration::from_secs(6);
/// Its push consumers get this long to finish the messages that they have.
const LAST_ACK_WAIT: Duration = Duration::from_secs(20);
/// A lane that has left its lane set can only get a late retry, so a round looks at just this many such lanes.
const SPENT_LANES_PER_ROUND: usize = 16;

/// The deploy task's memory of lanes during one term.
pub(super) struct LaneKeeper {
    /// The versions of the tables of consumer groups and of lanes from which the two lists were made.
    versions: Option<[u64; 2]>,
    in_lane_sets: Vec<Arc<SubscriptionGroup>>,
    /// The other lanes, in the order of their next turns.
    spent: VecDeque<Arc<SubscriptionGroup>>,
    /// For each lane, the time until which it has had consumers, or the time at which it was found to have ended.
    used_at: BTreeMap<(String, bool), Instant>,
    /// The lanes from earlier terms.
    inherited: Inherited,
    /// The lanes that this round has found without consumers.
    pub(super) unused: BTreeMap<String, Disuse>,
}

impl LaneKeeper {
    pub(super) fn new(replica: &Replica) -> Self {
        let lane_sets = replica.state().lanes.all();
        let inherited =
            Inherited::new(lane_sets.iter().flat_map(|lane_set| lane_set.lanes()).map(str::to_owned));
        Self {
            versions: None,
            in_lane_sets: Vec::new(),
            spent: VecDeque::new(),
            used_at: BTreeMap::new(),
            inherited,
            unused: BTreeMap::new(),
        }
    }

    /// Returns the lanes whose turn it is.
    pub(super) fn lanes(&mut self, replica: &Replica) -> Vec<Arc<SubscriptionGroup>> {
        let state = replica.state();
        let versions = Some([state.groups.version(), state.lanes.version()]);
        if self.versions != versions {
            self.versions = versions;
            let lanes: Vec<_> =
                state.groups.all().into_iter().filter(|group| group.lane().is_some()).collect();
            self.used_at.retain(|(name, _), _| lanes.binary_search_by(|lane| lane.name.cmp(name)).is_ok());
            let next = self.spent.front().cloned();
            let spent: Vec<_>;
            (self.in_lane_sets, spent) =
                lanes.into_iter().partition(|lane| state.lanes.lane_set_of(&lane.name).is_some());
            self.spent = spent.into();
            self.spent
                .rotate_left(next.map_or(0, |next| self.spent.partition_point(|lane| lane.name < next.name)));
        }
        let count = self.spent.len().min(SPENT_LANES_PER_ROUND);
        let due = self.in_lane_sets.iter().chain(self.spent.range(..count)).cloned().collect();
        self.spent.rotate_left(count);
        due
    }

    /// Does the next work for one lane. Returns true if more is left.
    pub(super) async fn advance<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &mut Leadership,
        group: &SubscriptionGroup,
    ) -> Result<bool, Error> {
        let Some(lane) = group.lane() else { return Ok(false) };
        let name = &group.name;
        let topics = begin_topics(parts, leadership, name, lane.base).await?;
        let used_at = self.used_at.entry((name.clone(), lane.has_ended)).or_insert_with(Instant::now);
        if lane.has_ended {
            let is_due = used_at.elapsed() >= LAST_COMMIT_WAIT && parts.replica.state().groups.has(lane.base);
            if !is_due {
                return Ok(false);
            }
            if used_at.elapsed() >= LAST_ACK_WAIT {
                parts.pops.interrupt_push_leases(name).await?;
            }
            begin_dead_letters(parts, leadership, name).await?;
            let heirs = Heirs::Running(Takers::of(parts, lane.base));
            let has_more = Box::pin(defer_unread(parts, leadership, name, &heirs)).await?;
            return Ok(Box::pin(take_dead_letters(parts, leadership, name, lane.base)).await? || has_more);
        }
        if !parts.clients.consumer_ids(name).is_empty() {
            *used_at = Instant::now();
        } else if topics.is_empty() {
            *used_at = Instant::now();
            self.unused.insert(name.clone(), Disuse::NoTopics);
        } else if self.inherited.knows_consumers_of(name) && is_idle(lane, *used_at) {
            self.unused.insert(name.clone(), Disuse::Idle);
            if !parts.groups.unused_lanes.has_other_groups() {
                tracing::info!(lane = name, base = lane.base, "a lane ends, because it has had no consumers");
                parts.groups.change_group(&GroupChange::lane_end(name)).await?;
            }
        }
        Ok(false)
    }
}

/// Gives a lane offsets in the topics in which it owns messages, and returns these topics.
pub(super) async fn begin_topics<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    lane: &str,
    base: &str,
) -> Result<Vec<Arc<Topic>>, Error> {
    let lane_set = parts.replica.state().lanes.lane_set_of(lane);
    let topics = lane_set.map(|_| topics_of_lane(parts, base, lane)).unwrap_or_default();
    for topic in &topics {
        begin_at_lane(parts, leadership, lane, lane, topic).await?;
    }
    Ok(topics)
}

/// Gives an ended lane an offset at its first dead letter. Earlier ones are those of a deleted lane with the same name.
pub(super) async fn begin_dead_letters<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    lane: &str,
) -> Result<(), Error> {
    let state = parts.replica.state();
    match state.lanes.lane_set_of(lane).and(state.topics.get(&dlq_topic(lane))) {
        Some(dead_letters) => begin_at_lane(parts, leadership, lane, lane, &dead_letters).await,
        None => Ok(()),
    }
}

fn is_idle(lane: Lane<'_>, used_at: Instant) -> bool {
    lane.idle_time.is_some_and(|time| used_at.elapsed() >= time)
}

/// Returns the topics in which a lane owns messages that somebody reads.
pub(super) fn topics_of_lane<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    base: &str,
    lane: &str,
) -> Vec<Arc<Topic>> {
    let mut topics = [parts.topics_of(base), parts.topics_of(lane)].concat();
    topics.sort_by(|one, other| one.name.cmp(&other.name));
    topics.dedup_by(|one, other| one.name == other.name);
    topics
}

fn leaves_unread<C: Connection>(parts: &DeployTaskParts<'_, C>, member: &str, topic: &str) -> bool {
    !parts.reads(member, topic) && parts.delivery_control.has_no_filter_for(member, topic)
}

/// Defers the next messages that running members own in topics to which only other members subscribe. Returns true if more
/// are left.
pub(super) async fn serve_unread_topics<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane_set: &LaneSet,
) -> Result<bool, Error> {
    let base = &lane_set.base;
    for lane in lane_set.sharers().filter(|member| member != base).collect::<Vec<_>>() {
        // Any other start position is one that only a consumer of the base group can choose.
        for topic in parts.topics_of(lane) {
            let starts_at_first = parts.clients.starts_at_first_message(lane, &topic.name);
            let is_start_known = starts_at_first || parts.clients.starts_at_queue_end(lane, &topic.name);
            if is_start_known && leaves_unread(parts, base, &topic.name) {
                Box::pin(begin_added_topic(parts, leadership, base, lane, &topic, starts_at_first)).await?;
            }
            if parts.reads(lane, &topic.name) {
                Box::pin(await_base_group(parts, leadership, lane_set, lane, &topic.name)).await?;
            }
        }
    }
    let mut has_more = false;
    for member in [base.as_str()].into_iter().chain(lane_set.running_lanes()).collect::<Vec<_>>() {
        for topic in parts.topics_of(member) {
            let name = &topic.name;
            if leaves_unread(parts, member, name)
                && parts.delivery_control.is_wanted_by_relatives(lane_set, member, name)
            {
                has_more |= Box::pin(pass_unread_topic(parts, leadership, member, name)).await?;
            }
        }
    }
    Ok(has_more)
}

/// Lets a base group begin a topic that only a lane subscribes to. A topic with offsets but no filter stands for consumers that
/// are away and may want everything, so one of the lane's filters is first recorded as a departed one of the base group.
async fn begin_added_topic<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    base: &str,
    lane: &str,
    topic: &Topic,
    starts_at_first: bool,
) -> Result<(), Error> {
    let state = parts.replica.state();
    let known = state.deployments.get(base).unwrap_or_default();
    let is_of_topic = |filter: &&ContestedFilter| filter.topic == topic.name;
    if !state.offsets.has_begun(base, &topic.name) && !known.filters.iter().any(|filter| is_of_topic(&filter))
    {
        let of_lane = state.deployments.get(lane).unwrap_or_default();
        let Some(filter) = of_lane.filters.iter().find(is_of_topic) else { return Ok(()) };
        let departure = Departure { physical_offset: 0, time_ms: parts.replica.group().clock().now_ms() };
        let mut known = Arc::unwrap_or_clone(known);
        known.filters.push(ContestedFilter { departure: Some(departure), ..filter.clone() });
        let entry = Entry::command::<Deployments>(Purpose::Consumption, &NamedCommand::Put(known))?;
        leadership.write(entry).in_time().await?;
    }
    if !starts_at_first {
        if !state.offsets.has_begun(base, &topic.name)
            && state.groups.has(base)
            && parts.replica.group().feature_level() >= UNDECIDED_FEATURE_LEVEL
        {
            let guess = BypassCommand::GuessStart {
                pair: BaseTopic::new(base, &topic.name),
                chosen_queues: BTreeSet::new(),
            };
            leadership.write(Entry::command::<Bypasses>(Purpose::Consumption, &guess)?).in_time().await?;
        }
        return begin_at_lane(parts, leadership, base, lane, topic).await;
    }
    let name = topic.name.clone();
    parts
        .begin_queues(leadership, base, topic, move |queues: &QueueLookup, id| {
            queues.offset_bounds(&name, id).0
        })
        .await
}

/// Gives a member its missing offsets in a topic, at the position where a lane has begun. A base group that is awaited from an
/// earlier position, as after an earlier canary, starts there.
async fn begin_at_lane<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    member: &str,
    lane: &str,
    topic: &Topic,
) -> Result<(), Error> {
    let lane = lane.to_owned();
    let name = topic.name.clone();
    let base = (member != lane).then(|| member.to_owned());
    let start = move |queues: &QueueLookup, id| {
        let reader = base.as_deref().map(|group| ReaderKey { group, topic: &name, broadcaster: None });
        let awaited = reader.and_then(|reader| queues.awaited_offset(reader, id));
        queues.lane_start(&lane, &name, id).unwrap_or(0).min(awaited.unwrap_or(u64::MAX))
    };
    parts.begin_queues(leadership, member, topic, start).await
}
