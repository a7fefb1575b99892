//! Settings of a client, such as its name servers and timeouts.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use raftmq_tls::{Certificates, PeerKind, SecureNetwork, TlsError, TlsFiles, TlsMode};
use raftmq_world::{Credentials, World};

use crate::name_servers::parse_name_servers;

/// Settings of a client. [`ClientConfig::new`] sets the default timeouts and limits.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Addresses of the name servers as `host:port`.
    pub name_servers: Vec<String>,
    /// Timeout for a TCP connection to be established.
    pub connect_timeout: Duration,
    /// Timeout for a single attempt of a request. A broker may spend this time waiting for a new leader. If a leader hangs, the
    /// client switches to the new leader before the timeout.
    pub try_timeout: Duration,
    /// Overall timeout of a request, including its retries.
    pub request_timeout: Duration,
    /// At most this many requests wait for responses on one connection. Further callers wait for their turn.
    pub in_flight_max: usize,
    /// Largest number of queues for a topic that is created by sending to it.
    pub default_topic_queues: u32,
    /// Broker id of the preferred member of each broker group, such as the nearest one. If a group has no member with this id,
    /// the client connects to the leader. Every member accepts all requests.
    pub member: Option<i64>,
    /// Name that distinguishes this client from others on the same machine, like Java's `instanceName`. By default each
    /// client has a unique one. Brokers cannot distinguish two clients with the same name, so these must not be in the
    /// same group.
    pub instance_name: Option<String>,
    /// Access to the clock, network, disk, random numbers and threads.
    pub world: World,
}

impl ClientConfig {
    /// Returns the local IP address from which the first name server is reached. It is part of client ids and unique keys.
    pub(crate) fn local_ip(&self) -> IpAddr {
        let towards = self.name_servers.first();
        let ip = towards.and_then(|server| self.world.network.local_ip(server));
        ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
    }

    /// Signs all requests as this user. Call it after replacing [`world`](Self::world), whose network carries the credentials.
    #[must_use]
    pub fn with_credentials(mut self, access_key: &str, secret_key: &str) -> Self {
        let credentials = Some(Credentials::new(access_key, secret_key));
        self.world.network = Arc::new(SecureNetwork::new(self.world.network).with_credentials(credentials));
        self
    }

    /// Encrypts all connections, and verifies the servers' certificates. Call it after replacing [`world`](Self::world).
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub fn with_tls(mut self, files: &TlsFiles) -> Result<Self, TlsError> {
        let certificates = Certificates::of_client(files.clone(), &self.world)?;
        let network = SecureNetwork::new(self.world.network).with_tls(
            certificates,
            TlsMode::Enforcing,
            PeerKind::Clients,
        );
        self.world.network = Arc::new(network);
        Ok(self)
    }

    /// Returns the default settings. `name_servers` is a list in the form `host:port;host:port`.
    pub fn new(name_servers: &str) -> Self {
        Self {
            name_servers: parse_name_servers(name_servers),
            connect_timeout: Duration::from_millis(500),
            try_timeout: Duration::from_millis(2500),
            request_timeout: Duration::from_secs(3),
            in_flight_max: 4096,
            default_topic_queues: 4,
            member: None,
            instance_name: None,
            world: World::system(),
        }
    }
}
