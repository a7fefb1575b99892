//! Derives the timeline of a message from its copies in the log, so that consuming has nothing to record.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_api::*;
use raftmq_broker::archive::optional;
use raftmq_broker::consume::owed::{is_copy_for, lease_of, topics_of_copies};
use raftmq_broker::consume::pop::attempts_of;
use raftmq_broker::queue::QueueKind;
use raftmq_broker::queue::message_search::{ArchiveSearch, KeyQuery, find_archived};
use raftmq_broker::queue::retry_queues::is_retry_queue;
use raftmq_broker::state::{Recall, short_id};
use raftmq_message::RecordView;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::names;
use raftmq_message::topic::{
    SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_CHECK_MAX_TIME_TOPIC, TRANS_HALF_TOPIC, group_of_dlq_topic,
    group_of_retry_topic,
};
use raftmq_store::LogSlice;

use super::local::LocalMember;

/// Once a timeline has this many events, those of further consumer groups are unknown.
const EVENTS_MAX: usize = 1000;
/// The search for copies gives up if a topic has this many messages with the same unique key.
const COPY_CANDIDATES_MAX: usize = 1024;
/// The search for the record that has waited for a delay level reads this many messages.
const SCHEDULED_CANDIDATES_MAX: usize = 16;

/// The consumer groups that have sent a message back.
#[derive(Default)]
pub(super) struct GroupsWithCopies {
    pub(super) names: BTreeSet<String>,
    /// True if a search has failed or was cut short, so that further consumer groups may have copies.
    pub(super) is_partial: bool,
}

pub(super) fn event(kind: EventKind, time_ms: Option<i64>) -> Event {
    Event { kind, time_ms, ..Event::default() }
}

pub(crate) fn traced_event(trace: &Consumption) -> Event {
    let kind = match trace.succeeded {
        Some(true) => EventKind::ListenerSucceeded,
        Some(false) => EventKind::ListenerFailed,
        None => EventKind::Received,
    };
    Event {
        group: Some(trace.group.clone()),
        consumer: trace.consumer.clone(),
        ..event(kind, trace.consumed_ms)
    }
}

impl LocalMember {
    /// Returns the events of a message, and then those of each consumer group.
    pub(super) fn timeline(&self, message: &RecordView<'_>, groups: &[Consumption]) -> Vec<Event> {
        let mut events = self.arrival_events(message);
        for consumption in groups {
            let known = (events.len() < EVENTS_MAX).then(|| self.group_events(message, consumption));
            let own = known.flatten().unwrap_or_else(|| vec![event(EventKind::Unknown, None)]);
            events.extend(own.into_iter().map(|one| Event { group: Some(consumption.group.clone()), ..one }));
        }
        events
    }

    /// Returns the consumer groups that have sent a message back, as these need have no offset in its topic.
    pub(super) fn groups_with_copies(&self, message: &RecordView<'_>) -> GroupsWithCopies {
        let Some(key) = message.property(names::UNIQ_KEY) else { return GroupsWithCopies::default() };
        let mut is_partial = false;
        let mut archive = ArchiveSearch::default();
        let mut find = |topic: &str, count| {
            let query = KeyQuery::since(message, topic, key, count);
            let found = self.broker().message_search().find(&query);
            is_partial |= found.is_err();
            let mut found = found.unwrap_or_default();
            archive.add_by_key(self.broker().replica(), &query, &mut found);
            found
        };
        let owner =
            |topic: &str| group_of_dlq_topic(topic).or(group_of_retry_topic(topic)).map(str::to_owned);
        let scheduled = find(SCHEDULE_TOPIC, COPY_CANDIDATES_MAX).into_iter();
        let mut groups: BTreeSet<_> = scheduled
            .filter_map(|slice| owner(RecordView::parse(&slice).ok()?.property(names::REAL_TOPIC)?))
            .collect();
        for topic in self.state().topics.all() {
            groups.extend(owner(&topic.name).filter(|_| !find(&topic.name, 1).is_empty()));
        }
        groups.retain(|group| self.existing_group(group).is_ok());
        groups.retain(|group| {
            let copies = self.copies_of(group, message);
            is_partial |= copies.is_none();
            copies.is_some_and(|copies| !copies.is_empty())
        });
        GroupsWithCopies { names: groups, is_partial: is_partial || archive.gap().is_some() }
    }

