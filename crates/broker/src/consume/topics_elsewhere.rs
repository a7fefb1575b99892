//! [`TopicsElsewhere`]: tells the leader that a retry is from a topic of its consumer group, although this broker group lacks that topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;

/// The topics that each consumer group pops now.
pub type PoppedTopics = BTreeMap<String, BTreeSet<String>>;

/// The topics that this broker group lacks, by the consumer group that reads them on other broker groups.
#[derive(Default)]
pub(crate) struct TopicsElsewhere {
    begun: RwLock<BTreeMap<String, Arc<BTreeSet<String>>>>,
    popped: RwLock<PoppedTopics>,
}

impl TopicsElsewhere {
    /// Returns the topics that a consumer group has begun.
    pub(crate) fn of_group(&self, group: &str) -> Arc<BTreeSet<String>> {
        self.begun.read().get(group).cloned().unwrap_or_default()
    }

    pub(crate) fn replace(&self, by_group: BTreeMap<String, Arc<BTreeSet<String>>>) {
        *self.begun.write() = by_group;
    }

    pub(crate) fn popping_groups(&self) -> BTreeSet<String> {
        self.popped.read().keys().cloned().collect()
    }

    pub(crate) fn popped_by(&self, group: &str) -> BTreeSet<String> {
        self.popped.read().get(group).cloned().unwrap_or_default()
    }

    pub(crate) fn set_popped(&self, popped: PoppedTopics) {
        *self.popped.write() = popped;
    }
}
