//! Some members cannot reach each other, but clients reach all of them.
//!
//! All connections from members and name servers to another node go through a proxy in front of that node. Clients connect to
//! every node and name server directly.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use raftmq_client::World;
use raftmq_cluster_tests::harness::{NODE_IDS, PortBlock, PortKind, ProcessGroupGuard, raftmq_binary};
use raftmq_remoting::body::TopicRouteData;
use raftmq_remoting::codes::request;
use raftmq_remoting::header::{RouteHeader, SendHeader};
use raftmq_remoting::{Command as Request, Connection, fastjson};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::TIMEOUT;

/// The polling interval while waiting for a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a proxy silently holds a new connection between two disconnected nodes before closing it.
const UNREACHABLE_DELAY: Duration = Duration::from_secs(1);
/// The timeout for one request. It equals the default of the official clients.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Shared by all proxies: tells them which node a connection comes from, and which nodes the test has disconnected.
struct NodeConnections {
    /// The client address of each node. A node sends this address in the first bytes of each connection to another node or a name
    /// server, so the proxy can tell who connects.
    nodes: Vec<(u64, String)>,
    /// The pairs of nodes that cannot reach each other. Each pair is stored as both `(a, b)` and `(b, a)`.
    cut_pairs: Mutex<BTreeSet<(u64, u64)>>,
}

impl NodeConnections {
    /// Blocks traffic in both directions between the nodes with these ids.
    fn disconnect(&self, one: u64, other: u64) {
        self.cut_pairs.lock().unwrap().extend([(one, other), (other, one)]);
    }

    /// Returns true if traffic from node `from` to node `to` is blocked.
    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut_pairs.lock().unwrap().contains(&(from, to))
    }

    /// Identifies the node that opened a connection, by the client address in the connection's first bytes.
    fn connecting_node(&self, first_bytes: &[u8]) -> Option<u64> {
        let text = String::from_utf8_lossy(first_bytes);
        self.nodes.iter().find(|(_, address)| text.contains(address)).map(|(node, _)| *node)
    }
}

/// Starts a proxy that listens on `at` and forwards connections to `to`, which is an address of `node`.
fn start_proxy(links: &Arc<NodeConnections>, node: u64, at: SocketAddr, to: SocketAddr) {
    let (links, listener) = (links.clone(), TcpListener::bind(at).unwrap());
    spawn(move || {
        for stream in listener.incoming() {
            let (links, stream) = (links.clone(), stream.unwrap());
            spawn(move || forward_connection(&links, node, to, stream));
        }
    });
}

/// Forwards a connection from another node to `node`, in both directions. While the two nodes are disconnected, the proxy holds
/// the bytes back, which looks to them like a network that drops all packets.
fn forward_connection(links: &Arc<NodeConnections>, node: u64, to: SocketAddr, mut stream: TcpStream) {
    let mut first = vec![0; 64 << 10];
    let Ok(count @ 1..) = stream.read(&mut first) else { return };
    let Some(caller) = links.connecting_node(&first[..count]) else { return };
    if links.is_cut(caller, node) {
        return sleep(UNREACHABLE_DELAY);
    }
    // If `node` is not listening yet, the connection is dropped and the connecting node tries again.
    let Ok(mut target) = TcpStream::connect(to) else { return };
    if target.write_all(&first[..count]).is_err() {
        return;
    }
    let both_directions = [(stream.try_clone().unwrap(), target.try_clone().unwrap()), (target, stream)];
    for (mut from, mut to) in both_directions {
        let links = links.clone();
        spawn(move || {
            let mut bytes = vec![0; 64 << 10];
            while let Ok(count @ 1..) = from.read(&mut bytes) {
                while links.is_cut(caller, node) {
                    sleep(POLL_INTERVAL);
                }
                if to.write_all(&bytes[..count]).is_err() {
                    break;
                }
            }
            // The shutdown also ends the thread that copies in the opposite direction.
            let _ = to.shutdown(std::net::Shutdown::Both);
        });
    }
}

/// Three nodes, each with a name server, and the proxies between them.
struct ProxiedNodes {
    links: Arc<NodeConnections>,
    name_servers: Vec<SocketAddr>,
    client_addresses: Vec<SocketAddr>,
    children: Vec<Child>,
    runtime: Runtime,
    // The guard comes after the nodes, so that it is dropped after them.
    _process_group_guard: ProcessGroupGuard,
    _ports: Vec<PortBlock>,
    _dir: TempDir,
}

