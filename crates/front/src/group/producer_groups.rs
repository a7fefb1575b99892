//! Records which producer groups have recently sent from which address, because stored messages do not name their
//! producer group.
//!
//! A leader records only the sends that it serves itself. It does not know the producer groups of messages that another
//! leader has stored.

use std::net::SocketAddr;

use parking_lot::Mutex;
use raftmq_world::hash::{HashSet, hash_of};

use crate::limits::{PRODUCER_GROUP_EXPIRY, PRODUCER_GROUPS_MAX};

/// The producer groups of the clients that a leader serves.
#[derive(Debug, Default)]
pub(crate) struct ProducerGroups(Mutex<KnownSenders>);

/// Hashes of addresses, and of pairs of an address and a producer group that sends from it.
#[derive(Debug, Default)]
struct KnownSenders {
    term: u64,
    /// Producer groups are known for messages from this physical offset on.
    known_from_offset: u64,
    /// Time at which `recent` was last emptied, in ms since the process started. `PRODUCER_GROUP_EXPIRY` later, its hashes move
    /// to `older`, whose previous contents are dropped.
    recent_since_ms: u64,
    recent: HashSet<u64>,
    older: HashSet<u64>,
}

impl ProducerGroups {
    /// Records that a producer group sends from an address. `term` is the leader's term, and `log_end` the end of its log before
    /// that send. `group` is the hash of the producer group's name.
    pub(crate) fn record(&self, term: u64, log_end: u64, now_ms: u64, address: SocketAddr, group: u64) {
        let mut senders = self.0.lock();
        if senders.term != term || senders.recent.len() >= PRODUCER_GROUPS_MAX {
            *senders = KnownSenders {
                term,
                known_from_offset: log_end,
                recent_since_ms: now_ms,
                ..KnownSenders::default()
            };
        } else if now_ms.saturating_sub(senders.recent_since_ms) >= PRODUCER_GROUP_EXPIRY.as_millis() as u64 {
            senders.older = std::mem::take(&mut senders.recent);
            senders.recent_since_ms = now_ms;
        }
        senders.recent.extend([hash_of(address), hash_of((address, group))]);
    }

    /// Returns true if the message at this physical offset, which came from `address`, was certainly sent by another
    /// producer group.
    pub(crate) fn is_from_other_group(&self, physical_offset: u64, address: SocketAddr, group: u64) -> bool {
        let senders = self.0.lock();
        let has = |hash: u64| senders.recent.contains(&hash) || senders.older.contains(&hash);
        physical_offset >= senders.known_from_offset
            && has(hash_of(address))
            && !has(hash_of((address, group)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producer_groups_expire_and_are_reset_in_new_term() {
        let groups = ProducerGroups::default();
        let [first, second] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let kept_ms = PRODUCER_GROUP_EXPIRY.as_millis() as u64;
        groups.record(5, 100, 0, first, 7);
        assert!(!groups.is_from_other_group(100, first, 7) && groups.is_from_other_group(100, first, 8));
        assert!(!groups.is_from_other_group(99, first, 8), "another leader has stored it");
        assert!(!groups.is_from_other_group(100, second, 8), "nothing is known of that address");
        groups.record(5, 200, kept_ms, second, 7);
        assert!(groups.is_from_other_group(100, first, 8));
        groups.record(5, 300, 2 * kept_ms, second, 7);
        assert!(!groups.is_from_other_group(100, first, 8), "it was forgotten");
        groups.record(6, 400, 2 * kept_ms, second, 7);
        assert!(!groups.is_from_other_group(300, second, 8) && groups.is_from_other_group(400, second, 8));
    }
}
