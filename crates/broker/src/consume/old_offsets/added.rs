//! Keeps a broadcasting consumer from starting at the end of an added queue.

use super::place::{GroupPlace, PullPosition};
use crate::replica::ReadRole;
use crate::state::{BroadcasterKey, NewQueue, State};

impl GroupPlace<'_> {
    /// Returns the offset at which a broadcasting consumer has to go on in a queue that was added after it had begun the topic.
    /// By default, the consumer would start at the end of that queue. Only the leader notes that the consumer has begun.
    pub(super) fn restart_in_new_queue(
        &self,
        client_id: &str,
        PullPosition { offset, role, .. }: PullPosition,
    ) -> Option<u64> {
        let is_leader = role == ReadRole::Leader;
        let State { broadcasters, broadcast_pulls, .. } = self.replica.state();
        let key = BroadcasterKey { group: self.group, topic: Some(self.topic), client_id };
        let queue = NewQueue { name: key.name(), queue_id: self.queue_id, connection: self.connection };
        let Some(known) = broadcasters.get(&queue.name) else {
            if is_leader && broadcasters.has(&key.assigning_name()) {
                broadcast_pulls.note_assigned(queue.name);
            }
            return None;
        };
        let start = known.is_new_queue(self.queue_id).then(|| self.stored().start)?;
        if offset > start {
            // The deploy task may just have moved the queue into the table.
            let is_new = !broadcast_pulls.advance(&queue)
                && broadcasters.get(&queue.name)?.is_new_queue(self.queue_id);
            return is_new.then_some(start);
        }
        if is_leader {
            broadcast_pulls.begin(queue);
        }
        None
    }
}
