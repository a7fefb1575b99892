//! One TLS connection over another socket.
//!
//! A [`Socket`] has no flush: bytes that a write has accepted are sent without another call. So if the socket below is full, a task
//! sends the rest of the encrypted bytes, and further writes wait for that task.

use std::fmt;
use std::future::poll_fn;
use std::io::{self, BufRead, Write};
use std::mem::MaybeUninit;
use std::net::Shutdown;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use parking_lot::Mutex;
use raftmq_world::{CrashPolicy, KeepAlive, PreservedConnection, Socket, Stream};
use tokio::io::ReadBuf;
use tokio::runtime::Handle;
use tokio::sync::Notify;

use crate::explain::{closed_during_handshake, session_error};

/// One read takes at most this many encrypted bytes from the socket below.
const READ_BYTES_MAX: usize = 64 * 1024;
/// One write accepts at most this many bytes, which bounds the encrypted bytes that wait for the socket below.
const WRITE_BYTES_MAX: usize = 128 * 1024;
/// The encrypted bytes of a write are at most this much longer than the plain ones.
const WRITE_OVERHEAD_BYTES: usize = 512;
/// A closed connection has this long to send the bytes that were written before.
const LINGER_TIME: Duration = Duration::from_secs(10);

/// Performs the handshake of `tls` over `stream`, and returns the encrypted stream. With `turns`, each step waits for the steps of
/// other handshakes and then for the runtime's other work, so that many handshakes do not delay open connections.
pub(crate) async fn handshake(
    stream: Stream,
    mut tls: rustls::Connection,
    turns: Option<&tokio::sync::Mutex<()>>,
) -> io::Result<Stream> {
    tls.set_buffer_limit(None);
    let state = State {
        tls,
        plaintext: BytesMut::new(),
        ciphertext: BytesMut::new(),
        has_ended: false,
        is_sending: false,
        shutdown: None,
        reader: None,
        writer: None,
    };
    let socket = TlsSocket(Arc::new(Session {
        below: stream.into_socket(),
        runtime: Handle::current(),
        state: Mutex::new(state),
        closed: Notify::new(),
    }));
    let session = &socket.0;
    session.send(&mut session.state.lock())?;
    while session.is_handshaking()? {
        poll_fn(|cx| session.below.poll_readable(cx)).await?;
        let turn = match turns {
            Some(turns) => Some(turns.lock().await),
            None => None,
        };
        let step = poll_fn(|cx| Poll::Ready(session.receive(&mut session.state.lock(), cx))).await;
        if turn.is_some() {
            tokio::task::yield_now().await;
        }
        if let Poll::Ready(Err(error)) = step {
            return Err(error);
        }
    }
    Ok(Stream::other(Arc::new(socket)))
}

struct TlsSocket(Arc<Session>);

struct Session {
    below: Arc<dyn Socket>,
    /// Runs the sending task, as a write may come from a thread outside of the runtime.
    runtime: Handle,
    state: Mutex<State>,
    /// Tells the sending task that nobody uses the connection any more.
    closed: Notify,
}

