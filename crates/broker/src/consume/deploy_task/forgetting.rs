//! Forgets the rules of lanes once their lane set has passed their messages, and leaves fences in the topics where it has not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_message::topic::dlq_topic;
use raftmq_raft::Purpose;

use super::lanes::topics_of_lane;
use super::parts::DeployTaskParts;
use super::take_over::take_marked;
use crate::clients::Connection;
use crate::consume::fences::remove_fences;
use crate::error::Error;
use crate::leader::{CopyLock, Entry, Leadership};
use crate::limits::FENCES_MAX;
use crate::queue::queues::QueueLookup;
use crate::replica::Replica;
use crate::state::{
    Fence, Fences, Heir, LaneCommand, LaneSet, Lanes, Mark, Named, NamedCommand, PastRule, State, Topic,
};

/// A fence can last as long as its messages, so a round looks at just this many.
const FENCES_PER_ROUND: usize = 16;

/// Lets the table forget the next ended lane or old rule of a lane set, once the whole lane set has passed its messages.
/// Returns true if it has forgotten something.
pub(super) async fn forget_passed_rules<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane_set: &LaneSet,
) -> Result<bool, Error> {
    let Some(before) = lane_set.next_to_forget() else { return Ok(false) };
    if member_behind(parts, lane_set, before).await?.is_some() {
        return Ok(false);
    }
    for lane in lane_set.ended_before(before).collect::<Vec<_>>() {
        // Only the rules tell which dead letters are those of this lane.
        let dead_letters = parts.retries.queues_of(lane, &dlq_topic(lane));
        if dead_letters.iter().any(|queue| !parts.retries.unread(queue).is_empty())
            || !Box::pin(take_marked(parts, leadership, lane, &lane_set.base, Mark::Deferred)).await?
        {
            return Ok(false);
        }
        Box::pin(take_marked(parts, leadership, lane, &lane_set.base, Mark::Undecided)).await?;
    }
    // Resets take this lock too, and one that has come meanwhile needs the rules.
    let lock = leadership.lock_copies().await;
    if member_behind(parts, lane_set, before).await?.is_some() {
        return Ok(false);
    }
    Box::pin(put_up_fences(parts, &lock, lane_set, lane_set.rules_before(before))).await?;
    let command = LaneCommand::Forget { base: lane_set.base.clone(), before };
    lock.write(Entry::command::<Lanes>(Purpose::Consumption, &command)?).in_time().await.map(|_| true)
}

/// A member of a lane set, and a topic in which it has a backlog.
pub(crate) struct Straggler<'a> {
    pub(crate) member: &'a str,
    pub(crate) topic: String,
}

/// Returns a member that has yet to pass a physical offset in a topic that it or the base group reads. Ended lanes come last,
/// because they catch up without consumers.
pub(crate) async fn member_behind<'a, C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    lane_set: &'a LaneSet,
    before: u64,
) -> Result<Option<Straggler<'a>>, Error> {
    let mut members: Vec<_> = lane_set.members().collect();
    // The rules of other lanes make no difference to a wholly isolated one.
    members.retain(|member| {
        lane_set.end_of(member).is_some() || !parts.replica.state().is_wholly_isolated(member)
    });
    members.sort_by_key(|member| lane_set.end_of(member).is_some());
    for member in members {
        for topic in topics_of_lane(parts, &lane_set.base, member) {
            // A topic that the whole lane set has dropped would hold the lane for good.
            let is_dropped = !parts.reads(member, &topic.name)
                && parts.delivery_control.is_dropped(lane_set, member, &topic.name);
            if !is_dropped && !parts.has_passed(member, &topic.name, before).await? {
                return Ok(Some(Straggler { member, topic: topic.name.clone() }));
            }
        }
    }
    Ok(None)
}

/// Stores the fences that replace the rules which are about to be forgotten.
pub(super) async fn put_up_fences<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    lock: &CopyLock<'_>,
    lane_set: &LaneSet,
    rules: Vec<PastRule<'_>>,
) -> Result<(), Error> {
    if parts.replica.group().feature_level() < Fence::FEATURE_LEVEL {
        return Ok(());
    }
    let mut candidates = Vec::new();
    for rule in rules {
        candidates.extend(fences_for(parts, lane_set, &rule).await?);
    }
    for fence in candidates {
        let fences = &parts.replica.state().fences;
        if fences.has(fence.name()) || !is_needed(parts, &fence).await? {
            continue;
        }
        if fences.count() >= FENCES_MAX {
            return Err(Error::ChangeRejected(format!(
                "cannot forget a lane's rule, because the broker group has {FENCES_MAX} fences, which is the \
                 limit: wait until their messages expire, or delete their topics"
            )));
        }
        let command = NamedCommand::Put(fence);
        lock.write(Entry::command::<Fences>(Purpose::Consumption, &command)?).in_time().await?;
    }
    Ok(())
}

