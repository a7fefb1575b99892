//! The leader's task that renews its [leases](crate::leadership::lease): it requests a lease from each other member at every
//! [heartbeat](crate::leadership::heartbeats).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use raftmq_store::Store;
use raftmq_world::in_current_scope;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use crate::clock::Clocks;
use crate::leadership::disk_space::GroupDiskSpace;
use crate::leadership::followers::Followers;
use crate::leadership::heartbeats::{Heartbeats, LeaseTarget};
use crate::leadership::joint_config::JointConfig;
use crate::leadership::lease::Leases;
use crate::network::transport::Transport;
use crate::state::member_identity::node_of;
use crate::state::state_machine::RaftCore;
use crate::types::{NodeId, TypeConfig, Vote};

/// Task that requests leases from all other members while this member leads.
pub(crate) struct LeaseRenewal {
    pub(crate) raft: RaftCore,
    pub(crate) transport: Transport,
    pub(crate) leases: Arc<Leases>,
    pub(crate) group_disk_space: Arc<GroupDiskSpace>,
    pub(crate) followers: Arc<Followers>,
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) clocks: Arc<Clocks>,
    pub(crate) store: Arc<Store>,
    pub(crate) interval: Duration,
}

/// The interval between openraft's own heartbeats. Their replies are also used to compare the members' clocks.
const CORE_HEARTBEAT: Duration = Duration::from_secs(5);

/// This member's vote and voters while it leads, and the members to which it sends heartbeats. These include learners, whose
/// replies show that they are reachable.
#[derive(PartialEq, Eq)]
struct Leadership {
    vote: Vote,
    joint_config: JointConfig,
    /// The other members, each with the address that it had when it joined the group.
    others: BTreeMap<NodeId, String>,
}

impl LeaseRenewal {
    /// Runs until openraft stops.
    pub(crate) async fn run(self) {
        let mut server = self.raft.server_metrics();
        let mut current = None;
        // One task for each other member. Dropping the set ends its tasks.
        let mut request_tasks: Option<JoinSet<()>> = None;
        loop {
            let leadership = current_leadership(&server.borrow_and_update());
            if leadership != current {
                let tasks = request_tasks.insert(JoinSet::new());
                let voters = leadership
                    .iter()
                    .flat_map(|leadership| leadership.joint_config.voters())
                    .map(node_of)
                    .collect();
                self.clocks.set_newest_message(self.store.log().newest_timestamp_ms());
                self.clocks.set_voters_while_leading(voters);
                self.group_disk_space.set_voters_while_leading(
                    leadership.as_ref().map(|leadership| leadership.joint_config.clone()).unwrap_or_default(),
                );
                if let Some(Leadership { vote, joint_config, others }) = &leadership {
                    self.leases.begin_leadership(vote.leader_id.term, joint_config.clone());
                    for (id, address) in others {
                        tasks.spawn(in_current_scope(
                            self.heartbeats
                                .clone()
                                .request_leases(Arc::new(self.lease_target(*id, address, *vote))),
                        ));
                    }
                }
                current = leadership;
            }
            let ended = tokio::select! {
                changed = server.changed() => changed.is_err(),
                () = self.clocks.wait_for_tick(CORE_HEARTBEAT), if current.is_some() => {
                    self.raft.trigger().heartbeat().await.is_err()
                }
            };
            if ended {
                return;
            }
        }
    }

    fn lease_target(&self, member: NodeId, address: &str, vote: Vote) -> LeaseTarget {
        LeaseTarget {
            member,
            address: address.to_owned(),
            vote,
            interval: self.interval,
            transport: self.transport.clone(),
            leases: self.leases.clone(),
            group_disk_space: self.group_disk_space.clone(),
            followers: self.followers.clone(),
            raft: self.raft.clone(),
            needs_hello: Notify::new(),
            needs_append: Notify::new(),
            answered_at: self.leases.now().into(),
        }
    }
}

/// Returns this member's leadership, or `None` if it does not lead.
fn current_leadership(metrics: &RaftServerMetrics<TypeConfig>) -> Option<Leadership> {
    if metrics.state != ServerState::Leader {
        return None;
    }
    let membership = metrics.membership_config.membership();
    // The metrics may still show the vote from before the election was won.
    let vote = Vote { committed: true, ..metrics.vote };
    let others = membership.nodes().filter(|(id, _)| **id != vote.leader_id.voted_for);
    let others = others.map(|(id, node)| (*id, node.addr.clone())).collect();
    Some(Leadership { vote, joint_config: JointConfig::from_membership(membership), others })
}
