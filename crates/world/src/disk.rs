//! The traits [`Disk`] and [`DiskFile`], through which all code uses files.
//!
//! Every file has a fixed length and can be read as one slice of bytes, through a memory map. Writes use `pwrite` and never the
//! map, so that a full disk causes an error instead of `SIGBUS`. [`OsDisk`](crate::OsDisk) is the operating system's disk.

use std::any::Any;
use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::occupant::Occupant;

/// A write of whole pages of this size does not have to read their old content from the disk.
pub const PAGE_BYTES: u64 = 4096;

pub trait DiskFile: Send + Sync + Debug {
    /// Returns the path under which the file was opened, for error messages.
    fn path(&self) -> &Path;

    /// Returns the length in bytes, which never changes.
    fn len(&self) -> u64;

    /// Returns true for a file of zero bytes.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes all of `bytes` at `position`, or fails. A write past the end of the file fails with
    /// [`io::ErrorKind::InvalidInput`].
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()>;

    /// Writes all pieces one after the other from `position` on, or fails.
    fn write_vectored_at(&self, position: u64, pieces: &[IoSlice<'_>]) -> io::Result<()>;

    /// Returns the whole file as a memory map, in which writes are visible immediately. The caller must not read bytes that are
    /// being written, so the writer has to tell readers how far they may read. Use this only for bytes that are likely in the
    /// page cache: if the disk fails to deliver a page, the process gets `SIGBUS` instead of an error.
    fn bytes(&self) -> &[u8];

    /// Fills `bytes` from `position` on, or fails. Use this for bytes that may have been evicted from the page cache, and for
    /// holes: some file systems allocate space for a hole as soon as it is read through a memory map.
    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()>;

    /// Returns how many of the `len` bytes at `position` can be read without waiting for the disk. Returns `len` where the system
    /// cannot tell.
    fn in_memory(&self, position: u64, len: u64) -> u64;

    /// Asks the system to drop the durable pages of a range from the page cache. The content stays the same.
    fn evict(&self, _position: u64, _len: u64) {}

    /// Allocates disk space for a range and keeps its content, so that later writes to it can neither fail on a full disk nor
    /// move its blocks. Without this call, space is allocated at each write. The range must not be written concurrently: on file
    /// systems without `fallocate`, this rewrites the blocks that it has read as all zeros.
    fn allocate(&self, position: u64, len: u64) -> io::Result<()>;

    /// Returns the bytes of disk space that the file takes, including the file system's metadata blocks; 0 if unknown.
    fn allocated(&self) -> u64;

    /// Returns when all earlier writes are durable.
    fn sync(&self) -> io::Result<()>;

    /// Writes zeros over a range that nobody else uses at the same time. The write bypasses the page cache where the file system
    /// supports that, so later writes should fill whole [pages](PAGE_BYTES). Written blocks are cheaper to sync later than blocks
    /// that are only allocated. The zeros are not durable until the next [`sync`](Self::sync).
    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()>;

    /// Returns the first range at or after `position` that may hold bytes other than zero, or `None` if nothing was written from
    /// there on. Reading a file can enlarge such a range, because pages that the kernel has read ahead count as data.
    fn next_data(&self, position: u64) -> io::Result<Option<Range<u64>>>;
}

/// The inodes of a file system. Each file and each directory takes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InodeUsage {
    /// Files and directories that can still be created.
    pub free: u64,
    /// Free and used inodes together.
    pub all: u64,
}

/// The space of a file system in bytes, without the part that is reserved for the superuser.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    /// Bytes that can still be written.
    pub free: u64,
    /// Free and used bytes together.
    pub all: u64,
}

impl DiskUsage {
    /// The usage of a huge empty disk, for simulated disks that should never fill up.
    pub const EMPTY: Self = Self { free: 1 << 60, all: 1 << 60 };

    /// Returns the used part of the space, from 0 to 1.
    pub fn used(&self) -> f64 {
        if self.all == 0 { 1.0 } else { 1.0 - self.free as f64 / self.all as f64 }
    }
}

/// Reports write errors on a file system, each one once: [`sync`](Self::sync) fails if a write has failed since the watch was
/// created or since the last failure that it reported.
#[derive(Debug, Default)]
pub struct WriteWatch {
    /// A directory on the watched file system. The kernel reports an error once to each descriptor that was open when the error
    /// happened. `None` for simulated disks.
    pub(crate) directory: Option<OwnedFd>,
}

impl WriteWatch {
    /// Makes all earlier writes below `dir` durable, like [`Disk::sync_all`].
    ///
    /// # Errors
    /// Writes since the last success may be lost, even if a later call succeeds.
    pub fn sync(&self, disk: &dyn Disk, dir: &Path) -> io::Result<()> {
        match &self.directory {
            Some(open) => Ok(rustix::fs::syncfs(open)?),
            None => disk.sync_all(dir),
        }
    }
}

/// A file system.
pub trait Disk: Send + Sync + Debug {
    /// Opens an existing file with the length that it has on the disk.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a file of `len` zero bytes without allocating space for them, and its directory if it is missing. The file's
    /// directory entry is durable on return. An error leaves no file behind.
    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a file of `len` zero bytes, and its directory if it is missing, without waiting for the disk. After a crash the
    /// file may be missing or shorter, until [`DiskFile::sync`] and a [`sync_dir`](Self::sync_dir) of each new directory above it
    /// have returned.
    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Makes the entries directly below `dir` durable: files that were created, renamed or removed.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes all earlier file creations and writes below `dir` durable. For many files this is one wait instead of many. It may
    /// also sync files that others wrote to the same file system. Only a [watch](Self::watch) reliably reports failed writes.
    fn sync_all(&self, dir: &Path) -> io::Result<()>;

