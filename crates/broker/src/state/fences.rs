//! The table of fences. A *fence* is what remains of a lane's expression in one topic, when the lane's rule is forgotten before
//! its lane set has read that topic. It keeps the messages of a test environment from a member that begins the topic later.

use std::ops::Range;
use std::sync::{Arc, OnceLock};

use raftmq_message::RecordView;
use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::lane_rule::LaneRule;
use super::named::{Named, NamedTable};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Fence {
    name: String,
    pub(crate) base: String,
    pub(crate) topic: String,
    lane: String,
    /// The part of the log in which the expression has applied.
    pub(crate) physical_offsets: Range<u64>,
    expression: String,
    #[serde(skip)]
    rule: OnceLock<Option<LaneRule>>,
}

impl Fence {
    pub(super) fn new(
        base: &str,
        topic: &str,
        lane: &str,
        physical_offsets: Range<u64>,
        expression: &str,
    ) -> Self {
        Self {
            name: format!("{base} {topic} {lane} {}", physical_offsets.start),
            base: base.to_owned(),
            topic: topic.to_owned(),
            lane: lane.to_owned(),
            physical_offsets,
            expression: expression.to_owned(),
            rule: OnceLock::new(),
        }
    }

    /// Returns true if the lane has had a message which the remaining rules give to `owner`. Adds the estimated CPU cost to `work`.
    pub(crate) fn keeps_from(&self, owner: &str, record: &RecordView<'_>, work: &mut usize) -> bool {
        let rule = || self.rule.get_or_init(|| LaneRule::parse(&self.expression).ok()).as_ref();
        self.physical_offsets.contains(&record.physical_offset().cast_unsigned())
            && (owner == self.base || self.lane.as_str() < owner)
            && rule().is_some_and(|rule| rule.matches(&self.lane, record, work))
    }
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
