//! Measures long polling at scale. Many consumer groups send pulls over many connections to one broker, which holds each pull
//! until a message arrives. A producer sends these messages at a given rate.
//!
//! Pull number `h` is sent on connection `h % connections`, for group `h % groups` and queue `h / groups % queues`, so that each
//! message wakes an equal share of all pulls. Every answered pull is sent again at once.

use std::cell::{Cell, RefCell};
use std::fmt::{Display, Formatter};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::BytesMut;
use clap::Args;
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use raftmq_remoting::body::{ConsumerData, HeartbeatData, SubscriptionData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::{Command, Ext};
use raftmq_world::{Stream, World};
use serde::Serialize;
use tokio::time::MissedTickBehavior;

use super::args::{CONNECTIONS_MAX, seconds};
use super::connection::timestamp_now;
use super::frames::{GROUP_NAME_PREFIX, OPAQUE_MIN, SendTemplate, number_field, remark};
use super::pulls::{PullShape, PullTemplate};
use super::send;
use super::tally::{Latencies, Tally, write_errors};
use super::target::{QueueRange, Target, TargetArgs};
use super::thread::{current_thread_runtime, thread_cpu_ns};
use super::wire::ConnectionBuffers;

/// Time for which the broker may hold a pull. Official clients request the same.
const HOLD_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval of heartbeats, as in official clients. A broker unregisters a client that has sent none for 120 s.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(30);
/// At most this many connections are being opened at the same time. More could overflow a listener's backlog.
const CONCURRENT_CONNECTS: usize = 64;
/// Initial size of the read buffer of each connection. It is small because there are thousands of connections. A response with 32
/// small messages makes it grow.
const READ_BUFFER_BYTES: usize = 2048;
/// Once a pull has gone unanswered for this long, the benchmark assumes that the broker is holding it.
const HELD_PULL_AGE_MIN: Duration = Duration::from_millis(500);
/// An empty response counts as early only if more than this much of `HOLD_TIMEOUT` was still left.
const EARLY_RESPONSE_TOLERANCE: Duration = Duration::from_secs(1);
/// A pull asks for at most this many messages.
const PULL_MESSAGES_MAX: u32 = 32;
/// The opaque (request id) of heartbeats. It is lower than that of any pull.
const HEARTBEAT_OPAQUE: u32 = OPAQUE_MIN - 1;
/// Interval at which the producer sends the messages that are due.
const SEND_INTERVAL: Duration = Duration::from_millis(1);
/// At most this many sends are in flight. If the broker is too slow, the producer falls behind its rate instead of exceeding the
/// limit.
const SENDS_IN_FLIGHT_MAX: usize = 4096;
/// Pause of a connection after a refused pull.
const PAUSE_AFTER_ERRORS: Duration = Duration::from_millis(100);

/// Arguments of `bench fanout`.
#[derive(Args, Clone, Debug)]
pub(super) struct FanoutArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Number of connections
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX as i64))]
    connections: u32,
    /// Consumer groups
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    groups: u32,
    /// Held pulls
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    holds: u32,
    /// Messages sent per second
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    rate: u32,
    /// Bytes of each body
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    /// After starting all pull requests, wait this many seconds before the first send. If a pull request has been waiting
    /// for half a second at that point, the report counts it as held (kept open by the broker)
    #[arg(long, default_value_t = 5.0, value_parser = seconds)]
    settle: f64,
    /// Measured seconds, after the warm-up
    #[arg(long, default_value_t = 10.0, value_parser = seconds)]
    seconds: f64,
    /// The number of seconds to send before the measurement begins
    #[arg(long, default_value_t = 2.0, value_parser = seconds)]
    warmup: f64,
    /// The process id of the server. With this flag, the report includes the server's memory use
    #[arg(long)]
    pid: Option<u32>,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Report of `bench fanout`. Latencies are those of sends.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct FanoutReport {
    connections: u32,
    groups: u32,
    /// The number of concurrent pulls (`--holds`), not counting repetitions.
    pulls: u32,
    /// Pulls that the broker held when the first message was sent.
    held: u32,
    /// Responses without messages that came before the requested hold time was over.
    early: u64,
    /// Held pulls that were answered with messages during the measurement.
    answered: u64,
    answered_per_s: f64,
    /// Acknowledged sends.
    acked: u64,
    acked_per_s: f64,
    #[serde(flatten)]
    latencies: Latencies,
    /// Refused pulls and sends, including the warm-up.
    errors: u64,
    /// The fraction of the measurement during which the load generator used its CPU. Near 1, the generator is the bottleneck.
    generator_busy: f64,
    /// Memory of the server before the connections were opened, with all pulls held, and at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    memory: Option<[ProcessMemory; 3]>,
    #[serde(skip_serializing_if = "Option::is_none")]
    first_error: Option<String>,
}

