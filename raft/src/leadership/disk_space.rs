//! Free disk space of the group: on this member's disk, and on the disks of a majority.
//!
//! Every follower reports its disk space to the leader in its reply to a [lease](crate::leadership::lease) request. A leader
//! proposes nothing while its own disk is full or while no majority has reported free space, and rejects proposals at once.
//! Followers still store the entries that the leader has already appended, using the *reserve*: space that is kept free on every
//! disk for this purpose. If only one follower's disk is full, that follower uses up its reserve, then rejects entries
//! (`server.rs`), stays a member, and catches up when it has disk space again. Elections and membership changes are exempt from
//! the space check, as they take only a few bytes of the reserve. Table changes that free disk space may use the reserve too.
//!
//! A segment of expired messages may have to be kept until a delayed message in it is delivered, or a transaction in it is
//! decided. Both steps append *term entries*: entries that are valid only in the term in which the leader prepared them. While
//! the deletion of a segment is waiting for them, term entries may use half of the reserve. At other times
//! they get only the space that members keep for them, so that the reserve remains for freeing disk space.
//!
//! Consumers go on while this member and a majority have spare space for their changes: see [`Purpose`]. A full follower also
//! reports the size of the largest entry that it can take. The leader appends no larger one, because an entry that a majority
//! refuses blocks all entries behind it.
//!
//! The voters' reports decide whether messages are deleted before they expire. To avoid needless deletion, outdated reports and those
//! of learners are ignored.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_store::{DiskFull, FrameKind, Store};
use raftmq_world::{Clock, Mutation};

use crate::api::{DiskSizes, ProposeError, Purpose};
use crate::leadership::joint_config::JointConfig;
use crate::network::wire::{AppendRequest, EntryLimits, LeaseReply, MESSAGE_BYTES_MAX, SpaceLevel};
use crate::state::member_identity::node_of;
use crate::tables::members::Members;
use crate::types::{Entry, FrameBytes, NodeId, Payload, entry_id};

/// A voter without a report for this long counts as having no disk space. This matters only while another voter has reported a
/// full disk.
const DISK_REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Disk usage of one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskReport {
    /// The id of the node that has the disk.
    pub node: u64,
    /// The size of the log as a percentage of the space available to it, that is, the disk minus all other files.
    pub used: u8,
    /// True if the member accepts new messages.
    pub has_space: bool,
    /// True if another broker group fills the disk, and would take the space that this one frees.
    pub is_filled_by_neighbour: bool,
    /// `None` if the member has not measured its disk, or runs a release that reports only `used`.
    pub sizes: Option<DiskSizes>,
}

/// The space that a term entry asks for.
#[derive(Clone, Copy)]
pub(crate) struct TermEntrySize {
    pub(crate) bytes: u64,
    /// The bytes that were admitted before it, and may not be in the log yet.
    pub(crate) earlier: u64,
    pub(crate) frees_space: bool,
}

/// Disk space of this member and, while it leads, of its followers.
pub(crate) struct GroupDiskSpace {
    own: NodeId,
    store: Arc<Store>,
    members: Arc<Members>,
    clock: Arc<dyn Clock>,
    follower_space: Mutex<FollowerSpace>,
    /// True while expired messages cannot be deleted until this leader has appended term entries (see the module documentation).
    term_entries_free_space: AtomicBool,
    /// See [`DiskReport::is_filled_by_neighbour`].
    is_filled_by_neighbour: AtomicBool,
    /// The size of the admitted changes whose outcome is awaited.
    admitted_bytes: AtomicU64,
    /// The leader's commit index when this member last had no space for its entries.
    refused_commit: AtomicU64,
}

/// Counts a change as in flight until it is dropped.
pub(crate) struct AdmittedChange<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for AdmittedChange<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Disk reports of a leader's followers. Empty while this member does not lead.
#[derive(Default)]
struct FollowerSpace {
    joint_config: JointConfig,
    reports: BTreeMap<NodeId, FollowerDiskReport>,
    /// The end of the leader's log at its last check for new messages.
    log_end: u64,
}

