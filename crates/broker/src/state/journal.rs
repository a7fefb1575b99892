//! The table with the *journal* of a cluster: the changes of users, settings, topics and consumer groups that apply to all
//! broker groups, in their order. One broker group of a cluster has the entries. Every broker group records up to which
//! revision it has followed them. The operators' service defines the texts, and the broker only stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use parking_lot::RwLock;
use raftmq_raft::{FeatureLevel, Table};
use raftmq_store::StoreError;
use serde::{Deserialize, Serialize};

/// Beyond this number, the oldest entries are dropped, unless they are [`JournalEntry::is_kept`]. It is twice the default
/// limits of topics and consumer groups together.
const ENTRIES_MAX: usize = 180_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// The time of the change in ms. Each entry has a higher revision than the one before it.
    pub revision: u64,
    /// The user, setting, topic or consumer group that is changed.
    pub subject: String,
    /// The values that the change sets; `None` if it determines the whole subject. An entry replaces the earlier entries
    /// of its subject that set no other values.
    pub fields: Option<BTreeSet<String>>,
    /// True if the entry must stay until another one replaces it, as a revocation must.
    pub is_kept: bool,
    pub text: String,
}

impl JournalEntry {
    fn replaces(&self, earlier: &Self) -> bool {
        let is_covered =
            |own: &BTreeSet<String>| earlier.fields.as_ref().is_some_and(|fields| fields.is_subset(own));
        self.fields.as_ref().is_none_or(is_covered)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JournalCommand {
    /// Announces a change before it is made, so that the next leader can complete it.
    Announce(JournalEntry),
    /// Enters the announced change with this revision, which this broker group has made.
    Confirm(u64),
    /// Drops the announced change with this revision, which has turned out to be invalid.
    Withdraw(u64),
    /// This broker group has made the changes of another one's journal up to this revision.
    Follow(u64),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalImage {
    followed: u64,
    announced: Option<JournalEntry>,
    entries: Vec<JournalEntry>,
}

#[derive(Debug, Default)]
struct Content {
    followed: u64,
    announced: Option<JournalEntry>,
    entries: BTreeMap<u64, Arc<JournalEntry>>,
    by_subject: BTreeSet<(String, u64)>,
    /// The revisions of the entries that the limit may drop.
    droppable: BTreeSet<u64>,
}

impl Content {
    fn insert(&mut self, entry: JournalEntry) {
        self.by_subject.insert((entry.subject.clone(), entry.revision));
        self.droppable.extend((!entry.is_kept).then_some(entry.revision));
        self.entries.insert(entry.revision, Arc::new(entry));
    }

    fn remove(&mut self, revision: u64) {
        if let Some(entry) = self.entries.remove(&revision) {
            self.by_subject.remove(&(entry.subject.clone(), revision));
            self.droppable.remove(&revision);
        }
    }

    fn confirm(&mut self, entry: JournalEntry) {
        let of_subject =
            self.by_subject.range((entry.subject.clone(), 0)..=(entry.subject.clone(), u64::MAX));
        let earlier = of_subject.filter_map(|(_, revision)| self.entries.get(revision));
        let replaced: Vec<_> =
            earlier.filter(|earlier| entry.replaces(earlier)).map(|earlier| earlier.revision).collect();
        replaced.into_iter().for_each(|revision| self.remove(revision));
        if self.entries.len() >= ENTRIES_MAX
            && let Some(oldest) = self.droppable.first().copied()
        {
            self.remove(oldest);
        }
        self.followed = self.followed.max(entry.revision);
        self.insert(entry);
    }
}

#[derive(Debug, Default)]
pub struct Journal(RwLock<Content>);

impl Journal {
    pub const FEATURE_LEVEL: FeatureLevel = 9;

    pub(crate) fn count(&self) -> usize {
        self.0.read().entries.len()
    }

    /// Returns the number of entries that are [`JournalEntry::is_kept`].
    pub(crate) fn kept_count(&self) -> usize {
        let content = self.0.read();
        content.entries.len() - content.droppable.len()
    }

    /// Returns the revision up to which this broker group has made the changes; 0 if it has made none.
    pub fn followed(&self) -> u64 {
        self.0.read().followed
    }

    /// Returns the change that was announced, but neither confirmed nor withdrawn.
    pub fn announced(&self) -> Option<JournalEntry> {
        self.0.read().announced.clone()
    }

    pub fn first_after(&self, revision: u64) -> Option<Arc<JournalEntry>> {
        let content = self.0.read();
        content
            .entries
            .range((Bound::Excluded(revision), Bound::Unbounded))
            .next()
            .map(|(_, entry)| entry.clone())
    }

    /// Returns the entries after a revision that are [`JournalEntry::is_kept`].
    pub fn kept_after(&self, revision: u64) -> Vec<Arc<JournalEntry>> {
        let content = self.0.read();
        let later = content.entries.range((Bound::Excluded(revision), Bound::Unbounded));
        later.map(|(_, entry)| entry).filter(|entry| entry.is_kept).cloned().collect()
    }

    /// Returns the entries whose subjects begin with `prefix`.
    pub fn with_prefix(&self, prefix: &str) -> Vec<Arc<JournalEntry>> {
        let content = self.0.read();
        let matching = content.by_subject.range((prefix.to_owned(), 0)..);
        let matching = matching.take_while(|(subject, _)| subject.starts_with(prefix));
        matching.filter_map(|(_, revision)| content.entries.get(revision).cloned()).collect()
    }
}

impl Table for Journal {
    const ID: u8 = 26;
    const NAME: &'static str = "journal";
    const IMAGE_VERSION: u8 = 1;
    type Command = JournalCommand;
    type Outcome = ();
    type Image = JournalImage;

    fn level(_: &JournalCommand) -> FeatureLevel {
        Self::FEATURE_LEVEL
    }

    fn apply(&self, command: JournalCommand) -> Result<(), StoreError> {
        let mut content = self.0.write();
        match command {
            JournalCommand::Announce(entry) => content.announced = Some(entry),
            JournalCommand::Confirm(revision) => {
                if let Some(entry) = content.announced.take_if(|entry| entry.revision == revision) {
                    content.confirm(entry);
                }
            }
            JournalCommand::Withdraw(revision) => {
                drop(content.announced.take_if(|entry| entry.revision == revision))
            }
            JournalCommand::Follow(revision) => content.followed = content.followed.max(revision),
        }
        Ok(())
    }

    fn has_image(&self) -> bool {
        let content = self.0.read();
        content.followed > 0 || content.announced.is_some()
    }

    fn capture_image(&self) -> impl FnOnce() -> JournalImage + Send + Sync + 'static {
        let content = self.0.read();
        let followed = content.followed;
        let announced = content.announced.clone();
        let entries: Vec<_> = content.entries.values().cloned().collect();
        move || JournalImage {
            followed,
            announced,
            entries: entries.into_iter().map(Arc::unwrap_or_clone).collect(),
        }
    }

    fn restore(&self, image: JournalImage) -> Result<(), StoreError> {
        let mut content =
            Content { followed: image.followed, announced: image.announced, ..Content::default() };
        image.entries.into_iter().for_each(|entry| content.insert(entry));
        *self.0.write() = content;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn enter(journal: &Journal, subject: &str, fields: Option<&[&str]>) {
        let revision = journal.followed() + 1;
        let fields = fields.map(|fields| fields.iter().map(|field| (*field).to_owned()).collect());
        let entry =
            JournalEntry { revision, subject: subject.into(), fields, is_kept: false, text: String::new() };
        journal.apply(JournalCommand::Announce(entry)).unwrap();
        journal.apply(JournalCommand::Confirm(revision)).unwrap();
    }

    fn revisions(journal: &Journal) -> Vec<u64> {
        let next = |after: &u64| Some(journal.first_after(*after)?.revision);
        std::iter::successors(next(&0), next).collect()
    }

    #[test]
    fn entry_replaces_the_earlier_ones_that_set_no_other_values() {
        let journal = Journal::default();
        enter(&journal, "topic/a", None);
        enter(&journal, "topic/ab", Some(&["order"]));
        enter(&journal, "topic/a", Some(&["order"]));
        enter(&journal, "topic/a", Some(&["order", "queues"]));
        enter(&journal, "topic/a", Some(&["order"]));
        assert_eq!(revisions(&journal), [1, 2, 4, 5]);
        let restored = Journal::default();
        restored.restore(journal.capture_image()()).unwrap();
        enter(&restored, "topic/a", None);
        assert_eq!(revisions(&restored), [2, 6]);
    }
}
