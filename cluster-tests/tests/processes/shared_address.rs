//! Members that share one address for clients, such as that of a load balancer or a Kubernetes service.

use std::io::copy;
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread::spawn;

use raftmq_cluster_tests::attack::{call, encode_request};
use raftmq_cluster_tests::harness::{Group, GroupOptions, PortBlock, PortKind};
use raftmq_cluster_tests::workload::Workload;
use raftmq_remoting::body::TopicRouteData;
use raftmq_remoting::fastjson;
use serde_json::json;

use crate::folder::{Folder, wait_until};
use crate::supervised::wait_for;
use crate::{SERVING_ACKS_MIN, TIMEOUT, check_no_messages_lost};

/// The request code with which a client asks a name server for the route of a topic.
const ROUTE_CODE: i32 = 105;

/// Starts a TCP proxy that distributes connections over the members round-robin, skipping members that are down.
fn start_load_balancer(listener: TcpListener, members: Vec<SocketAddr>) {
    spawn(move || {
        for (index, client) in listener.incoming().enumerate() {
            let mut candidates = members.iter().cycle().skip(index).take(members.len());
            let member = candidates.find_map(|member| TcpStream::connect(member).ok());
            let (Ok(client), Some(member)) = (client, member) else { continue };
            let both_directions =
                [(client.try_clone().unwrap(), member.try_clone().unwrap()), (member, client)];
            for (mut from, mut to) in both_directions {
                spawn(move || {
                    // An error from `copy` is ignored. When one direction ends, the shutdown also ends the other direction.
                    let _ = copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
}

/// Returns the group's addresses that a name server reports, by broker id.
pub(crate) fn fetch_broker_addresses(name_server: SocketAddr) -> Option<Vec<(i64, String)>> {
    let answer = call(name_server, &encode_request(ROUTE_CODE, &json!({"topic": "TBW102"}), b"")).ok()?;
    let route: TopicRouteData = fastjson::parse(&answer.body).ok()?;
    Some(route.broker_datas.into_iter().next()?.broker_addrs.into_iter().collect())
}

#[test]
fn members_behind_one_address_serve_after_leader_is_killed() {
    let ports = PortBlock::reserve().unwrap();
    let balancer = ports.addr(PortKind::Client);
    let listener = TcpListener::bind(balancer).unwrap();
    let address = format!("localhost:{}", balancer.port());
    let flags = vec!["--advertise".to_owned(), address.clone()];
    let mut group = Group::start(&GroupOptions { flags, ..GroupOptions::default() }).unwrap();
    start_load_balancer(listener, group.nodes().map(|node| node.addr(PortKind::Client)).collect());
    group.wait_ready(TIMEOUT).unwrap();
    let workload = Workload::start(crate::light_workload(group.name_servers(), 1)).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    let leader = group.wait_all_caught_up(TIMEOUT).unwrap();
    // Only a member's own report has its version.
    let brokers = format!("cluster brokers --json --addr {}", group.node(1).addr(PortKind::Admin));
    let version = format!("\"{}\"", env!("CARGO_PKG_VERSION"));
    wait_until("all reports", || Folder::new().run(&brokers).1.matches(&version).count() == 3);
    group.kill_node(leader.node_id).unwrap();
    workload.wait_for_acks(SERVING_ACKS_MIN, TIMEOUT).unwrap();
    for node in group.nodes().filter(|node| node.id() != leader.node_id) {
        let find_route = || {
            fetch_broker_addresses(node.addr(PortKind::NameServer))
                .filter(|addresses| *addresses == [(0, address.clone())])
        };
        wait_for("a route with the shared address", find_route);
    }
    group.start_node(leader.node_id).unwrap();
    group.wait_all_caught_up(TIMEOUT).unwrap();
    check_no_messages_lost(group, workload);
}
