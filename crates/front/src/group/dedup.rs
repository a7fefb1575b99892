//! Distinguishes retried sends from messages that were sent twice on purpose.
//!
//! Official clients retry a send if the answer reports a failure, does not arrive within seconds, or is lost with the connection.
//! All attempts come from the same producer group of the same client, within the send's timeout. An identical message is
//! therefore intentional if it arrives after that timeout or from another producer. It is also intentional if it arrives over the
//! same connection after the producer received the first answer in time. Any other identical message counts as a retry.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use raftmq_broker::clients::accepting_broker;
use raftmq_broker::limits::MESSAGE_VISIBILITY_WAIT_MAX;
use raftmq_broker::produce::send::{SendTimes, StoredDuplicate};
use raftmq_world::RecentMap;
use raftmq_world::hash::hash_of;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use crate::group::producer_groups::ProducerGroups;
use crate::limits::{CLIENT_RETRY_DELAY_MIN, DUPLICATE_REPLIES_MAX, LATE_REPLY_THRESHOLD, SEND_RETRY_WINDOW};
use crate::network::channel::Channel;
use crate::network::connections::Connections;

/// Tracks which sends this member has answered, in order to decide whether an identical send is a retry.
#[derive(Debug)]
pub(crate) struct SendDedup {
    /// Striped locks, selected by the hash of a message's unique key. A lock is held from the start of the search for a duplicate
    /// until the send is answered as a retry or submitted to the log.
    key_locks: [tokio::sync::Mutex<()>; 64],
    /// The sends of all messages stored before this physical offset have been answered.
    answered_until: AtomicU64,
    /// Recent answers to retries, by the physical offset of the stored message that each answer referred to.
    duplicate_replies: Mutex<RecentMap<u64, DuplicateReply, DUPLICATE_REPLIES_MAX>>,
    pub(crate) producer_groups: ProducerGroups,
}

/// An answer to a retried send whose message was already stored.
#[derive(Clone, Copy, Debug)]
struct DuplicateReply {
    /// Id of the connection over which the answer was sent.
    connection: u64,
    send_times: SendTimes,
    /// Time of the answer, in ms since the epoch.
    replied_at_ms: i64,
}

/// An incoming send that might be a duplicate of a stored message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DuplicateCandidate {
    send_times: SendTimes,
    /// Hash of the name of the send's producer group.
    group: u64,
    /// The value of `SendDedup::answered_until` when this send arrived.
    answered_until: u64,
}

impl Default for SendDedup {
    fn default() -> Self {
        Self {
            key_locks: [(); 64].map(|()| Default::default()),
            answered_until: AtomicU64::new(0),
            duplicate_replies: Mutex::default(),
            producer_groups: ProducerGroups::default(),
        }
    }
}

impl SendDedup {
    /// Creates a candidate from a send that has just arrived. `group` is the hash of its producer group.
    pub(crate) fn new_candidate(&self, send_times: SendTimes, group: u64) -> DuplicateCandidate {
        DuplicateCandidate { send_times, group, answered_until: self.answered_until.load(Ordering::Acquire) }
    }

    /// Locks a message key, so that only one task at a time searches for its duplicates. Returns `None` on a timeout.
    pub(crate) async fn lock_key(&self, key: Option<&str>) -> Option<MutexGuard<'_, ()>> {
        let slot = hash_of(key) as usize % self.key_locks.len();
        timeout(MESSAGE_VISIBILITY_WAIT_MAX, self.key_locks[slot].lock()).await.ok()
    }

    /// Records that all sends stored before the physical offset `end` are answered now.
    pub(crate) fn record_answered_until(&self, end: u64) {
        self.answered_until.fetch_max(end, Ordering::AcqRel);
    }

    /// Records that the retry `candidate` is being answered over `channel` with the message stored at `physical_offset`.
    pub(crate) fn record_duplicate_reply(
        &self,
        physical_offset: u64,
        channel: &Channel,
        candidate: &DuplicateCandidate,
        now_ms: i64,
    ) {
        let answer = DuplicateReply {
            connection: channel.id,
            send_times: candidate.send_times,
            replied_at_ms: now_ms,
        };
        self.duplicate_replies.lock().insert(physical_offset, answer);
    }

    /// Returns true if `candidate` is a deliberate repeat of the stored message `earlier`, and false if it is a retry.
    pub(crate) fn is_intentional(
        &self,
        earlier: &StoredDuplicate,
        channel: &Channel,
        connections: &Connections,
        candidate: &DuplicateCandidate,
    ) -> bool {
        let Some(physical_offset) = earlier.positions.first().map(|position| position.physical_offset) else {
            return false;
        };
        let is_from_other = earlier.born_host != channel.peer
            && self.is_from_other_producer(earlier, physical_offset, channel, connections, candidate);
        if is_from_other || !may_be_same_send(earlier.send_times, candidate.send_times) {
            return true;
        }
        let earlier_reply = self
            .duplicate_replies
            .lock()
            .get(&physical_offset)
            .copied()
            .filter(|answer| answer.connection == channel.id);
        if !channel.has_received_reply(
            earlier_reply.map_or(earlier.send_times, |answer| answer.send_times).received_ms,
        ) {
            return false;
        }
        match earlier_reply {
            Some(answer) => {
                let is_in_time =
                    answer.replied_at_ms - answer.send_times.received_ms < as_ms(LATE_REPLY_THRESHOLD);
                let is_answered = answer.replied_at_ms <= candidate.send_times.received_ms;
                had_reply(answer.send_times, candidate.send_times, is_in_time && is_answered)
            }
            None => {
                earlier.born_host == channel.peer
                    && channel.has_timely_reply(physical_offset)
                    && had_reply(
                        earlier.send_times,
                        candidate.send_times,
                        physical_offset < candidate.answered_until,
                    )
            }
        }
    }

    /// Returns true if the stored message came from a different client or producer group than `candidate`. Called only if the two
    /// arrived over different connections.
    fn is_from_other_producer(
        &self,
        earlier: &StoredDuplicate,
        physical_offset: u64,
        channel: &Channel,
        connections: &Connections,
        candidate: &DuplicateCandidate,
    ) -> bool {
        let before = earlier.born_host;
        let now = channel.peer;
        // An official client has one connection per broker address, and gives up on it only after a request has timed out. So two
        // sends over two open connections, made too close together for a timeout, come from two different clients.
        let are_both_connected = || {
            let apart_ms = distance_ms(earlier.send_times.born_ms, candidate.send_times.born_ms);
            // A send that has waited for a leader can be handled after its connection has ended, and after its own retry.
            accepting_broker(channel.id) == 0
                && !channel.is_closed()
                && apart_ms < as_ms(CLIENT_RETRY_DELAY_MIN)
                && connections.has_timely_reply(before, physical_offset)
        };
        before.ip().to_canonical() != now.ip().to_canonical()
            || self.producer_groups.is_from_other_group(physical_offset, before, candidate.group)
            || are_both_connected()
    }
}

