//! The reference model: the messages, the debts of each group, and the effect of each event on them.

use std::collections::{BTreeMap, BTreeSet};

use super::debt::{Debt, EARLY_MS, LATE_MS, Lease, State};
use super::event::{Batch, Event, Position, RETRY_DELAY_MS};
use super::lifetimes::Lifetimes;
use super::step::{Filter, GROUPS, Protocol, TOPICS, Verdict};
use super::violation::{Rule, Violation};

pub(super) const DEFAULT_MAX_RETRIES: u64 = 16;
/// The broker notices within this time that a consumer has ended.
const ABSENCE_MAX_MS: i64 = 170_000;
/// The proof that a concurrent batch has arrived is stored within this time.
const PROOF_DELAY_MS: i64 = 1500;
/// A lease whose answer may be lost lasts this much longer.
const UNPROVEN_LEASE_MS: i64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) queue: u32,
    pub(super) offset: u64,
    pub(super) stored_ms: i64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    pub(super) topic: usize,
    /// The time at which the message enters its queue; `None` if it has, or must not.
    pub(super) due_ms: Option<i64>,
    /// The message and its copies were not stored before this time.
    pub(super) sent_ms: i64,
    /// True if the topic was deleted after the send.
    pub(super) is_orphan: bool,
    pub(super) place: Option<Place>,
    /// The place that the message had when it expired. A lease can outlast that.
    pub(super) expired_place: Option<Place>,
    pub(super) debts: [Debt; GROUPS],
}

#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    pub(super) max_retries: u64,
    /// The topics in which the group has an offset.
    pub(super) begun_topics: BTreeSet<usize>,
    /// The filter of each consumer's last gRPC receive, by topic and consumer. It counts until that consumer receives again.
    receive_filters: BTreeMap<(usize, usize), Filter>,
    /// The last committed offset that the broker has shown, by topic and queue.
    pub(super) committed: BTreeMap<(usize, u32), u64>,
    /// The physical offsets of the dead letters that the broker has shown, with their store times.
    pub(super) dead_letters: BTreeMap<u64, i64>,
    /// The numbers of owed messages that have expired, and of those that the broker has reported.
    pub(super) expired: u64,
    pub(super) reported_expired: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    /// The acknowledged messages by number.
    pub(super) messages: BTreeMap<usize, Message>,
    pub(super) groups: [Group; GROUPS],
    pub(super) read_queues: [u32; TOPICS],
    /// The number of each topic's expired messages, and the time at which it was last seen to change.
    pub(super) expiries: [(u64, i64); TOPICS],
    pub(super) lifetimes: Lifetimes,
    /// True once a limit or a permission may have made the broker refuse or postpone something.
    pub(super) is_restricted: bool,
    /// All delays and invisible times end before this time.
    pub(super) horizon_ms: i64,
    pub(super) last_outage_ms: i64,
    pub(super) violations: Vec<Violation>,
}

impl Model {
    pub(super) fn debts(&mut self, group: usize) -> impl Iterator<Item = &mut Debt> {
        self.messages.values_mut().map(move |message| &mut message.debts[group])
    }

    fn of_topic(&mut self, topic: usize) -> impl Iterator<Item = &mut Message> {
        self.messages.values_mut().filter(move |message| message.topic == topic)
    }

    /// Returns a message. One that was never acknowledged is never due.
    pub(super) fn message(&mut self, number: usize) -> &mut Message {
        self.messages.entry(number).or_default()
    }

    pub(super) fn report(&mut self, rule: Rule, group: usize, number: usize, what: &str) {
        let debt = &self.message(number).debts[group];
        let violation =
            rule.broken(format!("message {number} of group {group} {what}; the model has {debt:?}"));
        self.violations.push(violation);
    }

    /// Returns true if a delayed message enters its queue about now, so that its order with a step is open.
    pub(super) fn is_delivery_near(&self, now_ms: i64) -> bool {
        self.messages.values().filter_map(|own| own.due_ms).any(|due_ms| (due_ms - now_ms).abs() < LATE_MS)
    }

