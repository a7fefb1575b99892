//! The next queue offset of every queue at the log's end, uncommitted entries included.
//!
//! A *command* is a change of the replicated state that is stored in the log.
//!
//! The leader assigns message positions by these offsets, and a follower checks the positions that it receives. Both advance the
//! offsets in log order, and a truncation reverts them. An entry that is refused leaves them unchanged.
//!
//! A command that drops a topic resets the topic's offsets to 0 at the command's position in the log. The old offsets are kept
//! until the command is dispatched, because until then a truncation may remove the command.

use std::collections::VecDeque;

use bytes::BytesMut;
use raftmq_message::record::{RecordView, patch_positions};
use raftmq_world::hash::HashMap;

use crate::error::StoreError;
use crate::log::topic_changes::{TopicChange, TopicChanges};
use crate::views::consume_queues::check_topic;

/// The largest queue id. RocketMQ's tools allow at most 65,535 queues per topic. The limit keeps a corrupt record from blowing up
/// the vectors that are indexed by queue id.
pub const QUEUE_ID_MAX: u32 = 65_535;

/// The queue offset of a message whose topic was dropped while the send was in flight. The message is in the log, but in no
/// queue, and its sender gets an error.
pub(crate) const NO_QUEUE_OFFSET: u64 = i64::MAX as u64;

#[derive(Debug, Default)]
pub(crate) struct QueueOffsets {
    topics: Vec<TopicOffsets>,
    by_name: HashMap<Box<str>, usize>,
    /// The index in `topics` of the topic that was looked up last. The next message of a batch usually has the same topic.
    recent: usize,
    /// The newest store timestamp seen, in ms since the epoch. *Invariant 6*: later messages never get an earlier one, whatever
    /// the clock of a new leader says, so that a queue can be searched by time.
    newest_ms: i64,
    /// The store timestamp of the last message in the log, in ms, or a lower value if it is unknown. The next message must not be
    /// older.
    last_ms: i64,
    /// The effects of commands in log order, so that a truncation can revert them.
    undo: VecDeque<UndoRecord>,
}

#[derive(Debug)]
struct TopicOffsets {
    name: Box<str>,
    /// The next queue offsets, indexed by queue id.
    next: Vec<u64>,
    /// True if the topic was dropped and not created again since. Only commands since startup count, because no older send can
    /// still be in flight.
    is_dropped: bool,
}

/// The state of a topic before a command changed it.
#[derive(Debug)]
struct UndoRecord {
    /// Physical offset of the command's frame.
    physical_offset: u64,
    topic: usize,
    was_dropped: bool,
    /// The old queue offsets, if the command reset them.
    next: Option<Vec<u64>>,
}

/// The position of a stored message, which never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessagePosition {
    /// Offset of the message in its queue.
    pub queue_offset: u64,
    /// Physical offset of the message's record in the log.
    pub physical_offset: u64,
}

impl MessagePosition {
    /// Returns whether the message is in its queue. It is not if its topic was dropped while the send was in flight.
    pub fn is_in_queue(&self) -> bool {
        self.queue_offset != NO_QUEUE_OFFSET
    }
}

impl QueueOffsets {
    /// Returns a copy without queues, which keeps the newest store timestamp.
    pub(crate) fn without_queues(&self) -> Self {
        Self { newest_ms: self.newest_ms, ..Self::default() }
    }

    /// Returns the next offset of a queue, which is 0 for a new one, and `true` if its topic is dropped. Refuses names and ids
    /// that no ConsumeQueue can have, so that dispatch never encounters them.
    fn next_offset_mut(&mut self, topic: &str, queue_id: i32) -> Result<(&mut u64, bool), StoreError> {
        let queue = u32::try_from(queue_id).ok().filter(|id| *id <= QUEUE_ID_MAX).ok_or_else(|| {
            StoreError::Illegal(format!(
                "queue id {queue_id} of topic {topic} is not within 0 to {QUEUE_ID_MAX}"
            ))
        })? as usize;
        if self.topics.get(self.recent).is_none_or(|recent| &*recent.name != topic) {
            self.recent = self.topic_index(topic)?;
        }
        let TopicOffsets { next, is_dropped, .. } = &mut self.topics[self.recent];
        if next.len() <= queue {
            next.resize(queue + 1, 0);
        }
        Ok((&mut next[queue], *is_dropped))
    }

