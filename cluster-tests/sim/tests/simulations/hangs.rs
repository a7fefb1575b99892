//! Tests the election after the leader's process hangs. Its connections stay open, so nothing tells the other members.

use std::time::Duration;

use raftmq_client::{Client, ClientConfig, Message, Producer, World};
use raftmq_sim::{Cluster, ClusterOptions, LinkConditions, MEMBER_COUNT};

use crate::processes::simulate_alone;

const HANG_COUNT: usize = 12;

async fn send_forever(world: World) {
    let config = ClientConfig { world, ..ClientConfig::new(&Cluster::name_servers()) };
    let producer = Producer::new(Client::new(config), "hangs").unwrap();
    loop {
        let _ = producer.send(&Message::new("Hangs", "a message")).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The leader's link to one follower is cut just before each hang. Both followers then ask each other for a pre-vote while one of
/// them lacks entries that the other has.
#[test]
fn remaining_members_elect_leader_within_seconds() {
    simulate_alone(1, hang_leaders);
}

fn hang_leaders() {
    let mut cluster = Cluster::new(1, ClusterOptions { segment_bytes: 4 << 20, ..ClusterOptions::default() });
    for _ in 0..4 {
        cluster.start_program(send_forever);
    }
    cluster.run_for(Duration::from_secs(1));
    for hang in 0..HANG_COUNT {
        let (term, leader) = cluster.leader().unwrap();
        let behind = (0..MEMBER_COUNT).filter(|member| *member != leader).nth(hang / 2 % 2).unwrap();
        cluster.fabric.set_link(leader, behind, LinkConditions { is_cut: true, ..LinkConditions::default() });
        cluster.run_for(Duration::from_millis(50));
        cluster.hang(leader, Duration::from_secs(60));
        let hung = cluster.now();
        let elects = |cluster: &Cluster| cluster.leader().is_some_and(|(later, _)| later > term);
        let is_led = cluster.run_until(Duration::from_secs(30), elects);
        println!("member {leader} hung, another led after {:?}", cluster.now() - hung);
        assert!(is_led);
        assert!(cluster.now() - hung < Duration::from_secs(3));
        cluster.fabric.set_link(leader, behind, LinkConditions::default());
        cluster.end_hang(leader);
        cluster.run_for(Duration::from_millis(700 + cluster.random.below(300)));
    }
    cluster.end();
}
