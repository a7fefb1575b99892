//! [`NamesrvConfig`]: what a name server is started with.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::permissions::NamesrvAccess;
use super::translation::AddressTranslation;

/// The default limit of client connections, which is a broker's. An idle connection takes about 10 KiB.
const CLIENTS_MAX: usize = 20_000;

/// Configuration of a name server.
#[derive(Clone, Debug)]
pub struct NamesrvConfig {
    /// Address to listen on.
    pub listen: SocketAddr,
    /// A broker that has not registered for this long is removed, even if its connection is open. Brokers
    /// register every 30 s.
    pub broker_timeout: Duration,
    /// The largest number of client connections. Some more are accepted, for the brokers.
    pub clients_max: usize,
    /// The largest number of connections from one IP address. 0 means no limit.
    pub connections_per_address_max: usize,
    /// `None` if requests are not checked.
    pub access: Option<NamesrvAccess>,
    pub translation: Option<Arc<dyn AddressTranslation>>,
    /// Queries for routes wait until this long after the start. A route that lacks a running broker would move sharding keys.
    pub route_delay: Duration,
    /// The first broker group of the node that contains this name server.
    pub own_broker: Option<String>,
}

impl NamesrvConfig {
    /// Creates a configuration with the default timeout and limits, and without access control.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            listen,
            broker_timeout: Duration::from_secs(90),
            clients_max: CLIENTS_MAX,
            connections_per_address_max: 0,
            access: None,
            translation: None,
            route_delay: Duration::ZERO,
            own_broker: None,
        }
    }
}
