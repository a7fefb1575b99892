//! Sends in a closed loop, in which every response is followed by a new request, or at a fixed rate.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use raftmq_message::topic::validate_group;
use raftmq_world::World;

use super::args::{CONNECTIONS_MAX, RunDuration};
use super::connection::{MeasurementWindow, SendLoop, now_ms};
use super::frames::{GROUP_NAME_PREFIX, MessageKind, RequestShape, SendTemplate};
use super::report::print;
use super::schedule::Schedule;
use super::tally::{SendReport, Tally};
use super::target::{Target, TargetArgs};
use super::thread::{current_thread_runtime, thread_cpu_ns};

/// Pause before a broken connection is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// The largest accepted value of `--in-flight`. A larger one is probably a typo.
const IN_FLIGHT_MAX: u32 = 1_000_000;
/// The number of connections that `fill_topic` uses, and the number of requests in flight on each.
const FILL_CONNECTIONS_AND_IN_FLIGHT: (u32, u32) = (4, 256);
/// Filling a topic stops after this long, even if not all messages have been sent.
const FILL_TIMEOUT: Duration = Duration::from_secs(3600);

/// Arguments of `bench` without a subcommand.
#[derive(Args, Clone, Debug)]
pub(super) struct SendArgs {
    #[command(flatten)]
    pub(super) target: TargetArgs,
    /// Number of connections
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX as i64))]
    connections: u32,
    /// The number of unanswered requests that each connection keeps open
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=IN_FLIGHT_MAX as i64))]
    in_flight: u32,
    /// Send this many messages per second, over all connections together. Each latency is then measured from the time at
    /// which the send was scheduled
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Bytes of each body
    #[arg(long, default_value_t = 128)]
    body_size: usize,
    /// Spread the messages over this many lite topics; the topic needs message.type=LITE
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    children: Option<u32>,
    #[command(flatten)]
    times: RunDuration,
    /// Threads that generate the load
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    threads: u32,
    /// Print the report as one line of JSON
    #[arg(long)]
    json: bool,
}

/// Runs the send benchmark and prints its report.
pub(super) fn run(args: &SendArgs, world: &World) -> anyhow::Result<()> {
    let report = measure(args, world)?;
    print(&report, args.json)?;
    if report.acked == 0 {
        bail!("nothing was acknowledged{}", report.first_error.map_or(String::new(), |e| format!(": {e}")));
    }
    Ok(())
}

/// Runs the send benchmark on `args.threads` threads and merges their results.
fn measure(args: &SendArgs, world: &World) -> anyhow::Result<SendReport> {
    validate_group(GROUP_NAME_PREFIX)?;
    let target = current_thread_runtime()?.block_on(Target::find(&args.target, world))?;
    let kind = args.children.map_or(MessageKind::Plain, |children| MessageKind::Lite { children });
    let templates = templates_of_kind(&target, args.body_size, kind)?;
    let epoch = Instant::now();
    let measure_from = epoch + Duration::from_secs_f64(args.times.warmup);
    let window = MeasurementWindow {
        epoch,
        measure_from,
        until: measure_from + Duration::from_secs_f64(args.times.seconds),
    };
    let mut total = Tally::new();
    std::thread::scope(|scope| {
        let (templates, target) = (&templates[..], &target);
        let run_thread = |thread| move || run_thread(args, thread, templates, target, window);
        let threads: Vec<_> = (0..args.threads).map(|thread| scope.spawn(run_thread(thread))).collect();
        for thread in threads {
            total.merge(thread.join().map_err(|_| anyhow!("a generator thread panicked"))??);
        }
        anyhow::Ok(())
    })?;
    Ok(total.report(args.times.seconds.max(f64::MIN_POSITIVE)))
}

/// Sends `messages` messages to the queues in turn. Refused messages are not sent again, so fewer may be stored. Fails if a
/// connection breaks or no message is acknowledged.
pub(super) async fn fill_topic(target: &Target, messages: u64, body_size: usize) -> anyhow::Result<()> {
    fill_topic_with(target, &plain_templates(target, body_size)?, messages, FILL_CONNECTIONS_AND_IN_FLIGHT)
        .await
}

/// Like [`fill_topic`], with one request template per queue and a given number of connections and of requests in
/// flight on each.
pub(super) async fn fill_topic_with(
    target: &Target,
    templates: &[SendTemplate],
    messages: u64,
    (connections, in_flight): (u32, u32),
) -> anyhow::Result<()> {
    let now = Instant::now();
    let window = MeasurementWindow { epoch: now, measure_from: now, until: now + FILL_TIMEOUT };
    let budget = Cell::new(messages);
    let loops = (0..connections).map(|index| {
        let mut state = SendLoop::new(templates, in_flight, index, window, &budget);
        async move {
            let mut tally = Tally::new();
            let outcome = state.run(target, &mut tally).await;
            outcome.map(|()| tally)
        }
    });
    let mut total = Tally::new();
    for tally in futures_util::future::join_all(loops).await {
        total.merge(tally.map_err(|error| anyhow!(error))?);
    }
    let report = total.report(now.elapsed().as_secs_f64());
    if report.acked == 0 && messages > 0 {
        bail!("nothing was acknowledged: {}", report.first_error.unwrap_or_default());
    }
    Ok(())
}

/// Creates one request template per queue, for ordinary messages.
pub(super) fn plain_templates(target: &Target, body_size: usize) -> anyhow::Result<Vec<SendTemplate>> {
    templates_of_kind(target, body_size, MessageKind::Plain)
}

