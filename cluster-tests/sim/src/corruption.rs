//! Corrupts durable files of several members at once, in every type of file.
//!
//! Every log entry and every segment snapshot (the replicated state at the start of a segment) stays intact on at least one
//! member that will run again, because otherwise the group could not repair it. Views, the files derived from the log such as
//! ConsumeQueues and indexes, may be corrupt on all members.
//!
//! Two kinds of corruption lose data, so they are limited to one member, the *lossy* one. The first is corruption of a file that
//! no other member has a copy of, such as the member's vote. The second is corruption of the log beyond the offset that the
//! member has recorded as flushed, where it cannot distinguish corruption from an incomplete write.

use std::ops::Range;
use std::path::{Path, PathBuf};

use raftmq_world::Random;

use crate::cluster::{Cluster, DATA_DIRS, LOG_DIRS, MEMBER_COUNT};
use crate::disk::DiskCopy;
use crate::log_copy::LogCopy;
use crate::network::HostId;

/// At most this many random changes are tried to find one after which the group can still restore its data.
const CHANGE_TRIES_MAX: usize = 20;
/// At most this many random changes are tried to find one in a file of a view. About one change in six is in such a file.
const VIEW_CHANGE_TRIES_MAX: usize = 100;
/// The block sizes that disks and kernels write. To simulate a misdirected write, a block of one of these sizes is overwritten
/// with another block.
const BLOCK_BYTES: [usize; 2] = [512, 4096];
/// This many bytes at the start of a file are treated as its header, which is corrupted more often than other parts.
const FILE_HEADER_BYTES: usize = 64;
/// The directories of the views.
const VIEW_DIRS: [&str; 5] = ["consumequeue", "index", "timer", "producer-keys", "children"];
/// The file that records the log position up to which the views were built.
const DISPATCH_PROGRESS_FILE: &str = "dispatched";

/// The type of a file, by the source from which its content can be restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileRole {
    /// A log segment of the group with this index: other members have the same bytes.
    Log(usize),
    /// A segment snapshot: other members have the same bytes.
    Snapshot,
    /// A view: it can be rebuilt from the log and the snapshots.
    Derived,
    /// A file that no other member has a copy of, such as the member's vote.
    Record,
}

/// Bytes to write at a position of a file.
struct ByteChange {
    path: PathBuf,
    at: usize,
    bytes: Vec<u8>,
}

/// Corrupts the members' files.
pub(crate) struct Corruption<'a> {
    cluster: &'a Cluster,
    random: &'a Random,
    lossy_member: HostId,
    /// True if the lossy member (the only one that may lose data) might be wiped later. Its files then do not count as intact
    /// copies when another member is corrupted.
    may_start_empty: bool,
    /// The durable files of each member.
    durable: Vec<DiskCopy>,
}

impl<'a> Corruption<'a> {
    /// Reads the durable files of all members. `lossy_member` is the only one that may lose data which no other member has.
    pub(crate) fn new(
        cluster: &'a Cluster,
        random: &'a Random,
        lossy_member: HostId,
        may_start_empty: bool,
    ) -> Self {
        let durable = (0..MEMBER_COUNT).map(|member| cluster.machine(member).durable_files()).collect();
        Self { cluster, random, lossy_member, may_start_empty, durable }
    }

    /// Corrupts a random file of a member in a way that the group can recover from. Returns true if it changed a file that no
    /// other member has a copy of, such as the vote.
    pub(crate) fn corrupt_file(&mut self, member: HostId) -> bool {
        let change = (0..CHANGE_TRIES_MAX)
            .find_map(|_| self.draw_change(member).filter(|change| self.is_recoverable(member, change)));
        change.is_some_and(|change| self.apply_change(member, &change))
    }

    /// Changes some bytes in one of a member's views.
    pub(crate) fn corrupt_view(&mut self, member: HostId) {
        let is_view = |change: &ByteChange| VIEW_DIRS.contains(&group_and_type(&change.path).1);
        if let Some(change) =
            (0..VIEW_CHANGE_TRIES_MAX).find_map(|_| self.draw_change(member).filter(is_view))
        {
            self.apply_change(member, &change);
        }
    }

    /// Calls [`Self::flip_bit_at`] for a random position in a random file of the lossy member.
    pub(crate) fn flip_bit(&mut self) -> bool {
        let change = (0..CHANGE_TRIES_MAX).find_map(|_| self.draw_change(self.lossy_member));
        change.is_some_and(|ByteChange { path, at, .. }| self.flip_bit_at(&path, at))
    }

    /// Flips a bit in this file of the lossy member, the only one that may lose data, unless the group could not restore the
    /// data. Returns true if it changed a file that no other member has a copy of, such as the vote.
    pub(crate) fn flip_bit_at(&mut self, path: &Path, at: usize) -> bool {
        let content = self.durable[self.lossy_member].content(path).unwrap_or_default();
        // The zeros that pad a segment have no checksum and are never read, so no member would repair them.
        let rest = content.get(at..).filter(|rest| rest.iter().any(|byte| *byte != 0));
        let Some(&[byte, ..]) = rest else { return false };
        let change = ByteChange { path: path.to_owned(), at, bytes: vec![byte ^ self.random_bit_mask()] };
        self.is_recoverable(self.lossy_member, &change) && self.apply_change(self.lossy_member, &change)
    }

