//! One member's store: the commit log, its views, and the background work.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index. Reput *dispatches* committed
//! entries, that is, adds them to the views. The *watermarks* record how far the log is durable and committed. A *frame* is a log
//! entry as it is stored on disk. A *command* is a log entry that changes the replicated state, such as the topics.

use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use raftmq_message::record::{RecordView, is_record};
use raftmq_world::HistogramCounts;

use crate::dispatch::checkpoint::{
    self, CheckpointScheduler, CheckpointStep, read_recorded_log_end, recover_views,
};
use crate::dispatch::reput::{Reput, ReputStep};
use crate::dispatch::restore;
use crate::dispatch::snapshot::SegmentSnapshot;
use crate::dispatch::snapshots::{SegmentSnapshots, StateEncoder};
use crate::error::StoreError;
use crate::files::directory::{self, Identity};
use crate::log::commit_log::{AppendedFrame, CommitLog, NewEntry};
use crate::log::disk_space::{DiskFull, DiskSpace, DiskState};
use crate::log::flush::{FlushMode, FlushStep, Flusher};
use crate::log::frame::{FRAME_HEADER_BYTES, FrameKind, decode_frame};
use crate::log::frame_index::EntryPositionHints;
use crate::log::frame_reader::FrameReader;
use crate::log::integrity::{CorruptFrame, ReplacementFrames};
use crate::log::lost_watermarks::{UNBOUNDED_LOSS, open_watermarks};
use crate::log::preallocate::{PreallocateStep, UnwrittenViews};
use crate::log::queue_offsets::{MessagePosition, NO_QUEUE_OFFSET};
use crate::log::recovery::{CorruptionPolicy, RecoveredLog, RecoveryInput, open_log};
use crate::log::segment::{LogSlice, Segments};
use crate::log::topic_changes;
use crate::log::watermarks::{EntryId, LogEnd, Tail};
use crate::scrub::{ScrubStep, ScrubThrottle};
use crate::views::arrivals::ArrivalListener;
use crate::views::consume_queue::{ConsumeQueue, RecordRun};
use crate::views::consume_queues::ConsumeQueues;
use crate::views::unit_rebuilder::UnitRebuilder;
use crate::views::view::View;
use crate::views::view_set::ViewSet;
use crate::worker::{Callback, FailureReporter, StepHandle, StopMode};
use raftmq_world::{Disk, Mutation, World};

/// The directory of the log's segments.
pub(crate) const LOG_DIR: &str = "commitlog";
/// A file of this name makes the next startup truncate the log; see [`Store::schedule_uncommitted_truncation`].
const TRUNCATE_MARKER_FILE: &str = "lost";
/// This many bytes are loaded into the page cache before a record is parsed. They cover its header, and all of a small record.
const FIRST_READ_BYTES: u64 = 4096;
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
    reput: Arc<Reput>,
    checkpoints: Arc<CheckpointScheduler>,
    disk_space: Arc<DiskSpace>,
    preallocator: Arc<StepHandle>,
    scrub: Arc<StepHandle>,
    /// Set to end the two background steps that prepare disk space for the log and verify its checksums.
    stop: Arc<AtomicBool>,
    queues: Arc<ConsumeQueues>,
    /// The commands that drop a topic and were not dispatched before the restart, as (physical offset of the command, topic).
    undispatched_drops: Mutex<Vec<(u64, String)>>,
    /// The startup work that remains to be done; `None` once startup has finished.
    pending_start: Mutex<Option<PendingStart>>,
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    failures: Arc<Failures>,
    /// A view was found to contradict the log, so the next startup rebuilds all views.
    needs_view_rebuild: Arc<AtomicBool>,
    /// The lock on the directory. [`Self::close`] releases it.
    lock: Mutex<Option<Box<dyn Any + Send>>>,
}

/// The input for the last part of startup, which finds the next queue offset of every queue; see [`Store::finish_start`].
#[derive(Clone, Copy)]
struct PendingStart {
    /// The views hold all messages below this physical offset.
    dispatched: u64,
    /// The last entry that was known to be committed before the restart.
    committed: Option<EntryId>,
}

/// The reason why a store has stopped.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The error as a text for the operator.
    pub reason: String,
    /// True if a restart repairs the problem.
    pub is_recoverable: bool,
}

/// Holds the store's first failure, and reports it to the failure listener. Later failures are ignored.
#[derive(Default)]
struct Failures {
    state: Mutex<FailureState>,
}

