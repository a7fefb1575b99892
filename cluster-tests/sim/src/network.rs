//! The simulated network: connections between hosts that deliver bytes in order, with a delay for each direction.
//!
//! For programs a connection behaves like TCP. No bytes are lost within it: while a direction is cut, they wait until it is
//! restored. A program only notices silence, the end of the stream, or a reset.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Shutdown, SocketAddr};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_world::{KeepAlive, Listen, Listener, Network, Random, Socket, Stream};
use tokio::io::ReadBuf;

use crate::time::HostClock;

/// The number of a host, from 0.
pub type HostId = usize;

/// The send window: a writer blocks once this many of its bytes are in transit or not yet read by the peer.
const WINDOW_BYTES: usize = 256 * 1024;
/// The listen backlog: new connections are refused while this many wait to be accepted.
const ACCEPT_QUEUE_MAX: usize = 1024;
/// The first port that is assigned automatically, to outgoing connections and to listeners on port 0.
const EPHEMERAL_PORT_MIN: u16 = 32_768;
/// The interval at which the directions without due data are visited, to send their keepalive probes and to remove closed ones.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);

/// The conditions of one direction between two hosts.
#[derive(Clone, Copy, Debug)]
pub struct LinkConditions {
    /// The shortest delay.
    pub delay_min: Duration,
    /// The longest delay.
    pub delay_max: Duration,
    /// True if nothing is delivered.
    pub is_cut: bool,
}

impl Default for LinkConditions {
    fn default() -> Self {
        Self { delay_min: Duration::from_micros(100), delay_max: Duration::from_micros(1500), is_cut: false }
    }
}

/// Counters of the whole network.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetworkCounts {
    /// Connections that were established.
    pub connections: u64,
    /// Bytes that were delivered.
    pub bytes: u64,
    /// Connections that were reset.
    pub resets: u64,
}

/// The network that connects all hosts. Clones share it.
#[derive(Clone)]
pub struct SimulatedNetwork(Arc<Mutex<NetworkState>>);

impl fmt::Debug for SimulatedNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SimulatedNetwork")
    }
}

struct NetworkState {
    random: Random,
    /// The current simulated time.
    now: Duration,
    /// The links whose conditions differ from the default.
    links: BTreeMap<(HostId, HostId), LinkConditions>,
    hosts: BTreeMap<HostId, HostState>,
    /// Every direction of every connection, by its id.
    directions: BTreeMap<u64, Direction>,
    /// The ids of the directions with pieces in flight, each with a time before which none of its pieces is due.
    in_transit: BTreeMap<u64, Duration>,
    /// The time at which all directions are visited next.
    next_sweep: Duration,
    pending_connections: BTreeMap<u64, PendingConnection>,
    next_id: u64,
    counts: NetworkCounts,
    /// For each host, the time of its last network activity: a delivery in either direction, a new connection or a reset.
    last_events: Vec<Duration>,
}

#[derive(Default)]
struct HostState {
    up: bool,
    /// The number of processes that have run on the host. It identifies the current process; network operations of earlier ones
    /// fail.
    incarnation: u64,
    listeners: BTreeMap<u16, ListenerState>,
    next_port: u16,
}

impl HostState {
    /// Assigns a port. After the last one, the ports are used again.
    fn take_port(&mut self) -> u16 {
        let port = self.next_port;
        self.next_port = port.checked_add(1).unwrap_or(EPHEMERAL_PORT_MIN);
        port
    }
}

#[derive(Default)]
struct ListenerState {
    /// Established connections: the ids of the directions that the accepting side reads and writes, and the address of the peer.
    accept_queue: VecDeque<(u64, u64, SocketAddr)>,
    waker: Option<Waker>,
}

