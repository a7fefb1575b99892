//! Runs one test case on all brokers under comparison (the *targets*). Each step goes to all of them before the next step starts.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};

use crate::cases::{Case, CasePart};
use crate::catalog::{Catalog, ServerKind};
use crate::frame::{self, ReceivedFrame};
use crate::script::{CapturedValues, CaseNames, RequestSpec, Step, build_request};

/// The timeout for a reply. It exceeds five seconds, the interval at which the Java broker checks suspended pulls.
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// The time to wait after a one-way request, which has no reply, until it has taken effect.
const ONEWAY_EFFECT_TIME: Duration = Duration::from_millis(30);
/// Each send or close step is followed by a pause of this length times `slowness - 1`. `slowness` is 1 in a normal run, and
/// higher when a case is repeated to confirm a difference.
const EXTRA_EFFECT_TIME: Duration = Duration::from_millis(20);
/// The timeout for connecting and writing.
const SOCKET_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of bytes to read from a socket at a time.
const READ_BYTES: usize = 64 * 1024;

/// A broker and its name server.
#[derive(Debug, Clone)]
pub struct TargetBroker {
    /// The name in reports, for example `5.4.0`.
    pub name: String,
    /// The address of the broker for clients.
    pub broker: SocketAddr,
    /// The address of the name server.
    pub name_server: SocketAddr,
}

/// The reply to a request, or the reason why there is none.
#[derive(Debug, Clone)]
pub enum Reply {
    Received(ReceivedFrame),
    /// The broker closed the connection.
    Closed,
    /// No reply came in time.
    TimedOut,
    /// The request was not sent, as this version of the Java broker never replies to it.
    Skipped,
}

/// A request of a case with the replies of all targets.
#[derive(Debug)]
pub struct SentRequest {
    /// The part of the case that the request belongs to.
    pub role: CasePart,
    /// The number of the probe (the step under test) that the request belongs to.
    pub probe: usize,
    pub spec: RequestSpec,
    /// The replies in the order of the targets.
    pub replies: Vec<Reply>,
}

struct Connection {
    stream: TcpStream,
    input: Vec<u8>,
}

/// The index of the target, the kind of server, and the number of the connection in the case.
type ConnectionKey = (usize, ServerKind, usize);

/// The connections of one run of a case.
pub struct Session<'a> {
    catalog: &'a Catalog,
    targets: &'a [TargetBroker],
    names: CaseNames,
    connections: BTreeMap<ConnectionKey, Connection>,
    captured: Vec<CapturedValues>,
    opaque: i64,
}

impl<'a> Session<'a> {
    /// Creates a session without connections. Each connection is opened for the first request that uses it.
    pub fn new(catalog: &'a Catalog, targets: &'a [TargetBroker], names: CaseNames) -> Self {
        let captured = vec![CapturedValues::new(); targets.len()];
        Self { catalog, targets, names, connections: BTreeMap::new(), captured, opaque: 0 }
    }

    /// Runs a case. The case's `wait` steps take `slowness` times as long as its script says.
    pub fn run_case(mut self, case: &Case, slowness: u32) -> Result<Vec<SentRequest>> {
        let mut sent = Vec::new();
        for (role, probe, step) in case.steps()? {
            match step {
                Step::Wait(ms) => std::thread::sleep(Duration::from_millis(ms) * slowness),
                Step::Pause(seconds) => std::thread::sleep(Duration::from_secs(seconds)),
                Step::Close(connection) => {
                    self.connections.retain(|key, _| key.2 != connection);
                    std::thread::sleep(EXTRA_EFFECT_TIME * (slowness - 1));
                }
                Step::Send(specs) => {
                    let replies = self.send_all(&specs)?;
                    std::thread::sleep(EXTRA_EFFECT_TIME * (slowness - 1));
                    let with_replies = specs.into_iter().zip(replies);
                    sent.extend(with_replies.map(|(spec, replies)| SentRequest {
                        role,
                        probe,
                        spec,
                        replies,
                    }));
                }
            }
        }
        Ok(sent)
    }

    /// Sends every request to every target and then collects the replies. The result is indexed `[request][target]`.
    fn send_all(&mut self, specs: &[RequestSpec]) -> Result<Vec<Vec<Reply>>> {
        let mut replies = vec![vec![Reply::TimedOut; self.targets.len()]; specs.len()];
        let mut pending = BTreeMap::new();
        let mut reply_timeout = ONEWAY_EFFECT_TIME;
        for (at, spec) in specs.iter().enumerate() {
            for (target, reply) in replies[at].iter_mut().enumerate() {
                let ty = self.catalog.requests.get(&spec.code);
                if ty.is_some_and(|ty| ty.skipped_versions.contains(&self.targets[target].name)) {
                    *reply = Reply::Skipped;
                    continue;
                }
                let (server, request) =
                    build_request(self.catalog, spec, &self.names, &self.captured[target])?;
                self.opaque += 1;
                let key = (target, server, spec.connection);
                let bytes = request.encode(self.opaque);
                let sent = self.open_connection(key)?.stream.write_all(&bytes);
                if sent.is_err() {
                    self.connections.remove(&key);
                    *reply = Reply::Closed;
                } else if !request.is_oneway() {
                    pending.insert((key, self.opaque), (at, target));
                    reply_timeout = REPLY_TIMEOUT;
                }
            }
        }
        let deadline = Instant::now() + reply_timeout;
        while Instant::now() < deadline && (!pending.is_empty() || reply_timeout == ONEWAY_EFFECT_TIME) {
            self.receive_frames(deadline, &mut pending, &mut replies)?;
        }
        for target_replies in &replies {
            self.capture_first_message(target_replies);
        }
        Ok(replies)
    }

