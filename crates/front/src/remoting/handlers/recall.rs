//! Handles request 370, with which a producer takes back a message that has a delivery time.

use std::sync::Arc;

use raftmq_broker::Error;
use raftmq_broker::produce::delay::TimerMessage;
use raftmq_broker::state::RecallOutcome;
use raftmq_remoting::Command;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{RecallHandle, RecallHeader, RecallResponse};

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply};

pub(crate) async fn recall(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = RecallHeader::decode(&command)?;
    let outcome = recall_message(&context, &header.topic, &header.handle).await?;
    let unique_key = outcome.map_err(|reason| Refusal::new(response::ILLEGAL_OPERATION, reason))?;
    Reply::with_fields(RecallResponse { unique_key }.to_ext())
}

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
    Ok(match context.broker.delay.recall(message).await? {
        RecallOutcome::Recalled => Ok(unique_key),
        RecallOutcome::Delivered => Err("recall failed, the message is already delivered"),
        RecallOutcome::Unknown => {
            Err("recall failed, the message is unknown: it does not wait on this broker")
        }
    })
}
