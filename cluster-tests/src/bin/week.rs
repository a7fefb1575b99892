//! Simulates a long period of operation in a short time: small segments, retention of seconds to minutes, producers at full
//! speed, and faults.
//!
//! `week --segments 5000` runs until every member has created and deleted that many segments. Each minute it prints the number of
//! acknowledged messages and the memory and disk space of a member. The program fails if an acknowledged message was lost before
//! it expired, if the members' logs differ, or if a member's memory or disk space grew too much.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use raftmq_cluster_tests::commit_logs;
use raftmq_cluster_tests::harness::{Group, GroupOptions, Leases};
use raftmq_cluster_tests::readback::{disable_expiry, read_back};
use raftmq_cluster_tests::torture::{self, Fault, FaultSchedule};
use raftmq_cluster_tests::workload::{Workload, WorkloadOptions};

const TIMEOUT: Duration = Duration::from_secs(120);
/// The time between two lines of output.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// A member's peak memory or disk usage is allowed to grow by this factor from the first half of the run to the second.
const GROWTH_MAX: f64 = 1.3;

/// Test a group whose messages expire soon, under load and faults
#[derive(Debug, Clone, Parser)]
#[command(name = "week")]
struct Args {
    /// Seed for the order and the times of all faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Segments that every member has to create and delete
    #[arg(long, default_value_t = 5000)]
    segments: u64,
    /// Segment size in MiB
    #[arg(long, default_value_t = 4)]
    segment_mib: u64,
    /// Seconds until messages expire
    #[arg(long, default_value_t = 60)]
    retention: u64,
    /// Bytes in the body of each message
    #[arg(long, default_value_t = 4096)]
    body: usize,
    /// Directory in which to create the nodes' directories
    #[arg(long)]
    dir: Option<PathBuf>,
}

/// The largest memory and disk usage of any member, in MiB.
#[derive(Clone, Copy, Debug, Default)]
struct MemberUsage {
    memory: u64,
    disk: u64,
}

fn main() -> ExitCode {
    raftmq_cluster_tests::exit_code("week", run(&Args::parse()))
}

/// Starts a group and tests it. Keeps its data directories if the test fails.
fn run(args: &Args) -> Result<()> {
    let options = GroupOptions {
        segment_size: format!("{}MiB", args.segment_mib),
        dir: args.dir.clone(),
        flags: ["--retention-ms".to_owned(), (args.retention * 1000).to_string()].to_vec(),
        leases: Leases::Default,
        ..GroupOptions::default()
    };
    let mut group = Group::start(&options)?;
    let outcome = run_load(args, &mut group);
    if outcome.is_err() {
        group.keep_dirs();
    }
    outcome
}

/// Sends messages and injects faults until `args.segments` segments have expired, then checks the remaining messages.
fn run_load(args: &Args, group: &mut Group) -> Result<()> {
    group.wait_all_caught_up(TIMEOUT)?;
    let options = WorkloadOptions {
        body_bytes: args.body,
        producers_per_connection: 16,
        message_timeout: TIMEOUT,
        ..WorkloadOptions::new(group.name_servers(), args.seed)
    };
    let workload = Workload::start(options.clone())?;
    let kinds = vec![Fault::Kill, Fault::Hang, Fault::KillAll, Fault::Restart, Fault::KillFollower];
    let mut schedule = FaultSchedule::endless(args.seed, kinds);
    let (started, mut last_report, mut acked) = (Instant::now(), Instant::now(), 0);
    let (mut usages, mut faults) = (Vec::new(), 0);
    loop {
        let step = schedule.next().context("a schedule without end")?;
        torture::run_fault(&step, group, &workload)?;
        faults += 1;
        let statuses: Vec<_> = group.nodes().filter_map(|node| group.status(node.id())).collect();
        let dropped = statuses.iter().map(|status| status.min_physical_offset).min().unwrap_or(0);
        let dropped = dropped / (args.segment_mib << 20);
        let is_finished = dropped >= args.segments;
        if last_report.elapsed() >= REPORT_INTERVAL || is_finished {
            let usage = max_usage(group)?;
            let ack_count = workload.ack_gaps().ack_count();
            println!(
                "{:>5} s  {dropped:>6} segments dropped, {faults:>3} faults, {:>6.0} messages a second, a member holds {} MiB of memory and {} MiB of disk at most",
                started.elapsed().as_secs(),
                (ack_count - acked) as f64 / last_report.elapsed().as_secs_f64(),
                usage.memory,
                usage.disk
            );
            (last_report, acked) = (Instant::now(), ack_count);
            usages.push(usage);
        }
        if is_finished {
            break;
        }
    }
    let mut history = workload.stop()?;
    ensure!(
        history.unacknowledged_count() == 0,
        "{} messages were never acknowledged",
        history.unacknowledged_count()
    );
    history.first_offsets = disable_expiry(&options)?;
    let commit_index = group.wait_converged(TIMEOUT)?;
    let verdict = read_back(&options, &history)?;
    println!("{verdict}");
    ensure!(verdict.is_clean() && verdict.read > 0, "{} violations", verdict.violation_count);
    group.kill_all()?;
    let dirs: Vec<_> = group.nodes().map(|node| node.dir().to_owned()).collect();
    let comparison = commit_logs::compare(&dirs, commit_index).context("compare the members' logs")?;
    println!("the logs are the same {} bytes in {} entries", comparison.bytes, comparison.entries);
    check_growth("memory", usages.iter().map(|usage| usage.memory))?;
    check_growth("disk", usages.iter().map(|usage| usage.disk))
}

/// Returns the current memory and disk usage, each as the maximum over all members.
fn max_usage(group: &Group) -> Result<MemberUsage> {
    let mut max = MemberUsage::default();
    for node in group.nodes() {
        max.memory = max.memory.max(node.anonymous_memory_bytes()? >> 20);
        max.disk = max.disk.max(disk_bytes(node.dir()) >> 20);
    }
    Ok(max)
}

/// Returns the disk space that a directory tree occupies. Files that are deleted during the scan count as empty.
fn disk_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let bytes_of = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        Err(_) => 0,
    };
    entries.map(bytes_of).sum()
}

/// Fails if the memory or disk usage grew too much from the first half of the run to the second. The first minute is ignored.
fn check_growth(what: &str, usage: impl Iterator<Item = u64>) -> Result<()> {
    let usage: Vec<_> = usage.skip(1).collect();
    let (before, after) = usage.split_at(usage.len() / 2);
    let (Some(before), Some(after)) = (before.iter().max(), after.iter().max()) else { return Ok(()) };
    ensure!(
        *after as f64 <= *before as f64 * GROWTH_MAX,
        "a member held {before} MiB of {what} in the first half, and {after} MiB in the second"
    );
    Ok(())
}
