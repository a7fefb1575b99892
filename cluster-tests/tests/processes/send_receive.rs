//! The commands `raftmq send` and `raftmq receive`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};

use raftmq_cluster_tests::harness::{Group, GroupOptions, PortBlock, PortKind, raftmq_binary};
use rustix::process::{Pid, Signal, kill_process};

use crate::TIMEOUT;
use crate::folder::{Folder, wait_until};

/// Returns a command that uses these name servers.
fn raftmq_command(name_servers: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(raftmq_binary().unwrap());
    command.args(arguments).args(["--namesrv", name_servers]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run_raftmq(name_servers: &str, arguments: &[&str], input: &[u8]) -> Output {
    let mut child = raftmq_command(name_servers, arguments).spawn().unwrap();
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

/// Runs a command that has to succeed and returns its output.
fn run_successfully(name_servers: &str, arguments: &[&str], input: &[u8]) -> String {
    let output = run_raftmq(name_servers, arguments, input);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs `raftmq` and asserts that it ends with `status` and `reason`, and prints nothing on standard output.
fn expect_failure(name_servers: &str, arguments: &[&str], input: &[u8], status: i32, reason: &str) {
    let output = run_raftmq(name_servers, arguments, input);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), output.stdout.len()), (Some(status), 0), "{arguments:?}: {error}");
    assert!(error.contains(reason), "{arguments:?}: {error}");
}

/// Returns the bodies in the output of `raftmq receive`.
fn printed_bodies(received: &str) -> Vec<&str> {
    received.lines().map(|line| line.split_once('\t').unwrap().0).collect()
}

#[test]
fn receive_prints_sent_messages_in_order_and_creates_no_group() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let servers = group.name_servers();
    expect_failure(&servers, &["receive", "orders"], b"", 3, "there is no topic orders");

    let text = "gr\u{fc}n \\ {\"a\": 1}";
    let sent = run_successfully(&servers, &["send", "orders", text, "--tag", "new", "--key", "k1 k2"], b"");
    run_successfully(&servers, &["send", "orders", "-"], b"red\x1b[31m\n\xff");
    let admin = group.node(leader).addr(PortKind::Admin).to_string();
    let groups = || {
        let asked =
            Command::new(raftmq_binary().unwrap()).args(["admin", "--addr", &admin, "groups"]).output();
        asked.unwrap().stdout
    };
    let groups_before = groups();
    let received = run_successfully(&servers, &["receive", "orders"], b"");
    assert_eq!(printed_bodies(&received), [text, r"red\x1b[31m\n\xff"]);
    assert!(received.contains(sent.trim_end()), "{received} lacks the id, queue and offset of {sent}");
    assert_eq!(groups(), groups_before);

    for (filter, matching) in
        [(["--tag", "new"], 1), (["--tag", "old"], 0), (["--key", "k2"], 1), (["--key", "k"], 0)]
    {
        let received = run_successfully(&servers, &["receive", "orders", filter[0], filter[1]], b"");
        assert_eq!(printed_bodies(&received).len(), matching, "{filter:?}");
    }
}

#[test]
fn group_continues_after_its_last_message() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let servers = group.name_servers();
    let receive = ["receive", "orders", "--group", "readers"];
    for body in ["one", "two"] {
        run_successfully(&servers, &["send", "orders", body], b"");
        assert_eq!(printed_bodies(&run_successfully(&servers, &receive, b"")), [body]);
    }
    assert_eq!(run_successfully(&servers, &receive, b""), "");

    let mut following = raftmq_command(&servers, &[&receive[..], &["--follow"]].concat()).spawn().unwrap();
    let mut printed = BufReader::new(following.stdout.take().unwrap());
    for body in ["three", "four"] {
        run_successfully(&servers, &["send", "orders", body], b"");
        let mut line = String::new();
        printed.read_line(&mut line).unwrap();
        assert_eq!(printed_bodies(&line), [body]);
    }
    kill_process(Pid::from_child(&following), Signal::INT).unwrap();
    assert!(following.wait().unwrap().success());
    assert_eq!(run_successfully(&servers, &receive, b""), "");
}

#[test]
fn receive_follow_without_group_prints_new_messages() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let servers = group.name_servers();
    run_successfully(&servers, &["send", "orders", "one"], b"");
    let mut following = raftmq_command(&servers, &["receive", "orders", "--follow"]).spawn().unwrap();
    let mut printed = BufReader::new(following.stdout.take().unwrap());
    for next in ["two", "three"] {
        let mut line = String::new();
        printed.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "the command has ended");
        run_successfully(&servers, &["send", "orders", next], b"");
    }
    kill_process(Pid::from_child(&following), Signal::INT).unwrap();
    assert!(following.wait().unwrap().success());
}

#[test]
fn missing_name_server_and_large_message_are_reported() {
    let unused = PortBlock::reserve().unwrap();
    let nobody = unused.addr(PortKind::NameServer).to_string();
    for arguments in [&["send", "orders", "one"][..], &["receive", "orders"]] {
        expect_failure(&nobody, arguments, b"", 5, "name another name server with --namesrv");
    }
    let large = vec![b'x'; 4 * 1024 * 1024 + 1];
    expect_failure(&nobody, &["send", "orders", "-"], &large, 2, "larger than 4 MiB");
    expect_failure(&nobody, &["send", "orders", "-"], b"", 2, "the message is empty");
}

#[test]
fn send_without_a_majority_names_the_nodes_that_are_down() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let folder = Folder::new();
    let follower = leader % 3 + 1;
    let send = format!("send orders one --addr {}", group.node(follower).addr(PortKind::Admin));
    folder.expect(&send, 0, "");
    let down: Vec<_> = (1..=3).filter(|node| *node != follower).collect();
    down.iter().for_each(|node| group.kill_node(*node).unwrap());
    let cause = format!("broker-a has no leader, because the nodes {} and {} are down", down[0], down[1]);
    // A send is refused for certain only once the follower has given up its leader.
    wait_until("the refusal", || {
        let (status, output) = folder.run(&send);
        assert_eq!(status == 5, !output.contains("may be stored"), "{status}: {output}");
        status == 5 && output.contains(&cause)
    });
}
