//! Nodes join a group and leave it while producers send.

use std::io::Write;
use std::net::TcpStream;
use std::process::Child;
use std::time::Duration;

use raftmq_cluster_tests::harness::{Group, GroupOptions, PortBlock, PortKind, ProcessGroupGuard};
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};
use raftmq_cluster_tests::{attack, commit_logs};
use raftmq_remoting::codes::request;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::folder::{Folder, address_flags, connect_active_client, wait_until};
use crate::{SERVING_ACKS_MIN, TIMEOUT};

/// The group grows from nodes 1 to 3 to five nodes, and ends up with nodes 4 to 6. Node 1 is removed while it is the leader.
#[test]
fn nodes_join_and_leave_under_load() {
    let options = GroupOptions { segment_size: "1MiB".to_owned(), ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    // Clients learn no name servers by themselves, so the producers also get those of the two nodes that join first.
    group.add_node(4, 1).unwrap();
    group.add_node(5, 2).unwrap();
    let options = WorkloadOptions { body_bytes: 1000, ..crate::light_workload(group.name_servers(), 1) };
    let workload = Workload::start(options).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();

    group.start_node(4).unwrap();
    group.start_node(5).unwrap();
    group.wait_voters(&[1, 2, 3, 4, 5], TIMEOUT).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let listed = group.run_member_command(4, "list").unwrap();
    assert_eq!(listed.lines().filter(|line| line.contains("yes")).count(), 5, "{listed}");

    group.run_member_command(3, "transfer 1").unwrap();
    assert_eq!(group.wait_ready(TIMEOUT).unwrap().node_id, 1);
    group.run_member_command(3, "demote 5").unwrap();
    group.run_member_command(3, "promote 5").unwrap();
    for node in [1, 2] {
        group.run_member_command(3, &format!("remove {node}")).unwrap();
        group.stop_and_remove_node(node, TIMEOUT).unwrap();
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    }
    group.join_node(6, 5).unwrap();
    group.wait_voters(&[3, 4, 5, 6], TIMEOUT).unwrap();
    group.run_member_command(6, "remove 3").unwrap();
    group.stop_and_remove_node(3, TIMEOUT).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.wait_voters(&[4, 5, 6], TIMEOUT).unwrap();
    // With node 5 down, removing node 4 must be refused: node 6 alone would not be a majority of the two voters left.
    group.kill_node(5).unwrap();
    std::thread::sleep(Duration::from_secs(2));
    let refused = group.run_member_command(6, "remove 4").unwrap_err().to_string();
    assert!(refused.contains("answer"), "{refused}");
    group.start_node(5).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();

    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let mut options = workload.options().clone();
    let history = workload.stop().unwrap();
    assert_eq!(history.unacknowledged_count(), 0);
    let commit_index = group.wait_converged(TIMEOUT).unwrap();
    let leader = group.wait_ready(TIMEOUT).unwrap().node_id;
    options.name_servers = group.node(leader).addr(PortKind::NameServer).to_string();
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
    group.kill_all().unwrap();
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    commit_logs::compare(&dirs, commit_index).unwrap();
}

/// Node 1 is replaced by node 4, and that by node 5, while both replaced nodes keep running.
#[test]
fn replaced_node_stays_out_when_its_successor_is_replaced_too() {
    let options = GroupOptions { segment_size: "1MiB".to_owned(), ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    for (old, new) in [(1, 4), (4, 5)] {
        group.join_node(new, 2).unwrap();
        let mut voters = [old, 2, 3, new];
        voters.sort_unstable();
        group.wait_voters(&voters, TIMEOUT).unwrap();
        group.run_member_command(2, &format!("replace {old} {new}")).unwrap();
    }
    group.kill_node(1).unwrap();
    group.start_node(1).unwrap();
    // Node 1 asks to join several times a second, so it would be a member again by now.
    std::thread::sleep(Duration::from_secs(5));
    group.wait_voters(&[2, 3, 5], TIMEOUT).unwrap();

    // Two of the three members are a majority only if neither replaced node counts.
    [1, 4, 3].into_iter().for_each(|node| group.kill_node(node).unwrap());
    group.wait_ready(TIMEOUT).unwrap();
    let name_server = group.node(2).addr(PortKind::NameServer).to_string();
    let workload = Workload::start(crate::light_workload(name_server, 1)).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    workload.stop().unwrap();
}

/// A replaced member restarts by itself, to return under a new Raft id. A signal to stop has precedence.
#[test]
fn node_that_is_replaced_while_it_stops_does_not_restart() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let mut node = start_draining_node(&mut group, &folder, &ports, &guard);
    group.join_node(5, 1).unwrap();
    group.wait_voters(&[1, 2, 3, 4, 5], TIMEOUT).unwrap();
    // An active client keeps the node draining until it has learnt of its replacement.
    let mut client = TcpStream::connect(ports.addr(PortKind::Client)).unwrap();
    let query = attack::encode_request(request::GET_BROKER_CONFIG, &json!({}), b"");
    client.write_all(&query).unwrap();
    group.run_member_command(1, "replace 4 5").unwrap();
    kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
    wait_until("the end of the node", || {
        let _ = client.write_all(&query);
        node.try_wait().unwrap().is_some()
    });
    let output = folder.read("output");
    assert!(node.wait().unwrap().success() && output.contains("replaced by node 5"), "{output}");
}

/// A rolling restart would otherwise stop the next node too.
#[test]
fn node_is_not_ready_while_it_stops() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let mut node = start_draining_node(&mut group, &folder, &ports, &guard);
    let ready = format!("admin --addr {} ready", ports.addr(PortKind::Admin));
    wait_until("the node", || folder.run(&ready).0 == 0);
    let _client = connect_active_client(ports.addr(PortKind::Client));
    kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
    wait_until("the reason", || folder.run(&ready).1.contains("it is stopping"));
    folder.expect(&ready, 1, "it is stopping");
    let admin = ports.addr(PortKind::Admin);
    let state = folder.expect(&format!("admin --addr {admin} cluster"), 0, "it is stopping");
    assert_eq!(serde_json::from_str::<serde_json::Value>(&state).unwrap()["ready"], false);
    let doctor = format!("doctor --id 4 --dir data --join {admin} {}", address_flags(&ports));
    folder.expect(&doctor, 1, "is not ready: it is stopping");
    node.kill().unwrap();
    node.wait().unwrap();
}

/// Starts node 4, which joins the group, and stops only after its clients have left.
fn start_draining_node(
    group: &mut Group,
    folder: &Folder,
    ports: &PortBlock,
    guard: &ProcessGroupGuard,
) -> Child {
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    let flags = address_flags(ports);
    let command = format!(
        "broker --id 4 --dir data --drain 50 --join {} --secret-file {} {flags}",
        group.node(1).addr(PortKind::Admin),
        group.dir().join("secret").display()
    );
    folder.start(&command, guard)
}
