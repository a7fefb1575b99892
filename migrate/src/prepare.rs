//! Creates consumer groups, read-only topics and offsets on the new brokers. Consumers then wait there before the first message
//! arrives.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::try_join_all;
use raftmq_remoting::body::{SubscriptionGroupConfig, TopicConfig};

use crate::brokers::queues_of;
use crate::migration::Migration;

impl Migration<'_> {
    pub(crate) async fn prepare(&mut self, topics: &[String]) -> anyhow::Result<()> {
        for broker in &self.record.to {
            for group in self.missing_groups(broker).await?.values() {
                self.cluster.put_group(broker, group).await?;
            }
        }
        let (mut readers, mut has_new_queues) = (BTreeMap::new(), false);
        for name in topics {
            let groups = self.old_readers(name).await?;
            for broker in self.new_brokers_of(name) {
                self.create_hidden(&broker, name).await?;
                has_new_queues |= self.topic_on(&broker, name).is_some_and(|config| config.perm == 0);
                self.start_groups_at_zero(&broker, name, &groups).await?;
            }
            readers.insert(name.clone(), groups);
        }
        if !self.options.ignores_order {
            has_new_queues |= self.hold_back(&readers).await?;
        }
        for name in topics {
            for broker in self.new_brokers_of(name) {
                if !self.is_writable_on(&broker, name) {
                    self.set_permission(&broker, name, self.record.topics[name].before.permissions[&broker])
                        .await?;
                }
            }
            self.renew_if_due().await?;
        }
        // A broadcasting consumer starts at the end of a queue when it finds it. An earlier run may have been interrupted here.
        if has_new_queues || !self.record.is_undone {
            self.say(format!(
                "the queues are ready; waiting {} s for consumers to find them",
                self.options.route_time.as_secs()
            ))?;
            self.pause(self.options.route_time).await?;
        }
        Ok(())
    }

    /// Returns the consumer groups of the old brokers that `broker` lacks.
    pub(crate) async fn missing_groups(
        &self,
        broker: &str,
    ) -> anyhow::Result<BTreeMap<String, SubscriptionGroupConfig>> {
        let (existing, mut missing) = (self.cluster.groups(broker).await?, BTreeMap::new());
        for old in &self.record.from {
            missing.extend(
                self.cluster.groups(old).await?.into_iter().filter(|(name, _)| !existing.contains_key(name)),
            );
        }
        Ok(missing)
    }

    /// Returns a topic's settings for a new broker, which has as many queues as all old ones together and no permission yet.
    pub(crate) fn new_topic(&self, name: &str) -> TopicConfig {
        let mut topic = TopicConfig {
            topic_name: name.to_owned(),
            read_queue_nums: 0,
            write_queue_nums: 0,
            perm: 0,
            ..TopicConfig::default()
        };
        for (_, old) in self.old_copies(name) {
            topic.write_queue_nums = topic.write_queue_nums.saturating_add(old.write_queue_nums);
            topic.order |= old.order;
            topic.topic_sys_flag |= old.topic_sys_flag;
            topic.topic_filter_type = old.topic_filter_type;
            topic.attributes.extend(old.attributes.clone());
        }
        topic.write_queue_nums = topic.write_queue_nums.max(1);
        TopicConfig { read_queue_nums: topic.write_queue_nums, ..topic }
    }

    /// Creates a topic unless it exists. Clients cannot use it yet, so no consumer takes a lock or chooses an offset.
    async fn create_hidden(&mut self, broker: &str, name: &str) -> anyhow::Result<()> {
        if self.topic_on(broker, name).is_some() {
            return Ok(());
        }
        let mut topic = self.new_topic(name);
        if let Err(error) = self.cluster.put_topic(broker, &topic).await {
            // RocketMQ and RaftMQ each have attributes that the other refuses.
            topic.attributes.retain(|key, _| key == "message.type");
            self.cluster.put_topic(broker, &topic).await?;
            self.say(format!("topic {name}: of its attributes, only message.type is copied: {error:#}"))?;
        }
        self.topics.entry(broker.to_owned()).or_default().insert(name.to_owned(), topic);
        Ok(())
    }

    /// Commits offset 0 for groups. One that starts at the end of a queue would otherwise skip the messages before its first pull.
    async fn start_groups_at_zero(
        &self,
        broker: &str,
        name: &str,
        groups: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        let queues =
            queues_of(name, broker, self.topic_on(broker, name).map_or(0, |config| config.read_queue_nums));
        for group in groups {
            try_join_all(queues.iter().map(|queue| self.cluster.start_at_zero(group, queue))).await?;
        }
        Ok(())
    }
}
