//! Replays the queues of half messages and op messages to find the pending transactions. Every member does
//! this, so a new leader knows them.
//!
//! Both queues are read together, in the order of the log. The last op message contains the offsets at which
//! to start.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_message::properties::{self, names};
use raftmq_message::topic::{TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC};
use raftmq_store::{LogSlice, Store, StoreError, Unit};

use super::op_message::{self, OpKind, ReplayStart};
use super::pending::{CheckDelay, NewHalfMessage, PendingHalfMessages};
use crate::dynamic_config::{DynamicConfigStore, TransactionCheckTimes};
use crate::group_clock::ClockReading;
use crate::limits::TIMER_DELAY_MAX;

/// This many ConsumeQueue units are read at a time.
const UNITS_PER_READ: usize = 256;
/// A possible start offset for later replays is remembered once per this many half messages.
const REPLAY_START_INTERVAL: u64 = 1024;

/// The pending half messages, and how far both queues have been read to find them.
pub(super) struct TransactionState {
    dynamic_config: Arc<DynamicConfigStore>,
    pub(super) pending: PendingHalfMessages,
    /// Offsets of the next records in both queues; `None` before the first replay.
    next_offsets: Option<ReplayStart>,
    /// Queue offset of the first half message that was read.
    from: u64,
    /// Offset pairs at which a later replay could start, oldest first. In each pair, the op messages before `op_offset` refer
    /// only to half messages before `half_offset`.
    replay_starts: VecDeque<ReplayStart>,
}

/// Reads one of the two queues in batches.
struct QueueReader<'a> {
    store: &'a Store,
    topic: &'static str,
    next: u64,
    end: u64,
    /// Units from this physical offset on are ignored, as the other queue may not have been filled up to that point of the
    /// log yet.
    horizon: u64,
    units: VecDeque<Unit>,
}

impl<'a> QueueReader<'a> {
    fn new(store: &'a Store, topic: &'static str, horizon: u64) -> Self {
        Self { store, topic, next: 0, end: 0, horizon, units: VecDeque::new() }
    }

    /// Returns the range of offsets that the queue holds now.
    fn range(&self) -> Range<u64> {
        self.store.queue(self.topic, 0).map_or(0..0, |queue| queue.min_offset()..queue.max_offset())
    }

    /// Returns the unit of the next record.
    fn peek(&mut self) -> Result<Option<Unit>, StoreError> {
        if self.units.is_empty() && self.next < self.end {
            let max = UNITS_PER_READ.min((self.end - self.next) as usize);
            if let Some(queue) = self.store.queue(self.topic, 0) {
                self.units = queue.try_read(self.next, max)?.into();
            }
        }
        Ok(self.units.front().copied().filter(|unit| unit.physical_offset < self.horizon))
    }

    /// Advances past `unit`, which must be the last result of `peek`, and returns its queue offset and its record. The record is
    /// `None` if the log no longer holds it.
    fn read_next(&mut self, unit: Unit) -> Result<(u64, Option<LogSlice>), StoreError> {
        let record = self.store.record(unit.physical_offset, unit.size)?;
        self.units.pop_front();
        self.next += 1;
        Ok((self.next - 1, record))
    }
}

impl TransactionState {
    pub(super) fn new(dynamic_config: Arc<DynamicConfigStore>) -> Self {
        Self {
            dynamic_config,
            pending: PendingHalfMessages::default(),
            next_offsets: None,
            from: 0,
            replay_starts: VecDeque::new(),
        }
    }

    fn check_times(&self) -> TransactionCheckTimes {
        self.dynamic_config.current().transactions.times
    }

    /// Returns the offset of the next half message to read.
    pub(super) fn next_half_offset(&self) -> u64 {
        self.next_offsets.map_or(0, |next| next.half_offset)
    }

    /// Returns offsets from which a restarted member could read both queues and still find every pending half message.
    pub(super) fn replay_start(&self) -> ReplayStart {
        let Some(next) = self.next_offsets else { return ReplayStart::default() };
        let half_offset = self.pending.first_queue_offset().unwrap_or(next.half_offset);
        let op_offset = self
            .replay_starts
            .iter()
            .rev()
            .find(|start| start.half_offset <= half_offset)
            .map_or(0, |start| start.op_offset);
        ReplayStart { half_offset, op_offset }
    }

