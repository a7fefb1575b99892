//! The data directory: the record of which node and group it belongs to, and the lock that keeps other processes out.

use std::any::Any;
use std::collections::BTreeMap;
use std::path::Path;

use raftmq_world::Disk;

use crate::error::StoreError;
use crate::files::mapped_file_queue::offset_name;
use crate::log::frame::{FRAME_HEADER_BYTES, FrameHeader};

/// The settings that a data directory was created with. It can only be opened with the same ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub cluster: String,
    /// The name of the Raft group.
    pub broker_name: String,
    pub node_id: u64,
    pub segment_bytes: u64,
}

/// The format version of all files in a data directory. A change that an older release would misread increases it. Formats before
/// this one were never released.
const FORMAT_VERSION: u64 = 3;
/// The key of the identity file's last line, which holds the CRC-32C of the lines before it. Older releases ignore this line.
const CHECKSUM_KEY: &str = "checksum";

impl Identity {
    /// Reads the settings that `dir` was created with.
    ///
    /// # Errors
    /// There is no such directory, or it has a different format.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, StoreError> {
        let path = dir.join("identity");
        let content = disk.read(&path).map_err(StoreError::io("read", &path))?;
        let content = content.ok_or_else(|| {
            corrupt_file(&path, "it is missing, so this is not the data directory of a member")
        })?;
        let text = String::from_utf8_lossy(&content);
        if IdentityFileState::of_text(&text) == IdentityFileState::Corrupt {
            return Err(corrupt_file(
                &path,
                "its checksum is wrong; start the node once normally to rewrite the file",
            ));
        }
        let found = parse_settings(&path, &text)?;
        let text = |key: &str| found.get(key).copied().unwrap_or_default().to_owned();
        let number =
            |key: &str| text(key).parse().map_err(|_| corrupt_file(&path, &format!("{key} is not a number")));
        Ok(Self {
            cluster: text("cluster"),
            broker_name: text("broker_name"),
            node_id: number("node_id")?,
            segment_bytes: number("segment_bytes")?,
        })
    }

    fn settings(&self) -> [(&'static str, String); 5] {
        [
            ("format", FORMAT_VERSION.to_string()),
            ("cluster", self.cluster.clone()),
            ("broker_name", self.broker_name.clone()),
            ("node_id", self.node_id.to_string()),
            ("segment_bytes", self.segment_bytes.to_string()),
        ]
    }

    /// Returns the seed of the log's checksum chain, which the first frame stores in place of its predecessor's checksum. It is
    /// the same on all members of a group, and differs between groups.
    pub(crate) fn chain_seed(&self) -> u32 {
        crc32c::crc32c(format!("{}/{}", self.cluster, self.broker_name).as_bytes())
    }

    /// Checks these settings against the directory's identity file. If that file is missing or corrupt or has no checksum, it is
    /// rewritten. Before that, the settings are compared with the first frame in `log_dir`, so that a damaged file cannot hide
    /// that the directory belongs to another group.
    ///
    /// # Errors
    /// The directory was created with other settings, or by a release with a different format.
    pub(crate) fn check_or_record(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        log_dir: &Path,
    ) -> Result<(), StoreError> {
        let path = dir.join("identity");
        let content = match disk.read(&path).map_err(StoreError::io("read", &path)) {
            Err(error) if error.is_lost_data() => None,
            read => read?,
        };
        let text = content.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
        let contradiction = match IdentityFileState::of_text(&text) {
            IdentityFileState::Corrupt => None,
            IdentityFileState::WithoutChecksum => self.find_contradiction(&path, &text),
            IdentityFileState::Intact | IdentityFileState::EarlierFormat => {
                parse_settings(&path, &text)?;
                return self.find_contradiction(&path, &text).map_or(Ok(()), Err);
            }
        };
        let matches_log = self.matches_log(disk, log_dir)?;
        match contradiction {
            // Without a checksum, a mismatch could be mere corruption, and the log decides. But the log does not record the node
            // id, so a different valid node id is always an error.
            Some(StoreError::Contradiction { path, what: what @ "node_id", found, wanted })
                if found.parse::<u64>().is_ok() =>
            {
                return Err(StoreError::Contradiction { path, what, found, wanted });
            }
            Some(error) if matches_log != Some(true) => return Err(error),
            None if matches_log == Some(false) => {
                return Err(corrupt_file(
                    &path,
                    "it is missing or corrupt, and the log belongs to another cluster or broker group or \
                     has another segment length",
                ));
            }
            _ => {}
        }
        if !disk.list(log_dir).map_err(StoreError::io("list", log_dir))?.is_empty() {
            tracing::info!(file = %path.display(), "recording the owner of this data directory");
        }
        let text: String = self.settings().iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        let text = format!("{text}{CHECKSUM_KEY}={}\n", crc32c::crc32c(text.as_bytes()));
        disk.replace(&path, text.as_bytes()).map_err(StoreError::io("write", &path))
    }

    /// Returns an error for the first setting that differs between `self` and `text`, the content of the identity file.
    fn find_contradiction(&self, path: &Path, text: &str) -> Option<StoreError> {
        let found = parse_key_value_lines(text);
        self.settings().into_iter().find_map(|(what, wanted)| {
            let found = found.get(what).copied().unwrap_or("nothing");
            let path = path.to_owned();
            (found != wanted).then(|| StoreError::Contradiction {
                path,
                what,
                found: found.to_owned(),
                wanted,
            })
        })
    }

    /// Returns whether the log was written with this cluster name, broker name and segment size, judging by the frame at physical
    /// offset 0. Returns `None` if that frame does not exist or is corrupt.
    fn matches_log(&self, disk: &dyn Disk, log_dir: &Path) -> Result<Option<bool>, StoreError> {
        let path = log_dir.join(offset_name(0));
        if !disk.list(log_dir).map_err(StoreError::io("list", log_dir))?.contains(&path) {
            return Ok(None);
        }
        let file = disk.open(&path).map_err(StoreError::io("open", &path))?;
        let mut header = [0; FRAME_HEADER_BYTES];
        if file.read_at(0, &mut header).is_err() {
            return Ok(None);
        }
        let first = FrameHeader::decode(&header).ok();
        Ok(first.map(|(first, _)| first.chain == self.chain_seed() && file.len() == self.segment_bytes))
    }
}

