//! The leader's task that changes the membership until it matches the desired roles, which operators set for nodes.
//!
//! A *directory* is a node's data directory, seen as a Raft participant: each has its own Raft id, so a node whose disk was
//! replaced joins as a new member.
//!
//! Each node has at most one directory that votes. If a node returns with a directory that is not a member, for example after its
//! disk was replaced, the directory asks to join (`group_discovery.rs`). Once the node's previous directory no longer answers,
//! the leader adds the new one as a learner, and makes it a voter in place of the previous one when it has all committed entries.
//! A node that an operator has added joins in the same way, and a node that is to be removed loses its vote first
//! ([`crate::tables::desired_roles`]). Each step is a membership change in the log. The next step follows from the membership and
//! the desired roles alone, so a new leader can continue at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use parking_lot::Mutex;
use raftmq_world::Mutation;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::{Role, RoleState};
use crate::clock::Clocks;
use crate::leadership::followers::Followers;
use crate::network::hello::{Hello, PeerRegistry};
use crate::network::wire::{MembershipReply, MembershipStatus};
use crate::server::MembershipLookup;
use crate::state::member_identity::{MemberIdentity, node_of};
use crate::state::state_machine::RaftCore;
use crate::tables::desired_roles::{DesiredRole, DesiredRoles};
use crate::types::{Membership, NodeId, TypeConfig};

/// A leader compares the membership with the desired roles at this interval.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(250);
/// A directory that has not answered for this long counts as gone. A slow fsync or a restart takes less time.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);
/// A membership change that is not committed within this time is abandoned. The next round of reconciliation retries it.
const MEMBERSHIP_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Changes the membership while this member leads, and answers the membership queries of other directories.
pub(crate) struct MembershipReconciler {
    raft: RaftCore,
    role: watch::Receiver<RoleState>,
    member_identity: Arc<MemberIdentity>,
    peer_registry: Arc<PeerRegistry>,
    followers: Arc<Followers>,
    clocks: Arc<Clocks>,
    /// The nodes in this member's configuration.
    configured: BTreeSet<u64>,
    /// The configured member list for bootstrapping a group, as text. Empty if this node is not allowed to bootstrap.
    bootstrap_members: String,
    desired_roles: Arc<DesiredRoles>,
    /// The reasons why nodes that asked to join are not members yet, by node id.
    pending_reasons: Mutex<BTreeMap<u64, String>>,
}

/// One membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
enum MembershipChange {
    /// Completes a joint-consensus change of voters that another leader began. Former voters may stay as learners.
    LeaveJoint { voters: BTreeSet<NodeId>, stays_as_learner: bool },
    /// Removes a learner, because its node has another directory or should be removed.
    RemoveLearner(NodeId),
    /// Adds a directory as a learner, so that it starts to receive the log.
    AddLearner { id: NodeId, address: String },
    /// Makes a learner a voter. `voters` is the new voter set, without the node's previous directory.
    Promote { id: NodeId, voters: BTreeSet<NodeId> },
    /// Removes a member from the voters. `voters` is the new voter set.
    RemoveVoter { id: NodeId, voters: BTreeSet<NodeId>, stays_as_learner: bool },
}

/// All facts from which a leader derives the next membership change.
struct ReconcileInputs<'a> {
    membership: &'a Membership,
    /// Returns how long a directory has been silent, counted at most from when this member became the leader.
    silence: &'a dyn Fn(NodeId) -> Duration,
    /// Returns true if a learner has all entries that were committed at the previous round of reconciliation.
    is_caught_up: &'a dyn Fn(NodeId) -> bool,
    /// The directories that have asked to join, and their addresses.
    joining: &'a BTreeMap<NodeId, String>,
    /// Returns the last known address of a directory.
    address_of: &'a dyn Fn(NodeId) -> Option<String>,
    /// The roles that operators have set, by node id.
    desired_roles: &'a BTreeMap<u64, DesiredRole>,
    /// The Raft id of this leader. A leader never changes its own role: it first transfers its leadership, and the next leader
    /// then makes the change.
    own: NodeId,
}

