//! The name server of a new host, proxies, and `raftmq dev` behind a mapped port.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use raftmq_client::World;
use raftmq_cluster_tests::attack::{call, encode_request};
use raftmq_cluster_tests::harness::{Group, GroupOptions, PortBlock, PortKind, ProcessGroupGuard};
use raftmq_grpc::{Connection, Method, pb};
use raftmq_remoting::codes::request;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};
use crate::security::SecureNode;
use crate::shared_address::fetch_broker_addresses;

const PROXY_HEADER: &[u8] = b"PROXY TCP4 203.0.113.7 203.0.113.1 4000 9876\r\n";

fn dev_command(ports: &PortBlock) -> String {
    format!("dev {}", address_flags(ports))
}

#[test]
fn name_server_of_a_new_node_has_routes_until_the_node_leaves() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    group.join_node(4, 1).unwrap();
    let added = group.node(4).addr(PortKind::NameServer);
    wait_until("all members", || fetch_broker_addresses(added).is_some_and(|members| members.len() == 4));
    let state = format!("admin --addr {} cluster", group.node(1).addr(PortKind::Admin));
    let is_listed = || Folder::new().expect(&state, 0, "name_servers").contains(&added.to_string());
    assert!(is_listed());
    group.wait_voters(&[1, 2, 3, 4], TIMEOUT).unwrap();
    group.run_member_command(1, "remove 4").unwrap();
    wait_until("the name server's removal", || !is_listed());
}

#[test]
fn audit_log_names_the_client_behind_a_proxy() {
    let node = SecureNode::start("--proxy-protocol-from 127.0.0.1 --tls permissive");
    let unsigned = encode_request(request::GET_ALL_TOPIC_CONFIG, &json!({}), b"");
    let answer = call(node.address(PortKind::Client).parse().unwrap(), &[PROXY_HEADER, &unsigned].concat());
    assert_ne!(answer.unwrap().code, 0);
    wait_until("the denial", || node.manage("user audit").contains("203.0.113.7"));
}

#[test]
fn dev_node_gives_the_mapped_address_only_to_outside_clients() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let node = folder.start(&(dev_command(&ports) + " --proxy-protocol-from 127.0.0.1"), &guard);
    wait_until("the commands", || folder.read("output").contains("raftmq receive"));
    for (address, status) in [("localhost:32768", "200"), ("\"quoted\":1", "400"), ("", "400")] {
        let mut stream = TcpStream::connect(ports.addr(PortKind::Admin)).unwrap();
        let head = "PUT /dev/advertise HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length:";
        write!(stream, "{head} {}\r\n\r\n{address}", address.len()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert_eq!(answer.split(' ').nth(1), Some(status), "{answer}");
    }
    let inside = ports.addr(PortKind::Client).to_string();
    for code in [request::GET_ROUTEINFO_BY_TOPIC, request::GET_BROKER_CLUSTER_INFO] {
        let query = encode_request(code, &json!({"topic": "TBW102"}), b"");
        for (header, expected) in [(PROXY_HEADER, "localhost:32768"), (b"", &inside)] {
            let body = call(ports.addr(PortKind::NameServer), &[header, &query].concat()).unwrap().body;
            assert!(String::from_utf8_lossy(&body).contains(expected), "{body:?}");
        }
    }
    stop(node);
}

#[test]
fn dev_node_creates_the_topics_of_variables_and_of_grpc_clients() {
    let mut folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let admin = ports.addr(PortKind::Admin).to_string();
    for invalid in ["Orders:fast", "Orders:1:2", "Orders,no/slash"] {
        folder.set_variable("RAFTMQ_DEV_TOPICS", invalid);
        folder.expect(&dev_command(&ports), 2, "in RAFTMQ_DEV_TOPICS");
    }
    folder.set_variable("RAFTMQ_DEV_TOPICS", "Orders, Payments:3:fifo,");
    folder.set_variable("RAFTMQ_DEV_GROUPS", "ledger:FIFO");
    let node = folder.start(&dev_command(&ports), &guard);
    wait_until("the commands", || folder.read("output").contains("raftmq receive"));
    folder.expect(&format!("topic show Payments --addr {admin}"), 0, "FIFO");
    folder.expect(&format!("group show ledger --json --addr {admin}"), 0, "\"orderly\": true");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let connection = Connection::connect(&*World::system().network, &admin, "c").await.unwrap();
        for (topic, queues) in [("Payments", 3), ("Fresh", 4), ("%RETRY%nobody", 0)] {
            let query = pb::QueryRouteRequest { topic: Some(pb::Resource::named(topic)), endpoints: None };
            let route: pb::QueryRouteResponse = connection.call(Method::QueryRoute, &query).await.unwrap();
            assert_eq!(route.message_queues.len(), queues, "{topic}");
        }
    });
    stop(node);
}

#[test]
fn overview_names_a_name_server_that_only_a_follower_knows() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_feature_level(TIMEOUT).unwrap();
    let [lonely, client, raft, admin] =
        [PortKind::NameServer, PortKind::Client, PortKind::Raft, PortKind::Admin]
            .map(|kind| ports.addr(kind));
    let name_server = folder.start(&format!("namesrv --dir names --listen {lonely}"), &guard);
    let broker = format!(
        "broker --id 4 --dir data --listen {client} --raft {raft} --admin {admin} --namesrv {lonely} \
         --drain 0 --join-as-learner --join {} --secret-file {}",
        group.node(1).addr(PortKind::Admin),
        group.dir().join("secret").display()
    );
    let node = folder.start(&broker, &guard);
    let warning = format!("{lonely} has no routes to broker-a");
    for command in [format!("cluster overview --json --addr {admin}"), broker.replacen("broker", "doctor", 1)]
    {
        wait_until(&command, || folder.run(&command).1.contains(&warning));
    }
    stop(node);
    stop(name_server);
}

#[test]
fn sighup_stops_a_node_cleanly_unless_it_was_ignored_at_the_start() {
    let guard = ProcessGroupGuard::new().unwrap();
    for (disposition, stopped_by) in [("--default-signal=HUP", "SIGHUP"), ("--ignore-signal=HUP", "SIGTERM")]
    {
        let folder = Folder::new();
        let ports = PortBlock::reserve().unwrap();
        let dev = folder.command(&dev_command(&ports));
        let mut command = Command::new("env");
        command.arg(disposition).arg(dev.get_program()).args(dev.get_args()).current_dir(folder.path(""));
        command.env("RAFTMQ_LOG", "info").stdout(Stdio::null()).process_group(guard.process_group());
        let mut node = command.stderr(File::create(folder.path("output")).unwrap()).spawn().unwrap();
        let ready = format!("admin --addr {} ready", ports.addr(PortKind::Admin));
        wait_until("the node", || folder.run(&ready).0 == 0);
        kill_process(Pid::from_child(&node), Signal::HUP).unwrap();
        if stopped_by == "SIGTERM" {
            folder.expect(&ready, 0, "");
            kill_process(Pid::from_child(&node), Signal::TERM).unwrap();
        }
        assert!(node.wait().unwrap().success());
        let output = folder.read("output");
        assert!(output.contains(&format!("stopping signal=\"{stopped_by}\"")), "{output}");
    }
}
