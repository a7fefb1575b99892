//! [`LateStarts`]: keeps a consumer that starts at the end of a queue from skipping what its consumer group is owed there.
//!
//! The broker cannot tell where a pull consumer wants to start. So it says that the queue has no offset, and leaves the choice to the
//! client. A client that has chosen the end asks for it at once, and is told the offset of the first owed message instead.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;
use tokio::time::Instant;

/// A query for the end that comes later than this has another purpose.
const QUERY_DELAY_MAX: Duration = Duration::from_secs(3);
const STARTS_MAX: usize = 65_536;

/// One connection in one queue.
#[derive(Clone, Copy, Hash)]
pub(crate) struct Starter<'a> {
    pub(crate) connection: u64,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: i32,
}

#[derive(Clone, Copy)]
struct LateStart {
    offset: u64,
    offered_at: Instant,
}

/// An entry is `None` once it has been taken.
#[derive(Default)]
pub(crate) struct LateStarts(Mutex<RecentMap<u64, Option<LateStart>, STARTS_MAX>>);

impl LateStarts {
    pub(crate) fn offer(&self, starter: Starter<'_>, offset: u64) {
        self.0.lock().insert(hash_of(starter), Some(LateStart { offset, offered_at: Instant::now() }));
    }

    /// Returns the offset that takes the place of the queue's end in one answer.
    pub(crate) fn take(&self, starter: Starter<'_>) -> Option<u64> {
        let key = hash_of(starter);
        let mut starts = self.0.lock();
        let start = (*starts.get(&key)?)?;
        starts.insert(key, None);
        (start.offered_at.elapsed() <= QUERY_DELAY_MAX).then_some(start.offset)
    }
}
