//! Expiry of messages: the leader decides which segments and topics have expired, and the log replicates the
//! decision to all members.
//!
//! [`crate::retain::claims`] has the rules. This module finds what is stored and who claims it, and carries out the
//! verdicts. Segments expire in order, oldest first, and their pending messages are carried to the end of the
//! log before that. A claim that keeps a segment beyond its time is called a *hold*. Messages that expire
//! unconsumed are counted for each consumer group and topic, and logged.
//!
//! A topic can have a shorter retention time. Its expired messages can no longer be read, but their disk
//! space is freed only with the segment.
//!
//! With an archive, a segment expires in the log only once it is archived, and often sooner than without.
//! Each topic then expires in the archive at its own time.
//!
//! | module | content |
//! |---|---|
//! | `pace` | the intervals of the scans and of the census |
//! | `inventory` | the inputs of one scan |
//! | `scan`, `topics`, `archived` | find what expires: segments, topics in the log, and topics in the archive |
//! | `checks` | the second look before each expiry |
//! | `preview` | counts the messages that other settings would let expire |
//! | `pending`, `census` | the messages that must outlive their segments, and their size |
//! | `carrier` | copies them to the end of the log |
//! | `needed_messages` | the backlogs that claim segments, and the messages that expire unconsumed |
//! | `full_disks` | disks that are full for so long that unexpired messages are deleted |
//! | `neighbours` | disks that another broker group fills, because it may not delete |

mod archived;
mod carrier;
mod census;
mod checks;
mod full_disks;
mod inventory;
mod needed_messages;
mod neighbours;
mod pace;
mod pending;
mod preview;
mod scan;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_archive::{CatalogCommand, RescueCommand};
use raftmq_message::topic::dlq_topic;
use raftmq_raft::{Change, DiskReport, Purpose, Table};
use raftmq_world::{Clock, Threads};
use tokio::sync::{Notify, oneshot};

use crate::counters::tasks::{TIME_UNKNOWN, Task, TaskStep};
use crate::env::BrokerEnv;
use crate::error::{Error, LimitReached, NotServing};
use crate::leader::{Entry, Leadership};
use crate::metadata::dynamic_config::{DynamicConfigStore, RetentionSettings};
use crate::produce::transactions::{OpenTransactions, Transactions};
use crate::produce::waiting_room::WaitingRoom;
use crate::produce::waiting_timers::WaitingTimers;
use crate::replica::Replica;
use crate::retain::archiving::{change_topics, recheck_below};
use crate::retain::claims::{Claim, Rules};
use crate::state::{
    ARCHIVE_FEATURE_LEVEL, Archived, CARRY_FEATURE_LEVEL, Carried, CarryCommand, ExpiryCommand,
    ExpiryOffsets, Incident, Recall, Rescues, Topic,
};
use archived::follow_expired_topics;
use carrier::Carrier;
use census::Census;
use full_disks::{FullDisk, FullDisks, ScanTime, VoterDisks};
use inventory::Inventory;
use needed_messages::{count_archived_in_children, count_unconsumed};
pub(crate) use pace::scan_interval;
use pace::{census_step_bytes, grows_fast};
use scan::{ExpiryDecision, ExpiryStep};

pub use needed_messages::{RetentionHold, UnconsumedLoss};
pub use neighbours::{DiskSample, Neighbours};
pub use preview::ExpiryPreview;

pub use crate::retain::claims::{CHILDREN_HOLD, PAUSED_HOLD, UNARCHIVED_HOLD};

/// Interval of scans while a disk is fuller than `diskSpaceCleanForciblyRatio` allows, or the log [grows fast](grows_fast).
const URGENT_SCAN_INTERVAL: Duration = Duration::from_secs(1);
const FREED_SPACE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// One change lets at most this many topics expire. With the longest names it fits the smallest segment.
const TOPICS_PER_CHANGE_MAX: usize = 200;
/// The next scan waits this long for each pending message that it will probably read in vain again.
const PAUSE_PER_KEPT_MESSAGE: Duration = Duration::from_micros(5);
const RECALLS_PER_CHANGE_MAX: usize = 2048;
/// Messages that expired unconsumed are counted for at most this many pairs of consumer group and topic.
const UNCONSUMED_LOSSES_MAX: usize = 1024;

