//! A network that encrypts the connections of another one, and carries the credentials for requests.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use raftmq_world::{Credentials, Listener, Network, Occupant, PROXY_HEADER_STARTS, Stream};
use rustls::{ClientConnection, ServerConfig, ServerConnection};
use tokio::time::timeout;

use crate::certificates::{Certificates, PeerKind, server_name_of};
use crate::explain::{TlsError, is_about_certificate, session_error};
use crate::pending::PendingHandshakes;
use crate::proxies::TrustedProxies;
use crate::session::handshake;

/// Every TLS connection begins with this byte, and no message of the other protocols does.
const TLS_FIRST_BYTE: u8 = 0x16;
/// An accepted connection has this long for its first byte and its handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Tells which connections use TLS. The names are RocketMQ's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    Disabled,
    /// Both kinds of connections are accepted. Outgoing ones use TLS unless the peer cannot.
    Permissive,
    Enforcing,
}

/// Adds TLS, credentials or both to another network.
#[derive(Debug)]
pub struct SecureNetwork {
    below: Arc<dyn Network>,
    tls: Option<Tls>,
    self_signed: Option<SelfSigned>,
    credentials: Option<Credentials>,
    proxies: Option<TrustedProxies>,
}

#[derive(Debug)]
struct Tls {
    certificates: Arc<Certificates>,
    is_enforced: bool,
    peers: PeerKind,
    handshakes: Handshakes,
}

type ServerConfigResult = Result<Arc<ServerConfig>, TlsError>;

/// Accepts TLS on a server that has no certificate. The first client that needs one makes it create one.
#[derive(Debug)]
struct SelfSigned {
    config: LazyLock<ServerConfigResult, Box<dyn FnOnce() -> ServerConfigResult + Send>>,
    handshakes: Handshakes,
}

/// The handshakes of accepted connections.
#[derive(Debug, Default)]
struct Handshakes {
    pending: PendingHandshakes,
    /// Lets the handshakes with clients take turns.
    turns: tokio::sync::Mutex<()>,
}

impl SecureNetwork {
    /// Returns a network that behaves like `below`.
    pub fn new(below: Arc<dyn Network>) -> Self {
        Self { below, tls: None, self_signed: None, credentials: None, proxies: None }
    }

    /// Lets the peers for which `is_proxy` holds name their clients with the PROXY protocol.
    #[must_use]
    pub fn with_proxies(self, is_proxy: impl Fn(IpAddr) -> bool + Send + Sync + 'static) -> Self {
        Self { proxies: Some(TrustedProxies(Arc::new(is_proxy))), ..self }
    }

    #[must_use]
    pub fn with_tls(self, certificates: Arc<Certificates>, mode: TlsMode, peers: PeerKind) -> Self {
        let is_enforced = mode == TlsMode::Enforcing;
        let tls = Tls { certificates, is_enforced, peers, handshakes: Handshakes::default() };
        Self { tls: (mode != TlsMode::Disabled).then_some(tls), ..self }
    }

    /// Accepts TLS with a self-signed certificate, for clients that insist on TLS but verify nothing. It protects against
    /// eavesdroppers only. Outgoing connections stay plain.
    #[cfg(any(test, feature = "issuing"))]
    #[must_use]
    pub fn with_self_signed_certificate(self, clock: Arc<dyn raftmq_world::Clock>) -> Self {
        let config = LazyLock::new(Box::new(|| crate::certificates::self_signed_config(clock)) as Box<_>);
        Self { self_signed: Some(SelfSigned { config, handshakes: Handshakes::default() }), ..self }
    }

    #[must_use]
    pub fn with_credentials(self, credentials: Option<Credentials>) -> Self {
        Self { credentials, ..self }
    }
}

