//! The state that all steps of a migration share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use raftmq_message::topic::reply_topic;
use raftmq_remoting::body::TopicConfig;
use raftmq_world::World;
use tokio::time::Instant;

use crate::brokers::WRITE;
use crate::cluster::Cluster;
use crate::ledger::Ledger;
use crate::record::Record;
use crate::topic_kind::TopicKind;

/// The operator's choices for a migration.
#[derive(Clone, Debug)]
pub struct Options {
    /// All name servers of the cluster.
    pub name_servers: Vec<String>,
    /// The file that remembers the migration.
    pub record: PathBuf,
    /// The brokers to empty; if there are none, all but the new one.
    pub old_brokers: BTreeSet<String>,
    /// The broker that gets the topics; by default the only RaftMQ group that is not to be emptied.
    pub new_broker: Option<String>,
    /// The topics to move now; if there are none, all.
    pub topics: BTreeSet<String>,
    /// Consumer groups whose backlogs hold nothing up.
    pub ignored_groups: BTreeSet<String>,
    /// The time within which every client learns of a new route.
    pub route_time: Duration,
    /// Lets orderly consumers read the new queues at once.
    pub ignores_order: bool,
    pub skips_users: bool,
    /// The names of the unknowns and differences that hold this command up no more.
    pub waived: BTreeSet<String>,
    /// Copies delayed messages and dead letters when the migration is finished.
    pub carries: bool,
}

/// A migration, with a connection to its cluster.
pub struct Migration<'a> {
    pub(crate) cluster: Cluster,
    pub(crate) options: Options,
    pub(crate) record: Record,
    /// The earlier migration that the file has, if that is finished.
    pub(crate) finished: Option<Record>,
    /// The topics of each broker of the migration, as they were last read or written.
    pub(crate) topics: BTreeMap<String, BTreeMap<String, TopicConfig>>,
    /// The time at which the held locks were last renewed.
    pub(crate) renewed_at: Option<Instant>,
    pub(crate) ledger: Ledger,
    /// The topics whose names follow from the settings of brokers.
    named_topics: BTreeMap<String, TopicKind>,
    pub(crate) world: &'a World,
    output: &'a dyn Fn(&str) -> std::io::Result<()>,
}

