//! [`SystemTopics`]: what a new leader creates, so that its broker group has all that RocketMQ's brokers have.

use std::sync::Arc;

use raftmq_message::topic;
use raftmq_raft::Purpose;

use super::consumer_groups::ConsumerGroupRegistry;
use super::dynamic_config::DynamicConfigStore;
use super::topics::{AUTO_CREATED_TOPIC_QUEUES_MAX, TopicRegistry};
use crate::error::Error;
use crate::replica::Replica;
use crate::state::perm::{self, READ_WRITE};
use crate::state::{Topic, TopicCommand, Topics};

/// Creates the system topics, and gives a new broker group its first settings.
pub(crate) struct SystemTopics {
    pub(crate) replica: Arc<Replica>,
    pub(crate) dynamic_config: Arc<DynamicConfigStore>,
    pub(crate) topics: Arc<TopicRegistry>,
    pub(crate) consumer_groups: Arc<ConsumerGroupRegistry>,
    /// The system topic for delayed messages gets a queue for each of this many levels.
    pub(crate) delay_levels: u32,
    /// The settings that a new broker group gets before its first topic.
    pub(crate) initial_settings: Vec<(&'static str, String)>,
}

impl SystemTopics {
    /// Creates the system topics that are missing, and the consumer groups in `groups`. A new leader calls this with the
    /// groups whose members are connected to it.
    pub(crate) async fn create_system_topics_and_groups(
        &self,
        groups: impl IntoIterator<Item = String>,
    ) -> Result<(), Error> {
        self.store_initial_settings().await?;
        for topic in system_topics(&self.topics.cluster, &self.topics.broker_name, self.delay_levels) {
            match self.replica.state().topics.get(&topic.name) {
                None => self.topics.add_topic(Purpose::Ordinary, topic).await?,
                Some(present) if has_fewer_queues(&present, &topic) => {
                    self.replica.change_table::<Topics>(&TopicCommand::Put(topic)).await?;
                }
                Some(_) => {}
            }
        }
        for group in groups {
            if self.replica.is_device_group(&group) {
                continue;
            }
            if let Err(error) = self.consumer_groups.create_group(&group).await {
                tracing::debug!(group, %error, "a consumer group cannot be created");
            }
        }
        Ok(())
    }

