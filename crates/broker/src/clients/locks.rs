//! Queue locks for orderly consumers (*invariant 9* of ARCHITECTURE.md). They are replicated through the Raft log, so that a
//! queue never has two owners after a failover.
//!
//! A lock ends only when its holder releases it or when it expires. It does not end when the holder leaves the group or
//! disconnects, because the client may still be processing messages. After each renewal, clients rely on a lock for half of
//! its lease.
//!
//! A holder is identified by its client id, because connections do not survive a failover. A second process with the same
//! client id therefore holds the same locks. Those of a [migration](LOCK_HOLDER) do not expire.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::migration::LOCK_HOLDER;
use raftmq_message::topic::validate_group;
use raftmq_raft::Purpose;
use raftmq_world::hash::HashSet;
use tokio::time::Instant;

use crate::error::{Error, LimitReached};
use crate::leader::{Entry, Leadership};
use crate::limits::{CLIENT_ID_LEN_MAX, Limits, QUEUE_LOCK_LEASE, QUEUES_PER_LOCK_COMMAND_MAX};
use crate::replica::Replica;
use crate::state::{Locks, QueueLockRequest};

/// A lock request of a client names at most this many queues. A consumer names all of its queues on a broker at once.
const QUEUES_PER_LOCK_REQUEST_MAX: usize = 64 * QUEUES_PER_LOCK_COMMAND_MAX;

/// A refused consumer counts as waiting for this long. Clients ask again every 20 s.
const REFUSAL_TIME: Duration = Duration::from_secs(60);

/// The client that requests or holds queue locks.
#[derive(Clone, Copy, Debug)]
pub struct LockHolder<'a> {
    /// The name of the client's consumer group.
    pub group: &'a str,
    pub client_id: &'a str,
}

/// A topic and the id of one of its queues.
pub type TopicQueue = (String, u32);

pub struct QueueLockManager {
    replica: Arc<Replica>,
    clock: LockClock,
    max: usize,
    /// The time at which each consumer group was last refused its locks because of a lane.
    refused: Mutex<BTreeMap<String, Instant>>,
}

impl QueueLockManager {
    pub fn new(replica: Arc<Replica>, limits: &Limits) -> Self {
        Self { replica, clock: LockClock::default(), max: limits.queue_locks, refused: Mutex::default() }
    }

    /// Takes or renews queue locks. Returns the requested queues whose locks the client holds afterwards.
    pub async fn lock(
        &self,
        holder: LockHolder<'_>,
        mut queues: Vec<TopicQueue>,
    ) -> Result<Vec<TopicQueue>, Error> {
        if holder.client_id == LOCK_HOLDER {
            return self.change_locks(holder, queues, i64::MAX).await;
        }
        self.check_without_lanes(holder.group)?;
        queues.retain(|queue| !self.is_popped_in_order(holder.group, queue));
        self.change_locks(holder, queues, QUEUE_LOCK_LEASE.as_millis() as i64).await
    }

    /// Fails for orderly consumers that arrive while a lane runs, as the creation of a lane fails while they run.
    fn check_without_lanes(&self, group: &str) -> Result<(), Error> {
        let lane_set = self.replica.state().lanes.lane_set_of(group);
        let Some(lane) = lane_set.as_ref().and_then(|lane_set| lane_set.running_lanes().next()) else {
            return Ok(());
        };
        if self.has_locks(group) {
            return Ok(());
        }
        let mut refused = self.refused.lock();
        refused.retain(|_, at| at.elapsed() < REFUSAL_TIME);
        refused.insert(group.to_owned(), Instant::now());
        Err(Error::ChangeRejected(format!(
            "the orderly consumers of {group} get no queues, because the lane {lane} would break the order of their \
             messages: end it with `raftmq group change {lane} --end-lane`"
        )))
    }

    /// Returns true if orderly consumers of a consumer group wait for the end of its lanes.
    pub fn waits_for_lanes(&self, group: &str) -> bool {
        let lane_set = self.replica.state().lanes.lane_set_of(group);
        lane_set.is_some_and(|lane_set| lane_set.running_lanes().next().is_some())
            && self.refused.lock().get(group).is_some_and(|at| at.elapsed() < REFUSAL_TIME)
    }

    /// Returns true while an orderly consumer that pops works on a message of the queue.
    fn is_popped_in_order(&self, group: &str, (topic, queue_id): &TopicQueue) -> bool {
        let leases = self.replica.state().pops.get(group, topic, *queue_id);
        let Some(leases) = leases.filter(|leases| leases.is_orderly) else { return false };
        self.replica.group().time_for_delayed_messages().is_none_or(|time| !leases.have_ended(&time))
    }

