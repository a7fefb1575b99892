//! Commits of consumer offsets. They are collected here and proposed to the Raft log in batches. One *round* of proposals
//! writes all offsets collected so far. For reads, a collected (*pending*) offset takes precedence over the replicated one.
//!
//! *Invariant 8* of ARCHITECTURE.md has two parts. An offset whose commit was acknowledged to a client is in the log. And an
//! older offset never enters the log after a newer one: only one round of proposals runs at a time, and a new term discards the
//! offsets that were collected in the previous one, because another leader may have committed newer ones.
//!
//! After an operator has reset an offset, the reset stays in the replicated state until a consumer pulls from the new
//! offset. The consumer has then *applied* the reset. This module decides which pull counts as applying it.

use raftmq_world::hash::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use raftmq_raft::{Change, Purpose, Role, RoleState};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;

use crate::clients::readers::{Protocol, Readers};
use crate::consume::skips::with_jumps;
use crate::counters::tasks::Task;
use crate::error::{Error, LimitReached};
use crate::leader::{CommitLock, Entry, Leadership, in_time};
use crate::limits::{Limits, OFFSETS_BATCH_DELAY, OFFSETS_COMMAND_BYTES};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::queue::retry_queues::is_retry_queue_of;
use crate::replica::Replica;
use crate::state::{
    AppliedReset, Jump, OffsetCommand, OffsetCommit, Offsets, PendingReset, PopCommand, Pops,
    RETRIES_FEATURE_LEVEL, SkipCause, Span, State,
};

/// In a replicated command, a consumer offset takes at most this many bytes besides its group and topic names. These are four
/// varints: the lengths of the two names, the queue id and the offset.
const OFFSET_NUMBERS_BYTES_MAX: usize = 32;
/// The number of committed offsets is cached for this long, because counting them visits every topic of every group.
const OFFSET_COUNT_AGE_MAX: Duration = Duration::from_secs(1);

/// Consumer offsets that are not in the log yet.
pub struct PendingOffsets {
    table: Mutex<PendingOffsetTable>,
    role: watch::Receiver<RoleState>,
    /// Wakes the idle `run` task when there is something to propose.
    added: Notify,
    /// Notified to start the next round of proposals without waiting for `OFFSETS_BATCH_DELAY`.
    urgent: Notify,
    /// The replicated offsets.
    committed: Arc<Offsets>,
    dynamic_config: Arc<DynamicConfigStore>,
    max: usize,
    pub(crate) readers: Arc<Readers>,
}

/// Consumer offsets that the leader has accepted but not yet replicated.
#[derive(Default)]
struct PendingOffsetTable {
    /// The term in which all entries of this table were added.
    term: u64,
    /// Offsets by group, topic and queue id.
    offsets: HashMap<String, HashMap<String, HashMap<u32, u64>>>,
    len: usize,
    /// Requests that wait for the outcome of the next round of proposals.
    waiters: Vec<oneshot::Sender<Result<(), Error>>>,
    /// The progress of pending offset resets.
    resets: HashMap<GroupQueue, ResetState>,
    /// The offsets below the first pull in each queue that has no committed offset yet. They enter the log with its first commit.
    unpulled: HashMap<GroupQueue, Span>,
    /// A cached count of the committed and pending offsets, with the time when it was taken. It may be an overestimate.
    committed_count: Option<(Instant, usize)>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct GroupQueue {
    group: String,
    topic: String,
    queue_id: u32,
}

/// The progress of a reset that is pending in the replicated state.
#[derive(Clone, Copy)]
struct ResetState {
    /// The reset's sequence number, which tells it apart from other resets of the same queue.
    number: u64,
    progress: ResetProgress,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ResetProgress {
    /// The broker has sent the new offset to the consumer on the connection with this id.
    Sent(u64),
    /// A consumer has applied the reset. The next round of proposals removes it from the replicated state.
    Clearing,
}

/// The result of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitOutcome {
    /// The log already has this offset.
    Committed,
    /// The offset will be proposed to the log with the next batch.
    Pending,
    /// The commit has no effect, because the offset was reset and no consumer has applied the reset yet.
    Ignored,
}

/// The offsets and applied resets that one round of proposals writes to the log.
struct ProposalRound {
    /// The term in which these offsets and resets were collected.
    term: u64,
    waiters: Vec<oneshot::Sender<Result<(), Error>>>,
    clears: Vec<Vec<AppliedReset>>,
    commits: Vec<Vec<OffsetCommit>>,
}

impl PendingOffsets {
    pub(crate) fn new(
        limits: &Limits,
        role: watch::Receiver<RoleState>,
        committed: Arc<Offsets>,
        dynamic_config: Arc<DynamicConfigStore>,
    ) -> Self {
        Self {
            table: Mutex::default(),
            role,
            added: Notify::new(),
            urgent: Notify::new(),
            committed,
            dynamic_config,
            max: limits.pending_offsets,
            readers: Arc::default(),
        }
    }

