//! Names of topics and groups: valid names, names of retry and dead-letter topics, and names that the system uses.
//!
//! No other module of a server tests a name for `%RETRY%`, `%DLQ%` or `%LMQ%`.

/// Prefix of a group's retry topic, from which its failed messages are delivered again.
pub const RETRY_PREFIX: &str = "%RETRY%";
/// Prefix of a group's dead-letter topic, which gets the messages that were retried too often.
pub const DLQ_PREFIX: &str = "%DLQ%";
/// Prefix of light queues, of the queues of lite topics, and of the consumer groups of devices.
pub const LIGHT_QUEUE_PREFIX: &str = "%LMQ%";
/// Longest name of an ordinary topic in bytes. Stored records encode the name's length as a signed byte.
pub const TOPIC_NAME_LEN_MAX: usize = 127;
/// Longest name of a group, a retry topic or a dead-letter topic, in bytes.
pub const GROUP_NAME_LEN_MAX: usize = 255;
/// Longest name of a consumer group that can be created, in bytes. With a longer one, the name of its retry topic would
/// exceed [`TOPIC_NAME_LEN_MAX`], and clients of RocketMQ 4.x misread messages of such topics.
pub const CONSUMER_GROUP_LEN_MAX: usize = TOPIC_NAME_LEN_MAX - RETRY_PREFIX.len();

/// Topic whose settings are copied to automatically created topics.
pub const AUTO_CREATE_TOPIC: &str = "TBW102";
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
/// Topic in which delayed messages with an exact time of delivery wait until they are due.
pub const TIMER_TOPIC: &str = "rmq_sys_wheel_timer";
/// Topic with copies of pending messages whose segments have expired. It has no route.
pub const PARCEL_TOPIC: &str = "rmq_sys_carried";
/// The topics in which messages wait for their time or a decision.
pub const WAITING_TOPICS: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC];
pub const BENCHMARK_TOPIC: &str = "BenchmarkTest";
pub const TRANS_HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
pub const TRANS_OP_HALF_TOPIC: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
pub const TRANS_CHECK_MAX_TIME_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
pub const SELF_TEST_TOPIC: &str = "SELF_TEST_TOPIC";
pub const OFFSET_MOVED_TOPIC: &str = "OFFSET_MOVED_EVENT";
/// All topics with this prefix are system topics.
pub const SYSTEM_TOPIC_PREFIX: &str = "rmq_sys_";

const SYSTEM_TOPICS: [&str; 9] = [
    AUTO_CREATE_TOPIC,
    SCHEDULE_TOPIC,
    BENCHMARK_TOPIC,
    TRANS_HALF_TOPIC,
    TRANS_OP_HALF_TOPIC,
    TRANS_CHECK_MAX_TIME_TOPIC,
    TRACE_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_TOPIC,
];

const SEND_FORBIDDEN_TOPICS: [&str; 8] = [
    PARCEL_TOPIC,
    SCHEDULE_TOPIC,
    TIMER_TOPIC,
    TRANS_HALF_TOPIC,
    TRANS_OP_HALF_TOPIC,
    TRANS_CHECK_MAX_TIME_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_TOPIC,
];

const SYSTEM_GROUPS: [&str; 7] = [
    "TOOLS_CONSUMER",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
];
const SYSTEM_GROUP_PREFIXES: [&str; 2] = ["CID_RMQ_SYS_", "%SYS%"];

/// Reasons for which a name is not valid for a topic or group.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("the {what} name is empty")]
    Empty { what: &'static str },
    #[error("the {what} name of {len} bytes is longer than {max} bytes, which is the limit")]
    TooLong { what: &'static str, len: usize, max: usize },
    #[error(
        "the {what} name {name:?} contains {found:?}, but only letters, digits, %, |, - and _ are allowed"
    )]
    Character { what: &'static str, name: String, found: char },
}

/// Checks the name of a topic. Retry and dead-letter topics are allowed longer names than other topics.
pub fn validate_topic(name: &str) -> Result<(), NameError> {
    let derived = is_retry_or_dead_letter_queue(name);
    validate("topic", name, if derived { GROUP_NAME_LEN_MAX } else { TOPIC_NAME_LEN_MAX })
}

/// Checks the name of a producer or consumer group.
pub fn validate_group(name: &str) -> Result<(), NameError> {
    validate("group", name, GROUP_NAME_LEN_MAX)
}

/// Checks that `name` has 1 to `max` bytes and only allowed characters. `what` names the kind of name in the error.
fn validate(what: &'static str, name: &str, max: usize) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty { what });
    }
    if name.len() > max {
        return Err(NameError::TooLong { what, len: name.len(), max });
    }
    match name.chars().find(|c| !(c.is_ascii_alphanumeric() || matches!(c, '%' | '|' | '-' | '_'))) {
        None => Ok(()),
        Some(found) => Err(NameError::Character { what, name: name.to_owned(), found }),
    }
}

/// Returns the name of a group's retry topic, from which its failed messages are delivered again.
pub fn retry_topic(group: &str) -> String {
    format!("{RETRY_PREFIX}{group}")
}

