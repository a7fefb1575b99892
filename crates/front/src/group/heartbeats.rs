//! Registers clients in their producer and consumer groups. Whichever protocol a client speaks, its member passes
//! the registration on to the other members as a heartbeat request.

use std::sync::Arc;

use raftmq_access::{Action, Actions, Need};
use raftmq_broker::Error;
use raftmq_broker::clients::{Client, Connection, ConsumerData, MessageModel};
use raftmq_broker::names::check_producer_group;
use raftmq_broker::queue::retry_queues::popped_topic;
use raftmq_message::topic::{GROUP_NAME_LEN_MAX, is_retry_queue, is_system_group, validate_topic};
use raftmq_remoting::body::{HeartbeatData, ProducerData, SubscriptionData};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;
use raftmq_remoting::fastjson::{self, BodyError};
use raftmq_remoting::header::UnregisterClientHeader;
use raftmq_remoting::{Command, Ext};

use super::denied_topics::sender_of;
use super::group_context::GroupContext;
use crate::bodies::{consumer_data, consumer_from};
use crate::limits::{CLIENT_ID_LEN_MAX, HEARTBEAT_GROUPS_MAX};
use crate::network::channel::Channel;
use crate::network::client_connection::ClientConnection;
use crate::reply::Refusal;

/// A client with the groups that it wants to be a member of.
#[derive(Default)]
pub(crate) struct Heartbeat {
    pub(crate) client_id: String,
    /// RocketMQ's code of the client's programming language.
    pub(crate) language: u8,
    pub(crate) version: i32,
    pub(crate) producer_groups: Vec<String>,
    pub(crate) consumers: Vec<ConsumerData>,
    /// True if the subscriptions of the consumer groups stay as they are.
    pub(crate) omits_subscriptions: bool,
}

impl Heartbeat {
    /// Reads the request of a client or of another member.
    pub(crate) fn decode(command: &Command) -> Result<Self, Refusal> {
        let body: HeartbeatData =
            fastjson::parse(&command.body).map_err(|error| Refusal::error(format!("heartbeat: {error}")))?;
        Ok(Self {
            language: command.language,
            version: command.version,
            omits_subscriptions: body.is_without_subscriptions(),
            consumers: body.consumer_data_set.iter().map(consumer_from).collect(),
            producer_groups: body.producer_data_set.into_iter().map(|producer| producer.group_name).collect(),
            client_id: body.client_id,
        })
    }

    /// Returns the request that tells another member the same.
    pub(crate) fn encode(&self) -> Result<Command, BodyError> {
        let producer = |group_name| ProducerData { group_name };
        let body = fastjson::to_vec(&HeartbeatData {
            client_id: self.client_id.clone(),
            producer_data_set: self.producer_groups.iter().cloned().map(producer).collect(),
            consumer_data_set: self.consumers.iter().cloned().map(consumer_data).collect(),
            without_sub: self.omits_subscriptions,
            // A heartbeat without a fingerprint never counts as one that omits its subscriptions.
            heartbeat_fingerprint: 1,
        })?;
        let request = Command::request(request::HEART_BEAT, Ext::new()).with_body(body);
        Ok(Command { language: self.language, version: self.version, ..request })
    }
}

/// The result of registering a client in the producer and consumer groups that its heartbeat names.
pub(crate) struct HeartbeatOutcome {
    /// The consumer groups in which the client is registered.
    pub(crate) groups: Vec<String>,
    /// The first error that prevented the client from joining one of its groups, if any.
    pub(crate) first_refusal: Result<(), Refusal>,
}

