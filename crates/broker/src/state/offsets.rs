//! The table of consumer offsets, and of offset resets that consumers have not applied yet.
//!
//! An operator *resets* an offset to make a consumer group continue elsewhere. A consumer *applies* the reset by pulling
//! from the new offset; until then the reset is *pending*.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::RwLock;
use raftmq_message::child::is_light_queue;
use raftmq_raft::{FIRST_LEVEL, FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

use super::applied_reset::AppliedReset;
use super::by_queue::QueueMap;
use super::bypasses::BaseTopic;
use super::child_offsets::{ChildOffsets, is_child};
use super::deferred::{DEPLOYMENT_FEATURE_LEVEL, Deferred};
use super::offset_commit::OffsetCommit;
use super::recent_deletions::{OffsetsByGroup, RESTORE, RecentDeletions};
use super::skips::Skips;
use super::topics::Topics;
use super::unfinished_upgrade::{Note, deletions_in, notes_of};

/// A reset of a consumer offset that no consumer has applied yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingReset {
    /// Queue offset at which the group has to continue.
    pub offset: u64,
    /// The sequence number of the [`OffsetCommand::Reset`] that made this reset, starting at 1. It tells successive resets of a
    /// queue apart.
    pub number: u64,
}

/// A command that changes consumer offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OffsetCommand {
    /// Sets consumer offsets. If a queue occurs twice, the later offset applies.
    Commit(Vec<OffsetCommit>),
    /// Sets consumer offsets and makes the group's next pull from each queue continue there. Until then,
    /// offsets that running consumers commit for these queues are ignored.
    Reset(Vec<OffsetCommit>),
    /// Ends resets that consumers have applied. A queue that was reset again in the meantime stays pending.
    ClearResets(Vec<AppliedReset>),
    /// Removes all offsets of a deleted group.
    ForgetGroup(String),
    /// Removes the offsets that one group has in one topic.
    ForgetTopic { group: String, topic: String },
}

impl OffsetCommand {
    /// Returns the command which says that all messages from a physical offset on were lost. It suits a log of any release.
    pub fn restored_at(log_end: u64) -> Self {
        Self::Commit(vec![Note::Generation(log_end).about(RESTORE)])
    }
}

/// The offsets of all consumer groups.
#[derive(Debug)]
pub struct Offsets {
    topics: Arc<Topics>,
    committed: RwLock<QueueMap<u64>>,
    names_version: AtomicU64,
    /// `get` finds these too, but no list has them.
    pub children: Arc<ChildOffsets>,
    /// Until an upgrade is finished, the commands and the image of this table carry the deletions.
    pub(super) deletions: Arc<RecentDeletions>,
    /// Deferred messages are deleted together with the offsets of their topic or their group.
    pub(super) deferred: Arc<Deferred>,
    /// So are the skipped ranges.
    pub(crate) skips: Arc<Skips>,
    resets: RwLock<PendingResets>,
    /// Number of pending resets. It lets readers skip the lock when there are none.
    reset_count: AtomicUsize,
}

/// Resets of consumer offsets that no pull has applied yet.
#[derive(Clone, Debug, Default)]
struct PendingResets {
    pending: QueueMap<PendingReset>,
    /// The number of [`OffsetCommand::Reset`] commands applied so far, and thus the sequence number of the latest.
    count: u64,
}

/// The consumer offsets and pending resets as written into checkpoints, sorted by group, topic and queue. The notes about
/// deletions follow the offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetsImage {
    committed: Vec<OffsetCommit>,
    /// Pending resets with their numbers.
    resets: Vec<(OffsetCommit, u64)>,
    reset_count: u64,
}

impl Offsets {
    /// Creates an empty table. It keeps offsets only for light queues and the topics in `topics`.
    pub fn new(topics: Arc<Topics>) -> Self {
        Self {
            deferred: Arc::new(Deferred::new(topics.clone())),
            topics,
            committed: RwLock::default(),
            names_version: AtomicU64::new(0),
            children: Arc::default(),
            skips: Arc::default(),
            deletions: Arc::default(),
            resets: RwLock::default(),
            reset_count: AtomicUsize::new(0),
        }
    }