impl Display for FanoutReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let Self { connections, groups, pulls, held, early, .. } = self;
        writeln!(f, "held          {held} of {pulls} pulls of {groups} groups on {connections} connections")?;
        if *early > 0 {
            writeln!(f, "early         {early} answers without messages before their time")?;
        }
        writeln!(f, "answered      {} pulls ({:.0} a second)", self.answered, self.answered_per_s)?;
        writeln!(f, "acknowledged  {} sends ({:.0} a second)", self.acked, self.acked_per_s)?;
        write_errors(f, self.errors, self.first_error.as_deref())?;
        writeln!(f, "send latency  {}", self.latencies)?;
        if let Some([before, held, end]) = &self.memory {
            writeln!(f, "memory        before {before}; held {held}; end {end}")?;
        }
        write!(f, "generator     busy for {:.0} % of the time", self.generator_busy * 100.0)
    }
}

/// Memory of a process, in KiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
struct ProcessMemory {
    /// Resident memory, including mapped files.
    rss_kib: u64,
    /// Resident memory that belongs to no file.
    anonymous_kib: u64,
}

impl Display for ProcessMemory {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} MiB (anonymous {} MiB)", self.rss_kib / 1024, self.anonymous_kib / 1024)
    }
}

impl ProcessMemory {
    fn of(pid: u32) -> anyhow::Result<Self> {
        let path = format!("/proc/{pid}/status");
        let status = std::fs::read_to_string(&path).with_context(|| format!("read {path}"))?;
        Self::parse(&status).with_context(|| format!("cannot find the memory usage in {path}"))
    }

    fn parse(status: &str) -> Option<Self> {
        let kib = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
            line.trim().strip_suffix(" kB")?.parse().ok()
        };
        Some(Self { rss_kib: kib("VmRSS")?, anonymous_kib: kib("RssAnon")? })
    }
}

/// Opens the connections, sends the pulls, and then sends the messages that the pulls wait for.
pub(super) fn measure(args: &FanoutArgs, world: &World) -> anyhow::Result<FanoutReport> {
    ensure!(
        args.holds >= args.connections,
        "{} pulls are too few for {} connections: each connection needs at least one pull",
        args.holds,
        args.connections
    );
    current_thread_runtime()?.block_on(async {
        let target = Target::find(&args.target, world).await?;
        // The first messages create the topic.
        send::fill_topic(&target, u64::from(target.queues), args.body_size).await?;
        let ranges = target.queue_ranges().await?;
        let before = args.pid.map(ProcessMemory::of).transpose()?;
        let mut consumers = connect_all(args, &target, &ranges).await?;
        let counts = SharedCounters::new(args.holds);
        let consume = join_all(consumers.iter_mut().map(|consumer| consumer.run(&counts)));
        tokio::select! {
            report = hold_pulls_and_send(args, &target, &counts, before) => report,
            _ = consume => bail!("all connections broke: {}", counts.tally.borrow().first_error().unwrap_or_default()),
        }
    })
}

