//! The requests that a migration sends to brokers. RocketMQ 4.9, 5.x and RaftMQ all serve them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use raftmq_message::topic::{group_of_retry_topic, is_system_group};
use raftmq_remoting::body::{
    ConsumeStats, GroupList, KvTable, LockBatchRequest, LockBatchResponse, MessageQueue,
    SubscriptionGroupConfig, SubscriptionGroupWrapper, TopicConfig, TopicConfigSerializeWrapper, TopicOffset,
    TopicStatsTable,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::CreateTopicHeader;
use raftmq_remoting::{Command, fastjson, java_properties};
use serde::Deserialize;

use crate::cluster::{Cluster, body_of, command, successful};

/// Bits of a topic's or a broker's permission.
pub(crate) const READ: i32 = 4;
pub(crate) const WRITE: i32 = 2;

pub(crate) type Table = BTreeMap<String, String>;

/// Returns the first `count` queues of a topic on a broker.
pub(crate) fn queues_of(topic: &str, broker: &str, count: i32) -> Vec<MessageQueue> {
    (0..count)
        .map(|queue_id| MessageQueue { topic: topic.to_owned(), broker_name: broker.to_owned(), queue_id })
        .collect()
}

/// Reads the settings in the answer of a broker or name server.
pub(crate) fn settings_in(answer: &Command) -> Table {
    let text = String::from_utf8_lossy(&answer.body);
    java_properties::read(&text).map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

impl Cluster {
    pub(crate) async fn runtime_info(&self, broker: &str) -> anyhow::Result<Table> {
        Ok(self.ask::<KvTable>(broker, command(request::GET_BROKER_RUNTIME_INFO, [])).await?.table)
    }

    /// Returns a broker's settings. It has none if it does not serve the request.
    pub(crate) async fn settings(&self, broker: &str) -> anyhow::Result<Table> {
        match self.call_broker(broker, command(request::GET_BROKER_CONFIG, [])).await? {
            answer if answer.code == response::REQUEST_CODE_NOT_SUPPORTED => Ok(Table::new()),
            answer => Ok(settings_in(&successful(broker, answer)?)),
        }
    }

    /// Sets `brokerPermission` on every member of a broker, as RocketMQ does not replicate it.
    pub(crate) async fn set_broker_permission(&self, broker: &str, permission: i32) -> anyhow::Result<()> {
        let request = command(request::UPDATE_BROKER_CONFIG, [])
            .with_body(java_properties::write([("brokerPermission", permission)]));
        for addr in self.members(broker) {
            successful(&addr, self.call(&addr, request.clone()).await?)?;
        }
        Ok(())
    }

    pub(crate) async fn topics(&self, broker: &str) -> anyhow::Result<BTreeMap<String, TopicConfig>> {
        Ok(self
            .ask::<TopicConfigSerializeWrapper>(broker, command(request::GET_ALL_TOPIC_CONFIG, []))
            .await?
            .topic_config_table)
    }

    /// Creates or changes a topic. Attributes that `topic` lacks keep their values.
    pub(crate) async fn put_topic(&self, broker: &str, topic: &TopicConfig) -> anyhow::Result<()> {
        let header = CreateTopicHeader::from(topic);
        let told =
            self.tell(broker, Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext())).await;
        told.map(drop).with_context(|| format!("change the topic {}", topic.topic_name))
    }

    /// Returns the consumer groups of applications.
    pub(crate) async fn groups(
        &self,
        broker: &str,
    ) -> anyhow::Result<BTreeMap<String, SubscriptionGroupConfig>> {
        let all: SubscriptionGroupWrapper =
            self.ask(broker, command(request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, [])).await?;
        Ok(all.subscription_group_table.into_iter().filter(|(name, _)| !is_system_group(name)).collect())
    }

    pub(crate) async fn put_group(
        &self,
        broker: &str,
        group: &SubscriptionGroupConfig,
    ) -> anyhow::Result<()> {
        let request =
            command(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, []).with_body(fastjson::to_vec(group)?);
        self.tell(broker, request)
            .await
            .map(drop)
            .with_context(|| format!("create the group {}", group.group_name))
    }

    /// Returns the groups that subscribe to a topic or have offsets in it. Broadcasting groups are left out, as brokers do not
    /// know their offsets.
    pub(crate) async fn readers(&self, broker: &str, topic: &str) -> anyhow::Result<BTreeSet<String>> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct Members {
            message_model: String,
        }
        let listed: GroupList =
            self.ask(broker, command(request::QUERY_TOPIC_CONSUME_BY_WHO, [("topic", topic)])).await?;
        if let Some(named) = group_of_retry_topic(topic) {
            // The retries of pops belong to the group with an offset there, whose name is not the topic's.
            let mut owners = BTreeSet::from_iter(listed.group_list);
            // A spare name shortens a long group.
            owners.retain(|group| named.starts_with(&format!("{group:.100}")));
            return Ok(if owners.is_empty() { [named.to_owned()].into() } else { owners });
        }
        let mut readers = BTreeSet::new();
        for group in listed.group_list.into_iter().filter(|group| !is_system_group(group)) {
            let request = command(request::GET_CONSUMER_CONNECTION_LIST, [("consumerGroup", &group)]);
            // A group without members is refused.
            let members: Members =
                body_of(broker, self.call_broker(broker, request).await?).unwrap_or_default();
            if members.message_model != "BROADCASTING" {
                readers.insert(group);
            }
        }
        Ok(readers)
    }

    /// Returns the first and last offset of each queue of a topic. A topic that does not exist has no queues.
    pub(crate) async fn queue_ends(
        &self,
        broker: &str,
        topic: &str,
    ) -> anyhow::Result<BTreeMap<i32, TopicOffset>> {
        let stats: TopicStatsTable =
            match self.call_broker(broker, command(request::GET_TOPIC_STATS_INFO, [("topic", topic)])).await?
            {
                answer if answer.code == response::TOPIC_NOT_EXIST => return Ok(BTreeMap::new()),
                answer => body_of(broker, answer)?,
            };
        Ok(stats.offset_table.into_iter().map(|(queue, ends)| (queue.queue_id, ends)).collect())
    }

    /// Returns the number of messages behind a group's offsets in a topic, without those that have expired.
    pub(crate) async fn backlog(&self, broker: &str, group: &str, topic: &str) -> anyhow::Result<u64> {
        self.backlog_within(broker, group, topic, &self.queue_ends(broker, topic).await?).await
    }

    /// Returns the [`backlog`](Self::backlog) for a caller that has the topic's [`queue_ends`](Self::queue_ends).
    pub(crate) async fn backlog_within(
        &self,
        broker: &str,
        group: &str,
        topic: &str,
        ends: &BTreeMap<i32, TopicOffset>,
    ) -> anyhow::Result<u64> {
        let stats: ConsumeStats = self
            .ask(broker, command(request::GET_CONSUME_STATS, [("consumerGroup", group), ("topic", topic)]))
            .await?;
        // RocketMQ leaves out a topic to which no member subscribes, as with the retries of pops.
        if stats.offset_table.is_empty() && group_of_retry_topic(topic).is_some() {
            let mut backlog = 0;
            for (&queue_id, ends) in ends {
                let queue = MessageQueue { broker_name: broker.into(), queue_id, topic: topic.into() };
                let first = self.offset(group, &queue).await?.max(ends.min_offset);
                backlog += u64::try_from(ends.max_offset.saturating_sub(first)).unwrap_or(0);
            }
            return Ok(backlog);
        }
        let backlogs = stats.offset_table.iter().map(|(queue, offsets)| {
            let first = ends.get(&queue.queue_id).map_or(0, |ends| ends.min_offset);
            u64::try_from(offsets.broker_offset.saturating_sub(offsets.consumer_offset.max(first)))
                .unwrap_or(0)
        });
        Ok(backlogs.sum())
    }

    /// Returns a group's offset in a queue. Brokers also answer 0 for some queues in which it has none.
    pub(crate) async fn offset(&self, group: &str, queue: &MessageQueue) -> anyhow::Result<i64> {
        let fields =
            [("consumerGroup", group), ("topic", &queue.topic), ("queueId", &queue.queue_id.to_string())];
        match self.call_broker(&queue.broker_name, command(request::QUERY_CONSUMER_OFFSET, fields)).await? {
            answer if answer.code == response::QUERY_NOT_FOUND => Ok(0),
            answer => Ok(successful(&queue.broker_name, answer)?.ext.get_i64("offset")?.unwrap_or(0)),
        }
    }

    /// Makes a group read a queue from its start, unless it has read some of it already.
    pub(crate) async fn start_at_zero(&self, group: &str, queue: &MessageQueue) -> anyhow::Result<()> {
        if self.offset(group, queue).await? <= 0 {
            let fields = [
                ("consumerGroup", group),
                ("topic", &queue.topic),
                ("queueId", &queue.queue_id.to_string()),
                ("commitOffset", "0"),
            ];
            self.tell(&queue.broker_name, command(request::UPDATE_CONSUMER_OFFSET, fields)).await?;
        }
        Ok(())
    }

    /// Locks queues of one broker for a group, in the name of `holder`. Returns true if it has all of them now.
    pub(crate) async fn lock(
        &self,
        holder: &str,
        group: &str,
        queues: &[MessageQueue],
    ) -> anyhow::Result<bool> {
        let Some(first) = queues.first() else { return Ok(true) };
        let granted: LockBatchResponse = self
            .ask(&first.broker_name, lock_request(request::LOCK_BATCH_MQ, holder, group, queues)?)
            .await?;
        Ok(granted.lock_ok_mq_set.len() == queues.len())
    }

    /// Releases the locks of `holder` on queues of one broker.
    pub(crate) async fn unlock(
        &self,
        holder: &str,
        group: &str,
        queues: &[MessageQueue],
    ) -> anyhow::Result<()> {
        let Some(first) = queues.first() else { return Ok(()) };
        self.tell(&first.broker_name, lock_request(request::UNLOCK_BATCH_MQ, holder, group, queues)?)
            .await
            .map(drop)
    }
}

fn lock_request(code: i32, holder: &str, group: &str, queues: &[MessageQueue]) -> anyhow::Result<Command> {
    let body = LockBatchRequest {
        client_id: holder.to_owned(),
        consumer_group: group.to_owned(),
        mq_set: queues.to_vec(),
        only_this_broker: false,
    };
    Ok(command(code, []).with_body(fastjson::to_vec(&body)?))
}
