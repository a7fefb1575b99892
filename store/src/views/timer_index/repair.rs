//! Repairs corrupt entries of the timer index, which keeps one slot of entries for each minute of due times.
//!
//! Intact entries are kept. The missing ones come from the ConsumeQueue of the delayed messages, whose units contain the due
//! times. If units are corrupt as well, the records in the log are read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::entry::slot_of;
use super::files::{clear_from, read, write_at};
use super::{TimerEntry, TimerIndex};
use crate::error::StoreError;
use crate::files::mapped_file_queue::MappedFileQueue;
use crate::store::Store;
use crate::views::consume_queue::Unit;
use crate::views::view::{CommittedRecord, PropertyNames};
use raftmq_message::RecordView;

/// The number of units that are read at once.
const UNITS_PER_READ: usize = 4096;

/// Entries by minute and queue offset.
type EntriesByMinute = BTreeMap<u64, BTreeMap<u64, TimerEntry>>;

/// The queue that contains all messages with a due time.
#[derive(Clone, Copy)]
struct TimerQueue<'a> {
    store: &'a Store,
    topic: &'a str,
    queue_id: u32,
}

impl TimerIndex {
    /// True if any slot is known to be corrupt.
    pub fn is_corrupt(&self) -> bool {
        self.state.lock().needed_slots(0).any(|(_, slot)| slot.is_corrupt)
    }

    /// Repairs every slot that is known to be corrupt. `topic` and `queue_id` name the queue whose messages are in this index.
    /// Returns `false` if no slot was corrupt. May block on disk I/O.
    ///
    /// # Errors
    /// The queue or the log cannot be read now, or the index cannot be written. Then the slots stay corrupt.
    pub fn repair(&self, store: &Store, topic: &str, queue_id: u32) -> Result<bool, StoreError> {
        let corrupt: BTreeMap<u64, (Arc<MappedFileQueue>, u64)> = {
            let state = self.state.lock();
            let corrupt = state.needed_slots(0).filter(|(_, slot)| slot.is_corrupt);
            corrupt.map(|(id, slot)| (id, (slot.files.clone(), slot.written))).collect()
        };
        if corrupt.is_empty() {
            return Ok(false);
        }
        let _open = store.keep_open()?;
        let mut intact = BTreeSet::new();
        for (id, (files, written)) in &corrupt {
            read(files, *id, *written, |entry| _ = intact.insert(entry.queue_offset), |_| Ok(()))?;
        }
        let corrupt: BTreeSet<u64> = corrupt.into_keys().collect();
        let source = TimerQueue { store, topic, queue_id };
        // All messages below this physical offset are readable in the queue.
        let published = store.dispatched_physical_offset();
        let mut found = self.find_missing(source, &corrupt, &intact, false)?;
        let mut missing = BTreeSet::new();
        for id in &corrupt {
            if !self.restore(*id, found.remove(id).unwrap_or_default(), published, false)? {
                missing.insert(*id);
            }
        }
        if missing.is_empty() {
            return Ok(true);
        }
        // Entries are still missing, so the due times in the queue's units may be wrong too. Search again by reading every
        // record.
        let mut found = self.find_missing(source, &missing, &intact, true)?;
        for id in &missing {
            self.restore(*id, found.remove(id).unwrap_or_default(), published, true)?;
        }
        Ok(true)
    }

    /// Searches the queue for the messages that are due in `minutes`, except those whose queue offsets are in `intact`. If
    /// `by_record` is true, every record is read; otherwise only those whose unit has a due time in `minutes`.
    fn find_missing(
        &self,
        source: TimerQueue<'_>,
        minutes: &BTreeSet<u64>,
        intact: &BTreeSet<u64>,
        by_record: bool,
    ) -> Result<EntriesByMinute, StoreError> {
        let mut found = EntriesByMinute::new();
        let Some(queue) = source.store.queue(source.topic, source.queue_id) else { return Ok(found) };
        let mut queue_offset = queue.min_offset();
        while queue_offset < queue.max_offset() {
            for unit in queue.try_read(queue_offset, UNITS_PER_READ)? {
                let may_be = by_record || minutes.contains(&slot_of(unit.tags_code));
                if may_be
                    && !intact.contains(&queue_offset)
                    && let Some(entry) = self.entry_of(source, queue_offset, unit)?
                    && minutes.contains(&entry.slot())
                {
                    found.entry(entry.slot()).or_default().insert(queue_offset, entry);
                }
                queue_offset += 1;
            }
        }
        Ok(found)
    }

