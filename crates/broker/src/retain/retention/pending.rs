//! Lists the *pending* messages: those that wait for their time, a decision or an acknowledgement, and must
//! therefore outlive their segments. Every function may block on the disk.

use std::collections::BTreeMap;
use std::ops::Range;

use raftmq_message::topic::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC, WAITING_TOPICS,
};
use raftmq_store::StoreError;

use super::needed_messages::physical_offset_of;
use crate::produce::transactions::OpenTransactions;
use crate::produce::waiting_timers::{is_waiting, recall_of};
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::parcel::{PARCEL_MESSAGES_MAX, Place};
use crate::state::{Parcel, QueueName, Recall};

/// Tells which messages of a queue are pending.
enum Rule {
    Timers,
    /// All from this offset on.
    From(u64),
    /// These offsets, each with [`Place::time_ms`] and [`Place::checks`].
    Listed(BTreeMap<u64, (i64, u32)>),
}

/// The pending messages of one queue that would be lost if the log expired below some physical offset.
pub(super) struct PendingQueue {
    pub(super) name: QueueName,
    /// Describes the messages, for operators.
    pub(super) by: String,
    /// The rule knows the log below this physical offset.
    as_of: u64,
    /// The recalled timer messages that were passed.
    pub(super) recalled: Vec<Recall>,
    rule: Rule,
    /// The parcels and the messages outside parcels that are left to read.
    parcels: Vec<Parcel>,
    offsets: Range<u64>,
}

/// Pending messages in the order of their queue.
pub(super) struct PendingRun {
    pub(super) places: Vec<Place>,
    /// The parcel that holds them now, if they were carried before.
    pub(super) parcel: Option<Parcel>,
}

/// Returns the queues of delayed messages and half messages, for an expiry below `end`.
pub(super) fn waiting(
    replica: &Replica,
    transactions: &OpenTransactions,
    end: u64,
) -> Result<Vec<PendingQueue>, StoreError> {
    let state = replica.state();
    let new = |topic: &str, queue_id: u32, rule: Rule, by: &str| {
        PendingQueue::new(replica, (topic.to_owned(), queue_id), rule, by.to_owned(), end)
    };
    let mut queues = vec![new(TIMER_TOPIC, 0, Rule::Timers, "delayed messages")?];
    for level in 1..=state.topics.get(SCHEDULE_TOPIC).map_or(0, |topic| topic.queues()) {
        let rule = Rule::From(state.delay.next_offset_of_level(level));
        queues.push(new(SCHEDULE_TOPIC, level - 1, rule, &format!("messages of delay level {level}"))?);
    }
    let (as_of, checks) = transactions.checks_below(end);
    let halves = new(TRANS_HALF_TOPIC, 0, Rule::Listed(checks), "transactions that are not decided")?;
    queues.push(PendingQueue { as_of, ..halves });
    Ok(queues)
}

/// Returns the queues with messages in flight, for an expiry below `end`. An orderly queue keeps its leases
/// for as long as no consumer comes, so its messages count only as unconsumed.
pub(super) fn in_flight(replica: &Replica, end: u64) -> Result<Vec<PendingQueue>, StoreError> {
    let pops = &replica.state().pops;
    let mut queues: BTreeMap<QueueName, (String, BTreeMap<_, _>)> = BTreeMap::new();
    for (group, topic, queue_id, leases) in pops.queues().all() {
        let is_left = leases.is_orderly || pops.is_void(group, topic, queue_id);
        let stored = replica.store().queue(topic, queue_id).filter(|_| !WAITING_TOPICS.contains(&topic));
        let Some(stored) = stored.filter(|_| !is_left) else { continue };
        let kept = stored.offset_from(end)?;
        if leases.first().is_some_and(|first| first < kept) {
            let by = format!(
                "messages of {topic} that the consumer group {group} has popped and not acknowledged"
            );
            let (_, offsets) = queues.entry((topic.to_owned(), queue_id)).or_insert((by, BTreeMap::new()));
            let expiring = leases.messages_from(0).take_while(|(offset, _)| *offset < kept);
            offsets.extend(expiring.map(|(offset, _)| (offset, (0, 0))));
        }
    }
    let queues = queues.into_iter();
    queues
        .map(|(name, (by, offsets))| PendingQueue::new(replica, name, Rule::Listed(offsets), by, end))
        .collect()
}

