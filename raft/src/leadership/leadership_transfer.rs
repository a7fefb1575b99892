//! Leadership transfers: to a chosen member, and away from a leader that is no longer a voter or that cannot commit entries.
//!
//! The *Raft core* is this member's openraft instance.
//!
//! openraft's leader accepts no writes once it has named its successor, even if that member never takes over, and does not
//! campaign while it leads. So if the successor stays silent, the leader ends its own leadership: it votes for the successor in
//! the next term. In the term after that, any member can be elected, including the old leader.
//!
//! A leader also transfers its leadership if a majority of the voters have full disks and are missing its last entries. Disks may
//! fill up before the leader gets their reports, and the entries that it has appended by then are only in its own log. No entry
//! after them can be committed, not even a change that frees disk space. They were never acknowledged, so leadership can pass to
//! a member that lacks them. They are then removed from this log, as after any other election.
//!
//! *Invariant 10* (`ARCHITECTURE.md`): a leader must not rely on its leases once another member can be elected. It therefore
//! renounces them before it names a successor.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use raftmq_store::Store;
use raftmq_world::Mutation;
use tokio::time::timeout;

use crate::api::Role;
use crate::clock::Clocks;
use crate::leadership::disk_space::GroupDiskSpace;
use crate::leadership::election::decide_vote;
use crate::leadership::followers::Followers;
use crate::leadership::joint_config::JointConfig;
use crate::leadership::lease::Leases;
use crate::network::transport::Transport;
use crate::network::wire::VoteRequest;
use crate::role::RolePublisher;
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::types::{NodeId, TypeConfig, Vote, log_id};

/// A successor must take over within this multiple of the usual duration of an election.
const TAKEOVER_ELECTION_DURATIONS: u32 = 2;
/// A leadership transfer waits at most this long for a new leader to be elected.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader checks at this interval whether the disks of a majority are full.
const FULL_DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A leader that has transferred leadership to members with full disks does not campaign for this long. It has the longest log,
/// so it would win.
const CAMPAIGN_PAUSE: Duration = Duration::from_secs(5);

/// Returns the time that a successor has to take over. A successor that needs longer can still be elected afterwards, as the
/// leader then votes for it.
fn takeover_timeout(election_duration: Duration) -> Duration {
    TRANSFER_TIMEOUT.min(TAKEOVER_ELECTION_DURATIONS * election_duration)
}

pub(crate) struct LeadershipTransfer {
    pub(crate) raft: RaftCore,
    pub(crate) leases: Arc<Leases>,
    pub(crate) roles: Arc<RolePublisher>,
    pub(crate) own: NodeId,
}

impl LeadershipTransfer {
    /// Transfers leadership if this member leads: to the node `target`, or to the voter with the longest log. Returns when
    /// another member leads, or after [`TRANSFER_TIMEOUT`].
    pub(crate) async fn run(&self, target: Option<u64>) {
        let metrics = self.raft.metrics().borrow_watched().clone();
        if metrics.state != ServerState::Leader {
            return;
        }
        let joint_config = JointConfig::from_membership(metrics.membership_config.membership());
        let is_target = |id: NodeId| {
            let is_chosen = target.is_none_or(|target| target == node_of(id));
            node_of(id) != node_of(self.own) && joint_config.contains(id) && is_chosen
        };
        let others = metrics.replication.into_iter().flatten().filter(|(id, _)| is_target(*id));
        let Some((target, _)) = others.max_by_key(|(_, stored)| stored.as_ref().map(|id| id.index)) else {
            return;
        };
        tracing::info!(successor = node_of(target), "transferring leadership");
        // The other members may elect the successor as soon as it is named.
        self.leases.renounce_leases();
        if self.raft.trigger().transfer_leader(target).await.is_err() {
            return;
        }
        let time_limit = takeover_timeout(self.leases.election_duration());
        if self.wait_for_new_leader(time_limit).await {
            return;
        }
        tracing::warn!(
            successor = node_of(target),
            "the successor has not taken over leadership within {time_limit:?}: any member may be elected now"
        );
        self.vote_for_target(metrics.current_term, target).await;
        self.wait_for_new_leader(TRANSFER_TIMEOUT.saturating_sub(time_limit)).await;
    }

    /// Waits until another node is known to lead. Returns false if `time_limit` passes first.
    async fn wait_for_new_leader(&self, time_limit: Duration) -> bool {
        let mut role = self.roles.subscribe();
        let own = node_of(self.own);
        let moved = role.wait_for(|r| r.role != Role::Leader && r.leader.is_some_and(|leader| leader != own));
        timeout(time_limit, moved).await.is_ok()
    }

