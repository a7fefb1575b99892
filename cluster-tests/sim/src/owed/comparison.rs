//! Compares the broker's reports with the model. The broker chooses the moment at which a message enters its
//! queue, leaves its lease, dies or expires, so the model takes these changes over if it allows them.

use super::debt::{Debt, EARLY_MS, LATE_MS, State, UNBOUNDED};
use super::model::{DEFAULT_MAX_RETRIES, Model};
use super::reports::{DeadLetter, GroupMetrics, GroupReport, TopicReport};
use super::step::{GROUPS, TOPICS};
use super::violation::Rule;

/// A new leader waits less than this for the heartbeats of consumers.
const OUTAGE_GRACE_MS: i64 = 45_000;

impl Model {
    pub(super) fn compare_topic(&mut self, now_ms: i64, topic: usize, report: &TopicReport) {
        self.read_queues[topic] = report.read_queues;
        let expired = report.min_offsets.values().sum();
        if self.expiries[topic].0 != expired {
            self.expiries[topic] = (expired, now_ms);
        }
        for &(number, place) in &report.new_messages {
            let message = self.message(number);
            let is_due = message.due_ms.take().is_some_and(|due_ms| due_ms - EARLY_MS <= place.stored_ms);
            message.place = Some(place);
            message.debts.fill(Debt { state: State::Ready, ..Debt::default() });
            if !is_due || message.topic != topic {
                self.report(Rule::Stored, 0, number, "is in a queue without being due");
            }
        }
        for (number, message) in self.messages.clone().into_iter().filter(|(_, own)| own.topic == topic) {
            if let Some(late_ms) = message.due_ms.map(|due_ms| now_ms - due_ms).filter(|ms| *ms > LATE_MS) {
                let has_expired_since = now_ms - late_ms <= self.expiries[topic].1;
                let may_be_gone = has_expired_since && self.lifetimes.may_expire(topic, late_ms);
                if !may_be_gone && !message.is_orphan && !self.is_restricted {
                    self.report(Rule::Stored, 0, number, "is not in its queue");
                }
            }
            if let Some(place) = message.place
                && report.min_offsets.get(&place.queue) > Some(&place.offset)
            {
                self.message(number).place = None;
                self.message(number).expired_place = Some(place);
                (0..GROUPS).for_each(|group| self.expire(now_ms, group, number, now_ms - place.stored_ms));
            }
        }
    }

    fn expire(&mut self, now_ms: i64, group: usize, number: usize, age_ms: i64) {
        let topic = self.message(number).topic;
        let debt = self.message(number).debts[group].clone();
        let is_loss = debt.state == State::Ready && debt.is_exact() && debt.was_counted;
        if !self.lifetimes.may_expire(topic, age_ms)
            || (is_loss && !self.lifetimes.may_expire_while_owed(topic, age_ms))
        {
            self.report(Rule::Expiry, group, number, "has expired early");
        }
        self.groups[group].expired += u64::from(is_loss);
        let debt = &mut self.message(number).debts[group];
        // A concurrent lease protects its message, so that stays owed.
        debt.is_optional |=
            debt.may_repeat || (!debt.is_copy && debt.lease().is_some_and(|own| own.is_orderly));
        if debt.state == State::Ready && !debt.may_have_copy(now_ms) {
            debt.state = State::Expired;
        }
    }

    /// The broker does not say which retries have expired, so all that are old enough may have.
    fn excuse_old_retries(&mut self, now_ms: i64, group: usize) {
        for message in self.messages.values_mut() {
            let is_old = self.lifetimes.may_expire_while_owed(message.topic, now_ms - message.sent_ms);
            message.debts[group].is_optional |= is_old && message.debts[group].may_have_copy(now_ms);
        }
    }

    /// Notes that the leader has changed. The old one's last reports of expired messages are not read.
    pub(super) fn note_outage(&mut self, now_ms: i64) {
        self.last_outage_ms = now_ms;
        for group in 0..GROUPS {
            self.debts(group).for_each(|debt| debt.was_counted = false);
            self.excuse_old_retries(now_ms, group);
        }
    }

    pub(super) fn note_reported_expiry(&mut self, now_ms: i64, group: usize, count: u64) {
        self.groups[group].reported_expired += count;
        if count > 0 {
            self.excuse_old_retries(now_ms, group);
        }
    }

