//! Broker groups that were founded separately, and share only their name servers with the cluster.

use std::time::{Duration, Instant};

use raftmq_remoting::codes::response;

use super::*;

const LANE_HISTORY: [&str; 2] = [
    "group create ledger",
    "group create trial --lane-of ledger --lane-rule env>0 --attribute lane.isolated=true",
];
/// After these commands, "ledger" reads "Sales" and has no backlog.
const SALES_HISTORY: [&str; 3] =
    ["topic create Sales --queues 1", "send Sales real", "receive Sales --group ledger"];

/// Returns a cluster in which "ledger" has the isolated lane "trial".
fn with_isolated_lane() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in LANE_HISTORY {
        cluster.succeed(1, command);
    }
    cluster
}

/// Founds broker-x on node 4, which finds the others only if it registers with their name servers.
fn found_separately(cluster: &mut Cluster, name_servers: &str) {
    let raft = cluster.address(4, PortKind::Raft);
    cluster.spawn(
        4,
        &format!(
            "--found --broker-name broker-x --peers 4={raft} --namesrv {name_servers} --segment-size 1MiB"
        ),
    );
}

fn check_lane_in_sales(cluster: &Cluster) {
    for command in ["send Sales fake --property env=1", "send Sales real"] {
        cluster.succeed(1, command);
    }
    for (group, own, other) in [("ledger", "real", "fake"), ("trial", "fake", "real")] {
        let received = cluster.succeed(1, &format!("receive Sales --group {group}"));
        assert!(received.contains(own) && !received.contains(other), "{group}: {received}");
    }
}

#[test]
fn separately_founded_broker_group_gets_the_lanes_from_before_its_time() {
    let mut cluster = with_isolated_lane();
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the lane", || {
        cluster.json(1, "group show trial")["brokers"] == json!(["broker-a", "broker-x"])
    });
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-x");
    check_lane_in_sales(&cluster);
}

#[test]
fn consumer_group_that_has_read_on_a_separately_founded_broker_group_becomes_the_lane_of_its_name() {
    let mut cluster = with_isolated_lane();
    cluster.succeed(1, "group create behind --lane-of ledger --lane-rule env<0");
    cluster.succeed(1, "group create unrelated --lane-of ledger --lane-rule env<0");
    let own = cluster.address(4, PortKind::NameServer).to_string();
    found_separately(&mut cluster, &own);
    cluster.wait_until_ready(4);
    for (group, topic) in [("behind", "Sales"), ("ledger", "Sales"), ("unrelated", "Stock")] {
        cluster.succeed(4, &format!("send {topic} before-{group}"));
        assert!(cluster.succeed(4, &format!("receive {topic} --group {group}")).contains("before"));
    }
    assert!(cluster.succeed(4, "receive Sales --group trial").contains("before-ledger"));
    stop(cluster.processes.remove(&4).unwrap());
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the warning", || refusals(&cluster, 4).contains("unrelated"));
    wait_until("the route", || cluster.run(1, "topic show Sales").0 == 0);
    check_lane_in_sales(&cluster);
    // As lanes, these groups would not have got their messages.
    cluster.succeed(1, "send Stock owed");
    assert!(cluster.succeed(1, "receive Stock --group unrelated").contains("owed"));
    assert!(cluster.succeed(1, "receive Sales --group behind").contains("before-ledger"));
}

/// Returns a cluster that broker-x has joined, on which the ordinary consumer group "trial" has a backlog in "Sales".
fn with_taken_lane_name() -> Cluster {
    let mut cluster = with_isolated_lane();
    let history = [
        "topic create Sales --queues 1",
        "send Sales first",
        "receive Sales --group trial",
        "send Sales backlog",
        "receive Sales --group ledger",
    ];
    run_alone(&mut cluster, &history);
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the warning", || has_refused_lane(&cluster, 4));
    wait_until("the route", || cluster.run(1, "topic show Sales").0 == 0);
    cluster
}

/// Returns true if the base group gets a new message with this property. The clients use a node's name servers.
fn reaches_ledger(cluster: &Cluster, node: u64, property: &str) -> bool {
    cluster.succeed(node, &format!("send Sales probe --property {property}"));
    cluster.succeed(node, "send Sales real");
    let received = cluster.succeed(node, "receive Sales --group ledger");
    assert!(received.contains("real"), "{received}");
    received.contains("probe")
}

