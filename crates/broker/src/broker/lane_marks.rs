//! Sets and removes the [marks of lanes](crate::state::LaneMark).

use super::Broker;
use crate::clients::Connection;
use crate::consume::broadcasters::write_in_parts;
use crate::error::Error;
use crate::leader::Leadership;
use crate::state::{LaneMark, Named, NamedCommand};

impl<C: Connection> Broker<C> {
    /// Marks the running lanes that have no marks yet, and removes the marks of those that are gone.
    ///
    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn mark_lanes(&self) -> Result<(), Error> {
        let state = self.replica.state();
        if self.replica.group().feature_level() < LaneMark::FEATURE_LEVEL {
            return Ok(());
        }
        self.remove_marks(|lane| state.lanes.lane_set_of(lane).is_none()).await?;
        let mut marks = Vec::new();
        for lane_set in state.lanes.all() {
            for lane in lane_set.running_lanes().filter(|lane| !state.lane_marks.is_marked(lane)) {
                marks.extend(state.offsets.of_group(lane).iter().map(LaneMark::of_commit));
                marks.push(LaneMark::completing(lane));
            }
        }
        let leadership = Leadership::current(&self.replica)?;
        write_in_parts(&leadership, marks.into_iter().map(NamedCommand::Put).collect()).await
    }

    /// # Errors
    /// This member is not the leader, or the change is not stored.
    pub async fn unmark_lanes(&self) -> Result<(), Error> {
        self.remove_marks(|_| true).await
    }

    /// In the order of names, the entry that completes a lane's marks goes first.
    async fn remove_marks(&self, is_selected: impl Fn(&str) -> bool) -> Result<(), Error> {
        let marks = self.replica.state().lane_marks.all();
        let selected = marks.iter().filter(|mark| is_selected(mark.lane()));
        let commands =
            selected.map(|mark| NamedCommand::<LaneMark>::Delete { name: mark.name().to_owned() }).collect();
        write_in_parts(&Leadership::current(&self.replica)?, commands).await
    }
}
