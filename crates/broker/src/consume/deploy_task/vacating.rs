//! Empties an ended lane at once, because the rest of the cluster has deleted it.
//!
//! The usual end of a lane waits for the consumers of its base group. Here the base group inherits the backlog as deferred and
//! undecided messages instead. A repetition after a failure only repeats messages.

use raftmq_raft::Purpose;

use super::defer_unread::{Heirs, defer_since_checkpoint, defer_unread};
use super::forgetting::put_up_fences;
use super::lanes::{begin_dead_letters, begin_topics};
use super::parts::DeployTaskParts;
use super::take_over::{take_dead_letters, take_marked};
use crate::clients::Connection;
use crate::consume::owed::topics_of;
use crate::error::{Error, NotServing};
use crate::leader::{Entry, Leadership};
use crate::state::{LaneCommand, Lanes, Mark};

/// Gives a base group all that an ended lane holds for it, and takes that lane out of its lane set.
pub(crate) async fn vacate_lane<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    lane: &str,
    base: &str,
) -> Result<(), Error> {
    let state = parts.replica.state();
    let mut leadership = Leadership::current(parts.replica)?;
    if state.groups.has(base) && !state.is_wholly_isolated(lane) {
        Box::pin(hand_back(parts, &mut leadership, lane, base)).await?;
    }
    let lock = leadership.lock_copies().await;
    let Some(lane_set) = state.lanes.lane_set_of(lane) else { return Ok(()) };
    let mut rules = lane_set.rules_before(u64::MAX);
    rules.retain(|rule| rule.lane == lane);
    Box::pin(put_up_fences(parts, &lock, &lane_set, rules)).await?;
    let removal = LaneCommand::Remove { base: base.to_owned(), lane: lane.to_owned() };
    lock.write(Entry::command::<Lanes>(Purpose::Consumption, &removal)?).in_time().await.map(drop)
}

async fn hand_back<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane: &str,
    base: &str,
) -> Result<(), Error> {
    if !parts.replica.wait_until_visible().await {
        return Err(NotServing::NotReady.into());
    }
    begin_topics(parts, leadership, lane, base).await?;
    begin_dead_letters(parts, leadership, lane).await?;
    Box::pin(defer_since_checkpoint(parts, leadership, lane)).await?;
    let mut has_more = true;
    while has_more {
        has_more = Box::pin(defer_unread(parts, leadership, lane, &Heirs::Unknown)).await?;
        has_more |= Box::pin(take_dead_letters(parts, leadership, lane, base)).await?;
        if !Box::pin(take_marked(parts, leadership, lane, base, Mark::Deferred)).await? {
            return Err(Error::ChangeRejected(format!(
                "{base} has no room for the messages of the deleted lane {lane}: let it consume its deferred messages"
            )));
        }
    }
    // A step gives up if it meets the deploy task, or finds no room.
    if has_unread(parts, lane) {
        return Err(Error::ChangeRejected(format!(
            "the deleted lane {lane} is still handing its messages to {base}"
        )));
    }
    Box::pin(take_marked(parts, leadership, lane, base, Mark::Undecided)).await?;
    Box::pin(parts.resets.copy_unfinished(leadership, lane, base)).await
}

fn has_unread<C: Connection>(parts: &DeployTaskParts<'_, C>, lane: &str) -> bool {
    let topics = topics_of(parts.replica, lane);
    let mut queues = topics.iter().flat_map(|topic| parts.retries.queues_of(lane, topic));
    queues.any(|queue| !parts.retries.unread(&queue).is_empty())
}
