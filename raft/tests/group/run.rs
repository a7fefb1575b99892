//! Tests of elections, sends, failover and restarts.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_survive_a_change_of_leader_and_a_restart_of_all() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let mut groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    let outcomes = first.propose(PlainTable::change(&SumCommand::Add(4))).await.unwrap();
    assert_eq!(outcomes.first::<PlainTable>(), Some(4));
    let mut expected = Vec::new();
    for round in 0..20 {
        let bodies = bodies(&format!("first{round}"), 100);
        let positions = send_messages(&first, 0, &bodies).await;
        assert_eq!(positions.len(), 100);
        assert_eq!(positions[0].queue_offset, expected.len() as u64);
        expected.extend(bodies);
    }

    // The leader stops, and the others elect a new one.
    let stopped = first.status().node_id;
    first.shutdown().await;
    assert!(is_refused(&first, batch(0, &bodies("late", 1))).await);
    groups.retain(|g| g.status().node_id != stopped);
    let second = wait_for_leader(&groups).await;
    assert_ne!(second.status().node_id, stopped);
    let more = bodies("second", 50);
    send_messages(&second, 0, &more).await;
    expected.extend(more);

    // The stopped member returns and catches up.
    groups.push(start(stopped, &members, dir.path()).await);
    for group in &groups {
        wait_until("a member with every message", || read_all(group, 0).len() == expected.len()).await;
        assert_eq!(read_all(group, 0), expected);
        assert_eq!(group.plain.get(), 4);
    }

    // All members stop and start again.
    stop_all(&groups).await;
    let restarted = start_all(&members, dir.path()).await;
    let third = wait_for_leader(&restarted).await;
    let positions = send_messages(&third, 0, &bodies("third", 1)).await;
    assert_eq!(positions[0].queue_offset, expected.len() as u64);
    expected.extend(bodies("third", 1));
    wait_until("the last message", || read_all(&third, 0).len() == expected.len()).await;
    assert_eq!(read_all(&third, 0), expected);
    assert_eq!(third.plain.get(), 4);
    for group in &restarted {
        group.shutdown().await;
        assert_eq!(group.status().role, Role::Stopped);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("a", 10)).await;
    let own = first.status().node_id;
    first.transfer_leadership(None).await;
    let others: Vec<RunningMember> = groups.iter().filter(|g| g.status().node_id != own).cloned().collect();
    let second = wait_for_leader(&others).await;
    let positions = send_messages(&second, 0, &bodies("b", 1)).await;
    assert_eq!(positions[0].queue_offset, 10);
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_their_change_are_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let mut groups = start_all(&members, dir.path()).await;
    let mut expected = Vec::new();
    let mut next = 0;
    for round in 0..3 {
        let leader = wait_for_leader(&groups).await;
        assert_eq!(leader.message_table.get(), next);
        // Two batches without a table change are submitted around the batch that has one. The leader may merge such plain batches
        // into one entry.
        let plain = [bodies("before", 3), bodies("after", 3)];
        let due = bodies(&format!("due{round}"), 100);
        let (mut with_change, outcome) = batch(0, &due);
        with_change.change = Some(MessageTable::change(&SumCommand::Add(100)));
        let term = leader.watch_role().borrow().term;
        let mut stale = batch(0, &due);
        stale.0.term = Some(term - 1);
        assert!(is_refused(&leader, stale).await);
        with_change.term = Some(term);
        let (before, outcome_before) = batch(1, &plain[0]);
        let (after, outcome_after) = batch(1, &plain[1]);
        for batch in [before, with_change, after] {
            leader.submit(batch);
        }
        let positions = timeout(TIMEOUT, outcome).await.unwrap().unwrap().unwrap();
        // The outcome arrives when the change is applied, not as soon as it is committed.
        next += 100;
        assert_eq!(leader.message_table.get(), next);
        assert_eq!((positions.len(), positions[0].queue_offset), (100, expected.len() as u64));
        for sent_outcome in [outcome_before, outcome_after] {
            assert_eq!(timeout(TIMEOUT, sent_outcome).await.unwrap().unwrap().unwrap().len(), 3);
        }
        expected.extend(due);

        let stopped = leader.status().node_id;
        leader.shutdown().await;
        groups.retain(|g| g.status().node_id != stopped);
        groups.push(start(stopped, &members, dir.path()).await);
    }
    for group in &groups {
        wait_until("a member with every message", || read_all(group, 0).len() == expected.len()).await;
        assert_eq!(read_all(group, 0), expected);
        wait_until("the progress", || group.message_table.get() == next).await;
    }
    stop_all(&groups).await;

    // If messages are refused, their change is not applied either.
    let restarted = start_all(&members, dir.path()).await;
    let leader = wait_for_leader(&restarted).await;
    let (mut refused, outcome) = batch(raftmq_store::QUEUE_ID_MAX as i32 + 1, &bodies("a", 1));
    refused.change = Some(MessageTable::change(&SumCommand::Add(1)));
    let alone = refused.change.clone().unwrap();
    assert!(matches!(leader.propose(alone).await, Err(ProposeError::Refused(_))), "messages go with it");
    refused.term = Some(leader.watch_role().borrow().term);
    leader.submit(refused);
    assert!(matches!(timeout(TIMEOUT, outcome).await.unwrap().unwrap(), Err(ProposeError::Refused(_))));
    assert_eq!(leader.message_table.get(), next);
    stop_all(&restarted).await;
}

