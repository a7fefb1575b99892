//! [`TopicsElsewhere`]: tells the leader that a retry is from a topic of its consumer group, although this broker group lacks that topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;

/// The topics that each consumer group pops now.
pub type PoppedTopics = BTreeMap<String, BTreeSet<String>>;

/// For each consumer group and topic, the broker groups on which it is popped.
pub(crate) type PopPlaces = BTreeMap<String, BTreeMap<String, Vec<String>>>;

/// The topics that this broker group lacks, by the consumer group that reads them on other broker groups.
#[derive(Default)]
pub(crate) struct TopicsElsewhere {
    begun: RwLock<BTreeMap<String, Arc<BTreeSet<String>>>>,
    popped: RwLock<Arc<PopPlaces>>,
}

impl TopicsElsewhere {
    /// Returns the topics that a consumer group has begun.
    pub(crate) fn of_group(&self, group: &str) -> Arc<BTreeSet<String>> {
        self.begun.read().get(group).cloned().unwrap_or_default()
    }

    pub(crate) fn replace(&self, by_group: BTreeMap<String, Arc<BTreeSet<String>>>) {
        *self.begun.write() = by_group;
    }

    pub(crate) fn popped(&self) -> Arc<PopPlaces> {
        self.popped.read().clone()
    }

    pub(crate) fn popped_by(&self, group: &str) -> BTreeSet<String> {
        self.popped.read().get(group).into_iter().flat_map(BTreeMap::keys).cloned().collect()
    }

    pub(crate) fn set_popped(&self, popped: PopPlaces) {
        *self.popped.write() = Arc::new(popped);
    }
}
