//! Reads the ends, the backlogs and the messages of queues. A queue that a statistic omits is asked for.

use std::collections::BTreeMap;
use std::ops::Range;

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use raftmq_message::migration::WAITING_FIELD;
use raftmq_message::{RecordIter, RecordView};
use raftmq_remoting::body::{ConsumeStats, MessageQueue, TopicOffset, TopicStatsTable};
use raftmq_remoting::codes::{request, response};
use serde::Deserialize;

use crate::cluster::{Cluster, body_of, command, successful};

/// The search for the former queues of a shrunk topic ends after this many empty ones.
const EMPTY_QUEUES_MAX: i32 = 16;
/// A topic with more queues than this is not counted.
const QUEUES_MAX: i32 = 65_536;
/// A pull returns at most this many messages, which is RocketMQ's limit.
pub(crate) const PULL_MESSAGES: i64 = 32;

/// The first and last offset of each queue of a topic that ever had a message.
pub(crate) type Ends = BTreeMap<i32, TopicOffset>;

pub(crate) fn queue(broker: &str, topic: &str, queue_id: i32) -> MessageQueue {
    MessageQueue { broker_name: broker.to_owned(), topic: topic.to_owned(), queue_id }
}

/// Returns the number of offsets in a range.
pub(crate) fn length(offsets: Range<i64>) -> u64 {
    u64::try_from(offsets.end.saturating_sub(offsets.start)).unwrap_or(0)
}

impl Cluster {
    /// Returns the ends of the first `count` queues of a topic, and of others that the broker lists.
    pub(crate) async fn ends(&self, broker: &str, topic: &str, count: i32) -> anyhow::Result<Ends> {
        ensure!(
            count <= QUEUES_MAX,
            "cannot read the offsets, because {topic} has {count} queues on {broker}, which is too many"
        );
        let request = command(request::GET_TOPIC_STATS_INFO, [("topic", topic)]);
        let stats: TopicStatsTable = match self.call_broker(broker, request).await? {
            answer if answer.code == response::TOPIC_NOT_EXIST => TopicStatsTable::default(),
            answer => body_of(broker, answer)?,
        };
        let mut all: Ends = stats.offset_table.into_iter().map(|(key, ends)| (key.queue_id, ends)).collect();
        let omitted: Vec<_> = (0..count).filter(|id| !all.contains_key(id)).collect();
        for ids in omitted.chunks(EMPTY_QUEUES_MAX as usize) {
            let asked = try_join_all(ids.iter().map(|id| self.ends_of(queue(broker, topic, *id)))).await?;
            all.extend(ids.iter().copied().zip(asked));
        }
        all.retain(|_, ends| ends.max_offset > 0);
        Ok(all)
    }

    /// Like [`Self::ends`], with the queues that the topic had before it was shrunk. No request lists those.
    pub(crate) async fn all_ends(&self, broker: &str, topic: &str, mut count: i32) -> anyhow::Result<Ends> {
        loop {
            let ends = self.ends(broker, topic, count.saturating_add(EMPTY_QUEUES_MAX)).await?;
            match ends.keys().next_back() {
                Some(last) if *last >= count => count = last.saturating_add(1),
                _ => return Ok(ends),
            }
        }
    }

