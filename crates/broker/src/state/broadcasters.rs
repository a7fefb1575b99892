//! The table of the broadcasting consumers that the broker group has seen. Such a consumer keeps its offsets on its own host,
//! so without this table nothing would tell that a stopped one still needs a topic.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::deferred::DEPLOYMENT_FEATURE_LEVEL;
use super::named::{Named, NamedTable};

/// The name of a consumer group or of a topic never has this character.
pub(super) const SEPARATOR: char = '\0';
const PORT_INFIX: &str = " port ";
const UNNAMED_SUFFIX: &str = " (unnamed)";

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

    /// Returns the client id that stands for the consumer on one connection until it has registered.
    pub fn unnamed_id(peer: SocketAddr) -> String {
        format!("{}{PORT_INFIX}{}{UNNAMED_SUFFIX}", peer.ip(), peer.port())
    }

    /// Returns the address for which an unnamed id stands.
    pub fn peer_of(client_id: &str) -> Option<SocketAddr> {
        let (host, port) = client_id.strip_suffix(UNNAMED_SUFFIX)?.split_once(PORT_INFIX)?;
        Some(SocketAddr::new(host.parse().ok()?, port.parse().ok()?))
    }

    /// Returns the beginning that the names of all unnamed consumers at this one's IP address share.
    pub(crate) fn host_prefix(self) -> String {
        let host = self.client_id.split_inclusive(PORT_INFIX).next().unwrap_or_default();
        Self { client_id: host, ..self }.name()
    }

    pub(crate) fn is_unnamed(self) -> bool {
        self.client_id.ends_with(UNNAMED_SUFFIX)
    }

    /// Returns true if the heartbeats that call for these entries include this consumer's.
    pub(crate) fn is_among(self, running: &BTreeSet<String>) -> bool {
        running.contains(&self.name()) || running.contains(&self.assigning_name())
    }

    pub(crate) fn name(self) -> String {
        format!("{}{SEPARATOR}{}{SEPARATOR}{}", self.group, self.topic.unwrap_or_default(), self.client_id)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    pub(crate) fn has_group(&self, group: &str) -> bool {
        !self.with_prefix(&format!("{group}{SEPARATOR}")).is_empty()
    }

    /// Returns true if a consumer may have read a topic before a physical offset.
    pub(crate) fn has_read_before(&self, key: BroadcasterKey<'_>, physical_offset: u64) -> bool {
        let mut known = [key.name(), key.assigning_name()].into_iter().filter_map(|name| self.get(&name));
        known.any(|known| known.since < physical_offset)
    }
}

/// The offsets of a broadcasting consumer whose client can forget them, or may not have saved any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BroadcastPlace {
    /// The name of the [`BroadcasterKey`].
    pub(crate) name: String,
    pub(crate) offsets: BTreeMap<u32, u64>,
    /// An application that never commits wants to start at the end each time, so its offsets hold only for the run with this
    /// start time.
    pub(crate) only_for: Option<i64>,
    /// The offsets at which the consumer began, while it commits by hand and has reported no commit.
    pub(crate) uncommitted_from: BTreeMap<u32, u64>,
    /// The time at which an [unnamed](BroadcasterKey::unnamed_id) place ends. Any other ends with its [`Broadcaster`].
    pub expires_ms: Option<i64>,
    pub clues: Clues,
    /// The time at which an unnamed place was made.
    pub(crate) made_ms: i64,
    /// The topic had this many queues at that time.
    pub(crate) first_queues: u32,
}

/// The facts by which the consumer of an unnamed place is recognized on another connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clues {
    /// The start time from a report that has confirmed that it broadcasts.
    pub started_ms: Option<i64>,
    /// True if it may want to start at the end each time.
    pub may_never_commit: bool,
    /// The client id that it gave when it shut down.
    pub client_id: Option<String>,
}

impl Named for BroadcastPlace {
    const TABLE_ID: u8 = 39;
    const TABLE_NAME: &'static str = "places of broadcasting consumers";
    const FEATURE_LEVEL: FeatureLevel = 10;
    const PER_CHANGE_MAX: usize = 4;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type BroadcastPlaces = NamedTable<BroadcastPlace>;

impl BroadcastPlaces {
    pub fn is_for_one_run(&self, key: BroadcasterKey<'_>) -> bool {
        self.get(&key.name()).is_some_and(|place| place.only_for.is_some())
    }

    pub fn offset(&self, key: BroadcasterKey<'_>, queue_id: u32) -> Option<u64> {
        self.get(&key.name())?.offsets.get(&queue_id).copied()
    }

    pub fn has_named(&self, group: &str, topic: &str) -> bool {
        self.of_topic(group, Some(topic)).iter().any(|place| place.expires_ms.is_none())
    }

    pub(crate) fn of_topic(&self, group: &str, topic: Option<&str>) -> Vec<Arc<BroadcastPlace>> {
        self.with_prefix(&BroadcasterKey { group, topic, client_id: "" }.name())
    }

    pub(crate) fn of_group(&self, group: &str) -> Vec<Arc<BroadcastPlace>> {
        self.with_prefix(&format!("{group}{SEPARATOR}"))
    }
}