/// Returns the role that a member should have now, never [`DesiredRole::UntilReplaced`]. A member that is to be replaced keeps
/// its role until one of its [replacements] has become a voter.
pub(crate) fn desired_role_of(
    desired_roles: &BTreeMap<u64, DesiredRole>,
    node: u64,
    voters: &BTreeSet<NodeId>,
) -> DesiredRole {
    let votes = |node: u64| voters.iter().any(|id| node_of(*id) == node);
    match desired_roles.get(&node) {
        None => DesiredRole::Voter,
        Some(DesiredRole::UntilReplaced(replacement)) if Mutation::ForgetReplacement.is_on() => {
            if votes(*replacement) { DesiredRole::Removed } else { DesiredRole::Voter }
        }
        Some(DesiredRole::UntilReplaced(_)) if replacements(desired_roles, node).into_iter().any(votes) => {
            DesiredRole::Removed
        }
        Some(DesiredRole::UntilReplaced(_)) => {
            if votes(node) {
                DesiredRole::Voter
            } else {
                DesiredRole::Learner
            }
        }
        Some(role) => *role,
    }
}

/// Returns the nodes that replace a node, directly or through another replacement. The list is empty if the replacements form a
/// cycle, because all nodes in the cycle would otherwise leave.
fn replacements(desired_roles: &BTreeMap<u64, DesiredRole>, node: u64) -> Vec<u64> {
    let (mut found, mut last) = (Vec::new(), node);
    while let Some(DesiredRole::UntilReplaced(replacement)) = desired_roles.get(&last) {
        if *replacement == node {
            return Vec::new();
        }
        if found.contains(replacement) {
            break;
        }
        found.push(*replacement);
        last = *replacement;
    }
    found
}

/// Returns the roles to record when an operator sets the `new` ones. Earlier replacements are settled at the same time: a node
/// that was replaced becomes `Removed`, and a node whose replacement was cancelled, by removing the new node, keeps its current
/// role. Otherwise it would leave as soon as the new node is added again for another reason.
pub(crate) fn resolve_desired_roles(
    desired_roles: &BTreeMap<u64, DesiredRole>,
    new: &[(u64, DesiredRole)],
    membership: &Membership,
) -> Vec<(u64, DesiredRole)> {
    if Mutation::ForgetReplacement.is_on() {
        return new.to_vec();
    }
    let voters = membership.voter_ids().collect();
    let is_decided = |node: u64| new.iter().any(|(decided, _)| *decided == node);
    let replaced = desired_roles.iter().filter(|(_, role)| matches!(role, DesiredRole::UntilReplaced(_)));
    let settled = replaced.filter(|(node, _)| !is_decided(**node)).filter_map(|(node, _)| {
        let is_cancelled = || {
            let replacements = replacements(desired_roles, *node);
            replacements.last().is_some_and(|last| desired_roles.get(last) == Some(&DesiredRole::Removed))
        };
        match membership.nodes().any(|(id, _)| node_of(*id) == *node) {
            false => Some((*node, DesiredRole::Removed)),
            true => is_cancelled().then(|| (*node, desired_role_of(desired_roles, *node, &voters))),
        }
    });
    settled.chain(new.iter().copied()).collect()
}

/// Explains to an operator why a node is not a member.
pub(crate) fn not_member_reason(desired_roles: &BTreeMap<u64, DesiredRole>, node: u64) -> String {
    let cause = match desired_roles.get(&node) {
        Some(DesiredRole::UntilReplaced(replacement)) => format!("it was replaced by node {replacement}"),
        Some(DesiredRole::Removed) => "it was removed or replaced".to_owned(),
        _ => return format!("node {node} is not among the members of this broker group"),
    };
    format!(
        "node {node} is not among the members of this broker group: {cause}; run `raftmq member add {node}` \
         on a member to add it again"
    )
}

