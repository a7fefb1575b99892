//! Reput: follows the committed log and fills the views.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index. A *step* is a background task that
//! does a little work each time it is called. The *scrub* verifies the log's checksums in the background.
//!
//! *Invariant 4*: views hold committed messages only, and can be rebuilt from the log. `checkpoint.rs` records periodically how
//! far they are durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_message::record::RecordView;
use raftmq_world::{Clock, Next, Step, Threads};

use crate::dispatch::checkpoint::{Checkpoint, CheckpointScheduler};
use crate::dispatch::snapshots::SegmentSnapshots;
use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::frame::FrameKind;
use crate::log::log_cursor::LogFrame;
use crate::log::page_cache::CacheTrimmer;
use crate::log::queue_offsets::NO_QUEUE_OFFSET;
use crate::log::segment::Segment;
use crate::log::topic_changes::{self, TopicChange};
use crate::log::watermarks::{LogEnd, Tail};
use crate::views::view::{CommittedRecord, PropertyNames, View};
use crate::worker::{Callback, FailureReporter, StepHandle, StopMode};

/// The log is dispatched in batches of this size. Consumers see a message when its whole batch is dispatched, so the size limits
/// the delay of a new message behind a backlog.
const BATCH_BYTES: u64 = 1 << 20;
/// Time between two checkpoints while messages arrive. If the process is killed, at most this interval's messages are dispatched
/// again at startup.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
/// Replaces `CHECKPOINT_INTERVAL` while the snapshot of a new segment is waiting for a checkpoint to write it.
const SNAPSHOT_INTERVAL: Duration = Duration::from_secs(1);
/// After this many dispatched bytes a checkpoint is made early, because startup recovery reads everything after the last
/// checkpoint before the member serves clients.
const CHECKPOINT_BYTES: u64 = 64 << 20;
/// Time between two attempts to dispatch a corrupt frame that is being repaired.
const REPAIR_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The pause between two batches of a log that [nobody reads](crate::log::usage). It saves a thread switch for each entry.
const UNREAD_PAUSE: Duration = Duration::from_millis(5);
/// The largest number of callbacks that wait for dispatch.
const WAITERS_MAX: usize = 64;

/// Dispatches committed entries into the views. It is shared between the store's callers and the background [`ReputStep`].
pub(crate) struct Reput {
    log: Arc<CommitLog>,
    snapshots: Arc<SegmentSnapshots>,
    views: Vec<Arc<dyn View>>,
    /// Names of the properties that the views extract from every record.
    properties: PropertyNames,
    /// Everything below this physical offset is dispatched and readable.
    dispatched: AtomicU64,
    /// No view shows a message beyond this physical offset. It is ahead of `dispatched` while the views publish a batch.
    revealed: AtomicU64,
    /// The id, position, checksum and store time of the last dispatched entry.
    end: Mutex<LogEnd>,
    target: Mutex<ReputState>,
    worker: StepHandle,
}

#[derive(Default)]
struct ReputState {
    /// The physical offset up to which the log is committed.
    committed: u64,
    /// Callbacks with the physical offset that each waits for, the oldest first.
    waiters: Vec<(u64, Callback)>,
    /// True if the background step will check `committed` again anyway, so it needs no wake-up.
    is_awake: bool,
    /// Set when the background step has to end.
    stop: Option<StopMode>,
    /// The reason why dispatch has stopped.
    stop_reason: Option<String>,
}

impl Reput {
    pub(crate) fn new(
        log: Arc<CommitLog>,
        snapshots: Arc<SegmentSnapshots>,
        views: Vec<Arc<dyn View>>,
        end: LogEnd,
    ) -> Self {
        let dispatched = end.tail.end;
        let properties = PropertyNames::new(views.iter().flat_map(|view| view.properties()).copied());
        Self {
            log,
            snapshots,
            views,
            properties,
            dispatched: AtomicU64::new(dispatched),
            revealed: AtomicU64::new(dispatched),
            end: Mutex::new(end),
            target: Mutex::new(ReputState { committed: dispatched, ..ReputState::default() }),
            worker: StepHandle::default(),
        }
    }

