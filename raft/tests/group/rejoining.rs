//! Tests of members that come back after an absence. They cover the cases in the table in `docs/reference/returning-nodes.md` that no other file
//! in this directory covers. Further tests check that only one group can use a broker name.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raftmq_raft::{
    DesiredRole, FlushMode, ForcedRecovery, GroupId, NameLookup, NameLookupResult, RegisteredBroker,
    StopReason,
};
use raftmq_store::{CorruptionPolicy, Identity, ScrubThrottle, Store, StoreOptions};
use raftmq_testkit::consume_queues_only;

use super::*;

/// A name server lookup whose result is set by the test.
#[derive(Debug, Default)]
struct FakeNameLookup(Mutex<NameLookupResult>);

impl NameLookup for FakeNameLookup {
    fn find_brokers(&self, _: BTreeSet<String>) -> BoxFuture<'static, NameLookupResult> {
        Box::pin(std::future::ready(self.0.lock().clone()))
    }
}

impl FakeNameLookup {
    /// Makes the lookup report that the broker name is registered by the group of `member`, which consists of `members`.
    fn set_holder(&self, member: &Group, members: &[Member]) {
        let group = member.status().group_id.unwrap().parse().unwrap();
        let holder = RegisteredBroker { client: "127.0.0.1:1".into(), group, members: members.to_vec() };
        *self.0.lock() = NameLookupResult { holders: vec![holder], failures: Vec::new() };
    }
}

/// Opens the data directory of a stopped node for forced recovery, runs `operation` on it, and closes it again.
fn with_stopped_directory<T>(
    dir: &Path,
    node: u64,
    operation: impl FnOnce(&ForcedRecovery, &Identity) -> T,
) -> T {
    let (dir, world) = (node_dir(dir, node), World::system());
    let identity = Identity::read(&*world.disk, &dir).unwrap();
    let options = StoreOptions {
        dir: dir.clone(),
        identity: identity.clone(),
        flush: FlushMode::Sync,
        reserve_bytes: Some(0),
        corruption: CorruptionPolicy::Repair,
        scrub: ScrubThrottle::default(),
    };
    let store = Store::open(options, consume_queues_only(&dir), &world).unwrap();
    store.finish_start().unwrap();
    let done = operation(&ForcedRecovery::open(store.clone(), node, &world).unwrap(), &identity);
    store.close().unwrap();
    done
}

/// Runs a forced recovery on a stopped member, which makes it the only member of a new group. Returns that group's id.
fn force_new_group(dir: &Path, member: &Member) -> GroupId {
    with_stopped_directory(dir, member.id, |recovery, _| {
        recovery.force_new_group(&member.raft, &World::system()).unwrap()
    })
}

/// Waits until a member stops without asking to be restarted, and returns the reason.
async fn wait_for_permanent_stop(member: &RunningMember) -> String {
    let StopReason { reason, restart } = timeout(TIMEOUT, member.wait_until_stopped()).await.unwrap();
    assert_eq!(restart, raftmq_raft::Restart::Never, "{reason}");
    member.shutdown().await;
    reason
}

/// Returns the error of a member that cannot start.
async fn start_error(config: GroupConfig) -> String {
    try_start(config, 1, World::system()).await.err().expect("it does not start").to_string()
}

/// Starts the only member of a group, and has it store `count` messages.
async fn start_and_store(node: u64, members: &[Member], dir: &Path, count: usize) -> RunningMember {
    let member = start(node, members, dir).await;
    send_messages(&wait_for_leader(std::slice::from_ref(&member)).await.group, 1, &bodies("s", count)).await;
    member
}

