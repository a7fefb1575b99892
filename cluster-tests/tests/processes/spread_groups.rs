//! Several groups on the same nodes: each group has its leader on a different node, elects a new leader when a node is killed,
//! and keeps serving when another group fails.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Instant;

use raftmq_client::{Client, ClientConfig, Message, Producer, TopicConfig};
use raftmq_cluster_tests::harness::{Group, GroupOptions};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::TIMEOUT;

/// The broker names of the groups. The preferred leader of the first group is node 1, of the second node 2, and of the third node
/// 3.
const BROKER_NAMES: [&str; 3] = ["broker-a", "broker-b", "broker-c"];

/// Returns the node id of each group's leader, in the order of `BROKER_NAMES`.
fn leader_ids(nodes: &Group) -> Vec<Option<u64>> {
    BROKER_NAMES.iter().map(|name| nodes.leader_of(name).map(|leader| leader.node_id)).collect()
}

/// Sends `count` messages and returns the broker names of the groups that stored them.
async fn send_messages(producer: &Producer, count: u32) -> BTreeSet<String> {
    let mut brokers = BTreeSet::new();
    for number in 0..count {
        let sent = producer.send(&Message::new("Everywhere", number.to_string())).await.unwrap();
        brokers.insert(sent.queue.broker_name);
    }
    brokers
}

/// Starts three nodes that each have a member of every group, waits for the leaders, and creates the topic `Everywhere` in all
/// groups. Returns the nodes and a producer.
async fn start_groups() -> (Group, Producer) {
    let more_groups = BROKER_NAMES[1..].iter().map(|name| (*name).to_owned()).collect();
    let mut nodes = Group::start(&GroupOptions { more_groups, ..GroupOptions::default() }).unwrap();
    wait_for_leaders(&mut nodes);
    nodes.wait_all_caught_up(TIMEOUT).unwrap();
    let client = Client::new(ClientConfig::new(&nodes.name_servers()));
    let topic = TopicConfig { topic_name: "Everywhere".into(), ..TopicConfig::default() };
    client.create_topic(&topic).await.unwrap();
    (nodes, Producer::new(client, "groups").unwrap())
}

fn wait_for_leaders(nodes: &mut Group) {
    let all_led = |nodes: &Group| leader_ids(nodes).iter().all(Option::is_some).then_some(());
    nodes.wait_for(TIMEOUT, "every group to be led", all_led).unwrap();
}

/// Checks that every group stores some of 100 messages. It tries again only if the route lacked a group, because a name server that
/// has just started lists only the groups that have registered so far.
async fn assert_every_group_stores(producer: &Producer) {
    let all: BTreeSet<_> = BROKER_NAMES.iter().map(|name| (*name).to_owned()).collect();
    let (routes, deadline) = (producer.client().routes(), Instant::now() + TIMEOUT);
    let routed_groups = async || routes.get("Everywhere").await.unwrap().route.queues.len();
    loop {
        let routed_before = routed_groups().await;
        let groups = send_messages(producer, 100).await;
        if groups == all {
            return;
        }
        let routed = routed_before.min(routed_groups().await);
        assert!(
            routed < all.len() && Instant::now() < deadline,
            "only {groups:?} store messages; the route has {routed} groups"
        );
        routes.refresh_all().await;
    }
}

