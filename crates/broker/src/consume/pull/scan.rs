//! The search for the messages of a pull or a pop in its queue. One loop serves every [`MessageSource`].

use std::ops::Range;
use std::time::Duration;

use raftmq_store::{LogSlice, Store};

use crate::consume::deploy::{MessageClassifier, ReadPolicy, Verdict};
use crate::limits::{PULL_COST_MAX, PULL_PAUSE_MAX};
use crate::queue::archived::{ArchiveView, archived_slice};
use crate::queue::child_reader::ChildReader;
use crate::queue::denied_topics::{DeniedTopics, TopicCheck};
use crate::queue::filter::Filter;
use crate::queue::kind::QueueKind;
use crate::queue::reader::QueueReader;
use crate::queue::sources::{
    ArchiveSource, ChildConsumer, ChildSource, LogPages, MessageSource, Obstacle, QueueSource, Taken,
};
use crate::replica::{ReadRole, Replica};
use crate::state::{DEFERRED_PER_COMMAND_MAX, Deferrals, Owners};

/// A scan makes room for this many runs of records at once, which is enough for most pulls.
const RESERVED_RUNS_MAX: usize = 64;

/// Says what a search may wait for. It never waits for the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Memory,
    Disk,
    /// The search may wait for the disk, and only prepares another one. So it asks the archive for no more than
    /// the first message, which any cache can hold.
    Loading,
}

impl Reach {
    fn may_block(self) -> bool {
        self != Self::Memory
    }
}

/// The parameters of a search in one queue.
#[derive(Clone, Debug)]
pub(crate) struct QueueSearch<'a> {
    /// The consumer group that reads.
    pub(crate) group: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    pub(crate) kind: QueueKind,
    /// The first offset to return. Negative if the client has sent a negative value.
    pub(crate) offset: i64,
    pub(crate) max_messages: usize,
    pub(crate) max_bytes: usize,
    pub(crate) filter: &'a Filter,
    pub(crate) read_policy: &'a ReadPolicy,
    pub(crate) denied: &'a DeniedTopics,
    /// The search stops before a message with this physical offset or a higher one. An orderly consumer waits there for a
    /// barrier, and a paused consumer waits at 0.
    pub(crate) held_from: u64,
}

/// The action that the answer to a pull asks the client to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullAction {
    /// Process the returned messages.
    Found,
    /// Pull again, as there is no new message. If the client allows long polling, the broker waits for a message before it
    /// answers.
    NotFound,
    /// Pull again at once, from the next offset.
    RetryImmediately,
    /// Continue from the next offset, because the requested one is outside the queue or an operator has reset it.
    OffsetMoved,
    /// Repeat the same pull after a pause, because too many long-polling requests are already waiting at the broker.
    RetryLater,
}

/// The status of a search. The variants are named after RocketMQ's `GetMessageStatus`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PullStatus {
    Found,
    /// The filter has rejected all messages that were read.
    NoMatchedMessage,
    /// The messages expired during the search.
    MessageWasRemoving,
    /// The requested offset is the end of the queue, so the client has consumed all messages.
    OffsetOverflowOne,
    /// The requested offset is after the end of the queue.
    OffsetOverflowBadly,
    /// The requested offset is before the first message, because messages have expired.
    OffsetTooSmall,
    NoMessageInQueue,
    /// The queue has never had a message.
    NoMatchedLogicQueue,
    /// An operator has reset the group's offset.
    OffsetReset,
}

impl PullStatus {
    /// Returns RocketMQ's name of the status, which answers carry as their remark.
    pub fn rocketmq_name(self) -> &'static str {
        match self {
            Self::Found => "FOUND",
            Self::NoMatchedMessage => "NO_MATCHED_MESSAGE",
            Self::MessageWasRemoving => "MESSAGE_WAS_REMOVING",
            Self::OffsetOverflowOne => "OFFSET_OVERFLOW_ONE",
            Self::OffsetOverflowBadly => "OFFSET_OVERFLOW_BADLY",
            Self::OffsetTooSmall => "OFFSET_TOO_SMALL",
            Self::NoMessageInQueue => "NO_MESSAGE_IN_QUEUE",
            Self::NoMatchedLogicQueue => "NO_MATCHED_LOGIC_QUEUE",
            Self::OffsetReset => "OFFSET_RESET",
        }
    }
}

