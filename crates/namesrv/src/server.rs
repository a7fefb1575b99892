//! Connections of a name server: one task for each, with limits on their number and memory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use raftmq_access::FAILED_AUTHENTICATION_PAUSE;
use raftmq_remoting::codes::request::{GET_BROKER_CLUSTER_INFO, GET_ROUTEINFO_BY_TOPIC};
use raftmq_remoting::codes::response;
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::header::CLUSTER_WITH_USERS_FIELD;
use raftmq_remoting::{Command, OtherProtocol, OtherProtocolLog, frame, signature};
use raftmq_world::{Accepted, Acceptor, Clock, Stream, World};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::address_shares::{AddressShares, Claim};
use super::handler::RequestHandler;
use super::numeric_routes::resolve_names;
use super::permissions::{self, ClusterUsers, NamesrvAccess, Verdict};
use super::translation::{AddressTranslation, translate};
use super::user_copy::UserCopy;

/// The default limit of client connections, which is a broker's. An idle connection takes about 10 KiB.
pub(super) const CLIENTS_MAX: usize = 20_000;
/// This many more connections are accepted, for the brokers themselves.
pub(super) const BROKER_CONNECTIONS_MAX: usize = 4096;
/// Limits the size of a frame to the protocol's usual maximum. A registration of 32,768 topics takes about 6 MiB.
const FRAME_BYTES_MAX: usize = frame::FRAME_LEN_MAX;
/// Frames up to this length do not count towards [`LARGE_FRAMES_BYTES`].
const SMALL_FRAME_BYTES: usize = 16 * 1024;
/// The memory for partly received frames that are longer than [`SMALL_FRAME_BYTES`], and that for unsent
/// responses. Each has a reserve of the same size.
const LARGE_FRAMES_BYTES: usize = 32 * 1024 * 1024;
/// Buffered responses are flushed once they reach this size, or when all requests received so far are answered.
const OUTPUT_FLUSH_BYTES: usize = 256 * 1024;
/// A connection without a complete request for this long is closed, as in RocketMQ.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A connection is closed if the peer takes longer than this to read its responses.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// For this long after startup, requests that need the KV configuration or the users wait for them. Clients have a longer timeout.
const KV_LOAD_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which waiting requests check if the KV configuration is loaded.
const KV_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Interval at which brokers without recent registrations are removed.
const EXPIRY_SCAN_INTERVAL: Duration = Duration::from_secs(1);

struct Server {
    network: Arc<dyn raftmq_world::Network>,
    handler: RequestHandler,
    access: Option<NamesrvAccess>,
    translation: Option<Arc<dyn AddressTranslation>>,
    route_delay: Duration,
    user_copy: UserCopy,
    clock: Arc<dyn Clock>,
    /// When the server started, on the monotonic clock.
    started: Duration,
    next_connection: AtomicU64,
    connections: AddressShares,
    input_bytes: AddressShares,
    output_bytes: AddressShares,
    /// Logs clients that do not speak the remoting protocol.
    other_protocols: OtherProtocolLog,
}

/// Accepts connections until the task is aborted, which closes them all.
pub(super) async fn run(
    acceptor: Acceptor,
    clients_max: usize,
    handler: RequestHandler,
    access: Option<NamesrvAccess>,
    translation: Option<Arc<dyn AddressTranslation>>,
    route_delay: Duration,
    world: World,
) {
    let needs_user_copy = access.as_ref().is_some_and(|access| access.users.is_none());
    let server = Arc::new(Server {
        network: world.network.clone(),
        handler,
        access,
        translation,
        route_delay,
        user_copy: UserCopy::default(),
        started: world.clock.monotonic(),
        clock: world.clock,
        next_connection: AtomicU64::new(0),
        // Brokers may have the same address as their clients, so half of their connections are open to all.
        connections: AddressShares::new(clients_max + BROKER_CONNECTIONS_MAX / 2, BROKER_CONNECTIONS_MAX / 2),
        input_bytes: AddressShares::new(LARGE_FRAMES_BYTES, LARGE_FRAMES_BYTES),
        output_bytes: AddressShares::new(LARGE_FRAMES_BYTES, LARGE_FRAMES_BYTES),
        other_protocols: OtherProtocolLog::default(),
    });
    let mut connections = JoinSet::new();
    if needs_user_copy {
        let (server, network) = (server.clone(), world.network.clone());
        connections.spawn(async move { server.user_copy.keep_current(&server.handler, network).await });
    }
    let mut scan = tokio::time::interval(EXPIRY_SCAN_INTERVAL);
    scan.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            Accepted { stream, peer, permit } = acceptor.next() => {
                let (server, network) = (server.clone(), world.network.clone());
                connections.spawn(async move {
                    let Some(_claim) = server.connections.try_claim(peer.ip(), 1, true) else {
                        let remark = "too many connections, so the name server refuses a new connection";
                        return tracing::warn!(event = "connection-limit", %peer, "{remark}");
                    };
                    let Ok(stream) = network.secure_accepted(stream, peer).await else { return };
                    if let Err(error) = server.serve(stream, peer).await {
                        tracing::debug!(%peer, error, "connection closed");
                    }
                    drop(permit);
                });
            }
            Some(_) = connections.join_next() => {}
            _ = scan.tick() => server.handler.remove_expired_members(server.now_ms()),
        }
    }
}