#[derive(Default)]
struct FailureState {
    first: Option<Failure>,
    listener: Option<Box<dyn Fn(Failure) + Send + Sync>>,
}

impl Failures {
    /// Records the first failure and passes it to the listener. Later failures are ignored.
    fn report(&self, failure: Failure) {
        let mut state = self.state.lock();
        if state.first.is_some() {
            return;
        }
        if let Some(listener) = &state.listener {
            listener(failure.clone());
        }
        state.first = Some(failure);
    }

    /// Returns a callback through which a background step reports an unrecoverable failure.
    fn reporter(self: &Arc<Self>) -> FailureReporter {
        let failures = self.clone();
        Box::new(move |reason| failures.report(Failure { reason, is_recoverable: false }))
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl Store {
    /// Opens or creates the data directory, recovers its files and starts the background work. `view_set` must have been created
    /// for the same directory and disk.
    pub fn open(options: StoreOptions, view_set: ViewSet, world: &World) -> Result<Arc<Self>, StoreError> {
        let StoreOptions { dir, identity, flush, reserve_bytes, corruption, scrub } = options;
        let (disk, clock) = (world.disk.clone(), world.clock.clone());
        check_segment_bytes(identity.segment_bytes)?;
        let lock = directory::lock(&*disk, &dir)?;
        let log_dir = dir.join(LOG_DIR);
        let disk_space = Arc::new(DiskSpace::new(disk.clone(), &dir, reserve_bytes));
        disk_space.make_space_for_start();
        identity.check_or_record(&*disk, &dir, &log_dir)?;
        let truncate_marker = dir.join(TRUNCATE_MARKER_FILE);
        let is_truncation_scheduled =
            disk.read(&truncate_marker).map_err(StoreError::io("read", &truncate_marker))?.is_some();
        let corruption = match corruption {
            CorruptionPolicy::Repair if is_truncation_scheduled => CorruptionPolicy::RepairCommitted,
            other => other,
        };
        let ViewSet { queues, views, topic_changes } = view_set;
        let view_dirs: Vec<_> = views.iter().map(|view| view.dir().to_owned()).collect();
        restore::restore_if_scheduled(&*disk, &dir, &log_dir, &view_dirs)?;
        let (mut watermarks_file, mut watermarks) = open_watermarks(&*disk, &dir, &log_dir)?;
        let snapshots = Arc::new(SegmentSnapshots::open(disk.clone(), &dir, queues.clone())?);
        let snapshot = snapshots.read_first(
            Segments::first_in(&*disk, &log_dir, identity.segment_bytes)?,
            corruption == CorruptionPolicy::Refuse,
        )?;
        let before =
            snapshot.as_ref().map_or(LogEnd::empty(identity.chain_seed()), |snapshot| snapshot.log_end);
        snapshots.remove_below(before.tail.end)?;
        let mut open_from = |checkpoint| {
            let found = RecoveryInput {
                checkpoint,
                watermarks: &mut watermarks,
                watermarks_file: &mut watermarks_file,
            };
            open_log(disk.clone(), &log_dir, identity.segment_bytes, before, found, corruption)
        };
        // If the checkpoint is missing or corrupt, recovery starts reading the log at the newest snapshot instead.
        let newest =
            || snapshots.newest_intact().map(|snapshot| (snapshot.log_end, EntryPositionHints::default()));
        let recorded =
            read_recorded_log_end(&*disk, &dir)?.filter(|(end, _)| end.tail.end >= before.tail.end);
        let mut recovered = open_from(recorded.or_else(newest))?;
        let dispatched = recover_views(&*disk, &dir, &recovered.log, &views)?;
        if dispatched.tail.end < recovered.read_from && Mutation::EndLogAtCorruption.is_on() {
            recovered = open_from(None)?;
        }
        let RecoveredLog { mut log, read_from } = recovered;
        if is_truncation_scheduled {
            disk.remove(&truncate_marker).map_err(StoreError::io("remove", &truncate_marker))?;
        }
        let bytes_read = log.end().saturating_sub(read_from);
        tracing::info!(dir = %dir.display(), end = log.end(), bytes_read, "the log is read");
        log.topic_changes = topic_changes;
        let log = Arc::new(log);
        let failures = Arc::new(Failures::default());
        let needs_view_rebuild = Arc::<AtomicBool>::default();
        let (needs_rebuild, reported_to) = (needs_view_rebuild.clone(), failures.clone());
        let on_unrecoverable =
            move |error: &StoreError| schedule_view_rebuild(&needs_rebuild, &reported_to, error);
        queues.set_repair_log(Box::new(UnitRebuilder::new(
            log.clone(),
            &snapshots,
            queues.tags_code(),
            on_unrecoverable,
        )));
        let flusher = Arc::new(Flusher::new(log.clone(), watermarks, flush));
        let mut flush = FlushStep::new(flusher.clone(), watermarks_file, clock.clone(), failures.reporter());
        flush.sync_recovered_log()?;

        snapshots.record_checkpoint(dispatched.tail.end);
        if dispatched == before {
            queues.restore_offsets(snapshot.as_ref().map_or(&[], |snapshot| &snapshot.queues))?;
        }
        let pending_start = PendingStart { dispatched: dispatched.tail.end, committed: watermarks.committed };
        let reput = Arc::new(Reput::new(log.clone(), snapshots.clone(), views.clone(), dispatched));
        let checkpoints = Arc::new(CheckpointScheduler::new(dispatched.tail.end));
        let stop = Arc::new(AtomicBool::new(false));
        let scrub = ScrubStep::new(
            log.clone(),
            reput.clone(),
            (clock.clone(), scrub),
            read_from,
            stop.clone(),
            failures.reporter(),
        );
        let checkpoint_step = CheckpointStep::new(
            checkpoints.clone(),
            snapshots.clone(),
            views.clone(),
            flusher.clone(),
            (disk.clone(), &dir),
            failures.reporter(),
        );
        let reput_step = ReputStep::new(reput.clone(), checkpoints.clone(), clock, failures.reporter());
        let unwritten = unwritten_space(log.clone(), snapshots.clone(), views);
        let preallocate_step = PreallocateStep::new(
            log.clone(),
            disk_space.clone(),
            unwritten,
            stop.clone(),
            world.clock.clone(),
        );
        preallocate_step.check_disk_space();
        let store = Self {
            log,
            snapshots,
            flusher,
            reput,
            checkpoints,
            disk_space,
            preallocator: Arc::default(),
            scrub: Arc::default(),
            stop,
            queues,
            undispatched_drops: Mutex::default(),
            pending_start: Mutex::new(Some(pending_start)),
            dir,
            disk,
            failures,
            needs_view_rebuild,
            lock: Mutex::new(Some(lock)),
        };
        let threads = &*world.threads;
        // The background steps that receive requests from other steps are started first.
        let started = store
            .flusher
            .start(threads, flush)
            .and_then(|()| store.checkpoints.start(threads, checkpoint_step))
            .and_then(|()| store.reput.start(threads, reput_step))
            .and_then(|()| store.preallocator.start(threads, "raftmq-ahead", Box::new(preallocate_step)))
            .and_then(|()| store.scrub.start(threads, "raftmq-scrub", Box::new(scrub)));
        let preallocator = store.preallocator.clone();
        store.log.growth_notifier.set_waker(Box::new(move || preallocator.wake()));
        let scrub = store.scrub.clone();
        store.log.integrity.set_scrub_waker(Box::new(move || scrub.wake()));
        started.map_err(StoreError::io("start a thread for", &store.dir))?;
        let repairs = matches!(corruption, CorruptionPolicy::Repair | CorruptionPolicy::RepairCommitted);
        match store.finish_start() {
            Err(e) if repairs && store.reput.is_repairable(&e) => {
                tracing::warn!("nothing is appended until the log is repaired: {e}");
                store.log.await_repair();
            }
            finished => finished?,
        }
        Ok(Arc::new(store))
    }

    /// Finishes startup: reads all entries that are not in the views yet, to find the next queue offset of every queue. Nothing
    /// can be appended until this succeeds. [`open`](Self::open) makes the first attempt, which a corrupt entry can interrupt.
    /// Does nothing if startup has finished. May block on disk I/O.
    ///
    /// # Errors
    /// An entry is corrupt. If [`is_being_repaired`](Self::is_being_repaired) is true for the error, call this again later: the
    /// entry is repaired as soon as another member can be reached.
    pub fn finish_start(&self) -> Result<(), StoreError> {
        let mut pending_start = self.pending_start.lock();
        let Some(PendingStart { dispatched, committed }) = *pending_start else { return Ok(()) };
        check_committed(&self.log, committed)?;
        *self.undispatched_drops.lock() = restore_queue_offsets(&self.log, &self.queues, dispatched)?;
        self.log.integrity.finish_start();
        *pending_start = None;
        Ok(())
    }

    /// Sets the listener for the store's first failure. If the store has already failed, the listener is called immediately. A
    /// failed sync is also reported to the callbacks that wait for that sync. The listener must not call back into the store.
    pub fn set_failure_listener(&self, listener: Box<dyn Fn(Failure) + Send + Sync>) {
        let mut state = self.failures.state.lock();
        if let Some(failure) = &state.first {
            listener(failure.clone());
        }
        state.listener = Some(listener);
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

    /// Returns the disk usage, measured at most a second ago; `None` if it is not known yet.
    pub fn disk_state(&self) -> Option<DiskState> {
        self.disk_space.state()
    }

    /// Returns an error if the disk has too little free space, as of a few milliseconds ago. Then append only the entries that
    /// cannot be avoided: an append that fails stops the node.
    pub fn check_disk_space(&self) -> Result<(), DiskFull> {
        self.present_space().check()
    }

    fn present_space(&self) -> &DiskSpace {
        self.disk_space.count_new_pieces(self.log.segments.allocated_end(), self.log.end());
        &self.disk_space
    }

    /// Returns the log's share, in percent, of the disk space that other files do not use, as of a few milliseconds ago.
    pub fn disk_used_percent(&self) -> u8 {
        self.disk_space.used_percent()
    }

    /// Finds the first segment past the physical offset `after` that has a snapshot, and so can become the log's first segment.
    /// Returns its start, and the store time of the last message before it in ms since the epoch. May block on disk I/O.
    pub fn next_segment(&self, after: u64) -> Option<(u64, i64)> {
        self.snapshots.next_segment_after(after)
    }

    /// True if entries of this size can be appended although [`check_disk_space`](Self::check_disk_space) fails. This is for
    /// entries that other members have already stored.
    pub fn has_space_for(&self, bytes: u64) -> bool {
        self.present_space().has_space_for(
            bytes,
            self.log.preallocated_bytes(),
            self.log.segments.allocation_bytes(),
        )
    }

    /// True if a command of this size can be appended, if necessary by using the disk space that is normally kept free. A command
    /// that frees disk space must not fail for lack of it.
    pub fn has_space_for_command(&self, bytes: u64) -> bool {
        self.present_space().has_space_for_command(
            bytes,
            self.log.preallocated_bytes(),
            self.log.segments.allocation_bytes(),
        )
    }

    /// True if commands of this size can be appended without taking the [last space](Self::last_space_bytes).
    pub fn has_spare_space_for(&self, bytes: u64) -> bool {
        let needed = bytes.saturating_mul(2).saturating_add(self.last_space_bytes());
        self.present_space().has_spare_space_for(needed, self.log.preallocated_bytes())
    }

    /// Has the disk count as full earlier, to keep space for the copies of this many pending bytes.
    pub fn keep_space_for(&self, pending_bytes: u64) {
        self.disk_space.keep_space_for(pending_bytes, self.log.segment_bytes());
    }

    /// Returns the bytes that are [kept](Self::keep_space_for). They count as used.
    pub fn kept_bytes(&self) -> u64 {
        self.disk_space.kept().total()
    }

    /// True if there are pending messages, and copies of this size leave the space to carry the others.
    pub fn has_space_to_deliver(&self, bytes: u64) -> bool {
        let carrying = self.disk_space.kept().carrying;
        carrying > 0 && self.has_spare_space_for(bytes + carrying / 2)
    }

    /// Returns the space in the log that a full disk keeps for the entries that free it.
    pub fn last_space_bytes(&self) -> u64 {
        self.log.segments.allocation_bytes() / 2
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

    /// Returns the last entry that this member may have acknowledged and then lost. After a power loss or disk error, an intact
    /// frame can follow a corrupt one, and recovery truncates the log at the corrupt one. `None` when the log has reached that
    /// entry again, or an entry of a later term.
    pub fn possible_loss(&self) -> Option<EntryId> {
        self.flusher.possible_loss()
    }

    /// True if the watermarks are lost, so that this member may have acknowledged any number of entries past its log's end.
    pub fn has_lost_watermarks(&self) -> bool {
        self.possible_loss() == Some(UNBOUNDED_LOSS)
    }

    /// Resets [`possible_loss`](Self::possible_loss). Called when the group no longer relies on this member's past
    /// acknowledgements.
    pub fn clear_possible_loss(&self) {
        self.flusher.clear_possible_loss();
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
        let path = self.dir.join(name);
        self.disk.replace(&path, content).map_err(StoreError::io("write", &path))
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

    /// Returns a queue; `None` if no message was ever dispatched to it.
    pub fn queue(&self, topic: &str, queue_id: u32) -> Option<Arc<ConsumeQueue>> {
        self.queues.get(topic, queue_id)
    }

    /// Returns the record that a ConsumeQueue unit points to; `None` if the log does not reach that far.
    ///
    /// # Errors
    /// The record or the unit is corrupt. The repair is under way.
    pub fn record(&self, physical_offset: u64, size: u32) -> Result<Option<LogSlice>, StoreError> {
        let Some(record) = self.log.slice(physical_offset, size as usize) else { return Ok(None) };
        self.log.verify(record.segment(), physical_offset, record.len())?;
        if !is_record(&record, size) {
            return Err(self.report_bad_view(&record));
        }
        Ok(Some(record))
    }

    /// Returns one slice of the log for each run of adjacent records. Every record must have passed
    /// [`check_record`](Self::check_record). `None` if a record has expired since, or if the unit that points to it is corrupt.
    pub fn records(&self, runs: &[RecordRun]) -> Option<Vec<LogSlice>> {
        let end = self.log.end();
        let mut slices: Vec<LogSlice> = Vec::with_capacity(runs.len());
        for run in runs {
            if run.physical_offset + u64::from(run.len) > end {
                return None;
            }
            let near = slices
                .last()
                .and_then(|last| last.slice_of_same_segment(run.physical_offset, run.len as usize));
            let slice = match near {
                Some(slice) => slice,
                None => self.log.slice(run.physical_offset, run.len as usize)?,
            };
            if !run.matches_records(&slice) {
                self.report_bad_view(&slice);
                return None;
            }
            slices.push(slice);
        }
        Some(slices)
    }

    /// Makes the next startup rebuild the views, because one of them contradicts the log.
    fn report_bad_view(&self, records: &LogSlice) -> StoreError {
        let error = records.segment().corruption_error(
            records.physical_offset(),
            format!("a view names a record of {} bytes here, and the log has no such record", records.len()),
        );
        schedule_view_rebuild(&self.needs_view_rebuild, &self.failures, &error);
        error
    }

    /// Returns an error if the record that a ConsumeQueue unit points to cannot be read now.
    ///
    /// # Errors
    /// See [`record`](Self::record).
    #[inline]
    pub fn check_record(&self, physical_offset: u64, size: u32) -> Result<(), StoreError> {
        if self.log.integrity.is_verified_without_lock(physical_offset, physical_offset + u64::from(size)) {
            return Ok(());
        }
        self.record(physical_offset, size).map(drop)
    }

    /// Returns the dispatched bytes at a physical offset if they look like a record of a queue. A part of a
    /// message's body can look like one too, which only [`record_at`](Self::record_at) rules out.
    pub(crate) fn unproven_record_at(&self, physical_offset: u64) -> Option<LogSlice> {
        let dispatched = self.dispatched_physical_offset();
        let readable = dispatched.checked_sub(physical_offset)?;
        let segment = self.log.segments.segment_at(physical_offset).ok()?;
        // Bytes are loaded first, because an unreadable sector under a memory map would end the process.
        self.log.load_pages(physical_offset..physical_offset + FIRST_READ_BYTES).ok()?;
        let bytes = segment.file.bytes().get((physical_offset - segment.base) as usize..)?;
        let bytes = bytes.get(..usize::try_from(readable).ok()?).unwrap_or(bytes);
        let record = RecordView::parse(bytes).ok()?;
        let here = record.physical_offset() as u64 == physical_offset
            && record.queue_offset() as u64 != NO_QUEUE_OFFSET;
        let found = here.then(|| LogSlice::new(segment.clone(), physical_offset, record.total_size()))??;
        // The checksum is verified last, so that a client's offset that points to no record is not reported as corruption.
        self.log.verify(&segment, physical_offset, found.len()).ok()?;
        Some(found)
    }

    /// Calls back when a durable checkpoint covers the views up to a physical offset. The next startup then reads only the log
    /// after that, and removes nothing before it. The callback is dropped if no such checkpoint is made.
    pub fn notify_when_checkpointed(&self, physical_offset: u64, callback: Callback) {
        self.checkpoints.notify_when_made(physical_offset, callback);
    }

    /// True if an error is caused by corrupt committed entries that are being replaced with another member's. The caller can then
    /// try again later.
    pub fn is_being_repaired(&self, error: &StoreError) -> bool {
        self.reput.is_being_repaired(error)
    }

    /// Sets the listener that is called, on any thread, whenever a corrupt frame is found in the log. It has to fetch the frames
    /// from other members and pass them to [`repair`](Self::repair).
    pub fn set_corruption_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.log.integrity.set_corruption_listener(listener);
    }

    /// Makes the next startup truncate the log before the first corrupt entry that is not known to be committed. Called when no
    /// other member has that entry.
    ///
    /// # Errors
    /// The disk refused the write.
    pub fn schedule_uncommitted_truncation(&self) -> Result<(), StoreError> {
        self.write_file(TRUNCATE_MARKER_FILE, b"")
    }

    /// True if the entry at a physical offset is known to be committed.
    pub fn is_committed_at(&self, physical_offset: u64) -> bool {
        physical_offset < self.reput.known_committed_end()
    }

    /// The physical offset below which this member has the log, and knows it to be committed.
    pub fn committed_end(&self) -> u64 {
        self.reput.known_committed_end().min(self.log.end())
    }

    /// Reads up to `len_max` committed bytes of one segment without verifying them; `None` if there are none at this physical
    /// offset. May block on disk I/O.
    pub fn committed_bytes(&self, physical_offset: u64, len_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let Ok(segment) = self.log.segments.segment_at(physical_offset) else { return Ok(None) };
        let left = segment.end().min(self.committed_end()).saturating_sub(physical_offset);
        if left == 0 {
            return Ok(None);
        }
        let (position, mut bytes) = (physical_offset - segment.base, vec![0; left.min(len_max) as usize]);
        segment.file.read_at(position, &mut bytes).map_err(StoreError::io_at(
            "read",
            segment.file.path(),
            position,
        ))?;
        Ok(Some(bytes))
    }

    /// The corrupt frames that are known so far.
    pub fn corrupt_frames(&self) -> Vec<CorruptFrame> {
        self.log.integrity.corrupt_frames()
    }

    /// The number of frames that were repaired since startup.
    pub fn repaired_count(&self) -> u64 {
        self.log.integrity.repaired_count()
    }

    /// Replaces a [corrupt frame](CorruptFrame) durably. `frames` are another member's consecutive frames from `physical_offset`
    /// on; only those that cover corrupt bytes are written. If they are not known to be committed (`are_committed` is false),
    /// they must cover the whole corrupt range, and the next frame in this log must continue their checksum chain. That proves
    /// that they equal the frames that were lost.
    ///
    /// # Errors
    /// Errors are passed to `callback`: the frames do not match this log, or the write failed.
    pub fn repair(&self, physical_offset: u64, frames: Bytes, are_committed: bool, callback: Callback) {
        self.log.integrity.add_replacement(ReplacementFrames {
            physical_offset,
            frames,
            are_committed,
            callback,
        });
    }

    /// Returns consecutive committed frames from `physical_offset` on: at least one, and not much more than `bytes_max` bytes.
    /// Empty if no frame begins there, or if the frame is corrupt here too. May block on disk I/O.
    pub fn committed_frames(&self, physical_offset: u64, bytes_max: usize) -> Vec<u8> {
        self.frames_below(self.reput.known_committed_end(), physical_offset, bytes_max)
    }

    /// Like [`committed_frames`](Self::committed_frames), but also returns frames that are not committed. The requester has to
    /// check that they are the same frames that it has lost.
    pub fn frames(&self, physical_offset: u64, bytes_max: usize) -> Vec<u8> {
        self.frames_below(self.log.end(), physical_offset, bytes_max)
    }

    /// Like [`committed_frames`](Self::committed_frames), for the frames below the physical offset `end`.
    fn frames_below(&self, end: u64, physical_offset: u64, bytes_max: usize) -> Vec<u8> {
        let (mut at, mut frames, mut reader) = (physical_offset, Vec::new(), FrameReader::default());
        let Ok(segment) = self.log.segments.segment_at(physical_offset) else { return frames };
        let end = segment.end().min(end);
        while at + FRAME_HEADER_BYTES as u64 <= end && frames.len() < bytes_max {
            let read = reader.read_frame(&segment, at).map(decode_frame);
            let Ok(Ok((header, ..))) = read else { break };
            let Ok(frame) = reader.read_frame(&segment, at) else { break };
            if header.physical_offset != at || header.end() > end {
                break;
            }
            frames.extend_from_slice(&frame[..header.frame_len()]);
            at = header.end();
        }
        frames
    }

    /// Registers `state`, which encodes the applied state, for the snapshot of the segment that begins at `start`. Call this
    /// before the entries of that segment are applied; `state` is called later. See [`SegmentSnapshot`].
    pub fn add_state_encoder(&self, start: u64, state: StateEncoder) {
        self.snapshots.add_state_encoder(start, state);
    }

    /// Sets the listener that is called, on any thread, when there may be segments to [remove](Self::removable_end).
    pub fn set_expiry_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        self.queues.set_expiry_listener(listener);
    }

    /// Returns the start of the last segment before which everything has expired, so that the log can begin there. `None` if the
    /// log already begins there. May block on disk I/O when the answer is not cached.
    pub fn removable_end(&self) -> Option<u64> {
        self.snapshots.next_first_segment(self.log.prefix_end().tail.end)
    }

    /// Lets the dispatched messages below a physical offset expire on this member alone.
    pub fn expire_below(&self, physical_offset: u64) {
        self.queues.expire(physical_offset.min(self.dispatched_physical_offset()));
    }

    /// The physical offset below which the views are durable.
    pub fn checkpointed_physical_offset(&self) -> u64 {
        self.snapshots.checkpoint_position()
    }

    /// Returns the bytes by which the log can grow while half of the reserve stays free, if that is known.
    pub fn spare_bytes(&self) -> Option<u64> {
        Some(self.present_space().spare_bytes()?.saturating_add(self.log.preallocated_bytes()))
    }

    /// Removes the ConsumeQueue files whose messages have all expired. May block on disk I/O.
    pub fn remove_expired_queue_files(&self) -> Result<(), StoreError> {
        self.queues.drop_below(self.queues.expired_end().min(self.snapshots.checkpoint_position()))
    }

    /// Returns the snapshot of the segment that begins at `start`. May block on disk I/O.
    pub fn snapshot(&self, start: u64) -> Result<SegmentSnapshot, StoreError> {
        self.snapshots.read(start)
    }

    /// Returns the first intact snapshot of a segment that begins at `start` or later. May block on disk I/O.
    pub fn snapshot_from(&self, start: u64) -> Option<SegmentSnapshot> {
        self.snapshots.first_intact_from(start)
    }

    /// Returns the starts of all segments that have a snapshot, in the order of the log.
    pub fn snapshot_starts(&self) -> Vec<u64> {
        self.snapshots.segment_starts()
    }

    /// Removes the log before a snapshot durably. Readers that hold a slice of the removed part can continue. This can take a
    /// long time.
    pub fn remove_below(&self, snapshot: &SegmentSnapshot) -> Result<(), StoreError> {
        self.log.remove_below(snapshot.log_end, self.disk_space.can_grow_log())?;
        self.snapshots.remove_below(snapshot.start())?;
        self.snapshots.keep_copy(snapshot);
        Ok(())
    }

    /// Makes the next startup replace the log and all views by a snapshot, or by an empty log if it is `None`.
    pub fn schedule_restore(&self, snapshot: Option<&SegmentSnapshot>) -> Result<(), StoreError> {
        if self.check_disk_space().is_err() {
            // The restore writes its snapshot twice before it deletes anything.
            self.snapshots.remove_after(self.min_physical_offset())?;
        }
        restore::schedule_restore(&*self.disk, &self.dir, snapshot)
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

    /// Sets the listener that is called whenever reput has made a batch of messages readable. Replaces an earlier listener.
    pub fn set_arrival_listener(&self, listener: ArrivalListener) {
        self.queues.set_arrival_listener(listener);
    }

    /// Stops the background work, makes everything durable and records a clean stop. Nothing can be appended after that. The
    /// directory can be opened again. A second call does nothing. Must not be called from callbacks and listeners.
    pub fn close(&self) -> Result<(), StoreError> {
        let Some(_lock) = self.lock.lock().take() else { return Ok(()) };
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
        if self.lock.lock().is_none() {
            return;
        }
        self.stop_views(StopMode::Immediate);
        self.log.stop_writes();
        self.flusher.abandon();
        self.join_background_steps();
    }
}

/// Returns an error if the log's entry at the index of `committed` has a different term, because committed entries must never
/// change (*Invariant 3*). The log may end before that index, if this member had not flushed the entry yet. The check is skipped
/// if recovery has not read the entry.
fn check_committed(log: &CommitLog, committed: Option<EntryId>) -> Result<(), StoreError> {
    let was_read = |committed: &EntryId| {
        log.is_position_cached(committed.index)
            && log.last().is_some_and(|last| last.index >= committed.index)
    };
    let reached = committed.filter(was_read);
    let Some(committed) = reached else { return Ok(()) };
    match log.frame(committed.index)?.map(|frame| frame.id()) {
        Some(found) if found != committed => Err(StoreError::Divergence(format!(
            "entry {committed:?} was committed, and the log has {found:?} in its place"
        ))),
        _ => Ok(()),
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
            "asked to truncate the log at physical offset {}, and it is committed up to {dispatchable}",
            tail.end
        )));
    }
    Ok(Some(tail))
}

/// Returns the function that measures the files which the next checkpoints will write.
fn unwritten_space(
    log: Arc<CommitLog>,
    snapshots: Arc<SegmentSnapshots>,
    views: Vec<Arc<dyn View>>,
) -> UnwrittenViews {
    Box::new(move || {
        let of_snapshots = snapshots.unwritten(log.end(), log.segment_bytes());
        views.iter().fold(of_snapshots, |sum, view| sum + view.unwritten())
    })
}

/// Makes the next startup rebuild the views, and reports that to the failure listener.
fn schedule_view_rebuild(needs_view_rebuild: &AtomicBool, failures: &Failures, error: &StoreError) {
    if !needs_view_rebuild.swap(true, Ordering::Relaxed) {
        let reason = format!("the next start rebuilds the views from the log: {error}");
        failures.report(Failure { reason, is_recoverable: true });
    }
}

pub(crate) fn check_segment_bytes(segment_bytes: u64) -> Result<(), StoreError> {
    if (SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&segment_bytes) && segment_bytes.is_multiple_of(4096)
    {
        return Ok(());
    }
    Err(StoreError::Illegal(format!(
        "a segment of {segment_bytes} bytes: it must be a multiple of 4096 within {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX}"
    )))
}

/// Sets the next queue offsets at the log's end, from the ConsumeQueues and the entries that are not dispatched yet. Returns the
/// topics that these entries drop, with the physical offsets of the commands.
fn restore_queue_offsets(
    log: &CommitLog,
    queues: &ConsumeQueues,
    dispatched: u64,
) -> Result<Vec<(u64, String)>, StoreError> {
    let mut offsets = log.new_queue_offsets();
    for (topic, queue_id, next) in queues.max_offsets() {
        offsets.set_next_offset(&topic, queue_id, next)?;
    }
    let (mut drops, mut readable) = (Vec::new(), dispatched);
    let mut cursor = log.cursor_at(dispatched);
    loop {
        if cursor.position() >= readable && readable < log.end() {
            // The cursor reads through a memory map, where an unreadable sector would end the process. So the pages are loaded
            // first.
            let end = log.segments.end_of(readable);
            log.load_pages(readable..end)?;
            readable = end;
        }
        let Some(frame) = cursor.next()? else { break };
        let dropped = topic_changes::dropped_topics(log.topic_changes, frame.command()).into_iter();
        drops.extend(dropped.map(|topic| (frame.header.physical_offset, topic)));
        if !Mutation::KeepCountersAtStart.is_on() {
            offsets.change_topics(frame.header.physical_offset, frame.command(), log.topic_changes);
        }
        if frame.header.kind == FrameKind::Messages {
            let start = frame.header.physical_offset + frame.header.records_at() as u64;
            offsets.check_records(frame.records(), start)?;
        }
    }
    offsets.finish_recovery();
    log.set_queue_offsets(offsets);
    Ok(drops)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::recovery::tests::log_of_blanks;
    use crate::log::watermarks::Watermarks;

    #[test]
    fn log_with_other_entry_than_committed_one_is_divergence() {
        let dir = tempfile::tempdir().unwrap();
        let log = log_of_blanks(dir.path(), Watermarks::default(), 4, 3);
        let check = |term, index| check_committed(&log, Some(EntryId { term, index }));
        assert!(check_committed(&log, None).is_ok());
        assert!(check(4, 2).is_ok() && check(5, 3).is_ok());
        for (term, index) in [(3, 1), (5, 1), (5, 2)] {
            assert!(matches!(check(term, index), Err(StoreError::Divergence(_))), "{term} {index}");
        }
    }
}
