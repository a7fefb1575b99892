//! Lists the ConsumeQueues that have changed since the last checkpoint, so that a checkpoint need not look at all of them.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

use super::unit_log::UnitLog;
use crate::files::space_need::SpaceNeed;

/// State that all queues of a `ConsumeQueues` table share: which of them have changed, and the total number of units. `Q` is the
/// queue type.
#[derive(Debug)]
pub(crate) struct UnsyncedQueues<Q> {
    /// The sum of the maximum offsets of all queues, except those of dropped topics.
    units: AtomicU64,
    /// Queues with data that is not durable. Each queue makes sure that it is listed only once.
    queues: Mutex<Vec<Weak<Q>>>,
    /// Queues whose maximum offset has changed since the last checkpoint began. Each one is listed once here too.
    grown: Mutex<Vec<Weak<Q>>>,
    /// The disk space that the buffered units of all queues will take.
    unwritten: Mutex<SpaceNeed>,
    /// The data directory, which exists before a queue's own does. Set when the table is recovered.
    pub(crate) store_dir: OnceLock<PathBuf>,
    /// The log that corrupt units are rebuilt from. Set after the log is opened.
    pub(crate) log: OnceLock<Box<dyn UnitLog>>,
}

impl<Q> Default for UnsyncedQueues<Q> {
    fn default() -> Self {
        Self {
            units: AtomicU64::new(0),
            queues: Mutex::default(),
            grown: Mutex::default(),
            unwritten: Mutex::default(),
            store_dir: OnceLock::new(),
            log: OnceLock::new(),
        }
    }
}

impl<Q> UnsyncedQueues<Q> {
    /// Updates the total for a queue that had `before` units and has `now` units.
    pub(crate) fn adjust_units(&self, before: u64, now: u64) {
        self.units.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns the sum of the maximum offsets of all queues, synced or not, except those of dropped topics.
    pub(crate) fn unit_count(&self) -> u64 {
        self.units.load(Ordering::Relaxed)
    }

    /// Updates the total for a queue whose buffer needed `before` and needs `now`.
    pub(crate) fn adjust_unwritten(&self, before: SpaceNeed, now: SpaceNeed) {
        let mut total = self.unwritten.lock();
        total.bytes = (total.bytes + now.bytes).saturating_sub(before.bytes);
        total.inodes = (total.inodes + now.inodes).saturating_sub(before.inodes);
    }

    pub(crate) fn unwritten(&self) -> SpaceNeed {
        *self.unwritten.lock()
    }

    pub(crate) fn add(&self, queue: Weak<Q>) {
        self.queues.lock().push(queue);
    }

    /// Returns the queues that were [added](Self::add), and empties the list. Queues that no longer exist are left out.
    pub(crate) fn take(&self) -> Vec<Arc<Q>> {
        std::mem::take(&mut *self.queues.lock()).iter().filter_map(Weak::upgrade).collect()
    }

    /// Adds a queue whose maximum offset has changed.
    pub(crate) fn add_grown(&self, queue: Weak<Q>) {
        self.grown.lock().push(queue);
    }

    /// Returns the queues that were [added as grown](Self::add_grown), and empties the list.
    pub(crate) fn take_grown(&self) -> Vec<Arc<Q>> {
        std::mem::take(&mut *self.grown.lock()).iter().filter_map(Weak::upgrade).collect()
    }

    /// Empties both lists and sets the number of units to 0, because the table has no queues any more.
    pub(crate) fn clear(&self) {
        self.units.store(0, Ordering::Relaxed);
        self.queues.lock().clear();
        self.grown.lock().clear();
        *self.unwritten.lock() = SpaceNeed::default();
    }
}