    pub(crate) fn start(&self, threads: &dyn Threads, step: ReputStep) -> std::io::Result<()> {
        self.worker.start(threads, "raftmq-reput", Box::new(step))
    }

    pub(crate) fn views(&self) -> &[Arc<dyn View>] {
        &self.views
    }

    /// The physical offset up to which dispatch may go.
    pub(crate) fn committed(&self) -> u64 {
        self.target.lock().committed
    }

    /// Returns the physical offset below which everything is dispatched and readable.
    pub(crate) fn dispatched(&self) -> u64 {
        self.dispatched.load(Ordering::Acquire)
    }

    /// Returns the physical offset below which lies every message that a reader can have found in a view.
    pub(crate) fn revealed(&self) -> u64 {
        self.revealed.load(Ordering::Acquire)
    }

    /// Sets the end of the committed part of the log.
    pub(crate) fn commit(&self, physical_offset: u64) {
        let mut target = self.target.lock();
        if physical_offset <= target.committed {
            return;
        }
        target.committed = physical_offset;
        let asleep = !std::mem::replace(&mut target.is_awake, true);
        drop(target);
        if asleep {
            self.worker.wake();
        }
    }

    /// Calls back when everything below `physical_offset` is dispatched. If [`WAITERS_MAX`] callbacks are already waiting, the
    /// oldest one is evicted with an error.
    pub(crate) fn notify_when_dispatched(&self, physical_offset: u64, callback: Callback) {
        let mut target = self.target.lock();
        let result = match &target.stop_reason {
            _ if self.dispatched() >= physical_offset => Ok(()),
            Some(reason) => Err(StoreError::Stopped(reason.clone())),
            None => {
                let refused = (target.waiters.len() == WAITERS_MAX).then(|| target.waiters.remove(0).1);
                target.waiters.push((physical_offset, callback));
                drop(target);
                self.worker.wake();
                if let Some(refused) = refused {
                    refused(Err(StoreError::Illegal(
                        "too many callers are waiting for messages to be dispatched".into(),
                    )));
                }
                return;
            }
        };
        drop(target);
        callback(result);
    }

    /// Ends the background step, and returns when it has ended.
    pub(crate) fn stop(&self, mode: StopMode) {
        self.target.lock().stop.get_or_insert(mode);
        self.worker.wake();
        self.worker.join();
    }

    /// Fails all waiting callbacks, because nothing is dispatched any more.
    fn fail_waiters(&self, reason: String) {
        let mut target = self.target.lock();
        let waiting = std::mem::take(&mut target.waiters);
        target.stop_reason = Some(reason.clone());
        drop(target);
        for (_, callback) in waiting {
            callback(Err(StoreError::Stopped(reason.clone())));
        }
    }

    /// The physical offset below which everything is known to be committed. Dispatch may not have reached it yet, because entries
    /// are applied to the state machine before they are dispatched.
    pub(crate) fn known_committed_end(&self) -> u64 {
        self.committed().max(self.log.integrity.committed_at_start())
    }

    /// The physical offset below which a corrupt entry is repaired with another member's copy: the end of everything that is
    /// known to be committed or was durable at startup.
    pub(crate) fn repairable_end(&self) -> u64 {
        self.known_committed_end().max(self.log.integrity.durable_at_start())
    }

    /// True if `error` reports corrupt log entries that could be repaired with another member's copy.
    pub(crate) fn is_repairable(&self, error: &StoreError) -> bool {
        self.corrupt_segment(error).is_some()
    }

