//! Deletes topics and consumer groups, together with their messages, offsets, leases and retries.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftmq_archive::RescueCommand;
use raftmq_message::child::reserved_part;
use raftmq_message::topic::{is_system_topic, retry_topic};
use raftmq_raft::{Change, Purpose};

use crate::clients::SubscriptionLookup;
use crate::consume::fences::remove_fences;
use crate::consume::former_starts::forget_starts;
use crate::consume::offsets::{PendingOffsets, split_into_batches};
use crate::consume::owed::{Retries, topics_of};
use crate::counters::traffic::Traffic;
use crate::error::{Error, LimitReached, MetadataError, NotServing};
use crate::leader::{CopyLock, Entry, Leadership};
use crate::metadata::{TopicRegistry, isolation_after_deletion};
use crate::queue::reader::QueueReader;
use crate::queue::retry_queues::{GroupTopic, is_retry_queue, is_retry_queue_of, is_shared};
use crate::replica::Replica;
use crate::retain::lite_cleaner::remove_children;
use crate::state::delivery_attributes::LANE_ISOLATED;
use crate::state::{
    CLAIMS_FEATURE_LEVEL, DELETIONS_FEATURE_LEVEL, DeletionCommand, ExpiryCommand, ExpiryOffsets,
    GroupCommand, Groups, LaneCommand, Lanes, Named, NamedCommand, Note, OffsetCommand, OffsetCommit,
    Offsets, RecentDeletions, Removal, Removals, RequestModes, Rescues, UnusedGroupCommand, UnusedGroups,
    Views,
};

/// This many request modes fit one change, even with the longest names.
const MODES_PER_CHANGE_MAX: usize = 256;

/// Deletes a topic or a light queue with its messages and offsets. It names one that may be deleted.
#[derive(Clone, Copy, Debug)]
pub struct TopicDeletion<'a> {
    name: &'a str,
}

impl<'a> TopicDeletion<'a> {
    /// # Errors
    /// The name is blank, or that of a system topic or a lite topic.
    pub fn new(name: &'a str) -> Result<Self, Error> {
        if name.trim().is_empty() {
            return Err(MetadataError::BlankTopic.into());
        }
        if is_system_topic(name) {
            return Err(MetadataError::SystemTopic(name.to_owned()).into());
        }
        if reserved_part(name).is_some() {
            return Err(MetadataError::LiteTopicDeletion.into());
        }
        Ok(Self { name })
    }
}

/// Deletes a consumer group.
#[derive(Clone, Copy, Debug)]
pub struct GroupDeletion<'a> {
    pub name: &'a str,
    /// True to delete its offsets, leases and retries too, even those of a consumer group that was deleted before.
    pub with_offsets: bool,
}

/// The deletion of a lane that the rest of the cluster has carried out without this broker group.
#[derive(Clone, Copy, Debug)]
pub struct MissedDeletion {
    pub time_ms: i64,
    pub name: LaneName,
}

/// The name of a deleted lane is in one of these states afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaneName {
    Free,
    /// An empty ended lane that is not isolated keeps the name, so that its consumers do not create an ordinary consumer group.
    Reserved,
}

/// Carries out deletions.
pub(crate) struct Deletions {
    pub(crate) replica: Arc<Replica>,
    pub(crate) views: Views,
    pub(crate) topics: Arc<TopicRegistry>,
    pub(crate) offsets: Arc<PendingOffsets>,
    pub(crate) retries: Arc<Retries>,
    pub(crate) subscriptions: Arc<dyn SubscriptionLookup>,
    pub(crate) traffic: Arc<Traffic>,
}

impl Deletions {
    /// Succeeds if the topic does not exist.
    pub(crate) async fn delete_topic(&self, deletion: TopicDeletion<'_>) -> Result<(), Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        let TopicDeletion { name } = deletion;
        if self.replica.state().topics.has(name) || self.replica.is_light_queue(name) {
            self.remove_topic(&mut leadership, name).await?;
        }
        Ok(())
    }

