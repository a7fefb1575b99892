//! Decides which disk, if any, makes messages expire before their retention time.
//!
//! Messages are deleted early only if that cures a full disk. A voter's disk is *over the limit* if the log takes
//! `disk_clean_forcibly` percent of its *capacity*, which is the space that other files leave. Such a disk forces deletion in
//! two cases:
//!
//! * The broker group alone would be over the limit on that disk, even if there were no other files.
//! * No majority of the voters has room, and deletion would give a majority room.
//!
//! A silent voter may have room, so it is never a reason to delete. Deletion gives a disk no room if the space that it frees is
//! less than the reserve, or if other files take that space. So deletion ends as soon as other files have taken all that it has
//! freed. Files that grow more slowly get space only once: after that, the log is measured against the capacity that it had then,
//! until the other files have stopped growing. But while a disk refuses messages and the freed space stays free, deletion goes on.
//! A [neighbour](super::neighbours) that may not delete gets no space at all.
//!
//! A small disk refuses messages before the log reaches the limit. It counts as over the limit too, unless other files have
//! taken more than a growing log could.

use std::collections::BTreeMap;
use std::time::Duration;

use raftmq_raft::{DiskReport, DiskSizes};

use super::pace::scan_interval;
use crate::metadata::dynamic_config::RetentionSettings;
use crate::replica::Replica;

/// Other files count as no longer growing once they have left the free space alone for this long.
const NEIGHBOURS_REST_TIME: Duration = Duration::from_secs(600);
/// A change of the capacity by less than the reserve divided by this number is no sign that other files grow.
const CAPACITY_NOISE_RATIO: u64 = 8;
/// Beside the reserve, the store needs at most this many free bytes to accept messages.
const WORKING_BYTES_MAX: u64 = 96 << 20;
/// With small segments, the store needs at most this many of them instead of `WORKING_BYTES_MAX`.
const WORKING_SEGMENTS_MAX: u64 = 5;
/// A disk that refuses messages below the limit counts as over the limit only if the log takes this share of its capacity.
const REFUSING_DISK_PERCENT_MIN: u8 = 66;

/// A disk that is so full that messages are deleted before their retention time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FullDisk {
    pub(super) disk: DiskReport,
    /// The disk usage in percent at which deletion is forced; see [`RetentionSettings::disk_forced`].
    pub(super) limit: u8,
    /// The disk forces deletion only while at least this many voters have no room.
    voters_without_room: usize,
}

impl FullDisk {
    /// Returns true if the newer reports `disks` still give the reason for the deletion.
    pub(super) fn is_still_full(&self, disks: &[DiskReport]) -> bool {
        let was_below_limit = self.disk.used < self.limit;
        let is_full = |disk: &DiskReport| disk.used >= self.limit || was_below_limit && !disk.has_space;
        disks.iter().any(|disk| disk.node == self.disk.node && is_full(disk))
            && disks.iter().filter(|disk| !has_room(disk, self.limit)).count() >= self.voters_without_room
    }
}

pub(super) fn has_room(disk: &DiskReport, limit: u8) -> bool {
    disk.has_space && disk.used < limit
}

fn free_bytes(sizes: DiskSizes) -> u64 {
    sizes.capacity_bytes.saturating_sub(sizes.log_bytes)
}

/// Returns true if next to nothing is free on a disk.
fn is_exhausted(sizes: DiskSizes) -> bool {
    free_bytes(sizes) <= sizes.reserve_bytes / CAPACITY_NOISE_RATIO
}

fn percent_of(bytes: u64, percent: u8) -> u64 {
    u64::try_from(u128::from(bytes) * u128::from(percent) / 100).unwrap_or(u64::MAX)
}

/// The disks of a broker group's voters at one moment.
#[derive(Clone, Debug)]
pub(super) struct VoterDisks {
    /// The current reports, that of this member first. A silent voter has none.
    pub(super) reports: Vec<DiskReport>,
    voters: usize,
    segment_bytes: u64,
    /// The size of the queues and indexes, which every member derives from the log.
    view_bytes: u64,
}

