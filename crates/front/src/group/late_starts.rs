//! [`LateStarts`]: keeps a consumer that starts at the end of a queue from skipping what its consumer group is owed there.
//!
//! The broker cannot tell where a pull consumer wants to start. So it says that the queue has no offset, and leaves the choice to the
//! client. A client that has chosen the end asks for it before it reads the queue, and is told the offset of the first owed message instead.

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;

const STARTS_MAX: usize = 65_536;

/// One connection in one queue.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Starter<'a> {
    pub(crate) connection: u64,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: i32,
}

#[derive(Clone)]
pub(crate) struct LateStart {
    pub(crate) group: String,
    pub(crate) offset: u64,
}

/// An entry is `None` once it has been taken.
#[derive(Default)]
pub(crate) struct LateStarts(Mutex<RecentMap<u64, Option<LateStart>, STARTS_MAX>>);

impl LateStarts {
    pub(crate) fn offer(&self, starter: Starter<'_>, start: LateStart) {
        self.0.lock().insert(hash_of(starter), Some(start));
    }

    /// Returns the start that can take the place of the queue's end in one answer.
    pub(crate) fn take(&self, starter: Starter<'_>) -> Option<LateStart> {
        let key = hash_of(starter);
        let mut starts = self.0.lock();
        let start = starts.get(&key)?.clone()?;
        starts.insert(key, None);
        Some(start)
    }
}
