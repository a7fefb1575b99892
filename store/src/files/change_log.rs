//! An append-only row of small records, which are found by their positions. New records stay in memory until
//! the next flush, so an append never touches the disk.
//!
//! A record is its length (2 bytes, little-endian), its CRC-32C (4 bytes) and its content. None spans two
//! files: zeros fill the gap. The first record of each file is its *stamp*, the physical offset in the log at
//! which it was begun. So no other record has the position 0.

use std::collections::VecDeque;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::mapped_file_queue::MappedFileQueue;
use super::open_files::OpenFiles;
use super::space_need::SpaceNeed;
use crate::error::{StoreError, UnreadableReason};

const HEADER_BYTES: usize = 6;
/// No record is longer than this, with its header.
const RECORD_BYTES_MAX: usize = 768;

#[derive(Debug)]
pub(crate) struct ChangeLog {
    files: MappedFileQueue,
    tail: RwLock<Tail>,
    /// Only one thread at a time changes the files.
    writing: Mutex<()>,
}

#[derive(Debug, Default)]
struct Tail {
    /// The unwritten bytes with their positions. A piece belongs to one file, and a flush shares it.
    pieces: VecDeque<(u64, Arc<Vec<u8>>)>,
    end: u64,
}

impl Tail {
    fn start(&self) -> u64 {
        self.pieces.front().map_or(self.end, |(start, _)| *start)
    }

    fn write(&mut self, parts: &[&[u8]], file_len: u64) {
        let is_in_file = !self.end.is_multiple_of(file_len);
        match self.pieces.back_mut().and_then(|(_, piece)| Arc::get_mut(piece)).filter(|_| is_in_file) {
            Some(piece) => parts.iter().for_each(|part| piece.extend_from_slice(part)),
            None => self.pieces.push_back((self.end, Arc::new(parts.concat()))),
        }
        self.end += parts.iter().map(|part| part.len() as u64).sum::<u64>();
    }

    fn write_record(&mut self, content: &[u8], file_len: u64) {
        let len = (content.len() as u16).to_le_bytes();
        self.write(&[&len, &checksum(self.end, content), content], file_len);
    }
}

/// The position counts too, so that a misplaced record is not taken for another.
fn checksum(position: u64, content: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(position as u32, content).to_le_bytes()
}

/// Returns the content of the record with which `bytes` begin, if it is intact.
fn content_of(position: u64, bytes: &[u8]) -> Option<&[u8]> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (recorded, rest) = rest.split_first_chunk()?;
    let content = rest.get(..u16::from_le_bytes(*len).into())?;
    (!content.is_empty() && *recorded == checksum(position, content)).then_some(content)
}

impl ChangeLog {
    /// Creates an empty change log without looking at `dir`.
    pub(crate) fn new(files: Arc<OpenFiles>, dir: &Path, file_len: u64) -> Self {
        Self {
            files: MappedFileQueue::new(files, dir, file_len),
            tail: RwLock::default(),
            writing: Mutex::default(),
        }
    }

    /// Opens a change log whose files have to cover `range`. Later bytes will be overwritten.
    pub(crate) fn open(
        files: Arc<OpenFiles>,
        dir: &Path,
        file_len: u64,
        range: Range<u64>,
    ) -> Result<Self, StoreError> {
        let files = MappedFileQueue::open(files, dir, file_len)?;
        files.remove_from(range.end)?;
        let tail = RwLock::new(Tail { end: range.end, ..Tail::default() });
        let change_log = Self { files, tail, writing: Mutex::default() };
        let found = change_log.files.range().unwrap_or_default();
        if found.start > range.start || found.end < range.end {
            return Err(StoreError::Illegal(format!("{} has {found:?} of {range:?}", dir.display())));
        }
        Ok(change_log)
    }

    pub(crate) fn end(&self) -> u64 {
        self.tail.read().end
    }

    /// Returns the position after `end` at which a record can begin.
    fn next_position(&self, end: u64) -> u64 {
        let file_end = end.next_multiple_of(self.files.file_len());
        if file_end - end < RECORD_BYTES_MAX as u64 { file_end } else { end }
    }

    /// Appends a record, and returns its position. Earlier records are about nothing after `physical_offset`.
    pub(crate) fn append(&self, content: &[u8], physical_offset: u64) -> Result<u64, StoreError> {
        if HEADER_BYTES + content.len() > RECORD_BYTES_MAX {
            return Err(StoreError::Illegal(format!("a record of a change log has {} bytes", content.len())));
        }
        let file_len = self.files.file_len();
        let mut tail = self.tail.write();
        let gap = (self.next_position(tail.end) - tail.end) as usize;
        if gap > 0 {
            tail.write(&[&[0; RECORD_BYTES_MAX][..gap]], file_len);
        }
        if tail.end.is_multiple_of(file_len) {
            tail.write_record(&physical_offset.to_le_bytes(), file_len);
        }
        let position = tail.end;
        tail.write_record(content, file_len);
        Ok(position)
    }

