//! Removes the beginning of the log, and keeps the snapshots that stand in for it.

use super::Store;
use crate::dispatch::restore;
use crate::dispatch::snapshot::SegmentSnapshot;
use crate::dispatch::snapshots::StateEncoder;
use crate::error::StoreError;
use crate::views::view::View;

impl Store {
    /// Finds the first segment past the physical offset `after` that has a snapshot, and so can become the log's first segment.
    /// Returns its start, and the store time of the last message before it in ms since the epoch. May block on disk I/O.
    pub fn next_segment(&self, after: u64) -> Option<(u64, i64)> {
        self.snapshots.next_segment_after(after)
    }

    /// Registers `state`, which encodes the applied state, for the snapshot of the segment that begins at `start`. Call this
    /// before the entries of that segment are applied; `state` is called later. See [`SegmentSnapshot`].
    pub fn add_state_encoder(&self, start: u64, state: StateEncoder) {
        self.snapshots.add_state_encoder(start, state);
    }

    /// Sets the listener that is called, on any thread, when there may be segments to [remove](Self::removable_end).
    pub fn set_expiry_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.queues.set_expiry_listener(listener);
    }

    /// Returns the start of the last segment before which everything has expired, so that the log can begin there. `None` if the
    /// log already begins there. May block on disk I/O when the answer is not cached.
    pub fn removable_end(&self) -> Option<u64> {
        self.snapshots.next_first_segment(self.log.prefix_end().tail.end)
    }

    /// Returns the physical offset below which no queue shows a message.
    pub fn expired_end(&self) -> u64 {
        self.queues.expired_end()
    }

    /// Lets the dispatched messages below a physical offset expire on this member alone.
    pub fn expire_below(&self, physical_offset: u64) {
        self.queues.expire(physical_offset.min(self.dispatched_physical_offset()));
    }

    /// Removes the ConsumeQueue files whose messages have all expired. May block on disk I/O.
    pub fn remove_expired_queue_files(&self) -> Result<(), StoreError> {
        let _open = self.keep_open()?;
        self.queues.drop_below(self.queues.expired_end().min(self.snapshots.checkpoint_position()))
    }

    /// Returns the snapshot of the segment that begins at `start`. May block on disk I/O.
    pub fn snapshot(&self, start: u64) -> Result<SegmentSnapshot, StoreError> {
        self.snapshots.read(start)
    }

    /// Returns the first intact snapshot of a segment that begins at `start` or later. May block on disk I/O.
    pub fn snapshot_from(&self, start: u64) -> Option<SegmentSnapshot> {
        self.snapshots.first_intact_from(start)
    }

    /// Returns the starts of all segments that have a snapshot, in the order of the log.
    pub fn snapshot_starts(&self) -> Vec<u64> {
        self.snapshots.segment_starts()
    }

    /// Removes the log before a snapshot durably. Readers that hold a slice of the removed part can continue. This can take a
    /// long time.
    pub fn remove_below(&self, snapshot: &SegmentSnapshot) -> Result<(), StoreError> {
        let _open = self.keep_open()?;
        self.log.remove_below(snapshot.log_end, self.disk_space.can_grow_log())?;
        self.snapshots.remove_below(snapshot.start())?;
        self.snapshots.keep_copy(snapshot);
        Ok(())
    }

    /// Makes the next startup replace the log and all views by a snapshot, or by an empty log if it is `None`.
    pub fn schedule_restore(&self, snapshot: Option<&SegmentSnapshot>) -> Result<(), StoreError> {
        let _open = self.keep_open()?;
        if self.check_disk_space().is_err() {
            // The restore writes its snapshot twice before it deletes anything.
            self.snapshots.remove_after(self.min_physical_offset())?;
        }
        restore::schedule_restore(&*self.disk, &self.dir, snapshot)
    }
}
