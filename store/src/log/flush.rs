//! Flushing: makes appended entries durable, many with one sync, and notifies the waiting callers.
//!
//! In `sync` mode an entry counts as stored once a sync that began after its write has returned. In `async` mode it counts at
//! once, and a sync follows within [`ASYNC_FLUSH_INTERVAL`]. A failed sync is final: all later requests fail, because the kernel
//! may have dropped the pages that it could not write.
//!
//! The watermarks, which record how far the log is durable and committed, are written after each flush but synced less often. The
//! interval is [`WATERMARKS_SYNC_INTERVAL`] or ten times the duration of their last sync, whichever is longer. After a power loss
//! they can lag behind the durable log by that interval. Their periodic sync follows the callbacks of a flush, so no entry waits
//! for two syncs.
//!
//! In an open store only the background task [`FlushStep`] syncs and truncates the log and writes the watermarks. Other threads
//! add requests to the [`Flusher`], which calls them back. A flush has two phases: the first takes the requests and records the
//! log's end, the second syncs up to there and runs the callbacks. Entries that are appended between the two phases belong to the
//! next flush.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Clock, Histogram, Mutation, Next, Step, Threads};

use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::watermarks::{EntryId, LogEnd, Tail, Watermarks, WatermarksFile};
use crate::worker::{Callback, FailureReporter, StepHandle};

/// In `async` mode an entry is synced within this time.
pub const ASYNC_FLUSH_INTERVAL: Duration = Duration::from_millis(200);

/// Changed watermarks are synced within this time, unless the disk is slow.
const WATERMARKS_SYNC_INTERVAL: Duration = Duration::from_millis(100);
/// After a sync of the watermarks, the next one waits at least this many times as long as the sync took.
const WATERMARKS_SYNC_PAUSE_RATIO: u32 = 10;

/// Finds the new end of a log that is to be truncated, given the last committed entry. Returns `None` if the log already ends
/// there.
pub(crate) type FindTail = Box<dyn FnOnce(Option<EntryId>) -> Result<Option<Tail>, StoreError> + Send>;

/// The condition under which an entry counts as stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlushMode {
    /// The entry is on the disk.
    Sync,
    /// The entry is in the page cache.
    Async,
}

/// Takes requests for the [`FlushStep`], and publishes the durable and committed positions.
pub(crate) struct Flusher {
    log: Arc<CommitLog>,
    mode: FlushMode,
    flushed: AtomicU64,
    /// The last entry known to be committed.
    committed: Mutex<Option<EntryId>>,
    /// The last entry that this member may have acknowledged and lost; see [`Watermarks::possible_loss`].
    possible_loss: Mutex<Option<EntryId>>,
    state: Mutex<State>,
    worker: StepHandle,
    /// The durations of the syncs that have made new entries durable.
    pub(crate) sync_times: Histogram,
}

#[derive(Default)]
struct State {
    /// Callbacks that run after the next sync.
    waiting: Vec<Callback>,
    truncations: Vec<TruncateRequest>,
    /// True if the next flush has to sync the watermarks too.
    with_watermarks: bool,
    /// True if the background task will run again anyway, so it needs no wake-up.
    awake: bool,
    /// True if the background task must flush one last time and end.
    closing: bool,
    /// The result of the last flush after `closing` was set.
    closed: Option<Result<(), StoreError>>,
    /// The reason why flushing has stopped permanently; `None` while it is running.
    stop_reason: Option<String>,
}

/// A request to remove the entries after `last`.
struct TruncateRequest {
    last: Option<u64>,
    find_tail: FindTail,
    callback: Callback,
}

impl State {
    fn check_not_stopped(&self) -> Result<(), StoreError> {
        self.stop_reason.as_ref().map_or(Ok(()), |reason| Err(StoreError::Stopped(reason.clone())))
    }
}

impl std::fmt::Debug for Flusher {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Flusher")
            .field("mode", &self.mode)
            .field("flushed", &self.flushed)
            .finish_non_exhaustive()
    }
}

