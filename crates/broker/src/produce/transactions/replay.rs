//! Replays the queues of half messages and op messages to find the pending transactions. Every member does
//! this, so a new leader knows them.
//!
//! Both queues are read together, in the order of the log. The last op message contains the offsets at which
//! to start. Parcels hold the pending half messages that have expired, with their checks up to a point from
//! which the log still has all op messages. A follower starts again if records expire before it reads them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use raftmq_message::RecordView;
use raftmq_message::properties::{self, names};
use raftmq_message::topic::{TRANS_HALF_TOPIC, TRANS_OP_HALF_TOPIC};
use raftmq_store::{LogSlice, Store, StoreError, Unit};

use super::op_message::{self, OpKind, ReplayStart};
use super::pending::{CheckDelay, NewHalfMessage, PendingHalfMessages};
use crate::limits::CHECK_IMMUNITY_MAX;
use crate::metadata::dynamic_config::{DynamicConfigStore, TransactionCheckTimes};
use crate::produce::group_clock::ClockReading;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;

/// This many ConsumeQueue units are read at a time.
const UNITS_PER_READ: usize = 256;
/// A possible start offset for later replays is remembered once per this many half messages.
const REPLAY_START_INTERVAL: u64 = 1024;

/// The pending half messages, and how far both queues have been read to find them.
pub(super) struct TransactionState {
    dynamic_config: Arc<DynamicConfigStore>,
    pub(super) pending: PendingHalfMessages,
    /// The physical offsets of the discarded half messages whose late decision is in flight, or not yet in the index.
    pub(super) late_reservations: BTreeSet<u64>,
    /// Offsets of the next records in both queues; `None` before the first replay.
    next_offsets: Option<ReplayStart>,
    /// Queue offset of the first half message that was read.
    from: u64,
    /// Offset pairs at which a later replay could start, oldest first. In each pair, the op messages before `op_offset` refer
    /// only to half messages before `half_offset`.
    replay_starts: VecDeque<ReplayStart>,
    /// Both queues are read below this physical offset.
    pub(super) read_end: u64,
    /// For the first offset of each parcel that the replay began with, the end of the checks that it states.
    counted_checks: BTreeMap<u64, u64>,
    /// The half messages below this offset had expired when the replay began.
    first_unexpired: u64,
    /// True if this member has led since the replay began; see [`Self::confirm_parcels`].
    is_confirmed: bool,
    /// True if the replay began before this member had applied the expiry of its deleted segments.
    began_early: bool,
}

/// Reads one of the two queues in batches.
struct ReplayedQueue<'a> {
    store: &'a Store,
    topic: &'static str,
    next: u64,
    end: u64,
    /// Units from this physical offset on are ignored, as the other queue may not have been filled up to that point of the
    /// log yet.
    horizon: u64,
    units: VecDeque<Unit>,
}

impl<'a> ReplayedQueue<'a> {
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
        if record.is_none() && self.next < self.range().start {
            return Err(StoreError::Illegal(format!("{} has expired while it was read", self.topic)));
        }
        self.units.pop_front();
        self.next += 1;
        Ok((self.next - 1, record))
    }
}

fn lacks_parcels(replica: &Replica) -> bool {
    replica.state().expiry_offsets.log_expiry_offset() < replica.store().min_physical_offset()
}

impl TransactionState {
    pub(super) fn new(dynamic_config: Arc<DynamicConfigStore>) -> Self {
        Self {
            dynamic_config,
            pending: PendingHalfMessages::default(),
            late_reservations: BTreeSet::new(),
            next_offsets: None,
            from: 0,
            replay_starts: VecDeque::new(),
            read_end: 0,
            counted_checks: BTreeMap::new(),
            first_unexpired: 0,
            is_confirmed: false,
            began_early: false,
        }
    }

    /// Starts again, once, if parcels hold messages that had expired when the replay began. A member that was
    /// catching up may have lacked these parcels then, but a new leader has all.
    pub(super) fn confirm_parcels(&mut self, replica: &Replica) {
        let parcels = replica.state().carried.of_queue(TRANS_HALF_TOPIC, 0);
        if !self.is_confirmed
            && parcels.first().is_some_and(|parcel| parcel.offsets.start < self.first_unexpired)
        {
            *self = Self::new(self.dynamic_config.clone());
        }
        self.is_confirmed = true;
    }

    /// Starts again when a follower has got the parcels that it lacked, so that its lists are complete.
    pub(super) fn add_late_parcels(&mut self, replica: &Replica) {
        if self.began_early && !lacks_parcels(replica) {
            *self = Self::new(self.dynamic_config.clone());
        }
    }

