//! [`QueueKind`]: what a queue is for.

use std::ops::Deref;
use std::sync::Arc;

use raftmq_message::child::is_light_queue;
use raftmq_message::topic::{is_dead_letter_queue, is_retry_queue};

use crate::queue::retry_names::is_retry_queue_of;
use crate::state::{State, Topic, is_child};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueKind {
    /// A queue of a topic that producers or the broker itself send to.
    #[default]
    Ordinary,
    /// Holds messages that consumers get again. The name has the consumer group that would pull them. It may
    /// also belong to consumer groups that pop, and `retry_queues.rs` finds those.
    Retries,
    /// Holds the messages that a consumer group has given up.
    DeadLetters,
    /// A child over the messages of its parent topic.
    LiteTopic,
    /// A child over the messages of any topics. It is queue 0 under its own name.
    LightQueue,
}

/// The topic or light queue that a request names. Its kind comes from the same look-up as its settings, so the two agree.
#[derive(Clone)]
pub struct ResolvedTopic {
    pub settings: Arc<Topic>,
    pub kind: QueueKind,
}

impl From<Arc<Topic>> for ResolvedTopic {
    fn from(settings: Arc<Topic>) -> Self {
        Self { kind: QueueKind::of_topic(&settings.name), settings }
    }
}

impl Deref for ResolvedTopic {
    type Target = Topic;

    fn deref(&self) -> &Topic {
        &self.settings
    }
}

impl QueueKind {
    /// Returns the kind of the queue that a consumer names. A topic hides a light queue with the same name.
    pub fn of(state: &State, topic: &str, queue_id: u32) -> Self {
        if is_child(queue_id) {
            Self::LiteTopic
        } else if is_light_queue(topic) && !state.topics.has(topic) {
            Self::LightQueue
        } else {
            Self::of_topic(topic)
        }
    }

    /// Returns the kind of the queues in which a topic stores its messages. That is never a child.
    #[inline]
    pub fn of_topic(topic: &str) -> Self {
        if is_retry_queue(topic) {
            Self::Retries
        } else if is_dead_letter_queue(topic) {
            Self::DeadLetters
        } else {
            Self::Ordinary
        }
    }

    pub(crate) fn is_retries(self) -> bool {
        self == Self::Retries
    }

    /// Returns true if `topic`, which is of this kind, can hold the retries of `group`.
    pub(crate) fn holds_retries_of(self, group: &str, topic: &str) -> bool {
        self.is_retries() && is_retry_queue_of(group, topic)
    }

    pub(crate) fn is_lite_or_light(self) -> bool {
        matches!(self, Self::LiteTopic | Self::LightQueue)
    }
}

#[cfg(test)]
mod tests {
    use raftmq_raft::Table;
    use raftmq_store::FIRST_CHILD_ID;

    use super::*;
    use crate::state::{Topic, TopicCommand};

    #[test]
    fn name_and_queue_id_give_the_kind_and_a_topic_hides_a_light_queue() {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("%LMQ%topic", 1, 6))).unwrap();
        for (topic, queue_id, kind) in [
            ("T", 3, QueueKind::Ordinary),
            ("T", FIRST_CHILD_ID, QueueKind::LiteTopic),
            ("%RETRY%G", 0, QueueKind::Retries),
            ("%DLQ%G", 0, QueueKind::DeadLetters),
            ("%LMQ%lamp", 0, QueueKind::LightQueue),
            ("%LMQ%topic", 0, QueueKind::Ordinary),
            ("%LMQ%$T$chat", 0, QueueKind::Ordinary),
        ] {
            assert_eq!(QueueKind::of(&state, topic, queue_id), kind, "{topic}");
        }
    }
}
