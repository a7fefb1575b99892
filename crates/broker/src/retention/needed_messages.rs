//! Finds the messages that consumer groups still need.
//!
//! Before a deletion relies on a physical offset from a ConsumeQueue, the offset is verified against the record that it
//! points to: the log has checksums, but ConsumeQueue units have none.

use std::collections::BTreeMap;

use raftmq_message::RecordView;
use raftmq_message::child::LIGHT_QUEUE_PREFIX;
use raftmq_store::{ConsumeQueue, NO_PARENT, Store, StoreError};

use crate::owed::{self, Backlog, LiteLag};
use crate::replica::Replica;
use crate::whole_queue::WholeQueue;

/// The reason for keeping a segment that would otherwise expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionHold {
    /// Messages from this physical offset on are needed.
    pub physical_offset: u64,
    /// Describes the messages that are needed, for operators.
    pub by: String,
    /// True if carrying cannot free the segment, so that it waits for the leader's deliveries and decisions.
    pub until_leader_acts: bool,
}

/// Messages that expired before a consumer group consumed them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnconsumedLoss {
    /// Name of the consumer group.
    pub group: String,
    /// Name of the topic.
    pub topic: String,
    /// The number of such messages. Only those that expired while this process was the leader are counted.
    pub messages: u64,
}

/// Returns a hold for the oldest message in the log that some consumer group has not consumed yet. If the
/// log `is_archived`, only children count, as they cannot be read from the archive.
pub(super) fn first_unconsumed(
    replica: &Replica,
    is_archived: bool,
) -> Result<Option<RetentionHold>, StoreError> {
    let mut first: Option<RetentionHold> = None;
    let mut hold = |group: &str, topic: &str, oldest: Option<u64>| {
        let is_first = |own: &u64| first.as_ref().is_none_or(|hold| *own < hold.physical_offset);
        if let Some(physical_offset) = oldest.filter(is_first) {
            let by = format!("messages of {topic} that group {group} has not consumed");
            first = Some(RetentionHold { physical_offset, by, until_leader_acts: false });
        }
    };
    if !is_archived {
        for_each_backlog(replica, |(group, topic), queue, backlog| {
            let oldest =
                backlog.oldest_offset().map(|offset| queue.physical_offset_from(offset)).transpose()?;
            hold(group, topic, oldest.flatten());
            Ok(())
        })?;
    }
    for group in replica.state().groups.all().iter().filter_map(|group| group.lite()) {
        hold(group.name, group.parent, LiteLag::of(replica, group)?.oldest.map(|unit| unit.physical_offset));
    }
    for (group, lag) in owed::light_lags(replica)? {
        hold(&group, LIGHT_QUEUE_PREFIX, lag.oldest.map(|unit| unit.physical_offset));
    }
    Ok(first)
}

/// Counts the unconsumed messages by group and topic, below the physical offset that `below` gives a topic.
/// Those below `archived_end` stay readable, except in children.
pub(super) fn count_unconsumed(
    replica: &Replica,
    archived_end: u64,
    below: impl Fn(&str) -> Option<u64>,
) -> Result<Vec<UnconsumedLoss>, StoreError> {
    let mut losses: BTreeMap<_, u64> = BTreeMap::new();
    for_each_backlog(replica, |(group, topic), queue, backlog| {
        let Some(below) = below(topic).filter(|below| *below > archived_end) else { return Ok(()) };
        let kept = if archived_end > 0 { backlog.lost_below(queue.offset_from(archived_end)?) } else { 0 };
        let messages = backlog.lost_below(queue.offset_from(below)?).saturating_sub(kept);
        if messages > 0 {
            *losses.entry((group.to_owned(), topic.to_owned())).or_default() += messages;
        }
        Ok(())
    })?;
    for group in replica.state().groups.all().iter().filter_map(|group| group.lite()) {
        let Some(below) = below(group.parent) else { continue };
        let lost = losses.entry((group.name.to_owned(), group.parent.to_owned())).or_default();
        for backlog in owed::child_backlogs(replica, group) {
            let backlog = backlog?;
            *lost += backlog.lag_below(backlog.child.offset_from(backlog.oldest_offset(), below, true)?);
        }
    }
    if let Some(below) = below(NO_PARENT) {
        owed::for_each_light_backlog(replica, |group, backlog| {
            let lost = losses.entry((group.to_owned(), LIGHT_QUEUE_PREFIX.to_owned())).or_default();
            *lost += backlog.lag_below(backlog.child.offset_from(backlog.oldest_offset(), below, true)?);
            Ok(())
        })?;
    }
    let losses = losses.into_iter().filter(|(_, messages)| *messages > 0);
    Ok(losses.map(|((group, topic), messages)| UnconsumedLoss { group, topic, messages }).collect())
}

/// Calls `visit` for each queue in which an existing group has unconsumed messages, until it fails.
fn for_each_backlog(
    replica: &Replica,
    mut visit: impl FnMut((&str, &str), &ConsumeQueue, &Backlog) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    owed::for_each_topic(replica, |group, topic, backlogs| {
        if outcome.is_ok() && replica.state().groups.has(group) {
            outcome = backlogs.iter().filter(|backlog| backlog.lag() > 0).try_for_each(|backlog| {
                backlog.queue.as_ref().map_or(Ok(()), |queue| visit((group, topic), queue, backlog))
            });
        }
    });
    outcome
}

/// Returns the physical offset of each topic's oldest unexpired message that is in flight, and not in order.
/// That of an archived message counts as 0.
pub(super) fn first_in_flight(replica: &Replica) -> Result<BTreeMap<String, u64>, StoreError> {
    let mut firsts = BTreeMap::new();
    for (_, topic, queue_id, leases) in replica.state().pops.queues().all() {
        let queue = replica.store().queue(topic, queue_id).filter(|_| !leases.is_orderly);
        let Some(queue) = queue else { continue };
        let unexpired = WholeQueue::new(replica, topic, queue_id).unexpired();
        let Some((first, _)) = leases.messages_from(unexpired.start).next() else { continue };
        let of_topic = firsts.entry(topic.to_owned()).or_insert(u64::MAX);
        let own = if first < queue.min_offset() { Some(0) } else { queue.physical_offset_from(first)? };
        *of_topic = own.unwrap_or(u64::MAX).min(*of_topic);
    }
    Ok(firsts)
}

/// Returns the physical offset of the message at queue offset `offset`, or of the queue's first message if that one has expired.
/// Fails if the record at that physical offset is a different message, which means that the ConsumeQueue is corrupt.
pub(super) fn physical_offset_of(
    store: &Store,
    queue: &ConsumeQueue,
    (topic, queue_id): (&str, u32),
    offset: u64,
) -> Result<Option<u64>, StoreError> {
    let offset = offset.max(queue.min_offset());
    let Some(physical_offset) = queue.physical_offset_from(offset)? else { return Ok(None) };
    let unit = queue.get(offset).filter(|_| physical_offset >= store.min_physical_offset());
    // If the message is no longer in the log, there is no record to verify the offset against.
    let Some(unit) = unit else { return Ok(Some(physical_offset)) };
    let record = store.record(unit.physical_offset, unit.size)?;
    let is_here = record.is_some_and(|bytes| {
        RecordView::parse(&bytes).is_ok_and(|record| {
            (record.topic(), record.queue_id()) == (topic, queue_id as i32)
                && record.queue_offset() as u64 == offset
        })
    });
    is_here.then_some(Some(physical_offset)).ok_or_else(|| {
        StoreError::Illegal(format!(
            "queue {queue_id} of {topic} has physical offset {physical_offset} for offset {offset}, but another message is there"
        ))
    })
}
