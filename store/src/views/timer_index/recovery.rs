//! Reads the files of the timer index at startup. The index has one *slot* for each minute in which messages are due. A *place*
//! is the space for one entry in a slot's files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::entry::ENTRY_BYTES;
use super::files::{clear_from, corrupt, read_each};
use crate::error::StoreError;
use crate::files::mapped_file_queue::{MappedFileQueue, PositionedFile, list_by_offset, offset_name};
use crate::files::open_files::OpenFiles;
use crate::views::view::ViewCounters;
use raftmq_world::data_end;

/// The directory of the slots, and the length of their files.
pub(super) struct SlotStorage<'a> {
    pub(super) files: &'a Arc<OpenFiles>,
    pub(super) dir: &'a Path,
    pub(super) file_len: u64,
}

/// A slot that is still needed after recovery.
pub(super) struct RecoveredSlot {
    pub(super) files: MappedFileQueue,
    /// The number of entries in the files.
    pub(super) written: u64,
    /// The number of entries that are durable.
    pub(super) synced: u64,
    /// The physical offset of the last message, or an upper bound if that entry is corrupt.
    pub(super) last_physical: u64,
    pub(super) is_corrupt: bool,
}

/// The result of reading a slot's files.
struct ScannedSlot {
    files: MappedFileQueue,
    /// The number of entries up to the last one whose message is certainly before the checkpoint.
    certain: u64,
    /// `certain`, plus the number of corrupt entries that directly follow. Whether their messages are before the checkpoint is
    /// unknown.
    possible: u64,
    /// Physical offset of the last message that is certainly before the checkpoint.
    last_physical: Option<u64>,
    /// The index of the first corrupt entry, and its error.
    corrupt: Option<(u64, StoreError)>,
}

/// Recovers the slots to the checkpoint at the physical offset `limit`, whose counters are `recorded`. Durably removes the slots
/// that are no longer needed.
pub(super) fn recover(
    storage: &SlotStorage<'_>,
    limit: u64,
    recorded: &ViewCounters,
) -> Result<Vec<(u64, RecoveredSlot)>, StoreError> {
    let (first_slot, start) = (recorded.get("timer_slot"), recorded.get("timer_start"));
    let disk = storage.files.disk();
    let (mut found, mut unneeded): (Vec<(u64, ScannedSlot)>, Vec<PathBuf>) = Default::default();
    for (id, dir) in list_by_offset(&**disk, storage.dir)? {
        match if id < first_slot { None } else { storage.scan(id, limit)? } {
            Some(slot) => found.push((id, slot)),
            None => unneeded.push(dir),
        }
    }
    // Corrupt entries at the end of a slot may be from before or after the checkpoint. If the checkpoint's entry count is reached
    // only by including them, they are from before it.
    let count = |most: bool| found.iter().map(|(_, slot)| slot.count(most, start)).sum::<u64>();
    let timers = recorded.get("timers");
    let counts_possible = count(false) != timers && count(true) == timers;
    let mut recovered = Vec::new();
    for (id, slot) in found {
        match slot.count(counts_possible, start) {
            0 => unneeded.push(storage.dir_of(id)),
            written => recovered.push((id, slot.into_recovered(written, limit)?)),
        }
    }
    for dir in unneeded {
        disk.remove_all(&dir).map_err(StoreError::io("remove", &dir))?;
    }
    Ok(recovered)
}