    /// Locks the table. Clears it first if the term has changed.
    fn table(&self) -> MutexGuard<'_, PendingOffsetTable> {
        let term = self.role.borrow().term;
        let mut table = self.table.lock();
        if table.term != term {
            *table = PendingOffsetTable { term, ..PendingOffsetTable::default() };
        }
        table
    }

    /// Records that a group pulls a topic, with a request that may wait this long.
    pub(crate) fn record_pull(&self, group: &str, topic: &str, wait: Duration) {
        if self.committed.has_begun(group, topic) || is_retry_queue_of(group, topic) {
            self.readers.record(Protocol::Pull, group, topic, wait);
        }
    }

    /// Remembers where a consumer group begins to pull a queue. One that `has_position` may have begun at an earlier leader.
    pub(crate) fn record_start(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: u64,
        has_position: bool,
    ) {
        if self.committed.get(group, topic, queue_id).is_some() {
            return;
        }
        let mut table = self.table();
        if table.unpulled.len() < self.max {
            let queue = GroupQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
            let jump = if has_position { Jump::Unclear } else { Jump::Skip(SkipCause::LateStart) };
            let span = table.unpulled.entry(queue).or_insert(Span { queue_id, offsets: 0..offset, jump });
            span.offsets.end = span.offsets.end.min(offset);
        }
    }

    fn with_late_starts(
        &self,
        mut change: Change,
        replica: &Replica,
        commits: &[OffsetCommit],
    ) -> Result<Change, Error> {
        let mut table = self.table();
        for of_topic in commits.chunk_by(|one, next| one.group == next.group && one.topic == next.topic) {
            let OffsetCommit { group, topic, .. } = &of_topic[0];
            if !table.unpulled.is_empty() {
                let first = of_topic
                    .iter()
                    .filter(|commit| self.committed.get(group, topic, commit.queue_id).is_none());
                let queues = first.map(|commit| GroupQueue {
                    group: group.clone(),
                    topic: topic.clone(),
                    queue_id: commit.queue_id,
                });
                let spans = queues.filter_map(|queue| table.unpulled.remove(&queue)).collect();
                change = with_jumps(change, replica, group, topic, spans)?;
            }
        }
        Ok(change)
    }

    /// Returns the first offset that a group has neither consumed nor popped, by its latest commit.
    pub(crate) fn cursor(&self, state: &State, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        state
            .pops
            .get(group, topic, queue_id)
            .map(|leases| leases.next)
            .or_else(|| self.get(group, topic, queue_id))
    }

    /// Adds an offset to the next round of proposals, unless it is committed already.
    pub(crate) fn commit_offset(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: u64,
    ) -> Result<CommitOutcome, Error> {
        if self.is_reset(group, topic, queue_id) {
            return Ok(CommitOutcome::Ignored);
        } else if self.readers.has_missed_reset(group, topic) {
            let why = format!(
                "cannot commit the offset, because the consumer group {group} was reset in {topic} and \
                 also has pop consumers of that topic: pull again before you commit an offset"
            );
            return Err(Error::ChangeRejected(why));
        } else if self.committed.get(group, topic, queue_id) <= Some(offset) {
            // The leader sees only the commits of a group that pulls from a follower.
            self.record_pull(group, topic, Duration::ZERO);
        } else if self.readers.is_mixed(group, topic) {
            return Err(Error::ChangeRejected(format!(
                "cannot commit the offset, because consumers of {group} that pop {topic} are already \
                 beyond offset {offset}: to go back, reset the offsets of the consumer group"
            )));
        }
        let mut table = self.table();
        if table.unapplied_reset(&self.committed, group, topic, queue_id).is_some() {
            return Ok(CommitOutcome::Ignored);
        }
        if let Some(pending) = table.get_mut(group, topic, queue_id) {
            *pending = offset;
            return Ok(CommitOutcome::Pending);
        }
        let committed = self.committed.get(group, topic, queue_id);
        if committed == Some(offset) {
            return Ok(CommitOutcome::Committed);
        }
        if table.len >= self.max {
            return Err(LimitReached::PendingOffsets(self.max).into());
        }
        if committed.is_none() {
            self.count_new_offset(&mut table)?;
            self.readers.record(Protocol::Pull, group, topic, Duration::ZERO);
        }
        table.insert(group, topic, queue_id, offset);
        if table.len == 1 {
            self.added.notify_one();
        }
        Ok(CommitOutcome::Pending)
    }

