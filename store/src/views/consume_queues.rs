//! The table of all ConsumeQueues of a broker, whose files are in `consumequeue/<topic>/<queue id>/` in the data directory.
//! `dropped_topics.rs` describes the directories of a topic that was dropped and created again.
//!
//! The table is a view (it is derived from the log) and has one 20-byte unit for every record. The creator of the table supplies
//! the function that computes a unit's tags code.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};

use crate::error::StoreError;
use crate::files::mapped_file_queue::name_of;
use crate::files::open_files::OpenFiles;
use crate::files::space_need::{SpaceNeed, is_exhausted};
use crate::views::arrivals::{ArrivalListener, Arrivals};
use crate::views::consume_queue::{
    ConsumeQueue, LowWatermark, UNIT_SIZE, UnitLog, UnsyncedCreation, UnsyncedQueues, UnsyncedRange,
};
use crate::views::dropped_topics::{DroppedTopics, topic_dir, unexpected_file};
use crate::views::max_offsets::{self, MaxOffsets};
use crate::views::view::{CommittedRecord, Extractor, View, ViewCounters};
use raftmq_world::hash::HashMap;

/// The name of the queues' directory in the data directory.
const DIRECTORY: &str = "consumequeue";

/// The maximum length of a topic name in bytes. It is used as a directory name, which Linux limits to this length (`NAME_MAX`).
pub const TOPIC_BYTES_MAX: usize = 255;

/// Returns the tags code that the unit of a record gets.
pub type TagsCodeFunction = fn(&CommittedRecord<'_>) -> i64;

/// Called when messages have expired, or when expired segments can be removed.
#[derive(Default)]
struct ExpiryListener(Mutex<Option<Box<dyn Fn() + Send + Sync>>>);

impl fmt::Debug for ExpiryListener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ExpiryListener").finish_non_exhaustive()
    }
}

/// The directory of each topic.
type TopicDirs = BTreeMap<String, PathBuf>;

/// The queues by topic and queue id.
type Table = HashMap<Arc<str>, BTreeMap<u32, Arc<ConsumeQueue>>>;

/// Every queue by topic and queue id.
#[derive(Debug)]
pub struct ConsumeQueues {
    files: Arc<OpenFiles>,
    /// The data directory of the store.
    store_dir: PathBuf,
    dir: PathBuf,
    units_per_file: u64,
    tags_code: Extractor<TagsCodeFunction>,
    /// Invariant: every topic has at least one queue.
    table: RwLock<Table>,
    /// Messages below this physical offset have expired.
    expired: Arc<AtomicU64>,
    /// For each listed topic, the physical offset below which its messages have expired.
    expired_by_topic: RwLock<HashMap<Arc<str>, u64>>,
    expiry_listener: ExpiryListener,
    unsynced_queues: Arc<UnsyncedQueues<ConsumeQueue>>,
    /// Topics dropped by a command that is applied but not dispatched yet, with the command's physical offset. Their queues are
    /// hidden.
    hidden_topics: RwLock<HashMap<Arc<str>, u64>>,
    /// The number of hidden topics, so that a read need not lock the map if there are none.
    hidden_count: AtomicUsize,
    dropped_topics: DroppedTopics,
    /// Topics that were dropped since the last checkpoint began.
    newly_dropped: Mutex<Vec<Arc<str>>>,
    max_offsets: MaxOffsets,
    arrivals: Arrivals,
}

/// Checks the name of a topic. As in RocketMQ, it has 1 to 255 bytes, each of which is a letter, a digit or one of `%`, `|`, `-`
/// and `_`. So a topic name cannot form a path that escapes the data directory.
///
/// # Errors
/// [`StoreError::Illegal`] for any other name.
pub fn check_topic(topic: &str) -> Result<(), StoreError> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"%|-_".contains(&b);
    if topic.is_empty() || topic.len() > TOPIC_BYTES_MAX || !topic.bytes().all(allowed) {
        let shown: String = topic.chars().take(TOPIC_BYTES_MAX).collect();
        return Err(StoreError::Illegal(format!(
            "invalid topic {shown:?}: a name must consist of 1 to {TOPIC_BYTES_MAX} letters, digits and \
             characters of \"%|-_\""
        )));
    }
    Ok(())
}