/// Creates one request template per queue, for messages of `kind`.
pub(super) fn templates_of_kind(
    target: &Target,
    body_size: usize,
    kind: MessageKind,
) -> anyhow::Result<Vec<SendTemplate>> {
    // Each run gets its own prefix for unique keys, because the broker treats a message whose unique key it has seen before as a
    // duplicate.
    let run = u64::from(std::process::id()) << 44 | now_ms();
    let mut key_prefix = [b'0'; 16];
    key_prefix.copy_from_slice(format!("{run:016X}").as_bytes());
    let body = random_body(body_size);
    let shape = |queue_id| RequestShape {
        group: GROUP_NAME_PREFIX,
        topic: &target.topic,
        queue_id,
        default_queues: target.queues,
        key_prefix,
        body: &body,
        kind,
    };
    let templates: Result<Vec<_>, String> =
        (0..target.queues).map(|queue_id| SendTemplate::new(&shape(queue_id))).collect();
    templates.map_err(|error| anyhow!(error)).context("the request")
}

/// Returns incompressible bytes, generated by xorshift.
fn random_body(len: usize) -> Vec<u8> {
    let mut state = 0x9E37_79B9_7F4A_7C15_u64;
    let next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 32) as u8
    };
    std::iter::repeat_with(next).take(len).collect()
}

/// Runs one thread's share of the connections.
fn run_thread(
    args: &SendArgs,
    thread: u32,
    templates: &[SendTemplate],
    target: &Target,
    window: MeasurementWindow,
) -> anyhow::Result<Tally> {
    let runtime = current_thread_runtime()?;
    let mine = (0..args.connections).filter(|connection| connection % args.threads == thread);
    let unlimited = Cell::new(u64::MAX);
    let schedule =
        args.rate.map(|rate| Schedule::start(window.epoch, f64::from(rate) / f64::from(args.connections)));
    runtime.block_on(async {
        let cpu = async {
            tokio::time::sleep_until(window.measure_from.into()).await;
            thread_cpu_ns()
        };
        let loops = mine.map(|index| {
            let state = SendLoop::new(templates, args.in_flight, index, window, &unlimited);
            run_with_reconnects(state.with_schedule(schedule.clone()), target, window)
        });
        let (before, tallies) = futures_util::future::join(cpu, futures_util::future::join_all(loops)).await;
        let mut total = Tally::new();
        tallies.into_iter().for_each(|tally| total.merge(tally));
        total.cpu_ns = thread_cpu_ns().saturating_sub(before);
        Ok(total)
    })
}

/// Runs one connection until the measurement ends, and opens it again whenever it breaks.
async fn run_with_reconnects(mut state: SendLoop<'_>, target: &Target, window: MeasurementWindow) -> Tally {
    let mut tally = Tally::new();
    while Instant::now() < window.until {
        let attempt = state.run(target, &mut tally);
        // The timeout ends the loop on time even if the server has stopped responding.
        match tokio::time::timeout_at(window.until.into(), attempt).await {
            Ok(Err(error)) => tally.record_error(&error),
            Ok(Ok(())) | Err(_) => break,
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
    tally
}

#[cfg(test)]
mod tests {
    use super::super::null_server::tests::with_server;
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: SendArgs,
    }

    fn args(line: &str) -> SendArgs {
        CommandLine::try_parse_from(std::iter::once("bench").chain(line.split(' '))).unwrap().args
    }

    #[test]
    fn run_counts_acknowledged_sends() {
        let report = with_server(|addr| {
            let line =
                format!("--addr {addr} --connections 3 --in-flight 7 --queues 2 --seconds 0.3 --warmup 0.1");
            measure(&args(&format!("{line} --threads 2")), &World::system()).unwrap()
        });
        assert!(report.acked > 100, "{report}");
        assert_eq!((report.errors, report.first_error.as_deref()), (0, None));
        let latencies = report.latencies;
        assert!(latencies.p50_us > 0.0 && latencies.p50_us <= latencies.p99_us);
        assert!(latencies.p99_us <= latencies.max_us);
        assert_eq!(report.acked_per_s, (report.acked as f64 / 0.3).round());
    }

    #[test]
    fn open_loop_keeps_to_its_rate() {
        let report = with_server(|addr| {
            let line = format!("--addr {addr} --connections 2 --rate 100 --seconds 1 --warmup 0");
            measure(&args(&line), &World::system()).unwrap()
        });
        assert!((2..=100).contains(&report.acked) && report.errors == 0, "{report}");
        assert_eq!(report.acked_by_second, [report.acked]);
    }

    #[test]
    fn missing_server_is_reported_when_the_time_ends() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        drop(listener);
        let report =
            measure(&args(&format!("--addr {addr} --seconds 0.2 --warmup 0")), &World::system()).unwrap();
        assert_eq!(report.acked, 0);
        assert!(report.first_error.unwrap().contains("connect to"));
    }

    #[test]
    fn impossible_arguments_are_refused() {
        for line in
            ["--connections 0", "--in-flight 0", "--seconds -1", "--warmup nan", "--queues 0", "--rate 0"]
        {
            assert!(
                CommandLine::try_parse_from(std::iter::once("bench").chain(line.split(' '))).is_err(),
                "{line}"
            );
        }
        assert!(measure(&args("--topic a\"b --addr 127.0.0.1:1"), &World::system()).is_err());
    }
}
