//! Tests of registrations while members cannot reach each other or a name server.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};

use raftmq_remoting::header::BrokerHeartbeatHeader;
use raftmq_world::{Listener, Network, Stream};

use super::test_cluster::TestCluster;
use super::*;

/// Wraps the real network, and makes new connections to `address` fail while `is_cut` is true.
#[derive(Debug)]
struct CutNetwork {
    below: Arc<dyn Network>,
    address: String,
    is_cut: AtomicBool,
}

impl Network for CutNetwork {
    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        self.below.listen(address)
    }

    fn connect<'a>(
        &'a self,
        address: &'a str,
    ) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send + 'a>> {
        if self.is_cut.load(Ordering::Relaxed) && address == self.address {
            return Box::pin(std::future::ready(Err(io::ErrorKind::HostUnreachable.into())));
        }
        self.below.connect(address)
    }

    fn local_ip(&self, address: &str) -> Option<IpAddr> {
        self.below.local_ip(address)
    }
}

/// The registrations and heartbeats that a name server has received.
#[derive(Default)]
struct NameServerRecord {
    /// Pairs of the leader's registered address and a registered topic.
    topics: Mutex<BTreeSet<(String, String)>>,
    /// Addresses and broker ids of the members that have reported that they cannot reach a leader.
    cut_off: Mutex<BTreeSet<(String, i64)>>,
    /// If true, the name server closes the connection at the leader's next registration.
    closes: AtomicBool,
}

impl NameServerRecord {
    /// Returns true if the broker at the address `leader` has registered `topic`.
    fn has_topic(&self, leader: SocketAddr, topic: &str) -> bool {
        self.topics.lock().contains(&(leader.to_string(), topic.to_owned()))
    }

    fn record_and_answer(&self, request: &Command) -> Reply {
        match request.code {
            request::REGISTER_BROKER => {
                let header = RegisterBrokerHeader::decode(request).unwrap();
                if header.broker_id == 0 && self.closes.swap(false, Ordering::Relaxed) {
                    return Reply::Close;
                }
                assert!(request.ext.get("nameServer").is_none(), "this field is only for other members");
                let body: RegisterBrokerBody = fastjson::parse(&request.body).unwrap();
                let named = body.topic_config_serialize_wrapper.topic_config_table.into_keys();
                self.topics.lock().extend(named.map(|topic| (header.broker_addr.clone(), topic)));
            }
            request::BROKER_HEARTBEAT => {
                let header = BrokerHeartbeatHeader::decode(request).unwrap();
                assert_eq!((&*header.broker_name, header.is_cut_off), ("broker-a", Some(true)));
                self.cut_off.lock().insert((header.broker_addr, header.broker_id.unwrap()));
            }
            _ => {}
        }
        Reply::Answer(Command::response_to(request, 0))
    }
}

async fn start_name_server() -> (FakeServer, Arc<NameServerRecord>) {
    let record = Arc::<NameServerRecord>::default();
    let server_record = record.clone();
    (FakeServer::start_raw(move |request| server_record.record_and_answer(&request)).await, record)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_registers_through_another_member_if_it_cannot_connect() {
    let (server, record) = start_name_server().await;
    let address = server.addr.to_string();
    let network = |_| {
        let below = World::system().network;
        Arc::new(CutNetwork { below, address: address.clone(), is_cut: AtomicBool::new(false) })
    };
    let networks = [1, 2, 3].map(network);
    let world = |id: u64| World { network: networks[id as usize - 1].clone(), ..World::system() };
    let cluster = TestCluster::start_in_worlds(std::slice::from_ref(&address), world).await;
    let leader = cluster.leader().await;
    let own = cluster.members[leader].0.address;
    cluster.client(leader).await.call_ok(send("Before", "x")).await;
    cluster.wait_until(|_| record.has_topic(own, "Before")).await;

    networks[leader].is_cut.store(true, Ordering::Relaxed);
    record.closes.store(true, Ordering::Relaxed);
    for topic in ["First", "Second"] {
        cluster.client(leader).await.call_ok(send(topic, "x")).await;
        cluster.wait_until(|_| record.has_topic(own, topic)).await;
    }

    // Simulate a restarted name server that has lost its topics. Once the leader can connect directly again, it registers all of
    // them anew.
    networks[leader].is_cut.store(false, Ordering::Relaxed);
    record.topics.lock().clear();
    cluster.wait_until(|_| record.has_topic(own, "First")).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_majority_reports_itself_as_cut_off() {
    let (server, record) = start_name_server().await;
    let mut cluster = TestCluster::start_with_name_servers(&[server.addr.to_string()]).await;
    let leader = cluster.leader().await;
    let node_id = leader as i64 + 1;
    let own = cluster.members[leader].0.address;
    cluster.wait_until(|_| record.has_topic(own, "C1_REPLY_TOPIC")).await;
    let last = cluster.members.remove(leader);
    for (broker, group) in std::mem::replace(&mut cluster.members, vec![last]) {
        broker.shutdown().await;
        group.shutdown().await;
    }
    cluster.wait_until(|_| record.cut_off.lock().contains(&(own.to_string(), node_id))).await;
    cluster.stop().await;
}
