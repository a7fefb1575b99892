//! Functions that extract keys, tags and due times from a message's record for the ConsumeQueues, the key index and the
//! timer index.

use std::collections::BTreeSet;

use raftmq_message::child::{LIGHT_QUEUE_NAME_LEN_MAX, is_lite_name, light_queues_in};
use raftmq_message::properties::{names, split_keys};
use raftmq_message::record::sys_flag;
use raftmq_message::topic::{PARCEL_TOPIC, TIMER_TOPIC, is_retry_or_dead_letter_queue, is_system_topic};
use raftmq_message::{RecordView, hash, timer};
use raftmq_store::{CommittedRecord, DueTimeFunction, Extractor, KeyFunction, NO_PARENT, TagsCodeFunction};

use crate::limits::INDEXED_DELAY_MAX;
use crate::state::parcel;

pub(super) const TAGS_CODE: Extractor<TagsCodeFunction> =
    Extractor { properties: &[names::TAGS, names::TIMER_OUT_MS], extract: tags_code };
pub(super) const KEYS: Extractor<KeyFunction> =
    Extractor { properties: &[names::UNIQ_KEY, names::KEYS], extract: keys };
pub(super) const DUE_MS: Extractor<DueTimeFunction> =
    Extractor { properties: &[names::TIMER_OUT_MS, names::TIMER_ENQUEUE_MS], extract: indexed_due_ms };

/// Returns the hash of a message's tags or, in the queue of timer messages, its due time.
fn tags_code(message: &CommittedRecord<'_>) -> i64 {
    let tags_code = || message.property(names::TAGS).map_or(0, hash::tags_code);
    due_ms(message).unwrap_or_else(tags_code)
}

/// Returns the due time of a message in the queue of timer messages.
fn due_ms(message: &CommittedRecord<'_>) -> Option<i64> {
    let waits = message.record.topic() == TIMER_TOPIC && message.record.queue_id() == 0;
    waits.then(|| timer::read_due_ms(message.property(names::TIMER_OUT_MS)))
}

/// Returns the due time of a timer message, unless it waits too long for the index; see `waiting_timers.rs`.
fn indexed_due_ms(message: &CommittedRecord<'_>) -> Option<i64> {
    let due_ms = due_ms(message)?;
    let sent_ms = message.property(names::TIMER_ENQUEUE_MS).and_then(|ms| ms.parse().ok()).unwrap_or(due_ms);
    let delay_ms = due_ms.saturating_sub(sent_ms.max(message.record.store_timestamp_ms()));
    (delay_ms <= INDEXED_DELAY_MAX.as_millis() as i64).then_some(due_ms)
}

/// Passes a message's unique key and each of its `KEYS` to `add`. Records whose `sys_flag` marks them as prepared or rolled back
/// are not indexed, because consumers must not find them. A parcel has the keys of the messages that it carries.
fn keys(message: &CommittedRecord<'_>, add: &mut dyn FnMut(&str)) {
    if message.record.topic() != PARCEL_TOPIC {
        return add_keys(&message.record, |name| message.property(name), add);
    }
    let body = message.record.body();
    let mut keys = BTreeSet::new();
    for (_, range) in parcel::decode(body).unwrap_or_default() {
        let Ok(carried) = RecordView::parse(&body[range]) else { continue };
        add_keys(&carried, |name| carried.property(name), |key| keys.extend([key]));
    }
    keys.into_iter().for_each(add);
}

fn add_keys<'a>(
    record: &RecordView<'_>,
    property: impl Fn(&str) -> Option<&'a str>,
    add: impl FnMut(&'a str),
) {
    let transaction = record.sys_flag() & sys_flag::TRANSACTION_MASK;
    if [sys_flag::TRANSACTION_PREPARED, sys_flag::TRANSACTION_ROLLBACK].contains(&transaction) {
        return;
    }
    let sent_with = property(names::KEYS).into_iter().flat_map(split_keys);
    property(names::UNIQ_KEY).into_iter().chain(sent_with).for_each(add);
}

/// Passes the parent and the name of each child that a message enters to `add`. Its copies keep their flags,
/// but enter no child while they wait, nor as retries or dead letters.
pub(super) fn children(message: &CommittedRecord<'_>, add: &mut dyn FnMut(&str, &str)) {
    let flags = child_flags(&message.record);
    if flags == 0 || !may_enter_children(message.record.topic()) {
        return;
    }
    let property = |flag: i32, name: &str| (flags & flag != 0).then(|| message.property(name)).flatten();
    if let Some(name) = property(sys_flag::IN_LITE_TOPIC, names::LITE_TOPIC).filter(|name| is_lite_name(name))
    {
        add(message.record.topic(), name);
    }
    let listed =
        property(sys_flag::IN_LIGHT_QUEUES, names::MULTI_DISPATCH).into_iter().flat_map(light_queues_in);
    listed.filter(|name| name.len() <= LIGHT_QUEUE_NAME_LEN_MAX).for_each(|name| add(NO_PARENT, name));
}

/// Returns the flags that say which kinds of children a message names. Its retries and dead letters keep these flags.
pub(crate) fn child_flags(record: &RecordView<'_>) -> i32 {
    record.sys_flag() & (sys_flag::IN_LITE_TOPIC | sys_flag::IN_LIGHT_QUEUES)
}

pub(crate) fn may_enter_children(topic: &str) -> bool {
    !is_retry_or_dead_letter_queue(topic) && !is_system_topic(topic)
}

#[cfg(test)]
mod tests;
