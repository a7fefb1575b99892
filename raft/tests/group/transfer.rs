//! Tests of leadership transfers that fail.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_silent_transfer_target_leads_again() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let mut groups = Vec::new();
    for member in &members {
        // Node 3 is not allowed to lead, so only the old leader can win after the target has stopped.
        let config =
            GroupConfig { can_lead: member.id != 3, ..group_config(member.id, &members, dir.path()) };
        groups.push(try_start(config, 1, World::system()).await.unwrap());
    }
    let first = wait_until_formed(&groups).await;
    let target =
        other_members(&groups, &first).into_iter().find(|other| other.status().node_id != 3).unwrap();
    let term = first.status().term;
    target.shutdown().await;
    first.transfer_leadership(Some(target.status().node_id)).await;
    let next = wait_for_leader(&[first.clone(), groups[2].clone()]).await;
    assert_eq!(next.status().node_id, first.status().node_id);
    assert!(next.status().term > term);
    send_messages(&next, 0, &bodies("a", 1)).await;
    stop_all(&groups).await;
}