/// Returns the name of the topic from which a group gets the retries of a topic that it pops.
pub fn pop_retry_topic(group: &str, topic: &str) -> String {
    format!("{RETRY_PREFIX}{group}_{topic}")
}

/// Returns the topic for which `name` is the [`pop_retry_topic`] of `group`, and otherwise `name` itself.
pub fn popped_topic<'a>(group: &str, name: &'a str) -> &'a str {
    pop_retry_origins(name).find(|(owner, _)| *owner == group).map_or(name, |(_, topic)| topic)
}

/// Returns each group and topic whose [`pop_retry_topic`] has this name. There are several if their names have underscores.
pub fn pop_retry_origins(name: &str) -> impl Iterator<Item = (&str, &str)> {
    let names = name.strip_prefix(RETRY_PREFIX).unwrap_or_default();
    names.match_indices('_').map(|(at, _)| (&names[..at], &names[at + 1..]))
}

/// Returns the name of a group's dead-letter topic, which gets the messages that were retried too often.
pub fn dlq_topic(group: &str) -> String {
    format!("{DLQ_PREFIX}{group}")
}

/// Returns the name of the topic through which a cluster's consumers answer request messages.
pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}_REPLY_TOPIC")
}

/// Returns the group of a retry topic, or `None` for another topic.
#[inline]
pub fn group_of_retry_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(RETRY_PREFIX)
}

/// Returns the group of a dead-letter topic, or `None` for another topic.
#[inline]
pub fn group_of_dlq_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(DLQ_PREFIX)
}

/// Returns true if a topic holds retries, for consumers that pull or pop.
#[inline]
pub fn is_retry_queue(topic: &str) -> bool {
    topic.starts_with(RETRY_PREFIX)
}

/// Returns true if a topic holds the messages that a group has given up.
#[inline]
pub fn is_dead_letter_queue(topic: &str) -> bool {
    topic.starts_with(DLQ_PREFIX)
}

/// Returns true if a topic holds copies of messages for one group.
#[inline]
pub fn is_retry_or_dead_letter_queue(topic: &str) -> bool {
    is_retry_queue(topic) || is_dead_letter_queue(topic)
}

/// Returns true if the name of a queue or a group begins with [`LIGHT_QUEUE_PREFIX`], whatever follows.
#[inline]
pub fn has_light_prefix(name: &str) -> bool {
    name.starts_with(LIGHT_QUEUE_PREFIX)
}

#[inline]
pub(crate) fn after_light_prefix(name: &str) -> Option<&str> {
    name.strip_prefix(LIGHT_QUEUE_PREFIX)
}

/// Checks if a topic is a system topic, which users can neither create nor delete.
pub fn is_system_topic(topic: &str) -> bool {
    SYSTEM_TOPICS.contains(&topic) || topic.starts_with(SYSTEM_TOPIC_PREFIX)
}

/// Returns true if clients are not allowed to send messages to `topic`.
pub fn is_forbidden_to_send(topic: &str) -> bool {
    SEND_FORBIDDEN_TOPICS.contains(&topic)
}

/// Checks if a group belongs to RocketMQ's tools. Such a group does not have to be created.
pub fn is_system_group(group: &str) -> bool {
    SYSTEM_GROUPS.contains(&group) || SYSTEM_GROUP_PREFIXES.iter().any(|prefix| group.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_names_are_refused() {
        assert_eq!(validate_topic("Tpx5-%|_a"), Ok(()));
        assert_eq!(validate_topic(""), Err(NameError::Empty { what: "topic" }));
        assert!(matches!(validate_topic("a b"), Err(NameError::Character { found: ' ', .. })));
        assert!(matches!(validate_group("gr\u{fc}n"), Err(NameError::Character { found: '\u{fc}', .. })));
        assert_eq!(validate_topic(&"t".repeat(TOPIC_NAME_LEN_MAX)), Ok(()));
        let error = NameError::TooLong { what: "topic", len: 128, max: TOPIC_NAME_LEN_MAX };
        assert_eq!(validate_topic(&"t".repeat(128)), Err(error));
        assert_eq!(validate_topic(&retry_topic(&"g".repeat(200))), Ok(()));
    }

    #[test]
    fn derived_and_system_names_are_recognized() {
        assert_eq!(retry_topic("G"), "%RETRY%G");
        assert_eq!(dlq_topic("G"), "%DLQ%G");
        assert_eq!(group_of_retry_topic("%RETRY%G"), Some("G"));
        assert_eq!(group_of_retry_topic("%DLQ%G"), None);
        assert!(is_system_topic("TBW102") && !is_forbidden_to_send("TBW102"));
        for topic in [TIMER_TOPIC, SCHEDULE_TOPIC] {
            assert!(is_system_topic(topic) && is_forbidden_to_send(topic));
        }
        assert!(
            is_system_group("CID_RMQ_SYS_X") && is_system_group("TOOLS_CONSUMER") && !is_system_group("G")
        );
    }
}
