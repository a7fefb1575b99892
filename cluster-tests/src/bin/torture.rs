//! A long-running test that injects faults into a group of real processes under load, then checks the stored messages. A seed
//! determines the order of the faults.
//!
//! It has two modes:
//!
//! - `torture --seed 7 --kills 20 --hangs 10` injects that many faults. `--seconds N --faults kill,hang,kill-all,restart` injects
//!   random faults of those kinds until the time is over. For each fault it prints the longest time without an acknowledgement.
//! - `torture --steady 600` only sends messages, and fails if the term changes.
//!
//! `--members N` starts N push consumers that share the messages; with `--in-order` they consume each queue in order. `--delayed`
//! also sends delayed messages. `--pause-ms` adds a pause between messages, so that the consumers, which all run in this process,
//! can keep up. `--crash-members SECONDS` crashes a consumer at that interval and starts a new one. With `--in-order`, other
//! consumers must not take over the crashed consumer's queues before its locks have expired.
//!
//! The program fails if an acknowledged message was lost, misplaced or out of order, or if the members' logs differ. It also
//! fails if consumers missed messages, got them out of order or got more duplicates than the faults explain, or if a delayed
//! message did not arrive exactly once.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use raftmq_cluster_tests::commit_logs;
use raftmq_cluster_tests::harness::{Group, GroupOptions, Leases, NODE_IDS, NodeState};
use raftmq_cluster_tests::readback::read_back;
use raftmq_cluster_tests::side_workload::{SideWorkload, SideWorkloadOptions};
use raftmq_cluster_tests::torture::{self, Fault, FaultReport, FaultSchedule, median_and_max};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);

/// Test a group under load and faults
#[derive(Debug, Clone, Parser)]
#[command(name = "torture")]
struct Args {
    /// Seed for the order and the times of all faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Seconds to inject random faults; ignored with --kills or --hangs
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Kinds of faults to choose from
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "kill,hang,kill-all,restart,kill-follower"
    )]
    faults: Vec<Fault>,
    /// Number of times to kill the leader, instead of random faults
    #[arg(long, default_value_t = 0)]
    kills: usize,
    /// Number of times to make the leader hang, instead of random faults
    #[arg(long, default_value_t = 0)]
    hangs: usize,
    /// Seconds to run without faults, instead of random faults
    #[arg(long)]
    steady: Option<u64>,
    /// Connections, each with its own client
    #[arg(long, default_value_t = 8)]
    connections: u32,
    /// Sequential producers on each connection, which have one message in flight each
    #[arg(long, default_value_t = 32)]
    lanes: u32,
    /// Milliseconds that a producer waits between two messages
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
    /// Consumers that share the messages
    #[arg(long, default_value_t = 0)]
    members: u32,
    /// Consume each queue in order
    #[arg(long)]
    in_order: bool,
    /// Seconds between two crashes of consumers, each of which a new consumer replaces
    #[arg(long, value_name = "SECONDS", requires = "members", conflicts_with = "steady")]
    crash_members: Option<u64>,
    /// Also send delayed messages
    #[arg(long)]
    delayed: bool,
    /// Bytes in the body of each message
    #[arg(long, default_value_t = 128)]
    body: usize,
    /// Queues of the topic
    #[arg(long, default_value_t = 8)]
    queues: u32,
    /// Milliseconds until an attempt to send times out
    #[arg(long, default_value_t = 300)]
    try_timeout_ms: u64,
    /// Flush mode of the brokers: sync or async
    #[arg(long, default_value = "sync")]
    flush: String,
    /// Segment size of the brokers
    #[arg(long, default_value = "64MiB")]
    segment_size: String,
    /// Directory in which to create the nodes' directories
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Keep the nodes' directories after the run
    #[arg(long)]
    keep: bool,
    /// More flags for every broker
    #[arg(last = true)]
    broker_flags: Vec<String>,
}