/// Returns a fence for each topic that a rule's lane has tested, and for each in which a later rule would get its messages.
async fn fences_for<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    lane_set: &LaneSet,
    rule: &PastRule<'_>,
) -> Result<Vec<Fence>, Error> {
    let tested = if rule.is_percentage { BTreeSet::new() } else { topics_read_by(parts, rule.lane).await? };
    let state = parts.replica.state();
    let base = &lane_set.base;
    let topics_of = |lane: &str| parts.topics_of(lane).into_iter().map(|topic| topic.name.clone());
    let later_lanes = lane_set.lanes().filter(|lane| *lane > rule.lane);
    let later_fences = state.fences.of_base(base).into_iter().filter(|fence| *fence.lane > *rule.lane);
    let of_later = later_lanes.flat_map(topics_of).chain(later_fences.map(|fence| fence.topic.clone()));
    let mut heirs: BTreeMap<_, _> = of_later.map(|topic| (topic, Heir::BaseGroup)).collect();
    heirs.extend(tested.into_iter().map(|topic| (topic, Heir::Nobody { replayed_queues: BTreeSet::new() })));
    Ok(heirs.into_iter().map(|(topic, heir)| Fence::new(base, &topic, rule, heir)).collect())
}

/// Returns the topics that a lane has subscribed to, or has consumed without a subscription. Offsets alone prove neither, because
/// the deploy task gives a lane offsets in the topics of its base group, and moves them.
async fn topics_read_by<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    lane: &str,
) -> Result<BTreeSet<String>, Error> {
    let state = parts.replica.state();
    let known = state.deployments.get(lane).unwrap_or_default();
    let subscribed = known.filters.iter().map(|filter| filter.topic.clone());
    let mut names: BTreeSet<_> = subscribed.filter(|topic| state.topics.has(topic)).collect();
    let mut others = parts.topics_of(lane);
    others.retain(|topic| !names.contains(&topic.name));
    let queues = parts.queues.clone();
    let lane = lane.to_owned();
    let find = move |replica: &Replica| {
        let is_consumed = |topic: &&Arc<Topic>| {
            (0..topic.queues()).any(|id| has_moved_on(replica.state(), &queues, &lane, &topic.name, id))
        };
        Vec::from_iter(others.iter().filter(is_consumed).map(|topic| topic.name.clone()))
    };
    names.extend(parts.replica.read(find).await?);
    Ok(names)
}

/// Returns true if a lane has passed an offset of a queue outside its bypass. May block on the disk.
fn has_moved_on(state: &State, queues: &QueueLookup, lane: &str, topic: &str, queue_id: u32) -> bool {
    let Some(start) = queues.lane_start(lane, topic, queue_id) else { return false };
    let cursor = state.pops.cursor_in(lane, topic, queue_id).unwrap_or(start);
    let bypass = state.deferred.bypasses.get(lane, topic, queue_id);
    start < cursor && (start < bypass.start || bypass.end < cursor)
}

/// Returns true if a member of the lane set can still meet the messages behind a fence without a reset.
async fn is_needed<C: Connection>(parts: &DeployTaskParts<'_, C>, fence: &Fence) -> Result<bool, Error> {
    let state = parts.replica.state();
    let Fence { base, topic, physical_offsets, .. } = fence;
    if !state.groups.has(base) || parts.has_expired(topic, physical_offsets.end).await? {
        return Ok(false);
    }
    // Offsets that the deploy task has given a base group can be rewound or deleted. A rewind comes before the end of its
    // guess, so the offsets are read last.
    let bypasses = &state.deferred.bypasses;
    if bypasses.has_guess(base, topic) || bypasses.has_topic(base, topic) && !parts.reads(base, topic) {
        return Ok(true);
    }
    let lane_set = state.lanes.lane_set_of(base);
    let lanes = lane_set.iter().flat_map(|lane_set| lane_set.lanes());
    for member in [base.as_str()].into_iter().chain(lanes).collect::<Vec<_>>() {
        if !parts.has_passed(member, topic, physical_offsets.end).await? {
            return Ok(true);
        }
    }
    // A deletion of offsets begins with a reset to the end, and can have ended since the offsets were read.
    let is_reset = state.offsets.pending_reset(base, topic, 0).is_some() && !parts.reads(base, topic);
    Ok(is_reset || !state.offsets.has_begun(base, topic))
}

/// Goes round the fences, and removes those that are no longer needed.
#[derive(Default)]
pub(super) struct FenceKeeper {
    /// The fences whose turn is yet to come.
    waiting: Vec<Arc<Fence>>,
}

impl FenceKeeper {
    /// Returns the fences whose turn it is.
    pub(super) fn fences(&mut self, replica: &Replica) -> Vec<Arc<Fence>> {
        if self.waiting.is_empty() {
            self.waiting = replica.state().fences.all();
        }
        self.waiting.split_off(self.waiting.len().saturating_sub(FENCES_PER_ROUND))
    }
}

pub(super) async fn review_fence<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    fence: &Arc<Fence>,
) -> Result<(), Error> {
    if parts.replica.state().fences.has(fence.name()) && !is_needed(parts, fence).await? {
        remove_fences(leadership, vec![fence.clone()]).await?;
    }
    Ok(())
}
