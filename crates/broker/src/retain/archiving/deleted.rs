//! Finds the messages that deleted topics have left in a segment, so that they are archived for a rescue.
//!
//! A deleted topic has no queues, so the whole segment has to be read. That is done only for the segments
//! that were begun before a deletion.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftmq_message::record::RecordIter;
use raftmq_store::{FrameKind, StoreError};

use crate::replica::Replica;

/// Consecutive messages of one queue of a deleted topic.
pub(super) struct DeletedRun {
    pub(super) topic: String,
    pub(super) queue_id: u32,
    pub(super) first_offset: u64,
    /// The start of their segment.
    pub(super) start: u64,
    /// The position in the segment and the size of each message.
    pub(super) places: VecDeque<(u32, u32)>,
    pub(super) has_begun: bool,
}

/// For each deletion, by topic and time, a physical offset that none of the topic's messages is beyond.
#[derive(Default)]
pub(super) struct DeletionEnds(BTreeMap<(String, i64), u64>);

impl DeletionEnds {
    /// Returns the deleted topics that may have messages from a physical offset on.
    pub(super) fn topics_from(&mut self, replica: &Replica, start: u64) -> BTreeSet<String> {
        let deleted = replica.archive().catalog().deleted_topics();
        // These deletions are applied, so they are before the log's present end.
        let log_end = replica.store().max_physical_offset();
        let earlier = std::mem::take(&mut self.0);
        for (topic, deleted_ms) in deleted.all() {
            let key = (topic.to_owned(), deleted_ms);
            // Two deletions in one millisecond share their key, and the second one moves the end.
            let is_repeated = self.0.contains_key(&key);
            let end = earlier.get(&key).copied().filter(|_| !is_repeated).unwrap_or(log_end);
            self.0.insert(key, end);
        }
        self.0.iter().filter(|(_, end)| **end > start).map(|((topic, _), _)| topic.clone()).collect()
    }
}

/// Returns the messages of these topics in the segment at `start` that are in no queue any longer, sorted by
/// topic and queue. A queue has one run for each topic of that name. May block on the disk.
pub(super) fn find_runs(
    replica: &Replica,
    start: u64,
    topics: &BTreeSet<String>,
) -> Result<Vec<DeletedRun>, StoreError> {
    let store = replica.store();
    let end = start + store.log().segment_bytes();
    let mut queues: BTreeMap<(&str, u32), Vec<DeletedRun>> = BTreeMap::new();
    let mut cursor = store.log().cursor_at(start);
    while let Some(frame) = cursor.next()?.filter(|frame| frame.header.end() <= end) {
        let records = if frame.header.kind == FrameKind::Messages { frame.records() } else { &[] };
        for record in RecordIter::new(records) {
            let record = record.map_err(|error| StoreError::Illegal(error.to_string()))?;
            let Some(topic) = topics.get(record.topic()) else { continue };
            let queue_offset = record.queue_offset().cast_unsigned();
            let physical_offset = record.physical_offset().cast_unsigned();
            // A message that arrived after the deletion was never acknowledged, and has the largest offset.
            if record.queue_offset() == i64::MAX || store.is_in_queue(&record)? {
                continue;
            }
            let queue_id = record.queue_id().cast_unsigned();
            let place = ((physical_offset - start) as u32, record.total_size() as u32);
            let runs = queues.entry((topic, queue_id)).or_default();
            match runs.last_mut().filter(|run| run.first_offset + run.places.len() as u64 == queue_offset) {
                Some(run) => run.places.push_back(place),
                None => runs.push(DeletedRun {
                    topic: topic.clone(),
                    queue_id,
                    first_offset: queue_offset,
                    start,
                    places: VecDeque::from([place]),
                    has_begun: false,
                }),
            }
        }
    }
    Ok(queues.into_values().flatten().collect())
}