    /// Removes the remaining messages of topics that do not exist any more.
    pub(crate) async fn delete_remains_of_topics(&self) -> Result<(), Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        for topic in self.views.derived.queues().topics() {
            if !self.replica.state().topics.has(&topic) && !self.topics.is_system_topic(&topic) {
                self.remove_topic(&mut leadership, &topic).await?;
            }
        }
        Ok(())
    }

    /// Removes a topic or a light queue. Offsets that are committed until then must not carry over to a new topic of the same
    /// name, so they are discarded before and after.
    async fn remove_topic(&self, leadership: &mut Leadership, topic: &str) -> Result<(), Error> {
        tracing::info!(topic, "deleting a topic");
        self.commit_for_running_groups(leadership, topic).await?;
        // The remains of a topic with such a name still have their queues.
        let has_queues = || self.views.derived.queues().topics().into_iter().any(|name| *name == *topic);
        if self.replica.is_light_queue(topic) && !has_queues() {
            let removing = remove_light_queue(
                leadership.clone(),
                self.replica.clone(),
                self.offsets.clone(),
                topic.to_owned(),
            );
            // Pops have to wait for the removal even if the caller has stopped waiting.
            return raftmq_world::spawn(removing).await.unwrap_or(Err(NotServing::Stopping.into()));
        }
        let lock = leadership.lock_copies_and_commits().await;
        self.offsets.discard_topic(topic);
        let outcome = Box::pin(self.remove_topic_and_retries(&lock, topic)).await;
        self.offsets.discard_topic(topic);
        outcome
    }

    /// Gives an offset to each consumer group that reads a queue but has not committed there yet. The deletion then records
    /// that the consumers may have an offset of their own.
    async fn commit_for_running_groups(&self, leadership: &mut Leadership, topic: &str) -> Result<(), Error> {
        let state = self.replica.state();
        let queues = self.replica.topic_or_light_queue(topic).map_or(0, |topic| topic.read_queues);
        let has_had_messages =
            |queue_id: &u32| QueueReader::new(&self.replica, topic, *queue_id).unexpired().end > 0;
        let queue_ids: Vec<_> = (0..queues).filter(has_had_messages).collect();
        // An offset in a retry queue would make its consumer group an owner of that queue.
        if queue_ids.is_empty() || is_retry_queue(topic) {
            return Ok(());
        }
        let broadcasters = state.broadcasters.all();
        let broadcasting = BTreeSet::from_iter(broadcasters.iter().map(|known| known.key().group));
        let mut commits = Vec::new();
        for group in state.groups.all().iter().map(|group| &group.name) {
            let members = self.subscriptions.audience(group, None);
            if members
                .as_ref()
                .map_or(broadcasting.contains(group.as_str()), |members| members.is_broadcasting())
            {
                continue;
            }
            let is_subscribed = members.is_some_and(|members| members.subscribes_to(topic));
            let reads =
                |queue_id: &u32| is_subscribed || self.traffic.last_pull(group, topic, *queue_id).is_some();
            let commit = |queue_id| OffsetCommit {
                group: group.clone(),
                topic: topic.to_owned(),
                queue_id,
                offset: 0,
            };
            commits.extend(queue_ids.iter().copied().filter(reads).map(commit));
            tokio::task::consume_budget().await;
        }
        let lock = leadership.lock_commits().await;
        commits.retain(|commit| state.offsets.get(&commit.group, topic, commit.queue_id).is_none());
        write_offsets(&lock, commits).await
    }

    /// Removes a topic with its pop retries. Fails if the topic itself holds pop retries that a consumer group is owed.
    async fn remove_topic_and_retries(&self, lock: &CopyLock<'_>, topic: &str) -> Result<(), Error> {
        let state = self.replica.state();
        self.replica.wait_until_visible().await;
        let name = topic.to_owned();
        self.retries.on_thread(move |retries| retries.check_nothing_owed(&name)).await?;
        // One change could not hold the queues of thousands of groups. The topic goes last, so that another
        // call finishes the work.
        let mut groups = state.offsets.groups();
        groups.sort_unstable();
        for group in &groups {
            for name in (GroupTopic { group, topic }).queues(state) {
                self.discard_retries(lock, group, &name).await?;
            }
            tokio::task::consume_budget().await;
        }
        self.store_topic_removal(lock, topic).await
    }

    /// Succeeds if the consumer group does not exist.
    pub(crate) async fn delete_group(
        &self,
        deletion: GroupDeletion<'_>,
        missed: Option<MissedDeletion>,
    ) -> Result<(), Error> {
        let mut leadership = Leadership::current(&self.replica)?;
        let GroupDeletion { name, with_offsets } = deletion;
        let state = self.replica.state();
        // A device's group consists of its offsets, which may all be pending.
        let is_device = self.replica.is_device_group(name);
        // The retries of an isolated lane must not wait for the next consumer group with its name.
        let clean_offsets = with_offsets || is_device || state.is_wholly_isolated(name);
        if is_device || state.groups.has(name) || clean_offsets && !state.offsets.of_group(name).is_empty() {
            tracing::info!(group = name, clean_offsets, "deleting a subscription group");
            // An offset commit that reached the log after the deletion would recreate the group. Acknowledged commits are in the log
            // already. Wait for those being written, and discard the rest, including any that arrive during the deletion.
            let lock = leadership.lock_copies_and_commits().await;
            self.offsets.discard_group(name);
            let outcome = Box::pin(self.remove_group(&lock, name, clean_offsets, missed)).await;
            self.offsets.discard_group(name);
            outcome?;
        }
        Ok(())
    }

    /// Removes a consumer group, and if `with_offsets` is set, the offsets, leases and retries that it and its lanes have.
    async fn remove_group(
        &self,
        lock: &CopyLock<'_>,
        group: &str,
        with_offsets: bool,
        missed: Option<MissedDeletion>,
    ) -> Result<(), Error> {
        if !with_offsets {
            self.retries.keep_apart(lock, group).await?;
            return self.store_group_removal(lock, group, None, missed).await;
        }
        forget_starts(self.replica.state(), lock, group, None).await?;
        let lanes = self.replica.state().groups.lanes_of(group);
        for lane in lanes.iter().filter(|lane| !topics_of(&self.replica, &lane.name).is_empty()) {
            self.offsets.discard_group(&lane.name);
            let kept = self.discard_all_retries(lock, &lane.name).await?;
            let change = Change::new::<Offsets>(&OffsetCommand::ForgetGroup(lane.name.clone()))?
                .with_command::<Offsets>(&OffsetCommand::Commit(kept))?;
            lock.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
            self.retries.forget_void_leases(lock, &lane.name).await?;
        }
        let kept = self.discard_all_retries(lock, group).await?;
        self.store_group_removal(lock, group, Some(kept), missed).await?;
        self.retries.forget_void_leases(lock, group).await
    }

    /// Returns the offsets that the consumer group has to [keep](Self::discard_retries).
    async fn discard_all_retries(
        &self,
        lock: &CopyLock<'_>,
        group: &str,
    ) -> Result<Vec<OffsetCommit>, Error> {
        self.retries.cancel_waiting(lock, group, None).await?;
        let mut kept = Vec::new();
        let state = self.replica.state();
        let mut names = topics_of(&self.replica, group);
        // A heartbeat creates this topic even for consumers that never read it.
        names.extend(
            Some(retry_topic(group)).filter(|name| state.topics.has(name) && !is_shared(state, group, name)),
        );
        for name in names.iter().filter(|name| is_retry_queue_of(group, name)) {
            kept.extend(self.discard_retries(lock, group, name).await?);
        }
        Ok(kept)
    }

    /// Removes a retry queue. If it has other owners, the group only moves to its end. It has to keep the
    /// returned offsets, as they protect its old messages from the others.
    async fn discard_retries(
        &self,
        lock: &CopyLock<'_>,
        group: &str,
        name: &str,
    ) -> Result<Vec<OffsetCommit>, Error> {
        if is_shared(self.replica.state(), group, name) {
            return self.retries.move_to_end(lock, group, name).await;
        }
        self.store_topic_removal(lock, name).await.map(|()| Vec::new())
    }

    /// Stores the removal of a consumer group, and of all its offsets but `kept` if that is given.
    async fn store_group_removal(
        &self,
        leadership: &Leadership,
        name: &str,
        kept: Option<Vec<OffsetCommit>>,
        missed: Option<MissedDeletion>,
    ) -> Result<(), Error> {
        remove_fences(leadership, self.replica.state().fences.of_base(name)).await?;
        // An ordinary consumer group has only its name in common with a lane that this broker group has refused.
        let isolation = match self.replica.state().groups.is_lane(name) {
            true => isolation_after_deletion(&self.replica, name, missed.map(|missed| missed.time_ms))?,
            false => None,
        };
        let is_reserved = missed.is_some_and(|missed| missed.name == LaneName::Reserved);
        let command = match self.replica.state().groups.get(name).filter(|_| is_reserved) {
            Some(lane) => {
                let mut empty = Arc::unwrap_or_clone(lane);
                empty.attributes.remove(LANE_ISOLATED);
                GroupCommand::Put(empty)
            }
            None => GroupCommand::Delete { name: name.to_owned() },
        };
        let mut change = Change::append::<Groups>(isolation, &command)?;
        if let Some(kept) = kept {
            change = change
                .with_command::<Offsets>(&OffsetCommand::ForgetGroup(name.to_owned()))?
                .with_command::<Offsets>(&OffsetCommand::Commit(kept))?;
        }
        if self.replica.state().lanes.lane_set_of(name).is_some_and(|lane_set| lane_set.base == name) {
            change = change
                .with_command::<Lanes>(&LaneCommand::Forget { base: name.to_owned(), before: u64::MAX })?;
        }
        if self.replica.state().unused_groups.has(name) {
            change =
                change.with_command::<UnusedGroups>(&UnusedGroupCommand::Forget(vec![name.to_owned()]))?;
        }
        let mut modes = self.replica.state().request_modes.all();
        modes.retain(|mode| mode.group_and_topic().0 == name);
        for (count, mode) in (1..).zip(modes) {
            let deletion = NamedCommand::Delete { name: mode.name().to_owned() };
            change = if count % MODES_PER_CHANGE_MAX == 0 {
                leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await?;
                Change::new::<RequestModes>(&deletion)?
            } else {
                change.with_command::<RequestModes>(&deletion)?
            };
        }
        leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await.map(drop)
    }

    /// Stores the removal of a topic with its messages and its consumer offsets.
    pub(crate) async fn store_topic_removal(&self, leadership: &Leadership, name: &str) -> Result<(), Error> {
        note_offsets(&self.replica, leadership, name).await?;
        let remembered = remember(&self.replica, &DeletionCommand::Topic)?;
        let change = Change::append::<Removals>(
            self.keep_for_rescue(remembered, name)?,
            &Removal::Topic(name.to_owned()),
        )?;
        let change = with_generation(&self.replica, change, name)?;
        leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await.map(drop)
    }

    /// Lets all present messages of a topic expire. The topic keeps its settings and its offsets go on, so a
    /// running consumer skips none of the later messages.
    pub(crate) async fn empty_topic(&self, name: &str) -> Result<(), Error> {
        let leadership = Leadership::current(&self.replica)?;
        if !self.replica.wait_until_visible().await {
            return Err(NotServing::NotReady.into());
        }
        let below = self.replica.store().dispatched_physical_offset();
        let expiry = ExpiryCommand::Topics(vec![(name.to_owned(), below)]);
        let change = Change::append::<ExpiryOffsets>(self.keep_for_rescue(None, name)?, &expiry)?;
        leadership.write(Entry::Change(Purpose::FreeingSpace, change)).in_time().await.map(drop)
    }

    /// Adds the command with which an archive keeps a topic's messages for a rescue. The next command of the change
    /// has to take all messages from that topic.
    fn keep_for_rescue(&self, change: Option<Change>, topic: &str) -> Result<Option<Change>, Error> {
        let group = self.replica.group();
        if !self.replica.archive().is_expected() || group.feature_level() < CLAIMS_FEATURE_LEVEL {
            return Ok(change);
        }
        let rescue = RescueCommand::Begin { topic: topic.to_owned(), now_ms: group.clock().now_ms() };
        Ok(Some(Change::append::<Rescues>(change, &rescue)?))
    }
}