    /// Starts to watch the file system of `dir` for write errors. Returns `None` where the system does not report all of them;
    /// each file has to be synced separately there. Simulated disks report errors in [`sync_all`](Self::sync_all).
    fn watch(&self, _dir: &Path) -> Option<WriteWatch> {
        Some(WriteWatch::default())
    }

    /// Returns the files and directories directly below `dir`, sorted by path; none if `dir` does not exist.
    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>>;

    /// Renames a file within its directory and replaces a file that has the new name. After a crash it has one of the two names;
    /// on return the new one is durable. Descriptors that are open stay usable.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file; the removal is durable on return.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with all of its content, if it exists; the removal is durable on return.
    fn remove_all(&self, dir: &Path) -> io::Result<()>;

    /// Returns the free and used space of the file system of `dir`. A quota may allow less than that.
    fn usage(&self, dir: &Path) -> io::Result<DiskUsage>;

    /// Returns the inodes of the file system of `dir`; `None` if it has no limit or does not report one.
    fn inodes(&self, _dir: &Path) -> Option<InodeUsage> {
        None
    }

    /// Takes an exclusive lock on the file at `path`, and creates the file and its directory if they are missing. Returns `None`
    /// if another process has the lock. The lock is released when the returned value is dropped or the process ends.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Any + Send>>>;

    /// Returns the process that has the lock at `path`, if there is one. This creates no file. Simulated disks return `None`.
    fn lock_occupant(&self, _path: &Path) -> Option<Occupant> {
        None
    }

    /// Returns the content of a small file, or `None` if it does not exist.
    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>>;

    /// Replaces the content of a small file atomically: after a crash the file has the old or the new content.
    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()>;
}

/// Returns the position after the last byte at or after `from` that is not zero, or `None` if all of them are zero.
pub fn data_end(file: &dyn DiskFile, from: u64) -> io::Result<Option<u64>> {
    const CHUNK_BYTES: u64 = 64 * 1024;
    static ZEROS: [u8; CHUNK_BYTES as usize] = [0; CHUNK_BYTES as usize];
    // The ranges are collected before anything is read, because reading can enlarge them.
    let (mut ranges, mut at) = (Vec::new(), from);
    while at < file.len()
        && let Some(range) = file.next_data(at)?.filter(|range| range.start < file.len())
    {
        at = range.end.max(at + 1);
        ranges.push(range.start..range.end.min(file.len()));
    }
    // The first read covers one page, because most files have no more data than that.
    let (mut chunk, mut step, mut found) = (Vec::new(), 4096 - from % 4096, None);
    for range in ranges {
        let mut at = range.start;
        while at < range.end {
            chunk.resize(step.min(range.end - at) as usize, 0);
            file.read_at(at, &mut chunk)?;
            // Comparing a whole chunk with zeros is much faster than searching it, and most chunks are preallocated zeros.
            if chunk[..] != ZEROS[..chunk.len()]
                && let Some(last) = chunk.iter().rposition(|b| *b != 0)
            {
                found = Some(at + last as u64 + 1);
            }
            at += chunk.len() as u64;
            step = CHUNK_BYTES;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::{FileLayer, OsDisk};

    /// A file that counts the bytes that are read from it.
    #[derive(Debug)]
    struct CountingFile(Arc<dyn DiskFile>, AtomicU64);

    impl FileLayer for CountingFile {
        fn below(&self) -> &dyn DiskFile {
            &*self.0
        }
        fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
            self.1.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            self.0.read_at(position, bytes)
        }
    }

    #[test]
    fn written_pages_are_in_memory_and_untouched_pages_are_not() {
        const LEN: u64 = 8 << 20;
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.create(&dir.path().join("file"), LEN).unwrap();
        file.write_at(0, &[7; 2 << 20]).unwrap();
        assert_eq!((file.in_memory(0, 2 << 20), file.in_memory(5000, 2_000_000)), (2 << 20, 2_000_000));
        assert_eq!((file.in_memory(5000, LEN), file.in_memory(4 << 20, 10)), ((2 << 20) - 5000, 0));
        assert_eq!((file.in_memory(LEN, 10), file.in_memory(0, 0)), (10, 0));
    }

    /// Pages that the kernel has read ahead count as data from then on. That must not lead `data_end` through the whole file.
    #[test]
    fn data_end_is_found_without_reading_unwritten_ranges() {
        const MIB: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let file = OsDisk.create(&path, 64 * MIB).unwrap();
        file.allocate(0, 64 * MIB).unwrap();
        file.write_at(MIB, &[7; 300_000]).unwrap();
        drop(file);
        let file = CountingFile(OsDisk.open(&path).unwrap(), AtomicU64::new(0));
        for _ in 0..3 {
            for from in [0, MIB + 100_000, 2 * MIB] {
                file.1.store(0, Ordering::Relaxed);
                let end = data_end(&file, from).unwrap();
                assert_eq!(end, (from < 2 * MIB).then_some(MIB + 300_000));
                assert!(file.1.load(Ordering::Relaxed) < 4 * MIB);
            }
        }
    }
}