impl VoterDisks {
    pub(super) fn of(replica: &Replica) -> Self {
        Self {
            reports: replica.group().disks(),
            voters: replica.group().voting_nodes().len(),
            segment_bytes: replica.store().log().segment_bytes(),
            view_bytes: replica.store().view_bytes(),
        }
    }

    /// Returns the number of voters that may lack room while a majority has it.
    fn minority(&self) -> usize {
        self.voters.saturating_sub(1) / 2
    }

    /// Returns the sizes of a disk. An earlier release reports only a percentage, so its log and its reserve are taken to
    /// be like this member's, and its disk to be arbitrarily large.
    fn sizes_of(&self, disk: &DiskReport) -> Option<DiskSizes> {
        /// Below this use, a whole percentage says too little about the capacity.
        const TELLING_PERCENT_MIN: u8 = 10;
        disk.sizes.or_else(|| {
            let local = self.reports.first()?.sizes.filter(|_| disk.used >= TELLING_PERCENT_MIN)?;
            let capacity_bytes = (local.log_bytes / u64::from(disk.used)).saturating_mul(100);
            Some(DiskSizes { total_bytes: u64::MAX, capacity_bytes, ..local })
        })
    }

    /// Returns the size up to which the log can grow: it has to fit the smallest disk, and the capacities of a majority.
    /// Returns `None` if no size is known.
    pub(super) fn log_capacity_bytes(&self) -> Option<u64> {
        let sizes: Vec<_> = self.reports.iter().filter_map(|disk| self.sizes_of(disk)).collect();
        let mut capacities: Vec<_> = sizes.iter().map(|sizes| sizes.capacity_bytes).collect();
        capacities.sort_unstable();
        // The disks of unknown size cannot be counted on, so a known one has to make up for each of them.
        let spared = self.minority().saturating_sub(self.voters.saturating_sub(sizes.len()));
        let smallest_disk = sizes.iter().map(|sizes| sizes.total_bytes).min()?;
        Some(smallest_disk.min(*capacities.get(spared)?))
    }

    /// Returns true if a disk would be over the limit even if it had no other files than those of this broker group.
    fn is_filled_by_log(&self, disk: &DiskReport, limit: u8) -> bool {
        disk.sizes.is_some_and(|sizes| {
            sizes.log_bytes >= percent_of(sizes.total_bytes.saturating_sub(self.view_bytes), limit)
        })
    }

    /// Returns true if less is free on a disk than growing logs leave. They are refused well before they reach the reserve.
    fn is_crowded(&self, sizes: DiskSizes) -> bool {
        free_bytes(sizes) < sizes.reserve_bytes.saturating_add(self.working_bytes() / WORKING_SEGMENTS_MAX)
    }

    fn working_bytes(&self) -> u64 {
        WORKING_BYTES_MAX.min(WORKING_SEGMENTS_MAX * self.segment_bytes)
    }

    /// Returns true if a disk refuses messages only because a large log lacks the space for its next segments.
    fn lacks_working_space(&self, disk: &DiskReport) -> bool {
        let refusing = disk.sizes.filter(|_| !disk.has_space && disk.used >= REFUSING_DISK_PERCENT_MIN);
        refusing.is_some_and(|sizes| {
            !self.is_crowded(sizes)
                && free_bytes(sizes) < sizes.reserve_bytes.saturating_add(self.working_bytes())
        })
    }

