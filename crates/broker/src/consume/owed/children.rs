//! The messages that a group is owed in lite topics: in those that it has begun or subscribes to, or in all
//! if it has a wildcard. Every function may block on the disk.

use std::sync::Arc;

use raftmq_archive::optional;
use raftmq_store::{ChildQueue, ChildUnit, StoreError};

use crate::queue::child_reader::ChildReader;
use crate::replica::Replica;
use crate::state::{LiteGroup, OffsetSet};

/// A group's unconsumed messages in one lite topic.
pub struct ChildBacklog<'a> {
    pub child: ChildReader<'a>,
    pub committed: Option<u64>,
    /// The first offset that is neither consumed, popped nor expired.
    pub next: u64,
    /// The offsets of the messages in flight, in order.
    pub in_flight: Vec<u64>,
    /// Only a light queue has deferred messages. Those from `deferred_from` up to `next` count.
    deferred: Option<Arc<OffsetSet>>,
    deferred_from: u64,
}

impl<'a> ChildBacklog<'a> {
    pub fn new(
        replica: &'a Replica,
        group: LiteGroup<'_>,
        child: ChildQueue<'a>,
    ) -> Result<Self, StoreError> {
        Self::of_queue(replica, group.name, group.parent, child.queue_id, child)?.without_passed(group.name)
    }

    /// Leaves out the first messages if the consumer group would pass over them.
    pub(super) fn without_passed(self, group: &str) -> Result<Self, StoreError> {
        Ok(Self { next: self.child.first_deliverable(self.next, Some(group))?, ..self })
    }

    pub(super) fn of_queue(
        replica: &'a Replica,
        group: &str,
        topic: &str,
        queue_id: u32,
        child: ChildQueue<'a>,
    ) -> Result<Self, StoreError> {
        let state = replica.state();
        let child = ChildReader::new(replica, child);
        let committed = state.offsets.get(group, topic, queue_id);
        let first = child.unexpired_from(committed.unwrap_or(0), true)?;
        let leases = state.pops.get(group, topic, queue_id);
        let next = leases.as_ref().map_or(first, |leases| leases.next.max(first));
        let in_flight =
            leases.iter().flat_map(|leases| leases.messages_from(first)).map(|(offset, _)| offset).collect();
        let deferred = state.deferred.get(group, topic, queue_id);
        let deferred_from = if deferred.is_some() { child.unexpired_from(0, true)? } else { first };
        Ok(Self { child, committed, next, in_flight, deferred, deferred_from })
    }

    /// Returns the part from an offset on.
    pub(crate) fn part_from(&self, first: u64) -> Self {
        Self {
            child: self.child.clone(),
            committed: self.committed,
            next: self.next.max(first),
            in_flight: self.in_flight.iter().copied().filter(|offset| *offset >= first).collect(),
            deferred: self.deferred.clone(),
            deferred_from: self.deferred_from.max(first),
        }
    }

    pub fn deferred(&self) -> u64 {
        self.deferred_below(self.next)
    }

    pub(crate) fn deferred_below(&self, end: u64) -> u64 {
        self.deferred.as_ref().map_or(0, |offsets| offsets.count_in(self.deferred_from..end.min(self.next)))
    }

    pub(super) fn is_deferred(&self, offset: u64) -> bool {
        self.deferred.as_ref().is_some_and(|offsets| offsets.contains(offset))
    }

    pub fn first_deferred(&self) -> Option<u64> {
        self.deferred.as_ref()?.within(self.deferred_from..self.next).next()
    }

    /// Like [`Self::oldest_offset`], but deferred messages count too.
    pub(crate) fn oldest_owed_offset(&self) -> u64 {
        self.oldest_offset().min(self.first_deferred().unwrap_or(u64::MAX))
    }

    pub fn lag(&self) -> u64 {
        self.lag_below(self.child.offsets().end) + self.deferred()
    }

    pub fn lag_below(&self, offset: u64) -> u64 {
        self.in_flight.partition_point(|in_flight| *in_flight < offset) as u64
            + offset.saturating_sub(self.next)
    }