    /// True if `error` reports repairable corruption and a repair task is registered. In that case this also asks the scrub to
    /// check the affected segment next, which triggers the repair.
    pub(crate) fn is_being_repaired(&self, error: &StoreError) -> bool {
        let segment = self.corrupt_segment(error).filter(|_| self.log.integrity.has_repairer());
        segment.is_some_and(|segment| {
            self.log.integrity.report_suspect(segment.base);
            true
        })
    }

    /// Returns the log segment that `error` reports as corrupt, if the corruption is below [`Self::repairable_end`].
    fn corrupt_segment(&self, error: &StoreError) -> Option<Arc<Segment>> {
        let StoreError::Corrupt { path, physical_offset, .. } = error else { return None };
        let segment = self.log.segments.segment_at(*physical_offset).ok()?;
        let is_repairable = *physical_offset < self.repairable_end();
        (segment.file.path() == path && is_repairable).then_some(segment)
    }

    /// Dispatches the log up to `committed`, but at most one batch.
    fn dispatch(&self, committed: u64) -> Result<(), StoreError> {
        let start = self.dispatched();
        let mut cursor = self.log.cursor_at(start);
        let (mut position, mut end) = (start, *self.end.lock());
        while position < committed && position - start < BATCH_BYTES {
            let before = position;
            let frame = match cursor.next() {
                // End the batch before the corrupt frame and publish it. Returning the error would make the retry put the batch's
                // messages into the views a second time.
                Err(e) if position > start && self.is_being_repaired(&e) => break,
                other => other?,
            };
            position = cursor.position();
            let Some(frame) = frame.filter(|_| position <= committed) else {
                return Err(StoreError::Illegal(format!(
                    "asked to dispatch the log up to physical offset {committed}, where no entry ends"
                )));
            };
            self.schedule_snapshot(&frame, before, end)?;
            self.change_topics(&frame, before, end)?;
            if !frame.command().is_empty() {
                self.views.iter().for_each(|view| view.put_command(frame.command()));
            }
            if frame.header.kind == FrameKind::Messages {
                let records_at = frame.header.physical_offset + frame.header.records_at() as u64;
                end.last_ms = self.dispatch_records(frame.records(), records_at)?.unwrap_or(end.last_ms);
            }
            end.tail = cursor.tail(&frame);
        }
        self.publish(end)
    }

    /// If `frame` starts a new segment, publishes everything before it and creates the segment's snapshot. `before` is the
    /// physical offset at which the previous frame ends, and `end` describes the log up to there.
    fn schedule_snapshot(&self, frame: &LogFrame, before: u64, end: LogEnd) -> Result<(), StoreError> {
        let start = frame.header.physical_offset;
        if start == 0 || !start.is_multiple_of(self.log.segment_bytes()) {
            return Ok(());
        }
        if before > self.dispatched() {
            self.publish(end)?;
        }
        let tail = Tail { chain: frame.header.chain, end: start, ..end.tail };
        self.snapshots.create_snapshot(LogEnd { tail, ..end }, &self.views)
    }

    /// Applies the topic changes in the frame's command, if any. Deleted topics are removed from all views, after the preceding
    /// messages have been published. `before` and `end` are as in `schedule_snapshot`.
    fn change_topics(&self, frame: &LogFrame, before: u64, end: LogEnd) -> Result<(), StoreError> {
        let mut changes = false;
        let note = &mut |_: TopicChange<'_>| changes = true;
        (self.log.topic_changes)(frame.command(), note);
        if !changes {
            return Ok(());
        }
        let dropped = topic_changes::dropped_topics(self.log.topic_changes, frame.command());
        if !dropped.is_empty() && before > self.dispatched() {
            self.publish(end)?;
        }
        for topic in &dropped {
            let at = frame.header.physical_offset;
            // The ConsumeQueues come last, as they end the hiding of the topic.
            self.views.iter().rev().try_for_each(|view| view.drop_topic(topic, at))?;
        }
        self.log.with_queue_offsets(|offsets| offsets.commit_topic_changes(frame.header.end()));
        Ok(())
    }

