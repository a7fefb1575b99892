//! Client programs that use one broker group while its members change: producers that each prefer a different name server, and
//! consumers of messages that are delayed or sent back. They record events with the simulation's time, because the machines'
//! clocks may be wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_client::{
    Client, ClientConfig, ClientError, ConsumeConcurrentlyStatus, ConsumeFromWhere, Message, MessageExt,
    MessageListener, MessageQueue, MessageSelector, Producer, PushConsumer, PushConsumerConfig, TopicConfig,
    World,
};
use raftmq_world::Clock;

use crate::cluster::BROKER_NAMES;
use crate::network::HostId;

/// The number of producers of plain messages.
pub(crate) const PLAIN_PRODUCERS: usize = 3;
/// The number of queues of every topic.
pub(crate) const QUEUES_PER_TOPIC: u32 = 2;
/// The topic of plain messages.
pub(crate) const PLAIN_TOPIC: &str = "Plain";
/// The topic of delayed messages.
pub(crate) const DELAYED_TOPIC: &str = "Delayed";
/// The topic of messages that their consumer sends back.
const SENT_BACK_TOPIC: &str = "SentBack";
/// Every message body is a unique text that begins with this prefix and ends with a semicolon.
const TEXT_PREFIX: &str = "message ";
/// The number of programs that query the ends of queues.
pub(crate) const READER_COUNT: usize = 3;
/// The pause of a producer of plain messages between two sends.
const PLAIN_SEND_PAUSE: Duration = Duration::from_millis(100);
/// The pause of a producer between two sends of messages that are delayed or sent back.
const DELAYED_SEND_PAUSE: Duration = Duration::from_millis(700);
/// The interval at which name servers are queried for the leader.
const ROUTE_INTERVAL: Duration = Duration::from_secs(1);
/// The delays of messages with an individual delivery time, in ms.
const DELAYS_MS: [u64; 3] = [1000, 3000, 8000];
/// The delay levels that are used, with their delays in ms.
const DELAY_LEVELS: [(u32, u64); 2] = [(1, 1000), (2, 5000)];
/// The shortest time until a message is delivered again: 10 s after it was sent back, or 5 s if sending it back failed.
const REDELIVERY_TIME_MIN: Duration = Duration::from_secs(5);
/// Messages may arrive this much early, because even clocks without an injected fault differ a little.
const EARLINESS_MAX: Duration = Duration::from_millis(500);
/// A delayed message counts as late if it is overdue by more than this many seconds. Only seconds in which the group served
/// clients are counted.
const LATENESS_SECONDS_MAX: usize = 40;

/// Checks the error from a consumer's start. An unreachable name server is expected, and the caller retries; any other error
/// panics.
pub(crate) fn check_start_error(error: &ClientError) {
    assert!(matches!(error, ClientError::NameServer { .. }), "{error}");
}

/// An acknowledged message.
#[derive(Clone, Debug)]
pub(crate) struct AckedMessage {
    pub(crate) text: String,
    /// The simulated times of the send and of its acknowledgement.
    pub(crate) sent_at: Duration,
    pub(crate) acked_at: Duration,
    /// The node that acknowledged the message as the leader.
    pub(crate) leader: Option<HostId>,
    /// The requested delay; zero for plain messages.
    delay: Duration,
}

/// A handle for running the client programs and reading the events that they record. Clones share the events.
#[derive(Clone)]
pub(crate) struct UserPrograms(Arc<ProgramEvents>);

/// The state that the client programs share, mainly what they have observed.
struct ProgramEvents {
    clock: Arc<dyn Clock>,
    name_servers: Vec<String>,
    stop: AtomicBool,
    plain: Mutex<Vec<AckedMessage>>,
    delayed: Mutex<Vec<AckedMessage>>,
    /// The leader that each name server listed in its last answer, with the time of that answer.
    listed: Mutex<BTreeMap<usize, (Duration, Option<HostId>)>>,
    /// A lower bound on the end offset of each queue, derived from the acknowledged messages.
    queue_ends: Mutex<BTreeMap<i32, i64>>,
    /// Descriptions of stale reads: end offsets that did not include an acknowledged message.
    stale_reads: Mutex<Vec<String>>,
    /// The time of the latest acknowledged send of each producer of plain messages, by producer number.
    served: Mutex<BTreeMap<usize, Duration>>,
    /// The time at which each delayed message first reached its consumer, by message text.
    arrived: Mutex<BTreeMap<String, Duration>>,
    /// The time of the first delivery of each retry of a sent-back message, by message text and retry count.
    sent_back: Mutex<BTreeMap<(String, i32), Duration>>,
}

