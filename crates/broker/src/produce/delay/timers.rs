//! The delivery schedule of all timer messages: delayed messages whose producer chose the exact delivery time.
//!
//! All timer messages are stored in one queue. A message's *key* is the pair (due time, queue offset). The delivery progress
//! consists of a queue offset, `scanned`, and a key called the *bound*. A message has been delivered if and only if its queue
//! offset is below `scanned` and its key is at or before the bound.
//!
//! A delivery can advance both. Advancing the bound delivers the messages that have become due, which are found in the timer
//! index. Advancing `scanned` delivers *late* messages: those whose due time the bound had already passed when they arrived. They
//! are found by scanning the ConsumeQueue, whose units contain the due times.
//!
//! *Invariant 7* of ARCHITECTURE.md: the bound never decreases. So if it advanced while the clock was running ahead, a new
//! message can be late although it is not due yet. `scanned` then stops at that message until it is due. No message is delivered
//! early, but until the clock has caught up with the bound, messages may have to wait for those that arrived before them.
//!
//! Messages that are due soon are cached, so that not every delivery has to read the timer index. The cache contains the
//! messages between the bound and the *horizon*, the pair of due time and queue offset up to which the cache has been
//! filled. New messages in this range are added during the scan.

use std::collections::BTreeMap;

use crate::state::{DelayProgress, Recall, TimerProgress};
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_message::{RecordView, timer};
use raftmq_store::StoreError;

use super::redelivery::Redelivery;
use super::schedule::{
    DelayedMessageSource, DeliveryAction, DeliveryBatch, DeliveryLimit, DeliverySchedule, WaitCondition,
};
use crate::produce::group_clock::ClockReading;
use crate::produce::waiting_timers::TimerKey;

/// A timer message that arrived after messages with a later due time had been delivered.
#[derive(Clone, Copy, Debug)]
struct LateMessage {
    due_ms: i64,
    physical_offset: u64,
}

/// The cache of timer messages that are due soon holds at most this many, which take about 4 MiB. This is enough for six
/// seconds at 10,000 messages a second, so a one-minute slot of the timer index has to be read only every few seconds.
const CACHED_TIMERS_MAX: usize = 65_536;
/// The scan for new timer messages pauses while this many late messages are not delivered yet.
const LATE_MESSAGES_MAX: usize = 4096;
/// The scan for new timer messages reads this many ConsumeQueue units at a time.
const SCAN_BATCH_UNITS: usize = 4096;
/// The cache of timer messages is filled with those that are due within this time.
const CACHED_DUE_RANGE_MS: i64 = 10_000;
/// The cache is refilled when its horizon is less than this far ahead of the current time.
const CACHE_REFILL_MARGIN_MS: i64 = 1_000;
/// A key that sorts after the keys of all timer messages.
const TIMER_KEY_MAX: TimerKey = (i64::MAX, u64::MAX);

/// The delivery schedule of all timer messages.
#[derive(Debug)]
pub(super) struct TimerSchedule {
    progress: TimerProgress,
    /// The delivery progress once the planned delivery is applied.
    planned: TimerProgress,
    /// The queue offset up to which the queue of timer messages has been scanned.
    scanned: u64,
    /// Late messages that are not delivered yet, by queue offset.
    late: BTreeMap<u64, LateMessage>,
    /// The cache: physical offsets of scanned messages that are due before the horizon and not delivered yet.
    due_soon: BTreeMap<TimerKey, u64>,
    horizon: TimerKey,
    due_soon_max: usize,
}

impl TimerSchedule {
    /// `progress` is the delivery progress in the replicated state.
    pub(super) fn new(progress: TimerProgress) -> Self {
        Self {
            progress,
            planned: progress,
            scanned: progress.scanned,
            late: BTreeMap::new(),
            due_soon: BTreeMap::new(),
            horizon: last_delivered_key(&progress),
            due_soon_max: CACHED_TIMERS_MAX,
        }
    }

    /// Reads the due times of new timer messages from their ConsumeQueue, and adds the messages to `late` or the cache as needed.
    fn scan_queue(&mut self, source: &impl DelayedMessageSource) -> Result<(), StoreError> {
        let end = source.queue_end(TIMER_TOPIC, 0);
        while self.scanned < end && self.late.len() < LATE_MESSAGES_MAX {
            let places = source.places_from(TIMER_TOPIC, 0, self.scanned, SCAN_BATCH_UNITS)?;
            if places.is_empty() {
                self.scanned = end;
            }
            for place in places {
                let physical_offset = place.physical_offset;
                let mut due_ms = place.time_ms;
                self.scanned = place.offset;
                if (due_ms, self.scanned) <= self.horizon
                    && let Some(message) = read_timer_message(source, self.scanned, physical_offset)?
                    && let Ok(record) = RecordView::parse(message.as_ref())
                {
                    // The due time in the unit may be corrupt, so it is read from the record. Otherwise the message could
                    // be delivered early.
                    due_ms = timer::due_ms(record.properties());
                }
                self.add_message((due_ms, self.scanned), physical_offset);
                self.scanned += 1;
            }
        }
        Ok(())
    }

    /// Adds a newly scanned message to `late` or to the cache. A message beyond the horizon is ignored, because a later refill
    /// finds it in the timer index.
    fn add_message(&mut self, key: TimerKey, physical_offset: u64) {
        if key <= last_delivered_key(&self.progress) {
            self.late.insert(key.1, LateMessage { due_ms: key.0, physical_offset });
        } else if key <= self.horizon {
            self.due_soon.insert(key, physical_offset);
            self.shrink_timer_cache();
        }
    }

