//! Serves a client's Telemetry stream. The client sends its settings and gets the broker's. Later it gets the broker's commands, and
//! sends their results.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use raftmq_access::{Action, Actions, Need};
use raftmq_grpc::framing::RpcStatus;
use raftmq_grpc::pb::settings::PubSub;
use raftmq_grpc::pb::telemetry_command::Command;
use raftmq_grpc::pb::{self, Code};
use raftmq_grpc::{ProtoMessage, duration_of, name_of};
use raftmq_message::child::LITE_NAME_LEN_MAX;
use tokio::sync::mpsc;

use super::authorization::Caller;
use super::call::{Call, NODE_LANGUAGE, RUST_LANGUAGE};
use super::clients::{self, add_produced_topic, check_group, client_of, consume_type_of, subscribe};
use super::failure::Failure;
use super::lite::check_consumer;
use super::retry_policies::{SEND_BACKOFF, retry_policy_of};
use crate::limits::{GRPC_POLL_TIME, POP_MESSAGES_MAX, PUSH_MESSAGES_MAX};
use crate::network::grpc_client::{GrpcClient, TelemetrySender};
use crate::network::grpc_connection::ConnectionState;

/// A producer makes this many attempts at a send, as with RocketMQ's proxy.
const SEND_ATTEMPTS: i32 = 3;

/// The encoded commands in one direction of a stream.
pub(super) type Commands = BoxStream<'static, Result<Bytes, RpcStatus>>;

struct Telemetry {
    call: Call,
    caller: Caller,
    output: TelemetrySender,
    /// Set by the first settings.
    client: Option<Arc<GrpcClient>>,
}

/// Returns the response at once, as the Rust client sends nothing before it has the headers.
pub(super) fn start(call: Call, caller: Caller, input: Commands) -> Commands {
    let (output, mut commands) = mpsc::unbounded_channel();
    let mut telemetry = Telemetry { call, caller, output, client: None };
    raftmq_world::spawn(async move {
        let ended = telemetry.run(input).await;
        telemetry.detach();
        // After a stream has ended with an error, the Rust client logs that error in an endless loop.
        if let Err(status) = ended
            && telemetry.call.metadata.language != RUST_LANGUAGE
        {
            // The client may be gone.
            let _ = telemetry.output.send(Err(status));
        }
    });
    stream::poll_fn(move |cx| commands.poll_recv(cx)).boxed()
}

pub(super) fn stream_error(failure: &Failure) -> RpcStatus {
    let message = format!("{}: {}", failure.code.as_str_name(), failure.message);
    match failure.code {
        Code::Unauthorized => RpcStatus::unauthenticated(message),
        Code::Forbidden => RpcStatus::permission_denied(message),
        Code::InternalServerError | Code::TooManyRequests | Code::MessageNotFound => {
            RpcStatus::internal(message)
        }
        _ => RpcStatus::invalid_argument(message),
    }
}

impl Telemetry {
    async fn run(&mut self, mut input: Commands) -> Result<(), RpcStatus> {
        let Some(connection) = self.call.connection().cloned() else { return Ok(()) };
        loop {
            let reading = async {
                connection.wait_to_write().await;
                input.try_next().await
            };
            let message = tokio::select! {
                message = reading => message?,
                // An error makes the client open its stream again, on its next connection.
                () = connection.wait_for(ConnectionState::Ending) => return Err(RpcStatus::unavailable("this member is stopping, or cannot reach a leader")),
            };
            let Some(message) = message else { return Ok(()) };
            let command = pb::TelemetryCommand::decode(message)
                .map_err(|error| RpcStatus::invalid_argument(error.to_string()))?;
            if let Some(answer) = self.handle(command).map_err(|failure| stream_error(&failure))? {
                let answer = pb::TelemetryCommand {
                    status: Some(pb::Status::ok()),
                    command: Some(Command::Settings(answer)),
                };
                let sent = self.output.send(Ok(connection.count_as_output(answer.encode_to_vec().into())));
                sent.map_err(|_| RpcStatus::cancelled("the client has ended the stream"))?;
            }
        }
    }

    /// Returns the settings with which a command is answered.
    fn handle(
        &mut self,
        pb::TelemetryCommand { status, command }: pb::TelemetryCommand,
    ) -> Result<Option<pb::Settings>, Failure> {
        let status = status.unwrap_or_else(pb::Status::ok);
        let is_success = status.code() == Code::Ok;
        match (command, &self.client) {
            (Some(Command::Settings(settings)), _) => return self.apply(settings).map(Some),
            (Some(Command::ThreadStackTrace(trace)), Some(client)) => {
                client.complete_call(
                    &trace.nonce,
                    is_success,
                    trace.thread_stack_trace.unwrap_or(status.message),
                );
            }
            (Some(Command::VerifyMessageResult(result)), Some(client)) => {
                client.complete_call(&result.nonce, is_success, status.message)
            }
            _ => {}
        }
        Ok(None)
    }

