//! The table of queue locks. A lock allows one client of a consumer group to consume a queue, for a limited
//! time.
//!
//! *Invariant 9* of ARCHITECTURE.md: a lock lasts at least as long as its lease. Leases are measured by the *lock clock*, a clock
//! that the Raft group keeps for this purpose. Each request contains the leader's reading of that clock, and a new leader
//! continues from the latest one. So the clock never runs faster than real time, and stands still while there is no leader,
//! whatever the members' system clocks show.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FIRST_LEVEL, FeatureLevel, Table};
use raftmq_store::StoreError;
use raftmq_world::hash::HashMap;
use serde::{Deserialize, Serialize};

use crate::sparse_map::shrink_if_sparse;

/// Expired locks of all consumer groups are removed at this interval, in ms as measured by the lock clock.
const EXPIRED_LOCKS_SWEEP_MS: i64 = 60_000;

/// A command that locks or releases queues.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueLockRequest {
    /// The consumer group.
    pub group: String,
    /// The client that requests or releases the locks.
    pub client_id: String,
    /// The queues, as topic and queue id.
    pub queues: Vec<(String, u32)>,
    /// Reading of the lock clock when the leader proposed this command, in ms: [`Locks::clock_ms`] at the beginning of its
    /// term plus the time since then. Every member uses it to decide which locks have expired.
    pub now_ms: i64,
    /// Duration of the locks in ms; 0 releases them.
    pub lease_ms: i64,
}

/// A lock on a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueueLock {
    /// Name of the topic.
    pub topic: String,
    /// Id of the queue.
    pub queue_id: u32,
    /// Client that holds the lock.
    pub client_id: String,
    /// Expiry time, in ms of the lock clock.
    pub until_ms: i64,
}

/// The locks of all consumer groups.
#[derive(Debug, Default)]
pub struct Locks(RwLock<LockTable>);

impl Locks {
    /// Returns the latest reading of the lock clock that any request has carried, in ms. A new leader's clock continues from
    /// it.
    pub fn clock_ms(&self) -> i64 {
        self.0.read().clock_ms
    }

    /// Returns the number of locks, including expired ones that are not removed yet.
    pub fn count(&self) -> usize {
        self.0.read().len()
    }

    /// Returns a consumer group's locks that have not expired.
    pub fn of_group(&self, group: &str) -> Vec<QueueLock> {
        self.0.read().of_group(group)
    }

    /// Returns true if a client of `group` holds a lock that is valid at `now_ms` of the lock clock.
    pub fn has_lock(&self, group: &str, now_ms: i64) -> bool {
        self.0.read().has_lock(group, now_ms)
    }

    /// Returns the end of a queue's lock in ms of the lock clock, if it has one.
    pub(crate) fn locked_until_ms(&self, group: &str, topic: &str, queue_id: u32) -> Option<i64> {
        Some(self.0.read().groups.get(group)?.get(&(topic.to_owned(), queue_id))?.until_ms)
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.0.write().forget_topic(topic);
    }
}

impl Table for Locks {
    const ID: u8 = 4;
    const NAME: &'static str = "locks";
    const IMAGE_VERSION: u8 = 1;
    type Command = QueueLockRequest;
    /// The requested queues on which the client now holds a lock.
    type Outcome = Vec<(String, u32)>;
    type Image = LocksImage;

    fn level(_: &QueueLockRequest) -> FeatureLevel {
        FIRST_LEVEL
    }

    fn apply(&self, request: QueueLockRequest) -> Result<Self::Outcome, StoreError> {
        Ok(self.0.write().apply(&request))
    }

    fn capture_image(&self) -> impl FnOnce() -> LocksImage + Send + Sync + 'static {
        let held = self.0.read().clone();
        move || held.image()
    }

    fn restore(&self, image: LocksImage) -> Result<(), StoreError> {
        *self.0.write() = LockTable::restore(image)?;
        Ok(())
    }
}

