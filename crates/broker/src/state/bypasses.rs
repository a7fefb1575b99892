//! The table of what the deploy task has done in the place of a base group or a lane, in topics that this member does not read.
//!
//! A *bypass* is the range of offsets over which it has moved the member in one queue. No filter of the member has met these
//! messages, although they are behind its offset. A *guessed start* is a topic that it has begun at the end for a base group, as a
//! lane did.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::by_queue::QueueMap;
use super::group_queue::PopQueue;
use super::offset_commit::OffsetCommit;
use super::topics::Topics;

/// From this level on, bypasses are recorded and messages can be undecided.
pub(crate) const UNDECIDED_FEATURE_LEVEL: FeatureLevel = 10;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct BaseTopic {
    pub(crate) group: String,
    pub(crate) topic: String,
}

impl BaseTopic {
    pub(crate) fn new(group: &str, topic: &str) -> Self {
        Self { group: group.to_owned(), topic: topic.to_owned() }
    }
}

/// Each guessed start, with the ids of the queues in which a reset has chosen the start since.
type GuessedStarts = BTreeMap<BaseTopic, BTreeSet<u32>>;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BypassCommand {
    /// Widens the bypass of a queue, so that it has these offsets too.
    Add {
        queue: PopQueue,
        offsets: Range<u64>,
    },
    GuessStart {
        pair: BaseTopic,
        chosen_queues: BTreeSet<u32>,
    },
    /// Ends a guessed start, because the base group's own start is in place.
    ConfirmStart(BaseTopic),
    Forget(BaseTopic),
}

#[derive(Clone, Debug, Default)]
struct Content {
    queues: QueueMap<Range<u64>>,
    guessed_starts: GuessedStarts,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct BypassesImage {
    queues: Vec<(PopQueue, Range<u64>)>,
    guessed_starts: GuessedStarts,
}

/// The entries are deleted together with the offsets of their consumer group.
#[derive(Debug)]
pub(crate) struct Bypasses {
    topics: Arc<Topics>,
    content: RwLock<Content>,
}

impl Bypasses {
    pub(super) fn new(topics: Arc<Topics>) -> Self {
        Self { topics, content: RwLock::default() }
    }

    /// Returns the bypass of a queue, which is empty if there is none.
    pub(crate) fn get(&self, group: &str, topic: &str, queue_id: u32) -> Range<u64> {
        self.content.read().queues.get(group, topic, queue_id).cloned().unwrap_or_default()
    }

    pub(crate) fn has_topic(&self, group: &str, topic: &str) -> bool {
        self.content.read().queues.has_topic(group, topic)
    }

    /// Returns the topics in which the start of a consumer group is a guess.
    pub(crate) fn guessed_starts(&self) -> Vec<BaseTopic> {
        self.content.read().guessed_starts.keys().cloned().collect()
    }

    /// Returns the queues of a guessed start in which a reset has chosen the start since, or `None` if there is no guess.
    pub(crate) fn chosen_queues(&self, pair: &BaseTopic) -> Option<BTreeSet<u32>> {
        self.content.read().guessed_starts.get(pair).cloned()
    }

    pub(crate) fn has_guess(&self, group: &str, topic: &str) -> bool {
        self.content.read().guessed_starts.contains_key(&BaseTopic::new(group, topic))
    }

    /// Returns true if a consumer group's start in a queue is a guess that no reset has replaced.
    pub(crate) fn is_guessed(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let guesses = &self.content.read().guessed_starts;
        guesses.get(&BaseTopic::new(group, topic)).is_some_and(|chosen| !chosen.contains(&queue_id))
    }

    /// A reset chooses the start of a consumer group, whose own consumers then meet the messages from that offset on.
    pub(super) fn note_resets(&self, resets: &[OffsetCommit]) {
        let Content { queues, guessed_starts } = &mut *self.content.write();
        for OffsetCommit { group, topic, queue_id, offset } in resets {
            if let Some(chosen_queues) = guessed_starts.get_mut(&BaseTopic::new(group, topic)) {
                chosen_queues.insert(*queue_id);
            }
            if let Some(bypass) = queues.get_mut(group, topic, *queue_id) {
                bypass.end = bypass.end.min(*offset);
                queues.remove_value_if(group, topic, *queue_id, |bypass| bypass.is_empty());
            }
        }
    }