    pub(super) fn apply(&mut self, now_ms: i64, event: Event) {
        match event {
            Event::Sent { message, topic, due_ms } => {
                self.horizon_ms = self.horizon_ms.max(due_ms.unwrap_or(0));
                *self.message(message) = Message { topic, due_ms, sent_ms: now_ms, ..Message::default() };
            }
            Event::Committed { message } => self.message(message).due_ms = Some(now_ms),
            Event::Withdrawn { message } => {
                if self.message(message).place.is_some() {
                    self.report(Rule::Stored, 0, message, "was withdrawn after its delivery");
                }
                self.message(message).due_ms = None;
            }
            Event::Missed { message } => {
                let Message { due_ms, is_orphan, debts, .. } = self.message(message);
                let is_pending =
                    debts[0].state == State::NotDue && due_ms.is_none_or(|ms| now_ms + LATE_MS < ms);
                if is_pending && !*is_orphan && !self.is_restricted {
                    self.report(Rule::Receipt, 0, message, "is pending, but cannot be recalled or decided");
                }
            }
            Event::Received(batch) => self.receive(now_ms, &batch),
            Event::Answered { group, message, batch, verdict, is_accepted } => {
                self.answer(now_ms, (group, message, batch), verdict, is_accepted);
            }
            Event::Processed { group, message, verdict, is_committed } => {
                self.process(now_ms, (group, message), verdict, is_committed);
            }
            Event::Began { group, topic } => drop(self.groups[group].begun_topics.insert(topic)),
            Event::Crashed { group, consumer } => {
                let is_own = |lease: Lease| lease.owner == Some(consumer);
                for debt in self.debts(group).filter(|debt| debt.lease().is_some_and(is_own)) {
                    debt.shorten_lease(now_ms, now_ms + ABSENCE_MAX_MS);
                }
            }
            Event::Interrupted { group, consumer } => {
                let is_doubted = |lease: Lease| lease.owner == Some(consumer) && now_ms < lease.proven_ms;
                for debt in self.debts(group).filter(|debt| debt.lease().is_some_and(is_doubted)) {
                    debt.shorten_lease(now_ms + UNPROVEN_LEASE_MS - EARLY_MS, i64::MAX);
                }
            }
            Event::TurnedToPull { group } => self.turn_to_pull(group),
            Event::Moved { group, topic, to, may_skip } => self.reset(now_ms, (group, topic), to, may_skip),
            Event::RetriesCopied { source, group } => {
                for Message { debts, .. } in self.messages.values_mut() {
                    debts[group].may_repeat |= debts[source].may_have_copy(now_ms);
                }
            }
            Event::TopicDeleted { topic } => self.delete_topic(now_ms, topic),
            Event::GroupDeleted { group, keeps_offsets } => self.delete_group(now_ms, group, keeps_offsets),
            Event::LeaseEnded { group, message, is_acknowledged } => {
                let debt = &mut self.message(message).debts[group];
                debt.shorten_lease(now_ms, now_ms + LATE_MS);
                debt.failures = debt.failures.saturating_sub(1);
                debt.must_die = false;
                if is_acknowledged {
                    debt.state = State::Consumed;
                }
            }
            Event::Resent { group, message } => {
                let Message { debts, is_orphan, .. } = self.message(message);
                let may_repeat = debts[group].may_repeat || debts[group].is_open();
                let state = State::Retry { due_ms: 0 };
                debts[group] =
                    Debt { state, is_copy: true, may_repeat, may_die: *is_orphan, ..Debt::default() };
            }
            Event::Configured { topic, key, value } => self.lifetimes.configure(topic, &key, &value),
        }
    }

