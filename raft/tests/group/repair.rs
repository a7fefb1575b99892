//! Tests of members whose log is corrupted on disk long after it was synced.
//!
//! A *frame* is a log entry as stored on disk.

use super::copies::restart_reason;
use super::*;

fn log_segment_files(dir: &Path, node: u64) -> Vec<std::path::PathBuf> {
    let files = std::fs::read_dir(node_dir(dir, node).join("commitlog")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    files
}

/// Changes a byte of a message in a stopped member's log.
fn corrupt_message(dir: &Path, node: u64, body: &str) {
    for file in log_segment_files(dir, node) {
        let mut content = std::fs::read(&file).unwrap();
        let found = content.windows(body.len()).position(|bytes| bytes == body.as_bytes());
        if let Some(at) = found {
            content[at] ^= 0x20;
            return std::fs::write(&file, content).unwrap();
        }
    }
    panic!("{body} is not in the log");
}

/// Two members have corrupt messages, each of which is intact on the other members.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_messages_are_repaired_from_other_members_while_the_group_serves() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    let expected: Vec<_> = (0..40).map(|n| format!("{n:03}-{}", "x".repeat(100_000))).collect();
    for body in &expected {
        send_messages(&first, 0, std::slice::from_ref(body)).await;
    }
    for group in &groups {
        wait_until("every message", || read_all(group, 0).len() == 40).await;
    }
    stop_all(&groups).await;
    let original: Vec<_> =
        log_segment_files(dir.path(), 3).iter().map(|file| std::fs::read(file).unwrap()).collect();
    assert!(original.len() > 3);
    for (node, changed) in [(1, [2, 17, 35]), (2, [3, 12, 28])] {
        changed.iter().for_each(|at| corrupt_message(dir.path(), node, &expected[*at]));
    }
    // The test sends as soon as there is a leader, so that the repairs may still be running.
    let mut restarted = Vec::new();
    for member in &members {
        restarted.push(start(member.id, &members, dir.path()).await);
    }
    let next = wait_for_leader(&restarted).await;
    send_messages(&next, 0, &bodies("meanwhile", 1)).await;
    for group in &restarted {
        let repaired = if group.status().node_id == 3 { 0 } else { 3 };
        wait_until("all of it", || {
            group.status().repaired_frames == repaired && group.status().corrupt_frames.is_empty()
        })
        .await;
        wait_until("every message", || read_all(group, 0).len() == 41).await;
        assert_eq!(read_all(group, 0)[..40], expected);
        assert!(group.status().stopped.is_none());
    }
    stop_all(&restarted).await;
    for node in [1, 2] {
        let files = log_segment_files(dir.path(), node);
        for (file, original) in files.iter().zip(&original).take(3) {
            assert!(std::fs::read(file).unwrap() == *original, "{}", file.display());
        }
    }
}

/// Without its identity and its first entries, a directory does not know to which group it belongs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_without_identity_and_founding_entry_is_repaired() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("a", 3)).await;
    for group in &groups {
        wait_until("every message", || read_all(group, 0).len() == 3).await;
    }
    stop_all(&groups).await;
    for name in ["member", "metadata", "dispatched"] {
        remove_path(&node_dir(dir.path(), 3).join(name));
    }
    let segment = std::fs::OpenOptions::new().write(true).open(&log_segment_files(dir.path(), 3)[0]).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&segment, &[7; 512], 0).unwrap();
    let start = |id| try_start(group_config(id, &members, dir.path()), 1, World::system());
    let mut groups = vec![start(1).await.unwrap(), start(2).await.unwrap()];
    let repaired = async {
        loop {
            match start(3).await {
                Err(StartError::RestartRequired(_)) => {}
                Ok(group) if group.status().group_id.is_none() => group.shutdown().await,
                started => return started.unwrap(),
            }
        }
    };
    groups.push(tokio::time::timeout(Duration::from_secs(60), repaired).await.unwrap());
    wait_until("the member to count again", || groups[2].status().ready).await;
    wait_until("every message", || read_all(&groups[2], 0) == bodies("a", 3)).await;
    stop_all(&groups).await;
}

