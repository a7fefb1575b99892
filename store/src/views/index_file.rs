//! One IndexFile: a hash table on disk from topic and key to the physical offsets of messages.
//!
//! | bytes | content (all big-endian) |
//! |---|---|
//! | 40 | header: store times in ms (first 8, last 8), physical offsets (first 8, last 8), slots (4), next entry (4) |
//! | 4 × slots | number of the slot's newest entry; 0 for none |
//! | 20 × entries | hash (4), physical offset (8), store time in s (4), number of the previous entry in the same slot (4) |
//!
//! This is RocketMQ's layout with four differences:
//!
//! * The store time of an entry counts from 1970 and not from the first time in the file, so it also works if the clock was set
//!   back. The header has the earliest and the latest store time, rounded outwards to the first and last ms of their second.
//! * The header has the number of all slots, not of the used ones. So a file that was created with other settings is detected.
//! * While a file is being written, its slots are only in memory, because each new key would change a random one. They are
//!   written once, when the file is full. Startup recovery rebuilds them from the entries.
//! * Each part has a checksum, which is verified when the part is read:
//!
//! | part | position of its checksum |
//! |---|---|
//! | entry | highest byte of the physical offset (relative to the file's first), and of the previous entry's number |
//! | slot | its highest byte |
//! | header of a full file | CRC-32C in the place of entry 0, which is never used |
//!
//! The highest bit of the number of slots indicates that a file has checksums. Files of earlier releases have none. Corrupt
//! entries are rebuilt from the log (`repair.rs`).

mod entry;
mod repair;
mod shape;

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use crate::error::StoreError;
pub(crate) use entry::Format;
use entry::{Entry, EntryReader, read_entry};
use raftmq_world::{DiskFile, data_end};
pub(crate) use repair::{LogKey, LogKeyReader};
pub use shape::IndexShape;
use shape::{ENTRY_SIZE, HEADER_SIZE, SLOT_SIZE};

/// This bit of the number of slots is set in files with checksums.
const CHECKSUMS_FLAG: u32 = 1 << 31;

/// Buffered entries are written to the file once they add up to this many bytes.
const PENDING_BYTES_MAX: usize = 64 * 1024;

/// The smallest piece that a disk writes atomically.
const SECTOR: usize = 512;

/// The first 40 bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) first_time_ms: i64,
    pub(crate) last_time_ms: i64,
    pub(crate) first_physical: u64,
    pub(crate) last_physical: u64,
    slots: u32,
    /// The number of the next entry; the first one is 1.
    next: u32,
}

impl Header {
    fn encode(&self, format: Format) -> [u8; HEADER_SIZE] {
        let slots = if format == Format::Plain { self.slots } else { self.slots | CHECKSUMS_FLAG };
        let mut bytes = [0; HEADER_SIZE];
        bytes[..8].copy_from_slice(&self.first_time_ms.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.last_time_ms.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.first_physical.to_be_bytes());
        bytes[24..32].copy_from_slice(&self.last_physical.to_be_bytes());
        bytes[32..36].copy_from_slice(&slots.to_be_bytes());
        bytes[36..].copy_from_slice(&self.next.to_be_bytes());
        bytes
    }

    /// Reads and checks the header of a file. `start` is the physical offset in the file's name.
    pub(crate) fn read(file: &dyn DiskFile, shape: IndexShape, start: u64) -> Result<Self, StoreError> {
        if file.len() != shape.file_len() {
            return Err(contradiction_error(
                file.path(),
                "file length in bytes",
                file.len(),
                shape.file_len(),
            ));
        }
        let bytes = &mut [0; HEADER_SIZE];
        file.read_at(0, bytes).map_err(StoreError::io("read", file.path()))?;
        let u64_at = |at: usize| u64::from(u32_at(bytes, at)) << 32 | u64::from(u32_at(bytes, at + 4));
        let header = Self {
            first_time_ms: u64_at(0).cast_signed(),
            last_time_ms: u64_at(8).cast_signed(),
            first_physical: u64_at(16),
            last_physical: u64_at(24),
            slots: u32_at(bytes, 32) & !CHECKSUMS_FLAG,
            next: u32_at(bytes, 36),
        };
        let times = header.first_time_ms <= header.last_time_ms;
        let offsets = header.first_physical == start && start <= header.last_physical;
        if !times || !offsets || header.slots == 0 || !(2..=shape.entries).contains(&header.next) {
            return Err(corrupt(file, 0, start, format!("{header:?} is not a valid header for this file")));
        }
        if header.slots != shape.slots {
            return Err(contradiction_error(
                file.path(),
                "slots",
                u64::from(header.slots),
                u64::from(shape.slots),
            ));
        }
        Ok(header)
    }

