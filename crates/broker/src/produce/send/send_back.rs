//! Handles messages that a consumer sends back, as it could not process them. A copy goes into the group's
//! retry topic, with a delay that grows with each redelivery, or into the group's dead letter topic after too
//! many redeliveries.
//!
//! A send-back request is handled like a send: it is batched with the other requests that arrived in the same socket read, and
//! answered when the batch is committed.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::{self, names};
use raftmq_message::topic::{dlq_topic, is_dead_letter_queue, retry_topic};
use raftmq_message::{RecordParts, RecordView};

use super::dead_letter::existing_group;
use super::records::{
    EncodedSend, MissingTarget, RecordBuffer, SendError, SendSettings, append_record, check_entry_size,
};
use super::redirect::{self, Redirect};
use crate::counters::traffic::{TrafficCounts, TrafficKind};
use crate::error::Error;
use crate::limits::COPY_GROWTH_BYTES_MAX;
use crate::queue::copies::copied_parts;
use crate::queue::reader::record_at;
use crate::replica::Replica;
use crate::state::{State, SubscriptionGroup, child_flags, may_enter_children, perm};

/// Delay level of a message's first retry, 10 s by default. Each further redelivery adds one level.
const FIRST_RETRY_LEVEL: i32 = 3;

/// A message that a consumer sends back.
#[derive(Clone, Copy, Debug)]
pub struct SendBack<'a> {
    /// The consumer group.
    pub group: &'a str,
    /// Physical offset of the message's record.
    pub offset: i64,
    /// Delay level that the consumer requests: 0 leaves it to the broker, a negative one makes the message a
    /// dead letter.
    pub delay_level: i32,
    /// Limit on redeliveries, if the consumer sets one.
    pub max_reconsume_times: Option<i32>,
    /// True if the client finds its listener by the topic that a retry names.
    pub needs_subscribed_topic: bool,
}

/// Checks the request and appends the record for the retry or dead letter topic. Writes nothing on an error.
pub(super) fn encode_send_back(
    settings: &SendSettings,
    replica: &Replica,
    send_back: &SendBack<'_>,
    out: &mut RecordBuffer,
) -> Result<EncodedSend, SendError> {
    let state = replica.state();
    let group = existing_group(state, send_back.group)?;
    // A retiring broker group takes the retries of its own messages, and hands them over.
    if settings.dynamic_config.current().permission & perm::WRITE == 0 && state.handover.change().is_none() {
        return Err(Error::Forbidden("sending").into());
    }
    let retry_queue = (group.retry_queues > 0).then(|| retry_queue(settings, state, &group)).transpose()?;
    let found = u64::try_from(send_back.offset).ok().and_then(|offset| record_at(replica, offset));
    let lost_error = || Error::MessageNotFound(send_back.offset);
    let slice = found.ok_or_else(lost_error)?;
    let record = RecordView::parse(&slice).map_err(|_| lost_error())?;
    let redirect = match retry_queue.filter(|_| !is_dead_letter(&group, send_back, &record)) {
        Some(queue_id) => retry_redirect(settings, &group.name, queue_id, send_back, &record),
        None if state.topics.has(&dlq_topic(&group.name)) => dead_letter_redirect(&group.name, &record),
        None => return Err(SendError::Missing(MissingTarget::DeadLetters(send_back.group.to_owned()))),
    };
    let reconsume_times = record.reconsume_times().saturating_add(1);
    let parts = RecordParts { reconsume_times, ..copied_parts(&record, settings.store_host) };
    let encoded = append_copy(settings, &redirect, parts, out)?;
    let one = TrafficCounts { messages: 1, operations: 1, ..TrafficCounts::default() };
    // A consumer can give its retry any origin, and each name would get a counter.
    let topic = Some(origin_topic(&record)).filter(|topic| state.topics.has(topic)).unwrap_or(record.topic());
    settings.traffic.add(topic, record.queue_id().cast_unsigned(), TrafficKind::SentBack(&group.name), one);
    Ok(encoded)
}

/// Selects the next queue of the group's retry topic.
pub(super) fn retry_queue(
    settings: &SendSettings,
    state: &State,
    group: &SubscriptionGroup,
) -> Result<i32, SendError> {
    let name = retry_topic(&group.name);
    let topic = state
        .topics
        .get(&name)
        .ok_or_else(|| SendError::Missing(MissingTarget::Retry(group.name.clone())))?;
    if topic.perm & perm::WRITE == 0 {
        return Err(Error::TopicNotWritable(name).into());
    }
    let queues = group.retry_queues.min(topic.write_queues).max(1);
    // The cast cannot overflow, because a topic has far fewer than 2^31 queues.
    Ok((settings.next_queue.fetch_add(1, Ordering::Relaxed) % queues) as i32)
}

fn is_dead_letter(group: &SubscriptionGroup, send_back: &SendBack<'_>, record: &RecordView<'_>) -> bool {
    let max = send_back.max_reconsume_times.unwrap_or(group.retry_max_times);
    record.reconsume_times() >= max || send_back.delay_level < 0
}

/// Redirects a failed message to a delay level, from which it is later delivered to queue `queue_id` of the group's retry topic.
fn retry_redirect(
    settings: &SendSettings,
    group: &str,
    queue_id: i32,
    send_back: &SendBack<'_>,
    record: &RecordView<'_>,
) -> Redirect {
    let level = match send_back.delay_level {
        0 => FIRST_RETRY_LEVEL.saturating_add(record.reconsume_times()),
        level => level,
    };
    let mut list = properties_of_retry(record, &[]);
    if send_back.needs_subscribed_topic {
        name_subscribed_topic(&mut list, record);
    }
    redirect::redirect_to_delay_level(&list, level, &retry_topic(group), queue_id, settings.delay_levels)
}

