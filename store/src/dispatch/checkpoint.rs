//! The checkpoint: the position in the log up to which the views are complete and durable.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index. A *step* is a background task that
//! does a little work each time it is called.
//!
//! At startup, the store removes everything after the checkpoint from the views, and dispatches the log into them again from
//! there. The checkpoint also records how much the views hold, so that the store notices deleted files and rebuilds the views.
//!
//! The file consists of text lines of the form `name=number`: first `dispatched`, the position; then a description of the last
//! entry before it ([`LogEnd`]); then the [counters](ViewCounters) of each view; then the positions of some entries
//! ([`EntryPositionHints`]); and last `checksum`, the CRC-32C of the lines before. Lines with unknown names are ignored, so an
//! older release can read the file.
//!
//! Startup checks the log only from the checkpoint on. So before a checkpoint is written, the log is made durable up to its
//! position, and the watermarks (the record of how far the log is durable and committed) are written.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raftmq_world::{Disk, Next, Step, Threads};

use crate::dispatch::snapshots::SegmentSnapshots;
use crate::error::StoreError;
use crate::log::commit_log::CommitLog;
use crate::log::flush::Flusher;
use crate::log::frame_index::{EntryPosition, EntryPositionHints};
use crate::log::watermarks::{EntryId, LogEnd, Tail};
use crate::views::view::{View, ViewCounters};
use crate::worker::{Callback, FailureReporter, StepHandle, StopMode};

/// The name of the checkpoint's file in the data directory.
const FILE_NAME: &str = "dispatched";
/// The pause before retrying a checkpoint that failed because the disk was full.
const DISK_FULL_PAUSE: Duration = Duration::from_secs(1);
/// The key of the line that holds the checkpoint's position in the log.
const POSITION_KEY: &str = "dispatched";

/// The keys of the lines that describe the last entry before the checkpoint. `next_index` is that entry's index plus one, so that
/// 0 can stand for an empty log.
const LOG_END_KEYS: [&str; 5] = ["next_index", "last_term", "last_start", "last_checksum", "last_ms"];
const CHECKSUM_KEY: &str = "checksum";
/// The key of the line with the number of Raft terms in the log. It is followed by one line `term_TERM=INDEX` per term, where
/// INDEX is the index of the term's first entry.
const TERMS_KEY: &str = "terms";
const TERM_KEY_PREFIX: &str = "term_";
/// The prefix of the lines `entry_INDEX=PHYSICAL_OFFSET`, each of which holds the position of one entry.
const ENTRY_KEY_PREFIX: &str = "entry_";

/// A position in the log, with the counters that each view had there: named numbers that say how much the view holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The checkpoint's position, with the id, checksum and store time of the last entry before it.
    end: LogEnd,
    /// The counters of each view, in the order of [`ViewSet::views`](crate::views::view_set::ViewSet).
    counters: Vec<ViewCounters>,
    /// Positions of some entries, so that startup recovery need not search the log before the checkpoint for them.
    entry_hints: EntryPositionHints,
}

impl Checkpoint {
    /// Creates a checkpoint at `end` with the current counters of the views. The views have to contain all messages below `end`,
    /// and none after it.
    pub(crate) fn as_of(end: LogEnd, views: &[Arc<dyn View>]) -> Self {
        let counters = views.iter().map(|view| view.counters()).collect();
        Self { end, counters, entry_hints: EntryPositionHints::empty() }
    }

    /// Adds the positions of some entries, so that the next startup finds these entries without a search.
    pub(crate) fn with_entry_hints(self, entry_hints: EntryPositionHints) -> Self {
        Self { entry_hints, ..self }
    }

    /// The physical offset of the checkpoint.
    fn position(&self) -> u64 {
        self.end.tail.end
    }

    /// Builds a checkpoint from the values that `number` looks up by key. `self` only supplies the names of the counters. Returns
    /// `None` if a value is missing.
    fn with_numbers(&self, number: impl Fn(&str) -> Option<u64>) -> Option<Self> {
        let counters = self.counters.iter().map(|names| names.read(&number)).collect::<Option<_>>()?;
        Some(Self { end: parse_log_end(number)?, counters, entry_hints: EntryPositionHints::empty() })
    }

