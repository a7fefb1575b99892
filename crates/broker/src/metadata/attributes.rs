//! Attributes of topics and consumer groups: their names, their allowed values, and the rules for changing them.
//!
//! Names, values and checks are those of RocketMQ 5.5.0, except for `dedup.window.ms`, `retention.ms` and those in
//! `state/delivery_attributes.rs`, which only this broker has. A value that RocketMQ supports and this broker does not is refused, because
//! storing it without an effect would mislead operators.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_access::Need;
use raftmq_message::topic::{TOPIC_NAME_LEN_MAX, validate_topic};

use crate::error::AttributeError;
use crate::state::{
    DEDUP_WINDOW_MS, MESSAGE_TYPE, PRIORITY_FACTOR, RESERVE_TIME, RETENTION_MS, delivery_attributes,
    lite_attributes,
};

/// The values of attributes by their names.
type Attributes = BTreeMap<String, String>;

/// A known attribute with its allowed values.
pub(super) struct Attribute {
    name: &'static str,
    /// True if the attribute of an existing topic or group can be changed.
    is_changeable: bool,
    values: AllowedValues,
}

enum AllowedValues {
    /// One of a fixed set of strings. Those in `unsupported` are valid in RocketMQ, but this broker refuses them.
    Words {
        supported: &'static [&'static str],
        unsupported: &'static [&'static str],
    },
    /// An integer in `min..=max`.
    Number {
        min: i64,
        max: i64,
    },
    /// A number from 1 on, or -1. The text explains both to an operator.
    Time(&'static str),
    TopicName,
    /// Only the presence of the attribute counts.
    Any,
    /// A text that other rules check.
    Text,
}

/// The attributes that a topic can have.
pub(super) const TOPIC_ATTRIBUTES: &[Attribute] = &[
    Attribute {
        name: MESSAGE_TYPE,
        is_changeable: true,
        values: AllowedValues::Words {
            supported: &[
                "UNSPECIFIED",
                "NORMAL",
                "FIFO",
                "DELAY",
                "TRANSACTION",
                "PRIORITY",
                "MIXED",
                "LITE",
            ],
            unsupported: &[],
        },
    },
    Attribute {
        name: "queue.type",
        is_changeable: false,
        values: AllowedValues::Words { supported: &["SimpleCQ"], unsupported: &["BatchCQ"] },
    },
    Attribute {
        name: "cleanup.policy",
        is_changeable: false,
        values: AllowedValues::Words { supported: &["DELETE"], unsupported: &["COMPACTION"] },
    },
    Attribute::changeable(
        RESERVE_TIME,
        AllowedValues::Time("a number of hours (1 or more), or -1 for the broker's retention time"),
    ),
    Attribute::number(DEDUP_WINDOW_MS, 0, u32::MAX as i64),
    Attribute::changeable(
        RETENTION_MS,
        AllowedValues::Time("a number of milliseconds (1 or more), or -1 for no limit"),
    ),
    Attribute::number(lite_attributes::EXPIRATION, -1, 43_200),
];

/// The attributes that a consumer group can have.
pub(super) const GROUP_ATTRIBUTES: &[Attribute] = &[
    Attribute::number(PRIORITY_FACTOR, 0, 100),
    Attribute::changeable(lite_attributes::BIND_TOPIC, AllowedValues::TopicName),
    Attribute::word(lite_attributes::MODEL, &["Shared", "Exclusive"]),
    Attribute::word(lite_attributes::RESET_ON_EVICTION, &["true", "false"]),
    Attribute::word(lite_attributes::RESET_ON_UNSUBSCRIBE, &["true", "false"]),
    Attribute::number(lite_attributes::CLIENT_QUOTA, -1, i64::MAX),
    Attribute::changeable(lite_attributes::WILDCARD, AllowedValues::Any),
    // This sizes a list that can overflow in RocketMQ. Here it cannot, so every value is met.
    Attribute::number("lite.sub.client.max.event.cnt", 10, i64::MAX),
    Attribute::fixed(delivery_attributes::LANE_BASE, AllowedValues::Text),
    Attribute::changeable(delivery_attributes::LANE_RULE, AllowedValues::Text),
    Attribute::number(delivery_attributes::LANE_IDLE_MS, 1000, i64::MAX),
    Attribute::word(delivery_attributes::LANE_ENDED, &["true"]),
    Attribute::word(delivery_attributes::LANE_ISOLATED, &["true", "false"]),
    Attribute::number(delivery_attributes::RATE_LIMIT, 1, 1_000_000_000),
    Attribute::word(delivery_attributes::LANE_AWAITED, &["true"]),
    Attribute::word(delivery_attributes::PAUSED, &["true", "false"]),
    Attribute::changeable(delivery_attributes::DRAINING, AllowedValues::Text),
];

