//! Writes to the log which broadcasting consumers have begun a queue that was deleted and created again. Without that
//! record, the next leader would send these consumers back to the start of the queue.

use std::time::Duration;

use raftmq_raft::{Change, Purpose};

use crate::error::Error;
use crate::leader::{Entry, LeaderTask, Leadership};
use crate::state::{DeletionCommand, RecentDeletions};

/// A change with this many marks has 2 KiB, and fits into the smallest segment.
const MARKS_PER_CHANGE_MAX: usize = 256;

/// The pause after a failed write, as on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The leader's task that writes the marks of broadcasting consumers.
pub(crate) struct MarkWriter<'a>(pub(crate) &'a RecentDeletions);

impl LeaderTask for MarkWriter<'_> {
    async fn lead(&self, leadership: Leadership) {
        while leadership.wait_until_ready().await {
            let command = self.0.next_marks(MARKS_PER_CHANGE_MAX).await;
            if let Err(error) = write(&leadership, &command).await {
                tracing::debug!(%error, "the marks of broadcasting consumers will be written later");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn write(leadership: &Leadership, command: &DeletionCommand) -> Result<(), Error> {
    let change = Change::new::<RecentDeletions>(command)?;
    leadership.write(Entry::Change(Purpose::Consumption, change)).in_time().await.map(drop)
}
