//! Runs a broker and restarts it when it ends or hangs (`raftmq supervise`).
//!
//! The supervisor owns the listening sockets for clients, and each broker process inherits them, so clients that connect during a
//! restart wait in the accept queue. A broker can also deposit file descriptors, such as client connections, which the supervisor
//! passes to the next broker process. If the broker repeatedly fails to start, the supervisor closes the sockets and the
//! deposited descriptors, so that clients turn to other nodes. Only the name server's port stays open, and the supervisor answers
//! on it.
//!
//! The Raft socket is not inherited. The broker opens it itself, so that the other members notice at once when the broker is
//! gone.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::future::pending;
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixDatagram as StdUnixDatagram};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use command_fds::{CommandFdExt, FdMapping};
use raftmq_world::{OsNetwork, World, check_program, program};
use rustix::net::sockopt::set_socket_passcred;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process};
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::process::Child;
use tokio::time::{Instant, sleep, sleep_until};

use crate::config::BrokerArgs;
use crate::supervisor::name_server_port::NameServerPort;
use crate::supervisor::occupied::{client_addresses, vip_addresses, wait_for_addresses};
use crate::supervisor::signals::{Signals, stop_time};
use crate::supervisor::watchdog::{
    ALIVE, EXTEND_TIMEOUT_US, FD_NAME, FD_STORE, FD_STORE_REMOVE, PARENT_VARIABLE, READY, STOPPING,
    STORED_FDS_MAX, STORED_FDS_MAX_VARIABLE,
};

/// The exit status for invalid settings or flags, after which systemd does not restart a node.
pub(crate) const INVALID_SETTINGS_STATUS: u8 = 2;
/// The number of the first inherited descriptor, `SD_LISTEN_FDS_START` in systemd.
const FIRST_INHERITED_FD: i32 = 3;
/// The name that listening sockets get in `LISTEN_FDNAMES`.
const LISTENER_FD_NAME: &str = "listener";
/// A broker that runs at least this long resets the restart backoff.
const STABLE_RUN_TIME: Duration = Duration::from_secs(10);
/// The pause before the second restart in a row; the first is immediate. The pause then doubles up to `RESTART_PAUSE_MAX`.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(5);
/// After this many failed starts in a row, the supervisor closes the client sockets, so that clients turn to other nodes.
const FAILED_STARTS_MAX: u32 = 2;
/// The time limit for a stopping broker that does not report the time it needs.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(clap::Args, Clone, Debug)]
pub(crate) struct SuperviseArgs {
    /// Kill and restart the node if it shows no sign of life for this many milliseconds. This check begins only after the
    /// node has started to serve clients
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(100..))]
    pub(crate) watchdog_ms: u64,
    /// The flags of `raftmq broker`
    #[arg(last = true, value_name = "BROKER FLAGS")]
    pub(crate) broker: Vec<OsString>,
}

