//! Changes of a group's consumer offsets by operators: resets, skips of one message, and copies of another group's offsets.
//!
//! A reset works with and without running consumers. It becomes the committed offset at once. It also stays pending until a
//! pull of the group has been redirected to the new offset (`PendingOffsets::apply_reset`); until then, offsets that running
//! consumers commit are ignored.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use raftmq_message::RecordView;
use raftmq_message::topic::dlq_topic;
use raftmq_raft::{Change, Purpose};
use raftmq_store::Boundary;

use crate::clients::readers::Protocol;
use crate::consume::fences::{has_fences, may_be_fenced, open_all_fences, open_fences};
use crate::consume::former_starts::forget_starts;
use crate::consume::interventions::OffsetSkip;
use crate::consume::lite::ChildPosition;
use crate::consume::offsets::{PendingOffsets, split_resets};
use crate::consume::owed::{Choice, MESSAGES_PER_ENTRY_MAX, Redelivery, Retries, topics_of};
use crate::consume::pop::PopService;
use crate::consume::pull::PullService;
use crate::consume::rewinds::{Rewinds, load_barriers};
use crate::consume::skips::{SPANS_MAX, spans_of_reset, with_jumps};
use crate::error::Error;
use crate::leader::{CopyLock, Entry, Leadership, MessageEntry};
use crate::produce::send::{FailedDelivery, MessageCopy};
use crate::queue::queues::{QueueLookup, read_all};
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{GroupTopic, is_retry_queue, popped_topic};
use crate::replica::Replica;
use crate::state::{
    BaseTopic, BypassCommand, Bypasses, DEFERRED_PER_COMMAND_MAX, DEPLOYMENT_FEATURE_LEVEL, Deferred,
    DeferredCommand, FloorCommand, Incident, Mark, OffsetCommand, OffsetCommit, OffsetSet, Offsets, PopQueue,
    ReaderKey, ResetFloors, SubscriptionGroup, Topic,
};

/// mqadmin sends "now" as a time, which it reads a second or two before its request. An older time is one that somebody has
/// chosen. If a slow tool or a late clock exceeds this limit, the consumer group only keeps its retries.
const NOW_AGE_MAX_MS: i64 = 10_000;

/// Position to which a group's offsets are reset.
#[derive(Clone, Copy, Debug)]
pub enum OffsetTarget {
    /// An offset, the same for all queues.
    Offset(i64),
    /// The first message that was stored at this time or later, in ms since the epoch. The group keeps its retries, including
    /// the popped messages that wait for theirs.
    Time(i64),
    /// A recent time from a tool that has no other way to say "now". It counts as the end if no later message is stored.
    Now(i64),
    /// The end of each queue.
    End,
}

impl OffsetTarget {
    fn time_ms(self) -> Option<i64> {
        match self {
            Self::Time(time_ms) | Self::Now(time_ms) => Some(time_ms),
            Self::Offset(_) | Self::End => None,
        }
    }

    /// Returns the target for a time from one of RocketMQ's tools.
    pub fn of_tool(time_ms: i64, now_ms: i64) -> Self {
        if time_ms >= now_ms - NOW_AGE_MAX_MS { Self::Now(time_ms) } else { Self::Time(time_ms) }
    }
}

/// The directions in which a reset may move a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Movement {
    Any,
    /// A queue whose committed offset is not beyond the target is left alone, as RocketMQ's tools expect without `isForce`.
    Unforced,
    /// Nothing is skipped. A queue that is behind the target is reset to its own offset, because a running consumer may be
    /// further than the broker knows, as after a recovery.
    Rewind,
    /// Like `Rewind`, in only those queues where the start is a guess. It is a consumer's own start, and so no replay.
    FromGuess(Chooser),
}

/// Says who has named the start that replaces a guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chooser {
    /// The start is that of the consumer group's own consumers, and ends the guess.
    Member,
    /// It may be a consumer on the VIP port, or any other client. The start stays a guess, so that a member can still choose an
    /// earlier one.
    Unknown,
}

/// The effect of a reset on one queue.
pub struct QueueMove {
    pub offset: u64,
    /// The messages in flight before `offset` that become retries.
    pub retried: Vec<u64>,
}

