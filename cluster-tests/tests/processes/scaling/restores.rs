//! Restores and outages in a scaled cluster.

use super::*;

/// Returns a cluster whose node 4 has broker-b with one message, and whose backup is from before that.
fn with_older_backup() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.start(&[4]);
    for command in [
        "backup backups",
        "cluster add-broker broker-b --replicas 1 --port 10931 --yes",
        "topic create Orders --queues 1 --broker broker-b",
        "send Orders precious",
    ] {
        cluster.succeed(1, command);
    }
    cluster
}

#[test]
fn broker_group_keeps_its_data_when_its_name_is_taken_after_a_restore() {
    let mut cluster = with_older_backup();
    cluster.kill(4);
    cluster.restore_first_group("");
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.start(&[4]);
    wait_until("the warning", || {
        fs::read_to_string(cluster.folder.path("n4.log")).unwrap().contains("has taken its name")
    });
    cluster.kill(4);
    cluster.start(&[4]);
    assert_eq!(cluster.data_of(4), ["broker-b".to_owned()].into());
}

#[test]
fn rediscovered_broker_group_keeps_its_port() {
    let mut cluster = with_older_backup();
    cluster.restore_first_group("");
    wait_until("the layout", || cluster.run(1, "cluster layout").1.contains("broker-b"));
    cluster.succeed(1, "cluster add-broker broker-c --replicas 1 --port 10921 --yes");
    cluster.kill(4);
    cluster.start(&[4]);
    TcpStream::connect(cluster.client_address(4, 10_931)).unwrap();
}

#[test]
fn resize_after_a_restore_needs_every_broker_group() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "topic create Parcels --queues 1");
    fs::remove_dir_all(cluster.folder.path("backups")).unwrap();
    cluster.succeed(1, "backup backups");
    cluster.kill(4);
    cluster.restore_first_group("");
    cluster.succeed(1, "send Parcels first");
    let (status, text) = cluster.run(1, "topic resize Parcels --queues 2 --yes");
    assert!(status != 0 && text.contains("broker-b"), "{text}");
    assert_eq!(cluster.run(1, "status --check").0, 1);
}

#[test]
fn restored_broker_group_gets_a_later_resize_and_ends_a_deleted_lane() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "group create ledger");
    cluster.succeed(1, "group create canary --lane-of ledger --lane-rule 5%");
    cluster.succeed(1, "backup later");
    cluster.succeed(1, "group change canary --end-lane --yes");
    wait_until("the deletion", || cluster.run(1, "group delete canary --yes").0 == 0);
    cluster.succeed(1, "topic resize Orders --queues 3 --yes");
    // The first broker group has merged the records of the resize when it has added a further group.
    cluster.succeed(1, "cluster add-broker broker-c --yes");
    cluster.kill(4);
    fs::remove_dir_all(cluster.folder.path("n4/groups/broker-b")).unwrap();
    cluster.folder.expect("restore later --dir n4/groups/broker-b --id 4 --broker broker-b", 0, "");
    cluster.start(&[4]);
    wait_until("the queues", || cluster.json(4, "topic show Orders")["configs"][0]["write_queues"] == 3);
    assert_eq!(cluster.json(4, "group show canary")["lane"]["has_ended"], true);
}

#[test]
fn returning_broker_group_learns_from_the_deletion_of_a_lane_that_it_was_isolated() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-b");
    cluster.succeed(1, "group create ledger");
    cluster.succeed(1, "group create trial --lane-of ledger --lane-rule env>0");
    cluster.succeed(1, "send Sales fake --property env=1");
    cluster.succeed(1, "send Sales real");
    cluster.kill(4);
    cluster.run(1, "group change trial --attribute lane.isolated=true");
    cluster.run(1, "group change trial --end-lane --yes");
    wait_until("the deletion", || {
        cluster.run(1, "group delete trial --yes");
        !cluster.succeed(1, "group list").contains("trial")
    });
    // The command has failed for broker-b, so an operator may well repeat it.
    cluster.run(1, "group delete trial --yes");
    cluster.start(&[4]);
    wait_until("the send", || cluster.run(1, "send Sales later --property env=1").0 == 0);
    let received = cluster.succeed(1, "receive Sales --group ledger");
    assert!(
        received.contains("real") && received.contains("later") && !received.contains("fake"),
        "{received}"
    );
    assert_eq!(cluster.json(1, "group show ledger")["deferred"], 0);
    // The lane's consumers may have yet to come back, and must not become an ordinary consumer group.
    assert_ne!(cluster.run(1, "group delete trial --yes").0, 0);
    assert_eq!(cluster.json(4, "group show trial")["lane"]["has_ended"], true);
    wait_until("the free name", || !cluster.succeed(1, "group list").contains("trial"));
}

