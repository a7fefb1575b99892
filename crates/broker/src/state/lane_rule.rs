//! [`LaneRule`]: the test that chooses the messages of a lane.

use std::sync::{Arc, OnceLock};

use raftmq_filter::Expression;
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use serde::{Deserialize, Serialize};

/// A percentage has two decimals, so keys are spread over this many buckets.
const BUCKETS: u64 = 10_000;

#[derive(Clone, Debug)]
pub(crate) enum LaneRule {
    Sql(Arc<Expression>),
    /// The messages whose key falls into one of this many buckets. A higher number keeps the keys of a lower one.
    Buckets(u64),
}

impl LaneRule {
    /// Reads a percentage such as `2.5%`, or an SQL92 expression.
    ///
    /// # Errors
    /// Returns the reason why the text is neither.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let Some(number) = text.trim().strip_suffix('%') else {
            return Expression::compile(text)
                .map(|sql| Self::Sql(sql.into()))
                .map_err(|error| error.to_string());
        };
        let percent = number.trim().parse::<f64>().ok().filter(|percent| (0.0..=100.0).contains(percent));
        let percent = percent.ok_or("a percentage has to be a number from 0 to 100")?;
        Ok(Self::Buckets((percent / 100.0 * BUCKETS as f64).round() as u64))
    }

    pub(crate) fn is_percentage(&self) -> bool {
        matches!(self, Self::Buckets(_))
    }

    /// Returns true if the rule of the lane with this name matches a message. Adds the estimated CPU cost to `work`.
    pub(super) fn matches(&self, lane: &str, record: &RecordView<'_>, work: &mut usize) -> bool {
        let lookup_cost = record.properties().len() / 4;
        match self {
            Self::Sql(sql) => {
                *work += sql.operations() * (2 + lookup_cost / 4);
                sql.matches(|name| record.property(name))
            }
            Self::Buckets(buckets) => {
                *work += lookup_cost;
                bucket_of(lane, record) < *buckets
            }
        }
    }
}

/// The text of a rule in a table, which is parsed when it is first needed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct StoredRule {
    text: String,
    #[serde(skip)]
    parsed: OnceLock<Option<LaneRule>>,
}

impl StoredRule {
    pub(super) fn new(text: &str) -> Self {
        Self { text: text.to_owned(), parsed: OnceLock::new() }
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Like [`LaneRule::matches`]. An invalid rule matches nothing.
    pub(super) fn matches(&self, lane: &str, record: &RecordView<'_>, work: &mut usize) -> bool {
        let parsed = self.parsed.get_or_init(|| LaneRule::parse(&self.text).ok());
        parsed.as_ref().is_some_and(|rule| rule.matches(lane, record, work))
    }
}

/// Every member and every later release has to compute the same bucket. The name of the lane takes part, so that two lanes
/// do not choose the same keys.
fn bucket_of(lane: &str, record: &RecordView<'_>) -> u64 {
    let first_key = || record.property(names::KEYS)?.split_whitespace().next();
    let key =
        record.property(names::SHARDING_KEY).or_else(first_key).or_else(|| record.property(names::UNIQ_KEY));
    let position = record.physical_offset().to_le_bytes();
    let of_key = crc32c::crc32c(key.map_or(&position, str::as_bytes));
    let mut mixed = u64::from(crc32c::crc32c(lane.as_bytes())) << 32 | u64::from(of_key);
    for _ in 0..2 {
        mixed = (mixed ^ mixed >> 32).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
    (mixed >> 32) % BUCKETS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::record_with_properties;

    fn chosen(lane: &str, rule: &str) -> Vec<u32> {
        let rule = LaneRule::parse(rule).unwrap();
        let matches = |number: &u32| {
            let record =
                record_with_properties(&format!("KEYS\u{1}order-{number} other\u{2}n\u{1}{number}\u{2}"));
            rule.matches(lane, &RecordView::parse(&record).unwrap(), &mut 0)
        };
        (0..10_000).filter(matches).collect()
    }

    #[test]
    fn growing_percentage_keeps_its_keys_and_other_lanes_choose_others() {
        let small = chosen("canary", "10%");
        let large = chosen("canary", "50 %");
        assert!((900..1100).contains(&small.len()) && (4800..5200).contains(&large.len()));
        assert!(small.iter().all(|key| large.contains(key)));
        let shared = chosen("test", "10%").into_iter().filter(|key| small.contains(key)).count();
        assert!((50..150).contains(&shared), "{shared}");
        assert_eq!([chosen("canary", "0%").len(), chosen("canary", "100%").len()], [0, 10_000]);
        assert_eq!(chosen("canary", "n < 3"), [0, 1, 2]);
    }

    #[test]
    fn invalid_rules_are_refused() {
        for text in ["101%", "-1%", "NaN%", "%", "a >", ""] {
            assert!(LaneRule::parse(text).is_err(), "{text}");
        }
    }
}
