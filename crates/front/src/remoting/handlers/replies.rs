//! Replies in RocketMQ's request-reply messaging. A consumer's reply is pushed to the client that sent the request message,
//! whichever member that client is connected to. The reply is also stored as a message, as in RocketMQ.

use std::sync::Arc;

use bytes::Bytes;
use raftmq_broker::produce::send::{
    REGION_NAME, RecordBuffer, SendError, TopicCache, remove_broker_properties,
};
use raftmq_broker::queue::QueueKind;
use raftmq_message::id::OffsetMessageId;
use raftmq_message::properties::{self, names};
use raftmq_raft::MessagePosition;
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{PushReplyHeader, SendHeader, SendResponse};

use crate::group::group_context::GroupContext;
use crate::limits::{CLIENT_CALL_TIMEOUT, REPLY_OVERHEAD_BYTES};
use crate::network::calls::request_to_client;
use crate::network::channel::Channel;
use crate::remoting::handlers::sending::{convert_send, create_missing_target};
use crate::reply::{HandlerResult, Refusal, Reply};

/// Handles requests 324 and 325, with which a consumer replies to a request message. The future succeeds once the requesting
/// client has the reply. Delivery continues even if the future is dropped.
pub(crate) fn reply(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
) -> Result<impl Future<Output = HandlerResult> + Send + use<>, Refusal> {
    let bytes = command.body.len() + REPLY_OVERHEAD_BYTES;
    context.process.admit_bytes(bytes)?;
    context.process.bytes_in_flight.add(bytes);
    let context = context.clone();
    let channel = channel.clone();
    let command = command.with_own_memory();
    let delivery = raftmq_world::spawn(async move {
        let outcome = deliver_and_store(&context, &channel, &command).await;
        context.process.bytes_in_flight.sub(bytes);
        outcome
    });
    Ok(async { delivery.await.unwrap_or_else(|error| Err(Refusal::error(error.to_string()))) })
}

/// Sends a reply to the requesting client and stores it. A failure to store it does not fail the request.
async fn deliver_and_store(context: &GroupContext, channel: &Channel, command: &Command) -> HandlerResult {
    let header = SendHeader::decode(command)?;
    let (records, queue_id) = encode_reply(context, channel, command, &header).await?;
    context.charge_records(command, records.bytes.len());
    let pushed = push_to_requester(context, channel, &header, &command.body).await;
    let RecordBuffer { bytes, keys } = records;
    let position = if context.broker.settings().stores_replies {
        let stored = context.replica.store_messages(bytes, 1).await;
        let stored =
            stored.map_err(|error| tracing::debug!(%error, "a reply was sent but could not be stored"));
        stored.ok().and_then(|positions| positions.first().copied())
    } else {
        None
    };
    pushed?;
    let id = |position: MessagePosition| {
        OffsetMessageId { store_host: context.config.store_host, physical_offset: position.physical_offset }
            .format()
    };
    let fields = SendResponse {
        msg_id: position.map_or_else(|| "0".into(), |position| id(position).to_string().into()),
        queue_id,
        queue_offset: position.map_or(0, |position| position.queue_offset as i64),
        transaction_id: Some(keys.into()),
        region: Some(REGION_NAME.into()),
        trace_on: context.broker.settings().trace_on,
        recall_handle: None,
    };
    Reply::with_fields(fields.to_ext())
}

/// Encodes the reply as a message, and returns it with its queue id. Creates its topic first if it is missing and the settings
/// allow that.
async fn encode_reply(
    context: &GroupContext,
    channel: &Channel,
    command: &Command,
    header: &SendHeader<'_>,
) -> Result<(RecordBuffer, i32), Refusal> {
    if header.batch {
        return Err(Refusal::invalid_parameter("a reply must be one message, not a batch"));
    }
    let send = convert_send(header, &command.body, channel.peer);
    let mut cache = TopicCache::default();
    let mut records = RecordBuffer::default();
    let encoded = match context.broker.send_encoder().encode_send(&mut cache, &send, &mut records) {
        Err(SendError::Missing(missing)) => {
            create_missing_target(context, command, &missing).await?;
            context.broker.send_encoder().encode_send(&mut cache, &send, &mut records)
        }
        encoded => encoded,
    };
    match encoded {
        Ok(encoded) => Ok((records, encoded.queue_id)),
        Err(SendError::Refused(error)) => Err(error.into()),
        Err(SendError::Missing(_)) => {
            Err(Refusal::unavailable("the topic was deleted while the reply was sent"))
        }
    }
}

/// Sends the reply to the requesting client, and waits until that client confirms it.
async fn push_to_requester(
    context: &GroupContext,
    channel: &Channel,
    header: &SendHeader<'_>,
    body: &Bytes,
) -> Result<(), Refusal> {
    let Some(requester) = properties::get(&header.properties, names::REPLY_TO_CLIENT) else {
        return Err(Refusal::error("reply message properties[REPLY_TO_CLIENT] is null"));
    };
    let Some(client) = context.broker.clients().producer_client(requester) else {
        let remark = format!("push reply message fail, channel of <{requester}> not found.");
        return Err(Refusal::error(remark));
    };
    let now_ms = context.message_time_ms();
    let list = remove_broker_properties(&header.properties, QueueKind::of_topic(&header.topic));
    let pushed = PushReplyHeader {
        producer_group: header.producer_group.to_string(),
        topic: header.topic.to_string(),
        default_topic: header.default_topic.to_string(),
        default_topic_queue_nums: header.default_topic_queue_nums,
        queue_id: header.queue_id,
        sys_flag: header.sys_flag,
        born_timestamp_ms: header.born_timestamp_ms,
        flag: header.flag,
        properties: properties::set(&list, names::PUSH_REPLY_TIME, &now_ms.to_string()),
        reconsume_times: header.reconsume_times,
        unit_mode: header.unit_mode,
        born_host: channel.peer.to_string(),
        store_host: context.config.store_host.to_string(),
        store_timestamp_ms: now_ms,
    };
    let request = request_to_client(request::PUSH_REPLY_MESSAGE_TO_CLIENT, pushed.to_ext());
    match client.connection.call(request.with_body(body.clone()), CLIENT_CALL_TIMEOUT).await {
        Ok(answer) if answer.code == response::SUCCESS => Ok(()),
        other => {
            tracing::debug!(
                asker = requester, answer = ?other.map(|answer| (answer.code, answer.remark)),
                "the requesting client has not accepted a reply"
            );
            Err(Refusal::error(format!("push reply message to {requester}fail.")))
        }
    }
}