/// Joins names for a sentence, and leaves out the rest of a long list.
pub(crate) fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    const NAMES_MAX: usize = 20;
    let names: Vec<_> = names.into_iter().map(String::as_str).collect();
    match names.split_at_checked(NAMES_MAX) {
        Some((first, rest)) if !rest.is_empty() => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

impl<'a> Migration<'a> {
    /// Reads the record, if there is one, and connects to the cluster. `output` gets each line for the operator, which may contain
    /// any text from brokers.
    ///
    /// # Errors
    /// The record is unreadable, or no name server answers.
    pub async fn open(
        options: Options,
        world: &'a World,
        output: &'a dyn Fn(&str) -> std::io::Result<()>,
    ) -> anyhow::Result<Self> {
        let mut record = Record::read(&*world.disk, &options.record)?.unwrap_or_default();
        let finished = record.is_finished.then(|| std::mem::take(&mut record));
        record.ignored_groups.extend(options.ignored_groups.clone());
        let cluster = Cluster::connect(options.name_servers.clone(), world).await?;
        let mut migration = Self {
            cluster,
            options,
            record,
            finished,
            topics: BTreeMap::new(),
            renewed_at: None,
            ledger: Ledger::default(),
            named_topics: BTreeMap::new(),
            world,
            output,
        };
        migration.read_ledger()?;
        migration.check_group_ids().await?;
        Ok(migration)
    }

    pub(crate) async fn group_id(&self, broker: &str) -> anyhow::Result<Option<String>> {
        Ok(self.cluster.runtime_info(broker).await?.remove("raftGroup"))
    }

    /// Fails if the record is that of another cluster. A broker that is down must not prevent an undo.
    async fn check_group_ids(&self) -> anyhow::Result<()> {
        const PATIENCE: Duration = Duration::from_secs(3);
        for (broker, id) in &self.record.group_ids {
            let Ok(Ok(found)) = tokio::time::timeout(PATIENCE, self.group_id(broker)).await else { continue };
            anyhow::ensure!(
                found.as_ref() == Some(id) || self.options.waived.contains("group-id"),
                "{} was written for another broker group with the name {broker}: connect to that group's \
                 cluster. If the group was restored from a backup, add --waive group-id instead",
                self.options.record.display()
            );
        }
        Ok(())
    }

    pub(crate) fn ledger_dir(&self) -> anyhow::Result<Option<PathBuf>> {
        let record = std::path::absolute(&self.options.record)?;
        Ok(self.record.carried_since_ms.map(|ms| record.with_extension(format!("carried-{ms}"))))
    }

    pub(crate) fn read_ledger(&mut self) -> anyhow::Result<()> {
        if let Some(dir) = self.ledger_dir()? {
            self.ledger = Ledger::read(&*self.world.disk, dir)?;
        }
        Ok(())
    }

    /// Returns true if delayed messages and dead letters have to be told apart, and not just counted.
    pub(crate) fn lists_messages(&self) -> bool {
        self.options.carries || self.record.carried_since_ms.is_some()
    }

    pub(crate) fn say(&self, line: impl Display) -> anyhow::Result<()> {
        Ok((self.output)(&line.to_string())?)
    }

    pub(crate) fn save(&self) -> anyhow::Result<()> {
        self.record.write(&*self.world.disk, &self.options.record)
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.world.clock.now_ms()
    }

    /// Returns the seconds in which RocketMQ may deliver a message, as it rounds due times down.
    pub(crate) fn seconds_until(&self, due_ms: i64) -> i64 {
        (due_ms.saturating_sub(self.now_ms()) / 1000 - 1).max(0)
    }

    /// Returns true if every client has asked for routes since a time in ms since the epoch.
    pub(crate) fn is_settled(&self, since_ms: i64) -> bool {
        u128::try_from(self.now_ms().saturating_sub(since_ms))
            .is_ok_and(|age| age >= self.options.route_time.as_millis())
    }

    pub(crate) fn ensure_is_running(&self) -> anyhow::Result<()> {
        let path = self.options.record.display();
        ensure!(self.finished.is_none(), "{path} has no running migration: the last one is finished");
        ensure!(
            !self.record.from.is_empty(),
            "{path} has no running migration: set --record to the file that `raftmq migrate start` \
                 has written"
        );
        Ok(())
    }

    /// Reads the topics of all brokers of the migration.
    pub(crate) async fn survey(&mut self) -> anyhow::Result<()> {
        for broker in self.record.from.union(&self.record.to) {
            self.topics.insert(broker.clone(), self.cluster.topics(broker).await?);
            let traces = self.cluster.settings(broker).await?.remove("msgTraceTopicName");
            self.named_topics.extend(traces.map(|topic| (topic, TopicKind::Traces)));
        }
        for (name, cluster) in
            self.cluster.brokers().into_iter().filter(|(name, _)| self.record.from.contains(name))
        {
            self.named_topics.insert(reply_topic(&cluster), TopicKind::Bookkeeping);
            self.named_topics.extend([name, cluster].map(|topic| (topic, TopicKind::BuiltIn)));
        }
        Ok(())
    }

    pub(crate) fn kind_of(&self, topic: &str) -> TopicKind {
        if self.record.topics.contains_key(topic) {
            return TopicKind::Application;
        }
        self.named_topics.get(topic).copied().unwrap_or_else(|| TopicKind::of(topic))
    }

    pub(crate) fn topic_on(&self, broker: &str, topic: &str) -> Option<&TopicConfig> {
        self.topics.get(broker)?.get(topic)
    }

    pub(crate) fn is_writable_on(&self, broker: &str, topic: &str) -> bool {
        self.topic_on(broker, topic).is_some_and(|config| config.perm & WRITE != 0)
    }

    /// Returns the old brokers that have a topic, each with its settings there.
    pub(crate) fn old_copies(&self, topic: &str) -> Vec<(&str, &TopicConfig)> {
        self.record
            .from
            .iter()
            .filter_map(|broker| Some((broker.as_str(), self.topic_on(broker, topic)?)))
            .collect()
    }

    /// Returns the new brokers that are to serve a topic.
    pub(crate) fn new_brokers_of(&self, name: &str) -> Vec<String> {
        let brokers = self.record.topics[name].after.permissions.keys();
        brokers.filter(|broker| self.record.to.contains(*broker)).cloned().collect()
    }

    /// Returns the topics that applications have on the old brokers. Brokers create the others by themselves.
    pub(crate) fn application_topics(&self) -> BTreeSet<String> {
        let all =
            self.record.from.iter().filter_map(|broker| self.topics.get(broker)).flat_map(BTreeMap::keys);
        all.filter(|topic| self.kind_of(topic) == TopicKind::Application).cloned().collect()
    }

    /// Returns the groups that read a topic on the old brokers, and keep their offsets there.
    pub(crate) async fn old_readers(&self, topic: &str) -> anyhow::Result<BTreeSet<String>> {
        let mut readers = BTreeSet::new();
        for (broker, _) in self.old_copies(topic) {
            for group in self.cluster.subscribers(broker, topic).await? {
                if !self.cluster.is_broadcasting(broker, &group).await? {
                    readers.insert(group);
                }
            }
        }
        Ok(readers)
    }

    /// Returns true if a topic has the permissions that the migration is to give it.
    pub(crate) fn is_switched(&self, name: &str) -> bool {
        let has_permission = |(broker, wanted): (&String, &i32)| match self.topic_on(broker, name) {
            Some(config) => config.perm == *wanted,
            None => self.record.from.contains(broker),
        };
        self.record.topics.get(name).is_some_and(|topic| {
            topic.switched_ms.is_some() && topic.after.permissions.iter().all(has_permission)
        })
    }

    /// Returns the chosen topics that are not switched. A topic that was deleted on the old brokers needs no switch.
    pub(crate) fn topics_to_switch(&self) -> Vec<String> {
        let is_chosen = |name: &String| self.options.topics.is_empty() || self.options.topics.contains(name);
        let is_open =
            |name: &&String| is_chosen(name) && !self.is_switched(name) && !self.old_copies(name).is_empty();
        self.record.topics.keys().filter(is_open).cloned().collect()
    }

    /// Changes a topic's permission on a broker that has it.
    pub(crate) async fn set_permission(
        &mut self,
        broker: &str,
        topic: &str,
        permission: i32,
    ) -> anyhow::Result<()> {
        let Some(config) = self.topics.get_mut(broker).and_then(|topics| topics.get_mut(topic)) else {
            return Ok(());
        };
        if config.perm != permission {
            let changed = TopicConfig { perm: permission, attributes: BTreeMap::new(), ..config.clone() };
            self.cluster.put_topic(broker, &changed).await?;
            config.perm = permission;
        }
        Ok(())
    }

    /// Returns true if a broker's `brokerPermission` forbids sends, as after an earlier migration away from it.
    pub(crate) async fn refuses_sends(&self, broker: &str) -> anyhow::Result<bool> {
        let permission = self.cluster.settings(broker).await?.remove("brokerPermission");
        Ok(permission
            .and_then(|text| text.parse::<i32>().ok())
            .is_some_and(|permission| permission & WRITE == 0))
    }
}
