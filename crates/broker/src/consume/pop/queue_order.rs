//! The order in which a receive reads the queues of its topic and of its retries.

use crate::state::{SubscriptionGroup, Topic};

/// Without priorities, one receive in this many reads the retries first, as in RocketMQ. The others read them
/// last.
const RETRY_FIRST_ONE_IN: u64 = 5;

/// A queue that a subscription reads: one of its topic, or one of its retries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Source {
    pub(super) is_retry: bool,
    pub(super) queue_id: u32,
}

impl Source {
    pub(super) fn of_topic(queue_id: u32) -> Self {
        Self { is_retry: false, queue_id }
    }

    fn of_retries(queue_id: u32) -> Self {
        Self { is_retry: true, queue_id }
    }
}

#[derive(Clone, Copy)]
pub(super) struct QueueOrder {
    pub(super) queues: u32,
    pub(super) retry_queues: u32,
    /// `None` reads all queues. The retries of all queues are read in any case.
    pub(super) queue_id: Option<u32>,
    pub(super) is_by_priority: bool,
}

/// Returns true if the receive with the random number `turn` begins at the highest priority.
pub(super) fn follows_priorities(topic: &Topic, group: &SubscriptionGroup, turn: u64) -> bool {
    topic.has_priorities() && (turn >> 8) % 100 < group.priority_factor()
}

impl QueueOrder {
    /// Returns each queue once. Without priorities, the random number `turn` chooses the first; `None`
    /// begins at queue 0 and ends with the retries.
    pub(super) fn sources(self, turn: Option<u64>) -> impl Iterator<Item = Source> {
        let by_priority = self.is_by_priority.then(|| self.highest_first());
        let in_turn = (!self.is_by_priority).then(|| self.in_turn(turn));
        by_priority.into_iter().flatten().chain(in_turn.into_iter().flatten())
    }

    /// Retries are older than the other messages of their priority, so they come first.
    fn highest_first(self) -> impl Iterator<Item = Source> {
        let priorities = (0..self.queues.max(self.retry_queues)).rev();
        let sources = priorities.flat_map(|id| [Source::of_retries(id), Source::of_topic(id)]);
        sources.filter(move |&Source { is_retry, queue_id: id }| match is_retry {
            true => id < self.retry_queues,
            false => id < self.queues && self.queue_id.is_none_or(|wanted| wanted == id),
        })
    }

    fn in_turn(self, turn: Option<u64>) -> impl Iterator<Item = Source> {
        let is_retry_first = turn.is_some_and(|turn| (turn >> 16).is_multiple_of(RETRY_FIRST_ONE_IN));
        let turn = turn.unwrap_or(0);
        let rotated = move |is_retry: bool, count: u32| {
            (0..count).map(move |at| Source {
                is_retry,
                queue_id: ((turn + u64::from(at)) % u64::from(count)) as u32,
            })
        };
        let retries = |is_now: bool| rotated(true, if is_now { self.retry_queues } else { 0 });
        let all = rotated(false, if self.queue_id.is_none() { self.queues } else { 0 });
        let named = self.queue_id.map(Source::of_topic);
        retries(is_retry_first).chain(all).chain(named).chain(retries(!is_retry_first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{MESSAGE_TYPE, PRIORITY_FACTOR};

    #[test]
    fn every_order_has_each_queue_once() {
        for (is_by_priority, queue_id, turn, expected) in [
            (true, None, Some(1), "r2 r1 q1 r0 q0"),
            (true, Some(0), None, "r2 r1 r0 q0"),
            (false, None, None, "q0 q1 r0 r1 r2"),
            (false, None, Some(5), "r2 r0 r1 q1 q0"),
            (false, Some(1), None, "q1 r0 r1 r2"),
        ] {
            let order = QueueOrder { queues: 2, retry_queues: 3, queue_id, is_by_priority };
            let name =
                |Source { is_retry, queue_id }| format!("{}{queue_id}", if is_retry { 'r' } else { 'q' });
            assert_eq!(order.sources(turn).map(name).collect::<Vec<_>>().join(" "), expected);
        }
    }

    #[test]
    fn factor_is_the_percentage_of_receives_that_follow_priorities() {
        let mut topic = Topic::new("T", 2, 6);
        let mut group = SubscriptionGroup::new("G");
        assert!(!follows_priorities(&topic, &group, 0));
        topic.attributes.insert(MESSAGE_TYPE.into(), "PRIORITY".into());
        for factor in [0_usize, 30, 100] {
            group.attributes.insert(PRIORITY_FACTOR.into(), factor.to_string());
            let following = (0..25_600).filter(|turn| follows_priorities(&topic, &group, *turn));
            assert_eq!(following.count(), factor * 256);
        }
    }
}