fn as_ms(duration: std::time::Duration) -> i64 {
    // The conversion is lossless, as the durations are a few seconds long.
    duration.as_millis() as i64
}

fn distance_ms(one_ms: i64, other_ms: i64) -> i64 {
    one_ms.saturating_sub(other_ms).saturating_abs()
}

/// Returns true if two sends are less than `SEND_RETRY_WINDOW` apart, and so could be attempts of the same send. Their born
/// timestamps are compared. If these are equal, as in the Java client's asynchronous retries, their arrival times are compared.
fn may_be_same_send(first: SendTimes, second: SendTimes) -> bool {
    let apart_ms = match distance_ms(first.born_ms, second.born_ms) {
        0 => distance_ms(first.received_ms, second.received_ms),
        made_apart_ms => made_apart_ms,
    };
    apart_ms < as_ms(SEND_RETRY_WINDOW)
}

/// Returns true if the second send cannot be due to a timeout of the first: either it was made too soon for that, or the producer
/// had received the first answer. `is_answered` is true if that answer was sent in time and before the second send arrived.
fn had_reply(first: SendTimes, second: SendTimes, is_answered: bool) -> bool {
    // The absolute difference is used, because sends from several threads can arrive in a different order than they were made.
    let apart_ms = distance_ms(first.born_ms, second.born_ms);
    // A send's transit time is its arrival time minus its born timestamp. Subtracting two transit times cancels the offset of the
    // producer's clock. If one send was delayed much more than the other, the first answer might have been delayed too.
    let delayed_ms = distance_ms(first.transit_ms(), second.transit_ms());
    apart_ms < as_ms(CLIENT_RETRY_DELAY_MIN) || is_answered && delayed_ms < as_ms(LATE_REPLY_THRESHOLD)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_of_send_arrive_within_its_timeout() {
        let send_times = |born_ms, received_ms| SendTimes { born_ms, received_ms };
        let first = send_times(1000, 1000);
        for (case, second, expected) in [
            ("after two timeouts", send_times(7000, 7000), true),
            ("held up by a member that hung", send_times(4000, 60_000), true),
            ("the next of a job that runs every 20 s", send_times(21_000, 21_000), false),
            ("the same request, at once", send_times(1000, 1500), true),
            ("the same request, much later", send_times(1000, 21_000), false),
        ] {
            assert_eq!(may_be_same_send(first, second), expected, "{case}");
        }
    }

    #[test]
    fn second_send_after_reply_is_intentional() {
        let send_times = |born_ms, received_ms| SendTimes { born_ms, received_ms };
        // The producer's clock is an hour behind.
        let first = send_times(0, 3_600_000);
        for (case, second, is_answered, expected) in [
            ("at once", send_times(1, 3_600_001), false, true),
            ("after the answer", send_times(10_000, 3_610_000), true, true),
            ("after a long wait without one", send_times(3000, 3_603_000), false, false),
            ("at the same time", send_times(-1, 3_600_002), true, true),
            ("made long before the first", send_times(-3000, 3_600_002), true, false),
        ] {
            assert_eq!(had_reply(first, second, is_answered), expected, "{case}");
        }
        // The member hung for 5 s, and the producer timed out and retried after 3 s. The member answered the first send just
        // before it read the retry, but that was too late for the producer.
        assert!(!had_reply(send_times(0, 3_605_000), send_times(3000, 3_605_010), true));
        // The retry took 5 s longer in transit than the first send, so the network stalled and might have held up the answer too.
        assert!(!had_reply(first, send_times(3000, 3_608_000), true));
    }
}
