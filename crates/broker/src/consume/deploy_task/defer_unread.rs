//! Defers the messages of a lane set that their owner will not read: those of an ended lane, and those in a topic to which only
//! other members subscribe.
//!
//! The owner of a message never changes. The deploy task passes over the messages in the owner's place and defers them, and
//! `release.rs` then delivers them to a member that subscribes. So it does not matter whether that member has passed these
//! messages already.

use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::topic::dlq_topic;
use raftmq_raft::{Change, Purpose};

use super::parts::DeployTaskParts;
use super::release::Takers;
use crate::clients::Connection;
use crate::consume::deploy::{DeliveryControl, OtherFilter, Verdict};
use crate::consume::owed::{MESSAGES_PER_ENTRY_MAX, Retries, topics_of};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::{addressee, is_retry_queue_of};
use crate::replica::Replica;
use crate::state::{
    BypassCommand, Bypasses, Deferrals, Deferred, LaneSet, OffsetCommand, OffsetCommit, Offsets, Owners,
    PopCommand, PopQueue, Pops, State, UNDECIDED_FEATURE_LEVEL,
};

/// The consumers of the base group whose filters decide about the backlog of an ended lane.
#[derive(Clone)]
pub(super) enum Heirs {
    /// The backlog waits until all of them run.
    Running(Takers),
    /// The backlog cannot wait, so a message that no known filter matches is left undecided.
    Unknown,
}

impl Heirs {
    fn takers(&self) -> Option<&Takers> {
        match self {
            Self::Running(takers) => Some(takers),
            Self::Unknown => None,
        }
    }
}

/// Deals with the next unread messages in each queue of an ended lane. Returns true if more are left.
pub(super) async fn defer_unread<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane: &str,
    heirs: &Heirs,
) -> Result<bool, Error> {
    let state = parts.replica.state();
    let deferred = state.deferred.of_group(lane);
    let mut has_more = false;
    for topic in topics_of(parts.replica, lane).into_iter().filter(|topic| *topic != dlq_topic(lane)) {
        let is_needed = state.lanes.lane_set_of(lane).is_some()
            || is_retry_queue_of(lane, &topic)
            || deferred.iter().any(|(queue, _)| queue.topic == topic);
        if is_needed {
            for queue in parts.retries.queues_of(lane, &topic) {
                has_more |= pass_next(parts, leadership, queue, heirs).await?;
            }
        } else {
            let command = OffsetCommand::ForgetTopic { group: lane.to_owned(), topic };
            leadership.write(Entry::command::<Offsets>(Purpose::FreeingSpace, &command)?).in_time().await?;
        }
    }
    Ok(has_more)
}

/// Defers the messages of a deleted lane that have been read under its name since its [checkpoint](crate::state::LaneCheckpoint).
pub(super) async fn defer_since_checkpoint<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane: &str,
) -> Result<(), Error> {
    let state = parts.replica.state();
    if state.lanes.lane_set_of(lane).is_none() || !state.lane_checkpoints.are_complete(lane) {
        return Ok(());
    }
    for topic in topics_of(parts.replica, lane).into_iter().filter(|topic| *topic != dlq_topic(lane)) {
        for queue in parts.retries.queues_of(lane, &topic) {
            let checkpoint = state.lane_checkpoints.offset_in(&queue);
            let queues = parts.queues.clone();
            let PopQueue { group, topic, queue_id } = queue.clone();
            let start = move |_: &Replica| checkpoint.or_else(|| queues.lane_start(&group, &topic, queue_id));
            let first = QueueReader::new(parts.replica, &queue.topic, queue_id).unexpired().start;
            let read =
                parts.replica.read(start).await?.unwrap_or(0).max(first)..parts.retries.unread(&queue).start;
            defer_again(parts, leadership, &queue, read).await?;
        }
    }
    Ok(())
}

