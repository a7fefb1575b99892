//! Compares the deliveries to the consumers of a group with the sent messages:
//!
//! 7. Every acknowledged message that has not expired was consumed at the queue offset of its acknowledgement.
//! 8. A message is delivered once, and again only if it was not consumed. Each disturbance (a fault, or a consumer that
//!    joins or leaves) may cause another delivery of the messages whose offsets were not committed at that time. These are
//!    at most as many as were delivered within [`UNCOMMITTED_US_MAX`], and each is repeated at most once per reassignment.
//! 9. In an ordered group, only one message of a queue is being processed at a time.
//! 10. In an ordered group, the messages of a queue arrive in the order of their offsets, from the first one on and without
//!     gaps. A repetition starts at a message that was delivered before.
//!
//! Rules 2 and 5 of the parent module apply as well: every delivered message was sent, and its body is unchanged.

use std::collections::BTreeMap;

use super::{Verdict, Violation};
use crate::deliveries::Delivery;
use crate::history::SendHistory;

/// The longest time for which a consumer's progress can stay uncommitted, in µs. Consumers commit their offsets every 5 s, and a
/// fault may make two commits in a row fail.
const UNCOMMITTED_US_MAX: u64 = 15_000_000;
/// The most queue reassignments that one fault can cause: one while a new leader does not know all consumers yet, one when it
/// knows them, and one when the failed node returns.
const REASSIGNMENTS_PER_FAULT_MAX: u32 = 3;

/// The rules that apply to the deliveries to a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConsumptionRules {
    /// The number of faults, and of consumers that joined or left after the first message. Each of them may cause repeated
    /// deliveries.
    pub disturbances: u32,
    /// True for an ordered group, whose consumers must get the messages of a queue one at a time and in the order of their
    /// offsets.
    pub in_order: bool,
}

/// Checks the deliveries to one group, which must be sorted by start time. The group must have consumed every queue from its
/// first message on.
pub fn check_consumption(history: &SendHistory, deliveries: &[Delivery], rules: ConsumptionRules) -> Verdict {
    let read = deliveries.len() as u64;
    let mut verdict = Verdict { acknowledged: history.acknowledged_count(), read, ..Verdict::default() };
    check_sent(history, deliveries, &mut verdict);
    let offset_states = offset_states(deliveries);
    check_consumed(history, &offset_states, &mut verdict);
    check_copies(&offset_states, deliveries, rules.disturbances, &mut verdict);
    if rules.in_order {
        check_order(history, deliveries, &mut verdict);
    }
    verdict
}

/// Returns the number of acknowledged messages that were not consumed.
pub fn unconsumed_count(history: &SendHistory, deliveries: &[Delivery]) -> u64 {
    let mut verdict = Verdict::default();
    check_consumed(history, &offset_states(deliveries), &mut verdict);
    verdict.violation_count
}

/// The deliveries of the message at one queue offset.
#[derive(Default)]
struct OffsetState {
    /// The number of duplicate deliveries. A redelivery after the listener reported a failure does not count.
    copies: u32,
    consumed: bool,
    /// End of the last delivery, in µs.
    ended_us: u64,
}

/// Summarizes the deliveries by queue id and queue offset, ignoring those from the retry topic.
fn offset_states(deliveries: &[Delivery]) -> BTreeMap<(u32, u64), OffsetState> {
    let mut offset_states: BTreeMap<_, OffsetState> = BTreeMap::new();
    for delivery in deliveries.iter().filter(|delivery| !delivery.is_retry) {
        let state = offset_states.entry((delivery.queue, delivery.queue_offset)).or_default();
        state.copies += u32::from(state.consumed || state.ended_us > delivery.began_us);
        state.consumed |= delivery.consumed;
        state.ended_us = state.ended_us.max(delivery.ended_us);
    }
    offset_states
}

/// Checks rule 8: messages are not delivered again more often than the disturbances explain.
fn check_copies(
    offset_states: &BTreeMap<(u32, u64), OffsetState>,
    deliveries: &[Delivery],
    disturbances: u32,
    verdict: &mut Verdict,
) {
    for ((queue, queue_offset), state) in offset_states {
        verdict.extra_copies += u64::from(state.copies);
        if state.copies > disturbances.saturating_mul(REASSIGNMENTS_PER_FAULT_MAX) {
            let (queue, queue_offset, copies) = (*queue, *queue_offset, state.copies);
            verdict.add(Violation::ConsumedAgain { queue, queue_offset, copies, disturbances });
        }
    }
    let (copies, allowed) = (verdict.extra_copies, u64::from(disturbances) * max_uncommitted(deliveries));
    if disturbances > 0 && copies > allowed {
        verdict.add(Violation::TooManyCopies { copies, allowed, disturbances });
    }
}

/// Returns the largest number of deliveries that began within a period of [`UNCOMMITTED_US_MAX`].
fn max_uncommitted(deliveries: &[Delivery]) -> u64 {
    let began: Vec<_> = deliveries.iter().map(|delivery| delivery.began_us).collect();
    let window = |(last, at): (usize, &u64)| {
        last + 1 - began.partition_point(|before| *before + UNCOMMITTED_US_MAX < *at)
    };
    began.iter().enumerate().map(window).max().unwrap_or(0) as u64
}

