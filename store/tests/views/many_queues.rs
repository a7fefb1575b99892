//! Very many queues on a disk that counts its operations. The tests check upper bounds on the number of open files and of
//! operations that wait for the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raftmq_store::{ConsumeQueues, Extractor, OpenFiles, TagsCodeFunction, Unit, View, ViewCounters};
use raftmq_world::{Disk, DiskFile, DiskLayer, FileLayer, OsDisk};

/// The limit on open files.
const OPEN_FILES_MAX: usize = 20;
const TOPICS: u32 = 60;
/// The number of queues of each topic.
const QUEUES_PER_TOPIC: u32 = 8;

/// Counts the operations of a disk.
#[derive(Debug, Default)]
struct DiskCounters {
    /// The number of open files, and its maximum so far.
    open: Mutex<(usize, usize)>,
    opened: AtomicU64,
    created: AtomicU64,
    file_syncs: AtomicU64,
    /// Durable creations, removals, and syncs of the whole file system.
    sync_waits: AtomicU64,
    dir_syncs: Mutex<Vec<PathBuf>>,
}

impl DiskCounters {
    /// Returns the numbers of file syncs, directory syncs and other waits for the disk (`sync_waits`).
    fn sync_counts(&self) -> (u64, u64, u64) {
        let dirs = self.dir_syncs.lock().len() as u64;
        (self.file_syncs.load(Ordering::Relaxed), dirs, self.sync_waits.load(Ordering::Relaxed))
    }

    fn clear(&self) {
        [&self.opened, &self.created, &self.file_syncs, &self.sync_waits]
            .iter()
            .for_each(|count| count.store(0, Ordering::Relaxed));
        self.dir_syncs.lock().clear();
    }

    fn open_files(&self) -> usize {
        self.open.lock().0
    }

    fn open_files_max(&self) -> usize {
        self.open.lock().1
    }
}

#[derive(Clone, Debug, Default)]
struct CountingDisk(Arc<DiskCounters>);

#[derive(Debug)]
struct CountingFile(Arc<dyn DiskFile>, Arc<DiskCounters>);

impl CountingDisk {
    fn counting_file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let mut open = self.0.open.lock();
        open.0 += 1;
        open.1 = open.1.max(open.0);
        Arc::new(CountingFile(file, self.0.clone()))
    }

    fn count_sync_wait(&self) {
        self.0.sync_waits.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for CountingFile {
    fn drop(&mut self) {
        self.1.open.lock().0 -= 1;
    }
}

impl FileLayer for CountingFile {
    fn below(&self) -> &dyn DiskFile {
        &*self.0
    }
    fn sync(&self) -> io::Result<()> {
        self.1.file_syncs.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

impl DiskLayer for CountingDisk {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        self.0.opened.fetch_add(1, Ordering::Relaxed);
        Ok(self.counting_file(OsDisk.open(path)?))
    }
    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.count_sync_wait();
        Ok(self.counting_file(OsDisk.create(path, len)?))
    }
    fn create_unsynced(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        self.0.created.fetch_add(1, Ordering::Relaxed);
        Ok(self.counting_file(OsDisk.create_unsynced(path, len)?))
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        assert!(dir.exists());
        self.0.dir_syncs.lock().push(dir.to_owned());
        Ok(())
    }
    fn sync_all(&self, _: &Path) -> io::Result<()> {
        self.count_sync_wait();
        Ok(())
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.count_sync_wait();
        OsDisk.remove(path)
    }
    fn remove_all(&self, dir: &Path) -> io::Result<()> {
        self.count_sync_wait();
        OsDisk.remove_all(dir)
    }
}

fn temp_dir() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// Opens the queues and recovers them up to the physical offset `limit`.
fn recovered(disk: &CountingDisk, dir: &Path, limit: u64) -> ConsumeQueues {
    let tags_code: Extractor<TagsCodeFunction> = Extractor { properties: &[], extract: |_| 0 };
    let files = OpenFiles::new(Arc::new(disk.clone()), OPEN_FILES_MAX);
    let queues = ConsumeQueues::new(files, dir, 1000, tags_code);
    queues.recover(limit, &ViewCounters::default()).unwrap();
    queues
}

/// Makes up the physical offset of the message that a queue gets in a round, that is, in one call of [`dispatch`]. Later rounds
/// have higher offsets.
fn physical_offset(round: u64, topic: u32, queue: u32) -> u64 {
    1000 + 100_000 * round + u64::from(topic * QUEUES_PER_TOPIC + queue) * 100
}

fn topic_name(topic: u32) -> String {
    format!("topic-{topic}")
}

/// Adds a message to each queue of these topics, as reput does.
fn dispatch(queues: &ConsumeQueues, round: u64, topics: std::ops::Range<u32>) {
    for topic in topics {
        for queue in 0..QUEUES_PER_TOPIC {
            let unit = Unit { physical_offset: physical_offset(round, topic, queue), size: 90, tags_code: 5 };
            let queue = queues.get_or_create(&topic_name(topic), queue).unwrap();
            queue.append(queue.max_offset(), unit).unwrap();
            queue.publish().unwrap();
        }
    }
}

/// Asserts that every queue has exactly `rounds` units, with the expected physical offsets.
fn assert_complete(queues: &ConsumeQueues, rounds: u64) {
    assert_eq!(queues.counters().get("units"), rounds * u64::from(TOPICS * QUEUES_PER_TOPIC));
    for topic in 0..TOPICS {
        for queue in 0..QUEUES_PER_TOPIC {
            let units = queues.get(&topic_name(topic), queue).unwrap().read(0, 100);
            let found: Vec<_> = units.iter().map(|unit| unit.physical_offset).collect();
            let expected: Vec<_> = (0..rounds).map(|round| physical_offset(round, topic, queue)).collect();
            assert_eq!(found, expected, "{topic} {queue}");
        }
    }
}

#[test]
fn many_queues_keep_few_files_open() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    for round in 0..3 {
        dispatch(&queues, round, 0..TOPICS);
        assert_complete(&queues, round + 1);
        queues.flush().unwrap();
        assert_complete(&queues, round + 1);
    }
    // A reader can keep one more file open while it reads.
    assert!(disk.0.open_files_max() <= OPEN_FILES_MAX + 1, "{}", disk.0.open_files_max());
    drop(queues);
    assert_eq!(disk.0.open_files(), 0);
    let queues = recovered(&disk, dir.path(), u64::MAX);
    assert_complete(&queues, 3);
    assert!(disk.0.open_files_max() <= OPEN_FILES_MAX + 1, "{}", disk.0.open_files_max());
}

