//! Tests the checker with made-up send histories: a correct one, and one for each way to violate each rule.

use super::*;
use crate::history::{ProducerHistory, SentMessage};

const RUN_NUMBER: u64 = 77;
const BODY_BYTES: usize = 48;

/// A stored message, which the tests can change.
struct QueueEntry {
    queue: u32,
    offset: u64,
    physical: u64,
    body: Vec<u8>,
}

fn sent_message(sequence: u64, queue_offset: u64) -> SentMessage {
    let ack = Ack { queue_offset, physical_offset: queue_offset * 100, at_us: sequence + 5 };
    SentMessage { sent_us: sequence, unknown_tries: 0, unknown_sends: 0, ack: Some(ack) }
}

fn message_body(producer: u32, sequence: u64) -> Vec<u8> {
    MessageStamp { run: RUN_NUMBER, producer, sequence, sent_us: sequence }.body(BODY_BYTES)
}

fn queue_entry(queue: u32, offset: u64, producer: u32, sequence: u64) -> QueueEntry {
    QueueEntry { queue, offset, physical: offset * 100, body: message_body(producer, sequence) }
}

/// Returns a send history and the stored messages that match it. Producers 0 and 1 alternate in queue 0, and producer 2 sends to
/// queue 1. Producer 2 gave up on its second message.
fn correct_history() -> (SendHistory, Vec<QueueEntry>) {
    let unacknowledged = SentMessage { sent_us: 1, unknown_tries: 1, unknown_sends: 1, ack: None };
    let producers = vec![
        ProducerHistory { queue: 0, messages: vec![sent_message(0, 0), sent_message(1, 2)] },
        ProducerHistory { queue: 0, messages: vec![sent_message(0, 1), sent_message(1, 3)] },
        ProducerHistory { queue: 1, messages: vec![sent_message(0, 0), unacknowledged, sent_message(2, 1)] },
    ];
    let stored = vec![
        queue_entry(0, 0, 0, 0),
        queue_entry(0, 1, 1, 0),
        queue_entry(0, 2, 0, 1),
        queue_entry(0, 3, 1, 1),
        queue_entry(1, 0, 2, 0),
        queue_entry(1, 1, 2, 2),
    ];
    (
        SendHistory {
            run: RUN_NUMBER,
            began_us: 0,
            body_bytes: BODY_BYTES,
            producers,
            has_client_timeouts: false,
            first_offsets: [].into(),
        },
        stored,
    )
}

/// Runs the checker over the stored messages. `ends` has the max offsets that queues 0 and 1 report.
fn check_with_ends(history: &SendHistory, stored: &[QueueEntry], ends: [u64; 2]) -> Verdict {
    let mut checker = Checker::new(history);
    for (queue, end) in ends.into_iter().enumerate() {
        let queue = queue as u32;
        checker.begin_queue(queue, 0);
        for one in stored.iter().filter(|one| one.queue == queue) {
            let QueueEntry { queue, offset, physical, body } = one;
            checker.check_message(&StoredMessage {
                queue: *queue,
                queue_offset: *offset,
                physical_offset: *physical,
                body,
            });
        }
        checker.finish_queue(queue, end);
    }
    checker.finish()
}

/// Runs the checker over the stored messages, with each queue ending after its last message.
fn check(history: &SendHistory, stored: &[QueueEntry]) -> Verdict {
    let end =
        |queue| stored.iter().filter(|one| one.queue == queue).map(|one| one.offset + 1).max().unwrap_or(0);
    check_with_ends(history, stored, [end(0), end(1)])
}

/// Returns the violation of a verdict that has exactly one.
fn only_violation(verdict: Verdict) -> Violation {
    assert_eq!(verdict.violation_count, 1, "{verdict}");
    assert!(!verdict.is_clean());
    verdict.violations[0].clone()
}

