//! Finds the messages that an old broker has yet to put into a topic: half, delayed and popped ones.
//!
//! They are read in that order, which is the one in which they move. Each queue's progress is read before its
//! end. So a message that moves meanwhile is seen at least once, or has made a topic grow.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context, ensure};
use raftmq_message::RecordView;
use raftmq_message::migration::OPEN_TRANSACTIONS_KEY;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC, is_retry_queue};
use raftmq_remoting::body::MessageQueue;
use raftmq_remoting::codes::request;

use crate::cluster::NoAnswer;
use crate::cluster::command;
use crate::findings::Findings;
use crate::ledger::{Fingerprint, destination};
use crate::migration::Migration;
use crate::popped::PopRecords;
use crate::profile::{Profile, TIMERS_IN_ROCKSDB};
use crate::queues::{length, queue};
use crate::topic_kind::{REVIVE_PREFIX, TopicKind};

/// The group under which RocketMQ records how far it has checked half messages.
const TRANSACTION_CHECKER: &str = "CID_RMQ_SYS_TRANS";
/// The group under which RocketMQ records the last pop that it has ended.
const REVIVER: &str = "CID_RMQ_SYS_REVIVE_GROUP";
/// A timer topic with more records than this is read only if the broker's own count does not suffice.
const QUICK_SCAN_RECORDS_MAX: u64 = 100_000;
/// At most this many messages of one kind are listed. Each takes some 200 bytes.
pub(crate) const LISTED_MESSAGES_MAX: usize = 10_000_000;
/// A carried message leaves room for the properties that the new broker adds.
const CARRIED_PROPERTY_BYTES_MAX: usize = raftmq_message::record::PROPERTIES_LEN_MAX - 256;
/// The property that counts how often RocketMQ has stored a timer again.
pub(crate) const TIMER_ROLL_TIMES: &str = "TIMER_ROLL_TIMES";

/// A message that can be carried over.
pub(crate) struct ListedMessage {
    pub(crate) offset: i64,
    pub(crate) fingerprint: Fingerprint,
    /// A dead letter has no due time.
    pub(crate) due_ms: Option<i64>,
}

/// Messages by their queues, in the order of their offsets.
pub(crate) type MessageList = BTreeMap<MessageQueue, Vec<ListedMessage>>;

#[derive(Default)]
pub(crate) struct Pending {
    pub(crate) half: Option<u64>,
    pub(crate) delayed: MessageList,
    /// The number of delayed messages that are not listed in `delayed`.
    pub(crate) unlisted: u64,
    /// The number of further ones for each topic that no broker of the migration has.
    pub(crate) for_deleted_topics: BTreeMap<String, u64>,
    pub(crate) is_of_raftmq: bool,
    pub(crate) knows_delayed: bool,
    pub(crate) pops: PopRecords,
    pub(crate) knows_pops: bool,
    /// The time at which a producer has sent the newest of `delayed`.
    pub(crate) last_sent_ms: Option<i64>,
    /// The number of equal messages in each round of RocketMQ's timer wheel.
    copies: BTreeMap<(Fingerprint, u32), u64>,
    listed: BTreeSet<Fingerprint>,
    existing_topics: BTreeSet<String>,
    /// The new broker's limit.
    body_bytes_max: Option<i64>,
}

