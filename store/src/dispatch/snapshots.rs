//! The segment snapshots of a log. Reput creates one at the start of each segment, and checkpoints write them.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index.
//!
//! Old segments are deleted only if the first remaining segment has a snapshot, so each file's checksum is verified before its
//! content is used. If a snapshot is corrupt, its segment cannot become the first one, and the log begins at the next segment
//! with an intact snapshot. The store cannot be opened without the first segment's snapshot, so that one has a backup copy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_world::Disk;

use crate::dispatch::snapshot::SegmentSnapshot;
use crate::error::StoreError;
use crate::files::mapped_file_queue::{offset_name, parse_offset};
use crate::files::space_need::{DISK_BLOCK_BYTES, SpaceNeed};
use crate::log::watermarks::LogEnd;
use crate::views::consume_queues::ConsumeQueues;
use crate::views::view::View;

/// The name of the snapshots' directory in the data directory.
pub(crate) const DIRECTORY: &str = "bases";
/// The file name suffix of a snapshot's backup copy.
const COPY_SUFFIX: &str = ".copy";
/// The largest number of snapshots that wait for a checkpoint. A segment beyond this limit gets no snapshot, so the log cannot
/// begin there.
const PENDING_SNAPSHOTS_MAX: usize = 64;

/// Encodes the applied state of the layers above the store, as it was when the closure was created.
pub type StateEncoder = Box<dyn FnOnce() -> Result<Vec<u8>, StoreError> + Send>;

/// Encodes a snapshot, which would take too long in reput.
type PendingSnapshot = Box<dyn FnOnce() -> Result<SegmentSnapshot, StoreError> + Send>;

/// All segment snapshots of one log.
pub(crate) struct SegmentSnapshots {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    queues: Arc<ConsumeQueues>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Encoders of the applied state at the start of each segment that reput has not reached yet, by the segment's physical
    /// offset.
    state_encoders: BTreeMap<u64, StateEncoder>,
    /// Snapshots that the next checkpoint writes.
    pending: Vec<PendingSnapshot>,
    /// The snapshots that have a file, by the physical offset of their segment. The value is the store time of the last message
    /// before the segment, or `None` until the file has been verified.
    written: BTreeMap<u64, Option<i64>>,
    /// The segments whose snapshot has a copy.
    copied: BTreeSet<u64>,
    /// The snapshot that the log will begin with after the next removal of old segments. It is kept in memory, so that it cannot
    /// become unreadable in the meantime.
    next_first: Option<SegmentSnapshot>,
    /// The physical offset up to which the views are complete and durable.
    checkpointed: u64,
    /// The physical offset below which the views were last asked to remove expired data.
    expired: u64,
    /// The size of the snapshot that was last read or written.
    last_bytes: u64,
}

