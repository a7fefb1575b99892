//! Recognises a producer that gives one unique key to message after message, so that its sends need no search for duplicates.
//!
//! The search compares a send with the newest [`DUPLICATE_CANDIDATES_MAX`] messages of its key. If the same connection has just
//! sent all of these and none has failed, the producer has no reason to retry one. The search would only confirm that, after it
//! had waited for all of them to be committed.

use std::collections::VecDeque;

use raftmq_broker::produce::send::{DUPLICATE_CANDIDATES_MAX, SendTimes};

use crate::limits::LATE_REPLY_THRESHOLD;

/// The sends of a connection that have one key, with no late or uncertain answer between them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyRun {
    /// Hash of the topic and the unique key.
    pub(super) key: u64,
    /// The result of `Channel::reply_lapses`.
    pub(super) reply_lapses: u64,
}

/// The latest sends of one connection that were stored although their key was known.
#[derive(Default)]
pub(super) struct RepeatedKey {
    run: KeyRun,
    /// The newest sends of `run`, oldest first.
    sends: VecDeque<SendTimes>,
}

impl RepeatedKey {
    /// Records a send that is stored as a new message.
    pub(super) fn record(&mut self, run: KeyRun, times: SendTimes) {
        if std::mem::replace(&mut self.run, run) != run {
            self.sends.clear();
        }
        if self.sends.len() == DUPLICATE_CANDIDATES_MAX {
            self.sends.pop_front();
        }
        self.sends.push_back(times);
    }

    /// Returns true if a send cannot be a retry of a message that the search would find.
    pub(super) fn rules_out_retry(&self, run: KeyRun, times: SendTimes) -> bool {
        let is_too_recent_for_timeout = |earlier: &SendTimes| {
            let apart_ms =
                earlier.born_ms.abs_diff(times.born_ms).max(earlier.received_ms.abs_diff(times.received_ms));
            u128::from(apart_ms) < LATE_REPLY_THRESHOLD.as_millis()
        };
        self.run == run
            && self.sends.len() == DUPLICATE_CANDIDATES_MAX
            && self.sends.iter().all(is_too_recent_for_timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unbroken_run_of_recent_sends_rules_out_a_retry() {
        let at = |born_ms, received_ms| SendTimes { born_ms, received_ms };
        let run = KeyRun { key: 7, reply_lapses: 0 };
        let after_failure = KeyRun { reply_lapses: 1, ..run };
        let mut repeated = RepeatedKey::default();
        for _ in 0..DUPLICATE_CANDIDATES_MAX {
            assert!(!repeated.rules_out_retry(run, at(0, 0)), "the search could find an older message");
            repeated.record(run, at(0, 0));
        }
        for (case, run, times, expected) in [
            ("the next send", run, at(1, 1), true),
            ("another key", KeyRun { key: 8, ..run }, at(1, 1), false),
            ("after a failure", after_failure, at(1, 1), false),
            ("made after a timeout", run, at(3000, 1), false),
            ("the same request after a timeout", run, at(0, 3000), false),
        ] {
            assert_eq!(repeated.rules_out_retry(run, times), expected, "{case}");
        }
        repeated.record(after_failure, at(1, 1));
        assert!(!repeated.rules_out_retry(after_failure, at(2, 2)), "the failed sends can still be found");
    }
}
