//! Tests what becomes of forwarded requests when a partition ends.

use std::time::Duration;

use raftmq_api::{HttpRequest, Request, TransferLeadership};
use raftmq_client::World;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::{Command, Connection};
use raftmq_sim::{Cluster, ClusterOptions, HostId, LinkConditions, MEMBER_COUNT, exchange, host_ip};

use crate::processes::simulate_alone;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Sends a message through a member, and returns the answer.
fn send(cluster: &mut Cluster, member: HostId) -> Command {
    let sending = async move |world: World| {
        let address = format!("{}:10911", host_ip(member));
        let connection = Connection::connect(&*world.network, &address, TIMEOUT, 1).await.unwrap();
        // The fields of a send have the names a to h.
        let values = ["P", "Orders", "TBW102", "1", "0", "0", "1", "0"];
        let fields = ["a", "b", "c", "d", "e", "f", "g", "h"].into_iter().zip(values).collect();
        let send = Command::request(request::SEND_MESSAGE_V2, fields).with_body("a message");
        connection.call(send, TIMEOUT).await.unwrap()
    };
    cluster.run_to_completion(TIMEOUT, sending).unwrap()
}

fn set_cut(cluster: &Cluster, one: HostId, other: HostId, is_cut: bool) {
    let conditions = LinkConditions { is_cut, ..LinkConditions::default() };
    cluster.fabric.set_link(one, other, conditions);
    cluster.fabric.set_link(other, one, conditions);
}

fn transfer_to(cluster: &mut Cluster, member: HostId) {
    let transfer = TransferLeadership { broker: "broker-a".into(), node: member as u64 + 1 };
    let HttpRequest { method, target, body } = Request::from(transfer).to_http();
    let (_, leader) = cluster.leader().unwrap();
    let transferring =
        async move |world| exchange(&world, leader, &format!("{method} {target}"), &body, TIMEOUT).await;
    let (status, answer) = cluster.run_to_completion(TIMEOUT, transferring).flatten().unwrap();
    assert_eq!(status, 200, "{answer}");
}

/// The forwarding member's link heals last, so its old requests would reach a member that leads again.
#[test]
fn failed_send_is_not_stored_when_its_leader_returns() {
    simulate_alone(1, || {
        let mut cluster = Cluster::new(1, ClusterOptions::default());
        cluster.run_for(Duration::from_secs(3));
        let (_, leader) = cluster.leader().unwrap();
        let [follower, third] = [1, 2].map(|step| (leader + step) % MEMBER_COUNT);
        assert_eq!(send(&mut cluster, follower).code, response::SUCCESS);

        set_cut(&cluster, leader, follower, true);
        set_cut(&cluster, leader, third, true);
        let healed_at = cluster.now() + Duration::from_secs(6);
        assert_eq!(send(&mut cluster, follower).code, response::SERVICE_NOT_AVAILABLE);
        if cluster.leader().unwrap().1 != third {
            transfer_to(&mut cluster, third);
        }
        set_cut(&cluster, leader, third, false);
        cluster.run_for(Duration::from_secs(2));
        transfer_to(&mut cluster, leader);
        cluster.run_for(healed_at - cluster.now());
        set_cut(&cluster, leader, follower, false);

        cluster.run_for(Duration::from_secs(3));
        assert_eq!(cluster.leader().unwrap().1, leader);
        assert_eq!(send(&mut cluster, follower).ext.get("queueOffset").as_deref(), Some("1"));
        cluster.end();
    });
}
