//! Limits the number and the lifetime of HTTP connections, so that idle ones cannot block others for long, and performs their TLS
//! handshakes. A connection that begins with HTTP/2 is a gRPC client's, and is passed on.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::middleware::Next;
use axum::response::Response;
use axum::serve::{IncomingStream, Listener};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, MaybeDone};
use raftmq_world::{
    Accepted, Acceptor, ConnectionLimit, ConnectionPermit, LimitPolicy, Listener as WorldListener, Network,
    Stream,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, timeout};

use super::paths::is_probe;
use super::response::busy_response;
use super::shares::{CONNECTIONS_MAX, Share, Shares};

/// This many displaced connections may still be closing. Further new ones wait in the accept queue.
const CLOSING_CONNECTIONS_MAX: usize = 64;
/// A connection is closed if the head of a request is incomplete after this many bytes.
const HEAD_BYTES_MAX: usize = 32 << 10;
/// One read takes at most this many bytes, as the server's buffer grows with the size of the reads.
const READ_BYTES_MAX: usize = 16 << 10;
/// A request is refused after this long without a turn, which is before commands give up.
const TURN_WAIT_MAX: Duration = Duration::from_secs(4);
/// A connection is closed this long after the first bytes of its last request, or after this long without any; browsers open
/// connections in advance. Answers take milliseconds, and a client that needs more time can connect again.
const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);

/// Takes over the connection of a gRPC client.
pub(super) type GrpcHandler = Arc<dyn Fn(Stream, SocketAddr) + Send + Sync>;

/// A listener that limits the number of open connections.
pub(super) struct LimitedListener {
    acceptor: Acceptor,
    shares: Arc<Shares>,
    /// The number of connections so far.
    accepted: u64,
    network: Arc<dyn Network>,
    grpc: Option<GrpcHandler>,
}

impl LimitedListener {
    /// One address gets at most `per_address` connections; 0 for any.
    pub(super) fn new(
        listener: WorldListener,
        network: Arc<dyn Network>,
        per_address: usize,
        grpc: Option<GrpcHandler>,
    ) -> Self {
        let limit =
            ConnectionLimit::new("an admin", CONNECTIONS_MAX + CLOSING_CONNECTIONS_MAX, LimitPolicy::Wait);
        let acceptor = Acceptor::new(listener, limit.with_address_limit(per_address));
        Self { acceptor, shares: Shares::new(), accepted: 0, network, grpc }
    }
}

impl Listener for LimitedListener {
    type Io = TimeLimitedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (TimeLimitedStream, SocketAddr) {
        let Accepted { stream, peer, permit } = self.acceptor.next().await;
        self.accepted += 1;
        let state = Arc::new(ConnectionState {
            share: self.shares.admit(peer.ip(), self.accepted),
            is_encrypted: AtomicBool::new(false),
            is_in_request: AtomicBool::new(false),
            head_bytes: AtomicUsize::new(0),
        });
        let network = self.network.clone();
        let grpc = self.grpc.clone();
        let found = state.clone();
        let stream = MaybeDone::Future(Box::pin(async move {
            let stream = network.secure_accepted(stream, peer).await.ok()?;
            let (stream, is_grpc) = stream.starts_with(raftmq_grpc::PREFACE_START).await.ok()?;
            if let Some(grpc) = grpc.filter(|_| is_grpc) {
                grpc(stream, peer);
                return None;
            }
            // A frame of the remoting protocol begins with its length, whose first byte is 0. No HTTP request does.
            let (stream, is_remoting) = stream.starts_with(&[0]).await.ok()?;
            if is_remoting {
                tracing::warn!(
                    event = "client-refused",
                    %peer,
                    "a remoting client has connected to the HTTP port: give the client the address of a \
                     name server, whose port is 9876 by default"
                );
                return None;
            }
            found.is_encrypted.store(stream.is_encrypted(), Ordering::Relaxed);
            Some(stream)
        }) as BoxFuture<'static, _>);
        let deadline = Box::pin(tokio::time::sleep(REQUEST_TIME_MAX));
        let displacement = MaybeDone::Future(state.share.wait_for_displacement().boxed());
        (TimeLimitedStream { stream, state, displacement, deadline, _permit: permit }, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.acceptor.listener().local_addr()
    }
}

/// The state that a connection shares with its requests.
struct ConnectionState {
    share: Share,
    is_encrypted: AtomicBool,
    /// True from the end of a request's head until its response is made.
    is_in_request: AtomicBool,
    /// The bytes that have arrived since the last request.
    head_bytes: AtomicUsize,
}

/// Runs a request in a turn, which lasts until the response is written. A probe is small and needs none.
pub(super) async fn run_in_turn(
    ConnectInfo(Peer { state, .. }): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    state.is_in_request.store(true, Ordering::Relaxed);
    let turn = state.share.take_turn(!request.body().is_end_stream());
    let response = if is_probe(&request) || timeout(TURN_WAIT_MAX, turn).await == Ok(true) {
        next.run(request).await
    } else {
        busy_response(request.uri().path())
    };
    state.head_bytes.store(0, Ordering::Relaxed);
    state.is_in_request.store(false, Ordering::Relaxed);
    response
}

/// The other end of a request's connection.
#[derive(Clone)]
pub(super) struct Peer {
    pub(super) address: SocketAddr,
    state: Arc<ConnectionState>,
}

impl Peer {
    pub(super) fn is_encrypted(&self) -> bool {
        self.state.is_encrypted.load(Ordering::Relaxed)
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for Peer {
    fn connect_info(incoming: IncomingStream<'_, LimitedListener>) -> Self {
        Self { address: *incoming.remote_addr(), state: incoming.io().state.clone() }
    }
}

/// A connection that fails once its time is over, or another one has displaced it.
pub(super) struct TimeLimitedStream {
    /// The handshake, which runs at the first use, and then the stream unless the handshake has failed.
    stream: MaybeDone<BoxFuture<'static, Option<Stream>>>,
    state: Arc<ConnectionState>,
    displacement: MaybeDone<BoxFuture<'static, ()>>,
    deadline: Pin<Box<Sleep>>,
    _permit: ConnectionPermit,
}

impl TimeLimitedStream {
    fn poll_stream(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Stream>>> {
        if self.deadline.as_mut().poll(cx).is_ready() || self.displacement.poll_unpin(cx).is_ready() {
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
        let is_in_head = !this.state.is_in_request.load(Ordering::Relaxed);
        if is_in_head && this.state.head_bytes.load(Ordering::Relaxed) >= HEAD_BYTES_MAX {
            return Poll::Ready(Err(io::ErrorKind::InvalidData.into()));
        }
        let mut part = ReadBuf::new(buf.initialize_unfilled_to(buf.remaining().min(READ_BYTES_MAX)));
        ready!(ready!(this.poll_stream(cx))?.poll_read(cx, &mut part))?;
        let read = part.filled().len();
        buf.advance(read);
        let is_first_read = this.state.head_bytes.fetch_add(read, Ordering::Relaxed) == 0;
        if is_first_read && is_in_head && read > 0 {
            this.deadline.set(tokio::time::sleep(REQUEST_TIME_MAX));
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for TimeLimitedStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_stream(cx))?.poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        ready!(ready!(this.poll_stream(cx))?.poll_flush(cx))?;
        // The server flushes when it has written all that it holds.
        if !this.state.is_in_request.load(Ordering::Relaxed) {
            this.state.share.end_turn();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_stream(cx))?.poll_shutdown(cx)
    }
}