#[tokio::test]
async fn contradicting_configuration_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let members = vec![Member { id: 1, raft: free_address().to_string() }];
    let group = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&group)).await;
    let config = || group_config(1, &members, dir.path());
    assert!(matches!(try_start(config(), 1, World::system()).await, Err(StartError::Listen { .. })));
    let elsewhere = Endpoint::new(free_address(), World::system());
    let second = try_start_at(&elsewhere, config(), 1).await;
    assert!(matches!(second, Err(StartError::Store(_))), "the directory is in use");
    group.shutdown().await;
    drop(group);

    let mut other = group_config(1, &members, dir.path());
    other.segment_bytes *= 2;
    assert!(matches!(try_start(other, 1, World::system()).await, Err(StartError::Store(_))));
    let mut other = group_config(1, &members, dir.path());
    other.cluster = "another".into();
    assert!(matches!(try_start(other, 1, World::system()).await, Err(StartError::Store(_))));
    let absent = try_start(group_config(2, &members, dir.path()), 1, World::system()).await;
    assert!(matches!(absent, Err(StartError::Config(_))), "not a member");
}

#[tokio::test]
async fn refused_messages_do_not_stop_the_member() {
    let dir = tempfile::tempdir().unwrap();
    let members = vec![Member { id: 1, raft: free_address().to_string() }];
    let group = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&group)).await;
    let no_such_queue = raftmq_store::QUEUE_ID_MAX as i32 + 1;
    let (refused, outcome) = batch(no_such_queue, &bodies("a", 1));
    group.submit(refused);
    let outcome = timeout(TIMEOUT, outcome).await.unwrap().unwrap();
    assert!(matches!(outcome, Err(ProposeError::Refused(_))), "{outcome:?}");
    let positions = send_messages(&group, 0, &bodies("b", 2)).await;
    assert_eq!(positions[0].queue_offset, 0);
    group.shutdown().await;
    let restarted = start(1, &members, dir.path()).await;
    wait_for_leader(std::slice::from_ref(&restarted)).await;
    assert_eq!(send_messages(&restarted, 0, &bodies("c", 1)).await[0].queue_offset, 2);
    restarted.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_a_majority_stops_serving() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let groups = start_all(&members, dir.path()).await;
    let first = wait_for_leader(&groups).await;
    send_messages(&first, 0, &bodies("a", 1)).await;
    let own = first.status().node_id;
    for group in groups.iter().filter(|g| g.status().node_id != own) {
        group.shutdown().await;
    }
    let (pending, outcome) = batch(0, &bodies("open", 1));
    first.submit(pending);
    wait_until("a leader that no longer serves", || !first.status().ready).await;
    // A leader proposes sends for half a second after its lease has lapsed.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(is_refused(&first, batch(0, &bodies("late", 1))).await);

    let other = members.iter().map(|m| m.id).find(|id| *id != own).unwrap();
    let back = start(other, &members, dir.path()).await;
    let pair = [first.clone(), back];
    let next = wait_for_leader(&pair).await;
    let positions = send_messages(&next, 0, &bodies("b", 1)).await;
    // The batch that was in flight when the majority was lost may either succeed or fail.
    let outcome = timeout(TIMEOUT, outcome).await.unwrap().unwrap();
    match outcome {
        Ok(earlier) => assert_eq!((earlier[0].queue_offset, positions[0].queue_offset), (1, 2)),
        Err(e) => assert!(matches!(e, ProposeError::OutcomeUnknown | ProposeError::NotLeader { .. }), "{e}"),
    }
    stop_all(&pair).await;
}

/// The system clock, with the second field added to its wall time as an offset in milliseconds.
#[derive(Debug)]
struct OffsetClock(SystemClock, i64);

