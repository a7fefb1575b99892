//! Tests the removal of a leader from its group.

use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};
use raftmq_store::FlushMode;
use raftmq_testkit::{consume_queues_only, free_address};
use raftmq_world::World;
use tokio::time::{sleep, timeout};

use super::handle::Group;
use crate::api::{GroupConfig, Member, Role};
use crate::endpoint::Endpoint;
use crate::tables::table::Tables;

fn config(node_id: u64, members: &[Member], dir: &std::path::Path) -> GroupConfig {
    let dir = dir.join(node_id.to_string());
    GroupConfig {
        cluster: "C1".into(),
        broker_name: "broker-a".into(),
        node_id,
        views: consume_queues_only(&dir),
        dir,
        members: members.to_vec(),
        bootstrap: true,
        secret: None,
        name_lookup: None,
        is_preferred: false,
        can_lead: true,
        client: free_address().to_string(),
        admin: free_address(),
        flush: FlushMode::Sync,
        disk_reserve_bytes: Some(0),
        segment_bytes: 1 << 20,
        heartbeat_ms: 50,
        // These long timeouts make leases last long enough that the old leader still holds one when its successor is elected.
        election_timeout_ms: (1500, 3000),
        finishes_upgrades: false,
    }
}

/// Waits for a member that is ready to serve as leader in a term after `term`.
async fn next_leader(groups: &[Group], term: u64) -> &Group {
    let waiting = async {
        loop {
            let leads = |group: &&Group| group.role().ready && group.role().term > term;
            if let Some(leader) = groups.iter().find(leads) {
                return leader;
            }
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(20), waiting).await.expect("a leader is elected")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_leader_stops_serving_once_another_leads() {
    let dir = tempfile::tempdir().unwrap();
    let members: Vec<_> = (1..=3).map(|id| Member { id, raft: free_address().to_string() }).collect();
    let mut groups = Vec::new();
    for member in &members {
        let endpoint = Endpoint::new(member.raft.parse().unwrap(), World::system());
        let config = config(member.id, &members, dir.path());
        groups.push(Group::start(config, Tables::new(1), &endpoint).await.unwrap());
    }
    let leader = next_leader(&groups, 0).await;
    let (own, term) = (leader.inner.peer_registry.id(), leader.role().term);
    let others = leader.voters().into_iter().filter(|id| *id != own).collect();
    match leader.inner.raft.change_membership(ChangeMembers::ReplaceAllVoters(others), false).await {
        // The leader's reconciler also completes a joint configuration, and may do so before this call does.
        Ok(_) | Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => {}
        Err(error) => panic!("the leader was not removed: {error}"),
    }
    let next = next_leader(&groups, term).await;
    assert!(!leader.role().ready, "two members answer as the leader");
    assert!(next.inner.peer_registry.id() != own);
    let has_left = async {
        while leader.role().role == Role::Leader {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), has_left).await.expect("the removed leader leads no more");
    for group in &groups {
        group.shutdown().await;
    }
}