    pub(crate) fn next_offset(&self, topic: &str, queue_id: u32) -> u64 {
        let next = self.by_name.get(topic).and_then(|at| self.topics[*at].next.get(queue_id as usize));
        next.copied().unwrap_or(0)
    }

    /// Returns the topic's index in `topics`, adding the topic if it is new.
    fn topic_index(&mut self, name: &str) -> Result<usize, StoreError> {
        if let Some(&at) = self.by_name.get(name) {
            return Ok(at);
        }
        check_topic(name)?;
        let at = self.topics.len();
        self.topics.push(TopicOffsets { name: name.into(), next: Vec::new(), is_dropped: false });
        self.by_name.insert(name.into(), at);
        Ok(at)
    }

    /// Sets a queue's next offset during recovery.
    pub(crate) fn set_next_offset(
        &mut self,
        topic: &str,
        queue_id: u32,
        next: u64,
    ) -> Result<(), StoreError> {
        let queue_id = i32::try_from(queue_id).unwrap_or(-1);
        *self.next_offset_mut(topic, queue_id)?.0 = next;
        Ok(())
    }

    /// Returns the store timestamp of the last message in the log, in ms, or a lower value if it is unknown.
    pub(crate) fn last_timestamp_ms(&self) -> i64 {
        self.last_ms
    }

    /// Returns the newest store timestamp seen, in ms, or 0 without messages.
    pub(crate) fn newest_timestamp_ms(&self) -> i64 {
        self.newest_ms
    }

    /// Applies the topic creations and deletions that `changes` decodes from the command at `physical_offset`. Every member must
    /// do this identically, so that their logs stay identical (*Invariant 1*).
    pub(crate) fn change_topics(&mut self, physical_offset: u64, command: &[u8], changes: TopicChanges) {
        if !command.is_empty() {
            changes(command, &mut |change| self.change_topic(physical_offset, change));
        }
    }

    fn change_topic(&mut self, physical_offset: u64, change: TopicChange<'_>) {
        let (topic, is_dropped) = match change {
            // `topic_index` fails only for an invalid name. No such topic can have offsets, so the change is ignored.
            TopicChange::Dropped(name) => (self.topic_index(name).ok(), true),
            TopicChange::Created(name) => (self.by_name.get(name).copied(), false),
        };
        let Some(topic) = topic.filter(|topic| is_dropped || self.topics[*topic].is_dropped) else { return };
        let offsets = &mut self.topics[topic];
        let next = is_dropped.then(|| std::mem::take(&mut offsets.next));
        let was_dropped = std::mem::replace(&mut offsets.is_dropped, is_dropped);
        self.undo.push_back(UndoRecord { physical_offset, topic, was_dropped, next });
    }

    /// Reverts the topic changes of all commands from `physical_offset` on. The offsets of messages are not reverted: see
    /// [`revert_records`](Self::revert_records).
    pub(crate) fn undo_topic_changes(&mut self, physical_offset: u64) {
        while self.undo.back().is_some_and(|undo| undo.physical_offset >= physical_offset)
            && let Some(undo) = self.undo.pop_back()
        {
            let offsets = &mut self.topics[undo.topic];
            offsets.is_dropped = undo.was_dropped;
            offsets.next = undo.next.unwrap_or_else(|| std::mem::take(&mut offsets.next));
        }
    }

    /// Makes the topic changes of all commands below `physical_offset` final, because they are committed.
    pub(crate) fn commit_topic_changes(&mut self, physical_offset: u64) {
        while self.undo.front().is_some_and(|undo| undo.physical_offset < physical_offset) {
            self.undo.pop_front();
        }
    }

    /// Called once recovery has seen all messages in the log, so that the newest timestamp seen is that of the last message.
    pub(crate) fn finish_recovery(&mut self) {
        self.last_ms = self.newest_ms;
    }

    /// Records the store timestamp of a message.
    pub(crate) fn observe_timestamp(&mut self, store_timestamp_ms: i64) {
        self.newest_ms = self.newest_ms.max(store_timestamp_ms);
    }

