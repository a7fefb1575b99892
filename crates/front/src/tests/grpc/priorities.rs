//! Tests priorities in routes, sends and receives.

use super::*;

/// Only an id in the format of clients is recognised in a second attempt.
const URGENT: &str = "01000000000000000A0000000100000001";

async fn accepted_types(client: &GrpcClient) -> Vec<i32> {
    let request = pb::QueryRouteRequest { topic: named("T"), endpoints: None };
    let mut route: pb::QueryRouteResponse = client.call(Method::QueryRoute, &request).await;
    route.message_queues.remove(0).accept_message_types
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_and_their_retries_arrive_by_priority() {
    let (fixture, client) = start_with_topic(|_| ()).await;
    let kind = i32::from(pb::MessageType::Priority);
    assert!(!accepted_types(&client).await.contains(&kind));
    let mut topic = Topic::new("T", 3, 6);
    topic.attributes.insert("message.type".into(), "PRIORITY".into());
    store_topic(&fixture.broker.context.broker, topic).await.unwrap();
    assert_eq!(accepted_types(&client).await, [kind]);

    let at = |id: &str, priority: i32| message(id, |system| system.priority = Some(priority));
    let fifo = message("m", |system| {
        system.priority = Some(1);
        system.message_group = Some("k".into());
    });
    for (messages, code) in [
        (vec![at("m", -1)], Code::BadRequest),
        (vec![fifo], Code::Unsupported),
        (vec![message("m", |_| ())], Code::MessagePropertyConflictWithType),
        (vec![at("low", 0), at(URGENT, 9), at("middle", 1)], Code::Ok),
    ] {
        assert_eq!(client.code_of(Method::SendMessage, &pb::SendMessageRequest { messages }).await, code);
    }
    assert_eq!(client.send(at(URGENT, 9)).await.offset, 0, "a second attempt is not stored");
    fixture.broker.context.replica.wait_until_visible().await;
    client.change_invisible_time(handle(&client.receive_one().await), Duration::ZERO).await;
    fixture.wait_until(|f| f.state.pops.count() == 0).await;
    fixture.broker.context.replica.wait_until_visible().await;

    let received = client.receive(&receive_for(HOUR), 3).await;
    assert_eq!(ids(&received), [URGENT, "middle", "low"]);
    let retry = system(&received[0]);
    assert_eq!((retry.priority, retry.message_type, retry.delivery_attempt), (Some(9), kind, Some(2)));
    assert_eq!(client.acknowledge(handle(&received[0])).await, Code::Ok);
    fixture.stop().await;
}
