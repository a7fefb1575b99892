//! The places from which a scan takes the messages of a queue: a ConsumeQueue, a child, or the archive. Each is a
//! [`MessageSource`], so one loop serves all of them. No source ever waits for the archive.

use std::ops::{Deref, Range};

use bytes::Bytes;
use raftmq_archive::{ArchivedQueue, ArchivedUnit, ArchivedUnits, ReadError, without_waiting};
use raftmq_message::RecordView;
use raftmq_message::hash::tags_code;
use raftmq_message::properties::names::TAGS;
use raftmq_store::{
    ChildQueue, ChildUnit, ConsumeQueue, LogSlice, RecordRun, Store, StoreError, Unit, UnreadableReason,
};

use super::archived::ArchiveView;
use super::denied_topics::TopicCheck;
use super::retry_names::addressee;
use crate::error::{Error, NotServing};

/// This many ConsumeQueue units are read at a time, which is enough for most pulls.
const UNITS_PER_READ: usize = 64;
const ARCHIVED_UNITS_PER_READ_MIN: usize = 256;
/// The messages of a child lie far apart, so each of those that are loaded ahead may need a block of its own.
const CHILD_MESSAGES_AHEAD: usize = 8;
/// The estimated CPU cost of reading one unit, in multiples of about 4 ns.
pub(crate) const UNIT_READ_COST: usize = 4;
/// The same for a message of a child, with its unit and its record.
const CHILD_MESSAGE_COST: usize = 512;
/// A scan checks this many bytes of the log at a time for being in the page cache, so most pulls need only one check.
const RESIDENT_CHECK_BYTES: u64 = 64 << 10;
/// Each read from the disk loads this many bytes of the log, so that the next pulls find their messages in memory.
const READ_AHEAD_BYTES: u64 = 1 << 20;

/// The reason why a scan cannot take its next message now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("the message has not been loaded from the disk yet: try again")]
    OnDisk,
    #[error("{}", ReadError::Loading)]
    InArchive,
    /// The message or its unit is corrupt, or its archive is away.
    #[error(transparent)]
    Unreadable(#[from] StoreError),
    /// The message is from this topic, which the reader must not consume.
    #[error("the user is not allowed to consume the topic {0}")]
    Denied(String),
}

impl Obstacle {
    /// Returns true if a load removes this obstacle.
    pub(crate) fn is_cold(&self) -> bool {
        matches!(self, Self::OnDisk | Self::InArchive)
    }
}

impl From<UnreadableReason> for Obstacle {
    fn from(reason: UnreadableReason) -> Self {
        match reason {
            UnreadableReason::NotInMemory => Self::OnDisk,
            UnreadableReason::Corrupt(error) => Self::Unreadable(error),
        }
    }
}

impl From<ReadError> for Obstacle {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Loading => Self::InArchive,
            other => Self::Unreadable(StoreError::Archive(other.to_string())),
        }
    }
}

impl From<Obstacle> for Error {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Denied(topic) => Self::TopicDenied(topic),
            other => NotServing::Corrupt(other.to_string()).into(),
        }
    }
}

/// The messages that a scan has taken. They are either all in the log or all from the archive.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Taken {
    /// The places of the messages in the log. Adjacent records are merged into one run.
    pub(crate) runs: Vec<RecordRun>,
    pub(crate) archived: Vec<Bytes>,
    /// The offsets of the messages in a child. Those in other queues are in their records.
    pub(crate) child_offsets: Vec<u64>,
}

impl Taken {
    pub(crate) fn add_to_runs(&mut self, unit: &Unit) {
        if !self.runs.last_mut().is_some_and(|run| run.try_extend(unit)) {
            self.runs.push(RecordRun::of(unit));
        }
    }
}

/// Consecutive units of a queue.
pub(crate) struct UnitBatch {
    pub(crate) first_offset: u64,
    pub(crate) units: Vec<Unit>,
}

/// The messages of one queue in one place. The methods that get a unit are called only with those of the last
/// batch, in order, and each with its offset.
pub(crate) trait MessageSource {
    type Record: Deref<Target = [u8]>;

    /// The estimated CPU cost of looking at one message, in multiples of about 4 ns.
    fn message_cost(&self) -> usize {
        UNIT_READ_COST
    }

