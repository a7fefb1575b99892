//! Finds the state of one message for one group. An offset beyond the message does not prove that it was
//! consumed, as a copy may have taken its place. The newest copy then decides.

use std::ops::Range;

use raftmq_archive::optional;
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, dlq_topic, group_of_dlq_topic, retry_topic};
use raftmq_store::{IndexFiles, LogSlice, StoreError};

use super::backlog::Backlog;
use super::children::{ChildBacklog, is_bound, is_owed};
use super::light::light_backlog;
use crate::produce::delay::waiting::still_waits;
use crate::produce::send::{origin_message_id, origin_topic};
use crate::queue::child_reader::ChildReader;
use crate::queue::light_queues::{light_queue, light_queues_of};
use crate::queue::message_search::{KeyQuery, find_archived};
use crate::queue::queues::read_all;
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{GroupTopic, RESEND_QUEUE_ID, addressee, popped_topic};
use crate::replica::Replica;
use crate::state::{LeaseTerms, PopQueue, State, child_flags, may_enter_children};

/// The search for a copy reads at most this many messages of one topic.
const CANDIDATES_MAX: usize = 1024;
/// Without a unique key, it reads this many archived messages of one queue.
const ARCHIVED_CANDIDATES_MAX: u64 = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConsumeState {
    Ready,
    InFlight,
    Retrying,
    /// A consumer has passed over the message, and it stays owed.
    Deferred,
    Dead,
    /// The message was consumed, filtered out or skipped.
    Passed,
}

/// Returns `None` if the state is unknown. May block on the disk.
pub fn consume_state_of(
    replica: &Replica,
    index: &IndexFiles,
    group: &str,
    message: &RecordView<'_>,
) -> Option<ConsumeState> {
    let consume_state = consume_state_of_record(replica, group, message).ok()?;
    if consume_state != ConsumeState::Passed {
        return Some(consume_state);
    }
    let state = replica.state();
    let Some(newest) = (CopySearch { replica, index, group, message }).newest()? else {
        return Some(consume_state);
    };
    let copy = RecordView::parse(&newest).ok()?;
    Some(match copy.topic() {
        SCHEDULE_TOPIC if still_waits(state, &copy) => ConsumeState::Retrying,
        SCHEDULE_TOPIC => ConsumeState::Passed,
        topic if topic == dlq_topic(group) => ConsumeState::Dead,
        _ => match consume_state_of_record(replica, group, &copy).ok()? {
            ConsumeState::Ready => ConsumeState::Retrying,
            other => other,
        },
    })
}

/// Returns the physical offset of a consumer group's newest copy of a message, if one is known. May block on the disk.
pub(crate) fn newest_copy_at(
    replica: &Replica,
    index: &IndexFiles,
    group: &str,
    message: &RecordView<'_>,
) -> Option<u64> {
    Some(CopySearch { replica, index, group, message }.newest()??.physical_offset())
}

/// Returns the topics in which a consumer group can have copies of a message.
pub fn topics_of_copies(state: &State, group: &str, message: &RecordView<'_>) -> Vec<String> {
    let mut topics: Vec<_> =
        GroupTopic { group, topic: popped_topic(group, message.topic()) }.queues(state).collect();
    topics.extend([retry_topic(group), dlq_topic(group), SCHEDULE_TOPIC.to_owned()]);
    topics.extend(topic_of_child_copies(message).map(str::to_owned));
    topics
}

/// Returns the topic that stores the copies with which a message, or its dead letter, enters a child again.
pub fn topic_of_child_copies<'a>(message: &RecordView<'a>) -> Option<&'a str> {
    Some(origin_topic(message)).filter(|topic| child_flags(message) != 0 && may_enter_children(topic))
}

/// Returns true if a record in one of the [`topics_of_copies`] is meant for this consumer group.
pub fn is_copy_for(group: &str, record: &RecordView<'_>) -> bool {
    match group_of_dlq_topic(record.topic()) {
        _ if record.topic() == SCHEDULE_TOPIC => {
            record.property(names::REAL_TOPIC) == Some(&retry_topic(group))
        }
        Some(owner) => owner == group,
        None => addressee(record) == Some(group),
    }
}

