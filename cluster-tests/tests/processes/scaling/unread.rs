//! Changes of the layout that meet messages which no consumer reads at that moment.

use raftmq_cluster_tests::attack::receive_reply;

use super::*;

/// Returns a cluster in which the orderly group `billing` is owed a message in queue 1 of broker-b.
fn with_backlog() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    for command in [
        "cluster add-broker broker-b --yes",
        "topic create Orders --queues 2 --broker broker-b",
        "group create billing --orderly true",
        "message send Orders owed --queue broker-b/1",
        "offset reset billing Orders --to first --yes",
    ] {
        cluster.succeed(1, command);
    }
    cluster
}

#[test]
fn retirement_waits_for_a_backlog_in_removed_queues() {
    let cluster = with_backlog();
    cluster.succeed(1, "topic change Orders --read-queues 1 --write-queues 1 --yes");
    wait_until("the finding", || cluster.run(1, "status").1.contains("queues that were removed from Orders"));
    cluster.succeed(1, "cluster retire-broker broker-b --yes --detach");
    wait_until("the reason", || {
        cluster.succeed(1, "cluster layout").contains("offset delete billing Orders")
    });
    cluster.succeed(1, "offset delete billing Orders --yes");
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
}

#[test]
fn barrier_holds_a_copy_of_its_reader_and_outlasts_an_unreadable_topic() {
    let cluster = with_backlog();
    for command in [
        "topic resize Orders --queues 3 --yes",
        "group create copy --orderly true",
        "offset copy billing copy --yes",
        "topic change Orders --permission write --yes",
        // The barriers are looked at several times during this change.
        "cluster add-broker broker-c --yes",
        "topic change Orders --permission both --yes",
    ] {
        cluster.succeed(1, command);
    }
    for group in ["billing", "copy"] {
        assert_eq!(
            cluster.json(1, &format!("group show {group}"))["held_topics"],
            json!(["Orders"]),
            "{group}"
        );
    }
}

#[test]
fn only_a_new_copy_of_an_orderly_group_is_orderly() {
    let cluster = with_backlog();
    cluster.succeed(1, "group create existing");
    for (source, copy, is_orderly) in
        [("existing", "parallel", false), ("billing", "existing", false), ("billing", "new", true)]
    {
        cluster.succeed(1, &format!("offset copy {source} {copy} --yes"));
        wait_until(copy, || cluster.run(1, &format!("group show {copy}")).0 == 0);
        assert_eq!(cluster.json(1, &format!("group show {copy}"))["orderly"], is_orderly, "{copy}");
    }
    let fields = json!({ "srcGroup": "billing", "destGroup": "cloned", "offline": "true" });
    wait_until("the copy of mqadmin", || {
        let mut stream = TcpStream::connect(cluster.client_address(1, 10_911)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.write_all(&encode_request(request::CLONE_GROUP_OFFSET, &fields, b"")).unwrap();
        receive_reply(&mut stream, &mut Default::default()).unwrap().code == 0
            && cluster.run(1, "group show cloned").0 == 0
    });
    assert_eq!(cluster.json(1, "group show cloned")["orderly"], true);
}

#[test]
fn plan_of_a_shrink_says_that_nobody_reads_the_topic() {
    let cluster = with_backlog();
    cluster.succeed(1, "topic create Unread --queues 2");
    assert!(cluster.succeed(1, "topic resize Unread --queues 1 --yes").contains("with any unread messages"));
    assert!(
        !cluster
            .succeed(1, "topic resize Orders --queues 1 --yes --detach")
            .contains("with any unread messages")
    );
}

#[test]
fn lag_includes_a_broker_group_on_which_the_topic_was_created_later() {
    let cluster = with_backlog();
    cluster.succeed(1, "topic create Orders --broker broker-a --yes");
    cluster.succeed(1, "message send Orders later --queue broker-a/0");
    wait_until("the lag", || cluster.json(1, "group show billing")["lag"] == 2);
}

#[test]
fn older_dead_letters_are_reported_after_the_newest_one_is_resent() {
    let cluster = with_backlog();
    cluster.succeed(1, "message send Orders next --queue broker-b/1");
    for offset in 0..2 {
        cluster.succeed(1, &format!("message skip Orders broker-b/1/{offset} --group billing --yes"));
    }
    cluster.succeed(1, "dlq resend billing broker-b/0/1 --yes");
    wait_until("the resend", || cluster.json(1, "group show billing")["resent_dead_letters"] == 1);
    assert!(cluster.succeed(1, "group show billing").contains("[dead-letters]"));
}

#[test]
fn broker_group_that_only_awaits_a_consumer_group_is_part_of_its_lag_copy_and_reset() {
    let cluster = with_backlog();
    cluster.succeed(1, "topic create Sales --queues 1");
    let show = |group: &str| cluster.json(1, &format!("group show {group}"));
    let groups = ["copied", "skipping", "deleted"];
    for group in groups {
        cluster.succeed(1, &format!("group create {group} --orderly true --broker broker-a"));
        cluster.succeed(1, &format!("offset reset {group} Sales --to first --broker broker-a --yes"));
    }
    for group in groups {
        wait_until(group, || show(group)["brokers"] == json!(["broker-a", "broker-b"]));
    }
    cluster.succeed(1, "message send Sales owed --queue broker-b/0");
    wait_until("the lag", || groups.iter().all(|group| show(group)["lag"] == 1));
    for command in ["group list", "group list --lagging"] {
        wait_until(command, || {
            let page = cluster.json(1, command);
            page["items"].as_array().unwrap().iter().any(|row| row["name"] == "copied" && row["lag"] == 1)
        });
    }

    assert!(cluster.succeed(1, "offset copy copied copy --yes").contains("broker-b"));
    wait_until("the lag of the copy", || show("copy")["lag"] == 1);
    assert_eq!(show("copy")["orderly"], true);

    assert_eq!(cluster.json(1, "offset reset skipping Sales --to last --preview")["skipped"], 1);
    assert_eq!(show("skipping")["lag"], 1);
    cluster.succeed(1, "offset reset skipping Sales --to last --yes");
    wait_until("the end of the lag", || show("skipping")["lag"] == 0);

    cluster.succeed(1, "group delete deleted --yes");
    wait_until("the deletion", || cluster.run(1, "group show deleted").0 == 3);
    for command in ["offset copy deleted copy --yes", "offset reset deleted Sales --to first --yes"] {
        assert_eq!(cluster.run(1, command).0, 3, "{command}");
    }
    assert!(!cluster.succeed(1, "group list --lagging").contains("deleted"));
}