    /// Returns the next units from an offset on. The batch begins later if messages are gone, and it is empty at
    /// the end. `wanted` is the number of messages that the scan lacks, if it takes every one.
    fn next_batch(&mut self, from: u64, wanted: Option<usize>) -> Result<UnitBatch, Obstacle>;

    /// Returns the hash of a message's tag; `None` if the message is gone.
    fn tags_code(&mut self, _offset: u64, unit: &Unit) -> Result<Option<i64>, Obstacle> {
        Ok(Some(unit.tags_code))
    }

    /// Returns `None` if the message is gone.
    fn record(&mut self, offset: u64, unit: &Unit) -> Result<Option<Self::Record>, Obstacle>;

    /// Adds a message to `taken`. Returns false if it is gone.
    fn take(&mut self, offset: u64, unit: &Unit, taken: &mut Taken) -> Result<bool, Obstacle>;
}

/// Reads records from the log, and makes sure that only a thread which may block waits for the disk.
pub(crate) struct LogPages<'a> {
    store: &'a Store,
    may_block: bool,
    /// This range of the log is known to be in the page cache.
    resident: Range<u64>,
}

impl<'a> LogPages<'a> {
    pub(crate) fn new(store: &'a Store, may_block: bool) -> Self {
        Self { store, may_block, resident: 0..0 }
    }

    #[inline]
    fn make_resident(&mut self, unit: &Unit) -> Result<(), Obstacle> {
        let start = unit.physical_offset;
        let size = u64::from(unit.size);
        if self.resident.start <= start && start + size <= self.resident.end {
            return Ok(());
        }
        let mut len = self.store.log().bytes_in_memory(start, size.max(RESIDENT_CHECK_BYTES));
        if len < size {
            if !self.may_block {
                return Err(Obstacle::OnDisk);
            }
            len = size.max(READ_AHEAD_BYTES);
            self.store.log().load_pages(start..start + len)?;
        }
        self.resident = start..start + len;
        Ok(())
    }

    fn record(&mut self, unit: &Unit) -> Result<Option<LogSlice>, Obstacle> {
        self.make_resident(unit)?;
        Ok(self.store.record(unit.physical_offset, unit.size)?)
    }
}

/// The messages of a ConsumeQueue in the log.
pub(crate) struct QueueSource<'a> {
    pub(crate) pages: LogPages<'a>,
    pub(crate) queue: &'a ConsumeQueue,
}

impl MessageSource for QueueSource<'_> {
    type Record = LogSlice;

    fn next_batch(&mut self, from: u64, wanted: Option<usize>) -> Result<UnitBatch, Obstacle> {
        let max = wanted.map_or(UNITS_PER_READ, |wanted| wanted.min(UNITS_PER_READ));
        let units = if self.pages.may_block {
            match self.queue.try_read(from, max) {
                // The ConsumeQueue units have expired.
                Err(StoreError::Illegal(_)) => Vec::new(),
                other => other?,
            }
        } else {
            self.queue.read_if_in_memory(from, max).ok_or(Obstacle::OnDisk)?
        };
        Ok(UnitBatch { first_offset: from, units })
    }

    fn record(&mut self, _: u64, unit: &Unit) -> Result<Option<LogSlice>, Obstacle> {
        self.pages.record(unit)
    }

    #[inline]
    fn take(&mut self, _: u64, unit: &Unit, taken: &mut Taken) -> Result<bool, Obstacle> {
        self.pages.make_resident(unit)?;
        // The scan may have needed only the tags code, so the record's checksum still has to be verified.
        self.pages.store.check_record(unit.physical_offset, unit.size)?;
        taken.add_to_runs(unit);
        Ok(true)
    }
}

/// The consumer that reads a child. A child can have messages that this consumer must not get.
pub(crate) struct ChildConsumer<'a> {
    pub(crate) group: &'a str,
    pub(crate) topics: TopicCheck<'a>,
}

impl ChildConsumer<'_> {
    /// Returns false for a dead letter that was resent to another consumer group.
    fn is_addressed_by(&self, record: &RecordView<'_>) -> bool {
        addressee(record).is_none_or(|group| group == self.group)
    }
}

