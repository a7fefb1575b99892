//! An in-memory log of delayed messages for the tests of delivery schedules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_message::topic::TIMER_TOPIC;
use raftmq_message::{RecordIter, RecordParts, RecordView, record, timer};
use raftmq_store::{StoreError, TimerEntry, Unit};

use super::redelivery::Redelivery;
use super::schedule::{DelayedMessageSource, Delivery, DeliveryLimit};
use crate::state::parcel::Place;

/// The timer index groups messages by due time into slots of this length (one minute).
const TIMER_SLOT_MS: i64 = 60_000;

pub(super) const REDELIVERY: Redelivery = Redelivery {
    topics: None,
    store_host: std::net::SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1),
};

pub(super) fn delivery_limit(messages: usize) -> DeliveryLimit {
    DeliveryLimit { messages, bytes: 1 << 20, omit: false }
}

/// Returns an encoded record with these properties and the number 0 as its body.
pub(super) fn delayed_record(topic: &str, queue_id: i32, properties: &str) -> Vec<u8> {
    numbered_record(topic, queue_id, properties, 0)
}

/// Returns an encoded record with these properties and `number` as its body.
pub(super) fn numbered_record(topic: &str, queue_id: i32, properties: &str, number: u64) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    let light_flag = if properties.contains("%LMQ%") { record::sys_flag::IN_LIGHT_QUEUES } else { 0 };
    let parts = RecordParts {
        topic,
        queue_id,
        flag: 7,
        sys_flag: record::sys_flag::COMPRESSED | light_flag,
        born_timestamp_ms: 1_700_000_000_001,
        born_host: "10.1.2.3:4567".parse().unwrap(),
        store_host: "10.0.0.1:10911".parse().unwrap(),
        reconsume_times: 3,
        prepared_transaction_offset: 0,
        body: &number.to_be_bytes(),
        properties: &[properties],
    };
    parts.encode_into(&mut bytes).unwrap();
    bytes.to_vec()
}

/// An in-memory substitute for the commit log, the ConsumeQueues and the timer index.
#[derive(Debug, Default)]
pub(super) struct MemoryLog {
    queues: BTreeMap<(String, u32), Vec<Unit>>,
    records: BTreeMap<u64, Vec<u8>>,
    timers: BTreeSet<TimerEntry>,
    /// The timer index has dropped its entries for messages that are due before this time.
    indexed_from_ms: i64,
    /// This many messages at the end of each queue are not visible in its ConsumeQueue yet, although the timer index
    /// has them.
    pub(super) unpublished: u64,
    /// If true, reading a queue fails.
    pub(super) fails: bool,
    /// The monotonic time at which the log is read, if that is later than the clock reading of the planning.
    pub(super) read_at: Duration,
}

impl MemoryLog {
    /// Drops the one-minute slots of the timer index that end before `due_ms`, as every member does after a delivery.
    pub(super) fn drop_timers_before(&mut self, due_ms: i64) {
        self.indexed_from_ms = self.indexed_from_ms.max(slot_start_ms(due_ms));
    }

    /// Rebuilds the timer index, like a member that has lost its index. This brings back the one-minute slots that were
    /// dropped.
    pub(super) fn rebuild_timer_index(&mut self) {
        (self.indexed_from_ms, self.unpublished) = (0, 0);
    }

    fn indexed_timers(&self) -> impl Iterator<Item = &TimerEntry> {
        self.timers.iter().filter(|entry| entry.due_ms >= self.indexed_from_ms)
    }

    /// Changes the ConsumeQueue unit of a message, as a faulty disk may do.
    pub(super) fn corrupt_queue_unit(
        &mut self,
        topic: &str,
        queue_id: u32,
        offset: u64,
        change: impl Fn(&mut Unit),
    ) {
        change(&mut self.queues.get_mut(&(topic.to_owned(), queue_id)).unwrap()[offset as usize]);
    }

