//! Connections and listeners.
//!
//! [`Stream`] and [`Listener`] are types and not traits, so that TCP connections need no dynamic dispatch. TLS and the
//! simulated network implement [`Socket`] and [`Listen`] instead, and these types wrap them.

#![expect(
    clippy::disallowed_types,
    reason = "streams of the operating system's network, without an indirect call"
)]

use std::fmt::Debug;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::{IpAddr, Shutdown, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::credentials::Credentials;
use crate::occupant::Occupant;
use crate::preserved_connections::{self, CrashPolicy, PreservedConnection};
use crate::sockets::{KeepAlive, PeekedSocket, Socket};

/// The PROXY headers of versions 1 and 2 begin like this, and no request of a served protocol does.
pub const PROXY_HEADER_STARTS: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0"];

/// Listens at addresses, connects to them and resolves them.
pub trait Network: Debug + Send + Sync {
    /// Listens at an address, even if closed connections of an earlier process linger there (`SO_REUSEADDR`). Port 0 selects a
    /// free port.
    fn listen(&self, address: SocketAddr) -> io::Result<Listener>;

    /// Returns the process that prevents this one from listening at an address, if there is one. Simulated networks return
    /// `None`.
    fn occupant(&self, _address: SocketAddr) -> Option<Occupant> {
        None
    }

    /// Connects to `host:port`. Writes are sent at once (`TCP_NODELAY`).
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Resolves `host:port`. Simulated networks resolve no host names.
    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<SocketAddr>> {
        Box::pin(std::future::ready(address.parse::<SocketAddr>().map_err(io::Error::other)))
    }

    /// Returns the local address from which this machine connects to `address` (`host:port`), or `None` if there is no route.
    fn local_ip(&self, address: &str) -> Option<IpAddr>;

    /// Completes an accepted connection: a network with TLS performs the handshake here. Every server calls this in the
    /// connection's own task, before it reads from the stream.
    fn secure_accepted(&self, stream: Stream, _peer: SocketAddr) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(std::future::ready(Ok(stream)))
    }

    /// Returns the credentials with which requests over this network's outgoing connections are signed.
    fn credentials(&self) -> Option<&Credentials> {
        None
    }
}

/// A listener in a simulated network.
pub trait Listen: Debug + Send + Sync {
    /// Accepts a connection and returns it with the address of its peer.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Arc<dyn Socket>, SocketAddr)>>;
    fn local_addr(&self) -> SocketAddr;
}

/// A layer above a listener, which decides when a connection counts as accepted and who its peer is.
pub trait ListenerLayer: Debug + Send + Sync {
    /// Dropping the future must lose no connection.
    fn accept<'a>(&'a self, below: &'a Listener) -> BoxFuture<'a, io::Result<(Stream, SocketAddr)>>;
}

/// Accepts connections.
#[derive(Debug)]
pub struct Listener(AnyListener);

#[derive(Debug)]
enum AnyListener {
    /// The vector holds connections to this address that an earlier process has left open; they are accepted first.
    Tcp(TcpListener, Mutex<Vec<(std::net::TcpStream, PreservedConnection)>>),
    Other(Box<dyn Listen>),
    Layered(Box<dyn ListenerLayer>, Box<Listener>),
}

impl Listener {
    /// Wraps a listener of a simulated network.
    pub fn other(listen: Box<dyn Listen>) -> Self {
        Self(AnyListener::Other(listen))
    }

    #[must_use]
    pub fn with_layer(self, layer: Box<dyn ListenerLayer>) -> Self {
        Self(AnyListener::Layered(layer, Box::new(self)))
    }

    /// Wraps a TCP listener, and takes over the connections to its address that an earlier process has left open.
    pub(crate) fn tcp(listener: TcpListener) -> io::Result<Self> {
        let inherited = preserved_connections::inherited_at(listener.local_addr()?);
        Ok(Self(AnyListener::Tcp(listener, Mutex::new(inherited))))
    }

    /// Returns the next connection and the address of its peer. Connections that an earlier process has left open come first.
    pub async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match &self.0 {
            AnyListener::Tcp(listener, inherited) => {
                while let Some((stream, preserved)) = inherited.lock().pop() {
                    let Ok(peer) = stream.peer_addr() else { continue };
                    stream.set_nonblocking(true)?;
                    let stream = Stream::tcp(TcpStream::from_std(stream)?)?;
                    return Ok((Stream(stream.0, Some(preserved)), as_ipv4(peer)));
                }
                let (stream, peer) = listener.accept().await?;
                Ok((Stream::tcp(stream)?, as_ipv4(peer)))
            }
            AnyListener::Layered(layer, below) => layer.accept(below).await,
            AnyListener::Other(listener) => {
                let (socket, peer) = poll_fn(|cx| listener.poll_accept(cx)).await?;
                Ok((Stream::other(socket), peer))
            }
        }
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            AnyListener::Tcp(listener, _) => listener.local_addr(),
            AnyListener::Layered(_, below) => below.local_addr(),
            AnyListener::Other(listener) => Ok(listener.local_addr()),
        }
    }
}

