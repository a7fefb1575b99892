//! Messages expire while producers send. Members that were down return after the others have deleted the log entries that the
//! returning members lack.

use raftmq_cluster_tests::commit_logs;
use raftmq_cluster_tests::harness::{Group, GroupOptions};
use raftmq_cluster_tests::readback::{disable_expiry, read_back};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

use crate::TIMEOUT;

const SEGMENT_BYTES: u64 = 1 << 20;

#[test]
fn messages_expire_on_every_member_and_absent_ones_catch_up() {
    let flags = ["--retention-ms", "3000"].map(str::to_owned).to_vec();
    let options = GroupOptions { segment_size: "1MiB".to_owned(), flags, ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let options = WorkloadOptions { body_bytes: 8000, ..crate::light_workload(group.name_servers(), 1) };
    let workload = Workload::start(options).unwrap();
    let log_start = |group: &Group, id: u64| group.status(id).map(|status| status.min_physical_offset);
    let all_start_after = |group: &Group, offset: u64| {
        let ids: Vec<_> =
            group.nodes().filter(|node| group.status(node.id()).is_some()).map(|node| node.id()).collect();
        ids.iter().all(|id| log_start(group, *id) > Some(offset)).then_some(())
    };
    group
        .wait_for(TIMEOUT, "the first segments to be deleted", |group| all_start_after(group, SEGMENT_BYTES))
        .unwrap();

    // Each follower in turn stays down until the others have deleted all segments that it has. The second follower also loses its
    // data directory.
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    for (follower, is_emptied) in (1..=3).filter(|id| *id != leader.node_id).zip([false, true]) {
        group.kill_node(follower).unwrap();
        // The log grows until the kill, so its end is read afterwards, from the other members.
        let log_end = |group: &Group| {
            let others = (1..=3).filter(|id| *id != follower);
            others
                .map(|id| group.status(id))
                .try_fold(0, |end, status| Some(status?.max_physical_offset.max(end)))
        };
        let log_end = group.wait_for(TIMEOUT, "the ends of the other logs", log_end).unwrap();
        group
            .wait_for(TIMEOUT, "the others to delete the follower's last segment", |group| {
                (1..=3)
                    .filter(|id| *id != follower)
                    .all(|id| log_start(group, id) > Some(log_end))
                    .then_some(())
            })
            .unwrap();
        let before = group.wait_for(TIMEOUT, "a leader", Group::leader).unwrap();
        if is_emptied {
            group.remove_node_dir(follower).unwrap();
        }
        group.start_node(follower).unwrap();
        if is_emptied {
            group.wait_new_directory(follower, &before, TIMEOUT).unwrap();
        }
        group.wait_all_caught_up(TIMEOUT).unwrap();
        assert!(log_start(&group, follower) > Some(log_end));
    }

    let options = workload.options().clone();
    let mut history = workload.stop().unwrap();
    assert_eq!(history.unacknowledged_count(), 0);
    history.first_offsets = disable_expiry(&options).unwrap();
    let commit_index = group.wait_converged(TIMEOUT).unwrap();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
    assert!(
        verdict.read > 0 && history.first_offsets.values().all(|first| *first > 0),
        "{verdict} {:?}",
        history.first_offsets
    );
    group.kill_all().unwrap();
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    commit_logs::compare(&dirs, commit_index).unwrap();
}
