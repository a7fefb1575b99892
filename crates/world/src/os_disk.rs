//! The operating system's disk: files that are written with `pwrite` and read through a memory map.

#![expect(clippy::disallowed_methods, clippy::disallowed_types, reason = "the operating system's disk")]

use std::any::Any;
use std::fs::{self, File, OpenOptions};
use std::io::{self, IoSlice, Write};
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::{Mmap, MmapOptions, UncheckedAdvice};
use rustix::fs::{Advice, FallocateFlags, FlockOperation, flock};
use rustix::io::Errno;

use crate::disk::{Disk, DiskFile, DiskUsage, InodeUsage, PAGE_BYTES, WriteWatch};
use crate::occupant::Occupant;

#[derive(Debug, Clone, Copy, Default)]
pub struct OsDisk;

/// A file of fixed length with a read-only memory map of its whole content.
#[derive(Debug)]
struct MappedFile {
    path: PathBuf,
    file: File,
    map: Mmap,
}

/// Creates a file of `len` zero bytes in memory, for simulated disks. Error messages show `path` as its path.
///
/// # Errors
/// The system has no memory or no file descriptor left.
pub fn memory_file(path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
    let file = File::from(rustix::fs::memfd_create(c"raftmq", rustix::fs::MemfdFlags::CLOEXEC)?);
    file.set_len(len)?;
    Ok(Arc::new(MappedFile::map(path, file)?))
}

impl MappedFile {
    #[allow(unsafe_code)]
    fn map(path: &Path, file: File) -> io::Result<Self> {
        // SAFETY: the map is read-only and shared. The file is never shortened while it is open: the store removes only whole
        // files, which keeps the pages of existing maps, and recycles a file only after its last map is gone. A lock on the data
        // directory keeps other RaftMQ processes out. Readers stay below the position that the file's owner has published, so
        // nobody writes the bytes that they read.
        let map = unsafe { MmapOptions::new().map(&file) };
        let map = map.map_err(|error| match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(Errno::NODEV | Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS) => {
                unsupported_operation("map files into memory (mmap)", &error)
            }
            _ => error,
        })?;
        Ok(Self { path: path.to_owned(), file, map })
    }

    fn check_range(&self, position: u64, len: usize) -> io::Result<()> {
        match position.checked_add(len as u64) {
            Some(end) if end <= self.map.len() as u64 => Ok(()),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!(
                    "{len} bytes at {position} extend beyond the end of {} ({} bytes)",
                    self.path.display(),
                    self.map.len()
                ),
            )),
        }
    }
}