    /// Returns the offset that `group` has committed for a queue.
    pub fn get(&self, group: &str, topic: &str, queue_id: u32) -> Option<u64> {
        if is_child(queue_id) {
            return self.children.get(group, topic, queue_id);
        }
        self.committed.read().get(group, topic, queue_id).copied()
    }

    /// Returns true if a group has an offset in some queue of a topic.
    pub fn has_begun(&self, group: &str, topic: &str) -> bool {
        self.committed.read().has_topic(group, topic)
    }

    /// Returns a number that changes whenever a group begins a topic or loses its offsets there.
    pub(crate) fn names_version(&self) -> u64 {
        self.names_version.load(Ordering::Acquire)
    }

    fn change_names(&self, change: impl FnOnce(&mut QueueMap<u64>)) {
        change(&mut self.committed.write());
        self.names_version.fetch_add(1, Ordering::Release);
    }

    fn insert(&self, committed: &mut QueueMap<u64>, group: &str, topic: &str, queue_id: u32, offset: u64) {
        if !committed.has_topic(group, topic) {
            self.names_version.fetch_add(1, Ordering::Release);
        }
        committed.insert(group, topic, queue_id, offset);
    }

    /// Returns the groups that have an offset, in no particular order.
    pub(crate) fn groups(&self) -> Vec<String> {
        self.committed.read().groups().cloned().collect()
    }

    /// Returns all offsets that `group` has committed, sorted by topic and queue.
    pub fn of_group(&self, group: &str) -> Vec<OffsetCommit> {
        let committed = self.committed.read();
        let of_group = committed.values_of_group(group).into_iter();
        of_group.map(|(topic, queue_id, offset)| commit(group, topic, queue_id, *offset)).collect()
    }

    /// Returns the offsets that `group` has committed in one topic, by queue id.
    pub(crate) fn in_topic(&self, group: &str, topic: &str) -> Option<BTreeMap<u32, u64>> {
        self.committed.read().of_topic(group, topic).cloned()
    }

    /// Calls `visit` with each group and topic, and the committed offsets by queue id. It works on a copy, so commits do not wait.
    pub fn for_each_topic(&self, mut visit: impl FnMut(&str, &str, &BTreeMap<u32, u64>)) {
        let committed = self.committed.read().clone();
        committed.by_topic().for_each(|(group, topic, offsets)| visit(group, topic, offsets));
    }

    /// Calls `visit` with the names of each group and topic. Commits wait meanwhile, so `visit` has to be quick.
    pub(crate) fn for_each_name(&self, mut visit: impl FnMut(&str, &str)) {
        self.committed.read().by_topic().for_each(|(group, topic, _)| visit(group, topic));
    }

    /// Returns the groups that have committed an offset for `topic`.
    pub fn groups_with_offsets(&self, topic: &str) -> Vec<String> {
        self.committed.read().groups_with(topic).map(str::to_owned).collect()
    }

    pub(crate) fn of_topic(&self, topic: &str) -> OffsetsByGroup {
        let committed = self.committed.read();
        let with_offsets = |group: &str| Some((group.to_owned(), committed.of_topic(group, topic)?.clone()));
        committed.groups_with(topic).filter_map(with_offsets).collect()
    }

    /// Returns the number of committed offsets of all groups.
    pub fn count(&self) -> usize {
        self.committed.read().len()
    }

    /// Returns the pending reset of `group` in a queue, if an operator has reset the offset and no pull has applied the
    /// reset.
    pub fn pending_reset(&self, group: &str, topic: &str, queue_id: u32) -> Option<PendingReset> {
        if self.reset_count.load(Ordering::Acquire) == 0 {
            return None;
        }
        self.resets.read().pending.get(group, topic, queue_id).copied()
    }

    /// Returns the consumer groups that have a pending reset.
    pub fn groups_with_resets(&self) -> Vec<String> {
        self.resets.read().pending.groups().cloned().collect()
    }

