//! A simulated machine, with clocks and a disk that knows which data is durable. It outlives the processes on it.
//!
//! The disk keeps several versions of each sector that was written since the last sync. After a power loss each sector has,
//! independently of all others, one of these versions, its last durable content, or a mix of both (a torn write). After a process
//! was killed, all data is still there.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::future::Future;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Disk, DiskFile, DiskUsage, InodeUsage, Random, memory_file};

use crate::background::is_background;
use crate::space::{BLOCK_BYTES, Space, blocks_of};
use crate::time::MachineClock;

const SECTOR_BYTES: usize = 512;
/// At most this many unsynced versions of a sector are kept as candidates for its content after a power loss.
const SECTOR_VERSIONS_MAX: usize = 4;

type Sector = [u8; SECTOR_BYTES];

/// The range from which the duration of each sync is drawn at random.
#[derive(Clone, Copy, Debug)]
pub struct SyncLatency {
    /// The shortest duration of a sync.
    pub min: Duration,
    /// The longest duration of a sync.
    pub max: Duration,
}

impl Default for SyncLatency {
    fn default() -> Self {
        Self { min: Duration::from_micros(100), max: Duration::from_millis(3) }
    }
}

/// The current faults of a disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskFaults {
    /// The next sync fails, and the data that it should make durable may be lost.
    pub fails_next_sync: bool,
    /// The number of free bytes that the disk reports, if this is set.
    pub free_bytes: Option<u64>,
    /// If true, the disk refuses all writes that need more space. If false, writes succeed even if no bytes are reported as free:
    /// they use the space that members reserve for this case.
    pub is_full: bool,
}

/// The size of a disk, and the part of it that files of other programs take.
#[derive(Clone, Copy, Debug)]
pub struct DiskSize {
    /// The whole size of the disk in bytes.
    pub total: u64,
    /// The bytes that files of other programs take. If they take the whole disk, writes that need more space fail.
    pub other_files: u64,
}

/// A disk operation after which a machine can lose its power. The operation is complete by then, except for
/// [`HalfSync`](Self::HalfSync).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// A sync has made data durable.
    Sync,
    /// A sync has begun but not finished, so an arbitrary part of its data is durable.
    HalfSync,
    /// Zeros were written to a range.
    Zeros,
    /// A file was created.
    Create,
    /// A file was renamed.
    Rename,
    /// One or more files were removed.
    Remove,
    /// A small file was replaced.
    Replace,
}

impl DiskOp {
    pub const ALL: [Self; 7] =
        [Self::Sync, Self::HalfSync, Self::Zeros, Self::Create, Self::Rename, Self::Remove, Self::Replace];
}

/// A trigger that cuts the machine's power after a certain disk operation.
struct PowerLossTrigger {
    after_op: DiskOp,
    /// The number of operations of this type until the power loss.
    remaining: u64,
}

/// Called at once when a trigger causes a power loss.
type PowerLossCallback = Box<dyn Fn() + Send + Sync>;

/// Called with the path and the position before zeros are written to a file.
type ZerosCallback = Box<dyn Fn(&Machine, &Path, u64) + Send + Sync>;

/// The way in which a process ends, which determines what data remains on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEnd {
    /// Only the process was killed, so the disk keeps all data.
    Killed,
    /// The machine lost its power: writes that were not synced are lost, torn or kept.
    PowerLost,
}

/// The byte ranges of a file that were recently read or written, each with the time of the access.
type RecentUses = VecDeque<(Duration, Range<usize>)>;

/// Pages that a process has used stay in the page cache for at least this long. Cached pages are never corrupted. This matches
/// the time for which the store skips re-verifying a checksum that it has just verified.
const PAGE_CACHE_TIME_MIN: Duration = Duration::from_secs(10);

/// A simulated machine.
pub struct Machine {
    pub clock: Arc<MachineClock>,
    /// The simulated time to which the machine was last advanced, in ns.
    now: AtomicU64,
    random: Random,
    state: Mutex<MachineState>,
    on_power_loss: Mutex<Option<PowerLossCallback>>,
    on_zeros: Mutex<Option<ZerosCallback>>,
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Machine")
    }
}

#[derive(Default)]
struct MachineState {
    files: BTreeMap<PathBuf, DiskEntry>,
    /// Increases whenever a process starts or ends. A [`HostDisk`] with an older value belongs to a dead process, and its
    /// operations fail.
    incarnation: u64,
    locked: BTreeSet<PathBuf>,
    sync_latency: SyncLatency,
    faults: DiskFaults,
    /// The size of the disk. `None` if it never fills up by itself.
    size: Option<DiskSize>,
    /// The blocks and inodes. They make writes fail, whereas `size` is only reported.
    capacity: Option<Space>,
    /// The space that the files take; `None` if it has to be counted again.
    used: Option<Space>,
    /// The part of `capacity` that other programs take.
    other_files: Space,
    /// While this is set, other programs take all that is free beyond it, also what is freed later.
    left_by_others: Option<Space>,
    syncs: u64,
    renames: u64,
    power_loss_trigger: Option<PowerLossTrigger>,
    /// True if a trigger has caused a power loss.
    has_lost_power: bool,
}

/// A file on the disk.
#[derive(Clone)]
enum DiskEntry {
    File(Arc<File>),
    /// A small file, which is replaced as a whole and durable at once.
    Small(Vec<u8>),
}

