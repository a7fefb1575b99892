//! gRPC clients on the ports of real nodes. `crates/front/src/tests/grpc/` covers the methods.

use std::time::Duration;

use raftmq_client::{ClientConfig, TlsFiles, World};
use raftmq_cluster_tests::harness::{PortBlock, PortKind, ProcessGroupGuard};
use raftmq_grpc::framing::RpcStatus;
use raftmq_grpc::pb::receive_message_response::Content;
use raftmq_grpc::pb::{self, Code, Resource};
use raftmq_grpc::{Connection, Method, ProtoMessage, duration_of};

use crate::TIMEOUT;
use crate::folder::{Folder, address_flags, stop, wait_until};
use crate::security::SecureNode;

pub(crate) fn named(name: &str) -> Option<Resource> {
    Some(Resource::named(name))
}

pub(crate) fn send(topic: &str, id: &str, message_type: pb::MessageType) -> pb::SendMessageRequest {
    let system = pb::SystemProperties {
        message_id: id.into(),
        message_type: message_type.into(),
        ..Default::default()
    };
    let message = pb::Message {
        topic: named(topic),
        system_properties: Some(system),
        body: "body".into(),
        ..Default::default()
    };
    pb::SendMessageRequest { messages: vec![message] }
}

pub(crate) fn receive(group: &str, queue: pb::MessageQueue) -> pb::ReceiveMessageRequest {
    pb::ReceiveMessageRequest {
        group: named(group),
        message_queue: Some(queue),
        batch_size: 8,
        invisible_duration: Some(duration_of(TIMEOUT)),
        long_polling_timeout: Some(duration_of(TIMEOUT)),
        ..Default::default()
    }
}

pub(crate) fn queue_of(topic: &str) -> pb::MessageQueue {
    pb::MessageQueue { topic: named(topic), ..Default::default() }
}

pub(crate) async fn code(connection: &Connection, method: Method, request: &impl ProtoMessage) -> Code {
    connection
        .call_for_all::<pb::StatusResponse>(method, request)
        .await
        .unwrap()
        .remove(0)
        .status
        .unwrap()
        .code()
}

/// Returns the handles of the received messages.
pub(crate) async fn handles(
    connection: &Connection,
    request: &pb::ReceiveMessageRequest,
) -> Result<Vec<String>, RpcStatus> {
    let responses =
        connection.call_for_all::<pb::ReceiveMessageResponse>(Method::ReceiveMessage, request).await?;
    let handle = |response: pb::ReceiveMessageResponse| match response.content? {
        Content::Message(message) => message.system_properties?.receipt_handle,
        _ => None,
    };
    Ok(responses.into_iter().filter_map(handle).collect())
}