#[test]
fn lane_whose_name_is_taken_on_a_separate_broker_group_is_isolated_there_and_takes_over_after_the_backlog() {
    let cluster = with_taken_lane_name();
    assert!(!reaches_ledger(&cluster, 1, "env=1"));
    let received = cluster.succeed(1, "receive Sales --group trial");
    assert!(received.contains("backlog") && received.contains("probe"), "{received}");
    // An ordinary consumer group refuses this change.
    wait_until("the lane", || cluster.run(1, "group change trial --lane-rule env>0").0 == 0);
    check_lane_in_sales(&cluster);
}

#[test]
fn isolation_follows_a_lane_whose_name_is_taken_on_a_separate_broker_group() {
    let mut cluster = with_taken_lane_name();
    // The ordinary consumer group refuses these changes.
    cluster.run(1, "group change trial --lane-rule stage>0");
    assert!(!reaches_ledger(&cluster, 1, "stage=1") && reaches_ledger(&cluster, 1, "env=1"));
    cluster.succeed(1, "group change trial --lane-rule zone>0 --broker broker-a");
    assert!(!reaches_ledger(&cluster, 1, "zone=1"));
    stop(cluster.processes.remove(&4).unwrap());
    cluster.run(1, "group change trial --lane-rule site>0");
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the send", || cluster.run(1, "send Sales probe --property site=1").0 == 0);
    assert!(!reaches_ledger(&cluster, 1, "site=1"));
    cluster.run(1, "group change trial --end-lane --yes");
    assert!(!reaches_ledger(&cluster, 1, "site=1"));
    wait_until("the deletion", || cluster.run(1, "group delete trial --yes").0 == 0);
    assert!(reaches_ledger(&cluster, 1, "site=1"));
    let received = cluster.succeed(1, "receive Sales --group trial");
    assert!(received.contains("backlog") && !received.contains("first"), "{received}");
}

#[test]
fn ended_lane_takes_no_consumer_group_over_and_its_isolation_ends_with_its_deletion_on_the_first_broker_group()
 {
    let cluster = with_taken_lane_name();
    cluster.run(1, "group change trial --end-lane --yes");
    assert!(cluster.succeed(1, "receive Sales --group trial").contains("backlog"));
    // This command offers the lane again before it answers.
    cluster.succeed(1, "group change trial --max-retries 16 --broker broker-a");
    assert!(!reaches_ledger(&cluster, 1, "env=1"));
    assert!(cluster.succeed(1, "receive Sales --group trial").contains("real"));
    wait_until("the deletion", || cluster.run(1, "group delete trial --broker broker-a --yes").0 == 0);
    wait_until("the end of the isolation", || reaches_ledger(&cluster, 1, "env=1"));
}

#[test]
fn deletion_of_a_topic_on_a_stopped_separate_broker_group_says_that_it_is_still_to_come() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the topic", || cluster.run(1, "topic create Orders --broker broker-x").0 == 0);
    cluster.succeed(1, "group create ledger");
    cluster.kill(4);
    wait_until("the announcement", || {
        let (status, text) = cluster.run(1, "topic delete Orders --yes");
        status != 0 && text.contains("gets the change when it returns")
    });
}

/// Runs broker-x with a name server of its own for these commands, and stops it.
fn run_alone(cluster: &mut Cluster, commands: &[&str]) {
    let own = cluster.address(4, PortKind::NameServer).to_string();
    found_separately(cluster, &own);
    cluster.wait_until_ready(4);
    for command in commands {
        cluster.succeed(4, command);
    }
    stop(cluster.processes.remove(&4).unwrap());
}

/// Sends a test message as soon as broker-x takes one.
fn send_first_test_message(cluster: &Cluster) {
    let fields = json!({ "a": "shop", "b": "Sales", "c": "TBW102", "d": "1", "e": "0", "f": "0", "g": "1000", "h": "0", "i": "env\u{1}1\u{2}" });
    let send = encode_request(request::SEND_MESSAGE_V2, &fields, b"fake");
    wait_until("the first send", || {
        TcpStream::connect(cluster.client_address(4, 10_911)).is_ok_and(|mut stream| {
            call_over(&mut stream, &send, TIMEOUT).is_ok_and(|answer| answer.code == 0)
        })
    });
}