/// Gives the broker `--settle` seconds to receive the pulls, then sends the messages that they wait for. `before` is the server's
/// memory usage before the connections were opened.
async fn hold_pulls_and_send(
    args: &FanoutArgs,
    target: &Target,
    counts: &SharedCounters,
    before: Option<ProcessMemory>,
) -> anyhow::Result<FanoutReport> {
    tokio::time::sleep(Duration::from_secs_f64(args.settle)).await;
    let held = args.pid.map(ProcessMemory::of).transpose()?;
    let waiting = counts.count_held();
    let templates = send::plain_templates(target, args.body_size)?;
    let mut producer = Producer::new(&templates, target).await.map_err(|error| anyhow!(error))?;
    let rate = f64::from(args.rate);
    let mut send = async |seconds| {
        let sent = producer.run(rate, Duration::from_secs_f64(seconds), counts).await;
        sent.map_err(|error| anyhow!("{}: {error}", target.addr))
    };
    send(args.warmup).await?;
    let busy_before = thread_cpu_ns();
    counts.counting.set(true);
    send(args.seconds).await?;
    counts.counting.set(false);
    let busy_ns = thread_cpu_ns().saturating_sub(busy_before);
    let end = args.pid.map(ProcessMemory::of).transpose()?;
    let memory = before.zip(held).zip(end).map(|((before, held), end)| [before, held, end]);
    let report = counts.report(args, waiting, busy_ns, memory);
    ensure!(
        args.rate == 0 || report.acked > 0,
        "nothing was acknowledged: {}",
        report.first_error.unwrap_or_default()
    );
    Ok(report)
}

/// Counters that all connections share.
struct SharedCounters {
    /// State of each pull, by its number.
    waits: RefCell<Vec<PullWait>>,
    early: Cell<u64>,
    /// True during the measurement, false during the warm-up.
    counting: Cell<bool>,
    answered: Cell<u64>,
    /// Latencies of sends, and errors of sends and pulls.
    tally: RefCell<Tally>,
}

/// How long one pull has been waiting for its response.
#[derive(Debug, Clone, Copy)]
struct PullWait {
    since: Instant,
    /// True if the broker held the previous pull for the whole requested time. The repeated pull then counts as held at once.
    was_held: bool,
}

impl PullWait {
    /// Returns true if the broker can be assumed to be holding the pull at `now`.
    fn is_held(&self, now: Instant) -> bool {
        self.was_held || now.saturating_duration_since(self.since) >= HELD_PULL_AGE_MIN
    }

    /// Restarts the waiting time after a response without messages. Returns true if that response came early.
    fn restart_waiting_time(&mut self, now: Instant) -> bool {
        let waited = now.saturating_duration_since(self.since);
        let was_held = waited + EARLY_RESPONSE_TOLERANCE >= HOLD_TIMEOUT;
        *self = Self { since: now, was_held };
        !was_held
    }
}

impl SharedCounters {
    fn new(pulls: u32) -> Self {
        let wait = PullWait { since: Instant::now(), was_held: false };
        Self {
            waits: RefCell::new(vec![wait; pulls as usize]),
            early: Cell::new(0),
            counting: Cell::new(false),
            answered: Cell::new(0),
            tally: RefCell::new(Tally::new()),
        }
    }

    /// Counts the pulls that the broker holds.
    fn count_held(&self) -> u32 {
        let now = Instant::now();
        self.waits.borrow().iter().filter(|wait| wait.is_held(now)).count() as u32
    }

    /// Counts a response to pull `number` and restarts the pull's waiting time, because the caller sends it again.
    fn record_answer(&self, number: u32, code: i32) {
        let mut waits = self.waits.borrow_mut();
        let (wait, now) = (&mut waits[number as usize], Instant::now());
        if code == response::SUCCESS {
            *wait = PullWait { since: now, was_held: false };
            self.answered.set(self.answered.get() + u64::from(self.counting.get()));
        } else if wait.restart_waiting_time(now) && means_no_messages(code) {
            self.early.set(self.early.get() + 1);
        }
    }

