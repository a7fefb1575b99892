//! Members of the last release are upgraded to this build, also while some of their files are corrupt, and rolled back.

use std::path::{Path, PathBuf};
use std::time::Duration;

use raftmq_cluster_tests::commit_logs::CommitLogFiles;
use raftmq_cluster_tests::corruption::FlippedByte;
use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS, raftmq_binary};
use raftmq_cluster_tests::readback::{disable_expiry, read_back};
use raftmq_cluster_tests::released::released_binary;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

use crate::{SERVING_ACKS_MIN, TIMEOUT, check_no_messages_lost, share_machine};

/// The number of acknowledged messages needed to fill several segments.
const SEVERAL_SEGMENTS_ACKS: u64 = 800;

/// The file of a member in which a bit is flipped.
#[derive(Clone, Copy, Debug)]
enum CorruptFile {
    /// The CommitLog. `Log(n)` corrupts the entry that is `n` quarters of the way through it.
    Log(usize),
    ConsumeQueue,
    Metadata,
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn members_upgraded_one_by_one_under_load_lose_nothing() {
    let _shared = share_machine();
    let released = released_binary().unwrap();
    let mut group = start_released_group(released);
    let workload = Workload::start(workload_options(&group)).unwrap();
    let corrupt_files = [CorruptFile::Log(2), CorruptFile::ConsumeQueue, CorruptFile::Metadata];
    for (id, corrupt_file) in NODE_IDS.into_iter().zip(corrupt_files) {
        workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
        group.wait_all_caught_up(TIMEOUT).unwrap();
        group.stop_node(id, TIMEOUT).unwrap();
        flip_bit(group.node(id).dir(), corrupt_file, workload.options());
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
        group.set_binary(id, &raftmq_binary().unwrap()).unwrap();
        group.start_node(id).unwrap();
        group.wait_all_caught_up(TIMEOUT).unwrap();
    }
    check_no_messages_lost(group, workload);
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn directories_of_last_release_with_corrupt_logs_open_without_loss() {
    let _shared = share_machine();
    let released = released_binary().unwrap();
    let mut group = start_released_group(released);
    let workload = Workload::start(workload_options(&group)).unwrap();
    workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    // The members are killed while producers are sending, so their logs can end at different entries.
    group.kill_all().unwrap();
    for (quarters, id) in (1..).zip(NODE_IDS) {
        flip_bit(group.node(id).dir(), CorruptFile::Log(quarters), workload.options());
        group.set_binary(id, &raftmq_binary().unwrap()).unwrap();
    }
    group.start_all().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn rollback_works_until_the_upgrade_is_finished() {
    let _shared = share_machine();
    let released = released_binary().unwrap();
    let (mut group, upgraded) = (start_released_group(released.clone()), raftmq_binary().unwrap());
    group.wait_feature_level(TIMEOUT).unwrap();
    let released_level = group.wait_ready(TIMEOUT).unwrap().feature_level;
    let workload = Workload::start(workload_options(&group)).unwrap();
    for (binary, is_rollback) in [(&upgraded, false), (&released, true), (&upgraded, false)] {
        for id in NODE_IDS {
            // A rollback has to work after a crash as well as after a stop.
            if is_rollback && id == 2 {
                group.kill_node(id).unwrap();
                group.set_binary(id, binary).unwrap();
                group.start_node(id).unwrap();
                group.wait_all_caught_up(TIMEOUT).unwrap();
                let refusal = group.finish_upgrade(3).unwrap_err().to_string();
                assert!(refusal.contains("upgrade and start node 1"), "{refusal}");
            } else {
                group.restart_with(id, binary, TIMEOUT).unwrap();
            }
        }
        workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
        assert_eq!(group.wait_ready(TIMEOUT).unwrap().feature_level, released_level);
    }
    group.finish_upgrade(1).unwrap();
    assert!(group.wait_ready(TIMEOUT).unwrap().feature_level > released_level);
    let has_new_level = |group: &Group| group.status(3).filter(|own| own.feature_level > released_level);
    group.wait_for(TIMEOUT, "node 3 to use the new level", has_new_level).unwrap();
    group.stop_node(3, TIMEOUT).unwrap();
    group.set_binary(3, &released).unwrap();
    let exit = group.run_until_exit(3, &[], TIMEOUT).unwrap();
    assert!(exit.code != Some(0) && exit.output.contains("reads changes up to feature level"), "{exit:?}");
    group.set_binary(3, &upgraded).unwrap();
    group.start_node(3).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn rollback_works_after_messages_have_expired() {
    let _shared = share_machine();
    let released = released_binary().unwrap();
    let flags = ["--retention-ms", "3000"].map(str::to_owned).to_vec();
    let (segment_size, binary) = ("256KiB".to_owned(), Some(released.clone()));
    let mut group =
        Group::start(&GroupOptions { segment_size, binary, flags, ..GroupOptions::default() }).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    let workload = Workload::start(workload_options(&group)).unwrap();
    for binary in [raftmq_binary().unwrap(), released] {
        NODE_IDS.into_iter().for_each(|id| group.restart_with(id, &binary, TIMEOUT).unwrap());
        let end = group.wait_ready(TIMEOUT).unwrap().max_physical_offset;
        let has_expired = |group: &Group| {
            NODE_IDS
                .into_iter()
                .try_for_each(|id| (group.status(id)?.min_physical_offset > end).then_some(()))
        };
        group.wait_for(TIMEOUT, "this release to delete segments", has_expired).unwrap();
    }
    let options = workload.options().clone();
    let mut history = workload.stop().unwrap();
    history.first_offsets = disable_expiry(&options).unwrap();
    group.wait_converged(TIMEOUT).unwrap();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean() && verdict.read > 0 && history.unacknowledged_count() == 0, "{verdict}");
}

/// Starts a group that runs `binary`, the program of an earlier release.
pub(crate) fn start_released_group(binary: PathBuf) -> Group {
    let binary = Some(binary);
    let options = GroupOptions { segment_size: "256KiB".to_owned(), binary, ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group
}

fn workload_options(group: &Group) -> WorkloadOptions {
    // The pause between sends leaves CPU time for members that are starting.
    let pause = Duration::from_millis(10);
    WorkloadOptions { body_bytes: 1000, pause, ..WorkloadOptions::new(group.name_servers(), 1) }
}

fn flip_bit(node_dir: &Path, corrupt_file: CorruptFile, options: &WorkloadOptions) {
    match corrupt_file {
        CorruptFile::Log(quarters) => {
            let log = CommitLogFiles::open(node_dir).unwrap();
            let frames = log.frames().unwrap();
            FlippedByte::flip_in_frame(&log, &frames[frames.len() * quarters / 4]).unwrap();
        }
        CorruptFile::ConsumeQueue => {
            FlippedByte::flip_in_consume_queue(node_dir, &options.topic, 0).unwrap();
        }
        CorruptFile::Metadata => {
            let path = node_dir.join("metadata");
            let middle = path.metadata().unwrap().len() / 2;
            FlippedByte::flip_in_file(&path, middle).unwrap();
        }
    }
}
