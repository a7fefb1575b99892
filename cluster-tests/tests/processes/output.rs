//! The output of processes: the log tells an operator what has happened, and a process does not fail when the reader of its
//! output has closed the pipe, as `grep -q` does after its first match.

use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS, PortBlock, PortKind, raftmq_binary};
use rustix::process::{Pid, Signal, kill_process};

use crate::TIMEOUT;

#[test]
fn name_server_with_closed_log_pipe_serves_and_stops() {
    let (ports, binary) = (PortBlock::reserve().unwrap(), raftmq_binary().unwrap());
    let address = ports.addr(PortKind::NameServer).to_string();
    let mut command = Command::new(binary);
    command.args(["namesrv", "--listen", &address]).stdin(Stdio::null()).stderr(Stdio::piped());
    let mut process = command.spawn().unwrap();
    drop(process.stderr.take());
    let deadline = Instant::now() + TIMEOUT;
    while TcpStream::connect(&address).is_err() {
        assert_eq!(process.try_wait().unwrap(), None, "the name server ended after its first log line");
        assert!(Instant::now() < deadline, "the name server does not listen");
        std::thread::sleep(Duration::from_millis(10));
    }
    kill_process(Pid::from_child(&process), Signal::TERM).unwrap();
    assert!(process.wait().unwrap().success());
}

#[test]
fn command_with_closed_output_pipe_succeeds() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let admin = group.node(leader).addr(PortKind::Admin).to_string();
    for (command, argument) in [("member", "list"), ("admin", "cluster")] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut process = Command::new(raftmq_binary().unwrap());
        let output = process.args([command, "--addr", &admin, argument]).stdout(writer).output().unwrap();
        // A group that has only just started may have a warning.
        let has_error =
            String::from_utf8_lossy(&output.stderr).lines().any(|line| !line.starts_with("warning: "));
        assert!(output.status.success() && !has_error, "{command}: {output:?}");
    }
}

/// Waits until a node's log contains `text`, and returns the log.
#[track_caller]
fn wait_for_log(group: &mut Group, node: u64, text: &str) -> String {
    let found =
        group.wait_for(TIMEOUT, text, |group| Some(group.node(node).log()).filter(|log| log.contains(text)));
    found.unwrap_or_else(|error| panic!("{error}\nnode {node} has logged\n{}", group.node(node).log()))
}

#[test]
fn log_names_dead_leader_and_lost_majority() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    let first = group.wait_all_caught_up(TIMEOUT).unwrap();
    let dead = first.node_id;
    let dead_name_server = group.node(dead).addr(PortKind::NameServer).to_string();
    group.kill_node(dead).unwrap();
    let survivor = group.wait_new_leader(&first, TIMEOUT).unwrap().node_id;
    wait_for_log(&mut group, survivor, &format!("node {dead} is unreachable"));

    let follower = NODE_IDS.into_iter().find(|id| ![dead, survivor].contains(id)).unwrap();
    group.kill_node(follower).unwrap();
    let lost = format!("do not answer: node {}, node {}", dead.min(follower), dead.max(follower));
    let log = wait_for_log(&mut group, survivor, &lost);
    assert!(log.contains("the broker group has lost its majority"), "{log}");
    // The name server may have answered late at the start of the group, so only the lines after the election count.
    let (_, as_leader) = log.rsplit_once("role=Leader").unwrap();
    let is_called_back = |line: &str| line.contains("answers again") && line.contains(&dead_name_server);
    assert!(!as_leader.lines().any(is_called_back), "{log}");
}

#[test]
fn removed_node_logs_its_removal() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    group.run_member_command(1, "remove 3").unwrap();
    wait_for_log(&mut group, 3, "it was removed or replaced; run `raftmq member add 3`");
}

#[test]
fn reserve_larger_than_disk_is_logged_once() {
    /// Long enough for several attempts of a leader to create the system topics.
    const RETRIES_TIME: Duration = Duration::from_secs(1);
    let flags = ["--disk-reserve", "1000000GiB"].map(str::to_owned).to_vec();
    let mut group = Group::start(&GroupOptions { flags, ..GroupOptions::default() }).unwrap();
    let find_leader = |group: &Group| {
        NODE_IDS.into_iter().find(|id| group.node(*id).log().contains("system topics cannot be created"))
    };
    let leader = group.wait_for(TIMEOUT, "a leader that cannot store", find_leader).unwrap();
    std::thread::sleep(RETRIES_TIME);
    let log = wait_for_log(&mut group, leader, "the disk is full, so messages are refused");
    // A member warns again after each change of its role.
    let role_changes = log.matches("this member serves as leader").count();
    assert!(log.matches("system topics cannot be created").count() <= role_changes, "{log}");
}
