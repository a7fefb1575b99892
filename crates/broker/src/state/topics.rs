//! The table of topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::REGISTRATION_BYTES_PER_TOPIC;

use super::named::{Named, NamedCommand, NamedTable};
use super::perm;

/// RocketMQ's `TopicFilterType`, which says whether a message has one tag or several. The broker only stores it and returns
/// it to clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FilterType {
    /// One tag per message.
    #[default]
    SingleTag,
    /// Several tags per message; obsolete in RocketMQ.
    MultiTag,
}

/// The kind of a message, to which the attribute [`MESSAGE_TYPE`] can restrict a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageType {
    Normal,
    Fifo,
    Delay,
    Transaction,
    Priority,
    Lite,
}

impl MessageType {
    pub const ALL: [Self; 6] =
        [Self::Normal, Self::Fifo, Self::Delay, Self::Transaction, Self::Priority, Self::Lite];

    pub fn name(self) -> &'static str {
        match self {
            Self::Normal => "NORMAL",
            Self::Fifo => "FIFO",
            Self::Delay => "DELAY",
            Self::Transaction => "TRANSACTION",
            Self::Priority => "PRIORITY",
            Self::Lite => "LITE",
        }
    }
}

/// A topic's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    /// Name of the topic.
    pub name: String,
    /// Number of queues from which consumers read.
    pub read_queues: u32,
    /// Number of queues to which producers send.
    pub write_queues: u32,
    /// Permission bits: 4 read, 2 write, 1 inherit.
    pub perm: u32,
    /// RocketMQ's `TopicSysFlag` bits: 1 is `FLAG_UNIT`, 2 is `FLAG_UNIT_SUB`.
    pub sys_flag: u32,
    /// True for an ordered topic.
    pub order: bool,
    /// Whether a message has one tag or several.
    pub filter_type: FilterType,
    /// RocketMQ 5.x: attributes by name, without the `+` or `-` that clients put before the name.
    pub attributes: BTreeMap<String, String>,
}

impl Topic {
    /// Creates a topic with `queues` queues for both reading and writing.
    pub fn new(name: impl Into<String>, queues: u32, perm: u32) -> Self {
        Self {
            name: name.into(),
            read_queues: queues,
            write_queues: queues,
            perm,
            sys_flag: 0,
            order: false,
            filter_type: FilterType::SingleTag,
            attributes: BTreeMap::new(),
        }
    }

    /// Returns the larger of the numbers of read and write queues.
    pub fn queues(&self) -> u32 {
        self.read_queues.max(self.write_queues)
    }

    /// Returns the number of queues that routes offer to producers, which is 0 for a topic that is read-only.
    pub fn sent_queues(&self) -> u32 {
        if self.perm & perm::WRITE == 0 { 0 } else { self.write_queues }
    }

    /// Validates the queue id in a request and returns it as unsigned.
    ///
    /// # Errors
    /// The topic has no such queue.
    pub fn existing_queue(&self, queue_id: i32) -> Result<u32, Error> {
        self.possible_queue(queue_id, 0)
    }

    /// Like [`existing_queue`](Self::existing_queue), but also accepts ids below `max`: the topic may have
    /// had more queues before.
    pub fn possible_queue(&self, queue_id: i32, max: u32) -> Result<u32, Error> {
        let queues = self.queues();
        let none = || Error::NoQueue { topic: self.name.clone(), queue_id, queues };
        u32::try_from(queue_id).ok().filter(|id| *id < queues.max(max)).ok_or_else(none)
    }

    /// Returns the time within which retried sends are detected as duplicates, if the topic has an attribute for it.
    pub(crate) fn dedup_window(&self) -> Option<Duration> {
        self.duration_attribute(DEDUP_WINDOW_MS)
    }

    /// Returns the topic's own retention time, if it has one. An unlimited one is [`Duration::MAX`].
    pub fn retention(&self) -> Option<Duration> {
        if self.attributes.get(RETENTION_MS).is_some_and(|value| value == UNLIMITED_RETENTION) {
            return Some(Duration::MAX);
        }
        self.duration_attribute(RETENTION_MS).or_else(|| {
            let hours: u64 = self.attributes.get(RESERVE_TIME)?.parse().ok().filter(|hours| *hours > 0)?;
            Some(Duration::from_secs(hours.saturating_mul(3600)))
        })
    }