/// The next step of a connection after an answer.
enum Then {
    Continue,
    /// The caller has failed to authenticate.
    Pause,
    Close,
}

/// Removes a connection's registrations when its task ends, even by a panic or an abort.
struct RegistrationGuard<'a> {
    server: &'a Server,
    connection: u64,
}

impl Drop for RegistrationGuard<'_> {
    fn drop(&mut self) {
        self.server.handler.remove_connection(self.connection);
    }
}

impl Server {
    /// Returns the time on the monotonic clock, not the wall clock.
    fn now_ms(&self) -> u64 {
        u64::try_from(self.clock.monotonic().as_millis()).unwrap_or(u64::MAX)
    }

    /// Answers the requests on one connection until it ends. An error gives the reason for closing it.
    async fn serve(&self, mut stream: Stream, peer: SocketAddr) -> Result<(), String> {
        let connection = self.next_connection.fetch_add(1, Ordering::Relaxed);
        let _registered = RegistrationGuard { server: self, connection };
        let mut input = BytesMut::new();
        let mut output = BytesMut::new();
        let (mut memory, mut should_close, mut is_new) = (None, false, true);
        let mut is_stranger = self.access.is_some();
        let mut deadline = Instant::now() + IDLE_TIMEOUT;
        loop {
            let missing = frame::missing_bytes(&input).unwrap_or(0);
            input.reserve(missing.clamp(1, SMALL_FRAME_BYTES));
            let read = timeout_at(deadline, stream.read_buf(&mut input)).await.map_err(|_| "idle")?;
            if read.map_err(|error| error.to_string())? == 0 {
                return Ok(());
            }
            if is_new && let Some(client) = OtherProtocol::detect(&input) {
                self.other_protocols.log_client(&client, peer, self.now_ms());
                return refuse_other_protocol(client, &mut stream, input).await;
            }
            while let Some(frame) =
                frame::decode(&mut input, FRAME_BYTES_MAX).map_err(|error| error.to_string())?
            {
                (is_new, deadline) = (false, Instant::now() + IDLE_TIMEOUT);
                let request = Command::decode(frame).map_err(|error| error.to_string())?;
                match self.answer(connection, peer, &request, &mut output).await? {
                    Then::Continue => is_stranger &= request.is_response(),
                    Then::Close => should_close = true,
                    Then::Pause => {
                        self.write_within_share(&mut stream, peer, &mut output).await?;
                        sleep(FAILED_AUTHENTICATION_PAUSE).await;
                    }
                }
                if output.len() >= OUTPUT_FLUSH_BYTES {
                    self.write_within_share(&mut stream, peer, &mut output).await?;
                }
            }
            self.write_within_share(&mut stream, peer, &mut output).await?;
            if should_close {
                // Close the connection, because official clients switch to another name server only when their connection closes.
                return Ok(());
            }
            memory = self.reserve_memory(peer, &input, memory, is_stranger)?;
            if memory.is_none() && input.capacity() > 2 * SMALL_FRAME_BYTES {
                // Copy the little input that remains to a new buffer, which frees the memory that a large frame needed.
                input = BytesMut::from(&input[..]);
            }
        }
    }

