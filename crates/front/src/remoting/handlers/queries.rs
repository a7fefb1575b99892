//! Requests for messages by id or by key, and for the entries of a consume queue. Every member answers from its own data.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use raftmq_broker::limits::PULL_BYTES_MAX;
use raftmq_broker::queue::denied_topics::DeniedTopics;
use raftmq_broker::queue::message_search::{ArchiveSearch, KeyQuery};
use raftmq_broker::queue::queues::units_in;
use raftmq_broker::queue::reader::QueueReader;
use raftmq_remoting::Command;
use raftmq_remoting::body::{ConsumeQueueData, QueryConsumeQueueResponse};
use raftmq_remoting::codes::response;
use raftmq_remoting::header::{
    QueryConsumeQueueHeader, QueryMessageHeader, QueryMessageResponse, ViewMessageHeader,
};

use crate::bodies::subscription_data;
use crate::group::denied_topics::denied_topics;
use crate::group::group_context::GroupContext;
use crate::limits::{KEY_QUERY_MESSAGES_MAX, REPORTED_QUEUE_ENTRIES_MAX, UNIQUE_KEY_QUERY_MESSAGES_MAX};
use crate::network::channel::Channel;
use crate::network::shares::Budget;
use crate::reply::{HandlerResult, Refusal, Reply, json};

/// Handles request 33: returns the message at a physical offset.
pub(crate) async fn view_message(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = ViewMessageHeader::decode(&command)?;
    context.replica.wait_until_visible().await;
    let lookup = context.run_patient_lookup(move |context| {
        let record = context.broker.queues().record_at(header.offset);
        record.map(|record| Bytes::copy_from_slice(&record))
    });
    match lookup.await? {
        Some(record) => Reply::body(record),
        None => Err(Refusal::error(format!("can not find message by the offset, {}", header.offset))),
    }
}

