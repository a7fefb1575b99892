//! Long polling: a pull that finds no message is *held* (left unanswered) until its queue has new messages or the pull times
//! out. The pull is then *due*.
//!
//! Whenever a held pull is checked, its permissions and filter are looked up again. A pull whose filter did not match some
//! messages continues after them. If the filter changes, the pull starts again from the offset that its client requested,
//! without waiting for another message.
//!
//! The store's dispatching thread only records which queues have new messages. One task for each network
//! thread answers the pulls in small batches, so that tens of thousands of them do not delay other requests.
//!
//! Network threads never block on the disk. A pull whose messages are not in memory is held too, and answered by a thread
//! that may block.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::topic::validate_group;
use raftmq_raft::{Change, Purpose};
use raftmq_store::Arrival;
use raftmq_world::hash::HashSet;
use raftmq_world::{Threads, in_current_scope};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::cold_read::{ColdRead, ColdReader};
use super::disk_reads::{DiskReadQueue, tolerable_wait};
use super::holds::{HoldKey, HoldTable, HoldTableFull};
use super::request::{PullRequest, PullResult, PullValidator, ValidPull};
use super::scan::{PullAction, PullStatus, QueueSearch, Reach, ScanResult, find};
use crate::consume::deploy::DeliveryControl;
use crate::consume::offsets::PendingOffsets;
use crate::consume::old_offsets::{GroupPlace, PullClient, PullPosition, Restart};
use crate::counters::tasks::Task;
use crate::counters::traffic::Traffic;
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::limits::{
    HELD_PULL_CHECK_INTERVAL, HELD_PULLS_PER_BATCH_MAX, Limits, PULL_COST_PER_TASK_TURN,
    PULL_DISK_THREADS_MAX, PULL_HOLD_MAX, PULL_PAUSE_MAX,
};
use crate::metadata::dynamic_config::DynamicConfigStore;
use crate::queue::reader::QueueReader;
use crate::queue::sources::Obstacle;
use crate::replica::{ReadRole, Replica};
use crate::state::{Deferred, NEVER, PopQueue, SubscriptionGroup};

/// Pulls that wait for a disk read may exceed the limits on held pulls by this number. This lets consumers with a backlog make
/// progress even when pulls that wait for new messages have filled the table.
const DISK_READS_OVER_HOLD_LIMIT: usize = 1024;

/// Sends the answer to a held pull back to its client.
pub trait PullResponder: Send {
    /// Returns the id of the connection over which the pull came.
    fn connection(&self) -> u64;
    /// Returns true if nobody waits for the answer any more.
    fn is_client_gone(&self) -> bool;
    /// Writes the answer. It might stay in a buffer until [`PullResponder::flush`] is called.
    fn answer(&self, result: PullResult);
    /// Writes an error as the answer to the pull of `group` from `topic`. The answer might stay in a buffer until
    /// [`PullResponder::flush`] is called.
    fn refuse(&self, group: &str, topic: &str, error: Error);
    /// Sends all answers that were written before.
    fn flush(&self);
}

/// The result of [`PullService::handle_pull`].
pub enum PullOutcome {
    /// The caller has to send this answer.
    Answered(PullResult),
    /// The caller sends nothing: the answer goes through the [`PullResponder`], possibly even before `handle_pull` returns.
    Held,
}

/// A pull that waits at the broker until a message arrives or its deadline passes.
struct HeldPull {
    waiter: Box<dyn PullResponder>,
    /// The validated pull request. Its offset is the one that the pull waits for. The filter has rejected all messages
    /// between `requested_offset` and this offset.
    valid_pull: ValidPull,
    /// The offset in the client's request.
    requested_offset: i64,
    deadline_ms: u64,
}

/// Answers pull requests, and holds those that find no message.
pub struct PullService {
    validator: PullValidator,
    offsets: Arc<PendingOffsets>,
    hold_table: Mutex<HoldTable<HeldPull>>,
    wake: Notify,
    /// Wakes one more task while more pulls are due than a batch takes.
    more_due: Notify,
    /// Consumer groups whose filter for a topic has changed. Their held pulls have to be checked again.
    filter_changed: Mutex<HashSet<String>>,
    /// Held pulls whose messages have to be read from the disk.
    disk_reads: Mutex<DiskReadQueue>,
    /// Notified when pulls stay in `disk_reads` because of a pause.
    disk_reads_paused: Notify,
    /// Limits the number of threads that read from the disk.
    disk_readers: Semaphore,
    /// Loads the messages that are in the archive.
    cold_reader: ColdReader,
    threads: Arc<dyn Threads>,
    started: Instant,
}

