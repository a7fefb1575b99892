//! The offsets of re-created or restored queues that this member has told to clients. They tell a consumer that has
//! chosen its place in the new queue from one that still has its place in the deleted queue. They are not replicated.

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;

/// A consumer pulls right after its query, so only the last answers matter.
const ANSWERS_MAX: usize = 65_536;

/// One connection in the queue that followed one particular deletion.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Asker<'a> {
    pub(crate) connection: u64,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    pub(crate) generation: u64,
}

#[derive(Debug, Default)]
pub(crate) struct OffsetQueries(Mutex<RecentMap<u64, (), ANSWERS_MAX>>);

impl OffsetQueries {
    pub(crate) fn record(&self, asker: Asker<'_>, offset: u64) {
        self.0.lock().insert(hash_of((asker, offset)), ());
    }

    pub(crate) fn was_told(&self, asker: Asker<'_>, offset: u64) -> bool {
        self.0.lock().get(&hash_of((asker, offset))).is_some()
    }

    /// Notes that a connection has pulled the present queue from a valid offset.
    pub(crate) fn record_reader(&self, asker: Asker<'_>, group: &str) {
        self.0.lock().insert(hash_of((asker, group)), ());
    }

    pub(crate) fn has_read(&self, asker: Asker<'_>, group: &str) -> bool {
        self.0.lock().get(&hash_of((asker, group))).is_some()
    }
}
