//! The topics in which a group is owed messages, and the only formula for its lag.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_archive::optional;
use raftmq_message::RecordView;
use raftmq_message::record::store_timestamp_ms;
use raftmq_message::topic::retry_topic;
use raftmq_store::{ConsumeQueue, StoreError, Unit};

use super::children::is_bound;
use crate::queue::kind::QueueKind;
use crate::queue::reader::{QueueReader, record_at};
use crate::queue::retry_queues::{addressee, is_retry_queue_of, is_shared};
use crate::replica::Replica;
use crate::state::{OffsetSet, QueueLeases};

/// In a retry queue with several owners, this many messages are read to tell whose they are. Later ones count
/// for every owner, until the leader has moved them apart.
const SHARED_MESSAGES_READ_MAX: usize = 4096;

/// The unconsumed messages of one group in one queue.
pub struct Backlog {
    pub queue_id: u32,
    pub committed: Option<u64>,
    /// The committed offset, within the bounds of the queue.
    pub first: u64,
    /// The first offset that is neither consumed nor popped.
    pub next: u64,
    pub max_offset: u64,
    pub(crate) queue: Option<Arc<ConsumeQueue>>,
    leases: Option<Arc<QueueLeases>>,
    /// Leases count from this offset on. It is below `first` if their messages are carried.
    leased_from: u64,
    /// The oldest message in flight, if it has expired.
    first_carried: Option<Unit>,
    /// The sorted offsets from `next` on of other groups' retries.
    foreign: Vec<u64>,
    /// The topic, if the backlog begins in the archive.
    archived_topic: Option<String>,
    /// The deferred messages count from this offset on, and only below `next`.
    deferred: Option<(u64, Arc<OffsetSet>)>,
}

impl Backlog {
    /// May block on the disk.
    pub(crate) fn new(
        replica: &Replica,
        group: &str,
        topic: &str,
        queue_id: u32,
        committed: Option<u64>,
    ) -> Self {
        let queue = replica.store().queue(topic, queue_id);
        let reader = QueueReader::new(replica, topic, queue_id);
        let min_offset = queue.as_ref().map_or(0, |queue| reader.first_offset(queue.min_offset()));
        let max_offset = queue.as_ref().map_or(0, |queue| queue.max_offset());
        let first = committed.unwrap_or(0).max(min_offset).min(max_offset);
        let leases = replica.state().pops.get(group, topic, queue_id);
        let next = leases.as_ref().map_or(first, |leases| leases.next.clamp(first, max_offset));
        let is_foreign = |offset: &u64| {
            let Ok(Some(slice)) = optional(|| reader.unexpired_message(*offset)) else { return false };
            RecordView::parse(&slice).is_ok_and(|record| addressee(&record) != Some(group))
        };
        let mut foreign = Vec::new();
        if next < max_offset && is_retry_queue_of(group, topic) && is_shared(replica.state(), group, topic) {
            foreign.extend((next..max_offset).take(SHARED_MESSAGES_READ_MAX).filter(is_foreign));
        }
        let is_carried = leases.as_ref().is_some_and(|leases| !leases.is_orderly);
        let mut leased_from = committed.filter(|_| is_carried).unwrap_or(first);
        let mut place = None;
        for (offset, _) in leases.iter().flat_map(|leases| leases.messages_from(0)) {
            match (offset < min_offset && leased_from < min_offset).then(|| reader.place_at(offset)) {
                // This message has expired while its group was still orderly.
                Some(Ok(None)) => leased_from = leased_from.max(offset + 1),
                found => {
                    place = found.and_then(Result::ok).flatten();
                    break;
                }
            }
        }
        let first_carried = place.map(|place| Unit {
            physical_offset: place.physical_offset,
            size: place.size,
            tags_code: 0,
        });
        let deferred = replica.state().deferred.get(group, topic, queue_id);
        let oldest =
            deferred.as_ref().and_then(|offsets| offsets.within(min_offset..first).next()).unwrap_or(first);
        let is_archived = queue.as_ref().is_some_and(|queue| oldest < queue.min_offset());
        Self {
            queue_id,
            committed,
            first,
            next,
            max_offset,
            queue,
            leases,
            leased_from,
            first_carried,
            foreign,
            deferred: deferred.map(|offsets| (min_offset, offsets)),
            archived_topic: is_archived.then(|| topic.to_owned()),
        }
    }

