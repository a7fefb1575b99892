//! The values of a group's settings in their two notations. Operators write RaftMQ's in flags, files and
//! commands. The log, the wire and `mqadmin` have RocketMQ's.

use std::ops::RangeInclusive;
use std::time::Duration;

use raftmq_message::duration::parse_ms;

pub(crate) const HOUR_MS: u64 = 3_600_000;

/// The type and the range of a setting.
#[derive(Debug)]
pub enum Format {
    /// Each choice has RaftMQ's word, RocketMQ's word and the field's number. The text explains RocketMQ's.
    Choice(&'static [(&'static str, &'static str, u64)], &'static str),
    /// A number with the name of its unit. A duration is in ms.
    Number(&'static str, RangeInclusive<u64>),
    Seconds(RangeInclusive<u64>),
    /// A number of bytes, with a description of the range.
    Size(RangeInclusive<u64>, &'static str),
    /// A number of units of this many ms. RocketMQ's notation has hours, or any time with its unit.
    Time(u64, RangeInclusive<u64>),
    HoursOfDay,
}

impl Format {
    pub fn unit(&self) -> String {
        match self {
            Self::Choice(all, _) => all.iter().map(|(name, ..)| *name).collect::<Vec<_>>().join("|"),
            Self::Number(unit, _) => (*unit).into(),
            Self::Seconds(_) => "SECONDS".into(),
            Self::Size(..) => "SIZE".into(),
            Self::Time(HOUR_MS, _) | Self::HoursOfDay => "HOURS".into(),
            Self::Time(..) => "MS".into(),
        }
    }

    pub(crate) fn to_rocketmq(&self, text: &str) -> Result<String, String> {
        Ok(self.write(match self {
            Self::Choice(all, _) => {
                let chosen = all.iter().find(|(name, ..)| name.eq_ignore_ascii_case(text));
                chosen.ok_or_else(|| self.unit().replace('|', " or "))?.2
            }
            Self::Size(..) => size(text)?,
            Self::Time(unit_ms, range) => number(text, range.clone())? * unit_ms,
            _ => return Ok(text.to_owned()),
        }))
    }

    /// Converts a word or a size from RocketMQ's notation. Any other text stays as it is.
    pub fn to_own(&self, text: &str) -> String {
        match self {
            Self::Choice(all, _) => all.iter().find(|one| one.1 == text).map_or(text, |one| one.0).into(),
            Self::Size(..) => with_unit(text),
            _ => text.into(),
        }
    }

    /// Parses one number in RocketMQ's notation.
    fn read(&self, text: &str) -> Result<u64, String> {
        let (value, expected) = match self {
            Self::Number(_, range) => return number(text, range.clone()),
            Self::Seconds(range) => return Ok(number(text, range.clone())? * 1000),
            Self::Choice(all, expected) => {
                let word = text.parse::<u64>().map_or(text.to_owned(), |number| number.to_string());
                (all.iter().find(|one| one.1.eq_ignore_ascii_case(&word)).map(|one| one.2), *expected)
            }
            Self::Size(range, expected) => (number(text, range.clone()).ok(), *expected),
            Self::Time(_, range) => {
                match parse_ms(text).or_else(|| HOUR_MS.checked_mul(text.parse().ok()?)) {
                    Some(0) if !range.contains(&0) => (None, "a time above 0"),
                    ms => (ms, "a number of hours, or a time like 90s, 30m, 7d"),
                }
            }
            Self::HoursOfDay => (
                number(text, 0..=23).ok(),
                "hours of the day in UTC like 04 or 04;16, or an empty value for all hours",
            ),
        };
        value.ok_or_else(|| expected.to_owned())
    }

    fn write(&self, value: u64) -> String {
        match self {
            Self::Choice(all, _) => {
                all.iter().find(|one| one.2 == value).map_or(value.to_string(), |one| one.1.into())
            }
            Self::Number(..) | Self::Size(..) => value.to_string(),
            Self::Seconds(_) => (value / 1000).to_string(),
            Self::Time(..) if value.is_multiple_of(HOUR_MS) => (value / HOUR_MS).to_string(),
            Self::Time(..) => format!("{value}ms"),
            Self::HoursOfDay => format!("{value:02}"),
        }
    }
}

/// The place of a setting's value. Texts are in RocketMQ's notation.
pub(crate) trait Field {
    fn get(&self, format: &Format) -> String;
    fn set(&mut self, format: &Format, text: &str) -> Result<(), String>;
}

/// Implements [`Field`] by conversions to and from a number. The range of a setting has to fit its type.
macro_rules! number_field {
    ($type:ty, |$value:ident| $to_number:expr, $from_number:expr) => {
        impl Field for $type {
            fn get(&self, format: &Format) -> String {
                let $value = *self;
                format.write($to_number)
            }

            fn set(&mut self, format: &Format, text: &str) -> Result<(), String> {
                format.read(text).map(|$value| *self = $from_number)
            }
        }
    };
}

number_field!(bool, |value| value.into(), value > 0);
number_field!(u8, |value| value.into(), value as u8);
number_field!(u32, |value| value.into(), value as u32);
number_field!(usize, |value| value as u64, value as usize);
number_field!(Option<u64>, |value| value.unwrap_or(0), (value > 0).then_some(value));
number_field!(Duration, |value| value.as_millis() as u64, Duration::from_millis(value));
number_field!(
    Option<Duration>,
    |value| value.unwrap_or_default().as_millis() as u64,
    (value > 0).then(|| Duration::from_millis(value))
);

impl Field for Vec<u8> {
    fn get(&self, format: &Format) -> String {
        self.iter().map(|item| item.get(format)).collect::<Vec<_>>().join(";")
    }

    fn set(&mut self, format: &Format, text: &str) -> Result<(), String> {
        let items = text.split(';').map(str::trim).filter(|item| !item.is_empty());
        *self = items.map(|item| Ok(format.read(item)? as u8)).collect::<Result<_, String>>()?;
        Ok(())
    }
}

/// Parses a whole number. Like all errors here, its error fits behind the word "expected".
pub fn number(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(|| match range.into_inner() {
        (1, u64::MAX) => "a whole number above 0, without a unit".to_owned(),
        (min, u64::MAX) => format!("a whole number from {min} on, without a unit"),
        (min, max) => format!("a whole number from {min} to {max}, without a unit"),
    })
}

/// Parses a number of bytes with an optional unit.
pub fn size(text: &str) -> Result<u64, String> {
    let expected = || "a whole number of bytes, KiB, MiB, GiB or TiB, such as 64MiB".to_owned();
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let shift = match text[digits.len()..].trim_start() {
        "" | "B" => 0,
        "KiB" | "K" | "k" => 10,
        "MiB" | "M" | "m" => 20,
        "GiB" | "G" | "g" => 30,
        "TiB" | "T" | "t" => 40,
        _ => return Err(expected()),
    };
    digits.parse::<u64>().ok().and_then(|count| count.checked_mul(1 << shift)).ok_or_else(expected)
}

/// Writes a size in the largest unit that keeps it whole. Invalid text stays as it is.
pub fn with_unit(text: &str) -> String {
    let Ok(bytes) = size(text) else { return text.to_owned() };
    let unit = [(30, "GiB"), (20, "MiB"), (10, "KiB")]
        .into_iter()
        .find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}
