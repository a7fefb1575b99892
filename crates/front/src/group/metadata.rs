//! Has the broker change topics and consumer groups for any front, and tells those who have to know: the name
//! servers, and the consumers. The rules of these changes are in the broker.

use std::sync::Arc;

use raftmq_broker::Error;
use raftmq_broker::metadata::RequestModeChange;
use raftmq_broker::retain::deletion::{GroupDeletion, TopicDeletion};
use raftmq_broker::state::SubscriptionGroup;
use raftmq_cluster::records::Recorder;

use super::group_context::GroupContext;
use crate::reply::Refusal;

impl GroupContext {
    pub(crate) fn recorder(&self) -> Recorder<'_> {
        Recorder { replica: &self.replica, broker: &self.config.broker_name }
    }

    /// Runs an operation that may change topics, then waits until the change is registered at the name servers. A client that
    /// queries a route after getting its answer therefore sees the change.
    pub(crate) async fn change_topics<T>(
        &self,
        change: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let before = self.state.topics.version();
        let outcome = change.await?;
        let version = self.state.topics.version();
        if version != before {
            self.registration_status.wait_for_topics_version(version).await;
        }
        Ok(outcome)
    }

    /// Returns the settings of a consumer group. If the group or its retry topic is missing, creates it first, provided that the
    /// broker's configuration allows automatic creation.
    pub(crate) async fn create_group(&self, name: &str) -> Result<Arc<SubscriptionGroup>, Refusal> {
        self.create_group_for(name, None).await
    }

    /// Like [`Self::create_group`], for a request that reads a topic. Its consumer may not have registered yet.
    pub(crate) async fn create_group_for(
        &self,
        name: &str,
        topic: Option<&str>,
    ) -> Result<Arc<SubscriptionGroup>, Refusal> {
        let topics = self.topics_of_new_group(name, topic);
        Ok(self.change_topics(self.broker.consumer_groups().create_group_for(name, &topics)).await?)
    }

    /// Returns the settings of a consumer group, or those that it gets when it is created for a consumer of these topics.
    pub(crate) fn expected_group<'a>(
        &self,
        name: &str,
        topics: impl IntoIterator<Item = &'a str>,
    ) -> Arc<SubscriptionGroup> {
        self.state.groups.get(name).unwrap_or_else(|| {
            self.broker
                .consumer_groups()
                .automatic_settings(name, &self.topics_of_new_group(name, topics))
                .into()
        })
    }

    /// Returns `more` and the topics to which the registered consumers subscribe, unless their consumer group exists already.
    fn topics_of_new_group<'a>(&self, name: &str, more: impl IntoIterator<Item = &'a str>) -> Vec<String> {
        if self.state.groups.has(name) && !self.state.unused_groups.has(name) {
            return Vec::new();
        }
        let mut topics = self.broker.clients().subscribed_topics(name);
        topics.extend(more.into_iter().map(str::to_owned));
        topics
    }

    pub(crate) async fn delete_topic(&self, deletion: TopicDeletion<'_>) -> Result<(), Error> {
        self.leader_term()?;
        self.change_topics(self.broker.delete_topic(deletion)).await
    }

    pub(crate) async fn delete_group(&self, deletion: GroupDeletion<'_>) -> Result<(), Error> {
        self.leader_term()?;
        self.broker.delete_group(deletion).await
    }

    /// Stores a consumer group's mode for a topic, and tells its consumers.
    pub(crate) async fn set_request_mode(&self, change: RequestModeChange<'_>) -> Result<(), Error> {
        self.broker.set_request_mode(change).await?;
        self.rebalance_notifier.add_groups([change.group.to_owned()]);
        Ok(())
    }
}
