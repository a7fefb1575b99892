//! The parts of the archive that readers may see, and archived records as slices.

use bytes::Bytes;
use raftmq_archive::{Archive, ArchivedTopic, ArchivedUnit, ArchivedUnits, ReadError};
use raftmq_message::RecordView;
use raftmq_store::{LogSlice, Store, StoreError};

use crate::replica::Replica;
use crate::state::State;

/// A smaller archived record is copied, so that it does not keep its block in memory.
const SHARED_RECORD_BYTES_MIN: usize = 256 << 10;

/// The archive as far as it continues the log of this member.
#[derive(Clone, Copy)]
pub(crate) struct ArchiveView<'a> {
    pub(super) archive: &'a Archive,
    pub(super) store: &'a Store,
    pub(super) state: &'a State,
}

impl<'a> ArchiveView<'a> {
    pub(crate) fn of(replica: &'a Replica) -> Self {
        Self { archive: replica.archive(), store: replica.store(), state: replica.state() }
    }

    /// Returns the archived messages of a topic that are before the log, unless all have expired.
    pub(crate) fn topic<'n>(self, name: &'n str) -> Option<ArchivedTopic<'n>>
    where
        'a: 'n,
    {
        let has_expired = self.state.expiry_offsets.is_ahead_of_log(name);
        self.archive.topic(name, self.store.expired_end()).filter(|_| !has_expired)
    }

    /// Splits a physical offset into the start of its segment and the position there.
    pub(super) fn segment_and_position(self, physical_offset: u64) -> (u64, u32) {
        let start = self.store.log().segment_start(physical_offset);
        (start, (physical_offset - start) as u32)
    }

    /// Returns the record for a unit of a child; `None` if it has expired in its topic, or was deleted with it.
    pub(super) fn record_of_child(
        self,
        units: &ArchivedUnits<'_>,
        unit: &ArchivedUnit,
    ) -> Result<Option<Bytes>, ReadError> {
        let (start, position) = self.segment_and_position(unit.physical_offset);
        let topic = units.topic_of(unit).and_then(|name| self.topic(name));
        topic.map_or(Ok(None), |topic| topic.record_at(start, position))
    }
}

pub(crate) fn unreadable(error: ReadError) -> StoreError {
    StoreError::Archive(error.to_string())
}

/// Returns archived records back to back.
pub(crate) fn archived_slice(records: &[Bytes]) -> LogSlice {
    let joined: Bytes = match records {
        [large] if large.len() >= SHARED_RECORD_BYTES_MIN => large.clone(),
        _ => records.concat().into(),
    };
    let first = RecordView::parse(&joined).map_or(0, |record| record.physical_offset().cast_unsigned());
    LogSlice::of_copy(first, joined)
}
