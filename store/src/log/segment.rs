//! Segments of the CommitLog, the list of them, and slices of their bytes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::error::StoreError;
use crate::log::recycled_segments::RecycledSegments;
use raftmq_world::{Disk, DiskFile};

/// The log's disk space is allocated in pieces of this size. Smaller pieces cause more journal writes of the file system, larger
/// ones waste space if the log hardly grows.
const ALLOCATION_BYTES: u64 = 32 << 20;

/// One file of the log.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) file: Arc<dyn DiskFile>,
    /// Physical offset of the segment's first byte, which is also the file's name.
    pub(crate) base: u64,
    /// True if the file is recycled: it held an older segment before, so its unwritten part has old bytes instead of zeros.
    pub(crate) is_recycled: bool,
}

impl Segment {
    /// Physical offset just past the segment's last byte.
    pub(crate) fn end(&self) -> u64 {
        self.base + self.file.len()
    }

    /// Returns the error for corrupt bytes at a position in this segment.
    pub(crate) fn corruption_error(&self, physical_offset: u64, what: String) -> StoreError {
        StoreError::Corrupt {
            path: self.file.path().to_owned(),
            position: physical_offset - self.base,
            physical_offset,
            what,
        }
    }
}

/// The segments of a log in order, without gaps. Each file is created sparse, at its full length, and its disk space is then
/// allocated piece by piece.
#[derive(Debug)]
pub(crate) struct Segments {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    segment_bytes: u64,
    /// The physical offset at which the first segment will start, if there is no segment yet.
    first_start: u64,
    table: RwLock<Vec<Arc<Segment>>>,
    /// Disk space is allocated up to this physical offset.
    allocated_end: AtomicU64,
    /// The log is durable below this physical offset.
    durable: AtomicU64,
    recycled: RecycledSegments,
    /// Held while files are created or removed, which takes milliseconds. Readers of `table` do not wait for it.
    changing: Mutex<()>,
}