fn has_table_of_deletions(replica: &Replica) -> bool {
    replica.group().feature_level() >= DELETIONS_FEATURE_LEVEL
}

/// Begins a change with a command of the table of deletions; `None` if the feature level is too low for that table.
fn remember(replica: &Replica, deletion: &DeletionCommand) -> Result<Option<Change>, Error> {
    Ok(has_table_of_deletions(replica).then(|| Change::new::<RecentDeletions>(deletion)).transpose()?)
}

/// Ends the change of a removal with the number of this deletion. The end of the log is higher than all earlier numbers.
fn with_generation(replica: &Replica, removal: Change, name: &str) -> Result<Change, Error> {
    let generation = replica.store().max_physical_offset();
    Ok(if has_table_of_deletions(replica) {
        removal.with_command::<RecentDeletions>(&DeletionCommand::Generation {
            name: name.to_owned(),
            generation,
        })?
    } else {
        removal
            .with_command::<Offsets>(&OffsetCommand::Commit(vec![Note::Generation(generation).about(name)]))?
    })
}

/// Before an upgrade is finished, writes the offsets of a queue that is about to be removed, for the members of an earlier
/// release.
async fn note_offsets(replica: &Replica, leadership: &Leadership, name: &str) -> Result<(), Error> {
    if has_table_of_deletions(replica) {
        return Ok(());
    }
    let offsets = replica.state().offsets.of_topic(name);
    write_offsets(leadership, Note::of_offsets(&offsets).map(|note| note.about(name)).collect()).await
}

