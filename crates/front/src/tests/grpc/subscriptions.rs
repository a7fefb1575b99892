//! Tests which subscriptions count for a consumer that receives over connections without its settings.

use super::failover::start_cluster;
use super::*;

/// Starts one member with the topics T and U, and the group G.
async fn start_with_two_topics() -> Fixture {
    let f = Fixture::start().await;
    create_topic_and_group(&f.broker, 1, |_| ()).await;
    store_topic(&f.broker.context.broker, Topic::new("U", 1, 6)).await.unwrap();
    f
}

/// Connects a push consumer whose settings list these topics.
async fn declare(broker: &BrokerServer, id: &str, topics: &[&str]) -> (GrpcClient, TelemetryStream) {
    let client = GrpcClient::connect(broker, id).await;
    let (telemetry, _) = client.open_telemetry(pb::ClientType::PushConsumer, subscription(topics)).await;
    (client, telemetry)
}

fn subscription(topics: &[&str]) -> pb::settings::PubSub {
    let entry = |topic: &&str| pb::SubscriptionEntry { topic: named(topic), expression: None };
    let subscriptions = topics.iter().map(entry).collect();
    pb::settings::PubSub::Subscription(pb::Subscription {
        group: named("G"),
        subscriptions,
        ..Default::default()
    })
}

/// Receives once over a new connection, which stays open.
async fn receive_without_settings(broker: &BrokerServer, id: &str, topic: &str, tags: &str) -> GrpcClient {
    let client = GrpcClient::connect(broker, id).await;
    receive_nothing(&client, topic, tags).await;
    client
}

async fn receive_nothing(client: &GrpcClient, topic: &str, tags: &str) {
    pass_version().await;
    assert_eq!(client.try_receive(&receive_of(topic, tags)).await.0, Code::MessageNotFound);
}