struct File {
    /// The content that a process sees, including unsynced writes.
    live: Arc<dyn DiskFile>,
    sectors: Mutex<Sectors>,
    recent_uses: Mutex<RecentUses>,
    /// Ranges with allocated disk space, written or not.
    allocated: Mutex<Vec<Range<u64>>>,
    /// The numbers of the blocks that were allocated or written.
    blocks: Mutex<BTreeSet<u64>>,
}

/// The sectors of a file: their durable content (zeros if missing), and the versions that were written since the last sync.
#[derive(Clone, Debug, Default)]
struct Sectors {
    durable: BTreeMap<u64, Box<Sector>>,
    written: BTreeMap<u64, Vec<Sector>>,
    /// Directories that must be synced before the file is certain to survive a power loss.
    unsynced: BTreeSet<PathBuf>,
    /// True if a power loss may leave the file empty.
    may_be_empty: bool,
    /// The position after which only zeros were ever written.
    end: usize,
}

/// The content of a file. Most files are created with their full length and then filled from the start.
#[derive(Clone, Debug, Default)]
pub struct FileContent {
    /// The length of the file.
    pub len: usize,
    /// The first bytes of the file; the rest is zeros.
    pub bytes: Vec<u8>,
}

/// A copy of the files on a disk. The set contains the paths of the small files, which are always replaced as a whole.
#[derive(Clone, Debug, Default)]
pub struct DiskCopy(BTreeMap<PathBuf, FileContent>, BTreeSet<PathBuf>);

impl DiskCopy {
    /// Returns true if there are no files.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the files with their contents.
    pub fn files(&self) -> impl Iterator<Item = (&Path, &FileContent)> {
        self.0.iter().map(|(path, content)| (path.as_path(), content))
    }

    /// Returns the content of a file.
    pub(crate) fn content(&self, path: &Path) -> Option<&[u8]> {
        self.0.get(path).map(|content| &content.bytes[..])
    }

    /// Removes a file, or everything below a directory.
    pub(crate) fn remove(&mut self, path: &Path) {
        self.0.retain(|other, _| !other.starts_with(path));
    }

    fn add_small_file(&mut self, path: &Path, content: &[u8]) {
        self.0.insert(path.to_owned(), FileContent { len: content.len(), bytes: content.to_vec() });
        self.1.insert(path.to_owned());
    }
}

impl Machine {
    /// Creates a machine with an empty disk.
    pub fn new(random: Random) -> Arc<Self> {
        let (clock, state, on_loss) = (Arc::default(), Mutex::default(), Mutex::default());
        Arc::new(Self {
            clock,
            now: AtomicU64::default(),
            random,
            state,
            on_power_loss: on_loss,
            on_zeros: Mutex::default(),
        })
    }

