//! Picks the timer messages with a topic or a key. Their index names neither, so this has to look at every message.

use std::collections::BTreeMap;

use raftmq_broker::queue::message_search::has_key;
use raftmq_message::RecordView;
use raftmq_store::{Store, TimerEntry};

/// The filter asks once for each part of the log of this size whether that part is in memory.
const PART_BYTES: u64 = 1 << 20;
/// A larger message that is not in memory passes the filter, and is then read properly.
const PEEKED_BYTES_MAX: usize = 4096;

/// The waiting messages that a list asks for.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted<'a> {
    pub(super) topic: Option<&'a str>,
    pub(super) key: Option<&'a str>,
}

impl Wanted<'_> {
    pub(super) fn is_everything(self) -> bool {
        self.topic.is_none() && self.key.is_none()
    }

    pub(super) fn matches(self, record: &RecordView<'_>) -> bool {
        self.topic.is_none_or(|topic| record.real_topic() == topic)
            && self.key.is_none_or(|key| has_key(record, key))
    }
}

pub(super) struct TimerFilter<'a> {
    store: &'a Store,
    wanted: Wanted<'a>,
    /// The number of bytes that are in memory from the start of a part on, by that start.
    bytes_in_memory: BTreeMap<u64, u64>,
}

impl<'a> TimerFilter<'a> {
    pub(super) fn new(store: &'a Store, wanted: Wanted<'a>) -> Self {
        Self { store, wanted, bytes_in_memory: BTreeMap::new() }
    }

    /// Returns false if a timer message is certainly not wanted. This costs a fraction of a verified read, and no system call
    /// for a message in memory.
    pub(super) fn may_match(&mut self, timer: &TimerEntry) -> bool {
        if self.wanted.is_everything() {
            return true;
        }
        let wanted = self.wanted;
        let may_match =
            |bytes: &[u8]| RecordView::parse(bytes).ok().is_none_or(|record| wanted.matches(&record));
        let size = timer.size as usize;
        if self.is_in_memory(timer)
            && let Some(bytes) = self.store.log().slice(timer.physical_offset, size)
        {
            return may_match(&bytes);
        }
        let mut buffer = [0; PEEKED_BYTES_MAX];
        let Some(bytes) = buffer.get_mut(..size) else { return true };
        !self.store.read_unverified(timer.physical_offset, bytes) || may_match(bytes)
    }

    fn is_in_memory(&mut self, timer: &TimerEntry) -> bool {
        let log = self.store.log();
        let at = timer.physical_offset;
        let start = (at - at % PART_BYTES).max(log.segment_start(at));
        let end = (start + PART_BYTES).min(log.segment_start(at) + log.segment_bytes()).min(log.end());
        let count = || log.bytes_in_memory(start, end.saturating_sub(start));
        at + u64::from(timer.size) <= start + *self.bytes_in_memory.entry(start).or_insert_with(count)
    }
}