    /// Asks for all pending offsets to be proposed immediately. The returned future waits for the result.
    pub fn request_flush(&self) -> Result<impl Future<Output = Result<(), Error>> + Send + use<>, Error> {
        let mut table = self.table();
        if table.waiters.len() >= self.max {
            return Err(LimitReached::OffsetRequests(self.max).into());
        }
        let (sender, outcome) = oneshot::channel();
        table.waiters.push(sender);
        self.urgent.notify_one();
        self.added.notify_one();
        Ok(async { outcome.await.map_err(|_| Error::OutcomeUnknown("the leader changed".to_owned()))? })
    }

    /// Returns true if a group's offset for a queue is pending, and the log has no earlier one.
    pub(crate) fn is_first_pending(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        self.committed.get(group, topic, queue_id).is_none()
            && self.table().get_mut(group, topic, queue_id).is_some()
    }

    /// Returns a group's offset for a queue, whether it is pending or committed.
    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let mut table = self.table();
        let reset = table.unapplied_reset(&self.committed, group, topic, queue_id);
        let pending = reset.or_else(|| table.get_mut(group, topic, queue_id).copied());
        pending.or_else(|| self.committed.get(group, topic, queue_id))
    }

    /// Checks a pull from `offset` against a pending offset reset. Returns the new offset if the consumer has to be told to move
    /// there, or `None` if the pull can proceed.
    ///
    /// The pull applies the reset if it starts at the new offset, or if it comes over the connection to which the new offset was
    /// last sent.
    pub fn apply_reset(
        &self,
        connection: u64,
        group: &str,
        topic: &str,
        queue_id: u32,
        offset: i64,
    ) -> Option<u64> {
        let PendingReset { offset: reset, number } = self.committed.pending_reset(group, topic, queue_id)?;
        let queue = GroupQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
        let mut table = self.table();
        let progress =
            table.resets.get(&queue).filter(|known| known.number == number).map(|known| known.progress);
        if progress == Some(ResetProgress::Clearing) {
            return None;
        }
        let is_applied =
            progress == Some(ResetProgress::Sent(connection)) || u64::try_from(offset) == Ok(reset);
        let progress = if is_applied { ResetProgress::Clearing } else { ResetProgress::Sent(connection) };
        table.resets.insert(queue, ResetState { number, progress });
        if is_applied {
            self.urgent.notify_one();
            self.added.notify_one();
            return None;
        }
        Some(reset)
    }

    /// Returns true if the offset was reset and no consumer has applied the reset yet.
    pub(crate) fn is_reset(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let is_pending = self.committed.pending_reset(group, topic, queue_id).is_some();
        is_pending && self.table().unapplied_reset(&self.committed, group, topic, queue_id).is_some()
    }

    /// Returns true if the offset was reset and the queue has not been pulled since, so that no consumer knows of the reset.
    pub fn is_reset_unnoticed(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let Some(pending) = self.committed.pending_reset(group, topic, queue_id) else { return false };
        let queue = GroupQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
        self.table().resets.get(&queue).is_none_or(|known| known.number != pending.number)
    }

    /// Fails if storing all of `commits` would exceed `maxConsumerOffsetCount`.
    pub(crate) fn check_offset_limit(&self, commits: &[OffsetCommit]) -> Result<(), Error> {
        let mut table = self.table();
        let is_new = |commit: &&OffsetCommit| {
            self.committed.get(&commit.group, &commit.topic, commit.queue_id).is_none()
        };
        for (counted, _) in commits.iter().filter(is_new).enumerate() {
            self.count_new_offset(&mut table).inspect_err(|_| {
                // A refused request must not keep the room from others.
                table.committed_count.iter_mut().for_each(|(_, all)| *all = all.saturating_sub(counted));
            })?;
        }
        Ok(())
    }

    /// Stores the offsets at which one consumer group begins queues. A queue in which it has an offset by then keeps that.
    pub(crate) async fn write_starts(
        &self,
        lock: &CommitLock<'_>,
        starts: Vec<OffsetCommit>,
    ) -> Result<(), Error> {
        self.check_offset_limit(&starts)?;
        for batch in split_into_batches(starts.into_iter()) {
            let commands =
                batch.chunk_by(|one, next| one.topic == next.topic).map(|starts| PopCommand::Start {
                    group: starts[0].group.clone(),
                    topic: starts[0].topic.clone(),
                    offsets: starts.iter().map(|start| (start.queue_id, start.offset)).collect(),
                });
            if let Some(change) = Change::from_commands::<Pops>(commands)? {
                lock.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
            }
        }
        Ok(())
    }

    /// Adds one to the number of offsets, for a group's first commit in a queue. Fails if `maxConsumerOffsetCount` is
    /// reached.
    fn count_new_offset(&self, table: &mut PendingOffsetTable) -> Result<(), Error> {
        let max = self.dynamic_config.current().tables.offsets;
        if table.count_new_offset(&self.committed, max) {
            Ok(())
        } else {
            Err(LimitReached::Offsets(max).into())
        }
    }

    /// Discards the pending offsets for the queues in `commits`, even if the offsets differ from those in `commits`.
    pub fn discard(&self, commits: &[OffsetCommit]) {
        let mut table = self.table();
        for OffsetCommit { group, topic, queue_id, .. } in commits {
            if let Some(&mut offset) = table.get_mut(group, topic, *queue_id) {
                let group = group.clone();
                let topic = topic.clone();
                table.remove_if_unchanged(&OffsetCommit { group, topic, queue_id: *queue_id, offset });
            }
        }
    }

    /// Discards a queue's pending offset if it is behind `stored`. One that is ahead has to reach the log, as its client waits for that.
    pub(crate) fn discard_behind(&self, stored: OffsetCommit) {
        let mut table = self.table();
        let pending = table.get_mut(&stored.group, &stored.topic, stored.queue_id).copied();
        if let Some(offset) = pending.filter(|offset| *offset < stored.offset) {
            table.remove_if_unchanged(&OffsetCommit { offset, ..stored });
        }
    }

    /// Discards the pending offsets of a group.
    pub(crate) fn discard_group(&self, group: &str) {
        let mut table = self.table();
        table.unpulled.retain(|queue, _| queue.group != group);
        if let Some(topics) = table.offsets.remove(group) {
            table.len -= topics.values().map(HashMap::len).sum::<usize>();
        }
    }

    /// Discards the pending offsets for a topic.
    pub(crate) fn discard_topic(&self, topic: &str) {
        let mut table = self.table();
        table.unpulled.retain(|queue, _| queue.topic != topic);
        let PendingOffsetTable { offsets, len, .. } = &mut *table;
        offsets.retain(|_, topics| {
            *len -= topics.remove(topic).map_or(0, |queues| queues.len());
            !topics.is_empty()
        });
    }

    /// Collects the next round: all pending offsets and applied resets, in batches that each fit into one command, and the
    /// requests that wait for them. The offsets stay pending until [`PendingOffsets::remove_pending`] is called.
    fn next_proposal_round(&self) -> ProposalRound {
        let mut table = self.table();
        // Forget the resets that are no longer pending in the replicated state, because they were cleared, replaced by a newer
        // reset, or removed with their topic.
        table.resets.retain(|queue, reset| {
            let pending = self.committed.pending_reset(&queue.group, &queue.topic, queue.queue_id);
            pending.is_some_and(|pending| pending.number == reset.number)
        });
        let clearing = table.resets.iter().filter(|(_, reset)| reset.progress == ResetProgress::Clearing);
        let clears = clearing.map(|(queue, reset)| AppliedReset {
            group: queue.group.clone(),
            topic: queue.topic.clone(),
            queue_id: queue.queue_id,
            number: reset.number,
        });
        let clears = split_by_size(clears, |reset| reset.group.len() + reset.topic.len());
        let commits = split_into_batches(table.commits());
        ProposalRound { term: table.term, waiters: std::mem::take(&mut table.waiters), clears, commits }
    }

    /// Removes pending offsets that are now in the log, unless the offsets have changed meanwhile.
    fn remove_pending(&self, commits: &[OffsetCommit]) {
        let mut table = self.table();
        for commit in commits {
            table.remove_if_unchanged(commit);
        }
    }

    /// Discards all pending offsets, after a change of leader or term. Clients repeat their commits every few seconds.
    pub fn clear(&self) {
        *self.table.lock() = PendingOffsetTable::default();
    }

    /// Returns true if there is nothing to propose and no request is waiting for a proposal.
    fn is_idle(&self) -> bool {
        let table = self.table();
        let clearing = table.resets.values().any(|reset| reset.progress == ResetProgress::Clearing);
        table.len == 0 && table.waiters.is_empty() && !clearing
    }

    /// Proposes pending offsets at regular intervals. Runs until the task is dropped.
    pub async fn run(&self, replica: &Arc<Replica>) {
        loop {
            if self.is_idle() {
                replica.tasks().rest(Task::Offsets);
                self.added.notified().await;
            }
            tokio::select! {
                () = tokio::time::sleep(OFFSETS_BATCH_DELAY) => {}
                () = self.urgent.notified() => {}
            }
            let _step = replica.tasks().begin(Task::Offsets);
            self.flush(replica).await;
        }
    }

    /// Proposes all pending offsets. Those that fail stay pending while this member leads. An offset that is too large for
    /// a command is dropped.
    pub async fn flush(&self, replica: &Arc<Replica>) {
        let mut leadership = Leadership::current(replica);
        let mut lock = match &mut leadership {
            Ok(leadership) => in_time(leadership.lock_commits()).await,
            Err(not_serving) => Err(not_serving.clone().into()),
        };
        let ProposalRound { term, waiters, clears, commits } = self.next_proposal_round();
        let outcome = match &mut lock {
            _ if clears.is_empty() && commits.is_empty() => Ok(()),
            Ok(lock) => self.propose_round(replica, lock, term, clears, commits).await,
            Err(error) => Err(error.clone()),
        };
        if let Err(error) = &outcome {
            replica.tasks().fail(Task::Offsets, error);
            tracing::debug!(%error, "consumer offsets cannot be committed yet");
            // A leader that cannot reach the other members for a moment keeps its pending offsets.
            if replica.role().role != Role::Leader {
                self.clear();
            }
        }
        for waiter in waiters {
            // The request that waits for the outcome may have been cancelled.
            let _ = waiter.send(outcome.clone());
        }
    }

    /// Proposes the removal of the offset resets in `clears`, then the offsets in `commits`. Each inner list is one command.
    async fn propose_round(
        &self,
        replica: &Replica,
        lock: &mut CommitLock<'_>,
        term: u64,
        clears: Vec<Vec<AppliedReset>>,
        commits: Vec<Vec<OffsetCommit>>,
    ) -> Result<(), Error> {
        self.check_term(term)?;
        // Applied resets are cleared first, because the replicated table ignores commits for a queue with a pending reset.
        for batch in clears {
            let clear = Entry::command::<Offsets>(Purpose::Consumption, &OffsetCommand::ClearResets(batch))?;
            lock.write(clear).in_time().await?;
        }
        let mut outcome = Ok(());
        for batch in commits {
            // A round of pops relies on the leases with which it was planned.
            let lease_lock;
            let ends_leases = ends_leases(replica, &batch);
            let lock: &Leadership = if ends_leases {
                lease_lock = in_time(lock.lock_leases()).await?;
                &lease_lock
            } else {
                lock
            };
            let change = match ends_leases {
                true => Change::new::<Pops>(&PopCommand::Commit(batch.clone())),
                false => Change::new::<Offsets>(&OffsetCommand::Commit(batch.clone())),
            };
            match change
                .map_err(Error::from)
                .and_then(|change| self.with_late_starts(change, replica, &batch))
            {
                Err(error) => {
                    tracing::warn!(%error, offsets = batch.len(), "consumer offsets are dropped, because they are too large for one log entry");
                    self.remove_pending(&batch);
                    outcome = Err(error);
                }
                // Invariant 8: clients get their acknowledgements only after this proposal has succeeded.
                Ok(change) => match lock.write(Entry::Change(Purpose::Consumption, change)).in_time().await {
                    Ok(_) => self.remove_pending(&batch),
                    Err(error) => outcome = Err(error),
                },
            }
        }
        outcome
    }

    /// Fails if the current term is not `term`. *Invariant 8*: in another term a different leader may have committed newer
    /// offsets.
    fn check_term(&self, term: u64) -> Result<(), Error> {
        let now = self.role.borrow().term;
        if now == term {
            return Ok(());
        }
        Err(Error::TermChanged { of: term, now })
    }
}

