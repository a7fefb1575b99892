//! The commands and paths for running nodes: `raftmq dev`, `cluster`, `config` and `doctor`, the metrics and the log.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::process::Stdio;

use raftmq_cluster_tests::attack;
use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS, PortBlock, PortKind, ProcessGroupGuard};
use raftmq_remoting::body::ClusterInfo;
use raftmq_remoting::codes::request;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, addresses, connect_active_client, stop, wait_until};

#[test]
fn dev_node_prints_commands_that_work() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let flags = address_flags(&ports);
    let node = folder.start(&format!("dev {flags}"), &guard);
    wait_until("the commands", || folder.read("output").contains("raftmq receive"));
    let output = folder.read("output");
    assert!(
        output.contains(&folder.path(".raftmq/dev").display().to_string())
            && folder.path(".raftmq/dev/identity").exists()
    );
    let printed = |command| {
        output
            .lines()
            .find_map(|line| line.trim().strip_prefix("raftmq ").filter(|line| line.starts_with(command)))
    };
    let as_words = |command| printed(command).unwrap().replace('\'', "").replace("\"two coffees\"", "coffee");
    folder.expect(&as_words("send"), 0, "offset 0");
    folder.expect(&as_words("receive"), 0, "coffee");
    stop(node);
}

#[test]
fn file_gives_settings_to_a_new_group_and_later_edits_are_reported() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let (admin, raft) = (ports.addr(PortKind::Admin), ports.addr(PortKind::Raft));
    let write_settings = |more: &str| {
        let own = addresses(&ports).map(|(key, address)| format!("{key} = '{address}'\n")).concat();
        let fixed = format!(
            "id = 1\ndir = 'data'\npeers = '1={raft}'\nfound = true\nlog_format = 'json'\nsecret_file = 'secret'\n"
        );
        fs::write(folder.path("raftmq.toml"), own + &fixed + more).unwrap();
    };
    let group_has = |name: &str, value: &str| {
        let settings: Value = serde_json::from_str(&folder.run(&format!("admin --addr {admin} settings")).1)
            .unwrap_or_default();
        settings["items"]
            .as_array()
            .is_some_and(|items| items.iter().any(|item| item["name"] == name && item["value"] == value))
    };
    fs::write(folder.path("secret"), "the secret of this test").unwrap();
    write_settings("retention_hours = 168");
    folder.expect("doctor", 0, "node 1 does not run");
    let node = folder.start("broker", &guard);
    wait_until("the file's setting", || group_has("fileReservedTime", "168"));
    wait_until("a topic", || folder.run(&format!("admin --addr {admin} system-topics")).1.contains("TBW102"));
    folder.expect("config check", 0, "the same values");
    stop(node);

    write_settings("retention_hours = 24\nmax_topics = 99");
    let node = folder.start("broker", &guard);
    wait_until("the warnings", || {
        folder.read("output").matches("\"event\":\"setting-differs\"").count() == 2
    });
    assert!(group_has("fileReservedTime", "168") && group_has("maxTopicCount", "50000"));
    for line in folder.read("output").lines().map(|line| serde_json::from_str::<Value>(line).unwrap()) {
        let is_of_group = line["target"].as_str().unwrap().starts_with("raftmq_raft::role");
        assert!(line["node"] == 1 && (!is_of_group || line["broker_name"] == "broker-a"), "{line}");
    }
    folder.expect(
        "config check",
        1,
        "raftmq.toml:11: retention_hours = 24 does not apply, because the broker group broker-a has fileReservedTime=168",
    );
    let status =
        || folder.run(&format!("status --addr {admin}")).1.split_whitespace().collect::<Vec<_>>().join(" ");
    for advice in
        ["retention_hours is 168, although 24 was given to node 1", "`raftmq settings set max_topics 99`"]
    {
        assert!(status().contains(advice), "{}", status());
    }
    folder.expect(&format!("config set retention_hours 0 --addr {admin}"), 2, "from 1 to");
    folder.expect(&format!("config set threads 2 --addr {admin}"), 2, "cannot change while a node runs");
    for assignment in ["retention_hours 24", "max_topics 99"] {
        folder.expect(&format!("config set {assignment} --addr {admin}"), 0, "broker-a has");
    }
    folder.expect("config check", 0, "the same values");
    wait_until("the end of the findings", || !status().contains("settings set"));
    folder.expect("config check --segment-size 1MiB", 2, "was created with 1073741824");

    folder.expect("doctor --report", 0, "node 1 is a ready leader of broker-a");
    let mut report = String::new();
    let archive = flate2::read::GzDecoder::new(fs::File::open(folder.path("raftmq-report.tar.gz")).unwrap());
    for entry in tar::Archive::new(archive).entries().unwrap() {
        entry.unwrap().read_to_string(&mut report).unwrap();
    }
    let parts = ["max_topics = 99", "\"commit_index\"", "setting-differs", "raftmq_term{", "disk sync"];
    assert!(
        parts.iter().all(|part| report.contains(part)) && !report.contains("the secret of this test"),
        "{report}"
    );
    stop(node);
    let _taken = TcpListener::bind(raft).unwrap();
    folder.expect("doctor", 1, &format!("{raft} is in use by"));
}

