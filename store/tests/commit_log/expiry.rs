//! Logs whose first entries have expired.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;

use raftmq_store::{EntryId, FrameKind, StoreError};
use raftmq_world::{Disk, DiskLayer, DiskUsage, OsDisk};

use crate::crash_disk::{CrashDisk, Faults, SeededRandom};
use crate::support::{
    Message, SEGMENT, TestStore, append_pieces, flush, frame_bytes, frames, id, open, open_on, overwrite_log,
    read_all_files, records, segment_path, temp_dir, wait_dispatched, wait_until,
};

/// Appends entries with one message each, and dispatches them. At the start of each segment, supplies the text `before <index>`
/// as the applied state for the segment's snapshot.
pub(crate) fn fill(store: &TestStore, indexes: std::ops::Range<u64>) {
    let mut end = 0;
    for index in indexes {
        // One queue has only early messages, and one only late ones.
        let (topic, queue_id) = match index {
            0..5 => ("early", 3),
            700.. if index % 7 == 0 => ("late", 0),
            _ => ("topic", (index % 2) as i32),
        };
        let body = format!("{index:010}").repeat(30).into_bytes();
        let message = Message { body, ..Message::new(topic, queue_id, &format!("key-{index}"), 0) };
        let pieces = &mut [records(&[message])];
        let appended = append_pieces(store, id(1, index), FrameKind::Messages, pieces).unwrap().0;
        if appended.start > 0 && appended.start.is_multiple_of(SEGMENT) {
            let state = format!("before {index}").into_bytes();
            store.add_state_encoder(appended.start, Box::new(move || Ok(state)));
        }
        store.commit(appended.end);
        end = appended.end;
    }
    assert!(wait_dispatched(store, end));
}

/// Returns the topic, id, minimum offset and maximum offset of every queue.
pub(crate) fn offsets(store: &TestStore) -> Vec<(String, u32, u64, u64)> {
    let of_queue =
        |(topic, id, queue): (std::sync::Arc<str>, _, std::sync::Arc<raftmq_store::ConsumeQueue>)| {
            (topic.to_string(), id, queue.min_offset(), queue.max_offset())
        };
    store.queues.list_queues().into_iter().map(of_queue).collect()
}

/// Creates a closed store with a thousand messages.
pub(crate) fn create_filled_store(dir: &Path) {
    let store = open(dir);
    fill(&store, 0..1000);
    store.close().unwrap();
}

/// Expires the first three segments and 100 bytes of the fourth, and removes the three. Returns the last removed entry.
fn expire(store: &TestStore) -> EntryId {
    store.queues.expire(3 * SEGMENT + 100);
    let start = store.removable_end().unwrap();
    assert_eq!(start, 3 * SEGMENT);
    let snapshot = store.snapshot(start).unwrap();
    assert_eq!(snapshot.state().as_ref(), format!("before {}", snapshot.last_entry().index + 1).as_bytes());
    store.remove_below(&snapshot).unwrap();
    assert_eq!((store.removable_end(), store.min_physical_offset()), (None, start));
    snapshot.last_entry()
}

#[test]
fn expired_segments_are_removed_and_queues_keep_offsets() {
    let dir = temp_dir();
    let dir = dir.path();
    create_filled_store(dir);
    let store = open(dir);
    let before = frames(&store);
    let last = expire(&store);
    let left = frames(&store);
    assert_eq!(left[0].header.index, last.index + 1);
    assert!(!segment_path(dir, 2 * SEGMENT).exists() && segment_path(dir, 3 * SEGMENT).exists());
    assert!(store.log().frame(last.index).unwrap().is_none() && store.log().frame(900).unwrap().is_some());
    // Slices of removed segments can still be read.
    assert_eq!(before[0].header.index, 0);
    assert!(before[0].bytes.len() > 300);
    // A queue's minimum offset is that of its first unexpired message, even though the units of expired ones are still on disk.
    let expected = offsets(&store);
    let topic = store.queue("topic", 0).unwrap();
    let first = topic.get(topic.min_offset()).unwrap().physical_offset;
    let one_before = topic.get(topic.min_offset() - 1).unwrap().physical_offset;
    assert!(one_before < 3 * SEGMENT + 100 && first >= 3 * SEGMENT + 100);
    assert!(expected.contains(&("early".to_owned(), 3, 5, 5)), "{expected:?}");
    assert!(expected.iter().any(|(topic, _, min, max)| topic == "late" && (*min, *max) == (0, 43)));
    store.close().unwrap();
    drop(store);

    // The first start uses the checkpoint. The second one has none, and rebuilds the views from the log's start.
    for is_rebuilt in [false, true] {
        if is_rebuilt {
            fs::remove_file(dir.join("dispatched")).unwrap();
        }
        let store = open(dir);
        store.queues.expire(3 * SEGMENT + 100);
        store.commit(store.max_physical_offset());
        assert!(wait_dispatched(&store, store.max_physical_offset()));
        assert_eq!((offsets(&store), store.log().last_removed()), (expected.clone(), Some(last)));
        store.close().unwrap();
    }
    let store = open(dir);
    fill(&store, 1000..1100);
    store.close().unwrap();
}

