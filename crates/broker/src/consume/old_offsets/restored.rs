//! Recognizes the offsets that consumers have kept from before a restore or a recovery. A consumer that has read 20 messages which
//! are now lost would skip the 20 that take their offsets.

use raftmq_message::topic::is_system_group;

use super::held::HeldOffset;
use super::place::{FETCHED_SPAN_MAX, GroupPlace, PullClient, PullPosition};
use crate::error::Error;
use crate::limits::RETURN_MS;
use crate::replica::ReadRole;
use crate::state::RESTORE;

/// Only a broadcasting consumer keeps its offsets while it is stopped. Any other offset that first appears this long after a
/// restore is the choice of an application or a tool.
const RUNNING_MS_MAX: i64 = 30 * 24 * 3_600_000;

/// A consumer's place in a queue of a restored broker group.
pub(super) struct RestoredPlace<'a> {
    place: &'a GroupPlace<'a>,
    /// The generation of its asker is the end of the restored log.
    held: HeldOffset<'a>,
    /// The time since the last restore.
    age_ms: i64,
}

impl<'a> RestoredPlace<'a> {
    /// Returns one for each restore, with the oldest first. A consumer may have missed several.
    pub(super) fn all(place: &'a GroupPlace<'a>) -> impl Iterator<Item = Self> {
        place.recent().restores().into_iter().filter_map(move |generation| Self::of(place, generation))
    }

    fn of(place: &'a GroupPlace<'a>, generation: u64) -> Option<Self> {
        let restored_ms = place.replica.restored_ms()?;
        // All restores and topics share one set of marks.
        let name = place.client_id().map(|id| format!("{generation} {} {id}", place.topic));
        let held = place.held_offset(RESTORE, generation, name);
        Some(Self { place, held, age_ms: place.replica.group().clock().now_ms() - restored_ms })
    }

    /// Returns true while only the leader can tell whether the consumer's offset is valid.
    pub(super) fn needs_leader(&self, is_broadcast: bool) -> bool {
        self.is_checked(is_broadcast) && !self.held.is_marked()
    }

    pub(super) fn is_checked(&self, is_broadcast: bool) -> bool {
        let is_tool = is_system_group(self.place.group) && !self.is_light_queue();
        !is_tool && (self.age_ms < RUNNING_MS_MAX || is_broadcast && self.is_registered())
    }

    /// Returns the offset at which a pull has to go on, if its own offset may be from the lost messages.
    pub(super) fn restart_of_pull(&self, pull: PullPosition) -> Result<Option<u64>, Error> {
        let PullPosition { offset, is_broadcast, role, client } = pull;
        let is_checked = self.is_checked(is_broadcast);
        if !is_checked && (self.is_registered() || role == ReadRole::Follower) {
            return Ok(None);
        }
        let is_trusted = offset <= self.place.stored().end && self.held.is_trusted(offset);
        if role == ReadRole::Follower {
            // A follower answers with a redirect to the leader.
            return Ok((!is_trusted).then_some(offset));
        }
        if is_trusted || self.is_proven(offset, is_broadcast) {
            self.held.accept(offset);
            return Ok(None);
        }
        if !is_checked {
            return Ok(None);
        }
        let has_broadcasters = || self.place.replica.state().broadcasters.has_group(self.place.group);
        if !self.is_registered() && (is_broadcast || has_broadcasters()) {
            // Its heartbeat may spare it the repetition of everything since the restore.
            return Err(Error::SubscriptionNotLatest);
        }
        // Its commits are ignored, so the verdict can wait for its heartbeat.
        if !self.is_registered()
            && self.age_ms >= RETURN_MS
            && !self.is_light_queue()
            && offset <= self.place.stored().end
        {
            return Ok(None);
        }
        if is_broadcast {
            self.held.doubt_file(0..=offset);
        } else if client == PullClient::LitePull {
            self.held.doubt_commits(offset.saturating_sub(FETCHED_SPAN_MAX)..=offset);
        }
        // The consumer drops the messages that it has fetched.
        Ok(Some(self.place.committed().filter(|_| !is_broadcast).unwrap_or_else(|| self.restored_end())))
    }

    /// Returns the offset to store for a consumer's commit.
    pub(super) fn offset_to_commit(&self, offset: u64) -> u64 {
        if self.age_ms >= RUNNING_MS_MAX {
            return offset;
        }
        let committed = self.place.committed().unwrap_or(0);
        let is_trusted = !self.held.rejects_commit(offset) && self.held.is_trusted(offset)
            || self.age_ms >= RETURN_MS && self.is_light_queue() && !self.is_registered();
        if is_trusted && offset <= self.place.stored().end || self.is_proven(offset, false) {
            return offset;
        }
        self.restored_end().max(committed)
    }

    fn is_proven(&self, offset: u64, is_broadcast: bool) -> bool {
        let Self { place, held, .. } = self;
        let is_known = match is_broadcast {
            false => held.was_told(offset) || Some(offset) <= place.committed(),
            // One that has read the queue before asks for its end only if it has lost its offset.
            true if held.was_told(offset) => {
                !held.was_sent_back() && !place.has_broadcast_before(held.asker.generation)
            }
            true => held.was_sent_back() && !held.may_be_old(offset) && offset <= place.stored().end,
        };
        is_known || offset <= self.restored_end()
    }

    fn is_registered(&self) -> bool {
        self.held.name.is_some()
    }

    fn is_light_queue(&self) -> bool {
        self.place.replica.is_light_queue(self.place.topic)
    }

    fn restored_end(&self) -> u64 {
        self.place
            .queue()
            .offset_from(self.held.asker.generation)
            .unwrap_or_else(|_| self.place.stored().start)
    }
}
