//! Reads the log in a backup.

use anyhow::{Context, bail};
use bytes::Bytes;
use raftmq_store::SegmentSnapshot;

use super::manifest::{COMPLETE_FILE, Manifest, Part};
use crate::cli::log_reader::{Extent, LogSource, ReadError};
use crate::storage::location::Location;

/// The last complete backup of a broker group.
#[derive(Clone)]
pub(crate) struct BackupLog {
    location: Location,
    pub(crate) manifest: Manifest,
}

impl BackupLog {
    /// Opens the backup of `broker_name` at a place. The name may be left out if there is only one group.
    pub(crate) async fn open(place: &str, broker_name: Option<&str>) -> anyhow::Result<Self> {
        let root = Location::open(place, false)?;
        let location = match (broker_name, &root.folders().await?[..]) {
            (Some(name), _) => root.of_broker(name)?,
            (None, [name]) => root.of_broker(name)?,
            (None, []) => bail!(
                "no backup was found in {place}: use the same location that you gave to `raftmq backup`"
            ),
            (None, names) => bail!(
                "{place} has the backups of several broker groups, in the folders {}: choose one with \
                 --broker",
                names.join(", ")
            ),
        };
        let manifest = Manifest::read(&location, COMPLETE_FILE).await?;
        let manifest = manifest
            .with_context(|| format!("{} has no complete backup: run `raftmq backup`", location.name()))?;
        Ok(Self { location, manifest })
    }

    pub(crate) fn extent(&self) -> Extent {
        Extent::exact(self.manifest.segment_bytes, self.manifest.start..self.manifest.end())
    }

    /// Returns the snapshot that the log begins with, if it needs one.
    ///
    /// # Errors
    /// The file is missing or corrupt, or cannot be read.
    pub(crate) async fn snapshot(&self) -> anyhow::Result<Option<SegmentSnapshot>> {
        let Some(file) = self.manifest.snapshot_name() else { return Ok(None) };
        let snapshot = self.location.read(&file).await?.and_then(|bytes| SegmentSnapshot::decode(bytes).ok());
        let snapshot = snapshot.filter(|snapshot| snapshot.start() == self.manifest.start);
        snapshot.map(Some).with_context(|| {
            format!(
                "{}: the file is missing, or has changed since it was written",
                self.location.name_of(&file)
            )
        })
    }

    /// Returns the part that has a physical offset, or else the next one.
    fn part_from(&self, at: u64) -> Option<&Part> {
        self.manifest.parts.get(self.manifest.parts.partition_point(|part| part.end <= at))
    }
}

impl LogSource for BackupLog {
    async fn read(&mut self, at: u64) -> Result<Bytes, ReadError> {
        let corrupt = |until, cause: &str| Err(ReadError::Corrupt { until, cause: cause.to_owned() });
        let part = match self.part_from(at) {
            Some(part) if part.start <= at => *part,
            next => {
                return corrupt(
                    next.map_or(at + 1, |next| next.start),
                    "the backup has no file for this part of the log",
                );
            }
        };
        match self.location.read(&part.file_name()).await.map_err(ReadError::Failed)? {
            Some(bytes) if bytes.len() as u64 == part.len() && crc32c::crc32c(&bytes) == part.checksum => {
                Ok(bytes.slice((at - part.start) as usize..))
            }
            Some(_) => corrupt(part.end, "the file has changed since it was written"),
            None => corrupt(part.end, "the file is missing"),
        }
    }

    fn place(&self, at: u64) -> String {
        self.location.name_of(&self.part_from(at).map_or(COMPLETE_FILE.to_owned(), Part::file_name))
    }
}