/// Creates a store with a thousand messages, of which some have expired. Returns the start of the segment that reuses the file of
/// the first segment.
fn open_with_recycled_segment(disk: &Arc<dyn Disk>, dir: &Path) -> (TestStore, u64) {
    let store = open_on(disk, dir).unwrap();
    fill(&store, 0..1000);
    store.close().unwrap();
    drop(store);
    let store = open_on(disk, dir).unwrap();
    expire(&store);
    let next = segment_starts(dir).pop().unwrap();
    (store, next)
}

/// Returns the starts of all segments.
fn segment_starts(dir: &Path) -> Vec<u64> {
    let files = OsDisk.list(&dir.join("commitlog")).unwrap();
    files.iter().map(|path| path.file_name().unwrap().to_str().unwrap().parse().unwrap()).collect()
}

#[test]
fn expired_file_is_recycled_as_next_segment() {
    let dir = temp_dir();
    let (recycled, other) = (&dir.path().join("reused"), &dir.path().join("other"));
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let (store, next) = open_with_recycled_segment(&disk, recycled);
    assert!(next > store.max_physical_offset());
    assert!(
        fs::read(segment_path(recycled, next)).unwrap().starts_with(b"RMQF"),
        "the old content is still in the file"
    );
    // The recycled file is also used after a restart.
    store.close().unwrap();
    drop(store);
    let store = open(recycled);
    fill(&store, 1000..1500);
    assert!(store.max_physical_offset() > next + SEGMENT);
    store.close().unwrap();

    // In a second store, readers still hold the expired segments, so no file is recycled. Both logs must end up identical.
    create_filled_store(other);
    let store = open(other);
    let read = [0, 1, 2].map(|segment| store.log().slice(segment * SEGMENT, 1000).unwrap());
    let before = read.each_ref().map(|slice| slice.to_vec());
    expire(&store);
    fill(&store, 1000..1500);
    assert!(read.iter().zip(before).all(|(slice, before)| slice[..] == before[..]));
    assert!(!has_recycled_segments(other));
    store.close().unwrap();
    drop((read, store));
    assert!(has_recycled_segments(recycled));
    let complete = |dir: &Path| fs::read(segment_path(dir, next)).unwrap();
    assert!(complete(recycled) == complete(other), "fillers are zeros");
    assert!(frame_bytes(&open(recycled)) == frame_bytes(&open(other)));
}

/// An expired segment's file is kept for reuse. If the disk fills up while the file is still unused, it is deleted to free space.
#[test]
fn full_disk_gets_space_of_recycled_segment() {
    let dir = temp_dir();
    let disk = CrashDisk::new(dir.path());
    let (store, next) = open_with_recycled_segment(&(Arc::new(disk.clone()) as Arc<dyn Disk>), dir.path());
    let is_there = || segment_path(dir.path(), next).exists();
    assert!(is_there());
    disk.set_faults(Faults { usage: Some(DiskUsage { free: 0, all: 1 << 40 }), ..Faults::default() });
    wait_until("the recycled segment is deleted", || !is_there());
    disk.set_faults(Faults::default());
    fill(&store, 1000..1500);
    assert!(is_there() && store.max_physical_offset() > next);
    store.close().unwrap();
    drop(store);
    assert_eq!(frames(&open(dir.path())).last().unwrap().header.index, 1499);
}

fn has_recycled_segments(dir: &Path) -> bool {
    dir.join("reused").exists()
}