/// Checks that every delivered message was sent by a producer of this run.
fn check_sent(history: &SendHistory, deliveries: &[Delivery], verdict: &mut Verdict) {
    for Delivery { queue, queue_offset, stamp, .. } in deliveries {
        let sent = stamp.filter(|stamp| stamp.run == history.run).and_then(|stamp| {
            let producer = history.producers.get(stamp.producer as usize)?;
            producer.messages.get(stamp.sequence as usize).filter(|sent| sent.sent_us == stamp.sent_us)
        });
        if sent.is_none() {
            let (queue, queue_offset) = (*queue, *queue_offset);
            verdict.add(Violation::NeverSent { queue, queue_offset, body_bytes: history.body_bytes });
        }
    }
}

/// Checks rule 7: every acknowledged message that has not expired was consumed.
fn check_consumed(
    history: &SendHistory,
    offset_states: &BTreeMap<(u32, u64), OffsetState>,
    verdict: &mut Verdict,
) {
    for (producer, sent) in history.producers.iter().enumerate() {
        let acks = sent.messages.iter().enumerate().filter_map(|(n, sent)| Some((n, sent.ack?)));
        for (sequence, ack) in acks {
            let (queue, queue_offset) = (sent.queue, ack.queue_offset);
            let is_consumed = offset_states.get(&(queue, queue_offset)).is_some_and(|state| state.consumed);
            if !is_consumed && queue_offset >= history.first_offset(queue) {
                verdict.add(Violation::NotConsumed { producer, sequence, queue, queue_offset });
            }
        }
    }
}

/// The progress of an ordered queue.
#[derive(Default)]
struct QueueOrder {
    /// The first offset that was not delivered yet.
    next: u64,
    /// The delivery that ended last.
    last: Option<Delivery>,
}

