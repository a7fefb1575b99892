//! Transfers leadership without failing any request. The leader first finishes the sends in flight and writes pending consumer
//! offsets to the log. Requests that arrive meanwhile wait for the next leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::timeout;

use crate::group::group_context::GroupContext;
use crate::limits;
use crate::network::in_flight::wait_until;

/// Transfers leadership, if this member leads: to `target`, or else to the member with the most complete log.
pub(crate) async fn transfer_leadership(context: &GroupContext, target: Option<u64>) {
    let _transfer = context.transfer_lock.lock().await;
    if context.leader_term().is_err() || context.replica.group().other_nodes().is_empty() {
        return;
    }
    context.is_transferring.store(true, Ordering::Relaxed);
    wait_until(limits::DRAIN_TIMEOUT, || context.open_sends.count() == 0).await;
    flush_offsets(context).await;
    context.replica.group().transfer_leadership(target).await;
    context.is_transferring.store(false, Ordering::Relaxed);
}

/// Transfers leadership whenever another node should lead, for example because that node is configured as the preferred leader,
/// or because this member cannot use the archive. Runs until the task is aborted.
pub(crate) async fn follow_preferred_leader(context: Arc<GroupContext>) {
    loop {
        context.process.wait_for_tick(limits::PREFERRED_LEADER_CHECK_INTERVAL).await;
        let fitness = context.broker.archiver().reports.leader_fitness();
        if let Some(successor) = context.replica.group().transfer_target(&fitness) {
            let whom = if fitness.successors.contains(&successor) {
                "a node that can use the archive"
            } else {
                "the preferred node"
            };
            tracing::info!(
                broker = context.config.broker_name,
                successor,
                "transferring leadership to {whom}"
            );
            transfer_leadership(&context, Some(successor)).await;
        }
    }
}

/// Writes pending consumer offsets to the log, waiting at most `DRAIN_TIMEOUT`.
pub(crate) async fn flush_offsets(context: &GroupContext) {
    if timeout(limits::DRAIN_TIMEOUT, context.broker.flush_offsets()).await.is_err() {
        tracing::warn!("committed consumer offsets could not be stored before the timeout");
    }
}
