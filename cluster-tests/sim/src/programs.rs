//! The client programs that use a cluster while faults are injected: producers, consumers of every kind, and readers, which query
//! the end offsets of queues.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_checks::ack_gap_monitor::AckGapMonitor;
use raftmq_checks::deliveries::Deliveries;
use raftmq_checks::history::ProducerHistory;
use raftmq_checks::listener::{begin_delivery, recording_listener};
use raftmq_checks::sequential_producer::{SequentialProducer, WorkloadOptions};
use raftmq_checks::topic_recreation::TopicRecreation;
use raftmq_checks::transactions::{self, BegunTransactions};
use raftmq_client::{
    Admin, Client, ClientConfig, ConsumeFromWhere, LitePullConsumer, LitePullConsumerConfig, MessageQueue,
    MessageSelector, PullConsumer, PushConsumer, PushConsumerConfig, TopicConfig, World,
};
use raftmq_world::{Clock, Random};
use tokio::task::JoinSet;

use crate::cluster::{BROKER_NAMES, Cluster, MEMBER_COUNT};
use crate::conditions::RunConditions;
use crate::network::{HostId, host_ip};
use crate::promise::{Breaches, Promise};
use crate::retention::RetentionLog;
use crate::users::check_start_error;

/// The number of queues of every topic.
pub(crate) const QUEUES_PER_TOPIC: u32 = 3;
/// The number of producers for each kind of delayed messages.
const DELAYED_PRODUCERS: u32 = 2;
/// The two kinds of delayed messages: with a delay level, and with an individual delivery time. Each tuple holds the broker name,
/// the topic and the encoded property that sets the delay.
pub(crate) const DELAYED_TOPICS: [(&str, &str, &str); 2] = [
    (BROKER_NAMES[1], "ByLevel", "DELAY\u{1}1\u{2}"),
    (BROKER_NAMES[2], "ByTime", "TIMER_DELAY_MS\u{1}1000\u{2}"),
];
/// The topic for the messages of transactions.
pub(crate) const TRANSACTION_TOPIC: &str = "Paid";
/// A topic with a short retention time. Its existence makes leaders check for expired messages more often.
const SHORT_RETENTION_TOPIC: &str = "Brief";
/// The tag of all plain messages.
pub(crate) const PLAIN_TAG: &str = "plain";
/// The interval at which the first offset of a queue is queried.
const FIRST_OFFSET_INTERVAL: Duration = Duration::from_millis(250);
/// Topics that are repeatedly deleted and recreated.
pub(crate) const RECREATED_TOPICS: [&str; 2] = ["Reborn-1", "Reborn-2"];

/// The state that a run shares with its programs: control flags, and results that are checked afterwards. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct ProgramState {
    pub(crate) stop: Arc<AtomicBool>,
    /// True once the topics have been created.
    pub(crate) ready: Arc<AtomicBool>,
    pub(crate) plain: ProducerHistories,
    pub(crate) delayed: [ProducerHistories; DELAYED_TOPICS.len()],
    /// The number of completed operations other than sends and deliveries: queries, offset commits, role changes and topic
    /// recreations.
    pub(crate) reads: Arc<AtomicU64>,
    pub(crate) breaches: Arc<Mutex<Breaches>>,
    pub(crate) retention: RetentionLog,
    /// Tracks the acknowledgements of plain messages. It is `None` until the topics have been created.
    ack_gaps: Arc<Mutex<Option<Arc<AckGapMonitor>>>>,
    /// The simulated time at which the producers started, in ms.
    began_ms: Arc<AtomicU64>,
}

/// The send history of each producer that has finished, with the producer's number.
pub(crate) type ProducerHistories = Arc<Mutex<Vec<(u32, ProducerHistory)>>>;

impl ProgramState {
    /// Prepares the state for members that start with this retention time.
    pub(crate) fn new(retention: Duration) -> Self {
        Self { retention: RetentionLog::new(retention), ..Self::default() }
    }

    /// Returns the monitor that tracks the acknowledgements of plain messages, or `None` until the topics have been created.
    pub(crate) fn ack_gaps(&self) -> Option<Arc<AckGapMonitor>> {
        self.ack_gaps.lock().clone()
    }

    /// Returns the simulated time at which the producers started.
    pub(crate) fn producers_started_at(&self) -> Duration {
        Duration::from_millis(self.began_ms.load(Ordering::Relaxed))
    }

    /// Returns the number of acknowledged plain messages.
    pub(crate) fn acknowledged_count(&self) -> u64 {
        self.ack_gaps().map_or(0, |ack_gaps| ack_gaps.ack_count())
    }
}

