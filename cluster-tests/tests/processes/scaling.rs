//! A cluster that grows and shrinks while it runs.

mod consumers;
mod endpoints;
mod metadata;
mod restores;
mod separate;
mod unread;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};

use raftmq_cluster_tests::attack::{call_over, encode_request, read_some};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::workload::Workload;
use raftmq_remoting::codes::request;
use serde_json::{Value, json};

use crate::folder::{Folder, stop, wait_until};
use crate::logins::{ACCEPTED, broker_code};
use crate::operators::shop::http;
use crate::{SERVING_ACKS_MIN, TIMEOUT, light_workload};

const FOUNDERS: [u64; 3] = [1, 2, 3];

/// Nodes 1 to 3 found the cluster, and the others join it. Each node has a loopback address of its own for clients, so the
/// ports of its broker groups are free.
struct Cluster {
    folder: Folder,
    guard: ProcessGroupGuard,
    ports: BTreeMap<u64, PortBlock>,
    processes: BTreeMap<u64, Child>,
    /// The words before the flags of a node.
    role: &'static str,
    /// Further flags for all nodes.
    flags: &'static str,
    /// The binary of the nodes that start next, unless it is this build.
    binary: Option<PathBuf>,
}

impl Cluster {
    fn new() -> Self {
        let ports = (1..=6).map(|node| (node, PortBlock::reserve().unwrap())).collect();
        let guard = ProcessGroupGuard::new().unwrap();
        Self {
            folder: Folder::new(),
            guard,
            ports,
            processes: BTreeMap::new(),
            role: "broker",
            flags: "",
            binary: None,
        }
    }

    /// Commands log in with the key of the nodes.
    fn with_access_control() -> Self {
        let mut cluster = Self { flags: "--acl --acl-key-file acl.key", ..Self::new() };
        fs::write(cluster.folder.path("acl.key"), "the key of this cluster").unwrap();
        cluster.folder.set_variable("RAFTMQ_CLIENT_ACL_KEY_FILE", "acl.key");
        cluster
    }

    fn address(&self, node: u64, kind: PortKind) -> SocketAddr {
        self.ports[&node].addr(kind)
    }

    fn client_address(&self, node: u64, port: u16) -> SocketAddr {
        let [high, low] = self.address(node, PortKind::Client).port().to_be_bytes();
        ([127, high, low, 1], port).into()
    }

    fn name_servers(&self) -> String {
        FOUNDERS.map(|node| self.address(node, PortKind::NameServer).to_string()).join(";")
    }

    fn peers(&self, nodes: [u64; 3]) -> String {
        let peers = nodes.map(|node| format!("{node}={}", self.address(node, PortKind::Raft)));
        format!("--peers {} --namesrv {} --segment-size 1MiB", peers.join(","), self.name_servers())
    }

    fn spawn(&mut self, node: u64, flags: &str) {
        let [raft, admin, name_server] =
            [PortKind::Raft, PortKind::Admin, PortKind::NameServer].map(|kind| self.address(node, kind));
        let command = format!(
            "{} --id {node} --dir n{node} --listen {} --raft {raft} --admin {admin} --namesrv-listen {name_server} \
             --drain 0 --election-ms 1000-1500 {} {flags}",
            self.role,
            self.client_address(node, 10_911),
            self.flags
        );
        let log =
            fs::File::options().create(true).append(true).open(self.folder.path(&format!("n{node}.log")));
        let mut command = self.folder.command(&command);
        if let Some(binary) = &self.binary {
            let own = std::mem::replace(&mut command, Command::new(binary));
            command.args(own.get_args()).current_dir(self.folder.path(""));
        }
        command.stderr(log.unwrap()).process_group(self.guard.process_group());
        self.processes.insert(node, command.spawn().unwrap());
    }

    fn start(&mut self, nodes: &[u64]) {
        for node in nodes {
            let flags = match FOUNDERS.contains(node) {
                true => format!("--found {}", self.peers(FOUNDERS)),
                false => format!("--join-cluster {}", self.address(1, PortKind::Admin)),
            };
            self.spawn(*node, &flags);
        }
        nodes.iter().for_each(|node| self.wait_until_ready(*node));
    }

    fn kill(&mut self, node: u64) {
        let mut process = self.processes.remove(&node).unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }

    fn run(&self, node: u64, command: &str) -> (i32, String) {
        self.folder.run(&format!("{command} --addr {}", self.address(node, PortKind::Admin)))
    }

    /// Runs a command that has to succeed. It is repeated after the status 5, with which an election refuses it.
    #[track_caller]
    fn succeed(&self, node: u64, command: &str) -> String {
        let mut result = (0, String::new());
        wait_until(command, || {
            result = self.run(node, command);
            result.0 != 5
        });
        assert_eq!(result.0, 0, "{command}: {}", result.1);
        result.1
    }

    fn wait_until_ready(&self, node: u64) {
        let command = format!("admin --addr {} ready", self.address(node, PortKind::Admin));
        wait_until(&format!("node {node}"), || self.folder.run(&command).0 == 0);
    }

    /// Returns the answer of a query, without the warnings that follow it.
    fn json(&self, node: u64, command: &str) -> Value {
        let output = self.succeed(node, &format!("{command} --json"));
        serde_json::Deserializer::from_str(&output).into_iter().next().unwrap().unwrap()
    }

