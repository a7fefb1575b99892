use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use proptest::prelude::*;

use super::entry::{ENTRY_SIZE, LAST_SLOT, SLOT_MS};
use super::*;
use raftmq_world::{Disk, DiskFile, DiskLayer, FileLayer, OsDisk};

/// Files hold only a few entries, so that slots have several files.
const TEST_ENTRIES_PER_FILE: u64 = 5;
const NO_LIMIT: u64 = u64::MAX;

/// Creates an empty index without recovering it.
fn new(disk: Arc<dyn Disk>, dir: &Path) -> TimerIndex {
    TimerIndex::new(OpenFiles::new(disk, 0), dir, Extractor { properties: &[], extract: |_| None })
}

/// Opens the index as after a checkpoint at `limit`, which has recorded `first_slot` as the first slot that is needed.
fn open(dir: &Path, limit: u64, first_slot: u64) -> Result<TimerIndex, StoreError> {
    open_with_counters(dir, limit, &ViewCounters::new([("timer_slot", first_slot)]))
}

/// Opens the index and recovers it to a checkpoint at the physical offset `limit` with the counters `recorded`.
fn open_with_counters(dir: &Path, limit: u64, recorded: &ViewCounters) -> Result<TimerIndex, StoreError> {
    let index = TimerIndex { entries_per_file: TEST_ENTRIES_PER_FILE, ..new(Arc::new(OsDisk), dir) };
    index.recover(limit, recorded)?;
    Ok(index)
}

/// Returns the first slot that is needed, and the number of entries.
fn first_slot_and_count(index: &TimerIndex) -> (u64, u64) {
    (index.counters().get("timer_slot"), index.counters().get("timers"))
}

fn entry(due_ms: i64, queue_offset: u64) -> TimerEntry {
    TimerEntry { due_ms, queue_offset, physical_offset: 100 + queue_offset * 10, size: 9 }
}

fn all_entries(index: &TimerIndex) -> Vec<TimerEntry> {
    index.read_due((i64::MIN, 0), i64::MAX, u64::MAX, 1 << 20).unwrap()
}

#[derive(Debug, Clone)]
enum Step {
    /// Adds messages that are due at these times, one after the other in the log.
    Put(Vec<i64>),
    Flush,
    /// Writes the buffered entries of all slots, without a sync.
    WriteOut,
    /// Calls `read_due`. The first field picks an existing entry as `after`, in 256ths of all entries; the others are `until_ms`,
    /// `below_offset` and `max`.
    Due(u8, i64, u64, usize),
    /// Drops the minutes before a time, makes a checkpoint and opens the index again.
    Drop(i64),
    /// Reopens the index from a checkpoint that covers this fraction of the messages, in 255ths.
    Restart(u8),
}