    /// Returns the number of queues that each topic has had at least, going by the offsets of all groups.
    /// This only widens the search, as RaftMQ does not tell that table and a large one fits into no answer.
    pub(crate) async fn committed_queues(&self, broker: &str) -> BTreeMap<String, i32> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct AllOffsets {
            offset_table: BTreeMap<String, BTreeMap<i64, i64>>,
        }
        let all: AllOffsets =
            self.ask(broker, command(request::GET_ALL_CONSUMER_OFFSET, [])).await.unwrap_or_default();
        let mut counts = BTreeMap::new();
        for (key, offsets) in all.offset_table {
            let Some((topic, _group)) = key.split_once('@') else { continue };
            let last = offsets.range(0..i64::from(QUEUES_MAX)).next_back().map_or(0, |(id, _)| *id as i32);
            let count = counts.entry(topic.to_owned()).or_insert(0);
            *count = (last + 1).max(*count);
        }
        counts
    }

    pub(crate) async fn ends_of(&self, queue: MessageQueue) -> anyhow::Result<TopicOffset> {
        let ask = async |code| {
            let fields = [("topic", &*queue.topic), ("queueId", &queue.queue_id.to_string())];
            let answer = self.tell(&queue.broker_name, command(code, fields)).await?;
            answer
                .ext
                .get_i64("offset")?
                .with_context(|| format!("{} does not report the offset of a queue", queue.broker_name))
        };
        let max_offset = ask(request::GET_MAX_OFFSET).await?;
        let min_offset = if max_offset > 0 { ask(request::GET_MIN_OFFSET).await?.max(0) } else { 0 };
        Ok(TopicOffset { min_offset, max_offset, last_update_timestamp: 0 })
    }

    /// Returns the number of messages that a group has yet to consume in each of these queues.
    pub(crate) async fn backlogs(
        &self,
        broker: &str,
        group: &str,
        topic: &str,
        ends: &Ends,
    ) -> anyhow::Result<BTreeMap<i32, u64>> {
        let fields = [("consumerGroup", group), ("topic", topic), ("topicList", topic)];
        let stats: ConsumeStats = self.ask(broker, command(request::GET_CONSUME_STATS, fields)).await?;
        let mut backlogs = BTreeMap::new();
        for (id, ends) in ends {
            let queue = queue(broker, topic, *id);
            let offsets = stats.offset_table.get(&queue);
            let consumed = match offsets {
                Some(offsets) => offsets.consumer_offset,
                None => self.offset(group, &queue).await?.unwrap_or(0),
            };
            // RaftMQ keeps a message in flight even after its queue's start has passed it.
            let delivered = offsets.map_or(0, |offsets| {
                offsets.pull_offset.saturating_sub_unsigned(length(ends.max_offset..offsets.broker_offset))
            });
            let unread = length(consumed.max(ends.min_offset)..ends.max_offset);
            backlogs.insert(*id, unread.max(length(consumed..delivered)));
        }
        Ok(backlogs)
    }

    /// Calls `visit` with each message in `offsets` that has not expired. Commits no offset.
    pub(crate) async fn scan(
        &self,
        queue: &MessageQueue,
        mut offsets: Range<i64>,
        mut visit: impl FnMut(&RecordView<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        const HAS_SUBSCRIPTION: &str = "4";
        let broker = &queue.broker_name;
        while !offsets.is_empty() {
            let fields = [
                ("consumerGroup", "TOOLS_CONSUMER"),
                ("topic", &queue.topic),
                ("queueId", &queue.queue_id.to_string()),
                ("queueOffset", &offsets.start.to_string()),
                ("maxMsgNums", &PULL_MESSAGES.min(offsets.end.saturating_sub(offsets.start)).to_string()),
                ("sysFlag", HAS_SUBSCRIPTION),
                ("commitOffset", "0"),
                ("suspendTimeoutMillis", "0"),
                ("subscription", "*"),
                ("subVersion", "0"),
                ("expressionType", "TAG"),
            ];
            let answer = self.call_broker(broker, command(request::PULL_MESSAGE, fields)).await?;
            let next = answer.ext.get_i64("nextBeginOffset")?.filter(|next| *next > offsets.start);
            if answer.code != response::PULL_OFFSET_MOVED {
                for record in RecordIter::new(&successful(broker, answer)?.body) {
                    visit(&record?)?;
                }
            }
            offsets.start = next.with_context(|| {
                format!("cannot read a queue, because {broker} has no offset {} in that queue", offsets.start)
            })?;
        }
        Ok(())
    }

    /// Calls `visit` with the delayed messages that still wait in a queue of a RaftMQ broker. A pull would also return
    /// those that are delivered, and would miss those that have outlived their segment.
    pub(crate) async fn scan_waiting(
        &self,
        queue: &MessageQueue,
        mut offsets: Range<i64>,
        mut visit: impl FnMut(&RecordView<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let broker = &queue.broker_name;
        while !offsets.is_empty() {
            let fields = [
                ("consumerGroup", "TOOLS_CONSUMER"),
                ("topic", &queue.topic),
                ("queueId", &queue.queue_id.to_string()),
                ("maxMsgNums", "1"),
                (WAITING_FIELD, &format!("{}..{}", offsets.start, offsets.end)),
            ];
            let answer = self.tell(broker, command(request::PEEK_MESSAGE, fields)).await?;
            let next = answer.ext.get_i64(WAITING_FIELD)?.filter(|next| *next > offsets.start);
            offsets.start = next.with_context(|| format!("{broker} does not list its delayed messages"))?;
            for record in RecordIter::new(&answer.body) {
                visit(&record?)?;
            }
        }
        Ok(())
    }
}
