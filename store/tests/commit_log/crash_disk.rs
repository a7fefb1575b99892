//! A disk that simulates crashes and failures.
//!
//! The current data is in real files, so that it can be mapped. For each sector, the disk keeps every version that was written
//! since the last sync. A crash leaves one of these versions or the durable one, independently for each sector. A file that was
//! created without a sync may be missing or empty afterwards.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raftmq_world::{Disk, DiskFile, DiskUsage, OsDisk};

/// The size of a sector in bytes.
const SECTOR: usize = 512;
type Sector = [u8; SECTOR];

/// The durable sectors of a file, and the later versions of each sector. Sectors that are not listed are zeros.
#[derive(Clone, Debug, Default)]
struct Sectors {
    len: u64,
    /// True if a crash can make the file empty.
    may_be_empty: bool,
    /// Directories that have to be synced before the file is sure to survive a crash.
    unsynced: BTreeSet<PathBuf>,
    durable: BTreeMap<u64, Vec<u8>>,
    dirty: BTreeMap<u64, Vec<Sector>>,
}

impl Sectors {
    fn make_durable(&mut self) {
        self.may_be_empty = false;
        for (sector, versions) in std::mem::take(&mut self.dirty) {
            self.durable.insert(sector, versions[versions.len() - 1].to_vec());
        }
    }
}

/// All files by their path below the root.
type Files = HashMap<PathBuf, Sectors>;

/// The content of the disk at some moment, and the watermark at that moment. The watermark is a number that the test maintains to
/// say which data must survive a crash, such as the count of acknowledged entries. The disk does not interpret it.
#[derive(Clone, Debug)]
pub(crate) struct DiskImage {
    files: Files,
    pub(crate) watermark: u64,
}

/// Selects which disk operations fail.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    pub(crate) sync: bool,
    pub(crate) create: bool,
    pub(crate) write: bool,
    /// Writes to files of the index.
    pub(crate) write_index: bool,
    /// Atomic replacements of small files.
    pub(crate) replace: bool,
    /// Reads from segments of the log.
    pub(crate) read: bool,
    /// The disk usage that is reported in place of the real one.
    pub(crate) usage: Option<DiskUsage>,
}

#[derive(Debug, Default)]
struct State {
    files: Files,
    /// The number of changes so far: writes, syncs, and creations and removals of files.
    changes: u64,
    capture_at: Option<u64>,
    captured: Option<DiskImage>,
    faults: Faults,
}

#[derive(Debug)]
struct SharedState {
    root: PathBuf,
    state: Mutex<State>,
    watermark: AtomicU64,
}

#[derive(Clone, Debug)]
pub(crate) struct CrashDisk {
    shared: Arc<SharedState>,
}

#[derive(Debug)]
struct CrashFile {
    inner: Arc<dyn DiskFile>,
    name: PathBuf,
    shared: Arc<SharedState>,
}

/// A random generator that returns the same numbers for the same seed.
pub(crate) struct SeededRandom(pub(crate) u64);

impl SeededRandom {
    /// Returns a random number in `0..limit`.
    pub(crate) fn below(&mut self, limit: usize) -> usize {
        // xorshift64*, by Marsaglia and Vigna.
        let mut x = self.0 | 1;
        x ^= x >> 12;
        x ^= x << 25;
        x ^= x >> 27;
        self.0 = x;
        ((x.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) % limit as u64) as usize
    }
}

impl CrashDisk {
    pub(crate) fn new(root: &Path) -> Self {
        let shared =
            SharedState { root: root.to_owned(), state: Mutex::default(), watermark: AtomicU64::new(0) };
        Self { shared: Arc::new(shared) }
    }

    /// Creates a disk in `root` as a crash would leave `image`: all durable data, and a random part of the unsynced data.
    pub(crate) fn after_crash(root: &Path, image: DiskImage, random: &mut SeededRandom) -> Self {
        // Some crashes lose all unsynced data, others nearly nothing.
        let survives = random.below(5);
        Self::with_survivors(root, image, |_, _, versions| {
            let chosen = random.below(versions);
            (random.below(4) < survives).then_some(chosen)
        })
    }

