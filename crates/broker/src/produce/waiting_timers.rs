//! Finds and counts the timer messages that are neither delivered nor recalled.
//!
//! The timer index has a directory for each minute, so it holds only unexpired messages that wait for at most
//! [`INDEXED_DELAY_MAX`]. To find the others, each member divides the queue into *blocks* of up to 256
//! messages, and remembers which message of a block is due first. A search reads only the blocks that have a
//! message for it. Messages only ever stop waiting, so an outdated summary causes at most a needless read.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_store::{Boundary, Store, StoreError, TimerEntry, TimerIndex};

use crate::limits::INDEXED_DELAY_MAX;
use crate::queue::reader::QueueReader;
use crate::queue::reader::store_time;
use crate::state::parcel::{PARCEL_MESSAGES_MAX, Place};
use crate::state::{Parcel, Recall, State};

/// A count reads at most this many new blocks, and as many that the delivery has reached.
const COUNTED_BLOCKS_MAX: usize = 16 * 1024;
/// While there are recalls, a count also reads this many other blocks, in turns.
const RECOUNTED_BLOCKS: usize = 256;
const BLOCK_MESSAGES: u64 = PARCEL_MESSAGES_MAX as u64;

/// The due time of a message in ms since the epoch, and its queue offset. Deliveries have this order.
pub type TimerKey = (i64, u64);

pub(crate) struct WaitingTimers {
    store: Arc<Store>,
    state: State,
    pub(crate) index: Arc<TimerIndex>,
    summaries: Mutex<Summaries>,
}

#[derive(Default)]
struct Summaries {
    /// By first offset. Each parcel has a block; unexpired messages have one only if some of them wait.
    blocks: BTreeMap<u64, Block>,
    /// The messages from this offset on are in no block yet.
    end: u64,
    next_recounted: u64,
}

#[derive(Clone, Debug)]
struct Block {
    offsets: Range<u64>,
    parcel: Option<u64>,
    /// No waiting message has a lower key.
    first: TimerKey,
    /// No waiting message has a higher key.
    last: TimerKey,
    count: u32,
    bytes: u32,
}

impl Block {
    fn of_parcel(parcel: &Parcel) -> Self {
        Self {
            offsets: parcel.offsets.clone(),
            parcel: Some(parcel.number),
            first: (parcel.first_due_ms, parcel.offsets.start),
            last: (i64::MAX, u64::MAX),
            count: parcel.count,
            bytes: parcel.bytes,
        }
    }

    fn of_waiting(offsets: Range<u64>, parcel: Option<u64>, waiting: &[TimerEntry]) -> Self {
        let first = waiting.iter().map(key_of).min().unwrap_or((i64::MAX, u64::MAX));
        let bytes = waiting.iter().map(|entry| entry.size).fold(0, u32::saturating_add);
        let last = waiting.iter().map(key_of).max().unwrap_or((i64::MIN, 0));
        Self { offsets, parcel, first, last, count: waiting.len() as u32, bytes }
    }
}

fn key_of(entry: &TimerEntry) -> TimerKey {
    (entry.due_ms, entry.queue_offset)
}

pub(crate) fn recall_of(place: &Place) -> Recall {
    Recall { due_ms: place.time_ms, offset: place.offset }
}

pub(crate) fn is_waiting(state: &State, place: &Place) -> bool {
    state.recalls.settled_outcome(recall_of(place)).is_none()
}

impl WaitingTimers {
    pub(crate) fn new(store: Arc<Store>, state: State, index: Arc<TimerIndex>) -> Self {
        Self { store, state, index, summaries: Mutex::default() }
    }

