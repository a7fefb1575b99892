//! Runs the pop workload in a simulated cluster, and turns its violations into breaches.

use std::time::Duration;

use raftmq_checks::pop::{FinalState, PopRule, PopWorkload, check};
use raftmq_client::{ClientConfig, World};
use raftmq_world::Random;

use crate::cluster::Cluster;
use crate::network::HostId;
use crate::promise::{Breaches, Promise};
use crate::users::PLAIN_TOPIC;

const CONSUMERS: usize = 2;
/// The time limit for each step that runs without faults: the preparation, and the end of the producers.
const STEP_TIMEOUT: Duration = Duration::from_secs(150);
const REPORTED_VIOLATIONS_MAX: usize = 5;

pub(crate) struct PopPrograms {
    workload: PopWorkload,
    producers: [HostId; 2],
    drain_timeout: Duration,
}

impl PopPrograms {
    /// The promises that these programs serve.
    pub(crate) const PROMISES: &[Promise] = &[Promise::Popped, Promise::Recalled];

    /// Creates the topics and groups, and starts the programs. Returns `None` if the cluster does not serve.
    pub(crate) fn start(
        cluster: &mut Cluster,
        seed: u64,
        drain_timeout: Duration,
        config: impl Fn(World) -> ClientConfig + Clone + 'static,
    ) -> Option<Self> {
        let workload = PopWorkload::new(cluster.clock(), Random::seeded(seed ^ 0x70_6f70), PLAIN_TOPIC);
        cluster.run_to_completion(STEP_TIMEOUT, |world| workload.clone().prepare(config(world)))?;
        let members = cluster.client_addresses();
        let producers = [
            cluster.start_program(|world| workload.clone().produce(config(world))),
            cluster.start_program(|world| workload.clone().produce_with_grpc(config(world), members.clone())),
        ];
        let (pushed, own_config) = (workload.clone(), config.clone());
        cluster.start_restartable_program(move |world| {
            pushed.clone().consume_with_grpc(own_config(world).world.network, members.clone())
        });
        for _ in 0..CONSUMERS {
            let (workload, config) = (workload.clone(), config.clone());
            cluster.start_restartable_program(move |world| workload.clone().consume(config(world)));
        }
        Some(Self { workload, producers, drain_timeout })
    }

    pub(crate) fn stop_producers(&self) {
        self.workload.stop();
    }

    /// Waits until everything is consumed. Records a breach and returns `None` if that does not happen.
    pub(crate) fn drain(
        &self,
        cluster: &mut Cluster,
        config: impl Fn(World) -> ClientConfig,
        breaches: &mut Breaches,
    ) -> Option<FinalState> {
        cluster.run_until(STEP_TIMEOUT, |cluster| {
            self.producers.iter().all(|producer| cluster.has_program_ended(*producer))
        });
        let timeout = self.drain_timeout;
        match cluster.run_to_completion(timeout, |world| self.workload.clone().final_state(config(world))) {
            Some(Ok(end)) => return Some(end),
            Some(Err(error)) => breaches.add(Promise::Service, format_args!("{error:#}")),
            None => {
                breaches.add(Promise::Popped, format_args!("messages are still in flight after {timeout:?}"))
            }
        }
        None
    }

    /// Waits until everything is consumed, and checks the history. Returns the number of operations.
    pub(crate) fn check(
        &self,
        cluster: &mut Cluster,
        config: impl Fn(World) -> ClientConfig,
        may_expire: bool,
        breaches: &mut Breaches,
    ) -> u64 {
        let end = self.drain(cluster, config, breaches);
        let history = self.workload.history();
        let violations = end.map(|end| check(&history, &end, may_expire)).unwrap_or_default();
        for (rule, what) in violations.iter().take(REPORTED_VIOLATIONS_MAX) {
            let promise = if *rule == PopRule::Recalled { Promise::Recalled } else { Promise::Popped };
            breaches.add(promise, format_args!("{rule:?}: {what}"));
        }
        history.operation_count()
    }
}