/// The value of an attribute that holds a text has at most this many bytes.
const TEXT_BYTES_MAX: usize = 8192;

/// The attributes that a change sets or removes. All others stay as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AttributeChanges {
    /// Each name begins with `+` to set the attribute, or with `-` to remove it.
    signed: BTreeMap<String, String>,
}

impl AttributeChanges {
    /// Takes changes in RocketMQ's notation, in which each name begins with `+` or `-`. A name without a sign
    /// is refused when the changes are applied, unless the attribute has that value already.
    pub fn from_signed(signed: BTreeMap<String, String>) -> Self {
        Self { signed }
    }

    pub fn set(&mut self, name: &str, value: &str) {
        self.signed.insert(format!("+{name}"), value.to_owned());
    }

    pub fn remove(&mut self, name: &str) {
        self.signed.insert(format!("-{name}"), String::new());
    }

    /// Returns the right that these changes need if they bind a consumer group to a parent of lite topics.
    pub fn binding_need(&self) -> Option<Need<'_>> {
        lite_attributes::binding_need(&self.signed)
    }

    /// Returns the changes in RocketMQ's notation.
    pub fn signed(&self) -> &BTreeMap<String, String> {
        &self.signed
    }

    /// Returns the attributes after these changes. If `before` is `None`, the topic or consumer group is new,
    /// and attributes can only be added.
    pub(super) fn apply(
        &self,
        known: &[Attribute],
        before: Option<&Attributes>,
    ) -> Result<Attributes, AttributeError> {
        let mut after = before.cloned().unwrap_or_default();
        let mut named = BTreeSet::new();
        let is_unchanged =
            |name: &str, value: &String| before.is_some_and(|before| before.get(name) == Some(value));
        // A tool writes back the attributes as it has read them, without a sign.
        for (signed, value) in self.signed.iter().filter(|(name, value)| !is_unchanged(name, value)) {
            let name = signed.strip_prefix(['+', '-']).unwrap_or_default();
            if name.is_empty() || name.contains(['+', '-']) {
                return Err(AttributeError::Malformed(signed.clone()));
            }
            if !named.insert(name) {
                return Err(AttributeError::Repeated(name.to_owned()));
            }
            let attribute = known.iter().find(|attribute| attribute.name == name);
            if signed.starts_with('+') {
                let attribute = attribute.ok_or_else(|| AttributeError::Unknown(name.to_owned()))?;
                attribute.check_change(before.is_some())?;
                attribute.check_value(value)?;
                after.insert(name.to_owned(), value.clone());
            } else if before.is_none() {
                return Err(AttributeError::RemovedAtCreation(name.to_owned()));
            } else {
                after.remove(name).ok_or_else(|| AttributeError::NotSet(name.to_owned()))?;
                // Unknown attributes can be removed too, because an earlier release stored attributes without validating them.
                attribute.map_or(Ok(()), |attribute| attribute.check_change(true))?;
            }
        }
        Ok(after)
    }
}

impl Attribute {
    const fn changeable(name: &'static str, values: AllowedValues) -> Self {
        Self { name, is_changeable: true, values }
    }

    const fn fixed(name: &'static str, values: AllowedValues) -> Self {
        Self { name, is_changeable: false, values }
    }

    const fn number(name: &'static str, min: i64, max: i64) -> Self {
        Self::changeable(name, AllowedValues::Number { min, max })
    }

