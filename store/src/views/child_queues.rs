//! The view of *children*: further queues over messages that are stored once. A child is created by its first
//! message. All children share one change log, so each costs some memory and no file.
//!
//! A child of a topic is that topic's queue with an id from [`FIRST_CHILD_ID`] on. A child without a parent
//! takes messages of any topic, and is queue 0 under its own name.
//!
//! | module | content |
//! |---|---|
//! | `entry` | the change log's entries |
//! | `slots`, `families` | the children in memory, by number and by name |
//! | `content` | changes, their replay, and snapshots |
//! | `child_queue` | reads of one child |

mod child_queue;
mod content;
mod entry;
mod families;
mod slots;
#[cfg(test)]
mod tests;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};

use super::arrivals::{Arrival, ArrivalListener};
use super::consume_queues::ConsumeQueues;
use super::view::{CommittedRecord, View, ViewCounters};
use crate::error::StoreError;
use crate::files::change_log::ChangeLog;
use crate::files::space_need::SpaceNeed;
use child_queue::CorruptionListener;
use content::Content;
use entry::Entry;
use families::Family;
use slots::Child;

pub use child_queue::ChildQueue;
pub use entry::ChildUnit;
pub use families::{FIRST_CHILD_ID, NO_PARENT};

const DIRECTORY: &str = "children";
const FILE_BYTES: u64 = 4 << 20;
/// Reput writes the change log itself above this size. Checkpoints follow the log's growth, but the change log
/// grows far faster if each message enters many children.
const UNWRITTEN_BYTES_MAX: u64 = 32 << 20;
const CHANGE_LOG_START: &str = "children_start";
const REPLAY_FROM: &str = "children_from";
const CHANGE_LOG_END: &str = "children_end";

/// A removal that a command of the log makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChildRemoval {
    /// Removes the messages below an offset for each queue id, and each child that has no others.
    Below { parent: String, ends: Vec<(u32, u64)> },
    /// Removes a child without a parent.
    Named(String),
}

/// Takes the parent and the name of a child. Each has at most 255 bytes.
type NameSink<'a> = &'a mut dyn FnMut(&str, &str);

/// The functions that read the log for this view. All members need the same ones.
#[derive(Clone, Copy, Debug)]
pub struct ChildFunctions {
    /// Names each child that a message enters, once.
    pub names: fn(&CommittedRecord<'_>, NameSink<'_>),
    pub removals: fn(&[u8]) -> Vec<ChildRemoval>,
}

/// A change waits for `publish`, so that a child never shows a message before its ConsumeQueue does.
enum Change {
    Message { parent: Arc<str>, name: String, unit: ChildUnit },
    Removal(ChildRemoval),
}

/// All children of one log.
pub struct ChildQueues {
    queues: Arc<ConsumeQueues>,
    dir: PathBuf,
    file_bytes: u64,
    functions: ChildFunctions,
    content: RwLock<Content>,
    unpublished: Mutex<Vec<Change>>,
    arrivals: Mutex<Vec<Arrival>>,
    /// The position from which a start would replay the change log.
    needed_from: AtomicU64,
    /// The files before this position go once a checkpoint has recorded it. So a start notices a lost file.
    start: AtomicU64,
    listener: RwLock<Option<ArrivalListener>>,
    pub(crate) on_corruption: OnceLock<CorruptionListener>,
}

