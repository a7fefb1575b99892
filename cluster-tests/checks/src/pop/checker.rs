//! Checks the history of a pop workload against the rules of pop consumption.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::{
    AckOutcome, Delivery, FinalState, PopGroup, PopHistory, Position, RETRIES_MAX, RecallAnswer, StoredCopy,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PopRule {
    /// Every message is acknowledged, or becomes a dead letter after its last attempt.
    Settled,
    /// No message is delivered after its acknowledgement was confirmed.
    Final,
    /// An orderly group gets a message only after the earlier ones of its queue are settled.
    Ordered,
    /// The committed offset passes no unsettled message.
    Committed,
    /// A recall's answer says whether the message is delivered.
    Recalled,
}

/// The events of one message in one group.
#[derive(Default)]
struct Fate<'a> {
    deliveries: Vec<&'a Delivery>,
    dead_letters: usize,
}

impl Fate<'_> {
    /// Returns true if the message may have left its queue before this time.
    fn may_be_settled(&self, time: Duration) -> bool {
        let mut acks = self.deliveries.iter().filter_map(|delivery| delivery.ack);
        let has_failed = |outcome| match outcome {
            AckOutcome::Refused(at) => self.deliveries.iter().any(|delivery| delivery.asked_at > at),
            AckOutcome::Unknown | AckOutcome::Confirmed(_) => false,
        };
        self.dead_letters > 0 || acks.any(|(at, outcome)| at <= time && !has_failed(outcome))
    }

    fn violation(&self, group: PopGroup) -> Option<(PopRule, String)> {
        if self.dead_letters > 1 {
            return Some((PopRule::Settled, format!("is a dead letter {} times", self.dead_letters)));
        }
        if self.deliveries.iter().any(|delivery| delivery.reconsume_times > RETRIES_MAX) {
            return Some((PopRule::Settled, "is delivered after its last attempt".to_owned()));
        }
        let mut confirmations = self.deliveries.iter().filter_map(|delivery| match delivery.ack {
            Some((_, AckOutcome::Confirmed(at))) => Some((delivery, at)),
            _ => None,
        });
        let (confirmed, at) = confirmations.next()?;
        // A receive may have waited since before the confirmation, but then it gets a later attempt.
        let is_later = |delivery: &&Delivery| {
            delivery.asked_at > at
                || (group != PopGroup::Orderly && delivery.reconsume_times > confirmed.reconsume_times)
        };
        let what = if self.deliveries.iter().any(is_later) {
            "is delivered again"
        } else if self.dead_letters > 0 {
            "is a dead letter"
        } else {
            confirmations.next().map(|_| "is confirmed again")?
        };
        Some((PopRule::Final, format!("{what}, although its acknowledgement was confirmed at {at:?}")))
    }
}

fn fates_by<'a, K: Ord>(
    history: &'a PopHistory,
    end: &FinalState,
    key_of: impl Fn(StoredCopy) -> K,
) -> BTreeMap<(PopGroup, K), Fate<'a>> {
    let mut fates = BTreeMap::<_, Fate<'_>>::new();
    for delivery @ &Delivery { group, number, born_ms, .. } in &history.deliveries {
        fates.entry((group, key_of(StoredCopy { number, born_ms }))).or_default().deliveries.push(delivery);
    }
    for &(group, copy) in &end.dead_letters {
        fates.entry((group, key_of(copy))).or_default().dead_letters += 1;
    }
    fates
}