/// Past the log's end the recycled file has old frames, and not zeros as in a new file.
#[test]
fn entries_in_recycled_segment_survive_crash() {
    for seed in 1..80 {
        let mut random = SeededRandom(seed);
        let mut dir = temp_dir();
        let mut disk = CrashDisk::new(dir.path());
        let (mut store, next) =
            open_with_recycled_segment(&(Arc::new(disk.clone()) as Arc<dyn Disk>), dir.path());
        let mut index = 1000;
        while store.max_physical_offset() <= next {
            fill(&store, index..index + 1);
            index += 1;
        }
        for _ in 0..3 {
            let stored = index + random.below(20) as u64;
            fill(&store, index..stored);
            flush(&store).unwrap();
            let end = stored + random.below(4) as u64;
            fill(&store, stored..end);
            let (before, possible_loss, image) = (frame_bytes(&store), store.possible_loss(), disk.capture());
            drop(store);
            dir = temp_dir();
            disk = CrashDisk::after_crash(dir.path(), image, &mut random);
            store = open_on(&(Arc::new(disk.clone()) as Arc<dyn Disk>), dir.path()).unwrap();
            let found = frame_bytes(&store);
            let lost = before.len() - found.len();
            assert!(lost as u64 <= end - stored && found[..] == before[..found.len()], "seed {seed}");
            // Recovery reports a possible loss only if an intact entry follows a torn one, which takes at least two unsynced
            // entries.
            assert!(store.possible_loss() == possible_loss || end - stored > 1, "seed {seed}");
            index = end - lost as u64;
        }
    }
}

#[test]
fn corrupt_last_frame_in_recycled_segment_counts_as_possible_loss() {
    let dir = temp_dir();
    let (store, next) = open_with_recycled_segment(&(Arc::new(OsDisk) as Arc<dyn Disk>), dir.path());
    let mut index = 1000;
    while store.max_physical_offset() <= next + 5000 {
        fill(&store, index..index + 1);
        index += 1;
    }
    flush(&store).unwrap();
    let last = frames(&store).pop().unwrap().header;
    drop(store);
    overwrite_log(dir.path(), last.physical_offset + 100, &[0xff]);
    open(dir.path()).schedule_uncommitted_truncation().unwrap();
    assert_eq!(open(dir.path()).possible_loss(), Some(id(1, last.index)));
}

#[test]
fn start_finishes_interrupted_removal() {
    let dir = temp_dir();
    let dir = dir.path();
    create_filled_store(dir);
    // Simulate an interrupted removal: the first segment is gone, and so is the snapshot that the second one needs to become
    // first.
    fs::remove_file(segment_path(dir, 0)).unwrap();
    fs::remove_file(dir.join("bases").join(format!("{SEGMENT:020}"))).unwrap();
    let store = open(dir);
    assert_eq!(store.min_physical_offset(), 2 * SEGMENT);
    assert!(!segment_path(dir, SEGMENT).exists());
    store.close().unwrap();
}

#[test]
fn log_is_restored_from_snapshot_of_other_member() {
    let dir = temp_dir();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    create_filled_store(&from);
    let leader = open(&from);
    let last = expire(&leader);
    let snapshot = leader.snapshot(leader.min_physical_offset()).unwrap();
    // The member has a log of its own, which ends before the snapshot.
    let store = open(&to);
    fill(&store, 0..50);
    store.schedule_restore(Some(&snapshot)).unwrap();
    store.close().unwrap();
    drop(store);
    let store = open(&to);
    assert_eq!((store.log().last(), store.committed()), (Some(last), Some(last)));
    assert_eq!(store.snapshot(store.min_physical_offset()).unwrap(), snapshot);
    for frame in frames(&leader) {
        let appended = store.append_frame(frame.id(), &frame.bytes).unwrap();
        store.commit(appended.end);
    }
    assert!(wait_dispatched(&store, store.max_physical_offset()));
    store.queues.expire(3 * SEGMENT + 100);
    assert_eq!(offsets(&store), offsets(&leader));
    assert!(frame_bytes(&store) == frame_bytes(&leader));
    store.close().unwrap();
    drop(store);
    // This member stops directly after the restore, before it gets any entry.
    let empty = dir.path().join("empty");
    let store = open(&empty);
    store.schedule_restore(Some(&snapshot)).unwrap();
    store.close().unwrap();
    drop(store);
    for _ in 0..2 {
        let store = open(&empty);
        assert_eq!((store.log().last(), store.min_physical_offset()), (Some(last), snapshot.start()));
        assert_eq!(store.queue("early", 3).unwrap().max_offset(), 5);
        store.close().unwrap();
    }
    assert!(!read_all_files(&empty).is_empty());
}

