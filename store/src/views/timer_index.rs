//! The timer index: finds delayed messages by the time at which they are due.
//!
//! It has a *slot* for each minute in which messages are due: a directory `timer/<minute in 20 digits>/` with files of entries in
//! the order of the log. A reader sorts a slot's entries by due time, and needs memory only for those that it has asked for. A
//! [`DueTimeFunction`] decides which records have a due time. New entries are readable immediately. But they are buffered in
//! memory until there are enough to write or until a checkpoint, because one batch of messages may touch thousands of slots.
//!
//! Reput adds the entries, and any delay in reput delays all consumers of this member. So adding an entry writes at most one slot
//! and never syncs, not even new files and directories. A checkpoint syncs them before it records the number of entries. After a
//! crash, the next startup removes files that no checkpoint covers.

mod entry;
mod files;
mod recovery;
mod repair;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::error::StoreError;
use crate::files::mapped_file_queue::{MappedFileQueue, PositionedFile, offset_name};
use crate::files::open_files::OpenFiles;
use crate::files::space_need::SpaceNeed;
use crate::views::view::{CommittedRecord, Extractor, View, ViewCounters};
pub use entry::TimerEntry;
use entry::{ENTRY_BYTES, slot_of, slot_start_ms};
use files::{read, write_at};
use recovery::{RecoveredSlot, SlotStorage};

/// The name of the index's directory in the data directory.
const DIRECTORY: &str = "timer";
/// Each file of a slot holds this many entries, which is 2 MiB. Files are sparse, so a slot with few entries takes little space.
const ENTRIES_PER_FILE: u64 = 65_536;
/// When one slot has this many buffered entries, they are written.
const SLOT_PENDING_ENTRIES_MAX: usize = 4096;
/// All slots together buffer at most this many entries (16 MiB). At 10,000 entries a second that lasts nearly a minute, so a
/// checkpoint usually writes them first. Each entry that exceeds the limit causes one slot to be written, in round-robin order.
/// If delays are spread over three days (4,320 slots), such a write has 121 entries on average.
const PENDING_ENTRIES_MAX: usize = 524_288;

