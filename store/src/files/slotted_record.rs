//! A file with one small record that is replaced often, and survives a crash during the replacement.
//!
//! The file has four slots of 4,096 bytes, and the newest intact slot holds the current record. The first two slots are written
//! alternately, and each is synced before the other is overwritten. So one of them is intact even if a crash tears a write. The
//! other two slots are written alternately without a sync: their records survive the end of the process, but not a power loss.
//! Each slot holds:
//!
//! | at | size | field (little-endian) |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of the following bytes, the record included |
//! | 4 | 4 | length of the record |
//! | 8 | 8 | sequence number of the write, from 1 |
//! | 16 | | the record |
//! | 2,048 | | a second copy of all of this |
//!
//! If the disk corrupts a byte, only one of the two copies is lost, so the newest record can still be read. Older releases write
//! one copy, leave zeros in the place of the second, and read only the first.
//!
//! If a synced slot has no intact copy, either a crash tore its write or the disk corrupted a durable record. These cases cannot
//! be told apart, so [`OpenedRecord::is_complete`] is then false, to warn that a newer record may have been lost.

use std::path::Path;
use std::sync::Arc;

use raftmq_world::{Disk, DiskFile};

use crate::error::StoreError;
use crate::files::directory::corrupt_file;

/// The size of a slot in bytes: one page. Kernels and disks write in units no larger than this, so a torn write damages only one
/// slot.
const SLOT_BYTES: usize = 4096;
/// The position of the second copy in its slot. No sector holds parts of both copies.
const SECOND_COPY_AT: usize = SLOT_BYTES / 2;
const HEADER_BYTES: usize = 16;
/// A record has at most this many bytes.
const RECORD_BYTES_MAX: usize = 256;
/// The first two slots are synced after every write.
const SYNCED_SLOTS: u64 = 2;
/// The last two slots are never synced.
const UNSYNCED_SLOTS: u64 = 2;
const SLOTS: u64 = SYNCED_SLOTS + UNSYNCED_SLOTS;
const FILE_BYTES: u64 = SLOTS * SLOT_BYTES as u64;

/// The open file, with the position of the next write.
#[derive(Debug)]
pub struct SlottedRecord {
    file: Arc<dyn DiskFile>,
    sequence: u64,
    /// The synced slot that is written next: the older one, or the torn one.
    next_synced: u64,
}

/// An existing file with the record that was read from it.
#[derive(Debug)]
pub struct OpenedRecord {
    /// The file, ready for the next write.
    pub file: SlottedRecord,
    /// The newest intact record, which is durable.
    pub record: Vec<u8>,
    /// True if `record` is known to be up to date. False if a synced slot is unreadable, so that a newer durable record may be
    /// lost.
    pub is_complete: bool,
}

