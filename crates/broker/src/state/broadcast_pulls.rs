//! [`BroadcastPulls`]: the facts that the leader has learned from the pulls of broadcasting consumers, and that the table of these
//! consumers does not have yet. They are not replicated, so a failover can repeat the first messages of a new queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::RecentMap;
use tokio::time::Instant;

use super::broadcasters::Clues;

/// A client has saved its offset this long after it has got messages. Clients save their offsets every 5 s.
pub(crate) const SAVING_TIME: Duration = Duration::from_secs(12);

const CLUES_MAX: usize = 16_384;

/// A queue that is new to a consumer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NewQueue {
    /// The name of the consumer's entry in the table.
    pub(crate) name: String,
    pub(crate) queue_id: u32,
    /// A consumer that connects again may have been restarted without an offset.
    pub(crate) connection: u64,
}

#[derive(Debug, Default)]
pub(crate) struct BroadcastPulls {
    /// The new queues that consumers have begun at their starts, each with the time of the first pull after a message.
    begun: Mutex<BTreeMap<NewQueue, Option<Instant>>>,
    /// The names of the missing entries for the topics that consumers with assigned queues have pulled.
    assigned: Mutex<BTreeSet<String>>,
    /// The starts that wait to be stored, by the name of their place and by queue id. `None` removes a start.
    pub(crate) new_starts: Mutex<BTreeMap<String, BTreeMap<u32, Option<u64>>>>,
    /// The key is the hash of a consumer group and of its unnamed consumer's address.
    pub(crate) clues: Mutex<RecentMap<u64, Clues, CLUES_MAX>>,
    /// The times since which consumers have pulled beyond their stored starts. Whoever changes a place holds this lock.
    pub(crate) passed_starts: tokio::sync::Mutex<BTreeMap<NewQueue, Instant>>,
}

impl BroadcastPulls {
    pub(crate) fn begin(&self, queue: NewQueue) {
        self.begun.lock().entry(queue).or_default();
    }

    pub(crate) fn has_begun(&self, queue: &NewQueue) -> bool {
        self.begun.lock().contains_key(queue)
    }

    /// Notes a pull from beyond the start of a queue. Returns false if the consumer has not begun that queue.
    pub(crate) fn advance(&self, queue: &NewQueue) -> bool {
        self.begun.lock().get_mut(queue).map(|since| since.get_or_insert_with(Instant::now)).is_some()
    }

    /// Returns all begun queues, each with true if a consumer that still runs has saved an offset there.
    pub(crate) fn begun(&self) -> Vec<(NewQueue, bool)> {
        let is_saved = |since: &Option<Instant>| since.is_some_and(|since| since.elapsed() >= SAVING_TIME);
        self.begun.lock().iter().map(|(queue, since)| (queue.clone(), is_saved(since))).collect()
    }

    pub(crate) fn forget(&self, queue: &NewQueue) {
        self.begun.lock().remove(queue);
    }

    pub(crate) fn note_assigned(&self, name: String) {
        self.assigned.lock().insert(name);
    }

    pub(crate) fn take_assigned(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.assigned.lock())
    }
}