/// The result of verifying the identity file's checksum.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IdentityFileState {
    /// The checksum matches.
    Intact,
    /// The file was written by an older release, which adds no checksum. All those releases use the current format.
    WithoutChecksum,
    /// The file is from before the first release, and has no checksum either.
    EarlierFormat,
    Corrupt,
}

impl IdentityFileState {
    /// Classifies a file's `text` by verifying the checksum in its last line.
    fn of_text(text: &str) -> Self {
        let lines = text.trim_end().rfind('\n').map_or(0, |at| at + 1);
        let (settings, last) = text.split_at(lines);
        let checksum = last.trim_end().strip_prefix(CHECKSUM_KEY).and_then(|last| last.strip_prefix('='));
        let format = parse_key_value_lines(text).get("format").and_then(|format| format.parse().ok());
        match checksum.map(str::parse) {
            Some(Ok(checksum)) if crc32c::crc32c(settings.as_bytes()) == checksum => Self::Intact,
            None if format == Some(FORMAT_VERSION) => Self::WithoutChecksum,
            None if matches!(format, Some(1..FORMAT_VERSION)) => Self::EarlierFormat,
            _ => Self::Corrupt,
        }
    }
}

fn parse_key_value_lines(text: &str) -> BTreeMap<&str, &str> {
    text.lines().filter_map(|line| line.split_once('=')).collect()
}

/// Returns the settings in the file by key.
///
/// # Errors
/// The file's format version is not `FORMAT_VERSION`.
fn parse_settings<'a>(path: &Path, text: &'a str) -> Result<BTreeMap<&'a str, &'a str>, StoreError> {
    let found = parse_key_value_lines(text);
    let format = found.get("format").and_then(|format| format.parse::<u64>().ok());
    if format != Some(FORMAT_VERSION) {
        return Err(StoreError::Illegal(format!(
            "{} has format {}, but this release reads format {FORMAT_VERSION}: start the release that \
             created the directory, and move its topics to a new broker group with `raftmq migrate` \
             (docs/start/migration.md)",
            path.display(),
            found.get("format").unwrap_or(&"nothing")
        )));
    }
    Ok(found)
}

/// Locks a data directory. The lock is released when the returned value is dropped or the process ends.
pub(crate) fn lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn Any + Send>, StoreError> {
    let path = dir.join("lock");
    disk.lock(&path).map_err(StoreError::io("lock", &path))?.ok_or(StoreError::InUse { path })
}

/// Returns the error for a small file that is missing or corrupt.
pub(crate) fn corrupt_file(path: &Path, what: &str) -> StoreError {
    StoreError::Corrupt { path: path.to_owned(), position: 0, physical_offset: 0, what: what.to_owned() }
}

#[cfg(test)]
mod tests {
    use raftmq_world::OsDisk;

    use super::*;

    fn identity() -> Identity {
        Identity { cluster: "c".into(), broker_name: "b".into(), node_id: 1, segment_bytes: 64 * 1024 }
    }

