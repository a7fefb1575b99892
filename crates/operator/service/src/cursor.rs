//! Positions in lists of messages that span brokers. Such a list is sorted by time, then by broker, then by the position in that
//! broker's log, so one position tells every broker where to go on.

use std::cmp::Ordering;

use raftmq_api::text::quoted;
use raftmq_api::{Problem, ProblemKind};

/// Times are below this value, which is in the year 33658.
const TIME_END_MS: i64 = 10_i64.pow(15);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    OldestFirst,
    NewestFirst,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor<'a> {
    pub(crate) time_ms: i64,
    pub(crate) broker: &'a str,
    pub(crate) physical_offset: u64,
}

impl<'a> Cursor<'a> {
    /// Returns a text that sorts like the list.
    pub(crate) fn key(self, direction: Direction) -> String {
        let Self { time_ms, broker, physical_offset } = self.mirrored(direction);
        format!("{time_ms:015}/{broker}/{physical_offset:020}")
    }

    pub(crate) fn parse(key: &'a str, direction: Direction) -> Result<Self, Problem> {
        let cursor = || {
            let (time_ms, rest) = key.split_once('/')?;
            let (broker, physical_offset) = rest.rsplit_once('/')?;
            Some(Self {
                time_ms: time_ms.parse().ok()?,
                broker,
                physical_offset: physical_offset.parse().ok()?,
            })
        };
        cursor().map(|cursor| cursor.mirrored(direction)).ok_or_else(|| invalid_position(key))
    }

    fn mirrored(self, direction: Direction) -> Self {
        let time_ms = self.time_ms.clamp(0, TIME_END_MS - 1);
        match direction {
            Direction::OldestFirst => Self { time_ms, ..self },
            Direction::NewestFirst => {
                Self { time_ms: TIME_END_MS - 1 - time_ms, physical_offset: !self.physical_offset, ..self }
            }
        }
    }

    /// Tells whether a broker's messages of this cursor's time come before those of its broker, or after them.
    pub(crate) fn order_of(self, broker: &str) -> Ordering {
        compare_brokers(broker, self.broker)
    }
}

/// Compares names as they sort within keys.
pub(crate) fn compare_brokers(one: &str, other: &str) -> Ordering {
    format!("{one}/").cmp(&format!("{other}/"))
}

/// Returns the key of an offset in a list that has the brokers one after the other.
pub(crate) fn offset_key(broker: &str, offset: u64) -> String {
    format!("{broker}/{offset:020}")
}

/// Returns the first offset of `broker` after an [`offset_key`].
pub(crate) fn first_offset_after(key: Option<&str>, broker: &str) -> Result<u64, Problem> {
    let Some(key) = key else { return Ok(0) };
    let parts = key.rsplit_once('/').and_then(|(broker, offset)| Some((broker, offset.parse::<u64>().ok()?)));
    let (last_broker, last_offset) = parts.ok_or_else(|| invalid_position(key))?;
    Ok(match compare_brokers(broker, last_broker) {
        Ordering::Less => u64::MAX,
        Ordering::Equal => last_offset.saturating_add(1),
        Ordering::Greater => 0,
    })
}

fn invalid_position(key: &str) -> Problem {
    ProblemKind::Invalid.with(format!(
        "the parameter `after` is {}, which is not valid: pass the value that the previous page \
             returned",
        quoted(key)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_their_lists_and_can_be_read_again() {
        let cursor = |(time_ms, broker, physical_offset)| Cursor { time_ms, broker, physical_offset };
        for (direction, sorted) in [
            (Direction::OldestFirst, [(9, "b", 7), (10, "a-1", 9), (10, "a", 9), (10, "a", 10)]),
            (Direction::NewestFirst, [(10, "a", 10), (10, "a", 9), (10, "b/c", 9), (9, "a", 7)]),
        ] {
            let keys = sorted.map(|position| cursor(position).key(direction));
            assert!(keys.is_sorted(), "{keys:?}");
            assert_eq!(keys.each_ref().map(|key| Cursor::parse(key, direction).unwrap()), sorted.map(cursor));
        }
        assert_eq!(cursor((10, "a", 9)).order_of("a-1"), Ordering::Less);
        assert!(Cursor::parse("17", Direction::OldestFirst).is_err());
    }
}
