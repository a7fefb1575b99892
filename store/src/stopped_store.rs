//! Reads the data directory of a stopped member without recovering or changing anything.

use std::any::Any;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raftmq_world::{Disk, DiskFile};

use crate::dispatch::snapshot::SegmentSnapshot;
use crate::dispatch::snapshots;
use crate::error::StoreError;
use crate::files::directory::{self, Identity, corrupt_file};
use crate::files::mapped_file_queue::{offset_name, parse_offset};
use crate::log::watermarks::{EntryId, WATERMARKS_FILE, Watermarks, read_watermarks};
use crate::store::{LOG_DIR, check_segment_bytes};

/// A data directory that is locked for reading.
pub struct StoppedStore {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    identity: Identity,
    /// `None` if they are lost.
    watermarks: Option<Watermarks>,
    /// The physical offsets of the segment files and of the snapshots, in ascending order.
    segments: Vec<u64>,
    snapshots: Vec<u64>,
    /// The segment that was read last.
    open_segment: Option<(u64, Arc<dyn DiskFile>)>,
    _lock: Box<dyn Any + Send>,
}

impl StoppedStore {
    /// Locks a data directory.
    ///
    /// # Errors
    /// It is no data directory of this format, or another process has it open.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, StoreError> {
        let identity = Identity::read(&*disk, dir)?;
        check_segment_bytes(identity.segment_bytes)?;
        let lock = directory::lock(&*disk, dir)?;
        let offsets_in = |name: &str| {
            let paths = disk.list(&dir.join(name)).map_err(StoreError::io("list", &dir.join(name)))?;
            let offsets = paths.iter().filter_map(|path| parse_offset(path.file_name()?.to_str()?));
            let is_segment_start =
                |at: &u64| *at <= i64::MAX as u64 && at.is_multiple_of(identity.segment_bytes);
            Ok::<Vec<_>, StoreError>(offsets.filter(is_segment_start).collect())
        };
        let (segments, snapshots) = (offsets_in(LOG_DIR)?, offsets_in(snapshots::DIRECTORY)?);
        let watermarks = read_watermarks(&*disk, dir)?;
        Ok(Self {
            disk,
            dir: dir.to_owned(),
            identity,
            watermarks,
            segments,
            snapshots,
            open_segment: None,
            _lock: lock,
        })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The physical offset at which the log begins.
    pub fn start(&self) -> u64 {
        // Without a snapshot, the log cannot begin later than 0. Its first segments are then missing.
        match (self.segments.first(), self.snapshots.first()) {
            (Some(0), _) | (_, None) => 0,
            (_, Some(snapshot)) => *snapshot,
        }
    }

    /// The physical offset up to which the log is known to have been durable.
    pub fn durable_end(&self) -> u64 {
        self.watermarks.map_or(0, |watermarks| watermarks.flushed.tail.end).max(self.start())
    }

    /// The physical offset up to which there may be entries. It is [`Self::durable_end`] after a clean stop.
    pub fn possible_end(&self) -> u64 {
        let is_clean = self.watermarks.is_some_and(|watermarks| watermarks.clean);
        let files_end =
            self.segments.last().filter(|_| !is_clean).map(|last| last + self.identity.segment_bytes);
        self.durable_end().max(files_end.unwrap_or(0))
    }

    /// The last entry that is known to be committed.
    pub fn committed(&self) -> Option<EntryId> {
        self.watermarks?.committed
    }

    /// Returns the path of the segment that contains a physical offset, and the position in it.
    pub fn locate(&self, physical_offset: u64) -> (PathBuf, u64) {
        let position = physical_offset % self.identity.segment_bytes;
        (self.dir.join(LOG_DIR).join(offset_name(physical_offset - position)), position)
    }

    /// Reads up to `len_max` bytes of one segment without verifying them. Returns `None` if its file is missing or too short.
    ///
    /// # Errors
    /// The disk cannot read the bytes.
    pub fn read(&mut self, physical_offset: u64, len_max: u64) -> Result<Option<Vec<u8>>, StoreError> {
        let (path, position) = self.locate(physical_offset);
        let base = physical_offset - position;
        let file = match self.open_segment.take().filter(|(open, _)| *open == base) {
            Some((_, file)) => file,
            None => match self.disk.open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                opened => opened.map_err(StoreError::io("open", &path))?,
            },
        };
        self.open_segment = Some((base, file.clone()));
        let left = file.len().min(self.identity.segment_bytes).saturating_sub(position);
        if left == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; left.min(len_max) as usize];
        file.read_at(position, &mut bytes).map_err(StoreError::io("read", &path))?;
        Ok(Some(bytes))
    }

    /// Returns an error for the watermarks if they are lost, and one for each snapshot that is corrupt.
    pub fn corrupt_small_files(&self) -> Vec<StoreError> {
        let check_snapshot = |start: &u64| {
            let path = self.dir.join(snapshots::DIRECTORY).join(offset_name(*start));
            let bytes = self.disk.read(&path).map_err(StoreError::io("read", &path))?.unwrap_or_default();
            SegmentSnapshot::decode(bytes.into()).map_err(|error| corrupt_file(&path, &error.to_string()))
        };
        let lost =
            || corrupt_file(&self.dir.join(WATERMARKS_FILE), "the record of the log's durable end is lost");
        let snapshots = self.snapshots.iter().filter_map(|start| check_snapshot(start).err());
        self.watermarks.is_none().then(lost).into_iter().chain(snapshots).collect()
    }
}
