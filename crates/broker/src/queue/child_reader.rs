//! [`ChildReader`]: reads a lite topic or a light queue in the log and in the archive. Every read may block on the
//! disk. One that needs the archive fails until that part is loaded; see [`Replica::read`].

use std::collections::BTreeSet;
use std::ops::Range;

use raftmq_archive::{ArchivedChild, ArchivedUnits, ChildName, ReadError, optional};
use raftmq_message::RecordView;
use raftmq_store::{ChildQueue, ChildUnit, LogSlice, NO_PARENT, StoreError, Unit, UnreadableReason};

use super::archived::{ArchiveView, archived_slice, unreadable};
use super::retry_names::{RESEND_QUEUE_ID, addressee};
use super::sources::{unit_of, unit_of_child};
use crate::replica::Replica;

/// A count of archived messages reads this many units at a time.
const COUNTED_UNITS_PER_READ: usize = 2048;

/// A lag leaves out at most this many messages at its start that a consumer would pass over.
const PASSED_MESSAGES_MAX: usize = 256;

/// A child as it was at one moment.
#[derive(Clone)]
pub struct ChildReader<'a> {
    view: ArchiveView<'a>,
    local: ChildQueue<'a>,
}

impl<'a> ChildReader<'a> {
    pub fn new(replica: &'a Replica, child: ChildQueue<'a>) -> Self {
        Self::in_view(ArchiveView::of(replica), child)
    }

    pub(super) fn in_view(view: ArchiveView<'a>, local: ChildQueue<'a>) -> Self {
        Self { view, local }
    }

    pub fn name(&self) -> &str {
        &self.local.name
    }

    /// Returns the id of the child as a queue of its parent. A later child may get it again.
    pub fn queue_id(&self) -> u32 {
        self.local.queue_id
    }

    /// Returns the queue id under which consumer groups have their offsets in this child.
    pub fn consumed_queue_id(&self) -> u32 {
        if &*self.local.parent == NO_PARENT { 0 } else { self.queue_id() }
    }

