//! The programs of a pop workload. They send every request once, so that they know the outcome of each try.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;
use raftmq_client::{Client, ClientConfig, TopicConfig};
use raftmq_message::RecordIter;
use raftmq_message::topic::{dlq_topic, pop_retry_topic};
use raftmq_remoting::body::SubscriptionGroupConfig;
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{
    AckHeader, CreateTopicHeader, PopHeader, PopResponse, RecallHeader, SendHeader, SendResponse,
};
use raftmq_remoting::{Command, Ext, fastjson};
use raftmq_world::{Clock, Random};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::history::{
    AckOutcome, Delivery, FinalState, PopGroup, PopHistory, Position, RETRIES_MAX, RecallAnswer, StoredCopy,
};
use crate::leader_calls::{LeaderCalls, RETRY_PAUSE};
use crate::readback::{QueuePart, read_topic};
use crate::sequential_producer::{BROKER_NAME, send_header};

pub(super) const POPPED_TOPIC: &str = "Popped";
const RECALLED_TOPIC: &str = "Recalled";
pub(super) const QUEUES: i32 = 2;
pub(super) const TRY_TIMEOUT: Duration = Duration::from_secs(3);
const INVISIBLE_MS: u64 = 400;
const POLL_MS: i64 = 2000;
/// One message in this many is never acknowledged.
pub(super) const POISON_ONE_IN: u64 = 37;
/// The delay of the messages that are recalled.
const RECALL_DELAY_MS: u64 = 200;

/// A handle for running the programs and reading their history. Clones share the history.
#[derive(Clone)]
pub struct PopWorkload {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) random: Random,
    /// The topic whose route shows the leader.
    routed_topic: &'static str,
    pub(super) history: Arc<Mutex<PopHistory>>,
    is_stopped: Arc<AtomicBool>,
}

/// A delivery's index in the history, and the fields that acknowledge it.
type Held = (usize, AckHeader);

impl PopWorkload {
    /// `clock` has to be right for all programs. `routed_topic` is any topic that exists on the first broker.
    pub fn new(clock: Arc<dyn Clock>, random: Random, routed_topic: &'static str) -> Self {
        Self { clock, random, routed_topic, history: Arc::default(), is_stopped: Arc::default() }
    }