impl Pending {
    /// Lists a delayed message, unless it is a timer's copy from a later round.
    fn list(&mut self, queue: &MessageQueue, record: &RecordView<'_>, due_ms: i64) -> anyhow::Result<()> {
        ensure!(
            self.copies.len() < LISTED_MESSAGES_MAX,
            "cannot list the waiting messages, because there are more than {LISTED_MESSAGES_MAX}"
        );
        let content = Fingerprint::of(&queue.broker_name, record);
        let round = record.property(TIMER_ROLL_TIMES).and_then(|text| text.parse().ok()).unwrap_or(0);
        let copies = self.copies.entry((content, round)).or_default();
        let fingerprint = content.numbered(*copies);
        *copies += 1;
        let topic = destination(record).0;
        let is_too_large = record.properties().len() > CARRIED_PROPERTY_BYTES_MAX
            || self.body_bytes_max.is_some_and(|max| record.body().len() as i64 > max);
        if !self.listed.insert(fingerprint) {
            return Ok(());
        } else if TopicKind::of(topic) == TopicKind::Application && !self.existing_topics.contains(topic) {
            *self.for_deleted_topics.entry(topic.to_owned()).or_default() += 1;
        } else if is_too_large {
            self.unlisted += 1;
        } else {
            let message = ListedMessage { offset: record.queue_offset(), fingerprint, due_ms: Some(due_ms) };
            self.delayed.entry(queue.clone()).or_default().push(message);
        }
        if round == 0 && !is_retry_queue(topic) {
            self.last_sent_ms = self.last_sent_ms.max(Some(record.store_timestamp_ms()));
        }
        Ok(())
    }

    fn add_pop(&mut self, record: &RecordView<'_>) -> anyhow::Result<()> {
        ensure!(
            self.pops.len() < LISTED_MESSAGES_MAX,
            "cannot list the popped messages, because there are more than {LISTED_MESSAGES_MAX}"
        );
        self.pops.add(record)
    }
}

