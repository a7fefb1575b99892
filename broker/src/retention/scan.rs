//! One scan for expired messages: decides which segments and topics expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raftmq_raft::GroupTime;
use raftmq_store::{Boundary, Store, StoreError, TimerIndex};

use super::full_disks::FullDisk;
use super::needed_messages::{
    RetentionHold, UnconsumedLoss, count_unconsumed, first_in_flight, first_unconsumed, needed_by_leader,
    physical_offset_of,
};
use crate::dynamic_config::RetentionSettings;
use crate::queues::store_time;
use crate::replica::Replica;
use crate::state::Topic;

/// One scan for expired messages. It runs on a thread that may wait for the disk.
pub(super) struct RetentionScan {
    pub(super) replica: Arc<Replica>,
    pub(super) timers: Arc<TimerIndex>,
    pub(super) settings: RetentionSettings,
    /// The Raft group's current time, computed from the voters' clocks.
    pub(super) time: GroupTime,
    /// True if segments past their retention time may expire now.
    pub(super) may_delete_old: bool,
    /// A disk so full that the oldest segment expires, whatever its age.
    pub(super) forced_by: Option<FullDisk>,
}

/// Result of one scan.
#[derive(Default)]
pub(super) struct ExpiryDecision {
    /// Segments below this physical offset expire.
    pub(super) log: Option<u64>,
    /// Set if a segment expires before its retention time, because of this disk.
    pub(super) forced_by: Option<FullDisk>,
    /// Topics with a shorter retention time, each with the physical offset below which its messages expire.
    pub(super) topics: Vec<(String, u64)>,
    /// Set if a segment is kept that would otherwise expire.
    pub(super) hold: Option<RetentionHold>,
    /// Unconsumed messages that expire with this decision.
    pub(super) losses: Vec<UnconsumedLoss>,
}

/// A segment that expires unless some of its messages are still needed.
struct ExpiredSegment {
    /// Physical offset at which the next segment starts.
    end: u64,
    /// Store time of the last message, in ms since the epoch.
    last_ms: i64,
    reason: ExpiryReason,
}

/// The reason why a segment expires.
enum ExpiryReason {
    /// The log exceeds its size limit.
    LogSize,
    /// All messages exceed the retention time.
    Age,
    /// A disk was full for too long.
    FullDisk(FullDisk),
}

impl RetentionScan {
    /// Decides which segments and topics expire. `first_needed` returns the lowest physical offset that undecided
    /// transactions still need.
    pub(super) fn decide_expiry(
        &self,
        first_needed: impl FnOnce(&Store) -> Result<Option<u64>, StoreError>,
    ) -> Result<ExpiryDecision, StoreError> {
        let mut decision = self.decide_segments(first_needed)?;
        decision.topics = self.expired_topics()?;
        if decision.log.is_some() || !decision.topics.is_empty() {
            let own: BTreeMap<_, _> = decision.topics.iter().map(|(name, below)| (&**name, *below)).collect();
            decision.losses =
                count_unconsumed(&self.replica, |topic| own.get(topic).copied().max(decision.log))?;
        }
        Ok(decision)
    }

    /// Decides which segments expire. Starts with the oldest, and stops at the first one that has not expired or is still needed.
    fn decide_segments(
        &self,
        first_needed: impl FnOnce(&Store) -> Result<Option<u64>, StoreError>,
    ) -> Result<ExpiryDecision, StoreError> {
        let store = self.replica.store();
        let (expired, stored) =
            (self.replica.state().expiry_offsets.log_expiry_offset(), store.min_physical_offset());
        // A full disk forces out one segment at a time, so it is ignored until this member has deleted the segments that
        // have already expired.
        let full_disk = self.forced_by.filter(|_| expired <= stored);
        let mut decision = ExpiryDecision::default();
        let mut next = self.expired_segment(expired.max(stored), full_disk);
        if next.is_none() {
            return Ok(decision);
        }
        let needed = needed_by_leader(&self.replica, &self.timers, first_needed(store)?)?;
        while let Some(segment) = next {
            decision.hold = self.find_hold(&segment, &needed)?;
            if decision.hold.is_some() {
                break;
            }
            decision.log = Some(segment.end);
            if let ExpiryReason::FullDisk(disk) = segment.reason {
                decision.forced_by = Some(disk);
            }
            next = self.expired_segment(segment.end, full_disk.filter(|_| decision.forced_by.is_none()));
        }
        Ok(decision)
    }

