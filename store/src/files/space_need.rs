//! The disk space that buffered data will take once it is written.

use std::ops::{Add, Range};
use std::path::Path;

use raftmq_world::Disk;

/// The usual size of a file system's block. A directory takes one too.
pub(crate) const DISK_BLOCK_BYTES: u64 = 4096;
/// Queues leave this many inodes to the log, to the other views and to the files that a start replaces.
pub(crate) const SPARE_INODES: u64 = 32;
/// A start writes fewer bytes than this.
const START_BYTES: u64 = 16 * DISK_BLOCK_BYTES;

/// An amount of both resources of a file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceNeed {
    /// The size of the new blocks.
    pub bytes: u64,
    /// The number of new files and directories.
    pub inodes: u64,
}

impl SpaceNeed {
    /// Returns the space for appending `range` to a row of sparse files of `file_len` bytes. The first byte
    /// needs up to `dirs` new directories as well.
    pub(crate) fn of_append(range: Range<u64>, file_len: u64, dirs: u64) -> Self {
        let begun = |len: u64| range.end.div_ceil(len) - range.start.div_ceil(len);
        let dirs = if range.contains(&0) { dirs } else { 0 };
        Self { bytes: (begun(DISK_BLOCK_BYTES) + dirs) * DISK_BLOCK_BYTES, inodes: begun(file_len) + dirs }
    }
}

impl Add for SpaceNeed {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

/// Returns true if the file system has only its spare inodes left.
pub(crate) fn lacks_inodes(disk: &dyn Disk, dir: &Path) -> bool {
    disk.inodes(dir).is_some_and(|inodes| inodes.free < SPARE_INODES)
}

/// Returns true if a start may fail for lack of blocks or inodes.
pub(crate) fn is_exhausted(disk: &dyn Disk, dir: &Path) -> bool {
    lacks_inodes(disk, dir) || disk.usage(dir).is_ok_and(|usage| usage.free < START_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_needs_the_blocks_and_files_that_it_begins() {
        let cases = [(0..0, 0, 0), (0..20, 3, 3), (20..4096, 0, 0), (4096..4116, 1, 0), (8000..8200, 1, 1)];
        for (range, blocks, inodes) in cases {
            assert_eq!(SpaceNeed::of_append(range, 8192, 2), SpaceNeed { bytes: blocks * 4096, inodes });
        }
    }
}
