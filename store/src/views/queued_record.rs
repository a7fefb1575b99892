//! Turns a physical offset that anybody may have chosen into a message.

use std::ops::Deref;

use raftmq_message::RecordView;

use crate::log::segment::LogSlice;
use crate::store::Store;

/// A record to which its queue points. Only [`Store::record_at`] makes one, so its topic can decide on rights.
#[derive(Clone, Debug)]
pub struct QueuedRecord(LogSlice);

impl QueuedRecord {
    pub fn into_slice(self) -> LogSlice {
        self.0
    }
}

impl Deref for QueuedRecord {
    type Target = LogSlice;

    fn deref(&self) -> &LogSlice {
        &self.0
    }
}

impl Store {
    /// Returns the message that starts at a physical offset; `None` if there is none, or if it has expired,
    /// is deleted or cannot be read now. May block on disk I/O.
    ///
    /// The bytes there prove nothing, because a producer can write a body that looks like a record and spans
    /// other messages. So the queue that they name has to point back to this offset.
    pub fn record_at(&self, physical_offset: u64) -> Option<QueuedRecord> {
        let slice = self.unproven_record_at(physical_offset)?;
        let record = RecordView::parse(&slice).ok()?;
        self.is_in_queue(&record).ok()?.then_some(QueuedRecord(slice))
    }
}