    /// Handles a request from the connection with the id `connection`, and appends the response, if any, to `output`.
    async fn answer(
        &self,
        connection: u64,
        peer: SocketAddr,
        request: &Command,
        output: &mut BytesMut,
    ) -> Result<Then, String> {
        if request.is_response() {
            return Ok(Then::Continue);
        }
        let delay = (self.started + self.route_delay).saturating_sub(self.clock.monotonic());
        if request.code == GET_ROUTEINFO_BY_TOPIC && !delay.is_zero() {
            sleep(delay).await;
        }
        let mut verdict = self.check(peer, request);
        while (self.handler.is_waiting_for_kv(request) || matches!(verdict, Verdict::UsersUnknown))
            && self.clock.monotonic() < self.started + KV_LOAD_TIMEOUT
        {
            sleep(KV_POLL_INTERVAL).await;
            if matches!(verdict, Verdict::UsersUnknown) {
                verdict = self.check(peer, request);
            }
        }
        let (answer, then) = match verdict {
            Verdict::Allowed(audited) => {
                let mut answer = self.handler.answer(self.now_ms(), connection, request).await;
                if let Some(translation) = &self.translation {
                    translate(&**translation, peer.ip(), request.code, &mut answer);
                }
                resolve_names(&*self.network, peer.ip(), request, &mut answer).await;
                if request.code == GET_BROKER_CLUSTER_INFO
                    && request.ext.get(CLUSTER_WITH_USERS_FIELD).is_some()
                    && let Some((cluster, _)) = self.users().filter(|(_, users)| users.version() > 0)
                {
                    answer.ext.set(CLUSTER_WITH_USERS_FIELD, &cluster);
                }
                if let Some((access, caller)) = self.access.as_ref().zip(audited) {
                    let failure = answer.remark.as_deref().filter(|_| answer.code != response::SUCCESS);
                    access.control.audit.record_change(
                        caller.name(),
                        peer,
                        &signature::describe(request),
                        failure,
                    );
                }
                (
                    answer,
                    if self.handler.should_reconnect(self.now_ms(), request) {
                        Then::Close
                    } else {
                        Then::Continue
                    },
                )
            }
            Verdict::UsersUnknown => {
                let remark = "this name server cannot check logins, because it has no users yet, or no leader has \
                     confirmed its users: ask another name server";
                (Command::response_to(request, response::SYSTEM_ERROR).with_remark(remark), Then::Close)
            }
            Verdict::Refused { answer, is_authenticated } => {
                (answer, if is_authenticated { Then::Continue } else { Then::Pause })
            }
        };
        if !request.is_oneway() {
            encode_command(&answer, output).map_err(|error| error.to_string())?;
        }
        Ok(then)
    }

    fn check(&self, peer: SocketAddr, request: &Command) -> Verdict {
        let Some(access) = &self.access else { return Verdict::Allowed(None) };
        permissions::check(&access.control, self.users(), peer, request)
    }

    fn users(&self) -> Option<ClusterUsers> {
        self.access.as_ref()?.users.as_ref().map_or_else(|| self.user_copy.get(), |users| users())
    }

    /// Reserves memory for the partly received frame in `input`, reusing the permit `reserved` if it is large enough. Returns
    /// `None` for a small frame, which needs no reservation. Fails if [`LARGE_FRAMES_BYTES`] would be exceeded.
    fn reserve_memory<'a>(
        &'a self,
        peer: SocketAddr,
        input: &BytesMut,
        reserved: Option<Claim<'a>>,
        is_stranger: bool,
    ) -> Result<Option<Claim<'a>>, String> {
        let whole = input.len() + frame::missing_bytes(input).unwrap_or(0);
        if whole <= SMALL_FRAME_BYTES {
            return Ok(None);
        }
        if reserved.as_ref().is_some_and(|claim| claim.amount >= whole) {
            return Ok(reserved);
        }
        drop(reserved);
        // A caller that has not authenticated yet must leave memory for the registrations of brokers.
        // All such callers count as one holder, so that they take nothing from a user at the same address.
        let holder = if is_stranger { std::net::Ipv4Addr::UNSPECIFIED.into() } else { peer.ip() };
        let claim = self.input_bytes.try_claim(holder, whole, !is_stranger);
        claim.map(Some).ok_or_else(|| {
            format!("not enough memory for a frame of {whole} bytes while other frames are being read")
        })
    }

    /// Sends the buffered responses, unless the peer's address leaves too many others unread.
    async fn write_within_share(
        &self,
        stream: &mut Stream,
        peer: SocketAddr,
        output: &mut BytesMut,
    ) -> Result<(), String> {
        let claim = || {
            self.output_bytes
                .try_claim(peer.ip(), output.len(), true)
                .ok_or("not enough memory for responses")
        };
        let _claim = (output.len() > SMALL_FRAME_BYTES).then(claim).transpose()?;
        write(stream, output).await
    }
}

