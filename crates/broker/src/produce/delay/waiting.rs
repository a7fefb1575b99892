//! Reads the delayed messages that still wait, so that a migration can carry them to another broker.

use std::ops::Range;

use raftmq_message::RecordView;
use raftmq_message::properties::names;
use raftmq_message::timer::read_due_ms;
use raftmq_message::topic::{SCHEDULE_TOPIC, TIMER_TOPIC};
use raftmq_store::LogSlice;

use crate::error::Error;
use crate::limits::PULL_BYTES_MAX;
use crate::queue::reader::QueueReader;
use crate::replica::Replica;
use crate::state::{Recall, State};

/// One read looks at this many messages, whether or not they still wait.
const EXAMINED_MESSAGES_MAX: usize = 1024;

/// A part of the waiting messages of one queue.
pub struct WaitingMessages {
    pub records: Vec<LogSlice>,
    /// The offset at which the next read goes on.
    pub next_offset: u64,
}

impl WaitingMessages {
    /// Reads the first messages in `offsets` that are neither delivered nor withdrawn. May block on the disk.
    ///
    /// # Errors
    /// The topic is none in which delayed messages wait, or a message cannot be read now.
    pub fn read(replica: &Replica, topic: &str, queue_id: u32, offsets: Range<u64>) -> Result<Self, Error> {
        if ![SCHEDULE_TOPIC, TIMER_TOPIC].contains(&topic) {
            return Err(Error::Unsupported(
                "cannot list delayed messages in this topic: they are kept only in the system topics for \
                 delay levels and timers",
            ));
        }
        let queue = QueueReader::new(replica, topic, queue_id);
        let mut found = Self { records: Vec::new(), next_offset: offsets.end };
        let mut bytes = 0;
        for (examined, place) in queue.places(offsets).enumerate() {
            let offset = place?.offset;
            if examined == EXAMINED_MESSAGES_MAX || bytes >= PULL_BYTES_MAX {
                found.next_offset = offset;
                break;
            }
            let Some(slice) = queue.message_at(offset)? else { continue };
            if RecordView::parse(&slice).is_ok_and(|record| still_waits(replica.state(), &record)) {
                bytes += slice.len();
                found.records.push(slice);
            }
        }
        Ok(found)
    }
}

/// Returns true if an operator has skipped or cancelled a record in the topic of delay levels.
pub(super) fn is_withdrawn_from_level(state: &State, record: &RecordView<'_>) -> bool {
    let level = record.queue_id().cast_unsigned() + 1;
    state.retry_cutoffs.cancel(record)
        || state.level_recalls.cancel(level, record.queue_offset().cast_unsigned())
}

/// Returns true if a record in the topic of delay levels or of timers is neither delivered nor withdrawn.
pub fn still_waits(state: &State, record: &RecordView<'_>) -> bool {
    let offset = record.queue_offset().cast_unsigned();
    if record.topic() == SCHEDULE_TOPIC {
        let level = record.queue_id().cast_unsigned() + 1;
        return offset >= state.delay.next_offset_of_level(level) && !is_withdrawn_from_level(state, record);
    }
    let due_ms = read_due_ms(record.property(names::TIMER_OUT_MS));
    state.recalls.settled_outcome(Recall { due_ms, offset }).is_none()
}
