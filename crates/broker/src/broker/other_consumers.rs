//! The leader's part in the exchange by which broker groups learn of each other's consumers: who has begun a topic, and how far
//! a drain has come.

use std::collections::BTreeMap;
use std::ops::Bound;

use raftmq_world::hash::hash_of;
use serde::{Deserialize, Serialize};

use super::Broker;
use crate::clients::Connection;
use crate::consume::broadcasters::write_in_parts;
use crate::consume::reader_list::{ReaderList, ReaderStatus};
use crate::error::Error;
use crate::leader::Leadership;
use crate::limits::AWAITED_READERS_MAX;
use crate::metadata::DrainProgress;
use crate::queue::QueueKind;
use crate::replica::Replica;
use crate::state::{AwaitedReader, Named, NamedCommand, ReaderKey};

const READERS_PER_REPORT_MAX: usize = 10_000;
/// The sizes of the tables do not show every change of the readers, so these are also listed anew at this interval.
const STAMP_INTERVAL_MS: i64 = 30_000;
/// A broadcasting consumer has chosen its place this long after its first heartbeat. Clients rebalance every 20 s.
const ARRIVAL_MS_MAX: i64 = 60_000;

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct ConsumerQuery {
    /// The stamp of the readers that the sender has.
    pub stamp: Option<u64>,
    /// The name of the last reader on the previous page.
    pub after: String,
}

#[derive(Debug, Deserialize, Serialize)]
pub struct ConsumerReport {
    pub stamp: u64,
    /// Empty if the query has the same stamp.
    pub readers: BTreeMap<String, ReaderStatus>,
    pub has_more: bool,
    pub drains: Vec<DrainProgress>,
}

#[derive(Clone, Copy, Debug)]
pub struct OtherReader {
    pub status: ReaderStatus,
    /// The end of this broker group's log before it could have learned of the reader.
    pub since: u64,
}

/// The readers on the other broker groups, by name.
#[derive(Debug)]
pub struct OtherReaders {
    pub readers: BTreeMap<String, OtherReader>,
    /// The broker groups that do not answer, each with the end of the own log before its last report.
    pub silent: BTreeMap<String, u64>,
}

impl<C: Connection> Broker<C> {
    /// Can take long with many readers.
    ///
    /// # Errors
    /// This member is not the leader.
    pub fn consumer_report(&self, query: &ConsumerQuery) -> Result<ConsumerReport, Error> {
        let state = self.replica.state();
        let interval = self.replica.group().clock().now_ms() / STAMP_INTERVAL_MS;
        let source = hash_of((
            self.replica.leader_term()?,
            state.offsets.count(),
            state.broadcasters.version(),
            interval,
        ));
        let mut list = self.reader_list.lock();
        if list.source != source && (query.after.is_empty() || list.readers.is_empty()) {
            let readers = self.readers();
            *list = ReaderList { source, stamp: hash_of(&readers), readers };
        }
        let stamp = list.stamp;
        let later = list.readers.range::<String, _>((Bound::Excluded(&query.after), Bound::Unbounded));
        let mut later =
            later.take_while(|_| query.stamp != Some(stamp)).map(|(name, status)| (name.clone(), *status));
        Ok(ConsumerReport {
            stamp,
            readers: later.by_ref().take(READERS_PER_REPORT_MAX).collect(),
            has_more: later.next().is_some(),
            drains: self.consumer_groups().drains.own(),
        })
    }

    fn readers(&self) -> BTreeMap<String, ReaderStatus> {
        let state = self.replica.state();
        let mut begun: Vec<_> = state.broadcasters.all().iter().map(|known| known.name.clone()).collect();
        state.offsets.for_each_name(|group, topic| {
            // A lane has its own start.
            if !QueueKind::of_topic(topic).is_retries() && !state.groups.is_lane(group) {
                begun.push(ReaderKey { group, topic, broadcaster: None }.name());
            }
        });
        let running = self.roster().running().into_iter().map(|name| (name, ReaderStatus::Broadcasting));
        begun.into_iter().map(|name| (name, ReaderStatus::Begun)).chain(running).collect()
    }

    /// Enters those readers of other broker groups that have no place here, and removes the ones that have come or ended.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn await_readers(&self, others: &OtherReaders) -> Result<(), Error> {
        if self.replica.group().feature_level() < AwaitedReader::FEATURE_LEVEL {
            return Ok(());
        }
        let state = self.replica.state();
        let running = self.roster().running();
        let own_status = |name: &str| match ReaderKey::of_name(name) {
            ReaderKey { group, topic, broadcaster: None } => {
                state.offsets.has_begun(group, topic).then_some(ReaderStatus::Begun)
            }
            _ if running.contains(name) => Some(ReaderStatus::Broadcasting),
            _ => state.broadcasters.has(name).then_some(ReaderStatus::Begun),
        };
        let now_ms = self.replica.group().clock().now_ms();
        // A broadcasting consumer can have kept its connection through an outage, and still have lost its route.
        let best = if self.replica.is_returning() { ReaderStatus::Begun } else { ReaderStatus::Broadcasting };
        let missing = others.readers.iter().filter(|(name, other)| {
            own_status(name).map(|status| best.min(status)) < Some(other.status)
                && queue_count(&self.replica, ReaderKey::of_name(name).topic) > 0
        });
        let silent =
            others.silent.iter().map(|(broker, since)| (ReaderKey::of_silent(broker).name(), *since));
        let mut missing: BTreeMap<_, _> =
            missing.map(|(name, other)| (name.clone(), other.since)).chain(silent).collect();
        let mut commands = Vec::new();
        for known in state.awaited_readers.all() {
            let name = known.name.clone();
            let has_ended = others.silent.is_empty() && !others.readers.contains_key(&name);
            let has_chosen = known.arrived_ms.is_some_and(|ms| now_ms - ms > ARRIVAL_MS_MAX);
            if let Some(since) = missing.remove(&name) {
                commands.extend(
                    known
                        .arrived_ms
                        .map(|_| NamedCommand::Put(AwaitedReader { name, since, arrived_ms: None })),
                );
            } else if has_ended || has_chosen || !lacks_offset(&self.replica, known.key()) {
                commands.push(NamedCommand::Delete { name });
            } else if known.key().broadcaster.is_some()
                && known.arrived_ms.is_none()
                && own_status(&name).is_some()
            {
                commands.push(NamedCommand::Put(AwaitedReader {
                    name,
                    since: known.since,
                    arrived_ms: Some(now_ms),
                }));
            }
        }
        // The readers of a broker group that answers again are stored before the end of its silence.
        let new = missing.into_iter().map(|(name, since)| NamedCommand::Add {
            value: AwaitedReader { name, since, arrived_ms: None },
            max: AWAITED_READERS_MAX as u32,
        });
        write_in_parts(&Leadership::current(&self.replica)?, new.chain(commands).collect()).await
    }
}

/// Returns true if the reader's topic has a queue in which this broker group stores no offset of that reader.
fn lacks_offset(replica: &Replica, ReaderKey { group, topic, broadcaster }: ReaderKey<'_>) -> bool {
    (0..queue_count(replica, topic)).any(|queue_id| {
        broadcaster.is_some() || replica.state().offsets.get(group, topic, queue_id).is_none()
    })
}

/// A light queue exists only where it has got a message.
fn queue_count(replica: &Replica, name: &str) -> u32 {
    let of_light_queue = || replica.store().children().get(name, 0).is_some().into();
    replica.state().topics.get(name).map_or_else(of_light_queue, |topic| topic.queues())
}
