//! The stored layout. It is one JSON text in the log of the first broker group, and every node keeps a copy.
//!
//! Each broker group alone decides who its members are. The layout says on which nodes a member has to run, and it
//! follows the broker groups while no change is running.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_api::StepState;
use raftmq_api::language::Translated;
use raftmq_api::tr;
use raftmq_broker::state::Reshaped;
use raftmq_raft::GroupId;
use serde::{Deserialize, Serialize};

use super::job::{Aim, Job};

/// The client ports of broker groups are this far apart, which leaves room for each one's VIP port.
pub const PORT_STRIDE: u16 = 5;
/// Difference between the client port and the VIP port, as in RocketMQ's `MixAll.brokerVIPChannel`.
pub const VIP_PORT_DISTANCE: u16 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct Layout {
    /// The time of the last change, in ms. A change after a restore is therefore newer than the nodes' copies.
    pub revision: u64,
    #[serde(rename = "home")]
    pub first_group: String,
    /// The Raft group's id of `first_group`. A restore or a recovery changes that id.
    #[serde(rename = "home_id")]
    pub first_group_id: String,
    pub nodes: BTreeMap<u64, NodeRecord>,
    /// The nodes that were decommissioned.
    pub former_nodes: BTreeMap<u64, NodeRecord>,
    pub groups: BTreeMap<String, GroupRecord>,
    /// The change that is running, or else the last one.
    pub(crate) change: Option<Change>,
    /// True until an operator scales the cluster. So long, each node serves the broker groups of its settings.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) follows_settings: bool,
}

/// A node's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct NodeRecord {
    pub raft: String,
    pub http: String,
    pub name_server: Option<String>,
    /// The setting `advertise`. Nodes behind one address have the same.
    pub advertised: Option<String>,
    pub zone: Option<String>,
    /// The broker group whose users decide who may log in at this node.
    pub first_group: String,
    /// The client ports of the broker groups that the node's settings name.
    pub fixed_ports: BTreeMap<String, u16>,
    /// The first and the last client port for other broker groups; `None` if the node has no such ports.
    pub port_range: Option<(u16, u16)>,
    pub can_lead: bool,
    pub has_archive: bool,
    /// The time for which clients with old routes may still come to this node.
    pub drain_seconds: u64,
}

impl NodeRecord {
    /// Returns the port on which this node would serve a broker group, or `None` if it has none.
    pub fn port_of(&self, broker: &str, slot: Option<u16>) -> Option<u16> {
        let of_slot = || self.port_of_slot(slot?).filter(|port| !self.is_taken(*port, broker));
        self.fixed_ports.get(broker).copied().or_else(of_slot)
    }

    fn port_of_slot(&self, slot: u16) -> Option<u16> {
        let (first, last) = self.port_range?;
        first.checked_add(slot.checked_mul(PORT_STRIDE)?).filter(|port| *port <= last)
    }

    /// Returns true if this port or its VIP port belongs to another broker group in the node's settings.
    fn is_taken(&self, port: u16, broker: &str) -> bool {
        let mut others = self.fixed_ports.iter().filter(|(name, _)| *name != broker);
        others.any(|(_, fixed)| [0, VIP_PORT_DISTANCE].contains(&fixed.abs_diff(port)))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(default)]
pub struct GroupRecord {
    /// A broker group that gets the name of a retired one has a higher generation.
    pub generation: u64,
    /// The index of the broker group's port in each node's range of ports. The first broker group has none.
    pub slot: Option<u16>,
    /// The nodes that have to run a member.
    pub nodes: BTreeSet<u64>,
    /// The nodes that create the broker group. This is empty once it exists.
    pub founders: BTreeSet<u64>,
    /// The nodes whose replica a change has removed. Only these delete their data.
    pub released: BTreeSet<u64>,
    /// The node that leads whenever it can.
    pub leader: Option<u64>,
    /// True if all nodes have to stop their members.
    pub is_retired: bool,
    /// True if the broker group was given up without a leader. Its members may have acknowledged messages that nobody has
    /// seen, so the nodes keep its data until its name is used again.
    pub keeps_data: bool,
    /// The Raft group's id. A restore or a recovery changes that id.
    pub id: String,
    /// The ids of the retired broker groups that had this name before.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) predecessors: BTreeSet<String>,
    pub(crate) voter_count: usize,
    /// The number of voters before a restore or a recovery, until the broker group has as many again. Otherwise 0.
    pub(crate) former_voter_count: usize,
    /// The nodes that an operator has made learners.
    pub(crate) learners: BTreeSet<u64>,
}

impl GroupRecord {
    fn without_nodes(self) -> Self {
        Self {
            generation: self.generation,
            slot: self.slot,
            is_retired: self.is_retired,
            keeps_data: self.keeps_data,
            id: self.id,
            predecessors: self.predecessors,
            voter_count: self.voter_count,
            former_voter_count: self.former_voter_count,
            ..Self::default()
        }
    }

