//! Tests of reads of messages that only the archive has.

mod children;
mod confirmation;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::StreamExt;
use raftmq_broker::archive::{ArchiveOptions, Bucket, BucketError, BucketFuture, DEFAULT_CACHE_BYTES, Parts};
use raftmq_broker::consume::owed::ConsumeState;
use raftmq_broker::observe::lag::consumer_lags;
use raftmq_broker::state::{PopQueue, Receipt, Topic, TopicCommand, Topics};
use raftmq_message::RecordView;
use raftmq_remoting::body::QueryConsumeQueueResponse;
use raftmq_remoting::header::{PopHeader, QueryMessageHeader};

use super::operators::{reset_header, reset_request};
use super::pop::pop_of;
use super::queries::key_query;
use super::send_back::send_back;
use super::test_cluster::TestCluster;
use super::*;

/// A segment holds only one message of this size.
const LARGE_BYTES: usize = 600 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Fail,
    Hang,
    Corrupt,
}

#[derive(Debug, Default)]
struct MemoryBucket {
    files: Mutex<BTreeMap<String, Vec<u8>>>,
    read_fault: Mutex<Option<Fault>>,
    /// Counts the reads that have met [`Fault::Hang`].
    hanging_reads: AtomicUsize,
}

impl MemoryBucket {
    fn has(&self, fault: Fault) -> bool {
        *self.read_fault.lock() == Some(fault)
    }

    fn configure(self: &Arc<Self>, config: &mut BrokerConfig) {
        config.archive = Some(ArchiveOptions { bucket: self.clone(), cache_bytes: DEFAULT_CACHE_BYTES });
        config.dynamic_config.retention.local_bytes = Some(1 << 20);
    }
}

impl Bucket for MemoryBucket {
    fn name(&self) -> &str {
        "memory"
    }

    fn read<'a>(&'a self, key: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            self.hanging_reads.fetch_add(self.has(Fault::Hang).into(), Ordering::Relaxed);
            wait_until(|| !self.has(Fault::Hang)).await;
            if self.has(Fault::Fail) {
                return Err(BucketError::Unreachable("the store is away".to_owned()));
            }
            let files = self.files.lock();
            let rest = files.get(key).and_then(|file| file.get(range.start as usize..));
            let rest = rest.ok_or_else(|| BucketError::Missing(key.to_owned()))?;
            let flip = u8::from(self.has(Fault::Corrupt));
            Ok(rest.iter().zip(range).map(|(byte, _)| byte ^ flip).collect::<Bytes>())
        })
    }

    fn write<'a>(&'a self, key: &'a str, parts: Parts) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            let parts: Vec<Bytes> = parts.collect().await;
            self.files.lock().insert(key.to_owned(), parts.concat());
            Ok(())
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BucketFuture<'a, ()> {
        self.files.lock().remove(key);
        Box::pin(async { Ok(()) })
    }

    fn list<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>> {
        let files = self.files.lock();
        let names = files.keys().filter_map(|key| key.strip_prefix(folder));
        let names: Vec<_> = names.map(|name| name.trim_start_matches('/').to_owned()).collect();
        Box::pin(async move { Ok(names) })
    }
}

/// Stores a message whose body, tag and unique key are `name`. Returns its physical offset.
async fn store(client: &mut Client, topic: &str, name: &str) -> i64 {
    let list = format!("KEYS\u{1}all\u{2}UNIQ_KEY\u{1}{name}\u{2}TAGS\u{1}{name}\u{2}");
    let header = SendHeader { properties: list.into(), ..send_header(topic) };
    let send = Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(name.to_owned());
    let answer = client.call_ok(send).await;
    let fields = SendResponse::decode(&answer).unwrap();
    OffsetMessageId::parse(&fields.msg_id).unwrap().physical_offset.cast_signed()
}