/// Returns the violations. If messages `may_expire`, a message that is missing from a topic proves nothing.
pub fn check(history: &PopHistory, end: &FinalState, may_expire: bool) -> Vec<(PopRule, String)> {
    let fates = fates_by(history, end, |copy| copy.number);
    let mut violations = Vec::new();
    let mut report = |rule, (group, number): (PopGroup, u64), what: &str| {
        violations.push((rule, format!("group {}: message {number} {what}", group.name())));
    };
    let copies = fates_by(history, end, |copy| {
        (copy.number, history.outlived.get(&copy.number).map(|_| copy.born_ms))
    });
    for ((group, (number, _)), fate) in copies {
        fate.violation(group).into_iter().for_each(|(rule, what)| report(rule, (group, number), &what));
    }
    let is_open = |key, time| !fates.get(&key).is_some_and(|fate| fate.may_be_settled(time));
    let kept = |(queue, _): Position| (queue, end.first_offsets.get(&queue).copied().unwrap_or(0));
    for (_, number) in history.stored.iter().filter(|(position, _)| **position >= kept(**position)) {
        for key in
            PopGroup::ALL.map(|group| (group, *number)).into_iter().filter(|key| is_open(*key, Duration::MAX))
        {
            report(PopRule::Settled, key, "is neither acknowledged nor a dead letter");
        }
    }
    let open_before = |position: Position, time| {
        let earlier = history.stored.range(kept(position).min(position)..position);
        earlier.map(|(_, number)| (PopGroup::Orderly, *number)).find(|key| is_open(*key, time))
    };
    for ((queue, _), number) in &history.stored {
        for delivery in fates.get(&(PopGroup::Orderly, *number)).iter().flat_map(|fate| &fate.deliveries) {
            if let Some(key) = open_before((*queue, delivery.batch_start), delivery.received_at) {
                report(
                    PopRule::Ordered,
                    key,
                    &format!("is overtaken by {number} at {:?}", delivery.received_at),
                );
            }
        }
    }
    for (position, at) in &history.committed {
        if let Some(key) = open_before(*position, *at) {
            report(
                PopRule::Committed,
                key,
                &format!("is open at {at:?}, but offset {} is committed", position.1),
            );
        }
    }
    for (number, answer) in &history.recalls {
        let is_delivered = end.delivered.contains(number);
        let is_true = match answer {
            RecallAnswer::Recalled => !is_delivered,
            RecallAnswer::Delivered => is_delivered || may_expire,
            RecallAnswer::Unknown => may_expire,
        };
        if !is_true {
            let what = format!("the recall of message {number} says {answer:?}; delivered: {is_delivered}");
            violations.push((PopRule::Recalled, what));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: u64) -> Duration {
        Duration::from_secs(second)
    }

    /// Returns a history in which both groups get the messages 0 and 1 in turn, and acknowledge them.
    fn correct() -> (PopHistory, FinalState) {
        let delivery = |group, number: u64| Delivery {
            group,
            number,
            born_ms: 0,
            reconsume_times: 0,
            asked_at: second(10 * number),
            received_at: second(10 * number + 1),
            batch_start: number.cast_signed(),
            ack: Some((second(10 * number + 2), AckOutcome::Confirmed(second(10 * number + 3)))),
        };
        let history = PopHistory {
            stored: [((0, 0), 0), ((0, 1), 1)].into(),
            deliveries: PopGroup::ALL
                .iter()
                .flat_map(|group| [delivery(*group, 0), delivery(*group, 1)])
                .collect(),
            committed: vec![((0, 1), second(5))],
            recalls: [(2, RecallAnswer::Recalled), (3, RecallAnswer::Delivered)].into(),
            next_number: 4,
            outlived: [].into(),
        };
        (history, FinalState { delivered: [3].into(), ..FinalState::default() })
    }

    #[test]
    fn only_another_attempt_of_an_outlived_send_may_be_delivered_again() {
        for (is_outlived, born_ms, reconsume_times, violations) in
            [(true, 1, 0, 0), (false, 1, 0, 1), (true, 0, 0, 1), (true, 1, RETRIES_MAX + 1, 1)]
        {
            let (mut history, end) = correct();
            history.deliveries.push(Delivery { born_ms, reconsume_times, ..history.deliveries[0].clone() });
            history.outlived.extend(is_outlived.then_some(0));
            assert_eq!(check(&history, &end, true).len(), violations);
        }
    }

    #[test]
    fn each_rule_is_checked() {
        type Change = fn(&mut PopHistory, &mut FinalState);
        let cases: [(Change, &[PopRule]); 9] = [
            (|_, _| {}, &[]),
            (|history, _| history.deliveries[0].ack = None, &[PopRule::Settled]),
            (|history, _| history.deliveries[0].reconsume_times = 3, &[PopRule::Settled]),
            (
                |_, end| end.dead_letters.push((PopGroup::Concurrent, StoredCopy { number: 0, born_ms: 0 })),
                &[PopRule::Final],
            ),
            (
                |history, _| {
                    history.deliveries.push(Delivery {
                        reconsume_times: 1,
                        ack: None,
                        ..history.deliveries[0].clone()
                    })
                },
                &[PopRule::Final],
            ),
            (|history, _| history.deliveries[3].received_at = second(1), &[PopRule::Ordered]),
            (|history, _| history.committed[0].0 = (0, 2), &[PopRule::Committed]),
            (|_, end| end.delivered = [2].into(), &[PopRule::Recalled, PopRule::Recalled]),
            (
                |history, end| {
                    history.deliveries[2].ack = None;
                    end.dead_letters.push((PopGroup::Orderly, StoredCopy { number: 0, born_ms: 0 }));
                },
                &[],
            ),
        ];
        for (change, expected) in cases {
            let (mut history, mut end) = correct();
            change(&mut history, &mut end);
            let violations = check(&history, &end, false);
            assert_eq!(Vec::from_iter(violations.iter().map(|(rule, _)| *rule)), expected, "{violations:?}");
        }
    }
}
