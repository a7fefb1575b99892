//! Measures the simulated time from the death of a leader to the next accepted send, for different sync durations of the members'
//! disks. With `steady` it checks instead that minutes of load cause no election and no refused send.
//!
//! `cargo run --profile sim -p raftmq-sim --example failover -- [steady MINUTES SYNC_MS]`

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::print_stdout, reason = "a program for developers")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_client::{Client, ClientConfig, Message, Producer, World};
use raftmq_sim::{Cluster, ClusterOptions, MEMBER_COUNT, ProcessEnd, SyncLatency, entropy};

const LEADER_KILLS: usize = 20;
const SENDER_COUNT: usize = 8;
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The results of all producers' sends. Clones share the same data.
#[derive(Clone, Default)]
struct SendLog {
    /// The simulated times of accepted sends.
    accepted: Arc<Mutex<Vec<Duration>>>,
    refused: Arc<AtomicU64>,
    last_reason: Arc<Mutex<String>>,
}

impl SendLog {
    fn accepted_count(&self) -> usize {
        self.accepted.lock().len()
    }
}

async fn send_messages(world: World, send_log: SendLog, clock: Arc<dyn raftmq_world::Clock>) {
    // The timeout is longer than the slowest sync, so that no send is repeated while it is still being stored.
    let config = ClientConfig {
        try_timeout: Duration::from_secs(3),
        request_timeout: Duration::from_secs(6),
        world,
        ..ClientConfig::new(&Cluster::name_servers())
    };
    let producer = Producer::new(Client::new(config), "failover").unwrap();
    loop {
        match producer.send(&Message::new("Failover", "a message")).await {
            Ok(_) => send_log.accepted.lock().push(clock.monotonic()),
            Err(error) => {
                send_log.refused.fetch_add(1, Ordering::Relaxed);
                *send_log.last_reason.lock() = error.to_string();
            }
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Starts a cluster in which each disk sync takes the time `sync`, and waits until a leader accepts sends.
fn start_cluster(seed: u64, sync: Duration) -> (Cluster, SendLog) {
    let mut cluster =
        Cluster::new(seed, ClusterOptions { segment_bytes: 4 << 20, ..ClusterOptions::default() });
    for member in 0..MEMBER_COUNT {
        let sync_latency =
            if sync.is_zero() { SyncLatency::default() } else { SyncLatency { min: sync, max: sync } };
        cluster.machine(member).set_sync_latency(sync_latency);
    }
    let send_log = SendLog::default();
    for _ in 0..SENDER_COUNT {
        let (send_log, clock) = (send_log.clone(), cluster.clock());
        cluster.start_program(move |world| send_messages(world, send_log, clock));
    }
    assert!(
        cluster.run_until(START_TIMEOUT, |_| send_log.accepted_count() > 100),
        "it serves with syncs of {sync:?}"
    );
    (cluster, send_log)
}

/// Kills the leader [`LEADER_KILLS`] times, and returns the times from each kill to the next accepted send, sorted.
fn measure_failovers(sync: Duration) -> Vec<Duration> {
    let (mut cluster, send_log) = start_cluster(1 + sync.as_millis() as u64, sync);
    let mut durations = Vec::new();
    for _ in 0..LEADER_KILLS {
        let (_, leader) = cluster.leader().expect("somebody leads");
        cluster.kill(leader, ProcessEnd::Killed, false);
        // Sends accepted in the first 20 ms are ignored, because their replies could still come from the killed leader.
        let killed = cluster.now();
        cluster.run_for(Duration::from_millis(20));
        let before = send_log.accepted_count();
        let serves = cluster.run_until(START_TIMEOUT, |_| send_log.accepted_count() > before);
        durations.push(if serves { send_log.accepted.lock()[before] - killed } else { START_TIMEOUT });
        cluster.start(leader);
        cluster.run_for(Duration::from_secs(5) + Duration::from_millis(cluster.random.below(500)));
    }
    cluster.end();
    durations.sort_unstable();
    durations
}

/// Sends messages for `minutes` while each disk sync takes `sync`, and prints the numbers of elections and of accepted and
/// refused sends.
fn check_steady_load(minutes: u64, sync: Duration) {
    let (mut cluster, send_log) = start_cluster(7, sync);
    let (elections, before, refused) =
        (cluster.election_count(), send_log.accepted_count(), send_log.refused.load(Ordering::Relaxed));
    cluster.run_for(Duration::from_secs(60 * minutes));
    let longest = send_log.accepted.lock()[before..].windows(2).map(|pair| pair[1] - pair[0]).max();
    println!(
        "{minutes} minutes with syncs of {sync:?}: {} elections, {} sends accepted, at most {longest:?} between two, \
         {} refused {}",
        cluster.election_count() - elections,
        send_log.accepted_count() - before,
        send_log.refused.load(Ordering::Relaxed) - refused,
        send_log.last_reason.lock(),
    );
    cluster.end();
}

fn main() {
    entropy::seed(1);
    let args: Vec<String> = std::env::args().skip(1).collect();
    if let [what, minutes, sync_ms] = &args[..]
        && what == "steady"
    {
        return check_steady_load(minutes.parse().unwrap(), Duration::from_millis(sync_ms.parse().unwrap()));
    }
    println!("| sync | least | median | most of {LEADER_KILLS} |\n|---|---|---|---|");
    for sync_ms in [0, 20, 60, 120, 250] {
        let durations = measure_failovers(Duration::from_millis(sync_ms));
        println!(
            "| {sync_ms} ms | {:?} | {:?} | {:?} |",
            durations[0],
            durations[LEADER_KILLS / 2],
            durations[LEADER_KILLS - 1]
        );
    }
}
