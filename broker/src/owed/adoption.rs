//! Finds the owners of pop retries that have no offset. A leader of feature level 6 stores retries without
//! one, and leaves them behind when their group is deleted.

use std::sync::Arc;

use raftmq_message::topic::pop_retry_origins;

use super::retries::Retries;
use crate::error::Error;
use crate::retry_queues::is_shared;
use crate::state::PopQueue;

impl Retries {
    pub(super) async fn adopt(self: &Arc<Self>, term: u64) -> Result<(), Error> {
        for (queue, offset) in self.on_thread(Self::find_orphans).await? {
            self.start(term, queue.key(), offset).await?;
        }
        Ok(())
    }

    /// Returns each queue that a pair has used without an offset, with the offset that it gets.
    fn find_orphans(&self) -> Result<Vec<(PopQueue, u64)>, Error> {
        let state = self.replica.state();
        let mut orphans = Vec::new();
        for stored in state.topics.all() {
            let name = &stored.name;
            for (group, topic) in pop_retry_origins(name) {
                let is_owed = state.offsets.has_begun(group, topic);
                if state.offsets.has_begun(group, name) || !is_owed && is_shared(state, group, name) {
                    continue;
                }
                let queue = PopQueue { group: group.to_owned(), topic: name.clone(), queue_id: 0 };
                let unread = self.unread(&queue);
                for offset in unread.clone() {
                    if self.read_own(&queue, offset, |_| Some(()))?.is_some() {
                        // A deleted group is owed nothing, but its rights still protect these messages.
                        orphans.push((queue, if is_owed { offset } else { unread.end }));
                        break;
                    }
                }
            }
        }
        Ok(orphans)
    }
}
