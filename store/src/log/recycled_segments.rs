//! Recycled segments: the file of an expired segment is renamed and becomes the next segment.
//!
//! The file's blocks have been written before, so a sync has no block allocations to record and is faster. But they hold old
//! bytes, while recovery expects zeros past the log's end ([`crate::log::recovery`]). So the file is read ahead of the log's end,
//! one range (a *piece*) at a time, and the checksum of each sector is recorded. Recovery reads the bytes past the log's end
//! through [`RecycledSegments::mask_old_sectors`], which returns zeros for each sector that still has its old checksum. Reading a
//! piece also loads it into the page cache; otherwise the first small write to each page would wait for the disk.
//!
//! The checksums are in the file `reused` of the data directory. Segments and pieces are dropped from it once the log is durable
//! beyond them. All numbers are little-endian:
//!
//! | size | field |
//! |---|---|
//! | 4 | CRC-32C of the following bytes |
//! | 4 | number of segments |
//! | 8 each | physical offsets of the segments |
//! | | for each piece: its physical offset (8), its number of sectors (4), and the CRC-32C of each sector (4) |
//!
//! If this file is missing or corrupt, old bytes count as written by the log. Recovery may then mistake a torn write for a
//! corrupt frame, and request the frame from other members.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use raftmq_world::{Disk, DiskFile, FileLayer, Mutation};

use crate::error::StoreError;

/// Disks write at least this many bytes atomically.
pub(crate) const SECTOR: u64 = 512;
/// The name of the checksum file in the data directory.
const FILE_NAME: &str = "reused";
/// A recycled segment is read in chunks of this size to compute its checksums.
const READ_CHUNK_BYTES: u64 = 1 << 20;

/// The recycled segments of a log, with the checksums of their old bytes.
#[derive(Debug)]
pub(crate) struct RecycledSegments {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    /// The physical offsets of the recycled segments.
    segments: BTreeSet<u64>,
    /// The checksums of the old content of each piece's sectors, by the piece's physical offset.
    pieces: BTreeMap<u64, Arc<[u32]>>,
}

impl RecycledSegments {
    /// Reads the file `reused` of a data directory.
    pub(crate) fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join(FILE_NAME);
        let state = match disk.read(&path).map_err(StoreError::io("read", &path)) {
            Err(error) if error.is_lost_data() => Some(None),
            content => content?.map(|content| State::decode(content.into())),
        };
        if state == Some(None) {
            tracing::warn!(
                event = "corrupt-data",
                file = %path.display(),
                "the record of recycled segments is corrupt, so other members may be asked for intact frames"
            );
        }
        Ok(Self { disk, path, state: Mutex::new(state.flatten().unwrap_or_default()) })
    }

    /// Returns whether the segment that begins at this physical offset is recycled.
    pub(crate) fn contains(&self, segment: u64) -> bool {
        self.state.lock().segments.contains(&segment)
    }

    /// Records that a segment is recycled. Called before its file is renamed.
    pub(crate) fn add(&self, segment: u64) -> Result<(), StoreError> {
        self.update(|state| {
            state.segments.insert(segment);
        })
    }

    /// Records that a segment is not recycled. Called before a new file is created for it.
    pub(crate) fn remove(&self, segment: u64, segment_bytes: u64) -> Result<(), StoreError> {
        if !self.contains(segment) {
            return Ok(());
        }
        self.update(|state| {
            state.segments.remove(&segment);
            state.pieces.retain(|start, _| !(segment..segment + segment_bytes).contains(start));
        })
    }

    /// Records the checksums of `part`, a range of physical offsets that the log will reach next. It is in the segment `file`,
    /// which begins at `base`. Checksums below `durable`, the durable end of the log, are removed.
    pub(crate) fn record_checksums(
        &self,
        file: &dyn DiskFile,
        base: u64,
        part: Range<u64>,
        durable: u64,
    ) -> Result<(), StoreError> {
        let start = part.start.next_multiple_of(SECTOR);
        let (mut at, mut sums, mut bytes) = (start, Vec::new(), Vec::new());
        while at < part.end {
            bytes.resize(READ_CHUNK_BYTES.min(part.end - at) as usize, 0);
            let position = at - base;
            file.read_at(position, &mut bytes).map_err(StoreError::io_at("read", file.path(), position))?;
            sums.extend(bytes.chunks(SECTOR as usize).map(crc32c::crc32c));
            at += bytes.len() as u64;
        }
        let segment_bytes = file.len();
        self.update(|state| {
            state.segments.retain(|base| base + segment_bytes > durable);
            state.pieces.retain(|start, sums| start + sums.len() as u64 * SECTOR > durable);
            state.pieces.insert(start, sums.into());
        })
    }

    /// Applies `change` to the state, first in the file and then in memory.
    fn update(&self, change: impl FnOnce(&mut State)) -> Result<(), StoreError> {
        // The lock is not held while the file is written. That is safe, because only one thread at a time creates and allocates
        // segments.
        let mut state = self.state.lock().clone();
        change(&mut state);
        self.disk.replace(&self.path, &state.encode()).map_err(StoreError::io("write", &self.path))?;
        *self.state.lock() = state;
        Ok(())
    }

    /// Returns the length of the part of a segment whose checksums are recorded. The log has not been written beyond that part.
    pub(crate) fn recorded_bytes(&self, file: &dyn DiskFile, base: u64) -> u64 {
        let state = self.state.lock();
        let last = state.pieces.range(base..base + file.len()).next_back();
        last.map_or(0, |(start, sums)| start + sums.len() as u64 * SECTOR - base)
    }

    /// Wraps `file`, the segment that begins at `base`, so that sectors which the log has not overwritten read as zeros.
    pub(crate) fn mask_old_sectors(&self, file: &Arc<dyn DiskFile>, base: u64) -> Arc<dyn DiskFile> {
        let state = self.state.lock();
        let pieces = state.pieces.range(base..base + file.len());
        let pieces = pieces.map(|(start, sums)| (start - base, sums.clone())).collect();
        Arc::new(MaskedFile { file: file.clone(), pieces })
    }
}