impl Drop for ProxiedNodes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // Errors are ignored, as the process group guard kills any process that is left.
            let _ = child.kill().and_then(|()| child.wait().map(drop));
        }
        // Reconnect all nodes, so that proxy threads that are holding bytes back wake up, find their sockets closed and exit.
        self.links.cut_pairs.lock().unwrap().clear();
    }
}

impl ProxiedNodes {
    fn start() -> Self {
        let (dir, process_group_guard) = (TempDir::new().unwrap(), ProcessGroupGuard::new().unwrap());
        let reserve = || NODE_IDS.map(|_| PortBlock::reserve().unwrap());
        let (node_ports, proxy_ports) = (reserve(), reserve());
        let client = |ports: &PortBlock| ports.addr(PortKind::Client).to_string();
        let nodes = NODE_IDS.into_iter().zip(node_ports.iter().map(client));
        let links = Arc::new(NodeConnections { nodes: nodes.collect(), cut_pairs: Mutex::default() });
        for (id, (ports, proxy)) in NODE_IDS.into_iter().zip(node_ports.iter().zip(&proxy_ports)) {
            for kind in [PortKind::Raft, PortKind::NameServer] {
                start_proxy(&links, id, proxy.addr(kind), ports.addr(kind));
            }
        }
        let proxy_addresses = |kind| proxy_ports.iter().map(move |proxy| proxy.addr(kind).to_string());
        let peers: Vec<_> = NODE_IDS
            .iter()
            .zip(proxy_addresses(PortKind::Raft))
            .map(|(id, proxy)| format!("{id}={proxy}"))
            .collect();
        let name_servers: Vec<_> = proxy_addresses(PortKind::NameServer).collect();
        let start = |(id, ports): (u64, &PortBlock)| {
            let log = std::fs::File::create(dir.path().join(format!("n{id}.log"))).unwrap();
            let mut command = Command::new(raftmq_binary().unwrap());
            command.args(["broker", "--found", "--id", &id.to_string(), "--segment-size", "1MiB"]);
            command.arg("--dir").arg(dir.path().join(format!("n{id}")));
            for (flag, kind) in [
                ("--listen", PortKind::Client),
                ("--raft", PortKind::Raft),
                ("--admin", PortKind::Admin),
                ("--namesrv-listen", PortKind::NameServer),
            ] {
                command.args([flag, &ports.addr(kind).to_string()]);
            }
            command.args(["--peers", &peers.join(","), "--namesrv", &name_servers.join(";")]);
            command.process_group(process_group_guard.process_group()).stdin(Stdio::null());
            command.stdout(log.try_clone().unwrap()).stderr(log);
            command.spawn().unwrap()
        };
        let children = NODE_IDS.into_iter().zip(&node_ports).map(start).collect();
        let addresses = |kind| node_ports.iter().map(|ports| ports.addr(kind)).collect();
        Self {
            links,
            children,
            name_servers: addresses(PortKind::NameServer),
            client_addresses: addresses(PortKind::Client),
            runtime: tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap(),
            _process_group_guard: process_group_guard,
            _ports: node_ports.into_iter().chain(proxy_ports).collect(),
            _dir: dir,
        }
    }

    /// Returns the node with this client address.
    fn node_at(&self, address: SocketAddr) -> u64 {
        NODE_IDS[self.client_addresses.iter().position(|client| *client == address).unwrap()]
    }

    /// Sends a request and returns the reply, or `None` if the request fails.
    fn call(&self, connection: &Connection, request: Request) -> Option<Request> {
        let answer = self.runtime.block_on(connection.call(request, REQUEST_TIMEOUT)).ok()?;
        (answer.code == 0).then_some(answer)
    }

    fn connect(&self, address: SocketAddr) -> Option<Connection> {
        let (network, address) = (World::system().network, address.to_string());
        self.runtime.block_on(Connection::connect(&*network, &address, REQUEST_TIMEOUT, 8)).ok()
    }