async fn defer_again<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    queue: &PopQueue,
    mut offsets: Range<u64>,
) -> Result<(), Error> {
    let state = parts.replica.state();
    let owners = Arc::new(Owners::of(state, &queue.group, &queue.topic));
    while !offsets.is_empty() {
        if !state.deferred.has_room(&queue.group) {
            return Err(Error::ChangeRejected(format!(
                "there is no room for the messages of the deleted lane {}: consume or discard deferred messages",
                queue.group
            )));
        }
        let kept;
        (kept, offsets.start) = read_owed(parts, queue, offsets.clone(), &owners, &Heirs::Unknown).await?;
        if let Some(marks) = Change::from_commands::<Deferred>(kept.into_commands(queue.clone()))? {
            leadership
                .lock_copies()
                .await
                .write(Entry::Change(Purpose::Consumption, marks))
                .in_time()
                .await?;
        }
    }
    Ok(())
}

/// Deals with the next messages of a running member in a topic that it does not read. Returns true if more are left.
pub(super) async fn pass_unread_topic<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    member: &str,
    topic: &str,
) -> Result<bool, Error> {
    let mut has_more = false;
    for queue in parts.retries.queues_of(member, topic) {
        has_more |= pass_next(parts, leadership, queue, &Heirs::Running(Takers::default())).await?;
    }
    Ok(has_more)
}

/// Looks at the first of the `unread` messages of a member. Returns the offsets of those that stay owed, and the offset after the
/// last one that it has looked at. A message stays owed if a filter that counts for it matches, or if none is known. May block on
/// the disk.
fn find_owed(
    retries: &Retries,
    queue: &PopQueue,
    unread: Range<u64>,
    owners: &Owners,
    heirs: &Heirs,
    delivery_control: &DeliveryControl,
) -> Result<(Deferrals, u64), Error> {
    let state = retries.replica.state();
    let reader = QueueReader::new(&retries.replica, &queue.topic, queue.queue_id);
    let is_retry = is_retry_queue_of(&queue.group, &queue.topic);
    let lane_set = owners.lane_set();
    let has_ended = state.groups.get(&queue.group).is_some_and(|group| group.is_ended_lane());
    let own_end = match lane_set.and_then(|lane_set| lane_set.end_of(&queue.group)) {
        Some(end) if !is_retry => reader.offset_from(end)?.min(unread.end),
        None if !is_retry && lane_set.is_none() => unread.start,
        _ => unread.end,
    };
    // A message that no known filter matches is passed for good, so the filters of the base group have to be known first.
    let hands_back = has_ended && !state.is_wholly_isolated(&queue.group);
    let takers = heirs.takers();
    if hands_back
        && !is_retry
        && unread.start < own_end
        && takers.is_some_and(|takers| !takers.are_complete(state))
    {
        return Ok((Deferrals::default(), unread.start));
    }
    let other_filters = delivery_control.other_filters(&queue.group, &queue.topic);
    let leftovers = lane_set.and_then(|lane_set| {
        delivery_control.leftovers(lane_set, &queue.group, &queue.topic, &other_filters)
    });
    let is_wanted = |lane_set: &LaneSet, record: &RecordView<'_>| {
        // The owner's own filters count even after their consumers have left, because a rollback brings them back.
        let counts = |other_filter: &&OtherFilter| {
            other_filter
                .relative
                .as_ref()
                .is_none_or(|other| lane_set.counts_filter_of(other, record, &mut 0))
        };
        let counting = other_filters.iter().filter(counts).map(|other_filter| &other_filter.filter);
        let mut filters =
            counting.chain(takers.iter().flat_map(|takers| takers.filters_of(&queue.topic))).peekable();
        filters.peek().is_none() || filters.any(|filter| filter.matches_record(record, &mut 0))
    };
    let is_own = |record: &RecordView<'_>| owners.is_owned_by(&queue.group, record, &mut 0);
    let verdict_of = |record: RecordView<'_>| match lane_set {
        _ if is_retry && addressee(&record) == Some(&queue.group) => Verdict::Defer,
        Some(lane_set) if !is_retry && is_own(&record) => match is_wanted(lane_set, &record) {
            true => Verdict::Defer,
            false if takers.is_none() => Verdict::LeaveUndecided,
            false => {
                leftovers.as_ref().map_or(Verdict::Pass, |leftovers| leftovers.verdict_of(state, &record))
            }
        },
        _ => Verdict::Pass,
    };
    let end =
        own_end.min(unread.start + retries.read_max(queue, unread.start, MESSAGES_PER_ENTRY_MAX) as u64);
    let mut kept = Deferrals::default();
    for offset in unread.start..end {
        let slice = reader.unexpired_message(offset)?;
        match slice.and_then(|slice| RecordView::parse(&slice).ok().map(verdict_of)) {
            Some(Verdict::Defer | Verdict::Wait) => kept.owed.push(offset),
            Some(Verdict::LeaveUndecided) => kept.undecided.push(offset),
            Some(Verdict::Take | Verdict::Pass) | None => {}
        }
    }
    Ok((kept, if end < own_end { end } else { unread.end }))
}

