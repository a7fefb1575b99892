//! Ends retries and leases when a reset skips them, or when `metadata` deletes their group or their topic.

use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::topic::{SCHEDULE_TOPIC, retry_topic};
use raftmq_raft::{Change, Purpose};

use super::backlog::Backlog;
use super::retries::{Destination, Retries};
use crate::consume::skips::{SPANS_MAX, spans_of, with_jumps};
use crate::error::Error;
use crate::leader::{CopyLock, Entry, Leadership};
use crate::queue::reader::QueueReader;
use crate::queue::retry_names::retried_topic;
use crate::queue::retry_queues::{GroupTopic, is_shared, popped_topic, popping_owners, retry_queue_count};
use crate::state::{
    BaseTopic, BypassCommand, Bypasses, DEFERRED_PER_COMMAND_MAX, Deferred, DeferredCommand, Named,
    NamedCommand, OffsetCommand, OffsetCommit, Offsets, PopCommand, PopQueue, Pops, RetryCutoff,
    RetryCutoffs, SkipCause,
};

/// One change has at most this many commands that remove a cutoff or a queue's leases.
const REMOVALS_PER_CHANGE_MAX: usize = 64;
/// The preview of a reset looks for retries among this many waiting messages of each delay level.
const COUNTED_PER_LEVEL_MAX: usize = 100_000;

fn commit_of(PopQueue { group, topic, queue_id }: PopQueue, offset: u64) -> OffsetCommit {
    OffsetCommit { group, topic, queue_id, offset }
}

impl Retries {
    /// Fails if a topic holds pop retries that a consumer group is owed. Tools delete `%RETRY%GROUP` together
    /// with a group, although that may be a pair's queue as well.
    pub(crate) fn check_nothing_owed(&self, name: &str) -> Result<(), Error> {
        let state = self.replica.state();
        for group in popping_owners(state, name).iter().filter(|group| state.groups.has(group)) {
            let lag_of = |queue_id| Backlog::replicated(&self.replica, group, name, queue_id).lag();
            let count: u64 = (0..retry_queue_count(state, group, name)).map(lag_of).sum();
            if count > 0 {
                let topic = popped_topic(group, name);
                return Err(Error::ChangeRejected(format!(
                    "{name} still holds {count} retries of the consumer group {group}: wait until the \
                     retries are consumed, or reset the consumer group to the end of {topic}"
                )));
            }
        }
        Ok(())
    }

    /// Keeps the retries that a deleted consumer group leaves from counting as those of their queue's other
    /// owner. Only an offset can do that.
    pub(crate) async fn keep_apart(&self, leadership: &Leadership, group: &str) -> Result<(), Error> {
        let queue = PopQueue { group: group.to_owned(), topic: retry_topic(group), queue_id: 0 };
        if is_shared(self.replica.state(), group, &queue.topic) {
            self.start(leadership, &queue, self.unread(&queue).start).await?;
        }
        Ok(())
    }

    /// Moves a consumer group to the end of a retry topic, and returns its new offsets.
    pub(crate) async fn move_to_end(
        &self,
        leadership: &Leadership,
        group: &str,
        name: &str,
    ) -> Result<Vec<OffsetCommit>, Error> {
        let ends = self.ends_of(group, name);
        let mut reset = Change::new::<Offsets>(&OffsetCommand::Reset(ends.clone()))?;
        for (queue, _) in
            self.replica.state().deferred.of_group(group).into_iter().filter(|(queue, _)| queue.topic == name)
        {
            reset = reset
                .with_command::<Deferred>(&DeferredCommand::RemoveRange { queue, offsets: 0..u64::MAX })?;
        }
        leadership.write(Entry::Change(Purpose::FreeingSpace, reset)).in_time().await?;
        self.forget_void_leases(leadership, group).await?;
        Ok(ends)
    }

    fn ends_of(&self, group: &str, name: &str) -> Vec<OffsetCommit> {
        let end_of = |queue: PopQueue| commit_of(queue.clone(), self.unread(&queue).end);
        self.queues_of(group, name).into_iter().map(end_of).collect()
    }

    /// Removes the leases that a reset or deletion has made void. A commit would make them count again.
    pub(crate) async fn forget_void_leases(&self, leadership: &Leadership, group: &str) -> Result<(), Error> {
        for queues in self.replica.state().pops.void_queues(group).chunks(REMOVALS_PER_CHANGE_MAX) {
            let touch = |queue| PopCommand::Acknowledge { queue, receipts: Vec::new() };
            if let Some(change) = Change::from_commands::<Pops>(queues.iter().cloned().map(touch))? {
                leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
            }
        }
        Ok(())
    }

    /// Fails if [`Self::skip`] needs the archive, and that is away.
    pub(crate) async fn prepare_skip(self: &Arc<Self>, group: &str) -> Result<(), Error> {
        for queue in self.queues_of(group, &retry_topic(group)) {
            self.load_unread(&queue).await?;
        }
        Ok(())
    }