    /// Runs `test` on a directory whose log begins with a frame of the group `broker_name`. `test` gets the identity file's path,
    /// a function that runs `check_or_record` on the directory, and the file's original text.
    fn with_log(broker_name: &str, test: impl Fn(&Path, &dyn Fn(&Identity) -> Result<(), StoreError>, &str)) {
        let dir = tempfile::tempdir().unwrap();
        let log_dir = dir.path().join("commitlog");
        let check = |identity: &Identity| identity.check_or_record(&OsDisk, dir.path(), &log_dir);
        check(&identity()).unwrap();
        let chain = Identity { broker_name: broker_name.into(), ..identity() }.chain_seed();
        let header = FrameHeader {
            kind: crate::log::frame::FrameKind::Blank,
            payload_len: 0,
            records: 0,
            command_len: 0,
            term: 1,
            index: 0,
            physical_offset: 0,
            leader: 1,
            chain,
            payload_checksum: 0,
        };
        let segment = OsDisk.create(&log_dir.join(offset_name(0)), identity().segment_bytes).unwrap();
        segment.write_at(0, &header.encode().0).unwrap();
        let text = std::fs::read_to_string(dir.path().join("identity")).unwrap();
        test(&dir.path().join("identity"), &check, &text);
    }

    #[test]
    fn lost_identity_is_recorded_again() {
        with_log("b", |path, check, text| {
            for at in 0..text.len() {
                let mut changed = text.as_bytes().to_vec();
                changed[at] ^= 2;
                std::fs::write(path, changed).unwrap();
                check(&identity()).unwrap();
                assert!(std::fs::read_to_string(path).unwrap() == text, "byte {at}");
            }
            for len in 0..text.len() - 1 {
                std::fs::write(path, &text[..len]).unwrap();
                check(&identity()).unwrap();
                assert!(std::fs::read_to_string(path).unwrap() == text, "{len} bytes");
            }
            std::fs::remove_file(path).unwrap();
            check(&identity()).unwrap();
            assert_eq!(std::fs::read_to_string(path).unwrap(), text);
        });
    }

    #[test]
    fn directory_of_another_group_is_refused_without_its_identity() {
        with_log("another", |path, check, text| {
            for content in ["", &text[..5], &text.replace("cluster=c", "cluster=d")] {
                std::fs::write(path, content).unwrap();
                let error = check(&identity()).unwrap_err();
                assert!(error.to_string().contains("another cluster or broker group"), "{error}");
            }
        });
    }

    #[test]
    fn directory_of_an_earlier_format_is_refused_and_left_unchanged() {
        with_log("b", |path, check, text| {
            let earlier = text[..text.find(CHECKSUM_KEY).unwrap()].replace("format=3", "format=1");
            std::fs::write(path, &earlier).unwrap();
            let read = Identity::read(&OsDisk, path.parent().unwrap());
            for error in [check(&identity()).unwrap_err(), read.unwrap_err()].map(|error| error.to_string()) {
                assert!(error.contains("format 1") && error.contains("raftmq migrate"), "{error}");
            }
            assert_eq!(std::fs::read_to_string(path).unwrap(), earlier);
        });
    }

    #[test]
    fn other_settings_are_refused_with_and_without_checksum() {
        with_log("b", |path, check, text| {
            let older = &text[..text.find(CHECKSUM_KEY).unwrap()];
            for content in [text, older] {
                std::fs::write(path, content).unwrap();
                for other in [
                    Identity { cluster: "d".into(), ..identity() },
                    Identity { node_id: 2, ..identity() },
                    Identity { segment_bytes: 128 * 1024, ..identity() },
                ] {
                    assert!(matches!(check(&other), Err(StoreError::Contradiction { .. })), "{other:?}");
                }
                check(&identity()).unwrap();
                assert_eq!(std::fs::read_to_string(path).unwrap(), text);
            }
            // Without a checksum, a wrong cluster name or format counts as corruption and is tolerated, because the log matches.
            std::fs::write(path, older.replace("cluster=c", "cluster=d")).unwrap();
            check(&identity()).unwrap();
            std::fs::write(path, older.replace("format=3", "format=4")).unwrap();
            check(&identity()).unwrap();
            // With a valid checksum, format 4 really comes from a later release, so it is refused.
            let later = older.replace("format=3", "format=4");
            let later = format!("{later}{CHECKSUM_KEY}={}\n", crc32c::crc32c(later.as_bytes()));
            std::fs::write(path, later).unwrap();
            assert!(check(&identity()).unwrap_err().to_string().contains("format 4"));
        });
    }
}
