//! Tests that priorities choose the queue of a message and the order of pops, for retries too.

use raftmq_broker::state::Topic;

use super::*;

const RETRIES: &str = "%RETRY%G_T";

fn send_at(priority: &str, body: &'static str) -> Command {
    send_with(&format!("_SYS_MSG_PRIORITY_={priority};"), body)
}

fn batch_at(priorities: [u32; 2]) -> Command {
    let mut body = BytesMut::new();
    for priority in priorities {
        let properties = format!("_SYS_MSG_PRIORITY_\u{1}{priority}\u{2}");
        BatchMessage { flag: 0, body: b"m", properties: &properties }.encode_into(&mut body).unwrap();
    }
    let header = SendHeader { batch: true, ..send_header("T") };
    Command::request(request::SEND_BATCH_MESSAGE, header.to_ext()).with_body(body.freeze())
}

async fn put_three_priorities(f: &Fixture) {
    let mut topic = Topic::new("T", 3, 6);
    topic.attributes.insert("message.type".into(), "PRIORITY".into());
    store_topic(&f.broker.context.broker, topic).await.unwrap();
}

fn lag_by_priority(f: &Fixture, topic: &str) -> Vec<u64> {
    let lags = raftmq_broker::observe::lag::consumer_lags(&f.broker.context.replica);
    let own = lags.into_iter().find(|lag| lag.group == "G" && lag.topic == topic);
    own.map(|lag| lag.by_priority).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn priority_chooses_the_queue_only_in_a_topic_of_that_type() {
    let (f, mut client) = start_with(&["a"]).await;
    for ignored in ["2", "high"] {
        let answer = client.call_ok(send_at(ignored, "m")).await;
        assert_eq!(answer.ext.get_i64("queueId"), Ok(Some(0)));
    }
    put_three_priorities(&f).await;
    for (case, sent, queue_id) in [
        ("own", send_at("1", "m"), 1),
        ("too high", send_at("99", "m"), 2),
        ("none", send_with("", "m"), 0),
        ("batch", batch_at([2, 7]), 2),
        ("delayed", send_at("1;DELAY=18", "m"), 1),
        ("transactional", send_at("1;TRAN_MSG=true;PGROUP=P", "m"), 1),
        ("FIFO", send_at("1;__SHARDINGKEY=k", "m"), 0),
    ] {
        assert_eq!(client.call_ok(sent).await.ext.get_i64("queueId"), Ok(Some(queue_id)), "{case}");
    }
    for invalid in [send_at("-1", "m"), send_at("high", "m"), batch_at([0, 1])] {
        let answer = client.call(invalid).await;
        assert_eq!(answer.code, response::MESSAGE_ILLEGAL);
        assert!(answer.remark.unwrap().contains("priorit"));
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_waits_only_behind_higher_priorities() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    put_three_priorities(&f).await;
    client.call_ok(send_at("0", "low")).await;
    client.call_ok(send_at("2", "urgent")).await;
    f.broker.context.replica.wait_until_visible().await;
    let held = client.pop(pop_of(32)).await;
    assert_eq!(bodies(&held), ["urgent", "low"]);
    client.call_ok(held[1].release()).await;
    f.wait_until(|f| lag_by_priority(f, RETRIES) == [1]).await;
    client.call_ok(send_at("1", "new")).await;
    client.call_ok(held[0].release()).await;
    f.wait_until(|f| lag_by_priority(f, RETRIES) == [1, 0, 1] && lag_by_priority(f, "T") == [0, 1, 0]).await;

    let deletion =
        Command::request(request::DELETE_TOPIC_IN_BROKER, [("topic", RETRIES)].into_iter().collect());
    assert!(client.call(deletion).await.remark.unwrap().contains("holds 2 retries"));
    let shrunk = store_topic(&f.broker.context.broker, Topic::new(RETRIES, 1, 6)).await;
    assert!(shrunk.unwrap_err().to_string().contains("at least 3"));
    let peeked = client.call_ok(Command::request(request::PEEK_MESSAGE, pop_of(1).to_ext())).await;
    assert_eq!(message_bodies(&peeked.body), [b"urgent"]);

    // This group takes the name of the retry topic, so the retries move to another.
    let namesake = SubscriptionGroupConfig { group_name: "G_T".into(), ..Default::default() };
    client.call_ok(put_group(&namesake)).await;
    f.wait_until(|f| lag_by_priority(f, RETRIES) == [0, 0, 0]).await;
    f.broker.context.replica.wait_until_visible().await;
    for expected in ["urgent", "new", "low"] {
        let held = client.pop(pop_of(1)).await;
        assert_eq!(bodies(&held), [expected]);
        client.call_ok(held[0].acknowledgement()).await;
    }
    assert!(client.has_nothing_to_pop(false).await);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_message_enters_the_last_write_queue_if_its_own_is_gone() {
    use crate::tests::transactions::{COMMIT, end_header, end_transaction_request};
    for read_queues in [2, 3] {
        let f = Fixture::start().await;
        let mut client = f.client().await;
        put_three_priorities(&f).await;
        let half = client.call_ok(send_at("2;TRAN_MSG=true;PGROUP=P", "urgent")).await;
        let topic = f.broker.context.state.topics.get("T").unwrap();
        let shrunk = Topic { read_queues, write_queues: 2, ..Topic::clone(&topic) };
        store_topic(&f.broker.context.broker, shrunk).await.unwrap();
        client.call_ok(end_transaction_request(&end_header(&half, COMMIT))).await;
        assert!(f.broker.context.replica.wait_until_visible().await);
        assert_eq!(f.group.store().queue("T", 1).map(|queue| queue.max_offset()), Some(1));
        f.stop().await;
    }
}
