//! The IndexFiles of a broker, which find messages by key, newest first.
//!
//! The files are in `index/` in the data directory. Each is named after the physical offset of its first message. (RocketMQ names
//! them after their creation time, which would differ between members.) A [`KeyFunction`] decides which keys a record has.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_message::hash::index_key_hash;

use crate::error::StoreError;
use crate::files::mapped_file_queue::{list_by_offset, offset_name};
use crate::files::open_files::{OpenFiles, PooledFile};
use crate::store::Store;
use crate::views::index_file::{
    Format, Header, IndexShape, LogKey, LogKeyReader, Search, WritableIndex, count_last_keys,
};
use crate::views::view::{CommittedRecord, Extractor, PropertyNames, View, ViewCounters};
use raftmq_world::{Disk, DiskFile};

/// The name of the index's directory in the data directory.
const DIRECTORY: &str = "index";
/// The number of keys that are read from the log at once to repair a file.
const KEYS_PER_READ: usize = 256;

/// Calls the given function once for each key under which a message can be found.
pub type KeyFunction = fn(&CommittedRecord<'_>, &mut dyn FnMut(&str));

/// All index files: the full ones, which a query opens, and the one that is being written.
#[derive(Debug)]
pub struct IndexFiles {
    files: Arc<OpenFiles>,
    dir: PathBuf,
    shape: IndexShape,
    keys: Extractor<KeyFunction>,
    state: Mutex<State>,
    /// Locked while files are repaired.
    repairing: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// Full files whose messages are all below this physical offset are no longer needed.
    start: u64,
    /// Full files in the order of the log, all before `writable`.
    full: Vec<FullFile>,
    writable: Option<WritableIndex>,
    /// Full files that were not synced since they became full.
    unsynced: Vec<Arc<dyn DiskFile>>,
    /// True if a file was created since the last sync of the directory.
    has_new_file: bool,
    /// The first physical offsets of full files that have to be repaired before they are searched.
    corrupt: BTreeSet<u64>,
}

/// An index file that has no room for more entries.
#[derive(Clone, Debug)]
struct FullFile {
    /// The file stays open between queries, because a query may search all files.
    open: Arc<Mutex<PooledFile>>,
    format: Format,
    /// Physical offset of the first message, which is also the file's name.
    start: u64,
    /// Physical offset of the last message.
    last: u64,
    first_time_ms: i64,
    last_time_ms: i64,
}

impl FullFile {
    fn new(header: &Header, format: Format) -> Self {
        let Header { first_physical, last_physical, first_time_ms, last_time_ms, .. } = *header;
        let open = Arc::default();
        Self { open, format, start: first_physical, last: last_physical, first_time_ms, last_time_ms }
    }

    /// Describes a file with a corrupt header. Its time range is unlimited, so that every query searches it, and its messages end
    /// before `next`, the start of the next file.
    fn with_unknown_times(start: u64, next: u64, format: Format) -> Self {
        let (first_time_ms, last_time_ms) = (i64::MIN, i64::MAX);
        Self { open: Arc::default(), format, start, last: next, first_time_ms, last_time_ms }
    }
}

impl IndexFiles {
    /// Creates the index in `store_dir`. It is empty until it is [recovered](View::recover). The recovery can fail with
    /// [`StoreError::Corrupt`] if entries are missing or a file is not an index file, with [`StoreError::Contradiction`] if the
    /// files have a different [`IndexShape`], and with [`StoreError::Illegal`] if the shape is not allowed.
    pub fn new(
        files: Arc<OpenFiles>,
        store_dir: &Path,
        shape: IndexShape,
        keys: Extractor<KeyFunction>,
    ) -> Self {
        Self {
            files,
            dir: store_dir.join(DIRECTORY),
            shape,
            keys,
            state: Mutex::default(),
            repairing: Mutex::default(),
        }
    }

    /// Recovers the index from its files. Durably removes the entries from the physical offset `limit` on, and the files wholly
    /// below `start`. `entries` is the number of entries that the checkpoint has recorded.
    fn read(&self, limit: u64, start: u64, entries: u64) -> Result<State, StoreError> {
        let mut files = list_by_offset(self.disk(), &self.dir)?;
        // The last file is removed first, so that a crash leaves no gap.
        while let Some((_, path)) = files.pop_if(|(first, _)| *first >= limit) {
            self.disk().remove(&path).map_err(StoreError::io("remove", &path))?;
        }
        let Some((last, _)) = files.pop() else { return Ok(State { start, ..State::default() }) };
        let (mut full, mut corrupt) = (Vec::new(), BTreeSet::new());
        let behind = files.iter().skip(1).map(|(first, _)| *first).chain([last]);
        for ((first, _), next) in files.iter().zip(behind) {
            full.push(self.read_full_file(*first, next, &mut corrupt)?);
        }
        self.remove_all(take_expired(&mut full, start))?;
        let in_full = full.len() as u64 * (u64::from(self.shape.entries) - 1);
        let entries = entries.checked_sub(in_full).and_then(|left| u32::try_from(left).ok());
        let entries = entries.filter(|left| (1..self.shape.entries).contains(left));
        let writable = WritableIndex::recover(self.open_file(last)?, self.shape, last, limit, entries)?;
        if writable.is_corrupt() {
            tracing::error!(event = "corrupt-data", file = %self.path_of(last).display(), "index entries are corrupt");
        }
        Ok(State { start, full, writable: Some(writable), corrupt, ..State::default() })
    }

    fn remove_all(&self, files: Vec<FullFile>) -> Result<(), StoreError> {
        for file in files {
            self.files.close(&file.open.lock());
            let path = self.path_of(file.start);
            self.disk().remove(&path).map_err(StoreError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Reads the header of the full file that is named `start`; `next` names the following file. If the header is corrupt, adds
    /// `start` to `corrupt`.
    fn read_full_file(
        &self,
        start: u64,
        next: u64,
        corrupt: &mut BTreeSet<u64>,
    ) -> Result<FullFile, StoreError> {
        let file = self.open_file(start)?;
        let format = Format::detect(&file, self.shape, start);
        match Header::read_full(&*file, self.shape, start, format) {
            Ok(header) => Ok(FullFile::new(&header, format)),
            Err(error @ StoreError::Contradiction { .. }) => Err(error),
            Err(error) => {
                tracing::error!(event = "corrupt-data", %error, "the header of an index file is corrupt");
                corrupt.insert(start);
                Ok(FullFile::with_unknown_times(start, next, format))
            }
        }
    }

    fn disk(&self) -> &dyn Disk {
        &**self.files.disk()
    }

    /// Returns the path of the index file whose first message is at the physical offset `start`.
    fn path_of(&self, start: u64) -> PathBuf {
        self.dir.join(offset_name(start))
    }

    fn open_file(&self, start: u64) -> Result<Arc<dyn DiskFile>, StoreError> {
        let path = self.path_of(start);
        self.files.open(&path).map_err(StoreError::io("open", &path))
    }

    /// Returns a full file for a query, and opens it if necessary.
    fn open_full_file(&self, full: &FullFile) -> Result<Arc<dyn DiskFile>, StoreError> {
        let mut open = full.open.lock();
        if let Some(file) = open.get() {
            return Ok(file);
        }
        let file = self.open_file(full.start)?;
        *open = self.files.keep(file.clone());
        Ok(file)
    }

    /// Adds a key of the message at `physical_offset`, stored at `store_time_ms`. Queries find it at once. Called by reput only.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] if the message is before the last one added. [`StoreError::TooLarge`] if the message has more
    /// keys than fit into a file; this key is left out. The disk returned an error.
    pub fn add(
        &self,
        topic: &str,
        key: &str,
        physical_offset: u64,
        store_time_ms: i64,
    ) -> Result<(), StoreError> {
        let hash = index_key_hash(topic, key).unsigned_abs();
        let mut state = self.state.lock();
        let State { full, writable, unsynced, has_new_file: has_new, corrupt, .. } = &mut *state;
        if let Some(current) = writable {
            self.check_follows(current, physical_offset)?;
        }
        if let Some(complete) = writable.take_if(|current| current.is_full()) {
            let mut file = FullFile::new(complete.header(), complete.format());
            if complete.is_corrupt() {
                file = FullFile::with_unknown_times(file.start, physical_offset, file.format);
                corrupt.insert(file.start);
            }
            let sealed = complete.seal()?;
            *file.open.lock() = self.files.keep(sealed.clone());
            full.push(file);
            unsynced.push(sealed);
        }
        let current = match writable {
            Some(current) => current,
            None => {
                *has_new = true;
                writable.insert(self.create(physical_offset)?)
            }
        };
        current.put(hash, physical_offset, store_time_ms)
    }

    /// Checks that a key of the message at `physical` can follow the keys in `current`, in the same file or in a new one.
    fn check_follows(&self, current: &WritableIndex, physical: u64) -> Result<(), StoreError> {
        let Header { first_physical, last_physical, .. } = *current.header();
        if physical < last_physical {
            return Err(StoreError::Divergence(format!(
                "{}: keys are out of order: a key of the message at {physical} follows a key of the \
                 message at {last_physical}",
                self.dir.display()
            )));
        }
        if current.is_full() && physical == first_physical {
            let limit = u64::from(self.shape.entries) - 1;
            return Err(StoreError::TooLarge { what: "number of keys of a message", size: limit + 1, limit });
        }
        Ok(())
    }

    /// Creates a file without a sync. A crash may leave it incomplete, but then no checkpoint covers it, so the next startup
    /// removes it.
    fn create(&self, physical: u64) -> Result<WritableIndex, StoreError> {
        let path = self.path_of(physical);
        let file = self.disk().create_unsynced(&path, self.shape.file_len());
        let file = file.map_err(StoreError::io("create", &path))?;
        Ok(WritableIndex::new(file, self.shape, physical))
    }

    /// Returns the store time (in ms since the epoch, the last millisecond of its second) and the physical offset of the message
    /// whose key was added last.
    pub fn newest_message(&self) -> Option<(i64, u64)> {
        let state = self.state.lock();
        state.writable.as_ref().map(|writable| {
            let Header { last_time_ms, last_physical, .. } = *writable.header();
            (last_time_ms, last_physical)
        })
    }

    /// Like [`query`](Self::query), but on finding a corrupt file, repairs it from the log of `store` and tries again.
    ///
    /// # Errors
    /// The log is corrupt as well, and is being repaired; or the disk returned an error.
    pub fn query_with_repair(
        &self,
        store: &Store,
        (topic, key): (&str, &str),
        (begin_ms, end_ms): (i64, i64),
        max: usize,
    ) -> Result<Vec<u64>, StoreError> {
        // Each attempt discovers at most one corrupt file, so the number of files bounds the retries.
        let mut files_left = self.state.lock().full.len() + 1;
        loop {
            let found = self.query(topic, key, begin_ms, end_ms, max);
            if found.is_ok() || files_left == 0 || !self.repair(store)? {
                return found;
            }
            files_left -= 1;
        }
    }

    /// Rebuilds the files that are known to be corrupt from the log. Returns `false` if there were none.
    ///
    /// # Errors
    /// The log cannot be read now, or the index cannot be written. Then the files are not changed.
    pub fn repair(&self, store: &Store) -> Result<bool, StoreError> {
        let _repairing = self.repairing.lock();
        let log = |physical, keys| self.read_log_keys(store, physical, keys);
        let corrupt: Vec<_> = {
            let state = self.state.lock();
            state.full.iter().filter(|file| state.corrupt.contains(&file.start)).cloned().collect()
        };
        for file in &corrupt {
            self.repair_full_file(file, &log)?;
        }
        let mut state = self.state.lock();
        let State { full, writable, .. } = &mut *state;
        let Some(current) = writable.as_mut().filter(|current| current.is_corrupt()) else {
            return Ok(!corrupt.is_empty());
        };
        let start = current.header().first_physical;
        let keys_before = full.last().map_or(Ok(0), |before| self.count_last_keys(before, start))?;
        current.repair(keys_before, &log)?;
        let file = self.path_of(start);
        tracing::warn!(file = %file.display(), "corrupt index entries were rebuilt from the log");
        Ok(true)
    }

    fn repair_full_file(&self, corrupt: &FullFile, log: LogKeyReader<'_>) -> Result<(), StoreError> {
        let FullFile { start, format, .. } = *corrupt;
        let before = self.state.lock().full.iter().rfind(|file| file.start < start).cloned();
        let keys_before = before.map_or(Ok(0), |before| self.count_last_keys(&before, start))?;
        let index_file = (self.open_file(start)?, self.shape, format);
        let repaired = WritableIndex::rebuild(index_file, start, self.shape.entries, keys_before, log)?;
        let file = FullFile::new(repaired.header(), format);
        let sealed = repaired.seal()?;
        tracing::warn!(file = %sealed.path().display(), "a corrupt index file was rebuilt from the log");
        let mut state = self.state.lock();
        state.corrupt.remove(&start);
        state.unsynced.push(sealed);
        if let Some(known) = state.full.iter_mut().find(|known| known.start == start) {
            *known = FullFile { open: known.open.clone(), ..file };
        }
        Ok(())
    }

    /// Counts the keys in a full file that belong to the message at a physical offset.
    fn count_last_keys(&self, full: &FullFile, physical: u64) -> Result<usize, StoreError> {
        Ok(count_last_keys(self.open_full_file(full)?, self.shape, full.format, physical))
    }

    /// Reads keys from the log; see [`LogKeyReader`].
    fn read_log_keys(
        &self,
        store: &Store,
        physical: u64,
        keys: usize,
    ) -> Result<VecDeque<LogKey>, StoreError> {
        let (mut found, names) = (VecDeque::new(), PropertyNames::default());
        if physical < store.min_physical_offset() {
            return Ok(found);
        }
        let read = store.log().for_each_record(physical..store.max_physical_offset(), &mut |_, record| {
            let committed = CommittedRecord::new(*record, &names);
            let (here, time_ms) = (committed.physical_offset(), record.store_timestamp_ms());
            let mut known = if here == physical { keys } else { 0 };
            (self.keys.extract)(&committed, &mut |key| {
                if known > 0 {
                    known -= 1;
                } else {
                    let hash = index_key_hash(record.topic(), key).unsigned_abs();
                    found.push_back(LogKey { hash, physical: here, time_ms });
                }
            });
            found.len() < KEYS_PER_READ
        });
        // If the log is corrupt, `is_being_repaired` is called for its side effect: it requests a repair of the segment.
        read.inspect_err(|error| _ = store.is_being_repaired(error))?;
        Ok(found)
    }

    /// Returns the physical offsets of at most `max` messages with this key, newest first. The result can include messages whose
    /// key has the same hash, and messages stored less than a second outside of `[begin_ms, end_ms]`. So the caller has to check
    /// the records. May read from the disk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the index is corrupt, until it is [repaired](Self::repair). The disk returned an error.
    pub fn query(
        &self,
        topic: &str,
        key: &str,
        begin_ms: i64,
        end_ms: i64,
        max: usize,
    ) -> Result<Vec<u64>, StoreError> {
        if begin_ms > end_ms {
            return Ok(Vec::new());
        }
        let hash = index_key_hash(topic, key).unsigned_abs();
        let mut search = Search { hash, times_ms: begin_ms..=end_ms, max, found: Vec::new() };
        // Only the entries in memory are searched under the lock, because the chain of a slot may be long and reput needs the
        // lock.
        let (writable_search, full) = {
            let state = self.state.lock();
            if let Some(writable) = state.writable.as_ref().filter(|writable| writable.is_corrupt()) {
                return Err(self.corrupt_file_error(writable.header().first_physical));
            }
            let begin = |writable: &WritableIndex| (writable.begin_search(&mut search), writable.format());
            let writable_search = state.writable.as_ref().map(begin);
            let overlaps = |f: &&FullFile| search.overlaps(f.first_time_ms, f.last_time_ms);
            (writable_search, state.needed_files().filter(overlaps).cloned().collect::<Vec<_>>())
        };
        if let Some(((file, number), format)) = writable_search {
            search.follow_chain(&*file, self.shape, format, number).inspect_err(|error| {
                tracing::error!(event = "corrupt-data", %error, "the index is corrupt");
                let mut state = self.state.lock();
                // The file may have become full since the lock was released.
                let State { writable, corrupt, full, .. } = &mut *state;
                match writable {
                    Some(writable) if writable.writes_to(&file) => writable.mark_corrupt(),
                    _ => corrupt.extend(full.last().map(|file| file.start)),
                }
            })?;
        }
        for full in full.iter().rev() {
            if search.is_done() {
                break;
            }
            let walked = self.search_full_file(full, &mut search);
            // If this file was removed meanwhile, all earlier ones were removed too.
            if walked.is_err() && full.last < self.state.lock().start {
                break;
            }
            walked.inspect_err(|error| {
                if self.state.lock().corrupt.insert(full.start) {
                    tracing::error!(event = "corrupt-data", %error, "the index is corrupt");
                }
            })?;
        }
        Ok(search.found)
    }

    fn search_full_file(&self, full: &FullFile, search: &mut Search) -> Result<(), StoreError> {
        if self.state.lock().corrupt.contains(&full.start) {
            return Err(self.corrupt_file_error(full.start));
        }
        search.search_full_file(&*self.open_full_file(full)?, self.shape, full.format)
    }

    fn corrupt_file_error(&self, start: u64) -> StoreError {
        let (path, what) = (self.path_of(start), "it has to be repaired from the log".to_owned());
        StoreError::Corrupt { path, position: 0, physical_offset: start, what }
    }
}

impl State {
    /// Returns the full files whose messages have not all expired. Expired files are always at the front of `full`.
    fn needed_files(&self) -> impl Iterator<Item = &FullFile> {
        self.full.iter().filter(|file| file.last >= self.start)
    }
}

/// Removes the files from the list that lie wholly below `start`, and returns them. They are always the first ones.
fn take_expired(full: &mut Vec<FullFile>, start: u64) -> Vec<FullFile> {
    let kept = full.partition_point(|file| file.last < start);
    full.drain(..kept).collect()
}

impl View for IndexFiles {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn properties(&self) -> &'static [&'static str] {
        self.keys.properties
    }

    fn put(&self, committed: &CommittedRecord<'_>) -> Result<(), StoreError> {
        let (topic, physical_offset) = (committed.record.topic(), committed.physical_offset());
        let stored = committed.record.store_timestamp_ms();
        let mut failed = None;
        (self.keys.extract)(committed, &mut |key| {
            if failed.is_none() {
                failed = self.add(topic, key, physical_offset, stored).err();
            }
        });
        failed.map_or(Ok(()), Err)
    }

    fn stored_bytes(&self, _log: Range<u64>) -> u64 {
        let state = self.state.lock();
        let entries = state.writable.as_ref().map_or(0, |writable| writable.header().entries());
        state.full.len() as u64 * self.shape.file_len() + IndexShape::bytes_of_entries(entries)
    }

    fn counters(&self) -> ViewCounters {
        let state = self.state.lock();
        let in_full = state.needed_files().count() as u64 * (u64::from(self.shape.entries) - 1);
        let entries =
            in_full + state.writable.as_ref().map_or(0, |writable| u64::from(writable.header().entries()));
        ViewCounters::new([("index_start", state.start), ("index_entries", entries)])
    }

    fn flush(&self) -> Result<(), StoreError> {
        let (current, full, has_new) = {
            let mut state = self.state.lock();
            let current = state.writable.as_mut().map(WritableIndex::write_out).transpose()?.flatten();
            (current, state.unsynced.clone(), std::mem::take(&mut state.has_new_file))
        };
        let files: Vec<_> = full.iter().chain(current.iter().map(|current| &current.file)).collect();
        // If a file was created, two directories need a sync too: the index directory and its parent, the data directory.
        let dirs = self.dir.ancestors().take(if has_new { 2 } else { 0 });
        let dirs: Vec<_> = dirs.map(Path::to_owned).collect();
        let store_dir = self.dir.parent().unwrap_or(&self.dir);
        self.files.sync(store_dir, &files, |file, to_sync| {
            to_sync.extend(dirs.iter().cloned());
            file.sync().map_err(StoreError::io("sync", file.path()))
        })?;
        let mut state = self.state.lock();
        state.unsynced.retain(|file| !full.iter().any(|synced| Arc::ptr_eq(file, synced)));
        if let (Some(done), Some(writable)) = (current, &mut state.writable) {
            writable.mark_synced(&done);
        }
        Ok(())
    }

    fn clean_up(&self, _: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        let dropped = take_expired(&mut self.state.lock().full, recorded.get("index_start"));
        self.remove_all(dropped)
    }

    fn recover(&self, physical_limit: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        self.shape.check()?;
        *self.state.lock() = State::default();
        *self.state.lock() =
            self.read(physical_limit, recorded.get("index_start"), recorded.get("index_entries"))?;
        Ok(())
    }

    /// Full files are removed after the next checkpoint, which no longer includes their entries.
    fn drop_below(&self, physical_offset: u64) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.start = state.start.max(physical_offset);
        Ok(())
    }
}