    /// Makes the producers end. The consumers go on.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn history(&self) -> PopHistory {
        self.history.lock().clone()
    }

    pub(super) fn calls(&self, config: ClientConfig) -> LeaderCalls {
        LeaderCalls::new(Client::new(config), self.routed_topic, TRY_TIMEOUT)
    }

    /// Pauses for a random time, and returns false if the producers have to end.
    pub(super) async fn goes_on_after(&self, pause_max_ms: u64) -> bool {
        sleep(Duration::from_millis(1 + self.random.below(pause_max_ms))).await;
        !self.is_stopped.load(Ordering::Relaxed)
    }

    /// Creates the topics and groups. The other programs may start after that.
    pub async fn prepare(self, config: ClientConfig) {
        let topic = |name: &str| {
            let (topic_name, read_queue_nums, write_queue_nums) = (name.to_owned(), QUEUES, QUEUES);
            let topic =
                TopicConfig { topic_name, read_queue_nums, write_queue_nums, ..TopicConfig::default() };
            Command::request(request::UPDATE_AND_CREATE_TOPIC, CreateTopicHeader::from(&topic).to_ext())
        };
        let group = |group: PopGroup| {
            let (group_name, retry_max_times) = (group.name().to_owned(), RETRIES_MAX);
            let settings = SubscriptionGroupConfig { group_name, retry_max_times, ..Default::default() };
            Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Ext::new())
                .with_body(fastjson::to_vec(&settings).unwrap_or_default())
        };
        // A gRPC consumer cannot ask to begin at the first message.
        let first_offset = |queue| {
            let mut request =
                offset_request(request::UPDATE_CONSUMER_OFFSET, PopGroup::Pushed, POPPED_TOPIC, queue);
            request.ext.set("commitOffset", "0");
            request
        };
        let (calls, topics) = (self.calls(config), [POPPED_TOPIC, RECALLED_TOPIC].map(topic));
        for request in topics.into_iter().chain(PopGroup::ALL.map(group)).chain((0..QUEUES).map(first_offset))
        {
            while successful(&calls, request.clone()).await.is_none() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Sends, recalls and reads committed offsets until [`stop`](Self::stop) is called.
    pub async fn produce(self, config: ClientConfig) {
        let calls = self.calls(config);
        tokio::join!(
            self.send_plain(&calls),
            self.send_and_recall(&calls),
            self.read_committed_offsets(&calls)
        );
    }

    pub(super) fn next_number(&self) -> u64 {
        let mut history = self.history.lock();
        history.next_number += 1;
        history.next_number
    }

    /// Sends the next message, and returns its number, its position and its recall handle if it is confirmed.
    async fn send(
        &self,
        calls: &LeaderCalls,
        topic: &str,
        properties: &str,
    ) -> Option<(u64, Position, String)> {
        let number = self.next_number();
        let header = SendHeader {
            properties: format!("{properties}UNIQ_KEY\u{1}POP{number}\u{2}").into(),
            ..send_header("popped", topic, self.random.below(QUEUES as u64) as i32)
        };
        let request =
            Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(number.to_string());
        let answer = successful(calls, request).await?;
        let stored = SendResponse::decode(&answer).ok()?;
        Some((
            number,
            (stored.queue_id, stored.queue_offset),
            stored.recall_handle.unwrap_or_default().into_owned(),
        ))
    }

    async fn send_plain(&self, calls: &LeaderCalls) {
        while self.goes_on_after(150).await {
            if let Some((number, position, _)) = self.send(calls, POPPED_TOPIC, "").await {
                self.history.lock().stored.insert(position, number);
            }
        }
    }

    /// Recalls messages at about the time at which they are due.
    async fn send_and_recall(&self, calls: &LeaderCalls) {
        let delay = format!("TIMER_DELAY_MS\u{1}{RECALL_DELAY_MS}\u{2}");
        while self.goes_on_after(200).await {
            let recall_at = tokio::time::Instant::now()
                + Duration::from_millis(RECALL_DELAY_MS - 10 + self.random.below(30));
            let Some((number, _, handle)) = self.send(calls, RECALLED_TOPIC, &delay).await else { continue };
            tokio::time::sleep_until(recall_at).await;
            let header = RecallHeader { topic: RECALLED_TOPIC.to_owned(), handle };
            let Ok(answer) = calls.call(Command::request(request::RECALL_MESSAGE, header.to_ext())).await
            else {
                continue;
            };
            let answer = match (answer.code, answer.remark.unwrap_or_default()) {
                (response::SUCCESS, _) => RecallAnswer::Recalled,
                (response::ILLEGAL_OPERATION, remark) if remark.contains("already delivered") => {
                    RecallAnswer::Delivered
                }
                (response::ILLEGAL_OPERATION, _) => RecallAnswer::Unknown,
                _ => continue,
            };
            self.history.lock().recalls.insert(number, answer);
        }
    }

    async fn read_committed_offsets(&self, calls: &LeaderCalls) {
        while self.goes_on_after(400).await {
            let queue = self.random.below(QUEUES as u64) as i32;
            let request =
                offset_request(request::QUERY_CONSUMER_OFFSET, PopGroup::Orderly, POPPED_TOPIC, queue);
            if let Some(offset) = offset_in(calls, request).await {
                self.history.lock().committed.push(((queue, offset), self.clock.monotonic()));
            }
        }
    }

    /// Runs a consumer of each remoting group. This never returns.
    pub async fn consume(self, config: ClientConfig) {
        let calls = Arc::new(self.calls(config));
        let concurrently = async {
            let mut working = JoinSet::new();
            loop {
                for held in self.pop(&calls, PopGroup::Concurrent).await {
                    let (own, calls) = (self.clone(), calls.clone());
                    working.spawn(async move { own.work_on(&calls, held).await });
                }
                while working.try_join_next().is_some() {}
            }
        };
        let in_order = async {
            loop {
                for held in self.pop(&calls, PopGroup::Orderly).await {
                    if !self.work_on(&calls, held).await {
                        break;
                    }
                }
            }
        };
        tokio::join!(concurrently, in_order);
    }

    async fn pop(&self, calls: &LeaderCalls, group: PopGroup) -> Vec<Held> {
        let header = PopHeader {
            consumer_group: group.name().to_owned(),
            topic: POPPED_TOPIC.to_owned(),
            queue_id: -1,
            max_msg_nums: 1 + self.random.below(6) as i32,
            invisible_time: INVISIBLE_MS.cast_signed(),
            poll_time: POLL_MS,
            born_time: 0,
            init_mode: 0,
            expression_type: None,
            expression: None,
            order: group == PopGroup::Orderly,
            attempt_id: None,
        };
        let asked_at = self.clock.monotonic();
        let answer = successful(calls, Command::request(request::POP_MESSAGE, header.to_ext())).await;
        let Some((Ok(popped), body)) = answer.map(|answer| (PopResponse::decode(&answer), answer.body))
        else {
            sleep(RETRY_PAUSE).await;
            return Vec::new();
        };
        let (mut history, mut held) = (self.history.lock(), Vec::<Held>::new());
        for record in RecordIter::new(&body).flatten() {
            let (queue_id, offset) = (record.queue_id(), record.queue_offset());
            let first = held.iter().find(|(_, ack)| ack.queue_id == queue_id && ack.topic == record.topic());
            history.deliveries.push(Delivery {
                group,
                number: number_in(record.body()).unwrap_or_default(),
                born_ms: record.born_timestamp_ms(),
                reconsume_times: record.reconsume_times(),
                asked_at,
                received_at: self.clock.monotonic(),
                batch_start: first.map_or(offset, |(_, ack)| ack.offset),
                ack: None,
            });
            let ack =
                AckHeader::of_message(group.name(), BROKER_NAME, &popped, (record.topic(), queue_id, offset));
            held.push((history.deliveries.len() - 1, ack));
        }
        held
    }

    /// Acknowledges a message at once, at about the end of its invisible time, after extending that time, or never. Returns true
    /// if the acknowledgement was confirmed.
    async fn work_on(&self, calls: &LeaderCalls, (index, header): Held) -> bool {
        let choice = self.random.below(30);
        if choice == 0 || self.history.lock().deliveries[index].number.is_multiple_of(POISON_ONE_IN) {
            return false;
        }
        if choice == 1 {
            let longer = AckHeader { invisible_time: Some(2 * INVISIBLE_MS.cast_signed()), ..header.clone() };
            successful(calls, Command::request(request::CHANGE_MESSAGE_INVISIBLETIME, longer.to_ext())).await;
        }
        if choice <= 3 {
            sleep(Duration::from_millis(INVISIBLE_MS - 10 + self.random.below(70))).await;
        }
        let sent_at = self.clock.monotonic();
        self.history.lock().deliveries[index].ack = Some((sent_at, AckOutcome::Unknown));
        let answer = calls.call(Command::request(request::ACK_MESSAGE, header.to_ext())).await;
        let outcome = match answer.map(|answer| answer.code) {
            Ok(response::SUCCESS) => AckOutcome::Confirmed(self.clock.monotonic()),
            Ok(response::NO_MESSAGE) => AckOutcome::Refused(self.clock.monotonic()),
            _ => AckOutcome::Unknown,
        };
        self.history.lock().deliveries[index].ack = Some((sent_at, outcome));
        matches!(outcome, AckOutcome::Confirmed(_))
    }

    /// Waits until all groups have consumed everything, and reads the topics. The producers must have ended.
    ///
    /// # Errors
    /// A topic cannot be read.
    pub async fn final_state(self, config: ClientConfig) -> Result<FinalState> {
        let calls = self.calls(config.clone());
        let offset = async |code, group, topic: &str, queue| loop {
            match calls.call(offset_request(code, group, topic, queue)).await {
                Ok(answer) if answer.code == response::SUCCESS => {
                    break answer.ext.get_i64("offset").ok().flatten().unwrap_or(0);
                }
                Ok(answer)
                    if matches!(answer.code, response::QUERY_NOT_FOUND | response::TOPIC_NOT_EXIST) =>
                {
                    break 0;
                }
                _ => sleep(RETRY_PAUSE).await,
            }
        };
        let mut end = FinalState::default();
        for group in PopGroup::ALL {
            // Only a message in flight adds to the retry topic. So the end of a queue is read after its committed offset.
            let retry_topic = pop_retry_topic(group.name(), POPPED_TOPIC);
            for (topic, queue) in (0..QUEUES).map(|queue| (POPPED_TOPIC, queue)).chain([(&*retry_topic, 0)]) {
                while offset(request::QUERY_CONSUMER_OFFSET, group, topic, queue)
                    .await
                    .max(offset(request::GET_MIN_OFFSET, group, topic, queue).await)
                    < offset(request::GET_MAX_OFFSET, group, topic, queue).await
                {
                    sleep(Duration::from_millis(INVISIBLE_MS)).await;
                }
            }
            let dead_letters = dlq_topic(group.name());
            if offset(request::GET_MAX_OFFSET, group, &dead_letters, 0).await > 0 {
                let copies = copies_in(&config, &dead_letters, 1).await?;
                end.dead_letters.extend(copies.into_iter().map(|copy| (group, copy)));
            }
        }
        let delivered = copies_in(&config, RECALLED_TOPIC, QUEUES.unsigned_abs()).await?;
        end.delivered.extend(delivered.iter().map(|copy| copy.number));
        for queue in 0..QUEUES {
            end.first_offsets.insert(queue, first_offset(&calls, queue).await);
        }
        Ok(end)
    }
}

