//! [`UnusedLanes`]: the lanes that have no consumers on this broker group. A lane ends by itself only if no broker group uses it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disuse {
    /// Consumers do not connect to a broker group that has none of their topics.
    NoTopics,
    /// The lane has had no consumers for its idle time.
    Idle,
}

#[derive(Debug, Default)]
pub struct UnusedLanes {
    lanes: Mutex<BTreeMap<String, Disuse>>,
    has_other_groups: AtomicBool,
}

impl UnusedLanes {
    pub fn all(&self) -> BTreeMap<String, Disuse> {
        self.lanes.lock().clone()
    }

    /// With other broker groups, the caller ends the idle lanes instead of the deploy task.
    pub fn set_other_groups(&self, exist: bool) {
        self.has_other_groups.store(exist, Ordering::Relaxed);
    }

    pub(crate) fn has_other_groups(&self) -> bool {
        self.has_other_groups.load(Ordering::Relaxed)
    }

    pub(crate) fn replace(&self, lanes: BTreeMap<String, Disuse>) {
        *self.lanes.lock() = lanes;
    }
}