/// The messages of a child in the log. It passes over those that have expired, or whose topic was deleted.
pub(crate) struct ChildSource<'a> {
    pages: LogPages<'a>,
    child: &'a ChildQueue<'a>,
    consumer: ChildConsumer<'a>,
    /// The record of the message that the scan looks at. A child's units have no tags code, so each is read.
    current: Option<LogSlice>,
}

impl<'a> ChildSource<'a> {
    pub(crate) fn new(pages: LogPages<'a>, child: &'a ChildQueue<'a>, consumer: ChildConsumer<'a>) -> Self {
        Self { pages, child, consumer, current: None }
    }

    fn current_record(&self) -> Option<RecordView<'_>> {
        RecordView::parse(self.current.as_ref()?).ok()
    }

    /// Returns true if a message has neither expired in its topic nor been deleted with it.
    fn is_in_its_topic(&self, record: &RecordView<'_>) -> Result<bool, Obstacle> {
        let LogPages { store, may_block, .. } = self.pages;
        let queue = store.queue(record.topic(), record.queue_id().cast_unsigned());
        let offset = record.queue_offset().cast_unsigned();
        if !may_block && queue.is_some_and(|queue| !queue.is_in_memory(offset, 1)) {
            return Err(Obstacle::OnDisk);
        }
        Ok(store.is_in_queue(record)?)
    }
}

impl MessageSource for ChildSource<'_> {
    type Record = LogSlice;

    fn message_cost(&self) -> usize {
        CHILD_MESSAGE_COST
    }

    fn next_batch(&mut self, from: u64, wanted: Option<usize>) -> Result<UnitBatch, Obstacle> {
        let may_block = self.pages.may_block;
        let from = self.child.unexpired_from(from, may_block)?;
        let found = self.child.units(from..from + wanted.unwrap_or(UNITS_PER_READ) as u64, may_block)?;
        let units = found.iter().map(unit_of_child);
        Ok(UnitBatch { first_offset: found.first().map_or(from, |unit| unit.offset), units: units.collect() })
    }

    fn tags_code(&mut self, _: u64, unit: &Unit) -> Result<Option<i64>, Obstacle> {
        self.current = self.pages.record(unit)?;
        let record = self.current.as_ref().and_then(|slice| RecordView::parse(slice).ok());
        let Some(record) = record.filter(|record| self.consumer.is_addressed_by(record)) else {
            return Ok(None);
        };
        // This comes before the filter, whose result would tell the reader something about the message.
        if self.consumer.topics.is_denied(record.topic()) {
            let is_kept = self.is_in_its_topic(&record)?;
            return if is_kept { Err(Obstacle::Denied(record.topic().to_owned())) } else { Ok(None) };
        }
        Ok(Some(record.property(TAGS).map_or(0, tags_code)))
    }

    fn record(&mut self, _: u64, _: &Unit) -> Result<Option<LogSlice>, Obstacle> {
        Ok(self.current.clone())
    }

    fn take(&mut self, offset: u64, unit: &Unit, taken: &mut Taken) -> Result<bool, Obstacle> {
        let is_kept = self.current_record().map_or(Ok(false), |record| self.is_in_its_topic(&record))?;
        if is_kept {
            taken.child_offsets.push(offset);
            taken.runs.push(RecordRun::of(unit));
        }
        Ok(is_kept)
    }
}

pub(super) fn unit_of_child(unit: &ChildUnit) -> Unit {
    Unit { physical_offset: unit.physical_offset, size: unit.size, tags_code: 0 }
}

pub(crate) fn unit_of(archived: &ArchivedUnit) -> Unit {
    Unit {
        physical_offset: archived.physical_offset,
        size: archived.size,
        tags_code: archived.tags_code.into(),
    }
}

/// The archived messages of a queue or of a child.
pub(crate) struct ArchiveSource<'a> {
    queue: &'a ArchivedQueue<'a>,
    /// The offset at which the log takes over.
    end: u64,
    batch: Option<ArchivedUnits<'a>>,
    child: Option<ChildRecords<'a>>,
}

/// Finds the records of a child in the objects of their topics.
struct ChildRecords<'a> {
    view: ArchiveView<'a>,
    consumer: ChildConsumer<'a>,
}

