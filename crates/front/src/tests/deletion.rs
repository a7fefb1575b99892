//! Tests of topics that are deleted and created again.

use raftmq_broker::state::Topic;
use raftmq_remoting::body::{ConsumerRunningInfo, MessageQueue, ProcessQueueInfo};
use raftmq_remoting::header::CreateTopicHeader;

use super::test_cluster::TestCluster;
use super::*;

fn request_with_fields<'a>(code: i32, ext: impl IntoIterator<Item = (&'a str, &'a str)>) -> Command {
    Command::request(code, ext.into_iter().collect())
}

pub(super) fn create_topic_request() -> Command {
    let header = CreateTopicHeader {
        topic: "T".into(),
        default_topic: Some("TBW102".into()),
        read_queue_nums: 4,
        write_queue_nums: 4,
        perm: 6,
        topic_filter_type: raftmq_remoting::body::TopicFilterType::SingleTag,
        topic_sys_flag: Some(0),
        order: false,
        attributes: None,
    };
    Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext())
}

fn delete_topic_request() -> Command {
    request_with_fields(request::DELETE_TOPIC_IN_BROKER, [("topic", "T")])
}

/// Returns a request with this code about group G's offset in queue 0 of topic T. `commit` is the offset to commit, if any.
pub(super) fn offset_request(code: i32, commit: Option<&str>) -> Command {
    let of = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0"), ("setZeroIfNotFound", "false")];
    request_with_fields(code, of.into_iter().chain(commit.map(|offset| ("commitOffset", offset))))
}

fn lock_request(client: &str) -> Command {
    let queue = MessageQueue { topic: "T".into(), broker_name: "broker-a".into(), queue_id: 0 };
    let body = LockBatchRequest {
        consumer_group: "G".into(),
        client_id: client.into(),
        mq_set: vec![queue],
        ..Default::default()
    };
    Command::request(request::LOCK_BATCH_MQ, Ext::new()).with_body(fastjson::to_vec(&body).unwrap())
}

/// Tries to lock queue 0 of topic T for the client id `name`. Returns 1 if the lock is granted, and 0 otherwise.
async fn count_locked_queues(client: &mut Client, name: &str) -> usize {
    let answer = client.call_ok(lock_request(name)).await;
    fastjson::parse::<LockBatchResponse>(&answer.body).unwrap().lock_ok_mq_set.len()
}

/// Sends a message to topic T and returns its queue offset.
async fn send_and_get_offset(client: &mut Client, body: &'static str) -> i64 {
    SendResponse::decode(&client.call_ok(send("T", body)).await).unwrap().queue_offset
}

/// Returns the end of the queue. The answer waits until all acknowledged messages are visible, which a pull does not.
pub(super) async fn max_offset(client: &mut Client) -> i64 {
    client.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await
}