impl PullService {
    pub(crate) fn new(
        replica: Arc<Replica>,
        offsets: Arc<PendingOffsets>,
        delivery_control: Arc<DeliveryControl>,
        dynamic_config: Arc<DynamicConfigStore>,
        traffic: Arc<Traffic>,
        limits: &Limits,
        threads: Arc<dyn Threads>,
    ) -> Self {
        let disk_reads = DiskReadQueue::new(Instant::now(), replica.store().log().end());
        Self {
            cold_reader: ColdReader::new(&replica, threads.clone(), PULL_DISK_THREADS_MAX),
            validator: PullValidator { replica, delivery_control, dynamic_config, traffic },
            offsets,
            hold_table: Mutex::new(HoldTable::new(limits)),
            wake: Notify::new(),
            more_due: Notify::new(),
            filter_changed: Mutex::default(),
            disk_reads: Mutex::new(disk_reads),
            disk_reads_paused: Notify::new(),
            disk_readers: Semaphore::new(PULL_DISK_THREADS_MAX),
            threads,
            started: Instant::now(),
        }
    }

    pub fn held_count(&self) -> usize {
        self.hold_table.lock().len()
    }

    /// Returns a consumer group's settings; `None` if the group does not exist. The groups of RocketMQ's tools always
    /// exist.
    pub fn group(&self, name: &str) -> Option<Arc<SubscriptionGroup>> {
        self.validator.group(name)
    }

    /// Answers or holds a pull. Also returns the estimated CPU cost of the search in units of about 4 ns, as counted by
    /// [`Filter::matches`](crate::queue::filter::Filter::matches). `waiter` creates the responder, and is called only if the pull is
    /// held. `before_waiting` is called before this function awaits anything.
    ///
    /// # Errors
    /// The pull is invalid or not permitted, or this member cannot serve it.
    pub async fn handle_pull(
        self: &Arc<Self>,
        pull: &PullRequest<'_>,
        mut before_waiting: impl FnMut(),
        waiter: impl FnOnce() -> Box<dyn PullResponder>,
    ) -> Result<(PullOutcome, usize), Error> {
        let replica = &self.validator.replica;
        let reader = replica.read_role(&pull.group)?;
        let valid_pull = self.validator.validate(pull)?;
        if reader == ReadRole::Leader {
            // This must come before `find_reset`. The commit offset in this pull may be from before an operator's offset reset.
            // Such a commit is ignored only while the reset is pending, and `find_reset` may mark the reset as done.
            self.commit_offset(pull, &valid_pull)?;
            if pull.client == PullClient::OldCpp
                && self.offsets.is_first_pending(&pull.group.name, pull.topic, valid_pull.queue_id)
            {
                // The next leader needs this offset to send the consumer back.
                before_waiting();
                self.offsets.request_flush()?.await?;
                replica.leader_term()?;
            }
        }
        let hold = pull.hold.min(PULL_HOLD_MAX);
        let may_hold = !hold.is_zero();
        let answered = |found: &ScanResult, work| {
            Ok((PullOutcome::Answered(self.validator.answer(&valid_pull, found, reader)), work))
        };
        if let Some(found) = self.find_reset(pull.connection, &valid_pull, reader)? {
            if reader == ReadRole::Follower && may_hold {
                self.answer_after_pause(waiter(), valid_pull, hold);
                return Ok((PullOutcome::Held, 0));
            }
            return answered(&found, 0);
        }
        let deadline_ms = || self.now_ms() + hold.as_millis() as u64;
        let wait_max = self.backlog_wait(&valid_pull);
        let mut found = if wait_max.is_zero() {
            self.find_messages(&valid_pull, Reach::Memory)
        } else {
            Err(Obstacle::OnDisk)
        };
        if reader == ReadRole::Leader
            && found
                .as_ref()
                .is_ok_and(|found| found.client_action(valid_pull.offset) == PullAction::OffsetMoved)
        {
            // The offset may only appear to be out of range: the client can know it from an acknowledged send that has not been
            // dispatched to the ConsumeQueue yet. Wait for the dispatch and search again.
            before_waiting();
            replica.wait_until_visible().await;
            replica.leader_term()?;
            found = self.find_messages(&valid_pull, Reach::Memory);
        }
        let found = match found {
            Ok(found) => found,
            Err(obstacle) if obstacle.is_cold() => {
                self.read_cold(HeldPull::new(waiter(), valid_pull, deadline_ms()), &obstacle, wait_max);
                return Ok((PullOutcome::Held, 0));
            }
            Err(obstacle) => return Err(obstacle.into()),
        };
        let work = found.work;
        let should_hold = may_hold && found.should_hold(valid_pull.offset, reader);
        if reader == ReadRole::Leader && !found.deferred.is_empty() {
            self.defer_and_answer(HeldPull::new(waiter(), valid_pull, deadline_ms()), found);
        } else if let Some(pause) = found.held_for.filter(|_| should_hold) {
            self.answer_after_pause(waiter(), valid_pull, hold.min(pause));
        } else if should_hold {
            self.hold_or_answer(HeldPull::new(waiter(), valid_pull, deadline_ms()));
        } else if may_hold
            && reader == ReadRole::Follower
            && found.client_action(valid_pull.offset) == PullAction::OffsetMoved
        {
            self.answer_after_pause(waiter(), valid_pull, hold);
        } else {
            return answered(&found, work);
        }
        Ok((PullOutcome::Held, work))
    }

