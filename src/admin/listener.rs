//! Limits the number and the lifetime of HTTP connections, so that idle ones cannot block others for long, and performs their TLS
//! handshakes. A connection that begins with HTTP/2 is a gRPC client's, and is passed on.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use futures_util::future::{BoxFuture, MaybeDone};
use raftmq_world::{
    Accepted, Acceptor, ConnectionLimit, ConnectionPermit, LimitPolicy, Listener as WorldListener, Network,
    Stream,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

/// The maximum number of open connections; further ones wait in the accept queue. This bounds memory use, because each connection
/// can buffer about 400 KiB of request headers.
const CONNECTIONS_MAX: usize = 64;
/// A connection is closed this long after its first bytes, or after this long without any; browsers open connections in advance.
/// Answers take milliseconds, and a client that needs more time can connect again.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(10);

/// Takes over the connection of a gRPC client.
pub(super) type GrpcHandler = Arc<dyn Fn(Stream, SocketAddr) + Send + Sync>;

/// A listener that limits the number of open connections.
pub(super) struct LimitedListener {
    acceptor: Acceptor,
    network: Arc<dyn Network>,
    grpc: Option<GrpcHandler>,
}

impl LimitedListener {
    /// With `is_limited_by_address`, one address gets at most half of the connections.
    pub(super) fn new(
        listener: WorldListener,
        network: Arc<dyn Network>,
        is_limited_by_address: bool,
        grpc: Option<GrpcHandler>,
    ) -> Self {
        let per_address = if is_limited_by_address { CONNECTIONS_MAX / 2 } else { 0 };
        let limit = ConnectionLimit::new("an admin", CONNECTIONS_MAX, LimitPolicy::Wait)
            .with_address_limit(per_address);
        Self { acceptor: Acceptor::new(listener, limit), network, grpc }
    }
}

impl Listener for LimitedListener {
    type Io = TimeLimitedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TimeLimitedStream, SocketAddr) {
        let Accepted { stream, peer, permit } = self.acceptor.next().await;
        let (network, is_encrypted) = (self.network.clone(), Arc::<AtomicBool>::default());
        let (found_encrypted, grpc) = (is_encrypted.clone(), self.grpc.clone());
        let stream = MaybeDone::Future(Box::pin(async move {
            let stream = network.secure_accepted(stream, peer).await.ok()?;
            let (stream, is_grpc) = stream.starts_with(raftmq_grpc::PREFACE_START).await.ok()?;
            if let Some(grpc) = grpc.filter(|_| is_grpc) {
                grpc(stream, peer);
                return None;
            }
            found_encrypted.store(stream.is_encrypted(), Ordering::Relaxed);
            Some(stream)
        }) as BoxFuture<'static, _>);
        let deadline = Box::pin(tokio::time::sleep(CONNECTION_LIFETIME));
        (TimeLimitedStream { stream, is_encrypted, deadline, has_read: false, _permit: permit }, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.acceptor.listener().local_addr()
    }
}

/// The other end of a request's connection.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    is_encrypted: Arc<AtomicBool>,
}

impl Peer {
    pub(super) fn is_encrypted(&self) -> bool {
        self.is_encrypted.load(Ordering::Relaxed)
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for Peer {
    fn connect_info(incoming: IncomingStream<'_, LimitedListener>) -> Self {
        Self { address: *incoming.remote_addr(), is_encrypted: incoming.io().is_encrypted.clone() }
    }
}

/// A connection that fails once its lifetime is over.
pub(super) struct TimeLimitedStream {
    /// The handshake, which runs at the first use, and then the stream unless the handshake has failed.
    stream: MaybeDone<BoxFuture<'static, Option<Stream>>>,
    is_encrypted: Arc<AtomicBool>,
    deadline: Pin<Box<Sleep>>,
    has_read: bool,
    _permit: ConnectionPermit,
}

impl TimeLimitedStream {
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        if self.deadline.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        ready!(Pin::new(&mut self.stream).poll(cx));
        let stream = Pin::new(&mut self.stream).output_mut().and_then(Option::as_mut);
        Poll::Ready(stream.map(Pin::new).ok_or_else(|| io::ErrorKind::ConnectionReset.into()))
    }
}

impl AsyncRead for TimeLimitedStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(ready!(this.poll_stream(cx))?.poll_read(cx, buf))?;
        if !std::mem::replace(&mut this.has_read, true) {
            this.deadline.set(tokio::time::sleep(CONNECTION_LIFETIME));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TimeLimitedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_stream(cx))?.poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_stream(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_stream(cx))?.poll_shutdown(cx)
    }
}