/// Returns true for a hold that needs no alarm. Every segment waits a moment for its upload, and a long wait
/// shows as the archive's lag. Children hold the log only after an upgrade, and within the broker's retention.
pub fn is_routine_hold(reason: &str) -> bool {
    [UNARCHIVED_HOLD, CHILDREN_HOLD].contains(&reason)
}

/// Decides which messages expire while this member is the leader.
pub struct Retention {
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
    timers: Arc<WaitingTimers>,
    waiting_room: Arc<WaitingRoom>,
    carrier: Carrier,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
    /// Notified when an operator requests a scan. Such a scan also deletes segments outside the hours set by `deleteWhen`.
    clean_requested: Notify,
    /// Only one census runs at a time, so that an older count cannot replace a newer count.
    census_turn: tokio::sync::Mutex<()>,
    status: Mutex<RetentionStatus>,
}

/// Results of past scans, for the admin API.
#[derive(Default)]
struct RetentionStatus {
    hold: Option<RetentionHold>,
    census: Census,
    /// The number of messages that expired unconsumed, by consumer group and topic.
    losses: BTreeMap<(String, String), u64>,
}

/// The leadership, the version of the settings and the rules by which a scan has decided.
struct Mandate {
    leadership: Leadership,
    version: u64,
    rules: Rules,
}

/// The state that the leader's task takes from one scan to the next.
#[derive(Default)]
pub(crate) struct ScanHistory {
    full_disks: FullDisks,
    has_failed: bool,
    /// True while segments move to the archive, so that the next one will soon be ready to leave.
    is_moving: bool,
    /// Scans rest until this monotonic time, because they would read many pending messages in vain.
    rests_until: Duration,
}