impl Clock for OffsetClock {
    fn now_ms(&self) -> i64 {
        self.0.now_ms() + self.1
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_reports_clock_differences_and_offline_members() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let mut groups = Vec::new();
    for member in &members {
        let ahead_ms = if member.id == 2 { 3_600_000 } else { 0 };
        let clock = Arc::new(OffsetClock(SystemClock::default(), ahead_ms));
        let world = World { clock, ..World::system() };
        let config = group_config(member.id, &members, dir.path());
        groups.push(try_start(config, 1, world).await.unwrap());
    }
    let leader = wait_until_formed(&groups).await;
    let own = leader.config().node_id;
    let off_ms = |id: u64| if id == 2 { 3_600_000 } else { 0 };
    wait_until("every clock to be compared", || {
        leader.status().members.iter().filter(|member| member.id != own).all(|member| {
            // The tolerance is generous, because a slow reply reduces the measured difference between the clocks.
            let expected = off_ms(member.id) - off_ms(own);
            member.clock_ahead_ms.is_some_and(|ahead| (ahead - expected).abs() < 60_000)
        })
    })
    .await;
    let online =
        |id: u64| leader.status().members.iter().find(|member| member.id == id).and_then(|m| m.online);
    wait_until("all members to be online", || members.iter().all(|member| online(member.id) == Some(true)))
        .await;
    let stopped = groups.iter().find(|group| group.config().node_id != own).unwrap();
    stopped.shutdown().await;
    let stopped = stopped.config().node_id;
    wait_until("the member to be stopped", || online(stopped) == Some(false)).await;
    stop_all(&groups).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upgraded_group_keeps_its_level_until_the_upgrade_is_finished() {
    let (dir, members) = (tempfile::tempdir().unwrap(), members());
    let start_all = async |levels: [FeatureLevel; 3], finishes_upgrades| {
        let mut groups = Vec::new();
        for (id, level) in (1..).zip(levels) {
            let config = GroupConfig { finishes_upgrades, ..group_config(id, &members, dir.path()) };
            groups.push(try_start(config, level, World::system()).await.unwrap());
        }
        groups
    };
    let mut groups = start_all([2; 3], false).await;
    wait_until("the first level", || groups.iter().all(|group| group.feature_level() == 2)).await;
    for (levels, is_automatic, expected) in [([3, 2, 3], true, 2), ([3; 3], false, 3), ([4; 3], true, 4)] {
        for group in groups {
            group.shutdown().await;
        }
        groups = start_all(levels, is_automatic).await;
        let leader = wait_for_leader(&groups).await;
        let is_known =
            |(id, level)| leader.member_info(id).is_some_and(|member| member.max_feature_level == level);
        wait_until("the members' releases", || (1..).zip(levels).all(is_known)).await;
        match expected {
            2 => {
                assert!(leader.finish_upgrade().await.unwrap_err().to_string().contains("start node 2 first"))
            }
            3 => {
                // The leader would raise the level at its next check, a second after it has recorded the releases.
                tokio::time::sleep(Duration::from_millis(1500)).await;
                assert_eq!((leader.feature_level(), leader.finish_upgrade().await), (2, Ok(3)));
            }
            _ => {}
        }
        wait_until("the level", || groups.iter().all(|group| group.feature_level() == expected)).await;
    }
    for group in groups {
        group.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn feature_level_rises_once_every_member_supports_it() {
    let dir = tempfile::tempdir().unwrap();
    let members = members();
    let release = |id, max_feature_level| {
        try_start(group_config(id, &members, dir.path()), max_feature_level, World::system())
    };
    let mut groups = vec![release(1, 1).await.unwrap()];
    for id in [2, 3] {
        groups.push(release(id, 2).await.unwrap());
    }
    let first = wait_until_formed(&groups).await;
    first.propose(PlainTable::change(&SumCommand::Add(3))).await.unwrap();
    let reason = match first.propose(PlainTable::change(&SumCommand::Double)).await {
        Err(ProposeError::FeatureNotEnabled(missing)) => missing.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(
        reason.contains("needs feature level 2") && reason.contains("node 1 supports only feature level 1"),
        "{reason}"
    );
    let (mut with_change, outcome) = batch(0, &bodies("a", 1));
    with_change.change = Some(MessageTable::change(&SumCommand::Double));
    with_change.term = Some(first.watch_role().borrow().term);
    first.submit(with_change);
    assert!(matches!(outcome.await.unwrap(), Err(ProposeError::FeatureNotEnabled(_))));

    // Node 1, the only member with the old release, is upgraded.
    groups.remove(0).shutdown().await;
    groups.push(release(1, 2).await.unwrap());
    wait_until("the next level", || groups.iter().all(|group| group.feature_level() == 2)).await;
    let second = wait_for_leader(&groups).await;
    second.propose(PlainTable::change(&SumCommand::Double)).await.unwrap();
    for group in &groups {
        wait_until("the change", || group.plain.get() == 6).await;
    }

    // A member that is downgraded to the old release fails to start, with an error that says why.
    groups.pop().unwrap().shutdown().await;
    match release(1, 1).await.map(drop) {
        Err(StartError::ReleaseTooOld(reason)) => {
            assert!(
                reason.contains("node 1") && reason.contains("the broker group is at level 2"),
                "{reason}"
            );
        }
        other => panic!("{other:?}"),
    }
    stop_all(&groups).await;
}
