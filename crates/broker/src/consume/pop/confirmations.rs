//! Knows which answers have reached their push consumers.
//!
//! Such a consumer keeps its messages for as long as it lives, so those of a lost answer would be stuck. Each
//! answer has an id, which its leases carry. A lease whose answer is *doubted* ends soon, unless a proof of
//! its arrival comes first. The leader collects proofs in memory, and stores those of leases that last.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::hash::hash_of;
use raftmq_world::{Mutation, RecentMap};
use tokio::time::Instant;

use crate::state::{LeaseTerms, PopQueue};

const ANSWERS_MAX: usize = 256 * 1024;
const PARDONS_MAX: usize = 64 * 1024;
const UNCONNECTED_CONSUMERS_MAX: usize = 64 * 1024;
/// Every official client sends a heartbeat within this time.
const CALL_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The facts that a push consumer's member knows about the earlier answers for one assignment.
#[derive(Clone, Debug, Default)]
pub struct AnswerReport {
    /// The id for the answer to this receive. A client that has given up a receive repeats its id.
    pub id: u32,
    /// The ids of answers that the consumer has.
    pub arrived: Vec<u32>,
    /// True if the receive before has failed, or did not come over this connection.
    pub is_in_doubt: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AnswerState {
    Unknown,
    Arrived,
    /// The consumer's member has ended the receive without messages.
    Dropped,
}

#[derive(Default)]
pub(super) struct Confirmations {
    answers: Mutex<RecentMap<u64, AnswerState, ANSWERS_MAX>>,
    /// The first messages of orderly queues that were delivered again without using up an attempt.
    pardoned: Mutex<RecentMap<u64, (), PARDONS_MAX>>,
    /// The time of the last call of each consumer whose proxy opens a connection for each call.
    last_calls: Mutex<RecentMap<u64, Instant, UNCONNECTED_CONSUMERS_MAX>>,
}

impl Confirmations {
    pub(super) fn expect_next_call(&self, group: &str, owner: u32) {
        self.last_calls.lock().insert(hash_of((group, owner)), Instant::now());
    }

    pub(super) fn is_between_calls(&self, group: &str, owner: u32) -> bool {
        self.last_calls
            .lock()
            .get(&hash_of((group, owner)))
            .is_some_and(|at| at.elapsed() < CALL_INTERVAL_MAX)
    }

    pub(super) fn set_state(&self, group: &str, owner: u32, answer: u32, state: AnswerState) {
        let key = hash_of((group, owner, answer));
        let mut answers = self.answers.lock();
        // A late report may be about an earlier receive with the same id.
        if state != AnswerState::Dropped || answers.get(&key) != Some(&AnswerState::Arrived) {
            answers.insert(key, state);
        }
    }

    /// Returns the state of a lease's answer, unless the lease is confirmed.
    fn state_of(&self, group: &str, terms: &LeaseTerms) -> Option<AnswerState> {
        let (owner, answer) = terms.unconfirmed_answer()?;
        self.answers.lock().get(&hash_of((group, owner, answer))).copied()
    }

    /// Returns true if the answer of a lease has arrived, and the lease does not say so yet.
    pub(super) fn has_new_proof(&self, group: &str, terms: &LeaseTerms) -> bool {
        self.state_of(group, terms) == Some(AnswerState::Arrived)
    }

    /// Returns the terms for a lease of a consumer whose receive with the id `answer` is in doubt; `None` if
    /// they stay as they are.
    pub(super) fn doubt(
        &self,
        queue: &PopQueue,
        terms: &LeaseTerms,
        answer: u32,
        now_ms: i64,
    ) -> Option<LeaseTerms> {
        if Mutation::KeepUnconfirmedLeases.is_on() {
            return None;
        }
        if terms.attempt_id == Some(answer) {
            // The client has given that answer up. A proof with its id is about the next one.
            return Some(terms.interrupted(now_ms));
        }
        if self.state_of(&queue.group, terms) == Some(AnswerState::Dropped) {
            return Some(terms.interrupted(now_ms));
        }
        (!terms.is_revised() && !self.has_new_proof(&queue.group, terms)).then(|| terms.doubted(now_ms))
    }

    /// Returns true if the last delivery of an orderly queue's first message counts as no attempt. Only its
    /// first interruption is free, so that a message that breaks its consumers still becomes a dead letter.
    pub(super) fn may_pardon(&self, queue: &PopQueue, offset: u64, terms: LeaseTerms) -> bool {
        terms.is_interrupted() && self.pardoned.lock().get(&hash_of((queue, offset))).is_none()
    }

    pub(super) fn pardon(&self, queue: &PopQueue, offset: u64) {
        self.pardoned.lock().insert(hash_of((queue, offset)), ());
    }
}
