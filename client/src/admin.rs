//! Administration: topics, groups, offsets, settings and statistics.

use std::collections::{BTreeMap, BTreeSet};

use raftmq_message::java_properties;
use raftmq_message::topic::{retry_topic, validate_group, validate_topic};
use raftmq_remoting::body::{
    BrokerStatsData, ClusterInfo, ConsumeStats, ConsumerConnection, KvTable, OffsetTable,
    SubscriptionGroupConfig, TopicConfig, TopicList, TopicStatsTable,
};
use raftmq_remoting::codes::{request, response};
use raftmq_remoting::header::{
    ConsumeStatsHeader, ConsumerGroupHeader, CreateTopicHeader, DeleteGroupHeader, DeleteTopicRouteHeader,
    ResetOffsetHeader, StatsHeader, TopicHeader,
};
use raftmq_remoting::{Command, Ext, fastjson};
use serde::de::DeserializeOwned;

use crate::client::{Client, RetryState};
use crate::error::ClientError;

impl Client {
    /// Returns the brokers and clusters that are registered at a name server.
    pub async fn cluster_info(&self) -> Result<ClusterInfo, ClientError> {
        self.call_name_server(&Command::request(request::GET_BROKER_CLUSTER_INFO, Ext::new())).await
    }

    async fn call_name_server<T: DeserializeOwned>(&self, request: &Command) -> Result<T, ClientError> {
        let (addr, answer) = self.routes().name_servers().ask(request).await?;
        parse_body(&addr, answer)
    }

    /// Creates a topic or changes its settings, on the leader of every broker group.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), raftmq_client::ClientError> {
    /// use raftmq_client::{Client, ClientConfig, TopicConfig};
    ///
    /// let client = Client::new(ClientConfig::new("127.0.0.1:9876"));
    /// let topic =
    ///     TopicConfig { topic_name: "Orders".into(), read_queue_nums: 8, write_queue_nums: 8, ..TopicConfig::default() };
    /// client.create_topic(&topic).await?;
    /// # Ok(()) }
    /// ```
    pub async fn create_topic(&self, topic: &TopicConfig) -> Result<(), ClientError> {
        check_topic(&topic.topic_name)?;
        let header = CreateTopicHeader::from(topic);
        let request = Command::request(request::UPDATE_AND_CREATE_TOPIC, header.to_ext());
        self.call_leaders(&request, None).await.map(drop)
    }

    /// Sends an idempotent request to every leader, or to those with the given topic, and retries until all have
    /// executed it. Returns the responses with the addresses of their senders.
    async fn call_leaders(
        &self,
        request: &Command,
        topic: Option<&str>,
    ) -> Result<Vec<(String, Command)>, ClientError> {
        let mut retries = RetryState::new(self.config().request_timeout);
        loop {
            match self.try_leaders(request, topic, &retries).await {
                Ok(answers) => return Ok(answers),
                Err(error) => retries.record_failure(error).await?,
            }
        }
    }

    /// Makes one attempt of `call_leaders`. Returns each leader's address and response.
    async fn try_leaders(
        &self,
        request: &Command,
        topic: Option<&str>,
        retries: &RetryState,
    ) -> Result<Vec<(String, Command)>, ClientError> {
        let cluster = self.cluster_info().await?;
        let route = match topic {
            Some(topic) => Some(self.routes().get(topic).await?.route),
            None => None,
        };
        let has_topic = |name: &str| route.as_ref().is_none_or(|route| route.brokers.contains_key(name));
        let groups = cluster.broker_addr_table.values();
        let groups =
            groups.filter(|broker| broker.broker_addrs.contains_key(&0) && has_topic(&broker.broker_name));
        let mut answers = Vec::new();
        for members in groups.map(|broker| broker.broker_addrs.values()) {
            answers.push(self.call_broker_group(members, request, retries).await?);
        }
        if answers.is_empty() {
            return Err(ClientError::NameServer { reason: "no leader is registered there".to_owned() });
        }
        Ok(answers)
    }

