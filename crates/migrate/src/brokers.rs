//! The requests that a migration sends to brokers. RocketMQ 4.9, 5.x and RaftMQ all serve them.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use raftmq_message::java_properties;
use raftmq_message::topic::is_system_group;
use raftmq_remoting::body::{
    GroupList, KvTable, LockBatchRequest, LockBatchResponse, MessageQueue, MessageRequestModes,
    SubscriptionGroupConfig, SubscriptionGroupWrapper, TopicConfig, TopicConfigSerializeWrapper,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::CreateTopicHeader;
use raftmq_remoting::{Command, fastjson};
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
    // Servers write their values without escapes, also paths of Windows.
    java_properties::read(&String::from_utf8_lossy(&answer.body).replace('\\', r"\\")).collect()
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
        told.map(drop).with_context(|| format!("cannot change the topic {}", topic.topic_name))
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
        let added = group.attributes.iter().map(|(name, value)| (format!("+{name}"), value.clone()));
        let change = SubscriptionGroupConfig { attributes: added.collect(), ..group.clone() };
        let request =
            command(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, []).with_body(fastjson::to_vec(&change)?);
        self.tell(broker, request)
            .await
            .map(drop)
            .with_context(|| format!("cannot create the consumer group {}", group.group_name))
    }

    /// Returns the groups of applications that subscribe to a topic or have offsets in it.
    pub(crate) async fn subscribers(&self, broker: &str, topic: &str) -> anyhow::Result<BTreeSet<String>> {
        let listed: GroupList =
            self.ask(broker, command(request::QUERY_TOPIC_CONSUME_BY_WHO, [("topic", topic)])).await?;
        Ok(listed.group_list.into_iter().filter(|group| !is_system_group(group)).collect())
    }

    /// Returns true if a group has members that broadcast. Brokers do not know their offsets.
    pub(crate) async fn is_broadcasting(&self, broker: &str, group: &str) -> anyhow::Result<bool> {
        Ok(self.message_model(broker, group).await?.is_some_and(|model| model == "BROADCASTING"))
    }

    /// Returns how a group's members consume, or `None` if it has none.
    pub(crate) async fn message_model(&self, broker: &str, group: &str) -> anyhow::Result<Option<String>> {
        #[derive(Default, Deserialize)]
        #[serde(rename_all = "camelCase", default)]
        struct Members {
            message_model: String,
        }
        let request = command(request::GET_CONSUMER_CONNECTION_LIST, [("consumerGroup", group)]);
        // A group without members is refused.
        let members: Members = body_of(broker, self.call_broker(broker, request).await?).unwrap_or_default();
        Ok(Some(members.message_model).filter(|model| !model.is_empty()))
    }

    /// Returns the request modes, or `None` if the broker cannot pop.
    pub(crate) async fn request_modes(&self, broker: &str) -> anyhow::Result<Option<MessageRequestModes>> {
        if !self.settings(broker).await?.contains_key("defaultMessageRequestMode") {
            return Ok(None);
        }
        self.ask(broker, command(request::GET_ALL_MESSAGE_REQUEST_MODE, [])).await.map(Some)
    }

    /// Returns a group's offset in a queue. RocketMQ 4 also answers 0 for some queues in which it has none.
    pub(crate) async fn offset(&self, group: &str, queue: &MessageQueue) -> anyhow::Result<Option<i64>> {
        let fields = [
            ("consumerGroup", group),
            ("topic", &queue.topic),
            ("queueId", &queue.queue_id.to_string()),
            ("setZeroIfNotFound", "false"),
        ];
        match self.call_broker(&queue.broker_name, command(request::QUERY_CONSUMER_OFFSET, fields)).await? {
            answer if answer.code == response::QUERY_NOT_FOUND => Ok(None),
            answer => Ok(successful(&queue.broker_name, answer)?.ext.get_i64("offset")?),
        }
    }

    /// Makes a group read a queue from its start, unless it has read some of it already.
    pub(crate) async fn start_at_zero(&self, group: &str, queue: &MessageQueue) -> anyhow::Result<()> {
        if self.offset(group, queue).await?.is_none_or(|offset| offset <= 0) {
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