/// Converts an IPv4-mapped IPv6 address, which a dual-stack socket reports for an IPv4 peer, to plain IPv4.
fn as_ipv4(peer: SocketAddr) -> SocketAddr {
    match peer.ip().to_canonical() {
        ip @ IpAddr::V4(_) => SocketAddr::new(ip, peer.port()),
        IpAddr::V6(_) => peer,
    }
}

/// A connection in both directions. Dropping it closes the connection.
#[derive(Debug)]
pub struct Stream(AnyStream, Option<PreservedConnection>);

#[derive(Debug)]
enum AnyStream {
    Tcp(TcpStream),
    Other(Arc<dyn Socket>),
}

/// The receiving direction of a connection.
#[derive(Debug)]
pub struct ReadHalf(AnyReadHalf);

#[derive(Debug)]
enum AnyReadHalf {
    Tcp(OwnedReadHalf),
    Other(Arc<dyn Socket>),
}

/// The sending direction of a connection. Dropping it closes this direction.
#[derive(Debug)]
pub struct WriteHalf(AnyWriteHalf);

#[derive(Debug)]
enum AnyWriteHalf {
    Tcp(OwnedWriteHalf),
    Other(ShutdownOnDrop),
}

#[derive(Debug)]
struct ShutdownOnDrop(Arc<dyn Socket>);

impl Drop for ShutdownOnDrop {
    fn drop(&mut self) {
        self.0.shut(Shutdown::Write);
    }
}

impl Stream {
    /// Wraps a connection that is not plain TCP.
    pub fn other(socket: Arc<dyn Socket>) -> Self {
        Self(AnyStream::Other(socket), None)
    }

    /// Wraps a TCP connection and disables Nagle's algorithm, so that small writes are sent at once.
    pub(crate) fn tcp(stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        Ok(Self(AnyStream::Tcp(stream), None))
    }

    /// If an earlier process [preserved](WriteHalf::preserve) this connection, returns a handle to the connection's saved state.
    /// Returns `None` for a new connection.
    pub fn take_preserved(&mut self) -> Option<PreservedConnection> {
        self.1.take()
    }

    /// Returns true if an earlier process preserved this connection.
    pub fn is_inherited(&self) -> bool {
        self.1.is_some()
    }

    /// The former name of [`take_preserved`](Self::take_preserved), kept for programs that use the client crate.
    #[deprecated(note = "use `take_preserved`")]
    pub fn take_kept(&mut self) -> Option<PreservedConnection> {
        self.take_preserved()
    }

    /// Enables keepalive probes, which detect a dead peer.
    pub fn keep_alive(&self, how: KeepAlive) -> io::Result<()> {
        match &self.0 {
            AnyStream::Tcp(stream) => how.apply(stream),
            AnyStream::Other(socket) => {
                socket.keep_alive(how);
                Ok(())
            }
        }
    }

    /// Makes the kernel reset this connection if the process is killed, unless the connection was [shut down](WriteHalf::shut)
    /// before. A reset is needed because some clients keep waiting for outstanding replies after a normal close.
    pub fn reset_unless_shut(&self) -> io::Result<()> {
        match &self.0 {
            AnyStream::Tcp(stream) => SockRef::from(stream).set_linger(Some(Duration::ZERO)),
            AnyStream::Other(_) => Ok(()),
        }
    }

    /// Waits for the first byte, and returns it without consuming it. Returns `None` if the stream has ended.
    pub async fn peek_byte(&mut self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let socket = match &self.0 {
            AnyStream::Tcp(stream) => return Ok((stream.peek(&mut byte).await? > 0).then_some(byte[0])),
            AnyStream::Other(socket) => socket.clone(),
        };
        let byte = (self.read(&mut byte).await? > 0).then_some(byte[0]);
        self.0 = AnyStream::Other(Arc::new(PeekedSocket::new(socket, byte.into_iter().collect())));
        Ok(byte)
    }

    /// Returns the stream, and whether it begins with `prefix`. It waits until that is certain, and consumes nothing.
    pub async fn starts_with(mut self, prefix: &[u8]) -> io::Result<(Self, bool)> {
        let (mut ahead, mut len) = (vec![0; prefix.len()], 0);
        // A plain connection keeps its direct system calls if its first bytes decide, which they nearly always do.
        if let AnyStream::Tcp(stream) = &self.0 {
            let peeked = stream.peek(&mut ahead).await?;
            if peeked == 0 || peeked == prefix.len() || !prefix.starts_with(&ahead[..peeked]) {
                return Ok((self, ahead[..peeked] == *prefix));
            }
        }
        while len < prefix.len() && prefix.starts_with(&ahead[..len]) {
            match self.read(&mut ahead[len..]).await? {
                0 => break,
                read => len += read,
            }
        }
        ahead.truncate(len);
        let has_prefix = ahead == prefix;
        Ok((Self::other(Arc::new(PeekedSocket::new(self.into_socket(), ahead))), has_prefix))
    }

    pub fn is_encrypted(&self) -> bool {
        matches!(&self.0, AnyStream::Other(socket) if socket.is_encrypted())
    }