/// Checks rules 9 and 10: the messages of a queue are processed one at a time, and none is skipped.
fn check_order(history: &SendHistory, deliveries: &[Delivery], verdict: &mut Verdict) {
    let mut orders: BTreeMap<u32, QueueOrder> = BTreeMap::new();
    for delivery in deliveries.iter().filter(|delivery| !delivery.is_retry) {
        let Delivery { queue, queue_offset, member, .. } = *delivery;
        let order = orders.entry(queue).or_default();
        if let Some(last) = order.last.filter(|last| last.ended_us > delivery.began_us) {
            let (other, other_offset) = (last.member, last.queue_offset);
            verdict.add(Violation::AtOnce { queue, queue_offset, member, other_offset, other });
        }
        if order.last.is_none_or(|last| last.ended_us < delivery.ended_us) {
            order.last = Some(*delivery);
        }
        // If messages expired before they were delivered, the consumer continues at the queue's first remaining one.
        if queue_offset > order.next.max(history.first_offset(queue)) {
            verdict.add(Violation::Skipped { queue, member, expected: order.next, found: queue_offset });
        }
        order.next = order.next.max(queue_offset + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::body::MessageStamp;
    use crate::history::{Ack, ProducerHistory, SentMessage};

    const ORDERED_RULES: ConsumptionRules = ConsumptionRules { disturbances: 0, in_order: true };
    const UNORDERED_RULES: ConsumptionRules = ConsumptionRules { disturbances: 0, in_order: false };

    /// Returns the history of one queue (id 3) to which `messages` messages were sent, all acknowledged.
    fn history(messages: u64) -> SendHistory {
        let sent = |n| {
            let ack = Ack { queue_offset: n, physical_offset: 100 * n, at_us: n };
            SentMessage { sent_us: n, unknown_tries: 0, unknown_sends: 0, ack: Some(ack) }
        };
        SendHistory {
            run: 7,
            began_us: 0,
            body_bytes: 32,
            producers: vec![ProducerHistory { queue: 3, messages: (0..messages).map(sent).collect() }],
            has_client_timeouts: false,
            first_offsets: BTreeMap::new(),
        }
    }

    /// Returns a successful delivery of the message at queue offset `offset`. It begins at `offset` ms and takes 0.5 ms.
    fn delivery(offset: u64) -> Delivery {
        Delivery {
            member: 1,
            queue: 3,
            queue_offset: offset,
            stamp: Some(MessageStamp { run: 7, producer: 0, sequence: offset, sent_us: offset }),
            reconsume_times: 0,
            is_retry: false,
            began_us: 1000 * offset,
            ended_us: 1000 * offset + 500,
            consumed: true,
        }
    }

    fn violations(history: &SendHistory, deliveries: &[Delivery], rules: ConsumptionRules) -> Vec<Violation> {
        check_consumption(history, deliveries, rules).violations
    }

    #[test]
    fn correct_consumption_passes() {
        let deliveries: Vec<_> = (0..3).map(delivery).collect();
        let verdict = check_consumption(&history(3), &deliveries, ORDERED_RULES);
        assert!(verdict.is_clean(), "{verdict}");
        assert_eq!((verdict.acknowledged, verdict.read, verdict.extra_copies), (3, 3, 0));
    }

    #[test]
    fn unconsumed_message_is_reported_even_if_delivered() {
        let lost = Violation::NotConsumed { producer: 0, sequence: 1, queue: 3, queue_offset: 1 };
        let refused = Delivery { consumed: false, ..delivery(1) };
        let retried = Delivery { is_retry: true, ..delivery(1) };
        for middle in [vec![], vec![refused], vec![retried]] {
            let deliveries = [vec![delivery(0)], middle, vec![delivery(2)]].concat();
            assert_eq!(violations(&history(3), &deliveries, UNORDERED_RULES), std::slice::from_ref(&lost));
        }
    }

    #[test]
    fn repeated_delivery_is_counted_and_reported_without_disturbance() {
        let deliveries = [delivery(0), delivery(1), delivery(1)];
        let repeated = |copies, disturbances| Violation::ConsumedAgain {
            queue: 3,
            queue_offset: 1,
            copies,
            disturbances,
        };
        assert_eq!(violations(&history(2), &deliveries, UNORDERED_RULES), [repeated(1, 0)]);
        let one = ConsumptionRules { disturbances: 1, in_order: false };
        let verdict = check_consumption(&history(2), &deliveries, one);
        assert_eq!((verdict.violation_count, verdict.extra_copies), (0, 1));
        let often = [vec![delivery(0)], vec![delivery(1); 5]].concat();
        assert_eq!(violations(&history(2), &often, one), [repeated(4, 1)]);
        assert_eq!(violations(&history(2), &often, ConsumptionRules { disturbances: 2, ..one }), []);
    }

    #[test]
    fn unconsumed_message_is_redelivered_only_after_listener_returns() {
        let refused = Delivery { consumed: false, ..delivery(0) };
        let later = Delivery { began_us: 500, ended_us: 900, ..delivery(0) };
        assert_eq!(violations(&history(1), &[refused, later], ORDERED_RULES), []);
        let at_once = Delivery { began_us: 499, ..later };
        assert_eq!(check_consumption(&history(1), &[refused, at_once], UNORDERED_RULES).violation_count, 1);
    }

    #[test]
    fn disturbance_explains_only_uncommitted_copies() {
        // Each of three messages is delivered twice. The pairs are so far apart that a period of `UNCOMMITTED_US_MAX` contains
        // only two deliveries, so one disturbance explains only two of the three duplicates.
        let apart = UNCOMMITTED_US_MAX;
        let at = |offset, began_us| Delivery { began_us, ended_us: began_us + 1, ..delivery(offset) };
        let times =
            [0, 1, 2].map(|offset| [at(offset, 2 * offset * apart), at(offset, 2 * offset * apart + 2)]);
        let copies = |disturbances| {
            violations(&history(3), &times.concat(), ConsumptionRules { disturbances, in_order: false })
        };
        let too_many = Violation::TooManyCopies { copies: 3, allowed: 2, disturbances: 1 };
        assert_eq!(copies(1), [too_many]);
        assert_eq!(copies(2), []);
    }

    #[test]
    fn ordered_queue_may_repeat_but_not_skip() {
        let rules = ConsumptionRules { disturbances: 1, in_order: true };
        let at = |offset, began_us| Delivery { began_us, ended_us: began_us + 1, ..delivery(offset) };
        let back = [at(0, 0), at(1, 2), at(2, 4), at(1, 6), at(2, 8), at(3, 10)];
        assert_eq!(violations(&history(4), &back, rules), []);
        let ahead = [at(0, 0), at(2, 2), at(1, 4), at(3, 6)];
        let skipped = Violation::Skipped { queue: 3, member: 1, expected: 1, found: 2 };
        assert_eq!(violations(&history(4), &ahead, rules), [skipped]);
    }

    #[test]
    fn concurrent_deliveries_are_found_across_others() {
        let long = Delivery { member: 2, ended_us: 1800, ..delivery(0) };
        let at_once = Violation::AtOnce { queue: 3, queue_offset: 1, member: 1, other_offset: 0, other: 2 };
        assert_eq!(violations(&history(3), &[long, delivery(1), delivery(2)], ORDERED_RULES), [at_once]);
        let longer = Delivery { ended_us: 2001, ..long };
        assert_eq!(violations(&history(3), &[longer, delivery(1), delivery(2)], ORDERED_RULES).len(), 2);
        assert_eq!(violations(&history(3), &[long, delivery(1), delivery(2)], UNORDERED_RULES), []);
    }

    #[test]
    fn foreign_message_is_reported() {
        let other_run = MessageStamp { run: 8, ..delivery(0).stamp.unwrap() };
        let later = MessageStamp { sequence: 9, ..delivery(0).stamp.unwrap() };
        for stamp in [None, Some(other_run), Some(later)] {
            let foreign = Delivery { stamp, ..delivery(0) };
            let never = Violation::NeverSent { queue: 3, queue_offset: 0, body_bytes: 32 };
            assert_eq!(violations(&history(1), &[foreign], ORDERED_RULES), [never]);
        }
    }
}