    /// Sets the simulated time.
    pub(crate) fn advance(&self, now: Duration) {
        self.now.store(now.as_nanos() as u64, Ordering::Relaxed);
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.now.load(Ordering::Relaxed))
    }

    /// Returns a disk handle for a new process, and invalidates the handles and file locks of earlier processes.
    pub fn disk(self: &Arc<Self>) -> HostDisk {
        let mut state = self.state.lock();
        state.has_lost_power = false;
        state.incarnation += 1;
        state.locked.clear();
        HostDisk { machine: self.clone(), incarnation: state.incarnation }
    }

    /// Sets the duration of syncs.
    pub fn set_sync_latency(&self, sync_latency: SyncLatency) {
        self.state.lock().sync_latency = sync_latency;
    }

    /// Sets the faults of the disk.
    pub fn set_faults(&self, faults: DiskFaults) {
        self.state.lock().faults = faults;
    }

    /// Sets the size of the disk and the space that other files take.
    pub fn set_size(&self, size: Option<DiskSize>) {
        self.state.lock().size = size;
    }

    /// Returns the size of the disk and the space that other files take.
    pub fn size(&self) -> Option<DiskSize> {
        self.state.lock().size
    }

    /// Gives the disk a file system that refuses writes beyond this space.
    pub(crate) fn set_capacity(&self, capacity: Space) {
        self.state.lock().capacity = Some(capacity);
    }

    /// Lets other programs take all of the capacity but the space `left`. If they `keep_growing`, they also take whatever is freed
    /// later, before a process can use it again.
    pub(crate) fn add_other_files(&self, left: Space, keep_growing: bool) {
        let mut state = self.state.lock();
        state.left_by_others = Some(left);
        state.free();
        state.left_by_others = keep_growing.then_some(left);
    }

    pub(crate) fn remove_other_files(&self) {
        let mut state = self.state.lock();
        state.other_files = Space::default();
        state.left_by_others = None;
    }

    /// Returns the space that the files take on a disk with a capacity.
    pub(crate) fn used_space(&self) -> Space {
        self.state.lock().used()
    }

    /// Returns the disk usage.
    pub fn usage(&self) -> DiskUsage {
        self.state.lock().usage()
    }

    /// Cuts the machine's power after the `nth` operation of type `after_op` from now on, even if the process restarts in
    /// between.
    pub fn set_power_loss_trigger(&self, after_op: DiskOp, nth: u64) {
        self.state.lock().power_loss_trigger = Some(PowerLossTrigger { after_op, remaining: nth });
    }

    /// Cancels the power loss that was to follow a disk operation.
    pub fn clear_power_loss_trigger(&self) {
        self.state.lock().power_loss_trigger = None;
    }

    /// Sets a function that is called at once when a trigger causes a power loss.
    pub(crate) fn on_power_loss(&self, callback: impl Fn() + Send + Sync + 'static) {
        *self.on_power_loss.lock() = Some(Box::new(callback));
    }

    /// Sets a function that is called with the path and the position before zeros are written to a file.
    pub(crate) fn on_zeros(&self, callback: impl Fn(&Self, &Path, u64) + Send + Sync + 'static) {
        *self.on_zeros.lock() = Some(Box::new(callback));
    }

    /// Returns true if a trigger has caused a power loss. The caller still has to end the process.
    pub fn has_lost_power(&self) -> bool {
        self.state.lock().has_lost_power
    }

    /// Records a disk operation. Returns an error if it triggers a power loss.
    fn complete_op(&self, op: DiskOp) -> io::Result<()> {
        {
            let mut state = self.state.lock();
            let Some(trigger) = state.power_loss_trigger.as_mut().filter(|trigger| trigger.after_op == op)
            else {
                return Ok(());
            };
            trigger.remaining = trigger.remaining.saturating_sub(1);
            if trigger.remaining > 0 {
                return Ok(());
            }
            (state.power_loss_trigger, state.has_lost_power) = (None, true);
        }
        self.end_process(ProcessEnd::PowerLost);
        if let Some(callback) = &*self.on_power_loss.lock() {
            callback();
        }
        Err(process_ended_error())
    }

    /// Returns the number of syncs so far.
    pub fn sync_count(&self) -> u64 {
        self.state.lock().syncs
    }

    /// Returns the number of renamed files so far.
    pub fn rename_count(&self) -> u64 {
        self.state.lock().renames
    }

    /// Ends the process. Its further disk operations fail.
    pub fn end_process(&self, process_end: ProcessEnd) {
        let mut state = self.state.lock();
        state.incarnation += 1;
        for entry in state.files.values() {
            if let DiskEntry::File(file) = entry {
                file.recent_uses.lock().clear();
            }
        }
        if process_end == ProcessEnd::PowerLost {
            // The part of the unsynced data that survives varies at random, from zero to four quarters.
            let copy = self.after_power_loss(&state.files, self.random.below(5));
            state.replace_files(&copy);
        }
    }

    /// Returns the files that are certain to survive a power loss.
    pub fn durable_files(&self) -> DiskCopy {
        self.after_power_loss(&self.state.lock().files, 0)
    }

    /// Like [`Self::durable_files`], but copies only one file.
    pub(crate) fn durable_copy_of(&self, path: &Path) -> DiskCopy {
        let file = self.state.lock().files.get(path).map(|entry| (path.to_owned(), entry.clone()));
        self.after_power_loss(&file.into_iter().collect(), 0)
    }

    /// Returns the files after a power loss. Each unsynced sector or new file survives with a probability of `surviving_quarters`
    /// / 4.
    fn after_power_loss(&self, files: &BTreeMap<PathBuf, DiskEntry>, surviving_quarters: u64) -> DiskCopy {
        let chance = || surviving_quarters > 0 && self.random.below(4) < surviving_quarters;
        let mut copy = DiskCopy::default();
        for (path, entry) in files {
            let file = match entry {
                DiskEntry::Small(content) => {
                    copy.add_small_file(path, content);
                    continue;
                }
                DiskEntry::File(file) => file,
            };
            let sectors = file.sectors.lock();
            if !sectors.unsynced.is_empty() && !chance() {
                continue;
            }
            let len = if sectors.may_be_empty && !chance() { 0 } else { file.live.len() as usize };
            let filled = sectors.end.min(len);
            let mut content = FileContent { len, bytes: vec![0; filled] };
            let mut put = |number: u64, bytes: &Sector| {
                let at = number as usize * SECTOR_BYTES;
                if at < filled {
                    let end = (at + SECTOR_BYTES).min(filled);
                    content.bytes[at..end].copy_from_slice(&bytes[..end - at]);
                }
            };
            sectors.durable.iter().for_each(|(number, bytes)| put(*number, bytes));
            for (number, versions) in &sectors.written {
                if !chance() {
                    continue;
                }
                let mut bytes = versions[self.random.below(versions.len() as u64) as usize];
                if self.random.below(8) == 0 {
                    // This is a torn write: the rest of the sector has its old content.
                    let intact_len = self.random.below(SECTOR_BYTES as u64) as usize;
                    let before = sectors.durable.get(number).map_or([0; SECTOR_BYTES], |before| **before);
                    bytes[intact_len..].copy_from_slice(&before[intact_len..]);
                }
                put(*number, &bytes);
            }
            copy.0.insert(path.clone(), content);
        }
        copy
    }

    /// Changes durable bytes of a file as a defective disk does, without any notice to the process that has it open. Sectors in
    /// the page cache do not change: those that were written since the last sync or used recently. Returns true if anything
    /// changed.
    pub fn corrupt_file(&self, path: &Path, position: u64, bytes: &[u8]) -> bool {
        match self.state.lock().files.get_mut(path) {
            Some(DiskEntry::File(file)) => file.corrupt(position as usize, bytes, self.now()),
            Some(DiskEntry::Small(content)) => {
                let end = content.len().min(position as usize + bytes.len());
                let Some(range) = content.get_mut(position as usize..end) else { return false };
                let has_changed = range != &bytes[..range.len()];
                range.copy_from_slice(&bytes[..range.len()]);
                has_changed
            }
            None => false,
        }
    }

    /// Returns all files as a process sees them.
    pub fn copy_files(&self) -> DiskCopy {
        let state = self.state.lock();
        let mut copy = DiskCopy::default();
        for (path, entry) in &state.files {
            match entry {
                DiskEntry::File(file) => {
                    let content =
                        FileContent { len: file.live.len() as usize, bytes: file.filled().to_vec() };
                    copy.0.insert(path.clone(), content);
                }
                DiskEntry::Small(content) => copy.add_small_file(path, content),
            }
        }
        copy
    }

    /// Replaces all files on the disk. Only use this while the machine has no process.
    pub fn replace_files(&self, copy: &DiskCopy) {
        self.state.lock().replace_files(copy);
    }

    /// Returns a random duration for a sync. The same durations simulate the time that background threads spend working.
    pub(crate) fn draw_sync_time(&self) -> Duration {
        let SyncLatency { min: sync_min, max: sync_max } = self.state.lock().sync_latency;
        let spread = sync_max.saturating_sub(sync_min).as_nanos() as u64;
        sync_min + Duration::from_nanos(self.random.below(spread + 1))
    }

    /// Simulates the duration of a sync, during which the calling thread is blocked. Returns an error if
    /// [`DiskFaults::fails_next_sync`] was set.
    fn simulate_sync(&self) -> io::Result<()> {
        if !is_background() {
            block_process(self.draw_sync_time());
        }
        let mut state = self.state.lock();
        state.syncs += 1;
        if std::mem::take(&mut state.faults.fails_next_sync) {
            return Err(io::Error::other("the disk failed"));
        }
        Ok(())
    }
}