    /// Returns true if deleting messages until a disk is below the limit would let it take new messages.
    fn is_curable(&self, disk: &DiskReport, limit: u8, yielded: Option<&YieldedSpace>) -> bool {
        let Some(sizes) = self.sizes_of(disk).filter(|_| !disk.is_filled_by_neighbour) else { return false };
        let free_at_limit = sizes.capacity_bytes.saturating_sub(percent_of(sizes.capacity_bytes, limit));
        let free_at_best = free_at_limit.saturating_add(self.segment_bytes).min(sizes.capacity_bytes);
        let may_yield_again = |yielded: &YieldedSpace| {
            let has_lost_segment =
                sizes.capacity_bytes.saturating_add(self.segment_bytes / 2) < yielded.capacity_bytes;
            let feeds_other_files = has_lost_segment && is_exhausted(sizes);
            let is_unfinished = !disk.has_space && yielded.has_kept_freed_space(sizes, self.segment_bytes);
            let has_given_enough = disk.used < limit && yielded.was_crowded;
            !feeds_other_files
                && !has_given_enough
                && (yielded.is_log_above_floor(sizes, limit) || is_unfinished)
        };
        free_at_best >= sizes.reserve_bytes && yielded.is_none_or(may_yield_again)
    }
}

/// The state of a disk since it has forced a deletion that other files were partly the cause of.
#[derive(Clone, Copy, Debug)]
struct YieldedSpace {
    /// The largest capacity at such a deletion. The limit for this capacity is the log's *floor*: the log shrinks below it only
    /// to finish a cure.
    capacity_bytes: u64,
    /// The capacity at the last deletion from a log that was above its floor.
    cure_capacity_bytes: u64,
    /// True if the disk was [crowded](VoterDisks::is_crowded) at one of the deletions. Deletion then ends at the limit.
    was_crowded: bool,
    /// The monotonic time since which the other files have left the free space alone, and the capacity at that time.
    resting_since: Duration,
    resting_capacity_bytes: u64,
}

impl YieldedSpace {
    fn is_log_above_floor(&self, sizes: DiskSizes, limit: u8) -> bool {
        sizes.log_bytes >= percent_of(self.capacity_bytes, limit)
    }

    /// Returns true if no other files have taken the space that deletion has freed. The store keeps the file of one deleted
    /// segment for reuse. That spare segment is the broker group's own, but the reported capacity leaves it out.
    fn has_kept_freed_space(&self, sizes: DiskSizes, segment_bytes: u64) -> bool {
        let noise = (sizes.reserve_bytes / CAPACITY_NOISE_RATIO).max(segment_bytes / 2);
        sizes.capacity_bytes.saturating_add(segment_bytes + noise) >= self.cure_capacity_bytes
    }

    /// Notes the present sizes of the disk. Returns true if the other files have stopped growing.
    fn observe(&mut self, sizes: DiskSizes, now: Duration) -> bool {
        let noise = sizes.reserve_bytes / CAPACITY_NOISE_RATIO;
        let has_shrunk = sizes.capacity_bytes.saturating_add(noise) < self.resting_capacity_bytes;
        // Files that have taken all free space stand still only because they have to.
        if has_shrunk || is_exhausted(sizes) {
            self.resting_since = now;
            self.resting_capacity_bytes = sizes.capacity_bytes;
        }
        now >= self.resting_since + NEIGHBOURS_REST_TIME
    }
}

/// Returns the disks that force deletion now. `yielded` has the earlier deletions by node.
fn forcing_disks(disks: &VoterDisks, limit: u8, yielded: &BTreeMap<u64, YieldedSpace>) -> Vec<FullDisk> {
    let over_limit =
        || disks.reports.iter().filter(|disk| disk.used >= limit || disks.lacks_working_space(disk));
    let is_filled_by_log = |disk: &&DiskReport| disks.is_filled_by_log(disk, limit);
    let is_curable = |disk: &&DiskReport| disks.is_curable(disk, limit, yielded.get(&disk.node));
    let without_room = disks.reports.iter().filter(|disk| !has_room(disk, limit)).count();
    let left_without_room = without_room - over_limit().filter(is_curable).count();
    let gives_majority_room = without_room > disks.minority() && left_without_room <= disks.minority();
    let forcing = over_limit().filter_map(|disk| {
        let voters_without_room = match is_filled_by_log(&disk) {
            true => 1,
            false if gives_majority_room && is_curable(&disk) => disks.minority() + 1,
            false => return None,
        };
        Some(FullDisk { disk: *disk, limit, voters_without_room })
    });
    forcing.collect()
}

