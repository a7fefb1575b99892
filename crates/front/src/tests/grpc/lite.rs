//! Tests lite topics. T is their parent, and G is bound to it.

use pb::LiteSubscriptionAction::{CompleteAdd, PartialAdd, PartialRemove};
use pb::offset_option::{Policy, Position};
use raftmq_broker::consume::lite::SubscriptionChange::{self, Add, Replace};
use raftmq_broker::consume::owed::LiteLag;
use raftmq_broker::state::Subscriber;
use raftmq_broker::state::lite_attributes::{BIND_TOPIC, CLIENT_QUOTA, MODEL, RESET_ON_EVICTION, WILDCARD};

use super::*;

const BRIEFLY: Duration = Duration::from_millis(100);

async fn create_parent_and_group(leader: &BrokerServer, attributes: &[(&str, &str)]) {
    let mut parent = Topic::new("T", 4, 6);
    parent.attributes.insert("message.type".into(), "LITE".into());
    let mut group = SubscriptionGroup { retry_max_times: 1, ..SubscriptionGroup::new("G") };
    for (name, value) in attributes.iter().chain(&[(BIND_TOPIC, "T")]) {
        group.attributes.insert(name.to_string(), value.to_string());
    }
    store_topic(&leader.context.broker, parent).await.unwrap();
    store_group(&leader.context.broker, group).await.unwrap();
}

async fn start_with_parent(attributes: &[(&str, &str)]) -> (Fixture, GrpcClient) {
    let fixture = Fixture::start().await;
    create_parent_and_group(&fixture.broker, attributes).await;
    let client = GrpcClient::connect(&fixture.broker, "c").await;
    (fixture, client)
}

fn sync_request(action: pb::LiteSubscriptionAction, names: &str) -> pb::SyncLiteSubscriptionRequest {
    pb::SyncLiteSubscriptionRequest {
        action: action.into(),
        topic: named("T"),
        group: named("G"),
        lite_topic_set: names.split_whitespace().map(str::to_owned).collect(),
        offset_option: None,
    }
}

fn lag(leader: &BrokerServer) -> (u64, u64) {
    let group = leader.state().groups.get("G").unwrap();
    let lag = LiteLag::of(&leader.context.replica, group.lite().unwrap()).unwrap();
    (lag.messages, lag.in_flight)
}

impl GrpcClient {
    async fn sync(&self, action: pb::LiteSubscriptionAction, names: &str) -> Code {
        self.code_of(Method::SyncLiteSubscription, &sync_request(action, names)).await
    }

    /// The first letter of each id names its lite topic.
    async fn send_lite(&self, leader: &BrokerServer, ids: &str) {
        for id in ids.split(' ') {
            self.send(message(id, |system| system.lite_topic = Some(id[..1].into()))).await;
        }
        while !leader.context.replica.wait_until_visible().await {}
    }

    async fn consume(&self, count: usize) -> String {
        let messages = self.receive(&receive_for(HOUR), count).await;
        for message in &messages {
            assert_eq!(self.acknowledge(handle(message)).await, Code::Ok);
        }
        ids(&messages).join(" ")
    }

