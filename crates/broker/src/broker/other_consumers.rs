//! The leader's part in the exchange by which broker groups learn of each other's consumers: who has begun a topic, and how far
//! a drain has come.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use raftmq_message::child::is_light_queue;
use raftmq_world::hash::{HashSet, hash_of};
use serde::{Deserialize, Serialize};

use super::Broker;
use crate::clients::Connection;
use crate::consume::broadcasters::write_in_parts;
use crate::consume::reader_list::{ListedReaders, ReaderDigests, ReaderList, ReaderPage, ReaderStatus};
use crate::consume::topics_elsewhere::PoppedTopics;
use crate::error::Error;
use crate::leader::Leadership;
use crate::metadata::DrainProgress;
use crate::queue::QueueKind;
use crate::queue::queues::QueueLookup;
use crate::replica::Replica;
use crate::state::{AwaitedReader, BroadcasterKey, Named, NamedCommand, ReaderKey};

/// A broadcasting consumer has chosen its place this long after its first heartbeat. Clients rebalance every 20 s.
const ARRIVAL_MS_MAX: i64 = 60_000;

#[derive(Debug, Deserialize, Serialize)]
pub struct ConsumerReport {
    pub readers: ReaderPage,
    /// True if the readers have changed since they were listed.
    pub is_outdated: bool,
    pub drains: Vec<DrainProgress>,
    #[serde(default)]
    pub popped: PoppedTopics,
}

/// The readers on one other broker group.
#[derive(Clone, Debug)]
pub struct OtherReaders {
    pub broker: String,
    pub list: ReaderList,
    /// The end of this broker group's log before it could have learned of the new ones.
    pub since: u64,
    /// False if the list may lack some, as when their broker group does not answer.
    pub is_complete: bool,
}

impl<C: Connection> Broker<C> {
    /// Can take long with many readers.
    ///
    /// # Errors
    /// This member is not the leader.
    pub fn consumer_report(&self, known: &ReaderDigests) -> Result<ConsumerReport, Error> {
        self.replica.leader_term()?;
        let state = self.replica.state();
        let clock = self.replica.group().clock();
        let running = self.roster().running();
        let versions = [
            state.offsets.names_version(),
            state.broadcasters.version(),
            state.groups.version(),
            state.awaited_readers.version(),
        ];
        let source = hash_of((versions, &running));
        let mut listed = self.listed_readers.lock();
        let age_ms = clock.now_ms().abs_diff(listed.listed_ms);
        if listed.source != source && u128::from(age_ms) >= listed.list.pause().as_millis() {
            *listed = ListedReaders { list: self.readers(running), source, listed_ms: clock.now_ms() };
        }
        Ok(ConsumerReport {
            readers: listed.list.page_for(known),
            is_outdated: listed.source != source,
            drains: self.consumer_groups().drains.own(),
            popped: self.retries.popped_topics(),
        })
    }

    fn readers(&self, running: BTreeSet<String>) -> ReaderList {
        let state = self.replica.state();
        let mut list = ReaderList::default();
        running.into_iter().for_each(|name| list.add(name, ReaderStatus::Broadcasting));
        state.broadcasters.all().iter().for_each(|known| list.add(known.name.clone(), ReaderStatus::Begun));
        for known in state.awaited_readers.all().iter().filter(|known| known.is_subscriber()) {
            list.add(known.name.clone(), ReaderStatus::Begun);
        }
        state.offsets.for_each_topic(|group, topic, _| {
            // A lane has its own start.
            if !QueueKind::of_topic(topic).is_retries() && !state.groups.is_lane(group) {
                list.add(ReaderKey { group, topic, broadcaster: None }.name(), ReaderStatus::Begun);
            }
        });
        list
    }

    /// Enters those readers of other broker groups that have no place here, and removes the ones that have come or ended.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn await_readers(&self, others: Vec<OtherReaders>) -> Result<(), Error> {
        if self.replica.group().feature_level() < AwaitedReader::FEATURE_LEVEL {
            return Ok(());
        }
        let leadership = Leadership::current(&self.replica)?;
        let running = self.roster().running();
        let queues = self.queues.clone();
        let topics_elsewhere = self.delivery_control.topics_elsewhere.clone();
        let compare = move |replica: &Replica| {
            let comparison = Comparison { replica, queues, running, others };
            topics_elsewhere.replace(comparison.topics_elsewhere());
            comparison.commands()
        };
        write_in_parts(&leadership, self.replica.read(compare).await?).await
    }
}

/// The readers on this broker group and on the others.
struct Comparison<'a> {
    replica: &'a Replica,
    queues: Arc<QueueLookup>,
    /// The broadcasting consumers that run here.
    running: BTreeSet<String>,
    others: Vec<OtherReaders>,
}