    /// Returns one figure of each node of the layout, sorted.
    fn figures(&self, node: u64, field: &str) -> Vec<u64> {
        let layout = self.json(node, "cluster layout");
        let mut figures: Vec<_> =
            layout["nodes"].as_array().unwrap().iter().map(|node| node[field].as_u64().unwrap()).collect();
        figures.sort_unstable();
        figures
    }

    /// Returns the entries of a node's directory that belong to broker groups.
    fn data_of(&self, node: u64) -> BTreeSet<String> {
        let dirs =
            [format!("n{node}"), format!("n{node}/groups")].map(|dir| fs::read_dir(self.folder.path(&dir)));
        let names = dirs
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let of_node = ["audit", "groups", "joined", "joined.copy", "layout", "lock"];
        // The node writes each layout to a temporary file first.
        let is_next_layout = |name: &str| name.starts_with("layout.") && name.ends_with(".new");
        names.filter(|name| !of_node.contains(&name.as_str()) && !is_next_layout(name)).collect()
    }
}

#[test]
fn cluster_grows_to_six_nodes_and_four_broker_groups_and_shrinks_again() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "settings set retention_hours 720 --yes");
    cluster.succeed(1, "group create shipping --orderly true --max-retries 3");
    let workload = Workload::start(light_workload(cluster.name_servers(), 1)).unwrap();
    let further = ["broker-b", "broker-c", "broker-d"];
    for broker in further {
        cluster.succeed(2, &format!("cluster add-broker {broker} --yes"));
    }
    let settings = cluster.json(3, "settings list --search retention_hours --changed");
    assert_eq!(settings["items"][0]["brokers"], json!(["broker-a", "broker-b", "broker-c", "broker-d"]));
    assert_eq!(cluster.json(3, "group show shipping")["brokers"], settings["items"][0]["brokers"]);

    cluster.start(&[4, 5, 6]);
    let plan = cluster.succeed(6, "cluster rebalance --preview");
    assert_eq!(plan.matches(". Copy ").count(), 6, "{plan}");
    assert_eq!(cluster.figures(6, "replicas"), [0, 0, 0, 4, 4, 4]);
    // The change outlives its command, and the node that has begun to take its steps.
    let leader = cluster.json(6, "cluster layout")["brokers"][0]["leader"].as_u64().unwrap_or(1);
    cluster.succeed(6, "cluster rebalance --yes --detach");
    cluster.kill(leader);
    cluster.start(&[leader]);
    assert_eq!(cluster.json(6, "cluster layout --wait")["change"]["state"], "done");
    assert_eq!(cluster.figures(6, "replicas"), [2; 6]);
    wait_until("even leaders", || cluster.figures(6, "leaders") == [0, 0, 1, 1, 1, 1]);

    for broker in further {
        cluster.succeed(4, &format!("cluster retire-broker {broker} --yes"));
    }
    for node in [4, 5, 6] {
        cluster.succeed(1, &format!("cluster decommission {node} --yes"));
    }
    for node in [4, 5, 6] {
        wait_until("the deletion of the data", || cluster.data_of(node).is_empty());
        stop(cluster.processes.remove(&node).unwrap());
    }
    assert_eq!(cluster.figures(1, "replicas"), [1; 3]);

    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let options = workload.options().clone();
    let history = workload.stop().unwrap();
    assert_eq!(history.unacknowledged_count(), 0);
    let verdict = read_back(&options, &history).unwrap();
    assert!(verdict.is_clean(), "{verdict}");
}

#[test]
fn other_broker_groups_restart_while_the_layout_has_no_majority() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[4, 5, 6]);
    cluster.succeed(4, "cluster add-broker broker-b --yes");
    cluster.succeed(4, "topic create Orders --broker broker-b --queues 1");
    cluster.succeed(4, "send Orders before");
    (1..=6).for_each(|node| cluster.kill(node));
    cluster.start(&[4, 5, 6]);
    wait_until("a send", || cluster.run(4, "send Orders after").0 == 0);
    assert!(cluster.succeed(5, "message list Orders").contains("before"));
    assert_eq!(cluster.run(5, "cluster rebalance --yes").0, 5);
    // No name server lists broker-a now, but the layout knows that it is missing.
    let (status, output) = cluster.run(5, "cluster overview --check");
    assert!(status == 1 && output.contains("broker-a"), "{output}");
    let (status, output) = cluster.run(5, "group create shipping");
    assert!(status == 5 && output.contains("only while the broker group broker-a has a leader"), "{output}");
    cluster.succeed(5, "group create shipping --broker broker-b");
}

#[test]
fn broker_group_that_was_given_up_stops_when_it_returns_and_keeps_its_data() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[4]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.kill(4);
    cluster.succeed(1, "cluster retire-broker broker-b --force --yes");
    wait_until("node 3's copy", || !cluster.succeed(3, "admin brokers").contains("broker-b"));
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    cluster.start(&[4]);
    wait_until("the member's end", || !cluster.succeed(4, "admin brokers").contains("broker-b"));
    assert_eq!(cluster.data_of(4), ["broker-b".to_owned()].into());
}

#[test]
fn founder_with_a_new_disk_gets_its_replicas_back_after_the_first_broker_group_has_left_it() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "cluster add-broker broker-b --yes");
    cluster.start(&[4]);
    cluster.succeed(2, "member replace 1 4 --broker broker-a");
    wait_until("the layout", || cluster.succeed(1, "admin brokers").matches("broker_name").count() == 1);
    cluster.kill(1);
    fs::remove_dir_all(cluster.folder.path("n1")).unwrap();
    cluster.start(&[1]);
    wait_until("the replica", || cluster.run(1, "admin --broker broker-b ready").0 == 0);
}