/// Returns the settings of a client that connects to any member, leader or not.
pub(crate) fn client_config(world: World) -> ClientConfig {
    let member = Some((world.random.number() % (MEMBER_COUNT as u64 + 1)) as i64);
    ClientConfig { member, world, ..ClientConfig::new(&Cluster::name_servers()) }
}

/// Returns the settings for the producers of plain messages.
pub(crate) fn workload(seed: u64, conditions: RunConditions) -> WorkloadOptions {
    WorkloadOptions {
        topic: "Plain".to_owned(),
        queues: QUEUES_PER_TOPIC,
        pause: Duration::from_millis(20),
        body_bytes: if conditions.expires { 2000 } else { WorkloadOptions::new(String::new(), 0).body_bytes },
        properties: format!("TAGS\u{1}{PLAIN_TAG}\u{2}"),
        // With even seeds, the producers wait nearly as long for a reply as official clients do.
        try_timeout: Duration::from_millis(if seed.is_multiple_of(2) { 2500 } else { 300 }),
        ..WorkloadOptions::new(Cluster::name_servers(), seed)
    }
}

/// Returns the first broker's queue with the id `queue` in the topic "Plain".
fn plain_queue(queue: u32) -> MessageQueue {
    MessageQueue {
        topic: "Plain".to_owned(),
        broker_name: BROKER_NAMES[0].to_owned(),
        queue_id: queue as i32,
    }
}

/// Returns true if a fresh route of the topic lists a leader for each of these broker groups.
async fn has_all_leaders(client: &Client, topic: &str, brokers: &[&str]) -> bool {
    let Ok(current) = client.routes().get(topic).await else { return false };
    let routed = client.routes().refresh(topic, current.lookup, false).await;
    routed.is_ok_and(|routed| brokers.iter().all(|broker| routed.route.leader(broker).is_some()))
}

/// Creates the topics, then runs the producers of plain and delayed messages. Each has one message in flight at a time.
pub(crate) async fn produce(
    world: World,
    options: WorkloadOptions,
    conditions: RunConditions,
    shared: ProgramState,
) {
    let clock = world.clock.clone();
    let ack_gaps = Arc::new(AckGapMonitor::new(clock.clone()));
    // This machine runs from the start of the simulation and its clock is right, so its time is the simulated time.
    shared.began_ms.store(clock.monotonic().as_millis() as u64, Ordering::Relaxed);
    let client = Client::new(ClientConfig { try_timeout: options.try_timeout, ..client_config(world) });
    let queues = QUEUES_PER_TOPIC as i32;
    for topic in [
        options.topic.as_str(),
        DELAYED_TOPICS[0].1,
        DELAYED_TOPICS[1].1,
        TRANSACTION_TOPIC,
        SHORT_RETENTION_TOPIC,
    ] {
        let retention =
            (topic == SHORT_RETENTION_TOPIC).then(|| ("retention.ms".to_owned(), "8000".to_owned()));
        let config = TopicConfig {
            topic_name: topic.to_owned(),
            attributes: retention.into_iter().collect(),
            read_queue_nums: queues,
            write_queue_nums: queues,
            ..TopicConfig::default()
        };
        // The topic is created in every group that has a leader at the time, so this repeats until all have it.
        while client.create_topic(&config).await.is_err()
            || !has_all_leaders(&client, topic, conditions.broker_names()).await
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    *shared.ack_gaps.lock() = Some(ack_gaps.clone());
    shared.ready.store(true, Ordering::Relaxed);
    let mut tasks = JoinSet::new();
    let mut start = |options: &WorkloadOptions,
                     producers: u32,
                     histories: &ProducerHistories,
                     ack_gaps: &Arc<AckGapMonitor>| {
        for number in 0..producers {
            let producer = SequentialProducer::new(
                number,
                client.clone(),
                options,
                ack_gaps.clone(),
                shared.stop.clone(),
            );
            let histories = histories.clone();
            tasks.spawn(async move {
                let history = producer.run().await;
                histories.lock().push((number, history));
            });
        }
    };
    start(&options, conditions.plain_producers, &shared.plain, &ack_gaps);
    // A monitor tracks offsets by queue id alone. Delayed messages go to other topics, so they need a monitor of their own.
    let delayed_ack_gaps = Arc::new(AckGapMonitor::new(clock));
    let delayed_topics = DELAYED_TOPICS.iter().filter(|_| conditions.has_delays);
    for ((broker_name, topic, properties), histories) in delayed_topics.zip(&shared.delayed) {
        let options = WorkloadOptions {
            broker_name: (*broker_name).to_owned(),
            topic: (*topic).to_owned(),
            properties: (*properties).to_owned(),
            pause: Duration::from_millis(150),
            ..options.clone()
        };
        start(&options, DELAYED_PRODUCERS, histories, &delayed_ack_gaps);
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("a producer does not panic");
    }
}

/// Runs a producer of transactions. This never returns.
pub(crate) async fn produce_transactions(
    world: World,
    random: Random,
    begun: BegunTransactions,
    shared: ProgramState,
) {
    let client = Client::new(client_config(world));
    transactions::run_transactional_producer(client, TRANSACTION_TOPIC, random, begun, &shared.stop).await;
}

/// The kind of consumer that a consumer group uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConsumeMode {
    /// A push consumer with a concurrent listener.
    Push,
    /// A push consumer with an ordered listener.
    PushOrderly,
    /// A pull consumer that polls for messages.
    Poll,
}

