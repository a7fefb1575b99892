//! [`DeliverySchedule`]: decides which delayed messages to deliver next. There is one schedule for each delay level, and
//! one for all timer messages.
//!
//! A schedule depends only on the store, the time and its own *progress*, the record of which messages it has delivered. It plans
//! one log entry at a time. The entry contains both the due messages and the updated progress, so each message is delivered
//! exactly once. `driver.rs` appends the entries.

use std::time::Duration;

use crate::produce::waiting_timers::WaitingTimers;
use crate::queue::reader::{Place, QueueReader};
use crate::queue::retry_queues::is_for_pops_only;
use crate::state::{DelayProgress, Recall, State};
use bytes::BytesMut;
use raftmq_message::RecordView;
use raftmq_message::child::light_queues_in;
use raftmq_message::properties::names;
use raftmq_message::record::sys_flag;
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_store::{LogSlice, Store, StoreError, TimerEntry};
use raftmq_world::Clock;

use super::redelivery::{Redelivery, RedeliveryError};
use crate::produce::group_clock::ClockReading;

/// A message takes about this many bytes of the disk for each of its light queues, besides their names.
const LIGHT_UNIT_BYTES: usize = 64;

/// The next action of a delivery schedule.
#[derive(Debug)]
pub(super) enum DeliveryAction {
    /// Append these messages to their real queues.
    Deliver(Delivery),
    /// No message is due.
    Wait(WaitCondition),
}

/// The content of one log entry: the messages to deliver, and the schedule's updated progress.
#[derive(Debug)]
pub(super) struct Delivery {
    /// The encoded records, back to back.
    pub(super) records: BytesMut,
    /// The number of records.
    pub(super) count: u32,
    /// The progress of the schedule once the entry is applied.
    pub(super) progress: DelayProgress,
    /// True if more messages may be due already.
    pub(super) has_more: bool,
    /// The disk space that the messages will take in light queues, which the log's check does not count.
    pub(super) light_bytes: usize,
}

/// The conditions under which a waiting delivery schedule has to plan again. Either one is sufficient.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WaitCondition {
    /// The schedule has to plan again when the Raft group's clock reaches this time, in ms since the epoch.
    pub(super) until_ms: Option<i64>,
    /// If true, the schedule also has to plan again when a message arrives.
    pub(super) for_arrivals: bool,
}

/// The limits on one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeliveryLimit {
    /// The largest number of messages in a delivery, at least 1.
    pub(super) messages: usize,
    /// The maximum total size of the records and their units in light queues, in bytes. The first message is
    /// always accepted, even if it is larger.
    pub(super) bytes: usize,
    /// If true, messages are skipped instead of delivered. This is set to get past a message that the log has refused.
    pub(super) omit: bool,
}

/// The reads that delivery schedules need from the store.
pub(super) trait DelayedMessageSource {
    type Record: AsRef<[u8]>;

    /// Returns the offset after the last message of a queue.
    fn queue_end(&self, topic: &str, queue_id: u32) -> u64;
    /// Returns the monotonic time of this moment. Planning waits for a thread and for the disk, so this time is later
    /// than the [`ClockReading`] that it was given.
    fn monotonic(&self) -> Duration;
    /// Returns the next places from an offset on; see [`QueueReader::places_from`].
    fn places_from(
        &self,
        topic: &str,
        queue_id: u32,
        from: u64,
        max: usize,
    ) -> Result<Vec<Place>, StoreError>;
    /// Returns the message at queue offset `offset`. `physical_offset` is a hint: if the record is not there, the log is searched
    /// for it. Returns `None` if the log no longer contains the message.
    ///
    /// # Errors
    /// The log cannot be read at the moment.
    fn read_message(
        &self,
        topic: &str,
        queue_id: u32,
        offset: u64,
        physical_offset: u64,
    ) -> Result<Option<Self::Record>, StoreError>;
    /// Returns timer messages in the order of delivery; see [`WaitingTimers::read_due`].
    fn timers_due(
        &self,
        after: (i64, u64),
        until_ms: i64,
        below_offset: u64,
        max: usize,
    ) -> Result<Vec<TimerEntry>, StoreError>;
    /// See [`WaitingTimers::next_due_ms`].
    fn next_timer_ms(&self, due_ms: i64, below_offset: u64) -> Result<Option<i64>, StoreError>;
    fn is_recalled(&self, message: Recall) -> bool;
    /// Returns true for a retry that an operator has skipped, or whose deleted group's topic is now another's.
    fn is_cancelled(&self, _message: &raftmq_message::RecordView<'_>) -> bool {
        false
    }
}

/// Reads from this member's store and timer index.
pub(super) struct StoreSource<'a> {
    pub(super) store: &'a Store,
    pub(super) timers: &'a WaitingTimers,
    pub(super) state: &'a State,
    pub(super) clock: &'a dyn Clock,
}