    /// Reads the header of a full file, and verifies its checksum too.
    pub(crate) fn read_full(
        file: &dyn DiskFile,
        shape: IndexShape,
        start: u64,
        format: Format,
    ) -> Result<Self, StoreError> {
        let (bytes, checksum) = (&mut [0; HEADER_SIZE], &mut [0; 4]);
        file.read_at(0, bytes).map_err(StoreError::io("read", file.path()))?;
        let position = shape.entry_position(0);
        file.read_at(position, checksum).map_err(StoreError::io_at("read", file.path(), position))?;
        if format != Format::Plain && crc32c::crc32c(bytes).to_be_bytes() != *checksum {
            return Err(corrupt(file, 0, start, "its header has the wrong checksum".to_owned()));
        }
        let header = Self::read(file, shape, start)?;
        if header.is_full(shape) {
            return Ok(header);
        }
        Err(corrupt(file, 0, start, format!("{header:?}: it is not full, though another file follows")))
    }

    /// The number of entries. Entry 0 is never used.
    pub(crate) fn entries(&self) -> u32 {
        self.next - 1
    }

    /// True if there is no room for another entry.
    pub(crate) fn is_full(&self, shape: IndexShape) -> bool {
        self.next >= shape.entries
    }
}

impl Entry {
    fn new(hash: u32, physical: u64, time_ms: i64, previous: u32) -> Self {
        let time_s = u32::try_from(time_ms.max(0) / 1000).unwrap_or(u32::MAX);
        Self { hash, physical, time_s, previous }
    }

    /// Returns the range of possible store times, because an entry has only whole seconds.
    fn times_ms(&self) -> (i64, i64) {
        let first_ms = i64::from(self.time_s) * 1000;
        (first_ms, first_ms + 999)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_be_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// A query with the physical offsets that were found so far.
#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) hash: u32,
    pub(crate) times_ms: RangeInclusive<i64>,
    pub(crate) max: usize,
    pub(crate) found: Vec<u64>,
}

impl Search {
    pub(crate) fn is_done(&self) -> bool {
        self.found.len() >= self.max
    }

    /// True if the query's time range overlaps the range from `first_ms` to `last_ms`.
    pub(crate) fn overlaps(&self, first_ms: i64, last_ms: i64) -> bool {
        *self.times_ms.start() <= last_ms && first_ms <= *self.times_ms.end()
    }

    fn collect_if_matching(&mut self, entry: &Entry) {
        let (first_ms, last_ms) = entry.times_ms();
        // If a message has the same key twice, its entries are next to each other.
        let repeated = self.found.last() == Some(&entry.physical);
        if entry.hash == self.hash && self.overlaps(first_ms, last_ms) && !repeated {
            self.found.push(entry.physical);
        }
    }

    /// Follows the chain of a slot from entry `number` to older ones, and collects the matches. The entries are read from the
    /// file, so none of them may still be buffered.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if an entry of the chain is corrupt, belongs to another slot, or is not older than the one before.
    pub(crate) fn follow_chain(
        &mut self,
        file: &dyn DiskFile,
        shape: IndexShape,
        format: Format,
        mut number: u32,
    ) -> Result<(), StoreError> {
        let mut bound = shape.entries;
        while number != 0 && !self.is_done() {
            let is_of_slot = |entry: &Entry| shape.slot_of(entry.hash) == shape.slot_of(self.hash);
            let entry = match number < bound {
                true => read_entry(file, shape, format, number)?.filter(is_of_slot),
                false => None,
            };
            let Some(entry) = entry else {
                let what = format!("entry {number}, before entry {bound}, does not belong to the same slot");
                return Err(corrupt(file, shape.entry_position(number), 0, what));
            };
            self.collect_if_matching(&entry);
            bound = number;
            number = entry.previous;
        }
        Ok(())
    }