/// One direction of a connection.
struct Direction {
    from: HostId,
    to: HostId,
    /// The id of the opposite direction.
    opposite: u64,
    in_flight: VecDeque<(Duration, StreamPiece)>,
    in_flight_bytes: usize,
    arrived: VecDeque<u8>,
    /// True once the writer has closed the direction.
    ended: bool,
    end_arrived: bool,
    /// True once the connection was reset.
    reset: bool,
    reader_gone: bool,
    keep_alive: Option<KeepAliveState>,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The keepalive state of a direction whose writer wants to detect a dead peer.
#[derive(Clone, Copy)]
struct KeepAliveState {
    settings: KeepAlive,
    /// The last time at which something was delivered to the peer or a probe was sent.
    last: Duration,
    /// The time since which sent data has not been delivered.
    stalled_since: Option<Duration>,
}

impl KeepAliveState {
    /// Returns two values: true if a probe has to be sent now, and true if the peer counts as dead. `is_in_flight` says whether
    /// sent data is still undelivered.
    fn check(&mut self, now: Duration, is_in_flight: bool) -> (bool, bool) {
        if is_in_flight {
            let since = *self.stalled_since.get_or_insert(now);
            return (false, now >= since + self.settings.timeout());
        }
        self.stalled_since = None;
        let sends_probe = now >= self.last + self.settings.after;
        if sends_probe {
            self.last = now;
        }
        (sends_probe, false)
    }
}

/// Something in transit in one direction of a connection: data, the end of the stream (FIN), or a reset (RST).
enum StreamPiece {
    Bytes(Vec<u8>),
    End,
    /// The reset of the connection, because the other side no longer exists.
    Reset,
}

struct PendingConnection {
    from: HostId,
    to: SocketAddr,
    local: SocketAddr,
    /// The time at which the connection request arrives at its target, and afterwards the time at which the answer arrives.
    due: Duration,
    outcome: Option<io::Result<(u64, u64)>>,
    answered: bool,
    waker: Option<Waker>,
}

/// Each program gets a host of its own, and some scenarios start one for every request.
const FIRST_HOST_IP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);

/// Returns the address of a host.
pub fn host_ip(host: HostId) -> IpAddr {
    IpAddr::V4(Ipv4Addr::from_bits(FIRST_HOST_IP.to_bits() + host as u32))
}

fn host_of(ip: IpAddr) -> Option<HostId> {
    match ip {
        IpAddr::V4(ip) if matches!(ip.octets(), [10, 0, ..]) => {
            ip.to_bits().checked_sub(FIRST_HOST_IP.to_bits()).map(|host| host as HostId)
        }
        _ => None,
    }
}

impl SimulatedNetwork {
    /// Creates a network without hosts.
    pub fn new(random: Random) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            random,
            now: Duration::ZERO,
            links: BTreeMap::new(),
            hosts: BTreeMap::new(),
            directions: BTreeMap::new(),
            in_transit: BTreeMap::new(),
            next_sweep: Duration::ZERO,
            pending_connections: BTreeMap::new(),
            next_id: 1,
            counts: NetworkCounts::default(),
            last_events: Vec::new(),
        })))
    }

    /// Connects a new process of a host to the network.
    pub fn connect_host(&self, host: HostId, clock: Arc<HostClock>) -> HostNetwork {
        let mut state = self.0.lock();
        let entry = state.hosts.entry(host).or_default();
        entry.up = true;
        entry.incarnation += 1;
        entry.next_port = EPHEMERAL_PORT_MIN;
        entry.listeners.clear();
        HostNetwork { fabric: self.clone(), host, life: entry.incarnation, clock }
    }

    /// Disconnects a host whose process has ended. Its peers get a connection reset, unless `silently` is set, which simulates a
    /// power loss.
    pub fn end_host_process(&self, host: HostId, silently: bool) {
        let mut state = self.0.lock();
        let Some(entry) = state.hosts.get_mut(&host) else { return };
        entry.up = false;
        entry.listeners.clear();
        let direction_ids: Vec<u64> = state
            .directions
            .iter()
            .filter(|(_, direction)| direction.from == host)
            .map(|(id, _)| *id)
            .collect();
        for id in direction_ids {
            state.end_direction(id, silently);
        }
        state.pending_connections.retain(|_, connecting| connecting.from != host);
    }

    /// Sets the conditions of one direction between two hosts.
    pub fn set_link(&self, from: HostId, to: HostId, conditions: LinkConditions) {
        let mut state = self.0.lock();
        state.links.insert((from, to), conditions);
        if !conditions.is_cut {
            state.resume_link(from, to);
        }
    }

    /// Returns the conditions of one direction between two hosts.
    pub fn link(&self, from: HostId, to: HostId) -> LinkConditions {
        self.0.lock().link(from, to)
    }

    /// Resets all connections between two hosts.
    pub fn reset_connections(&self, one: HostId, other: HostId) {
        let mut state = self.0.lock();
        let pair = [(one, other), (other, one)];
        let between: Vec<u64> = state
            .directions
            .iter()
            .filter(|(_, direction)| pair.contains(&(direction.from, direction.to)) && !direction.reset)
            .map(|(id, _)| *id)
            .collect();
        for id in between {
            state.reset_now(id);
        }
    }

    /// Returns the numbers of connections, bytes and resets in the whole network.
    pub fn counts(&self) -> NetworkCounts {
        self.0.lock().counts
    }

    /// Returns the time of the host's last network activity: a delivery in either direction, a new connection or a reset.
    pub fn last_event(&self, host: HostId) -> Duration {
        self.0.lock().last_events.get(host).copied().unwrap_or_default()
    }

    /// Advances the network's time and delivers everything that is due.
    pub fn advance(&self, now: Duration) {
        let mut wake = Vec::new();
        {
            let mut state = self.0.lock();
            state.now = now;
            let due = state.due_directions();
            if !due.is_empty() {
                state.deliver_due_pieces(&due, &mut wake);
            }
            state.connect(&mut wake);
        }
        wake.into_iter().for_each(Waker::wake);
    }
}

