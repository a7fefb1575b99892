//! The directory and the backup of a node with two broker groups, as the binary of a release has written them.
//!
//! | part | content |
//! |---|---|
//! | layout | `broker-b`, which no setting of the node names, and the change that has added it |
//! | journal | a consumer group and a setting that `broker-b` has missed |
//! | `Bookings` | messages from before and after a change of a lane's rule |
//! | `Sales` | a deferred message |
//! | `Payments` | a transaction that was given up |

use std::fs;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use raftmq_cluster_tests::attack::{encode_request, receive_reply};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard, pack};
use raftmq_cluster_tests::released::released_binary;
use raftmq_message::topic::{TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC};
use raftmq_remoting::codes::{request, response};
use serde_json::{Value, json};

use super::contents::{HOUR_MS, check_popped};
use super::endpoint::{Endpoint, bodies};
use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};

const NODE_FLAGS: &str = "--id 1 --drain 0 --segment-size 64KiB --retention-hours 1000000";

fn golden_path(feature_level: u64) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/cluster-{feature_level}.tar.gz"))
}

/// Returns an address of the node that writes the files. The layout keeps these addresses, so no test may use them.
fn address_of_writer(kind: PortKind) -> SocketAddr {
    ([127, 9, 0, 1], 19_000 + kind as u16).into()
}

fn show(endpoint: &Endpoint<'_>, command: &str) -> Value {
    serde_json::from_str(&endpoint.manage(&format!("{command} --json"))).unwrap()
}

fn wait_for_leaders(folder: &Folder, admin: SocketAddr, count: usize) {
    wait_until("the broker groups", || {
        let (status, brokers) = folder.run(&format!("cluster brokers --addr {admin}"));
        status == 0
            && brokers.matches("node 1").count() == count
            && folder.run(&format!("admin --addr {admin} ready")).0 == 0
    });
}

/// Starts this build on the directory `dir`, and checks all contents. `change` is the state of the layout's last change.
fn check(folder: &Folder, dir: &str, ports: &PortBlock, change: &Value) {
    let other_ports = PortBlock::reserve().unwrap();
    let first = other_ports.addr(PortKind::Client).port();
    let range = format!("{first}-{}", first + 4);
    let addresses = address_flags(ports);
    let raft = ports.addr(PortKind::Raft);
    let guard = ProcessGroupGuard::new().unwrap();
    let broker =
        format!("broker --dir {dir} {NODE_FLAGS} {addresses} --peers 1={raft} --group-ports {range}");
    let process = folder.start(&broker, &guard);
    wait_for_leaders(folder, ports.addr(PortKind::Admin), 2);
    let endpoint = Endpoint::new(folder, |kind| ports.addr(kind));
    assert_eq!(show(&endpoint, "cluster layout")["change"]["state"], *change);
    check_journal(&endpoint);
    check_lane(&endpoint);
    assert_eq!(show(&endpoint, "group show ledger")["deferred"], 1);
    check_popped(&endpoint, "ledger", "Sales", &["refund"]);
    check_given_up_transaction(&endpoint);
    stop(process);
}

fn check_journal(endpoint: &Endpoint<'_>) {
    let both = json!(["broker-a", "broker-b"]);
    wait_until("the changes that broker-b has missed", || {
        let setting = endpoint.list("settings list --search transaction_check_max", &["value", "brokers"]);
        setting == json!([["0", both]]) && show(endpoint, "group show late")["brokers"] == both
    });
}

fn check_lane(endpoint: &Endpoint<'_>) {
    check_popped(endpoint, "booking", "Bookings", &["first-rule-other"]);
    check_popped(endpoint, "booking-canary", "Bookings", &["first-rule-test", "second-rule"]);
}

/// The release has not recorded what happened after it gave up, so only an operator can have the message delivered.
fn check_given_up_transaction(endpoint: &Endpoint<'_>) {
    let half = &endpoint.list(&format!("message list {TRANS_HALF_TOPIC}"), &["physical_offset"])[0][0];
    let commit =
        format!("producerGroup=shop tranStateTableOffset=0 commitLogOffset={half} commitOrRollback=8");
    let answer = endpoint.call(request::END_TRANSACTION, &commit);
    assert!(answer.remark.is_some_and(|remark| remark.contains("raftmq message resend")));
    endpoint.manage(&format!("message resend {TRANS_CHECK_MAX_TIME_TOPIC} broker-a/0/0 --yes"));
    wait_until("the resent message", || endpoint.read("Payments") == ["given-up"]);
}

#[test]
fn directory_of_0_4_0_has_its_layout_journal_lanes_and_deferred_messages() {
    let folder = super::unpack(&golden_path(9));
    check(&folder, "n1", &PortBlock::reserve().unwrap(), &json!("done"));
}

#[test]
fn backup_of_0_4_0_has_its_layout_journal_lanes_and_deferred_messages() {
    let folder = super::unpack(&golden_path(9));
    let ports = PortBlock::reserve().unwrap();
    for (broker, dir) in [("broker-a", "restored"), ("broker-b", "restored/groups/broker-b")] {
        let raft = ports.addr(PortKind::Raft);
        folder.expect(
            &format!("restore backup --broker {broker} --dir {dir} --as-copy --raft {raft}"),
            0,
            "",
        );
    }
    // A restored layout keeps its broker groups, but no change.
    check(&folder, "restored", &ports, &Value::Null);
}

