//! Tests of resets that have to reach a push consumer which has stopped pulling.

use raftmq_message::RecordView;
use raftmq_remoting::body::MessageModel;
use raftmq_remoting::command::language::{CPP, GO, JAVA};
use raftmq_remoting::header::ResetOffsetHeader;

use super::deletion::create_topic_request;
use super::operators::{reset_header, reset_request};
use super::*;

/// Connects a push consumer of the group `G`.
async fn join(f: &Fixture, id: &str, language: u8, data: ConsumerData) -> Client {
    let mut client = f.client().await;
    assert_eq!(client.call_for_code(Command { language, ..heartbeat(id, data) }).await, response::SUCCESS);
    client
}

fn subscriber(topic: &str) -> ConsumerData {
    consumer("G", &[(topic, "*", 0)])
}

/// Sends three messages to queue 0 of `T`, and returns a connection for the operator.
async fn fill_queue(f: &Fixture) -> Client {
    let mut operator = f.client().await;
    for body in ["poison", "second", "third"] {
        operator.call_ok(send("T", body)).await;
    }
    while !f.broker.context.replica.wait_until_visible().await {}
    operator
}

fn reset_past_poison() -> Command {
    reset_request(&ResetOffsetHeader { queue_id: 0, offset: 1, ..reset_header(0, true) })
}

/// Fails if the broker has sent request 220, which would arrive before the answer to a new request.
async fn assert_not_told(client: &mut Client) {
    let queue = Ext::from_iter([("topic", "T"), ("queueId", "0")]);
    client.write([Command::request(request::GET_MAX_OFFSET, queue)]).await;
    while let Some(command) = client.read().await.filter(|command| !command.is_response()) {
        assert_ne!(command.code, request::RESET_CONSUMER_CLIENT_OFFSET);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_that_stops_pulling_is_told_to_drop_the_reset_queue() {
    let f = Fixture::start().await;
    let mut operator = fill_queue(&f).await;
    let mut other = join(&f, "other", JAVA, subscriber("T")).await;
    let mut stuck = join(&f, "stuck", GO, subscriber("T")).await;
    let pulled = stuck.call_ok(pull("T", 0, 0, "*")).await.body;
    operator.call_ok(reset_past_poison()).await;

    let first_len = u32::from_be_bytes(pulled[..4].try_into().unwrap()) as usize;
    let second_len = u32::from_be_bytes(pulled[first_len..][..4].try_into().unwrap()) as usize;
    let second = RecordView::parse(&pulled[first_len..][..second_len]).unwrap();
    let plan_skip = || f.broker.broker().intervention("G").plan_skip(&second);
    assert!(plan_skip().unwrap_err().to_string().contains("has not reached it"));

    let told = stuck.next_request().await;
    assert_eq!((told.code, told.is_oneway()), (request::RESET_CONSUMER_CLIENT_OFFSET, true));
    for (field, value) in [("topic", "T"), ("group", "G"), ("timestamp", "-1"), ("isForce", "true")] {
        assert_eq!(told.ext.get(field).as_deref(), Some(value));
    }
    // Go's client splits this text instead of parsing it.
    let body = r#"{"offsetTable":{{"brokerName":"broker-a","queueId":0,"topic":"T"}:-1}}"#;
    assert_eq!(String::from_utf8_lossy(&told.body), body);
    assert_not_told(&mut other).await;

    assert_eq!(message_bodies(&stuck.call_ok(pull("T", 1, 0, "*")).await.body).len(), 2);
    f.wait_until(|f| f.state.offsets.pending_reset("G", "T", 0).is_none()).await;
    let commit = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0"), ("commitOffset", "-1")];
    stuck.call(Command::request(request::UPDATE_CONSUMER_OFFSET, Ext::from_iter(commit))).await;
    assert_eq!(f.broker.broker().offsets().get("G", "T", 0), Some(1), "the request's offset moves nothing");
    plan_skip().unwrap();
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_last_puller_that_can_follow_the_reset_is_told() {
    let f = Fixture::start().await;
    let mut operator = fill_queue(&f).await;
    let mut four_queues = create_topic_request();
    for field in ["readQueueNums", "writeQueueNums"] {
        four_queues.ext.set(field, "4");
    }
    operator.call_ok(four_queues).await;
    let broadcaster = ConsumerData { message_model: MessageModel::Broadcasting, ..subscriber("T") };
    let mut untold = [
        join(&f, "cpp", CPP, subscriber("T")).await,
        join(&f, "broadcaster", JAVA, broadcaster).await,
        join(&f, "elsewhere", JAVA, subscriber("U")).await,
        join(&f, "starting", JAVA, subscriber("T")).await,
    ];
    let mut java = join(&f, "java", JAVA, subscriber("T")).await;
    java.call_ok(pull("T", 0, 0, "*")).await;
    // The starting consumer gets no queue.
    for (client, queue_id) in untold.iter_mut().zip(["1", "2", "3"]) {
        let mut request = pull("T", 0, 0, "*");
        request.ext.set("queueId", queue_id);
        assert_eq!(client.call_for_code(request).await, response::PULL_NOT_FOUND);
    }
    operator.call_ok(reset_request(&reset_header(-1, true))).await;
    while java.next_request().await.code != request::RESET_CONSUMER_CLIENT_OFFSET {}
    for mut client in untold {
        assert_not_told(&mut client).await;
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reset_of_a_removed_queue_is_told_to_nobody() {
    let f = Fixture::start().await;
    let mut operator = fill_queue(&f).await;
    operator.call_ok(create_topic_request()).await;
    let mut java = join(&f, "java", JAVA, subscriber("T")).await;
    for queue_id in ["0", "1"] {
        let mut request = pull("T", 0, 0, "*");
        request.ext.set("queueId", queue_id);
        java.call(request).await;
    }
    operator.call_ok(reset_request(&reset_header(-1, true))).await;
    let mut shrink = create_topic_request();
    for field in ["readQueueNums", "writeQueueNums"] {
        shrink.ext.set(field, "1");
    }
    operator.call_ok(shrink).await;
    let mut told = java.next_request().await;
    while told.code != request::RESET_CONSUMER_CLIENT_OFFSET {
        told = java.next_request().await;
    }
    assert_eq!(String::from_utf8_lossy(&told.body).matches("queueId").count(), 1);
    f.stop().await;
}