/// Handles request 12: returns messages by key or tag, and the time of the newest indexed message.
pub(crate) async fn query_message(
    context: Arc<GroupContext>,
    channel: Arc<Channel>,
    command: Command,
) -> HandlerResult {
    let header = QueryMessageHeader::decode(&command)?;
    let max = if header.unique_key {
        UNIQUE_KEY_QUERY_MESSAGES_MAX
    } else {
        usize::try_from(header.max_num).unwrap_or(0).min(KEY_QUERY_MESSAGES_MAX)
    };
    let store = context.replica.store();
    // Without a leader, the latest messages may stay uncommitted for a long time, and the query then runs without them. It is
    // refused only if the index lags behind the committed log.
    if !context.replica.wait_until_visible().await && !store.has_dispatched_all() {
        let done = store.dispatched_physical_offset();
        let end = store.max_physical_offset();
        let remark = format!(
            "cannot search yet, because the index is being built: it covers {done} of {end} bytes of the \
             log"
        );
        return Err(Refusal::unavailable(remark));
    }
    let denied = denied_topics(&context, &channel, &command, &header.topic);
    let query = KeyQuery {
        topic: header.topic,
        key: header.key,
        stored_ms: (header.begin_timestamp, header.end_timestamp),
        max,
    };
    let kind = match header.index_type.as_deref() {
        Some("T") => KeyKind::Tag,
        Some("U") => KeyKind::Unique,
        _ if header.unique_key => KeyKind::Unique,
        _ => KeyKind::Key,
    };
    context
        .run_patient_report(move |context| {
            // The answer can be large, so it is refused if too much output is already waiting to be sent. The check is made this
            // late because that backlog can grow while the query waits for a background thread.
            if channel.is_congested() {
                return Err(Refusal::busy("too many bytes are waiting to be sent"));
            }
            context.check_bytes_left(&channel)?;
            find_messages(context, &channel, &query, kind, &denied)
        })
        .await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum KeyKind {
    Key,
    Unique,
    Tag,
}

/// Replies with the messages that match `query`.
fn find_messages(
    context: &GroupContext,
    channel: &Channel,
    query: &KeyQuery,
    kind: KeyKind,
    denied: &DeniedTopics,
) -> HandlerResult {
    let log = context.broker.message_search();
    let mut found = if kind == KeyKind::Tag { log.find_by_tag(query)? } else { log.find(query)? };
    let mut archive = ArchiveSearch::default();
    match kind {
        KeyKind::Tag => archive.add_by_tag(&context.replica, query, &mut found),
        KeyKind::Unique if !found.is_empty() => {}
        KeyKind::Unique | KeyKind::Key => archive.add_by_key(&context.replica, query, &mut found),
    }
    found.retain(|record| denied.guarding(record).is_none());
    // The answer has no way to say that it lacks some messages.
    if let Some(gap) = archive.gap().filter(|_| archive.has_failed() || found.is_empty()) {
        return Err(if archive.has_failed() { Refusal::unavailable(gap) } else { Refusal::error(gap) });
    }
    if found.is_empty() {
        let remark = "can not find message, maybe time range not correct";
        return Err(Refusal::new(response::QUERY_NOT_FOUND, remark));
    }
    let (last_ms, last_physical) = context.broker.newest_indexed_message().unwrap_or_default();
    let fields = QueryMessageResponse {
        index_last_update_timestamp: last_ms,
        // Offsets fit in 63 bits, so the conversion is lossless.
        index_last_update_phyoffset: last_physical as i64,
    };
    let bytes = found.iter().map(|record| record.len()).sum();
    if bytes > PULL_BYTES_MAX {
        // The share is checked before the copy takes its memory.
        channel.account().admit(Budget::Output, bytes).map_err(Refusal::busy)?;
    }
    let mut body = BytesMut::with_capacity(bytes);
    found.iter().for_each(|record| body.extend_from_slice(record));
    Ok(Reply { ext: fields.to_ext(), body: body.freeze() })
}

/// Handles request 321: returns entries of a consume queue, and the subscription of a group to its topic.
pub(crate) async fn query_consume_queue(context: &Arc<GroupContext>, command: &Command) -> HandlerResult {
    let header = QueryConsumeQueueHeader::decode(command)?;
    context.replica.wait_until_visible().await;
    context.run_lookup(move |context| read_consume_queue(context, &header)).await?
}

fn read_consume_queue(context: &GroupContext, header: &QueryConsumeQueueHeader) -> HandlerResult {
    let topic = &header.topic;
    let queue_id = header.queue_id;
    let exists = |id: &u32| {
        context.replica.store().queue(topic, *id).is_some()
            || *id == 0 && context.replica.has_light_queue(topic)
    };
    let id = u32::try_from(queue_id).ok().filter(exists);
    let Some(queue) = id.map(|id| QueueReader::new(&context.replica, topic, id)) else {
        return Err(Refusal::error(format!("{queue_id}@{topic} is not exist!")));
    };
    let offsets = queue.unexpired();
    let mut body = QueryConsumeQueueResponse {
        min_queue_index: offsets.start as i64,
        max_queue_index: offsets.end as i64,
        ..Default::default()
    };
    if let Some(group) = &header.consumer_group {
        let subscription = context.broker.clients().subscription(group, topic).map(subscription_data);
        body.filter_data = Some(match subscription {
            Some(_) => "null".to_owned(),
            None => format!("{group}@{topic} is not online!"),
        });
        body.subscription_data = subscription;
    }
    let count = usize::try_from(header.count).unwrap_or(0).min(REPORTED_QUEUE_ENTRIES_MAX);
    let from = u64::try_from(header.index).ok().filter(|from| offsets.contains(from));
    let units = units_in(queue, from.map_or(0..0, |from| from..from + count as u64))
        .map_err(|error| Refusal::unavailable(error.to_string()))?;
    body.queue_data = units
        .iter()
        .map(|(_, unit)| ConsumeQueueData {
            physic_offset: unit.physical_offset as i64,
            physic_size: unit.size as i32,
            tags_code: unit.tags_code,
            ..Default::default()
        })
        .collect();
    json(&body)
}
