//! A disk whose inodes are used up by the files of queues.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use raftmq_store::{FrameKind, SpaceNeed, Store, StoreOptions, View};
use raftmq_world::{Disk, DiskLayer, InodeUsage, OsDisk};

use crate::manual_scheduler::ManualScheduler;
use crate::support::{
    Message, TestStore, append_command, append_pieces, id, open_with, options, records, temp_dir, world,
};

const INODES: u64 = 160;

#[derive(Debug)]
struct FewInodes;

fn count_inodes(path: &Path) -> u64 {
    let entries = std::fs::read_dir(path).into_iter().flatten();
    1 + entries.map(|entry| count_inodes(&entry.unwrap().path())).sum::<u64>()
}

impl DiskLayer for FewInodes {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }

    fn inodes(&self, dir: &Path) -> Option<InodeUsage> {
        Some(InodeUsage { free: INODES.checked_sub(count_inodes(dir)).unwrap(), all: INODES })
    }
}

fn open(dir: &Path) -> TestStore {
    let options = StoreOptions { reserve_bytes: Some(1 << 20), ..options(dir) };
    open_with(options, &world(Arc::new(FewInodes))).unwrap()
}

fn commit(store: &Store) {
    store.set_committed(store.log().last().unwrap()).unwrap();
    store.commit(store.log().end());
}

fn send(store: &Store, index: u64, topic: &str, queues: impl IntoIterator<Item = i32>) {
    let messages: Vec<_> = queues.into_iter().map(|queue| Message::new(topic, queue, "key", 1)).collect();
    append_pieces(store, id(1, index), FrameKind::Messages, &mut [records(&messages)]).unwrap();
    commit(store);
}

fn run_for(manual: &ManualScheduler, seconds: u32) {
    for _ in 0..seconds {
        manual.run_until_idle();
        manual.advance_clock(Duration::from_secs(1));
    }
    manual.run_until_idle();
}

/// Returns a store with a topic "old" in files, and a topic "new" for which the inodes have not sufficed.
fn overfill(dir: &Path, manual: &ManualScheduler) -> TestStore {
    let store = open(dir);
    send(&store, 0, "old", 0..40);
    run_for(manual, 11);
    assert_eq!((store.check_disk_space(), store.queues.unwritten()), (Ok(()), SpaceNeed::default()));
    send(&store, 1, "new", 0..40);
    run_for(manual, 1);
    assert!(!dir.join("consumequeue/new").exists());
    assert!(store.check_disk_space().unwrap_err().to_string().contains("inodes are free"));
    run_for(manual, 11);
    // These messages fill the buffer of a queue that gets no file.
    send(&store, 2, "new", [40; 70]);
    run_for(manual, 1);
    assert_eq!(store.dispatched_physical_offset(), store.log().end());
    assert!(store.check_disk_space().is_err());
    store
}

#[test]
fn deletion_of_any_topic_frees_disk_without_space_for_checkpoint() {
    for (dropped, kept) in [("old", "new"), ("new", "old")] {
        for is_killed_early in [false, true] {
            let dir = temp_dir();
            let (manual, _here) = ManualScheduler::install(1);
            let store = overfill(dir.path(), &manual);
            append_command(&store, id(1, 3), format!("drop {dropped}").as_bytes());
            commit(&store);
            let is_removed = (0..30).any(|_| {
                run_for(&manual, 1);
                !dir.path().join("consumequeue").join(dropped).exists()
            });
            assert!(is_removed);
            if !is_killed_early {
                run_for(&manual, 3);
                assert_eq!(store.check_disk_space(), Ok(()));
            }
            drop(store);
            let store = open(dir.path());
            assert_eq!(store.dispatched_physical_offset() < store.log().end(), is_killed_early);
            commit(&store);
            run_for(&manual, 13);
            assert_eq!(store.check_disk_space(), Ok(()));
            assert!(store.queue(dropped, 0).is_none());
            assert!((0..40).all(|queue| store.queue(kept, queue).unwrap().read(0, 9).len() == 1));
        }
    }
}

#[test]
fn start_removes_files_of_failed_checkpoint() {
    let dir = temp_dir();
    let (manual, _here) = ManualScheduler::install(1);
    drop(overfill(dir.path(), &manual));
    assert!(dir.path().join("consumequeue/new").exists());
    let store = open(dir.path());
    assert!(!dir.path().join("consumequeue/new").exists());
    assert_eq!(store.queue("old", 0).unwrap().read(0, 9).len(), 1);
    commit(&store);
    run_for(&manual, 1);
    assert_eq!(store.queue("new", 40).unwrap().read(0, 99).len(), 70);
}