impl SlottedRecord {
    /// Opens the file and reads its record. Returns `None` if there is no such file.
    ///
    /// The record is made durable first. After a failed sync the kernel may hold pages that differ from the disk but count as
    /// written, and a second sync would skip them. So each slot is written again, with its own bytes, which makes a crash during
    /// the rewrite harmless.
    ///
    /// # Errors
    /// The file has no intact record, or the disk returns an error.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Option<OpenedRecord>, StoreError> {
        let Some(mut content) = disk.read(path).map_err(StoreError::io("read", path))? else {
            return Ok(None);
        };
        let Some((record, is_complete)) = Self::newest_record_in(&content) else {
            return Err(corrupt_file(path, "no slot has the right checksum, so the file's record is lost"));
        };
        if content.len() as u64 != FILE_BYTES {
            content.resize(FILE_BYTES as usize, 0);
            disk.replace(path, &content).map_err(StoreError::io("write", path))?;
        }
        let file = disk.open(path).map_err(StoreError::io("open", path))?;
        let (mut sequence, mut synced) = (0, [0; SYNCED_SLOTS as usize]);
        for slot in 0..SLOTS {
            let Some((written, record)) = read_slot(&content, slot) else { continue };
            write(&*file, slot, written, &record)?;
            sequence = written.max(sequence);
            if let Some(synced) = synced.get_mut(slot as usize) {
                *synced = written;
            }
        }
        file.sync().map_err(StoreError::io("sync", path))?;
        let next_synced = (0..SYNCED_SLOTS).min_by_key(|slot| synced[*slot as usize]).unwrap_or_default();
        Ok(Some(OpenedRecord { file: Self { file, sequence, next_synced }, record, is_complete }))
    }

    /// Returns the newest intact record in `content`, the bytes of the whole file, with the value for
    /// [`OpenedRecord::is_complete`].
    pub fn newest_record_in(content: &[u8]) -> Option<(Vec<u8>, bool)> {
        let slots: Vec<_> = (0..SLOTS).map(|slot| read_slot(content, slot)).collect();
        let (sequence, record) = slots.iter().flatten().max_by_key(|(sequence, _)| *sequence)?;
        let synced = content.get(..SYNCED_SLOTS as usize * SLOT_BYTES);
        // If only one record was ever written, the second slot is still all zeros, which is not a loss.
        let is_blank = |slot: &[u8]| *sequence == 1 && slot.iter().all(|byte| *byte == 0);
        let is_known = |(slot, found): (&[u8], &Option<_>)| found.is_some() || is_blank(slot);
        let is_complete = synced.is_some_and(|synced| synced.chunks(SLOT_BYTES).zip(&slots).all(is_known));
        Some((record.clone(), is_complete))
    }

    /// Creates the file with its first record, atomically and durably. An existing file is replaced.
    ///
    /// # Errors
    /// The disk returns an error.
    pub fn create(disk: &dyn Disk, path: &Path, record: &[u8]) -> Result<Self, StoreError> {
        let mut content = encode_slot(1, record);
        content.resize(FILE_BYTES as usize, 0);
        disk.replace(path, &content).map_err(StoreError::io("create", path))?;
        let file = disk.open(path).map_err(StoreError::io("open", path))?;
        Ok(Self { file, sequence: 1, next_synced: 1 })
    }

    /// Replaces the record durably.
    ///
    /// # Errors
    /// The disk returns an error. The file then holds the old or the new record.
    pub fn write(&mut self, record: &[u8]) -> Result<(), StoreError> {
        self.write_slot(self.next_synced, record)?;
        self.file.sync().map_err(StoreError::io("sync", self.file.path()))?;
        self.next_synced = (self.next_synced + 1) % SYNCED_SLOTS;
        Ok(())
    }

    /// Replaces the record without a sync. A power loss can revert the file to the last record that was synced.
    ///
    /// # Errors
    /// The disk returns an error.
    pub fn write_unsynced(&mut self, record: &[u8]) -> Result<(), StoreError> {
        self.write_slot(SYNCED_SLOTS + self.sequence % UNSYNCED_SLOTS, record)
    }

    fn write_slot(&mut self, slot: u64, record: &[u8]) -> Result<(), StoreError> {
        self.sequence += 1;
        write(&*self.file, slot, self.sequence, record)
    }
}

fn write(file: &dyn DiskFile, slot: u64, sequence: u64, record: &[u8]) -> Result<(), StoreError> {
    let written = file.write_at(slot * SLOT_BYTES as u64, &encode_slot(sequence, record));
    written.map_err(StoreError::io("write", file.path()))
}