impl NetworkState {
    fn link(&self, from: HostId, to: HostId) -> LinkConditions {
        self.links.get(&(from, to)).copied().unwrap_or_default()
    }

    fn is_up(&self, host: HostId) -> bool {
        self.hosts.get(&host).is_some_and(|host| host.up)
    }

    /// Draws a random delay for the link from `from` to `to`.
    fn delay(&self, from: HostId, to: HostId) -> Duration {
        let link = self.link(from, to);
        let spread = link.delay_max.saturating_sub(link.delay_min);
        link.delay_min + Duration::from_nanos(self.random.below(spread.as_nanos() as u64 + 1))
    }

    /// Records the current time as that of the host's last network activity.
    fn record_event(&mut self, host: HostId) {
        if self.last_events.len() <= host {
            self.last_events.resize(host + 1, Duration::ZERO);
        }
        self.last_events[host] = self.now;
    }

    fn next_direction_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    /// Sends a piece of data, which arrives after all earlier ones in the same direction.
    fn send(&mut self, id: u64, sent: Duration, piece: StreamPiece) {
        let Some(direction) = self.directions.get(&id) else { return };
        let due = sent.max(self.now) + self.delay(direction.from, direction.to);
        let Some(direction) = self.directions.get_mut(&id) else { return };
        let due = direction.in_flight.back().map_or(due, |(last, _)| due.max(*last));
        if let StreamPiece::Bytes(bytes) = &piece {
            direction.in_flight_bytes += bytes.len();
        }
        direction.in_flight.push_back((due, piece));
        self.in_transit.entry(id).or_insert(due);
    }

    /// Sets new delivery times for data that waited until a link was restored.
    fn resume_link(&mut self, from: HostId, to: HostId) {
        let now = self.now;
        let delay = self.delay(from, to);
        for direction in
            self.directions.values_mut().filter(|direction| direction.from == from && direction.to == to)
        {
            for (due, _) in &mut direction.in_flight {
                *due = (*due).max(now + delay);
            }
        }
    }

    /// Returns the ids of the directions that need attention now. Most directions are idle at any moment.
    fn due_directions(&mut self) -> Vec<u64> {
        if self.now >= self.next_sweep {
            self.next_sweep = self.now + SWEEP_INTERVAL;
            return self.directions.keys().copied().collect();
        }
        self.in_transit.iter().filter(|(_, due)| **due <= self.now).map(|(id, _)| *id).collect()
    }