impl From<OffsetTarget> for ChildPosition {
    fn from(target: OffsetTarget) -> Self {
        match target {
            OffsetTarget::Offset(offset) => Self::Offset(offset.try_into().unwrap_or(0)),
            OffsetTarget::Time(timestamp_ms) => Self::TimeOrFirstLease(timestamp_ms),
            OffsetTarget::Now(timestamp_ms) => Self::Time(timestamp_ms),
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
    pub(crate) rewinds: Rewinds,
}

impl OffsetResetter {
    pub(crate) fn new(
        replica: Arc<Replica>,
        queues: Arc<QueueLookup>,
        offsets: Arc<PendingOffsets>,
        pulls: Arc<PullService>,
        pops: Arc<PopService>,
        retries: Arc<Retries>,
    ) -> Self {
        Self { replica, queues, offsets, pulls, pops, retries, rewinds: Rewinds::default() }
    }

    /// Resets a group's offset in the queue `queue_id` of a topic, or in all its queues if that is `None`. Unless `is_force` is
    /// set, a committed offset is only ever moved backwards. A base group takes its lanes along. Returns each queue id with the
    /// group's resulting offset.
    pub async fn reset_group_offsets(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        target: OffsetTarget,
        is_force: bool,
    ) -> Result<Vec<(u32, u64)>, Error> {
        let movement = if is_force { Movement::Any } else { Movement::Unforced };
        self.reset_lane_set(group, topic, queue_id, target, movement).await
    }

    /// Like [`Self::reset_group_offsets`], but skips no message and no retry.
    pub async fn rewind_group_offsets(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        target: OffsetTarget,
    ) -> Result<Vec<(u32, u64)>, Error> {
        self.reset_lane_set(group, topic, queue_id, target, Movement::Rewind).await
    }

    /// Rewinds a consumer group, but not its lanes, to a time in one queue or in all, wherever its start is only a guess.
    pub(crate) async fn rewind_guessed_start(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        time_ms: i64,
        chooser: Chooser,
    ) -> Result<(), Error> {
        self.reset_one_group(
            group,
            topic,
            queue_id,
            OffsetTarget::Time(time_ms),
            Movement::FromGuess(chooser),
        )
        .await
        .map(|_| ())
    }

    /// Returns true if a consumer has begun to pull from a guessed start, although the deploy task ends the guess a moment later.
    /// That consumer has named its time before, and a second one must not send it back.
    pub(crate) fn has_settled_start(&self, group: &str, topic: &str) -> bool {
        self.offsets.readers.reads(Protocol::Pull, group, topic)
    }

    /// Resets a consumer group and its lanes, and returns the offsets of the consumer group.
    async fn reset_lane_set(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        target: OffsetTarget,
        movement: Movement,
    ) -> Result<Vec<(u32, u64)>, Error> {
        let offsets = self.reset_one_group(group, topic, queue_id, target, movement).await?;
        self.replica.record_event(Incident::Reset { group: group.to_owned(), topic: topic.name.clone() });
        let skips_all = movement == Movement::Any && queue_id.is_none() && self.skips_retries(topic, target);
        // A replay of the base group must not skip the backlog of a lane that is further behind.
        let movement = if skips_all { Movement::Any } else { Movement::Rewind };
        for lane in self.lanes_to_reset(group, &topic.name, skips_all) {
            Box::pin(self.reset_one_group(&lane, topic, queue_id, target, movement)).await?;
        }
        Ok(offsets)
    }

    /// Returns the lanes that a reset of their base group moves too, because their messages are a part of its backlog. A lane
    /// whose rule is forgotten owns no messages any more, so only a reset that `skips_retries` concerns it.
    pub fn lanes_to_reset(&self, base: &str, topic: &str, skips_retries: bool) -> Vec<String> {
        let state = self.replica.state();
        let lane_set =
            state.lanes.lane_set_of(base).filter(|lane_set| lane_set.base == base && state.topics.has(topic));
        let mut lanes: BTreeSet<_> =
            lane_set.iter().flat_map(|lane_set| lane_set.lanes()).map(str::to_owned).collect();
        // A lane without an offset would begin at its creation, and hand the skipped messages to its base group.
        lanes.retain(|lane| skips_retries || state.offsets.has_begun(lane, topic));
        lanes.extend(if skips_retries { self.owing_lanes(base) } else { Vec::new() });
        lanes.into_iter().collect()
    }

    /// Returns the ended lanes of a base group that may still hand messages back. These messages are part of its backlog.
    fn owing_lanes(&self, base: &str) -> Vec<String> {
        let state = self.replica.state();
        let is_owing = |other: &&Arc<SubscriptionGroup>| {
            other.is_ended_lane()
                && (state.lanes.lane_set_of(&other.name).is_some()
                    || topics_of(&self.replica, &other.name)
                        .iter()
                        .any(|topic| *topic != dlq_topic(&other.name)))
        };
        state.groups.lanes_of(base).iter().filter(is_owing).map(|lane| lane.name.clone()).collect()
    }

    async fn reset_one_group(
        &self,
        group: &str,
        topic: &Topic,
        queue_id: Option<i32>,
        target: OffsetTarget,
        movement: Movement,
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
        let may_skip = movement == Movement::Any && queue_id.is_none();
        // Other groups need the lock, so the wait for the archive comes before it.
        if self.replica.archive().is_expected() {
            Box::pin(self.load_target(&topic.name, queues.clone(), target)).await?;
            if may_skip && self.skips_retries(topic, target) {
                Box::pin(self.retries.prepare_skip(group)).await?;
            }
        }
        let mut lock = leadership.lock_copies().await;
        let mut resets = Vec::new();
        let mut targets = Vec::new();
        let mut new_offsets = Vec::new();
        let mut retried = Vec::new();
        let state = self.replica.state();
        let is_from_guess = matches!(movement, Movement::FromGuess(_));
        let keeps_guess = movement == Movement::FromGuess(Chooser::Unknown);
        for queue_id in queues {
            if is_from_guess && !state.deferred.bypasses.is_guessed(group, &topic.name, queue_id) {
                continue;
            }
            let queue = PopQueue::new(group, &topic.name, queue_id);
            let planned = self.plan_move(&queue, target, is_from_guess || movement == Movement::Rewind)?;
            let is_in_place = self.cursor(&queue) == Some(planned.offset);
            if keeps_guess && (is_in_place || self.has_settled_start(group, &topic.name)) {
                continue;
            }
            let mut offset = planned.offset;
            let start = || self.queues.start_of_subscriber(group, &topic.name, queue_id);
            let committed = self.offsets.get(group, &topic.name, queue_id).or_else(start);
            let reset = OffsetCommit { group: group.to_owned(), topic: topic.name.clone(), queue_id, offset };
            targets.push(reset.clone());
            match committed.filter(|committed| movement == Movement::Unforced && *committed <= offset) {
                Some(committed) => offset = committed,
                None => {
                    resets.push(reset);
                    retried.push((queue, planned.retried));
                }
            }
            new_offsets.push((queue_id, offset));
        }
        tracing::info!(group, topic = topic.name, ?target, queues = resets.len(), "consumer offsets reset");
        self.offsets.check_offset_limit(&resets)?;
        for (queue, offsets) in retried {
            Box::pin(self.copy_to_retries(&lock, &queue, &offsets)).await?;
        }
        if !matches!(target, OffsetTarget::End) {
            Box::pin(self.rewinds.raise_barriers(&self.replica, &lock, &targets, target.time_ms())).await?;
        }
        if !is_from_guess && !self.skips_retries(topic, target) && has_fences(state, &resets) {
            Box::pin(open_fences(state, &lock.lock_leases().await, &resets)).await?;
        }
        let mut guess = None;
        if keeps_guess {
            let pair = BaseTopic::new(group, &topic.name);
            let Some(chosen_queues) = state.deferred.bypasses.chosen_queues(&pair) else {
                return Ok(Vec::new());
            };
            guess = Some(BypassCommand::GuessStart { pair, chosen_queues });
        }
        self.reset_offsets(&lock, group, resets, guess).await?;
        if may_skip && self.skips_retries(topic, target) {
            let resets = Box::pin(self.retries.skip(&lock, GroupTopic { group, topic: &topic.name })).await?;
            self.reset_offsets(&lock, group, resets, None).await?;
        }
        Ok(new_offsets)
    }

    fn cursor(&self, PopQueue { group, topic, queue_id }: &PopQueue) -> Option<u64> {
        self.offsets.cursor(self.replica.state(), group, topic, *queue_id)
    }

    /// Returns the effect of a reset on a queue. A popped message stays in flight while it waits for its retry, so a rewind and
    /// a reset to a time keep such messages.
    ///
    /// # Errors
    /// The queue cannot be read, or does not have the offset.
    pub fn plan_move(
        &self,
        queue: &PopQueue,
        target: OffsetTarget,
        is_rewind: bool,
    ) -> Result<QueueMove, Error> {
        let PopQueue { group, topic, queue_id } = queue;
        let mut offset = self.target_offset(topic, *queue_id, target)?;
        let first = self.queues.offset_bounds(topic, *queue_id).0;
        if is_rewind {
            let place =
                self.cursor(queue).or_else(|| self.queues.start_of_subscriber(group, topic, *queue_id));
            offset = offset.min(place.unwrap_or(0).max(first));
        }
        let keeps_leases = is_rewind || matches!(target, OffsetTarget::Time(_));
        let Some(leases) = self.replica.state().pops.get(group, topic, *queue_id).filter(|_| keeps_leases)
        else {
            return Ok(QueueMove { offset, retried: Vec::new() });
        };
        let mut earlier =
            leases.messages_from(0).map(|(leased, _)| leased).take_while(|leased| *leased < offset);
        if !leases.is_orderly && !self.replica.is_light_queue(topic) {
            let is_carried = self.replica.state().carried.test_for(topic, *queue_id);
            let is_stored = |leased: &u64| *leased >= first || is_carried(*leased);
            return Ok(QueueMove { offset, retried: earlier.filter(is_stored).collect() });
        }
        // These messages have to stay in their queue. That is possible unless the reset passes later ones.
        let first_lease = earlier.find(|leased| *leased >= first).filter(|_| offset <= leases.next);
        Ok(QueueMove { offset: first_lease.unwrap_or(offset), retried: Vec::new() })
    }

    /// Makes retries of messages in flight. The copies are stored before the reset ends the leases, so a failure in between
    /// only repeats messages.
    async fn copy_to_retries(
        &self,
        lock: &CopyLock<'_>,
        queue: &PopQueue,
        mut offsets: &[u64],
    ) -> Result<(), Error> {
        let group = &queue.group;
        while !offsets.is_empty() {
            let target =
                self.retries.queue_for(GroupTopic { group, topic: popped_topic(group, &queue.topic) });
            let choose = move |_: &Retries, _: &Replica, _: &RecordView<'_>| Choice::Copy(target.clone());
            let next = offsets.iter().copied().take(MESSAGES_PER_ENTRY_MAX).collect();
            let copies = Redelivery::prepare(&self.retries, queue, next, group, choose).await?;
            offsets = &offsets[copies.done.len()..];
            copies.open_queues(&self.retries, group).await?;
            copies.write(lock, &self.replica, None).await?;
        }
        Ok(())
    }

    /// Makes a dead letter of a message and moves its group past it, in one entry. Returns false if the group has moved since
    /// the skip was planned.
    pub(crate) async fn skip_message(&self, skip: OffsetSkip) -> Result<bool, Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        let planned = skip.clone();
        let copy = self.retries.read(move |retries| dead_letter_of(retries, &planned)).await?;
        let OffsetSkip { queue: PopQueue { group, topic, queue_id }, committed, offset } = skip;
        let lock = leadership.lock_copies().await;
        let state = self.replica.state();
        let is_deleted = !state.groups.has(&group) && !self.replica.is_device_group(&group);
        if is_deleted
            || self.offsets.get(&group, &topic, queue_id) != committed
            || state.pops.get(&group, &topic, queue_id).is_some()
        {
            return Ok(false);
        }
        let resets = [OffsetCommit { group: group.clone(), topic, queue_id, offset: offset + 1 }];
        self.offsets.check_offset_limit(&resets)?;
        self.retries.open(&group, &copy.topic, copy.queue_id).await?;
        let entry =
            MessageEntry { records: copy.record, count: 1, change: Some(self.reset_change(&resets)?) };
        lock.write(Entry::Messages(entry)).in_time().await?;
        self.replica.wait_until_visible().await;
        self.announce_resets(&lock, &group, &resets).await?;
        Ok(true)
    }

    /// Loads the pieces of the archive that [`Self::target_offset`] and [`Rewinds::raise_barriers`] read.
    async fn load_target(
        &self,
        topic: &str,
        queue_ids: Range<u32>,
        target: OffsetTarget,
    ) -> Result<(), Error> {
        if matches!(target, OffsetTarget::End) {
            return Ok(());
        }
        let queues = self.queues.clone();
        let topic = topic.to_owned();
        let search = move |replica: &Replica| {
            load_barriers(replica, &topic, queue_ids.clone(), target.time_ms());
            let Some(time_ms) = target.time_ms() else { return Ok(Vec::new()) };
            read_all(queue_ids.map(|id| queues.offset_at_time(&topic, id, time_ms, Boundary::Lower)))
        };
        self.replica.read(search).await?.map(drop)
    }

    /// Returns true if a reset of all queues to `target` skips the whole backlog, and so the retries too.
    pub fn skips_retries(&self, topic: &Topic, target: OffsetTarget) -> bool {
        let is_end = |queue_id| {
            let end = self.queues.offset_bounds(&topic.name, queue_id).1;
            self.target_offset(&topic.name, queue_id, target).is_ok_and(|offset| offset >= end)
        };
        match target {
            OffsetTarget::End => true,
            OffsetTarget::Now(_) => (0..topic.read_queues).all(is_end),
            OffsetTarget::Time(_) | OffsetTarget::Offset(_) => false,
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
            OffsetTarget::Time(timestamp_ms) | OffsetTarget::Now(timestamp_ms) => {
                self.queues.offset_at_time(topic, queue_id, timestamp_ms, Boundary::Lower)
            }
            OffsetTarget::Offset(requested) => {
                let within = u64::try_from(requested).ok().filter(|offset| (min..=max).contains(offset));
                within.ok_or(Error::OffsetOutOfRange { asked: requested, min, max })
            }
        }
    }

    /// Copies the offsets of `source` to `destination`, for the topics that `is_selected` accepts. The destination also gets the
    /// deferred messages and the retries, because the offsets are beyond these unconsumed messages. A base group stands for its
    /// lane set on both sides, so the copy has the lowest offset of the members that hold its messages.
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
        let mut awaited = state.awaited_readers.topics_of(source);
        awaited.retain(|topic| is_copied(topic));
        let mut commits = Box::pin(self.unstored_starts(source, awaited)).await?;
        // The offsets are read first, so a message that becomes a retry meanwhile is copied in at least one of its places.
        let lock = leadership.lock_copies().await;
        commits.retain(|start| state.offsets.get(source, &start.topic, start.queue_id).is_none());
        commits.extend(state.offsets.of_group(source).into_iter().filter(|commit| is_copied(&commit.topic)));
        let lane_set = state.lanes.lane_set_of(source).filter(|lane_set| lane_set.base == source);
        let mut shared: Vec<_> = lane_set.iter().flat_map(|lane_set| lane_set.lanes()).collect();
        shared.retain(|lane| !state.is_wholly_isolated(lane));
        let mut resets = Vec::new();
        for OffsetCommit { topic, queue_id, mut offset, .. } in commits {
            for lane in &shared {
                let own = state.offsets.get(lane, &topic, queue_id);
                offset = offset
                    .min(own.or_else(|| self.queues.lane_start(lane, &topic, queue_id)).unwrap_or(offset));
            }
            resets.push(OffsetCommit { group: destination.to_owned(), topic, queue_id, offset });
        }
        self.replica.wait_until_visible().await;
        let mut holders: BTreeSet<_> = self.owing_lanes(source).into_iter().collect();
        holders.retain(|lane| !state.is_wholly_isolated(lane));
        holders.extend(shared.into_iter().map(str::to_owned));
        holders.insert(source.to_owned());
        let mut deferred: Vec<_> = holders.iter().flat_map(|group| state.deferred.of_group(group)).collect();
        deferred.retain(|(queue, _)| is_copied(&queue.topic));
        holders.retain(|_| source != destination);
        let mut undecided: Vec<_> =
            holders.iter().flat_map(|group| state.deferred.undecided.of_group(group)).collect();
        undecided.retain(|(queue, _)| is_copied(&queue.topic));
        let bypass_of = |OffsetCommit { topic, queue_id, offset, .. }: &OffsetCommit| {
            let bypass = state.deferred.bypasses.get(source, topic, *queue_id);
            let offsets = bypass.start..bypass.end.min(*offset);
            (!offsets.is_empty())
                .then(|| BypassCommand::Add { queue: PopQueue::new(destination, topic, *queue_id), offsets })
        };
        let bypasses: Vec<_> = resets.iter().filter_map(bypass_of).collect();
        let guesses = self.copied_guesses(source, destination, is_copied);
        let mut carried: Vec<_> = holders.iter().flat_map(|group| self.carried_leases(group)).collect();
        carried.retain(|(queue, _)| is_copied(&queue.topic));
        let retries: Vec<_> =
            holders.iter().flat_map(|group| self.retries.owed_retries(&lock, group)).collect();
        drop(lock);
        tracing::info!(source, destination, offsets = resets.len(), "consumer offsets cloned");
        self.offsets.check_offset_limit(&resets)?;
        // A repetition after a failure has to know that the destination has not chosen its offsets. The resets count as such a
        // choice, so the guesses are written again after them.
        write_bypasses(&leadership, &guesses).await?;
        let lanes = state.lanes.lane_set_of(destination).filter(|_| source != destination);
        for lane in lanes.iter().flat_map(|lane_set| lane_set.lanes()).collect::<Vec<_>>() {
            let own =
                resets.iter().map(|reset| OffsetCommit { group: lane.to_owned(), ..reset.clone() }).collect();
            self.reset_offsets(&leadership, lane, own, None).await?;
        }
        let topics = BTreeSet::from_iter(resets.iter().map(|reset| reset.topic.clone()));
        if source != destination && has_fences(state, &resets) {
            Box::pin(open_fences(state, &leadership.lock_leases().await, &resets)).await?;
        }
        self.reset_offsets(&leadership, destination, resets, None).await?;
        for topic in topics {
            self.replica.record_event(Incident::Reset { group: destination.to_owned(), topic });
        }
        copy_sets(&leadership, deferred, destination, Mark::Deferred).await?;
        write_bypasses(&leadership, &[guesses, bypasses].concat()).await?;
        copy_sets(&leadership, undecided, destination, Mark::Undecided).await?;
        for (queue, offsets) in carried {
            let queue = PopQueue { group: destination.to_owned(), ..queue };
            self.copy_to_retries(&leadership.lock_copies().await, &queue, &offsets).await?;
        }
        Box::pin(self.retries.bequeath(&mut leadership, retries, destination, is_selected)).await
    }