    /// Creates a disk in `root` with the data of `image` after a crash. `survivor` gets the file, position and number of versions
    /// of each unsynced sector, and returns the version that survives; `None` for the durable one.
    pub(crate) fn with_survivors(
        root: &Path,
        image: DiskImage,
        mut survivor: impl FnMut(&Path, u64, usize) -> Option<usize>,
    ) -> Self {
        let disk = Self::new(root);
        let mut files = image.files.into_iter().collect::<Vec<_>>();
        files.sort_by(|a, b| a.0.cmp(&b.0));
        for (name, mut sectors) in files {
            if !std::mem::take(&mut sectors.unsynced).is_empty() && survivor(&name, 0, 1).is_none() {
                continue;
            }
            if sectors.may_be_empty && survivor(&name, 0, 1).is_none() {
                sectors = Sectors::default();
            }
            sectors.may_be_empty = false;
            for (sector, versions) in std::mem::take(&mut sectors.dirty) {
                if let Some(version) = survivor(&name, sector * SECTOR as u64, versions.len()) {
                    sectors.durable.insert(sector, versions[version].to_vec());
                }
            }
            let path = root.join(&name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let file = File::create(&path).unwrap();
            for (sector, bytes) in &sectors.durable {
                file.write_all_at(bytes, sector * SECTOR as u64).unwrap();
            }
            file.set_len(sectors.len).unwrap();
            disk.shared.state.lock().files.insert(name, sectors);
        }
        disk
    }

    /// Lets `changes` more changes happen, then captures an image just before the next one. [`Self::take_captured`] returns it.
    pub(crate) fn capture_after(&self, changes: u64) {
        let mut state = self.shared.state.lock();
        state.capture_at = Some(state.changes + changes);
    }

    pub(crate) fn take_captured(&self) -> Option<DiskImage> {
        self.shared.state.lock().captured.take()
    }

    /// Returns an image of the current content.
    pub(crate) fn capture(&self) -> DiskImage {
        let state = self.shared.state.lock();
        DiskImage { files: state.files.clone(), watermark: self.watermark() }
    }

    pub(crate) fn watermark(&self) -> u64 {
        self.shared.watermark.load(Ordering::SeqCst)
    }

    /// Raises the watermark, which is copied into each image of the disk.
    pub(crate) fn raise_watermark(&self, to: u64) {
        self.shared.watermark.fetch_max(to, Ordering::SeqCst);
    }

    pub(crate) fn lower_watermark(&self, to: u64) {
        self.shared.watermark.fetch_min(to, Ordering::SeqCst);
    }

    pub(crate) fn set_faults(&self, faults: Faults) {
        self.shared.state.lock().faults = faults;
    }
}

impl SharedState {
    fn relative_path(&self, path: &Path) -> PathBuf {
        path.strip_prefix(&self.root).unwrap().to_owned()
    }

    /// Runs `change` under the disk's lock, first capturing an image if one is due. If `fails` selects an active fault, returns
    /// an I/O error instead.
    fn change<T>(
        &self,
        fails: impl Fn(&Faults) -> bool,
        change: impl FnOnce(&mut Files) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        if fails(&state.faults) {
            return Err(io::Error::from_raw_os_error(if state.faults.sync { 5 } else { 28 }));
        }
        if state.capture_at == Some(state.changes) {
            let watermark = self.watermark.load(Ordering::SeqCst);
            state.captured = Some(DiskImage { files: state.files.clone(), watermark });
            state.capture_at = None;
        }
        state.changes += 1;
        change(&mut state.files)
    }
}

impl CrashFile {
    /// Runs `write`, and records the new content of each affected sector as an unsynced version.
    fn write(&self, position: u64, len: u64, write: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let is_index = self.name.starts_with("index");
        self.shared.change(
            |faults| faults.write || faults.write_index && is_index,
            |files| {
                write()?;
                // A removed file can still be written by those who have it open, but a crash leaves nothing of it.
                let Some(sectors) = files.get_mut(&self.name) else { return Ok(()) };
                for sector in position / SECTOR as u64..(position + len).div_ceil(SECTOR as u64) {
                    let mut version = [0; SECTOR];
                    let at = sector as usize * SECTOR;
                    let bytes = &self.inner.bytes()[at..self.inner.bytes().len().min(at + SECTOR)];
                    version[..bytes.len()].copy_from_slice(bytes);
                    sectors.dirty.entry(sector).or_default().push(version);
                }
                Ok(())
            },
        )
    }
}

impl DiskFile for CrashFile {
    fn path(&self) -> &Path {
        self.inner.path()
    }

    fn len(&self) -> u64 {
        self.inner.len()
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.write(position, bytes.len() as u64, || self.inner.write_at(position, bytes))
    }

    fn write_vectored_at(&self, position: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        let len: usize = pieces.iter().map(|p| p.len()).sum();
        self.write(position, len as u64, || self.inner.write_vectored_at(position, pieces))
    }