    /// Delivers the pieces that are due in these directions, and checks their keepalives.
    fn deliver_due_pieces(&mut self, ids: &[u64], wake: &mut Vec<Waker>) {
        let now = self.now;
        let mut bytes_arrived = 0;
        let (mut resets, mut done, mut probes, mut hosts_with_events) =
            (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let NetworkState { directions, links: ways, hosts, .. } = self;
        for id in ids {
            let Some(direction) = directions.get_mut(id) else { continue };
            if let Some(keep_alive) =
                direction.keep_alive.as_mut().filter(|_| !direction.ended && !direction.reset)
            {
                let (sends_probe, is_gone) = keep_alive.check(now, !direction.in_flight.is_empty());
                probes.extend(sends_probe.then_some(*id));
                if is_gone {
                    resets.extend([*id, direction.opposite]);
                    continue;
                }
            }
            let is_due = direction.in_flight.front().is_some_and(|(due, _)| *due <= now);
            if !is_due && !direction.reader_gone {
                continue;
            }
            let cut = ways.get(&(direction.from, direction.to)).is_some_and(|way| way.is_cut);
            let up = hosts.get(&direction.to).is_some_and(|host| host.up);
            if cut || !up {
                continue;
            }
            let mut has_event = false;
            while direction.in_flight.front().is_some_and(|(due, _)| *due <= now) {
                let Some((_, piece)) = direction.in_flight.pop_front() else { break };
                has_event = true;
                match piece {
                    StreamPiece::Bytes(bytes) => {
                        direction.in_flight_bytes -= bytes.len();
                        if direction.reader_gone {
                            // The receiving socket was closed or its process has ended, so the host answers with a reset.
                            resets.push(direction.opposite);
                        } else {
                            bytes_arrived += bytes.len() as u64;
                            direction.arrived.extend(&bytes);
                        }
                    }
                    StreamPiece::End => direction.end_arrived = true,
                    StreamPiece::Reset => {
                        direction.reset = true;
                        resets.push(direction.opposite);
                    }
                }
            }
            if has_event {
                if let Some(keep_alive) = &mut direction.keep_alive {
                    (keep_alive.last, keep_alive.stalled_since) = (now, None);
                }
                hosts_with_events.extend([direction.from, direction.to]);
                wake.extend(direction.reader.take());
                wake.extend(direction.writer.take());
            }
            if direction.reader_gone && direction.in_flight.is_empty() && (direction.ended || direction.reset)
            {
                done.push(*id);
            }
        }
        self.counts.bytes += bytes_arrived;
        hosts_with_events.into_iter().for_each(|host| self.record_event(host));
        for id in resets {
            self.mark_reset(id, wake);
        }
        for id in done {
            self.directions.remove(&id);
        }
        for id in ids {
            match self.directions.get(id).and_then(|direction| direction.in_flight.front()) {
                Some((due, _)) => self.in_transit.insert(*id, *due),
                None => self.in_transit.remove(id),
            };
        }
        for id in probes {
            self.send(id, now, StreamPiece::Bytes(Vec::new()));
        }
    }

    /// Resets the direction `id` of a connection, discards its data in flight, and adds its waiting tasks to `wake`.
    fn mark_reset(&mut self, id: u64, wake: &mut Vec<Waker>) {
        if let Some(direction) = self.directions.get_mut(&id) {
            self.counts.resets += u64::from(!direction.reset);
            direction.reset = true;
            direction.in_flight.clear();
            direction.in_flight_bytes = 0;
            self.in_transit.remove(&id);
            wake.extend(direction.reader.take());
            wake.extend(direction.writer.take());
            let hosts = [direction.from, direction.to];
            hosts.into_iter().for_each(|host| self.record_event(host));
        }
    }

    /// Resets a connection at both ends at once.
    fn reset_now(&mut self, id: u64) {
        let mut wake = Vec::new();
        let opposite = self.directions.get(&id).map(|direction| direction.opposite);
        self.mark_reset(id, &mut wake);
        if let Some(opposite) = opposite {
            self.mark_reset(opposite, &mut wake);
        }
        // Waking a task only adds it to the queue of its runtime, so it is safe while the network state is locked.
        wake.into_iter().for_each(Waker::wake);
    }

    /// Aborts the socket that writes to direction `id` and reads the opposite one. Sends the peer a reset, unless `silently` is
    /// set or the direction was already closed.
    fn end_direction(&mut self, id: u64, silently: bool) {
        let now = self.now;
        let Some(direction) = self.directions.get_mut(&id) else { return };
        let (opposite, ended) = (direction.opposite, direction.ended);
        (direction.writer, direction.ended) = (None, true);
        if let Some(back) = self.directions.get_mut(&opposite) {
            back.reader_gone = true;
            back.reader = None;
            back.arrived.clear();
        }
        if !silently && !ended {
            self.send(id, now, StreamPiece::Reset);
        }
    }

    /// Advances the connection attempts that are due: delivers each request to its target, or the answer back to the caller.
    fn connect(&mut self, wake: &mut Vec<Waker>) {
        let due: Vec<u64> = self
            .pending_connections
            .iter()
            .filter(|(_, connecting)| connecting.due <= self.now && !connecting.answered)
            .map(|(id, _)| *id)
            .collect();
        for id in due {
            let Some(connecting) = self.pending_connections.get(&id) else { continue };
            let (from, local, to) = (connecting.from, connecting.local, connecting.to);
            let Some(target) = host_of(to.ip()).filter(|target| self.is_up(*target)) else { continue };
            if self.link(from, target).is_cut || self.link(target, from).is_cut {
                continue;
            }
            let answered = connecting.outcome.is_some();
            if answered {
                if let Some(connecting) = self.pending_connections.get_mut(&id) {
                    connecting.answered = true;
                    wake.extend(connecting.waker.take());
                    self.record_event(from);
                }
                continue;
            }
            let outcome = self.accept(from, local, target, to.port(), wake);
            let due = self.now + self.delay(target, from);
            if let Some(connecting) = self.pending_connections.get_mut(&id) {
                (connecting.outcome, connecting.due) = (Some(outcome), due);
            }
        }
    }

    /// Handles the arrival of a connection request at its target. Returns the ids of the directions that the connecting side
    /// reads and writes.
    fn accept(
        &mut self,
        from: HostId,
        local: SocketAddr,
        target: HostId,
        port: u16,
        wake: &mut Vec<Waker>,
    ) -> io::Result<(u64, u64)> {
        let (outgoing, incoming) = (self.next_direction_id(), self.next_direction_id());
        let direction = |from, to, opposite| Direction {
            from,
            to,
            opposite,
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            arrived: VecDeque::new(),
            ended: false,
            end_arrived: false,
            reset: false,
            reader_gone: false,
            keep_alive: None,
            reader: None,
            writer: None,
        };
        let listening = self.hosts.get_mut(&target).and_then(|host| host.listeners.get_mut(&port));
        let Some(listening) = listening.filter(|listening| listening.accept_queue.len() < ACCEPT_QUEUE_MAX)
        else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        listening.accept_queue.push_back((outgoing, incoming, local));
        wake.extend(listening.waker.take());
        self.record_event(target);
        self.directions.insert(outgoing, direction(from, target, incoming));
        self.directions.insert(incoming, direction(target, from, outgoing));
        self.counts.connections += 1;
        Ok((incoming, outgoing))
    }
}

/// The network from the point of view of one process.
#[derive(Clone)]
pub struct HostNetwork {
    fabric: SimulatedNetwork,
    host: HostId,
    life: u64,
    clock: Arc<HostClock>,
}

impl fmt::Debug for HostNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostNetwork({})", self.host)
    }
}

