//! A producer that sends one message after the other to one queue, and retries each until it is stored or given up.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use raftmq_client::{Client, ClientError};
use raftmq_message::id::{OffsetMessageId, UniqueKeys};
use raftmq_remoting::Command;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{SendHeader, SendResponse};
use tokio::time::{Instant, sleep, timeout};

use crate::ack_gap_monitor::AckGapMonitor;
use crate::body::MessageStamp;
use crate::history::{Ack, ProducerHistory, SentMessage};

/// The broker name of the only or first group of a test cluster.
pub const BROKER_NAME: &str = "broker-a";
/// The pause before the first retry of a message. It doubles with each further one.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(50);
/// A producer retries with the same unique key for this long. After that it starts a new send with a new key. Official clients
/// keep retrying a send for at least this long.
const SEND_TIMEOUT: Duration = Duration::from_secs(8);

/// The settings of the producers of a run.
#[derive(Debug, Clone)]
pub struct WorkloadOptions {
    /// Addresses of the name servers, separated by semicolons.
    pub name_servers: String,
    /// The broker name of the group to which the producers send.
    pub broker_name: String,
    /// The topic, which is created if it does not exist.
    pub topic: String,
    /// The number of queues. Producers are assigned to them in turn.
    pub queues: u32,
    /// TCP connections to the leader.
    pub connections: u32,
    /// Producers that share a connection. Each has one message in flight.
    pub producers_per_connection: u32,
    /// Length of every body, at least [`crate::body::STAMP_BYTES`].
    pub body_bytes: usize,
    /// Properties of every message, encoded as brokers store them.
    pub properties: String,
    /// The number of the run, which every message body contains.
    pub run: u64,
    /// The timeout of a single send attempt.
    pub try_timeout: Duration,
    /// The time after which the producer stops retrying a message and sends the next one.
    pub message_timeout: Duration,
    /// The pause of a producer between two messages.
    pub pause: Duration,
}

impl WorkloadOptions {
    /// Returns true if the producers wait about as long for a reply as official clients do.
    pub fn has_client_timeouts(&self) -> bool {
        self.try_timeout > Duration::from_secs(2)
    }

    /// Returns the default settings: eight connections with four producers each.
    pub fn new(name_servers: String, run: u64) -> Self {
        Self {
            name_servers,
            broker_name: BROKER_NAME.to_owned(),
            topic: "ClusterTest".to_owned(),
            queues: 8,
            connections: 8,
            producers_per_connection: 4,
            body_bytes: 128,
            properties: String::new(),
            run,
            // This is shorter than an election, so waiting for a hung leader adds little to the time of a failover.
            try_timeout: Duration::from_millis(300),
            message_timeout: Duration::from_secs(60),
            pause: Duration::ZERO,
        }
    }
}

/// Sends the messages of one producer and records their outcomes.
#[derive(Debug)]
pub struct SequentialProducer {
    number: u32,
    queue: u32,
    client: Client,
    options: WorkloadOptions,
    ack_gaps: Arc<AckGapMonitor>,
    stop: Arc<AtomicBool>,
    /// The sequence number of the route lookup that the producer used last. A refresh asks for a newer lookup.
    last_lookup: u64,
    keys: UniqueKeys,
}

/// One send with all of its retries, which have the same unique key, as in official clients.
struct SendCall {
    properties: String,
    /// No retry begins after this time.
    deadline: Instant,
    /// True if one of the attempts may have stored the message.
    may_be_stored: bool,
}

/// The outcome of a single send attempt.
enum TryOutcome {
    Acknowledged {
        queue_offset: u64,
        physical_offset: u64,
    },
    /// The attempt has not stored the message and never will.
    NotStored,
    /// The attempt may have stored the message, or may still do so.
    Unknown,
}

impl SequentialProducer {
    /// Creates a producer. `number` identifies it within the test run and selects its queue. Producers may share a `client`.
    pub fn new(
        number: u32,
        client: Client,
        options: &WorkloadOptions,
        ack_gaps: Arc<AckGapMonitor>,
        stop: Arc<AtomicBool>,
    ) -> Self {
        let queue = number % options.queues;
        // The salt makes the unique keys of this producer differ from those of all others.
        let salt = options
            .topic
            .bytes()
            .fold(options.run as u32, |sum, byte| sum.wrapping_mul(31) ^ u32::from(byte));
        let keys = UniqueKeys::new([127, 0, 0, 1].into(), number, salt);
        Self { number, queue, client, options: options.clone(), ack_gaps, stop, last_lookup: 0, keys }
    }

    /// Sends messages until `stop` is set, and then finishes the current one.
    pub async fn run(mut self) -> ProducerHistory {
        let mut messages = Vec::new();
        while !self.stop.load(Ordering::Acquire) {
            messages.push(self.send_until_stored(messages.len() as u64).await);
            if !self.options.pause.is_zero() {
                sleep(self.options.pause).await;
            }
        }
        ProducerHistory { queue: self.queue, messages }
    }

