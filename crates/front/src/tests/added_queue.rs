//! Tests where a consumer group starts in queues that are added to its topic, and in topics that a deployment adds.

use raftmq_broker::state::{RETENTION_MS, Topic};
use raftmq_remoting::body::{ConsumeFromWhere, ConsumeType, MessageModel};

use super::test_cluster::TestCluster;
use super::*;

async fn send_to(client: &mut Client, queue_id: i32) {
    let header = SendHeader { queue_id, properties: "".into(), ..send_header("T") };
    client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body("x")).await;
}

/// Commits the offset of consumer group G in queue 0 of topic T.
async fn commit_offset(client: &mut Client, offset: &str) {
    let ext = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0"), ("commitOffset", offset)];
    client.call_ok(Command::request(request::UPDATE_CONSUMER_OFFSET, ext.into_iter().collect())).await;
}

/// Returns a request for the group's committed offset in queue 1 of topic T.
fn offset_query(group: &str) -> Command {
    let ext = [("consumerGroup", group), ("topic", "T"), ("queueId", "1")];
    Command::request(request::QUERY_CONSUMER_OFFSET, ext.into_iter().collect())
}

/// Returns the answer to a query for the end of queue 1.
async fn end_offset(client: &mut Client) -> i64 {
    let ext = [("topic", "T"), ("queueId", "1")].into_iter().collect();
    client
        .call_ok(Command::request(request::GET_MAX_OFFSET, ext))
        .await
        .ext
        .get_i64("offset")
        .unwrap()
        .unwrap()
}

/// Returns the offset at which a group starts in queue 1, or `None` if the broker leaves that decision to the
/// consumers.
async fn first_offset(client: &mut Client, group: &str) -> Option<i64> {
    client.call(offset_query(group)).await.ext.get_i64("offset").unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_gets_all_messages_of_queue_that_was_added_while_it_was_away() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let broker = &f.broker.context.broker;
    let expiring = |queues| {
        let mut topic = Topic::new("T", queues, 6);
        topic.attributes.insert(RETENTION_MS.into(), "1000".into());
        topic
    };
    broker.consumer_groups().create_group("G").await.unwrap();
    store_topic(broker, expiring(1)).await.unwrap();
    send_to(&mut client, 0).await;
    commit_offset(&mut client, "1").await;

    store_topic(broker, expiring(2)).await.unwrap();
    send_to(&mut client, 1).await;
    broker.retention().request_scan().unwrap();
    f.wait_until(|f| f.group.store().queue("T", 1).is_some_and(|queue| queue.min_offset() == 1)).await;
    store_topic(broker, Topic::new("T", 2, 6)).await.unwrap();
    send_to(&mut client, 1).await;
    assert_eq!(first_offset(&mut client, "G").await, Some(1));
    assert_eq!(first_offset(&mut client, "H").await, None, "its consumers start with the newest messages");

    send_to(&mut client, 0).await;
    commit_offset(&mut client, "2").await;
    send_to(&mut client, 1).await;
    assert_eq!(
        first_offset(&mut client, "G").await,
        None,
        "only its consumers know if they want the older messages"
    );
    assert_eq!(end_offset(&mut f.client().await).await, 3, "other clients are told the real end");
    assert_eq!(end_offset(&mut client).await, 2, "a consumer that chooses the end misses nothing");
    assert_eq!(end_offset(&mut client).await, 3);
    let from_start =
        ConsumerData { consume_from_where: ConsumeFromWhere::FirstOffset, ..consumer("G", &[("T", "*", 0)]) };
    assert_eq!(client.call_for_code(heartbeat("c", from_start)).await, response::SUCCESS);
    let mut other = f.client().await;
    other.call_ok(heartbeat("other", consumer("G", &[("U", "*", 0)]))).await;
    assert_eq!(
        client.call_for_code(offset_query("G")).await,
        response::QUERY_NOT_FOUND,
        "its consumers start at the beginning"
    );
    assert_eq!(first_offset(&mut other, "G").await, None);
    let ext = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "1"), ("commitOffset", "1")];
    client.call_ok(Command::request(request::UPDATE_CONSUMER_OFFSET, ext.into_iter().collect())).await;
    assert_eq!(end_offset(&mut client).await, 3, "a consumer that has begun is told the real end");
    assert_eq!(end_offset(&mut other).await, 1, "one that is still starting follows the commit");
    f.stop().await;
}