/// Keeps a broker running until a signal stops the broker and the supervisor. `broker` holds the settings that its flags give.
///
/// # Errors
/// An address is in use, the first start of the broker fails, or the broker fails while it is being stopped.
pub(crate) async fn run(args: &SuperviseArgs, broker: &BrokerArgs) -> anyhow::Result<()> {
    let mut signals = Signals::new()?;
    let world = World::system();
    let addresses = client_addresses(broker);
    tokio::select! {
        // If an earlier supervisor was killed, its broker dies with it, but its addresses are free only a moment later.
        free = wait_for_addresses(&addresses, stop_time(broker.drain), &world) => free?,
        name = signals.next() => bail!("{name} while starting"),
    }
    let mut launcher = Launcher {
        program: program().context("find the running program")?,
        args,
        sockets: listen_for_clients(broker)?,
        // With port 0 the broker picks a free port itself, so the supervisor cannot open it in advance.
        name_server: broker
            .namesrv_listen
            .filter(|address| address.port() > 0)
            .map(NameServerPort::open)
            .transpose()?,
        stored_fds: BTreeMap::new(),
        world,
    };
    let mut has_ever_served = false;
    // The number of consecutive brokers that ended before they served.
    let mut failed_starts = 0;
    let mut pause = Duration::ZERO;
    loop {
        let started = Instant::now();
        failed_starts += 1;
        match launcher.start() {
            Ok(broker_process) => {
                let exit = launcher.wait(broker_process, &mut signals).await?;
                if exit.was_asked_to_stop {
                    ensure!(exit.status.success(), "the broker ended with {}", exit.status);
                    return Ok(());
                }
                if exit.has_served {
                    (has_ever_served, failed_starts) = (true, 0);
                    launcher.open_sockets(broker);
                }
                // A broker learns only after its start that its archive is wrong.
                let is_refused =
                    exit.has_served && exit.status.code() == Some(INVALID_SETTINGS_STATUS.into());
                if is_refused || !has_ever_served && exit.status.code().is_some() {
                    bail!("the broker cannot start: {}", exit.status);
                }
                // A signal to the broker alone is the way to start a new release.
                if exit.status.success() {
                    tracing::info!("the broker has stopped, because a signal was sent directly to it");
                } else {
                    tracing::warn!(
                        event = "broker-restarted",
                        "the broker has ended unexpectedly: {}",
                        exit.status
                    );
                }
            }
            // The binary may be in the middle of an upgrade, so the supervisor tries again.
            Err(error) if has_ever_served => {
                tracing::error!(event = "host-setup", "the broker cannot be started: {error:#}")
            }
            Err(error) => return Err(error),
        }
        if started.elapsed() >= STABLE_RUN_TIME {
            pause = Duration::ZERO;
        }
        if failed_starts == FAILED_STARTS_MAX {
            tracing::warn!(
                event = "broker-restarted",
                "the broker repeatedly fails to start; closing the client sockets, so that clients use other brokers"
            );
            launcher.close_sockets();
        }
        if failed_starts >= FAILED_STARTS_MAX
            && let Some(port) = &mut launcher.name_server
        {
            port.start_fallback(&broker.security, &launcher.world);
        }
        tracing::info!(?pause, "restarting the broker");
        tokio::select! {
            () = sleep(pause) => {}
            name = signals.next() => {
                tracing::info!(signal = name, "stopping while no broker runs");
                return Ok(());
            }
        }
        pause = (pause * 2).clamp(RESTART_PAUSE_MIN, RESTART_PAUSE_MAX);
    }
}

/// Opens the listening sockets that the broker inherits, except the name server's, which `NameServerPort` owns. Addresses with
/// port 0 are left for the broker to open.
fn listen_for_clients(broker: &BrokerArgs) -> anyhow::Result<Vec<OwnedFd>> {
    let is_inheritable = |address: &SocketAddr| address.port() > 0 && Some(*address) != broker.namesrv_listen;
    let addresses = client_addresses(broker).into_iter().filter(is_inheritable);
    let listen = |address: SocketAddr| {
        OsNetwork.listener_to_inherit(address).with_context(|| format!("listen on {address}"))
    };
    let mut sockets = addresses.map(listen).collect::<anyhow::Result<Vec<_>>>()?;
    // The broker reports a VIP port that is taken.
    sockets.extend(vip_addresses(broker).into_iter().flat_map(listen));
    Ok(sockets)
}

type StoredFds = BTreeMap<String, OwnedFd>;

/// Returns the maximum number of descriptors that the supervisor stores. It is at most a quarter of the limit on open files,
/// because passing descriptors on duplicates each of them, and the broker needs descriptors of its own.
fn stored_fds_max() -> usize {
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    files.map_or(STORED_FDS_MAX, |files| STORED_FDS_MAX.min(files / 4))
}

/// Starts brokers, and holds the resources that pass from one to the next.
struct Launcher<'a> {
    /// The path of the program. It is resolved at each start, so that a new release is used once it is installed there.
    program: PathBuf,
    args: &'a SuperviseArgs,
    /// The listening sockets for clients. Empty after repeated failed starts, so that clients turn to other nodes.
    sockets: Vec<OwnedFd>,
    /// The port of the broker's name server, if it has one.
    name_server: Option<NameServerPort>,
    /// The file descriptors that broker processes have deposited for their successors, by name.
    stored_fds: StoredFds,
    world: World,
}

