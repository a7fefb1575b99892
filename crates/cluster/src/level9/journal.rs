//! Makes the first broker group the one authority for the users, settings, topics and consumer groups of a cluster. It makes each
//! change for the whole cluster, and enters it in its journal. Its leader later repeats the entries on each broker group that has
//! missed them.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_api::{Problem, ProblemKind, Request};
use raftmq_message::matched_texts::PARTLY_MADE;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::journal_entry::entry_for;
use super::missed_users::{MissedUsers, UserLag};
use crate::brokers::{Brokers, Directory};
use crate::call::{Call, FirstGroupOutcome, JournalStep, Order};
use crate::cluster_groups::ClusterGroups;
use crate::fan_out::FanOut;
use crate::member::Member;
use crate::records::roster;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// A restore takes a broker group back to an earlier revision, so all broker groups are asked again after this many rounds.
const ROUNDS_PER_CHECK: u64 = 5;
/// One broker group that is far behind holds up the others for this long at most.
const REPEATING_TIME_MAX: Duration = Duration::from_secs(2);
/// The logins of a broker group that returns wait this long for an answer of the first broker group.
pub(super) const FIRST_GROUP_PATIENCE: Duration = Duration::from_secs(1);

impl ClusterGroups {
    /// Returns `None` if there is only one broker group.
    fn of_several(brokers: &Brokers) -> Option<Self> {
        Some(Self::of(&brokers.node)).filter(|cluster_groups| cluster_groups.has_others)
    }

    /// Without a layout, broker groups on other nodes may have another first broker group, and then no journal is used.
    fn decides_for(&self, brokers: &Brokers, listed: &[&str]) -> bool {
        let follows = |name: &&str| brokers.running(name).is_some_and(|member| member.can_follow_journal());
        self.is_scaled || listed.iter().all(follows)
    }
}

/// Executes an action on all broker groups, through the journal if that records such actions. A change of users is repeated on
/// the broker groups that were founded while it ran, as they may have copied the users before it.
pub(crate) async fn act_everywhere(
    fan_out: &FanOut<'_>,
    request: &Request,
) -> Result<Vec<(String, Value)>, Problem> {
    let mut done = Box::pin(act_on_listed(fan_out, request)).await?;
    if !entry_for(request, Vec::new(), &*fan_out.brokers.node.settings).is_some_and(|entry| entry.is_kept) {
        return Ok(done);
    }
    let latest = fan_out.brokers.latest_directory().await;
    for name in latest.addresses.keys().filter(|name| !fan_out.directory.addresses.contains_key(*name)) {
        match fan_out.brokers.execute(&latest, name, &Call::of(request.clone())).await {
            Ok(part) => done.push((name.clone(), part)),
            Err(problem) if problem.kind == ProblemKind::NotFound => {}
            Err(problem) => {
                let names = Vec::from_iter(done.into_iter().map(|(name, _)| name)).join(", ");
                return Err(
                    ProblemKind::OutcomeUnknown.with(format!("{name}: {problem}{PARTLY_MADE}{names}"))
                );
            }
        }
    }
    Ok(done)
}

async fn act_on_listed(fan_out: &FanOut<'_>, request: &Request) -> Result<Vec<(String, Value)>, Problem> {
    let FanOut { brokers, directory, .. } = fan_out;
    let plain = Call::of(request.clone());
    let listed = directory.select(None)?;
    let is_recorded = entry_for(request, Vec::new(), &*brokers.node.settings).is_some();
    let cluster_groups = ClusterGroups::of_several(brokers)
        .filter(|cluster_groups| is_recorded && cluster_groups.decides_for(brokers, &listed));
    let Some(ClusterGroups { first_group, followers, is_scaled, .. }) = cluster_groups else {
        return fan_out.execute(None, plain).await;
    };
    let names = listed.iter().map(|name| (*name).to_owned()).collect();
    let change_at_first_group =
        Call::ChangeAtFirstGroup { request: Box::new(request.clone()), brokers: names };
    let FirstGroupOutcome { result, step, followers: of_first_group } = match brokers
        .call(directory, &first_group, &change_at_first_group)
        .await
    {
        Ok(first_group_outcome) => first_group_outcome,
        Err(problem) if problem.kind == ProblemKind::OutcomeUnknown => {
            return Err(problem.kind.with(format!(
                "{problem}. The outcome of your change is not known yet. The change will be applied \
                 either to all broker groups or to none of them"
            )));
        }
        Err(problem) if is_scaled => {
            return Err(problem.kind.with(format!(
                "{problem}. Changes for the whole cluster are possible only while the broker group {first_group} \
                 has a leader. To change only one broker group now, select that broker group with \
                 --broker"
            )));
        }
        Err(_) => return fan_out.execute(None, plain).await,
    };
    let followers = of_first_group.unwrap_or(followers);
    if step.is_none() && result.as_ref().is_err_and(|problem| problem.kind != ProblemKind::Exists) {
        return fan_out.combine(&plain, vec![(&first_group, result)]);
    }
    let execute = async |name: &str| match step.filter(|_| followers.contains(name)) {
        _ if name == first_group => result.clone(),
        Some(step) => {
            let follow = Call::Follow { step, order: Order::Now(Box::new(request.clone())) };
            brokers.execute(directory, name, &follow).await
        }
        None => brokers.execute(directory, name, &plain).await,
    };
    let results = join_all(listed.iter().map(|name| execute(name))).await;
    let results: Vec<_> = listed.into_iter().zip(results).collect();
    let is_late = |(name, result): &&(&str, Result<Value, Problem>)| {
        let kind = result.as_ref().err().map(|problem| problem.kind);
        step.is_some()
            && followers.contains(*name)
            && matches!(kind, Some(ProblemKind::Unavailable | ProblemKind::OutcomeUnknown))
    };
    let late: Vec<_> = results.iter().filter(is_late).map(|(name, _)| *name).collect();
    fan_out.combine_with_late(&plain, results, &late)
}