    /// Returns the `name=number` lines of the checkpoint file that hold the log's end and the counters, as pairs.
    fn lines(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let LogEnd { tail, last_ms } = self.end;
        let (next, term) = tail.last.map_or((0, 0), |last| (last.index + 1, last.term));
        let end = [next, term, tail.at, tail.chain.into(), last_ms.cast_unsigned()];
        let of_log = std::iter::once((POSITION_KEY, tail.end)).chain(LOG_END_KEYS.into_iter().zip(end));
        of_log.chain(self.counters.iter().flat_map(ViewCounters::iter))
    }

    fn write(&self, disk: &dyn Disk, path: &Path) -> Result<(), StoreError> {
        let mut text: String = self.lines().map(|(name, number)| format!("{name}={number}\n")).collect();
        if let Some(terms) = &self.entry_hints.terms {
            text += &format!("{TERMS_KEY}={}\n", terms.len());
            text.extend(
                terms.iter().map(|first| format!("{TERM_KEY_PREFIX}{}={}\n", first.term, first.index)),
            );
        }
        let entries = self.entry_hints.entries.iter();
        text.extend(
            entries.map(|place| format!("{ENTRY_KEY_PREFIX}{}={}\n", place.index, place.physical_offset)),
        );
        let checksum = crc32c::crc32c(text.as_bytes());
        text += &format!("{CHECKSUM_KEY}={checksum}\n");
        disk.replace(path, text.as_bytes()).map_err(StoreError::io("write", path))
    }

    /// Reads the checkpoint file; `template` supplies the names of the counters to read. Returns `None` if the file is missing or
    /// corrupt, or if it lacks a counter, which means that it was written before that view was introduced.
    fn read(disk: &dyn Disk, path: &Path, template: &Self) -> Result<Option<Self>, StoreError> {
        let Some(text) = read_lines(disk, path)? else { return Ok(None) };
        Ok(template.with_numbers(|name| parse_number(&text, name)))
    }

    /// Recovers each view from its files up to the checkpoint. If a view does not have the content that the checkpoint recorded,
    /// returns a description of the mismatch.
    fn recover(&self, views: &[Arc<dyn View>]) -> Result<Option<String>, StoreError> {
        for (view, counters) in views.iter().zip(&self.counters) {
            match view.recover(self.position(), counters) {
                // A disk error does not mean that the view is wrong, so its files must not be deleted.
                Err(e @ StoreError::Io { .. }) => return Err(e),
                Err(e) => return Ok(Some(e.to_string())),
                Ok(()) => {}
            }
        }
        let found = Self::as_of(self.end, views);
        Ok((found != *self)
            .then(|| format!("the checkpoint recorded {self:?}, but the views hold {found:?}")))
    }
}

/// Removes the checkpoint, so that the next startup rebuilds the views.
pub(crate) fn remove(disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
    let path = dir.join(FILE_NAME);
    if matches!(disk.read(&path), Ok(None)) {
        return Ok(());
    }
    disk.remove(&path).map_err(StoreError::io("remove", &path))
}

/// Returns the lines of the checkpoint's file without the checksum; `None` if the file is missing or corrupt.
fn read_lines(disk: &dyn Disk, path: &Path) -> Result<Option<String>, StoreError> {
    let bytes = match disk.read(path).map_err(StoreError::io("read", path)) {
        Err(error) if error.is_lost_data() => None,
        read => read?,
    };
    let Some(text) = bytes.and_then(|bytes| String::from_utf8(bytes).ok()) else { return Ok(None) };
    let lines = text.trim_end().rfind('\n').map_or(0, |at| at + 1);
    let checksum = parse_number(&text[lines..], CHECKSUM_KEY);
    let is_intact = checksum == Some(crc32c::crc32c(&text.as_bytes()[..lines]).into());
    Ok(is_intact.then(|| text[..lines].to_owned()))
}

