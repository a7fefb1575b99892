//! Copies delayed messages and dead letters to the new broker.
//!
//! A message enters the ledger after the new broker has acknowledged it. So an interruption loses nothing,
//! and repeats at most one batch.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures_util::future::join_all;
use raftmq_message::RecordView;
use raftmq_message::properties::{self, names};
use raftmq_message::record::sys_flag;
use raftmq_message::topic::AUTO_CREATE_TOPIC;
use raftmq_remoting::Command;
use raftmq_remoting::body::{MessageQueue, TopicConfig};
use raftmq_remoting::codes::request;
use raftmq_remoting::header::SendHeader;
use tokio::time::{Instant, sleep};

use crate::cluster::{NoAnswer, is_temporary, successful};
use crate::ledger::{Fingerprint, destination};
use crate::migration::Migration;
use crate::pending::{ListedMessage, MessageList, TIMER_ROLL_TIMES};
use crate::queues::PULL_MESSAGES;
use crate::status::Account;
use crate::topic_kind::TopicKind;

/// The ledger is written after this many messages.
const BATCH_MESSAGES: usize = 256;
const RECOUNT_PAUSE: Duration = Duration::from_secs(1);
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The properties with which the old broker has kept a message waiting.
const WAITING_PROPERTIES: [&str; 11] = [
    names::DELAY,
    names::REAL_TOPIC,
    names::REAL_QID,
    names::TRAN_MSG,
    names::TIMER_DELAY_SEC,
    names::TIMER_DELAY_MS,
    names::TIMER_DELIVER_MS,
    names::TIMER_OUT_MS,
    names::TIMER_ENQUEUE_MS,
    "TIMER_DEQUEUE_MS",
    TIMER_ROLL_TIMES,
];

/// The number of refused messages of each topic, with the first reason.
type Refusals = BTreeMap<String, (u64, anyhow::Error)>;

