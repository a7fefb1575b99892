//! Decides whether a message becomes a dead letter because its consumers have failed to process it too often.

use std::sync::Arc;

use raftmq_message::topic::dlq_topic;

use super::records::{MissingTarget, SendError};
use crate::state::{State, SubscriptionGroup};

/// Number of redeliveries of a message, and their limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReconsumeCount {
    pub(super) times: i32,
    /// Limit given by the client; `None` applies the group's setting.
    pub(super) max: Option<i32>,
}

/// Returns the settings of the consumer group that sends a message back. If the group does not exist, for example because it was
/// deleted while its consumers were running, returns [`SendError::Missing`] so that the caller can create it.
pub(super) fn existing_group(state: &State, group: &str) -> Result<Arc<SubscriptionGroup>, SendError> {
    state.groups.get(group).ok_or_else(|| SendError::Missing(MissingTarget::Retry(group.to_owned())))
}

/// Decides whether a message that was sent to the retry topic of `group` is a dead letter. Returns `Some(group)` if it is, and
/// `None` if it can be delivered again.
///
/// Clients send directly to a retry topic when their send-back request fails, or when they consume in order. They differ in
/// whether the reconsume count includes the last attempt, so the count has to exceed the limit, not just reach it. A group that
/// holds queue locks consumes in order. Its clients only send messages that they have given up on, so these are always dead
/// letters.
pub(super) fn dead_letter_group<'a>(
    state: &State,
    group: &'a str,
    reconsume_count: ReconsumeCount,
    holds_locks: impl FnOnce(&str) -> bool,
) -> Result<Option<&'a str>, SendError> {
    let settings = existing_group(state, group)?;
    let max = reconsume_count.max.unwrap_or(settings.retry_max_times);
    if reconsume_count.times <= max && !holds_locks(group) {
        return Ok(None);
    }
    match state.topics.get(&dlq_topic(group)) {
        Some(_) => Ok(Some(group)),
        None => Err(SendError::Missing(MissingTarget::DeadLetters(group.to_owned()))),
    }
}