/// Finds out whether the journal has changes of users that a broker group of this node has not made.
pub async fn user_lag(brokers: &Brokers, broker: &str) -> UserLag {
    // A node that returns may have a copy of the layout from the time when its broker group was still being added.
    let layout = brokers.node.layout();
    let is_listed = layout.is_some_and(|layout| layout.live_groups().any(|(name, _)| name == broker));
    let cluster_groups = ClusterGroups::of_several(brokers).filter(|cluster_groups| {
        cluster_groups.followers.contains(broker) || is_listed && cluster_groups.first_group != broker
    });
    let member = brokers.running(broker).filter(|member| member.can_follow_journal());
    let Some((cluster_groups, member)) = cluster_groups.zip(member) else { return UserLag::Unconcerned };
    let after = member.state().journal.followed();
    let directory = brokers.directory(false).await;
    let query = Call::UserChanges { after, needs_leader: true };
    match timeout(
        FIRST_GROUP_PATIENCE,
        brokers.call::<MissedUsers>(&directory, &cluster_groups.first_group, &query),
    )
    .await
    {
        Ok(Ok(missed)) if missed.is_empty() => UserLag::UpToDate,
        Ok(Ok(missed)) => UserLag::Behind(missed),
        // The leader of the first broker group runs an earlier release, which has no journal.
        Ok(Err(problem)) if problem.kind == ProblemKind::Refused => UserLag::UpToDate,
        _ => {
            let of_first_group = ask_members_of_first_group(brokers, &directory, &cluster_groups, after);
            let (missed, revisions) = tokio::join!(biased; of_first_group, followed_revisions(brokers, &directory, &cluster_groups));
            let revision = revisions.into_iter().fold(missed.revision, u64::max);
            if revision > after {
                UserLag::Behind(MissedUsers { revision, ..missed })
            } else {
                UserLag::Unknown
            }
        }
    }
}

/// Returns the changes of users that any broker group with a leader has missed. The members of the first broker group tell
/// them, and so does what this node has `remembered`.
pub async fn missed_by_any_group(brokers: &Brokers, remembered: Vec<MissedUsers>) -> MissedUsers {
    let Some(mut cluster_groups) = ClusterGroups::of_several(brokers) else { return MissedUsers::default() };
    // This node's copy of the layout may be from the time when its broker group was still being added.
    let running = brokers.all_running().into_iter();
    let following = running.filter(|member| {
        member.state().journal.followed() > 0 && member.name() != cluster_groups.first_group
    });
    cluster_groups.followers.extend(following.map(|member| member.name().to_owned()));
    // Only a slow name server may list the members of the first broker group.
    let directory = brokers.latest_directory().await;
    let revisions = followed_revisions(brokers, &directory, &cluster_groups).await;
    let lowest = revisions.iter().copied().min();
    let mut missed =
        ask_members_of_first_group(brokers, &directory, &cluster_groups, lowest.unwrap_or(u64::MAX)).await;
    missed.revision = revisions.into_iter().fold(missed.revision, u64::max);
    for known in remembered.into_iter().filter(|known| known.concerns(lowest.unwrap_or(0))) {
        missed.absorb(known);
    }
    missed
}

/// Asks each member of the first broker group for the changes of users after a revision. That needs no leader.
async fn ask_members_of_first_group(
    brokers: &Brokers,
    directory: &Directory,
    cluster_groups: &ClusterGroups,
    after: u64,
) -> MissedUsers {
    let query = Call::UserChanges { after, needs_leader: false };
    let remote = directory.members(&cluster_groups.first_group);
    let mut members: Vec<_> = remote.map(|member| brokers.query_member(&member, &query)).collect();
    if let Some(own) = brokers.running(&cluster_groups.first_group) {
        members.push(Box::pin(async move { Ok(own.execute(query).await) }));
    }
    let answers = join_all(members.into_iter().map(|answer| timeout(FIRST_GROUP_PATIENCE, answer))).await;
    let results = answers.into_iter().flatten().flatten().flat_map(|answer| answer.result);
    let mut missed =
        MissedUsers { first_group: cluster_groups.first_group.clone(), ..MissedUsers::default() };
    results.flat_map(serde_json::from_value).for_each(|known| missed.absorb(known));
    missed
}

