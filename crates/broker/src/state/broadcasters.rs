//! The table of the broadcasting consumers that the broker group has seen. Such a consumer keeps its offsets on its own host,
//! so without this table nothing would tell that a stopped one still needs a topic.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::deferred::DEPLOYMENT_FEATURE_LEVEL;
use super::named::{Named, NamedTable};

/// The name of a consumer group or of a topic never has this character.
pub(super) const SEPARATOR: char = '\0';

/// One broadcasting consumer in one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BroadcasterKey<'a> {
    pub group: &'a str,
    /// This is `None` if the application assigns queues to the consumer, which may then read any topic.
    pub topic: Option<&'a str>,
    pub client_id: &'a str,
}

impl<'a> BroadcasterKey<'a> {
    pub(crate) fn of_name(name: &'a str) -> Self {
        let (group, rest) = name.split_once(SEPARATOR).unwrap_or_default();
        let (topic, client_id) = rest.split_once(SEPARATOR).unwrap_or_default();
        Self { group, topic: Some(topic).filter(|topic| !topic.is_empty()), client_id }
    }

    /// Returns the name of the entry which says that the application assigns queues to this consumer.
    pub(crate) fn assigning_name(self) -> String {
        Self { topic: None, ..self }.name()
    }

    pub(crate) fn name(self) -> String {
        format!("{}{SEPARATOR}{}{SEPARATOR}{}", self.group, self.topic.unwrap_or_default(), self.client_id)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Broadcaster {
    /// The name of the [`BroadcasterKey`].
    pub(crate) name: String,
    /// The end of the log at the time when the leader first saw the consumer read the topic.
    pub(crate) since: u64,
    /// The time since which the consumer has not read the topic; `None` while it does.
    pub(crate) stopped_ms: Option<i64>,
    /// The topic had this many queues on this broker group when the consumer chose its place in the topic.
    pub(crate) first_queues: u32,
    /// The later queues that the consumer has begun at their first messages, and in which it has saved an offset.
    pub(crate) begun_queues: BTreeSet<u32>,
}

impl Broadcaster {
    /// Returns true for a queue that was added after the consumer had chosen its place, and that it has not begun.
    pub(crate) fn is_new_queue(&self, queue_id: u32) -> bool {
        queue_id >= self.first_queues && !self.begun_queues.contains(&queue_id)
    }

    pub fn key(&self) -> BroadcasterKey<'_> {
        BroadcasterKey::of_name(&self.name)
    }
}

impl Named for Broadcaster {
    const TABLE_ID: u8 = 32;
    const TABLE_NAME: &'static str = "broadcasting consumers";
    const FEATURE_LEVEL: FeatureLevel = DEPLOYMENT_FEATURE_LEVEL;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type Broadcasters = NamedTable<Broadcaster>;

impl Broadcasters {
    /// Returns true if a consumer may have read a topic before a physical offset.
    pub(crate) fn has_read_before(&self, key: BroadcasterKey<'_>, physical_offset: u64) -> bool {
        let mut known = [key.name(), key.assigning_name()].into_iter().filter_map(|name| self.get(&name));
        known.any(|known| known.since < physical_offset)
    }
}

/// The offsets of a broadcasting consumer whose client can forget them, or may not have saved any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastPlace {
    /// The name of the [`BroadcasterKey`].
    pub(crate) name: String,
    pub(crate) offsets: BTreeMap<u32, u64>,
}

impl Named for BroadcastPlace {
    const TABLE_ID: u8 = 39;
    const TABLE_NAME: &'static str = "places of broadcasting consumers";
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type BroadcastPlaces = NamedTable<BroadcastPlace>;

impl BroadcastPlaces {
    pub fn offset(&self, key: BroadcasterKey<'_>, queue_id: u32) -> Option<u64> {
        self.get(&key.name())?.offsets.get(&queue_id).copied()
    }

    pub fn has_group(&self, group: &str) -> bool {
        !self.with_prefix(&format!("{group}{SEPARATOR}")).is_empty()
    }
}