#[test]
fn canary_that_has_taken_the_name_of_an_isolated_lane_gets_no_test_message_on_a_returning_broker_group() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "topic create Sales --queues 1 --broker broker-b");
    cluster.succeed(1, "group create ledger");
    cluster
        .succeed(1, "group create trial --lane-of ledger --lane-rule env>0 --attribute lane.isolated=true");
    cluster.succeed(1, "send Sales fake --property env=1");
    cluster.kill(4);
    let (status, text) = cluster.run(1, "group change trial --attribute lane.isolated=false");
    assert!(status != 0 && text.contains("cannot lift the isolation of trial, because broker-b"), "{text}");
    cluster.run(1, "group change trial --end-lane --yes");
    wait_until("the deletion", || {
        cluster.run(1, "group delete trial --yes");
        !cluster.succeed(1, "group list").contains("trial")
    });
    let (status, text) = cluster
        .run(1, "group create trial --lane-of ledger --lane-rule env>1 --attribute lane.isolated=true");
    assert!(status != 0 && text.contains("may still have a deleted lane with that name"), "{text}");
    cluster.run(1, "group create trial --lane-of ledger --lane-rule 100%");
    for scope in ["", " --broker broker-a"] {
        let change = format!("group change trial --lane-rule env>1 --attribute lane.isolated=true{scope}");
        let (status, text) = cluster.run(1, &change);
        assert!(status != 0 && text.contains("may still have a deleted lane with that name"), "{text}");
    }
    cluster.start(&[4]);
    cluster.run(1, "group create later");
    wait_until("the changes on broker-b", || {
        cluster.json(1, "group show later")["brokers"] == json!(["broker-a", "broker-b"])
    });
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    wait_until("the canary on broker-b", || cluster.run(4, "group show trial --json").1.contains("100%"));
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "send Sales real");
    let received = cluster.succeed(1, "receive Sales --group trial");
    assert!(received.contains("real") && !received.contains("fake"), "{received}");
}

#[test]
fn tool_cannot_isolate_a_reused_name_while_a_broker_group_is_away() {
    let mut cluster = with_older_backup();
    for command in ["group create ledger", "group create trial", "group delete trial --yes"] {
        cluster.succeed(1, command);
    }
    let port = cluster.client_address(1, 10_911);
    let put = |name: &str, attributes: Value| {
        let body = json!({ "groupName": name, "attributes": attributes }).to_string();
        let put = encode_request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &json!({}), body.as_bytes());
        call_over(&mut TcpStream::connect(port).unwrap(), &put, TIMEOUT).unwrap()
    };
    let isolate = |name: &str| put(name, json!({ "+lane.isolated": "true" }));
    for name in ["trial", "unused"] {
        cluster.succeed(1, &format!("group create {name} --lane-of ledger --lane-rule env>0"));
    }
    cluster.kill(4);
    // broker-a needs a moment to notice the silence.
    wait_until("the refusal", || {
        put("trial", json!({ "+lane.isolated": "false" })).code == 0
            && isolate("trial").remark.is_some_and(|remark| remark.contains("broker-b does not answer"))
    });
    wait_until("the isolation of a new name", || isolate("unused").code == 0);
    cluster.start(&[4]);
    wait_until("the isolation", || isolate("trial").code == 0);
}

#[test]
fn isolated_lane_with_a_reused_name_takes_another_expression_while_a_broker_group_is_away() {
    let mut cluster = with_older_backup();
    for command in [
        "group create ledger",
        "group create trial",
        "group delete trial --yes",
        "group create trial --lane-of ledger --lane-rule env>0 --attribute lane.isolated=true",
    ] {
        cluster.succeed(1, command);
    }
    cluster.kill(4);
    cluster.run(1, "group change trial --lane-rule env>2 --attribute lane.isolated=true --yes");
    assert_eq!(cluster.json(1, "group show trial")["lane"]["rule"], "env>2");
}

#[test]
fn returning_broker_group_expires_nothing_before_it_knows_the_present_retention() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "topic create Short --queues 1 --attribute retention.ms=1000");
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    cluster.kill(4);
    cluster.start(&[4]);
    cluster.succeed(4, "message send Short kept --queue broker-b/0");
    std::thread::sleep(std::time::Duration::from_secs(5));
    assert_eq!(cluster.json(4, "topic show Short")["messages"], 1);
    cluster.start(&FOUNDERS);
    wait_until("the expiry", || cluster.json(4, "topic show Short")["messages"] == 0);
}