impl ReconcileInputs<'_> {
    fn voters(&self) -> BTreeSet<NodeId> {
        self.membership.voter_ids().collect()
    }

    /// Returns the Raft ids of all voters and learners.
    fn nodes(&self) -> Vec<NodeId> {
        self.membership.nodes().map(|(id, _)| *id).collect()
    }

    fn is_member(&self, node: u64) -> bool {
        self.membership.nodes().any(|(id, _)| node_of(*id) == node)
    }

    /// Returns the next change, and the reasons why other nodes cannot join yet.
    fn next_change(&self) -> (Option<MembershipChange>, BTreeMap<u64, String>) {
        let mut pending_reasons = BTreeMap::new();
        let sets = self.membership.get_joint_config();
        if let [.., old_voters, last] = &sets[..] {
            let stays_as_learner = old_voters.difference(last).any(|id| self.stays_as_learner(*id, last));
            return (
                Some(MembershipChange::LeaveJoint { voters: last.clone(), stays_as_learner }),
                pending_reasons,
            );
        }
        let added: Vec<_> = self
            .joining
            .iter()
            .map(|(id, address)| self.add_learner(*id, address, &mut pending_reasons))
            .collect();
        (
            added
                .into_iter()
                .flatten()
                .next()
                .or_else(|| self.remove_voter_or_learner())
                .or_else(|| self.promote_learner()),
            pending_reasons,
        )
    }

    /// Returns the role that a node should have now. A replaced node that has left stays removed, even if its replacement leaves
    /// too.
    fn desired_role(&self, node: u64) -> DesiredRole {
        match self.desired_roles.get(&node) {
            Some(DesiredRole::UntilReplaced(_))
                if !self.is_member(node) && !Mutation::ForgetReplacement.is_on() =>
            {
                DesiredRole::Removed
            }
            _ => desired_role_of(self.desired_roles, node, &self.voters()),
        }
    }

    /// Returns true if a directory that is not in the new voter set `voters` stays as a learner. It does not stay if another
    /// directory of its node replaces it.
    fn stays_as_learner(&self, id: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let is_replaced = voters.iter().any(|voter| node_of(*voter) == node_of(id));
        !is_replaced && self.desired_role(node_of(id)) != DesiredRole::Removed
    }

    /// Returns a change that demotes or removes another member, if one has that desired role or is gone and has been replaced.
    fn remove_voter_or_learner(&self) -> Option<MembershipChange> {
        let voters = self.voters();
        let others =
            self.nodes().into_iter().filter(|id| *id != self.own || Mutation::LeadAfterRemoval.is_on());
        others.into_iter().find_map(|id| match (self.desired_role(node_of(id)), voters.contains(&id)) {
            (DesiredRole::Learner | DesiredRole::Removed, true) => {
                let voters = voters.iter().copied().filter(|voter| *voter != id).collect();
                let stays_as_learner = self.stays_as_learner(id, &voters);
                Some(MembershipChange::RemoveVoter { id, voters, stays_as_learner })
            }
            (DesiredRole::Removed, false) => Some(MembershipChange::RemoveLearner(id)),
            (_, false) if self.is_gone_and_replaced(id) => Some(MembershipChange::RemoveLearner(id)),
            _ => None,
        })
    }

    /// Returns true if a directory no longer answers, while another directory of the same node is a member and does answer.
    /// Without this check such a learner would stay forever, because a promotion removes only the node's previous voter. That
    /// happens if the old directory was demoted before the promotion, or if it came back and the new one disappeared.
    fn is_gone_and_replaced(&self, id: NodeId) -> bool {
        let is_gone = |id: NodeId| (self.silence)(id) >= MEMBER_TIMEOUT;
        let is_other = |other: &NodeId| *other != id && node_of(*other) == node_of(id);
        is_gone(id) && self.nodes().into_iter().filter(is_other).any(|other| !is_gone(other))
    }

    /// Returns the next change towards adding the directory `id` as a learner, which can be the removal of its node's old
    /// learner. If the directory cannot be added now, records the reason in `pending_reasons`.
    fn add_learner(
        &self,
        id: NodeId,
        address: &str,
        pending_reasons: &mut BTreeMap<u64, String>,
    ) -> Option<MembershipChange> {
        let (node, nodes, voters) = (node_of(id), self.nodes(), self.voters());
        if nodes.contains(&id) {
            return None;
        }
        let present_ids: Vec<_> = nodes.into_iter().filter(|id| node_of(*id) == node).collect();
        let is_desired =
            self.desired_roles.contains_key(&node) && self.desired_role(node) != DesiredRole::Removed;
        let reason = if present_ids.is_empty() && is_desired {
            return Some(MembershipChange::AddLearner { id, address: address.to_owned() });
        } else if present_ids.is_empty() || self.desired_role(node) == DesiredRole::Removed {
            not_member_reason(self.desired_roles, node)
        } else if let Some(alive) = present_ids.iter().find(|id| (self.silence)(**id) < MEMBER_TIMEOUT) {
            format!(
                "node {node} answered with another directory at {} within the last {} s, and this one is at \
                 {address}: either that process just stopped, or two nodes share an id",
                (self.address_of)(*alive).unwrap_or_else(|| "an unknown address".to_owned()),
                MEMBER_TIMEOUT.as_secs()
            )
        } else if let Some(learner) = present_ids.into_iter().find(|id| !voters.contains(id)) {
            return Some(MembershipChange::RemoveLearner(learner));
        } else {
            return Some(MembershipChange::AddLearner { id, address: address.to_owned() });
        };
        pending_reasons.insert(node, reason);
        None
    }

    /// Returns the change that promotes a caught-up learner whose desired role is voter, if there is such a learner.
    fn promote_learner(&self) -> Option<MembershipChange> {
        let voters = self.voters();
        let learners = self.nodes().into_iter().filter(|id| !voters.contains(id));
        let mut future_voters = learners.filter(|id| self.desired_role(node_of(*id)) == DesiredRole::Voter);
        let id = future_voters.find(|id| (self.is_caught_up)(*id))?;
        let mut new_voters: BTreeSet<_> =
            voters.into_iter().filter(|voter| node_of(*voter) != node_of(id)).collect();
        new_voters.insert(id);
        Some(MembershipChange::Promote { id, voters: new_voters })
    }
}

