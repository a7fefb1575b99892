//! Clients that know one address of a cluster with several broker groups.

use futures_util::{StreamExt, stream};
use raftmq_client::{ClientConfig, World};
use raftmq_cluster_tests::attack::{call, pull_request_fields};
use raftmq_grpc::pb::telemetry_command::Command as Telemetry;
use raftmq_grpc::pb::{self, Code, MessageType};
use raftmq_grpc::{Connection, Method, ProtoMessage, timestamp_of};
use raftmq_message::RecordView;
use rustix::process::{Pid, Signal, kill_process};

use super::*;
use crate::grpc::{code, handles, named, receive, send};

const MAPPED: &str = "mq.example:443";

/// Node 4 has the only member of broker-b, and node 5 has no member.
fn with_two_groups(mut cluster: Cluster) -> Cluster {
    cluster.start(&FOUNDERS);
    cluster.start(&[4]);
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    cluster.start(&[5]);
    cluster
}

async fn connect(address: SocketAddr) -> Connection {
    Connection::connect(&*World::system().network, &address.to_string(), "client").await.unwrap()
}

/// Waits for a route with this many queues, all of them at the mapped address.
async fn route(client: &Connection, topic: &str, queues: usize) -> Vec<pb::MessageQueue> {
    let query = pb::QueryRouteRequest { topic: named(topic), endpoints: Some(pb::Endpoints::of([MAPPED])) };
    let asking = async {
        loop {
            let mut route = client
                .call::<pb::QueryRouteResponse>(Method::QueryRoute, &query)
                .await
                .unwrap()
                .message_queues;
            route.retain(|queue| queue.broker.as_ref().unwrap().endpoints == query.endpoints);
            if route.len() == queues {
                return route;
            }
            tokio::time::sleep(TIMEOUT / 300).await;
        }
    };
    tokio::time::timeout(TIMEOUT, asking).await.unwrap()
}

/// Repeats the send as often as the official clients do.
async fn store(client: &Connection, request: &pb::SendMessageRequest) -> pb::SendResultEntry {
    let mut answer = pb::SendMessageResponse::default();
    for _ in 0..3 {
        answer = client.call(Method::SendMessage, request).await.unwrap();
        if let Some(entry) = answer.entries.pop() {
            return entry;
        }
    }
    panic!("{answer:?}");
}

/// Has the form of the official clients' ids, by which a broker recognizes repeats.
fn id(number: u32) -> String {
    format!("010242AC11000200010B000000{number:08X}")
}

fn keyed(round: u32, key: u32) -> pb::SendMessageRequest {
    let mut request = send("Parcels", &id(round * 100 + key), MessageType::Fifo);
    request.messages[0].system_properties.as_mut().unwrap().message_group = Some(format!("order-{key}"));
    request
}

