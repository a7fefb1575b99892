//! The table that cancels messages which were sent back and still wait for their delay. They share their
//! queues with all other delayed messages, so no offset can skip them.

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::group_of_retry_topic;
use serde::{Deserialize, Serialize};

use super::named::{Named, NamedTable};
use super::pops::RETRIES_FEATURE_LEVEL;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryCutoff {
    /// The group, a space, and the topic unless the cutoff is for all topics.
    name: String,
    /// Retries that wait below this physical offset are never delivered.
    pub below: u64,
}

fn name_of(group: &str, topic: Option<&str>) -> String {
    format!("{group} {}", topic.unwrap_or_default())
}

impl RetryCutoff {
    pub fn new(group: &str, topic: Option<&str>, below: u64) -> Self {
        Self { name: name_of(group, topic), below }
    }
}

impl Named for RetryCutoff {
    const TABLE_ID: u8 = 16;
    const TABLE_NAME: &'static str = "retry cutoffs";
    const FEATURE_LEVEL: raftmq_raft::FeatureLevel = RETRIES_FEATURE_LEVEL;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type RetryCutoffs = NamedTable<RetryCutoff>;

impl RetryCutoffs {
    /// Returns true if a delayed message is a retry that an operator has skipped.
    pub fn cancel(&self, waiting: &RecordView<'_>) -> bool {
        let target = (self.count() > 0).then(|| waiting.property(names::REAL_TOPIC)).flatten();
        let Some(group) = target.and_then(group_of_retry_topic) else { return false };
        [None, waiting.failed_in()]
            .into_iter()
            .filter_map(|topic| self.get(&name_of(group, topic)))
            .any(|cutoff| waiting.physical_offset().cast_unsigned() < cutoff.below)
    }
}