impl MembershipReconciler {
    pub(crate) fn new(
        raft: RaftCore,
        role: watch::Receiver<RoleState>,
        member_identity: Arc<MemberIdentity>,
        peer_registry: Arc<PeerRegistry>,
        (followers, clocks): (Arc<Followers>, Arc<Clocks>),
        (configured, bootstrap_members): (BTreeSet<u64>, String),
        desired_roles: Arc<DesiredRoles>,
    ) -> Self {
        let pending_reasons = Mutex::default();
        Self {
            raft,
            role,
            member_identity,
            peer_registry,
            followers,
            clocks,
            configured,
            bootstrap_members,
            desired_roles,
            pending_reasons,
        }
    }

    /// Runs until the task is cancelled.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut leadership: Option<(u64, Instant)> = None;
        let mut committed = None;
        loop {
            self.clocks.wait_for_tick(RECONCILE_INTERVAL).await;
            self.record_matched_indexes();
            let role = self.role.borrow().clone();
            if !role.ready {
                leadership = None;
                continue;
            }
            let since = match leadership {
                Some((term, since)) if term == role.term => since,
                _ => leadership.insert((role.term, Instant::now())).1,
            };
            let metrics = self.raft.metrics().borrow_watched().clone();
            let change = self.next_change(&metrics, since, committed);
            committed = metrics.local_committed.as_ref().map(|id| id.index);
            if let Some(change) = change {
                self.apply_change(change).await;
            }
        }
    }

    /// Copies each follower's match index from openraft's metrics to [`Followers`]. There are none unless this member leads.
    fn record_matched_indexes(&self) {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let matched = metrics.replication.iter().flatten();
        let matched = matched.map(|(id, matched)| (*id, matched.as_ref().map(|matched| matched.index)));
        self.followers.record_matched_indexes(matched, metrics.last_log_index);
    }

    /// Returns the membership change that the leader should make next, if any. `committed` is the commit index that a member must
    /// have reached to count as caught up.
    fn next_change(
        &self,
        metrics: &RaftMetrics<TypeConfig>,
        leading_since: Instant,
        committed: Option<u64>,
    ) -> Option<MembershipChange> {
        let joining = self.peer_registry.join_requests();
        let silence = |id: NodeId| {
            if id == self.member_identity.id() {
                return Duration::ZERO;
            }
            let leading_for = leading_since.elapsed();
            let silence = self.followers.time_since_last_reply_by_metrics(metrics.heartbeat.as_ref(), id);
            silence.map_or(leading_for, |silence| silence.min(leading_for))
        };
        let is_caught_up = |id: NodeId| {
            let matched =
                metrics.replication.as_ref().and_then(|matched| matched.get(&id)?.as_ref().map(|m| m.index));
            committed.is_some() && matched >= committed
        };
        let membership = metrics.membership_config.membership();
        let (desired_roles, own) = (&self.desired_roles.all(), self.member_identity.id());
        let address_of = |id: NodeId| self.peer_registry.address_of(id);
        let view = ReconcileInputs {
            membership,
            silence: &silence,
            is_caught_up: &is_caught_up,
            joining: &joining,
            address_of: &address_of,
            desired_roles,
            own,
        };
        let (change, pending_reasons) = view.next_change();
        *self.pending_reasons.lock() = pending_reasons;
        change
    }

    async fn apply_change(&self, change: MembershipChange) {
        tracing::info!("membership change: {}", change.describe_change());
        let request: ChangeMembers<NodeId, BasicNode> = match change.clone() {
            MembershipChange::LeaveJoint { voters, .. }
            | MembershipChange::Promote { voters, .. }
            | MembershipChange::RemoveVoter { voters, .. } => ChangeMembers::ReplaceAllVoters(voters),
            MembershipChange::RemoveLearner(learner) => ChangeMembers::RemoveNodes([learner].into()),
            MembershipChange::AddLearner { id, address } => {
                ChangeMembers::AddNodes([(id, BasicNode::new(address))].into())
            }
        };
        let stays_as_learner = matches!(
            change,
            MembershipChange::RemoveVoter { stays_as_learner: true, .. }
                | MembershipChange::LeaveJoint { stays_as_learner: true, .. }
        );
        match tokio::time::timeout(
            MEMBERSHIP_CHANGE_TIMEOUT,
            self.raft.change_membership(request, stays_as_learner),
        )
        .await
        {
            Ok(Ok(_)) => tracing::info!("membership change done: {}", change.describe_change()),
            Ok(Err(error)) => {
                tracing::warn!(
                    "membership change failed, to be tried again: {}: {error}",
                    change.describe_change()
                )
            }
            Err(_) => tracing::warn!(
                event = "membership-stalled",
                "membership change not committed yet: {}",
                change.describe_change()
            ),
        }
    }

    /// Returns the reason why a node is not a member yet. At the node's first query, reconciliation has not considered it yet, so
    /// there may be no recorded reason.
    fn pending_reason(&self, node: u64) -> String {
        if let Some(reason) = self.pending_reasons.lock().get(&node) {
            return reason.clone();
        }
        let desired_roles = self.desired_roles.all();
        let metrics = self.raft.metrics();
        let is_member = |node| {
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().nodes().any(|(id, _)| node_of(*id) == node)
        };
        match desired_roles.get(&node) {
            Some(DesiredRole::Removed | DesiredRole::UntilReplaced(_)) if !is_member(node) => {
                not_member_reason(&desired_roles, node)
            }
            _ => "the leader is about to add it".to_owned(),
        }
    }

    /// Returns the membership status of a directory, or `None` if this member cannot know it: it is not a ready leader, or the
    /// latest membership is not committed yet.
    fn membership_status(&self, id: NodeId) -> Option<MembershipStatus> {
        let role = self.role.borrow().clone();
        if role.role != Role::Leader || !role.ready {
            return None;
        }
        // A membership that is not committed may still be replaced by another one.
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = &metrics.membership_config;
        let is_committed = membership.log_id().as_ref() <= metrics.local_committed.as_ref();
        let is_member = || membership.membership().nodes().any(|(member, _)| *member == id);
        is_committed.then(|| if is_member() { MembershipStatus::Member } else { MembershipStatus::NotMember })
    }
}