/// Makes a group store messages after its last checkpoint, and puts every member in the state in which a kill would leave it.
/// Returns the messages.
async fn kill_after_checkpoint(members: &[Member], dir: &Path) -> Vec<String> {
    let groups = start_all(members, dir).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("before", 1)).await;
    // A member that has applied nothing writes a checkpoint without the group's members.
    for group in &groups {
        wait_until("the first message", || read_all(group, 0).len() == 1).await;
    }
    stop_all(&groups).await;
    let groups = start_all(members, dir).await;
    let first = wait_for_leader(&groups).await;
    let expected: Vec<_> = (0..40).map(|n| format!("{n:03}-{}", "x".repeat(50_000))).collect();
    for body in &expected {
        send_messages(&first, 0, std::slice::from_ref(body)).await;
    }
    for group in &groups {
        wait_until("every message", || read_all(group, 0).len() == 41).await;
    }
    // The next heartbeat carries the commit index, which each member then records in its file `marks`.
    tokio::time::sleep(Duration::from_millis(300)).await;
    save_dirs(dir, &groups).await;
    stop_all(&groups).await;
    (1..4).for_each(|node| restore_dir(dir, node));
    expected
}

fn remove_path(path: &Path) {
    if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }.unwrap();
}

/// Each member has a different corrupt frame, and a member must not vote until its log is intact. So the members have to repair
/// each other before they can elect a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_with_corrupt_logs_repair_each_other_before_they_elect() {
    let lost: [&[&str]; 3] = [&[], &["dispatched"], &["consumequeue"]];
    for lost in lost {
        let (dir, members) = (tempfile::tempdir().unwrap(), members());
        let expected = kill_after_checkpoint(&members, dir.path()).await;
        for node in 1..4 {
            corrupt_message(dir.path(), node, &expected[3 + 12 * (node as usize - 1)]);
            lost.iter().for_each(|name| remove_path(&node_dir(dir.path(), node).join(name)));
        }
        // The members start concurrently, because startup does not finish until another member has supplied the intact frame.
        let starting = members.iter().map(|member| start(member.id, &members, dir.path()));
        let groups = futures_util::future::join_all(starting).await;
        let next = wait_for_leader(&groups).await;
        send_messages(&next, 0, &bodies("after", 1)).await;
        for group in &groups {
            wait_until("every message", || read_all(group, 0).len() == 42).await;
            assert_eq!(read_all(group, 0)[1..41], expected);
            assert_eq!((group.status().repaired_frames, group.store().possible_loss()), (1, None));
        }
        stop_all(&groups).await;
    }
}

/// A member that starts from an outdated copy of its directory detects this only after startup. Startup needs an intact log, so
/// the other members must repair the log first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn older_copy_with_a_corrupt_log_is_repaired_and_returns_as_a_new_member() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let expected = kill_after_checkpoint(&members, dir.path()).await;
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("after", 1)).await;
    for group in &groups {
        wait_until("every message", || read_all(group, 0).len() == 42).await;
    }
    groups[2].shutdown().await;
    restore_dir(dir.path(), 3);
    corrupt_message(dir.path(), 3, &expected[30]);

    let starting = timeout(TIMEOUT, start(3, &members, dir.path()));
    let older = starting.await.expect("its log is repaired");
    let reason = restart_reason(&older).await;
    assert!(reason.contains("older copy"), "{reason}");
    let third = start(3, &members, dir.path()).await;
    wait_until("every message", || read_all(&third, 0).len() == 42).await;
    assert_eq!(read_all(&third, 0)[1..41], expected);
    stop_all(&groups[..2]).await;
    third.shutdown().await;
}

/// Node 1's configuration lists only itself, as if the other members had been added later. To repair its log, it has to find
/// their addresses in the log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_member_of_a_grown_group_is_repaired() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let expected = kill_after_checkpoint(&members, dir.path()).await;
    corrupt_message(dir.path(), 1, &expected[30]);
    let others = [start(2, &members, dir.path()).await, start(3, &members, dir.path()).await];
    let first = start(1, &members[..1], dir.path()).await;
    wait_until("every message", || read_all(&first, 0).len() == 41).await;
    assert_eq!((read_all(&first, 0)[1..].to_vec(), first.status().repaired_frames), (expected, 1));
    stop_all(&others).await;
    first.shutdown().await;
}

