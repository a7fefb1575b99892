//! Violations of the checkers' rules, and the result of a check. The numbered rules are listed at the top of `mod.rs`,
//! `consumption.rs`, `delay_checker.rs` and `crashes.rs`.

use std::fmt;

/// Only this many violations are listed; further ones are counted.
const REPORTED_VIOLATIONS_MAX: usize = 20;

/// A violation of one of the checkers' rules, such as a lost message. Producer and sequence number identify the message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// Rule 1: an acknowledged message is missing at its queue offset.
    #[error(
        "lost: message {sequence} of producer {producer} is not at offset {queue_offset} of queue {queue}"
    )]
    Lost { producer: usize, sequence: usize, queue: u32, queue_offset: u64 },
    /// Rule 1: a message is not at the physical offset in its acknowledgement.
    #[error(
        "moved: message {sequence} of producer {producer} in queue {queue} was acknowledged at physical offset \
         {acknowledged} and is at {found}"
    )]
    Moved { producer: usize, sequence: usize, queue: u32, acknowledged: u64, found: u64 },
    /// Rule 2: a message's body differs from the one that was sent.
    #[error(
        "changed: message {sequence} of producer {producer}, at offset {queue_offset} of queue {queue}, differs from the sent one"
    )]
    Changed { producer: usize, sequence: usize, queue: u32, queue_offset: u64 },
    /// Rule 2: a message is not in the queue to which it was sent.
    #[error(
        "wrong queue: message {sequence} of producer {producer} was sent to queue {expected} and is at offset {queue_offset} \
         of queue {queue}"
    )]
    WrongQueue { producer: usize, sequence: usize, expected: u32, queue: u32, queue_offset: u64 },
    /// Rule 3: the offsets of a queue have a gap.
    #[error("hole: queue {queue} has offset {found} where {expected} was expected")]
    Hole { queue: u32, expected: u64, found: u64 },
    /// Rule 3: the first messages of a queue are missing.
    #[error("queue {queue} begins at offset {min_offset}, although no message has expired")]
    BeginsLate { queue: u32, min_offset: u64 },
    /// Rule 3: the end offset that a queue reports is not the offset after its last message.
    #[error("queue {queue} was read up to offset {read_to} but reports {max_offset} as its end")]
    EndsElsewhere { queue: u32, read_to: u64, max_offset: u64 },
    /// Rule 4: a later message of a producer got a smaller queue offset.
    #[error(
        "out of order: producer {producer} got offset {earlier_offset} for message {earlier} and then \
         {later_offset} for message {later}"
    )]
    OutOfOrder { producer: usize, earlier: usize, earlier_offset: u64, later: usize, later_offset: u64 },
    /// Rule 5: a message is stored that no producer has sent.
    #[error("never sent: a body of {body_bytes} bytes at offset {queue_offset} of queue {queue}")]
    NeverSent { queue: u32, queue_offset: u64, body_bytes: usize },
    /// Rule 6: a message has more extra copies than its send attempts with an unknown outcome can explain.
    #[error(
        "repeated: message {sequence} of producer {producer} has {copies} copies at other offsets, with {unknown} \
         tries of unknown outcome"
    )]
    Repeated { producer: usize, sequence: usize, copies: u32, unknown: u32 },
    /// Rule 7: an acknowledged message was not consumed.
    #[error(
        "not consumed: message {sequence} of producer {producer}, at offset {queue_offset} of queue {queue}"
    )]
    NotConsumed { producer: usize, sequence: usize, queue: u32, queue_offset: u64 },
    /// Rule 8: a message was delivered more often than the faults and the changes of consumers explain.
    #[error(
        "consumed again {copies} times with {disturbances} faults and consumer changes: offset {queue_offset} of \
         queue {queue}"
    )]
    ConsumedAgain { queue: u32, queue_offset: u64, copies: u32, disturbances: u32 },
    /// Rule 8: more messages were delivered again than the faults and the changes of consumers explain.
    #[error(
        "{copies} messages consumed again, but {disturbances} faults and consumer changes explain only {allowed}"
    )]
    TooManyCopies { copies: u64, allowed: u64, disturbances: u32 },
    /// Rule 9: two messages of an ordered queue were processed at the same time.
    #[error(
        "concurrent: member {member} began with offset {queue_offset} of queue {queue} while member {other} processed \
         offset {other_offset}"
    )]
    AtOnce { queue: u32, queue_offset: u64, member: u32, other_offset: u64, other: u32 },
    /// Rule 10: a message of an ordered queue was delivered before an earlier one.
    #[error("skipped: member {member} got offset {found} of queue {queue} before {expected} was delivered")]
    Skipped { queue: u32, member: u32, expected: u64, found: u64 },
    /// Rule 11: a delayed message did not arrive.
    #[error(
        "undelivered: message {sequence} of producer {producer} was acknowledged and is in no queue of its topic"
    )]
    Undelivered { producer: usize, sequence: usize },
    /// Rule 12: a delayed message arrived too early.
    #[error("early: message {sequence} of producer {producer} was stored {early_ms} ms before it was due")]
    Early { producer: usize, sequence: usize, early_ms: u64 },
    /// Rule 13: a queue was taken over before a crashed consumer's lock had expired.
    #[error(
        "queue {queue} was taken over only {after_ms} ms after the last message of member {member}, which held its lock"
    )]
    TakenOverEarly { queue: u32, member: u32, after_ms: u64 },
}

/// The result of comparing sent messages with stored or delivered ones.
#[derive(Debug, Clone, Default)]
pub struct Verdict {
    /// The number of acknowledged messages.
    pub acknowledged: u64,
    /// The number of messages that were read.
    pub read: u64,
    /// The number of additional copies of messages, from send attempts with an unknown outcome or from repeated deliveries.
    pub extra_copies: u64,
    /// The total number of violations, including those that are not listed in `violations`.
    pub violation_count: u64,
    /// The first violations, at most `REPORTED_VIOLATIONS_MAX`.
    pub violations: Vec<Violation>,
}

impl Verdict {
    pub(super) fn add(&mut self, violation: Violation) {
        self.violation_count += 1;
        if self.violations.len() < REPORTED_VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    /// Returns true if no rule was violated.
    pub fn is_clean(&self) -> bool {
        self.violation_count == 0
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, read, extra_copies, violation_count: breaches, violations: listed } = self;
        write!(
            f,
            "{acknowledged} acknowledged, {read} read back, {extra_copies} extra copies, {breaches} violations"
        )?;
        listed.iter().try_for_each(|violation| write!(f, "\n  {violation}"))?;
        let unreported = breaches - listed.len() as u64;
        if unreported > 0 { write!(f, "\n  and {unreported} more") } else { Ok(()) }
    }
}
