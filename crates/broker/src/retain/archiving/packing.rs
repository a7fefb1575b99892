//! Reads a segment in the order of its queues, and packs it into objects. Everything may block on the disk.
//!
//! The queues know only the present topic of each name, so no consumer finds the messages of a deleted one.
//! Those go into an object of their own.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use bytes::Bytes;
use raftmq_archive::{Class, FirstOffsets, Object, ObjectBuilder, ObjectId};
use raftmq_message::topic::{PARCEL_TOPIC, TRANS_OP_HALF_TOPIC, WAITING_TOPICS};
use raftmq_store::{ConsumeQueue, Store, Unit};

use super::deleted::DeletedRun;
use crate::error::Error;
use crate::queue::kind::QueueKind;
use crate::queue::reader::local_units;
use crate::replica::Replica;

const UNITS_PER_READ: u64 = 1024;

pub(super) fn unreadable(error: impl Display) -> Error {
    Error::Store(format!("a segment cannot be archived: {error}"))
}

/// Waiting messages are carried instead, and archived in their own topics once they arrive there.
fn is_archived(topic: &str) -> bool {
    !WAITING_TOPICS.contains(&topic) && ![PARCEL_TOPIC, TRANS_OP_HALF_TOPIC].contains(&topic)
}

#[derive(Clone, Copy)]
pub(super) struct Segment {
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) last_ms: i64,
}

/// The messages of one queue in a segment.
struct QueuePart {
    topic: Arc<str>,
    queue_id: u32,
    queue: Arc<ConsumeQueue>,
    offsets: Range<u64>,
    has_begun: bool,
}

pub(super) struct SegmentPlan {
    /// The topics that are new to the archive or to their class.
    pub(super) joins: Vec<(String, Class, FirstOffsets)>,
    pub(super) objects: Vec<(ObjectId, Sources)>,
}

impl Segment {
    pub(super) fn range(self) -> Range<u64> {
        self.start..self.end
    }

    pub(super) fn next_start(replica: &Replica) -> u64 {
        replica.archive().catalog().end().max(replica.store().expired_end())
    }

    /// Returns the first segment that is not archived, once it is committed and dispatched.
    pub(super) fn next(replica: &Replica) -> Option<Self> {
        let start = Self::next_start(replica);
        let (_, last_ms) = replica.store().next_segment(start)?;
        let end = start + replica.store().log().segment_bytes();
        (end <= replica.store().dispatched_physical_offset()).then_some(Self { start, end, last_ms })
    }

    pub(super) fn plan(self, replica: &Replica, term: u64, attempt: u64) -> Result<SegmentPlan, Error> {
        self.plan_by(replica, term, attempt, |topic| {
            let retention = replica.state().topics.get(topic).and_then(|topic| topic.retention());
            Some(if QueueKind::of_topic(topic).is_retries() { Class::RETRIES } else { Class::of(retention) })
        })
    }

    /// Plans the objects for the topics to which `class_of` gives a class.
    pub(super) fn plan_by(
        self,
        replica: &Replica,
        term: u64,
        attempt: u64,
        class_of: impl Fn(&str) -> Option<Class>,
    ) -> Result<SegmentPlan, Error> {
        let store = replica.store();
        // Reads in the order of the queues would make the disk seek.
        store.log().load_pages(self.start..self.end).map_err(unreadable)?;
        let mut joins = Vec::new();
        let mut classes: BTreeMap<Class, VecDeque<QueuePart>> = BTreeMap::new();
        for topic in store.topics().into_iter().filter(|topic| is_archived(topic)) {
            let Some(class) = class_of(&topic) else { continue };
            let joined = replica.archive().catalog().class_of(&topic);
            let queues = store.queues_of(&topic);
            let has_to_join = joined != Some(class) && !queues.is_empty();
            let mut first_offsets = Vec::new();
            for (queue_id, queue) in queues {
                let offsets = queue.offset_from(self.start).map_err(unreadable)?
                    ..queue.offset_from(self.end).map_err(unreadable)?;
                first_offsets
                    .extend((joined.is_none() && offsets.start > 0).then_some((queue_id, offsets.start)));
                let part = QueuePart { topic: topic.clone(), queue_id, queue, offsets, has_begun: false };
                classes.entry(class).or_default().push_back(part);
            }
            joins.extend(has_to_join.then(|| (topic.to_string(), class, first_offsets)));
        }
        classes.retain(|_, parts| parts.iter().any(|part| !part.offsets.is_empty()));
        let objects = classes
            .into_iter()
            .map(|(class, parts)| (ObjectId { start: self.start, class, term, attempt }, sources_of(parts)));
        Ok(SegmentPlan { joins, objects: objects.collect() })
    }
}

