//! Takes the steps of the running change while this node leads the home. Between changes, it lets the layout follow the
//! members of the broker groups, which `raftmq member` can change too.

use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{Problem, SetMember, StepDown, TransferLeadership};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::home::Home;
use crate::brokers::Brokers;
use crate::call::{Call, JournalStep, Order};
use crate::layout::{Action, Layout, Memory};
use crate::member::LocalMember;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Between changes, the members of the broker groups are compared with the layout at this interval.
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// A request has this many definitions at most, so that it is answered within its time limit.
const DEFINITIONS_PER_REQUEST_MAX: usize = 100;

/// Runs until the future is dropped. It has nothing to do until this node knows a layout.
pub(crate) async fn control(brokers: &Brokers) {
    let mut layouts = brokers.members.node.layout.subscribe();
    // The node owns the sender, so the waits cannot fail.
    let _ = layouts.wait_for(Option::is_some).await;
    let mut run = None;
    loop {
        let name = layouts.borrow_and_update().as_ref().map(|layout| layout.home.clone()).unwrap_or_default();
        let leader = brokers.members.running(&name).filter(LocalMember::is_leader);
        match leader.and_then(|leader| Some((leader.layout().ok()??, leader))) {
            Some((layout, leader)) => {
                let home = Home::named(brokers, name).await;
                if let Err(problem) = Box::pin(take_round(&home, &leader, layout, &mut run)).await {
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

/// The rounds that this node has taken for one change, without a break.
struct Run {
    change: u64,
    began: Instant,
    memory: Memory,
}

async fn take_round(
    home: &Home<'_>,
    leader: &LocalMember,
    stored: Layout,
    run: &mut Option<Run>,
) -> Result<(), Problem> {
    let mut layout = stored.clone();
    let Some(change) = stored.running_change().map(|change| change.id) else {
        *run = None;
        layout.follow(&home.all_memberships(&stored).await);
        return store_if_changed(home, &stored, layout).await;
    };
    run.take_if(|run| run.change != change);
    let run = run.get_or_insert_with(|| Run { change, began: Instant::now(), memory: Memory::default() });
    let memberships = home.memberships(stored.changing_groups()).await;
    let actions = layout.advance(&memberships, &mut run.memory, run.began.elapsed());
    store_if_changed(home, &stored, layout).await?;
    let results = join_all(actions.iter().map(|(broker, action)| act(home, leader, broker, *action))).await;
    if let Some(running) = &mut run.memory.job
        && let Some(job) = running.due.take()
    {
        running.report = Some(Box::pin(home.run_job(&job)).await);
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

async fn store_if_changed(home: &Home<'_>, stored: &Layout, changed: Layout) -> Result<(), Problem> {
    if changed == *stored {
        return Ok(());
    }
    let changed = home.store(changed).await?;
    let steps =
        |layout: &Layout| layout.change.iter().flat_map(|change| change.steps.clone()).collect::<Vec<_>>();
    for (step, before) in steps(&changed).into_iter().zip(steps(stored)) {
        if step.state != before.state {
            tracing::info!(step = step.task.describe(), state = ?step.state, "the layout is changing");
        }
    }
    home.node().publish_layout(changed);
    Ok(())
}

async fn act(home: &Home<'_>, leader: &LocalMember, broker: &str, action: Action) -> Result<(), Problem> {
    let name = broker.to_owned();
    let calls = match action {
        Action::SetRole(node, role) => {
            vec![Call::of(SetMember { broker: name, node, role, ..SetMember::default() })]
        }
        Action::TransferTo(node) => vec![Call::of(TransferLeadership { broker: name, node })],
        Action::StepDown(node) => vec![Call::of(StepDown { node, broker: Some(name) })],
        Action::Inherit => {
            // The definitions contain the changes of the journal up to this revision, and the later ones are repeated.
            let step = JournalStep { previous: 0, revision: leader.journal().followed() };
            let definitions = leader.inheritance();
            let copies =
                definitions.chunks(DEFINITIONS_PER_REQUEST_MAX).map(|part| Call::Inherit(part.to_vec()));
            let has_users = leader.server.state().users.directory().version() > 0;
            let order = Order::Inherited { users_of: has_users.then(|| leader.name().to_owned()) };
            copies.chain([Call::Follow { step, order }]).collect()
        }
    };
    for call in calls {
        home.call::<Value>(broker, &call).await?;
    }
    Ok(())
}
