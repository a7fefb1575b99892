//! An in-memory disk, and a scheduler that runs background workers without threads. A worker is a step function: it is called
//! repeatedly, and each call (a step) does a part of the work.

use std::any::Any;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Clock, Disk, DiskFile, DiskUsage, Job, Next, Step, Threads, Worker, World, memory_file};

/// A background worker that was asked to stop must end within this many steps.
const STEPS_PER_JOIN_MAX: usize = 10_000;

/// A disk in memory: its files by path. Clones of this value share the same files.
#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk(Arc<Mutex<BTreeMap<PathBuf, FileContent>>>);

/// A file that remembers the end of the data written to it. Asking the operating system for this position each time would take
/// most of the fuzzer's time.
#[derive(Debug)]
struct MemoryFile {
    file: Arc<dyn DiskFile>,
    written_end: AtomicU64,
}

impl MemoryFile {
    fn create(path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Self { file: memory_file(path, len)?, written_end: AtomicU64::new(0) }))
    }

    fn extend_written_end(&self, position: u64, len: usize) {
        self.written_end.fetch_max(position + len as u64, Ordering::Relaxed);
    }
}

impl DiskFile for MemoryFile {
    fn path(&self) -> &Path {
        self.file.path()
    }

    fn len(&self) -> u64 {
        self.file.len()
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(position, bytes)?;
        self.extend_written_end(position, bytes.len());
        Ok(())
    }

    fn write_vectored_at(&self, position: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        self.file.write_vectored_at(position, pieces)?;
        self.extend_written_end(position, pieces.iter().map(|piece| piece.len()).sum());
        Ok(())
    }

    fn bytes(&self) -> &[u8] {
        self.file.bytes()
    }

    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file.read_at(position, bytes)
    }

    fn in_memory(&self, position: u64, len: u64) -> u64 {
        self.file.in_memory(position, len)
    }

    fn allocate(&self, _position: u64, _len: u64) -> io::Result<()> {
        Ok(())
    }

    fn allocated(&self) -> u64 {
        0
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()> {
        // Only the part before `written_end` has to be overwritten, because the rest of the file is still zero.
        let fits = self
            .written_end
            .load(Ordering::Relaxed)
            .min(position.saturating_add(len))
            .saturating_sub(position);
        self.file.write_at(position, &vec![0; fits as usize])
    }

    fn next_data(&self, position: u64) -> io::Result<Option<std::ops::Range<u64>>> {
        let end = self.written_end.load(Ordering::Relaxed);
        Ok((position < end).then_some(position..end))
    }
}

/// The content of one file on the disk in memory.
#[derive(Clone, Debug)]
enum FileContent {
    File(Arc<dyn DiskFile>),
    /// A small file that is only read and written as a whole, through `Disk::read` and `Disk::replace`.
    Small(Vec<u8>),
}

/// A sparse copy of a file: its length, and pieces of data with their offsets. All other bytes are zero.
#[derive(Clone, Debug)]
pub(crate) struct FileImage {
    len: u64,
    pieces: Vec<(u64, Vec<u8>)>,
    is_small: bool,
}

impl FileImage {
    /// Creates the image of a file of `len` bytes that starts with `start` and continues with zeros.
    pub(crate) fn new(len: u64, start: &[u8]) -> Self {
        let start = &start[..start.len().min(len as usize)];
        Self { len, pieces: vec![(0, start.to_vec())], is_small: false }
    }

    /// Creates the image of a file that is read and written as a whole ([`FileContent::Small`]).
    pub(crate) fn new_small(content: &[u8]) -> Self {
        Self { is_small: true, ..Self::new(content.len() as u64, content) }
    }

    /// Replaces bytes at an offset. Bytes beyond the file's length are ignored.
    pub(crate) fn write(&mut self, at: u64, bytes: &[u8]) {
        let at = at.min(self.len);
        let fits = bytes.len().min((self.len - at) as usize);
        self.pieces.push((at, bytes[..fits].to_vec()));
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the bytes up to the end of the last written piece.
    pub(crate) fn written_bytes(&self) -> Vec<u8> {
        let end = self.pieces.iter().map(|(at, piece)| *at as usize + piece.len()).max();
        let mut data = vec![0; end.unwrap_or(0)];
        for (at, piece) in &self.pieces {
            data[*at as usize..][..piece.len()].copy_from_slice(piece);
        }
        data
    }

    fn to_file_content(&self, path: &Path) -> io::Result<FileContent> {
        if self.is_small {
            let mut data = self.written_bytes();
            data.resize(self.len as usize, 0);
            return Ok(FileContent::Small(data));
        }
        let file = MemoryFile::create(path, self.len)?;
        for (at, piece) in &self.pieces {
            file.write_at(*at, piece)?;
        }
        Ok(FileContent::File(file))
    }
}

/// Copies the pages of a file that contain any byte other than zero.
fn read_image(file: &dyn DiskFile) -> io::Result<FileImage> {
    const PAGE_BYTES: u64 = 4096;
    let (mut pieces, mut at) = (Vec::new(), 0);
    while let Some(data) = file.next_data(at)?.filter(|data| data.start < file.len()) {
        let start = data.start / PAGE_BYTES * PAGE_BYTES;
        let end = (start + PAGE_BYTES).min(file.len());
        let page = &file.bytes()[start as usize..end as usize];
        if let Some(last) = page.iter().rposition(|byte| *byte != 0) {
            pieces.push((start, page[..=last].to_vec()));
        }
        at = end;
    }
    Ok(FileImage { len: file.len(), pieces, is_small: false })
}

impl MemoryDisk {
    pub(crate) fn new(images: &BTreeMap<PathBuf, FileImage>) -> io::Result<Self> {
        let files = images.iter().map(|(path, image)| Ok((path.clone(), image.to_file_content(path)?)));
        Ok(Self(Arc::new(Mutex::new(files.collect::<io::Result<_>>()?))))
    }

