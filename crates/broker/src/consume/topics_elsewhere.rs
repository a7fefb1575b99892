//! [`TopicsElsewhere`]: tells the leader that a retry is from a topic of its consumer group, although this broker group lacks that topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;

/// For each consumer group, the topics that it has begun on other broker groups, and that this one lacks.
#[derive(Default)]
pub(crate) struct TopicsElsewhere(RwLock<BTreeMap<String, Arc<BTreeSet<String>>>>);

impl TopicsElsewhere {
    pub(crate) fn of_group(&self, group: &str) -> Arc<BTreeSet<String>> {
        self.0.read().get(group).cloned().unwrap_or_default()
    }

    pub(crate) fn replace(&self, by_group: BTreeMap<String, Arc<BTreeSet<String>>>) {
        *self.0.write() = by_group;
    }
}
