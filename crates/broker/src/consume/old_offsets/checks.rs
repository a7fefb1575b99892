//! Checks the offset of a pull or a commit against deletions, added queues and restores.

use super::place::{GroupPlace, PullClient, PullPosition};
use super::restored::RestoredPlace;
use crate::error::Error;
use crate::replica::ReadRole;

/// The way in which a consumer is sent back to an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Restart {
    /// The consumer drops the queue, saves the offset, and begins again.
    Reset(u64),
    /// The consumer only pulls from there. A broadcaster that cannot save a reset would come back with a wrong offset for ever.
    Redirect(u64),
}

impl GroupPlace<'_> {
    /// Returns `None` if the pull may read from its offset.
    pub(crate) fn restart(&self, pull: PullPosition) -> Result<Option<Restart>, Error> {
        let start = match pull.is_broadcast {
            true => self.restart_after_deletion(pull.offset).or_else(|| {
                let id = self.client_id()?;
                self.restart_of_broadcaster(&id, pull).or_else(|| self.restart_in_new_queue(&id, pull))
            }),
            false => self.restart_of_member(pull),
        };
        if let Some(offset) = start {
            return Ok(Some(self.send_back(pull, offset, self.was_reset())));
        }
        for restored in RestoredPlace::all(self) {
            if let Some(offset) = restored.restart_of_pull(pull)? {
                // A client that loses its offset in a reset might repeat the whole queue.
                return Ok(Some(self.send_back(
                    pull,
                    offset,
                    self.was_reset() || pull.client == PullClient::OldJava,
                )));
            }
        }
        Ok(None)
    }

    fn send_back(&self, pull: PullPosition, offset: u64, cannot_save: bool) -> Restart {
        if pull.is_broadcast && pull.role == ReadRole::Leader {
            if cannot_save {
                return Restart::Redirect(offset);
            }
            self.note_reset();
        }
        Restart::Reset(offset)
    }

    /// Returns the offset to store for a consumer's commit.
    pub(crate) fn offset_to_commit(&self, offset: u64) -> u64 {
        let after_restores = RestoredPlace::all(self).map(|restored| restored.offset_to_commit(offset));
        after_restores.fold(self.commit_after_deletion(offset), u64::min)
    }

    /// Returns true if a running member may still have an offset from before a deletion or a restore.
    pub(crate) fn may_have_old_offset(&self) -> bool {
        self.recent().offset_at_deletion(self.group, self.topic, self.queue_id).is_some()
            || RestoredPlace::all(self).any(|restored| restored.is_checked(false))
    }

    /// Returns true if a follower would send the consumer to the leader.
    pub(crate) fn needs_leader(&self, is_broadcast: bool) -> bool {
        RestoredPlace::all(self).any(|restored| restored.needs_leader(is_broadcast))
    }
}