    async fn gets_nothing(&self) -> bool {
        self.try_receive(&receive_for(BRIEFLY)).await.0 == Code::MessageNotFound
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_gets_its_children_in_order_and_a_failing_one_blocks_only_itself() {
    let (fixture, client) = start_with_parent(&[]).await;
    let broker = &fixture.broker;
    client.send_lite(broker, "a0 x0 a1").await;
    assert!(client.gets_nothing().await);
    assert_eq!(client.sync(PartialAdd, "a b").await, Code::Ok);
    let first = client.receive_one().await;
    assert_eq!((system(&first).lite_topic(), system(&first).queue_offset()), ("a", 0));
    client.send_lite(broker, "b0").await;
    assert_eq!(lag(broker), (3, 1));
    assert_eq!(client.consume(1).await, "b0");
    client.change_invisible_time(handle(&first), Duration::ZERO).await;
    let again = client.receive_one().await;
    assert_eq!((&*system(&again).message_id, system(&again).delivery_attempt()), ("a0", 2));
    client.change_invisible_time(handle(&again), Duration::ZERO).await;
    assert_eq!(client.consume(1).await, "a1");
    assert_eq!(client.sync(CompleteAdd, "x").await, Code::Ok);
    client.send_lite(broker, "a2").await;
    assert_eq!(broker.context.broker.queues().offset_bounds("%DLQ%G", 0), (0, 1));
    assert_eq!(client.consume(1).await, "x0");
    assert!(client.gets_nothing().await);
    for (position, expected) in [
        (Position::Policy(Policy::Last.into()), "a2"),
        (Position::Policy(Policy::Min.into()), "a0 a1 a2"),
        (Position::Offset(1), "a1 a2"),
        (Position::TailN(1), "a2"),
        (Position::Timestamp(1), "a0 a1 a2"),
    ] {
        let offset_option = Some(pb::OffsetOption { position: Some(position) });
        let request = pb::SyncLiteSubscriptionRequest { offset_option, ..sync_request(PartialAdd, "a") };
        assert_eq!(client.code_of(Method::SyncLiteSubscription, &request).await, Code::Ok);
        assert_eq!(client.consume(expected.split(' ').count()).await, expected);
        assert_eq!(client.sync(PartialRemove, "a").await, Code::Ok);
    }
    assert_eq!(lag(broker), (0, 0));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_of_a_subscription_move_its_group_only_once() {
    let (fixture, client) = start_with_parent(&[]).await;
    let broker = &fixture.broker;
    client.send_lite(broker, "a0 a1 a2 a3 a4 a5 a6").await;
    let subscribe = async |position| {
        let offset_option = Some(pb::OffsetOption { position: Some(position) });
        let request = pb::SyncLiteSubscriptionRequest { offset_option, ..sync_request(PartialAdd, "a") };
        assert_eq!(client.code_of(Method::SyncLiteSubscription, &request).await, Code::Ok);
    };
    tokio::join!(subscribe(Position::TailN(2)), subscribe(Position::TailN(2)), subscribe(Position::TailN(2)));
    assert_eq!(lag(broker), (2, 0));

    // A late copy must not skip a message that has arrived since the first one.
    let end = Position::Policy(Policy::Max.into());
    subscribe(end).await;
    client.send_lite(broker, "a7").await;
    subscribe(end).await;
    assert_eq!(client.consume(1).await, "a7");

    assert_eq!(client.sync(PartialRemove, "a").await, Code::Ok);
    subscribe(Position::TailN(2)).await;
    assert_eq!(client.consume(2).await, "a6 a7");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wildcard_gets_old_and_new_children_and_a_new_parent_begins_anew() {
    let (fixture, client) = start_with_parent(&[(WILDCARD, "true")]).await;
    let broker = &fixture.broker;
    client.send_lite(broker, "a0 b0").await;
    assert_eq!(client.sync(PartialAdd, "a").await, Code::IllegalConsumerGroup);
    assert_eq!(client.consume(2).await, "a0 b0");
    assert_eq!(tokio::join!(client.consume(1), client.send_lite(broker, "c0")).0, "c0");
    assert!(client.gets_nothing().await);
    client.send_lite(broker, "a1 a2 a3 b1").await;
    for expected in ["a1", "b1", "a2"] {
        let received = client.receive_one().await;
        assert_eq!(system(&received).message_id, expected, "children take turns");
        assert_eq!(client.acknowledge(handle(&received)).await, Code::Ok);
    }
    broker.context.broker.delete_topic(TopicDeletion::new("T").unwrap()).await.unwrap();
    create_parent_and_group(broker, &[(WILDCARD, "true")]).await;
    client.send_lite(broker, "z0").await;
    assert_eq!(client.consume(1).await, "z0");
    assert_eq!((broker.context.replica.store().children().totals().0, lag(broker)), (1, (0, 0)));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_past_a_limit_or_with_a_wrong_name_changes_nothing() {
    let (fixture, client) = start_with_parent(&[(CLIENT_QUOTA, "2")]).await;
    let broker = &fixture.broker;
    let limits = Command::request(request::UPDATE_BROKER_CONFIG, Ext::new());
    fixture
        .client()
        .await
        .call_ok(limits.with_body("maxLmqConsumeQueueNum=1\nmaxLiteSubscriptionCount=2"))
        .await;
    client.send_lite(broker, "a0 a1").await;
    for (name, code) in [("b", Code::LiteTopicQuotaExceeded), ("a$", Code::IllegalLiteTopic)] {
        let messages = vec![message(name, |system| system.lite_topic = Some(name.into()))];
        assert_eq!(client.code_of(Method::SendMessage, &pb::SendMessageRequest { messages }).await, code);
    }
    let other = GrpcClient::connect(broker, "other").await;
    assert_eq!(client.sync(PartialAdd, "a").await, Code::Ok);
    assert_eq!(client.sync(CompleteAdd, "b c d").await, Code::LiteSubscriptionQuotaExceeded);
    assert_eq!(client.sync(CompleteAdd, "b ü").await, Code::IllegalLiteTopic);
    assert_eq!(other.sync(PartialAdd, "b c").await, Code::LiteSubscriptionQuotaExceeded);
    let elsewhere =
        pb::SyncLiteSubscriptionRequest { topic: named("TBW102"), ..sync_request(PartialAdd, "b") };
    assert_eq!(client.code_of(Method::SyncLiteSubscription, &elsewhere).await, Code::IllegalTopic);
    assert_eq!(broker.state().lite_subscriptions.count(), 1);
    let heartbeat =
        pb::HeartbeatRequest { group: named("Gone"), client_type: pb::ClientType::LitePushConsumer.into() };
    assert_eq!(other.code_of(Method::Heartbeat, &heartbeat).await, Code::ConsumerGroupNotFound);
    assert_eq!(client.consume(2).await, "a0 a1");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eviction_reaches_a_followers_client_and_a_new_leader_goes_on() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let leader = &cluster.members[at].0;
    let follower = &cluster.members[(at + 1) % 3].0;
    create_parent_and_group(leader, &[(MODEL, "Exclusive")]).await;
    cluster.wait_until(|_| follower.state().groups.has("G")).await;
    let old = GrpcClient::connect(follower, "old").await;
    let new = GrpcClient::connect(follower, "new").await;
    let group =
        pb::settings::PubSub::Subscription(pb::Subscription { group: named("G"), ..Default::default() });
    let (mut telemetry, _) = old.open_telemetry(pb::ClientType::LitePushConsumer, group.clone()).await;
    let (_stream, settings) = new.open_telemetry(pb::ClientType::LiteSimpleConsumer, group).await;
    let Some(pb::settings::PubSub::Subscription(settings)) = settings.pub_sub else {
        panic!("no subscription")
    };
    assert_eq!((settings.lite_subscription_quota(), settings.max_lite_topic_size()), (2000, 64));
    cluster.wait_until(|_| leader.context.broker.clients().consumer_ids("G").len() == 2).await;
    assert_eq!(old.sync(PartialAdd, "a").await, Code::Ok);
    for (client, action) in [(&new, PartialAdd), (&old, CompleteAdd)] {
        assert_eq!(client.sync(action, "a").await, Code::Ok);
        let notice = pb::NotifyUnsubscribeLiteCommand { lite_topic: "a".into() };
        assert_eq!(telemetry.next().await, Telemetry::NotifyUnsubscribeLiteCommand(notice));
    }
    old.send_lite(leader, "a0").await;
    assert!(old.gets_nothing().await);
    assert_eq!(new.consume(1).await, "a0");
    old.send_lite(leader, "a1").await;
    let held = new.receive_one().await;
    cluster.transfer_leadership().await;
    new.change_invisible_time(handle(&held), Duration::ZERO).await;
    let again = new.receive_one().await;
    assert_eq!((system(&again).queue_offset(), system(&again).delivery_attempt()), (1, 2));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_replays_to_the_new_client_alone_and_limits_the_leases_of_the_old() {
    let (fixture, old) = start_with_parent(&[]).await;
    let broker = &fixture.broker;
    let new = GrpcClient::connect(broker, "new").await;
    old.send_lite(broker, "a0 a1").await;
    assert_eq!([old.sync(PartialAdd, "a").await, new.sync(PartialAdd, "a").await], [Code::Ok; 2]);
    let held = old.receive(&push_receive_for(HOUR), 2).await;
    create_parent_and_group(broker, &[(MODEL, "Exclusive")]).await;
    assert_eq!(new.sync(PartialAdd, "a").await, Code::Ok);
    assert_eq!(broker.state().pops.of_group("G")[0].2.get(1).unwrap().invisible_ms, 20_000);

    let suspension = pb::ChangeInvisibleDurationRequest {
        group: named("G"),
        topic: named("T"),
        receipt_handle: handle(&held[0]),
        invisible_duration: Some(duration_of(Duration::ZERO)),
        suspend: Some(true),
    };
    assert_eq!(old.code_of(Method::ChangeInvisibleDuration, &suspension).await, Code::Ok);
    assert_eq!(broker.state().pops.of_group("G")[0].2.get(1).unwrap().invisible_ms, 0);
    assert_eq!(new.consume(2).await, "a0 a1");

    create_parent_and_group(broker, &[(MODEL, "Exclusive"), (RESET_ON_EVICTION, "true")]).await;
    assert_eq!(tokio::join!(new.gets_nothing(), old.sync(PartialAdd, "a")), (true, Code::Ok));
    assert_eq!(old.consume(2).await, "a0 a1");
    fixture.stop().await;
}

/// Returns the ids of the evicted clients.
async fn subscribe(leader: &BrokerServer, client: &str, change: SubscriptionChange, name: &str) -> String {
    let subscriber = Subscriber { group: "G".into(), parent: "T".into(), client_id: client.into() };
    let evictions = leader.context.broker.subscribe_lite(&subscriber, change, &[name.into()]).await.unwrap();
    evictions.into_iter().map(|own| own.client_id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn child_is_delivered_after_changes_of_its_subscribers_and_of_the_binding() {
    let (fixture, client) = start_with_parent(&[(MODEL, "Exclusive")]).await;
    let broker = &fixture.broker;
    for name in ["a", "b"] {
        subscribe(broker, "old", Add(None), name).await;
    }
    let evicted = tokio::join!(
        subscribe(broker, "old", Replace, "a"),
        subscribe(broker, "next", Add(None), "a"),
        subscribe(broker, "c", Add(None), "a"),
    );
    assert_eq!([evicted.0, evicted.1, evicted.2], ["", "old", "next"]);
    assert_eq!(broker.state().lite_subscriptions.count(), 1);

    // No receive sees that the subscription was interrupted.
    assert!(client.gets_nothing().await);
    assert_eq!(client.sync(PartialRemove, "a").await, Code::Ok);
    client.send_lite(broker, "a0").await;
    assert_eq!(client.sync(PartialAdd, "a").await, Code::Ok);
    assert_eq!(system(&client.receive_one().await).message_id, "a0");

    store_group(&broker.context.broker, SubscriptionGroup::new("G")).await.unwrap();
    assert_eq!(broker.state().pops.count(), 0);
    create_parent_and_group(broker, &[]).await;
    assert_eq!(client.consume(1).await, "a0");
    fixture.stop().await;
}