impl Flusher {
    /// `watermarks` are the ones read at startup. The log beyond their durable position counts as unsynced until
    /// [`FlushStep::sync_recovered_log`] has run.
    pub(crate) fn new(log: Arc<CommitLog>, watermarks: Watermarks, mode: FlushMode) -> Self {
        let committed = watermarks.committed.zip(log.last()).map(|(committed, last)| committed.min(last));
        Self {
            flushed: AtomicU64::new(watermarks.flushed.tail.end.min(log.end())),
            possible_loss: Mutex::new(watermarks.possible_loss.filter(|entry| Some(*entry) > log.last())),
            log,
            mode,
            committed: Mutex::new(committed),
            state: Mutex::default(),
            worker: StepHandle::default(),
            sync_times: Histogram::default(),
        }
    }

    pub(crate) fn start(&self, threads: &dyn Threads, step: FlushStep) -> std::io::Result<()> {
        self.worker.start(threads, "raftmq-flush", Box::new(step))
    }

    pub(crate) fn mode(&self) -> FlushMode {
        self.mode
    }

    /// Returns the physical offset below which the log is durable.
    pub(crate) fn flushed(&self) -> u64 {
        self.flushed.load(Ordering::Acquire)
    }

    pub(crate) fn committed(&self) -> Option<EntryId> {
        *self.committed.lock()
    }

    /// Returns the last entry that this member may have acknowledged and lost; see [`Watermarks::possible_loss`].
    pub(crate) fn possible_loss(&self) -> Option<EntryId> {
        *self.possible_loss.lock()
    }

    /// Records that this member no longer counts as missing acknowledged entries. The next write of the watermarks includes this.
    pub(crate) fn clear_possible_loss(&self) {
        *self.possible_loss.lock() = None;
    }

    /// Records the last committed entry. The next write of the watermarks includes it. Committed entries never change (*Invariant
    /// 3*), so the previous and the new committed entry must belong to the same log, in which terms never decrease.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] if the two entries cannot be in one log.
    pub(crate) fn set_committed(&self, committed: EntryId) -> Result<(), StoreError> {
        let mut last_committed = self.committed.lock();
        let before = last_committed.get_or_insert(committed);
        if committed.contradicts(*before) {
            return Err(StoreError::Divergence(format!(
                "entry {committed:?} cannot be committed, because it contradicts the committed entry \
                 {before:?}"
            )));
        }
        *before = committed.max(*before);
        Ok(())
    }

    /// Calls `callback` once the entries appended so far count as stored in the store's [`FlushMode`].
    pub(crate) fn notify_when_stored(&self, callback: Callback) {
        match self.mode {
            FlushMode::Sync if !Mutation::AckBeforeSync.is_on() => self.flush(callback),
            FlushMode::Sync | FlushMode::Async => {
                let stopped = self.state.lock().check_not_stopped();
                callback(stopped);
            }
        }
    }

    /// Calls `callback` once everything appended so far is durable, in both modes.
    pub(crate) fn flush(&self, callback: Callback) {
        self.add_request(callback, |state, callback| state.waiting.push(callback));
    }

    /// Does the same as [`flush`](Self::flush), and also syncs the watermarks, so that the next startup knows the durable end
    /// even after a power loss.
    pub(crate) fn flush_with_watermarks(&self, callback: Callback) {
        self.add_request(callback, |state, callback| {
            state.waiting.push(callback);
            state.with_watermarks = true;
        });
    }

    /// Flushes, then removes the entries after index `last`, or all entries if it is `None`. `find_tail` is called just before
    /// the removal, and can veto it by returning an error.
    pub(crate) fn truncate_after(&self, last: Option<u64>, find_tail: FindTail, callback: Callback) {
        self.add_request(callback, |state, callback| {
            state.truncations.push(TruncateRequest { last, find_tail, callback })
        });
    }

    /// Queues `callback` by calling `add`, and wakes the background task. If flushing has stopped, `callback` gets an error at
    /// once.
    fn add_request(&self, callback: Callback, add: impl FnOnce(&mut State, Callback)) {
        let mut state = self.state.lock();
        if let Err(e) = state.check_not_stopped() {
            drop(state);
            return callback(Err(e));
        }
        add(&mut state, callback);
        let asleep = !std::mem::replace(&mut state.awake, true);
        drop(state);
        if asleep {
            self.worker.wake();
        }
    }