    /// Gives a base group copies of the retries of its ended lane, and of the messages that the lane has in flight.
    pub(crate) async fn copy_unfinished(
        &self,
        leadership: &mut Leadership,
        lane: &str,
        base: &str,
    ) -> Result<(), Error> {
        let lock = leadership.lock_copies().await;
        self.replica.wait_until_visible().await;
        let retries = self.retries.owed_retries(&lock, lane);
        for (topic, queue_id, leases) in self.replica.state().pops.of_group(lane) {
            if !is_retry_queue(&topic) && self.replica.state().topics.has(&topic) {
                let offsets: Vec<_> = leases.messages_from(0).map(|(offset, _)| offset).collect();
                self.copy_to_retries(&lock, &PopQueue::new(base, &topic, queue_id), &offsets).await?;
            }
        }
        drop(lock);
        Box::pin(self.retries.bequeath(leadership, retries, base, |_| true)).await
    }

    /// Returns the commands that copy the guessed starts of `source`, for the topics that `destination` has not begun by itself. A
    /// start for which `source` is only awaited becomes a guess too, because its consumers could still choose an earlier one.
    fn copied_guesses(
        &self,
        source: &str,
        destination: &str,
        is_copied: impl Fn(&str) -> bool,
    ) -> Vec<BypassCommand> {
        let state = self.replica.state();
        let bypasses = &state.deferred.bypasses;
        let guessed = bypasses.guessed_starts().into_iter().filter(|own| own.group == source);
        let guessed =
            guessed.filter_map(|own| bypasses.chosen_queues(&own).map(|chosen| (own.topic, chosen)));
        let is_open = |topic: &String| {
            let since = state.awaited_readers.since(ReaderKey { group: source, topic, broadcaster: None });
            since > Some(0) && !state.offsets.has_begun(source, topic)
        };
        let awaited = state.awaited_readers.topics_of(source).into_iter().filter(is_open);
        let of_source = guessed.chain(awaited.map(|topic| (topic, BTreeSet::new())));
        let copies = of_source.filter(|(topic, _)| is_copied(topic)).filter_map(|(topic, chosen_queues)| {
            let pair = BaseTopic::new(destination, &topic);
            (bypasses.has_guess(destination, &topic) || !state.offsets.has_begun(destination, &topic))
                .then_some(BypassCommand::GuessStart { pair, chosen_queues })
        });
        copies.collect()
    }