impl PendingQueue {
    fn new(replica: &Replica, name: QueueName, rule: Rule, by: String, end: u64) -> Result<Self, StoreError> {
        let store = replica.store();
        let mut offsets = 0..0;
        if let Some(queue) = store.queue(&name.0, name.1) {
            offsets = queue.min_offset()..queue.offset_from(end)?;
            physical_offset_of(store, &queue, &name.0, name.1, offsets.end)?;
        }
        let parcels = replica.state().carried.of_queue(&name.0, name.1);
        if let Some(last) = parcels.last().filter(|_| WAITING_TOPICS.contains(&&*name.0)) {
            offsets.start = offsets.start.max(last.offsets.end);
        }
        let parcels = parcels.iter().rev().filter(|parcel| parcel.as_of < end).cloned().collect();
        let as_of = store.dispatched_physical_offset();
        Ok(Self { name, by, as_of, recalled: Vec::new(), rule, parcels, offsets })
    }

    pub(super) fn reader<'a>(&'a self, replica: &'a Replica) -> QueueReader<'a> {
        QueueReader::new(replica, &self.name.0, self.name.1)
    }

    /// Returns the latest physical offset with which a new parcel may expire. With an earlier one, the
    /// parcels of several segments would expire together, and need the space for all their copies at once.
    pub(super) fn parcel_expiry(&self, replica: &Replica) -> Result<u64, StoreError> {
        let store = replica.store();
        let dispatched = store.dispatched_physical_offset();
        // A replay needs the op messages that the rule does not know.
        let Some(ops) = store.queue(TRANS_OP_HALF_TOPIC, 0).filter(|_| self.name.0 == TRANS_HALF_TOPIC)
        else {
            return Ok(dispatched);
        };
        let unknown = physical_offset_of(store, &ops, TRANS_OP_HALF_TOPIC, 0, ops.offset_from(self.as_of)?)?;
        Ok(unknown.unwrap_or(dispatched).min(dispatched).max(self.as_of))
    }

    fn confirm(&mut self, replica: &Replica, place: Place) -> Option<Place> {
        let state = replica.state();
        match &self.rule {
            Rule::Timers if is_waiting(state, &place) => Some(place),
            Rule::Timers => {
                self.recalled.extend(Some(recall_of(&place)).filter(|recall| state.recalls.has(*recall)));
                None
            }
            Rule::From(first) => (place.offset >= *first).then_some(place),
            Rule::Listed(listed) => {
                listed.get(&place.offset).map(|&(time_ms, checks)| Place { time_ms, checks, ..place })
            }
        }
    }

    /// Returns the next messages that fit one parcel of about `bytes_max`; `None` at the end.
    pub(super) fn next_run(
        &mut self,
        replica: &Replica,
        bytes_max: usize,
    ) -> Result<Option<PendingRun>, StoreError> {
        while let Some(parcel) = self.parcels.pop() {
            let messages = self.reader(replica).open(&parcel)?.into_iter();
            let places: Vec<_> = messages.filter_map(|(place, _)| self.confirm(replica, place)).collect();
            if !places.is_empty() {
                return Ok(Some(PendingRun { places, parcel: Some(parcel) }));
            }
        }
        let mut places = Vec::new();
        let mut bytes = 0;
        'run: while let Some(candidates) = self.next_candidates(replica)? {
            for candidate in candidates {
                if let Some(place) = self.confirm(replica, candidate) {
                    bytes += place.size as usize;
                    if places.len() == PARCEL_MESSAGES_MAX || bytes > bytes_max && !places.is_empty() {
                        self.offsets.start = place.offset;
                        break 'run;
                    }
                    places.push(place);
                }
            }
        }
        Ok((!places.is_empty()).then_some(PendingRun { places, parcel: None }))
    }

    /// Reads on, and returns the messages that may be pending and are in no parcel; `None` at the end.
    fn next_candidates(&mut self, replica: &Replica) -> Result<Option<Vec<Place>>, StoreError> {
        let Range { start, end } = self.offsets;
        let (first, count) = match &self.rule {
            Rule::Timers => (start, PARCEL_MESSAGES_MAX),
            Rule::From(first) => (start.max(*first), PARCEL_MESSAGES_MAX),
            Rule::Listed(listed) => (listed.range(start..).next().map_or(end, |(offset, _)| *offset), 1),
        };
        if first >= end {
            return Ok(None);
        }
        self.offsets.start = end.min(first + count as u64);
        let queue = self.reader(replica);
        // Another group may have popped the messages between those that an earlier pass has carried.
        if count == 1 && queue.carried_message(first)?.is_some() {
            return Ok(Some(Vec::new()));
        }
        queue.places(first..self.offsets.start).collect::<Result<_, _>>().map(Some)
    }
}