/// Starts nodes 1 and 2 and purges their logs up to the physical offset `start_at`. Then starts node 3, whose log is corrupt
/// before that offset. Asserts that its first start fails; at the second start its log begins at `start_at` too. Returns nodes 1
/// and 2, and node 3.
async fn start_with_expired_corruption(
    members: &[Member],
    dir: &Path,
    start_at: u64,
) -> ([RunningMember; 2], RunningMember) {
    let others = [start(1, members, dir).await, start(2, members, dir).await];
    wait_for_leader(&others).await;
    for other in &others {
        other.config().views.queues().expire(start_at);
        wait_until("the log begins later", || other.store().min_physical_offset() == start_at).await;
    }
    let config = group_config(3, members, dir);
    let ended = try_start(config, 1, World::system()).await.err().map(|e| e.to_string());
    assert!(ended.as_ref().is_some_and(|e| e.contains("begin at")), "{ended:?}");
    let third = start(3, members, dir).await;
    third.config().views.queues().expire(start_at);
    (others, third)
}

/// The other members have deleted the expired segment, so it cannot be repaired, but it is not needed any more. The member keeps
/// its unexpired segments instead of copying the whole log again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corruption_in_an_expired_segment_loses_only_that_segment() {
    const MIB: u64 = 1 << 20;
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let expected = fill_five_segments(&members, dir.path()).await;
    let inode = |path: &Path| std::os::unix::fs::MetadataExt::ino(&std::fs::metadata(path).unwrap());
    let fourth = log_segment_files(dir.path(), 3)[3].clone();
    let before = inode(&fourth);
    corrupt_message(dir.path(), 3, &expected[2]);
    remove_path(&node_dir(dir.path(), 3).join("consumequeue"));

    let (others, third) = start_with_expired_corruption(&members, dir.path(), 2 * MIB).await;
    wait_until("the rest", || read_all(&third, 0).last() == expected.last()).await;
    assert_eq!((third.store().min_physical_offset(), inode(&fourth)), (2 * MIB, before));
    stop_all(&others).await;
    third.shutdown().await;
}

/// Removes the hints that locate terms and entries in the log from a stopped member's checkpoint file `dispatched`. This imitates
/// a checkpoint written while entries were corrupt, which has no such hints.
fn remove_entry_hints(dir: &Path) {
    let file = dir.join("dispatched");
    let text = std::fs::read_to_string(&file).unwrap();
    let is_kept = |line: &&str| !["term", "entry_", "checksum"].iter().any(|name| line.starts_with(name));
    let kept: String = text.lines().filter(is_kept).map(|line| format!("{line}\n")).collect();
    let checksum = crc32c::crc32c(kept.as_bytes());
    std::fs::write(&file, format!("{kept}checksum={checksum}\n")).unwrap();
}

/// During startup, openraft searches the log for the first entry of each term. Only this search reads the corrupt entry; neither
/// the replicated tables nor the ConsumeQueues need it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_starts_without_an_expired_entry_that_has_a_corrupt_header() {
    const MIB: u64 = 1 << 20;
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let expected: Vec<_> = (0..40).map(|n| format!("{n:03}-{}", "x".repeat(100_000))).collect();
    for (sent, all) in [(&expected[..4], 4), (&expected[4..], 40)] {
        let groups = start_all(&members, dir.path()).await;
        let first = wait_for_leader(&groups).await;
        for body in sent {
            send_messages(&first, 0, std::slice::from_ref(body)).await;
        }
        for group in &groups {
            wait_until("every message", || read_all(group, 0).len() == all).await;
        }
        stop_all(&groups).await;
    }
    let file = &log_segment_files(dir.path(), 3)[0];
    let mut content = std::fs::read(file).unwrap();
    let body = content.windows(4).position(|bytes| bytes == b"002-").unwrap();
    let header = content[..body].windows(4).rposition(|bytes| bytes == b"RMQF").unwrap();
    content[header] ^= 1;
    std::fs::write(file, content).unwrap();
    remove_entry_hints(&node_dir(dir.path(), 3));

    let (others, third) = start_with_expired_corruption(&members, dir.path(), 2 * MIB).await;
    wait_until("the rest", || read_all(&third, 0).last() == expected.last()).await;
    assert_eq!(third.store().min_physical_offset(), 2 * MIB);
    stop_all(&others).await;
    third.shutdown().await;
}

