//! Takes the steps of the running change, one round at a time.
//!
//! A round derives everything from the layout and from the leaders' reports, so any node can take the next round. The
//! caller stores the changed layout before it executes the round's actions, and each action can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raftmq_api::language::Translated;
use raftmq_api::tr_all;
use raftmq_api::{MemberRole, StepState};
use raftmq_broker::state::LayoutTable;
use raftmq_raft::DesiredRole;

use super::job::{Job, JobReport};
use super::membership::{Membership, Memberships};
use super::record::{Change, GroupRecord, GroupTask, Layout, Step, Task};

/// A request to the leader of a broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    SetRole(u64, MemberRole),
    TransferTo(u64),
    StepDown(u64),
    Inherit,
}

/// This node's knowledge from its earlier rounds of one change. Losing it only makes steps take longer.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    /// The last time at which each node may have led, by broker group.
    led_at: BTreeMap<(String, u64), Duration>,
    /// The broker groups whose action [`Action::Inherit`] has succeeded.
    pub(crate) inherited: BTreeSet<String>,
    /// The reason why the last action has failed, by broker group.
    pub(crate) failures: BTreeMap<String, String>,
    /// The job that is running.
    pub(crate) job: Option<RunningJob>,
    /// The job that was running before this node took over, by the index of its step, and for how long at least.
    head_start: Option<(usize, Duration)>,
}

#[derive(Debug)]
pub(crate) struct RunningJob {
    step: usize,
    began: Duration,
    /// The job, if the caller has to make an attempt at it after this round.
    pub(crate) due: Option<Job>,
    /// The result of the last attempt.
    pub(crate) report: Option<JobReport>,
}

/// A cancelled change gives a step up after this time, which is much longer than an election takes.
const PATIENCE: Duration = Duration::from_secs(15);

impl Memory {
    /// Returns the memory of a node that has watched the job of this step run for some time.
    pub(crate) fn after_watching(step: usize, time: Duration) -> Self {
        Self { head_start: Some((step, time)), ..Self::default() }
    }

    /// Takes one round of the job that is the step with this index.
    fn take_job(&mut self, change: &Change, step: usize, job: &Job, now: Duration) -> Verdict {
        self.job.take_if(|running| running.step != step);
        let running = self.job.get_or_insert(RunningJob { step, began: now, due: None, report: None });
        let wait = job.wait();
        let seconds = wait.as_ref().map_or(0, |(seconds, _)| *seconds);
        let waited =
            self.head_start.filter(|(watched, _)| *watched == step).map_or(Duration::ZERO, |(_, time)| time);
        let start = running.began + Duration::from_secs(seconds).saturating_sub(waited);
        let follows_done_step =
            step.checked_sub(1).is_some_and(|before| change.steps[before].state == StepState::Done);
        let is_hopeless = matches!(running.report, Some(JobReport::Failed(_))) && now > start + PATIENCE;
        let must_go_on = job.completes_earlier_step() && follows_done_step && !is_hopeless;
        let reason = match running.report.take() {
            Some(JobReport::Done) => return Ends(StepState::Done),
            _ if change.is_cancelled && !must_go_on => return Ends(StepState::Cancelled),
            // The switch is made, and a lost name server can be decommissioned only after this change.
            Some(JobReport::Waits(_)) if change.is_cancelled && now > start + PATIENCE => {
                return Ends(StepState::Done);
            }
            _ if let Some((_, clients)) = wait.filter(|_| now < start) => {
                return Waits(tr_all!("layout-wait-timed", clients, seconds));
            }
            Some(JobReport::Waits(reason)) => reason,
            Some(JobReport::Failed(problem)) => tr_all!("layout-wait-retry", problem),
            None => tr_all!("layout-wait-brokers"),
        };
        running.due = Some(job.clone());
        Waits(reason)
    }

