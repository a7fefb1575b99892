//! Requests that remove expired data immediately. The broker also does this regularly by itself.

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Reply};

/// Handles request 329: starts deleting expired messages from the log now, regardless of the time of day.
pub(crate) fn delete_expired_log(context: &GroupContext) -> HandlerResult {
    context.broker.retention().request_scan()?;
    Reply::empty()
}

/// Handles request 306: deletes this member's ConsumeQueue files that refer only to messages no longer in the log.
pub(crate) async fn clean_expired_queues(context: &GroupContext) -> HandlerResult {
    context.broker.retention().delete_expired_queue_files().await?;
    Reply::empty()
}

/// Handles request 316: removes the remaining messages of topics that do not exist any more.
pub(crate) async fn clean_unused_topics(context: &GroupContext) -> HandlerResult {
    context.leader_term()?;
    context.change_topics(context.broker.delete_remains_of_topics()).await?;
    Reply::empty()
}