    /// Registers the client with its settings, and returns them with the broker's part.
    fn apply(&mut self, mut settings: pb::Settings) -> Result<pb::Settings, Failure> {
        let client_type = settings.client_type();
        let (client, backoff) = match &mut settings.pub_sub {
            Some(PubSub::Publishing(publishing)) => self.apply_publishing(publishing)?,
            Some(PubSub::Subscription(subscription)) => self.apply_subscription(subscription, client_type)?,
            None => {
                return Err(Failure::new(
                    Code::BadRequest,
                    "the client's settings must contain either `publishing` or `subscription`",
                ));
            }
        };
        clients::register(&self.call.context, &client)?;
        let collector = self.call.context.config.client_metrics_collector.as_deref();
        let metric = pb::Metric {
            on: collector.is_some(),
            endpoints: collector.map(|address| pb::Endpoints::of([address])),
        };
        Ok(pb::Settings { backoff_policy: Some(backoff), metric: Some(metric), ..settings })
    }

    fn apply_publishing(
        &mut self,
        publishing: &mut pb::Publishing,
    ) -> Result<(Arc<GrpcClient>, pb::RetryPolicy), Failure> {
        let client = self.attach()?;
        // A missing right fails the first send and not the settings, because clients would ask for those again without end.
        for pb::Resource { name, .. } in &publishing.topics {
            if self.caller.require(&self.call, Need::topic(name, Actions::of(&[Action::Pub]))).is_ok() {
                add_produced_topic(&mut client.state.lock(), name);
            }
        }
        let message_bytes = self.call.context.broker.settings().message_bytes;
        (publishing.max_body_size, publishing.validate_message_type) =
            (message_bytes.try_into().unwrap_or(i32::MAX), true);
        Ok((client, pb::RetryPolicy { max_attempts: SEND_ATTEMPTS, strategy: Some(SEND_BACKOFF.strategy()) }))
    }

    fn apply_subscription(
        &mut self,
        subscription: &mut pb::Subscription,
        client_type: pb::ClientType,
    ) -> Result<(Arc<GrpcClient>, pb::RetryPolicy), Failure> {
        let kind = consume_type_of(client_type)?.unwrap_or_default();
        let context = self.call.context.clone();
        let name = name_of(&subscription.group);
        let actions = Actions::of(&[Action::Sub]);
        let topics =
            || subscription.subscriptions.iter().map(|entry| (name_of(&entry.topic), &entry.expression));
        self.caller.require(&self.call, Need::group(name, actions))?;
        topics().try_for_each(|(topic, _)| self.caller.require(&self.call, Need::topic(topic, actions)))?;
        check_group(&context, name)?;
        let group = context.expected_group(name, topics().map(|(topic, _)| topic));
        // The Node.js client would wait for its settings without end. Its receives and subscriptions fail
        // instead.
        if self.call.metadata.language != NODE_LANGUAGE {
            check_consumer(&self.call, name, client_type, topics().map(|(topic, _)| topic))?;
        }
        let client = self.attach()?;
        {
            let mut state = client.state.lock();
            state.consumer = Some((name.to_owned(), kind));
            state.client_type = Some(client_type);
            // The Rust client names its topics only in its receives.
            if !subscription.subscriptions.is_empty() {
                // All subscriptions get a new version, so that they replace those of the client's other connections.
                state.subscriptions.clear();
                client.has_listed_topics.store(true, Ordering::Relaxed);
            }
            for (topic, filter) in topics() {
                subscribe(&mut state, topic, filter, context.process.epoch_ms());
            }
        }
        if let Some(lite) = group.lite() {
            subscription.lite_subscription_quota = Some(lite.quota.try_into().unwrap_or(i32::MAX));
            subscription.max_lite_topic_size = Some(LITE_NAME_LEN_MAX as i32);
        }
        subscription.fifo = Some(group.consume_message_orderly);
        let takes_large_answers = client_type == pb::ClientType::PushConsumer
            && !group.consume_message_orderly
            && !context.broker.settings().has_rocketmq_limits;
        let batch_size = if takes_large_answers { PUSH_MESSAGES_MAX } else { POP_MESSAGES_MAX };
        subscription.receive_batch_size = Some(batch_size as i32);
        subscription.long_polling_timeout = Some(duration_of(GRPC_POLL_TIME));
        Ok((
            client,
            retry_policy_of(&group, &self.call.metadata.language, &self.call.metadata.client_version),
        ))
    }

    /// Makes this stream the one over which its client gets commands.
    fn attach(&mut self) -> Result<Arc<GrpcClient>, Failure> {
        let client = client_of(&self.call)?;
        client.state.lock().telemetry = Some(self.output.clone());
        Ok(self.client.insert(client).clone())
    }

    /// A producer without a stream cannot be asked about transactions, so it leaves its groups. A consumer stays.
    fn detach(&self) {
        let Some(client) = &self.client else { return };
        let mut state = client.state.lock();
        if state.telemetry.take_if(|output| output.same_channel(&self.output)).is_some()
            && state.consumer.is_none()
        {
            drop(state);
            clients::unregister(&self.call.context, client);
        }
    }
}
