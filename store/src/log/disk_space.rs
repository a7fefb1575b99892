//! Disk space for the log, checked at regular intervals.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index.
//!
//! The log allocates disk space ahead of its end, in *pieces* of a fixed size. An entry therefore fits if there is enough
//! allocated space past the log's end, or enough free space for more pieces. The views and small files need space too, so some of
//! the disk, the *reserve*, is kept free for them. The store's caller checks the space before it adds entries, and refuses them
//! long before a write would fail. Another program or a quota can still take the space between two checks. So the caller also has
//! the space of each entry allocated before it accepts the entry, and a refused allocation makes the disk count as full at once.
//!
//! A member that refuses new entries still accepts those that other members have already stored. They may use the rest of the
//! allocated space and half of the reserve, so if all disks fill at the same time, every member can store what any of them
//! accepted. Once half of the reserve is gone, such entries are still accepted if they fit into allocated space and leave room
//! for the views, because a later entry might be the one that frees disk space.
//!
//! Freeing disk space needs some space itself. So commands (entries that change the replicated state) may use the reserve, and a
//! [file](ReserveFile) occupies part of it to keep it from other programs.
//!
//! Inodes have a reserve too. The blocks and inodes that the views' buffers will take do not count as free.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use raftmq_world::{Disk, DiskUsage, InodeUsage};

use crate::files::reserve_file::ReserveFile;
use crate::files::space_need::{DISK_BLOCK_BYTES, SPARE_INODES, SpaceNeed};
use crate::log::frame::FrameKind;

/// The disk counts as full unless the log has room for this many bytes. That covers the entries that can arrive before the next
/// check, such as eight entries of the maximum size of 8 MiB that are being replicated.
const IN_FLIGHT_BYTES: u64 = 64 << 20;
/// Caps `IN_FLIGHT_BYTES` at this many pieces. The cap matters with small segments, whose pieces are small too; an entry is then
/// expected to be at most a quarter of a piece long.
const IN_FLIGHT_ALLOCATIONS: u64 = 4;
/// This many bytes are kept free by default.
const DEFAULT_RESERVE_BYTES: u64 = 256 << 20;
/// The default reserve is at most the disk's size divided by this number.
const SMALL_DISK_RESERVE_RATIO: u64 = 16;
/// This many bytes of the last allocated piece are kept for the entries that new leaders append, but never more than a quarter of
/// the piece.
const ELECTION_RESERVE_BYTES: u64 = 1 << 20;
/// While the log accepts entries only into allocated space, the reserve divided by this number must stay free for the views.
const VIEW_SPACE_RATIO: u64 = 64;
/// Once a disk counts as full, it stays so until its free space exceeds the reserve by the reserve divided by this number. This
/// keeps small changes, such as replacing a checkpoint, from switching the state back and forth.
const HYSTERESIS_RATIO: u64 = 8;
/// With fewer free inodes than this, free blocks are of no use, as a new segment may get no file.
const USABLE_INODES_MIN: u64 = 4;

/// Returns the number of bytes to keep free on a disk of `all` bytes, unless an operator has chosen another number.
pub fn default_disk_reserve(all: u64) -> u64 {
    DEFAULT_RESERVE_BYTES.min(all / SMALL_DISK_RESERVE_RATIO)
}

/// Returns the allocated space that messages leave to the entries of new leaders. Commands that free space may use half of it.
pub(crate) fn election_reserve_bytes(allocation_unit: u64) -> u64 {
    ELECTION_RESERVE_BYTES.min(allocation_unit / 4)
}

