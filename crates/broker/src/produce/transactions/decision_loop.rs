//! Keeps the pending half messages up to date on every member, and decides transactions while this member is
//! the leader.
//!
//! To *decide* a transaction is to commit, roll back or discard it. A *check* asks a producer for the outcome. A *replay* reads
//! the new records in the two transaction queues, those of half messages and of op messages. After it the leader builds a *plan*:
//! its next log entry with decisions and checks. The half messages in a plan are *reserved*, so that no other entry decides them.
//! The *group's time* is the time that the leader computes from the voters' clocks.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_raft::{Role, RoleState};
use raftmq_store::StoreError;
use raftmq_world::{Clock as _, Mutation};
use tokio::sync::watch;

use super::end_transaction::PendingEndTransaction;
use super::op_message::{OpKind, Outcome};
use super::plan::{EntryLimit, TransactionPlan, UNREADABLE_RETRY_DELAY};
use super::replay::TransactionState;
use super::service::{TransactionCounts, Transactions};
use crate::counters::tasks::Task;
use crate::error::{Error, LimitReached};
use crate::leader::{Entry, Leadership, MessageEntry, NotStored, WriteOutcome};
use crate::limits::{MESSAGE_VISIBILITY_WAIT_MAX, TRANSACTIONS_PER_ENTRY};
use crate::produce::group_clock::ClockReading;
use crate::replica::Replica;

/// Pause before a retry when the log accepts no transaction decisions or the store cannot be read.
const DECISION_RETRY_DELAY: Duration = Duration::from_millis(100);
/// When there is nothing to do, the loop sleeps at least this long before the next replay, unless an event wakes it.
const REPLAY_PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause between two replays. It equals the time that a commit or rollback request may wait for its half message to
/// appear, so that expired requests get their error even if nothing wakes the loop.
const REPLAY_PAUSE_MAX: Duration = MESSAGE_VISIBILITY_WAIT_MAX;

/// The latest terms in which this member, as leader, completed a replay.
#[derive(Default)]
struct LeaderTerms {
    /// The last term in which a replay reached the end of both queues.
    replayed: Option<u64>,
    /// The last term in which a replay reached the end of both queues while the group's time was known.
    timed: Option<u64>,
}

/// Changes of leadership that the next replay has to take into account.
#[derive(Clone, Copy)]
struct LeadershipUpdate {
    /// This member has become the leader in a new term.
    is_new_term: bool,
    /// The leader knows the group's time for the first time in its term.
    is_new_time: bool,
}

/// Result of one replay.
enum ReplayProgress {
    /// The queues contain more records to read.
    More,
    /// The replay is complete; the plan is empty unless this member is the leader and has something to decide
    /// or check.
    Plan(TransactionPlan),
}

/// The outcome of appending a log entry with transaction decisions and checks.
enum PlanOutcome {
    Done,
    /// A later log entry, of this leader or of the next one, can decide or check the same half messages.
    Retry,
    /// The log will never accept the plan's entry.
    Refused,
}

impl LeaderTerms {
    /// Returns how leadership has changed since the last complete replay. `term` is `None` if this member is not allowed to
    /// decide transactions now.
    fn leadership_update(&self, term: Option<u64>, knows_time: bool) -> LeadershipUpdate {
        LeadershipUpdate {
            is_new_term: term.is_some() && term != self.replayed,
            is_new_time: knows_time && term != self.timed,
        }
    }

    /// Records that a replay reached the end of both queues in `term`, and whether the group's time was known then.
    fn record_replay(&mut self, term: Option<u64>, knows_time: bool) {
        self.replayed = term.or(self.replayed);
        self.timed = term.filter(|_| knows_time).or(self.timed);
    }
}