/// Returns the bytes of a slot, with both copies of the record.
fn encode_slot(sequence: u64, record: &[u8]) -> Vec<u8> {
    assert!(record.len() <= RECORD_BYTES_MAX, "a record of {} bytes", record.len());
    let mut slot = Vec::with_capacity(SLOT_BYTES);
    slot.extend_from_slice(&[0; 4]);
    slot.extend_from_slice(&(record.len() as u32).to_le_bytes());
    slot.extend_from_slice(&sequence.to_le_bytes());
    slot.extend_from_slice(record);
    let checksum = crc32c::crc32c(&slot[4..]);
    slot[..4].copy_from_slice(&checksum.to_le_bytes());
    let copy = 0..slot.len();
    slot.resize(SECOND_COPY_AT, 0);
    slot.extend_from_within(copy);
    slot
}

/// Returns the sequence number and the record of a slot, from the newer of its intact copies.
fn read_slot(content: &[u8], slot: u64) -> Option<(u64, Vec<u8>)> {
    let slot = content.get(slot as usize * SLOT_BYTES..)?;
    let slot = &slot[..slot.len().min(SLOT_BYTES)];
    let (first, second) = slot.split_at(slot.len().min(SECOND_COPY_AT));
    [first, second].into_iter().filter_map(read_copy).max_by_key(|(sequence, _)| *sequence)
}

/// Decodes one copy of the record into its sequence number and content. Returns `None` if it is unwritten or corrupt.
fn read_copy(bytes: &[u8]) -> Option<(u64, Vec<u8>)> {
    let (checksum, checked) = bytes.split_first_chunk::<4>()?;
    let (len, rest) = checked.split_first_chunk::<4>()?;
    let (sequence, rest) = rest.split_first_chunk::<8>()?;
    let (len, sequence) = (u32::from_le_bytes(*len) as usize, u64::from_le_bytes(*sequence));
    if len > RECORD_BYTES_MAX || sequence == 0 {
        return None;
    }
    let record = rest.get(..len)?;
    let is_intact = crc32c::crc32c(&checked[..HEADER_BYTES - 4 + len]) == u32::from_le_bytes(*checksum);
    is_intact.then(|| (sequence, record.to_vec()))
}

#[cfg(test)]
mod tests {
    use raftmq_world::OsDisk;

    use super::*;

    /// Changes a byte in both copies of a slot's record.
    fn corrupt_slot(path: &Path, slot: u64) {
        let file = OsDisk.open(path).unwrap();
        for copy in [0, SECOND_COPY_AT] {
            file.write_at((slot as usize * SLOT_BYTES + copy + HEADER_BYTES + 1) as u64, &[0xff]).unwrap();
        }
    }

    fn open(path: &Path) -> OpenedRecord {
        SlottedRecord::open(&OsDisk, path).unwrap().unwrap()
    }