    fn observe(&mut self, memberships: &Memberships, now: Duration) {
        for (broker, membership) in memberships {
            for node in membership.seats.keys() {
                self.led_at.entry((broker.clone(), *node)).or_insert(now);
            }
            self.led_at.insert((broker.clone(), membership.leader), now);
        }
    }
}

/// The result of one round for one step.
enum Verdict {
    Ends(StepState),
    Waits(Translated),
    Acts(Action, Translated),
}

use Verdict::{Acts, Ends, Waits};

impl Layout {
    /// Returns the id of the running change, and the index of its job that has begun.
    pub(crate) fn running_job(&self) -> Option<(u64, usize)> {
        let change = self.running_change()?;
        let is_running = |step: &Step| matches!(step.task, Task::Job(_)) && step.state == StepState::Running;
        Some((change.id, change.steps.iter().position(is_running)?))
    }

    /// Returns the broker groups whose reports the next round needs.
    pub(crate) fn changing_groups(&self) -> BTreeSet<&str> {
        let steps = self.running_change().into_iter().flat_map(|change| &change.steps);
        steps.filter(|step| !step.state.has_ended()).filter_map(|step| step.task.broker()).collect()
    }

    /// Takes one round, and returns its actions by broker group. `now` is the age of `memory`.
    pub(crate) fn advance(
        &mut self,
        memberships: &Memberships,
        memory: &mut Memory,
        now: Duration,
    ) -> Vec<(String, Action)> {
        let Some(mut change) = self.change.take() else { return Vec::new() };
        memory.observe(memberships, now);
        let mut actions = Vec::new();
        for index in 0..change.steps.len() {
            if change.steps[index].state.has_ended() || !is_due(&change, index) {
                continue;
            }
            let step = &change.steps[index];
            let verdict = match &step.task {
                Task::Job(job) => memory.take_job(&change, index, job, now),
                Task::Forget(_) if change.is_cancelled => Ends(StepState::Cancelled),
                Task::Forget(node) => {
                    // A node that was lost before the first layout has no record, and must not return either.
                    self.former_nodes.insert(*node, self.nodes.remove(node).unwrap_or_default());
                    Ends(StepState::Done)
                }
                Task::OfGroup(broker, task) => Round {
                    broker,
                    membership: memberships.get(broker),
                    drain_seconds: &|node| self.nodes.get(&node).map_or(0, |node| node.drain_seconds),
                    group: self.groups.entry(broker.clone()).or_default(),
                    has_begun: step.state == StepState::Running,
                    is_cancelled: change.is_cancelled,
                    memory,
                    now,
                }
                .take(task),
            };
            let step = &mut change.steps[index];
            let broker = step.task.broker().unwrap_or_default().to_owned();
            (step.state, step.waits_for) = match verdict {
                Ends(state) => (state, None),
                Waits(reason) => (StepState::Running, Some(reason)),
                Acts(action, reason) => {
                    let reason = memory.failures.get(&broker).cloned().map_or(reason, Translated::Same);
                    actions.push((broker, action));
                    (StepState::Running, Some(reason))
                }
            };
        }
        self.change = Some(change);
        actions
    }
}

/// Returns true if a step may run now. A node copies only one replica at a time, which leaves it time for its clients.
fn is_due(change: &Change, index: usize) -> bool {
    let step = &change.steps[index];
    let broker = step.task.broker();
    let mut earlier = change.steps[..index].iter();
    let comes_first =
        |other: &Task| broker.is_none() || other.broker().is_none_or(|name| Some(name) == broker);
    if earlier.any(|other| !other.state.has_ended() && comes_first(&other.task)) {
        return false;
    }
    let copying_node = |task: &Task| match task {
        Task::OfGroup(_, GroupTask::Add { node, .. }) => Some(*node),
        _ => None,
    };
    let Some(node) = copying_node(&step.task) else { return true };
    let mut running = change.steps.iter().filter(|other| other.state == StepState::Running);
    step.state == StepState::Running
        || change.is_cancelled
        || running.all(|other| copying_node(&other.task) != Some(node))
}