impl DiskFile for MappedFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> u64 {
        self.map.len() as u64
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.check_range(position, bytes.len())?;
        self.file.write_all_at(bytes, position)
    }

    fn write_vectored_at(&self, position: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        let total: usize = pieces.iter().map(|p| p.len()).sum();
        self.check_range(position, total)?;
        // One system call takes at most IOV_MAX (1024) pieces, and may write fewer bytes than requested.
        let mut position = position;
        for chunk in pieces.chunks(1024) {
            let requested: usize = chunk.iter().map(|p| p.len()).sum();
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.file, chunk, position))?;
            if written < requested {
                self.write_rest(position, chunk, written)?;
            }
            position += requested as u64;
        }
        Ok(())
    }

    fn bytes(&self) -> &[u8] {
        &self.map
    }

    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.check_range(position, bytes.len())?;
        self.file.read_exact_at(bytes, position)
    }

    #[allow(unsafe_code)]
    fn in_memory(&self, position: u64, len: u64) -> u64 {
        /// The maximum number of pages that one `mincore` call examines.
        const EXAMINED_PAGES_MAX: usize = 256;
        let page = rustix::param::page_size();
        let end = position.saturating_add(len).min(self.len()) as usize;
        let mut at = position as usize / page * page;
        while at < end {
            let pages = (end - at).div_ceil(page).min(EXAMINED_PAGES_MAX);
            let mut states = [0; EXAMINED_PAGES_MAX];
            // SAFETY: `at` is page-aligned and `end` does not exceed the map's length, so all examined pages belong to the map.
            // The kernel writes one byte for each page, and `states` has room for `pages` bytes.
            let outcome = unsafe {
                let address = self.map.as_ptr().add(at).cast_mut().cast();
                libc::mincore(address, pages * page, states.as_mut_ptr())
            };
            if outcome != 0 {
                return len;
            }
            if let Some(offset) = states[..pages].iter().position(|state| state & 1 == 0) {
                return ((at + offset * page) as u64).saturating_sub(position);
            }
            at += pages * page;
        }
        len
    }

    #[allow(unsafe_code)]
    fn evict(&self, position: u64, len: u64) {
        if len == 0 || self.check_range(position, len as usize).is_err() {
            return;
        }
        // The kernel keeps mapped pages, so they are unmapped first. A failure of either call only leaves them in the cache.
        // SAFETY: the range lies within the map, which is shared and read-only. So a later access gets the same bytes from the file.
        let _ = unsafe {
            self.map.unchecked_advise_range(UncheckedAdvice::DontNeed, position as usize, len as usize)
        };
        let _ = rustix::fs::fadvise(&self.file, position, NonZeroU64::new(len), Advice::DontNeed);
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.check_range(position, usize::try_from(len).unwrap_or(usize::MAX))?;
        match rustix::fs::fallocate(&self.file, FallocateFlags::empty(), position, len) {
            // NFS before 4.2, ext2, ext3 and some file systems in user space lack `fallocate`; a seccomp filter may refuse it.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM) => fill_holes(&self.file, position, len),
            other => Ok(other?),
        }
    }

    fn allocated(&self) -> u64 {
        /// The unit in which the kernel counts allocated space, independent of the file system's block size.
        const BLOCK_BYTES: u64 = 512;
        self.file.metadata().map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()> {
        self.check_range(position, usize::try_from(len).unwrap_or(usize::MAX))?;
        // The file is reopened for direct I/O through its descriptor, because its path may refer to another file by now.
        let this_file = format!("/proc/self/fd/{}", self.file.as_raw_fd());
        let direct = OpenOptions::new()
            .write(true)
            .custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32)
            .open(this_file);
        let aligned = |n: u64| n.is_multiple_of(DIRECT_WRITE_ALIGN_BYTES as u64);
        let written = match direct {
            Ok(file) if aligned(position) && aligned(len) => write_zeros(&file, position, len),
            _ => return write_zeros(&self.file, position, len),
        };
        match written {
            Ok(()) => {
                if rustix::param::page_size() as u64 > PAGE_BYTES {
                    self.read_ahead(position, len);
                }
                Ok(())
            }
            // Some file systems let a file be opened for direct writes but refuse the writes, or need a larger alignment.
            Err(error)
                if matches!(error.kind(), io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported) =>
            {
                write_zeros(&self.file, position, len)
            }
            failed => failed,
        }
    }

    fn next_data(&self, position: u64) -> io::Result<Option<Range<u64>>> {
        let start = match rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Data(position)) {
            Ok(at) => at,
            Err(Errno::NXIO) => return Ok(None),
            // The file system does not support `SEEK_DATA`, so the whole rest may be data.
            Err(Errno::INVAL | Errno::OPNOTSUPP) => return Ok(Some(position..self.len())),
            Err(e) => return Err(e.into()),
        };
        Ok(Some(start..rustix::fs::seek(&self.file, rustix::fs::SeekFrom::Hole(start))?))
    }
}

/// Buffer, position and length of a direct write must be multiples of this.
const DIRECT_WRITE_ALIGN_BYTES: usize = 4096;
const ZERO_CHUNK_BYTES: usize = 256 * 1024;
/// The size of one read-ahead request. Linux reads no more than the device's read-ahead setting at once, 128 KiB by default.
const READ_AHEAD_BYTES: usize = 128 * 1024;

#[repr(align(4096))]
struct Zeros([u8; ZERO_CHUNK_BYTES]);
static ZEROS: Zeros = Zeros([0; ZERO_CHUNK_BYTES]);

fn write_zeros(file: &File, position: u64, len: u64) -> io::Result<()> {
    let end = position + len;
    let mut at = position;
    while at < end {
        let chunk = usize::try_from(end - at).map_or(ZERO_CHUNK_BYTES, |left| left.min(ZERO_CHUNK_BYTES));
        file.write_all_at(&ZEROS.0[..chunk], at)?;
        at += chunk as u64;
    }
    Ok(())
}