    /// Cancels a pair's waiting retries, and returns the resets that skip its due ones. The caller has to
    /// store them under the same lock.
    pub(crate) async fn skip(
        self: &Arc<Self>,
        lock: &CopyLock<'_>,
        pair: GroupTopic<'_>,
    ) -> Result<Vec<OffsetCommit>, Error> {
        let GroupTopic { group, topic } = pair;
        self.cancel_waiting(lock, group, Some(topic)).await?;
        self.discard_deferred(lock, group, Some(topic)).await?;
        let undecided = self.replica.state().deferred.undecided.of_group(group);
        for (queue, _) in undecided.into_iter().filter(|(queue, _)| queue.topic == topic) {
            let forgotten = DeferredCommand::ForgetUndecided { queue, offsets: 0..u64::MAX };
            lock.write(Entry::command::<Deferred>(Purpose::FreeingSpace, &forgotten)?).in_time().await?;
        }
        if self.replica.state().deferred.bypasses.has_topic(group, topic) {
            let forgotten = BypassCommand::Forget(BaseTopic::new(group, topic));
            lock.write(Entry::command::<Bypasses>(Purpose::FreeingSpace, &forgotten)?).in_time().await?;
        }
        let popped = pair.queues(self.replica.state());
        let mut resets: Vec<_> = popped.flat_map(|name| self.ends_of(group, &name)).collect();
        for queue in self.queues_of(group, &retry_topic(group)) {
            let mut unread = self.unread(&queue);
            let searched_queue = queue.clone();
            let searched_topic = topic.to_owned();
            let last = self
                .read(move |retries| {
                    retries.due_retries_of(&searched_queue, &searched_topic).next().transpose()
                })
                .await?;
            let Some(last) = last else { continue };
            unread.end = last + 1;
            // The retries of other topics before that one go to the end of the queue.
            while !unread.is_empty() {
                let others = Destination::Pulled { except: Some(topic.to_owned()) };
                let copies = self.copy(&queue, unread.clone(), others).await?;
                unread.start = copies.end;
                if copies.entry.count > 0 {
                    lock.write(Entry::Messages(copies.entry)).await.stored()?;
                }
            }
            resets.push(commit_of(queue, unread.end));
        }
        Ok(resets)
    }

    /// Gives up the deferred messages of a group, or only those from one topic, and returns their number.
    pub(crate) async fn discard_deferred(
        self: &Arc<Self>,
        lock: &CopyLock<'_>,
        group: &str,
        topic: Option<&str>,
    ) -> Result<u64, Error> {
        let mut count = 0;
        let write = async |command, topic: String, spans| {
            let change = with_jumps(Change::new::<Deferred>(&command)?, &self.replica, group, &topic, spans)?;
            lock.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await.map(drop)
        };
        for (queue, offsets) in self.replica.state().deferred.of_group(group) {
            match topic.filter(|topic| *topic != queue.topic && *topic != popped_topic(group, &queue.topic)) {
                None => {
                    count += offsets.count_in(0..u64::MAX);
                    let spans = spans_of(
                        queue.queue_id,
                        offsets.within(0..u64::MAX),
                        SkipCause::Discarded,
                        SPANS_MAX,
                    );
                    write(
                        DeferredCommand::RemoveRange { queue: queue.clone(), offsets: 0..u64::MAX },
                        queue.topic,
                        spans,
                    )
                    .await?;
                }
                Some(topic) if queue.topic == retry_topic(group) => {
                    let source = queue.clone();
                    let topic = topic.to_owned();
                    let find = move |retries: &Self| {
                        retries.retries_of(&source, &topic, offsets.within(0..u64::MAX)).collect()
                    };
                    let found: Vec<u64> = self.read(find).await?;
                    count += found.len() as u64;
                    for offsets in found.chunks(DEFERRED_PER_COMMAND_MAX) {
                        let spans = spans_of(
                            queue.queue_id,
                            offsets.iter().copied(),
                            SkipCause::Discarded,
                            SPANS_MAX,
                        );
                        write(
                            DeferredCommand::Remove { queue: queue.clone(), offsets: offsets.to_vec() },
                            queue.topic.clone(),
                            spans,
                        )
                        .await?;
                    }
                }
                Some(_) => {}
            }
        }
        Ok(count)
    }

    /// Returns the offsets of one topic's unread retries in a queue for pulls, the newest first.
    fn due_retries_of(&self, queue: &PopQueue, topic: &str) -> impl Iterator<Item = Result<u64, Error>> {
        self.retries_of(queue, topic, self.unread(queue).rev())
    }

    /// Returns those of these offsets in a queue for pulls that have retries of one topic.
    fn retries_of(
        &self,
        queue: &PopQueue,
        topic: &str,
        offsets: impl Iterator<Item = u64>,
    ) -> impl Iterator<Item = Result<u64, Error>> {
        let of_topic = move |offset| {
            self.read_own(queue, offset, |record| (retried_topic(record)? == topic).then_some(offset))
        };
        offsets.map(of_topic).filter_map(Result::transpose)
    }