fn process_ended_error() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the process has ended")
}

/// Advances the clock of this process alone, as if its thread were blocked.
fn block_process(time: Duration) {
    let mut advancing = pin!(tokio::time::advance(time));
    // The first poll already advances the clock, so there is no need to wait.
    let _ = advancing.as_mut().poll(&mut Context::from_waker(Waker::noop()));
}

fn entries_from_copy(copy: &DiskCopy) -> BTreeMap<PathBuf, DiskEntry> {
    let mut files = BTreeMap::new();
    for (path, content) in &copy.0 {
        let entry = if copy.1.contains(path) {
            DiskEntry::Small(content.bytes.clone())
        } else {
            DiskEntry::File(
                durable_file(path, content.len, &content.bytes).expect("memory for a simulated file"),
            )
        };
        files.insert(path.clone(), entry);
    }
    files
}

/// Creates a file with durable content: the given bytes, then zeros.
fn durable_file(path: &Path, len: usize, filled: &[u8]) -> io::Result<Arc<File>> {
    let file = File::new(path, len as u64)?;
    file.live.write_at(0, filled)?;
    let mut sectors = Sectors { end: filled.len(), ..Sectors::default() };
    for (number, bytes) in
        filled.chunks(SECTOR_BYTES).enumerate().filter(|(_, c)| **c != [0; SECTOR_BYTES][..c.len()])
    {
        let mut sector = Box::new([0; SECTOR_BYTES]);
        sector[..bytes.len()].copy_from_slice(bytes);
        sectors.durable.insert(number as u64, sector);
        file.blocks.lock().insert((number * SECTOR_BYTES) as u64 / BLOCK_BYTES);
    }
    *file.sectors.lock() = sectors;
    file.allocated.lock().push(0..len as u64);
    Ok(Arc::new(file))
}

impl File {
    fn new(path: &Path, len: u64) -> io::Result<Self> {
        let (live, sectors, recent_uses) = (memory_file(path, len)?, Mutex::default(), Mutex::default());
        Ok(Self { live, sectors, recent_uses, allocated: Mutex::default(), blocks: Mutex::default() })
    }

    /// Records that a process has read or written a range.
    fn note_use(&self, position: u64, len: usize, now: Duration) {
        let mut uses = self.recent_uses.lock();
        while uses.front().is_some_and(|(at, _)| *at + PAGE_CACHE_TIME_MIN < now) {
            uses.pop_front();
        }
        uses.push_back((now, position as usize..position as usize + len));
    }

    /// Returns true if a process has used the sector so recently that it must be in the page cache.
    fn is_in_memory(&self, sector: usize, now: Duration) -> bool {
        let (start, end) = (sector * SECTOR_BYTES, (sector + 1) * SECTOR_BYTES);
        let uses = self.recent_uses.lock();
        let mut recent = uses.iter().filter(|(at, _)| *at + PAGE_CACHE_TIME_MIN >= now);
        recent.any(|(_, used)| used.start < end && start < used.end)
    }

    /// Returns the file's content without the trailing sectors that have only ever held zeros.
    fn filled(&self) -> &[u8] {
        &self.live.bytes()[..self.sectors.lock().end]
    }

    /// Returns true if the whole range has disk space, because it was allocated or written.
    fn has_space(&self, position: u64, len: usize) -> bool {
        let end = position + len as u64;
        if len == 0 || self.allocated.lock().iter().any(|range| range.start <= position && end <= range.end) {
            return true;
        }
        let sectors = self.sectors.lock();
        let is_there =
            |number: u64| sectors.durable.contains_key(&number) || sectors.written.contains_key(&number);
        (position / SECTOR_BYTES as u64..=(end - 1) / SECTOR_BYTES as u64).all(is_there)
    }