impl ConsumeQueues {
    /// Creates a table for the queues in `store_dir`. It is empty until it is [recovered](View::recover).
    pub fn new(
        files: Arc<OpenFiles>,
        store_dir: &Path,
        units_per_file: u64,
        tags_code: Extractor<TagsCodeFunction>,
    ) -> Self {
        let (dir, store_dir) = (store_dir.join(DIRECTORY), store_dir.to_owned());
        let (table, expired, expired_by_topic, expiry_listener) = Default::default();
        let (hidden_topics, hidden_count) = Default::default();
        let (unsynced_queues, dropped_topics, arrivals) = Default::default();
        let (newly_dropped, max_offsets) = Default::default();
        Self {
            files,
            store_dir,
            dir,
            units_per_file,
            tags_code,
            table,
            expired,
            expired_by_topic,
            expiry_listener,
            unsynced_queues,
            hidden_topics,
            hidden_count,
            dropped_topics,
            newly_dropped,
            max_offsets,
            arrivals,
        }
    }

    pub(crate) fn tags_code(&self) -> Extractor<TagsCodeFunction> {
        self.tags_code
    }

    /// Sets the log from which corrupt units are rebuilt.
    pub(crate) fn set_repair_log(&self, log: Box<dyn UnitLog>) {
        // A second call is ignored: a table only ever belongs to one log.
        let _ = self.unsynced_queues.log.set(log);
    }

    /// Restores the queues from the maximum offsets that were saved for the checkpoint at `physical_limit`, without reading the
    /// queue files. Returns `None` if these offsets are missing, or if their sum differs from `units`, the checkpoint's unit
    /// count.
    fn restore_from_checkpoint(
        &self,
        dirs: &TopicDirs,
        physical_limit: u64,
        units: u64,
    ) -> Result<Option<Table>, StoreError> {
        let disk = &**self.files.disk();
        let Some(topics) = self.max_offsets.recover(disk, &self.dir, physical_limit)? else {
            return Ok(None);
        };
        let mut table = Table::default();
        for (topic, offsets) in topics {
            let Some(topic_dir) = dirs.get(&*topic) else { break };
            let mut of_topic = BTreeMap::new();
            for (queue_id, next) in offsets {
                let queue = ConsumeQueue::restore_in_table(
                    self.files.clone(),
                    &topic_dir.join(queue_id.to_string()),
                    self.units_per_file,
                    self.unsynced_queues.clone(),
                    self.low_watermark_of(&topic),
                    (next, physical_limit),
                )?;
                of_topic.insert(queue_id, queue);
            }
            table.insert(topic, of_topic);
        }
        if self.unsynced_queues.unit_count() == units {
            return Ok(Some(table));
        }
        tracing::warn!(
            "the recorded queue offsets do not match the checkpoint, so the files of all queues are read"
        );
        self.max_offsets.invalidate();
        self.unsynced_queues.clear();
        Ok(None)
    }

    /// Reads the files of all queues, and recovers each queue to `physical_limit`; see [`ConsumeQueue::recover`].
    fn open_from_files(&self, dirs: TopicDirs, physical_limit: u64) -> Result<Table, StoreError> {
        let mut table = Table::default();
        for (topic, topic_dir) in dirs {
            check_topic(&topic).map_err(|e| unexpected_file(&topic_dir, &e.to_string()))?;
            let of_topic = self.open_topic(&topic_dir, physical_limit)?;
            if !of_topic.is_empty() {
                table.insert(topic.into(), of_topic);
            }
        }
        Ok(table)
    }