/// Applies a client's heartbeat. Like RocketMQ, it skips groups that do not exist and cannot be created, and registers the client
/// in all others. Names of subscribed topics are not checked, as a heartbeat does not create those topics.
pub(crate) fn apply_heartbeat(
    context: &GroupContext,
    connection: ClientConnection,
    heartbeat: Heartbeat,
) -> Result<HeartbeatOutcome, Refusal> {
    check_heartbeat(&heartbeat)?;
    let client = Client {
        id: heartbeat.client_id.as_str().into(),
        connection: Arc::new(connection),
        language: language::language_name(heartbeat.language),
        version: heartbeat.version,
    };
    let now_ms = context.process.uptime_ms();
    let mut outcome = HeartbeatOutcome { groups: Vec::new(), first_refusal: Ok(()) };
    for group_name in &heartbeat.producer_groups {
        if let Err(error) = check_producer_group(group_name) {
            log_rejected_group(context, &client, group_name, &error.into());
            continue;
        }
        let joined = context.broker.clients().register_producer(group_name, &client, now_ms);
        outcome.first_refusal = outcome.first_refusal.and(joined.map_err(Refusal::from));
    }
    for consumer in heartbeat.consumers {
        if let Err(error) = context.broker.consumer_groups().check_joinable(&consumer.group) {
            log_rejected_group(context, &client, &consumer.group, &error);
            continue;
        }
        match join_consumer_group(context, &consumer, heartbeat.omits_subscriptions, &client) {
            Ok(()) => outcome.groups.push(consumer.group),
            refused => outcome.first_refusal = outcome.first_refusal.and(refused),
        }
    }
    Ok(outcome)
}

/// If this broker is the leader, creates those of the consumer groups that do not exist yet, and stores where they start in new
/// topics. Continues after a failure, and returns the first error of a creation.
pub(crate) async fn store_joined_groups(context: &GroupContext, groups: Vec<String>) -> Result<(), Refusal> {
    let mut created = Ok(());
    for group in
        groups.iter().filter(|group| !is_system_group(group) && !context.replica.is_device_group(group))
    {
        if context.leader_term().is_ok()
            && !context.replica.is_returning()
            && (context.state.groups.has(group) || are_topics_known(context, group).await)
        {
            created = created.and(context.create_group(group).await.map(drop));
        }
    }
    context.broker.begin_subscribed_topics(&groups).await;
    created
}

/// Makes up for the heartbeats that have arrived while nobody led. Runs until the task is aborted.
pub(crate) async fn store_groups_after_elections(context: Arc<GroupContext>) {
    let mut role = context.replica.watch_role();
    let mut last_term = None;
    loop {
        context.replica.wait_for_return().await;
        if let Some(term) = context.leader_term().ok().filter(|term| Some(*term) != last_term) {
            last_term = Some(term);
            let mut groups = context.broker.clients().consumer_groups();
            groups.sort_unstable();
            for group in groups {
                drop(store_joined_groups(&context, vec![group]).await);
                tokio::task::yield_now().await;
            }
        }
        if role.changed().await.is_err() {
            return;
        }
    }
}

/// The settings of a new consumer group depend on the types of its topics. Returns false if no consumer has named them yet, or if
/// only other broker groups have them. The consumer group is then created when it reads here.
async fn are_topics_known(context: &GroupContext, group: &str) -> bool {
    let clients = context.broker.clients();
    let mut topics = clients.subscribed_topics(group);
    topics.retain(|topic| !is_retry_queue(topic));
    let Some(first) = topics.first() else { return clients.has_subscriber(group) };
    if topics.iter().any(|topic| context.state.topics.has(topic)) || validate_topic(first).is_err() {
        return true;
    }
    let name_servers = context.registration_status.addresses();
    let elsewhere =
        context.other_groups.queues(&context.config, &name_servers, &*context.process.world.network, first);
    Box::pin(elsewhere).await.is_none_or(|queues| queues.is_empty())
}