/// The messages that a search has found, or the reason for finding none.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ScanResult {
    pub(crate) status: PullStatus,
    /// The offset for the next pull.
    pub(crate) next_offset: i64,
    pub(crate) min_offset: i64,
    pub(crate) max_offset: i64,
    pub(crate) taken: Taken,
    pub(crate) messages: u64,
    /// The estimated CPU cost of the search, in multiples of about 4 ns.
    pub(crate) work: usize,
    /// The duration of the search; zero until the caller sets it.
    pub(crate) elapsed: Duration,
    /// Set if the search has stopped at a message for which the reader has to wait. It is the time after which the reader
    /// should look again.
    pub(crate) held_for: Option<Duration>,
    /// These have to be recorded before the reader learns of `next_offset`.
    pub(crate) deferred: Deferrals,
}

impl ScanResult {
    /// Returns a result without messages.
    pub(super) fn empty(status: PullStatus, next_offset: i64, min_offset: i64, max_offset: i64) -> Self {
        Self {
            status,
            next_offset,
            min_offset,
            max_offset,
            taken: Taken::default(),
            messages: 0,
            work: 0,
            elapsed: Duration::ZERO,
            held_for: None,
            deferred: Deferrals::default(),
        }
    }

    /// Returns the result for a reader that gets nothing from an offset on for some time, instead of this one.
    pub(crate) fn held_back(&self, offset: i64, time: Duration) -> Self {
        let empty = Self::empty(PullStatus::OffsetOverflowOne, offset, self.min_offset, self.max_offset);
        Self { held_for: Some(time), work: self.work, ..empty }
    }

    /// Returns the messages; `None` if they have left the log since the search.
    pub(crate) fn records(&self, store: &Store) -> Option<Vec<LogSlice>> {
        if self.taken.archived.is_empty() {
            store.records(&self.taken.runs)
        } else {
            Some(vec![archived_slice(&self.taken.archived)])
        }
    }

    /// Returns a result that makes the client repeat the same pull.
    pub(super) fn repeat_pull(requested_offset: i64) -> Self {
        Self::empty(PullStatus::NoMatchedMessage, requested_offset, 0, 0)
    }

    /// Returns the action that the client should take, assuming that this member is the leader. If the queue has never had a
    /// message, a client at offset 0 waits for one, and any other client moves to offset 0.
    pub(super) fn client_action(&self, requested_offset: i64) -> PullAction {
        use PullStatus::*;
        match self.status {
            Found => PullAction::Found,
            NoMatchedMessage | MessageWasRemoving => PullAction::RetryImmediately,
            OffsetOverflowOne => PullAction::NotFound,
            NoMessageInQueue | NoMatchedLogicQueue if requested_offset == 0 => PullAction::NotFound,
            NoMessageInQueue | NoMatchedLogicQueue | OffsetOverflowBadly | OffsetTooSmall | OffsetReset => {
                PullAction::OffsetMoved
            }
        }
    }

    /// Returns true if the pull should wait for new messages (long polling). A follower may lag behind the leader, so on a
    /// follower a pull also waits if its offset is beyond the end of the queue.
    pub(super) fn should_hold(&self, requested_offset: i64, reader: ReadRole) -> bool {
        self.client_action(requested_offset) == PullAction::NotFound
            || reader == ReadRole::Follower && requested_offset > self.max_offset
    }
}

