//! Commands that change the roles of nodes: setting the role that an operator wants (the desired role), and transferring
//! leadership.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use raftmq_world::Mutation;

use super::handle::Group;
use crate::api::ProposeError;
use crate::membership::membership_reconciler::{desired_role_of, resolve_desired_roles};
use crate::role::members_in_sync;
use crate::state::member_identity::{NODE_MAX, node_of};
use crate::tables::desired_roles::{DesiredRole, DesiredRoles, DesiredRolesCommand};
use crate::tables::table::Change;
use crate::types::NodeId;

/// A voter counts as available only if the leader has heard from it within this time. Even in an idle group, followers report
/// their state about every half second.
const VOTER_REPORT_MAX_AGE: Duration = Duration::from_secs(1);

/// The broker's opinion of who should lead, for reasons that this layer does not know. Both lists have node ids.
#[derive(Clone, Debug, Default)]
pub struct LeaderFitness {
    /// One of these nodes should lead instead of this member, even if this one is preferred or has a faster disk.
    pub successors: Vec<u64>,
    /// These nodes do not get the leadership for being preferred or for having a faster disk.
    pub unfit: Vec<u64>,
}

impl Group {
    /// Sets the desired roles of nodes in one change. The leader then changes the membership step by step.
    ///
    /// # Errors
    /// Fails if this member does not lead. Unless `is_forced` is true, it also fails if the change removes a voter and no
    /// majority of the remaining voters is reachable and in sync.
    pub async fn set_desired_roles(
        &self,
        new_roles: &[(u64, DesiredRole)],
        is_forced: bool,
    ) -> Result<(), ProposeError> {
        let role = self.role();
        if !role.ready {
            return Err(ProposeError::NotLeader { leader: role.leader });
        }
        self.check_remaining_voters(new_roles, is_forced)?;
        check_node_ids(new_roles)?;
        let membership = self.inner.raft.metrics().borrow_watched().membership_config.membership().clone();
        let decided = resolve_desired_roles(&self.inner.desired_roles.all(), new_roles, &membership);
        let commands = decided
            .iter()
            .map(|(node, desired_role)| DesiredRolesCommand::Put { node: *node, role: *desired_role });
        match Change::from_commands::<DesiredRoles>(commands) {
            // This kind of proposal is accepted even on full disks, so that an operator can replace a node whose disk is full.
            Ok(Some(change)) => self.propose_freeing_space(role.term, change).await.map(drop),
            Ok(None) => Ok(()),
            Err(error) => Err(ProposeError::Refused(error.to_string())),
        }
    }

    /// Checks that a majority of the voters left by `new_roles` is available, so that the group can still commit. With
    /// `is_forced`, it is enough that any voter is left.
    fn check_remaining_voters(
        &self,
        new_roles: &[(u64, DesiredRole)],
        is_forced: bool,
    ) -> Result<(), ProposeError> {
        let (voters, mut desired_roles) = (self.voters(), self.inner.desired_roles.all());
        desired_roles.extend(new_roles.iter().copied());
        // This includes voters whose removal was requested by an earlier command and is still in progress.
        let loses_vote = |node| desired_role_of(&desired_roles, node, &voters) != DesiredRole::Voter;
        let remaining_voters: BTreeSet<_> =
            voters.iter().copied().filter(|id| !loses_vote(node_of(*id))).collect();
        if remaining_voters.is_empty() {
            return Err(ProposeError::Refused(
                "cannot make this change, because the broker group would have no voter left".to_owned(),
            ));
        }
        let has_vote = |node| voters.iter().any(|id| node_of(*id) == node);
        let removes_voter = new_roles.iter().any(|(node, _)| has_vote(*node) && loses_vote(*node));
        let available = self.count_available_voters(&remaining_voters);
        if is_forced || !removes_voter || available > remaining_voters.len() / 2 {
            return Ok(());
        }
        Err(ProposeError::Refused(format!(
            "cannot remove a voter, because only {available} of the {} remaining voters answer and have \
             the log. A broker group needs more than half of its voters to store anything",
            remaining_voters.len()
        )))
    }