/// Returns the number in the line `<name>=<number>` of `text`.
fn parse_number(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

/// Reads the log's end from a checkpoint file. `number` looks up the value of a key in that file.
fn parse_log_end(number: impl Fn(&str) -> Option<u64>) -> Option<LogEnd> {
    let [next, term, at, chain, last_ms] = LOG_END_KEYS.map(&number);
    let (next, term) = (next?, term?);
    let last = next.checked_sub(1).map(|index| EntryId { term, index });
    let tail = Tail { last, at: at?, chain: u32::try_from(chain?).ok()?, end: number(POSITION_KEY)? };
    Some(LogEnd { tail, last_ms: last_ms?.cast_signed() })
}

/// Returns the pairs of number and value from all lines of the form `<prefix><number>=<value>`.
fn numbered_lines<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = (u64, u64)> + 'a {
    text.lines().filter_map(move |line| {
        let (number, value) = line.strip_prefix(prefix)?.split_once('=')?;
        Some((number.parse().ok()?, value.parse().ok()?))
    })
}

fn parse_entry_hints(text: &str) -> EntryPositionHints {
    let terms: Vec<_> =
        numbered_lines(text, TERM_KEY_PREFIX).map(|(term, index)| EntryId { term, index }).collect();
    let entries = numbered_lines(text, ENTRY_KEY_PREFIX)
        .map(|(index, physical_offset)| EntryPosition { index, physical_offset });
    EntryPositionHints {
        terms: (parse_number(text, TERMS_KEY) == Some(terms.len() as u64)).then_some(terms),
        entries: entries.collect(),
    }
}

/// Returns the log's end and the entry positions that the last checkpoint recorded; `None` if there is no intact checkpoint.
pub(crate) fn read_recorded_log_end(
    disk: &dyn Disk,
    dir: &Path,
) -> Result<Option<(LogEnd, EntryPositionHints)>, StoreError> {
    let Some(text) = read_lines(disk, &dir.join(FILE_NAME))? else { return Ok(None) };
    Ok(parse_log_end(|name| parse_number(&text, name)).map(|end| (end, parse_entry_hints(&text))))
}

/// Queues checkpoints for the background step [`CheckpointStep`], which writes them.
#[derive(Default)]
pub(crate) struct CheckpointScheduler {
    state: Mutex<State>,
    worker: StepHandle,
}

#[derive(Default)]
struct State {
    /// The checkpoint to make next.
    next: Option<Checkpoint>,
    /// True while a checkpoint is being made or is scheduled.
    busy: bool,
    /// The result of the log flush that the checkpoint in progress is waiting for; `None` until that flush has completed.
    log_flushed: Option<Result<(), StoreError>>,
    /// Position of the last durable checkpoint.
    last_position: u64,
    /// Callbacks, each of which is called once a checkpoint at or beyond its physical offset is durable.
    waiting: Vec<(u64, Callback)>,
    /// Set when the background step has to end.
    stop: Option<StopMode>,
}

impl CheckpointScheduler {
    /// `found` is the position of the checkpoint from which the views were recovered at startup.
    pub(crate) fn new(found: u64) -> Self {
        let checkpoints = Self::default();
        checkpoints.state.lock().last_position = found;
        checkpoints
    }

    pub(crate) fn start(&self, threads: &dyn Threads, step: CheckpointStep) -> std::io::Result<()> {
        self.worker.start(threads, "raftmq-checkpoint", Box::new(step))
    }

    /// True while a checkpoint is being made or is scheduled.
    pub(crate) fn is_busy(&self) -> bool {
        self.state.lock().busy
    }

    /// Schedules `checkpoint` to be written after the one in progress, replacing any that is still waiting. It does not cover
    /// messages that are added to the views in the meantime.
    pub(crate) fn schedule(&self, checkpoint: Checkpoint) {
        let mut state = self.state.lock();
        state.next = Some(checkpoint);
        state.busy = true;
        drop(state);
        self.worker.wake();
    }

    /// Ends the background step, at once or after the scheduled checkpoints, and returns when it has ended.
    pub(crate) fn stop(&self, mode: StopMode) {
        self.state.lock().stop.get_or_insert(mode);
        self.worker.wake();
        self.worker.join();
        self.state.lock().waiting.clear();
    }