/// Allocates space for a range where `fallocate` is missing: writes zeros over the blocks that hold only zeros. The file system
/// may notice a full disk only later, when it writes these blocks.
fn fill_holes(file: &File, position: u64, len: u64) -> io::Result<()> {
    let (mut found, mut at, end) = (vec![0; ZERO_CHUNK_BYTES], position, position + len);
    while at < end {
        let found = &mut found[..ZERO_CHUNK_BYTES.min(usize::try_from(end - at).unwrap_or(ZERO_CHUNK_BYTES))];
        file.read_exact_at(found, at)?;
        for block in found.chunks(DIRECT_WRITE_ALIGN_BYTES) {
            if *block == ZEROS.0[..block.len()] {
                file.write_all_at(block, at)?;
            }
            at += block.len() as u64;
        }
    }
    file.sync_data()
}

/// Returns the error for a file system that lacks an operation without which the store cannot work.
fn unsupported_operation(operation: &str, error: &io::Error) -> io::Error {
    let text = format!(
        "the file system cannot {operation}: {error}. Store the data on a local file system, such as ext4 \
         or XFS, or change its mount options"
    );
    io::Error::new(io::ErrorKind::Unsupported, text)
}

impl MappedFile {
    /// Asks the kernel to read a range into the page cache in the background. Otherwise a later write to part of a page would
    /// have to wait until that page is read from the disk.
    fn read_ahead(&self, position: u64, len: u64) {
        for at in (position..position + len).step_by(READ_AHEAD_BYTES) {
            let advice = Advice::WillNeed;
            if rustix::fs::fadvise(&self.file, at, NonZeroU64::new(READ_AHEAD_BYTES as u64), advice).is_err()
            {
                return;
            }
        }
    }

    /// Writes the remainder after a `pwritev` of `pieces` at `position` has written only the first `written` bytes.
    fn write_rest(&self, position: u64, pieces: &[IoSlice<'_>], written: usize) -> io::Result<()> {
        let mut start = 0;
        for piece in pieces {
            let end = start + piece.len();
            if end > written {
                let skip = written.saturating_sub(start);
                self.file.write_all_at(&piece[skip..], position + (start + skip) as u64)?;
            }
            start = end;
        }
        Ok(())
    }
}

/// The first Linux release whose `syncfs` reports every failed write. Before 5.8 it reports no failed writes to files, and before
/// 5.17 none to the journal.
const SYNCFS_ERRORS_FROM_RELEASE: (u32, u32) = (5, 17);
/// The file systems whose failed writes `syncfs` is known to report, by their magic numbers: ext2 to ext4, XFS and tmpfs. An
/// overlay file system does not report errors of the one below it.
const SYNCFS_ERRORS_FILE_SYSTEMS: [u64; 3] = [0xef53, 0x5846_5342, 0x0102_1994];

/// Returns the first two numbers of a kernel release such as `6.1.0-18-amd64`.
fn parse_release(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Makes the names of temporary files unique within this process.
static REPLACE_COUNT: AtomicU64 = AtomicU64::new(0);

fn write_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(content)?;
    file.sync_all()
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync_dir)
}

/// Makes the entries of a directory durable. If the file system rejects `fsync` on a directory, that is not an error: it either
/// writes entries synchronously or offers no way to sync them.
fn sync_dir(dir: &Path) -> io::Result<()> {
    match File::open(dir)?.sync_all() {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
        other => other,
    }
}

/// Creates `dir` and its missing parents, and makes each new entry durable.
fn create_dir_durably(dir: &Path) -> io::Result<()> {
    if dir.as_os_str().is_empty() || dir.is_dir() {
        return Ok(());
    }
    if let Some(parent) = dir.parent() {
        create_dir_durably(parent)?;
    }
    match fs::create_dir(dir) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_dir(parent),
        _ => Ok(()),
    }
}

/// Syncs all ancestors of `dir` on the same file system, because an earlier process may have died between creating and syncing
/// these directories. Ancestors that this process has no permission to read are skipped: RaftMQ did not create them.
fn sync_ancestors(dir: &Path) -> io::Result<()> {
    let (dir, device) = (dir.canonicalize()?, dir.metadata()?.dev());
    for above in dir.ancestors().skip(1) {
        if above.metadata()?.dev() != device {
            break;
        }
        match sync_dir(above) {
            Err(e) if e.kind() != io::ErrorKind::PermissionDenied => return Err(e),
            _ => {}
        }
    }
    Ok(())
}