/// Returns the time at which a message is due, in ms since 1970; `None` if it has no due time.
pub type DueTimeFunction = fn(&CommittedRecord<'_>) -> Option<i64>;

/// Finds messages by the time at which they are due.
#[derive(Debug)]
pub struct TimerIndex {
    /// Opens the files of slots. They are closed after each use, because there may be thousands of slots, and a read scans a
    /// whole slot anyway.
    files: Arc<OpenFiles>,
    /// The data directory of the store.
    store_dir: PathBuf,
    dir: PathBuf,
    entries_per_file: u64,
    due_ms: Extractor<DueTimeFunction>,
    state: Mutex<State>,
    /// Locked while entries are written to files.
    writing: Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    /// Invariant: no slot is empty.
    slots: BTreeMap<u64, Slot>,
    /// Slots before this one are no longer needed.
    first_slot: u64,
    /// Slots whose messages are all below this physical offset are no longer needed.
    start: u64,
    /// The number of buffered entries in all slots.
    pending: usize,
    /// The slot at which the round-robin search of `next_pending_slot` resumes.
    next_write_slot: u64,
}

impl State {
    /// Returns the slots from number `from` on that may have messages which still have to be delivered.
    fn needed_slots(&self, from: u64) -> impl Iterator<Item = (u64, &Slot)> {
        let needed = self.slots.range(from.max(self.first_slot)..);
        needed.map(|(id, slot)| (*id, slot)).filter(|(_, slot)| slot.last_physical >= self.start)
    }

    /// Returns the next slot with buffered entries.
    fn next_pending_slot(&mut self) -> Option<u64> {
        let with_pending = |(id, slot): (&u64, &Slot)| (!slot.pending.is_empty()).then_some(*id);
        let next = self.slots.range(self.next_write_slot..).find_map(with_pending);
        let next = next.or_else(|| self.slots.range(..self.next_write_slot).find_map(with_pending));
        self.next_write_slot = next.map_or(0, |id| id + 1);
        next
    }
}

/// The entries of one minute: `written` of them are in files, and later ones in `pending`.
#[derive(Debug)]
struct Slot {
    files: Arc<MappedFileQueue>,
    written: u64,
    /// The number of durable entries.
    synced: u64,
    pending: Vec<TimerEntry>,
    /// The physical offset of the last message, or an upper bound if that entry is corrupt.
    last_physical: u64,
    /// True if entries in files are corrupt. Then the slot cannot be read before it is [repaired](TimerIndex::repair).
    is_corrupt: bool,
}

impl TimerIndex {
    /// Creates the index in `store_dir`. It is empty until it is [recovered](View::recover).
    pub fn new(files: Arc<OpenFiles>, store_dir: &Path, due_ms: Extractor<DueTimeFunction>) -> Self {
        let (dir, store_dir) = (store_dir.join(DIRECTORY), store_dir.to_owned());
        let (state, writing) = Default::default();
        Self { files, store_dir, dir, entries_per_file: ENTRIES_PER_FILE, due_ms, state, writing }
    }

    fn file_len(&self) -> u64 {
        self.entries_per_file * ENTRY_BYTES
    }

    fn dir_of(&self, slot: u64) -> PathBuf {
        self.dir.join(offset_name(slot))
    }

    /// Adds an entry, which is readable immediately. Called by reput only.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] if the message is not after the last one of its minute in the log. The disk returned an error.
    fn add(&self, entry: TimerEntry) -> Result<(), StoreError> {
        let id = entry.slot();
        let (to_write, may_wait) = {
            let mut state = self.state.lock();
            if id < state.first_slot {
                return Ok(());
            }
            let slot = match state.slots.get_mut(&id) {
                Some(slot) => slot,
                None => {
                    // The disk is not searched for files of the slot, because any that exist are being removed.
                    let (dir, file_len) = (self.dir_of(id), self.file_len());
                    let files = MappedFileQueue::new(self.files.clone(), &dir, file_len);
                    let (files, pending) = (Arc::new(files), Vec::new());
                    let last_physical = 0;
                    let is_corrupt = false;
                    let new = Slot { files, written: 0, synced: 0, pending, last_physical, is_corrupt };
                    state.slots.entry(id).or_insert(new)
                }
            };
            if entry.physical_offset <= slot.last_physical && slot.len() > 0 {
                let (dir, last) = (self.dir_of(id), slot.last_physical);
                return Err(StoreError::Divergence(format!(
                    "{}: {entry:?} is out of order: it follows a message at {last}",
                    dir.display()
                )));
            }
            slot.last_physical = entry.physical_offset;
            slot.pending.push(entry);
            let is_full = slot.pending.len().is_multiple_of(SLOT_PENDING_ENTRIES_MAX);
            state.pending += 1;
            match state.pending > PENDING_ENTRIES_MAX {
                is_over_limit if is_full => (Some(id), !is_over_limit),
                true => (state.next_pending_slot(), false),
                false => (None, true),
            }
        };
        match to_write.map_or(Ok(()), |id| self.write_slot(id)) {
            // The entries stay in memory, as dispatch has to reach the entry that frees space.
            Err(error) if error.is_disk_full() && may_wait => Ok(()),
            written => written,
        }
    }

    fn slot_ids(&self) -> Vec<u64> {
        self.state.lock().slots.keys().copied().collect()
    }

    /// Writes the buffered entries of a slot to its files, without a sync.
    fn write_slot(&self, id: u64) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let (files, written, entries) = {
            let state = self.state.lock();
            let Some(slot) = state.slots.get(&id).filter(|slot| !slot.pending.is_empty()) else {
                return Ok(());
            };
            (slot.files.clone(), slot.written, slot.pending.clone())
        };
        let bytes: Vec<u8> = entries.iter().flat_map(TimerEntry::encode).collect();
        write_at(&files, written * ENTRY_BYTES, &bytes)?;
        files.close_files();
        let mut state = self.state.lock();
        // If the slot was removed meanwhile, it is no longer needed.
        let Some(slot) = state.slots.get_mut(&id) else { return Ok(()) };
        slot.written += entries.len() as u64;
        slot.pending = slot.pending.split_off(entries.len());
        state.pending -= entries.len();
        Ok(())
    }

    /// Marks the minutes before `due_ms` as no longer needed. They are removed after the next checkpoint.
    pub fn drop_before(&self, due_ms: i64) {
        let mut state = self.state.lock();
        state.first_slot = state.first_slot.max(slot_of(due_ms));
    }

    /// Removes a slot if it is before `first_slot`, or if all of its messages are below `start`. Called only after a checkpoint
    /// that does not include the slot.
    fn remove_unneeded(&self, id: u64, first_slot: u64, start: u64) -> Result<(), StoreError> {
        // Waits for the end of a write to this slot, which could otherwise create its files again.
        let writing = self.writing.lock();
        {
            let mut state = self.state.lock();
            let is_unneeded = |slot: &Slot| id < first_slot || slot.last_physical < start;
            if !state.slots.get(&id).is_some_and(is_unneeded) {
                return Ok(());
            }
            state.pending -= state.slots.remove(&id).map_or(0, |slot| slot.pending.len());
        }
        // A slot from `first_slot` on can be created again. For such a slot the lock is kept, so that no new files are written
        // while the directory is being removed.
        let _writing = (id >= first_slot).then_some(writing);
        let dir = self.dir_of(id);
        self.files.disk().remove_all(&dir).map_err(StoreError::io("remove", &dir))
    }

    /// Returns the entries of a slot that are written but not durable.
    fn unsynced_slot(&self, id: u64) -> Option<UnsyncedSlot> {
        let state = self.state.lock();
        let slot = state.slots.get(&id).filter(|slot| slot.synced < slot.written)?;
        Some(UnsyncedSlot { id, files: slot.files.clone(), synced: slot.synced, written: slot.written })
    }

    /// Syncs the files of a slot, and adds the directories that have to be synced with them to `dirs`.
    fn sync_files(&self, unsynced: &UnsyncedSlot, dirs: &mut BTreeSet<PathBuf>) -> Result<(), StoreError> {
        let UnsyncedSlot { files, synced, written, .. } = unsynced;
        let mut position = synced * ENTRY_BYTES;
        while let Some(PositionedFile { start, file }) =
            files.file_at(position)?.filter(|_| position < written * ENTRY_BYTES)
        {
            file.sync().map_err(StoreError::io("sync", file.path()))?;
            position = start + files.file_len();
        }
        files.close_files();
        let files_with = |entries: u64| entries.div_ceil(self.entries_per_file);
        if files_with(*written) > files_with(*synced) {
            // If the slot is new, the directory of all slots and the data directory have to be synced too.
            let above = if *synced == 0 { 3 } else { 1 };
            dirs.extend(files.dir().ancestors().take(above).map(Path::to_owned));
        }
        Ok(())
    }

    /// Returns the first `max` entries in order of (due time, queue offset). Considers only entries that sort later than `after`,
    /// are due at or before `until_ms`, and have a queue offset below `below_offset`. Reads all entries of these minutes, and
    /// needs memory for twice `max` entries.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if entries are corrupt, until they are [repaired](Self::repair). The disk returned an error.
    pub fn read_due(
        &self,
        after: (i64, u64),
        until_ms: i64,
        below_offset: u64,
        max: usize,
    ) -> Result<Vec<TimerEntry>, StoreError> {
        let start = self.state.lock().start;
        let mut smallest =
            SmallestEntries { start, after, until_ms, below_offset, max, limit: None, found: Vec::new() };
        let (mut from, last) = (slot_of(after.0), slot_of(until_ms));
        while from <= last && smallest.found.len() < max {
            let (id, files, written) = {
                let state = self.state.lock();
                let Some((id, slot)) = state.needed_slots(from).next().filter(|(id, _)| *id <= last) else {
                    break;
                };
                if slot.is_corrupt {
                    return Err(files::corrupt(
                        &slot.files,
                        0,
                        "some entries of this minute are corrupt".to_owned(),
                    ));
                }
                slot.pending.iter().for_each(|entry| smallest.keep_if_small(*entry));
                (id, slot.files.clone(), slot.written)
            };
            if let Err(error) = read(&files, id, written, |entry| smallest.keep_if_small(entry), Err)
                && self.mark_corrupt(id, &files)
            {
                tracing::error!(event = "corrupt-data", %error, "timer entries are corrupt");
                return Err(error);
            }
            from = id + 1;
        }
        Ok(smallest.sorted())
    }

    /// Marks a slot as corrupt, so that it is repaired before it is read again. Returns `false` if the slot is no longer needed,
    /// or was created again.
    fn mark_corrupt(&self, id: u64, files: &Arc<MappedFileQueue>) -> bool {
        let mut state = self.state.lock();
        let is_needed = state.needed_slots(id).any(|(_, slot)| Arc::ptr_eq(&slot.files, files));
        if is_needed && let Some(slot) = state.slots.get_mut(&id) {
            slot.is_corrupt = true;
        }
        is_needed
    }

    /// Counts the entries in the minute of `due_ms` and in later ones.
    pub fn count_due_from(&self, due_ms: i64) -> u64 {
        self.state.lock().needed_slots(slot_of(due_ms)).map(|(_, slot)| slot.len()).sum()
    }

    /// Returns the start time of the first slot that has entries, searching from the slot of `due_ms` on.
    pub fn next_slot_ms(&self, due_ms: i64) -> Option<i64> {
        self.state.lock().needed_slots(slot_of(due_ms)).next().map(|(slot, _)| slot_start_ms(slot))
    }
}