impl MembershipChange {
    fn describe_change(&self) -> String {
        match self {
            Self::LeaveJoint { .. } => "finish a change of voters that another leader began".into(),
            Self::RemoveLearner(id) => format!("remove the directory {id:016x} of node {}", node_of(*id)),
            Self::AddLearner { id, address } => {
                format!("add the new directory of node {} at {address} as a learner", node_of(*id))
            }
            Self::Promote { id, .. } => format!("make node {} a voter", node_of(*id)),
            Self::RemoveVoter { id, stays_as_learner: true, .. } => {
                format!("make node {} a learner", node_of(*id))
            }
            Self::RemoveVoter { id, .. } => format!("remove node {} from the broker group", node_of(*id)),
        }
    }
}

impl MembershipLookup for MembershipReconciler {
    fn has_node(&self, node: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        // If this directory is not in its own membership, it is new and does not know the current members yet, so every node is
        // accepted.
        membership.get_node(&self.member_identity.id()).is_none()
            || self.configured.contains(&node)
            || self.desired_roles.is_desired_member(node)
            || membership.nodes().any(|(id, _)| node_of(*id) == node)
    }

    fn is_removed(&self, node: u64) -> bool {
        self.desired_roles.all().get(&node) == Some(&DesiredRole::Removed)
    }

