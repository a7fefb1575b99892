//! The command line of the differential tester. `scripts/compat/differential` starts the brokers for it.

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use clap::Parser;
use raftmq_differential::cases::{Case, random_sequence, systematic_cases};
use raftmq_differential::catalog::Catalog;
use raftmq_differential::compare::{AcceptedDifference, judge};
use raftmq_differential::normal::normalise_reply;
use raftmq_differential::run::{RunTotals, Runner};
use raftmq_differential::script::CaseNames;
use raftmq_differential::session::{Reply, Session, TargetBroker};
use raftmq_differential::{record, relaxed, report};

#[derive(Parser)]
#[command(
    about = "Sends the same frames to RaftMQ and Apache RocketMQ, and compares the replies and their effects"
)]
struct Options {
    /// Address of a name server of the RaftMQ group.
    #[arg(long)]
    ours: Option<SocketAddr>,
    /// Send requests to a follower of the group instead of its leader.
    #[arg(long)]
    follower: bool,
    /// VERSION=ADDRESS of a Java name server; can be repeated, with the newest version first.
    #[arg(long)]
    java: Vec<String>,
    /// Number of random sequences to run.
    #[arg(long, default_value_t = 10_000)]
    sequences: u64,
    /// Seed of the random sequences.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run only probes whose id contains one of these texts, such as /12/,/321/, or sequences such as seq/1/7.
    #[arg(long, default_value = "")]
    only: String,
    /// Run this script (steps separated by newlines or ` ; `) and print all replies.
    #[arg(long)]
    case: Option<String>,
    /// Number of cases to run in parallel. Cases with pauses do not count.
    #[arg(long, default_value_t = 100)]
    workers: usize,
    /// Number of cases after which `--between` is run.
    #[arg(long, default_value_t = usize::MAX)]
    batch: usize,
    /// Bash command that restarts all servers with empty data.
    #[arg(long, default_value = "true")]
    between: String,
    /// File with the accepted differences.
    #[arg(long, default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/data/accepted.json"))]
    accepted: PathBuf,
    /// Directory for the reports differences.tsv and as-older.tsv.
    #[arg(long, default_value = "target/differential")]
    out: PathBuf,
    /// Write cases with the Java brokers' replies to this file instead of comparing.
    #[arg(long)]
    record: Option<PathBuf>,
    /// Only print the accepted differences as a table.
    #[arg(long)]
    table: bool,
}

fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let accepted =
        std::fs::read(&options.accepted).with_context(|| format!("read {}", options.accepted.display()))?;
    let accepted: Vec<AcceptedDifference> =
        serde_json::from_slice(&accepted).context("parse the accepted differences")?;
    if options.table {
        print!("{}", report::accepted_table(&accepted));
        return Ok(ExitCode::SUCCESS);
    }
    let catalog = Catalog::load()?;
    let mut targets = find_targets(&options, &catalog)?;
    let mut runner = Runner::new(&catalog, &targets, &accepted);
    if let Some(script) = &options.case {
        run_and_print(&runner, &Case::from_script(&catalog, "script", script)?)?;
        return Ok(ExitCode::SUCCESS);
    }
    let fixed = systematic_cases(&catalog, |id| options.only.split(',').any(|part| id.contains(part)))?;
    if let Some(file) = &options.record {
        write_recorded_cases(&runner, &options, fixed, file)?;
        return Ok(ExitCode::SUCCESS);
    }
    let numbers: Vec<_> = (0..options.sequences).filter(|number| wants_sequence(&options, *number)).collect();
    let begin = Instant::now();
    let count = fixed.len() + numbers.len();
    let case = |number: usize| match fixed.get(number) {
        Some(case) => case.clone(),
        None => random_sequence(&catalog, options.seed, numbers[number - fixed.len()]),
    };
    let report_progress = |totals: &RunTotals| {
        let (seconds, kinds) = (begin.elapsed().as_secs(), totals.faults.groups.len());
        eprintln!("{} of {count} cases in {seconds} s, {kinds} kinds of differences", totals.cases);
        if let Err(error) = write_findings(&options.out, totals) {
            eprintln!("{error:#}");
        }
    };
    let mut totals = RunTotals::default();
    let mut waiting: Vec<_> = (0..count).collect();
    loop {
        let batch: Vec<_> = waiting.drain(..options.batch.min(waiting.len())).collect();
        let left = runner.run_cases(&batch, options.workers, case, report_progress, &mut totals);
        if left.len() == batch.len() && !left.is_empty() {
            bail!(
                "no case can be run: {}",
                totals.last_error.unwrap_or_else(|| "a Java broker has stopped to serve".into())
            );
        }
        waiting.splice(..0, left);
        if waiting.is_empty() {
            break;
        }
        restart_servers(&options)?;
        targets = find_targets(&options, &catalog)?;
        runner = Runner::new(&catalog, &targets, &accepted);
    }
    runner.confirm_differences(&mut totals);
    let seconds = begin.elapsed().as_secs();
    println!(
        "{} cases, {} of them sequences, {} requests to each broker, {seconds} s",
        totals.cases,
        numbers.len(),
        totals.requests
    );
    write_reports(&options, &accepted, &totals)
}

/// Returns true if `--only` selects the random sequence with this number.
fn wants_sequence(options: &Options, number: u64) -> bool {
    format!("seq/{}/{number}", options.seed).contains(&options.only)
        && (options.only.is_empty() || options.only.starts_with("seq"))
}

