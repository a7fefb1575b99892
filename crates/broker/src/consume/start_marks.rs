//! Writes to the log which consumers have begun a queue that was deleted and created again. Without that
//! record, the next leader would send these consumers back to the start of the queue.

use std::time::Duration;

use raftmq_raft::Purpose;

use crate::error::Error;
use crate::leader::{Entry, LeaderTask, Leadership};
use crate::replica::Replica;
use crate::state::{
    DELETIONS_FEATURE_LEVEL, DeletionCommand, Note, OffsetCommand, Offsets, RecentDeletions, StartMark,
};

/// A change with this many marks is far below the limit of a change, even if each mark is a note with a long name.
const MARKS_PER_CHANGE_MAX: usize = 128;

/// The pause after a failed write, as on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The leader's task that writes the marks of consumers.
pub(crate) struct MarkWriter<'a>(pub(crate) &'a Replica);

impl LeaderTask for MarkWriter<'_> {
    async fn lead(&self, leadership: Leadership) {
        while leadership.wait_until_ready().await {
            let (name, marks) = self.0.state().removals.recent.next_marks(MARKS_PER_CHANGE_MAX).await;
            if let Err(error) = self.write(&leadership, name, marks).await {
                tracing::debug!(%error, "the starting positions of consumers could not be stored, and will be stored later");
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
}

impl MarkWriter<'_> {
    async fn write(&self, leadership: &Leadership, name: String, marks: Vec<StartMark>) -> Result<(), Error> {
        let entry = if self.0.group().feature_level() >= DELETIONS_FEATURE_LEVEL {
            Entry::command::<RecentDeletions>(Purpose::Consumption, &DeletionCommand::Begun { name, marks })
        } else {
            let notes = marks.into_iter().map(|mark| Note::Mark(mark).about(&name)).collect();
            Entry::command::<Offsets>(Purpose::Consumption, &OffsetCommand::Commit(notes))
        };
        leadership.write(entry?).in_time().await.map(drop)
    }
}