    /// Adds a pull to the table of held pulls and returns its id, or the pull itself if the table is full. The first held
    /// pull wakes the task that watches the deadlines.
    fn hold(&self, key: &HoldKey<'_>, held: HeldPull) -> Result<u64, Box<HeldPull>> {
        let mut hold_table = self.hold_table.lock();
        let outcome = hold_table.hold(key, held);
        let is_first = hold_table.len() == 1;
        drop(hold_table);
        if is_first {
            self.wake.notify_one();
        }
        outcome.map_err(|(HoldTableFull, held)| Box::new(held))
    }

    /// Delays an answer after which the client pulls again at once: a follower's redirect to the leader, or the empty answer
    /// to a consumer that is held back. Without the pause, that client would ask again and again.
    fn answer_after_pause(&self, waiter: Box<dyn PullResponder>, valid_pull: ValidPull, hold: Duration) {
        let until_ms = self.now_ms() + hold.min(PULL_PAUSE_MAX).as_millis() as u64;
        let topic = valid_pull.topic.clone();
        let queue_id = valid_pull.queue_id;
        let connection = waiter.connection();
        // No queue reaches this offset, so only the deadline releases the pull.
        let offset = u64::MAX;
        let key = HoldKey {
            topic: &topic.name,
            queue_id,
            offset,
            connection,
            deadline_ms: until_ms,
            extra_capacity: 0,
        };
        let held = HeldPull::new(waiter, valid_pull, until_ms);
        match self.hold(&key, held) {
            // If the connection ended before this pull was in the table of held pulls, `connection_closed` has missed
            // the pull.
            Ok(id) => {
                let mut hold_table = self.hold_table.lock();
                if hold_table.get(id).is_some_and(|held| held.waiter.is_client_gone()) {
                    hold_table.take(id);
                }
            }
            Err(held) => drop(self.answer_and_flush(*held)),
        }
    }

    /// Answers a pull once the log has the messages that its search has deferred.
    fn defer_and_answer(self: &Arc<Self>, held: HeldPull, mut found: ScanResult) {
        let pulls = self.clone();
        raftmq_world::spawn(async move {
            let ValidPull { group, topic, queue_id, .. } = &held.valid_pull;
            let queue = PopQueue::new(&group.name, &topic.name, *queue_id);
            let deferrals = std::mem::take(&mut found.deferred);
            let replica = pulls.validator.replica.clone();
            let write = async move {
                if let Some(change) = Change::from_commands::<Deferred>(deferrals.into_commands(queue))? {
                    let entry = Entry::Change(Purpose::Consumption, change);
                    Leadership::current(&replica)?.write(entry).in_time().await?;
                }
                Ok::<_, Error>(())
            };
            match write.await {
                Ok(()) => {
                    let result = pulls.validator.answer(&held.valid_pull, &found, ReadRole::Leader);
                    held.answer(result).flush();
                }
                Err(error) => held.refuse(error).flush(),
            }
        });
    }

    /// Holds a pull until its messages are read from the disk or the archive. Pauses delay a read from the disk by
    /// `wait_max` at most.
    fn read_cold(self: &Arc<Self>, held: HeldPull, obstacle: &Obstacle, wait_max: Duration) {
        let topic = held.valid_pull.topic.clone();
        let key = HoldKey {
            topic: &topic.name,
            queue_id: held.valid_pull.queue_id,
            // With these values, neither a new message nor a timeout makes the pull due.
            offset: u64::MAX,
            deadline_ms: u64::MAX,
            connection: held.waiter.connection(),
            extra_capacity: DISK_READS_OVER_HOLD_LIMIT,
        };
        let archived =
            matches!(obstacle, Obstacle::InArchive).then(|| ColdRead::of(&held.valid_pull.search()));
        match (self.hold(&key, held), archived) {
            (Ok(id), Some(read)) => return self.read_from_archive(id, read),
            (Ok(id), None) => self.disk_reads.lock().push(id, Instant::now() + wait_max),
            (Err(held), _) => {
                let found = ScanResult::repeat_pull(held.valid_pull.offset);
                let result = self.validator.answer(&held.valid_pull, &found, ReadRole::Leader);
                return held.answer(PullResult { action: PullAction::RetryLater, ..result }).flush();
            }
        }
        self.start_disk_reader();
    }

    /// Answers the held pull `id` once the archive has its first message in memory, or has failed.
    fn read_from_archive(self: &Arc<Self>, id: u64, read: ColdRead) {
        let pulls = Arc::downgrade(self);
        let cold_reader = self.cold_reader.clone();
        raftmq_world::spawn(async move {
            let loaded = cold_reader.load(read).await;
            let Some(pulls) = pulls.upgrade() else { return };
            let Some(held) = pulls.hold_table.lock().take(id) else { return };
            if let Err(error) = loaded {
                held.refuse(error).flush();
            } else if let Some(waiting) = pulls.recheck_and_flush(held, &mut 0, Reach::Memory) {
                pulls.hold_or_answer(waiting);
            }
        });
    }