#[test]
fn move_to_a_node_that_cannot_start_its_member_can_be_cancelled() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[4]);
    let _taken = TcpListener::bind(cluster.address(4, PortKind::Raft)).unwrap();
    cluster.succeed(1, "cluster decommission 3 --yes --detach");
    wait_until("the first step", || {
        cluster.succeed(1, "cluster layout").contains("node 4 to start its member")
    });
    assert_eq!(cluster.run(1, "cluster add-broker broker-b --yes").0, 6);
    cluster.succeed(2, "cluster cancel");
    let layout = cluster.json(2, "cluster layout --wait");
    assert_eq!(layout["change"]["state"], "cancelled");
    assert_eq!(layout["brokers"][0]["nodes"], json!(FOUNDERS));
    assert_eq!(cluster.figures(2, "node"), [1, 2, 3, 4]);
}

#[test]
fn node_without_a_replica_follows_the_users_of_the_cluster() {
    let mut cluster = Cluster::with_access_control();
    cluster.start(&FOUNDERS);
    let secret_of = |output: String| output.lines().next().unwrap().rsplit(' ').next().unwrap().to_owned();
    let first = secret_of(cluster.succeed(1, "user add alice --role view"));
    cluster.start(&[4]);
    let may_log_in = |cluster: &Cluster, node, token: &str| {
        let mut command =
            cluster.folder.command(&format!("topic list --addr {}", cluster.address(node, PortKind::Admin)));
        command
            .env_remove("RAFTMQ_CLIENT_ACL_KEY_FILE")
            .env("RAFTMQ_CLIENT_TOKEN", token)
            .output()
            .unwrap()
            .status
            .success()
    };
    wait_until("the first login", || may_log_in(&cluster, 4, &first));
    cluster.succeed(4, "cluster decommission 1 --yes");
    // The routes that a node builds for a new member have the same guards as its first ones.
    let status = |path: &str, headers: &str| {
        http(cluster.address(4, PortKind::Admin), &format!("GET /brokers/broker-a{path}"), headers, "").status
    };
    let as_viewer = format!("Authorization: Bearer {first}\r\n");
    assert_eq!([status("/health", ""), status("/cluster", "")], [200, 401]);
    assert_eq!([status("/cluster", &as_viewer), status("/commitlog/0", &as_viewer)], [200, 403]);
    wait_until("the deletion of the data", || cluster.data_of(1).is_empty());
    let second = secret_of(cluster.succeed(2, "user set alice --new-secret"));
    for node in [1, 4] {
        wait_until("the new secret", || may_log_in(&cluster, node, &second));
        assert!(!may_log_in(&cluster, node, &first));
    }

    // Node 5 restarts while the first broker group is down, and has only the users of another one.
    cluster.spawn(5, &format!("--join-cluster {}", cluster.address(2, PortKind::Admin)));
    cluster.wait_until_ready(5);
    cluster.succeed(2, "cluster add-broker broker-b --replicas 1 --yes");
    wait_until("the first users", || cluster.run(5, "admin --broker broker-b ready").0 == 0);
    (2..=5).for_each(|node| cluster.kill(node));
    cluster.spawn(5, &format!("--join-cluster {} --trust-stored-users", cluster.address(1, PortKind::Admin)));
    cluster.wait_until_ready(5);
    wait_until("a login", || may_log_in(&cluster, 5, &second));
    assert!(!may_log_in(&cluster, 5, &first));
}

