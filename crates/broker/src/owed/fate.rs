//! Finds the state of one message for one group. An offset beyond the message does not prove that it was
//! consumed, as a copy may have taken its place. The newest copy then decides.

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, dlq_topic, retry_topic};
use raftmq_store::{IndexFiles, LogSlice};

use super::backlog::Backlog;
use crate::replica::Replica;
use crate::retry_queues::{Pair, addressee, popped_topic};
use crate::send::origin_message_id;

/// The search for a copy reads at most this many messages of one topic.
const CANDIDATES_MAX: usize = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    Ready,
    InFlight,
    Retrying,
    Dead,
    /// The message was consumed, filtered out or skipped.
    Passed,
}

/// Returns `None` if the state is unknown. May block on the disk.
pub fn fate_of(replica: &Replica, index: &IndexFiles, group: &str, message: &RecordView<'_>) -> Option<Fate> {
    let fate = fate_in_queue(replica, group, message);
    if fate != Fate::Passed {
        return Some(fate);
    }
    let state = replica.state();
    let search = CopySearch { replica, index, group, message };
    let popped = Pair { group, topic: popped_topic(group, message.topic()) };
    let others = [retry_topic(group), dlq_topic(group), SCHEDULE_TOPIC.to_owned()];
    let mut copies = Vec::new();
    for topic in popped.queues(state).chain(others) {
        copies.extend(search.newest_in(&topic)?);
    }
    let Some(newest) = copies.iter().max_by_key(|copy| copy.physical_offset()) else { return Some(fate) };
    let copy = RecordView::parse(newest).ok()?;
    let is_waiting = || {
        let next = state.delay.next_offset_of_level(copy.queue_id().cast_unsigned() + 1);
        copy.queue_offset().cast_unsigned() >= next && !state.retry_cutoffs.cancel(&copy)
    };
    Some(match copy.topic() {
        SCHEDULE_TOPIC if is_waiting() => Fate::Retrying,
        SCHEDULE_TOPIC => Fate::Passed,
        topic if topic == dlq_topic(group) => Fate::Dead,
        _ => match fate_in_queue(replica, group, &copy) {
            Fate::Ready => Fate::Retrying,
            other => other,
        },
    })
}

fn fate_in_queue(replica: &Replica, group: &str, record: &RecordView<'_>) -> Fate {
    let backlog = Backlog::replicated(replica, (group, record.topic(), record.queue_id().cast_unsigned()));
    match record.queue_offset().cast_unsigned() {
        offset if offset >= backlog.next => Fate::Ready,
        offset if backlog.is_in_flight(offset) => Fate::InFlight,
        _ => Fate::Passed,
    }
}

struct CopySearch<'a> {
    replica: &'a Replica,
    index: &'a IndexFiles,
    group: &'a str,
    message: &'a RecordView<'a>,
}

impl CopySearch<'_> {
    /// Returns the newest copy in a topic if there is one; `None` if that is unknown.
    fn newest_in(&self, topic: &str) -> Option<Option<LogSlice>> {
        let positions = self.candidates(topic)?;
        let mut records = positions.iter().filter_map(|at| self.replica.store().record_at(*at));
        match records.find(|slice| RecordView::parse(slice).is_ok_and(|other| self.is_copy(topic, &other))) {
            Some(copy) => Some(Some(copy.into_slice())),
            None => (positions.len() < CANDIDATES_MAX).then_some(None),
        }
    }

    /// Returns the positions of later messages that may be copies, the newest first.
    fn candidates(&self, topic: &str) -> Option<Vec<u64>> {
        let store = self.replica.store();
        if let Some(key) = self.message.property(names::UNIQ_KEY) {
            let since = (self.message.store_timestamp_ms(), i64::MAX);
            return self.index.query_with_repair(store, (topic, key), since, CANDIDATES_MAX).ok();
        }
        let queues = self.replica.state().topics.get(topic).map_or(0, |topic| topic.queues());
        let mut positions = Vec::new();
        for queue in (0..queues).filter_map(|queue_id| store.queue(topic, queue_id)) {
            let later = queue.offset_from(self.message.physical_offset().cast_unsigned()).ok()?;
            let first = later.max(queue.max_offset().saturating_sub(CANDIDATES_MAX as u64));
            let units = queue.try_read(first, CANDIDATES_MAX).ok()?;
            positions.extend(units.iter().map(|unit| unit.physical_offset));
        }
        positions.sort_unstable_by(|a, b| b.cmp(a));
        positions.truncate(CANDIDATES_MAX);
        Some(positions)
    }

    fn is_copy(&self, topic: &str, other: &RecordView<'_>) -> bool {
        let is_for_group = match topic {
            SCHEDULE_TOPIC => other.property(names::REAL_TOPIC) == Some(&retry_topic(self.group)),
            _ => addressee(other).is_none_or(|group| group == self.group),
        };
        // A client that sends a message back by itself names it by its unique key.
        let origin = origin_message_id(other);
        let is_same = origin == origin_message_id(self.message)
            || self.message.property(names::UNIQ_KEY) == Some(&origin);
        is_for_group
            && is_same
            && other.topic() == topic
            && other.physical_offset() > self.message.physical_offset()
    }
}
