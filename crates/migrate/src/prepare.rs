//! Creates consumer groups, read-only topics and offsets on the new brokers. Consumers then wait there before the first message
//! arrives.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use futures_util::future::try_join_all;
use raftmq_remoting::body::{MessageRequestMode, SubscriptionGroupConfig, TopicConfig};
use raftmq_remoting::codes::request;
use raftmq_remoting::fastjson;

use crate::brokers::queues_of;
use crate::cluster::command;
use crate::migration::Migration;
use crate::profile::{Profile, has_priorities, is_bound};

fn default_group(name: &str) -> SubscriptionGroupConfig {
    SubscriptionGroupConfig { group_name: name.to_owned(), ..SubscriptionGroupConfig::default() }
}

impl Migration<'_> {
    pub(crate) async fn prepare(&mut self, topics: &[String]) -> anyhow::Result<()> {
        let mut readers = BTreeMap::new();
        for name in topics {
            readers.insert(name.clone(), self.old_readers(name).await?);
        }
        let mut has_new_queues = false;
        for broker in self.record.to.clone() {
            let new = self.cluster.profile(&broker).await?;
            let left_out = self.create_groups(&new, &readers.values().flatten().cloned().collect()).await?;
            let settings = self.cluster.groups(&broker).await?;
            for (name, groups) in &readers {
                if self.new_brokers_of(name).contains(&broker) {
                    self.create_hidden(&new, name).await?;
                    has_new_queues |= self.topic_on(&broker, name).is_some_and(|config| config.perm == 0);
                    let mut starting = groups - &left_out;
                    // A bound group has no offsets in the queues of its parent.
                    starting.retain(|group| !settings.get(group).is_some_and(|own| is_bound(own, name)));
                    self.start_groups_at_zero(&broker, name, &starting).await?;
                }
            }
            self.copy_modes(&new, topics).await?;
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

    /// Returns the [`missing_groups`](Self::missing_groups), and those `readers` that have only offsets.
    pub(crate) async fn groups_to_create(
        &self,
        broker: &str,
        readers: &BTreeSet<String>,
    ) -> anyhow::Result<BTreeMap<String, SubscriptionGroupConfig>> {
        let existing = self.cluster.groups(broker).await?;
        let mut missing = self.missing_groups(broker).await?;
        for name in readers.iter().filter(|name| !existing.contains_key(*name)) {
            missing.entry(name.clone()).or_insert_with(|| default_group(name));
        }
        Ok(missing)
    }

    /// Creates the missing groups. Returns those that are left out, as they are ignored and would be refused.
    async fn create_groups(
        &self,
        new: &Profile,
        readers: &BTreeSet<String>,
    ) -> anyhow::Result<BTreeSet<String>> {
        let mut left_out = BTreeSet::new();
        for (name, mut group) in self.groups_to_create(&new.name, readers).await? {
            if self.record.ignored_groups.contains(&name) && new.group_refusal(&group).is_some() {
                left_out.insert(name);
            } else {
                group.attributes.retain(|name, value| new.takes_attribute(name, value));
                self.cluster.put_group(&new.name, &group).await?;
            }
        }
        Ok(left_out)
    }

    /// Returns the old brokers' request modes for these topics, unless `broker` has its own.
    pub(crate) async fn missing_modes(
        &self,
        broker: &str,
        topics: &[String],
    ) -> anyhow::Result<Vec<MessageRequestMode>> {
        let mut existing = self.cluster.request_modes(broker).await?.unwrap_or_default();
        let mut missing = Vec::new();
        for old in &self.record.from {
            let mut modes = self.cluster.request_modes(old).await?.unwrap_or_default();
            for topic in topics {
                let existing = existing.message_request_mode_map.entry(topic.clone()).or_default();
                for (group, mode) in modes.message_request_mode_map.remove(topic).unwrap_or_default() {
                    if existing.insert(group, mode.clone()).is_none() {
                        missing.push(mode);
                    }
                }
            }
        }
        Ok(missing)
    }

    async fn copy_modes(&self, new: &Profile, topics: &[String]) -> anyhow::Result<()> {
        if self.cluster.request_modes(&new.name).await?.is_none() {
            return Ok(());
        }
        for mode in self.missing_modes(&new.name, topics).await? {
            let group = &mode.consumer_group;
            if self.topic_on(&new.name, &mode.topic).is_some()
                && new.group_refusal(&default_group(group)).is_none()
            {
                let request =
                    command(request::SET_MESSAGE_REQUEST_MODE, []).with_body(fastjson::to_vec(&mode)?);
                let told = self.cluster.tell(&new.name, request).await;
                told.with_context(|| format!("cannot copy the request mode of {group} in {}", mode.topic))?;
            }
        }
        Ok(())
    }

    /// Returns a topic's settings for a new broker, which has as many queues as all old ones together and no permission yet.
    /// A topic with priorities keeps its number of queues, as each is one priority.
    pub(crate) fn new_topic(&self, name: &str) -> TopicConfig {
        let mut topic = TopicConfig {
            topic_name: name.to_owned(),
            read_queue_nums: 0,
            write_queue_nums: 0,
            perm: 0,
            ..TopicConfig::default()
        };
        for (_, old) in self.old_copies(name) {
            topic.write_queue_nums = match has_priorities(old) {
                true => topic.write_queue_nums.max(old.write_queue_nums),
                false => topic.write_queue_nums.saturating_add(old.write_queue_nums),
            };
            topic.order |= old.order;
            topic.topic_sys_flag |= old.topic_sys_flag;
            topic.topic_filter_type = old.topic_filter_type;
            topic.attributes.extend(old.attributes.clone());
        }
        topic.write_queue_nums = topic.write_queue_nums.max(1);
        TopicConfig { read_queue_nums: topic.write_queue_nums, ..topic }
    }

    /// Creates a topic unless it exists. Clients cannot use it yet, so no consumer takes a lock or chooses an offset.
    async fn create_hidden(&mut self, new: &Profile, name: &str) -> anyhow::Result<()> {
        let broker = &new.name;
        if self.topic_on(broker, name).is_some() {
            return Ok(());
        }
        let mut topic = self.new_topic(name);
        topic.attributes.retain(|name, value| new.takes_attribute(name, value));
        self.cluster.put_topic(broker, &topic).await?;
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