#[test]
fn returning_broker_group_gets_the_changes_that_it_has_missed_and_keeps_its_overrides() {
    let mut cluster = Cluster::with_access_control();
    cluster.start(&FOUNDERS);
    for command in ["user add alice --role view", "user add bob --role view", "group create old"] {
        cluster.succeed(1, command);
    }
    cluster.start(&[4]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.wait_until_ready(4);
    cluster.succeed(1, "user add carol --role view --broker broker-b");
    cluster.succeed(1, "group create local --broker broker-b");
    for command in ["topic create Changed", "topic create Old", "settings set max_topics 900 --yes"] {
        cluster.succeed(1, command);
    }
    cluster.succeed(1, "settings set max_topics 800 --broker broker-b --yes");
    let token_in = |output: &str| output.lines().find(|line| line.starts_with("dave:")).unwrap().to_owned();
    let old_token = token_in(&cluster.succeed(1, "user add dave --role own"));
    let broker_b = cluster.client_address(4, 10_921);
    assert_eq!(broker_code(broker_b, &old_token), ACCEPTED);
    cluster.kill(4);
    let changes = [
        "user remove alice --yes",
        "user set bob --role operate --yes",
        "settings set retention_hours 720 --yes",
        "group create new --max-retries 3",
        "group delete old --yes",
        "topic create New --queues 1",
        "topic change Changed --ordered true",
        "topic delete Old --yes",
    ];
    std::thread::scope(|scope| {
        for change in changes {
            let cluster = &cluster;
            scope.spawn(move || {
                wait_until(change, || {
                    let (status, output) = cluster.run(1, change);
                    status == 7 && output.contains("retries the change on these broker groups: broker-b")
                });
            });
        }
    });
    wait_until("the finding", || cluster.succeed(2, "cluster overview").contains("has missed changes"));
    let mut replaced = (0, String::new());
    wait_until("the new secret", || {
        replaced = cluster.run(1, "user set dave --new-secret --yes");
        replaced.0 == 7 && replaced.1.contains("retries the change on these broker groups: broker-b")
    });
    cluster.spawn(4, &format!("--join-cluster {}", cluster.address(1, PortKind::Admin)));
    wait_until("the new login", || {
        assert_ne!(broker_code(broker_b, &old_token), ACCEPTED);
        broker_code(broker_b, &token_in(&replaced.1)) == ACCEPTED
    });
    cluster.wait_until_ready(4);
    let mut overview = String::new();
    wait_until("the changes", || {
        overview = cluster.succeed(2, "cluster overview");
        !["has missed changes", "ask again", "has not checked yet", "no leader", "leaves out"]
            .iter()
            .any(|text| overview.contains(text))
    });
    let listed = |command, field: &str| {
        let items = cluster.json(4, command)["items"].as_array().unwrap().clone();
        items.iter().map(|item| json!([item[field], item["brokers"]])).collect::<Vec<_>>()
    };
    let both = json!(["broker-a", "broker-b"]);
    assert_eq!(
        listed("user list", "name"),
        [json!(["bob", both]), json!(["carol", ["broker-b"]]), json!(["dave", both])]
    );
    assert_eq!(cluster.json(4, "user show bob --broker broker-b")["role"], "operate");
    assert_eq!(listed("group list", "name"), [json!(["local", ["broker-b"]]), json!(["new", both])]);
    assert_eq!(listed("settings list --search retention_hours --changed", "value"), [json!(["720", both])]);
    assert_eq!(listed("topic list", "name"), [json!(["Changed", both]), json!(["New", both])]);
    assert_eq!(cluster.json(4, "topic show Changed")["configs"][1]["ordered"], true);
    assert!(overview.contains("broker-b overrides these settings of the cluster: max_topics."), "{overview}");
}

/// A cluster whose broker group `broker-b` has got the users alice and bob, and has then lost its only node 4.
struct AbsentGroup {
    cluster: Cluster,
    broker_b: SocketAddr,
    /// The tokens of alice and bob.
    kept: String,
    revoked: String,
}

impl Cluster {
    /// Returns the token of the new user.
    fn add_owner(&self, name: &str) -> String {
        let output = self.succeed(1, &format!("user add {name} --role own"));
        output.lines().find(|line| line.starts_with(&format!("{name}:"))).unwrap().to_owned()
    }

    /// Kills the founders, restores broker-a on node 1, and returns its client address.
    fn restore_first_group(&mut self, flags: &str) -> SocketAddr {
        for node in FOUNDERS {
            if self.processes.contains_key(&node) {
                self.kill(node);
            }
        }
        fs::remove_dir_all(self.folder.path("n1")).unwrap();
        self.folder.expect("restore backups --dir n1 --id 1 --broker broker-a", 0, "");
        let [raft, name_server] = [PortKind::Raft, PortKind::NameServer].map(|kind| self.address(1, kind));
        self.spawn(1, &format!("--peers 1={raft} --namesrv {name_server} --segment-size 1MiB {flags}"));
        self.client_address(1, 10_911)
    }
}

impl AbsentGroup {
    fn add(flags: &str) -> Self {
        let mut cluster = Cluster::with_access_control();
        cluster.start(&FOUNDERS);
        let [kept, revoked] = ["alice", "bob"].map(|name| cluster.add_owner(name));
        cluster.start(&[4]);
        cluster.succeed(1, &format!("cluster add-broker broker-b --replicas 1 --yes {flags}"));
        let broker_b = cluster.client_address(4, 10_921);
        wait_until("the first users", || broker_code(broker_b, &revoked) == ACCEPTED);
        cluster.kill(4);
        Self { cluster, broker_b, kept, revoked }
    }
}

#[test]
fn returning_broker_group_that_trusts_its_users_still_refuses_those_that_a_running_node_knows_as_revoked() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("");
    wait_until("the removal", || cluster.run(1, "user remove bob --yes").1.contains("retries the change"));
    wait_until("the removal at node 1", || !cluster.run(1, "user list --broker broker-a").1.contains("bob"));
    [2, 3].into_iter().for_each(|node| cluster.kill(node));
    let admin = cluster.address(4, PortKind::Admin);
    let opens_http = |token: &str| {
        let login = format!("Authorization: Bearer {token}\r\n");
        TcpStream::connect(admin).is_ok() && http(admin, "GET /api/v1/topics", &login, "").status == 200
    };
    let wait_for_logins = || {
        wait_until("the logins", || {
            assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
            broker_code(broker_b, &kept) == ACCEPTED && opens_http(&kept)
        });
        // The HTTP port locks an address out after ten failed logins, so this one is not part of the polling.
        assert!(!opens_http(&revoked));
    };
    // A change for broker-b alone makes its users look newer than those of the cluster.
    for name in ["carol", "dave"] {
        cluster.spawn(
            4,
            &format!("--join-cluster {} --trust-stored-users", cluster.address(1, PortKind::Admin)),
        );
        wait_for_logins();
        cluster.succeed(4, &format!("user add {name} --role view --broker broker-b"));
        wait_for_logins();
        cluster.kill(4);
    }
    // Now no running node but node 4 has ever known of the revocation.
    cluster.kill(1);
    cluster.spawn(4, &format!("--join-cluster {} --trust-stored-users", cluster.address(1, PortKind::Admin)));
    wait_for_logins();
}

