//! Reads a backlog as fast as possible: each connection has one pull in flight and reads its share of the
//! queues in turn.

use std::fmt::{Display, Formatter};
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use clap::Args;
use futures_util::future::{join, join_all};
use raftmq_remoting::codes::response;
use raftmq_world::{Stream, World};
use serde::Serialize;

use super::args::{CONNECTIONS_MAX, seconds};
use super::frames::{GROUP_NAME_PREFIX, OPAQUE_MIN, number_field, remark};
use super::pulls::{PullShape, PullTemplate, count_records};
use super::send;
use super::tally::{Latencies, Tally, write_errors};
use super::target::{QueueRange, Target, TargetArgs};
use super::thread::{current_thread_runtime, thread_cpu_ns};
use super::wire::{ConnectionBuffers, STALL_TIMEOUT};

/// Initial size of the read buffer, enough for a response with 32 small messages. Longer responses make it grow.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Pause after a refused pull.
const PAUSE_AFTER_ERRORS: Duration = Duration::from_millis(5);

/// Arguments of `bench drain`.
#[derive(Args, Clone, Debug)]
pub(super) struct DrainArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Before the measurement, send messages until the queues hold this many messages
    #[arg(long, value_name = "MESSAGES")]
    fill: Option<u64>,
    /// The size in bytes of each message body that `--fill` sends
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    /// The number of connections. Each connection reads a part of the queues
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX as i64))]
    connections: u32,
    /// Most messages per pull
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    batch: u32,
    /// Read the backlog over and over for this many seconds, instead of once
    #[arg(long, value_parser = seconds)]
    seconds: Option<f64>,
    /// The number of seconds to run before the measurement begins
    #[arg(long, default_value_t = 0.0, value_parser = seconds, requires = "seconds")]
    warmup: f64,
    /// Threads that generate the load
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    threads: u32,
    /// Print the report as one line of JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// Start and end of the measurement; without an end, the backlog is read once.
#[derive(Clone, Copy, Debug)]
struct DrainWindow {
    from: Instant,
    until: Option<Instant>,
}

/// Results of one connection, or the sum of several.
struct DrainTally {
    /// Latencies and errors of pulls.
    tally: Tally,
    messages: u64,
    bytes: u64,
    /// Arrival of the last measured response.
    end: Instant,
}

impl DrainTally {
    /// Returns a result with no messages and the end time `at`.
    fn empty_tally(at: Instant) -> Self {
        Self { tally: Tally::new(), messages: 0, bytes: 0, end: at }
    }

    fn merge(&mut self, other: Self) {
        self.tally.merge(other.tally);
        self.messages += other.messages;
        self.bytes += other.bytes;
        self.end = self.end.max(other.end);
    }

    /// Builds the report of a measurement that began at `from`.
    fn report(&self, from: Instant) -> DrainReport {
        let measured_s = self.end.saturating_duration_since(from).as_secs_f64().max(f64::MIN_POSITIVE);
        let per_s = |count: u64| (count as f64 / measured_s).round();
        DrainReport {
            messages: self.messages,
            messages_per_s: per_s(self.messages),
            megabytes_per_s: self.bytes as f64 / measured_s / 1e6,
            pulls: self.tally.latency_count(),
            pulls_per_s: per_s(self.tally.latency_count()),
            seconds: measured_s,
            errors: self.tally.errors,
            latencies: self.tally.latencies(),
            generator_ns_per_message: (self.tally.cpu_ns as f64 / self.messages.max(1) as f64).round(),
            first_error: self.tally.first_error(),
        }
    }
}

/// Report of `bench drain`. Latencies are those of pulls.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct DrainReport {
    /// Messages received during the measurement. Their queue offsets were checked for gaps.
    pub(super) messages: u64,
    pub(super) messages_per_s: f64,
    /// Record bytes per second, in units of 10^6.
    pub(super) megabytes_per_s: f64,
    /// Pulls that returned messages.
    pub(super) pulls: u64,
    pub(super) pulls_per_s: f64,
    /// Length of the measurement.
    pub(super) seconds: f64,
    /// Pulls that were refused or returned no message.
    pub(super) errors: u64,
    #[serde(flatten)]
    pub(super) latencies: Latencies,
    /// CPU time of the generator itself per message, during the measurement.
    pub(super) generator_ns_per_message: f64,
    /// `None` if no pull failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) first_error: Option<String>,
}

impl Display for DrainReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "messages      {} ({:.0} a second)", self.messages, self.messages_per_s)?;
        writeln!(f, "bytes         {:.0} MB a second", self.megabytes_per_s)?;
        writeln!(f, "pulls         {} ({:.0} a second)", self.pulls, self.pulls_per_s)?;
        write_errors(f, self.errors, self.first_error.as_deref())?;
        writeln!(f, "latency       {}", self.latencies)?;
        write!(f, "generator     {:.0} ns of CPU a message", self.generator_ns_per_message)
    }
}