/// A commit has to end the leases below it, which would set the offset back later.
fn ends_leases(replica: &Replica, commits: &[OffsetCommit]) -> bool {
    let pops = &replica.state().pops;
    commits.iter().any(|commit| pops.get(&commit.group, &commit.topic, commit.queue_id).is_some())
        && replica.group().feature_level() >= RETRIES_FEATURE_LEVEL
}

/// Splits consumer offsets into batches, each of which fits a command.
pub(crate) fn split_into_batches(commits: impl Iterator<Item = OffsetCommit>) -> Vec<Vec<OffsetCommit>> {
    split_by_size(commits, |commit| commit.group.len() + commit.topic.len())
}

/// Splits resets into batches, each of which fits a change that names each queue four times: for its offset, its floor, and
/// its deferred and undecided messages.
pub(crate) fn split_resets(resets: impl Iterator<Item = OffsetCommit>) -> Vec<Vec<OffsetCommit>> {
    split_by_size(resets, |reset| 4 * (reset.group.len() + reset.topic.len() + OFFSET_NUMBERS_BYTES_MAX))
}

/// Splits items into batches, each of which fits a command. `names_len` returns the length of the names in an item.
fn split_by_size<T>(items: impl Iterator<Item = T>, names_len: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut pieces = Vec::new();
    let mut piece = Vec::new();
    let mut bytes = 0;
    for item in items {
        let size = OFFSET_NUMBERS_BYTES_MAX + names_len(&item);
        if bytes + size > OFFSETS_COMMAND_BYTES && !piece.is_empty() {
            pieces.push(std::mem::take(&mut piece));
            bytes = 0;
        }
        bytes += size;
        piece.push(item);
    }
    if !piece.is_empty() {
        pieces.push(piece);
    }
    pieces
}