#[test]
fn returning_broker_group_gets_the_removal_of_the_last_super_user() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("");
    for change in ["user remove bob --yes", "user set alice --role view --force --yes"] {
        wait_until(change, || cluster.run(1, change).1.contains("retries the change"));
    }
    cluster.start(&[4]);
    wait_until("the changes", || cluster.json(4, "user show alice --broker broker-b")["role"] == "view");
    wait_until("the logins", || broker_code(broker_b, &kept) == ACCEPTED);
    assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
}

#[test]
fn older_path_for_users_names_the_broker_groups_that_it_leaves_out() {
    let AbsentGroup { cluster, kept, .. } = AbsentGroup::add("");
    let login = format!("Authorization: Bearer {kept}\r\n");
    let mut answer = None;
    wait_until("the leader", || {
        let change = |node| http(cluster.address(node, PortKind::Admin), "DELETE /users/bob", &login, "");
        answer = FOUNDERS.into_iter().map(change).find(|answer| answer.status == 200);
        answer.is_some()
    });
    assert!(answer.unwrap().body.contains("only broker-a, and not broker-b"));
}

#[test]
fn restored_first_broker_group_checks_its_users_against_one_that_registers_late() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("");
    cluster.start(&[4]);
    cluster.succeed(1, "backup backups --broker broker-a");
    cluster.run(1, "user remove bob --yes");
    wait_until("the removal", || !cluster.succeed(4, "user list --broker broker-b").contains("bob"));
    cluster.kill(4);
    let broker_a = cluster.restore_first_group("");
    wait_until("the logins", || broker_code(broker_a, &kept) == ACCEPTED);
    let warns = |cluster: &Cluster| {
        cluster.run(1, "status").1.contains("broker-b has not answered since the restore")
    };
    wait_until("the warning", || warns(&cluster));
    cluster.start(&[4]);
    wait_until("the end of the warning", || !warns(&cluster));
    wait_until("the check", || !cluster.succeed(1, "user list --broker broker-a").contains("bob"));
    for broker in [broker_a, broker_b] {
        wait_until("the logins", || {
            broker_code(broker, &kept) == ACCEPTED && broker_code(broker, &revoked) != ACCEPTED
        });
    }
}

#[test]
fn restored_first_broker_group_that_distrusts_its_users_waits_for_the_other_one() {
    let AbsentGroup { mut cluster, kept, revoked, .. } = AbsentGroup::add("");
    cluster.start(&[4]);
    cluster.succeed(1, "backup backups --broker broker-a");
    cluster.run(1, "user remove bob --yes");
    wait_until("the removal", || !cluster.succeed(4, "user list --broker broker-b").contains("bob"));
    cluster.kill(4);
    let broker_a = cluster.restore_first_group("--distrust-restored-users");
    wait_until("the reason", || {
        assert_ne!(broker_code(broker_a, &revoked), ACCEPTED);
        fs::read_to_string(cluster.folder.path("n1.log")).unwrap().contains("after a restore")
    });
    assert_ne!(broker_code(broker_a, &kept), ACCEPTED);
    cluster.start(&[4]);
    wait_until("the logins", || {
        assert_ne!(broker_code(broker_a, &revoked), ACCEPTED);
        broker_code(broker_a, &kept) == ACCEPTED
    });
}

#[test]
fn first_broker_group_that_is_restored_from_before_its_scaling_never_accepts_a_revoked_login() {
    let mut cluster = Cluster::with_access_control();
    cluster.start(&FOUNDERS);
    let [kept, revoked] = ["alice", "bob"].map(|name| cluster.add_owner(name));
    cluster.succeed(1, "backup backups");
    cluster.start(&[4]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.succeed(1, "user remove bob --yes");
    let broker_a = cluster.restore_first_group("");
    wait_until("the logins", || {
        assert_ne!(broker_code(broker_a, &revoked), ACCEPTED);
        broker_code(broker_a, &kept) == ACCEPTED
    });
    assert_ne!(broker_code(broker_a, &revoked), ACCEPTED);
}

#[test]
fn node_joins_although_the_first_of_its_addresses_is_gone() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    let [gone, running] = [6, 2].map(|node| cluster.address(node, PortKind::Admin));
    cluster.spawn(4, &format!("--join-cluster {gone},{running}"));
    cluster.wait_until_ready(4);
    assert!(cluster.succeed(2, "cluster decommission 4 --yes").contains("systemctl disable"));
}

#[test]
fn returning_broker_group_accepts_no_login_until_the_first_one_has_a_leader() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("");
    cluster.kill(3);
    wait_until("the removal", || cluster.run(1, "user remove bob --yes").1.contains("retries the change"));
    [1, 2].into_iter().for_each(|node| cluster.kill(node));
    // Node 3 is a member of the first broker group, but has missed the removal too.
    cluster.spawn(3, &format!("--found {}", cluster.peers(FOUNDERS)));
    cluster.spawn(4, &format!("--join-cluster {}", cluster.address(1, PortKind::Admin)));
    for node in [3, 4] {
        wait_until("the reason", || {
            assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
            fs::read_to_string(cluster.folder.path(&format!("n{node}.log")))
                .unwrap()
                .contains("trust_stored_users")
        });
        let login = format!("Authorization: Bearer {revoked}\r\n");
        assert_ne!(
            http(cluster.address(node, PortKind::Admin), "GET /api/v1/topics", &login, "").status,
            200
        );
    }
    assert_ne!(broker_code(broker_b, &kept), ACCEPTED);
    cluster.spawn(1, &format!("--found {}", cluster.peers(FOUNDERS)));
    wait_until("the logins", || {
        assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
        broker_code(broker_b, &kept) == ACCEPTED
    });
}