    /// Reads at most `max` new records of half messages and op messages. Returns true if there may be more.
    pub(super) fn replay_new_records(
        &mut self,
        store: &Store,
        now: &ClockReading,
        max: usize,
    ) -> Result<bool, StoreError> {
        // Read both queues only as far as the log is completely dispatched. ConsumeQueues are written one after the other, so
        // beyond that point one queue can be ahead of the other.
        let horizon = store.dispatched_physical_offset();
        let queue = |topic| QueueReader::new(store, topic, horizon);
        let (mut half_queue, mut op_queue) = (queue(TRANS_HALF_TOPIC), queue(TRANS_OP_HALF_TOPIC));
        let (op_range, stored) = (op_queue.range(), half_queue.range());
        let next = match self.next_offsets {
            Some(next) => next,
            None => self.find_replay_start(store, &op_range)?,
        };
        // Half messages that the log no longer holds count as decided. On a follower that catches up, their op messages can expire
        // before they are read.
        self.from = self.from.max(stored.start);
        while let Some(expired) = self.pending.first_queue_offset().filter(|offset| *offset < stored.start) {
            self.pending.remove(expired);
        }
        (half_queue.next, half_queue.end) = (next.half_offset.max(stored.start), stored.end);
        (op_queue.next, op_queue.end) = (next.op_offset.max(op_range.start), op_range.end);
        for _ in 0..max {
            let (half, op) = (half_queue.peek()?, op_queue.peek()?);
            match (half, op) {
                (Some(half), op) if op.is_none_or(|op| half.physical_offset < op.physical_offset) => {
                    let (offset, record) = half_queue.read_next(half)?;
                    self.add_half_message(offset, half.physical_offset, record, now);
                }
                (_, Some(op)) => {
                    let (_, record) = op_queue.read_next(op)?;
                    self.apply_op(record, now);
                }
                _ => {
                    self.advance(half_queue.next, op_queue.next);
                    return Ok(false);
                }
            }
            self.advance(half_queue.next, op_queue.next);
        }
        Ok(true)
    }

    /// Prepares the first replay, and returns the start offsets stored in the last op message. `op_range` holds the queue offsets
    /// of the op messages that have not expired; it is empty if all have.
    fn find_replay_start(&mut self, store: &Store, op_range: &Range<u64>) -> Result<ReplayStart, StoreError> {
        let last = match store.queue(TRANS_OP_HALF_TOPIC, 0).filter(|_| !op_range.is_empty()) {
            Some(queue) => queue.try_read(op_range.end - 1, 1)?.first().copied(),
            None => None,
        };
        let record = match last {
            Some(unit) => store.record(unit.physical_offset, unit.size)?,
            None => None,
        };
        let start =
            record.and_then(|record| Some(op_message::replay_start(&RecordView::parse(&record).ok()?)));
        let start = start.unwrap_or_default();
        self.from = start.half_offset;
        self.replay_starts.push_back(start);
        Ok(start)
    }

    /// Records the next offsets to read in both queues, and updates the positions at which a later replay could start.
    fn advance(&mut self, half_offset: u64, op_offset: u64) {
        self.next_offsets = Some(ReplayStart { half_offset, op_offset });
        if self
            .replay_starts
            .back()
            .is_none_or(|start| start.half_offset + REPLAY_START_INTERVAL <= half_offset)
        {
            self.replay_starts.push_back(ReplayStart { half_offset, op_offset });
        }
        let first = self.pending.first_queue_offset().unwrap_or(half_offset);
        while self.replay_starts.get(1).is_some_and(|start| start.half_offset <= first) {
            self.replay_starts.pop_front();
        }
    }

    fn add_half_message(
        &mut self,
        offset: u64,
        physical_offset: u64,
        record: Option<LogSlice>,
        now: &ClockReading,
    ) {
        let Some(record) = record else { return };
        let Ok(record) = RecordView::parse(&record) else { return };
        let wanted =
            [names::CHECK_IMMUNITY_TIME_IN_SECONDS, names::REAL_TOPIC, names::UNIQ_KEY, names::PGROUP];
        let [immunity, topic, unique_key, group] =
            properties::get_each(record.properties(), wanted).map(Option::unwrap_or_default);
        let own: Option<u32> = immunity.parse().ok();
        let first = own.map_or(self.check_times().first, |seconds| {
            Duration::from_secs(seconds.into()).min(TIMER_DELAY_MAX)
        });
        let check_delay = CheckDelay::new(record.store_timestamp_ms(), first);
        let key = (topic, unique_key);
        self.pending.add(offset, NewHalfMessage { physical_offset, check_delay, group, key }, now);
    }

    /// Applies an op message, which lists half messages that were checked or decided. A missing or unreadable record is ignored.
    fn apply_op(&mut self, record: Option<LogSlice>, now: &ClockReading) {
        let Some(record) = record else { return };
        let Ok(record) = RecordView::parse(&record) else { return };
        let Some((kind, offsets)) = op_message::read_op_message(&record) else { return };
        let check_delay = CheckDelay::new(record.store_timestamp_ms(), self.check_times().interval);
        for offset in offsets {
            match kind {
                OpKind::Checked => self.pending.record_check(offset, check_delay, now),
                OpKind::Decided if !self.pending.remove(offset) && offset >= self.from => {
                    let at = record.physical_offset();
                    tracing::error!(event = "internal-error", offset, at, "a transaction was decided twice");
                }
                OpKind::Decided => {}
            }
        }
    }
}
