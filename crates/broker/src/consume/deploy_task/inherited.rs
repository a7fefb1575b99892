//! [`Inherited`]: the consumer groups whose consumers a new leader may not know yet.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

/// A new leader has heard of every running consumer after this time, which covers the interval of heartbeats.
const FIRST_HEARTBEAT_WAIT: Duration = Duration::from_secs(35);

/// The consumer groups that a table had when the term began.
pub(super) struct Inherited {
    groups: BTreeSet<String>,
    began: Instant,
}

impl Inherited {
    pub(super) fn new(groups: impl Iterator<Item = String>) -> Self {
        Self { groups: groups.collect(), began: Instant::now() }
    }

    /// Returns true once every running consumer of every consumer group has registered with this leader.
    pub(super) fn knows_all_consumers(&self) -> bool {
        self.began.elapsed() >= FIRST_HEARTBEAT_WAIT
    }

    pub(super) fn knows_consumers_of(&self, group: &str) -> bool {
        self.knows_all_consumers() || !self.groups.contains(group)
    }
}
