//! Runs many seeds, each in its own process, sums up their results, and finds the fewest faults that still lead to a failure.
//!
//! A promise is a guarantee that the simulator checks.

use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use raftmq_sim::{Breach, FaultKind, Promise, Report};

use crate::args::{FaultArgs, ManyArgs};

/// Simulates the run of one seed in a process of its own, and returns the report.
pub(crate) fn run_seed(seed: u64, faults: &FaultArgs, skip: &[u64]) -> anyhow::Result<Report> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["one", "--json", "--seed"]).arg(seed.to_string()).args(faults.to_args());
    if !skip.is_empty() {
        command.arg("--skip").arg(comma_separated(skip));
    }
    let output = command.stderr(Stdio::piped()).output().context("run a seed")?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    match stdout.lines().last().map(serde_json::from_str) {
        Some(Ok(report)) => Ok(report),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let last = stderr.lines().find(|line| !line.trim().is_empty()).unwrap_or("no output");
            let what = format!("the process ended with {}: {last}", output.status);
            Ok(Report {
                seed,
                breaches: vec![Breach { promise: Promise::NoPanic, what }],
                ..Report::default()
            })
        }
    }
}

fn comma_separated(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(",")
}

/// Returns the numbers of the faults that can be left out while the seed still breaks the same promise.
fn find_unneeded_faults(report: &Report, promise: Promise, faults: &FaultArgs) -> anyhow::Result<Vec<u64>> {
    let mut skip = Vec::new();
    let drawn = report.drawn.len() as u64;
    // The search tries to leave out halves of the faults, then quarters, and so on.
    let mut size = drawn.max(1).div_ceil(2);
    while size > 0 {
        let mut first = 1;
        while first <= drawn {
            let mut tried = skip.clone();
            tried.extend((first..(first + size).min(drawn + 1)).filter(|n| !skip.contains(n)));
            let breaks = |report: Report| report.breaches.iter().any(|breach| breach.promise == promise);
            if tried.len() > skip.len() && breaks(run_seed(report.seed, faults, &tried)?) {
                skip = tried;
            }
            first += size;
        }
        size /= 2;
    }
    skip.sort_unstable();
    Ok(skip)
}

/// The totals of the reports of all simulated seeds.
#[derive(Default)]
struct RunSummary {
    seeds: u64,
    simulated: Duration,
    operations: u64,
    faults: BTreeMap<FaultKind, u64>,
    elections: u64,
    starts: u64,
    compared: u64,
    expired: u64,
    recycled: u64,
    snapshot_restores: u64,
    failed: BTreeMap<Promise, Vec<Report>>,
}

impl RunSummary {
    fn add(&mut self, report: &Report) {
        self.seeds += 1;
        self.simulated += report.simulated;
        self.operations += report.operations;
        self.elections += report.elections;
        self.starts += report.starts;
        self.compared += report.compared;
        self.expired += report.expired;
        self.recycled += report.recycled;
        self.snapshot_restores += report.snapshot_restores;
        for (kind, count) in &report.faults {
            *self.faults.entry(*kind).or_default() += count;
        }
    }
}

/// Returns the number of seeds that are simulated at a time, each in its own process.
pub(crate) fn job_count(requested: Option<usize>) -> usize {
    let processors = || std::thread::available_parallelism().map_or(1, usize::from);
    requested.unwrap_or_else(processors).max(1)
}

/// Calls `work` for each seed, `jobs` at a time, until `is_over` returns true.
pub(crate) fn for_each_seed(
    seeds: Range<u64>,
    jobs: usize,
    is_over: impl Fn() -> bool + Sync,
    work: impl Fn(u64) -> anyhow::Result<()> + Sync,
) -> anyhow::Result<()> {
    let next = AtomicU64::new(seeds.start);
    let work_on = || -> anyhow::Result<()> {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end || is_over() {
                return Ok(());
            }
            work(seed)?;
        }
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work_on)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
    })
}

/// Simulates the runs of many seeds. Returns true if the groups kept every promise in all of them.
pub(crate) fn run_many_seeds(args: &ManyArgs) -> anyhow::Result<bool> {
    let jobs = job_count(args.jobs);
    let fresh_seed = || {
        std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).map_or(0, |d| d.as_secs() * 1000)
    };
    let from = args.from.unwrap_or_else(fresh_seed);
    let (began, summary) = (Instant::now(), Mutex::new(RunSummary::default()));
    let is_over = || args.for_seconds.is_some_and(|most| began.elapsed() >= Duration::from_secs(most));
    for_each_seed(from..from + args.count, jobs, is_over, |seed| {
        let report = run_seed(seed, &args.faults, &[])?;
        let mut summary = summary.lock().expect("nobody panics with it");
        summary.add(&report);
        if let Some(breach) = report.breaches.first() {
            println!("{report}");
            summary.failed.entry(breach.promise).or_default().push(report);
        }
        Ok(())
    })?;
    let summary = summary.into_inner().expect("nobody panics with it");
    let faults: u64 = summary.faults.values().sum();
    println!(
        "{} seeds from {from}: {:.2} simulated hours, {} operations, {faults} faults, {} elections, {} starts, {} bytes \
         compared, {} segments expired, {} recycled, {} snapshots restored, in {:.0} s with {jobs} at a time",
        summary.seeds,
        summary.simulated.as_secs_f64() / 3600.0,
        summary.operations,
        summary.elections,
        summary.starts,
        summary.compared,
        summary.expired,
        summary.recycled,
        summary.snapshot_restores,
        began.elapsed().as_secs_f64()
    );
    let kinds: Vec<_> = summary.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
    println!("faults: {}", kinds.join(", "));
    for (promise, reports) in &summary.failed {
        print_failure(*promise, reports, args)?;
    }
    Ok(summary.failed.is_empty())
}

/// Prints the seeds that broke a promise, and the command that reproduces one of them with as few faults as the search could
/// find.
fn print_failure(promise: Promise, reports: &[Report], args: &ManyArgs) -> anyhow::Result<()> {
    let Some(first) = reports.iter().min_by_key(|report| report.drawn.len()) else { return Ok(()) };
    println!("{promise:?} was broken: {} seeds, as {}", reports.len(), first.seed);
    let skip = find_unneeded_faults(first, promise, &args.faults)?;
    let left = first.drawn.len() - skip.len();
    println!("  {left} of {} faults are enough; to repeat it:", first.drawn.len());
    let skipped = if skip.is_empty() { String::new() } else { format!(" --skip {}", comma_separated(&skip)) };
    println!("  {}{skipped}", command_for(first.seed, &args.faults));
    Ok(())
}

/// Returns the command with which a person repeats the run of a seed.
pub(crate) fn command_for(seed: u64, faults: &FaultArgs) -> String {
    format!(
        "cargo run --profile sim -p raftmq-sim -- one --trace --seed {seed} {}",
        faults.to_args().join(" ")
    )
}