impl Migration<'_> {
    /// Fails if the new broker would refuse the delay of one of these messages.
    pub(crate) async fn check_delays(&self, messages: &MessageList) -> anyhow::Result<()> {
        let last_ms = messages.values().flatten().filter_map(|message| message.due_ms).max();
        let seconds = last_ms.map_or(0, |ms| ms.saturating_sub(self.now_ms()).saturating_add(999) / 1000);
        for broker in &self.record.to {
            let limit = self.cluster.profile(broker).await?.timer_seconds_max();
            ensure!(
                seconds <= limit,
                "cannot carry a message over, because it is due in {seconds} s, and {broker} accepts only \
                 delays of up to {limit} s: raise its timerMaxDelaySec, or wait"
            );
        }
        Ok(())
    }

    /// Carries messages over until the old brokers have no others, or consumers have had the time to read
    /// those that became due before. Returns the last account.
    pub(crate) async fn carry_all(
        &mut self,
        mut account: Account,
        is_forced: bool,
    ) -> anyhow::Result<Account> {
        self.record.carried_since_ms = self.record.carried_since_ms.or(Some(self.now_ms()));
        self.save()?;
        let dir = self.ledger_dir()?.unwrap_or_default();
        let lock =
            self.world.disk.lock(&dir.join("lock")).with_context(|| format!("lock {}", dir.display()))?;
        let _lock =
            lock.context("another command is carrying these messages over: wait until it has finished")?;
        self.read_ledger()?;
        let mut deadline = None;
        loop {
            let is_complete = self.carry(account.to_carry).await?;
            account = self.account().await?;
            let left: usize = account.to_carry.values().map(Vec::len).sum();
            if left > 0 {
                account.findings.wait(format!("{left} messages are not carried over"));
            }
            let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
            if account.findings.is_clear() || !is_complete || is_forced || is_late {
                return Ok(account);
            }
            if deadline.is_none() {
                self.say("waiting for consumers to read the messages that were due before")?;
                deadline = Some(Instant::now() + 2 * self.options.route_time);
            }
            sleep(RECOUNT_PAUSE).await;
        }
    }

    /// Returns false if the new broker has refused a message.
    async fn carry(&mut self, list: MessageList) -> anyhow::Result<bool> {
        let before = self.ledger.carried.len();
        let mut refusals = Refusals::new();
        let mut reported_at = Instant::now();
        for (queue, mut messages) in list {
            messages.retain(|message| !self.ledger.carried.contains(&message.fingerprint));
            for batch in messages.chunks(BATCH_MESSAGES) {
                let mut stored = Vec::new();
                let outcome = self.copy(&queue, batch, &mut stored, &mut refusals).await;
                self.ledger.add(&*self.world.disk, &stored)?;
                outcome.context("carrying is interrupted; run the command again to continue")?;
                if reported_at.elapsed() >= REPORT_INTERVAL {
                    reported_at = Instant::now();
                    self.say(format!("{} messages are carried over so far", self.ledger.carried.len()))?;
                }
            }
        }
        if self.ledger.carried.len() > before {
            self.say(format!("{} messages are carried over", self.ledger.carried.len()))?;
        }
        for (topic, (count, reason)) in &refusals {
            self.say(format!("{count} messages for {topic} are not carried over: {reason:#}"))?;
        }
        Ok(refusals.is_empty())
    }

    /// Sends messages of one queue to the new broker, and adds the acknowledged ones to `stored`.
    async fn copy(
        &mut self,
        queue: &MessageQueue,
        batch: &[ListedMessage],
        stored: &mut Vec<Fingerprint>,
        refusals: &mut Refusals,
    ) -> anyhow::Result<()> {
        let new = self.record.to.first().cloned().context(
            "cannot carry messages over, because the record of the migration does not name a new \
                 broker",
        )?;
        let is_delayed = batch.iter().any(|message| message.due_ms.is_some());
        let waits_on_raftmq = is_delayed && self.cluster.profile(&queue.broker_name).await?.is_raftmq();
        for near in batch.chunk_by(|one, next| one.offset / PULL_MESSAGES == next.offset / PULL_MESSAGES) {
            let mut records = Vec::new();
            let keep = |record: &RecordView<'_>| {
                let message = near.iter().find(|message| message.offset == record.queue_offset());
                records.extend(message.map(|message| (message, record.bytes().to_vec())));
                Ok(())
            };
            let offsets = near[0].offset..near[near.len() - 1].offset + 1;
            if waits_on_raftmq {
                self.cluster.scan_waiting(queue, offsets, keep).await?;
            } else {
                self.cluster.scan(queue, offsets, keep).await?;
            }
            let mut sends = Vec::new();
            for (message, bytes) in &records {
                let record = RecordView::parse(bytes)?;
                let topic = destination(&record).0;
                match self.queue_count(&new, topic).await {
                    Ok(count) => sends.push((message, topic, send_request(&record, count, message.due_ms))),
                    Err(error) if error.is::<NoAnswer>() => return Err(error),
                    Err(error) => refusals.entry(topic.to_owned()).or_insert((0, error)).0 += 1,
                }
            }
            let calls = sends.iter().map(|(.., request)| self.cluster.call_broker(&new, request.clone()));
            for ((message, topic, _), answer) in sends.iter().zip(join_all(calls).await) {
                let answer = answer?;
                let is_busy = is_temporary(answer.code);
                match successful(&new, answer) {
                    Ok(_) => stored.push(message.fingerprint),
                    Err(error) if is_busy => return Err(error),
                    Err(error) => refusals.entry((*topic).to_owned()).or_insert((0, error)).0 += 1,
                }
            }
        }
        Ok(())
    }

    /// Returns the number of a topic's queues on the new broker. Creates the topics that belong to groups.
    async fn queue_count(&mut self, new: &str, topic: &str) -> anyhow::Result<i32> {
        if let Some(config) = self.topic_on(new, topic) {
            return Ok(config.write_queue_nums.min(config.read_queue_nums).max(1));
        }
        let is_of_group = matches!(self.kind_of(topic), TopicKind::Retries | TopicKind::DeadLetters);
        ensure!(is_of_group, "{new} has no such topic; create the topic on that broker");
        let config = TopicConfig {
            topic_name: topic.to_owned(),
            read_queue_nums: 1,
            write_queue_nums: 1,
            ..TopicConfig::default()
        };
        self.cluster.put_topic(new, &config).await?;
        self.topics.entry(new.to_owned()).or_default().insert(topic.to_owned(), config);
        Ok(1)
    }
}

fn send_request(record: &RecordView<'_>, queue_count: i32, due_ms: Option<i64>) -> Command {
    let (topic, queue_id) = destination(record);
    let mut list = properties::remove_all(record.properties(), &WAITING_PROPERTIES);
    if let Some(due_ms) = due_ms {
        properties::append(&mut list, names::TIMER_DELIVER_MS, &due_ms.to_string());
    }
    let header = SendHeader {
        producer_group: "raftmq-migration".into(),
        topic: topic.into(),
        default_topic: AUTO_CREATE_TOPIC.into(),
        default_topic_queue_nums: queue_count,
        queue_id: queue_id.rem_euclid(queue_count),
        sys_flag: record.sys_flag()
            & (sys_flag::COMPRESSED | sys_flag::COMPRESSION_MASK | sys_flag::MULTI_TAGS),
        born_timestamp_ms: record.born_timestamp_ms(),
        flag: record.flag(),
        properties: list.into(),
        reconsume_times: record.reconsume_times(),
        unit_mode: false,
        // The old broker has granted this attempt.
        max_reconsume_times: Some(i32::MAX),
        batch: false,
        broker_name: None,
    };
    Command::request(request::SEND_MESSAGE_V2, header.to_ext()).with_body(record.body().to_vec())
}