/// Returns the path of `file` in the directory that `node` keeps for the group `broker_name`. This does not work for the first
/// group, whose files are directly in the node's directory.
fn member_file(nodes: &Group, node: u64, broker_name: &str, file: &str) -> PathBuf {
    nodes.node(node).dir().join("groups").join(broker_name).join(file)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_serve_despite_corrupt_member_files_on_two_nodes() {
    let (mut nodes, producer) = start_groups().await;
    assert_every_group_stores(&producer).await;
    let corrupt_members = [(1, BROKER_NAMES[1]), (2, BROKER_NAMES[2])];
    // The nodes are stopped first, as a node writes its `metadata` file when it stops and would replace the corrupt one.
    corrupt_members.iter().for_each(|(node, _)| nodes.stop_node(*node, TIMEOUT).unwrap());
    for (node, broker_name) in corrupt_members {
        let state = member_file(&nodes, node, broker_name, "metadata");
        let mut content = std::fs::read(&state).unwrap();
        content[10] ^= 1;
        std::fs::write(&state, content).unwrap();
    }
    nodes.start_all().unwrap();
    wait_for_leaders(&mut nodes);
    assert_every_group_stores(&producer).await;
    let are_ready = |nodes: &Group| {
        let status = corrupt_members.map(|(node, broker_name)| nodes.status_of(broker_name, node));
        status.iter().flatten().filter(|status| status.ready).count() == 2
    };
    nodes
        .wait_for(TIMEOUT, "the members with a corrupt file", |nodes| are_ready(nodes).then_some(()))
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_member_start_is_retried_without_effect_on_other_groups() {
    let (mut nodes, producer) = start_groups().await;
    let failing_members = [(1, BROKER_NAMES[1]), (2, BROKER_NAMES[2])];
    let log_path = |nodes: &Group, (node, broker_name)| member_file(nodes, node, broker_name, "commitlog");
    for (node, broker_name) in failing_members {
        nodes.kill_node(node).unwrap();
        let log_path = log_path(&nodes, (node, broker_name));
        std::fs::rename(&log_path, log_path.with_extension("away")).unwrap();
        std::fs::write(&log_path, "no folder").unwrap();
    }
    nodes.start_all().unwrap();
    wait_for_leaders(&mut nodes);
    // Nodes 1 and 2 each have one member that cannot start. They must still serve their other two groups.
    let is_ready = |nodes: &Group, node, broker_name| {
        nodes.status_of(broker_name, node).is_some_and(|status| status.ready)
    };
    let others_are_ready = |nodes: &Group| {
        let of_node = |(node, failing_broker)| {
            BROKER_NAMES.iter().all(|name| is_ready(nodes, node, name) == (*name != failing_broker))
        };
        failing_members.into_iter().all(of_node).then_some(())
    };
    nodes.wait_for(TIMEOUT, "the other groups on each node", others_are_ready).unwrap();
    assert_every_group_stores(&producer).await;
    assert_eq!(nodes.status_of(BROKER_NAMES[1], 1).unwrap().role, "stopped");

    // Put the CommitLog directories back. The nodes keep trying to start their failed members, and now succeed.
    for failing_member in failing_members {
        let log_path = log_path(&nodes, failing_member);
        // A start between a removal and a rename would create a new directory.
        renameat_with(CWD, log_path.with_extension("away"), CWD, &log_path, RenameFlags::EXCHANGE).unwrap();
    }
    let all_are_ready = |nodes: &Group| {
        failing_members
            .into_iter()
            .all(|(node, broker_name)| is_ready(nodes, node, broker_name))
            .then_some(())
    };
    nodes.wait_for(TIMEOUT, "the members that could not start", all_are_ready).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaders_spread_over_nodes_and_return_after_node_restart() {
    let (mut nodes, producer) = start_groups().await;
    let leaders_spread = |nodes: &Group| (leader_ids(nodes) == [Some(1), Some(2), Some(3)]).then_some(());
    nodes.wait_for(TIMEOUT, "each group to be led from its node", leaders_spread).unwrap();
    assert_every_group_stores(&producer).await;

    nodes.kill_node(2).unwrap();
    // Messages for the killed leader's group go to another group or wait for the next leader.
    send_messages(&producer, 100).await;
    wait_for_leaders(&mut nodes);
    assert_every_group_stores(&producer).await;

    nodes.start_node(2).unwrap();
    nodes.wait_for(TIMEOUT, "the group to be led from its node again", leaders_spread).unwrap();
    assert_every_group_stores(&producer).await;
}
