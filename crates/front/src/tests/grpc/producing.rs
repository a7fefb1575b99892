//! Tests sends, transactions and recalls.

use pb::TransactionResolution::{Commit, Rollback};

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_both_protocols_read_each_others_messages() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let mut sent = message("abc", |system| {
        (system.tag, system.keys, system.born_host) =
            (Some("A".into()), vec!["k".into(), "l".into()], "host".into())
    });
    sent.user_properties.insert("TRAN_ID".into(), "red".into());
    assert_eq!(client.send(sent.clone()).await.message_id, "abc");
    let mut remoting = fixture.client().await;
    remoting.call_ok(send("T", "from remoting")).await;

    let received = client.receive(&receive_for(HOUR), 2).await;
    let (first, expected) = (system(&received[0]), system(&sent));
    assert_eq!(
        (&first.tag, &first.keys, &first.born_host),
        (&expected.tag, &expected.keys, &expected.born_host)
    );
    assert_eq!((&received[0].user_properties, first.delivery_attempt), (&sent.user_properties, Some(1)));
    // This is the MD5 digest of "abc" in RFC 1321.
    assert_eq!(first.body_digest.as_ref().unwrap().checksum, "900150983CD24FB0D6963F7D28E17F72");
    assert_eq!(received[1].body, "from remoting");
    let pulled = remoting.call_ok(pull("T", 0, 0, "A")).await;
    let record = RecordIter::new(&pulled.body).next().unwrap().unwrap();
    assert_eq!(
        ["UNIQ_KEY", "KEYS", "TRAN_ID"].map(|name| record.property(name).unwrap()),
        ["abc", "k l", "red"]
    );
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_attempts_are_stored_once() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let attempt = |born_ms| {
        client.send(message("0102420A0000020001000000FF00000001", |system| {
            system.born_timestamp = Some(timestamp_of(born_ms))
        }))
    };
    let offsets: Vec<_> =
        futures_util::future::join_all((0..5).map(attempt)).await.iter().map(|entry| entry.offset).collect();
    assert_eq!((offsets, client.send(message("next", |_| ())).await.offset), (vec![0; 5], 1));

    // Only the first message has a known id, so it alone waits for a search.
    let changed = pb::Message { body: "changed".into(), ..message("next", |_| ()) };
    let request = pb::SendMessageRequest { messages: vec![changed, message("last", |_| ())] };
    let sent: pb::SendMessageResponse = client.call(Method::SendMessage, &request).await;
    assert!(sent.entries.iter().map(|entry| entry.offset).eq(2..4), "{sent:?}");
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_message_gets_its_code_and_nothing_of_its_request_is_stored() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let with_property = |name: &str, value: String| pb::Message {
        user_properties: [(name.to_owned(), value)].into(),
        ..message("m", |_| ())
    };
    for (invalid, code) in [
        (message(" ", |_| ()), Code::IllegalMessageId),
        (message("m", |system| system.tag = Some("a||b".into())), Code::IllegalMessageTag),
        (message("m", |system| system.keys = vec!["\u{1}".into()]), Code::IllegalMessageKey),
        (message("m", |system| system.priority = Some(1)), Code::Unsupported),
        (with_property("TRAN_MSG", "true".into()), Code::IllegalMessagePropertyKey),
        (with_property("own", "\u{2}TAGS\u{1}forged".into()), Code::IllegalMessagePropertyKey),
        (with_property("own", "x".repeat(30_000)), Code::MessagePropertiesTooLarge),
        (pb::Message { body: Default::default(), ..message("m", |_| ()) }, Code::MessageBodyEmpty),
        (pb::Message { body: vec![0; 5 << 20].into(), ..message("m", |_| ()) }, Code::MessageBodyTooLarge),
        (pb::Message { topic: named("other"), ..message("m", |_| ()) }, Code::MessageCorrupted),
    ] {
        let request = pb::SendMessageRequest { messages: vec![message("valid", |_| ()), invalid] };
        assert_eq!(client.code_of(Method::SendMessage, &request).await, code);
    }
    let mut fifo = Topic::new("Fifo", 1, 6);
    fifo.attributes.insert("message.type".into(), "FIFO".into());
    store_topic(&fixture.broker.context.broker, fifo).await.unwrap();
    for (topic, code) in [
        ("Fifo", Code::MessagePropertyConflictWithType),
        ("Missing", Code::TopicNotFound),
        ("a b", Code::IllegalTopic),
    ] {
        let request = pb::SendMessageRequest {
            messages: vec![pb::Message { topic: named(topic), ..message("m", |_| ()) }],
        };
        assert_eq!(client.code_of(Method::SendMessage, &request).await, code);
    }
    let messages = (0..40).map(|number| message(&format!("m{number}"), |_| ())).collect();
    let sent: pb::SendMessageResponse =
        client.call(Method::SendMessage, &pb::SendMessageRequest { messages }).await;
    assert!(sent.entries.iter().map(|entry| entry.offset).eq(0..40));
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_is_decided_by_its_id_even_after_a_restart() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    for id in ["dropped", "kept"] {
        assert_eq!(
            client
                .send(message(id, |system| system.set_message_type(pb::MessageType::Transaction)))
                .await
                .transaction_id,
            id
        );
    }
    let fixture = fixture.restart().await;
    let client = GrpcClient::connect(&fixture.broker, "c").await;
    for (id, resolution, code) in [
        ("dropped", Rollback, Code::Ok),
        ("dropped", Commit, Code::InternalServerError),
        ("kept", Commit, Code::Ok),
        ("kept", Commit, Code::Ok),
        ("unknown", Commit, Code::InvalidTransactionId),
    ] {
        assert_eq!(client.end_transaction(id, resolution).await, code, "{id}");
    }
    client.send(message("last", |_| ())).await;
    assert_eq!(ids(&client.receive(&receive_for(HOUR), 2).await), ["kept", "last"]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recall_is_exact() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let due_in = |id, delay_ms: i64| {
        message(id, |system| {
            system.delivery_timestamp =
                Some(timestamp_of(fixture.broker.context.message_time_ms() + delay_ms))
        })
    };
    let recall = async |recall_handle| {
        client
            .code_of(Method::RecallMessage, &pb::RecallMessageRequest { topic: named("T"), recall_handle })
            .await
    };
    assert_eq!(recall(client.send(due_in("recalled", 3_600_000)).await.recall_handle).await, Code::Ok);
    let delivered = client.send(due_in("delivered", 300)).await;
    assert_eq!(system(&client.receive_one().await).message_type(), pb::MessageType::Delay);
    assert_eq!(recall(delivered.recall_handle).await, Code::BadRequest);
    let too_late = pb::SendMessageRequest { messages: vec![due_in("m", 367 * 86_400_000)] };
    assert_eq!(client.code_of(Method::SendMessage, &too_late).await, Code::IllegalDeliveryTime);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settings_name_the_collector_for_client_metrics() {
    let fixture = Fixture::start_configured(|config| {
        config.client_metrics_collector = Some("collector.example:4317".into())
    })
    .await;
    let (_stream, settings) = GrpcClient::connect(&fixture.broker, "p").await.open_producer().await;
    assert_eq!(
        settings.metric,
        Some(pb::Metric { on: true, endpoints: Some(pb::Endpoints::of(["collector.example:4317"])) })
    );
    let producers = fixture.broker.metrics().producers;
    assert_eq!(producers.iter().map(|own| (own.protocol, own.count)).collect::<Vec<_>>(), [("grpc", 1)]);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_producer_gets_every_check_on_any_member_until_it_leaves() {
    let cluster = TestCluster::start().await;
    let first = &cluster.members[cluster.leader().await].0;
    create_topic_and_group(first, 1, |_| ()).await;
    let settings =
        [("transactionTimeOut", "50"), ("transactionCheckInterval", "50"), ("transactionCheckMax", "9999")];
    first.change_settings(&settings).await.unwrap();
    let half = message("half", |system| system.set_message_type(pb::MessageType::Transaction));
    GrpcClient::connect(first, "own").await.send(half).await;
    cluster.transfer_leadership().await;
    let own = GrpcClient::connect(first, "own").await;
    let (mut to_own, _) = own.open_producer().await;
    to_own.next().await;
    let other = GrpcClient::connect(&cluster.members[cluster.leader().await].0, "other").await;
    let (mut to_other, _) = other.open_producer().await;
    for _ in 0..6 {
        tokio::select! {
            _ = to_own.next() => {}
            _ = to_other.next() => panic!("the other producer is asked"),
        }
    }
    drop((own, to_own));
    let Telemetry::RecoverOrphanedTransactionCommand(check) = to_other.next().await else {
        panic!("another command")
    };
    assert!(check.message.unwrap().user_properties.is_empty());
    assert_eq!(other.end_transaction("half", Commit).await, Code::Ok);
    assert!(other.receive_one().await.user_properties.is_empty());
    cluster.stop().await;
}
