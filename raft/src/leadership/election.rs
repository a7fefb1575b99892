//! Elections: a member campaigns after its leader's [lease](crate::leadership::lease) has ended and it has won a pre-vote, a
//! round in which a majority says that it would vote for this member. openraft runs the election itself, and never starts one on
//! its own.
//!
//! The *Raft core* is this member's openraft instance.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::network::RPCOption;
use openraft::{BasicNode, RaftNetworkFactory, ServerState};
use raftmq_store::Store;
use raftmq_world::Mutation;
use tokio::time::{sleep, timeout};

use crate::leadership::joint_config::JointConfig;
use crate::leadership::lease::{Leases, PendingVote};
use crate::network::transport::Transport;
use crate::network::wire::{ElectionRequest, VoteRequest, VoteResponse};
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::types::{NodeId, Vote};

/// A pre-vote ends after this time, with the answers that have arrived by then.
const PRE_VOTE_TIMEOUT: Duration = Duration::from_millis(500);

/// Has the Raft core decide on a vote request, without regard to openraft's own lease. The [`PendingVote`] proves that this
/// member's real lease allows a vote. Returns `None` once the Raft core has ended.
pub(crate) async fn decide_vote(
    raft: &RaftCore,
    _allowed: &PendingVote,
    mut request: VoteRequest,
) -> Option<VoteResponse> {
    // openraft ignores its lease if the request names the vote that the Raft core has now. If the Raft core begins to follow
    // another leader between these two calls, it refuses the request, which is right.
    request.leadership_transfer_from = Some(raft.with_raft_state(|state| *state.vote_ref()).await.ok()?);
    raft.vote(request).await.ok()
}

/// Task that starts elections for this member.
pub(crate) struct Elections {
    pub(crate) raft: RaftCore,
    pub(crate) transport: Transport,
    pub(crate) leases: Arc<Leases>,
    pub(crate) store: Arc<Store>,
    pub(crate) node_id: NodeId,
}

/// The members, each with the address that it had when it joined the group.
type MemberNodes = BTreeMap<NodeId, BasicNode>;

/// Result of one round of pre-vote requests.
struct PreVoteResult {
    /// A majority would vote for this member.
    is_won: bool,
    /// True if every other voter has either answered with a log that is not ahead of this member's, or been replaced by a new
    /// data directory on its node.
    all_answered: bool,
}

impl Elections {
    /// Runs until the Raft core stops.
    pub(crate) async fn run(mut self) {
        let mut server = self.raft.server_metrics();
        loop {
            let (may_campaign, joint_config, nodes) = {
                let metrics = server.borrow_and_update();
                let membership = metrics.membership_config.membership();
                let joint_config = JointConfig::from_membership(membership);
                let may_campaign =
                    joint_config.contains(self.node_id) && metrics.state != ServerState::Leader;
                let nodes: MemberNodes = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
                (may_campaign, joint_config, nodes)
            };
            let is_alone = joint_config.is_only_voter(self.node_id);
            tokio::select! {
                biased;
                changed = server.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
                () = self.wait_to_campaign(is_alone), if may_campaign => {}
            }
            self.leases.begin_pre_vote();
            let all_answered =
                if is_alone { Some(false) } else { self.run_pre_vote(&joint_config, &nodes).await };
            self.leases.end_pre_vote(all_answered.is_some());
            let Some(all_answered) = all_answered else { continue };
            self.transport.set_all_answered(self.next_term(), all_answered);
            if self.campaign(is_alone).await.is_none() {
                return;
            }
        }
    }

    /// Waits until this member is allowed to campaign. The deadline is recomputed whenever the lease granted to the leader is due
    /// to end, because the leader may have renewed it meanwhile.
    async fn wait_to_campaign(&self, is_alone: bool) {
        loop {
            let now = self.leases.now();
            let wait = self.leases.earliest_campaign_time(is_alone).saturating_sub(now);
            if wait.is_zero() {
                return;
            }
            let lease_left = self.leases.granted_until().saturating_sub(now);
            sleep(if lease_left.is_zero() { wait } else { wait.min(lease_left) }).await;
        }
    }