/// The reason why no entries are accepted: too little disk space.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[cfg_attr(test, derive(Default))]
#[error(
    "only {free} bytes are free for {}, on a disk of {all} bytes. The reserve takes {reserve}, and queues \
     and pending messages need {unwritten}. The log has {preallocated} bytes preallocated{}{}",
    dir.display(),
    if *is_refused { "; the disk has refused more space, because of a quota or of other programs" } else { "" },
    inodes.map(|inodes| format!("; {inodes}")).unwrap_or_default()
)]
/// Describes a disk that has too little free space. All sizes are in bytes.
pub struct DiskFull {
    dir: PathBuf,
    free: u64,
    all: u64,
    reserve: u64,
    preallocated: u64,
    unwritten: u64,
    /// Set if there are too few inodes.
    inodes: Option<InodeBudget>,
    /// True if an allocation has failed, which the free space may not explain.
    is_refused: bool,
}

impl DiskFull {
    /// Returns true if the disk has too few inodes, whatever its free bytes are.
    pub fn lacks_inodes(&self) -> bool {
        self.inodes.is_some()
    }
}

/// The free inodes of a file system, and the claims on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct InodeBudget {
    free: u64,
    unwritten: u64,
    reserve: u64,
}

impl InodeBudget {
    /// Keeps an inode free for each block of the reserve, or fewer on a file system with few inodes.
    fn new(usage: InodeUsage, unwritten: u64, reserve_bytes: u64) -> Self {
        let reserve = (usage.all / SMALL_DISK_RESERVE_RATIO).min(reserve_bytes / DISK_BLOCK_BYTES);
        Self { free: usage.free, unwritten, reserve }
    }

    fn leaves(&self, kept: u64) -> bool {
        self.free >= self.unwritten + kept.max(USABLE_INODES_MIN)
    }
}

impl fmt::Display for InodeBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { free, unwritten, reserve } = self;
        write!(
            f,
            "only {free} inodes are free. New queues and timers need {unwritten} inodes, and {reserve} \
             are reserved. To free inodes, delete topics or other files on this disk"
        )
    }
}

/// The state of the disk of a data directory at the last check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskState {
    /// The disk's size and its free space.
    pub usage: DiskUsage,
    /// The number of bytes that are kept free.
    pub reserve_bytes: u64,
    /// The disk space that the log uses, in bytes.
    pub log_bytes: u64,
}

impl DiskState {
    /// Returns the part of the disk that other files do not take.
    pub fn log_and_free_bytes(&self) -> u64 {
        self.log_bytes.saturating_add(self.usage.free)
    }
}

/// The disk space that the log has allocated, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogSpace {
    /// The disk space that the whole log has allocated.
    pub(crate) allocated: u64,
    /// The physical offset at which that space ends.
    pub(crate) allocated_end: u64,
    /// The part of `allocated` that is past the log's end.
    pub(crate) preallocated: u64,
    /// The size of the pieces in which disk space is allocated.
    pub(crate) allocation_unit: u64,
    /// True if the last allocation succeeded. It can fail despite free space, because the free space does not reflect quotas.
    pub(crate) can_allocate: bool,
}

/// The disk space of a data directory at the last check.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// The configured number of bytes to keep free, or `None` for the default.
    reserve: Option<u64>,
    last_check: RwLock<SpaceCheck>,
    /// The [`LogSpace::allocated_end`] of the last check.
    counted_end: AtomicU64,
    /// The physical offset up to which the disk has refused to allocate space for an entry; 0 if it has not.
    refused_end: AtomicU64,
    reserve_file: ReserveFile,
    kept: RwLock<KeptSpace>,
}

/// The bytes beside the reserve that new messages must leave free for pending ones.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeptSpace {
    /// For the copies of one segment, and for what copying adds to the size of all.
    pub(crate) carrying: u64,
    /// For so many deliveries that carrying the other messages frees space afterwards.
    delivery: u64,
}

impl KeptSpace {
    pub(crate) fn total(self) -> u64 {
        self.carrying + self.delivery
    }
}