#[test]
fn correct_history_passes() {
    let (history, stored) = correct_history();
    let verdict = check(&history, &stored);
    assert!(verdict.is_clean(), "{verdict}");
    assert_eq!((verdict.acknowledged, verdict.read, verdict.extra_copies), (6, 6, 0));
}

#[test]
fn missing_last_message_is_lost() {
    let (history, mut stored) = correct_history();
    stored.pop();
    assert_eq!(
        only_violation(check(&history, &stored)),
        Violation::Lost { producer: 2, sequence: 2, queue: 1, queue_offset: 1 }
    );
}

#[test]
fn replaced_message_is_lost() {
    let (mut history, mut stored) = correct_history();
    // A copy of message 1, stored by a send attempt with an unknown outcome, occupies the offset of message 2.
    stored[5].body = message_body(2, 1);
    assert_eq!(
        only_violation(check(&history, &stored)),
        Violation::Lost { producer: 2, sequence: 2, queue: 1, queue_offset: 1 }
    );
    // Message 2 still counts as lost if it is stored at an offset other than the acknowledged one.
    history.producers[2].messages[2].unknown_tries = 1;
    stored.push(queue_entry(1, 2, 2, 2));
    assert_eq!(
        only_violation(check(&history, &stored)),
        Violation::Lost { producer: 2, sequence: 2, queue: 1, queue_offset: 1 }
    );
}

#[test]
fn message_at_other_physical_offset_has_moved() {
    let (history, mut stored) = correct_history();
    stored[3].physical += 1;
    let moved = Violation::Moved { producer: 1, sequence: 1, queue: 0, acknowledged: 300, found: 301 };
    assert_eq!(only_violation(check(&history, &stored)), moved);
}

#[test]
fn every_changed_byte_is_reported() {
    let (history, _) = correct_history();
    for byte in 0..BODY_BYTES {
        let (_, mut stored) = correct_history();
        stored[2].body[byte] ^= 1;
        assert!(!check(&history, &stored).is_clean(), "byte {byte}");
    }
    let (_, mut stored) = correct_history();
    stored[2].body.pop();
    let verdict = check(&history, &stored);
    assert_eq!(
        verdict.violations[0],
        Violation::Changed { producer: 0, sequence: 1, queue: 0, queue_offset: 2 }
    );
}

#[test]
fn message_in_wrong_queue_is_reported() {
    let (mut history, mut stored) = correct_history();
    history.producers[2].messages[1].unknown_tries = 1;
    stored.push(queue_entry(0, 4, 2, 1));
    let wrong = Violation::WrongQueue { producer: 2, sequence: 1, expected: 1, queue: 0, queue_offset: 4 };
    assert_eq!(only_violation(check(&history, &stored)), wrong);
}

#[test]
fn skipped_offset_is_a_hole() {
    let (history, mut stored) = correct_history();
    let mut later = queue_entry(1, 3, 2, 1);
    later.physical = 500;
    stored.push(later);
    assert_eq!(only_violation(check(&history, &stored)), Violation::Hole { queue: 1, expected: 2, found: 3 });
}

#[test]
fn repeated_offset_is_a_hole() {
    let (history, mut stored) = correct_history();
    stored.insert(5, queue_entry(1, 0, 2, 1));
    let violations = check(&history, &stored).violations;
    assert_eq!(violations, [Violation::Hole { queue: 1, expected: 1, found: 0 }]);
}

#[test]
fn queue_that_ends_early_is_reported() {
    let (history, stored) = correct_history();
    let ends = Violation::EndsElsewhere { queue: 1, read_to: 2, max_offset: 3 };
    assert_eq!(only_violation(check_with_ends(&history, &stored, [4, 3])), ends);
}

#[test]
fn queue_that_begins_late_is_reported() {
    let (history, _) = correct_history();
    let mut checker = Checker::new(&history);
    checker.begin_queue(0, 2);
    assert_eq!(checker.verdict.violations, [Violation::BeginsLate { queue: 0, min_offset: 2 }]);
}

