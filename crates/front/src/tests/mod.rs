//! Tests of the broker over real sockets, and their shared helpers. Most use a single-member Raft group and a fake name server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::Mutex;
use raftmq_message::RecordIter;
use raftmq_message::batch::BatchMessage;
use raftmq_message::id::OffsetMessageId;
use raftmq_raft::{FlushMode, Group, GroupConfig, Member};
use raftmq_remoting::body::{
    ConsumerData, ConsumerIdList, HeartbeatData, KvTable, LockBatchRequest, LockBatchResponse, MessageQueue,
    RegisterBrokerBody, SubscriptionData, SubscriptionGroupConfig, TopicStatsTable,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::encode::encode_command;
use raftmq_remoting::frame::{self, FRAME_LEN_MAX};
use raftmq_remoting::header::{PullHeader, PullResponse, RegisterBrokerHeader, SendHeader, SendResponse};
use raftmq_remoting::{Command, Ext, Serialization, fastjson};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use raftmq_broker::metadata::dynamic_config::DynamicConfig;
use raftmq_broker::produce::delay::DelayLevels;
use raftmq_broker::retain::deletion::{GroupDeletion, TopicDeletion};
use raftmq_broker::state::{DedupWindow, FEATURE_LEVEL, State, Views};
use raftmq_store::OpenFiles;
use raftmq_testkit::{FakeServer, Reply, endpoint, free_address, group_config};
use raftmq_world::World;

use self::changes::{store_group, store_topic};
use super::*;
use crate::broker_server::vip_address;
use crate::network::shares::Budget;

mod actions;
mod added_queue;
mod archive;
mod broadcast_starts;
mod changes;
mod clocks;
mod cpp;
mod dedup;
mod delay;
mod deletion;
mod denied_topics;
mod dynamic_config;
mod failover;
mod followers;
mod forwarding;
mod full_disk;
mod groups;
mod grpc;
mod initial_users;
mod kv;
mod operators;
mod pop;
mod pull;
mod queries;
mod registration;
mod replies;
mod retention;
mod routes;
mod send_back;
mod settings;
mod shared_address;
mod shares;
mod slow_senders;
mod stuck_consumers;
mod subscription_refresh;
mod table_limits;
mod test_cluster;
mod transactions;
mod two_groups;
mod vip;

/// Longest time that a test waits for a single event.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts a broker that serves at once, because no node runs that would let it catch up with a cluster first.
fn start(
    config: BrokerConfig,
    group: Group,
    state: State,
    views: Views,
    process: Arc<ProcessContext>,
    local_groups: &LocalGroups,
) -> anyhow::Result<BrokerServer> {
    let broker = crate::start(config, group, state, views, process, local_groups)?;
    broker.context.replica.set_away(false);
    Ok(broker)
}

/// Polls until `condition` is true. Panics after `TEST_TIMEOUT`.
async fn wait_until(condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TEST_TIMEOUT, "the condition has not become true in time");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A client with one connection to the broker.
struct Client {
    stream: TcpStream,
    input: BytesMut,
    opaque: i32,
}

impl Client {
    async fn connect(address: SocketAddr) -> Self {
        Self { stream: TcpStream::connect(address).await.unwrap(), input: BytesMut::new(), opaque: 0 }
    }

    /// Sends the requests, each with a new `opaque`, without waiting for responses.
    async fn write(&mut self, requests: impl IntoIterator<Item = Command>) {
        let mut out = BytesMut::new();
        for mut request in requests {
            self.opaque += 1;
            request.opaque = self.opaque;
            encode_command(&request, &mut out).unwrap();
        }
        self.stream.write_all(&out).await.unwrap();
    }

    /// Returns the next command from the broker, or `None` if the broker has closed the connection.
    async fn read(&mut self) -> Option<Command> {
        let reading = async {
            loop {
                if let Some(frame) = frame::decode(&mut self.input, FRAME_LEN_MAX).unwrap() {
                    return Some(Command::decode(frame).unwrap());
                }
                if self.stream.read_buf(&mut self.input).await.unwrap_or(0) == 0 {
                    return None;
                }
            }
        };
        timeout(TEST_TIMEOUT, reading).await.expect("no answer in time")
    }

    async fn call(&mut self, request: Command) -> Command {
        self.write([request]).await;
        // A notification of a rebalance may arrive at any time after a heartbeat.
        let answer = loop {
            let command = self.read().await.expect("the broker has closed the connection");
            if command.is_response() || command.code != request::NOTIFY_CONSUMER_IDS_CHANGED {
                break command;
            }
        };
        assert_eq!((answer.opaque, answer.is_response(), answer.version), (self.opaque, true, 493));
        answer
    }

    async fn call_ok(&mut self, request: Command) -> Command {
        let code = request.code;
        let answer = self.call(request).await;
        assert_eq!(answer.code, response::SUCCESS, "code {code}: {:?}", answer.remark);
        answer
    }

    /// Returns the next answer, skipping any requests from the broker.
    async fn read_answer(&mut self) -> Command {
        loop {
            let command = self.read().await.expect("the broker has closed the connection");
            if command.is_response() {
                return command;
            }
        }
    }

    /// Sends a request and returns the response code, skipping any requests from the broker.
    async fn call_for_code(&mut self, request: Command) -> i32 {
        self.write([request]).await;
        self.read_answer().await.code
    }

    /// Returns the next request from the broker, skipping rebalance notifications.
    async fn next_request(&mut self) -> Command {
        loop {
            let command = self.read().await.expect("the broker asks");
            if !command.is_response() && command.code != request::NOTIFY_CONSUMER_IDS_CHANGED {
                return command;
            }
        }
    }

    /// Sends the response to a request from the broker.
    async fn reply(&mut self, answer: &Command) {
        let mut out = BytesMut::new();
        encode_command(answer, &mut out).unwrap();
        self.stream.write_all(&out).await.unwrap();
    }

    /// Sends a request about queue 0 of a topic, and returns a field of the answer.
    async fn query_queue_field(&mut self, code: i32, topic: &str, field: &'static str) -> i64 {
        let ext = [("topic", topic), ("queueId", "0")].into_iter().collect();
        self.call_ok(Command::request(code, ext)).await.ext.get_i64(field).unwrap().unwrap()
    }
}

/// All requests that the fake name server has received, each with its request code.
type Registrations = Arc<Mutex<Vec<(i32, Command)>>>;

/// Starts a fake name server that records every request and answers it with success.
async fn start_recording_name_server() -> (FakeServer, Registrations) {
    let seen = Registrations::default();
    let registrations = seen.clone();
    let server = FakeServer::start_raw(move |request| {
        let answer = Command::response_to(&request, 0);
        registrations.lock().push((request.code, request));
        Reply::Answer(answer)
    });
    (server.await, seen)
}

/// A running broker on a single-member Raft group, registered with a fake name server.
pub(super) struct Fixture {
    pub(super) broker: BrokerServer,
    pub(super) group: Group,
    pub(super) state: State,
    views: Views,
    registrations: Registrations,
    _name_server: FakeServer,
    dir: tempfile::TempDir,
}

/// Starts a member that acknowledges writes before they are on disk. Returns it with its replicated state and its views (the
/// ConsumeQueues, indexes and timers derived from its log).
async fn start_member(node_id: u64, members: &[Member], dir: &Path) -> (Group, State, Views) {
    start_member_in(World::system(), node_id, members, dir).await
}

/// Like [`start_member`], but with the clock, disk and network of `world`.
async fn start_member_in(
    world: World,
    node_id: u64,
    members: &[Member],
    dir: &Path,
) -> (Group, State, Views) {
    start_member_of(group_config(node_id, members, dir), world).await
}

/// Starts a Raft member with asynchronous flushing. Returns it with its replicated tables and the indexes derived from its log.
async fn start_member_of(config: GroupConfig, world: World) -> (Group, State, Views) {
    let views = Views::new(&OpenFiles::for_world(&world), &config.dir, DedupWindow::default());
    let state = State::of(&views);
    let config = GroupConfig { flush: FlushMode::Async, views: views.derived.clone(), ..config };
    let endpoint = endpoint(&config, world);
    (Group::start(config, state.tables(), &endpoint).await.unwrap(), state, views)
}

/// Creates a process context with these limits and the real clock, disk and network.
fn process(limits: Limits) -> Arc<ProcessContext> {
    Arc::new(ProcessContext::new(limits, World::system()))
}

/// Returns the settings of a broker without name servers.
fn broker_config(group: &Group) -> BrokerConfig {
    let GroupConfig { node_id, client, .. } = group.config();
    let address = client.parse().unwrap();
    BrokerConfig {
        cluster: "C1".into(),
        broker_name: "broker-a".into(),
        node_id: *node_id,
        listen: address,
        vip: false,
        advertise: client.clone(),
        store_host: address,
        namesrv: Vec::new(),
        own_name_server: None,
        creates_topics_for_grpc: false,
        delay_levels: DelayLevels::default(),
        dynamic_config: DynamicConfig::default(),
        initial_settings: Vec::new(),
        histogram_topics: Vec::new(),
        archive: None,
        client_metrics_collector: None,
        access: None,
        initial_users: None,
        stand_in_users: Arc::default(),
    }
}

impl Fixture {
    pub(super) async fn start() -> Self {
        Self::start_with(Limits::default()).await
    }

    async fn start_with(limits: Limits) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), free_address(), limits, |_| ()).await
    }

    /// Starts a group of one member, and waits until its broker is registered as the leader. One of its two name servers
    /// cannot be reached.
    async fn start_configured(configure: impl FnOnce(&mut BrokerConfig)) -> Self {
        Self::start_in(tempfile::tempdir().unwrap(), free_address(), Limits::default(), configure).await
    }

    /// Stops the broker, and starts it again with its stored data.
    async fn restart(self) -> Self {
        self.restart_after(|_| ()).await
    }

    /// Restarts the broker, and calls `change_files` with its data directory while it is stopped.
    async fn restart_after(self, change_files: impl FnOnce(&Path)) -> Self {
        let Self { broker, group, views, dir, .. } = self;
        broker.shutdown().await;
        group.shutdown().await;
        let raft = group.config().members[0].raft.parse().unwrap();
        change_files(&group.config().dir);
        drop((broker, group, views));
        Self::start_in(dir, raft, Limits::default(), |_| ()).await
    }

    /// Starts a single-member broker with its data in `dir` and the Raft address `raft`, and waits until it has registered at a
    /// fake name server.
    async fn start_in(
        dir: tempfile::TempDir,
        raft: SocketAddr,
        limits: Limits,
        configure: impl FnOnce(&mut BrokerConfig),
    ) -> Self {
        let (group, state, views) =
            start_member(1, &[Member { id: 1, raft: raft.to_string() }], dir.path()).await;
        let (name_server, registrations) = start_recording_name_server().await;
        let namesrv = vec![free_address().to_string(), name_server.addr.to_string()];
        let mut config = BrokerConfig { namesrv, ..broker_config(&group) };
        configure(&mut config);
        let broker =
            start(config, group.clone(), state.clone(), views.clone(), process(limits), &Default::default())
                .unwrap();
        let fixture = Self { broker, group, state, views, registrations, _name_server: name_server, dir };
        fixture.wait_until(|f| f.registered_topics().contains(&"C1_REPLY_TOPIC".to_owned())).await;
        fixture.wait_until(|f| f.group.feature_level() == FEATURE_LEVEL).await;
        fixture
    }

    pub(super) async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        wait_until(|| condition(self)).await;
    }

    /// Opens a new connection to the broker.
    async fn client(&self) -> Client {
        Client::connect(self.broker.address).await
    }

    /// Returns the topics in the latest registration that the broker made as the leader.
    fn registered_topics(&self) -> Vec<String> {
        let registrations = self.registrations.lock();
        let leader = registrations.iter().rev().filter(|(code, _)| *code == request::REGISTER_BROKER).find(
            |(_, r)| {
                let header = RegisterBrokerHeader::decode(r).unwrap();
                assert_eq!((header.broker_name.as_str(), header.cluster_name.as_str()), ("broker-a", "C1"));
                assert_eq!(header.broker_addr, self.broker.address.to_string());
                header.broker_id == 0
            },
        );
        let Some((_, leader)) = leader else { return Vec::new() };
        let body: RegisterBrokerBody = fastjson::parse(&leader.body).unwrap();
        assert!(body.topic_config_serialize_wrapper.data_version.state_version > 0);
        body.topic_config_serialize_wrapper.topic_config_table.into_keys().collect()
    }

    pub(super) async fn stop(self) {
        self.broker.shutdown().await;
        self.group.shutdown().await;
    }
}

