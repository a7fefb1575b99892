//! The search for the messages of a pull in its queue.

use std::cell::Cell;
use std::ops::{Deref, Range};
use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use raftmq_archive::{ArchivedQueue, ReadError, with_loads};
use raftmq_message::RecordView;
use raftmq_message::hash::tags_code;
use raftmq_message::properties::names::TAGS;
pub(crate) use raftmq_store::UnreadableReason;
use raftmq_store::{ChildQueue, LogSlice, RecordRun, Store, StoreError, Unit};

use crate::consume::filter::{Filter, TagsCodeMatch};
use crate::limits::{ARCHIVE_PULL_WAIT_MAX, PULL_COST_MAX};
use crate::queue::reader::{QueueReader, archived_slice, joined, unreadable};
use crate::replica::{ReadRole, Replica};

/// The estimated CPU cost of reading one ConsumeQueue unit, in multiples of about 4 ns.
const UNIT_READ_COST: usize = 4;
/// The same for a message of a child, with its unit and its record.
const CHILD_MESSAGE_COST: usize = 512;
/// A search checks this many bytes of the log at a time for being in the page cache, so most pulls need only one check.
const RESIDENT_CHECK_BYTES: u64 = 64 << 10;
/// Each read from the disk loads this many bytes of the log, so that the next pulls find their messages in memory.
const READ_AHEAD_BYTES: u64 = 1 << 20;

/// The parameters of a search in one queue.
#[derive(Clone, Debug)]
pub(crate) struct QueueSearch<'a> {
    pub(crate) topic: &'a str,
    pub(crate) queue_id: u32,
    /// The first offset to return. Negative if the client has sent a negative value.
    pub(crate) offset: i64,
    pub(crate) max_messages: usize,
    pub(crate) max_bytes: usize,
    pub(crate) filter: &'a Filter,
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
    /// The locations of the messages in the commit log. Adjacent records are merged into one run.
    pub(crate) runs: Vec<RecordRun>,
    /// The records themselves, if they are from the archive.
    pub(super) archived: Bytes,
    pub(crate) messages: u64,
    /// The offsets of the messages in a child. Those in other queues are in their records.
    pub(crate) child_offsets: Vec<u64>,
    /// The estimated CPU cost of the search, in multiples of about 4 ns.
    pub(crate) work: usize,
    /// The duration of the search; zero until the caller sets it.
    pub(crate) elapsed: Duration,
}

impl ScanResult {
    /// Returns a result without messages.
    pub(super) fn empty(status: PullStatus, next_offset: i64, min_offset: i64, max_offset: i64) -> Self {
        Self {
            status,
            next_offset,
            min_offset,
            max_offset,
            runs: Vec::new(),
            archived: Bytes::new(),
            child_offsets: Vec::new(),
            messages: 0,
            work: 0,
            elapsed: Duration::ZERO,
        }
    }