/// Runs a member of a consumer group. This never returns.
pub(crate) async fn consume(world: World, number: u32, group: &str, mode: ConsumeMode, log: Deliveries) {
    let client = Client::new(client_config(world));
    let consume_from_where = ConsumeFromWhere::FirstOffset;
    if mode == ConsumeMode::Poll {
        let settings = LitePullConsumerConfig { consume_from_where, ..LitePullConsumerConfig::new(group) };
        return consume_by_polling(client, settings, number, &log).await;
    }
    let settings = PushConsumerConfig { consume_from_where, ..PushConsumerConfig::new(group) };
    let consumer = PushConsumer::new(client, settings).expect("good settings");
    // Every message has this tag, so if the tag filter wrongly drops one, the checks report it as missing.
    consumer
        .subscribe("Plain", MessageSelector::by_tag(PLAIN_TAG))
        .await
        .expect("tags are not checked by a broker");
    let work = Duration::from_millis(1);
    let listener =
        recording_listener(number, mode == ConsumeMode::PushOrderly, work, Arc::new(|_| true), &log);
    consumer.register_message_listener(listener).expect("it has none yet");
    while let Err(error) = consumer.start().await {
        check_start_error(&error);
    }
    std::future::pending::<()>().await;
}

/// Consumes the topic "Plain" forever, and records each delivery in `log`. `number` identifies the consumer.
async fn consume_by_polling(client: Client, settings: LitePullConsumerConfig, number: u32, log: &Deliveries) {
    let consumer = LitePullConsumer::start(client, settings).await.expect("good settings");
    while let Err(error) = consumer.subscribe("Plain", MessageSelector::all()).await {
        check_start_error(&error);
    }
    loop {
        let messages = consumer.poll(Duration::from_secs(1)).await.expect("it is not shut down");
        for message in &messages {
            begin_delivery(number, message, &plain_queue(message.queue_id.unsigned_abs()), log)
                .mark_consumed();
        }
    }
}

/// Repeatedly queries the end offsets of queues, and checks that they include every message acknowledged before the query.
///
/// A leader may delay its answer by up to a second while entries that it has appended are being committed, so the queries use the
/// Java client's generous timeout of 3 s. The pauses between queries are random, so that they do not run in step with periodic
/// events.
pub(crate) async fn query_queue_ends(world: World, random: Random, shared: ProgramState) {
    let client = Client::new(ClientConfig { try_timeout: Duration::from_secs(3), ..client_config(world) });
    while !shared.stop.load(Ordering::Relaxed) {
        let pause_max = if random.below(2) == 0 { 50 } else { 1000 };
        tokio::time::sleep(Duration::from_millis(10 + random.below(pause_max))).await;
        let Some(ack_gaps) = shared.ack_gaps() else { continue };
        let queue = random.below(u64::from(QUEUES_PER_TOPIC)) as u32;
        let acknowledged = ack_gaps.queue_end(queue);
        let Ok(end) = client.max_offset(&plain_queue(queue)).await else { continue };
        shared.reads.fetch_add(1, Ordering::Relaxed);
        if (end as u64) < acknowledged {
            let what = format!(
                "queue {queue} was reported to end at {end}, although messages up to {acknowledged} had been acknowledged"
            );
            shared.breaches.lock().add(Promise::FreshReads, what);
        }
    }
}

/// Deletes and recreates a topic repeatedly, and records any violations of [`Promise::Deleted`].
pub(crate) async fn recreate_topic(world: World, topic: &str, shared: ProgramState) {
    let clock = world.clock.clone();
    let client = Client::new(client_config(world));
    let recreation = TopicRecreation::new(client, clock, topic, "Plain", Duration::from_secs(3));
    let report = recreation.run(&shared.stop).await;
    shared.reads.fetch_add(report.generations, Ordering::Relaxed);
    let mut breaches = shared.breaches.lock();
    report.violations.iter().for_each(|what| breaches.add(Promise::Deleted, what));
}