impl View for TimerIndex {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn properties(&self) -> &'static [&'static str] {
        self.due_ms.properties
    }

    fn put(&self, committed: &CommittedRecord<'_>) -> Result<(), StoreError> {
        let Some(due_ms) = (self.due_ms.extract)(committed) else { return Ok(()) };
        let (physical_offset, size) = (committed.physical_offset(), committed.size());
        self.add(TimerEntry { due_ms, queue_offset: committed.queue_offset(), physical_offset, size })
    }

    fn counters(&self) -> ViewCounters {
        let state = self.state.lock();
        let timers = state.needed_slots(0).map(|(_, slot)| slot.len()).sum();
        ViewCounters::new([
            ("timer_slot", state.first_slot),
            ("timer_start", state.start),
            ("timers", timers),
        ])
    }

    fn flush(&self) -> Result<(), StoreError> {
        // All files are written before the first sync, so that the file system can make them durable in one batch.
        let slots = self.slot_ids();
        slots.iter().try_for_each(|id| self.write_slot(*id))?;
        let unsynced: Vec<_> = slots.into_iter().filter_map(|id| self.unsynced_slot(id)).collect();
        self.files.sync(&self.store_dir, &unsynced, |slot, dirs| self.sync_files(slot, dirs))?;
        let mut state = self.state.lock();
        for UnsyncedSlot { id, written, .. } in unsynced {
            if let Some(slot) = state.slots.get_mut(&id) {
                slot.synced = written;
            }
        }
        Ok(())
    }

    fn unwritten(&self) -> SpaceNeed {
        let state = self.state.lock();
        let slots = state.slots.values().take_while(|_| state.pending > 0);
        slots.filter(|slot| !slot.pending.is_empty()).fold(SpaceNeed::default(), |sum, slot| {
            let buffered = slot.written * ENTRY_BYTES..slot.len() * ENTRY_BYTES;
            sum + SpaceNeed::of_append(buffered, self.file_len(), 1)
        })
    }

    fn clean_up(&self, _: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        let (first_slot, start) = (recorded.get("timer_slot"), recorded.get("timer_start"));
        self.slot_ids().into_iter().try_for_each(|id| self.remove_unneeded(id, first_slot, start))
    }

    fn recover(&self, physical_limit: u64, recorded: &ViewCounters) -> Result<(), StoreError> {
        *self.state.lock() = State::default();
        let storage = SlotStorage { files: &self.files, dir: &self.dir, file_len: self.file_len() };
        let slots = recovery::recover(&storage, physical_limit, recorded)?;
        let slots = slots.into_iter().map(|(id, slot)| (id, slot.into())).collect();
        let (first_slot, start) = (recorded.get("timer_slot"), recorded.get("timer_start"));
        *self.state.lock() = State { slots, first_slot, start, ..State::default() };
        Ok(())
    }

    /// Slots are removed after the next checkpoint, which no longer includes their entries.
    fn drop_below(&self, physical_offset: u64) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        state.start = state.start.max(physical_offset);
        Ok(())
    }
}

