//! Decides where a reader starts in a queue in which it has no offset. Consumers and the commands of operators share this rule.

use std::time::Duration;

use raftmq_archive::optional;
use raftmq_store::Boundary;

use super::queues::QueueLookup;
use crate::error::Error;
use crate::limits::RETURN_MS;
use crate::replica::Replica;
use crate::state::{AwaitedReader, BroadcasterKey, OffsetCommit, ReaderKey};

#[derive(Clone, Copy, Debug)]
pub enum Start {
    /// Every consumer starts here.
    Fixed(u64),
    /// The consumer group is owed the messages from here on, and a consumer may also want earlier ones.
    AtLatest(u64),
}

impl Start {
    pub fn offset(self) -> u64 {
        let (Self::Fixed(offset) | Self::AtLatest(offset)) = self;
        offset
    }
}

/// A consumer group that begins a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Newcomer<'a> {
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    /// The time since which it is known to want the topic.
    pub(crate) subscribed_ms: Option<i64>,
}

/// Returns the physical offset from which a consumer group is owed a topic because it is awaited, or because it may have lost its
/// offsets: with a deleted topic of this name, or in a restore from before its beginning.
pub(crate) fn owed_since(
    replica: &Replica,
    Newcomer { group, topic, subscribed_ms }: Newcomer<'_>,
) -> Option<u64> {
    let state = replica.state();
    let deletions = &state.removals.recent;
    if deletions.owes_start(group, topic) {
        return Some(0);
    }
    let awaited = state.awaited_readers.find(ReaderKey { group, topic, broadcaster: None });
    // Of any other group, only the client knows whether it wants the very end, as after a `seekToEnd`.
    let reported_ms = || awaited.as_ref().map(|_| replica.group().clock().now_ms());
    let first_seen_ms =
        awaited.as_ref().and_then(|known| known.arrived_ms).or(subscribed_ms).or_else(reported_ms);
    let is_recent = |restored_ms: i64| first_seen_ms.is_some_and(|seen_ms| seen_ms - restored_ms < RETURN_MS);
    let restored_end = deletions.restores().pop().filter(|_| replica.restored_ms().is_some_and(is_recent));
    awaited.map(|known| known.since).into_iter().chain(restored_end).min()
}

impl QueueLookup {
    /// Returns `None` if the consumer is free to choose. May block on the disk.
    ///
    /// # Errors
    /// The queue could not be read.
    pub(crate) fn start_of(&self, newcomer: Newcomer<'_>, queue_id: u32) -> Result<Option<Start>, Error> {
        let Newcomer { group, topic, subscribed_ms } = newcomer;
        let id = queue_id.cast_signed();
        let recent = || self.is_young(topic, queue_id).then_some(0);
        if let Some(offset) = self.lane_start(group, topic, queue_id).or_else(recent) {
            return Ok(Some(Start::Fixed(offset)));
        }
        let subscribed = subscribed_ms.map(|ms| self.offset_at_time(topic, queue_id, ms, Boundary::Lower));
        let awaited =
            self.replica.state().awaited_readers.find(ReaderKey { group, topic, broadcaster: None });
        // A heartbeat does not say whether the group had begun earlier, as the report of another broker group does.
        let unseen = match awaited.as_deref().is_none_or(AwaitedReader::is_subscriber) {
            true => {
                self.first_unseen_offset(group, topic, id).or_else(|| self.unreported_offset(topic, queue_id))
            }
            false => None,
        };
        let claimed =
            owed_since(&self.replica, newcomer).map(|since| self.offset_since(topic, queue_id, since));
        let first = self.offset_bounds(topic, queue_id).0;
        let owed = [subscribed.transpose()?, claimed, unseen].into_iter().flatten().min();
        Ok(owed.map(|owed| if owed <= first { Start::Fixed(first) } else { Start::AtLatest(owed) }))
    }

    /// Returns the time of a subscription that has this age. Both clocks are rounded, and an early start is the safe one.
    pub(crate) fn time_of_subscription(&self, age: Duration) -> i64 {
        self.replica.group().clock().now_ms() - age.as_millis() as i64 - 1
    }

    /// Returns true if every new consumer group starts at a queue's first message. May block on the disk.
    pub(crate) fn is_young(&self, topic: &str, queue_id: u32) -> bool {
        initial_offset(self.new_group_queue(topic, queue_id.cast_signed()), self.memory_bytes).is_some()
    }

    pub(crate) fn are_young(&self, topic: &str, mut queue_ids: impl Iterator<Item = u32>) -> bool {
        queue_ids.all(|queue_id| self.is_young(topic, queue_id))
    }

    /// Like [`Self::start_of`], for a consumer that pops from the end. As in RocketMQ, it gets the last message too.
    pub(crate) fn start_of_pop(&self, newcomer: Newcomer<'_>, queue_id: u32) -> Result<u64, Error> {
        let (first, end) = self.offset_bounds(newcomer.topic, queue_id);
        let last = end.saturating_sub(1).max(first);
        Ok(match self.start_of(newcomer, queue_id)? {
            Some(Start::Fixed(offset)) => offset,
            Some(Start::AtLatest(offset)) => offset.min(last),
            None => last,
        })
    }

