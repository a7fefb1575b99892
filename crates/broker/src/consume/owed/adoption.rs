//! Finds the owners of pop retries that have no offset. A leader of feature level 6 stores retries without
//! one, and leaves them behind when their group is deleted.

use std::ops::Range;
use std::sync::Arc;

use super::retries::Retries;
use crate::counters::tasks::TaskStep;
use crate::error::Error;
use crate::leader::Leadership;
use crate::queue::retry_names::{GroupTopic, possible_pairs};
use crate::queue::retry_queues::is_shared;
use crate::state::PopQueue;

/// One step reads at most this many messages of a queue.
const SEARCHED_PER_STEP_MAX: usize = 16 * 1024;

/// A queue that a pair may have used without an offset.
pub(super) struct Orphan {
    queue: PopQueue,
    popped_topic: String,
    unsearched: Range<u64>,
}

impl Retries {
    /// Searches a part of each queue in `orphans`, which is `None` at first. Returns true if there is more
    /// to search at once. A queue that fails stays in the list, and holds up no other.
    pub(super) async fn adopt(
        self: &Arc<Self>,
        step: &TaskStep<'_>,
        leadership: &Leadership,
        orphans: &mut Option<Vec<Orphan>>,
    ) -> bool {
        if orphans.is_none() {
            *orphans = self
                .on_thread(|retries| Ok(retries.find_orphans()))
                .await
                .map_err(|error| step.fail(error))
                .ok();
        }
        let Some(orphans) = orphans else { return false };
        let mut has_more = false;
        for mut orphan in std::mem::take(orphans) {
            match self.search(leadership, &orphan).await {
                Ok(next) => {
                    orphan.unsearched.start = next;
                    has_more |= !orphan.unsearched.is_empty();
                }
                Err(error) => step.fail(format_args!("the topic {}: {error}", orphan.queue.topic)),
            }
            if !orphan.unsearched.is_empty() {
                orphans.push(orphan);
            }
            step.advance();
        }
        has_more
    }

    /// Gives a pair its offset if the next part of the queue has a retry for it. Returns the offset at which
    /// the search goes on.
    async fn search(self: &Arc<Self>, leadership: &Leadership, orphan: &Orphan) -> Result<u64, Error> {
        let Range { start, end } = orphan.unsearched;
        let part_end = end.min(start + self.read_max(&orphan.queue, start, SEARCHED_PER_STEP_MAX) as u64);
        let queue = orphan.queue.clone();
        let first_own = self.read(move |retries| {
            let read = |offset| retries.read_own(&queue, offset, |_| Some(offset)).transpose();
            (start..part_end).find_map(read).transpose()
        });
        let Some(offset) = first_own.await? else { return Ok(part_end) };
        // A deleted group is owed nothing, but its rights still protect these messages.
        let is_owed = self.replica.state().offsets.has_begun(&orphan.queue.group, &orphan.popped_topic);
        self.start(leadership, &orphan.queue, if is_owed { offset } else { end }).await?;
        Ok(end)
    }

    fn find_orphans(&self) -> Vec<Orphan> {
        let state = self.replica.state();
        let mut orphans = Vec::new();
        for stored in state.topics.all() {
            let name = &stored.name;
            for GroupTopic { group, topic } in possible_pairs(name) {
                let is_owed = state.offsets.has_begun(group, topic);
                if state.offsets.has_begun(group, name) || !is_owed && is_shared(state, group, name) {
                    continue;
                }
                let queue = PopQueue { group: group.to_owned(), topic: name.clone(), queue_id: 0 };
                let unsearched = self.unread(&queue);
                if !unsearched.is_empty() {
                    orphans.push(Orphan { queue, popped_topic: topic.to_owned(), unsearched });
                }
            }
        }
        orphans
    }
}
