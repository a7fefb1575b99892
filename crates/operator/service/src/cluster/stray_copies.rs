//! Adds to a message's details the retries and dead letters that are on other broker groups.
//!
//! A client that cannot send a failed message back, as in a failover, sends a copy to its retry topic on any broker group. The
//! message's own broker group sees only the commit, and takes it for a success.

use futures_util::future::join_all;
use raftmq_api::time::format_time;
use raftmq_api::*;
use raftmq_cluster::call::{Call, Found};
use raftmq_cluster::fan_out::FanOut;
use raftmq_message::properties::names;
use raftmq_message::topic::{group_of_dlq_topic, group_of_retry_topic, is_dead_letter_queue};

/// The clock of another broker group may be this far behind.
const CLOCK_SKEW_MS_MAX: i64 = 60_000;

/// Returns the copies of a message that other broker groups have, the oldest first.
pub(super) async fn find(fan_out: &FanOut<'_>, details: &MessageDetails) -> Vec<MessageDetails> {
    let original = &details.message;
    let has_others = fan_out.directory.select(None).is_ok_and(|brokers| brokers.len() > 1);
    let looks_consumed = details.consumption.iter().any(|own| own.state == ConsumptionState::Consumed);
    if !has_others || !looks_consumed || original.is_copy() {
        return Vec::new();
    }
    let search = SearchMessages {
        id: Some(original.id.clone()),
        since: Some(format_time(original.stored_ms - CLOCK_SKEW_MS_MAX)),
        ..SearchMessages::default()
    };
    // A broker group that does not answer adds a warning.
    let parts = fan_out.execute::<Found>(None, Call::of(search)).await.unwrap_or_default();
    let others = parts.into_iter().filter(|(broker, _)| *broker != original.broker);
    let mut found: Vec<_> = others.flat_map(|(_, part)| copies_among(part.messages, original)).collect();
    found.sort_by_key(|copy| (copy.stored_ms, copy.physical_offset));
    join_all(found.into_iter().map(|copy| details_of(fan_out, copy))).await
}

async fn details_of(fan_out: &FanOut<'_>, message: Message) -> MessageDetails {
    let shown = fan_out.execute::<MessageDetails>(Some(&message.broker), Call::of(message.query())).await;
    match shown.ok().and_then(|mut parts| parts.pop()) {
        Some((_, details)) => details,
        None => MessageDetails { message, consumption: Vec::new(), timeline: Vec::new() },
    }
}

/// Returns the copies of `original` among the messages that have its id on one other broker group.
fn copies_among(mut messages: Vec<Message>, original: &Message) -> Vec<Message> {
    // A repeated send can store a message on two broker groups, and each has copies of its own.
    let has_twin = messages.iter().any(|other| other.topic == original.topic);
    messages.retain(|other| {
        let origin = other.properties.get(names::ORIGIN_MESSAGE_ID);
        let is_named = origin.is_some_and(|id| *id == original.id || *id == original.offset_id);
        // Java 5.3 names no origin in the copy of a first failure.
        let is_implied = !has_twin && other.properties.get(names::RETRY_TOPIC) == Some(&original.topic);
        other.id == original.id && group_of(other).is_some() && (is_named || is_implied)
    });
    messages
}

/// Lets the newest copy decide for each consumer group that seems to have consumed the message.
pub(super) fn merge(details: &mut MessageDetails, copies: &[MessageDetails]) {
    for consumption in details.consumption.iter_mut().filter(|own| own.state == ConsumptionState::Consumed) {
        let reader = consumption.owner.as_deref().unwrap_or(&consumption.group);
        let own: Vec<_> = copies.iter().filter(|copy| group_of(&copy.message) == Some(reader)).collect();
        let Some(newest) = own.last() else { continue };
        let is_later_copy = |event: &Event| {
            event.group.as_deref() == Some(reader) && event.time_ms > Some(newest.message.stored_ms)
        };
        if !details.timeline.iter().any(is_later_copy) {
            consumption.state = state_of(newest, reader);
        }
        // The events of the lane tell the rest.
        if consumption.owner.is_some() {
            continue;
        }
        let last = match consumption.state {
            ConsumptionState::Dead => None,
            ConsumptionState::Consumed => Some(EventKind::Consumed),
            ConsumptionState::InFlight => Some(EventKind::InFlight),
            ConsumptionState::Retrying | ConsumptionState::Waiting => Some(EventKind::Waiting),
            ConsumptionState::Filtered | ConsumptionState::Unknown => Some(EventKind::Unknown),
        };
        let group = Some(consumption.group.clone());
        details.timeline.retain(|event| event.group != group || event.kind != EventKind::Consumed);
        let stored = own.iter().filter_map(|copy| copy.timeline.first().cloned());
        let events = stored.chain(last.map(|kind| Event { kind, ..Event::default() }));
        details.timeline.extend(events.map(|event| Event { group: group.clone(), ..event }));
    }
}

fn group_of(copy: &Message) -> Option<&str> {
    group_of_dlq_topic(&copy.topic).or_else(|| group_of_retry_topic(copy.target_topic()))
}

fn state_of(copy: &MessageDetails, group: &str) -> ConsumptionState {
    match copy.consumption.iter().find(|own| own.group == group).map(|own| own.state) {
        _ if is_dead_letter_queue(&copy.message.topic) => ConsumptionState::Dead,
        _ if copy.message.is_waiting => ConsumptionState::Retrying,
        Some(ConsumptionState::Waiting) => ConsumptionState::Retrying,
        state => state.unwrap_or(ConsumptionState::Unknown),
    }
}