    /// Calls back when there is a checkpoint at `position` or later. Drops the callback if the background step ends first.
    pub(crate) fn notify_when_made(&self, position: u64, callback: Callback) {
        let mut state = self.state.lock();
        if state.last_position < position && state.stop.is_none() {
            state.waiting.push((position, callback));
            return;
        }
        let result = if state.last_position < position {
            Err(StoreError::Stopped("it was closed".into()))
        } else {
            Ok(())
        };
        drop(state);
        callback(result);
    }

    /// Reschedules a checkpoint that failed for lack of disk space, unless a newer one is scheduled. Returns `false` if the
    /// background step has been told to stop.
    fn postpone(&self, checkpoint: Checkpoint) -> bool {
        let mut state = self.state.lock();
        let is_running = state.stop.is_none();
        if is_running {
            state.next.get_or_insert(checkpoint);
        }
        is_running
    }

    /// Records that the checkpoint at the physical offset `position` is durable, and runs the callbacks that waited for it.
    fn finish_checkpoint(&self, position: u64) {
        let mut state = self.state.lock();
        state.last_position = position;
        let reached: Vec<_> = state.waiting.extract_if(.., |(until, _)| *until <= position).collect();
        drop(state);
        reached.into_iter().for_each(|(_, callback)| callback(Ok(())));
    }

    fn set_flush_result(&self, flushed: Result<(), StoreError>) {
        self.state.lock().log_flushed = Some(flushed);
        self.worker.wake();
    }
}

/// Makes checkpoints, one at a time. This is not done by reput, because syncing thousands of queues takes a long time.
pub(crate) struct CheckpointStep {
    checkpoints: Arc<CheckpointScheduler>,
    snapshots: Arc<SegmentSnapshots>,
    views: Vec<Arc<dyn View>>,
    flusher: Arc<Flusher>,
    disk: Arc<dyn Disk>,
    path: PathBuf,
    on_failure: FailureReporter,
    /// The checkpoint being made. Its views have been flushed, and it is waiting for the log to be flushed too.
    in_progress: Option<Checkpoint>,
    /// True while checkpoints are failing because the disk is full, so that only the first failure is logged.
    is_disk_full: bool,
}

impl CheckpointStep {
    pub(crate) fn new(
        checkpoints: Arc<CheckpointScheduler>,
        snapshots: Arc<SegmentSnapshots>,
        views: Vec<Arc<dyn View>>,
        flusher: Arc<Flusher>,
        (disk, dir): (Arc<dyn Disk>, &Path),
        on_failure: FailureReporter,
    ) -> Self {
        let (path, in_progress, is_disk_full) = (dir.join(FILE_NAME), None, false);
        Self { checkpoints, snapshots, views, flusher, disk, path, on_failure, in_progress, is_disk_full }
    }

    /// Writes the checkpoint in progress once the log is flushed, or begins the next scheduled one.
    fn advance(&mut self) -> Result<Next, StoreError> {
        let mut state = self.checkpoints.state.lock();
        if state.stop == Some(StopMode::Immediate) {
            return Ok(Next::End);
        }
        if let Some(checkpoint) = &self.in_progress {
            let Some(flushed) = state.log_flushed.take() else { return Ok(Next::Wait) };
            drop(state);
            flushed?;
            checkpoint.write(&*self.disk, &self.path)?;
            let mut recorded = self.views.iter().zip(&checkpoint.counters);
            recorded.try_for_each(|(view, counters)| view.clean_up(checkpoint.position(), counters))?;
            let position = checkpoint.position();
            self.in_progress = None;
            self.is_disk_full = false;
            if let Some(expired) = self.snapshots.record_checkpoint(position) {
                self.views.iter().try_for_each(|view| view.drop_below(expired))?;
            }
            self.checkpoints.finish_checkpoint(position);
            return Ok(Next::Again);
        }
        let Some(checkpoint) = state.next.take() else {
            state.busy = false;
            return Ok(if state.stop.is_some() { Next::End } else { Next::Wait });
        };
        drop(state);
        self.in_progress = Some(checkpoint);
        self.views.iter().try_for_each(|view| view.flush())?;
        self.snapshots.write_pending()?;
        // Committed entries may be dispatched before they are durable on this member. But a checkpoint must not be ahead of the
        // durable log or its watermarks, so both are synced first.
        let checkpoints = self.checkpoints.clone();
        self.flusher.flush_with_watermarks(Box::new(move |flushed| checkpoints.set_flush_result(flushed)));
        Ok(Next::Wait)
    }

