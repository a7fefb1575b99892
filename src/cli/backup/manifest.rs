//! The manifest of a backup: which group it is of, and which files hold its log.
//!
//! | file in the broker's folder | content |
//! |---|---|
//! | `backup.json` | the manifest of the last complete backup |
//! | `unfinished.json` | the manifest of a backup that is being made |
//! | `<end>-<start>.log` | a part of the log: whole frames of one segment |
//! | `<start>.snapshot` | the snapshot of the first segment, unless that begins at 0 |
//!
//! Parts and snapshots never change, and a manifest is written after the files that it names. So a backup stays valid while the
//! next one is made.

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::storage::location::Location;

pub(super) const COMPLETE_FILE: &str = "backup.json";
pub(super) const UNFINISHED_FILE: &str = "unfinished.json";
/// The version of the layout. A change that an older release would misread increases it.
const FORMAT: u32 = 1;
/// Physical offsets in file names have this many digits.
const OFFSET_DIGITS: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Manifest {
    pub(crate) cluster: String,
    pub(crate) broker_name: String,
    pub(super) group_id: String,
    pub(super) segment_bytes: u64,
    /// The nodes of the group, with the addresses at which they reach each other.
    pub(super) nodes: Vec<(u64, String)>,
    /// The backup has everything that was acknowledged before this time, in ms since the epoch.
    pub(crate) began_ms: i64,
    /// True if no leader has confirmed that, so that the backup may have less.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_unconfirmed: bool,
    /// True if the group has an archive, whose objects the log lists but does not hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_archive: bool,
    /// The physical offset at which the log begins.
    pub(super) start: u64,
    pub(super) parts: Vec<Part>,
}

/// A file with consecutive frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(super) struct Part {
    pub(super) start: u64,
    pub(super) end: u64,
    /// The CRC-32C of the file.
    pub(super) checksum: u32,
    /// The index and the header checksum of the last frame.
    pub(super) last_entry: u64,
    pub(super) chain: u32,
}

/// The content of a manifest's file.
#[derive(Deserialize, Serialize)]
struct ManifestFile<'a> {
    format: u32,
    /// The CRC-32C of the text of `backup`.
    checksum: u32,
    #[serde(borrow)]
    backup: &'a RawValue,
}

impl Part {
    pub(super) fn file_name(&self) -> String {
        format!("{:0OFFSET_DIGITS$}-{:0OFFSET_DIGITS$}.log", self.end, self.start)
    }

    pub(super) fn len(&self) -> u64 {
        self.end - self.start
    }
}

impl Manifest {
    /// The physical offset at which the log ends.
    pub(super) fn end(&self) -> u64 {
        self.parts.last().map_or(self.start, |last| last.end)
    }

    /// The name of the snapshot's file, if the log needs one.
    pub(super) fn snapshot_name(&self) -> Option<String> {
        (self.start > 0).then(|| format!("{:0OFFSET_DIGITS$}.snapshot", self.start))
    }

    /// Returns true for a part or a snapshot from before the start of this backup's log.
    pub(super) fn has_outlived(&self, file: &str) -> bool {
        let offset = file.get(..OFFSET_DIGITS).and_then(|digits| digits.parse::<u64>().ok());
        offset.is_some_and(|at| {
            (file.ends_with(".log") && at <= self.start) || (file.ends_with(".snapshot") && at < self.start)
        })
    }

    pub(super) async fn read(location: &Location, file: &str) -> anyhow::Result<Option<Self>> {
        let decode = |bytes: Bytes| {
            Self::decode(&bytes).with_context(|| format!("{} cannot be used", location.name_of(file)))
        };
        location.read(file).await?.map(decode).transpose()
    }

    pub(super) async fn write(&self, location: &Location, file: &str) -> anyhow::Result<()> {
        location.write(file, self.encode()?.into()).await
    }

    fn encode(&self) -> serde_json::Result<Vec<u8>> {
        let backup = serde_json::value::to_raw_value(self)?;
        serde_json::to_vec(&ManifestFile {
            format: FORMAT,
            checksum: crc32c::crc32c(backup.get().as_bytes()),
            backup: &backup,
        })
    }

    fn decode(bytes: &[u8]) -> anyhow::Result<Self> {
        const CORRUPT: &str =
            "it is corrupt; keep the backup's files, and make a new backup in another location";
        let ManifestFile { format, checksum, backup } = serde_json::from_slice(bytes).context(CORRUPT)?;
        ensure!(format == FORMAT, "it has format {format}, and this release reads format {FORMAT}");
        ensure!(checksum == crc32c::crc32c(backup.get().as_bytes()), CORRUPT);
        let manifest: Self = serde_json::from_str(backup.get()).context(CORRUPT)?;
        let offsets = manifest.parts.iter().flat_map(|part| [part.start, part.end]);
        ensure!([manifest.start].into_iter().chain(offsets).is_sorted(), CORRUPT);
        Ok(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases have to read this text.
    const FORMAT_1: &str = r#"{"format":1,"checksum":1575278388,"backup":{"cluster":"c","broker_name":"b","group_id":"1f","segment_bytes":65536,"nodes":[[1,"h:1"]],"began_ms":7,"start":65536,"parts":[{"start":65536,"end":65600,"checksum":1,"last_entry":2,"chain":3}]}}"#;

    #[test]
    fn format_is_stable() {
        let manifest = Manifest::decode(FORMAT_1.as_bytes()).unwrap();
        assert_eq!(manifest.encode().unwrap(), FORMAT_1.as_bytes());
        assert_eq!(manifest.parts[0].file_name(), "00000000000000065600-00000000000000065536.log");
        assert_eq!(manifest.snapshot_name().unwrap(), "00000000000000065536.snapshot");
    }

    #[test]
    fn every_flipped_bit_is_refused() {
        for (at, bit) in (0..FORMAT_1.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut flipped = FORMAT_1.as_bytes().to_vec();
            flipped[at] ^= 1 << bit;
            assert!(Manifest::decode(&flipped).is_err(), "{at} {bit}");
        }
    }

    #[test]
    fn only_own_files_before_the_start_are_outlived() {
        let manifest = Manifest::decode(FORMAT_1.as_bytes()).unwrap();
        let old_part = Part { start: 0, end: 65536, ..manifest.parts[0] };
        let old_snapshot = Manifest { start: 4096, ..manifest.clone() }.snapshot_name().unwrap();
        assert!(manifest.has_outlived(&old_part.file_name()) && manifest.has_outlived(&old_snapshot));
        let kept = [
            manifest.parts[0].file_name(),
            manifest.snapshot_name().unwrap(),
            "0.log".into(),
            "0".repeat(20),
        ];
        assert!(!kept.iter().any(|file| manifest.has_outlived(file)));
    }
}