fn queue_lengths(cluster: &Cluster, topic: &str) -> Vec<u64> {
    let shown = cluster.json(1, &format!("topic show {topic}"));
    shown["queue_offsets"]
        .as_array()
        .unwrap()
        .iter()
        .map(|queue| queue["max_offset"].as_u64().unwrap())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_endpoint_serves_every_broker_group() {
    let cluster = with_two_groups(Cluster::new());
    let endpoints = [
        cluster.client_address(1, 10_911),
        cluster.client_address(4, 10_911),
        cluster.client_address(5, 10_911),
        cluster.address(5, PortKind::Admin),
    ];
    for (number, endpoint) in endpoints.into_iter().enumerate() {
        let topic = &format!("Orders{number}");
        cluster.succeed(1, &format!("topic create {topic} --queues 1"));
        let client = connect(endpoint).await;
        let queues = route(&client, topic, 2).await;
        for number in 0..8 {
            let transaction_id =
                store(&client, &send(topic, &id(number), MessageType::Transaction)).await.transaction_id;
            let resolution = pb::TransactionResolution::Commit.into();
            let commit = pb::EndTransactionRequest {
                topic: named(topic),
                transaction_id,
                resolution,
                ..Default::default()
            };
            assert_eq!(code(&connect(endpoint).await, Method::EndTransaction, &commit).await, Code::Ok);

            let mut delayed = send(topic, &id(100 + number), MessageType::Delay);
            let due = timestamp_of(World::system().clock.now_ms() + 3_600_000);
            delayed.messages[0].system_properties.as_mut().unwrap().delivery_timestamp = Some(due);
            let recall_handle = store(&client, &delayed).await.recall_handle;
            let recall = pb::RecallMessageRequest { topic: named(topic), recall_handle };
            assert_eq!(code(&client, Method::RecallMessage, &recall).await, Code::Ok);
        }
        wait_until("the commits", || queue_lengths(&cluster, topic).iter().sum::<u64>() == 8);
        for queue in queues {
            let received = handles(&client, &receive("billing", queue)).await.unwrap();
            let entries = received
                .into_iter()
                .map(|receipt_handle| pb::AckMessageEntry { receipt_handle, ..Default::default() });
            let ack = pb::AckMessageRequest {
                group: named("billing"),
                topic: named(topic),
                entries: entries.collect(),
            };
            assert_eq!(code(&client, Method::AckMessage, &ack).await, Code::Ok);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_group_has_one_queue_at_every_endpoint_and_a_repeat_across_a_change_is_stored_once() {
    let mut cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Parcels --queues 1 --type fifo --broker broker-a");
    let at_a = connect(cluster.client_address(1, 10_911)).await;
    let at_b = connect(cluster.client_address(4, 10_921)).await;
    route(&at_b, "Parcels", 1).await;
    let send_round = async |client, round| {
        for key in 0..10 {
            store(client, &keyed(round, key)).await;
        }
    };
    send_round(&at_b, 0).await;
    assert!(cluster.succeed(1, "topic spread Parcels --yes").contains("the setting `drain`"));
    send_round(&at_b, 0).await;
    assert_eq!(queue_lengths(&cluster, "Parcels"), [10, 0]);
    send_round(&at_a, 1).await;
    let moved = queue_lengths(&cluster, "Parcels")[1];
    assert!((1..10).contains(&moved));
    send_round(&at_b, 2).await;
    wait_until("the same queues", || queue_lengths(&cluster, "Parcels") == [30 - 2 * moved, 2 * moved]);

    stop(cluster.processes.remove(&4).unwrap());
    for node in FOUNDERS {
        cluster.kill(node);
    }
    cluster.start(&FOUNDERS);
    let at_a = &connect(cluster.client_address(1, 10_911)).await;
    let attempt = async |key| code(at_a, Method::SendMessage, &keyed(3, key)).await;
    let codes = futures_util::future::join_all((0..10).map(attempt)).await;
    assert_eq!(
        codes.iter().filter(|code| **code != Code::Ok).count() as u64,
        moved,
        "no message group moves"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_broker_group_asks_about_its_transactions_and_applies_its_own_users() {
    let cluster = with_two_groups(Cluster::with_access_control());
    let output = cluster.succeed(1, "user add shop --allow Topic:Orders=Pub");
    let secret = output.lines().find_map(|line| line.strip_prefix("shop:")).unwrap();
    cluster.succeed(1, "settings set transaction_check_interval_ms 1000 --yes");
    cluster.succeed(1, "topic create Orders --queues 1 --broker broker-b");
    let mut client = connect(cluster.address(5, PortKind::Admin)).await;
    client
        .metadata
        .sign(ClientConfig::new("").with_credentials("shop", secret).world.network.credentials().unwrap());
    route(&client, "Orders", 1).await;
    let publishing = pb::Publishing { topics: Vec::from_iter(named("Orders")), ..Default::default() };
    let settings =
        pb::Settings { pub_sub: Some(pb::settings::PubSub::Publishing(publishing)), ..Default::default() };
    let first = pb::TelemetryCommand { status: None, command: Some(Telemetry::Settings(settings)) };
    let input = stream::iter([first.encode_to_vec().into()]).chain(stream::pending());
    let commands = client.open(Method::Telemetry, input).await.unwrap();
    let half = send("Orders", &id(1), MessageType::Transaction);
    store(&client, &half).await;
    let second = tokio::time::timeout(TIMEOUT, commands.skip(1).next()).await.unwrap().unwrap().unwrap();
    let command = pb::TelemetryCommand::decode(second).unwrap().command;
    assert!(matches!(command, Some(Telemetry::RecoverOrphanedTransactionCommand(_))), "{command:?}");

    cluster.succeed(1, "user remove shop --broker broker-b --yes");
    assert_eq!(code(&client, Method::SendMessage, &half).await, Code::Unauthorized);
    let mut unsigned = TcpStream::connect(cluster.client_address(4, 10_921)).unwrap();
    unsigned.write_all(b"PRI RAFTMQ-UPLINK\0\x0c\x0a\x0a10.0.0.1:1").unwrap();
    assert!(unsigned.read_exact(&mut [0]).is_err(), "only a node may name the address of a client");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_to_read_only_queues_goes_to_another_broker_group() {
    let cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Orders --queues 1");
    cluster.succeed(1, "topic change Orders --permission read --broker broker-b --yes");
    store(&connect(cluster.client_address(4, 10_921)).await, &send("Orders", &id(1), MessageType::Normal))
        .await;
    wait_until("the message", || queue_lengths(&cluster, "Orders") == [1, 0]);
}

/// Returns whether a push consumer is told to keep the order, and its number of attempts.
async fn consumer_settings(endpoint: SocketAddr, group: &str, topics: &[&str]) -> (bool, i32) {
    let entry = |topic: &&str| pb::SubscriptionEntry { topic: named(topic), expression: None };
    let subscriptions = topics.iter().map(entry).collect();
    let subscription = pb::Subscription { group: named(group), subscriptions, ..Default::default() };
    let settings = pb::Settings {
        client_type: Some(pb::ClientType::PushConsumer.into()),
        pub_sub: Some(pb::settings::PubSub::Subscription(subscription)),
        ..Default::default()
    };
    let first = pb::TelemetryCommand { status: None, command: Some(Telemetry::Settings(settings)) };
    let input = stream::iter([first.encode_to_vec().into()]).chain(stream::pending());
    let client = connect(endpoint).await;
    let mut commands = client.open(Method::Telemetry, input).await.unwrap();
    let answer = tokio::time::timeout(TIMEOUT, commands.next()).await.unwrap().unwrap().unwrap();
    match pb::TelemetryCommand::decode(answer).unwrap().command {
        Some(Telemetry::Settings(pb::Settings {
            pub_sub: Some(pb::settings::PubSub::Subscription(subscription)),
            backoff_policy: Some(policy),
            ..
        })) => (subscription.fifo(), policy.max_attempts),
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_gets_the_settings_of_the_broker_group_that_has_its_topic() {
    let mut cluster = with_two_groups(Cluster::new());
    for command in [
        "topic create Local --queues 1 --broker broker-a",
        "topic create Orders --queues 1 --broker broker-b",
        "topic create Parcels --queues 1 --type fifo --broker broker-b",
        "group create billing --max-retries 2 --broker broker-b",
        "group create packing --orderly true --broker broker-b",
    ] {
        cluster.succeed(1, command);
    }
    let endpoint = cluster.client_address(1, 10_911);
    for topic in ["Local", "Orders", "Parcels"] {
        route(&connect(endpoint).await, topic, 1).await;
    }
    assert_eq!(consumer_settings(endpoint, "billing", &["Orders"]).await, (false, 3));
    assert_eq!(consumer_settings(endpoint, "shipping", &["Parcels"]).await, (true, 17));
    assert_eq!(consumer_settings(endpoint, "mixed", &["Local", "Parcels"]).await, (true, 17));

    // The endpoint needs a moment to learn broker-b's records, of which this group's is the last.
    let silent = Pid::from_child(&cluster.processes[&4]);
    let learning = async {
        kill_process(silent, Signal::STOP).unwrap();
        while !consumer_settings(endpoint, "packing", &["Orders"]).await.0 {
            kill_process(silent, Signal::CONT).unwrap();
            tokio::time::sleep(TIMEOUT / 15).await;
            kill_process(silent, Signal::STOP).unwrap();
        }
    };
    tokio::time::timeout(2 * TIMEOUT, learning).await.expect("the orderly group is known");
    assert!(!consumer_settings(endpoint, "billing", &["Orders"]).await.0);
    cluster.kill(4);
    assert_eq!(consumer_settings(endpoint, "late", &["Parcels"]).await, (true, 17));
    assert_eq!(consumer_settings(endpoint, "local", &["Local"]).await, (false, 17));
}

#[test]
fn change_of_queues_waits_for_every_name_server() {
    let mut cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Orders --queues 1");
    cluster.kill(5);
    cluster.succeed(1, "topic resize Orders --queues 2 --yes --detach");
    let awaited = format!("the name server {}", cluster.address(5, PortKind::NameServer));
    wait_until("the reason", || cluster.succeed(1, "cluster layout").contains(&awaited));
    wait_until("the findings", || {
        let status = cluster.succeed(1, "status");
        status.contains(&awaited) && status.contains("Node 5 is down")
    });
    cluster.start(&[5]);
    assert_eq!(cluster.json(1, "cluster layout --wait")["change"]["state"], "done");
}

#[test]
fn pulled_message_names_another_store_host_only_after_its_own_has_left() {
    let mut cluster = Cluster::new();
    cluster.start(&FOUNDERS);
    cluster.succeed(1, "topic create Orders --queues 1");
    cluster.succeed(1, "send Orders first");
    let pull =
        encode_request(request::PULL_MESSAGE, &pull_request_fields(&[("topic", json!("Orders"))]), &[]);
    let named_at = |node| {
        let mut host = None;
        wait_until("the message", || {
            let answer = call(cluster.client_address(node, 10_911), &pull).unwrap();
            host = RecordView::parse(&answer.body).ok().map(|record| record.store_host());
            host.is_some()
        });
        FOUNDERS.into_iter().find(|node| Some(cluster.client_address(*node, 10_911)) == host).unwrap()
    };
    let first = named_at(1);
    let other = first % 3 + 1;
    cluster.succeed(other, &format!("member transfer {other} --yes"));
    assert_eq!(named_at(other), first);
    cluster.succeed(other, &format!("cluster decommission {first} --fewer-replicas --yes"));
    assert_ne!(named_at(other), first);
}

#[test]
fn supervised_port_of_a_retired_broker_group_refuses_connections() {
    let mut cluster = Cluster { role: "supervise --watchdog-ms 60000 --", ..Cluster::new() };
    let port = cluster.client_address(1, 10_921);
    let raft = cluster.address(1, PortKind::Raft);
    cluster.spawn(1, &format!("--found --peers 1={raft} --segment-size 1MiB --group broker-b={port}"));
    cluster.wait_until_ready(1);
    cluster.succeed(1, "cluster retire-broker broker-b --yes");
    wait_until("the refusal", || TcpStream::connect(port).is_err());
    cluster.succeed(1, "cluster add-broker broker-b --replicas 1 --yes");
    assert!(TcpStream::connect(port).is_ok());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeat_on_a_new_connection_is_stored_once() {
    let cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Orders --queues 1");
    let first = connect(cluster.client_address(1, 10_911)).await;
    route(&first, "Orders", 2).await;
    for number in 0..10 {
        let request = send("Orders", &id(number), MessageType::Normal);
        let stored = store(&first, &request).await;
        assert_eq!(store(&connect(cluster.client_address(1, 10_911)).await, &request).await, stored);
    }
    wait_until("the messages", || queue_lengths(&cluster, "Orders").iter().sum::<u64>() == 10);
}

#[test]
fn broker_group_whose_write_permission_is_wiped_can_be_retired() {
    let cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Orders --queues 1");
    let wipe = encode_request(request::WIPE_WRITE_PERM_OF_BROKER, &json!({ "brokerName": "broker-b" }), &[]);
    assert_eq!(call(cluster.address(1, PortKind::NameServer), &wipe).unwrap().code, 0);
    cluster.succeed(1, "cluster retire-broker broker-b --yes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_groups_stay_although_a_broker_group_is_down_at_the_first_send_or_the_topic_was_read_only() {
    let mut cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Parcels --queues 1 --type fifo");
    let client = &connect(cluster.client_address(1, 10_911)).await;
    route(client, "Parcels", 2).await;
    let stored_in = async |round| {
        let attempt = async |key| code(client, Method::SendMessage, &keyed(round, key)).await;
        let codes = futures_util::future::join_all((0..10).map(attempt)).await;
        codes.iter().filter(|code| **code == Code::Ok).count() as u64
    };
    wait_until("the survey of the new topic", || {
        let metrics = FOUNDERS
            .map(|node| http(cluster.address(node, PortKind::Admin), "GET /metrics", "", "").body)
            .concat();
        metrics.lines().any(|line| {
            line.starts_with("raftmq_table_entries") && line.contains("\"spreads\"") && line.ends_with(" 1")
        })
    });
    cluster.kill(4);
    let of_a = stored_in(0).await;
    assert!((1..10).contains(&of_a));
    cluster.start(&[4]);
    route(client, "Parcels", 2).await;
    wait_until("node 1 reaching broker-b again", || {
        cluster.run(1, "topic change Parcels --permission both --yes").0 == 0
    });
    for (round, permission) in [(1, "both"), (2, "read"), (3, "both")] {
        cluster.succeed(1, &format!("topic change Parcels --permission {permission} --yes"));
        for key in 0..10 {
            let mut status = pb::Status::default();
            let repeating = async {
                loop {
                    let answer: pb::SendMessageResponse =
                        client.call(Method::SendMessage, &keyed(round, key)).await.unwrap();
                    status = answer.status.unwrap();
                    if status.code() == Code::Ok {
                        break;
                    }
                    tokio::time::sleep(TIMEOUT / 300).await;
                }
            };
            let outcome = tokio::time::timeout(TIMEOUT, repeating).await;
            assert!(outcome.is_ok(), "round {round}, key {key}: {status:?}");
        }
    }
    wait_until("the same queues", || queue_lengths(&cluster, "Parcels") == [4 * of_a, 3 * (10 - of_a)]);
    wait_until("the events", || {
        cluster.succeed(5, "cluster events").contains("Finished: Add the broker group broker-b")
    });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_consumer_at_two_endpoints_is_shown_as_popping_and_shares_no_id() {
    let cluster = with_two_groups(Cluster::new());
    cluster.succeed(1, "topic create Orders --queues 1 --broker broker-a");
    let mut clients = Vec::new();
    for node in [1, 4] {
        let client = connect(cluster.client_address(node, 10_911)).await;
        let mut request = receive("billing", route(&client, "Orders", 1).await.remove(0));
        request.long_polling_timeout = Some(raftmq_grpc::duration_of(std::time::Duration::from_secs(1)));
        assert!(handles(&client, &request).await.unwrap_or_default().is_empty());
        clients.push(client);
    }
    let shown = cluster.json(1, "group show billing");
    assert_eq!(shown["popped_topics"][0], "Orders", "{shown}");
    assert!(shown["shared_client_id"].is_null(), "{shown}");
}