    /// Returns the backlog by the replicated offset, without commits that are on their way into the log.
    pub(crate) fn replicated(replica: &Replica, group: &str, topic: &str, queue_id: u32) -> Self {
        Self::new(replica, group, topic, queue_id, replica.state().offsets.get(group, topic, queue_id))
    }

    /// Returns the number of messages that are ready, in flight or deferred.
    pub fn lag(&self) -> u64 {
        self.lag_below(self.max_offset) + self.deferred()
    }

    pub fn deferred(&self) -> u64 {
        self.deferred_below(self.next)
    }

    pub fn deferred_below(&self, end: u64) -> u64 {
        self.deferred.as_ref().map_or(0, |(first, offsets)| offsets.count_in(*first..end.min(self.next)))
    }

    pub fn first_deferred(&self) -> Option<u64> {
        self.deferred_offsets(0).next()
    }

    /// Returns the offsets from `from` on of the deferred messages. They all come before those that are ready.
    pub fn deferred_offsets(&self, from: u64) -> impl Iterator<Item = u64> {
        self.deferred.iter().flat_map(move |(first, offsets)| offsets.within(from.max(*first)..self.next))
    }

    pub(super) fn is_deferred(&self, offset: u64) -> bool {
        self.deferred.as_ref().is_some_and(|(_, offsets)| offsets.contains(offset))
    }

    /// Returns the number of messages below an offset that are ready or in flight.
    pub fn lag_below(&self, offset: u64) -> u64 {
        let foreign = self.foreign.partition_point(|foreign| *foreign < offset) as u64;
        self.in_flight_below(offset) + offset.min(self.max_offset).saturating_sub(self.next) - foreign
    }

    /// Returns the number of messages that the group loses if the queue expires below an offset.
    pub(crate) fn lost_below(&self, offset: u64) -> u64 {
        let is_carried = self.leases.as_ref().is_some_and(|leases| !leases.is_orderly);
        self.lag_below(offset) + self.deferred_below(offset)
            - if is_carried { self.in_flight_below(offset) } else { 0 }
    }

    /// Returns true if a message below an offset must not expire in the archive, as it is in flight.
    pub(crate) fn keeps_below(&self, offset: u64) -> bool {
        let leases = self.leases.as_ref().filter(|leases| !leases.is_orderly);
        leases
            .and_then(|leases| leases.messages_from(self.first).next())
            .is_some_and(|(leased, _)| leased < offset)
    }

    pub fn in_flight(&self) -> u64 {
        self.in_flight_below(self.max_offset)
    }

    pub fn in_flight_below(&self, end: u64) -> u64 {
        match &self.leases {
            Some(leases) if leases.first() >= Some(self.leased_from) && end >= self.next => {
                leases.count() as u64
            }
            _ => self.leased_offsets().take_while(|offset| *offset < end).count() as u64,
        }
    }

    fn leased_offsets(&self) -> impl Iterator<Item = u64> {
        self.leases.iter().flat_map(|leases| leases.messages_from(self.leased_from)).map(|(offset, _)| offset)
    }

    /// Returns the offsets from `from` on of the messages that the group can get now.
    pub fn ready_offsets(&self, from: u64) -> impl Iterator<Item = u64> {
        (from.max(self.next)..self.max_offset).filter(|offset| self.foreign.binary_search(offset).is_err())
    }

    pub(super) fn is_in_flight(&self, offset: u64) -> bool {
        self.leases.as_ref().is_some_and(|leases| leases.get(offset).is_some())
    }

    pub(crate) fn oldest_offset(&self) -> Option<u64> {
        let unconsumed =
            self.leased_offsets().skip_while(|offset| *offset < self.first).chain(self.ready_offsets(0));
        unconsumed.take(1).chain(self.first_deferred()).min()
    }

    /// Returns the unit of the oldest unconsumed message, unless that is archived.
    fn first_unit(&self) -> Option<Unit> {
        self.first_carried.or_else(|| self.queue.as_ref()?.get(self.oldest_offset()?))
    }

