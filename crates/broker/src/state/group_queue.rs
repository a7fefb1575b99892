//! [`PopQueue`]: a queue as one consumer group sees it.

use serde::{Deserialize, Serialize};

/// A queue as one consumer group sees it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PopQueue {
    pub group: String,
    /// The consumed topic, or one of the group's retry topics.
    pub topic: String,
    pub queue_id: u32,
}

impl PopQueue {
    pub(crate) fn new(group: &str, topic: &str, queue_id: u32) -> Self {
        Self { group: group.to_owned(), topic: topic.to_owned(), queue_id }
    }

    pub(crate) fn key(&self) -> (&str, &str, u32) {
        (&self.group, &self.topic, self.queue_id)
    }
}
