//! Detects outages: periods in which a group cannot store anything, because it has no leader or too few voters answer the leader.
//! The member's log output and its status then name the voters that do not answer.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::Role;
use crate::clock::Clocks;
use crate::leadership::followers::Followers;
use crate::leadership::joint_config::JointConfig;
use crate::leadership::lease::Leases;
use crate::membership::membership_reconciler::desired_role_of;
use crate::network::hello::PeerRegistry;
use crate::network::transport::Transport;
use crate::role::{HEARTBEAT_TIMEOUT, RolePublisher};
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::tables::desired_roles::{DesiredRole, DesiredRoles};
use crate::types::{CoreHeartbeats, NodeId};

/// A member checks at this interval whether its group has a leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A group without a leader for this long has an outage. Elections take less time, even on slow disks.
const ELECTION_DURATION_MAX: Duration = Duration::from_secs(2);
/// After its own start a member waits this long for a first leader before it reports an outage, as the other members may start
/// later.
const FIRST_LEADER_WAIT: Duration = Duration::from_secs(10);

/// Task that detects outages and reports them.
pub(crate) struct OutageWatch {
    pub(crate) raft: RaftCore,
    pub(crate) roles: Arc<RolePublisher>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) peer_registry: Arc<PeerRegistry>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) transport: Transport,
    pub(crate) desired_roles: Arc<DesiredRoles>,
    pub(crate) clocks: Arc<Clocks>,
    /// Description of the current outage for an operator; `None` without one.
    pub(crate) outage: Arc<Mutex<Option<String>>>,
}

impl OutageWatch {
    /// Runs until the task is cancelled.
    pub(crate) async fn run(self) {
        let mut began = Instant::now();
        loop {
            let asleep = Instant::now();
            self.clocks.wait_for_tick(LEADER_CHECK_INTERVAL).await;
            if asleep.elapsed() > LEADER_CHECK_INTERVAL + ELECTION_DURATION_MAX {
                // This process was paused, so the silence of the others proves nothing.
                began = Instant::now();
            }
            if let Some(leader) = self.leader() {
                began = Instant::now();
                if self.outage.lock().take().is_some() {
                    tracing::info!("the outage is over: node {leader} leads");
                }
            } else if began.elapsed() >= self.leaderless_timeout()
                // Two checks in a row may each have met a short change of the leader.
                && self.peer_registry.leader_silence() >= ELECTION_DURATION_MAX
                && let Some(reason) = self.describe_outage().await
            {
                let before = self.outage.lock().replace(reason.clone());
                if before.as_ref() != Some(&reason) {
                    tracing::error!(event = "no-leader", "{reason}");
                }
            }
        }
    }

    /// Returns the time without a leader after which this member reports an outage.
    fn leaderless_timeout(&self) -> Duration {
        let has_had_leader =
            self.roles.current().role == Role::Leader || self.peer_registry.leader_silence() < Duration::MAX;
        if has_had_leader { ELECTION_DURATION_MAX } else { FIRST_LEADER_WAIT }
    }

    /// Returns the node id of a working leader: one that this member has recently heard from, or this member itself if it holds
    /// leases from a majority.
    fn leader(&self) -> Option<u64> {
        let role = self.roles.current();
        let is_present = match role.role {
            Role::Leader => self.leases.is_lease_held(role.term),
            _ => self.peer_registry.leader_silence() < HEARTBEAT_TIMEOUT,
        };
        role.leader.filter(|_| is_present)
    }

    /// Describes the reason for the outage as far as this member can tell. Returns `None` if this node is not a member or is
    /// being removed, as the group does not need it. Also returns `None` if this member leads and a majority answers: its
    /// followers were only silent for a moment.
    async fn describe_outage(&self) -> Option<String> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let (joint_config, own) = (JointConfig::from_membership(membership), self.peer_registry.id());
        let voters = joint_config.voters();
        let is_being_removed =
            || desired_role_of(&self.desired_roles.all(), node_of(own), &voters) == DesiredRole::Removed;
        if membership.get_node(&own).is_none() || is_being_removed() {
            return None;
        }
        let others = membership.nodes().filter(|(id, _)| **id != own && voters.contains(*id));
        let checks = others.map(|(id, node)| self.probe_voter(*id, &node.addr, metrics.heartbeat.as_ref()));
        let answering: BTreeSet<_> = join_all(checks).await.into_iter().flatten().chain([own]).collect();
        let leads = metrics.heartbeat.is_some();
        (!leads || !joint_config.is_majority(&answering)).then(|| describe_outage(&joint_config, &answering))
    }

    /// Returns `Some(id)` if that voter is reachable. On a leader, `heartbeats` is `Some` and the time of the voter's last reply
    /// decides. Any other member tries to connect to the voter.
    async fn probe_voter(
        &self,
        id: NodeId,
        address: &str,
        heartbeats: Option<&CoreHeartbeats>,
    ) -> Option<NodeId> {
        let answers = match heartbeats {
            Some(_) => {
                let silence = self.followers.time_since_last_reply_by_metrics(heartbeats, id);
                silence.is_some_and(|silence| silence < HEARTBEAT_TIMEOUT)
            }
            None => self.transport.connect(id, address).await.is_ok(),
        };
        answers.then_some(id)
    }
}

/// Returns the operator's description of an outage in which only the members in `answering` are reachable.
fn describe_outage(joint_config: &JointConfig, answering: &BTreeSet<NodeId>) -> String {
    if joint_config.is_majority(answering) {
        return "this member finds no leader, although a majority of the voters answers".to_owned();
    }
    let voters = joint_config.voters();
    let silent: BTreeSet<_> = voters.difference(answering).map(|id| node_of(*id)).collect();
    let silent: Vec<_> = silent.iter().map(u64::to_string).collect();
    format!(
        "the broker group has lost its majority and stores nothing. It has {} voters, and these voters do \
         not answer: node {}",
        voters.len(),
        silent.join(", node ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_names_voters_that_do_not_answer() {
        let three: &[&[NodeId]] = &[&[1, 2, 3]];
        let reason =
            |answering: &[NodeId]| describe_outage(&three.into(), &answering.iter().copied().collect());
        assert!(
            reason(&[3]).ends_with("It has 3 voters, and these voters do not answer: node 1, node 2"),
            "{}",
            reason(&[3])
        );
        assert!(reason(&[2, 3]).contains("no leader"), "{}", reason(&[2, 3]));
    }
}
