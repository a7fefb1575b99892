//! The followers' state, from their replies to the leader's [lease](crate::leadership::lease) requests: the time of the last
//! reply, the write latency of the disk, and whether the follower's node is the preferred leader. The replies also report free
//! disk space, which the `disk_space` module tracks.
//!
//! The *Raft core* is this member's openraft instance.
//!
//! If a process has members of several groups, each group has a different preferred leader, which spreads the load over the
//! nodes. After a restart the current leader transfers leadership to the preferred node, once this node has been reachable for a
//! while. A leader that is preferred itself keeps its leadership, so members with contradictory configurations do not transfer it
//! back and forth.
//!
//! A leader whose disk is much slower than another member's transfers leadership to that member. A node with a slow disk is not
//! preferred by any group.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::Instant as _;
use parking_lot::Mutex;
use raftmq_world::Clock;

use crate::leadership::write_latency::WriteLatency;
use crate::state::member_identity::node_of;
use crate::types::{CoreHeartbeats, NodeId};

/// A follower that has not replied for this long counts as absent. If it is the preferred leader, its wait of
/// [`PREFERRED_UPTIME_MIN`] starts over.
const FOLLOWER_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A preferred member has to be reachable for this long before it gets the leadership, as it may still be restarting.
const PREFERRED_UPTIME_MIN: Duration = Duration::from_secs(10);

/// A follower that lacks entries and has stored none for this long is stuck. Even a slow fsync takes less time.
const STUCK_FOLLOWER_TIMEOUT: Duration = Duration::from_secs(5);

/// A disk with this typical write latency or more is slow.
const SLOW_WRITE_LATENCY: Duration = Duration::from_millis(100);
/// A leader with a slow disk gives up leadership only to a member whose disk is more than this many times as fast.
const FASTER_DISK_RATIO: u32 = 4;
/// A leader's disk has to be slow for this long before it transfers leadership, so a short delay does not cause a leader change.
const SLOW_DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the other members, as the leader knows it from their replies to its lease requests.
pub(crate) struct Followers {
    clock: Arc<dyn Clock>,
    /// True if the configuration prefers this node as the group's leader.
    is_preferred: AtomicBool,
    reports: Mutex<BTreeMap<NodeId, FollowerReport>>,
    replication: Mutex<BTreeMap<NodeId, ReplicationProgress>>,
    /// Write latency of this member's disk.
    write_latency: Arc<WriteLatency>,
    slow_since: Mutex<Option<Duration>>,
}

/// How far a follower has replicated the leader's log, and when it last made progress.
#[derive(Clone, Copy)]
struct ReplicationProgress {
    matched: Option<u64>,
    /// The last time at which the member had all entries, or had stored more of them than before.
    advanced_at: Duration,
    checked_at: Duration,
}

/// The state of a follower according to its last reply to a lease request.
#[derive(Clone, Copy)]
struct FollowerReport {
    received_at: Duration,
    /// The time since which the member has been continuously reachable and preferred; `None` if it is not preferred.
    preferred_since: Option<Duration>,
    /// The typical write latency of the member's disk.
    write_latency: Duration,
}

impl Followers {
    pub(crate) fn new(clock: Arc<dyn Clock>, is_preferred: bool, write_latency: Arc<WriteLatency>) -> Self {
        let is_preferred = AtomicBool::new(is_preferred);
        let (reports, replication, slow_since) = Default::default();
        Self { clock, is_preferred, reports, replication, write_latency, slow_since }
    }

    /// Returns true if this member is marked as the preferred leader and its disk writes are not slow.
    pub(crate) fn is_preferred(&self) -> bool {
        self.is_preferred.load(Ordering::Relaxed) && self.write_latency.typical_latency() < SLOW_WRITE_LATENCY
    }

    /// Says whether this node is the preferred leader. If it is not, another preferred node can get the leadership.
    pub(crate) fn set_preferred_leader(&self, is_preferred: bool) {
        self.is_preferred.store(is_preferred, Ordering::Relaxed);
    }

    /// Stores a follower's reply.
    pub(crate) fn record_report(&self, member: NodeId, is_preferred: bool, write_latency: Duration) {
        let now = self.clock.monotonic();
        let mut reports = self.reports.lock();
        let before = reports.get(&member).filter(|before| now < before.received_at + FOLLOWER_REPORT_TIMEOUT);
        let since = before.and_then(|before| before.preferred_since).unwrap_or(now);
        reports.insert(
            member,
            FollowerReport {
                received_at: now,
                preferred_since: is_preferred.then_some(since),
                write_latency,
            },
        );
    }