    pub(super) fn compare_group(
        &mut self,
        now_ms: i64,
        group: usize,
        report: Option<&GroupReport>,
        metrics: &GroupMetrics,
    ) {
        let max_retries =
            report.map_or(DEFAULT_MAX_RETRIES, |own| own.shown.max_retries.unsigned_abs().into());
        if std::mem::replace(&mut self.groups[group].max_retries, max_retries) != max_retries {
            self.debts(group).for_each(|debt| debt.charge(0, 0, max_retries));
        }
        let Some(report) = report else {
            // Nothing is kept or reported for a group that does not exist.
            self.groups[group].begun_topics.clear();
            self.debts(group).for_each(|debt| debt.was_counted = false);
            return;
        };
        self.compare_dead_letters(now_ms, group, &report.dead_letters);
        self.compare_lists(now_ms, group, report);
        let may_have_expired =
            self.messages.values().any(|own| self.lifetimes.may_expire(own.topic, now_ms - own.sent_ms));
        let expired = if may_have_expired { UNBOUNDED } else { 0 };
        self.compare_lag(now_ms, group, report.subscribed, ("the API", report.shown.summary.lag), 0);
        self.compare_lag(now_ms, group, [true; TOPICS], ("the metrics", metrics.lag), 0);
        // As in RocketMQ, this request counts expired messages too.
        self.compare_lag(now_ms, group, report.subscribed, ("request 208", report.lag_by_request), expired);
        let own = &mut self.groups[group];
        let mut require = |holds: bool, rule: Rule, what: String| {
            self.violations.extend((!holds).then(|| rule.broken(format!("group {group}: {what}"))));
        };
        for (rule, listed, counted) in [
            (Rule::InFlight, report.in_flight.len(), report.shown.in_flight),
            (Rule::InFlight, report.in_flight.len(), metrics.in_flight),
            (Rule::DeadLetters, report.dead_letters.len(), report.shown.summary.dead_letters),
        ] {
            require(listed as u64 == counted, rule, format!("{listed} are listed and {counted} counted"));
        }
        let what =
            format!("{} messages have expired, and {} are reported", own.expired, own.reported_expired);
        require(own.expired <= own.reported_expired, Rule::Expiry, what);
        for (queue, offset) in &report.committed {
            let before = own.committed.insert(*queue, *offset).unwrap_or(0);
            require(before <= *offset, Rule::Committed, format!("{queue:?} fell from {before} to {offset}"));
        }
    }

    fn compare_dead_letters(&mut self, now_ms: i64, group: usize, letters: &[DeadLetter]) {
        let listed = letters.iter().map(|letter| (letter.physical_offset, letter.stored_ms)).collect();
        let mut earlier = std::mem::replace(&mut self.groups[group].dead_letters, listed);
        for letter in letters.iter().filter(|letter| earlier.remove(&letter.physical_offset).is_none()) {
            let debt = &mut self.message(letter.message).debts[group];
            if debt.may_repeat || (debt.is_open() && debt.may_die && !debt.is_surely_leased(now_ms)) {
                debt.state = State::Dead;
            } else if !std::mem::take(&mut debt.may_have_died) {
                self.report(Rule::DeadLetters, group, letter.message, "is a dead letter");
            }
        }
        if earlier.values().any(|stored_ms| !self.lifetimes.may_leave_log(now_ms - stored_ms)) {
            self.violations.push(Rule::DeadLetters.broken(format!("group {group} has lost a dead letter")));
        }
        self.debts(group).for_each(|debt| debt.may_have_died = false);
    }

    fn compare_lists(&mut self, now_ms: i64, group: usize, report: &GroupReport) {
        let is_punctual = !self.is_restricted && self.last_outage_ms + OUTAGE_GRACE_MS < now_ms;
        let mut broken = Vec::new();
        for (number, message) in &mut self.messages {
            let count = |list: &[usize]| list.iter().filter(|own| *own == number).count() as u64;
            let debt = &mut message.debts[group];
            if let Some(lease) = debt.lease().filter(|_| debt.is_surely_leased(now_ms))
                && let Some(at) = report.in_flight.iter().position(|own| own == number)
                && report.visible_ms[at] < lease.earliest_end_ms
            {
                broken.push((Rule::InFlight, *number, format!("comes again at {}", report.visible_ms[at])));
            }
            // An orderly message stays in flight until it is delivered again.
            if let Some(lease) = debt.lease().filter(|lease| !lease.is_orderly && !debt.may_repeat) {
                if count(&report.in_flight) == 0 && lease.earliest_end_ms <= now_ms {
                    debt.state = State::Retry { due_ms: 0 };
                    debt.is_copy = true;
                } else if lease.latest_end_ms < now_ms && is_punctual {
                    broken.push((Rule::InFlight, *number, "is still in flight".to_owned()));
                }
            }
            for (rule, count, is_listed) in [
                (Rule::InFlight, count(&report.in_flight), debt.lease().is_some()),
                (Rule::Retries, count(&report.retries), matches!(debt.state, State::Retry { .. })),
            ] {
                if !debt.entries(is_listed).contains(&count) {
                    broken.push((rule, *number, format!("is listed {count} times")));
                }
            }
        }
        broken.into_iter().for_each(|(rule, number, what)| self.report(rule, group, number, &what));
    }

    fn compare_lag(
        &mut self,
        now_ms: i64,
        group: usize,
        topics: [bool; TOPICS],
        (source, lag): (&str, u64),
        allowance: u64,
    ) {
        let mut least = 0;
        let mut most = allowance;
        for message in self.messages.values_mut() {
            let is_read = message.place.is_some_and(|place| place.queue < self.read_queues[message.topic])
                && self.groups[group].begun_topics.contains(&message.topic);
            let debt = &mut message.debts[group];
            debt.was_counted = is_read;
            most += debt.lag(now_ms).end();
            if debt.is_copy || (is_read && topics[message.topic]) {
                least += debt.lag(now_ms).start();
            }
        }
        if !(least..=most).contains(&lag) {
            let rule = if lag < least { Rule::LagTooLow } else { Rule::LagTooHigh };
            let what = format!("group {group} has the lag {lag} in {source}, and is owed {least} to {most}");
            self.violations.push(rule.broken(what));
        }
    }
}