    /// Returns the connection for `key`, opening it on first use.
    fn open_connection(&mut self, key: ConnectionKey) -> Result<&mut Connection> {
        if !self.connections.contains_key(&key) {
            let target = &self.targets[key.0];
            let addr = if key.1 == ServerKind::Broker { target.broker } else { target.name_server };
            let stream = TcpStream::connect_timeout(&addr, SOCKET_TIMEOUT);
            let stream = stream.with_context(|| format!("connect to {} at {addr}", target.name))?;
            stream.set_nodelay(true)?;
            stream.set_write_timeout(Some(SOCKET_TIMEOUT))?;
            self.connections.insert(key, Connection { stream, input: Vec::new() });
        }
        self.connections.get_mut(&key).context("the connection is missing")
    }

    /// Waits until a connection has data or `deadline` passes, then stores the replies that arrived and answers the brokers' own
    /// requests. `pending` maps the connection and `opaque` of each unanswered request to its indexes in `replies`.
    fn receive_frames(
        &mut self,
        deadline: Instant,
        pending: &mut BTreeMap<(ConnectionKey, i64), (usize, usize)>,
        replies: &mut [Vec<Reply>],
    ) -> Result<()> {
        for key in self.readable_connections(deadline)? {
            let Some(connection) = self.connections.get_mut(&key) else { continue };
            let mut bytes = [0; READ_BYTES];
            let count = connection.stream.read(&mut bytes).unwrap_or(0);
            connection.input.extend_from_slice(&bytes[..count]);
            let mut is_open = count > 0;
            loop {
                match frame::decode(&mut connection.input) {
                    Ok(Some(received)) if received.is_reply => {
                        if let Some((at, target)) = pending.remove(&(key, received.opaque)) {
                            replies[at][target] = Reply::Received(received);
                        }
                    }
                    Ok(Some(request)) => reply_to_broker(&mut connection.stream, &request),
                    Ok(None) => break,
                    Err(_) => {
                        is_open = false;
                        break;
                    }
                }
            }
            if !is_open {
                self.connections.remove(&key);
                pending.retain(|(of, _), (at, target)| {
                    if *of == key {
                        replies[*at][*target] = Reply::Closed;
                    }
                    *of != key
                });
            }
        }
        Ok(())
    }

    /// Waits until a connection is readable or the deadline passes, and returns those that are readable.
    fn readable_connections(&self, deadline: Instant) -> Result<Vec<ConnectionKey>> {
        let mut polled: Vec<_> = self
            .connections
            .values()
            .map(|connection| PollFd::new(&connection.stream, PollFlags::IN))
            .collect();
        let left = deadline.saturating_duration_since(Instant::now());
        let timeout = Timespec { tv_sec: left.as_secs() as i64, tv_nsec: left.subsec_nanos().into() };
        poll(&mut polled, Some(&timeout)).context("wait for replies")?;
        let ready = self.connections.keys().zip(&polled).filter(|(_, polled)| !polled.revents().is_empty());
        Ok(ready.map(|(key, _)| *key).collect())
    }

    /// Remembers the message id and physical offset from each target's first send reply, for the placeholders `{msgid}` and
    /// `{phy}`.
    fn capture_first_message(&mut self, replies: &[Reply]) {
        for (captured, reply) in self.captured.iter_mut().zip(replies) {
            let Reply::Received(received) = reply else { continue };
            let id = received.ext.get("msgId").filter(|id| id.len() == 32 && !captured.contains_key("msgid"));
            let offset = id.and_then(|id| u64::from_str_radix(id.get(16..)?, 16).ok());
            if let (Some(id), Some(offset)) = (id, offset) {
                captured.insert("msgid", id.clone());
                captured.insert("phy", offset.to_string());
            }
        }
    }
}

/// Answers a request from the broker in the way that a client without subscriptions would.
fn reply_to_broker(stream: &mut TcpStream, request: &ReceivedFrame) {
    let body: Value = match request.code {
        307 => json!({"properties": {}, "subscriptionSet": [], "mqTable": {}, "statusTable": {}}),
        309 => {
            json!({"autoCommit": true, "consumeResult": "CR_SUCCESS", "order": false, "spentTimeMills": 1})
        }
        221 => json!({"messageQueueTable": {}}),
        _ => return,
    };
    if !request.is_oneway {
        // A write error is ignored, as the next read from the failed connection reports the error too.
        drop(stream.write_all(&frame::encode_reply(request.opaque, &body)));
    }
}
