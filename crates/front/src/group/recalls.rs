//! Takes back a message that has a delivery time. Producers of both protocols name it by the same handle.

use raftmq_broker::Error;
use raftmq_broker::produce::delay::TimerMessage;
use raftmq_broker::state::RecallOutcome;
use raftmq_remoting::header::RecallHandle;

use super::group_context::GroupContext;

/// Recalls a message of the topic `named`, for remoting and gRPC. Returns its unique key, or why it stays.
pub(crate) async fn recall_message(
    context: &GroupContext,
    named: &str,
    handle: &str,
) -> Result<Result<String, &'static str>, Error> {
    context.state.topics.existing_topic(named)?;
    let Some(RecallHandle { topic, broker_name, position, unique_key }) = RecallHandle::decode(handle) else {
        return Ok(Err("recall failed, the handle is invalid"));
    };
    // Only the topic in the request was checked against the caller's rights.
    if topic != named || broker_name != context.config.broker_name {
        return Ok(Err("recall failed, the handle belongs to another topic or broker"));
    }
    let message = TimerMessage { topic, unique_key: unique_key.clone(), offset: position };
    Ok(match context.broker.delay().recall(message).await? {
        RecallOutcome::Recalled => Ok(unique_key),
        RecallOutcome::Delivered => Err("recall failed, the message is already delivered"),
        RecallOutcome::Unknown => {
            Err("recall failed, the message is unknown: it is not waiting on this broker")
        }
    })
}
