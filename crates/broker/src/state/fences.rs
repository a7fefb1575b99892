//! The table of fences. A *fence* is what remains of a lane's rule in one topic, when the rule is forgotten before the whole lane
//! set has read that topic. Without it, the lane's messages would fall to the next rule that matches: to a lane that has already
//! skipped them, or from a test environment to production.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::lane_rule::StoredRule;
use super::named::{Named, NamedTable};

/// Says who gets the messages that the rule of a fence has selected.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Heir {
    /// The lane was a canary or has not read the topic, or the base group's offsets have been deleted.
    BaseGroup,
    /// The lane has had an expression, and has dealt with them. They go to the base group only in the queues that an operator has replayed since.
    Nobody { replayed_queues: BTreeSet<u32> },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fence {
    /// The fences of a topic are sorted by their lanes, which is the order of the rules.
    name: String,
    pub(crate) base: String,
    pub(crate) topic: String,
    pub(crate) lane: String,
    /// The part of the log in which the rule has applied.
    pub(crate) physical_offsets: Range<u64>,
    rule: StoredRule,
    pub(crate) heir: Heir,
}

impl Fence {
    pub(crate) fn new(base: &str, topic: &str, rule: &PastRule<'_>, heir: Heir) -> Self {
        Self {
            name: format!("{base} {topic} {} {}", rule.lane, rule.physical_offsets.start),
            base: base.to_owned(),
            topic: topic.to_owned(),
            lane: rule.lane.to_owned(),
            physical_offsets: rule.physical_offsets.clone(),
            rule: StoredRule::new(rule.text),
            heir,
        }
    }

    /// Returns true if the rule has selected a message before that of `owner` was tried.
    pub(super) fn precedes(&self, owner: &str, record: &RecordView<'_>, work: &mut usize) -> bool {
        self.physical_offsets.contains(&record.physical_offset().cast_unsigned())
            && (owner == self.base || self.lane.as_str() <= owner)
            && self.rule.matches(&self.lane, record, work)
    }

    /// Returns the consumer group, if any, that gets a message which the rule has selected.
    pub(super) fn heir_of(&self, record: &RecordView<'_>) -> Option<&str> {
        self.is_open_in(record.queue_id().cast_unsigned()).then_some(&self.base)
    }

    /// Returns true if the base group gets the rule's messages in a queue.
    pub(crate) fn is_open_in(&self, queue_id: u32) -> bool {
        match &self.heir {
            Heir::BaseGroup => true,
            Heir::Nobody { replayed_queues } => replayed_queues.contains(&queue_id),
        }
    }
}

/// A rule that a lane has had.
pub(crate) struct PastRule<'a> {
    pub(crate) lane: &'a str,
    pub(crate) physical_offsets: Range<u64>,
    pub(crate) text: &'a str,
    pub(crate) is_percentage: bool,
}

impl Named for Fence {
    const TABLE_ID: u8 = 43;
    const TABLE_NAME: &'static str = "fences";
    const FEATURE_LEVEL: FeatureLevel = 10;

    fn name(&self) -> &str {
        &self.name
    }
}

pub(crate) type Fences = NamedTable<Fence>;

impl Fences {
    pub(crate) fn of_base(&self, base: &str) -> Vec<Arc<Fence>> {
        self.with_prefix(&format!("{base} "))
    }

    pub(crate) fn in_topic(&self, base: &str, topic: &str) -> Vec<Arc<Fence>> {
        // Every search asks, and the table is usually empty.
        if self.version() == 0 || self.count() == 0 {
            return Vec::new();
        }
        self.with_prefix(&format!("{base} {topic} "))
    }
}