async fn start_with_name_lookup(
    lookup: &Arc<FakeNameLookup>,
    id: u64,
    members: &[Member],
    dir: &Path,
) -> RunningMember {
    let config = GroupConfig { name_lookup: Some(lookup.clone()), ..group_config(id, members, dir) };
    try_start(config, 1, World::system()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_of_a_superseded_group_stop_for_good_even_with_a_leader() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    send_messages(&wait_for_leader(&groups).await.group, 0, &bodies("a", 5)).await;
    stop_all(&groups).await;
    let group = force_new_group(dir.path(), &members[0]);
    start_and_store(1, &members, dir.path(), 100).await.shutdown().await;

    // The other two members return while the new group is stopped.
    let old = [start(2, &members, dir.path()).await, start(3, &members, dir.path()).await];
    let old_leader = wait_for_leader(&old).await;
    send_messages(&old_leader, 0, &bodies("b", 5)).await;
    let recovered = start(1, &members, dir.path()).await;
    for member in &old {
        let reason = wait_for_permanent_stop(member).await;
        assert!(reason.contains("node 1 has continued as a new broker group"), "{reason}");
    }
    send_messages(&wait_for_leader(std::slice::from_ref(&recovered)).await.group, 0, &bodies("c", 1)).await;
    assert_eq!(recovered.status().group_id, Some(group.to_string()));
    recovered.shutdown().await;

    // No member of the new group is running, but the old members have recorded on disk that their group was superseded.
    for node in [2, 3] {
        let reason = start_error(group_config(node, &members, dir.path())).await;
        assert!(reason.contains("has continued as a new broker group"), "{reason}");
    }

    // The old leader's directory is recovered as a separate copy. As long as it cannot reach the new group, it serves its
    // messages, including those that the new group lacks.
    let own = Member { id: old_leader.status().node_id, raft: free_address().to_string() };
    with_stopped_directory(dir.path(), own.id, |recovery, _| {
        recovery.force_new_group_for_copy(&own.raft, &World::system()).unwrap()
    });
    let copy = start(own.id, std::slice::from_ref(&own), dir.path()).await;
    wait_for_leader(std::slice::from_ref(&copy)).await;
    wait_until("every message", || read_all(&copy, 0) == [bodies("a", 5), bodies("b", 5)].concat()).await;
    copy.shutdown().await;
    let recovered = start(1, &members, dir.path()).await;
    let in_reach = start(own.id, &[members[0].clone(), own.clone()], dir.path()).await;
    assert!(wait_for_permanent_stop(&in_reach).await.contains("has continued as a new broker group"));
    wait_for_leader(std::slice::from_ref(&recovered)).await;
    recovered.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_forced_groups_stops() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    wait_for_leader(&groups).await;
    stop_all(&groups).await;
    let ids = [0, 1].map(|at| force_new_group(dir.path(), &members[at]));
    assert_ne!(ids[0], ids[1]);

    let first = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&first)).await;
    // A third member can find out that a recovered group exists already.
    let (of_third, address) = (dir.path().to_owned(), members[0].raft.clone());
    let query = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Handle::current();
        with_stopped_directory(&of_third, 3, |recovery, identity| {
            runtime.block_on(recovery.find_recovered_group(&address, identity, &World::system())).unwrap()
        })
    });
    assert_eq!(query.await.unwrap(), Some(ids[0]));

    let second = start(2, &members, dir.path()).await;
    assert!(wait_for_permanent_stop(&second).await.contains("Keep this directory"));
    send_messages(&first, 0, &bodies("a", 1)).await;
    first.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn serving_group_outlasts_earlier_and_later_attempts_that_were_tried_out() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let groups = start_all(&members, dir.path()).await;
    wait_for_leader(&groups).await;
    stop_all(&groups).await;
    for member in &members {
        force_new_group(dir.path(), member);
        start_and_store(member.id, &members, dir.path(), 1).await.shutdown().await;
    }
    let serving = start_and_store(2, &members, dir.path(), 100).await;
    for node in [1, 3] {
        let reason = wait_for_permanent_stop(&start(node, &members, dir.path()).await).await;
        assert!(reason.contains("node 2") && reason.contains("Keep this directory"), "{reason}");
        send_messages(&serving, 0, &bodies("a", 1)).await;
    }
    serving.shutdown().await;

    // The operator prefers a directory that has stopped.
    force_new_group(dir.path(), &members[0]);
    let preferred = start_and_store(1, &members, dir.path(), 1).await;
    wait_for_permanent_stop(&start(2, &members, dir.path()).await).await;
    send_messages(&preferred, 0, &bodies("b", 1)).await;
    preferred.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_recovery_that_starts_first_yields_to_the_group_that_went_on() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let groups = start_all(&members, dir.path()).await;
    wait_for_leader(&groups).await;
    stop_all(&groups).await;
    force_new_group(dir.path(), &members[0]);
    let old = [start(2, &members, dir.path()).await, start(3, &members, dir.path()).await];
    send_messages(&wait_for_leader(&old).await.group, 0, &bodies("a", 1)).await;
    stop_all(&old).await;

    let attempt = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&attempt)).await;
    let old = [start(2, &members, dir.path()).await, start(3, &members, dir.path()).await];
    assert!(wait_for_permanent_stop(&attempt).await.contains("does not replace"));
    send_messages(&wait_for_leader(&old).await.group, 0, &bodies("b", 1)).await;
    stop_all(&old).await;
}