    /// Overwrites a range both on the disk and in the content that processes see, except in sectors that are in the page cache.
    /// Returns true if any byte changed.
    fn corrupt(&self, position: usize, bytes: &[u8], now: Duration) -> bool {
        let (mut sectors, mut has_changed) = (self.sectors.lock(), false);
        let end = (position + bytes.len()).min(self.live.len() as usize);
        let mut at = position;
        while at < end {
            let (number, next) = ((at / SECTOR_BYTES) as u64, (at / SECTOR_BYTES + 1) * SECTOR_BYTES);
            let part = &bytes[at - position..next.min(end) - position];
            let is_on_disk =
                !sectors.written.contains_key(&number) && !self.is_in_memory(at / SECTOR_BYTES, now);
            if is_on_disk && self.live.bytes()[at..at + part.len()] != *part {
                let sector = sectors.durable.entry(number).or_insert_with(|| Box::new([0; SECTOR_BYTES]));
                sector[at % SECTOR_BYTES..at % SECTOR_BYTES + part.len()].copy_from_slice(part);
                // Running processes must see the corruption too. This write is not subject to the simulated disk faults.
                has_changed |= self.live.write_at(at as u64, part).is_ok();
                sectors.end = sectors.end.max(at + part.len());
            }
            at += part.len();
        }
        has_changed
    }

    /// Records the current content of a range as written but not durable.
    fn record_write(&self, position: u64, len: usize) {
        if len == 0 {
            return;
        }
        let live = self.live.bytes();
        let mut sectors = self.sectors.lock();
        let (first, last) =
            (position / SECTOR_BYTES as u64, (position + len as u64 - 1) / SECTOR_BYTES as u64);
        for number in first..=last {
            let at = number as usize * SECTOR_BYTES;
            let end = (at + SECTOR_BYTES).min(live.len());
            let mut sector = [0; SECTOR_BYTES];
            sector[..end - at].copy_from_slice(&live[at..end]);
            if sector != [0; SECTOR_BYTES] {
                sectors.end = sectors.end.max(end);
            }
            let versions = sectors.written.entry(number).or_default();
            if versions.len() == SECTOR_VERSIONS_MAX {
                versions.remove(1);
            }
            versions.push(sector);
        }
    }

    fn make_durable(&self) {
        let mut sectors = self.sectors.lock();
        let written = std::mem::take(&mut sectors.written);
        for (number, mut versions) in written {
            if let Some(last) = versions.pop() {
                sectors.durable.insert(number, Box::new(last));
            }
        }
        sectors.may_be_empty = false;
    }
}

impl MachineState {
    /// Returns the files for a change that may free space.
    fn files_mut(&mut self) -> &mut BTreeMap<PathBuf, DiskEntry> {
        self.used = None;
        &mut self.files
    }

    /// Replaces all files. Those that keep their path and length keep their blocks, which a copy lacks.
    fn replace_files(&mut self, copy: &DiskCopy) {
        let before = std::mem::replace(self.files_mut(), entries_from_copy(copy));
        for (path, entry) in self.files.iter().filter(|_| self.capacity.is_some()) {
            if let (DiskEntry::File(file), Some(DiskEntry::File(old))) = (entry, before.get(path))
                && file.live.len() == old.live.len()
            {
                file.blocks.lock().clone_from(&old.blocks.lock());
                file.allocated.lock().clone_from(&old.allocated.lock());
            }
        }
    }

    fn used(&mut self) -> Space {
        let files = self.files.iter().map(|(path, entry)| (path.as_path(), entry.block_count()));
        *self.used.get_or_insert_with(|| Space::of_files(files))
    }

    /// Lets the other programs grow, and returns the space that is still free; `None` if the disk has no capacity.
    fn free(&mut self) -> Option<Space> {
        let free = self.capacity?.minus(self.used()).minus(self.other_files);
        let taken = self.left_by_others.map_or(Space::default(), |left| free.minus(left));
        self.other_files = self.other_files.plus(taken);
        Some(free.minus(taken))
    }

    /// Takes space of the file system, or fails as a full disk does.
    fn take_space(&mut self, needed: Space) -> io::Result<()> {
        let Some(free) = self.free() else { return Ok(()) };
        if needed.bytes > free.bytes || needed.inodes > free.inodes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.used = Some(self.used().plus(needed));
        Ok(())
    }

    /// Adds a file. It needs its space before a file with the same path is freed.
    fn insert(&mut self, path: &Path, entry: DiskEntry) -> io::Result<()> {
        let before = self.files.range(..path.to_owned()).next_back();
        let after = self.files.range(path.to_owned()..).next();
        let neighbours: Vec<_> = before.into_iter().chain(after).map(|(own, _)| own.as_path()).collect();
        self.take_space(Space::of_file(path, entry.block_count(), &neighbours))?;
        if self.files.insert(path.to_owned(), entry).is_some() {
            self.used = None;
        }
        Ok(())
    }

    fn usage(&mut self) -> DiskUsage {
        if let Some((free, capacity)) = self.free().zip(self.capacity) {
            return DiskUsage { free: free.bytes, all: capacity.bytes };
        }
        let free = self.faults.free_bytes.unwrap_or(DiskUsage::EMPTY.free);
        let Some(DiskSize { total: all, other_files: others }) = self.size else {
            return DiskUsage { free, ..DiskUsage::EMPTY };
        };
        let own: usize = self.files.values().map(DiskEntry::space).sum();
        DiskUsage { free: free.min(all.saturating_sub(others + own as u64)), all }
    }
}

impl DiskEntry {
    fn block_count(&self) -> u64 {
        match self {
            Self::File(file) => file.blocks.lock().len() as u64,
            Self::Small(content) => (content.len() as u64).div_ceil(BLOCK_BYTES),
        }
    }

