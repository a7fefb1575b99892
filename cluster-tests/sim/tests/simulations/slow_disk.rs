//! Tests the throughput of a group in which one member has a slow disk, as a follower and as the leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raftmq_client::{Client, ClientConfig, Message, Producer, World};
use raftmq_sim::{Cluster, ClusterOptions, MEMBER_COUNT, SyncLatency};

use crate::processes::simulate_alone;

async fn send_and_count(world: World, sent: Arc<AtomicU64>) {
    let config = ClientConfig { world, ..ClientConfig::new(&Cluster::name_servers()) };
    let producer = Producer::new(Client::new(config), "slow").unwrap();
    loop {
        if producer.send(&Message::new("Slow", "a message")).await.is_ok() {
            sent.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[test]
fn slow_disk_hardly_reduces_throughput() {
    simulate_alone(1, slow_down_each_role);
}

fn slow_down_each_role() {
    let mut cluster = Cluster::new(1, ClusterOptions { segment_bytes: 4 << 20, ..ClusterOptions::default() });
    let sent = Arc::new(AtomicU64::new(0));
    for _ in 0..4 {
        let sent = sent.clone();
        cluster.start_program(|world| send_and_count(world, sent));
    }
    let rate = |cluster: &mut Cluster| {
        let before = sent.load(Ordering::Relaxed);
        cluster.run_for(Duration::from_secs(3));
        (sent.load(Ordering::Relaxed) - before) / 3
    };
    cluster.run_for(Duration::from_secs(1));
    let healthy = rate(&mut cluster);
    let slow = SyncLatency { min: Duration::from_millis(300), max: Duration::from_millis(900) };

    let (_, leader) = cluster.leader().unwrap();
    let follower = (0..MEMBER_COUNT).find(|member| *member != leader).unwrap();
    cluster.machine(follower).set_sync_latency(slow);
    let behind = rate(&mut cluster);
    cluster.machine(follower).set_sync_latency(SyncLatency::default());
    cluster.run_for(Duration::from_secs(2));

    let (_, leader) = cluster.leader().unwrap();
    cluster.machine(leader).set_sync_latency(slow);
    let at_first = rate(&mut cluster);
    let has_moved = cluster
        .run_until(Duration::from_secs(60), |cluster| cluster.leader().is_some_and(|(_, now)| now != leader));
    let moved = rate(&mut cluster);
    println!(
        "{healthy} messages a second; a slow follower: {behind}; a slow leader: {at_first}, then {moved}"
    );
    assert!(has_moved);
    assert!(2 * behind > healthy && 2 * moved > healthy);
    cluster.end();
}
