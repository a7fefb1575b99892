//! Tests of the gRPC front end, and a client for them.

use futures_util::stream;
use raftmq_broker::state::{SubscriptionGroup, Topic};
use raftmq_grpc::framing::Messages;
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::pb::telemetry_command::Command as Telemetry;
use raftmq_grpc::pb::{self, Code, Resource};
use raftmq_grpc::{Connection, Method, ProtoMessage, duration_of, timestamp_of};
use tokio::sync::mpsc;

use super::test_cluster::TestCluster;
use super::*;

mod bad_input;
mod consuming;
mod failover;
mod health;
mod lite;
mod priorities;
mod producing;
mod rocketmq_limits;
mod shares;
mod subscriptions;

const HOUR: Duration = Duration::from_secs(3600);

/// Creates topic T with `queues` queues, and group G.
async fn create_topic_and_group(
    leader: &BrokerServer,
    queues: u32,
    change_group: impl FnOnce(&mut SubscriptionGroup),
) {
    let broker = &leader.context.broker;
    let mut group = SubscriptionGroup::new("G");
    change_group(&mut group);
    store_topic(broker, Topic::new("T", queues, 6)).await.unwrap();
    store_group(broker, group).await.unwrap();
}

/// Starts one member with topic T and group G, and connects to it.
async fn start_with_topic(change_group: impl FnOnce(&mut SubscriptionGroup)) -> (Fixture, GrpcClient) {
    let fixture = Fixture::start().await;
    create_topic_and_group(&fixture.broker, 1, change_group).await;
    let client = GrpcClient::connect(&fixture.broker, "c").await;
    (fixture, client)
}

fn named(name: &str) -> Option<Resource> {
    Some(Resource::named(name))
}

fn queue(topic: &str, id: i32) -> Option<pb::MessageQueue> {
    Some(pb::MessageQueue { topic: named(topic), id, ..Default::default() })
}

/// Returns a message for topic T whose id and body are `id`.
fn message(id: &str, change: impl FnOnce(&mut pb::SystemProperties)) -> pb::Message {
    let mut system = pb::SystemProperties { message_id: id.into(), ..Default::default() };
    change(&mut system);
    pb::Message {
        topic: named("T"),
        system_properties: Some(system),
        body: id.to_owned().into(),
        ..Default::default()
    }
}

/// Returns a simple consumer's receive of topic T by group G.
fn receive_for(wait: Duration) -> pb::ReceiveMessageRequest {
    pb::ReceiveMessageRequest {
        group: named("G"),
        message_queue: queue("T", -1),
        batch_size: 32,
        invisible_duration: Some(duration_of(HOUR)),
        long_polling_timeout: Some(duration_of(wait)),
        ..Default::default()
    }
}

fn push_receive_for(wait: Duration) -> pb::ReceiveMessageRequest {
    pb::ReceiveMessageRequest { auto_renew: true, invisible_duration: None, ..receive_for(wait) }
}

fn system(message: &pb::Message) -> &pb::SystemProperties {
    message.system_properties.as_ref().unwrap()
}

fn ids(messages: &[pb::Message]) -> Vec<&str> {
    messages.iter().map(|message| &*system(message).message_id).collect()
}

fn handle(message: &pb::Message) -> String {
    system(message).receipt_handle.clone().unwrap()
}

#[derive(Clone)]
struct GrpcClient(Connection);

impl GrpcClient {
    async fn connect(broker: &BrokerServer, client_id: &str) -> Self {
        Self(
            Connection::connect(&*World::system().network, &broker.address.to_string(), client_id)
                .await
                .unwrap(),
        )
    }

    async fn call<R: ProtoMessage + Default>(&self, method: Method, request: &impl ProtoMessage) -> R {
        timeout(TEST_TIMEOUT, self.0.call(method, request)).await.unwrap().unwrap()
    }

    async fn code_of(&self, method: Method, request: &impl ProtoMessage) -> Code {
        self.status_of(method, request).await.code()
    }

    async fn status_of(&self, method: Method, request: &impl ProtoMessage) -> pb::Status {
        let responses =
            timeout(TEST_TIMEOUT, self.0.call_for_all::<pb::StatusResponse>(method, request)).await;
        responses.unwrap().unwrap().remove(0).status.unwrap()
    }

    async fn send(&self, message: pb::Message) -> pb::SendResultEntry {
        let mut sent: pb::SendMessageResponse =
            self.call(Method::SendMessage, &pb::SendMessageRequest { messages: vec![message] }).await;
        assert_eq!(sent.status, Some(pb::Status::ok()));
        sent.entries.remove(0)
    }