    fn answer_membership_query(
        &self,
        theirs: &Hello,
        bootstrap_members: &str,
        wants_to_join: bool,
    ) -> MembershipReply {
        let mut reply = MembershipReply {
            bootstrap_members: self.bootstrap_members.clone(),
            ..MembershipReply::default()
        };
        if self.member_identity.group().is_none() {
            if bootstrap_members != self.bootstrap_members {
                reply.reason = format!(
                    "the nodes are configured with different members for a new broker group: node {} has \
                     {:?}, node {} has {bootstrap_members:?}",
                    self.peer_registry.node_id(),
                    self.bootstrap_members,
                    theirs.node()
                );
            }
            return reply;
        }
        if theirs.group.is_some_and(|theirs| Some(theirs) != self.member_identity.group()) {
            // A directory of another group cannot join this one. The status tells the directory that this group has a leader.
            return MembershipReply { status: self.membership_status(theirs.id), ..reply };
        }
        reply.founding_members = self.member_identity.founding_members().unwrap_or_default();
        reply.status = self.membership_status(theirs.id);
        let lost_entries =
            self.peer_registry.copy_reason(theirs).or_else(|| self.peer_registry.lost_entries(theirs.id));
        if let Some(reason) = lost_entries {
            return MembershipReply { status: Some(MembershipStatus::Outdated), reason, ..reply };
        }
        if wants_to_join {
            self.peer_registry.note_join_request(theirs);
        }
        if reply.status == Some(MembershipStatus::NotMember) {
            reply.reason = self.pending_reason(theirs.node());
        } else if reply.status.is_none() {
            let own = self.peer_registry.node_id();
            let is_present = self.peer_registry.leader_silence() < MEMBER_TIMEOUT;
            let leader = self.role.borrow().leader.filter(|leader| is_present && *leader != own);
            reply.reason = match leader {
                Some(leader) => format!("node {leader} leads"),
                None => {
                    "the broker group has no leader that could add members: it is waiting for a majority \
                     of its members"
                        .into()
                }
            };
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// ORed with a node id, this gives the Raft id of a second directory of that node.
    const OTHER_DIRECTORY: u64 = 1 << 20;

    /// Builds a membership from its voter sets (two in a joint configuration) and the ids of all voters and learners.
    fn membership(voters: &[&[u64]], nodes: &[u64]) -> Membership {
        let voters = voters.iter().map(|set| set.iter().copied().collect()).collect();
        let nodes: BTreeMap<_, _> = nodes.iter().map(|id| (*id, BasicNode::new("a:1"))).collect();
        Membership::new(voters, nodes).unwrap()
    }

    /// Returns the change that leader 1 would make next if no desired roles are set, and the number of join requests that have to
    /// wait.
    fn next_change(
        membership: &Membership,
        silent: &[u64],
        caught_up: &[u64],
        joining: &[u64],
    ) -> (Option<MembershipChange>, usize) {
        next_change_with_roles(membership, silent, caught_up, joining, &[])
    }

    /// Returns the change that leader 1 would make next, and the number of nodes whose request to join has to wait.
    fn next_change_with_roles(
        membership: &Membership,
        silent: &[u64],
        caught_up: &[u64],
        joining: &[u64],
        desired_roles: &[(u64, DesiredRole)],
    ) -> (Option<MembershipChange>, usize) {
        let desired_roles = &desired_roles.iter().copied().collect();
        let joining = joining.iter().map(|id| (*id, "b:1".into())).collect();
        let silence = |id: NodeId| if silent.contains(&id) { MEMBER_TIMEOUT } else { Duration::ZERO };
        let is_caught_up = |id: NodeId| caught_up.contains(&id);
        let view = ReconcileInputs {
            membership,
            silence: &silence,
            is_caught_up: &is_caught_up,
            joining: &joining,
            address_of: &|_| None,
            desired_roles,
            own: 1,
        };
        let (change, pending_reasons) = view.next_change();
        (change, pending_reasons.len())
    }

    #[test]
    fn new_directory_of_a_node_becomes_a_learner_and_then_replaces_its_voter() {
        let new = OTHER_DIRECTORY | 2;
        let three = membership(&[&[1, 2, 3]], &[1, 2, 3]);
        assert_eq!(next_change(&three, &[], &[], &[]), (None, 0));
        let add_learner = MembershipChange::AddLearner { id: new, address: "b:1".into() };
        assert_eq!(next_change(&three, &[2], &[], &[new]), (Some(add_learner), 0));
        let learning = membership(&[&[1, 2, 3]], &[1, 2, 3, new]);
        assert_eq!(next_change(&learning, &[2], &[], &[new]), (None, 0));
        let voters = BTreeSet::from([1, 3, new]);
        let promote = MembershipChange::Promote { id: new, voters: voters.clone() };
        assert_eq!(next_change(&learning, &[2], &[new], &[new]), (Some(promote), 0));
        let joint = membership(&[&[1, 2, 3], &[1, 3, new]], &[1, 2, 3, new]);
        assert_eq!(
            next_change(&joint, &[2], &[new], &[]),
            (Some(MembershipChange::LeaveJoint { voters, stays_as_learner: false }), 0)
        );
        let done = membership(&[&[1, 3, new]], &[1, 3, new]);
        assert_eq!(next_change(&done, &[], &[new], &[new]), (None, 0));
    }

    #[test]
    fn new_directory_does_not_replace_one_that_answers() {
        let three = membership(&[&[1, 2, 3]], &[1, 2, 3]);
        assert_eq!(next_change(&three, &[], &[], &[OTHER_DIRECTORY | 2]), (None, 1));
        assert_eq!(
            next_change(&three, &[2], &[], &[OTHER_DIRECTORY | 4]),
            (None, 1),
            "a node that is not in the group"
        );
    }

    #[test]
    fn added_node_becomes_a_learner_and_votes_if_that_is_its_desired_role() {
        let (new, three) = (OTHER_DIRECTORY | 4, membership(&[&[1, 2, 3]], &[1, 2, 3]));
        let add_learner = MembershipChange::AddLearner { id: new, address: "b:1".into() };
        for (desired_role, taken) in
            [(DesiredRole::Voter, true), (DesiredRole::Learner, true), (DesiredRole::Removed, false)]
        {
            let found = next_change_with_roles(&three, &[], &[], &[new], &[(4, desired_role)]);
            assert_eq!(found, (taken.then(|| add_learner.clone()), usize::from(!taken)), "{desired_role:?}");
        }
        let learning = membership(&[&[1, 2, 3]], &[1, 2, 3, new]);
        let promoted =
            |desired_role| next_change_with_roles(&learning, &[], &[new], &[], &[(4, desired_role)]).0;
        assert!(matches!(promoted(DesiredRole::Voter), Some(MembershipChange::Promote { .. })));
        assert_eq!(promoted(DesiredRole::Learner), None);
        assert_eq!(promoted(DesiredRole::Removed), Some(MembershipChange::RemoveLearner(new)));
    }

    #[test]
    fn removed_node_loses_its_vote_first_and_a_leader_is_removed_last() {
        let three = membership(&[&[1, 2, 3]], &[1, 2, 3]);
        let after = |desired_roles: &[(u64, DesiredRole)]| {
            next_change_with_roles(&three, &[], &[], &[], desired_roles).0
        };
        let remove_voter = |stays_as_learner| {
            Some(MembershipChange::RemoveVoter { id: 2, voters: BTreeSet::from([1, 3]), stays_as_learner })
        };
        assert_eq!(after(&[(2, DesiredRole::Learner)]), remove_voter(true));
        assert_eq!(after(&[(2, DesiredRole::Removed)]), remove_voter(false));
        assert_eq!(after(&[(1, DesiredRole::Removed)]), None, "it leads");
        assert_eq!(after(&[(2, DesiredRole::UntilReplaced(4))]), None, "its successor does not vote yet");
        assert_eq!(after(&[(2, DesiredRole::UntilReplaced(3))]), remove_voter(false));
        let mutual = [(2, DesiredRole::UntilReplaced(3)), (3, DesiredRole::UntilReplaced(2))];
        assert_eq!(after(&mutual), None, "nodes that are to replace each other both stay");
    }

    #[test]
    fn replaced_node_stays_out_when_its_successor_is_replaced_or_removed() {
        let (first, second) = (OTHER_DIRECTORY | 1, OTHER_DIRECTORY | 4);
        let group = membership(&[&[2, 3, 5]], &[2, 3, 5]);
        let after = |desired_roles: &[(u64, DesiredRole)]| {
            next_change_with_roles(&group, &[], &[first, second], &[first], desired_roles)
        };
        let chain =
            [(1, DesiredRole::UntilReplaced(4)), (4, DesiredRole::UntilReplaced(5)), (5, DesiredRole::Voter)];
        assert_eq!(after(&chain), (None, 1));
        assert_eq!(after(&[(1, DesiredRole::UntilReplaced(4)), (4, DesiredRole::Removed)]), (None, 1));
        let add_learner = Some(MembershipChange::AddLearner { id: first, address: "b:1".into() });
        assert_eq!(
            after(&[(1, DesiredRole::Voter), (4, DesiredRole::UntilReplaced(5))]),
            (add_learner, 0),
            "an operator has added it again"
        );
        // A leader running an earlier release may have re-added the replaced node. It is then removed again.
        let with_first = membership(&[&[2, 3, 5, first]], &[2, 3, 5, first]);
        let voters = BTreeSet::from([2, 3, 5]);
        let remove_voter = MembershipChange::RemoveVoter { id: first, voters, stays_as_learner: false };
        assert_eq!(next_change_with_roles(&with_first, &[], &[], &[], &chain).0, Some(remove_voter));
    }

    #[test]
    fn node_that_is_to_be_replaced_keeps_its_role_until_then() {
        let (learner, successor) = (OTHER_DIRECTORY | 4, OTHER_DIRECTORY | 5);
        let learning = membership(&[&[1, 2, 3]], &[1, 2, 3, learner, successor]);
        let desired_roles = [(4, DesiredRole::UntilReplaced(5)), (5, DesiredRole::Voter)];
        assert_eq!(
            next_change_with_roles(&learning, &[], &[learner], &[], &desired_roles).0,
            None,
            "it does not vote meanwhile"
        );
        let replaced = membership(&[&[1, 2, 3, successor]], &[1, 2, 3, learner, successor]);
        assert_eq!(
            next_change_with_roles(&replaced, &[], &[learner], &[], &desired_roles).0,
            Some(MembershipChange::RemoveLearner(learner))
        );
        // Voter 2 gets a new disk while it waits to be replaced. Its new directory is still promoted once it has caught up.
        let emptied = membership(&[&[1, 2, 3]], &[1, 2, 3, OTHER_DIRECTORY | 2]);
        let change = next_change_with_roles(
            &emptied,
            &[2],
            &[OTHER_DIRECTORY | 2],
            &[],
            &[(2, DesiredRole::UntilReplaced(5))],
        )
        .0;
        assert!(matches!(change, Some(MembershipChange::Promote { .. })), "{change:?}");
    }

    #[test]
    fn voter_that_is_demoted_stays_when_another_leader_finishes_that() {
        let joint = membership(&[&[1, 2, 3], &[1, 3]], &[1, 2, 3]);
        let finish = |stays_as_learner| {
            Some(MembershipChange::LeaveJoint { voters: BTreeSet::from([1, 3]), stays_as_learner })
        };
        let after = |desired_roles| next_change_with_roles(&joint, &[], &[], &[], &[(2, desired_roles)]).0;
        assert_eq!(after(DesiredRole::Learner), finish(true));
        assert_eq!(after(DesiredRole::Voter), finish(true), "an operator has changed the decision");
        assert_eq!(after(DesiredRole::Removed), finish(false));
        assert_eq!(after(DesiredRole::UntilReplaced(3)), finish(false));
    }

    #[test]
    fn cancelled_replacement_is_not_carried_out_later() {
        let three = membership(&[&[1, 2, 3]], &[1, 2, 3]);
        let desired_roles = BTreeMap::from([
            (1, DesiredRole::UntilReplaced(4)),
            (4, DesiredRole::Removed),
            (6, DesiredRole::UntilReplaced(2)),
        ]);
        let decided = resolve_desired_roles(&desired_roles, &[(4, DesiredRole::Voter)], &three);
        assert_eq!(decided, [(1, DesiredRole::Voter), (6, DesiredRole::Removed), (4, DesiredRole::Voter)]);
        let pending = BTreeMap::from([(1, DesiredRole::UntilReplaced(4)), (4, DesiredRole::Voter)]);
        assert_eq!(
            resolve_desired_roles(&pending, &[(5, DesiredRole::Voter)], &three),
            [(5, DesiredRole::Voter)]
        );
        assert_eq!(
            resolve_desired_roles(&pending, &[(1, DesiredRole::Voter)], &three),
            [(1, DesiredRole::Voter)]
        );
    }

    #[test]
    fn learner_that_is_gone_leaves_once_another_directory_of_its_node_answers() {
        let new = OTHER_DIRECTORY | 2;
        let demoted = membership(&[&[1, 3]], &[1, 2, 3, new]);
        let after = |silent: &[u64]| {
            next_change_with_roles(&demoted, silent, &[], &[], &[(2, DesiredRole::Learner)]).0
        };
        assert_eq!(
            after(&[2]),
            Some(MembershipChange::RemoveLearner(2)),
            "the node was to learn before its new directory voted"
        );
        assert_eq!(after(&[2, new]), None, "nobody knows yet which of them returns");
        let promoted = membership(&[&[1, 3, new]], &[1, 2, 3, new]);
        assert_eq!(next_change(&promoted, &[2], &[new], &[]), (Some(MembershipChange::RemoveLearner(2)), 0));
        let returned = membership(&[&[1, 2, 3]], &[1, 2, 3, new]);
        assert_eq!(
            next_change(&returned, &[new], &[new], &[]),
            (Some(MembershipChange::RemoveLearner(new)), 0),
            "the voter is back"
        );
    }

    #[test]
    fn learner_that_is_emptied_again_is_replaced() {
        let (first, second) = (OTHER_DIRECTORY | 2, (2 * OTHER_DIRECTORY) | 2);
        let learning = membership(&[&[1, 2, 3]], &[1, 2, 3, first]);
        assert_eq!(next_change(&learning, &[2], &[], &[second]), (None, 1), "the first one still answers");
        assert_eq!(
            next_change(&learning, &[2, first], &[], &[second]),
            (Some(MembershipChange::RemoveLearner(first)), 0)
        );
    }
}