impl HostNetwork {
    /// Returns the host's state, or `None` if this process has ended.
    fn host<'a>(&self, state: &'a mut NetworkState) -> Option<&'a mut HostState> {
        state.hosts.get_mut(&self.host).filter(|host| host.up && host.incarnation == self.life)
    }

    /// Creates a socket that reads from the direction with the id `read` and writes to the one with the id `write`.
    fn socket(&self, read: u64, write: u64) -> HostSocket {
        HostSocket { network: self.clone(), read, write }
    }
}

fn process_ended_error() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the process has ended")
}

impl Network for HostNetwork {
    fn listen(&self, address: SocketAddr) -> io::Result<Listener> {
        let mut state = self.fabric.0.lock();
        let host = self.host(&mut state).ok_or_else(process_ended_error)?;
        let port = match address.port() {
            0 => host.take_port(),
            port => port,
        };
        if host.listeners.contains_key(&port) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        host.listeners.insert(port, ListenerState::default());
        Ok(Listener::other(Box::new(HostListener { network: self.clone(), port })))
    }

    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let to: SocketAddr = address
                .parse()
                .map_err(|e| io::Error::new(io::ErrorKind::InvalidInput, format!("{address}: {e}")))?;
            let id = {
                let mut state = self.fabric.0.lock();
                let host = self.host(&mut state).ok_or_else(process_ended_error)?;
                let local = SocketAddr::new(host_ip(self.host), host.take_port());
                let delay = host_of(to.ip()).map_or(Duration::ZERO, |target| state.delay(self.host, target));
                let due = self.clock.simulated_now().max(state.now) + delay;
                let (from, outcome) = (self.host, None);
                let connecting =
                    PendingConnection { from, to, local, due, outcome, answered: false, waker: None };
                let id = state.next_direction_id();
                state.pending_connections.insert(id, connecting);
                id
            };
            let _forget = PendingConnectionGuard { network: self, id };
            std::future::poll_fn(|cx| {
                let mut state = self.fabric.0.lock();
                let Some(connecting) = state.pending_connections.get_mut(&id) else {
                    return Poll::Ready(Err(process_ended_error()));
                };
                if !connecting.answered {
                    connecting.waker = Some(cx.waker().clone());
                    return Poll::Pending;
                }
                let outcome = connecting.outcome.take().unwrap_or_else(|| Err(process_ended_error()));
                Poll::Ready(outcome.map(|(read, write)| Stream::other(Arc::new(self.socket(read, write)))))
            })
            .await
        })
    }

    fn local_ip(&self, _address: &str) -> Option<IpAddr> {
        Some(host_ip(self.host))
    }
}

