//! The port of a supervised broker's name server. When the supervisor closes the broker's other ports so that clients turn to
//! other brokers, this one stays open: Java clients from 5.3 on try only one name server, and fail to start if it refuses them.
//!
//! While no broker runs, a name server within the supervisor answers on the port. Brokers of other nodes register with it as with
//! any name server.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use raftmq_message::kv::{KvChange, KvConfig};
use raftmq_namesrv::{KvChangeFuture, KvStore, Namesrv};
use raftmq_tls::{NodeAddresses, PeerKind};
use raftmq_world::{Listener, Network, OsNetwork, Stream, World};
use tokio::time::sleep;

use crate::security::{Security, SecurityArgs};

/// Once a broker has run for this long, its own name server takes over the port. A broker that cannot start has usually exited by
/// then.
const BROKER_START_TIME: Duration = Duration::from_millis(500);

/// The open port, with the name server that answers while no broker runs.
pub(crate) struct NameServerPort {
    address: SocketAddr,
    socket: OwnedFd,
    fallback: Option<Namesrv>,
}

impl NameServerPort {
    /// Listens on an address.
    ///
    /// # Errors
    /// The address cannot be listened on, for example because it is in use.
    pub(crate) fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let socket = OsNetwork.listener_to_inherit(address);
        let socket = socket.with_context(|| format!("listen on {address} for the name server"))?;
        Ok(Self { address, socket, fallback: None })
    }

    /// Returns the listening socket, which each broker process inherits from the supervisor.
    pub(crate) fn socket(&self) -> &OwnedFd {
        &self.socket
    }

    /// Starts the supervisor's name server, unless it is running already.
    pub(crate) fn start_fallback(&mut self, security: &SecurityArgs, world: &World) {
        if self.fallback.is_some() {
            return;
        }
        let started = self.socket.try_clone().context("duplicate its socket").and_then(|socket| {
            let world = World { network: Arc::new(SocketNetwork(socket)), ..world.clone() };
            let security = Security::load(security, &world)?;
            security.keep_current(&world, NodeAddresses::default());
            let world = security.secured(&world, PeerKind::Clients);
            raftmq_namesrv::start(&security.namesrv_config(self.address), Arc::new(UnavailableKv), &world)
        });
        match started {
            Ok(started) => self.fallback = Some(started),
            Err(error) => tracing::warn!(
                event = "host-setup",
                "cannot start the supervisor's name server; clients wait until the broker runs again: {error:#}"
            ),
        }
    }

    /// Gives a newly started broker `BROKER_START_TIME` to come up, and then stops the supervisor's name server.
    pub(crate) async fn stop_fallback(&mut self) {
        if self.fallback.is_some() {
            sleep(BROKER_START_TIME).await;
            self.fallback = None;
        }
    }
}

/// The key-value store of the supervisor's name server. It has no values and refuses changes, because the real configuration is
/// stored by the broker, which is down.
struct UnavailableKv;

impl KvStore for UnavailableKv {
    fn config(&self) -> Option<Arc<KvConfig>> {
        None
    }

    fn change(&self, _: KvChange) -> KvChangeFuture<'_> {
        let reason = "cannot change the KV configuration, because the broker that stores it is not running: use \
             another node's name server";
        Box::pin(std::future::ready(Err(reason.to_owned())))
    }
}

/// Wraps the operating system's network so that `listen` ignores its address and uses this already open socket.
#[derive(Debug)]
struct SocketNetwork(OwnedFd);

impl Network for SocketNetwork {
    fn listen(&self, _: SocketAddr) -> io::Result<Listener> {
        OsNetwork.listen_on(&self.0)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        OsNetwork.connect(address)
    }

    fn local_ip(&self, address: &str) -> Option<IpAddr> {
        OsNetwork.local_ip(address)
    }
}