    /// Returns the connection as a socket, on which a layer such as TLS can be built.
    pub fn into_socket(self) -> Arc<dyn Socket> {
        match self.0 {
            AnyStream::Tcp(stream) => Arc::new(stream),
            AnyStream::Other(socket) => socket,
        }
    }

    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        match self.0 {
            AnyStream::Tcp(stream) => {
                let (reader, writer) = stream.into_split();
                (ReadHalf(AnyReadHalf::Tcp(reader)), WriteHalf(AnyWriteHalf::Tcp(writer)))
            }
            AnyStream::Other(socket) => (
                ReadHalf(AnyReadHalf::Other(socket.clone())),
                WriteHalf(AnyWriteHalf::Other(ShutdownOnDrop(socket))),
            ),
        }
    }
}

impl ReadHalf {
    /// Returns when there are bytes to read, or the stream has ended.
    pub async fn readable(&self) -> io::Result<()> {
        match &self.0 {
            AnyReadHalf::Tcp(reader) => reader.readable().await,
            AnyReadHalf::Other(socket) => poll_fn(|cx| socket.poll_readable(cx)).await,
        }
    }

    /// Reads the bytes that have arrived without removing them from the receive buffer.
    ///
    /// # Errors
    /// The connection has failed, or its network is simulated and cannot do this.
    pub async fn peek(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.0 {
            AnyReadHalf::Tcp(reader) => reader.peek(bytes).await,
            AnyReadHalf::Other(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Closes both directions.
    pub fn shut(&self) {
        match &self.0 {
            // This fails only if the peer has already closed the connection.
            AnyReadHalf::Tcp(reader) => drop(SockRef::from(reader.as_ref()).shutdown(Shutdown::Both)),
            AnyReadHalf::Other(socket) => socket.shut(Shutdown::Both),
        }
    }
}

impl WriteHalf {
    /// Keeps the connection open for the next process if this process is killed. That holds until the returned value is dropped.
    /// Returns `None` if no [`FdStore`](crate::FdStore) is set up or it is full.
    pub fn preserve(&self, crash_policy: CrashPolicy) -> Option<PreservedConnection> {
        match &self.0 {
            AnyWriteHalf::Tcp(writer) => preserved_connections::preserve(writer.as_ref(), crash_policy),
            AnyWriteHalf::Other(writer) => writer.0.preserve(crash_policy),
        }
    }

    /// The former name of [`preserve`](Self::preserve), kept for programs that use the client crate.
    #[deprecated(note = "use `preserve`")]
    pub fn keep(&self, crash_policy: CrashPolicy) -> Option<PreservedConnection> {
        self.preserve(crash_policy)
    }

    /// Returns when a write would succeed at once, or the connection has ended.
    pub async fn writable(&self) -> io::Result<()> {
        match &self.0 {
            AnyWriteHalf::Tcp(writer) => writer.writable().await,
            AnyWriteHalf::Other(writer) => poll_fn(|cx| writer.0.poll_writable(cx)).await,
        }
    }

    /// Writes as many bytes as fit into the send buffer, or fails with [`io::ErrorKind::WouldBlock`].
    pub fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match &self.0 {
            AnyWriteHalf::Tcp(writer) => writer.try_write(bytes),
            AnyWriteHalf::Other(writer) => writer.0.try_write(bytes),
        }
    }

    /// Closes both directions. Bytes that were written before are still sent.
    pub fn shut(&self) {
        match &self.0 {
            AnyWriteHalf::Tcp(writer) => {
                let socket = SockRef::from(writer.as_ref());
                // With `SO_LINGER` off, the kernel still sends the buffered bytes. Both calls fail only if the peer has already
                // closed the connection.
                let _ = socket.set_linger(None);
                let _ = socket.shutdown(Shutdown::Both);
            }
            AnyWriteHalf::Other(writer) => writer.0.shut(Shutdown::Both),
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            AnyStream::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            AnyStream::Other(socket) => socket.poll_read(cx, buf),
        }
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            AnyReadHalf::Tcp(reader) => Pin::new(reader).poll_read(cx, buf),
            AnyReadHalf::Other(socket) => socket.poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            AnyStream::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            AnyStream::Other(socket) => socket.poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            AnyStream::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, pieces),
            AnyStream::Other(socket) => {
                let first = pieces.iter().find(|piece| !piece.is_empty());
                socket.poll_write(cx, first.map_or(&[], |piece| &piece[..]))
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        matches!(self.0, AnyStream::Tcp(_))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            AnyStream::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            AnyStream::Other(socket) => {
                socket.shut(Shutdown::Write);
                Poll::Ready(Ok(()))
            }
        }
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().0 {
            AnyWriteHalf::Tcp(writer) => Pin::new(writer).poll_write(cx, bytes),
            AnyWriteHalf::Other(writer) => writer.0.poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().0 {
            AnyWriteHalf::Tcp(writer) => Pin::new(writer).poll_shutdown(cx),
            AnyWriteHalf::Other(writer) => {
                writer.0.shut(Shutdown::Write);
                Poll::Ready(Ok(()))
            }
        }
    }
}