/// Searches the messages of a queue that has these offsets.
///
/// # Errors
/// The first message of the search cannot be read now.
fn scan(
    search: &QueueSearch<'_>,
    classifier: MessageClassifier<'_>,
    offsets: Range<u64>,
    source: &mut impl MessageSource,
) -> Result<ScanResult, Obstacle> {
    let requested_offset = search.offset;
    // The casts cannot overflow, because queue offsets have at most 63 bits.
    let min = offsets.start as i64;
    let max = offsets.end as i64;
    let empty = |status, next| ScanResult::empty(status, next, min, max);
    if max == 0 {
        return Ok(empty(PullStatus::NoMessageInQueue, 0));
    }
    if requested_offset < min {
        return Ok(empty(PullStatus::OffsetTooSmall, min));
    }
    if requested_offset == max {
        return Ok(empty(PullStatus::OffsetOverflowOne, requested_offset));
    }
    if requested_offset > max {
        return Ok(empty(PullStatus::OffsetOverflowBadly, max));
    }
    let mut found = empty(PullStatus::NoMatchedMessage, requested_offset);
    if let Err(obstacle) = collect_messages(search, classifier, source, &mut found)
        && found.next_offset == requested_offset
    {
        return Err(obstacle);
    }
    if found.messages > 0 {
        found.status = PullStatus::Found;
    } else if found.next_offset == requested_offset && found.held_for.is_some() {
        found.status = PullStatus::OffsetOverflowOne;
    } else if found.next_offset == requested_offset {
        // Messages at the start of the queue expired after its offsets were read.
        found.status = PullStatus::MessageWasRemoving;
        found.next_offset = requested_offset + 1;
    }
    Ok(found)
}

/// Adds messages to `found` until the answer is full, the cost of the search reaches [`PULL_COST_MAX`], or the source ends.
///
/// # Errors
/// A message cannot be read now. `found` has the messages before it.
fn collect_messages(
    search: &QueueSearch<'_>,
    classifier: MessageClassifier<'_>,
    source: &mut impl MessageSource,
    found: &mut ScanResult,
) -> Result<(), Obstacle> {
    let may_be_guarded = !search.denied.is_empty() && !search.kind.is_lite_or_light();
    let is_all_wanted = classifier.takes_all();
    let QueueSearch { group, topic, queue_id, .. } = *search;
    // A reader behind its consumer group's offset, or a broadcasting one, does not consume for that group.
    let undecided = classifier.state.deferred.undecided.get(group, topic, queue_id).filter(|_| {
        let committed = classifier.state.offsets.get(group, topic, queue_id).unwrap_or(0);
        search.offset >= committed.cast_signed() && !search.read_policy.ignores_lanes()
    });
    let mut bytes = 0;
    found.taken.runs.reserve(search.max_messages.min(RESERVED_RUNS_MAX));
    while (found.messages as usize) < search.max_messages && found.next_offset < found.max_offset {
        let wanted = is_all_wanted.then(|| search.max_messages - found.messages as usize);
        let batch = source.next_batch(found.next_offset.cast_unsigned(), wanted)?;
        found.next_offset = batch.first_offset.cast_signed();
        if batch.units.is_empty() {
            return Ok(());
        }
        for unit in &batch.units {
            let size = unit.size as usize;
            let is_full = found.messages as usize >= search.max_messages
                || found.messages > 0 && bytes + size > search.max_bytes;
            if is_full || found.work >= PULL_COST_MAX {
                return Ok(());
            }
            let offset = found.next_offset.cast_unsigned();
            let verdict = match unit.physical_offset < search.held_from {
                false => Verdict::Wait,
                true => match source.tags_code(offset, unit)?.map(|code| classifier.verdict_by_code(code)) {
                    None => Verdict::Pass,
                    Some(Some(verdict)) => verdict,
                    Some(None) => source
                        .record(offset, unit)?
                        .map_or(Verdict::Pass, |record| classifier.verdict(&record, &mut found.work)),
                },
            };
            if may_be_guarded
                && matches!(verdict, Verdict::Take | Verdict::Pass)
                && let Some(record) = source.record(offset, unit)?
                && let Some(topic) = search.denied.guarding(&record)
            {
                return Err(Obstacle::Denied(topic.to_owned()));
            }
            let is_diverted = verdict == Verdict::Take && offset < search.read_policy.defers_below;
            match if is_diverted { Verdict::Defer } else { verdict } {
                Verdict::Take if source.take(offset, unit, &mut found.taken)? => {
                    bytes += size;
                    found.messages += 1;
                    if undecided.as_ref().is_some_and(|undecided| undecided.contains(offset)) {
                        found.deferred.taken.push(offset);
                    }
                }
                Verdict::Take | Verdict::Pass => {}
                Verdict::Defer | Verdict::LeaveUndecided
                    if found.deferred.len() >= DEFERRED_PER_COMMAND_MAX =>
                {
                    return Ok(());
                }
                Verdict::Defer => found.deferred.owed.push(offset),
                Verdict::LeaveUndecided => found.deferred.undecided.push(offset),
                Verdict::Wait => {
                    found.held_for = Some(PULL_PAUSE_MAX);
                    return Ok(());
                }
            }
            found.next_offset += 1;
            found.work += source.message_cost();
        }
    }
    Ok(())
}