impl State {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; 4];
        out.put_u32_le(self.segments.len() as u32);
        self.segments.iter().for_each(|segment| out.put_u64_le(*segment));
        for (start, sums) in &self.pieces {
            out.put_u64_le(*start);
            out.put_u32_le(sums.len() as u32);
            sums.iter().for_each(|sum| out.put_u32_le(*sum));
        }
        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Returns `None` if the bytes are corrupt.
    fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.try_get_u32_le().ok()? != crc32c::crc32c(&bytes) {
            return None;
        }
        let mut state = Self::default();
        for _ in 0..bytes.try_get_u32_le().ok()? {
            state.segments.insert(bytes.try_get_u64_le().ok()?);
        }
        while !bytes.is_empty() {
            let (start, count) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u32_le().ok()?);
            let mut sums = (bytes.len() / 4 >= count as usize).then(|| bytes.split_to(count as usize * 4))?;
            let sums = (0..count).map(|_| sums.get_u32_le()).collect();
            state.pieces.insert(start, sums);
        }
        Some(state)
    }
}

/// A recycled file, with zeros for all sectors that the log has not written.
#[derive(Debug)]
struct MaskedFile {
    file: Arc<dyn DiskFile>,
    /// Keyed by position in the file: the checksums of the old sectors.
    pieces: BTreeMap<u64, Arc<[u32]>>,
}

impl MaskedFile {
    /// Returns the checksum of a sector's old bytes. `None` means that none is recorded, because the log has not come near the
    /// sector.
    fn old_checksum(&self, position: u64) -> Option<u32> {
        let (start, sums) = self.pieces.range(..=position).next_back()?;
        sums.get(((position - start) / SECTOR) as usize).copied()
    }
}

impl FileLayer for MaskedFile {
    fn below(&self) -> &dyn DiskFile {
        &*self.file
    }

    fn read_at(&self, position: u64, bytes: &mut [u8]) -> io::Result<()> {
        let end = position + bytes.len() as u64;
        let start = position / SECTOR * SECTOR;
        let mut sectors = vec![0; (end.next_multiple_of(SECTOR).min(self.file.len()) - start) as usize];
        self.file.read_at(start, &mut sectors)?;
        for (at, sector) in (start..).step_by(SECTOR as usize).zip(sectors.chunks_mut(SECTOR as usize)) {
            let old_checksum = self.old_checksum(at);
            let is_old =
                |old_checksum| old_checksum == crc32c::crc32c(sector) || Mutation::ForgetWrites.is_on();
            if old_checksum.is_none_or(is_old) {
                sector.fill(0);
            }
        }
        bytes.copy_from_slice(&sectors[(position - start) as usize..][..bytes.len()]);
        Ok(())
    }

    fn next_data(&self, position: u64) -> io::Result<Option<Range<u64>>> {
        let end = self.pieces.last_key_value().map_or(0, |(start, sums)| start + sums.len() as u64 * SECTOR);
        Ok((position < end).then_some(position..end))
    }
}
