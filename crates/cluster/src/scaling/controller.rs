//! Takes the steps of the running change while this node leads the first broker group. Between changes, it lets the layout
//! follow the members of the broker groups, which `raftmq member` can change too.

use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{Problem, SetMember, StepDown, TransferLeadership};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::first_group::FirstGroup;
use crate::brokers::Brokers;
use crate::call::Call;
use crate::layout::{Action, Layout, Membership, Memory};
use crate::member::Member;
use crate::reconciler::{Reconciler, Reconcilers};
use crate::records::roster;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Between changes, the members of the broker groups are compared with the layout at this interval.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the future is dropped.
pub(crate) async fn control(brokers: &Brokers, reconcilers: &Reconcilers) {
    let mut layouts = brokers.node.layout.subscribe();
    while timeout(IDLE_INTERVAL, layouts.wait_for(Option::is_some)).await.is_err() {
        if let Err(problem) = Box::pin(record_nodes_of_settings(brokers)).await {
            tracing::debug!(%problem, "the nodes cannot be entered in the layout now; this is tried again");
        }
    }
    let mut run = None;
    let mut watched: Option<WatchedJob> = None;
    loop {
        let name =
            layouts.borrow_and_update().as_ref().map(|layout| layout.first_group.clone()).unwrap_or_default();
        let job = layouts.borrow().as_ref().and_then(|layout| layout.running_job());
        if job != watched.map(|known| (known.change, known.step)) {
            watched = job.map(|(change, step)| WatchedJob { change, step, since: Instant::now() });
        }
        let leader = brokers.running(&name).filter(|member| member.is_leader());
        match leader.and_then(|leader| Some((leader.layout().ok()??, leader))) {
            Some((layout, leader)) => {
                let first_group = FirstGroup::named(brokers, name).await;
                if let Err(problem) = Box::pin(take_round(
                    &first_group,
                    &reconcilers.of(brokers, &leader),
                    layout,
                    watched,
                    &mut run,
                ))
                .await
                {
                    tracing::debug!(%problem, "the layout cannot be changed now; this is tried again");
                }
            }
            None => run = None,
        }
        match run {
            Some(_) => sleep(ROUND_INTERVAL).await,
            None => drop(timeout(IDLE_INTERVAL, layouts.changed()).await),
        }
    }
}

/// Gives a cluster that was never scaled its layout, so that the first change also knows the nodes that are down by then.
async fn record_nodes_of_settings(brokers: &Brokers) -> Result<(), Problem> {
    let name = &brokers.node.record.first_group;
    let is_ready = |own: &Member| own.is_leader() && own.records(|set| roster::is_upgraded(set, name));
    let Some(leader) = brokers.running(name).filter(is_ready) else { return Ok(()) };
    let stored = leader.layout()?;
    let seats = Membership::of_leader(leader.status()).seats;
    let is_complete =
        |layout: &Layout| seats.iter().all(|(node, seat)| !seat.is_online || layout.nodes.contains_key(node));
    if stored.as_ref().is_some_and(|layout| !layout.follows_settings || is_complete(layout)) {
        return Ok(());
    }
    let first_group = FirstGroup::find(brokers).await;
    let cluster_state = first_group.cluster_state(stored.clone()).await;
    match cluster_state.memberships.contains_key(name) {
        true => store_if_changed(&first_group, &stored.unwrap_or_default(), cluster_state.layout).await,
        false => Ok(()),
    }
}

/// Every node times the running job by its own clock, so that a new leader does not begin the job's wait again.
#[derive(Clone, Copy)]
struct WatchedJob {
    change: u64,
    step: usize,
    since: Instant,
}

/// The rounds that this node has taken for one change, without a break.
struct Run {
    change: u64,
    began: Instant,
    memory: Memory,
}

async fn take_round(
    first_group: &FirstGroup<'_>,
    reconciler: &Reconciler<'_>,
    stored: Layout,
    watched: Option<WatchedJob>,
    run: &mut Option<Run>,
) -> Result<(), Problem> {
    let mut layout = stored.clone();
    let Some(change) = stored.running_change().map(|change| change.id) else {
        *run = None;
        layout.follow(&first_group.all_memberships(&stored).await);
        return store_if_changed(first_group, &stored, layout).await;
    };
    run.take_if(|run| run.change != change);
    let run = run.get_or_insert_with(|| {
        let memory = watched
            .filter(|job| job.change == change)
            .map(|job| Memory::after_watching(job.step, job.since.elapsed()));
        Run { change, began: Instant::now(), memory: memory.unwrap_or_default() }
    });
    let memberships = first_group.memberships(stored.changing_groups()).await;
    let actions = layout.advance(&memberships, &mut run.memory, run.began.elapsed());
    store_if_changed(first_group, &stored, layout).await?;
    let results = join_all(
        actions.iter().map(|(broker, action)| act(first_group, reconciler, &stored, broker, *action)),
    )
    .await;
    if let Some(running) = &mut run.memory.job
        && let Some(job) = running.due.take()
    {
        running.report = Some(Box::pin(first_group.run_job(&job)).await);
    }
    run.memory.failures.clear();
    for ((broker, action), result) in actions.into_iter().zip(results) {
        match result {
            Ok(()) => run.memory.inherited.extend((action == Action::Inherit).then_some(broker)),
            Err(problem) => {
                drop(run.memory.failures.insert(broker, format!("another attempt after {problem}")))
            }
        }
    }
    Ok(())
}

async fn store_if_changed(
    first_group: &FirstGroup<'_>,
    stored: &Layout,
    changed: Layout,
) -> Result<(), Problem> {
    if changed == *stored {
        return Ok(());
    }
    let changed = first_group.store(changed).await?;
    let steps =
        |layout: &Layout| layout.change.iter().flat_map(|change| change.steps.clone()).collect::<Vec<_>>();
    for (step, before) in steps(&changed).into_iter().zip(steps(stored)) {
        if step.state != before.state {
            tracing::info!(step = step.task.describe(), state = ?step.state, "the layout is changing");
        }
    }
    first_group.node().publish_layout(changed);
    Ok(())
}

async fn act(
    first_group: &FirstGroup<'_>,
    reconciler: &Reconciler<'_>,
    layout: &Layout,
    broker: &str,
    action: Action,
) -> Result<(), Problem> {
    let name = broker.to_owned();
    let call = match action {
        Action::SetRole(node, role) => {
            Call::of(SetMember { broker: name, node, role, ..SetMember::default() })
        }
        Action::TransferTo(node) => Call::of(TransferLeadership { broker: name, node }),
        Action::StepDown(node) => Call::of(StepDown { node, broker: Some(name) }),
        Action::Inherit => {
            return Box::pin(
                reconciler.seed(broker, layout.groups.get(broker).map(|group| group.generation)),
            )
            .await;
        }
    };
    first_group.call::<Value>(broker, &call).await.map(drop)
}