/// Lets the properties of a retry name the topic in which its consumer has read the message, because Go's client finds its
/// listener by that name. A dead letter names the topic from which it came instead.
pub(super) fn name_subscribed_topic(list: &mut String, record: &RecordView<'_>) {
    if is_dead_letter_queue(record.topic()) {
        *list = properties::set(list, names::RETRY_TOPIC, record.topic());
    }
}

pub(super) fn dead_letter_redirect(group: &str, record: &RecordView<'_>) -> Redirect {
    redirect_as_dead_letter(group, record, properties_of_retry)
}

/// Like [`dead_letter_redirect`], for a dead letter that moves from a lane to its base group. No consumer has read it in between.
pub(super) fn hand_over_redirect(group: &str, dead_letter: &RecordView<'_>) -> Redirect {
    redirect_as_dead_letter(group, dead_letter, properties_with_origin)
}

fn redirect_as_dead_letter(
    group: &str,
    record: &RecordView<'_>,
    properties_of: fn(&RecordView<'_>, &[(&str, &str)]) -> String,
) -> Redirect {
    let topic = origin_topic(record);
    let id = origin_message_id(record);
    let id = record.property(names::UNIQ_KEY).unwrap_or(&id);
    let dead_letters = dlq_topic(group);
    let own = [
        (names::DELAY, "0"),
        (names::DLQ_ORIGIN_TOPIC, topic),
        (names::DLQ_ORIGIN_MESSAGE_ID, id),
        (names::DEAD_IN, &dead_letters),
    ];
    let properties = properties_of(record, &own);
    Redirect { topic: dead_letters.into(), queue_id: 0, properties }
}

/// Returns the topic to which the message was first sent. A producer can name any origin, but a dead letter from a child
/// is later resent into that topic. So a message in a child always has its own topic as its origin.
pub(crate) fn origin_topic<'a>(record: &RecordView<'a>) -> &'a str {
    let is_in_child = child_flags(record) != 0 && may_enter_children(record.topic());
    record.property(names::RETRY_TOPIC).filter(|_| !is_in_child).unwrap_or(record.topic())
}

/// Returns the offset message id under which the message was originally stored, before any retries.
pub(crate) fn origin_message_id<'a>(record: &RecordView<'a>) -> Cow<'a, str> {
    record.property(names::ORIGIN_MESSAGE_ID).map_or_else(
        || {
            let store_host = record.store_host();
            // The cast is safe, because the physical offset of a stored record is never negative.
            let physical_offset = record.physical_offset() as u64;
            OffsetMessageId { store_host, physical_offset }.format().to_string().into()
        },
        Cow::Borrowed,
    )
}

/// Returns the message's properties extended by its original topic and message id and by the `added` properties.
pub(super) fn properties_with_origin(record: &RecordView<'_>, added: &[(&str, &str)]) -> String {
    let id = origin_message_id(record);
    let origin = [
        (names::RETRY_TOPIC, origin_topic(record)),
        (names::ORIGIN_MESSAGE_ID, &*id),
        (names::WAIT, "false"),
    ];
    let mut replaced = vec![names::ORIGIN_GROUP, names::INTERRUPTED_DELIVERIES];
    replaced.extend(origin.iter().chain(added).map(|(name, _)| *name));
    let mut list = properties::remove_all(record.properties(), &replaced);
    for (name, value) in origin.iter().chain(added) {
        properties::append(&mut list, name, value);
    }
    list
}

/// Returns [`properties_with_origin`], which for a dead letter also say where its consumer has read it.
pub(super) fn properties_of_retry(record: &RecordView<'_>, added: &[(&str, &str)]) -> String {
    let stated = || record.property(names::READ_FROM).or_else(|| record.property(names::DEAD_IN));
    let source = Some(record.topic()).filter(|topic| is_dead_letter_queue(topic)).or_else(stated);
    let source = source.map(|topic| (names::READ_FROM, topic));
    properties_with_origin(record, &[added, source.as_slice()].concat())
}

/// Returns the properties for a retry of a consumer group's own dead letter. The group has had that message both in its first topic and
/// as a dead letter, so the retry names neither for certain, and either consumer may get it.
pub(super) fn without_source(list: &str) -> String {
    let plain = properties::remove_all(list, &[names::READ_FROM, names::DEAD_IN]);
    match properties::get(list, names::RETRY_TOPIC) {
        Some(topic) => properties::set(&plain, names::DLQ_ORIGIN_TOPIC, topic),
        None => plain,
    }
}

/// Appends a copy of the message with its body unchanged, compressed or not.
pub(super) fn append_copy(
    settings: &SendSettings,
    redirect: &Redirect,
    copied: RecordParts<'_>,
    out: &mut RecordBuffer,
) -> Result<EncodedSend, Error> {
    let parts = RecordParts {
        topic: &redirect.topic,
        queue_id: redirect.queue_id,
        properties: &[&redirect.properties],
        ..copied
    };
    let bytes = parts.encoded_len() + redirect.delivery_growth_bytes();
    check_entry_size(settings, bytes.saturating_sub(COPY_GROWTH_BYTES_MAX))?;
    append_record(settings, &parts, &mut out.bytes)?;
    Ok(EncodedSend { queue_id: redirect.queue_id, records: 1, may_be_duplicate: false, is_timer: false })
}