    /// Writes the corrupt bytes to the member's disk. Returns true only if this changed a file of type [`FileRole::Record`].
    fn apply_change(&mut self, member: HostId, ByteChange { path, at, bytes }: &ByteChange) -> bool {
        let machine = self.cluster.machine(member);
        if !machine.corrupt_file(path, *at as u64, bytes) {
            return false;
        }
        self.durable[member] = machine.durable_files();
        let what = format_args!("member {member}: {} bytes of {} at {at}", bytes.len(), path.display());
        self.cluster.trace.add_event(self.cluster.now(), format_args!("corrupt on {what}"));
        file_role(path) == FileRole::Record
    }

    fn random_bit_mask(&self) -> u8 {
        1 << self.random.below(8)
    }

    fn random_item<'t, T>(&self, all: &'t [T]) -> Option<&'t T> {
        all.get(self.random.below(all.len().max(1) as u64) as usize)
    }

    /// Picks a random corruption of one of the member's files, without applying it: a flipped bit, or a block overwritten with
    /// another block. Half of the picks are in log segments.
    fn draw_change(&self, member: HostId) -> Option<ByteChange> {
        let copy = &self.durable[member];
        let written = || copy.files().filter(|(_, content)| content.bytes.iter().any(|byte| *byte != 0));
        let mut types: Vec<_> = written().map(|(path, _)| group_and_type(path)).collect();
        types.sort_unstable();
        types.dedup();
        let log = self.random.below(2) == 0;
        types.retain(|of| (of.1 == "commitlog") == log);
        let chosen = self.random_item(&types)?;
        let files: Vec<_> = written().filter(|(path, _)| group_and_type(path) == *chosen).collect();
        // The oldest and the newest file of a type matter most, so they are chosen more often.
        let (path, content) = match self.random.below(4) {
            0 => files.first(),
            1 => files.last(),
            _ => self.random_item(&files),
        }?;
        let end = content.bytes.iter().rposition(|byte| *byte != 0)? + 1;
        // Headers and the latest writes near the end are chosen more often.
        let at = match self.random.below(4) {
            0 => self.random.below(FILE_HEADER_BYTES.min(end) as u64) as usize,
            1 => end - 1 - self.random.below(4096.min(end) as u64) as usize,
            _ => self.random.below(end as u64) as usize,
        };
        let path = path.to_path_buf();
        if self.random.below(2) == 0 {
            return Some(ByteChange { path, at, bytes: vec![content.bytes[at] ^ self.random_bit_mask()] });
        }
        let len = *self.random_item(&BLOCK_BYTES)?;
        let all: Vec<_> = written().collect();
        let (source_path, source) =
            if self.random.below(2) == 0 { (&*path, *content) } else { *self.random_item(&all)? };
        let source = &source.bytes;
        let from = self.random.below((source.len() / len + 1) as u64) as usize * len;
        let block = &source[from..source.len().min(from + len)];
        let at = at / len * len;
        // Another group's frames at their own physical offset pass their checksums; see the limit in `log-repair.md`.
        if log && from == at && source_path != path && source_path.file_name() == path.file_name() {
            return None;
        }
        let bytes = block[..block.len().min(content.bytes.len() - at)].to_vec();
        Some(ByteChange { path, at, bytes })
    }

    /// Returns the durable files of all members except `member`, and except the lossy member if that one might be wiped.
    fn replicas(&self, member: HostId) -> impl Iterator<Item = &DiskCopy> {
        let is_replica =
            move |other: &HostId| *other != member && !(self.may_start_empty && *other == self.lossy_member);
        (0..MEMBER_COUNT).filter(is_replica).map(|other| &self.durable[other])
    }

    /// Returns true if the group can restore the data after this change.
    fn is_recoverable(&self, member: HostId, ByteChange { path, at, bytes }: &ByteChange) -> bool {
        match file_role(path) {
            FileRole::Derived => true,
            FileRole::Record => member == self.lossy_member && self.is_fully_replicated(),
            FileRole::Snapshot => self.has_snapshot_elsewhere(member, path),
            FileRole::Log(group) => {
                let segment = path.file_name().and_then(|name| name.to_str()?.parse::<usize>().ok());
                let Some(start) = segment.map(|segment| segment + at) else { return false };
                let end = start + bytes.len();
                let may_be_torn = end > flushed_offset(&self.durable[member], DATA_DIRS[group]);
                (!may_be_torn || member == self.lossy_member && bytes.len() == 1)
                    && self.is_replicated(member, group, start..end)
            }
        }
    }

    /// Returns true if another member has the same segment snapshot, or no other member has one for this segment.
    fn has_snapshot_elsewhere(&self, member: HostId, path: &Path) -> bool {
        let own = self.durable[member].content(path);
        let mut theirs = self.replicas(member).filter_map(|other| other.content(path)).peekable();
        theirs.peek().is_none() || theirs.any(|content| Some(content) == own)
    }

    /// Returns true if every frame in a range of a member's log is intact on another member, or has expired on all of them.
    fn is_replicated(&self, member: HostId, group: usize, Range { start, end }: Range<usize>) -> bool {
        let others = self.other_logs(member, group);
        let mut at = start.max(others.iter().map(|log| log.start).min().unwrap_or(0));
        while at < end {
            let next = others.iter().find_map(|log| log.next_frame_offset(at));
            let Some(next) = next else { return false };
            at = next;
        }
        true
    }

    /// Returns the non-empty logs on the disks of [`Self::replicas`]. `group` is an index into [`LOG_DIRS`].
    fn other_logs(&self, member: HostId, group: usize) -> Vec<LogCopy> {
        let logs = self.replicas(member).map(|other| LogCopy::read_with_corruption(other, LOG_DIRS[group]));
        logs.filter(|log| !log.bytes.is_empty()).collect()
    }

    /// Returns true if the other members have all data of the lossy member, the only one that may lose data.
    pub(crate) fn is_fully_replicated(&self) -> bool {
        let own = &self.durable[self.lossy_member];
        let has_log = |(group, dir): (usize, &&str)| {
            let log = LogCopy::read_intact_entries(own, dir);
            // Entries that no other member has were never acknowledged, so the check stops where the longest of the other logs
            // ends.
            let others = self.other_logs(self.lossy_member, group);
            let others_end = others.iter().map(LogCopy::end_of_frames).max().unwrap_or(0);
            self.is_replicated(self.lossy_member, group, log.start..log.end().min(others_end))
        };
        let mut snapshots = own.files().filter(|(path, _)| file_role(path) == FileRole::Snapshot);
        LOG_DIRS.iter().enumerate().all(has_log)
            && snapshots.all(|(path, _)| self.has_snapshot_elsewhere(self.lossy_member, path))
    }

    /// Removes some views of a stopped machine, or the file that records the log position up to which the views were built.
    pub(crate) fn remove_views(&self, member: HostId) {
        let machine = self.cluster.machine(member);
        let mut copy = machine.copy_files();
        let first = self.random.below(DATA_DIRS.len() as u64) as usize;
        for (group, dir) in DATA_DIRS.iter().enumerate() {
            if group != first && self.random.below(2) == 0 {
                continue;
            }
            let lost = if self.random.below(2) == 0 {
                Some(&DISPATCH_PROGRESS_FILE)
            } else {
                self.random_item(&VIEW_DIRS)
            };
            let lost = Path::new(dir).join(lost.unwrap_or(&DISPATCH_PROGRESS_FILE));
            copy.remove(&lost);
            self.cluster
                .trace
                .add_event(self.cluster.now(), format_args!("member {member} loses {}", lost.display()));
        }
        machine.replace_files(&copy);
    }
}