/// The moment of a retention scan.
#[derive(Clone, Copy)]
pub(super) struct ScanTime {
    /// The leader's term.
    pub(super) term: u64,
    pub(super) monotonic: Duration,
}

/// The history of the voters' disks that the decision needs.
#[derive(Default)]
pub(super) struct FullDisks {
    term: u64,
    /// The nodes whose disks have forced deletion at every scan of this term since the monotonic time `since`.
    nodes: Vec<u64>,
    since: Duration,
    /// The state that each of these disks will have if a segment is deleted because of the last scan.
    about_to_yield: BTreeMap<u64, YieldedSpace>,
    yielded: BTreeMap<u64, YieldedSpace>,
}

impl FullDisks {
    /// Returns true if no disk is about to force a deletion.
    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Notes the state of the disks at a scan. Returns the fullest of the disks that have forced deletion for a whole scan
    /// interval, if there is one.
    pub(super) fn update_full_disks(
        &mut self,
        time: ScanTime,
        disks: &VoterDisks,
        settings: &RetentionSettings,
    ) -> Option<FullDisk> {
        let now = time.monotonic;
        self.forget_resting_neighbours(disks, now);
        let mut forcing = match settings.is_forced {
            true => forcing_disks(disks, settings.disk_forced, &self.yielded),
            false => Vec::new(),
        };
        let was_forcing = |full: &FullDisk| time.term == self.term && self.nodes.contains(&full.disk.node);
        if forcing.iter().any(was_forcing) {
            forcing.retain(was_forcing);
        } else {
            self.term = time.term;
            self.since = now;
        }
        self.nodes = forcing.iter().map(|full| full.disk.node).collect();
        let yielding = forcing.iter().filter(|full| !disks.is_filled_by_log(&full.disk, full.limit));
        let after_deletion = |full: &FullDisk| {
            let sizes = disks.sizes_of(&full.disk)?;
            let capacity = sizes.capacity_bytes;
            let before = self.yielded.get(&full.disk.node);
            let unfinished = before.filter(|before| !before.is_log_above_floor(sizes, full.limit));
            let yielded = YieldedSpace {
                capacity_bytes: before.map_or(capacity, |before| before.capacity_bytes.max(capacity)),
                cure_capacity_bytes: unfinished.map_or(capacity, |before| before.cure_capacity_bytes),
                was_crowded: disks.is_crowded(sizes) || before.is_some_and(|before| before.was_crowded),
                resting_since: now,
                resting_capacity_bytes: capacity,
            };
            Some((full.disk.node, yielded))
        };
        self.about_to_yield = yielding.filter_map(after_deletion).collect();
        let has_lasted = now >= self.since + scan_interval(settings.time);
        forcing.into_iter().max_by_key(|full| full.disk.used).filter(|_| has_lasted)
    }

    /// Notes that the last scan deletes a segment early. The next one is deleted only after another whole scan interval.
    pub(super) fn record_deletion(&mut self) {
        self.nodes.clear();
        self.yielded.append(&mut self.about_to_yield);
    }

    fn forget_resting_neighbours(&mut self, disks: &VoterDisks, now: Duration) {
        for disk in &disks.reports {
            let observed = self.yielded.get_mut(&disk.node).zip(disks.sizes_of(disk));
            if observed.is_some_and(|(yielded, sizes)| yielded.observe(sizes, now)) {
                self.yielded.remove(&disk.node);
            }
        }
    }
}

#[cfg(test)]
mod tests;