/// Removes a pending connection if its caller stops waiting for it.
struct PendingConnectionGuard<'a> {
    network: &'a HostNetwork,
    id: u64,
}

impl Drop for PendingConnectionGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.network.fabric.0.lock();
        let connecting = state.pending_connections.remove(&self.id);
        if let Some(Ok((_, write))) = connecting.and_then(|connecting| connecting.outcome) {
            state.end_direction(write, false);
        }
    }
}

struct HostListener {
    network: HostNetwork,
    port: u16,
}

impl fmt::Debug for HostListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostListener({}:{})", self.network.host, self.port)
    }
}

impl Listen for HostListener {
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<(Arc<dyn Socket>, SocketAddr)>> {
        let mut state = self.network.fabric.0.lock();
        let Some(host) = self.network.host(&mut state) else {
            return Poll::Ready(Err(process_ended_error()));
        };
        let Some(listening) = host.listeners.get_mut(&self.port) else {
            return Poll::Ready(Err(process_ended_error()));
        };
        match listening.accept_queue.pop_front() {
            Some((read, write, peer)) => Poll::Ready(Ok((Arc::new(self.network.socket(read, write)), peer))),
            None => {
                listening.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    fn local_addr(&self) -> SocketAddr {
        SocketAddr::new(host_ip(self.network.host), self.port)
    }
}

impl Drop for HostListener {
    fn drop(&mut self) {
        let mut state = self.network.fabric.0.lock();
        let Some(host) = self.network.host(&mut state) else { return };
        let waiting = host.listeners.remove(&self.port).map(|listening| listening.accept_queue);
        for (_, write, _) in waiting.into_iter().flatten() {
            state.end_direction(write, false);
        }
    }
}

/// One end of a connection.
struct HostSocket {
    network: HostNetwork,
    read: u64,
    write: u64,
}

impl fmt::Debug for HostSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostSocket({})", self.network.host)
    }
}

impl Direction {
    /// Returns the state for a reader: `Ok` for data or the end of the stream, an error for a reset, or `None` if there is
    /// nothing yet.
    fn read_state(&self) -> Option<io::Result<()>> {
        if !self.arrived.is_empty() {
            Some(Ok(()))
        } else if self.reset {
            Some(Err(io::ErrorKind::ConnectionReset.into()))
        } else {
            self.end_arrived.then_some(Ok(()))
        }
    }