    /// Refuses appends, flushes one last time, and ends the background task. If every write succeeded, the watermarks record a
    /// clean stop.
    pub(crate) fn close(&self) -> Result<(), StoreError> {
        self.state.lock().closing = true;
        self.worker.wake();
        self.worker.join();
        let mut state = self.state.lock();
        state.closed.take().unwrap_or_else(|| Err(StoreError::Stopped(state.stopped_reason())))
    }

    /// Ends the background task without another flush.
    pub(crate) fn abandon(&self) {
        self.state.lock().stop_reason.get_or_insert_with(|| "it was dropped".to_owned());
        self.worker.wake();
        self.worker.join();
    }
}

impl State {
    fn stopped_reason(&self) -> String {
        self.stop_reason.clone().unwrap_or_else(|| "the flush thread has ended".to_owned())
    }
}

/// Executes the requests of the [`Flusher`].
pub(crate) struct FlushStep {
    flusher: Arc<Flusher>,
    watermarks: WatermarksFile,
    /// Describes the last entry that has been synced.
    durable: LogEnd,
    /// The last committed entry in the written watermarks.
    recorded_committed: Option<EntryId>,
    /// True if the last written watermarks are not synced.
    has_unsynced_watermarks: bool,
    /// The earliest monotonic time for the next periodic sync of the watermarks.
    next_watermarks_sync: Duration,
    clock: Arc<dyn Clock>,
    on_failure: FailureReporter,
    /// The flush whose first phase has run and whose second phase is next, if any.
    flush_in_progress: Option<FlushInProgress>,
    /// The time of the last check for unsynced entries in `async` mode.
    last_check: Duration,
    /// `None` until the store begins to close; then whether every write to the log succeeded.
    clean: Option<bool>,
}

/// The requests and the log's end, as recorded by the first phase of a flush.
struct FlushInProgress {
    /// Describes the entry that was last in the log when the flush began.
    tail: LogEnd,
    waiting: Vec<Callback>,
    truncations: Vec<TruncateRequest>,
    /// True if the watermarks have to be synced too.
    with_watermarks: bool,
    /// True if the watermarks record a clean stop.
    clean: bool,
}

impl FlushStep {
    pub(crate) fn new(
        flusher: Arc<Flusher>,
        watermarks: WatermarksFile,
        clock: Arc<dyn Clock>,
        on_failure: FailureReporter,
    ) -> Self {
        let now = clock.monotonic();
        Self {
            flusher,
            watermarks,
            durable: LogEnd::default(),
            recorded_committed: None,
            has_unsynced_watermarks: false,
            next_watermarks_sync: now,
            last_check: now,
            clock,
            on_failure,
            flush_in_progress: None,
            clean: None,
        }
    }

    /// Syncs the recovered log and durably clears the watermarks' `clean` flag. Otherwise a crash would leave the flag set, and
    /// the next startup would not look for a torn write. Called before the background task starts.
    pub(crate) fn sync_recovered_log(&mut self) -> Result<(), StoreError> {
        self.sync(self.flusher.log.tail())?;
        self.write_watermarks_durably(false)
    }

    /// Runs the first phase of a flush, if there are requests.
    fn begin_flush(&mut self) -> Next {
        let pause = self.time_until_next_check();
        let mut state = self.flusher.state.lock();
        if state.stop_reason.is_some() || state.closing {
            let closing = state.stop_reason.is_none();
            drop(state);
            return if closing { self.begin_last_flush() } else { self.end(Vec::new()) };
        }
        if state.waiting.is_empty() && state.truncations.is_empty() && pause != Next::Again {
            state.awake = false;
            drop(state);
            return self.sync_watermarks(pause);
        }
        state.awake = true;
        let (waiting, truncations) =
            (std::mem::take(&mut state.waiting), std::mem::take(&mut state.truncations));
        let with_watermarks = std::mem::take(&mut state.with_watermarks);
        drop(state);
        self.flush_in_progress = Some(FlushInProgress {
            tail: self.flusher.log.tail(),
            waiting,
            truncations,
            with_watermarks,
            clean: false,
        });
        Next::Again
    }

