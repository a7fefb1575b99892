//! Refuses the calls that RocketMQ's proxy would refuse, for groups with the setting `rocketmq_limits`.
//!
//! Each refusal has the proxy's code and begins with its text, because programs search for that text.

use std::time::Duration;

use raftmq_broker::metadata::rocketmq_limits::proxy::{
    DELAY_MAX, INVISIBLE_TIME_MAX, MESSAGE_GROUP_BYTES_MAX, PROPERTIES_MAX, PROPERTY_BYTES_MAX,
    TRANSACTION_RECOVERY_MAX,
};
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{duration_from, timestamp_ms};

use super::failure::Failure;

fn refuse(code: Code, text: &str) -> Result<(), Failure> {
    Err(Failure::new(code, format!("{text}: keep to RocketMQ's limit, or turn off rocketmq_limits")))
}

pub(super) fn check_message(message: &pb::Message, now_ms: i64) -> Result<(), Failure> {
    // A message without these has no id, and is refused for that.
    let Some(system) = &message.system_properties else { return Ok(()) };
    check_properties(message, system)?;
    check_times(system, now_ms)
}

fn check_properties(message: &pb::Message, system: &pb::SystemProperties) -> Result<(), Failure> {
    let properties = &message.user_properties;
    if properties.len() > PROPERTIES_MAX {
        let text = format!("too many user properties, max is {PROPERTIES_MAX}");
        return refuse(Code::MessagePropertiesTooLarge, &text);
    }
    let texts = properties.keys().chain(properties.values()).chain(&system.tag).chain(&system.keys);
    if texts.map(String::len).sum::<usize>() > PROPERTY_BYTES_MAX {
        let text = format!("the total size of user property is too large, max is {PROPERTY_BYTES_MAX} bytes");
        return refuse(Code::MessagePropertiesTooLarge, &text);
    }
    let mut parts = properties.iter().flat_map(|(name, value)| [("key", name), ("value", value)]);
    if let Some((part, _)) = parts.find(|(_, text)| text.contains(char::is_control)) {
        let text = format!("the {part} of property cannot contain control character");
        return refuse(Code::IllegalMessagePropertyKey, &text);
    }
    if system.keys.iter().any(|key| !key.is_empty() && key.trim().is_empty()) {
        return refuse(Code::IllegalMessageKey, "key cannot be the char sequence of whitespace");
    }
    if system.message_group.as_ref().is_some_and(|group| group.len() > MESSAGE_GROUP_BYTES_MAX) {
        let text = format!("message group exceed the max size of {MESSAGE_GROUP_BYTES_MAX} bytes");
        return refuse(Code::IllegalMessageGroup, &text);
    }
    Ok(())
}

fn check_times(system: &pb::SystemProperties, now_ms: i64) -> Result<(), Failure> {
    let delay_max_ms = DELAY_MAX.as_millis() as i64;
    if system.delivery_timestamp.is_some_and(|due| timestamp_ms(due).saturating_sub(now_ms) > delay_max_ms) {
        let text = format!("the max delay time of message is too large, max is {delay_max_ms} ms");
        return refuse(Code::IllegalDeliveryTime, &text);
    }
    let recovery = duration_from(system.orphaned_transaction_recovery_duration);
    let max_s = TRANSACTION_RECOVERY_MAX.as_secs();
    if system.message_type() == pb::MessageType::Transaction
        && recovery.is_some_and(|time| time.as_secs() > max_s)
    {
        let text = format!("the max transaction recovery time of message is too large, max is {max_s} s");
        return refuse(Code::BadRequest, &text);
    }
    Ok(())
}

/// `time` is `None` if it is missing or negative.
pub(super) fn check_invisible_time(time: Option<Duration>, min: Duration) -> Result<(), Failure> {
    let text = match time {
        Some(time) if time > INVISIBLE_TIME_MAX => {
            format!("the invisibleTime is too large. max is {} ms", INVISIBLE_TIME_MAX.as_millis())
        }
        Some(time) if time >= min => return Ok(()),
        _ => format!("the invisibleTime is too small. min is {} ms", min.as_millis()),
    };
    refuse(Code::IllegalInvisibleTime, &text)
}
