//! A gRPC client as a member of its producer or consumer groups, and the broker's commands to it.
//!
//! Members send such commands to each other as remoting requests. This member turns them into commands of the client's Telemetry
//! stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_broker::clients::{ConsumeType, Subscription};
use raftmq_grpc::framing::RpcStatus;
use raftmq_grpc::pb::telemetry_command::Command as Telemetry;
use raftmq_grpc::records::message_of;
use raftmq_grpc::{Metadata, ProtoMessage, pb};
use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_remoting::body::{ConsumeMessageDirectlyResult, ConsumerRunningInfo};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::command::language;
use raftmq_remoting::{Command, Ext, fastjson};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout};

use crate::limits::CALLS_PER_CONNECTION_MAX;
use crate::network::calls::{CallError, PendingCalls};
use crate::network::grpc_connection::GrpcConnection;
use crate::network::receive_history::ReceiveHistory;

/// The output of a Telemetry stream. The connection limits its bytes.
pub(crate) type TelemetrySender = mpsc::UnboundedSender<Result<Bytes, RpcStatus>>;

/// The user and the client id. A proxy may carry several users on one connection, and each chooses its ids.
pub(crate) type ClientKey = (Option<String>, String);

pub(crate) fn client_key(metadata: &Metadata) -> ClientKey {
    (metadata.access_key().map(str::to_owned), metadata.client_id.clone())
}

/// One client on one connection. Several clients of a process may share a connection.
pub(crate) struct GrpcClient {
    /// The number by which the registry of clients knows this one, in the range of the connections' ids.
    pub(crate) id: u64,
    pub(crate) client_id: String,
    pub(crate) key: ClientKey,
    pub(crate) language: u8,
    /// RocketMQ's number for the version of the client library.
    pub(crate) version: i32,
    pub(crate) connection: Arc<GrpcConnection>,
    pub(crate) state: Mutex<ClientState>,
    pub(crate) has_ended: AtomicBool,
    /// True if the client's settings have listed its topics over this connection. The registry reads this under its own lock.
    pub(crate) has_listed_topics: AtomicBool,
    /// The time of the first call over this connection, in ms since the epoch.
    started_ms: i64,
    ended: Notify,
    calls: PendingCalls,
}

/// The facts that a client has told this member, in its settings or in other calls.
#[derive(Default)]
pub(crate) struct ClientState {
    pub(crate) telemetry: Option<TelemetrySender>,
    /// The topics about whose transactions the client can be asked, each with the uptime in ms at its last transaction.
    pub(crate) produced_topics: BTreeMap<String, u64>,
    /// The consumer's group and its kind.
    pub(crate) consumer: Option<(String, ConsumeType)>,
    /// The type that a consumer's settings name.
    pub(crate) client_type: Option<pb::ClientType>,
    pub(crate) subscriptions: BTreeMap<String, Subscription>,
    /// The time of the last registration, in ms since the process started.
    pub(crate) registered_ms: Option<u64>,
    pub(crate) receives: ReceiveHistory,
}

/// Returns RocketMQ's number for a version 5.x.y. Other texts count as 5.0.0.
fn version_number(text: &str) -> i32 {
    const V5_0_0: i32 = 413;
    let parts = text.trim_start_matches('v').strip_prefix("5.").unwrap_or_default().split(['.', '-']);
    let mut digits = parts.map(|part| part.parse::<u8>().map_or(0, |number| i32::from(number.min(9))));
    V5_0_0 + 20 * digits.next().unwrap_or(0) + 2 * digits.next().unwrap_or(0)
}