/// Searches for messages, wherever the queue has them.
pub(crate) fn find(
    replica: &Replica,
    search: &QueueSearch<'_>,
    reach: Reach,
) -> Result<ScanResult, Obstacle> {
    let state = replica.state();
    loop {
        let version = state.lanes.version();
        let QueueSearch { group, topic, filter, read_policy, .. } = *search;
        let mut owners =
            if search.kind.is_retries() { Owners::default() } else { Owners::of(state, group, topic) };
        if read_policy.ignores_lanes() {
            owners = owners.only_claims();
        }
        let classifier = MessageClassifier { state, group, filter, read_policy, owners: &owners };
        let found = find_in_queue(replica, search, classifier, reach);
        // The search may have met messages that are newer than the rules which it has used.
        if state.lanes.version() == version {
            return found;
        }
    }
}

fn find_in_queue(
    replica: &Replica,
    search: &QueueSearch<'_>,
    classifier: MessageClassifier<'_>,
    reach: Reach,
) -> Result<ScanResult, Obstacle> {
    let store = replica.store();
    let Some(queue) = store.queue(search.topic, search.queue_id) else {
        // The base group shares no messages of its light queues.
        let is_lane = classifier.owners.lane_set().is_some_and(|lane_set| lane_set.base != search.group);
        let search = QueueSearch { held_from: if is_lane { 0 } else { search.held_from }, ..*search };
        let classifier = MessageClassifier { owners: &classifier.owners.only_claims(), ..classifier };
        return find_in_child(replica, &search, classifier, reach);
    };
    let pages = LogPages::new(store, reach.may_block());
    let local = scan(
        search,
        classifier,
        queue.min_offset()..queue.max_offset(),
        &mut QueueSource { pages, queue: &queue },
    );
    let reader = QueueReader::new(replica, search.topic, search.queue_id);
    // The bounds are read after the search, which passes over messages that leave the log meanwhile.
    let Some((archived, end)) = replica.archive().is_expected().then(|| reader.archived()).flatten() else {
        return local;
    };
    let first = archived.first_offset().min(end);
    if search.offset >= end.cast_signed() {
        return local.map(|found| ScanResult { min_offset: first.cast_signed(), ..found });
    }
    find_in_archive(
        search,
        classifier,
        first..reader.unexpired().end,
        ArchiveSource::new(&archived, end),
        reach,
    )
}

fn find_in_child(
    replica: &Replica,
    search: &QueueSearch<'_>,
    classifier: MessageClassifier<'_>,
    reach: Reach,
) -> Result<ScanResult, Obstacle> {
    let store = replica.store();
    loop {
        let log_start = store.expired_end();
        let Some(child) = store.children().get(search.topic, search.queue_id) else {
            return Ok(ScanResult::empty(PullStatus::NoMatchedLogicQueue, 0, 0, 0));
        };
        let child = ChildReader::new(replica, child);
        let offsets = child.offsets();
        let consumer = ChildConsumer { group: search.group, topics: TopicCheck::new(search.denied) };
        let offset = search.offset.cast_unsigned();
        if offsets.contains(&offset) && child.may_be_archived() {
            let first_local = child.local().unexpired_from(offset, reach.may_block())?;
            if offset < first_local
                && let Some(archived) = child.archived()?
            {
                let source =
                    ArchiveSource::of_child(&archived.queue, first_local, ArchiveView::of(replica), consumer);
                return find_in_archive(search, classifier, offsets, source, reach);
            }
        }
        let pages = LogPages::new(store, reach.may_block());
        let found = scan(search, classifier, offsets, &mut ChildSource::new(pages, child.local(), consumer));
        // The scan passes over messages that leave the log meanwhile, although the archive may have them.
        if store.expired_end() == log_start {
            return found;
        }
    }
}