    fn arrival_events(&self, message: &RecordView<'_>) -> Vec<Event> {
        let time = |name| message.property(name)?.parse::<i64>().ok();
        let stored = self.stored_event(message);
        match (message.topic(), time(names::TIMER_OUT_MS)) {
            (SCHEDULE_TOPIC, _)
                if self
                    .state()
                    .level_recalls
                    .cancel(message.queue_id().unsigned_abs() + 1, message.queue_offset().unsigned_abs()) =>
            {
                vec![stored, event(EventKind::Recalled, None)]
            }
            (SCHEDULE_TOPIC, _) => vec![stored, event(EventKind::Due, Some(self.level_due_ms(message)))],
            (TRANS_HALF_TOPIC, _) => {
                let state = match self.is_waiting(message) {
                    true => event(EventKind::Undecided, None),
                    false => Event {
                        outcome: self.outcome_of(message),
                        ..event(EventKind::TransactionEnded, None)
                    },
                };
                vec![Event { kind: EventKind::Prepared, ..stored }, state]
            }
            (TIMER_TOPIC, Some(due_ms)) => {
                let recall = Recall { due_ms, offset: message.queue_offset().cast_unsigned() };
                match self.state().recalls.has(recall) {
                    true => vec![stored, event(EventKind::Recalled, None)],
                    false => vec![stored, event(EventKind::Due, Some(due_ms))],
                }
            }
            (_, due_ms) => {
                match time(names::TIMER_ENQUEUE_MS).zip(due_ms).or_else(|| self.level_wait(message)) {
                    Some((sent_ms, due_ms)) if stored.kind == EventKind::Stored => {
                        vec![
                            event(EventKind::Scheduled, Some(sent_ms)),
                            event(EventKind::Due, Some(due_ms)),
                            stored,
                        ]
                    }
                    _ => vec![stored],
                }
            }
        }
    }

