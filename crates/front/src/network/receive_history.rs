//! The answers that a push consumer has got over one connection.
//!
//! Such a consumer has one receive at a time for each assignment. So its next receive over the same connection
//! proves that the last answer has arrived, unless it repeats that receive's id, as it does after a timeout. Some
//! clients never repeat an id, so their next receive is a proof only if it comes before the last one's timeout.

use std::collections::VecDeque;

use raftmq_broker::consume::pop::AnswerReport;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

use crate::limits::GRPC_ASSIGNMENTS_MAX;

/// A receive in doubt repeats this many proofs, as the last leader may not have stored them.
const REPEATED_PROOFS_MAX: usize = 64;

#[derive(Default)]
pub(crate) struct ReceiveHistory {
    /// The last receive by the hash of its assignment.
    last: HashMap<u64, LastReceive>,
    /// The ids of the latest answers with messages that have arrived.
    arrived: VecDeque<u32>,
    count: u64,
}

#[derive(Clone, Copy)]
struct LastReceive {
    id: u32,
    /// `None` until the receive is answered.
    has_messages: Option<bool>,
    /// From this time on, the client may have given the receive up without saying so.
    doubted_at: Option<Instant>,
}

impl ReceiveHistory {
    pub(crate) fn begin(&mut self, assignment: u64, id: u32, doubted_at: Option<Instant>) -> AnswerReport {
        if self.last.len() >= GRPC_ASSIGNMENTS_MAX {
            self.last.clear();
        }
        self.count += 1;
        let last = self.last.insert(assignment, LastReceive { id, has_messages: None, doubted_at });
        // Java's client keeps its id until it gets messages, from 5.2.2 on. So only a repeated id after messages shows a loss.
        let is_received = |last: &LastReceive| {
            let is_in_time = last.doubted_at.is_none_or(|at| Instant::now() < at);
            last.has_messages.is_some_and(|has_some| !has_some || last.id != id && is_in_time)
        };
        let Some(last) = last.filter(is_received) else {
            return AnswerReport { id, arrived: self.arrived.iter().copied().collect(), is_in_doubt: true };
        };
        let arrived = (last.has_messages == Some(true)).then_some(last.id);
        self.arrived.extend(arrived);
        if self.arrived.len() > REPEATED_PROOFS_MAX {
            self.arrived.pop_front();
        }
        AnswerReport { id, arrived: Vec::from_iter(arrived), is_in_doubt: false }
    }

    pub(crate) fn set_answered(&mut self, assignment: u64, id: u32, has_messages: bool) {
        if let Some(last) = self.last.get_mut(&assignment).filter(|last| last.id == id) {
            last.has_messages = Some(has_messages);
        }
    }

    /// Returns the id of the answer if there was just one receive, and it got messages.
    pub(crate) fn only_answer(&self) -> Option<u32> {
        let only = self.last.values().next().filter(|_| self.count == 1)?;
        only.has_messages?.then_some(only.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_id_is_in_doubt_unless_its_last_answer_was_empty() {
        for (has_messages, is_in_doubt) in [(None, true), (Some(true), true), (Some(false), false)] {
            let mut history = ReceiveHistory::default();
            history.begin(1, 7, None);
            has_messages.inspect(|has_messages| history.set_answered(1, 7, *has_messages));
            let report = history.begin(1, 7, None);
            assert_eq!((report.is_in_doubt, report.arrived), (is_in_doubt, Vec::new()), "{has_messages:?}");
        }
    }

    #[test]
    fn new_id_after_the_timeout_proves_nothing() {
        for (seconds_left, arrived) in [(3600, vec![7]), (0, vec![])] {
            let mut history = ReceiveHistory::default();
            history.begin(1, 7, Some(Instant::now() + std::time::Duration::from_secs(seconds_left)));
            history.set_answered(1, 7, true);
            let report = history.begin(1, 8, None);
            assert_eq!((report.is_in_doubt, report.arrived), (arrived.is_empty(), arrived));
        }
    }
}
