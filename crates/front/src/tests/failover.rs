//! Tests of queue locks, consumer offsets and waiting requests while a Raft group changes its leader or has none.

use raftmq_broker::state::{Topic, TopicCommand, Topics};
use raftmq_remoting::body::{QueueData, TopicRouteData};

use super::groups::count_locked_queues;
use super::test_cluster::TestCluster;
use super::*;
use crate::limits::CONCURRENT_LOOKUPS_MAX;

/// Returns a request to lock or unlock, depending on `code`, the queues of topic T with these ids.
fn lock_request(code: i32, client: &str, queues: std::ops::Range<i32>) -> Command {
    let queue = |queue_id| MessageQueue { broker_name: "broker-a".into(), queue_id, topic: "T".into() };
    let body = LockBatchRequest {
        client_id: client.into(),
        consumer_group: "G".into(),
        mq_set: queues.map(queue).collect(),
        only_this_broker: client == "a",
    };
    Command::request(code, Ext::new()).with_body(fastjson::to_vec(&body).unwrap())
}

/// Requests locks on `queues` for the client `id`, and returns the ids of the queues that were granted.
async fn lock(client: &mut Client, id: &str, queues: std::ops::Range<i32>) -> Vec<i32> {
    let answer = client.call_ok(lock_request(request::LOCK_BATCH_MQ, id, queues)).await;
    let held: LockBatchResponse = fastjson::parse(&answer.body).unwrap();
    held.lock_ok_mq_set.iter().map(|queue| queue.queue_id).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_queue_gets_two_owners_while_leadership_moves() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.client(cluster.leader().await).await;
    client.call_ok(send("T", "zero")).await;
    assert_eq!(lock(&mut client, "a", 0..2).await, [0, 1]);
    let until = |leader: usize| {
        let locks = cluster.members[leader].0.state().locks.of_group("G");
        locks.iter().map(|lock| lock.until_ms).max()
    };
    for _ in 0..3 {
        let before = until(cluster.leader().await);
        let mut client = cluster.transfer_leadership().await;
        assert_eq!(lock(&mut client, "b", 0..3).await, [2], "b gets what nobody holds");
        assert_eq!(lock(&mut client, "a", 0..3).await, [0, 1], "a renews what it holds");
        assert!(until(cluster.leader().await) >= before, "a renewal never shortens a lock");
        client.call_ok(lock_request(request::UNLOCK_BATCH_MQ, "a", 0..3)).await;
        assert_eq!(
            lock(&mut client, "c", 0..3).await,
            [0, 1],
            "only the queues that a has released are free"
        );
        client.call_ok(lock_request(request::UNLOCK_BATCH_MQ, "c", 0..3)).await;
        client.call_ok(lock_request(request::UNLOCK_BATCH_MQ, "b", 0..3)).await;
        assert_eq!(lock(&mut client, "a", 0..2).await, [0, 1]);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_of_thousands_of_queues_locks_them_with_one_request() {
    const TOPICS: [&str; 3] = ["T", "U", "V"];
    let f = Fixture::start().await;
    for topic in TOPICS {
        let put = TopicCommand::Put(Topic::new(topic, 1000, 6));
        f.broker.context.replica.change_table::<Topics>(&put).await.unwrap();
    }
    let queue = |topic: &str, queue_id| MessageQueue {
        broker_name: "broker-a".into(),
        queue_id,
        topic: topic.into(),
    };
    let request = |client: &str| {
        let body = LockBatchRequest {
            client_id: client.into(),
            consumer_group: "G".into(),
            mq_set: TOPICS.iter().flat_map(|topic| (0..1000).map(move |id| queue(topic, id))).collect(),
            only_this_broker: false,
        };
        fastjson::to_vec(&body).unwrap()
    };
    let mut client = f.client().await;
    for (code, id, count) in [
        (request::LOCK_BATCH_MQ, "a", 3000),
        (request::LOCK_BATCH_MQ, "b", 0),
        (request::UNLOCK_BATCH_MQ, "a", 0),
        (request::LOCK_BATCH_MQ, "b", 3000),
    ] {
        let answer = client.call_ok(Command::request(code, Ext::new()).with_body(request(id))).await;
        assert_eq!(
            if answer.body.is_empty() { 0 } else { count_locked_queues(&answer) },
            count,
            "{code} of {id}"
        );
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn committed_offset_and_reset_survive_leadership_transfers() {
    let cluster = TestCluster::start().await;
    let mut client = cluster.client(cluster.leader().await).await;
    for _ in 0..9 {
        client.call_ok(send("T", "x")).await;
    }
    // The pull creates the consumer group.
    client.call_ok(pull("T", 0, 5000, "*")).await;
    let request = |code: i32, more: &[(&str, &str)]| {
        let fields = [("consumerGroup", "G"), ("group", "G"), ("topic", "T"), ("queueId", "0")];
        Command::request(code, fields.into_iter().chain(more.iter().copied()).collect())
    };
    for offset in 1..6 {
        let text = offset.to_string();
        client.call_ok(request(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", &text)])).await;
        client = cluster.transfer_leadership().await;
        let answer = client.call_ok(request(request::QUERY_CONSUMER_OFFSET, &[])).await;
        assert_eq!(answer.ext.get_i64("offset"), Ok(Some(offset)));
    }
    let reset = [("timestamp", "0"), ("offset", "2"), ("isForce", "true")];
    client.call_ok(request(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset)).await;
    client = cluster.transfer_leadership().await;
    client.call_ok(request(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", "8")])).await;
    let answer = client.call_ok(request(request::QUERY_CONSUMER_OFFSET, &[])).await;
    assert_eq!(answer.ext.get_i64("offset"), Ok(Some(2)), "the reset remains until a pull applies it");
    let reset_reply = client.call(pull("T", 8, 0, "*")).await;
    let next = PullResponse::decode(&reset_reply).unwrap().next_begin_offset;
    assert_eq!((reset_reply.code, next), (response::PULL_OFFSET_MOVED, 2));
    let found = client.call_ok(pull("T", 2, 0, "*")).await;
    assert_eq!(message_bodies(&found.body).len(), 7);
    client.call_ok(request(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", "3")])).await;
    client = cluster.transfer_leadership().await;
    assert_eq!(client.call_ok(pull("T", 8, 0, "*")).await.code, 0, "the client gets the reset only once");
    let answer = client.call_ok(request(request::QUERY_CONSUMER_OFFSET, &[])).await;
    assert_eq!(answer.ext.get_i64("offset"), Ok(Some(3)));
    cluster.stop().await;
}

/// Returns a request about queue 0 of topic T.
fn queue_request(code: i32) -> Command {
    let fields = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0")];
    Command::request(code, fields.into_iter().collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_query_does_not_delay_later_requests() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "zero")).await;
    let lookups = &f.broker.context.process.lookups;
    let all_taken = lookups.acquire_many(CONCURRENT_LOOKUPS_MAX as u32).await.unwrap();
    client
        .write([queue_request(request::QUERY_CONSUMER_OFFSET), queue_request(request::GET_MIN_OFFSET)])
        .await;
    assert_eq!(client.read_answer().await.opaque, client.opaque);
    drop(all_taken);
    let answer = client.read_answer().await;
    assert_eq!((answer.opaque, answer.code), (client.opaque - 1, response::SUCCESS));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offset_query_gets_no_error_while_nobody_leads() {
    let mut cluster = TestCluster::start().await;
    cluster.leader().await;
    cluster.stop_majority().await;
    let mut client = cluster.client(0).await;
    client
        .write([queue_request(request::QUERY_CONSUMER_OFFSET), queue_request(request::GET_MIN_OFFSET)])
        .await;
    let refused = client.read_answer().await;
    assert_eq!((refused.opaque, refused.code), (client.opaque, response::SERVICE_NOT_AVAILABLE));
    cluster.stop().await;
}

/// Starts a name server that lists the topic "Shared" on two broker groups, and every other topic on this group only.
async fn start_name_server() -> FakeServer {
    FakeServer::start_raw(|request| {
        let answer = Command::response_to(&request, 0);
        if request.code != request::GET_ROUTEINFO_BY_TOPIC {
            return Reply::Answer(answer);
        }
        let is_shared = request.ext.get("topic").as_deref() == Some("Shared");
        let brokers = if is_shared { &["broker-a", "broker-b"][..] } else { &["broker-a"] };
        let queues = |name: &&str| QueueData {
            broker_name: (*name).to_owned(),
            perm: 6,
            read_queue_nums: 4,
            write_queue_nums: 4,
            ..Default::default()
        };
        let queue_datas = brokers.iter().map(queues).collect();
        let route = TopicRouteData { queue_datas, ..Default::default() };
        Reply::Answer(answer.with_body(fastjson::to_vec(&route).unwrap()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_waits_longer_for_a_leader_if_no_other_group_takes_it() {
    let name_server = start_name_server().await;
    let mut cluster = TestCluster::start_with_name_servers(&[name_server.addr.to_string()]).await;
    cluster.leader().await;
    cluster.stop_majority().await;
    let mut client = cluster.client(0).await;
    client.write([send("Alone", "x"), send("Shared", "x")]).await;
    for opaque in [client.opaque, client.opaque - 1] {
        let refused = client.read_answer().await;
        assert_eq!((refused.opaque, refused.code), (opaque, response::SERVICE_NOT_AVAILABLE));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_redirects_pull_with_pending_reset_to_leader() {
    let (cluster, leader, follower, mut client) = TestCluster::start_with_reader("G").await;
    let fields = [("group", "G"), ("topic", "T"), ("timestamp", "-1"), ("isForce", "true")];
    let reset = Command::request(request::INVOKE_BROKER_TO_RESET_OFFSET, fields.into_iter().collect());
    client.call_ok(reset).await;
    cluster
        .wait_until(|cluster| {
            cluster.members[follower].0.state().offsets.pending_reset("G", "T", 0).is_some()
        })
        .await;
    cluster.wait_until(|cluster| cluster.members[leader].1.is_in_sync(follower as u64 + 1)).await;
    let next = |answer: &Command| {
        let fields = PullResponse::decode(answer).unwrap();
        (answer.code, fields.next_begin_offset, fields.suggest_which_broker_id)
    };
    let mut reader = cluster.client(follower).await;
    assert_eq!(next(&reader.call(pull("T", 0, 0, "*")).await), (20, 0, 0));
    // A long-polling pull is redirected only after a short wait, so that clients do not bounce between members in a tight loop.
    // The wait shows in the order of the answers: the request after the pull is answered first.
    let other = || Command::request(request::GET_ALL_TOPIC_CONFIG, Ext::new());
    reader.write([pull("T", 0, 20_000, "*"), other()]).await;
    let (first, second) = (reader.read_answer().await, reader.read_answer().await);
    assert!(first.opaque > second.opaque);
    assert_eq!(next(&second), (20, 0, 0));
    assert_eq!(next(&client.call(pull("T", 0, 0, "*")).await), (21, 1, follower as i64 + 1));
    assert_eq!(next(&reader.call(pull("T", 1, 0, "*")).await), (20, 1, 0));
    assert_eq!(next(&client.call(pull("T", 1, 0, "*")).await).0, 19, "the reset is applied");
    cluster
        .wait_until(|cluster| {
            cluster.members[follower].0.state().offsets.pending_reset("G", "T", 0).is_none()
        })
        .await;
    assert_eq!(next(&reader.call(pull("T", 1, 0, "*")).await).0, 19);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_deleted_by_asking_every_member() {
    let cluster = TestCluster::start().await;
    let leader = cluster.leader().await;
    cluster.client(leader).await.call_ok(send("T", "zero")).await;
    let known = |cluster: &TestCluster| {
        cluster.members.iter().filter(|(broker, _)| broker.state().topics.has("T")).count()
    };
    cluster.wait_until(|cluster| known(cluster) == 3).await;
    let delete = || Command::request(request::DELETE_TOPIC_IN_BROKER, [("topic", "T")].into_iter().collect());
    let follower = |n: usize| (leader + n) % 3;
    cluster.client(follower(1)).await.call_ok(delete()).await;
    assert!(cluster.members[leader].0.state().topics.get("T").is_none(), "the leader has deleted it");
    cluster.client(follower(2)).await.call_ok(delete()).await;
    cluster.client(leader).await.call_ok(delete()).await;
    cluster.wait_until(|cluster| known(cluster) == 0).await;
    cluster.stop().await;
}
