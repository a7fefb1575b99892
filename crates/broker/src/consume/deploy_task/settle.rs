//! Settles undecided messages. Once the base group has passed such a message, it is deferred if the filters of its consumers
//! match it. Otherwise it is forgotten, unless it is in a [bypass](crate::state::Bypasses).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_raft::{Change, Purpose};

use super::parts::DeployTaskParts;
use super::release::Takers;
use crate::clients::Connection;
use crate::consume::deploy::OtherFilter;
use crate::consume::owed::Retries;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::filter::Filter;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{DEFERRED_PER_COMMAND_MAX, Deferred, DeferredCommand, OffsetSet, PopQueue};

/// This many full commands fit one change.
const COMMANDS_PER_ENTRY_MAX: usize = 16;

/// The first part of a bypass, in which these filters want none of the `count` undecided messages.
#[derive(Default)]
struct Unwanted {
    filters: Vec<Filter>,
    offsets: Range<u64>,
    count: u64,
}

impl Unwanted {
    /// Begins anew if the filters or the bypass have changed, or if further messages in this part have become undecided.
    fn review(&mut self, filters: Vec<Filter>, bypass: &Range<u64>, undecided: &OffsetSet) {
        let count = undecided.count_in(self.offsets.clone());
        let is_same_bypass = self.offsets.start == bypass.start && self.offsets.end <= bypass.end;
        if self.filters == filters && is_same_bypass && count <= self.count {
            self.count = count;
        } else {
            *self = Self { filters, offsets: bypass.start..bypass.start, count: 0 };
        }
    }
}

/// Remembers during one term which undecided messages need not be read again, by their holder, topic and queue id.
#[derive(Default)]
pub(super) struct Settlements(BTreeMap<String, BTreeMap<(String, u32), Unwanted>>);

impl Settlements {
    /// Returns the consumer groups that have undecided messages, and forgets the others.
    pub(super) fn groups(&mut self, replica: &Replica) -> Vec<String> {
        let groups = replica.state().deferred.undecided.groups();
        self.0.retain(|group, _| groups.binary_search(group).is_ok());
        groups
    }

    /// Settles the next messages in each queue of a lane or a base group. Returns true if more may be left.
    pub(super) async fn advance<C: Connection>(
        &mut self,
        parts: &DeployTaskParts<'_, C>,
        leadership: &Leadership,
        holder: &str,
    ) -> Result<bool, Error> {
        let state = parts.replica.state();
        let base = &state.groups.base_of(holder);
        let takers = Takers::of(parts, base);
        // After an error, nothing is remembered.
        let mut earlier = self.0.remove(holder).unwrap_or_default();
        let mut present = BTreeMap::new();
        let mut has_more = false;
        let mut commands = Vec::new();
        for (queue, offsets) in state.deferred.undecided.of_group(holder) {
            let key = (queue.topic.clone(), queue.queue_id);
            let known = earlier.remove(&key).unwrap_or_default();
            let known = present.entry(key).or_insert(known);
            let first = QueueReader::new(parts.replica, &queue.topic, queue.queue_id).unexpired().start;
            if offsets.within(0..first).next().is_some() {
                commands.push(DeferredCommand::ForgetUndecided { queue: queue.clone(), offsets: 0..first });
            }
            // These consumers are about to be rewound, and would get a message both from the queue and as a deferred one.
            if state.deferred.bypasses.is_guessed(base, &queue.topic, queue.queue_id)
                && parts.clients.starts_at_first_message(base, &queue.topic)
            {
                continue;
            }
            let filters: Vec<_> = takers.filters_of(&queue.topic).cloned().collect();
            let cursor = state.pops.cursor_in(base, &queue.topic, queue.queue_id);
            let Some(cursor) = cursor.filter(|_| takers.are_complete(state) && !filters.is_empty()) else {
                continue;
            };
            let bypass = state.deferred.bypasses.get(base, &queue.topic, queue.queue_id);
            known.review(filters, &bypass, &offsets);
            let before = offsets.within(first..known.offsets.start.min(cursor));
            let after = offsets.within(first.max(known.offsets.end)..cursor);
            let mut next: Vec<_> = before.chain(after).take(DEFERRED_PER_COMMAND_MAX).collect();
            let Some(&start) = next.first() else { continue };
            let read_max = parts.retries.read_max(&queue, start, DEFERRED_PER_COMMAND_MAX);
            has_more |= next.len() >= read_max;
            next.truncate(read_max);
            let end = next.last().map_or(start, |last| last + 1);
            let list = parts.delivery_control.other_filters(base, &queue.topic);
            let filters = BaseFilters { takers: takers.clone(), list };
            let source = queue.clone();
            let Decision { wanted, mut unwanted } =
                parts.retries.read(move |retries| filters.decide(retries, &source, &next)).await?;
            known.offsets.end = end.min(bypass.end).max(known.offsets.end);
            known.count += unwanted.extract_if(.., |offset| bypass.contains(offset)).count() as u64;
            if !wanted.is_empty() || !unwanted.is_empty() {
                commands.push(DeferredCommand::Settle { queue, wanted, unwanted });
            }
        }
        for commands in commands.chunks(COMMANDS_PER_ENTRY_MAX) {
            if let Some(change) = Change::from_commands::<Deferred>(commands.iter().cloned())? {
                leadership.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
            }
        }
        self.0.insert(holder.to_owned(), present);
        Ok(has_more)
    }
}

#[derive(Default)]
struct Decision {
    wanted: Vec<u64>,
    unwanted: Vec<u64>,
}

/// The filters of a base group in one topic.
#[derive(Clone)]
struct BaseFilters {
    takers: Takers,
    /// This also has the filters of its lanes, which were considered when the messages were skipped.
    list: Arc<[OtherFilter]>,
}

impl BaseFilters {
    /// May block on the disk.
    fn decide(&self, retries: &Retries, queue: &PopQueue, offsets: &[u64]) -> Result<Decision, Error> {
        let reader = QueueReader::new(&retries.replica, &queue.topic, queue.queue_id);
        let is_wanted = |record: RecordView<'_>| {
            self.takers.filters_of(&queue.topic).any(|filter| filter.matches_record(&record, &mut 0))
                || self.list.iter().any(|own| own.relative.is_none() && own.wants(None, &record, &mut 0))
        };
        let mut decision = Decision::default();
        for &offset in offsets {
            let slice = reader.unexpired_message(offset)?;
            match slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(is_wanted)) {
                true => decision.wanted.push(offset),
                false => decision.unwanted.push(offset),
            }
        }
        Ok(decision)
    }
}
