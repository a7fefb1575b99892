//! [`AppliedReset`]: the part of a command that ends a pending reset.

use serde::{Deserialize, Serialize};

/// A reset of a consumer offset that a consumer has applied, by pulling from the new offset.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedReset {
    /// The consumer group.
    pub group: String,
    /// Name of the topic.
    pub topic: String,
    /// Id of the queue.
    pub queue_id: u32,
    /// The reset's [number](super::PendingReset::number).
    pub number: u64,
}
