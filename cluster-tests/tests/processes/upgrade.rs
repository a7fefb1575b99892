//! Members of a release are upgraded to this build, also while some of their files are corrupt, and rolled back. Members of the
//! release and of this build also elect each other, transfer the leadership and send snapshots to each other.

use std::path::{Path, PathBuf};

use raftmq_broker::state::FEATURE_LEVEL;
use raftmq_cluster_tests::commit_logs::{self, CommitLogFiles};
use raftmq_cluster_tests::corruption::FlippedByte;
use raftmq_cluster_tests::harness::{Group, GroupOptions, Leases, NODE_IDS, raftmq_binary};
use raftmq_cluster_tests::readback::{disable_expiry, read_back};
use raftmq_cluster_tests::released::released_binary;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

use crate::{SERVING_ACKS_MIN, TIMEOUT, check_no_messages_lost};

/// The number of acknowledged messages needed to fill several segments.
const SEVERAL_SEGMENTS_ACKS: u64 = 800;
/// In a mixed broker group, this node runs the release.
const OLD_NODE: u64 = 1;
/// In a mixed broker group, this node runs this build.
const NEW_NODE: u64 = 2;
/// In a mixed broker group, this node runs the program that a test gives it.
const THIRD_NODE: u64 = 3;
/// A member that is paused for this many entries stays behind, although it reads the up to 64 append requests in its socket later.
const MISSED_ENTRIES: u64 = 160;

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
    let released = released_binary().unwrap();
    let (mut group, upgraded) = (start_released_group(released.clone()), raftmq_binary().unwrap());
    group.wait_feature_level(TIMEOUT).unwrap();
    let released_level = group.wait_ready(TIMEOUT).unwrap().feature_level;
    let has_new_level = u64::from(FEATURE_LEVEL) > released_level;
    let workload = Workload::start(workload_options(&group)).unwrap();
    for (binary, is_rollback) in [(&upgraded, false), (&released, true), (&upgraded, false)] {
        for id in NODE_IDS {
            // A rollback has to work after a crash as well as after a stop.
            if is_rollback && id == 2 {
                group.kill_node(id).unwrap();
                group.set_binary(id, binary).unwrap();
                group.start_node(id).unwrap();
                group.wait_all_caught_up(TIMEOUT).unwrap();
                if has_new_level {
                    let refusal = group.finish_upgrade(3).unwrap_err().to_string();
                    assert!(refusal.contains("upgrade and start node 1"), "{refusal}");
                }
            } else {
                group.restart_with(id, binary, TIMEOUT).unwrap();
            }
        }
        workload.wait_for_acks(SEVERAL_SEGMENTS_ACKS, TIMEOUT).unwrap();
        assert_eq!(group.wait_ready(TIMEOUT).unwrap().feature_level, released_level);
    }
    group.finish_upgrade(1).unwrap();
    assert_eq!(group.wait_ready(TIMEOUT).unwrap().feature_level, u64::from(FEATURE_LEVEL));
    let has_finished =
        |group: &Group| group.status(3).filter(|own| own.feature_level == u64::from(FEATURE_LEVEL));
    group.wait_for(TIMEOUT, "node 3 to use the level of this build", has_finished).unwrap();
    // The release checks the tables of a checkpoint before its level, and the leader fills the new table of events at once.
    let has_event = |group: &Group| {
        group.events(3).ok().filter(|events| events.contains("elected") || events.contains("leadership"))
    };
    group.wait_for(TIMEOUT, "the first event", has_event).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.stop_node(3, TIMEOUT).unwrap();
    group.set_binary(3, &released).unwrap();
    if has_new_level {
        let exit = group.run_until_exit(3, &[], TIMEOUT).unwrap();
        let refusal = "does not know: start the newer release again";
        assert!(exit.code != Some(0) && exit.output.contains(refusal), "{exit:?}");
        group.set_binary(3, &upgraded).unwrap();
    }
    // Without a new level, the release has to read everything even after the upgrade is finished.
    group.start_node(3).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn rollback_works_after_messages_have_expired() {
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

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn mixed_group_with_an_old_majority_transfers_and_elects_in_both_directions() {
    check_changes_of_leader(&released_binary().unwrap());
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn mixed_group_with_a_new_majority_transfers_and_elects_in_both_directions() {
    check_changes_of_leader(&raftmq_binary().unwrap());
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn new_member_restores_the_snapshot_of_an_old_leader() {
    check_snapshot(NEW_NODE, &released_binary().unwrap());
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn old_member_restores_the_snapshot_of_a_new_leader() {
    check_snapshot(OLD_NODE, &raftmq_binary().unwrap());
}

/// Moves the leadership between the old and the new node under load, by transfers and by elections. The third node runs
/// `third_binary`.
fn check_changes_of_leader(third_binary: &Path) {
    let mut group = start_mixed_group(third_binary, &[]);
    let workload = Workload::start(workload_options(&group)).unwrap();
    for successor in [OLD_NODE, NEW_NODE, OLD_NODE] {
        transfer_leadership(&mut group, successor);
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    }
    for (candidate, voter) in [(NEW_NODE, OLD_NODE), (OLD_NODE, NEW_NODE)] {
        transfer_leadership(&mut group, THIRD_NODE);
        // The voter's log falls behind, so only the candidate can win, and only with the voter's vote. A pause, unlike a
        // restart, leaves the voter's Raft core following the old leader.
        group.pause_node(voter).unwrap();
        let paused_at = group.wait_ready(TIMEOUT).unwrap().last_index.unwrap();
        let is_far_ahead = |group: &Group| {
            group.leader().filter(|leader| leader.commit_index > Some(paused_at + MISSED_ENTRIES))
        };
        let leader = group.wait_for(TIMEOUT, "the voter to fall behind", is_far_ahead).unwrap();
        group.kill_node(THIRD_NODE).unwrap();
        group.resume_node(voter).unwrap();
        assert_eq!(group.wait_new_leader(&leader, TIMEOUT).unwrap().node_id, candidate);
        // The voter is the only follower, so it has a part in each of these acknowledgements.
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
        group.start_node(THIRD_NODE).unwrap();
    }
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

/// Keeps the node `absent` down under load until it needs a snapshot, and then reads all messages from that node. The other two
/// nodes run `leader_binary`, so it does not matter which of them leads.
fn check_snapshot(absent: u64, leader_binary: &Path) {
    let mut group = start_mixed_group(leader_binary, &["--retention-ms=2000"]);
    let workload = Workload::start(workload_options(&group)).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.kill_node(absent).unwrap();
    // The log of the absent node ends at or before this offset.
    let log_end = group.wait_ready(TIMEOUT).unwrap().max_physical_offset;
    let has_expired = |group: &Group| {
        let mut others = NODE_IDS.into_iter().filter(|id| *id != absent);
        others.try_for_each(|id| (group.status(id)?.min_physical_offset > log_end).then_some(()))
    };
    group.wait_for(TIMEOUT, "the others to delete the entries that the node lacks", has_expired).unwrap();
    let options = workload.options().clone();
    let first_offsets = disable_expiry(&options).unwrap();

    group.start_node(absent).unwrap();
    transfer_leadership(&mut group, absent);
    let node = group.node(absent);
    // Every release logs these words when it restores a snapshot.
    assert!(node.log().contains("the group's log begins at physical offset"), "{}", node.log_tail());
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let mut history = workload.stop().unwrap();
    history.first_offsets = first_offsets;
    let commit_index = group.wait_converged(TIMEOUT).unwrap();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean() && verdict.read >= SERVING_ACKS_MIN, "{verdict}");
    assert_eq!(history.unacknowledged_count(), 0);
    group.kill_all().unwrap();
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    commit_logs::compare(&dirs, commit_index).unwrap();
}

/// Starts a broker group of the release, and then upgrades [`NEW_NODE`] and gives [`THIRD_NODE`] the program `third_binary`.
fn start_mixed_group(third_binary: &Path, flags: &[&str]) -> Group {
    let released = released_binary().unwrap();
    let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    // A busy machine must cause no election, because the tests choose each leader.
    let options = GroupOptions { flags, leases: Leases::VeryLong, ..released_options(released.clone()) };
    let mut group = Group::start(&options).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    group.restart_with(NEW_NODE, &raftmq_binary().unwrap(), TIMEOUT).unwrap();
    if third_binary != released {
        group.restart_with(THIRD_NODE, third_binary, TIMEOUT).unwrap();
    }
    group
}

/// Waits until all members have caught up, and makes `successor` the leader unless it leads already.
pub(crate) fn transfer_leadership(group: &mut Group, successor: u64) {
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    if leader != successor {
        // The leader's view of a member that has just caught up can lag, and it would refuse the transfer.
        let is_online = |group: &Group| {
            let members = group.status(leader)?.members;
            members.iter().any(|member| member.id == successor && member.online != Some(false)).then_some(())
        };
        group.wait_for(TIMEOUT, "the leader to see its successor", is_online).unwrap();
        group.run_member_command(leader, &format!("transfer {successor}")).unwrap();
        assert_eq!(group.wait_all_caught_up(TIMEOUT).unwrap().node_id, successor);
    }
}

fn released_options(binary: PathBuf) -> GroupOptions {
    GroupOptions { segment_size: "256KiB".to_owned(), binary: Some(binary), ..GroupOptions::default() }
}

/// Starts a group that runs `binary`, the program of an earlier release.
pub(crate) fn start_released_group(binary: PathBuf) -> Group {
    let mut group = Group::start(&released_options(binary)).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group
}

fn workload_options(group: &Group) -> WorkloadOptions {
    WorkloadOptions { body_bytes: 1000, ..crate::light_workload(group.name_servers(), 1) }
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
