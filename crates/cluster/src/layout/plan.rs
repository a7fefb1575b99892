//! Turns an operator's intention into the steps of a change, or refuses it.

use std::collections::BTreeSet;

use raftmq_api::language::Translated;
use raftmq_api::text::{counted, quoted};
use raftmq_api::tr;
use raftmq_api::tr_all;
use raftmq_api::{Problem, ProblemKind, StepState};
use raftmq_broker::state::FEATURE_LEVEL;

use super::balance::{Balance, Replicas};
use super::job::Job;
use super::membership::{Membership, Memberships};
use super::record::{Change, GroupRecord, GroupTask, Layout, PORT_STRIDE, Step, Task};

/// The name of a broker group is also that of a directory.
const NAME_BYTES_MAX: usize = 127;
const REPLICAS_MAX: u32 = 9;

#[derive(Clone, Debug)]
pub enum Intention {
    AddBroker {
        broker: String,
        replicas: u32,
        port: Option<u16>,
    },
    RetireBroker(String),
    Rebalance {
        replicas_min: u32,
    },
    Decommission {
        node: u64,
        may_lose_replicas: bool,
    },
    /// Changes only topics. The text is the title of the change.
    Topics(Translated),
}

/// The state of the cluster, from which a plan is made.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterState {
    pub(crate) layout: Layout,
    pub(crate) memberships: Memberships,
    /// The nodes of the layout that answer.
    pub(crate) up: BTreeSet<u64>,
    /// The names of all brokers that a name server lists, which includes those of other systems.
    pub(crate) listed: BTreeSet<String>,
}

/// A change that has not begun yet.
#[derive(Debug)]
pub(crate) struct Plan {
    /// The layout with which the change begins.
    pub(crate) layout: Layout,
    pub(crate) tasks: Vec<Task>,
    pub(crate) notes: Vec<String>,
    title: Translated,
}

impl Plan {
    /// Lets the change begin with these jobs.
    pub(crate) fn prepend(&mut self, jobs: Vec<Job>) {
        self.tasks.splice(..0, jobs.into_iter().map(|job| Task::Job(Box::new(job))));
    }

    /// Returns the layout in which the change runs. A plan without steps only records the leaders.
    pub(crate) fn begin(self, id: u64) -> Layout {
        let step = |task| Step { task, state: StepState::Planned, waits_for: None };
        let steps: Vec<_> = self.tasks.into_iter().map(step).collect();
        let change =
            (!steps.is_empty()).then_some(Change { id, title: self.title, steps, is_cancelled: false });
        Layout { change: change.or(self.layout.change), follows_settings: false, ..self.layout }
    }
}