/// Generates due times: mostly within the first six minutes, sometimes exactly on a minute, and sometimes in the last slot.
fn due_ms() -> impl Strategy<Value = i64> {
    prop_oneof![
        8 => 0..6 * SLOT_MS,
        2 => (0..4i64).prop_map(|minute| minute * SLOT_MS),
        1 => Just(i64::MAX),
        1 => Just(SLOT_MS * LAST_SLOT as i64),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => prop::collection::vec(due_ms(), 1..20).prop_map(Step::Put),
        1 => Just(Step::Flush),
        1 => Just(Step::WriteOut),
        6 => (any::<u8>(), due_ms(), 0..80u64, 0..12usize).prop_map(|(a, u, b, m)| Step::Due(a, u, b, m)),
        1 => (0..4 * SLOT_MS).prop_map(Step::Drop),
        1 => any::<u8>().prop_map(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn index_behaves_like_sorted_set(steps in prop::collection::vec(step(), 1..30)) {
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut index = open(dir.path(), NO_LIMIT, 0).unwrap();
        let (mut model, mut next, mut first_slot) = (BTreeSet::new(), 0, 0);
        for step in steps {
            match step {
                Step::Put(times) => for due_ms in times {
                    index.add(entry(due_ms, next)).unwrap();
                    if slot_of(due_ms) >= first_slot {
                        model.insert(entry(due_ms, next));
                    }
                    next += 1;
                },
                Step::Flush => index.flush().unwrap(),
                Step::WriteOut => index.slot_ids().into_iter().try_for_each(|id| index.write_slot(id)).unwrap(),
                Step::Due(after, until, below, max) => {
                    let after = model.iter().nth(model.len() * usize::from(after) / 256);
                    let after = after.map_or((0, 0), |e: &TimerEntry| (e.due_ms, e.queue_offset));
                    let expected: Vec<_> = model
                        .iter()
                        .filter(|e| (e.due_ms, e.queue_offset) > after && e.due_ms <= until)
                        .filter(|e| e.queue_offset < below)
                        .take(max)
                        .copied()
                        .collect();
                    prop_assert_eq!(index.read_due(after, until, below, max).unwrap(), expected);
                }
                Step::Drop(before) => {
                    index.drop_before(before);
                    first_slot = first_slot.max(slot_of(before));
                    model.retain(|e| e.slot() >= first_slot);
                    index.flush().unwrap();
                    prop_assert_eq!(first_slot_and_count(&index), (first_slot, model.len() as u64));
                    index.clean_up(0, &index.counters()).unwrap();
                    index = open(dir.path(), NO_LIMIT, first_slot).unwrap();
                }
                Step::Restart(at) => {
                    // Recovery expects the entries that it keeps to be flushed, as a checkpoint would have done.
                    index.flush().unwrap();
                    next = next * u64::from(at) / 255;
                    index = open(dir.path(), entry(0, next).physical_offset, first_slot).unwrap();
                    model.retain(|e| e.queue_offset < next);
                }
            }
            prop_assert_eq!(first_slot_and_count(&index), (first_slot, model.len() as u64));
            prop_assert_eq!(all_entries(&index), model.iter().copied().collect::<Vec<_>>());
            for at in [i64::MIN, 0, 2 * SLOT_MS, i64::MAX] {
                let next = model.iter().find(|e| e.slot() >= slot_of(at)).map(|e| slot_start_ms(e.slot()));
                prop_assert_eq!(index.next_slot_ms(at), next);
                let count = model.iter().filter(|e| e.slot() >= slot_of(at)).count();
                prop_assert_eq!(index.count_due_from(at), count as u64);
            }
        }
    }
}

#[test]
fn slots_with_too_many_pending_entries_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let index = new(Arc::new(OsDisk), dir.path());
    let (slots, count) = (100, PENDING_ENTRIES_MAX as u64 + 10);
    for offset in 0..count {
        index.add(entry((offset % slots) as i64 * SLOT_MS, offset)).unwrap();
    }
    assert!(index.state.lock().pending <= PENDING_ENTRIES_MAX);
    for offset in count..count + SLOT_PENDING_ENTRIES_MAX as u64 {
        index.add(entry(i64::MAX, offset)).unwrap();
        assert!(index.state.lock().slots[&LAST_SLOT].pending.len() < SLOT_PENDING_ENTRIES_MAX);
        assert!(index.state.lock().pending <= PENDING_ENTRIES_MAX);
    }
    assert_eq!(all_entries(&index).len() as u64, count + SLOT_PENDING_ENTRIES_MAX as u64);
    assert_eq!(index.read_due((0, 5000), 0, u64::MAX, 2).unwrap(), [entry(0, 5100), entry(0, 5200)]);
    let open_files: usize = fs::read_dir("/proc/self/fd")
        .unwrap()
        .filter(|fd| fs::read_link(fd.as_ref().unwrap().path()).is_ok_and(|to| to.starts_with(dir.path())))
        .count();
    assert_eq!(open_files, 0);
}

/// Counts operations of the disk, and keeps the paths that are not durable yet.
#[derive(Debug, Default)]
struct DiskCounters {
    created: AtomicU64,
    /// The number of operations that wait for the disk: syncs, durable creations and removals.
    sync_waits: AtomicU64,
    unsynced: Mutex<BTreeSet<PathBuf>>,
}

#[derive(Clone, Debug, Default)]
struct CountingDisk(Arc<DiskCounters>);

#[derive(Debug)]
struct CountingFile(Arc<dyn DiskFile>, Arc<DiskCounters>);

impl DiskCounters {
    fn count_sync_wait(&self) {
        self.sync_waits.fetch_add(1, Ordering::Relaxed);
    }
}

impl FileLayer for CountingFile {
    fn below(&self) -> &dyn DiskFile {
        &*self.0
    }
    fn write_at(&self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.1.unsynced.lock().insert(self.path().to_owned());
        self.0.write_at(position, bytes)
    }
    fn write_vectored_at(&self, position: u64, pieces: &[io::IoSlice<'_>]) -> io::Result<()> {
        self.1.unsynced.lock().insert(self.path().to_owned());
        self.0.write_vectored_at(position, pieces)
    }
    fn sync(&self) -> io::Result<()> {
        self.1.count_sync_wait();
        self.1.unsynced.lock().remove(self.path());
        Ok(())
    }
}

impl DiskLayer for CountingDisk {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(CountingFile(OsDisk.open(path)?, self.0.clone())))
    }
    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.0.count_sync_wait();
        OsDisk.create(path, len)
    }
    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.0.created.fetch_add(1, Ordering::Relaxed);
        // Four paths need a sync: the file, the slot's directory, the index's directory and the data directory.
        self.0.unsynced.lock().extend(path.ancestors().take(4).map(Path::to_owned));
        Ok(Arc::new(CountingFile(OsDisk.create_unsynced(path, len)?, self.0.clone())))
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.count_sync_wait();
        self.0.unsynced.lock().remove(dir);
        Ok(())
    }
    fn sync_all(&self, dir: &Path) -> io::Result<()> {
        self.0.count_sync_wait();
        self.0.unsynced.lock().retain(|path| !path.starts_with(dir));
        Ok(())
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.count_sync_wait();
        OsDisk.remove(path)
    }
    fn remove_all(&self, dir: &Path) -> io::Result<()> {
        self.0.count_sync_wait();
        OsDisk.remove_all(dir)
    }
}

