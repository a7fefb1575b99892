//! Remembers on the leader which topics each group pulls and pops, so that its retries can follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::hash::HashMap;
use tokio::time::Instant;

use crate::queue::filter::Filter;

/// A consumer makes its next request within this time after the last one has ended.
const PAUSE_MAX: Duration = Duration::from_secs(6);
const WAIT_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Pull,
    Pop,
}

#[derive(Clone, Default)]
struct TopicReads {
    /// The times until which the topic counts as pulled and as popped.
    ends: [Option<Instant>; 2],
    /// True if the group was reset while it pulled, and has not pulled since.
    is_reset: bool,
    /// The filter of the last pop.
    pop_filter: Option<Filter>,
}

impl TopicReads {
    fn is_current(&self, protocol: Protocol) -> bool {
        self.ends[protocol as usize] > Some(Instant::now())
    }
}

/// The reads of one group, by topic.
#[derive(Clone, Default)]
pub(crate) struct GroupReads(HashMap<String, TopicReads>);

impl GroupReads {
    pub(crate) fn has(&self, protocol: Protocol, topic: &str) -> bool {
        self.0.get(topic).is_some_and(|reads| reads.ends[protocol as usize].is_some())
    }

    pub(crate) fn popped_topics(&self) -> impl Iterator<Item = &String> {
        self.0.iter().filter(|(_, reads)| reads.is_current(Protocol::Pop)).map(|(topic, _)| topic)
    }

    pub(crate) fn topics(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

/// Callers record only topics in which the group has offsets or retries, so the tables' limits bound this.
#[derive(Default)]
pub(crate) struct Readers(Mutex<HashMap<String, GroupReads>>);

impl Readers {
    /// Records a request that may wait this long for a message.
    pub(crate) fn record(&self, protocol: Protocol, group: &str, topic: &str, wait: Duration) {
        self.record_with_filter(protocol, group, topic, wait, None);
    }

    pub(crate) fn record_pop(&self, group: &str, topic: &str, wait: Duration, filter: &Filter) {
        self.record_with_filter(Protocol::Pop, group, topic, wait, Some(filter));
    }

    fn record_with_filter(
        &self,
        protocol: Protocol,
        group: &str,
        topic: &str,
        wait: Duration,
        filter: Option<&Filter>,
    ) {
        let end = Some(Instant::now() + wait.min(WAIT_MAX) + PAUSE_MAX);
        let mut groups = self.0.lock();
        let TopicReads { ends, is_reset, pop_filter } =
            match groups.get_mut(group).and_then(|reads| reads.0.get_mut(topic)) {
                Some(reads) => reads,
                None => groups.entry(group.to_owned()).or_default().0.entry(topic.to_owned()).or_default(),
            };
        ends[protocol as usize] = end.max(ends[protocol as usize]);
        *is_reset &= matches!(protocol, Protocol::Pop);
        if filter.is_some() && filter != pop_filter.as_ref() {
            *pop_filter = filter.cloned();
        }
    }

    /// Returns the topics that a group pops now, each with the filter of its last pop.
    pub(crate) fn pop_filters(&self, group: &str) -> BTreeMap<String, Filter> {
        let groups = self.0.lock();
        let popped = groups.get(group).into_iter().flat_map(|reads| &reads.0);
        let popped = popped.filter(|(_, reads)| reads.is_current(Protocol::Pop));
        popped.filter_map(|(topic, reads)| Some((topic.clone(), reads.pop_filter.clone()?))).collect()
    }

    /// Returns the topics that each group pops now.
    pub(crate) fn popped_topics(&self) -> BTreeMap<String, BTreeSet<String>> {
        let groups = self.0.lock();
        let popping = groups.iter().filter(|(_, reads)| reads.popped_topics().next().is_some());
        popping.map(|(group, reads)| (group.clone(), reads.popped_topics().cloned().collect())).collect()
    }

    /// Returns true if a group reads a topic with this protocol now.
    pub(crate) fn reads(&self, protocol: Protocol, group: &str, topic: &str) -> bool {
        self.is(group, topic, |reads| reads.is_current(protocol))
    }

    pub(crate) fn record_reset(&self, group: &str, topic: &str) {
        if let Some(reads) = self.0.lock().get_mut(group).and_then(|reads| reads.0.get_mut(topic)) {
            reads.is_reset |= reads.is_current(Protocol::Pull);
        }
    }

    /// Returns true if pops have taken up a reset of which the consumers that pull have not heard.
    pub(crate) fn has_missed_reset(&self, group: &str, topic: &str) -> bool {
        self.is(group, topic, |reads| reads.is_reset && reads.is_current(Protocol::Pop))
    }

    fn is(&self, group: &str, topic: &str, test: impl FnOnce(&TopicReads) -> bool) -> bool {
        self.0.lock().get(group).and_then(|reads| reads.0.get(topic)).is_some_and(test)
    }

    /// Returns true if a group pulls and pops a topic at the same time, as it does while its clients change.
    pub(crate) fn is_mixed(&self, group: &str, topic: &str) -> bool {
        self.is(group, topic, |reads| reads.is_current(Protocol::Pull) && reads.is_current(Protocol::Pop))
    }

    pub(crate) fn forget(&self, group: &str, topic: &str) {
        self.0.lock().get_mut(group).and_then(|reads| reads.0.remove(topic));
    }

    /// Returns the groups that read now.
    pub(crate) fn present(&self) -> HashMap<String, GroupReads> {
        let now = Instant::now();
        let mut groups = self.0.lock();
        groups.retain(|_, reads| {
            reads.0.retain(|_, TopicReads { ends, .. }| {
                *ends = ends.map(|end| end.filter(|end| now < *end));
                *ends != [None; 2]
            });
            !reads.0.is_empty()
        });
        groups.clone()
    }
}