    /// Returns the disk space that the file takes.
    fn space(&self) -> usize {
        match self {
            Self::File(file) => {
                let sectors = file.sectors.lock();
                sectors.durable.len().max(sectors.written.len()) * SECTOR_BYTES
            }
            Self::Small(content) => content.len().next_multiple_of(SECTOR_BYTES),
        }
    }
}

/// The disk from the point of view of one process.
#[derive(Clone, Debug)]
pub struct HostDisk {
    machine: Arc<Machine>,
    incarnation: u64,
}

impl HostDisk {
    /// Returns the disk's state, or an error if the process has ended.
    fn state(&self) -> io::Result<parking_lot::MutexGuard<'_, MachineState>> {
        let state = self.machine.state.lock();
        if state.incarnation != self.incarnation { Err(process_ended_error()) } else { Ok(state) }
    }

    /// Wraps a file in a handle that works only while this process lives.
    fn opened(&self, path: &Path, file: Arc<File>) -> Arc<dyn DiskFile> {
        Arc::new(HostFile { path: path.to_owned(), file, disk: self.clone() })
    }

    /// Returns an error if the disk has no space left.
    fn has_space(&self) -> io::Result<()> {
        let state = self.state()?;
        let is_taken = state.size.is_some_and(|size| size.other_files >= size.total);
        if state.faults.is_full || is_taken { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    /// Creates a file. If `may_be_lost` is true, a power loss can empty or remove it until the file and its directory are synced.
    fn create_file(&self, path: &Path, len: u64, may_be_lost: bool) -> io::Result<Arc<dyn DiskFile>> {
        self.has_space()?;
        let file = File::new(path, len)?;
        if may_be_lost {
            let mut sectors = file.sectors.lock();
            sectors.may_be_empty = true;
            let state = self.state()?;
            // The file is safe only once its directory is synced. A directory without any files counts as newly created, so its
            // parent must be synced too.
            let is_there = |dir: &Path| state.files.keys().any(|other| other.starts_with(dir));
            sectors.unsynced.extend(path.parent().map(Path::to_owned));
            for dir in path.ancestors().skip(1).take_while(|dir| !is_there(dir)) {
                sectors.unsynced.extend(dir.parent().map(Path::to_owned));
            }
        }
        let file = Arc::new(file);
        self.state()?.insert(path, DiskEntry::File(file.clone()))?;
        self.machine.complete_op(DiskOp::Create)?;
        Ok(self.opened(path, file))
    }
}

impl Disk for HostDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        let mut state = self.state()?;
        let file = match state.files.get(path) {
            Some(DiskEntry::File(file)) => file.clone(),
            Some(DiskEntry::Small(content)) => {
                let file = durable_file(path, content.len(), content)?;
                file.blocks.lock().extend(blocks_of(0, content.len() as u64));
                state.files.insert(path.to_owned(), DiskEntry::File(file.clone()));
                file
            }
            None => return Err(io::ErrorKind::NotFound.into()),
        };
        drop(state);
        Ok(self.opened(path, file))
    }

    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        drop(self.state()?);
        self.machine.simulate_sync()?;
        self.create_file(path, len, false)
    }

    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.create_file(path, len, true)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        drop(self.state()?);
        self.machine.simulate_sync()?;
        let state = self.state()?;
        for entry in state.files.values() {
            if let DiskEntry::File(file) = entry {
                file.sectors.lock().unsynced.remove(dir);
            }
        }
        drop(state);
        self.machine.complete_op(DiskOp::Sync)
    }

    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        drop(self.state()?);
        self.machine.simulate_sync()?;
        self.machine.complete_op(DiskOp::HalfSync)?;
        let state = self.state()?;
        for (_, entry) in state.files.iter().filter(|(path, _)| path.starts_with(dir)) {
            if let DiskEntry::File(file) = entry {
                file.make_durable();
                file.sectors.lock().unsynced.clear();
            }
        }
        drop(state);
        self.machine.complete_op(DiskOp::Sync)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.state()?;
        let below = state.files.keys().filter_map(|path| path.strip_prefix(dir).ok()?.components().next());
        let names: BTreeSet<PathBuf> = below.map(|name| dir.join(name)).collect();
        Ok(names.into_iter().collect())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        drop(self.state()?);
        self.machine.simulate_sync()?;
        let mut state = self.state()?;
        let file = state.files_mut().remove(from).ok_or(io::ErrorKind::NotFound)?;
        state.files.insert(to.to_owned(), file);
        state.renames += 1;
        drop(state);
        self.machine.complete_op(DiskOp::Rename)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        drop(self.state()?);
        self.machine.simulate_sync()?;
        if self.state()?.files_mut().remove(path).is_none() {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.machine.complete_op(DiskOp::Remove)
    }

    fn remove_all(&self, dir: &Path) -> io::Result<()> {
        drop(self.state()?);
        self.machine.simulate_sync()?;
        self.state()?.files_mut().retain(|path, _| !path.starts_with(dir));
        self.machine.complete_op(DiskOp::Remove)
    }

    fn usage(&self, _dir: &Path) -> io::Result<DiskUsage> {
        Ok(self.state()?.usage())
    }

    fn inodes(&self, _dir: &Path) -> Option<InodeUsage> {
        let mut state = self.state().ok()?;
        let all = state.capacity?.inodes;
        Some(InodeUsage { free: state.free()?.inodes, all })
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn Any + Send>>> {
        let mut state = self.state()?;
        if !state.locked.insert(path.to_owned()) {
            return Ok(None);
        }
        Ok(Some(Box::new(FileLock { disk: self.clone(), path: path.to_owned() })))
    }

    fn read(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let state = self.state()?;
        Ok(state.files.get(path).map(|entry| match entry {
            DiskEntry::File(file) => file.live.bytes().to_vec(),
            DiskEntry::Small(content) => content.clone(),
        }))
    }

    fn replace(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.has_space()?;
        // Replacing a file takes two syncs: one of its content and one of its directory.
        self.machine.simulate_sync()?;
        self.machine.simulate_sync()?;
        self.state()?.insert(path, DiskEntry::Small(content.to_vec()))?;
        self.machine.complete_op(DiskOp::Replace)
    }
}