    /// Returns the offset of the oldest message that is ready or in flight, or the end.
    pub fn oldest_offset(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }
}

/// A group's unconsumed messages in all its lite topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiteLag {
    /// The number of messages that are ready, in flight or deferred.
    pub messages: u64,
    pub in_flight: u64,
    pub deferred: u64,
    /// The sum of the ends of these children.
    pub stored: u64,
    /// While the archive cannot tell the oldest message, this has the physical offset 0 and the latest time that
    /// the message can have.
    pub oldest: Option<ChildUnit>,
}

impl LiteLag {
    /// Its cost grows with the group's lite topics.
    pub fn of(replica: &Replica, group: LiteGroup<'_>) -> Result<Self, StoreError> {
        let mut lag = Self::default();
        for backlog in child_backlogs(replica, group) {
            lag.add(&backlog?)?;
        }
        Ok(lag)
    }

    pub fn add(&mut self, backlog: &ChildBacklog<'_>) -> Result<(), StoreError> {
        self.messages += backlog.lag();
        self.in_flight += backlog.in_flight.len() as u64;
        self.stored += backlog.child.offsets().end;
        self.deferred += backlog.deferred();
        let offset = backlog.oldest_owed_offset();
        let known = self.oldest.map_or(u64::MAX, |unit| unit.physical_offset);
        let child = &backlog.child;
        let find_older =
            || if child.offset_from(offset, known)? > offset { child.unit_at(offset) } else { Ok(None) };
        let older = match optional(find_older) {
            Err(StoreError::Archive(_)) => child.latest_archived_ms().map(|latest_ms| ChildUnit {
                offset,
                physical_offset: 0,
                size: 0,
                store_timestamp_ms: self
                    .oldest
                    .map_or(latest_ms, |known| known.store_timestamp_ms.min(latest_ms)),
            }),
            other => other?,
        };
        self.oldest = older.or(self.oldest);
        Ok(())
    }

    /// Returns the age of the oldest unconsumed message, and 0 if there is none.
    pub fn age_ms(&self, now_ms: i64) -> u64 {
        self.oldest.map_or(0, |unit| now_ms.saturating_sub(unit.store_timestamp_ms).max(0).unsigned_abs())
    }
}

/// Returns true if a group consumes a topic through its lite topics, and so not through its queues.
pub fn is_bound(replica: &Replica, group: &str, topic: &str) -> bool {
    replica
        .state()
        .groups
        .get(group)
        .is_some_and(|group| group.lite().is_some_and(|lite| lite.parent == topic))
}

pub fn is_owed(replica: &Replica, group: LiteGroup<'_>, child: &ChildQueue<'_>) -> bool {
    let state = replica.state();
    group.is_wildcard
        || state.offsets.get(group.name, group.parent, child.queue_id).is_some()
        || state
            .lite_subscriptions
            .subscribers_of(group.parent, &child.name)
            .iter()
            .any(|subscriber| subscriber.group == group.name)
}

/// Returns a group's backlog in each lite topic that it [is owed](is_owed), in the order of their ids.
pub fn child_backlogs<'a>(
    replica: &'a Replica,
    group: LiteGroup<'a>,
) -> impl Iterator<Item = Result<ChildBacklog<'a>, StoreError>> {
    let children = replica.store().children();
    let state = replica.state();
    let mut ids = Vec::new();
    if !group.is_wildcard {
        ids = state.offsets.children.ids_of(group.name, group.parent);
        for (_, names) in state.lite_subscriptions.of_group(group.name, group.parent) {
            ids.extend(names.iter().filter_map(|name| Some(children.find(group.parent, name)?.queue_id)));
        }
        ids.sort_unstable();
        ids.dedup();
    }
    let all = children.of_parent(group.parent, 0).take_while(move |_| group.is_wildcard);
    let some = ids.into_iter().filter_map(move |queue_id| children.get(group.parent, queue_id));
    all.chain(some).map(move |child| ChildBacklog::new(replica, group, child))
}