fn receive_of(topic: &str, tags: &str) -> pb::ReceiveMessageRequest {
    let filter = pb::FilterExpression { r#type: pb::FilterType::Tag.into(), expression: tags.into() };
    pb::ReceiveMessageRequest {
        message_queue: queue(topic, -1),
        filter_expression: Some(filter),
        ..push_receive_for(Duration::ZERO)
    }
}

/// The version of a subscription is the time in milliseconds.
async fn pass_version() {
    tokio::time::sleep(Duration::from_millis(2)).await;
}

fn conflicts(broker: &BrokerServer) -> Vec<Vec<String>> {
    broker.context.broker.clients().subscription_conflicts("G")
}

fn topics(broker: &BrokerServer) -> Vec<String> {
    broker.context.broker.clients().subscribed_topics("G")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receive_over_another_connection_keeps_the_other_topics_on_all_members() {
    let (cluster, [leader, follower, _]) = start_cluster().await;
    let [leader, follower] = [leader, follower].map(|at| &cluster.members[at].0);
    let all = || cluster.members.iter().map(|(broker, _)| broker);
    let _one = declare(leader, "one", &["T", "U"]).await;
    let _other = declare(leader, "other", &["T", "U"]).await;
    cluster
        .wait_until(|_| all().all(|broker| broker.context.broker.clients().consumer_ids("G").len() == 2))
        .await;
    let version = || all().map(|broker| broker.context.broker.clients().subscription_version("G", "T")).min();
    let declared = all().map(|broker| broker.context.broker.clients().subscription_version("G", "T")).max();

    let _detour = receive_without_settings(follower, "one", "T", "*").await;
    cluster.wait_until(|_| version() > declared).await;
    for broker in all() {
        let variants = broker.context.broker.clients().variants("G");
        assert_eq!(
            Vec::from_iter(variants.iter().map(|(variant, ids)| (variant.all().len(), ids.len()))),
            [(2, 2)]
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_differs_in_its_topics_only_once_its_settings_list_them() {
    let f = start_with_two_topics().await;
    let _declared = declare(&f.broker, "declared", &["T", "U"]).await;
    let returned = receive_without_settings(&f.broker, "returned", "T", "*").await;
    assert!(conflicts(&f.broker).is_empty());

    let _telemetry = returned.open_telemetry(pb::ClientType::PushConsumer, subscription(&["T"])).await;
    assert_eq!(conflicts(&f.broker), [["declared"], ["returned"]]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_without_settings_differs_in_a_filter() {
    let f = start_with_two_topics().await;
    let _declared = declare(&f.broker, "declared", &["T", "U"]).await;
    let _narrow = receive_without_settings(&f.broker, "narrow", "T", "paid").await;
    assert_eq!(conflicts(&f.broker), [["declared"], ["narrow"]]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumers_that_have_reached_different_topics_differ_only_in_a_filter() {
    let f = start_with_two_topics().await;
    let _one = receive_without_settings(&f.broker, "one", "T", "*").await;
    let _other = receive_without_settings(&f.broker, "other", "U", "*").await;
    assert!(conflicts(&f.broker).is_empty());
    assert_eq!(topics(&f.broker), ["T", "U"]);

    let _narrow = receive_without_settings(&f.broker, "other", "T", "paid").await;
    assert_eq!(conflicts(&f.broker), [["one"], ["other"]]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_over_separate_connections_add_up_until_settings_replace_them() {
    let f = start_with_two_topics().await;
    let mut calls = Vec::new();
    for (id, topic) in [("one", "T"), ("one", "U"), ("other", "U"), ("other", "T")] {
        calls.push(receive_without_settings(&f.broker, id, topic, "*").await);
    }
    assert!(conflicts(&f.broker).is_empty());
    assert_eq!(topics(&f.broker), ["T", "U"]);

    pass_version().await;
    let _streams = [declare(&f.broker, "one", &["T"]).await, declare(&f.broker, "other", &["T"]).await];
    let _later = receive_without_settings(&f.broker, "one", "T", "*").await;
    assert!(conflicts(&f.broker).is_empty());
    assert_eq!(topics(&f.broker), ["T"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listed_topics_count_for_the_calls_over_other_connections() {
    let f = start_with_two_topics().await;
    let _streams =
        [declare(&f.broker, "narrow", &["T"]).await, declare(&f.broker, "wide", &["T", "U"]).await];
    let _call = receive_without_settings(&f.broker, "narrow", "T", "*").await;
    assert_eq!(conflicts(&f.broker), [["narrow"], ["wide"]]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_topic_returns_only_with_a_receive_of_its_own() {
    let f = start_with_two_topics().await;
    let pooled = receive_without_settings(&f.broker, "c", "U", "*").await;
    pass_version().await;
    let _stream = declare(&f.broker, "c", &["T"]).await;
    receive_nothing(&pooled, "T", "*").await;
    assert_eq!(topics(&f.broker), ["T"]);

    receive_nothing(&pooled, "U", "*").await;
    // A changed filter renews the registration at once.
    receive_nothing(&pooled, "T", "paid").await;
    assert_eq!(topics(&f.broker), ["T", "U"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filter_counts_until_each_consumer_has_shown_its_own() {
    let f = start_with_two_topics().await;
    let departures = |f: &Fixture| -> Vec<bool> {
        let known = f.state.deployments.get("G").unwrap_or_default();
        known.filters.iter().map(|filter| filter.departure.is_some()).collect()
    };
    let old = receive_without_settings(&f.broker, "old", "T", "paid").await;
    let before_reconnect = receive_without_settings(&f.broker, "new", "T", "paid || refund").await;
    let returned = receive_without_settings(&f.broker, "returned", "U", "*").await;
    f.wait_until(|f| departures(f).len() == 2).await;
    drop(before_reconnect);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").len() == 2).await;
    // A filter whose consumer is known to have left stops counting after five seconds.
    tokio::time::sleep(Duration::from_secs(8)).await;

    old.send(message("refund", |system| system.tag = Some("refund".into()))).await;
    f.wait_until(|f| f.broker.context.broker.queues().offset_bounds("T", 0).1 == 1).await;
    receive_nothing(&old, "T", "paid").await;
    // An empty answer does not wait for the entry that passes the message.
    f.wait_until(|f| f.state.offsets.get("G", "T", 0) == Some(1)).await;
    assert_eq!(f.state.deferred.count_of("G"), 1);
    assert!(!f.broker.context.broker.has_only_unmatched_deferred("G"));

    // Each further receive has a connection of its own, as behind nginx.
    let mut call = returned;
    let began = Instant::now();
    for (topic, tags) in [("T", "paid"), ("U", "*")].into_iter().cycle() {
        if departures(&f).contains(&true) {
            break;
        }
        assert!(began.elapsed() < 6 * TEST_TIMEOUT, "the wider filter still counts");
        drop(call);
        f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").len() == 1).await;
        call = receive_without_settings(&f.broker, "returned", topic, tags).await;
        tokio::time::sleep(Duration::from_millis(1500)).await;
    }
    assert!(f.broker.context.broker.has_only_unmatched_deferred("G"));
    f.stop().await;
}
