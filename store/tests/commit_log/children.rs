//! Members agree on their children, however they came by them.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use raftmq_store::{ChildFunctions, ChildUnit, CommittedRecord, NO_PARENT};
use raftmq_world::{Disk, OsDisk};

use crate::crash_disk::{CrashDisk, SeededRandom};
use crate::expiry::fill;
use crate::support::{
    SEGMENT, TestStore, flush, frames, open_with_views, options, temp_dir, wait_dispatched, world,
};

/// The follower's log begins here.
const START: u64 = 3 * SEGMENT;

/// New children of topics appear all along the log, whereas the others get messages throughout.
fn names(committed: &CommittedRecord<'_>, add: &mut dyn FnMut(&str, &str)) {
    let key = committed.property("UNIQ_KEY").unwrap();
    add(committed.record.topic(), &key[..key.len() - 1]);
    add(NO_PARENT, &key[key.len() - 1..]);
}

fn open(disk: impl Disk + 'static, dir: &Path) -> TestStore {
    let functions = ChildFunctions { names, removals: |_| Vec::new() };
    open_with_views(options(dir), &world(Arc::new(disk)), |views| views.add_children(functions)).unwrap()
}

/// Dispatches the log, and returns each child's name, id and end with its units from `START` on.
fn dispatch(store: &TestStore) -> Vec<(String, u32, u64, Vec<ChildUnit>)> {
    flush(store).unwrap();
    store.commit(store.max_physical_offset());
    assert!(wait_dispatched(store, store.max_physical_offset()));
    let mut children = Vec::new();
    for (parent, _) in store.children().parents() {
        for child in store.children().of_parent(&parent, 0) {
            let mut units = child.units(child.offsets(), true).unwrap();
            units.retain(|unit| unit.physical_offset >= START);
            children.push((format!("{parent}/{}", child.name), child.queue_id, child.offsets().end, units));
        }
    }
    children
}

#[test]
fn children_are_the_leaders_after_a_snapshot_a_power_loss_and_a_rebuild() {
    let leader_dir = temp_dir();
    let leader = open(OsDisk, leader_dir.path());
    fill(&leader, 0..1000);
    let expected = dispatch(&leader);
    assert!(expected.len() > 100);
    leader.close().unwrap();
    let snapshot = leader.snapshot(START).unwrap();
    let mut entries = frames(&leader);
    entries.retain(|frame| frame.header.physical_offset >= START);
    for changes in (0..30u64).step_by(3) {
        let dir = temp_dir();
        let disk = CrashDisk::new(dir.path());
        let mut store = open(disk.clone(), dir.path());
        store.schedule_restore(Some(&snapshot)).unwrap();
        // In every other round, the power fails during the first checkpoint after the restore.
        for part in entries.chunks(entries.len().div_ceil(1 + changes as usize % 2)) {
            store.close().unwrap();
            drop(store);
            store = open(disk.clone(), dir.path());
            for frame in part {
                store.append_frame(frame.id(), &frame.bytes).unwrap();
            }
            dispatch(&store);
        }
        disk.capture_after(changes);
        store.close().unwrap();
        let image = disk.take_captured().unwrap_or_else(|| disk.capture());

        let dir = temp_dir();
        let store = open(CrashDisk::after_crash(dir.path(), image, &mut SeededRandom(changes)), dir.path());
        assert_eq!(dispatch(&store), expected, "after {changes} changes");
        store.close().unwrap();
        drop(store);

        let change_log = dir.path().join(format!("children/{:020}", 0));
        let mut bytes = fs::read(&change_log).unwrap();
        bytes[changes as usize * 1000] ^= 1;
        fs::write(&change_log, bytes).unwrap();
        assert_eq!(dispatch(&open(OsDisk, dir.path())), expected);
    }
}
