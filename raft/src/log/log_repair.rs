//! Repairs corrupt frames of this member's log with intact frames from other members.
//!
//! A *frame* is a log entry as stored on disk.
//!
//! The logs of all members are identical byte for byte, so a frame is requested by its physical offset. The store reports the
//! corrupt frames, checks the received ones and writes them.
//!
//! A frame that has expired on the other members cannot be repaired. If this member still needs it, the member drops its log up
//! to a later segment or, lacking a snapshot for such a segment, restarts with an empty directory. It takes either step only if a
//! majority no longer has the frame.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raftmq_store::{Store, StoreError};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::leadership::lease::Leases;
use crate::log::log_purger::SnapshotInstaller;
use crate::log::store_callback::wait_for_store;
use crate::network::transport::Transport;
use crate::network::wire::MessageKind;
use crate::state::state_machine::AppliedState;

/// If no member had the missing frames, they are requested again after this time.
const MISSING_FRAMES_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// An operation that waits for a repair is tried again after this time.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout for another member's reply to a request for frames.
const FRAMES_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs an operation on the log, and retries it for as long as it fails on a corrupt frame that is being repaired.
pub(crate) async fn retry_after_repair<T, F: Future<Output = Result<T, StoreError>>>(
    store: &Store,
    mut operation: impl FnMut() -> F,
) -> Result<T, StoreError> {
    loop {
        match operation().await {
            Err(e) if store.is_being_repaired(&e) => sleep(REPAIR_POLL_INTERVAL).await,
            done => return done,
        }
    }
}

/// Task that fetches replacements for the corrupt frames that the store reports.
pub(crate) struct LogRepair {
    store: Arc<Store>,
    state: Arc<AppliedState>,
    leases: Arc<Leases>,
    transport: Transport,
    /// Configured addresses of other nodes, in addition to those that the nodes have reported.
    seeds: Vec<String>,
    corruption_found: Arc<Notify>,
    snapshot_installer: Arc<SnapshotInstaller>,
}

/// The result of an attempt to repair a corrupt frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairOutcome {
    /// Frames from another member were written.
    Repaired,
    /// No member supplied the frame. The repair is retried later.
    Pending,
    /// The frame has expired on the other members, whose logs begin at this physical offset.
    Expired(u64),
    /// The entry was not committed: no other member has it, or a member with a more up-to-date log does not have it.
    Lost,
}

impl LogRepair {
    pub(crate) fn new(
        (store, state, leases): (Arc<Store>, Arc<AppliedState>, Arc<Leases>),
        transport: Transport,
        seeds: Vec<String>,
        snapshot_installer: Arc<SnapshotInstaller>,
    ) -> Self {
        let corruption_found = Arc::new(Notify::new());
        let repair = Self { store, state, leases, transport, seeds, corruption_found, snapshot_installer };
        if !repair.seeds.is_empty() {
            repair.listen_for_corruption();
        }
        repair
    }

    /// Makes readers of corrupt frames wait for a repair instead of failing.
    fn listen_for_corruption(&self) {
        let notify = self.corruption_found.clone();
        self.store.set_corruption_listener(Box::new(move || notify.notify_one()));
    }

    /// Repairs each corrupt frame that the store reports. Runs until its task is cancelled.
    pub(crate) async fn run(self) {
        // A sole member cannot get frames from anyone until its group grows.
        while self.seeds.is_empty() && self.state.members().len() < 2 {
            sleep(MISSING_FRAMES_RETRY_INTERVAL).await;
        }
        self.listen_for_corruption();
        loop {
            let corrupt_frames = self.store.corrupt_frames();
            if corrupt_frames.is_empty() {
                self.corruption_found.notified().await;
                continue;
            }
            let mut is_any_repaired = false;
            for corrupt_frame in &corrupt_frames {
                let outcome = self.repair_frame(corrupt_frame.physical_offset).await;
                tracing::debug!(
                    physical_offset = corrupt_frame.physical_offset,
                    ?outcome,
                    "tried to repair the log"
                );
                is_any_repaired |= outcome == RepairOutcome::Repaired;
                if outcome == RepairOutcome::Lost
                    && !self.store.is_committed_at(corrupt_frame.physical_offset)
                {
                    self.snapshot_installer.discard_uncommitted_entry(corrupt_frame.physical_offset);
                }
                if let RepairOutcome::Expired(start) = outcome
                    && self.is_frame_needed(corrupt_frame.physical_offset)
                {
                    self.snapshot_installer.skip_corruption(start, corrupt_frame.physical_offset);
                }
            }
            if is_any_repaired {
                self.snapshot_installer.restart_if_group_unknown();
            } else {
                sleep(MISSING_FRAMES_RETRY_INTERVAL).await;
            }
        }
    }

