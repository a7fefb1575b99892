//! Tells whether anybody reads the messages of this member's log. Consumers usually pull from the leader, so a follower can dispatch
//! in larger batches and need not keep its log in the page cache.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// A log counts as unread when it has grown by this much since a consumer last read from it.
const UNREAD_GROWTH_BYTES: u64 = 4 << 20;

#[derive(Debug, Default)]
pub(crate) struct LogUsage {
    /// True if the last entry came from another member.
    is_follower: AtomicBool,
    /// The log's end at the time of the last read.
    end_at_last_read: AtomicU64,
}

impl LogUsage {
    pub(crate) fn note_append(&self, is_follower: bool) {
        self.is_follower.store(is_follower, Ordering::Relaxed);
    }

    /// Records that a consumer reads while the log ends at `end`.
    pub(crate) fn note_read(&self, end: u64) {
        self.end_at_last_read.store(end, Ordering::Relaxed);
    }

    /// Returns true for a follower's log from which nobody has read lately. `end` is the log's end.
    pub(crate) fn is_unread(&self, end: u64) -> bool {
        self.is_follower.load(Ordering::Relaxed)
            && end >= self.end_at_last_read.load(Ordering::Relaxed) + UNREAD_GROWTH_BYTES
    }
}