    fn next_term(&self) -> u64 {
        self.leases.vote().leader_id.term + 1
    }

    /// Runs the pre-vote. Returns `None` if it is lost, `Some(false)` if an ordinary majority was enough to win it, and
    /// `Some(true)` if it was won under the following stricter rule.
    ///
    /// A member that may have lost entries after acknowledging them cannot rely on its own log. If this member or a voter is in
    /// this state, every voter has to answer and no other log may be ahead of this member's log: all acknowledged entries that
    /// still exist are then in this log.
    async fn run_pre_vote(&mut self, joint_config: &JointConfig, nodes: &MemberNodes) -> Option<bool> {
        let may_have_lost_entries = self.store.possible_loss().is_some() && !Mutation::VoteInDoubt.is_on();
        let result = self.request_pre_votes(joint_config, nodes, false, may_have_lost_entries).await;
        if result.is_won && !may_have_lost_entries {
            return Some(false);
        }
        (result.all_answered && self.request_pre_votes(joint_config, nodes, true, false).await.is_won)
            .then_some(true)
    }

    /// Sends pre-vote requests to all voters. `had_all_answers` tells them that every voter answered the previous round and none
    /// had a newer log. Waits for all answers if `wait_for_all` is set, otherwise only until a majority would vote for this
    /// member.
    async fn request_pre_votes(
        &mut self,
        joint_config: &JointConfig,
        nodes: &MemberNodes,
        had_all_answers: bool,
        wait_for_all: bool,
    ) -> PreVoteResult {
        let last = self.raft.data_metrics().borrow_watched().last_log;
        let leader_id = openraft::vote::RaftLeaderId::new(self.next_term(), self.node_id);
        let request = VoteRequest::new(Vote { leader_id, committed: false }, last);
        let election_request =
            ElectionRequest { vote_request: request, is_transfer: false, all_answered: had_all_answers };
        let mut answers = FuturesUnordered::new();
        let others: Vec<_> = joint_config.voters().into_iter().filter(|id| *id != self.node_id).collect();
        for id in others.iter().copied() {
            let node = nodes.get(&id).cloned().unwrap_or_default();
            let mut peer_client = self.transport.new_client(id, &node).await;
            let election_request = election_request.clone();
            answers.push(async move {
                (id, peer_client.pre_vote(election_request, &RPCOption::new(PRE_VOTE_TIMEOUT)).await)
            });
        }
        let (mut votes, mut not_ahead) = (BTreeSet::from([self.node_id]), BTreeSet::new());
        let counting = async {
            while let Some((id, answer)) = answers.next().await {
                let Ok(answer) = answer else { continue };
                votes.extend(answer.vote_granted.then_some(id));
                not_ahead.extend((answer.last_log_id <= last).then_some(id));
                if joint_config.is_majority(&votes) && !wait_for_all {
                    return;
                }
            }
        };
        // A timeout is not an error: the result is computed from the answers received so far.
        let _ = timeout(PRE_VOTE_TIMEOUT, counting).await;
        let peer_registry = self.transport.peer_registry();
        let all_answered = others.iter().all(|id| not_ahead.contains(id) || peer_registry.is_replaced(*id));
        PreVoteResult { is_won: joint_config.is_majority(&votes), all_answered }
    }

    /// Tells the Raft core to start an election, unless the leader has renewed its lease meanwhile. Returns `None` once the Raft
    /// core has ended.
    async fn campaign(&self, is_alone: bool) -> Option<()> {
        let Some(pending_vote) = self.leases.begin_campaign(is_alone) else { return Some(()) };
        let last = self.leases.vote();
        let leader = node_of(last.leader_id.voted_for);
        if last.committed && leader != node_of(self.node_id) {
            tracing::info!("starting an election: node {leader}, the last leader, does not answer any more");
        } else {
            tracing::info!("starting an election");
        }
        self.raft.trigger().elect(false).await.ok()?;
        // The Raft core handles requests in order, so it has started the election by the time it answers this query for its vote.
        let vote = self.raft.with_raft_state(|state| *state.vote_ref()).await.ok()?;
        pending_vote.record_decision(&vote, true);
        Some(())
    }
}
