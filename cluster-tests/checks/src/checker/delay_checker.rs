//! Checks the delivery of delayed messages:
//!
//! 11. Every acknowledged message is in its topic once it is due.
//! 12. No message is in its topic before its delay has passed since it was first sent.
//!
//! A message may have additional copies only from send attempts with an unknown outcome. Its position does not matter,
//! because the acknowledgement contains the position in the system topic where the message waited, not its final position.

use std::time::Duration;

use super::{Verdict, Violation};
use crate::body::MessageStamp;
use crate::history::{ProducerHistory, SendHistory};

/// Checks the messages of a topic to which delayed messages were sent. The caller passes every message of the topic.
#[derive(Debug)]
pub struct DelayChecker<'h> {
    history: &'h SendHistory,
    delay_ms: u64,
    /// The lateness of each acknowledged message, in ms.
    late_ms: Vec<u64>,
    /// The number of copies of each message, by producer and sequence number.
    copies: Vec<Vec<u32>>,
    verdict: Verdict,
}

/// The lateness of delayed messages: the time from acknowledgement to delivery, minus the requested delay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lateness {
    /// The median lateness of all messages, in ms.
    pub median_ms: u64,
    /// The largest lateness of a message, in ms.
    pub max_ms: u64,
}

impl<'h> DelayChecker<'h> {
    /// Creates a checker for messages that were sent with this delay.
    pub fn new(history: &'h SendHistory, delay: Duration) -> Self {
        let copies = history.producers.iter().map(|producer| vec![0; producer.messages.len()]).collect();
        let verdict = Verdict { acknowledged: history.acknowledged_count(), ..Verdict::default() };
        let delay_ms = delay.as_millis() as u64;
        Self { history, delay_ms, late_ms: Vec::new(), copies, verdict }
    }

    /// Checks the next message of a queue. `stored_ms` is the time at which it was stored in its topic, in ms since the Unix
    /// epoch.
    pub fn check_message(&mut self, queue: u32, queue_offset: u64, body: &[u8], stored_ms: u64) {
        self.verdict.read += 1;
        let stamp = MessageStamp::parse(body)
            .filter(|stamp| stamp.run == self.history.run && stamp.body(self.history.body_bytes) == body);
        let copies = stamp.and_then(|stamp| {
            let producer_copies = self.copies.get_mut(stamp.producer as usize)?;
            Some((stamp, producer_copies.get_mut(stamp.sequence as usize)?))
        });
        let Some((stamp, copies)) = copies else {
            return self.verdict.add(Violation::NeverSent { queue, queue_offset, body_bytes: body.len() });
        };
        *copies += 1;
        let (producer, sequence) = (stamp.producer as usize, stamp.sequence as usize);
        let ProducerHistory { queue: expected_queue, messages } = &self.history.producers[producer];
        if *expected_queue != queue {
            self.verdict.add(Violation::WrongQueue {
                producer,
                sequence,
                expected: *expected_queue,
                queue,
                queue_offset,
            });
        }
        let sent = messages[sequence];
        // Brokers compute the due time from the message's arrival time, rounded down to whole ms.
        let due_ms = |since_us: u64| (self.history.began_us + since_us) / 1000 + self.delay_ms;
        let early_ms = due_ms(sent.sent_us).saturating_sub(stored_ms);
        if early_ms > 0 {
            self.verdict.add(Violation::Early { producer, sequence, early_ms });
        }
        self.late_ms.extend(sent.ack.map(|ack| stored_ms.saturating_sub(due_ms(ack.at_us))));
    }

    /// Returns the lateness of the delivered messages.
    pub fn lateness(&self) -> Lateness {
        let mut late_ms = self.late_ms.clone();
        late_ms.sort_unstable();
        let max_ms = late_ms.last().copied().unwrap_or(0);
        Lateness { median_ms: late_ms.get(late_ms.len() / 2).copied().unwrap_or(0), max_ms }
    }

    /// Returns the number of acknowledged messages that were not delivered yet.
    pub fn missing_count(&self) -> usize {
        let producers = self.history.producers.iter().zip(&self.copies);
        let messages = producers.flat_map(|(sent, copies)| sent.messages.iter().zip(copies));
        messages.filter(|(sent, copies)| sent.ack.is_some() && **copies == 0).count()
    }

