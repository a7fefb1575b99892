//! Sockets that this process was started with, as systemd's socket activation passes them (`sd_listen_fds`): listening sockets,
//! and [connections](crate::preserved_connections) of an earlier process.
//!
//! The service manager keeps them open too, so clients that connect during a restart wait in the accept queue.

#![expect(clippy::disallowed_types, reason = "the operating system's network")]

use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use listenfd::ListenFd;
use socket2::SockRef;

use crate::preserved_connections::{self, InheritedConnections};

/// The length of the accept queue. It is long enough for all clients of a cluster to reconnect at once.
pub(crate) const BACKLOG: u32 = 1024;

static INHERITED_LISTENERS: OnceLock<Vec<InheritedListener>> = OnceLock::new();

#[derive(Debug)]
struct InheritedListener {
    listener: TcpListener,
    address: SocketAddr,
    is_used: AtomicBool,
}

/// Takes over the sockets that were passed in `LISTEN_FDS`. From then on [`OsNetwork`](crate::OsNetwork) uses them instead of
/// binding their addresses. Call this once, before starting any threads, because it changes environment variables.
///
/// # Errors
/// One of the sockets is not a TCP socket.
pub fn inherit_sockets() -> io::Result<()> {
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let mut names = names.split(':');
    let mut descriptors = ListenFd::from_env();
    let (mut inherited, mut connections) = (Vec::new(), InheritedConnections::default());
    for index in 0..descriptors.len() {
        if !connections.take_descriptor(names.next().unwrap_or_default(), &mut descriptors, index)? {
            inherited.extend(descriptors.take_tcp_listener(index)?.map(InheritedListener::new).transpose()?);
        }
    }
    INHERITED_LISTENERS.get_or_init(|| inherited);
    preserved_connections::inherit(connections);
    Ok(())
}

/// Returns the addresses of inherited sockets on which this process has not listened yet.
pub fn unused_listeners() -> Vec<SocketAddr> {
    let unused = |inherited: &&InheritedListener| !inherited.is_used.load(Ordering::Relaxed);
    INHERITED_LISTENERS
        .get()
        .into_iter()
        .flatten()
        .filter(unused)
        .map(|inherited| inherited.address)
        .collect()
}

/// Returns true if the process was started with a socket for `address`. Clients can connect to it even while this process is not
/// accepting connections.
pub fn is_inherited(address: SocketAddr) -> bool {
    find(address).is_some()
}

/// Returns a duplicate of the inherited socket for an address, if there is one. The original stays available, because a group
/// member can restart within this process and listen again.
pub(crate) fn listener(address: SocketAddr) -> io::Result<Option<TcpListener>> {
    find(address).map(InheritedListener::listener).transpose()
}

fn find(address: SocketAddr) -> Option<&'static InheritedListener> {
    INHERITED_LISTENERS.get()?.iter().find(|inherited| includes_address(inherited.address, address))
}

/// Makes an inherited socket refuse connections until it is dropped, although the parent process keeps the socket open.
#[derive(Debug)]
pub struct ClosedPort(&'static InheritedListener);

impl ClosedPort {
    /// Returns `None` if no socket was inherited for this address, or if the system does not close it.
    pub fn new(address: SocketAddr) -> Option<Self> {
        let inherited = find(address)?;
        SockRef::from(&inherited.listener().ok()?).shutdown(Shutdown::Read).ok()?;
        Some(Self(inherited))
    }
}

impl Drop for ClosedPort {
    /// The next process may be of a release that expects a listening socket.
    fn drop(&mut self) {
        // The next attempt to listen reports an error.
        let _ = self.0.listener();
    }
}

impl InheritedListener {
    fn new(listener: TcpListener) -> io::Result<Self> {
        listener.set_nonblocking(true)?;
        Ok(Self { address: listener.local_addr()?, listener, is_used: AtomicBool::new(false) })
    }

    /// Returns a duplicate of the listener, which listens again if it was closed, and marks the inherited one as used.
    fn listener(&self) -> io::Result<TcpListener> {
        self.is_used.store(true, Ordering::Relaxed);
        let socket = SockRef::from(&self.listener);
        if !socket.is_listener()? {
            socket.listen(BACKLOG.cast_signed())?;
        }
        self.listener.try_clone()
    }
}

/// Returns true if a socket that is bound to `own` can be used to listen at `requested`. The addresses must be equal, except that
/// the wildcard addresses of IPv4 and IPv6 are interchangeable.
fn includes_address(own: SocketAddr, requested: SocketAddr) -> bool {
    let is_all = own.ip().is_unspecified() && requested.ip().is_unspecified();
    own.port() == requested.port() && (own.ip() == requested.ip() || is_all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_serves_only_its_own_address() {
        for (own, requested, is_served) in [
            ("127.0.0.1:10911", "127.0.0.1:10911", true),
            ("127.0.0.1:10911", "127.0.0.1:10912", false),
            ("127.0.0.1:10911", "127.0.0.2:10911", false),
            ("0.0.0.0:10911", "0.0.0.0:10911", true),
            ("[::]:10911", "0.0.0.0:10911", true),
            ("0.0.0.0:10911", "[::]:10911", true),
            ("0.0.0.0:10911", "0.0.0.0:10912", false),
            ("0.0.0.0:10911", "127.0.0.1:10911", false),
        ] {
            assert_eq!(
                includes_address(own.parse().unwrap(), requested.parse().unwrap()),
                is_served,
                "{own} for {requested}"
            );
        }
    }

    #[tokio::test]
    async fn inherited_socket_can_be_listened_on_repeatedly() {
        let inherited = InheritedListener::new(TcpListener::bind("127.0.0.1:0").unwrap()).unwrap();
        let connected = std::net::TcpStream::connect(inherited.address).unwrap();
        for _ in 0..2 {
            drop(tokio::net::TcpListener::from_std(inherited.listener().unwrap()).unwrap());
        }
        let again = tokio::net::TcpListener::from_std(inherited.listener().unwrap()).unwrap();
        let (_, peer) = again.accept().await.unwrap();
        assert_eq!(peer, connected.local_addr().unwrap(), "a connection from before waits in the queue");
    }
}
