//! Tests that start a member from a copy of a data directory, while the original member is running or after it has stopped.

use raftmq_raft::{GroupStatus, StopReason};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

use super::members::start_at;
use super::*;

/// Returns the Raft id under which a node is a member, and true if it votes.
fn member_role(status: &GroupStatus, node: u64) -> Option<(String, bool)> {
    let member = status.members.iter().find(|member| member.id == node)?;
    Some((member.raft_id.clone(), member.voter))
}

/// Returns the configuration of a node whose directory was copied to another machine, and which therefore has another
/// address.
fn config_at_other_address(node: u64, members: &[Member], dir: &Path) -> GroupConfig {
    let own = Member { id: node, raft: free_address().to_string() };
    let others = members.iter().filter(|member| member.id != node).cloned();
    let members: Vec<_> = others.chain([own]).collect();
    group_config(node, &members, dir)
}

/// Starts a member from the copied data directory that `config` names.
async fn start_copy(config: &GroupConfig) -> RunningMember {
    try_start(config.clone(), 1, World::system()).await.unwrap()
}

/// Copies a member's directory, while the member runs or after it has stopped.
fn copy_directory(dir: &Path, node: u64) -> tempfile::TempDir {
    let copied = tempfile::tempdir().unwrap();
    copy_dir(&node_dir(dir, node), &node_dir(copied.path(), node));
    copied
}

/// Waits until a member stops in order to restart with another Raft id, and returns the reason.
pub(super) async fn restart_reason(member: &RunningMember) -> String {
    let StopReason { reason, restart } = timeout(TIMEOUT, member.wait_until_stopped()).await.unwrap();
    assert_eq!(restart, raftmq_raft::Restart::AtOnce, "{reason}");
    member.shutdown().await;
    reason
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_running_member_does_not_take_its_place() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("a", 20)).await;
    let (original, third) =
        (other_members(&groups, &first)[0].clone(), other_members(&groups, &first)[1].clone());
    let node = original.status().node_id;
    let before = member_role(&first.status(), node);

    let copied = copy_directory(dir.path(), node);
    let config = config_at_other_address(node, &members, copied.path());
    let addresses = [&members[node as usize - 1].raft, &config.members.last().unwrap().raft];
    let reason = restart_reason(&start_copy(&config).await).await;
    assert!(addresses.iter().all(|address| reason.contains(*address)), "{reason}");
    // With its new Raft id, the copy asks to replace the original member. It has to wait, because the original is still running.
    let restarted = start_copy(&config).await;
    let pending_reason = || restarted.status().pending_reason.unwrap_or_default();
    wait_until("a copy that waits", || addresses.iter().all(|address| pending_reason().contains(*address)))
        .await;
    restarted.shutdown().await;

    // The original member is still a voter: after the leader stops, it forms a majority with the third member.
    assert_eq!(member_role(&first.status(), node), before);
    first.shutdown().await;
    let next = wait_for_leader(&[original.clone(), third.clone()]).await;
    send_messages(&next, 0, &bodies("b", 1)).await;
    wait_until("every message", || read_all(&original, 0).len() == 21).await;
    assert_eq!(member_role(&next.status(), node), before);
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_returns_after_its_copy_becomes_a_new_member() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("a", 20)).await;
    let (original, third) =
        (other_members(&groups, &first)[0].clone(), other_members(&groups, &first)[1].clone());
    let node = original.status().node_id;
    let before = member_role(&first.status(), node).unwrap().0;
    original.shutdown().await;
    let copied = copy_directory(dir.path(), node);
    let copy = start_copy(&config_at_other_address(node, &members, copied.path())).await;
    wait_until("a copy that is the member now", || copy.status().ready).await;
    send_messages(&first, 0, &bodies("b", 1)).await;
    wait_until("every message", || read_all(&copy, 0).len() == 21).await;

    let reason = restart_reason(&start(node, &members, dir.path()).await).await;
    assert!(reason.contains("older copy"), "{reason}");
    copy.shutdown().await;
    let back = start(node, &members, dir.path()).await;
    wait_until("the node to vote with a new directory", || {
        member_role(&first.status(), node).is_some_and(|(directory, votes)| votes && directory != before)
    })
    .await;
    third.shutdown().await;
    send_messages(&first, 0, &bodies("c", 1)).await;
    wait_until("every message", || read_all(&back, 0).len() == 22).await;
    back.shutdown().await;
    stop_all(&groups).await;
}