impl PendingOffsetTable {
    /// Returns all pending offsets.
    fn commits(&self) -> impl Iterator<Item = OffsetCommit> {
        self.offsets.iter().flat_map(|(group, topics)| {
            topics.iter().flat_map(move |(topic, queues)| {
                queues.iter().map(move |(&queue_id, &offset)| OffsetCommit {
                    group: group.clone(),
                    topic: topic.clone(),
                    queue_id,
                    offset,
                })
            })
        })
    }

    /// Returns the offset to which a queue was reset, if no consumer has applied the reset yet.
    fn unapplied_reset(&self, committed: &Offsets, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        let PendingReset { offset, number } = committed.pending_reset(group, topic, queue_id)?;
        let queue = GroupQueue { group: group.to_owned(), topic: topic.to_owned(), queue_id };
        let known = self.resets.get(&queue);
        let clearing =
            known.is_some_and(|known| known.number == number && known.progress == ResetProgress::Clearing);
        (!clearing).then_some(offset)
    }

    fn get_mut(&mut self, group: &str, topic: &str, queue_id: u32) -> Option<&mut u64> {
        self.offsets.get_mut(group)?.get_mut(topic)?.get_mut(&queue_id)
    }

    /// Adds one to the number of offsets, for a group's first commit in a queue. Returns `false` if there are already `max`
    /// offsets.
    fn count_new_offset(&mut self, committed: &Offsets, max: usize) -> bool {
        let now = Instant::now();
        let fresh = self.committed_count.filter(|(at, _)| now.duration_since(*at) < OFFSET_COUNT_AGE_MAX);
        // A pending offset that replaces a committed one is counted twice.
        let (at, count) = fresh.unwrap_or_else(|| (now, committed.count() + self.len));
        let admitted = count < max;
        self.committed_count = Some((at, count + usize::from(admitted)));
        admitted
    }

