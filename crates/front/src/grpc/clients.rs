//! Registers gRPC clients in their groups, on this member and on all others.
//!
//! A client is registered by whatever it sends: settings, a heartbeat or a receive. No call needs an earlier one, because the Go,
//! Python and Rust clients send their settings to a new connection only after minutes, or never.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raftmq_broker::clients::{ConsumeSettings, ConsumeType, ConsumerData, Subscription};
use raftmq_broker::consume::pop::AnswerReport;
use raftmq_broker::state::attempt_number;
use raftmq_broker::{Error, LimitReached};
use raftmq_grpc::Request;
use raftmq_grpc::pb::{self, ClientType, Code, MessageType};
use raftmq_message::topic::validate_topic;
use raftmq_remoting::Command;
use raftmq_remoting::codes::request::UNREGISTER_CLIENT;
use raftmq_remoting::header::UnregisterClientHeader;
use raftmq_world::hash::hash_of;

use super::call::{Call, RUST_LANGUAGE};
use super::failure::Failure;
use super::lite::check_consumer;
use crate::group::group_context::GroupContext;
use crate::group::heartbeats::{Heartbeat, apply_heartbeat, leave_groups, store_joined_groups};
use crate::limits::{
    CLIENT_EXPIRY, EXPRESSION_BYTES_MAX, GRPC_ANSWER_TIME, GRPC_REGISTRATION_INTERVAL, HEARTBEAT_BYTES_MAX,
    HEARTBEAT_GROUPS_MAX,
};
use crate::network::client_connection::ClientConnection;
use crate::network::grpc_client::{ClientState, GrpcClient};
use crate::network::grpc_connection::{ConnectionState, GrpcConnection};
use crate::network::mux_sessions::{ANSWER_ARRIVED, ANSWER_DROPPED};

/// Each of these topics is a producer group, and the client may also be in a consumer group.
const PRODUCED_TOPICS_MAX: usize = HEARTBEAT_GROUPS_MAX - 1;
const ANSWER_FIELDS: [&str; 3] = ["group", "clientId", "answer"];

/// Returns the client that makes a call, which is added if it is new on its connection.
pub(super) fn client_of(call: &Call) -> Result<Arc<GrpcClient>, Failure> {
    let context = &call.context;
    let limits = &context.process.limits.group;
    if let Some(client) = context.grpc_clients.find(call.connection_id, &call.metadata) {
        return Ok(client);
    }
    let connection = call.connection().filter(|connection| !connection.has_reached(ConnectionState::Closed));
    let connection = connection.ok_or_else(Failure::interrupted)?.clone();
    let id = context.process.next_connection_id();
    let client = GrpcClient::new(id, &call.metadata, connection, context.process.epoch_ms());
    let added = context.grpc_clients.add(client, limits.memberships_per_connection, limits.memberships);
    Ok(added.ok_or(Error::from(LimitReached::MembershipsPerConnection(limits.memberships_per_connection)))?)
}

/// Returns the kind of consumer for a type of client, or `None` for a producer.
pub(super) fn consume_type_of(client_type: ClientType) -> Result<Option<ConsumeType>, Failure> {
    match client_type {
        ClientType::Producer => Ok(None),
        ClientType::PushConsumer | ClientType::LitePushConsumer => Ok(Some(ConsumeType::Passively)),
        ClientType::SimpleConsumer | ClientType::LiteSimpleConsumer | ClientType::PullConsumer => {
            Ok(Some(ConsumeType::Actively))
        }
        ClientType::Unspecified => Err(Failure::new(
            Code::UnrecognizedClientType,
            "the client does not say whether it produces or consumes",
        )),
    }
}