impl SlotStorage<'_> {
    fn dir_of(&self, slot: u64) -> PathBuf {
        self.dir.join(offset_name(slot))
    }

    /// Reads the files of a slot. Returns `None` if none of its entries can belong to a message below the physical offset
    /// `limit`.
    fn scan(&self, id: u64, limit: u64) -> Result<Option<ScannedSlot>, StoreError> {
        self.remove_unfinished(id)?;
        let files = MappedFileQueue::open(self.files.clone(), &self.dir_of(id), self.file_len)?;
        let places = used_places(&files)?;
        let mut sure = 0;
        let mut last_physical = None;
        // `end` is the first place that is empty or points to `limit` or later, and is not followed by an entry below `limit`.
        let (mut first_corrupt, mut end) = (None, None);
        read_each(&files, id, places, |at, found| {
            match found {
                Ok(Some(entry)) if entry.physical_offset < limit => {
                    if let Some(empty) = end.take() {
                        let missing =
                            || corrupt(&files, empty * ENTRY_BYTES, "an entry is missing".to_owned());
                        first_corrupt.get_or_insert_with(|| (empty, missing()));
                    }
                    (sure, last_physical) = (at + 1, Some(entry.physical_offset));
                }
                Ok(_) => _ = end.get_or_insert(at),
                Err(error) => _ = first_corrupt.get_or_insert((at, error)),
            }
            Ok(())
        })?;
        let (most, corrupt) = (end.unwrap_or(places), first_corrupt);
        let slot = ScannedSlot { files, certain: sure, possible: most, last_physical, corrupt };
        Ok((most > 0).then_some(slot))
    }

    /// Removes the slot's files from the first gap or wrong file length on. A crash can leave both, because files are created
    /// without a sync.
    fn remove_unfinished(&self, slot: u64) -> Result<(), StoreError> {
        let mut end = Some(0);
        let disk = self.files.disk();
        for (start, path) in list_by_offset(&**disk, &self.dir_of(slot))? {
            let file = disk.open(&path).map_err(StoreError::io("open", &path))?;
            end = end.filter(|end| *end == start && file.len() == self.file_len).map(|end| end + file.len());
            if end.is_none() {
                disk.remove(&path).map_err(StoreError::io("remove", &path))?;
            }
        }
        Ok(())
    }
}

/// Returns the number of places up to the last one that is not empty.
fn used_places(files: &MappedFileQueue) -> Result<u64, StoreError> {
    let mut places = 0;
    for start in files.file_starts() {
        let Some(PositionedFile { file, .. }) = files.file_at(start)? else { break };
        // If a file cannot be read, it is assumed to be full.
        if let Some(end) = data_end(&*file, 0).unwrap_or(Some(file.len())) {
            places = (start + end).div_ceil(ENTRY_BYTES);
        }
    }
    Ok(places)
}

impl ScannedSlot {
    /// Returns how many of the slot's entries recovery keeps. If `counts_possible` is true, corrupt entries at the slot's end are
    /// included. If no such entries are included and all messages are below the physical offset `start`, they have expired, and
    /// the result is 0.
    fn count(&self, counts_possible: bool, start: u64) -> u64 {
        match self.last_physical {
            _ if counts_possible && self.possible > self.certain => self.possible,
            Some(last) if last >= start => self.certain,
            _ => 0,
        }
    }

    /// Keeps the first `written` entries, and removes the others.
    fn into_recovered(self, written: u64, limit: u64) -> Result<RecoveredSlot, StoreError> {
        let Self { files, certain: sure, last_physical, corrupt, .. } = self;
        // A file that is partly used is kept.
        files.remove_from((written * ENTRY_BYTES).next_multiple_of(files.file_len()))?;
        let has_dropped = clear_from(&files, written * ENTRY_BYTES)?;
        files.close_files();
        let corrupt = corrupt.filter(|(at, _)| *at < written);
        if let Some((_, error)) = &corrupt {
            tracing::error!(event = "corrupt-data", %error, "timer entries are corrupt");
        }
        Ok(RecoveredSlot {
            files,
            written,
            // If entries were zeroed, the last kept entry is counted as unsynced, so that the next checkpoint syncs the file.
            synced: written - u64::from(has_dropped),
            last_physical: last_physical.filter(|_| written == sure).unwrap_or(limit.saturating_sub(1)),
            is_corrupt: corrupt.is_some(),
        })
    }
}
