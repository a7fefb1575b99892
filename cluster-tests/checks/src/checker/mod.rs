//! Compares the acknowledgements of a run with the messages that the cluster has stored.
//!
//! The [`Checker`] gets the history of all sends and every message of every queue in the order of their offsets, and reports
//! violations of these rules:
//!
//! 1. Every acknowledged message is at the acknowledged queue offset and physical offset.
//! 2. Every message has exactly the body that was sent, and is in the queue to which it was sent.
//! 3. The offsets of a queue run without gaps from zero, or from the first message that has not expired, to the queue's end.
//!    All acknowledged messages lie within them.
//! 4. Messages of one producer that were acknowledged one after the other have increasing queue offsets.
//! 5. Every stored message was sent.
//! 6. Besides its acknowledged copy, a message has at most one copy per send attempt with an unknown outcome.
//!
//! [`check_consumption`] checks the deliveries to consumers, [`DelayChecker`] delayed messages, and [`check_crashes`] consumers
//! that crash.
//!
//! These functions do no input or output, and do not depend on the way in which the messages were sent or read.

mod consumption;
mod crashes;
mod delay_checker;
mod violation;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use consumption::{ConsumptionRules, check_consumption, unconsumed_count};
pub use crashes::{Crash, QueueTakeover, check_crashes};
pub use delay_checker::{DelayChecker, Lateness};
pub use violation::{Verdict, Violation};

use crate::body::MessageStamp;
use crate::history::{Ack, SendHistory};

/// A message that was read from a queue.
#[derive(Debug, Clone, Copy)]
pub struct StoredMessage<'a> {
    pub queue: u32,
    pub queue_offset: u64,
    pub physical_offset: u64,
    pub body: &'a [u8],
}

/// Compares the producers' record of their sends with the stored messages, which the caller passes in one by one.
#[derive(Debug)]
pub struct Checker<'h> {
    history: &'h SendHistory,
    /// The stored copies of each message, by producer and sequence number.
    found: Vec<Vec<StoredCopies>>,
    /// The next expected offset of each queue.
    next: BTreeMap<u32, u64>,
    verdict: Verdict,
}

/// The stored copies of one message.
#[derive(Debug, Clone, Copy, Default)]
struct StoredCopies {
    /// True if a copy is at the acknowledged offset.
    in_place: bool,
    /// The number of copies at other offsets.
    elsewhere: u32,
}

impl<'h> Checker<'h> {
    /// Creates a checker, and checks that the acknowledged messages of each producer have increasing queue offsets.
    pub fn new(history: &'h SendHistory) -> Self {
        let copies = history
            .producers
            .iter()
            .map(|producer| vec![StoredCopies::default(); producer.messages.len()])
            .collect();
        let verdict = Verdict { acknowledged: history.acknowledged_count(), ..Verdict::default() };
        let mut checker = Self { history, found: copies, next: BTreeMap::new(), verdict };
        checker.check_order();
        checker
    }

    /// Starts checking a queue whose first offset is `min_offset`.
    pub fn begin_queue(&mut self, queue: u32, min_offset: u64) {
        if min_offset != self.history.first_offset(queue) {
            self.verdict.add(Violation::BeginsLate { queue, min_offset });
        }
        self.next.insert(queue, min_offset);
    }

    /// Checks the next message of a queue.
    pub fn check_message(&mut self, message: &StoredMessage<'_>) {
        self.verdict.read += 1;
        let next = self.next.entry(message.queue).or_insert(0);
        if message.queue_offset != *next {
            let StoredMessage { queue, queue_offset, .. } = *message;
            self.verdict.add(Violation::Hole { queue, expected: *next, found: queue_offset });
        }
        *next = message.queue_offset + 1;
        self.check_content(message);
    }