/// Returns true if `name` can be a directory name and a part of the paths of the HTTP API.
pub fn is_plain_name(name: &str) -> bool {
    !name.is_empty()
        && !name.starts_with('.')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn refused(reason: impl ToString) -> Problem {
    ProblemKind::Refused.with(reason)
}

impl ClusterState {
    /// A new broker group gets the generation `now_ms`.
    pub(crate) fn plan(&self, intention: &Intention, now_ms: u64) -> Result<Plan, Problem> {
        if let Some(change) = self.layout.running_change() {
            return Err(refused(format!(
                "cannot change the layout now, because another change is running ({}): wait for it \
                     with `raftmq cluster layout --wait`, or stop it with `raftmq cluster cancel`",
                change.title
            )));
        }
        let mut planner =
            Planner { cluster_state: self, layout: self.layout.clone(), balance: self.balance() };
        let lacks_archive = |node| tr!("layout-note-node-without-archive", node);
        let mut notes: Vec<_> = self.nodes_without_archive().into_iter().map(lacks_archive).collect();
        let mut last_tasks = Vec::new();
        let title = match intention {
            Intention::Topics(title) => {
                return Ok(Plan {
                    layout: planner.layout,
                    tasks: Vec::new(),
                    notes: Vec::new(),
                    title: title.clone(),
                });
            }
            Intention::AddBroker { broker, replicas, port } => {
                planner.add_broker(broker, *replicas, *port, now_ms)?;
                let first = self.memberships.get(&self.layout.first_group);
                let is_upgrading = first.is_some_and(|first| first.feature_level < FEATURE_LEVEL);
                notes.extend(is_upgrading.then(|| tr!("layout-note-ends-rollback", broker)));
                tr_all!("layout-title-add-broker", broker)
            }
            Intention::RetireBroker(broker) => {
                planner.retire_broker(broker)?;
                let task =
                    if self.memberships.contains_key(broker) { GroupTask::Retire } else { GroupTask::GiveUp };
                last_tasks.push(Task::OfGroup(broker.clone(), task));
                tr_all!("layout-title-retire-broker", broker)
            }
            Intention::Rebalance { replicas_min } => {
                planner.raise_replicas(*replicas_min)?;
                last_tasks = planner.rebalance(&mut notes);
                let leaderless =
                    self.layout.expected_groups().filter(|name| !self.memberships.contains_key(*name));
                notes.extend(leaderless.map(|name| tr!("layout-note-leaderless-skipped", name)));
                let down = self.layout.nodes.keys().filter(|node| !self.up.contains(node));
                notes.extend(down.map(|node| tr!("layout-note-node-down", node)));
                tr_all!("layout-title-rebalance")
            }
            Intention::Decommission { node, may_lose_replicas } => {
                last_tasks = planner.decommission(*node, *may_lose_replicas)?;
                notes.push(tr!("layout-note-host-cleanup", node));
                let name_server = self.layout.nodes.get(node).and_then(|record| record.name_server.as_ref());
                notes.extend(name_server.map(|address| tr!("layout-note-name-server-removed", address)));
                notes.extend(may_lose_replicas.then(|| tr!("layout-note-few-replicas")));
                tr_all!("layout-title-decommission", node)
            }
        };
        let tasks = [planner.tasks(), last_tasks].concat();
        notes.extend(planner.forwarding_notes());
        Ok(Plan { layout: planner.layout, tasks, notes, title })
    }

    /// Returns the nodes that lack an archive although the first broker group has one. They could not read old messages.
    fn nodes_without_archive(&self) -> BTreeSet<u64> {
        let nodes = self.layout.nodes.iter().filter(|(_, record)| !record.has_archive && self.has_archive());
        nodes.map(|(node, _)| *node).collect()
    }

    fn has_archive(&self) -> bool {
        let mut of_first_group = self
            .layout
            .groups
            .get(&self.layout.first_group)
            .into_iter()
            .flat_map(|first_group| &first_group.nodes);
        of_first_group.any(|node| self.layout.nodes.get(node).is_some_and(|record| record.has_archive))
    }

    fn nodes_with_port(&self, broker: &str, slot: Option<u16>) -> BTreeSet<u64> {
        let nodes = self.layout.nodes.iter().filter(|(_, record)| record.port_of(broker, slot).is_some());
        nodes.map(|(node, _)| *node).collect()
    }

    /// A broker group without a leader cannot change, so it only counts towards the loads of its nodes.
    fn balance(&self) -> Balance {
        let zones = self.layout.nodes.iter().filter_map(|(node, record)| Some((*node, record.zone.clone()?)));
        let replicas = |(broker, group): (&String, &GroupRecord)| {
            let membership = self.memberships.get(broker);
            let voters = membership.map_or_else(|| &group.nodes - &group.learners, Membership::voters);
            let allowed =
                membership.map(|_| &self.nodes_with_port(broker, group.slot) - &(&group.nodes - &voters));
            let leader = membership.map(|membership| membership.leader);
            (
                broker.clone(),
                Replicas {
                    before: voters.clone(),
                    nodes: voters,
                    allowed: allowed.unwrap_or_default(),
                    leader,
                },
            )
        };
        Balance {
            zones: zones.collect(),
            available: &(&self.up - &self.layout.standby_nodes()) - &self.nodes_without_archive(),
            groups: self.layout.live_groups().map(replicas).collect(),
        }
    }
}

/// Refuses a change that needs the leader of a broker group.
pub(crate) fn no_leader(broker: &str) -> Problem {
    ProblemKind::Unavailable.with(format!(
        "no leader of {broker} answers: start its stopped nodes. If a majority is permanently lost, see \
         docs/operate/recovery.md, or abandon the group and its messages with `raftmq cluster retire-broker \
         {broker} --force`"
    ))
}

struct Planner<'a> {
    cluster_state: &'a ClusterState,
    layout: Layout,
    balance: Balance,
}

