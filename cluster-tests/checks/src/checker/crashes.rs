//! Checks consumers of an ordered group that crash without releasing their queue locks:
//!
//! 13. No other consumer gets a message of a queue that a crashed consumer had locked, until the lock can have expired.
//!
//! A consumer processes a queue for at most 30 s after it last renewed the lock, and brokers hold a lock for 60 s. So at least 30
//! s pass between its last message and the first one of the next consumer.

use super::{Verdict, Violation};
use crate::deliveries::Delivery;

/// The shortest time from a consumer's last message of a queue until its lock expires, in µs.
const QUEUE_LOCK_US_MIN: u64 = 30_000_000;

/// The crash of a consumer.
#[derive(Debug, Clone)]
pub struct Crash {
    /// The consumer's number, which is unique within the group.
    pub member: u32,
    /// The queues that were assigned to the consumer when it crashed.
    pub queues: Vec<u32>,
    /// Time of the crash, in µs since the start of the log of deliveries.
    pub at_us: u64,
}

/// The takeover of a queue by another consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueTakeover {
    pub queue: u32,
    /// The number of the crashed consumer that had the queue before.
    pub member: u32,
    /// Time from the crashed consumer's last message of this queue until the next consumer's first one, in µs.
    pub after_us: u64,
}

/// Returns the takeovers of queues after the given crashes, with a violation for each queue that was taken over before the
/// crashed consumer's lock can have expired. `deliveries` has all deliveries to the group, sorted by start time.
pub fn check_crashes(deliveries: &[Delivery], crashes: &[Crash]) -> (Vec<QueueTakeover>, Verdict) {
    let mut verdict = Verdict { read: deliveries.len() as u64, ..Verdict::default() };
    let held = crashes.iter().flat_map(|crash| crash.queues.iter().map(move |queue| (crash, *queue)));
    let takeovers: Vec<_> =
        held.filter_map(|(crash, queue)| find_takeover(deliveries, crash, queue)).collect();
    for QueueTakeover { queue, member, after_us } in &takeovers {
        if *after_us < QUEUE_LOCK_US_MIN {
            let (queue, member, after_ms) = (*queue, *member, *after_us / 1000);
            verdict.add(Violation::TakenOverEarly { queue, member, after_ms });
        }
    }
    (takeovers, verdict)
}

/// Finds the takeover of a queue after a crash. Returns `None` if the crashed consumer never got a message of the queue, had
/// lost the queue before, or nobody has taken it over.
fn find_takeover(deliveries: &[Delivery], crash: &Crash, queue: u32) -> Option<QueueTakeover> {
    let of_queue = deliveries.iter().filter(|delivery| delivery.queue == queue && !delivery.is_retry);
    let of_queue: Vec<_> = of_queue.collect();
    let last = of_queue.iter().rposition(|delivery| delivery.member == crash.member)?;
    let next = of_queue.get(last + 1).filter(|next| next.began_us > crash.at_us)?;
    let after_us = next.began_us.saturating_sub(of_queue[last].ended_us);
    Some(QueueTakeover { queue, member: crash.member, after_us })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    fn delivery(queue: u32, member: u32, began_us: u64) -> Delivery {
        let ended_us = began_us + 1;
        Delivery {
            member,
            queue,
            queue_offset: 0,
            stamp: None,
            reconsume_times: 0,
            is_retry: false,
            began_us,
            ended_us,
            consumed: true,
        }
    }

    #[test]
    fn queue_may_be_taken_over_only_after_lock_expires() {
        let crash = Crash { member: 1, queues: vec![3, 4, 5, 6], at_us: 10 * SECOND_US };
        let check = |seconds: u64| {
            let deliveries = [
                // Queue 4 was reassigned before the crash, the crashed consumer never got a message from queue 5, and nobody took
                // over queue 6. So only queue 3 has a takeover.
                delivery(4, 1, SECOND_US),
                delivery(4, 2, 2 * SECOND_US),
                delivery(5, 2, 3 * SECOND_US),
                delivery(6, 1, 4 * SECOND_US),
                delivery(3, 1, 9 * SECOND_US - 1),
                delivery(3, 2, (9 + seconds) * SECOND_US),
            ];
            check_crashes(&deliveries, std::slice::from_ref(&crash))
        };
        let (takeovers, verdict) = check(30);
        assert_eq!(takeovers, [QueueTakeover { queue: 3, member: 1, after_us: 30 * SECOND_US }]);
        assert!(verdict.is_clean());
        let early = Violation::TakenOverEarly { queue: 3, member: 1, after_ms: 29_000 };
        assert_eq!(check(29).1.violations, [early]);
    }
}