    /// Searches a full file.
    pub(crate) fn search_full_file(
        &mut self,
        file: &dyn DiskFile,
        shape: IndexShape,
        format: Format,
    ) -> Result<(), StoreError> {
        let position = (HEADER_SIZE + shape.slot_of(self.hash) as usize * SLOT_SIZE) as u64;
        let mut slot = [0; SLOT_SIZE];
        file.read_at(position, &mut slot).map_err(StoreError::io_at("read", file.path(), position))?;
        match format.decode_slot(slot) {
            Some(number) => self.follow_chain(file, shape, format, number),
            None => Err(corrupt(file, position, 0, "a slot has the wrong checksum".to_owned())),
        }
    }
}

/// Counts the entries at the end of a full file that belong to the message at a physical offset.
pub(crate) fn count_last_keys(
    file: Arc<dyn DiskFile>,
    shape: IndexShape,
    format: Format,
    physical: u64,
) -> usize {
    let is_of_it = |number: &u32| {
        let entry = read_entry(&*file, shape, format, *number);
        entry.is_ok_and(|entry| entry.is_some_and(|entry| entry.physical == physical))
    };
    (1..shape.entries).rev().take_while(is_of_it).count()
}

/// A file whose entries below `next` are written, but not durable yet.
#[derive(Debug)]
pub(crate) struct UnsyncedEntries {
    pub(crate) file: Arc<dyn DiskFile>,
    next: u32,
}

/// The file that new entries are added to.
#[derive(Debug)]
pub(crate) struct WritableIndex {
    file: Arc<dyn DiskFile>,
    shape: IndexShape,
    format: Format,
    header: Header,
    slots: Box<[u32]>,
    /// Encoded entries `[written, header.next)`, which are not in the file yet.
    pending: Vec<u8>,
    written: u32,
    /// The value of `header.next` at the last sync.
    synced: u32,
    /// True if some entries are corrupt or unreadable. Their keys cannot be found until the file is repaired.
    is_corrupt: bool,
}

impl WritableIndex {
    /// Creates an empty index in a new, zero-filled file. `physical` is the physical offset of its first message.
    pub(crate) fn new(file: Arc<dyn DiskFile>, shape: IndexShape, physical: u64) -> Self {
        Self::with_format(file, shape, physical, Format::new(shape, physical))
    }

    /// Creates an index without entries.
    fn with_format(file: Arc<dyn DiskFile>, shape: IndexShape, physical: u64, format: Format) -> Self {
        let header = Header {
            first_time_ms: i64::MAX,
            last_time_ms: i64::MIN,
            first_physical: physical,
            last_physical: physical,
            slots: shape.slots,
            next: 1,
        };
        let (pending, slots) = (Vec::new(), vec![0; shape.slots as usize].into_boxed_slice());
        Self { file, shape, format, header, slots, pending, written: 1, synced: 1, is_corrupt: false }
    }

    /// Reads an existing file, rebuilds its slots, and removes the entries from `physical_limit` on durably. Everything below the
    /// limit has to have been flushed; later entries may be torn. `entries` is the number of entries below the limit, if the
    /// checkpoint has recorded it. If it is given, corrupt entries are skipped, and the file is marked for repair.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if entries below the limit are missing and `entries` is `None`. [`StoreError::Contradiction`] if
    /// the file was created with a different number of slots or entries. The disk returned an error.
    pub(crate) fn recover(
        file: Arc<dyn DiskFile>,
        shape: IndexShape,
        start: u64,
        physical_limit: u64,
        entries: Option<u32>,
    ) -> Result<Self, StoreError> {
        let format = Format::detect(&file, shape, start);
        let end = match (Header::read(&*file, shape, start), entries) {
            // The file appears to have another shape. That is an error, unless its length and the checksums of its first entries
            // fit `shape`: then only the header is corrupt.
            (Err(other @ StoreError::Contradiction { .. }), _)
                if format == Format::Plain || file.len() != shape.file_len() =>
            {
                return Err(other);
            }
            (_, Some(entries)) => entries + 1,
            // Every flush writes the header, so entries beyond the header's entry count were never flushed.
            (header, None) => header?.next,
        };
        let mut index = Self::with_format(file.clone(), shape, start, format);
        let mut found = EntryReader::new(file, shape, index.format);
        for number in 1..end {
            match found.get(number).filter(|entry| index.continues(entry, physical_limit)) {
                Some(entry) => index.link_entry(&entry),
                None if entries.is_some() => {
                    index.is_corrupt = true;
                    index.header.next += 1;
                }
                None => break,
            }
        }
        index.check_removed_entries(&mut found, end, physical_limit)?;
        (index.written, index.synced) = (index.header.next, index.header.next);
        index.clear_removed_entries()?;
        Ok(index)
    }

