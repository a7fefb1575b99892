//! The operating system's network, with TCP connections.

#![expect(clippy::disallowed_types, reason = "the operating system's network")]

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use futures_util::future::BoxFuture;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::inherited;
use crate::network::{Listener, Network, Stream};
use crate::occupant::Occupant;

#[derive(Clone, Copy, Debug, Default)]
pub struct OsNetwork;

impl OsNetwork {
    /// Creates a listening socket that another process will inherit.
    ///
    /// # Errors
    /// The address cannot be listened on, for example because it is in use.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn listener_to_inherit(&self, address: SocketAddr) -> io::Result<OwnedFd> {
        Ok(bind(address)?.into_std()?.into())
    }

    /// Listens on an existing socket of this process.
    ///
    /// # Errors
    /// The socket is not a listening TCP socket.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn listen_on(&self, socket: &OwnedFd) -> io::Result<Listener> {
        let listener = std::net::TcpListener::from(socket.try_clone()?);
        listener.set_nonblocking(true)?;
        Listener::tcp(TcpListener::from_std(listener)?)
    }
}

impl Network for OsNetwork {
    /// Prefers a socket that the process was started with over a new one.
    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        let listener = match inherited::listener(address)? {
            Some(inherited) => TcpListener::from_std(inherited)?,
            None => bind(address)?,
        };
        Listener::tcp(listener)
    }

    fn occupant(&self, address: SocketAddr) -> Option<Occupant> {
        if address.port() == 0 || inherited::is_inherited(address) {
            return None;
        }
        // Test whether the address is in use by binding to it. The socket does not listen, so no client can connect to it.
        let bound = bound_socket(address);
        let is_taken = bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse);
        is_taken.then(|| Occupant::of_address(address))
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { Stream::tcp(TcpStream::connect(address).await?) })
    }

    /// Prefers an IPv4 address if the name has several, because every client supports IPv4.
    #[allow(clippy::disallowed_methods, reason = "the operating system's network")]
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        Box::pin(async move {
            let found: Vec<_> = tokio::net::lookup_host(address).await?.collect();
            let best = found.iter().find(|address| address.is_ipv4()).or(found.first());
            best.copied().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))
        })
    }

    /// Connects a UDP socket, which only selects a route and sends nothing.
    fn local_ip(&self, address: &str) -> Option<IpAddr> {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
        socket.connect(address).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    bound_socket(address)?.listen(inherited::BACKLOG)
}

fn bound_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}
