//! Times, ages and positions in a queue, as people type and read them.

use chrono::{DateTime, NaiveDate, NaiveDateTime, SecondsFormat};
use raftmq_message::duration::{UNITS, parse_ms};

use crate::problem::{Problem, ProblemKind};
use crate::text::quoted;

/// A number from this one on is a time in ms since 1970, as `mqadmin` takes it, and not an offset. It is in the year 2001.
const TIME_MS_MIN: u64 = 1_000_000_000_000;

/// A position in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    First,
    Last,
    Offset(u64),
    /// The first message that was stored at this time or later, in ms since 1970.
    Time(i64),
}

impl Position {
    /// Reads a position whose time has a zone; see [`make_absolute`].
    ///
    /// # Errors
    /// The text is no position.
    pub fn parse(text: &str) -> Result<Self, Problem> {
        let expected = "first, last, an offset, a time such as 2026-03-01T14:30, or an age such as 15m";
        match (text, text.parse::<u64>()) {
            ("first", _) => Ok(Self::First),
            ("last" | "now", _) => Ok(Self::Last),
            (_, Ok(number @ TIME_MS_MIN..)) => {
                Ok(Self::Time(number.try_into().unwrap_or(i64::MAX).min(i64::MAX - 1)))
            }
            (_, Ok(offset)) => Ok(Self::Offset(offset)),
            _ => parse_time(text).map(Self::Time).map_err(|_| invalid(text, expected)),
        }
    }
}

fn invalid(text: &str, expected: &str) -> Problem {
    ProblemKind::Invalid.with(format!("{} cannot be read: expected {expected}", quoted(text)))
}

/// Reads a time in the form of RFC 3339, and returns it in ms since 1970.
///
/// # Errors
/// The text has another form.
pub fn parse_time(text: &str) -> Result<i64, Problem> {
    let time =
        DateTime::parse_from_rfc3339(text).or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M%#z"));
    time.map(|time| time.timestamp_millis())
        .map_err(|_| invalid(text, "a time such as 2026-03-01T14:30, or an age such as 15m"))
}

/// Reads a number with the unit ms, s, m, h or d, and returns it in ms.
///
/// # Errors
/// The text has another form.
pub fn parse_duration(text: &str) -> Result<u64, Problem> {
    parse_ms(text).ok_or_else(|| invalid(text, "a number with the unit ms, s, m, h or d, such as 30s"))
}

/// Like [`parse_duration`], for a value that 0 switches off. That function needs a unit, because `0` can also be an offset.
///
/// # Errors
/// The text has another form.
pub fn parse_duration_or_zero(text: &str) -> Result<u64, Problem> {
    if text == "0" { Ok(0) } else { parse_duration(text) }
}

/// Converts an age or a time without a zone to RFC 3339. Returns `None` for any other text.
pub fn make_absolute(text: &str, now_ms: i64, local_to_utc_ms: impl Fn(i64) -> i64) -> Option<String> {
    if let Ok(age) = parse_duration(text) {
        return Some(format_time(now_ms.saturating_sub_unsigned(age).max(0)));
    }
    // mqadmin writes times as 2026-03-01#14:30:00:000.
    let text = text.replacen([' ', '#'], "T", 1);
    let forms = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M:%S:%3f", "%Y-%m-%dT%H:%M"];
    let local = forms.iter().find_map(|form| NaiveDateTime::parse_from_str(&text, form).ok());
    let local = local.or_else(|| text.parse::<NaiveDate>().ok()?.and_hms_opt(0, 0, 0))?;
    Some(format_time(local_to_utc_ms(local.and_utc().timestamp_millis())))
}

/// Writes a time in ms since 1970 in the form of RFC 3339. A time that has no date, as a producer may claim, stays a number.
pub fn format_time(ms: i64) -> String {
    DateTime::from_timestamp_millis(ms)
        .map_or(ms.to_string(), |time| time.to_rfc3339_opts(SecondsFormat::AutoSi, true))
}

/// Writes a duration with its two largest units, such as `3h 5m`.
pub fn format_duration(ms: u64) -> String {
    let Some(at) = UNITS[..4].iter().position(|(_, unit_ms)| ms >= *unit_ms) else {
        return if ms == 0 { "0s".to_owned() } else { format!("{ms}ms") };
    };
    let ((unit, unit_ms), (small, small_ms)) = (UNITS[at], UNITS[at + 1]);
    match ms % unit_ms / small_ms {
        rest if rest == 0 || small == "ms" => format!("{}{unit}", ms / unit_ms),
        rest => format!("{}{unit} {rest}{small}", ms / unit_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them() {
        let (noon, hour) = (parse_time("2026-03-01T12:00:00Z").unwrap(), 3_600_000);
        let read = |text: &str| {
            Position::parse(&make_absolute(text, noon, |ms| ms - hour).unwrap_or(text.to_owned())).ok()
        };
        for text in [
            "2026-03-01T12:00",
            "2026-03-01 12:00:00",
            "2026-03-01#12:00:00:000",
            "2026-03-01T11:00Z",
            "1h",
            "60 m",
        ] {
            assert_eq!(read(text), Some(Position::Time(noon - hour)), "{text}");
        }
        assert_eq!(read("2026-03-01T12:00:00+02:00"), Some(Position::Time(noon - 2 * hour)));
        assert_eq!(read("2026-03-01"), Some(Position::Time(noon - 13 * hour)));
        assert_eq!((read("17"), read("999999999d")), (Some(Position::Offset(17)), Some(Position::Time(0))));
        assert_eq!(
            (read(&noon.to_string()), read("now")),
            (Some(Position::Time(noon)), Some(Position::Last))
        );
        assert_eq!([read("-1"), read("yesterday"), read("2026-13-01"), read("5ü"), read("")], [None; 5]);
    }

    #[test]
    fn durations_have_two_units_at_most() {
        let written = [0, 999, 1500, 61_000, 3_600_000, 90_061_000].map(format_duration);
        assert_eq!(written, ["0s", "999ms", "1s", "1m 1s", "1h", "1d 1h"]);
    }
}
