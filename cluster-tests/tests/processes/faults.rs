//! Faults and bad input for a group of real processes while producers send.
//!
//! No test measures speed. The timeouts only end tests that hang. The `torture` program does long runs and measurements.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use raftmq_cluster_tests::attack::{self, BadInput};
use raftmq_cluster_tests::commit_logs::CommitLogFiles;
use raftmq_cluster_tests::corruption::FlippedByte;
use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS, PortBlock, PortKind};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};
use raftmq_remoting::codes::response;
use serde_json::json;

use crate::{SERVING_ACKS_MIN, TIMEOUT, check_no_messages_lost};

/// A broker that refuses to start must exit within this time.
const REFUSED_START_TIMEOUT: Duration = Duration::from_secs(15);
/// The limit on the anonymous memory (which excludes the memory-mapped log) of a node that gets bad input. Half of it is for
/// normal load and half for partly received requests. The test sends nearly 400 MiB of these (32 times 12 MiB), so a broker that
/// buffered them all would exceed the limit.
const ANONYMOUS_BYTES_MAX: u64 = 256 << 20;

/// The limit on a node's log output in a test in which one node is down for a second or two. Startup alone logs about 2 KiB.
const LOG_BYTES_MAX: u64 = 128 << 10;

/// Starts a group with small segments, which fill within a second or two of load.
fn start_group() -> Group {
    start_group_with_segments("1MiB")
}

