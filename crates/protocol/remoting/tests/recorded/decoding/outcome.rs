//! The result of a decoder for one input, and the comparison of two results.

use serde_json::{Number, Value};

/// The result of decoding one input, by our decoder or by Java's.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Outcome {
    Refused,
    Value(Value),
}

/// Parses a recorded result: JSON in a string, or `!` for an exception.
pub(crate) fn from_java(recorded: &Value) -> Outcome {
    match recorded.as_str().unwrap() {
        "!" => Outcome::Refused,
        json => Outcome::Value(serde_json::from_str(json).unwrap()),
    }
}

impl Outcome {
    /// Returns true if `self`, our result, equals Java's. `absent` is our result if the field is absent.
    pub(crate) fn equals_java(&self, java: &Self, absent: &Self) -> bool {
        match (self, java) {
            (Self::Refused, Self::Refused) => true,
            (Self::Value(ours), Self::Value(java)) => {
                is_null_or_current_time(java) && self == absent || values_are_equal(ours, java)
            }
            _ => false,
        }
    }
}

/// Returns true if a recorded Java value means that the field was not set: null, or `"now"`, which is recorded for fields that
/// default to the current time.
pub(crate) fn is_null_or_current_time(java: &Value) -> bool {
    java.is_null() || java == "now"
}

/// Compares our value with Java's. Java's null matches our default. Order and duplicates in lists are ignored, as most are sets.
fn values_are_equal(ours: &Value, java: &Value) -> bool {
    const DEFAULTS: [&str; 6] =
        ["", "CONSUME_PASSIVELY", "CLUSTERING", "CONSUME_FROM_LAST_OFFSET", "SINGLE_TAG", "CUSTOMIZED"];
    match (ours, java) {
        // Our encoder may leave out an empty list.
        (Value::Null, java) => is_null_or_current_time(java) || java.as_array().is_some_and(Vec::is_empty),
        (Value::String(ours), Value::Null) => DEFAULTS.contains(&ours.as_str()),
        (Value::Number(ours), java) if is_null_or_current_time(java) => ours.as_i64() == Some(0),
        (Value::Array(ours), Value::Null) => ours.is_empty(),
        (Value::Object(ours), Value::Null) => {
            ours.values().all(|ours| values_are_equal(ours, java) || *ours == Value::Bool(false))
        }
        (Value::Array(ours), Value::Array(java)) => {
            let java: Vec<_> = java.iter().filter(|java| !java.is_null()).collect();
            ours.iter().all(|ours| java.iter().any(|java| values_are_equal(ours, java)))
                && java.iter().all(|java| ours.iter().any(|ours| values_are_equal(ours, java)))
        }
        (Value::Object(ours), Value::Object(java)) => {
            ours.iter().all(|(key, ours)| values_are_equal(ours, java.get(key).unwrap_or(&Value::Null)))
                && java.iter().all(|(key, java)| {
                    ours.contains_key(key) || MEMBERS_ONLY_IN_JAVA.contains(&&**key) || java.is_null()
                })
        }
        (Value::String(ours), Value::String(java)) => ours == java || json_texts_are_equal(ours, java),
        (Value::Number(ours), Value::Number(java)) => ours == java || floats_are_close(ours, java),
        _ => ours == java,
    }
}

/// Compares two floats with a tolerance, as serde_json does not parse them exactly here.
fn floats_are_close(ours: &Number, java: &Number) -> bool {
    let (Some(ours), Some(java)) = (ours.as_f64(), java.as_f64()) else { return false };
    (ours - java).abs() <= f64::EPSILON * java.abs()
}

/// Members of Java's classes that our types do not have.
const MEMBERS_ONLY_IN_JAVA: [&str; 1] = ["filterClassSource"];

/// Compares two strings as parsed JSON, because Java writes an object's fields in a different order.
fn json_texts_are_equal(ours: &str, java: &str) -> bool {
    match (serde_json::from_str::<Value>(ours), serde_json::from_str::<Value>(java)) {
        (Ok(ours), Ok(java)) => (ours.is_object() || ours.is_array()) && ours == java,
        _ => false,
    }
}
