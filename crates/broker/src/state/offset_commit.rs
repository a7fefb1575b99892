//! [`OffsetCommit`], which commands and images of several tables contain.

use serde::{Deserialize, Serialize};

/// The offset of a consumer group in one queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetCommit {
    /// The consumer group.
    pub group: String,
    /// Name of the topic.
    pub topic: String,
    /// Id of the queue.
    pub queue_id: u32,
    /// Offset of the next message that the group will consume.
    pub offset: u64,
}