impl Launcher<'_> {
    /// Closes the clients' sockets and connections, so that clients use other brokers.
    fn close_sockets(&mut self) {
        self.sockets.clear();
        self.stored_fds.clear();
    }

    /// Opens the clients' sockets if they are closed, so that clients wait for the next broker.
    fn open_sockets(&mut self, broker: &BrokerArgs) {
        if self.sockets.is_empty() {
            match listen_for_clients(broker) {
                Ok(sockets) => self.sockets = sockets,
                Err(error) => tracing::warn!(
                    event = "host-setup",
                    "cannot open the client sockets; clients are refused until the broker has started: {error:#}"
                ),
            }
        }
    }

    /// Waits until the broker has ended. Once the broker has run for a while, the supervisor's own name server stops.
    async fn wait(&mut self, broker: Broker, signals: &mut Signals) -> anyhow::Result<BrokerExit> {
        let Self { stored_fds, name_server, .. } = self;
        let exit = broker.wait(signals, stored_fds);
        let fallback_stop = async {
            if let Some(port) = name_server {
                port.stop_fallback().await;
            }
        };
        tokio::pin!(exit);
        tokio::select! {
            exit_result = &mut exit => exit_result,
            () = fallback_stop => exit.await,
        }
    }

    fn start(&self) -> anyhow::Result<Broker> {
        let name = format!("raftmq-{}-{:016x}", self.world.process_id, self.world.random.number());
        let address = UnixAddr::from_abstract_name(&name)
            .context("create the address for the broker's notifications")?;
        let notify_socket = StdUnixDatagram::bind_addr(&address).context("open the notification socket")?;
        notify_socket.set_nonblocking(true).context("open the notification socket")?;
        set_socket_passcred(&notify_socket, true).context("request the sender of each notification")?;
        let watchdog = Duration::from_millis(self.args.watchdog_ms);
        let mut command = Command::new(&self.program);
        command.arg("broker").args(&self.args.broker);
        let name_server = self.name_server.iter().map(NameServerPort::socket);
        let inherited = self.sockets.iter().chain(name_server).map(|socket| (LISTENER_FD_NAME, socket));
        let inherited =
            inherited.chain(self.stored_fds.iter().map(|(name, descriptor)| (&name[..], descriptor)));
        let (names, inherited): (Vec<_>, Vec<_>) = inherited.unzip();
        // LISTEN_PID is left unset because the broker's process id is not known yet. Without it, any process may use the
        // inherited sockets.
        command.env("LISTEN_FDS", inherited.len().to_string()).env_remove("LISTEN_PID");
        command
            .env("LISTEN_FDNAMES", names.join(":"))
            .env(STORED_FDS_MAX_VARIABLE, stored_fds_max().to_string());
        command.env("NOTIFY_SOCKET", format!("@{name}"));
        command.env("WATCHDOG_USEC", watchdog.as_micros().to_string()).env_remove("WATCHDOG_PID");
        command.env(PARENT_VARIABLE, self.world.process_id.to_string());
        // With a process group of its own, the broker gets no signals from the terminal. The supervisor forwards them.
        command.process_group(0);
        let mapping = |(inherited, child_fd): (&OwnedFd, i32)| {
            Ok(FdMapping { parent_fd: inherited.try_clone()?, child_fd })
        };
        let mappings: io::Result<Vec<_>> =
            inherited.into_iter().zip(FIRST_INHERITED_FD..).map(mapping).collect();
        command.fd_mappings(mappings.context("pass the sockets on")?)?;
        let child =
            check_program(&self.program).and_then(|()| tokio::process::Command::from(command).spawn());
        let child = child.with_context(|| format!("start {}", self.program.display()))?;
        let pid =
            child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("it has no process id")?;
        tracing::info!(pid = pid.as_raw_nonzero(), "started the broker");
        let notify_socket = UnixDatagram::from_std(notify_socket).context("open the notification socket")?;
        Ok(Broker {
            child,
            pid,
            notify_socket,
            watchdog,
            phase: Phase::Starting,
            deadline: None,
            stop_requests: 0,
        })
    }
}

/// A message that a broker sends to the supervisor (`sd_notify`).
struct Notification {
    text: String,
    descriptor: Option<OwnedFd>,
}

impl Notification {
    /// Receives the next message from the given process without blocking. Messages of other processes are ignored.
    fn receive(socket: &impl AsFd, sender: Pid) -> io::Result<Self> {
        loop {
            let mut buffer = [0; 1024];
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1), ScmCredentials(1))];
            let mut ancillary = RecvAncillaryBuffer::new(&mut space);
            let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT;
            let received = recvmsg(socket, &mut [IoSliceMut::new(&mut buffer)], &mut ancillary, flags)?;
            let (mut sender_pid, mut descriptor) = (None, None);
            for message in ancillary.drain() {
                match message {
                    RecvAncillaryMessage::ScmRights(mut descriptors) => descriptor = descriptors.next(),
                    RecvAncillaryMessage::ScmCredentials(process) => sender_pid = Some(process.pid),
                    _ => {}
                }
            }
            if sender_pid == Some(sender) {
                let text = String::from_utf8_lossy(&buffer[..received.bytes]).into_owned();
                return Ok(Self { text, descriptor });
            }
        }
    }

    /// Stores or removes a file descriptor if the broker's message requests that.
    fn apply(self, stored_fds: &mut StoredFds) {
        let mut lines = self.text.lines();
        let (command, name) = (lines.next(), lines.next().and_then(|word| word.strip_prefix(FD_NAME)));
        match (command, name, self.descriptor) {
            (Some(FD_STORE), Some(name), Some(descriptor)) if stored_fds.len() < stored_fds_max() => {
                stored_fds.insert(name.to_owned(), descriptor);
            }
            (Some(FD_STORE_REMOVE), Some(name), _) => drop(stored_fds.remove(name)),
            _ => {}
        }
    }
}

