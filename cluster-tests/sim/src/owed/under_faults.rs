//! Runs the steps of a sequence in the cluster simulator, beside its other programs and under its faults.
//!
//! Answers get lost there, so the exact model does not apply. The rule that remains is that each group gets
//! each acknowledged message or its dead letter, unless a step may have skipped it, and then has no lag.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use raftmq_world::World;
use tokio::time::sleep;

use super::actors::Actors;
use super::event::Event;
use super::reports::read_group;
use super::session::Session;
use super::step::*;
use crate::cluster::{Cluster, MEMBER_COUNT};
use crate::network::HostId;
use crate::promise::{Breaches, Promise};

const STEPS_MAX: usize = 150;
const STEP_PAUSE: Duration = Duration::from_millis(100);
/// Waits, delays and invisible times are cut to this, as a run has only seconds.
const TIME_MAX_S: u32 = 1;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(240);

pub(crate) struct OperatedPrograms {
    host: HostId,
    is_stopped: Arc<AtomicBool>,
    /// The reason why the program has not ended yet.
    obstacle: Arc<Mutex<String>>,
}

impl OperatedPrograms {
    pub(crate) fn start(cluster: &mut Cluster, seed: u64, may_expire: bool) -> Self {
        let is_stopped = Arc::<AtomicBool>::default();
        let obstacle = Arc::<Mutex<String>>::default();
        let host = cluster.start_program(|world| {
            Box::pin(operate(world, seed, may_expire, is_stopped.clone(), obstacle.clone()))
        });
        Self { host, is_stopped, obstacle }
    }

    /// Ends the steps, and begins to consume what is owed.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check(&self, cluster: &mut Cluster, breaches: &mut Breaches) {
        if !cluster.run_until(DRAIN_TIMEOUT, |cluster| cluster.has_program_ended(self.host)) {
            breaches.add(Promise::Owed, &*self.obstacle.lock());
        }
    }
}

/// A pair of a group and a topic.
type Pair = (usize, usize);

#[derive(Default)]
struct Ledger {
    owed: BTreeSet<(Pair, usize)>,
    /// The pairs that may skip any message, as by a filter or by a reset without an answer.
    excused: BTreeSet<Pair>,
}

fn all_pairs() -> impl Iterator<Item = Pair> {
    (0..GROUPS).flat_map(|group| (0..TOPICS).map(move |topic| (group, topic)))
}

fn may_skip(step: &Step, pair: Pair) -> bool {
    match *step {
        Step::Reset { group, topic, to, .. } => (group, topic) == pair && to != Target::First,
        Step::CopyOffsets { group, .. } | Step::EndLease { group, acknowledges: true } => group == pair.0,
        Step::Subscribe { group, filter } => group == pair.0 && filter != Filter::All,
        Step::DeleteTopic { topic, .. } => topic == pair.1,
        Step::SetTopicAttribute { topic, ref name, .. } => topic == pair.1 && name == "retention.ms",
        _ => false,
    }
}

impl Ledger {
    fn settle(&mut self, group: usize, message: usize) {
        self.owed.retain(|((own, _), number)| (*own, *number) != (group, message));
    }

    /// Takes the session's events. Sends count only if `are_sends_owed` is set.
    fn take_events(&mut self, session: &mut Session, are_sends_owed: bool) {
        for (_, event) in session.events.drain(..) {
            match event {
                Event::Sent { message, topic, due_ms: Some(_) } if are_sends_owed => {
                    let pairs = all_pairs().filter(|pair| pair.1 == topic && !self.excused.contains(pair));
                    self.owed.extend(pairs.map(|pair| (pair, message)));
                }
                Event::Answered { group, message, verdict: Verdict::Ack, .. }
                | Event::Processed { group, message, verdict: Verdict::Ack, .. } => {
                    self.settle(group, message)
                }
                _ => {}
            }
        }
    }

    async fn execute(&mut self, actors: &mut Actors, mut step: Step) {
        match &mut step {
            Step::Wait { .. } => return sleep(Duration::from_secs(TIME_MAX_S.into()) / 2).await,
            Step::Consume { invisible_s: seconds, .. }
            | Step::Send { kind: SendKind::Timer { seconds }, .. } => {
                *seconds = TIME_MAX_S;
            }
            // An open transaction would keep the other programs' segments from expiring.
            Step::Send { kind: kind @ SendKind::Transaction, .. } => *kind = SendKind::Plain,
            _ => {}
        }
        // The API would use all brokers of the cluster.
        if let Step::Send { via: via @ Via::Api, .. } | Step::PutTopic { via: via @ Via::Api, .. } = &mut step
        {
            *via = Via::Remoting;
        }
        tracing::info!("{step:?}");
        let is_answered = Box::pin(actors.execute(step.clone())).await.is_ok();
        let lasts = matches!(step, Step::Subscribe { .. } | Step::SetTopicAttribute { .. });
        if lasts || !is_answered || actors.session.events.is_empty() {
            self.excused.extend(all_pairs().filter(|pair| may_skip(&step, *pair)));
        }
        self.owed.retain(|(pair, _)| !may_skip(&step, *pair));
        let may_be_recalled = matches!(step, Step::Send { kind: SendKind::Timer { .. }, .. });
        self.take_events(&mut actors.session, !may_be_recalled);
        if !is_answered {
            reconnect(actors);
        }
    }

    async fn drain(&mut self, actors: &mut Actors) -> Result<()> {
        actors.open_all(QUEUES_MAX).await?;
        while actors.consume_healthily().await? {}
        self.take_events(&mut actors.session, false);
        for group in 0..GROUPS {
            let report = read_group(&mut actors.session, group).await?.context("a group is missing")?;
            report.dead_letters.iter().for_each(|letter| self.settle(group, letter.message));
            let lag = report.shown.summary.lag;
            ensure!(lag == 0, "group {group} keeps the lag {lag}, with {:?} in flight", report.in_flight);
        }
        ensure!(self.owed.is_empty(), "these ((group, topic), message) never arrive: {:?}", self.owed);
        Ok(())
    }
}

fn reconnect(actors: &mut Actors) {
    actors.disconnect_all();
    actors.session.api_node = actors.session.any_member();
}

async fn operate(
    world: World,
    seed: u64,
    may_expire: bool,
    is_stopped: Arc<AtomicBool>,
    obstacle: Arc<Mutex<String>>,
) {
    let Sequence { names, steps, .. } = Sequence::local(seed, STEPS_MAX);
    let mut actors = Actors::new(Session::new(world, names, MEMBER_COUNT));
    actors.session.imitates_go = seed % 2 == 1;
    let mut ledger = Ledger { excused: all_pairs().filter(|_| may_expire).collect(), ..Ledger::default() };
    if actors.open_all(2).await.is_err() {
        reconnect(&mut actors);
    }
    let mut steps = steps.into_iter();
    while !is_stopped.load(Ordering::Relaxed) {
        if let Some(step) = steps.next() {
            ledger.execute(&mut actors, step).await;
        }
        sleep(STEP_PAUSE).await;
    }
    // A consumer that never asks again would keep the messages of an answer that was lost.
    actors.for_each_consumer(super::consumer::Consumer::crash);
    while let Err(error) = Box::pin(ledger.drain(&mut actors)).await {
        *obstacle.lock() = format!("{error:#}");
        sleep(Duration::from_secs(2)).await;
        reconnect(&mut actors);
    }
}