    /// Appends a message with its queue offset as the body.
    pub(super) fn append_message(&mut self, topic: &str, queue_id: u32, stored_ms: i64, properties: &str) {
        let queue = self.queues.entry((topic.to_owned(), queue_id)).or_default();
        let queue_offset = queue.len() as u64;
        let physical_offset = self.records.len() as u64 * 1000;
        let mut bytes = numbered_record(topic, queue_id as i32, properties, queue_offset);
        record::patch_positions(&mut bytes, queue_offset, physical_offset, stored_ms).unwrap();
        let (size, due_ms) = (bytes.len() as u32, timer::due_ms(properties));
        queue.push(Unit { physical_offset, size, tags_code: due_ms });
        if topic == TIMER_TOPIC {
            self.timers.insert(TimerEntry { due_ms, queue_offset, physical_offset, size });
        }
        self.records.insert(physical_offset, bytes);
    }
}

impl DelayedMessageSource for MemoryLog {
    type Record = Vec<u8>;

    fn is_recalled(&self, _: crate::state::Recall) -> bool {
        false
    }

    fn queue_end(&self, topic: &str, queue_id: u32) -> u64 {
        let len = self.queues.get(&(topic.to_owned(), queue_id)).map_or(0, |queue| queue.len() as u64);
        len.saturating_sub(self.unpublished)
    }

    fn monotonic(&self) -> Duration {
        self.read_at
    }

    fn places_from(
        &self,
        topic: &str,
        queue_id: u32,
        from: u64,
        max: usize,
    ) -> Result<Vec<Place>, StoreError> {
        if self.fails {
            return Err(StoreError::Illegal("the disk fails".to_owned()));
        }
        let end = self.queue_end(topic, queue_id).min(from.saturating_add(max as u64));
        let queue = self.queues.get(&(topic.to_owned(), queue_id));
        let units = queue.into_iter().flatten().skip(from as usize);
        Ok((from..end).zip(units).map(|(offset, unit)| Place::of_unit(offset, *unit)).collect())
    }

    fn read_message(
        &self,
        topic: &str,
        queue_id: u32,
        offset: u64,
        physical_offset: u64,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        let is_wanted = |bytes: &&Vec<u8>| {
            let record = RecordView::parse(bytes).unwrap();
            (record.topic(), record.queue_id(), record.queue_offset())
                == (topic, queue_id as i32, offset as i64)
        };
        let hinted = self.records.get(&physical_offset).filter(is_wanted);
        Ok(hinted.or_else(|| self.records.values().find(is_wanted)).cloned())
    }

    fn timers_due(
        &self,
        after: (i64, u64),
        until_ms: i64,
        below_offset: u64,
        max: usize,
    ) -> Result<Vec<TimerEntry>, StoreError> {
        let wanted = |entry: &&TimerEntry| {
            (entry.due_ms, entry.queue_offset) > after
                && entry.due_ms <= until_ms
                && entry.queue_offset < below_offset
        };
        Ok(self.indexed_timers().filter(wanted).take(max).copied().collect())
    }

    fn next_timer_ms(&self, due_ms: i64, _: u64) -> Result<Option<i64>, StoreError> {
        let next = self.indexed_timers().find(|entry| entry.due_ms >= slot_start_ms(due_ms));
        Ok(next.map(|entry| slot_start_ms(entry.due_ms)))
    }
}

fn slot_start_ms(due_ms: i64) -> i64 {
    due_ms.max(0) / TIMER_SLOT_MS * TIMER_SLOT_MS
}

/// Returns the original queue offsets of delivered messages, in the order of delivery.
pub(super) fn delivered_offsets(delivery: &Delivery) -> Vec<u64> {
    let offsets: Vec<_> = RecordIter::new(&delivery.records)
        .map(|record| u64::from_be_bytes(record.unwrap().body().try_into().unwrap()))
        .collect();
    assert_eq!(offsets.len(), delivery.count as usize);
    offsets
}
