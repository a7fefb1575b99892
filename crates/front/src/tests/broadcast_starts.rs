//! Broadcasting consumers that restart without offsets of their own.

use raftmq_broker::state::{BroadcasterKey, Topic};
use raftmq_remoting::body::{ConsumeType, MessageModel};
use raftmq_remoting::command::language::JAVA;

use super::deletion::{create_topic_request, lite_pull, max_offset, offset_request};
use super::denied_topics::start_secured;
use super::shares::by;
use super::*;

const SCREEN: BroadcasterKey<'_> = BroadcasterKey { group: "G", topic: Some("T"), client_id: "screen" };

async fn with_old_message() -> (Fixture, Client) {
    let f = Fixture::start().await;
    let mut producer = f.client().await;
    store(&mut producer, 1).await;
    (f, producer)
}

async fn store(producer: &mut Client, count: usize) {
    producer.write((0..count).map(|_| send("T", "m"))).await;
    for _ in 0..count {
        assert_eq!(producer.read_answer().await.code, response::SUCCESS);
    }
    max_offset(producer).await;
}

fn join(id: &str, consume_type: ConsumeType) -> Command {
    let data = ConsumerData {
        message_model: MessageModel::Broadcasting,
        consume_type,
        ..consumer("G", &[("T", "*", 0)])
    };
    Command { language: JAVA, version: 475, ..heartbeat(id, data) }
}

/// Leaves the broker's requests for reports unanswered.
async fn call(client: &mut Client, request: Command) -> Command {
    client.write([request]).await;
    client.read_answer().await
}

/// Pulls at the end, and returns the offset at which the consumer goes on, or `None` if it has to wait.
async fn begin(f: &Fixture, client: &mut Client) -> Option<i64> {
    let end =
        call(client, offset_request(request::GET_MAX_OFFSET, None)).await.ext.get_i64("offset").unwrap()?;
    let answer = call(client, lite_pull(end, "*")).await;
    f.broker.context.broker.store_broadcast_starts().await.unwrap();
    answer.ext.get_i64("nextBeginOffset").unwrap()
}