#[test]
fn broker_group_keeps_its_logins_through_a_rolling_restart_while_the_first_one_is_down() {
    let mut cluster = Cluster::with_access_control();
    cluster.start(&FOUNDERS);
    let token = cluster
        .succeed(1, "user add alice --role own")
        .lines()
        .find(|line| line.starts_with("alice:"))
        .unwrap()
        .to_owned();
    cluster.start(&[4, 5, 6]);
    cluster.succeed(1, "cluster add-broker broker-b --yes");
    let wait_for_login = |cluster: &Cluster, node| {
        wait_until("the login", || broker_code(cluster.client_address(node, 10_921), &token) == ACCEPTED);
    };
    [4, 5, 6].into_iter().for_each(|node| wait_for_login(&cluster, node));
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    for node in [4, 5, 6] {
        cluster.kill(node);
        cluster.start(&[node]);
        wait_for_login(&cluster, node);
    }
}

#[test]
fn broker_group_that_is_down_while_it_is_added_gets_the_present_users() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("--detach");
    cluster.run(1, "user remove bob --yes");
    wait_until("the removal", || !cluster.run(1, "user list --broker broker-a").1.contains("bob"));
    cluster.start(&[4]);
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
    wait_until("the logins", || {
        assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
        broker_code(broker_b, &kept) == ACCEPTED
            && !cluster.succeed(4, "user list --broker broker-b").contains("bob")
    });
}

#[test]
fn broker_groups_from_flags_hold_up_no_restart_and_spread_their_leaders_over_new_voters() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    let group_flag =
        |cluster: &Cluster, node| format!("--group broker-b={}", cluster.client_address(node, 10_921));
    for node in FOUNDERS {
        stop(cluster.processes.remove(&node).unwrap());
        cluster.spawn(node, &format!("--found {} {}", cluster.peers(FOUNDERS), group_flag(&cluster, node)));
        cluster.wait_until_ready(node);
    }
    cluster.spawn(4, &format!("{} {}", cluster.peers([2, 3, 4]), group_flag(&cluster, 4)));
    for broker in ["broker-a", "broker-b"] {
        wait_until("the replacement", || {
            cluster.run(2, &format!("member replace 1 4 --broker {broker}")).0 == 0
        });
    }
    let leaders = || {
        let brokers = cluster.json(2, "cluster brokers");
        [0, 1].map(|index| brokers["items"][index]["leader"].as_u64())
    };
    wait_until("a leader on each of the first two voters", || leaders() == [Some(2), Some(3)]);
}

#[test]
fn retired_broker_group_hands_over_its_topics_and_delayed_messages_once_its_consumers_have_caught_up() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "cluster add-broker broker-b --yes",
        "topic create Orders --broker broker-b --queues 2 --attribute retention.ms=900000000",
        "group create billing --broker broker-b --max-retries 3",
        "topic create %DLQ%billing --broker broker-b --queues 1",
        "send Orders unread",
        "send Orders later --delay 1h",
        "send %DLQ%billing failed",
        "offset reset billing Orders --to first --yes",
        "cluster retire-broker broker-b --yes --detach",
    ] {
        cluster.succeed(1, command);
    }
    let wait_for_consumers = || {
        wait_until("the handover", || {
            cluster.succeed(2, "cluster layout").contains("billing to catch up on broker-b")
        });
    };
    wait_for_consumers();
    cluster.succeed(2, "cluster cancel");
    cluster.succeed(2, "cluster layout --wait");
    wait_until("the permission", || {
        let settings = cluster.json(3, "settings list --search permission");
        let of_broker_b = |item: &&Value| item["brokers"].as_array().unwrap().contains(&json!("broker-b"));
        settings["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(of_broker_b)
            .is_some_and(|item| item["value"] == "both")
    });
    // The only running consumer reads another topic, but its consumer group is still owed the messages of Orders.
    let subscription = json!({ "topic": "Coupons", "subString": "*", "expressionType": "TAG" });
    let consumer = json!({ "groupName": "billing", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription] });
    let heartbeat = json!({ "clientID": "coupons", "consumerDataSet": [consumer] }).to_string();
    let mut connection = TcpStream::connect(cluster.client_address(1, 10_921)).unwrap();
    connection.write_all(&encode_request(request::HEART_BEAT, &json!({}), heartbeat.as_bytes())).unwrap();
    wait_until("the consumer", || cluster.json(1, "group show billing")["consumers"] == 1);
    cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    wait_for_consumers();
    cluster.succeed(1, "offset reset billing Orders --to last --yes");
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
    wait_until("the end of broker-b", || {
        cluster.json(1, "cluster brokers")["items"].as_array().unwrap().len() == 1
    });

    let config = cluster.json(1, "topic show Orders")["configs"][0].clone();
    assert_eq!(
        [&config["broker"], &config["write_queues"], &config["permission"]],
        [&json!("broker-a"), &json!(2), &json!("both")]
    );
    assert_eq!(config["attributes"]["retention.ms"], "900000000");
    assert_eq!(cluster.json(1, "group show billing")["max_retries"], 3);
    for list in ["delay list", "dlq list billing"] {
        assert_eq!(cluster.json(1, list)["items"].as_array().unwrap().len(), 1, "{list}");
    }
}