/// Registers a consumer of `Sales`, for as long as the connection is open.
fn join_ledger(client_id: &str, filter: &str) -> TcpStream {
    let subscription = json!({"topic": "Sales", "subString": filter, "subVersion": 1});
    let consumer = json!({"groupName": "ledger", "subscriptionDataSet": [subscription]});
    let heartbeat = json!({"clientID": client_id, "consumerDataSet": [consumer]}).to_string();
    let mut stream = TcpStream::connect(address_of_writer(PortKind::Client)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(&encode_request(request::HEART_BEAT, &json!({}), heartbeat.as_bytes())).unwrap();
    let mut input = Default::default();
    let mut frames = std::iter::repeat_with(|| receive_reply(&mut stream, &mut input).unwrap().code);
    assert_eq!(frames.find(|code| *code != request::NOTIFY_CONSUMER_IDS_CHANGED), Some(response::SUCCESS));
    stream
}

fn write_contents(endpoint: &Endpoint<'_>) {
    endpoint.manage("group create late");
    endpoint.manage("settings set transaction_check_max 0 --yes");
    endpoint.send(
        "Payments",
        "given-up",
        "UNIQ_KEY=P0 TRAN_MSG=true PGROUP=shop CHECK_IMMUNITY_TIME_IN_SECONDS=0",
    );
    wait_until("the transaction to be given up", || {
        endpoint.read(TRANS_CHECK_MAX_TIME_TOPIC) == ["given-up"]
    });

    endpoint.manage("group create booking");
    endpoint.manage("group create booking-canary --lane-of booking --lane-rule env='test'");
    endpoint.send("Bookings", "first-rule-test", "UNIQ_KEY=B0 env=test");
    endpoint.send("Bookings", "first-rule-other", "UNIQ_KEY=B1");
    endpoint.manage("group change booking-canary --lane-rule 100%");
    endpoint.send("Bookings", "second-rule", "UNIQ_KEY=B2");

    endpoint.manage("group create ledger");
    let _consumers = [join_ledger("old", "paid"), join_ledger("new", "paid || refund")];
    endpoint.send("Sales", "refund", "UNIQ_KEY=S0 TAGS=refund");
    let pop = format!(
        "consumerGroup=ledger topic=Sales queueId=-1 maxMsgNums=32 invisibleTime={HOUR_MS} pollTime=0 initMode=0 \
         expType=TAG exp=paid"
    );
    wait_until("the deferred message", || {
        assert_eq!(bodies(&endpoint.call(request::POP_MESSAGE, &pop)), [""; 0]);
        show(endpoint, "group show ledger")["deferred"] == 1
    });
}

fn start_writer(folder: &Folder, released: &Path, guard: &ProcessGroupGuard, brokers: usize) -> Child {
    let [client, raft, admin, name_server] = PortKind::ALL.map(address_of_writer);
    let flags = format!(
        "broker --found --dir n1 {NODE_FLAGS} --listen {client} --raft {raft} --admin {admin} --namesrv-listen {name_server} \
         --peers 1={raft}"
    );
    let mut command = Command::new(released);
    command.args(flags.split_whitespace()).current_dir(folder.path("")).process_group(guard.process_group());
    let process = command.spawn().unwrap();
    wait_for_leaders(folder, admin, brokers);
    process
}

#[test]
#[ignore = "writes the file of a release's feature level if it is missing; needs RAFTMQ_RELEASED_BIN"]
fn write_the_files() {
    let released = released_binary().unwrap();
    let (folder, guard) = (Folder::new(), ProcessGroupGuard::new().unwrap());
    let run = |program: &Path, arguments: &str| {
        let status = Command::new(program).args(arguments.split(' ')).current_dir(folder.path("")).status();
        assert!(status.unwrap().success(), "{arguments}");
    };
    let back_up =
        |to: &str| run(&released, &format!("backup {to} --addr {}", address_of_writer(PortKind::Admin)));
    let endpoint = Endpoint::new(&folder, address_of_writer);
    let node = start_writer(&folder, &released, &guard, 1);
    wait_until("the feature level", || endpoint.feature_level() == endpoint.highest_feature_level());
    let path = golden_path(endpoint.feature_level());
    if path.exists() {
        return stop(node);
    }
    for topic in ["Bookings", "Sales", "Payments"] {
        endpoint.manage(&format!("topic create {topic} --queues 1"));
    }
    endpoint.manage("cluster add-broker broker-b --replicas 1 --yes");
    back_up("early-backup");
    stop(node);
    run(Path::new("cp"), "-a n1/groups/broker-b early-dir");

    let node = start_writer(&folder, &released, &guard, 2);
    write_contents(&endpoint);
    back_up("backup");
    stop(node);
    // With its early files, broker-b is as if it had been down since then.
    for (early, present) in
        [("early-dir", "n1/groups/broker-b"), ("early-backup/broker-b", "backup/broker-b")]
    {
        fs::remove_dir_all(folder.path(present)).unwrap();
        fs::rename(folder.path(early), folder.path(present)).unwrap();
    }
    pack([folder.path("n1").as_path(), folder.path("backup").as_path()], &path).unwrap();
}