/// The entries of a slot that are written but not durable.
struct UnsyncedSlot {
    id: u64,
    files: Arc<MappedFileQueue>,
    synced: u64,
    written: u64,
}

impl From<RecoveredSlot> for Slot {
    fn from(recovered: RecoveredSlot) -> Self {
        let RecoveredSlot { files, written, synced, last_physical, is_corrupt } = recovered;
        let (files, pending) = (Arc::new(files), Vec::new());
        Self { files, written, synced, pending, last_physical, is_corrupt }
    }
}

impl Slot {
    fn len(&self) -> u64 {
        self.written + self.pending.len() as u64
    }
}

/// Collects the result of [`TimerIndex::read_due`]: the `max` earliest entries among those that pass its filters.
struct SmallestEntries {
    /// Messages below this physical offset have been removed from the log.
    start: u64,
    after: (i64, u64),
    until_ms: i64,
    below_offset: u64,
    max: usize,
    /// The largest of the kept entries at the last truncation. Larger entries are ignored from then on.
    limit: Option<TimerEntry>,
    found: Vec<TimerEntry>,
}

impl SmallestEntries {
    /// Keeps `entry` if it passes the filters and can still be among the `max` earliest.
    fn keep_if_small(&mut self, entry: TimerEntry) {
        let fits = (entry.due_ms, entry.queue_offset) > self.after
            && entry.due_ms <= self.until_ms
            && entry.queue_offset < self.below_offset
            && entry.physical_offset >= self.start
            && self.limit.is_none_or(|limit| entry < limit);
        if !fits {
            return;
        }
        self.found.push(entry);
        if self.found.len() >= self.max.saturating_mul(2) {
            self.truncate();
        }
    }

    /// Discards all but the `max` smallest entries.
    fn truncate(&mut self) {
        if self.found.len() > self.max {
            let (_, limit, _) = self.found.select_nth_unstable(self.max - 1);
            self.limit = Some(*limit);
            self.found.truncate(self.max);
        }
    }

    fn sorted(mut self) -> Vec<TimerEntry> {
        self.truncate();
        self.found.sort_unstable();
        self.found
    }
}

#[cfg(test)]
mod tests;
