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

#[derive(Default)]
pub(crate) struct LateStarts {
    /// The connections that have asked for an offset. An entry is `None` if there is no start to take.
    offers: Mutex<RecentMap<u64, Option<LateStart>, STARTS_MAX>>,
    /// The ends of queues that clients were told.
    ends: Mutex<RecentMap<u64, (), STARTS_MAX>>,
    /// The connections that have asked for the start of a queue, as Java does before a `seek`.
    seekers: Mutex<RecentMap<u64, (), STARTS_MAX>>,
    /// The number of times that each connection has asked for the end of a queue.
    queries: Mutex<RecentMap<u64, u32, STARTS_MAX>>,
    /// The consumers that have pulled a queue, each with that number at the time.
    readers: Mutex<RecentMap<u64, u32, STARTS_MAX>>,
}

impl LateStarts {
    pub(crate) fn offer(&self, starter: Starter<'_>, start: Option<LateStart>) {
        self.offers.lock().insert(hash_of(starter), start);
    }

    /// Returns the start that can take the place of the queue's end in one answer.
    pub(crate) fn take(&self, starter: Starter<'_>) -> Option<LateStart> {
        let key = hash_of(starter);
        let mut offers = self.offers.lock();
        let start = offers.get(&key)?.clone()?;
        offers.insert(key, None);
        Some(start)
    }

    /// Returns true if the client has had its offer, and so means the end if it pulls there.
    pub(crate) fn has_chosen(&self, starter: Starter<'_>) -> bool {
        self.offers.lock().get(&hash_of(starter)).is_some()
    }

    pub(crate) fn note_seek(&self, starter: Starter<'_>) {
        self.seekers.lock().insert(hash_of(starter), ());
    }

    pub(crate) fn has_sought(&self, starter: Starter<'_>) -> bool {
        self.seekers.lock().get(&hash_of(starter)).is_some()
    }

    pub(crate) fn note_end(&self, starter: Starter<'_>, end: u64) {
        self.ends.lock().insert(hash_of((starter.topic, starter.queue_id, end)), ());
        let count = self.end_queries(starter).saturating_add(1);
        self.queries.lock().insert(hash_of(starter), count);
    }

    pub(crate) fn end_queries(&self, starter: Starter<'_>) -> u32 {
        self.queries.lock().get(&hash_of(starter)).copied().unwrap_or(0)
    }

    /// Returns true for a consumer's first pull if that is at an end which a client was told. Any other pull is noted. A
    /// consumer that asks for the end again begins anew, as after it has lost its route.
    pub(crate) fn begins_at_end(&self, starter: Starter<'_>, group: &str, offset: u64) -> bool {
        let queries = self.end_queries(starter);
        if self.readers.lock().get(&hash_of((starter, group))) >= Some(&queries) {
            return false;
        }
        let is_end = self.ends.lock().get(&hash_of((starter.topic, starter.queue_id, offset))).is_some();
        if !is_end {
            self.note_pull(starter, group);
        }
        is_end
    }

    pub(crate) fn note_pull(&self, starter: Starter<'_>, group: &str) {
        let queries = self.end_queries(starter);
        self.readers.lock().insert(hash_of((starter, group)), queries);
    }
}
