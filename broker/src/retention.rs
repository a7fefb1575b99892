//! Expiry of messages: the leader decides which segments and topics have expired, and the log replicates the
//! decision to all members.
//!
//! Segments expire in order, oldest first, once their last message exceeds the retention time, or when the log or a disk
//! exceeds its size limit. Some messages keep their segment from expiring, which is called a *hold*: delayed messages that
//! are not delivered, popped messages in flight, pending half messages and, if configured, unconsumed messages for a limited time. Messages that expire
//! unconsumed are counted per group and topic, and logged.
//!
//! A full disk makes a segment expire early only if a voter's disk usage has stayed at or above `diskSpaceCleanForciblyRatio` for
//! a whole scan interval. A warning then names the node.
//!
//! A topic can have a shorter retention time. Its expired messages can no longer be read, but their disk
//! space is freed only with the segment.
//!
//! | module | content |
//! |---|---|
//! | `scan` | decides which segments and topics expire |
//! | `needed_messages` | messages that keep segments from expiring, and those that expire unconsumed |
//! | `full_disks` | disks that are full for so long that unexpired messages are deleted |

mod full_disks;
mod needed_messages;
mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_raft::{DiskReport, GroupTime, Purpose};
use raftmq_store::TimerIndex;
use raftmq_world::{Clock, Threads};
use tokio::sync::Notify;

use crate::dynamic_config::{DynamicConfigStore, RetentionSettings};
use crate::env::BrokerEnv;
use crate::error::Error;
use crate::replica::Replica;
use crate::state::{ExpiryCommand, ExpiryOffsets};
use crate::transactions::Transactions;
use full_disks::{FullDisk, FullDisks};
use scan::{ExpiryDecision, RetentionScan};

pub use needed_messages::{RetentionHold, UnconsumedLoss};

/// The longest pause between two scans; RocketMQ's interval.
const RETENTION_SCAN_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// With a short retention time, the scan interval is the retention time divided by this number, but at least
/// `SCAN_INTERVAL_MIN`.
const SCAN_INTERVAL_DIVISOR: u32 = 8;
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// Interval of scans while a disk is fuller than `diskSpaceCleanForciblyRatio` allows, or the log [grows fast](grows_fast).
const URGENT_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// One change lets at most this many topics expire. With the longest names it fits the smallest segment.
const TOPICS_PER_CHANGE_MAX: usize = 200;
/// Messages that expired unconsumed are counted for at most this many pairs of consumer group and topic.
const UNCONSUMED_LOSSES_MAX: usize = 1024;

/// Decides which messages expire while this member is the leader.
pub struct Retention {
    replica: Arc<Replica>,
    dynamic_config: Arc<DynamicConfigStore>,
    timers: Arc<TimerIndex>,
    clock: Arc<dyn Clock>,
    threads: Arc<dyn Threads>,
    /// Notified when an operator requests a scan. Such a scan also deletes segments outside the hours set by `deleteWhen`.
    clean_requested: Notify,
    status: Mutex<RetentionStatus>,
}

/// Results of past scans, for the admin API.
#[derive(Default)]
struct RetentionStatus {
    hold: Option<RetentionHold>,
    /// The number of messages that expired unconsumed, by consumer group and topic.
    losses: BTreeMap<(String, String), u64>,
}

impl Retention {
    /// Creates the retention service of a member. `timers` is the member's index of timer messages.
    pub fn new(
        replica: Arc<Replica>,
        dynamic_config: Arc<DynamicConfigStore>,
        timers: Arc<TimerIndex>,
        env: &BrokerEnv,
    ) -> Self {
        let (clock, threads) = (env.clock.clone(), env.threads.clone());
        Self {
            replica,
            dynamic_config,
            timers,
            clock,
            threads,
            clean_requested: Notify::new(),
            status: Mutex::default(),
        }
    }