    fn insert(&mut self, group: &str, topic: &str, queue_id: u32, offset: u64) {
        let topics = self.offsets.entry(group.to_owned()).or_default();
        let replaced = topics.entry(topic.to_owned()).or_default().insert(queue_id, offset);
        self.len += usize::from(replaced.is_none());
    }

    /// Removes a queue's pending offset if it still equals the one in `commit`.
    fn remove_if_unchanged(&mut self, commit: &OffsetCommit) {
        let Some(topics) = self.offsets.get_mut(&commit.group) else { return };
        let Some(queues) = topics.get_mut(&commit.topic) else { return };
        if queues.get(&commit.queue_id) != Some(&commit.offset) {
            return;
        }
        queues.remove(&commit.queue_id);
        self.len -= 1;
        if queues.is_empty() {
            topics.remove(&commit.topic);
        }
        if topics.is_empty() {
            self.offsets.remove(&commit.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use raftmq_raft::Table as _;

    use super::*;
    use crate::limits::TableLimits;
    use crate::metadata::dynamic_config::DynamicConfig;
    use crate::state::{State, Topic, TopicCommand};

    fn leader_role(term: u64) -> RoleState {
        RoleState { role: Role::Leader, term, leader: Some(1), ready: true }
    }

    /// Returns an empty `PendingOffsets` whose replicated state has one topic, "t", with 8 queues.
    fn pending_with(
        limits: &Limits,
        tables: TableLimits,
        role: watch::Receiver<RoleState>,
    ) -> PendingOffsets {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("t", 8, 6))).unwrap();
        let dynamic_config = DynamicConfigStore::new(
            state.config_overrides,
            DynamicConfig { tables, ..DynamicConfig::default() },
        );
        PendingOffsets::new(limits, role, state.offsets, Arc::new(dynamic_config))
    }

    /// Returns an empty `PendingOffsets` of a leader, with space for `max` offsets.
    fn pending(max: usize) -> PendingOffsets {
        let limits = Limits { pending_offsets: max, ..Limits::default() };
        pending_with(&limits, TableLimits::default(), watch::channel(leader_role(1)).1)
    }

    /// Applies a command to the replicated offsets, as if the log had committed it.
    fn apply(offsets: &PendingOffsets, command: OffsetCommand) {
        offsets.committed.apply(command).unwrap();
    }

    /// Returns the batches of offsets that the next round would propose.
    fn commits(offsets: &PendingOffsets) -> Vec<Vec<OffsetCommit>> {
        offsets.next_proposal_round().commits
    }

    #[test]
    fn stored_offset_discards_only_a_pending_one_that_is_behind_it() {
        let offsets = pending(10);
        for (queue_id, offset) in [(0, 5), (1, 7)] {
            offsets.commit_offset("g", "t", queue_id, offset).unwrap();
            offsets.discard_behind(OffsetCommit {
                group: "g".into(),
                topic: "t".into(),
                queue_id,
                offset: 6,
            });
        }
        assert_eq!([0, 1].map(|queue_id| offsets.get("g", "t", queue_id)), [None, Some(7)]);
    }

    #[test]
    fn read_returns_pending_offset_before_committed_one() {
        let offsets = pending(10);
        offsets.commit_offset("g", "t", 0, 5).unwrap();
        assert_eq!(offsets.get("g", "t", 0), Some(5));
        let batch = commits(&offsets).remove(0);
        apply(&offsets, OffsetCommand::Commit(batch.clone()));
        offsets.commit_offset("g", "t", 0, 7).unwrap();
        offsets.remove_pending(&batch);
        assert_eq!(offsets.get("g", "t", 0), Some(7), "a later commit outlives an earlier proposal");
        let batch = commits(&offsets).remove(0);
        apply(&offsets, OffsetCommand::Commit(batch.clone()));
        offsets.remove_pending(&batch);
        assert!(commits(&offsets).is_empty() && offsets.table.lock().offsets.is_empty());
        assert_eq!(offsets.get("g", "t", 0), Some(7));
        offsets.commit_offset("g", "t", 0, 7).unwrap();
        assert_eq!(offsets.table.lock().len, 0, "an offset that is committed already is not proposed again");
        offsets.commit_offset("g", "t", 0, 3).unwrap();
        assert_eq!(offsets.get("g", "t", 0), Some(3), "a commit may decrease the offset");
    }

    #[test]
    fn pending_offsets_are_bounded_and_cleared() {
        let offsets = pending(2);
        for queue in 0..2 {
            offsets.commit_offset("g", "t", queue, 1).unwrap();
        }
        assert!(matches!(
            offsets.commit_offset("g", "t", 2, 1),
            Err(Error::LimitReached(LimitReached::PendingOffsets(2)))
        ));
        offsets.commit_offset("g", "t", 1, 2).unwrap();
        offsets.clear();
        offsets.commit_offset("g", "t", 2, 1).unwrap();
    }

    #[test]
    fn new_term_discards_pending_offsets() {
        let (role, watched) = watch::channel(leader_role(1));
        let offsets = pending_with(&Limits::default(), TableLimits::default(), watched);
        offsets.commit_offset("g", "t", 0, 5).unwrap();
        let outcome = offsets.request_flush().unwrap();
        let round = offsets.next_proposal_round();
        offsets.check_term(round.term).unwrap();
        role.send_replace(leader_role(3));
        assert!(offsets.check_term(round.term).is_err(), "a round of the old term does not continue");
        drop(round);
        assert_eq!(offsets.get("g", "t", 0), None);
        assert!(commits(&offsets).is_empty());
        assert!(matches!(outcome.now_or_never(), Some(Err(Error::OutcomeUnknown(_)))));
    }

    #[test]
    fn reset_is_sent_once_to_each_connection_until_applied() {
        let offsets = pending(10);
        let reset = |offset| vec![OffsetCommit { group: "g".into(), topic: "t".into(), queue_id: 0, offset }];
        let pull = |connection, offset| offsets.apply_reset(connection, "g", "t", 0, offset);
        let commit = |offset| offsets.commit_offset("g", "t", 0, offset).unwrap();
        assert_eq!(pull(1, 9), None);
        commit(50);
        apply(&offsets, OffsetCommand::Reset(reset(10)));
        assert_eq!(offsets.get("g", "t", 0), Some(10), "the reset replaces the pending offset");
        offsets.discard(&reset(10));
        assert!(commits(&offsets).is_empty());
        assert_eq!((pull(1, 50), commit(51)), (Some(10), CommitOutcome::Ignored));
        assert_eq!(pull(2, 50), Some(10), "the new offset was not sent over connection 2");
        apply(&offsets, OffsetCommand::Reset(reset(10)));
        assert_eq!(pull(2, 50), Some(10), "a second reset is sent again, even with the same offset");
        assert_eq!(pull(2, 51), None, "a consumer that got the new offset may pull from any other");
        assert_eq!(
            (pull(1, 50), commit(52)),
            (None, CommitOutcome::Pending),
            "the reset is applied for all connections"
        );
        let round = offsets.next_proposal_round();
        assert_eq!((round.clears.concat().len(), round.commits.concat()[0].offset), (1, 52));
        apply(&offsets, OffsetCommand::ClearResets(round.clears.concat()));
        assert!(offsets.next_proposal_round().clears.is_empty());
        apply(&offsets, OffsetCommand::Reset(reset(30)));
        assert_eq!(pull(3, 30), None, "a pull from the new offset applies the reset");
        let clears = offsets.next_proposal_round().clears.concat();
        assert_eq!(clears.iter().map(|reset| reset.number).collect::<Vec<_>>(), [3]);
        apply(&offsets, OffsetCommand::Reset(reset(30)));
        apply(&offsets, OffsetCommand::ClearResets(clears));
        assert_eq!(pull(3, 31), Some(30), "clearing a reset does not clear a newer one");
    }

    #[test]
    fn offset_limit_refuses_new_offsets_and_allows_known_ones() {
        let tables = TableLimits { offsets: 3, ..TableLimits::default() };
        let offsets = pending_with(&Limits::default(), tables, watch::channel(leader_role(1)).1);
        let commit = |queue_id| OffsetCommit { group: "g".into(), topic: "t".into(), queue_id, offset: 1 };
        apply(&offsets, OffsetCommand::Commit(vec![commit(0)]));
        for queue in 1..3 {
            offsets.commit_offset("g", "t", queue, 5).unwrap();
        }
        assert_eq!(offsets.commit_offset("g", "t", 3, 5), Err(LimitReached::Offsets(3).into()));
        for queue in 0..3 {
            offsets.commit_offset("g", "t", queue, 6).unwrap();
        }
    }

    #[test]
    fn oversized_offset_makes_no_empty_batch() {
        let offsets = pending(10);
        let group = "g".repeat(raftmq_raft::CHANGE_BYTES_MAX);
        offsets.commit_offset(&group, "t", 0, 1).unwrap();
        let batches = commits(&offsets);
        assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [1]);
        assert!(Change::new::<Offsets>(&OffsetCommand::Commit(batches[0].clone())).is_err());
    }

    #[test]
    fn offset_batch_fits_a_command() {
        let offsets = pending(10_000);
        let group = "g".repeat(200);
        for queue in 0..2000 {
            offsets.commit_offset(&group, "topic", queue, u64::MAX / 2).unwrap();
        }
        let batches = commits(&offsets);
        assert_eq!(batches.iter().map(Vec::len).sum::<usize>(), 2000);
        assert!(batches.len() > 1);
        for batch in batches {
            Change::new::<Offsets>(&OffsetCommand::Commit(batch)).unwrap();
        }
    }
}