    /// Opens the queues in a topic's directory, recovers them to the physical offset `limit`, and returns them by queue id.
    fn open_topic(&self, dir: &Path, limit: u64) -> Result<BTreeMap<u32, Arc<ConsumeQueue>>, StoreError> {
        let (mut of_topic, topic) = (BTreeMap::new(), name_of(dir));
        for queue_dir in self.list_dir(dir)? {
            let name = name_of(&queue_dir);
            let id = name.parse::<u32>().ok().filter(|id| id.to_string() == name);
            let id = id.ok_or_else(|| unexpected_file(&queue_dir, "its name is not a queue id"))?;
            let (files, unsynced_queues) = (self.files.clone(), self.unsynced_queues.clone());
            let queue = ConsumeQueue::open_in_table(
                files,
                &queue_dir,
                self.units_per_file,
                unsynced_queues,
                self.low_watermark_of(topic),
            )?;
            // After a crash, a directory can exist without files.
            if !queue.has_no_files() {
                queue.recover(limit)?;
                of_topic.insert(id, queue);
            }
        }
        Ok(of_topic)
    }

    /// Removes the files of queues without units, which a checkpoint wrote before it ran out of space.
    fn remove_empty_queues(&self, dirs: &TopicDirs, table: &mut Table) -> Result<(), StoreError> {
        table.retain(|_, queues| {
            queues.retain(|_, queue| queue.max_offset() > 0);
            !queues.is_empty()
        });
        let remove = |dir: &PathBuf| self.files.disk().remove_all(dir).map_err(StoreError::io("remove", dir));
        for (topic, topic_dir) in dirs {
            let Some(queues) = table.get(topic.as_str()) else {
                remove(topic_dir)?;
                continue;
            };
            let is_empty = |dir: &&PathBuf| name_of(dir).parse().is_ok_and(|id| !queues.contains_key(&id));
            self.list_dir(topic_dir)?.iter().filter(is_empty).try_for_each(remove)?;
        }
        Ok(())
    }

    fn list_dir(&self, dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
        self.files.disk().list(dir).map_err(StoreError::io("list", dir))
    }

    /// Returns a queue; `None` if it does not exist or is hidden.
    pub fn get(&self, topic: &str, queue_id: u32) -> Option<Arc<ConsumeQueue>> {
        if self.is_hidden(topic) { None } else { self.find(topic, queue_id) }
    }

    pub(crate) fn is_hidden(&self, topic: &str) -> bool {
        // Acquire ordering: a thread that knows of the drop also sees that the topic is hidden.
        self.hidden_count.load(Ordering::Acquire) > 0 && self.hidden_topics.read().contains_key(topic)
    }

    pub(crate) fn files(&self) -> &Arc<OpenFiles> {
        &self.files
    }

    /// Returns a queue even if its topic is hidden.
    fn find(&self, topic: &str, queue_id: u32) -> Option<Arc<ConsumeQueue>> {
        self.table.read().get(topic)?.get(&queue_id).cloned()
    }

    /// Returns the queue's maximum offset; 0 if there is no such queue.
    pub fn max_offset(&self, topic: &str, queue_id: u32) -> u64 {
        self.get(topic, queue_id).map_or(0, |queue| queue.max_offset())
    }

    /// Returns a queue, and creates it if it is missing. A new queue gets its first file only at the next checkpoint, or when its
    /// write buffer fills.
    ///
    /// # Errors
    /// [`StoreError::Illegal`] if the name of the topic is not allowed.
    pub fn get_or_create(&self, topic: &str, queue_id: u32) -> Result<Arc<ConsumeQueue>, StoreError> {
        if let Some(queue) = self.find(topic, queue_id) {
            return Ok(queue);
        }
        check_topic(topic)?;
        let mut table = self.table.write();
        if let Some(queue) = table.get(topic).and_then(|queues| queues.get(&queue_id)) {
            return Ok(Arc::clone(queue));
        }
        let dir =
            topic_dir(&self.dir, topic, self.dropped_topics.last_drop_of(topic)).join(queue_id.to_string());
        let (files, unsynced_queues) = (self.files.clone(), self.unsynced_queues.clone());
        // There is no need to look for existing files: if the queue had any worth keeping, recovery would have added it.
        let queue = ConsumeQueue::create_in_table(
            files,
            &dir,
            self.units_per_file,
            unsynced_queues,
            self.low_watermark_of(topic),
        )?;
        table.entry(Arc::from(topic)).or_default().insert(queue_id, Arc::clone(&queue));
        Ok(queue)
    }