/// A sole member has no other copy of a corrupt message, so it serves the intact messages and reports the corrupt one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_member_serves_intact_messages_and_reports_corrupt_ones() {
    let dir = tempfile::tempdir().unwrap();
    let members = vec![Member { id: 1, raft: free_address().to_string() }];
    let group = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&group)).await;
    let expected: Vec<_> = (0..10).map(|n| format!("{n:03}-{}", "x".repeat(1000))).collect();
    for body in &expected {
        send_messages(&group, 0, std::slice::from_ref(body)).await;
    }
    group.shutdown().await;
    corrupt_message(dir.path(), 1, &expected[4]);
    let group = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&group)).await;
    wait_until("the report of the corrupt frame", || group.status().corrupt_frames.len() == 1).await;
    let corrupt = &group.status().corrupt_frames[0];
    assert!(corrupt.contains("commitlog") && corrupt.contains("at byte"), "{corrupt}");
    let units = group.store().queue("topic", 0).unwrap().read(0, 100);
    let is_intact = |at: usize| group.store().record(units[at].physical_offset, units[at].size).is_ok();
    assert!((0..10).all(|at| is_intact(at) == (at != 4)));
    send_messages(&group, 0, &bodies("after", 1)).await;
    group.shutdown().await;
}

/// Stores messages in five segments on every member, stops the members, and returns the bodies.
async fn fill_five_segments(members: &[Member], dir: &Path) -> Vec<String> {
    let groups = start_all(members, dir).await;
    let first = wait_for_leader(&groups).await;
    let expected: Vec<_> = (0..50).map(|n| format!("{n:03}-{}", "x".repeat(100_000))).collect();
    for body in &expected {
        send_messages(&first, 0, std::slice::from_ref(body)).await;
    }
    for group in &groups {
        wait_until("every message", || read_all(group, 0).len() == 50).await;
    }
    stop_all(&groups).await;
    expected
}

/// The first start empties the ConsumeQueues, as there is no checkpoint. The second one finds their files, and a later log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_corruption_is_skipped_without_a_checkpoint() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let dir = dir.path();
    let expected = fill_five_segments(&members, dir).await;
    corrupt_message(dir, 3, &expected[2]);
    remove_path(&node_dir(dir, 3).join("dispatched"));
    let (others, third) = start_with_expired_corruption(&members, dir, 2 << 20).await;
    wait_until("the rest", || read_all(&third, 0).last() == expected.last()).await;
    stop_all(&others).await;
    third.shutdown().await;
}

/// The third member would never have the entry, and has no vote without a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_uncommitted_entry_is_dropped_while_another_member_is_empty() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let dir = dir.path();
    let groups = start_all(&members, dir).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("committed", 1)).await;
    for group in &groups {
        wait_until("the first message", || read_all(group, 0).len() == 1).await;
    }
    let (own, others) = (first.status().node_id, other_members(&groups, &first));
    let [behind, emptied] = [0, 1].map(|at| others[at].status().node_id);
    others[0].shutdown().await;
    // The leader's watermarks of this moment know nothing of the next commit, and a start syncs the entry behind them.
    let marks = node_dir(dir, own).join("marks");
    let marks_before = std::fs::read(&marks).unwrap();
    send_messages(&first, 0, &bodies("uncommitted", 1)).await;
    save_dir(dir, own);
    first.shutdown().await;
    others[1].shutdown().await;
    restore_dir(dir, own);
    std::fs::write(&marks, marks_before).unwrap();
    start(own, &members, dir).await.shutdown().await;
    corrupt_message(dir, own, "uncommitted");
    remove_dir(dir, emptied);

    let (behind, emptied) = (start(behind, &members, dir).await, start(emptied, &members, dir).await);
    let started =
        timeout(TIMEOUT, try_start(group_config(own, &members, dir), 1, World::system())).await.unwrap();
    assert!(started.is_err_and(|error| error.to_string().contains("no member has that entry")));
    let groups = [behind, start(own, &members, dir).await, emptied];
    send_messages(&*wait_for_leader(&groups).await, 0, &bodies("after", 1)).await;
    wait_until("both messages", || read_all(&groups[1], 0).len() == 2).await;
    stop_all(&groups).await;
}