/// Registers a client in a consumer group, and notifies the group's members and long-polling pulls of any change.
/// `without_subscriptions` is true for a short heartbeat, in which the client omits its unchanged subscriptions.
pub(crate) fn join_consumer_group(
    context: &GroupContext,
    consumer: &ConsumerData,
    without_subscriptions: bool,
    client: &Client<ClientConnection>,
) -> Result<(), Refusal> {
    let is_new_broadcaster = consumer.consume_settings.model == MessageModel::Broadcasting
        && context.broker.consumer_id(&consumer.group, client.connection.id()).is_none();
    let effect = context.broker.clients().register_consumer(
        consumer,
        without_subscriptions,
        client,
        context.process.uptime_ms(),
    )?;
    if is_new_broadcaster {
        context.late_starts.start_noted.notify_one();
        if context.late_starts.was_questioned(client.connection.id(), &consumer.group) {
            context.late_starts.round_wanted.notify_one();
        }
    }
    if effect.must_notify_members {
        context.rebalance_notifier.add_groups([consumer.group.clone()]);
    }
    if effect.is_filter_changed {
        context.broker.pull_service().filter_changed(&consumer.group);
    }
    Ok(())
}

/// Returns true if the sender of a pull could also declare these subscriptions in a heartbeat.
pub(crate) fn may_subscribe(
    context: &GroupContext,
    channel: &Channel,
    pull: &Command,
    group: &str,
    subscriptions: &[SubscriptionData],
) -> bool {
    let Some(access) = context.enforced_access() else { return true };
    sender_of(context, access, channel, pull).is_ok_and(|sender| {
        subscriptions.iter().all(|data| {
            let need = Need::topic(popped_topic(group, &data.topic), Actions::of(&[Action::Sub]));
            sender.require(need, channel.peer.ip()).is_ok()
        })
    })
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

/// Checks the length of the client id and the number of groups.
fn check_heartbeat(heartbeat: &Heartbeat) -> Result<(), Refusal> {
    let id_len = heartbeat.client_id.len();
    if id_len == 0 || id_len > CLIENT_ID_LEN_MAX {
        return Err(Refusal::invalid_parameter(format!(
            "the client id has {id_len} bytes, but must have 1 to {CLIENT_ID_LEN_MAX}"
        )));
    }
    let groups = heartbeat.producer_groups.len() + heartbeat.consumers.len();
    if groups > HEARTBEAT_GROUPS_MAX {
        return Err(Refusal::invalid_parameter(format!(
            "the heartbeat lists {groups} consumer groups and producer groups, but the limit is \
             {HEARTBEAT_GROUPS_MAX}"
        )));
    }
    Ok(())
}

/// Removes a client from the groups that the request names.
pub(crate) fn leave_groups(
    context: &GroupContext,
    connection: &ClientConnection,
    header: &UnregisterClientHeader,
) {
    let producer = header.producer_group.as_deref();
    let consumer = header.consumer_group.as_deref();
    if let Some(group) = consumer {
        context.late_starts.note_departure(connection.id(), group);
        if context.late_starts.was_questioned(connection.id(), group)
            && header.client_id.len() <= CLIENT_ID_LEN_MAX
        {
            context.broker.note_clue(group, connection.address(), |clues| {
                clues.client_id = Some(header.client_id.clone())
            });
            context.late_starts.start_noted.notify_one();
        }
    }
    if context.broker.clients().unregister(connection.id(), producer, consumer) {
        context.rebalance_notifier.add_groups(consumer.map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_heartbeats_are_refused() {
        let heartbeat = |id_len: usize, groups: usize| Heartbeat {
            client_id: "c".repeat(id_len),
            producer_groups: vec!["p".into(); groups],
            ..Heartbeat::default()
        };
        assert!(check_heartbeat(&heartbeat(CLIENT_ID_LEN_MAX, HEARTBEAT_GROUPS_MAX)).is_ok());
        for (id_len, groups) in [(0, 1), (CLIENT_ID_LEN_MAX + 1, 1), (1, HEARTBEAT_GROUPS_MAX + 1)] {
            assert!(check_heartbeat(&heartbeat(id_len, groups)).is_err(), "{id_len} {groups}");
        }
    }
}