/// Updates the registration of a client from one of its calls. For a push consumer's receive, it also finds the deliveries that are
/// not confirmed.
pub(super) fn record_call(call: &mut Call, request: &Request) -> Result<Option<OpenReceive>, Failure> {
    let context = &call.context;
    let known = || context.grpc_clients.find(call.connection_id, &call.metadata);
    match request {
        Request::Heartbeat(heartbeat) => match consume_type_of(heartbeat.client_type())? {
            Some(kind) => {
                check_consumer(call, request.group(), heartbeat.client_type(), std::iter::empty())?;
                record_consumer(call, request.group(), kind, None)?;
            }
            None => known().map_or(Ok(()), |client| register(context, &client))?,
        },
        Request::NotifyClientTermination(_) => known().iter().for_each(|client| unregister(context, client)),
        Request::SendMessage(send) => {
            let first = send.messages.first().and_then(|first| first.system_properties.as_ref());
            let producer =
                first.filter(|first| first.message_type() == MessageType::Transaction).and_then(|_| known());
            producer.map_or(Ok(()), |client| begin_transaction(context, &client, request.topic()))?;
        }
        Request::ReceiveMessage(receive) => {
            // The group may have been bound, unbound or deleted since the client started.
            if let Some(client_type) = known().and_then(|client| client.state.lock().client_type) {
                check_consumer(call, request.group(), client_type, std::iter::once(request.topic()))?;
            }
            let kind = if receive.auto_renew { ConsumeType::Passively } else { ConsumeType::Actively };
            let client = record_consumer(
                call,
                request.group(),
                kind,
                Some((request.topic(), &receive.filter_expression)),
            )?;
            if receive.auto_renew {
                let id = attempt_number(receive.attempt_id.as_deref())
                    .unwrap_or_else(|| context.process.world.random.number() as u32);
                let (open, report) = OpenReceive::begin(call, client, request, id);
                call.answers = report;
                return Ok(Some(open));
            }
        }
        _ => {}
    }
    Ok(None)
}

/// Adds a topic that a producer's settings name, if there is room for it.
pub(super) fn add_produced_topic(state: &mut ClientState, topic: &str) {
    if state.produced_topics.len() < PRODUCED_TOPICS_MAX && validate_topic(topic).is_ok() {
        state.produced_topics.entry(topic.to_owned()).or_default();
    }
}

/// Lets a producer be asked about its transactions in a topic that its settings need not name. That needs a Telemetry stream.
fn begin_transaction(
    context: &Arc<GroupContext>,
    client: &Arc<GrpcClient>,
    topic: &str,
) -> Result<(), Failure> {
    let now_ms = context.process.uptime_ms();
    let mut state = client.state.lock();
    if let Some(used_ms) = state.produced_topics.get_mut(topic) {
        *used_ms = now_ms;
        return Ok(());
    } else if state.telemetry.is_none() || validate_topic(topic).is_err() {
        return Ok(());
    }
    let dropped = (state.produced_topics.len() >= PRODUCED_TOPICS_MAX)
        .then(|| drop_idle_topic(context, &mut state))
        .transpose()?;
    state.produced_topics.insert(topic.to_owned(), now_ms);
    drop(state);
    if dropped.is_some() {
        let header = UnregisterClientHeader {
            client_id: client.client_id.clone(),
            producer_group: dropped,
            consumer_group: None,
        };
        let connection = ClientConnection::Grpc(client.clone());
        leave_groups(context, &connection, &header);
        let announcement = Command::request(UNREGISTER_CLIENT, header.to_ext());
        context.mux_sessions.broadcast(&connection, announcement);
    }
    register(context, client)
}

/// Removes the topic without open transactions that a producer has not used for the longest time, and returns it.
fn drop_idle_topic(context: &GroupContext, state: &mut ClientState) -> Result<String, Failure> {
    let open = context.broker.transactions().pending_by_group();
    let idle = state
        .produced_topics
        .iter()
        .filter(|(topic, _)| open.binary_search_by(|(group, _)| str::cmp(group, topic)).is_err());
    let topic = idle.min_by_key(|(_, used_ms)| **used_ms).map(|(topic, _)| topic.clone()).ok_or_else(|| {
        Failure::new(Code::TooManyRequests, format!(
            "{PRODUCED_TOPICS_MAX} topics of this producer have open transactions, which is the limit: end some, or use a second producer"
        ))
    })?;
    state.produced_topics.remove(&topic);
    Ok(topic)
}

/// Returns true if the subscription is new or has changed. One that is invalid or too much is left out, which only hides it from
/// operators: each receive has its own filter.
pub(super) fn subscribe(
    state: &mut ClientState,
    topic: &str,
    filter: &Option<pb::FilterExpression>,
    now_ms: i64,
) -> bool {
    let (expression, expression_type) =
        filter.as_ref().map_or(("*", "TAG"), |filter| (&filter.expression, filter.type_name()));
    let is_new = match state.subscriptions.get(topic) {
        Some(known) => known.expression != expression || known.expression_type != expression_type,
        None => state.subscriptions.len() < HEARTBEAT_GROUPS_MAX && validate_topic(topic).is_ok(),
    };
    let bytes =
        || state.subscriptions.values().map(|known| known.expression.len()).sum::<usize>() + expression.len();
    if !is_new || expression.len() > EXPRESSION_BYTES_MAX || bytes() > HEARTBEAT_BYTES_MAX / 4 {
        return false;
    }
    let topic = topic.to_owned();
    let expression = expression.to_owned();
    let expression_type = expression_type.to_owned();
    state.subscriptions.insert(
        topic.clone(),
        Subscription { topic, expression, expression_type, version: now_ms, ..Subscription::default() },
    );
    true
}

