//! Checks send requests and encodes them as records.
//!
//! All functions are synchronous and work on borrowed bytes.
//!
//! | module | content |
//! |---|---|
//! | `children` | lite topic and light queues of a message |
//! | `encoder` | records of a request's messages |
//! | `priority` | queue of a message with a priority |
//! | `property_scan` | properties that decide how a message is stored |
//! | `topic_cache` | topic and settings of a connection's last send |

mod children;
mod encoder;
mod priority;
mod property_scan;
#[cfg(test)]
mod tests;
mod topic_cache;

use std::sync::atomic::Ordering;
use std::time::Duration;

use raftmq_message::topic::{group_of_retry_topic, is_forbidden_to_send, validate_topic};

use super::dead_letter::{ReconsumeCount, dead_letter_group};
use super::records::{
    EncodedSend, MissingTarget, RecordBuffer, SendError, SendSettings, check_entry_size, illegal_message,
};
use crate::error::Error;
use crate::metadata::dynamic_config::DynamicConfig;
use crate::queue::kind::QueueKind;
use crate::state::{ProducerKeys, State, Topic, perm};
use encoder::MessageEncoder;

pub use encoder::SendRequest;
pub use topic_cache::TopicCache;

/// Validates a send and appends its records to `out.bytes`. Unless it is a batch, also appends its unique key to `out.keys`.
/// Leaves `out` unchanged on an error.
///
/// `holds_locks` returns true if a member of the given group has locked a queue.
pub(super) fn encode_send(
    settings: &SendSettings,
    state: &State,
    keys: &ProducerKeys,
    holds_locks: impl FnOnce(&str) -> bool,
    cache: &mut TopicCache,
    send: &SendRequest<'_>,
    out: &mut RecordBuffer,
) -> Result<EncodedSend, SendError> {
    let SendRequest { topic: name, body, .. } = *send;
    let (topic, config) = match cache.get_topic(state, &settings.dynamic_config, name) {
        (Some(topic), config) if !is_forbidden_to_send(name) => (topic, config),
        _ => return Err(missing_topic(name)),
    };
    // As in RocketMQ, a broker without write permission refuses only sends to ordered topics. For other topics it relies on
    // clients seeing the permission in the route and sending elsewhere.
    if config.permission & perm::WRITE == 0 && topic.order {
        return Err(Error::Forbidden("sending").into());
    }
    check_body(settings, config, body)?;
    let by_priority =
        priority::queue_by_priority(topic, send).map_err(|reason| illegal_message(settings, reason))?;
    let kind = QueueKind::of_topic(name);
    if config.checks_message_types && by_priority.is_none() && !kind.is_retries() {
        topic.check_message_type(property_scan::PropertyScan::new(send.properties, kind)?.message_type())?;
    }
    let own_queue =
        by_priority.or_else(|| children::queue_of_lite_topic(topic, send.queue_id, send.properties));
    let queue_id = choose_queue(settings, topic, own_queue.unwrap_or(send.queue_id))?;
    let queue_id = if by_priority.is_none() && state.barriers.funnels(name) { 0 } else { queue_id };
    let dead_letter_group = match kind.is_retries().then_some(name).and_then(group_of_retry_topic) {
        Some(group) => {
            let reconsume_count =
                ReconsumeCount { times: send.reconsume_times, max: send.max_reconsume_times };
            dead_letter_group(state, group, reconsume_count, holds_locks)?
        }
        None => None,
    };
    let children = children::ChildCheck { settings, config, topic };
    let encoder =
        MessageEncoder { settings, config, keys, send, kind, children, queue_id, dead_letter_group };
    let start = out.end();
    let encoded = encoder.encode(out).and_then(|encoded| {
        let bytes = out.bytes.len() - start.bytes + encoded.growth;
        check_entry_size(settings, bytes).map(|()| encoded)
    });
    let encoded = encoded.inspect_err(|_| out.truncate(start))?;
    let may_be_duplicate = encoded.may_be_duplicate && topic.dedup_window() != Some(Duration::ZERO);
    Ok(EncodedSend { queue_id, records: encoded.count, may_be_duplicate, is_timer: encoded.is_timer })
}

/// Returns the error for a send to a topic that does not exist or that clients are not allowed to send to.
fn missing_topic(name: &str) -> SendError {
    if let Err(error) = validate_topic(name) {
        return Error::from(error).into();
    }
    if is_forbidden_to_send(name) {
        return Error::SendForbidden(name.to_owned()).into();
    }
    SendError::Missing(match group_of_retry_topic(name) {
        Some(group) => MissingTarget::Retry(group.to_owned()),
        None => MissingTarget::Topic,
    })
}

fn check_body(settings: &SendSettings, config: &DynamicConfig, body: &[u8]) -> Result<(), Error> {
    if body.is_empty() || body.len() > config.message_bytes {
        return Err(illegal_message(settings, format!("the body has {} bytes", body.len())));
    }
    Ok(())
}

/// Validates and returns the requested queue id. If it is negative, picks a queue round-robin.
fn choose_queue(settings: &SendSettings, topic: &Topic, requested: i32) -> Result<i32, Error> {
    let queues = topic.queues();
    let queue_id = match u32::try_from(requested) {
        Ok(queue_id) => queue_id,
        Err(_) => settings.next_queue.fetch_add(1, Ordering::Relaxed) % topic.write_queues.max(1),
    };
    if queue_id >= queues {
        return Err(Error::NoSendQueue { topic: topic.name.clone(), queue_id: requested, queues });
    }
    // The cast cannot overflow, because a topic has far fewer than 2^31 queues.
    Ok(queue_id as i32)
}