    /// Counts the messages of a topic that a group has sent back and not got again. May block on the disk.
    ///
    /// # Errors
    /// A message cannot be read.
    pub fn count_sent_back(&self, GroupTopic { group, topic }: GroupTopic<'_>) -> Result<u64, Error> {
        let mut count = self.count_waiting(group, Some(topic))?;
        for queue in self.queues_of(group, &retry_topic(group)) {
            let deferred = self.replica.state().deferred.get(group, &queue.topic, queue.queue_id);
            let unread = self.unread(&queue);
            let offsets =
                deferred.iter().flat_map(|offsets| offsets.within(0..unread.start)).chain(unread.clone());
            self.retries_of(&queue, topic, offsets).try_for_each(|due| due.map(|_| count += 1))?;
        }
        Ok(count)
    }

    /// Counts the messages that a group has sent back and that are not due, or only those of one topic. May block on the disk.
    pub(crate) fn count_waiting(&self, group: &str, topic: Option<&str>) -> Result<u64, Error> {
        let state = self.replica.state();
        let store = self.replica.store();
        let pulled = retry_topic(group);
        let mut count = 0;
        let is_own = |waiting: RecordView<'_>| {
            waiting.property(names::REAL_TOPIC) == Some(&pulled)
                && (topic.is_none() || retried_topic(&waiting) == topic)
                && !state.retry_cutoffs.cancel(&waiting)
        };
        for queue_id in 0..state.topics.get(SCHEDULE_TOPIC).map_or(0, |levels| levels.queues()) {
            let end = store.queue(SCHEDULE_TOPIC, queue_id).map_or(0, |queue| queue.max_offset());
            for offset in (state.delay.next_offset_of_level(queue_id + 1)..end).take(COUNTED_PER_LEVEL_MAX) {
                let slice = QueueReader::new(&self.replica, SCHEDULE_TOPIC, queue_id).message_at(offset)?;
                count += u64::from(slice.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(is_own)));
            }
        }
        Ok(count)
    }

    /// Cancels the messages that a group has sent back and that are not due. All its other retries are
    /// visible afterwards.
    pub(crate) async fn cancel_waiting(
        &self,
        leadership: &Leadership,
        group: &str,
        topic: Option<&str>,
    ) -> Result<(), Error> {
        self.replica.wait_until_visible().await;
        if !self.is_upgraded() || self.first_waiting().is_none() {
            return Ok(());
        }
        let cutoff = RetryCutoff::new(group, topic, self.replica.store().max_physical_offset());
        let command = NamedCommand::Put(cutoff);
        leadership.write(Entry::command::<RetryCutoffs>(Purpose::FreeingSpace, &command)?).in_time().await?;
        self.replica.wait_until_visible().await;
        Ok(())
    }

    /// Removes some of the cutoffs whose retries are past.
    pub(super) async fn remove_obsolete_cutoffs(&self, leadership: &mut Leadership) -> Result<(), Error> {
        if self.obsolete_cutoffs().is_empty() {
            return Ok(());
        }
        // Cutoffs are written under this lock, so no newer one with the same name is removed.
        let lock = leadership.lock_copies().await;
        let deletions = self.obsolete_cutoffs().into_iter().map(|name| NamedCommand::Delete { name });
        let change = Change::from_commands::<RetryCutoffs>(deletions)?;
        if let Some(change) = change {
            lock.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
        }
        Ok(())
    }

    /// Returns the names of cutoffs below which no message waits, as many as fit into one change.
    fn obsolete_cutoffs(&self) -> Vec<String> {
        let state = self.replica.state();
        // The place of a carried message does not tell where it was stored first.
        if state.retry_cutoffs.count() == 0 || state.carried.has_topic(SCHEDULE_TOPIC) {
            return Vec::new();
        }
        // A message that is not dispatched yet may wait too, so this offset is read first.
        let dispatched = self.replica.store().dispatched_physical_offset();
        let first = self.first_waiting().map_or(dispatched, |first| first.min(dispatched));
        let obsolete = state.retry_cutoffs.all().into_iter().filter(|cutoff| cutoff.below <= first);
        obsolete.take(REMOVALS_PER_CHANGE_MAX).map(|cutoff| cutoff.name().to_owned()).collect()
    }

    /// Returns a physical offset before which no message waits for a delay level; `None` if none does.
    fn first_waiting(&self) -> Option<u64> {
        let state = self.replica.state();
        let first_of = |queue_id: u32| {
            let queue = QueueReader::new(&self.replica, SCHEDULE_TOPIC, queue_id);
            let first = queue.places_from(state.delay.next_offset_of_level(queue_id + 1), 1);
            first.map_or(Some(0), |places| places.first().map(|place| place.physical_offset))
        };
        (0..state.topics.get(SCHEDULE_TOPIC)?.queues()).filter_map(first_of).min()
    }
}