/// Fails unless a consumer group exists or can be created automatically.
pub(super) fn check_group(context: &GroupContext, group: &str) -> Result<(), Failure> {
    context.broker.consumer_groups().check_joinable(group).map_err(|error| match error {
        Error::NoGroup(_) => Failure::new(
            Code::ConsumerGroupNotFound,
            format!("the consumer group {group} does not exist: create it with `raftmq group create`"),
        ),
        invalid => Failure::new(Code::IllegalConsumerGroup, invalid.to_string()),
    })
}

/// Registers a consumer, unless that was done a moment ago and nothing has changed.
fn record_consumer(
    call: &Call,
    group: &str,
    kind: ConsumeType,
    subscription: Option<(&str, &Option<pb::FilterExpression>)>,
) -> Result<Arc<GrpcClient>, Failure> {
    let context = &call.context;
    check_group(context, group)?;
    let client = client_of(call)?;
    let now_ms = context.process.uptime_ms();
    let is_due = {
        let mut state = client.state.lock();
        let is_new = state.consumer.as_ref().is_none_or(|(joined, _)| joined != group);
        if is_new {
            (state.consumer, state.subscriptions) = (Some((group.to_owned(), kind)), Default::default());
        }
        let has_changed = subscription.is_some_and(|(topic, filter)| {
            let version = context.process.epoch_ms();
            // The registry drops a partial subscription that is older than the settings on another connection.
            if !client.has_listed_topics.load(Ordering::Relaxed)
                && let Some(known) = state.subscriptions.get_mut(topic)
            {
                known.version = version;
            }
            subscribe(&mut state, topic, filter, version)
        });
        is_new
            || has_changed
            || state
                .registered_ms
                .is_none_or(|ms| ms + GRPC_REGISTRATION_INTERVAL.as_millis() as u64 <= now_ms)
    };
    if is_due {
        register(context, &client)?;
    }
    Ok(client)
}

/// Registers a client on all members. They get it as a heartbeat, like that of a remoting client.
pub(super) fn register(context: &Arc<GroupContext>, client: &Arc<GrpcClient>) -> Result<(), Failure> {
    let heartbeat = heartbeat_of(client);
    let announcement =
        heartbeat.encode().map_err(|error| Failure::new(Code::BadRequest, error.to_string()))?;
    let connection = || ClientConnection::Grpc(client.clone());
    let outcome = apply_heartbeat(context, connection(), heartbeat)?;
    context.mux_sessions.broadcast(&connection(), announcement);
    if outcome.first_refusal.is_err() {
        // The registry limits the memory of all subscriptions, and this client's copy must not get around that.
        client.state.lock().subscriptions.clear();
        client.has_listed_topics.store(false, Ordering::Relaxed);
    }
    outcome.first_refusal?;
    client.state.lock().registered_ms = Some(context.process.uptime_ms());
    if !outcome.groups.is_empty() {
        let context = context.clone();
        raftmq_world::spawn(async move { store_joined_groups(&context, outcome.groups).await });
    }
    Ok(())
}

fn heartbeat_of(client: &GrpcClient) -> Heartbeat {
    let state = client.state.lock();
    let consumer = state.consumer.iter().map(|(group, kind)| ConsumerData {
        group: group.clone(),
        consume_settings: ConsumeSettings { kind: *kind, ..ConsumeSettings::default() },
        subscriptions: state.subscriptions.values().cloned().collect(),
    });
    Heartbeat {
        client_id: client.client_id.clone(),
        language: client.language,
        version: client.version,
        producer_groups: state.produced_topics.keys().cloned().collect(),
        consumers: consumer.collect(),
        // A client whose subscriptions are not known yet leaves those of its group as they are.
        omits_subscriptions: state.subscriptions.is_empty(),
    }
}

/// Removes a client from its groups on all members.
pub(super) fn unregister(context: &GroupContext, client: &Arc<GrpcClient>) {
    if context.grpc_clients.remove(client) {
        client.end();
        context.rebalance_notifier.add_groups(context.broker.clients().connection_closed(client.id));
        context.mux_sessions.broadcast_disconnect(&ClientConnection::Grpc(client.clone()));
    }
}

