//! Decides how many messages a push consumer gets with one answer.
//!
//! A push consumer has one receive at a time, and each answer takes a commit. So larger answers are the only way in which it
//! can work off a backlog faster.

use super::plan::PlanSources;
use super::request::Receive;
use crate::limits::{POP_MESSAGES_MAX, PUSH_MESSAGES_MAX};
use crate::state::PopQueue;

/// An answer takes at most this part of a consumer's share of the backlog, so the other consumers keep theirs.
const SHARE_DIVISOR: u64 = 4;

/// Returns the number of messages for a receive that asks for more than [`POP_MESSAGES_MAX`].
pub(super) fn messages_for(sources: &PlanSources, receive: &Receive) -> usize {
    if receive.is_orderly {
        return POP_MESSAGES_MAX;
    }
    let state = sources.replica.state();
    let Receive { group, topic, .. } = receive;
    let queues = state.topics.get(topic).map_or(0, |topic| topic.read_queues);
    let waiting_in = |queue_id: u32| {
        let (min, max) = sources.queues.offset_bounds(topic, queue_id);
        let cursor = state.pops.cursor(&PopQueue::new(group, topic, queue_id));
        max.saturating_sub(cursor.unwrap_or(max).max(min))
    };
    let backlog = (0..queues).map(waiting_in).sum();
    batch_size(receive.max_messages, backlog, sources.delivery_control.subscriptions.member_count(group))
}

/// A client asks for no more than its cache has room for, and Java's pauses for a second once that cache is full. So a large
/// answer leaves room for an ordinary one.
fn batch_size(asked: usize, backlog: u64, consumers: usize) -> usize {
    let share = backlog / SHARE_DIVISOR / consumers.max(1) as u64;
    let room = asked.min(PUSH_MESSAGES_MAX).saturating_sub(POP_MESSAGES_MAX);
    (share.min(room as u64) as usize).max(POP_MESSAGES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deep_backlog_gives_large_answers_and_they_leave_room_in_the_cache() {
        for (asked, backlog, consumers, size) in [
            (256, 100, 1, 32),
            (256, 400, 1, 100),
            (256, 400, 10, 32),
            (256, 1_000_000, 10, 224),
            (100, 1_000_000, 1, 68),
            (40, 1_000_000, 0, 32),
            (usize::MAX, u64::MAX, 1, 224),
        ] {
            assert_eq!(batch_size(asked, backlog, consumers), size, "{asked} {backlog} {consumers}");
        }
    }
}
