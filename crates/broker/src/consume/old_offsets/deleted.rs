//! Recognizes the offsets that running consumers have kept from a deleted queue. In a new queue with the same name,
//! such an offset would hide the first messages.
//!
//! Other offsets beyond the end of a queue are treated as in RocketMQ, because tools commit them on purpose.

use std::ops::Range;

use super::held::HeldOffset;
use super::place::{FETCHED_SPAN_MAX, GroupPlace, PullClient, PullPosition, Requester};
use crate::queue::QueueKind;
use crate::replica::ReadRole;

impl<'a> GroupPlace<'a> {
    /// Returns the offset up to which the consumer group is known to have consumed the present queue.
    fn proven_offset(&self, stored: &Range<u64>) -> u64 {
        self.committed().unwrap_or(0).max(stored.start)
    }

    fn old_offset(&self) -> Option<u64> {
        self.recent().old_offset(self.group, self.topic, self.queue_id)
    }

    /// Returns the offset at which a pull has to go on, if its own offset is from the deleted queue.
    pub(crate) fn restart_after_deletion(&self, offset: u64) -> Option<u64> {
        let old_offset = self.old_offset()?;
        let stored = self.stored();
        if is_old(offset, old_offset, &stored) && self.proven_offset(&stored) == stored.start {
            return Some(stored.start);
        }
        self.recent().forget_offset(self.group, self.topic, self.queue_id);
        None
    }

    /// Returns a member's offset and its group's old one, until the group is far beyond that. One member that has begun the new
    /// queue proves nothing about the others.
    fn watched_member(&self) -> Option<(HeldOffset<'a>, u64)> {
        let old_offset = self.recent().offset_at_deletion(self.group, self.topic, self.queue_id)?;
        if self.proven_offset(&self.stored()) >= old_offset.saturating_add(FETCHED_SPAN_MAX) {
            return None;
        }
        let name = self.client_id().map(|id| id.to_string());
        Some((self.held_offset(self.topic, self.recent().generation(self.topic)?, name), old_offset))
    }

    fn is_unproven(&self, held: &HeldOffset<'_>, offset: u64) -> bool {
        offset > self.proven_offset(&self.stored()) && !held.is_trusted(offset) && !held.was_told(offset)
    }

    /// In a consumer group without members, a tool can use any offset but the old one.
    fn may_be_member(&self, held: &HeldOffset<'_>) -> bool {
        match self.requester {
            Requester::Member => true,
            Requester::Alike if held.has_member_begun() => true,
            _ => self.clients.member_count(self.group) > 0,
        }
    }

    /// Like [`Self::restart_after_deletion`], but also for a member that returns after another one has begun.
    pub(super) fn restart_of_member(&self, PullPosition { offset, client, .. }: PullPosition) -> Option<u64> {
        let restart = self.restart_after_deletion(offset);
        let Some((held, old_offset)) = self.watched_member() else { return restart };
        let is_lite = client == PullClient::LitePull;
        if restart.is_none() && !(self.is_unproven(&held, offset) && self.may_be_member(&held)) {
            held.accept(offset);
            held.note_member();
            return None;
        }
        // After a failover, most consumers pull before their heartbeats. While its commits are ignored, the verdict can wait.
        if restart.is_none() && held.name.is_none() && offset != old_offset && offset <= self.stored().end {
            if self.requester != Requester::Alike {
                held.doubt_on_connection(None);
            }
            return None;
        }
        if is_lite {
            // A late member may have lost the queue to another one before the deletion, and so be behind its group.
            let first = if restart.is_some() { old_offset } else { offset.saturating_sub(FETCHED_SPAN_MAX) };
            held.doubt_commits(first..=offset);
        }
        Some(self.proven_offset(&self.stored()))
    }

    /// Like [`Self::restart_after_deletion`], for a broadcasting consumer. Its offset in the deleted queue is unknown, so the
    /// consumer has to begin the new queue at its start. Only a consumer that has never read the deleted queue may instead begin
    /// at an offset that this member has told it.
    pub(super) fn restart_of_broadcaster(
        &self,
        client_id: &str,
        PullPosition { offset, role, client, .. }: PullPosition,
    ) -> Option<u64> {
        let generation = self.recent().generation(self.topic)?;
        let held = self.held_offset(self.topic, generation, Some(client_id.to_owned()));
        let start = self.stored().start;
        if offset <= start
            || held.is_trusted(offset)
            || held.was_told(offset) && !self.has_broadcast_before(generation)
        {
            held.accept(offset);
            return None;
        }
        if role == ReadRole::Leader && (client == PullClient::LitePull || self.was_reset()) {
            let unprocessed = if client == PullClient::LitePull { FETCHED_SPAN_MAX } else { 0 };
            held.doubt_file(offset.saturating_sub(unprocessed)..=offset);
        }
        Some(start)
    }

    /// Returns the offset for a pull from beyond the end, if an earlier queue with this name was deleted.
    pub(crate) fn restart_beyond_end(&self) -> Option<u64> {
        self.recent().has(self.topic).then(|| self.proven_offset(&self.stored()))
    }

    /// Returns true if a tool may commit this offset, although a member may not.
    pub(crate) fn is_only_for_tools(&self, offset: u64) -> bool {
        self.watched_member().is_some_and(|(held, old_offset)| {
            held.has_member_begun()
                && self.is_unproven(&held, offset)
                && offset <= self.stored().end
                && offset != old_offset
                && !held.is_doubted_on_connection()
                && self.clients.member_count(self.group) == 0
        })
    }

    pub(super) fn commit_after_deletion(&self, offset: u64) -> u64 {
        if self.recent().has(self.topic) {
            let stored = self.stored();
            let proven = self.proven_offset(&stored);
            let is_stale = proven == stored.start
                && self.old_offset().is_some_and(|old_offset| is_old(offset, old_offset, &stored));
            let is_late = self.watched_member().is_some_and(|(held, old_offset)| {
                held.rejects_commit(offset)
                    || self.is_unproven(&held, offset)
                        && (offset == old_offset
                            || held.is_doubted_on_connection()
                            || self.may_be_member(&held))
            });
            return if offset > stored.end || is_stale || is_late { proven } else { offset };
        }
        // No tool commits ahead in a retry queue, so this needs no memory of its deletion.
        if QueueKind::of_topic(self.topic).is_retries() && self.queue().is_beyond_end(offset) {
            return self.proven_offset(&self.stored());
        }
        offset
    }
}

/// Returns true if a consumer that has not begun the new queue may have reached `offset` in the deleted one. A consumer
/// is often ahead of its last commit, and the new queue may have grown beyond its place already.
fn is_old(offset: u64, old_offset: u64, stored: &Range<u64>) -> bool {
    offset >= old_offset && offset > stored.start
}
