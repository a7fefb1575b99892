//! Reads a queue wherever its messages are: in the log, in parcels or in the archive. Every read may block on
//! the disk. One that needs the archive fails until that part is loaded; see [`Replica::read`].
//!
//! A message is carried and archived before it leaves the log, so a reader that asks the log first cannot
//! miss it. A parcel may still hold messages that are no longer pending; their owners' tables tell.

use std::ops::Range;

use raftmq_archive::{ArchivedQueue, ReadError, optional};
use raftmq_message::RecordView;
use raftmq_message::record::store_timestamp_ms;
use raftmq_message::topic::{PARCEL_TOPIC, WAITING_TOPICS};
use raftmq_store::{Boundary, ConsumeQueue, LogSlice, Store, StoreError, Unit};

use crate::queue::archived::{ArchiveView, archived_slice, unreadable};
use crate::queue::bisect::bisect;
use crate::queue::child_reader::ChildReader;
use crate::queue::kind::QueueKind;
use crate::queue::sources::unit_of;
use crate::replica::Replica;
pub use crate::state::parcel::Place;
use crate::state::parcel::{self, PARCEL_MESSAGES_MAX};
use crate::state::{Parcel, State};

#[derive(Clone, Copy)]
pub struct QueueReader<'a> {
    store: &'a Store,
    state: &'a State,
    archive: Option<ArchiveView<'a>>,
    topic: &'a str,
    queue_id: u32,
}

impl<'a> QueueReader<'a> {
    pub fn new(replica: &'a Replica, topic: &'a str, queue_id: u32) -> Self {
        Self {
            archive: Some(ArchiveView::of(replica)),
            ..Self::of(replica.store(), replica.state(), topic, queue_id)
        }
    }

    /// Opens a queue of waiting messages, which are never archived.
    pub(crate) fn of(store: &'a Store, state: &'a State, topic: &'a str, queue_id: u32) -> Self {
        Self { store, state, archive: None, topic, queue_id }
    }

    pub fn kind(&self) -> QueueKind {
        QueueKind::of(self.state, self.topic, self.queue_id)
    }

    /// Returns the offsets of the messages that have not expired. In a child, the first ones may have.
    pub fn unexpired(&self) -> Range<u64> {
        match self.store.queue(self.topic, self.queue_id) {
            Some(queue) => self.first_offset(queue.min_offset())..queue.max_offset(),
            None => self.child().map_or(0..0, |child| child.offsets()),
        }
    }

    /// Returns true if an offset is known to lie beyond the end, even after the messages that reput has yet to dispatch.
    pub(crate) fn is_beyond_end(&self, offset: u64) -> bool {
        // The log assigns no offsets in a child.
        if self.kind().is_lite_or_light() {
            return self.store.has_dispatched_all() && offset > self.unexpired().end;
        }
        offset > self.unexpired().end
            && self.store.log().next_queue_offset(self.topic, self.queue_id).is_some_and(|next| offset > next)
    }

    /// Returns the first offset that has not expired, given the first one in the log.
    pub(crate) fn first_offset(&self, first_local: u64) -> u64 {
        let archive = self
            .archive
            .filter(|_| first_local > 0 && !self.state.expiry_offsets.is_ahead_of_log(self.topic));
        let archived =
            archive.and_then(|view| view.archive.catalog().first_offset(self.topic, self.queue_id));
        archived.map_or(first_local, |first| first.min(first_local))
    }

    /// Returns true if only the archive can have the message at an offset. It is always false for a child.
    pub fn is_archived(&self, offset: u64) -> bool {
        let first_local = self.local().start;
        (self.first_offset(first_local)..first_local).contains(&offset)
    }

    /// Returns the archived messages before the log, if there are any, and the offset after them. A child has
    /// a [reader of its own](Self::child) for them.
    pub(crate) fn archived(&self) -> Option<(ArchivedQueue<'a>, u64)> {
        let end = Some(self.local().start).filter(|end| self.first_offset(*end) < *end)?;
        let topic = self.archive?.topic(self.topic)?;
        Some((ArchivedQueue::new(topic, self.queue_id), end))
    }