fn find_in_archive(
    search: &QueueSearch<'_>,
    classifier: MessageClassifier<'_>,
    offsets: Range<u64>,
    mut source: ArchiveSource<'_>,
    reach: Reach,
) -> Result<ScanResult, Obstacle> {
    if reach == Reach::Loading {
        let classifier = MessageClassifier {
            filter: &Filter::All,
            read_policy: ReadPolicy::none(),
            owners: Owners::unshared(),
            ..classifier
        };
        return scan(&QueueSearch { max_messages: 1, ..*search }, classifier, offsets, &mut source);
    }
    let found = scan(search, classifier, offsets, &mut source)?;
    let has_scanned = matches!(found.status, PullStatus::Found | PullStatus::NoMatchedMessage);
    // A search for one byte only asks whether there is a message.
    if has_scanned && search.max_bytes > 1 {
        source.load_ahead(found.next_offset.cast_unsigned());
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use raftmq_message::hash::tags_code;
    use raftmq_store::{RecordRun, StoreError, Unit};

    use super::*;
    use crate::queue::sources::UnitBatch;
    use crate::tests::record_with_properties;

    /// Returns the parameters of an unfiltered search that starts at `offset`.
    fn search(offset: i64) -> QueueSearch<'static> {
        QueueSearch {
            group: "g",
            topic: "t",
            queue_id: 0,
            kind: QueueKind::Ordinary,
            offset,
            max_messages: 32,
            max_bytes: 1000,
            filter: &Filter::All,
            read_policy: ReadPolicy::none(),
            denied: DeniedTopics::none(),
            held_from: u64::MAX,
        }
    }

    fn scan(
        search: &QueueSearch<'_>,
        offsets: Range<u64>,
        source: &mut impl MessageSource,
    ) -> Result<ScanResult, Obstacle> {
        let state = crate::state::State::default();
        let classifier = MessageClassifier {
            state: &state,
            group: "g",
            filter: search.filter,
            read_policy: search.read_policy,
            owners: Owners::unshared(),
        };
        super::scan(search, classifier, offsets, source)
    }

    /// Returns the tag of the test message at queue offset `at`. The tags "Aa" and "BB" have the same hash code.
    fn tag(at: u64) -> &'static str {
        ["Aa", "C", "BB", "D"][at as usize % 4]
    }

    /// Reads the ConsumeQueue of a fake queue with ten records of 100 bytes. In the log, records 0 and 1 are adjacent, as are 2
    /// and 3 and so on, with gaps between the pairs.
    fn units(from: u64, max: usize) -> Result<Vec<Unit>, Obstacle> {
        let unit = |at| Unit {
            physical_offset: at / 2 * 1000 + at % 2 * 100,
            size: 100,
            tags_code: tags_code(tag(at)),
        };
        Ok((from..10).take(max).map(unit).collect())
    }

    /// Returns the record that a unit of the fake queue points to.
    fn record(unit: &Unit) -> Result<Option<Vec<u8>>, Obstacle> {
        let at = unit.physical_offset / 1000 * 2 + unit.physical_offset % 1000 / 100;
        Ok(Some(record_with_properties(&format!("TAGS\u{1}{}\u{2}", tag(at)))))
    }

    struct FakeQueue {
        units: fn(u64, usize) -> Result<Vec<Unit>, Obstacle>,
        record: fn(&Unit) -> Result<Option<Vec<u8>>, Obstacle>,
    }

    impl MessageSource for FakeQueue {
        type Record = Vec<u8>;

        fn next_batch(&mut self, from: u64, wanted: Option<usize>) -> Result<UnitBatch, Obstacle> {
            Ok(UnitBatch { first_offset: from, units: (self.units)(from, wanted.unwrap_or(64))? })
        }

        fn record(&mut self, _: u64, unit: &Unit) -> Result<Option<Vec<u8>>, Obstacle> {
            (self.record)(unit)
        }

        fn take(&mut self, _: u64, unit: &Unit, taken: &mut Taken) -> Result<bool, Obstacle> {
            (self.record)(unit)?;
            taken.add_to_runs(unit);
            Ok(true)
        }
    }

    fn scan_test_queue(search: &QueueSearch<'_>) -> ScanResult {
        scan(search, 2..10, &mut FakeQueue { units, record }).unwrap()
    }

    /// Returns the messages at these offsets as one run of adjacent records.
    fn run_of(offsets: &[u64]) -> RecordRun {
        let units: Vec<_> = offsets.iter().flat_map(|at| units(*at, 1).unwrap()).collect();
        let mut run = RecordRun::of(&units[0]);
        assert!(units[1..].iter().all(|unit| run.try_extend(unit)));
        run
    }

    fn tag_filter(expression: &str) -> Filter {
        Filter::parse(expression, None).unwrap()
    }

    #[test]
    fn offsets_outside_the_queue_are_answered_as_rocketmq_does() {
        use PullAction::{NotFound, OffsetMoved};
        use PullStatus::{NoMessageInQueue, OffsetOverflowBadly, OffsetOverflowOne, OffsetTooSmall};
        for (asked, status, outcome, next) in [
            (1, OffsetTooSmall, OffsetMoved, 2),
            (-1, OffsetTooSmall, OffsetMoved, 2),
            (10, OffsetOverflowOne, NotFound, 10),
            (11, OffsetOverflowBadly, OffsetMoved, 10),
            (i64::MAX, OffsetOverflowBadly, OffsetMoved, 10),
            (i64::MIN, OffsetTooSmall, OffsetMoved, 2),
        ] {
            let found = scan_test_queue(&search(asked));
            assert_eq!(
                (found.status, found.client_action(asked), found.next_offset),
                (status, outcome, next),
                "{asked}"
            );
        }
        for (asked, outcome) in [(0, NotFound), (5, OffsetMoved)] {
            let found = scan(&search(asked), 0..0, &mut FakeQueue { units, record }).unwrap();
            assert_eq!(
                (found.status, found.client_action(asked), found.next_offset),
                (NoMessageInQueue, outcome, 0)
            );
        }
    }

    #[test]
    fn pull_past_the_end_of_a_follower_waits() {
        let waits = |asked, reader| scan_test_queue(&search(asked)).should_hold(asked, reader);
        for reader in [ReadRole::Leader, ReadRole::Follower] {
            assert!(waits(10, reader) && !waits(2, reader) && !waits(1, reader));
        }
        assert!(waits(11, ReadRole::Follower) && !waits(11, ReadRole::Leader));
    }

    #[test]
    fn search_stops_before_the_messages_that_are_held_back() {
        let pull = |offset| {
            let found = scan_test_queue(&QueueSearch { held_from: 2000, ..search(offset) });
            (found.client_action(offset), found.next_offset, found.held_for.is_some())
        };
        assert_eq!([2, 4].map(pull), [(PullAction::Found, 4, true), (PullAction::NotFound, 4, true)]);
    }

    #[test]
    fn adjacent_records_form_one_run() {
        let found = scan_test_queue(&QueueSearch { max_messages: 3, ..search(2) });
        assert_eq!((found.status, found.next_offset, found.messages), (PullStatus::Found, 5, 3));
        assert_eq!(found.taken.runs, [run_of(&[2, 3]), run_of(&[4])]);
    }

    #[test]
    fn byte_limit_applies_after_the_first_message() {
        let found = scan_test_queue(&QueueSearch { max_bytes: 250, ..search(2) });
        assert_eq!((found.messages, found.next_offset), (2, 4));
        let found = scan_test_queue(&QueueSearch { max_bytes: 1, ..search(2) });
        assert_eq!((found.messages, found.next_offset), (1, 3));
    }

    #[test]
    fn filter_skips_messages_and_always_advances() {
        let found =
            scan_test_queue(&QueueSearch { filter: &tag_filter("C || D"), max_messages: 2, ..search(2) });
        assert_eq!((found.messages, found.next_offset), (2, 6));
        assert_eq!(found.taken.runs, [run_of(&[3]), run_of(&[5])]);
        let found = scan_test_queue(&QueueSearch { filter: &tag_filter("E"), ..search(2) });
        assert_eq!(
            (found.status, found.client_action(2), found.next_offset),
            (PullStatus::NoMatchedMessage, PullAction::RetryImmediately, 10)
        );
    }

    #[test]
    fn records_distinguish_tags_with_equal_codes() {
        let found = scan_test_queue(&QueueSearch { filter: &tag_filter("BB"), ..search(2) });
        assert_eq!((found.taken.runs, found.next_offset), (vec![run_of(&[2]), run_of(&[6])], 10));
        let mut expired = FakeQueue { units, record: |_| Ok(None) };
        let gone = scan(&QueueSearch { filter: &tag_filter("BB"), ..search(2) }, 2..10, &mut expired);
        let gone = gone.unwrap();
        assert_eq!((gone.status, gone.next_offset), (PullStatus::NoMatchedMessage, 10));
    }

    #[test]
    fn unreadable_message_is_neither_returned_nor_skipped() {
        let broken = |unit: &Unit| match unit.physical_offset {
            3000.. => Err(Obstacle::Unreadable(StoreError::Illegal("broken".to_owned()))),
            _ => record(unit),
        };
        let pull = |offset, filter: &Filter| {
            scan(&QueueSearch { filter, ..search(offset) }, 2..10, &mut FakeQueue { units, record: broken })
                .map(|found| (found.messages, found.next_offset))
                .map_err(|obstacle| obstacle.to_string())
        };
        for filter in [Filter::All, tag_filter("BB")] {
            let messages = if filter == Filter::All { 4 } else { 1 };
            assert_eq!(pull(2, &filter), Ok((messages, 6)));
            assert_eq!(pull(6, &filter), Err("broken".to_owned()));
        }
        // No tags code matches this filter, so the corrupt records are never read and cause no error.
        assert_eq!(pull(2, &tag_filter("none")), Ok((0, 10)));
    }

    #[test]
    fn pull_stops_at_its_work_limit_and_the_next_continues() {
        let endless = |from: u64, max: usize| {
            let unit = |at| Unit { tags_code: 7, ..units(at % 8, 1).unwrap()[0] };
            Ok((from..from + max as u64).map(unit).collect())
        };
        let long = vec!["TAGS = 'x'"; 120].join(" OR ");
        let sql = |expression: &str| Filter::parse(expression, Some("SQL92")).unwrap();
        for (filter, least, most) in [
            (tag_filter("none"), 10_000, 100_000),
            (sql("absent > 1"), 1000, 10_000),
            (sql(&long), 100, 1000),
        ] {
            let mut offset = 0;
            for _ in 0..3 {
                let search = QueueSearch { filter: &filter, ..search(offset) };
                let found =
                    scan(&search, 0..u64::MAX / 2, &mut FakeQueue { units: endless, record }).unwrap();
                let looked = found.next_offset - offset;
                assert!(found.work >= PULL_COST_MAX && (least..most).contains(&looked), "{looked}");
                offset = found.next_offset;
            }
        }
    }

    #[test]
    fn expired_units_are_skipped() {
        let found = scan(&search(3), 2..10, &mut FakeQueue { units: |_, _| Ok(Vec::new()), record }).unwrap();
        assert_eq!(
            (found.status, found.client_action(3), found.next_offset),
            (PullStatus::MessageWasRemoving, PullAction::RetryImmediately, 4)
        );
    }
}