impl fmt::Debug for ChildQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChildQueues").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl ChildQueues {
    pub(crate) fn new(queues: Arc<ConsumeQueues>, functions: ChildFunctions) -> Self {
        let dir = queues.dir().with_file_name(DIRECTORY);
        let change_log = ChangeLog::new(queues.files().clone(), &dir, FILE_BYTES);
        Self {
            queues,
            dir,
            file_bytes: FILE_BYTES,
            functions,
            content: RwLock::new(Content::new(change_log, 0, 0)),
            unpublished: Mutex::default(),
            arrivals: Mutex::default(),
            needed_from: AtomicU64::new(0),
            start: AtomicU64::new(0),
            listener: RwLock::default(),
            on_corruption: OnceLock::new(),
        }
    }

    /// Returns the child that is this queue, if any.
    pub fn get(&self, topic: &str, queue_id: u32) -> Option<ChildQueue<'_>> {
        match queue_id.checked_sub(FIRST_CHILD_ID) {
            Some(number) => self.select(topic, |family| Some((number, family.slots.get(number)?))),
            None => self.find(NO_PARENT, topic).filter(|_| queue_id == 0),
        }
    }

    pub fn find(&self, parent: &str, name: &str) -> Option<ChildQueue<'_>> {
        self.select(parent, |family| family.find(name))
    }

    /// Returns a parent's children from a queue id on, in the order of their ids. It holds no lock between
    /// them.
    pub fn of_parent<'a>(&'a self, parent: &'a str, queue_id: u32) -> impl Iterator<Item = ChildQueue<'a>> {
        let mut number = queue_id.saturating_sub(FIRST_CHILD_ID);
        std::iter::from_fn(move || {
            let child = self.select(parent, |family| family.slots.children_from(number).next())?;
            number = child.queue_id - FIRST_CHILD_ID + 1;
            Some(child)
        })
    }

    fn select(
        &self,
        parent: &str,
        pick: impl FnOnce(&Family) -> Option<(u32, Child<'_>)>,
    ) -> Option<ChildQueue<'_>> {
        let content = self.content.read();
        let (shared_name, family) =
            content.families.by_parent.get_key_value(parent).filter(|_| !self.queues.is_hidden(parent))?;
        let (number, child) = pick(family)?;
        Some(ChildQueue {
            parent: shared_name.clone(),
            name: child.name.to_string(),
            queue_id: FIRST_CHILD_ID + number,
            state: child.state.clone(),
            expired_end: self.queues.expired_end_of(parent),
            change_log: content.change_log.clone(),
            on_corruption: self.on_corruption.get(),
        })
    }

    /// Returns each parent that has children, with their number.
    pub fn parents(&self) -> Vec<(Arc<str>, usize)> {
        let content = self.content.read();
        content.families.by_parent.iter().map(|(parent, family)| (parent.clone(), family.len())).collect()
    }

    /// Returns the number of all children, and the bytes of their names.
    pub fn totals(&self) -> (usize, usize) {
        let content = self.content.read();
        (content.families.count, content.families.name_bytes)
    }

    /// Sets the listener that gets one arrival for each new message of a child. Replaces an earlier listener.
    pub fn set_arrival_listener(&self, listener: ArrivalListener) {
        *self.listener.write() = Some(listener);
    }

    /// Creates the children of the snapshot with which the log begins, unless an earlier start has done so.
    pub(crate) fn restore(&self, snapshot: &[u8]) -> Result<(), StoreError> {
        let mut content = self.content.write();
        if content.change_log.end() == 0 { content.restore(snapshot) } else { Ok(()) }
    }

    fn change_log(&self) -> Arc<ChangeLog> {
        self.content.read().change_log.clone()
    }

    fn prefetch(&self, changes: &[Change]) {
        let named: Vec<_> = changes
            .iter()
            .filter_map(|change| match change {
                Change::Message { parent, name, .. } => Some((parent, name.as_str())),
                Change::Removal(_) => None,
            })
            .collect();
        let content = self.content.read();
        for siblings in named.chunk_by(|one, other| one.0 == other.0).filter(|siblings| siblings.len() > 1) {
            if let Some(family) = content.families.by_parent.get(siblings[0].0) {
                family.prefetch(siblings.iter().map(|(_, name)| *name));
            }
        }
    }

    /// Returns the number of changed children.
    fn apply(&self, content: &mut Content, change: Change) -> Result<usize, StoreError> {
        match change {
            Change::Message { parent, name, unit } => {
                self.arrivals.lock().push(content.add(&parent, &name, unit)?)
            }
            Change::Removal(ChildRemoval::Below { parent, ends }) => {
                for &(queue_id, end) in &ends {
                    let number = queue_id.wrapping_sub(FIRST_CHILD_ID);
                    content.apply(Entry::Removal { parent: &parent, number, end })?;
                }
                return Ok(ends.len());
            }
            Change::Removal(ChildRemoval::Named(name)) => {
                let family = content.families.by_parent.get(NO_PARENT);
                if let Some((number, _)) = family.and_then(|family| family.find(&name)) {
                    content.apply(Entry::Removal { parent: NO_PARENT, number, end: u64::MAX })?;
                }
            }
        }
        Ok(1)
    }
}