#[test]
fn new_entry_writes_at_most_one_slot_without_waiting_for_disk() {
    let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let disk = CountingDisk::default();
    let index = new(Arc::new(disk.clone()), dir.path());
    let written = |index: &TimerIndex| {
        let state = index.state.lock();
        state.slots.values().filter(|slot| slot.written > 0).count() as u64
    };
    let (slots, count) = (400, PENDING_ENTRIES_MAX as u64 + 1_000);
    for offset in 0..count {
        let created = disk.0.created.load(Ordering::Relaxed);
        index.add(entry((offset % slots) as i64 * SLOT_MS, offset)).unwrap();
        assert!(disk.0.created.load(Ordering::Relaxed) <= created + 1, "at {offset}");
    }
    assert!((1..slots).contains(&written(&index)), "{}", written(&index));
    assert_eq!(disk.0.sync_waits.load(Ordering::Relaxed), 0);
    // A checkpoint writes all slots and waits for the disk.
    index.flush().unwrap();
    assert_eq!(written(&index), slots);
    assert_eq!(*disk.0.unsynced.lock(), BTreeSet::new());
    // These entries need a second file in an existing slot.
    for offset in count..count + ENTRIES_PER_FILE {
        index.add(entry(SLOT_MS, offset)).unwrap();
    }
    assert!(!disk.0.unsynced.lock().is_empty());
    index.flush().unwrap();
    let parents: BTreeSet<_> = [dir.path().to_owned(), dir.path().join(DIRECTORY)].into();
    let unsynced = disk.0.unsynced.lock().clone();
    assert!(unsynced.is_subset(&parents), "{unsynced:?}");
    assert_eq!(all_entries(&index).len() as u64, count + ENTRIES_PER_FILE);
}

#[test]
fn unsynced_files_are_removed_after_crash() {
    let dir = tempfile::tempdir().unwrap();
    let index = open(dir.path(), NO_LIMIT, 0).unwrap();
    (0..5).for_each(|offset| index.add(entry(1, offset)).unwrap());
    index.flush().unwrap();
    for offset in 5..23 {
        index.add(entry(1, offset)).unwrap();
        index.add(entry(SLOT_MS, 50 + offset)).unwrap();
        index.add(entry(2 * SLOT_MS, 80 + offset)).unwrap();
    }
    index.flush().unwrap();
    drop(index);
    let file = |slot, start| {
        dir.path().join(DIRECTORY).join(offset_name(slot)).join(offset_name(start * ENTRY_BYTES))
    };
    fs::OpenOptions::new().write(true).open(file(0, 5)).unwrap().set_len(0).unwrap();
    fs::OpenOptions::new().write(true).open(file(1, 0)).unwrap().set_len(70).unwrap();
    fs::remove_file(file(2, 0)).unwrap();
    let limit = entry(1, 5).physical_offset;
    let index = open(dir.path(), limit, 0).unwrap();
    assert_eq!(all_entries(&index), (0..5).map(|offset| entry(1, offset)).collect::<Vec<_>>());
    assert!(!file(0, 5).exists() && !file(0, 10).exists());
    assert!(!file(1, 0).parent().unwrap().exists() && !file(2, 0).parent().unwrap().exists());
    (5..9).for_each(|offset| index.add(entry(1, offset)).unwrap());
    index.flush().unwrap();
    drop(index);
    assert_eq!(all_entries(&open(dir.path(), NO_LIMIT, 0).unwrap()).len(), 9);
}

