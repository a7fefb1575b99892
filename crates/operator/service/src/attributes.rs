//! Reads the attributes that an operation sets on a topic or group.

use raftmq_api::text::quoted;
use raftmq_api::{Problem, ProblemKind};
use raftmq_broker::metadata::AttributeChanges;

/// Reads `NAME=VALUE`, which sets an attribute, and `NAME=`, which removes it.
pub(crate) fn attribute_changes(texts: &[String]) -> Result<AttributeChanges, Problem> {
    let mut changes = AttributeChanges::default();
    for text in texts {
        let malformed = || {
            ProblemKind::Invalid.with(format!("the attribute {} is not of the form NAME=VALUE", quoted(text)))
        };
        let (name, value) = text.split_once('=').ok_or_else(malformed)?;
        match value.trim() {
            "" => changes.remove(name.trim()),
            value => changes.set(name.trim(), value),
        }
    }
    Ok(changes)
}
