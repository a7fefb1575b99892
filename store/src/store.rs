//! One member's store: the commit log, its views, and the background work.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index. Reput *dispatches* committed
//! entries, that is, adds them to the views. The *watermarks* record how far the log is durable and committed. A *frame* is a log
//! entry as it is stored on disk. A *command* is a log entry that changes the replicated state, such as the topics.
//!
//! This file appends, commits and closes. The other methods of [`Store`] are in these modules:
//!
//! | module | content |
//! |---|---|
//! | `start` | opening and recovery |
//! | `records` | reading queues and messages |
//! | `space` | what fits on the disk |
//! | `expiry` | removal of old segments; snapshots |
//! | `repair` | lost and corrupt entries |
//! | `failures` | the first failure |

mod expiry;
mod failures;
mod records;
mod repair;
mod space;
mod start;

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};
use raftmq_world::HistogramCounts;

use crate::dispatch::checkpoint::{self, CheckpointScheduler};
use crate::dispatch::reput::Reput;
use crate::dispatch::snapshots::SegmentSnapshots;
use crate::error::StoreError;
use crate::files::directory::Identity;
use crate::log::commit_log::{AppendedFrame, CommitLog, NewEntry};
use crate::log::disk_space::DiskSpace;
use crate::log::flush::{FlushMode, Flusher};
use crate::log::queue_offsets::MessagePosition;
use crate::log::recovery::CorruptionPolicy;
use crate::log::topic_changes;
use crate::log::watermarks::{EntryId, Tail};
use crate::scrub::ScrubThrottle;
use crate::views::child_queues::ChildQueues;
use crate::views::consume_queues::ConsumeQueues;
use crate::worker::{Callback, StepHandle, StopMode};
use failures::Failures;
pub use failures::{Failure, Restart};
use raftmq_world::Disk;

/// The directory of the log's segments.
pub(crate) const LOG_DIR: &str = "commitlog";
/// A file of this name makes the next startup truncate the log; see [`Store::schedule_uncommitted_truncation`].
const TRUNCATE_MARKER_FILE: &str = "lost";
/// The smallest segment, which holds a few small entries. Only tests use segments this small.
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// The largest segment: a position within a segment has to fit into 32 bits.
pub const SEGMENT_BYTES_MAX: u64 = 2 << 30;

/// The settings that a store is opened with.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The data directory.
    pub dir: PathBuf,
    /// The settings that the directory was created with, and has to be opened with again.
    pub identity: Identity,
    /// Decides whether an entry counts as stored once it is written, or only once it is synced.
    pub flush: FlushMode,
    /// The disk space, in bytes, that the log leaves free for views and small files. `None` means 256 MiB, or a sixteenth of the
    /// disk if that is less.
    pub reserve_bytes: Option<u64>,
    /// Decides what happens to corrupt entries that are found at startup.
    pub corruption: CorruptionPolicy,
    /// The rate limit for verifying checksums in the background. All logs of a process share it.
    pub scrub: ScrubThrottle,
}

/// The files of one member. Only the Raft log storage writes; any thread can read.
///
/// Background work runs as *steps*, tasks that the thread pool of the [`World`] calls repeatedly. Only [`Store::close`] and the
/// destructor wait for a step. If a store is dropped without being closed, its files are left as a killed process would leave
/// them.
pub struct Store {
    log: Arc<CommitLog>,
    snapshots: Arc<SegmentSnapshots>,
    flusher: Arc<Flusher>,
    pub(crate) reput: Arc<Reput>,
    checkpoints: Arc<CheckpointScheduler>,
    disk_space: Arc<DiskSpace>,
    preallocator: Arc<StepHandle>,
    scrub: Arc<StepHandle>,
    /// Set to end the two background steps that prepare disk space for the log and verify its checksums.
    stop: Arc<AtomicBool>,
    queues: Arc<ConsumeQueues>,
    children: Arc<ChildQueues>,
    /// The commands that drop a topic and were not dispatched before the restart, as (physical offset of the command, topic).
    undispatched_drops: Mutex<Vec<(u64, String)>>,
    /// The startup work that remains to be done; `None` once startup has finished.
    pending_start: Mutex<Option<PendingStart>>,
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    failures: Arc<Failures>,
    /// A view was found to contradict the log, so the next startup rebuilds all views.
    needs_view_rebuild: Arc<AtomicBool>,
    /// The lock on the directory. [`Self::close`] releases it once nobody [keeps the store open](Self::keep_open). The mutex only
    /// makes it `Sync`.
    lock: RecursiveRwLock<Option<Mutex<Box<dyn Any + Send>>>>,
}

