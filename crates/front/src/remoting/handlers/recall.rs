//! Handles request 370, with which a producer takes back a message that has a delivery time.

use std::sync::Arc;

use raftmq_remoting::Command;
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{RecallHeader, RecallResponse};

use crate::group::group_context::GroupContext;
use crate::group::recalls::recall_message;
use crate::reply::{HandlerResult, Refusal, Reply};

pub(crate) async fn recall(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = RecallHeader::decode(&command)?;
    let outcome = recall_message(&context, &header.topic, &header.handle).await?;
    let unique_key = outcome.map_err(|reason| Refusal::new(response::ILLEGAL_OPERATION, reason))?;
    Reply::with_fields(RecallResponse { unique_key }.to_ext())
}