/// Queue 1 of topic T has an expired message and a stored one.
async fn with_old_queue() -> (Fixture, Client) {
    let f = Fixture::start().await;
    let mut producer = f.client().await;
    let broker = &f.broker.context.broker;
    let mut expiring = Topic::new("T", 2, 6);
    expiring.attributes.insert(RETENTION_MS.into(), "1000".into());
    store_topic(broker, expiring).await.unwrap();
    store_topic(broker, Topic::new("U", 1, 6)).await.unwrap();
    send_to(&mut producer, 1).await;
    broker.retention().request_scan().unwrap();
    f.wait_until(|f| f.group.store().queue("T", 1).is_some_and(|queue| queue.min_offset() == 1)).await;
    store_topic(broker, Topic::new("T", 2, 6)).await.unwrap();
    send_to(&mut producer, 1).await;
    let stored_ms = f.group.clock().now_ms();
    f.wait_until(|f| f.group.clock().now_ms() > stored_ms + 50).await;
    (f, producer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_consumer_that_restarts_before_its_first_query_gets_the_messages_since_its_heartbeat() {
    let (f, mut producer) = with_old_queue().await;
    let mut first_run = f.client().await;
    first_run.call_ok(heartbeat("c", consumer("G", &[("T", "*", 0)]))).await;
    let stored = [0, 1].map(|queue_id| f.state.offsets.get("G", "T", queue_id));
    assert_eq!(stored, [Some(0), Some(2)], "a young queue and an idle old one begin together");
    drop(first_run);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").is_empty()).await;
    send_to(&mut producer, 1).await;
    let stored_ms = f.group.clock().now_ms();
    f.wait_until(|f| f.group.clock().now_ms() > stored_ms + 50).await;
    let mut second_run = f.client().await;
    second_run.call_ok(heartbeat("c", consumer("G", &[("T", "*", 0)]))).await;
    assert_eq!(first_offset(&mut second_run, "G").await, Some(2));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_stores_an_owed_start_that_is_earlier_than_the_subscription() {
    let (f, mut client) = with_old_queue().await;
    f.broker.context.broker.consumer_groups().create_group("G").await.unwrap();
    send_to(&mut client, 0).await;
    commit_offset(&mut client, "1").await;
    send_to(&mut client, 1).await;
    let stored_ms = f.group.clock().now_ms();
    f.wait_until(|f| f.group.clock().now_ms() > stored_ms + 50).await;
    client.call_ok(heartbeat("c", consumer("G", &[("T", "*", 0)]))).await;
    assert_eq!(first_offset(&mut client, "G").await, Some(2), "it starts after the older messages");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_stores_no_start_for_a_consumer_that_chooses_its_own() {
    let (f, _producer) = with_old_queue().await;
    let of = |group| consumer(group, &[("T", "*", 0)]);
    for data in [
        ConsumerData { consume_from_where: ConsumeFromWhere::FirstOffset, ..of("first") },
        ConsumerData { consume_type: ConsumeType::Actively, ..of("pull") },
        ConsumerData { message_model: MessageModel::Broadcasting, ..of("broadcast") },
    ] {
        let group = data.group_name.clone();
        f.client().await.call_ok(heartbeat("c", data)).await;
        assert!(f.state.groups.has(&group) && !f.state.offsets.has_begun(&group, "T"), "{group}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_of_a_consumer_that_pops_keeps_the_last_message_for_it() {
    let (f, mut client) = with_old_queue().await;
    let data = ConsumerData { consume_type: ConsumeType::Pop, ..consumer("G", &[("T", "*", 0)]) };
    client.call_ok(heartbeat("c", data)).await;
    assert_eq!(f.state.offsets.get("G", "T", 1), Some(1));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_stores_the_start_of_a_consumer_whose_heartbeat_no_leader_has_seen() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut producer = cluster.client(leader).await;
    for topic in ["T", "U"] {
        producer.call_ok(send(topic, "x")).await;
    }
    let mut consumers = Vec::new();
    for (broker, _) in &cluster.members {
        for (id, topics) in [("old", &[("U", "*", 0)][..]), ("new", &[("T", "*", 0), ("U", "*", 0)])] {
            // This only registers a client, as a member does during an election.
            let mut client = Client::connect(broker.address).await;
            client.call_ok(heartbeat(id, consumer("Other", &[]))).await;
            let clients = broker.context.broker.clients();
            let member = clients.consumer_client("Other", id).unwrap();
            let data = crate::bodies::consumer_from(&consumer("G", topics));
            clients.register_consumer(&data, false, &member, broker.context.process.uptime_ms()).unwrap();
            consumers.push(client);
        }
    }
    cluster.transfer_leadership().await;
    cluster.wait_until(|cluster| cluster.members[leader].0.state().offsets.get("G", "T", 0) == Some(0)).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_of_a_broadcaster_or_of_a_deleted_group_replays_nothing() {
    for message_model in [MessageModel::Broadcasting, MessageModel::Clustering] {
        let (f, mut producer) = with_old_queue().await;
        let mut old = f.client().await;
        old.call_ok(heartbeat("old", ConsumerData { message_model, ..consumer("G", &[("T", "*", 0)]) }))
            .await;
        send_to(&mut producer, 1).await;
        let stored_ms = f.group.clock().now_ms();
        f.wait_until(|f| f.group.clock().now_ms() > stored_ms + 50).await;
        if message_model == MessageModel::Clustering {
            let ext = [("groupName", "G"), ("cleanOffset", "true")].into_iter().collect();
            producer.call_ok(Command::request(request::DELETE_SUBSCRIPTIONGROUP, ext)).await;
        }
        let mut new = f.client().await;
        new.call_ok(heartbeat("new", consumer("G", &[("T", "*", 0)]))).await;
        assert_eq!(first_offset(&mut new, "G").await, Some(3), "{message_model:?}");
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_topic_starts_where_its_own_subscribers_ask() {
    let (f, mut producer) = with_old_queue().await;
    let deploy = async |group, consume_from_where, consume_type| {
        let mut new = f.client().await;
        let added = consumer(group, &[("T", "*", 0), ("U", "*", 0)]);
        new.call_ok(heartbeat("new", ConsumerData { consume_from_where, consume_type, ..added })).await;
        let mut old = f.client().await;
        old.call_ok(heartbeat("old", consumer(group, &[("U", "*", 0)]))).await;
        [new, old]
    };
    let _first = deploy("first", ConsumeFromWhere::FirstOffset, ConsumeType::Passively).await;
    let _time = deploy("time", ConsumeFromWhere::Timestamp, ConsumeType::Passively).await;
    let [mut puller, old] = deploy("pull", ConsumeFromWhere::LastOffset, ConsumeType::Actively).await;
    let _last = deploy("last", ConsumeFromWhere::LastOffset, ConsumeType::Passively).await;
    assert_eq!(f.state.offsets.get("last", "T", 1), Some(2));
    for group in ["first", "time", "pull"] {
        assert_eq!(first_offset(&mut producer, group).await, None, "{group}");
    }

    // The pull consumer takes the queue over, and shows that it starts at the end.
    send_to(&mut producer, 1).await;
    drop(old);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("pull").len() == 1).await;
    assert_eq!(first_offset(&mut puller, "pull").await, None);
    assert_eq!(end_offset(&mut puller).await, 2, "it gets the message from during the deployment");

    let mut reconnected = f.client().await;
    let subscriber = ConsumerData {
        consume_type: ConsumeType::Actively,
        ..consumer("pull", &[("T", "*", 0), ("U", "*", 0)])
    };
    reconnected.call_ok(heartbeat("new", subscriber)).await;
    let mut first_pull = pull("T", end_offset(&mut reconnected).await, 0, "*");
    first_pull.ext.set("consumerGroup", "pull").set("queueId", "1").set("sysFlag", "20");
    let answer = PullResponse::decode(&reconnected.call(first_pull).await).unwrap();
    assert_eq!(answer.next_begin_offset, 2, "also if it asks for the end over a new connection");

    let mut fresh = f.client().await;
    let lite = ConsumerData { consume_type: ConsumeType::Actively, ..consumer("G", &[("T", "*", 0)]) };
    fresh.call_ok(heartbeat("fresh", lite)).await;
    assert_eq!(first_offset(&mut fresh, "G").await, None);
    let mut first_pull = pull("T", end_offset(&mut fresh).await, 0, "*");
    first_pull.ext.set("queueId", "1").set("sysFlag", "20");
    fresh.call(first_pull).await;
    send_to(&mut producer, 1).await;
    assert_eq!(
        first_offset(&mut producer, "G").await,
        Some(3),
        "a restart before the first commit skips nothing"
    );
    f.stop().await;
}
