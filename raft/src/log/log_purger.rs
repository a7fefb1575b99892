//! Removes expired segments from the log, and installs snapshots on members whose log ends before the leader's log
//! begins.
//!
//! Expired entries leave the log one segment at a time, once they are no longer needed for a restart
//! (`raftmq_store::Store::removable_end`). openraft has to purge them first, and purges only entries that a snapshot covers. It
//! gets the snapshot that the store has already written for the start of the next segment. After the purge nobody reads the
//! entries, and the files are deleted.
//!
//! A member whose log ends before the leader's log begins (it is new, was emptied, or was absent for a long time) receives the
//! same snapshot. It stops, replaces its data by the snapshot, and starts again with the same Raft id. Replication then brings
//! all later entries. *Invariant 5* of `ARCHITECTURE.md` (acknowledged messages are committed) holds: each entry that the member
//! has acknowledged is either covered by the snapshot or was never committed. To ensure this, the data is replaced only when the
//! member no longer acknowledges entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use raftmq_store::{Restart, SegmentSnapshot, Store, StoreError};
use raftmq_world::{Random, Threads};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use crate::api::StopReason;
use crate::network::wire::{SnapshotChunk, SnapshotChunkReply};
use crate::state::member_identity::MemberIdentity;
use crate::state::state_machine::{AppliedState, RaftCore, reset_checkpoint};
use crate::types::{entry_id, log_id};

/// A larger snapshot is refused. This size suffices for millions of queues, children and offsets.
const SNAPSHOT_BYTES_MAX: u64 = 1 << 30;

/// A member that has received a snapshot may take this long to restart with it. The leader purges nothing meanwhile,
/// because the snapshot would otherwise be outdated again.
const MEMBER_RESTART_TIMEOUT: Duration = Duration::from_secs(10);
/// Restarting members delay the purge for at most this long, because one may restart again and again.
const PURGE_DELAY_MAX: Duration = Duration::from_secs(60);

/// The purge request is repeated if openraft has not purged the expired entries within this time.
const PURGE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Delays the purge while members restart with a snapshot from this leader. Holds the time at which the first of them received
/// its snapshot, and the time until which the purge waits.
#[derive(Clone, Default)]
pub(crate) struct RestartingMembers(Arc<Mutex<Option<(Instant, Instant)>>>);

impl RestartingMembers {
    /// Records that a member has just received a complete snapshot, which extends the delay.
    pub(crate) fn add_member(&self) {
        let now = Instant::now();
        let mut deadline = self.0.lock();
        let first = deadline.map_or(now, |(first, _)| first);
        *deadline = Some((first, (now + MEMBER_RESTART_TIMEOUT).min(first + PURGE_DELAY_MAX)));
    }

    /// Waits until all members that have received a snapshot have had enough time to restart.
    async fn wait_until_restarted(&self) {
        loop {
            let until = self.0.lock().map(|(_, until)| until);
            match until {
                Some(until) if Instant::now() < until => tokio::time::sleep_until(until).await,
                _ => break,
            }
        }
        *self.0.lock() = None;
    }
}

/// Purges expired entries and deletes their segments.
pub(crate) struct LogPurger {
    pub(crate) raft: RaftCore,
    pub(crate) state: Arc<AppliedState>,
    pub(crate) store: Arc<Store>,
    pub(crate) threads: Arc<dyn Threads>,
    pub(crate) restarting_members: RestartingMembers,
}

impl LogPurger {
    /// Has openraft build a snapshot and purge the log whenever the store reports expired segments.
    pub(crate) async fn run(self) {
        let wake = Arc::new(Notify::new());
        let waking = wake.clone();
        self.store.set_expiry_listener(Box::new(move || waking.notify_one()));
        loop {
            wake.notified().await;
            self.restarting_members.wait_until_restarted().await;
            // The store may have to read the snapshot from the disk, so the call runs on a blocking thread.
            let store = self.store.clone();
            let Some(removable) = self.threads.run(move || store.removable_end()).await else { return };
            let Some(start) = removable else { continue };
            let snapshot = loop {
                let trigger = self.raft.trigger();
                // On a leader, openraft postpones the purge while followers still read the expired entries, and does not resume
                // it if the leader becomes a follower. Building the same snapshot again does not trigger it either, so the purge
                // is requested explicitly, for all entries that the snapshot covers.
                if trigger.snapshot().await.is_err() || trigger.purge_log(u64::MAX).await.is_err() {
                    return;
                }
                match timeout(PURGE_RETRY_INTERVAL, self.wait_for_purge(start)).await {
                    Ok(Some(snapshot)) => break snapshot,
                    Ok(None) => return,
                    Err(_) => {}
                }
            };
            let (store, start) = (self.store.clone(), snapshot.start());
            let removed = self.threads.run(move || store.remove_below(&snapshot)).await;
            match removed {
                Some(Ok(())) => {
                    tracing::info!(
                        physical_offset = start,
                        "deleted expired segments, the log now begins at this offset"
                    );
                }
                Some(Err(error)) => {
                    tracing::warn!(
                        event = "disk-failure",
                        "an expired segment could not be deleted; this is tried again when the next one expires: {error}"
                    );
                }
                None => return,
            }
        }
    }