    /// Returns the age of the oldest message in some backlogs; `None` if there is none or it cannot be read.
    /// While the archive cannot tell it, this is the least age that the message can have.
    pub fn oldest_age_ms(replica: &Replica, backlogs: &[Self]) -> Option<u64> {
        // Store times never decrease along the log (invariant 6), so only its first message has to be read.
        let first = backlogs.iter().filter_map(Self::first_unit).map(|unit| unit.physical_offset).min();
        let record = first.and_then(|at| optional(|| record_at(replica, at)));
        let archived = backlogs.iter().filter_map(|backlog| {
            let queue = QueueReader::new(replica, backlog.archived_topic.as_deref()?, backlog.queue_id);
            let oldest = backlog.oldest_offset()?;
            // An operator may have given up the segment with that offset.
            queue.reported_ms(optional(|| queue.units_from(oldest, 1)).map_or(oldest, |(next, _)| next))
        });
        let stored_ms = archived.chain(record.and_then(|record| store_timestamp_ms(&record))).min()?;
        Some(replica.group().clock().now_ms().saturating_sub(stored_ms).max(0).unsigned_abs())
    }
}

/// Returns the topic from which a group pulls its retries, if that has ever had one.
fn used_retry_topic(replica: &Replica, group: &str) -> Option<String> {
    let name = retry_topic(group);
    let mut queues = 0..replica.state().topics.get(&name)?.queues();
    queues.any(|queue_id| replica.store().queue(&name, queue_id).is_some()).then_some(name)
}

/// Returns the topics in which a group has offsets, retries or deferred messages.
pub(crate) fn topics_of(replica: &Replica, group: &str) -> BTreeSet<String> {
    let commits = replica.state().offsets.of_group(group);
    let deferred = replica.state().deferred.of_group(group).into_iter().map(|(queue, _)| queue.topic);
    commits
        .into_iter()
        .map(|commit| commit.topic)
        .chain(deferred)
        .chain(used_retry_topic(replica, group))
        .collect()
}

/// Returns true if each message of a topic before a physical offset has expired, or has been consumed by `group`. May block on
/// the disk.
pub(crate) fn is_reached(
    replica: &Replica,
    group: Option<&str>,
    topic: &str,
    physical_offset: u64,
) -> Result<bool, StoreError> {
    let queues = replica.state().topics.get(topic).map(|topic| topic.read_queues);
    for queue_id in 0..queues.unwrap_or_else(|| replica.is_light_queue(topic).into()) {
        let queue = QueueReader::new(replica, topic, queue_id);
        let committed = group.and_then(|group| replica.state().offsets.get(group, topic, queue_id));
        if committed.unwrap_or(0).max(queue.unexpired().start) < queue.offset_from(physical_offset)? {
            return Ok(false);
        }
    }
    Ok(replica.store().dispatched_physical_offset() >= physical_offset)
}

/// Calls `visit` with each group, each of its [topics](topics_of), and its backlogs there. These include the
/// queues with an offset that a shrunk topic has lost, but no children. May block on the disk.
pub(crate) fn for_each_topic(replica: &Replica, mut visit: impl FnMut(&str, &str, Vec<Backlog>)) {
    let state = replica.state();
    let mut visit_offsets = |group: &str, topic: &str, offsets: &BTreeMap<u32, u64>| {
        if QueueKind::of(state, topic, 0) == QueueKind::LightQueue || is_bound(replica, group, topic) {
            return;
        }
        let readable = state.topics.get(topic).map_or(0, |topic| topic.read_queues);
        let ids = (0..readable).chain(offsets.range(readable..).map(|(id, _)| *id));
        let backlog = |id| Backlog::new(replica, group, topic, id, offsets.get(&id).copied());
        visit(group, topic, ids.map(backlog).collect());
    };
    state.offsets.for_each_topic(&mut visit_offsets);
    for group in state.groups.all() {
        let retries = used_retry_topic(replica, &group.name);
        if let Some(retries) = retries.filter(|name| !state.offsets.has_begun(&group.name, name)) {
            visit_offsets(&group.name, &retries, &BTreeMap::new());
        }
    }
}
