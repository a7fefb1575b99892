//! A learner at a second site continues alone after the first site is lost. `--nocapture` shows how much is lost.

use std::time::Duration;

use raftmq_cluster_tests::harness::{Group, GroupOptions, PortKind};
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};
use serde_json::Value;

use crate::folder::Folder;
use crate::{SERVING_ACKS_MIN, TIMEOUT};

const LEARNER: u64 = 4;

/// Loses the first site under load, after it has acknowledged `unreplicated` messages without a link to the second. Checks that
/// the second site has every message up to the end of its log, and returns the number of the others.
fn drill(unreplicated: u64) -> u64 {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.add_node_with(LEARNER, 1, &["--join-as-learner".to_owned()]).unwrap();
    group.start_node(LEARNER).unwrap();
    let options = WorkloadOptions {
        message_timeout: Duration::from_secs(2),
        ..crate::light_workload(group.name_servers(), 1)
    };
    let workload = Workload::start(options.clone()).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let leader = group.wait_ready(TIMEOUT).unwrap();
    let has_log = |group: &Group| (group.status(LEARNER)?.applied_index >= leader.commit_index).then_some(());
    group.wait_for(TIMEOUT, "the learner to get the log", has_log).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    assert!(!group.wait_ready(TIMEOUT).unwrap().member(LEARNER).unwrap().voter);
    if unreplicated > 0 {
        group.kill_node(LEARNER).unwrap();
        workload.wait_for_acks(unreplicated, TIMEOUT).unwrap();
    }
    group.kill_all().unwrap();
    let mut history = workload.stop().unwrap();

    let entries = Folder::new().expect(
        &format!("log entries --json --dir {}", group.node(LEARNER).dir().display()),
        0,
        "",
    );
    let last: Value =
        serde_json::from_str(entries.lines().rfind(|line| line.starts_with('{')).unwrap()).unwrap();
    let log_end = last["physical_offset"].as_u64().unwrap() + last["bytes"].as_u64().unwrap();
    let (acknowledged, mut lost_us) = (history.acknowledged_count(), Vec::new());
    for message in history.producers.iter_mut().flat_map(|producer| &mut producer.messages) {
        lost_us.extend(message.ack.take_if(|ack| ack.physical_offset >= log_end).map(|ack| ack.at_us));
    }
    let span_us = lost_us.iter().max().zip(lost_us.iter().min()).map_or(0, |(last, first)| last - first);
    println!(
        "lost: {} of {acknowledged} acknowledged messages, from the last {:.3} s",
        lost_us.len(),
        span_us as f64 / 1e6
    );

    let output = group.run_recover_command(LEARNER, "--force-new-quorum").unwrap();
    assert!(output.contains("its last message was stored at"), "{output}");
    group.start_node(LEARNER).unwrap();
    assert_eq!(group.wait_ready(TIMEOUT).unwrap().node_id, LEARNER);
    group.run_member_command(LEARNER, "promote 4").unwrap();
    let name_servers = group.node(LEARNER).addr(PortKind::NameServer).to_string();
    let verdict = read_back(&WorkloadOptions { name_servers, ..options }, &history).unwrap();
    assert!(verdict.is_clean() && verdict.read >= SERVING_ACKS_MIN, "{verdict}");
    lost_us.len() as u64
}

#[test]
fn second_site_takes_over_with_all_that_has_reached_it() {
    drill(0);
}

#[test]
fn messages_after_a_failure_of_the_link_are_lost_and_no_others() {
    // Some of these may have been stored before the failure.
    assert!(drill(3 * SERVING_ACKS_MIN) >= 2 * SERVING_ACKS_MIN);
}