    async fn unstored_starts(&self, group: &str, topics: Vec<String>) -> Result<Vec<OffsetCommit>, Error> {
        let queues = self.queues.clone();
        let group = group.to_owned();
        let find = move |_: &Replica| {
            topics.iter().flat_map(|topic| queues.unstored_starts(&group, topic)).collect()
        };
        self.replica.read(find).await
    }

    /// Returns a group's messages in flight that no offset reaches any more, because only a parcel has them.
    fn carried_leases(&self, group: &str) -> Vec<(PopQueue, Vec<u64>)> {
        let state = self.replica.state();
        let of_queues = state.pops.of_group(group).into_iter().filter_map(|(topic, queue_id, leases)| {
            let first = self.queues.offset_bounds(&topic, queue_id).0;
            let is_carried = state.carried.test_for(&topic, queue_id);
            let expired =
                leases.messages_from(0).map(|(offset, _)| offset).take_while(|offset| *offset < first);
            let offsets: Vec<_> = expired.filter(|offset| is_carried(*offset)).collect();
            (!offsets.is_empty()).then(|| (PopQueue::new(group, &topic, queue_id), offsets))
        });
        of_queues.collect()
    }

    /// Deletes the offsets that a group has in one topic, together with its retries and deferred messages of that topic.
    pub(crate) async fn delete_offsets(&self, group: &str, topic: &Topic) -> Result<(), Error> {
        self.replica.require_feature_level(DEPLOYMENT_FEATURE_LEVEL, "the deletion of offsets").await?;
        let mut leadership = Leadership::current(&self.replica)?;
        Box::pin(open_all_fences(&self.replica, &leadership, group, &topic.name)).await?;
        // A running lane may still read the topic, so it keeps its messages.
        for name in [group.to_owned()].into_iter().chain(self.owing_lanes(group)) {
            self.reset_one_group(&name, topic, None, OffsetTarget::End, Movement::Any).await?;
        }
        let lock = leadership.lock_commits().await;
        forget_starts(self.replica.state(), &lock, group, Some(&topic.name)).await?;
        let command = OffsetCommand::ForgetTopic { group: group.to_owned(), topic: topic.name.clone() };
        lock.write(Entry::command::<Offsets>(Purpose::FreeingSpace, &command)?).in_time().await?;
        self.retries.forget_void_leases(&lock, group).await
    }