    /// Repeats a checkpoint that has failed on a full disk if a view can make space. Returns `failed` if not.
    fn retry_with_more_space(&mut self, failed: StoreError) -> Result<Next, StoreError> {
        let make_space = |made: bool, view: &Arc<dyn View>| view.make_space().map(|more| made || more);
        if !failed.is_disk_full() || !self.views.iter().try_fold(false, make_space)? {
            return Err(failed);
        }
        if let Some(checkpoint) = self.in_progress.take() {
            self.checkpoints.postpone(checkpoint);
        }
        Ok(Next::WaitFor(DISK_FULL_PAUSE))
    }
}

impl Step for CheckpointStep {
    fn step(&mut self) -> Next {
        let failed = match self.advance().or_else(|failed| self.retry_with_more_space(failed)) {
            Ok(next) => return next,
            Err(failed) => failed,
        };
        if failed.is_disk_full() {
            // A full disk is not fatal: the file holds either this checkpoint or the previous one, so the only cost is a longer
            // startup, and the next checkpoint writes whatever is still in memory. Normally that one is triggered by new
            // messages. But if the removal of old segments is waiting for a checkpoint, this one is retried, because only that
            // removal frees disk space.
            if !std::mem::replace(&mut self.is_disk_full, true) {
                tracing::warn!(
                    event = "disk-full",
                    "no checkpoint can be written until the disk has more free space: {failed}"
                );
            }
            let in_progress = self.in_progress.take().filter(|_| self.snapshots.needs_checkpoint());
            let is_postponed = in_progress.is_some_and(|checkpoint| self.checkpoints.postpone(checkpoint));
            return if is_postponed { Next::WaitFor(DISK_FULL_PAUSE) } else { Next::Again };
        }
        tracing::error!(event = "disk-failure", "a checkpoint failed, the member stops: {failed}");
        (self.on_failure)("checkpoint", &failed);
        Next::End
    }
}

/// Recovers the views from their files, and returns the position in the log from which dispatch continues. If the views do not
/// match the checkpoint, their files are deleted and the log's start is returned. That is safe because views can always be
/// rebuilt from the log (*Invariant 4*).
///
/// # Errors
/// [`StoreError::Illegal`] if two views have a counter of the same name. If the disk fails, nothing is deleted.
pub(crate) fn recover_views(
    disk: &dyn Disk,
    dir: &Path,
    log: &CommitLog,
    views: &[Arc<dyn View>],
) -> Result<LogEnd, StoreError> {
    let path = dir.join(FILE_NAME);
    let current = Checkpoint::as_of(log.prefix_end(), views);
    check_counter_names(&current)?;
    let empty =
        Checkpoint { counters: current.counters.iter().map(ViewCounters::zeros).collect(), ..current };
    let recorded = Checkpoint::read(disk, &path, &empty)?;
    let recorded = recorded.filter(|c| (log.start()..=log.end()).contains(&c.position()));
    let checkpoint = recorded.as_ref().unwrap_or(&empty);
    // Without a checkpoint, the queues continue at the offsets of the log's first snapshot. Their files may have no units, and
    // yet belong to an earlier start of the log.
    let begins_at_snapshot = *checkpoint == empty && log.start() > 0;
    if !begins_at_snapshot {
        let Some(reason) = checkpoint.recover(views)? else { return Ok(checkpoint.end) };
        tracing::warn!("the queues and indexes are rebuilt from the log: {reason}");
        // The empty checkpoint is written before any view is deleted. Otherwise a crash could leave partly deleted views with the
        // old checkpoint.
        empty.write(disk, &path)?;
    }
    for folder in views.iter().map(|view| view.dir()) {
        disk.remove_all(folder).map_err(StoreError::io("remove", folder))?;
    }
    match empty.recover(views)? {
        Some(reason) => {
            Err(StoreError::Illegal(format!("the queues and indexes cannot be rebuilt: {reason}")))
        }
        None => Ok(empty.end),
    }
}

