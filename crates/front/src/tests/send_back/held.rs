//! Tests that no message is lost by the clients that take a refused send-back for a success: Go's, and the old one for C++.

use std::sync::atomic::Ordering;

use raftmq_broker::consume::old_offsets::Requester;
use raftmq_remoting::command::language;
use raftmq_testkit::FakeUsageDisk;

use super::super::full_disk::BlockedSyncDisk;
use super::super::shares::{SharedGroup, account, by};
use super::super::test_cluster::TestCluster;
use super::*;
use crate::limits::KEPT_SEND_BACKS_MAX;
use crate::remoting::forwarding::forward_alone;
use crate::remoting::handlers::send_batch::SendBatch;
use crate::remoting::request_dispatcher::RequestDispatcher;

fn from_go(request: Command) -> Command {
    Command { language: language::GO, version: 317, ..request }
}

fn physical_offset(answer: &Command) -> i64 {
    OffsetMessageId::parse(&SendResponse::decode(answer).unwrap().msg_id).unwrap().physical_offset as i64
}

fn count_retries(broker: &BrokerServer) -> u64 {
    broker.context.replica.store().queue("SCHEDULE_TOPIC_XXXX", 2).map_or(0, |queue| queue.max_offset())
}

/// Counts the requests that `broker` has given up.
fn count_refusals(broker: &BrokerServer) -> u64 {
    broker.context.stats.refusals(false).iter().map(|(_, count)| count).sum()
}

/// Fails if the broker has answered anything since the client's last call.
async fn assert_no_answer(client: &mut Client) {
    const UNKNOWN_CODE: i32 = 9999;
    client.call(Command::request(UNKNOWN_CODE, Ext::new())).await;
}

/// Fails unless `broker` gives up the request of a Go client without answering it.
async fn assert_dropped(broker: &BrokerServer, request: Command) {
    let mut client = Client::connect(broker.address).await;
    let before = count_refusals(broker);
    client.write([from_go(request)]).await;
    wait_until(|| count_refusals(broker) > before).await;
    assert_no_answer(&mut client).await;
}

/// Fails unless a client other than Go's gets a refusal with this code, and Go's gets nothing.
async fn assert_refused_except_to_go(broker: &BrokerServer, request: Command, code: i32) {
    let answer = Client::connect(broker.address).await.call(request.clone()).await;
    assert_eq!(answer.code, code, "{:?}", answer.remark);
    assert_dropped(broker, request).await;
}