    /// Waits until openraft has purged the entries before the physical offset `start`, and returns the snapshot that covers them,
    /// which is for the segment at `start` or a later one. If followers still read these entries, a leader purges them later.
    /// `None` if the Raft core has stopped.
    async fn wait_for_purge(&self, start: u64) -> Option<Arc<SegmentSnapshot>> {
        let mut metrics = self.raft.metrics();
        loop {
            let purged = metrics.borrow_watched().purged;
            let is_purged = |snapshot: &Arc<SegmentSnapshot>| {
                snapshot.start() >= start && purged >= Some(log_id(snapshot.last_entry()))
            };
            if let Some(snapshot) = self.state.log_snapshot().filter(is_purged) {
                return Some(snapshot);
            }
            metrics.changed().await.ok()?;
        }
    }
}

/// The state to which the next startup resets this member's directory.
enum ResetTarget {
    /// The member's own log, truncated before a corrupt entry that was never committed.
    WithoutUncommitted,
    /// The member's own log, without the segments that this snapshot covers.
    OwnSnapshot(SegmentSnapshot),
    /// The snapshot with which the leader's log begins.
    LeaderSnapshot(SegmentSnapshot),
    /// An empty directory, as for a new member.
    Empty,
}

/// Stops this member if its directory has to be reset, and prepares the reset for the next startup.
pub(crate) struct SnapshotInstaller {
    store: Arc<Store>,
    member_identity: Arc<MemberIdentity>,
    random: Random,
    stop_reason: watch::Sender<Option<StopReason>>,
    reset_target: Mutex<Option<ResetTarget>>,
    has_started: AtomicBool,
}

impl SnapshotInstaller {
    pub(crate) fn new(
        store: Arc<Store>,
        member_identity: Arc<MemberIdentity>,
        random: Random,
        stop_reason: watch::Sender<Option<StopReason>>,
    ) -> Self {
        Self {
            store,
            member_identity,
            random,
            stop_reason,
            reset_target: Mutex::default(),
            has_started: AtomicBool::new(false),
        }
    }

    /// Records that this member has finished reading the log during startup.
    pub(crate) fn set_member_started(&self) {
        self.has_started.store(true, Ordering::Relaxed);
    }

    /// Returns true once this member has finished reading the log during startup.
    pub(crate) fn has_member_started(&self) -> bool {
        self.has_started.load(Ordering::Relaxed)
    }

    /// Stops this member. The next startup truncates the log before the corrupt entry at the physical offset `corrupt`. That
    /// entry was not committed, because no other member has it.
    pub(crate) fn discard_uncommitted_entry(&self, corrupt: u64) {
        let reason = format!("the log is corrupt at physical offset {corrupt}, and no member has that entry");
        tracing::warn!("the member restarts and truncates its log: {reason}");
        self.stop_for_reset(ResetTarget::WithoutUncommitted, reason);
    }

    /// Stops this member, whose log is corrupt at the physical offset `corrupt`. After the next startup its log begins at a later
    /// segment, at or after `start`, where the other members' logs begin. Without a snapshot for such a segment, the member
    /// restarts with an empty directory.
    pub(crate) fn skip_corruption(&self, start: u64, corrupt: u64) {
        let reason = format!(
            "the log is corrupt at physical offset {corrupt}, and the other members' logs begin at {start}"
        );
        match self.store.snapshot_from(start) {
            Some(snapshot) => {
                tracing::warn!(
                    physical_offset = snapshot.start(),
                    "the member restarts, and its log then begins at this offset: {reason}"
                );
                self.stop_for_reset(ResetTarget::OwnSnapshot(snapshot), reason);
            }
            None => {
                tracing::error!("the member restarts with an empty directory and copies the log: {reason}");
                self.stop_for_reset(ResetTarget::Empty, reason);
            }
        }
    }