struct State {
    tls: rustls::Connection,
    /// Decrypted bytes that were not read yet.
    plaintext: BytesMut,
    /// Encrypted bytes that the socket below has not taken yet.
    ciphertext: BytesMut,
    /// True once no more bytes will be received.
    has_ended: bool,
    /// True while the sending task runs.
    is_sending: bool,
    /// The directions that were closed. The socket below is closed once all encrypted bytes are sent.
    shutdown: Option<Shutdown>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Session {
    fn is_handshaking(&self) -> io::Result<bool> {
        let state = self.state.lock();
        match (state.tls.is_handshaking(), state.has_ended) {
            (true, true) => Err(closed_during_handshake()),
            (is_handshaking, _) => Ok(is_handshaking),
        }
    }

    /// Reads once from the socket below, and decrypts the complete records.
    fn receive(self: &Arc<Self>, state: &mut State, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut space = [MaybeUninit::uninit(); READ_BYTES_MAX];
        let mut received = ReadBuf::uninit(&mut space);
        ready!(self.below.poll_read(cx, &mut received))?;
        // An end without TLS's closing alert is accepted, as all protocols above detect a truncated message themselves.
        state.has_ended |= received.filled().is_empty();
        let decrypted = state.decrypt(received.filled());
        // The session may have to answer, with a handshake message or with an alert that explains a failure.
        let sent = if state.tls.wants_write() { self.send(state) } else { Ok(()) };
        Poll::Ready(decrypted.and(sent))
    }

    /// Sends all encrypted bytes, or starts a task for those that the socket below does not take now.
    fn send(self: &Arc<Self>, state: &mut State) -> io::Result<()> {
        while state.tls.wants_write() {
            state.tls.write_tls(&mut (&mut state.ciphertext).writer())?;
        }
        if !state.is_sending && !self.try_send(state)? {
            state.is_sending = true;
            self.runtime.spawn(self.clone().send_rest());
        }
        Ok(())
    }

    /// Returns true if the socket below has taken all encrypted bytes.
    fn try_send(&self, state: &mut State) -> io::Result<bool> {
        while !state.ciphertext.is_empty() {
            match self.below.try_write(&state.ciphertext) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => state.ciphertext.advance(written),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error),
            }
        }
        state.ciphertext = BytesMut::new();
        Ok(true)
    }

    async fn send_rest(self: Arc<Self>) {
        let sending = async {
            while poll_fn(|cx| self.below.poll_writable(cx)).await.is_ok() {
                let mut state = self.state.lock();
                match self.try_send(&mut state) {
                    Ok(true) => {
                        self.finish_sending(&mut state);
                        return Some(());
                    }
                    Ok(false) => {}
                    Err(_) => break,
                }
            }
            None
        };
        let lingering = async {
            self.closed.notified().await;
            tokio::time::sleep(LINGER_TIME).await;
        };
        tokio::select! {
            biased;
            sent = sending => if sent.is_some() { return },
            () = lingering => {}
        }
        let mut state = self.state.lock();
        state.shutdown = Some(Shutdown::Both);
        self.finish_sending(&mut state);
    }

    fn finish_sending(&self, state: &mut State) {
        state.is_sending = false;
        if let Some(how) = state.shutdown {
            self.below.shut(how);
        }
        if let Some(writer) = state.writer.take() {
            writer.wake();
        }
    }

    /// Receives until there are decrypted bytes or the stream has ended.
    fn poll_plaintext(self: &Arc<Self>, state: &mut State, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while state.plaintext.is_empty() && !state.has_ended {
            if self.receive(state, cx)?.is_pending() {
                state.reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn write(self: &Arc<Self>, state: &mut State, bytes: &[u8]) -> io::Result<usize> {
        if state.shutdown.is_some() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if state.is_sending {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let written = state.tls.writer().write(&bytes[..bytes.len().min(WRITE_BYTES_MAX)])?;
        state.ciphertext.reserve(written + WRITE_OVERHEAD_BYTES);
        self.send(state).map(|()| written)
    }
}

impl State {
    fn decrypt(&mut self, mut received: &[u8]) -> io::Result<()> {
        self.plaintext.reserve(received.len());
        while !received.is_empty() && !self.has_ended {
            self.tls.read_tls(&mut received)?;
            self.has_ended = self.tls.process_new_packets().map_err(session_error)?.peer_has_closed();
            let mut reader = self.tls.reader();
            // The reader fails with `WouldBlock` once it is empty.
            while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
                self.plaintext.extend_from_slice(chunk);
                let len = chunk.len();
                reader.consume(len);
            }
        }
        self.free_empty_plaintext();
        Ok(())
    }

    /// Keeps idle connections small.
    fn free_empty_plaintext(&mut self) {
        if self.plaintext.is_empty() {
            self.plaintext = BytesMut::new();
        }
    }

    fn poll_writable(&mut self, cx: &Context<'_>) -> Poll<()> {
        if self.is_sending && self.shutdown.is_none() {
            self.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}

impl Socket for TlsSocket {
    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.0.state.lock();
        ready!(self.0.poll_plaintext(&mut state, cx))?;
        let len = state.plaintext.len().min(buf.remaining());
        buf.put_slice(&state.plaintext[..len]);
        state.plaintext.advance(len);
        state.free_empty_plaintext();
        Poll::Ready(Ok(()))
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.poll_plaintext(&mut self.0.state.lock(), cx)
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.0.state.lock();
        ready!(state.poll_writable(cx));
        Poll::Ready(self.0.write(&mut state, bytes))
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.0.state.lock().poll_writable(cx).map(Ok)
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(&mut self.0.state.lock(), bytes)
    }

    fn shut(&self, how: Shutdown) {
        let mut state = self.0.state.lock();
        if state.shutdown.is_none() {
            state.tls.send_close_notify();
            // A failure means that the connection has ended already.
            let _ = self.0.send(&mut state);
        }
        if state.shutdown != Some(Shutdown::Both) {
            state.shutdown = Some(how);
        }
        if how != Shutdown::Write {
            state.has_ended = true;
            self.0.closed.notify_one();
        }
        if !state.is_sending {
            self.0.below.shut(how);
        }
        [state.reader.take(), state.writer.take()].into_iter().flatten().for_each(Waker::wake);
    }

    fn keep_alive(&self, how: KeepAlive) {
        self.0.below.keep_alive(how);
    }

    /// The next process can reset the connection, but it lacks the keys to resume it.
    fn preserve(&self, crash_policy: CrashPolicy) -> Option<PreservedConnection> {
        matches!(crash_policy, CrashPolicy::Reset).then(|| self.0.below.preserve(crash_policy))?
    }

    fn is_encrypted(&self) -> bool {
        true
    }
}

impl Drop for TlsSocket {
    fn drop(&mut self) {
        self.0.closed.notify_one();
    }
}

impl fmt::Debug for TlsSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TlsSocket").field(&self.0.below).finish()
    }
}
