//! Runs one simulation per random seed, each in its own process, and prints the results.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "prints the real duration")]

mod args;
mod many;
mod mutations;

use std::process::ExitCode;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context;
use clap::{Parser, Subcommand};
use raftmq_sim::{Breach, Promise, Report, ScenarioOptions, entropy, limit_time, run, start_log};

use crate::args::{DEFAULT_TIME_LIMIT_S, ManyArgs, MutationArgs, OneArgs};

/// Simulate clusters with faults, and check that they keep every promise
#[derive(Parser, Debug)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Subcommand, Debug)]
enum CliCommand {
    /// Run one seed
    One(OneArgs),
    /// Run many seeds, several at a time. Reduce the faults of those that fail, and print the commands that repeat them
    Many(ManyArgs),
    /// Check that the checkers work: run seeds with each deliberate fault in the code until one is detected
    Mutations(MutationArgs),
}

fn main() -> ExitCode {
    let result = match Cli::parse().command {
        CliCommand::One(args) => run_one_seed(&args),
        CliCommand::Many(args) => many::run_many_seeds(&args),
        CliCommand::Mutations(args) => mutations::test_mutations(&args),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("raftmq-sim: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Simulates the run of one seed in this process. Returns true if none of the checked guarantees was violated.
fn run_one_seed(args: &OneArgs) -> anyhow::Result<bool> {
    // The seed has to be set first, because it does not change random numbers that were drawn before.
    entropy::seed(args.seed);
    start_log();
    if let Some(mutation) = args.faults.mutation {
        anyhow::ensure!(mutation.turn_on(), "mutations need a build with assertions: use --profile sim");
    }
    end_at_time_limit(args)?;
    // In production a panic ends the process, so a panic in any task is recorded here and fails the run.
    static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    std::panic::set_hook(Box::new(|panic| {
        if let Ok(mut panics) = PANICS.lock() {
            panics.push(panic.to_string().replace('\n', " "));
        }
    }));
    let options = ScenarioOptions { skip: args.skip.clone(), ..args.faults.to_options() };
    // A panic of the scenario itself leaves no report, but its message must not be lost.
    let Ok(mut report) = std::panic::catch_unwind(|| run(args.seed, &options)) else {
        let panics = PANICS.lock().map(|panics| panics.join("; ")).unwrap_or_default();
        anyhow::bail!("the simulator has failed: {panics}");
    };
    if let Ok(mut panics) = PANICS.lock() {
        let panics = panics.drain(..).map(|what| Breach { promise: Promise::NoPanic, what });
        report.breaches.extend(panics);
    }
    if args.trace {
        println!("{}", report.trace.join("\n"));
    }
    report.trace.clear();
    print_report(&report, args.json);
    Ok(report.breaches.is_empty())
}

fn print_report(report: &Report, as_json: bool) {
    if as_json {
        println!("{}", serde_json::json!(report));
    } else {
        println!("{report}");
    }
}

/// Ends this process with a breach after the time limit, as simulated time stands still while code loops.
fn end_at_time_limit(args: &OneArgs) -> anyhow::Result<()> {
    let &OneArgs { seed, json, .. } = args;
    let seconds = args.faults.time_limit.unwrap_or(DEFAULT_TIME_LIMIT_S);
    limit_time(Duration::from_secs(seconds), move || {
        let what =
            format!("the run takes over {seconds} s; see where with RAFTMQ_LOG=info, or raise --time-limit");
        print_report(&Report { seed, breaches: vec![Promise::Ends.broken(what)], ..Report::default() }, json);
        std::process::exit(1);
    })
    .context("the time limit needs /proc")
}
