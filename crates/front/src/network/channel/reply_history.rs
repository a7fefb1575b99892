//! Tracks which answers to sends a client received in time and which it may have missed. [`crate::group::dedup`] uses this to
//! distinguish retries from messages that were sent twice on purpose.

use std::ops::Range;

use crate::network::channel::{Channel, TimelyReplies};
use crate::network::output_buffer::Sink;

impl<S: Sink> Channel<S> {
    /// Records that this member, as the leader of `term`, answered the sends at the physical offsets `stored` in time. `None`
    /// means that the answers were late, and clears the record.
    pub(crate) fn record_timely_replies(&self, term: u64, stored: Option<Range<u64>>) {
        let mut timely_replies = self.timely_replies.lock();
        let continues_range = timely_replies.term == term && !timely_replies.stored.is_empty();
        let lapses = timely_replies.lapses + u64::from(stored.is_none());
        let stored = match stored {
            Some(stored) if continues_range => timely_replies.stored.start..stored.end,
            Some(stored) => stored,
            None => 0..0,
        };
        *timely_replies = TimelyReplies { term, stored, lapses };
    }

    /// Returns a number that grows whenever an answer to a send is late, missed or uncertain.
    pub(crate) fn reply_lapses(&self) -> u64 {
        self.timely_replies.lock().lapses
    }

    /// Records that the client may have missed the answers to sends that arrived during `time` (ms since the epoch). The member
    /// that forwards the client's requests reports this.
    pub(crate) fn record_missed_replies(&self, time: Range<i64>) {
        self.timely_replies.lock().lapses += 1;
        let mut missed_replies = self.missed_replies.lock();
        let start =
            if time.start <= missed_replies.end { missed_replies.start.min(time.start) } else { time.start };
        *missed_replies = start..time.end;
    }

    /// Returns false if the client is known to have missed the answer to a send that arrived at this time.
    pub(crate) fn has_received_reply(&self, received_ms: i64) -> bool {
        !self.missed_replies.lock().contains(&received_ms)
    }

    /// Returns true if the message at this physical offset was acknowledged in time. Assumes that the message was sent over this
    /// connection.
    pub(crate) fn has_timely_reply(&self, physical_offset: u64) -> bool {
        self.timely_replies.lock().stored.contains(&physical_offset)
    }
}