    /// In `async` mode, returns [`Next::Again`] if the periodic flush is due, and otherwise the time until the next check. `sync`
    /// mode has no periodic flush and gets [`Next::Wait`].
    fn time_until_next_check(&mut self) -> Next {
        if self.flusher.mode == FlushMode::Sync {
            return Next::Wait;
        }
        let now = self.clock.monotonic();
        let left = (self.last_check + ASYNC_FLUSH_INTERVAL).saturating_sub(now);
        if !left.is_zero() {
            return Next::WaitFor(left);
        }
        self.last_check = now;
        if self.flusher.log.end() > self.flusher.flushed() {
            return Next::Again;
        }
        Next::WaitFor(ASYNC_FLUSH_INTERVAL)
    }

    /// Syncs the watermarks if that is due. Otherwise returns `pause`, the wait that the task had planned, shortened if the
    /// watermarks need attention sooner. Called while there are no flush requests.
    ///
    /// An entry is usually committed after its flush, so the commit watermark must be written even if no further flush follows.
    /// This matters because recovery keeps the entries after a corrupt one only if it knows that the corrupt one is committed.
    fn sync_watermarks(&mut self, pause: Next) -> Next {
        let is_recorded = self.recorded_committed == self.flusher.committed();
        if !self.has_unsynced_watermarks && is_recorded && self.recorded_committed >= self.durable.tail.last {
            return pause;
        }
        let mut left = self.next_watermarks_sync.saturating_sub(self.clock.monotonic());
        if !self.has_unsynced_watermarks && is_recorded {
            // There is nothing to write yet, but some durable entries are still uncommitted. Check again later for their commit.
            left = WATERMARKS_SYNC_INTERVAL;
        }
        if left.is_zero() {
            return match self.write_watermarks_durably(false) {
                Ok(()) => Next::Again,
                Err(e) => self.fail("sync of the watermarks", &e, Vec::new()),
            };
        }
        match pause {
            Next::WaitFor(other) => Next::WaitFor(left.min(other)),
            _ => Next::WaitFor(left),
        }
    }

    /// Runs the first phase of the final flush when the store is closed. Called repeatedly until no requests are left.
    fn begin_last_flush(&mut self) -> Next {
        let first = self.clean.is_none();
        let clean = *self.clean.get_or_insert_with(|| self.flusher.log.stop_writes());
        let mut state = self.flusher.state.lock();
        let (waiting, truncations) =
            (std::mem::take(&mut state.waiting), std::mem::take(&mut state.truncations));
        let done = !first && waiting.is_empty();
        let closed = "it was closed";
        if done {
            state.stop_reason = Some(closed.to_owned());
        }
        drop(state);
        fail_callbacks(callbacks(truncations), closed);
        if done {
            let synced = self.write_watermarks_durably(clean);
            self.flusher.state.lock().closed = Some(synced);
            return Next::End;
        }
        let (tail, truncations) = (self.flusher.log.tail(), Vec::new());
        self.flush_in_progress =
            Some(FlushInProgress { tail, waiting, truncations, with_watermarks: true, clean });
        Next::Again
    }

    /// Runs the second phase of a flush: one sync for all requests that the first phase took.
    fn flush(&mut self, in_progress: FlushInProgress) -> Next {
        let FlushInProgress { tail, waiting, truncations, with_watermarks, clean } = in_progress;
        if self.flusher.state.lock().stop_reason.is_some() {
            return self.end(waiting.into_iter().chain(callbacks(truncations)).collect());
        }
        let flushed = self.sync(tail).and_then(|()| match with_watermarks {
            true => self.write_watermarks_durably(clean),
            false => self.write_watermarks(clean),
        });
        if let Err(e) = flushed {
            let left = waiting.into_iter().chain(callbacks(truncations)).collect();
            return self.fail("flush", &e, left);
        }
        // The newest callback runs first: a caller that tracks the highest stored position then ignores the others.
        waiting.into_iter().rev().for_each(|callback| callback(Ok(())));
        let mut truncations = truncations.into_iter();
        while let Some(TruncateRequest { last, find_tail, callback }) = truncations.next() {
            let committed = self.flusher.committed();
            let new_tail = match find_tail(committed) {
                Ok(Some(tail)) => tail,
                other => {
                    callback(other.map(drop));
                    continue;
                }
            };
            let truncated = self.truncate_log(new_tail, last, committed);
            if let Err(e) = truncated {
                let next = self.fail("truncation", &e, callbacks(truncations).collect());
                callback(Err(e));
                return next;
            }
            callback(Ok(()));
        }
        let is_due = self.has_unsynced_watermarks && self.clock.monotonic() >= self.next_watermarks_sync;
        match if is_due { self.write_watermarks_durably(clean) } else { Ok(()) } {
            Ok(()) => Next::Again,
            Err(e) => self.fail("sync of the watermarks", &e, Vec::new()),
        }
    }