    /// `held` is the number of pulls that the broker held before the first send, and `busy_ns` is the load generator's CPU time.
    /// `memory` is the server's memory before the connections were opened, with all pulls held, and at the end.
    fn report(
        &self,
        args: &FanoutArgs,
        held: u32,
        busy_ns: u64,
        memory: Option<[ProcessMemory; 3]>,
    ) -> FanoutReport {
        let tally = self.tally.borrow();
        let seconds = args.seconds.max(f64::MIN_POSITIVE);
        FanoutReport {
            connections: args.connections,
            groups: args.groups,
            pulls: args.holds,
            held,
            early: self.early.get(),
            answered: self.answered.get(),
            answered_per_s: (self.answered.get() as f64 / seconds).round(),
            acked: tally.latency_count(),
            acked_per_s: (tally.latency_count() as f64 / seconds).round(),
            latencies: tally.latencies(),
            errors: tally.errors,
            generator_busy: busy_ns as f64 / 1e9 / seconds,
            memory,
            first_error: tally.first_error(),
        }
    }
}

/// Opens the connections, a few at a time, and queues each one's heartbeat and pulls for writing.
async fn connect_all(
    args: &FanoutArgs,
    target: &Target,
    ranges: &[QueueRange],
) -> anyhow::Result<Vec<Consumer>> {
    let connecting = (0..args.connections).map(|index| async move {
        let numbers = (index..args.holds).step_by(args.connections as usize);
        let pulls = numbers
            .map(|number| HeldPull::new(args, target, ranges, number))
            .collect::<Result<Vec<_>, _>>()?;
        let heartbeat = heartbeat(index, target, &pulls)?;
        let stream = target.connect().await?;
        let mut consumer = Consumer { stream, wire: target.buffers(READ_BUFFER_BYTES), pulls, heartbeat };
        consumer.write_heartbeat_and_pulls();
        Ok::<_, String>(consumer)
    });
    let connecting = futures_util::stream::iter(connecting).buffer_unordered(CONCURRENT_CONNECTS);
    connecting.map(|consumer| consumer.map_err(|error| anyhow!(error))).try_collect().await
}

/// One pull of one group on one queue.
#[derive(Debug)]
struct HeldPull {
    number: u32,
    group: String,
    template: PullTemplate,
    offset: u64,
}

impl HeldPull {
    fn new(args: &FanoutArgs, target: &Target, ranges: &[QueueRange], number: u32) -> Result<Self, String> {
        let group = format!("{GROUP_NAME_PREFIX}-{}", number % args.groups);
        let queue = ranges[(number / args.groups) as usize % ranges.len()];
        let template = PullTemplate::new(&PullShape {
            group: &group,
            topic: &target.topic,
            queue_id: queue.queue_id,
            batch: PULL_MESSAGES_MAX,
            hold_ms: HOLD_TIMEOUT.as_millis() as u64,
        })?;
        Ok(Self { number, group, template, offset: queue.max })
    }
}

/// Encodes the heartbeat of a client that belongs to the consumer groups of `pulls`.
fn heartbeat(index: u32, target: &Target, pulls: &[HeldPull]) -> Result<Vec<u8>, String> {
    let mut groups: Vec<_> = pulls.iter().map(|pull| &pull.group).collect();
    groups.sort_unstable();
    groups.dedup();
    let subscription = SubscriptionData {
        topic: target.topic.clone(),
        sub_string: "*".to_owned(),
        expression_type: "TAG".to_owned(),
        ..SubscriptionData::default()
    };
    let consumer = |group: &String| ConsumerData {
        group_name: group.clone(),
        subscription_data_set: vec![subscription.clone()],
        ..ConsumerData::default()
    };
    let data = HeartbeatData {
        client_id: format!("{GROUP_NAME_PREFIX}-{}@{index}", std::process::id()),
        consumer_data_set: groups.into_iter().map(consumer).collect(),
        ..HeartbeatData::default()
    };
    let body = serde_json::to_vec(&data).map_err(|error| error.to_string())?;
    let mut command = Command::request(request::HEART_BEAT, Ext::new()).with_body(body);
    command.opaque = HEARTBEAT_OPAQUE as i32;
    let mut frame = BytesMut::new();
    encode_command(&command, &mut frame).map_err(|error| error.to_string())?;
    Ok(frame.to_vec())
}