    async fn try_receive(&self, request: &pb::ReceiveMessageRequest) -> (Code, Vec<pb::Message>) {
        let responses = self.0.call_for_all::<pb::ReceiveMessageResponse>(Method::ReceiveMessage, request);
        let (mut code, mut messages) = (Code::Unspecified, Vec::new());
        for response in timeout(TEST_TIMEOUT, responses).await.unwrap().unwrap() {
            match response.content.unwrap() {
                Content::Status(status) => code = status.code(),
                Content::Message(message) => messages.push(message),
                Content::DeliveryTimestamp(_) => {}
            }
        }
        (code, messages)
    }

    /// Repeats a receive until it has this many messages.
    async fn receive(&self, request: &pb::ReceiveMessageRequest, count: usize) -> Vec<pb::Message> {
        let (mut all, began) = (Vec::new(), Instant::now());
        while all.len() < count {
            let (code, messages) = self.try_receive(request).await;
            assert!(
                [Code::Ok, Code::MessageNotFound].contains(&code) && began.elapsed() < TEST_TIMEOUT,
                "{code:?}"
            );
            all.extend(messages);
        }
        all
    }

    async fn receive_one(&self) -> pb::Message {
        self.receive(&pb::ReceiveMessageRequest { batch_size: 1, ..receive_for(Duration::from_secs(1)) }, 1)
            .await
            .remove(0)
    }

    async fn acknowledge(&self, receipt_handle: String) -> Code {
        let entries = vec![pb::AckMessageEntry { message_id: String::new(), receipt_handle }];
        self.code_of(
            Method::AckMessage,
            &pb::AckMessageRequest { group: named("G"), topic: named("T"), entries },
        )
        .await
    }

    async fn change_invisible_time(
        &self,
        receipt_handle: String,
        time: Duration,
    ) -> pb::ChangeInvisibleDurationResponse {
        let (group, topic, invisible_duration) = (named("G"), named("T"), Some(duration_of(time)));
        let request = pb::ChangeInvisibleDurationRequest {
            group,
            topic,
            receipt_handle,
            invisible_duration,
            suspend: None,
        };
        self.call(Method::ChangeInvisibleDuration, &request).await
    }

    async fn end_transaction(&self, id: &str, resolution: pb::TransactionResolution) -> Code {
        let request = pb::EndTransactionRequest {
            topic: named("T"),
            transaction_id: id.into(),
            resolution: resolution.into(),
            ..Default::default()
        };
        self.code_of(Method::EndTransaction, &request).await
    }

    /// Opens a Telemetry stream, and returns it with the answer to the settings.
    async fn open_telemetry(
        &self,
        client_type: pb::ClientType,
        pub_sub: pb::settings::PubSub,
    ) -> (TelemetryStream, pb::Settings) {
        let (output, mut commands) = mpsc::unbounded_channel();
        let input =
            self.0.open(Method::Telemetry, stream::poll_fn(move |cx| commands.poll_recv(cx))).await.unwrap();
        let mut telemetry = TelemetryStream { output, input };
        telemetry.send(Telemetry::Settings(pb::Settings {
            client_type: Some(client_type.into()),
            pub_sub: Some(pub_sub),
            ..Default::default()
        }));
        let Telemetry::Settings(settings) = telemetry.next().await else {
            panic!("the answer has no settings")
        };
        (telemetry, settings)
    }

    async fn open_producer(&self) -> (TelemetryStream, pb::Settings) {
        let publishing = pb::Publishing { topics: vec![Resource::named("T")], ..Default::default() };
        self.open_telemetry(pb::ClientType::Producer, pb::settings::PubSub::Publishing(publishing)).await
    }

    async fn open_push_consumer(&self) -> (TelemetryStream, pb::Settings) {
        let subscriptions = vec![pb::SubscriptionEntry { topic: named("T"), expression: None }];
        let subscription = pb::Subscription { group: named("G"), subscriptions, ..Default::default() };
        self.open_telemetry(pb::ClientType::PushConsumer, pb::settings::PubSub::Subscription(subscription))
            .await
    }
}

struct TelemetryStream {
    output: mpsc::UnboundedSender<bytes::Bytes>,
    input: Messages,
}

impl TelemetryStream {
    fn send(&self, command: Telemetry) {
        self.output
            .send(pb::TelemetryCommand { status: None, command: Some(command) }.encode_to_vec().into())
            .unwrap();
    }

    async fn next(&mut self) -> Telemetry {
        let encoded = timeout(TEST_TIMEOUT, self.input.message()).await.unwrap().unwrap().unwrap();
        let command = pb::TelemetryCommand::decode(encoded).unwrap();
        assert_eq!(command.status, Some(pb::Status::ok()));
        command.command.unwrap()
    }
}