/// Sets the desired role of a node in the first group, and repeats that until a leader accepts it.
pub(crate) async fn set_role(world: World, node: HostId, role: &str) {
    let any = || format!("{}:8081", host_ip(world.random.below(MEMBER_COUNT as u64) as usize));
    while raftmq::set_role(&*world.network, &any(), BROKER_NAMES[0], (node as u64 + 1, role)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Repeatedly makes a member a learner and then a voter again.
pub(crate) async fn change_roles(world: World, random: Random, brokers: &[&str], shared: ProgramState) {
    while !shared.stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(500 + random.below(2000))).await;
        let broker = brokers[random.below(brokers.len() as u64) as usize];
        let node = 1 + random.below(MEMBER_COUNT as u64);
        for role in ["learner", "voter"] {
            // The demotion to learner may fail, but the promotion back to voter is retried until it succeeds.
            loop {
                let any = format!("{}:8081", host_ip(random.below(MEMBER_COUNT as u64) as usize));
                let result = raftmq::set_role(&*world.network, &any, broker, (node, role)).await;
                if result.is_ok() || role == "learner" {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            shared.reads.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(random.below(1500))).await;
        }
    }
}

/// Repeatedly changes the retention time. When told to stop, it sets a long retention time so that no more messages expire.
pub(crate) async fn change_retention(
    world: World,
    random: Random,
    shared: ProgramState,
    clock: Arc<dyn Clock>,
) {
    const LONG_RETENTION: Duration = Duration::from_secs(72 * 3600);
    let admin = Admin::new(Client::new(client_config(world)));
    let set = async |retention: Duration| {
        let time = format!("{}ms", retention.as_millis());
        shared.retention.begin_setting(clock.monotonic(), retention);
        while admin.update_broker_config(&[("fileReservedTime", &time)]).await.is_err() {}
        shared.retention.finish_setting(clock.monotonic());
    };
    while !shared.stop.load(Ordering::Relaxed) {
        set(Duration::from_millis(1000 + random.below(8000))).await;
        tokio::time::sleep(Duration::from_millis(random.below(5000))).await;
    }
    set(LONG_RETENTION).await;
    // Waits for deletions that the leader decided on under the previous retention time.
    tokio::time::sleep(Duration::from_secs(5)).await;
}

/// Repeatedly records the first offset of a queue.
pub(crate) async fn watch_first_offset(
    world: World,
    queue: u32,
    shared: ProgramState,
    clock: Arc<dyn Clock>,
) {
    let client = Client::new(ClientConfig { try_timeout: Duration::from_secs(3), ..client_config(world) });
    loop {
        tokio::time::sleep(FIRST_OFFSET_INTERVAL).await;
        let asked = clock.monotonic();
        if shared.ack_gaps().is_some()
            && let Ok(first) = client.min_offset(&plain_queue(queue)).await
        {
            shared.retention.add_first_offset(queue, asked, clock.monotonic(), first.unsigned_abs());
        }
    }
}

/// Returns the first offsets of the plain topic's queues.
pub(crate) async fn first_offsets(world: World) -> BTreeMap<u32, u64> {
    let client = Client::new(ClientConfig { try_timeout: Duration::from_secs(3), ..client_config(world) });
    let mut first = BTreeMap::new();
    for queue in 0..QUEUES_PER_TOPIC {
        let offset = loop {
            if let Ok(offset) = client.min_offset(&plain_queue(queue)).await {
                break offset;
            }
        };
        first.insert(queue, offset.unsigned_abs());
    }
    first
}

/// Commits offsets and queries them: a committed offset must never decrease.
pub(crate) async fn check_committed_offsets(world: World, random: Random, shared: ProgramState) {
    let client = Client::new(client_config(world));
    let consumer = PullConsumer::new(client, "committer").expect("a good name");
    let queue = plain_queue(0);
    // `certain` is the last offset whose commit was acknowledged; `tried` is the last one that was sent.
    let (mut certain, mut tried) = (0, 0);
    while !shared.stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(10 + random.below(30))).await;
        // Some rounds only query, because a commit would hide an offset that a new leader has wrong.
        if random.below(3) == 0 {
            tried += 1;
            if consumer.update_offset(&queue, tried).await.is_ok() {
                certain = tried;
            }
        }
        let Ok(found) = consumer.query_offset(&queue).await else { continue };
        shared.reads.fetch_add(1, Ordering::Relaxed);
        let found = found.unwrap_or(0);
        if !(certain..=tried).contains(&found) {
            let what = format!(
                "offset {certain} was committed and {tried} was sent, but the committed offset is {found}"
            );
            shared.breaches.lock().add(Promise::Offsets, what);
        }
    }
}