    fn receive(&mut self, now_ms: i64, batch: &Batch) {
        let Batch { group, topic, protocol, is_orderly, .. } = *batch;
        // No order is promised while a group has leases from before a change between orderly and concurrent.
        let is_other = |lease: Lease| lease.is_orderly != is_orderly;
        let is_mixed = self.of_topic(topic).any(|message| message.debts[group].lease().is_some_and(is_other));
        self.pass_over(now_ms, batch);
        for &number in &batch.messages {
            let max_retries = self.groups[group].max_retries;
            let message = self.message(number);
            let debt = &message.debts[group];
            let is_subscribed = (message.topic == topic || batch.queues.is_empty())
                && (batch.filter.accepts(number) || debt.lease().is_some() || debt.may_have_copy(now_ms));
            if !is_subscribed || !debt.may_be_delivered(now_ms) {
                self.report(Rule::NotOwed, group, number, "was delivered");
            }
            if protocol == Protocol::Pull {
                continue;
            }
            let debt = &mut self.message(number).debts[group];
            let is_push = protocol == Protocol::GrpcPush;
            debt.is_copy |= debt.lease().is_some_and(|lease| !lease.is_orderly);
            debt.is_optional = false;
            debt.charge(1, 0, max_retries);
            debt.state = State::InFlight(Lease {
                batch: batch.id,
                received_ms: now_ms,
                earliest_end_ms: now_ms + batch.invisible_ms - EARLY_MS,
                latest_end_ms: now_ms + batch.invisible_ms + LATE_MS,
                owner: (is_push || (protocol == Protocol::Pop && !is_orderly)).then_some(batch.consumer),
                proven_ms: if is_push { i64::MAX } else { 0 },
                is_orderly,
            });
            debt.may_repeat |= is_mixed;
            if !debt.is_copy && !debt.may_repeat {
                self.groups[group].begun_topics.insert(topic);
            }
            if !is_push {
                self.horizon_ms = self.horizon_ms.max(now_ms + batch.invisible_ms);
            }
        }
        for debt in self.of_topic(topic).map(|message| &mut message.debts[group]) {
            debt.may_repeat |= is_mixed && debt.lease().is_some();
        }
    }

    /// Judges the messages that a batch lacks: its filter passes over them, or they must not be overtaken.
    fn pass_over(&mut self, now_ms: i64, batch: &Batch) {
        let Batch { group, topic, .. } = *batch;
        let mut last_offsets = BTreeMap::new();
        for &number in &batch.messages {
            let message = self.message(number);
            if let Some(place) = message.place.filter(|_| !message.debts[group].may_have_copy(now_ms))
                && last_offsets.insert(place.queue, place.offset) >= Some(place.offset)
            {
                self.report(Rule::Order, group, number, "came after a later one");
            }
        }
        let may_block = |debt: &Debt| debt.lease().is_some() || debt.may_repeat;
        let may_be_blocked = batch.is_orderly && self.of_topic(topic).any(|own| may_block(&own.debts[group]));
        // A new gRPC group starts at the end of a topic that has lost messages.
        let may_start_late = matches!(batch.protocol, Protocol::GrpcSimple | Protocol::GrpcPush)
            && !self.groups[group].begun_topics.contains(&topic)
            && self.messages.values().any(|own| self.lifetimes.may_expire(topic, now_ms - own.sent_ms));
        let known = &mut self.groups[group].receive_filters;
        if matches!(batch.protocol, Protocol::GrpcSimple | Protocol::GrpcPush) {
            known.insert((topic, batch.consumer), batch.filter);
        }
        let rivals = known.range((topic, 0)..(topic + 1, 0)).map(|(_, filter)| *filter);
        let rivals: Vec<_> = rivals.filter(|filter| *filter != batch.filter).collect();
        let mut broken = Vec::new();
        for (number, message) in self.messages.iter_mut().filter(|(_, message)| message.topic == topic) {
            let debt = &mut message.debts[group];
            let Some(place) = message.place.filter(|_| !batch.messages.contains(number)) else { continue };
            debt.is_optional |= may_start_late && debt.state == State::Ready;
            if !batch.queues.contains(&place.queue) || place.queue >= self.read_queues[topic] {
                continue;
            }
            let is_overtaken = last_offsets.get(&place.queue) > Some(&place.offset);
            if !batch.filter.accepts(*number) && (debt.state == State::Ready || debt.may_repeat) {
                debt.is_optional = true;
                // A message that another consumer's filter matches may be deferred, and then arrives as a retry.
                debt.may_repeat |= rivals.iter().any(|filter| filter.accepts(*number));
                if is_overtaken && batch.protocol != Protocol::Pull && !debt.may_repeat {
                    debt.state = State::FilteredOut;
                }
            }
            if !debt.is_exact() || debt.is_copy || self.lifetimes.may_expire(topic, now_ms - place.stored_ms)
            {
                continue;
            }
            let is_alive = !debt.may_die || debt.is_surely_leased(now_ms);
            let blocks = batch.is_orderly && is_alive && debt.lease().is_some_and(|lease| lease.is_orderly);
            if is_overtaken && (debt.state == State::Ready || blocks) {
                broken.push((Rule::Order, *number, "was overtaken"));
            } else if batch.messages.is_empty() && debt.state == State::Ready && !may_be_blocked {
                broken.push((Rule::Withheld, *number, "is missing in an empty answer"));
            }
        }
        broken.into_iter().for_each(|(rule, number, what)| self.report(rule, group, number, what));
    }

