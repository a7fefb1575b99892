//! Remembers in which queues the broker believes the position of an old C++ consumer. `remoting/handlers/rewinds.rs` has the rules.

use std::collections::VecDeque;

use raftmq_world::hash::{HashMap, hash_of};

use crate::limits::RESUMED_QUEUES_MAX;

/// A doubt undoes the commits of this time. It covers the 3 s for which the client tries to connect, and one interval of samples.
const UNDONE_MS: u64 = 4_500;
const SAMPLE_INTERVAL_MS: u64 = 1_000;
/// A consumer commits its queues every few seconds. If it has left one alone for this long, another consumer has had it since.
const ABANDONED_MS: u64 = 60_000;
/// Two consumers can pull one queue at the same time. Without a pause between takeovers, each would keep sending the other back.
const TAKEOVER_PAUSE_MS: u64 = 60_000;

/// The hashes of a consumer group and of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct QueueKey {
    group: u64,
    queue: u64,
}

impl QueueKey {
    pub(crate) fn new(group: &str, topic: &str, queue_id: i32) -> Self {
        Self { group: hash_of(group), queue: hash_of((topic, queue_id)) }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Belief {
    Believed,
    Doubted,
    /// The consumer may even have committed past a dropped message, so the stored offset has to go back to this one.
    UndoneTo(u64),
}

/// The stored offset just before a request of the consumer.
struct Sample {
    at_ms: u64,
    stored: u64,
}

#[derive(Default)]
struct Position {
    is_doubted: bool,
    samples: VecDeque<Sample>,
}

impl Position {
    fn expire(&mut self, now_ms: u64) {
        self.samples.retain(|sample| now_ms <= sample.at_ms + UNDONE_MS);
    }
}

/// The queues that a consumer has pulled from their stored offsets over one channel.
#[derive(Default)]
pub(crate) struct ResumedQueues {
    /// The Raft term to which the rest applies.
    term: u64,
    positions: HashMap<QueueKey, Position>,
    /// The offsets from which the consumer was sent back. Each becomes 0 when the consumer has reached it again.
    former: HashMap<QueueKey, u64>,
    /// The times at which this channel last took each queue over from the other channels of its host.
    takeovers_ms: HashMap<QueueKey, u64>,
}

impl ResumedQueues {
    /// Forgets the earlier terms. A connection can outlast another member's leadership, during which the consumer pulled there.
    pub(crate) fn enter_term(&mut self, term: u64) {
        if term != self.term {
            *self = Self { term, ..Self::default() };
        }
    }

    pub(crate) fn has_group(&self, group: &str) -> bool {
        let group = hash_of(group);
        self.positions.keys().any(|key| key.group == group)
    }

    /// Returns true for the first queue of the channel.
    pub(crate) fn resume(&mut self, key: QueueKey) -> bool {
        let is_first = self.positions.is_empty();
        if self.positions.len() >= RESUMED_QUEUES_MAX {
            self.positions.clear();
        }
        self.positions.insert(key, Position::default());
        is_first
    }

    /// Returns true if the other channels of this host have to forget the queue.
    pub(crate) fn take_over(&mut self, key: QueueKey, now_ms: u64) -> bool {
        if self.takeovers_ms.get(&key).is_some_and(|last_ms| now_ms < last_ms + TAKEOVER_PAUSE_MS) {
            return false;
        }
        if self.takeovers_ms.len() >= RESUMED_QUEUES_MAX {
            self.takeovers_ms.clear();
        }
        self.takeovers_ms.insert(key, now_ms);
        true
    }

    pub(crate) fn forget(&mut self, key: QueueKey) {
        self.positions.remove(&key);
    }

    pub(crate) fn rewind(&mut self, key: QueueKey, from: u64) {
        if self.former.len() >= RESUMED_QUEUES_MAX {
            self.former.clear();
        }
        let former = self.former.entry(key).or_default();
        *former = from.max(*former);
    }

    pub(crate) fn former(&self, key: QueueKey) -> Option<u64> {
        self.former.get(&key).copied()
    }

    /// Records a pull, and returns the former offset up to and including the pull that reaches it.
    pub(crate) fn advance(&mut self, key: QueueKey, offset: u64) -> Option<u64> {
        let former = self.former.get_mut(&key)?;
        Some(if offset < *former { *former } else { std::mem::take(former) })
    }

    /// Judges a pull or a commit, before it changes the `stored` offset.
    pub(crate) fn judge(&mut self, key: QueueKey, stored: Option<u64>, now_ms: u64) -> Belief {
        let Some(position) = self.positions.get_mut(&key) else { return Belief::Doubted };
        if position.is_doubted {
            let first = position.samples.pop_front();
            self.positions.remove(&key);
            let undone =
                first.filter(|first| Some(first.stored) < stored && now_ms < first.at_ms + ABANDONED_MS);
            return undone.map_or(Belief::Doubted, |first| Belief::UndoneTo(first.stored));
        }
        if position.samples.back().is_none_or(|last| last.at_ms + SAMPLE_INTERVAL_MS <= now_ms) {
            position.expire(now_ms);
            position.samples.extend(stored.map(|stored| Sample { at_ms: now_ms, stored }));
        }
        Belief::Believed
    }

    /// Stops believing the positions of a consumer group, and its commits of the last seconds.
    pub(crate) fn doubt(&mut self, group: &str, now_ms: u64) {
        let group = hash_of(group);
        for (_, position) in
            self.positions.iter_mut().filter(|(key, own)| key.group == group && !own.is_doubted)
        {
            position.expire(now_ms);
            position.is_doubted = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubt_undoes_only_the_recent_commits_of_its_consumer_group() {
        let mut queues = ResumedQueues::default();
        let [busy, idle, other] =
            [("G", 0), ("G", 1), ("H", 0)].map(|(group, id)| QueueKey::new(group, "T", id));
        for key in [busy, idle, other] {
            assert_eq!(queues.judge(key, Some(0), 0), Belief::Doubted);
            queues.resume(key);
            assert_eq!(queues.judge(key, Some(0), 0), Belief::Believed);
        }
        for second in 1..=60 {
            queues.judge(busy, Some(second), second * 1000);
        }
        queues.doubt("G", 60_000);
        queues.doubt("G", 70_000);
        assert_eq!(queues.judge(busy, Some(61), 75_000), Belief::UndoneTo(56));
        assert_eq!(queues.judge(busy, Some(56), 75_000), Belief::Doubted);
        assert_eq!(queues.judge(idle, Some(9), 75_000), Belief::Doubted);
        assert_eq!(queues.judge(other, Some(9), 75_000), Belief::Believed);
    }
}