impl Args {
    fn side_workload_options(&self) -> SideWorkloadOptions {
        let Self { members, in_order, delayed, .. } = *self;
        SideWorkloadOptions { members, in_order, delayed }
    }
}

fn main() -> ExitCode {
    raftmq_cluster_tests::exit_code("torture", run(&Args::parse()))
}

/// Starts a group and tests it. Keeps its data directories if the test fails or `--keep` is given.
fn run(args: &Args) -> Result<()> {
    let options = GroupOptions {
        flush: args.flush.clone(),
        segment_size: args.segment_size.clone(),
        dir: args.dir.clone(),
        flags: args.broker_flags.clone(),
        leases: Leases::Default,
        ..GroupOptions::default()
    };
    let mut group = Group::start(&options)?;
    let outcome = run_test(args, &mut group);
    if args.keep || outcome.is_err() {
        group.keep_dirs();
    }
    outcome
}

fn run_test(args: &Args, group: &mut Group) -> Result<()> {
    group.wait_ready(START_TIMEOUT)?;
    let mut options = WorkloadOptions::new(group.name_servers(), args.seed);
    options.queues = args.queues;
    options.connections = args.connections;
    options.producers_per_connection = args.lanes;
    options.body_bytes = args.body;
    options.try_timeout = Duration::from_millis(args.try_timeout_ms);
    options.pause = Duration::from_millis(args.pause_ms);
    println!(
        "seed {}, {} connections with {} producers each, {}",
        args.seed,
        args.connections,
        args.lanes,
        group.dir().display()
    );
    let mut side_workload = SideWorkload::start(&args.side_workload_options(), &options)?;
    let workload = Workload::start(options.clone())?;
    let first_leader = group.wait_all_caught_up(START_TIMEOUT)?;
    let started = Instant::now();
    let load_result = match args.steady {
        Some(seconds) => run_without_faults(Duration::from_secs(seconds), group, &workload),
        None => inject_faults(args, group, &workload, &mut side_workload),
    };
    let elapsed = started.elapsed();
    // The acknowledged messages are checked even after a failure, so that the output also shows lost messages.
    if let Err(error) = &load_result {
        eprintln!("torture: {error:#}");
        group
            .nodes()
            .for_each(|node| eprintln!("--- the log of node {} ends with\n{}", node.id(), node.log_tail()));
    }
    let terms = group.highest_term().map_or(0, |term| term - first_leader.term);
    let verdict = check_results(group, workload, side_workload, &options).context("check the run");
    println!("{terms} terms in {:.1} s", elapsed.as_secs_f64());
    load_result.and(verdict)
}

fn inject_faults(
    args: &Args,
    group: &mut Group,
    workload: &Workload,
    side_workload: &mut SideWorkload,
) -> Result<()> {
    let listed_faults = [vec![Fault::Kill; args.kills], vec![Fault::Hang; args.hangs]].concat();
    let (schedule, time_limit) = if listed_faults.is_empty() {
        ensure!(!args.faults.is_empty(), "no kinds of faults to draw from");
        (FaultSchedule::endless(args.seed, args.faults.clone()), Some(Duration::from_secs(args.seconds)))
    } else {
        (FaultSchedule::shuffled(args.seed, listed_faults), None)
    };
    let started = Instant::now();
    let mut reports = Vec::new();
    let crash_interval = args.crash_members.map(Duration::from_secs);
    let mut last_crash = started;
    for step in schedule.take_while(|_| time_limit.is_none_or(|time_limit| started.elapsed() < time_limit)) {
        if crash_interval.is_some_and(|interval| last_crash.elapsed() >= interval) {
            last_crash = Instant::now();
            side_workload.crash_consumer()?;
        }
        side_workload.record_disturbance();
        let report = torture::run_fault(&step, group, workload)?;
        println!("{:>7.1} s  {report}", started.elapsed().as_secs_f64());
        reports.push(report);
    }
    summarize(&reports);
    Ok(())
}

