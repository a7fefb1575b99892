//! Notifies the service manager or supervisor when this process is ready and when it is stopping, and sends regular signs of life
//! to show that it does not hang. The protocol is systemd's `sd_notify`. Without a supervisor nothing is sent.
//!
//! The process counts as hung if a network thread is stuck in one task. A thread that waits for a disk is exempt, because a
//! restart would not repair the disk. Raft's main task is not checked, as it may be waiting for a sync, or for another member to
//! repair the log.

use std::env;
use std::ffi::OsStr;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use raftmq_world::{FdStore, Next, Step, World, close_unclaimed, preserve_connections, waits_for_disk};
use rustix::net::{
    SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, sendmsg_addr, sendto,
};
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use tokio::runtime::{Handle, RuntimeMetrics};

/// The name of the tokio worker threads, called network threads here. A single-threaded runtime runs on the main thread instead,
/// which keeps its own name.
pub(crate) const NETWORK_THREAD: &str = "network";
/// The environment variable with the process id of the supervisor. This process ends when the supervisor does.
pub(crate) const PARENT_VARIABLE: &str = "RAFTMQ_SUPERVISOR";

/// Tells the supervisor that this process has finished starting.
pub(crate) const READY: &str = "READY=1";
/// Tells the supervisor that this process has begun to shut down.
pub(crate) const STOPPING: &str = "STOPPING=1";
/// The prefix of the line that tells the supervisor how many µs this process may still need to stop.
pub(crate) const EXTEND_TIMEOUT_US: &str = "EXTEND_TIMEOUT_USEC=";
/// The heartbeat that tells the supervisor that this process is not hanging.
pub(crate) const ALIVE: &str = "WATCHDOG=1";
/// Asks the supervisor to keep the attached file descriptor for this process's successor. An `FD_NAME` line follows it.
pub(crate) const FD_STORE: &str = "FDSTORE=1";
/// Asks the supervisor to close the stored descriptors named by the `FD_NAME` line that follows.
pub(crate) const FD_STORE_REMOVE: &str = "FDSTOREREMOVE=1";
/// The prefix of the line that gives a descriptor's name.
pub(crate) const FD_NAME: &str = "FDNAME=";
/// The environment variable with the maximum number of descriptors that the supervisor will store.
pub(crate) const STORED_FDS_MAX_VARIABLE: &str = "FDSTORE";
/// This process stores at most this many descriptors with the supervisor. Each adds a name to the next process's environment, and
/// each connection needs a few KiB of saved state.
pub(crate) const STORED_FDS_MAX: usize = 4096;

/// The number of signs of life sent per watchdog timeout. Sending several means that a single late one does no harm.
const REPORTS_PER_TIMEOUT: u32 = 4;
/// The time limit for sending a message to a supervisor that reads slowly.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for sending a message about file descriptors to the supervisor. It is short because threads that serve clients
/// send these messages. When many clients connect at once, the socket's buffer absorbs some of the burst.
const FD_STORE_TIMEOUT: Duration = Duration::from_millis(5);

/// Sends messages to the supervisor, if there is one.
pub(crate) struct SupervisorNotifier(Option<Arc<NotifySocket>>);