/// Returns the messages that a consumer finds at the start of the queue.
async fn pull_from_start(client: &mut Client) -> Vec<Vec<u8>> {
    let answer = client.call(pull("T", 0, 0, "*")).await;
    match answer.code {
        response::SUCCESS => message_bodies(&answer.body).into_iter().map(|body| body.to_vec()).collect(),
        code => {
            assert_eq!(code, response::PULL_NOT_FOUND);
            Vec::new()
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recreated_topic_is_empty() {
    let mut f = Fixture::start().await;
    let mut client = f.client().await;
    for round in 0..3 {
        client.call_ok(create_topic_request()).await;
        // The recreated topic must be empty immediately, even if the old one's data is still being removed in the background.
        assert_eq!(
            (max_offset(&mut client).await, pull_from_start(&mut client).await.len()),
            (0, 0),
            "{round}"
        );
        let code = client.call(offset_request(request::QUERY_CONSUMER_OFFSET, None)).await.code;
        assert_eq!(code, response::QUERY_NOT_FOUND);
        assert_eq!(count_locked_queues(&mut client, &format!("c{round}")).await, 1, "{round}");
        for n in 0..3 {
            assert_eq!(send_and_get_offset(&mut client, "old").await, n, "{round}");
        }
        f.wait_until(|f| f.group.store().queue("T", 0).is_some_and(|queue| queue.max_offset() == 3)).await;
        assert_eq!(pull_from_start(&mut client).await.len(), 3);
        client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some("2"))).await;
        // Nothing waits for this one-way commit, so it races with the deletion. It must not show up in the next round's topic.
        client.write([offset_request(request::UPDATE_CONSUMER_OFFSET, Some("3")).oneway()]).await;
        client.call_ok(delete_topic_request()).await;
        assert_eq!(client.call(pull("T", 0, 0, "*")).await.code, response::TOPIC_NOT_EXIST);
        if round == 1 {
            f = f.restart().await;
            client = f.client().await;
        }
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_topic_is_forgotten_by_every_member() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    let mut client = cluster.client(leader).await;
    client.call_ok(create_topic_request()).await;
    for n in 0..5 {
        assert_eq!(send_and_get_offset(&mut client, "old").await, n);
    }
    client.call_ok(delete_topic_request()).await;
    client = cluster.transfer_leadership().await;
    client.call_ok(create_topic_request()).await;
    assert_eq!((max_offset(&mut client).await, pull_from_start(&mut client).await.len()), (0, 0));
    assert_eq!(send_and_get_offset(&mut client, "new").await, 0);
    client = cluster.transfer_leadership().await;
    assert_eq!(pull_from_start(&mut client).await, [b"new"]);
    assert_eq!(send_and_get_offset(&mut client, "newer").await, 1);
    cluster
        .wait_until(|cluster| {
            let has =
                |group: &Group| group.store().queue("T", 0).is_some_and(|queue| queue.max_offset() == 2);
            cluster.members.iter().all(|(_, group)| has(group))
        })
        .await;
    cluster.stop().await;
}

/// A send that races with its topic's deletion is either stored first and deleted with the topic, or refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_during_topic_deletion_are_deleted_or_refused() {
    let f = Fixture::start_configured(|config| config.dynamic_config.auto_create_topic = false).await;
    let (mut operator, mut producer) = (f.client().await, f.client().await);
    for round in 0..20 {
        operator.call_ok(create_topic_request()).await;
        producer.write((0..50).map(|_| send("T", "old"))).await;
        operator.write([delete_topic_request()]).await;
        producer.write((0..50).map(|_| send("T", "old"))).await;
        assert_eq!(operator.read().await.unwrap().code, response::SUCCESS);
        for _ in 0..100 {
            let code = producer.read().await.unwrap().code;
            assert!([response::SUCCESS, response::TOPIC_NOT_EXIST].contains(&code), "{code}");
        }
        operator.call_ok(create_topic_request()).await;
        assert_eq!(
            (max_offset(&mut operator).await, pull_from_start(&mut operator).await.len()),
            (0, 0),
            "{round}"
        );
        assert_eq!(send_and_get_offset(&mut producer, "new").await, 0, "{round}");
        operator.call_ok(delete_topic_request()).await;
    }
    f.stop().await;
}

/// Returns the offset to which an answer moves its consumer.
fn moved_to(answer: &Command) -> i64 {
    assert_eq!(answer.code, response::PULL_OFFSET_MOVED, "{:?}", answer.remark);
    PullResponse::decode(answer).unwrap().next_begin_offset
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn held_pull_is_answered_when_its_topic_is_deleted() {
    let f = Fixture::start().await;
    let mut producer = f.client().await;
    let mut consumer = f.client().await;
    producer.call_ok(create_topic_request()).await;
    send_and_get_offset(&mut producer, "old").await;
    consumer.write([pull("T", 1, 20_000, "*")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    producer.call_ok(delete_topic_request()).await;
    assert_eq!(consumer.read_answer().await.code, response::TOPIC_NOT_EXIST);
    producer.call_ok(create_topic_request()).await;
    assert_eq!(moved_to(&consumer.call(pull("T", 1, 20_000, "*")).await), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_from_a_deleted_topic_hide_no_message_of_the_new_one() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let committed = || f.state.offsets.get("G", "T", 0);
    client.call_ok(put_group_with_reader("G", 0)).await;
    client.call_ok(create_topic_request()).await;
    for _ in 0..2 {
        send_and_get_offset(&mut client, "old").await;
    }
    client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some("2"))).await;
    client.call_ok(delete_topic_request()).await;
    client.call_ok(create_topic_request()).await;
    // The consumer comes back while the new queue is shorter than its offset, as long, and longer.
    for end in 1..=3 {
        send_and_get_offset(&mut client, "new").await;
        assert_eq!(max_offset(&mut client).await, end);
        client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some("2"))).await;
        assert_eq!(committed(), Some(0));
        assert_eq!(moved_to(&client.call(pull("T", 2, 0, "*")).await), 0);
    }
    // A consumer may have read beyond its last commit in the deleted queue.
    client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some("3"))).await;
    assert_eq!(committed(), Some(0));
    assert_eq!(pull_from_start(&mut client).await.len(), 3);
    client.call_ok(pull("T", 2, 0, "*")).await;
    for offset in ["2", "9"] {
        client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some(offset))).await;
        assert_eq!(committed(), Some(2));
    }
    assert_eq!(moved_to(&client.call(pull("T", 9, 0, "*")).await), 2);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_from_a_deleted_topic_hide_no_message_after_a_restart() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    client.call_ok(create_topic_request()).await;
    send_and_get_offset(&mut client, "old").await;
    client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some("1"))).await;
    client.call_ok(delete_topic_request()).await;
    client.call_ok(create_topic_request()).await;
    for _ in 0..2 {
        send_and_get_offset(&mut client, "new").await;
    }
    let f = f.restart().await;
    let mut client = f.client().await;
    client.call_ok(offset_request(request::UPDATE_CONSUMER_OFFSET, Some("1"))).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(0));
    assert_eq!(moved_to(&client.call(pull("T", 1, 0, "*")).await), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_group_that_has_never_committed_is_sent_back_once_after_a_deletion() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    client.call_ok(create_topic_request()).await;
    send_and_get_offset(&mut client, "old").await;
    assert_eq!((max_offset(&mut client).await, pull_from_start(&mut client).await.len()), (1, 1));
    client.call_ok(delete_topic_request()).await;
    client.call_ok(create_topic_request()).await;
    for _ in 0..2 {
        send_and_get_offset(&mut client, "new").await;
    }
    assert_eq!(max_offset(&mut client).await, 2);
    assert_eq!(moved_to(&client.call(pull("T", 1, 0, "*")).await), 0);
    assert_eq!(pull_from_start(&mut client).await.len(), 2);
    f.wait_until(|f| !f.state.removals.recent.has_unwritten_marks()).await;
    let f = f.restart().await;
    f.client().await.call_ok(pull("T", 1, 0, "*")).await;
    f.stop().await;
}