    /// Decodes the record at a position; `None` if its file has been [dropped](Self::drop_below).
    pub(crate) fn read<T>(
        &self,
        position: u64,
        may_block: bool,
        decode: impl FnOnce(&[u8]) -> Option<T>,
    ) -> Result<Option<T>, UnreadableReason> {
        let decode = |bytes: &[u8]| match content_of(position, bytes).and_then(decode) {
            None => Err(self.corrupt(position).into()),
            decoded => Ok(decoded),
        };
        let tail = self.tail.read();
        if let Some((start, piece)) = tail.pieces.iter().rfind(|(start, _)| *start <= position) {
            return decode(piece.get((position - start) as usize..).unwrap_or_default());
        }
        let written = tail.start();
        drop(tail);
        let len = written.saturating_sub(position).min(RECORD_BYTES_MAX as u64);
        if !may_block && self.files.bytes_in_memory(position, len) < len {
            return Err(UnreadableReason::NotInMemory);
        }
        let bytes = &mut [0; RECORD_BYTES_MAX][..len as usize];
        if self.read_bytes(position, bytes)? { decode(bytes) } else { Ok(None) }
    }

    /// Returns false if there is no such file.
    fn read_bytes(&self, position: u64, bytes: &mut [u8]) -> Result<bool, StoreError> {
        let Some(found) = self.files.file_at(position)? else { return Ok(false) };
        let read = found.file.read_at(position - found.start, bytes);
        match read.map_err(StoreError::io("read", found.file.path())) {
            Err(error) if error.is_lost_data() => Err(self.corrupt(position)),
            read => read.map(|()| true),
        }
    }

    /// Passes the written records of a range to `apply`, which returns `None` if it cannot decode one.
    pub(crate) fn replay(
        &self,
        range: Range<u64>,
        mut apply: impl FnMut(u64, &[u8]) -> Option<()>,
    ) -> Result<(), StoreError> {
        let file_len = self.files.file_len();
        let mut position = self.next_position(range.start);
        while position < range.end {
            let part = position..(position + 1).next_multiple_of(file_len).min(range.end);
            let mut bytes = vec![0; (part.end - part.start) as usize];
            // A missing file leaves zeros, which are no record.
            self.read_bytes(position, &mut bytes)?;
            while position < part.end {
                let is_stamp = position.is_multiple_of(file_len);
                let content = content_of(position, &bytes[(position - part.start) as usize..])
                    .filter(|content| is_stamp || apply(position, content).is_some())
                    .ok_or_else(|| self.corrupt(position))?;
                position = self.next_position(position + (HEADER_BYTES + content.len()) as u64);
            }
        }
        Ok(())
    }

    fn corrupt(&self, position: u64) -> StoreError {
        let (path, position) = self.files.path_at(position);
        StoreError::Corrupt {
            path,
            position,
            physical_offset: 0,
            what: "there is no intact record at this position".into(),
        }
    }

    /// Flushes if more than `bytes` are in memory. They stay there while the disk is full.
    pub(crate) fn flush_above(&self, bytes: u64) -> Result<(), StoreError> {
        let start = self.tail.read().start();
        if self.end() - start <= bytes {
            return Ok(());
        }
        match self.flush() {
            Err(error) if error.is_disk_full() => Ok(()),
            flushed => flushed,
        }
    }

    /// Makes all records durable.
    pub(crate) fn flush(&self) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let pieces = self.tail.read().pieces.clone();
        for (position, piece) in pieces {
            let found = self.files.file_at(position)?.map_or_else(|| self.files.push(position), Ok)?;
            let written = found.file.write_at(position - found.start, &piece);
            written.map_err(StoreError::io("write", found.file.path()))?;
            found.file.sync().map_err(StoreError::io("sync", found.file.path()))?;
            self.tail.write().pieces.pop_front();
        }
        Ok(())
    }

    pub(crate) fn unwritten(&self) -> SpaceNeed {
        let tail = self.tail.read();
        SpaceNeed::of_append(tail.start()..tail.end, self.files.file_len(), 1)
    }

    /// Returns the stamp of the file that begins at `start`, unless it is unreadable.
    fn stamp_at(&self, start: u64) -> Option<u64> {
        self.read(start, true, |content| content.try_into().ok().map(u64::from_le_bytes)).ok()?
    }

    /// Returns the start of the last file up to `needed_from` that was begun below `physical_offset`.
    pub(crate) fn file_before(&self, physical_offset: u64, needed_from: u64) -> u64 {
        let starts = self.files.file_starts().into_iter().take_while(|start| *start <= needed_from);
        let stamps = starts.filter_map(|start| Some((start, self.stamp_at(start)?)));
        stamps.take_while(|(_, stamp)| *stamp < physical_offset).last().map_or(0, |(start, _)| start)
    }

    pub(crate) fn drop_below(&self, position: u64) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        self.files.remove_below(position)
    }
}