    /// Returns the topics that have queues, sorted.
    pub fn topics(&self) -> Vec<Arc<str>> {
        let mut topics: Vec<_> = self.table.read().keys().cloned().collect();
        topics.sort();
        topics
    }

    /// Returns the queues of a topic by their ids; none if it is hidden.
    pub(crate) fn of_topic(&self, topic: &str) -> BTreeMap<u32, Arc<ConsumeQueue>> {
        let queues = (!self.is_hidden(topic)).then(|| self.table.read().get(topic).cloned());
        queues.flatten().unwrap_or_default()
    }

    /// Returns every queue, sorted by topic and queue id.
    pub fn list_queues(&self) -> Vec<(Arc<str>, u32, Arc<ConsumeQueue>)> {
        let table = self.table.read();
        let mut queues: Vec<_> = table
            .iter()
            .flat_map(|(topic, queues)| {
                queues.iter().map(|(id, queue)| (Arc::clone(topic), *id, Arc::clone(queue)))
            })
            .collect();
        drop(table);
        queues.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
        queues
    }

    /// Returns the maximum offset of every queue, sorted by topic and queue id.
    pub fn max_offsets(&self) -> impl Iterator<Item = (Arc<str>, u32, u64)> {
        self.list_queues().into_iter().map(|(topic, id, queue)| (topic, id, queue.max_offset()))
    }

    fn low_watermark_of(&self, topic: &str) -> LowWatermark {
        let of_topic = self.expired_by_topic.read().get(topic).copied().unwrap_or(0);
        LowWatermark::new(self.expired.clone(), of_topic)
    }

    /// Marks all messages below a physical offset as expired, so that no queue shows them.
    pub fn expire(&self, physical_offset: u64) {
        self.expired.fetch_max(physical_offset, Ordering::AcqRel);
        self.notify_expiry();
    }

    /// Sets the listener that is called, on any thread, when messages have expired or expired segments can be removed. Replaces
    /// an earlier listener.
    pub(crate) fn set_expiry_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        *self.expiry_listener.0.lock() = Some(listener);
    }

    pub(crate) fn notify_expiry(&self) {
        if let Some(listener) = &*self.expiry_listener.0.lock() {
            listener();
        }
    }

    /// The physical offset below which all messages have expired.
    pub fn expired_end(&self) -> u64 {
        self.expired.load(Ordering::Acquire)
    }

    pub(crate) fn expired_end_of(&self, topic: &str) -> u64 {
        self.expired_by_topic.read().get(topic).copied().unwrap_or(0).max(self.expired_end())
    }

    /// Marks the messages of one topic below a physical offset as expired.
    pub fn expire_topic(&self, topic: &str, physical_offset: u64) {
        // `expired_by_topic` is updated first, so that a queue that is created concurrently is not missed: it either reads the
        // new value there, or is already in `table` when the existing queues are updated.
        let mut expired_by_topic = self.expired_by_topic.write();
        let expired_below = expired_by_topic.entry(topic.into()).or_default();
        *expired_below = physical_offset.max(*expired_below);
        drop(expired_by_topic);
        if let Some(queues) = self.table.read().get(topic) {
            queues.values().for_each(|queue| queue.expire(physical_offset));
        }
    }

    /// Makes each queue start at the offset that a snapshot has recorded for it, because the log no longer has the earlier
    /// messages. `offsets` holds (topic, queue id, next queue offset).
    pub(crate) fn restore_offsets(&self, offsets: &[(Arc<str>, u32, u64)]) -> Result<(), StoreError> {
        for (topic, queue_id, next) in offsets {
            let queue = self.get_or_create(topic, *queue_id)?;
            // An earlier startup may have done this already.
            if queue.max_offset() != *next {
                queue.start_at(*next)?;
            }
        }
        Ok(())
    }

    /// Hides the queues of a topic until dispatch reaches the command at `physical_offset`, which [drops](View::drop_topic) it.
    pub(crate) fn hide_topic(&self, topic: &str, physical_offset: u64) {
        let mut hidden_topics = self.hidden_topics.write();
        hidden_topics.insert(topic.into(), physical_offset);
        self.hidden_count.store(hidden_topics.len(), Ordering::Release);
    }

    /// Shows the queues of a topic again, unless a later command drops it too.
    fn unhide_topic(&self, topic: &str, physical_offset: u64) {
        let mut hidden_topics = self.hidden_topics.write();
        if hidden_topics.get(topic).is_some_and(|until| *until <= physical_offset) {
            hidden_topics.remove(topic);
            self.hidden_count.store(hidden_topics.len(), Ordering::Release);
        }
    }

    /// Sets the listener that is called for each batch of new messages. Replaces an earlier listener.
    pub fn set_arrival_listener(&self, listener: ArrivalListener) {
        self.arrivals.set_listener(listener);
    }

    /// Syncs the files of a queue, and adds the directories that have to be synced with them to `dirs`.
    fn sync_files(
        &self,
        queue: &ConsumeQueue,
        unsynced: &UnsyncedRange,
        dirs: &mut BTreeSet<PathBuf>,
    ) -> Result<(), StoreError> {
        queue.sync_files(unsynced)?;
        let above = match unsynced.creation {
            UnsyncedCreation::Nothing => 0,
            UnsyncedCreation::Files => 1,
            UnsyncedCreation::Directory => usize::MAX,
        };
        let up_to_store = queue.dir().ancestors().take_while(|dir| dir.starts_with(&self.store_dir));
        dirs.extend(up_to_store.take(above).map(Path::to_owned));
        Ok(())
    }

    fn try_for_each_queue(
        &self,
        act: impl Fn(&ConsumeQueue) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.list_queues().iter().try_for_each(|(_, _, queue)| act(queue))
    }
}