    /// Puts records into the views, and returns the store timestamp of the last one. Checks *Invariant 2* (positions never
    /// change): each record must be at the physical offset that is stored in it. (Its queue offset is checked by the
    /// ConsumeQueue.)
    fn dispatch_records(&self, records: &[u8], physical_offset: u64) -> Result<Option<i64>, StoreError> {
        let (mut at, mut last_ms) = (0, None);
        while at < records.len() {
            let record = RecordView::parse(&records[at..])
                .map_err(|e| StoreError::Illegal(format!("a committed record cannot be read: {e}")))?;
            let here = physical_offset + at as u64;
            if record.physical_offset() as u64 != here {
                return Err(StoreError::Divergence(format!(
                    "the committed record at physical offset {here} names {} as its physical offset",
                    record.physical_offset()
                )));
            }
            at += record.total_size();
            last_ms = Some(record.store_timestamp_ms());
            if record.queue_offset() as u64 == NO_QUEUE_OFFSET {
                continue;
            }
            let committed = CommittedRecord::new(record, &self.properties);
            self.views.iter().try_for_each(|view| view.put(&committed))?;
        }
        Ok(last_ms)
    }

    /// Makes the messages up to `end` readable in all views, and notifies the waiting callbacks and readers.
    fn publish(&self, end: LogEnd) -> Result<(), StoreError> {
        let position = end.tail.end;
        self.revealed.store(position, Ordering::Release);
        self.views.iter().try_for_each(|view| view.publish())?;
        let mut target = self.target.lock();
        *self.end.lock() = end;
        self.dispatched.store(position, Ordering::Release);
        let reached: Vec<_> = target.waiters.extract_if(.., |(until, _)| *until <= position).collect();
        drop(target);
        reached.into_iter().for_each(|(_, callback)| callback(Ok(())));
        self.views.iter().for_each(|view| view.notify_readers());
        Ok(())
    }
}

/// The background step that dispatches one batch at a time and schedules checkpoints.
pub(crate) struct ReputStep {
    reput: Arc<Reput>,
    checkpoints: Arc<CheckpointScheduler>,
    clock: Arc<dyn Clock>,
    /// Position and time of the last checkpoint.
    recorded: (u64, Duration),
    cache_trimmer: CacheTrimmer,
    on_failure: FailureReporter,
}

impl ReputStep {
    pub(crate) fn new(
        reput: Arc<Reput>,
        checkpoints: Arc<CheckpointScheduler>,
        clock: Arc<dyn Clock>,
        on_failure: FailureReporter,
    ) -> Self {
        let recorded = (reput.dispatched(), clock.monotonic());
        Self { reput, checkpoints, clock, recorded, cache_trimmer: CacheTrimmer::default(), on_failure }
    }

    /// Dispatches the next batch, if there is one, and schedules a checkpoint if one is due.
    fn advance(&mut self) -> Result<Next, StoreError> {
        let mut target = self.reput.target.lock();
        if let Some(mode) = target.stop {
            drop(target);
            if mode == StopMode::Checkpoint {
                self.schedule_checkpoint();
            }
            self.reput.fail_waiters("it was closed".into());
            return Ok(Next::End);
        }
        let committed = target.committed;
        target.is_awake = committed > self.reput.dispatched();
        if !target.is_awake {
            drop(target);
            return Ok(self.schedule_checkpoint_if_due());
        }
        drop(target);
        self.reput.dispatch(committed)?;
        self.schedule_checkpoint_if_due();
        let (log, dispatched) = (&self.reput.log, self.reput.dispatched());
        self.cache_trimmer.trim(log, dispatched, self.clock.monotonic());
        // `is_awake` stays set, so commits do not end the pause.
        let may_pause = dispatched >= committed && log.is_unread();
        Ok(if may_pause { Next::WaitFor(UNREAD_PAUSE) } else { Next::Again })
    }

