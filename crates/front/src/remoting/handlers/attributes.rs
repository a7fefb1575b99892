//! Attributes of topics and consumer groups: their names, their allowed values, and the rules for changing them.
//!
//! Names, values and checks are those of RocketMQ 5.5.0, except for `dedup.window.ms` and `retention.ms`,
//! which only this broker has. A value that RocketMQ supports and this broker does not is refused, because
//! storing it without an effect would mislead operators.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_broker::state::{
    DEDUP_WINDOW_MS, MESSAGE_TYPE, PRIORITY_FACTOR, RESERVE_TIME, RETENTION_MS, lite_attributes,
};
use raftmq_message::topic::{TOPIC_NAME_LEN_MAX, validate_topic};

use crate::reply::Refusal;

/// Attributes by name. In a request, each name begins with a sign: + sets the attribute, - removes it.
pub(crate) type Attributes = BTreeMap<String, String>;

/// A known attribute with its allowed values.
pub(crate) struct Attribute {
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
}

/// The attributes that a topic can have.
pub(crate) const TOPIC_ATTRIBUTES: &[Attribute] = &[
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
    Attribute::changeable(RESERVE_TIME, AllowedValues::Time("hours from 1, or -1 for the broker's time")),
    Attribute::number(DEDUP_WINDOW_MS, 0, u32::MAX as i64),
    Attribute::changeable(RETENTION_MS, AllowedValues::Time("milliseconds from 1, or -1 for no limit")),
    Attribute::number(lite_attributes::EXPIRATION, -1, 43_200),
];

/// The attributes that a consumer group can have.
pub(crate) const GROUP_ATTRIBUTES: &[Attribute] = &[
    Attribute::number(PRIORITY_FACTOR, 0, 100),
    Attribute::changeable(lite_attributes::BIND_TOPIC, AllowedValues::TopicName),
    Attribute::word(lite_attributes::MODEL, &["Shared", "Exclusive"]),
    Attribute::word(lite_attributes::RESET_ON_EVICTION, &["true", "false"]),
    Attribute::word(lite_attributes::RESET_ON_UNSUBSCRIBE, &["true", "false"]),
    Attribute::number(lite_attributes::CLIENT_QUOTA, -1, i64::MAX),
    Attribute::changeable(lite_attributes::WILDCARD, AllowedValues::Any),
    // This sizes a list that can overflow in RocketMQ. Here it cannot, so every value is met.
    Attribute::number("lite.sub.client.max.event.cnt", 10, i64::MAX),
];

/// Parses attribute changes in the form `+key=value,-key`, as sent in request 17 (create or update a topic). The keys of the
/// result keep their `+` or `-` prefix.
pub(crate) fn parse(text: &str) -> Result<Attributes, Refusal> {
    let mut changes = Attributes::new();
    let listed = text.trim_end_matches(',');
    for change in listed.split(',').filter(|_| !listed.is_empty()) {
        let (name, value) = match change.split_once('=') {
            // Like RocketMQ's parser, this ignores any text after a second equals sign.
            Some((name, rest)) if name.starts_with('+') => (name, rest.split('=').next().unwrap_or_default()),
            None if change.starts_with('-') => (change, ""),
            _ => return Err(Refusal::error(format!("attribute {change:?} is neither +key=value nor -key"))),
        };
        if changes.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(Refusal::error(format!("key duplication: {name}")));
        }
    }
    Ok(changes)
}

/// Applies `changes`, whose names start with `+` or `-`, and returns the resulting attributes. If `before` is `None`, the topic
/// or group is new, and attributes can only be added.
pub(crate) fn apply_changes(
    known: &[Attribute],
    before: Option<&Attributes>,
    changes: &Attributes,
) -> Result<Attributes, Refusal> {
    let mut after = before.cloned().unwrap_or_default();
    let mut named = BTreeSet::new();
    for (signed, value) in changes {
        let name = signed.strip_prefix(['+', '-']).unwrap_or_default();
        if name.is_empty() || name.contains(['+', '-']) {
            return Err(Refusal::error(format!("attribute {signed:?} is neither +key nor -key")));
        }
        if !named.insert(name) {
            return Err(Refusal::error(format!("alter duplication key. key: {name}")));
        }
        let attribute = known.iter().find(|attribute| attribute.name == name);
        if signed.starts_with('+') {
            let attribute = attribute.ok_or_else(|| Refusal::error(format!("unsupported key: {name}")))?;
            attribute.check_change(before.is_some())?;
            attribute.check_value(value)?;
            after.insert(name.to_owned(), value.clone());
        } else {
            remove(&mut after, name, before.is_some())?;
            // Unknown attributes can be removed too, because an earlier release stored attributes without validating them.
            attribute.map_or(Ok(()), |attribute| attribute.check_change(true))?;
        }
    }
    Ok(after)
}

