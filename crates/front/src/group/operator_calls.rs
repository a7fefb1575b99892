//! Passes the requests by which nodes execute operators' queries and actions for each other to the process's [`AdminHandler`].
//!
//! [`AdminHandler`]: crate::AdminHandler

use std::sync::Arc;

use raftmq_remoting::Command;

use super::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply};

/// Executes request 100005 or 100006, from this node or from another one.
pub(crate) async fn execute(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let handler = context.process.admin_handler.get();
    let answer = handler.and_then(|handle| handle(&context.config.broker_name, command));
    Reply::body(answer.ok_or_else(|| Refusal::unavailable("this node is starting or stopping"))?.await?)
}