/// Returns all message texts found in `bytes`, such as the raw contents of a log.
pub(crate) fn texts_in(bytes: &[u8]) -> BTreeSet<String> {
    let begins = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(TEXT_PREFIX.as_bytes()));
    let text = |at: usize| {
        let rest = &bytes[at..];
        let end = rest.iter().position(|byte| *byte == b';')?;
        std::str::from_utf8(&rest[..=end]).ok().map(str::to_owned)
    };
    begins.filter_map(text).collect()
}

/// Returns the node that stored a message. The id starts with the node's IP address in hex, whose last byte is the `HostId` plus
/// 1.
fn node_in_message_id(offset_message_id: &str) -> Option<HostId> {
    let ip = u32::from_str_radix(offset_message_id.get(..8)?, 16).ok()?;
    (ip as u8).checked_sub(1).map(HostId::from)
}

fn host_at(address: &str) -> Option<HostId> {
    let (ip, _) = address.rsplit_once(':')?;
    ip.rsplit_once('.')?.1.parse::<HostId>().ok()?.checked_sub(1)
}

fn text_of(message: &MessageExt) -> String {
    String::from_utf8_lossy(&message.body).into_owned()
}

impl UserPrograms {
    /// Prepares programs that use these name servers.
    pub(crate) fn new(clock: Arc<dyn Clock>, name_servers: &str) -> Self {
        Self(Arc::new(ProgramEvents {
            clock,
            name_servers: name_servers.split(';').map(str::to_owned).collect(),
            stop: AtomicBool::new(false),
            plain: Mutex::default(),
            delayed: Mutex::default(),
            listed: Mutex::default(),
            queue_ends: Mutex::default(),
            stale_reads: Mutex::default(),
            served: Mutex::default(),
            arrived: Mutex::default(),
            sent_back: Mutex::default(),
        }))
    }

    /// Tells all producers to end.
    pub(crate) fn stop(&self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.0.stop.load(Ordering::Relaxed)
    }

    /// Returns the settings of a client. The client prefers the name server with this number, and changes to another one only if
    /// that server fails.
    pub(crate) fn config(&self, world: World, number: usize) -> ClientConfig {
        let mut name_servers = self.0.name_servers.clone();
        let first = number % name_servers.len();
        name_servers.rotate_left(first);
        ClientConfig { world, ..ClientConfig::new(&name_servers.join(";")) }
    }

    /// Returns the time of the latest acknowledged send of a producer of plain messages, or zero if it has none.
    pub(crate) fn last_served_at(&self, producer: usize) -> Duration {
        self.0.served.lock().get(&producer).copied().unwrap_or_default()
    }

    /// Returns the acknowledged plain messages.
    pub(crate) fn plain_messages(&self) -> Vec<AckedMessage> {
        self.0.plain.lock().clone()
    }

    /// Returns the acknowledged plain and delayed messages.
    pub(crate) fn acknowledged_messages(&self) -> Vec<AckedMessage> {
        [self.plain_messages(), self.0.delayed.lock().clone()].concat()
    }

    /// Creates the topics as soon as there is a leader.
    pub(crate) async fn make_topics(self, world: World) {
        let client = Client::new(self.config(world, 0));
        for topic in [PLAIN_TOPIC, DELAYED_TOPIC, SENT_BACK_TOPIC] {
            let config = TopicConfig {
                topic_name: topic.to_owned(),
                read_queue_nums: QUEUES_PER_TOPIC as i32,
                write_queue_nums: QUEUES_PER_TOPIC as i32,
                ..TopicConfig::default()
            };
            while client.create_topic(&config).await.is_err() {
                tokio::time::sleep(PLAIN_SEND_PAUSE).await;
            }
        }
    }