    /// Returns the number of bytes that can be written, or an error if the direction is closed.
    fn send_window(&self) -> io::Result<usize> {
        if self.reset {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        if self.ended {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        Ok(WINDOW_BYTES.saturating_sub(self.in_flight_bytes + self.arrived.len()))
    }
}

impl HostSocket {
    /// Calls `act` with a direction, or returns an error if the process has ended.
    fn with_direction<T>(
        &self,
        id: u64,
        act: impl FnOnce(&mut Direction) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut state = self.network.fabric.0.lock();
        if self.network.host(&mut state).is_none() {
            return Poll::Ready(Err(process_ended_error()));
        }
        match state.directions.get_mut(&id) {
            Some(direction) => act(direction),
            None => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
        }
    }

    /// Sends as much of `bytes` as fits into the send window, and returns the number of bytes sent.
    fn send(&self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.network.clock.simulated_now();
        let mut state = self.network.fabric.0.lock();
        if self.network.host(&mut state).is_none() {
            return Err(process_ended_error());
        }
        let send_window = match state.directions.get(&self.write) {
            Some(direction) => direction.send_window()?,
            None => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        let accepted = send_window.min(bytes.len());
        if accepted == 0 && !bytes.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        state.send(self.write, sent, StreamPiece::Bytes(bytes[..accepted].to_vec()));
        Ok(accepted)
    }
}

impl Socket for HostSocket {
    fn poll_read(&self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.with_direction(self.read, |direction| match direction.read_state() {
            Some(Ok(())) => {
                let len = buf.remaining().min(direction.arrived.len());
                let (first, second) = direction.arrived.as_slices();
                let from_first = len.min(first.len());
                buf.put_slice(&first[..from_first]);
                buf.put_slice(&second[..len - from_first]);
                direction.arrived.drain(..len);
                if let Some(writer) = direction.writer.take() {
                    writer.wake();
                }
                Poll::Ready(Ok(()))
            }
            Some(Err(error)) => Poll::Ready(Err(error)),
            None => {
                direction.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        })
    }

    fn poll_readable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_direction(self.read, |direction| match direction.read_state() {
            // A reset counts as readable too, and the next read returns the error.
            Some(_) => Poll::Ready(Ok(())),
            None => {
                direction.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        })
    }

    fn poll_write(&self, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            match self.send(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    std::task::ready!(self.poll_writable(cx))?;
                }
                written => return Poll::Ready(written),
            }
        }
    }

    fn poll_writable(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_direction(self.write, |direction| match direction.send_window() {
            Ok(0) => {
                direction.writer = Some(cx.waker().clone());
                Poll::Pending
            }
            // The next write returns the error, if there is one.
            Ok(_) | Err(_) => Poll::Ready(Ok(())),
        })
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.send(bytes)
    }

    fn keep_alive(&self, how: KeepAlive) {
        let last = self.network.clock.simulated_now();
        if let Some(direction) = self.network.fabric.0.lock().directions.get_mut(&self.write) {
            direction.keep_alive = Some(KeepAliveState { settings: how, last, stalled_since: None });
        }
    }

    fn shut(&self, how: Shutdown) {
        let sent = self.network.clock.simulated_now();
        let mut state = self.network.fabric.0.lock();
        if self.network.host(&mut state).is_none() {
            return;
        }
        if how != Shutdown::Read
            && let Some(direction) = state.directions.get_mut(&self.write)
            && !direction.ended
        {
            direction.ended = true;
            state.send(self.write, sent, StreamPiece::End);
        }
        if how != Shutdown::Write
            && let Some(direction) = state.directions.get_mut(&self.read)
        {
            direction.end_arrived = true;
            if let Some(reader) = direction.reader.take() {
                reader.wake();
            }
        }
    }
}

impl Drop for HostSocket {
    fn drop(&mut self) {
        self.shut(Shutdown::Write);
        let mut state = self.network.fabric.0.lock();
        if let Some(direction) = state.directions.get_mut(&self.read) {
            direction.reader_gone = true;
            direction.reader = None;
            direction.arrived.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thousands_of_hosts_have_their_own_addresses() {
        assert_eq!(host_ip(0).to_string(), "10.0.0.1");
        assert!((0..10_000).all(|host| host_of(host_ip(host)) == Some(host)));
        assert_eq!(host_of(Ipv4Addr::LOCALHOST.into()), None);
    }
}
