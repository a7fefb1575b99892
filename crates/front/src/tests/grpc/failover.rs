//! Tests clients of followers, and of members that stop or hand leadership over.

use raftmq_raft::DesiredRole;

use super::*;

/// Starts three members with topic T and group G. Returns the cluster, and the indexes of its leader and its followers.
pub(super) async fn start_cluster() -> (TestCluster, [usize; 3]) {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    create_topic_and_group(&cluster.members[leader].0, 2, |_| ()).await;
    cluster
        .wait_until(|cluster| cluster.members.iter().all(|(broker, _)| broker.state().groups.has("G")))
        .await;
    (cluster, [0, 1, 2].map(|after| (leader + after) % 3))
}

async fn wait_for_receives(leader: &BrokerServer, count: usize) {
    let counting = async {
        while leader.context.broker.pop_service().waiting_count("G", "T", None).await != Ok(count) {}
    };
    timeout(TEST_TIMEOUT, counting).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn route_names_all_members_unless_the_client_cannot_use_them() {
    let (cluster, _) = start_cluster().await;
    let mut addresses: Vec<_> =
        cluster.members.iter().map(|(broker, _)| broker.address.to_string()).collect();
    addresses.sort();
    let http_port = cluster.members[0].1.config().admin.port();
    let configured = pb::Endpoints::of([&*format!("balancer.example:{http_port}")]);
    for (broker, _) in &cluster.members {
        let mut client = GrpcClient::connect(broker, "c").await;
        let all = pb::Endpoints::of(addresses.iter().map(String::as_str));
        for (language, expected) in [("JAVA", all.clone()), ("PYTHON", all), ("HTTP", configured.clone())] {
            client.0.metadata.language = language.into();
            let request = pb::QueryRouteRequest { topic: named("T"), endpoints: Some(configured.clone()) };
            let route: pb::QueryRouteResponse = client.call(Method::QueryRoute, &request).await;
            let broker = Some(pb::Broker { name: "broker-a".into(), id: 0, endpoints: Some(expected) });
            let queues: Vec<_> = route
                .message_queues
                .iter()
                .map(|queue| (queue.id, queue.permission(), &queue.broker))
                .collect();
            assert_eq!(queues, [0, 1].map(|id| (id, pb::Permission::ReadWrite, &broker)));
        }
        let direct = pb::QueryRouteRequest {
            topic: named("T"),
            endpoints: Some(pb::Endpoints::of([&*format!("{}:{http_port}", broker.address.ip())])),
        };
        let queue =
            client.call::<pb::QueryRouteResponse>(Method::QueryRoute, &direct).await.message_queues.remove(0);
        assert_eq!(queue.broker.unwrap().endpoints, Some(pb::Endpoints::of([&*broker.address.to_string()])));
        client.0.metadata.language = "JAVA".into();
        let mapped = pb::QueryRouteRequest { endpoints: Some(pb::Endpoints::of(["127.0.0.1:1"])), ..direct };
        let mut route: pb::QueryRouteResponse = client.call(Method::QueryRoute, &mapped).await;
        assert_eq!(route.message_queues.remove(0).broker.unwrap().endpoints, mapped.endpoints);
        let missing = pb::QueryRouteRequest { topic: named("Missing"), endpoints: None };
        assert_eq!(client.code_of(Method::QueryRoute, &missing).await, Code::TopicNotFound);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_change_ends_waiting_receives_and_keeps_handles_valid() {
    let (cluster, [leader, follower, other]) = start_cluster().await;
    let connect = async |at: usize| GrpcClient::connect(&cluster.members[at].0, &format!("of {at}")).await;
    let (of_leader, of_follower) = (connect(leader).await, connect(follower).await);
    of_follower.send(message("before", |_| ())).await;
    let held = of_leader.receive_one().await;
    let (wait, old) = (receive_for(HOUR), &cluster.members[leader].0);
    let transferring = async {
        wait_for_receives(old, 2).await;
        old.transfer_leadership().await;
    };
    let (first, second, ()) =
        tokio::join!(of_leader.try_receive(&wait), of_follower.try_receive(&wait), transferring);
    assert_eq!([first.0, second.0], [Code::MessageNotFound; 2]);
    assert_eq!(connect(other).await.acknowledge(handle(&held)).await, Code::Ok);
    of_leader.send(message("after", |_| ())).await;
    assert_eq!(ids(&[of_follower.receive_one().await]), ["after"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_receive_stops_waiting_on_the_leader() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let (client, leader) =
        (GrpcClient::connect(&cluster.members[follower].0, "c").await, &cluster.members[leader].0);
    let wait = receive_for(HOUR);
    tokio::select! {
        _ = client.try_receive(&wait) => panic!("the topic has no message"),
        () = wait_for_receives(leader, 1) => {}
    }
    wait_for_receives(leader, 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_member_ends_receives_and_telemetry_at_once() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let client = GrpcClient::connect(&cluster.members[follower].0, "c").await;
    let (mut telemetry, _) = client.open_push_consumer().await;
    let stopping = async {
        wait_for_receives(&cluster.members[leader].0, 1).await;
        cluster.members[follower].0.shutdown().await;
    };
    let wait = push_receive_for(HOUR);
    assert_eq!(tokio::join!(client.try_receive(&wait), stopping).0.0, Code::MessageNotFound);
    assert_eq!(
        telemetry.input.message().await.unwrap_err().message(),
        "this member is stopping, or cannot reach a leader"
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_a_stopping_member_has_not_passed_on_comes_again_at_once() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let leader = &cluster.members[leader].0;
    let follower = &cluster.members[follower].0;
    store_topic(&leader.context.broker, Topic::new("Empty", 1, 6)).await.unwrap();
    // This lease has the id of the forwarded receive, so it stands for an answer on its way to the follower.
    let wait = pb::ReceiveMessageRequest { attempt_id: Some("1".into()), ..push_receive_for(HOUR) };
    let direct = GrpcClient::connect(leader, "c").await;
    direct.send(message("dropped", |_| ())).await;
    direct.receive(&wait, 1).await;
    let stopping = async {
        let service = leader.context.broker.pop_service();
        let counting = async { while service.waiting_count("G", "Empty", None).await != Ok(1) {} };
        timeout(TEST_TIMEOUT, counting).await.unwrap();
        follower.shutdown().await;
    };
    let forwarded = GrpcClient::connect(follower, "c").await;
    let wait = pb::ReceiveMessageRequest { message_queue: queue("Empty", -1), ..wait };
    assert_eq!(tokio::join!(forwarded.try_receive(&wait), stopping).0.0, Code::MessageNotFound);
    let moved = GrpcClient::connect(leader, "c").await;
    assert_eq!(ids(&moved.receive(&push_receive_for(HOUR), 1).await), ["dropped"]);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_is_cut_off_ends_its_connections_and_later_accepts_new_ones() {
    let (mut cluster, [_, follower, _]) = start_cluster().await;
    let client = GrpcClient::connect(&cluster.members[follower].0, "c").await;
    let (mut telemetry, _) = client.open_push_consumer().await;
    let last = cluster.members.remove(follower);
    for (broker, group) in std::mem::replace(&mut cluster.members, vec![last]) {
        broker.shutdown().await;
        group.shutdown().await;
    }
    let ended = timeout(TEST_TIMEOUT, telemetry.input.message()).await.unwrap();
    assert_eq!(ended.unwrap_err().message(), "this member is stopping, or cannot reach a leader");
    cluster.wait_until(|cluster| !cluster.members[0].0.context.grpc_clients.is_turning_away()).await;
    let route = pb::QueryRouteRequest { topic: named("T"), endpoints: None };
    let client = GrpcClient::connect(&cluster.members[0].0, "c").await;
    assert_eq!(client.code_of(Method::QueryRoute, &route).await, Code::Ok);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_ends_its_connections() {
    // A founder would learn of its removal and stop. The members answer no queries of a node that has joined later and left.
    let (mut cluster, _) = start_cluster().await;
    cluster.add_learner().await;
    let client = GrpcClient::connect(&cluster.members[3].0, "c").await;
    let (mut telemetry, _) = client.open_push_consumer().await;
    let leader = &cluster.members[cluster.leader().await].1;
    leader.set_desired_roles(&[(4, DesiredRole::Removed)], false).await.unwrap();
    let ended = timeout(3 * TEST_TIMEOUT, telemetry.input.message()).await.unwrap();
    assert_eq!(ended.unwrap_err().message(), "this member is stopping, or cannot reach a leader");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_members_know_a_client_until_it_leaves() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let client = GrpcClient::connect(&cluster.members[follower].0, "c").await;
    let all_have = |expected: &'static [&str]| {
        cluster.wait_until(move |cluster| {
            cluster
                .members
                .iter()
                .all(|(broker, _)| broker.context.broker.clients().consumer_ids("G") == expected)
        })
    };
    let heartbeat =
        pb::HeartbeatRequest { group: named("G"), client_type: pb::ClientType::PushConsumer.into() };
    assert_eq!(client.code_of(Method::Heartbeat, &heartbeat).await, Code::Ok);
    all_have(&["c"]).await;
    let (mut telemetry, settings) = client.open_push_consumer().await;
    assert_eq!(settings.backoff_policy.unwrap().max_attempts, 17);
    cluster
        .wait_until(|cluster| {
            cluster.members[leader].0.context.broker.clients().subscribed_topics("G") == ["T"]
        })
        .await;

    let (mut operator, fields) =
        (cluster.client(leader).await, [("consumerGroup", "G"), ("clientId", "c"), ("jstackEnable", "true")]);
    let answering = async {
        let Telemetry::PrintThreadStackTraceCommand(pb::Nonce { nonce }) = telemetry.next().await else {
            panic!("another command")
        };
        telemetry.send(Telemetry::ThreadStackTrace(pb::ThreadStackTrace {
            nonce,
            thread_stack_trace: Some("at main".into()),
        }));
    };
    let (info, ()) = tokio::join!(
        operator.call_ok(Command::request(request::GET_CONSUMER_RUNNING_INFO, fields.into_iter().collect())),
        answering
    );
    let info: serde_json::Value = serde_json::from_slice(&info.body).unwrap();
    assert_eq!(info["jstack"], "at main");
    assert_eq!(info["properties"]["PROP_CONSUME_TYPE"], "CONSUME_PASSIVELY");
    let started = info["properties"]["PROP_CONSUMER_START_TIMESTAMP"].as_str().unwrap();
    let age_ms = World::system().clock.now_ms() - started.parse::<i64>().unwrap();
    assert!(age_ms.abs() < 3_600_000, "{started} is no recent time in ms since the epoch");

    client
        .code_of(Method::NotifyClientTermination, &pb::NotifyClientTerminationRequest { group: named("G") })
        .await;
    all_have(&[]).await;
    client.try_receive(&push_receive_for(Duration::ZERO)).await;
    all_have(&["c"]).await;
    drop((client, telemetry));
    all_have(&[]).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_of_a_follower_is_asked_about_its_transaction() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let frequent = [("transactionTimeOut", "100"), ("transactionCheckInterval", "200")];
    cluster.members[leader].0.change_settings(&frequent).await.unwrap();
    let client = GrpcClient::connect(&cluster.members[follower].0, "p").await;
    let (mut telemetry, _) = client.open_producer().await;
    client.send(message("half", |system| system.set_message_type(pb::MessageType::Transaction))).await;
    let Telemetry::RecoverOrphanedTransactionCommand(check) = telemetry.next().await else {
        panic!("another command")
    };
    assert_eq!(check.message.unwrap().topic, named("T"));
    assert_eq!(
        client.end_transaction(&check.transaction_id, pb::TransactionResolution::Commit).await,
        Code::Ok
    );
    assert_eq!(client.receive_one().await.body, "half");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producer_with_too_many_topics_is_asked_about_its_transaction() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let frequent = [("transactionTimeOut", "100"), ("transactionCheckInterval", "200")];
    cluster.members[leader].0.change_settings(&frequent).await.unwrap();
    let client = GrpcClient::connect(&cluster.members[follower].0, "p").await;
    let topics = (0..1100).map(|number| Resource::named(format!("Old{number}"))).collect();
    let publishing = pb::settings::PubSub::Publishing(pb::Publishing { topics, ..Default::default() });
    let (mut telemetry, _) = client.open_telemetry(pb::ClientType::Producer, publishing).await;
    client.send(message("half", |system| system.set_message_type(pb::MessageType::Transaction))).await;
    assert!(matches!(telemetry.next().await, Telemetry::RecoverOrphanedTransactionCommand(_)));
    cluster.stop().await;
}
