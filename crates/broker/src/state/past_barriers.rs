//! The table that remembers where the [`Barrier`]s of finished changes stood. A consumer group that is rewound to before such a
//! change has to pass its barrier again.

use std::sync::Arc;

use raftmq_raft::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::barriers::{Barrier, Barriers};
use super::named::{Named, NamedTable};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastBarrier {
    /// The topic, a space, and the id of the change.
    name: String,
    /// It is closed, and has no readers.
    pub(crate) barrier: Barrier,
    pub(crate) closed_ms: i64,
}

impl PastBarrier {
    /// Returns the memory of a barrier that closes at this end of the log.
    pub(crate) fn of(barrier: &Barrier, log_end: u64, closed_ms: i64) -> Self {
        let name = format!("{} {}", barrier.reshaping.topic, barrier.reshaping.id);
        Self { name, barrier: barrier.closed_without_readers(log_end), closed_ms }
    }
}

impl Named for PastBarrier {
    const TABLE_ID: u8 = 40;
    const TABLE_NAME: &'static str = "past barriers";
    const FEATURE_LEVEL: FeatureLevel = Barriers::HOLD_FEATURE_LEVEL;

    fn name(&self) -> &str {
        &self.name
    }
}

pub type PastBarriers = NamedTable<PastBarrier>;

impl PastBarriers {
    pub(crate) fn of_topic(&self, topic: &str) -> Vec<Arc<PastBarrier>> {
        self.with_prefix(&format!("{topic} "))
    }
}