    /// Returns a group's pending resets with their topics and queue ids, sorted by these.
    pub fn pending_resets(&self, group: &str) -> Vec<(String, u32, PendingReset)> {
        let resets = self.resets.read();
        let of_group = resets.pending.values_of_group(group).into_iter();
        of_group.map(|(topic, queue_id, reset)| (topic.to_owned(), queue_id, *reset)).collect()
    }

    /// Stores the offsets, except those of deleted topics and of queues with a pending reset.
    pub(super) fn commit(&self, commits: &[OffsetCommit]) {
        let mut committed = self.committed.write();
        for commit in commits.iter().filter(|commit| self.has_topic(commit)) {
            if self.pending_reset(&commit.group, &commit.topic, commit.queue_id).is_none() {
                self.insert(&mut committed, &commit.group, &commit.topic, commit.queue_id, commit.offset);
            }
        }
    }

    fn apply_notes(&self, notes: &[OffsetCommit]) {
        for (name, note) in notes.iter().filter_map(Note::read) {
            match note {
                Note::Generation(generation) => self.deletions.set_generation(name, generation),
                Note::Mark(mark) => self.deletions.add_marks(name, &[mark]),
                // The removal itself tells this release the offsets.
                Note::Offset { .. } | Note::Unwatched(_) => {}
            }
        }
    }

    /// Returns false if the topic was deleted while the commit was in flight. Such a commit is dropped, because otherwise a
    /// new topic of that name would start with the old offset.
    fn has_topic(&self, commit: &OffsetCommit) -> bool {
        self.keeps_offsets_of(&commit.topic)
    }

    /// A light queue has offsets even before its first message.
    fn keeps_offsets_of(&self, topic: &str) -> bool {
        self.topics.has(topic) || is_light_queue(topic)
    }

    /// Sets the consumer offsets and records each as a pending reset, which blocks commits for its queue until it is cleared.
    fn reset(&self, commits: &[OffsetCommit]) {
        self.deferred.bypasses.note_resets(commits);
        self.change_resets(|resets| {
            resets.count += 1;
            // Remove earlier pending resets of these queues first, because `commit` skips a queue that has one.
            for OffsetCommit { group, topic, queue_id, .. } in commits {
                resets.pending.remove_value_if(group, topic, *queue_id, |_| true);
            }
        });
        self.commit(commits);
        self.change_resets(|resets| {
            for commit in commits.iter().filter(|commit| self.has_topic(commit)) {
                let reset = PendingReset { offset: commit.offset, number: resets.count };
                resets.pending.insert(&commit.group, &commit.topic, commit.queue_id, reset);
            }
        });
    }

    /// Removes the pending resets that consumers have applied. A newer reset of the same queue is kept.
    fn clear_resets(&self, applied: &[AppliedReset]) {
        self.change_resets(|resets| {
            for AppliedReset { group, topic, queue_id, number } in applied {
                resets.pending.remove_value_if(group, topic, *queue_id, |pending| pending.number == *number);
            }
        });
    }

    /// Stores an offset, unless its topic has been deleted.
    pub(super) fn set(&self, group: &str, topic: &str, queue_id: u32, offset: u64) {
        if !self.keeps_offsets_of(topic) {
            return;
        }
        if is_child(queue_id) {
            self.children.set(group, topic, queue_id, offset);
        } else {
            self.insert(&mut self.committed.write(), group, topic, queue_id, offset);
        }
    }

    /// Removes a queue's pending reset, and returns true if there was one.
    pub(super) fn end_reset(&self, group: &str, topic: &str, queue_id: u32) -> bool {
        let is_pending = self.pending_reset(group, topic, queue_id).is_some();
        if is_pending {
            self.change_resets(|resets| resets.pending.remove_value_if(group, topic, queue_id, |_| true));
        }
        is_pending
    }

