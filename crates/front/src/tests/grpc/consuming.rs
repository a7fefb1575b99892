//! Tests receives, their acknowledgements, pulls and offsets.

use std::sync::atomic::Ordering;

use super::*;
use crate::tests::full_disk::BlockedSyncDisk;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_and_new_handle_are_valid_until_the_acknowledgement() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    client.send(message("m", |_| ())).await;
    let old = handle(&client.receive_one().await);
    let new = client.change_invisible_time(old.clone(), 2 * HOUR).await.receipt_handle;
    assert_eq!(client.change_invisible_time(new.clone(), HOUR).await.status, Some(pb::Status::ok()));
    assert_eq!(client.acknowledge(old).await, Code::Ok);
    assert_eq!(client.acknowledge(new.clone()).await, Code::InvalidReceiptHandle);
    let refused = client.change_invisible_time(new.clone(), HOUR).await;
    assert!(refused.status.as_ref().unwrap().message.contains("INVALID_RECEIPT_HANDLE"));
    assert_eq!((refused.status.unwrap().code(), refused.receipt_handle), (Code::InvalidReceiptHandle, new));
    assert_eq!(client.acknowledge("no handle".into()).await, Code::InvalidReceiptHandle);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_retried_under_its_own_topic_and_becomes_a_dead_letter() {
    let (fixture, client) = start_with_topic(|group| group.retry_max_times = 2).await;
    client.send(message("m", |_| ())).await;
    for attempt in 1..=3 {
        let received = client.receive_one().await;
        assert_eq!((&received.topic, system(&received).delivery_attempt), (&named("T"), Some(attempt)));
        client.change_invisible_time(handle(&received), Duration::ZERO).await;
    }
    fixture.wait_until(|fixture| fixture.state.topics.has("%DLQ%G")).await;
    let request = pb::ReceiveMessageRequest {
        group: named("reader"),
        message_queue: queue("%DLQ%G", -1),
        ..receive_for(HOUR)
    };
    let dead = client.receive(&request, 1).await.remove(0);
    let origin = pb::DeadLetterQueue { topic: "T".into(), message_id: "m".into() };
    assert_eq!((&system(&dead).dead_letter_queue, system(&dead).delivery_attempt), (&Some(origin), Some(1)));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_group_that_is_created_for_fifo_topics_alone_is_orderly() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let mut fifo = Topic::new("Fifo", 1, 6);
    fifo.attributes.insert("message.type".into(), "FIFO".into());
    store_topic(&fixture.broker.context.broker, fifo).await.unwrap();
    let is_orderly = |group| fixture.state.groups.get(group).unwrap().consume_message_orderly;
    for (group, topics, expected) in
        [("alone", &["Fifo"][..], true), ("mixed", &["Fifo", "T"], false), ("G", &["Fifo"], false)]
    {
        let entry = |topic: &&str| pb::SubscriptionEntry { topic: named(topic), expression: None };
        let subscriptions = topics.iter().map(entry).collect();
        let subscription = pb::Subscription { group: named(group), subscriptions, ..Default::default() };
        let consumer = GrpcClient::connect(&fixture.broker, group).await;
        let pub_sub = pb::settings::PubSub::Subscription(subscription);
        let (_stream, settings) = consumer.open_telemetry(pb::ClientType::PushConsumer, pub_sub).await;
        let Some(pb::settings::PubSub::Subscription(answer)) = settings.pub_sub else { panic!("{group}") };
        fixture.wait_until(|fixture| fixture.state.groups.has(group)).await;
        assert_eq!([answer.fifo(), is_orderly(group)], [expected; 2], "{group}");
    }

    // Rust's client names its topic only in a receive.
    let subscription = pb::Subscription { group: named("late"), ..Default::default() };
    let pub_sub = pb::settings::PubSub::Subscription(subscription);
    let _stream = client.open_telemetry(pb::ClientType::SimpleConsumer, pub_sub).await;
    let receive = pb::ReceiveMessageRequest {
        group: named("late"),
        message_queue: queue("Fifo", -1),
        ..receive_for(Duration::from_millis(100))
    };
    assert_eq!(client.try_receive(&receive).await.0, Code::MessageNotFound);
    assert!(is_orderly("late"));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_queue_goes_on_after_its_consumer_gives_a_message_up() {
    let (fixture, client) = start_with_topic(|group| group.consume_message_orderly = true).await;
    let (_stream, settings) = client.open_push_consumer().await;
    assert!(matches!(settings.pub_sub, Some(pb::settings::PubSub::Subscription(own)) if own.fifo()));
    let request = pb::QueryAssignmentRequest { topic: named("T"), group: named("G"), endpoints: None };
    let assigned: pb::QueryAssignmentResponse = client.call(Method::QueryAssignment, &request).await;
    let [pb::Assignment { message_queue }] = &assigned.assignments[..] else { panic!("{assigned:?}") };
    let one = |wait| pb::ReceiveMessageRequest {
        batch_size: 1,
        message_queue: message_queue.clone(),
        ..push_receive_for(wait)
    };
    for id in ["first", "second"] {
        client.send(message(id, |system| system.message_group = Some("g".into()))).await;
    }
    let first = client.receive(&one(HOUR), 1).await.remove(0);
    assert_eq!(client.try_receive(&one(Duration::from_millis(200))).await.0, Code::MessageNotFound);
    let give_up = pb::ForwardMessageToDeadLetterQueueRequest {
        group: named("G"),
        topic: named("T"),
        receipt_handle: handle(&first),
    };
    for _ in 0..2 {
        assert_eq!(client.code_of(Method::ForwardMessageToDeadLetterQueue, &give_up).await, Code::Ok);
    }
    assert_eq!(ids(&client.receive(&one(HOUR), 1).await), ["second"]);
    assert_eq!(fixture.broker.context.broker.queues().offset_bounds("%DLQ%G", 0), (0, 1));
    fixture.stop().await;
}

/// Returns the invisible time of each message in flight in queue 0.
fn invisible_times(broker: &BrokerServer) -> Vec<Duration> {
    let leases = broker.state().pops.get("G", "T", 0).unwrap();
    leases.messages_from(0).map(|(_, terms)| Duration::from_millis(terms.invisible_ms.into())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_deliveries_that_may_be_lost_get_a_short_lease() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let (long, short, at_once) = (3 * HOUR, Duration::from_secs(20), push_receive_for(Duration::ZERO));
    let deliver = async |client: &GrpcClient, id: &str, attempt: &str| {
        client.send(message(id, |_| ())).await;
        let held = client
            .receive(
                &pb::ReceiveMessageRequest { attempt_id: Some(attempt.into()), ..push_receive_for(HOUR) },
                1,
            )
            .await;
        handle(&held[0])
    };
    deliver(&client, "confirmed", "1").await;
    client.try_receive(&at_once).await;
    let second = GrpcClient::connect(&fixture.broker, "c").await;
    let unconfirmed = deliver(&second, "before a new connection", "2").await;
    assert_eq!(invisible_times(&fixture.broker), [long, long]);

    let third = GrpcClient::connect(&fixture.broker, "c").await;
    deliver(&third, "before a timeout", "3").await;
    assert_eq!(invisible_times(&fixture.broker), [long, short, long]);
    let repeated = pb::ReceiveMessageRequest { attempt_id: Some("3".into()), ..push_receive_for(HOUR) };
    assert_eq!(ids(&third.receive(&repeated, 1).await), ["before a timeout"]);
    assert_eq!(invisible_times(&fixture.broker)[..2], [long, short]);
    assert_eq!(third.acknowledge(unconfirmed).await, Code::Ok);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delivery_that_outlasts_its_receive_is_repeated_at_once() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), BlockedSyncDisk::default());
    let (broker, group) = disk.start_broker(dir.path()).await;
    create_topic_and_group(&broker, 1, |_| ()).await;
    let (client, at_once) = (GrpcClient::connect(&broker, "c").await, push_receive_for(Duration::ZERO));
    client.try_receive(&at_once).await;
    client.send(message("lost", |_| ())).await;
    wait_until(|| broker.context.broker.queues().offset_bounds("T", 0) == (0, 1)).await;

    disk.0.store(true, Ordering::Relaxed);
    let code = client.try_receive(&at_once).await.0;
    disk.0.store(false, Ordering::Relaxed);
    assert_eq!(code, Code::MessageNotFound);
    let again = client.receive(&push_receive_for(HOUR), 1).await;
    assert_eq!(ids(&again), ["lost"]);
    assert_eq!(system(&again[0]).delivery_attempt, Some(1));
    broker.shutdown().await;
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receive_over_a_new_connection_ends_the_one_that_its_client_has_left() {
    let (fixture, old) = start_with_topic(|_| ()).await;
    let left = tokio::spawn(async move { old.try_receive(&push_receive_for(HOUR)).await });
    while fixture.broker.context.broker.pop_service().waiting_count("G", "T", None).await.unwrap() == 0 {}
    GrpcClient::connect(&fixture.broker, "c").await.try_receive(&push_receive_for(Duration::ZERO)).await;
    assert_eq!(left.await.unwrap().0, Code::MessageNotFound);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_select_messages_and_an_invalid_one_is_refused() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    for id in ["A", "B"] {
        client
            .send(pb::Message {
                user_properties: [("own".into(), id.into())].into(),
                ..message(id, |system| system.tag = Some(id.into()))
            })
            .await;
    }
    let filtered = |group, kind: pb::FilterType, expression: &str| pb::ReceiveMessageRequest {
        group: named(group),
        filter_expression: Some(pb::FilterExpression { r#type: kind.into(), expression: expression.into() }),
        ..receive_for(HOUR)
    };
    assert_eq!(ids(&client.receive(&filtered("tag", pb::FilterType::Tag, "B || C"), 1).await), ["B"]);
    assert_eq!(ids(&client.receive(&filtered("sql", pb::FilterType::Sql, "own = 'B'"), 1).await), ["B"]);
    assert_eq!(
        client.try_receive(&filtered("G", pb::FilterType::Sql, "own =")).await.0,
        Code::IllegalFilterExpression
    );
    assert_eq!(
        client.try_receive(&filtered("a b", pb::FilterType::Tag, "*")).await.0,
        Code::IllegalConsumerGroup
    );
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_and_offsets_are_served_through_a_follower() {
    use pb::pull_message_response::Content::{Message, NextOffset, Status};
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    create_topic_and_group(&cluster.members[leader].0, 1, |_| ()).await;
    let client = GrpcClient::connect(&cluster.members[(leader + 1) % 3].0, "c").await;
    let pull = async |offset| {
        let request = pb::PullMessageRequest {
            group: named("G"),
            message_queue: queue("T", 0),
            offset,
            batch_size: 8,
            ..Default::default()
        };
        let responses =
            client.0.call_for_all::<pb::PullMessageResponse>(Method::PullMessage, &request).await.unwrap();
        responses.into_iter().map(|response| response.content.unwrap()).collect::<Vec<_>>()
    };
    let sending = async {
        cluster.wait_until(|cluster| cluster.members[leader].0.stats().held_pulls == 1).await;
        client.send(message("m", |_| ())).await
    };
    let (pulled, _) = tokio::join!(pull(0), sending);
    assert!(
        matches!(&pulled[..], [Status(ok), Message(one), NextOffset(1)] if ok.code() == Code::Ok && one.body == "m")
    );
    assert!(
        matches!(&pull(9).await[..], [Status(moved), NextOffset(_)] if moved.code() == Code::IllegalOffset)
    );

    let get = pb::GetOffsetRequest { group: named("G"), message_queue: queue("T", 0) };
    assert_eq!(client.code_of(Method::GetOffset, &get).await, Code::OffsetNotFound);
    let update = pb::UpdateOffsetRequest { group: named("G"), message_queue: queue("T", 0), offset: 1 };
    assert_eq!(client.code_of(Method::UpdateOffset, &update).await, Code::Ok);
    assert_eq!(client.call::<pb::OffsetResponse>(Method::GetOffset, &get).await.offset, 1);
    for (policy, offset) in [
        (pb::QueryOffsetPolicy::Beginning, 0),
        (pb::QueryOffsetPolicy::End, 1),
        (pb::QueryOffsetPolicy::Timestamp, 0),
    ] {
        let query = pb::QueryOffsetRequest {
            message_queue: queue("T", 0),
            query_offset_policy: policy.into(),
            timestamp: Some(timestamp_of(1)),
        };
        let answer: pb::OffsetResponse = client.call(Method::QueryOffset, &query).await;
        assert_eq!((answer.status, answer.offset), (Some(pb::Status::ok()), offset));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledgement_proves_that_its_batch_has_arrived() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    for id in ["first", "second"] {
        client.send(message(id, |_| ())).await;
    }
    fixture.broker.context.replica.wait_until_visible().await;
    let held = client.receive(&push_receive_for(HOUR), 2).await;
    let other = GrpcClient::connect(&fixture.broker, "c").await;
    other.try_receive(&push_receive_for(Duration::ZERO)).await;
    assert_eq!(invisible_times(&fixture.broker), [Duration::from_secs(20); 2]);
    assert_eq!(other.acknowledge(handle(&held[0])).await, Code::Ok);
    fixture.wait_until(|fixture| invisible_times(&fixture.broker) == [3 * HOUR]).await;

    let fixture = fixture.restart().await;
    GrpcClient::connect(&fixture.broker, "c").await.try_receive(&push_receive_for(Duration::ZERO)).await;
    assert_eq!(invisible_times(&fixture.broker), [3 * HOUR]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_with_a_connection_for_each_call_keeps_its_message() {
    let (fixture, producer) = start_with_topic(|_| ()).await;
    producer.send(message("slow", |_| ())).await;
    GrpcClient::connect(&fixture.broker, "c").await.receive(&push_receive_for(HOUR), 1).await;
    GrpcClient::connect(&fixture.broker, "c").await.try_receive(&push_receive_for(Duration::ZERO)).await;
    fixture.wait_until(|fixture| invisible_times(&fixture.broker) == [3 * HOUR]).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_that_the_client_cannot_read_is_the_only_dead_letter() {
    let (fixture, client) = start_with_topic(|group| {
        group.consume_message_orderly = true;
        group.retry_max_times = 1;
    })
    .await;
    for id in ["before", "unreadable", "after"] {
        client.send(message(id, |_| ())).await;
    }
    let mut consumed = Vec::new();
    for _ in 0..12 {
        let attempt_id = Some(consumed.len().to_string());
        let held =
            client.receive(&pb::ReceiveMessageRequest { attempt_id, ..push_receive_for(HOUR) }, 1).await;
        if !ids(&held).contains(&"unreadable") {
            client.acknowledge(handle(&held[0])).await;
            consumed.extend(held);
        }
        if consumed.len() == 2 {
            break;
        }
    }
    assert_eq!(ids(&consumed), ["before", "after"]);
    fixture.wait_until(|f| f.broker.context.broker.queues().offset_bounds("%DLQ%G", 0) == (0, 1)).await;
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_receive_ends_when_its_client_says_goodbye() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let leaving = async {
        while fixture.broker.context.broker.pop_service().waiting_count("G", "T", None).await.unwrap() == 0 {}
        let goodbye = pb::NotifyClientTerminationRequest { group: named("G") };
        client.code_of(Method::NotifyClientTermination, &goodbye).await;
        client.send(message("late", |_| ())).await;
    };
    let request = push_receive_for(HOUR);
    assert_eq!(tokio::join!(client.try_receive(&request), leaving).0.0, Code::MessageNotFound);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_consumer_gets_large_answers_only_from_a_deep_backlog() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let (_stream, settings) = client.open_push_consumer().await;
    let Some(pb::settings::PubSub::Subscription(offered)) = settings.pub_sub else { panic!("{settings:?}") };
    let batch_size = offered.receive_batch_size();
    let push = pb::ReceiveMessageRequest { batch_size, ..push_receive_for(Duration::ZERO) };
    assert_eq!(client.try_receive(&push).await.0, Code::MessageNotFound);
    let sent: Vec<_> = (0..1000).map(|number| number.to_string()).collect();
    futures_util::future::join_all(sent.chunks(50).map(async |ids| {
        for id in ids {
            client.send(message(id, |_| ())).await;
        }
    }))
    .await;
    wait_until(|| fixture.broker.context.broker.queues().offset_bounds("T", 0) == (0, 1000)).await;

    let simple = pb::ReceiveMessageRequest { batch_size, ..receive_for(HOUR) };
    let mut answers = vec![client.receive(&simple, 1).await];
    while answers.iter().map(Vec::len).sum::<usize>() < sent.len() {
        answers.push(client.receive(&push, 1).await);
    }
    let sizes: Vec<_> = answers.iter().map(Vec::len).collect();
    assert_eq!(sizes[..3], [32, 224, 186]);
    assert!(sizes.iter().rev().take(3).all(|size| *size <= 32), "{sizes:?}");
    let all = answers.concat();
    assert_eq!(std::collections::BTreeSet::from_iter(ids(&all)), sent.iter().map(String::as_str).collect());
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_go_push_consumer_gets_one_message_at_a_time() {
    let (f, mut client) = start_with_topic(|group| group.consume_message_orderly = true).await;
    client.0.metadata.language = "GOLANG".into();
    for id in ["a", "b"] {
        client.send(message(id, |_| {})).await;
    }
    for id in ["a", "b"] {
        let messages = client.receive(&push_receive_for(Duration::from_secs(1)), 1).await;
        assert_eq!(ids(&messages), [id]);
        assert_eq!(client.acknowledge(handle(&messages[0])).await, Code::Ok);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_node_push_consumer_waits_for_the_delay_of_its_group() {
    let (f, mut client) = start_with_topic(|_| {}).await;
    client.0.metadata.language = "HTTP".into();
    let push = push_receive_for(Duration::from_secs(1));
    let simple = receive_for(Duration::from_secs(1));
    let rows = [(&push, 256, 256_000), (&push, 256_000, 256_000), (&simple, 7200, 7200)];
    for (offset, (receive, asked_ms, invisible_ms)) in (0..).zip(rows) {
        client.send(message(&format!("m{offset}"), |_| {})).await;
        let messages = client.receive(receive, 1).await;
        client.change_invisible_time(handle(&messages[0]), Duration::from_millis(asked_ms)).await;
        assert_eq!(f.state.pops.get("G", "T", 0).unwrap().get(offset).unwrap().invisible_ms, invisible_ms);
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn zlib_body_is_decompressed_for_the_clients_that_cannot_read_it() {
    let (f, mut client) = start_with_topic(|_| {}).await;
    let text = bytes::Bytes::from(b"parcel ".repeat(50_000));
    let compressed = raftmq_message::compression::compress(&text).unwrap();
    for (language, body, encoding) in
        [("HTTP", &text, pb::Encoding::Identity), ("GOLANG", &compressed, pb::Encoding::Gzip)]
    {
        let sent = message(language, |system| system.set_body_encoding(pb::Encoding::Gzip));
        client.send(pb::Message { body: compressed.clone(), ..sent }).await;
        client.0.metadata.language = language.into();
        let received = client.receive_one().await;
        assert!(received.body == *body && system(&received).body_encoding() == encoding, "{language}");
        assert_eq!(
            system(&received).body_digest.as_ref().unwrap().checksum,
            format!("{:X}", md5::compute(body))
        );
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn base_group_gets_the_messages_of_an_ended_lane_whose_consumer_hangs() {
    use raftmq_broker::state::delivery_attributes::{LANE_BASE, LANE_ENDED, LANE_RULE};
    let (f, client) = start_with_topic(|_| {}).await;
    let change_lane = async |attributes: &[(&str, &str)]| {
        let mut change = raftmq_broker::metadata::GroupChange::new("L");
        attributes.iter().for_each(|(name, value)| change.attributes.set(name, value));
        f.broker.context.broker.consumer_groups().change_group(&change).await.unwrap();
    };
    change_lane(&[(LANE_BASE, "G"), (LANE_RULE, "100%")]).await;
    client.send(message("held", |_| {})).await;
    let canary = GrpcClient::connect(&f.broker, "canary").await;
    let receive = push_receive_for(Duration::from_secs(1));
    canary.receive(&pb::ReceiveMessageRequest { group: named("L"), ..receive.clone() }, 1).await;
    change_lane(&[(LANE_ENDED, "true")]).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(ids(&client.receive(&receive, 1).await), ["held"]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_that_are_too_large_for_one_answer_come_with_the_next_ones() {
    let text = bytes::Bytes::from(vec![b'x'; 3 << 20]);
    let compressed = raftmq_message::compression::compress(&text).unwrap();
    for is_orderly in [false, true] {
        let (f, mut client) = start_with_topic(|group| group.consume_message_orderly = is_orderly).await;
        let sent: Vec<_> = (10..30).map(|id| id.to_string()).collect();
        for id in &sent {
            let message = message(id, |system| system.set_body_encoding(pb::Encoding::Gzip));
            client.send(pb::Message { body: compressed.clone(), ..message }).await;
        }
        client.0.metadata.language = "HTTP".into();
        let mut received = Vec::new();
        while received.len() < sent.len() {
            for message in client.receive(&receive_for(Duration::from_secs(1)), 1).await {
                assert!(message.body == text && system(&message).delivery_attempt == Some(1));
                assert_eq!(client.acknowledge(handle(&message)).await, Code::Ok);
                received.push(system(&message).message_id.clone());
            }
        }
        if !is_orderly {
            received.sort();
        }
        assert_eq!(received, sent);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_that_is_too_large_without_compression_comes_as_gzip() {
    use raftmq_message::compression::{compress, gzip};
    let large = |config: &mut GroupConfig| {
        config.segment_bytes = 16 << 20;
        config.election_timeout_ms = (1500, 2000);
    };
    let f = crate::tests::test_cluster::TestCluster::start_configured(
        Limits::default(),
        |_| World::system(),
        large,
        |_| (),
    )
    .await;
    let leader = &f.members[f.leader().await].0;
    create_topic_and_group(leader, 1, |_| {}).await;
    let mut client = GrpcClient::connect(leader, "c").await;
    client.0.metadata.language = "HTTP".into();
    client.send(pb::Message { body: vec![b'x'; 4 << 20].into(), ..message("plain", |_| {}) }).await;
    assert_eq!(system(&client.receive_one().await).body_encoding(), pb::Encoding::Gzip);
    for size in [4 << 20, 9 << 20] {
        let text = vec![b'x'; size];
        let sent = message(&size.to_string(), |system| system.set_body_encoding(pb::Encoding::Gzip));
        client.send(pb::Message { body: compress(&text).unwrap(), ..sent }).await;
        let received = client.receive_one().await;
        assert!(
            received.body == gzip(&text).unwrap() && system(&received).body_encoding() == pb::Encoding::Gzip
        );
    }
    f.stop().await;
}