#[test]
fn entries_behind_checkpoint_do_not_return_after_crash() {
    let dir = tempfile::tempdir().unwrap();
    let index = open(dir.path(), NO_LIMIT, 0).unwrap();
    for offset in 0..13 {
        index.add(entry(1, offset)).unwrap();
    }
    index.add(entry(SLOT_MS, 13)).unwrap();
    index.flush().unwrap();
    drop(index);
    let file =
        |start: u64| dir.path().join("timer").join(offset_name(0)).join(offset_name(start * ENTRY_BYTES));
    // The ninth entry did not reach the disk before the crash, but the ones after it did.
    let second = fs::OpenOptions::new().write(true).open(file(5)).unwrap();
    second.write_all_at(&[0; ENTRY_SIZE], 3 * ENTRY_BYTES).unwrap();
    let limit = entry(1, 7).physical_offset;
    let index = open(dir.path(), limit, 0).unwrap();
    assert_eq!(first_slot_and_count(&index), (0, 7));
    assert!(!file(10).exists());
    // These entries take the file positions of entries that recovery has discarded.
    for offset in 7..9 {
        index.add(entry(1, offset)).unwrap();
    }
    index.flush().unwrap();
    drop(index);
    let index = open(dir.path(), NO_LIMIT, 0).unwrap();
    assert_eq!(all_entries(&index), (0..9).map(|offset| entry(1, offset)).collect::<Vec<_>>());
}

/// Three slots get three messages each. Then the messages of the first slot expire from the log.
#[test]
fn checkpoint_removes_slots_whose_messages_have_left_log() {
    for removed in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let index =
            TimerIndex { entries_per_file: TEST_ENTRIES_PER_FILE, ..new(Arc::new(OsDisk), dir.path()) };
        let put = |index: &TimerIndex, offset| index.add(entry(offset as i64 / 3 * SLOT_MS, offset)).unwrap();
        let entries = |offsets: std::ops::Range<u64>| -> Vec<_> {
            offsets.map(|offset| entry(offset as i64 / 3 * SLOT_MS, offset)).collect()
        };
        (0..9).for_each(|offset| put(&index, offset));
        index.flush().unwrap();
        let before = index.counters();
        index.drop_below(entry(0, 2).physical_offset).unwrap();
        assert_eq!((first_slot_and_count(&index), all_entries(&index)), ((0, 9), entries(2..9)));
        index.drop_below(entry(0, 3).physical_offset).unwrap();
        assert_eq!((first_slot_and_count(&index), all_entries(&index)), ((0, 6), entries(3..9)));
        assert_eq!((index.count_due_from(0), index.next_slot_ms(0)), (6, Some(SLOT_MS)));
        let (recorded, slot) = (index.counters(), index.dir_of(0));
        assert_eq!(open_with_counters(dir.path(), NO_LIMIT, &before).unwrap().counters(), before);
        if removed {
            index.clean_up(0, &recorded).unwrap();
        }
        assert_eq!(slot.exists(), !removed);
        // A new message that is due in the first minute makes that slot needed again.
        index.add(entry(7, 9)).unwrap();
        index.clean_up(0, &recorded).unwrap();
        index.flush().unwrap();
        let with_late = [vec![entry(7, 9)], entries(3..9)].concat();
        assert_eq!(all_entries(&index), with_late);
        let later = index.counters();
        drop(index);
        assert_eq!(all_entries(&open_with_counters(dir.path(), NO_LIMIT, &later).unwrap()), with_late);
        // Recovery from the checkpoint before that new message removes the slot.
        let limit = entry(7, 9).physical_offset;
        let index = open_with_counters(dir.path(), limit, &recorded).unwrap();
        assert_eq!((index.counters(), all_entries(&index)), (recorded, entries(3..9)));
        assert!(!slot.exists());
    }
}

