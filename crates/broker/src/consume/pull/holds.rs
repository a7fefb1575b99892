//! [`HoldTable`]: long-polling requests that are *held*, that is, left unanswered for now. They are indexed by queue,
//! deadline and connection, and can have any type `T`. A request is *due* when its queue has a message for it or its
//! deadline has passed.
//!
//! The thread that dispatches messages only *marks* the queue of a new message as having due requests, which takes one
//! lookup. Another task then takes out the due requests in small batches, in the order of the offsets that they wait for.
//! Requests that wait for later offsets or other queues cost nothing.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use raftmq_world::hash::HashMap;

use super::id_map::{IdMap, IdSet};
use crate::limits::Limits;

/// The conditions under which a held request becomes due.
pub(super) struct HoldKey<'a> {
    pub(super) topic: &'a str,
    pub(super) queue_id: u32,
    /// The request is due once the queue has a message at this offset.
    pub(super) offset: u64,
    pub(super) connection: u64,
    /// The time at which the request is due in any case, in ms of the caller's clock.
    pub(super) deadline_ms: u64,
    /// For this request, the limits on held requests (in total and for each connection) are raised by this number.
    pub(super) extra_capacity: usize,
}

/// A limit on held requests is reached.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct HoldTableFull;

/// Long-polling requests that wait for messages, indexed by queue, connection and deadline.
pub(super) struct HoldTable<T> {
    entries: IdMap<HeldRequest<T>>,
    by_topic: HashMap<Arc<str>, HashMap<u32, HeldRequestsOfQueue>>,
    /// Queues with due requests, in the order in which they were marked. The requests of a marked queue may have been taken
    /// out meanwhile.
    marked: VecDeque<(Arc<str>, u32)>,
    by_connection: IdMap<IdSet>,
    /// Pairs of deadline and request id.
    by_deadline: BTreeSet<(u64, u64)>,
    next_id: u64,
    max: usize,
    max_per_connection: usize,
}

struct HeldRequest<T> {
    topic: Arc<str>,
    queue_id: u32,
    offset: u64,
    connection: u64,
    deadline_ms: u64,
    held: T,
}

/// The requests that are held for one queue.
#[derive(Default)]
struct HeldRequestsOfQueue {
    /// Pairs of the offset that a request waits for and the request's id.
    waiting: BTreeSet<(u64, u64)>,
    /// The queue's end offset, as last reported to [`HoldTable::messages_arrived`].
    end: u64,
    is_marked: bool,
}

impl HeldRequestsOfQueue {
    /// Returns the id of the request that waits for the lowest offset, if the message at that offset has arrived.
    fn first_due_request(&self) -> Option<u64> {
        self.waiting.first().filter(|(offset, _)| *offset < self.end).map(|(_, id)| *id)
    }
}

impl<T> HoldTable<T> {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            entries: IdMap::default(),
            by_topic: HashMap::default(),
            marked: VecDeque::new(),
            by_connection: IdMap::default(),
            by_deadline: BTreeSet::new(),
            next_id: 0,
            max: limits.held_pulls,
            max_per_connection: limits.held_pulls_per_connection,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Holds a request and returns its id. If the table or the request's connection is at its limit, the request is handed back
    /// in the error.
    pub(super) fn hold(&mut self, key: &HoldKey<'_>, held: T) -> Result<u64, (HoldTableFull, T)> {
        let of_connection = self.by_connection.get(&key.connection).map_or(0, IdSet::len);
        let is_full = |held: usize, max: usize| held >= max.saturating_add(key.extra_capacity);
        if is_full(self.entries.len(), self.max) || is_full(of_connection, self.max_per_connection) {
            return Err((HoldTableFull, held));
        }
        let id = self.next_id;
        self.next_id += 1;
        let HoldKey { queue_id, offset, connection, deadline_ms, .. } = *key;
        let topic = match self.by_topic.get_key_value(key.topic) {
            Some((topic, _)) => topic.clone(),
            None => Arc::from(key.topic),
        };
        let queue = self.by_topic.entry(topic.clone()).or_default().entry(queue_id).or_default();
        queue.waiting.insert((offset, id));
        self.by_connection.entry(connection).or_default().insert(id);
        self.by_deadline.insert((deadline_ms, id));
        self.entries.insert(id, HeldRequest { topic, queue_id, offset, connection, deadline_ms, held });
        Ok(id)
    }

    /// Returns a request if it is still held.
    pub(super) fn get(&self, id: u64) -> Option<&T> {
        self.entries.get(&id).map(|entry| &entry.held)
    }

