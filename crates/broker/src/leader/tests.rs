//! Tests of the leadership, its locks and its tasks, on a broker group of one member.

use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use raftmq_raft::Purpose;
use tokio::sync::oneshot;

use super::*;
use crate::replica::term::Term;
use crate::state::{Topic, TopicCommand, Topics};
use crate::tests::start_single_member;

fn create_topic(name: &str) -> Entry {
    Entry::command::<Topics>(Purpose::Ordinary, &TopicCommand::Put(Topic::new(name, 1, 6))).unwrap()
}

#[tokio::test]
async fn entry_of_an_earlier_term_is_not_stored() {
    let dir = tempfile::tempdir().unwrap();
    let replica = start_single_member(dir.path()).await;
    let current = Leadership::current(&replica).unwrap();
    let mut earlier = current.clone();
    earlier.term = Arc::new(Term { number: current.term() - 1, ..Term::default() });
    for entry in [create_topic("Early"), Entry::Messages(MessageEntry::default())] {
        assert!(matches!(earlier.write(entry).await, WriteOutcome::NotStored(NotStored::ForNow(_))));
    }
    assert!(matches!(current.write(create_topic("Now")).await, WriteOutcome::Stored(_)));
    assert!(replica.state().topics.has("Now") && !replica.state().topics.has("Early"));
    replica.group().shutdown().await;
}

#[tokio::test]
async fn write_that_nobody_awaits_keeps_its_locks_until_it_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let replica = start_single_member(dir.path()).await;
    let mut first = Leadership::current(&replica).unwrap();
    let mut second = Leadership::current(&replica).unwrap();
    drop(first.lock_copies().await.lock_leases().await.write(create_topic("Abandoned")));
    assert!(second.lock_copies().now_or_never().is_none() && second.lock_leases().now_or_never().is_none());
    second.lock_leases().await;
    assert!(replica.state().topics.has("Abandoned"));
    replica.group().shutdown().await;
}

#[tokio::test]
async fn deletion_that_waits_for_copies_holds_up_no_commit() {
    let dir = tempfile::tempdir().unwrap();
    let replica = start_single_member(dir.path()).await;
    let [mut copier, mut deleter, mut committer] = [(); 3].map(|()| Leadership::current(&replica).unwrap());
    let copying = copier.lock_copies().await;
    let mut deleting = Box::pin(deleter.lock_copies_and_commits());
    assert!((&mut deleting).now_or_never().is_none());
    assert!(committer.lock_commits().now_or_never().is_some());
    drop(copying);
    let _deleting = deleting.await;
    assert!(committer.lock_commits().now_or_never().is_none());
    replica.group().shutdown().await;
}

/// A task that loses its leadership during a write, reports whether the write is stored, and then never returns.
struct LosingTask(Mutex<Option<(oneshot::Sender<bool>, oneshot::Sender<()>)>>);

impl LeaderTask for LosingTask {
    async fn lead(&self, leadership: Leadership) {
        let (report, _is_running) = self.0.lock().take().expect("there is only one term");
        let mut writing = leadership.write(create_topic("Last"));
        assert!((&mut writing).now_or_never().is_none());
        leadership.term.is_lost.send_replace(true);
        report.send(writing.await.error().is_none()).unwrap();
        std::future::pending().await
    }
}

#[tokio::test]
async fn task_of_a_lost_leadership_gets_its_last_outcome_and_is_then_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let replica = start_single_member(dir.path()).await;
    let (report, is_stored) = oneshot::channel();
    let (is_running, dropped) = oneshot::channel();
    let task = LosingTask(Mutex::new(Some((report, is_running))));
    tokio::select! {
        () = run_while_leading(&replica, &task) => panic!("the member still runs"),
        _ = dropped => {}
    }
    assert_eq!(is_stored.await, Ok(true));
    assert!(Leadership::current(&replica).is_err());
    replica.group().shutdown().await;
}