impl Transactions {
    /// Replays the queues continuously, and decides transactions while this member is the leader. Runs until
    /// the task is aborted.
    pub async fn run(&self) {
        let mut role = self.replica.watch_role();
        let mut terms = LeaderTerms::default();
        let mut limit = self.full_limit;
        let mut has_failed = false;
        loop {
            // The term is read before the queues: once the leader is ready, they contain everything committed
            // in earlier terms.
            let leadership = Leadership::current(&self.replica).ok();
            let term = leadership.as_ref().map(Leadership::term);
            if term.is_none() {
                self.refuse_end_transactions();
                self.planner.sent_checks.lock().clear();
            }
            let step = self.replica.tasks().begin(Task::Transactions);
            let now = self.clock.now();
            let knows_time = now.is_group_time && term.is_some();
            let update = terms.leadership_update(term, knows_time);
            let progress = self.replay_and_plan(term.map(|_| limit), update, now).await;
            let had_failed = std::mem::replace(&mut has_failed, progress.is_err());
            let mut plan = match progress {
                Ok(ReplayProgress::More) => continue,
                Ok(ReplayProgress::Plan(plan)) => plan,
                Err(error) => {
                    step.fail(&error);
                    if !had_failed {
                        tracing::error!(
                            event = "disk-failure",
                            %error,
                            "the transaction queues cannot be read; this is retried every {DECISION_RETRY_DELAY:?}"
                        );
                    }
                    tokio::time::sleep(DECISION_RETRY_DELAY).await;
                    continue;
                }
            };
            terms.record_replay(term, knows_time);
            if !plan.due_checks.is_empty() {
                // Sending cannot fail, because `self` owns the receiver.
                let _ = self.check_sender.send(std::mem::take(&mut plan.due_checks)).await;
            }
            let Some(leadership) = leadership.filter(|_| !plan.is_empty()) else {
                drop(step);
                self.wait_for_work(&mut role, knows_time).await;
                continue;
            };
            match self.append_plan(&leadership, plan).await {
                PlanOutcome::Done => limit = self.full_limit,
                PlanOutcome::Retry => tokio::time::sleep(DECISION_RETRY_DELAY).await,
                // Retry with a single half message in the entry, to separate the one that the log refuses from the others.
                PlanOutcome::Refused => limit.half_messages = 1,
            }
        }
    }

    /// Fails all waiting commit and rollback requests, because this member is not allowed to decide transactions now. The
    /// producer may retry at the leader; otherwise the leader will ask the producer group for the outcome.
    fn refuse_end_transactions(&self) {
        let ends = std::mem::take(&mut *self.pending_ends.lock());
        let refused = self.replica.leader_term().err();
        let refused =
            refused.map_or_else(|| Error::OutcomeUnknown("the leader has changed".into()), Error::from);
        ends.into_iter().for_each(|pending_end| pending_end.complete(Err(refused.clone())));
    }

    /// Reads new records of both queues. Then plans the next entry within `limit`, which is `None` if this member is not allowed
    /// to decide transactions. Runs on a thread that may wait for the disk.
    async fn replay_and_plan(
        &self,
        limit: Option<EntryLimit>,
        update: LeadershipUpdate,
        now: ClockReading,
    ) -> Result<ReplayProgress, StoreError> {
        let mut ends = std::mem::take(&mut *self.pending_ends.lock());
        let replica = self.replica.clone();
        let transaction_state = self.transaction_state.clone();
        let planner = self.planner.clone();
        let replaying = self.threads.run(move || {
            if replica.role().role != Role::Leader {
                transaction_state.lock().add_late_parcels(&replica);
            }
            let is_more = replay_queues(&mut transaction_state.lock(), &replica, &now, update);
            let progress = is_more.map(|is_more| match limit {
                _ if is_more => ReplayProgress::More,
                None => ReplayProgress::Plan(TransactionPlan::default()),
                Some(limit) => ReplayProgress::Plan(planner.plan_entry(
                    &replica,
                    &transaction_state,
                    &mut ends,
                    limit,
                    &now,
                    MESSAGE_VISIBILITY_WAIT_MAX,
                )),
            });
            let pending = transaction_state.lock().pending.memory_units();
            (progress, ends, pending)
        });
        let Some((progress, left, pending)) = replaying.await else {
            return Err(StoreError::Illegal("the replay of the transaction queues panicked".to_owned()));
        };
        self.half_message_limit.set_pending(pending);
        self.requeue_end_transactions(left);
        progress
    }

    /// Puts commit and rollback requests back into the queue, in front of those that have arrived since.
    fn requeue_end_transactions(&self, mut ends: VecDeque<PendingEndTransaction>) {
        let mut waiting = self.pending_ends.lock();
        ends.append(&mut waiting);
        *waiting = ends;
    }

    /// Waits until a record or request arrives or this member's role changes, for at most [`REPLAY_PAUSE_MAX`]. If this member
    /// `decides` transactions, the wait also ends when the next check is due.
    async fn wait_for_work(&self, role: &mut watch::Receiver<RoleState>, decides: bool) {
        let due = self.transaction_state.lock().pending.next_due().filter(|_| decides);
        let left = due.map_or(REPLAY_PAUSE_MAX, |due| due.saturating_sub(self.clock.monotonic()));
        tokio::select! {
            () = tokio::time::sleep(left.clamp(REPLAY_PAUSE_MIN, REPLAY_PAUSE_MAX)) => {}
            () = self.wake.notified() => {}
            // This cannot fail, because the role channel stays open as long as the member exists.
            _ = role.changed() => {}
        }
    }