    /// Adds a violation for each message that is missing or has too many copies, and returns the verdict.
    pub fn finish(mut self) -> Verdict {
        for (producer, (sent, copies)) in self.history.producers.iter().zip(&self.copies).enumerate() {
            for (sequence, (sent, copies)) in sent.messages.iter().zip(copies).enumerate() {
                let expected = u32::from(sent.ack.is_some());
                if *copies < expected {
                    self.verdict.add(Violation::Undelivered { producer, sequence });
                }
                let extra = copies.saturating_sub(expected);
                self.verdict.extra_copies += u64::from(extra);
                if extra > self.history.extra_copies_max(sent) {
                    let unknown = sent.unknown_tries;
                    self.verdict.add(Violation::Repeated { producer, sequence, copies: extra, unknown });
                }
            }
        }
        self.verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Ack, SentMessage};

    /// Returns a history with one producer for queue 2, which sent an acknowledged message and one with an unknown outcome.
    fn history() -> SendHistory {
        let ack = Ack { queue_offset: 5, physical_offset: 9, at_us: 3000 };
        let sent = |unknown_tries, ack| SentMessage { sent_us: 1, unknown_tries, unknown_sends: 0, ack };
        let messages = vec![sent(0, Some(ack)), sent(1, None)];
        let producers = vec![ProducerHistory { queue: 2, messages }];
        SendHistory {
            run: 7,
            began_us: 1_000_999,
            body_bytes: 40,
            producers,
            has_client_timeouts: false,
            first_offsets: [].into(),
        }
    }

    fn body(sequence: u64) -> Vec<u8> {
        MessageStamp { run: 7, producer: 0, sequence, sent_us: 1 }.body(40)
    }

    const MESSAGE_DELAY: Duration = Duration::from_millis(100);
    /// The time in ms at which the test messages are due: they were sent at 1001 ms, with a delay of 100 ms.
    const DUE_MS: u64 = 1101;

    /// Runs the checker over `messages`, each given as queue id, body and store time in ms, and returns the violations.
    fn violations(messages: &[(u32, Vec<u8>, u64)]) -> Vec<Violation> {
        let history = history();
        let mut checker = DelayChecker::new(&history, MESSAGE_DELAY);
        for (offset, (queue, body, at_ms)) in messages.iter().enumerate() {
            checker.check_message(*queue, offset as u64, body, *at_ms);
        }
        checker.finish().violations
    }

    #[test]
    fn each_message_arrives_once_and_unacknowledged_one_may() {
        assert_eq!(violations(&[(2, body(0), DUE_MS)]), []);
        assert_eq!(violations(&[(2, body(1), DUE_MS), (2, body(0), DUE_MS + 5)]), []);
        let twice =
            |sequence, unknown| Violation::Repeated { producer: 0, sequence, copies: 1 + unknown, unknown };
        assert_eq!(violations(&[(2, body(0), DUE_MS), (2, body(0), DUE_MS)]), [twice(0, 0)]);
        assert_eq!(
            violations(&[(2, body(0), DUE_MS), (2, body(1), DUE_MS), (2, body(1), DUE_MS)]),
            [twice(1, 1)]
        );
    }

    #[test]
    fn missing_early_misplaced_and_foreign_messages_are_reported() {
        assert_eq!(violations(&[]), [Violation::Undelivered { producer: 0, sequence: 0 }]);
        let early = Violation::Early { producer: 0, sequence: 0, early_ms: 1 };
        assert_eq!(violations(&[(2, body(0), DUE_MS - 1)]), [early]);
        let wrong =
            Violation::WrongQueue { producer: 0, sequence: 0, expected: 2, queue: 1, queue_offset: 0 };
        assert_eq!(violations(&[(1, body(0), DUE_MS)]), [wrong]);
        for strange in [body(2), vec![0; 40], body(0)[..39].to_vec()] {
            let body_bytes = strange.len();
            let never = Violation::NeverSent { queue: 2, queue_offset: 1, body_bytes };
            assert_eq!(violations(&[(2, body(0), DUE_MS), (2, strange, DUE_MS)]), [never]);
        }
    }

    #[test]
    fn missing_messages_are_counted() {
        let history = history();
        let mut checker = DelayChecker::new(&history, MESSAGE_DELAY);
        assert_eq!(checker.missing_count(), 1);
        checker.check_message(2, 0, &body(0), DUE_MS);
        assert_eq!(checker.missing_count(), 0);
    }

    #[test]
    fn lateness_counts_from_acknowledgement() {
        let history = history();
        let mut checker = DelayChecker::new(&history, MESSAGE_DELAY);
        // The message was sent at 1001 ms and acknowledged at 1003 ms (`began_us + at_us`, rounded down), so lateness counts from
        // `DUE_MS + 2`.
        for at_ms in [DUE_MS, DUE_MS + 2 + 7, DUE_MS + 2 + 40] {
            checker.check_message(2, 0, &body(0), at_ms);
        }
        assert_eq!(checker.lateness(), Lateness { median_ms: 7, max_ms: 40 });
    }
}
