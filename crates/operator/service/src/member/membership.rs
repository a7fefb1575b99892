//! Changes a broker's members, its leader and its feature level.

use std::time::Duration;

use raftmq_api::*;
use raftmq_raft::{DesiredRole, MemberStatus, ProposeError};

use super::local::{LocalMember, problem_of};

impl LocalMember {
    pub(super) async fn set_member(&self, change: &SetMember) -> Result<(), Problem> {
        let role = match change.role {
            MemberRole::Voter => DesiredRole::Voter,
            MemberRole::Learner => DesiredRole::Learner,
            MemberRole::Removed => DesiredRole::Removed,
        };
        let replaced = change.replaces.map(|old| (old, DesiredRole::UntilReplaced(change.node)));
        let roles: Vec<_> = [(change.node, role)].into_iter().chain(replaced).collect();
        let changed = self.broker().replica().group().set_desired_roles(&roles, change.force).await;
        changed.map_err(|error| self.problem_of_proposal(error))
    }

    pub(super) async fn finish_upgrade(&self) -> Result<(), Problem> {
        let finished = self.broker().replica().group().finish_upgrade().await;
        finished.map(drop).map_err(|error| self.problem_of_proposal(error))
    }

    fn problem_of_proposal(&self, error: ProposeError) -> Problem {
        match error {
            ProposeError::Refused(reason) => ProblemKind::Refused.with(reason),
            other => problem_of(self.broker().replica().store_error(&other)),
        }
    }

    pub(super) async fn transfer_leadership(&self, node: u64) -> Result<(), Problem> {
        let status = self.status();
        if status.node_id == node {
            return Ok(());
        }
        let refused = |reason: &str| ProblemKind::Refused.with(format!("node {node} cannot lead: {reason}"));
        let members = || status.members.iter().filter(|member| member.id == node);
        if !members().any(|member| member.voter) {
            return Err(refused("it is not a voter of this broker group"));
        } else if !members().any(may_lead) {
            return Err(refused(
                "it does not answer the leader. If it has just started, try again in a few seconds",
            ));
        }
        self.broker().replica().group().clear_preferred_leader();
        self.server.transfer_leadership_to(node).await;
        if self.wait_for_other_leader().await != Some(node) {
            return Err(refused(
                "it has not taken over the leadership. Try again when that node has copied nearly the \
                 whole log",
            ));
        }
        Ok(())
    }

    pub(super) async fn step_down(&self, node: u64) -> Result<(), Problem> {
        let status = self.status();
        if status.node_id != node {
            return Err(ProblemKind::NotFound.with(format!(
                "node {node} is not the leader of any broker group, so there is no leadership to move"
            )));
        }
        let successor = status
            .members
            .iter()
            .filter(|member| member.id != node && may_lead(member))
            .min_by_key(|member| member.lag);
        let alone = || {
            ProblemKind::Refused
                .with("cannot move the leadership, because no other voter answers: start another voter first")
        };
        self.transfer_leadership(successor.ok_or_else(alone)?.id).await
    }

    async fn wait_for_other_leader(&self) -> Option<u64> {
        const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
        let mut role = self.broker().replica().watch_role();
        let own = self.node.node_id;
        let moved = role.wait_for(|role| role.leader.is_some_and(|leader| leader != own));
        tokio::time::timeout(ELECTION_TIMEOUT, moved).await.ok()?.ok()?.leader
    }
}

fn may_lead(member: &MemberStatus) -> bool {
    member.voter && member.online == Some(true)
}