impl Retention {
    /// Creates the retention service of a member. `store_host` is the address at which clients reach it.
    pub(crate) fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        timers: Arc<WaitingTimers>,
        waiting_room: Arc<WaitingRoom>,
        store_host: SocketAddr,
        env: &BrokerEnv,
    ) -> Self {
        let clock = env.clock.clone();
        let threads = env.threads.clone();
        Self {
            carrier: Carrier { replica: replica.clone(), store_host, threads: threads.clone() },
            waiting_room,
            replica,
            dynamic_config,
            timers,
            clock,
            threads,
            clean_requested: Notify::new(),
            census_turn: tokio::sync::Mutex::new(()),
            status: Mutex::default(),
        }
    }

    /// Returns the reason why the last scan kept an expired segment; `None` if the scan kept no expired segment.
    pub fn hold(&self) -> Option<RetentionHold> {
        // A pause begins and ends at once, and not with the next scan.
        self.paused_hold().or_else(|| self.status.lock().hold.clone().filter(|hold| hold.by != PAUSED_HOLD))
    }

    /// Returns how many messages expired before they were consumed, by consumer group and topic.
    pub fn unconsumed_losses(&self) -> Vec<UnconsumedLoss> {
        let status = self.status.lock();
        let losses = status.losses.iter();
        losses
            .map(|((group, topic), messages)| UnconsumedLoss {
                group: group.clone(),
                topic: topic.clone(),
                messages: *messages,
            })
            .collect()
    }

    /// Returns this member's part in a round of [`Neighbours`]; `None` if it has not measured its disk yet.
    pub fn disk_sample(&self) -> Option<DiskSample> {
        let pending_bytes = self.status.lock().census.total();
        DiskSample::take(&self.replica, &self.dynamic_config.current().retention, pending_bytes)
    }

    /// Starts a scan now, even outside the hours set by `deleteWhen`.
    ///
    /// # Errors
    /// This member is not the leader.
    pub fn request_scan(&self) -> Result<(), Error> {
        self.replica.leader_term()?;
        self.clean_requested.notify_one();
        Ok(())
    }

    /// Deletes this member's ConsumeQueue files whose messages are no longer in the log. This also happens automatically at every
    /// checkpoint.
    ///
    /// # Errors
    /// The disk returned an error.
    pub async fn delete_expired_queue_files(&self) -> Result<(), Error> {
        let replica = self.replica.clone();
        let cleaned = self.threads.run(move || replica.store().remove_expired_queue_files()).await;
        cleaned.unwrap_or(Ok(())).map_err(Error::from)
    }

    /// Counts the messages of `topics` that these settings would let expire. `topic` replaces the topic of its
    /// name.
    pub(crate) fn preview(
        &self,
        open: &OpenTransactions,
        topics: &[String],
        settings: RetentionSettings,
        topic: Option<Topic>,
    ) -> Result<ExpiryPreview, Error> {
        let rules = Rules::now(&self.replica, self.dynamic_config.current().retention.clone());
        let rules = Rules { may_be_outdated: false, ..rules.ok_or(NotServing::NotReady)? };
        let is_deletion_time = settings.is_deletion_hour(rules.time.now_ms());
        let proposed = self.inventory(Rules { settings, is_deletion_time, ..rules.clone() }, open);
        let proposed = Inventory { proposed_topic: topic, ..proposed };
        preview::compare(&self.inventory(rules, open), &proposed, topics).map_err(Error::from)
    }

    /// Scans periodically until the task is aborted.
    pub async fn run(&self, transactions: &Transactions) {
        let open = transactions.open_transactions();
        tokio::join!(self.scan_periodically(&open), self.take_census_as_log_grows(&open));
    }

    /// A burst of pending messages can fill the disk between two scans, and would then leave no space to carry them.
    async fn take_census_as_log_grows(&self, open: &OpenTransactions) {
        let store = self.replica.store();
        let mut counted_end = store.dispatched_physical_offset();
        loop {
            let disk = store.disk_state();
            let free_bytes = disk.map_or(u64::MAX, |disk| disk.usage.free.max(disk.reserve_bytes));
            let step_bytes = census_step_bytes(free_bytes, store.log().segment_bytes());
            let (sender, dispatched) = oneshot::channel();
            let callback = Box::new(move |result| drop(sender.send(result)));
            store.notify_when_dispatched(counted_end + step_bytes, callback);
            match dispatched.await {
                Ok(Ok(())) => {
                    counted_end = store.dispatched_physical_offset();
                    self.take_census(open).await;
                }
                // The store has stopped, or has too many waiting callers.
                _ => tokio::time::sleep(URGENT_SCAN_INTERVAL).await,
            }
        }
    }

    async fn scan_periodically(&self, open: &OpenTransactions) {
        let mut history = ScanHistory::default();
        let log = self.replica.store().log();
        let mut previous_time = self.clock.monotonic();
        let mut previous_end = log.end();
        let mut paused_term = None;
        self.take_census(open).await;
        loop {
            let now = self.clock.monotonic();
            let end = log.end();
            let elapsed = now.saturating_sub(std::mem::replace(&mut previous_time, now));
            let growth = end.saturating_sub(std::mem::replace(&mut previous_end, end));
            let is_urgent = grows_fast(growth, elapsed, log.segment_bytes())
                || std::mem::take(&mut history.is_moving)
                || !history.full_disks.is_empty();
            let settings = self.dynamic_config.current().retention.clone();
            let is_requested = self.wait_for_scan(&settings, is_urgent).await;
            self.take_census(open).await;
            let Ok(leadership) = Leadership::current(&self.replica) else { continue };
            let term = leadership.term();
            if settings.is_paused && paused_term.replace(term) != Some(term) {
                tracing::info!("nothing expires until `raftmq settings set expiry_paused false`");
            }
            if is_requested || self.clock.monotonic() >= history.rests_until {
                Box::pin(self.scan(leadership, is_requested, open, &mut history)).await;
            }
        }
    }

    /// Deletes everything that no claim keeps. `is_requested` is true if an operator asked for the scan.
    pub(crate) async fn scan(
        &self,
        leadership: Leadership,
        is_requested: bool,
        open: &OpenTransactions,
        history: &mut ScanHistory,
    ) {
        let step = self.replica.tasks().begin(Task::Retention);
        let version = self.dynamic_config.version();
        // Nothing expires while the Raft group's time, which is computed from the voters' clocks, is unknown.
        let Some(mut rules) = Rules::now(&self.replica, self.dynamic_config.current().retention.clone())
        else {
            return step.fail(TIME_UNKNOWN);
        };
        rules.is_deletion_time |= is_requested;
        let scan_time = ScanTime { term: leadership.term(), monotonic: self.clock.monotonic() };
        let forced_by =
            history.full_disks.update_full_disks(scan_time, &VoterDisks::of(&self.replica), &rules.settings);
        let inventory = Inventory { forced_by, ..self.inventory(rules, open) };
        let mut mandate = Mandate { leadership, version, rules: inventory.rules.clone() };
        let in_log = inventory.clone();
        let decided = self.threads.run(move || in_log.decide_expiry()).await;
        // Discard the result if the settings changed during the scan, because the new ones may keep more messages.
        if self.dynamic_config.version() != version {
            return;
        }
        let had_failed = std::mem::replace(&mut history.has_failed, matches!(decided, Some(Err(_))));
        let decision = match decided {
            Some(Ok(decision)) => decision,
            Some(Err(error)) if had_failed => return step.fail(error),
            Some(Err(error)) => {
                return tracing::error!(%error, "the scan for expired messages failed and is repeated");
            }
            None => return step.fail("the scan of a segment has panicked"),
        };
        if decision.awaits_transactions {
            step.fail("the transactions of a segment are not read yet");
        }
        // After a forced deletion, a disk has to be over its limit for another whole scan interval before the
        // next segment is deleted.
        if decision.forced_by.is_some() {
            history.full_disks.record_deletion();
        }
        history.rests_until = self.clock.monotonic() + PAUSE_PER_KEPT_MESSAGE * decision.kept_messages;
        history.is_moving = mandate.rules.has_archive && !decision.steps.is_empty()
            || decision.hold.as_ref().is_some_and(|hold| hold.by == UNARCHIVED_HOLD);
        Box::pin(self.apply_decision(&step, &mut mandate, decision, open)).await;
        if let Err(error) = Box::pin(self.expire_archived(&mut mandate, inventory)).await {
            step.fail(error);
        }
    }

    /// Returns the hold of the whole log while expiry is paused.
    fn paused_hold(&self) -> Option<RetentionHold> {
        let is_paused = self.dynamic_config.current().retention.is_paused;
        is_paused.then(|| RetentionHold::of(&Claim::Pause, self.replica.store().min_physical_offset()))
    }

    /// Counts the pending messages. If they cannot be read now, the last count stays.
    async fn take_census(&self, open: &OpenTransactions) {
        let _turn = self.census_turn.lock().await;
        let timers = self.timers.clone();
        let open = open.clone();
        if let Ok(census) = self.carrier.read(move |replica| Census::take(replica, &timers, &open)).await {
            census.enforce(&self.replica, &self.waiting_room);
            self.status.lock().census = census;
        }
    }

    /// Waits until the next scan is due or an operator requests one. Returns true if it was requested.
    async fn wait_for_scan(&self, settings: &RetentionSettings, is_urgent: bool) -> bool {
        let interval = scan_interval(settings.shortest_retention_time(&self.replica));
        let pause = if is_urgent { interval.min(URGENT_SCAN_INTERVAL) } else { interval };
        tokio::select! {
            () = self.clean_requested.notified() => true,
            () = tokio::time::sleep(self.clock.until_next_tick(pause)) => false,
        }
    }

    /// Collects the inputs of a scan that no disk forces.
    fn inventory(&self, mut rules: Rules, open: &OpenTransactions) -> Inventory {
        let group = self.replica.group();
        // The disk also counts as full if writes are refused for lack of space. Files of other programs can cause that
        // before usage reaches `disk_used`.
        let is_full = group.disks().iter().any(|disk| disk.used >= rules.settings.disk_used)
            || group.check_disk_space().is_err();
        rules.is_deletion_time |= is_full;
        rules.may_be_outdated &= !is_full;
        Inventory {
            replica: self.replica.clone(),
            rules,
            transactions: open.clone(),
            pending_bytes: self.status.lock().census.total(),
            needs_space: is_full,
            forced_by: None,
            proposed_topic: None,
        }
    }

    /// Records the reason why expired segments are kept, and logs it if it differs from that of the previous scan.
    fn set_hold(&self, hold: Option<RetentionHold>) {
        let before = std::mem::replace(&mut self.status.lock().hold, hold.clone());
        let is_new = |hold: &RetentionHold| before.is_none_or(|before| before.by != hold.by);
        if let Some(RetentionHold { physical_offset, by, .. }) = hold.filter(is_new) {
            tracing::info!(physical_offset, "expired messages are kept, because their segment contains {by}");
        }
    }

    /// Acts on the result of a retention scan: records what holds back deletion, if anything, and proposes the new expiry
    /// offsets.
    async fn apply_decision(
        &self,
        task: &TaskStep<'_>,
        mandate: &mut Mandate,
        decision: ExpiryDecision,
        open: &OpenTransactions,
    ) {
        let group = self.replica.group();
        let mut hold = decision.hold;
        let mut outcome = Ok(());
        for (at, step) in decision.steps.iter().enumerate() {
            // Cancel a forced deletion if the disk's usage has dropped below the limit since the scan began.
            if decision.forced_by.is_some_and(|full| !full.is_still_full(&group.disks())) {
                break;
            }
            let is_archived = step.end <= self.replica.archive().catalog().end() && !step.lacks_child_index;
            outcome = self.expire_segments(mandate, step, open).await;
            task.advance();
            if self.dynamic_config.version() != mandate.version {
                break;
            }
            if outcome.is_err() {
                let expired = self.replica.state().expiry_offsets.log_expiry_offset();
                let is_freeing = expired > self.replica.store().min_physical_offset();
                // Free space is measured a moment after a deletion, so only a scan that frees nothing tells.
                let until_leader_acts = !is_freeing && at == 0 && !step.fits(self.replica.store());
                let pending = step.pending.as_ref().map(|claim| RetentionHold::of(claim, expired));
                hold = pending.map(|hold| RetentionHold { until_leader_acts, ..hold });
                break;
            }
            if let Some(full) = decision.forced_by.filter(|_| at + 1 == decision.steps.len() && !is_archived)
            {
                log_early_deletion(full, step.end);
                self.replica.record_event(Incident::EarlyDeletion { full_node: Some(full.disk.node) });
            }
        }
        group.allow_term_entries_on_full_disk(hold.as_ref().is_some_and(|hold| hold.until_leader_acts));
        self.set_hold(hold);
        if let Err(error) = outcome.and(self.expire_topics(mandate, decision.topics).await) {
            task.fail(&error);
            tracing::debug!(%error, "expired offsets were not committed; the next scan repeats them");
        }
    }

    /// *Invariant 14* of ARCHITECTURE.md: carries the pending messages of a step, and then lets it expire.
    async fn expire_segments(
        &self,
        mandate: &mut Mandate,
        step: &ExpiryStep,
        open: &OpenTransactions,
    ) -> Result<(), Error> {
        let end = step.end;
        self.wait_for_freed_space().await;
        if !step.fits(self.replica.store()) {
            let why = format!(
                "the disk has no space to copy {} bytes of pending messages out of the expired segments",
                step.cost
            );
            return Err(LimitReached::Log(why).into());
        }
        // Deliveries would take the space that this step and the next ones need.
        self.replica.group().allow_term_entries_on_full_disk(false);
        let open = open.clone();
        let waiting = self.carrier.read(move |replica| pending::waiting(replica, &open, end)).await?;
        let recalled = self.carrier.carry(&mandate.leadership, waiting).await?;
        let catalog = self.replica.archive().catalog();
        if catalog.is_in_use() {
            let expired = self.replica.read(move |replica| follow_expired_topics(replica, end)).await?;
            change_topics(&mandate.leadership, expired).await?;
        }
        Box::pin(recheck_below(&self.replica, end)).await?;
        let archived_end = catalog.end();
        let in_flight = move |replica: &Replica| pending::in_flight(replica, end);
        // No topic is deleted from here on. Pops go on during the first pass, and wait for the short second.
        let mut copy_lock = mandate.leadership.lock_copies().await;
        self.carrier.carry(&copy_lock, self.carrier.read(in_flight).await?).await?;
        let losses =
            self.carrier.read(move |replica| count_unconsumed(replica, archived_end, |_| Some(end))).await?;
        let lease_lock = copy_lock.lock_leases().await;
        self.carrier.carry(&lease_lock, self.carrier.read(in_flight).await?).await?;
        if self.dynamic_config.version() != mandate.version {
            return Ok(());
        } else if !checks::may_expire_segments(&self.replica, &mandate.rules, end) {
            return Err(NotServing::NotReady.into());
        }
        let mut change = Change::new::<ExpiryOffsets>(&ExpiryCommand::Log(end))?;
        if self.replica.state().carried.has_image() {
            change = change.with_command::<Carried>(&CarryCommand::Expire(end))?;
        }
        let is_given_up = self.replica.archive().is_expected() && archived_end < end;
        if is_given_up && self.replica.group().feature_level() >= ARCHIVE_FEATURE_LEVEL {
            change = change.with_command::<Archived>(&CatalogCommand::Skip(end))?;
        }
        lease_lock.write(Entry::Change(Purpose::FreeingSpace, change)).await.stored()?;
        drop(lease_lock);
        drop(copy_lock);
        if is_given_up {
            let reason = "messages are deleted although they are not archived, as `delete_unarchived` allows";
            tracing::warn!(event = "early-deletion", physical_offset = end, "{reason}");
            self.replica.record_event(Incident::EarlyDeletion { full_node: None });
        }
        self.add_losses(losses);
        self.forget_recalls(&mandate.leadership, recalled).await
    }

    async fn expire_archived(&self, mandate: &mut Mandate, inventory: Inventory) -> Result<(), Error> {
        let catalog = self.replica.archive().catalog();
        if !catalog.is_in_use() && catalog.deleted_topics().is_empty() {
            return Ok(());
        }
        let decide = move |_: &Replica| inventory.decide_archived();
        let mut expiry = self.replica.read(decide.clone()).await?;
        if let Some(cutoff_ms) =
            expiry.rescues_end_ms.filter(|_| self.dynamic_config.version() == mandate.version)
        {
            let change = Change::new::<Rescues>(&RescueCommand::End { cutoff_ms })?;
            mandate.leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
        }
        if !expiry.commands.is_empty() {
            let expiring = std::mem::take(&mut expiry.expiring);
            let in_children =
                self.replica.read(move |replica| count_archived_in_children(replica, &expiring)).await?;
            // Pops wait for a second look at the leases, which finds in memory what the first has loaded.
            let lock = mandate.leadership.lock_leases().await;
            expiry = self.carrier.read(move |replica| Ok(decide(replica))).await?;
            if self.dynamic_config.version() == mandate.version {
                change_topics(&lock, expiry.commands).await?;
                self.add_losses(expiry.losses);
                self.add_losses(in_children);
            }
        }
        expiry.failure.map_or(Ok(()), |error| Err(error.into()))
    }

    /// While the disks are full, waits a moment for the deletion of the segments that have expired.
    async fn wait_for_freed_space(&self) {
        let expired = self.replica.state().expiry_offsets.log_expiry_offset();
        let deadline = self.clock.monotonic() + URGENT_SCAN_INTERVAL;
        while self.replica.store().min_physical_offset() < expired
            && self.replica.group().check_disk_space().is_err()
            && self.clock.monotonic() < deadline
        {
            tokio::time::sleep(FREED_SPACE_POLL_INTERVAL).await;
        }
    }

    async fn forget_recalls(&self, leadership: &Leadership, recalls: Vec<Recall>) -> Result<(), Error> {
        if self.replica.group().feature_level() < CARRY_FEATURE_LEVEL {
            return Ok(());
        }
        for recalls in recalls.chunks(RECALLS_PER_CHANGE_MAX) {
            let change = Change::new::<Carried>(&CarryCommand::ForgetRecalls(recalls.to_vec()))?;
            leadership.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
        }
        Ok(())
    }

    /// Lets topics expire in several changes, and counts the losses of each change.
    async fn expire_topics(&self, mandate: &Mandate, topics: Vec<(String, u64)>) -> Result<(), Error> {
        if topics.is_empty() {
            return Ok(());
        }
        let ends: BTreeMap<_, _> = topics.iter().cloned().collect();
        let count = move |replica: &Replica| count_unconsumed(replica, 0, |topic| ends.get(topic).copied());
        let mut losses = self.carrier.read(count).await?;
        for planned in topics.chunks(TOPICS_PER_CHANGE_MAX) {
            let planned = planned.to_vec();
            let rules = mandate.rules.clone();
            let check = move |replica: &Replica| checks::confirmed_in_log(replica, &rules, planned);
            let topics = self.carrier.read(check).await?;
            if topics.is_empty() || self.dynamic_config.version() != mandate.version {
                continue;
            }
            let change = Change::new::<ExpiryOffsets>(&ExpiryCommand::Topics(topics.clone()))?;
            mandate.leadership.write(Entry::Change(Purpose::Ordinary, change)).in_time().await?;
            let names: BTreeSet<_> = topics.iter().map(|(name, _)| name).collect();
            self.add_losses(losses.extract_if(.., |loss| names.contains(&loss.topic)).collect());
        }
        Ok(())
    }

    /// Logs messages that expired unconsumed, and adds them to the counts.
    pub(crate) fn add_losses(&self, losses: Vec<UnconsumedLoss>) {
        let mut status = self.status.lock();
        for UnconsumedLoss { group, topic, messages } in losses {
            // These dead letters may have been resent.
            if topic == dlq_topic(&group) && !self.replica.state().offsets.has_begun(&group, &topic) {
                continue;
            }
            tracing::warn!(
                event = "unconsumed-expired",
                group,
                topic,
                messages,
                "messages expired before a consumer group consumed them"
            );
            self.replica.record_event(Incident::UnconsumedExpired {
                group: group.clone(),
                topic: topic.clone(),
                messages,
            });
            let key = (group, topic);
            if status.losses.len() < UNCONSUMED_LOSSES_MAX || status.losses.contains_key(&key) {
                *status.losses.entry(key).or_default() += messages;
            }
        }
    }
}

fn log_early_deletion(
    FullDisk { disk: DiskReport { node, used, .. }, limit, .. }: FullDisk,
    physical_offset: u64,
) {
    let reason = match used >= limit {
        true => format!("the limit is {limit} %"),
        false => "has no space for new messages".to_owned(),
    };
    tracing::warn!(
        event = "early-deletion",
        physical_offset,
        "messages are deleted before their time, because the disk of node {node} is {used} % full and \
         {reason}"
    );
}
