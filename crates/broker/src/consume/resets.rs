//! Changes of a group's consumer offsets by operators: resets, and copies of another group's offsets.
//!
//! A reset works with and without running consumers. It becomes the committed offset at once. It also stays pending until a
//! pull of the group has been redirected to the new offset (`PendingOffsets::apply_reset`); until then, offsets that running
//! consumers commit are ignored.

use std::ops::Range;
use std::sync::Arc;

use raftmq_raft::{Change, Purpose};
use raftmq_store::Boundary;

use crate::consume::lite::ChildPosition;
use crate::consume::offsets::{PendingOffsets, split_resets};
use crate::consume::owed::{Retries, topics_of};
use crate::consume::pop::PopService;
use crate::consume::pull::PullService;
use crate::consume::retry_queues::{Pair, is_retry_queue};
use crate::error::Error;
use crate::leader::{Entry, Leadership};
use crate::queue::queues::{QueueLookup, read_all};
use crate::replica::Replica;
use crate::state::{
    DEFERRED_PER_COMMAND_MAX, DEPLOYMENT_FEATURE_LEVEL, Deferred, DeferredCommand, FloorCommand,
    OffsetCommand, OffsetCommit, Offsets, PopQueue, ResetFloors, SubscriptionGroup, Topic,
};

/// Tools send "now" as a time, which is at most this old when it arrives.
const NOW_AGE_MAX_MS: i64 = 60_000;

/// Position to which a group's offsets are reset.
#[derive(Clone, Copy, Debug)]
pub enum OffsetTarget {
    /// An offset, the same for all queues.
    Offset(i64),
    /// The first message that was stored at this time or later, in ms since the epoch.
    Time(i64),
    /// The end of each queue.
    End,
}

impl From<OffsetTarget> for ChildPosition {
    fn from(target: OffsetTarget) -> Self {
        match target {
            OffsetTarget::Offset(offset) => Self::Offset(offset.try_into().unwrap_or(0)),
            OffsetTarget::Time(timestamp_ms) => Self::Time(timestamp_ms),
            OffsetTarget::End => Self::END,
        }
    }
}

/// Resets and copies the consumer offsets of groups.
pub struct OffsetResetter {
    replica: Arc<Replica>,
    queues: Arc<QueueLookup>,
    offsets: Arc<PendingOffsets>,
    pulls: Arc<PullService>,
    pops: Arc<PopService>,
    retries: Arc<Retries>,
}

impl OffsetResetter {
    pub fn new(
        replica: Arc<Replica>,
        queues: Arc<QueueLookup>,
        offsets: Arc<PendingOffsets>,
        pulls: Arc<PullService>,
        pops: Arc<PopService>,
        retries: Arc<Retries>,
    ) -> Self {
        Self { replica, queues, offsets, pulls, pops, retries }
    }

    /// Resets a group's offset in the queue `queue_id` of a topic, or in all its queues if that is `None`. Unless `is_force` is
    /// set, a committed offset is only ever moved backwards. Returns each queue id with the group's resulting offset.
    pub async fn reset_group_offsets(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        target: OffsetTarget,
        is_force: bool,
    ) -> Result<Vec<(u32, u64)>, Error> {
        let offsets = self.reset_one_group(group, topic, queue_id, target, is_force).await?;
        if is_force && queue_id.is_none() && self.skips_retries(topic, target) {
            for lane in self.owing_lanes(group) {
                Box::pin(self.reset_one_group(&lane, topic, None, target, true)).await?;
            }
        }
        Ok(offsets)
    }

    /// Returns the ended lanes of a base group that may still hand messages back. These messages are part of its backlog.
    pub fn owing_lanes(&self, base: &str) -> Vec<String> {
        let state = self.replica.state();
        let is_owing = |other: &&Arc<SubscriptionGroup>| {
            other.lane().is_some_and(|lane| lane.has_ended && lane.base == base)
                && (state.lanes.family_of(&other.name).is_some()
                    || !topics_of(&self.replica, &other.name).is_empty())
        };
        state.groups.all().iter().filter(is_owing).map(|lane| lane.name.clone()).collect()
    }