    /// Gives up the deferred messages of a group, or only those from one topic, and returns their number.
    ///
    /// # Errors
    /// A deferred retry cannot be read, or the change is not stored.
    pub async fn discard_deferred(&self, group: &str, topic: Option<&str>) -> Result<u64, Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        let lock = leadership.lock_copies().await;
        Box::pin(self.retries.discard_deferred(&lock, group, topic)).await
    }

    /// Returns the command that removes the deferred messages which a reset skips. A rewind keeps them, because the filter that
    /// made them owed may be forgotten, and a reader would then pass them for good.
    fn obsolete_deferrals(&self, reset: &OffsetCommit) -> Option<DeferredCommand> {
        let queue = PopQueue::new(&reset.group, &reset.topic, reset.queue_id);
        self.replica.state().deferred.get(&reset.group, &reset.topic, reset.queue_id)?;
        let offsets = self.cursor(&queue).unwrap_or(0)..reset.offset;
        (!offsets.is_empty()).then_some(DeferredCommand::RemoveRange { queue, offsets })
    }

    /// Returns the command that forgets the undecided messages which a reset skips, and those which the consumer group meets again.
    /// It keeps the latter if a fence can hide them from its consumers, who then remove the marks of those that they take.
    fn obsolete_undecided(&self, reset: &OffsetCommit) -> Option<DeferredCommand> {
        let state = self.replica.state();
        let queue = PopQueue::new(&reset.group, &reset.topic, reset.queue_id);
        state.deferred.undecided.get(&reset.group, &reset.topic, reset.queue_id)?;
        let start = self.cursor(&queue).unwrap_or(0).min(reset.offset);
        let end = if may_be_fenced(state, &queue) { reset.offset } else { u64::MAX };
        (start < end).then_some(DeferredCommand::ForgetUndecided { queue, offsets: start..end })
    }

    /// Writes resets. Any reset counts as the choice of a start, so a `guess` that has to stay is stored again with each. Fails if
    /// the leadership has ended, as newer offsets may have been committed in the next term.
    async fn reset_offsets(
        &self,
        leadership: &Leadership,
        group: &str,
        resets: Vec<OffsetCommit>,
        guess: Option<BypassCommand>,
    ) -> Result<(), Error> {
        for batch in split_resets(resets.into_iter()) {
            let mut change = self.reset_change(&batch)?;
            if let Some(guess) = &guess {
                change = change.with_command::<Bypasses>(guess)?;
            }
            leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
            self.announce_resets(leadership, group, &batch).await?;
        }
        Ok(())
    }

    fn reset_change(&self, resets: &[OffsetCommit]) -> Result<Change, Error> {
        let mut change = Change::new::<Offsets>(&OffsetCommand::Reset(resets.to_vec()))?;
        if self.replica.group().feature_level() >= DEPLOYMENT_FEATURE_LEVEL {
            change = change.with_command::<ResetFloors>(&FloorCommand::Set(resets.to_vec()))?;
        }
        let obsolete = |reset| [self.obsolete_deferrals(reset), self.obsolete_undecided(reset)];
        for command in resets.iter().flat_map(obsolete).flatten() {
            change = change.with_command::<Deferred>(&command)?;
        }
        for of_topic in resets.chunk_by(|one, next| one.topic == next.topic) {
            let spans = of_topic.iter().flat_map(|reset| {
                let queue = PopQueue::new(&reset.group, &reset.topic, reset.queue_id);
                spans_of_reset(
                    &self.replica,
                    &queue,
                    self.cursor(&queue).unwrap_or(0),
                    reset.offset,
                    SPANS_MAX / resets.len(),
                )
            });
            change =
                with_jumps(change, &self.replica, &of_topic[0].group, &of_topic[0].topic, spans.collect())?;
        }
        Ok(change)
    }

    /// Ends the commits and leases that stored resets have outdated, and wakes the waiting consumers.
    async fn announce_resets(
        &self,
        leadership: &Leadership,
        group: &str,
        resets: &[OffsetCommit],
    ) -> Result<(), Error> {
        self.offsets.discard(resets);
        resets.iter().for_each(|reset| self.offsets.readers.record_reset(group, &reset.topic));
        self.retries.forget_void_leases(leadership, group).await?;
        let reset = resets.iter().map(|reset| (reset.group.as_str(), reset.topic.as_str())).collect();
        self.pulls.offsets_reset(&reset);
        reset.iter().for_each(|(_, topic)| self.pops.wake(topic));
        Ok(())
    }
}