#[test]
fn dispatch_opens_no_file_and_checkpoint_writes_changed_queues() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    dispatch(&queues, 0, 0..TOPICS);
    assert_complete(&queues, 1);
    assert_eq!((disk.0.created.load(Ordering::Relaxed), disk.0.sync_counts()), (0, (0, 0, 0)));
    // There are so many files that the whole file system is synced once, and not each file.
    queues.flush().unwrap();
    assert_eq!(disk.0.created.load(Ordering::Relaxed), u64::from(TOPICS * QUEUES_PER_TOPIC));
    assert_eq!(disk.0.sync_counts(), (0, 0, 1));

    disk.0.clear();
    queues.flush().unwrap();
    assert_eq!((disk.0.opened.load(Ordering::Relaxed), disk.0.sync_counts()), (0, (0, 0, 0)));
    dispatch(&queues, 1, 3..4);
    dispatch(&queues, 2, 3..4);
    assert_eq!((disk.0.opened.load(Ordering::Relaxed), disk.0.sync_counts()), (0, (0, 0, 0)));
    queues.flush().unwrap();
    let few = u64::from(QUEUES_PER_TOPIC);
    assert!(disk.0.opened.load(Ordering::Relaxed) <= 2 * few);
    assert_eq!(disk.0.sync_counts(), (few, 0, 0));

    // Synced directories: one for each new queue, one for each of the two topics, `consumequeue/` and the data directory.
    disk.0.clear();
    dispatch(&queues, 0, TOPICS..TOPICS + 2);
    queues.flush().unwrap();
    assert_eq!(disk.0.sync_counts(), (2 * few, 2 * few + 2 + 2, 0));
    let mut dirs = disk.0.dir_syncs.lock().clone();
    dirs.sort();
    dirs.dedup();
    assert_eq!(dirs.len() as u64, 2 * few + 2 + 2);
}

#[test]
fn queue_with_many_messages_is_written_before_checkpoint() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    (0..2500).for_each(|round| dispatch(&queues, round, 0..1));
    assert_eq!(disk.0.created.load(Ordering::Relaxed), 3 * u64::from(QUEUES_PER_TOPIC));
    assert_eq!(disk.0.sync_counts(), (0, 0, 0));
    queues.flush().unwrap();
    assert_eq!(disk.0.sync_counts(), (3 * u64::from(QUEUES_PER_TOPIC), u64::from(QUEUES_PER_TOPIC) + 3, 0));
}

/// Startup recovery removes the units after the last checkpoint from each queue, without waiting for the disk.
#[test]
fn start_syncs_no_queue() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    for round in 0..2 {
        dispatch(&queues, round, 0..TOPICS);
        queues.flush().unwrap();
    }
    drop(queues);
    disk.0.clear();
    for _ in 0..2 {
        let queues = recovered(&disk, dir.path(), physical_offset(1, 0, 0));
        assert_complete(&queues, 1);
    }
    assert_eq!(disk.0.sync_counts(), (0, 0, 0));
    // Recovery leaves the removal of units unsynced. The next flush syncs it, even if the queues have no new messages.
    let queues = recovered(&disk, dir.path(), physical_offset(1, 0, 2));
    assert_eq!(queues.counters().get("units"), u64::from(TOPICS * QUEUES_PER_TOPIC));
    drop(queues);
    let queues = recovered(&disk, dir.path(), physical_offset(0, 0, 2));
    assert_eq!(queues.counters().get("units"), 2);
    assert_eq!(disk.0.sync_counts(), (0, 0, 0));
    queues.flush().unwrap();
    assert_eq!(disk.0.sync_counts(), (0, 0, 1));
    dispatch(&queues, 1, 0..1);
    queues.flush().unwrap();
    assert_eq!(disk.0.sync_counts(), (u64::from(QUEUES_PER_TOPIC), 0, 1));
}