/// Fills the topic if `--fill` is given, then reads it.
pub(super) fn measure(args: &DrainArgs, world: &World) -> anyhow::Result<DrainReport> {
    let (target, ranges) = current_thread_runtime()?.block_on(prepare(args, world))?;
    let start = Instant::now();
    let from = start + Duration::from_secs_f64(args.warmup);
    let window =
        DrainWindow { from, until: args.seconds.map(|seconds| from + Duration::from_secs_f64(seconds)) };
    let mut total = DrainTally::empty_tally(start);
    std::thread::scope(|scope| {
        let (target, ranges) = (&target, &ranges[..]);
        let threads: Vec<_> = (0..args.threads)
            .map(|thread| scope.spawn(move || drain_share(args, thread, target, ranges, window)))
            .collect();
        for thread in threads {
            total.merge(thread.join().map_err(|_| anyhow!("a generator thread panicked"))??);
        }
        anyhow::Ok(())
    })?;
    Ok(total.report(from))
}

/// Fills the topic if `--fill` asks for more messages than it has. Returns the broker to read from and each queue's offset range.
async fn prepare(args: &DrainArgs, world: &World) -> anyhow::Result<(Target, Vec<QueueRange>)> {
    let target = Target::find(&args.target, world).await?;
    if args.connections > target.queues {
        bail!(
            "cannot use {} connections for {} queues: use at most one connection per queue",
            args.connections,
            target.queues
        );
    }
    let count = |ranges: &[QueueRange]| ranges.iter().map(|queue| queue.max - queue.min).sum::<u64>();
    if let Some(required) = args.fill {
        // The offset request fails for a topic that does not exist yet; sending creates it.
        let mut present = target.queue_ranges().await.map_or(0, |ranges| count(&ranges));
        while present < required {
            send::fill_topic(&target, required - present, args.body_size).await?;
            present = count(&target.queue_ranges().await?);
        }
    }
    let ranges = target.queue_ranges().await?;
    if count(&ranges) == 0 {
        bail!(
            "cannot read a backlog, because the topic {} on {} holds no messages: add --fill to send \
             messages first",
            target.topic,
            target.addr
        );
    }
    Ok((target, ranges))
}

/// Runs one thread's share of the connections.
fn drain_share(
    args: &DrainArgs,
    thread: u32,
    target: &Target,
    ranges: &[QueueRange],
    window: DrainWindow,
) -> anyhow::Result<DrainTally> {
    let mine = (0..args.connections).filter(|connection| connection % args.threads == thread);
    current_thread_runtime()?.block_on(async {
        let connections = mine.map(|connection| async move {
            let queues = ranges.iter().filter(|queue| queue.queue_id % args.connections == connection);
            let readers = queues.map(|queue| QueueReader::new(target, *queue, args.batch));
            let mut drain = Connection::new(readers.collect::<Result<_, _>>()?, window);
            let stream = target.connect().await?;
            drain.wire.sign_with(target.credentials());
            drain.run(stream).await.map_err(|error| format!("{}: {error}", target.addr))?;
            Ok::<_, String>(drain.drained)
        });
        let cpu = async {
            tokio::time::sleep_until(window.from.into()).await;
            thread_cpu_ns()
        };
        let (before, drained) = join(cpu, join_all(connections)).await;
        let mut total = DrainTally::empty_tally(window.from);
        for drained in drained {
            total.merge(drained.map_err(|error| anyhow!(error))?);
        }
        total.tally.cpu_ns = thread_cpu_ns().saturating_sub(before);
        Ok(total)
    })
}

/// Read position in one queue.
#[derive(Debug)]
struct QueueReader {
    template: PullTemplate,
    range: QueueRange,
    /// The queue offset of the next pull.
    at: u64,
}

impl QueueReader {
    fn new(target: &Target, range: QueueRange, batch: u32) -> Result<Self, String> {
        let (topic, queue_id) = (&target.topic, range.queue_id);
        let template =
            PullTemplate::new(&PullShape { group: GROUP_NAME_PREFIX, topic, queue_id, batch, hold_ms: 0 })?;
        Ok(Self { template, range, at: range.min })
    }
}

/// One connection with the queues that it reads.
struct Connection {
    readers: Vec<QueueReader>,
    /// Index of the reader that sent the last pull.
    turn: usize,
    window: DrainWindow,
    wire: ConnectionBuffers,
    drained: DrainTally,
}

impl Connection {
    fn new(readers: Vec<QueueReader>, window: DrainWindow) -> Self {
        let drained = DrainTally::empty_tally(window.from);
        Self { readers, turn: 0, window, wire: ConnectionBuffers::new(READ_BUFFER_BYTES), drained }
    }