    /// Returns the time for which a pull may wait for the benefit of producers.
    fn backlog_wait(&self, pull: &ValidPull) -> Duration {
        let store = self.validator.replica.store();
        let growth = self.disk_reads.lock().fast_growth(Instant::now(), store.log().end());
        let growth = growth.filter(|_| self.validator.dynamic_config.current().backlog_read_percent < 100);
        growth.map_or(Duration::ZERO, |bytes_per_s| tolerable_wait(store, &pull.search(), bytes_per_s))
    }

    /// Returns true if a pull in `disk_reads` may be read now. If one has to wait, this arranges for the end of the pause.
    fn is_disk_read_due(&self) -> bool {
        let Some(at) = self.disk_reads.lock().next_read_at() else { return false };
        let is_due = at <= Instant::now();
        if !is_due {
            self.disk_reads_paused.notify_one();
        }
        is_due
    }

    /// Starts a thread for the pulls in `disk_reads`. If `PULL_DISK_THREADS_MAX` threads are already reading, they take these pulls.
    fn start_disk_reader(self: &Arc<Self>) {
        if self.is_disk_read_due() && self.disk_readers.available_permits() > 0 {
            let pulls = self.clone();
            self.threads.block(Box::new(move || pulls.answer_disk_reads()));
        }
    }

    /// Answers the pulls in `disk_reads` until none is due. Returns early if `PULL_DISK_THREADS_MAX` other threads are already
    /// doing so.
    fn answer_disk_reads(self: &Arc<Self>) {
        let next = || self.disk_reads.lock().pop(Instant::now());
        while self.is_disk_read_due()
            && let Ok(_counted) = self.disk_readers.try_acquire()
        {
            while let Some(id) = next() {
                let Some(held) = self.hold_table.lock().take(id) else { continue };
                let began = Instant::now();
                if let Some(waiting) = self.recheck_and_flush(held, &mut 0, Reach::Disk) {
                    self.hold_or_answer(waiting);
                }
                let percent = self.validator.dynamic_config.current().backlog_read_percent;
                self.disk_reads.lock().record_read(began, Instant::now(), percent);
            }
        }
    }

