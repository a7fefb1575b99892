//! Remembers the digests of message bodies, which gRPC consumers verify. A digest costs more than the rest of a delivery, so the
//! groups that read a message share one.

use parking_lot::Mutex;
use raftmq_message::RecordView;
use raftmq_world::RecentMap;

/// The digests of at most this many messages are kept, in about 6 MiB.
const DIGESTS_MAX: usize = 200_000;

/// The digests by physical offset. A committed record never changes, so they stay valid.
#[derive(Default)]
pub(crate) struct BodyDigests(Mutex<RecentMap<i64, [u8; 16], DIGESTS_MAX>>);

impl BodyDigests {
    pub(crate) fn has(&self, physical_offset: u64) -> bool {
        self.0.lock().get(&physical_offset.cast_signed()).is_some()
    }

    pub(crate) fn md5_of(&self, record: &RecordView<'_>) -> [u8; 16] {
        let known = self.0.lock().get(&record.physical_offset()).copied();
        known.unwrap_or_else(|| {
            let digest = md5::compute(record.body()).0;
            self.0.lock().insert(record.physical_offset(), digest);
            digest
        })
    }
}
