//! Reads the attributes that an operation sets on a topic or group.

use std::collections::BTreeMap;

use raftmq_api::text::quoted;
use raftmq_api::{Problem, ProblemKind};

/// Converts `NAME=VALUE` and `NAME=` to RocketMQ's `+NAME` and `-NAME`.
pub(crate) fn attribute_changes(texts: &[String]) -> Result<BTreeMap<String, String>, Problem> {
    let change = |text: &String| match text.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
        Some((name, "")) => Ok((format!("-{name}"), String::new())),
        Some((name, value)) => Ok((format!("+{name}"), value.to_owned())),
        None => Err(ProblemKind::Invalid
            .with(format!("the attribute {} is not of the form NAME=VALUE", quoted(text)))),
    };
    texts.iter().map(change).collect()
}