    /// Sends a message, and retries until it is stored or `message_timeout` has passed.
    async fn send_until_stored(&mut self, sequence: u64) -> SentMessage {
        let sent_us = self.ack_gaps.now_us();
        let stamp = MessageStamp { run: self.options.run, producer: self.number, sequence, sent_us };
        let body = Bytes::from(stamp.body(self.options.body_bytes));
        let deadline = Instant::now() + self.options.message_timeout;
        let mut sent = SentMessage { sent_us, unknown_tries: 0, unknown_sends: 0, ack: None };
        let mut call = self.start_send_call();
        let mut retry_pause = RETRY_PAUSE_MIN;
        loop {
            match self.try_send(&call.properties, &body).await {
                TryOutcome::Acknowledged { queue_offset, physical_offset } => {
                    let at_us = self.ack_gaps.record_ack(self.queue, queue_offset);
                    sent.ack = Some(Ack { queue_offset, physical_offset, at_us });
                    return sent;
                }
                TryOutcome::NotStored => {}
                TryOutcome::Unknown => {
                    sent.unknown_tries += 1;
                    call.may_be_stored = true;
                }
            }
            if Instant::now() >= deadline {
                sent.unknown_sends += u32::from(call.may_be_stored);
                return sent;
            }
            self.refresh_route().await;
            sleep(retry_pause).await;
            retry_pause = (retry_pause * 2).min(RETRY_PAUSE_MAX);
            if Instant::now() >= call.deadline {
                sent.unknown_sends += u32::from(call.may_be_stored);
                call = self.start_send_call();
            }
        }
    }

    /// Returns the properties and the deadline that all attempts of one send share.
    fn start_send_call(&self) -> SendCall {
        // With short timeouts the messages get no unique key, so that the broker does not treat retries as duplicates.
        let properties = match self.options.has_client_timeouts() {
            true => {
                let key = self.keys.next((self.ack_gaps.now_us() / 1000) as i64);
                format!("UNIQ_KEY\u{1}{key}\u{2}{}", self.options.properties)
            }
            false => self.options.properties.clone(),
        };
        SendCall { properties, deadline: Instant::now() + SEND_TIMEOUT, may_be_stored: false }
    }

    async fn refresh_route(&mut self) {
        let refreshed = self.client.routes().refresh(&self.options.topic, self.last_lookup, false);
        // If the refresh fails, the next attempt uses the old route.
        let _ = timeout(self.options.try_timeout, refreshed).await;
    }

    async fn try_send(&mut self, properties: &str, body: &Bytes) -> TryOutcome {
        let answer = match self.call_leader(properties, body).await {
            Ok(answer) => answer,
            Err(error) if error.may_have_been_executed() => return TryOutcome::Unknown,
            Err(_) => return TryOutcome::NotStored,
        };
        match answer.code {
            response::SUCCESS => self.parse_ack(&answer),
            response::SYSTEM_BUSY | response::NO_PERMISSION | response::TOPIC_NOT_EXIST => {
                TryOutcome::NotStored
            }
            _ => TryOutcome::Unknown,
        }
    }

    /// Parses an acknowledgement. If it does not contain the message's position, the outcome counts as unknown.
    fn parse_ack(&self, answer: &Command) -> TryOutcome {
        let Ok(fields) = SendResponse::decode(answer) else { return TryOutcome::Unknown };
        let physical_offset = OffsetMessageId::parse(&fields.msg_id).map(|id| id.physical_offset);
        match (u64::try_from(fields.queue_offset), physical_offset) {
            (Ok(queue_offset), Ok(physical_offset)) if fields.queue_id == self.queue as i32 => {
                TryOutcome::Acknowledged { queue_offset, physical_offset }
            }
            _ => TryOutcome::Unknown,
        }
    }

    /// Sends the message to the leader once and returns the response, whatever its code.
    async fn call_leader(&mut self, properties: &str, body: &Bytes) -> Result<Command, ClientError> {
        let deadline = Instant::now() + self.options.try_timeout;
        let addr = self.leader_address(deadline).await?;
        let connection = self.client.connection_within(&addr, time_until(deadline)).await?;
        let header = SendHeader {
            default_topic: Cow::Borrowed("TBW102"),
            default_topic_queue_nums: 4,
            // The born timestamp need not be accurate, so the time since the start of the run is used instead of the wall clock.
            born_timestamp_ms: (self.ack_gaps.now_us() / 1000) as i64,
            properties: Cow::Borrowed(properties),
            ..send_header("cluster-tests", &self.options.topic, self.queue as i32)
        };
        let request = Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(body.clone());
        // The answer gets the whole timeout, however long connecting took: brokers detect a retry only after that long a wait.
        Ok(connection.call(request, self.options.try_timeout).await?)
    }

    async fn leader_address(&mut self, deadline: Instant) -> Result<String, ClientError> {
        let topic = &self.options.topic;
        let lookup = timeout(time_until(deadline), self.client.routes().get(topic)).await;
        let reason = "no name server answered in time".to_owned();
        let routed = lookup.map_err(|_| ClientError::NoRoute { topic: topic.clone(), reason })??;
        self.last_lookup = routed.lookup;
        let leader = routed.route.leader(&self.options.broker_name).map(str::to_owned);
        leader.ok_or_else(|| ClientError::Unroutable { topic: topic.clone(), what: "leader".to_owned() })
    }
}

/// Returns the header for sending a plain message to a queue of an existing topic. The send does not create the topic.
pub fn send_header<'a>(producer_group: &'a str, topic: &'a str, queue_id: i32) -> SendHeader<'a> {
    SendHeader {
        producer_group: Cow::Borrowed(producer_group),
        topic: Cow::Borrowed(topic),
        default_topic: Cow::Borrowed("none"),
        default_topic_queue_nums: 1,
        queue_id,
        sys_flag: 0,
        born_timestamp_ms: 0,
        flag: 0,
        properties: Cow::Borrowed(""),
        reconsume_times: 0,
        unit_mode: false,
        max_reconsume_times: None,
        batch: false,
        broker_name: Some(Cow::Borrowed(BROKER_NAME)),
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
