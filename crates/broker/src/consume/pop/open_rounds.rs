//! The rounds that are proposed and have no outcome yet.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use raftmq_raft::CommitPace;
use raftmq_world::hash::HashSet;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::plan::Planned;
use super::waiting::{Subscription, Waiter};
use crate::counters::tasks::{Task, TaskMonitor, TaskStep};
use crate::error::Error;
use crate::leader::{PendingWrite, WriteOutcome};
use crate::state::PopQueue;

/// This many rounds may be open while commits are slow. Otherwise only one is, because fewer and larger entries save
/// processor time.
const OPEN_ROUNDS_MAX: usize = 8;

pub(super) type SettlementReply = oneshot::Sender<Result<Option<i64>, Error>>;

/// The requests that wait for the outcome of a round.
#[derive(Default)]
pub(super) struct Participants {
    /// The index of each settlement's command, and the receiver of its outcome.
    pub(super) settlements: Vec<(usize, SettlementReply)>,
    pub(super) receives: Vec<(Waiter, Planned)>,
    /// The subscriptions that have commands in the round, or that have to be planned again after it. No other round plans
    /// them meanwhile.
    pub(super) subscriptions: Vec<Subscription>,
}

pub(super) struct OpenRound {
    pub(super) participants: Participants,
    /// See [`RoundPlan::changed`](super::plan::RoundPlan::changed).
    pub(super) changed: Arc<HashSet<PopQueue>>,
    /// The group's time at which the round was planned.
    pub(super) now_ms: i64,
    /// The time at which the first of the round's leases ends.
    pub(super) first_end_ms: i64,
}

pub(super) struct OpenRounds<'a> {
    /// Each round with the time of its proposal, the oldest first.
    rounds: VecDeque<(OpenRound, Instant)>,
    writes: FuturesOrdered<PendingWrite>,
    pace: CommitPace,
    tasks: &'a TaskMonitor,
    /// Clients get the errors of a round, so only a round that hangs is a stall.
    step: Option<TaskStep<'a>>,
}

impl<'a> OpenRounds<'a> {
    pub(super) fn new(tasks: &'a TaskMonitor) -> Self {
        Self {
            rounds: VecDeque::new(),
            writes: FuturesOrdered::new(),
            pace: CommitPace::default(),
            tasks,
            step: None,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.rounds.len() < if self.pace.is_slow() { OPEN_ROUNDS_MAX } else { 1 }
    }

    /// Returns the queues whose leases each open round changes.
    pub(super) fn changed_queues(&self) -> Vec<Arc<HashSet<PopQueue>>> {
        self.rounds.iter().map(|(round, _)| round.changed.clone()).collect()
    }

    /// Makes the task count as stalled unless it calls [`Self::rest`] or finishes a round in time.
    pub(super) fn begin_work(&mut self) {
        self.step.get_or_insert_with(|| self.tasks.begin(Task::Pops));
    }

    /// Records that the task has nothing to do, unless a round is open.
    pub(super) fn rest(&mut self) {
        self.step.take_if(|_| self.rounds.is_empty());
    }

    /// Adds a round. The next call of [`Self::next_outcome`] proposes its entry.
    pub(super) fn add(&mut self, round: OpenRound, write: PendingWrite) {
        self.rounds.push_back((round, Instant::now()));
        self.writes.push_back(write);
    }

    /// Waits for the outcome of the oldest round; `None` if no round is open. The wait may be cancelled.
    pub(super) async fn next_outcome(&mut self) -> Option<(OpenRound, WriteOutcome)> {
        let outcome = self.writes.next().await?;
        let (round, proposed_at) = self.rounds.pop_front()?;
        if matches!(outcome, WriteOutcome::Stored(_)) {
            self.pace.record(proposed_at, Instant::now());
        }
        self.step.iter().for_each(TaskStep::advance);
        Some((round, outcome))
    }
}
