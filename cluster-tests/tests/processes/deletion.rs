//! Topics that are deleted and created again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftmq_checks::topic_recreation::TopicRecreation;
use raftmq_client::{
    Admin, Client, ClientConfig, LitePullConsumer, LitePullConsumerConfig, Message, Producer, PullConsumer,
    PullOptions, TopicConfig, World,
};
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

#[test]
fn rust_tool_sets_an_offset_in_a_recreated_queue_that_a_member_has_read() {
    let mut group = Group::start(&GroupOptions::default()).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    let client = || Client::new(ClientConfig::new(&group.name_servers()));
    let topic = TopicConfig {
        topic_name: "T".to_owned(),
        read_queue_nums: 1,
        write_queue_nums: 1,
        ..TopicConfig::default()
    };
    let fill = async || {
        client().create_topic(&topic).await.unwrap();
        let producer = Producer::new(client(), "P").unwrap();
        for _ in 0..5 {
            producer.send(&Message::new("T", "m")).await.unwrap();
        }
        producer.send(&Message::new("T", "m")).await.unwrap().queue
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let queue = fill().await;
        let earlier = PullConsumer::new(client(), "G").unwrap();
        earlier.pull(&queue, 0, PullOptions::default()).await.unwrap();
        earlier.update_offset(&queue, 2).await.unwrap();
        Admin::new(client()).delete_topic("T").await.unwrap();
        fill().await;

        let config = LitePullConsumerConfig { auto_commit: false, ..LitePullConsumerConfig::new("G") };
        let member = LitePullConsumer::start(client(), config).await.unwrap();
        member.subscribe("T", raftmq_client::MessageSelector::all()).await.unwrap();
        assert_eq!(member.poll(TIMEOUT).await.unwrap()[0].queue_offset, 0);
        member.commit_offsets(&[(queue.clone(), 1)].into(), true).await.unwrap();
        member.shutdown().await.unwrap();
        // The followers tell the leader of the departure a moment later.
        let departure = async {
            while Admin::new(client())
                .consumer_connection("G")
                .await
                .is_ok_and(|known| !known.connection_set.is_empty())
            {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, departure).await.unwrap();

        let tool = PullConsumer::new(client(), "G").unwrap();
        tool.pull(&queue, 4, PullOptions::default()).await.unwrap();
        tool.update_offset(&queue, 4).await.unwrap();
        assert_eq!(tool.query_offset(&queue).await.unwrap(), Some(4));
    });
}