/// Returns an error if two views have a counter of the same name, because the file does not tell them apart.
fn check_counter_names(checkpoint: &Checkpoint) -> Result<(), StoreError> {
    let mut names: Vec<_> = checkpoint.lines().map(|(name, _)| name).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => Err(StoreError::Illegal(format!("two views have a counter named {}", pair[0]))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::open_files::OpenFiles;
    use crate::log::flush::{FlushMode, FlushStep};
    use crate::log::queue_offsets::tests::test_record;
    use crate::log::recovery::tests::log_of_blanks;
    use crate::log::watermarks::WatermarksFile;
    use crate::views::consume_queues::{ConsumeQueues, TagsCodeFunction};
    use crate::views::index_file::IndexShape;
    use crate::views::index_files::{IndexFiles, KeyFunction};
    use crate::views::timer_index::{DueTimeFunction, TimerIndex};
    use crate::views::view::{CommittedRecord, Extractor, PropertyNames};
    use crate::views::view_set::ViewSet;
    use raftmq_message::RecordView;
    use raftmq_message::record::patch_positions;
    use raftmq_world::{OsDisk, SystemClock};

    /// Recovered views in which each message gets one ConsumeQueue unit, one index key and one timer. A message at physical
    /// offset `n` is due at `2 * n` seconds.
    struct OpenedViews {
        view_set: ViewSet,
        timers: Arc<TimerIndex>,
        position: u64,
    }

    impl OpenedViews {
        fn new(dir: &Path, log: &CommitLog) -> Self {
            let disk: Arc<dyn Disk> = Arc::new(OsDisk);
            let tags_code: Extractor<TagsCodeFunction> = Extractor { properties: &[], extract: |_| 0 };
            let keys: Extractor<KeyFunction> = Extractor { properties: &[], extract: |_, add| add("key") };
            let due_ms: Extractor<DueTimeFunction> = Extractor {
                properties: &[],
                extract: |message| Some(message.physical_offset() as i64 * 2_000),
            };
            let files = OpenFiles::new(disk.clone(), 0);
            let mut view_set = ViewSet::new(ConsumeQueues::new(files.clone(), dir, 100, tags_code));
            let shape = IndexShape { slots: 8, entries: 100 };
            view_set.add(IndexFiles::new(files.clone(), dir, shape, keys));
            let timers = view_set.add(TimerIndex::new(files, dir, due_ms));
            let position = recover_views(&*disk, dir, log, &view_set.views).unwrap().tail.end;
            Self { view_set, timers, position }
        }

        fn max_offset(&self) -> u64 {
            self.view_set.queues.max_offset("t", 0)
        }

        /// Adds one message at each of these physical offsets to the views, and makes the messages readable.
        fn publish(&self, offsets: std::ops::Range<u64>) {
            for physical_offset in offsets {
                let mut bytes = test_record();
                patch_positions(&mut bytes, self.max_offset(), physical_offset, 0).unwrap();
                let names = PropertyNames::default();
                let committed = CommittedRecord::new(RecordView::parse(&bytes).unwrap(), &names);
                for view in &self.view_set.views {
                    view.put(&committed).unwrap();
                    view.publish().unwrap();
                }
            }
        }
    }

    #[test]
    fn checkpoint_records_entry_hints() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (OsDisk, dir.path().join(FILE_NAME));
        let terms = (1..4).map(|term| EntryId { term, index: term * 10 }).collect();
        let entries = vec![EntryPosition { index: 7, physical_offset: 700 }];
        let entry_hints = EntryPositionHints { terms: Some(terms), entries };
        let end = LogEnd { tail: Tail { end: 900, ..Tail::default() }, last_ms: 5 };
        let write = |entry_hints| {
            Checkpoint::as_of(end, &[]).with_entry_hints(entry_hints).write(&disk, &path).unwrap()
        };
        write(entry_hints.clone());
        assert_eq!(read_recorded_log_end(&disk, dir.path()).unwrap(), Some((end, entry_hints)));
        write(EntryPositionHints::default());
        assert_eq!(
            read_recorded_log_end(&disk, dir.path()).unwrap(),
            Some((end, EntryPositionHints::default()))
        );
    }

    #[test]
    fn checkpoint_excludes_units_published_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let disk: Arc<dyn Disk> = Arc::new(OsDisk);
        let log_dir = dir.join("commitlog");
        let (watermarks_file, watermarks) =
            WatermarksFile::open(&*disk, &dir.join("marks"), &log_dir).unwrap();
        let log = log_of_blanks(&log_dir, watermarks, 1, 3);
        let flusher = Arc::new(Flusher::new(log.clone(), watermarks, FlushMode::Async));
        let clock = Arc::new(SystemClock::default());
        let mut flush = FlushStep::new(flusher.clone(), watermarks_file, clock, Box::new(|_, _| ()));
        let opened = OpenedViews::new(dir, &log);
        assert_eq!(opened.position, 0);
        let end = |end| LogEnd { tail: Tail { end, ..Tail::default() }, last_ms: 0 };
        let as_of = |position| Checkpoint::as_of(end(position), &opened.view_set.views);
        let read = || Checkpoint::read(&*disk, &dir.join(FILE_NAME), &as_of(0)).unwrap();

        let checkpoints = Arc::new(CheckpointScheduler::default());
        let no_failure: FailureReporter = Box::new(|operation, error| panic!("{operation}: {error}"));
        let snapshots = SegmentSnapshots::open(disk.clone(), dir, opened.view_set.queues.clone()).unwrap();
        let mut checkpoint_step = CheckpointStep::new(
            checkpoints.clone(),
            Arc::new(snapshots),
            opened.view_set.views.clone(),
            flusher.clone(),
            (disk.clone(), dir),
            no_failure,
        );
        opened.publish(1..50);
        // Drop the timers of the first minute: those of offsets 1 to 29, which are due at 2 to 58 s. That leaves 20 of the 49.
        opened.timers.drop_before(60_000);
        checkpoints.schedule(as_of(50));
        opened.publish(50..90);
        assert_eq!(
            (checkpoint_step.step(), checkpoint_step.step()),
            (Next::Wait, Next::Wait),
            "the log is not flushed"
        );
        assert_eq!(read(), None);
        assert_eq!((flush.step(), flush.step()), (Next::Again, Next::Again));
        assert_eq!(
            (checkpoints.is_busy(), checkpoint_step.step(), checkpoint_step.step()),
            (true, Next::Again, Next::Wait)
        );
        assert!(!checkpoints.is_busy());
        // A checkpoint makes the log durable up to its position, in every flush mode.
        assert_eq!(flusher.flushed(), log.end());
        let recorded = read().unwrap();
        assert_eq!(
            recorded.lines().collect::<Vec<_>>(),
            [
                ("dispatched", 50),
                ("next_index", 0),
                ("last_term", 0),
                ("last_start", 0),
                ("last_checksum", 0),
                ("last_ms", 0),
                ("units", 49),
                ("index_start", 0),
                ("index_entries", 49),
                ("timer_slot", 1),
                ("timer_start", 0),
                ("timers", 20),
            ]
        );
        assert!(!dir.join("timer").join(format!("{:020}", 0)).exists());

        drop((opened, checkpoint_step));
        let opened = OpenedViews::new(dir, &log);
        assert_eq!((opened.position, opened.max_offset()), (50, 49));
        // Recovering views that are already open discards everything that was added after the checkpoint.
        opened.publish(50..60);
        assert_eq!(recover_views(&*disk, dir, &log, &opened.view_set.views).unwrap(), end(50));
        assert_eq!(opened.max_offset(), 49);
        // A checkpoint past the log's end is ignored.
        Checkpoint { end: end(log.end() + 1), ..recorded }.write(&*disk, &dir.join(FILE_NAME)).unwrap();
        let opened = OpenedViews::new(dir, &log);
        assert_eq!((opened.position, opened.max_offset()), (0, 0));
    }
}