/// One connection with its pulls. A pull's opaque is `OPAQUE_MIN` plus its index in `pulls`.
struct Consumer {
    stream: Stream,
    wire: ConnectionBuffers,
    pulls: Vec<HeldPull>,
    /// The encoded heartbeat request.
    heartbeat: Vec<u8>,
}

impl Consumer {
    fn write_heartbeat_and_pulls(&mut self) {
        self.wire.output.extend_from_slice(&self.heartbeat);
        for (opaque, pull) in (OPAQUE_MIN..).zip(&self.pulls) {
            pull.template.write(&mut self.wire.output, opaque, pull.offset);
        }
    }

    /// Sends every answered pull again, until the connection breaks.
    async fn run(&mut self, counts: &SharedCounters) {
        let mut beat =
            tokio::time::interval_at((Instant::now() + HEARTBEAT_INTERVAL).into(), HEARTBEAT_INTERVAL);
        loop {
            let outcome = tokio::select! {
                read = self.wire.exchange(&mut self.stream) => read.and_then(|()| self.handle_answers(counts)),
                _ = beat.tick() => {
                    self.wire.output.extend_from_slice(&self.heartbeat);
                    Ok(0)
                }
            };
            match outcome {
                Ok(0) => {}
                Ok(_refused) => tokio::time::sleep(PAUSE_AFTER_ERRORS).await,
                Err(error) => {
                    let mut tally = counts.tally.borrow_mut();
                    tally.errors += self.pulls.len() as u64;
                    return tally.record_error(&error);
                }
            }
        }
    }

    /// Handles all complete responses and returns the number of refused pulls.
    fn handle_answers(&mut self, counts: &SharedCounters) -> Result<u32, String> {
        let mut refused = 0;
        while let Some(answer) = self.wire.input.next()? {
            // Opaques below `OPAQUE_MIN` are those of heartbeat responses and of the broker's own requests.
            let Some(index) = answer.opaque.checked_sub(OPAQUE_MIN) else { continue };
            let pull = self.pulls.get_mut(index as usize).ok_or_else(|| {
                format!("received a response to request {}, which was not made", answer.opaque)
            })?;
            counts.record_answer(pull.number, answer.code);
            if answer.code != response::SUCCESS && !means_no_messages(answer.code) {
                refused += 1;
                counts.tally.borrow_mut().record_refusal(answer.code, || remark(answer.header));
            }
            let next =
                number_field(answer.header, "nextBeginOffset").and_then(|next| u64::try_from(next).ok());
            pull.offset = next.unwrap_or(pull.offset);
            pull.template.write(&mut self.wire.output, answer.opaque, pull.offset);
        }
        Ok(refused)
    }
}

/// Returns true for response codes that mean "no messages", which is the normal end of a held pull.
fn means_no_messages(code: i32) -> bool {
    matches!(code, response::PULL_NOT_FOUND | response::PULL_RETRY_IMMEDIATELY | response::PULL_OFFSET_MOVED)
}

/// Sends at a fixed rate, to the queues in turn.
struct Producer<'a> {
    stream: Stream,
    wire: ConnectionBuffers,
    templates: &'a [SendTemplate],
    sent: u64,
    /// Send time of each request in flight, indexed by its opaque minus `OPAQUE_MIN`.
    in_flight: Vec<Option<Instant>>,
}