/// The last disk report of a follower.
#[derive(Clone, Copy, Debug)]
struct FollowerDiskReport {
    /// True until the voter has answered this leader. It may be down, so it makes up for no full one.
    is_assumed: bool,
    received_at: Duration,
    /// The end of the leader's committed log at that time.
    log_end: u64,
    level: SpaceLevel,
    /// In percent, as in [`DiskReport::used`].
    used: u8,
    sizes: Option<DiskSizes>,
    is_filled_by_neighbour: bool,
    entry_limits: Option<EntryLimits>,
}

impl FollowerDiskReport {
    fn has_space(&self) -> bool {
        self.level == SpaceLevel::Messages
    }

    /// Returns true if a log that ends at `log_end` has taken the space for messages that the follower has reported, and a
    /// quarter of its reserve too. A leader with a larger disk would otherwise take the whole reserve before the next report.
    fn is_used_up(&self, log_end: u64) -> bool {
        self.sizes.is_some_and(|sizes| {
            let free_bytes = sizes.capacity_bytes.saturating_sub(sizes.log_bytes);
            let allowed_bytes = free_bytes.saturating_sub(sizes.reserve_bytes) + sizes.reserve_bytes / 4;
            log_end.saturating_sub(self.log_end) > allowed_bytes
        })
    }

    /// Returns true if the follower can store `bytes` bytes of the entries that need the space level `needed`.
    fn accepts(&self, needed: SpaceLevel, bytes: u64) -> bool {
        let limit = |limits: EntryLimits| match needed {
            // Only the entries that free space need no level.
            SpaceLevel::Exhausted => limits.freeing_bytes,
            SpaceLevel::Consumers => limits.consumption_bytes,
            SpaceLevel::Deliveries | SpaceLevel::Messages => limits.delivery_bytes,
        };
        self.level >= needed && self.entry_limits.is_none_or(|limits| bytes <= limit(limits))
    }
}

/// Returns the size of the largest entry that `fits`, or 0 if none does. Every smaller entry has to fit too.
fn largest_entry(fits: impl Fn(u64) -> bool) -> u64 {
    let bits = (0..=MESSAGE_BYTES_MAX.ilog2()).rev();
    bits.fold(0, |bytes, bit| if fits(bytes + (1 << bit)) { bytes + (1 << bit) } else { bytes })
}

impl FollowerSpace {
    /// Returns the disk usage of the other voters. Leaves out voters without a current report: they may have left the group, or
    /// have free disk space again.
    fn disks(&self, own: NodeId, now: Duration) -> impl Iterator<Item = DiskReport> {
        let is_current = move |(id, report): &(&NodeId, &FollowerDiskReport)| {
            self.joint_config.contains(**id) && now < report.received_at + DISK_REPORT_TIMEOUT
                || Mutation::TrustOldDiskReports.is_on()
        };
        let others = self.reports.iter().filter(move |(id, report)| **id != own && !report.is_assumed);
        others.filter(is_current).map(|(id, report)| DiskReport {
            node: node_of(*id),
            used: report.used,
            has_space: report.has_space(),
            is_filled_by_neighbour: report.is_filled_by_neighbour,
            sizes: report.sizes,
        })
    }

    /// Withdraws the space for deliveries that was reported before the log reached this end. A leader with a
    /// larger disk would otherwise take the followers' space for parcels between two reports.
    fn outdate_reports(&mut self, log_end: u64) {
        for report in self.reports.values_mut() {
            if report.level == SpaceLevel::Deliveries && report.log_end < log_end {
                report.level = SpaceLevel::Consumers;
            }
        }
    }

