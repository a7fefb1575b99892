//! Finds out which queues a topic has on each broker group, and which it has after a change.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use raftmq_api::Problem;
use raftmq_broker::state::{NextQueues, Reshaping, Spread};

use super::first_group::FirstGroup;
use crate::call::{Call, TopicShape};
use crate::layout::{Elsewhere, Reshape, Topics};

/// One topic on the broker groups that have it.
#[derive(Debug, Default)]
pub struct Shapes(pub BTreeMap<String, TopicShape>);

impl Shapes {
    /// Returns the number of queues that take sends on a broker group.
    pub(super) fn before(&self, broker: &str) -> u32 {
        self.0.get(broker).map_or(0, |shape| shape.topic.sent_queues())
    }

    pub(super) fn writable_brokers(&self) -> impl Iterator<Item = &String> {
        self.0.keys().filter(|broker| self.before(broker) > 0)
    }

    pub(super) fn after(&self, reshape: &Reshape, broker: &str) -> u32 {
        let brokers: Vec<_> = self.writable_brokers().filter(|other| *other != broker).collect();
        let queues_max = brokers.iter().map(|other| self.before(other)).max().unwrap_or(0);
        reshape.queues_after(broker, self.before(broker), &Elsewhere { brokers, queues_max })
    }

    pub(super) fn changes(&self, reshape: &Reshape) -> bool {
        reshape.brokers.iter().any(|broker| self.after(reshape, broker) != self.before(broker))
    }

    /// Returns the broker groups with queues that take sends both before and after a change. Only in these queues can a
    /// broker group not tell which route a producer has used.
    pub(super) fn shared_brokers(&self, reshape: &Reshape) -> Vec<&String> {
        self.writable_brokers().filter(|broker| self.after(reshape, broker) > 0).collect()
    }

    /// Returns the topic as a further broker group gets it, with its readers on all broker groups.
    pub fn merged(&self) -> Option<TopicShape> {
        let model = self.writable_brokers().chain(self.0.keys()).next()?;
        let readers: BTreeSet<_> = self.0.values().flat_map(|shape| shape.readers.clone()).collect();
        Some(TopicShape {
            topic: self.0.get(model)?.topic.clone(),
            is_closed: false,
            readers: readers.into_iter().collect(),
            broadcasters: self.0.values().flat_map(|shape| shape.broadcasters.clone()).collect(),
            definitions: self.0.values().flat_map(|shape| shape.definitions.clone()).collect(),
        })
    }

    pub(super) fn topic(&self) -> &str {
        self.0.values().next().map_or("", |shape| &shape.topic.name)
    }

    /// Returns the queues of gRPC producers before and after a change.
    pub(super) fn spread(&self, reshape: &Reshape) -> Spread {
        let open = || self.0.iter().filter(|(_, shape)| !shape.is_closed).map(|(broker, _)| broker);
        let next = open().map(|broker| (broker.clone(), self.after(reshape, broker))).collect();
        Spread {
            topic: self.topic().to_owned(),
            queues: open().map(|broker| (broker.clone(), self.before(broker))).collect(),
            next: Some(NextQueues { barrier: reshape.id, queues: next }),
            ..Spread::default()
        }
    }

    /// Returns each broker group's part in a change.
    pub(super) fn reshapings(&self, reshape: &Reshape) -> Vec<(String, Reshaping)> {
        let Some(merged) = self.merged().filter(|_| self.changes(reshape)) else { return Vec::new() };
        let shared = self.shared_brokers(reshape);
        let part = |broker: &String| {
            let before = self.before(broker);
            let after = self.after(reshape, broker);
            let reshaping = Reshaping {
                id: reshape.id,
                topic: merged.topic.name.clone(),
                before,
                after,
                funnels: reshape.keeps_order
                    && shared == [broker]
                    && before.max(after) > 1
                    && !merged.topic.has_priorities(),
                peers: self.0.keys().filter(|other| *other != broker).cloned().collect(),
                readers: if reshape.keeps_order { merged.readers.clone() } else { Vec::new() },
            };
            (broker.clone(), reshaping)
        };
        self.0.keys().map(part).collect()
    }
}

impl FirstGroup<'_> {
    /// Asks broker groups for topics. A topic that none of them has is left out.
    pub(super) async fn shapes(
        &self,
        brokers: &BTreeSet<String>,
        topics: Vec<String>,
    ) -> Result<BTreeMap<String, Shapes>, Problem> {
        let query = Call::Shapes(topics);
        let answers =
            join_all(brokers.iter().map(|broker| self.call::<BTreeMap<String, TopicShape>>(broker, &query)))
                .await;
        let mut by_topic = BTreeMap::<_, Shapes>::new();
        for (broker, answer) in brokers.iter().zip(answers) {
            for (topic, shape) in answer? {
                by_topic.entry(topic).or_default().0.insert(broker.clone(), shape);
            }
        }
        Ok(by_topic)
    }

    /// Returns the next topics that a change concerns, and advances `after`. Returns `None` after the last ones.
    pub(super) async fn next_shapes(
        &self,
        reshape: &Reshape,
        after: &mut String,
    ) -> Result<Option<Vec<Shapes>>, Problem> {
        let names: Vec<String> = match reshape.topics() {
            Topics::One(topic) => after.is_empty().then(|| topic.to_owned()).into_iter().collect(),
            Topics::AllOf(broker) => self.call(broker, &Call::TopicNames { after: after.clone() }).await?,
        };
        let Some(last) = names.last() else { return Ok(None) };
        after.clone_from(last);
        Ok(Some(self.shapes(&reshape.brokers, names).await?.into_values().collect()))
    }
}