    /// Returns the start of any reader that may have begun a topic on a broker group whose readers are not known. May block on
    /// the disk.
    pub fn unreported_offset(&self, topic: &str, queue_id: u32) -> Option<u64> {
        Some(self.offset_since(topic, queue_id, self.replica.state().awaited_readers.unknown_since()?))
    }

    /// A queue that cannot be searched is owed whole.
    fn offset_since(&self, topic: &str, queue_id: u32, physical_offset: u64) -> u64 {
        let queue = self.reader(topic, queue_id);
        queue.offset_from(physical_offset).unwrap_or_else(|_| queue.unexpired().start)
    }

    /// Returns the facts about a queue that determine where a consumer group without a committed offset starts. The queue
    /// may be empty.
    fn new_group_queue(&self, topic: &str, queue_id: i32) -> Option<NewGroupQueue> {
        let queue_id = self.existing_queue_id(topic, queue_id)?;
        let end = self.store().dispatched_physical_offset();
        let queue = self.reader(topic, queue_id);
        let offsets = queue.unexpired();
        let first = match (self.store().queue(topic, queue_id), queue.archived()) {
            // A new group begins where it would without an archive.
            (_, Some((archived, _))) => archived.first_segment(),
            (Some(local), None) => local.get(0).map(|unit| unit.physical_offset),
            (None, None) => queue.child().and_then(|child| {
                let in_log = child.local().units(0..1, false).ok()?.pop();
                in_log.map(|unit| unit.physical_offset).or_else(|| child.first_archived_segment())
            }),
        };
        Some(NewGroupQueue {
            min_offset: offsets.start,
            max_offset: offsets.end,
            bytes_behind: first.map_or(u64::MAX, |first| end.saturating_sub(first)),
        })
    }

    /// Returns the offset at which a lane starts in a queue, whatever its consumers ask for. It is `None` for any other
    /// consumer group, and for the queues that lanes do not share. May block on the disk.
    pub fn lane_start(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let state = self.replica.state();
        let is_lane = state.groups.is_lane(group);
        let queue = self.reader(topic, queue_id);
        if !is_lane || !state.topics.has(topic) || queue.kind().is_retries() {
            return None;
        }
        let start = state.lanes.lane_set_of(group).and_then(|lane_set| lane_set.start_of(group));
        // The isolation of a lane that was refused at first is older than the lane.
        let isolated_from =
            state.isolation_of(group).map_or(u64::MAX, |present| present.start.physical_offset);
        let start = start.map(|start| start.min(isolated_from));
        let stored = queue.unexpired();
        Some(start.map_or(stored.end, |start| queue.offset_from(start).unwrap_or(stored.start)))
    }

    /// Returns the offset of the first message that an awaited reader is owed in a queue. May block on the disk.
    pub fn awaited_offset(&self, reader: ReaderKey<'_>, queue_id: u32) -> Option<u64> {
        Some(self.offset_since(reader.topic, queue_id, self.replica.state().awaited_readers.since(reader)?))
    }

    /// Returns the first message that a broadcasting pull consumer may not have committed, if the queue takes no more sends. May
    /// block on the disk.
    pub fn start_in_closed_queue(&self, key: BroadcasterKey<'_>, queue_id: u32) -> Option<u64> {
        let state = self.replica.state();
        let topic = state.topics.get(key.topic?).filter(|topic| queue_id >= topic.sent_queues())?;
        match state.broadcast_places.get(&key.name()).filter(|place| place.offsets.contains_key(&queue_id)) {
            Some(place) => place.uncommitted_from.get(&queue_id).copied(),
            None => {
                Some(self.offset_since(&topic.name, queue_id, state.broadcasters.get(&key.name())?.since))
            }
        }
    }

    /// Like [`Self::start_of`], for a consumer group whose members need not be running. A queue that cannot be read is owed whole.
    fn start_of_absent(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let start = optional(|| self.start_of(Newcomer { group, topic, subscribed_ms: None }, queue_id));
        start.map_or(Some(0), |start| start.map(Start::offset))
    }

    /// Returns the start of a consumer group that is awaited as a subscriber. Any other group without an offset may want
    /// the whole queue. May block on the disk.
    pub(crate) fn start_of_subscriber(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let is_subscriber = self.replica.state().awaited_readers.has_subscriber(group, topic);
        is_subscriber.then(|| self.start_of_absent(group, topic, queue_id))?
    }

    /// Returns true if a consumer group is owed messages of a topic whether it has offsets or not.
    pub fn owes_start(&self, group: &str, topic: &str) -> bool {
        owed_since(&self.replica, Newcomer { group, topic, subscribed_ms: None }).is_some()
    }