    /// Checks that a majority can store `bytes` bytes of the entries that need the space level `needed`.
    ///
    /// Silent members alone never cause an error; some member must have reported a full disk. A leader that does not hear from a
    /// majority loses its lease, which already stops its writes.
    fn check_majority(
        &self,
        own: NodeId,
        needed: SpaceLevel,
        bytes: u64,
        now: Duration,
    ) -> Result<(), ProposeError> {
        let accepts = |report: &FollowerDiskReport| {
            report.accepts(needed, bytes)
                && !(needed == SpaceLevel::Messages && report.is_used_up(self.log_end))
        };
        let full = |id: &&NodeId| self.reports.get(*id).is_some_and(|report| !accepts(report));
        let has_reported_space = |id: &&NodeId| {
            **id == own
                || self.reports.get(*id).is_some_and(|report| {
                    !report.is_assumed && accepts(report) && now < report.received_at + DISK_REPORT_TIMEOUT
                })
        };
        let lacks_space = |voter_set: &BTreeSet<NodeId>| {
            voter_set.iter().any(|id| full(&id))
                && voter_set.iter().filter(has_reported_space).count() <= voter_set.len() / 2
        };
        let Some(voter_set) = self.joint_config.voter_sets().iter().find(|voter_set| lacks_space(voter_set))
        else {
            return Ok(());
        };
        let nodes: BTreeSet<_> = voter_set.iter().filter(full).map(|id| node_of(*id)).collect();
        let nodes: Vec<_> = nodes.iter().map(u64::to_string).collect();
        Err(ProposeError::DiskFull(format!(
            "no majority of the members has free disk space: the disks of these nodes are full: {}",
            nodes.join(", ")
        )))
    }

    /// Returns the other voters that have reported a full disk lately and that lack entries, if they are a majority.
    fn majority_with_full_disks(
        &self,
        own: NodeId,
        now: Duration,
        lacks_entries: impl Fn(NodeId) -> bool,
    ) -> Option<BTreeSet<NodeId>> {
        let is_full = |id: &NodeId| {
            self.reports
                .get(id)
                .is_some_and(|report| !report.has_space() && now < report.received_at + DISK_REPORT_TIMEOUT)
        };
        let mut full = self.joint_config.voters();
        full.retain(|id| *id != own && is_full(id) && lacks_entries(*id));
        (!full.is_empty() && self.joint_config.is_majority(&full)).then_some(full)
    }
}

impl GroupDiskSpace {
    pub(crate) fn new(own: NodeId, store: Arc<Store>, members: Arc<Members>, clock: Arc<dyn Clock>) -> Self {
        Self {
            own,
            store,
            members,
            clock,
            follower_space: Mutex::default(),
            term_entries_free_space: AtomicBool::new(false),
            is_filled_by_neighbour: AtomicBool::new(false),
            admitted_bytes: AtomicU64::new(0),
            refused_commit: AtomicU64::new(0),
        }
    }

    /// Checks that this member's disk has space for new entries.
    pub(crate) fn check_own_disk(&self) -> Result<(), DiskFull> {
        self.store.check_disk_space()
    }

    /// Returns this member's space level, as far as every possible leader can read it.
    pub(crate) fn level_to_report(&self) -> SpaceLevel {
        let last = self.store.log().last().map_or(0, |last| last.index);
        if last < self.refused_commit.load(Ordering::Relaxed) {
            // The entries that this member lacks may take all the space that it has gained.
            SpaceLevel::Exhausted
        } else if self.check_own_disk().is_ok() {
            SpaceLevel::Messages
        } else if self.members.level() >= SpaceLevel::FEATURE_LEVEL && self.store.has_spare_space_for(0) {
            if self.store.has_space_to_deliver(0) { SpaceLevel::Deliveries } else { SpaceLevel::Consumers }
        } else {
            SpaceLevel::Exhausted
        }
    }

    /// Returns the sizes of the entries that this member can still store, if its disk is full.
    pub(crate) fn own_entry_limits(&self) -> Option<EntryLimits> {
        self.check_own_disk().is_err().then(|| EntryLimits {
            consumption_bytes: largest_entry(|bytes| self.store.has_spare_space_for(bytes)),
            delivery_bytes: largest_entry(|bytes| self.store.has_space_to_deliver(bytes)),
            freeing_bytes: largest_entry(|bytes| self.store.has_space_for(bytes)),
        })
    }