    /// Sends messages with unique texts until [`stop`](Self::stop) is called. `message` builds a message from its text and
    /// sequence number, and also returns the delay that it requests. `on_stored` is called for each acknowledged message.
    async fn send(
        &self,
        world: World,
        (name, number): (&str, usize),
        message: impl Fn(&str, u64) -> (Message, Duration),
        pause: Duration,
        on_stored: impl Fn(AckedMessage),
    ) {
        let producer = Producer::new(Client::new(self.config(world, number)), name).expect("a good name");
        for sequence in 0.. {
            if self.is_stopped() {
                return;
            }
            let (text, sent) =
                (format!("{TEXT_PREFIX}{name}.{number}.{sequence};"), self.0.clock.monotonic());
            let (message, delay) = message(&text, sequence);
            if let Ok(result) = producer.send(&message).await {
                if message.topic == PLAIN_TOPIC {
                    let mut ends = self.0.queue_ends.lock();
                    let end = ends.entry(result.queue.queue_id).or_default();
                    *end = (result.queue_offset + 1).max(*end);
                }
                let leader = node_in_message_id(&result.offset_message_id);
                on_stored(AckedMessage {
                    text,
                    sent_at: sent,
                    acked_at: self.0.clock.monotonic(),
                    leader,
                    delay,
                });
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Runs a producer of plain messages.
    pub(crate) async fn produce(self, world: World, number: usize) {
        let plain = |text: &str, _| (Message::new(PLAIN_TOPIC, text.to_owned()), Duration::ZERO);
        self.send(world, ("plain", number), plain, PLAIN_SEND_PAUSE, |stored| {
            self.0.served.lock().insert(number, stored.acked_at);
            self.0.plain.lock().push(stored);
        })
        .await;
    }

    /// Queries the end offsets of queues, and checks that they include every message acknowledged before the query. This never
    /// returns.
    pub(crate) async fn query_queue_ends(self, world: World, number: usize) {
        let random = world.random.clone();
        let client = Client::new(self.config(world, number));
        loop {
            tokio::time::sleep(Duration::from_millis(5 + random.below(40))).await;
            let queue_id = random.below(u64::from(QUEUES_PER_TOPIC)) as i32;
            let queue =
                MessageQueue { topic: PLAIN_TOPIC.to_owned(), broker_name: BROKER_NAME.to_owned(), queue_id };
            let acknowledged = self.0.queue_ends.lock().get(&queue_id).copied().unwrap_or_default();
            if let Ok(end) = client.max_offset(&queue).await
                && end < acknowledged
            {
                let at = self.0.clock.monotonic();
                let what = format!(
                    "queue {queue_id} was reported to end at {end} at {at:?}, but {acknowledged} messages were acknowledged"
                );
                self.0.stale_reads.lock().push(what);
            }
        }
    }

    /// Returns descriptions of stale reads: end offsets that did not include an acknowledged message.
    pub(crate) fn stale_reads(&self) -> Vec<String> {
        self.0.stale_reads.lock().clone()
    }

    /// Runs a producer of delayed messages, which alternate between delay levels and individual delivery times.
    pub(crate) async fn produce_delayed(self, world: World) {
        let delayed = |text: &str, sequence: u64| {
            let message = Message::new(DELAYED_TOPIC, text.to_owned());
            let nth = (sequence / 2) as usize;
            let (message, ms) = if sequence.is_multiple_of(2) {
                let (level, ms) = DELAY_LEVELS[nth % DELAY_LEVELS.len()];
                (message.with_delay_level(level), ms)
            } else {
                let ms = DELAYS_MS[nth % DELAYS_MS.len()];
                (message.with_delay_time_ms(ms), ms)
            };
            (message, Duration::from_millis(ms))
        };
        self.send(world, ("delayed", 0), delayed, DELAYED_SEND_PAUSE, |stored| {
            self.0.delayed.lock().push(stored)
        })
        .await;
    }

    /// Runs the producer of the messages that [`Self::run_send_back_consumer`] sends back.
    pub(crate) async fn produce_for_send_back(self, world: World) {
        let plain = |text: &str, _| (Message::new(SENT_BACK_TOPIC, text.to_owned()), Duration::ZERO);
        self.send(world, ("returned", 0), plain, DELAYED_SEND_PAUSE, |_| {}).await;
    }

    /// Runs a consumer that calls `note` for every message and sends it back if `note` returns false. This never returns.
    async fn consume(
        &self,
        world: World,
        topic: &str,
        note: impl Fn(&Self, &MessageExt) -> bool + Copy + Send + Sync + 'static,
    ) {
        let settings = PushConsumerConfig {
            consume_from_where: ConsumeFromWhere::FirstOffset,
            ..PushConsumerConfig::new(format!("of-{topic}"))
        };
        let client = Client::new(self.config(world, 1));
        let consumer = PushConsumer::new(client, settings).expect("good settings");
        consumer.subscribe(topic, MessageSelector::all()).await.expect("it is not checked by a broker");
        let users = self.clone();
        let listener = MessageListener::concurrently_fn(move |messages, _| {
            let sent_back = messages.iter().filter(|message| !note(&users, message)).count();
            async move {
                match sent_back {
                    0 => ConsumeConcurrentlyStatus::ConsumeSuccess,
                    _ => ConsumeConcurrentlyStatus::ReconsumeLater,
                }
            }
        });
        consumer.register_message_listener(listener).expect("it has none yet");
        while let Err(error) = consumer.start().await {
            check_start_error(&error);
        }
        std::future::pending::<()>().await;
    }

    /// Runs the consumer of delayed messages.
    pub(crate) async fn consume_delayed(self, world: World) {
        self.consume(world, DELAYED_TOPIC, |users, message| {
            users.0.arrived.lock().entry(text_of(message)).or_insert_with(|| users.0.clock.monotonic());
            true
        })
        .await;
    }

    /// Runs the consumer that sends all messages back.
    pub(crate) async fn run_send_back_consumer(self, world: World) {
        self.consume(world, SENT_BACK_TOPIC, |users, message| {
            let nth = (text_of(message), message.reconsume_times);
            users.0.sent_back.lock().entry(nth).or_insert_with(|| users.0.clock.monotonic());
            false
        })
        .await;
    }

    /// Counts the seconds between `from` and `until` in which at least one plain message was acknowledged.
    fn served_seconds(&self, from: Duration, until: Duration) -> usize {
        let plain = self.0.plain.lock();
        let served = plain.iter().filter(|stored| (from..until).contains(&stored.acked_at));
        served.map(|stored| stored.acked_at.as_secs()).collect::<BTreeSet<_>>().len()
    }

    /// Returns descriptions of the delayed messages that arrived early or very late; one that is long overdue counts as late. A
    /// message is never late if `may_be_lost` accepts it, or if it has not arrived and is in `skipped`, the texts of the messages
    /// whose offsets the consumer has skipped.
    pub(crate) fn mistimed_messages(
        &self,
        may_be_lost: impl Fn(&AckedMessage) -> bool,
        skipped: &BTreeSet<String>,
    ) -> Vec<String> {
        let (arrived, now) = (self.0.arrived.lock(), self.0.clock.monotonic());
        let timing_error = |stored: &AckedMessage| {
            let came = arrived.get(&stored.text).copied();
            let due = stored.sent_at + stored.delay;
            if let Some(came) = came.filter(|came| *came + EARLINESS_MAX < due) {
                return Some(format!("{} was due at {due:?} but arrived at {came:?}", stored.text));
            }
            let is_passed_over = came.is_none() && skipped.contains(&stored.text);
            let is_late = !is_passed_over
                && !may_be_lost(stored)
                && self.served_seconds(stored.acked_at + stored.delay, came.unwrap_or(now))
                    > LATENESS_SECONDS_MAX;
            is_late.then(|| format!("{} was due at {due:?} but arrived late, at {came:?}", stored.text))
        };
        self.0.delayed.lock().iter().filter_map(timing_error).collect()
    }

    /// Returns descriptions of the messages that were delivered again too early after they were sent back.
    pub(crate) fn early_retries(&self) -> Vec<String> {
        let returned = self.0.sent_back.lock();
        let wrong = |((text, times), came): (&(String, i32), &Duration)| {
            let before = returned.get(&(text.clone(), times - 1))?;
            (*came + EARLINESS_MAX < *before + REDELIVERY_TIME_MIN).then(|| {
                format!("{text} was sent back at {before:?} and arrived for retry {times} at {came:?}")
            })
        };
        returned.iter().filter_map(wrong).collect()
    }

    /// Repeatedly queries a name server for the group's leader. This never returns.
    pub(crate) async fn watch_routes(self, world: World, name_server: usize) {
        let own = vec![self.0.name_servers[name_server].clone()];
        let client = Client::new(ClientConfig { name_servers: own, ..self.config(world, name_server) });
        let mut lookup = 0;
        loop {
            tokio::time::sleep(ROUTE_INTERVAL).await;
            let routed = client.routes().refresh(PLAIN_TOPIC, lookup, false).await;
            let mut listed = self.0.listed.lock();
            match routed {
                Ok(routed) => {
                    lookup = routed.lookup;
                    let leader = routed.route.leader(BROKER_NAME).and_then(host_at);
                    listed.insert(name_server, (self.0.clock.monotonic(), leader));
                }
                Err(_) => {
                    listed.remove(&name_server);
                }
            }
        }
    }

    /// Returns the leaders that the name servers listed recently, by the number of the name server.
    pub(crate) fn listed_leaders(&self) -> Vec<(usize, Option<HostId>)> {
        let (listed, now) = (self.0.listed.lock(), self.0.clock.monotonic());
        let current = listed.iter().filter(|(_, (at, _))| now <= *at + 3 * ROUTE_INTERVAL);
        current.map(|(server, (_, leader))| (*server, *leader)).collect()
    }

    /// Returns the number of name servers.
    pub(crate) fn name_server_count(&self) -> usize {
        self.0.name_servers.len()
    }

    /// Returns the address of the name server that a client with this number prefers.
    pub(crate) fn name_server(&self, number: usize) -> &str {
        &self.0.name_servers[number % self.0.name_servers.len()]
    }
}

/// The broker name of the group that the programs use.
pub(crate) const BROKER_NAME: &str = BROKER_NAMES[0];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_found_in_a_log() {
        let log = b"\0\x07message plain.1.22;\x01\x02message delayed.0.3;message torn";
        let found = ["message delayed.0.3;", "message plain.1.22;"].map(str::to_owned);
        assert_eq!(texts_in(log), BTreeSet::from(found));
    }

    #[derive(Debug)]
    struct StoppedClock(Duration);

    impl Clock for StoppedClock {
        fn now_ms(&self) -> i64 {
            self.0.as_millis() as i64
        }

        fn monotonic(&self) -> Duration {
            self.0
        }
    }

    #[test]
    fn missing_delayed_message_is_late_unless_skipped() {
        let users = UserPrograms::new(Arc::new(StoppedClock(Duration::from_secs(100))), "10.0.0.1:9876");
        let stored = |text: &str, second| {
            let at = Duration::from_secs(second);
            AckedMessage {
                text: text.to_owned(),
                sent_at: at,
                acked_at: at,
                leader: None,
                delay: Duration::ZERO,
            }
        };
        users.0.plain.lock().extend((0..100).map(|second| stored("plain", second)));
        users.0.delayed.lock().push(stored("delayed", 1));
        let late = |passed_over: &[&str]| {
            let passed_over: BTreeSet<_> = passed_over.iter().map(|text| (*text).to_owned()).collect();
            users.mistimed_messages(|_| false, &passed_over).len()
        };
        assert_eq!(late(&["another"]), 1);
        assert_eq!(late(&["delayed"]), 0);
    }
}
