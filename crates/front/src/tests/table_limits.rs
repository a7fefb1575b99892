//! Tests of the limits of tables, and of the deletion of unused consumer groups.

use raftmq_broker::state::{Topic, TopicCommand, Topics};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn limit_of_groups_can_be_raised_while_the_group_runs() {
    let f = Fixture::start().await;
    let broker = &f.broker.context.broker;
    broker.change_settings(&[("maxSubscriptionGroupCount", "1")]).await.unwrap();
    broker.consumer_groups().create_group("A").await.unwrap();
    let error = broker.consumer_groups().create_group("B").await.unwrap_err().to_string();
    assert!(
        error.contains("maxSubscriptionGroupCount") && error.contains("unusedGroupReservedTime"),
        "{error}"
    );
    broker.change_settings(&[("maxSubscriptionGroupCount", "2")]).await.unwrap();
    broker.consumer_groups().create_group("B").await.unwrap();
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unused_group_is_deleted_unless_something_is_lost_with_it() {
    const UNUSED_GROUP_RETENTION: Duration = Duration::from_secs(1);
    let f = Fixture::start_configured(|config| {
        config.dynamic_config.unused_group_retention = Some(UNUSED_GROUP_RETENTION)
    })
    .await;
    let (mut here, mut away) = (f.client().await, f.client().await);
    here.call_ok(send("T", "x")).await;
    let beat = |group: &str| heartbeat(group, consumer(group, &[("T", "*", 0)]));
    assert_eq!(here.call_for_code(beat("Connected")).await, response::SUCCESS);
    for group in ["Consumed", "Unused"] {
        assert_eq!(away.call_for_code(beat(group)).await, response::SUCCESS);
    }
    let offset = [("consumerGroup", "Consumed"), ("topic", "T"), ("queueId", "0"), ("commitOffset", "1")];
    let commit = Command::request(request::UPDATE_CONSUMER_OFFSET, offset.into_iter().collect());
    assert_eq!(away.call_for_code(commit).await, response::SUCCESS);
    // This group has consumed nothing that is kept, and is owed the message.
    assert_eq!(away.call_for_code(beat("Lagging")).await, response::SUCCESS);
    let offset = [("consumerGroup", "Lagging"), ("topic", "T"), ("queueId", "0"), ("commitOffset", "0")];
    away.call_ok(Command::request(request::UPDATE_CONSUMER_OFFSET, offset.into_iter().collect())).await;
    // An operator has given the dead letters of this group a time of their own.
    assert_eq!(away.call_for_code(beat("Prepared")).await, response::SUCCESS);
    let attributes = [("retention.ms".to_owned(), "-1".to_owned())].into();
    let dead_letters = TopicCommand::Put(Topic { attributes, ..Topic::new("%DLQ%Prepared", 1, 6) });
    f.broker.context.replica.change_table::<Topics>(&dead_letters).await.unwrap();
    let configured = SubscriptionGroupConfig {
        group_name: "Configured".into(),
        retry_max_times: 3,
        ..SubscriptionGroupConfig::default()
    };
    assert_eq!(away.call_for_code(put_group(&configured)).await, response::SUCCESS);
    drop(away);
    // The broker checks groups in alphabetical order. So once "Unused" is deleted, it has already decided to keep the other
    // ones.
    f.wait_until(|f| !f.state.groups.has("Unused")).await;
    for group in ["Configured", "Connected", "Consumed", "Lagging", "Prepared"] {
        assert!(f.state.groups.has(group), "{group}");
    }
    assert!(!f.state.topics.has("%RETRY%Unused") && f.state.topics.has("%RETRY%Consumed"));

    f.wait_until(|f| f.state.unused_groups.has("Consumed")).await;
    assert_eq!(here.call_for_code(beat("Consumed")).await, response::SUCCESS);
    assert!(!f.state.unused_groups.has("Consumed"), "its consumer is connected again");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_count_towards_their_limits_until_they_leave() {
    let f = Fixture::start().await;
    let are_counted = |f: &Fixture| {
        let usages = f.broker.context.broker.table_usages();
        ["connected_groups", "memberships", "subscription_bytes"]
            .map(|label| usages.iter().any(|usage| usage.label == label && usage.count > 0))
    };
    let mut client = f.client().await;
    assert_eq!(
        client.call_for_code(heartbeat("c", consumer("G", &[("T", "*", 0)]))).await,
        response::SUCCESS
    );
    assert_eq!(are_counted(&f), [true; 3]);
    drop(client);
    f.wait_until(|f| are_counted(f) == [false; 3]).await;
    f.stop().await;
}