impl SegmentSnapshots {
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        queues: Arc<ConsumeQueues>,
    ) -> Result<Self, StoreError> {
        let dir = dir.join(DIRECTORY);
        let mut state = State::default();
        for path in disk.list(&dir).map_err(StoreError::io("list", &dir))? {
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            match (parse_offset(name), name.strip_suffix(COPY_SUFFIX).and_then(parse_offset)) {
                (Some(start), _) => drop(state.written.insert(start, None)),
                (None, Some(start)) => drop(state.copied.insert(start)),
                // Any other name is a temporary file left behind by a crash.
                (None, None) => disk.remove(&path).map_err(StoreError::io("remove", &path))?,
            }
        }
        Ok(Self { disk, dir, queues, state: Mutex::new(state) })
    }

    /// Returns the snapshot that the log begins with; `None` if the log begins at physical offset 0 or is empty. `first` is the
    /// physical offset of the first segment file. The snapshot belongs to a later segment if the removal of old segments was
    /// interrupted, or if the first segment's snapshot and its copy are both corrupt. In the latter case this member gives up the
    /// earlier segments, which other members still have.
    ///
    /// # Errors
    /// There is no intact snapshot, or the first one is corrupt and the group has no other member (`is_alone`).
    pub(crate) fn read_first(
        &self,
        first: Option<u64>,
        is_alone: bool,
    ) -> Result<Option<SegmentSnapshot>, StoreError> {
        if first == Some(0) {
            return Ok(None);
        }
        let mut corrupt = None;
        for start in self.segment_starts_from(first.unwrap_or(0)) {
            match self.read(start) {
                Ok(snapshot) => {
                    self.keep_copy(&snapshot);
                    return Ok(Some(snapshot));
                }
                Err(error) if is_alone => return Err(error),
                Err(error) => {
                    tracing::error!(
                        event = "corrupt-data",
                        "the log will begin at a later segment, because this snapshot is unreadable: {error}"
                    );
                    corrupt.get_or_insert(error);
                }
            }
        }
        match (corrupt, first) {
            (Some(error), _) => Err(error),
            (None, None) => Ok(None),
            (None, Some(first)) => Err(StoreError::Corrupt {
                path: self.dir.clone(),
                position: 0,
                physical_offset: first,
                what: "the log begins here, but there is no snapshot of this segment".to_owned(),
            }),
        }
    }

    /// Returns the physical offsets, from `first` on, of the segments that have a snapshot file.
    fn segment_starts_from(&self, first: u64) -> Vec<u64> {
        self.state.lock().written.range(first..).map(|(start, _)| *start).collect()
    }

    /// Reads the snapshot of the segment at `start`. If the file is corrupt, restores it from its copy.
    pub(crate) fn read(&self, start: u64) -> Result<SegmentSnapshot, StoreError> {
        let next = self.state.lock().next_first.clone();
        if let Some(next) = next.filter(|next| next.start() == start) {
            return Ok(next);
        }
        let path = self.path_of(start);
        let read = self.read_file(&path, start).or_else(|error| {
            let Ok(copy) = self.read_file(&self.copy_path_of(start), start) else { return Err(error) };
            tracing::warn!(event = "corrupt-data", "a segment snapshot is restored from its copy: {error}");
            if let Err(error) = self.disk.replace(&path, &copy.encode()) {
                tracing::warn!(
                    event = "disk-failure",
                    "the segment snapshot {} could not be restored: {error}",
                    path.display()
                );
            }
            Ok(copy)
        })?;
        self.state.lock().written.insert(start, Some(read.log_end.last_ms));
        Ok(read)
    }

    /// Reads a snapshot, and checks that it belongs to the segment at the physical offset `start`.
    fn read_file(&self, path: &Path, start: u64) -> Result<SegmentSnapshot, StoreError> {
        let bytes = self.disk.read(path).map_err(StoreError::io("read", path))?;
        self.state.lock().last_bytes = bytes.as_ref().map_or(0, Vec::len) as u64;
        let corrupt = |what: String| StoreError::Corrupt {
            path: path.to_owned(),
            position: 0,
            physical_offset: start,
            what,
        };
        let snapshot =
            SegmentSnapshot::decode(bytes.unwrap_or_default().into()).map_err(|e| corrupt(e.to_string()))?;
        if snapshot.start() != start {
            return Err(corrupt(format!("it is the snapshot of the segment at {}", snapshot.start())));
        }
        Ok(snapshot)
    }

    /// Returns the first intact snapshot from `start` on.
    pub(crate) fn first_intact_from(&self, start: u64) -> Option<SegmentSnapshot> {
        self.segment_starts_from(start).into_iter().find_map(|start| self.read_intact(start))
    }

    /// Returns the newest intact snapshot.
    pub(crate) fn newest_intact(&self) -> Option<SegmentSnapshot> {
        self.segment_starts_from(0).into_iter().rev().find_map(|start| self.read_intact(start))
    }

    /// Reads the snapshot of the segment at `start`. If that fails, forgets the snapshot, so that the log never begins there.
    fn read_intact(&self, start: u64) -> Option<SegmentSnapshot> {
        let read = self.read(start);
        read.inspect_err(|error| {
            tracing::warn!(
                event = "corrupt-data",
                "the log cannot begin at physical offset {start}, where the snapshot is unreadable: {error}"
            );
            self.state.lock().written.remove(&start);
        })
        .ok()
    }

    /// Returns the starts of all segments that have a snapshot, in the order of the log.
    pub(crate) fn segment_starts(&self) -> Vec<u64> {
        self.segment_starts_from(0)
    }

    /// Registers the function that encodes the applied state at the start of a segment. Called before the segment's entries are
    /// applied.
    pub(crate) fn add_state_encoder(&self, start: u64, state: StateEncoder) {
        let mut locked = self.state.lock();
        if locked.state_encoders.len() + locked.pending.len() < PENDING_SNAPSHOTS_MAX
            && !locked.written.contains_key(&start)
        {
            locked.state_encoders.insert(start, state);
        }
    }

    /// Creates the snapshot of the segment that begins at `end`, if a state encoder was registered for it. All earlier messages
    /// must already be readable in the views.
    pub(crate) fn create_snapshot(&self, end: LogEnd, views: &[Arc<dyn View>]) -> Result<(), StoreError> {
        let mut locked = self.state.lock();
        let behind = locked.state_encoders.split_off(&(end.tail.end + 1));
        let before = std::mem::replace(&mut locked.state_encoders, behind);
        let Some((_, state)) = before.into_iter().next_back().filter(|(start, _)| *start == end.tail.end)
        else {
            return Ok(());
        };
        drop(locked);
        let queues = self.queues.max_offsets().filter(|(_, _, next)| *next > 0).collect();
        let parts = views.iter().map(|view| view.snapshot()).collect::<Result<Vec<_>, _>>()?;
        let children = parts.into_iter().find(|part| !part.is_empty()).unwrap_or_default();
        let encode = move || state().map(|state| SegmentSnapshot::new(end, queues, children, &state));
        self.state.lock().pending.push(Box::new(encode));
        Ok(())
    }

    /// Writes the snapshots that were created since the last checkpoint.
    ///
    /// # Errors
    /// A write failed. The unwritten snapshots are kept for the next checkpoint, because the log can begin only at a segment that
    /// has a snapshot, so dropping one would keep older segments from being deleted.
    pub(crate) fn write_pending(&self) -> Result<(), StoreError> {
        let mut pending = VecDeque::from(std::mem::take(&mut self.state.lock().pending));
        while let Some(encode) = pending.pop_front() {
            let snapshot = encode()?;
            let path = self.path_of(snapshot.start());
            let bytes = snapshot.encode();
            let written = self.disk.replace(&path, &bytes).map_err(StoreError::io("write", &path));
            let mut locked = self.state.lock();
            locked.last_bytes = bytes.len() as u64;
            if let Err(error) = written {
                pending.push_front(Box::new(move || Ok(snapshot)));
                pending.extend(locked.pending.drain(..));
                locked.pending = pending.into();
                return Err(error);
            }
            locked.written.insert(snapshot.start(), Some(snapshot.log_end.last_ms));
        }
        Ok(())
    }

    /// Returns the next segment after `start` with an intact snapshot, and the store time of the last message before it.
    pub(crate) fn next_segment_after(&self, start: u64) -> Option<(u64, i64)> {
        loop {
            let next = self.state.lock().written.range(start + 1..).next().map(|(next, ms)| (*next, *ms));
            let (next, known) = next?;
            if let Some(last_ms) =
                known.or_else(|| self.read_intact(next).map(|snapshot| snapshot.log_end.last_ms))
            {
                return Some((next, last_ms));
            }
        }
    }

    /// Records that the checkpoint at `position` is durable. Returns the physical offset below which the log is both expired and
    /// checkpointed, if it has advanced since the last call. The views can delete their data below that offset.
    pub(crate) fn record_checkpoint(&self, position: u64) -> Option<u64> {
        let mut state = self.state.lock();
        state.checkpointed = position;
        let expired = self.queues.expired_end().min(position);
        let is_more = expired > std::mem::replace(&mut state.expired, expired);
        drop(state);
        if expired > 0 {
            self.queues.notify_expiry();
        }
        is_more.then_some(expired)
    }

    /// Returns the position of the last checkpoint since startup.
    pub(crate) fn checkpoint_position(&self) -> u64 {
        self.state.lock().checkpointed
    }

    /// True if a snapshot waits for the next checkpoint.
    pub(crate) fn has_pending(&self) -> bool {
        !self.state.lock().pending.is_empty()
    }

    /// True if old segments can only be removed after another checkpoint.
    pub(crate) fn needs_checkpoint(&self) -> bool {
        let state = self.state.lock();
        !state.pending.is_empty() || self.queues.expired_end() > state.checkpointed
    }

    /// Returns the physical offset of the latest segment after `first` at which the log could begin: its snapshot is intact, and
    /// everything before it has expired and is covered by a checkpoint. That snapshot stays in memory until the log begins there.
    pub(crate) fn next_first_segment(&self, first: u64) -> Option<u64> {
        loop {
            let mut state = self.state.lock();
            let limit = self.queues.expired_end().min(state.checkpointed);
            match &state.next_first {
                Some(next) if next.start() > first => return Some(next.start()),
                _ => state.next_first = None,
            }
            let last = (first < limit).then(|| state.written.range(first + 1..=limit).next_back());
            let start = *last.flatten()?.0;
            drop(state);
            if let Some(snapshot) = self.read_intact(start) {
                self.state.lock().next_first = Some(snapshot);
            }
        }
    }

    /// Removes the snapshots of all segments before `start`.
    pub(crate) fn remove_below(&self, start: u64) -> Result<(), StoreError> {
        let mut locked = self.state.lock();
        let kept = (locked.written.split_off(&start), locked.copied.split_off(&start));
        let removed =
            std::mem::replace(&mut locked.written, kept.0).into_keys().map(|start| self.path_of(start));
        let copies =
            std::mem::replace(&mut locked.copied, kept.1).into_iter().map(|start| self.copy_path_of(start));
        drop(locked);
        for path in removed.chain(copies) {
            self.disk.remove(&path).map_err(StoreError::io("remove", &path))?;
        }
        Ok(())
    }

    /// Removes the snapshots of all segments after `start`, so that the log cannot begin there.
    pub(crate) fn remove_after(&self, start: u64) -> Result<(), StoreError> {
        let later = self.state.lock().written.split_off(&(start + 1));
        let mut paths = later.into_keys().map(|start| self.path_of(start));
        paths.try_for_each(|path| self.disk.remove(&path).map_err(StoreError::io("remove", &path)))
    }

    /// Estimates the snapshots that are missing up to the log's end. A member that catches up lacks many.
    pub(crate) fn unwritten(&self, log_end: u64, segment_bytes: u64) -> SpaceNeed {
        let state = self.state.lock();
        let inodes = (log_end / segment_bytes).saturating_sub(state.checkpointed / segment_bytes);
        SpaceNeed { bytes: inodes * state.last_bytes.max(1).next_multiple_of(DISK_BLOCK_BYTES), inodes }
    }

    /// Writes a backup copy of the snapshot that the log begins with, unless one exists. A failure, such as a full disk, is only
    /// logged, and the next startup tries again.
    pub(crate) fn keep_copy(&self, snapshot: &SegmentSnapshot) {
        let (start, path) = (snapshot.start(), self.copy_path_of(snapshot.start()));
        if self.state.lock().copied.contains(&start) {
            return;
        }
        match self.disk.replace(&path, &snapshot.encode()) {
            Ok(()) => drop(self.state.lock().copied.insert(start)),
            Err(error) => {
                tracing::warn!(
                    event = "disk-failure",
                    "cannot write {}, the copy of a segment snapshot: {error}",
                    path.display()
                )
            }
        }
    }

    /// Returns the path of the snapshot of the segment at the physical offset `start`.
    fn path_of(&self, start: u64) -> PathBuf {
        self.dir.join(offset_name(start))
    }

    fn copy_path_of(&self, start: u64) -> PathBuf {
        self.dir.join(offset_name(start) + COPY_SUFFIX)
    }
}
