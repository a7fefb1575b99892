//! Tests with real processes. They are one test program, so that it is linked once and tests run in parallel.
//!
//! | module | subject |
//! |---|---|
//! | `backup` | `raftmq backup`, `restore` and `log`; the archive |
//! | `consume` | consumers of every kind, also with a killed leader |
//! | `corruption` | bits flipped on every member while all are stopped |
//! | `deletion` | topics that are deleted and created again |
//! | `expiry` | messages that expire while producers send |
//! | `faults` | members that are killed, hang or lose their disks, and bad input |
//! | `folder` | no tests: runs commands for other modules |
//! | `full_disks` | members with full disks |
//! | `golden` | data directories that an earlier build has written |
//! | `grpc` | gRPC clients on each port, with access control and with several groups |
//! | `hosts` | a new host's name server, proxies, and `raftmq dev` behind a mapped port |
//! | `kv_config` | the KV configuration of the name servers |
//! | `logins` | replaced secrets on removed nodes, and in broker groups that are added or restored |
//! | `matrix` | every operation, on every kind of queue and message, wherever the message is stored |
//! | `membership` | nodes that join and leave |
//! | `migration` | topics that move from one group to another, and back |
//! | `operations` | `raftmq dev`, `cluster`, `config` and `doctor`; metrics and the log |
//! | `operators` | the commands, the HTTP API and the pages for topics, groups and messages |
//! | `output` | the log lines about lost and removed nodes and full disks; output that has no reader |
//! | `partitions` | members that cannot reach each other |
//! | `permission_matrix` | every request code, from every kind of caller, on every port with access control |
//! | `recover` | a group that has lost a majority for good |
//! | `scaling` | nodes and broker groups that are added, moved and removed while the cluster runs |
//! | `second_site` | a learner that continues after the loss of all voters |
//! | `security` | TLS, users, revocation, logins and the audit log |
//! | `send_receive` | the commands `raftmq send` and `raftmq receive` |
//! | `several_groups` | a member that restarts on a node with several groups |
//! | `shared_address` | members behind a load balancer |
//! | `spread_groups` | several groups whose leaders spread over the nodes, and that fail one by one |
//! | `supervised` | a broker whose client sockets another process holds |
//! | `systemd_unit` | the system calls and limits of the systemd unit |
//! | `tenants` | every request of one tenant with the names and positions of another; rate limits |
//! | `upgrade` | members of the last release that are upgraded to this build, and rolled back |
//!
//! `cargo test -p raftmq-cluster-tests --test processes expiry::` runs one module.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]
// Clippy allows `unwrap` in tests, but not in their helper functions.
#![allow(clippy::unwrap_used)]

mod backup;
mod consume;
mod corruption;
mod deletion;
mod expiry;
mod faults;
mod folder;
mod full_disks;
mod golden;
mod grpc;
mod hosts;
mod kv_config;
mod logins;
mod matrix;
mod membership;
mod migration;
mod operations;
mod operators;
mod output;
mod partitions;
mod permission_matrix;
mod recover;
mod scaling;
mod second_site;
mod security;
mod send_receive;
mod settings;
mod several_groups;
mod shared_address;
mod spread_groups;
mod supervised;
mod systemd_unit;
mod targets;
mod tenants;
mod upgrade;

use std::time::Duration;

use raftmq_cluster_tests::commit_logs;
use raftmq_cluster_tests::harness::Group;
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

/// How long to wait for an expected event before failing.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The group counts as serving once it has acknowledged this many more messages.
const SERVING_ACKS_MIN: u64 = 300;

/// Returns the options of a workload that leaves processor time to the other tests. Producers that never pause take all that
/// they can get. If they also give up their sends early, their retries keep a broker on a busy machine from ever catching up.
fn light_workload(name_servers: String, run: u64) -> WorkloadOptions {
    WorkloadOptions {
        pause: Duration::from_millis(10),
        try_timeout: Duration::from_millis(1500),
        ..WorkloadOptions::new(name_servers, run)
    }
}

/// Stops the workload, reads all messages back and compares the members' logs.
fn check_no_messages_lost(mut group: Group, workload: Workload) {
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let options = workload.options().clone();
    let history = workload.stop().unwrap();
    assert_eq!(
        history.unacknowledged_count(),
        0,
        "a message was not acknowledged in {:?}",
        options.message_timeout
    );
    let commit_index = group.wait_converged(TIMEOUT).unwrap();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
    group.kill_all().unwrap();
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    let comparison = commit_logs::compare(&dirs, commit_index).unwrap();
    assert!(comparison.bytes > verdict.acknowledged * options.body_bytes as u64, "{comparison:?}");
}