#[test]
fn retirement_waits_for_lite_topics_whose_clients_are_offline() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "cluster add-broker broker-b --yes",
        "topic create Chats --broker broker-b --type lite",
        "group create agents --orderly true --attribute lite.bind.topic=Chats",
        "group create phones --orderly true --attribute lite.bind.topic=Chats",
        "group create audit --orderly true --attribute lite.bind.topic=Chats --attribute lite.sub.wildcard=true",
        "send Chats hello --lite-topic alice",
        "send Chats hello --lite-topic bob --property INNER_MULTI_DISPATCH=%LMQ%kitchen",
    ] {
        cluster.succeed(1, command);
    }
    wait_until("the messages", || cluster.json(1, "group show audit")["lag"] == 2);
    // A consumer group that reads all lite topics does not stand in for their subscribers.
    cluster.succeed(1, "offset reset audit Chats --to last --yes");
    let plan = cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    assert!(
        plan.contains("has read each lite topic") && plan.contains("has read each light queue"),
        "{plan}"
    );
    let wait_for = |group: &str, name: &str| {
        let reason = format!("{group} to read the lite topic {name} of Chats on broker-b");
        wait_until(&reason, || cluster.succeed(2, "cluster layout").contains(&reason));
    };
    for group in ["agents", "phones"] {
        wait_for(group, "alice");
        cluster.succeed(1, &format!("offset reset {group} Chats --lite-topic alice --to last --yes"));
    }
    wait_for("agents", "bob");
    cluster.succeed(1, "topic delete Chats --broker broker-b --yes");
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
    assert_eq!(cluster.json(1, "topic show Chats")["message_type"], "LITE");
}

#[test]
fn retirement_copies_the_dead_letters_of_a_topic_that_was_deleted_since_a_cancelled_one() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    let store_dead_letter = || {
        cluster.succeed(1, "topic create %DLQ%billing --broker broker-b --queues 1");
        cluster.succeed(1, "send %DLQ%billing failed");
    };
    cluster.succeed(1, "cluster add-broker broker-b --yes");
    cluster.succeed(1, "group create billing");
    store_dead_letter();
    // This is what a handover leaves behind if it is cancelled after its first copy.
    let copied =
        json!({ "ConfirmCargo": { "Copied": { "topic": "%DLQ%billing", "queue_id": 0, "next_offset": 1 } } });
    let action = encode_request(
        request::ADMIN_ACTION,
        &json!({ "operation": "HandOver" }),
        copied.to_string().as_bytes(),
    );
    wait_until("the progress", || {
        let mut connection = TcpStream::connect(cluster.client_address(1, 10_921)).unwrap();
        connection.write_all(&action).unwrap();
        let mut answer = [0; 1024];
        let length = read_some(&mut connection, &mut answer).unwrap();
        String::from_utf8_lossy(&answer[..length]).contains("\"Ok\"")
    });
    cluster.succeed(1, "topic delete %DLQ%billing --yes");
    store_dead_letter();
    cluster.succeed(1, "cluster retire-broker broker-b --yes");
    wait_until("the copy", || cluster.json(1, "dlq list billing")["items"][0]["broker"] == "broker-a");
}

#[test]
fn broker_group_refuses_a_call_for_one_that_had_its_port() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "cluster add-broker broker-b --yes");
    let ask = |broker: &str| {
        let query = encode_request(request::ADMIN_QUERY, &json!({ "addressee": broker }), b"\"Membership\"");
        let mut connection = TcpStream::connect(cluster.client_address(1, 10_921)).unwrap();
        connection.write_all(&query).unwrap();
        let mut answer = [0; 4096];
        let length = read_some(&mut connection, &mut answer).unwrap();
        String::from_utf8_lossy(&answer[..length]).into_owned()
    };
    wait_until("the members", || ask("broker-b").contains("seats"));
    let refusal = ask("broker-old");
    assert!(refusal.contains("an address of broker-old now belongs to broker-b"), "{refusal}");
}

#[test]
fn retirement_waits_for_light_queues_that_nobody_has_begun() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "cluster add-broker broker-b --yes",
        "topic create Home --broker broker-b",
        "send Home on --property INNER_MULTI_DISPATCH=%LMQ%kitchen,%LMQ%lamp",
        "cluster retire-broker broker-b --yes --detach",
    ] {
        cluster.succeed(1, command);
    }
    for name in ["%LMQ%kitchen", "%LMQ%lamp"] {
        let reason = format!("to read the light queue {name} on broker-b");
        wait_until(&reason, || cluster.succeed(2, "cluster layout").contains(&reason));
        cluster.succeed(1, &format!("topic delete {name} --broker broker-b --yes"));
    }
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
}