    /// Returns the part of the child that is in the log.
    pub(crate) fn local(&self) -> &ChildQueue<'a> {
        &self.local
    }

    /// Returns the offsets without any read. The first ones may have expired.
    pub fn offsets(&self) -> Range<u64> {
        let local = self.local.offsets();
        if self.may_be_archived() { self.local.removed_end()..local.end } else { local }
    }

    /// Returns false if the archive is known to have no message of this child.
    pub(crate) fn may_be_archived(&self) -> bool {
        self.archived_segments().is_some()
    }

    /// Returns the physical offsets of the segments before the log in which the child may have messages.
    fn archived_segments(&self) -> Option<Range<u64>> {
        let archive = Some(self.view.archive).filter(|archive| archive.is_expected())?;
        let end = self.view.store.expired_end();
        if archive.is_catching_up(end) {
            return Some(0..end);
        }
        let start = match &*self.local.parent {
            NO_PARENT => self.view.state.removals.recent.first_segment_of(self.name()),
            parent => self.view.topic(parent)?.object(0)?.id.start,
        };
        archive.child_indexes(start..end).map(|[first, _]| first.id.start..end)
    }

    /// Returns the archived messages. Only a child that has lost messages from the log may ask for them, as the
    /// archive would otherwise answer for an earlier child with this name.
    pub(crate) fn archived(&self) -> Result<Option<ArchivedChild<'_>>, ReadError> {
        let Some(segments) = self.archived_segments() else { return Ok(None) };
        let child = ChildName { parent: &self.local.parent, queue_id: self.queue_id(), name: self.name() };
        self.view.archive.child(child, segments)
    }

    /// Continues a search in the archive, if the log has no message from `from` up to its result `local`. `search`
    /// returns an offset, or `None` if all archived messages are too early.
    fn or_earlier(
        &self,
        from: u64,
        local: u64,
        search: impl FnOnce(&ArchivedChild<'_>) -> Result<Option<u64>, ReadError>,
    ) -> Result<u64, StoreError> {
        let from = from.max(self.local.removed_end());
        let find = || {
            let Some(archived) = self.archived()?.filter(|archived| from < archived.end) else {
                return Ok(None);
            };
            let Some(found) = search(&archived)? else { return Ok(None) };
            let found = found.max(from).max(archived.queue.first_stored_offset()?);
            Ok((found < archived.end).then_some(found))
        };
        let found = if from < local { find().map_err(unreadable)? } else { None };
        Ok(found.map_or(local, |found| found.min(local)))
    }

    /// Returns the first offset from `from` on that has not expired, or the end. While the archive cannot tell it,
    /// the result is lower, so that no consumer skips a message.
    pub fn unexpired_from(&self, from: u64, may_block: bool) -> Result<u64, UnreadableReason> {
        let local = self.local.unexpired_from(from, may_block)?;
        let exact = optional(|| self.or_earlier(from, local, |_| Ok(Some(0))));
        Ok(exact.unwrap_or_else(|_| from.max(self.local.removed_end())))
    }

    /// Returns the first offset from `from` on whose message a consumer would get, as far as a few reads from the log
    /// can tell. It passes the copies that are resent to other consumer groups than `group`. In a light queue it also
    /// passes the messages that are gone from their topics. A lite topic loses those by a removal, which counts the loss.
    pub fn first_deliverable(&self, mut from: u64, group: Option<&str>) -> Result<u64, StoreError> {
        let store = self.view.store;
        let is_light_queue = &*self.local.parent == NO_PARENT;
        if !is_light_queue && store.queue(&self.local.parent, RESEND_QUEUE_ID).is_none() {
            return Ok(from);
        }
        for _ in 0..PASSED_MESSAGES_MAX {
            let Some(unit) = self.local_unit(from)? else { break };
            let slice = store.indexed_record(unit.physical_offset)?;
            let Some(record) = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok()) else { break };
            let is_foreign =
                addressee(&record).zip(group).is_some_and(|(addressee, group)| addressee != group);
            if !is_foreign && (!is_light_queue || store.is_in_queue(&record)?) {
                break;
            }
            from += 1;
        }
        Ok(from)
    }

    /// Returns the first offset from `from` on whose message is not before a physical offset, or the end.
    pub fn offset_from(&self, from: u64, physical_offset: u64) -> Result<u64, StoreError> {
        let local = self.local.offset_from(from, physical_offset, true)?;
        if physical_offset >= self.view.store.expired_end() {
            return Ok(local);
        }
        self.or_earlier(from, local, |archived| archived.queue.offset_from(physical_offset))
    }

    /// Returns the offset of a message in this child; `None` for a message that an earlier child with this name had.
    pub(crate) fn offset_of(&self, message: &RecordView<'_>) -> Result<Option<u64>, StoreError> {
        let physical_offset = message.physical_offset().cast_unsigned();
        let offset = self.offset_from(0, physical_offset)?;
        let unit = self.unit_at(offset)?;
        Ok(unit.is_some_and(|unit| unit.physical_offset == physical_offset).then_some(offset))
    }

    /// Returns the offset of the first message that was stored at this time or later, or the end.
    pub fn offset_at_time(&self, time_ms: i64) -> Result<u64, StoreError> {
        let local = self.local.offset_at_time(time_ms)?;
        let is_before_log = self.latest_archived_ms().is_some_and(|latest_ms| time_ms <= latest_ms);
        if !is_before_log || local > self.local.unexpired_from(0, true)? {
            return Ok(local);
        }
        self.or_earlier(0, local, |archived| archived.queue.offset_at_time(time_ms))
    }

    /// Returns a time after which no archived message was stored. It needs no object.
    pub(crate) fn latest_archived_ms(&self) -> Option<i64> {
        let indexes = self.view.archive.child_indexes(self.archived_segments()?);
        Some(indexes.map_or(i64::MAX, |[_, last]| last.last_ms))
    }

    /// Returns the physical offset of the first archived segment that may have a message of the child.
    pub(super) fn first_archived_segment(&self) -> Option<u64> {
        Some(self.archived_segments()?.start)
    }

    /// Returns the store time of the last message; `None` if all have expired. A caller that can do without it
    /// may ignore the error of an archive.
    pub fn last_store_ms(&self) -> Result<Option<i64>, StoreError> {
        if let Some(last_ms) = self.local.last_store_ms() {
            return Ok(Some(last_ms));
        }
        let find = || {
            let Some(archived) = self.archived()? else { return Ok(None) };
            Ok((archived.queue.first_stored_offset()? < archived.end).then_some(archived.last_ms))
        };
        optional(find).map_err(unreadable)
    }

    /// Returns the unit at an offset. Its message may have expired in its topic, or been deleted with it.
    pub fn unit_at(&self, offset: u64) -> Result<Option<ChildUnit>, StoreError> {
        if let Some(unit) = self.local_unit(offset)? {
            return Ok(Some(unit));
        }
        self.read_archived(offset, |units| {
            Ok(units.units.first().map(|unit| ChildUnit {
                offset,
                physical_offset: unit.physical_offset,
                size: unit.size,
                store_timestamp_ms: unit.stored_ms,
            }))
        })
    }

    /// Returns up to `max` consecutive units from the first unexpired offset on, and that offset.
    pub(super) fn units_from(&self, from: u64, max: usize) -> Result<(u64, Vec<Unit>), StoreError> {
        let from = from.max(self.local.removed_end());
        let first_local = self.local.unexpired_from(from, true)?;
        if from < first_local
            && let Some(archived) = self.archived().map_err(unreadable)?
            && let Some(batch) = archived.queue.units(from, max).map_err(unreadable)?
            && batch.first_offset < first_local
        {
            let before_log = batch.units.iter().zip(batch.first_offset..first_local);
            return Ok((batch.first_offset, before_log.map(|(unit, _)| unit_of(unit)).collect()));
        }
        let units = self.local.units(first_local..first_local.saturating_add(max as u64), true)?;
        let first = units.first().map_or(first_local.max(from), |unit| unit.offset);
        Ok((first, units.iter().map(unit_of_child).collect()))
    }

    /// Returns the record at an offset; `None` if it has expired, was deleted or does not exist.
    pub fn message_at(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        let store = self.view.store;
        if let Some(unit) = self.local_unit(offset)? {
            let slice = store.indexed_record(unit.physical_offset)?;
            let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
            if record.map_or(Ok(false), |record| store.is_in_queue(&record))? {
                return Ok(slice);
            } else if unit.physical_offset >= store.expired_end() {
                return Ok(None);
            }
        }
        self.read_archived(offset, |units| {
            let record =
                units.units.first().map_or(Ok(None), |unit| self.view.record_of_child(units, unit))?;
            Ok(record.map(|record| archived_slice(&[record])))
        })
    }

    fn local_unit(&self, offset: u64) -> Result<Option<ChildUnit>, StoreError> {
        Ok(self.local.units(offset..offset.saturating_add(1), true)?.pop())
    }

    /// Calls `read` with the archived unit at an offset that the log does not have, if there is one.
    fn read_archived<T>(
        &self,
        offset: u64,
        read: impl FnOnce(&ArchivedUnits<'_>) -> Result<Option<T>, ReadError>,
    ) -> Result<Option<T>, StoreError> {
        if !(self.local.removed_end()..self.local.offsets().end).contains(&offset) {
            return Ok(None);
        }
        let Some(archived) = self.archived().map_err(unreadable)? else { return Ok(None) };
        let units = archived.queue.units(offset, 1).map_err(unreadable)?;
        let units = units.filter(|units| units.first_offset == offset);
        units.map_or(Ok(None), |units| read(&units)).map_err(unreadable)
    }

    /// Returns the topics of the newest `max` archived messages, and true if these were all archived messages.
    pub fn archived_topics(&self, max: u64) -> Result<(BTreeSet<String>, bool), StoreError> {
        let Some(segments) = self.archived_segments() else { return Ok((BTreeSet::new(), true)) };
        let from = self.local.unexpired_from(0, true)?.saturating_sub(max);
        let mut topics = BTreeSet::new();
        self.count_archived(from, segments, |topic, _| {
            !topics.contains(topic) && topics.insert(topic.to_owned())
        })?;
        Ok((topics, from <= self.unexpired_from(0, true)?))
    }

    /// Counts the archived messages from an offset on that are in `segments` and that `is_counted` accepts. That
    /// function gets the topic and the physical offset of each.
    pub(crate) fn count_archived(
        &self,
        from: u64,
        segments: Range<u64>,
        mut is_counted: impl FnMut(&str, u64) -> bool,
    ) -> Result<u64, StoreError> {
        let mut offsets = self.offset_from(from, segments.start)?..self.offset_from(from, segments.end)?;
        let mut count = 0;
        if offsets.is_empty() {
            return Ok(count);
        }
        let Some(archived) = self.archived().map_err(unreadable)? else { return Ok(count) };
        while !offsets.is_empty()
            && let Some(batch) =
                archived.queue.units(offsets.start, COUNTED_UNITS_PER_READ).map_err(unreadable)?
        {
            let units = batch.units.iter().filter(|unit| unit.physical_offset < segments.end);
            let counted = units.filter(|unit| {
                batch.topic_of(unit).is_some_and(|topic| is_counted(topic, unit.physical_offset))
            });
            count += counted.count() as u64;
            offsets.start = batch.first_offset + batch.units.len() as u64;
        }
        Ok(count)
    }
}
