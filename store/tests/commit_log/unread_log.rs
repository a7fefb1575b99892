//! A follower whose log nobody reads dispatches in larger batches, and evicts the log from the page cache.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_store::{FrameKind, Identity, StoreOptions, decode_frame};
use raftmq_world::{Disk, DiskFile, DiskLayer, FileLayer, Next, OsDisk};

use crate::manual_scheduler::ManualScheduler;
use crate::support::{
    TestStore, append_pieces, flush, frames, id, identity, open_with, options, wait_dispatched, world,
};

const MIB: u64 = 1 << 20;

/// Records the evicted ranges of its files, as start and length in MiB. The page cache itself would be no proof, as the kernel can
/// evict any page.
#[derive(Clone, Debug, Default)]
struct Evictions(Arc<Mutex<Vec<(u64, u64)>>>);

#[derive(Debug)]
struct WatchedFile(Arc<dyn DiskFile>, Evictions);

impl DiskLayer for Evictions {
    fn below(&self) -> &dyn Disk {
        &OsDisk
    }
    fn create(&self, path: &Path, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(WatchedFile(OsDisk.create(path, len)?, self.clone())))
    }
}

impl FileLayer for WatchedFile {
    fn below(&self) -> &dyn DiskFile {
        &*self.0
    }
    fn evict(&self, position: u64, len: u64) {
        self.1.0.lock().unwrap().push((position / MIB, len / MIB));
        self.0.evict(position, len);
    }
}

fn open(dir: &Path, disk: &Evictions) -> TestStore {
    let identity = Identity { segment_bytes: 48 * MIB, ..identity() };
    open_with(StoreOptions { identity, ..options(dir) }, &world(Arc::new(disk.clone()))).unwrap()
}

/// Appends an entry of 1 MiB on the leader and on its followers, and returns the log's end.
fn replicate(leader: &TestStore, followers: &[&TestStore], index: u64) -> u64 {
    let mut pieces = [BytesMut::from(&vec![index as u8 | 1; MIB as usize][..])];
    append_pieces(leader, id(1, index), FrameKind::Command, &mut pieces).unwrap();
    let frame = leader.log().frame(index).unwrap().unwrap();
    for follower in followers {
        follower.append_frame(id(1, index), &frame.bytes).unwrap();
    }
    leader.log().end()
}

#[test]
fn reput_pauses_until_a_consumer_reads_or_a_caller_waits() {
    let dir = tempfile::tempdir().unwrap();
    let leader = open(&dir.path().join("leader"), &Evictions::default());
    let (scheduler, _guard) = ManualScheduler::install(1);
    let follower = open(&dir.path().join("follower"), &Evictions::default());
    let mut indexes = 0..;
    let mut commit_next = || follower.commit(replicate(&leader, &[&follower], indexes.next().unwrap()));
    let mut dispatch_next = || {
        commit_next();
        scheduler.step("raftmq-reput")
    };
    assert_eq!([dispatch_next(), dispatch_next(), dispatch_next()], [Next::Again; 3]);
    assert!(matches!(dispatch_next(), Next::WaitFor(_)));
    commit_next();
    assert!(!scheduler.is_ready("raftmq-reput"), "a commit does not end the pause");
    follower.notify_when_dispatched(follower.log().end(), Box::new(drop));
    assert!(scheduler.is_ready("raftmq-reput"));
    follower.log().bytes_in_memory(0, 1);
    assert_eq!(scheduler.step("raftmq-reput"), Next::Again);
    assert_eq!(follower.dispatched_physical_offset(), follower.log().end());
}

#[test]
fn only_fast_and_unread_log_is_evicted() {
    let dir = tempfile::tempdir().unwrap();
    let (scheduler, _guard) = ManualScheduler::install(1);
    let disks = [(); 3].map(|()| Evictions::default());
    let [leader, unread, read] = [0, 1, 2].map(|at| open(&dir.path().join(at.to_string()), &disks[at]));
    for index in 0..86 {
        let end = replicate(&leader, &[&unread, &read], index);
        read.log().bytes_in_memory(end - 1, 1);
        for store in [&leader, &unread, &read] {
            flush(store).unwrap();
            store.commit(end);
            assert!(wait_dispatched(store, end));
        }
        // The chunk from 12 to 16 MiB leaves the recent part of the log slowly.
        if index == 77 {
            scheduler.advance_clock(Duration::from_secs(1));
        }
    }
    assert_eq!(
        disks.map(|disk| disk.0.lock().unwrap().clone()),
        [vec![], vec![(4, 4), (8, 4), (16, 4)], vec![]]
    );
    assert!(!unread.log().is_entry_in_memory(18) && unread.log().is_entry_in_memory(85));
    assert_eq!(frames(&unread).iter().filter(|frame| decode_frame(&frame.bytes).is_ok()).count(), 86);
}

#[test]
fn pages_are_evicted_only_once_they_are_durable() {
    let dir = tempfile::tempdir().unwrap();
    let (scheduler, _guard) = ManualScheduler::install(1);
    let disk = Evictions::default();
    let leader = open(&dir.path().join("leader"), &Evictions::default());
    let follower = open(&dir.path().join("follower"), &disk);
    for index in 0..86 {
        follower.commit(replicate(&leader, &[&follower], index));
        if index == 8 {
            flush(&follower).unwrap();
        }
        scheduler.step("raftmq-reput");
    }
    assert_eq!(follower.dispatched_physical_offset(), follower.log().end());
    assert_eq!(*disk.0.lock().unwrap(), [(4, 4)]);
}