/// A queue file that has no units after recovery may have been created by a process that was killed before it synced the file.
#[test]
fn empty_file_is_synced_with_directories_after_first_unit() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    dispatch(&queues, 0, 0..1);
    queues.flush().unwrap();
    drop(queues);
    let queues = recovered(&disk, dir.path(), 0);
    assert_eq!(queues.counters().get("units"), 0);
    disk.0.clear();
    dispatch(&queues, 0, 0..1);
    queues.flush().unwrap();
    assert_eq!(disk.0.sync_counts(), (u64::from(QUEUES_PER_TOPIC), u64::from(QUEUES_PER_TOPIC) + 3, 0));
}

/// All messages of round 0 are below this physical offset.
const ROUND_0_END: u64 = 100_000;

#[test]
fn dropped_queues_release_files() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    dispatch(&queues, 0, 0..TOPICS);
    queues.flush().unwrap();
    assert_complete(&queues, 1);
    disk.0.clear();
    // The files must be closed even though readers still hold some of the queues.
    let _queues: Vec<_> = (0..TOPICS).map(|topic| queues.get(&topic_name(topic), 3).unwrap()).collect();
    for topic in 1..TOPICS {
        queues.drop_topic(&topic_name(topic), ROUND_0_END).unwrap();
    }
    assert_eq!(queues.counters().get("units"), u64::from(QUEUES_PER_TOPIC), "dropped queues are not counted");
    let checkpoint = |position| {
        queues.flush().unwrap();
        queues.clean_up(position, &queues.counters()).unwrap();
    };
    checkpoint(ROUND_0_END);
    assert_eq!(queues.counters().get("units"), u64::from(QUEUES_PER_TOPIC));
    assert_eq!((disk.0.opened.load(Ordering::Relaxed), disk.0.sync_counts()), (0, (0, 0, 0)));
    checkpoint(ROUND_0_END + 1);
    assert_eq!(disk.0.sync_counts(), (0, 0, u64::from(TOPICS) - 1), "one wait for each topic");
    assert!(disk.0.open_files() <= QUEUES_PER_TOPIC as usize);
    let dirs = disk.list(&dir.path().join("consumequeue")).unwrap();
    assert_eq!(dirs.iter().filter(|dir| dir.is_dir()).count(), 1);
    assert_eq!(queues.counters().get("units"), u64::from(QUEUES_PER_TOPIC));
    queues.drop_topic(&topic_name(0), ROUND_0_END + 2).unwrap();
    checkpoint(ROUND_0_END + 3);
    assert_eq!((disk.0.open_files(), queues.counters().get("units")), (0, 0));
    // The topic is created again, and starts at offset 0.
    dispatch(&queues, 7, 0..1);
    queues.flush().unwrap();
    let queue = queues.get(&topic_name(0), 3).unwrap();
    assert_eq!(queue.read(0, 9).len(), 1);
}

/// A checkpoint can be at a position before the drop, so it has to sync the unsynced units of dropped queues.
#[test]
fn checkpoint_syncs_queues_dropped_since() {
    let dir = temp_dir();
    let disk = CountingDisk::default();
    let queues = recovered(&disk, dir.path(), u64::MAX);
    dispatch(&queues, 0, 0..TOPICS);
    queues.flush().unwrap();
    dispatch(&queues, 1, 0..1);
    dispatch(&queues, 1, TOPICS..TOPICS + 1);
    let counted = queues.counters().get("units");
    let at = 2 * ROUND_0_END;
    disk.0.clear();
    for topic in 0..TOPICS + 1 {
        queues.drop_topic(&topic_name(topic), at).unwrap();
    }
    // This topic is created again, in another directory.
    dispatch(&queues, 2, 0..1);
    assert_eq!(
        (queues.counters().get("units"), disk.0.sync_counts()),
        (u64::from(QUEUES_PER_TOPIC), (0, 0, 0))
    );
    queues.flush().unwrap();
    let few = u64::from(QUEUES_PER_TOPIC);
    let (topics, above) = (2, 3);
    assert_eq!(disk.0.sync_counts(), (3 * few, 2 * few + topics + above, 0));
    let dirs = disk.0.dir_syncs.lock().clone();
    for above in ["", "consumequeue", &format!("consumequeue/@{at:020}"), "consumequeue/topic-60"] {
        assert!(dirs.contains(&dir.path().join(above)), "{above}");
    }
    drop(queues);
    assert_eq!(recovered(&disk, dir.path(), at).counters().get("units"), counted);
}