    /// Returns the index of the next reader whose queue has unread messages, or `None` when reading is done. If the run has a
    /// time limit, the readers start over at the beginning once all queues have been read.
    fn next_reader(&mut self) -> Option<usize> {
        if self.window.until.is_some_and(|until| Instant::now() >= until) {
            return None;
        }
        let len = self.readers.len();
        let unread = |index: &usize| self.readers[*index].at < self.readers[*index].range.max;
        let mut found = (1..=len).map(|step| (self.turn + step) % len).find(unread);
        if found.is_none() && self.window.until.is_some() {
            self.readers.iter_mut().for_each(|reader| reader.at = reader.range.min);
            found = (0..len).find(|index| self.readers[*index].at < self.readers[*index].range.max);
        }
        self.turn = found.unwrap_or(self.turn);
        found
    }

    async fn run(&mut self, mut stream: Stream) -> Result<(), String> {
        let mut opaque = OPAQUE_MIN;
        let mut progress = Instant::now();
        while let Some(index) = self.next_reader() {
            opaque ^= 1;
            let sent = Instant::now();
            self.readers[index].template.write(&mut self.wire.output, opaque, self.readers[index].at);
            let has_messages = loop {
                let exchanged = tokio::time::timeout(STALL_TIMEOUT, self.wire.exchange(&mut stream)).await;
                exchanged.map_err(|_| format!("no answer for {} s", STALL_TIMEOUT.as_secs()))??;
                if let Some(has_messages) = self.handle_answer(index, opaque, sent)? {
                    break has_messages;
                }
            };
            if has_messages {
                progress = sent;
            } else if progress.elapsed() > STALL_TIMEOUT {
                let error = self.drained.tally.first_error().unwrap_or_default();
                return Err(format!("no messages for {} s: {error}", STALL_TIMEOUT.as_secs()));
            } else {
                tokio::time::sleep(PAUSE_AFTER_ERRORS).await;
            }
        }
        Ok(())
    }

    /// Handles the response to the pull of reader `index` and advances that reader. Returns whether the response contains
    /// messages, or `None` if it has not fully arrived yet.
    fn handle_answer(&mut self, index: usize, opaque: u32, sent: Instant) -> Result<Option<bool>, String> {
        let Some(response) = self.wire.input.next()? else { return Ok(None) };
        if response.opaque != opaque {
            return Err(format!(
                "received a response to request {}, which is not in flight",
                response.opaque
            ));
        }
        let reader = &mut self.readers[index];
        if response.code != response::SUCCESS {
            self.drained.tally.record_refusal(response.code, || remark(response.header));
            let next =
                number_field(response.header, "nextBeginOffset").and_then(|next| u64::try_from(next).ok());
            reader.at = next.unwrap_or(reader.at).clamp(reader.range.min, reader.range.max);
            return Ok(Some(false));
        }
        let count = count_records(response.body, reader.at)?;
        if count == 0 {
            return Err("a pull response with code 0 contains no messages".to_owned());
        }
        reader.at += count;
        let now = Instant::now();
        if now >= self.window.from {
            self.drained.tally.record_latency((now - sent).as_nanos() as u64);
            self.drained.messages += count;
            self.drained.bytes += response.body.len() as u64;
            self.drained.end = now;
        }
        Ok(Some(true))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::null_server::tests::with_server;
    use super::*;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: DrainArgs,
    }

    fn args(line: &str) -> DrainArgs {
        CommandLine::try_parse_from(std::iter::once("drain").chain(line.split(' '))).unwrap().args
    }

    #[test]
    fn drain_reads_backlog_once_or_until_its_time_ends() {
        with_server(|addr| {
            let line = format!("--addr {addr} --connections 3 --queues 5 --batch 30 --threads 2");
            let report = measure(&args(&line), &World::system()).unwrap();
            // The test server has 100,000 messages per queue, which takes 3,333 pulls of 30 messages and one of 10.
            assert_eq!((report.messages, report.pulls, report.errors), (5 * 100_000, 5 * 3334, 0));
            assert!(report.latencies.p50_us > 0.0 && report.messages_per_s > 0.0);
            let report =
                measure(&args(&format!("{line} --seconds 0.5 --warmup 0.1")), &World::system()).unwrap();
            assert!(report.messages > 0 && report.errors == 0, "{report:?}");
            let impossible = args(&format!("--addr {addr} --connections 3 --queues 2"));
            let error = measure(&impossible, &World::system()).unwrap_err();
            assert_eq!(
                error.to_string(),
                "cannot use 3 connections for 2 queues: use at most one connection per queue"
            );
        });
    }
}
