//! A table of named entries with a count of its changes: the common part of the tables of topics,
//! subscription groups, and settings.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{RwLock, RwLockWriteGuard};
use raftmq_raft::{FIRST_LEVEL, FeatureLevel, Table};
use raftmq_store::StoreError;
use raftmq_world::hash::HashMap;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::sparse_map::shrink_if_sparse;

/// An entry that is identified by its name.
pub trait Named: Clone + Debug + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Number that identifies the table in log entries and checkpoints.
    const TABLE_ID: u8;
    /// Plural noun for the entries, used as the table's name.
    const TABLE_NAME: &'static str;
    /// A change with this many of the largest entries fits the smallest segment.
    const PER_CHANGE_MAX: usize = 32;
    /// The feature level (version of the log's format) that all members must support before the table can be used.
    const FEATURE_LEVEL: FeatureLevel = FIRST_LEVEL;

    /// Returns the entry's name.
    fn name(&self) -> &str;

    /// Completes an entry that needs the physical offset of the command which puts it into the table.
    fn place_at(&mut self, _physical_offset: u64) {}
}

/// A command that changes a table of named entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamedCommand<T> {
    /// Creates or replaces an entry.
    Put(T),
    /// Creates an entry, unless one with its name exists or the table already has `max` entries.
    Add {
        /// The new entry.
        value: T,
        /// Limit on the number of entries.
        max: u32,
    },
    /// Removes an entry.
    Delete {
        /// Name of the entry.
        name: String,
    },
}

/// Result of [`NamedCommand::Add`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddOutcome {
    /// The entry exists, either newly created or from before.
    Done,
    /// The table has reached its limit.
    Full,
}

/// Changes between two versions of the table.
#[derive(Debug)]
pub struct TableChanges<T> {
    /// The later version.
    pub version: u64,
    /// Current values of the entries that were created or changed.
    pub put: Vec<Arc<T>>,
    /// Names of the removed entries.
    pub deleted: Vec<String>,
}

/// A table remembers this many recent changes for [`NamedTable::changed_since`], whose callers need only the latest few.
const CHANGE_HISTORY_LEN: usize = 1024;

/// All entries by name.
#[derive(Debug)]
pub struct NamedTable<T> {
    entries: RwLock<Entries<T>>,
    /// Number of changes.
    version: AtomicU64,
    version_changed: watch::Sender<u64>,
}

#[derive(Debug)]
struct Entries<T> {
    by_name: HashMap<String, Arc<T>>,
    /// The same entries sorted by name, from the first request for them until the next change.
    sorted: OnceLock<Vec<Arc<T>>>,
    /// Names of the last changed entries, newest last, one for each increment of the version.
    recent_changes: VecDeque<String>,
}

impl<T> Default for NamedTable<T> {
    fn default() -> Self {
        Self {
            entries: RwLock::new(Entries {
                by_name: HashMap::default(),
                sorted: OnceLock::new(),
                recent_changes: VecDeque::new(),
            }),
            version: AtomicU64::new(0),
            version_changed: watch::Sender::new(0),
        }
    }
}

impl<T: Named> NamedTable<T> {
    /// Returns the entry with this name.
    pub fn get(&self, name: &str) -> Option<Arc<T>> {
        self.entries.read().by_name.get(name).cloned()
    }

    /// Returns true if an entry has this name.
    pub fn has(&self, name: &str) -> bool {
        self.entries.read().by_name.contains_key(name)
    }

    /// Returns the number of entries.
    pub fn count(&self) -> usize {
        self.entries.read().by_name.len()
    }

    /// Returns the number of the entries that meet a condition.
    pub fn count_where(&self, is_counted: impl Fn(&T) -> bool) -> usize {
        self.entries.read().by_name.values().filter(|entry| is_counted(entry)).count()
    }

    /// Returns the total length of all names in bytes.
    pub fn name_bytes(&self) -> usize {
        self.entries.read().by_name.keys().map(String::len).sum()
    }