/// The locks of all consumer groups. Cloning is cheap, because each group's locks are copy-on-write.
#[derive(Clone, Debug, Default)]
struct LockTable {
    /// The latest reading of the lock clock, in ms.
    clock_ms: i64,
    groups: HashMap<String, Arc<GroupLocks>>,
}

/// Locks of one consumer group by topic and queue id.
type GroupLocks = BTreeMap<(String, u32), Lock>;

#[derive(Clone, Debug)]
struct Lock {
    client_id: String,
    until_ms: i64,
}

/// All locks as written into checkpoints, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocksImage {
    clock_ms: i64,
    locks: Vec<(String, QueueLock)>,
}

impl LockTable {
    fn len(&self) -> usize {
        self.groups.values().map(|held| held.len()).sum()
    }

    /// Returns a group's locks that have not expired.
    fn of_group(&self, group: &str) -> Vec<QueueLock> {
        let held = self.groups.get(group).into_iter().flat_map(|held| held.iter()).map(to_lock);
        held.filter(|lock| lock.until_ms > self.clock_ms).collect()
    }

    /// Returns true if a group has a lock that expires after `now_ms` of the lock clock.
    fn has_lock(&self, group: &str, now_ms: i64) -> bool {
        self.groups.get(group).is_some_and(|held| held.values().any(|lock| lock.until_ms > now_ms))
    }

    /// Locks the requested queues and returns those that the client now holds. With a lease of 0, releases
    /// the client's locks.
    ///
    /// *Invariant 9*: a queue is locked only if it is free, its lock has expired, or the client already holds
    /// it.
    fn apply(&mut self, request: &QueueLockRequest) -> Vec<(String, u32)> {
        let now_ms = self.advance_clock(request.now_ms);
        let locks = Arc::make_mut(self.groups.entry(request.group.clone()).or_default());
        locks.retain(|_, lock| lock.until_ms > now_ms);
        let mut granted = Vec::new();
        for queue in &request.queues {
            if locks.get(queue).is_some_and(|lock| lock.client_id != request.client_id) {
                continue;
            }
            if request.lease_ms <= 0 {
                locks.remove(queue);
            } else {
                let until_ms = now_ms.saturating_add(request.lease_ms);
                locks.insert(queue.clone(), Lock { client_id: request.client_id.clone(), until_ms });
                granted.push(queue.clone());
            }
        }
        if locks.is_empty() {
            self.groups.remove(&request.group);
        }
        shrink_if_sparse(&mut self.groups);
        granted
    }

    /// Advances the lock clock to `now_ms`, unless it is already later, and returns its reading. Also removes the expired locks
    /// of all groups once per `EXPIRED_LOCKS_SWEEP_MS`.
    fn advance_clock(&mut self, now_ms: i64) -> i64 {
        let before_ms = self.clock_ms;
        self.clock_ms = now_ms.max(before_ms);
        if self.clock_ms.div_euclid(EXPIRED_LOCKS_SWEEP_MS) != before_ms.div_euclid(EXPIRED_LOCKS_SWEEP_MS) {
            for held in self.groups.values_mut() {
                if held.values().any(|lock| lock.until_ms <= self.clock_ms) {
                    Arc::make_mut(held).retain(|_, lock| lock.until_ms > self.clock_ms);
                }
            }
            self.groups.retain(|_, held| !held.is_empty());
        }
        self.clock_ms
    }

    /// Removes all locks on a topic's queues.
    fn forget_topic(&mut self, topic: &str) {
        for held in self.groups.values_mut() {
            if held.keys().any(|(of, _)| of == topic) {
                Arc::make_mut(held).retain(|(of, _), _| of != topic);
            }
        }
        self.groups.retain(|_, held| !held.is_empty());
        shrink_if_sparse(&mut self.groups);
    }

    /// Returns the table's content for a snapshot, with the locks sorted.
    fn image(&self) -> LocksImage {
        let of_group = |(group, held): (&String, &Arc<GroupLocks>)| {
            held.iter().map(|lock| (group.clone(), to_lock(lock))).collect::<Vec<_>>()
        };
        let mut locks: Vec<_> = self.groups.iter().flat_map(of_group).collect();
        locks.sort();
        LocksImage { clock_ms: self.clock_ms, locks }
    }

