//! Names of *children*, which are further queues over a topic's messages. A *lite topic* is the child of one
//! parent. A *light queue* (RocketMQ's LMQ) takes messages of any topic.

use std::collections::BTreeSet;

pub use crate::topic::LIGHT_QUEUE_PREFIX;
use crate::topic::after_light_prefix;

pub const LIGHT_QUEUE_NAME_LEN_MAX: usize = 255;
pub const LITE_NAME_LEN_MAX: usize = 64;
pub const LITE_NAME_RULE: &str =
    "the name of a lite topic must consist of 1 to 64 ASCII letters, digits, - and _";

pub fn is_lite_name(name: &str) -> bool {
    (1..=LITE_NAME_LEN_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

/// Returns RocketMQ's name for the queue of a lite topic.
pub fn lite_queue_name(parent: &str, name: &str) -> String {
    format!("{LIGHT_QUEUE_PREFIX}${parent}${name}")
}

/// The queue of a lite topic is none, because the rights on its parent protect it.
pub fn is_light_queue(name: &str) -> bool {
    after_light_prefix(name).is_some_and(|rest| !rest.is_empty() && !rest.starts_with('$'))
}

/// Returns what follows `%LMQ%$`, which is reserved for lite topics.
pub fn reserved_part(name: &str) -> Option<&str> {
    after_light_prefix(name)?.strip_prefix('$')
}

/// Returns the light queues in the property `INNER_MULTI_DISPATCH`. As in RocketMQ, other names have no
/// effect.
pub fn light_queues_in(list: &str) -> BTreeSet<&str> {
    list.split(',').filter(|name| is_light_queue(name)).collect()
}