#[test]
fn acknowledged_offsets_rise_per_producer() {
    let (mut history, mut stored) = correct_history();
    let messages = &mut history.producers[0].messages;
    (messages[0].ack, messages[1].ack) = (messages[1].ack, messages[0].ack);
    stored[0].body = message_body(0, 1);
    stored[2].body = message_body(0, 0);
    let disorder =
        Violation::OutOfOrder { producer: 0, earlier: 0, earlier_offset: 2, later: 1, later_offset: 0 };
    assert_eq!(only_violation(check(&history, &stored)), disorder);
}

#[test]
fn duplicate_acknowledged_offset_is_reported() {
    let (mut history, stored) = correct_history();
    let same = history.producers[0].messages[0].ack;
    history.producers[0].messages[1].ack = same;
    let violations = check(&history, &stored).violations;
    let order =
        Violation::OutOfOrder { producer: 0, earlier: 0, earlier_offset: 0, later: 1, later_offset: 0 };
    let lost = Violation::Lost { producer: 0, sequence: 1, queue: 0, queue_offset: 0 };
    assert!(violations.contains(&order) && violations.contains(&lost), "{violations:?}");
}

#[test]
fn foreign_message_is_reported() {
    let (history, _) = correct_history();
    let foreign_run =
        MessageStamp { run: RUN_NUMBER + 1, producer: 0, sequence: 0, sent_us: 0 }.body(BODY_BYTES);
    for strange in [b"hello".to_vec(), Vec::new(), message_body(0, 2), message_body(9, 0), foreign_run] {
        let (_, mut stored) = correct_history();
        let body_bytes = strange.len();
        stored.push(QueueEntry { queue: 1, offset: 2, physical: 900, body: strange });
        assert_eq!(
            only_violation(check(&history, &stored)),
            Violation::NeverSent { queue: 1, queue_offset: 2, body_bytes }
        );
    }
}

#[test]
fn copy_needs_unknown_outcome_and_short_timeout() {
    let (mut history, mut stored) = correct_history();
    stored.push(queue_entry(1, 2, 2, 0));
    let repeated = |copies, unknown| Violation::Repeated { producer: 2, sequence: 0, copies, unknown };
    assert_eq!(only_violation(check(&history, &stored)), repeated(1, 0));

    history.producers[2].messages[0].unknown_tries = 1;
    let verdict = check(&history, &stored);
    assert!(verdict.is_clean(), "{verdict}");
    assert_eq!(verdict.extra_copies, 1);

    history.has_client_timeouts = true;
    assert_eq!(only_violation(check(&history, &stored)), repeated(1, 1));
    history.producers[2].messages[0].unknown_sends = 1;
    assert!(check(&history, &stored).is_clean(), "another send may have stored it");
    history.has_client_timeouts = false;
    stored.push(queue_entry(1, 3, 2, 0));
    assert_eq!(only_violation(check(&history, &stored)), repeated(2, 1));
}

#[test]
fn unacknowledged_message_needs_unknown_outcome_to_be_stored() {
    let (mut history, mut stored) = correct_history();
    stored.push(queue_entry(1, 2, 2, 1));
    assert!(check(&history, &stored).is_clean());
    history.producers[2].messages[1].unknown_tries = 0;
    let repeated = Violation::Repeated { producer: 2, sequence: 1, copies: 1, unknown: 0 };
    assert_eq!(only_violation(check(&history, &stored)), repeated);
}

#[test]
fn further_violations_are_counted() {
    let messages = (0..50).map(|n| sent_message(n, n)).collect();
    let producers = vec![ProducerHistory { queue: 0, messages }];
    let history = SendHistory {
        run: RUN_NUMBER,
        began_us: 0,
        body_bytes: BODY_BYTES,
        producers,
        has_client_timeouts: false,
        first_offsets: [].into(),
    };
    let verdict = check(&history, &[]);
    assert_eq!((verdict.violation_count, verdict.violations.len()), (50, 20));
    assert!(verdict.to_string().ends_with("and 30 more"), "{verdict}");
}
