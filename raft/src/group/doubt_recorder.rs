//! The leader's task that writes into the log when a doubt about the group's clock begins and ends.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::api::{Purpose, RoleState};
use crate::clock::Clocks;
use crate::log::change_proposer::ChangeProposer;
use crate::tables::clock_doubts::ClockDoubts;
use crate::tables::table::Change;

/// A leader compares its doubt with the recorded one at this interval.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the task is cancelled.
pub(super) async fn record_doubts(
    clocks: Arc<Clocks>,
    proposer: Arc<ChangeProposer>,
    mut roles: watch::Receiver<RoleState>,
) {
    while let Ok(term) = roles.wait_for(|role| role.ready).await.map(|role| role.term) {
        if let Ok(Some(change)) = Change::from_commands::<ClockDoubts>(clocks.doubt_commands()) {
            // Full disks have to accept this, as the messages of an unrecorded end do not age.
            if let Err(error) = proposer.propose(change, Some(term), Purpose::FreeingSpace).await {
                tracing::debug!(%error, "the log does not record yet that the voters' clocks have begun or ceased \
                     to disagree");
            }
        }
        clocks.wait_for_tick(RECORD_INTERVAL).await;
    }
}
