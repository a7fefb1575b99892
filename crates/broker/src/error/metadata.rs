//! The reasons why a change of a topic or a consumer group breaks a rule. Such a change has no effect.
//!
//! Many of these texts are RocketMQ's, because its tools print them and operators search for them.

use raftmq_message::topic::NameError;

/// A requested change or deletion is not allowed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    #[error("The specified topic is blank.")]
    BlankTopic,
    #[error("The topic[{0}] is conflict with system topic.")]
    SystemTopic(String),
    #[error(
        "you cannot delete a lite topic directly: set lite.topic.expiration so that the lite topic \
         expires, or delete its parent topic"
    )]
    LiteTopicDeletion,
    /// A topic would have no read queues, or no write queues. `field` is RocketMQ's name of that number.
    #[error("{field} of topic[{topic}] is {count}, but must be above 0")]
    NoQueues { field: &'static str, topic: String, count: i32 },
    #[error("perm {0} is not a permission: use 4 for reading, 2 for writing, or 6 for both")]
    Permission(i32),
    /// `field` is RocketMQ's name of the consumer group's setting.
    #[error("{field} of group[{group}] is below 0: use 0 or a higher number")]
    Negative { field: &'static str, group: String },
    #[error("retryQueueNums of group[{group}] is {queues}, but may be at most {max}")]
    TooManyRetryQueues { group: String, queues: u32, max: u32 },
    #[error("the priority factor is {0}: use a percentage from 0 to 100")]
    PriorityFactor(u32),
    #[error(
        "cannot drain the consumer, because its id is invalid: an id has from 1 to {0} bytes and no \
         spaces. `raftmq group show` lists the ids"
    )]
    DrainedId(usize),
    #[error(
        "cannot choose between pull and pop for {0}, because it is a retry topic: choose pull or pop for \
         the original topic instead"
    )]
    RequestModeOfRetries(String),
    #[error("topic[{0}] not exist")]
    RequestModeWithoutTopic(String),
    #[error(transparent)]
    Attribute(#[from] AttributeError),
}

/// A change of an attribute is not allowed. Each variant names the attribute.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttributeError {
    #[error("attribute {0:?} must have the form +key or -key")]
    Malformed(String),
    /// The same change both sets and removes the attribute.
    #[error("alter duplication key. key: {0}")]
    Repeated(String),
    #[error("unsupported key: {0}")]
    Unknown(String),
    /// The change removes an attribute from a topic or a consumer group that it creates.
    #[error("only add attribute is supported while creating topic. key: {0}")]
    RemovedAtCreation(String),
    #[error("attempt to delete a nonexistent key: {0}")]
    NotSet(String),
    #[error("attempt to update an unchangeable attribute. key: {0}")]
    Unchangeable(&'static str),
    #[error("attribute {name}: {error}")]
    TopicName { name: &'static str, error: NameError },
    #[error("the value of the attribute {0} is too long: set this attribute to `true`")]
    TooLong(&'static str),
    #[error("attribute {name}: the value has more than {max} bytes, which is the limit")]
    LongText { name: &'static str, max: usize },
    #[error("attribute {name}: value {value:?} is not in set: {supported:?}")]
    NotInSet { name: &'static str, value: String, supported: &'static [&'static str] },
    #[error("attribute {name}: {value:?} is not in range: use {rule}")]
    NoTime { name: &'static str, value: String, rule: &'static str },
    #[error("attribute {name}: {value:?} is not in range({min}, {max})")]
    OutOfRange { name: &'static str, value: String, min: i64, max: i64 },
    /// RocketMQ accepts the value, but it would have no effect here.
    #[error("attribute {name}: {value} is not supported by this broker, which supports only {}", supported.join(", "))]
    Unsupported { name: &'static str, value: String, supported: &'static [&'static str] },
}