/// Writes offsets that prepare a deletion. It gives up on a full disk, because the deletion may be the only way to free it.
async fn write_offsets(leadership: &Leadership, commits: Vec<OffsetCommit>) -> Result<(), Error> {
    for batch in split_into_batches(commits.into_iter()) {
        let entry = Entry::command::<Offsets>(Purpose::FreeingSpace, &OffsetCommand::Commit(batch))?;
        match leadership.write(entry).in_time().await {
            Err(Error::LimitReached(LimitReached::Disk(_))) => break,
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

/// Removes a light queue with its offsets and leases. Its messages stay in their topics.
async fn remove_light_queue(
    mut leadership: Leadership,
    replica: Arc<Replica>,
    offsets: Arc<PendingOffsets>,
    name: String,
) -> Result<(), Error> {
    let mut lock = leadership.lock_copies_and_commits().await;
    offsets.discard_topic(&name);
    note_offsets(&replica, &lock, &name).await?;
    let outcome = remove_children(&mut lock, light_queue_removal(&replica, &name)?).await;
    offsets.discard_topic(&name);
    outcome
}

fn light_queue_removal(replica: &Replica, name: &str) -> Result<Change, Error> {
    let store = replica.store();
    let segment_start = store.log().segment_start(store.dispatched_physical_offset());
    let remembered =
        remember(replica, &DeletionCommand::LightQueue { name: name.to_owned(), segment_start })?;
    let removal = Change::append::<Removals>(remembered, &Removal::LightQueue(name.to_owned()))?;
    with_generation(replica, removal, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blank_and_system_topics_cannot_be_deleted() {
        let refusal = |name| TopicDeletion::new(name).err();
        assert_eq!(refusal(" "), Some(MetadataError::BlankTopic.into()));
        assert_eq!(refusal("TBW102"), Some(MetadataError::SystemTopic("TBW102".to_owned()).into()));
        assert_eq!(refusal("%LMQ%$Orders$customer-1"), Some(MetadataError::LiteTopicDeletion.into()));
        assert_eq!(refusal("%LMQ%device-1"), None);
    }
}
