//! Resources that all groups of a process share: limits, permits for expensive operations and connections to other
//! servers.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_cluster::brokers::Brokers;
use raftmq_remoting::{Command, ConnectionPool, OtherProtocolLog};
use raftmq_world::{ConnectionLimit, LimitPolicy, Stream, World, WriteHalf};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::group::user_lookup::UserLookup;
use crate::limits::{
    CONCURRENT_LOOKUPS_MAX, CONCURRENT_REPORTS_MAX, CONSUMER_STATUS_REQUESTS_MAX, KEPT_SEND_BACKS_MAX,
    Limits, MUX_OUTPUT_BYTES_MAX, NAME_SERVER_TIMEOUT, PEER_REQUESTS_MAX, with_reserves,
};
use crate::network::channel::Channel;
use crate::network::gauge::Gauge;
use crate::network::grpc_connection::GrpcConnection;
use crate::network::mux::{MuxReader, MuxSession};
use crate::network::shares::{Budget, Claim, Holder, Shares};
use crate::reply::Refusal;

/// Executes a request 100005 or 100006 for the broker of the given name, and returns the body of the answer. Returns `None` if
/// that broker does not run.
pub type AdminHandler =
    Box<dyn Fn(&str, Command) -> Option<BoxFuture<'static, Result<Vec<u8>, Refusal>>> + Send + Sync>;

/// The name servers in the nodes of the cluster, as far as its layout has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterNameServers {
    /// Every member registers at these, also if its broker group has no member on their nodes.
    pub present: BTreeSet<String>,
    /// The nodes of these name servers have left the cluster. No member registers there, whatever its settings say.
    pub former: BTreeSet<String>,
}

/// Resources that all Raft groups of a process share.
pub struct ProcessContext {
    pub(crate) world: World,
    pub(crate) limits: Limits,
    /// Limits the number of client connections.
    pub(crate) connection_limit: ConnectionLimit,
    /// Shared connections to name servers.
    pub(crate) peers: ConnectionPool,
    /// Limits concurrent requests that ask every member of a consumer group for its offsets.
    pub(crate) status_requests: Semaphore,
    /// Limits how many expensive answers, such as statistics of all queues, are built at a time.
    pub(crate) reports: Arc<Semaphore>,
    /// Permits for lookups that may read from the disk.
    pub(crate) lookups: Arc<Semaphore>,
    /// The total size of the sends and forwarded requests that have not been answered yet.
    pub(crate) bytes_in_flight: Gauge,
    /// Has a permit for each send-back that may be kept beyond its client's timeout.
    pub(crate) kept_send_backs: Arc<Semaphore>,
    pub(crate) shares: Arc<Shares>,
    /// Log of the clients that do not speak the remoting protocol.
    pub(crate) other_protocols: OtherProtocolLog,
    pub(crate) admin_handler: OnceLock<AdminHandler>,
    brokers: OnceLock<Weak<Brokers>>,
    user_lookup: UserLookup,
    name_servers: Mutex<ClusterNameServers>,
    next_connection: AtomicU64,
    next_call: AtomicU64,
    started: Instant,
}

impl ProcessContext {
    pub fn new(limits: Limits, world: World) -> Self {
        Self {
            connection_limit: ConnectionLimit::new(
                "a client's",
                with_reserves(limits.connections),
                LimitPolicy::Refuse,
            )
            .with_address_limit(limits.connections_per_address),
            peers: ConnectionPool::new(world.network.clone(), NAME_SERVER_TIMEOUT, PEER_REQUESTS_MAX),
            status_requests: Semaphore::new(CONSUMER_STATUS_REQUESTS_MAX),
            reports: Arc::new(Semaphore::new(CONCURRENT_REPORTS_MAX)),
            lookups: Arc::new(Semaphore::new(CONCURRENT_LOOKUPS_MAX)),
            bytes_in_flight: Gauge::default(),
            kept_send_backs: Arc::new(Semaphore::new(KEPT_SEND_BACKS_MAX)),
            shares: Shares::new(&limits),
            other_protocols: OtherProtocolLog::default(),
            admin_handler: OnceLock::new(),
            brokers: OnceLock::new(),
            user_lookup: UserLookup::new(world.network.clone()),
            name_servers: Mutex::default(),
            // Ids start at 1 because 0 is reserved. A forwarded client's id includes the id of the member connection that it came
            // over, and 0 in that place means that the client is connected directly.
            next_connection: AtomicU64::new(1),
            next_call: AtomicU64::new(0),
            started: Instant::now(),
            world,
            limits,
        }
    }

    /// Returns the clock, disk, network and threads that the process uses.
    pub fn world(&self) -> &World {
        &self.world
    }