fn send_header(topic: &str) -> SendHeader<'_> {
    SendHeader {
        producer_group: "P".into(),
        topic: topic.into(),
        default_topic: "TBW102".into(),
        default_topic_queue_nums: 4,
        queue_id: 0,
        sys_flag: 0,
        born_timestamp_ms: 1,
        flag: 0,
        properties: "TAGS\u{1}TagA\u{2}UNIQ_KEY\u{1}KEY\u{2}".into(),
        reconsume_times: 0,
        unit_mode: false,
        max_reconsume_times: None,
        batch: false,
        broker_name: None,
    }
}

/// Builds a request that sends `body` to `topic`.
fn send(topic: &str, body: impl Into<bytes::Bytes>) -> Command {
    Command::request(request::SEND_MESSAGE_V2, send_header(topic).to_ext()).with_body(body)
}

/// Builds a pull from queue 0 with a long-polling timeout of `hold_ms` milliseconds.
fn pull(topic: &str, offset: i64, hold_ms: i64, subscription: &str) -> Command {
    let header = PullHeader {
        consumer_group: "G".into(),
        topic: topic.into(),
        queue_id: 0,
        queue_offset: offset,
        max_msg_nums: 32,
        sys_flag: if hold_ms > 0 { 6 } else { 4 },
        commit_offset: 0,
        suspend_timeout_ms: hold_ms,
        subscription: Some(subscription.into()),
        sub_version: 0,
        expression_type: Some("TAG".into()),
        max_msg_bytes: None,
    };
    Command::request(request::PULL_MESSAGE, header.to_ext())
}