async fn successful(calls: &LeaderCalls, request: Command) -> Option<Command> {
    calls.call(request).await.ok().filter(|answer| answer.code == response::SUCCESS)
}

fn offset_request(code: i32, group: PopGroup, topic: &str, queue: i32) -> Command {
    let fields = [("consumerGroup", group.name()), ("topic", topic), ("queueId", &queue.to_string())];
    Command::request(code, fields.into_iter().collect())
}

async fn offset_in(calls: &LeaderCalls, request: Command) -> Option<i64> {
    successful(calls, request).await?.ext.get_i64("offset").ok()?
}

/// Asks for the first offset of a popped queue until a leader answers.
pub(super) async fn first_offset(calls: &LeaderCalls, queue: i32) -> i64 {
    loop {
        let request = offset_request(request::GET_MIN_OFFSET, PopGroup::Orderly, POPPED_TOPIC, queue);
        match offset_in(calls, request).await {
            Some(offset) => return offset,
            None => sleep(RETRY_PAUSE).await,
        }
    }
}

pub(super) fn number_in(body: &[u8]) -> Option<u64> {
    std::str::from_utf8(body).ok()?.parse().ok()
}

async fn copies_in(config: &ClientConfig, topic: &str, queues: u32) -> Result<Vec<StoredCopy>> {
    let mut copies = Vec::new();
    let collect = |part| {
        let QueuePart::Messages { messages, .. } = part else { return Ok(()) };
        for message in messages {
            let number = number_in(&message.body).context("a body is not a number")?;
            copies.push(StoredCopy { number, born_ms: message.born_timestamp_ms });
        }
        Ok(())
    };
    read_topic(config.clone(), BROKER_NAME, topic, queues, collect)
        .await
        .with_context(|| format!("read {topic}"))?;
    Ok(copies)
}