impl Tls {
    async fn connect(&self, below: &dyn Network, address: &str) -> io::Result<Stream> {
        let name = server_name_of(address).map_err(io::Error::other)?;
        let stream = below.connect(address).await?;
        let tls = ClientConnection::new(self.certificates.outgoing(), name).map_err(session_error)?;
        match handshake(stream, tls.into(), None).await {
            // RocketMQ's name servers present a self-signed certificate by default, but a member has no reason to.
            Err(error)
                if !self.is_enforced
                    && (self.peers == PeerKind::Clients || !is_about_certificate(&error)) =>
            {
                tracing::debug!(address, %error, "connecting without TLS, because the mode is permissive");
                below.connect(address).await
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData && self.peers == PeerKind::Members => {
                tracing::warn!(event = "certificate", address, "cannot connect to a member: {error}");
                Err(error)
            }
            connected => connected,
        }
    }

    async fn accept(&self, mut stream: Stream, peer: SocketAddr) -> io::Result<Stream> {
        // A connection that an earlier process has left open is in the middle of plain text.
        match if stream.is_inherited() { Some(0) } else { stream.peek_byte().await? } {
            Some(TLS_FIRST_BYTE) => {}
            Some(first) if self.is_enforced => {
                let reason = if PROXY_HEADER_STARTS.iter().any(|start| start[0] == first) {
                    "the peer does not use TLS, or is a proxy that is not listed in proxy_protocol_from"
                } else {
                    "the peer does not use TLS, but the setting `tls` requires it"
                };
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            Some(_) => return Ok(stream),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        let config = self.certificates.incoming(self.peers).ok_or(io::ErrorKind::Unsupported)?;
        self.handshakes.accept(stream, (peer, self.peers), config).await
    }
}

impl SelfSigned {
    /// A plain connection may stay silent for as long as its server allows.
    async fn accept(&self, mut stream: Stream, peer: SocketAddr) -> io::Result<Stream> {
        if stream.is_inherited() || stream.peek_byte().await? != Some(TLS_FIRST_BYTE) {
            return Ok(stream);
        }
        let config = self.config.clone().map_err(io::Error::other)?;
        in_time(self.handshakes.accept(stream, (peer, PeerKind::Clients), config), peer).await
    }
}

/// Limits the time of a handshake, and logs why one is refused.
async fn in_time(
    accepting: impl Future<Output = io::Result<Stream>>,
    peer: SocketAddr,
) -> io::Result<Stream> {
    let accepted = timeout(HANDSHAKE_TIMEOUT, accepting).await.unwrap_or_else(|late| Err(late.into()));
    accepted.map_err(|error| {
        // Other failures are those of port scans and health checks, which connect and leave.
        if error.kind() == io::ErrorKind::InvalidData {
            tracing::warn!(event = "tls-refused", address = %peer.ip(), "a connection is refused: {error}");
        }
        io::Error::new(io::ErrorKind::ConnectionReset, error)
    })
}

impl Handshakes {
    async fn accept(
        &self,
        stream: Stream,
        (peer, kind): (SocketAddr, PeerKind),
        config: Arc<ServerConfig>,
    ) -> io::Result<Stream> {
        let (pending, replaced) = self.pending.add(peer.ip());
        let turns = (kind == PeerKind::Clients).then_some(&self.turns);
        let accepting = async {
            pending.admitted().await;
            handshake(stream, ServerConnection::new(config).map_err(session_error)?.into(), turns).await
        };
        tokio::select! {
            biased;
            _ = replaced => Err(io::Error::other("this unfinished TLS handshake was dropped to make room for newer handshakes")),
            accepted = accepting => accepted,
        }
    }
}

impl Network for SecureNetwork {
    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        let listener = self.below.listen(address)?;
        Ok(match &self.proxies {
            Some(proxies) => proxies.in_front_of(listener),
            None => listener,
        })
    }

    fn occupant(&self, address: SocketAddr) -> Option<Occupant> {
        self.below.occupant(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        match &self.tls {
            Some(tls) => Box::pin(tls.connect(&*self.below, address)),
            None => self.below.connect(address),
        }
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        self.below.resolve(address)
    }

    fn local_ip(&self, address: &str) -> Option<IpAddr> {
        self.below.local_ip(address)
    }

    fn secure_accepted(&self, stream: Stream, peer: SocketAddr) -> BoxFuture<'_, io::Result<Stream>> {
        match (&self.tls, &self.self_signed) {
            (Some(tls), _) => Box::pin(in_time(tls.accept(stream, peer), peer)),
            (None, Some(self_signed)) => Box::pin(self_signed.accept(stream, peer)),
            (None, None) => self.below.secure_accepted(stream, peer),
        }
    }

    fn credentials(&self) -> Option<&Credentials> {
        self.credentials.as_ref().or_else(|| self.below.credentials())
    }
}