#[test]
fn lane_that_was_deleted_and_created_again_runs_on_a_returning_broker_group() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "group create ledger");
    cluster.succeed(1, "group create canary --lane-of ledger --lane-rule 5%");
    cluster.kill(4);
    let lanes = |cluster: &Cluster, node| cluster.json(node, "group show ledger")["lanes"].clone();
    cluster.run(1, "group change canary --end-lane --yes");
    wait_until("the deletion", || {
        cluster.run(1, "group delete canary --yes");
        !cluster.succeed(1, "group list").contains("canary")
    });
    cluster.run(1, "group create canary --lane-of ledger --lane-rule 20%");
    cluster.start(&[4]);
    let wait_for_broker_b = |group: &str| {
        wait_until(&format!("{group} on broker-b"), || {
            cluster.json(1, &format!("group show {group}"))["brokers"] == json!(["broker-a", "broker-b"])
        });
    };
    wait_for_broker_b("ledger");
    cluster.succeed(1, "group create later");
    wait_for_broker_b("later");
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    let lane = &lanes(&cluster, 4)[0];
    assert!(lane["rule"] == "20%" && lane["has_ended"] == false, "{lane}");
}

#[test]
fn copy_of_an_old_directory_stays_away_from_its_cluster() {
    let mut cluster = with_older_backup();
    cluster.kill(3);
    let [raft, admin, name_server] =
        [PortKind::Raft, PortKind::Admin, PortKind::NameServer].map(|kind| cluster.address(5, kind));
    cluster.folder.expect(&format!("recover --dir n3 --as-copy --raft {raft}"), 0, "");
    let mut copy = cluster.folder.command(&format!(
        "broker --id 3 --dir n3 --listen {} --raft {raft} --admin {admin} --namesrv-listen {name_server} --peers 3={raft} --segment-size 1MiB",
        cluster.client_address(5, 10_911)
    ));
    copy.stderr(std::process::Stdio::null()).process_group(cluster.guard.process_group());
    cluster.processes.insert(5, copy.spawn().unwrap());
    cluster.wait_until_ready(5);
    let state: Value = serde_json::from_str(&cluster.succeed(5, "admin cluster")).unwrap();
    assert_eq!(state["name_servers"], json!([name_server.to_string()]));
}

#[test]
fn fifo_topic_of_a_stopped_broker_group_is_not_created_on_another_one() {
    let mut cluster = with_older_backup();
    cluster.succeed(1, "topic create Parcels --type fifo --broker broker-b");
    cluster.succeed(1, "cluster add-broker broker-c --yes");
    cluster.kill(4);
    for (topic, is_refused) in [("Parcels", true), ("New", false)] {
        let fields = json!({ "a": "shop", "b": topic, "c": "TBW102", "d": "1", "e": "0", "f": "0", "g": "1000", "h": "0" });
        let mut connection = TcpStream::connect(cluster.client_address(1, 10_911)).unwrap();
        connection.write_all(&encode_request(request::SEND_MESSAGE_V2, &fields, b"shipped")).unwrap();
        let mut answer = [0; 1024];
        let length = read_some(&mut connection, &mut answer).unwrap();
        assert_eq!(
            String::from_utf8_lossy(&answer[..length]).contains("is on broker-b"),
            is_refused,
            "{topic}"
        );
    }
}

#[test]
fn one_name_server_of_another_cluster_in_a_list_stops_a_client_command() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    let own = cluster.address(1, PortKind::NameServer);
    for (node, name) in [(4, "broker-a"), (5, "broker-x")] {
        let [raft, other] = [PortKind::Raft, PortKind::NameServer].map(|kind| cluster.address(node, kind));
        let flags = format!(
            "--found --broker-name {name} --peers {node}={raft} --namesrv {other} --segment-size 1MiB"
        );
        cluster.spawn(node, &flags);
        cluster.wait_until_ready(node);
        let is_refused = |list: &str| {
            cluster.run(1, &format!("receive Orders --namesrv {list}")).1.contains("lead to another cluster")
        };
        for list in [other.to_string(), format!("{own};{other}"), format!("{other},{own}")] {
            wait_until("the refusal", || is_refused(&list));
        }
        assert!(!is_refused(&own.to_string()));
    }
}

/// Returns a cluster in which the canary "trial" of "ledger" owns a message on broker-b.
fn with_backlog_of_a_canary() -> Cluster {
    let cluster = with_older_backup();
    for command in [
        "topic create Sales --queues 1 --broker broker-b",
        "group create ledger",
        "offset reset ledger Sales --to first --yes",
        "group create trial --lane-of ledger --lane-rule 100%",
        "send Sales real",
    ] {
        cluster.succeed(1, command);
    }
    cluster
}

