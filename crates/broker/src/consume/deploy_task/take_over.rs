//! Lets a base group take over what an ended lane still has once its backlog is gone: dead letters, and deferred and undecided messages.

use raftmq_message::RecordView;
use raftmq_message::topic::dlq_topic;
use raftmq_raft::{Change, Purpose};

use super::parts::DeployTaskParts;
use crate::clients::Connection;
use crate::consume::owed::{Choice, MESSAGES_PER_ENTRY_MAX, Redelivery, Retries};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::retry_names::is_retry_queue;
use crate::replica::Replica;
use crate::state::{DEFERRED_PER_COMMAND_MAX, Deferred, Mark, PopCommand, PopQueue, Pops};

/// Copies the next dead letters of a lane to those of its base group, unless they have been resent. The lane's offset among its
/// own dead letters records the progress. Returns true if more are left.
pub(super) async fn take_dead_letters<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane: &str,
    base: &str,
) -> Result<bool, Error> {
    let DeployTaskParts { replica, retries, .. } = *parts;
    let mut has_more = false;
    for queue in retries.queues_of(lane, &dlq_topic(lane)) {
        let unread = retries.unread(&queue);
        if unread.is_empty() {
            continue;
        }
        let name = lane.to_owned();
        let target = dlq_topic(base);
        let choose = move |retries: &Retries, _: &Replica, record: &RecordView<'_>| match retries
            .encoder
            .has_resent(&name, record)
        {
            true => Choice::Drop,
            false => Choice::Copy(target.clone()),
        };
        let next = unread.clone().take(MESSAGES_PER_ENTRY_MAX).collect();
        let copies = Redelivery::prepare(retries, &queue, next, base, choose).await?;
        let mut lock = leadership.lock_copies_and_commits().await;
        if !replica.state().groups.has(lane) || !replica.state().groups.has(base) {
            return Ok(false);
        }
        retries.start(&lock, &queue, unread.start).await?;
        copies.open_queues(retries, base).await?;
        let lock = lock.lock_leases().await;
        let from =
            replica.state().pops.cursor(&queue).filter(|_| retries.unread(&queue).start == unread.start);
        let Some(from) = from else { continue };
        has_more |= copies.end() < unread.end;
        let passing = Change::new::<Pops>(&PopCommand::pass(queue, from..copies.end(), false))?;
        copies.write(&lock, replica, Some(passing)).await?;
    }
    Ok(has_more)
}

/// Makes the deferred or the undecided messages of a lane those of its base group. Returns false if the base group is gone, or has
/// no room for more deferred ones. Deferred retries are in a queue of the lane, so they stay until the base group takes them.
pub(super) async fn take_marked<C: Connection>(
    parts: &DeployTaskParts<'_, C>,
    leadership: &mut Leadership,
    lane: &str,
    base: &str,
    mark: Mark,
) -> Result<bool, Error> {
    let state = parts.replica.state();
    loop {
        let lock = leadership.lock_copies().await;
        let mut sets = state.deferred.marked(mark).of_group(lane).into_iter();
        let Some((queue, offsets)) = sets.find(|(queue, _)| !is_retry_queue(&queue.topic)) else {
            return Ok(true);
        };
        if !state.groups.has(base) || mark == Mark::Deferred && !state.deferred.has_room(base) {
            return Ok(false);
        }
        let offsets: Vec<_> = offsets.within(0..u64::MAX).take(DEFERRED_PER_COMMAND_MAX).collect();
        let added = mark.addition(PopQueue::new(base, &queue.topic, queue.queue_id), offsets.clone());
        let change =
            Change::new::<Deferred>(&added)?.with_command::<Deferred>(&mark.removal(queue, offsets))?;
        lock.write(Entry::Change(Purpose::Consumption, change)).in_time().await?;
    }
}