    /// Makes this member step down as leader of `term`, by giving its Raft core a made-up vote request from `target` for the next
    /// term.
    async fn vote_for_target(&self, term: u64, target: NodeId) {
        // The leases are renounced, so this member may vote as in any other leadership transfer.
        let Some(pending_vote) = self.leases.try_begin_vote(true) else { return };
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let leader_id = openraft::vote::RaftLeaderId::new(term + 1, target);
        let request = VoteRequest::new(Vote { leader_id, committed: false }, last);
        if let Some(response) = decide_vote(&self.raft, &pending_vote, request).await {
            // Passing `false` lets this member campaign without first waiting for the unresponsive successor to win.
            pending_vote.record_decision(&response.vote, false);
        }
    }

    fn is_leader_in(&self, term: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.state == ServerState::Leader && metrics.current_term == term
    }

    /// Transfers leadership once this member is no longer a voter and its removal is committed. Runs until the Raft core stops.
    pub(crate) async fn step_down_when_removed(self) {
        let mut server = self.raft.server_metrics();
        loop {
            if is_removed(&server.borrow_and_update()) && !Mutation::LeadAfterRemoval.is_on() {
                tracing::info!("this leader is no longer a voter, so it transfers its leadership");
                // The call returns only after its timeout: the new leader sends nothing to a removed member, so this one does not
                // learn that a new leader was elected.
                self.run(None).await;
            }
            if server.changed().await.is_err() {
                return;
            }
        }
    }
}

/// Task that transfers leadership when a majority of the voters have full disks and are missing this leader's last entries.
pub(crate) struct FullDiskStepDown {
    pub(crate) transfer: LeadershipTransfer,
    pub(crate) transport: Transport,
    pub(crate) store: Arc<Store>,
    pub(crate) group_disk_space: Arc<GroupDiskSpace>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) clocks: Arc<Clocks>,
}

impl FullDiskStepDown {
    /// Runs until the task is cancelled.
    pub(crate) async fn run(self) {
        let mut role = self.transfer.roles.subscribe();
        while role.wait_for(|role| role.role == Role::Leader).await.is_ok() {
            self.clocks.wait_for_tick(FULL_DISK_CHECK_INTERVAL).await;
            if let Some(full) =
                self.group_disk_space.majority_with_full_disks(|id| self.followers.is_stuck(id))
            {
                self.transfer_to_longest_log_of(&full).await;
            }
        }
    }

    /// Asks the member with the longest log in `majority` to start an election. It has all committed entries, and the rest of
    /// `majority` will vote for it.
    async fn transfer_to_longest_log_of(&self, majority: &BTreeSet<NodeId>) {
        let LeadershipTransfer { raft, leases, .. } = &self.transfer;
        let metrics = raft.metrics().borrow_watched().clone();
        let term = metrics.current_term;
        let stored = metrics.replication.into_iter().flatten().filter(|(id, _)| majority.contains(id));
        let longest_log = stored.max_by_key(|(_, stored)| stored.as_ref().map(|id| id.index));
        let membership = metrics.membership_config.membership();
        let target =
            longest_log.and_then(|(longest_log, _)| membership.nodes().find(|(id, _)| **id == longest_log));
        let Some((target, node)) = target else { return };
        tracing::warn!(
            event = "disk-full",
            successor = node_of(*target),
            "a majority of the members cannot store the last log entries, because their disks are full. \
             So a member without these entries will become the leader"
        );
        leases.renounce_leases();
        leases.pause_campaigns(CAMPAIGN_PAUSE);
        let vote = Vote { committed: true, ..leases.vote() };
        let time_limit = takeover_timeout(leases.election_duration());
        let election =
            self.transport.trigger_election((*target, node), vote, self.store.committed().map(log_id));
        // The loop below waits for the new leader, even if the member has not confirmed the request.
        let _ = timeout(time_limit, election).await;
        // The Raft core refuses to vote for the target if an entry was appended meanwhile, so the loop tries again.
        while !self.transfer.wait_for_new_leader(time_limit).await && self.transfer.is_leader_in(term) {
            self.transfer.vote_for_target(term, *target).await;
        }
    }
}

/// Returns true if this member leads, and the committed membership does not have it as a voter. Until its removal is committed it
/// has to lead, as it replicates the change.
fn is_removed(metrics: &RaftServerMetrics<TypeConfig>) -> bool {
    metrics.state == ServerState::Leader
        && metrics.committed_membership_config == metrics.membership_config
        && !JointConfig::from_membership(metrics.membership_config.membership()).contains(metrics.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_waits_for_two_seconds_at_most() {
        let ms = Duration::from_millis;
        assert_eq!((takeover_timeout(ms(309)), takeover_timeout(ms(6300))), (ms(618), ms(2000)));
    }
}
