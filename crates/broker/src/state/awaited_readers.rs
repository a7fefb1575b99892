//! The table of the readers that are owed a topic's messages, and have no place in it here. By default, such a reader would start
//! at the end of this broker group's queues, and skip what they have got meanwhile.
//!
//! Most have begun the topic on another broker group. The others are *subscribers*: they have sent a heartbeat here, were
//! reading a topic that has been recreated, or have a lane that reads the topic.

use std::sync::Arc;

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::broadcasters::{BroadcasterKey, SEPARATOR};
use super::named::{Named, NamedCommand, NamedTable};
use crate::limits::AWAITED_READERS_MAX;

/// A consumer group in one topic, or one of its broadcasting consumers.
#[derive(Clone, Copy, Debug)]
pub struct ReaderKey<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    /// The client id of a broadcasting consumer.
    pub broadcaster: Option<&'a str>,
}

impl<'a> ReaderKey<'a> {
    /// Stands for the unknown readers of a broker group that has not reported them all. No consumer group has the empty name.
    pub(crate) fn of_silent(broker: &'a str) -> Self {
        Self { group: "", topic: "", broadcaster: Some(broker) }
    }

    pub(crate) fn of_name(name: &'a str) -> Self {
        let BroadcasterKey { group, topic, client_id } = BroadcasterKey::of_name(name);
        Self {
            group,
            topic: topic.unwrap_or_default(),
            broadcaster: Some(client_id).filter(|id| !id.is_empty()),
        }
    }

    /// A broadcasting consumer has the same name as in the table of these consumers.
    pub(crate) fn name(self) -> String {
        let client_id = self.broadcaster.unwrap_or_default();
        BroadcasterKey { group: self.group, topic: Some(self.topic), client_id }.name()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AwaitedReader {
    /// The name of the [`ReaderKey`].
    pub(crate) name: String,
    /// The reader is owed at least the messages from this physical offset on.
    pub(crate) since: u64,
    /// The time at which the reader has registered here. It asks for its place a little later.
    pub(crate) arrived_ms: Option<i64>,
}

impl AwaitedReader {
    pub fn key(&self) -> ReaderKey<'_> {
        ReaderKey::of_name(&self.name)
    }

    /// Returns the command that enters this reader if the table has room for it.
    pub(crate) fn into_addition(self) -> NamedCommand<Self> {
        NamedCommand::Add { value: self, max: AWAITED_READERS_MAX as u32 }
    }

    /// Returns true for a consumer group that is awaited as a subscriber, whatever other broker groups report.
    pub(crate) fn is_subscriber(&self) -> bool {
        self.arrived_ms.is_some() && self.key().broadcaster.is_none()
    }
}

impl Named for AwaitedReader {
    const TABLE_ID: u8 = 38;
    const TABLE_NAME: &'static str = "awaited readers";
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type AwaitedReaders = NamedTable<AwaitedReader>;

impl AwaitedReaders {
    pub fn of_group(&self, group: &str) -> Vec<Arc<AwaitedReader>> {
        self.with_prefix(&format!("{group}{SEPARATOR}"))
    }

    /// Returns the topics in which a consumer group as a whole is awaited.
    pub(crate) fn topics_of(&self, group: &str) -> Vec<String> {
        let all = self.of_group(group);
        let keys = all.iter().map(|known| known.key()).filter(|key| key.broadcaster.is_none());
        keys.map(|key| key.topic.to_owned()).collect()
    }

    /// Returns true if a consumer group is awaited in a topic as a subscriber.
    pub(crate) fn has_subscriber(&self, group: &str, topic: &str) -> bool {
        self.find(ReaderKey { group, topic, broadcaster: None }).is_some_and(|known| known.is_subscriber())
    }

    /// Returns the physical offset from which a reader is owed messages.
    pub(crate) fn since(&self, reader: ReaderKey<'_>) -> Option<u64> {
        self.find(reader).map(|known| known.since)
    }

    pub fn find(&self, reader: ReaderKey<'_>) -> Option<Arc<AwaitedReader>> {
        (self.version() > 0).then(|| self.get(&reader.name()))?
    }

    /// Returns the physical offset since which a broker group has not reported its readers.
    pub fn silent_since(&self, broker: &str) -> Option<u64> {
        self.since(ReaderKey::of_silent(broker))
    }

    /// Returns one of the broker groups that have not reported their readers.
    pub(crate) fn silent_broker(&self) -> Option<String> {
        self.of_group("").first()?.key().broadcaster.map(str::to_owned)
    }

    /// Returns the physical offset from which a reader may be owed messages that no report has named yet.
    pub(crate) fn unknown_since(&self) -> Option<u64> {
        self.of_group("").iter().map(|silent| silent.since).min()
    }
}