/// One round of one step.
struct Round<'a> {
    broker: &'a str,
    group: &'a mut GroupRecord,
    /// `None` if no leader answers.
    membership: Option<&'a Membership>,
    drain_seconds: &'a dyn Fn(u64) -> u64,
    has_begun: bool,
    is_cancelled: bool,
    memory: &'a Memory,
    now: Duration,
}

impl Round<'_> {
    fn take(mut self, task: &GroupTask) -> Verdict {
        match (task, self.membership) {
            (GroupTask::Found { nodes }, _) => self.found(nodes),
            (GroupTask::Retire | GroupTask::GiveUp, _) => self.retire(*task == GroupTask::GiveUp),
            _ if self.group.is_retired => Ends(StepState::Cancelled),
            (GroupTask::Lead { .. }, _) if self.is_cancelled => Ends(StepState::Cancelled),
            (GroupTask::Add { .. }, _) if self.is_cancelled && !self.has_begun => Ends(StepState::Cancelled),
            // Without a leader, a cancelled change could never end. The layout follows the broker group afterwards.
            (_, None) if self.is_cancelled && self.is_leaderless() => Ends(StepState::Cancelled),
            (_, None) => Waits(tr_all!("layout-wait-leader", broker = self.broker)),
            (GroupTask::Inherit, _) if self.memory.inherited.contains(self.broker) => Ends(StepState::Done),
            (GroupTask::Inherit, _) => Acts(Action::Inherit, tr_all!("layout-wait-definitions")),
            (GroupTask::Add { node, votes }, Some(membership)) => self.add(membership, *node, *votes),
            (GroupTask::Lead { node }, Some(membership)) => lead(membership, *node),
            (GroupTask::Remove { node, successor }, Some(membership)) => {
                self.remove(membership, *node, *successor)
            }
        }
    }

    /// Returns true if the broker group has had no leader for much longer than an election takes.
    fn is_leaderless(&self) -> bool {
        let of_group = self.memory.led_at.iter().filter(|((broker, _), _)| broker == self.broker);
        self.now.saturating_sub(of_group.map(|(_, at)| *at).max().unwrap_or_default()) > PATIENCE
    }

    fn retire(&mut self, keeps_data: bool) -> Verdict {
        if self.is_cancelled && !self.has_begun {
            return Ends(StepState::Cancelled);
        }
        self.group.retire();
        self.group.keeps_data = keeps_data;
        match self.membership {
            Some(_) if !self.is_cancelled => Waits(tr_all!("layout-wait-members-stop")),
            _ => Ends(StepState::Done),
        }
    }

    fn found(&mut self, nodes: &BTreeSet<u64>) -> Verdict {
        match self.membership.filter(|_| self.has_begun) {
            // A new broker group raises its feature level a moment after its first election.
            Some(membership) if membership.feature_level >= LayoutTable::FEATURE_LEVEL => {
                self.group.id.clone_from(&membership.group_id);
                self.group.founders.clear();
                Ends(StepState::Done)
            }
            _ if self.is_cancelled && (!self.has_begun || self.is_leaderless()) => {
                self.group.founders.clear();
                // A broker group that has had a leader may have messages.
                if self.memory.led_at.keys().all(|(broker, _)| broker != self.broker) {
                    self.group.retire();
                }
                Ends(StepState::Cancelled)
            }
            _ => {
                self.group.nodes.clone_from(nodes);
                self.group.founders.clone_from(nodes);
                Waits(tr_all!("layout-wait-members-start"))
            }
        }
    }

    fn add(&mut self, membership: &Membership, node: u64, votes: bool) -> Verdict {
        let role = membership.desired_roles.get(&node).copied();
        let is_added = if votes { membership.votes(node) } else { membership.is_online(node) };
        if is_added && role != Some(DesiredRole::Removed) {
            self.group.nodes.insert(node);
            self.group.released.remove(&node);
            return Ends(StepState::Done);
        }
        if self.is_cancelled {
            return self.release(membership, node, StepState::Cancelled);
        }
        self.group.nodes.insert(node);
        self.group.released.remove(&node);
        let reason = match membership.is_online(node) {
            true => tr_all!("layout-wait-log-copy", node),
            false => tr_all!("layout-wait-member-start", node),
        };
        match (votes, role) {
            (true, Some(DesiredRole::Voter)) | (false, Some(DesiredRole::Learner)) => Waits(reason),
            (true, _) => Acts(Action::SetRole(node, MemberRole::Voter), reason),
            (false, _) => Acts(Action::SetRole(node, MemberRole::Learner), reason),
        }
    }

    fn remove(&mut self, membership: &Membership, node: u64, successor: Option<u64>) -> Verdict {
        if membership.desired_roles.get(&node) == Some(&DesiredRole::Removed) {
            return self.release(membership, node, StepState::Done);
        }
        // A cancelled change completes a move whose new replica votes, so that the number of voters stays the same.
        let is_replaced = successor.is_some_and(|successor| {
            membership.votes(successor)
                && membership.desired_roles.get(&successor) == Some(&DesiredRole::Voter)
        });
        match successor {
            _ if is_replaced => {}
            _ if self.is_cancelled => return Ends(StepState::Cancelled),
            Some(successor) => return Waits(tr_all!("layout-wait-promotion", successor)),
            None => {}
        }
        if membership.leader == node {
            return Acts(Action::StepDown(node), tr_all!("layout-wait-leader-change"));
        }
        // A follower forwards the requests of clients that still take it for the leader.
        let led_at = self.memory.led_at.get(&(self.broker.to_owned(), node)).copied().unwrap_or_default();
        let drain = Duration::from_secs((self.drain_seconds)(node));
        // A new leader has no report of the old one at first.
        let may_serve = membership.is_online(node) || self.now < led_at.saturating_add(PATIENCE);
        if membership.votes(node) && may_serve && self.now < led_at.saturating_add(drain) {
            return Waits(tr_all!("layout-wait-routes", seconds = drain.as_secs()));
        }
        self.release(membership, node, StepState::Done)
    }

    /// Removes a node from the broker group. The node may delete its data once the broker group has let it go.
    fn release(&mut self, membership: &Membership, node: u64, end: StepState) -> Verdict {
        let reason = tr_all!("layout-wait-removal", node);
        if membership.desired_roles.get(&node) != Some(&DesiredRole::Removed) {
            return Acts(Action::SetRole(node, MemberRole::Removed), reason);
        }
        if membership.seats.contains_key(&node) {
            return Waits(reason);
        }
        self.group.nodes.remove(&node);
        self.group.released.insert(node);
        Ends(end)
    }
}

/// A node that is down gets the leadership when it returns, because the layout prefers it.
fn lead(membership: &Membership, node: u64) -> Verdict {
    if membership.leader == node || !membership.votes(node) || !membership.is_online(node) {
        return Ends(StepState::Done);
    }
    Acts(Action::TransferTo(node), tr_all!("layout-wait-leader-transfer", node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::job::{Aim, Phase, Reshape};

    #[test]
    fn new_leader_waits_only_for_the_rest_of_the_time_that_it_has_watched() {
        let reshape = Reshape { id: 1, aim: Aim::Leave("b".into()), brokers: [].into(), keeps_order: true };
        let job = Job::Reshape(reshape, Phase::Close { wait_seconds: 40 });
        let change =
            Change { id: 1, title: Translated::Same(String::new()), steps: Vec::new(), is_cancelled: false };
        for (watched_step, expected) in [(0, 15), (1, 40)] {
            let mut memory = Memory::after_watching(watched_step, Duration::from_secs(25));
            let due = (0..60).find(|second| {
                memory.take_job(&change, 0, &job, Duration::from_secs(*second));
                memory.job.as_ref().unwrap().due.is_some()
            });
            assert_eq!(due, Some(expected));
        }
    }
}