    /// Returns the messages; `None` if they have left the log since the search.
    pub(crate) fn records(&self, store: &Store) -> Option<Vec<LogSlice>> {
        if self.archived.is_empty() {
            store.records(&self.runs)
        } else {
            Some(vec![archived_slice(self.archived.clone())])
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

/// Searches a queue whose offsets are `min_offset..max_offset`. `units(from, max)` returns up to `max` ConsumeQueue units,
/// starting at the offset `from`. `record` reads the record that a unit points to; `check` only verifies that the record is
/// readable.
///
/// # Errors
/// The first message of the search cannot be read now.
pub(super) fn scan_queue<R: Deref<Target = [u8]>>(
    search: &QueueSearch<'_>,
    min_offset: u64,
    max_offset: u64,
    units: impl Fn(u64, usize) -> Result<Vec<Unit>, UnreadableReason>,
    (record, check): (
        impl Fn(&Unit) -> Result<Option<R>, UnreadableReason>,
        impl Fn(&Unit) -> Result<(), UnreadableReason>,
    ),
) -> Result<ScanResult, UnreadableReason> {
    scan_offsets(search.offset, min_offset..max_offset, |found| {
        collect_messages(search, found, units, (record, check))
    })
}

/// Checks an offset against those of its queue, and lets `collect` add the messages from there on.
fn scan_offsets(
    requested_offset: i64,
    offsets: Range<u64>,
    collect: impl FnOnce(&mut ScanResult) -> Result<(), UnreadableReason>,
) -> Result<ScanResult, UnreadableReason> {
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
    if let Err(e) = collect(&mut found)
        && found.next_offset == requested_offset
    {
        return Err(e);
    }
    if found.messages > 0 {
        found.status = PullStatus::Found;
    } else if found.next_offset == requested_offset {
        // Messages at the start of the queue expired after `min_offset` was read.
        found.status = PullStatus::MessageWasRemoving;
        found.next_offset = requested_offset + 1;
    }
    Ok(found)
}

/// Adds messages to `found` until the answer is full, the cost of the search reaches [`PULL_COST_MAX`], or the queue ends.
///
/// # Errors
/// A message cannot be read now. `found` has the messages before it.
fn collect_messages<R: Deref<Target = [u8]>>(
    search: &QueueSearch<'_>,
    found: &mut ScanResult,
    units: impl Fn(u64, usize) -> Result<Vec<Unit>, UnreadableReason>,
    (record, check): (
        impl Fn(&Unit) -> Result<Option<R>, UnreadableReason>,
        impl Fn(&Unit) -> Result<(), UnreadableReason>,
    ),
) -> Result<(), UnreadableReason> {
    /// This many ConsumeQueue units are read at a time, which is enough for most pulls.
    const UNITS_PER_READ: usize = 64;
    let mut bytes = 0;
    found.runs.reserve(search.max_messages.min(UNITS_PER_READ));
    while (found.messages as usize) < search.max_messages {
        let left = search.max_messages - found.messages as usize;
        let is_all_wanted = matches!(search.filter, Filter::All);
        let chunk = units(
            found.next_offset as u64,
            if is_all_wanted { left.min(UNITS_PER_READ) } else { UNITS_PER_READ },
        )?;
        if chunk.is_empty() {
            return Ok(());
        }
        for unit in &chunk {
            let size = unit.size as usize;
            let is_full = found.messages as usize >= search.max_messages
                || found.messages > 0 && bytes + size > search.max_bytes;
            if is_full || found.work >= PULL_COST_MAX {
                return Ok(());
            }
            let wanted = match search.filter.match_tags_code(unit.tags_code) {
                // The tags code is enough, so `record` is not called. `check` still has to verify the record's checksum.
                TagsCodeMatch::Yes => check(unit).map(|()| true)?,
                TagsCodeMatch::No => false,
                TagsCodeMatch::Maybe => {
                    record(unit)?.is_some_and(|record| search.filter.matches(&record, &mut found.work))
                }
            };
            found.next_offset += 1;
            found.work += UNIT_READ_COST;
            if !wanted {
                continue;
            }
            bytes += size;
            found.messages += 1;
            if !found.runs.last_mut().is_some_and(|run| run.try_extend(unit)) {
                found.runs.push(RecordRun::of(unit));
            }
        }
    }
    Ok(())
}

/// Searches a child. It passes over messages that have expired, or whose topic was deleted.
fn scan_child(
    store: &Store,
    search: &QueueSearch<'_>,
    child: &ChildQueue<'_>,
    may_block: bool,
    make_resident: impl Fn(&Unit) -> Result<(), UnreadableReason>,
) -> Result<ScanResult, UnreadableReason> {
    let is_wanted = |unit: &Unit, work: &mut usize| {
        make_resident(unit)?;
        let slice = store.record(unit.physical_offset, unit.size)?;
        let Some(slice) = slice else { return Ok(false) };
        let Ok(record) = RecordView::parse(&slice) else { return Ok(false) };
        let queue = store.queue(record.topic(), record.queue_id().cast_unsigned());
        if !may_block && queue.is_some_and(|own| !own.is_in_memory(record.queue_offset().cast_unsigned(), 1))
        {
            return Err(UnreadableReason::NotInMemory);
        }
        let matches = match search.filter.match_tags_code(record.property(TAGS).map_or(0, tags_code)) {
            TagsCodeMatch::Yes => true,
            TagsCodeMatch::No => false,
            TagsCodeMatch::Maybe => search.filter.matches(&slice, work),
        };
        Ok(matches && store.is_in_queue(&record)?)
    };
    scan_offsets(search.offset, child.offsets(), |found| {
        let from = child.unexpired_from(search.offset.cast_unsigned(), may_block)?;
        found.next_offset = from.cast_signed();
        let mut bytes = 0;
        for own in child.units(from..from + search.max_messages as u64, may_block)? {
            let unit = Unit { physical_offset: own.physical_offset, size: own.size, tags_code: 0 };
            if found.work >= PULL_COST_MAX || bytes > 0 && bytes + own.size as usize > search.max_bytes {
                break;
            }
            if is_wanted(&unit, &mut found.work)? {
                bytes += own.size as usize;
                found.messages += 1;
                found.child_offsets.push(own.offset);
                found.runs.push(RecordRun::of(&unit));
            }
            found.next_offset = own.offset.cast_signed() + 1;
            found.work += CHILD_MESSAGE_COST;
        }
        Ok(())
    })
}

/// Adds archived messages to `found`, up to the offset `end` at which the log begins.
fn collect_archived(
    (queue, end): &(ArchivedQueue<'_>, u64),
    search: &QueueSearch<'_>,
    found: &mut ScanResult,
    records: &mut Vec<Bytes>,
) -> Result<(), ReadError> {
    const UNITS_PER_READ_MIN: usize = 256;
    let mut bytes = 0;
    while found.next_offset.cast_unsigned() < *end && records.len() < search.max_messages {
        let next =
            queue.units(found.next_offset.cast_unsigned(), search.max_messages.max(UNITS_PER_READ_MIN))?;
        // The messages in between have just expired, or an operator has given them up.
        found.next_offset = next.as_ref().map_or(*end, |next| next.first_offset).cast_signed();
        let Some(next) = next else { break };
        for unit in &next.units {
            let is_full = records.len() == search.max_messages
                || bytes > 0 && bytes + unit.size as usize > search.max_bytes;
            if is_full || found.work >= PULL_COST_MAX {
                return Ok(());
            }
            let wanted = match search.filter.match_tags_code(unit.tags_code.into()) {
                TagsCodeMatch::Yes => Some(next.record(unit)?),
                TagsCodeMatch::No => None,
                TagsCodeMatch::Maybe => {
                    Some(next.record(unit)?).filter(|record| search.filter.matches(record, &mut found.work))
                }
            };
            bytes += wanted.as_ref().map_or(0, Bytes::len);
            records.extend(wanted);
            found.next_offset += 1;
            found.work += UNIT_READ_COST;
        }
    }
    Ok(())
}

/// Searches for messages. Blocks on the disk only if `may_block` is true, and never on the archive.
pub(crate) fn find(
    replica: &Replica,
    search: &QueueSearch<'_>,
    may_block: bool,
) -> Result<ScanResult, UnreadableReason> {
    let local = find_in_log(replica.store(), search, may_block);
    let reader = QueueReader::new(replica, search.topic, search.queue_id);
    // The bounds are read after the search, which passes over messages that leave the log meanwhile.
    let Some(archived) = replica.archive().is_expected().then(|| reader.archived()).flatten() else {
        return local;
    };
    let first = archived.0.first_offset().min(archived.1);
    if search.offset >= archived.1.cast_signed() {
        return local.map(|found| ScanResult { min_offset: first.cast_signed(), ..found });
    }
    scan_offsets(search.offset, first..reader.unexpired().end, |found| {
        let mut records = Vec::new();
        let collected = collect_archived(&archived, search, found, &mut records);
        if found.next_offset > search.offset && search.max_bytes > 1 {
            archived.0.load_ahead(found.next_offset.cast_unsigned());
        }
        found.messages = records.len() as u64;
        found.archived = joined(&records);
        collected.map_err(|error| match error {
            ReadError::Loading => UnreadableReason::NotInMemory,
            error => unreadable(error).into(),
        })
    })
}

/// Waits until a search in the archive can make progress. It keeps no member alive that stops meanwhile.
pub(crate) async fn load_archived(
    replica: &Weak<Replica>,
    search: &QueueSearch<'_>,
) -> Result<(), ReadError> {
    let search = QueueSearch { max_messages: 1, max_bytes: 1, filter: &Filter::All, ..*search };
    let look = || drop(replica.upgrade().map(|replica| find(&replica, &search, false)));
    with_loads(ARCHIVE_PULL_WAIT_MAX, |reading| async { reading.run(look) }).await
}

fn find_in_log(
    store: &Store,
    search: &QueueSearch<'_>,
    may_block: bool,
) -> Result<ScanResult, UnreadableReason> {
    // The range of the commit log that is known to be in the page cache.
    let resident = Cell::new((0, 0));
    let make_resident = |unit: &Unit| -> Result<(), UnreadableReason> {
        let (start, size) = (unit.physical_offset, u64::from(unit.size));
        let (from, until) = resident.get();
        if from <= start && start + size <= until {
            return Ok(());
        }
        let mut len = store.log().bytes_in_memory(start, size.max(RESIDENT_CHECK_BYTES));
        if len < size {
            if !may_block {
                return Err(UnreadableReason::NotInMemory);
            }
            len = size.max(READ_AHEAD_BYTES);
            store.log().load_pages(start..start + len)?;
        }
        resident.set((start, start + len));
        Ok(())
    };
    let Some(queue) = store.queue(search.topic, search.queue_id) else {
        return match store.children().get(search.topic, search.queue_id) {
            Some(child) => scan_child(store, search, &child, may_block, make_resident),
            None => Ok(ScanResult::empty(PullStatus::NoMatchedLogicQueue, 0, 0, 0)),
        };
    };
    let units = |from, max| {
        if !may_block {
            return queue.read_if_in_memory(from, max).ok_or(UnreadableReason::NotInMemory);
        }
        match queue.try_read(from, max) {
            // The ConsumeQueue units have expired.
            Err(StoreError::Illegal(_)) => Ok(Vec::new()),
            other => Ok(other?),
        }
    };
    scan_queue(
        search,
        queue.min_offset(),
        queue.max_offset(),
        units,
        (
            |unit: &Unit| {
                make_resident(unit)?;
                Ok(store.record(unit.physical_offset, unit.size)?)
            },
            |unit: &Unit| {
                make_resident(unit)?;
                Ok(store.check_record(unit.physical_offset, unit.size)?)
            },
        ),
    )
}

#[cfg(test)]
mod tests {
    use raftmq_message::hash::tags_code;

    use super::*;
    use crate::tests::record_with_properties;

    /// Returns the parameters of an unfiltered search that starts at `offset`.
    fn search(offset: i64) -> QueueSearch<'static> {
        let (topic, queue_id, max_messages, max_bytes) = ("t", 0, 32, 1000);
        QueueSearch { topic, queue_id, offset, max_messages, max_bytes, filter: &Filter::All }
    }

    /// Returns the tag of the test message at queue offset `at`. The tags "Aa" and "BB" have the same hash code.
    fn tag(at: u64) -> &'static str {
        ["Aa", "C", "BB", "D"][at as usize % 4]
    }

    /// Reads the ConsumeQueue of a fake queue with ten records of 100 bytes. In the log, records 0 and 1 are adjacent, as are 2
    /// and 3 and so on, with gaps between the pairs.
    fn units(from: u64, max: usize) -> Result<Vec<Unit>, UnreadableReason> {
        let unit = |at| Unit {
            physical_offset: at / 2 * 1000 + at % 2 * 100,
            size: 100,
            tags_code: tags_code(tag(at)),
        };
        Ok((from..10).take(max).map(unit).collect())
    }

    /// Returns the record that a unit of the fake queue points to.
    fn record(unit: &Unit) -> Result<Option<Vec<u8>>, UnreadableReason> {
        let at = unit.physical_offset / 1000 * 2 + unit.physical_offset % 1000 / 100;
        Ok(Some(record_with_properties(&format!("TAGS\u{1}{}\u{2}", tag(at)))))
    }

    /// A record check for `scan_queue` that treats every record as readable.
    fn check(_: &Unit) -> Result<(), UnreadableReason> {
        Ok(())
    }

    fn scan_test_queue(search: &QueueSearch<'_>) -> ScanResult {
        scan_queue(search, 2, 10, units, (record, check)).unwrap()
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
            let found = scan_queue(&search(asked), 0, 0, units, (record, check)).unwrap();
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
    fn adjacent_records_form_one_run() {
        let found = scan_test_queue(&QueueSearch { max_messages: 3, ..search(2) });
        assert_eq!((found.status, found.next_offset, found.messages), (PullStatus::Found, 5, 3));
        assert_eq!(found.runs, [run_of(&[2, 3]), run_of(&[4])]);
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
        assert_eq!(found.runs, [run_of(&[3]), run_of(&[5])]);
        let found = scan_test_queue(&QueueSearch { filter: &tag_filter("E"), ..search(2) });
        assert_eq!(
            (found.status, found.client_action(2), found.next_offset),
            (PullStatus::NoMatchedMessage, PullAction::RetryImmediately, 10)
        );
    }

    #[test]
    fn records_distinguish_tags_with_equal_codes() {
        let found = scan_test_queue(&QueueSearch { filter: &tag_filter("BB"), ..search(2) });
        assert_eq!((found.runs, found.next_offset), (vec![run_of(&[2]), run_of(&[6])], 10));
        let gone = scan_queue(
            &QueueSearch { filter: &tag_filter("BB"), ..search(2) },
            2,
            10,
            units,
            (|_: &Unit| Ok(None::<Vec<u8>>), check),
        );
        let gone = gone.unwrap();
        assert_eq!((gone.status, gone.next_offset), (PullStatus::NoMatchedMessage, 10));
    }

    #[test]
    fn unreadable_message_is_neither_returned_nor_skipped() {
        let broken = |unit: &Unit| match unit.physical_offset {
            3000.. => Err(UnreadableReason::Corrupt(StoreError::Illegal("broken".to_owned()))),
            _ => record(unit),
        };
        let pull = |offset, filter: &Filter| {
            scan_queue(
                &QueueSearch { filter, ..search(offset) },
                2,
                10,
                units,
                (broken, |unit: &Unit| broken(unit).map(drop)),
            )
            .map(|found| (found.messages, found.next_offset))
            .map_err(|error| match error {
                UnreadableReason::Corrupt(error) => error.to_string(),
                UnreadableReason::NotInMemory => "not in memory".to_owned(),
            })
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
                let found = scan_queue(&search, 0, u64::MAX / 2, endless, (record, check)).unwrap();
                let looked = found.next_offset - offset;
                assert!(found.work >= PULL_COST_MAX && (least..most).contains(&looked), "{looked}");
                offset = found.next_offset;
            }
        }
    }

    #[test]
    fn expired_units_are_skipped() {
        let found = scan_queue(&search(3), 2, 10, |_, _| Ok(Vec::new()), (record, check)).unwrap();
        assert_eq!(
            (found.status, found.client_action(3), found.next_offset),
            (PullStatus::MessageWasRemoving, PullAction::RetryImmediately, 4)
        );
    }
}