impl Segments {
    /// Opens the segments in `dir`. Segments before `first_start` are removed, and so are files whose creation was interrupted.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        segment_bytes: u64,
        first_start: u64,
    ) -> Result<Self, StoreError> {
        let recycled = RecycledSegments::open(disk.clone(), dir.parent().unwrap_or(dir))?;
        let mut table: Vec<Arc<Segment>> = Vec::new();
        let mut unfinished = Vec::new();
        for path in disk.list(dir).map_err(StoreError::io("list", dir))? {
            if path.extension().is_some_and(|e| e == "new") {
                unfinished.push(path);
                continue;
            }
            let base = base_of(&path, segment_bytes)?;
            if base < first_start {
                disk.remove(&path).map_err(StoreError::io("remove", &path))?;
                continue;
            }
            let file = disk.open(&path).map_err(StoreError::io("open", &path))?;
            let segment = Arc::new(Segment { file, base, is_recycled: recycled.contains(base) });
            let expected = table.last().map_or(base, |s| s.end());
            if segment.file.len() != segment_bytes || base != expected || !base.is_multiple_of(segment_bytes)
            {
                let (found, name) = (segment.file.len(), segment_path(dir, expected));
                return Err(segment.corruption_error(
                    base,
                    format!(
                        "a segment has {found} bytes; expected {} of {segment_bytes} bytes",
                        name.display()
                    ),
                ));
            }
            table.push(segment);
        }
        for path in unfinished {
            disk.remove(&path).map_err(StoreError::io("remove", &path))?;
        }
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            segment_bytes,
            first_start,
            table: RwLock::new(table),
            allocated_end: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            recycled,
            changing: Mutex::default(),
        })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Returns the size of the pieces in which disk space is allocated.
    pub(crate) fn allocation_bytes(&self) -> u64 {
        ALLOCATION_BYTES.min(self.segment_bytes)
    }

    /// Returns the physical offset up to which disk space is allocated.
    pub(crate) fn allocated_end(&self) -> u64 {
        self.allocated_end.load(Ordering::SeqCst)
    }

    /// Returns the physical offset of the first byte that has not been removed.
    pub(crate) fn start(&self) -> u64 {
        self.table.read().first().map_or(self.first_start, |s| s.base)
    }

    /// Returns the end of the segment that contains the byte at `physical_offset`. An offset on a boundary belongs to the later
    /// segment.
    pub(crate) fn end_of(&self, physical_offset: u64) -> u64 {
        (physical_offset / self.segment_bytes + 1) * self.segment_bytes
    }

    /// Returns the segment with the byte at `physical_offset`.
    pub(crate) fn segment_at(&self, physical_offset: u64) -> Result<Arc<Segment>, StoreError> {
        let table = self.table.read();
        let found = table.first().and_then(|first| {
            let at = physical_offset.checked_sub(first.base)? / self.segment_bytes;
            table.get(usize::try_from(at).ok()?)
        });
        found.cloned().ok_or_else(|| {
            StoreError::Illegal(format!(
                "physical offset {physical_offset} is not within the log, which has {} segments from {} on",
                table.len(),
                table.first().map_or(0, |s| s.base)
            ))
        })
    }

    pub(crate) fn list(&self) -> Vec<Arc<Segment>> {
        self.table.read().clone()
    }

    /// Wraps a segment so that bytes left over from a recycled file's previous use read as zeros. Recovery needs this to find the
    /// log's end.
    pub(crate) fn mask_old_sectors(&self, segment: &Arc<Segment>) -> Arc<Segment> {
        if !segment.is_recycled {
            return segment.clone();
        }
        let file = self.recycled.mask_old_sectors(&segment.file, segment.base);
        Arc::new(Segment { file, ..**segment })
    }

    /// Physical offset just past the last byte of the last segment.
    pub(crate) fn end(&self) -> u64 {
        self.table.read().last().map_or(0, |s| s.end())
    }

    /// Prepares for appends at `end`, the log's end as found by recovery. Disk space that is already allocated beyond it is kept,
    /// because a full disk might not provide it again.
    pub(crate) fn resume_at(&self, end: u64) -> Result<(), StoreError> {
        let mut allocated_end = end;
        for segment in self.table.read().iter().filter(|segment| segment.end() > end) {
            // Finds how much of this segment, from its beginning, is allocated already.
            let len = segment.file.len();
            let allocated = match segment.file.allocated() {
                _ if segment.is_recycled => self.recycled.recorded_bytes(&*segment.file, segment.base),
                has if has >= len => len,
                has => has / ALLOCATION_BYTES * ALLOCATION_BYTES,
            };
            allocated_end = allocated_end.max(segment.base + allocated);
            if allocated < len {
                break;
            }
        }
        self.allocated_end.store(allocated_end, Ordering::SeqCst);
        self.allocate(end + 1)
    }

    /// Does the same as [`Self::allocate`] if `can_allocate` is true. Returns whether the space up to `end` is allocated.
    pub(crate) fn allocate_if(&self, can_allocate: bool, end: u64) -> Result<bool, StoreError> {
        if can_allocate {
            self.allocate(end)?;
        }
        Ok(self.allocated_end() >= end)
    }

    /// Allocates disk space for the log up to `end`, and creates missing segments.
    pub(crate) fn allocate(&self, end: u64) -> Result<(), StoreError> {
        if self.allocated_end() >= end {
            return Ok(());
        }
        let _changing = self.changing.lock();
        while self.allocated_end() < end {
            let from = self.allocated_end();
            if self.end() <= from {
                let base = from / self.segment_bytes * self.segment_bytes;
                let path = segment_path(&self.dir, base);
                self.recycled.remove(base, self.segment_bytes)?;
                let created = self.disk.create(&path, self.segment_bytes);
                let file = created.map_err(StoreError::io("create", &path))?;
                self.table.write().push(Arc::new(Segment { file, base, is_recycled: false }));
            }
            let segment = self.segment_at(from)?;
            let (file, position) = (&segment.file, from - segment.base);
            let piece_end = (position / ALLOCATION_BYTES + 1) * ALLOCATION_BYTES;
            let len = piece_end.min(self.segment_bytes) - position;
            if segment.is_recycled {
                let durable = self.durable.load(Ordering::Relaxed);
                self.recycled.record_checksums(&**file, segment.base, from..from + len, durable)?;
            } else {
                file.allocate(position, len).map_err(StoreError::io("allocate space for", file.path()))?;
            }
            self.allocated_end.store(from + len, Ordering::SeqCst);
        }
        Ok(())
    }

    /// Makes the file of an expired segment the next segment. Returns `false` if it is not possible, because the file is still
    /// being read or an unused segment already exists.
    fn recycle(&self, mut expired: Arc<Segment>) -> Result<bool, StoreError> {
        let _changing = self.changing.lock();
        let base = self.end();
        let is_read =
            Arc::get_mut(&mut expired).is_none_or(|segment| Arc::get_mut(&mut segment.file).is_none());
        if is_read || self.allocated_end() <= base - self.segment_bytes {
            return Ok(false);
        }
        let (old, path) = (expired.file.path(), segment_path(&self.dir, base));
        self.recycled.add(base)?;
        self.disk.rename(old, &path).map_err(StoreError::io("rename", old))?;
        let file = self.disk.open(&path).map_err(StoreError::io("open", &path))?;
        self.table.write().push(Arc::new(Segment { file, base, is_recycled: true }));
        Ok(true)
    }

    /// Removes the last segment if it has a recycled file and the log has not reached it. This frees disk space.
    pub(crate) fn remove_spare_segment(&self) -> Result<(), StoreError> {
        let _changing = self.changing.lock();
        let last = self.table.read().last().cloned();
        match last.filter(|last| last.is_recycled && last.base >= self.allocated_end()) {
            Some(spare) => self.remove_last(spare.file.path()),
            None => Ok(()),
        }
    }

    fn remove_last(&self, path: &Path) -> Result<(), StoreError> {
        self.disk.remove(path).map_err(StoreError::io("remove", path))?;
        self.table.write().pop();
        self.allocated_end.fetch_min(self.end(), Ordering::SeqCst);
        Ok(())
    }

    /// Removes the segments from `physical_offset` on, durably. The last segment is removed first, so a crash leaves a prefix of
    /// the log. The first segment always stays.
    pub(crate) fn remove_from(&self, physical_offset: u64) -> Result<(), StoreError> {
        let _changing = self.changing.lock();
        loop {
            let path = match self.table.read().as_slice() {
                [_, .., last] if last.base >= physical_offset => last.file.path().to_owned(),
                _ => return Ok(()),
            };
            self.remove_last(&path)?;
        }
    }

    /// Removes the segments before the one that begins at `start`, durably and oldest first. Current readers can continue to use
    /// them. If `may_recycle` is true, the file of a removed segment may become the next segment.
    pub(crate) fn remove_below(&self, start: u64, may_recycle: bool) -> Result<(), StoreError> {
        self.remove_leftover_files()?;
        loop {
            // The lock is released before the file is removed, because that takes a long time and the writer may need a new
            // segment.
            let first = {
                let mut table = self.table.write();
                if table.len() < 2 || table[0].base >= start {
                    return Ok(());
                }
                table.remove(0)
            };
            let path = first.file.path().to_owned();
            // Recycling updates the file that lists the recycled segments. If the disk is too full for that, the segment is
            // deleted instead.
            let is_recycled = may_recycle
                && self.recycle(first).or_else(|e| if e.is_disk_full() { Ok(false) } else { Err(e) })?;
            if !is_recycled {
                self.disk.remove(&path).map_err(StoreError::io("remove", &path))?;
            }
        }
    }

    /// Deletes the files before the first segment, which a failed removal has left. They have to go before any later file,
    /// because startup takes a gap between two segments for corruption.
    fn remove_leftover_files(&self) -> Result<(), StoreError> {
        for path in self.disk.list(&self.dir).map_err(StoreError::io("list", &self.dir))? {
            if base_of(&path, self.segment_bytes).is_ok_and(|base| base < self.start()) {
                self.disk.remove(&path).map_err(StoreError::io("remove", &path))?;
            }
        }
        Ok(())
    }

    /// Returns the physical offset of the first segment in `dir`, if there is one.
    pub(crate) fn first_in(
        disk: &dyn Disk,
        dir: &Path,
        segment_bytes: u64,
    ) -> Result<Option<u64>, StoreError> {
        let files = disk.list(dir).map_err(StoreError::io("list", dir))?;
        let first = files.iter().find(|path| path.extension().is_none());
        first.map(|path| base_of(path, segment_bytes)).transpose()
    }

    /// Returns the physical offset at which the last sync has ended.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Relaxed)
    }

    /// Makes the bytes between two physical offsets durable.
    pub(crate) fn sync(&self, from: u64, to: u64) -> Result<(), StoreError> {
        let changed: Vec<_> =
            self.table.read().iter().filter(|s| s.end() > from && s.base < to).cloned().collect();
        changed.iter().try_for_each(|s| s.file.sync().map_err(StoreError::io("sync", s.file.path())))?;
        self.durable.store(to, Ordering::Relaxed);
        Ok(())
    }
}