/// Answers a client that does not speak the remoting protocol, until it disconnects.
async fn refuse_other_protocol(
    mut client: OtherProtocol,
    stream: &mut Stream,
    mut input: BytesMut,
) -> Result<(), String> {
    loop {
        write(stream, &mut client.answer(&mut input)).await?;
        let read = timeout(IDLE_TIMEOUT, stream.read_buf(&mut input)).await.map_err(|_| "idle")?;
        if read.map_err(|error| error.to_string())? == 0 {
            return Ok(());
        }
    }
}

/// Sends the buffered responses and empties `output`.
async fn write(stream: &mut Stream, output: &mut BytesMut) -> Result<(), String> {
    if output.is_empty() {
        return Ok(());
    }
    let written = timeout(WRITE_TIMEOUT, stream.write_all(output)).await;
    written.map_err(|_| "the peer does not read its responses")?.map_err(|error| error.to_string())?;
    *output = BytesMut::new();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::{IpAddr, Shutdown, SocketAddr};
    use std::pin::Pin;
    use std::sync::atomic::AtomicUsize;
    use std::task::{Context, Poll};

    use raftmq_world::{Listen, Listener, Network, Socket, World};
    use tokio::io::ReadBuf;

    use super::*;
    use crate::fuzzing::InMemoryKvStore;
    use crate::{NamesrvConfig, start};

    /// Number of connections that a broker accepts by default.
    const CLIENTS: usize = 20_000;

    /// A network in which [`CLIENTS`] clients connect and send nothing.
    #[derive(Clone, Debug, Default)]
    struct SilentClients {
        accepted: Arc<AtomicUsize>,
        open: Arc<AtomicUsize>,
    }

    /// A socket that never delivers data. It decrements the count of open connections when dropped.
    #[derive(Debug)]
    struct SilentClient(Arc<AtomicUsize>);

    impl Drop for SilentClient {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
    }

    impl Network for SilentClients {
        fn listen(&self, _: SocketAddr) -> io::Result<Listener> {
            Ok(Listener::other(Box::new(self.clone())))
        }

        fn connect<'a>(
            &'a self,
            _: &'a str,
        ) -> Pin<Box<dyn Future<Output = io::Result<Stream>> + Send + 'a>> {
            Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
        }

        fn local_ip(&self, _: &str) -> Option<IpAddr> {
            None
        }
    }

    impl Listen for SilentClients {
        fn poll_accept(&self, _: &mut Context<'_>) -> Poll<io::Result<(Arc<dyn Socket>, SocketAddr)>> {
            if self.accepted.load(Ordering::Relaxed) == CLIENTS {
                return Poll::Pending;
            }
            self.open.fetch_add(1, Ordering::Relaxed);
            self.accepted.fetch_add(1, Ordering::Relaxed);
            let client: Arc<dyn Socket> = Arc::new(SilentClient(self.open.clone()));
            Poll::Ready(Ok((client, self.local_addr())))
        }

        fn local_addr(&self) -> SocketAddr {
            ([127, 0, 0, 1], 1).into()
        }
    }

    impl Socket for SilentClient {
        fn poll_read(&self, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
        fn poll_readable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
        fn poll_write(&self, _: &mut Context<'_>, _: &[u8]) -> Poll<io::Result<usize>> {
            Poll::Pending
        }
        fn poll_writable(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
            Poll::Pending
        }
        fn try_write(&self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::WouldBlock.into())
        }
        fn shut(&self, _: Shutdown) {}
    }

    #[tokio::test]
    async fn name_server_takes_as_many_clients_as_a_broker() {
        let network = SilentClients::default();
        let world = World { network: Arc::new(network.clone()), ..World::system() };
        let _namesrv =
            start(&NamesrvConfig::new(network.local_addr()), Arc::<InMemoryKvStore>::default(), &world)
                .unwrap();
        let all_came = async {
            while network.accepted.load(Ordering::Relaxed) < CLIENTS {
                tokio::task::yield_now().await;
            }
        };
        timeout(Duration::from_secs(10), all_came).await.unwrap();
        assert_eq!(network.open.load(Ordering::Relaxed), CLIENTS, "none was refused");
    }
}
