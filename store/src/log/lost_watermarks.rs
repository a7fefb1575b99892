//! Rebuilds the watermarks (the record of how far the log is durable and committed) if their file is missing or corrupt.
//!
//! *Views* are the files derived from the log: ConsumeQueues, IndexFiles and the timer index.
//!
//! The log is known to be durable up to the last checkpoint of the views, because a checkpoint is written only after that is so.
//! How much more was durable is unknown, so this member might have acknowledged, and then lost, any number of entries past the
//! log's present end. The watermarks record that as an [unbounded loss](UNBOUNDED_LOSS). The Raft layer clears it once the group
//! no longer relies on any earlier acknowledgement from this member.

use std::path::Path;

use raftmq_world::Disk;

use crate::dispatch::checkpoint::read_recorded_log_end;
use crate::error::StoreError;
use crate::log::watermarks::{EntryId, WATERMARKS_FILE, Watermarks, WatermarksFile};

/// The value of `possible_loss` if any entry might be lost: an id greater than that of every real entry. The index is `u64::MAX -
/// 1` because the watermarks file stores the index plus one.
pub(crate) const UNBOUNDED_LOSS: EntryId = EntryId { term: u64::MAX, index: u64::MAX - 1 };

/// Opens the watermarks of a data directory, and rebuilds them if they are lost.
pub(crate) fn open_watermarks(
    disk: &dyn Disk,
    dir: &Path,
    log_dir: &Path,
) -> Result<(WatermarksFile, Watermarks), StoreError> {
    let path = dir.join(WATERMARKS_FILE);
    let lost = match WatermarksFile::open(disk, &path, log_dir) {
        Err(error) if error.is_lost_data() => error,
        opened => return opened,
    };
    let flushed = read_recorded_log_end(disk, dir)?.map(|(end, _)| end).unwrap_or_default();
    tracing::warn!(
        event = "corrupt-data",
        durable_until = flushed.tail.end,
        "the record of the log's durable and committed ends is lost, and is rebuilt from the last \
         checkpoint: {lost}"
    );
    let watermarks = Watermarks {
        flushed,
        committed: flushed.tail.last,
        possible_loss: Some(UNBOUNDED_LOSS),
        clean: false,
    };
    WatermarksFile::create(disk, &path, watermarks)
}
