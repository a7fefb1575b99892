//! Tests of request-reply messaging between clients, whichever members they are connected to.

use bytes::BytesMut;
use raftmq_message::batch::BatchMessage;
use raftmq_remoting::body::ProducerData;
use raftmq_remoting::header::PushReplyHeader;

use super::test_cluster::TestCluster;
use super::*;

/// Returns a heartbeat that registers `client` as a producer, which it must be to receive replies.
fn requester_heartbeat(client: &str) -> Command {
    let producer = ProducerData { group_name: "P".into() };
    let body =
        HeartbeatData { client_id: client.into(), producer_data_set: vec![producer], ..Default::default() };
    Command::request(request::HEART_BEAT, Ext::new()).with_body(fastjson::to_vec(&body).unwrap())
}

/// Builds a request that sends a reply with the correlation id `id` to the client `to`.
fn reply(to: &str, id: &str) -> Command {
    let list = format!("MSG_TYPE\u{1}reply\u{2}REPLY_TO_CLIENT\u{1}{to}\u{2}CORRELATION_ID\u{1}{id}\u{2}");
    let header = SendHeader { properties: list.into(), ..send_header("C1_REPLY_TOPIC") };
    Command::request(request::SEND_REPLY_MESSAGE_V2, header.to_ext()).with_body("the reply")
}

/// Waits for the broker to push a reply message, and acknowledges it with `code`. Returns the reply's properties and the push
/// request.
async fn receive_reply(requester: &mut Client, code: i32) -> (String, Command) {
    let pushed = requester.next_request().await;
    assert_eq!(pushed.code, request::PUSH_REPLY_MESSAGE_TO_CLIENT);
    let header = PushReplyHeader::decode(&pushed).unwrap();
    requester.reply(&Command::response_to(&pushed, code)).await;
    (header.properties, pushed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_reaches_requester_on_any_member() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    for (number, at) in (0..3).enumerate() {
        let id = format!("asker{at}");
        let mut asking = cluster.client(at).await;
        asking.call_ok(requester_heartbeat(&id)).await;
        cluster
            .wait_until(|cluster| {
                cluster.members[leader].0.context.broker.clients().producer_client(&id).is_some()
            })
            .await;
        let mut replying = cluster.client((at + 1) % 3).await;
        replying.write([reply(&id, "7")]).await;
        let (properties, pushed) = receive_reply(&mut asking, response::SUCCESS).await;
        assert_eq!(pushed.body, "the reply");
        assert!(properties.contains("CORRELATION_ID\u{1}7\u{2}") && properties.contains("PUSH_REPLY_TIME"));
        let answer = replying.read_answer().await;
        assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
        assert_eq!(
            SendResponse::decode(&answer).unwrap().queue_offset,
            number as i64,
            "it is stored as well"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_concurrent_replies_reach_one_client() {
    const REPLY_COUNT: usize = 300;
    let f = Fixture::start().await;
    let (mut asking, mut replying) = (f.client().await, f.client().await);
    asking.call_ok(requester_heartbeat("a")).await;
    replying.write((0..REPLY_COUNT).map(|n| reply("a", &n.to_string()))).await;
    for _ in 0..REPLY_COUNT {
        receive_reply(&mut asking, response::SUCCESS).await;
    }
    for _ in 0..REPLY_COUNT {
        assert_eq!(replying.read_answer().await.code, response::SUCCESS);
    }
    f.wait_until(|f| f.broker.stats().bytes_in_flight == 0).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batched_reply_is_refused() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(requester_heartbeat("a")).await;
    let one = BatchMessage { flag: 0, body: b"x", properties: "" };
    let mut body = BytesMut::new();
    (0..3).for_each(|_| one.encode_into(&mut body).unwrap());
    let properties = "REPLY_TO_CLIENT\u{1}a\u{2}CORRELATION_ID\u{1}1\u{2}";
    let header = SendHeader { properties: properties.into(), batch: true, ..send_header("T") };
    let reply = Command::request(request::SEND_REPLY_MESSAGE_V2, header.to_ext()).with_body(body.freeze());
    assert_eq!(client.call(reply).await.code, response::INVALID_PARAMETER);
    client.call_ok(send("T", "the leader goes on")).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reply_to_unknown_client_is_refused() {
    let f = Fixture::start().await;
    let (mut asking, mut replying) = (f.client().await, f.client().await);
    let lost = replying.call(reply("nobody", "1")).await;
    let words = "push reply message fail, channel of <nobody> not found.";
    assert_eq!((lost.code, lost.remark.as_deref()), (response::SYSTEM_ERROR, Some(words)));
    let unnamed = replying.call(reply("", "1")).await;
    assert!(unnamed.remark.unwrap().contains("REPLY_TO_CLIENT"));
    asking.call_ok(requester_heartbeat("a")).await;
    replying.write([reply("a", "1")]).await;
    receive_reply(&mut asking, response::SYSTEM_ERROR).await;
    assert_eq!(replying.read_answer().await.code, response::SYSTEM_ERROR);
    // A reply that was sent one-way is delivered too.
    replying.write([reply("a", "2").oneway()]).await;
    assert!(receive_reply(&mut asking, response::SUCCESS).await.0.contains("CORRELATION_ID\u{1}2\u{2}"));
    // A client that has left its groups or has disconnected gets no replies.
    let leave = [("clientID", "a"), ("producerGroup", "P")].into_iter().collect();
    asking.call_ok(Command::request(request::UNREGISTER_CLIENT, leave)).await;
    assert_eq!(replying.call(reply("a", "3")).await.code, response::SYSTEM_ERROR);
    asking.call_ok(requester_heartbeat("a")).await;
    drop(asking);
    f.wait_until(|f| f.broker.context.broker.clients().producer_client("a").is_none()).await;
    f.stop().await;
}