    /// Restores the table from a checkpoint. *Invariant 9*: a checkpoint with two owners of a queue is refused.
    fn restore(image: LocksImage) -> Result<Self, StoreError> {
        let mut groups = HashMap::<String, GroupLocks>::default();
        for (group, lock) in image.locks {
            let QueueLock { topic, queue_id, client_id, until_ms } = lock;
            let locks = groups.entry(group).or_default();
            if let Some(other) = locks.insert((topic, queue_id), Lock { client_id, until_ms }) {
                return Err(StoreError::Divergence(format!("a queue has two locks, one of them {other:?}")));
            }
        }
        let groups = groups.into_iter().map(|(group, held)| (group, Arc::new(held))).collect();
        Ok(Self { clock_ms: image.clock_ms, groups })
    }
}

fn to_lock(((topic, queue_id), lock): (&(String, u32), &Lock)) -> QueueLock {
    QueueLock {
        topic: topic.clone(),
        queue_id: *queue_id,
        client_id: lock.client_id.clone(),
        until_ms: lock.until_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(group: &str, client: &str, now_ms: i64, lease_ms: i64) -> QueueLockRequest {
        let queues = vec![("t".into(), 0)];
        QueueLockRequest { group: group.into(), client_id: client.into(), queues, now_ms, lease_ms }
    }

    #[test]
    fn group_has_lock_until_its_last_one_expires() {
        let mut table = LockTable::default();
        table.apply(&request("g", "a", 0, 60));
        assert!(table.has_lock("g", 59) && !table.has_lock("g", 60) && !table.has_lock("h", 0));
        table.apply(&request("g", "a", 1, 0));
        assert!(!table.has_lock("g", 1));
    }

    #[test]
    fn lock_has_one_holder_until_it_expires_or_is_released() {
        let mut table = LockTable::default();
        let mut ask = |client, now_ms, lease_ms| table.apply(&request("g", client, now_ms, lease_ms)).len();
        assert_eq!(ask("a", 0, 60), 1);
        assert_eq!(ask("b", 59, 60), 0);
        assert_eq!(ask("a", 59, 60), 1);
        assert_eq!(ask("b", 118, 60), 0);
        assert_eq!(ask("b", 119, 60), 1);
        assert_eq!(ask("a", 119, 0), 0, "only the holder releases");
        assert_eq!(ask("a", 120, 60), 0);
        ask("b", 121, 0);
        assert_eq!(ask("a", 122, 60), 1);
    }

    #[test]
    fn clock_never_goes_back() {
        let mut table = LockTable::default();
        table.apply(&request("g", "a", 1000, 60));
        assert_eq!(table.apply(&request("h", "a", 10, 60)).len(), 1);
        assert_eq!((table.clock_ms, table.of_group("h")[0].until_ms), (1000, 1060));
    }

    #[test]
    fn expired_locks_of_idle_groups_are_removed() {
        let mut table = LockTable::default();
        for n in 0..5 {
            table.apply(&request(&format!("g{n}"), "a", n, 60));
        }
        table.apply(&request("last", "a", 50, 60));
        assert_eq!(table.len(), 6);
        table.apply(&request("last", "a", EXPIRED_LOCKS_SWEEP_MS, 60));
        assert_eq!((table.len(), table.groups.len()), (1, 1));
        let image = table.image();
        assert_eq!(LockTable::restore(image.clone()).unwrap().image(), image);
    }

    #[test]
    fn image_with_two_owners_of_a_queue_is_refused() {
        let mut table = LockTable::default();
        table.apply(&request("g", "a", 0, 60));
        let mut image = table.image();
        let (group, mut lock) = image.locks[0].clone();
        lock.client_id = "b".into();
        image.locks.push((group, lock));
        assert!(matches!(LockTable::restore(image), Err(StoreError::Divergence(_))));
    }
}