    pub(super) fn retire(&mut self) {
        let Self { generation, id, predecessors, .. } = std::mem::take(self);
        *self = Self { generation, id, predecessors, is_retired: true, ..Self::default() };
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Change {
    pub(crate) id: u64,
    pub(crate) title: Translated,
    pub(crate) steps: Vec<Step>,
    pub(crate) is_cancelled: bool,
}

impl Change {
    pub(crate) fn state(&self) -> StepState {
        if self.steps.iter().any(|step| !step.state.has_ended()) {
            StepState::Running
        } else if self.steps.iter().any(|step| step.state == StepState::Cancelled) {
            StepState::Cancelled
        } else {
            StepState::Done
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Step {
    pub(crate) task: Task,
    pub(crate) state: StepState,
    pub(crate) waits_for: Option<Translated>,
}

/// The steps of one broker group run in their order, and those of different broker groups run at the same time.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum Task {
    OfGroup(String, GroupTask),
    /// Removes a node from the layout, after all other steps.
    Forget(u64),
    /// Runs after all earlier steps, and before all later ones.
    Job(Box<Job>),
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum GroupTask {
    Found {
        nodes: BTreeSet<u64>,
    },
    /// Copies the settings and the consumer groups of the first broker group.
    Inherit,
    Add {
        node: u64,
        votes: bool,
    },
    Lead {
        node: u64,
    },
    Remove {
        node: u64,
        successor: Option<u64>,
    },
    Retire,
    /// Retires a broker group that has no leader.
    GiveUp,
}

impl Task {
    pub(crate) fn broker(&self) -> Option<&str> {
        match self {
            Self::OfGroup(broker, _) => Some(broker),
            Self::Forget(_) | Self::Job(_) => None,
        }
    }

    pub(crate) fn describe(&self) -> String {
        let (broker, task) = match self {
            Self::OfGroup(broker, task) => (broker, task),
            Self::Forget(node) => return tr!("layout-step-remove-node", node),
            Self::Job(job) => return job.describe(),
        };
        match task {
            GroupTask::Found { nodes } => {
                let nodes: Vec<_> = nodes.iter().map(|node| tr!("cell-node", node)).collect();
                tr!("layout-step-create-broker", broker, nodes = nodes.join(", "))
            }
            GroupTask::Inherit => tr!("layout-step-copy-definitions", broker),
            GroupTask::Add { node, votes: true } => tr!("layout-step-copy-replica", broker, node),
            GroupTask::Add { node, votes: false } => tr!("layout-step-add-learner", node, broker),
            GroupTask::Lead { node } => tr!("layout-step-transfer-leader", node, broker),
            GroupTask::Remove { node, .. } => tr!("layout-step-delete-replica", broker, node),
            GroupTask::GiveUp => tr!("layout-step-abandon-broker", broker),
            GroupTask::Retire => tr!("layout-step-delete-broker", broker),
        }
    }
}

impl Layout {
    pub(crate) fn running_change(&self) -> Option<&Change> {
        self.change.as_ref().filter(|change| !change.state().has_ended())
    }

    /// Returns the id, the title and the state of the change that runs or has run last.
    pub fn latest_change(&self) -> Option<(u64, &Translated, StepState)> {
        self.change.as_ref().map(|change| (change.id, &change.title, change.state()))
    }

    fn unfinished_tasks(&self) -> impl Iterator<Item = &Task> {
        let steps = self.running_change().into_iter().flat_map(|change| &change.steps);
        steps.filter(|step| !step.state.has_ended()).map(|step| &step.task)
    }

    /// Returns true from the start of the change that adds a broker group until that broker group has its first leader.
    pub fn is_founding(&self, broker: &str) -> bool {
        self.unfinished_tasks()
            .any(|task| matches!(task, Task::OfGroup(name, GroupTask::Found { .. }) if name == broker))
    }

    /// Returns true until a new broker group has the definitions of the first broker group.
    pub(crate) fn is_inheriting(&self, broker: &str) -> bool {
        self.unfinished_tasks()
            .any(|task| matches!(task, Task::OfGroup(name, GroupTask::Inherit) if name == broker))
    }

    /// Returns true while the running change looks after the barriers or the handover with this id.
    pub(crate) fn runs_job(&self, id: u64) -> bool {
        let mut steps = self.running_change().into_iter().flat_map(|change| &change.steps);
        steps.any(|step| matches!(&step.task, Task::Job(job) if job.id() == Some(id)))
    }

    /// Returns the time within which all clients renew their routes.
    pub fn route_seconds(&self) -> u64 {
        self.nodes.values().map(|node| node.drain_seconds).max().unwrap_or(0)
    }

    /// Returns the broker groups that are not retired.
    pub fn live_groups(&self) -> impl Iterator<Item = (&String, &GroupRecord)> {
        self.groups.iter().filter(|(_, group)| !group.is_retired)
    }

    /// Returns the broker groups that have to be serving. A name server forgets a broker group whose members are all down.
    pub(crate) fn expected_groups(&self) -> impl Iterator<Item = &String> {
        let expected =
            self.live_groups().filter(|(_, group)| !group.nodes.is_empty() && group.founders.is_empty());
        expected.map(|(name, _)| name)
    }

    /// Returns the aims of the running change that concern the sends of topics.
    fn aims(&self) -> impl Iterator<Item = &Aim> {
        let steps = self.running_change().into_iter().flat_map(|change| &change.steps);
        steps.filter_map(|step| match &step.task {
            Task::Job(job) => job.aim(),
            _ => None,
        })
    }

    /// Returns the broker group that the running change empties.
    pub fn retiring_group(&self) -> Option<&str> {
        self.aims().find_map(|aim| match aim {
            Aim::Bequeath { from, .. } => Some(from.as_str()),
            _ => None,
        })
    }

    pub(crate) fn reshaped_on(&self, broker: &str) -> Reshaped {
        if self.retiring_group() == Some(broker) {
            return Reshaped::Everything;
        }
        let mut jobs = self.unfinished_tasks().filter_map(|task| match task {
            Task::Job(job) => job.switched_on(broker),
            _ => None,
        });
        jobs.next().unwrap_or_default()
    }

    /// Returns true while the producers of a topic may have to move to other queues. A retirement can concern any topic.
    pub fn is_switching(&self, name: &str) -> bool {
        self.unfinished_tasks().any(|task| match task {
            Task::Job(job) => job.switches(name),
            _ => false,
        })
    }

    /// Returns the broker groups that may have queues of a topic. After a restore, they include those that have not answered yet.
    pub(crate) fn groups_with_topics(&self) -> BTreeSet<String> {
        let is_copy = self.first_group_id.parse().is_ok_and(GroupId::is_copy);
        let silent = self
            .live_groups()
            .filter(|(_, group)| !is_copy && group.nodes.is_empty() && !group.id.is_empty());
        self.expected_groups().chain(silent.map(|(name, _)| name)).cloned().collect()
    }

    /// Returns the other broker groups that have their initial definitions.
    pub fn followers(&self) -> BTreeSet<String> {
        let follows = |name: &&String| **name != self.first_group && !self.is_inheriting(name);
        self.expected_groups().filter(follows).cloned().collect()
    }

    /// Returns the nodes that are learners of the first broker group, as those of a second site are. They get a learner of every
    /// broker group, and never a voter.
    pub(super) fn standby_nodes(&self) -> BTreeSet<u64> {
        self.groups.get(&self.first_group).map(|first_group| first_group.learners.clone()).unwrap_or_default()
    }

    /// Returns the standby nodes that could have a learner of this broker group, and have none.
    pub(super) fn missing_learners(&self, broker: &str, group: &GroupRecord) -> BTreeSet<u64> {
        let has_port =
            |node: &u64| self.nodes.get(node).is_some_and(|node| node.port_of(broker, group.slot).is_some());
        self.standby_nodes().difference(&group.nodes).copied().filter(has_port).collect()
    }

    /// Returns true while the running change creates, copies or removes this node's member of a broker group.
    pub fn is_moving(&self, broker: &str, own: u64) -> bool {
        let steps = self.running_change().into_iter().flat_map(|change| &change.steps);
        steps.filter(|step| step.state == StepState::Running).any(|step| match &step.task {
            Task::OfGroup(name, GroupTask::Found { .. }) => name == broker,
            Task::OfGroup(name, GroupTask::Add { node, .. } | GroupTask::Remove { node, .. }) => {
                name == broker && *node == own
            }
            _ => false,
        })
    }

    /// Returns the layout as it holds for the first broker group with this id. A restored one has the layout of other nodes,
    /// which may still be running. Its members must not register at the name servers of those nodes, so it keeps only the
    /// names and ports of the broker groups, and the nodes that were decommissioned.
    pub fn for_first_group(self, first_group_id: &str) -> Self {
        if self.first_group_id == first_group_id {
            return self;
        }
        Self {
            revision: self.revision,
            first_group: self.first_group,
            former_nodes: self.former_nodes,
            follows_settings: self.follows_settings,
            first_group_id: first_group_id.to_owned(),
            groups: self.groups.into_iter().map(|(name, group)| (name, group.without_nodes())).collect(),
            ..Self::default()
        }
    }

    /// Chooses the slot for a broker group. If the settings of a node give it the port of a free slot, it gets that slot,
    /// so that it has the same port on all nodes. If they give it another port, it gets the last free slot, which leaves
    /// the first ones for further broker groups.
    pub(super) fn free_slot(&self, broker: &str) -> Option<u16> {
        let of_fixed_port = self.nodes.values().filter_map(|node| {
            let distance = node.fixed_ports.get(broker)?.checked_sub(node.port_range?.0)?;
            (distance % PORT_STRIDE == 0).then_some(distance / PORT_STRIDE)
        });
        let is_fixed = self.nodes.values().any(|node| node.fixed_ports.contains_key(broker));
        let ranges = self.nodes.values().filter_map(|node| node.port_range).filter(|_| is_fixed);
        let last = ranges.map(|(first, last)| last.saturating_sub(first) / PORT_STRIDE).min();
        let from_end = last.into_iter().flat_map(|last| (0..=last).rev());
        of_fixed_port
            .chain(from_end)
            .chain(0..u16::MAX / PORT_STRIDE)
            .find(|slot| self.is_slot_free(*slot, broker))
    }

    /// Returns the free slot that has this port on some node.
    pub(super) fn free_slot_with_port(&self, broker: &str, port: u16) -> Option<u16> {
        let slot_on = |node: &NodeRecord| {
            let slot = port.checked_sub(node.port_range?.0)? / PORT_STRIDE;
            (node.port_of_slot(slot)? == port).then_some(slot)
        };
        self.nodes.values().filter_map(slot_on).find(|slot| self.is_slot_free(*slot, broker))
    }

    fn is_slot_free(&self, slot: u16, broker: &str) -> bool {
        let is_taken =
            |node: &NodeRecord| node.port_of_slot(slot).is_some_and(|port| node.is_taken(port, broker));
        self.live_groups().all(|(_, group)| group.slot != Some(slot)) && !self.nodes.values().any(is_taken)
    }

    /// Returns a serving broker group of which a node has no complete replica.
    pub fn lacking_replica(&self, node: u64) -> Option<&String> {
        self.expected_groups()
            .find(|name| !self.groups[*name].nodes.contains(&node) || self.is_moving(name, node))
    }
}