    /// If the cache exceeds `due_soon_max`, evicts the message that is due last and moves the horizon back accordingly.
    fn shrink_timer_cache(&mut self) {
        if self.due_soon.len() > self.due_soon_max {
            self.due_soon.pop_last();
            self.horizon =
                self.due_soon.last_key_value().map_or(last_delivered_key(&self.progress), |(key, _)| *key);
        }
    }

    /// Refills the cache from the timer index if it is at most half full and its horizon is less than [`CACHE_REFILL_MARGIN_MS`]
    /// ahead of `now_ms`.
    fn refill_timer_cache(
        &mut self,
        source: &impl DelayedMessageSource,
        now_ms: i64,
    ) -> Result<(), StoreError> {
        while self.horizon.0 < now_ms.saturating_add(CACHE_REFILL_MARGIN_MS)
            && self.due_soon.len() <= self.due_soon_max / 2
        {
            let until_ms = now_ms.saturating_add(CACHED_DUE_RANGE_MS);
            let next_ms = source.next_timer_ms(self.horizon.0, self.scanned)?;
            if next_ms.is_none_or(|next_ms| next_ms > until_ms) {
                self.horizon = next_ms.map_or(TIMER_KEY_MAX, |next_ms| (next_ms - 1, u64::MAX));
                break;
            }
            let count_max = self.due_soon_max - self.due_soon.len();
            let found = source.timers_due(self.horizon, until_ms, self.scanned, count_max)?;
            self.horizon = match found.last() {
                Some(last) if found.len() == count_max => (last.due_ms, last.queue_offset),
                _ => (until_ms, u64::MAX),
            };
            let due_soon = found.iter().map(|e| ((e.due_ms, e.queue_offset), e.physical_offset));
            self.due_soon.extend(due_soon);
        }
        Ok(())
    }

    /// Returns when to plan again: when the next message is due, the cache needs a refill, or new messages arrive.
    fn wait_condition(&self) -> WaitCondition {
        let next = self.due_soon.first_key_value().map(|((due_ms, _), _)| *due_ms);
        let next_late = self.late.first_key_value().map(|(_, late)| late.due_ms);
        // A cache that is more than half full is not refilled, so there is no need to wake up for a refill.
        let may_advance_horizon =
            self.horizon != TIMER_KEY_MAX && self.due_soon.len() <= self.due_soon_max / 2;
        let horizon_check_ms =
            may_advance_horizon.then(|| self.horizon.0.saturating_sub(CACHE_REFILL_MARGIN_MS - 1));
        WaitCondition {
            until_ms: next.into_iter().chain(next_late).chain(horizon_check_ms).min(),
            for_arrivals: true,
        }
    }
}

fn read_timer_message<S: DelayedMessageSource>(
    source: &S,
    offset: u64,
    physical_offset: u64,
) -> Result<Option<S::Record>, StoreError> {
    source.read_message(TIMER_TOPIC, 0, offset, physical_offset)
}

/// Returns `false` if the batch is full.
fn push_unless_recalled(
    batch: &mut DeliveryBatch<'_>,
    source: &impl DelayedMessageSource,
    (due_ms, offset): TimerKey,
    physical_offset: u64,
) -> Result<bool, StoreError> {
    if source.is_recalled(Recall { due_ms, offset }) {
        return Ok(batch.pass_message());
    }
    batch.push_message(offset, || read_timer_message(source, offset, physical_offset))
}

/// Returns the bound: the key of the last delivered message that was not late.
fn last_delivered_key(progress: &TimerProgress) -> TimerKey {
    (progress.due_ms, progress.offset)
}

impl DeliverySchedule for TimerSchedule {
    fn plan_delivery(
        &mut self,
        source: &impl DelayedMessageSource,
        redelivery: &Redelivery,
        now: &ClockReading,
        limit: DeliveryLimit,
    ) -> Result<DeliveryAction, StoreError> {
        let now_ms = now.time.now_ms();
        self.scan_queue(source)?;
        self.refill_timer_cache(source, now_ms)?;
        let mut to = TimerProgress { scanned: self.scanned, ..self.progress };
        let mut batch = DeliveryBatch::new(redelivery, limit);
        let mut full = false;
        let mut not_due = false;
        // `to.scanned` stops at the first late message that is not due or does not fit into this delivery. Cached messages then
        // have to wait too: their queue offsets may be beyond `to.scanned`, so the progress could not record them as delivered.
        for (offset, LateMessage { due_ms, physical_offset }) in &self.late {
            not_due = *due_ms > now_ms;
            full =
                !not_due && !push_unless_recalled(&mut batch, source, (*due_ms, *offset), *physical_offset)?;
            if not_due || full {
                to.scanned = *offset;
                break;
            }
        }
        let late_remain = not_due || full;
        for (key, physical_offset) in self.due_soon.range(..=(now_ms, u64::MAX)).filter(|_| !late_remain) {
            full = !push_unless_recalled(&mut batch, source, *key, *physical_offset)?;
            if full {
                break;
            }
            (to.due_ms, to.offset) = *key;
        }
        if batch.processed_count() == 0 {
            return Ok(DeliveryAction::Wait(self.wait_condition()));
        }
        self.planned = to;
        Ok(batch.into_action(DelayProgress::Timer { from: self.progress, to }, full))
    }

    fn delivery_applied(&mut self) {
        self.progress = self.planned;
        self.late = self.late.split_off(&self.progress.scanned);
        let bound = last_delivered_key(&self.progress);
        self.due_soon = self.due_soon.split_off(&bound);
        self.due_soon.remove(&bound);
    }
}

#[cfg(test)]
mod tests;
