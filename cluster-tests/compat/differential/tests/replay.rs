//! Compares the replies of a real group with the recorded replies of the Java broker.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::Result;
use raftmq_cluster_tests::harness::{Group, GroupOptions, PortKind};
use raftmq_differential::catalog::Catalog;
use raftmq_differential::compare::{AcceptedDifference, Difference};
use raftmq_differential::record::{RecordedCase, from_text};
use raftmq_differential::run::for_each_parallel;
use raftmq_differential::script::CaseNames;
use raftmq_differential::session::{Session, TargetBroker};

/// The number of test cases that run in parallel. Each case mostly waits for the effects of its requests.
const WORKERS: usize = 16;
/// A case with differences is run again with its `wait` steps this many times as long, in case the machine was merely busy.
const CONFIRM_SLOWNESS: u32 = 5;

/// Runs recorded cases against a RaftMQ broker.
struct Replay {
    catalog: Catalog,
    target: [TargetBroker; 1],
    accepted: Vec<AcceptedDifference>,
    next: AtomicU32,
}

impl Replay {
    /// Replays a case, with its `wait` steps taking `slowness` times as long, and returns how the replies differ from the
    /// recording.
    fn differences(&self, record: &RecordedCase, slowness: u32) -> Result<Vec<Difference>> {
        let names = CaseNames::new(0, self.next.fetch_add(1, Ordering::Relaxed));
        let case = record.to_case(&self.catalog)?;
        let sent = Session::new(&self.catalog, &self.target, names.clone()).run_case(&case, slowness)?;
        Ok(record.find_differences(&case, &sent, &names, &self.accepted))
    }
}

#[test]
fn group_replies_like_recorded_java_broker() {
    let mut group = Group::start(&GroupOptions { flush: "async".into(), ..GroupOptions::default() }).unwrap();
    let leader = group.wait_all_caught_up(Duration::from_secs(30)).unwrap().node_id;
    let node = group.node(leader);
    let (broker, name_server) = (node.addr(PortKind::Client), node.addr(PortKind::NameServer));
    let replay = Replay {
        catalog: Catalog::load().unwrap(),
        target: [TargetBroker { name: "ours".into(), broker, name_server }],
        accepted: serde_json::from_str(include_str!("../data/accepted.json")).unwrap(),
        next: AtomicU32::new(1),
    };
    let records = from_text(include_str!("../data/recorded.jsonl")).unwrap();
    assert!(records.len() > 300, "{} records", records.len());

    let failed = Mutex::new(Vec::new());
    let pauses = |at: usize| records[at].has_pause();
    for_each_parallel(WORKERS, records.len(), pauses, |at| {
        if !replay.differences(&records[at], 1).unwrap().is_empty() {
            failed.lock().unwrap().push(&records[at]);
        }
    });

    let mut report = String::new();
    for record in failed.into_inner().unwrap() {
        for difference in replay.differences(record, CONFIRM_SLOWNESS).unwrap() {
            let Difference { request, at, java, ours, .. } = difference;
            report += &format!("{}\n  {request}: {at}: java {java}, ours {ours}\n", record.id);
        }
    }
    assert!(report.is_empty(), "{report}");
}