    /// Builds the entry of a message from its record.
    fn entry_of(
        &self,
        TimerQueue { store, topic, queue_id }: TimerQueue<'_>,
        queue_offset: u64,
        unit: Unit,
    ) -> Result<Option<TimerEntry>, StoreError> {
        let Some(slice) = store.read_message(topic, queue_id, queue_offset, unit.physical_offset)? else {
            return Ok(None);
        };
        let Ok(record) = RecordView::parse(slice.as_ref()) else { return Ok(None) };
        let names = PropertyNames::default();
        let committed = CommittedRecord::new(record, &names);
        let (physical_offset, size) = (committed.physical_offset(), committed.size());
        let due_ms = (self.due_ms.extract)(&committed);
        Ok(due_ms.map(|due_ms| TimerEntry { due_ms, queue_offset, physical_offset, size }))
    }

    /// Rewrites a slot's files with its intact entries and those in `found`. If that gives fewer entries than the files had,
    /// returns `false` and changes nothing, unless `is_all` says that the search was exhaustive. Fails if the files may hold
    /// messages past the physical offset `published`, which the search could not see.
    fn restore(
        &self,
        id: u64,
        mut found: BTreeMap<u64, TimerEntry>,
        published: u64,
        is_all: bool,
    ) -> Result<bool, StoreError> {
        let _writing = self.writing.lock();
        let (files, written, end) = {
            let state = self.state.lock();
            // If the slot has been removed meanwhile, there is nothing to repair.
            let Some(slot) = state.slots.get(&id) else { return Ok(true) };
            let held_back = slot.pending.first().map(|entry| entry.physical_offset);
            (slot.files.clone(), slot.written, held_back.unwrap_or(slot.last_physical.saturating_add(1)))
        };
        if end > published {
            let dir = self.dir_of(id);
            return Err(StoreError::Illegal(format!(
                "{}: its last messages are not published yet",
                dir.display()
            )));
        }
        // Entries from `end` on are still in the slot's buffer, and will be written from there.
        found.retain(|_, entry| entry.physical_offset < end);
        read(&files, id, written, |entry| _ = found.insert(entry.queue_offset, entry), |_| Ok(()))?;
        if (found.len() as u64) < written && !is_all {
            return Ok(false);
        }
        let bytes: Vec<u8> = found.values().flat_map(TimerEntry::encode).collect();
        let files = self.rewrite(id, files, &bytes)?;
        let count = found.len() as u64;
        tracing::warn!(dir = %files.dir().display(), before = written, count,
            "corrupt timer entries were rebuilt from the log");
        let mut state = self.state.lock();
        if let Some(slot) = state.slots.get_mut(&id) {
            (slot.files, slot.written, slot.synced, slot.is_corrupt) = (files, count, 0, false);
        }
        Ok(true)
    }

    /// Replaces the content of a slot's files with `bytes`. If the files cannot be written, creates new ones.
    fn rewrite(
        &self,
        id: u64,
        files: Arc<MappedFileQueue>,
        bytes: &[u8],
    ) -> Result<Arc<MappedFileQueue>, StoreError> {
        let end = bytes.len() as u64;
        let rewritten = write_at(&files, 0, bytes).and_then(|()| clear_from(&files, end));
        files.close_files();
        if rewritten.is_ok() {
            return Ok(files);
        }
        files.forget_files();
        let dir = self.dir_of(id);
        self.files.disk().remove_all(&dir).map_err(StoreError::io("remove", &dir))?;
        let files = MappedFileQueue::new(self.files.clone(), &dir, self.file_len());
        write_at(&files, 0, bytes)?;
        files.close_files();
        Ok(Arc::new(files))
    }
}