#[test]
fn every_method_needs_its_rights_on_both_ports_and_revocation_ends_a_waiting_receive() {
    let node = SecureNode::start("--segment-size 1MiB");
    let (token, nobody) = (
        node.manage("user add shop --allow Topic:mine=Pub,Sub --allow Group:shop=Sub"),
        node.manage("user add nobody"),
    );
    for topic in ["mine", "theirs"] {
        node.manage(&format!("topic create {topic}"));
    }
    let connect = async |kind, token: &str| {
        Connection::connect(&*node.world(token).network, &node.address(kind), "c").await.unwrap()
    };
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for kind in [PortKind::Admin, PortKind::Client] {
            let (stranger, without_rights) =
                (connect(kind, "shop:wrong").await, connect(kind, &nobody).await);
            for method in Method::ALL.iter().copied().filter(|method| *method != Method::Telemetry) {
                assert_eq!(code(&stranger, method, &()).await, Code::Unauthorized, "{method:?}");
                let names_nothing = [Method::Heartbeat, Method::NotifyClientTermination].contains(&method);
                assert_eq!(
                    code(&without_rights, method, &()).await != Code::Forbidden,
                    names_nothing,
                    "{method:?}"
                );
            }
            let shop = connect(kind, &token).await;
            for (topic, expected) in
                [("mine", Code::Ok), ("theirs", Code::Forbidden), ("%RETRY%other", Code::Forbidden)]
            {
                assert_eq!(
                    code(&shop, Method::SendMessage, &send(topic, "m", pb::MessageType::Normal)).await,
                    expected,
                    "{topic}"
                );
            }
            for (group, topic) in
                [("other", "mine"), ("shop", "theirs"), ("shop", "RMQ_SYS_TRANS_HALF_TOPIC")]
            {
                assert_eq!(
                    code(&shop, Method::ReceiveMessage, &receive(group, queue_of(topic))).await,
                    Code::Forbidden
                );
            }
            let subscription = pb::Subscription { group: named("other"), ..Default::default() };
            let settings = pb::Settings {
                client_type: Some(pb::ClientType::SimpleConsumer.into()),
                pub_sub: Some(pb::settings::PubSub::Subscription(subscription)),
                ..Default::default()
            };
            let command = pb::TelemetryCommand {
                status: None,
                command: Some(pb::telemetry_command::Command::Settings(settings)),
            };
            for (connection, code) in [(&shop, "FORBIDDEN"), (&stranger, "UNAUTHORIZED")] {
                let refused = connection.call::<()>(Method::Telemetry, &command).await.unwrap_err();
                assert!(refused.message().starts_with(code), "{refused}");
            }
        }
        let (shop, request) = (connect(PortKind::Admin, &token).await, receive("shop", queue_of("mine")));
        let mut received = 0;
        while received < 2 {
            received += handles(&shop, &request).await.unwrap().len();
        }
        let revoke = async {
            tokio::time::sleep(Duration::from_millis(100)).await;
            node.manage("user set shop --allow Topic:mine=Pub");
        };
        let (received, ()) = tokio::join!(biased; handles(&shop, &request), revoke);
        assert!(received.is_err(), "{received:?}");
    });
}

#[test]
fn http_port_serves_all_groups_of_its_node_and_has_a_self_signed_certificate() {
    let (folder, ports, guard) =
        (Folder::new(), PortBlock::reserve().unwrap(), ProcessGroupGuard::new().unwrap());
    let (flags, admin) = (address_flags(&ports), ports.addr(PortKind::Admin).to_string());
    let second = PortBlock::reserve().unwrap();
    let groups = format!("--group broker-b={}", second.addr(PortKind::Client));
    let node = folder.start(&format!("dev --dir data --segment-size 1MiB {flags} {groups}"), &guard);
    wait_until("the topic", || {
        folder.run(&format!("topic create second --broker broker-b --addr {admin}")).0 == 0
    });
    folder.expect("cert --dir other 127.0.0.1", 0, "");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = Connection::connect(&*World::system().network, &admin, "c").await.unwrap();
        let query =
            pb::QueryRouteRequest { topic: named("second"), endpoints: Some(pb::Endpoints::of([&*admin])) };
        let queue = client
            .call::<pb::QueryRouteResponse>(Method::QueryRoute, &query)
            .await
            .unwrap()
            .message_queues
            .remove(0);
        assert_eq!(
            queue.broker,
            Some(pb::Broker { name: "broker-b".into(), id: 0, endpoints: query.endpoints.clone() })
        );
        assert_eq!(
            code(&client, Method::SendMessage, &send("second", "half", pb::MessageType::Transaction)).await,
            Code::Ok
        );
        let resolution = pb::TransactionResolution::Commit.into();
        let commit = pb::EndTransactionRequest {
            topic: named("second"),
            transaction_id: "half".into(),
            resolution,
            ..Default::default()
        };
        assert_eq!(code(&client, Method::EndTransaction, &commit).await, Code::Ok);
        let receipt_handle = handles(&client, &receive("g", queue)).await.unwrap().remove(0);
        let entries = vec![pb::AckMessageEntry { receipt_handle, ..Default::default() }];
        assert_eq!(
            code(
                &client,
                Method::AckMessage,
                &pb::AckMessageRequest { group: named("g"), topic: named("second"), entries }
            )
            .await,
            Code::Ok
        );

        let files = TlsFiles { ca: folder.path("other/ca.pem"), certificate: None, key: None };
        let verifying = ClientConfig::new("").with_tls(&files).unwrap().world;
        for kind in [PortKind::Admin, PortKind::Client] {
            let refused = verifying.network.connect(&ports.addr(kind).to_string()).await.unwrap_err();
            assert!(refused.to_string().contains("certificate"), "{refused}");
        }
    });
    stop(node);
}
