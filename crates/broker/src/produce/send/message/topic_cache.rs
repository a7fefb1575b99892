//! A cache of the topic and settings that a connection's sends need.

use std::sync::Arc;

use crate::metadata::dynamic_config::{DynamicConfig, DynamicConfigStore};
use crate::state::{State, Topic};

/// Caches the topic of a connection's last send and the broker's dynamic settings, so that the next send need not look them up.
#[derive(Default)]
pub struct TopicCache {
    version: u64,
    topic: Option<Arc<Topic>>,
    config: Option<(u64, Arc<DynamicConfig>)>,
}

impl TopicCache {
    /// Returns a topic, if it exists, and the current settings.
    pub(super) fn get_topic(
        &mut self,
        state: &State,
        dynamic_config: &DynamicConfigStore,
        name: &str,
    ) -> (Option<&Arc<Topic>>, &DynamicConfig) {
        // Versions are read before the values, so that a change in between is noticed at the next send.
        let config_version = dynamic_config.version();
        let config = self.config.get_or_insert_with(|| (config_version, dynamic_config.current()));
        if config.0 != config_version {
            *config = (config_version, dynamic_config.current());
        }
        let version = state.topics.version();
        let is_current =
            version == self.version && self.topic.as_ref().is_some_and(|topic| topic.name == name);
        if !is_current {
            self.topic = state.topics.get(name);
            self.version = version;
        }
        (self.topic.as_ref(), &config.1)
    }
}
