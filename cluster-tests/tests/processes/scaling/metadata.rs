//! Users, consumer groups and lanes in a cluster whose broker groups are not all running.

use super::*;

#[test]
fn late_import_and_late_change_leave_a_removal_on_one_broker_group_alone() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("");
    cluster.start(&[4]);
    cluster.succeed(4, "user remove bob --broker broker-b --yes");
    cluster.kill(4);
    fs::write(
        cluster.folder.path("new.yml"),
        "accounts:\n- {accessKey: newcomer, secretKey: a-secret, admin: true}",
    )
    .unwrap();
    for change in ["user set bob --allow Topic:Orders=Pub --yes", "config import new.yml"] {
        wait_until(change, || cluster.run(1, change).1.contains("retries the change"));
    }
    cluster.start(&[4]);
    wait_until("the import", || {
        [&*kept, "newcomer:a-secret"].map(|token| broker_code(broker_b, token)) == [ACCEPTED; 2]
    });
    assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
}

#[test]
fn revocation_reaches_a_running_broker_group_while_the_first_one_is_down() {
    let AbsentGroup { mut cluster, broker_b, kept, revoked } = AbsentGroup::add("");
    cluster.start(&[4]);
    wait_until("the login", || broker_code(broker_b, &revoked) == ACCEPTED);
    cluster.succeed(1, "user add shop --allow Topic:Orders=Pub,Sub");
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    assert_eq!(cluster.run(4, "user add carol").0, 5);
    assert_eq!(cluster.run(4, "user set shop --allow Topic:Other=Sub --yes").0, 5);
    assert_eq!(cluster.run(4, "user set shop --allow Topic:Orders=Sub --yes").0, 7);
    let (status, output) = cluster.run(4, "user remove bob --yes");
    assert!(status == 7 && output.contains("the change is made on broker-b"), "{output}");
    assert_ne!(broker_code(broker_b, &revoked), ACCEPTED);
    cluster.start(&FOUNDERS);
    wait_until("the removal", || !cluster.succeed(1, "user list --broker broker-a").contains("bob"));
    wait_until("the login", || broker_code(cluster.client_address(1, 10_911), &kept) == ACCEPTED);
}

#[test]
fn lane_ends_for_the_whole_cluster_once_no_broker_group_has_its_consumers() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "cluster add-broker broker-b --yes",
        "topic create Sales --queues 1",
        "group create ledger",
        "offset reset ledger Sales --to first --yes",
        "group create used --lane-of ledger --lane-rule 5%",
    ] {
        cluster.succeed(1, command);
    }
    let subscription = json!({ "topic": "Sales", "subString": "*", "expressionType": "TAG" });
    let consumer =
        json!({ "groupName": "used", "messageModel": "CLUSTERING", "subscriptionDataSet": [subscription] });
    let heartbeat = json!({ "clientID": "canary", "consumerDataSet": [consumer] }).to_string();
    let mut connection = TcpStream::connect(cluster.client_address(1, 10_911)).unwrap();
    connection.write_all(&encode_request(request::HEART_BEAT, &json!({}), heartbeat.as_bytes())).unwrap();
    wait_until("the consumer", || cluster.json(1, "group show used")["consumers"] == 1);
    cluster.succeed(1, "group change used --lane-idle-time 1s");
    cluster.succeed(1, "group create unused --lane-of ledger --lane-rule 5% --lane-idle-time 3s");
    let has_ended = |lane: &str| cluster.json(1, &format!("group show {lane}"))["lane"]["has_ended"] == true;
    wait_until("the end of the unused lane", || has_ended("unused"));
    assert!(!has_ended("used"));
    drop(connection);
    wait_until("the end of the other lane", || has_ended("used"));
}

#[test]
fn cluster_that_was_never_scaled_knows_its_lost_founder() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    wait_until("the layout", || {
        cluster.kill(3);
        let is_known = cluster.figures(1, "node") == FOUNDERS;
        if !is_known {
            cluster.start(&[3]);
            std::thread::sleep(std::time::Duration::from_secs(3));
        }
        is_known
    });
    cluster.start(&[4]);
    cluster.succeed(1, "cluster decommission 3 --yes");
    assert_eq!(cluster.figures(1, "node"), [1, 2, 4]);
}

#[test]
fn node_without_a_replica_accepts_no_login_while_it_reaches_nobody() {
    let mut cluster = Cluster::with_access_control();
    cluster.start(&FOUNDERS);
    let headers = format!("Authorization: Bearer {}\r\n", cluster.add_owner("alice"));
    cluster.start(&[4]);
    let address = cluster.address(4, PortKind::Admin);
    let status = || http(address, "GET /api/v1/session", &headers, "").status;
    wait_until("the login", || status() == 200);
    FOUNDERS.into_iter().for_each(|node| cluster.kill(node));
    wait_until("the refusal", || status() == 503);
    cluster.start(&FOUNDERS);
    wait_until("the next login", || status() == 200);
}

#[test]
fn isolated_lane_keeps_its_messages_from_the_base_group_on_an_added_broker_group_too() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "group create ledger",
        "group create trial --lane-of ledger --lane-rule env>0 --attribute lane.isolated=true",
        "group change trial --end-lane",
        "cluster add-broker broker-b --yes",
        "topic create Sales --queues 1",
        "send Sales fake --property env=1 --queue broker-a/0",
        "send Sales fake --property env=1 --queue broker-b/0",
        "send Sales real --queue broker-b/0",
    ] {
        cluster.succeed(1, command);
    }
    assert!(cluster.succeed(1, "group show ledger").contains("env>0 (isolated)"));
    let (status, text) = cluster.run(1, "dlq resend trial --all --yes");
    assert!(status != 0 && text.contains("an isolated lane that has ended"), "{text}");
    let received = cluster.succeed(1, "receive Sales --group ledger");
    assert!(received.contains("real") && !received.contains("fake"), "{received}");
}

#[test]
fn dead_letter_of_a_former_expression_stays_isolated_on_a_younger_broker_group() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "cluster add-broker broker-b --yes",
        "group create ledger",
        "group create trial --lane-of ledger --lane-rule 100%",
        "topic create %DLQ%trial --broker broker-b --queues 1",
        "send %DLQ%trial real",
        "group change trial --lane-rule env>0 --attribute lane.isolated=true --yes",
        "send %DLQ%trial fake --property env=1",
        "group change trial --lane-rule env<0 --yes",
        "cluster add-broker broker-c --yes",
        "cluster retire-broker broker-b --to broker-c --yes",
    ] {
        cluster.succeed(1, command);
    }
    assert_eq!(cluster.json(1, "dlq list trial")["items"][0]["broker"], "broker-c");
    cluster.succeed(1, "group change trial --end-lane --yes");
    wait_until("the deletion", || {
        cluster.run(1, "group delete trial --yes");
        !cluster.succeed(1, "group list").contains("trial")
    });
    let letters = cluster.succeed(1, "dlq list ledger");
    assert!(letters.contains("real") && !letters.contains("fake"), "{letters}");
}