    /// Releases queue locks of this client. Locks of other clients do not change.
    pub async fn unlock(&self, holder: LockHolder<'_>, queues: Vec<TopicQueue>) -> Result<(), Error> {
        self.change_locks(holder, queues, 0).await.map(drop)
    }

    /// Returns true if a client of the group holds a lock.
    pub fn has_locks(&self, group: &str) -> bool {
        let locks = &self.replica.state().locks;
        locks.has_lock(group, self.clock.now_ms(self.replica.role().term, locks))
    }

    pub(crate) fn is_locked(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let locks = &self.replica.state().locks;
        let until_ms = locks.locked_until_ms(group, topic, queue_id);
        until_ms.is_some_and(|until_ms| until_ms > self.clock.now_ms(self.replica.role().term, locks))
    }

    /// Locks `queues` for `lease_ms`, or unlocks them if `lease_ms` is 0.
    async fn change_locks(
        &self,
        holder: LockHolder<'_>,
        mut queues: Vec<TopicQueue>,
        lease_ms: i64,
    ) -> Result<Vec<TopicQueue>, Error> {
        // Queues that do not exist cannot be locked. But after an operator has reduced a topic's queue count, consumers can still
        // lock the removed queues to consume their remaining messages.
        let topics = &self.replica.state().topics;
        let store = self.replica.store();
        let has_queue = |topic: &str, queue: u32| store.queue(topic, queue).is_some();
        queues.retain(|(name, queue)| {
            topics.get(name).is_some_and(|topic| *queue < topic.queues() || has_queue(name, *queue))
        });
        if lease_ms > 0 && !queues.is_empty() {
            if self.is_limited_by_expired_locks(queues.len()) {
                // Expired locks are removed only when a command advances the lock clock.
                self.propose_lock_change(holder, Vec::new(), 0).await?;
            }
            self.enforce_lock_limit(holder.group, &mut queues)?;
        }
        let mut granted = Vec::new();
        // The size of a command is limited, so large requests are split.
        while !queues.is_empty() {
            let rest = queues.split_off(queues.len().min(QUEUES_PER_LOCK_COMMAND_MAX));
            granted.extend(
                self.propose_lock_change(holder, std::mem::replace(&mut queues, rest), lease_ms).await?,
            );
        }
        Ok(granted)
    }

    /// Proposes one command that locks `queues` for `lease_ms`, or unlocks them if it is 0. Returns the granted locks' queues.
    async fn propose_lock_change(
        &self,
        LockHolder { group, client_id }: LockHolder<'_>,
        queues: Vec<TopicQueue>,
        lease_ms: i64,
    ) -> Result<Vec<TopicQueue>, Error> {
        // Invariant 9: `now_ms` comes from this leader's lock clock, so the command must not be appended in any other term.
        let leadership = Leadership::current(&self.replica)?;
        let now_ms = self.clock.now_ms(leadership.term(), &self.replica.state().locks);
        let group = group.to_owned();
        let client_id = client_id.to_owned();
        let request = QueueLockRequest { group, client_id, queues, now_ms, lease_ms };
        leadership
            .write(Entry::command::<Locks>(Purpose::Consumption, &request)?)
            .result_in_time::<Locks>()
            .await
    }

    /// Returns true if the table has no room for `wanted` more locks, although no lock was taken or renewed for a whole lease.
    fn is_limited_by_expired_locks(&self, wanted: usize) -> bool {
        let locks = &self.replica.state().locks;
        let idle_ms = self.clock.now_ms(self.replica.role().term, locks) - locks.clock_ms();
        idle_ms >= QUEUE_LOCK_LEASE.as_millis() as i64 && locks.count() + wanted > self.max
    }

    /// Enforces the limit on the number of locks. If the request could take the total above `self.max`, `queues` is reduced to
    /// the renewals, that is, the queues that the group has already locked. Fails if none remain.
    fn enforce_lock_limit(&self, group: &str, queues: &mut Vec<TopicQueue>) -> Result<(), Error> {
        let locks = &self.replica.state().locks;
        if locks.count() + queues.len() <= self.max {
            return Ok(());
        }
        let held = locks.of_group(group);
        let held: HashSet<_> = held.iter().map(|lock| (lock.topic.as_str(), lock.queue_id)).collect();
        queues.retain(|(topic, queue_id)| held.contains(&(topic.as_str(), *queue_id)));
        if queues.is_empty() { Err(LimitReached::Locks(self.max).into()) } else { Ok(()) }
    }
}