    /// Counts the `voters` that have recently answered this leader and are in sync. The leader itself always counts as available.
    fn count_available_voters(&self, voters: &BTreeSet<NodeId>) -> usize {
        let own = self.inner.peer_registry.id();
        let heartbeats = self.inner.raft.metrics().borrow_watched().heartbeat.clone();
        // The published set is up to a quarter of a second old, so it can lack a voter that has just joined.
        let in_sync =
            members_in_sync(&self.inner.raft.data_metrics().borrow_watched(), &self.inner.followers);
        let is_available = |id: NodeId| {
            let silence = self.inner.followers.time_since_last_reply_by_metrics(heartbeats.as_ref(), id);
            id == own
                || silence.is_some_and(|silence| silence < VOTER_REPORT_MAX_AGE)
                    && in_sync.contains(&node_of(id))
        };
        voters.iter().filter(|id| is_available(**id)).count()
    }

    /// Returns the member to which this leader should transfer leadership, if there is one: a successor that `fitness` names, a
    /// node with a much faster disk, or a preferred node that has been in sync for a while. Any voter will do if this member is
    /// leaving the group, is configured not to lead, or has a full disk.
    pub fn transfer_target(&self, fitness: &LeaderFitness) -> Option<u64> {
        if !self.role().ready {
            return None;
        }
        let inner = &self.inner;
        let (own, voters, desired_roles) =
            (inner.peer_registry.id(), self.voters(), inner.desired_roles.all());
        let can_lead = |id: &NodeId| {
            // Candidates are checked by Raft id as well: `is_in_sync` takes a node id, and the node may also have a second,
            // non-voting member with another data directory.
            voters.contains(id) && self.is_in_sync(node_of(*id)) && inner.group_disk_space.has_space(*id)
        };
        let is_desired_voter =
            |id: &NodeId| desired_role_of(&desired_roles, node_of(*id), &voters) == DesiredRole::Voter;
        let may_stay = is_desired_voter(&own) || Mutation::LeadAfterRemoval.is_on();
        if may_stay && inner.config.can_lead && inner.group_disk_space.check_own_disk().is_ok() {
            let is_successor =
                |id: &NodeId| fitness.successors.contains(&node_of(*id)) && is_desired_voter(id);
            let mut better = inner.followers.transfer_targets();
            better.retain(|id| !fitness.unfit.contains(&node_of(*id)));
            return voters.iter().copied().filter(is_successor).chain(better).find(can_lead).map(node_of);
        }
        // This member must give up leadership. Pick the eligible voter with the next higher node id, wrapping around. If that
        // node is configured not to lead, it passes leadership on in the same way.
        let others = voters.iter().copied().filter(|id| *id != own && is_desired_voter(id) && can_lead(id));
        others.min_by_key(|id| (node_of(*id) < node_of(own), node_of(*id))).map(node_of)
    }

    /// Transfers leadership, if this member leads, to `target` or else to the member with the longest log. Returns when
    /// another member leads, or after two seconds.
    pub async fn transfer_leadership(&self, target: Option<u64>) {
        self.inner.leadership_transfer().run(target).await;
    }

    /// Stops advertising this node as the preferred leader. Called when the node is about to stop.
    pub fn clear_preferred_leader(&self) {
        self.set_preferred_leader(false);
    }

    /// Replaces [`GroupConfig::is_preferred`](crate::GroupConfig::is_preferred) while this member runs.
    pub fn set_preferred_leader(&self, is_preferred: bool) {
        self.inner.followers.set_preferred_leader(is_preferred);
    }
}

/// Checks that each node id is in the valid range and that no node is named as its own replacement.
fn check_node_ids(new_roles: &[(u64, DesiredRole)]) -> Result<(), ProposeError> {
    for (node, desired_role) in new_roles {
        if !(1..=NODE_MAX).contains(node)
            || matches!(desired_role, DesiredRole::UntilReplaced(next) if next == node)
        {
            return Err(ProposeError::Refused(format!(
                "node {node} cannot have the role {desired_role:?}: nodes are numbered from 1 to \
                 {NODE_MAX}, and a node cannot replace itself"
            )));
        }
    }
    Ok(())
}