    /// Restarts this member if it does not know its group, because the next startup may find that in the repaired log.
    pub(crate) fn restart_if_group_unknown(&self) {
        if self.member_identity.group().is_none() {
            let reason = "the log is repaired, and may now name the group of this directory".to_owned();
            StopReason { reason, restart: Restart::AtOnce }.publish(&self.stop_reason);
        }
    }

    /// Records what the data directory has to be reset to, and stops the member with a request to restart it.
    fn stop_for_reset(&self, reset_target: ResetTarget, reason: String) {
        *self.reset_target.lock() = Some(reset_target);
        StopReason { reason, restart: Restart::AtOnce }.publish(&self.stop_reason);
    }

    /// Adds a chunk of a snapshot to `received`, which contains the earlier chunks from the same connection.
    ///
    /// # Errors
    /// The chunk does not continue the earlier ones, or the complete snapshot is invalid.
    /// [`StoreError::Divergence`] if it would replace committed entries.
    pub(crate) fn receive_chunk(
        &self,
        received: &mut BytesMut,
        chunk: &SnapshotChunk,
    ) -> Result<SnapshotChunkReply, StoreError> {
        if self.has_entry(chunk.last_log_id.index, **chunk.last_log_id.committed_leader_id())? {
            received.clear();
            return Ok(SnapshotChunkReply::NotNeeded);
        }
        if chunk.offset == 0 {
            received.clear();
        }
        let (have, more) = (received.len() as u64, chunk.bytes.len() as u64);
        if chunk.offset != have || have + more > chunk.total_bytes || chunk.total_bytes > SNAPSHOT_BYTES_MAX {
            return Err(StoreError::Illegal(format!(
                "a snapshot chunk does not fit: it has {more} bytes at position {} of {} bytes, but \
                 {have} bytes were received so far",
                chunk.offset, chunk.total_bytes
            )));
        }
        received.extend_from_slice(&chunk.bytes);
        if have + more < chunk.total_bytes {
            return Ok(SnapshotChunkReply::Continue);
        }
        let snapshot = SegmentSnapshot::decode(Bytes::from(std::mem::take(received)))?;
        if snapshot.last_entry() != entry_id(&chunk.last_log_id) {
            return Err(StoreError::Illegal(format!(
                "the received snapshot is for entry {:?}, but was announced for entry {}",
                snapshot.last_entry(),
                chunk.last_log_id
            )));
        }
        // Invariant 1: a log that is committed beyond the snapshot's start has the entry before that start.
        let committed_end = self.store.committed_end();
        let last = snapshot.last_entry();
        if committed_end > snapshot.start() && !self.has_entry(last.index, last.term)? {
            return Err(StoreError::Divergence(format!(
                "this member's log is committed up to physical offset {committed_end}, but lacks entry {} \
                 of term {}, which its leader has before physical offset {}",
                last.index,
                last.term,
                snapshot.start()
            )));
        }
        let reason = format!(
            "the group's log begins at physical offset {} and this member's log ends before that, so it restores the leader's snapshot",
            snapshot.start()
        );
        self.stop_for_reset(ResetTarget::LeaderSnapshot(snapshot), reason);
        Ok(SnapshotChunkReply::Complete)
    }

    /// Returns true if the log has this entry, or had it before a purge.
    fn has_entry(&self, index: u64, term: u64) -> Result<bool, StoreError> {
        let log = self.store.log();
        let removed = log.last_removed().is_some_and(|last| last.index >= index);
        Ok(removed || log.id_of(index)?.is_some_and(|id| id.term == term))
    }

    /// Prepares the reset for the next startup, if one is necessary. Must not be called while this member still acknowledges
    /// entries.
    pub(crate) fn apply_reset(&self) -> Result<(), StoreError> {
        match self.reset_target.lock().take() {
            None => Ok(()),
            Some(ResetTarget::WithoutUncommitted) => self.store.schedule_uncommitted_truncation(),
            Some(ResetTarget::OwnSnapshot(snapshot)) => self.store.remove_below(&snapshot),
            // Another leader may have sent the missing entries meanwhile.
            Some(ResetTarget::LeaderSnapshot(snapshot))
                if self.has_entry(snapshot.last_entry().index, snapshot.last_entry().term)? =>
            {
                Ok(())
            }
            Some(ResetTarget::LeaderSnapshot(snapshot)) => self.store.schedule_restore(Some(&snapshot)),
            Some(ResetTarget::Empty) => {
                // The Raft id changes first, so that votes and acknowledgements under the old one no longer count.
                self.member_identity.change_raft_id(&self.random)?;
                reset_checkpoint(&self.store, self.member_identity.group())?;
                self.store.schedule_restore(None)
            }
        }
    }
}
