//! Operator requests that only a consumer can answer. The broker relays each over the consumer's connection, through another
//! member of the Raft group if necessary, and relays the answer back.

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use raftmq_broker::clients::Client;
use raftmq_message::id::OffsetMessageId;
use raftmq_remoting::body::{ClientStatus, ConsumerStatus};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{ConsumerClientHeader, ConsumerStatusHeader};
use raftmq_remoting::{Command, fastjson};

use crate::group::group_context::GroupContext;
use crate::limits::{
    CLIENT_CALL_TIMEOUT, CONSUMER_STATUS_BYTES_MAX, CONSUMER_STATUS_CALLS_MAX, CONSUMER_STATUS_REQUESTS_MAX,
    CONSUMER_STATUS_TIMEOUT,
};
use crate::network::calls::{CallError, request_to_client};
use crate::network::client_connection::ClientConnection;
use crate::reply::{HandlerResult, Refusal, Reply};

/// The oldest client version that answers requests 307 (running info) and 309 (consume directly): V3_1_8_SNAPSHOT.
pub(crate) const RUNNING_INFO_VERSION_MIN: i32 = 62;
/// The oldest client version that answers request 221 (consumer offsets): V3_0_7_SNAPSHOT.
const CONSUMER_STATUS_VERSION_MIN: i32 = 28;

/// Handles request 307: returns the running state of a consumer.
pub(crate) async fn running_info(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = ConsumerClientHeader::decode(&command)?;
    call_consumer(&context, &header, request_to_client(command.code, command.ext.clone())).await
}

/// Handles request 309: makes one consumer process a given message now, independently of the message's normal delivery.
pub(crate) async fn consume_directly(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let header = ConsumerClientHeader::decode(&command)?;
    let id = header.msg_id.as_deref().unwrap_or_default();
    let id = OffsetMessageId::parse(id).map_err(|error| Refusal::error(format!("msgId: {error}")))?;
    context.replica.wait_until_visible().await;
    let missing = || {
        let remark = format!("can not find message by the offset, {}", id.physical_offset);
        Refusal::error(remark)
    };
    let offset = id.physical_offset.cast_signed();
    let lookup = context.run_patient_lookup(move |context| context.broker.queues().record_at(offset));
    let record = lookup.await?.ok_or_else(missing)?;
    let mut ext = command.ext.clone();
    ext.set("brokerName", &context.config.broker_name);
    call_consumer(&context, &header, request_to_client(command.code, ext).with_body(record)).await
}

/// Sends a request to a member of a consumer group, and returns the member's answer.
async fn call_consumer(
    context: &GroupContext,
    header: &ConsumerClientHeader,
    mut request: Command,
) -> HandlerResult {
    // A signature is valid for any request code, so the consumer could use the operator's rights with it.
    request.ext.remove("AccessKey").remove("Signature").remove("SecurityToken");
    let group = &header.consumer_group;
    let id = &header.client_id;
    let client = context
        .broker
        .clients()
        .consumer_client(group, id)
        .ok_or_else(|| Refusal::error(format!("The Consumer <{group}> <{id}> not online")))?;
    if client.version < RUNNING_INFO_VERSION_MIN {
        let remark = format!(
            "The Consumer <{id}> Version <{}> too low to finish, please upgrade it to V3_1_8_SNAPSHOT",
            client.version
        );
        return Err(Refusal::error(remark));
    }
    match client.connection.call(request, CLIENT_CALL_TIMEOUT).await {
        Ok(answer) if answer.code == response::SUCCESS => Ok(Reply { ext: answer.ext, body: answer.body }),
        Ok(answer) => Err(Refusal::new(answer.code, answer.remark.unwrap_or_default())),
        Err(error @ CallError::Timeout(_)) => Err(Refusal::new(
            response::CONSUME_MSG_TIMEOUT,
            format!("consumer <{group}> <{id}> Timeout: {error}"),
        )),
        Err(error) => Err(Refusal::error(format!("invoke consumer <{group}> <{id}> Exception: {error}"))),
    }
}

/// Handles request 223: returns the offsets of each member of a consumer group in a topic. Members that do not answer are
/// left out.
pub(crate) async fn consumer_status(context: Arc<GroupContext>, command: Command) -> HandlerResult {
    let mut header = ConsumerStatusHeader::decode(&command)?;
    let _permit = context.process.status_requests.try_acquire().map_err(|_| {
        Refusal::busy(format!(
            "the members of {CONSUMER_STATUS_REQUESTS_MAX} consumer groups are being asked for their offsets"
        ))
    })?;
    let client_id = header.client_id.take().filter(|id| !id.trim().is_empty());
    let mut clients = context.broker.clients().consumer_clients(&header.group);
    if clients.is_empty() {
        let remark = format!("No Any Consumer online in the consumer group: [{}]", header.group);
        return Err(Refusal::error(remark));
    }
    clients.retain(|client| client_id.as_deref().is_none_or(|id| id == &*client.id));
    if let Some(old) = clients.iter().find(|client| client.version < CONSUMER_STATUS_VERSION_MIN) {
        let remark = format!("the client does not support this feature. version={}", old.version);
        return Err(Refusal::error(remark));
    }
    let queries = clients.into_iter().map(|client| query_status(client, header.clone()));
    let mut answers = stream::iter(queries).buffer_unordered(CONSUMER_STATUS_CALLS_MAX);
    let mut status = ConsumerStatus::default();
    let mut bytes = 0;
    while let Some(answer) = answers.next().await {
        let Some((id, answer)) = answer else { continue };
        bytes += answer.len();
        if bytes > CONSUMER_STATUS_BYTES_MAX {
            let remark =
                format!("the consumers' answers exceed the limit of {CONSUMER_STATUS_BYTES_MAX} bytes");
            return Err(Refusal::error(remark));
        }
        match fastjson::parse::<ClientStatus>(&answer) {
            Ok(client) => drop(status.consumer_table.insert(id.to_string(), client.message_queue_table)),
            Err(error) => tracing::debug!(client = %id, %error, "a consumer's status cannot be decoded"),
        }
    }
    Reply::body(status.to_json().map_err(|error| Refusal::error(error.to_string()))?)
}

/// Asks a consumer for its offsets. Returns its client id and its answer, or `None` if it fails or does not answer in time.
async fn query_status(
    client: Client<ClientConnection>,
    header: ConsumerStatusHeader,
) -> Option<(Arc<str>, bytes::Bytes)> {
    let request = request_to_client(request::GET_CONSUMER_STATUS_FROM_CLIENT, header.to_ext());
    match client.connection.call(request, CONSUMER_STATUS_TIMEOUT).await {
        Ok(answer) if answer.code == response::SUCCESS => Some((client.id, answer.body)),
        Ok(answer) => {
            tracing::debug!(
                client = %client.id, code = answer.code, remark = ?answer.remark,
                "a consumer has refused to return its status"
            );
            None
        }
        Err(error) => {
            tracing::debug!(client = %client.id, %error, "a consumer has not returned its status");
            None
        }
    }
}