/// The wiped node restarts with a configuration that lists only itself, like a node that once bootstrapped the group alone.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_founder_finds_its_group_instead_of_founding_another() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let mut groups = start_all(&members, dir.path()).await;
    wait_for_leader(&groups).await;
    groups.remove(0).shutdown().await;
    remove_dir(dir.path(), 1);
    let lookup = Arc::<FakeNameLookup>::default();
    let back = start_with_name_lookup(&lookup, 1, &members[..1], dir.path()).await;
    let first = wait_for_leader(&groups).await;
    wait_until("a voter", || {
        let directory = first.status().members.into_iter().find(|member| member.id == 1);
        back.status().group_id == first.status().group_id && directory.is_some_and(|member| member.voter)
    })
    .await;
    groups.push(back);
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_bootstraps_a_group_only_after_all_name_servers_answer() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let lookup = Arc::<FakeNameLookup>::default();
    lookup.0.lock().failures.push("a name server is silent".into());
    let alone = start_with_name_lookup(&lookup, 1, &members[..1], dir.path()).await;
    let waits_for = |member: &RunningMember, what: &str| {
        member.status().pending_reason.is_some_and(|reason| reason.contains(what))
    };
    wait_until("a reason to wait", || waits_for(&alone, "a name server is silent")).await;
    assert_eq!(alone.status().group_id, None);
    lookup.0.lock().failures.clear();
    let first = wait_for_leader(std::slice::from_ref(&alone)).await;

    // A second node starts with the same broker name. It is not a member, so it waits for an operator to add it.
    lookup.set_holder(&first, &members[..1]);
    let other = start_with_name_lookup(&lookup, 2, &members[1..2], dir.path()).await;
    wait_until("a reason to wait", || waits_for(&other, "raftmq member add 2")).await;
    assert_eq!(other.status().group_id, None);
    stop_all(&[alone, other]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_group_of_a_node_stops() {
    let (dir, other_dir, members) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), members());
    let mut groups = start_all(&members, dir.path()).await;
    wait_for_leader(&groups).await;
    groups.remove(0).shutdown().await;
    // Node 1 bootstraps a second group in an empty directory, at an address where the other members cannot find it.
    let away = Member { id: 1, raft: free_address().to_string() };
    let alone = start(1, std::slice::from_ref(&away), other_dir.path()).await;
    wait_for_leader(std::slice::from_ref(&alone)).await;
    alone.shutdown().await;

    let back = start(1, &members[..1], other_dir.path()).await;
    let reason = wait_for_permanent_stop(&back).await;
    assert!(reason.contains("bootstrapped separately"), "{reason}");
    assert_eq!(start_error(group_config(1, &members[..1], other_dir.path())).await, reason);
    wait_for_leader(&groups).await;
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_directory_finds_a_group_whose_nodes_have_all_moved() {
    let (dir, before) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&before, dir.path()).await;
    send_messages(&wait_for_leader(&groups).await.group, 0, &bodies("a", 5)).await;
    stop_all(&groups).await;
    let backup = dir.path().join("backup");
    copy_dir(&node_dir(dir.path(), 3), &backup);

    let after = members();
    let mut groups = start_all(&after, dir.path()).await;
    wait_for_leader(&groups).await;
    groups.remove(2).shutdown().await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("b", 5)).await;
    remove_dir(dir.path(), 3);
    copy_dir(&backup, &node_dir(dir.path(), 3));

    let (lookup, own) = (Arc::<FakeNameLookup>::default(), free_address().to_string());
    lookup.set_holder(&first, &after);
    let configured = [before[0].clone(), before[1].clone(), Member { id: 3, raft: own }];
    let restored = start_with_name_lookup(&lookup, 3, &configured, dir.path()).await;
    let ended = timeout(TIMEOUT, restored.wait_until_stopped()).await.unwrap();
    assert!(ended.should_restart(), "{ended:?}");
    restored.shutdown().await;
    let back = start_with_name_lookup(&lookup, 3, &configured, dir.path()).await;
    wait_until("every message", || read_all(&back, 0).len() == 10).await;
    groups.push(back);
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_that_returns_does_not_vote() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let start = |id| try_start(group_config(id, &members, dir.path()), 2, World::system());
    let mut groups = Vec::new();
    for member in &members {
        groups.push(start(member.id).await.unwrap());
    }
    let first = wait_until_formed(&groups).await;
    wait_until("the feature level of desired roles", || first.feature_level() == 2).await;
    let node = other_members(&groups, &first)[0].status().node_id;
    let at = groups.iter().position(|group| group.status().node_id == node).unwrap();
    groups.remove(at).shutdown().await;
    first.set_desired_roles(&[(node, DesiredRole::Removed)], false).await.unwrap();
    wait_until("a group of two", || first.other_nodes().len() == 1).await;

    let back = start(node).await.unwrap();
    let ended = timeout(TIMEOUT, back.wait_until_stopped()).await.unwrap();
    assert!(ended.should_restart() && ended.reason.contains("removed or replaced"), "{ended:?}");
    back.shutdown().await;
    let back = start(node).await.unwrap();
    wait_until("a reason to wait", || {
        back.status().pending_reason.is_some_and(|reason| reason.contains("not among the members"))
    })
    .await;
    assert_eq!(first.other_nodes().len(), 1);
    groups.push(back);
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_that_was_founded_empty_stops_beside_a_recovered_one() {
    let [dir, empty_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let members = members();
    let groups = start_all(&members, dir.path()).await;
    send_messages(&wait_for_leader(&groups).await.group, 0, &bodies("a", 5)).await;
    stop_all(&groups).await;
    force_new_group(dir.path(), &members[0]);
    let mut empty = start_all(&members, empty_dir.path()).await;
    wait_for_leader(&empty).await;
    empty.remove(0).shutdown().await;

    let recovered = start(1, &members, dir.path()).await;
    for member in &empty {
        let reason = wait_for_permanent_stop(member).await;
        assert!(reason.contains("bootstrapped without data"), "{reason}");
    }
    send_messages(&wait_for_leader(std::slice::from_ref(&recovered)).await.group, 0, &bodies("b", 1)).await;
    recovered.shutdown().await;
}