impl Comparison<'_> {
    fn own_status(&self, name: &str) -> Option<ReaderStatus> {
        let state = self.replica.state();
        match ReaderKey::of_name(name) {
            ReaderKey { group, topic, broadcaster: None } => {
                state.offsets.has_begun(group, topic).then_some(ReaderStatus::Begun)
            }
            _ if self.running.contains(name) => Some(ReaderStatus::Broadcasting),
            _ => state.broadcasters.has(name).then_some(ReaderStatus::Begun),
        }
    }

    /// Returns the readers that have no place here, each with the physical offset from which it is owed messages.
    fn missing(&self) -> BTreeMap<String, u64> {
        let is_returning = self.replica.is_returning();
        // A broadcasting consumer can have kept its connection through an outage, and still have lost its route.
        let best = if is_returning { ReaderStatus::Begun } else { ReaderStatus::Broadcasting };
        let mut missing = BTreeMap::new();
        for other in &self.others {
            let absent = other.list.iter().filter(|(name, status)| {
                self.own_status(name).map(|own| best.min(own)) < Some(*status)
                    && queue_count(self.replica, ReaderKey::of_name(name).topic) > 0
            });
            let named = absent.map(|(name, _)| name);
            let unknown = (!other.is_complete).then(|| ReaderKey::of_silent(&other.broker).name());
            for name in named.cloned().chain(unknown) {
                let since = missing.entry(name).or_insert(other.since);
                *since = other.since.min(*since);
            }
        }
        missing
    }

    /// Returns for each consumer group the topics that it has begun on other broker groups, and that this one lacks.
    fn topics_elsewhere(&self) -> BTreeMap<String, Arc<BTreeSet<String>>> {
        let mut by_group = BTreeMap::<_, Arc<BTreeSet<_>>>::new();
        for (name, _) in self.others.iter().flat_map(|other| other.list.iter()) {
            if let ReaderKey { group, topic, broadcaster: None } = ReaderKey::of_name(name)
                && !is_light_queue(topic)
                && !self.replica.state().topics.has(topic)
            {
                Arc::make_mut(by_group.entry(group.to_owned()).or_default()).insert(topic.to_owned());
            }
        }
        by_group
    }

    fn has_arrived(&self, known: &AwaitedReader) -> bool {
        known.key().broadcaster.is_some() && BroadcasterKey::of_name(&known.name).is_among(&self.running)
    }

    fn review_subscriber(
        &self,
        known: &AwaitedReader,
        reported_since: Option<u64>,
    ) -> Option<NamedCommand<AwaitedReader>> {
        if !self.replica.state().groups.has(known.key().group) || !lacks_offset(self.replica, known.key()) {
            return Some(NamedCommand::Delete { name: known.name.clone() });
        }
        let since = reported_since.filter(|since| *since < known.since)?;
        Some(NamedCommand::Put(AwaitedReader { since, ..known.clone() }))
    }

    fn commands(&self) -> Vec<NamedCommand<AwaitedReader>> {
        let now_ms = self.replica.group().clock().now_ms();
        let mut missing = self.missing();
        let knows_all = self.others.iter().all(|other| other.is_complete);
        let reported: HashSet<&String> =
            self.others.iter().flat_map(|other| other.list.iter()).map(|(name, _)| name).collect();
        let mut commands = Vec::new();
        for known in self.replica.state().awaited_readers.all() {
            let name = known.name.clone();
            let has_ended = knows_all && !reported.contains(&name);
            let has_chosen = known.arrived_ms.is_some_and(|ms| now_ms - ms > ARRIVAL_MS_MAX);
            let reported_since = missing.remove(&name);
            if known.is_subscriber() {
                commands.extend(self.review_subscriber(&known, reported_since));
            } else if let Some(since) = reported_since {
                let again = AwaitedReader { name, since, arrived_ms: None };
                commands.extend(known.arrived_ms.map(|_| NamedCommand::Put(again)));
            } else if has_ended || has_chosen || !lacks_offset(self.replica, known.key()) {
                commands.push(NamedCommand::Delete { name });
            } else if known.arrived_ms.is_none() && self.has_arrived(&known) {
                let arrived = AwaitedReader { name, since: known.since, arrived_ms: Some(now_ms) };
                commands.push(NamedCommand::Put(arrived));
            }
        }
        // The readers of a broker group that answers again are stored before the end of its silence.
        self.additions(missing).chain(commands).collect()
    }

    /// A consumer group is owed all of a topic that is still young, which can have got messages before the report.
    fn additions(&self, missing: BTreeMap<String, u64>) -> impl Iterator<Item = NamedCommand<AwaitedReader>> {
        let mut youth = BTreeMap::new();
        missing.into_iter().map(move |(name, since)| {
            let ReaderKey { topic, broadcaster, .. } = ReaderKey::of_name(&name);
            let is_young = || self.queues.are_young(topic, 0..queue_count(self.replica, topic));
            let owes_all = broadcaster.is_none() && *youth.entry(topic.to_owned()).or_insert_with(is_young);
            AwaitedReader { name, since: if owes_all { 0 } else { since }, arrived_ms: None }.into_addition()
        })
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