    /// Returns the reason why the last scan kept an expired segment; `None` if the scan kept no expired segment.
    pub fn hold(&self) -> Option<RetentionHold> {
        self.status.lock().hold.clone()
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
        cleaned.unwrap_or(Ok(())).map_err(|error| Error::Store(error.to_string()))
    }

    /// Scans periodically until the task is aborted.
    pub async fn run(&self, transactions: &Transactions) {
        let (mut full_disks, mut has_failed) = (FullDisks::default(), false);
        let log = self.replica.store().log();
        let mut previous = (self.clock.monotonic(), log.end());
        loop {
            let version = self.dynamic_config.version();
            let settings = self.dynamic_config.current().retention.clone();
            let (now, end) = (self.clock.monotonic(), log.end());
            let is_fast = grows_fast(
                end.saturating_sub(previous.1),
                now.saturating_sub(previous.0),
                log.segment_bytes(),
            );
            previous = (now, end);
            let is_requested = self.wait_for_scan(&settings, is_fast || !full_disks.is_empty()).await;
            let Ok(term) = self.replica.leader_term() else { continue };
            // Nothing expires while the Raft group's time, which is computed from the voters' clocks, is unknown.
            let Some(time) = self.replica.group().time() else { continue };
            let scan = self.prepare_scan(settings, (term, time), is_requested, &mut full_disks);
            let first_needed = transactions.first_needed_offset();
            let decided = self.threads.run(move || scan.decide_expiry(first_needed)).await;
            // Discard the result if the settings changed during the scan, because the new ones may keep more messages.
            if self.dynamic_config.version() != version {
                continue;
            }
            let had_failed = std::mem::replace(&mut has_failed, matches!(decided, Some(Err(_))));
            match decided {
                Some(Ok(decision)) => {
                    // After a forced deletion, a disk has to be over its limit for another whole scan interval before the
                    // next segment is deleted.
                    if decision.forced_by.is_some() {
                        full_disks = FullDisks::default();
                    }
                    Box::pin(self.apply_decision(term, decision)).await;
                }
                Some(Err(_)) if had_failed => {}
                Some(Err(error)) => {
                    tracing::error!(%error, "the scan for expired messages failed and is repeated");
                }
                None => return,
            }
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

    /// Collects the inputs of a scan at the Raft group's time `time`, and updates `full_disks` with the current disk usage.
    /// `is_requested` is true if an operator asked for the scan.
    fn prepare_scan(
        &self,
        settings: RetentionSettings,
        (term, time): (u64, GroupTime),
        is_requested: bool,
        full_disks: &mut FullDisks,
    ) -> RetentionScan {
        let group = self.replica.group();
        let disks = group.disks();
        // The disk also counts as full if writes are refused for lack of space. Files of other programs can cause that
        // before usage reaches `disk_used`.
        let is_full =
            disks.iter().any(|disk| disk.used >= settings.disk_used) || group.check_disk_space().is_err();
        let limit = if settings.is_forced { settings.disk_forced } else { u8::MAX };
        let span = scan_interval(settings.time);
        RetentionScan {
            replica: self.replica.clone(),
            timers: self.timers.clone(),
            may_delete_old: is_requested || settings.is_deletion_hour(time.now_ms()) || is_full,
            forced_by: full_disks.update_full_disks(term, self.clock.monotonic(), &disks, limit, span),
            settings,
            time,
        }
    }

    /// Returns once the command is applied. Full disks accept the expiry of segments, which frees space.
    async fn propose(&self, term: u64, command: ExpiryCommand) -> Result<(), Error> {
        let purpose = match command {
            ExpiryCommand::Log(_) => Purpose::FreeingSpace,
            ExpiryCommand::Topics(_) => Purpose::Ordinary,
        };
        self.replica.change_table_in_term::<ExpiryOffsets>(purpose, term, &command).await
    }

    /// Records the reason why expired segments are kept, and logs it if it differs from that of the previous scan.
    fn set_hold(&self, hold: Option<RetentionHold>) {
        let before = std::mem::replace(&mut self.status.lock().hold, hold.clone());
        let is_new = |hold: &RetentionHold| before.is_none_or(|before| before.by != hold.by);
        if let Some(RetentionHold { physical_offset, by, .. }) = hold.filter(is_new) {
            tracing::info!(physical_offset, "expired messages are kept, as their segment contains {by}");
        }
    }

    /// Acts on the result of a retention scan: records what holds back deletion, if anything, and proposes the new expiry
    /// offsets.
    async fn apply_decision(&self, term: u64, decision: ExpiryDecision) {
        let group = self.replica.group();
        group.allow_term_entries_on_full_disk(
            decision.hold.as_ref().is_some_and(|hold| hold.until_leader_acts),
        );
        self.set_hold(decision.hold.clone());
        // Cancel a forced deletion if the disk's usage has dropped below the limit since the scan began.
        if decision.forced_by.is_some_and(|full| !full.is_still_full(&group.disks())) {
            return;
        }
        if let Err(error) = self.expire(term, decision).await {
            tracing::debug!(%error, "expired offsets were not committed; the next scan repeats them");
        }
    }

    /// Lets the segments expire, then the topics in several changes, and counts the losses of each change.
    async fn expire(&self, term: u64, decision: ExpiryDecision) -> Result<(), Error> {
        if let Some(below) = decision.log {
            self.propose(term, ExpiryCommand::Log(below)).await?;
        }
        if let Some(FullDisk { disk: DiskReport { node, used }, limit }) = decision.forced_by {
            tracing::warn!(
                event = "early-deletion",
                physical_offset = decision.log,
                "messages are deleted before their time, as the disk of node {node} is {used} % full and the limit is {limit} %"
            );
        }
        let mut losses = decision.losses;
        let mut remaining: BTreeSet<_> = decision.topics.iter().map(|(name, _)| name).collect();
        let mut chunks = decision.topics.chunks(TOPICS_PER_CHANGE_MAX);
        loop {
            self.add_losses(losses.extract_if(.., |loss| !remaining.contains(&loss.topic)).collect());
            let Some(topics) = chunks.next() else { return Ok(()) };
            self.propose(term, ExpiryCommand::Topics(topics.to_vec())).await?;
            for (name, _) in topics {
                remaining.remove(name);
            }
        }
    }

    /// Logs messages that expired unconsumed, and adds them to the counts.
    fn add_losses(&self, losses: Vec<UnconsumedLoss>) {
        let mut status = self.status.lock();
        for UnconsumedLoss { group, topic, messages } in losses {
            tracing::warn!(
                event = "unconsumed-expired",
                group,
                topic,
                messages,
                "messages expired before a group consumed them"
            );
            let key = (group, topic);
            if status.losses.len() < UNCONSUMED_LOSSES_MAX || status.losses.contains_key(&key) {
                *status.losses.entry(key).or_default() += messages;
            }
        }
    }
}

/// Returns true if a log that has grown by `bytes` in `time` fills a good part of a segment between two ordinary scans. A scan
/// could then expire several segments, of which a member recycles only one. Deleting the others slows the disk down.
fn grows_fast(bytes: u64, time: Duration, segment_bytes: u64) -> bool {
    u128::from(bytes) * RETENTION_SCAN_INTERVAL_MAX.as_millis()
        > u128::from(segment_bytes / 4) * time.as_millis()
}

/// Returns the interval of scans for a retention time.
pub(crate) fn scan_interval(retention_time: Duration) -> Duration {
    RETENTION_SCAN_INTERVAL_MAX.min(retention_time / SCAN_INTERVAL_DIVISOR).max(SCAN_INTERVAL_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_grows_fast_from_a_quarter_of_a_segment_in_ten_seconds() {
        let is_fast = |mib: u64, seconds| grows_fast(mib << 20, Duration::from_secs(seconds), 1 << 30);
        assert!(is_fast(257, 10) && is_fast(26, 1));
        assert!(!is_fast(256, 10) && !is_fast(25, 1) && !is_fast(0, 0));
    }
}