    /// Makes the initial settings the group's own if the group is new, which means that it has no system topic yet. Settings that
    /// an operator has changed already stay as they are.
    async fn store_initial_settings(&self) -> Result<(), Error> {
        let state = self.replica.state();
        let unset = self.initial_settings.iter().filter(|(name, _)| !state.config_overrides.has(name));
        let unset: Vec<_> = unset.map(|(name, value)| (*name, value.as_str())).collect();
        if unset.is_empty() || state.topics.all().iter().any(|topic| self.topics.is_system_topic(&topic.name))
        {
            return Ok(());
        }
        self.replica.group().wait_for_first_feature_level().await;
        self.dynamic_config.change_settings(&self.replica, &unset).await?;
        tracing::info!(settings = ?unset, "the new broker group has taken its settings from the configuration file");
        Ok(())
    }
}

/// Returns the system topics of RocketMQ 4.9, and the timer topic of 5.x.
fn system_topics(cluster: &str, broker_name: &str, delay_levels: u32) -> Vec<Topic> {
    let plain = [
        (topic::SELF_TEST_TOPIC, 1),
        (topic::BENCHMARK_TOPIC, 16),
        (topic::OFFSET_MOVED_TOPIC, 1),
        (topic::SCHEDULE_TOPIC, delay_levels),
        (topic::TIMER_TOPIC, 1),
        (topic::TRACE_TOPIC, 1),
        (topic::TRANS_HALF_TOPIC, 1),
        (topic::TRANS_OP_HALF_TOPIC, 1),
        (topic::TRANS_CHECK_MAX_TIME_TOPIC, 1),
    ];
    let mut topics: Vec<_> =
        plain.into_iter().map(|(name, queues)| Topic::new(name, queues, READ_WRITE)).collect();
    topics.push(Topic::new(
        topic::AUTO_CREATE_TOPIC,
        AUTO_CREATED_TOPIC_QUEUES_MAX,
        READ_WRITE | perm::INHERIT,
    ));
    topics.push(Topic::new(cluster, 16, READ_WRITE | perm::INHERIT));
    topics.push(Topic::new(broker_name, 1, READ_WRITE | perm::INHERIT));
    topics.push(Topic::new(raftmq_message::topic::reply_topic(cluster), 1, READ_WRITE));
    topics
}

/// Returns true if a system topic has fewer queues than it needs, for example because delay levels were added to the
/// configuration.
fn has_fewer_queues(present: &Topic, required: &Topic) -> bool {
    let has_fewer =
        present.read_queues < required.read_queues || present.write_queues < required.write_queues;
    topic::is_system_topic(&required.name) && has_fewer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::LimitReached;
    use crate::limits::Limits;

    #[test]
    fn system_topics_have_valid_and_unique_names() {
        let topics = system_topics("DefaultCluster", "broker-a", 18);
        let names: std::collections::BTreeSet<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        assert_eq!(names.len(), topics.len());
        for name in ["DefaultCluster", "broker-a", "DefaultCluster_REPLY_TOPIC", "SCHEDULE_TOPIC_XXXX"] {
            assert!(names.contains(name), "{name}");
        }
        let default_topic = Topic::new("TBW102", 8, READ_WRITE | perm::INHERIT);
        assert!(topics.contains(&default_topic), "producers' topics inherit from it");
        assert!(names.iter().all(|name| topic::validate_topic(name).is_ok()));
    }

    #[test]
    fn system_topic_with_too_few_queues_is_extended() {
        let schedule = |queues| Topic::new(topic::SCHEDULE_TOPIC, queues, READ_WRITE);
        for (present, required, lacks) in [(18, 18, false), (18, 20, true), (18, 5, false)] {
            assert_eq!(
                has_fewer_queues(&schedule(present), &schedule(required)),
                lacks,
                "{present} {required}"
            );
        }
        let cluster = |queues| Topic::new("DefaultCluster", queues, READ_WRITE);
        assert!(
            !has_fewer_queues(&cluster(4), &cluster(16)),
            "the number of queues of a cluster topic is the operators' choice"
        );
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn full_table_refuses_without_writing_to_the_log() {
        const ATTEMPTS: u64 = 20;
        let dir = tempfile::tempdir().unwrap();
        let replica = crate::tests::start_single_member(dir.path()).await;
        let mut config = crate::metadata::dynamic_config::DynamicConfig::default();
        config.tables.topics = 1;
        let config = Arc::new(DynamicConfigStore::new(replica.state().config_overrides.clone(), config));
        let topics = Arc::new(TopicRegistry::new(replica.clone(), config.clone(), &Limits::default()));
        let limits = Limits::default();
        let lanes = crate::metadata::lanes::LaneChecks {
            replica: replica.clone(),
            subscriptions: Arc::new(crate::clients::ClientRegistry::<crate::tests::NoConnection>::new(
                &limits,
            )),
            readers: Arc::default(),
            locks: Arc::new(crate::clients::locks::QueueLockManager::new(replica.clone(), &limits)),
        };
        let system_topics = SystemTopics {
            replica: replica.clone(),
            consumer_groups: Arc::new(ConsumerGroupRegistry::new(
                replica.clone(),
                config.clone(),
                topics.clone(),
                lanes,
            )),
            dynamic_config: config,
            topics,
            delay_levels: 18,
            initial_settings: Vec::new(),
        };
        for _ in 0..ATTEMPTS {
            let created = system_topics.create_system_topics_and_groups([]).await;
            assert_eq!(created, Err(LimitReached::Topics(1).into()));
        }
        assert!(replica.store().log().last().unwrap().index < ATTEMPTS);
        replica.group().shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn first_send_of_a_new_broker_group_waits_for_the_default_topic() {
        let dir = tempfile::tempdir().unwrap();
        let replica = crate::tests::start_single_member(dir.path()).await;
        let config = DynamicConfigStore::new(replica.state().config_overrides.clone(), Default::default());
        let topics = TopicRegistry::new(replica.clone(), Arc::new(config), &Limits::default());
        let wanted = crate::metadata::TopicToCreate {
            name: "Orders",
            default_topic: topic::AUTO_CREATE_TOPIC,
            queues: 1,
            producer_group: "shop",
        };
        let default = Topic::new(topic::AUTO_CREATE_TOPIC, 8, READ_WRITE | perm::INHERIT);
        let outcomes = tokio::join!(biased; topics.create_topic_for_send(wanted), topics.add_topic(Purpose::Ordinary, default));
        assert_eq!(outcomes, (Ok(()), Ok(())));
        assert!(replica.state().topics.has("Orders"));
        replica.group().shutdown().await;
    }
}