/// Checks the names in a lock request and its number of queues.
pub fn check_lock_request(
    LockHolder { group, client_id }: LockHolder<'_>,
    queues: usize,
) -> Result<(), Error> {
    validate_group(group)?;
    if client_id.is_empty() || client_id.len() > CLIENT_ID_LEN_MAX {
        return Err(Error::ClientId(client_id.len()));
    }
    if queues > QUEUES_PER_LOCK_REQUEST_MAX {
        return Err(Error::TooManyQueuesInRequest { queues, max: QUEUES_PER_LOCK_REQUEST_MAX });
    }
    Ok(())
}

/// The clock by which locks expire. When a leader first reads it in a term, the clock continues from the latest time
/// recorded in the replicated lock table. From then on it follows this member's monotonic clock.
#[derive(Default)]
struct LockClock(Mutex<Option<ClockAnchor>>);

/// The starting point of the lock clock in `term`: it read `base_ms` at the instant `at`.
#[derive(Clone, Copy)]
struct ClockAnchor {
    term: u64,
    base_ms: i64,
    at: Instant,
}

impl LockClock {
    /// Returns the time by which leases expire. In each term, it starts at the time recorded in `locks` and advances with the
    /// monotonic clock.
    fn now_ms(&self, term: u64, locks: &Locks) -> i64 {
        let mut anchor = self.0.lock();
        let now = Instant::now();
        let ClockAnchor { base_ms, at, .. } = match *anchor {
            Some(anchor) if anchor.term == term => anchor,
            _ => *anchor.insert(ClockAnchor { term, base_ms: locks.clock_ms(), at: now }),
        };
        base_ms.saturating_add(i64::try_from(now.duration_since(at).as_millis()).unwrap_or(i64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use raftmq_raft::Table as _;

    use super::*;
    use crate::state::{Topic, TopicCommand};
    use crate::tests::start_single_member;

    #[tokio::test]
    async fn expired_locks_in_a_full_table_make_room() {
        let dir = tempfile::tempdir().unwrap();
        let replica = start_single_member(dir.path()).await;
        replica.state().topics.apply(TopicCommand::Put(Topic::new("t", 1, 6))).unwrap();
        let locks = QueueLockManager { max: 1, ..QueueLockManager::new(replica.clone(), &Limits::default()) };
        let queues = vec![("t".to_owned(), 0)];
        let first = LockHolder { group: "first", client_id: "c" };
        let second = LockHolder { group: "second", ..first };
        assert_eq!(locks.lock(first, queues.clone()).await.unwrap(), queues);
        assert!(!locks.is_limited_by_expired_locks(1));
        assert_eq!(
            locks.lock(second, queues.clone()).await.unwrap_err(),
            Error::from(LimitReached::Locks(1))
        );

        locks.clock.0.lock().as_mut().unwrap().base_ms += 2 * QUEUE_LOCK_LEASE.as_millis() as i64;
        assert!(locks.is_limited_by_expired_locks(1) && !locks.is_limited_by_expired_locks(0));
        assert_eq!(locks.lock(second, queues.clone()).await.unwrap(), queues);
        assert_eq!(replica.state().locks.count(), 1);
        replica.group().shutdown().await;
    }

    #[test]
    fn new_leader_continues_lock_clock_of_group() {
        let (clock, table) = (LockClock::default(), Locks::default());
        let first = clock.now_ms(1, &table);
        assert!((0..60_000).contains(&first), "{first}");
        let queues = vec![("t".to_owned(), 0)];
        let locks = QueueLockRequest {
            group: "g".into(),
            client_id: "c".into(),
            queues,
            now_ms: 5_000_000,
            lease_ms: 60_000,
        };
        table.apply(locks).unwrap();
        assert!(clock.now_ms(1, &table) < 60_000, "within a term the clock follows the monotonic time only");
        let later = clock.now_ms(2, &table);
        assert!((5_000_000..5_060_000).contains(&later), "{later}");
    }

    #[test]
    fn invalid_lock_requests_are_refused() {
        let good = LockHolder { group: "g", client_id: "c" };
        assert_eq!(check_lock_request(good, QUEUES_PER_LOCK_REQUEST_MAX), Ok(()));
        let long = "c".repeat(CLIENT_ID_LEN_MAX + 1);
        assert_eq!(check_lock_request(LockHolder { client_id: "", ..good }, 1), Err(Error::ClientId(0)));
        assert_eq!(check_lock_request(LockHolder { client_id: &long, ..good }, 1), Err(Error::ClientId(256)));
        assert!(matches!(check_lock_request(LockHolder { group: "a b", ..good }, 1), Err(Error::Name(_))));
        assert!(matches!(
            check_lock_request(good, QUEUES_PER_LOCK_REQUEST_MAX + 1),
            Err(Error::TooManyQueuesInRequest { .. })
        ));
    }
}
