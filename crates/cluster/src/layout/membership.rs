//! The members of one broker group as its leader reports them, and how the layout follows these reports.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_api::text::counted;
use raftmq_api::tr;
use raftmq_api::{Finding, FindingName, Severity};
use raftmq_raft::{DesiredRole, FeatureLevel, GroupStatus};
use serde::{Deserialize, Serialize};

use super::record::{GroupRecord, Layout};

/// The broker groups whose leaders have answered, by name.
pub(crate) type Memberships = BTreeMap<String, Membership>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub struct Membership {
    pub(crate) group_id: String,
    pub(crate) leader: u64,
    pub(crate) feature_level: FeatureLevel,
    pub(crate) seats: BTreeMap<u64, Seat>,
    pub(crate) desired_roles: BTreeMap<u64, DesiredRole>,
}

/// One node's place in a broker group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Seat {
    pub(crate) raft: String,
    pub(crate) client: Option<String>,
    pub(crate) votes: bool,
    pub(crate) is_online: bool,
}

impl Membership {
    pub fn of_leader(status: GroupStatus) -> Self {
        let mut members = status.members;
        // A node has two members while its directory is being replaced. The one that votes comes last, and stays.
        members.sort_by_key(|member| member.voter);
        let seats = members.into_iter().map(|member| {
            let is_online = member.id == status.node_id || member.online == Some(true);
            (member.id, Seat { raft: member.raft, client: member.client, votes: member.voter, is_online })
        });
        Self {
            group_id: status.group_id.unwrap_or_default(),
            leader: status.node_id,
            feature_level: status.feature_level,
            seats: seats.collect(),
            desired_roles: status.desired_roles,
        }
    }

    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.seats.iter().filter(|(_, seat)| seat.votes).map(|(node, _)| *node).collect()
    }

    /// Returns the nodes that are meant to vote, and do not yet.
    pub(super) fn awaited_voters(&self) -> impl Iterator<Item = u64> {
        let wanted = self.desired_roles.iter().filter(|(_, role)| **role == DesiredRole::Voter);
        wanted.map(|(node, _)| *node).filter(|node| !self.votes(*node))
    }

    pub(super) fn votes(&self, node: u64) -> bool {
        self.seats.get(&node).is_some_and(|seat| seat.votes)
    }

    pub(crate) fn is_online(&self, node: u64) -> bool {
        self.seats.get(&node).is_some_and(|seat| seat.is_online)
    }

    /// Returns the members, and the nodes that an operator has added and that have not joined yet.
    pub(super) fn wanted_nodes(&self) -> BTreeSet<u64> {
        let added = self.desired_roles.iter();
        let added = added.filter(|(_, role)| matches!(role, DesiredRole::Voter | DesiredRole::Learner));
        added.map(|(node, _)| node).chain(self.seats.keys()).copied().collect()
    }
}

impl GroupRecord {
    fn follow(&mut self, membership: &Membership) {
        if self.id != membership.group_id {
            self.id.clone_from(&membership.group_id);
            self.former_voter_count = self.former_voter_count.max(self.voter_count);
        }
        self.voter_count = membership.voters().len();
        if self.voter_count >= self.former_voter_count {
            self.former_voter_count = 0;
        }
        let learners = membership.desired_roles.iter().filter(|(_, role)| **role == DesiredRole::Learner);
        self.learners = learners.map(|(node, _)| *node).filter(|node| !membership.votes(*node)).collect();
        self.nodes = membership.wanted_nodes();
        self.released.retain(|node| !self.nodes.contains(node));
        self.leader = self.leader.filter(|node| membership.votes(*node));
    }
}

impl Layout {
    /// Records the members that the broker groups have now, and adds the broker groups that only the nodes' settings name.
    pub(crate) fn follow(&mut self, memberships: &Memberships) {
        for (broker, membership) in memberships {
            let known = self.groups.get(broker);
            // A retired broker group returns only if an operator has restored it, which gives it another id.
            let is_new = known.is_none_or(|group| group.is_retired && group.id != membership.group_id);
            if is_new && (*broker == self.first_group || self.has_nodes_of(membership)) {
                let new = known.map(GroupRecord::successor).unwrap_or_default();
                let slot = self.served_slot(broker, membership).or_else(|| self.free_slot(broker));
                let slot = slot.filter(|_| *broker != self.first_group);
                self.groups.insert(broker.clone(), GroupRecord { slot, ..new });
            }
            if let Some(group) = self.groups.get_mut(broker).filter(|group| !group.is_retired) {
                group.follow(membership);
            }
        }
    }

    /// Returns the slot of the port on which clients and balancers already reach a broker group, unless settings fix that port.
    fn served_slot(&self, broker: &str, membership: &Membership) -> Option<u16> {
        let is_fixed = self.nodes.values().any(|node| node.fixed_ports.contains_key(broker));
        let mut addresses =
            membership.seats.values().filter(|_| !is_fixed).filter_map(|seat| seat.client.as_ref());
        addresses
            .find_map(|address| self.free_slot_with_port(broker, address.rsplit_once(':')?.1.parse().ok()?))
    }

    /// Reports the broker groups that have fewer replicas than they should.
    pub fn findings(&self) -> Vec<Finding> {
        let remedy = tr!("layout-finding-replicas-missing-remedy");
        let mut findings = Vec::new();
        if self.running_change().is_some() {
            return findings;
        }
        for (broker, group) in self.live_groups().filter(|(_, group)| !group.nodes.is_empty()) {
            let learners = self.missing_learners(broker, group).into_iter();
            let learners = learners
                .map(|node| tr!("layout-finding-learner-missing", node, home = self.first_group, broker));
            let voters = (group.former_voter_count > 0).then(|| {
                let voters = counted(group.voter_count as u64, "voter");
                tr!(
                    "layout-finding-voters-missing",
                    broker,
                    voters,
                    former_voter_count = group.former_voter_count
                )
            });
            let finding = |text| Finding {
                broker: Some(broker.clone()),
                ..Finding::new(FindingName::ReplicasMissing, Severity::Warning, text, &remedy)
            };
            findings.extend(voters.into_iter().chain(learners).map(finding));
        }
        findings
    }

    /// Returns true if a broker group runs on nodes of this layout. Broker groups on separate hosts may use the same
    /// numbers for their nodes, so the addresses decide.
    fn has_nodes_of(&self, membership: &Membership) -> bool {
        let same_addresses: Vec<_> = membership
            .seats
            .iter()
            .filter_map(|(node, seat)| Some(self.nodes.get(node)?.raft == seat.raft))
            .collect();
        same_addresses.contains(&true) && !same_addresses.contains(&false)
    }
}