struct FileLock {
    disk: HostDisk,
    path: PathBuf,
}

impl Drop for FileLock {
    fn drop(&mut self) {
        if let Ok(mut state) = self.disk.state() {
            state.locked.remove(&self.path);
        }
    }
}

/// One process's handle to an open file.
struct HostFile {
    path: PathBuf,
    file: Arc<File>,
    disk: HostDisk,
}

impl HostFile {
    /// Returns false if the file was renamed or removed since it was opened.
    fn is_at_its_path(&self) -> bool {
        let state = self.disk.machine.state.lock();
        matches!(state.files.get(&self.path), Some(DiskEntry::File(file)) if Arc::ptr_eq(file, &self.file))
    }

    fn record_write(&self, position: u64, len: usize) {
        self.file.record_write(position, len);
        self.file.note_use(position, len, self.disk.machine.now());
    }

    /// Returns an error if the process has ended, or if the range needs space that the disk does not have.
    fn may_write(&self, position: u64, len: usize) -> io::Result<()> {
        if !self.file.has_space(position, len) {
            self.disk.has_space()?;
        }
        self.take_blocks(position, len as u64)
    }

    fn take_blocks(&self, position: u64, len: u64) -> io::Result<()> {
        let mut state = self.disk.state()?;
        let blocks = blocks_of(position, len);
        let missing =
            blocks.end - blocks.start - self.file.blocks.lock().range(blocks.clone()).count() as u64;
        if missing > 0 && state.capacity.is_some() {
            state.take_space(Space { bytes: missing * BLOCK_BYTES, inodes: 0 })?;
            self.file.blocks.lock().extend(blocks);
        }
        Ok(())
    }
}

impl fmt::Debug for HostFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostFile({})", self.path().display())
    }
}

impl DiskFile for HostFile {
    fn path(&self) -> &Path {
        &self.path
    }