impl ChildRecords<'_> {
    /// Returns `None` if the message is gone, or is meant for another consumer group.
    fn record(&self, batch: &ArchivedUnits<'_>, unit: &ArchivedUnit) -> Result<Option<Bytes>, ReadError> {
        let is_addressed = |bytes: &Bytes| {
            RecordView::parse(bytes).is_ok_and(|record| self.consumer.is_addressed_by(&record))
        };
        Ok(self.view.record_of_child(batch, unit)?.filter(is_addressed))
    }
}

impl<'a> ArchiveSource<'a> {
    pub(crate) fn new(queue: &'a ArchivedQueue<'a>, end: u64) -> Self {
        Self { queue, end, batch: None, child: None }
    }

    pub(crate) fn of_child(
        queue: &'a ArchivedQueue<'a>,
        end: u64,
        view: ArchiveView<'a>,
        consumer: ChildConsumer<'a>,
    ) -> Self {
        Self { child: Some(ChildRecords { view, consumer }), ..Self::new(queue, end) }
    }

    /// Starts to load the messages from an offset on. Nothing waits for that.
    pub(crate) fn load_ahead(&self, offset: u64) {
        let Some(ChildRecords { view, .. }) = self.child else { return self.queue.load_ahead(offset) };
        let Ok(Some(batch)) = without_waiting(|| self.queue.units(offset, CHILD_MESSAGES_AHEAD)) else {
            return;
        };
        for unit in &batch.units {
            let (start, position) = view.segment_and_position(unit.physical_offset);
            let topic = batch.topic_of(unit).and_then(|name| view.topic(name));
            if topic.is_some_and(|topic| !topic.load_ahead_at(start, position)) {
                return;
            }
        }
    }
}

fn unit_at<'b>(batch: &'b ArchivedUnits<'_>, offset: u64) -> &'b ArchivedUnit {
    &batch.units[(offset - batch.first_offset) as usize]
}

impl MessageSource for ArchiveSource<'_> {
    type Record = Bytes;

    fn message_cost(&self) -> usize {
        if self.child.is_some() { CHILD_MESSAGE_COST } else { UNIT_READ_COST }
    }

    fn next_batch(&mut self, from: u64, wanted: Option<usize>) -> Result<UnitBatch, Obstacle> {
        let max = wanted.unwrap_or(0).max(ARCHIVED_UNITS_PER_READ_MIN);
        let batch = if from < self.end { self.queue.units(from, max)? } else { None };
        self.batch = batch.filter(|batch| batch.first_offset < self.end);
        let Some(batch) = &self.batch else {
            // The messages in between have just expired, or an operator has given them up.
            return Ok(UnitBatch { first_offset: self.end.max(from), units: Vec::new() });
        };
        let before_log = batch.units.iter().zip(batch.first_offset..self.end);
        Ok(UnitBatch {
            first_offset: batch.first_offset,
            units: before_log.map(|(unit, _)| unit_of(unit)).collect(),
        })
    }

    fn tags_code(&mut self, offset: u64, unit: &Unit) -> Result<Option<i64>, Obstacle> {
        if let Some((batch, child)) = self.batch.as_ref().zip(self.child.as_mut())
            && let Some(topic) =
                batch.topic_of(unit_at(batch, offset)).filter(|topic| child.consumer.topics.is_denied(topic))
        {
            let record = child.record(batch, unit_at(batch, offset))?;
            return record.map_or(Ok(None), |_| Err(Obstacle::Denied(topic.to_owned())));
        }
        Ok(Some(unit.tags_code))
    }

    fn record(&mut self, offset: u64, _: &Unit) -> Result<Option<Bytes>, Obstacle> {
        let Some(batch) = &self.batch else { return Ok(None) };
        let unit = unit_at(batch, offset);
        Ok(match &self.child {
            Some(child) => child.record(batch, unit)?,
            None => Some(batch.record(unit)?),
        })
    }

    fn take(&mut self, offset: u64, unit: &Unit, taken: &mut Taken) -> Result<bool, Obstacle> {
        let Some(record) = self.record(offset, unit)? else { return Ok(false) };
        taken.archived.push(record);
        taken.child_offsets.extend(self.child.is_some().then_some(offset));
        Ok(true)
    }
}