    /// Takes out a request. Returns `None` if it is not held any more.
    pub(super) fn take(&mut self, id: u64) -> Option<T> {
        let entry = self.entries.remove(&id)?;
        if let Some(queues) = self.by_topic.get_mut(&entry.topic) {
            if let Some(queue) = queues.get_mut(&entry.queue_id) {
                queue.waiting.remove(&(entry.offset, id));
                if queue.waiting.is_empty() {
                    queues.remove(&entry.queue_id);
                }
            }
            if queues.is_empty() {
                self.by_topic.remove(&entry.topic);
            }
        }
        if let Some(ids) = self.by_connection.get_mut(&entry.connection) {
            ids.remove(&id);
            if ids.is_empty() {
                self.by_connection.remove(&entry.connection);
            }
        }
        self.by_deadline.remove(&(entry.deadline_ms, id));
        Some(entry.held)
    }

    /// Records that a queue now ends at `max_offset`. Returns true if a request for this queue is due.
    pub(super) fn messages_arrived(&mut self, topic: &Arc<str>, queue_id: u32, max_offset: u64) -> bool {
        let queue = self.by_topic.get_mut(topic).and_then(|queues| queues.get_mut(&queue_id));
        let Some(queue) = queue else { return false };
        queue.end = queue.end.max(max_offset);
        let is_due = queue.first_due_request().is_some();
        if is_due && !queue.is_marked {
            queue.is_marked = true;
            self.marked.push_back((topic.clone(), queue_id));
        }
        is_due
    }

    /// Moves up to `max` requests whose queue has new messages from the table to `due`.
    pub(super) fn take_with_new_messages(&mut self, max: usize, due: &mut Vec<T>) {
        let len_max = due.len() + max;
        while due.len() < len_max
            && let Some((topic, queue_id)) = self.marked.front()
        {
            let queue = self.by_topic.get_mut(topic).and_then(|queues| queues.get_mut(queue_id));
            let next = queue.as_ref().and_then(|queue| queue.first_due_request());
            let Some(id) = next else {
                queue.into_iter().for_each(|queue| queue.is_marked = false);
                self.marked.pop_front();
                continue;
            };
            due.extend(self.take(id));
        }
    }

    /// Moves up to `max` requests whose deadline has passed from the table to `due`.
    pub(super) fn take_expired(&mut self, now_ms: u64, max: usize, due: &mut Vec<T>) {
        let len_max = due.len() + max;
        while due.len() < len_max
            && let Some(&(deadline_ms, id)) = self.by_deadline.first()
            && deadline_ms <= now_ms
        {
            due.extend(self.take(id));
        }
    }

    /// Takes out all requests of a connection.
    pub(super) fn take_of_connection(&mut self, connection: u64) -> Vec<T> {
        let ids = self.by_connection.get(&connection).cloned().unwrap_or_default();
        ids.into_iter().filter_map(|id| self.take(id)).collect()
    }

    /// Takes out all requests for which `is_selected` returns true.
    pub(super) fn take_where(&mut self, is_selected: impl Fn(&T) -> bool) -> Vec<T> {
        let selected = self.entries.iter().filter(|(_, entry)| is_selected(&entry.held));
        let ids: Vec<_> = selected.map(|(id, _)| *id).collect();
        ids.into_iter().filter_map(|id| self.take(id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(topic: &str, queue_id: u32, offset: u64, connection: u64, deadline_ms: u64) -> HoldKey<'_> {
        HoldKey { topic, queue_id, offset, connection, deadline_ms, extra_capacity: 0 }
    }

    fn table() -> HoldTable<&'static str> {
        HoldTable::new(&Limits { held_pulls: 4, held_pulls_per_connection: 3, ..Limits::default() })
    }

    /// Reports that a queue has grown to the end offset `end`, then removes and returns the requests that this wakes.
    fn take_after_arrival(
        table: &mut HoldTable<&'static str>,
        topic: &str,
        queue_id: u32,
        end: u64,
    ) -> Vec<&'static str> {
        let is_due = table.messages_arrived(&topic.into(), queue_id, end);
        let mut due = Vec::new();
        table.take_with_new_messages(usize::MAX / 2, &mut due);
        assert_eq!(is_due, !due.is_empty());
        due
    }

    fn assert_empty<T>(table: &HoldTable<T>) {
        assert_eq!(table.len(), 0);
        assert!(table.by_topic.is_empty() && table.by_connection.is_empty() && table.by_deadline.is_empty());
    }

    #[test]
    fn arrival_releases_holds_below_the_end_of_its_queue_only() {
        let mut table = table();
        table.hold(&key("t", 0, 5, 1, 100), "a").unwrap();
        table.hold(&key("t", 0, 6, 2, 100), "b").unwrap();
        table.hold(&key("t", 1, 0, 1, 100), "c").unwrap();
        assert!(take_after_arrival(&mut table, "u", 0, 9).is_empty());
        assert!(take_after_arrival(&mut table, "t", 0, 5).is_empty());
        assert_eq!(take_after_arrival(&mut table, "t", 0, 6), ["a"]);
        assert_eq!(take_after_arrival(&mut table, "t", 0, 7), ["b"]);
        assert_eq!(take_after_arrival(&mut table, "t", 1, 1), ["c"]);
        assert_empty(&table);
        assert!(table.marked.is_empty());
    }

