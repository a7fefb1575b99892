//! Finds the messages that are still needed: by the delivery of delayed messages, by transactions, or by
//! consumer groups.
//!
//! Before a deletion relies on a physical offset from a ConsumeQueue, the offset is verified against the record that it
//! points to: the log has checksums, but ConsumeQueue units have none.

use std::collections::BTreeMap;

use raftmq_message::RecordView;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_store::{ConsumeQueue, Store, StoreError, TimerEntry, TimerIndex};

use crate::owed::{self, Backlog};
use crate::replica::Replica;
use crate::state::Recall;

/// The reason for keeping a segment that would otherwise expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetentionHold {
    /// Messages from this physical offset on are needed.
    pub physical_offset: u64,
    /// Describes the messages that are needed, for operators.
    pub by: String,
    /// True if the segment can be deleted without an operator's help, once the leader has delivered delayed messages or
    /// decided transactions.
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

/// Returns the first physical offset that the leader still needs for each kind of pending work: each delay level, timer messages,
/// popped messages and undecided transactions.
///
/// `transactions` is the lowest physical offset that undecided transactions still need.
pub(super) fn needed_by_leader(
    replica: &Replica,
    timers: &TimerIndex,
    transactions: Option<u64>,
) -> Result<Vec<RetentionHold>, StoreError> {
    let (store, state) = (replica.store(), replica.state());
    let mut needed = Vec::new();
    let mut need = |physical_offset: Option<u64>, by: &str| {
        needed.extend(physical_offset.map(|physical_offset| RetentionHold {
            physical_offset,
            by: by.to_owned(),
            until_leader_acts: true,
        }));
    };
    let levels = state.topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.queues());
    for level in 1..=levels {
        let queue_id = level - 1;
        let Some(queue) = store.queue(SCHEDULE_TOPIC, queue_id) else { continue };
        let delivered = state.delay.next_offset_of_level(level);
        let first = physical_offset_of(store, &queue, (SCHEDULE_TOPIC, queue_id), delivered)?;
        need(first, &format!("messages of delay level {level}"));
    }
    let progress = state.delay.timer_progress();
    let is_recalled = |due_ms, offset| state.recalls.has(Recall { due_ms, offset });
    let is_needed = |entry: &TimerEntry| !is_recalled(entry.due_ms, entry.queue_offset);
    need(timers.first_physical_after((progress.due_ms, progress.offset), is_needed), "delayed messages");
    if let Some(queue) = store.queue(TIMER_TOPIC, 0) {
        let mut offset = progress.scanned.max(queue.min_offset());
        // The tags code of a timer message is its due time.
        while queue.get(offset).is_some_and(|unit| is_recalled(unit.tags_code, offset)) {
            offset += 1;
        }
        let first = physical_offset_of(store, &queue, (TIMER_TOPIC, 0), offset)?;
        need(first, "delayed messages");
    }
    // An orderly queue keeps its leases for as long as no consumer comes, so its messages count only as unconsumed.
    for (group, topic, queue_id, leases) in
        state.pops.queues().all().filter(|(.., leases)| !leases.is_orderly)
    {
        let (Some(queue), Some(first)) = (store.queue(topic, queue_id), leases.first()) else { continue };
        let first = physical_offset_of(store, &queue, (topic, queue_id), first)?;
        need(first, &format!("messages of {topic} that group {group} has popped and not acknowledged"));
    }
    need(transactions, "transactions that are not decided");
    Ok(needed)
}

/// Returns a hold for the oldest message in the log that some consumer group has not consumed yet.
pub(super) fn first_unconsumed(replica: &Replica) -> Result<Option<RetentionHold>, StoreError> {
    let mut first: Option<RetentionHold> = None;
    for_each_backlog(replica, |(group, topic), queue, backlog| {
        let oldest = backlog.oldest_offset().map(|offset| queue.physical_offset_from(offset)).transpose()?;
        let is_first = |own: &u64| first.as_ref().is_none_or(|hold| *own < hold.physical_offset);
        if let Some(physical_offset) = oldest.flatten().filter(is_first) {
            let by = format!("messages of {topic} that group {group} has not consumed");
            first = Some(RetentionHold { physical_offset, by, until_leader_acts: false });
        }
        Ok(())
    })?;
    Ok(first)
}

/// Counts the unconsumed messages by group and topic, below the physical offset that `below` gives a topic.
pub(super) fn count_unconsumed(
    replica: &Replica,
    below: impl Fn(&str) -> Option<u64>,
) -> Result<Vec<UnconsumedLoss>, StoreError> {
    let mut losses: BTreeMap<_, u64> = BTreeMap::new();
    for_each_backlog(replica, |(group, topic), queue, backlog| {
        let Some(below) = below(topic) else { return Ok(()) };
        let messages = backlog.lag_below(queue.offset_from(below)?);
        if messages > 0 {
            *losses.entry((group.to_owned(), topic.to_owned())).or_default() += messages;
        }
        Ok(())
    })?;
    let losses = losses.into_iter();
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

/// Returns the physical offset of each topic's oldest message that is in flight, and not in order.
pub(super) fn first_in_flight(replica: &Replica) -> Result<BTreeMap<String, u64>, StoreError> {
    let mut firsts = BTreeMap::new();
    for (_, topic, queue_id, leases) in replica.state().pops.queues().all() {
        let first = leases.first().filter(|_| !leases.is_orderly);
        let Some((queue, first)) = replica.store().queue(topic, queue_id).zip(first) else { continue };
        let of_topic = firsts.entry(topic.to_owned()).or_insert(u64::MAX);
        *of_topic = queue.physical_offset_from(first)?.unwrap_or(u64::MAX).min(*of_topic);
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
