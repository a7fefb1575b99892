//! These tests flip bits in the files of every member while the whole group is down. Each message stays intact on at least one
//! member, so the group must not lose any, even if the members have to scan their logs from the start.
//!
//! A *frame* is a log entry as stored on disk.

use std::path::Path;

use raftmq_cluster_tests::commit_logs::{self, CommitLogFiles, FrameInfo};
use raftmq_cluster_tests::corruption::FlippedByte;
use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS};
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

use crate::{SERVING_ACKS_MIN, TIMEOUT};

/// The number of acknowledged messages needed to fill several segments.
const SEVERAL_SEGMENTS_ACKS: u64 = 1200;

/// How the members are taken down before their files are corrupted.
#[derive(Clone, Copy, Debug)]
enum MemberEnd {
    /// The members stop and write a last checkpoint, which covers every frame.
    Stopped,
    /// The members are killed, so the last checkpoint does not cover the last frames.
    Killed,
}

/// Which file derived from the log (a *view*) is damaged on every member, in addition to one frame of the log. Such damage makes
/// a member rebuild its ConsumeQueues and indexes from the whole log.
#[derive(Clone, Copy, Debug)]
enum CorruptView {
    Nothing,
    ConsumeQueue,
    DispatchedRecord,
}

/// Chooses the frame to corrupt for each of the three members. The logs are identical, so it is given only one of them.
type FrameChoice = fn(&CommitLogFiles, &[FrameInfo]) -> [FrameInfo; 3];

#[test]
fn bit_flips_in_different_segments_and_consume_queues_lose_no_messages() {
    check_recovery(MemberEnd::Stopped, CorruptView::ConsumeQueue, choose_in_different_segments);
}

#[test]
fn bit_flips_in_first_segment_without_dispatched_file_lose_no_messages() {
    check_recovery(MemberEnd::Stopped, CorruptView::DispatchedRecord, choose_in_first_segment);
}

#[test]
fn bit_flips_after_last_checkpoint_lose_no_messages() {
    check_recovery(MemberEnd::Killed, CorruptView::Nothing, choose_near_log_end);
}

#[test]
fn bit_flips_in_last_durable_frame_lose_no_messages() {
    check_recovery(MemberEnd::Killed, CorruptView::DispatchedRecord, choose_last_frames);
}

fn choose_in_different_segments(log: &CommitLogFiles, frames: &[FrameInfo]) -> [FrameInfo; 3] {
    let chosen = [1, 2, 3].map(|quarter| frames[frames.len() * quarter / 4]);
    let [first, second, third] = chosen.map(|frame| log.position_of(frame.physical_offset).unwrap().0);
    assert!(first != second && second != third, "the log has too few segments");
    chosen
}

/// Chooses the first, middle and last frame of the first segment. The first frame holds the group's initial Raft membership.
fn choose_in_first_segment(log: &CommitLogFiles, frames: &[FrameInfo]) -> [FrameInfo; 3] {
    let segment = |frame: &FrameInfo| log.position_of(frame.physical_offset).unwrap().0;
    let first = frames.partition_point(|frame| segment(frame) == segment(&frames[0]));
    [frames[0], frames[first / 2], frames[first - 1]]
}

fn choose_near_log_end(_: &CommitLogFiles, frames: &[FrameInfo]) -> [FrameInfo; 3] {
    [2, 4, 6].map(|back| frames[frames.len() - back])
}

/// Chooses the last frame on two members, and the frame before it on the third one, so only one member has an intact last frame.
fn choose_last_frames(_: &CommitLogFiles, frames: &[FrameInfo]) -> [FrameInfo; 3] {
    [1, 1, 2].map(|back| frames[frames.len() - back])
}

/// Stores messages, takes all members down, corrupts their files and restarts them. Checks that no message is lost and that the
/// logs are repaired.
fn check_recovery(member_end: MemberEnd, view: CorruptView, choose: FrameChoice) {
    let options = GroupOptions { segment_size: "256KiB".to_owned(), ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    let options = WorkloadOptions { body_bytes: 1000, ..crate::light_workload(group.name_servers(), 1) };
    let workload = Workload::start(options.clone()).unwrap();
    workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
    let history = workload.stop().unwrap();
    group.wait_converged(TIMEOUT).unwrap();
    match member_end {
        MemberEnd::Stopped => group.stop_all(TIMEOUT).unwrap(),
        MemberEnd::Killed => group.kill_all().unwrap(),
    }

    let flipped = flip_in_logs(&group, choose);
    for node in group.nodes() {
        corrupt_view(node.dir(), view, &options.topic);
    }
    group.start_all().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");

    let is_repaired = |_: &Group| flipped.iter().all(FlippedByte::is_repaired).then_some(());
    group.wait_for(TIMEOUT, "the logs to be repaired", is_repaired).unwrap();
    check_group_serves(&mut group);
}

/// Flips a bit in each member's log.
fn flip_in_logs(group: &Group, choose: FrameChoice) -> [FlippedByte; 3] {
    let logs = NODE_IDS.map(|id| CommitLogFiles::open(group.node(id).dir()).unwrap());
    let frames = logs[0].frames().unwrap();
    let chosen = choose(&logs[0], &frames);
    std::array::from_fn(|member| FlippedByte::flip_in_frame(&logs[member], &chosen[member]).unwrap())
}

/// Damages a file derived from the log: flips a byte in a consume queue of `topic`, or deletes the checkpoint, as `view` selects.
fn corrupt_view(node_dir: &Path, view: CorruptView, topic: &str) {
    match view {
        CorruptView::Nothing => {}
        CorruptView::ConsumeQueue => {
            FlippedByte::flip_in_consume_queue(node_dir, topic, 0).unwrap();
        }
        CorruptView::DispatchedRecord => match std::fs::remove_file(node_dir.join("dispatched")) {
            // A member that is killed before its first checkpoint has not written the checkpoint file `dispatched` yet.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            removed => removed.unwrap(),
        },
    }
}

/// Checks that the group stores messages and that every member stores the same ones.
fn check_group_serves(group: &mut Group) {
    let topic = "Afterwards".to_owned();
    let options = WorkloadOptions { topic, ..crate::light_workload(group.name_servers(), 2) };
    let workload = Workload::start(options).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    assert_eq!(workload.stop().unwrap().unacknowledged_count(), 0);
    let commit_index = group.wait_converged(TIMEOUT).unwrap();
    group.kill_all().unwrap();
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    commit_logs::compare(&dirs, commit_index).unwrap();
}
