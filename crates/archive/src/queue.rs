//! The archived messages of one queue or child. It has gaps only where an operator has given segments up.

use bytes::Bytes;

use crate::format::{ArchivedUnit, Run};
use crate::objects::Object;
use crate::open_object::OpenObject;
use crate::reading::{ReadError, note_failure, without_waiting};
use crate::topic::ArchivedTopic;

/// At 30 ms for a request, this many blocks ahead let one consumer read 400 MB/s.
const BLOCKS_AHEAD: usize = 12;

/// Consecutive messages of a queue.
pub struct ArchivedUnits<'a> {
    object: OpenObject<'a>,
    pub first_offset: u64,
    pub units: Vec<ArchivedUnit>,
}

impl ArchivedUnits<'_> {
    /// Returns the record of one of these units. It keeps its whole block in memory.
    pub fn record(&self, unit: &ArchivedUnit) -> Result<Bytes, ReadError> {
        self.object.record(unit).inspect_err(note_failure)
    }

    /// Returns the topic whose object has the record for a unit of a child. It is `None` if the message was gone
    /// before its segment was archived.
    pub fn topic_of(&self, unit: &ArchivedUnit) -> Option<&str> {
        Some(self.object.directory.children.as_ref()?.topics.get(unit.in_block as usize)?)
    }
}

pub struct ArchivedQueue<'a> {
    topic: ArchivedTopic<'a>,
    queue_id: u32,
    /// The hash of a child's name. `topic` then has the name of the parent, and the indexes as its objects.
    child: Option<u32>,
}

type Located<'a> = (&'a Object, Run);

impl<'a> ArchivedQueue<'a> {
    pub fn new(topic: ArchivedTopic<'a>, queue_id: u32) -> Self {
        Self { topic, queue_id, child: None }
    }

    pub(crate) fn of_child(indexes: ArchivedTopic<'a>, queue_id: u32, name_hash: u32) -> Self {
        Self { topic: indexes, queue_id, child: Some(name_hash) }
    }

    /// Returns the offset at which the first object has the queue. No table knows that for a child, so its
    /// [`first_offset`](Self::first_offset) may be lower.
    pub fn first_stored_offset(&self) -> Result<u64, ReadError> {
        match self.topic.object(0).map(|object| self.run_in(object)) {
            Some(Ok(run)) => Ok(run.first_offset.max(self.first_offset())),
            // The damage concerns only the readers of that object.
            None | Some(Err(ReadError::Damaged(_))) => Ok(self.first_offset()),
            Some(Err(error)) => Err(error).inspect_err(note_failure),
        }
    }

    pub fn first_offset(&self) -> u64 {
        self.topic.first_offset(self.queue_id)
    }

    /// Returns the physical offset of the topic's first archived segment.
    pub fn first_segment(&self) -> Option<u64> {
        Some(self.topic.object(0)?.id.start)
    }

    /// Returns a time after which none of these messages was stored. It needs no object.
    pub fn latest_ms(&self) -> Option<i64> {
        Some(self.topic.object(self.topic.count_while(|_| true).checked_sub(1)?)?.last_ms)
    }

    fn run_in(&self, object: &Object) -> Result<Run, ReadError> {
        let ArchivedTopic { cache, name, .. } = self.topic;
        if let Some(name_hash) = self.child {
            let entry = self.topic.open(object)?.child(name, self.queue_id, name_hash)?;
            return Ok(entry.map_or(Run::default(), |entry| entry.run));
        }
        cache.run(object.id, name, self.queue_id, || {
            Ok(self.topic.open(object)?.directory.run(name, self.queue_id))
        })
    }