fn restart_servers(options: &Options) -> Result<()> {
    let status = Command::new("bash").args(["-c", &options.between]).status().context("run bash")?;
    ensure!(status.success(), "{:?} ended with {status}", options.between);
    Ok(())
}

/// Asks the name servers for the brokers to compare. RaftMQ comes first, followed by the Java brokers.
fn find_targets(options: &Options, catalog: &Catalog) -> Result<Vec<TargetBroker>> {
    let ours = options.ours.context("--ours is needed")?;
    let mut targets = vec![find_target("ours", ours, catalog, options.follower)?];
    for java in &options.java {
        let (version, addr) =
            java.split_once('=').with_context(|| format!("--java {java:?} is not VERSION=ADDRESS"))?;
        targets.push(find_target(
            version,
            addr.parse().with_context(|| format!("address {addr:?}"))?,
            catalog,
            false,
        )?);
    }
    ensure!(targets.len() > 1, "--java is needed");
    Ok(targets)
}

/// Asks the name server for the address of the broker to test: a follower if `follower` is true, otherwise the master.
fn find_target(
    name: &str,
    name_server: SocketAddr,
    catalog: &Catalog,
    follower: bool,
) -> Result<TargetBroker> {
    let target = TargetBroker { name: name.to_owned(), broker: name_server, name_server };
    let case = Case::from_script(catalog, "route", "105 topic=TBW102")?;
    let case = Case { reads: String::new(), cleanup: String::new(), ..case };
    let sent =
        Session::new(catalog, std::slice::from_ref(&target), CaseNames::new(0, 0)).run_case(&case, 1)?;
    let Some(Reply::Received(reply)) = sent.first().and_then(|sent| sent.replies.first()) else {
        bail!("no reply from the name server of {name}, {name_server}");
    };
    let route = relaxed::parse(&String::from_utf8_lossy(&reply.body))
        .with_context(|| format!("parse the route of {name}: {}", reply.remark))?;
    let addrs = route.pointer("/brokerDatas/0/brokerAddrs").and_then(|addrs| addrs.as_object());
    let addr = addrs.into_iter().flatten().find(|(id, _)| (*id == "0") != follower);
    let addr = addr.and_then(|(_, addr)| addr.as_str());
    let addr = addr.with_context(|| format!("the route of {name} contains no such broker: {route}"))?;
    Ok(TargetBroker { broker: addr.parse().with_context(|| format!("address {addr:?}"))?, ..target })
}

/// Runs one case and prints the replies of all brokers.
fn run_and_print(runner: &Runner<'_>, case: &Case) -> Result<()> {
    let (names, sent) = runner.run_case(case, 1)?;
    for sent in &sent {
        println!("{:?} {}", sent.role, sent.spec);
        for (target, reply) in runner.targets.iter().zip(&sent.replies) {
            let remark = if let Reply::Received(received) = reply { received.remark.as_str() } else { "" };
            println!(
                "    {:8} {} {remark:.200}",
                target.name,
                normalise_reply(sent.spec.code, reply, &names)
            );
        }
    }
    for fault in judge(case, &sent, &names, runner.accepted).faults {
        println!("differs: {} {}: java {}, ours {}", fault.request, fault.at, fault.java, fault.ours);
    }
    Ok(())
}

/// Runs a selection of the `fixed` cases and some random sequences, and saves them with their replies in `file`.
fn write_recorded_cases(runner: &Runner<'_>, options: &Options, fixed: Vec<Case>, file: &Path) -> Result<()> {
    let mut cases = record::choose_cases(fixed);
    cases.extend(
        (0..record::RECORDED_SEQUENCES).map(|number| random_sequence(runner.catalog, options.seed, number)),
    );
    let records = record::record_cases(runner, &cases, options.workers);
    std::fs::write(file, record::to_text(&records)?).with_context(|| format!("write {}", file.display()))?;
    println!("{} cases are in {}", records.len(), file.display());
    Ok(())
}

fn write_findings(dir: &Path, totals: &RunTotals) -> Result<()> {
    std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    for (name, findings) in [("differences.tsv", &totals.faults), ("as-older.tsv", &totals.matches_older)] {
        let path = dir.join(name);
        std::fs::write(&path, findings.to_tsv()).with_context(|| format!("write {}", path.display()))?;
    }
    Ok(())
}

/// Writes the report files and prints a summary. Returns a failure code if a difference that is not in the accepted list occurred
/// again when its case was repeated.
fn write_reports(options: &Options, accepted: &[AcceptedDifference], totals: &RunTotals) -> Result<ExitCode> {
    write_findings(&options.out, totals)?;
    print!("{}", totals.faults.to_text());
    let confirmed = totals.faults.groups.values().filter(|found| found.confirmed).count();
    let accepted_seen: usize = totals.accepted.iter().sum();
    println!(
        "{confirmed} kinds of differences, {} seen only once among many, {accepted_seen} accepted differences, {} kinds of replies that equal an older Java broker's",
        totals.faults.groups.len() - confirmed,
        totals.matches_older.groups.len()
    );
    if options.only.is_empty() {
        for (entry, _) in accepted.iter().zip(&totals.accepted).filter(|(_, seen)| **seen == 0) {
            println!("accepted, but never seen: {} ({})", entry.what, entry.at);
        }
    }
    Ok(if confirmed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