/// Connects a broadcasting consumer of topic T.
async fn broadcaster(f: &Fixture, id: &str) -> Client {
    let mut client = f.client().await;
    let message_model = raftmq_remoting::body::MessageModel::Broadcasting;
    let beat = heartbeat(id, ConsumerData { message_model, ..consumer("G", &[("T", "*", 0)]) });
    assert_eq!(client.call_for_code(beat).await, response::SUCCESS);
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_is_sent_back_once_after_a_deletion() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    client.call_ok(create_topic_request()).await;
    let known = broadcaster(&f, "known").await;
    f.wait_until(|f| f.state.broadcasters.count() == 1).await;
    drop(known);
    client.call_ok(delete_topic_request()).await;
    client.call_ok(create_topic_request()).await;
    for _ in 0..3 {
        send_and_get_offset(&mut client, "new").await;
    }
    assert_eq!(max_offset(&mut client).await, 3);
    let from_offset_2 = || pull("T", 2, 0, "*");
    let mut returning = broadcaster(&f, "returning").await;
    assert_eq!(moved_to(&returning.call(from_offset_2()).await), 0);
    assert_eq!(pull_from_start(&mut returning).await.len(), 3);
    returning.call_ok(from_offset_2()).await;
    // A consumer without an offset of its own asks where to start.
    let mut fresh = broadcaster(&f, "fresh").await;
    assert_eq!(max_offset(&mut fresh).await, 3);
    assert_eq!(
        moved_to(&fresh.call(from_offset_2()).await),
        0,
        "a query of the end is no reason to be elsewhere"
    );
    assert_eq!(fresh.call_for_code(pull("T", 3, 0, "*")).await, response::PULL_NOT_FOUND);
    fresh.call_ok(from_offset_2()).await;
    // A client that watches its lag asks for both ends, and its consumer still has the old offset.
    let mut watching = broadcaster(&f, "watching").await;
    watching.call_ok(request_with_fields(request::GET_MIN_OFFSET, [("topic", "T"), ("queueId", "0")])).await;
    assert_eq!(max_offset(&mut watching).await, 3);
    assert_eq!(moved_to(&watching.call(from_offset_2()).await), 0);
    assert_eq!(pull_from_start(&mut watching).await.len(), 3);
    // The old offset of this consumer happens to be the end of the new queue.
    let mut known = broadcaster(&f, "known").await;
    assert_eq!(max_offset(&mut known).await, 3);
    assert_eq!(moved_to(&known.call(pull("T", 3, 0, "*")).await), 0);
    f.wait_until(|f| !f.state.removals.recent.has_unwritten_marks()).await;

    let f = f.restart().await;
    for id in ["returning", "fresh", "watching"] {
        broadcaster(&f, id).await.call_ok(from_offset_2()).await;
    }
    assert_eq!(moved_to(&broadcaster(&f, "late").await.call(from_offset_2()).await), 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_of_another_broker_group_begins_a_queue_at_its_start_once() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    let key = raftmq_broker::state::BroadcasterKey { group: "G", topic: Some("T"), client_id: "known" };
    f.broker.context.broker.adopt_broadcasters(vec![key]).await.unwrap();
    client.call_ok(create_topic_request()).await;
    // A consumer that stops before it gets a message has saved no offset.
    assert_eq!(
        broadcaster(&f, "known").await.call_for_code(pull("T", 0, 0, "*")).await,
        response::PULL_NOT_FOUND
    );
    let version = f.state.broadcasters.version();
    send_and_get_offset(&mut client, "new").await;
    assert_eq!(max_offset(&mut client).await, 1);
    let from_end = || pull("T", 1, 0, "*");
    let mut known = broadcaster(&f, "known").await;
    assert_eq!(moved_to(&known.call(from_end()).await), 0);
    assert_eq!(pull_from_start(&mut known).await.len(), 1);
    assert_eq!(known.call_for_code(from_end()).await, response::PULL_NOT_FOUND);
    // The leader gives the consumer time to save its offset.
    tokio::time::sleep(Duration::from_secs(12)).await;
    f.wait_until(|f| f.state.broadcasters.version() > version).await;
    let f = f.restart().await;
    for id in ["known", "fresh"] {
        assert_eq!(
            broadcaster(&f, id).await.call_for_code(from_end()).await,
            response::PULL_NOT_FOUND,
            "{id}"
        );
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcasting_consumer_with_assigned_queues_is_remembered_for_the_topics_that_it_pulls() {
    let f = Fixture::start().await;
    let mut assigned = f.client().await;
    assigned.call_ok(put_group_with_reader("G", 0)).await;
    assigned.call_ok(create_topic_request()).await;
    let data = ConsumerData {
        message_model: raftmq_remoting::body::MessageModel::Broadcasting,
        consume_type: raftmq_remoting::body::ConsumeType::Actively,
        ..consumer("G", &[])
    };
    assigned.call_ok(heartbeat("assigned", data)).await;
    f.wait_until(|f| f.state.broadcasters.count() == 1).await;
    assigned.call(pull("T", 0, 0, "*")).await;
    f.wait_until(|f| f.state.broadcasters.all().iter().any(|known| known.key().topic == Some("T"))).await;
    assert!(f.broker.context.broker.forget_stopped_broadcasters("G").await.unwrap().is_empty());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_without_sends_is_in_use_until_each_broadcasting_consumer_has_read_it() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    client.call_ok(create_topic_request()).await;
    send_and_get_offset(&mut client, "last").await;
    assert_eq!(max_offset(&mut client).await, 1);
    let mut fast = broadcaster(&f, "fast").await;
    let mut slow = broadcaster(&f, "slow").await;
    assert_eq!(pull_from_start(&mut fast).await.len(), 1);
    // A consumer with assigned queues has no subscription.
    let mut assigned = f.client().await;
    let data = ConsumerData {
        message_model: raftmq_remoting::body::MessageModel::Broadcasting,
        consume_type: raftmq_remoting::body::ConsumeType::Actively,
        ..consumer("H", &[])
    };
    assert_eq!(assigned.call_for_code(heartbeat("assigned", data)).await, response::SUCCESS);
    let read_only = Arc::new(Topic { perm: 4, ..(*f.state.topics.get("T").unwrap()).clone() });
    super::changes::store_topic(&f.broker.context.broker, (*read_only).clone()).await.unwrap();
    let finished = async || {
        let progress = f.broker.broadcaster_progress(std::slice::from_ref(&read_only)).await;
        progress.into_values().map(|own| own == crate::BroadcastProgress::Finished).collect::<Vec<_>>()
    };
    let broker_name = &f.broker.context.config.broker_name;
    let report = async |consumer: &mut Client, cached_msg_count| {
        let queue = MessageQueue { topic: "T".into(), broker_name: broker_name.clone(), queue_id: 0 };
        let mq_table = [(queue, ProcessQueueInfo { cached_msg_count, ..Default::default() })].into();
        let body = ConsumerRunningInfo { mq_table, ..Default::default() }.to_json().unwrap();
        let request = consumer.next_request().await;
        consumer.reply(&Command::response_to(&request, response::SUCCESS).with_body(body)).await;
    };
    let (unseen, ()) = tokio::join!(biased; finished(), report(&mut assigned, 0));
    assert_eq!(unseen, [false; 3], "no consumer is known to have pulled everything");
    let cannot_report = async {
        let request = assigned.next_request().await;
        assigned.reply(&Command::response_to(&request, response::REQUEST_CODE_NOT_SUPPORTED)).await;
    };
    let (unreported, ()) = tokio::join!(biased; finished(), cannot_report);
    assert_eq!(unreported, [false; 3], "a consumer that reports no queues may have this one");
    drop(assigned);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("H").is_empty()).await;
    for consumer in [&mut fast, &mut slow] {
        consumer.call(pull("T", 1, 0, "*")).await;
    }
    for cached in [1, 0] {
        let (finished, (), ()) =
            tokio::join!(biased; finished(), report(&mut fast, 0), report(&mut slow, cached));
        assert_eq!(finished, [true, cached == 0]);
    }
    let (finished, ()) = tokio::join!(biased; finished(), report(&mut fast, 0));
    assert_eq!(finished, [true, false], "a silent consumer may still have messages");
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broadcaster_that_cannot_save_a_reset_is_redirected_and_stays_doubted() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    for request in [create_topic_request(), delete_topic_request(), create_topic_request()] {
        client.call_ok(request).await;
    }
    for _ in 0..3 {
        send_and_get_offset(&mut client, "new").await;
    }
    assert_eq!(max_offset(&mut client).await, 3);
    let from = |offset| pull("T", offset, 0, "*");
    let mut old = broadcaster(&f, "old").await;
    assert_eq!(moved_to(&old.call(from(2)).await), 0);
    let again = old.call(from(2)).await;
    assert_eq!(
        (again.code, again.ext.get_i64("nextBeginOffset").unwrap()),
        (response::PULL_RETRY_IMMEDIATELY, Some(0))
    );
    for offset in [0, 2] {
        old.call_ok(from(offset)).await;
    }
    // A later connection shows a valid offset, while the client's file still has the old one.
    broadcaster(&f, "old").await.call_ok(from(0)).await;
    f.wait_until(|f| !f.state.removals.recent.has_unwritten_marks()).await;
    let f = f.restart().await;
    broadcaster(&f, "old").await.call_ok(from(1)).await;
    assert_eq!(moved_to(&broadcaster(&f, "old").await.call(from(2)).await), 0);
    f.stop().await;
}

fn commit(offset: &str) -> Command {
    offset_request(request::UPDATE_CONSUMER_OFFSET, Some(offset))
}

pub(super) fn lite_pull(offset: i64, subscription: &str) -> Command {
    let mut request = pull("T", offset, 0, subscription);
    request.ext.set("sysFlag", "20");
    request
}

/// The consumer group had offset 3 in the deleted queue, and the new queue has four messages.
async fn with_recreated_queue() -> (Fixture, Client) {
    let f = Fixture::start().await;
    let mut first = f.client().await;
    for request in [
        put_group_with_reader("G", 0),
        create_topic_request(),
        commit("3"),
        delete_topic_request(),
        create_topic_request(),
    ] {
        first.call_ok(request).await;
    }
    for _ in 0..4 {
        send_and_get_offset(&mut first, "new").await;
    }
    assert_eq!(max_offset(&mut first).await, 4);
    (f, first)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_commit_of_a_lite_pull_consumer_is_ignored_on_any_connection_until_its_commits_drop() {
    let (f, mut client) = with_recreated_queue().await;
    assert_eq!(moved_to(&client.call(lite_pull(3, "*")).await), 0);
    f.wait_until(|f| !f.state.removals.recent.has_unwritten_marks()).await;
    let f = f.restart().await;
    let mut client = f.client().await;
    client.call_ok(lite_pull(0, "*")).await;
    for (committed, stored) in [("3", 0), ("3", 0), ("1", 1), ("3", 3)] {
        client.call_ok(commit(committed)).await;
        assert_eq!(f.state.offsets.get("G", "T", 0), Some(stored));
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lite_pull_consumer_that_was_sent_back_can_reconnect_without_a_commit() {
    let (f, mut client) = with_recreated_queue().await;
    let join = || heartbeat("lite", consumer("G", &[("T", "*", 0)]));
    client.call_ok(join()).await;
    assert_eq!(moved_to(&client.call(lite_pull(3, "*")).await), 0);
    client.call_ok(lite_pull(0, "*")).await;
    let mut client = f.client().await;
    for request in [lite_pull(1, "*"), join(), lite_pull(2, "*")] {
        client.call_ok(request).await;
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lite_broadcaster_has_finished_once_it_has_committed_the_last_message_that_it_got() {
    use crate::BroadcastProgress::{Behind, Finished, Unproven};
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(create_topic_request()).await;
    for tag in ["a", "b"] {
        let header = SendHeader { properties: format!("TAGS\u{1}{tag}").into(), ..send_header("T") };
        client.call_ok(Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(tag)).await;
    }
    assert_eq!(max_offset(&mut client).await, 2);
    let read_only = [Arc::new(Topic { perm: 4, ..(*f.state.topics.get("T").unwrap()).clone() })];
    let name = &f.broker.context.config.broker_name;
    for (start, committed, expected) in [(0, 0, Behind), (0, 1, Finished), (2, 0, Unproven), (1, 1, Finished)]
    {
        f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").is_empty()).await;
        let mut consumer = broadcaster(&f, "lite").await;
        for offset in [start, 2] {
            consumer.call(lite_pull(offset, "a")).await;
        }
        let queue = format!(r#"{{"brokerName":"{name}","queueId":0,"topic":"T"}}"#);
        let body = format!(
            r#"{{"properties":{{"autoCommit":"true"}},"mqTable":{{{queue}:{{"commitOffset":{committed}}}}}}}"#
        );
        let report = async {
            let request = consumer.next_request().await;
            consumer.reply(&Command::response_to(&request, response::SUCCESS).with_body(body)).await;
        };
        let (progress, ()) = tokio::join!(biased; f.broker.broadcaster_progress(&read_only), report);
        assert_eq!(Vec::from_iter(progress.into_values()), [expected], "{start} {committed}");
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_that_returns_after_another_has_begun_a_recreated_queue_is_sent_back() {
    let (f, mut first) = with_recreated_queue().await;
    for request in [heartbeat("first", consumer("G", &[("T", "*", 0)])), pull("T", 0, 0, "*"), commit("1")] {
        first.call_ok(request).await;
    }
    let mut late = f.client().await;
    late.call_ok(commit("3")).await;
    assert_eq!(moved_to(&late.call(pull("T", 3, 0, "*")).await), 1);
    // At another offset, only the heartbeat tells a late member from one that has reconnected.
    for (id, next) in [("late", 1), ("first", 4)] {
        let mut member = f.client().await;
        for request in [pull("T", 2, 0, "*"), commit("4"), heartbeat(id, consumer("G", &[("T", "*", 0)]))] {
            member.call_ok(request).await;
        }
        assert_eq!(
            member.call(pull("T", 4, 0, "*")).await.ext.get_i64("nextBeginOffset").unwrap(),
            Some(next)
        );
    }
    first.call_ok(commit("3")).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(3));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn late_member_of_a_stopped_group_cannot_commit_past_new_messages_but_a_tool_can() {
    use raftmq_remoting::command::language::JAVA;
    let (f, mut first) = with_recreated_queue().await;
    for request in [heartbeat("first", consumer("G", &[("T", "*", 0)])), pull("T", 0, 0, "*"), commit("1")] {
        first.call_ok(request).await;
    }
    drop(first);
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").is_empty()).await;
    let of_java = |offset| Command { language: JAVA, ..commit(offset) };
    let mut late = f.client().await;
    late.call_ok(pull("T", 2, 0, "*")).await;
    late.write([of_java("4").oneway()]).await;
    let mut forwarded = of_java("4");
    forwarded.ext.set(raftmq_remoting::signature::ONE_WAY_FIELD, "true");
    f.client().await.call_ok(forwarded).await;
    // These are the answers of a push consumer, of a lite pull consumer, and of a member that cannot reach the client.
    for (report, code) in [
        (response::SUCCESS, response::SUCCESS),
        (response::REQUEST_CODE_NOT_SUPPORTED, response::SUCCESS),
        (response::SYSTEM_ERROR, response::SYSTEM_ERROR),
    ] {
        let mut rust = f.client().await;
        rust.call_ok(pull("T", 2, 0, "*")).await;
        rust.write([commit("2")]).await;
        let question = rust.next_request().await;
        rust.reply(&Command::response_to(&question, report)).await;
        assert_eq!(rust.read_answer().await.code, code);
    }
    late.call_ok(lite_pull(2, "*")).await;
    late.call_ok(commit("2")).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(1));
    f.client().await.call_ok(of_java("4")).await;
    assert_eq!(f.state.offsets.get("G", "T", 0), Some(4));
    f.stop().await;
}
