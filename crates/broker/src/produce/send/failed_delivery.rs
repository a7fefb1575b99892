//! Encodes the copy that replaces a message whose lease has ended, or a retry that moves to another queue.

use bytes::BytesMut;
use raftmq_message::properties::{self, names};
use raftmq_message::topic::dlq_topic;
use raftmq_message::{RecordParts, RecordView};

use super::records::{RecordBuffer, SendSettings};
use super::redirect::Redirect;
use super::send_back::{
    append_copy, dead_letter_redirect, hand_over_redirect, origin_topic, properties_of_retry,
};
use crate::error::Error;
use crate::queue::copies::copied_parts;
use crate::queue::light_queues::light_queues_of;
use crate::queue::retry_queues::GroupTopic;
use crate::replica::Replica;
use crate::state::CHILDREN_FEATURE_LEVEL;

/// The property of a retry or a dead letter that names the topic or the light queue from which its original was
/// popped. Only the copies of a message in light queues have it.
pub(super) const POPPED_FROM: &str = "POPPED_FROM";

/// The history of a message that a group has not consumed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedDelivery<'a> {
    pub(crate) group: &'a str,
    /// The number of deliveries that count as attempts.
    pub(crate) attempts: i32,
    /// The number of the last deliveries that no listener may have seen.
    pub(crate) interruptions: u32,
    /// `None` keeps the time that the message has.
    pub(crate) first_pop_ms: Option<i64>,
    /// The topic or the light queue that the consumer has popped. `None` keeps what the message states.
    pub(crate) popped_from: Option<&'a str>,
    /// True if no consumer of the group has had the message, so that nobody has proved a right to its topic.
    pub(crate) is_unseen: bool,
}

pub(crate) struct MessageCopy {
    pub(crate) topic: String,
    pub(crate) queue_id: u32,
    pub(crate) record: BytesMut,
}

impl<'a> FailedDelivery<'a> {
    /// Returns the history that a message in a retry queue states.
    pub(crate) fn of_retry(group: &'a str, record: &RecordView<'_>) -> Self {
        let interruptions =
            record.property(names::INTERRUPTED_DELIVERIES).and_then(|count| count.parse().ok());
        Self {
            group,
            attempts: record.reconsume_times(),
            interruptions: interruptions.unwrap_or(0),
            first_pop_ms: None,
            popped_from: None,
            is_unseen: false,
        }
    }

    /// Returns the queue of `target` that keeps a message's priority; `None` if `target` has no priorities.
    pub(super) fn priority_queue(
        &self,
        replica: &Replica,
        target: &str,
        record: &RecordView<'_>,
    ) -> Option<u32> {
        let popped = replica.state().topics.get(GroupTopic::of_queue(self.group, target)?.topic)?;
        // An early release stored any attribute, so the type alone does not prove the level.
        // A leader below this level reads only the first queue of a pair's retries.
        if !popped.has_priorities() || replica.group().feature_level() < CHILDREN_FEATURE_LEVEL {
            return None;
        }
        let stated = record.property(names::PRIORITY).and_then(|priority| priority.parse().ok());
        Some(popped.queue_of_priority(stated.unwrap_or(record.queue_id().cast_unsigned())))
    }

    /// Returns the copy for a retry queue or the dead-letter topic. A message that has no room for more
    /// properties becomes a dead letter with those that it has.
    pub(super) fn copy(
        &self,
        settings: &SendSettings,
        topic: String,
        queue_id: u32,
        record: &RecordView<'_>,
    ) -> Result<MessageCopy, Error> {
        let dead_letters = dlq_topic(self.group);
        let mut redirect = if topic == dead_letters && self.is_unseen {
            hand_over_redirect(self.group, record)
        } else if topic == dead_letters {
            dead_letter_redirect(self.group, record)
        } else {
            Redirect {
                topic: topic.into(),
                queue_id: queue_id.cast_signed(),
                properties: self.retry_properties(record),
            }
        };
        if let Some(name) = self.popped_from.filter(|_| !light_queues_of(record).is_empty()) {
            redirect.properties = properties::set(&redirect.properties, POPPED_FROM, name);
        }
        if self.is_unseen {
            redirect.properties =
                properties::set(&redirect.properties, names::GUARDED_TOPIC, origin_topic(record));
        }
        self.encode(settings, redirect, record).or_else(|_| {
            let properties = record.properties().to_owned();
            self.encode(settings, Redirect { topic: dead_letters.into(), queue_id: 0, properties }, record)
        })
    }

    fn retry_properties(&self, record: &RecordView<'_>) -> String {
        let first_pop = self.first_pop_ms.map(|ms| ms.to_string());
        let interruptions = (self.interruptions > 0).then(|| self.interruptions.to_string());
        let mut added = vec![(names::ORIGIN_GROUP, self.group)];
        added.extend(first_pop.as_deref().map(|ms| (names::FIRST_POP_TIME, ms)));
        added.extend(interruptions.as_deref().map(|count| (names::INTERRUPTED_DELIVERIES, count)));
        properties_of_retry(record, &added)
    }

    fn encode(
        &self,
        settings: &SendSettings,
        redirect: Redirect,
        record: &RecordView<'_>,
    ) -> Result<MessageCopy, Error> {
        let mut out = RecordBuffer::default();
        let parts =
            RecordParts { reconsume_times: self.attempts, ..copied_parts(record, settings.store_host) };
        append_copy(settings, &redirect, parts, &mut out)?;
        Ok(MessageCopy {
            topic: redirect.topic.into(),
            queue_id: redirect.queue_id.cast_unsigned(),
            record: out.bytes,
        })
    }
}