    /// True if `entry` is consistent as the file's next entry: its physical offset is in order and below `limit`, and it links to
    /// the newest entry of its slot.
    fn continues(&self, entry: &Entry, limit: u64) -> bool {
        let first = self.header.next == 1;
        (self.header.last_physical..limit).contains(&entry.physical)
            && (!first || entry.physical == self.header.first_physical)
            // After a corrupt entry, the previous entry of the slot is unknown.
            && (self.is_corrupt || entry.previous == self.slots[self.shape.slot_of(entry.hash) as usize])
    }

    /// Checks the entries that recovery is about to discard, from `header.next` up to `end`. Returns an error if one of them may
    /// belong to a message below `limit`. Entries that span two sectors are ignored, because they may be torn writes of entries
    /// beyond the limit.
    fn check_removed_entries(&self, found: &mut EntryReader, end: u32, limit: u64) -> Result<(), StoreError> {
        for number in self.header.next..end {
            let position = self.shape.entry_position(number);
            let is_in_one_sector =
                position / SECTOR as u64 == (position + ENTRY_SIZE as u64 - 1) / SECTOR as u64;
            let is_empty = found.bytes(number) == Some([0; ENTRY_SIZE]);
            let entry = found.get(number);
            let is_below = entry.as_ref().is_none_or(|entry| entry.physical < limit) && !is_empty;
            if self.header.next == 1 || (is_in_one_sector && is_below) {
                let what = format!(
                    "{entry:?}, number {number}, does not follow the {} before it; remove the index to have it rebuilt",
                    self.header.next - 1
                );
                return Err(corrupt(&*self.file, position, 0, what));
            }
        }
        Ok(())
    }

    /// Overwrites the unused entries with zeros, and writes a header that excludes them.
    fn clear_removed_entries(&mut self) -> Result<(), StoreError> {
        static ZEROS: [u8; PENDING_BYTES_MAX] = [0; PENDING_BYTES_MAX];
        let mut from = self.shape.entry_position(self.header.next);
        // If the disk cannot read the rest of the file, all of it is overwritten.
        let end = data_end(&*self.file, from).unwrap_or(Some(self.file.len()));
        let mut header = [0; HEADER_SIZE];
        let is_read = self.file.read_at(0, &mut header).is_ok();
        if end.is_none() && is_read && header == self.header.encode(self.format) {
            return Ok(());
        }
        while let Some(left) = end.and_then(|end| end.checked_sub(from)).filter(|left| *left > 0) {
            let zeros = &ZEROS[..left.min(ZEROS.len() as u64) as usize];
            self.file.write_at(from, zeros).map_err(StoreError::io("write", self.file.path()))?;
            from += zeros.len() as u64;
        }
        self.write_header()?;
        self.file.sync().map_err(StoreError::io("sync", self.file.path()))
    }

    /// True if entries are corrupt, so that some keys are not found.
    pub(crate) fn is_corrupt(&self) -> bool {
        self.is_corrupt
    }

    /// Marks the file as corrupt, so that it is repaired before the next search.
    pub(crate) fn mark_corrupt(&mut self) {
        self.is_corrupt = true;
    }

    pub(crate) fn writes_to(&self, file: &Arc<dyn DiskFile>) -> bool {
        Arc::ptr_eq(&self.file, file)
    }

    pub(crate) fn format(&self) -> Format {
        self.format
    }

    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    pub(crate) fn is_full(&self) -> bool {
        self.header.is_full(self.shape)
    }

