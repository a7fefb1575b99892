//! The table of the consumer groups whose consumers disagree or are drained. Consumers register with each member by
//! themselves, so a new leader may not know all of them yet. This table tells it which filters count nevertheless.

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::deferred::DEPLOYMENT_FEATURE_LEVEL;
use super::named::{Named, NamedTable};

/// The leader's knowledge of the consumers of one consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deployment {
    pub group: String,
    /// The time since which the consumers subscribe differently; `None` if they agree.
    pub disagreeing_since_ms: Option<i64>,
    /// The filters of the topics about which the consumers disagree, or have disagreed recently. A lane has those of all
    /// its topics.
    pub filters: Vec<ContestedFilter>,
    /// The sorted ids of the consumers that are being drained and have finished their messages.
    pub drained: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContestedFilter {
    pub topic: String,
    pub expression_type: String,
    pub expression: String,
    /// `None` while a consumer with this filter runs.
    pub departure: Option<Departure>,
}

/// No valid subscription has this type. Release 0.4.0 cannot parse it, and ignores the filter.
const STAND_IN_TYPE: &str = "UNRECORDED";

impl ContestedFilter {
    /// Returns the entry that takes the place of all filters of a topic for which there is no room. It matches every message, so
    /// none is skipped that one of these filters might match.
    pub(crate) fn stand_in(topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            expression_type: STAND_IN_TYPE.to_owned(),
            expression: String::new(),
            departure: None,
        }
    }

    pub(crate) fn is_stand_in(&self) -> bool {
        self.expression_type == STAND_IN_TYPE
    }
}

/// The moment at which the last consumer with a filter has left. The messages that were stored before stay owed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    pub physical_offset: u64,
    pub time_ms: i64,
}

impl Deployment {
    /// Returns the topics with filters that could not be recorded.
    pub fn topics_with_stand_in(&self) -> Vec<String> {
        self.filters.iter().filter(|known| known.is_stand_in()).map(|known| known.topic.clone()).collect()
    }

    pub(crate) fn is_over(&self) -> bool {
        self.disagreeing_since_ms.is_none() && self.filters.is_empty() && self.drained.is_empty()
    }
}

impl Named for Deployment {
    const TABLE_ID: u8 = 29;
    const TABLE_NAME: &'static str = "deployments";
    const FEATURE_LEVEL: FeatureLevel = DEPLOYMENT_FEATURE_LEVEL;

    fn name(&self) -> &str {
        &self.group
    }
}

pub type Deployments = NamedTable<Deployment>;