    /// Returns all entries, sorted by name.
    pub fn all(&self) -> Vec<Arc<T>> {
        let entries = self.entries.read();
        if let Some(sorted) = entries.sorted.get() {
            return sorted.clone();
        }
        let version = self.version();
        let mut all: Vec<_> = entries.by_name.values().cloned().collect();
        // Sends look topics up under this lock, and would wait behind a change that waits for the sort.
        drop(entries);
        all.sort_by(|a, b| a.name().cmp(b.name()));
        let entries = self.entries.read();
        if self.version() == version {
            entries.sorted.get_or_init(|| all.clone());
        }
        all
    }

    /// Returns the entries whose names begin with a prefix.
    pub(crate) fn with_prefix(&self, prefix: &str) -> Vec<Arc<T>> {
        let select = |sorted: &Vec<Arc<T>>| {
            let later = sorted[sorted.partition_point(|entry| entry.name() < prefix)..].iter();
            later.take_while(|entry| entry.name().starts_with(prefix)).cloned().collect()
        };
        let selected = self.entries.read().sorted.get().map(select);
        selected.unwrap_or_else(|| select(&self.all()))
    }

    /// Returns the table's version, which is its number of changes.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns the changes made after `version`. Returns `None` if the history does not reach back that far, or if `version` is
    /// newer than the table's.
    pub fn changed_since(&self, version: u64) -> Option<TableChanges<T>> {
        let entries = self.entries.read();
        // The version changes only under the lock that is held here.
        let now = self.version();
        let count = usize::try_from(now.checked_sub(version)?).ok()?;
        let first = entries.recent_changes.len().checked_sub(count)?;
        let names: BTreeSet<_> = entries.recent_changes.range(first..).collect();
        let mut changes = TableChanges { version: now, put: Vec::new(), deleted: Vec::new() };
        for name in names {
            match entries.by_name.get(name) {
                Some(value) => changes.put.push(value.clone()),
                None => changes.deleted.push(name.clone()),
            }
        }
        Some(changes)
    }

    /// Returns a receiver that gets the new version after every change.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        self.version_changed.subscribe()
    }

    /// Inserts `value`, replacing any entry with the same name.
    fn put(&self, value: T) {
        let mut entries = self.entries.write();
        let name = value.name().to_owned();
        entries.by_name.insert(name.clone(), Arc::new(value));
        self.record_change(entries, name);
    }

    /// Inserts `value` unless its name exists or the table already has `max` entries. An existing name counts as success.
    fn add(&self, value: T, max: u32) -> AddOutcome {
        let mut entries = self.entries.write();
        if entries.by_name.contains_key(value.name()) {
            return AddOutcome::Done;
        }
        if entries.by_name.len() >= max as usize {
            return AddOutcome::Full;
        }
        let name = value.name().to_owned();
        entries.by_name.insert(name.clone(), Arc::new(value));
        self.record_change(entries, name);
        AddOutcome::Done
    }

    pub(super) fn remove(&self, name: &str) {
        let mut entries = self.entries.write();
        entries.by_name.remove(name);
        shrink_if_sparse(&mut entries.by_name);
        self.record_change(entries, name.to_owned());
    }

    /// Increments the version, remembers the changed name and notifies subscribers.
    fn record_change(&self, mut entries: RwLockWriteGuard<'_, Entries<T>>, name: String) {
        if entries.recent_changes.len() == CHANGE_HISTORY_LEN {
            entries.recent_changes.pop_front();
        }
        entries.recent_changes.push_back(name);
        entries.sorted.take();
        let version = self.version.fetch_add(1, Ordering::AcqRel) + 1;
        drop(entries);
        self.version_changed.send_replace(version);
    }
}

impl<T: Named> Table for NamedTable<T> {
    const ID: u8 = T::TABLE_ID;
    const NAME: &'static str = T::TABLE_NAME;
    const IMAGE_VERSION: u8 = 1;
    type Command = NamedCommand<T>;
    type Outcome = AddOutcome;
    /// All entries sorted by name, and the version.
    type Image = (Vec<T>, u64);

    fn level(_: &NamedCommand<T>) -> FeatureLevel {
        T::FEATURE_LEVEL
    }

    fn apply(&self, command: NamedCommand<T>) -> Result<AddOutcome, StoreError> {
        match command {
            NamedCommand::Put(value) => self.put(value),
            NamedCommand::Add { value, max } => return Ok(self.add(value, max)),
            NamedCommand::Delete { name } => self.remove(&name),
        }
        Ok(AddOutcome::Done)
    }

