//! Remembers when a leader has last compared each stored spread with the other broker groups.

use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_broker::state::Topics;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

#[derive(Default)]
pub(crate) struct TopicSurvey {
    pub(super) ended_at: Mutex<Option<Instant>>,
    /// Held during a survey. It has the time since which the spread has had its former queues.
    pub(super) turn: Arc<tokio::sync::Mutex<Option<Instant>>>,
}

#[derive(Default)]
pub(crate) struct SurveyTimes(Mutex<HashMap<String, Arc<TopicSurvey>>>);

impl SurveyTimes {
    pub(super) fn of(&self, topic: &str, topics: &Topics) -> Arc<TopicSurvey> {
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
