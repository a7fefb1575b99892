//! Requests about clients: heartbeats, unregistration, members of consumer groups, and checks of subscriptions.
//!
//! The members of the Raft group report their clients to each other, so any member can answer these requests.

use std::sync::Arc;

use raftmq_broker::queue::filter::is_tag_type;
use raftmq_remoting::body::{CheckClientRequest, ConsumerIdList, SubscriptionData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{ConsumerGroupHeader, HeartbeatResponse, UnregisterClientHeader};
use raftmq_remoting::{Command, Ext, fastjson};

use crate::group::group_context::GroupContext;
use crate::group::heartbeats::{Heartbeat, apply_heartbeat, leave_groups, store_joined_groups};
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;
use crate::reply::{HandlerResult, Refusal, Reply};

/// Handles request 34, a heartbeat: registers a client in its groups.
pub(crate) async fn heartbeat(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
) -> HandlerResult {
    let outcome =
        apply_heartbeat(context, ClientConnection::Local(channel.clone()), Heartbeat::decode(command)?)?;
    // Pass the heartbeat on to the other members of the Raft group, without any ext fields that the client has added.
    let forwarded = Command::request(request::HEART_BEAT, Ext::new()).with_body(command.body.clone());
    context.mux_sessions.broadcast(
        &ClientConnection::Local(channel.clone()),
        Command { language: command.language, version: command.version, ..forwarded },
    );
    // Groups are created last, so that the client is registered even if a creation fails.
    let created = store_joined_groups(context, outcome.groups).await;
    outcome.first_refusal.and(created)?;
    let answer = HeartbeatResponse { supports_v2: true, subscription_changed: true };
    Reply::with_fields(answer.to_ext())
}

/// Handles request 35: removes a client from a producer group, a consumer group or both. Registrations of the same client
/// id over another connection remain.
pub(crate) fn unregister_client(
    context: &GroupContext,
    channel: &Arc<Channel>,
    command: &Command,
) -> HandlerResult {
    let header = UnregisterClientHeader::decode(command)?;
    let connection = ClientConnection::Local(channel.clone());
    leave_groups(context, &connection, &header);
    context
        .mux_sessions
        .broadcast(&connection, Command::request(request::UNREGISTER_CLIENT, header.to_ext()));
    Reply::empty()
}

/// Handles request 38: returns the client ids of the members among which a consumer group's queues are divided.
pub(crate) fn consumer_ids(context: &GroupContext, command: &Command) -> HandlerResult {
    let group = ConsumerGroupHeader::decode(command)?.consumer_group;
    let mut consumer_id_list = context.broker.assignable_consumers(&group);
    // The id of such a client names its process, so a second entry is a second connection, whose queues nobody would read.
    if command.is_from_old_cpp() {
        consumer_id_list.sort_unstable();
        consumer_id_list.dedup();
    }
    if consumer_id_list.is_empty() {
        return Err(Refusal::error(format!("no consumer for this group, {group}")));
    }
    Reply::body(
        fastjson::to_vec(&ConsumerIdList { consumer_id_list })
            .map_err(|error| Refusal::error(error.to_string()))?,
    )
}

/// Handles request 46: validates a subscription's expression. Clients send it before using a non-tag filter, such as SQL92.
pub(crate) fn check_subscription(context: &GroupContext, command: &Command) -> HandlerResult {
    let request: CheckClientRequest = fastjson::parse(&command.body)
        .map_err(|error| Refusal::error(format!("invalid client check request: {error}")))?;
    let SubscriptionData { sub_string, expression_type, .. } = &request.subscription_data;
    if !is_tag_type(Some(expression_type)) {
        let filter = context.broker.parse_filter(sub_string, Some(expression_type));
        filter.map_err(|error| Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, error.to_string()))?;
    }
    Reply::empty()
}