impl Migration<'_> {
    pub(crate) async fn pending(&self, broker: &str, findings: &mut Findings) -> anyhow::Result<Pending> {
        let old = &self.cluster.profile(broker).await?;
        let half = findings.counted(TRANS_HALF_TOPIC, self.half_messages(old).await)?;
        // The topic of the half messages in RocksDB blocks as an unknown one.
        let half = half.filter(|half| *half > 0 || !old.is_on("transRocksDBEnable"));
        let mut pending = Pending {
            half,
            is_of_raftmq: old.is_raftmq(),
            existing_topics: self.topics.values().flat_map(BTreeMap::keys).cloned().collect(),
            ..Pending::default()
        };
        if let Some(new) = self.record.to.first() {
            pending.body_bytes_max = self.cluster.profile(new).await?.number("maxMessageSize");
        }
        let levels = findings.counted(SCHEDULE_TOPIC, self.add_levels(old, &mut pending).await)?;
        let timers = findings.counted(TIMER_TOPIC, self.add_timers(old, &mut pending).await)?;
        pending.knows_delayed = levels.is_some() && timers.is_some();
        pending.knows_pops = timers.is_some() && !old.is_on("popConsumerKVServiceInit");
        for topic in self.topics[broker].keys().filter(|topic| topic.starts_with(REVIVE_PREFIX)) {
            let added = self.add_due_pops(broker, topic, timers, &mut pending).await;
            pending.knows_pops &= findings.counted(topic, added)?.is_some();
        }
        Ok(pending)
    }

    /// RocketMQ's check passes a half message only when it is decided, discarded or stored again.
    async fn half_messages(&self, old: &Profile) -> anyhow::Result<u64> {
        if let Ok(open) = old.counter(OPEN_TRANSACTIONS_KEY) {
            return Ok(open);
        }
        let mut unchecked = 0;
        for id in self.cluster.ends(&old.name, TRANS_HALF_TOPIC, 1).await?.into_keys() {
            let queue = queue(&old.name, TRANS_HALF_TOPIC, id);
            let checked = self.cluster.offset(TRANSACTION_CHECKER, &queue).await?.unwrap_or(0);
            let ends = self.cluster.ends_of(queue).await?;
            unchecked += length(checked.max(ends.min_offset)..ends.max_offset);
        }
        Ok(unchecked)
    }

    async fn add_levels(&self, old: &Profile, pending: &mut Pending) -> anyhow::Result<()> {
        let delays_ms = old.level_delays_ms().unwrap_or_default();
        let readable = self.topic_on(&old.name, SCHEDULE_TOPIC).map_or(0, |config| config.read_queue_nums);
        let levels = readable.max(delays_ms.len().try_into()?);
        for (id, ends) in self.cluster.all_ends(&old.name, SCHEDULE_TOPIC, levels).await? {
            // A level that has delivered nothing has no counter.
            let progress = old.counters.get(&format!("scheduleMessageOffset_{}", id + 1));
            let next = match progress.and_then(|text| text.split_once(',')?.0.parse::<i64>().ok()) {
                // RaftMQ keeps a delayed message even after its queue's start has passed it.
                Some(next) if old.is_raftmq() => next,
                next => next.unwrap_or(0).max(ends.min_offset),
            };
            match delays_ms.get(usize::try_from(id)?) {
                Some(delay_ms) if self.lists_messages() && !old.is_raftmq() && id < readable => {
                    let queue = queue(&old.name, SCHEDULE_TOPIC, id);
                    let list = |record: &RecordView<'_>| {
                        pending.list(&queue, record, record.store_timestamp_ms().saturating_add(*delay_ms))
                    };
                    if let Err(error) = self.cluster.scan(&queue, next..ends.max_offset, list).await {
                        // A waiver must not give up messages that the offsets show.
                        pending.unlisted += length(next..ends.max_offset);
                        return Err(error);
                    }
                }
                Some(delay_ms) if self.lists_messages() && old.is_raftmq() => {
                    let queue = queue(&old.name, SCHEDULE_TOPIC, id);
                    let due_ms =
                        |record: &RecordView<'_>| Some(record.store_timestamp_ms().saturating_add(*delay_ms));
                    if !self.list_waiting(&queue, next..ends.max_offset, due_ms, pending).await? {
                        pending.unlisted += length(next..ends.max_offset);
                    }
                }
                _ => pending.unlisted += length(next..ends.max_offset),
            }
        }
        Ok(())
    }

    /// Lists the messages that wait in a queue of a RaftMQ broker. Returns false if the broker does not tell all of them,
    /// as an earlier release does not. The caller then has to count them.
    async fn list_waiting(
        &self,
        queue: &MessageQueue,
        offsets: Range<i64>,
        due_ms: impl Fn(&RecordView<'_>) -> Option<i64>,
        pending: &mut Pending,
    ) -> anyhow::Result<bool> {
        let list = |record: &RecordView<'_>| {
            pending.list(queue, record, due_ms(record).context("a timer has no due time")?)
        };
        match self.cluster.scan_waiting(queue, offsets, list).await {
            Err(error) if error.is::<NoAnswer>() => Err(error),
            outcome => Ok(outcome.is_ok()),
        }
    }

    /// Returns the offset up to which the timer topic is accounted for.
    async fn add_timers(&self, old: &Profile, pending: &mut Pending) -> anyhow::Result<i64> {
        let queue = queue(&old.name, TIMER_TOPIC, 0);
        let ends = self.cluster.ends_of(queue.clone()).await?;
        if ends.max_offset <= 0 {
            return Ok(0);
        }
        let due_ms = |record: &RecordView<'_>| record.property(names::TIMER_OUT_MS)?.parse().ok();
        if old.is_raftmq()
            && self.lists_messages()
            && self.list_waiting(&queue, 0..ends.max_offset, due_ms, pending).await?
        {
            return Ok(ends.max_offset);
        }
        let is_long = length(ends.min_offset..ends.max_offset) > QUICK_SCAN_RECORDS_MAX;
        // RocketMQ's count lacks the timers in RocksDB, and each recall lowers it, even a repeated one.
        let has_count = old.is_on("timerWheelEnable")
            && !old.is_on(TIMERS_IN_ROCKSDB)
            && !old.is_on("recallMessageEnable");
        if old.is_raftmq() || (is_long && has_count && !self.lists_messages()) {
            let now = self.cluster.profile(&old.name).await?;
            pending.unlisted += now.counter("timerCongestNum")? + now.counter("timerOffsetBehind")?;
            return Ok(ends.max_offset);
        }
        let scanned = self.scan_timers(old, &queue, pending).await;
        if scanned.is_err()
            && let Ok(count) = old.counter("timerCongestNum")
        {
            pending.unlisted += count;
        }
        scanned
    }

    async fn scan_timers(
        &self,
        old: &Profile,
        queue: &MessageQueue,
        pending: &mut Pending,
    ) -> anyhow::Result<i64> {
        let checkpoint = self.cluster.tell(&old.name, command(request::GET_TIMER_CHECK_POINT, [])).await?;
        let field = |index: usize| {
            let bytes = checkpoint.body.as_chunks().0.get(index);
            bytes.map(|bytes| i64::from_be_bytes(*bytes)).context("the timers' checkpoint is too short")
        };
        let reached_ms = field(0)?;
        let enqueued = if old.is_on(TIMERS_IN_ROCKSDB) { i64::MAX } else { field(2)? };
        let precision_ms = old.number("timerPrecisionMs").context("timerPrecisionMs is not set")?;
        let ends = self.cluster.ends_of(queue.clone()).await?;
        let mut recall_keys = BTreeMap::new();
        let mut recalled = BTreeSet::new();
        let visit = |record: &RecordView<'_>| {
            let time = |name| record.property(name)?.parse::<i64>().ok();
            let slot_ms = time(names::TIMER_OUT_MS).context("a timer has no due time")?;
            let topic = destination(record).0;
            let recall_key = |key: &str| {
                let key = key.strip_prefix(&format!("{topic}+")).unwrap_or(key);
                Fingerprint::of_text(&format!("{slot_ms} {topic} {key}"))
            };
            if slot_ms < reached_ms && record.queue_offset() < enqueued {
                return Ok(());
            } else if topic.starts_with(REVIVE_PREFIX) {
                return pending.add_pop(record);
            } else if let Some(key) = record.property(names::TIMER_DEL_UNIQKEY) {
                recalled.insert(recall_key(key));
                return Ok(());
            }
            let key = record.property(names::UNIQ_KEY);
            recall_keys.extend(key.map(|key| (record.queue_offset(), recall_key(key))));
            // RocketMQ has rounded the due time down.
            let latest_ms = slot_ms.saturating_add(precision_ms);
            let exact_ms = time(names::TIMER_DELIVER_MS).filter(|ms| (slot_ms..latest_ms).contains(ms));
            pending.list(queue, record, exact_ms.unwrap_or(latest_ms))
        };
        self.cluster.scan(queue, ends.min_offset..ends.max_offset, visit).await?;
        if let Some(timers) = pending.delayed.get_mut(queue) {
            timers.retain(|timer| recall_keys.get(&timer.offset).is_none_or(|key| !recalled.contains(key)));
        }
        Ok(ends.max_offset)
    }

    async fn add_due_pops(
        &self,
        broker: &str,
        topic: &str,
        timers_end: Option<i64>,
        pending: &mut Pending,
    ) -> anyhow::Result<()> {
        let count = self.topic_on(broker, topic).map_or(0, |config| config.read_queue_nums);
        for id in self.cluster.all_ends(broker, topic, count).await?.into_keys() {
            let queue = queue(broker, topic, id);
            let next = self.cluster.offset(REVIVER, &queue).await?.map_or(0, |last| last.saturating_add(1));
            let ends = self.cluster.ends_of(queue.clone()).await?;
            let offsets = next.max(ends.min_offset)..ends.max_offset;
            self.cluster.scan(&queue, offsets, |record| pending.add_pop(record)).await?;
        }
        // A changed invisible time is a new timer, followed by an acknowledgement that may be counted above.
        let Some(start) = timers_end else { return Ok(()) };
        let timers = queue(broker, TIMER_TOPIC, 0);
        let end = self.cluster.ends_of(timers.clone()).await?.max_offset;
        let add = |record: &RecordView<'_>| match destination(record).0 == topic {
            true => pending.add_pop(record),
            false => Ok(()),
        };
        self.cluster.scan(&timers, start..end, add).await
    }
}
