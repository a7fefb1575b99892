//! [`TopicsElsewhere`]: tells the leader that a retry is from a topic of its consumer group, although this broker group lacks that topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::RwLock;

use crate::queue::retry_queues::GroupTopic;
use crate::state::State;

/// The topics that each consumer group pops now.
pub type PoppedTopics = BTreeMap<String, BTreeSet<String>>;

/// A consumer group and a topic that this broker group lacks, although it has a queue for their pop retries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StrayPair {
    pub group: String,
    pub topic: String,
}

impl StrayPair {
    pub(crate) fn as_pair(&self) -> GroupTopic<'_> {
        GroupTopic { group: &self.group, topic: &self.topic }
    }
}

/// The topics that consumer groups have begun on other broker groups, and that this one lacks.
#[derive(Default)]
pub(crate) struct MissingTopics {
    by_group: BTreeMap<String, Arc<BTreeSet<String>>>,
    /// Each pair has the broker groups on which it has begun.
    strays: BTreeMap<StrayPair, Vec<String>>,
}

impl MissingTopics {
    /// Notes that a pair has begun on `broker`. That counts for the lanes of its consumer group too, which nobody reports.
    pub(crate) fn add(&mut self, state: &State, GroupTopic { group, topic }: GroupTopic<'_>, broker: &str) {
        let lane_set = state.lanes.lane_set_of(group).filter(|_| !state.groups.is_lane(group));
        for group in lane_set.iter().flat_map(|lane_set| lane_set.lanes()).chain([group]) {
            Arc::make_mut(self.by_group.entry(group.to_owned()).or_default()).insert(topic.to_owned());
            if (GroupTopic { group, topic }).queues(state).next().is_some() {
                let pair = StrayPair { group: group.to_owned(), topic: topic.to_owned() };
                self.strays.entry(pair).or_default().push(broker.to_owned());
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct TopicsElsewhere {
    missing: RwLock<MissingTopics>,
    /// The missing topics that are popped on another broker group.
    popped: RwLock<PoppedTopics>,
}

impl TopicsElsewhere {
    pub(crate) fn of_group(&self, group: &str) -> Arc<BTreeSet<String>> {
        self.missing.read().by_group.get(group).cloned().unwrap_or_default()
    }

    pub(crate) fn strays(&self) -> BTreeMap<StrayPair, Vec<String>> {
        self.missing.read().strays.clone()
    }

    /// Returns the consumer groups that pop a missing topic.
    pub(crate) fn popping_groups(&self) -> BTreeSet<String> {
        self.popped.read().keys().cloned().collect()
    }

    pub(crate) fn popped_by(&self, group: &str) -> BTreeSet<String> {
        self.popped.read().get(group).cloned().unwrap_or_default()
    }

    pub(crate) fn replace(&self, missing: MissingTopics) {
        *self.missing.write() = missing;
    }

    pub(crate) fn set_popped(&self, reports: Vec<PoppedTopics>) {
        let mut popped = PoppedTopics::new();
        for (group, mut topics) in reports.into_iter().flatten() {
            let missing = self.of_group(&group);
            topics.retain(|topic| missing.contains(topic));
            if !topics.is_empty() {
                popped.entry(group).or_default().append(&mut topics);
            }
        }
        *self.popped.write() = popped;
    }
}