    /// Returns the time since a member's last reply, or `None` if it has never replied. `by_core` is the time since its last
    /// reply to the Raft core.
    pub(crate) fn time_since_last_reply(
        &self,
        member: NodeId,
        by_core: Option<Duration>,
    ) -> Option<Duration> {
        let since_report = self
            .reports
            .lock()
            .get(&member)
            .map(|report| self.clock.monotonic().saturating_sub(report.received_at));
        since_report.into_iter().chain(by_core).min()
    }

    /// Returns the same as [`time_since_last_reply`](Self::time_since_last_reply), with the time of the last reply to the Raft
    /// core taken from openraft's metrics.
    pub(crate) fn time_since_last_reply_by_metrics(
        &self,
        heartbeats: Option<&CoreHeartbeats>,
        member: NodeId,
    ) -> Option<Duration> {
        let last_reply = heartbeats.and_then(|heartbeats| heartbeats.get(&member)?.as_ref());
        self.time_since_last_reply(member, last_reply.map(|last_reply| last_reply.elapsed()))
    }

    /// Records each follower's match index. `last` is the last index of the leader's log. `matched` is empty if this member does
    /// not lead.
    pub(crate) fn record_matched_indexes(
        &self,
        matched: impl Iterator<Item = (NodeId, Option<u64>)>,
        last: Option<u64>,
    ) {
        let now = self.clock.monotonic();
        let mut replication = self.replication.lock();
        let before = std::mem::take(&mut *replication);
        replication.extend(matched.map(|(member, matched)| {
            let unchanged = before.get(&member).filter(|before| before.matched == matched && matched < last);
            (
                member,
                ReplicationProgress {
                    matched,
                    advanced_at: unchanged.map_or(now, |before| before.advanced_at),
                    checked_at: now,
                },
            )
        }));
    }

    /// Returns true if a follower lacks entries and has stored none for [`STUCK_FOLLOWER_TIMEOUT`].
    pub(crate) fn is_stuck(&self, member: NodeId) -> bool {
        self.replication
            .lock()
            .get(&member)
            .is_some_and(|progress| progress.advanced_at + STUCK_FOLLOWER_TIMEOUT <= progress.checked_at)
    }

    /// Returns the typical write latency of a member's disk, or `None` without a current report. `own` is the id of this member.
    pub(crate) fn write_latency_of(&self, member: NodeId, own: NodeId) -> Option<Duration> {
        if member == own {
            return Some(self.write_latency.typical_latency());
        }
        let report = self.reports.lock().get(&member).copied()?;
        (self.clock.monotonic() < report.received_at + FOLLOWER_REPORT_TIMEOUT)
            .then_some(report.write_latency)
    }

    /// Describes the cause of slow writes for an operator: slow disks and silent members.
    pub(crate) fn write_bottleneck(&self, voters: impl IntoIterator<Item = NodeId>, own: NodeId) -> String {
        let of = |member| match self.write_latency_of(member, own) {
            None => Some(format!("node {} does not answer", node_of(member))),
            Some(write_latency) if write_latency >= SLOW_WRITE_LATENCY => Some(format!(
                "the disk of node {} takes {} ms for a write",
                node_of(member),
                write_latency.as_millis()
            )),
            Some(_) => None,
        };
        let reasons: Vec<_> = voters.into_iter().filter_map(of).collect();
        if reasons.is_empty() {
            "messages arrive faster than the members can store them".to_owned()
        } else {
            reasons.join(", ")
        }
    }

