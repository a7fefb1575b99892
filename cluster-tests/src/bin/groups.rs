//! Measures what it costs to run many Raft groups on the same nodes: the memory and processor time of idle groups, and the time
//! until all groups have a leader again after a node is killed.
//!
//! Example: `groups --groups 100 --seconds 30`

#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "works on real processes in real time"
)]

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use raftmq_cluster_tests::harness::{Group, GroupOptions, Leases, NODE_IDS};

/// How long to wait for an expected event before failing.
const TIMEOUT: Duration = Duration::from_secs(180);
/// The pause between the last election and the measurement.
const SETTLE_TIME: Duration = Duration::from_secs(15);
const MIB: f64 = 1024.0 * 1024.0;

/// Measure the cost of many groups
#[derive(Debug, Clone, Parser)]
#[command(name = "groups")]
struct Args {
    /// Number of groups
    #[arg(long, default_value_t = 100)]
    groups: u32,
    /// Seconds to measure the idle groups
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// More flags for every broker
    #[arg(last = true)]
    broker_flags: Vec<String>,
}

fn main() -> ExitCode {
    raftmq_cluster_tests::exit_code("groups", run(&Args::parse()))
}

fn run(args: &Args) -> Result<()> {
    let more_groups: Vec<_> = (1..args.groups).map(|number| format!("more-{number:03}")).collect();
    let options = GroupOptions {
        more_groups,
        flags: args.broker_flags.clone(),
        leases: Leases::Default,
        ..GroupOptions::default()
    };
    let began = Instant::now();
    let mut nodes = Group::start(&options)?;
    // Wait until every group has a leader and each of the three nodes leads at least a third of the groups, rounded down.
    let count = args.groups as usize;
    let leader_counts = |nodes: &Group| NODE_IDS.map(|id| nodes.groups_led_by(id).len());
    let leaders_spread = |nodes: &Group| {
        let leader_counts = leader_counts(nodes);
        let is_spread = leader_counts.iter().all(|leaders| *leaders >= count / NODE_IDS.len());
        (is_spread && leader_counts.iter().sum::<usize>() == count).then_some(())
    };
    nodes.wait_for(TIMEOUT, "the leaders to be spread", leaders_spread)?;
    println!(
        "{count} groups have their leaders, spread over the nodes, after {:.1} s",
        began.elapsed().as_secs_f64()
    );
    std::thread::sleep(SETTLE_TIME);
    let before = NODE_IDS.map(|id| nodes.node(id).processor_time());
    let measured_since = Instant::now();
    std::thread::sleep(Duration::from_secs(args.seconds));
    for (id, before) in NODE_IDS.into_iter().zip(before) {
        let node = nodes.node(id);
        let processor_time = node.processor_time()?.saturating_sub(before?);
        println!(
            "node {id}, idle: {:.1} MiB, {:.2} % of a core, {} threads, {} descriptors",
            node.anonymous_memory_bytes()? as f64 / MIB,
            100.0 * processor_time.as_secs_f64() / measured_since.elapsed().as_secs_f64(),
            node.thread_count()?,
            node.kernel_resources()?.descriptors
        );
    }
    nodes.kill_node(2)?;
    let killed_at = Instant::now();
    while leader_counts(&nodes).iter().sum::<usize>() < count {
        ensure!(killed_at.elapsed() < TIMEOUT, "the nodes lead only {:?} groups", leader_counts(&nodes));
    }
    println!(
        "node 2 killed: all groups have a leader again after {:.2} s",
        killed_at.elapsed().as_secs_f64()
    );
    Ok(())
}