    fn apply_at(&self, mut command: NamedCommand<T>, physical_offset: u64) -> Result<AddOutcome, StoreError> {
        if let NamedCommand::Put(value) | NamedCommand::Add { value, .. } = &mut command {
            value.place_at(physical_offset);
        }
        self.apply(command)
    }

    fn has_image(&self) -> bool {
        T::FEATURE_LEVEL == FIRST_LEVEL || self.version() > 0
    }

    fn capture_image(&self) -> impl FnOnce() -> Self::Image + Send + Sync + 'static {
        let all = self.all();
        let version = self.version();
        move || (all.iter().map(|value| (**value).clone()).collect(), version)
    }

    fn restore(&self, (all, version): Self::Image) -> Result<(), StoreError> {
        let mut entries = self.entries.write();
        entries.by_name = all.into_iter().map(|value| (value.name().to_owned(), Arc::new(value))).collect();
        entries.recent_changes.clear();
        entries.sorted.take();
        self.version.store(version, Ordering::Release);
        drop(entries);
        self.version_changed.send_replace(version);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A table entry for tests: a name and an arbitrary value.
    type Numbered = (String, u32);

    impl Named for Numbered {
        const TABLE_ID: u8 = 9;
        const TABLE_NAME: &'static str = "numbered";

        fn name(&self) -> &str {
            &self.0
        }
    }

    fn numbered(name: &str, number: u32) -> Numbered {
        (name.to_owned(), number)
    }

    #[test]
    fn add_replaces_nothing_and_respects_the_limit() {
        let table = NamedTable::<Numbered>::default();
        let changed = table.subscribe();
        assert_eq!(
            (table.add(numbered("a", 1), 2), table.add(numbered("b", 2), 2)),
            (AddOutcome::Done, AddOutcome::Done)
        );
        assert_eq!(
            (table.add(numbered("c", 3), 2), table.add(numbered("a", 9), 2)),
            (AddOutcome::Full, AddOutcome::Done)
        );
        assert_eq!(
            (&*table.get("a").unwrap(), table.all().len(), table.version()),
            (&numbered("a", 1), 2, 2)
        );
        assert_eq!(*changed.borrow(), 2);
        let restored = NamedTable::default();
        restored.restore(table.capture_image()()).unwrap();
        table.remove("a");
        assert_eq!(
            (restored.has("a"), restored.version(), table.has("a"), table.version()),
            (true, 2, false, 3)
        );
    }

    #[test]
    fn changes_since_a_version_list_each_name_once() {
        let table = NamedTable::<Numbered>::default();
        let changes = |since: u64| {
            table.changed_since(since).map(|changes| {
                let put: Vec<_> = changes.put.iter().map(|value| (**value).clone()).collect();
                (changes.version, put, changes.deleted)
            })
        };
        assert_eq!(changes(0), Some((0, vec![], vec![])));
        assert_eq!(changes(1), None, "not yet");
        table.put(numbered("b", 1));
        table.put(numbered("a", 1));
        table.put(numbered("b", 2));
        table.put(numbered("c", 1));
        table.remove("a");
        let gone = vec!["a".to_owned()];
        assert_eq!(changes(0), Some((5, vec![numbered("b", 2), numbered("c", 1)], gone.clone())));
        assert_eq!(changes(3), Some((5, vec![numbered("c", 1)], gone)));
        assert_eq!(changes(5), Some((5, vec![], vec![])));
        let restored = NamedTable::<Numbered>::default();
        restored.restore(table.capture_image()()).unwrap();
        assert!(restored.changed_since(4).is_none(), "what was before a restart is not known");
        restored.put(numbered("d", 1));
        assert_eq!(restored.changed_since(5).unwrap().put.len(), 1);
        for n in 0..CHANGE_HISTORY_LEN as u32 {
            table.put(numbered("many", n));
        }
        assert_eq!(changes(4), None, "too long ago");
        assert_eq!(changes(5).unwrap().1, [numbered("many", CHANGE_HISTORY_LEN as u32 - 1)]);
    }
}
