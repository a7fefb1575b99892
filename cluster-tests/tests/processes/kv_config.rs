//! The name servers of all nodes share their KV configuration.

use raftmq_client::World;
use raftmq_cluster_tests::harness::{Group, GroupOptions, NODE_IDS, PortKind, raftmq_binary};
use raftmq_cluster_tests::released::released_binary;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Connection};

use crate::TIMEOUT;

/// Sends `PUT_KV_CONFIG` or `GET_KV_CONFIG` (`code`) to a node's name server and returns the reply. The request is for the
/// topic's *order configuration*: its entry in the KV namespace `ORDER_TOPIC_CONFIG`.
fn call_name_server(group: &Group, node: u64, code: i32, topic: &str) -> Command {
    let fields = [("namespace", "ORDER_TOPIC_CONFIG"), ("key", topic), ("value", "broker-a:4")];
    let address = group.node(node).addr(PortKind::NameServer).to_string();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let network = World::system().network;
        let connection = Connection::connect(&*network, &address, TIMEOUT, 1).await.unwrap();
        connection.call(Command::request(code, fields.into_iter().collect()), TIMEOUT).await.unwrap()
    })
}

/// Stores the KV entry that marks `topic` as ordered, through the name server of `node`.
fn set_order_config(group: &Group, node: u64, topic: &str) {
    let answer = call_name_server(group, node, request::PUT_KV_CONFIG, topic);
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    assert!(
        has_order_config(group, node, topic),
        "this name server answers from the state that its node has applied"
    );
}

/// Returns true if the name server of `node` has the KV entry that `set_order_config` stores.
fn has_order_config(group: &Group, node: u64, topic: &str) -> bool {
    let answer = call_name_server(group, node, request::GET_KV_CONFIG, topic);
    answer.ext.get("value").as_deref() == Some("broker-a:4")
}

/// Waits until every name server has the order configuration of these topics.
fn wait_for_order_configs(group: &mut Group, topics: &[&str]) {
    let have_all = |group: &Group| {
        let has_all = |node: u64| topics.iter().all(|topic| has_order_config(group, node, topic));
        NODE_IDS.into_iter().all(has_all).then_some(())
    };
    group.wait_for(TIMEOUT, "the same order configuration at all name servers", have_all).unwrap();
}

#[test]
fn name_servers_keep_topic_orders_after_all_nodes_are_killed() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let topics = ["T1", "T2", "T3"];
    for (node, topic) in NODE_IDS.into_iter().zip(topics) {
        set_order_config(&group, node, topic);
    }
    group.kill_all().unwrap();
    group.start_all().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    wait_for_order_configs(&mut group, &topics);
}

#[test]
#[ignore = "needs a released binary: run scripts/check/upgrade"]
fn topic_order_set_during_upgrade_reaches_all_name_servers() {
    let released = released_binary().unwrap();
    let options = GroupOptions { binary: Some(released), ..GroupOptions::default() };
    let (mut group, upgraded) = (Group::start(&options).unwrap(), raftmq_binary().unwrap());
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.restart_with(1, &upgraded, TIMEOUT).unwrap();
    set_order_config(&group, 1, "Early");
    group.restart_with(2, &upgraded, TIMEOUT).unwrap();
    group.restart_with(3, &upgraded, TIMEOUT).unwrap();
    group.finish_upgrade(1).unwrap();
    let level = group.wait_for(TIMEOUT, "a leader", Group::leader).unwrap().feature_level;
    group
        .wait_for(TIMEOUT, "the new level", |group| (group.status(1)?.feature_level == level).then_some(()))
        .unwrap();
    set_order_config(&group, 1, "Late");
    wait_for_order_configs(&mut group, &["Early", "Late"]);
}
