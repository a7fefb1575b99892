//! Lets orderly consumers pass the barriers of the broker groups that this node leads. This needs no running change, so a
//! consumer group that is stopped for days holds up only itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::state::{Barrier, RoutePhase, Stage};
use tokio::time::{Instant, timeout};

use crate::brokers::{Brokers, Directory};
use crate::call::{Call, PhaseQuery};
use crate::member::Member;

const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a round is at least this multiple of the round's duration, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// A node has a copy of the layout this long after the first change of its cluster has begun, unless there is no layout.
const FIRST_LAYOUT_MS: u64 = 60_000;

/// Runs until the future is dropped.
pub(crate) async fn lift_barriers(brokers: &Brokers) {
    let node = &brokers.node;
    let mut layouts = node.layout.subscribe();
    loop {
        let began = Instant::now();
        let mut is_idle = true;
        for leader in brokers.all_running() {
            let reshaped = node.layout().map(|layout| layout.reshaped_on(leader.name()));
            leader.replica().set_reshaped(reshaped.unwrap_or_default());
            let barriers = leader.state().barriers.all();
            if (!barriers.is_empty() || leader.state().handover.change().is_some()) && leader.is_leader() {
                is_idle = false;
                if let Err(problem) = Box::pin(take_round(brokers, &leader, barriers)).await {
                    tracing::debug!(%problem, "the barriers that keep messages in order cannot be updated now; this is tried \
                         again");
                }
            }
        }
        let pause = (began.elapsed() * PAUSE_FACTOR).clamp(ROUND_INTERVAL, PAUSE_MAX);
        let pause = if is_idle { node.world.clock.until_next_tick(IDLE_INTERVAL) } else { pause };
        drop(timeout(pause, layouts.changed()).await);
    }
}

async fn take_round(brokers: &Brokers, leader: &Member, barriers: Vec<Arc<Barrier>>) -> Result<(), Problem> {
    if leader.state().handover.change().is_some_and(|id| is_abandoned(brokers, leader, id)) {
        leader.end_handover().await?;
    }
    let open = barriers.iter().filter(|barrier| barrier.stage < Stage::Closed);
    for id in open.map(|barrier| barrier.reshaping.id).collect::<BTreeSet<_>>() {
        let of_change: Vec<_> = barriers.iter().filter(|barrier| barrier.reshaping.id == id).collect();
        // Sends wait in this stage, so it must not last until the first broker group has a new leader.
        let is_closing = of_change.iter().any(|barrier| barrier.stage == Stage::Renewed);
        if is_abandoned(brokers, leader, id) || is_closing && renew_peers(brokers, id, &of_change).await {
            leader.advance_barriers(id, Stage::Closed).await?;
        }
    }
    let mut directory = None;
    let mut outcome = Ok(());
    // Before the switch, another broker group may lack the barrier although its old messages are not consumed.
    for barrier in barriers.iter().filter(|barrier| barrier.stage >= Stage::Switched) {
        outcome = outcome.and(release(brokers, &mut directory, leader, barrier).await);
    }
    outcome
}

/// Returns true if all other broker groups of these barriers have reached [`Stage::Renewed`].
async fn renew_peers(brokers: &Brokers, id: u64, barriers: &[&Arc<Barrier>]) -> bool {
    let directory = brokers.directory(true).await;
    let call = Call::AdvanceBarriers { id, stage: Stage::Renewed };
    let peers: BTreeSet<_> = barriers.iter().flat_map(|barrier| &barrier.reshaping.peers).collect();
    join_all(peers.iter().map(|peer| brokers.execute(&directory, peer, &call)))
        .await
        .iter()
        .all(Result::is_ok)
}

/// Returns true if the change with this id has ended, or was lost in a restore, although the broker group stays.
fn is_abandoned(brokers: &Brokers, leader: &Member, id: u64) -> bool {
    let node = &brokers.node;
    let Some(layout) = node.layout() else {
        return node.world.clock.now_ms().cast_unsigned() > id + FIRST_LAYOUT_MS;
    };
    layout.revision >= id && !layout.runs_job(id) && !node.is_retired(leader.name())
}

/// Lets each consumer group consume the first phase that it has not consumed on all broker groups.
async fn release(
    brokers: &Brokers,
    directory: &mut Option<Directory>,
    leader: &Member,
    barrier: &Barrier,
) -> Result<(), Problem> {
    let reshaping = &barrier.reshaping;
    let query = |readers: &[(String, RoutePhase)]| {
        let of_group = |(group, _): &(String, RoutePhase)| PhaseQuery {
            topic: reshaping.topic.clone(),
            id: reshaping.id,
            group: group.clone(),
        };
        Call::Phases(readers.iter().map(of_group).collect())
    };
    let lower = |readers: &mut Vec<(String, RoutePhase)>, phases: Vec<RoutePhase>| {
        readers.iter_mut().zip(phases).for_each(|((_, phase), reported)| *phase = reported.min(*phase));
        readers.retain(|(group, phase)| barrier.held.get(group).is_some_and(|allowed| allowed < phase));
    };
    let mut readers: Vec<_> = barrier.held.keys().map(|group| (group.clone(), RoutePhase::New)).collect();
    let own = leader.execute(query(&readers)).await.result?;
    lower(&mut readers, serde_json::from_value(own).map_err(|error| ProblemKind::Failed.with(error))?);
    for peer in &reshaping.peers {
        if readers.is_empty() {
            break;
        }
        let directory = match directory {
            Some(known) => known,
            None => directory.insert(brokers.directory(false).await),
        };
        if !brokers.node.is_retired(peer)
            && (directory.addresses.contains_key(peer) || !directory.is_complete)
        {
            let phases = brokers.call(directory, peer, &query(&readers)).await?;
            lower(&mut readers, phases);
        }
    }
    if readers.is_empty() { Ok(()) } else { leader.release_readers(barrier, readers).await }
}