fn segment_path(dir: &Path, base: u64) -> PathBuf {
    dir.join(format!("{base:020}"))
}

/// Parses the physical offset of a segment's first byte from its file name.
fn base_of(path: &Path, segment_bytes: u64) -> Result<u64, StoreError> {
    let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
    let digits = name.len() == 20 && name.bytes().all(|b| b.is_ascii_digit());
    let possible =
        |base: &u64| digits && base.checked_add(segment_bytes).is_some_and(|end| end <= i64::MAX as u64);
    name.parse().ok().filter(possible).ok_or_else(|| {
        StoreError::Illegal(format!(
            "{} is not a segment of the log: its name is not a physical offset",
            path.display()
        ))
    })
}

/// Bytes of the log, borrowed from a mapped segment. A clone is cheap, and keeps the segment's map alive.
#[derive(Clone)]
pub struct LogSlice {
    source: SliceSource,
    start: usize,
    end: usize,
}

#[derive(Clone)]
enum SliceSource {
    Segment(Arc<Segment>),
    /// A physical offset, and records that have left the log.
    Copy(Arc<(u64, bytes::Bytes)>),
}

impl LogSlice {
    /// Returns `len` bytes from `physical_offset` on, or `None` if they are not within the segment.
    pub(crate) fn new(segment: Arc<Segment>, physical_offset: u64, len: usize) -> Option<Self> {
        let start = usize::try_from(physical_offset.checked_sub(segment.base)?).ok()?;
        let end = start.checked_add(len)?;
        (end as u64 <= segment.file.len()).then_some(Self {
            source: SliceSource::Segment(segment),
            start,
            end,
        })
    }

