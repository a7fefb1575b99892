//! The connection that has last pulled each queue for a consumer group. Concurrent consumers divide the
//! queues among themselves, so only their pulls tell which one has a queue. For broadcasting consumers, and in queues that
//! take no more sends, the table also has the offset of each connection, because nothing else tells how far it has read.

use parking_lot::Mutex;
use raftmq_world::hash::{HashMap, hash_of};

/// The table is emptied at this size, which takes 9 MiB. Consumers that still run enter it again.
const QUEUES_MAX: usize = 200_000;

#[derive(Clone, Copy, Debug)]
pub struct LastPull {
    pub connection: u64,
    pub time_ms: i64,
    pub offset: i64,
    /// The lowest offset that the connection is known to have pulled.
    pub lowest_offset: i64,
    /// A lite pull consumer has got no message from this offset on. It never commits those that its filter rejects.
    pub fetched_end: i64,
}

/// The key is the hash of consumer group, topic and queue id, or of these and a connection.
#[derive(Default)]
pub(crate) struct Pullers(Mutex<HashMap<u64, LastPull>>);

impl Pullers {
    pub(crate) fn record(&self, group: &str, topic: &str, queue_id: u32, pull: LastPull) {
        self.insert(hash_of((group, topic, queue_id)), pull);
    }

    /// Keeps the first pull at each offset.
    pub(crate) fn record_of_connection(&self, group: &str, topic: &str, queue_id: u32, pull: LastPull) {
        let known = self.of_connection(group, topic, queue_id, pull.connection);
        if known.is_none_or(|known| known.offset != pull.offset) {
            let LastPull { lowest_offset, fetched_end, .. } = known.unwrap_or(pull);
            let pull = LastPull {
                lowest_offset: lowest_offset.min(pull.offset),
                fetched_end: fetched_end.min(pull.offset),
                ..pull
            };
            self.insert(hash_of((group, topic, queue_id, pull.connection)), pull);
        }
    }

    pub(crate) fn record_fetch(&self, group: &str, topic: &str, queue_id: u32, connection: u64, end: i64) {
        if let Some(pull) = self.0.lock().get_mut(&hash_of((group, topic, queue_id, connection))) {
            pull.fetched_end = end;
        }
    }

    pub(crate) fn of_connection(
        &self,
        group: &str,
        topic: &str,
        queue_id: u32,
        connection: u64,
    ) -> Option<LastPull> {
        self.0.lock().get(&hash_of((group, topic, queue_id, connection))).copied()
    }

    fn insert(&self, key: u64, pull: LastPull) {
        let mut pulls = self.0.lock();
        if pulls.len() >= QUEUES_MAX {
            pulls.clear();
        }
        pulls.insert(key, pull);
    }

    pub(crate) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<LastPull> {
        self.0.lock().get(&hash_of((group, topic, queue_id))).copied()
    }
}