    /// Assigns the positions of new messages on the leader (*invariant 2*). Writes queue offset, physical offset and store
    /// timestamp into each record of `pieces`, which will be stored back to back from `physical_offset` on. If `is_from_client`
    /// is true, messages of a dropped topic get no queue offset: their senders saw the old topic, and a new topic of that name
    /// must start empty.
    ///
    /// # Errors
    /// A record is invalid. The offsets and `positions` are then unchanged, but some records in `pieces` may have been modified.
    pub(crate) fn assign_positions(
        &mut self,
        pieces: &mut [BytesMut],
        physical_offset: u64,
        store_timestamp_ms: i64,
        is_from_client: bool,
        positions: &mut Vec<MessagePosition>,
    ) -> Result<(), StoreError> {
        let (before, last_ms) = (positions.len(), self.last_ms);
        let store_timestamp_ms = self.newest_ms.max(store_timestamp_ms);
        let mut start = physical_offset;
        for n in 0..pieces.len() {
            if let Err((at, e)) = self.assign_piece_positions(
                &mut pieces[n],
                start,
                store_timestamp_ms,
                is_from_client,
                positions,
            ) {
                positions.truncate(before);
                for done in &pieces[..n] {
                    self.revert_records(done, &[])?;
                }
                self.revert_records(&pieces[n][..at], &[])?;
                self.last_ms = last_ms;
                return Err(e);
            }
            start += pieces[n].len() as u64;
        }
        (self.newest_ms, self.last_ms) = (store_timestamp_ms, store_timestamp_ms);
        Ok(())
    }

    /// Assigns the positions for one buffer of records. An error includes the byte offset of the refused record in `records`.
    fn assign_piece_positions(
        &mut self,
        records: &mut [u8],
        physical_offset: u64,
        store_timestamp_ms: i64,
        is_from_client: bool,
        positions: &mut Vec<MessagePosition>,
    ) -> Result<(), (usize, StoreError)> {
        let mut at = 0;
        while at < records.len() {
            let here = physical_offset + at as u64;
            let record = RecordView::parse(&records[at..]).map_err(|e| (at, bad_record_error(here, &e)))?;
            let size = record.total_size();
            let (next, is_dropped) =
                self.next_offset_mut(record.topic(), record.queue_id()).map_err(|e| (at, e))?;
            let is_topic_dropped = is_from_client && is_dropped;
            let queue_offset = if is_topic_dropped { NO_QUEUE_OFFSET } else { *next };
            let position = MessagePosition { queue_offset, physical_offset: here };
            patch_positions(&mut records[at..], queue_offset, here, store_timestamp_ms)
                .map_err(|e| (at, bad_record_error(here, &e)))?;
            *next += u64::from(!is_topic_dropped);
            positions.push(position);
            at += size;
        }
        Ok(())
    }

    /// Checks the positions and store timestamps of messages on a follower (*invariants 2 and 6*): they must follow on from those
    /// already in this log. Messages without a queue offset are exempt. Returns the number of records.
    ///
    /// # Errors
    /// A record is invalid or does not continue this log. The queue offsets are then unchanged.
    pub(crate) fn check_records(&mut self, records: &[u8], physical_offset: u64) -> Result<u32, StoreError> {
        let (mut at, mut count, last_ms) = (0, 0, self.last_ms);
        while at < records.len() {
            match self.check_record(&records[at..], physical_offset + at as u64) {
                Ok(size) => at += size,
                Err(e) => {
                    self.revert_records(&records[..at], &[])?;
                    self.last_ms = last_ms;
                    return Err(e);
                }
            }
            count += 1;
        }
        Ok(count)
    }

