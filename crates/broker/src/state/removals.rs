//! Commands that remove entries of several tables at once. This table has no content of its own.

use std::sync::Arc;

use raftmq_raft::{FIRST_LEVEL, FeatureLevel, Table, commands};
use raftmq_store::{ChildRemoval, StoreError, TopicChange};
use serde::{Deserialize, Serialize};

use super::archived::Archived;
use super::child_offsets::CHILDREN_FEATURE_LEVEL;
use super::locks::Locks;
use super::named::{Named, NamedCommand};
use super::offsets::Offsets;
use super::past_barriers::PastBarriers;
use super::pops::Pops;
use super::recent_deletions::RecentDeletions;
use super::spreads::Spreads;
use super::topics::Topics;

/// A command that removes entries from several tables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Removal {
    /// Removes a topic with its configuration, messages, committed offsets, leases and queue locks. A new topic of
    /// the same name starts empty.
    Topic(String),
    /// Removes the messages of lite topics below these ends, by queue id, and each that has no others.
    LiteTopics { parent: String, ends: Vec<(u32, u64)> },
    /// Removes a light queue with its offsets and leases.
    LightQueue(String),
    /// Removes a group's leases in the lite topics of a parent. Their messages stay unconsumed.
    LiteLeases { group: String, parent: String },
}

/// A table without content of its own, whose commands remove entries from other tables.
#[derive(Debug)]
pub struct Removals {
    topics: Arc<Topics>,
    offsets: Arc<Offsets>,
    locks: Arc<Locks>,
    pops: Arc<Pops>,
    archived: Arc<Archived>,
    spreads: Arc<Spreads>,
    past_barriers: Arc<PastBarriers>,
    pub recent: Arc<RecentDeletions>,
}

impl Removals {
    /// Creates the table of removals, which changes these other tables.
    pub fn new(
        topics: Arc<Topics>,
        offsets: Arc<Offsets>,
        locks: Arc<Locks>,
        pops: Arc<Pops>,
        archived: Arc<Archived>,
        spreads: Arc<Spreads>,
        past_barriers: Arc<PastBarriers>,
    ) -> Self {
        Self {
            recent: offsets.deletions.clone(),
            topics,
            offsets,
            locks,
            pops,
            archived,
            spreads,
            past_barriers,
        }
    }

    fn forget_consumers_of(&self, topic: &str) {
        self.recent.record(topic, self.offsets.of_topic(topic));
        self.offsets.forget_topic(topic);
        self.locks.forget_topic(topic);
        self.pops.forget_topic(topic);
    }
}

impl Table for Removals {
    const ID: u8 = 6;
    const NAME: &'static str = "removals";
    const IMAGE_VERSION: u8 = 1;
    type Command = Removal;
    type Outcome = ();
    type Image = ();

    fn level(removal: &Removal) -> FeatureLevel {
        if matches!(removal, Removal::Topic(_)) { FIRST_LEVEL } else { CHILDREN_FEATURE_LEVEL }
    }

    fn apply(&self, command: Removal) -> Result<(), StoreError> {
        match command {
            Removal::Topic(topic) => {
                self.topics.remove(&topic);
                // Any removal would give the table an image, which an earlier release cannot read.
                if self.spreads.has(&topic) {
                    self.spreads.remove(&topic);
                }
                self.past_barriers
                    .of_topic(&topic)
                    .iter()
                    .for_each(|past| self.past_barriers.remove(past.name()));
                self.archived.catalog.forget_topic(&topic);
                self.forget_consumers_of(&topic);
            }
            Removal::LiteTopics { parent, ends } => self.pops.forget_children(&parent, &ends),
            Removal::LightQueue(name) => self.forget_consumers_of(&name),
            Removal::LiteLeases { group, parent } => self.pops.forget_lite_leases(&group, &parent),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        false
    }

    fn capture_image(&self) -> impl FnOnce() + Send + Sync + 'static {
        || ()
    }

    fn restore(&self, (): ()) -> Result<(), StoreError> {
        Ok(())
    }
}

/// Returns the removals of children in a change, for their view.
pub(super) fn of_children(change: &[u8]) -> Vec<ChildRemoval> {
    let of_child = |removal: Removal| match removal {
        Removal::Topic(_) | Removal::LiteLeases { .. } => None,
        Removal::LiteTopics { parent, ends } => Some(ChildRemoval::Below { parent, ends }),
        Removal::LightQueue(name) => Some(ChildRemoval::Named(name)),
    };
    commands(change).filter_map(|command| of_child(command.decode_as::<Removals>()?)).collect()
}

