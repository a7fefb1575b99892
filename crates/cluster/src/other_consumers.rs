//! [`OtherConsumers`]: a leader asks the other broker groups about their consumers every second. It so learns who has begun a
//! topic without it, and whether a drained consumer still works elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_broker::metadata::DrainProgress;
use raftmq_broker::{ConsumerQuery, ConsumerReport, OtherReader, OtherReaders, ReaderStatus};
use tokio::time::{Instant, timeout};

use crate::brokers::Brokers;
use crate::call::Call;
use crate::member::Member;
use crate::reconciler::exchange::Peers;

const PATIENCE: Duration = Duration::from_millis(750);
/// The readers that have come are looked for at this interval.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// A long list of readers is fetched less often, so that its cost stays the same.
const PAUSE_PER_READER: Duration = Duration::from_micros(200);

struct Peer {
    /// `None` until the broker group has reported.
    stamp: Option<u64>,
    readers: BTreeMap<String, ReaderStatus>,
    drains: Vec<DrainProgress>,
    /// The end of the own log before the last report whose readers are stored.
    since: u64,
    due_at: Instant,
    is_silent: bool,
}

/// A leader's memory during one term.
pub(crate) struct OtherConsumers {
    peers: BTreeMap<String, Peer>,
    /// The end of the own log before the last round.
    log_end: u64,
    /// The versions of the own tables, and the stamps of the reports, from which the table of awaited readers was made.
    stored: Vec<Option<u64>>,
    stored_at: Instant,
}

impl OtherConsumers {
    pub(crate) fn new(leader: &Member) -> Self {
        let replica = leader.replica();
        let log_end = replica.away_since().unwrap_or_else(|| replica.store().max_physical_offset());
        Self { peers: BTreeMap::new(), log_end, stored: Vec::new(), stored_at: Instant::now() }
    }

    pub(crate) async fn take_round(&mut self, brokers: &Brokers, leader: &Member) {
        let since = std::mem::replace(&mut self.log_end, leader.replica().store().max_physical_offset());
        if !leader.knows_others() {
            return;
        }
        let peers = Peers::find(brokers).await;
        let mut names = leader.records(|set| peers.expected(set));
        names.remove(leader.name());
        self.peers.retain(|name, _| names.contains(name));
        for name in names {
            let new = || Peer {
                stamp: None,
                readers: BTreeMap::new(),
                drains: Vec::new(),
                since: leader.state().awaited_readers.silent_since(&name).unwrap_or(since),
                is_silent: true,
                due_at: Instant::now(),
            };
            self.peers.entry(name.clone()).or_insert_with(new);
        }
        let answered = join_all(self.peers.iter_mut().map(|(name, peer)| peer.refresh(&peers, name))).await;
        leader.drains().set_others(self.peers.values().flat_map(|peer| peer.drains.clone()).collect());

        let sources = self
            .peers
            .values()
            .map(|peer| peer.stamp.filter(|_| !peer.is_silent))
            .chain(
                [
                    leader.state().topics.version(),
                    leader.state().broadcasters.version(),
                    leader.replica().store().children().totals().0 as u64,
                ]
                .map(Some),
            )
            .collect();
        let is_due =
            leader.state().awaited_readers.count() > 0 && self.stored_at.elapsed() >= REVIEW_INTERVAL;
        if self.stored != sources || is_due {
            if let Err(problem) = leader.await_readers(self.readers()).await {
                return tracing::debug!(%problem, broker = leader.name(), "the readers of other broker groups are stored later");
            }
            self.stored = sources;
            self.stored_at = Instant::now();
        }
        for (peer, _) in self.peers.values_mut().zip(answered).filter(|(_, has_answered)| *has_answered) {
            peer.since = self.log_end;
        }
    }

    fn readers(&self) -> OtherReaders {
        let mut readers = BTreeMap::new();
        for peer in self.peers.values() {
            for (name, &status) in &peer.readers {
                let known = readers.entry(name.clone()).or_insert(OtherReader { status, since: peer.since });
                *known = OtherReader { status: known.status.max(status), since: known.since.min(peer.since) };
            }
        }
        let silent = self.peers.iter().filter(|(_, peer)| peer.is_silent);
        OtherReaders { readers, silent: silent.map(|(name, peer)| (name.clone(), peer.since)).collect() }
    }
}

impl Peer {
    /// Returns true if the broker group has answered.
    async fn refresh(&mut self, peers: &Peers<'_>, name: &str) -> bool {
        if Instant::now() < self.due_at && self.drains.is_empty() {
            return false;
        }
        self.drains.clear();
        let report = fetch(peers, name, self.stamp).await;
        self.is_silent = report.is_none();
        let Some(report) = report else { return false };
        self.drains = report.drains;
        if self.stamp.replace(report.stamp) != Some(report.stamp) {
            self.readers = report.readers;
            self.due_at = Instant::now() + PAUSE_PER_READER * self.readers.len() as u32;
        }
        true
    }
}

/// Returns a broker group's report with the readers of all its pages.
async fn fetch(peers: &Peers<'_>, name: &str, stamp: Option<u64>) -> Option<ConsumerReport> {
    peers.listed().find(|listed| *listed == name)?;
    let ask = async |query: ConsumerQuery| {
        let call = Call::Consumers(query);
        timeout(PATIENCE, peers.brokers.call::<ConsumerReport>(&peers.directory, name, &call))
            .await
            .ok()?
            .ok()
    };
    let mut report = ask(ConsumerQuery { stamp, after: String::new() }).await?;
    while report.has_more {
        let after = report.readers.last_key_value()?.0.clone();
        let mut page = ask(ConsumerQuery { stamp: None, after }).await?;
        report.readers.append(&mut page.readers);
        report.has_more = page.has_more;
    }
    Some(report)
}