/// The file with the snapshot to restore is damaged before the restart. If it is corrupt, the log stays as it is. If it is empty,
/// the log is replaced by an empty one, and the store reports that it may have lost entries.
#[test]
fn snapshot_lost_before_restore_is_ignored_or_reported() {
    let dir = temp_dir();
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    create_filled_store(&from);
    let leader = open(&from);
    expire(&leader);
    let snapshot = leader.snapshot(leader.min_physical_offset()).unwrap();
    let store = open(&to);
    fill(&store, 0..50);
    let last = store.log().last();
    store.close().unwrap();
    drop(store);
    for emptied in [false, true] {
        let store = open(&to);
        store.schedule_restore(Some(&snapshot)).unwrap();
        store.close().unwrap();
        drop(store);
        let mut content = fs::read(to.join("begin")).unwrap();
        content[100] ^= 1;
        fs::write(to.join("begin"), if emptied { Vec::new() } else { content }).unwrap();
        let store = open(&to);
        assert!(!to.join("begin").exists());
        assert_eq!((store.log().last(), store.has_lost_watermarks()), (last.filter(|_| !emptied), emptied));
    }
}

/// A disk that cannot delete files while its flag is set.
#[derive(Debug, Default)]
struct UndeletableDisk(AtomicBool);

impl DiskLayer for UndeletableDisk {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn remove(&self, path: &Path) -> std::io::Result<()> {
        if self.0.load(Ordering::Relaxed) {
            Err(std::io::Error::other("the disk failed"))
        } else {
            OsDisk.remove(path)
        }
    }
}

#[test]
fn failed_deletion_leaves_no_gap_between_segments() {
    let dir = temp_dir();
    let dir = dir.path();
    create_filled_store(dir);
    let disk = Arc::new(UndeletableDisk::default());
    let store = open_on(&(disk.clone() as Arc<dyn Disk>), dir).unwrap();
    // A segment that is being read is deleted instead of recycled.
    let _frames = frames(&store);
    store.queues.expire(SEGMENT);
    let snapshot = store.snapshot(SEGMENT).unwrap();
    disk.0.store(true, Ordering::Relaxed);
    store.remove_below(&snapshot).unwrap_err();
    disk.0.store(false, Ordering::Relaxed);
    expire(&store);
    store.close().unwrap();
    drop(store);
    assert_eq!(open(dir).min_physical_offset(), 3 * SEGMENT);
}

#[test]
fn closed_store_changes_no_files() {
    let dir = temp_dir();
    let dir = dir.path();
    create_filled_store(dir);
    let store = open(dir);
    store.queues.expire(SEGMENT);
    let snapshot = store.snapshot(SEGMENT).unwrap();
    store.close().unwrap();
    let before = read_all_files(dir);
    for late in [
        store.remove_below(&snapshot),
        store.remove_expired_queue_files(),
        store.schedule_restore(None),
        store.write_file("peers", b"late"),
    ] {
        assert!(matches!(late, Err(StoreError::Stopped(_))), "{late:?}");
    }
    assert!(read_all_files(dir) == before);
}

/// A disk that waits twice at its barrier before it deletes the snapshot of the second segment.
#[derive(Debug)]
struct PausingDisk(Barrier);

impl DiskLayer for PausingDisk {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn remove(&self, path: &Path) -> std::io::Result<()> {
        if path.ends_with(format!("bases/{SEGMENT:020}")) {
            self.0.wait();
            self.0.wait();
        }
        OsDisk.remove(path)
    }
}

#[test]
fn closing_waits_for_a_removal_of_segments() {
    let dir = temp_dir();
    let dir = dir.path();
    create_filled_store(dir);
    let disk = Arc::new(PausingDisk(Barrier::new(2)));
    let store = open_on(&(disk.clone() as Arc<dyn Disk>), dir).unwrap();
    let (closed, on_closed) = mpsc::channel();
    let early = std::thread::scope(|scope| {
        scope.spawn(|| expire(&store));
        disk.0.wait();
        scope.spawn(|| closed.send(store.close()).unwrap());
        let early = on_closed.recv_timeout(Duration::from_millis(500));
        disk.0.wait();
        early
    });
    assert!(early.is_err(), "the directory was unlocked during the removal");
    on_closed.recv().unwrap().unwrap();
    assert_eq!(open(dir).min_physical_offset(), 3 * SEGMENT);
}