fn start_group_with_segments(segment_size: &str) -> Group {
    let options = GroupOptions { segment_size: segment_size.to_owned(), ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group
}

/// Starts a workload and waits until its sends are being acknowledged. `run` is the test run's id, which every body contains.
fn start_load(group: &Group, run: u64) -> Workload {
    let options = WorkloadOptions { body_bytes: 1000, ..crate::light_workload(group.name_servers(), run) };
    let workload = Workload::start(options).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    workload
}

#[test]
fn killed_leader_loses_no_messages() {
    let mut group = start_group();
    let workload = start_load(&group, 1);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    group.kill_node(leader.node_id).unwrap();
    let next = group.wait_new_leader(&leader, TIMEOUT).unwrap();
    assert_ne!(next.node_id, leader.node_id);
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.start_node(leader.node_id).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
fn hanging_leader_loses_no_messages() {
    let mut group = start_group();
    let workload = start_load(&group, 2);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    group.pause_node(leader.node_id).unwrap();
    group.wait_new_leader(&leader, TIMEOUT).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.resume_node(leader.node_id).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
fn killing_all_members_at_once_loses_no_messages() {
    let mut group = start_group();
    let workload = start_load(&group, 3);
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.kill_all().unwrap();
    group.start_all().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
fn killed_follower_loses_no_messages_and_fills_no_logs() {
    let mut group = start_group();
    let workload = start_load(&group, 4);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    let follower = NODE_IDS.into_iter().find(|id| *id != leader.node_id).unwrap();
    group.kill_node(follower).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    std::thread::sleep(Duration::from_secs(1));
    group.start_node(follower).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    // A member that is down for a long time must not make the others fill their disks with log lines.
    for node in group.nodes() {
        let written = node.log_bytes().unwrap();
        assert!(
            written < LOG_BYTES_MAX,
            "node {} wrote {written} bytes to its log:\n{}",
            node.id(),
            node.log_tail()
        );
    }
    check_no_messages_lost(group, workload);
}

/// A follower loses its disk, then the leader loses its disk, and each comes back with an empty one.
#[test]
fn members_with_lost_disks_rejoin_without_lost_messages() {
    let mut group = start_group();
    let workload = start_load(&group, 10);
    for _ in 0..2 {
        let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
        let follower = NODE_IDS.into_iter().find(|id| *id != leader.node_id).unwrap();
        for node in [follower, leader.node_id] {
            let before = group.wait_all_caught_up(TIMEOUT).unwrap();
            group.kill_node(node).unwrap();
            group.remove_node_dir(node).unwrap();
            group.start_node(node).unwrap();
            workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
            group.wait_new_directory(node, &before, TIMEOUT).unwrap();
        }
    }
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
fn bad_input_on_every_port_does_no_harm() {
    let mut group = start_group();
    let workload = start_load(&group, 5);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let addr = |group: &Group, kind| group.node(leader).addr(kind);

    let idle = PortKind::ALL.map(|kind| attack::open_connections(addr(&group, kind), 20, b"").unwrap());
    for kind in PortKind::ALL {
        let to = addr(&group, kind);
        let inputs = match kind {
            PortKind::Client | PortKind::NameServer => attack::bad_remoting_frames(),
            PortKind::Raft => attack::bad_raft_messages(6),
            PortKind::Admin => attack::bad_http_requests(),
        };
        for input in attack::random_inputs(5).iter().chain(&inputs) {
            input.send(to).unwrap();
            assert_alive(&mut group, kind, input);
        }
        assert_error_codes(to, kind);
        // Leave requests unfinished: 64 connections stall after 8 KiB, and 32 after 12 MiB.
        let unfinished = [(64, 8 * 1024), (32, 12 << 20)].map(|(connections, sent)| {
            let bytes = match kind {
                PortKind::Client | PortKind::NameServer => attack::unfinished_frame(sent),
                PortKind::Raft => attack::unfinished_raft_message(sent),
                PortKind::Admin => attack::unfinished_http(sent),
            };
            attack::open_connections(to, connections, &bytes).unwrap()
        });
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
        assert_memory_bounded(&group, leader, kind);
        drop(unfinished);
    }
    drop(idle);
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();

    // Bad input that a node accepted must not prevent a restart.
    group.kill_all().unwrap();
    group.start_all().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

fn assert_alive(group: &mut Group, kind: PortKind, input: &BadInput) {
    if let Err(error) = group.check_alive() {
        panic!("after '{}' on the {kind:?} port: {error:#}", input.description);
    }
}

fn assert_memory_bounded(group: &Group, node: u64, kind: PortKind) {
    let anonymous = group.node(node).anonymous_memory_bytes().unwrap();
    assert!(
        anonymous < ANONYMOUS_BYTES_MAX,
        "{} MiB of memory used after bad input on the {kind:?} port",
        anonymous >> 20
    );
}

/// Checks that a broker or a name server answers requests that it cannot serve, with the error codes that clients expect.
fn assert_error_codes(to: std::net::SocketAddr, kind: PortKind) {
    if !matches!(kind, PortKind::Client | PortKind::NameServer) {
        return;
    }
    let unknown = attack::call(to, &attack::encode_request(4242, &json!({}), b"")).unwrap();
    assert_eq!(unknown.code, response::REQUEST_CODE_NOT_SUPPORTED, "{unknown:?}");
    if kind == PortKind::Client {
        let without_topic = attack::send_request_fields(&[("b", serde_json::Value::Null)]);
        let missing = attack::call(to, &attack::encode_request(310, &without_topic, b"body")).unwrap();
        assert_ne!(missing.code, response::SUCCESS);
        assert!(missing.remark.as_ref().is_some_and(|remark| remark.contains("topic")), "{missing:?}");
        let too_large = attack::encode_request(310, &attack::send_request_fields(&[]), &vec![b'x'; 5 << 20]);
        let too_large = attack::call(to, &too_large).unwrap();
        assert_eq!(too_large.code, response::MESSAGE_ILLEGAL, "{too_large:?}");
    }
}

#[test]
fn directory_in_use_or_with_other_settings_is_refused() {
    let mut group = start_group();
    let workload = start_load(&group, 6);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    let follower = NODE_IDS.into_iter().find(|id| *id != leader.node_id).unwrap();

    let assert_refused = |group: &Group, changed: &[(&str, String)], expected_words: &[&str]| {
        let exit = group.run_until_exit(follower, changed, REFUSED_START_TIMEOUT).unwrap();
        assert!(exit.code.is_some_and(|code| code != 0), "{changed:?}: {exit:?}");
        assert!(
            expected_words.iter().all(|word| exit.output.contains(word)),
            "{changed:?} and {expected_words:?}: {}",
            exit.output
        );
        assert!(!exit.output.contains("panicked"), "{changed:?}: {}", exit.output);
    };
    // Start a second broker on the running follower's directory. It gets its own ports, so the directory is the only conflict.
    let ports = PortBlock::reserve().unwrap();
    let addr = |kind| ports.addr(kind).to_string();
    let other_addresses = [
        ("--listen", addr(PortKind::Client)),
        ("--raft", addr(PortKind::Raft)),
        ("--admin", addr(PortKind::Admin)),
        ("--namesrv-listen", addr(PortKind::NameServer)),
        (
            "--peers",
            peers_flag_value(&group, |id| {
                if id == follower { addr(PortKind::Raft) } else { raft_addr(&group, id) }
            }),
        ),
    ];
    let dir = group.node(follower).dir().display().to_string();
    assert_refused(&group, &other_addresses, &["in use", &dir]);
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();

    group.stop_node(follower, TIMEOUT).unwrap();
    assert_refused(&group, &[("--segment-size", "32MiB".into())], &["segment"]);
    assert_refused(&group, &[("--cluster", "Another".into())], &["cluster", "DefaultCluster", "Another"]);
    // Start a broker on the follower's directory with the leader's node id. The two ids are swapped in `--peers` to match.
    let swapped_id = |id| {
        if id == follower {
            leader.node_id
        } else if id == leader.node_id {
            follower
        } else {
            id
        }
    };
    let swapped = peers_flag_value(&group, |id| raft_addr(&group, swapped_id(id)));
    assert_refused(&group, &[("--id", leader.node_id.to_string()), ("--peers", swapped)], &["node"]);
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();

    group.start_node(follower).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

fn raft_addr(group: &Group, id: u64) -> String {
    group.node(id).addr(PortKind::Raft).to_string()
}

/// Returns a value for `--peers` with these addresses.
fn peers_flag_value(group: &Group, addr: impl Fn(u64) -> String) -> String {
    let peers: Vec<_> = group.nodes().map(|node| format!("{}={}", node.id(), addr(node.id()))).collect();
    peers.join(",")
}

#[test]
fn changed_byte_is_repaired_while_group_serves() {
    check_repair_of_changed_bytes("64MiB", 7);
}

#[test]
fn changed_bytes_in_old_segments_are_repaired_while_group_serves() {
    check_repair_of_changed_bytes("512KiB", 8);
}

/// Stops a follower, flips one bit per segment in the first half of its log, and checks that the follower repairs them all after
/// its restart. `run` is the id of the workload.
fn check_repair_of_changed_bytes(segment_size: &str, run: u64) {
    let mut group = start_group_with_segments(segment_size);
    let workload = start_load(&group, run);
    workload.wait_for_acks(2000, TIMEOUT).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    let follower = NODE_IDS.into_iter().find(|id| *id != leader.node_id).unwrap();
    group.stop_node(follower, TIMEOUT).unwrap();

    let log = CommitLogFiles::open(group.node(follower).dir()).unwrap();
    let frames = log.frames().unwrap();
    let middle = frames.last().unwrap().end() / 2;
    let in_middle = frames.iter().filter(|frame| frame.is_messages && frame.physical_offset < middle);
    // The key is the segment file, so collecting keeps only the last of these frames in each segment.
    let chosen: BTreeMap<_, _> =
        in_middle.map(|frame| (log.position_of(frame.physical_offset).unwrap().0, frame)).collect();
    let flipped: Vec<_> =
        chosen.values().map(|frame| FlippedByte::flip_in_frame(&log, frame).unwrap()).collect();
    group.start_node(follower).unwrap();
    group.wait_until_repaired(follower, flipped.len() as u64, TIMEOUT).unwrap();
    assert!(flipped.iter().all(FlippedByte::is_repaired));
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}

#[test]
fn torn_end_of_log_is_discarded() {
    // A large segment size keeps the whole log in one segment.
    let mut group = start_group_with_segments("64MiB");
    let workload = start_load(&group, 9);
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    let follower = NODE_IDS.into_iter().find(|id| *id != leader.node_id).unwrap();
    for torn in [TornWrite::Noise, TornWrite::HalfFrame] {
        group.kill_node(follower).unwrap();
        workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
        write_torn_end(&group, follower, leader.node_id, torn);
        group.start_node(follower).unwrap();
        group.wait_all_caught_up(TIMEOUT).unwrap();
    }
    check_no_messages_lost(group, workload);
}

/// The bytes that an unfinished write leaves past the end of the log.
#[derive(Debug, Clone, Copy)]
enum TornWrite {
    Noise,
    /// The next frame of the leader's log without its last bytes.
    HalfFrame,
}

/// Writes the bytes of an unfinished write past the end of a killed follower's log.
fn write_torn_end(group: &Group, follower: u64, leader: u64, torn: TornWrite) {
    let log = CommitLogFiles::open(group.node(follower).dir()).unwrap();
    let end = log.frames().unwrap().last().unwrap().end();
    let bytes = match torn {
        TornWrite::Noise => vec![0xA5; 3000],
        TornWrite::HalfFrame => {
            let leader_log = CommitLogFiles::open(group.node(leader).dir()).unwrap();
            let frames = leader_log.frames().unwrap();
            let next = frames.iter().find(|frame| frame.physical_offset == end).unwrap();
            let mut half = vec![0; (next.len - 10) as usize];
            let (path, position) = leader_log.position_of(end).unwrap();
            std::fs::File::open(path).unwrap().read_exact_at(&mut half, position).unwrap();
            half
        }
    };
    let (path, position) = log.position_of(end).unwrap();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    assert!(
        position + bytes.len() as u64 <= file.metadata().unwrap().len(),
        "the segment is full at {position}"
    );
    file.write_all_at(&bytes, position).unwrap();
}