    /// Sends one message to the broker at `to`, and returns true if it is acknowledged.
    fn send(&self, to: SocketAddr, topic: &str) -> bool {
        let header = SendHeader {
            producer_group: "P".into(),
            topic: topic.into(),
            default_topic: "TBW102".into(),
            default_topic_queue_nums: 4,
            queue_id: 0,
            sys_flag: 0,
            born_timestamp_ms: 1,
            flag: 0,
            properties: "".into(),
            reconsume_times: 0,
            unit_mode: false,
            max_reconsume_times: None,
            batch: false,
            broker_name: None,
        };
        let request = Request::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("x");
        self.connect(to).is_some_and(|connection| self.call(&connection, request).is_some())
    }
}

/// A producer that, like the Java client, uses one name server until that connection closes and then switches to the next.
struct Producer<'a> {
    nodes: &'a ProxiedNodes,
    name_server: usize,
    connection: Option<Connection>,
}

impl<'a> Producer<'a> {
    fn new(nodes: &'a ProxiedNodes, name_server: usize) -> Self {
        Self { nodes, name_server, connection: None }
    }

    /// Returns the address of a topic's leader, as the producer's name server reports it.
    fn leader(&mut self, topic: &str) -> Option<SocketAddr> {
        let name_servers = &self.nodes.name_servers;
        if self.connection.as_ref().is_some_and(Connection::is_closed) {
            self.name_server = (self.name_server + 1) % name_servers.len();
            self.connection = None;
        }
        if self.connection.is_none() {
            self.connection = self.nodes.connect(name_servers[self.name_server]);
        }
        let header = RouteHeader { topic: topic.into(), accept_standard_json_only: true };
        let route_request = Request::request(request::GET_ROUTEINFO_BY_TOPIC, header.to_ext());
        let answer = self.nodes.call(self.connection.as_ref()?, route_request)?;
        let route: TopicRouteData = fastjson::parse(&answer.body).unwrap();
        route.broker_datas.first()?.broker_addrs.get(&0)?.parse().ok()
    }

    /// Sends a message to the leader that the name server reports, and returns true if it is acknowledged.
    fn send(&mut self, topic: &str) -> bool {
        self.leader(topic).is_some_and(|leader| self.nodes.send(leader, topic))
    }
}

fn wait_for(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "waited in vain for {what}");
        sleep(POLL_INTERVAL);
    }
}

/// Creates a topic by sending to it, waits until all name servers report the same leader for it, and returns that address.
fn wait_for_topic_leader(nodes: &ProxiedNodes, topic: &str) -> SocketAddr {
    wait_for("the first message", || nodes.client_addresses.iter().any(|client| nodes.send(*client, topic)));
    let mut leaders = Vec::new();
    wait_for("all name servers", || {
        leaders = (0..3).filter_map(|at| Producer::new(nodes, at).leader(topic)).collect();
        leaders.len() == 3 && leaders.iter().all(|leader| *leader == leaders[0])
    });
    leaders[0]
}

#[test]
fn leader_without_followers_loses_its_producers() {
    let nodes = ProxiedNodes::start();
    let leader = nodes.node_at(wait_for_topic_leader(&nodes, "T"));
    let mut producers = [0, 1, 2].map(|at| Producer::new(&nodes, at));
    assert!(producers.iter_mut().all(|producer| producer.send("T")));
    for other in NODE_IDS.into_iter().filter(|other| *other != leader) {
        nodes.links.disconnect(leader, other);
    }
    for producer in &mut producers {
        wait_for("a leader that serves", || producer.send("T"));
    }
    // Every producer now uses a name server that knows the new leader, so the next send succeeds at the first attempt.
    assert!(producers.iter_mut().all(|producer| producer.send("T")));
}

#[test]
fn name_server_cut_off_from_leader_learns_new_topic() {
    let nodes = ProxiedNodes::start();
    let leader = nodes.node_at(wait_for_topic_leader(&nodes, "T"));
    let follower = NODE_IDS.into_iter().find(|other| *other != leader).unwrap();
    nodes.links.disconnect(leader, follower);
    let leader_address = nodes.client_addresses[leader as usize - 1];
    // The follower's name server learns of the new topic through the other nodes.
    wait_for("a new topic", || nodes.send(leader_address, "New"));
    let mut producer = Producer::new(&nodes, follower as usize - 1);
    wait_for("its route", || producer.leader("New") == Some(leader_address));
    assert!(producer.send("New") && producer.name_server == follower as usize - 1);
}
