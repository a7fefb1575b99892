//! Finds the leases whose answer may have been lost on its way to a push consumer.
//!
//! Such a consumer has one receive at a time for each of its assignments, and keeps its messages for as long as it lives. Its next
//! receive *confirms* the last one, unless that has failed or came over another connection.

use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::topic::pop_retry_topic;
use raftmq_world::hash::hash_of;
use raftmq_world::{Mutation, RecentMap};

use super::request::Receive;
use crate::state::{PopQueue, Pops, Receipt, short_id};

/// An unconfirmed lease lasts this much longer. A consumer that does have the message usually acknowledges it before.
pub(super) const UNCONFIRMED_LEASE_TIME: Duration = Duration::from_secs(20);
/// Another member measures the time since a failed receive, so it is too short by the time that its report took.
const TRANSIT_MAX_MS: i64 = 1000;
const ASSIGNMENTS_MAX: usize = 256 * 1024;

/// The deliveries for an assignment that may not have reached its consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unconfirmed {
    Nothing,
    /// Those within this time before now.
    Recent(Duration),
    /// The consumer has a new connection, and nothing is known about the one before.
    Unknown,
}

/// The time up to which each assignment's deliveries are confirmed, as far as the leader has seen in its term.
#[derive(Default)]
pub(super) struct Confirmations(Mutex<RecentMap<u64, i64, ASSIGNMENTS_MAX>>);

fn assignment_key(receive: &Receive) -> u64 {
    hash_of((&receive.client_id, &receive.group, &receive.topic, receive.queue_id))
}

impl Confirmations {
    pub(super) fn clear(&self) {
        *self.0.lock() = RecentMap::default();
    }

    pub(super) fn confirm(&self, receive: &Receive, now_ms: i64) {
        self.0.lock().insert(assignment_key(receive), now_ms);
    }

    /// Returns the unconfirmed leases. If no time of a confirmation is known, those are the leases of the last delivery.
    pub(super) fn doubted_leases(
        &self,
        pops: &Pops,
        receive: &Receive,
        unconfirmed: Unconfirmed,
        now_ms: i64,
    ) -> Vec<(PopQueue, Receipt)> {
        let confirmed_ms = || self.0.lock().get(&assignment_key(receive)).copied();
        let since_ms = match unconfirmed {
            _ if Mutation::KeepUnconfirmedLeases.is_on() => return Vec::new(),
            Unconfirmed::Nothing => return Vec::new(),
            Unconfirmed::Recent(time) => {
                let began_ms = now_ms.saturating_sub(time.as_millis() as i64 + TRANSIT_MAX_MS);
                Some(began_ms).max(confirmed_ms())
            }
            Unconfirmed::Unknown => confirmed_ms(),
        };
        let (owner, retry_topic) =
            (receive.client_id.as_deref().map(short_id), pop_retry_topic(&receive.group, &receive.topic));
        let mut queues = pops.of_group(&receive.group);
        queues.retain(|(topic, queue_id, _)| {
            *topic == retry_topic
                || *topic == receive.topic && receive.queue_id.is_none_or(|own| own == *queue_id)
        });
        let owned = || {
            let all = queues.iter().flat_map(|queue| queue.2.leases().map(move |lease| (queue, lease)));
            all.filter(|(_, lease)| lease.terms.ends_with_owner && lease.terms.owner == owner)
        };
        let since_ms = since_ms.or_else(|| owned().map(|(_, lease)| lease.terms.popped_ms).max());
        let mut doubted = Vec::new();
        for ((topic, queue_id, _), lease) in
            owned().filter(|(_, lease)| Some(lease.terms.popped_ms) >= since_ms)
        {
            let queue = PopQueue { group: receive.group.clone(), topic: topic.clone(), queue_id: *queue_id };
            doubted.extend(
                lease
                    .offsets()
                    .map(|offset| (queue.clone(), Receipt { offset, popped_ms: lease.terms.popped_ms })),
            );
        }
        doubted
    }
}