    /// Returns the physical offset of the first message that a new subscriber is owed in some queues, or else the end of the log.
    /// May block on the disk.
    pub(crate) fn position_of(&self, newcomer: Newcomer<'_>, queue_ids: &[u32]) -> Result<u64, Error> {
        if self.are_young(newcomer.topic, queue_ids.iter().copied()) {
            return Ok(0);
        }
        let latest =
            owed_since(&self.replica, newcomer).unwrap_or_else(|| self.store().dispatched_physical_offset());
        let Newcomer { topic, subscribed_ms: Some(subscribed_ms), .. } = newcomer else { return Ok(latest) };
        queue_ids.iter().try_fold(latest, |earliest, &queue_id| {
            let offset = self.offset_at_time(topic, queue_id, subscribed_ms, Boundary::Lower)?;
            let first = self.reader(topic, queue_id).unit_at(offset)?;
            Ok(first.map_or(earliest, |unit| earliest.min(unit.physical_offset)))
        })
    }

    /// Returns a consumer group's start in each queue of a topic in which it has no offset. May block on the disk.
    pub fn unstored_starts(&self, group: &str, topic: &str) -> Vec<OffsetCommit> {
        let state = self.replica.state();
        let queues = 0..state.topics.get(topic).map_or(0, |topic| topic.read_queues);
        let start = |queue_id: u32| {
            let offset = self.start_of_absent(group, topic, queue_id)?;
            Some(OffsetCommit { group: group.to_owned(), topic: topic.to_owned(), queue_id, offset })
        };
        queues.filter(|id| state.offsets.get(group, topic, *id).is_none()).filter_map(start).collect()
    }

    /// Returns the offset at which a consumer group should start in a queue for which it has no committed offset. Returns `None`
    /// unless the group has committed an offset for another queue of the topic.
    ///
    /// This case arises if the group was offline when the queue was added or got its first messages. The group's offsets in the
    /// other queues show how far into the commit log it had read: to its last consumed message or its first unconsumed one,
    /// whichever comes first. It starts with this queue's first message after that point.
    fn first_unseen_offset(&self, group: &str, topic: &str, queue_id: i32) -> Option<u64> {
        let queue_id = self.existing_queue_id(topic, queue_id)?;
        let commits =
            self.replica.state().offsets.in_topic(group, topic).filter(|commits| !commits.is_empty())?;
        let mut consumed = 0;
        let mut unconsumed = u64::MAX;
        for (queue_id, offset) in commits {
            let queue = self.reader(topic, queue_id);
            let last = offset.checked_sub(1).and_then(|last| queue.unit_at(last).ok()?);
            consumed = consumed.max(last.map_or(0, |unit| unit.physical_offset + 1));
            // If a queue cannot be read, none of its messages count as seen, so that no message is skipped.
            let next = queue.units_from(offset, 1).map(|(_, mut units)| units.pop());
            unconsumed =
                unconsumed.min(next.map_or(0, |unit| unit.map_or(u64::MAX, |next| next.physical_offset)));
        }
        Some(self.offset_since(topic, queue_id, consumed.min(unconsumed)))
    }
}

/// The facts about a queue that `initial_offset` needs to decide where a consumer group without a committed offset starts.
#[derive(Clone, Copy, Debug)]
struct NewGroupQueue {
    min_offset: u64,
    max_offset: u64,
    /// The size of the log from the queue's first message to the end, in bytes.
    bytes_behind: u64,
}

/// Returns the offset at which a group without a committed offset starts, by the rule of RocketMQ 4.9. `memory_bytes` is the size
/// of the machine's RAM.
///
/// The result is 0 if the queue's message at offset 0 still exists and is probably in the page cache. It is also 0 if the queue
/// has never had a message, because a client that starts at the end would skip the messages that arrive before it asks for the
/// end offset. Otherwise the result is `None`, and the client's `consumeFromWhere` setting decides.
fn initial_offset(queue: Option<NewGroupQueue>, memory_bytes: u64) -> Option<u64> {
    /// RocketMQ assumes that the tail of the log is cached in this percentage of the RAM.
    const LOG_PERCENT: u64 = 40;
    let queue = queue?;
    let is_recent = queue.bytes_behind <= memory_bytes / 100 * LOG_PERCENT;
    (queue.max_offset == 0 || queue.min_offset == 0 && is_recent).then_some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_group_starts_at_first_message_of_recent_queue_only() {
        let queue =
            |min_offset, max_offset, bytes_behind| NewGroupQueue { min_offset, max_offset, bytes_behind };
        assert_eq!(initial_offset(Some(queue(0, 5, 400)), 1000), Some(0));
        assert_eq!(initial_offset(Some(queue(0, 5, 401)), 1000), None);
        assert_eq!(
            initial_offset(Some(queue(0, 0, u64::MAX)), 1000),
            Some(0),
            "the group starts with the first message"
        );
        assert_eq!(initial_offset(Some(queue(1, 5, 0)), 1000), None);
        assert_eq!(initial_offset(None, 1000), None);
    }
}