    /// Starts with the carried half messages. Returns `None` while a parcel is not dispatched.
    fn start(
        &mut self,
        replica: &Replica,
        unexpired: ReplayStart,
        op_end: u64,
        now: &ClockReading,
    ) -> Result<Option<ReplayStart>, StoreError> {
        let is_confirmed = self.is_confirmed && self.next_offsets.is_none();
        *self = Self {
            is_confirmed,
            began_early: lacks_parcels(replica),
            late_reservations: std::mem::take(&mut self.late_reservations),
            ..Self::new(self.dynamic_config.clone())
        };
        let start = self.find_replay_start(replica.store(), &(unexpired.op_offset..op_end))?;
        let carried = start.half_offset..unexpired.half_offset;
        let queue = QueueReader::new(replica, TRANS_HALF_TOPIC, 0);
        for parcel in replica.state().carried.of_queue(TRANS_HALF_TOPIC, 0).iter() {
            if !queue.is_dispatched(parcel) {
                return Ok(None);
            }
            self.counted_checks.insert(parcel.offsets.start, parcel.as_of);
            let messages = queue.open(parcel)?.into_iter();
            for (place, record) in messages.filter(|(place, _)| carried.contains(&place.offset)) {
                self.add_half_message(place.offset, place.physical_offset, Some(record), now);
                if place.checks > 0 {
                    let delay = CheckDelay::new(place.time_ms, self.check_times().interval);
                    self.pending.restore_checks(place.offset, place.checks, delay, now);
                }
            }
        }
        self.first_unexpired = unexpired.half_offset;
        self.from = self.from.max(unexpired.half_offset);
        self.advance(self.from, start.op_offset.max(unexpired.op_offset));
        Ok(self.next_offsets)
    }

    /// Returns true if a half message's parcel has counted the check at this physical offset.
    fn is_counted(&self, offset: u64, physical_offset: u64) -> bool {
        let parcel = self.counted_checks.range(..=offset).next_back();
        offset < self.first_unexpired && parcel.is_some_and(|(_, end)| physical_offset < *end)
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
        replica: &Replica,
        now: &ClockReading,
        max: usize,
    ) -> Result<bool, StoreError> {
        let store = replica.store();
        // Read both queues only as far as the log is completely dispatched. ConsumeQueues are written one after the other, so
        // beyond that point one queue can be ahead of the other.
        let horizon = store.dispatched_physical_offset();
        let queue = |topic| ReplayedQueue::new(store, topic, horizon);
        let mut half_queue = queue(TRANS_HALF_TOPIC);
        let mut op_queue = queue(TRANS_OP_HALF_TOPIC);
        let op_range = op_queue.range();
        let stored = half_queue.range();
        let unexpired = ReplayStart { half_offset: stored.start, op_offset: op_range.start };
        let next = match self.next_offsets {
            Some(next) if next.half_offset >= stored.start && next.op_offset >= op_range.start => Some(next),
            _ => self.start(replica, unexpired, op_range.end, now)?,
        };
        let Some(next) = next else { return Ok(false) };
        (half_queue.next, half_queue.end) = (next.half_offset, stored.end);
        (op_queue.next, op_queue.end) = (next.op_offset, op_range.end);
        for _ in 0..max {
            let half = half_queue.peek()?;
            let op = op_queue.peek()?;
            match (half, op) {
                (Some(half), op) if op.is_none_or(|op| half.physical_offset < op.physical_offset) => {
                    let (offset, record) = half_queue.read_next(half)?;
                    self.add_half_message(offset, half.physical_offset, record, now);
                    self.read_end = half.physical_offset + 1;
                }
                (_, Some(op)) => {
                    let (_, record) = op_queue.read_next(op)?;
                    self.apply_op(record, now);
                    self.read_end = op.physical_offset + 1;
                }
                _ => {
                    self.advance(half_queue.next, op_queue.next);
                    self.read_end = horizon;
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
            Duration::from_secs(seconds.into()).min(CHECK_IMMUNITY_MAX)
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
                OpKind::Checked if self.is_counted(offset, record.physical_offset().cast_unsigned()) => {}
                OpKind::Checked => self.pending.record_check(offset, check_delay, now),
                OpKind::Decided(_) if !self.pending.remove(offset) && offset >= self.from => {
                    let at = record.physical_offset();
                    tracing::error!(event = "internal-error", offset, at, "a transaction was decided twice");
                }
                OpKind::Decided(_) => {}
                OpKind::DecidedLate(_) => {
                    self.late_reservations.remove(&offset);
                }
            }
        }
    }
}
