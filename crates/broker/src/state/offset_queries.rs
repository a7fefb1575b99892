//! The offsets of re-created or restored queues that this member has told to clients. They tell a consumer that has
//! chosen its place in the new queue from one that still has its place in the deleted queue. They are not replicated.

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;
use tokio::time::Instant;

/// A consumer pulls right after its query, so only the last answers matter.
const ANSWERS_MAX: usize = 65_536;
/// A reader that is forgotten is checked again.
const READERS_MAX: usize = 1_000_000;

/// One connection in the queue that followed one particular deletion.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) struct Asker<'a> {
    pub(crate) connection: u64,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    pub(crate) generation: u64,
}

/// The conclusions from the pulls and commits of one consumer over one connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reading {
    /// True once it has pulled the present queue from a valid offset.
    pub(crate) is_valid: bool,
    /// True if it has pulled from an offset that may be an old one.
    pub(crate) is_doubted: bool,
    /// The highest old offset that its file may still have.
    pub(crate) saved_offset: Option<u64>,
    /// The time at which its valid pulls reached that offset.
    pub(crate) passed_at: Option<Instant>,
    pub(crate) last_commit: u64,
    /// True once it is known to commit no old message.
    pub(crate) is_clean: bool,
}

#[derive(Debug, Default)]
pub(crate) struct OffsetQueries {
    answers: Mutex<RecentMap<u64, (), ANSWERS_MAX>>,
    resets: Mutex<RecentMap<u64, (), READERS_MAX>>,
    readings: Mutex<RecentMap<u64, Reading, READERS_MAX>>,
}

impl OffsetQueries {
    pub(crate) fn record(&self, asker: Asker<'_>, offset: u64) {
        self.answers.lock().insert(hash_of((asker, offset)), ());
    }

    pub(crate) fn was_told(&self, asker: Asker<'_>, offset: u64) -> bool {
        self.answers.lock().get(&hash_of((asker, offset))).is_some()
    }

    pub(crate) fn record_reset(&self, asker: Asker<'_>, group: &str) {
        self.resets.lock().insert(hash_of((asker, group)), ());
    }

    pub(crate) fn was_reset(&self, asker: Asker<'_>, group: &str) -> bool {
        self.resets.lock().get(&hash_of((asker, group))).is_some()
    }

    pub(crate) fn record_reading(&self, asker: Asker<'_>, group: &str, reading: Reading) {
        self.readings.lock().insert(hash_of((asker, group)), reading);
    }

    pub(crate) fn reading(&self, asker: Asker<'_>, group: &str) -> Reading {
        self.readings.lock().get(&hash_of((asker, group))).cloned().unwrap_or_default()
    }
}
