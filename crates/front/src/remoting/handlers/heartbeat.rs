//! Requests about clients: heartbeats, unregistration, members of consumer groups, and checks of subscriptions.
//!
//! The members of the Raft group report their clients to each other, so any member can answer these requests.

use std::sync::Arc;

use raftmq_broker::Error;
use raftmq_broker::clients::{Client, Connection, ConsumerData};
use raftmq_broker::consume::filter::is_tag_type;
use raftmq_broker::metadata::names::check_producer_group;
use raftmq_message::topic::{GROUP_NAME_LEN_MAX, is_system_group};
use raftmq_remoting::body::{
    CheckClientRequest, ConsumerIdList, HeartbeatData, ProducerData, SubscriptionData,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;
use raftmq_remoting::header::{ConsumerGroupHeader, HeartbeatResponse, UnregisterClientHeader};
use raftmq_remoting::{Command, Ext, fastjson};

use crate::group::group_context::GroupContext;
use crate::limits::{CLIENT_ID_LEN_MAX, HEARTBEAT_GROUPS_MAX};
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;
use crate::remoting::handlers::convert::consumer_from;
use crate::reply::{HandlerResult, Refusal, Reply};

/// The result of registering a client in the producer and consumer groups that its heartbeat names.
pub(crate) struct HeartbeatOutcome {
    /// The consumer groups in which the client is registered.
    pub(crate) groups: Vec<String>,
    /// The first error that prevented the client from joining one of its groups, if any.
    pub(crate) first_refusal: Result<(), Refusal>,
}

/// Handles request 34, a heartbeat: registers a client in its groups.
pub(crate) async fn heartbeat(
    context: &Arc<GroupContext>,
    channel: &Arc<Channel>,
    command: &Command,
) -> HandlerResult {
    let outcome = apply_heartbeat(context, ClientConnection::Local(channel.clone()), command)?;
    // Pass the heartbeat on to the other members of the Raft group, without any ext fields that the client has added.
    let forwarded = Command::request(request::HEART_BEAT, Ext::new()).with_body(command.body.clone());
    context.mux_sessions.broadcast(
        &ClientConnection::Local(channel.clone()),
        Command { language: command.language, version: command.version, ..forwarded },
    );
    // Groups are created last, so that the client is registered even if a creation fails.
    let created = create_missing_groups(context, outcome.groups).await;
    outcome.first_refusal.and(created)?;
    let answer = HeartbeatResponse { supports_v2: true, subscription_changed: true };
    Reply::with_fields(answer.to_ext())
}

/// Applies a client's heartbeat. Like RocketMQ, it skips groups that do not exist and cannot be created, and registers the client
/// in all others. Names of subscribed topics are not checked, as a heartbeat does not create those topics.
pub(crate) fn apply_heartbeat(
    context: &GroupContext,
    connection: ClientConnection,
    command: &Command,
) -> Result<HeartbeatOutcome, Refusal> {
    let heartbeat = parse_heartbeat(command)?;
    let client = Client {
        id: heartbeat.client_id.as_str().into(),
        connection: Arc::new(connection),
        language: language::language_name(command.language),
        version: command.version,
    };
    let now_ms = context.process.uptime_ms();
    let mut outcome = HeartbeatOutcome { groups: Vec::new(), first_refusal: Ok(()) };
    for ProducerData { group_name } in &heartbeat.producer_data_set {
        if let Err(error) = check_producer_group(group_name) {
            log_rejected_group(context, &client, group_name, &error.into());
            continue;
        }
        let joined = context.broker.clients.register_producer(group_name, &client, now_ms);
        outcome.first_refusal = outcome.first_refusal.and(joined.map_err(Refusal::from));
    }
    for consumer in heartbeat.consumer_data_set.iter().map(consumer_from) {
        if let Err(error) = context.broker.consumer_groups.check_joinable(&consumer.group) {
            log_rejected_group(context, &client, &consumer.group, &error);
            continue;
        }
        match join_consumer_group(context, &consumer, heartbeat.is_without_subscriptions(), &client) {
            Ok(()) => outcome.groups.push(consumer.group),
            refused => outcome.first_refusal = outcome.first_refusal.and(refused),
        }
    }
    Ok(outcome)
}

/// Creates those of the consumer groups that do not exist yet, if this broker is the leader. Continues after a failure, and
/// returns the first error.
pub(crate) async fn create_missing_groups(
    context: &GroupContext,
    groups: Vec<String>,
) -> Result<(), Refusal> {
    let mut created = Ok(());
    for group in
        groups.iter().filter(|group| !is_system_group(group) && !context.replica.is_device_group(group))
    {
        if context.leader_term().is_ok() {
            created = created.and(context.create_group(group).await.map(drop));
        }
    }
    created
}

/// Registers a client in a consumer group, and notifies the group's members and long-polling pulls of any change.
/// `without_subscriptions` is true for a short heartbeat, in which the client omits its unchanged subscriptions.
pub(crate) fn join_consumer_group(
    context: &GroupContext,
    consumer: &ConsumerData,
    without_subscriptions: bool,
    client: &Client<ClientConnection>,
) -> Result<(), Refusal> {
    let effect = context.broker.clients.register_consumer(
        consumer,
        without_subscriptions,
        client,
        context.process.uptime_ms(),
    )?;
    if effect.must_notify_members {
        context.rebalance_notifier.add_groups([consumer.group.clone()]);
    }
    if effect.is_filter_changed {
        context.broker.pull_service.filter_changed(&consumer.group);
    }
    Ok(())
}

/// Logs, with a rate limit, that a group in a heartbeat was skipped because its name is invalid or it cannot be created. The
/// error is not sent to the client.
fn log_rejected_group(context: &GroupContext, client: &Client<ClientConnection>, group: &str, error: &Error) {
    let group: String = group.chars().take(GROUP_NAME_LEN_MAX).collect();
    let code = response::SUBSCRIPTION_GROUP_NOT_EXIST;
    if let Some(before) = context.refusal_log.record(&group, code, context.process.uptime_ms()) {
        let address = client.connection.address();
        let client = &client.id;
        tracing::warn!(
            event = "client-refused",
            group, %client, %address, before,
            "a client is not registered in a consumer group: {error}"
        );
    }
}

fn parse_heartbeat(command: &Command) -> Result<HeartbeatData, Refusal> {
    let heartbeat: HeartbeatData =
        fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("heartbeat: {error}")))?;
    check_heartbeat(&heartbeat)?;
    Ok(heartbeat)
}

