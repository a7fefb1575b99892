//! A request mode tells a consumer group to pull or to pop a topic. It applies if the broker assigns the queues.

use super::consumer_groups::ConsumerGroupRegistry;
use super::entries::put_entry;
use crate::error::{Error, LimitReached, MetadataError};
use crate::names::check_group_name;
use crate::queue::retry_queues::is_retry_queue;
use crate::state::{POP_FEATURE_LEVEL, RequestMode};

/// Sets how a consumer group reads a topic.
#[derive(Clone, Copy, Debug)]
pub struct RequestModeChange<'a> {
    pub group: &'a str,
    pub topic: &'a str,
    pub is_pop: bool,
    /// RocketMQ's `popShareQueueNum`. With 0 or less, each consumer pops all queues.
    pub shared_with: i32,
}

impl ConsumerGroupRegistry {
    /// Returns the mode in which a group's consumers read a topic if the broker assigns their queues.
    pub fn request_mode(&self, group: &str, topic: &str) -> RequestMode {
        let is_pop = self.dynamic_config.current().pops_by_default && !is_retry_queue(topic);
        let stored = self.replica.state().request_modes.get(&RequestMode::name_of(group, topic));
        stored.map_or_else(|| RequestMode::new(group, topic, is_pop, -1), |mode| (*mode).clone())
    }

    /// Checks that a consumer group can have a request mode for a topic.
    ///
    /// # Errors
    /// The topic is missing or holds retries, or the name of the consumer group is invalid.
    pub fn check_request_mode(&self, group: &str, topic: &str) -> Result<(), Error> {
        if is_retry_queue(topic) {
            return Err(MetadataError::RequestModeOfRetries(topic.to_owned()).into());
        }
        if !self.replica.state().topics.has(topic) && !self.replica.is_light_queue(topic) {
            return Err(MetadataError::RequestModeWithoutTopic(topic.to_owned()).into());
        }
        // The group need not exist, because its first request creates it. Only its name has to be valid.
        if self.replica.popping_group(group, topic).is_err() {
            check_group_name(group).map_err(|error| Error::InvalidGroup(Box::new(error)))?;
        }
        Ok(())
    }

    pub(crate) async fn set_request_mode(&self, change: RequestModeChange<'_>) -> Result<(), Error> {
        let RequestModeChange { group, topic, is_pop, shared_with } = change;
        self.check_request_mode(group, topic)?;
        // Groups that pull need no entry, so this also works before an upgrade is finished.
        if !is_pop && !self.request_mode(group, topic).is_pop {
            return Ok(());
        }
        self.replica.require_feature_level(POP_FEATURE_LEVEL, "pop consumption").await?;
        let mode = RequestMode::new(group, topic, is_pop, shared_with);
        let modes = &self.replica.state().request_modes;
        put_entry(&self.replica, modes, mode, self.groups_max(), LimitReached::RequestModes).await
    }
}