    /// Returns up to `max` consecutive units of the first unexpired messages from an offset on, and the
    /// offset of the first. There are none only at the end. The units of a child have no tags codes, and their messages
    /// may have expired in their topics.
    pub fn units_from(&self, mut from: u64, max: usize) -> Result<(u64, Vec<Unit>), StoreError> {
        loop {
            let Some(queue) = self.store.queue(self.topic, self.queue_id) else {
                return self.child().map_or(Ok((from, Vec::new())), |child| child.units_from(from, max));
            };
            if let Some(units) = local_units(&queue, from, max)? {
                return Ok((from, units));
            }
            let first_local = queue.min_offset();
            if let Some((archived, _)) = self.archived()
                && let Some(found) = archived.units(from, max).map_err(unreadable)?
            {
                return Ok((found.first_offset, found.units.iter().map(unit_of).collect()));
            }
            from = first_local;
        }
    }

    /// Returns the unit of a message that has not expired.
    pub fn unit_at(&self, offset: u64) -> Result<Option<Unit>, StoreError> {
        let (first, mut units) = self.units_from(offset, 1)?;
        Ok(units.pop().filter(|_| first == offset))
    }

    /// Returns the store time of a message that has not expired.
    pub fn stored_ms(&self, offset: u64) -> Result<Option<i64>, StoreError> {
        if let Some(child) = self.child() {
            return Ok(child.unit_at(offset)?.map(|unit| unit.store_timestamp_ms));
        }
        if let Some(record) = self.local_message(offset)? {
            return Ok(store_timestamp_ms(&record));
        }
        let Some((archived, _)) = self.archived().filter(|_| self.is_archived(offset)) else {
            return Ok(None);
        };
        let found =
            archived.units(offset, 1).map_err(unreadable)?.filter(|batch| batch.first_offset == offset);
        Ok(found.and_then(|found| Some(found.units.first()?.stored_ms)))
    }

    /// Does the same for a report, which must not fail with the archive. It then gets the latest time that
    /// the message can have.
    pub fn reported_ms(&self, offset: u64) -> Option<i64> {
        match optional(|| self.stored_ms(offset)) {
            Err(StoreError::Archive(_)) => match self.child() {
                Some(child) => child.latest_archived_ms(),
                None => self.archived()?.0.latest_ms(),
            },
            other => other.ok()?,
        }
    }

    /// Returns the offset of the first unexpired message at a physical offset or later, or the end.
    pub fn offset_from(&self, physical_offset: u64) -> Result<u64, StoreError> {
        let Some(queue) = self.store.queue(self.topic, self.queue_id) else {
            return self.child().map_or(Ok(0), |child| child.offset_from(0, physical_offset));
        };
        self.or_earlier(queue.offset_from(physical_offset)?, |archived| archived.offset_from(physical_offset))
    }

    /// Returns the offset that corresponds to a store time; 0 for a queue that never had a message.
    pub fn offset_at_time(&self, time_ms: i64, boundary: Boundary) -> Result<u64, StoreError> {
        if boundary == Boundary::Upper {
            let before = self.offset_at_time(time_ms.saturating_add(1), Boundary::Lower)?.saturating_sub(1);
            let of_child = self.child().map(|child| child.unexpired_from(before, true)).transpose()?;
            return Ok(of_child.unwrap_or_else(|| before.max(self.unexpired().start)));
        }
        let Some(queue) = self.store.queue(self.topic, self.queue_id) else {
            return self.child().map_or(Ok(0), |child| child.offset_at_time(time_ms));
        };
        let local = queue.offset_by_time(time_ms, boundary, |unit| store_time(self.store, unit))?;
        self.or_earlier(local, |archived| archived.offset_at_time(time_ms))
    }

