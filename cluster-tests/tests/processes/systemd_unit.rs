//! Nodes that run under the systemd unit's system call filter and open-file limit. systemd kills a process that makes a system
//! call which the filter does not allow.

use std::path::Path;

use raftmq_cluster_tests::harness::{Group, GroupOptions, raftmq_binary};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};
use rustix::process::{Resource, getrlimit, setrlimit};
use seccompiler::{BpfMap, apply_filter, compile_from_json};
use serde_json::json;

use crate::supervised::{SupervisedNode, assert_served};
use crate::{TIMEOUT, check_no_messages_lost};

const UNIT_PATH: &str = "../scripts/systemd/raftmq@.service";
/// The system calls in systemd's set `@system-service`, which the unit's `SystemCallFilter` allows.
const SYSTEM_SERVICE_CALLS: &str = include_str!("system-service.txt");
const SEGMENT_BYTES: u64 = 1 << 20;

/// Returns the values of a setting in the unit.
fn read_unit_setting(name: &str) -> Vec<String> {
    let unit = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(UNIT_PATH)).unwrap();
    let lines = unit.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    lines.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

/// Compiles a seccomp filter that allows `calls` and kills the process on any other system call. Returns `None` if one of `calls`
/// does not exist on this processor architecture.
fn compile_filter(calls: &[&str]) -> Option<BpfMap> {
    let calls: Vec<_> = calls.iter().map(|call| json!({"syscall": call})).collect();
    let filter = json!({"mismatch_action": "kill_process", "match_action": "allow", "filter": calls});
    let text = json!({"unit": filter}).to_string();
    compile_from_json(text.as_bytes(), std::env::consts::ARCH.try_into().unwrap()).ok()
}

/// Compiles the systemd unit's `SystemCallFilter` into a seccomp filter, skipping system call names that do not compile.
fn compile_unit_filter() -> BpfMap {
    let call_names = read_unit_setting("SystemCallFilter");
    let calls = call_names.iter().flat_map(|name| match &name[..] {
        "@system-service" => SYSTEM_SERVICE_CALLS.lines().filter(|line| !line.starts_with('#')).collect(),
        name => vec![name],
    });
    let calls: Vec<_> = calls.filter(|call| compile_filter(&[call]).is_some()).collect();
    compile_filter(&calls).unwrap()
}

/// Runs `action` on a thread with the unit's system call filter and open-file limit. Processes that `action` starts inherit both.
fn run_with_unit_limits<T: Send>(action: impl FnOnce() -> T + Send) -> T {
    let files = read_unit_setting("LimitNOFILE")[0].parse().unwrap();
    let mut limit = getrlimit(Resource::Nofile);
    // Only root can raise the hard limit, so use the lower of the current hard limit and the unit's.
    limit.maximum = Some(limit.maximum.map_or(files, |maximum| maximum.min(files)));
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
    let filter = compile_unit_filter();
    let confined = || {
        apply_filter(&filter["unit"]).unwrap();
        action()
    };
    std::thread::scope(|scope| scope.spawn(confined).join().unwrap())
}

#[test]
fn group_serves_old_messages_to_lagging_follower() {
    // The binary is built outside the filter, as cargo may need other system calls.
    let binary = Some(raftmq_binary().unwrap());
    let options = GroupOptions { segment_size: "1MiB".to_owned(), binary, ..GroupOptions::default() };
    let mut group = run_with_unit_limits(|| Group::start(&options)).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    let options = WorkloadOptions { body_bytes: 8000, ..crate::light_workload(group.name_servers(), 1) };
    let workload = Workload::start(options).unwrap();
    let follower = group.nodes().map(|node| node.id()).find(|id| *id != leader.node_id).unwrap();
    group.kill_node(follower).unwrap();
    // Before reading older messages, a broker asks the kernel whether they are in the page cache; for recent ones it skips that
    // system call. Write several segments, so that the test shows whether the filter allows the call.
    group
        .wait_for(TIMEOUT, "several segments", |group| {
            (group.leader()?.max_physical_offset > 4 * SEGMENT_BYTES).then_some(())
        })
        .unwrap();
    run_with_unit_limits(|| group.start_node(follower)).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
fn supervisor_restarts_killed_broker() {
    let binary = raftmq_binary().unwrap();
    let node = SupervisedNode::start_supervised_by(&binary, "1", |command| {
        run_with_unit_limits(|| command.spawn().unwrap())
    });
    assert_served(&mut node.connect_first_client());
    node.replace_broker();
}