#[test]
fn start_counts_corrupt_entries() {
    // The entry to corrupt: the first, a middle and the last one of slot 0, and the only one of slot 1.
    for (slot, at) in [(0, 0), (0, 2), (0, 7), (1, 0)] {
        for wrong in [vec![1], vec![0; ENTRY_SIZE]] {
            let dir = tempfile::tempdir().unwrap();
            let index = open(dir.path(), NO_LIMIT, 0).unwrap();
            (0..8).for_each(|offset| index.add(entry(1, offset)).unwrap());
            index.add(entry(SLOT_MS, 8)).unwrap();
            index.flush().unwrap();
            let recorded = index.counters();
            drop(index);
            let slot_dir = dir.path().join(DIRECTORY).join(offset_name(slot));
            let file =
                slot_dir.join(offset_name(at / TEST_ENTRIES_PER_FILE * TEST_ENTRIES_PER_FILE * ENTRY_BYTES));
            let file = fs::OpenOptions::new().write(true).open(file).unwrap();
            file.write_all_at(&wrong, at % TEST_ENTRIES_PER_FILE * ENTRY_BYTES).unwrap();
            let index = open_with_counters(dir.path(), entry(0, 9).physical_offset, &recorded).unwrap();
            // A zeroed entry at a slot's end looks like unused space. The counters then differ from the checkpoint's, which would
            // make a store rebuild the index from the log.
            let is_lost = wrong.len() > 1 && (at == 7 || slot == 1);
            assert_eq!(index.counters() == recorded, !is_lost, "{slot} {at} {wrong:?}");
            if !is_lost {
                assert!(index.is_corrupt());
                assert!(matches!(index.read_due((0, 0), i64::MAX, 100, 10), Err(StoreError::Corrupt { .. })));
            }
        }
    }
}

#[test]
fn corrupt_entry_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let index = open(dir.path(), NO_LIMIT, 0).unwrap();
    for offset in 0..8 {
        index.add(entry(1, offset)).unwrap();
    }
    assert!(matches!(index.add(entry(2, 7)), Err(StoreError::Divergence(_))));
    index.flush().unwrap();
    let slot = dir.path().join("timer").join(offset_name(0));
    let file = fs::OpenOptions::new().write(true).open(slot.join(offset_name(0))).unwrap();
    file.write_all_at(&[1], 2 * ENTRY_BYTES + 9).unwrap();
    let error = index.read_due((0, 0), 5, 100, 10).unwrap_err();
    assert!(matches!(error, StoreError::Corrupt { position: 64, .. }), "{error}");
    drop(index);
    fs::remove_file(slot.join(offset_name(0))).unwrap();
    assert_eq!(first_slot_and_count(&open(dir.path(), NO_LIMIT, 0).unwrap()), (0, 0));
    fs::create_dir_all(&slot).unwrap();
    fs::write(
        slot.join(offset_name(ENTRY_BYTES * TEST_ENTRIES_PER_FILE)),
        vec![0; (ENTRY_BYTES * TEST_ENTRIES_PER_FILE) as usize],
    )
    .unwrap();
    assert_eq!(first_slot_and_count(&open(dir.path(), NO_LIMIT, 0).unwrap()), (0, 0));
    assert!(!slot.exists());
    fs::create_dir_all(slot.join("x")).unwrap();
    assert!(matches!(open(dir.path(), NO_LIMIT, 0), Err(StoreError::Corrupt { .. })));
}

/// Measures how long reput can be blocked by this index while another thread flushes it every second: `cargo test --release -p
/// raftmq-store --lib -- --ignored --nocapture million_timers`.
#[test]
#[ignore = "a measurement"]
fn measure_million_timers_over_three_days() {
    const COUNT: u64 = 1_000_000;
    const DAYS_3_MS: u64 = 3 * 24 * 3_600_000;
    let dir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
    let index = Arc::new(new(Arc::new(OsDisk), dir.path()));
    let (flushing, stop) = (index.clone(), Arc::new(std::sync::atomic::AtomicBool::new(false)));
    let stopped = stop.clone();
    let flushes = std::thread::spawn(move || {
        let mut longest = Duration::ZERO;
        while !stopped.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_secs(1));
            let since = Instant::now();
            flushing.flush().unwrap();
            longest = longest.max(since.elapsed());
        }
        longest
    });
    let (started, mut longest) = (Instant::now(), Duration::ZERO);
    for offset in 0..COUNT {
        // The due times are in random order.
        let due_ms = offset.wrapping_mul(0x9e37_79b9_7f4a_7c15) % DAYS_3_MS;
        let since = Instant::now();
        index.add(entry(due_ms as i64, offset)).unwrap();
        longest = longest.max(since.elapsed());
    }
    let took = started.elapsed();
    stop.store(true, Ordering::Relaxed);
    println!(
        "{COUNT} puts took {took:?}, the longest {longest:?}; the longest flush {:?}",
        flushes.join().unwrap()
    );
    assert_eq!(index.count_due_from(0), COUNT);
}