    fn len(&self) -> u64 {
        self.file.live.len()
    }

    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.may_write(position, bytes.len())?;
        self.file.live.write_at(position, bytes)?;
        self.record_write(position, bytes.len());
        Ok(())
    }

    fn write_vectored_at(&self, position: u64, pieces: &[IoSlice<'_>]) -> io::Result<()> {
        let len = pieces.iter().map(|piece| piece.len()).sum();
        self.may_write(position, len)?;
        self.file.live.write_vectored_at(position, pieces)?;
        self.record_write(position, len);
        Ok(())
    }

    fn bytes(&self) -> &[u8] {
        self.file.live.bytes()
    }

    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        drop(self.disk.state()?);
        self.file.note_use(position, bytes.len(), self.disk.machine.now());
        self.file.live.read_at(position, bytes)
    }

    /// Returns how many bytes of the range are in the page cache. It sometimes returns 0, because the page cache may have dropped
    /// any part of a file.
    fn in_memory(&self, _position: u64, len: u64) -> u64 {
        if self.disk.machine.random.below(8) == 0 { 0 } else { len }
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        if !self.file.has_space(position, len as usize) {
            self.disk.has_space()?;
            self.take_blocks(position, len)?;
            let mut allocated = self.file.allocated.lock();
            let end = position + len;
            match allocated.last_mut() {
                Some(last) if last.end == position => last.end = end,
                _ => allocated.push(position..end),
            }
        }
        Ok(())
    }

    fn allocated(&self) -> u64 {
        self.file.allocated.lock().iter().map(|range| range.end - range.start).sum()
    }

    fn sync(&self) -> io::Result<()> {
        drop(self.disk.state()?);
        let synced = self.disk.machine.simulate_sync();
        if synced.is_err() {
            // Like a kernel, the disk discards data that it could not write, so no later sync writes it.
            let mut sectors = self.file.sectors.lock();
            sectors.written.clear();
            return synced;
        }
        self.disk.machine.complete_op(DiskOp::HalfSync)?;
        self.file.make_durable();
        self.disk.machine.complete_op(DiskOp::Sync)
    }

    fn write_zeros(&self, position: u64, len: u64) -> io::Result<()> {
        self.may_write(position, len as usize)?;
        if let Some(callback) = &*self.disk.machine.on_zeros.lock()
            && self.is_at_its_path()
        {
            callback(&self.disk.machine, &self.path, position);
        }
        self.file.live.write_zeros(position, len)?;
        self.record_write(position, len as usize);
        self.disk.machine.complete_op(DiskOp::Zeros)
    }

    fn next_data(&self, position: u64) -> io::Result<Option<std::ops::Range<u64>>> {
        const CHUNK_BYTES: u64 = 64 * 1024;
        let bytes = self.file.filled().get(position as usize..).unwrap_or_default();
        let start = bytes.iter().position(|b| *b != 0).map(|at| position + at as u64);
        Ok(start.map(|start| start..(start + CHUNK_BYTES).min(self.len())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_runs_out_of_blocks_and_inodes() {
        let machine = Machine::new(Random::seeded(1));
        machine.set_capacity(Space { bytes: 4 * BLOCK_BYTES, inodes: 4 });
        let disk = machine.disk();
        crate::background::run_as_background(|| {
            let file = disk.create(Path::new("/d/sparse"), 1 << 20).unwrap();
            file.write_at(BLOCK_BYTES - 1, &[1, 1]).unwrap();
            file.write_at(0, &[1]).unwrap();
            assert_eq!(file.write_at(2 * BLOCK_BYTES, &[1]).unwrap_err().kind(), io::ErrorKind::StorageFull);
            disk.create(Path::new("/d/empty"), 1).unwrap();
            disk.create(Path::new("/d/third"), 1).unwrap_err();
            machine.end_process(ProcessEnd::PowerLost);
            assert_eq!(machine.usage().free, 0);
            machine.disk().remove(Path::new("/d/sparse")).unwrap();
            assert_eq!(machine.used_space(), Space { bytes: 2 * BLOCK_BYTES, inodes: 3 });
        });
    }

    #[test]
    fn power_loss_keeps_synced_data() {
        for seed in 0..50 {
            let machine = Machine::new(Random::seeded(seed));
            let disk = machine.disk();
            // The test runs as a background thread, whose syncs do not advance a clock and therefore need no tokio runtime.
            crate::background::run_as_background(|| {
                let file = disk.create(Path::new("/d/f"), 4096).unwrap();
                file.write_at(0, &[1; 1024]).unwrap();
                file.sync().unwrap();
                file.write_at(512, &[2; 1024]).unwrap();
                machine.end_process(ProcessEnd::PowerLost);
                assert!(file.write_at(0, &[9]).is_err() && file.sync().is_err());
                let disk = machine.disk();
                let file = disk.open(Path::new("/d/f")).unwrap();
                assert_eq!(file.bytes()[..512], [1; 512]);
                assert!(file.bytes()[512..1024].iter().all(|b| *b == 1 || *b == 2));
                assert!(file.bytes()[1024..1536].iter().all(|b| *b == 0 || *b == 2));
            });
        }
    }

    #[test]
    fn power_loss_trigger_ends_process_after_operation() {
        let machine = Machine::new(Random::seeded(1));
        let notified = Arc::new(std::sync::atomic::AtomicBool::new(false));
        let notifier = notified.clone();
        machine.on_power_loss(move || notifier.store(true, std::sync::atomic::Ordering::Relaxed));
        let disk = machine.disk();
        crate::background::run_as_background(|| {
            let file = disk.create(Path::new("/d/f"), 4096).unwrap();
            machine.set_power_loss_trigger(DiskOp::Sync, 2);
            for round in 1..=2 {
                file.write_at(0, &[round; 512]).unwrap();
                assert_eq!(file.sync().is_ok(), round == 1);
            }
            assert!(machine.has_lost_power() && notified.load(std::sync::atomic::Ordering::Relaxed));
            assert!(file.write_at(0, &[9]).is_err());
        });
        let file = machine.disk().open(Path::new("/d/f")).unwrap();
        assert_eq!(file.bytes()[..512], [2; 512], "the sync was done");
        assert!(!machine.has_lost_power());
    }

    #[test]
    fn full_disk_accepts_writes_to_allocated_space() {
        let machine = Machine::new(Random::seeded(1));
        let disk = machine.disk();
        crate::background::run_as_background(|| {
            let log = disk.create(Path::new("/d/log"), 4096).unwrap();
            log.allocate(0, 1024).unwrap();
            log.allocate(1024, 1024).unwrap();
            let queue = disk.create(Path::new("/d/queue"), 4096).unwrap();
            queue.write_at(0, &[1; 600]).unwrap();
            machine.set_faults(DiskFaults { free_bytes: Some(0), is_full: true, ..DiskFaults::default() });
            assert_eq!(disk.usage(Path::new("/d")).unwrap().free, 0);
            log.write_at(512, &[2; 1024]).unwrap();
            queue.write_at(500, &[2; 524]).unwrap();
            let is_refused = |done: io::Result<()>| done.unwrap_err().kind() == io::ErrorKind::StorageFull;
            assert!(is_refused(queue.write_at(1000, &[3; 25])));
            assert!(is_refused(log.write_at(2048, &[2; 512])) && is_refused(log.allocate(2048, 512)));
            assert_eq!(queue.bytes()[1023..1025], [2, 0], "nothing of it was written");
            assert!(is_refused(disk.replace(Path::new("/d/small"), &[1])));
            assert!(is_refused(disk.create(Path::new("/d/more"), 1).map(drop)));
            assert!(is_refused(disk.create_unsynced(Path::new("/d/more"), 1).map(drop)));
            machine.set_faults(DiskFaults::default());
            disk.replace(Path::new("/d/small"), &[1]).unwrap();
        });
    }

    #[test]
    fn killed_process_keeps_all_data() {
        let machine = Machine::new(Random::seeded(1));
        let disk = machine.disk();
        let file = disk.create_unsynced(Path::new("/d/e/f"), 1024).unwrap();
        file.write_at(1000, &[7; 24]).unwrap();
        machine.end_process(ProcessEnd::Killed);
        let disk = machine.disk();
        assert_eq!(disk.list(Path::new("/d")).unwrap(), [PathBuf::from("/d/e")]);
        assert_eq!(disk.open(Path::new("/d/e/f")).unwrap().bytes()[1000..], [7; 24]);
    }
}