    #[test]
    fn due_holds_are_taken_in_batches_despite_changes_in_between() {
        let mut table = table();
        let first = table.hold(&key("t", 0, 0, 1, 100), "first").unwrap();
        table.hold(&key("t", 0, 0, 1, 100), "second").unwrap();
        table.hold(&key("u", 0, 0, 2, 100), "third").unwrap();
        for topic in ["t", "u", "t"] {
            assert!(table.messages_arrived(&topic.into(), 0, 1));
        }
        assert_eq!(table.marked.len(), 2, "a queue is marked once");
        assert_eq!(table.take(first), Some("first"));
        let mut due = Vec::new();
        table.take_with_new_messages(1, &mut due);
        assert_eq!(due, ["second"]);
        table.hold(&key("t", 0, 1, 1, 100), "later").unwrap();
        table.take_with_new_messages(9, &mut due);
        assert_eq!(due, ["second", "third"]);
        assert_eq!((table.len(), table.marked.len()), (1, 0));
        assert_eq!(take_after_arrival(&mut table, "t", 0, 2), ["later"]);
        assert_empty(&table);
    }

    #[test]
    fn deadline_and_closed_connection_release_their_own_holds() {
        let mut table = table();
        table.hold(&key("t", 0, 0, 1, 200), "late").unwrap();
        table.hold(&key("t", 0, 0, 1, 100), "early").unwrap();
        let other = table.hold(&key("t", 0, 0, 2, 100), "other").unwrap();
        let mut due = Vec::new();
        table.take_expired(99, 9, &mut due);
        assert!(due.is_empty());
        assert_eq!(table.take(other), Some("other"));
        assert_eq!(table.take(other), None);
        table.take_expired(200, 1, &mut due);
        assert_eq!(due, ["early"]);
        assert_eq!(table.take_of_connection(1), ["late"]);
        assert!(table.take_of_connection(1).is_empty());
        assert_empty(&table);
    }

    #[test]
    fn table_enforces_both_limits() {
        let mut table = table();
        for queue in 0..3 {
            table.hold(&key("t", queue, 0, 1, 100), "x").unwrap();
        }
        assert_eq!(table.hold(&key("t", 3, 0, 1, 100), "own"), Err((HoldTableFull, "own")));
        table.hold(&key("t", 3, 0, 2, 100), "y").unwrap();
        assert_eq!(table.hold(&key("t", 4, 0, 3, 100), "all"), Err((HoldTableFull, "all")));
        let extra = table.hold(&HoldKey { extra_capacity: 1, ..key("t", 4, 0, 3, 100) }, "beyond").unwrap();
        assert_eq!(
            table.hold(&HoldKey { extra_capacity: 1, ..key("t", 4, 0, 3, 100) }, "all"),
            Err((HoldTableFull, "all"))
        );
        assert_eq!(table.take(extra), Some("beyond"));
        assert_eq!(table.take_where(|held| *held == "y"), ["y"]);
        assert_eq!(table.take_where(|_| true).len(), 3);
        assert_empty(&table);
        table.hold(&key("t", 4, 0, 1, 100), "again").unwrap();
    }

    /// Holds 50,000 requests, either all for one queue or each for its own queue. This would take minutes if every operation
    /// visited all requests.
    #[test]
    fn table_handles_tens_of_thousands_of_holds() {
        const REQUEST_COUNT: u64 = 50_000;
        let spread = |queues: u64| {
            let mut table = HoldTable::new(&Limits::default());
            for n in 0..REQUEST_COUNT {
                let key = key("t", (n % queues) as u32, n / queues, n / 100, n);
                table.hold(&key, n).unwrap();
            }
            table
        };
        for queues in [1, REQUEST_COUNT] {
            let topic: Arc<str> = "t".into();
            let mut table = spread(queues);
            // Each message releases exactly the request that waits for it.
            let mut due = Vec::new();
            for n in 0..REQUEST_COUNT {
                assert!(table.messages_arrived(&topic, (n % queues) as u32, n / queues + 1));
                table.take_with_new_messages(64, &mut due);
                assert_eq!(due.pop(), Some(n));
                assert!(due.is_empty());
            }
            assert_empty(&table);

            let mut table = spread(queues);
            assert!(!table.messages_arrived(&topic, REQUEST_COUNT as u32, 1));
            for connection in 0..REQUEST_COUNT / 200 {
                assert_eq!(table.take_of_connection(connection).len(), 100);
            }
            table.take_expired(REQUEST_COUNT, usize::MAX / 2, &mut due);
            assert_eq!(due.len() as u64, REQUEST_COUNT / 2);
            assert_empty(&table);
        }
    }
}