/// Removes a connection that has ended, with its clients.
pub(super) fn remove_connection(context: &GroupContext, connection: &GrpcConnection) {
    connection.advance_to(ConnectionState::Closed);
    for client in context.grpc_clients.remove_connection(connection.id) {
        if connection.was_for_one_call.load(Ordering::Relaxed) {
            confirm_only_answer(context, &client);
        }
        unregister(context, &client);
    }
}

/// Forgets the clients that have sent nothing for as long as the registry keeps them. A Telemetry stream keeps its client.
pub(crate) fn expire(context: &GroupContext) {
    let since_ms = context.process.uptime_ms().saturating_sub(CLIENT_EXPIRY.as_millis() as u64);
    for client in context.grpc_clients.all() {
        let is_silent =
            |state: &ClientState| state.telemetry.is_none() && state.registered_ms.unwrap_or(0) < since_ms;
        if is_silent(&client.state.lock()) {
            unregister(context, &client);
        }
    }
}

/// A push consumer's receive. Its delivery is not confirmed unless it gets its answer.
pub(super) struct OpenReceive {
    client: Arc<GrpcClient>,
    assignment: u64,
    id: u32,
}

impl OpenReceive {
    fn begin(call: &Call, client: Arc<GrpcClient>, request: &Request, id: u32) -> (Self, AnswerReport) {
        let assignment = hash_of((request.topic(), request.queue().map(|queue| queue.id)));
        let forgets_ids =
            call.is_from_go() || [RUST_LANGUAGE, "DOTNET"].contains(&call.metadata.language.as_str());
        let timeout = call.metadata.timeout().filter(|_| forgets_ids);
        // The client's clock has started before the call arrived.
        let doubted_at = timeout.map(|timeout| call.began + timeout.saturating_sub(GRPC_ANSWER_TIME / 2));
        let report = client.state.lock().receives.begin(assignment, id, doubted_at);
        (Self { client, assignment, id }, report)
    }

    /// Returns when the client of a push receive has left, so that no message is leased to it afterwards.
    pub(super) async fn wait_until_abandoned(receive: Option<&Self>) {
        match receive {
            Some(receive) => receive.client.wait_for_end().await,
            None => std::future::pending().await,
        }
    }

    /// Two of the `responses` are the status and the time.
    pub(super) fn set_answered(self, responses: usize) {
        self.client.state.lock().receives.set_answered(self.assignment, self.id, responses > 2);
    }

    /// Tells all members that the client gets no message, although a leader may have leased some to it.
    pub(super) fn report_dropped(self, context: &GroupContext, group: &str) {
        let report = broadcast_answer(context, &self.client, ANSWER_DROPPED, group, Some(self.id));
        accept_drop(context, &report);
    }
}

/// Tells all members that a connection's only call is complete. A proxy such as nginx opens a connection for
/// each call, so its end shows that the answer has arrived, and not that the consumer has left.
fn confirm_only_answer(context: &GroupContext, client: &Arc<GrpcClient>) {
    let state = client.state.lock();
    let Some((group, ConsumeType::Passively)) = state.consumer.clone() else { return };
    let answer = state.receives.only_answer();
    drop(state);
    accept_arrival(context, &broadcast_answer(context, client, ANSWER_ARRIVED, &group, answer));
}

/// Reports the fate of an answer to the other members, and returns the report.
fn broadcast_answer(
    context: &GroupContext,
    client: &Arc<GrpcClient>,
    code: i32,
    group: &str,
    answer: Option<u32>,
) -> Command {
    let answer = answer.map(|id| id.to_string()).unwrap_or_default();
    let fields = ANSWER_FIELDS.into_iter().zip([group, &client.client_id, &answer]);
    let report = Command::request(code, fields.collect());
    context.mux_sessions.broadcast(&ClientConnection::Grpc(client.clone()), report.clone());
    report
}

/// Applies a member's report with the code [`ANSWER_ARRIVED`].
pub(crate) fn accept_arrival(context: &GroupContext, report: &Command) {
    let [group, client_id, answer] = ANSWER_FIELDS.map(|name| report.ext.get(name).unwrap_or_default());
    context.broker.pop_service().expect_next_call(&group, &client_id);
    if let Ok(answer) = answer.parse() {
        context.broker.pop_service().confirm_answer(&group, &client_id, answer);
    }
}

/// Applies a member's report with the code [`ANSWER_DROPPED`].
pub(crate) fn accept_drop(context: &GroupContext, report: &Command) {
    let [group, client_id, answer] = ANSWER_FIELDS.map(|name| report.ext.get(name).unwrap_or_default());
    if let Ok(answer) = answer.parse() {
        context.broker.pop_service().drop_answer(&group, &client_id, answer);
    }
}
