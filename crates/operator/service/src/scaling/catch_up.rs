//! Gives a broker group the changes of users, settings and consumer groups that it has missed while it had no leader.
//!
//! The layout records only what was changed. The leader of the home later copies the home's present value, so the order of
//! the changes does not matter, and the layout holds no secret. Values that differ for other reasons stay as they are.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind, Request};
use tokio::time::sleep;

use super::home::{Home, with_retries};
use crate::brokers::Brokers;
use crate::call::Call;
use crate::fan_out::FanOut;
use crate::layout::{Layout, MissedChange, Subject};
use crate::member::LocalMember;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// This keeps the layout small. An operator has to repeat further changes, and their errors promise nothing else.
const MISSED_CHANGES_MAX: usize = 1000;

/// Records the change of a failed action for the broker groups that it has not reached. Returns the action's problem, with
/// a sentence that says so.
pub(crate) async fn record_missed(fan_out: &FanOut<'_>, request: &Request, problem: Problem) -> Problem {
    let node = &fan_out.brokers.members.node;
    let Some(layout) = node.layout() else { return problem };
    let failures = fan_out.failures();
    let is_absent =
        |kind: &ProblemKind| matches!(kind, ProblemKind::Unavailable | ProblemKind::OutcomeUnknown);
    let absent =
        failures.iter().filter(|(broker, kind)| is_absent(kind) && layout.groups.contains_key(*broker));
    let absent: Vec<_> = absent.map(|(broker, _)| broker.clone()).collect();
    let Some(subject) = subject_of(fan_out.brokers, request) else { return problem };
    if absent.contains(&layout.home) && problem.kind == ProblemKind::OutcomeUnknown {
        return problem.kind.with(format!("{problem}. Repeat this change when {} has a leader", layout.home));
    }
    if absent.is_empty() || failures.contains_key(&layout.home) {
        return problem;
    }
    let home = Home::find(fan_out.brokers).await;
    let attempt = || async {
        let mut layout =
            home.read().await?.ok_or_else(|| ProblemKind::NotFound.with("there is no layout"))?;
        let id = home.next_revision(&layout);
        layout.missed.retain(|missed| missed.subject != subject || !absent.contains(&missed.broker));
        let missed = |broker: &String| MissedChange { id, broker: broker.clone(), subject: subject.clone() };
        layout.missed.extend(absent.iter().map(missed));
        if layout.missed.len() > MISSED_CHANGES_MAX {
            return Err(ProblemKind::Refused.with("too many changes are waiting"));
        }
        home.store(layout).await
    };
    match with_retries(|| Box::pin(attempt())).await {
        Ok(_) => ProblemKind::OutcomeUnknown.with(format!(
            "{problem}. The cluster repeats the change on {} as soon as a leader answers there",
            absent.join(", ")
        )),
        Err(_) => problem,
    }
}

/// Returns what an action changes on all broker groups, if the home's value can be copied.
fn subject_of(brokers: &Brokers, request: &Request) -> Option<Subject> {
    if request.parameters().get("broker").is_some_and(|broker| !broker.is_null()) {
        return None;
    }
    Some(match request {
        Request::PutUser(user) => Subject::User(user.name.clone()),
        Request::DeleteUser(user) => Subject::User(user.name.clone()),
        Request::ImportUsers(_) => Subject::ImportedUsers,
        Request::CopyUsers(_) => Subject::AllUsers,
        Request::ChangeSetting(change) => Subject::Setting(
            brokers.members.node.settings.to_rocketmq(&change.key, &change.value).ok()?.0.to_owned(),
        ),
        Request::CreateGroup(group) => Subject::Group(group.group.clone()),
        Request::ChangeGroup(group) => Subject::Group(group.group.clone()),
        Request::DeleteGroup(group) => Subject::DeletedGroup(group.group.clone()),
        _ => return None,
    })
}

/// Runs until the future is dropped. It has nothing to do unless this node leads the home, and a change was missed.
pub(crate) async fn catch_up(brokers: &Brokers) {
    let mut layouts = brokers.members.node.layout.subscribe();
    let has_missed =
        |layout: &Option<Arc<Layout>>| layout.as_ref().is_some_and(|layout| !layout.missed.is_empty());
    while layouts.wait_for(has_missed).await.is_ok() {
        let home = Home::find(brokers).await;
        if let Some(leader) = brokers.members.running(&home.name).filter(LocalMember::is_leader)
            && let Err(problem) = Box::pin(take_round(&home, &leader)).await
        {
            tracing::debug!(%problem, "the missed changes stay in the layout for now");
        }
        sleep(ROUND_INTERVAL).await;
    }
}

/// Copies the values, and forgets those that were equal already. A copy can overtake an operator's newer change, so each
/// copy is compared again in the next round.
async fn take_round(home: &Home<'_>, leader: &LocalMember) -> Result<(), Problem> {
    let Some(layout) = leader.layout()? else { return Ok(()) };
    let of_broker = async |broker: &String| {
        let mut settled = Vec::new();
        for missed in layout.missed.iter().filter(|missed| missed.broker == *broker) {
            let Some(value) = leader.present_value(&missed.subject) else {
                settled.push(missed);
                continue;
            };
            match home.call::<bool>(broker, &Call::CatchUp(value)).await {
                Ok(was_equal) => settled.extend(was_equal.then_some(missed)),
                Err(problem) if problem.kind == ProblemKind::Unavailable => break,
                Err(problem) => tracing::debug!(%problem, "a missed change is not made yet"),
            }
        }
        settled
    };
    let settled = join_all(layout.live_groups().map(|(broker, _)| of_broker(broker))).await.concat();
    let Some(mut latest) = leader.layout()? else { return Ok(()) };
    let count = latest.missed.len();
    let is_live = |broker: &String| layout.groups.get(broker).is_some_and(|group| !group.is_retired);
    latest.missed.retain(|missed| is_live(&missed.broker) && !settled.contains(&missed));
    if latest.missed.len() < count {
        home.node().publish_layout(home.store(latest).await?);
    }
    Ok(())
}
