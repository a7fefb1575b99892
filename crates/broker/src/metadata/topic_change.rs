//! [`TopicChange`]: what a request wants a topic to be, and the rules that it has to follow.

use raftmq_message::topic::{is_system_topic, validate_topic};

use super::attributes::{AttributeChanges, TOPIC_ATTRIBUTES};
use crate::error::{Error, MetadataError};
use crate::state::{FilterType, Topic, perm};

/// The highest value of a topic's permission, which has bits for priority, read, write and inherit.
const PERMISSION_MAX: i32 = 15;
/// A new topic has this many queues unless its change names a number, as in RocketMQ.
const DEFAULT_QUEUES: u32 = 16;

/// Creates a topic or changes it. A field that is `None` keeps its value, or gets RocketMQ's default in a new
/// topic. The numbers are signed because they are not checked yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicChange {
    pub name: String,
    pub read_queues: Option<i32>,
    pub write_queues: Option<i32>,
    pub permission: Option<PermissionChange>,
    pub sys_flag: Option<u32>,
    pub is_ordered: Option<bool>,
    pub filter_type: Option<FilterType>,
    pub attributes: AttributeChanges,
    /// True for a step of a spread, a resize or a retirement, and for a change that the cluster has checked against these.
    pub is_coordinated: bool,
}

/// New values for the bits of a topic's [permission](perm).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionChange {
    /// Replaces all bits.
    All(i32),
    /// Replaces the bits for reading and writing, and keeps the others.
    ReadWrite(u32),
}

impl PermissionChange {
    fn apply(self, before: u32) -> Result<u32, MetadataError> {
        match self {
            Self::All(bits @ 0..=PERMISSION_MAX) => Ok(bits.cast_unsigned()),
            Self::All(bits) => Err(MetadataError::Permission(bits)),
            Self::ReadWrite(bits) => Ok(before & !perm::READ_WRITE | bits & perm::READ_WRITE),
        }
    }
}

impl TopicChange {
    /// Returns the topic after this change. `before` is the existing topic, if there is one.
    ///
    /// # Errors
    /// The name is invalid or that of a system topic, or a value is not allowed.
    pub fn apply(&self, before: Option<&Topic>) -> Result<Topic, Error> {
        validate_topic(&self.name)?;
        if is_system_topic(&self.name) {
            return Err(MetadataError::SystemTopic(self.name.clone()).into());
        }
        let default = Topic::new(&self.name, DEFAULT_QUEUES, perm::READ_WRITE);
        let old = before.unwrap_or(&default);
        Ok(Topic {
            name: self.name.clone(),
            perm: self.permission.map_or(Ok(old.perm), |change| change.apply(old.perm))?,
            read_queues: self.queue_count("readQueueNums", self.read_queues)?.unwrap_or(old.read_queues),
            write_queues: self.queue_count("writeQueueNums", self.write_queues)?.unwrap_or(old.write_queues),
            sys_flag: self.sys_flag.unwrap_or(old.sys_flag),
            order: self.is_ordered.unwrap_or(old.order),
            filter_type: self.filter_type.unwrap_or(old.filter_type),
            attributes: self.attributes.apply(TOPIC_ATTRIBUTES, before.map(|topic| &topic.attributes))?,
        })
    }

    fn queue_count(&self, field: &'static str, count: Option<i32>) -> Result<Option<u32>, MetadataError> {
        match count {
            Some(count @ ..=0) => Err(MetadataError::NoQueues { field, topic: self.name.clone(), count }),
            count => Ok(count.map(i32::cast_unsigned)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change_of(name: &str) -> TopicChange {
        TopicChange { name: name.to_owned(), ..TopicChange::default() }
    }

    #[test]
    fn change_keeps_what_it_does_not_name() {
        let before = Topic {
            sys_flag: 1,
            order: true,
            filter_type: FilterType::MultiTag,
            attributes: [("message.type".to_owned(), "FIFO".to_owned())].into(),
            ..Topic::new("t", 4, perm::READ_WRITE | perm::INHERIT)
        };
        assert_eq!(change_of("t").apply(Some(&before)), Ok(before.clone()));
        let permission = Some(PermissionChange::ReadWrite(perm::READ));
        let change = TopicChange { read_queues: Some(8), permission, ..change_of("t") };
        let after = Topic { read_queues: 8, perm: perm::READ | perm::INHERIT, ..before.clone() };
        assert_eq!(change.apply(Some(&before)), Ok(after));
        assert_eq!(change_of("t").apply(None), Ok(Topic::new("t", 16, perm::READ_WRITE)));
    }

    #[test]
    fn invalid_change_is_refused_with_the_words_of_rocketmq() {
        let with_bits =
            |bits| TopicChange { permission: Some(PermissionChange::All(bits)), ..change_of("t") };
        for (change, text) in [
            (change_of("TBW102"), "The topic[TBW102] is conflict with system topic."),
            (
                TopicChange { read_queues: Some(0), ..change_of("t") },
                "readQueueNums of topic[t] is 0, but must be above 0",
            ),
            (
                TopicChange { write_queues: Some(-1), ..change_of("t") },
                "writeQueueNums of topic[t] is -1, but must be above 0",
            ),
            (with_bits(16), "perm 16 is not a permission: use 4 for reading, 2 for writing, or 6 for both"),
            (with_bits(-1), "perm -1 is not a permission: use 4 for reading, 2 for writing, or 6 for both"),
        ] {
            assert_eq!(change.apply(None).unwrap_err().to_string(), text);
        }
        assert!(matches!(change_of("a b").apply(None), Err(Error::Name(_))));
    }
}