fn check_test_message(cluster: &Cluster) {
    wait_until("the test message", || cluster.run(1, "receive Sales --group trial").1.contains("fake"));
    assert!(!cluster.succeed(1, "receive Sales --group ledger").contains("fake"));
}

#[test]
fn broker_group_that_has_run_alone_knows_the_lanes_before_it_takes_a_message_and_again_after_a_restore() {
    let mut cluster = with_isolated_lane();
    run_alone(&mut cluster, &[&SALES_HISTORY[..], &["backup alone"]].concat());
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    send_first_test_message(&cluster);
    check_test_message(&cluster);
    cluster.kill(4);
    fs::remove_dir_all(cluster.folder.path("n4")).unwrap();
    cluster.folder.expect("restore alone --dir n4 --id 4 --broker broker-x", 0, "");
    found_separately(&mut cluster, &name_servers);
    send_first_test_message(&cluster);
    check_test_message(&cluster);
}

/// Returns a cluster whose application "trial" reads "Stock" on broker-b, and that broker-x has joined with an isolated lane of that name.
fn with_foreign_lane(before_join: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[5]);
    for command in [
        "cluster add-broker broker-b --replicas 1 --yes",
        // The deletion of an earlier consumer group says nothing about the lane.
        "group create trial",
        "group delete trial --yes",
        "topic create Stock --queues 1 --broker broker-b",
        "send Stock first",
        "receive Stock --group trial",
        // The base group never reads this topic, so the application cannot be taken for the lane's own consumers.
        "topic create Parts --queues 1 --broker broker-b",
        "send Parts first",
        "receive Parts --group trial",
    ] {
        cluster.succeed(1, command);
    }
    run_alone(&mut cluster, &LANE_HISTORY);
    before_join(&mut cluster);
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the warning", || FOUNDERS.into_iter().any(|node| has_refused_lane(&cluster, node)));
    cluster
}

/// Returns a node's warnings about the lanes that it has refused.
fn refusals(cluster: &Cluster, node: u64) -> String {
    let log = fs::read_to_string(cluster.folder.path(&format!("n{node}.log"))).unwrap();
    log.lines().filter(|line| line.contains("setting-differs") && line.contains("has no such lane")).collect()
}

fn has_refused_lane(cluster: &Cluster, node: u64) -> bool {
    !refusals(cluster, node).is_empty()
}

/// Checks that the application gets its messages on a broker group, and that the base group gets no test message there.
fn check_refused_lane(cluster: &Cluster, broker: &str) {
    cluster.run(1, &format!("topic create Stock --queues 1 --broker {broker}"));
    cluster.succeed(1, &format!("send Stock for-{broker} --queue {broker}/0"));
    cluster.succeed(1, &format!("send Stock fake --property env=1 --queue {broker}/0"));
    for (group, gets_tests) in [("trial", true), ("ledger", false)] {
        let received = cluster.succeed(1, &format!("receive Stock --group {group}"));
        assert!(received.contains(&format!("for-{broker}")), "{group}: {received}");
        assert_eq!(received.contains("fake"), gets_tests, "{group}: {received}");
    }
}

#[test]
fn cluster_whose_application_has_the_name_of_a_foreign_lane_keeps_only_its_isolation_on_all_broker_groups() {
    let mut cluster = with_foreign_lane(|_| {});
    check_refused_lane(&cluster, "broker-a");
    stop(cluster.processes.remove(&4).unwrap());
    cluster.succeed(1, "cluster add-broker broker-c --yes");
    check_refused_lane(&cluster, "broker-c");
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    cluster.wait_until_ready(4);
    wait_until("the offers", || {
        cluster.run(4, "group change trial --max-retries 16 --broker broker-x").0 == 0
    });
    check_refused_lane(&cluster, "broker-c");
}

#[test]
fn foreign_lane_is_refused_while_the_broker_group_of_an_application_with_its_name_is_down() {
    let mut cluster = with_foreign_lane(|cluster| cluster.kill(5));
    cluster.start(&[5]);
    wait_until("the offer to broker-b", || has_refused_lane(&cluster, 5));
    check_refused_lane(&cluster, "broker-a");
}

