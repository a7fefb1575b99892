//! The table of [`Spread`]s, from which a leader tells which broker group stores a gRPC producer's message. It is replicated,
//! because a message group must not move just because its broker group is down or the name servers have restarted.

use std::collections::BTreeMap;

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher24;

use super::barriers::{Barriers, Stage};
use super::named::{Named, NamedTable};

/// The number of queues that take a topic's sends, for each broker group that has any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentQueues(BTreeMap<String, u32>);

/// The part of a message that decides about its broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderKey<'a> {
    MessageGroup(&'a str),
    /// All lite topics of a parent are on its first broker group.
    LiteTopic,
}

impl FromIterator<(String, u32)> for SentQueues {
    fn from_iter<I: IntoIterator<Item = (String, u32)>>(counts: I) -> Self {
        let mut sums = BTreeMap::new();
        for (broker, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            *sums.entry(broker).or_default() += count;
        }
        Self(sums)
    }
}

impl SentQueues {
    pub fn of(&self, broker: &str) -> u32 {
        self.0.get(broker).copied().unwrap_or(0)
    }

    pub fn brokers(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn owner(&self, key: OrderKey<'_>) -> Option<&str> {
        match key {
            OrderKey::MessageGroup(group) => self.by_hash(group),
            OrderKey::LiteTopic => self.brokers().next(),
        }
    }

    /// Chooses as Java's gRPC producer does from a route, so that its message groups stay where it has always sent them.
    pub fn by_hash(&self, text: &str) -> Option<&str> {
        let hash = SipHasher24::new_with_key(&std::array::from_fn(|at| at as u8)).hash(text.as_bytes());
        let mut index =
            hash.cast_signed().checked_rem_euclid(self.0.values().copied().map(i64::from).sum())?;
        self.0.iter().find_map(|(broker, count)| {
            index -= i64::from(*count);
            (index < 0).then_some(broker.as_str())
        })
    }
}

/// The queues of one topic in the whole cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    pub topic: String,
    pub queues: SentQueues,
    /// The queues before a recent change. The first attempt of a repeated send may be there.
    pub former: SentQueues,
    pub next: Option<NextQueues>,
}

/// The queues that take over when a barrier closes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NextQueues {
    pub barrier: u64,
    pub queues: SentQueues,
}

impl Spread {
    /// Returns the stage of the change that brings the next queues. A barrier is removed only after it has closed.
    pub fn stage(&self, barriers: &Barriers) -> Option<Stage> {
        let barrier = barriers.get(&self.topic, self.next.as_ref()?.barrier);
        Some(barrier.map_or(Stage::Closed, |barrier| barrier.stage))
    }

    /// Returns the spread as it is once its barrier has closed.
    pub fn completed(&self) -> Self {
        match self.clone() {
            Self { topic, queues, next: Some(next), .. } => {
                Self { topic, queues: next.queues, former: queues, next: None }
            }
            unchanged => unchanged,
        }
    }
}

impl Named for Spread {
    const TABLE_ID: u8 = 35;
    const TABLE_NAME: &'static str = "spreads";
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.topic
    }
}

pub type Spreads = NamedTable<Spread>;

#[cfg(test)]
mod tests {
    use super::*;

    /// SipHash's authors give 0xa129ca6149be45e5 for these bytes. Java takes that as a negative number.
    #[test]
    fn message_group_goes_where_java_sends_it() {
        let text = String::from_iter((0..15).map(char::from));
        let queues: SentQueues = (0..7).map(|index| (index.to_string(), 1)).collect();
        let index = 0xa129_ca61_49be_45e5_u64.cast_signed().rem_euclid(7);
        assert_eq!(queues.by_hash(&text), Some(&*index.to_string()));
        assert_eq!(SentQueues::from_iter([("closed".to_owned(), 0)]).by_hash(&text), None);
    }
}