    const fn word(name: &'static str, supported: &'static [&'static str]) -> Self {
        Self::changeable(name, AllowedValues::Words { supported, unsupported: &[] })
    }

    /// Returns an error if the topic or group already `exists` and this attribute can only be set at creation.
    fn check_change(&self, exists: bool) -> Result<(), AttributeError> {
        if exists && !self.is_changeable {
            return Err(AttributeError::Unchangeable(self.name));
        }
        Ok(())
    }

    /// Returns an error if RocketMQ does not accept the value, or if this broker does not support it.
    fn check_value(&self, text: &str) -> Result<(), AttributeError> {
        let name = self.name;
        let value = text.to_owned();
        let number = text.parse::<i64>().ok();
        match self.values {
            AllowedValues::TopicName => {
                validate_topic(text).map_err(|error| AttributeError::TopicName { name, error })
            }
            AllowedValues::Any if text.len() > TOPIC_NAME_LEN_MAX => Err(AttributeError::TooLong(name)),
            AllowedValues::Text if text.len() > TEXT_BYTES_MAX => {
                Err(AttributeError::LongText { name, max: TEXT_BYTES_MAX })
            }
            AllowedValues::Any | AllowedValues::Text => Ok(()),
            AllowedValues::Words { supported, .. } if supported.contains(&text) => Ok(()),
            AllowedValues::Words { supported, unsupported } if unsupported.contains(&text) => {
                Err(AttributeError::Unsupported { name, value, supported })
            }
            AllowedValues::Words { supported, .. } => {
                Err(AttributeError::NotInSet { name, value, supported })
            }
            AllowedValues::Time(_) if text == "-1" || matches!(number, Some(1..)) => Ok(()),
            AllowedValues::Time(rule) => Err(AttributeError::NoTime { name, value, rule }),
            AllowedValues::Number { min, max }
                if number.is_some_and(|number| (min..=max).contains(&number)) =>
            {
                Ok(())
            }
            AllowedValues::Number { min, max } => Err(AttributeError::OutOfRange { name, value, min, max }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setting(name: &str, value: &str) -> AttributeChanges {
        let mut changes = AttributeChanges::default();
        changes.set(name, value);
        changes
    }

    #[test]
    fn retention_is_positive_or_minus_one() {
        for name in [RETENTION_MS, RESERVE_TIME] {
            for value in ["-1", "1", "8760", "9223372036854775807"] {
                let after = setting(name, value).apply(TOPIC_ATTRIBUTES, None);
                assert_eq!(after, Ok([(name.to_owned(), value.to_owned())].into()));
            }
            // A topic would not take "-01" for unlimited.
            for value in ["0", "-2", "-01", "1h", "", "9223372036854775808"] {
                let after = setting(name, value).apply(TOPIC_ATTRIBUTES, None);
                assert!(matches!(after, Err(AttributeError::NoTime { .. })), "{value}: {after:?}");
            }
        }
    }

    #[test]
    fn refused_value_is_named_with_the_allowed_ones() {
        for (name, value, text) in [
            (
                "queue.type",
                "BatchCQ",
                "attribute queue.type: BatchCQ is not supported by this broker, which supports only SimpleCQ",
            ),
            ("queue.type", "x", r#"attribute queue.type: value "x" is not in set: ["SimpleCQ"]"#),
            ("dedup.window.ms", "-1", r#"attribute dedup.window.ms: "-1" is not in range(0, 4294967295)"#),
            ("foo", "bar", "unsupported key: foo"),
        ] {
            assert_eq!(setting(name, value).apply(TOPIC_ATTRIBUTES, None).unwrap_err().to_string(), text);
        }
        assert!(setting(PRIORITY_FACTOR, "50").apply(GROUP_ATTRIBUTES, None).is_ok());
        let too_high = setting(PRIORITY_FACTOR, "101").apply(GROUP_ATTRIBUTES, None);
        assert!(matches!(too_high, Err(AttributeError::OutOfRange { max: 100, .. })));
    }

    #[test]
    fn attribute_name_without_sign_is_refused() {
        for name in ["priority.factor", "", "+", "*priority.factor"] {
            let changes = AttributeChanges::from_signed([(name.to_owned(), "100".to_owned())].into());
            for before in [None, Some(&Attributes::new())] {
                assert_eq!(
                    changes.apply(GROUP_ATTRIBUTES, before),
                    Err(AttributeError::Malformed(name.to_owned()))
                );
            }
        }
    }
}