/// Runs [`find_owed`] where it may block.
async fn read_owed<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    queue: &PopQueue,
    offsets: Range<u64>,
    owners: &Arc<Owners>,
    heirs: &Heirs,
) -> Result<(Deferrals, u64), Error> {
    let queue = queue.clone();
    let owners = owners.clone();
    let heirs = heirs.clone();
    let delivery_control = parts.delivery_control.clone();
    parts
        .retries
        .read(move |retries| find_owed(retries, &queue, offsets, &owners, &heirs, &delivery_control))
        .await
}

/// Returns true if a move from `cursor` becomes part of the queue's bypass. That of a lane must not grow over offsets that its
/// consumers have passed, as these show that the lane has read the topic.
fn extends_bypass(state: &State, queue: &PopQueue, cursor: u64) -> bool {
    let PopQueue { group, topic, queue_id } = queue;
    let Some(lane_set) = state.lanes.lane_set_of(group) else { return false };
    let bypass = state.deferred.bypasses.get(group, topic, *queue_id);
    lane_set.base == *group || !is_retry_queue_of(group, topic) && (bypass.is_empty() || cursor <= bypass.end)
}

/// Defers the next unread messages of one queue, and moves their owner's cursor beyond them. Returns true if more are left.
async fn pass_next<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    queue: PopQueue,
    heirs: &Heirs,
) -> Result<bool, Error> {
    let DeployTaskParts { replica, retries, .. } = *parts;
    let state = replica.state();
    let unread = retries.unread(&queue);
    if unread.is_empty() || !state.deferred.has_room(&queue.group) {
        return Ok(false);
    }
    let owners = Arc::new(Owners::of(state, &queue.group, &queue.topic));
    let (kept, end) = read_owed(parts, &queue, unread.clone(), &owners, heirs).await?;
    let mut lock = leadership.lock_copies_and_commits().await;
    if end == unread.start || !state.groups.has(&queue.group) {
        return Ok(false);
    }
    // A replay opens fences, and it may leave the cursor where it was.
    if !owners.has_same_fences(&Owners::of(state, &queue.group, &queue.topic)) {
        return Ok(false);
    }
    retries.start(&lock, &queue, unread.start).await?;
    let lock = lock.lock_leases().await;
    let from = state.pops.cursor(&queue).filter(|_| retries.unread(&queue).start == unread.start);
    let Some(from) = from else { return Ok(false) };
    let mut marks = Change::from_commands::<Deferred>(kept.into_commands(queue.clone()))?;
    if extends_bypass(state, &queue, from) && replica.group().feature_level() >= UNDECIDED_FEATURE_LEVEL {
        let bypass = BypassCommand::Add { queue: queue.clone(), offsets: unread.start..end };
        marks = Some(Change::append::<Bypasses>(marks, &bypass)?);
    }
    let change = Change::append::<Pops>(marks, &PopCommand::pass(queue.clone(), from..end, false))?;
    lock.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
    // An older commit would make the deploy task hand these messages back again.
    let PopQueue { group, topic, queue_id } = queue;
    parts.offsets.discard_behind(OffsetCommit { group, topic, queue_id, offset: end });
    Ok(end < unread.end)
}