/// The result of one check of the free disk space. Sizes are in bytes.
#[derive(Debug, Default)]
struct SpaceCheck {
    disk_full: Option<DiskFull>,
    /// The space that the log may still allocate, in whole pieces.
    allocatable: u64,
    /// The space that the log may still allocate if half of the reserve may be used too.
    allocatable_with_half_reserve: u64,
    /// The same for consumers' commands. They need no files of views, so they may use the log's own inodes.
    allocatable_for_consumers: u64,
    /// The space that the log may still allocate if the whole reserve may be used too.
    allocatable_with_reserve: u64,
    /// Free space on the disk; 0 if it has no inodes left.
    free: u64,
    /// The space that is kept free.
    reserve: u64,
    /// The log's size as a percentage of the log's size plus the free space.
    used_percent: u8,
    measured: Option<Measurement>,
}

/// The inputs of one check.
#[derive(Clone, Copy, Debug)]
struct Measurement {
    usage: DiskUsage,
    inodes: Option<InodeUsage>,
    log: LogSpace,
    unwritten: SpaceNeed,
}

impl DiskSpace {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path, reserve: Option<u64>) -> Self {
        let file = ReserveFile::new(disk.clone(), dir);
        Self {
            disk,
            dir: dir.to_owned(),
            reserve,
            last_check: RwLock::default(),
            counted_end: AtomicU64::new(0),
            refused_end: AtomicU64::new(0),
            reserve_file: file,
            kept: RwLock::default(),
        }
    }

    pub(crate) fn keep_space_for(&self, pending_bytes: u64, segment_bytes: u64) {
        let disk = self.state().map_or(0, |state| state.log_and_free_bytes());
        let pending = pending_bytes.min(disk);
        let carrying = (pending.min(segment_bytes) + pending / 16).min(disk / 4);
        *self.kept.write() = KeptSpace { carrying, delivery: pending / 8 };
    }

    pub(crate) fn kept(&self) -> KeptSpace {
        *self.kept.read()
    }

    /// Returns the number of bytes to keep free on a disk of `all` bytes: `self.reserve` if it is set, otherwise the default.
    fn reserve_of(&self, all: u64) -> u64 {
        self.reserve.unwrap_or(default_disk_reserve(all))
    }

    /// Returns the state of the disk at the last check, if there was one.
    pub(crate) fn state(&self) -> Option<DiskState> {
        let last_check = self.last_check.read();
        let Measurement { usage, log, .. } = last_check.measured?;
        Some(DiskState { usage, reserve_bytes: last_check.reserve, log_bytes: log.allocated })
    }

    /// Deletes the reserve file if the disk is full, so that the writes during startup succeed.
    pub(crate) fn make_space_for_start(&self) {
        if let Ok(usage) = self.disk.usage(&self.dir) {
            let free = usable_bytes(usage, self.disk.inodes(&self.dir));
            self.reserve_file.create_or_remove(free, self.reserve_of(usage.all), false);
        }
    }

    /// Creates or removes the reserve file, depending on the last check.
    pub(crate) fn adjust_reserve_file(&self) {
        let (free, reserve, has_disk_space) = {
            let last_check = self.last_check.read();
            (last_check.free, last_check.reserve, last_check.disk_full.is_none())
        };
        self.reserve_file.create_or_remove(free, reserve, has_disk_space);
    }

    /// Returns an error if the last check found too little disk space.
    pub(crate) fn check(&self) -> Result<(), DiskFull> {
        self.last_check.read().disk_full.clone().map_or(Ok(()), Err)
    }

    /// Returns the log's size as a percentage of the log's size plus the free space. Other files do not count as used, so that a
    /// small log does not lose messages merely because other programs occupy most of the disk.
    pub(crate) fn used_percent(&self) -> u8 {
        self.last_check.read().used_percent
    }

    /// Returns whether the disk has space for another piece of the log.
    pub(crate) fn can_grow_log(&self) -> bool {
        self.last_check.read().allocatable > 0
    }

    /// Returns whether entries of `bytes` bytes, which other members have stored already, may be appended. The log has
    /// `preallocated` bytes past its end, and allocates `allocation_unit` bytes at a time.
    pub(crate) fn has_space_for(&self, bytes: u64, preallocated: u64, allocation_unit: u64) -> bool {
        let last_check = self.last_check.read();
        // The size is doubled for the worst case: an entry that just fails to fit into a segment wastes the rest of that segment.
        let needed = bytes.saturating_mul(2).saturating_add(election_reserve_bytes(allocation_unit));
        let has_half_of_reserve = last_check.free >= last_check.reserve / 2;
        if last_check.disk_full.is_none()
            || has_half_of_reserve
                && needed <= preallocated.saturating_add(last_check.allocatable_with_half_reserve)
        {
            return true;
        }
        needed <= preallocated
            && last_check.free >= (last_check.reserve / VIEW_SPACE_RATIO).saturating_add(bytes)
    }

    /// Returns whether a command of `bytes` bytes may be appended. It may use the reserve, because applying it needs no disk
    /// space and may free some. The other parameters are those of [`has_space_for`](Self::has_space_for).
    pub(crate) fn has_space_for_command(&self, bytes: u64, preallocated: u64, allocation_unit: u64) -> bool {
        let last_check = self.last_check.read();
        let needed = bytes.saturating_mul(2).saturating_add(election_reserve_bytes(allocation_unit) / 2);
        last_check.disk_full.is_none()
            || needed <= preallocated.saturating_add(last_check.allocatable_with_reserve)
    }

    /// Returns the space that the log may allocate while half of the reserve stays free, if that is known.
    pub(crate) fn spare_bytes(&self) -> Option<u64> {
        let last_check = self.last_check.read();
        last_check.measured.map(|_| last_check.allocatable_with_half_reserve)
    }

    /// Returns whether the log can grow by `bytes` of such frames while half of the reserve stays free.
    pub(crate) fn has_spare_space_for(&self, kind: FrameKind, bytes: u64, preallocated: u64) -> bool {
        let last_check = self.last_check.read();
        let allocatable = match kind {
            FrameKind::Messages => last_check.allocatable_with_half_reserve,
            _ => last_check.allocatable_for_consumers,
        };
        last_check.disk_full.is_none() || bytes <= preallocated.saturating_add(allocatable)
    }

    /// Measures the free space and updates `last_check`. Returns whether the log may allocate another piece in advance.
    pub(crate) fn refresh(&self, log: LogSpace, unwritten: SpaceNeed) -> bool {
        let Ok(usage) = self.disk.usage(&self.dir) else {
            // The disk did not report its free space, so the result of the previous check stays valid. If the disk has a problem,
            // the next write reports it.
            return true;
        };
        let measured = Measurement { usage, inodes: self.disk.inodes(&self.dir), log, unwritten };
        self.evaluate(&mut self.last_check.write(), measured)
    }

    /// Takes the pieces that the log has allocated since the last check from the free space. A member that
    /// catches up can fill many before the next check.
    pub(crate) fn count_new_pieces(&self, allocated_end: u64, log_end: u64) {
        if allocated_end <= self.counted_end.load(Ordering::Relaxed) {
            return;
        }
        let mut last_check = self.last_check.write();
        let Some(mut measured) = last_check.measured else { return };
        let taken = allocated_end.saturating_sub(measured.log.allocated_end);
        measured.usage.free = measured.usage.free.saturating_sub(taken);
        measured.log.allocated += taken;
        measured.log.allocated_end += taken;
        measured.log.preallocated = measured.log.allocated_end.saturating_sub(log_end);
        self.evaluate(&mut last_check, measured);
    }

    /// Records that the disk has no space for the log up to `end`, whatever the last check found. The log has `preallocated`
    /// bytes left. The free space does not count until the refusal is [cleared](Self::clear_refused_allocation).
    pub(crate) fn note_refused_allocation(&self, end: u64, preallocated: u64) {
        self.refused_end.store(end, Ordering::Relaxed);
        let mut last_check = self.last_check.write();
        let Some(mut measured) = last_check.measured else { return };
        measured.log.preallocated = preallocated;
        self.evaluate(&mut last_check, measured);
    }

    /// Returns the physical offset up to which an allocation was refused, if one was.
    pub(crate) fn refused_allocation(&self) -> Option<u64> {
        Some(self.refused_end.load(Ordering::Relaxed)).filter(|end| *end > 0)
    }

    pub(crate) fn clear_refused_allocation(&self) {
        self.refused_end.store(0, Ordering::Relaxed);
    }

    fn evaluate(&self, last_check: &mut SpaceCheck, measured: Measurement) -> bool {
        let Measurement { usage, inodes, log, unwritten } = measured;
        let log = LogSpace { can_allocate: log.can_allocate && self.refused_allocation().is_none(), ..log };
        self.counted_end.store(log.allocated_end, Ordering::Relaxed);
        let reserve = self.reserve_of(usage.all);
        let free = usable_bytes(usage, inodes);
        let unclaimed = free.saturating_sub(unwritten.bytes);
        let inodes = inodes.map(|inodes| InodeBudget::new(inodes, unwritten.inodes, reserve));
        let has_half_of_inodes = inodes.is_none_or(|inodes| inodes.leaves(inodes.reserve / 2));
        let shared = if has_half_of_inodes { unclaimed } else { 0 };
        let has_spare_inodes = inodes.is_some_and(|inodes| inodes.free >= SPARE_INODES / 2);
        let for_consumers = if has_spare_inodes { unclaimed } else { shared };
        let was_full = last_check.disk_full.is_some();
        let scarce_inodes = inodes.filter(|inodes| !inodes.leaves(with_hysteresis(inodes.reserve, was_full)));
        let kept_free = self.kept().total();
        let is_full =
            scarce_inodes.is_some() || is_full(unclaimed.saturating_sub(kept_free), reserve, log, was_full);
        *last_check = SpaceCheck {
            disk_full: is_full.then(|| DiskFull {
                dir: self.dir.clone(),
                free: usage.free,
                all: usage.all,
                reserve,
                preallocated: log.preallocated,
                unwritten: unwritten.bytes + kept_free,
                inodes: scarce_inodes,
                is_refused: !log.can_allocate,
            }),
            allocatable: log.allocatable_bytes(unclaimed, reserve),
            allocatable_with_half_reserve: log.allocatable_bytes(shared, reserve / 2),
            allocatable_for_consumers: log.allocatable_bytes(for_consumers, reserve / 2),
            allocatable_with_reserve: log.allocatable_bytes(free, 0),
            free,
            reserve,
            used_percent: LogSpace { allocated: log.allocated + kept_free, ..log }
                .used_percent(usage.free.saturating_sub(kept_free)),
            measured: Some(measured),
        };
        match &last_check.disk_full {
            Some(disk_full) if !was_full => {
                tracing::error!(
                    event = "disk-full",
                    "the disk is full, so messages are refused: {disk_full}. Free some disk space, or lower \
                     --disk-reserve"
                );
            }
            None if was_full => tracing::info!(
                free = usage.free,
                "the disk has enough free space again, so messages are accepted"
            ),
            _ => {}
        }
        shared >= reserve.saturating_add(log.allocation_unit)
    }
}