impl DelayedMessageSource for StoreSource<'_> {
    type Record = LogSlice;

    fn queue_end(&self, topic: &str, queue_id: u32) -> u64 {
        self.store.queue(topic, queue_id).map_or(0, |queue| queue.max_offset())
    }

    fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    fn places_from(
        &self,
        topic: &str,
        queue_id: u32,
        from: u64,
        max: usize,
    ) -> Result<Vec<Place>, StoreError> {
        QueueReader::of(self.store, self.state, topic, queue_id).places_from(from, max)
    }

    fn read_message(
        &self,
        topic: &str,
        queue_id: u32,
        offset: u64,
        physical_offset: u64,
    ) -> Result<Option<LogSlice>, StoreError> {
        let queue = QueueReader::of(self.store, self.state, topic, queue_id);
        // An expired message may still be in the log, but its recall may be forgotten.
        if offset >= queue.unexpired().start
            && let Some(found) = self.store.read_message(topic, queue_id, offset, physical_offset)?
        {
            return Ok(Some(found));
        }
        queue.carried_message(offset)
    }

    fn timers_due(
        &self,
        after: (i64, u64),
        until_ms: i64,
        below_offset: u64,
        max: usize,
    ) -> Result<Vec<TimerEntry>, StoreError> {
        self.timers.read_due(after, until_ms, below_offset, max)
    }

    fn next_timer_ms(&self, due_ms: i64, below_offset: u64) -> Result<Option<i64>, StoreError> {
        self.timers.next_due_ms(due_ms, below_offset)
    }

    /// A recall is forgotten once its message has expired without being carried.
    fn is_recalled(&self, message: Recall) -> bool {
        let queue = QueueReader::of(self.store, self.state, TIMER_TOPIC, 0);
        self.state.recalls.has(message)
            || message.offset < queue.unexpired().start && matches!(queue.place_at(message.offset), Ok(None))
    }

    fn is_cancelled(&self, message: &raftmq_message::RecordView<'_>) -> bool {
        let target = message.property(names::REAL_TOPIC).unwrap_or_default();
        super::waiting::is_withdrawn_from_level(self.state, message) || is_for_pops_only(self.state, target)
    }
}

/// Plans the delivery of delayed messages, one log entry at a time.
pub(super) trait DeliverySchedule {
    /// Returns the next action. Until [`delivery_applied`](Self::delivery_applied) is called, every call plans from the
    /// same progress.
    fn plan_delivery(
        &mut self,
        source: &impl DelayedMessageSource,
        redelivery: &Redelivery,
        now: &ClockReading,
        limit: DeliveryLimit,
    ) -> Result<DeliveryAction, StoreError>;

    /// Tells the schedule that the log entry with its last planned delivery has been applied.
    fn delivery_applied(&mut self);
}

/// The records of one delivery, while it is planned.
pub(super) struct DeliveryBatch<'a> {
    redelivery: &'a Redelivery,
    limit: DeliveryLimit,
    records: BytesMut,
    count: u32,
    /// The number of messages in the delivery, including skipped ones.
    processed: usize,
    light_bytes: usize,
}

impl<'a> DeliveryBatch<'a> {
    pub(super) fn new(redelivery: &'a Redelivery, limit: DeliveryLimit) -> Self {
        Self { redelivery, limit, records: BytesMut::new(), count: 0, processed: 0, light_bytes: 0 }
    }

    /// Adds the message at queue offset `offset`, whose record `read` loads. Returns `false` and adds nothing if that would
    /// exceed the [`DeliveryLimit`]. A message that cannot be delivered is skipped, but counts as processed.
    pub(super) fn push_message<R: AsRef<[u8]>>(
        &mut self,
        offset: u64,
        read: impl FnOnce() -> Result<Option<R>, StoreError>,
    ) -> Result<bool, StoreError> {
        if self.processed >= self.limit.messages {
            return Ok(false);
        }
        if !self.limit.omit {
            match self.encode(read()?) {
                Ok(true) => self.count += 1,
                Ok(false) => return Ok(false),
                Err(why) => {
                    tracing::warn!(
                        event = "delayed-message-skipped",
                        offset,
                        "a delayed message cannot be delivered and is skipped: {why}"
                    )
                }
            }
        }
        self.processed += 1;
        Ok(true)
    }

    /// Passes a message without delivering it. Returns `false` if that would exceed the [`DeliveryLimit`].
    pub(super) fn pass_message(&mut self) -> bool {
        let fits = self.processed < self.limit.messages;
        self.processed += usize::from(fits);
        fits
    }

    /// Appends the record of the delivered message. Returns `false` if the record exceeds the byte limit of the
    /// delivery.
    fn encode(&mut self, record: Option<impl AsRef<[u8]>>) -> Result<bool, RedeliveryError> {
        let record = record.ok_or(RedeliveryError::NotInLog)?;
        let record = RecordView::parse(record.as_ref())?;
        let light_bytes = self.light_bytes + light_bytes_of(&record);
        let bytes_max = match self.count {
            0 => usize::MAX,
            _ => self.limit.bytes.saturating_sub(self.records.len() + light_bytes),
        };
        let fits = self.redelivery.encode_record(&record, bytes_max, &mut self.records)?;
        if fits {
            self.light_bytes = light_bytes;
        }
        Ok(fits)
    }

    /// Returns the number of messages in the delivery, including skipped ones.
    pub(super) fn processed_count(&self) -> usize {
        self.processed
    }

    /// Returns the action that delivers this batch. `has_more` is true if more messages might be due already.
    pub(super) fn into_action(self, progress: DelayProgress, has_more: bool) -> DeliveryAction {
        let Self { records, count, light_bytes, .. } = self;
        DeliveryAction::Deliver(Delivery { records, count, progress, has_more, light_bytes })
    }
}

fn light_bytes_of(record: &RecordView<'_>) -> usize {
    if record.sys_flag() & sys_flag::IN_LIGHT_QUEUES == 0 {
        return 0;
    }
    let list = record.property(names::MULTI_DISPATCH).unwrap_or_default();
    list.len() + light_queues_in(list).len() * LIGHT_UNIT_BYTES
}