impl SupervisorNotifier {
    /// Connects to the supervisor that the environment variables name. From now on the supervisor gets signs of life as long as
    /// no network thread hangs.
    ///
    /// # Errors
    /// The supervisor has already ended, or its socket cannot be used.
    pub(crate) fn from_env(world: &World) -> anyhow::Result<Self> {
        if let Ok(parent) = env::var(PARENT_VARIABLE) {
            end_with_parent(&parent)?;
        }
        let Some(name) = env::var_os("NOTIFY_SOCKET") else { return Ok(Self(None)) };
        let notify_socket =
            Arc::new(NotifySocket::new(&name).with_context(|| format!("NOTIFY_SOCKET={}", name.display()))?);
        // One descriptor is reserved for the file that passes the state of the connections to the next process.
        if let Some(connections @ 1..) = env_number(STORED_FDS_MAX_VARIABLE).map(|all| all.saturating_sub(1))
        {
            let connections = usize::try_from(connections).unwrap_or(usize::MAX);
            if let Err(error) = preserve_connections(notify_socket.clone(), connections.min(STORED_FDS_MAX)) {
                tracing::warn!(%error, "cannot preserve client connections; they close if this process crashes");
            }
        }
        if let Some(time) = watchdog_time(world.process_id) {
            let network = NetworkThreads { metrics: Handle::current().metrics(), last_activity: Vec::new() };
            let reporter = WatchdogReporter {
                notify_socket: notify_socket.clone(),
                network,
                interval: time / REPORTS_PER_TIMEOUT,
            };
            world.threads.start("raftmq-watchdog", Box::new(reporter)).context("start a thread")?;
        }
        Ok(Self(Some(notify_socket)))
    }

    /// Reports that the process serves clients. Also closes inherited connections that no server has taken over, and logs a
    /// warning for each inherited listening socket that is unused.
    pub(crate) fn notify_ready(&self) {
        close_unclaimed();
        for address in raftmq_world::unused_listeners() {
            tracing::warn!(event = "host-setup", %address, "inherited a socket for an address that this node does not serve; clients that connect to \
                 that address get no answer");
        }
        self.send(READY);
    }

    /// Reports that the process is stopping and will have exited after `within` at the latest.
    pub(crate) fn notify_stopping(&self, within: Duration) {
        self.send(&format!("{STOPPING}\n{EXTEND_TIMEOUT_US}{}", within.as_micros()));
    }

    fn send(&self, message: &str) {
        if let Some(notify_socket) = &self.0 {
            notify_socket.send(message);
        }
    }
}

/// The connection to the supervisor's notification socket.
#[derive(Debug)]
struct NotifySocket {
    socket: UnixDatagram,
    /// The socket for messages about stored descriptors, which has the short write timeout `FD_STORE_TIMEOUT`.
    fd_store_socket: UnixDatagram,
    address: SocketAddrUnix,
}

impl NotifySocket {
    fn new(name: &OsStr) -> io::Result<Self> {
        // A leading `@` denotes an address in Linux's abstract socket namespace rather than a path.
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddrUnix::new_abstract_name(name)?,
            None => SocketAddrUnix::new(name.as_bytes())?,
        };
        let socket = |timeout| {
            let socket = UnixDatagram::unbound()?;
            socket.set_write_timeout(Some(timeout))?;
            io::Result::Ok(socket)
        };
        Ok(Self { socket: socket(SEND_TIMEOUT)?, fd_store_socket: socket(FD_STORE_TIMEOUT)?, address })
    }

    fn send(&self, message: &str) {
        if let Err(error) = sendto(&self.socket, message.as_bytes(), SendFlags::NOSIGNAL, &self.address) {
            tracing::warn!(%error, "cannot send to the supervisor: {message}");
        }
    }
}

impl FdStore for NotifySocket {
    fn add(&self, name: &str, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let message = format!("{FD_STORE}\n{FD_NAME}{name}");
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        let descriptors = [descriptor];
        ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
        let payload = [IoSlice::new(message.as_bytes())];
        sendmsg_addr(&self.fd_store_socket, &self.address, &payload, &mut ancillary, SendFlags::NOSIGNAL)?;
        Ok(())
    }

    fn remove(&self, name: &str) {
        let message = format!("{FD_STORE_REMOVE}\n{FD_NAME}{name}");
        // If the message is lost, the supervisor holds a closed connection until its descriptor name is reused for another
        // connection.
        let _ = sendto(&self.fd_store_socket, message.as_bytes(), SendFlags::NOSIGNAL, &self.address);
    }
}

