//! Topics are deleted and created again while members are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftmq_checks::topic_recreation::TopicRecreation;
use raftmq_client::{Client, ClientConfig, TopicConfig, World};
use raftmq_cluster_tests::harness::{Group, GroupOptions};
use tokio::task::JoinSet;

use crate::TIMEOUT;

/// The number of topics. Each has its own task that repeatedly deletes and recreates it.
const TOPICS: u32 = 4;

#[test]
fn recreated_topic_is_empty_despite_killed_members() {
    let options = GroupOptions { segment_size: "1MiB".to_owned(), ..GroupOptions::default() };
    let mut group = Group::start(&options).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let runtime_guard = runtime.enter();
    let client = Client::new(ClientConfig::new(&group.name_servers()));
    drop(runtime_guard);
    let routed_topic = TopicConfig {
        topic_name: "Stays".to_owned(),
        read_queue_nums: 1,
        write_queue_nums: 1,
        ..TopicConfig::default()
    };
    runtime.block_on(client.create_topic(&routed_topic)).unwrap();

    let stop = Arc::new(AtomicBool::new(false));
    let mut programs = JoinSet::new();
    for number in 0..TOPICS {
        let (client, clock, stop) = (client.clone(), World::system().clock, stop.clone());
        let (topic, timeout) = (format!("Reborn-{number}"), Duration::from_secs(1));
        let recreation = TopicRecreation::new(client, clock, &topic, "Stays", timeout);
        programs.spawn_on(async move { recreation.run(&stop).await }, runtime.handle());
    }
    for _ in 0..2 {
        std::thread::sleep(Duration::from_secs(2));
        let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
        group.kill_node(leader.node_id).unwrap();
        group.wait_new_leader(&leader, TIMEOUT).unwrap();
        std::thread::sleep(Duration::from_secs(2));
        group.start_node(leader.node_id).unwrap();
    }
    group.wait_all_caught_up(TIMEOUT).unwrap();
    group.kill_all().unwrap();
    group.start_all().unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    stop.store(true, Ordering::Relaxed);
    let mut generations = 0;
    while let Some(report) = runtime.block_on(programs.join_next()) {
        let report = report.unwrap();
        assert!(report.violations.is_empty(), "{:?}", report.violations);
        generations += report.generations;
    }
    assert!(generations > u64::from(TOPICS), "{generations}");
    group.check_alive().unwrap();
}