/// Removes an attribute. Fails if it is not set, or if `exists` is false, which means that the topic or group is being created.
fn remove(attributes: &mut Attributes, name: &str, exists: bool) -> Result<(), Refusal> {
    if !exists {
        let remark = format!("only add attribute is supported while creating topic. key: {name}");
        return Err(Refusal::error(remark));
    }
    match attributes.remove(name) {
        Some(_) => Ok(()),
        None => Err(Refusal::error(format!("attempt to delete a nonexistent key: {name}"))),
    }
}

impl Attribute {
    const fn changeable(name: &'static str, values: AllowedValues) -> Self {
        Self { name, is_changeable: true, values }
    }

    const fn number(name: &'static str, min: i64, max: i64) -> Self {
        Self::changeable(name, AllowedValues::Number { min, max })
    }

    const fn word(name: &'static str, supported: &'static [&'static str]) -> Self {
        Self::changeable(name, AllowedValues::Words { supported, unsupported: &[] })
    }

    /// Returns an error if the topic or group already `exists` and this attribute can only be set at creation.
    fn check_change(&self, exists: bool) -> Result<(), Refusal> {
        if exists && !self.is_changeable {
            let remark = format!("attempt to update an unchangeable attribute. key: {}", self.name);
            return Err(Refusal::error(remark));
        }
        Ok(())
    }

    /// Returns an error if RocketMQ does not accept the value, or if this broker does not support it.
    fn check_value(&self, value: &str) -> Result<(), Refusal> {
        match self.values {
            AllowedValues::TopicName => validate_topic(value)
                .map_err(|error| Refusal::error(format!("attribute {}: {error}", self.name))),
            AllowedValues::Any if value.len() > TOPIC_NAME_LEN_MAX => {
                Err(Refusal::error(format!("attribute {}: the value is too long, use true", self.name)))
            }
            AllowedValues::Any => Ok(()),
            AllowedValues::Words { supported, .. } if supported.contains(&value) => Ok(()),
            AllowedValues::Words { supported, unsupported } if unsupported.contains(&value) => {
                Err(self.unsupported_value(value, supported))
            }
            AllowedValues::Words { supported, .. } => {
                let remark = format!("attribute {}: value {value:?} is not in set: {supported:?}", self.name);
                Err(Refusal::error(remark))
            }
            AllowedValues::Time(_) if value == "-1" || matches!(value.parse::<i64>(), Ok(1..)) => Ok(()),
            AllowedValues::Time(rule) => {
                Err(Refusal::error(format!("attribute {}: {value:?} is not in range: use {rule}", self.name)))
            }
            AllowedValues::Number { min, max } => {
                match value.parse::<i64>().ok().filter(|number| (min..=max).contains(number)) {
                    Some(_) => Ok(()),
                    None => {
                        let name = self.name;
                        let remark = format!("attribute {name}: {value:?} is not in range({min}, {max})");
                        Err(Refusal::error(remark))
                    }
                }
            }
        }
    }

    fn unsupported_value(&self, value: &str, supported: &[&str]) -> Refusal {
        let (name, supported) = (self.name, supported.join(", "));
        Refusal::invalid_parameter(format!(
            "attribute {name}: {value} is not supported by this broker, only {supported}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use raftmq_remoting::codes::response::{INVALID_PARAMETER, SYSTEM_ERROR};

    use super::*;

    /// Applies the changes in `text` to the attributes `before`. Returns the new attributes, or the response code of the refusal.
    fn apply(known: &[Attribute], before: Option<&[(&str, &str)]>, text: &str) -> Result<Attributes, i32> {
        let to_attributes =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        let before: Option<Attributes> = before.map(to_attributes);
        parse(text)
            .and_then(|changes| apply_changes(known, before.as_ref(), &changes))
            .map_err(|refusal| refusal.code)
    }

    /// Returns the `key=value` attributes that the changes in `text` give a new topic, or the response code of the refusal.
    fn new_topic_attributes(text: &str) -> Result<Vec<String>, i32> {
        let attributes = apply(TOPIC_ATTRIBUTES, None, text)?;
        Ok(attributes.into_iter().map(|(key, value)| format!("{key}={value}")).collect())
    }

    /// The expected codes are those of a RocketMQ 5.4.0 broker.
    #[test]
    fn new_topic_gets_same_attributes_as_in_rocketmq() {
        for (text, expected) in [
            ("", Ok(vec![])),
            (",", Ok(vec![])),
            ("+message.type=FIFO", Ok(vec!["message.type=FIFO".to_owned()])),
            ("+message.type=FIFO,,", Ok(vec!["message.type=FIFO".to_owned()])),
            ("+message.type=FIFO=x", Ok(vec!["message.type=FIFO".to_owned()])),
            ("+message.type=FOO", Err(SYSTEM_ERROR)),
            ("+message.type=fifo", Err(SYSTEM_ERROR)),
            ("+message.type=", Err(SYSTEM_ERROR)),
            ("+message.type==FIFO", Err(SYSTEM_ERROR)),
            (" +message.type=FIFO", Err(SYSTEM_ERROR)),
            ("message.type=FIFO", Err(SYSTEM_ERROR)),
            ("-message.type", Err(SYSTEM_ERROR)),
            ("-message.type=FIFO", Err(SYSTEM_ERROR)),
            ("+message.type=DELAY,+message.type=FIFO", Err(SYSTEM_ERROR)),
            ("+message.type=DELAY,-message.type", Err(SYSTEM_ERROR)),
            ("+message.type=FIFO,,+queue.type=SimpleCQ", Err(SYSTEM_ERROR)),
            ("+foo=bar", Err(SYSTEM_ERROR)),
            ("+lite.topic.expiration=43201", Err(SYSTEM_ERROR)),
            ("+reserve.time=-2", Err(SYSTEM_ERROR)),
            ("+reserve.time=x", Err(SYSTEM_ERROR)),
            ("+dedup.window.ms=0", Ok(vec!["dedup.window.ms=0".to_owned()])),
            ("+dedup.window.ms=-1", Err(SYSTEM_ERROR)),
            ("=", Err(SYSTEM_ERROR)),
            ("+", Err(SYSTEM_ERROR)),
            ("-", Err(SYSTEM_ERROR)),
            ("+=x", Err(SYSTEM_ERROR)),
            ("++message.type=FIFO", Err(SYSTEM_ERROR)),
        ] {
            assert_eq!(new_topic_attributes(text), expected, "{text}");
        }
        for kind in ["UNSPECIFIED", "NORMAL", "FIFO", "DELAY", "TRANSACTION", "PRIORITY", "MIXED"] {
            assert!(new_topic_attributes(&format!("+message.type={kind}")).is_ok(), "{kind}");
        }
        let defaults = "+queue.type=SimpleCQ,+cleanup.policy=DELETE,+reserve.time=-1";
        assert_eq!(new_topic_attributes(defaults).map(|attributes| attributes.len()), Ok(3));
    }

    #[test]
    fn unsupported_attribute_value_is_refused_by_name() {
        for (known, text) in
            [(TOPIC_ATTRIBUTES, "+queue.type=BatchCQ"), (TOPIC_ATTRIBUTES, "+cleanup.policy=COMPACTION")]
        {
            let refusal = apply_changes(known, None, &parse(text).unwrap()).unwrap_err();
            let (name, value) = text[1..].split_once('=').unwrap();
            assert_eq!(refusal.code, INVALID_PARAMETER, "{text}");
            assert!(refusal.remark.contains(name) && refusal.remark.contains(value), "{refusal:?}");
        }
        assert!(apply(GROUP_ATTRIBUTES, None, "+priority.factor=50").is_ok());
        assert_eq!(apply(GROUP_ATTRIBUTES, None, "+priority.factor=101"), Err(SYSTEM_ERROR));
    }

    #[test]
    fn retention_is_positive_or_minus_one() {
        for name in [RETENTION_MS, RESERVE_TIME] {
            for value in ["-1", "1", "8760", "9223372036854775807"] {
                let attribute = format!("{name}={value}");
                assert_eq!(new_topic_attributes(&format!("+{attribute}")), Ok(vec![attribute]));
            }
            // A topic would not take "-01" for unlimited.
            for value in ["0", "-2", "-01", "1h", "", "9223372036854775808"] {
                assert_eq!(new_topic_attributes(&format!("+{name}={value}")), Err(SYSTEM_ERROR), "{value}");
            }
        }
    }

    #[test]
    fn existing_topic_changes_its_attributes() {
        let fifo: &[_] = &[("message.type", "FIFO"), ("queue.type", "SimpleCQ"), ("kept", "before")];
        for (text, left) in [
            ("", Ok(3)),
            ("+message.type=DELAY", Ok(3)),
            ("-message.type", Ok(2)),
            ("-kept", Ok(2)),
            ("-cleanup.policy", Err(SYSTEM_ERROR)),
            ("-foo", Err(SYSTEM_ERROR)),
            ("-queue.type", Err(SYSTEM_ERROR)),
            ("+queue.type=SimpleCQ", Err(SYSTEM_ERROR)),
            ("+cleanup.policy=DELETE", Err(SYSTEM_ERROR)),
            ("+message.type=DELAY,-message.type", Err(SYSTEM_ERROR)),
        ] {
            let altered = apply(TOPIC_ATTRIBUTES, Some(fifo), text).map(|attributes| attributes.len());
            assert_eq!(altered, left, "{text}");
        }
        let altered = apply(TOPIC_ATTRIBUTES, Some(fifo), "+message.type=DELAY").unwrap();
        assert_eq!(altered["message.type"], "DELAY");
    }

    /// A consumer group's attributes arrive as a map and bypass `parse`, so a name can lack its `+` or `-` prefix.
    #[test]
    fn attribute_name_without_sign_is_refused() {
        for name in ["priority.factor", "", "+", "*priority.factor"] {
            let changes = [(name.to_owned(), "100".to_owned())].into();
            for before in [None, Some(&Attributes::new())] {
                assert_eq!(
                    apply_changes(GROUP_ATTRIBUTES, before, &changes).unwrap_err().code,
                    SYSTEM_ERROR,
                    "{name}"
                );
            }
        }
    }
}