    /// Continues a search in the archive, if its result in the log was the log's first offset.
    fn or_earlier(
        &self,
        local: u64,
        search: impl FnOnce(&ArchivedQueue<'_>) -> Result<Option<u64>, ReadError>,
    ) -> Result<u64, StoreError> {
        let Some((archived, _)) = self.archived().filter(|(_, end)| local <= *end) else { return Ok(local) };
        Ok(search(&archived).map_err(unreadable)?.map_or(local, |found| found.min(local)))
    }

    /// Returns the offsets that the queue has in the log. A child has none.
    fn local(&self) -> Range<u64> {
        let queue = self.store.queue(self.topic, self.queue_id);
        queue.map_or(0..0, |queue| queue.min_offset()..queue.max_offset())
    }

    /// Returns the reader of this queue if it is a lite topic or a light queue.
    pub fn child(&self) -> Option<ChildReader<'a>> {
        let child = self.store.children().get(self.topic, self.queue_id)?;
        let view = self.archive.filter(|_| self.store.queue(self.topic, self.queue_id).is_none())?;
        Some(ChildReader::in_view(view, child))
    }

    /// Returns true if the message at an offset is known to have expired, or to be deleted.
    pub(crate) fn has_lost(&self, offset: u64) -> bool {
        // A lite topic has no messages of deleted topics, so its unit in the log proves a message.
        let is_in_log = |child: &ChildReader<'_>| {
            self.kind() == QueueKind::LiteTopic
                && child.local().unexpired_from(offset, true).is_ok_and(|first| first == offset)
        };
        match self.child() {
            Some(child) => !is_in_log(&child) && matches!(child.message_at(offset), Ok(None)),
            None if self.is_archived(offset) => matches!(self.unit_at(offset), Ok(None)),
            None => {
                self.store.queue(self.topic, self.queue_id).is_none_or(|queue| offset < queue.min_offset())
            }
        }
    }

    /// Returns up to `max` consecutive places; `None` if the offset `from` has left the log.
    fn local_places(&self, from: u64, max: usize) -> Result<Option<Vec<Place>>, StoreError> {
        let Some(queue) = self.store.queue(self.topic, self.queue_id) else { return Ok(None) };
        let Some(units) = local_units(&queue, from, max)? else { return Ok(None) };
        Ok(Some((from..u64::MAX).zip(units).map(|(offset, unit)| Place::of_unit(offset, unit)).collect()))
    }

    /// Returns the record at a queue offset; `None` if it has expired or does not exist.
    pub fn unexpired_message(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        if let Some(child) = self.child() {
            return child.message_at(offset);
        }
        self.local_message(offset)?.map_or_else(|| self.archived_message(offset), |found| Ok(Some(found)))
    }

    fn archived_message(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        let Some((archived, _)) = self.archived().filter(|_| self.is_archived(offset)) else {
            return Ok(None);
        };
        let found =
            archived.units(offset, 1).map_err(unreadable)?.filter(|batch| batch.first_offset == offset);
        let record = found.and_then(|found| Some(found.record(found.units.first()?)));
        Ok(record.transpose().map_err(unreadable)?.map(|record| archived_slice(&[record])))
    }

    fn local_message(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        let place = self.local_places(offset, 1)?.and_then(|mut places| places.pop());
        let Some(place) = place else { return Ok(None) };
        self.store.read_message(self.topic, self.queue_id, offset, place.physical_offset)
    }

    /// Returns the next places from an offset on, in order and at most `max`. There are none only at the end.
    /// Archived messages have no place.
    ///
    /// # Errors
    /// Here and below: the queue or the log cannot be read now.
    pub(crate) fn places_from(&self, mut from: u64, max: usize) -> Result<Vec<Place>, StoreError> {
        loop {
            if let Some(places) = self.local_places(from, max)? {
                return Ok(places);
            }
            let first_unexpired = self.local().start;
            let carried = self.first_carried(from..first_unexpired)?;
            if !carried.is_empty() || from >= first_unexpired {
                return Ok(carried.into_iter().map(|(place, _)| place).take(max).collect());
            }
            from = first_unexpired;
        }
    }

    /// Returns the places in a range of offsets, in order. It ends after an error.
    pub fn places(self, mut offsets: Range<u64>) -> impl Iterator<Item = Result<Place, StoreError>> + 'a {
        let mut read = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if read.len() == 0 && !offsets.is_empty() {
                let max = (offsets.end - offsets.start).min(PARCEL_MESSAGES_MAX as u64) as usize;
                match self.places_from(std::mem::replace(&mut offsets.start, offsets.end), max) {
                    Ok(places) => read = places.into_iter(),
                    Err(error) => return Some(Err(error)),
                }
            }
            let place = read.next().filter(|place| place.offset < offsets.end)?;
            offsets.start = place.offset + 1;
            Some(Ok(place))
        })
    }

    pub fn place_at(&self, offset: u64) -> Result<Option<Place>, StoreError> {
        self.places(offset..offset.saturating_add(1)).next().transpose()
    }

    /// Returns the record at a queue offset; `None` if it has expired and was not carried.
    pub fn message_at(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        if let Some(child) = self.child() {
            return child.message_at(offset);
        }
        let sources = [Self::local_message, Self::carried_message, Self::archived_message];
        sources.into_iter().find_map(|read| read(self, offset).transpose()).transpose()
    }

    pub(crate) fn carried_message(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        Ok(self.first_carried(offset..offset.saturating_add(1))?.pop().map(|(_, record)| record))
    }

    /// Returns an offset that separates the messages which `is_before` accepts from the later ones.
    pub fn partition_point(&self, is_before: impl Fn(&RecordView<'_>) -> bool) -> Result<u64, StoreError> {
        bisect::<StoreError>(0..self.unexpired().end, |middle| {
            let place = self.places_from(middle, 1)?.pop();
            let record = place.map(|place| self.message_at(place.offset)).transpose()?.flatten();
            Ok(record.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(|record| is_before(&record))))
        })
    }

    /// Returns the first carried messages in a range of offsets, in order.
    fn first_carried(&self, mut offsets: Range<u64>) -> Result<Vec<(Place, LogSlice)>, StoreError> {
        let parcels = self.state.carried.of_queue(self.topic, self.queue_id);
        let from = offsets.start;
        let mut found = Vec::new();
        for parcel in self.not_before(&parcels, |parcel| parcel.offsets.end <= from) {
            if parcel.offsets.start >= offsets.end {
                break;
            }
            found.extend(self.open(parcel)?.into_iter().filter(|(place, _)| offsets.contains(&place.offset)));
            if !found.is_empty() {
                offsets.end = offsets.end.min(parcel.offsets.end);
            }
        }
        found.retain(|(place, _)| place.offset < offsets.end);
        found.sort_by_key(|(place, _)| place.offset);
        Ok(found)
    }

    fn not_before<'p>(
        &self,
        parcels: &'p [Parcel],
        is_before: impl Fn(&Parcel) -> bool,
    ) -> impl Iterator<Item = &'p Parcel> {
        // A message never waits again in these topics, so their parcels do not overlap.
        let first =
            if WAITING_TOPICS.contains(&self.topic) { parcels.partition_point(&is_before) } else { 0 };
        parcels[first..].iter().filter(move |parcel| !is_before(parcel))
    }

    /// Returns true if this member can read the present record of a parcel.
    pub(crate) fn is_dispatched(&self, parcel: &Parcel) -> bool {
        self.store.queue(PARCEL_TOPIC, 0).is_some_and(|queue| parcel.number < queue.max_offset())
    }

    /// Returns the messages of a parcel of this queue; none if it has expired without a replacement.
    pub(crate) fn open(&self, parcel: &Parcel) -> Result<Vec<(Place, LogSlice)>, StoreError> {
        let unreadable = |why: &str| StoreError::Illegal(format!("parcel {} {why}", parcel.number));
        let is_dispatched = self.is_dispatched(parcel);
        let number = parcel.replaces.filter(|_| !is_dispatched).unwrap_or(parcel.number);
        match (Self { topic: PARCEL_TOPIC, queue_id: 0, ..*self }).unexpired_message(number)? {
            Some(record) => unpack(&record).ok_or_else(|| unreadable("has an invalid directory")),
            None if !is_dispatched => Err(unreadable("is not dispatched yet")),
            None => {
                let parcels = self.state.carried.of_queue(self.topic, self.queue_id);
                let newer = parcels.iter().find(|other| other.offsets == parcel.offsets);
                newer.filter(|newer| newer.number > number).map_or(Ok(Vec::new()), |newer| self.open(newer))
            }
        }
    }
}