async fn restarted(f: &Fixture, kind: ConsumeType) -> Client {
    f.wait_until(|f| f.broker.context.broker.clients().consumer_ids("G").is_empty()).await;
    let mut client = f.client().await;
    call(&mut client, join("screen", kind)).await;
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lite_pull_consumer_keeps_the_end_that_it_chose_before_its_heartbeat_and_then_its_seek() {
    let (f, mut producer) = with_old_message().await;
    for _ in 0..2 {
        assert_eq!(begin(&f, &mut f.client().await).await, Some(1), "it stops before its heartbeat");
        store(&mut producer, 1).await;
    }
    let closed = [Arc::new(Topic { perm: 4, ..(*f.state.topics.get("T").unwrap()).clone() })];
    let id = f.broker.context.broker.known_broadcasters(&closed)[0].key().client_id.to_owned();
    assert_eq!(id, format!("127.0.0.1 port {} (unnamed)", BroadcasterKey::peer_of(&id).unwrap().port()));
    let mut clustering = f.client().await;
    call(&mut clustering, heartbeat("member", consumer("G", &[]))).await;
    assert!(f.broker.context.broker.known_broadcasters(&closed).is_empty());
    drop(clustering);
    assert_eq!(begin(&f, &mut restarted(&f, ConsumeType::Actively).await).await, Some(1));
    assert_eq!(begin(&f, &mut f.client().await).await, None, "a second consumer has to say who it is");
    store(&mut producer, 1).await;
    let f = f.restart().await;
    let mut second = f.client().await;
    call(&mut second, join("second", ConsumeType::Actively)).await;
    assert_eq!(begin(&f, &mut second).await, Some(1), "it may be the one that stopped first");
    drop(second);
    let mut client = restarted(&f, ConsumeType::Actively).await;
    assert_eq!(begin(&f, &mut client).await, Some(1));
    for code in [request::GET_MIN_OFFSET, request::GET_MAX_OFFSET] {
        call(&mut client, offset_request(code, None)).await;
    }
    call(&mut client, lite_pull(0, "*")).await;
    f.wait_until(|f| f.state.broadcast_places.offset(SCREEN, 0) == Some(0)).await;
    let f = f.restart().await;
    assert_eq!(begin(&f, &mut restarted(&f, ConsumeType::Actively).await).await, Some(0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn push_consumer_keeps_its_start_until_it_has_had_time_to_save_an_offset() {
    let (f, mut producer) = with_old_message().await;
    for (start, pulled, has_committed) in [(1, 1, true), (1, 2, false), (1, 2, true), (4, 4, true)] {
        let mut client = restarted(&f, ConsumeType::Passively).await;
        assert_eq!(begin(&f, &mut client).await, Some(start));
        call(&mut client, pull("T", pulled, 0, "*")).await;
        // The broker's own round can come between two of these, and begins the time anew.
        for seconds in [0, 60, 120, 180] {
            let now = tokio::time::Instant::now() + Duration::from_secs(seconds);
            let mut reports = f.broker.context.broker.forgetful_consumers();
            for report in &mut reports {
                report.reports_commits = true;
                report.offsets.extend(has_committed.then(|| (("T".to_owned(), 0), 2)));
            }
            f.broker.context.broker.store_places(reports, now).await.unwrap();
        }
        store(&mut producer, 1).await;
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_that_commits_by_hand_is_owed_all_uncommitted_messages_of_a_closed_queue() {
    let (f, mut producer) = with_old_message().await;
    let mut client = restarted(&f, ConsumeType::Actively).await;
    assert_eq!(begin(&f, &mut client).await, Some(1));
    store(&mut producer, 2100).await;
    call(&mut client, lite_pull(2101, "*")).await;
    let broker = &f.broker.context.broker;
    // Pulls move only the place of a consumer that may never commit.
    for (uncommitted_since_ms, place) in [(None, 1), (Some(7), 69)] {
        let mut reports = broker.forgetful_consumers();
        reports[0].reports_commits = true;
        reports[0].uncommitted_since_ms = uncommitted_since_ms;
        broker.store_places(reports, tokio::time::Instant::now()).await.unwrap();
        assert_eq!(f.state.broadcast_places.offset(SCREEN, 0), Some(place));
    }
    drop(client);
    let _next_run = restarted(&f, ConsumeType::Actively).await;
    let mut reports = broker.forgetful_consumers();
    reports[0].uncommitted_since_ms = Some(8);
    reports[0].has_resumed = true;
    broker.store_places(reports, tokio::time::Instant::now()).await.unwrap();
    assert_eq!(f.state.broadcast_places.offset(SCREEN, 0), Some(69), "it has committed in another queue");
    let mut close = create_topic_request();
    close.ext.set("perm", "4");
    producer.call_ok(close).await;
    assert_eq!(broker.queues().start_in_closed_queue(SCREEN, 0), Some(1));
    f.stop().await;
}

/// Returns the rounded hours for which each unnamed start is still kept.
fn unnamed_hours(f: &Fixture) -> Vec<i64> {
    let places = f.state.broadcast_places.all();
    let ends = places.iter().filter_map(|place| place.expires_ms);
    ends.map(|end_ms| (end_ms - f.group.clock().now_ms() + 1_800_000) / 3_600_000).collect()
}

/// Answers the broker's next question as Java's lite pull consumer does.
async fn report(client: &mut Client, auto_commit: bool, topic: &str) {
    let question = client.next_request().await;
    let body = serde_json::json!({
        "properties": {
            "messageModel": "BROADCASTING",
            "consumeFromWhere": "CONSUME_FROM_LAST_OFFSET",
            "PROP_CONSUMER_START_TIMESTAMP": "7",
            "autoCommit": auto_commit.to_string(),
        },
        "subscriptionSet": [{"topic": topic, "subString": "*"}],
    });
    client.reply(&Command::response_to(&question, response::SUCCESS).with_body(body.to_string())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_own_connection_takes_an_unnamed_start_away() {
    for registers in [true, false] {
        let (f, mut producer) = with_old_message().await;
        let mut first = f.client().await;
        assert_eq!(begin(&f, &mut first).await, Some(1));
        assert_eq!(unnamed_hours(&f), [720]);
        if registers {
            call(&mut first, join("screen", ConsumeType::Actively)).await;
            f.wait_until(|f| unnamed_hours(f).is_empty()).await;
        }
        drop(first);
        store(&mut producer, 1).await;
        let mut neighbour = f.client().await;
        call(&mut neighbour, join("neighbour", ConsumeType::Actively)).await;
        assert_eq!(begin(&f, &mut neighbour).await, Some(if registers { 2 } else { 1 }));
        assert_eq!(unnamed_hours(&f), if registers { vec![] } else { vec![1] });
        drop(neighbour);

        let mut second_run = f.client().await;
        assert_eq!(begin(&f, &mut second_run).await, None);
        call(&mut second_run, join("screen", ConsumeType::Actively)).await;
        f.broker.context.broker.store_broadcast_starts().await.unwrap();
        assert_eq!(begin(&f, &mut second_run).await, Some(1));
        f.stop().await;
    }
}

/// Starts an unregistered Java consumer at offset 1, and then stores another message.
async fn with_stranger(auto_commit: bool) -> (Fixture, Client) {
    let (f, mut producer) = with_old_message().await;
    let mut client = f.client().await;
    max_offset(&mut client).await;
    client.write([Command { language: JAVA, ..lite_pull(1, "*") }]).await;
    report(&mut client, auto_commit, "T").await;
    f.wait_until(|f| f.state.broadcast_places.all().iter().any(|place| place.clues.started_ms == Some(7)))
        .await;
    store(&mut producer, 1).await;
    (f, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_reserves_an_unnamed_start_for_its_client_id() {
    let (f, mut client) = with_stranger(true).await;
    let fields = [("clientID", "screen"), ("consumerGroup", "G")].into_iter().collect();
    client.write([Command::request(request::UNREGISTER_CLIENT, fields)]).await;
    f.wait_until(|f| f.state.broadcast_places.all()[0].clues.client_id.is_some()).await;
    assert_eq!(f.state.broadcasters.all()[0].key(), SCREEN);
    assert_eq!(
        [None, Some("screen"), Some("other")].map(|id| start_elsewhere(&f, id, 0)),
        [Some(1), Some(1), None]
    );
    let f = f.restart().await;
    let mut neighbour = f.client().await;
    call(&mut neighbour, join("neighbour", ConsumeType::Actively)).await;
    assert_eq!(begin(&f, &mut neighbour).await, Some(2));
    assert_eq!(unnamed_hours(&f), [720]);
    drop(neighbour);
    assert_eq!(begin(&f, &mut restarted(&f, ConsumeType::Actively).await).await, Some(1));
    assert!(unnamed_hours(&f).is_empty());
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unnamed_start_without_auto_commit_holds_for_the_same_run_or_after_a_commit() {
    for (run, has_resumed, start, left) in [(7, false, 1, 0), (8, true, 1, 1), (8, false, 2, 1)] {
        let (f, _) = with_stranger(false).await;
        assert_eq!(unnamed_hours(&f), [1]);
        let mut client = restarted(&f, ConsumeType::Actively).await;
        assert_eq!(begin(&f, &mut client).await, None);
        let broker = &f.broker.context.broker;
        let mut reports = broker.forgetful_consumers();
        reports[0].started_ms = Some(run);
        reports[0].uncommitted_since_ms = Some(run);
        reports[0].has_resumed = has_resumed;
        broker.store_places(reports, tokio::time::Instant::now()).await.unwrap();
        assert_eq!(f.state.broadcast_places.offset(SCREEN, 0), Some(start));
        assert_eq!(unnamed_hours(&f).len(), left);
        f.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_of_a_known_client_is_registered_at_its_first_pull_if_its_user_may_subscribe() {
    let (cluster, leader) = start_secured(|_| ()).await;
    let broker = &leader.context.broker;
    store_topic(broker, Topic::new("T", 1, 6)).await.unwrap();
    let follower = &cluster.members[(cluster.leader().await + 1) % 3].0;
    wait_until(|| follower.is_serving() && follower.state().topics.has("T")).await;
    let mut clients = Vec::new();
    for (id, member, topic) in
        [("denied", &leader, "Payroll"), ("direct", &leader, "T"), ("forwarded", follower, "T")]
    {
        let mut client = Client::connect(member.address).await;
        call(&mut client, by("other", heartbeat(id, consumer("other", &[])))).await;
        call(&mut client, by("other", offset_request(request::GET_MAX_OFFSET, None))).await;
        client.write([by("other", Command { language: JAVA, ..lite_pull(0, "*") })]).await;
        report(&mut client, true, topic).await;
        clients.push(client);
    }
    for client_id in ["direct", "forwarded"] {
        let key = BroadcasterKey { client_id, ..SCREEN };
        wait_until(|| leader.state().broadcast_places.offset(key, 0) == Some(0)).await;
    }
    assert_eq!(broker.clients().consumer_ids("G").len(), 2);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_holds_while_it_cannot_be_stored_and_is_stored_later() {
    use std::sync::atomic::Ordering;
    let dir = tempfile::tempdir().unwrap();
    let disk = super::full_disk::BlockedSyncDisk::default();
    let (server, group) = disk.start_broker(dir.path()).await;
    let broker = &server.context.broker;
    wait_until(|| broker.keeps_broadcast_places()).await;
    disk.0.store(true, Ordering::Relaxed);
    broker.note_broadcast_start(SCREEN, 0, Some(7));
    let outcome = broker.store_broadcast_starts().await;
    let place = broker.broadcast_place(SCREEN, 0);
    disk.0.store(false, Ordering::Relaxed);
    assert!(outcome.is_err());
    assert_eq!(place, Some(7));
    wait_until(|| server.state().broadcast_places.offset(SCREEN, 0) == Some(7)).await;
    server.shutdown().await;
    group.shutdown().await;
}

fn start_elsewhere(f: &Fixture, client_id: Option<&str>, queue_id: u32) -> Option<u64> {
    let unnamed = BroadcasterKey::unnamed_id("127.0.0.9:1".parse().unwrap());
    f.broker.context.broker.earliest_unnamed_start(
        BroadcasterKey { client_id: &unnamed, ..SCREEN },
        client_id,
        queue_id,
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn start_of_a_killed_consumer_covers_another_address_and_added_queues() {
    let (f, _) = with_stranger(true).await;
    let added = f.state.topics.get("T").unwrap().read_queues;
    assert_eq!([0, added].map(|id| start_elsewhere(&f, Some("screen"), id)), [Some(1), Some(0)]);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consumer_that_pulls_before_its_heartbeat_starts_where_another_broker_group_fell_silent() {
    let (f, _) = with_old_message().await;
    let broker = &f.broker.context.broker;
    let silent = raftmq_broker::OtherReaders {
        broker: "b".into(),
        list: Default::default(),
        since: 0,
        is_complete: false,
    };
    broker.await_readers(vec![silent]).await.unwrap();
    for (id, before_heartbeat) in [("first", Some(0)), ("second", None)] {
        let mut client = f.client().await;
        assert_eq!(begin(&f, &mut client).await, before_heartbeat);
        call(&mut client, join(id, ConsumeType::Actively)).await;
        broker.store_broadcast_starts().await.unwrap();
        assert_eq!(begin(&f, &mut client).await, Some(0));
    }
    f.stop().await;
}