/// Stores a message and its first retry, so that the retry topic exists. Returns a send-back of that message.
async fn store_first_retry(leader: &BrokerServer) -> Command {
    store_group(&leader.context.broker, SubscriptionGroup::new(CONSUMER_GROUP)).await.unwrap();
    let mut client = Client::connect(leader.address).await;
    let request = send_back(physical_offset(&client.call_ok(send("T", "fails")).await), 0);
    client.call_ok(from_go(request.clone())).await;
    wait_until(|| count_retries(leader) == 1).await;
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_on_full_disk_is_dropped_and_never_applied() {
    let disk = FakeUsageDisk::default();
    let cluster = TestCluster::start_in_worlds(&[], |_| disk.world()).await;
    let at = cluster.leader().await;
    let ((leader, group), (follower, _)) = (&cluster.members[at], &cluster.members[(at + 1) % 3]);
    let request = store_first_retry(leader).await;

    disk.set_free_bytes(0);
    wait_until(|| group.check_disk_space().is_err()).await;
    for broker in [leader, follower] {
        assert_refused_except_to_go(broker, request.clone(), response::SERVICE_NOT_AVAILABLE).await;
    }

    disk.set_free_bytes(1 << 40);
    wait_until(|| group.check_disk_space().is_ok()).await;
    for broker in [leader, follower] {
        Client::connect(broker.address).await.call_ok(from_go(request.clone())).await;
    }
    // A leader steps down if its full followers lack its last entry, and then need not have the retries yet.
    let leader = &cluster.members[cluster.leader().await].0;
    assert!(leader.context.replica.wait_until_visible().await);
    assert_eq!(count_retries(leader), 3, "the dropped requests have stored nothing");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_outlasts_a_change_of_leader_and_is_dropped_without_one() {
    let mut cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let request = store_first_retry(&cluster.members[at].0).await;
    let mut client = cluster.client(at).await;
    client.call_ok(from_go(request.clone())).await;
    cluster.transfer_leadership().await;
    client.call_ok(from_go(request.clone())).await;

    cluster.stop_majority().await;
    let broker = &cluster.members[0].0;
    assert_refused_except_to_go(broker, request.clone(), response::SERVICE_NOT_AVAILABLE).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_is_dropped_if_the_leader_is_lost_with_it() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let (leader, follower) = (&cluster.members[at].0, &cluster.members[(at + 1) % 3].0);
    let request = store_first_retry(leader).await;
    // The follower's connection to the leader is replaced by one that ends after the request.
    let network = World::system().network;
    let listener = network.listen(free_address()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (near, far) = tokio::join!(network.connect(&address), listener.accept());
    let (mux, _reader) = follower.context.process.open_mux(near.unwrap());
    let (writing, closing, mut far) = (mux.clone(), mux.clone(), far.unwrap().0);
    tokio::spawn(async move { writing.write_loop().await });
    let losing = tokio::spawn(async move {
        let mut received = Vec::new();
        while !String::from_utf8_lossy(&received).contains("delayLevel") {
            assert!(far.read_buf(&mut received).await.unwrap() > 0);
        }
        closing.close();
    });
    follower.context.mux_sessions.set_session(at as u64 + 1, Some(mux));

    assert_dropped(follower, request).await;
    losing.await.unwrap();
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_is_dropped_after_a_permanent_error() {
    let group = SharedGroup::start(Limits::default()).await;
    let mut client = Client::connect(group.leader.address).await;
    let valid = send_back(physical_offset(&client.call_ok(by("bob", send("T", "fails"))).await), 0);
    let mut of_invalid_group = valid.clone();
    of_invalid_group.ext.set("group", "no such group");
    let without_header = Command::request(request::CONSUMER_SEND_MSG_BACK, Ext::new());
    for broker in [&group.leader, &group.follower] {
        for request in [
            by("mallory", valid.clone()),
            by("alice", send_back(1, 0)),
            by("alice", of_invalid_group.clone()),
            by("alice", without_header.clone()),
        ] {
            let code = Client::connect(broker.address).await.call(request.clone()).await.code;
            assert!(![response::SUCCESS, response::SERVICE_NOT_AVAILABLE].contains(&code), "{request:?}");
            assert_dropped(broker, request).await;
        }
    }
    group.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_beyond_a_share_is_held_without_delaying_other_requests() {
    let group = SharedGroup::start(Limits::default()).await;
    let mut client = Client::connect(group.leader.address).await;
    let offset = physical_offset(&client.call_ok(by("bob", send("T", "fails"))).await);
    let request = by("alice", send_back(offset, 0));
    client.call_ok(by("bob", send_back(offset, 0))).await;
    let queue = [("topic", "T"), ("queueId", "0")].into_iter().collect();
    let query = by("alice", Command::request(request::GET_MAX_OFFSET, queue));
    let failed_attempts = || group.leader.stats().totals.put_failed;
    for broker in [&group.leader, &group.follower] {
        let claim =
            account(&group.leader, "alice").claim(Budget::InFlight, Limits::default().bytes_in_flight + 1);
        assert_refused_except_to_go(broker, request.clone(), response::SERVICE_NOT_AVAILABLE).await;

        let mut client = Client::connect(broker.address).await;
        let before = failed_attempts();
        client.write([from_go(request.clone())]).await;
        wait_until(|| failed_attempts() > before).await;
        client.call_ok(query.clone()).await;
        drop(claim);
        assert_eq!(client.read_answer().await.code, response::SUCCESS);
    }
    group.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_is_dropped_by_an_overloaded_or_stopping_broker() {
    let dir = tempfile::tempdir().unwrap();
    let disk = BlockedSyncDisk::default();
    let (broker, group) = disk.start_broker(dir.path()).await;
    let request = store_first_retry(&broker).await;

    disk.0.store(true, Ordering::Relaxed);
    let mut waiting = Client::connect(broker.address).await;
    waiting.write([request.clone()]).await;
    let busy_after = broker.context.broker.settings().busy_after;
    wait_until(|| broker.context.open_sends.oldest_age().is_some_and(|age| age > busy_after)).await;
    assert_refused_except_to_go(&broker, request.clone(), response::SERVICE_NOT_AVAILABLE).await;
    disk.0.store(false, Ordering::Relaxed);
    assert_eq!(waiting.read_answer().await.code, response::SUCCESS);

    let mut client = Client::connect(broker.address).await;
    assert_no_answer(&mut client).await;
    let before = count_refusals(&broker);
    broker.context.replica.stop();
    // Other clients of this version are told to reconnect.
    client.write([Command { version: 493, ..from_go(request) }]).await;
    wait_until(|| count_refusals(&broker) > before).await;
    assert_no_answer(&mut client).await;
    broker.shutdown().await;
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refusal_by_the_log_goes_to_the_holder_and_not_to_the_client() {
    let disk = FakeUsageDisk::default();
    let cluster = TestCluster::start_in_worlds(&[], |_| disk.world()).await;
    let (leader, group) = &cluster.members[cluster.leader().await];
    let request = store_first_retry(leader).await;
    let mut client = Client::connect(leader.address).await;
    assert_no_answer(&mut client).await;
    let peer = client.stream.local_addr().unwrap();
    let channel = leader.context.connections.all().into_iter().find(|channel| channel.peer == peer).unwrap();
    let mut dispatcher = RequestDispatcher::new(leader.context.clone(), channel, forward_alone);
    let mut sends = SendBatch::default();
    dispatcher.handle(&Command { opaque: 70, ..from_go(request.clone()) }, &mut sends).await.unwrap();
    let held_refusal = sends.take_held_refusal().unwrap();
    dispatcher.handle(&Command { opaque: 71, ..request }, &mut sends).await.unwrap();

    disk.set_free_bytes(0);
    wait_until(|| group.check_disk_space().is_err()).await;
    dispatcher.finish(&mut sends);
    let answer = client.read_answer().await;
    assert_eq!((answer.opaque, answer.code), (71, response::SERVICE_NOT_AVAILABLE));
    assert_eq!(held_refusal.await.unwrap().code, answer.code);
    assert_no_answer(&mut client).await;
    cluster.stop().await;
}

fn from_cpp(version: i32, request: Command) -> Command {
    Command { language: language::CPP, version, ..request }
}

fn count_kept(broker: &BrokerServer) -> usize {
    KEPT_SEND_BACKS_MAX - broker.context.process.kept_send_backs.available_permits()
}

/// Fails unless `broker` closes the connection of an old C++ client without answering this request.
async fn assert_disconnected(broker: &BrokerServer, request: Command) {
    let mut client = Client::connect(broker.address).await;
    client.write([from_cpp(63, request)]).await;
    assert!(client.read().await.is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_send_back_of_old_cpp_client_is_deferred_or_ends_its_connection() {
    let group = SharedGroup::start(Limits::default()).await;
    let SharedGroup { leader, follower, .. } = &group;
    let mut client = Client::connect(leader.address).await;
    let offset = physical_offset(&client.call_ok(by("bob", send("T", "fails"))).await);
    client.call_ok(by("bob", send_back(offset, 0))).await;
    wait_until(|| count_retries(leader) == 1).await;
    let request = by("alice", send_back(offset, 0));

    let _claim = account(leader, "alice").claim(Budget::InFlight, Limits::default().bytes_in_flight + 1);
    for broker in [leader, follower] {
        let mut client = Client::connect(broker.address).await;
        let newer = client.call(from_cpp(333, request.clone())).await;
        assert_eq!(newer.code, response::SERVICE_NOT_AVAILABLE, "this client keeps the message");
        client.call_ok(from_cpp(63, request.clone())).await;
        assert_eq!(leader.state().deferred.count_of(CONSUMER_GROUP), 1);
        assert_disconnected(broker, by("bob", send_back(1, 0))).await;
        assert_disconnected(broker, by("mallory", send_back(offset, 0))).await;
    }
    group.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn send_back_of_old_cpp_client_waits_for_a_leader_after_the_client_has_gone() {
    let mut cluster = TestCluster::start().await;
    let request = store_first_retry(&cluster.members[cluster.leader().await].0).await;
    cluster.stop_majority().await;
    let broker = &cluster.members[0].0;
    Client::connect(broker.address).await.write([from_cpp(63, request.clone())]).await;
    wait_until(|| count_kept(broker) == 1).await;

    // A request beyond the limit is given up at the usual deadline, which has then passed for the kept one too.
    let permits = broker.context.process.kept_send_backs.clone();
    let _others = permits.acquire_many_owned(KEPT_SEND_BACKS_MAX as u32 - 1).await.unwrap();
    assert_disconnected(broker, request).await;
    assert_eq!(count_kept(broker), KEPT_SEND_BACKS_MAX);
    cluster.stop().await;
}

/// Pulls as a push consumer that has finished everything before `offset`. Returns the answer's code and the next offset.
async fn pull_and_commit(client: &mut Client, version: i32, offset: i64) -> (i32, i64) {
    let mut request = from_cpp(version, pull("T", offset, 0, "*"));
    request.ext.set("sysFlag", "5").set("commitOffset", &offset.to_string());
    let answer = client.call(request).await;
    (answer.code, PullResponse::decode(&answer).unwrap().next_begin_offset)
}

async fn commit_as_old_cpp(client: &mut Client, offset: &str) {
    let fields =
        [("consumerGroup", CONSUMER_GROUP), ("topic", "T"), ("queueId", "0"), ("commitOffset", offset)];
    let request = Command::request(request::UPDATE_CONSUMER_OFFSET, fields.into_iter().collect());
    client.call_ok(from_cpp(63, request)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cpp_consumer_goes_back_to_the_stored_offset_on_a_new_connection_or_leader() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let stored = |at: usize| cluster.members[at].0.context.broker.offsets().get(CONSUMER_GROUP, "T", 0);
    let mut client = start_old_cpp_consumer(&cluster, at).await;
    commit_as_old_cpp(&mut client, "1").await;
    assert_eq!(stored(at), Some(1));

    for (member, offset) in [(at, 1), ((at + 1) % 3, 2)] {
        client = cluster.client(member).await;
        commit_as_old_cpp(&mut client, "5").await;
        assert_eq!(pull_and_commit(&mut client, 63, 5).await, (response::PULL_RETRY_IMMEDIATELY, offset));
        assert_eq!(stored(at), Some(offset as u64));
        assert_eq!(pull_and_commit(&mut client, 63, offset).await, (response::PULL_RETRY_IMMEDIATELY, 5));
        assert_eq!(
            cluster.members[at].0.state().deferred.count_of(CONSUMER_GROUP),
            4,
            "they come as retries"
        );
        commit_as_old_cpp(&mut client, "5").await;
        assert_eq!(stored(at), Some(offset as u64));
        assert_eq!(client.call(from_cpp(63, pull("T", 5, 0, "*"))).await.code, response::PULL_NOT_FOUND);
        commit_as_old_cpp(&mut client, &(offset + 1).to_string()).await;
    }

    let mut newer = cluster.transfer_leadership().await;
    assert_eq!(pull_and_commit(&mut client, 63, 5).await, (response::PULL_RETRY_IMMEDIATELY, 3));
    assert_eq!(pull_and_commit(&mut newer, 333, 4).await, (response::SUCCESS, 5));

    // The consumer still works on its first deliveries, but another failover must not repeat them a second time.
    let at = cluster.leader().await;
    assert_eq!(pull_and_commit(&mut client, 63, 3).await, (response::PULL_RETRY_IMMEDIATELY, 5));
    let mut caught_up = from_cpp(63, pull("T", 5, 0, "*"));
    caught_up.ext.set("sysFlag", "5").set("commitOffset", "3");
    client.call(caught_up).await;
    commit_as_old_cpp(&mut client, "3").await;
    commit_as_old_cpp(&mut cluster.client(at).await, "3").await;
    assert_eq!(stored(at), Some(5));
    assert!(
        !cluster.members[at].0.context.broker.has_only_unmatched_deferred(CONSUMER_GROUP),
        "it has not registered yet"
    );
    cluster.stop().await;
}

/// Returns the connection over which an old C++ consumer has pulled the first five messages of a queue.
async fn start_old_cpp_consumer(cluster: &TestCluster, at: usize) -> Client {
    let mut client = cluster.client(at).await;
    for _ in 0..5 {
        client.call_ok(send("T", "x")).await;
    }
    assert!(cluster.members[at].0.context.replica.wait_until_visible().await);
    assert_eq!(pull_and_commit(&mut client, 63, 0).await, (response::SUCCESS, 5));
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_of_old_cpp_consumer_is_in_the_log_before_it_gets_a_message() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let _client = start_old_cpp_consumer(&cluster, at).await;
    assert_eq!(cluster.members[at].0.state().offsets.get(CONSUMER_GROUP, "T", 0), Some(0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cpp_consumer_goes_back_once_when_it_returns_to_an_earlier_connection() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let mut client = start_old_cpp_consumer(&cluster, at).await;
    commit_as_old_cpp(&mut client, "5").await;
    client.call_ok(send("T", "dropped")).await;
    assert!(cluster.members[at].0.context.replica.wait_until_visible().await);

    let mut through_follower = cluster.client((at + 1) % 3).await;
    assert_eq!(pull_and_commit(&mut through_follower, 63, 5).await, (response::SUCCESS, 6));
    commit_as_old_cpp(&mut client, "6").await;
    assert_eq!(pull_and_commit(&mut client, 63, 6).await, (response::PULL_RETRY_IMMEDIATELY, 5));
    assert_eq!(pull_and_commit(&mut client, 63, 5).await, (response::PULL_RETRY_IMMEDIATELY, 6));

    // The connections could also belong to two consumers, which must not keep sending each other back.
    for next in 7..10 {
        client.call_ok(send("T", "x")).await;
        assert!(cluster.members[at].0.context.replica.wait_until_visible().await);
        let mut ahead = from_cpp(63, pull("T", next - 1, 0, "*"));
        ahead.ext.set("sysFlag", "5").set("commitOffset", "5");
        through_follower.call_ok(ahead.clone()).await;
        client.call_ok(ahead).await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cpp_consumer_goes_back_when_a_former_leader_leads_again() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let mut client = start_old_cpp_consumer(&cluster, at).await;

    // Meanwhile the consumer reads from the other leader, and drops a failed message there.
    cluster.transfer_leadership().await;
    cluster.move_leadership_to(at).await;
    commit_as_old_cpp(&mut client, "5").await;
    assert_eq!(pull_and_commit(&mut client, 63, 5).await, (response::PULL_RETRY_IMMEDIATELY, 0));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_message_of_old_cpp_client_is_in_the_log_although_the_disk_is_full() {
    let disk = FakeUsageDisk::default();
    let cluster = TestCluster::start_in_worlds(&[], |_| disk.world()).await;
    let at = cluster.leader().await;
    let ((leader, group), (follower, _)) = (&cluster.members[at], &cluster.members[(at + 1) % 3]);
    let mut client = Client::connect(leader.address).await;
    let first = store_first_retry(leader).await;
    let second = send_back(physical_offset(&client.call_ok(send("T", "fails too")).await), 0);
    assert!(leader.context.replica.wait_until_visible().await);

    disk.set_free_bytes(3 << 20);
    wait_until(|| group.check_disk_space().is_err()).await;
    for (broker, request) in [(leader, first), (follower, second)] {
        let mut client = Client::connect(broker.address).await;
        assert_eq!(client.call(from_cpp(333, request.clone())).await.code, response::SERVICE_NOT_AVAILABLE);
        client.call_ok(from_cpp(63, request)).await;
    }
    wait_until(|| follower.state().deferred.count_of(CONSUMER_GROUP) == 2).await;

    disk.set_free_bytes(1 << 40);
    let retries = format!("%RETRY%{CONSUMER_GROUP}");
    let subscriptions = consumer(CONSUMER_GROUP, &[("T", "*", 1), (&retries, "*", 1)]);
    wait_until(|| group.check_disk_space().is_ok()).await;
    assert_eq!(client.call_for_code(heartbeat("c", subscriptions)).await, response::SUCCESS);
    wait_until(|| leader.context.broker.queues().offset_bounds(&retries, 0).1 >= 2).await;
    wait_until(|| leader.state().deferred.count_of(CONSUMER_GROUP) == 0).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cpp_consumer_gets_a_start_to_go_back_to_and_the_member_from_which_it_pulls_as_its_store_host() {
    let cluster = TestCluster::start().await;
    let mut producer = cluster.client(cluster.leader().await).await;
    producer.call_ok(send("T", "x")).await;
    let mut client = cluster.transfer_leadership().await;
    let at = cluster.leader().await;
    let context = &cluster.members[at].0.context;
    client.call_ok(send("T", "y")).await;
    assert!(context.replica.wait_until_visible().await);
    let registration = heartbeat("c", consumer(CONSUMER_GROUP, &[("T", "*", 1)]));
    assert_eq!(client.call_for_code(registration).await, response::SUCCESS);

    let store_hosts = async |member: usize, version: i32| {
        let answer = cluster.client(member).await.call_ok(from_cpp(version, pull("T", 0, 0, "*"))).await;
        RecordIter::new(&answer.body).map(|record| record.unwrap().store_host()).collect::<Vec<_>>()
    };
    let stored = store_hosts((at + 1) % 3, 333).await;
    assert!(stored[0] != stored[1] && stored[1] == context.config.store_host, "{stored:?}");
    assert_eq!(context.broker.offsets().get(CONSUMER_GROUP, "T", 0), None);
    for (member, (broker, _)) in cluster.members.iter().enumerate() {
        assert_eq!(store_hosts(member, 63).await, [broker.context.config.store_host; 2]);
    }
    assert_eq!(context.broker.offsets().get(CONSUMER_GROUP, "T", 0), Some(0));

    let mut orderly = cluster.client(at).await;
    orderly.call_ok(groups::lock(request::LOCK_BATCH_MQ, "c")).await;
    let answer = orderly.call_ok(from_go(pull("T", 0, 0, "*"))).await;
    assert_eq!(
        RecordIter::new(&answer.body).next().unwrap().unwrap().store_host(),
        context.config.store_host
    );
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_of_a_dead_letter_names_the_topic_to_which_a_go_consumer_has_subscribed() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let offset = f.send_compressed(&mut client).await;
    client.call_ok(send_back(offset, -1)).await;
    let request = send_back(f.wait_for_records("%DLQ%G", 0, 1).await.view().physical_offset(), 18);
    for (count, request, expected) in [(1, request.clone(), "T"), (2, from_go(request), "%DLQ%G")] {
        client.call_ok(request).await;
        let retry = f.wait_for_records("SCHEDULE_TOPIC_XXXX", 17, count).await;
        assert_eq!(retry.property("RETRY_TOPIC").as_deref(), Some(expected));
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cpp_consumer_goes_back_when_a_second_connection_for_its_send_backs_begins_or_ends() {
    let cluster = TestCluster::start().await;
    let at = cluster.leader().await;
    let leader = &cluster.members[at].0;
    let request = from_cpp(63, store_first_retry(leader).await);
    for member in [at, (at + 1) % 3] {
        let mut pulling = cluster.client(member).await;
        let began_ms = leader.context.process.uptime_ms();
        assert_eq!(pull_and_commit(&mut pulling, 63, 0).await, (response::SUCCESS, 1));
        pulling.call_ok(request.clone()).await;
        assert_eq!(pull_and_commit(&mut pulling, 63, 1).await, (response::PULL_NOT_FOUND, 1));

        let mut second = cluster.client(member).await;
        second.call_ok(request.clone()).await;
        // On a stalled machine, the commit above is too old to be undone.
        if leader.context.process.uptime_ms() > began_ms + 4000 {
            leader.context.broker.commit_offset(Requester::Anyone, 0, CONSUMER_GROUP, "T", 0, 0).unwrap();
        }
        assert_eq!(pull_and_commit(&mut pulling, 63, 1).await, (response::PULL_RETRY_IMMEDIATELY, 0));
        assert_eq!(pull_and_commit(&mut pulling, 63, 0).await, (response::PULL_RETRY_IMMEDIATELY, 1));
        assert_eq!(leader.state().deferred.count_of(CONSUMER_GROUP), 1);

        let peer = second.stream.local_addr().unwrap();
        drop(second);
        wait_until(|| leader.context.connections.all().iter().all(|channel| channel.peer != peer)).await;
        assert_eq!(pull_and_commit(&mut pulling, 63, 1).await, (response::PULL_RETRY_IMMEDIATELY, 0));
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_cpp_consumer_with_two_connections_gets_the_queues_of_both() {
    let fixture = Fixture::start().await;
    let mut connections = [fixture.client().await, fixture.client().await];
    for client in &mut connections {
        client.call_ok(from_cpp(63, heartbeat("7@host", consumer(CONSUMER_GROUP, &[("T", "*", 1)])))).await;
    }
    let query = Command::request(
        request::GET_CONSUMER_LIST_BY_GROUP,
        [("consumerGroup", CONSUMER_GROUP)].into_iter().collect(),
    );
    let answer = connections[0].call_ok(from_cpp(63, query)).await;
    assert_eq!(String::from_utf8_lossy(&answer.body).matches("7@host").count(), 1);
    fixture.stop().await;
}
