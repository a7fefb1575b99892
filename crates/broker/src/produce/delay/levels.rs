//! The delay levels, as configured by RocketMQ's `messageDelayLevel`.

use raftmq_message::duration::parse_ms;

/// RocketMQ's default levels.
pub const DEFAULT_LEVELS: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";
/// There can be at most this many delay levels. Each has a queue of its own in the schedule topic.
pub(super) const DELAY_LEVELS_MAX: u32 = 64;

/// The delay of each level. Levels are numbered from 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayLevels {
    text: String,
    /// The delay of each level in ms. Never empty.
    delays: Vec<i64>,
}

impl Default for DelayLevels {
    fn default() -> Self {
        Self::parse(DEFAULT_LEVELS).expect("the default levels are well formed")
    }
}

impl DelayLevels {
    /// Parses the format of RocketMQ's `messageDelayLevel`: numbers with the unit s, m, h or d, separated by spaces.
    pub fn parse(text: &str) -> Result<Self, String> {
        let delays = text.split_whitespace().map(parse_delay_ms).collect::<Result<Vec<_>, _>>()?;
        if delays.is_empty() || delays.len() > DELAY_LEVELS_MAX as usize {
            return Err(format!(
                "{} delay levels are configured, but there must be 1 to {DELAY_LEVELS_MAX}",
                delays.len()
            ));
        }
        Ok(Self { text: text.to_owned(), delays })
    }

    pub fn count(&self) -> u32 {
        // The cast cannot truncate, because there are at most `DELAY_LEVELS_MAX` levels.
        self.delays.len() as u32
    }

    /// Returns the delay of a level in ms. Levels above the last have the last one's delay, so that messages are still
    /// delivered after the number of levels was reduced.
    pub fn delay_ms(&self, level: u32) -> i64 {
        let last = self.delays.len() - 1;
        self.delays[(level.saturating_sub(1) as usize).min(last)]
    }
}

impl std::fmt::Display for DelayLevels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

fn parse_delay_ms(level: &str) -> Result<i64, String> {
    // RocketMQ's tools read the levels too, and know no ms.
    let ms = parse_ms(level).filter(|_| !level.starts_with('+') && !level.ends_with("ms"));
    ms.and_then(|ms| ms.try_into().ok()).ok_or_else(|| {
        format!("the delay level {level:?} is not a time in s, m, h or d, such as 30s, or is too long")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_levels_equal_those_of_rocketmq() {
        let levels = DelayLevels::default();
        assert_eq!(levels.count(), 18);
        let delay = |level| levels.delay_ms(level) / 1000;
        assert_eq!([1, 2, 5, 14, 17, 18].map(delay), [1, 5, 60, 600, 3600, 7200]);
        assert_eq!([0, 19, u32::MAX].map(delay), [1, 7200, 7200]);
        assert_eq!(DelayLevels::parse(" 2d\t0s ").unwrap().delays, [172_800_000, 0]);
    }

    #[test]
    fn invalid_delay_levels_are_refused() {
        for (text, why) in [
            ("", "0 delay levels"),
            ("1s s", "\"s\" is not"),
            ("1s 5", "\"5\" is not"),
            ("1s,5s", "is not"),
            ("-1s", "is not"),
            ("+1s", "is not"),
            ("1ms", "is not"),
            ("1é", "is not"),
            ("99999999999999999999s", "is not"),
            ("9999999999999999d", "too long"),
        ] {
            let error = DelayLevels::parse(text).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
        assert!(DelayLevels::parse(&"1s ".repeat(64)).is_ok());
        assert!(DelayLevels::parse(&"1s ".repeat(65)).unwrap_err().contains("65"));
    }
}