/// A running broker process.
struct Broker {
    child: Child,
    pid: Pid,
    notify_socket: UnixDatagram,
    /// A serving broker is killed if it sends no sign of life for this long.
    watchdog: Duration,
    phase: Phase,
    /// The time at which the broker is killed, unless a notification arrives earlier.
    deadline: Option<Instant>,
    /// The number of requests to stop that the broker has received.
    stop_requests: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The broker may have to read a long log, so there is no time limit.
    Starting,
    Serving,
    Stopping,
}

struct BrokerExit {
    status: ExitStatus,
    has_served: bool,
    was_asked_to_stop: bool,
}

impl Broker {
    /// Waits until the broker has ended.
    async fn wait(mut self, signals: &mut Signals, stored_fds: &mut StoredFds) -> anyhow::Result<BrokerExit> {
        let mut has_served = false;
        loop {
            let deadline = self.deadline;
            let overdue = async move {
                match deadline {
                    Some(deadline) => sleep_until(deadline).await,
                    None => pending().await,
                }
            };
            tokio::select! {
                // Poll the branches in order, so that a notification that is already queued takes precedence over an expired
                // deadline.
                biased;
                status = self.child.wait() => {
                    let status = status.context("wait for the broker")?;
                    while let Ok(notification) = Notification::receive(&self.notify_socket, self.pid) {
                        notification.apply(stored_fds);
                    }
                    return Ok(BrokerExit { status, has_served, was_asked_to_stop: self.stop_requests > 0 });
                }
                notification = self.notify_socket.async_io(Interest::READABLE, || Notification::receive(&self.notify_socket, self.pid)) => {
                    let notification = notification.context("read a notification of the broker")?;
                    notification.text.lines().for_each(|line| self.handle_notification(line));
                    notification.apply(stored_fds);
                    has_served |= self.phase == Phase::Serving;
                }
                name = signals.next() => self.stop(name)?,
                () = overdue => {
                    match self.phase {
                        Phase::Serving => tracing::error!(event = "broker-restarted", "no sign of life from the broker for {:?}; killing it", self.watchdog),
                        _ => tracing::error!(event = "broker-restarted", "the broker has not stopped in time; killing it"),
                    }
                    self.kill()?;
                }
            }
        }
    }

    fn handle_notification(&mut self, line: &str) {
        if let Some(time) = line.strip_prefix(EXTEND_TIMEOUT_US).and_then(|time| time.parse().ok())
            && self.phase == Phase::Stopping
        {
            self.deadline = Some(Instant::now() + Duration::from_micros(time));
            return;
        }
        match (line, self.phase) {
            (READY, _) => self.enter_phase(Phase::Serving),
            (ALIVE, Phase::Serving) => self.enter_phase(Phase::Serving),
            (STOPPING, _) => self.enter_phase(Phase::Stopping),
            _ => {}
        }
    }

    fn enter_phase(&mut self, phase: Phase) {
        self.phase = phase;
        self.deadline = match phase {
            Phase::Starting => None,
            Phase::Serving => Some(Instant::now() + self.watchdog),
            Phase::Stopping => Some(Instant::now() + STOP_TIMEOUT),
        };
    }

    /// Handles a stop signal to the supervisor. On the first, the broker drains its clients and stops; on the second, it cuts the
    /// drain short; on the third, it is killed.
    fn stop(&mut self, signal: &str) -> anyhow::Result<()> {
        self.stop_requests += 1;
        // The kernel merges two pending signals of the same kind, so the second request uses a different signal.
        let forwarded = match self.stop_requests {
            1 => Signal::TERM,
            2 => Signal::INT,
            _ => {
                tracing::warn!(signal, "the broker was already stopping; killing it");
                return self.kill();
            }
        };
        tracing::info!(signal, "stopping the broker");
        // A starting broker has no deadline, so it gets one now. A serving broker is still covered by its watchdog deadline.
        if self.phase == Phase::Starting {
            self.enter_phase(Phase::Stopping);
        }
        kill_process(self.pid, forwarded).context("stop the broker")
    }

    fn kill(&mut self) -> anyhow::Result<()> {
        self.deadline = None;
        self.child.start_kill().context("kill the broker")
    }
}