impl Disk for OsDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Arc::new(MappedFile::map(path, file)?))
    }

    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(dir) = path.parent() {
            create_dir_durably(dir)?;
        }
        // The file gets its final name once it has its full length, so that a crash leaves no short file under that name.
        let unfinished = path.with_extension("new");
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(&unfinished)?;
        let created = file
            .set_len(len)
            .and_then(|()| file.sync_all())
            .and_then(|()| fs::rename(&unfinished, path))
            .and_then(|()| sync_parent(path));
        if let Err(e) = created {
            let _ = fs::remove_file(&unfinished);
            return Err(e);
        }
        Ok(Arc::new(MappedFile::map(path, file)?))
    }

    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(dir) = path.parent() {
            fs::create_dir_all(dir)?;
        }
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        file.set_len(len)?;
        Ok(Arc::new(MappedFile::map(path, file)?))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        sync_dir(dir)
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        Ok(rustix::fs::syncfs(File::open(dir)?)?)
    }

    fn watch(&self, dir: &Path) -> Option<WriteWatch> {
        let open = File::open(dir).ok()?;
        let kind = rustix::fs::fstatfs(&open).ok()?.f_type as u64;
        let release = fs::read_to_string("/proc/sys/kernel/osrelease").ok()?;
        let reports_errors = SYNCFS_ERRORS_FILE_SYSTEMS.contains(&kind)
            && parse_release(&release)? >= SYNCFS_ERRORS_FROM_RELEASE;
        reports_errors.then(|| WriteWatch { directory: Some(open.into()) })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = match fs::read_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            other => other?,
        };
        let mut paths = entries.map(|entry| entry.map(|e| e.path())).collect::<io::Result<Vec<_>>>()?;
        paths.sort();
        Ok(paths)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)?;
        sync_parent(to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)?;
        sync_parent(path)
    }

    fn remove_all(&self, dir: &Path) -> io::Result<()> {
        match fs::remove_dir_all(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.and_then(|()| sync_parent(dir)),
        }
    }

    fn usage(&self, dir: &Path) -> io::Result<DiskUsage> {
        let space = rustix::fs::statvfs(dir)?;
        let used = space.f_blocks.saturating_sub(space.f_bfree);
        let all = used.saturating_add(space.f_bavail);
        if all == 0 {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        Ok(DiskUsage { free: bytes(space.f_bavail), all: bytes(all) })
    }

    fn inodes(&self, dir: &Path) -> Option<InodeUsage> {
        let space = rustix::fs::statvfs(dir).ok()?;
        (space.f_files > 0).then_some(InodeUsage { free: space.f_favail, all: space.f_files })
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Any + Send>>> {
        if let Some(dir) = path.parent() {
            create_dir_durably(dir)?;
        }
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(path)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {
                let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
                dir.map_or(Ok(()), sync_ancestors)?;
                Ok(Some(Box::new(file)))
            }
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error @ (Errno::NOSYS | Errno::OPNOTSUPP | Errno::NOLCK | Errno::INVAL)) => {
                Err(unsupported_operation("lock files (flock)", &error.into()))
            }
            Err(e) => Err(e.into()),
        }
    }

    fn lock_occupant(&self, path: &Path) -> Option<Occupant> {
        // Some file systems lock only files that are open for writing.
        let file = OpenOptions::new().write(true).open(path).ok()?;
        let locked = flock(&file, FlockOperation::NonBlockingLockExclusive);
        (locked == Err(Errno::WOULDBLOCK)).then(|| Occupant::of_file(path))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        match fs::read(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            other => other.map(Some),
        }
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        if let Some(dir) = path.parent() {
            create_dir_durably(dir)?;
        }
        // The name is unique, because several threads may replace the file at the same time.
        let number = REPLACE_COUNT.fetch_add(1, Ordering::Relaxed);
        let unfinished = path.with_extension(format!("{}-{number}.new", std::process::id()));
        let replaced = write_durably(&unfinished, content).and_then(|()| fs::rename(&unfinished, path));
        if let Err(e) = replaced {
            // The removal may fail, as the file may not exist.
            let _ = fs::remove_file(&unfinished);
            return Err(e);
        }
        sync_parent(path)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use seccompiler::{
        BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
        SeccompRule, apply_filter,
    };

    use super::*;

    /// Runs `act` on a thread for which the kernel fails a system call with `error`: every call, or only those whose arguments
    /// have the given values at the given indexes.
    fn with_refused_syscall<T: Send>(
        call: libc::c_long,
        arguments: &[(u8, u64)],
        error: Errno,
        act: impl FnOnce() -> T + Send,
    ) -> T {
        let is = |(place, value): &(u8, u64)| {
            SeccompCondition::new(*place, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, *value).unwrap()
        };
        let conditions: Vec<_> = arguments.iter().map(is).collect();
        let rules = if conditions.is_empty() { vec![] } else { vec![SeccompRule::new(conditions).unwrap()] };
        let refuse = SeccompAction::Errno(error.raw_os_error().unsigned_abs());
        let processor = std::env::consts::ARCH.try_into().unwrap();
        let filter =
            SeccompFilter::new(BTreeMap::from([(call, rules)]), SeccompAction::Allow, refuse, processor);
        let filter: BpfProgram = filter.unwrap().try_into().unwrap();
        let confined = || {
            apply_filter(&filter).unwrap();
            act()
        };
        std::thread::scope(|scope| scope.spawn(confined).join().unwrap())
    }

    #[test]
    fn space_is_reserved_without_fallocate() {
        const LEN: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.create(&dir.path().join("file"), 2 * LEN).unwrap();
        file.write_at(5000, &[7; 300]).unwrap();
        with_refused_syscall(libc::SYS_fallocate, &[], Errno::OPNOTSUPP, || file.allocate(100, LEN)).unwrap();
        assert!((LEN..LEN + 64 * 1024).contains(&file.allocated()), "{}", file.allocated());
        let mut expected = vec![0; 2 * LEN as usize];
        expected[5000..5300].fill(7);
        assert!(file.bytes() == expected, "existing content stays");
    }

    #[test]
    fn refused_advice_calls_are_tolerated() {
        const LEN: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let file = OsDisk.create(&dir.path().join("file"), LEN).unwrap();
        with_refused_syscall(libc::SYS_fadvise64, &[], Errno::PERM, || file.write_zeros(0, LEN)).unwrap();
        assert_eq!(with_refused_syscall(libc::SYS_mincore, &[], Errno::PERM, || file.in_memory(0, LEN)), LEN);
        with_refused_syscall(libc::SYS_fsync, &[], Errno::INVAL, || OsDisk.sync_dir(dir.path())).unwrap();
        let failed = with_refused_syscall(libc::SYS_fsync, &[], Errno::IO, || OsDisk.sync_dir(dir.path()));
        assert!(failed.is_err(), "an error that is not about support is reported");
    }

    #[test]
    fn error_names_operation_that_file_system_lacks() {
        let dir = tempfile::tempdir().unwrap();
        let (file, lock) = (dir.path().join("file"), dir.path().join("lock"));
        OsDisk.create(&file, 4096).unwrap();
        let shared = [(3, libc::MAP_SHARED as u64)];
        let opened =
            with_refused_syscall(libc::SYS_mmap, &shared, Errno::NODEV, || OsDisk.open(&file).map(drop));
        let locked =
            with_refused_syscall(libc::SYS_flock, &[], Errno::NOLCK, || OsDisk.lock(&lock).map(drop));
        for (result, operation) in [(opened, "mmap"), (locked, "flock")] {
            let error = result.unwrap_err().to_string();
            assert!(error.contains(operation) && error.contains("ext4"), "{error}");
        }
    }

    #[test]
    fn write_errors_are_watched_only_where_kernel_reports_them() {
        for (text, tells) in [
            ("6.18.44-fc-v5701\n", true),
            ("5.17.0", true),
            ("5.16.20-arch1", false),
            ("5.4.0-150-generic", false),
            ("4.19", false),
        ] {
            assert_eq!(parse_release(text).unwrap() >= SYNCFS_ERRORS_FROM_RELEASE, tells, "{text}");
        }
        assert_eq!((parse_release(""), parse_release("x.1"), parse_release("5")), (None, None, None));
        // `/proc` is not one of the file systems whose write errors `syncfs` reports.
        assert!(OsDisk.watch(Path::new("/proc")).is_none());
        assert!(OsDisk.watch(Path::new("/no/such/directory")).is_none());
    }
}
