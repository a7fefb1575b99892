//! Builds A's calls of each gRPC method. A new method does not compile until it has its request here.

use std::time::Duration;

use raftmq_grpc::pb::LiteSubscriptionAction::{CompleteRemove, PartialAdd};
use raftmq_grpc::{Method, ProtoMessage, ReceiptHandle, duration_of, pb};
use raftmq_message::properties;

use super::children::B_LITE_TOPIC;
use super::choices::{Chooser, Kind, Row};
use super::client::Attempt;
use super::scene::{B_CLIENT, BROKER};

pub(super) fn rows(chooser: &mut Chooser) -> Vec<Row> {
    let row = |&method: &Method| {
        chooser.row(format!("gRPC {}", method.name()), |chooser| Attempt::Grpc {
            method,
            client_id: chooser.one_of(&["a-grpc-client", B_CLIENT]).into(),
            request: request_of(method, chooser).into(),
        })
    };
    Method::ALL.iter().map(row).collect()
}

fn topic(chooser: &mut Chooser) -> Option<pb::Resource> {
    Some(pb::Resource::named(chooser.value(Kind::Topic)))
}

fn group(chooser: &mut Chooser) -> Option<pb::Resource> {
    Some(pb::Resource::named(chooser.value(Kind::Group)))
}

fn queue(chooser: &mut Chooser) -> Option<pb::MessageQueue> {
    Some(pb::MessageQueue { topic: topic(chooser), ..Default::default() })
}

fn receipt(chooser: &mut Chooser) -> String {
    let popped_ms = chooser.value(Kind::PopTime).parse().unwrap();
    let is_retry = chooser.one_of(&[false, true]);
    ReceiptHandle { is_retry, queue_id: 0, offset: 0, popped_ms, broker_name: BROKER }.to_string()
}

fn message(chooser: &mut Chooser) -> pb::Message {
    let list = chooser.value(Kind::Properties);
    let system = pb::SystemProperties { message_id: chooser.value(Kind::MessageId), ..Default::default() };
    pb::Message {
        topic: topic(chooser),
        user_properties: properties::iter(&list).map(|(name, value)| (name.into(), value.into())).collect(),
        system_properties: Some(system),
        body: "own".into(),
    }
}

fn settings(chooser: &mut Chooser) -> pb::telemetry_command::Command {
    use pb::settings::PubSub;
    let topic = topic(chooser);
    let publishing = pb::Publishing { topics: Vec::from_iter(topic.clone()), ..Default::default() };
    let subscriptions = vec![pb::SubscriptionEntry { topic, expression: None }];
    let subscription = pb::Subscription { group: group(chooser), subscriptions, ..Default::default() };
    pb::telemetry_command::Command::Settings(pb::Settings {
        client_type: Some(pb::ClientType::SimpleConsumer.into()),
        pub_sub: Some(chooser.one_of(&[PubSub::Subscription(subscription), PubSub::Publishing(publishing)])),
        ..Default::default()
    })
}

fn request_of(method: Method, c: &mut Chooser) -> Vec<u8> {
    /// Encodes a request with these fields, and with defaults in the others.
    macro_rules! encoded {
        ($request:ident { $($field:ident: $value:expr),* $(,)? }) => {{
            let mut request = pb::$request::default();
            $(request.$field = $value;)*
            request.encode_to_vec()
        }};
    }
    let no_wait = Some(duration_of(Duration::ZERO));
    let minute = Some(duration_of(Duration::from_secs(60)));
    match method {
        Method::QueryRoute => encoded!(QueryRouteRequest { topic: topic(c) }),
        Method::QueryAssignment => encoded!(QueryAssignmentRequest { topic: topic(c), group: group(c) }),
        Method::Heartbeat => {
            encoded!(HeartbeatRequest { group: group(c), client_type: pb::ClientType::SimpleConsumer.into() })
        }
        Method::Telemetry => encoded!(TelemetryCommand { command: Some(settings(c)) }),
        Method::NotifyClientTermination => encoded!(NotifyClientTerminationRequest { group: group(c) }),
        Method::SendMessage => encoded!(SendMessageRequest { messages: vec![message(c), message(c)] }),
        Method::EndTransaction => encoded!(EndTransactionRequest {
            topic: topic(c),
            transaction_id: "b-half".into(),
            resolution: pb::TransactionResolution::Commit.into(),
        }),
        Method::RecallMessage => {
            encoded!(RecallMessageRequest { topic: topic(c), recall_handle: c.value(Kind::RecallHandle) })
        }
        Method::ReceiveMessage => encoded!(ReceiveMessageRequest {
            group: group(c),
            message_queue: queue(c),
            batch_size: 1,
            invisible_duration: minute,
            auto_renew: c.one_of(&[false, true]),
            long_polling_timeout: no_wait,
        }),
        Method::AckMessage => encoded!(AckMessageRequest {
            group: group(c),
            topic: topic(c),
            entries: vec![pb::AckMessageEntry { receipt_handle: receipt(c), ..Default::default() }],
        }),
        Method::ChangeInvisibleDuration => encoded!(ChangeInvisibleDurationRequest {
            group: group(c),
            topic: topic(c),
            receipt_handle: receipt(c),
            invisible_duration: minute,
        }),
        Method::ForwardMessageToDeadLetterQueue => encoded!(ForwardMessageToDeadLetterQueueRequest {
            group: group(c),
            topic: topic(c),
            receipt_handle: receipt(c),
        }),
        Method::PullMessage => encoded!(PullMessageRequest {
            group: group(c),
            message_queue: queue(c),
            batch_size: 1,
            long_polling_timeout: no_wait,
        }),
        Method::UpdateOffset => {
            encoded!(UpdateOffsetRequest { group: group(c), message_queue: queue(c), offset: 1 })
        }
        Method::GetOffset => encoded!(GetOffsetRequest { group: group(c), message_queue: queue(c) }),
        Method::QueryOffset => encoded!(QueryOffsetRequest { message_queue: queue(c) }),
        Method::SyncLiteSubscription => encoded!(SyncLiteSubscriptionRequest {
            action: c.one_of(&[PartialAdd, CompleteRemove]).into(),
            topic: Some(pb::Resource::named(c.value(Kind::Parent))),
            group: Some(pb::Resource::named(c.value(Kind::LiteGroup))),
            lite_topic_set: vec![B_LITE_TOPIC.into()],
        }),
    }
}