    /// Returns true if startup, replication, the ConsumeQueues and indexes, or the replicated tables still need the corrupt frame.
    /// Otherwise the frame, which has expired on the other members, can stay corrupt until it expires here too.
    fn is_frame_needed(&self, physical_offset: u64) -> bool {
        // Any corrupt frame found during startup is one that startup has to read. A leader may read any frame for a follower, and
        // purges nothing while it waits for one.
        if !self.snapshot_installer.has_member_started() || self.leases.is_leader() {
            return true;
        }
        let applied = self.state.last_applied().map(|index| self.store.log().frame(index));
        let applied_to = match applied {
            Some(Ok(Some(frame))) => frame.header.end(),
            // The last applied entry has expired and is no longer in this log.
            Some(Ok(None)) => u64::MAX,
            // Nothing has been applied, or the last applied entry, which startup reads, is unreadable. Every frame counts as
            // needed.
            Some(Err(_)) | None => 0,
        };
        self.store.dispatched_physical_offset().min(applied_to) <= physical_offset
    }

    /// Asks each member in turn for the frame: first for a committed copy only, then for any copy.
    async fn repair_frame(&self, physical_offset: u64) -> RepairOutcome {
        match self.repair_frame_with(MessageKind::Frames, physical_offset).await {
            RepairOutcome::Pending => {
                self.repair_frame_with(MessageKind::UncommittedFrames, physical_offset).await
            }
            outcome => outcome,
        }
    }

    /// Sends a request of this `kind` to one member after another, until a reply repairs the frame at `physical_offset`.
    async fn repair_frame_with(&self, kind: MessageKind, physical_offset: u64) -> RepairOutcome {
        let (addresses, mut answered, mut others_start) = (self.member_addresses(), 0, 0);
        let (own_last, mut lacking, mut is_overtaken) = (self.store.log().last(), 0, false);
        let mut emptied = 0;
        for address in &addresses {
            let reply =
                timeout(FRAMES_REPLY_TIMEOUT, self.transport.fetch_frames(address, kind, physical_offset))
                    .await;
            let (frames, last) = match reply {
                Ok(Ok((_, frames, last))) if !frames.is_empty() => (frames, last),
                Ok(Ok((start, _, last))) => {
                    answered += 1;
                    lacking += 1;
                    is_overtaken |= last > own_last;
                    others_start = start.max(others_start);
                    continue;
                }
                Ok(Err(error)) => {
                    emptied += usize::from(error.kind() == io::ErrorKind::NotFound);
                    tracing::debug!(
                        address,
                        physical_offset,
                        "received no frames to repair the log: {error}"
                    );
                    continue;
                }
                Err(_) => continue,
            };
            let are_committed = kind == MessageKind::Frames;
            match wait_for_store(|callback| {
                self.store.repair(physical_offset, frames, are_committed, callback)
            })
            .await
            {
                Ok(()) => return RepairOutcome::Repaired,
                Err(error) => {
                    lacking += 1;
                    is_overtaken |= last > own_last;
                    tracing::warn!(
                        address,
                        physical_offset,
                        "the received frames do not repair the log: {error}"
                    );
                }
            }
        }
        // The former log of a node with an empty directory is gone, so waiting for it cannot bring the entry back.
        let is_lost = lacking > 0 && (lacking + emptied == addresses.len() || is_overtaken);
        let is_majority = |count| count > addresses.len().div_ceil(2);
        // A node with an empty directory lacks the frame too, and may need this member's vote to get a leader that adds it. It
        // counts only if this member can keep the rest of its log, of which that node has no copy.
        let may_skip = || {
            is_majority(answered)
                || is_majority(answered + emptied) && self.store.snapshot_from(others_start).is_some()
        };
        match kind {
            _ if others_start > physical_offset && may_skip() => RepairOutcome::Expired(others_start),
            MessageKind::UncommittedFrames if is_lost => RepairOutcome::Lost,
            _ => RepairOutcome::Pending,
        }
    }

    /// Returns the known addresses of the other members, followed by any seed addresses that are not among them.
    fn member_addresses(&self) -> Vec<String> {
        let mut addresses = self.transport.peer_registry().other_addresses();
        for seed in &self.seeds {
            if !addresses.contains(seed) {
                addresses.push(seed.clone());
            }
        }
        addresses
    }
}