#[test]
fn broker_group_that_joins_while_the_first_one_is_down_gets_the_isolations_from_another() {
    let mut cluster = with_isolated_lane();
    cluster.start(&[5]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    run_alone(&mut cluster, &SALES_HISTORY);
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    let name_servers = format!("{};{}", cluster.name_servers(), cluster.address(5, PortKind::NameServer));
    found_separately(&mut cluster, &name_servers);
    send_first_test_message(&cluster);
    cluster.start(&FOUNDERS);
    check_test_message(&cluster);
}

/// Registers a consumer of "trial" at broker-a, for as long as the connection lasts.
fn connect_tester(cluster: &Cluster, topic: &str) -> TcpStream {
    let subscription = json!({ "topic": topic, "subString": "*", "expressionType": "TAG" });
    let consumer =
        json!({ "groupName": "trial", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription] });
    let heartbeat = json!({ "clientID": "tester", "consumerDataSet": [consumer] }).to_string();
    let mut connection = TcpStream::connect(cluster.client_address(1, 10_911)).unwrap();
    connection.write_all(&encode_request(request::HEART_BEAT, &json!({}), heartbeat.as_bytes())).unwrap();
    wait_until("the consumer", || cluster.run(1, "client list").1.contains("tester"));
    connection
}

/// Returns a cluster whose first broker group is restored from before the deletion of its lane, of which only the stopped broker-b
/// on node 5 knows. Then broker-x has joined, and has put the lane off.
fn with_outdated_lane() -> Cluster {
    let mut cluster = with_isolated_lane();
    cluster.start(&[5]);
    for command in [
        "cluster add-broker broker-b --replicas 1 --yes",
        "topic create Stock --queues 1 --broker broker-a",
        "offset reset trial Stock --to first --yes",
        "backup backups --broker broker-a",
        "group change trial --end-lane --yes",
    ] {
        cluster.succeed(1, command);
    }
    wait_until("the deletion", || {
        cluster.run(1, "group delete trial --yes");
        !cluster.succeed(1, "group list").contains("trial")
    });
    run_alone(&mut cluster, &SALES_HISTORY);
    cluster.kill(5);
    cluster.restore_first_group("");
    // Only broker-a uses the name server of broker-x, so broker-b never tells broker-x of the deletion.
    cluster.kill(1);
    let [first, own] = [1, 4].map(|node| cluster.address(node, PortKind::NameServer));
    let raft = cluster.address(1, PortKind::Raft);
    cluster.spawn(1, &format!("--peers 1={raft} --namesrv {first};{own} --segment-size 1MiB"));
    found_separately(&mut cluster, &own.to_string());
    wait_until("the offer", || has_refused_lane(&cluster, 4));
    cluster
}

#[test]
fn isolation_from_a_restored_broker_group_ends_when_that_learns_of_the_deletion_although_the_lane_has_consumers()
 {
    let mut cluster = with_outdated_lane();
    send_first_test_message(&cluster);
    assert!(!reaches_ledger(&cluster, 4, "env=1"));
    let _consumer = connect_tester(&cluster, "Stock");
    cluster.start(&[5]);
    wait_until("the end of the isolation", || reaches_ledger(&cluster, 4, "env=1"));
}

#[test]
fn topic_does_not_bring_a_lane_that_may_have_been_deleted() {
    let mut cluster = with_outdated_lane();
    wait_until("the topic", || cluster.run(1, "topic create Stock --queues 1 --broker broker-x").0 == 0);
    // Only a lane accepts this change.
    assert_eq!(cluster.run(4, "group change trial --lane-rule env>0 --broker broker-x").0, 6);
    cluster.start(&[5]);
    wait_until("the end of the isolation", || reaches_ledger(&cluster, 4, "env=1"));
}

#[test]
fn topic_does_not_bring_a_lane_whose_name_an_application_of_the_cluster_has() {
    let cluster = with_foreign_lane(|_| {});
    for command in [
        "topic create Sales --queues 1 --broker broker-x",
        "send Sales fake --property env=1",
        "receive Sales --group trial",
    ] {
        cluster.succeed(4, command);
    }
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-a");
    check_refused_lane(&cluster, "broker-a");
}

