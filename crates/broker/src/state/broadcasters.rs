//! The table of the broadcasting consumers that the broker group has seen. Such a consumer keeps its offsets on its own host,
//! so without this table nothing would tell that a stopped one still needs a topic.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::deferred::DEPLOYMENT_FEATURE_LEVEL;
use super::named::{Named, NamedTable};

/// The name of a consumer group or of a topic never has this character.
const SEPARATOR: char = '\0';

/// One broadcasting consumer in one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BroadcasterKey<'a> {
    pub group: &'a str,
    /// This is `None` if the application assigns queues to the consumer, which may then read any topic.
    pub topic: Option<&'a str>,
    pub client_id: &'a str,
}

impl BroadcasterKey<'_> {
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
    /// The later queues that the consumer has begun at their first messages.
    pub(crate) begun_queues: BTreeSet<u32>,
}

impl Broadcaster {
    /// Returns true for a queue that was added after the consumer had chosen its place, and that it has not begun.
    pub(crate) fn is_new_queue(&self, queue_id: u32) -> bool {
        queue_id >= self.first_queues && !self.begun_queues.contains(&queue_id)
    }

    pub fn key(&self) -> BroadcasterKey<'_> {
        let (group, rest) = self.name.split_once(SEPARATOR).unwrap_or_default();
        let (topic, client_id) = rest.split_once(SEPARATOR).unwrap_or_default();
        BroadcasterKey { group, topic: Some(topic).filter(|topic| !topic.is_empty()), client_id }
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
        let mut known =
            [key, BroadcasterKey { topic: None, ..key }].into_iter().filter_map(|key| self.get(&key.name()));
        known.any(|known| known.since < physical_offset)
    }
}

/// The new queues that consumers have begun at this leader, and that the table does not have yet. Each is the name of an entry
/// with a queue id.
#[derive(Debug, Default)]
pub(crate) struct BegunQueues(pub(crate) Mutex<BTreeSet<(String, u32)>>);