/// The input for the last part of startup, which finds the next queue offset of every queue; see [`Store::finish_start`].
#[derive(Clone, Copy)]
struct PendingStart {
    /// The views hold all messages below this physical offset.
    dispatched: u64,
    /// The last entry that was known to be committed before the restart.
    committed: Option<EntryId>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Store {
    /// Sets the listener for the store's first failure. If the store has already failed, the listener is called immediately. A
    /// failed sync is also reported to the callbacks that wait for that sync. The listener must not call back into the store.
    pub fn set_failure_listener(&self, listener: Box<dyn Fn(Failure) + Send + Sync>) {
        self.failures.set_listener(listener);
    }

    /// Passes the error of a caller's write to the failure listener, if the cause is a lack of space. A caller that cannot go on
    /// without the write calls this before it stops, so that the member starts again by itself.
    pub fn report_lack_of_space(&self, operation: &str, error: &StoreError) {
        if error.lacks_space() {
            self.failures.report(Failure::of(operation, error));
        }
    }

    /// The commit log, for reading.
    pub fn log(&self) -> &CommitLog {
        &self.log
    }

    /// Appends an entry as the leader; see [`CommitLog::append`].
    pub fn append(
        &self,
        entry: NewEntry<'_>,
        positions: &mut Vec<MessagePosition>,
    ) -> Result<AppendedFrame, StoreError> {
        self.log.append(entry, positions)
    }

    /// Verifies the checksums of a leader's frame, and appends it as a follower; see [`CommitLog::append_frame`].
    pub fn append_frame(&self, id: EntryId, frame: &[u8]) -> Result<AppendedFrame, StoreError> {
        let EntryId { term, index } = id;
        let broken =
            |e| StoreError::Illegal(format!("entry {index} of term {term} was received broken: {e}"));
        self.log.append_frame(id, &crate::VerifiedFrame::new(frame).map_err(broken)?)
    }

    /// Returns the mode that decides when an entry counts as stored.
    pub fn flush_mode(&self) -> FlushMode {
        self.flusher.mode()
    }

    /// Returns the durations of the log's syncs since the store was opened.
    pub fn sync_times(&self) -> HistogramCounts {
        self.flusher.sync_times.counts()
    }

    /// Calls back when everything appended so far is as durable as the flush mode demands.
    pub fn notify_when_stored(&self, callback: Callback) {
        self.flusher.notify_when_stored(callback);
    }

    /// Makes everything appended so far durable, in every flush mode, and calls back.
    pub fn flush(&self, callback: Callback) {
        self.flusher.flush(callback);
    }

    /// Removes the entries after `last` durably (all entries if it is `None`), and calls back. After that no crash can bring them
    /// back. None of them may be committed according to [`set_committed`](Self::set_committed) or [`commit`](Self::commit).
    /// Nothing may be appended before the callback.
    pub fn truncate_after(&self, last: Option<u64>, callback: Callback) {
        let (log, reput) = (self.log.clone(), self.reput.clone());
        let find_tail = move |committed| tail_after(&log, &reput, last, committed);
        match find_tail(self.flusher.committed()) {
            Ok(Some(_)) => self.flusher.truncate_after(last, Box::new(find_tail), callback),
            other => callback(other.map(drop)),
        }
    }

    /// Sets the end of the committed part of the log, which has to be the end of a frame. Reput dispatches messages up to there.
    pub fn commit(&self, physical_offset: u64) {
        self.reput.commit(physical_offset);
    }

    /// Like [`commit`](Self::commit), but for use at startup: commands up to `physical_offset` were applied before the restart.
    /// Topics that they dropped are hidden, as by [`hide_dropped_topics`](Self::hide_dropped_topics), until dispatch has reached
    /// the same commands again.
    pub fn commit_applied(&self, physical_offset: u64) {
        for (at, topic) in std::mem::take(&mut *self.undispatched_drops.lock()) {
            if at < physical_offset {
                self.hide_topic(&topic, at);
            }
        }
        self.commit(physical_offset);
    }

    /// Hides the queues of all topics that the command at `physical_offset` drops. Call this before the command is applied: reput
    /// removes the queues only later, and until then a new topic of the same name would show the dropped topic's messages.
    pub fn hide_dropped_topics(&self, command: &[u8], physical_offset: u64) {
        for topic in topic_changes::dropped_topics(self.log.topic_changes, command) {
            self.hide_topic(&topic, physical_offset);
        }
    }

    /// Hides a topic's queues from readers, because the command at `physical_offset` drops the topic.
    fn hide_topic(&self, topic: &str, physical_offset: u64) {
        // After a restart, a command can be applied again although it is already dispatched. Its queues are gone by then.
        if physical_offset >= self.dispatched_physical_offset() {
            self.queues.hide_topic(topic, physical_offset);
        }
    }

    /// Records the last committed entry, so that it is known after a restart. It is persisted with the next watermark write.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] if the term and index of `id` contradict those of the previously committed entry.
    pub fn set_committed(&self, id: EntryId) -> Result<(), StoreError> {
        self.flusher.set_committed(id)
    }

    /// Returns the last entry known to be committed. After a restart this can be older than the last committed entry.
    pub fn committed(&self) -> Option<EntryId> {
        self.flusher.committed()
    }

    /// Calls back when everything below `physical_offset` is readable in every view. The number of waiting callbacks is limited:
    /// if there are too many, the oldest one gets an error.
    pub fn notify_when_dispatched(&self, physical_offset: u64, callback: Callback) {
        self.reput.notify_when_dispatched(physical_offset, callback);
    }

    /// Reads a small file in the data directory. The layers above the store keep their own state in such files.
    pub fn read_file(&self, name: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let path = self.dir.join(name);
        self.disk.read(&path).map_err(StoreError::io("read", &path))
    }

    /// The path of a small file in the data directory.
    pub fn path_of(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Replaces a small file in the data directory durably.
    pub fn write_file(&self, name: &str, content: &[u8]) -> Result<(), StoreError> {
        let _open = self.keep_open()?;
        let path = self.dir.join(name);
        self.disk.replace(&path, content).map_err(StoreError::io("write", &path))
    }

    /// Calls back when a durable checkpoint covers the views up to a physical offset. The next startup then reads only the log
    /// after that, and removes nothing before it. The callback is dropped if no such checkpoint is made.
    pub fn notify_when_checkpointed(&self, physical_offset: u64, callback: Callback) {
        self.checkpoints.notify_when_made(physical_offset, callback);
    }

    /// True if the entry at a physical offset is known to be committed.
    pub fn is_committed_at(&self, physical_offset: u64) -> bool {
        physical_offset < self.reput.known_committed_end()
    }

    /// The physical offset below which this member has the log, and knows it to be committed.
    pub fn committed_end(&self) -> u64 {
        self.reput.known_committed_end().min(self.log.end())
    }

    /// The physical offset below which the views are durable.
    pub fn checkpointed_physical_offset(&self) -> u64 {
        self.snapshots.checkpoint_position()
    }

    /// The physical offset of the first byte that the log still has.
    pub fn min_physical_offset(&self) -> u64 {
        self.log.start()
    }

    /// The physical offset just past the last appended frame.
    pub fn max_physical_offset(&self) -> u64 {
        self.log.end()
    }

    /// The physical offset below which everything is durable on this member.
    pub fn flushed_physical_offset(&self) -> u64 {
        self.flusher.flushed()
    }

    /// The physical offset below which everything is dispatched, so that consumers can read it.
    pub fn dispatched_physical_offset(&self) -> u64 {
        self.reput.dispatched()
    }

    /// True if consumers can read every committed message.
    pub fn has_dispatched_all(&self) -> bool {
        self.reput.dispatched() >= self.reput.committed()
    }

    /// Returns a guard that delays [`close`](Self::close), for a caller that changes files on its own thread. Such a job goes on
    /// when its task is aborted, and would otherwise change the files of the next store in this directory.
    ///
    /// # Errors
    /// The store is closed.
    pub(crate) fn keep_open(&self) -> Result<impl Sized, StoreError> {
        RecursiveRwLockReadGuard::try_map(self.lock.read(), Option::as_ref)
            .map_err(|_| StoreError::Stopped("it was closed".to_owned()))
    }

    /// Stops the background work, makes everything durable and records a clean stop. Nothing can be appended after that. The
    /// directory can be opened again. A second call does nothing. Must not be called from callbacks and listeners.
    pub fn close(&self) -> Result<(), StoreError> {
        let Some(_lock) = self.lock.write().take() else { return Ok(()) };
        // The steps that fill the views stop first, because the last checkpoint needs the flusher.
        self.stop_views(StopMode::Checkpoint);
        let closed = self.flusher.close();
        // Closing the flusher normally stops writes to the log, but not if the flusher had failed before.
        self.log.stop_writes();
        self.join_background_steps();
        if self.needs_view_rebuild.load(Ordering::Relaxed) {
            return closed.and(checkpoint::remove(&*self.disk, &self.dir));
        }
        closed
    }

    /// Stops reput and checkpoints, and tells the preallocation and scrub steps to stop.
    fn stop_views(&self, mode: StopMode) {
        self.stop.store(true, Ordering::Relaxed);
        self.preallocator.wake();
        self.scrub.wake();
        self.reput.stop(mode);
        self.checkpoints.stop(mode);
    }

    fn join_background_steps(&self) {
        self.preallocator.join();
        self.scrub.join();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        if self.lock.get_mut().is_none() {
            return;
        }
        self.stop_views(StopMode::Immediate);
        self.log.stop_writes();
        self.flusher.abandon();
        self.join_background_steps();
    }
}

/// Returns the log's end once the entries after `last` are removed; `None` if there is nothing to remove. An entry that is
/// committed or may already be dispatched cannot be removed.
fn tail_after(
    log: &CommitLog,
    reput: &Reput,
    last: Option<u64>,
    committed: Option<EntryId>,
) -> Result<Option<Tail>, StoreError> {
    let Some(tail) = log.tail_after(last, committed)? else { return Ok(None) };
    let dispatchable = reput.committed();
    if tail.end < dispatchable {
        return Err(StoreError::Divergence(format!(
            "cannot truncate the log at physical offset {}, because it is committed up to {dispatchable}",
            tail.end
        )));
    }
    Ok(Some(tail))
}

pub(crate) fn check_segment_bytes(segment_bytes: u64) -> Result<(), StoreError> {
    if (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes) && segment_bytes.is_multiple_of(4096)
    {
        return Ok(());
    }
    Err(StoreError::Illegal(format!(
        "a segment of {segment_bytes} bytes is not allowed: the size must be a multiple of 4096 between \
         {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX}"
    )))
}