    fn bytes(&self) -> &[u8] {
        self.inner.bytes()
    }

    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        if self.shared.state.lock().faults.read && self.name.starts_with("commitlog") {
            return Err(io::Error::from_raw_os_error(5));
        }
        self.inner.read_at(position, bytes)
    }

    fn in_memory(&self, position: u64, len: u64) -> u64 {
        self.inner.in_memory(position, len)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.shared.change(|faults| faults.create, |_| self.inner.allocate(position, len))
    }

    fn allocated(&self) -> u64 {
        self.inner.allocated()
    }

    fn sync(&self) -> io::Result<()> {
        self.shared.change(
            |faults| faults.sync,
            |files| {
                files.get_mut(&self.name).into_iter().for_each(Sectors::make_durable);
                Ok(())
            },
        )
    }

    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()> {
        self.write(position, len, || self.inner.write_zeros(position, len))
    }

    fn next_data(&self, position: u64) -> io::Result<Option<std::ops::Range<u64>>> {
        self.inner.next_data(position)
    }
}

impl Disk for CrashDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let inner = OsDisk.open(path)?;
        Ok(Arc::new(CrashFile { inner, name: self.shared.relative_path(path), shared: self.shared.clone() }))
    }

    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.shared.change(
            |faults| faults.create,
            |files| {
                fs::create_dir_all(path.parent().unwrap())?;
                File::create(path)?.set_len(len)?;
                files.insert(self.shared.relative_path(path), Sectors { len, ..Sectors::default() });
                Ok(())
            },
        )?;
        self.open(path)
    }

    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let create = |files: &mut Files| {
            let dirs = || path.ancestors().skip(1).take_while(|dir| dir.starts_with(&self.shared.root));
            let missing = dirs().filter(|dir| !dir.exists()).filter_map(Path::parent);
            let above = dirs().take(1).chain(missing).map(|dir| self.shared.relative_path(dir));
            let inherited = files.values().flat_map(|file| &file.unsynced).cloned();
            let name = self.shared.relative_path(path);
            let unsynced = above.chain(inherited.filter(|dir| name.starts_with(dir))).collect();
            fs::create_dir_all(path.parent().unwrap())?;
            File::create(path)?.set_len(len)?;
            files.insert(name, Sectors { len, may_be_empty: true, unsynced, ..Sectors::default() });
            Ok(())
        };
        self.shared.change(|faults| faults.create, create)?;
        self.open(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let sync = |files: &mut Files| {
            let dir = self.shared.relative_path(dir);
            files.values_mut().for_each(|file| file.unsynced.retain(|unsynced| *unsynced != dir));
            Ok(())
        };
        self.shared.change(|faults| faults.sync, sync)
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        let dir = self.shared.relative_path(dir);
        let sync = |files: &mut Files| {
            for (_, sectors) in files.iter_mut().filter(|(name, _)| name.starts_with(&dir)) {
                sectors.make_durable();
                sectors.unsynced.clear();
            }
            Ok(())
        };
        self.shared.change(|faults| faults.sync, sync)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        OsDisk.list(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let rename = |files: &mut Files| {
            fs::rename(from, to)?;
            let file = files.remove(&self.shared.relative_path(from)).unwrap();
            files.insert(self.shared.relative_path(to), file);
            Ok(())
        };
        self.shared.change(|faults| faults.create, rename)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let remove = |files: &mut Files| {
            files.remove(&self.shared.relative_path(path));
            fs::remove_file(path)
        };
        self.shared.change(|_| false, remove)
    }

    fn remove_all(&self, dir: &Path) -> io::Result<()> {
        let remove = |files: &mut Files| {
            files.retain(|name, _| !name.starts_with(self.shared.relative_path(dir)));
            if dir.exists() { fs::remove_dir_all(dir) } else { Ok(()) }
        };
        self.shared.change(|_| false, remove)
    }

    fn usage(&self, dir: &Path) -> io::Result<DiskUsage> {
        let usage = self.shared.state.lock().faults.usage;
        usage.map_or_else(|| OsDisk.usage(dir), Ok)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Any + Send>>> {
        OsDisk.lock(path)
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        OsDisk.read(path)
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let replace = |files: &mut Files| {
            fs::create_dir_all(path.parent().unwrap())?;
            fs::write(path, content)?;
            let durable = (0..).zip(content.chunks(SECTOR).map(<[u8]>::to_vec)).collect();
            let sectors = Sectors { len: content.len() as u64, durable, ..Sectors::default() };
            files.insert(self.shared.relative_path(path), sectors);
            Ok(())
        };
        self.shared.change(|faults| faults.write || faults.replace, replace)
    }
}