/// Asks the kernel to kill this process when its parent ends, because nobody else would restart or stop it.
fn end_with_parent(parent: &str) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .context("request a signal at the end of the supervisor")?;
    let is_parent_alive = getppid().map(Pid::as_raw_nonzero).is_some_and(|pid| pid.to_string() == parent);
    ensure!(is_parent_alive, "the supervisor with process id {parent} ({PARENT_VARIABLE}) has ended");
    Ok(())
}

/// Reads a number from an environment variable.
fn env_number(name: &str) -> Option<u64> {
    env::var(name).ok()?.parse().ok()
}

/// Returns the time without a sign of life after which the supervisor kills this process, if it has such a limit.
fn watchdog_time(process_id: u32) -> Option<Duration> {
    let is_for_this_process = env_number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(process_id));
    env_number("WATCHDOG_USEC").filter(|time| is_for_this_process && *time > 0).map(Duration::from_micros)
}

/// A background worker that regularly sends a sign of life, unless a network thread hangs.
struct WatchdogReporter {
    notify_socket: Arc<NotifySocket>,
    network: NetworkThreads,
    interval: Duration,
}

impl Step for WatchdogReporter {
    fn step(&mut self) -> Next {
        if !self.network.has_stuck_thread() || waits_for_disk(NETWORK_THREAD) {
            self.notify_socket.send(ALIVE);
        } else {
            tracing::warn!("a network thread has been busy with a single task for {:?}", self.interval);
        }
        Next::WaitFor(self.interval)
    }
}

/// The network threads of the tokio runtime.
struct NetworkThreads {
    metrics: RuntimeMetrics,
    /// The state of each thread at the last check: the number of times that it went to sleep or woke up, and its total busy time.
    last_activity: Vec<(u64, Duration)>,
}

impl NetworkThreads {
    /// Returns true if a thread has been busy with the same task since the last check.
    fn has_stuck_thread(&mut self) -> bool {
        let metrics = &self.metrics;
        let thread_activity =
            |thread| (metrics.worker_park_unpark_count(thread), metrics.worker_total_busy_duration(thread));
        let activity: Vec<_> = (0..metrics.num_workers()).map(thread_activity).collect();
        // The counter goes up each time the thread parks or unparks, so it is even while the thread is awake.
        let is_awake = |(changes, _): &(u64, Duration)| changes % 2 == 0;
        let is_stuck =
            activity.iter().zip(&self.last_activity).any(|(now, before)| now == before && is_awake(now));
        self.last_activity = activity;
        is_stuck
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::runtime::Builder;

    use super::*;

    #[test]
    fn stuck_thread_is_found_among_others() {
        for (mut builder, threads) in [(Builder::new_current_thread(), 1), (Builder::new_multi_thread(), 3)] {
            let runtime = builder.worker_threads(threads).enable_all().build().unwrap();
            let mut network = NetworkThreads { metrics: runtime.metrics(), last_activity: Vec::new() };
            let (begun, begins) = mpsc::channel();
            let (end, ends) = mpsc::channel::<()>();
            let running = std::thread::spawn(move || {
                runtime.block_on(async {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    let stays = async move {
                        begun.send(()).unwrap();
                        ends.recv().unwrap();
                    };
                    tokio::spawn(stays).await.unwrap();
                });
            });
            begins.recv().unwrap();
            network.has_stuck_thread();
            // Retry for a while, because the runtime's other threads might not have parked yet.
            assert!((0..1000).any(|_| {
                std::thread::sleep(Duration::from_millis(1));
                network.has_stuck_thread()
            }));
            end.send(()).unwrap();
            running.join().unwrap();
        }
    }

    #[tokio::test]
    async fn active_thread_is_not_stuck() {
        let mut network = NetworkThreads { metrics: Handle::current().metrics(), last_activity: Vec::new() };
        for _ in 0..5 {
            assert!(!network.has_stuck_thread());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