/// Runs a TCP proxy from the address `from` to `to`. Aborting the returned task closes the listener, but not open connections.
async fn forward_connections(from: &str, to: String) -> JoinHandle<()> {
    let listener = TcpListener::bind(from).await.unwrap();
    tokio::spawn(async move {
        while let Ok((mut incoming, _)) = listener.accept().await {
            let Ok(mut outgoing) = TcpStream::connect(&to).await else { continue };
            tokio::spawn(async move { copy_bidirectional(&mut incoming, &mut outgoing).await });
        }
    })
}

/// The other members cannot open new connections to the original member, so they do not notice that it still runs. The original
/// still hears from the leader over connections that were opened earlier.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_member_that_was_replaced_by_its_copy_restarts() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let hidden = free_address().to_string();
    let forwarding = forward_connections(&members[2].raft, hidden.clone()).await;
    let config = GroupConfig { can_lead: false, ..group_config(3, &members, dir.path()) };
    let original = start_at(&hidden, config).await;
    let others = [start(1, &members, dir.path()).await, start(2, &members, dir.path()).await];
    // The copy must not lack the entries with which the group forms.
    let first = wait_until_formed(&[others[0].clone(), others[1].clone(), original.clone()]).await;
    first.wait_for_first_feature_level().await;
    send_messages(&first, 0, &bodies("a", 1)).await;
    wait_until("a member with the message", || read_all(&original, 0).len() == 1).await;
    forwarding.abort();

    let copied = copy_directory(dir.path(), 3);
    let copy = start_copy(&config_at_other_address(3, &members, copied.path())).await;
    wait_until("a copy that is the member now", || copy.status().ready).await;
    send_messages(&first, 0, &bodies("b", 1)).await;
    wait_until("every message", || read_all(&copy, 0).len() == 2).await;
    let reason = restart_reason(&original).await;
    assert!(reason.contains("older copy"), "{reason}");
    assert_eq!(read_all(&original, 0).len(), 1, "the leader sends its log to one of them");
    copy.shutdown().await;
    stop_all(&others).await;
}

/// Cloning a machine copies the data directories of all groups on that node. Each of them must be recognized as a copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_of_a_node_joins_none_of_its_groups() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let names = ["g1", "g2"];
    let named = |name: &str, config: GroupConfig| GroupConfig { broker_name: name.to_owned(), ..config };
    let endpoints: Vec<_> =
        members.iter().map(|m| Endpoint::new(m.raft.parse().unwrap(), World::system())).collect();
    let mut leaders = Vec::new();
    let mut all = Vec::new();
    for name in names {
        let mut group = Vec::new();
        for (member, endpoint) in members.iter().zip(&endpoints) {
            let config = named(name, group_config(member.id, &members, &dir.path().join(name)));
            group.push(try_start_at(endpoint, config, 1).await.unwrap());
        }
        leaders.push(wait_until_formed(&group).await);
        all.extend(group);
    }
    // Picks a node that does not lead the first group, so at least one of the copied members is a follower.
    let node = (1..=3).find(|node| leaders[0].status().node_id != *node).unwrap();
    let copied = tempfile::tempdir().unwrap();
    copy_dir(dir.path(), copied.path());
    let own = config_at_other_address(node, &members, copied.path());
    let endpoint = endpoint(&own, World::system());
    let mut copies = Vec::new();
    for name in names {
        let config = config_at_other_address(node, &members, &copied.path().join(name));
        let config = named(name, GroupConfig { members: own.members.clone(), ..config });
        copies.push(try_start_at(&endpoint, config, 1).await.unwrap());
    }
    for copy in &copies {
        let reason = restart_reason(copy).await;
        assert!(reason.contains("is a copy of"), "{reason}");
    }
    stop_all(&all).await;
}
