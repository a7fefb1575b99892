//! The client-facing settings of a broker.

use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_access::{AccessControl, PlainAcl};
use raftmq_broker::metadata::dynamic_config::DynamicConfig;
use raftmq_broker::produce::delay::DelayLevels;

use crate::group::stand_in_users::StandInUsers;

/// The settings of one broker, which is one member of a Raft group.
#[derive(Clone, Debug)]
pub struct BrokerConfig {
    /// Name of the RocketMQ cluster to which the group belongs.
    pub cluster: String,
    /// Name of the Raft group, which clients see as the broker's name.
    pub broker_name: String,
    /// This member's node id, which is at least 1. It is also the member's RocketMQ broker id while it is not the leader.
    pub node_id: u64,
    /// Address on which the broker listens for clients.
    pub listen: SocketAddr,
    /// True if the broker also listens on the VIP port, which is two lower than the port of `listen`.
    pub vip: bool,
    /// The `host:port` that topic routes give to clients for this member. Several members may share one address.
    pub advertise: String,
    /// The advertised address as an IP address and port, because message ids and stored messages cannot contain host names.
    pub store_host: SocketAddr,
    /// Addresses of the name servers, as `host:port`.
    pub namesrv: Vec<String>,
    /// The `host:port` at which the other members reach the name server of this node, if it has one.
    pub own_name_server: Option<String>,
    /// True if a gRPC client's query for a route creates a missing topic. RocketMQ creates none.
    pub creates_topics_for_grpc: bool,
    /// Duration of each of RocketMQ's delay levels.
    pub delay_levels: DelayLevels,
    /// Initial values of the settings that operators can change at run time.
    pub dynamic_config: DynamicConfig,
    /// The settings, by RocketMQ's names, that become the group's own when it is created.
    pub initial_settings: Vec<(&'static str, String)>,
    /// The topics that get histograms of their own in the metrics.
    pub histogram_topics: Vec<String>,
    pub archive: Option<raftmq_broker::archive::ArchiveOptions>,
    /// The `host:port` of the OTLP collector to which gRPC clients push their own metrics.
    pub client_metrics_collector: Option<String>,
    /// `None` if the node has no key for users' secrets.
    pub access: Option<Arc<AccessControl>>,
    /// The users that the broker group stores if the cluster has never had any.
    pub initial_users: Option<Arc<PlainAcl>>,
    /// The node keeps these users current while the member's own table may be outdated.
    pub stand_in_users: Arc<StandInUsers>,
}