    fn answer(&mut self, now_ms: i64, delivery: (usize, usize, usize), verdict: Verdict, is_accepted: bool) {
        let (group, number, batch) = delivery;
        let max_retries = self.groups[group].max_retries;
        let debt = self.message(number).debts[group].clone();
        let lease = debt.lease().filter(|lease| lease.batch == batch);
        let is_valid = lease.is_some() && debt.is_surely_leased(now_ms);
        if !is_accepted {
            if is_valid && !self.is_restricted {
                self.report(Rule::Receipt, group, number, "has lost its receipt");
            }
            return;
        }
        let Some(lease) = lease else {
            // Giving up succeeds for any receipt.
            if verdict != Verdict::GiveUp && !debt.may_repeat {
                self.report(Rule::Receipt, group, number, "was accepted with an old receipt");
            } else if verdict == Verdict::Ack {
                self.message(number).debts[group].state = State::Consumed;
            }
            return;
        };
        let mut is_alone = true;
        for (other, message) in &mut self.messages {
            let keeps_order = lease.is_orderly && !debt.is_copy && !message.debts[group].is_copy;
            if let State::InFlight(own) = &mut message.debts[group].state {
                if own.received_ms == lease.received_ms {
                    own.proven_ms = own.proven_ms.min(now_ms + if keeps_order { 0 } else { PROOF_DELAY_MS });
                }
                is_alone &= *other == number;
            }
        }
        let debt = &mut self.message(number).debts[group];
        match verdict {
            Verdict::Ack => debt.state = State::Consumed,
            Verdict::Fail => {
                // In an orderly queue, only the first message in flight is charged.
                debt.charge(0, (is_valid && (is_alone || !lease.is_orderly)).into(), max_retries);
                let earliest_end_ms = now_ms + RETRY_DELAY_MS - EARLY_MS;
                let latest_end_ms = now_ms + RETRY_DELAY_MS + LATE_MS;
                debt.state = State::InFlight(Lease { earliest_end_ms, latest_end_ms, owner: None, ..lease });
            }
            Verdict::GiveUp => {
                debt.may_die = true;
                debt.must_die = is_valid;
                debt.shorten_lease(now_ms, now_ms);
            }
            Verdict::Hang => {}
        }
    }

    fn process(
        &mut self,
        now_ms: i64,
        (group, number): (usize, usize),
        verdict: Verdict,
        is_committed: bool,
    ) {
        let max_retries = self.groups[group].max_retries;
        let debt = &mut self.message(number).debts[group];
        if verdict != Verdict::Ack {
            debt.charge(1, 1, max_retries);
            debt.may_die |= verdict == Verdict::GiveUp;
            debt.must_die |= verdict == Verdict::GiveUp;
            debt.may_repeat |= !is_committed;
            debt.is_optional = false;
            debt.is_copy = true;
            debt.state = State::Retry { due_ms: now_ms + RETRY_DELAY_MS };
        } else if is_committed {
            debt.state = State::Consumed;
        }
    }