/// Checks the length of the client id and the number of groups.
fn check_heartbeat(heartbeat: &HeartbeatData) -> Result<(), Refusal> {
    let id_len = heartbeat.client_id.len();
    if id_len == 0 || id_len > CLIENT_ID_LEN_MAX {
        return Err(Refusal::invalid_parameter(format!(
            "the client id has {id_len} bytes, 1 to {CLIENT_ID_LEN_MAX} are allowed"
        )));
    }
    let groups = heartbeat.producer_data_set.len() + heartbeat.consumer_data_set.len();
    if groups > HEARTBEAT_GROUPS_MAX {
        return Err(Refusal::invalid_parameter(format!(
            "{groups} groups in a heartbeat, at most {HEARTBEAT_GROUPS_MAX}"
        )));
    }
    Ok(())
}

/// Handles request 35: removes a client from a producer group, a consumer group or both. Registrations of the same client
/// id over another connection remain.
pub(crate) fn unregister_client(
    context: &GroupContext,
    channel: &Arc<Channel>,
    command: &Command,
) -> HandlerResult {
    let header = UnregisterClientHeader::decode(command)?;
    leave_groups(context, channel.id, &header);
    context.mux_sessions.broadcast(
        &ClientConnection::Local(channel.clone()),
        Command::request(request::UNREGISTER_CLIENT, header.to_ext()),
    );
    Reply::empty()
}

/// Removes a client from the groups that the request names.
pub(crate) fn leave_groups(context: &GroupContext, connection: u64, header: &UnregisterClientHeader) {
    let (producer, consumer) = (header.producer_group.as_deref(), header.consumer_group.as_deref());
    if context.broker.clients.unregister(connection, producer, consumer) {
        context.rebalance_notifier.add_groups(consumer.map(str::to_owned));
    }
}

/// Handles request 38: returns the client ids of a consumer group's members.
pub(crate) fn consumer_ids(context: &GroupContext, command: &Command) -> HandlerResult {
    let group = ConsumerGroupHeader::decode(command)?.consumer_group;
    let consumer_id_list = context.broker.clients.consumer_ids(&group);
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
    let request: CheckClientRequest =
        fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("client check: {error}")))?;
    let SubscriptionData { sub_string, expression_type, .. } = &request.subscription_data;
    if !is_tag_type(Some(expression_type)) {
        let filter = context.broker.pull_service.filters().parse(sub_string, Some(expression_type));
        filter.map_err(|error| Refusal::new(response::SUBSCRIPTION_PARSE_FAILED, error.to_string()))?;
    }
    Reply::empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_heartbeats_are_refused() {
        let heartbeat = |id_len: usize, groups: usize| HeartbeatData {
            client_id: "c".repeat(id_len),
            producer_data_set: vec![ProducerData { group_name: "p".into() }; groups],
            ..HeartbeatData::default()
        };
        assert!(check_heartbeat(&heartbeat(CLIENT_ID_LEN_MAX, HEARTBEAT_GROUPS_MAX)).is_ok());
        for (id_len, groups) in [(0, 1), (CLIENT_ID_LEN_MAX + 1, 1), (1, HEARTBEAT_GROUPS_MAX + 1)] {
            assert!(check_heartbeat(&heartbeat(id_len, groups)).is_err(), "{id_len} {groups}");
        }
    }
}