    /// Returns the first run that ends after an offset. A damaged object matters only if it may hold that.
    fn first_run_after(&self, offset: u64) -> Result<Option<Located<'_>>, ReadError> {
        let mut open = 0..self.topic.count_while(|_| true);
        let mut later = Ok(None);
        let mut passed = 0;
        loop {
            let middle = open.start.midpoint(open.end);
            let index = (middle + passed).min(open.end.saturating_sub(1));
            let Some(object) = self.topic.object(index).filter(|_| !open.is_empty()) else { return later };
            match self.run_in(object) {
                Ok(run) if run.end() <= offset => open.start = index + 1,
                Ok(run) if run.first_offset <= offset => return Ok(Some((object, run))),
                Ok(run) => (open.end, later) = (index, Ok(Some((object, run)))),
                // The steps double, as a lost bucket leaves thousands of damaged objects in a row.
                Err(ReadError::Damaged(_)) if index + 1 < open.end => {
                    passed = 2 * passed + 1;
                    continue;
                }
                Err(damage @ ReadError::Damaged(_)) => (open.end, later) = (middle, Err(damage)),
                Err(error) => return Err(error),
            }
            passed = 0;
        }
    }

    /// Returns the run with the first message from an offset on.
    fn locate(&self, mut offset: u64) -> Result<Option<Located<'_>>, ReadError> {
        loop {
            match self.first_run_after(offset)? {
                Some((_, run)) if run.count == 0 => offset = run.end(),
                None if !self.topic.is_complete => return Err(ReadError::catching_up()),
                found => return Ok(found),
            }
        }
    }

    /// Returns up to `max` of the first messages from an offset on; `None` if the archive has none.
    pub fn units(&self, from: u64, max: usize) -> Result<Option<ArchivedUnits<'_>>, ReadError> {
        let from = from.max(self.first_offset());
        let Some((object, run)) = self.locate(from).inspect_err(note_failure)? else { return Ok(None) };
        let first_offset = from.max(run.first_offset);
        let object = self.topic.open(object).inspect_err(note_failure)?;
        let units = object.units(run.numbers_from(first_offset), max).inspect_err(note_failure)?;
        Ok(Some(ArchivedUnits { object, first_offset, units }))
    }

    /// Starts to load the messages from an offset on. No operation waits for that.
    pub fn load_ahead(&self, mut offset: u64) {
        without_waiting(|| {
            let mut left = BLOCKS_AHEAD;
            while left > 0
                && let Ok(Some((object, run))) = self.locate(offset)
                && let Ok(object) = self.topic.open(object)
                && let Some(count) = object.load_ahead(run.numbers_from(offset.max(run.first_offset)), left)
            {
                left -= count;
                offset = run.end();
            }
        });
    }

    /// Returns the offset of the first message that was stored at a time or later; `None` if all archived
    /// segments are older.
    pub fn offset_at_time(&self, time_ms: i64) -> Result<Option<u64>, ReadError> {
        let index = self.topic.count_while(|object| object.last_ms < time_ms);
        if index == 0 && self.topic.object(0).is_some_and(|first| time_ms <= first.first_ms) {
            return Ok(Some(self.first_offset()));
        }
        self.partition_point(index, |unit| unit.stored_ms < time_ms).inspect_err(note_failure)
    }

    /// Does the same for a physical offset.
    pub fn offset_from(&self, physical_offset: u64) -> Result<Option<u64>, ReadError> {
        if physical_offset >= self.topic.end {
            return Ok(None);
        }
        let begun = self.topic.count_while(|object| object.id.start < physical_offset);
        let Some(index) = begun.checked_sub(1) else { return Ok(Some(self.first_offset())) };
        self.partition_point(index, |unit| unit.physical_offset < physical_offset).inspect_err(note_failure)
    }

    fn partition_point(
        &self,
        index: usize,
        is_before: impl Fn(ArchivedUnit) -> bool,
    ) -> Result<Option<u64>, ReadError> {
        let Some(object) = self.topic.object(index) else { return Ok(None) };
        let run = self.run_in(object)?;
        let object = self.topic.open(object)?;
        let mut open = run.first_offset..run.end();
        while !open.is_empty() {
            let middle = open.start.midpoint(open.end);
            if is_before(object.unit(run.numbers_from(middle).start)?) {
                open.start = middle + 1;
            } else {
                open.end = middle;
            }
        }
        Ok(Some(open.start.max(self.first_offset())))
    }
}