impl GrpcClient {
    pub(crate) fn new(
        id: u64,
        metadata: &Metadata,
        connection: Arc<GrpcConnection>,
        started_ms: i64,
    ) -> Self {
        let language = match &*metadata.language {
            "HTTP" => "NODE_JS",
            "GOLANG" => "GO",
            name => name,
        };
        Self {
            id,
            client_id: metadata.client_id.clone(),
            key: client_key(metadata),
            language: language::language_number(language.as_bytes()),
            version: version_number(&metadata.client_version),
            connection,
            state: Mutex::default(),
            has_ended: AtomicBool::default(),
            has_listed_topics: AtomicBool::default(),
            started_ms,
            ended: Notify::new(),
            calls: PendingCalls::new(CALLS_PER_CONNECTION_MAX),
        }
    }

    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.ended.notify_waiters();
        self.calls.cancel_all();
    }

    pub(crate) async fn wait_for_end(&self) {
        // This is created before the check, so that a notification after the check is not missed.
        let ended = self.ended.notified();
        if !self.has_ended.load(Ordering::Acquire) {
            ended.await;
        }
    }

    fn send(&self, command: Telemetry) -> Result<(), CallError> {
        if self.connection.is_congested() {
            return Err(CallError::Congested);
        }
        let command = pb::TelemetryCommand { status: Some(pb::Status::ok()), command: Some(command) };
        let encoded = self.connection.count_as_output(command.encode_to_vec().into());
        let sent = self.state.lock().telemetry.as_ref().and_then(|stream| stream.send(Ok(encoded)).ok());
        sent.ok_or(CallError::NoTelemetry)
    }

    /// These clients have only two commands that need no answer. Returns true if the command was sent.
    pub(crate) fn send_oneway(&self, command: &Command) -> bool {
        match command.code {
            request::CHECK_TRANSACTION_STATE => self.check_transaction(command),
            request::NOTIFY_UNSUBSCRIBE_LITE => {
                let lite_topic = command.ext.get("liteTopic").unwrap_or_default().to_string();
                let notice = pb::NotifyUnsubscribeLiteCommand { lite_topic };
                // The client's next list of subscriptions causes another notice.
                self.send(Telemetry::NotifyUnsubscribeLiteCommand(notice)).is_ok()
            }
            _ => false,
        }
    }

    fn check_transaction(&self, command: &Command) -> bool {
        let message = stored_message(&command.body);
        // The client has proved its right for these topics only.
        let is_own = |message: &pb::Message| {
            self.state.lock().produced_topics.contains_key(raftmq_grpc::name_of(&message.topic))
        };
        let Some(message) = message.filter(is_own) else { return false };
        let transaction_id =
            message.system_properties.as_ref().map(|system| system.message_id.clone()).unwrap_or_default();
        let check = pb::RecoverOrphanedTransactionCommand { message: Some(message), transaction_id };
        let sent = self.send(Telemetry::RecoverOrphanedTransactionCommand(check));
        if let Err(error) = &sent {
            tracing::debug!(client = self.client_id, %error, "a producer cannot be asked about a transaction");
        }
        sent.is_ok()
    }

    /// Executes an operator's request for the consumer's state, or for it to consume a message.
    pub(crate) async fn call(&self, request: Command, max_wait: Duration) -> Result<Command, CallError> {
        let opaque = self.calls.next_opaque();
        let began = Instant::now();
        let ask = async |command: Telemetry| {
            let pending = self.calls.register(opaque)?;
            self.send(command)?;
            timeout(max_wait, pending.wait_for_answer()).await.unwrap_or(Err(CallError::Timeout(max_wait)))
        };
        let nonce = opaque.to_string();
        let body = match request.code {
            request::GET_CONSUMER_RUNNING_INFO
                if request.ext.get("jstackEnable").as_deref() == Some("true") =>
            {
                self.running_info(
                    ask(Telemetry::PrintThreadStackTraceCommand(pb::Nonce { nonce })).await?.remark,
                )
            }
            request::GET_CONSUMER_RUNNING_INFO => self.running_info(None),
            request::CONSUME_MESSAGE_DIRECTLY => {
                let command = pb::VerifyMessageCommand { nonce, message: stored_message(&request.body) };
                let result = ask(Telemetry::VerifyMessageCommand(command)).await?;
                fastjson::to_vec(&ConsumeMessageDirectlyResult {
                    consume_result: if result.code == response::SUCCESS { "CR_SUCCESS" } else { "CR_LATER" }
                        .to_owned(),
                    remark: result.remark,
                    spent_time_mills: began.elapsed().as_millis() as i64,
                    ..Default::default()
                })
            }
            _ => {
                let refusal = Command::response_to(&request, response::REQUEST_CODE_NOT_SUPPORTED);
                return Ok(refusal.with_remark("gRPC clients do not support this command".to_owned()));
            }
        };
        Ok(match body {
            Ok(body) => Command::response_to(&request, response::SUCCESS).with_body(body),
            Err(error) => {
                Command::response_to(&request, response::SYSTEM_ERROR).with_remark(error.to_string())
            }
        })
    }

    /// Passes the client's result to the call with this nonce. `text` is the stack trace, or the reason of a failure.
    pub(crate) fn complete_call(&self, nonce: &str, is_success: bool, text: String) {
        let Ok(opaque) = nonce.parse() else { return };
        let code = if is_success { response::SUCCESS } else { response::SYSTEM_ERROR };
        self.calls.complete(Command { opaque, ..Command::request(code, Ext::new()).with_remark(text) });
    }

    fn running_info(&self, jstack: Option<String>) -> Result<Vec<u8>, fastjson::BodyError> {
        let state = self.state.lock();
        let kind = state.consumer.as_ref().map(|(_, kind)| *kind).unwrap_or_default();
        let subscription = |subscription: &Subscription| raftmq_remoting::body::SubscriptionData {
            topic: subscription.topic.clone(),
            sub_string: subscription.expression.clone(),
            expression_type: subscription.expression_type.clone(),
            sub_version: subscription.version,
            ..Default::default()
        };
        // `mqadmin consumerStatus` fails without either of these.
        let properties = [
            ("PROP_CONSUME_TYPE".to_owned(), kind.rocketmq_name().to_owned()),
            ("PROP_CONSUMER_START_TIMESTAMP".to_owned(), self.started_ms.to_string()),
        ];
        let info = ConsumerRunningInfo {
            properties: properties.into(),
            subscription_set: state.subscriptions.values().map(subscription).collect(),
            ..Default::default()
        };
        info.to_json_with(jstack.as_deref())
    }
}

/// Returns the message in a record, as one of the topic to which it was sent.
fn stored_message(stored: &Bytes) -> Option<pb::Message> {
    let record = RecordView::parse(stored).ok()?;
    let topic =
        record.property(names::RETRY_TOPIC).or(record.property(names::REAL_TOPIC)).unwrap_or(record.topic());
    Some(message_of(stored, &record, topic, &md5::compute(record.body()).0))
}
