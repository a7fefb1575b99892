//! [`LaneMarks`]: the offsets that the running lanes had when this broker group lost touch with those that can delete them.
//!
//! A lane may have been deleted since then, and another consumer group may have taken its name. What that one has consumed here is
//! still owed to the base group.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::state::{OffsetCommit, State};

type OffsetsByLane = BTreeMap<String, Vec<OffsetCommit>>;

#[derive(Debug, Default)]
pub struct LaneMarks(Mutex<Option<OffsetsByLane>>);

impl LaneMarks {
    /// Marks the present offsets, unless earlier ones are marked.
    pub fn set(&self, state: &State) {
        self.0.lock().get_or_insert_with(|| {
            let lane_sets = state.lanes.all();
            let lanes = lane_sets.iter().flat_map(|lane_set| lane_set.running_lanes());
            lanes.map(|lane| (lane.to_owned(), state.offsets.of_group(lane))).collect()
        });
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    pub(crate) fn of_lane(&self, lane: &str) -> Option<Vec<OffsetCommit>> {
        self.0.lock().as_ref()?.get(lane).cloned()
    }
}