impl View for ChildQueues {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn put(&self, committed: &CommittedRecord<'_>) -> Result<(), StoreError> {
        (self.functions.names)(committed, &mut |parent, name| {
            let mut unpublished = self.unpublished.lock();
            let parent = match unpublished.last() {
                Some(Change::Message { parent: last, .. }) if **last == *parent => last.clone(),
                _ => parent.into(),
            };
            let unit = ChildUnit {
                offset: 0,
                physical_offset: committed.physical_offset(),
                size: committed.size(),
                store_timestamp_ms: committed.record.store_timestamp_ms(),
            };
            unpublished.push(Change::Message { parent, name: name.to_owned(), unit });
        });
        Ok(())
    }

    fn put_command(&self, command: &[u8]) {
        self.unpublished.lock().extend((self.functions.removals)(command).into_iter().map(Change::Removal));
    }

    fn publish(&self) -> Result<(), StoreError> {
        let changes = std::mem::take(&mut *self.unpublished.lock());
        if changes.is_empty() {
            return Ok(());
        }
        self.prefetch(&changes);
        // Senders and receives get the lock between two changes.
        let changed = changes.into_iter().map(|change| self.apply(&mut self.content.write(), change));
        let count = changed.sum::<Result<_, _>>()?;
        self.content.write().recite(count, self.file_bytes)?;
        self.change_log().flush_above(UNWRITTEN_BYTES_MAX)
    }

    fn notify_readers(&self) {
        let arrivals = std::mem::take(&mut *self.arrivals.lock());
        if !arrivals.is_empty()
            && let Some(listener) = &*self.listener.read()
        {
            listener(&arrivals);
        }
    }

    fn counters(&self) -> ViewCounters {
        let content = self.content.read();
        ViewCounters::optional([
            (CHANGE_LOG_START, self.start.load(Ordering::Relaxed)),
            (REPLAY_FROM, content.replay_from),
            (CHANGE_LOG_END, content.change_log.end()),
        ])
    }

    fn snapshot(&self) -> Result<Vec<u8>, StoreError> {
        self.content.read().snapshot()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.change_log().flush()
    }

    fn unwritten(&self) -> SpaceNeed {
        self.change_log().unwritten()
    }

    fn clean_up(&self, _: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        self.needed_from.store(recorded.get(REPLAY_FROM), Ordering::Relaxed);
        self.change_log().drop_below(recorded.get(CHANGE_LOG_START))
    }

    fn drop_topic(&self, topic: &str, _: u64) -> Result<(), StoreError> {
        let mut content = self.content.write();
        let Some(count) = content.families.by_parent.get(topic).map(Family::len) else { return Ok(()) };
        content.apply(Entry::ParentRemoval { parent: topic })?;
        content.recite(count, self.file_bytes)
    }

    fn recover(&self, physical_limit: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        let files = self.queues.files().clone();
        let range = recorded.get(CHANGE_LOG_START)..recorded.get(CHANGE_LOG_END);
        self.start.store(range.start, Ordering::Relaxed);
        let change_log = ChangeLog::open(files, &self.dir, self.file_bytes, range)?;
        let mut content = self.content.write();
        *content = Content::new(change_log, recorded.get(REPLAY_FROM), physical_limit);
        self.needed_from.store(content.replay_from, Ordering::Relaxed);
        content.replay()
    }

    fn drop_below(&self, physical_offset: u64) -> Result<(), StoreError> {
        let start = self.change_log().file_before(physical_offset, self.needed_from.load(Ordering::Relaxed));
        self.start.fetch_max(start, Ordering::Relaxed);
        Ok(())
    }
}
