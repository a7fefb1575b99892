//! The names of retry queues. `retry_queues.rs` decides which of them a group owns.

use raftmq_message::RecordView;
use raftmq_message::properties::names;
pub use raftmq_message::topic::is_retry_queue;
use raftmq_message::topic::{
    CONSUMER_GROUP_LEN_MAX, group_of_retry_topic, pop_retry_origins, pop_retry_topic,
};

/// The queue of a topic that stores the dead letters which were resent into its children. No topic has this many
/// queues, so no producer writes to it and no consumer of the whole topic reads it.
pub const RESEND_QUEUE_ID: u32 = crate::limits::QUEUES_PER_TOPIC_MAX;
/// A spare name has a `%` and eight hexadecimal digits after the group.
const SPARE_MARK_LEN: usize = 9;

/// A group and a topic that it pops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupTopic<'a> {
    pub group: &'a str,
    pub topic: &'a str,
}

/// Returns true if a group's retries of either kind can be in the topic `name`.
pub fn is_retry_queue_of(group: &str, name: &str) -> bool {
    group_of_retry_topic(name) == Some(group) || GroupTopic::of_queue(group, name).is_some()
}

/// Returns the topic whose pop retries a group has in `name`, and otherwise `name` itself.
pub fn popped_topic<'a>(group: &'a str, name: &'a str) -> &'a str {
    GroupTopic::of_queue(group, name).map_or(name, |pair| pair.topic)
}

/// Returns true for a dead letter that was resent into a lite topic or a light queue.
pub fn is_resent_into_child(record: &RecordView<'_>) -> bool {
    record.queue_id() == RESEND_QUEUE_ID.cast_signed()
}

/// Returns the only consumer group that a message is meant for. It is `None` unless the message is a retry, or a
/// dead letter that was resent.
pub fn addressee<'a>(record: &RecordView<'a>) -> Option<&'a str> {
    if is_resent_into_child(record) {
        return record.property(names::ORIGIN_GROUP);
    }
    let of_name = group_of_retry_topic(record.topic())?;
    Some(GroupTopic::of_retry(record).map_or(of_name, |pair| pair.group))
}

/// Returns [`RecordView::failed_in`], or the popped topic for a retry in the queue of a pair.
pub(crate) fn retried_topic<'a>(retry: &RecordView<'a>) -> Option<&'a str> {
    GroupTopic::of_retry(retry).map(|pair| pair.topic).or_else(|| retry.failed_in())
}

/// Returns the text that stands for a group in spare names. It is no longer than a group's name may be.
fn spare_stem(group: &str) -> String {
    format!("{group:.0$}%{1:08x}", CONSUMER_GROUP_LEN_MAX - SPARE_MARK_LEN, crc32c::crc32c(group.as_bytes()))
}

pub(crate) fn may_be_spare_stem(stem: &str) -> bool {
    stem.bytes().nth_back(SPARE_MARK_LEN - 1) == Some(b'%')
}

/// Returns each way to read a name as that of a pair's queue. The group of such a pair may be a spare stem.
pub(crate) fn possible_pairs(name: &str) -> impl Iterator<Item = GroupTopic<'_>> {
    pop_retry_origins(name).map(|(group, topic)| GroupTopic { group, topic })
}

impl<'a> GroupTopic<'a> {
    /// Returns the pair of `group` whose queue can have this name.
    pub fn of_queue(group: &'a str, name: &'a str) -> Option<Self> {
        let is_own = |stem: &str| stem == group || may_be_spare_stem(stem) && stem == spare_stem(group);
        pop_retry_origins(name).find(|(stem, _)| is_own(stem)).map(|(_, topic)| Self { group, topic })
    }

    /// Returns the pair for which the broker has stored a pop retry; `None` for any other message.
    pub fn of_retry(record: &RecordView<'a>) -> Option<Self> {
        Self::of_queue(record.property(names::ORIGIN_GROUP)?, record.topic())
    }

    /// Returns the name that clients derive.
    pub fn usual_name(self) -> String {
        pop_retry_topic(self.group, self.topic)
    }

    pub(crate) fn spare_name(self) -> String {
        pop_retry_topic(&spare_stem(self.group), self.topic)
    }
}
