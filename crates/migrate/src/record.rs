//! The record of a migration: what each topic was before, so that it can be undone, and how far it has come.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context;
use raftmq_remoting::body::MessageQueue;
use raftmq_world::Disk;
use serde::{Deserialize, Serialize};

use crate::brokers::{WRITE, queues_of};

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Record {
    /// The brokers that lose the topics, and those that get them.
    pub(crate) from: BTreeSet<String>,
    pub(crate) to: BTreeSet<String>,
    /// True if the migration has turned around. `from` and `to` are then exchanged, and so is each topic's `before` and `after`.
    pub(crate) is_undone: bool,
    pub(crate) is_finished: bool,
    /// The consumer groups whose backlogs hold nothing up.
    pub(crate) ignored_groups: BTreeSet<String>,
    /// The name servers at which `orderMessageEnable` has to be turned off again.
    pub(crate) ordering_name_servers: BTreeSet<String>,
    pub(crate) topics: BTreeMap<String, TopicMove>,
    /// The time at which carrying began. It names the ledger, which no later migration may use.
    pub(crate) carried_since_ms: Option<i64>,
    /// The ids of the RaftMQ groups by broker name, as other clusters have the same names.
    #[serde(default)]
    pub(crate) group_ids: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct TopicMove {
    pub(crate) before: TopicSetup,
    pub(crate) after: TopicSetup,
    /// The time from which name servers have sent producers to the new queues, in ms since the epoch.
    pub(crate) switched_ms: Option<i64>,
    /// The groups for which the migration may hold the locks of `held_queues`. They are recorded before the locks are taken.
    pub(crate) held_groups: BTreeSet<String>,
    /// The number of queues on each broker.
    pub(crate) held_queues: BTreeMap<String, i32>,
}

/// The settings that decide where producers send a topic's messages.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct TopicSetup {
    /// The topic's permission on each broker of the migration.
    pub(crate) permissions: BTreeMap<String, i32>,
    /// The topic's value in `ORDER_TOPIC_CONFIG`, which overrides the permissions.
    pub(crate) order: Option<String>,
}

impl TopicSetup {
    pub(crate) fn is_writable_on(&self, broker: &str) -> bool {
        self.permissions.get(broker).is_some_and(|permission| permission & WRITE != 0)
    }
}

impl TopicMove {
    /// Returns the held queues of the topic `name`, in one list for each broker.
    pub(crate) fn held(&self, name: &str) -> Vec<Vec<MessageQueue>> {
        self.held_queues.iter().map(|(broker, count)| queues_of(name, broker, *count)).collect()
    }
}

impl Record {
    pub(crate) fn read(disk: &dyn Disk, path: &Path) -> anyhow::Result<Option<Self>> {
        let text = disk.read(path).with_context(|| format!("read {}", path.display()))?;
        let record = text.map(|text| serde_json::from_slice(&text)).transpose();
        record.with_context(|| {
            format!("{} is not the record of a migration; name another file with --record", path.display())
        })
    }

    pub(crate) fn write(&self, disk: &dyn Disk, path: &Path) -> anyhow::Result<()> {
        disk.replace(&std::path::absolute(path)?, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("write {}", path.display()))
    }

    /// Makes this the record of the way back.
    pub(crate) fn turn_around(&mut self) {
        std::mem::swap(&mut self.from, &mut self.to);
        self.is_undone = true;
        self.carried_since_ms = None;
        for topic in self.topics.values_mut() {
            let TopicMove { before, after, .. } = std::mem::take(topic);
            *topic = TopicMove { before: after, after: before, ..TopicMove::default() };
        }
    }
}
