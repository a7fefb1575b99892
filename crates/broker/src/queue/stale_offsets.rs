//! Recognizes the offsets that running consumers have kept from a deleted queue. In a new queue with the same name,
//! such an offset would hide the first messages. A consumer is sent back instead, which at worst repeats messages.
//!
//! Other offsets beyond the end of a queue are treated as in RocketMQ, because tools commit them on purpose.

use std::ops::Range;

use super::kind::QueueKind;
use super::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{BroadcasterKey, NewQueue, OffsetHolder, State};

/// The place of a consumer group in one queue.
pub(crate) struct GroupPlace<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
}

impl GroupPlace<'_> {
    fn stored(&self) -> Range<u64> {
        QueueReader::new(self.replica, self.topic, self.queue_id).unexpired()
    }

    /// Returns the offset up to which the consumer group is known to have consumed the present queue.
    fn proven_offset(&self, stored: &Range<u64>) -> u64 {
        let committed = self.replica.state().offsets.get(self.group, self.topic, self.queue_id);
        committed.filter(|offset| *offset <= stored.end).unwrap_or(0).max(stored.start)
    }

    fn old_offset(&self) -> Option<u64> {
        self.replica.state().removals.recent.old_offset(self.group, self.topic, self.queue_id)
    }

    /// Returns the offset at which a pull has to go on, if its own offset is from the deleted queue.
    pub(crate) fn restart_of_pull(&self, offset: u64) -> Option<u64> {
        let old_offset = self.old_offset()?;
        let stored = self.stored();
        if is_old(offset, old_offset, &stored) && self.proven_offset(&stored) == stored.start {
            return Some(stored.start);
        }
        self.replica.state().removals.recent.forget_offset(self.group, self.topic, self.queue_id);
        None
    }

    /// Like [`Self::restart_of_pull`], for a broadcasting consumer. Its offset in the deleted queue is unknown, so the
    /// consumer has to begin the new queue at its start. Only a consumer that has never read the deleted queue may instead begin
    /// at an offset that this member has told it.
    pub(crate) fn restart_of_broadcaster(
        &self,
        connection: u64,
        client_id: &str,
        offset: u64,
    ) -> Option<u64> {
        let recent = &self.replica.state().removals.recent;
        let broadcaster =
            OffsetHolder { group: self.group, client_id, topic: self.topic, queue_id: self.queue_id };
        let start = recent.awaits(broadcaster).then(|| self.stored().start)?;
        let asker = recent.asker(connection, self.topic, self.queue_id)?;
        let key = BroadcasterKey { group: self.group, topic: Some(self.topic), client_id };
        let has_old_offset = self.replica.state().broadcasters.has_read_before(key, asker.generation);
        if offset > start && (has_old_offset || !recent.queries.was_told(asker, offset)) {
            return Some(start);
        }
        recent.mark(broadcaster);
        None
    }

    /// Returns the offset at which a broadcasting consumer has to go on in a queue that was added after it had begun the topic.
    /// By default, the consumer would start at the end of that queue. Only the leader notes that the consumer has begun.
    pub(crate) fn restart_in_new_queue(
        &self,
        connection: u64,
        client_id: &str,
        offset: u64,
        is_leader: bool,
    ) -> Option<u64> {
        let State { broadcasters, broadcast_pulls, .. } = self.replica.state();
        let key = BroadcasterKey { group: self.group, topic: Some(self.topic), client_id };
        let queue = NewQueue { name: key.name(), queue_id: self.queue_id, connection };
        let Some(known) = broadcasters.get(&queue.name) else {
            if is_leader && broadcasters.has(&key.assigning_name()) {
                broadcast_pulls.note_assigned(queue.name);
            }
            return None;
        };
        let start = known.is_new_queue(self.queue_id).then(|| self.stored().start)?;
        if offset > start {
            // The deploy task may just have moved the queue into the table.
            let is_new = !broadcast_pulls.advance(&queue)
                && broadcasters.get(&queue.name)?.is_new_queue(self.queue_id);
            return is_new.then_some(start);
        }
        if is_leader {
            broadcast_pulls.begin(queue);
        }
        None
    }

    /// Returns the offset for a pull from beyond the end, if an earlier queue with this name was deleted.
    pub(crate) fn restart_beyond_end(&self) -> Option<u64> {
        self.replica.state().removals.recent.has(self.topic).then(|| self.proven_offset(&self.stored()))
    }

    /// Returns the offset to store for a consumer's commit.
    pub(crate) fn offset_to_commit(&self, offset: u64) -> u64 {
        if self.replica.state().removals.recent.has(self.topic) {
            let stored = self.stored();
            let proven = self.proven_offset(&stored);
            let is_stale = proven == stored.start
                && self.old_offset().is_some_and(|old_offset| is_old(offset, old_offset, &stored));
            return if offset > stored.end || is_stale { proven } else { offset };
        }
        // No tool commits ahead in a retry queue, so this needs no memory of its deletion.
        if QueueKind::of_topic(self.topic).is_retries() && self.replica.store().has_dispatched_all() {
            let stored = self.stored();
            return if offset > stored.end { stored.start } else { offset };
        }
        offset
    }
}

/// Returns true if a consumer that has not begun the new queue may have reached `offset` in the deleted one. A consumer
/// is often ahead of its last commit, and the new queue may have grown beyond its place already.
fn is_old(offset: u64, old_offset: u64, stored: &Range<u64>) -> bool {
    offset >= old_offset && offset > stored.start
}