    /// Finishes checking a queue whose next message will get the offset `max_offset`.
    pub fn finish_queue(&mut self, queue: u32, max_offset: u64) {
        let next = self.next.get(&queue).copied().unwrap_or(0);
        if next != max_offset {
            self.verdict.add(Violation::EndsElsewhere { queue, read_to: next, max_offset });
        }
    }

    /// Adds a violation for each message that is missing or has too many copies, and returns the verdict. Call it after all
    /// queues have been read.
    pub fn finish(mut self) -> Verdict {
        for (producer, (sent, copies)) in self.history.producers.iter().zip(&self.found).enumerate() {
            for (sequence, (sent, copies)) in sent.messages.iter().zip(copies).enumerate() {
                let queue = self.history.producers[producer].queue;
                let is_retained = |ack: &Ack| ack.queue_offset >= self.history.first_offset(queue);
                if let Some(ack) = sent.ack.filter(|ack| !copies.in_place && is_retained(ack)) {
                    self.verdict.add(Violation::Lost {
                        producer,
                        sequence,
                        queue,
                        queue_offset: ack.queue_offset,
                    });
                }
                self.verdict.extra_copies += u64::from(copies.elsewhere);
                if copies.elsewhere > self.history.extra_copies_max(sent) {
                    let (copies, unknown) = (copies.elsewhere, sent.unknown_tries);
                    self.verdict.add(Violation::Repeated { producer, sequence, copies, unknown });
                }
            }
        }
        self.verdict
    }

    /// Checks that the queue offsets of each producer's acknowledged messages increase in the order of sending.
    fn check_order(&mut self) {
        for (producer, sent) in self.history.producers.iter().enumerate() {
            let mut previous: Option<(usize, Ack)> = None;
            let acks = sent.messages.iter().enumerate().filter_map(|(n, sent)| Some((n, sent.ack?)));
            for (sequence, ack) in acks {
                if let Some((earlier, earlier_ack)) = previous
                    && earlier_ack.queue_offset >= ack.queue_offset
                {
                    self.verdict.add(Violation::OutOfOrder {
                        producer,
                        earlier,
                        earlier_offset: earlier_ack.queue_offset,
                        later: sequence,
                        later_offset: ack.queue_offset,
                    });
                }
                previous = Some((sequence, ack));
            }
        }
    }

    /// Identifies the message, and checks that it is in the right queue with the right body.
    fn check_content(&mut self, message: &StoredMessage<'_>) {
        let StoredMessage { queue, queue_offset, .. } = *message;
        let unknown = Violation::NeverSent { queue, queue_offset, body_bytes: message.body.len() };
        let Some(stamp) = MessageStamp::parse(message.body).filter(|stamp| stamp.run == self.history.run)
        else {
            return self.verdict.add(unknown);
        };
        let (producer, sequence) = (stamp.producer as usize, stamp.sequence as usize);
        let Some(sent) =
            self.history.producers.get(producer).and_then(|producer| producer.messages.get(sequence))
        else {
            return self.verdict.add(unknown);
        };
        let sent_stamp = MessageStamp { sent_us: sent.sent_us, ..stamp };
        if sent_stamp.body(self.history.body_bytes) != message.body {
            return self.verdict.add(Violation::Changed { producer, sequence, queue, queue_offset });
        }
        let expected_queue = self.history.producers[producer].queue;
        if expected_queue != queue {
            return self.verdict.add(Violation::WrongQueue {
                producer,
                sequence,
                expected: expected_queue,
                queue,
                queue_offset,
            });
        }
        let copies = &mut self.found[producer][sequence];
        match sent.ack {
            Some(ack) if ack.queue_offset == queue_offset && !copies.in_place => {
                copies.in_place = true;
                if ack.physical_offset != message.physical_offset {
                    let (acknowledged, found) = (ack.physical_offset, message.physical_offset);
                    self.verdict.add(Violation::Moved { producer, sequence, queue, acknowledged, found });
                }
            }
            _ => copies.elsewhere += 1,
        }
    }
}