/// Returns the state of one record, whatever has become of its copies.
fn consume_state_of_record(
    replica: &Replica,
    group: &str,
    record: &RecordView<'_>,
) -> Result<ConsumeState, StoreError> {
    Ok(match lite_place(replica, group, record)? {
        Some((backlog, offset)) if offset >= backlog.next => ConsumeState::Ready,
        Some((backlog, offset)) if backlog.in_flight.contains(&offset) => ConsumeState::InFlight,
        _ if is_bound(replica, group, record.topic()) => ConsumeState::Passed,
        _ => consume_state_in_light_queues(replica, group, record)?
            .unwrap_or_else(|| consume_state_in_queue(replica, group, record)),
    })
}

/// Returns `None` unless the group reads the message through light queues only.
fn consume_state_in_light_queues(
    replica: &Replica,
    group: &str,
    message: &RecordView<'_>,
) -> Result<Option<ConsumeState>, StoreError> {
    let offsets = &replica.state().offsets;
    if offsets.get(group, message.topic(), message.queue_id().cast_unsigned()).is_some() {
        return Ok(None);
    }
    let mut consume_state = None;
    let named = light_queues_of(message);
    for name in named.into_iter().filter(|name| offsets.get(group, name, 0).is_some()) {
        let Some(backlog) = light_backlog(replica, group, name).transpose()? else { continue };
        match backlog.child.offset_of(message)? {
            Some(offset) if offset >= backlog.next => return Ok(Some(ConsumeState::Ready)),
            Some(offset) if backlog.in_flight.contains(&offset) => return Ok(Some(ConsumeState::InFlight)),
            Some(offset) if backlog.is_deferred(offset) => return Ok(Some(ConsumeState::Deferred)),
            Some(_) => consume_state = Some(ConsumeState::Passed),
            None => {}
        }
    }
    Ok(consume_state)
}

/// Returns a group's backlog in a message's lite topic, and the message's offset there. It is `None` unless
/// the group is owed that lite topic. May block on the disk.
pub fn lite_place<'a>(
    replica: &'a Replica,
    group: &str,
    message: &RecordView<'_>,
) -> Result<Option<(ChildBacklog<'a>, u64)>, StoreError> {
    let group = replica.state().groups.get(group);
    let lite = group.as_ref().and_then(|group| group.lite()).filter(|lite| lite.parent == message.topic());
    let Some((lite, name)) = lite.zip(message.property(names::LITE_TOPIC)) else { return Ok(None) };
    let child = replica.store().children().find(lite.parent, name);
    let Some(child) = child.filter(|child| is_owed(replica, lite, child)) else { return Ok(None) };
    let backlog = ChildBacklog::new(replica, lite, child)?;
    Ok(backlog.child.offset_of(message)?.map(|offset| (backlog, offset)))
}

/// Finds a group's lease of a message, in its own queue or in a child. Returns the queue and the offset that
/// the lease has. May block on the disk.
pub fn lease_of(
    replica: &Replica,
    group: &str,
    message: &RecordView<'_>,
) -> Result<Option<(PopQueue, u64, LeaseTerms)>, StoreError> {
    let topic = message.topic();
    let leases = places_of(replica, group, message)?.into_iter().filter_map(|(topic, queue_id, offset)| {
        let terms = replica.state().pops.get(group, topic, queue_id)?.get(offset)?;
        Some((PopQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id }, offset, terms))
    });
    // The list of messages in flight shows the same one of several leases.
    Ok(leases.max_by_key(|(queue, _, terms)| (queue.topic == topic, terms.visible_ms(), queue.topic.clone())))
}

/// Returns the topic, queue id and offset of each place in which a consumer group can read a message.
pub(super) fn places_of<'a>(
    replica: &Replica,
    group: &str,
    message: &RecordView<'a>,
) -> Result<Vec<(&'a str, u32, u64)>, StoreError> {
    let topic = message.topic();
    let mut places =
        vec![(topic, message.queue_id().cast_unsigned(), message.queue_offset().cast_unsigned())];
    if let Some((backlog, offset)) = lite_place(replica, group, message)? {
        places.push((topic, backlog.child.queue_id(), offset));
    }
    for name in light_queues_of(message) {
        if let Some(child) = light_queue(replica.store(), name) {
            places
                .extend(ChildReader::new(replica, child).offset_of(message)?.map(|offset| (name, 0, offset)));
        }
    }
    Ok(places)
}