#[test]
fn topic_of_an_application_does_not_go_where_its_name_is_a_lane() {
    let cluster = with_foreign_lane(|_| {});
    wait_until("the listing", || cluster.run(1, "topic create Other --broker broker-x").0 == 0);
    let (status, text) = cluster.run(1, "topic create Stock");
    assert!(status == 6 && text.contains("is a lane on broker-x"), "{text}");
    assert_eq!(cluster.json(1, "topic show Stock")["brokers"], json!(["broker-b"]));
}

#[test]
fn deletion_of_an_ordinary_consumer_group_leaves_a_running_lane_with_its_name() {
    let mut cluster = with_taken_lane_name();
    let (status, text) = cluster.run(4, "group delete trial --yes");
    assert!(status == 2 && text.contains("end it first"), "{text}");
    assert!(cluster.succeed(1, "receive Sales --group trial --limit 1").contains("backlog"));
    // Now the broker group with the lane cannot object.
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    wait_until("the deletion", || cluster.run(4, "group delete trial --yes").0 != 5);
    cluster.start(&FOUNDERS);
    wait_until("the lane", || cluster.run(1, "group change trial --lane-rule env>0").0 == 0);
    cluster.succeed(1, "topic create Sales --queues 1");
    check_lane_in_sales(&cluster);
}

#[test]
fn deletion_of_a_lane_at_a_node_of_the_other_side_spares_the_ordinary_consumer_group() {
    let cluster = with_taken_lane_name();
    cluster.run(1, "group change trial --end-lane --yes");
    wait_until("the deletion", || cluster.run(4, "group delete trial --yes").0 == 0);
    assert!(reaches_ledger(&cluster, 1, "env=1"));
    let received = cluster.succeed(1, "receive Sales --group trial");
    assert!(received.contains("backlog") && !received.contains("first"), "{received}");
}

#[test]
fn late_deletion_of_an_ordinary_consumer_group_spares_a_lane_that_its_writer_has_never_heard_of() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the group", || cluster.run(1, "group create trial --broker broker-x").0 == 0);
    cluster.succeed(1, "group create ledger");
    cluster.kill(4);
    wait_until("the lane", || {
        cluster.run(1, LANE_HISTORY[1]);
        cluster.run(1, "group show trial --json").1.contains("env>0")
    });
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    found_separately(&mut cluster, &name_servers);
    cluster.wait_until_ready(4);
    wait_until("the deletion", || cluster.run(4, "group delete trial --yes").0 != 5);
    cluster.start(&FOUNDERS);
    wait_until("the refusal", || {
        let log = |node| fs::read_to_string(cluster.folder.path(&format!("n{node}.log"))).unwrap();
        FOUNDERS.into_iter().any(|node| log(node).contains("refuses a change of the cluster"))
    });
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-a");
    check_lane_in_sales(&cluster);
}

/// Returns a cluster that has put off the isolated lane of broker-x, because broker-b on node 5 is down.
fn with_put_off_lane() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[5]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-a");
    run_alone(&mut cluster, &LANE_HISTORY);
    cluster.kill(5);
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    wait_until("the offer", || FOUNDERS.into_iter().any(|node| has_refused_lane(&cluster, node)));
    cluster
}

#[test]
fn consumers_of_an_isolated_lane_wait_while_it_is_put_off() {
    let mut cluster = with_put_off_lane();
    for command in ["send Sales fake --property env=1", "send Sales real"] {
        cluster.succeed(1, command);
    }
    let fields = json!({ "consumerGroup": "trial", "topic": "Sales", "queueId": "0", "queueOffset": "0", "maxMsgNums": "32", "sysFlag": "4", "commitOffset": "0", "suspendTimeoutMillis": "0", "subscription": "*", "subVersion": "0" });
    let mut stream = TcpStream::connect(cluster.client_address(1, 10_911)).unwrap();
    assert!(cluster.succeed(1, "receive Sales --group ledger").contains("real"));
    let answer =
        call_over(&mut stream, &encode_request(request::PULL_MESSAGE, &fields, b""), TIMEOUT).unwrap();
    assert_eq!(answer.code, response::PULL_NOT_FOUND);
    cluster.start(&[5]);
    let received = cluster.succeed(1, "receive Sales --group trial");
    assert!(received.contains("fake") && !received.contains("real"), "{received}");
}

