//! Finds the messages that consumer groups still need.
//!
//! Before a deletion relies on a physical offset from a ConsumeQueue, the offset is verified against the record that it
//! points to: the log has checksums, but ConsumeQueue units have none.

use std::collections::BTreeMap;
use std::ops::Range;

use raftmq_archive::optional;
use raftmq_message::RecordView;
use raftmq_message::child::LIGHT_QUEUE_PREFIX;
use raftmq_store::{ConsumeQueue, NO_PARENT, Store, StoreError};

use crate::consume::owed::{self, Backlog, ChildBacklog, LiteLag};
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::retain::claims::{BacklogClaim, Claim};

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

impl RetentionHold {
    /// Returns the hold of a claim on the segment that begins at `start`.
    pub(super) fn of(claim: &Claim, start: u64) -> Self {
        let physical_offset = claim.first_message().unwrap_or(start);
        Self { physical_offset, by: claim.to_string(), until_leader_acts: false }
    }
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

/// The messages that a preview treats as gone, because an earlier scan would have deleted them.
#[derive(Default)]
pub(super) struct AssumedExpiry {
    /// All messages below this physical offset.
    pub(super) log: u64,
    /// The same for single topics.
    pub(super) topics: BTreeMap<String, u64>,
}

impl AssumedExpiry {
    fn end_of(&self, topic: &str) -> u64 {
        self.topics.get(topic).map_or(self.log, |below| self.log.max(*below))
    }
}

/// Adds the part of a child's backlog that is in the log from the physical offset `from` on to a lag.
fn add_from(lag: &mut LiteLag, backlog: &ChildBacklog<'_>, from: u64) -> Result<(), StoreError> {
    let first = backlog.child.local().offset_from(0, from, true)?;
    lag.add(&backlog.part_from(first))
}

/// Returns the backlog that begins first in the log. It keeps everything there that the other backlogs would keep.
pub(super) fn oldest_backlog(
    replica: &Replica,
    gone: &AssumedExpiry,
) -> Result<Option<BacklogClaim>, StoreError> {
    let mut known: Option<BacklogClaim> = None;
    let mut offer = |group: &str, topic: &str, from: Option<u64>| {
        if let Some(from) = from.filter(|from| known.as_ref().is_none_or(|known| *from < known.from)) {
            known = Some(BacklogClaim { group: group.to_owned(), topic: topic.to_owned(), from });
        }
    };
    for_each_backlog(replica, |group, topic, queue, backlog| {
        let first_kept = match gone.end_of(topic) {
            0 => 0,
            below => queue.offset_from(below)?,
        };
        let oldest = backlog.oldest_offset().map(|offset| offset.max(first_kept));
        let from = oldest.map(|offset| queue.physical_offset_from(offset)).transpose()?;
        offer(group, topic, from.flatten());
        Ok(())
    })?;
    for group in replica.state().groups.all().iter().filter_map(|group| group.lite()) {
        let mut lag = LiteLag::default();
        for backlog in owed::child_backlogs(replica, group) {
            add_from(&mut lag, &backlog?, gone.end_of(group.parent))?;
        }
        offer(group.name, group.parent, lag.oldest.map(|unit| unit.physical_offset));
    }
    let mut lags = BTreeMap::<String, LiteLag>::new();
    owed::for_each_light_backlog(replica, |group, backlog| {
        add_from(lags.entry(group.to_owned()).or_default(), backlog, gone.log)
    })?;
    for (group, lag) in lags {
        offer(&group, LIGHT_QUEUE_PREFIX, lag.oldest.map(|unit| unit.physical_offset));
    }
    Ok(known)
}

/// Returns the parts of the log below `end` that children cannot read from the archive, as it has no index there.
fn without_child_index(replica: &Replica, end: u64) -> Vec<Range<u64>> {
    let segment_bytes = replica.store().log().segment_bytes();
    let mut parts = Vec::new();
    let mut start = replica.store().expired_end();
    while let Some([index, _]) = replica.archive().child_indexes(start..end) {
        parts.push(start..index.id.start);
        start = index.id.start + segment_bytes;
    }
    parts.push(start..end);
    parts.retain(|part| !part.is_empty());
    parts
}

/// Returns the number of a backlog's messages in these parts of the log.
fn lag_in(backlog: &ChildBacklog<'_>, parts: &[Range<u64>]) -> Result<u64, StoreError> {
    let lag_before = |physical_offset| match physical_offset {
        0 => Ok(0),
        _ => backlog
            .child
            .offset_from(backlog.oldest_owed_offset(), physical_offset)
            .map(|end| backlog.lag_below(end) + backlog.deferred_below(end)),
    };
    parts.iter().map(|part| Ok(lag_before(part.end)?.saturating_sub(lag_before(part.start)?))).sum()
}

/// Counts the unconsumed messages that children lose when topics expire in these parts of the archive. It leaves
/// out what it cannot read, because a damaged index must not keep a topic from expiring.
pub(super) fn count_archived_in_children(
    replica: &Replica,
    expiring: &BTreeMap<String, Range<u64>>,
) -> Vec<UnconsumedLoss> {
    let mut losses = BTreeMap::<_, u64>::new();
    let mut add = |group: &str, topic: &str, messages: Result<u64, StoreError>| {
        if let Ok(messages @ 1..) = messages {
            *losses.entry((group.to_owned(), topic.to_owned())).or_default() += messages;
        }
    };
    let first = expiring.values().map(|part| part.start).min().unwrap_or(0);
    let end = expiring.values().map(|part| part.end).max().unwrap_or(0);
    if replica.archive().child_indexes(first..end).is_none() {
        return Vec::new();
    }
    for group in replica.state().groups.all().iter().filter_map(|group| group.lite()) {
        let Some(part) = expiring.get(group.parent) else { continue };
        for backlog in owed::child_backlogs(replica, group).flatten() {
            add(group.name, group.parent, optional(|| lag_in(&backlog, std::slice::from_ref(part))));
        }
    }
    let expires =
        |topic: &str, position: u64| expiring.get(topic).is_some_and(|part| part.contains(&position));
    let _ = owed::for_each_light_backlog(replica, |group, backlog| {
        let count = || backlog.child.count_archived(backlog.oldest_offset(), first..end, expires);
        add(group, LIGHT_QUEUE_PREFIX, optional(count));
        Ok(())
    });
    losses.into_iter().map(|((group, topic), messages)| UnconsumedLoss { group, topic, messages }).collect()
}

/// Counts the unconsumed messages by group and topic, below the physical offset that `below` gives a topic.
/// Those below `archived_end` stay readable, in children only if their segment has an index.
pub(super) fn count_unconsumed(
    replica: &Replica,
    archived_end: u64,
    below: impl Fn(&str) -> Option<u64>,
) -> Result<Vec<UnconsumedLoss>, StoreError> {
    let mut losses: BTreeMap<_, u64> = BTreeMap::new();
    for_each_backlog(replica, |group, topic, queue, backlog| {
        let Some(below) = below(topic).filter(|below| *below > archived_end) else { return Ok(()) };
        let kept = if archived_end > 0 { backlog.lost_below(queue.offset_from(archived_end)?) } else { 0 };
        let messages = backlog.lost_below(queue.offset_from(below)?).saturating_sub(kept);
        if messages > 0 {
            *losses.entry((group.to_owned(), topic.to_owned())).or_default() += messages;
        }
        Ok(())
    })?;
    let lost_parts = |below: u64| match archived_end {
        0 => Vec::from_iter(std::iter::once(0..below)),
        _ => without_child_index(replica, below),
    };
    let lost_parts_of = |topic: &str| below(topic).map(lost_parts).filter(|parts| !parts.is_empty());
    for group in replica.state().groups.all().iter().filter_map(|group| group.lite()) {
        let Some(parts) = lost_parts_of(group.parent) else { continue };
        let lost = losses.entry((group.name.to_owned(), group.parent.to_owned())).or_default();
        for backlog in owed::child_backlogs(replica, group) {
            *lost += lag_in(&backlog?, &parts)?;
        }
    }
    if let Some(parts) = lost_parts_of(NO_PARENT) {
        owed::for_each_light_backlog(replica, |group, backlog| {
            let lost = losses.entry((group.to_owned(), LIGHT_QUEUE_PREFIX.to_owned())).or_default();
            *lost += lag_in(backlog, &parts)?;
            Ok(())
        })?;
    }
    let losses = losses.into_iter().filter(|(_, messages)| *messages > 0);
    Ok(losses.map(|((group, topic), messages)| UnconsumedLoss { group, topic, messages }).collect())
}

/// Calls `visit` for each queue with claimed, unconsumed messages, until it fails.
fn for_each_backlog(
    replica: &Replica,
    mut visit: impl FnMut(&str, &str, &ConsumeQueue, &Backlog) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let mut outcome = Ok(());
    owed::for_each_claim(replica, |group, topic, backlogs| {
        if outcome.is_ok() {
            outcome = backlogs.iter().filter(|backlog| backlog.lag() > 0).try_for_each(|backlog| {
                backlog.queue.as_ref().map_or(Ok(()), |queue| visit(group, topic, queue, backlog))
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
        let unexpired = QueueReader::new(replica, topic, queue_id).unexpired();
        let Some((first, _)) = leases.messages_from(unexpired.start).next() else { continue };
        let of_topic = firsts.entry(topic.to_owned()).or_insert(u64::MAX);
        let position =
            if first < queue.min_offset() { Some(0) } else { queue.physical_offset_from(first)? };
        *of_topic = position.unwrap_or(u64::MAX).min(*of_topic);
    }
    Ok(firsts)
}

/// Returns the physical offset of the message at queue offset `offset`, or of the queue's first message if that one has expired.
/// Fails if the record at that physical offset is a different message, which means that the ConsumeQueue is corrupt.
pub(super) fn physical_offset_of(
    store: &Store,
    queue: &ConsumeQueue,
    topic: &str,
    queue_id: u32,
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