    /// Checks that there is space for a change of `bytes` bytes.
    pub(crate) fn admit_change(
        &self,
        purpose: Purpose,
        bytes: u64,
    ) -> Result<AdmittedChange<'_>, ProposeError> {
        let earlier = self.admitted_bytes.fetch_add(bytes, Ordering::Relaxed);
        let admitted = AdmittedChange { total: &self.admitted_bytes, bytes };
        match purpose {
            Purpose::Ordinary => self.check_new_proposal()?,
            Purpose::Consumption => self.check_spare_space(SpaceLevel::Consumers, earlier, bytes)?,
            Purpose::Delivery => {
                // The changes in flight count as one entry, so that they also have to fit the reserve.
                let size = TermEntrySize { bytes: earlier + bytes, earlier: 0, frees_space: false };
                self.check_term_entry(size)?
            }
            Purpose::FreeingSpace => self.check_space_freeing_command(bytes)?,
        }
        Ok(admitted)
    }

    /// Checks the space for an entry of this level that follows changes of `earlier` bytes in flight.
    fn check_spare_space(&self, level: SpaceLevel, earlier: u64, bytes: u64) -> Result<(), ProposeError> {
        let Err(disk_full) = self.check_new_proposal() else { return Ok(()) };
        // The followers' reports do not count the entries that are on their way, so these have to be few.
        let undispatched = self.store.log().end().saturating_sub(self.store.dispatched_physical_offset());
        let is_far_ahead = earlier.max(undispatched) > self.store.last_space_bytes() / 4;
        let fits = match level {
            SpaceLevel::Deliveries => self.store.has_space_to_deliver(earlier + bytes),
            _ => self.store.has_spare_space_for(earlier + bytes),
        };
        if is_far_ahead || !fits {
            return Err(disk_full);
        }
        let earliest_end = self.store.log().end().saturating_sub(self.store.last_space_bytes());
        let mut followers = self.follower_space.lock();
        followers.outdate_reports(earliest_end);
        followers.check_majority(self.own, level, earlier + bytes, self.clock.monotonic())
    }

    /// Checks that there is room for a table change of `bytes` bytes whose effect is to free disk space. Such a change may use
    /// the disk's reserve.
    fn check_space_freeing_command(&self, bytes: u64) -> Result<(), ProposeError> {
        let disk_full = || {
            ProposeError::DiskFull(
                "the disk is full, and its reserve has no space for the change either: free disk space"
                    .to_owned(),
            )
        };
        self.store.has_space_for_command(bytes).then_some(()).ok_or_else(disk_full)
    }

    /// Checks that this member and a majority have disk space for a new proposal.
    pub(crate) fn check_new_proposal(&self) -> Result<(), ProposeError> {
        self.check_own_disk().map_err(|disk_full| ProposeError::DiskFull(disk_full.to_string()))?;
        let log_end = self.store.log().end();
        let mut followers = self.follower_space.lock();
        followers.log_end = log_end;
        followers.check_majority(self.own, SpaceLevel::Messages, 0, self.clock.monotonic())
    }

    /// Checks that there is space for a term entry (see the module documentation).
    pub(crate) fn check_term_entry(&self, size: TermEntrySize) -> Result<(), ProposeError> {
        let TermEntrySize { bytes, earlier, frees_space } = size;
        let frees_space = frees_space || self.term_entries_free_space.load(Ordering::Relaxed);
        if frees_space && self.store.has_space_for(bytes) {
            let now = self.clock.monotonic();
            return self.follower_space.lock().check_majority(self.own, SpaceLevel::Exhausted, bytes, now);
        }
        self.check_spare_space(SpaceLevel::Deliveries, earlier, bytes)
    }

    /// Sets whether term entries may use part of the reserve. Pass true while expired messages cannot be deleted until such
    /// entries have been appended.
    pub(crate) fn allow_term_entries_on_full_disk(&self, free_space: bool) {
        self.term_entries_free_space.store(free_space, Ordering::Relaxed);
    }

    /// Sets the group's voters while this member leads; pass an empty set otherwise.
    pub(crate) fn set_voters_while_leading(&self, joint_config: JointConfig) {
        let now = self.clock.monotonic();
        if joint_config.voters().is_empty() {
            self.allow_term_entries_on_full_disk(false);
        }
        let mut follower_space = self.follower_space.lock();
        let report = |id: &NodeId| {
            follower_space.reports.get(id).copied().unwrap_or(FollowerDiskReport {
                is_assumed: true,
                received_at: now,
                log_end: 0,
                level: SpaceLevel::Messages,
                used: 0,
                sizes: None,
                is_filled_by_neighbour: false,
                entry_limits: None,
            })
        };
        let reports = joint_config.voters().into_iter().map(|id| (id, report(&id))).collect();
        *follower_space = FollowerSpace { joint_config, reports, log_end: 0 };
    }

    /// Returns the sizes of this member's disk, if it has been measured.
    pub(crate) fn own_sizes(&self) -> Option<DiskSizes> {
        let disk = self.store.disk_state()?;
        Some(DiskSizes {
            total_bytes: disk.usage.all,
            capacity_bytes: disk.log_and_free_bytes(),
            log_bytes: disk.log_bytes + self.store.kept_bytes().min(disk.usage.free),
            reserve_bytes: disk.reserve_bytes,
        })
    }

    pub(crate) fn is_filled_by_neighbour(&self) -> bool {
        self.is_filled_by_neighbour.load(Ordering::Relaxed)
    }

    pub(crate) fn set_filled_by_neighbour(&self, is_filled: bool) {
        self.is_filled_by_neighbour.store(is_filled, Ordering::Relaxed);
    }

    /// Returns the current disk usage of the voters, that of this member first.
    pub(crate) fn disks(&self) -> Vec<DiskReport> {
        let own = DiskReport {
            node: node_of(self.own),
            used: self.store.disk_used_percent(),
            has_space: self.check_own_disk().is_ok(),
            is_filled_by_neighbour: self.is_filled_by_neighbour(),
            sizes: self.own_sizes(),
        };
        let follower_space = self.follower_space.lock();
        std::iter::once(own).chain(follower_space.disks(self.own, self.clock.monotonic())).collect()
    }

    /// Stores the disk report in a follower's reply.
    pub(crate) fn record_report(&self, member: NodeId, reply: &LeaseReply) {
        let report = FollowerDiskReport {
            is_assumed: false,
            received_at: self.clock.monotonic(),
            log_end: self.store.committed_end(),
            level: reply.disk_space,
            used: reply.disk_used,
            sizes: reply.details.disk_sizes,
            is_filled_by_neighbour: reply.details.is_filled_by_neighbour,
            entry_limits: reply.details.entry_limits,
        };
        let Some(before) = self.follower_space.lock().reports.insert(member, report) else { return };
        let node = node_of(member);
        match (before.has_space(), report.has_space()) {
            (true, false) => tracing::warn!(event = "disk-full", node, "the disk of node {node} is full"),
            (false, true) => tracing::info!(node, "the disk of node {node} has free space again"),
            _ => {}
        }
    }

    /// Returns true if a follower's last report says that its disk has space; false without a report.
    pub(crate) fn has_space(&self, member: NodeId) -> bool {
        self.follower_space.lock().reports.get(&member).is_some_and(FollowerDiskReport::has_space)
    }

    /// Returns the other voters whose disks are full and that are missing entries from this leader's log, if they are a majority.
    /// In this case no further entry can be committed.
    pub(crate) fn majority_with_full_disks(
        &self,
        lacks_entries: impl Fn(NodeId) -> bool,
    ) -> Option<BTreeSet<NodeId>> {
        self.follower_space.lock().majority_with_full_disks(self.own, self.clock.monotonic(), lacks_entries)
    }

    pub(crate) fn record_refusal(&self, request: &AppendRequest) {
        self.refused_commit.store(request.leader_commit.map_or(0, |id| id.index), Ordering::Relaxed);
    }

    /// Returns true if this member has disk space for the entries of an append request. Such entries may use the reserve of the
    /// disk.
    pub(crate) fn has_space_for_entries(&self, request: &AppendRequest) -> bool {
        match self.missing_bytes(request) {
            (0, 0) => true,
            (commands, 0) => self.store.has_space_for_command(commands),
            (commands, messages) => self.store.has_space_for(commands + messages),
        }
    }

    /// Allocates the disk space for the entries of an append request, and returns false if the disk refuses that. The Raft core
    /// cannot refuse entries, so they need their space before it gets them.
    pub(crate) fn allocate_entries(&self, request: &AppendRequest) -> bool {
        let header_of = |entry: &Entry| match &entry.payload {
            Payload::Frame(frame) => match &frame.bytes {
                FrameBytes::Wire(verified) => Some(verified.header()),
                FrameBytes::Log(_) => None,
            },
            _ => None,
        };
        let mut headers = request.entries.iter().filter_map(header_of);
        let end = headers.clone().filter_map(|header| self.store.unallocated_end(&header)).max();
        let Some((first, end)) = headers.next().zip(end) else { return true };
        // A full member takes one request at a time, so its log tells whether this one continues it.
        if self.check_own_disk().is_err() && !self.continues_log(request) {
            return true;
        }
        // The append meets any other error again, and stops the member.
        !self.store.allocate_frames(&first, end).is_err_and(|error| error.is_disk_full())
    }

    /// Returns false if a request stores nothing because it does not continue this log. Its answer lets a new leader find the
    /// end of this log, and send the snapshot that replaces it.
    fn continues_log(&self, request: &AppendRequest) -> bool {
        let log = self.store.log();
        request.prev_log_id.as_ref().map(entry_id).zip(log.last()).is_none_or(|(prev, last)| {
            prev.index <= last.index
                && !matches!(log.frame(prev.index), Ok(Some(frame)) if frame.id() != prev)
        })
    }

    /// Returns true if appends of this size fit, without a look at each of them.
    pub(crate) fn has_space_for_pipeline(&self, bytes: u64) -> bool {
        self.check_own_disk().is_ok() && self.store.spare_bytes().is_none_or(|spare| bytes <= spare / 2)
    }

    /// Returns the size of the request's entries that this member lacks, as (command bytes, message bytes). Entries for elections
    /// and membership changes are not counted. Nor are entries that are already stored, which a new leader resends while it looks
    /// for the last entry that both logs share.
    fn missing_bytes(&self, request: &AppendRequest) -> (u64, u64) {
        let (log, entries) = (self.store.log(), &request.entries);
        let last = log.last().map(|last| last.index);
        if !self.continues_log(request) {
            return (0, 0);
        }
        let overlapping = entries.iter().take_while(|entry| Some(entry.log_id.index) <= last).count();
        // By Raft's log matching property, two logs that share an entry are identical up to that entry.
        let is_stored = |entry: &Entry| {
            let id = entry_id(&entry.log_id);
            matches!(log.frame(id.index), Ok(Some(frame)) if frame.id() == id)
        };
        // The newest entries may differ while earlier ones are shared, for example if this member has led in between.
        let stored = entries[..overlapping].iter().rposition(is_stored).map_or(0, |newest| newest + 1);
        let bytes_of = |kind: FrameKind| -> u64 {
            let of_kind = |entry: &Entry| match &entry.payload {
                Payload::Frame(frame) if frame.kind == kind => frame.bytes.as_ref().len() as u64,
                _ => 0,
            };
            entries[stored..].iter().map(of_kind).sum()
        };
        (bytes_of(FrameKind::Command), bytes_of(FrameKind::Messages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    /// Builds the reports of all voters. Those in `full` have reported a full disk, and the reports of those in `silent` have
    /// timed out.
    fn follower_space(voter_sets: &[&[NodeId]], full: &[NodeId], silent: &[NodeId]) -> FollowerSpace {
        let report = |id: NodeId| {
            let at = if silent.contains(&id) { NOW - DISK_REPORT_TIMEOUT } else { NOW };
            let level = if full.contains(&id) { SpaceLevel::Consumers } else { SpaceLevel::Messages };
            (
                id,
                FollowerDiskReport {
                    is_assumed: false,
                    log_end: 0,
                    received_at: at,
                    level,
                    used: 0,
                    sizes: None,
                    is_filled_by_neighbour: false,
                    entry_limits: None,
                },
            )
        };
        let joint_config = JointConfig::from(voter_sets);
        let reports = joint_config.voters().into_iter().map(report).collect();
        FollowerSpace { joint_config, reports, log_end: 0 }
    }

    #[test]
    fn voter_that_has_not_answered_a_new_leader_makes_up_for_no_full_one() {
        for (full, is_accepted) in [(&[][..], true), (&[2], false)] {
            let mut space = follower_space(&[&[1, 2, 3]], full, &[]);
            space.reports.get_mut(&3).unwrap().is_assumed = true;
            assert_eq!(space.check_majority(1, SpaceLevel::Messages, 0, NOW).is_ok(), is_accepted);
        }
    }

    #[test]
    fn messages_take_no_more_than_the_reported_space_and_a_quarter_of_the_reserve() {
        let mut space = follower_space(&[&[1, 2, 3]], &[3], &[]);
        let sizes =
            DiskSizes { total_bytes: 9000, capacity_bytes: 8000, log_bytes: 7000, reserve_bytes: 400 };
        space.reports.get_mut(&2).unwrap().sizes = Some(sizes);
        for (log_end, is_accepted) in [(700, true), (701, false)] {
            space.log_end = log_end;
            assert_eq!(space.check_majority(1, SpaceLevel::Messages, 0, NOW).is_ok(), is_accepted);
            assert!(space.check_majority(1, SpaceLevel::Consumers, 0, NOW).is_ok());
        }
    }

    #[test]
    fn proposals_need_a_majority_with_disk_space() {
        let three: &[&[NodeId]] = &[&[1, 2, 3]];
        let five: &[&[NodeId]] = &[&[1, 2, 3, 4, 5]];
        for (voter_sets, full, silent, is_accepted) in [
            (&[][..], &[][..], &[][..], true),
            (&[&[1][..]][..], &[], &[], true),
            (three, &[], &[], true),
            (three, &[2], &[], true),
            (three, &[2, 3], &[], false),
            (three, &[2], &[3], false),
            (three, &[2], &[2], true),
            // Silent members alone do not count as full.
            (three, &[], &[2, 3], true),
            (&[&[1, 2, 3, 4]], &[2], &[], true),
            (&[&[1, 2, 3, 4]], &[2, 3], &[], false),
            (five, &[2, 3], &[], true),
            (five, &[2, 3], &[4], false),
            (&[&[1, 2, 3], &[1, 4, 5]], &[4, 5], &[], false),
        ] {
            let result =
                follower_space(voter_sets, full, silent).check_majority(1, SpaceLevel::Messages, 0, NOW);
            assert_eq!(result.is_ok(), is_accepted, "{voter_sets:?} {full:?} {silent:?}");
        }
        let reason = follower_space(three, &[2, 3], &[])
            .check_majority(1, SpaceLevel::Messages, 0, NOW)
            .unwrap_err()
            .to_string();
        assert!(reason.ends_with("are full: 2, 3"), "{reason}");
    }

    #[test]
    fn full_majority_excludes_the_leader_and_members_with_all_entries() {
        let three: &[&[NodeId]] = &[&[1, 2, 3]];
        let five: &[&[NodeId]] = &[&[1, 2, 3, 4, 5]];
        for (voter_sets, full, silent, lack, expected) in [
            (&[][..], &[][..], &[][..], &[][..], None),
            (&[&[1][..]][..], &[], &[], &[], None),
            (three, &[2, 3], &[], &[2, 3], Some(&[2, 3][..])),
            (three, &[1, 2], &[], &[1, 2], None),
            (three, &[2, 3], &[], &[2], None),
            (three, &[2], &[], &[2, 3], None),
            (three, &[2, 3], &[3], &[2, 3], None),
            (five, &[2, 3, 4, 5], &[], &[3, 4, 5], Some(&[3, 4, 5][..])),
            (five, &[2, 3], &[], &[2, 3], None),
            (&[&[1, 2, 3], &[1, 4, 5]], &[2, 3, 4], &[], &[2, 3, 4], None),
        ] {
            let result = follower_space(voter_sets, full, silent)
                .majority_with_full_disks(1, NOW, |id| lack.contains(&id));
            let expected: Option<BTreeSet<NodeId>> = expected.map(|ids| ids.iter().copied().collect());
            assert_eq!(result, expected, "{voter_sets:?} {full:?} {lack:?}");
        }
    }

    #[test]
    fn disks_of_learners_and_of_silent_members_do_not_count() {
        let mut follower_space = follower_space(&[&[1, 2, 3]], &[], &[3]);
        let learner = FollowerDiskReport {
            is_assumed: false,
            log_end: 0,
            received_at: NOW,
            level: SpaceLevel::Messages,
            used: 95,
            sizes: None,
            is_filled_by_neighbour: false,
            entry_limits: None,
        };
        follower_space.reports.insert(4, learner);
        follower_space.reports.values_mut().for_each(|report| report.used = 95);
        let disks: Vec<_> = follower_space.disks(1, NOW).collect();
        assert_eq!(
            disks,
            [DiskReport { node: 2, used: 95, has_space: true, is_filled_by_neighbour: false, sizes: None }]
        );
    }
}