    /// Returns a copy of every file's contents, by path.
    pub(crate) fn images(&self) -> io::Result<BTreeMap<PathBuf, FileImage>> {
        let image = |content: &FileContent| match content {
            FileContent::File(file) => read_image(&**file),
            FileContent::Small(bytes) => Ok(FileImage::new_small(bytes)),
        };
        self.0.lock().iter().map(|(path, content)| Ok((path.clone(), image(content)?))).collect()
    }
}

impl Disk for MemoryDisk {
    fn usage(&self, _: &Path) -> io::Result<DiskUsage> {
        Ok(DiskUsage::EMPTY)
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.0.lock();
        let file = match files.get(path) {
            Some(FileContent::File(file)) => return Ok(file.clone()),
            Some(FileContent::Small(bytes)) => {
                let file = MemoryFile::create(path, bytes.len() as u64)?;
                file.write_at(0, bytes)?;
                file
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        files.insert(path.to_owned(), FileContent::File(file.clone()));
        Ok(file)
    }

    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let mut files = self.0.lock();
        if files.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = MemoryFile::create(path, len)?;
        files.insert(path.to_owned(), FileContent::File(file.clone()));
        Ok(file)
    }

    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.0.lock().remove(path);
        self.create(path, len)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.0.lock();
        let children =
            files.keys().filter_map(|path| Some(dir.join(path.strip_prefix(dir).ok()?.iter().next()?)));
        let mut found: Vec<PathBuf> = children.collect();
        found.dedup();
        Ok(found)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.0.lock();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.lock().remove(path).map(drop).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn remove_all(&self, dir: &Path) -> io::Result<()> {
        self.0.lock().retain(|path, _| !path.starts_with(dir));
        Ok(())
    }

    fn lock(&self, _path: &Path) -> io::Result<Option<Box<dyn Any + Send>>> {
        Ok(Some(Box::new(())))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().get(path).map(|content| match content {
            FileContent::File(file) => file.bytes().to_vec(),
            FileContent::Small(bytes) => bytes.clone(),
        }))
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.0.lock().insert(path.to_owned(), FileContent::Small(content.to_vec()));
        Ok(())
    }
}

/// A scheduler whose background workers run only when a caller joins one of them or calls [`ManualScheduler::run_steps`]. It also
/// serves as a clock, which stands still.
#[derive(Clone, Default)]
pub(crate) struct ManualScheduler(Arc<Mutex<Vec<StepSlot>>>);

/// A background worker's step function, or `None` while the step runs and after the worker has ended.
type StepSlot = Option<Box<dyn Step>>;

/// Handle of the background worker whose step function is at `index` in the scheduler's list.
#[derive(Debug)]
struct StepWorker {
    scheduler: ManualScheduler,
    index: usize,
}

impl std::fmt::Debug for ManualScheduler {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ManualScheduler")
    }
}

impl ManualScheduler {
    /// Returns a `World` (the interface to the operating system) that uses this scheduler and the given disk.
    pub(crate) fn create_world(&self, disk: MemoryDisk) -> World {
        World {
            disk: Arc::new(disk),
            clock: Arc::new(self.clone()),
            threads: Arc::new(self.clone()),
            ..World::system()
        }
    }

    /// Calls each worker's step function a few times.
    pub(crate) fn run_steps(&self) {
        const STEP_ROUNDS: usize = 8;
        for _ in 0..STEP_ROUNDS {
            let count = self.0.lock().len();
            for index in 0..count {
                self.run_step(index);
            }
        }
    }

    /// Calls the step function of worker number `index` once. Returns `Next::End` if the worker has ended or is already running.
    fn run_step(&self, index: usize) -> Next {
        let Some(mut step) = self.0.lock()[index].take() else { return Next::End };
        let next = step.step();
        if next != Next::End {
            self.0.lock()[index] = Some(step);
        }
        next
    }
}

impl Clock for ManualScheduler {
    fn now_ms(&self) -> i64 {
        1_700_000_000_000
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

impl Threads for ManualScheduler {
    fn start(&self, _name: &'static str, step: Box<dyn Step>) -> io::Result<Arc<dyn Worker>> {
        let mut steps = self.0.lock();
        steps.push(Some(step));
        Ok(Arc::new(StepWorker { scheduler: self.clone(), index: steps.len() - 1 }))
    }

    fn block(&self, job: Job) {
        job();
    }
}

impl Worker for StepWorker {
    fn wake(&self) {}

    fn join(&self) {
        let ended = (0..STEPS_PER_JOIN_MAX).any(|_| {
            let ended = self.scheduler.run_step(self.index) == Next::End;
            // This worker might be waiting for one that was started earlier, so run one step of each earlier worker too.
            if !ended {
                (0..self.index).for_each(|other| _ = self.scheduler.run_step(other));
            }
            ended
        });
        assert!(ended, "a background step did not end after it was asked to");
    }
}
