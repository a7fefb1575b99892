//! Gives one consumer group the retries of another, when an operator copies offsets. The offsets are beyond the originals of
//! these retries, so the destination would otherwise never get them.

use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, retry_topic};

use super::backlog::topics_of;
use super::redelivery::{Choice, MESSAGES_PER_ENTRY_MAX, Redelivery};
use super::retries::Retries;
use crate::error::Error;
use crate::leader::{CopyLock, Leadership};
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{GroupTopic, addressee, is_retry_queue_of};
use crate::replica::Replica;
use crate::state::PopQueue;

/// The place of one consumer group's unconsumed retries in one queue.
pub(crate) struct OwedRetries {
    queue: PopQueue,
    /// The sorted offsets of the retries that are in flight or deferred.
    passed: Vec<u64>,
    /// The retries from this offset on are unread, or still wait for their delay.
    unread_from: u64,
}

impl Retries {
    /// Returns the places of all retries that a consumer group is owed. The lock keeps retries from moving between queues.
    pub(crate) fn owed_retries(&self, _: &CopyLock<'_>, group: &str) -> Vec<OwedRetries> {
        let state = self.replica.state();
        let mut names = topics_of(&self.replica, group);
        names.retain(|name| is_retry_queue_of(group, name));
        names.insert(retry_topic(group));
        let due = names.iter().flat_map(|name| self.queues_of(group, name)).map(|queue| {
            let unread_from = self.unread(&queue).start;
            let leases = state.pops.get(group, &queue.topic, queue.queue_id);
            let deferred = state.deferred.get(group, &queue.topic, queue.queue_id);
            let in_flight =
                leases.iter().flat_map(|leases| leases.messages_from(0)).map(|(offset, _)| offset);
            let mut passed: Vec<_> =
                in_flight.chain(deferred.iter().flat_map(|set| set.within(0..unread_from))).collect();
            passed.sort_unstable();
            OwedRetries { queue, passed, unread_from }
        });
        let waiting = self.queues_of(group, SCHEDULE_TOPIC).into_iter().map(|queue| OwedRetries {
            unread_from: state.delay.next_offset_of_level(queue.queue_id + 1),
            passed: Vec::new(),
            queue,
        });
        due.chain(waiting).collect()
    }

    /// Copies the retries from the topics that `is_selected` accepts into the retry queues of `heir`, where they are due at once.
    pub(crate) async fn bequeath(
        self: &Arc<Self>,
        leadership: &mut Leadership,
        owed: Vec<OwedRetries>,
        heir: &str,
        is_selected: impl Fn(&str) -> bool + Clone + Send + Sync + 'static,
    ) -> Result<(), Error> {
        // A retry that has become due or has failed again since `owed` was made is before the ends that are read now.
        self.replica.wait_until_visible().await;
        let end_of = |OwedRetries { queue, .. }: &OwedRetries| {
            QueueReader::new(&self.replica, &queue.topic, queue.queue_id).unexpired().end
        };
        let ends: Vec<_> = owed.iter().map(end_of).collect();
        for (OwedRetries { queue, passed, unread_from }, end) in owed.into_iter().zip(ends) {
            let group = queue.group.clone();
            let name = heir.to_owned();
            let is_selected = is_selected.clone();
            let choose = move |retries: &Self, replica: &Replica, record: &RecordView<'_>| {
                let topic = retries.likely_topic(&group, record);
                match is_retry_of(replica, &group, record) && topic.is_some_and(|topic| is_selected(&topic)) {
                    // A pop's retry needs a right to its topic, which only a queue for that topic enforces.
                    true => Choice::Copy(match GroupTopic::of_retry(record) {
                        Some(pair) => retries.queue_for(GroupTopic { group: &name, topic: pair.topic }),
                        None => retry_topic(&name),
                    }),
                    false => Choice::Keep,
                }
            };
            let mut next = 0;
            loop {
                let left = passed[passed.partition_point(|offset| *offset < next)..].iter().copied();
                let offsets: Vec<_> =
                    left.chain(unread_from.max(next)..end).take(MESSAGES_PER_ENTRY_MAX).collect();
                if offsets.is_empty() {
                    break;
                }
                let redelivery = Redelivery::prepare(self, &queue, offsets, heir, choose.clone()).await?;
                next = redelivery.end();
                let lock = leadership.lock_copies().await;
                if !self.replica.state().groups.has(heir) {
                    return Ok(());
                }
                redelivery.open_queues(self, heir).await?;
                redelivery.write(&lock, &self.replica, None).await?;
            }
        }
        Ok(())
    }
}

/// Returns true for a retry of a consumer group, whether it is due or still waits for its delay.
fn is_retry_of(replica: &Replica, group: &str, record: &RecordView<'_>) -> bool {
    match record.topic() == SCHEDULE_TOPIC {
        true => {
            record.property(names::REAL_TOPIC) == Some(&retry_topic(group))
                && !replica.state().retry_cutoffs.cancel(record)
        }
        false => addressee(record) == Some(group),
    }
}
