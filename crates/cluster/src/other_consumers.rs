//! [`OtherConsumers`]: a leader asks the other broker groups about their consumers every second. It so learns who has begun a
//! topic without it, who pops one, and whether a drained consumer still works elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use raftmq_broker::metadata::DrainProgress;
use raftmq_broker::{ConsumerReport, OtherReaders, PoppedTopics, ReaderList};
use raftmq_world::hash::hash_of;
use tokio::time::{Instant, timeout_at};

use crate::brokers::Brokers;
use crate::call::Call;
use crate::member::Member;
use crate::reconciler::exchange::Peers;

const PATIENCE: Duration = Duration::from_millis(750);
/// The readers that have come are looked for at this interval.
const REVIEW_INTERVAL: Duration = Duration::from_secs(10);
/// With long lists, the interval is this many of their pauses.
const PAUSES_PER_REVIEW: u32 = 10;

struct Peer {
    readers: OtherReaders,
    drains: Vec<DrainProgress>,
    popped: PoppedTopics,
}

/// A leader's memory during one term.
pub(crate) struct OtherConsumers {
    peers: BTreeMap<String, Peer>,
    /// The end of the own log before the last round.
    log_end: u64,
    /// A hash of the own tables and of the reports from which the table of awaited readers was made.
    stored: Option<u64>,
    stored_at: Instant,
    /// A hash of the topics' version and the feature level at which the former readers were last awaited.
    checked_topics: Option<u64>,
}

impl OtherConsumers {
    pub(crate) fn new(leader: &Member) -> Self {
        let replica = leader.replica();
        let log_end = replica.away_since().unwrap_or_else(|| replica.store().max_physical_offset());
        Self {
            peers: BTreeMap::new(),
            log_end,
            stored: None,
            stored_at: Instant::now(),
            checked_topics: None,
        }
    }

    pub(crate) async fn take_round(&mut self, brokers: &Brokers, leader: &Member) {
        let since = std::mem::replace(&mut self.log_end, leader.replica().store().max_physical_offset());
        self.await_former_readers(leader).await;
        if !leader.knows_others() {
            leader.retries().set_popped_elsewhere(BTreeMap::new());
            if leader.state().awaited_readers.count() > 0 {
                self.peers.clear();
                self.store_readers(leader).await;
            }
            return;
        }
        let peers = Peers::find(brokers).await;
        let mut names = leader.records(|set| peers.expected(set));
        names.remove(leader.name());
        self.peers.retain(|name, _| names.contains(name));
        for name in names {
            let readers = OtherReaders {
                broker: name.clone(),
                list: ReaderList::default(),
                since: leader.state().awaited_readers.silent_since(&name).unwrap_or(since),
                is_complete: false,
            };
            self.peers.entry(name).or_insert(Peer {
                readers,
                drains: Vec::new(),
                popped: PoppedTopics::new(),
            });
        }
        join_all(self.peers.values_mut().map(|peer| peer.refresh(&peers))).await;
        leader.drains().set_others(self.peers.values().flat_map(|peer| peer.drains.clone()).collect());
        let popped =
            self.peers.iter_mut().map(|(name, peer)| (name.clone(), std::mem::take(&mut peer.popped)));
        leader.retries().set_popped_elsewhere(popped.collect());
        if self.store_readers(leader).await {
            for peer in self.peers.values_mut().filter(|peer| peer.readers.is_complete) {
                peer.readers.since = self.log_end;
            }
        }
    }

    async fn await_former_readers(&mut self, leader: &Member) {
        let topics =
            Some(hash_of((leader.state().topics.version(), leader.replica().group().feature_level())));
        if self.checked_topics != topics {
            match leader.await_former_readers().await {
                Ok(()) => self.checked_topics = topics,
                Err(problem) => {
                    tracing::debug!(%problem, broker = leader.name(), "former readers are stored later");
                }
            }
        }
    }

    /// Returns true once the table of awaited readers agrees with the reports.
    async fn store_readers(&mut self, leader: &Member) -> bool {
        let state = leader.state();
        let others: Vec<_> = self.peers.values().map(|peer| peer.readers.clone()).collect();
        let reports: Vec<_> = others.iter().map(|other| (other.list.digests(), other.is_complete)).collect();
        let children = leader.replica().store().children().totals().0;
        let sources =
            Some(hash_of((reports, state.topics.version(), state.broadcasters.version(), children)));
        let is_current = self.stored == sources;
        let age = self.stored_at.elapsed();
        let pause: Duration = others.iter().map(|other| other.list.pause()).sum();
        let is_due =
            state.awaited_readers.count() > 0 && age >= REVIEW_INTERVAL.max(pause * PAUSES_PER_REVIEW);
        let pauses = self.stored.is_some() && age < pause;
        if pauses || is_current && !is_due {
            return is_current;
        }
        if let Err(problem) = leader.await_readers(others).await {
            tracing::debug!(%problem, broker = leader.name(), "the readers of other broker groups are stored later");
            return false;
        }
        self.stored = sources;
        self.stored_at = Instant::now();
        true
    }
}

impl Peer {
    /// Fetches as many pages as come in time. The next round goes on from there.
    async fn refresh(&mut self, peers: &Peers<'_>) {
        let OtherReaders { broker, list, is_complete, .. } = &mut self.readers;
        self.drains.clear();
        *is_complete = false;
        let deadline = Instant::now() + PATIENCE;
        let mut has_more = peers.listed().any(|listed| listed == broker);
        while has_more && Instant::now() < deadline {
            let call = Call::Consumers(list.digests());
            let answer = peers.brokers.call::<ConsumerReport>(&peers.directory, broker, &call);
            let Ok(Ok(report)) = timeout_at(deadline, answer).await else { return };
            has_more = report.readers.has_more;
            *is_complete = !has_more && !report.is_outdated;
            list.merge(report.readers);
            self.drains = report.drains;
            self.popped = report.popped;
        }
    }
}
