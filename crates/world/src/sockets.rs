//! The interface of connections on which layers such as TLS are built, and its implementation for TCP.

#![expect(clippy::disallowed_types, reason = "streams of the operating system's network")]

use std::fmt::Debug;
use std::io;
use std::net::Shutdown;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::ReadBuf;
use tokio::net::TcpStream;

use crate::preserved_connections::{self, CrashPolicy, PreservedConnection};

/// One end of a connection that is not plain TCP: an encrypted or a simulated one.
///
/// Dropping it closes both directions. The other end can still read the bytes in transit, and then sees the end of the stream.
pub trait Socket: Debug + Send + Sync {
    /// Reads the bytes that have arrived. Zero bytes mean the end of the stream.
    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>>;
    /// Completes when a read would return at once.
    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Writes as many bytes as fit into the send buffer.
    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>>;
    /// Completes when a write would return at once.
    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>>;
    /// Writes as many bytes as fit into the send buffer, or fails with [`io::ErrorKind::WouldBlock`].
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize>;
    /// Closes one direction or both.
    fn shut(&self, how: Shutdown);
    /// Enables keepalive probes, which detect a dead peer. Does nothing in networks that do not simulate them.
    fn keep_alive(&self, _how: KeepAlive) {}
    /// See [`WriteHalf::preserve`](crate::WriteHalf::preserve).
    fn preserve(&self, _crash_policy: CrashPolicy) -> Option<PreservedConnection> {
        None
    }
    fn is_encrypted(&self) -> bool {
        false
    }
}

/// The keepalive settings of a connection, which detect a dead peer.
#[derive(Clone, Copy, Debug)]
pub struct KeepAlive {
    /// Silence before the first probe, in whole seconds.
    pub after: Duration,
    /// Time between two probes, in whole seconds.
    pub interval: Duration,
    /// The connection is closed after this many unanswered probes. It is also closed if sent data stays unacknowledged for
    /// [`timeout`](Self::timeout).
    pub probes: u32,
}

impl KeepAlive {
    /// Returns the time without any response from the peer after which the connection ends.
    pub fn timeout(&self) -> Duration {
        self.after + self.interval * self.probes
    }

    pub(crate) fn apply(self, stream: &TcpStream) -> io::Result<()> {
        let keepalive =
            TcpKeepalive::new().with_time(self.after).with_interval(self.interval).with_retries(self.probes);
        let socket = SockRef::from(stream);
        socket.set_tcp_keepalive(&keepalive)?;
        // The kernel sends no keepalive probes while sent data is not acknowledged, so that case needs its own timeout.
        socket.set_tcp_user_timeout(Some(self.timeout()))
    }
}

impl Socket for TcpStream {
    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            ready!(self.poll_read_ready(cx))?;
            match self.try_read_buf(buf) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return Poll::Ready(read.map(drop)),
            }
        }
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_read_ready(cx)
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            ready!(self.poll_write_ready(cx))?;
            match Self::try_write(self, bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_write_ready(cx)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        Self::try_write(self, bytes)
    }

    fn shut(&self, how: Shutdown) {
        let socket = SockRef::from(self);
        // With `SO_LINGER` off, the kernel still sends the buffered bytes. Both calls fail only if the peer has already closed the
        // connection.
        let _ = socket.set_linger(None);
        let _ = socket.shutdown(how);
    }

    fn keep_alive(&self, how: KeepAlive) {
        // This fails only if the connection has ended, which the next read reports.
        let _ = how.apply(self);
    }

    fn preserve(&self, crash_policy: CrashPolicy) -> Option<PreservedConnection> {
        preserved_connections::preserve(self, crash_policy)
    }
}

/// A socket from which some bytes were read ahead. The next reads return them.
#[derive(Debug)]
pub(crate) struct PeekedSocket {
    socket: Arc<dyn Socket>,
    ahead: Mutex<Vec<u8>>,
}

impl PeekedSocket {
    pub(crate) fn new(socket: Arc<dyn Socket>, ahead: Vec<u8>) -> Self {
        Self { socket, ahead: Mutex::new(ahead) }
    }
}

impl Socket for PeekedSocket {
    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut ahead = self.ahead.lock();
        if ahead.is_empty() {
            drop(ahead);
            return self.socket.poll_read(cx, buf);
        }
        let len = ahead.len().min(buf.remaining());
        buf.put_slice(ahead.drain(..len).as_slice());
        Poll::Ready(Ok(()))
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.ahead.lock().is_empty() { self.socket.poll_readable(cx) } else { Poll::Ready(Ok(())) }
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.socket.poll_write(cx, bytes)
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket.poll_writable(cx)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.try_write(bytes)
    }

    fn shut(&self, how: Shutdown) {
        self.socket.shut(how);
    }

    fn keep_alive(&self, how: KeepAlive) {
        self.socket.keep_alive(how);
    }

    /// The next process would lack the bytes that were read ahead, so it cannot resume the connection.
    fn preserve(&self, crash_policy: CrashPolicy) -> Option<PreservedConnection> {
        (crash_policy == CrashPolicy::Reset).then(|| self.socket.preserve(crash_policy))?
    }

    fn is_encrypted(&self) -> bool {
        self.socket.is_encrypted()
    }
}