/// Returns the revisions that the other broker groups have reached, as far as their leaders answer.
async fn followed_revisions(
    brokers: &Brokers,
    directory: &Directory,
    cluster_groups: &ClusterGroups,
) -> Vec<u64> {
    let ask =
        |name| timeout(FIRST_GROUP_PATIENCE, brokers.call::<Option<u64>>(directory, name, &Call::Followed));
    let answers = join_all(cluster_groups.followers.iter().map(String::as_str).map(ask)).await;
    answers.into_iter().flatten().flatten().flatten().collect()
}

/// The leader of the first broker group keeps this state between rounds, so that it asks only the broker groups that are behind.
#[derive(Default)]
struct Progress {
    rounds: u64,
    /// The end of the journal in the last round. The node that got a newer change is still passing it on, and needs the results.
    settled: Option<u64>,
    /// The revisions that the broker groups have reported.
    followed: BTreeMap<String, u64>,
}

/// Runs until the future is dropped. It has nothing to do unless this node leads the first of several broker groups.
pub(crate) async fn repeat_missed_changes(brokers: &Brokers) {
    let mut progress = Progress::default();
    loop {
        let cluster_groups = ClusterGroups::of_several(brokers);
        let leader = cluster_groups
            .as_ref()
            .and_then(|cluster_groups| brokers.running(&cluster_groups.first_group))
            .filter(|member| member.is_leader());
        match cluster_groups.zip(leader) {
            Some((cluster_groups, leader)) => {
                Box::pin(progress.take_round(brokers, &cluster_groups, &leader)).await
            }
            None => progress = Progress::default(),
        }
        sleep(brokers.node.world.clock.until_next_tick(ROUND_INTERVAL)).await;
    }
}

impl Progress {
    async fn take_round(&mut self, brokers: &Brokers, cluster_groups: &ClusterGroups, leader: &Member) {
        if leader.state().journal.announced().is_some()
            && let Err(problem) = leader.settle_journal().await
        {
            tracing::debug!(%problem, "a change for the whole cluster cannot be completed now; this is tried again");
        }
        let end = leader.state().journal.followed();
        let Some(settled) = self.settled.replace(end).filter(|settled| *settled > 0) else { return };
        self.rounds += 1;
        let is_behind = |followed: &BTreeMap<String, u64>, name: &String| {
            followed.get(name).is_none_or(|known| *known < settled)
        };
        let is_check = self.rounds.is_multiple_of(ROUNDS_PER_CHECK);
        let mut asked: Vec<_> = cluster_groups
            .followers
            .iter()
            .filter(|name| is_check || is_behind(&self.followed, name))
            .collect();
        // After the upgrade, only a broker group from an earlier backup needs the journal.
        let is_upgraded = leader.records(|set| roster::is_upgraded(set, leader.name()));
        asked.retain(|name| !is_upgraded || leader.records(|set| roster::is_seeded(set, name)));
        if !asked.is_empty() {
            let directory = brokers.latest_directory().await;
            let reached =
                join_all(asked.iter().map(|name| repeat_on(brokers, &directory, leader, name, settled)))
                    .await;
            let reached = asked.into_iter().zip(reached);
            self.followed.extend(reached.filter_map(|(name, revision)| Some((name.clone(), revision?))));
        }
        if !is_upgraded {
            leader.set_behind(
                cluster_groups
                    .followers
                    .iter()
                    .filter(|name| is_behind(&self.followed, name))
                    .cloned()
                    .collect(),
            );
        }
    }
}

/// Repeats the entries up to the revision `end` on a broker group. Returns the revision that it has reached, or `None` if
/// it does not answer.
async fn repeat_on(
    brokers: &Brokers,
    directory: &Directory,
    leader: &Member,
    broker: &str,
    end: u64,
) -> Option<u64> {
    let Some(mut previous) = brokers.call::<Option<u64>>(directory, broker, &Call::Followed).await.ok()?
    else {
        return Some(end);
    };
    let deadline = Instant::now() + REPEATING_TIME_MAX;
    while Instant::now() < deadline {
        let Some(entry) = leader.state().journal.first_after(previous).filter(|entry| entry.revision <= end)
        else {
            return Some(previous.max(end));
        };
        let step = JournalStep { previous, revision: entry.revision };
        let order = Order::Late { first_group: leader.name().to_owned(), entry: Box::new((*entry).clone()) };
        match brokers
            .call::<Value>(directory, broker, &Call::Follow { step, order })
            .await
            .map_err(|problem| (problem.kind, problem))
        {
            Ok(_) | Err((ProblemKind::NotFound | ProblemKind::Exists, _)) => {}
            Err((ProblemKind::Unavailable | ProblemKind::OutcomeUnknown, _)) => break,
            Err((_, problem)) => {
                tracing::warn!(
                    event = "setting-differs",
                    subject = entry.subject,
                    "this broker group refuses a change of the cluster that it had missed: {problem}"
                );
            }
        }
        previous = entry.revision;
    }
    Some(previous)
}