impl<'a> Producer<'a> {
    async fn new(templates: &'a [SendTemplate], target: &Target) -> Result<Self, String> {
        Ok(Self {
            stream: target.connect().await?,
            wire: target.buffers(READ_BUFFER_BYTES),
            templates,
            sent: 0,
            in_flight: vec![None; SENDS_IN_FLIGHT_MAX],
        })
    }

    /// Sends `rate` messages per second for `time`.
    async fn run(&mut self, rate: f64, time: Duration, counts: &SharedCounters) -> Result<(), String> {
        let (start, sent_before) = (Instant::now(), self.sent);
        let mut tick = tokio::time::interval(SEND_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while start.elapsed() < time {
            tokio::select! {
                read = self.wire.exchange(&mut self.stream) => {
                    read?;
                    self.handle_answers(counts)?;
                }
                _ = tick.tick() => {
                    let due = (start.elapsed().as_secs_f64() * rate) as u64;
                    while self.sent - sent_before < due && self.send_message() {}
                }
            }
        }
        Ok(())
    }

    /// Sends one message. Returns false if too many sends are in flight.
    fn send_message(&mut self) -> bool {
        let index = self.sent as usize % SENDS_IN_FLIGHT_MAX;
        if self.in_flight[index].is_some() {
            return false;
        }
        self.in_flight[index] = Some(Instant::now());
        let template = &self.templates[self.sent as usize % self.templates.len()];
        template.write(&mut self.wire.output, OPAQUE_MIN + index as u32, &timestamp_now(), self.sent);
        self.sent += 1;
        true
    }

    fn handle_answers(&mut self, counts: &SharedCounters) -> Result<(), String> {
        let now = Instant::now();
        while let Some(answer) = self.wire.input.next()? {
            let index = answer.opaque.wrapping_sub(OPAQUE_MIN) as usize;
            let sent = self.in_flight.get_mut(index).and_then(Option::take);
            let sent = sent.ok_or_else(|| {
                format!("received a response to request {}, which is not in flight", answer.opaque)
            })?;
            match answer.code {
                response::SUCCESS if counts.counting.get() => {
                    counts.tally.borrow_mut().record_latency((now - sent).as_nanos() as u64);
                }
                response::SUCCESS => {}
                code => counts.tally.borrow_mut().record_refusal(code, || remark(answer.header)),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_pull_is_held_and_empty_answer_before_its_time_is_early() {
        let since = Instant::now();
        let mut wait = PullWait { since, was_held: false };
        assert!(!wait.is_held(since) && wait.is_held(since + HELD_PULL_AGE_MIN));
        let soon = since + Duration::from_millis(10);
        assert!(wait.restart_waiting_time(soon), "answered after 10 ms");
        assert!(!wait.is_held(soon));
        let in_time = soon + HOLD_TIMEOUT;
        assert!(!wait.restart_waiting_time(in_time), "answered when its time was over");
        assert!(wait.is_held(in_time), "it will be held again");
    }

    #[test]
    fn answers_are_counted_by_code() {
        let counts = SharedCounters::new(3);
        assert_eq!(counts.count_held(), 0);
        counts.record_answer(0, response::PULL_NOT_FOUND);
        counts.record_answer(1, response::SUCCESS);
        counts.record_answer(2, response::SYSTEM_BUSY);
        assert_eq!((counts.early.get(), counts.answered.get()), (1, 0));
        counts.counting.set(true);
        counts.record_answer(1, response::SUCCESS);
        assert_eq!((counts.early.get(), counts.answered.get()), (1, 1));
    }

    #[test]
    fn memory_is_parsed_from_process_status() {
        let status = "Name:\traftmq\nVmRSS:\t  123456 kB\nRssAnon:\t    7890 kB\nRssFile:\t 1 kB\n";
        assert_eq!(
            ProcessMemory::parse(status),
            Some(ProcessMemory { rss_kib: 123_456, anonymous_kib: 7890 })
        );
        assert_eq!(ProcessMemory::parse("VmRSS:\t1 kB\n"), None);
    }
}