    pub fn user_lookup(&self) -> &UserLookup {
        &self.user_lookup
    }

    pub fn name_servers(&self) -> ClusterNameServers {
        self.name_servers.lock().clone()
    }

    pub fn set_name_servers(&self, name_servers: ClusterNameServers) {
        *self.name_servers.lock() = name_servers;
    }

    /// Sets the handler of other nodes' queries and actions. Only the first call has an effect.
    pub fn set_admin_handler(&self, handler: AdminHandler) {
        self.admin_handler.get_or_init(|| handler);
    }

    /// Sets the way to the other broker groups of the cluster. Only the first call has an effect.
    pub fn set_brokers(&self, brokers: &Arc<Brokers>) {
        self.brokers.get_or_init(|| Arc::downgrade(brokers));
    }

    /// Returns `None` while the node starts or stops.
    pub(crate) fn brokers(&self) -> Option<Arc<Brokers>> {
        self.brokers.get()?.upgrade()
    }

    /// Returns a refusal if `bytes` more bytes of unanswered messages would exceed `Limits::bytes_in_flight`
    /// with all its reserves. The dispatcher has checked the sender's share before.
    pub(crate) fn admit_bytes(&self, bytes: usize) -> Result<(), Refusal> {
        let in_flight = self.bytes_in_flight.get() + bytes;
        let limit = with_reserves(self.limits.bytes_in_flight);
        if in_flight <= limit {
            return Ok(());
        }
        Err(Refusal::busy(format!("{in_flight} bytes of messages are not stored yet, the limit is {limit}")))
    }

    /// Counts a connection for its address, as its user is not known yet. Logs a refusal.
    pub(crate) fn admit_connection(&self, peer: SocketAddr) -> Option<Claim> {
        let claimed = self.shares.account(Holder::Address(peer.ip())).try_claim(Budget::Connections, 1);
        if let Err(error) = &claimed {
            tracing::warn!(event = "connection-limit", %peer, "too many connections, refusing one: {error}");
        }
        claimed.ok()
    }

    /// Returns this machine's wall-clock time, in ms since the epoch.
    pub(crate) fn epoch_ms(&self) -> i64 {
        self.world.clock.now_ms()
    }

    /// Returns the time since the process started, in ms.
    pub(crate) fn uptime_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Waits until the clock reaches the [next multiple](raftmq_world::Clock::until_next_tick) of `interval`, so that all
    /// periodic tasks with the same interval wake up together.
    pub(crate) async fn wait_for_tick(&self, interval: Duration) {
        tokio::time::sleep(self.world.clock.until_next_tick(interval)).await;
    }

    /// Returns the id of a new connection, which is unique in the process.
    pub(crate) fn next_connection_id(&self) -> u64 {
        self.next_connection.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of a gRPC call that is forwarded, which is unique in the process.
    pub(crate) fn next_call_number(&self) -> u64 {
        self.next_call.fetch_add(1, Ordering::Relaxed)
    }

    /// Creates a multiplexed connection to another member over a stream.
    pub(crate) fn open_mux(&self, stream: Stream) -> (Arc<MuxSession>, MuxReader) {
        let (reader, writer) = stream.into_split();
        let limits = Limits {
            output_bytes_close: MUX_OUTPUT_BYTES_MAX,
            output_bytes: MUX_OUTPUT_BYTES_MAX,
            ..self.limits.clone()
        };
        // `Channel` requires a peer address. A dummy will do, as each multiplexed stream carries the address of its own client.
        let nobody = SocketAddr::from(([0, 0, 0, 0], 0));
        let id = self.next_connection_id();
        // The connection has budgets and turns of its own, so that no client can delay a member.
        let account = Shares::new(&limits).account(Holder::Address(nobody.ip()));
        let output = Channel::new(id, nobody, writer, &limits, account);
        MuxSession::new(Arc::new(output), reader)
    }

    pub(crate) fn open_grpc_connection(&self, peer: SocketAddr, is_encrypted: bool) -> Arc<GrpcConnection> {
        Arc::new(GrpcConnection::new(
            self.next_connection_id(),
            peer,
            is_encrypted,
            &self.limits,
            self.shares.clone(),
        ))
    }

    /// Creates the [`Channel`] through which replies are written to a new client connection.
    pub(crate) fn open_channel(&self, id: u64, peer: SocketAddr, sink: WriteHalf) -> Arc<Channel> {
        let channel =
            Channel::new(id, peer, sink, &self.limits, self.shares.account(Holder::Address(peer.ip())));
        channel.record_activity(self.uptime_ms());
        Arc::new(channel)
    }
}
