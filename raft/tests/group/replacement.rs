//! Tests of adding a node as a learner, and of replacing one node with another while the replaced node keeps running.

use raftmq_raft::DesiredRole;

use super::*;

/// Starts a new node that is configured to join the group of `others` rather than bootstrap its own.
pub(super) async fn start_joining_node(node: u64, others: &[Member], dir: &Path) -> (Member, RunningMember) {
    let own = Member { id: node, raft: free_address().to_string() };
    let members: Vec<_> = others.iter().cloned().chain([own.clone()]).collect();
    let config = GroupConfig { bootstrap: false, ..group_config(node, &members, dir) };
    (own, try_start(config, 2, World::system()).await.unwrap())
}

/// Returns the node ids of the voters.
fn voters(leader: &RunningMember) -> Vec<u64> {
    leader.status().members.iter().filter(|member| member.voter).map(|member| member.id).collect()
}

/// Returns the node ids of all voters and learners.
fn member_nodes(leader: &RunningMember) -> Vec<u64> {
    leader.status().members.iter().map(|member| member.id).collect()
}

/// Starts the founding members and waits for feature level 2, the log format version that `set_desired_roles` needs. Returns all
/// members and the leader.
pub(super) async fn start_founding_members(
    members: &[Member],
    dir: &Path,
) -> (Vec<RunningMember>, RunningMember) {
    let mut groups = Vec::new();
    for member in members {
        groups.push(try_start(group_config(member.id, members, dir), 2, World::system()).await.unwrap());
    }
    let first = wait_until_formed(&groups).await;
    wait_until("every member's release to be known", || first.feature_level() == 2).await;
    (groups, first)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn permanent_learner_is_ready_once_it_has_the_log() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let (groups, first) = start_founding_members(&members, dir.path()).await;
    send_messages(&first, 0, &bodies("a", 500)).await;
    first.set_desired_roles(&[(4, DesiredRole::Learner)], false).await.unwrap();
    let (_, learner) = start_joining_node(4, &members, dir.path()).await;
    wait_until("a learner that is ready", || learner.status().ready).await;
    wait_until("every message", || read_all(&learner, 0).len() == 500).await;
    assert_eq!(voters(&first), [1, 2, 3]);
    learner.shutdown().await;
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_node_stays_out_when_its_successor_is_replaced_too() {
    let (dir, mut members) = (tempfile::tempdir().unwrap(), members());
    let (mut groups, mut first) = start_founding_members(&members, dir.path()).await;
    let replaced = other_members(&groups, &first)[0].clone();
    let mut node = replaced.status().node_id;
    let remaining = member_nodes(&first).into_iter().filter(|id| *id != node).collect::<Vec<_>>();
    for next in [4, 5] {
        let (member, joined) = start_joining_node(next, &members, dir.path()).await;
        members.push(member);
        groups.push(joined);
        first = wait_for_leader(&groups).await;
        first
            .set_desired_roles(&[(next, DesiredRole::Voter), (node, DesiredRole::UntilReplaced(next))], false)
            .await
            .unwrap();
        let expected: Vec<_> = remaining.iter().copied().chain([next]).collect();
        wait_until("the node to be replaced", || {
            member_nodes(&first) == expected && voters(&first) == expected
        })
        .await;
        node = next;
    }
    // The node that was replaced first learns that it is not a member any more, and asks to join again.
    let ended = timeout(TIMEOUT, replaced.wait_until_stopped()).await.unwrap();
    assert!(ended.should_restart(), "{ended:?}");
    replaced.shutdown().await;
    let restarted = try_start(replaced.config().clone(), 2, World::system()).await.unwrap();
    let pending_reason = || restarted.status().pending_reason.unwrap_or_default();
    wait_until("the reason to wait", || pending_reason().contains("removed or replaced")).await;
    assert_eq!(voters(&first), [remaining, vec![5]].concat());

    // An operator can make the node a member again.
    first.set_desired_roles(&[(restarted.status().node_id, DesiredRole::Voter)], false).await.unwrap();
    wait_until("the first node to vote again", || voters(&first).len() == 4).await;
    restarted.shutdown().await;
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_is_not_replaced_by_a_voter_that_does_not_answer() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let (groups, first) = start_founding_members(&members, dir.path()).await;
    let (present, stopped) = (other_members(&groups, &first)[0], other_members(&groups, &first)[1]);
    let (present, stopped_node) = (present.status().node_id, stopped.status().node_id);
    stopped.shutdown().await;
    wait_until("a member that is known to be stopped", || {
        let status = first.status();
        status.members.iter().any(|member| member.id == stopped_node && member.online == Some(false))
    })
    .await;
    let desired_roles =
        [(stopped_node, DesiredRole::Voter), (present, DesiredRole::UntilReplaced(stopped_node))];
    match first.set_desired_roles(&desired_roles, false).await {
        Err(ProposeError::Refused(reason)) => {
            assert!(reason.contains("1 of the 2 remaining voters"), "{reason}")
        }
        other => panic!("{other:?}"),
    }
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_joined_later_learns_of_its_removal() {
    let dir = tempfile::tempdir().unwrap();
    let members = &members()[..1];
    let (groups, first) = start_founding_members(members, dir.path()).await;
    first.set_desired_roles(&[(4, DesiredRole::Learner)], false).await.unwrap();
    let (_, joined) = start_joining_node(4, members, dir.path()).await;
    wait_until("a learner that is ready", || joined.status().ready).await;
    first.set_desired_roles(&[(4, DesiredRole::Removed)], false).await.unwrap();
    let ended = timeout(TIMEOUT, joined.wait_until_stopped()).await.unwrap();
    assert!(ended.should_restart() && ended.reason.contains("removed or replaced"), "{ended:?}");
    joined.shutdown().await;
    stop_all(&groups).await;
}