/// Returns the group to which a file belongs, and its type: the name of the first directory or file below the group's directory.
fn group_and_type(path: &Path) -> (usize, &str) {
    // The first group's directory contains those of the others, so it is checked last.
    let group = (0..DATA_DIRS.len()).rev().find(|group| path.starts_with(DATA_DIRS[*group])).unwrap_or(0);
    let within = path.strip_prefix(DATA_DIRS[group]).unwrap_or(path);
    let name = within.components().next().and_then(|first| first.as_os_str().to_str());
    (group, name.unwrap_or_default())
}

fn file_role(path: &Path) -> FileRole {
    match group_and_type(path) {
        (group, "commitlog") => FileRole::Log(group),
        (_, "bases") => FileRole::Snapshot,
        (_, name) if VIEW_DIRS.contains(&name) || [DISPATCH_PROGRESS_FILE, "metadata"].contains(&name) => {
            FileRole::Derived
        }
        _ => FileRole::Record,
    }
}

/// The file in a data directory that says how far the log is durable.
pub(crate) const WATERMARKS_FILE: &str = "marks";

/// Returns the physical offset up to which the log was durable according to the member's `marks` file. The file keeps versions of
/// its content in fixed-size slots, and the offset is the first value in the newest intact one.
pub(crate) fn flushed_offset(copy: &DiskCopy, dir: &str) -> usize {
    const SLOT_BYTES: usize = 4096;
    let Some(watermarks) = copy.content(&Path::new(dir).join(WATERMARKS_FILE)) else { return 0 };
    let newest = watermarks.chunks(SLOT_BYTES).filter_map(|slot| {
        let number = |at: usize| Some(u64::from_le_bytes(slot.get(at..at + 8)?.try_into().ok()?));
        let len = (number(0)? >> 32) as usize;
        let is_intact = slot.get(4..16 + len).map(crc32c::crc32c) == Some(number(0)? as u32);
        is_intact.then_some((number(8)?, number(16)?))
    });
    newest.max().map_or(0, |(_, flushed)| flushed as usize)
}