    /// Wraps records that were read from outside the log. Only the first has to be from `physical_offset`.
    pub fn of_copy(physical_offset: u64, records: bytes::Bytes) -> Self {
        Self { start: 0, end: records.len(), source: SliceSource::Copy(Arc::new((physical_offset, records))) }
    }

    /// Returns true if the bytes take memory of the process, instead of the page cache.
    pub fn is_copy(&self) -> bool {
        matches!(self.source, SliceSource::Copy(_))
    }

    pub(crate) fn segment(&self) -> &Arc<Segment> {
        match &self.source {
            SliceSource::Segment(segment) => segment,
            SliceSource::Copy(_) => unreachable!("the store asks only slices that it has taken from the log"),
        }
    }

    /// Physical offset of the first byte.
    pub fn physical_offset(&self) -> u64 {
        let base = match &self.source {
            SliceSource::Segment(segment) => segment.base,
            SliceSource::Copy(copy) => copy.0,
        };
        base + self.start as u64
    }

    /// Returns other bytes of the same segment, or `None` if they are not within it.
    pub(crate) fn slice_of_same_segment(&self, physical_offset: u64, len: usize) -> Option<Self> {
        Self::new(self.segment().clone(), physical_offset, len)
    }

    pub fn len(&self) -> usize {
        self.end - self.start
    }

    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Returns a part of the slice.
    ///
    /// # Panics
    /// The range is not within the slice.
    pub fn slice(&self, range: std::ops::Range<usize>) -> Self {
        assert!(
            range.start <= range.end && range.end <= self.end - self.start,
            "{range:?} of {} bytes",
            self.end - self.start
        );
        Self { source: self.source.clone(), start: self.start + range.start, end: self.start + range.end }
    }
}

impl AsRef<[u8]> for LogSlice {
    fn as_ref(&self) -> &[u8] {
        match &self.source {
            SliceSource::Segment(segment) => &segment.file.bytes()[self.start..self.end],
            SliceSource::Copy(copy) => &copy.1[self.start..self.end],
        }
    }
}

impl std::ops::Deref for LogSlice {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        self.as_ref()
    }
}

impl fmt::Debug for LogSlice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LogSlice({}+{})", self.physical_offset(), self.end - self.start)
    }
}

impl From<LogSlice> for bytes::Bytes {
    fn from(slice: LogSlice) -> Self {
        bytes::Bytes::from_owner(slice)
    }
}
