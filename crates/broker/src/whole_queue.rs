//! Reads a queue together with its expired messages that parcels hold. Every read may block on the disk.
//!
//! A message is carried before it expires, so a reader that asks the queue first and the table second cannot
//! miss it. A parcel may still hold messages that are no longer pending; their owners' tables tell.

use std::ops::Range;

use raftmq_message::RecordView;
use raftmq_message::topic::{PARCEL_TOPIC, WAITING_TOPICS};
use raftmq_store::{ChildQueue, LogSlice, Store, StoreError};

pub use crate::parcel::Place;
use crate::parcel::{self, PARCEL_MESSAGES_MAX};
use crate::replica::Replica;
use crate::state::{Carried, Parcel, State, is_child};

#[derive(Clone, Copy)]
pub struct WholeQueue<'a> {
    store: &'a Store,
    carried: &'a Carried,
    topic: &'a str,
    queue_id: u32,
}

impl<'a> WholeQueue<'a> {
    pub fn new(replica: &'a Replica, topic: &'a str, queue_id: u32) -> Self {
        Self::of(replica.store(), replica.state(), topic, queue_id)
    }

    pub(crate) fn of(store: &'a Store, state: &'a State, topic: &'a str, queue_id: u32) -> Self {
        Self { store, carried: &state.carried, topic, queue_id }
    }

    /// Returns the offsets of the messages that have not expired. In a child, the first ones may have.
    pub(crate) fn unexpired(&self) -> Range<u64> {
        let queue = self.store.queue(self.topic, self.queue_id);
        let of_child = || self.child().map_or(0..0, |child| child.offsets());
        queue.map_or_else(of_child, |queue| queue.min_offset()..queue.max_offset())
    }

    fn child(&self) -> Option<ChildQueue<'a>> {
        self.store.children().get(self.topic, self.queue_id)
    }

    /// Returns true if the message at an offset is known to have expired, or to be deleted.
    pub(crate) fn has_lost(&self, offset: u64) -> bool {
        match self.child() {
            Some(child) if is_child(self.queue_id) => {
                child.unexpired_from(offset, true).is_ok_and(|own| own != offset)
            }
            Some(_) => matches!(self.unexpired_message(offset), Ok(None)),
            None => self.store.queue(self.topic, self.queue_id).is_none_or(|own| offset < own.min_offset()),
        }
    }

    /// Returns up to `max` consecutive places; `None` if the offset `from` has expired.
    fn unexpired_places(&self, from: u64, max: usize) -> Result<Option<Vec<Place>>, StoreError> {
        let Some(queue) = self.store.queue(self.topic, self.queue_id) else { return Ok(None) };
        let units = (from >= queue.min_offset()).then(|| queue.try_read(from, max));
        let Some(units) = units.filter(|_| from >= queue.min_offset()) else { return Ok(None) };
        Ok(Some((from..u64::MAX).zip(units?).map(|(offset, unit)| Place::of_unit(offset, unit)).collect()))
    }

    /// Returns the record at a queue offset; `None` if it has expired or does not exist.
    pub(crate) fn unexpired_message(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        if let Some(child) = self.child() {
            let Some(unit) = child.units(offset..offset.saturating_add(1), true)?.pop() else {
                return Ok(None);
            };
            let slice = self.store.indexed_record(unit.physical_offset)?;
            let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
            let is_kept = record.map_or(Ok(false), |record| self.store.is_in_queue(&record))?;
            return Ok(slice.filter(|_| is_kept));
        }
        let place = self.unexpired_places(offset, 1)?.and_then(|mut places| places.pop());
        let Some(place) = place else { return Ok(None) };
        self.store.read_message(self.topic, self.queue_id, offset, place.physical_offset)
    }

    /// Returns the next places from an offset on, in order and at most `max`. There are none only at the end.
    ///
    /// # Errors
    /// Here and below: the queue or the log cannot be read now.
    pub fn places_from(&self, mut from: u64, max: usize) -> Result<Vec<Place>, StoreError> {
        loop {
            if let Some(places) = self.unexpired_places(from, max)? {
                return Ok(places);
            }
            let first_unexpired = self.unexpired().start;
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
        match self.unexpired_message(offset)? {
            None => self.carried_message(offset),
            found => Ok(found),
        }
    }

    pub(crate) fn carried_message(&self, offset: u64) -> Result<Option<LogSlice>, StoreError> {
        Ok(self.first_carried(offset..offset.saturating_add(1))?.pop().map(|(_, record)| record))
    }

    /// Returns an offset that separates the messages which `is_before` accepts from the later ones.
    pub fn partition_point(&self, is_before: impl Fn(&RecordView<'_>) -> bool) -> Result<u64, StoreError> {
        let mut open = 0..self.unexpired().end;
        while !open.is_empty() {
            let middle = open.start.midpoint(open.end);
            let place = self.places_from(middle, 1)?.pop();
            let record = place.map(|place| self.message_at(place.offset)).transpose()?.flatten();
            if record.is_some_and(|slice| RecordView::parse(&slice).is_ok_and(|record| is_before(&record))) {
                open.start = middle + 1;
            } else {
                open.end = middle;
            }
        }
        Ok(open.start)
    }

    /// Returns the first carried messages in a range of offsets, in order.
    fn first_carried(&self, mut offsets: Range<u64>) -> Result<Vec<(Place, LogSlice)>, StoreError> {
        let parcels = self.carried.of_queue(self.topic, self.queue_id);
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
                let parcels = self.carried.of_queue(self.topic, self.queue_id);
                let newer = parcels.iter().find(|other| other.offsets == parcel.offsets);
                newer.filter(|newer| newer.number > number).map_or(Ok(Vec::new()), |newer| self.open(newer))
            }
        }
    }
}

fn unpack(record: &LogSlice) -> Option<Vec<(Place, LogSlice)>> {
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
    replica.state().carried.all().iter().find_map(|((topic, queue_id), parcels)| {
        let queue = WholeQueue::new(replica, topic, *queue_id);
        let later = queue.not_before(parcels, |parcel| parcel.physical_offsets.end <= physical_offset);
        let covering = later.take_while(|parcel| parcel.physical_offsets.start <= physical_offset);
        let mut messages = covering.flat_map(|parcel| queue.open(parcel).unwrap_or_default());
        messages.find(|(place, _)| place.physical_offset == physical_offset).map(|(_, record)| record)
    })
}
