//! A run in which an operator grows and shrinks a secured cluster, while nodes and links fail and clients go on.
//!
//! | module | content |
//! |---|---|
//! | `operator` | draws changes of the layout, of users and of definitions; checks that all broker groups agree at the end |
//! | `clients` | producers with outdated routes, an orderly consumer, and the checks of their messages |

mod clients;
mod operator;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_world::Random;

use self::clients::{PRODUCER_COUNT, ROUTE_TIME, Shared, consume, produce};
use self::operator::{NODE_COUNT, Operator, POLL_INTERVAL};
use crate::cluster::{Cluster, ClusterOptions, MEMBER_COUNT, StartMode};
use crate::disk::ProcessEnd;
use crate::fault::FaultKind;
use crate::network::{HostId, LinkConditions};
use crate::promise::Promise;
use crate::report::{Report, ScenarioOptions};

const FAULT_TIME: Duration = Duration::from_secs(90);
/// After the faults, the operator's last change and the consumers get this long.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(400);
/// Time passes in strides of this length.
const STRIDE: Duration = Duration::from_millis(2);

struct Run {
    cluster: Cluster,
    random: Random,
    faults: u64,
}

/// Simulates the run of [`FaultKind::Scaling`].
pub(crate) fn run(seed: u64, options: &ScenarioOptions) -> Report {
    let cluster_options = ClusterOptions {
        flags: vec![format!("--drain={}", ROUTE_TIME.as_secs())],
        spares: NODE_COUNT - MEMBER_COUNT,
        groups: 1,
        is_secure: true,
        ..ClusterOptions::default()
    };
    let mut cluster = Cluster::new(seed, cluster_options);
    let shared = Arc::new(Shared::default());
    let operator = Operator::new(
        shared.clone(),
        Random::seeded(seed ^ 0x006f_7065_7261_7465),
        cluster.trace.clone(),
        cluster.clock(),
    );
    cluster.start_program(move |world| operator.run(world));
    let mut run = Run { cluster, random: Random::seeded(seed ^ 0x0073_6361_6c69_6e67), faults: 0 };
    run.wait_until(|| shared.has_topics.load(Ordering::Relaxed));
    for node in MEMBER_COUNT..NODE_COUNT {
        run.cluster.set_start_mode(node, StartMode::JoinCluster(0));
        run.cluster.start(node);
    }
    for number in 0..PRODUCER_COUNT {
        let shared = shared.clone();
        let clock = run.cluster.clock();
        run.cluster.start_program(move |world| produce(world, number, clock, shared));
    }
    let of_consumer = shared.clone();
    run.cluster.start_program(move |world| consume(world, of_consumer));
    let end = run.cluster.now() + options.faults.unwrap_or(FAULT_TIME);
    while run.cluster.now() < end {
        run.wait_up_to(Duration::from_secs(8));
        run.inject_fault();
    }
    shared.have_faults_ended.store(true, Ordering::Relaxed);
    if !run.wait_until(|| shared.has_operator_ended.load(Ordering::Relaxed)) {
        shared.breaches.lock().add(Promise::Service, "the last change of the layout does not end");
    }
    run.wait_until(|| shared.traffic.lock().is_consumed());
    run.finish(seed, options, &shared)
}

impl Run {
    fn wait(&mut self, time: Duration) {
        self.cluster.run_in_strides(STRIDE, (time.as_millis() / STRIDE.as_millis()) as u64);
    }

    fn wait_up_to(&mut self, time: Duration) {
        self.wait(Duration::from_millis(self.random.below(time.as_millis() as u64)));
    }

    /// Returns false if the condition is not met in time.
    fn wait_until(&mut self, is_met: impl Fn() -> bool) -> bool {
        let deadline = self.cluster.now() + RECOVERY_TIMEOUT;
        while !is_met() && self.cluster.now() < deadline {
            self.wait(POLL_INTERVAL);
        }
        is_met()
    }

    /// Hits one node or two for some seconds, so that broker groups also lose their majorities.
    fn inject_fault(&mut self) {
        self.faults += 1;
        let mut nodes: Vec<HostId> =
            (0..=self.random.below(2)).map(|_| self.random.below(NODE_COUNT as u64) as HostId).collect();
        nodes.dedup();
        let kind = self.random.below(4);
        self.cluster.trace.add_event(self.cluster.now(), format_args!("fault {kind} hits {nodes:?}"));
        for node in nodes.clone() {
            match kind {
                0 => self.cluster.kill(node, ProcessEnd::Killed, false),
                1 => self.cluster.kill(node, ProcessEnd::PowerLost, false),
                2 => self.cluster.hang(node, RECOVERY_TIMEOUT),
                _ => self.set_links(node, LinkConditions { is_cut: true, ..LinkConditions::default() }),
            }
        }
        self.wait_up_to(Duration::from_secs(8));
        for node in nodes {
            self.set_links(node, LinkConditions::default());
            self.cluster.end_hang(node);
            self.cluster.start(node);
        }
    }

    fn set_links(&self, node: HostId, conditions: LinkConditions) {
        for other in (0..NODE_COUNT).filter(|other| *other != node) {
            self.cluster.fabric.set_link(node, other, conditions);
            self.cluster.fabric.set_link(other, node, conditions);
        }
    }

    fn finish(self, seed: u64, options: &ScenarioOptions, shared: &Shared) -> Report {
        let Self { cluster, faults, .. } = self;
        let mut breaches = std::mem::take(&mut *shared.breaches.lock());
        let operations = shared.traffic.lock().check(&mut breaches);
        cluster.terms_with_two_leaders().iter().for_each(|leaders| breaches.add(Promise::OneLeader, leaders));
        let panics = cluster.member_failures().iter().filter(|ended| ended.contains("panicked"));
        panics.for_each(|ended| breaches.add(Promise::NoPanic, ended));
        let mut breaches = breaches.into_vec();
        breaches.retain(|breach| options.checks(breach.promise));
        Report {
            seed,
            simulated: cluster.now(),
            operations,
            faults: [(FaultKind::Scaling, faults)].into(),
            starts: cluster.start_count(),
            elections: cluster.election_count(),
            disks: cluster.disk_checksum(),
            breaches,
            trace: cluster.end().lines(),
            ..Report::default()
        }
    }
}
