//! A node serves two groups, and the files of one are replaced by an outdated copy. The member of that group has to rejoin under
//! a new Raft id, without a restart of the node's process.

use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use raftmq_cluster_tests::attack::read_some;
use raftmq_cluster_tests::harness::{Group, GroupOptions, PortKind};

use crate::TIMEOUT;
use crate::supervised::wait_for;

/// Copies the files of a node's first group: everything except the subdirectory `groups`, which holds the other groups.
fn copy_first_group(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.file_name() != "groups" {
            let copied = Command::new("cp").arg("-a").arg(entry.path()).arg(to).status().unwrap();
            assert!(copied.success());
        }
    }
}

#[test]
fn node_keeps_running_while_one_member_rejoins_with_new_raft_id() {
    let options = GroupOptions { more_groups: vec!["broker-b".to_owned()], ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    let follower = group.nodes().map(|node| node.id()).find(|id| *id != leader.node_id).unwrap();
    let (dir, copy) = (group.node(follower).dir().to_owned(), group.dir().join("copy"));
    group.kill_node(follower).unwrap();
    copy_first_group(&dir, &copy);
    group.start_node(follower).unwrap();
    let before = group.wait_all_caught_up(TIMEOUT).unwrap();
    group.kill_node(follower).unwrap();
    copy_first_group(&copy, &dir);

    group.start_node(follower).unwrap();
    // The name server is the first of the node's services to listen. A connection to it closes when the process exits, so it
    // shows whether the node kept running.
    let name_server = group.node(follower).addr(PortKind::NameServer);
    let mut connected = wait_for("the name server", || TcpStream::connect(name_server).ok());
    group.wait_new_directory(follower, &before, TIMEOUT).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    connected.set_nonblocking(true).unwrap();
    assert_eq!(
        read_some(&mut connected, &mut [0]).unwrap_err().kind(),
        ErrorKind::WouldBlock,
        "the node has ended"
    );
}