/// Returns a heartbeat of a client that is in one consumer group.
fn heartbeat(client: &str, consumer: ConsumerData) -> Command {
    let body =
        HeartbeatData { client_id: client.into(), consumer_data_set: vec![consumer], ..Default::default() };
    Command::request(request::HEART_BEAT, Ext::new()).with_body(fastjson::to_vec(&body).unwrap())
}

/// Builds a heartbeat's entry for one consumer group. Each subscription is `(topic, expression, version)`.
fn consumer(group: &str, subscriptions: &[(&str, &str, i64)]) -> ConsumerData {
    let subscription = |(topic, expression, version): &(&str, &str, i64)| SubscriptionData {
        topic: (*topic).into(),
        sub_string: (*expression).into(),
        sub_version: *version,
        ..Default::default()
    };
    ConsumerData {
        group_name: group.into(),
        subscription_data_set: subscriptions.iter().map(subscription).collect(),
        ..Default::default()
    }
}

/// Returns a request that creates or changes a consumer group.
fn put_group(settings: &SubscriptionGroupConfig) -> Command {
    let put = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Ext::new());
    put.with_body(fastjson::to_vec(settings).unwrap())
}

/// Returns a request that creates or changes a consumer group that reads from the member with this broker id.
fn put_group_with_reader(name: &str, broker_id: i64) -> Command {
    put_group(&SubscriptionGroupConfig { group_name: name.into(), broker_id, ..Default::default() })
}

