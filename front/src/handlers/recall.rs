//! Handles request 370, with which a producer takes back a message that has a delivery time.

use std::sync::Arc;

use raftmq_broker::delay::TimerMessage;
use raftmq_broker::state::RecallOutcome;
use raftmq_remoting::Command;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{RecallHandle, RecallHeader, RecallResponse};

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply};

pub(crate) async fn recall(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = RecallHeader::decode(&command)?;
    context.state.topics.existing_topic(&header.topic)?;
    let failed = |reason: &str| Refusal::new(response::ILLEGAL_OPERATION, format!("recall failed, {reason}"));
    let RecallHandle { topic, broker_name, position, unique_key } =
        RecallHandle::decode(&header.handle).ok_or_else(|| failed("the handle is invalid"))?;
    // Only the topic in the header was checked against the caller's rights.
    if topic != header.topic || broker_name != context.config.broker_name {
        return Err(failed("the handle belongs to another topic or broker"));
    }
    match context
        .broker
        .delay
        .recall(TimerMessage { topic, unique_key: unique_key.clone(), offset: position })
        .await?
    {
        RecallOutcome::Recalled => Reply::with_fields(RecallResponse { unique_key }.to_ext()),
        RecallOutcome::Delivered => Err(failed("the message is already delivered")),
        RecallOutcome::Unknown => Err(failed("the message is unknown: it does not wait on this broker")),
    }
}