/// Sends to the topic Large, and waits until all earlier messages have left the leader's log.
async fn archive_all(leader: &BrokerServer, client: &mut Client) {
    let log = leader.context.replica.store();
    let end = log.max_physical_offset();
    for _ in 0..4 {
        let header = SendHeader { properties: "".into(), ..send_header("Large") };
        let send = Command::request(request::SEND_MESSAGE_V2, header.to_ext());
        client.call_ok(send.with_body(vec![b'x'; LARGE_BYTES])).await;
    }
    wait_until(|| leader.context.broker.retention().request_scan().is_ok() && log.expired_end() >= end).await;
}

/// Returns a request of group G about queue 0 of T.
fn ask(code: i32, numbers: &[(&'static str, i64)]) -> Command {
    let mut ext: Ext = [("consumerGroup", "G"), ("topic", "T"), ("queueId", "0")].into_iter().collect();
    for (name, number) in numbers {
        ext.set(name, number.to_string().as_str());
    }
    Command::request(code, ext)
}

fn view(offset: i64) -> Command {
    ask(request::VIEW_MESSAGE_BY_ID, &[("offset", offset)])
}

fn search(topic: &str, key: &str, kind: &str) -> Command {
    let header = QueryMessageHeader { index_type: Some(kind.into()), ..key_query(topic, key) };
    Command::request(request::QUERY_MESSAGE, header.to_ext())
}

/// Returns the bodies of an answer back to back.
async fn read(client: &mut Client, request: Command) -> String {
    String::from_utf8(message_bodies(&client.call_ok(request).await.body).concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn archived_messages_are_read_until_they_are_deleted_or_expire() {
    let bucket = Arc::new(MemoryBucket::default());
    let configure = |config: &mut BrokerConfig| bucket.configure(config);
    let cluster =
        TestCluster::start_configured(Limits::default(), |_| World::system(), |_| (), configure).await;
    let at = cluster.leader().await;
    let (leader, _) = &cluster.members[at];
    let broker = &leader.context.broker;
    let client = &mut cluster.client(at).await;
    let first = store(client, "T", "a").await;
    // The next message needs a later store time.
    tokio::time::sleep(Duration::from_millis(2)).await;
    let second = store(client, "T", "b").await;
    let short = store(client, "Short", "s").await;
    archive_all(leader, client).await;
    store(client, "T", "c").await;

    let viewed = client.call_ok(view(second)).await.body;
    let stored_ms = RecordView::parse(&viewed).unwrap().store_timestamp_ms();
    assert_eq!(read(client, pull("T", 0, 0, "*")).await, "ab");
    assert_eq!(read(client, pull("T", 0, 0, "b")).await, "b");
    assert_eq!(read(client, ask(request::PEEK_MESSAGE, &[("maxMsgNums", 2)])).await, "ab");
    for (key, kind, found) in [("all", "K", "abc"), ("a", "U", "a"), ("b", "T", "b")] {
        assert_eq!(read(client, search("T", key, kind)).await, found);
    }
    assert_eq!(client.call(search("T", "none", "K")).await.code, response::QUERY_NOT_FOUND);
    let earliest_ms = client.query_queue_field(request::GET_EARLIEST_MSG_STORETIME, "T", "timestamp").await;
    assert!((1..stored_ms).contains(&earliest_ms));
    let found = client.call_ok(ask(request::SEARCH_OFFSET_BY_TIMESTAMP, &[("timestamp", stored_ms)])).await;
    assert_eq!(found.ext.get_i64("offset"), Ok(Some(1)));
    let units = client.call_ok(ask(request::QUERY_CONSUME_QUEUE, &[("index", 0), ("count", 9)])).await;
    let units: QueryConsumeQueueResponse = fastjson::parse(&units.body).unwrap();
    assert_eq!((units.min_queue_index, units.queue_data.len()), (0, 3));
    assert_eq!(units.queue_data[1].physic_offset, second);

    let follower = &mut cluster.client((at + 1) % 3).await;
    assert_eq!(read(follower, pull("Large", 0, 0, "*")).await.len(), LARGE_BYTES);
    client.call_ok(reset_request(&reset_header(stored_ms, true))).await;
    assert_eq!(read(follower, Command::request(request::POP_MESSAGE, pop_of(1).to_ext())).await, "b");

    client.call_ok(send_back(first, -1)).await;
    archive_all(leader, client).await;
    assert_eq!(read(client, search("%DLQ%G", "a", "U")).await, "a");
    let dead = client.call_ok(view(first)).await.body;
    let reader = broker.clone();
    let consume_state =
        broker.replica().read(move |_| reader.consume_state_of("G", &RecordView::parse(&dead).unwrap()));
    assert_eq!(consume_state.await.unwrap(), Some(ConsumeState::Dead));

    assert_eq!(read(client, view(short)).await, "s");
    for retention_ms in ["1", "-1"] {
        let attributes = [("retention.ms".to_owned(), retention_ms.to_owned())].into();
        let put = TopicCommand::Put(Topic { attributes, ..Topic::new("Short", 4, 6) });
        broker.replica().change_table::<Topics>(&put).await.unwrap();
        let has_expired = || broker.queues().offset_bounds("Short", 0) == (1, 1);
        wait_until(|| broker.retention().request_scan().is_ok() && has_expired()).await;
    }
    broker.delete_topic(TopicDeletion::new("T").unwrap()).await.unwrap();
    store(client, "T", "new").await;
    archive_all(leader, client).await;
    assert_eq!(read(client, pull("T", 0, 0, "*")).await, "new");
    assert_eq!(read(client, search("T", "all", "K")).await, "new");
    assert_eq!(client.call(pull("Short", 0, 0, "*")).await.code, response::PULL_OFFSET_MOVED);
    assert_eq!(client.call(search("Short", "all", "K")).await.code, response::QUERY_NOT_FOUND);
    for gone in [first, short] {
        assert_eq!(client.call(view(gone)).await.code, response::SYSTEM_ERROR);
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offsets_are_committed_while_the_archive_hangs_and_a_topic_is_deleted() {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    let client = &mut f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    client.call_ok(put_group_with_reader("Other", 0)).await;
    store(client, "T", "old").await;
    store(client, "Doomed", "unread").await;
    let state = &f.broker.context.state;
    let leased = PopHeader { order: true, invisible_time: 3_600_000, ..pop_of(1) };
    client.call_ok(Command::request(request::POP_MESSAGE, leased.to_ext())).await;
    archive_all(&f.broker, client).await;

    // The leader needs the archive to make a dead letter of the message in flight.
    *bucket.read_fault.lock() = Some(Fault::Hang);
    let (topic, queue_id, leases) = state.pops.of_group("G").remove(0);
    let (offset, terms) = leases.messages_from(0).next().unwrap();
    let queue = PopQueue { group: "G".to_owned(), topic, queue_id };
    let pops = f.broker.context.broker.pop_service();
    let giving_up = pops.make_dead_letter(queue, Receipt { offset, popped_ms: terms.popped_ms });
    let others = async {
        wait_until(|| bucket.hanging_reads.load(Ordering::Relaxed) > 0).await;
        let delete = [("topic", "Doomed")].into_iter().collect();
        client.call_ok(Command::request(request::DELETE_TOPIC_IN_BROKER, delete)).await;
        let mut commit = ask(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", 1)]);
        commit.ext.set("consumerGroup", "Other");
        client.call_ok(commit).await;
        assert_eq!(state.offsets.get("Other", "T", 0), Some(1));
        assert!(!state.topics.has("Doomed"));
        *bucket.read_fault.lock() = None;
    };
    // The consumer may be told to try again, as the leader does not wait for the archive forever.
    let _ = tokio::join!(giving_up, others);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn faulty_store_fails_only_old_reads() {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    let client = &mut f.client().await;
    client.call_ok(put_group_with_reader("G", 0)).await;
    let old = store(client, "T", "old").await;
    archive_all(&f.broker, client).await;

    *bucket.read_fault.lock() = Some(Fault::Hang);
    client.write([pull("T", 0, 0, "*"), ask(request::GET_EARLIEST_MSG_STORETIME, &[])]).await;
    store(client, "T", "new").await;
    assert_eq!(read(client, pull("T", 1, 5000, "*")).await, "new");
    assert_eq!(read(client, search("T", "new", "U")).await, "new");

    *bucket.read_fault.lock() = Some(Fault::Fail);
    for _ in 0..2 {
        assert_eq!(client.read_answer().await.code, response::SERVICE_NOT_AVAILABLE);
    }
    for refused in [
        view(old),
        send_back(old, 0),
        search("T", "old", "U"),
        search("T", "old", "T"),
        search("T", "all", "K"),
    ] {
        let answer = client.call(refused).await;
        assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
        assert!(answer.remark.unwrap().contains("the store is away"));
    }
    client.call_ok(ask(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", 0)])).await;
    let popped = client.call(Command::request(request::POP_MESSAGE, pop_of(1).to_ext())).await;
    assert_eq!(popped.code, response::SERVICE_NOT_AVAILABLE);
    client.call_ok(ask(request::GET_CONSUME_STATS, &[])).await;
    let lag = consumer_lags(&f.broker.context.replica).remove(0);
    assert_eq!((lag.messages, lag.age_ms.is_some()), (2, true));

    *bucket.read_fault.lock() = None;
    let queues = f.broker.context.broker.queues();
    wait_until(|| queues.record_at(old).is_some()).await;
    client.call_ok(send_back(old, 0)).await;

    archive_all(&f.broker, client).await;
    *bucket.read_fault.lock() = Some(Fault::Corrupt);
    // The cache keeps the errors of the outage for a moment.
    let names_damage = async {
        loop {
            let answer = client.call(pull("Large", 1, 0, "*")).await;
            assert_eq!(answer.code, response::SERVICE_NOT_AVAILABLE);
            if answer.remark.unwrap().contains("corrupt") {
                break;
            }
        }
    };
    timeout(TEST_TIMEOUT, names_damage).await.unwrap();
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconsumed_retry_lives_as_long_as_its_topic() {
    check_that_retry_stays("T").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_lives_as_long_as_the_dead_letter_that_it_may_mark() {
    check_that_retry_stays("%DLQ%G").await;
}

async fn check_that_retry_stays(unlimited: &str) {
    let bucket = Arc::new(MemoryBucket::default());
    let f = Fixture::start_configured(|config| bucket.configure(config)).await;
    let broker = &f.broker.context.broker;
    let client = &mut f.client().await;
    // The group records its archive before any segment is complete.
    wait_until(|| broker.replica().archive().catalog().is_in_use()).await;
    let attributes = [("retention.ms".to_owned(), "-1".to_owned())].into();
    broker
        .replica()
        .change_table::<Topics>(&TopicCommand::Put(Topic { attributes, ..Topic::new(unlimited, 4, 6) }))
        .await
        .unwrap();
    client.call_ok(put_group_with_reader("G", 0)).await;
    let failed = store(client, "T", "a").await;
    client.call_ok(ask(request::UPDATE_CONSUMER_OFFSET, &[("commitOffset", 1)])).await;
    client.call_ok(send_back(failed, 1)).await;
    wait_until(|| broker.queues().offset_bounds("%RETRY%G", 0).1 == 1).await;
    archive_all(&f.broker, client).await;
    archive_all(&f.broker, client).await;
    broker.change_settings(&[("commitLogMaxBytes", "1")]).await.unwrap();
    wait_until(|| {
        broker.retention().request_scan().is_ok() && broker.queues().offset_bounds("Large", 0).0 >= 4
    })
    .await;
    assert_eq!(read(client, pull("%RETRY%G", 0, 0, "*")).await, "a");
    f.stop().await;
}