    /// Checks the offsets and store timestamp of the first record in `bytes`, and advances its queue's next offset if the record
    /// has a queue offset. Returns the record's size in bytes.
    fn check_record(&mut self, bytes: &[u8], physical_offset: u64) -> Result<usize, StoreError> {
        let record = RecordView::parse(bytes).map_err(|e| bad_record_error(physical_offset, &e))?;
        if record.physical_offset() as u64 != physical_offset {
            return Err(StoreError::Divergence(format!(
                "the record at physical offset {physical_offset} says it stands at {}",
                record.physical_offset()
            )));
        }
        let (stored_ms, last_ms) = (record.store_timestamp_ms(), self.last_ms);
        if stored_ms < last_ms {
            return Err(StoreError::Divergence(format!(
                "the record at physical offset {physical_offset} has store timestamp {stored_ms}, but \
                 the message before it has {last_ms}"
            )));
        }
        let (next, _) = self.next_offset_mut(record.topic(), record.queue_id())?;
        let queue_offset = record.queue_offset() as u64;
        if ![*next, NO_QUEUE_OFFSET].contains(&queue_offset) {
            return Err(StoreError::Divergence(format!(
                "the record at physical offset {physical_offset} has queue offset {} in queue {} of topic \
                 {}, but the next offset of that queue is {next}",
                record.queue_offset(),
                record.queue_id(),
                record.topic(),
            )));
        }
        *next += u64::from(queue_offset != NO_QUEUE_OFFSET);
        self.last_ms = stored_ms;
        self.observe_timestamp(stored_ms);
        Ok(record.total_size())
    }

    /// Reverts the offsets to their state before `records` were appended. Records of the topics in `reverted_topics` are skipped,
    /// because the caller has already restored those topics' offsets.
    pub(crate) fn revert_records(
        &mut self,
        records: &[u8],
        reverted_topics: &[String],
    ) -> Result<(), StoreError> {
        self.last_ms = 0;
        let mut at = 0;
        while at < records.len() {
            let record = RecordView::parse(&records[at..]).map_err(|e| bad_record_error(at as u64, &e))?;
            if reverted_topics.is_empty() || reverted_topics.iter().all(|topic| topic != record.topic()) {
                // A message that is in no queue has `NO_QUEUE_OFFSET`, the largest possible offset, so `min` ignores it.
                let (next, _) = self.next_offset_mut(record.topic(), record.queue_id())?;
                *next = (*next).min(record.queue_offset() as u64);
            }
            at += record.total_size();
        }
        Ok(())
    }
}

fn bad_record_error(physical_offset: u64, error: &dyn std::fmt::Display) -> StoreError {
    StoreError::Illegal(format!("message record at physical offset {physical_offset}: {error}"))
}

#[cfg(test)]
pub(crate) mod tests {
    use raftmq_message::RecordParts;

    use super::*;

    /// Returns a record of topic `t`, queue 0, without positions.
    pub(crate) fn test_record() -> Vec<u8> {
        let host = std::net::SocketAddr::from(([127, 0, 0, 1], 1));
        let parts = RecordParts {
            topic: "t",
            queue_id: 0,
            flag: 0,
            sys_flag: 0,
            born_timestamp_ms: 0,
            born_host: host,
            store_host: host,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body: b"body",
            properties: &[],
        };
        let mut bytes = Vec::new();
        parts.encode_into(&mut bytes).unwrap();
        bytes
    }

    /// Returns a test record to which `offsets` has assigned its positions, as a leader would at physical offset `at` and time
    /// `now_ms`.
    fn place_record(offsets: &mut QueueOffsets, at: u64, now_ms: i64) -> BytesMut {
        let mut pieces = [BytesMut::from(&test_record()[..])];
        offsets.assign_positions(&mut pieces, at, now_ms, true, &mut Vec::new()).unwrap();
        let [piece] = pieces;
        piece
    }

    #[test]
    fn follower_refuses_earlier_store_timestamp() {
        let (mut leader, mut follower) = (QueueOffsets::default(), QueueOffsets::default());
        let first = place_record(&mut leader, 0, 100);
        let end = first.len() as u64;
        let mut second = place_record(&mut leader, end, 50);
        follower.check_records(&first, 0).unwrap();
        patch_positions(&mut second, 1, end, 99).unwrap();
        assert!(matches!(follower.check_records(&second, end), Err(StoreError::Divergence(_))));
        assert!(matches!(follower.check_records(&second, end), Err(StoreError::Divergence(_))));
        // Once the first message (timestamp 100) has been truncated away, timestamp 99 is acceptable.
        follower.revert_records(&first, &[]).unwrap();
        patch_positions(&mut second, 0, end, 99).unwrap();
        follower.check_records(&second, end).unwrap();
        assert!(follower.newest_ms == 100 && leader.newest_ms == 100);
    }
}