    async fn reset_one_group(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        target: OffsetTarget,
        is_force: bool,
    ) -> Result<Vec<(u32, u64)>, Error> {
        // A reset to the end must skip every message acknowledged so far, so wait until they are all in their ConsumeQueues.
        self.replica.wait_until_visible().await;
        let mut leadership = Leadership::current(&self.replica)?;
        let queues = match queue_id {
            None => 0..topic.read_queues,
            Some(id) => {
                let id = topic.existing_queue(id)?;
                id..id + 1
            }
        };
        let may_skip = is_force && queue_id.is_none();
        // Other groups need the lock, so the wait for the archive comes before it.
        if self.replica.archive().is_expected() {
            Box::pin(self.load_target(&topic.name, queues.clone(), target)).await?;
            if may_skip && self.skips_retries(topic, target) {
                Box::pin(self.retries.prepare_skip(group)).await?;
            }
        }
        let lock = leadership.lock_copies().await;
        let mut resets = Vec::new();
        let mut new_offsets = Vec::new();
        for queue_id in queues {
            let mut offset = self.target_offset(&topic.name, queue_id, target)?;
            let committed = self.offsets.get(group, &topic.name, queue_id);
            match committed.filter(|committed| !is_force && *committed <= offset) {
                Some(committed) => offset = committed,
                None => {
                    let group = group.to_owned();
                    let topic = topic.name.clone();
                    resets.push(OffsetCommit { group, topic, queue_id, offset });
                }
            }
            new_offsets.push((queue_id, offset));
        }
        tracing::info!(group, topic = topic.name, ?target, queues = resets.len(), "consumer offsets reset");
        self.offsets.check_offset_limit(&resets)?;
        self.reset_offsets(&lock, group, resets).await?;
        if may_skip && self.skips_retries(topic, target) {
            let resets = Box::pin(self.retries.skip(&lock, Pair { group, topic: &topic.name })).await?;
            self.reset_offsets(&lock, group, resets).await?;
        }
        Ok(new_offsets)
    }

    /// Loads the pieces of the archive that [`Self::target_offset`] reads.
    async fn load_target(
        &self,
        topic: &str,
        queue_ids: Range<u32>,
        target: OffsetTarget,
    ) -> Result<(), Error> {
        let OffsetTarget::Time(time_ms) = target else { return Ok(()) };
        let queues = self.queues.clone();
        let topic = topic.to_owned();
        let search = move |_: &Replica| {
            read_all(queue_ids.map(|id| queues.offset_at_time(&topic, id, time_ms, Boundary::Lower)))
        };
        self.replica.read(search).await?.map(drop)
    }

    /// Returns true if a reset of all queues to `target` skips the whole backlog, and so the retries too.
    pub fn skips_retries(&self, topic: &Topic, target: OffsetTarget) -> bool {
        let now_ms = self.replica.group().clock().now_ms();
        let is_end = |queue_id| {
            let end = self.queues.offset_bounds(&topic.name, queue_id).1;
            self.target_offset(&topic.name, queue_id, target).is_ok_and(|offset| offset >= end)
        };
        match target {
            OffsetTarget::End => true,
            OffsetTarget::Time(ms) => ms >= now_ms - NOW_AGE_MAX_MS && (0..topic.read_queues).all(is_end),
            OffsetTarget::Offset(_) => false,
        }
    }

    /// Returns the offset in a queue that corresponds to `target`.
    ///
    /// # Errors
    /// The queue cannot be read, or does not have the offset.
    pub fn target_offset(&self, topic: &str, queue_id: u32, target: OffsetTarget) -> Result<u64, Error> {
        let (min, max) = self.queues.offset_bounds(topic, queue_id);
        match target {
            OffsetTarget::End => Ok(max),
            OffsetTarget::Time(timestamp_ms) => {
                self.queues.offset_at_time(topic, queue_id, timestamp_ms, Boundary::Lower)
            }
            OffsetTarget::Offset(requested) => {
                let within = u64::try_from(requested).ok().filter(|offset| (min..=max).contains(offset));
                within.ok_or(Error::OffsetOutOfRange { asked: requested, min, max })
            }
        }
    }