fn stop_broker_b_and_delete_trial(cluster: &mut Cluster) {
    cluster.kill(4);
    cluster.run(1, "group change trial --end-lane --yes");
    wait_until("the deletion", || {
        cluster.run(1, "group delete trial --yes");
        !cluster.succeed(1, "group list").contains("trial")
    });
}

/// Gives the canary's name to a test lane while broker-b is down. Returns what the base group then receives.
fn replace_canary_during_outage(cluster: &mut Cluster) -> String {
    stop_broker_b_and_delete_trial(cluster);
    cluster.run(1, "group create trial --lane-of ledger --lane-rule env>0");
    cluster.start(&[4]);
    wait_until("the send", || cluster.run(1, "send Sales fake --property env=1").0 == 0);
    let received = cluster.succeed(1, "receive Sales --group trial");
    assert!(received.contains("fake") && !received.contains("real"), "{received}");
    let received = cluster.succeed(1, "receive Sales --group ledger");
    assert!(!received.contains("fake"), "{received}");
    received
}

#[test]
fn backlog_of_a_deleted_canary_goes_to_the_base_group_and_not_to_a_test_lane_with_its_name() {
    let mut cluster = with_backlog_of_a_canary();
    assert!(!cluster.succeed(1, "receive Sales --group ledger").contains("real"));
    let received = replace_canary_during_outage(&mut cluster);
    // `receive` reads no retries, so the backlog goes on waiting for a consumer that does.
    for (group, deferred) in [("ledger", 1), ("trial", 0)] {
        let mut shown = Value::Null;
        wait_until("the answers of both broker groups", || {
            shown = cluster.json(1, &format!("group show {group}"));
            shown["brokers"] == json!(["broker-a", "broker-b"])
        });
        assert_eq!(shown["deferred"], deferred, "{shown} {received}");
    }
}

#[test]
fn base_group_that_has_not_passed_the_backlog_of_a_deleted_canary_reads_it_from_the_queue() {
    let received = replace_canary_during_outage(&mut with_backlog_of_a_canary());
    assert!(received.contains("real"), "{received}");
}

#[test]
fn base_group_gets_what_a_successor_of_its_canary_has_read_on_a_broker_group_that_had_missed_the_deletion() {
    let mut cluster = with_backlog_of_a_canary();
    assert!(!cluster.succeed(1, "receive Sales --group ledger").contains("real"));
    stop_broker_b_and_delete_trial(&mut cluster);
    cluster.run(1, "group create trial");
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    cluster.spawn(4, &format!("--join-cluster {}", cluster.address(1, PortKind::Admin)));
    let own = cluster.address(4, PortKind::NameServer);
    wait_until("the successor's read", || {
        cluster.run(4, &format!("receive Sales --group trial --namesrv {own}")).1.contains("real")
    });
    cluster.kill(4);
    cluster.start(&[1, 2, 3, 4]);
    wait_until("the deferred message", || {
        cluster.run(1, "group show ledger").0 == 0 && cluster.json(1, "group show ledger")["deferred"] == 1
    });
}

#[test]
fn restored_broker_group_tells_a_deleted_lane_from_a_later_isolated_one_with_its_name() {
    let mut cluster = with_older_backup();
    for command in [
        "topic create Sales --queues 1 --broker broker-b",
        "group create ledger",
        "offset reset ledger Sales --to first --yes",
        "group create trial --lane-of ledger --lane-rule env>0",
        "send Sales real --property env=1",
        "backup later",
        "offset reset ledger Sales --to last --yes",
    ] {
        cluster.succeed(1, command);
    }
    for is_last in [false, true] {
        cluster.succeed(1, "group change trial --end-lane --yes");
        wait_until("the deletion", || cluster.run(1, "group delete trial --yes").0 == 0);
        if !is_last {
            cluster.succeed(
                1,
                "group create trial --lane-of ledger --lane-rule env>0 --attribute lane.isolated=true",
            );
        }
    }
    cluster.kill(4);
    fs::remove_dir_all(cluster.folder.path("n4/groups/broker-b")).unwrap();
    cluster.folder.expect("restore later --dir n4/groups/broker-b --id 4 --broker broker-b", 0, "");
    cluster.start(&[4]);
    wait_until("the send", || cluster.run(1, "send Sales later --property env=1").0 == 0);
    let received = cluster.succeed(1, "receive Sales --group ledger");
    assert!(received.contains("real") && received.contains("later"), "{received}");
}
