//! Sets and removes the [checkpoints of lanes](crate::state::LaneCheckpoint).

use super::Broker;
use crate::clients::Connection;
use crate::consume::broadcasters::write_in_parts;
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{LaneCheckpoint, Named, NamedCommand};

impl<C: Connection> Broker<C> {
    /// Stores the checkpoints of the running lanes that have none yet, and removes those of the lanes that are gone.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn store_lane_checkpoints(&self) -> Result<(), Error> {
        let state = self.replica.state();
        if self.replica.group().feature_level() < LaneCheckpoint::FEATURE_LEVEL {
            return Ok(());
        }
        self.remove_checkpoints(|lane| state.lanes.lane_set_of(lane).is_none()).await?;
        let mut checkpoints = Vec::new();
        for lane_set in state.lanes.all() {
            for lane in lane_set.running_lanes().filter(|lane| !state.lane_checkpoints.are_complete(lane)) {
                checkpoints.extend(state.offsets.of_group(lane).iter().map(LaneCheckpoint::of_commit));
                checkpoints.push(LaneCheckpoint::completing(lane));
            }
        }
        let leadership = Leadership::current(&self.replica)?;
        write_in_parts(&leadership, checkpoints.into_iter().map(NamedCommand::Put).collect()).await
    }

    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn remove_lane_checkpoints(&self) -> Result<(), Error> {
        self.remove_checkpoints(|_| true).await
    }

    /// In the order of names, the entry that completes a lane's checkpoints goes first.
    async fn remove_checkpoints(&self, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
        let checkpoints = self.replica.state().lane_checkpoints.all();
        let selected = checkpoints.iter().filter(|checkpoint| is_selected(checkpoint.lane()));
        let commands = selected
            .map(|checkpoint| NamedCommand::<LaneCheckpoint>::Delete { name: checkpoint.name().to_owned() })
            .collect();
        write_in_parts(&Leadership::current(&self.replica)?, commands).await
    }
}