#[test]
fn lane_that_is_put_off_cannot_be_deleted_while_it_has_consumers() {
    let cluster = with_put_off_lane();
    let _consumer = connect_tester(&cluster, "Sales");
    cluster.run(4, "group change trial --end-lane --yes");
    wait_until("the refusal", || {
        cluster.run(4, "group delete trial --yes").1.contains("still has consumers")
    });
}

#[test]
fn end_of_an_abandoned_isolation_spares_an_application_whose_broker_group_never_had_it() {
    let mut cluster = with_foreign_lane(|cluster| cluster.kill(5));
    cluster.kill(4);
    cluster.start(&[5]);
    wait_until("the retirement", || cluster.run(1, "cluster retire-broker broker-x --force --yes").0 == 0);
    for command in ["send Stock backlog", "group delete trial --yes"] {
        cluster.succeed(1, command);
    }
    let received = cluster.succeed(1, "receive Stock --group trial");
    assert!(received.contains("backlog") && !received.contains("first"), "{received}");
}

#[test]
fn lane_stays_on_all_broker_groups_if_one_cannot_delete_it_yet() {
    let mut cluster = with_isolated_lane();
    cluster.start(&[5]);
    for command in [
        "cluster add-broker broker-b --replicas 1 --yes",
        "topic create Sales --queues 1 --broker broker-b",
        "send Sales first",
        "receive Sales --group ledger",
        "send Sales backlog",
        "group change trial --end-lane --yes",
    ] {
        cluster.succeed(1, command);
    }
    // By then, broker-a has nothing against the deletion.
    wait_until("the refusal", || cluster.run(1, "group delete trial --yes").1.contains("broker-b: cannot"));
    assert_eq!(cluster.json(1, "group show trial")["brokers"], json!(["broker-a", "broker-b"]));
}

#[test]
fn isolation_without_a_lane_is_reported_and_can_be_deleted_only_after_its_giver_is_given_up() {
    let mut cluster = with_outdated_lane();
    let is_reported = |cluster: &Cluster| cluster.run(4, "status").1.contains("group delete trial");
    wait_until("the finding", || is_reported(&cluster));
    cluster.kill(1);
    wait_until("the deletion", || cluster.run(4, "group delete trial --broker broker-x --yes").0 != 5);
    assert!(!reaches_ledger(&cluster, 4, "env=1"));
    cluster.succeed(4, "cluster retire-broker broker-a --force --yes");
    assert!(is_reported(&cluster) && !reaches_ledger(&cluster, 4, "env=1"));
    cluster.succeed(4, "group delete trial --yes");
    assert!(reaches_ledger(&cluster, 4, "env=1"));
    wait_until("the end of the finding", || !is_reported(&cluster));
}

#[test]
fn deletion_of_an_ordinary_consumer_group_leaves_the_isolation_of_the_lane_with_its_name() {
    let mut cluster = with_taken_lane_name();
    // The giver would otherwise offer the lane again.
    stop(cluster.processes.remove(&4).unwrap());
    let deletion = ["group delete trial --broker broker-x --yes", "send Sales fake --property env=1"];
    run_alone(&mut cluster, &deletion);
    let name_servers = cluster.name_servers();
    found_separately(&mut cluster, &name_servers);
    cluster.wait_until_ready(4);
    wait_until("the route", || cluster.run(1, "send Sales real").0 == 0);
    let received = cluster.succeed(1, "receive Sales --group ledger");
    assert!(received.contains("real") && !received.contains("fake"), "{received}");
}

#[test]
fn lone_broker_group_takes_no_message_while_a_cluster_can_still_register_at_a_new_name_server() {
    let mut cluster = Cluster::new();
    run_alone(&mut cluster, &SALES_HISTORY);
    // Without the other founders, this node registers nothing at its name server.
    cluster.spawn(1, &format!("--found {}", cluster.peers(FOUNDERS)));
    let name_server = cluster.address(1, PortKind::NameServer).to_string();
    wait_until("the name server", || TcpStream::connect(&name_server).is_ok());
    let began = Instant::now();
    found_separately(&mut cluster, &name_server);
    send_first_test_message(&cluster);
    assert!(began.elapsed() >= Duration::from_secs(3));
}