fn consume_state_in_queue(replica: &Replica, group: &str, record: &RecordView<'_>) -> ConsumeState {
    let backlog = Backlog::replicated(replica, group, record.topic(), record.queue_id().cast_unsigned());
    match record.queue_offset().cast_unsigned() {
        offset if offset >= backlog.next => ConsumeState::Ready,
        offset if backlog.is_in_flight(offset) => ConsumeState::InFlight,
        offset if backlog.is_deferred(offset) => ConsumeState::Deferred,
        _ => ConsumeState::Passed,
    }
}

pub(super) struct CopySearch<'a> {
    pub(super) replica: &'a Replica,
    pub(super) index: &'a IndexFiles,
    pub(super) group: &'a str,
    pub(super) message: &'a RecordView<'a>,
}

impl CopySearch<'_> {
    /// Returns true if the index knows a later retry or dead letter that has expired or was deleted with its topic.
    pub(super) fn has_deleted_copy_after(&self, position: u64) -> bool {
        let store = self.replica.store();
        let topics = topics_of_copies(self.replica.state(), self.group, self.message);
        let mut candidates = topics.iter().filter_map(|topic| self.candidates(topic)).flatten();
        candidates.any(|at| at > position.max(store.expired_end()) && store.record_at(at).is_none())
    }

    /// Returns the newest copy if there is one; `None` if that is unknown.
    pub(super) fn newest(&self) -> Option<Option<LogSlice>> {
        let mut copies = Vec::new();
        for topic in topics_of_copies(self.replica.state(), self.group, self.message) {
            copies.extend(self.newest_in(&topic)?);
        }
        Some(copies.into_iter().max_by_key(LogSlice::physical_offset))
    }

    fn newest_in(&self, topic: &str) -> Option<Option<LogSlice>> {
        let positions = self.candidates(topic)?;
        let mut records = positions.iter().filter_map(|at| self.replica.store().record_at(*at));
        match records.find(|slice| RecordView::parse(slice).is_ok_and(|other| self.is_copy(topic, &other))) {
            Some(copy) => Some(Some(copy.into_slice())),
            None if positions.len() < CANDIDATES_MAX => optional(|| self.newest_archived_in(topic)),
            None => None,
        }
    }

    fn newest_archived_in(&self, topic: &str) -> Option<Option<LogSlice>> {
        if let Some(key) = self.message.property(names::UNIQ_KEY) {
            let query = KeyQuery::since(self.message, topic, key, 1);
            let (mut copies, is_partial) =
                find_archived(self.replica, &query, |other| self.is_copy(topic, other)).ok()?;
            return (!is_partial).then(|| copies.pop());
        }
        let mut later = Vec::new();
        for queue_id in self.queues_with_copies(topic) {
            let queue = QueueReader::new(self.replica, topic, queue_id);
            let Some((_, end)) = queue.archived() else { continue };
            let first = queue.offset_from(self.message.physical_offset().cast_unsigned()).ok()?;
            if first + ARCHIVED_CANDIDATES_MAX < end {
                return None;
            }
            later.extend(read_all((first..end).map(|offset| queue.unexpired_message(offset))).ok()?);
        }
        let is_copy =
            |slice: &LogSlice| RecordView::parse(slice).is_ok_and(|record| self.is_copy(topic, &record));
        Some(later.into_iter().flatten().filter(is_copy).max_by_key(LogSlice::physical_offset))
    }

    fn queues_with_copies(&self, topic: &str) -> Range<u32> {
        if topic_of_child_copies(self.message) == Some(topic) {
            return RESEND_QUEUE_ID..RESEND_QUEUE_ID + 1;
        }
        0..self.replica.state().topics.get(topic).map_or(0, |topic| topic.queues())
    }

    /// Returns the positions of later messages in the log that may be copies, the newest first.
    fn candidates(&self, topic: &str) -> Option<Vec<u64>> {
        let store = self.replica.store();
        if let Some(key) = self.message.property(names::UNIQ_KEY) {
            let since = (self.message.store_timestamp_ms(), i64::MAX);
            return self.index.query_with_repair(store, (topic, key), since, CANDIDATES_MAX).ok();
        }
        let mut positions = Vec::new();
        for queue in self.queues_with_copies(topic).filter_map(|queue_id| store.queue(topic, queue_id)) {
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
        // A client that sends a message back by itself names it by its unique key.
        let origin = origin_message_id(other);
        let is_same = origin == origin_message_id(self.message)
            || self.message.property(names::UNIQ_KEY) == Some(&origin);
        is_copy_for(self.group, other)
            && is_same
            && other.topic() == topic
            && other.physical_offset() > self.message.physical_offset()
    }
}