    /// Syncs the log up to `durable`. *Invariant 5*: callbacks run after this function has returned, so an entry counts as stored
    /// only when it is durable.
    fn sync(&mut self, durable: LogEnd) -> Result<(), StoreError> {
        let (tail, flushed) = (durable.tail, self.flusher.flushed());
        let end = tail.end;
        // The log cannot end below the durable watermark, because a truncation lowers the watermark first (invariant 3).
        if end < flushed {
            return Err(StoreError::Divergence(format!(
                "the log ends at physical offset {end}, but was flushed up to {flushed}"
            )));
        }
        let began = self.clock.monotonic();
        self.flusher.log.segments.sync(flushed, end)?;
        if end > flushed {
            self.flusher.sync_times.record_duration(self.clock.monotonic().saturating_sub(began), 1);
        }
        self.durable = durable;
        self.flusher.flushed.store(end, Ordering::Release);
        // Forget that acknowledged entries may have been lost once the durable log is at least as up to date as the last of them.
        // It then holds either those entries again or the entries of a later leader.
        let mut possible_loss = self.flusher.possible_loss.lock();
        *possible_loss = possible_loss.filter(|entry| Some(*entry) > tail.last);
        Ok(())
    }

    /// Removes the entries after `last`, so that the log ends with `tail`; it must already be durable up to there. The durable
    /// watermark is lowered first (*Invariant 3*): after a crash, a log that ends below its watermark would look corrupt.
    fn truncate_log(
        &mut self,
        tail: Tail,
        last: Option<u64>,
        committed: Option<EntryId>,
    ) -> Result<(), StoreError> {
        self.flusher.flushed.store(tail.end, Ordering::Release);
        // The timestamp of the last remaining message is unknown, and 0 is a lower bound.
        self.durable = LogEnd { tail, last_ms: 0 };
        if Mutation::SkipTruncationSync.is_on() {
            self.write_watermarks(false)?;
        } else {
            self.write_watermarks_durably(false)?;
        }
        self.flusher.log.truncate_after(last, committed)
    }

    /// Writes the watermarks without a sync. `clean` is true if the store is closing without an error.
    fn write_watermarks(&mut self, clean: bool) -> Result<(), StoreError> {
        if !std::mem::replace(&mut self.has_unsynced_watermarks, true) {
            // An entry of a quiet group is often followed by one for its consumer, which should find the disk idle.
            let latest = self.clock.monotonic() + WATERMARKS_SYNC_INTERVAL;
            self.next_watermarks_sync = self.next_watermarks_sync.max(latest);
        }
        let watermarks = self.current_watermarks(clean);
        self.recorded_committed = watermarks.committed;
        self.watermarks.write(watermarks)
    }

    /// Like [`Self::write_watermarks`], but always syncs.
    fn write_watermarks_durably(&mut self, clean: bool) -> Result<(), StoreError> {
        let began = self.clock.monotonic();
        let watermarks = self.current_watermarks(clean);
        self.watermarks.write_durably(watermarks)?;
        self.recorded_committed = watermarks.committed;
        let now = self.clock.monotonic();
        self.next_watermarks_sync =
            now + WATERMARKS_SYNC_INTERVAL.max(WATERMARKS_SYNC_PAUSE_RATIO * now.saturating_sub(began));
        self.has_unsynced_watermarks = false;
        Ok(())
    }