#[test]
fn plan_of_a_retirement_names_the_given_up_transactions() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "cluster add-broker broker-b --yes");
    cluster.succeed(1, "topic create Payments --broker broker-b");
    cluster.succeed(1, "settings set transaction_check_max 0 --yes");
    let properties = "TRAN_MSG=true;PGROUP=shop;UNIQ_KEY=P0;CHECK_IMMUNITY_TIME_IN_SECONDS=0;";
    let properties = properties.replace('=', "\u{1}").replace(';', "\u{2}");
    let fields = json!({ "a": "shop", "b": "Payments", "c": "TBW102", "d": "1", "e": "0", "f": "4", "g": "1000", "h": "0", "i": properties });
    let mut connection = TcpStream::connect(cluster.client_address(1, 10_921)).unwrap();
    connection.write_all(&encode_request(request::SEND_MESSAGE_V2, &fields, b"paid")).unwrap();
    wait_until("the broker to give up", || {
        cluster.json(1, "topic show TRANS_CHECK_MAX_TIME_TOPIC")["messages"] == 1
    });
    let plan = cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    assert!(plan.contains("has given up 1 transaction") && plan.contains("raftmq message resend"), "{plan}");
}

#[test]
fn topic_is_resized_and_spread_inside_the_cluster() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "topic create Orders --queues 2");
    let queues = || {
        let configs = cluster.json(2, "topic show Orders")["configs"].as_array().unwrap().clone();
        configs
            .iter()
            .map(|config| json!([config["read_queues"], config["write_queues"]]))
            .collect::<Vec<_>>()
    };
    for (command, status) in [
        ("topic resize Missing --queues 4", 3),
        ("topic resize Orders --queues 0", 2),
        ("topic spread Orders --to b", 3),
    ] {
        assert_eq!(cluster.run(1, &format!("{command} --yes")).0, status, "{command}");
    }
    assert!(cluster.succeed(1, "topic resize Orders --queues 4 --yes").contains("in queue 0"));
    wait_until("four queues", || queues() == [json!([4, 4])]);
    cluster.succeed(1, "cluster add-broker broker-b --yes");
    cluster.succeed(1, "topic spread Orders --yes");
    cluster.succeed(1, "send Orders last --queue broker-b/3");
    cluster.succeed(1, "group create billing");
    // A consumer group that has begun the topic on one broker group is waited for on all of them.
    cluster.succeed(1, "offset reset billing Orders --to first --broker broker-a --yes");
    assert!(
        cluster
            .succeed(1, "topic resize Orders --queues 3 --yes --detach")
            .contains("can arrive out of order")
    );
    wait_until("the last step", || {
        cluster.succeed(1, "cluster layout").contains("billing to catch up on broker-b")
    });
    let subscription = json!({ "topic": "Orders", "subString": "*", "expressionType": "TAG" });
    let consumer = json!({ "groupName": "caches", "messageModel": "BROADCASTING", "subscriptionDataSet": [subscription] });
    let heartbeat = json!({ "clientID": "cache-1", "consumerDataSet": [consumer] }).to_string();
    cluster.succeed(1, "group create caches");
    let mut connection = TcpStream::connect(cluster.client_address(1, 10_921)).unwrap();
    connection.write_all(&encode_request(request::HEART_BEAT, &json!({}), heartbeat.as_bytes())).unwrap();
    cluster.succeed(1, "offset reset billing Orders --to last --yes");
    let wait_for = |text: &str| wait_until(text, || cluster.succeed(1, "cluster layout").contains(text));
    wait_for("of caches to catch up on broker-b");
    assert!(!cluster.succeed(1, "group forget-stopped caches --yes").contains("cache-1"));
    drop(connection);
    wait_for("of caches to return to broker-b");
    assert!(
        cluster
            .succeed(1, "group forget-stopped caches --yes")
            .contains("broker-b has removed 1 stopped consumer")
    );
    cluster.succeed(1, "cluster layout --wait");
    wait_until("three queues", || queues() == [json!([3, 3]), json!([3, 3])]);
}

#[test]
fn every_node_gets_every_broker_group_of_a_target_layout() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[4, 5]);
    let has_all_replicas = |node| cluster.run(node, "admin ready --all-replicas").0 == 0;
    wait_until("a node without replicas", || !has_all_replicas(4));
    for _ in 0..2 {
        cluster.succeed(1, "cluster apply --nodes 5 --broker broker-a=10911 --broker broker-b=10931 --yes");
    }
    assert_eq!(cluster.figures(1, "replicas"), [2; 5]);
    wait_until("a node with all replicas", || has_all_replicas(4));
    std::net::TcpStream::connect(cluster.client_address(4, 10_931)).unwrap();
    assert_eq!(cluster.run(1, "cluster apply --nodes 5 --broker broker-c=10932 --yes").0, 6);
    cluster.succeed(1, "cluster apply --nodes 3 --retire broker-b --yes");
    assert_eq!(cluster.figures(1, "replicas"), [1; 3]);
}

#[test]
fn cancelled_broker_group_leaves_older_data_with_its_name_alone() {
    let mut cluster = Cluster::new();
    let files = FOUNDERS.map(|node| cluster.folder.path(&format!("n{node}/groups/broker-b/identity")));
    for file in &files {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "older data").unwrap();
    }
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "cluster add-broker broker-b --yes --detach");
    wait_until("the first step", || cluster.succeed(1, "cluster layout").contains("to start their members"));
    cluster.succeed(1, "cluster cancel");
    cluster.succeed(1, "cluster layout --wait");
    // The nodes have followed the cancellation when they have followed a later change.
    cluster.succeed(1, "cluster add-broker broker-c --yes");
    for file in files {
        assert_eq!(fs::read_to_string(file).unwrap(), "older data");
    }
}
