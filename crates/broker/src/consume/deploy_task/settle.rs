//! Settles undecided messages. Once the consumers of the base group have passed such a message, it is deferred if their filters
//! match it, and is forgotten otherwise.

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
use crate::queue::reader::QueueReader;
use crate::state::{DEFERRED_PER_COMMAND_MAX, Deferred, DeferredCommand, PopQueue};

/// This many full commands fit one change.
const COMMANDS_PER_ENTRY_MAX: usize = 16;

/// Settles the next messages in each queue of a lane or a base group. Returns true if more may be left.
pub(super) async fn settle<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &Leadership,
    holder: &str,
) -> Result<bool, Error> {
    let state = parts.replica.state();
    let settings = state.groups.get(holder);
    let base = settings.as_ref().and_then(|settings| settings.lane()).map_or(holder, |lane| lane.base);
    let takers = Takers::of(parts, base);
    let mut has_more = false;
    let mut commands = Vec::new();
    for (queue, offsets) in state.deferred.undecided.of_group(holder) {
        let first = QueueReader::new(parts.replica, &queue.topic, queue.queue_id).unexpired().start;
        if offsets.within(0..first).next().is_some() {
            commands.push(DeferredCommand::ForgetUndecided { queue: queue.clone(), offsets: 0..first });
        }
        // The deploy task may have moved the offsets, so they do not prove that any filter has met these messages.
        let is_read = takers.are_complete(state)
            && takers.filters_of(&queue.topic).next().is_some()
            && parts.offsets.readers.is_served(base, &queue.topic);
        let passed = state.pops.cursor_in(base, &queue.topic, queue.queue_id).filter(|_| is_read);
        let next: Vec<_> =
            offsets.within(first..passed.unwrap_or(0)).take(DEFERRED_PER_COMMAND_MAX).collect();
        if !next.is_empty() {
            let read_max = parts.retries.read_max(&queue, next[0], DEFERRED_PER_COMMAND_MAX);
            has_more |= next.len() >= read_max;
            let list = parts.delivery_control.other_filters(base, &queue.topic);
            let filters = BaseFilters { takers: takers.clone(), list };
            let decide =
                move |retries: &Retries| filters.decide(retries, &queue, &next[..read_max.min(next.len())]);
            commands.push(parts.retries.read(decide).await?);
        }
    }
    for commands in commands.chunks(COMMANDS_PER_ENTRY_MAX) {
        if let Some(change) = Change::from_commands::<Deferred>(commands.iter().cloned())? {
            leadership.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
        }
    }
    Ok(has_more)
}

/// The filters of a base group in one topic.
#[derive(Clone)]
struct BaseFilters {
    takers: Takers,
    /// This also has the filters of its lanes, which were considered when the messages were skipped.
    list: Arc<[OtherFilter]>,
}

impl BaseFilters {
    /// Returns the command that settles these messages. May block on the disk.
    fn decide(&self, retries: &Retries, queue: &PopQueue, offsets: &[u64]) -> Result<DeferredCommand, Error> {
        let reader = QueueReader::new(&retries.replica, &queue.topic, queue.queue_id);
        let is_wanted = |record: RecordView<'_>| {
            self.takers.filters_of(&queue.topic).any(|filter| filter.matches_record(&record, &mut 0))
                || self.list.iter().any(|own| own.relative.is_none() && own.wants(None, &record, &mut 0))
        };
        let mut wanted = Vec::new();
        let mut unwanted = Vec::new();
        for &offset in offsets {
            let slice = reader.unexpired_message(offset)?;
            match slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(is_wanted)) {
                true => wanted.push(offset),
                false => unwanted.push(offset),
            }
        }
        Ok(DeferredCommand::Settle { queue: queue.clone(), wanted, unwanted })
    }
}