    /// Returns the watermarks to write. `clean` is true if the store is closing without an error.
    fn current_watermarks(&self, clean: bool) -> Watermarks {
        let (flushed, committed, possible_loss) =
            (self.durable, self.flusher.committed(), self.flusher.possible_loss());
        Watermarks { flushed, committed, possible_loss, clean }
    }

    /// Stops flushing permanently because `operation` failed, and reports the failure. The callbacks in `left`, all queued
    /// requests and all later ones get an error.
    fn fail(&mut self, operation: &str, e: &StoreError, left: Vec<Callback>) -> Next {
        tracing::error!(event = "disk-failure", "{operation} failed, the member stops: {e}");
        let mut state = self.flusher.state.lock();
        state.stop_reason.get_or_insert_with(|| format!("a {operation} failed: {e}"));
        // The listener learns the cause before any request fails, because the error of a request does not carry it.
        (self.on_failure)(operation, e);
        drop(state);
        self.end(left)
    }

    /// Ends the background task, passing an error to the callbacks in `left` and to all queued requests.
    fn end(&mut self, mut left: Vec<Callback>) -> Next {
        let mut state = self.flusher.state.lock();
        left.append(&mut state.waiting);
        left.extend(callbacks(std::mem::take(&mut state.truncations)));
        let reason = state.stopped_reason();
        drop(state);
        fail_callbacks(left, &reason);
        Next::End
    }
}

impl Step for FlushStep {
    fn is_urgent(&self) -> bool {
        true
    }

    fn step(&mut self) -> Next {
        match self.flush_in_progress.take() {
            Some(in_progress) => self.flush(in_progress),
            None => self.begin_flush(),
        }
    }
}

fn callbacks(requests: impl IntoIterator<Item = TruncateRequest>) -> impl Iterator<Item = Callback> {
    requests.into_iter().map(|request| request.callback)
}

/// Fails all callbacks, the newest first, in the same order as after a successful flush.
fn fail_callbacks(waiting: impl IntoIterator<Item = Callback>, reason: &str) {
    let waiting: Vec<_> = waiting.into_iter().collect();
    waiting.into_iter().rev().for_each(|callback| callback(Err(StoreError::Stopped(reason.to_owned()))));
}

#[cfg(test)]
mod tests {
    use raftmq_world::{OsDisk, SystemClock};

    use super::*;
    use crate::log::recovery::tests::log_of_blanks;

    #[test]
    fn sync_or_commit_that_goes_back_is_a_divergence() {
        let dir = tempfile::tempdir().unwrap();
        let log_dir = dir.path().join("commitlog");
        let (watermarks, found) = WatermarksFile::open(&OsDisk, &dir.path().join("marks"), &log_dir).unwrap();
        let log = log_of_blanks(&log_dir, found, 1, 1);
        let LogEnd { tail, last_ms } = log.tail();
        let flusher = Arc::new(Flusher::new(log.clone(), found, FlushMode::Sync));
        let clock = Arc::new(SystemClock::default());
        let mut step = FlushStep::new(flusher.clone(), watermarks, clock, Box::new(|_, _| ()));
        step.sync(LogEnd { tail, last_ms }).unwrap();
        let shorter = Tail { end: tail.end - 1, ..tail };
        assert!(matches!(step.sync(LogEnd { tail: shorter, last_ms: 0 }), Err(StoreError::Divergence(_))));
        assert_eq!(flusher.flushed(), log.end());

        let set = |term, index| flusher.set_committed(EntryId { term, index });
        set(2, 5).unwrap();
        for (term, index) in [(3, 5), (1, 5), (3, 4), (1, 6)] {
            assert!(matches!(set(term, index), Err(StoreError::Divergence(_))), "{term} {index}");
        }
        assert_eq!(flusher.committed(), Some(EntryId { term: 2, index: 5 }));
        for (term, index) in [(1, 4), (2, 4), (2, 5), (2, 6), (3, 7)] {
            set(term, index).unwrap();
        }
        assert_eq!(flusher.committed(), Some(EntryId { term: 3, index: 7 }));
    }
}
