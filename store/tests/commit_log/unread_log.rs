//! A follower whose log nobody reads dispatches in larger batches, and evicts the log from the page cache.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use raftmq_store::{FrameKind, Identity, StoreOptions, decode_frame};
use raftmq_world::{Next, OsDisk};

use crate::manual_scheduler::ManualScheduler;
use crate::support::{
    TestStore, append_pieces, frames, id, identity, open_with, options, wait_dispatched, world,
};

const MIB: u64 = 1 << 20;

fn open(dir: &Path) -> TestStore {
    let identity = Identity { segment_bytes: 48 * MIB, ..identity() };
    open_with(StoreOptions { identity, ..options(dir) }, &world(Arc::new(OsDisk))).unwrap()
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
    let leader = open(&dir.path().join("leader"));
    let (scheduler, _guard) = ManualScheduler::install(1);
    let follower = open(&dir.path().join("follower"));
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
    // The pages of a file system in memory cannot be evicted, so this test uses the disk of the build directory.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let (scheduler, _guard) = ManualScheduler::install(1);
    let [leader, unread, read] = ["leader", "unread", "read"].map(|name| open(&dir.path().join(name)));
    for index in 0..86 {
        let end = replicate(&leader, &[&unread, &read], index);
        read.log().bytes_in_memory(end - 1, 1);
        for store in [&leader, &unread, &read] {
            crate::support::flush(store).unwrap();
            store.commit(end);
            assert!(wait_dispatched(store, end));
        }
        // The chunk from 12 to 16 MiB leaves the recent part of the log slowly.
        if index == 77 {
            scheduler.advance_clock(Duration::from_secs(1));
        }
    }
    let is_cached = |store: &TestStore, at: u64| store.log().bytes_in_memory(at * MIB, 1) == 1;
    let cached = |store| [6, 10, 14, 18, 22].map(|at| is_cached(store, at));
    assert_eq!(cached(&unread), [false, false, true, false, true]);
    assert_eq!([cached(&leader), cached(&read)], [[true; 5]; 2]);
    assert!(!unread.log().is_entry_in_memory(18) && unread.log().is_entry_in_memory(85));
    assert_eq!(frames(&unread).iter().filter(|frame| decode_frame(&frame.bytes).is_ok()).count(), 86);
}