impl LogSpace {
    /// Returns the log's share, in percent, of the log's size plus the free space.
    fn used_percent(&self, free: u64) -> u8 {
        let all = u128::from(self.allocated) + u128::from(free);
        (u128::from(self.allocated) * 100).checked_div(all).unwrap_or_default() as u8
    }

    /// Returns the space that the log may allocate in whole pieces, if `reserve` bytes stay free.
    fn allocatable_bytes(&self, free: u64, reserve: u64) -> u64 {
        let taken = if self.can_allocate { free.saturating_sub(reserve) / self.allocation_unit } else { 0 };
        taken.saturating_mul(self.allocation_unit)
    }
}

/// Returns the free bytes that new files can use.
fn usable_bytes(usage: DiskUsage, inodes: Option<InodeUsage>) -> u64 {
    if inodes.is_some_and(|inodes| inodes.free < USABLE_INODES_MIN) { 0 } else { usage.free }
}

/// Returns the amount that has to be free for a disk not to count as full.
fn with_hysteresis(reserve: u64, was_full: bool) -> u64 {
    if was_full { reserve + reserve / HYSTERESIS_RATIO } else { reserve }
}

/// Returns whether the disk has too little space. `was_full` is the result of the previous check.
fn is_full(free: u64, reserve: u64, log: LogSpace, was_full: bool) -> bool {
    let in_flight = IN_FLIGHT_BYTES.min(log.allocation_unit.saturating_mul(IN_FLIGHT_ALLOCATIONS));
    free < with_hysteresis(reserve, was_full)
        || log.preallocated.saturating_add(log.allocatable_bytes(free, reserve)) < in_flight
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const EMPTY_LOG: LogSpace = LogSpace {
        allocated: 0,
        allocated_end: 0,
        preallocated: 0,
        allocation_unit: MIB,
        can_allocate: true,
    };

    #[test]
    fn disk_without_space_for_in_flight_entries_is_full() {
        let log = |preallocated| LogSpace {
            allocated: 0,
            allocated_end: 0,
            preallocated: preallocated * MIB,
            allocation_unit: 32 * MIB,
            can_allocate: true,
        };
        let is_full_with = |free: u64, log, was_full| is_full(free * MIB, 256 * MIB, log, was_full);
        assert!(!is_full_with(320, log(0), false), "new pieces have enough space");
        assert!(!is_full_with(287, log(64), false), "the allocated space is enough");
        assert!(is_full_with(287, log(63), false), "neither is enough");
        assert!(is_full_with(319, log(31), false) && !is_full_with(320, log(31), false));
        assert!(is_full_with(255, log(1000), false), "the views need the reserve");
        // If the last allocation failed, the free space does not count.
        assert!(is_full_with(9999, LogSpace { can_allocate: false, ..log(63) }, false));
        assert!(!is_full_with(9999, LogSpace { can_allocate: false, ..log(64) }, false));
        // Hysteresis: once a disk counts as full, it needs extra free space to leave that state.
        assert!(is_full_with(287, log(64), true) && !is_full_with(288, log(64), true));
        let small = |preallocated| LogSpace {
            allocated: 0,
            allocated_end: 0,
            preallocated,
            allocation_unit: 64 << 10,
            can_allocate: true,
        };
        assert!(is_full_with(256, small(255 << 10), false) && !is_full_with(256, small(256 << 10), false));
    }

    #[test]
    fn entries_stored_by_others_are_accepted_on_fuller_disk() {
        let disk_space = DiskSpace::new(Arc::new(raftmq_world::OsDisk), Path::new("/"), Some(256 * MIB));
        let accepts = |bytes, preallocated| disk_space.has_space_for(bytes, preallocated, 32 * MIB);
        assert!(accepts(1 << 40, 0), "the disk is not full");
        let set_free = |free| {
            let disk_full = Some(DiskFull::default());
            let (allocatable_with_half_reserve, reserve) = (MIB, 256 * MIB);
            *disk_space.last_check.write() = SpaceCheck {
                disk_full,
                allocatable_with_half_reserve,
                free,
                reserve,
                ..SpaceCheck::default()
            };
        };
        set_free(128 * MIB);
        assert!(accepts(4 * MIB, 8 * MIB) && !accepts(4 * MIB + 1, 8 * MIB));
        assert!(disk_space.has_space_for(16 << 10, 48 << 10, 64 << 10));
        // With less than half of the reserve free, the log accepts entries only into allocated space.
        set_free(8 * MIB);
        assert!(
            accepts(4 * MIB, 9 * MIB) && !accepts(4 * MIB, 9 * MIB - 1) && !accepts(4 * MIB + 1, 64 * MIB)
        );
        set_free(0);
        assert!(!accepts(1, 64 * MIB));
    }

    #[test]
    fn pieces_that_are_allocated_between_two_checks_count_at_once() {
        let disk_space = DiskSpace::new(Arc::new(raftmq_world::OsDisk), Path::new("/"), Some(4 * MIB));
        let usage = DiskUsage { free: 10 * MIB, ..DiskUsage::EMPTY };
        let measured = Measurement { usage, inodes: None, log: EMPTY_LOG, unwritten: SpaceNeed::default() };
        disk_space.evaluate(&mut disk_space.last_check.write(), measured);
        let states = [2, 3, 7, 8].map(|pieces| {
            disk_space.count_new_pieces(pieces * MIB, pieces * MIB);
            (disk_space.check().is_ok(), disk_space.has_space_for(1, 0, MIB))
        });
        assert_eq!(states, [(true, true), (false, true), (false, true), (false, false)]);
    }

    #[test]
    fn consumers_go_on_while_queues_wait_for_inodes() {
        let disk_space = DiskSpace::new(Arc::new(raftmq_world::OsDisk), Path::new("/"), Some(4 * MIB));
        let accepted = [SPARE_INODES - 1, USABLE_INODES_MIN].map(|free| {
            let measured = Measurement {
                usage: DiskUsage { free: 100 * MIB, ..DiskUsage::EMPTY },
                inodes: Some(InodeUsage { free, all: 1000 }),
                log: EMPTY_LOG,
                unwritten: SpaceNeed { bytes: 0, inodes: 500 },
            };
            disk_space.evaluate(&mut disk_space.last_check.write(), measured);
            [FrameKind::Command, FrameKind::Messages].map(|kind| disk_space.has_spare_space_for(kind, 1, 0))
        });
        assert_eq!(accepted, [[true, false], [false, false]]);
    }

    #[test]
    fn command_may_use_reserve() {
        let disk_space = DiskSpace::new(Arc::new(raftmq_world::OsDisk), Path::new("/"), Some(256 * MIB));
        let set_allocatable = |allocatable_with_reserve| {
            let disk_full = Some(DiskFull::default());
            *disk_space.last_check.write() =
                SpaceCheck { disk_full, allocatable_with_reserve, ..SpaceCheck::default() };
        };
        set_allocatable(0);
        assert!(
            disk_space.has_space_for_command(100, MIB, 32 * MIB)
                && !disk_space.has_space_for_command(100, MIB / 2, 32 * MIB)
        );
        set_allocatable(32 * MIB);
        assert!(disk_space.has_space_for_command(100, 0, 32 * MIB));
    }

    #[test]
    fn configured_reserve_is_fixed_and_default_shrinks_with_disk() {
        let reserve_of = |configured, all_mib| {
            DiskSpace::new(Arc::new(raftmq_world::OsDisk), Path::new("/"), configured)
                .reserve_of(all_mib * MIB)
                / MIB
        };
        assert_eq!((reserve_of(None, 1 << 20), reserve_of(None, 160)), (256, 10));
        for configured in [0, 9, 100 << 10] {
            assert_eq!(reserve_of(Some(configured * MIB), 160), configured);
        }
    }

    #[test]
    fn files_of_others_do_not_count_as_used_space() {
        let used = |allocated, free| {
            LogSpace { allocated, allocated_end: 0, preallocated: 0, allocation_unit: 1, can_allocate: true }
                .used_percent(free)
        };
        assert_eq!((used(85, 15), used(1, 9), used(5, 0), used(0, 0)), (85, 10, 100, 0));
    }
}
