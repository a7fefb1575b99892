//! A map with one value per queue of each consumer group.

use std::collections::BTreeMap;
use std::sync::Arc;

use raftmq_world::hash::HashMap;

use crate::sparse_map::shrink_if_sparse;

/// Values by group, topic and queue id. Cloning is cheap, because each group's values are copy-on-write.
#[derive(Clone, Debug)]
pub(crate) struct QueueMap<V>(HashMap<String, Arc<GroupQueues<V>>>);

/// Values of one group, by topic and queue id.
type GroupQueues<V> = HashMap<String, BTreeMap<u32, V>>;

impl<V> Default for QueueMap<V> {
    fn default() -> Self {
        Self(HashMap::default())
    }
}

impl<V: Clone> QueueMap<V> {
    pub(crate) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<&V> {
        self.0.get(group)?.get(topic)?.get(&queue_id)
    }

    pub(crate) fn of_topic(&self, group: &str, topic: &str) -> Option<&BTreeMap<u32, V>> {
        self.0.get(group)?.get(topic)
    }

    pub(crate) fn has_topic(&self, group: &str, topic: &str) -> bool {
        self.0.get(group).is_some_and(|topics| topics.contains_key(topic))
    }

    pub(crate) fn groups(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    pub(crate) fn get_mut(&mut self, group: &str, topic: &str, queue_id: u32) -> Option<&mut V> {
        Arc::make_mut(self.0.get_mut(group)?).get_mut(topic)?.get_mut(&queue_id)
    }

    /// Returns a group's values, in no particular order.
    pub(crate) fn values_of_group_mut(&mut self, group: &str) -> impl Iterator<Item = &mut V> {
        self.0
            .get_mut(group)
            .into_iter()
            .flat_map(|topics| Arc::make_mut(topics).values_mut())
            .flat_map(BTreeMap::values_mut)
    }

    /// Inserts a value. It allocates strings only for a new group or topic.
    pub(crate) fn insert(&mut self, group: &str, topic: &str, queue_id: u32, value: V) {
        if !self.0.contains_key(group) {
            self.0.insert(group.to_owned(), Arc::default());
        }
        let topics = Arc::make_mut(self.0.get_mut(group).expect("inserted above"));
        match topics.get_mut(topic) {
            Some(queues) => drop(queues.insert(queue_id, value)),
            None => drop(topics.insert(topic.to_owned(), [(queue_id, value)].into())),
        }
    }

    /// Removes a queue's value if `predicate` accepts it, and then its topic and group if they are empty.
    pub(crate) fn remove_value_if(
        &mut self,
        group: &str,
        topic: &str,
        queue_id: u32,
        predicate: impl FnOnce(&V) -> bool,
    ) {
        let Some(shared) = self.0.get_mut(group) else { return };
        let found = shared.get(topic).and_then(|queues| queues.get(&queue_id));
        if !found.is_some_and(predicate) {
            return;
        }
        let topics = Arc::make_mut(shared);
        if let Some(queues) = topics.get_mut(topic) {
            queues.remove(&queue_id);
            if queues.is_empty() {
                topics.remove(topic);
            }
        }
        shrink_if_sparse(topics);
        if topics.is_empty() {
            self.remove_group(group);
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: &str) {
        self.0.retain(|_, topics| {
            if topics.contains_key(topic) {
                let topics = Arc::make_mut(topics);
                topics.remove(topic);
                shrink_if_sparse(topics);
            }
            !topics.is_empty()
        });
        shrink_if_sparse(&mut self.0);
    }

    pub(crate) fn remove_topic_of_group(&mut self, group: &str, topic: &str) {
        let Some(topics) = self.0.get_mut(group).map(Arc::make_mut) else { return };
        topics.remove(topic);
        shrink_if_sparse(topics);
        if topics.is_empty() {
            self.remove_group(group);
        }
    }

    pub(crate) fn remove_group(&mut self, group: &str) {
        self.0.remove(group);
        shrink_if_sparse(&mut self.0);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.values().flat_map(|topics| topics.values()).map(BTreeMap::len).sum()
    }

    /// Returns the groups that have a value for some queue of a topic.
    pub(crate) fn groups_with(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(_, topics)| topics.contains_key(topic)).map(|(group, _)| group.as_str())
    }

    /// Returns a group's values with their topics and queue ids, sorted by both.
    pub(crate) fn values_of_group(&self, group: &str) -> Vec<(&str, u32, &V)> {
        self.0.get(group).map(|topics| sorted_by_topic_and_queue(topics)).unwrap_or_default()
    }

    /// Returns each group and topic with the values of its queues, in no particular order.
    pub(crate) fn by_topic(&self) -> impl Iterator<Item = (&str, &str, &BTreeMap<u32, V>)> {
        self.0.iter().flat_map(|(group, topics)| {
            topics.iter().map(|(topic, queues)| (group.as_str(), topic.as_str(), queues))
        })
    }

    /// Returns all values with their groups, topics and queue ids, sorted by these.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&str, &str, u32, &V)> {
        let mut groups: Vec<_> = self.0.iter().collect();
        groups.sort_by_key(|(group, _)| *group);
        groups.into_iter().flat_map(|(group, topics)| {
            sorted_by_topic_and_queue(topics)
                .into_iter()
                .map(|(topic, queue, value)| (group.as_str(), topic, queue, value))
        })
    }
}

fn sorted_by_topic_and_queue<V>(topics: &GroupQueues<V>) -> Vec<(&str, u32, &V)> {
    let mut topics: Vec<_> = topics.iter().collect();
    topics.sort_by_key(|(topic, _)| *topic);
    let queues = topics.into_iter().flat_map(|(topic, queues)| {
        queues.iter().map(|(queue_id, value)| (topic.as_str(), *queue_id, value))
    });
    queues.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_is_a_snapshot_and_empty_maps_are_removed() {
        let mut offsets = QueueMap::default();
        for (group, topic, queue) in [("h", "t", 1), ("g", "u", 0), ("g", "t", 2), ("g", "t", 1)] {
            offsets.insert(group, topic, queue, queue * 10);
        }
        let before = offsets.clone();
        offsets.insert("g", "t", 1, 11);
        offsets.remove_value_if("g", "u", 0, |value| *value == 1);
        offsets.remove_value_if("h", "t", 1, |value| *value == 10);
        let all =
            |of: &QueueMap<u32>| of.all().map(|(g, t, q, v)| format!("{g} {t} {q} {v}")).collect::<Vec<_>>();
        assert_eq!(all(&before), ["g t 1 10", "g t 2 20", "g u 0 0", "h t 1 10"]);
        assert_eq!(all(&offsets), ["g t 1 11", "g t 2 20", "g u 0 0"]);
        assert_eq!((offsets.len(), offsets.values_of_group("h").len(), offsets.0.len()), (3, 0, 1));
        assert_eq!(before.groups_with("t").count(), 2);
        offsets.remove_topic("t");
        assert_eq!(all(&offsets), ["g u 0 0"]);
        offsets.remove_topic("u");
        assert!(offsets.0.is_empty());
    }
}
