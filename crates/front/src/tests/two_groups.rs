//! Tests of two Raft groups that one process serves.

use super::*;

/// Starts a single-member group that uses the shared `process` resources, and waits until its member leads.
async fn start_group(name: &str, process: &Arc<ProcessContext>, dir: &Path) -> (BrokerServer, Group) {
    let member = Member { id: 1, raft: free_address().to_string() };
    let (group, state, views) = start_member(1, &[member], &dir.join(name)).await;
    let config = BrokerConfig { broker_name: name.into(), ..broker_config(&group) };
    let broker =
        super::start(config, group.clone(), state, views, process.clone(), &Default::default()).unwrap();
    let start = Instant::now();
    while broker.context.leader_term().is_err() || !broker.state().topics.has("C1_REPLY_TOPIC") {
        assert!(start.elapsed() < TEST_TIMEOUT, "the member has not become the leader in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    (broker, group)
}

/// A consumer connects to both Raft groups with the same client id. Each counts it as one member of its consumer group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_of_one_process_share_only_its_limits() {
    let (dir, process) =
        (tempfile::tempdir().unwrap(), process(Limits { connections: 2, ..Limits::default() }));
    let (a, group_a) = start_group("a", &process, dir.path()).await;
    let (b, group_b) = start_group("b", &process, dir.path()).await;
    let (mut at_a, mut at_b) = (Client::connect(a.address).await, Client::connect(b.address).await);
    for client in [&mut at_a, &mut at_b] {
        assert_eq!(
            client.call_for_code(heartbeat("c", consumer("G", &[("T", "*", 1)]))).await,
            response::SUCCESS
        );
    }
    for body in ["in b", "in b as well"] {
        assert_eq!(at_b.call_for_code(send("T", body)).await, response::SUCCESS);
    }
    assert_eq!(at_a.call_for_code(send("T", "in a")).await, response::SUCCESS);
    for (client, messages) in [(&mut at_a, 1), (&mut at_b, 2)] {
        assert_eq!(client.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await, messages);
        assert_eq!(
            groups::count_locked_queues(&client.call_ok(groups::lock(request::LOCK_BATCH_MQ, "c")).await),
            1
        );
    }
    for broker in [&a, &b] {
        let stats = broker.stats();
        assert_eq!((stats.connections, stats.consumer_groups), (1, 1));
    }
    let third = Client::connect(b.address).await.read().await;
    assert!(third.is_none(), "two connections are allowed, and each group has one");
    // When one group stops, the other one keeps its connections.
    a.shutdown().await;
    group_a.shutdown().await;
    assert_eq!(at_b.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await, 2);
    Client::connect(b.address).await.call_ok(send("T", "over the connection that is allowed again")).await;
    b.shutdown().await;
    group_b.shutdown().await;
}
