//! Checks of producer and consumer group names.

use raftmq_message::topic::{CONSUMER_GROUP_LEN_MAX, GROUP_NAME_LEN_MAX, NameError, validate_group};

use crate::error::Error;

/// Checks the name of a consumer group before it is created. Groups that earlier releases created may have longer names than
/// this check allows.
pub fn check_group_name(name: &str) -> Result<(), Error> {
    validate_group(name)?;
    if name.len() > CONSUMER_GROUP_LEN_MAX {
        return Err(Error::GroupNameTooLong(name.len()));
    }
    Ok(())
}

/// Checks the name of a producer group. Unlike a consumer group it has no topics named after it, so any characters are
/// valid, as in RocketMQ.
pub fn check_producer_group(name: &str) -> Result<(), NameError> {
    match name.len() {
        0 => Err(NameError::Empty { what: "group" }),
        len if len > GROUP_NAME_LEN_MAX => {
            Err(NameError::TooLong { what: "group", len, max: GROUP_NAME_LEN_MAX })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_name_too_long_for_a_retry_topic_is_refused() {
        assert!(check_group_name(&"g".repeat(120)).is_ok());
        assert!(check_group_name(&"g".repeat(121)).is_err());
        assert!(check_group_name("a b").is_err());
    }

    #[test]
    fn producer_group_may_have_any_characters() {
        for (name, is_right) in [("shop.order", true), ("a b", true), ("", false)] {
            assert_eq!(check_producer_group(name).is_ok(), is_right, "{name}");
        }
        assert!(check_producer_group(&"p".repeat(GROUP_NAME_LEN_MAX + 1)).is_err());
    }
}