impl View for ConsumeQueues {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn properties(&self) -> &'static [&'static str] {
        self.tags_code.properties
    }

    fn put(&self, committed: &CommittedRecord<'_>) -> Result<(), StoreError> {
        let record = &committed.record;
        let find = || self.get_or_create(record.topic(), record.queue_id() as u32);
        self.arrivals.append(committed, (self.tags_code.extract)(committed), find)
    }

    fn publish(&self) -> Result<(), StoreError> {
        self.arrivals.publish()
    }

    fn notify_readers(&self) {
        self.arrivals.notify_listener();
    }

    fn counters(&self) -> ViewCounters {
        ViewCounters::new([("units", self.unsynced_queues.unit_count())])
    }

    /// Collects the maximum offsets that the checkpoint will save; usually only those that have changed since the last
    /// checkpoint.
    fn begin_checkpoint(&self, physical_offset: u64) {
        let (are_all, grown) = (self.max_offsets.needs_all_queues(), self.unsynced_queues.take_grown());
        let dropped = std::mem::take(&mut *self.newly_dropped.lock());
        let mut queues: Vec<_> = grown
            .iter()
            .filter_map(|queue| {
                let next = queue.begin_checkpoint()?;
                let (topic, queue_id) = (queue.dir().parent().map(name_of)?, name_of(queue.dir()));
                Some((topic.into(), queue_id.parse().ok()?, next))
            })
            .collect();
        if are_all {
            queues = self.max_offsets().collect();
        }
        // A queue without units may have no directory.
        queues.retain(|(_, _, next)| *next > 0);
        self.max_offsets.add_pending(max_offsets::OffsetChanges {
            as_of: physical_offset,
            has_all_queues: are_all,
            dropped,
            queues,
        });
    }

    /// Writes only the queues that have changed. These include queues of topics that were dropped since the last checkpoint,
    /// because a restart may recover from a checkpoint before the drop.
    fn flush(&self) -> Result<(), StoreError> {
        let changed = self.unsynced_queues.take();
        changed.iter().for_each(|queue| queue.clear_unsynced_mark());
        // All files are written before the first sync, so that the file system can make them durable in one batch.
        changed.iter().try_for_each(|queue| queue.write_buffered_units()).inspect_err(|_| {
            // A write failed, for example on a full disk. The queues are listed again so that the next checkpoint retries.
            changed.iter().for_each(ConsumeQueue::restore_unsynced_mark);
        })?;
        let unsynced: Vec<_> = changed.iter().map(|queue| (queue, queue.take_unsynced())).collect();
        self.files.sync(&self.store_dir, &unsynced, |(queue, unsynced), dirs| {
            self.sync_files(queue, unsynced, dirs)
        })?;
        unsynced.iter().for_each(|(queue, unsynced)| queue.mark_synced(unsynced));
        self.max_offsets.flush(&**self.files.disk(), &self.dir)?;
        self.dropped_topics.flush(&**self.files.disk(), &self.dir)
    }

    fn unwritten(&self) -> SpaceNeed {
        self.unsynced_queues.unwritten()
    }

    /// The count of units includes the expired ones. The estimate takes them to be spread evenly over the log, so that no
    /// queue has to be visited.
    fn stored_bytes(&self, log: Range<u64>) -> u64 {
        let all = u128::from(self.unsynced_queues.unit_count()) * UNIT_SIZE as u128;
        (all * u128::from(log.end.saturating_sub(log.start))).checked_div(log.end.into()).unwrap_or(0) as u64
    }

    /// Removes the queues of dropped topics. The drops are not forgotten, so that new queues never get a
    /// directory that the last checkpoint knows.
    fn make_space(&self) -> Result<bool, StoreError> {
        let Some(last) = self.dropped_topics.last_pending() else { return Ok(false) };
        match self.dropped_topics.clean_up(&**self.files.disk(), &self.dir, last + 1) {
            Err(error) if !error.is_disk_full() => Err(error),
            // The list of drops need not be written, as it may name queues that are gone.
            _ => Ok(true),
        }
    }

    fn clean_up(&self, physical_offset: u64, _recorded: &ViewCounters) -> Result<(), StoreError> {
        self.max_offsets.clean_up(&**self.files.disk(), &self.dir)?;
        let removed = self.dropped_topics.clean_up(&**self.files.disk(), &self.dir, physical_offset)?;
        if !removed.is_empty() {
            // Holding this lock keeps reput from creating or dropping queues between the check and `forget`.
            let table = self.table.write();
            removed
                .iter()
                .filter(|topic| !table.contains_key(*topic))
                .for_each(|topic| self.dropped_topics.forget(topic));
        }
        Ok(())
    }

    /// Readers that already hold a queue of the topic can continue to read it.
    fn drop_topic(&self, topic: &str, physical_offset: u64) -> Result<(), StoreError> {
        let mut table = self.table.write();
        if let Some(queues) = table.remove(topic) {
            self.dropped_topics.add(&self.dir, topic, physical_offset, queues.into_values().collect());
            self.newly_dropped.lock().push(topic.into());
        }
        drop(table);
        self.unhide_topic(topic, physical_offset);
        Ok(())
    }

    fn recover(&self, physical_limit: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        // Starts watching for write errors. That is done here because this view is the first one to write at startup.
        self.files.watch_writes(&self.store_dir);
        self.unsynced_queues.store_dir.get_or_init(|| self.store_dir.clone());
        self.arrivals.clear();
        self.hidden_topics.write().clear();
        self.hidden_count.store(0, Ordering::Release);
        self.table.write().clear();
        self.unsynced_queues.clear();
        self.newly_dropped.lock().clear();
        let dirs = self.dropped_topics.recover(&**self.files.disk(), &self.dir, physical_limit)?;
        let restored = self.restore_from_checkpoint(&dirs, physical_limit, recorded.get("units"))?;
        let mut table = restored.map_or_else(|| self.open_from_files(dirs.clone(), physical_limit), Ok)?;
        if is_exhausted(&**self.files.disk(), &self.store_dir) {
            self.remove_empty_queues(&dirs, &mut table)?;
        }
        *self.table.write() = table;
        Ok(())
    }

    /// Removes files at once, without waiting for a checkpoint. The counter of units is not affected, because it includes expired
    /// ones.
    fn drop_below(&self, physical_offset: u64) -> Result<(), StoreError> {
        self.try_for_each_queue(|queue| queue.drop_below(physical_offset))
    }
}
