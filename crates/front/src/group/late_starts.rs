//! [`LateStarts`]: keeps a consumer that starts at the end of a queue from skipping what its consumer group is owed there.
//!
//! The broker cannot tell where a pull consumer wants to start. So it says that the queue has no offset, and leaves the choice to the
//! client. A client that has chosen the end asks for it before it reads the queue, and is told the offset of the first owed message instead.
//! If it has not asked for the offset over the same connection, it is told the real end, and its first pull is sent back.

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

#[derive(Clone)]
enum Stage {
    Offered(LateStart),
    /// The client has had its choice, so it means the end when it asks for it.
    Chosen,
    ToldEnd(u64),
    Reading,
}

#[derive(Default)]
pub(crate) struct LateStarts(Mutex<RecentMap<u64, Stage, STARTS_MAX>>);

impl LateStarts {
    /// Notes that a client has asked for its offset.
    pub(crate) fn offer(&self, starter: Starter<'_>, start: Option<LateStart>) {
        self.0.lock().insert(hash_of(starter), start.map_or(Stage::Chosen, Stage::Offered));
    }

    /// Returns the start that can take the place of the queue's end in one answer.
    pub(crate) fn take(&self, starter: Starter<'_>) -> Option<LateStart> {
        let key = hash_of(starter);
        let mut starts = self.0.lock();
        let Stage::Offered(start) = starts.get(&key)?.clone() else { return None };
        starts.insert(key, Stage::Chosen);
        Some(start)
    }

    pub(crate) fn note_end(&self, starter: Starter<'_>, end: u64) {
        let key = hash_of(starter);
        let mut starts = self.0.lock();
        if !matches!(starts.get(&key), Some(Stage::Chosen)) {
            starts.insert(key, Stage::ToldEnd(end));
        }
    }

    /// Returns true if a pull begins at the end that its client was told.
    pub(crate) fn is_at_end(&self, starter: Starter<'_>, offset: u64) -> bool {
        matches!(self.0.lock().get(&hash_of(starter)), Some(Stage::ToldEnd(end)) if *end == offset)
    }

    pub(crate) fn note_pull(&self, starter: Starter<'_>) {
        self.0.lock().insert(hash_of(starter), Stage::Reading);
    }
}