    /// Returns the members to which this leader should transfer leadership, the best first.
    pub(crate) fn transfer_targets(&self) -> Vec<NodeId> {
        let now = self.clock.monotonic();
        let reports = self.reports.lock();
        let reachable =
            reports.iter().filter(|(_, report)| now < report.received_at + FOLLOWER_REPORT_TIMEOUT);
        let own = self.write_latency.typical_latency();
        let mut faster: Vec<_> =
            reachable.clone().filter(|(_, report)| report.write_latency < own / FASTER_DISK_RATIO).collect();
        faster.sort_by_key(|(_, report)| report.write_latency);
        let is_slow = own >= SLOW_WRITE_LATENCY && !faster.is_empty();
        let mut slow_since = self.slow_since.lock();
        *slow_since = is_slow.then(|| slow_since.unwrap_or(now));
        if slow_since.is_some_and(|since| since + SLOW_DISK_TIMEOUT <= now) {
            return faster.into_iter().map(|(member, _)| *member).collect();
        }
        if self.is_preferred() {
            return Vec::new();
        }
        let is_steady = |report: &FollowerReport| {
            report.preferred_since.is_some_and(|since| since + PREFERRED_UPTIME_MIN <= now)
        };
        reachable.filter(|(_, report)| is_steady(report)).map(|(member, _)| *member).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::leadership::write_latency::tests::ManualClock;

    const SECOND: Duration = Duration::from_secs(1);
    const MS: Duration = Duration::from_millis(1);

    /// Returns the leader's first choice for a leadership transfer.
    fn transfer_target(leader: &Followers) -> Option<NodeId> {
        leader.transfer_targets().first().copied()
    }

    #[test]
    fn leader_with_slow_disk_transfers_leadership() {
        let clock = Arc::new(ManualClock::default());
        let leader = Followers::new(clock.clone(), true, Arc::new(WriteLatency::new(clock.clone())));
        let write = |took| {
            let began = leader.write_latency.begin_write();
            clock.advance(took);
            leader.write_latency.end_write(began);
            leader.record_report(2, false, 40 * MS);
            leader.record_report(3, false, MS);
            leader.transfer_targets()
        };
        assert!(write(2 * SECOND).is_empty(), "one slow write is not enough");
        assert!(leader.is_preferred());
        let mut slow = 0;
        while write(400 * MS).is_empty() {
            slow += 1;
        }
        assert!((12..30).contains(&slow), "{slow}");
        assert_eq!((write(400 * MS), leader.is_preferred()), (vec![3, 2], false));
        let write_bottleneck = leader.write_bottleneck([1, 2, 3, 4], 1);
        assert!(write_bottleneck.starts_with("the disk of node 1 takes "), "{write_bottleneck}");
        assert!(write_bottleneck.ends_with(" ms for a write, node 4 does not answer"), "{write_bottleneck}");
        while !leader.is_preferred() {
            write(MS);
        }
        assert!(write(MS).is_empty());
    }

    #[test]
    fn leader_transfers_leadership_to_stable_preferred_member() {
        let clock = Arc::new(ManualClock::default());
        let leader = Followers::new(clock.clone(), false, Arc::new(WriteLatency::new(clock.clone())));
        assert_eq!((leader.time_since_last_reply(2, None), transfer_target(&leader)), (None, None));
        for _ in 0..10 {
            leader.record_report(2, false, MS);
            leader.record_report(3, true, MS);
            assert_eq!(transfer_target(&leader), None);
            clock.advance(SECOND);
        }
        leader.record_report(3, true, MS);
        assert_eq!(
            (leader.time_since_last_reply(2, None), transfer_target(&leader)),
            (Some(SECOND), Some(3))
        );
        assert_eq!(leader.time_since_last_reply(2, Some(SECOND / 2)), Some(SECOND / 2));
        clock.advance(2 * SECOND);
        assert_eq!(transfer_target(&leader), None, "it is silent");
        leader.record_report(3, true, MS);
        assert_eq!(transfer_target(&leader), None, "it was unreachable for a while");
        for _ in 0..10 {
            clock.advance(SECOND);
            leader.record_report(3, true, MS);
        }
        assert_eq!(transfer_target(&leader), Some(3));
        leader.record_report(3, false, MS);
        assert_eq!(transfer_target(&leader), None, "its node is no longer preferred");
    }

    #[test]
    fn member_that_lacks_entries_and_stores_no_more_is_stuck() {
        let clock = Arc::new(ManualClock::default());
        let leader = Followers::new(clock.clone(), true, Arc::new(WriteLatency::new(clock.clone())));
        let is_stuck = |matched, last| {
            leader.record_matched_indexes([(2, matched)].into_iter(), Some(last));
            clock.advance(2 * SECOND);
            leader.is_stuck(2)
        };
        assert!((0..9).all(|_| !is_stuck(Some(9), 9)), "it has the whole log");
        assert!(!is_stuck(Some(9), 10) && !is_stuck(Some(9), 10) && is_stuck(Some(9), 10));
        assert!((10..19).all(|matched| !is_stuck(Some(matched), 20)), "it is still storing entries");
        assert!((0..4).any(|_| is_stuck(None, 20)));
        assert!(!leader.is_stuck(3), "nothing is known of it");
    }

    #[test]
    fn preferred_leader_keeps_leadership() {
        let clock = Arc::new(ManualClock::default());
        let leader = Followers::new(clock.clone(), true, Arc::new(WriteLatency::new(clock.clone())));
        leader.record_report(2, true, MS);
        for _ in 0..10 {
            clock.advance(SECOND);
            leader.record_report(2, true, MS);
        }
        assert_eq!(transfer_target(&leader), None);
        leader.set_preferred_leader(false);
        assert_eq!(transfer_target(&leader), Some(2));
    }
}