    /// A pull begins at the first message in flight, and so repeats the later ones.
    fn turn_to_pull(&mut self, group: usize) {
        let mut firsts = BTreeMap::new();
        for message in self.messages.values_mut() {
            let debt = &mut message.debts[group];
            debt.may_repeat |= debt.lease().is_some();
            if let Some(place) = message.place.filter(|_| debt.may_repeat) {
                let first = firsts.entry((message.topic, place.queue)).or_insert(place.offset);
                *first = place.offset.min(*first);
            }
        }
        for Message { topic, place, debts, .. } in self.messages.values_mut() {
            let is_later =
                |own: Place| firsts.get(&(*topic, own.queue)).is_some_and(|first| *first < own.offset);
            debts[group].may_repeat |= debts[group].state != State::Ready && place.is_some_and(is_later);
        }
    }

    fn reset(&mut self, now_ms: i64, (group, topic): (usize, usize), to: Position, may_skip: bool) {
        let queues = match to {
            Position::Offset { queue, .. } => queue..queue + 1,
            _ => 0..self.read_queues[topic],
        };
        let committed = self.groups[group].committed.clone();
        self.groups[group].committed.retain(|(own, queue), _| *own != topic || !queues.contains(queue));
        self.groups[group].begun_topics.insert(topic);
        let drops_retries = may_skip && to == Position::End;
        // A recent time counts as the end if no queue has a later message.
        let may_drop_retries = drops_retries || (may_skip && matches!(to, Position::Time(1..)));
        for message in self.of_topic(topic) {
            let debt = &mut message.debts[group];
            let may_have_copy = debt.may_have_copy(now_ms);
            let has_copy = debt.is_copy && !debt.may_repeat;
            let place = message.place.or(message.expired_place.filter(|_| debt.is_open()));
            let Some(place) = place.filter(|place| queues.contains(&place.queue)) else {
                debt.is_optional |= may_have_copy && may_drop_retries;
                continue;
            };
            let is_behind = match to {
                _ if message.place.is_none() => true,
                Position::End => true,
                Position::Time(time_ms) => place.stored_ms < time_ms,
                Position::Offset { offset, .. } => place.offset < offset,
            };
            if !may_skip {
                // The effect depends on the committed offset, which moves as leases end.
                debt.may_repeat |= !is_behind && debt.state != State::Ready;
                debt.is_optional |= is_behind && !committed.contains_key(&(topic, place.queue));
            } else if !is_behind {
                debt.replace(State::Ready);
                debt.may_repeat = may_have_copy;
            } else if drops_retries || !may_have_copy {
                debt.replace(State::Skipped);
            } else {
                debt.is_optional |= may_drop_retries || !has_copy;
            }
        }
    }

    fn delete_topic(&mut self, now_ms: i64, topic: usize) {
        for group in &mut self.groups {
            group.begun_topics.remove(&topic);
            group.committed.retain(|(own, _), _| *own != topic);
        }
        for message in self.of_topic(topic) {
            message.is_orphan = true;
            message.place = None;
            message.expired_place = None;
            for debt in message.debts.iter_mut().filter(|debt| debt.is_open()) {
                // A retry stays if it is among those that the group pulls, and dies if the group then pops.
                if debt.may_have_copy(now_ms) {
                    debt.is_optional = true;
                    debt.may_die = true;
                } else {
                    debt.replace(State::Skipped);
                }
            }
        }
    }

    fn delete_group(&mut self, now_ms: i64, group: usize, keeps_offsets: bool) {
        if keeps_offsets {
            return self.debts(group).for_each(|debt| debt.shorten_lease(now_ms, i64::MAX));
        }
        self.groups[group].begun_topics.clear();
        self.groups[group].committed.clear();
        for Message { place, debts, .. } in self.messages.values_mut() {
            debts[group].replace(if place.is_some() { State::Ready } else { State::Skipped });
        }
    }
}
