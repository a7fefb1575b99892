//! Frees the disk of a follower that is too full to receive the entry which lets its segments expire.
//!
//! Such a follower gives up the segments that the leader has deleted. It then has what a new member would
//! have at the same entry. It cannot lead before it has the copies of their pending messages, because those
//! were committed before the expiry.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use raftmq_store::Store;
use tokio::time::timeout;

use crate::clock::Clocks;
use crate::network::transport::Transport;
use crate::network::wire::MessageKind;
use crate::state::state_machine::RaftCore;

/// A full follower asks the leader at this interval, and waits as long for the answer.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct MissedExpiry {
    pub(crate) raft: RaftCore,
    pub(crate) transport: Transport,
    pub(crate) store: Arc<Store>,
    pub(crate) clocks: Arc<Clocks>,
}

impl MissedExpiry {
    /// Runs until the task is cancelled.
    pub(crate) async fn run(self) {
        loop {
            let end = self.store.max_physical_offset();
            self.clocks.wait_for_tick(QUERY_INTERVAL).await;
            let is_stuck = self.store.check_disk_space().is_err() && self.store.max_physical_offset() == end;
            if is_stuck && let Some(start) = self.start_of_longer_log().await {
                self.store.expire_below(start);
            }
        }
    }

    /// Returns the physical offset at which the leader's log begins, if it has entries that this one lacks.
    async fn start_of_longer_log(&self) -> Option<u64> {
        let peers = self.transport.peer_registry();
        let leader = self.raft.server_metrics().borrow_watched().current_leader;
        let address = peers.address_of(leader.filter(|leader| *leader != peers.id())?)?;
        // No log reaches this offset, so the answer has no frames.
        let asking = self.transport.fetch_frames(&address, MessageKind::Frames, i64::MAX.cast_unsigned());
        let (start, _, last) = timeout(QUERY_INTERVAL, asking).await.ok()?.ok()?;
        (last > self.store.log().last()).then_some(start)
    }
}