fn message_bodies(records: &[u8]) -> Vec<Vec<u8>> {
    RecordIter::new(records).map(|record| record.unwrap().body().to_vec()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn message_is_stored_and_pulled() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let answer = client.call_ok(send("T", "hello")).await;
    assert!(f.registered_topics().contains(&"T".to_owned()), "the route is registered before the answer");
    let fields = SendResponse::decode(&answer).unwrap();
    assert_eq!((fields.queue_id, fields.queue_offset, fields.transaction_id.as_deref()), (0, 0, Some("KEY")));
    assert_eq!((fields.region.as_deref(), fields.trace_on), (Some("DefaultRegion"), true));
    let id = OffsetMessageId::parse(&fields.msg_id).unwrap();
    assert_eq!(id.store_host, f.broker.address);

    // Other forms of sends: a binary header, a V1 header with long field names, and a batch.
    let mut binary = send("T", "two");
    binary.serialization = Serialization::RocketMq;
    assert_eq!(client.call_ok(binary).await.serialization, Serialization::RocketMq);
    let long =
        Command::request(request::SEND_MESSAGE, send_header("T").to_ext_with_long_names()).with_body("three");
    assert_eq!(client.call_ok(long).await.ext.get_i64("queueOffset"), Ok(Some(2)));
    let batch = SendHeader { batch: true, ..send_header("T") }.to_ext();
    let mut body = BytesMut::new();
    for text in [b"four", b"five"] {
        BatchMessage { flag: 0, body: text, properties: "" }.encode_into(&mut body).unwrap();
    }
    let answer =
        client.call_ok(Command::request(request::SEND_BATCH_MESSAGE, batch).with_body(body.freeze())).await;
    let fields = SendResponse::decode(&answer).unwrap();
    assert_eq!((fields.queue_offset, fields.msg_id.split(',').count()), (3, 2));

    assert_eq!(
        client.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await,
        5,
        "all acknowledged messages are counted"
    );
    let mut found = Vec::new();
    while found.len() < 5 {
        let answer = client.call_ok(pull("T", found.len() as i64, 5000, "*")).await;
        found.extend(message_bodies(&answer.body));
        let fields = PullResponse::decode(&answer).unwrap();
        assert_eq!((fields.next_begin_offset, fields.min_offset), (found.len() as i64, 0));
    }
    assert_eq!(
        found,
        [b"hello".to_vec(), b"two".to_vec(), b"three".to_vec(), b"four".to_vec(), b"five".to_vec()]
    );

    let ext: Ext = [("offset", id.physical_offset.to_string().as_str())].into_iter().collect();
    let record = client.call_ok(Command::request(request::VIEW_MESSAGE_BY_ID, ext)).await;
    let record = raftmq_message::RecordView::parse(&record.body).unwrap();
    assert_eq!(
        (record.body(), record.queue_offset(), record.property("CLUSTER")),
        (&b"hello"[..], 0, Some("C1"))
    );
    assert_eq!(record.store_host(), f.broker.address);

    assert_eq!(client.query_queue_field(request::GET_MAX_OFFSET, "T", "offset").await, 5);
    assert_eq!(client.query_queue_field(request::GET_MIN_OFFSET, "T", "offset").await, 0);
    let stored = client.query_queue_field(request::GET_EARLIEST_MSG_STORETIME, "T", "timestamp").await;
    assert_eq!(stored, record.store_timestamp_ms());
    let ext = [("topic", "T"), ("queueId", "0"), ("timestamp", "0")].into_iter().collect();
    let answer = client.call_ok(Command::request(request::SEARCH_OFFSET_BY_TIMESTAMP, ext)).await;
    assert_eq!(answer.ext.get_i64("offset"), Ok(Some(0)));

    let ext = [("topic", "T")].into_iter().collect();
    let answer = client.call_ok(Command::request(request::GET_TOPIC_STATS_INFO, ext)).await;
    let stats: TopicStatsTable = fastjson::parse(&answer.body).unwrap();
    assert_eq!(stats.offset_table.len(), 4);
    assert_eq!(stats.offset_table.values().map(|queue| queue.max_offset).sum::<i64>(), 5);
    let answer = client.call_ok(Command::request(request::GET_BROKER_RUNTIME_INFO, Ext::new())).await;
    let info: KvTable = fastjson::parse(&answer.body).unwrap();
    assert_eq!(info.table["earliestMessageTimeStamp"], stored.to_string());
    let ratio: f64 = info.table["commitLogDiskRatio"].parse().unwrap();
    assert!((0.0..=1.0).contains(&ratio), "{ratio}");
    let totals = f.broker.stats().totals;
    assert_eq!((totals.put_messages, totals.get_messages, totals.put_failed), (5, 5, 0));
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sends_in_one_write_are_answered_in_order_except_oneway() {
    const SEND_COUNT: usize = 2000;
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "first")).await;
    let sends = (0..SEND_COUNT).map(|n| {
        // One message nearly fills a log entry, so that those after it need another entry.
        let len = if n == 5 { 1_040_000 } else { 1000 };
        let send = send("T", format!("body {n} {}", "x".repeat(len)));
        if n % 10 == 0 { send.oneway() } else { send }
    });
    let first = client.opaque + 1;
    client.write(sends).await;
    let mut offsets = vec![None; SEND_COUNT];
    for _ in 0..SEND_COUNT - SEND_COUNT / 10 {
        let answer = client.read().await.unwrap();
        assert_eq!(answer.code, 0, "{:?}", answer.remark);
        let at = (answer.opaque - first) as usize;
        offsets[at] = answer.ext.get_i64("queueOffset").unwrap();
    }
    for (n, offset) in offsets.iter().enumerate() {
        assert_eq!(*offset, (n % 10 != 0).then_some(n as i64 + 1));
    }
    let mut found = Vec::new();
    while found.len() < SEND_COUNT + 1 {
        let answer = client.call_ok(pull("T", found.len() as i64, 5000, "*")).await;
        found.extend(message_bodies(&answer.body));
    }
    assert!(found[1..].iter().enumerate().all(|(n, body)| body.starts_with(format!("body {n} ").as_bytes())));
    assert_eq!(f.broker.stats().bytes_in_flight, 0);
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_affects_only_its_own_connection() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    let answer = client.call(Command::request(9999, Ext::new())).await;
    assert_eq!((answer.code, answer.remark.as_deref()), (3, Some(" request type 9999 not supported")));
    for code in
        [10, 310, 320, 11, 14, 15, 29, 30, 31, 32, 33, 35, 38, 17, 215, 351, 352, 207, 202, 203, 204, 208]
    {
        let answer = client.call(Command::request(code, Ext::new())).await;
        assert_eq!(answer.code, response::SYSTEM_ERROR, "{code}");
        assert!(answer.remark.unwrap().contains("missing"), "{code}");
    }
    for code in [34, 41, 42, 46, 200] {
        let answer = client.call(Command::request(code, Ext::new()).with_body("{\"x\":")).await;
        assert_ne!(answer.code, response::SUCCESS, "{code}");
    }
    for code in [21, 201, 26, 28] {
        client.call_ok(Command::request(code, Ext::new())).await;
    }
    let large = client.call(send("T", vec![0; (1 << 20) + 1])).await;
    assert_eq!(large.code, response::MESSAGE_ILLEGAL, "larger than a segment of the log");
    for garbage in
        [&[0xFF; 64][..], &[0, 0, 0, 1, 0, 0, 0, 0], &[0, 0, 0, 8, 0, 0, 0, 4, b'{', b'}', b'x', b'y']]
    {
        let mut hostile = f.client().await;
        hostile.stream.write_all(garbage).await.unwrap();
        assert!(hostile.read().await.is_none(), "{garbage:?}");
    }
    // A request that precedes the invalid bytes is still answered before the connection is closed.
    let mut out = BytesMut::new();
    encode_command(&Command::request(request::SEND_MESSAGE_V2, Ext::new()), &mut out).unwrap();
    out.extend_from_slice(&[0xFF; 64]);
    let mut hostile = f.client().await;
    hostile.stream.write_all(&out).await.unwrap();
    assert_eq!(hostile.read().await.unwrap().code, response::SYSTEM_ERROR);
    assert!(hostile.read().await.is_none());
    client.call_ok(send("T", "still here")).await;
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_in_several_pieces_is_handled() {
    let f = Fixture::start().await;
    let mut client = f.client().await;
    client.call_ok(send("T", "first")).await;
    let mut out = BytesMut::new();
    for len in [100, 50_000] {
        encode_command(&send("T", vec![b'x'; len]), &mut out).unwrap();
    }
    // Cut the two requests into pieces that do not end at frame boundaries, and pause so that the broker reads each piece
    // separately.
    for piece in [10, 300, 30_000] {
        client.stream.write_all(&out.split_to(piece)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    client.stream.write_all(&out).await.unwrap();
    for offset in 1..3 {
        let answer = client.read().await.unwrap();
        assert_eq!((answer.code, answer.ext.get_i64("queueOffset")), (0, Ok(Some(offset))));
    }
    f.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_answers_held_pulls_and_unregisters() {
    let f = Fixture::start().await;
    let (mut producer, mut consumer) = (f.client().await, f.client().await);
    producer.call_ok(send("T", "x")).await;
    producer.call_ok(pull("T", 0, 5000, "*")).await;
    consumer.write([pull("T", 1, 20_000, "*")]).await;
    f.wait_until(|f| f.broker.stats().held_pulls == 1).await;
    f.broker.shutdown().await;
    assert_eq!(consumer.read().await.unwrap().code, response::PULL_RETRY_IMMEDIATELY);
    assert!(consumer.read().await.is_none() && producer.read().await.is_none());
    assert!(f.registrations.lock().iter().any(|(code, _)| *code == request::UNREGISTER_BROKER));
    assert!(TcpStream::connect(f.broker.address).await.is_err());
    f.stop().await;
}
