//! Stops a member, on request or after a failure.
//!
//! The *Raft core* is this member's openraft instance.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;

use super::handle::{Group, GroupInner};
use crate::api::StopReason;
use crate::state::member_identity::node_of;
use crate::types::{NodeId, Vote, log_id};

/// A leader that shuts down waits at most this long for another member to accept the request to campaign.
const TRIGGER_ELECTION_TIMEOUT: Duration = Duration::from_millis(500);

impl Group {
    /// Stops this member: flushes the log, writes the checkpoint and closes the store. Later writes are refused.
    pub async fn shutdown(&self) {
        self.inner.stop(StopReason::without_restart("shut down")).await;
    }

    /// Resolves when this member has stopped, after a failure (an I/O error, inconsistent replicated data) or by
    /// [`shutdown`](Self::shutdown).
    pub async fn wait_until_stopped(&self) -> StopReason {
        StopReason::wait(&self.inner.stop_reason).await
    }
}

impl GroupInner {
    /// Stops this member when the Raft core or a thread of the store has failed.
    pub(super) async fn stop_on_failure(self: Arc<Self>) {
        let core_ended = async {
            // Unlike the full metrics, these do not change with each entry.
            let mut server = self.raft.server_metrics();
            while server.changed().await.is_ok() {}
            match &self.raft.metrics().borrow_watched().running_state {
                Err(fatal) => StopReason::without_restart(format!("the Raft core has stopped: {fatal}")),
                Ok(()) => StopReason::without_restart("the Raft core has stopped"),
            }
        };
        let stop_reason = tokio::select! {
            stop_reason = core_ended => stop_reason,
            stop_reason = StopReason::wait(&self.stop_reason) => stop_reason,
        };
        self.stop(stop_reason).await;
    }

    /// Stops this member, and returns when its connections and its store are closed, even if another call has started the
    /// shutdown.
    async fn stop(&self, stop_reason: StopReason) {
        stop_reason.clone().publish(&self.stop_reason);
        self.closed.get_or_init(|| self.close(stop_reason.reason)).await;
    }

    /// Shuts down the connections, the Raft core and the tasks, writes the final checkpoint and closes the store.
    async fn close(&self, reason: String) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        self.trigger_election().await;
        self.leases.stop_granting_leases();
        self.proposer.close(&reason);
        self.endpoint_registration.close().await;
        if let Err(e) = self.raft.shutdown().await {
            tracing::error!("the Raft core did not shut down cleanly: {e}");
        }
        tasks.shutdown().await;
        self.role_publisher.set_stopped();
        // The store is closed even if this checkpoint fails: the next startup replays the log from the previous checkpoint.
        let checkpointed = self.state.write_final_checkpoint().await;
        let (store, snapshot_installer) = (self.store.clone(), self.snapshot_installer.clone());
        let close = move || snapshot_installer.apply_reset().and(store.close());
        match self.threads.run(close).await.map(|closed| closed.and(checkpointed)) {
            Some(Ok(())) => tracing::info!("stopped"),
            Some(Err(e)) => tracing::error!("stopped, but the store was not closed cleanly: {e}"),
            None => tracing::error!("the store was not closed"),
        }
    }

    /// If this member is still the leader when it stops, asks an in-sync voter to campaign at once. Otherwise the group would
    /// have no leader until the lease expires.
    async fn trigger_election(&self) {
        if !self.leases.is_leader() {
            return;
        }
        let metrics = self.raft.metrics().borrow_watched().clone();
        let membership = metrics.membership_config.membership();
        let own = self.peer_registry.id();
        let voters: BTreeSet<_> = membership.voter_ids().filter(|id| *id != own).collect();
        let is_in_sync = |id: &NodeId| voters.contains(id) && self.role_publisher.is_in_sync(node_of(*id));
        let Some((target, member)) = membership.nodes().find(|(id, _)| is_in_sync(id)) else { return };
        self.leases.renounce_leases();
        let vote = Vote { committed: true, ..self.leases.vote() };
        let election =
            self.transport.trigger_election((*target, member), vote, self.store.committed().map(log_id));
        match tokio::time::timeout(TRIGGER_ELECTION_TIMEOUT, election).await {
            Ok(true) => {
                tracing::info!(
                    successor = node_of(*target),
                    "the leader is stopping, so another member starts an election"
                )
            }
            _ => tracing::warn!(
                successor = node_of(*target),
                "the leader is stopping, and no member has agreed to start an election: the next election \
                 starts when the lease expires"
            ),
        }
    }
}