/// Encodes the dead letter of a skipped message. The skip counts as an attempt. May block on the disk.
fn dead_letter_of(
    retries: &Retries,
    OffsetSkip { queue, offset, .. }: &OffsetSkip,
) -> Result<MessageCopy, Error> {
    let reader = QueueReader::new(&retries.replica, &queue.topic, queue.queue_id);
    let slice = reader.message_at(*offset)?;
    let copy = slice.as_ref().and_then(|slice| {
        let record = RecordView::parse(slice).ok()?;
        let earlier = FailedDelivery::of_retry(&queue.group, &record);
        let delivery = FailedDelivery { attempts: earlier.attempts.saturating_add(1), ..earlier };
        retries.encoder.copy_failed(&delivery, dlq_topic(&queue.group), &record)
    });
    copy.ok_or_else(|| {
        Error::ChangeRejected(
            "cannot skip the message, because it has expired or is too large for a dead letter: to pass it \
             without a dead letter, use `raftmq offset reset`"
                .to_owned(),
        )
    })
}

async fn write_bypasses(leadership: &Leadership, commands: &[BypassCommand]) -> Result<(), Error> {
    for command in commands {
        leadership.write(Entry::command::<Bypasses>(Purpose::Ordinary, command)?).in_time().await?;
    }
    Ok(())
}

/// Adds sets of deferred or undecided messages to those of another consumer group.
async fn copy_sets(
    leadership: &Leadership,
    sets: Vec<(PopQueue, Arc<OffsetSet>)>,
    destination: &str,
    mark: Mark,
) -> Result<(), Error> {
    for (queue, set) in sets {
        let offsets: Vec<_> = set.within(0..u64::MAX).collect();
        for offsets in offsets.chunks(DEFERRED_PER_COMMAND_MAX) {
            let command =
                mark.addition(PopQueue::new(destination, &queue.topic, queue.queue_id), offsets.to_vec());
            leadership.write(Entry::command::<Deferred>(Purpose::Ordinary, &command)?).in_time().await?;
        }
    }
    Ok(())
}