    /// Tells from the later copies of its half message how a transaction has ended. Only a rollback makes no copy.
    fn outcome_of(&self, half: &RecordView<'_>) -> Option<TransactionOutcome> {
        let key = half.property(names::UNIQ_KEY)?;
        let physical_offset = half.physical_offset().cast_unsigned();
        let store = self.broker().replica().store();
        // The index knows all copies only if the log still has everything after the half message.
        let mut is_certain = physical_offset >= store.min_physical_offset() && store.has_dispatched_all();
        for (topic, outcome) in [
            // A transaction can still be committed after it was given up.
            (half.real_topic(), TransactionOutcome::Committed),
            (TRANS_CHECK_MAX_TIME_TOPIC, TransactionOutcome::GivenUp),
        ] {
            let found = self
                .broker()
                .candidates_for_key(topic, key, half.store_timestamp_ms(), COPY_CANDIDATES_MAX)
                .ok()?;
            for at in found.into_iter().filter(|at| *at > physical_offset) {
                let is_copy = |copy: RecordView<'_>| {
                    copy.topic() == topic && copy.property(names::UNIQ_KEY) == Some(key)
                };
                if store.record_at(at).is_some_and(|copy| RecordView::parse(&copy).is_ok_and(is_copy)) {
                    return Some(outcome);
                }
                is_certain = false;
            }
        }
        is_certain.then_some(TransactionOutcome::RolledBack)
    }

    /// Returns the beginning and the end of a delivered message's wait for its delay level.
    fn level_wait(&self, message: &RecordView<'_>) -> Option<(i64, i64)> {
        let id = message.property(names::UNIQ_KEY)?;
        let before = (0, message.store_timestamp_ms());
        let found = self.find(SCHEDULE_TOPIC, id, before, SCHEDULED_CANDIDATES_MAX).ok()?;
        let scheduled = found.iter().filter_map(|slice| RecordView::parse(slice).ok()).rfind(|waiting| {
            waiting.property(names::REAL_TOPIC) == Some(message.topic())
                && waiting.born_timestamp_ms() == message.born_timestamp_ms()
        })?;
        Some((scheduled.store_timestamp_ms(), self.level_due_ms(&scheduled)))
    }

    /// Returns the event for which a record was stored.
    fn stored_event(&self, record: &RecordView<'_>) -> Event {
        let failures = record.reconsume_times().unsigned_abs();
        let is_resent = failures == 0 && record.property(names::RESENT_FROM).is_some();
        let is_sent_back = record.property(names::REAL_TOPIC).is_some_and(is_retry_queue);
        let (kind, attempt) = match record.topic() {
            SCHEDULE_TOPIC if is_sent_back => (EventKind::Failed, failures),
            SCHEDULE_TOPIC | TIMER_TOPIC => (EventKind::Scheduled, 0),
            topic => match QueueKind::of_topic(topic) {
                QueueKind::DeadLetters => (EventKind::DeadLetter, failures),
                _ if is_resent => (EventKind::Resent, 0),
                QueueKind::Retries => (EventKind::RetryDue, failures + 1),
                _ => (EventKind::Stored, 0),
            },
        };
        let message = Some(GetMessage {
            topic: record.topic().to_owned(),
            broker: self.name().to_owned(),
            queue: record.queue_id().unsigned_abs(),
            offset: record.queue_offset().unsigned_abs(),
        });
        let attempt = (attempt > 0).then_some(attempt);
        Event { attempt, message, ..event(kind, Some(record.store_timestamp_ms())) }
    }

    /// Returns a consumer group's later copies of a message in the order of the log, or `None` if the index
    /// cannot tell them.
    fn copies_of(&self, group: &str, message: &RecordView<'_>) -> Option<Vec<LogSlice>> {
        let key = message.property(names::UNIQ_KEY)?;
        let physical_offset = message.physical_offset().cast_unsigned();
        let own_id = OffsetMessageId { store_host: message.store_host(), physical_offset }.format();
        // A client that sends a message back by itself names it by its unique key.
        let origins = [message.property(names::ORIGIN_MESSAGE_ID).unwrap_or(own_id.as_str()), key];
        let is_copy = |other: &RecordView<'_>| {
            is_copy_for(group, other)
                && other.property(names::ORIGIN_MESSAGE_ID).is_some_and(|id| origins.contains(&id))
        };
        let store = self.broker().replica().store();
        let since_ms = message.store_timestamp_ms();
        let mut copies = BTreeMap::new();
        for topic in topics_of_copies(self.state(), group, message) {
            let found = self.broker().candidates_for_key(&topic, key, since_ms, COPY_CANDIDATES_MAX).ok();
            for at in found.filter(|found| found.len() < COPY_CANDIDATES_MAX)? {
                let Some(record) = store.record_at(at).filter(|_| at > physical_offset) else { continue };
                if RecordView::parse(&record).is_ok_and(|other| other.topic() == topic && is_copy(&other)) {
                    copies.insert(at, record.into_slice());
                }
            }
            let query = KeyQuery::since(message, &topic, key, COPY_CANDIDATES_MAX);
            let archived = optional(|| find_archived(self.broker().replica(), &query, is_copy));
            let (archived, _) = archived.ok().filter(|(_, is_partial)| !is_partial)?;
            let archived = archived.into_iter().map(|copy| (copy.physical_offset(), copy));
            copies.extend(archived.filter(|(at, _)| *at > physical_offset));
        }
        Some(copies.into_values().collect())
    }

    /// Returns `None` if the search for copies could not be completed.
    fn group_events(&self, message: &RecordView<'_>, consumption: &Consumption) -> Option<Vec<Event>> {
        let group = &consumption.group;
        let slices = self.copies_of(group, message)?;
        let copies: Vec<_> = slices.iter().filter_map(|slice| RecordView::parse(slice).ok()).collect();
        let mut events: Vec<_> = copies.iter().map(|copy| self.stored_event(copy)).collect();
        // A retry that is moved to the queue which its consumers read is still the same attempt.
        let is_retry = |one: &Event| matches!(one.kind, EventKind::RetryDue | EventKind::Resent);
        let topic_of = |one: &Event| one.message.as_ref().map(|message| message.topic.clone());
        events.dedup_by(|next, one| {
            is_retry(one)
                && (one.kind, one.attempt) == (next.kind, next.attempt)
                && topic_of(one) != topic_of(next)
        });
        let newest = copies.last().unwrap_or(message);
        events.push(match consumption.state {
            // The events of the lane tell the rest.
            _ if consumption.owner.is_some() => {
                Event { owner: consumption.owner.clone(), ..event(EventKind::Filtered, None) }
            }
            ConsumptionState::Dead => return Some(events),
            ConsumptionState::InFlight => {
                let lease = self.lease_event(group, message).or_else(|| self.lease_event(group, newest));
                lease.unwrap_or(event(EventKind::InFlight, None))
            }
            ConsumptionState::Retrying if newest.topic() == SCHEDULE_TOPIC => Event {
                attempt: Some(newest.reconsume_times().unsigned_abs() + 1),
                ..event(EventKind::RetryDue, Some(self.level_due_ms(newest)))
            },
            ConsumptionState::Retrying | ConsumptionState::Waiting => {
                Event { is_deferred: consumption.is_deferred, ..event(EventKind::Waiting, None) }
            }
            ConsumptionState::Consumed => event(EventKind::Consumed, None),
            ConsumptionState::Filtered => event(EventKind::Filtered, None),
            ConsumptionState::Unknown => {
                let skipped = consumption.skipped;
                Event { skipped, ..event(EventKind::Unknown, skipped.and_then(|skip| skip.time_ms)) }
            }
        });
        Some(events)
    }

    fn lease_event(&self, group: &str, record: &RecordView<'_>) -> Option<Event> {
        let (.., terms) = lease_of(self.broker().replica(), group, record).ok()??;
        let consumers = self.broker().clients().consumer_ids(group);
        Some(Event {
            attempt: Some(
                attempts_of(record, is_retry_queue(record.topic()), terms.deliveries).unsigned_abs(),
            ),
            consumer: consumers.into_iter().find(|id| Some(short_id(id)) == terms.owner),
            ..event(EventKind::InFlight, Some(terms.popped_ms))
        })
    }
}