    pub(super) fn forget_topic(&self, topic: &str) {
        self.change_names(|committed| committed.remove_topic(topic));
        self.children.forget_topic(topic);
        self.deferred.forget_topic(topic);
        self.skips.forget_topic(topic);
        self.change_resets(|resets| resets.pending.remove_topic(topic));
    }

    /// Modifies the pending resets and keeps `reset_count` up to date.
    fn change_resets(&self, change: impl FnOnce(&mut PendingResets)) {
        let mut resets = self.resets.write();
        change(&mut resets);
        self.reset_count.store(resets.pending.len(), Ordering::Release);
    }
}

fn commit(group: &str, topic: &str, queue_id: u32, offset: u64) -> OffsetCommit {
    OffsetCommit { group: group.to_owned(), topic: topic.to_owned(), queue_id, offset }
}

impl Table for Offsets {
    const ID: u8 = 3;
    const NAME: &'static str = "offsets";
    const IMAGE_VERSION: u8 = 1;
    type Command = OffsetCommand;
    type Outcome = ();
    type Image = OffsetsImage;

    fn level(command: &OffsetCommand) -> FeatureLevel {
        if matches!(command, OffsetCommand::ForgetTopic { .. }) {
            DEPLOYMENT_FEATURE_LEVEL
        } else {
            FIRST_LEVEL
        }
    }

    fn apply(&self, command: OffsetCommand) -> Result<(), StoreError> {
        match command {
            OffsetCommand::Commit(notes) if notes.first().and_then(Note::read).is_some() => {
                self.apply_notes(&notes)
            }
            OffsetCommand::Commit(commits) => self.commit(&commits),
            OffsetCommand::Reset(resets) => self.reset(&resets),
            OffsetCommand::ClearResets(applied) => self.clear_resets(&applied),
            OffsetCommand::ForgetGroup(group) => {
                self.change_names(|committed| committed.remove_group(&group));
                self.children.forget_group(&group);
                self.deferred.forget_group(&group);
                self.skips.forget_group(&group);
                self.change_resets(|resets| resets.pending.remove_group(&group));
            }
            OffsetCommand::ForgetTopic { group, topic } => {
                self.change_names(|committed| committed.remove_topic_of_group(&group, &topic));
                self.deferred.bypasses.forget(&BaseTopic::new(&group, &topic));
                self.change_resets(|resets| resets.pending.remove_topic_of_group(&group, &topic));
            }
        }
        Ok(())
    }