/// Prints the median and the longest time without an acknowledgement for each kind of fault.
fn summarize(reports: &[FaultReport]) {
    let mut kinds: Vec<_> = reports.iter().map(|report| report.fault).collect();
    kinds.sort();
    kinds.dedup();
    for kind in kinds {
        summarize_kind(&kind.to_string(), reports.iter().filter(|report| report.fault == kind));
    }
    let is_leader_fault = |report: &&FaultReport| matches!(report.fault, Fault::Kill | Fault::Hang);
    summarize_kind("kill and hang", reports.iter().filter(is_leader_fault));
}

/// Prints how often this kind of fault was injected, and the median and maximum time for which no send was acknowledged.
fn summarize_kind<'r>(kind: &str, reports: impl Iterator<Item = &'r FaultReport>) {
    let gaps: Vec<_> = reports.map(|report| report.gap.max(report.gap_at_return)).collect();
    let times = gaps.len();
    let Some((median, max)) = median_and_max(gaps) else { return };
    let (median, max) = (median.as_millis(), max.as_millis());
    println!(
        "{kind:<14} {times:>3} times, without an acknowledgement {median} ms at the median, {max} ms at the most"
    );
}

/// Lets the workload run for `time` and prints its throughput and the nodes' memory use. Fails if the leader or term changes.
fn run_without_faults(time: Duration, group: &mut Group, workload: &Workload) -> Result<()> {
    let before = group.wait_ready(START_TIMEOUT)?;
    let (started, acked_before) = (Instant::now(), workload.ack_gaps().ack_count());
    workload.ack_gaps().reset();
    let mut memory = 0;
    while started.elapsed() < time {
        std::thread::sleep(Duration::from_secs(1).min(time.saturating_sub(started.elapsed())));
        group.check_alive()?;
        for node in group.nodes() {
            memory = memory.max(node.anonymous_memory_bytes()?);
        }
    }
    let acked = workload.ack_gaps().ack_count() - acked_before;
    let gap = workload.ack_gaps().longest_gap();
    println!(
        "{acked} acknowledged, {:.0} a second; longest time without {} ms; a node holds at most {} MiB besides the log",
        acked as f64 / started.elapsed().as_secs_f64(),
        gap.as_millis(),
        memory >> 20
    );
    let after = group.wait_ready(START_TIMEOUT)?;
    ensure!(
        (after.term, after.node_id) == (before.term, before.node_id),
        "without a fault the leader went from node {} in term {} to node {} in term {}",
        before.node_id,
        before.term,
        after.node_id,
        after.term
    );
    println!("the leader was node {} in term {} all the time", after.node_id, after.term);
    Ok(())
}

/// Stops the workloads and checks the stored messages against the sends. Then kills all nodes and checks that their logs match.
fn check_results(
    group: &mut Group,
    workload: Workload,
    side_workload: SideWorkload,
    options: &WorkloadOptions,
) -> Result<()> {
    let history = workload.stop()?;
    println!(
        "{} messages never acknowledged, {} attempts with an unknown result",
        history.unacknowledged_count(),
        history.unknown_try_count()
    );
    // If injecting a fault failed halfway, nodes can still be down or paused.
    for id in NODE_IDS {
        if group.node(id).state() == NodeState::Paused {
            group.resume_node(id)?;
        }
    }
    group.start_all()?;
    let side_workload_result = side_workload.finish(&history);
    let converged = group.wait_converged(CONVERGENCE_TIMEOUT);
    let verdict = read_back(options, &history)?;
    println!("{verdict}");
    ensure!(verdict.is_clean(), "{} violations", verdict.violation_count);
    let commit_index = converged?;
    group.kill_all()?;
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    let comparison = commit_logs::compare(&dirs, commit_index).context("compare the members' logs")?;
    println!("the logs are the same {} bytes in {} entries", comparison.bytes, comparison.entries);
    side_workload_result
}