    /// Returns true if the topic's messages enter the lite topics that they name.
    pub fn is_parent(&self) -> bool {
        self.attributes.get(MESSAGE_TYPE).is_some_and(|kind| kind == MessageType::Lite.name())
    }

    pub fn is_fifo(&self) -> bool {
        self.attributes.get(MESSAGE_TYPE).is_some_and(|name| name == MessageType::Fifo.name())
    }

    /// Returns true if each queue holds the messages of one priority.
    pub fn has_priorities(&self) -> bool {
        self.attributes.get(MESSAGE_TYPE).is_some_and(|name| name == MessageType::Priority.name())
    }

    /// Returns the queue for a priority. The last queue also takes all higher ones.
    pub(crate) fn queue_of_priority(&self, priority: u32) -> u32 {
        priority.min(self.write_queues.saturating_sub(1))
    }

    /// Checks a message's type against the topic's. A topic that is `MIXED` or has no type takes every
    /// message that needs no special topic.
    pub fn check_message_type(&self, sent: MessageType) -> Result<(), Error> {
        let named = self.attributes.get(MESSAGE_TYPE);
        match MessageType::ALL.into_iter().find(|kind| named.is_some_and(|name| name == kind.name())) {
            _ if sent == MessageType::Priority && !self.has_priorities() => {
                Err(Error::Unsupported("a message with a priority needs a topic with message.type=PRIORITY"))
            }
            _ if sent == MessageType::Lite && !self.is_parent() => {
                Err(Error::Unsupported("a message for a lite topic needs a topic with message.type=LITE"))
            }
            Some(own) if own != sent => {
                Err(Error::WrongMessageType { topic: self.name.clone(), own: own.name(), sent: sent.name() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the value of an attribute that contains a number of ms.
    fn duration_attribute(&self, attribute: &str) -> Option<Duration> {
        let millis = self.attributes.get(attribute)?.parse().ok()?;
        Some(Duration::from_millis(millis))
    }
}

impl Named for Topic {
    const TABLE_ID: u8 = 1;
    const TABLE_NAME: &'static str = "topics";

    fn name(&self) -> &str {
        &self.name
    }
}

/// Attribute with the topic's deduplication window in ms. 0 disables the detection of retried sends. A topic can only shorten the
/// broker's [`DedupWindow`](super::DedupWindow), not extend it.
pub(crate) const DEDUP_WINDOW_MS: &str = "dedup.window.ms";

/// Attribute with the topic's retention time in ms. One longer than the broker's needs an archive.
pub const RETENTION_MS: &str = "retention.ms";
/// This value of [`RETENTION_MS`] keeps messages for good.
const UNLIMITED_RETENTION: &str = "-1";
/// RocketMQ's attribute for the same in hours, where -1 means the broker's time. The other one overrides it.
pub const RESERVE_TIME: &str = "reserve.time";

/// Attribute with the name of the topic's [`MessageType`], or `MIXED`.
pub const MESSAGE_TYPE: &str = "message.type";

/// A command that changes the table of topics.
pub type TopicCommand = NamedCommand<Topic>;

/// All topics by name.
pub type Topics = NamedTable<Topic>;

impl Topics {
    /// Returns a topic's configuration.
    ///
    /// # Errors
    /// The topic does not exist.
    pub fn existing_topic(&self, name: &str) -> Result<Arc<Topic>, Error> {
        self.get(name).ok_or_else(|| Error::NoTopic(name.to_owned()))
    }

    /// Returns the queue for a message that has waited. Nobody reads one that its topic has lost meanwhile,
    /// and a deleted topic may return with a single queue. A priority is treated as in a send.
    pub(crate) fn remaining_queue(&self, name: &str, queue_id: i32) -> i32 {
        match self.get(name) {
            Some(topic) if topic.has_priorities() && topic.write_queues > 0 => {
                topic.queue_of_priority(queue_id.unsigned_abs()).cast_signed()
            }
            Some(topic) if queue_id.unsigned_abs() < topic.queues() => queue_id,
            Some(topic) => queue_id % topic.read_queues.min(topic.write_queues).max(1).cast_signed(),
            None => 0,
        }
    }

    /// Estimates how many bytes the topics take in the broker's registration request to a name server. The request contains each
    /// topic name twice.
    pub(crate) fn registration_bytes(&self) -> usize {
        self.count() * REGISTRATION_BYTES_PER_TOPIC + 2 * self.name_bytes()
    }
}