/// Messages that enter an object one after the other.
pub(super) trait Source: Send {
    /// Adds the next messages, until the builder has a part. Returns true after the last one.
    fn add_some(&mut self, store: &Store, builder: &mut ObjectBuilder) -> Result<bool, Error>;
}

pub(super) type Sources = VecDeque<Box<dyn Source>>;

pub(super) fn sources_of<S: Source + 'static>(parts: impl IntoIterator<Item = S>) -> Sources {
    parts.into_iter().map(|part| Box::new(part) as Box<dyn Source>).collect()
}

pub(super) struct Packer {
    builder: ObjectBuilder,
    segment: Segment,
    sources: Sources,
    finished: Option<Object>,
}

impl Packer {
    pub(super) fn new(id: ObjectId, segment: Segment, sources: Sources) -> Self {
        Self::with_builder(ObjectBuilder::new(id), segment, sources)
    }

    pub(super) fn with_builder(builder: ObjectBuilder, segment: Segment, sources: Sources) -> Self {
        Self { builder, segment, sources, finished: None }
    }

    /// Returns the next part of the object, and after the last one its entry for the list.
    pub(super) fn next_part(&mut self, store: &Store) -> Result<ControlFlow<Object, Bytes>, Error> {
        loop {
            if let Some(part) = self.builder.take_part() {
                return Ok(ControlFlow::Continue(part));
            } else if let Some(object) = self.finished {
                return Ok(ControlFlow::Break(object));
            }
            let Some(source) = self.sources.front_mut() else {
                self.finished = Some(self.builder.finish(self.segment.last_ms));
                continue;
            };
            if source.add_some(store, &mut self.builder)? {
                self.sources.pop_front();
            }
        }
    }
}

impl Source for DeletedRun {
    fn add_some(&mut self, store: &Store, builder: &mut ObjectBuilder) -> Result<bool, Error> {
        if !std::mem::replace(&mut self.has_begun, true) {
            builder.begin_run(&self.topic, self.queue_id, self.first_offset);
        }
        while !builder.has_part()
            && let Some((position, size)) = self.places.pop_front()
        {
            // No consumer filters these messages, so they need no tags code.
            add_record(
                store,
                builder,
                Unit { physical_offset: self.start + u64::from(position), size, tags_code: 0 },
            )?;
        }
        Ok(self.places.is_empty())
    }
}

fn add_record(store: &Store, builder: &mut ObjectBuilder, unit: Unit) -> Result<(), Error> {
    let record = store.record(unit.physical_offset, unit.size).map_err(unreadable)?;
    let record = record.ok_or_else(|| unreadable("the segment is no longer in the log"))?;
    builder.add(&record, unit.tags_code as i32).map_err(unreadable)
}

impl Source for QueuePart {
    fn add_some(&mut self, store: &Store, builder: &mut ObjectBuilder) -> Result<bool, Error> {
        let added = self.add_from_queue(store, builder);
        let present = store.queue(&self.topic, self.queue_id);
        let is_deleted = present.is_none_or(|present| !Arc::ptr_eq(&present, &self.queue));
        Ok(is_deleted || added?)
    }
}

impl QueuePart {
    fn add_from_queue(&mut self, store: &Store, builder: &mut ObjectBuilder) -> Result<bool, Error> {
        if !std::mem::replace(&mut self.has_begun, true) {
            builder.begin_queue(&self.topic, self.queue_id, self.offsets.start);
        }
        if self.offsets.is_empty() {
            return Ok(true);
        }
        let max = (self.offsets.end - self.offsets.start).min(UNITS_PER_READ) as usize;
        let Some(units) = local_units(&self.queue, self.offsets.start, max).map_err(unreadable)? else {
            // These messages have expired meanwhile, and so have those that were added.
            self.offsets.start = self.queue.min_offset();
            self.has_begun = false;
            return Ok(false);
        };
        for unit in units {
            add_record(store, builder, unit)?;
            self.offsets.start += 1;
            if builder.has_part() {
                break;
            }
        }
        Ok(self.offsets.is_empty())
    }
}