/// Reports the topics that a change creates or removes. *Invariant 1* of ARCHITECTURE.md: the queue offsets of later messages
/// depend on these events, so all members have to derive the same events from the log.
pub(super) fn topic_changes(change: &[u8], report: &mut dyn FnMut(TopicChange<'_>)) {
    for command in commands(change) {
        match command.decode_as::<Topics>() {
            Some(NamedCommand::Put(topic) | NamedCommand::Add { value: topic, .. }) => {
                report(TopicChange::Created(&topic.name));
            }
            // This command would remove only the topic's configuration. Nothing proposes it for topics.
            Some(NamedCommand::Delete { .. }) => {}
            None => {
                if let Some(Removal::Topic(topic)) = command.decode_as::<Removals>() {
                    report(TopicChange::Dropped(&topic));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::{GroupCommand, Groups, OffsetCommand, OffsetCommit, State, SubscriptionGroup, Topic};
    use raftmq_raft::Change;

    /// Returns the topics that `topic_changes` reports, each with true if it was created and false if it was removed.
    fn topic_changes_of(change: &Change) -> Vec<(bool, String)> {
        let mut reported = Vec::new();
        topic_changes(change.as_bytes(), &mut |change| {
            reported.push(match change {
                TopicChange::Created(topic) => (true, topic.to_owned()),
                TopicChange::Dropped(topic) => (false, topic.to_owned()),
            });
        });
        reported
    }

    #[test]
    fn topic_changes_are_reported_in_order() {
        let put = |name: &str| NamedCommand::Put(Topic::new(name, 1, 6));
        let add = NamedCommand::Add { value: Topic::new("b", 1, 6), max: 9 };
        let delete = NamedCommand::Delete { name: "a".into() };
        let group = GroupCommand::Put(SubscriptionGroup::new("g"));
        let change = Change::new::<Topics>(&put("a"))
            .and_then(|change| change.with_command::<Removals>(&Removal::Topic("a".into())))
            .and_then(|change| change.with_command::<Topics>(&delete))
            .and_then(|change| change.with_command::<Groups>(&group))
            .and_then(|change| change.with_command::<Offsets>(&OffsetCommand::ForgetGroup("c".into())))
            .and_then(|change| change.with_command::<Topics>(&add))
            .unwrap();
        let named = |is_made, name: &str| (is_made, name.to_owned());
        assert_eq!(topic_changes_of(&change), [named(true, "a"), named(false, "a"), named(true, "b")]);
        // A truncated change must not cause a panic, and a malformed command must not be reported.
        let bytes = change.as_bytes();
        for end in 0..bytes.len() {
            topic_changes(&bytes[..end], &mut |_| ());
        }
        topic_changes(&[2, Removals::ID, 9, 0, 0, 0, 77], &mut |change| panic!("{change:?}"));
    }

    #[test]
    fn removed_topic_takes_its_offsets_and_locks_along() {
        let state = State::default();
        let tables = state.tables();
        let apply = |change: Change| drop(tables.apply(change.as_bytes(), false).unwrap());
        for topic in ["a", "b"] {
            apply(Change::new::<Topics>(&NamedCommand::Put(Topic::new(topic, 1, 6))).unwrap());
            let commits =
                |offset| vec![OffsetCommit { group: "g".into(), topic: topic.into(), queue_id: 0, offset }];
            apply(Change::new::<Offsets>(&OffsetCommand::Commit(commits(5))).unwrap());
            apply(Change::new::<Offsets>(&OffsetCommand::Reset(commits(3))).unwrap());
            let (group, client_id) = (format!("of {topic}"), "c".to_owned());
            let queues = vec![(topic.to_owned(), 0)];
            let locks =
                crate::state::QueueLockRequest { group, client_id, queues, now_ms: 9, lease_ms: 60_000 };
            apply(Change::new::<Locks>(&locks).unwrap());
        }
        apply(Change::new::<Removals>(&Removal::Topic("a".into())).unwrap());
        apply(Change::new::<Removals>(&Removal::Topic("never there".into())).unwrap());
        for (topic, is_there) in [("a", false), ("b", true)] {
            assert_eq!(state.topics.has(topic), is_there);
            assert_eq!(state.offsets.get("g", topic, 0).is_some(), is_there);
            assert_eq!(state.offsets.pending_reset("g", topic, 0).is_some(), is_there);
            assert_eq!(state.locks.of_group(&format!("of {topic}")).len(), usize::from(is_there));
        }
        assert_eq!(state.locks.count(), 1);
    }
}