    /// Starts a reader at the end of each pause.
    async fn resume_disk_reads(self: &Arc<Self>) {
        let mut is_paused = false;
        loop {
            let next_read_at = self.disk_reads.lock().next_read_at();
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(next_read_at.unwrap_or(self.started)), if is_paused && next_read_at.is_some() => {
                    is_paused = false;
                    self.start_disk_reader();
                }
                () = self.disk_reads_paused.notified() => is_paused = true,
            }
        }
    }

    /// Commits the offset that a pull request carries. An offset below the committed one is ignored, because pulls can
    /// overtake each other.
    fn commit_offset(&self, pull: &PullRequest<'_>, valid_pull: &ValidPull) -> Result<(), Error> {
        self.offsets.record_pull(&pull.group.name, pull.topic, pull.hold);
        if !valid_pull.is_broadcast
            && let Ok(offset) = u64::try_from(pull.offset)
        {
            let has_position = pull.commit_offset.is_some();
            self.offsets.record_start(
                &pull.group.name,
                pull.topic,
                valid_pull.queue_id,
                offset,
                has_position,
            );
        }
        let Some(offset) = pull.commit_offset.and_then(|offset| u64::try_from(offset).ok()) else {
            return Ok(());
        };
        // The messages that were deferred for a repetition are safe, and must not be repeated once more.
        let deferred_below =
            valid_pull.search().read_policy.defers_below.min(pull.offset.try_into().unwrap_or(0));
        let offset = offset.max(deferred_below);
        let place = self.validator.place_of(valid_pull);
        let GroupPlace { group, topic, queue_id, .. } = place;
        let restart = pull.offset.try_into().ok().and_then(|pulled| place.restart_after_deletion(pulled));
        let offset = place.offset_to_commit(restart.unwrap_or(offset));
        // An ended lane gets no new offsets, which would count as a lag for good.
        if valid_pull.group.is_ended_lane() && self.offsets.get(group, topic, queue_id).is_none() {
            return Ok(());
        }
        if self.offsets.get(group, topic, queue_id).is_none_or(|committed| committed < offset) {
            if !self.validator.replica.is_device_group(group) {
                validate_group(group)?;
            }
            // If the commit fails because there are too many offsets, the client repeats it with its next pull.
            let _ = self.offsets.commit_offset(group, topic, queue_id, offset);
        }
        Ok(())
    }

    /// If an operator has reset the group's offset and the client has not been told yet, returns an `OffsetReset` result with the
    /// new offset. Only the leader can record that the client was told, so on a follower this result later becomes a redirect to
    /// the leader. The deletion of a topic counts as a reset to the start of the next topic with its name.
    fn find_reset(
        &self,
        connection: u64,
        valid_pull: &ValidPull,
        reader: ReadRole,
    ) -> Result<Option<ScanResult>, Error> {
        let ValidPull { group, topic, queue_id, offset, .. } = valid_pull;
        let replica = &self.validator.replica;
        let reset = match reader {
            ReadRole::Leader => {
                self.offsets.apply_reset(connection, &group.name, &topic.name, *queue_id, *offset)
            }
            ReadRole::Follower => {
                let pending = replica.state().offsets.pending_reset(&group.name, &topic.name, *queue_id);
                pending.map(|reset| reset.offset)
            }
        };
        let place = self.validator.place_of(valid_pull);
        let restart = match (reset, u64::try_from(*offset)) {
            (None, Ok(offset)) => place.restart(PullPosition {
                offset,
                is_broadcast: valid_pull.is_broadcast,
                client: valid_pull.client,
                role: reader,
            })?,
            _ => reset.map(Restart::Reset),
        };
        let (status, offset) = match restart {
            Some(Restart::Reset(offset)) => (PullStatus::OffsetReset, offset),
            Some(Restart::Redirect(offset)) => (PullStatus::NoMatchedMessage, offset),
            None => return Ok(None),
        };
        let stored = place.stored();
        Ok(Some(ScanResult::empty(status, offset as i64, stored.start as i64, stored.end as i64)))
    }

    fn find_messages(&self, valid_pull: &ValidPull, reach: Reach) -> Result<ScanResult, Obstacle> {
        self.find_unless(valid_pull, reach, |_| false)
    }

    /// Searches for the messages of a pull within its rate limit. A result that `is_useless` does not count for that limit.
    fn find_unless(
        &self,
        valid_pull: &ValidPull,
        reach: Reach,
        is_useless: impl Fn(&ScanResult) -> bool,
    ) -> Result<ScanResult, Obstacle> {
        let started = Instant::now();
        let replica = &self.validator.replica;
        let search = QueueSearch { held_from: self.held_from(valid_pull), ..valid_pull.search() };
        let mut found = find(replica, &search, reach)?;
        let count = if is_useless(&found) { 0 } else { found.messages as usize };
        match self.validator.delivery_control.admit(valid_pull.reading(), count) {
            Ok(allowed) if allowed == count => {}
            Ok(max_messages) => found = find(replica, &QueueSearch { max_messages, ..search }, reach)?,
            Err(time) => found = found.held_back(valid_pull.offset, time),
        }
        if found.status == PullStatus::OffsetOverflowBadly
            && let Some(offset) = self.validator.place_of(valid_pull).restart_beyond_end()
        {
            found.next_offset = offset.cast_signed();
        }
        // Only the time of a search that has found messages is counted.
        if found.status == PullStatus::Found {
            found.elapsed = started.elapsed();
        }
        Ok(found)
    }

    /// Returns the physical offset from which a pull has to wait.
    fn held_from(&self, valid_pull: &ValidPull) -> u64 {
        let ValidPull { group, topic, queue_id, connection, .. } = valid_pull;
        let delivery_control = &self.validator.delivery_control;
        if DeliveryControl::is_closed(group, || {
            delivery_control.subscriptions.client_id(&group.name, *connection)
        }) {
            return 0;
        }
        let from = self.validator.replica.state().barriers.held_from(&group.name, &topic.name, *queue_id);
        if from < NEVER && delivery_control.pulls_in_order(valid_pull.reading()) { from } else { NEVER }
    }

    /// Returns the monotonic time since `self.started`, which is the time base of the deadlines.
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Looks up the permissions and the filter of a held pull again. Returns the role in which this member serves the
    /// pull.
    fn revalidate(&self, held: &mut HeldPull) -> Result<ReadRole, Error> {
        let before = held.valid_pull.filter.clone();
        let reader = self.validator.revalidate(&mut held.valid_pull)?;
        if held.valid_pull.filter != before {
            held.valid_pull.offset = held.requested_offset;
        }
        Ok(reader)
    }

    /// Holds a pull that has found no message. Answers it if new messages have arrived meanwhile, or if too many pulls are
    /// held. Returns the cost of the searches.
    fn hold_or_answer(self: &Arc<Self>, mut held: HeldPull) -> usize {
        let mut work = 0;
        loop {
            let HeldPull { waiter, valid_pull, deadline_ms, .. } = &held;
            let connection = waiter.connection();
            let deadline_ms = *deadline_ms;
            let topic = valid_pull.topic.clone();
            let group = valid_pull.group.clone();
            let queue_id = valid_pull.queue_id;
            let offset = u64::try_from(valid_pull.offset).unwrap_or(0);
            let key =
                HoldKey { topic: &topic.name, queue_id, offset, connection, deadline_ms, extra_capacity: 0 };
            // `hold` releases the lock of `hold_table` before it returns, so the pull is not answered under that lock.
            let id = match self.hold(&key, held) {
                Ok(id) => id,
                Err(held) => return work + self.answer_without_hold(*held),
            };
            // Check again, to avoid a lost wake-up: a message may have arrived just before the pull entered the table.
            // `messages_arrived` locks `hold_table` after the queue has grown, so either it finds the pull, or the new max offset
            // is visible here. The same reasoning applies to offset resets, changes of this member's role and closed connections.
            let replica = &self.validator.replica;
            let max_offset = QueueReader::new(replica, &topic.name, queue_id).unexpired().end;
            let is_reset = self.offsets.is_reset(&group.name, &topic.name, queue_id);
            let is_gone = || self.hold_table.lock().get(id).is_some_and(|held| held.waiter.is_client_gone());
            let is_waiting = match replica.read_role(&group) {
                // The leader's queue ends before a held pull only if it was deleted.
                Ok(ReadRole::Leader) => max_offset == offset,
                Ok(ReadRole::Follower) => max_offset <= offset,
                Err(_) => false,
            };
            if is_waiting && !is_reset && !is_gone() {
                return work;
            }
            let taken = self.hold_table.lock().take(id);
            match taken.and_then(|taken| self.recheck_and_flush(taken, &mut work, Reach::Memory)) {
                Some(waiting) => held = waiting,
                None => return work,
            }
        }
    }

    /// Records which queues have new messages, and wakes the task that answers their held pulls. The store's dispatching
    /// thread calls this.
    pub fn messages_arrived(&self, arrivals: &[Arrival]) {
        let mut is_due = false;
        let mut hold_table = self.hold_table.lock();
        if hold_table.len() == 0 {
            return;
        }
        for arrival in arrivals {
            is_due |= hold_table.messages_arrived(&arrival.topic, arrival.queue_id, arrival.max_offset);
        }
        drop(hold_table);
        if is_due {
            self.wake.notify_one();
        }
    }

    /// Drops the held pulls of a closed connection.
    pub fn connection_closed(&self, connection: u64) {
        self.hold_table.lock().take_of_connection(connection);
    }

    /// Answers the held pulls that this member cannot serve any more, with an error.
    pub fn refuse_unserved_pulls(&self) {
        let reader = |group: &str| {
            let group = self.validator.held_group(group)?;
            Ok::<_, Error>(self.validator.replica.read_role(&group)?)
        };
        let unserved = |held: &HeldPull| reader(&held.valid_pull.group.name).is_err();
        let held = self.hold_table.lock().take_where(unserved);
        for held in held {
            self.answer_and_flush(held);
        }
    }

    /// Schedules a new check of a consumer group's held pulls, because the group's filter for a topic has changed.
    pub fn filter_changed(&self, group: &str) {
        self.filter_changed.lock().insert(group.to_owned());
        self.wake.notify_one();
    }

    /// Answers held pulls after offset resets, which are given as pairs of group and topic.
    pub(crate) fn offsets_reset(self: &Arc<Self>, resets: &HashSet<(&str, &str)>) {
        let is_selected = |held: &HeldPull| {
            let ValidPull { group, topic, .. } = &held.valid_pull;
            resets.contains(&(group.name.as_str(), topic.name.as_str()))
        };
        let held = self.hold_table.lock().take_where(is_selected);
        for held in held {
            if let Some(waiting) = self.recheck_and_flush(held, &mut 0, Reach::Memory) {
                self.hold_or_answer(waiting);
            }
        }
    }

    /// Answers due pulls. Runs until the task is dropped.
    pub async fn run(self: &Arc<Self>) {
        let mut others = JoinSet::new();
        for _ in 1..Handle::current().metrics().num_workers() {
            let pulls = self.clone();
            others.spawn(in_current_scope(async move {
                loop {
                    pulls.more_due.notified().await;
                    pulls.answer_due_pulls().await;
                }
            }));
        }
        tokio::join!(biased; self.watch_held_pulls(), self.resume_disk_reads(), self.answer_after_deletions());
    }

    /// Answers the held pulls of each deleted topic or light queue, whose offsets mean nothing in a new one.
    async fn answer_after_deletions(self: &Arc<Self>) {
        let replica = &self.validator.replica;
        loop {
            let names = replica.state().removals.recent.next_names().await;
            // A light queue goes only when its removal is dispatched.
            replica.wait_until_visible().await;
            let held = self.hold_table.lock().take_where(|held| names.contains(&held.valid_pull.topic.name));
            self.serve(Vec::new(), held).await;
        }
    }

    async fn watch_held_pulls(self: &Arc<Self>) {
        let mut tick = tokio::time::interval(HELD_PULL_CHECK_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            // While no pull is held and no filter has changed, the timer is off. A new held pull or a changed filter
            // notifies `wake`.
            let is_idle = self.hold_table.lock().len() == 0 && self.filter_changed.lock().is_empty();
            tokio::select! {
                () = self.wake.notified() => {}
                _ = tick.tick(), if !is_idle => self.recheck_changed_filters().await,
            }
            self.answer_due_pulls().await;
        }
    }

    /// Checks the held pulls of groups whose filter has changed.
    async fn recheck_changed_filters(self: &Arc<Self>) {
        let groups = std::mem::take(&mut *self.filter_changed.lock());
        if groups.is_empty() {
            return;
        }
        let held = self.hold_table.lock().take_where(|held| groups.contains(&held.valid_pull.group.name));
        self.serve(held, Vec::new()).await;
    }

    async fn answer_due_pulls(self: &Arc<Self>) {
        while self.answer_due_batch().await {
            tokio::task::yield_now().await;
        }
    }

    /// Answers a batch of due pulls. Returns true if the batch was full, so that more may be due.
    async fn answer_due_batch(self: &Arc<Self>) -> bool {
        let _step = self.validator.replica.tasks().begin(Task::HeldPulls);
        let mut arrived = Vec::new();
        let mut expired = Vec::new();
        {
            let mut hold_table = self.hold_table.lock();
            hold_table.take_with_new_messages(HELD_PULLS_PER_BATCH_MAX, &mut arrived);
            hold_table.take_expired(self.now_ms(), HELD_PULLS_PER_BATCH_MAX, &mut expired);
        }
        let is_full = arrived.len().max(expired.len()) == HELD_PULLS_PER_BATCH_MAX;
        if is_full {
            self.more_due.notify_one();
        }
        self.serve(arrived, expired).await;
        is_full
    }

    /// Searches again for the pulls in `waiting`; those that still find no message go back into the table. The pulls in `expired`
    /// are answered in any case.
    async fn serve(self: &Arc<Self>, waiting: Vec<HeldPull>, expired: Vec<HeldPull>) {
        // Several queues of one consumer often get messages at the same time, so answers are buffered and flushed together.
        let mut unflushed = UnflushedAnswers(Vec::with_capacity(
            (waiting.len() + expired.len()).min(HELD_PULLS_PER_BATCH_MAX),
        ));
        let mut work = 0;
        let waiting = waiting.into_iter().map(|held| (held, false));
        for (held, is_over) in waiting.chain(expired.into_iter().map(|held| (held, true))) {
            if is_over {
                let (waiter, cost) = self.answer_without_flush(held);
                work += cost;
                unflushed.0.push(waiter);
            } else {
                match self.recheck(held, &mut work, Reach::Memory) {
                    RecheckResult::NoMessages(waiting) => work += self.hold_or_answer(waiting),
                    RecheckResult::Answered(waiter) => unflushed.0.push(waiter),
                    RecheckResult::Released => {}
                }
            }
            if work > PULL_COST_PER_TASK_TURN || unflushed.0.len() >= HELD_PULLS_PER_BATCH_MAX {
                work = 0;
                unflushed.flush();
                tokio::task::yield_now().await;
            }
        }
    }

    /// Checks a held pull, and sends its answer if there is one. Returns the pull if it has found no message.
    fn recheck_and_flush(
        self: &Arc<Self>,
        held: HeldPull,
        work: &mut usize,
        reach: Reach,
    ) -> Option<HeldPull> {
        match self.recheck(held, work, reach) {
            RecheckResult::NoMessages(held) => Some(held),
            RecheckResult::Answered(waiter) => {
                waiter.flush();
                None
            }
            RecheckResult::Released => None,
        }
    }

    /// Validates a held pull and searches for its messages again. Writes the answer, if there is one, without flushing it.
    fn recheck(self: &Arc<Self>, mut held: HeldPull, work: &mut usize, reach: Reach) -> RecheckResult {
        if held.waiter.is_client_gone() {
            return RecheckResult::Released;
        }
        let reader = match self.revalidate(&mut held) {
            Ok(reader) => reader,
            Err(error) => return RecheckResult::Answered(held.refuse(error)),
        };
        match self.find_reset(held.waiter.connection(), &held.valid_pull, reader) {
            Ok(Some(found)) => {
                let result = self.validator.answer(&held.valid_pull, &found, reader);
                return RecheckResult::Answered(held.answer(result));
            }
            Ok(None) => {}
            Err(error) => return RecheckResult::Answered(held.refuse(error)),
        }
        let found = match self.find_messages(&held.valid_pull, reach) {
            Ok(found) => found,
            Err(obstacle) if obstacle.is_cold() => {
                self.read_cold(held, &obstacle, Duration::ZERO);
                return RecheckResult::Released;
            }
            Err(obstacle) => return RecheckResult::Answered(held.refuse(obstacle.into())),
        };
        *work += found.work;
        // A superseded pull would defer what the queue's new consumer takes, so its client is told to repeat it.
        if reader == ReadRole::Leader
            && !found.deferred.is_empty()
            && !self.validator.is_superseded(&held.valid_pull)
        {
            self.defer_and_answer(held, found);
            return RecheckResult::Released;
        }
        // If the filter rejected everything up to the end of the queue, the pull keeps waiting from there. If the search stopped
        // before the end, the pull is answered below, and the client's next pull continues the search.
        let reached_end = found.next_offset >= found.max_offset;
        if found.status == PullStatus::NoMatchedMessage && reached_end && found.deferred.is_empty() {
            held.valid_pull.offset = found.next_offset;
            return RecheckResult::NoMessages(held);
        }
        if found.should_hold(held.valid_pull.offset, reader) {
            let Some(pause) = found.held_for else { return RecheckResult::NoMessages(held) };
            let time_left = Duration::from_millis(held.deadline_ms.saturating_sub(self.now_ms()));
            self.answer_after_pause(held.waiter, held.valid_pull, pause.min(time_left));
            return RecheckResult::Released;
        }
        let result = self.validator.answer(&held.valid_pull, &found, reader);
        RecheckResult::Answered(held.answer(result))
    }

    /// Answers a held pull, even if there is no message, and sends the answer. Returns the cost of the search.
    fn answer_and_flush(&self, held: HeldPull) -> usize {
        let (waiter, work) = self.answer_without_flush(held);
        waiter.flush();
        work
    }

    /// Answers a held pull, even if there is no message. Returns the responder, which the caller has to flush, and the cost of
    /// the search.
    fn answer_without_flush(&self, mut held: HeldPull) -> (Box<dyn PullResponder>, usize) {
        match self.current_answer(&mut held) {
            Ok((result, work)) => (held.answer(result), work),
            Err(error) => (held.refuse(error), 0),
        }
    }

    /// Answers a pull that cannot be held because too many are held already. If there is no message, the client is told to
    /// retry after a pause, because after the usual "not found" it would pull again at once. Returns the cost of the search.
    fn answer_without_hold(&self, mut held: HeldPull) -> usize {
        let (waiter, work) = match self.current_answer(&mut held) {
            // Ask for a pause only if the pull made no progress. If it skipped messages that the filter rejected, the client gets
            // the normal answer and continues after them.
            Ok((result, work))
                if result.action == PullAction::NotFound && result.next_offset == held.requested_offset =>
            {
                (held.answer(PullResult { action: PullAction::RetryLater, ..result }), work)
            }
            Ok((result, work)) => (held.answer(result), work),
            Err(error) => (held.refuse(error), 0),
        };
        waiter.flush();
        work
    }

    /// Searches for the messages of a pull, and returns the answer with the cost of the search.
    fn current_answer(&self, held: &mut HeldPull) -> Result<(PullResult, usize), Error> {
        let reader = self.revalidate(held)?;
        let found = match self.find_reset(held.waiter.connection(), &held.valid_pull, reader)? {
            Some(found) => found,
            // The client repeats a pull that defers messages, because this answer cannot wait for the log.
            None => {
                match self.find_unless(&held.valid_pull, Reach::Memory, |found| !found.deferred.is_empty()) {
                    Err(obstacle) if obstacle.is_cold() => ScanResult::repeat_pull(held.valid_pull.offset),
                    other => other?,
                }
            }
        };
        Ok((self.validator.answer(&held.valid_pull, &found, reader), found.work))
    }
}