    fn queue(&self) -> QueueReader<'_> {
        QueueReader::of(&self.store, &self.state, TIMER_TOPIC, 0)
    }

    /// Returns the summaries, in which parcels have replaced the blocks of carried and expired messages.
    fn summaries(&self) -> MutexGuard<'_, Summaries> {
        let mut summaries = self.summaries.lock();
        let first_unexpired = self.queue().unexpired().start;
        let parcels = self.state.carried.of_queue(TIMER_TOPIC, 0);
        let carried_end = parcels.last().map_or(0, |parcel| parcel.offsets.end).max(first_unexpired);
        let later = summaries.blocks.split_off(&carried_end);
        let earlier = std::mem::replace(&mut summaries.blocks, later);
        if let Some(cut) = earlier.values().next_back().filter(|block| block.offsets.end > carried_end) {
            let rest = Block { offsets: carried_end..cut.offsets.end, ..cut.clone() };
            // The lowest key has the next count read the block.
            summaries.blocks.insert(carried_end, Block { first: (0, 0), ..rest });
        }
        for parcel in parcels.iter() {
            let known = earlier.get(&parcel.offsets.start).filter(|old| old.parcel == Some(parcel.number));
            let block = known.cloned().unwrap_or_else(|| Block::of_parcel(parcel));
            summaries.blocks.insert(parcel.offsets.start, block);
        }
        summaries.end = summaries.end.max(carried_end);
        summaries
    }

    fn waiting_in(&self, offsets: Range<u64>) -> Result<Vec<TimerEntry>, StoreError> {
        let places = self.queue().places(offsets).collect::<Result<Vec<_>, _>>()?;
        let entry_of = |&Place { offset, physical_offset, size, time_ms, .. }: &Place| TimerEntry {
            due_ms: time_ms,
            queue_offset: offset,
            physical_offset,
            size,
        };
        Ok(places.iter().filter(|place| is_waiting(&self.state, place)).map(entry_of).collect())
    }

    /// Puts the messages below the offset `end` into blocks, but reads at most `blocks_max` of these.
    fn summarise(&self, end: u64, blocks_max: usize) -> Result<(), StoreError> {
        drop(self.summaries());
        for _ in 0..blocks_max {
            let from = self.summaries.lock().end;
            if from >= end {
                break;
            }
            let until = (from + 1).next_multiple_of(BLOCK_MESSAGES).min(end);
            let new = Block::of_waiting(from..until, None, &self.waiting_in(from..until)?);
            let mut summaries = self.summaries.lock();
            if summaries.end != from {
                continue;
            }
            summaries.end = until;
            match summaries.blocks.values_mut().next_back() {
                _ if new.count == 0 => {}
                Some(last) if last.parcel.is_none() && until - last.offsets.start <= BLOCK_MESSAGES => {
                    last.offsets.end = until;
                    last.first = last.first.min(new.first);
                    last.last = last.last.max(new.last);
                    last.count += new.count;
                    last.bytes = last.bytes.saturating_add(new.bytes);
                }
                _ => drop(summaries.blocks.insert(from, new)),
            }
        }
        Ok(())
    }

    /// Returns the waiting messages of a block, and updates its summary.
    fn read(&self, block: &Block) -> Result<Vec<TimerEntry>, StoreError> {
        let waiting = self.waiting_in(block.offsets.clone())?;
        let start = block.offsets.start;
        let blocks = &mut self.summaries.lock().blocks;
        if blocks.get(&start).is_some_and(|now| now.offsets == block.offsets && now.parcel == block.parcel) {
            if waiting.is_empty() && block.parcel.is_none() {
                blocks.remove(&start);
            } else {
                blocks.insert(start, Block::of_waiting(block.offsets.clone(), block.parcel, &waiting));
            }
        }
        Ok(waiting)
    }

    /// Returns an offset from which on the index has all messages that are due by `until_ms`.
    fn first_indexed(&self, until_ms: i64) -> u64 {
        let store = &self.store;
        let Some(queue) = store.queue(TIMER_TOPIC, 0) else { return 0 };
        let stored_ms = until_ms.saturating_sub(INDEXED_DELAY_MAX.as_millis() as i64);
        let found = queue.offset_by_time(stored_ms, Boundary::Lower, |unit| store_time(store, unit));
        found.unwrap_or_else(|_| queue.max_offset())
    }

    /// Returns the first `max` messages after a key that are due by `until_ms` and lie below an offset. Some
    /// of them may be recalled. May block on the disk.
    ///
    /// # Errors
    /// The index, the queue or the log cannot be read now.
    pub(crate) fn read_due(
        &self,
        after: TimerKey,
        until_ms: i64,
        below_offset: u64,
        max: usize,
    ) -> Result<Vec<TimerEntry>, StoreError> {
        let mut indexed = self.index.read_due(after, until_ms, below_offset, max);
        if indexed.is_err() && self.index.repair(&self.store, TIMER_TOPIC, 0)? {
            // If another entry is corrupt too, this fails, and the next attempt repairs that entry.
            indexed = self.index.read_due(after, until_ms, below_offset, max);
        }
        let mut found: BTreeMap<_, _> = indexed?.into_iter().map(|entry| (key_of(&entry), entry)).collect();
        // If the index has filled the result, no message that is due later than its last one can be part of the result.
        let last_indexed = found.last_key_value().filter(|_| found.len() >= max);
        let until_ms = last_indexed.map_or(until_ms, |((due_ms, _), _)| *due_ms);
        let end = self.first_indexed(until_ms).min(below_offset);
        self.summarise(end, usize::MAX)?;
        let is_due =
            |block: &&Block| block.offsets.start < end && block.first.0 <= until_ms && block.last > after;
        let mut blocks: Vec<_> = self.summaries.lock().blocks.values().filter(is_due).cloned().collect();
        blocks.sort_unstable_by_key(|block| block.first);
        for block in blocks {
            if found.len() >= max && found.last_key_value().is_none_or(|(last, _)| *last < block.first) {
                break;
            }
            let keyed = self.read(&block)?.into_iter().map(|entry| (key_of(&entry), entry));
            found.extend(keyed.filter(|(key, _)| *key > after && key.0 <= until_ms && key.1 < below_offset));
            while found.len() > max {
                found.pop_last();
            }
        }
        Ok(found.into_values().collect())
    }

    /// Returns a time before which none of the messages below an offset is due, leaving out those before
    /// `due_ms`; `None` if there are no such messages. May block on the disk.
    pub(crate) fn next_due_ms(&self, due_ms: i64, below_offset: u64) -> Result<Option<i64>, StoreError> {
        self.summarise(below_offset, RECOUNTED_BLOCKS)?;
        let indexed = self.index.next_slot_ms(due_ms);
        let summaries = self.summaries.lock();
        let unread = (summaries.end < below_offset).then_some(due_ms);
        Ok(summaries.blocks.values().map(|block| block.first.0).chain(indexed).chain(unread).min())
    }

    /// Returns a time by which all waiting messages are due; `None` if there are none. May block on the disk.
    pub(crate) fn last_due_ms(&self) -> Result<Option<i64>, StoreError> {
        self.summarise(self.queue().unexpired().end, usize::MAX)?;
        let blocks: Vec<_> = self.summaries().blocks.values().cloned().collect();
        let mut last_ms = None;
        for block in blocks {
            last_ms = last_ms.max(match block.last.0 {
                // A parcel's summary does not have that time before its first read.
                i64::MAX => self.read(&block)?.iter().map(|entry| entry.due_ms).max(),
                due_ms => Some(due_ms),
            });
        }
        Ok(last_ms)
    }

    /// Updates a bounded number of summaries, and returns the size of their messages. May block on the disk.
    pub(crate) fn count_bytes(&self) -> Result<u64, StoreError> {
        self.summarise(self.queue().unexpired().end, COUNTED_BLOCKS_MAX)?;
        self.outdated_blocks().iter().try_for_each(|block| self.read(block).map(drop))?;
        Ok(self.summaries.lock().blocks.values().map(|block| u64::from(block.bytes)).sum())
    }

    fn outdated_blocks(&self) -> Vec<Block> {
        let state = &self.state;
        let progress = state.delay.timer_progress();
        let Summaries { blocks, next_recounted, .. } = &mut *self.summaries.lock();
        let reached = blocks.iter().filter(|(_, block)| block.first <= (progress.due_ms, progress.offset));
        let mut starts: BTreeSet<_> = reached.map(|(start, _)| *start).take(COUNTED_BLOCKS_MAX).collect();
        if state.recalls.waiting_count() > 0 {
            let mut turn = blocks.range(*next_recounted..).map(|(start, _)| *start);
            starts.extend(turn.by_ref().take(RECOUNTED_BLOCKS));
            *next_recounted = turn.next().unwrap_or(0);
        }
        starts.iter().map(|start| blocks[start].clone()).collect()
    }

    /// Returns the number of waiting messages. It includes those that have just stopped waiting.
    pub(crate) fn count(&self) -> u64 {
        let summaries = self.summaries();
        let counted: u64 = summaries.blocks.values().map(|block| u64::from(block.count)).sum();
        counted + self.queue().unexpired().end.saturating_sub(summaries.end)
    }
}