/// Stops the trial group in a folder when a test ends, even by a panic.
struct TrialGroup(Folder);

impl Drop for TrialGroup {
    fn drop(&mut self) {
        self.0.run("cluster down");
    }
}

#[test]
fn message_that_falls_due_after_a_deletion_is_readable_in_a_topic_with_fewer_queues() {
    let folder = Folder::new();
    let ports = PortBlock::reserve().unwrap();
    let guard = ProcessGroupGuard::new().unwrap();
    let flags = address_flags(&ports);
    let node = folder.start(&format!("dev --dir data {flags}"), &guard);
    wait_until("the node", || folder.read("output").contains("raftmq receive"));
    let admin = format!("--addr {}", ports.addr(PortKind::Admin));
    let name_server = format!("--namesrv {}", ports.addr(PortKind::NameServer));
    let is_pending = || folder.expect(&format!("delay list {admin}"), 0, "").contains("Orders");
    wait_until("a deletion before the delivery", || {
        folder.expect(&format!("topic create Orders --queues 8 {admin}"), 0, "");
        folder.expect(&format!("send Orders later --queue 7 --delay 3s {name_server}"), 0, "");
        folder.expect(&format!("topic delete Orders --yes {admin}"), 0, "");
        is_pending()
    });
    wait_until("the delivery", || !is_pending());
    folder.expect(&format!("topic create Orders --queues 1 {admin}"), 0, "");
    folder.expect(&format!("receive Orders {name_server}"), 0, "later");
    stop(node);
}

#[test]
fn trial_group_does_not_start_with_a_missing_archive_from_a_flag_or_a_file() {
    let trial = TrialGroup(Folder::new());
    let folder = &trial.0;
    fs::write(folder.path("nodes.toml"), "archive = 'missing'").unwrap();
    for flags in ["--archive missing", "--archive=missing", "--config nodes.toml"] {
        let up = |offset| folder.run(&format!("cluster up --port-offset {offset} -- {flags}"));
        let mut tries = (4200..8000).step_by(400).map(up);
        let (status, output) = tries.find(|(_, output)| !output.contains("is in use")).unwrap();
        assert!(status == 1 && output.contains("create or mount it"), "{flags}: {output}");
        assert!(!folder.path(".cluster/flags").exists());
    }
}

#[test]
fn trial_group_starts_fails_over_and_is_wiped() {
    let trial = TrialGroup(Folder::new());
    let folder = &trial.0;
    folder.expect("cluster status", 1, "no group was started");
    folder.expect("context add shop --addr 127.0.0.1:1", 0, "");
    folder.expect("context select shop", 0, "");
    // These ports are below those of the other tests. An offset is skipped if another program has one of its ports.
    let up = |offset| {
        (
            offset,
            folder.run(&format!(
                "cluster up --groups 2 --port-offset {offset} -- --drain 0 --segment-size 1MiB"
            )),
        )
    };
    let (offset, (status, output)) =
        (4000..8000).step_by(400).map(up).find(|(_, (_, output))| !output.contains("is in use")).unwrap();
    assert!(status == 0 && output.contains("leads broker-b"), "{output}");
    assert!(output.contains("other commands go to 127.0.0.1:1, as the context shop says"), "{output}");
    folder.expect("context unselect", 0, "");
    // Clients that start right after `up` find both leaders at every name server.
    let query = attack::encode_request(request::GET_BROKER_CLUSTER_INFO, &json!({}), b"");
    for port in 9876..=9878 {
        let answer = attack::call(format!("127.0.0.1:{}", port + offset).parse().unwrap(), &query).unwrap();
        let groups = raftmq_remoting::fastjson::parse::<ClusterInfo>(&answer.body).unwrap().broker_addr_table;
        assert_eq!(groups.values().filter(|group| group.broker_addrs.contains_key(&0)).count(), 2);
    }
    // rocketmq-dashboard asks each broker for its figures on the VIP port.
    let query = attack::encode_request(request::GET_BROKER_RUNTIME_INFO, &json!({}), b"");
    for port in [10909, 11019] {
        let answer = attack::call(format!("127.0.0.1:{}", port + offset).parse().unwrap(), &query).unwrap();
        assert_eq!(answer.code, 0);
    }
    let namesrv = format!("--namesrv 127.0.0.1:{}", 9876 + offset);
    folder.expect("cluster up", 1, "already running");
    folder.expect(&format!("send Orders coffee {namesrv}"), 0, "offset 0");
    folder.expect("cluster kill-leader", 0, "sent KILL to node");
    folder.expect("cluster stop 3", 0, "node 3 stopped");
    folder.expect("cluster status", 0, "3     down");
    folder.expect("cluster restart", 1, "node 3 is not running");
    folder.expect("cluster start 3", 0, "node 3 started");
    folder.expect("cluster start 3", 0, "node 3 is already running");
    folder.expect("cluster restart", 0, "node 2 started");
    folder.expect("cluster finish-upgrade", 0, "the upgrade of broker-b is finished");
    folder.expect(&format!("receive Orders {namesrv}"), 0, "coffee");
    assert!(folder.read(".cluster/n1.log").contains("node 1 broker-b: "));
    folder.expect("cluster down --wipe", 0, "stopped node 1 2 3");
    assert!(!folder.path(".cluster").exists());
    // As a test of its own, this would compete for the ports.
    start_trial_node_that_is_still_stopping(folder, offset);
}

