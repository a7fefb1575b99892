//! Due times of delayed messages. Such messages are stored in [`TIMER_TOPIC`](crate::topic::TIMER_TOPIC) until they are due.

use crate::properties::{self, names};

/// Returns the time at which a message of the timer topic is due, in milliseconds since 1970. It is the property
/// `TIMER_OUT_MS`. If that is absent or invalid, the result is 0, so the message is due immediately. The result depends
/// on the record alone, so it is the same on every member.
pub fn due_ms(properties: &str) -> i64 {
    read_due_ms(properties::get(properties, names::TIMER_OUT_MS))
}

/// Parses the value of a `TIMER_OUT_MS` property. Returns 0 if it is absent, negative or not a number.
pub fn read_due_ms(value: Option<&str>) -> i64 {
    value.and_then(|due| due.parse::<i64>().ok()).map_or(0, |due| due.max(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_without_readable_due_time_is_due_at_once() {
        let due = |value: &str| due_ms(&format!("TAGS\u{1}a\u{2}TIMER_OUT_MS\u{1}{value}\u{2}"));
        assert_eq!(due("1700000000123"), 1_700_000_000_123);
        assert_eq!(due("9223372036854775807"), i64::MAX);
        for value in ["", "x", "-5", "1.5", "9223372036854775808", " 7"] {
            assert_eq!(due(value), 0, "{value:?}");
        }
        assert_eq!(due_ms("TAGS\u{1}a"), 0);
    }
}
