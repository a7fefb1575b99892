//! Finds the messages that lite topics and light queues have in a segment, and packs their index. Everything may
//! block on the disk.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use raftmq_archive::{ChildMessage, ChildName, ObjectBuilder};
use raftmq_message::RecordView;
use raftmq_message::hash::tags_code;
use raftmq_message::properties::names::TAGS;
use raftmq_store::{ChildQueue, ChildUnit, LogSlice, Store, StoreError};

use super::packing::{Source, unreadable};
use crate::error::Error;
use crate::replica::Replica;

const UNITS_PER_READ: u64 = 1024;

fn offsets_in(child: &ChildQueue<'_>, segment: &Range<u64>) -> Result<Range<u64>, StoreError> {
    let first = child.offset_from(0, segment.start, true)?;
    Ok(first..child.offset_from(first, segment.end, true)?)
}

fn next_units(child: &ChildQueue<'_>, offsets: &mut Range<u64>) -> Result<Vec<ChildUnit>, StoreError> {
    let read = offsets.start..offsets.end.min(offsets.start + UNITS_PER_READ);
    offsets.start = read.end;
    Ok(child.units(read, true)?)
}

/// Returns the record of a unit, unless the message has expired in its topic or was deleted with it.
fn kept_record(store: &Store, unit: &ChildUnit) -> Result<Option<LogSlice>, StoreError> {
    let slice = store.record(unit.physical_offset, unit.size)?;
    let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
    let is_kept = record.map_or(Ok(false), |record| store.is_in_queue(&record))?;
    Ok(slice.filter(|_| is_kept))
}

/// Returns true if some child can read a message of a segment in the log.
pub(super) fn has_child_messages(store: &Store, segment: &Range<u64>) -> Result<bool, StoreError> {
    for (parent, _) in store.children().parents() {
        for child in store.children().of_parent(&parent, 0) {
            let mut offsets = offsets_in(&child, segment)?;
            while !offsets.is_empty() {
                for unit in next_units(&child, &mut offsets)? {
                    if kept_record(store, &unit)?.is_some() {
                        return Ok(true);
                    }
                }
            }
        }
    }
    Ok(false)
}

/// Returns true if children would lose messages with a segment of the log, because the archive has no index for
/// them. That is so if the segment was archived below the feature level of these indexes.
pub(crate) fn lacks_child_index(replica: &Replica, segment: &Range<u64>) -> Result<bool, StoreError> {
    Ok(replica.archive().child_indexes(segment.clone()).is_none()
        && has_child_messages(replica.store(), segment)?)
}

/// The children of a segment's index that are not packed yet.
pub(super) struct UnpackedChildren {
    segment: Range<u64>,
    parents: VecDeque<Arc<str>>,
    /// The first parent goes on with the child that has this queue id, or with the next one.
    queue_id: u32,
    /// The next offset of that child, if a part of its messages is packed.
    next_offset: Option<u64>,
}

impl UnpackedChildren {
    pub(super) fn new(store: &Store, segment: Range<u64>) -> Self {
        let parents = store.children().parents().into_iter().map(|(parent, _)| parent);
        Self { segment, parents: parents.collect(), queue_id: 0, next_offset: None }
    }

    /// Adds the messages of a child until the builder has a part. Returns the offset of the next one, if any is left.
    fn add_child(
        &self,
        store: &Store,
        child: &ChildQueue<'_>,
        builder: &mut ObjectBuilder,
    ) -> Result<Option<u64>, Error> {
        let mut offsets = offsets_in(child, &self.segment).map_err(unreadable)?;
        // The child may have lost its first messages since the last call, or another one may have its id.
        match self.next_offset.filter(|next| child.queue_id == self.queue_id && offsets.contains(next)) {
            Some(next) => offsets.start = next,
            // This child is younger than the segment.
            None if offsets.end == 0 => return Ok(None),
            None => {
                let name = ChildName { parent: &child.parent, queue_id: child.queue_id, name: &child.name };
                builder.begin_child(name, offsets.start, child.removed_end()).map_err(unreadable)?;
            }
        }
        while !offsets.is_empty() {
            for unit in next_units(child, &mut offsets).map_err(unreadable)? {
                let slice = kept_record(store, &unit).map_err(unreadable)?;
                let record = slice.as_ref().and_then(|slice| RecordView::parse(slice).ok());
                let message = ChildMessage {
                    offset: unit.offset,
                    physical_offset: unit.physical_offset,
                    size: unit.size,
                    tags_code: record.and_then(|record| record.property(TAGS)).map_or(0, tags_code) as i32,
                    stored_ms: unit.store_timestamp_ms,
                    topic: record.map(|record| record.topic()),
                };
                builder.add_to_child(message).map_err(unreadable)?;
            }
            if builder.has_part() {
                break;
            }
        }
        Ok(offsets.next())
    }
}

impl Source for UnpackedChildren {
    fn add_some(&mut self, store: &Store, builder: &mut ObjectBuilder) -> Result<bool, Error> {
        let Some(parent) = self.parents.front().cloned() else { return Ok(true) };
        let Some(child) = store.children().of_parent(&parent, self.queue_id).next() else {
            self.parents.pop_front();
            self.queue_id = 0;
            self.next_offset = None;
            return Ok(false);
        };
        self.next_offset = self.add_child(store, &child, builder)?;
        self.queue_id = child.queue_id + u32::from(self.next_offset.is_none());
        Ok(false)
    }
}
