//! Remembers when a leader has last compared each stored spread with the other broker groups.

use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_broker::state::Topics;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct TopicComparison {
    pub(super) ended_at: Mutex<Option<Instant>>,
    /// Held during a comparison. It has the time since which the spread has had its former queues.
    pub(super) turn: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Default)]
pub(crate) struct ComparisonTimes(Mutex<HashMap<String, Arc<TopicComparison>>>);

impl ComparisonTimes {
    pub(super) fn of(&self, topic: &str, topics: &Topics) -> Arc<TopicComparison> {
        let mut all = self.0.lock();
        if let Some(known) = all.get(topic) {
            return known.clone();
        }
        if all.len() > 2 * topics.count() {
            all.retain(|name, _| topics.has(name));
        }
        all.entry(topic.to_owned()).or_default().clone()
    }
}