impl Planner<'_> {
    fn add_broker(
        &mut self,
        broker: &str,
        replicas: u32,
        port: Option<u16>,
        now_ms: u64,
    ) -> Result<(), Problem> {
        if !is_plain_name(broker) || broker.len() > NAME_BYTES_MAX {
            return Err(ProblemKind::Invalid.with(format!(
                "{} is not a valid name for a broker group: use up to {NAME_BYTES_MAX} letters, \
                     digits, -, _ and ., as in broker-b",
                quoted(broker)
            )));
        }
        if !(1..=REPLICAS_MAX).contains(&replicas) {
            return Err(ProblemKind::Invalid.with(format!(
                "the number of replicas is out of range: choose from 1 to {REPLICAS_MAX} replicas"
            )));
        }
        if self.balance.groups.contains_key(broker) || self.cluster_state.listed.contains(broker) {
            return Err(ProblemKind::Exists.with(format!(
                "cannot add the broker group, because the name {broker} is in use: choose another name"
            )));
        }
        if self.layout.groups.contains_key(broker) && self.cluster_state.has_archive() {
            return Err(ProblemKind::Exists.with(format!(
                "cannot add the broker group, because a retired broker group had the name {broker}, and \
                 the archive may still hold its messages under that name: choose another name"
            )));
        }
        let slot = match port {
            None => self.layout.free_slot(broker),
            Some(port) => Some(self.layout.free_slot_with_port(broker, port).ok_or_else(|| {
                refused(format!(
                    "the port {port} is not free for a broker group: choose a port that equals the \
                         first port of the setting `group_ports` plus a multiple of {PORT_STRIDE}"
                ))
            })?),
        };
        let allowed = self.cluster_state.nodes_with_port(broker, slot);
        let nodes = BTreeSet::new();
        self.balance
            .groups
            .insert(broker.to_owned(), Replicas { before: nodes.clone(), nodes, allowed, leader: None });
        for placed in 0..replicas {
            self.balance.add_replica(broker).ok_or_else(|| {
                refused(format!(
                    "{broker} needs {}, but {placed} can take a replica. Ask for fewer replicas, or add \
                     running nodes (not learners) with the cluster's archive and a free port in group_ports",
                    counted(replicas.into(), "node")
                ))
            })?;
        }
        let new = self.layout.groups.get(broker).map(GroupRecord::successor).unwrap_or_default();
        let group = GroupRecord { generation: now_ms.max(new.generation).max(1), slot, ..new };
        self.layout.groups.insert(broker.to_owned(), group);
        Ok(())
    }

    fn retire_broker(&mut self, broker: &str) -> Result<(), Problem> {
        if self.balance.groups.remove(broker).is_none() {
            return Err(ProblemKind::NotFound.with(format!(
                "the layout has no broker group {}: `raftmq cluster layout` lists the broker groups",
                quoted(broker)
            )));
        }
        if broker == self.layout.first_group
            || self.layout.nodes.values().any(|node| node.first_group == broker)
        {
            return Err(refused(format!(
                "cannot retire this broker group, because {broker} keeps the layout and the users of \
                     the cluster: retire another broker group"
            )));
        }
        Ok(())
    }

    /// Gives each broker group that has a leader at least this many voters.
    fn raise_replicas(&mut self, replicas: u32) -> Result<(), Problem> {
        if replicas > REPLICAS_MAX {
            return Err(ProblemKind::Invalid.with(format!(
                "the number of replicas is out of range: choose from 1 to {REPLICAS_MAX} replicas"
            )));
        }
        for broker in self.cluster_state.memberships.keys() {
            while self.balance.groups.get(broker).is_some_and(|group| group.nodes.len() < replicas as usize) {
                self.balance.add_replica(broker).ok_or_else(|| {
                    refused(format!(
                        "too few nodes can take a replica of {broker}: add nodes, or ask for fewer replicas"
                    ))
                })?;
            }
        }
        Ok(())
    }

    /// Gives restored broker groups their voters back, and spreads all voters. Returns the tasks that add missing learners
    /// and withdraw outdated orders.
    fn rebalance(&mut self, notes: &mut Vec<String>) -> Vec<Task> {
        let mut tasks = Vec::new();
        for (broker, group) in self.layout.live_groups() {
            let Some(membership) = self.cluster_state.memberships.get(broker) else { continue };
            // A restored log still has the orders that once added nodes. Each would become a surplus voter at its return.
            let (joining, absent): (Vec<_>, Vec<_>) = membership
                .awaited_voters()
                .filter(|_| group.former_voter_count > 0)
                .partition(|node| self.cluster_state.up.contains(node));
            let withdraw = |node| Task::OfGroup(broker.clone(), GroupTask::Remove { node, successor: None });
            tasks.extend(absent.into_iter().map(withdraw));
            let planned =
                joining.len() + self.balance.groups.get(broker).map_or(0, |replicas| replicas.nodes.len());
            if (planned..group.former_voter_count).any(|_| self.balance.add_replica(broker).is_none()) {
                notes.push(tr!(
                    "layout-note-too-few-nodes",
                    broker,
                    former_voter_count = group.former_voter_count
                ));
            }
            let learners = &self.layout.missing_learners(broker, group) & &self.cluster_state.up;
            tasks.extend(
                learners
                    .into_iter()
                    .map(|node| Task::OfGroup(broker.clone(), GroupTask::Add { node, votes: false })),
            );
        }
        self.balance.spread_replicas();
        tasks
    }

    /// Moves the node's voters. Returns the tasks that remove its learners and the node itself.
    fn decommission(&mut self, node: u64, may_lose_replicas: bool) -> Result<Vec<Task>, Problem> {
        let has_node = |(_, group): &(&String, &GroupRecord)| group.nodes.contains(&node);
        let brokers: Vec<_> =
            self.layout.live_groups().filter(has_node).map(|(name, _)| name.clone()).collect();
        if brokers.is_empty() && !self.layout.nodes.contains_key(&node) {
            return Err(ProblemKind::NotFound
                .with(format!("the cluster has no node {node}: `raftmq cluster layout` lists its nodes")));
        }
        self.balance.available.remove(&node);
        let mut tasks = Vec::new();
        for broker in brokers {
            if !self.cluster_state.memberships.contains_key(&broker) {
                return Err(no_leader(&broker));
            }
            if !self.balance.groups.get_mut(&broker).is_some_and(|group| group.nodes.remove(&node)) {
                tasks.push(Task::OfGroup(broker, GroupTask::Remove { node, successor: None }));
            } else if self.balance.add_replica(&broker).is_none() {
                if !may_lose_replicas
                    || self.balance.groups.get(&broker).is_none_or(|group| group.nodes.is_empty())
                {
                    return Err(refused(format!(
                        "no other node can take the replica of {broker} from node {node}. Add a node with the cluster's \
                         settings first, or add --fewer-replicas if {broker} has other replicas"
                    )));
                }
                tasks.push(Task::OfGroup(broker, GroupTask::Remove { node, successor: None }));
            }
        }
        tasks.push(Task::Forget(node));
        Ok(tasks)
    }

    /// Chooses the leaders, and returns the tasks that lead from the present places to the planned ones.
    fn tasks(&mut self) -> Vec<Task> {
        let can_lead = |node: &&u64| self.layout.nodes.get(node).is_some_and(|record| record.can_lead);
        let able = self.balance.available.iter().filter(can_lead).copied().collect();
        self.balance.spread_leaders(&able);
        let mut tasks = Vec::new();
        for (broker, replicas) in &self.balance.groups {
            let of_group = match self.cluster_state.memberships.get(broker) {
                _ if replicas.before.is_empty() && !replicas.nodes.is_empty() => {
                    self.founding(broker, replicas)
                }
                Some(membership) => moves(replicas, membership.leader),
                None => continue,
            };
            tasks.extend(of_group.into_iter().map(|task| Task::OfGroup(broker.clone(), task)));
            if let Some(group) = self.layout.groups.get_mut(broker) {
                group.leader = replicas.leader;
            }
        }
        tasks
    }

    /// Names the port of each broker group that gets other nodes, if clients reach these nodes through one address.
    fn forwarding_notes(&self) -> Vec<String> {
        let nodes = &self.layout.nodes;
        let note = |(broker, replicas): (&String, &Replicas)| {
            let node = nodes.get(replicas.nodes.difference(&replicas.before).next()?)?;
            let advertised = node.advertised.as_ref()?;
            let sharing = nodes.values().filter(|other| other.advertised.as_ref() == Some(advertised));
            let (host, _) = advertised.rsplit_once(':').filter(|_| sharing.count() > 1)?;
            let port = node.port_of(broker, self.layout.groups.get(broker)?.slot)?;
            let targets: Vec<_> = replicas.nodes.iter().map(|node| format!("node {node}")).collect();
            Some(tr!("layout-note-forwarding", broker, host, port, targets = targets.join(", ")))
        };
        self.balance.groups.iter().filter_map(note).collect()
    }

    fn founding(&self, broker: &str, replicas: &Replicas) -> Vec<GroupTask> {
        let standby = self.layout.groups.get(broker).map(|group| self.layout.missing_learners(broker, group));
        let standby = &standby.unwrap_or_default() & &self.cluster_state.up;
        let mut tasks = vec![GroupTask::Found { nodes: replicas.nodes.clone() }, GroupTask::Inherit];
        tasks.extend(replicas.leader.map(|node| GroupTask::Lead { node }));
        tasks.extend(standby.into_iter().map(|node| GroupTask::Add { node, votes: false }));
        tasks
    }
}

/// Returns the tasks of an existing broker group. It gets each new replica before it loses an old one, and its new
/// leader as early as possible.
fn moves(replicas: &Replicas, present_leader: u64) -> Vec<GroupTask> {
    let mut added: Vec<_> = replicas.nodes.difference(&replicas.before).copied().collect();
    added.sort_by_key(|node| replicas.leader != Some(*node));
    let mut tasks = Vec::new();
    let mut removed = replicas.before.difference(&replicas.nodes).copied();
    for successor in added {
        tasks.push(GroupTask::Add { node: successor, votes: true });
        tasks.extend(removed.next().map(|node| GroupTask::Remove { node, successor: Some(successor) }));
    }
    if let Some(node) = replicas.leader.filter(|node| *node != present_leader) {
        tasks.insert(usize::from(!replicas.before.contains(&node)), GroupTask::Lead { node });
    }
    tasks
}