    /// Returns the segment that begins at the physical offset `start`, if it has expired. If `full_disk` is set, the segment
    /// counts as expired regardless of its age.
    fn expired_segment(&self, start: u64, full_disk: Option<FullDisk>) -> Option<ExpiredSegment> {
        let store = self.replica.store();
        let (end, last_ms) = store.next_segment(start)?;
        let size = store.max_physical_offset() - start;
        let reason = if self.settings.bytes.is_some_and(|bytes| size > bytes) {
            ExpiryReason::LogSize
        } else if self.may_delete_old && self.is_older(last_ms, self.settings.time) {
            ExpiryReason::Age
        } else {
            ExpiryReason::FullDisk(full_disk?)
        };
        Some(ExpiredSegment { end, last_ms, reason })
    }

    /// Returns true if a message with the store time `stored_ms` is at least `age` old.
    fn is_older(&self, stored_ms: i64, age: Duration) -> bool {
        stored_ms <= self.time.cutoff_ms(age)
    }

    /// Returns the reason why an expired segment is kept, if there is one. `needed` are the messages that the leader still
    /// needs for delayed deliveries and undecided transactions.
    fn find_hold(
        &self,
        segment: &ExpiredSegment,
        needed: &[RetentionHold],
    ) -> Result<Option<RetentionHold>, StoreError> {
        let unconsumed =
            if self.waits_for_consumers(segment) { first_unconsumed(&self.replica)? } else { None };
        Ok(needed.iter().chain(&unconsumed).find(|hold| hold.physical_offset < segment.end).cloned())
    }

    /// Returns true if the segment has to be kept in case it contains unconsumed messages. This applies for the extra time
    /// `RetentionSettings::unconsumed`, and only if neither the log's size limit nor a full disk requires the deletion.
    fn waits_for_consumers(&self, segment: &ExpiredSegment) -> bool {
        let RetentionSettings { time, unconsumed, .. } = self.settings;
        !unconsumed.is_zero()
            && matches!(segment.reason, ExpiryReason::Age)
            && self.forced_by.is_none()
            && !self.is_older(segment.last_ms, time.saturating_add(unconsumed))
    }

    /// Returns the topics with expired messages due to their own shorter retention time, each with the
    /// physical offset below which they have expired.
    fn expired_topics(&self) -> Result<Vec<(String, u64)>, StoreError> {
        let mut expired = Vec::new();
        // While a disk is full, only changes that free space are accepted. Expiring a topic's messages frees
        // none, because they stay on disk until their segment is deleted.
        if !self.may_delete_old || self.replica.group().check_disk_space().is_err() {
            return Ok(expired);
        }
        let in_flight = first_in_flight(&self.replica)?;
        for topic in self.replica.state().topics.all() {
            let Some(time) = topic.retention() else { continue };
            let held = in_flight.get(&topic.name).copied();
            if let Some(below) = self.expired_end_of_topic(&topic, self.time.cutoff_ms(time), held)? {
                expired.push((topic.name.clone(), below));
            }
        }
        Ok(expired)
    }

    /// Returns the physical offset below which all messages of a topic were stored before `since_ms`; `None`
    /// if there are no such messages. Those from the physical offset `held` on are kept.
    fn expired_end_of_topic(
        &self,
        topic: &Topic,
        since_ms: i64,
        held: Option<u64>,
    ) -> Result<Option<u64>, StoreError> {
        let store = self.replica.store();
        let (mut below, mut has_expired) = (store.dispatched_physical_offset(), false);
        for queue_id in 0..topic.queues() {
            let Some(queue) = store.queue(&topic.name, queue_id) else { continue };
            let first = queue.offset_by_time(since_ms, Boundary::Lower, |unit| store_time(store, unit));
            if let Err(StoreError::Corrupt { .. }) = first {
                // The age of a corrupt message is unknown, so nothing of this topic expires until it is
                // repaired.
                return Ok(None);
            }
            let first = first?.min(held.map_or(Ok(u64::MAX), |held| queue.offset_from(held))?);
            has_expired |= first > queue.min_offset();
            let kept = physical_offset_of(store, &queue, (&topic.name, queue_id), first)?;
            below = kept.unwrap_or(below).min(below);
        }
        Ok(has_expired.then_some(below))
    }
}