    pub(super) fn forget(&self, pair: &BaseTopic) {
        let mut content = self.content.write();
        content.queues.remove_topic_of_group(&pair.group, &pair.topic);
        content.guessed_starts.remove(pair);
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        let mut content = self.content.write();
        content.queues.remove_topic(topic);
        content.guessed_starts.retain(|pair, _| pair.topic != topic);
    }

    pub(super) fn forget_group(&self, group: &str) {
        let mut content = self.content.write();
        content.queues.remove_group(group);
        content.guessed_starts.retain(|pair, _| pair.group != group);
    }
}

impl Table for Bypasses {
    const ID: u8 = 42;
    const NAME: &'static str = "bypasses";
    const IMAGE_VERSION: u8 = 1;
    type Command = BypassCommand;
    type Outcome = ();
    type Image = BypassesImage;

    fn level(_: &BypassCommand) -> FeatureLevel {
        UNDECIDED_FEATURE_LEVEL
    }

    fn apply(&self, command: BypassCommand) -> Result<(), StoreError> {
        match command {
            // The topic was deleted while the command was in flight.
            BypassCommand::Add { queue: PopQueue { topic, .. }, .. }
            | BypassCommand::GuessStart { pair: BaseTopic { topic, .. }, .. }
                if !self.topics.has(&topic) => {}
            BypassCommand::Add { queue, offsets } => {
                let (group, topic, queue_id) = queue.key();
                let queues = &mut self.content.write().queues;
                let earlier = queues.get(group, topic, queue_id).unwrap_or(&offsets);
                let joined = earlier.start.min(offsets.start)..earlier.end.max(offsets.end);
                queues.insert(group, topic, queue_id, joined);
            }
            BypassCommand::GuessStart { pair, chosen_queues } => {
                self.content.write().guessed_starts.insert(pair, chosen_queues);
            }
            BypassCommand::ConfirmStart(pair) => {
                self.content.write().guessed_starts.remove(&pair);
            }
            BypassCommand::Forget(pair) => self.forget(&pair),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        let content = self.content.read();
        content.queues.groups().next().is_some() || !content.guessed_starts.is_empty()
    }

    fn capture_image(&self) -> impl FnOnce() -> BypassesImage + Send + Sync + 'static {
        let Content { queues, guessed_starts } = self.content.read().clone();
        move || {
            let all = queues.all();
            let queues =
                all.map(|(group, topic, id, offsets)| (PopQueue::new(group, topic, id), offsets.clone()));
            BypassesImage { queues: queues.collect(), guessed_starts }
        }
    }

    fn restore(&self, image: BypassesImage) -> Result<(), StoreError> {
        let mut queues = QueueMap::default();
        for (queue, offsets) in image.queues {
            queues.insert(&queue.group, &queue.topic, queue.queue_id, offsets);
        }
        *self.content.write() = Content { queues, guessed_starts: image.guessed_starts };
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{OffsetCommand, State, Topic, TopicCommand};

    #[test]
    fn bypass_ends_at_a_reset_and_goes_with_the_offsets() {
        let state = State::default();
        state.topics.apply(TopicCommand::Put(Topic::new("t", 1, 6))).unwrap();
        let bypasses = &state.deferred.bypasses;
        let add = |offsets| {
            bypasses.apply(BypassCommand::Add { queue: PopQueue::new("g", "t", 0), offsets }).unwrap();
        };
        let reset = |offset| {
            OffsetCommand::Reset(vec![OffsetCommit {
                group: "g".into(),
                topic: "t".into(),
                queue_id: 0,
                offset,
            }])
        };
        add(10..15);
        add(15..20);
        assert_eq!(bypasses.get("g", "t", 0), 10..20);
        state.offsets.apply(reset(12)).unwrap();
        assert_eq!(bypasses.get("g", "t", 0), 10..12);
        state.offsets.apply(reset(10)).unwrap();
        assert!(!bypasses.has_image());
        let forgotten = OffsetCommand::ForgetTopic { group: "g".into(), topic: "t".into() };
        for command in [forgotten, OffsetCommand::ForgetGroup("g".into())] {
            add(12..13);
            let pair = BaseTopic::new("g", "t");
            bypasses.apply(BypassCommand::GuessStart { pair, chosen_queues: BTreeSet::new() }).unwrap();
            state.offsets.apply(command).unwrap();
            assert!(!bypasses.has_image());
        }
    }
}