    /// Appends a planned entry, then answers its commit and rollback requests.
    async fn append_plan(&self, leadership: &Leadership, mut plan: TransactionPlan) -> PlanOutcome {
        let mut entry = std::mem::take(&mut plan.entry);
        if Mutation::CommitWithoutNote.is_on() {
            let (ops_at, count) = plan.ops_at;
            let messages = split_off_messages(&mut entry, ops_at, count);
            if messages.count > 0 {
                let _ = leadership.write(Entry::Messages(messages)).await;
            }
        }
        let outcome = leadership.write(Entry::Messages(entry)).await;
        outcome.error().inspect(|error| self.replica.tasks().fail(Task::Transactions, error));
        match outcome {
            WriteOutcome::Stored(_) => {
                self.count_decisions(&plan);
                plan.complete_end_transactions(&Ok(()));
                PlanOutcome::Done
            }
            WriteOutcome::NotStored(NotStored::ForNow(_)) => {
                self.release_plan(plan);
                PlanOutcome::Retry
            }
            WriteOutcome::NotStored(NotStored::Invalid(reason)) => {
                self.postpone_plan(plan, reason);
                PlanOutcome::Refused
            }
            WriteOutcome::Unknown(_) => {
                tracing::info!(
                    term = leadership.term(),
                    halves = plan.half_message_count(),
                    "the outcome of an entry that decides transactions is unknown"
                );
                plan.complete_end_transactions(&Err(Error::OutcomeUnknown(
                    "the leader may have changed".to_owned(),
                )));
                PlanOutcome::Retry
            }
        }
    }

    /// Adds the plan's commits, rollbacks, checks and discarded transactions to the statistics.
    fn count_decisions(&self, plan: &TransactionPlan) {
        let TransactionCounts { committed, rolled_back, checked, discarded } = &self.counts;
        for (kind, _) in plan.events() {
            let counter = match kind {
                OpKind::Checked => checked,
                OpKind::Decided(outcome) | OpKind::DecidedLate(outcome) => match outcome {
                    Outcome::Committed => committed,
                    Outcome::RolledBack => rolled_back,
                    Outcome::Discarded => discarded,
                },
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Ends the reservation of the half messages whose log entry was not stored. Their commit and rollback requests stay
    /// queued, but those that have waited too long get an error.
    fn release_plan(&self, plan: TransactionPlan) {
        plan.release(&mut self.transaction_state.lock());
        let now = self.clock.monotonic();
        let is_old = |pending_end: &PendingEndTransaction| {
            pending_end.received_at + MESSAGE_VISIBILITY_WAIT_MAX <= now
        };
        let (old, others): (Vec<_>, _) = plan.ends.into_iter().partition(is_old);
        self.requeue_end_transactions(others.into());
        for pending_end in old {
            let busy =
                || LimitReached::Log("the log does not accept new entries at the moment".to_owned()).into();
            let full = self.replica.group().check_disk_space().err();
            pending_end.complete(Err(full.map_or_else(busy, |full| self.replica.store_error(&full))));
        }
    }

    /// Handles a plan that the log will never accept. If it has a single half message, that message is checked again later.
    /// If it has several, their reservations end, so that each can be tried in a log entry of its own.
    fn postpone_plan(&self, mut plan: TransactionPlan, reason: String) {
        let halves: Vec<_> = plan.events().collect();
        tracing::error!(
            event = "internal-error",
            reason,
            ?halves,
            "the log refused an entry that decides transactions"
        );
        let &[(kind, half)] = halves.as_slice() else { return self.release_plan(plan) };
        plan.complete_end_transactions(&Err(LimitReached::Log(reason).into()));
        let mut transaction_state = self.transaction_state.lock();
        plan.release(&mut transaction_state);
        if !matches!(kind, OpKind::DecidedLate(_)) {
            transaction_state
                .pending
                .postpone_check(half.offset, self.clock.monotonic() + UNREADABLE_RETRY_DELAY);
        }
    }
}

/// Reads new records of both queues. Returns true if more may be left to read. Otherwise applies `update`: a new term ends all
/// reservations, and once the group's time is known, the due times of checks are recomputed.
fn replay_queues(
    transaction_state: &mut TransactionState,
    replica: &Replica,
    now: &ClockReading,
    update: LeadershipUpdate,
) -> Result<bool, StoreError> {
    if update.is_new_term {
        transaction_state.confirm_parcels(replica);
    }
    let is_more = transaction_state.replay_new_records(replica, now, TRANSACTIONS_PER_ENTRY)?;
    if !is_more && update.is_new_term {
        transaction_state.pending.release_all_half_messages();
        transaction_state.late_reservations.clear();
    }
    if !is_more && update.is_new_time {
        transaction_state.pending.recompute_due_times(now);
    }
    Ok(is_more)
}

/// Removes the messages before the op messages from an entry and returns them as an entry of their own. This is a deliberate
/// bug for mutation testing, which the simulator has to detect.
fn split_off_messages(entry: &mut MessageEntry, ops_at: usize, count: u32) -> MessageEntry {
    let ops =
        MessageEntry { records: entry.records.split_off(ops_at), count: entry.count - count, change: None };
    MessageEntry { count, ..std::mem::replace(entry, ops) }
}