    /// Copies the offsets of `source` to `destination`, for the topics that `is_selected` accepts. The destination also gets the
    /// deferred messages and the retries, because the offsets are beyond these unconsumed messages.
    pub(crate) async fn copy_offsets(
        &self,
        source: &str,
        destination: &str,
        is_selected: impl Fn(&str) -> bool + Clone + Send + Sync + 'static,
    ) -> Result<(), Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        // Writes the source group's pending offset commits to the log first, so that the replicated table contains them.
        self.offsets.flush(&self.replica).await;
        let state = self.replica.state();
        let is_copied = |topic: &str| !is_retry_queue(topic) && is_selected(topic);
        // The offsets are read first, so a message that becomes a retry meanwhile is copied in at least one of its places.
        let lock = leadership.lock_copies().await;
        let commits = state.offsets.of_group(source).into_iter().filter(|commit| is_copied(&commit.topic));
        let resets: Vec<_> =
            commits.map(|commit| OffsetCommit { group: destination.to_owned(), ..commit }).collect();
        self.replica.wait_until_visible().await;
        let mut deferred = state.deferred.of_group(source);
        deferred.retain(|(queue, _)| is_copied(&queue.topic));
        let mut holders = self.owing_lanes(source);
        holders.push(source.to_owned());
        holders.retain(|_| source != destination);
        let retries: Vec<_> =
            holders.iter().flat_map(|group| self.retries.owed_retries(&lock, group)).collect();
        drop(lock);
        tracing::info!(source, destination, offsets = resets.len(), "consumer offsets cloned");
        self.offsets.check_offset_limit(&resets)?;
        self.reset_offsets(&leadership, destination, resets).await?;
        for (queue, deferred) in deferred {
            let offsets: Vec<_> = deferred.within(0..u64::MAX).collect();
            for offsets in offsets.chunks(DEFERRED_PER_COMMAND_MAX) {
                let queue = PopQueue::new(destination, &queue.topic, queue.queue_id);
                let command = DeferredCommand::Add { queue, offsets: offsets.to_vec() };
                leadership.write(Entry::command::<Deferred>(Purpose::Ordinary, &command)?).in_time().await?;
            }
        }
        Box::pin(self.retries.bequeath(&mut leadership, retries, destination, is_selected)).await
    }

    /// Deletes the offsets that a group has in one topic, together with its retries and deferred messages of that topic.
    pub(crate) async fn delete_offsets(&self, group: &str, topic: &Topic) -> Result<(), Error> {
        self.replica.require_feature_level(DEPLOYMENT_FEATURE_LEVEL, "the deletion of offsets").await?;
        self.reset_group_offsets(group, topic, None, OffsetTarget::End, true).await?;
        let mut leadership = Leadership::current(&self.replica)?;
        let lock = leadership.lock_commits().await;
        let command = OffsetCommand::ForgetTopic { group: group.to_owned(), topic: topic.name.clone() };
        lock.write(Entry::command::<Offsets>(Purpose::FreeingSpace, &command)?).in_time().await?;
        self.retries.forget_void_leases(&lock, group).await
    }

    /// Gives up the deferred messages of a group, or only those from one topic.
    ///
    /// # Errors
    /// A deferred retry cannot be read, or the change is not stored.
    pub async fn discard_deferred(&self, group: &str, topic: Option<&str>) -> Result<(), Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        let lock = leadership.lock_copies().await;
        Box::pin(self.retries.discard_deferred(&lock, group, topic)).await
    }

    /// Returns the command that removes the deferred messages which a reset skips, or which consumers read again after it.
    fn obsolete_deferrals(&self, reset: &OffsetCommit) -> Option<DeferredCommand> {
        let queue = PopQueue::new(&reset.group, &reset.topic, reset.queue_id);
        let state = self.replica.state();
        state.deferred.get(&reset.group, &reset.topic, reset.queue_id)?;
        let from = state.pops.cursor(&queue).unwrap_or(0).min(reset.offset);
        Some(DeferredCommand::RemoveRange { queue, offsets: from..u64::MAX })
    }

    /// Writes resets. Fails if the leadership has ended, as newer offsets may have been committed in the next term.
    async fn reset_offsets(
        &self,
        leadership: &Leadership,
        group: &str,
        resets: Vec<OffsetCommit>,
    ) -> Result<(), Error> {
        for batch in split_resets(resets.into_iter()) {
            let mut change = Change::new::<Offsets>(&OffsetCommand::Reset(batch.clone()))?;
            if self.replica.group().feature_level() >= DEPLOYMENT_FEATURE_LEVEL {
                change = change.with_command::<ResetFloors>(&FloorCommand::Set(batch.clone()))?;
            }
            for command in batch.iter().filter_map(|reset| self.obsolete_deferrals(reset)) {
                change = change.with_command::<Deferred>(&command)?;
            }
            leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
            self.offsets.discard(&batch);
            batch.iter().for_each(|reset| self.offsets.readers.record_reset(group, &reset.topic));
            self.retries.forget_void_leases(leadership, group).await?;
            let reset = batch.iter().map(|reset| (reset.group.as_str(), reset.topic.as_str()));
            let reset = reset.collect();
            self.pulls.offsets_reset(&reset);
            reset.iter().for_each(|(_, topic)| self.pops.wake(topic));
        }
        Ok(())
    }
}
