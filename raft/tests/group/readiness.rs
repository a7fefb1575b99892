//! Tests of the status that members report: their readiness, and the members that are online.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_member_is_ready_once_it_votes_and_has_the_log() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    wait_until("every member to be ready", || groups.iter().all(|group| group.status().ready)).await;
    for part in 0..20 {
        send_messages(&first, 0, &bodies(&part.to_string(), 100)).await;
    }
    let emptied = other_members(&groups, &first)[0].clone();
    let node = emptied.status().node_id;
    emptied.shutdown().await;
    remove_dir(dir.path(), node);
    let back = start(node, &members, dir.path()).await;
    let mut reasons = Vec::new();
    wait_until("the emptied member to be ready", || {
        let status = back.status();
        reasons.extend(status.pending_reason);
        status.ready
    })
    .await;
    assert!(back.store().log().end() > 2000 * 100, "it has the log, though maybe not its views");
    wait_until("every message", || read_all(&back, 0).len() == 2000).await;
    let of_leader = first.status();
    let member = of_leader.members.iter().find(|member| member.id == node).unwrap();
    assert!(member.voter && member.raft_id == back.status().members[node as usize - 1].raft_id);
    assert!(reasons.iter().any(|reason| reason.contains("it votes once")), "{reasons:?}");
    stop_all(&groups).await;
    back.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_a_majority_reports_its_leader_as_offline() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("a", 1)).await;
    let (other, survivor) = (other_members(&groups, &first)[0], other_members(&groups, &first)[1]);
    wait_until("a leader that is known", || survivor.status().leader_id.is_some()).await;
    other.shutdown().await;
    // A leader that stops asks another member to campaign, but the survivor cannot win without a majority.
    first.shutdown().await;
    wait_until("a member that reports only itself as online", || {
        let status = survivor.status();
        let own = status.node_id;
        let online = status.members.iter().filter(|member| member.online == Some(true));
        !status.ready && status.leader_id.is_none() && online.map(|member| member.id).eq([own])
    })
    .await;
    wait_until_lost_voters_are_named(survivor, [other, &first]).await;
    stop_all(&groups).await;
}

/// Waits until a member reports that its group has lost its majority, and names the two stopped voters.
async fn wait_until_lost_voters_are_named(survivor: &RunningMember, lost: [&RunningMember; 2]) {
    let mut lost = lost.map(|member| member.config().node_id);
    lost.sort_unstable();
    let expected = format!("do not answer: node {}, node {}", lost[0], lost[1]);
    let names_them = |pending_reason: String| {
        pending_reason.contains("lost its majority") && pending_reason.ends_with(&expected)
    };
    wait_until("a reason that names the lost voters", || {
        survivor.status().pending_reason.is_some_and(names_them)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_followers_names_them_until_one_returns() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    let [one, other] = other_members(&groups, &first)[..] else { panic!("two followers") };
    wait_until("followers that know the leader", || {
        [one, other].iter().all(|member| member.status().leader_id.is_some())
    })
    .await;
    one.shutdown().await;
    other.shutdown().await;
    wait_until_lost_voters_are_named(&first, [one, other]).await;
    assert!(!first.status().ready);
    let back = start(one.config().node_id, &members, dir.path()).await;
    wait_until("a leader again", || [&first, &back].iter().any(|member| member.status().ready)).await;
    stop_all(&groups).await;
    back.shutdown().await;
}
