//! Handles the commits and rollbacks of transactional messages.

use raftmq_broker::produce::transactions::{EndTransaction, SentCheck};
use raftmq_message::record::sys_flag;
use raftmq_remoting::Command;
use raftmq_remoting::header::EndTransactionHeader;

use crate::group::group_context::GroupContext;
use crate::reply::{HandlerResult, Refusal, Reply};

/// Handles request 37: a producer commits or rolls back a half message. The decision is recorded before this function
/// returns, because official clients do not wait for the answer. The future succeeds once the decision is stored in the
/// log.
pub(crate) fn end_transaction(
    context: &GroupContext,
    command: &Command,
) -> Result<impl Future<Output = HandlerResult> + Send + use<>, Refusal> {
    let header = EndTransactionHeader::decode(command)?;
    let is_commit = match header.commit_or_rollback & sys_flag::TRANSACTION_MASK {
        sys_flag::TRANSACTION_COMMIT => Some(true),
        sys_flag::TRANSACTION_ROLLBACK => Some(false),
        // The producer does not know the outcome yet and will be asked later.
        _ => None,
    };
    let EndTransactionHeader { producer_group, queue_offset, physical_offset, from_check, .. } = header;
    if from_check && is_commit.is_none() {
        context.broker.transactions().count_sent_check(
            queue_offset.cast_unsigned(),
            SentCheck::Answered(physical_offset.cast_unsigned()),
        );
    }
    let end = |is_commit| {
        let end = EndTransaction { group: Some(producer_group), queue_offset, physical_offset, is_commit };
        context.broker.transactions().end_transaction(end)
    };
    let outcome = is_commit.map(end).transpose()?;
    Ok(async move {
        if let Some(outcome) = outcome {
            outcome.await?;
        }
        Reply::empty()
    })
}