    #[test]
    fn newest_intact_record_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        assert!(SlottedRecord::open(&OsDisk, &path).unwrap().is_none());
        let mut slots = SlottedRecord::create(&OsDisk, &path, b"first").unwrap();
        assert_eq!(open(&path).record, b"first");
        slots.write(b"second, and longer").unwrap();
        slots.write_unsynced(b"third").unwrap();
        slots.write_unsynced(b"fourth").unwrap();
        assert_eq!(open(&path).record, b"fourth");
        let content = std::fs::read(&path).unwrap();
        let slot_with = |record: &[u8]| {
            (0..4).find(|slot| read_slot(&content, *slot).is_some_and(|(_, held)| held == record)).unwrap()
        };
        for (torn, left) in [
            (&b"fourth"[..], &b"third"[..]),
            (b"third", b"second, and longer"),
            (b"second, and longer", b"first"),
        ] {
            corrupt_slot(&path, slot_with(torn));
            assert_eq!(open(&path).record, left);
        }
        corrupt_slot(&path, slot_with(b"first"));
        let error = SlottedRecord::open(&OsDisk, &path).unwrap_err().to_string();
        assert!(error.contains("right checksum"), "{error}");
    }

    /// Each round corrupts both unsynced slots and then the synced slot written last, as if that write was torn. The other synced
    /// slot must still hold the previous record.
    #[test]
    fn one_synced_slot_is_intact_at_any_time() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        drop(SlottedRecord::create(&OsDisk, &path, b"round 0").unwrap());
        for round in 1..6 {
            let OpenedRecord { file: mut slots, record: before, .. } = open(&path);
            let (being_written, record) = (slots.next_synced, format!("round {round}").into_bytes());
            slots.write(&record).unwrap();
            slots.write_unsynced(b"noted").unwrap();
            [2, 3].into_iter().for_each(|slot| corrupt_slot(&path, slot));
            assert_eq!(open(&path).record, record);
            corrupt_slot(&path, being_written);
            // The torn slot is written next.
            let OpenedRecord { file: mut slots, record: left, is_complete } = open(&path);
            assert_eq!((left, slots.next_synced, is_complete), (before, being_written, false));
            slots.write(&record).unwrap();
            assert!(open(&path).is_complete);
        }
    }

    #[test]
    fn changed_byte_loses_no_record() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        let mut slots = SlottedRecord::create(&OsDisk, &path, b"first").unwrap();
        assert!(open(&path).is_complete);
        slots.write(b"second").unwrap();
        let intact = std::fs::read(&path).unwrap();
        for at in 0..SYNCED_SLOTS as usize * SLOT_BYTES {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            assert_eq!(
                SlottedRecord::newest_record_in(&changed),
                Some((b"second".to_vec(), true)),
                "byte {at}"
            );
            // Opening the file restores the corrupt copy.
            if at % SECOND_COPY_AT == HEADER_BYTES {
                std::fs::write(&path, &changed).unwrap();
                assert!(open(&path).is_complete);
                assert!(std::fs::read(&path).unwrap() == intact, "byte {at}");
            }
        }
    }

    #[test]
    fn truncated_file_reports_possible_loss() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        let mut slots = SlottedRecord::create(&OsDisk, &path, b"first").unwrap();
        slots.write(b"second").unwrap();
        let intact = std::fs::read(&path).unwrap();
        for (len, left, is_certain) in [(4096, &b"first"[..], false), (8192, b"second", true)] {
            std::fs::write(&path, &intact[..len]).unwrap();
            let OpenedRecord { record, is_complete, .. } = open(&path);
            assert_eq!((&record[..], is_complete), (left, is_certain), "{len} bytes");
            assert_eq!(std::fs::metadata(&path).unwrap().len(), FILE_BYTES);
        }
    }

    /// Older releases write a single copy.
    #[test]
    fn slots_with_one_copy_are_read_and_get_the_second() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        let mut slots = SlottedRecord::create(&OsDisk, &path, b"first").unwrap();
        slots.write(b"second").unwrap();
        let intact = std::fs::read(&path).unwrap();
        let mut single = intact.clone();
        (0..4).for_each(|slot| single[slot * SLOT_BYTES..][SECOND_COPY_AT..SLOT_BYTES].fill(0));
        std::fs::write(&path, &single).unwrap();
        let OpenedRecord { record, is_complete, .. } = open(&path);
        assert_eq!((&record[..], is_complete), (&b"second"[..], true));
        assert_eq!(std::fs::read(&path).unwrap(), intact);
        // With a single copy, one flipped bit in the second slot loses the newest record.
        single[SLOT_BYTES + HEADER_BYTES] ^= 1;
        std::fs::write(&path, &single).unwrap();
        let OpenedRecord { record, is_complete, .. } = open(&path);
        assert_eq!((&record[..], is_complete), (&b"first"[..], false));
    }

    #[test]
    fn file_without_intact_record_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("slots");
        for content in [vec![0; FILE_BYTES as usize], vec![0; 5], Vec::new(), vec![0xff; FILE_BYTES as usize]]
        {
            std::fs::write(&path, content).unwrap();
            let error = SlottedRecord::open(&OsDisk, &path).unwrap_err();
            assert!(error.is_lost_data() && error.to_string().contains("checksum"), "{error}");
        }
    }
}