    /// Schedules a checkpoint if one is due. Returns how long the step can sleep before it has to check again.
    fn schedule_checkpoint_if_due(&mut self) -> Next {
        let (position, at) = self.recorded;
        let dispatched = self.reput.dispatched() - position;
        if dispatched == 0 {
            return Next::Wait;
        }
        let interval =
            if self.reput.snapshots.has_pending() { SNAPSHOT_INTERVAL } else { CHECKPOINT_INTERVAL };
        let left = (at + interval).saturating_sub(self.clock.monotonic());
        if !left.is_zero() && dispatched < CHECKPOINT_BYTES {
            return Next::WaitFor(left);
        }
        if self.checkpoints.is_busy() {
            return Next::WaitFor(CHECKPOINT_INTERVAL);
        }
        self.schedule_checkpoint();
        Next::Wait
    }

    /// Schedules a checkpoint at the end of the dispatched log. The views' counters are read here, between two batches, when the
    /// views contain exactly the messages before that position.
    fn schedule_checkpoint(&mut self) {
        let end = *self.reput.end.lock();
        let next = end.tail.last.map_or(0, |last| last.index + 1);
        let hints = self.reput.log.frames.read().hints_before(next, end.tail.end);
        self.reput.views.iter().for_each(|view| view.begin_checkpoint(end.tail.end));
        self.checkpoints.schedule(Checkpoint::as_of(end, &self.reput.views).with_entry_hints(hints));
        self.recorded = (end.tail.end, self.clock.monotonic());
    }
}

impl Step for ReputStep {
    fn is_urgent(&self) -> bool {
        true
    }

    fn step(&mut self) -> Next {
        self.advance().unwrap_or_else(|e| {
            if self.reput.is_being_repaired(&e) {
                return Next::WaitFor(REPAIR_RETRY_INTERVAL);
            }
            tracing::error!(event = "disk-failure", "dispatch failed, the member stops: {e}");
            (self.on_failure)("dispatch", &e);
            self.reput.fail_waiters(format!("dispatch failed: {e}"));
            Next::End
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::queue_offsets::tests::test_record;
    use crate::log::recovery::tests::open;
    use crate::log::watermarks::{EntryId, Watermarks};
    use crate::{ConsumeQueues, Extractor, FRAME_HEADER_BYTES, NewEntry, OpenFiles, TagsCodeFunction};
    use raftmq_world::OsDisk;

    #[test]
    fn record_with_wrong_physical_offset_is_not_dispatched() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), Watermarks::default()).unwrap();
        let log = Arc::new(log);
        let disk = Arc::new(OsDisk);
        let tags_code = Extractor { properties: &[], extract: (|_| 0) as TagsCodeFunction };
        let queues = ConsumeQueues::new(OpenFiles::new(disk.clone(), 0), dir.path(), 1, tags_code);
        let snapshots = Arc::new(SegmentSnapshots::open(disk, dir.path(), Arc::new(queues)).unwrap());
        let reput = Reput::new(log.clone(), snapshots, Vec::new(), log.prefix_end());
        let append = |index| {
            let (id, kind) = (EntryId { term: 1, index }, FrameKind::Messages);
            let pieces = &mut [test_record()[..].into()];
            let entry =
                NewEntry { id, kind, leader: 1, command: &[], pieces, now_ms: 0, is_from_client: true };
            log.append(entry, &mut Vec::new()).unwrap()
        };
        reput.dispatch(append(0).end).unwrap();
        let second = append(1);
        let segment = log.segments.segment_at(0).unwrap();
        let mut moved = test_record();
        raftmq_message::record::patch_positions(&mut moved, 1, second.start, 0).unwrap();
        segment.file.write_at(second.start + FRAME_HEADER_BYTES as u64, &moved).unwrap();
        assert!(matches!(reput.dispatch(second.end), Err(StoreError::Divergence(_))));
        assert_eq!(reput.dispatched(), second.start);
    }
}