/// The result of checking a held pull.
enum RecheckResult {
    /// The pull has found no message and has to be held again.
    NoMessages(HeldPull),
    /// The answer is written and has to be flushed.
    Answered(Box<dyn PullResponder>),
    /// The client is gone, or another thread answers the pull.
    Released,
}

impl HeldPull {
    fn new(waiter: Box<dyn PullResponder>, valid_pull: ValidPull, deadline_ms: u64) -> Self {
        Self { waiter, requested_offset: valid_pull.offset, valid_pull, deadline_ms }
    }

    /// Answers the pull and returns its responder, which the caller has to flush.
    fn answer(self, result: PullResult) -> Box<dyn PullResponder> {
        self.waiter.answer(result);
        self.waiter
    }

    /// Answers the pull with an error and returns its responder, which the caller has to flush.
    fn refuse(self, error: Error) -> Box<dyn PullResponder> {
        self.waiter.refuse(&self.valid_pull.group.name, &self.valid_pull.topic.name, error);
        self.waiter
    }
}

/// Responders whose answers are written but not sent. They are flushed together, at the latest when this value is dropped.
struct UnflushedAnswers(Vec<Box<dyn PullResponder>>);

impl UnflushedAnswers {
    fn flush(&mut self) {
        self.0.drain(..).for_each(|waiter| waiter.flush());
    }
}

impl Drop for UnflushedAnswers {
    fn drop(&mut self) {
        self.flush();
    }
}
