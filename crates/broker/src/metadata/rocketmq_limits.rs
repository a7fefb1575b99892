//! RocketMQ's default limits where they are narrower than this broker's. The setting `rocketmq_limits`
//! applies them, so that applications stay able to run on RocketMQ.

use std::time::Duration;

use crate::limits;
use crate::metadata::dynamic_config::DynamicConfig;

/// RocketMQ's broker returns at most this many messages for a pull.
const PULL_MESSAGES_MAX: usize = 32;
/// RocketMQ's broker takes timer messages with at most this delay.
const TIMER_DELAY_MAX: Duration = Duration::from_hours(3 * 24);

/// The limits of RocketMQ's proxy, which only gRPC clients meet.
pub mod proxy {
    use std::time::Duration;

    /// A message has at most this many properties of its application.
    pub const PROPERTIES_MAX: usize = 128;
    /// The names and values of those properties, the tag and the keys have at most this many bytes together.
    pub const PROPERTY_BYTES_MAX: usize = 16 * 1024;
    /// The name of a message group has at most this many bytes.
    pub const MESSAGE_GROUP_BYTES_MAX: usize = 63;
    /// A delivery time is at most this far ahead.
    pub const DELAY_MAX: Duration = Duration::from_hours(24);
    /// A message may put off the first check of its transaction by at most this time.
    pub const TRANSACTION_RECOVERY_MAX: Duration = Duration::from_hours(1);
    /// A receive hides its messages for at least this time. A later change may ask for less.
    pub const INVISIBLE_TIME_MIN: Duration = Duration::from_secs(10);
    /// A receive or a later change hides a message for at most this time.
    pub const INVISIBLE_TIME_MAX: Duration = Duration::from_hours(12);
}

impl DynamicConfig {
    pub(crate) fn pull_messages_max(&self) -> usize {
        if self.has_rocketmq_limits { PULL_MESSAGES_MAX } else { limits::PULL_MESSAGES_MAX }
    }

    /// Returns the longest delay that both `timer_max_delay_seconds` and `rocketmq_limits` allow.
    pub(crate) fn allowed_timer_delay(&self) -> Duration {
        if self.has_rocketmq_limits {
            self.timer_delay_max.min(TIMER_DELAY_MAX)
        } else {
            self.timer_delay_max
        }
    }
}