    /// Takes a cheap snapshot. The returned function builds the checkpoint data from it, which takes a second for a million
    /// offsets.
    fn capture_image(&self) -> impl FnOnce() -> OffsetsImage + Send + Sync + 'static {
        let committed = self.committed.read().clone();
        let resets = self.resets.read().clone();
        let deletions = self.deletions.capture_for_notes();
        move || OffsetsImage {
            committed: committed
                .all()
                .map(|(group, topic, queue_id, offset)| commit(group, topic, queue_id, *offset))
                .chain(deletions().iter().flat_map(notes_of))
                .collect(),
            resets: resets
                .pending
                .all()
                .map(|(group, topic, queue_id, reset)| {
                    (commit(group, topic, queue_id, reset.offset), reset.number)
                })
                .collect(),
            reset_count: resets.count,
        }
    }

    fn restore(&self, image: OffsetsImage) -> Result<(), StoreError> {
        let mut committed = QueueMap::default();
        let of_consumers = image.committed.iter().filter(|commit| Note::read(commit).is_none());
        for OffsetCommit { group, topic, queue_id, offset } in of_consumers {
            committed.insert(group, topic, *queue_id, *offset);
        }
        self.change_names(|old| *old = committed);
        let mut pending = QueueMap::default();
        for (OffsetCommit { group, topic, queue_id, offset }, number) in image.resets {
            pending.insert(&group, &topic, queue_id, PendingReset { offset, number });
        }
        self.change_resets(|resets| *resets = PendingResets { pending, count: image.reset_count });
        self.deletions.restore_from_notes(deletions_in(&image.committed));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::topics::{Topic, TopicCommand};

    fn table() -> Offsets {
        let topics = Arc::<Topics>::default();
        topics.apply(TopicCommand::Put(Topic::new("t", 4, 6))).unwrap();
        Offsets::new(topics)
    }

    fn commit_at(offset: u64) -> Vec<OffsetCommit> {
        vec![commit("g", "t", 1, offset)]
    }

    /// Returns the test queue's committed offset and the offset of its pending reset.
    fn offset_and_reset(table: &Offsets) -> (Option<u64>, Option<u64>) {
        (table.get("g", "t", 1), table.pending_reset("g", "t", 1).map(|reset| reset.offset))
    }

    #[test]
    fn reset_blocks_commits_until_it_is_applied() {
        let table = table();
        let apply = |command| table.apply(command).unwrap();
        let clear = |number| {
            let (group, topic) = ("g".to_owned(), "t".to_owned());
            OffsetCommand::ClearResets(vec![AppliedReset { group, topic, queue_id: 1, number }])
        };
        apply(OffsetCommand::Commit(commit_at(50)));
        assert_eq!(offset_and_reset(&table), (Some(50), None));
        apply(OffsetCommand::Reset(commit_at(10)));
        apply(OffsetCommand::Commit(commit_at(60)));
        assert_eq!(offset_and_reset(&table), (Some(10), Some(10)));
        apply(OffsetCommand::Reset(commit_at(10)));
        apply(clear(1));
        assert_eq!(
            offset_and_reset(&table),
            (Some(10), Some(10)),
            "clear of the first only, if to the same offset"
        );
        apply(clear(2));
        apply(OffsetCommand::Commit(commit_at(21)));
        assert_eq!(offset_and_reset(&table), (Some(21), None));
        apply(OffsetCommand::Reset(commit_at(5)));
        table.forget_topic("t");
        assert_eq!(offset_and_reset(&table), (None, None));
        let restored = self::table();
        restored.restore(table.capture_image()()).unwrap();
        restored.apply(OffsetCommand::Reset(commit_at(5))).unwrap();
        let next = restored.pending_reset("g", "t", 1);
        assert_eq!(next, Some(PendingReset { offset: 5, number: 4 }), "numbers are never used again");
    }

    #[test]
    fn offsets_of_a_missing_topic_are_discarded() {
        let table = table();
        let lost = vec![commit("g", "gone", 0, 7)];
        table.apply(OffsetCommand::Commit(lost.clone())).unwrap();
        table.apply(OffsetCommand::Reset(lost)).unwrap();
        assert_eq!((table.get("g", "gone", 0), table.pending_reset("g", "gone", 0)), (None, None));
        assert_eq!((table.count(), table.groups_with_offsets("gone").len()), (0, 0));
    }

    #[test]
    fn image_is_a_snapshot_and_restores_everything() {
        let table = table();
        table.apply(OffsetCommand::Commit(commit_at(1))).unwrap();
        table.apply(OffsetCommand::Reset(vec![commit("h", "t", 2, 2)])).unwrap();
        let frozen = table.capture_image();
        table.apply(OffsetCommand::Reset(commit_at(3))).unwrap();
        table.apply(OffsetCommand::ForgetGroup("h".into())).unwrap();
        assert_eq!((table.get("h", "t", 2), table.pending_reset("h", "t", 2)), (None, None));
        let image = frozen();
        assert_eq!(image.committed, [commit_at(1).remove(0), commit("h", "t", 2, 2)]);
        assert_eq!((&image.resets[..], image.reset_count), (&[(commit("h", "t", 2, 2), 1)][..], 1));
        let restored = self::table();
        restored.restore(image.clone()).unwrap();
        assert_eq!(restored.capture_image()(), image);
        assert_eq!((offset_and_reset(&restored), restored.count()), ((Some(1), None), 2));
        assert_eq!(restored.pending_reset("h", "t", 2), Some(PendingReset { offset: 2, number: 1 }));
        assert_eq!(restored.of_group("h"), [commit("h", "t", 2, 2)]);
    }
}