/// Node 3 needs a corrupt frame that has expired on node 1, and node 2 has lost its disk. Without node 3 there is no majority.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_corruption_is_skipped_while_another_member_is_empty() {
    const LOG_START: u64 = 2 << 20;
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let dir = dir.path();
    let expected = fill_five_segments(&members, dir).await;
    corrupt_message(dir, 3, &expected[2]);
    remove_path(&node_dir(dir, 3).join("consumequeue"));
    let others = [start(1, &members, dir).await, start(2, &members, dir).await];
    wait_for_leader(&others).await;
    let [first, second] = others;
    first.config().views.queues().expire(LOG_START);
    wait_until("the log begins later", || first.store().min_physical_offset() == LOG_START).await;
    second.shutdown().await;
    remove_path(&node_dir(dir, 2));
    let second = start(2, &members, dir).await;

    let started =
        timeout(TIMEOUT, try_start(group_config(3, &members, dir), 1, World::system())).await.unwrap();
    assert!(started.is_err_and(|error| error.to_string().contains("begin at")));
    let groups = [first, start(3, &members, dir).await];
    wait_for_leader(&groups).await;
    groups[1].config().views.queues().expire(LOG_START);
    wait_until("the rest", || read_all(&groups[1], 0).last() == expected.last()).await;
    stop_all(&groups).await;
    second.shutdown().await;
}

/// Node 2 is far behind, so the leader has to read a corrupt frame for it. That frame has expired on node 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_skips_expired_corruption_that_a_follower_waits_for() {
    const LOG_START: u64 = 2 << 20;
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let dir = dir.path();
    let groups = start_all(&members, dir).await;
    let leader = wait_for_leader(&groups).await;
    send_messages(&leader, 0, &bodies("first", 1)).await;
    drop(leader);
    wait_until("the first message", || read_all(&groups[1], 0).len() == 1).await;
    groups[1].shutdown().await;
    let pair = [groups[0].clone(), groups[2].clone()];
    let expected: Vec<_> = (0..40).map(|n| format!("{n:03}-{}", "x".repeat(100_000))).collect();
    for body in &expected {
        let leader = wait_for_leader(&pair).await;
        send_messages(&leader, 0, std::slice::from_ref(body)).await;
    }
    wait_until("every message", || pair.iter().all(|group| read_all(group, 0).len() == 41)).await;
    pair[0].config().views.queues().expire(LOG_START);
    wait_until("the log begins later", || pair[0].store().min_physical_offset() == LOG_START).await;
    stop_all(&pair).await;
    drop((groups, pair));
    corrupt_message(dir, 3, &expected[2]);

    let (second, third) = (start(2, &members, dir).await, start(3, &members, dir).await);
    wait_until("the election", || third.status().role == Role::Leader).await;
    let first = start(1, &members, dir).await;
    assert!(restart_reason(&third).await.contains("begin at"));
    let groups = [first, start(3, &members, dir).await];
    assert_eq!(groups[1].store().min_physical_offset(), LOG_START);
    let leader = wait_for_leader(&groups).await;
    send_messages(&leader, 0, &bodies("after", 1)).await;
    stop_all(&groups).await;
    second.shutdown().await;
}

/// Neither the configuration nor a checkpoint tells the founder that its group has grown.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn founder_without_a_checkpoint_of_its_members_is_repaired() {
    let dir = tempfile::tempdir().unwrap();
    let members = &members()[..1];
    let (_, founder) = replacement::start_founding_members(members, dir.path()).await;
    let expected = bodies("before the growth", 1);
    send_messages(&founder, 0, &expected).await;
    founder.set_desired_roles(&[(2, raftmq_raft::DesiredRole::Learner)], false).await.unwrap();
    let (_, joined) = replacement::start_joining_node(2, members, dir.path()).await;
    let own = node_dir(dir.path(), 1);
    wait_until("the copy", || read_all(&joined, 0) == expected && own.join("peers").exists()).await;
    founder.shutdown().await;
    ["metadata", "dispatched"].iter().for_each(|name| remove_path(&own.join(name)));
    corrupt_message(dir.path(), 1, &expected[0]);
    let starting = try_start(group_config(1, members, dir.path()), 2, World::system());
    let founder = timeout(TIMEOUT, starting).await.unwrap().unwrap();
    wait_until("the repaired message", || read_all(&founder, 0) == expected).await;
    stop_all(&[founder, joined]).await;
}