    /// Adds an entry. The file must not be full, and `physical` must not be below that of the previous entry.
    pub(crate) fn put(&mut self, hash: u32, physical: u64, time_ms: i64) -> Result<(), StoreError> {
        let entry = Entry::new(hash, physical, time_ms, self.slots[self.shape.slot_of(hash) as usize]);
        self.pending.extend_from_slice(&self.format.encode(self.header.next, &entry));
        self.link_entry(&entry);
        if self.pending.len() / PENDING_BYTES_MAX == (self.pending.len() - ENTRY_SIZE) / PENDING_BYTES_MAX {
            return Ok(());
        }
        match self.write_pending() {
            // The entries stay in memory, where queries find them. The next attempt follows after as many new ones.
            Err(error) if error.is_disk_full() => Ok(()),
            written => written,
        }
    }

    /// Makes `entry` the newest one of its slot and of the file.
    fn link_entry(&mut self, entry: &Entry) {
        let (first_ms, last_ms) = entry.times_ms();
        self.slots[self.shape.slot_of(entry.hash) as usize] = self.header.next;
        self.header.next += 1;
        self.header.last_physical = entry.physical;
        self.header.first_time_ms = self.header.first_time_ms.min(first_ms);
        self.header.last_time_ms = self.header.last_time_ms.max(last_ms);
    }

    fn write_pending(&mut self) -> Result<(), StoreError> {
        let position = self.shape.entry_position(self.written);
        self.file.write_at(position, &self.pending).map_err(StoreError::io("write", self.file.path()))?;
        self.pending.clear();
        self.written = self.header.next;
        Ok(())
    }

    fn write_header(&self) -> Result<(), StoreError> {
        self.file
            .write_at(0, &self.header.encode(self.format))
            .map_err(StoreError::io("write", self.file.path()))
    }

    /// Writes the buffered entries and the header, but not the slots. Returns `None` if nothing has changed since the last sync.
    /// Otherwise the caller syncs the returned file and then calls [`mark_synced`](Self::mark_synced).
    pub(crate) fn write_out(&mut self) -> Result<Option<UnsyncedEntries>, StoreError> {
        if self.synced == self.header.next {
            return Ok(None);
        }
        self.write_pending()?;
        self.write_header()?;
        Ok(Some(UnsyncedEntries { file: Arc::clone(&self.file), next: self.header.next }))
    }

    /// Remembers that `done` is durable, if it belongs to this file.
    pub(crate) fn mark_synced(&mut self, done: &UnsyncedEntries) {
        if Arc::ptr_eq(&self.file, &done.file) {
            self.synced = done.next;
        }
    }

    /// Writes everything, including the slots, and returns the file to be synced.
    pub(crate) fn seal(mut self) -> Result<Arc<dyn DiskFile>, StoreError> {
        let mut slots: Vec<u8> =
            self.slots.iter().flat_map(|number| self.format.encode_slot(*number)).collect();
        if self.format != Format::Plain {
            // The checksum is in the place of entry 0, directly after the slots.
            slots.extend(crc32c::crc32c(&self.header.encode(self.format)).to_be_bytes());
        }
        self.file.write_at(HEADER_SIZE as u64, &slots).map_err(StoreError::io("write", self.file.path()))?;
        self.write_pending()?;
        self.write_header()?;
        Ok(self.file)
    }

    /// Searches the buffered entries. Returns the file and the entry number at which to continue with [`Search::follow_chain`],
    /// which the caller can do after unlocking this index.
    pub(crate) fn begin_search(&self, search: &mut Search) -> (Arc<dyn DiskFile>, u32) {
        let mut number = self.slots[self.shape.slot_of(search.hash) as usize];
        while number >= self.written
            && !search.is_done()
            && let Some(bytes) = self.pending.as_chunks().0.get((number - self.written) as usize)
            && let Some(entry) = self.format.decode(number, *bytes)
        {
            search.collect_if_matching(&entry);
            number = entry.previous;
        }
        (Arc::clone(&self.file), number)
    }
}

fn contradiction_error(path: &Path, what: &'static str, found: u64, wanted: u64) -> StoreError {
    StoreError::Contradiction {
        path: path.to_owned(),
        what,
        found: found.to_string(),
        wanted: wanted.to_string(),
    }
}

/// Returns the error for corrupt data at the byte `position` of `file`.
fn corrupt(file: &dyn DiskFile, position: u64, physical_offset: u64, what: String) -> StoreError {
    StoreError::Corrupt { path: file.path().to_owned(), position, physical_offset, what }
}