fn start_trial_node_that_is_still_stopping(folder: &Folder, offset: u16) {
    folder.expect(&format!("cluster up --port-offset {offset} -- --segment-size 1MiB"), 0, "leads");
    let guard = ProcessGroupGuard::new().unwrap();
    let ready = format!("admin --addr 127.0.0.1:{} ready", 8083 + offset);
    let first_pid = folder.read(".cluster/n3.pid");
    let _client = connect_active_client(("127.0.0.1", 11111 + offset));
    let mut stopping = folder.start("cluster stop 3", &guard);
    wait_until("the stop", || folder.read("output").contains("still serves clients"));
    let mut starting =
        folder.command("cluster start 3").stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut note = String::new();
    BufReader::new(starting.stderr.as_mut().unwrap()).read_line(&mut note).unwrap();
    assert!(note.contains("still stopping"), "{note}");
    // A second signal ends the wait for clients.
    kill_process(Pid::from_raw(first_pid.trim().parse().unwrap()).unwrap(), Signal::INT).unwrap();
    let started = starting.wait_with_output().unwrap();
    assert!(started.stdout.starts_with(b"node 3 started"), "{started:?}");
    assert!(stopping.wait().unwrap().success());
    wait_until("the new process", || folder.run(&ready).0 == 0);
}

/// Returns the sum of a metric's samples on all nodes whose labels contain `label`.
fn sum_of_samples(group: &Group, name: &str, label: &str) -> f64 {
    let text = NODE_IDS.map(|id| group.metrics(id).unwrap()).concat();
    let samples = text.lines().filter(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
    samples.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
}

#[test]
fn metrics_count_each_message_once_over_all_nodes() {
    let folder = Folder::new();
    let flags = ["--histogram-topics", "Orders"].map(str::to_owned).to_vec();
    let mut group = Group::start(&GroupOptions { flags, ..GroupOptions::default() }).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap().node_id;
    let (namesrv, admin) =
        (format!("--namesrv {}", group.name_servers()), group.node(leader).addr(PortKind::Admin));
    let send = |count| {
        (0..count).for_each(|_| drop(folder.expect(&format!("send Orders coffee {namesrv}"), 0, "offset")))
    };
    let expect_sum = |name: &str, label: &str, expected: f64| {
        wait_until(&format!("{name} to be {expected}"), || sum_of_samples(&group, name, label) == expected);
    };
    let orders = "topic=\"Orders\"";
    send(3);
    folder.expect(&format!("receive Orders --group billing {namesrv}"), 0, "coffee");
    expect_sum("rocketmq_messages_out_total", "topic=\"Orders\",consumer_group=\"billing\"", 3.0);
    expect_sum("rocketmq_messages_in_total", orders, 3.0);
    group.run_member_command(leader, &format!("transfer {}", leader % 3 + 1)).unwrap();
    send(2);
    expect_sum("rocketmq_messages_in_total", orders, 5.0);
    expect_sum("rocketmq_message_size_sum", orders, 5.0 * "coffee".len() as f64);
    expect_sum("rocketmq_consumer_lag_messages", orders, 2.0);
    expect_sum("raftmq_lease_held", "", 1.0);
    for name in ["rocketmq_consumer_lag_latency_milliseconds", "raftmq_topic_delivery_seconds_count"] {
        assert!(sum_of_samples(&group, name, orders) > 0.0, "{name}");
    }
    for name in [
        "raftmq_send_seconds_sum",
        "raftmq_commit_seconds_sum",
        "raftmq_sync_seconds_sum",
        "raftmq_lease_losses_total",
    ] {
        assert!(sum_of_samples(&group, name, "") > 0.0, "{name}");
    }
    folder.expect(&format!("config set max_message_size 2 --addr {admin}"), 0, "broker-a has");
    folder.expect(&format!("send Orders coffee {namesrv}"), 2, "not stored");
    expect_sum("raftmq_refused_sends_total", "reason=\"invalid\"", 1.0);
}

#[test]
fn import_reads_a_pipe() {
    let folder = Folder::new();
    for (text, expected) in [
        ("brokerName=piped\n", "piped"),
        ("accounts:\n- accessKey: shop\n  secretKey: 12345678\n", "1 users"),
    ] {
        let (reader, mut writer) = std::io::pipe().unwrap();
        std::io::Write::write_all(&mut writer, text.as_bytes()).unwrap();
        drop(writer);
        let output = folder.command("config import /dev/stdin --dry-run").stdin(reader).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}