    /// Tries the addresses of a broker group's `members` in order, until one responds. The leader comes first; any other member
    /// forwards the request to it.
    async fn call_broker_group(
        &self,
        members: impl Iterator<Item = &String>,
        request: &Command,
        retries: &RetryState,
    ) -> Result<(String, Command), ClientError> {
        let mut last_error = ClientError::NameServer {
            reason: "a broker name is registered there without any address".to_owned(),
        };
        for addr in members {
            let timeout = retries.limit_timeout(self.config().try_timeout);
            match self.call_address(addr, request.clone(), timeout).await {
                Ok(answer) if answer.code == response::SUCCESS => return Ok((addr.clone(), answer)),
                Ok(answer) => return Err(ClientError::from_refusal(addr, answer)),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }
}

/// Administers a cluster, like Java's `DefaultMQAdminExt`. Each call goes to the leader of every broker name. If a
/// leader does not answer, the call is retried at the leader that replaces it.
///
/// ```no_run
/// # async fn example() -> Result<(), raftmq_client::ClientError> {
/// use raftmq_client::{Admin, Client, ClientConfig};
///
/// let admin = Admin::new(Client::new(ClientConfig::new("127.0.0.1:9876")));
/// for topic in admin.topics().await? {
///     let queues = admin.topic_stats(&topic).await?.offset_table;
///     println!("{topic}: {} messages", queues.values().map(|queue| queue.max_offset - queue.min_offset).sum::<i64>());
/// }
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

impl Admin {
    /// Creates an administration client that shares the connections of `client`.
    pub fn new(client: Client) -> Self {
        Self { client }
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a request to the leader of every broker group, or only of those that host `topic`, and decodes the JSON responses.
    async fn query_leaders<T: DeserializeOwned>(
        &self,
        code: i32,
        ext: Ext,
        topic: Option<&str>,
    ) -> Result<Vec<T>, ClientError> {
        let answers = self.client.call_leaders(&Command::request(code, ext), topic).await?;
        answers.into_iter().map(|(addr, answer)| parse_body(&addr, answer)).collect()
    }

    /// Sends a request to the leader of every broker group, and checks only that each reports success.
    async fn send_to_leaders(&self, request: Command) -> Result<(), ClientError> {
        self.client.call_leaders(&request, None).await.map(drop)
    }

    /// Returns the names of all topics, sorted.
    pub async fn topics(&self) -> Result<BTreeSet<String>, ClientError> {
        let all = Command::request(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER, Ext::new());
        let list: TopicList = self.client.call_name_server(&all).await?;
        Ok(list.topic_list.into_iter().collect())
    }

    /// Deletes a topic with its messages and consumer offsets. Also succeeds if the topic does not exist.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), ClientError> {
        check_topic(topic)?;
        let header = TopicHeader { topic: topic.to_owned() };
        self.send_to_leaders(Command::request(request::DELETE_TOPIC_IN_BROKER, header.to_ext())).await?;
        // RocketMQ's brokers do not report the deletion to their name servers, so those need a request too.
        let header = DeleteTopicRouteHeader { topic: topic.to_owned(), cluster_name: None };
        let request = Command::request(request::DELETE_TOPIC_IN_NAMESRV, header.to_ext());
        let config = self.client.config();
        let mut outcome = Ok(());
        for addr in &config.name_servers {
            let deleted = self.client.call_address(addr, request.clone(), config.try_timeout).await;
            let deleted = deleted.and_then(|answer| match answer.code {
                response::SUCCESS => Ok(()),
                _ => Err(ClientError::from_refusal(addr, answer)),
            });
            outcome = outcome.and(deleted);
        }
        outcome
    }

    /// Creates a consumer group or changes its settings.
    pub async fn put_group(&self, group: &SubscriptionGroupConfig) -> Result<(), ClientError> {
        validate_group(&group.group_name).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let body = fastjson::to_vec(group).map_err(|error| ClientError::Invalid(error.to_string()))?;
        let request = Command::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, Ext::new());
        self.send_to_leaders(request.with_body(body)).await
    }

    /// Deletes a consumer group. `with_offsets` also deletes its offsets.
    pub async fn delete_group(&self, group: &str, with_offsets: bool) -> Result<(), ClientError> {
        let header = DeleteGroupHeader {
            group_name: group.to_owned(),
            clean_offset: with_offsets,
            remove_offset: with_offsets,
        };
        self.send_to_leaders(Command::request(request::DELETE_SUBSCRIPTIONGROUP, header.to_ext())).await
    }

    /// Returns a topic's settings on each broker that has the topic.
    pub async fn topic_configs(&self, topic: &str) -> Result<Vec<TopicConfig>, ClientError> {
        let header = TopicHeader { topic: topic.to_owned() };
        self.query_leaders(request::GET_TOPIC_CONFIG, header.to_ext(), Some(topic)).await
    }

    /// Returns the min and max offset of each queue, and the store time of its last message.
    pub async fn topic_stats(&self, topic: &str) -> Result<TopicStatsTable, ClientError> {
        let header = TopicHeader { topic: topic.to_owned() };
        let stats: Vec<TopicStatsTable> =
            self.query_leaders(request::GET_TOPIC_STATS_INFO, header.to_ext(), Some(topic)).await?;
        Ok(stats.into_iter().fold(TopicStatsTable::default(), |mut all, mut one| {
            all.offset_table.append(&mut one.offset_table);
            all.topic_put_tps += one.topic_put_tps;
            all
        }))
    }

    /// Returns a group's offsets in one topic, or in all topics that it consumes.
    pub async fn consume_stats(&self, group: &str, topic: Option<&str>) -> Result<ConsumeStats, ClientError> {
        let header = ConsumeStatsHeader {
            consumer_group: group.to_owned(),
            topic: topic.map(str::to_owned),
            topic_list: None,
        };
        let retries = retry_topic(group);
        let stats: Vec<ConsumeStats> =
            self.query_leaders(request::GET_CONSUME_STATS, header.to_ext(), Some(&retries)).await?;
        Ok(stats.into_iter().fold(ConsumeStats::default(), |mut all, mut one| {
            all.offset_table.append(&mut one.offset_table);
            all.consume_tps += one.consume_tps;
            all
        }))
    }

    /// Returns the members of a consumer group and their subscriptions.
    ///
    /// # Errors
    /// The group has no members (code 206).
    pub async fn consumer_connection(&self, group: &str) -> Result<ConsumerConnection, ClientError> {
        let header = ConsumerGroupHeader { consumer_group: group.to_owned() };
        let request = Command::request(request::GET_CONSUMER_CONNECTION_LIST, header.to_ext());
        let mut answers = self.client.call_leaders(&request, Some(&retry_topic(group))).await?;
        // Every broker that the consumer group uses knows all its members, so one response is enough.
        let (addr, answer) = answers.swap_remove(0);
        parse_body(&addr, answer)
    }

    /// Sets a group's offsets in a topic to the first messages that were stored at the given time or later, in
    /// milliseconds since 1970. A negative time stands for the end of the queues. Returns the new offsets. Connected
    /// consumers get them immediately.
    pub async fn reset_offset(
        &self,
        group: &str,
        topic: &str,
        timestamp_ms: i64,
    ) -> Result<OffsetTable, ClientError> {
        let header = ResetOffsetHeader {
            topic: topic.to_owned(),
            group: group.to_owned(),
            timestamp: timestamp_ms,
            is_force: true,
            queue_id: -1,
            offset: -1,
        };
        let tables: Vec<OffsetTable> =
            self.query_leaders(request::INVOKE_BROKER_TO_RESET_OFFSET, header.to_ext(), Some(topic)).await?;
        Ok(tables.into_iter().fold(OffsetTable::default(), |mut all, mut one| {
            all.offset_table.append(&mut one.offset_table);
            all
        }))
    }

    /// Returns the runtime information of each leader by its address.
    pub async fn runtime_info(&self) -> Result<BTreeMap<String, BTreeMap<String, String>>, ClientError> {
        let request = Command::request(request::GET_BROKER_RUNTIME_INFO, Ext::new());
        let answers = self.client.call_leaders(&request, None).await?;
        let tables = answers.into_iter().map(|(addr, answer)| {
            let KvTable { table } = parse_body(&addr, answer)?;
            Ok((addr, table))
        });
        tables.collect()
    }

    /// Returns the table of [`Admin::runtime_info`] that the broker at one address gives. It makes only one attempt.
    pub async fn runtime_info_at(&self, addr: &str) -> Result<BTreeMap<String, String>, ClientError> {
        let request = Command::request(request::GET_BROKER_RUNTIME_INFO, Ext::new());
        let answer = self.client.call_address(addr, request, self.client.config().try_timeout).await?;
        parse_body(addr, answer).map(|KvTable { table }| table)
    }

    /// Changes settings of all broker groups at run time. The names are those of `mqadmin updateBrokerConfig`.
    pub async fn update_broker_config(&self, settings: &[(&str, &str)]) -> Result<(), ClientError> {
        let text = java_properties::write(settings.iter().copied());
        self.send_to_leaders(Command::request(request::UPDATE_BROKER_CONFIG, Ext::new()).with_body(text))
            .await
    }

    /// Returns each leader's values of a counter, such as `TOPIC_PUT_NUMS` of a topic or `GROUP_GET_NUMS` of
    /// `topic@group`.
    ///
    /// # Errors
    /// A leader has no values of this counter.
    pub async fn broker_stats(&self, name: &str, key: &str) -> Result<Vec<BrokerStatsData>, ClientError> {
        let header = StatsHeader { name: name.to_owned(), key: key.to_owned() };
        self.query_leaders(request::VIEW_BROKER_STATS_DATA, header.to_ext(), None).await
    }
}

fn check_topic(topic: &str) -> Result<(), ClientError> {
    validate_topic(topic).map_err(|error| ClientError::Invalid(error.to_string()))
}

/// Decodes the body of a response, or returns an error if its code is not a success.
fn parse_body<T: DeserializeOwned>(addr: &str, answer: Command) -> Result<T, ClientError> {
    if answer.code != response::SUCCESS {
        return Err(ClientError::from_refusal(addr, answer));
    }
    fastjson::parse(&answer.body)
        .map_err(|error| ClientError::Malformed { addr: addr.to_owned(), reason: error.to_string() })
}