/// Returns `None` if the offset `from` has left the log.
pub(crate) fn local_units(
    queue: &ConsumeQueue,
    from: u64,
    max: usize,
) -> Result<Option<Vec<Unit>>, StoreError> {
    let units = (from >= queue.min_offset()).then(|| queue.try_read(from, max));
    units.filter(|_| from >= queue.min_offset()).transpose()
}

/// Returns the store time of a message in ms since the epoch, or `None` if the log no longer holds it.
///
/// # Errors
/// The message is corrupt. It can be read again once it is repaired.
pub(crate) fn store_time(store: &Store, unit: Unit) -> Result<Option<i64>, StoreError> {
    let Some(slice) = store.record(unit.physical_offset, unit.size)? else { return Ok(None) };
    Ok(RecordView::parse(&slice).ok().map(|record| record.store_timestamp_ms()))
}

pub(super) fn unpack(record: &LogSlice) -> Option<Vec<(Place, LogSlice)>> {
    let body = RecordView::parse(record).ok()?.body();
    let at = body.as_ptr().addr() - record.as_ptr().addr();
    let messages = parcel::decode(body)?.into_iter();
    Some(messages.map(|(place, range)| (place, record.slice(at + range.start..at + range.end))).collect())
}

/// Returns the message that was sent to a physical offset, which anybody may have chosen; `None` if there is
/// none or it cannot be read now. A parcel itself is no message, as it mixes those of all topics.
pub fn record_at(replica: &Replica, physical_offset: u64) -> Option<LogSlice> {
    if let Some(found) = replica.store().record_at(physical_offset) {
        return (RecordView::parse(&found).ok()?.topic() != PARCEL_TOPIC).then(|| found.into_slice());
    }
    carried_record_at(replica, physical_offset).or_else(|| archived_record_at(replica, physical_offset))
}

fn archived_record_at(replica: &Replica, physical_offset: u64) -> Option<LogSlice> {
    let view = Some(ArchiveView::of(replica)).filter(|view| physical_offset < view.store.expired_end())?;
    let (start, position) = view.segment_and_position(physical_offset);
    let record = replica.archive().record_at(start, position).ok()??;
    view.topic(RecordView::parse(&record).ok()?.topic())?;
    Some(archived_slice(&[record]))
}

fn carried_record_at(replica: &Replica, physical_offset: u64) -> Option<LogSlice> {
    replica.state().carried.all().iter().find_map(|((topic, queue_id), parcels)| {
        let queue = QueueReader::new(replica, topic, *queue_id);
        let later = queue.not_before(parcels, |parcel| parcel.physical_offsets.end <= physical_offset);
        let covering = later.take_while(|parcel| parcel.physical_offsets.start <= physical_offset);
        let mut messages = covering.flat_map(|parcel| queue.open(parcel).unwrap_or_default());
        messages.find(|(place, _)| place.physical_offset == physical_offset).map(|(_, record)| record)
    })
}
