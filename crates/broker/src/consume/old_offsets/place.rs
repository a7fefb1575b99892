//! [`GroupPlace`], and the facts about a pull on which the checks of its offset depend.

use std::ops::Range;
use std::sync::Arc;

use super::held::HeldOffset;
use crate::clients::SubscriptionLookup;
use crate::queue::reader::QueueReader;
use crate::replica::{ReadRole, Replica};
use crate::state::{Asker, BroadcasterKey, RecentDeletions};

/// Java 5.2.0 is the first version that reliably keeps a broadcaster's file of offsets.
pub const FIRST_JAVA_THAT_REMEMBERS: i32 = 453;
/// By default, Java fetches at most this far beyond its first unprocessed message.
pub(crate) const FETCHED_SPAN_MAX: u64 = 2000 + 32;

/// The way in which a client reacts when its offset is reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullClient {
    /// It drops the messages that it has fetched, and saves the new offset.
    Ordinary,
    /// It is like the ordinary one, but a broadcaster may keep its old offset or lose both.
    OldJava,
    /// It is like the ordinary one, but drops failed messages, and gets them again only by going back to the stored offset.
    OldCpp,
    /// It only pulls from the new offset, and goes on processing and committing the old messages.
    LitePull,
}

/// The sender of a pull or a commit, as far as the form of the request shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// A member of the consumer group, which need not have registered yet.
    Member,
    /// Members and tools both send such a request. It counts as a member's in a queue that members have read.
    Alike,
    /// It counts as a tool, which chooses its offsets on purpose, unless the consumer group has members.
    Anyone,
}

/// The place of a consumer group in one queue, as one connection reads it.
pub(crate) struct GroupPlace<'a> {
    pub(crate) replica: &'a Replica,
    pub(crate) clients: &'a dyn SubscriptionLookup,
    pub(crate) connection: u64,
    pub(crate) requester: Requester,
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PullPosition {
    pub(crate) offset: u64,
    pub(crate) is_broadcast: bool,
    pub(crate) client: PullClient,
    /// The role in which this member serves the pull.
    pub(crate) role: ReadRole,
}

impl<'a> GroupPlace<'a> {
    pub(super) fn recent(&self) -> &'a RecentDeletions {
        &self.replica.state().removals.recent
    }

    pub(super) fn client_id(&self) -> Option<Arc<str>> {
        self.clients.client_id(self.group, self.connection)
    }

    fn asker(&self, generation: u64) -> Asker<'a> {
        Asker { connection: self.connection, topic: self.topic, queue_id: self.queue_id, generation }
    }

    fn present_asker(&self) -> Asker<'a> {
        self.asker(self.recent().generation(self.topic).unwrap_or(0))
    }

    pub(super) fn note_reset(&self) {
        self.recent().queries.record_reset(self.present_asker(), self.group);
    }

    pub(super) fn was_reset(&self) -> bool {
        self.recent().queries.was_reset(self.present_asker(), self.group)
    }

    pub(super) fn held_offset(
        &self,
        deletion: &'a str,
        generation: u64,
        name: Option<String>,
    ) -> HeldOffset<'a> {
        HeldOffset { recent: self.recent(), deletion, asker: self.asker(generation), group: self.group, name }
    }

    /// Returns true if this broadcasting consumer may have read the topic before a physical offset.
    pub(super) fn has_broadcast_before(&self, physical_offset: u64) -> bool {
        self.client_id().is_some_and(|client_id| {
            let key = BroadcasterKey { group: self.group, topic: Some(self.topic), client_id: &client_id };
            self.replica.state().broadcasters.has_read_before(key, physical_offset)
        })
    }

    pub(super) fn queue(&self) -> QueueReader<'a> {
        QueueReader::new(self.replica, self.topic, self.queue_id)
    }

    pub(crate) fn stored(&self) -> Range<u64> {
        self.queue().unexpired()
    }

    /// Returns the stored offset, unless it is beyond the end of the queue.
    pub(super) fn committed(&self) -> Option<u64> {
        let committed = self.replica.state().offsets.get(self.group, self.topic, self.queue_id);
        committed.filter(|offset| *offset <= self.stored().end)
    }
}
