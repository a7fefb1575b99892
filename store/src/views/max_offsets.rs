//! The maximum offset of every queue at a checkpoint, so that recovery knows the queues without opening their files.
//!
//! | file in `consumequeue/.max-offsets/` | content |
//! |---|---|
//! | `<20 digits>` | all queues at this physical offset |
//! | `changed-0`, `changed-1` | queues that have changed since then, as of the last two checkpoints |
//!
//! So a checkpoint usually writes only the changed queues. It writes all queues when more than an eighth of them has changed. If
//! a checkpoint is not completed, the files of the previous one are still there. If these files are missing or corrupt, startup
//! recovery reads the files of the queues instead.
//!
//! | at | size | field (little-endian) |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of the following bytes |
//! | 4 | 4 | version, 1 |
//! | 8 | 8 | physical offset of the checkpoint |
//! | 16 | 8 | physical offset of the file with all queues that these changes belong to; in a file with all queues, its own |
//! | 24 | 4 | number of topics that were dropped since |
//! | | | for each: length of the name (2), the name |
//! | | 4 | number of topics |
//! | | | for each: length of the name (2), the name, number of queues (4), and of each queue its id (4) and offset (8) |

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;
use raftmq_world::Disk;

use crate::error::StoreError;
use crate::files::mapped_file_queue::{offset_name, parse_offset};

const DIRECTORY: &str = ".max-offsets";
const VERSION: u32 = 1;
/// The offsets of all queues are written again when the number of changed queues exceeds the total divided by this.
const FULL_REWRITE_RATIO: usize = 8;
/// As long as at most this many queues have changed, only those are written, regardless of `FULL_REWRITE_RATIO`.
const FULL_REWRITE_CHANGES_MIN: usize = 1000;

/// Maximum offsets by topic and queue id.
pub(crate) type OffsetsByTopic = BTreeMap<Arc<str>, BTreeMap<u32, u64>>;

/// The queues that changed between two checkpoints.
#[derive(Debug, Default)]
pub(crate) struct OffsetChanges {
    /// The physical offset of the newer checkpoint.
    pub(crate) as_of: u64,
    /// True if `queues` lists every queue.
    pub(crate) has_all_queues: bool,
    /// Topics that were dropped. If such a topic was created again, `queues` has its new queues.
    pub(crate) dropped: Vec<Arc<str>>,
    /// Topic, queue id and maximum offset.
    pub(crate) queues: Vec<(Arc<str>, u32, u64)>,
}

/// The content of one file with maximum offsets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FileContent {
    /// The physical offset of the checkpoint.
    as_of: u64,
    /// The `as_of` of the file with all queues that these changes apply to. In such a file itself, equal to `as_of`.
    since: u64,
    dropped: BTreeSet<Arc<str>>,
    topics: OffsetsByTopic,
}

/// The maximum offsets of all queues of one store, with their files.
#[derive(Debug, Default)]
pub(crate) struct MaxOffsets {
    /// Changes to be written with the next checkpoint.
    pending: Mutex<Vec<OffsetChanges>>,
    files: Mutex<FileState>,
}

/// Tracks which files exist, and what the next checkpoint has to write.
#[derive(Debug, Default)]
struct FileState {
    full_list: FullListLocation,
    /// All changes since the file with all queues was written.
    changed: FileContent,
    /// The number in the name of the `changed-` file that the last completed checkpoint uses.
    recorded: usize,
    /// The number of the `changed-` file that was written for a checkpoint which is not complete yet, if any.
    flushed: Option<usize>,
    /// Older files that list all queues. They can be removed when the next checkpoint is complete.
    obsolete: Vec<u64>,
}

/// The location of the list of all queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FullListLocation {
    #[default]
    Unknown,
    /// In memory: `changed` lists all queues.
    Pending,
    /// In a file that lists this many queues.
    Written(usize),
}

impl FileContent {
    fn add(&mut self, changes: OffsetChanges) {
        self.as_of = changes.as_of;
        for topic in changes.dropped {
            self.topics.remove(&topic);
            self.dropped.insert(topic);
        }
        for (topic, queue_id, next) in changes.queues {
            self.topics.entry(topic).or_default().insert(queue_id, next);
        }
    }

    /// Applies these changes to `all`, the queues at `since`, and returns all queues at `as_of`.
    fn applied_to(&self, mut all: OffsetsByTopic) -> Self {
        self.dropped.iter().for_each(|topic| drop(all.remove(topic)));
        for (topic, queues) in &self.topics {
            all.entry(topic.clone()).or_default().extend(queues);
        }
        Self { as_of: self.as_of, since: self.as_of, dropped: BTreeSet::new(), topics: all }
    }

    fn queue_count(&self) -> usize {
        self.topics.values().map(BTreeMap::len).sum()
    }

    /// The number of queues and dropped topics to write.
    fn len(&self) -> usize {
        self.queue_count() + self.dropped.len()
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = vec![0; 4];
        out.put_u32_le(VERSION);
        out.put_u64_le(self.as_of);
        out.put_u64_le(self.since);
        out.put_u32_le(self.dropped.len() as u32);
        self.dropped.iter().for_each(|topic| put_name(&mut out, topic));
        out.put_u32_le(self.topics.len() as u32);
        for (topic, queues) in &self.topics {
            put_name(&mut out, topic);
            out.put_u32_le(queues.len() as u32);
            for (queue_id, next) in queues {
                out.put_u32_le(*queue_id);
                out.put_u64_le(*next);
            }
        }
        let checksum = crc32c::crc32c(&out[4..]);
        out[..4].copy_from_slice(&checksum.to_le_bytes());
        out
    }

    /// Returns `None` if the bytes are corrupt or have a different format.
    fn decode(mut bytes: Bytes) -> Option<Self> {
        if bytes.try_get_u32_le().ok()? != crc32c::crc32c(&bytes) || bytes.try_get_u32_le().ok()? != VERSION {
            return None;
        }
        let (as_of, since) = (bytes.try_get_u64_le().ok()?, bytes.try_get_u64_le().ok()?);
        let mut content = Self { as_of, since, ..Self::default() };
        for _ in 0..bytes.try_get_u32_le().ok()? {
            content.dropped.insert(take_name(&mut bytes)?);
        }
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let (topic, count) = (take_name(&mut bytes)?, bytes.try_get_u32_le().ok()?);
            let queue = |_| Some((bytes.try_get_u32_le().ok()?, bytes.try_get_u64_le().ok()?));
            content.topics.insert(topic, (0..count).map(queue).collect::<Option<_>>()?);
        }
        Some(content)
    }
}

fn put_name(out: &mut Vec<u8>, name: &str) {
    out.put_u16_le(name.len() as u16);
    out.put_slice(name.as_bytes());
}

fn take_name(bytes: &mut Bytes) -> Option<Arc<str>> {
    let len = usize::from(bytes.try_get_u16_le().ok()?);
    let name = (bytes.len() >= len).then(|| bytes.split_to(len))?;
    std::str::from_utf8(&name).ok().map(Into::into)
}

fn read(disk: &dyn Disk, path: &Path) -> Result<Option<FileContent>, StoreError> {
    let bytes = disk.read(path).map_err(StoreError::io("read", path))?;
    Ok(bytes.and_then(|bytes| FileContent::decode(bytes.into())))
}

fn write(disk: &dyn Disk, path: &Path, content: &FileContent) -> Result<(), StoreError> {
    disk.replace(path, &content.encode()).map_err(StoreError::io("write", path))
}

/// Returns the path of one of the two files with changed queues. `number` is 0 or 1.
fn path_of_changed(dir: &Path, number: usize) -> PathBuf {
    dir.join(DIRECTORY).join(format!("changed-{number}"))
}

/// Returns the path of the file that lists all queues at the physical offset `as_of`.
fn path_of_all(dir: &Path, as_of: u64) -> PathBuf {
    dir.join(DIRECTORY).join(offset_name(as_of))
}

impl MaxOffsets {
    /// Returns the maximum offsets at physical offset `as_of`; `None` if no checkpoint there has written them.
    ///
    /// # Errors
    /// The disk refused a read.
    pub(crate) fn recover(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        as_of: u64,
    ) -> Result<Option<OffsetsByTopic>, StoreError> {
        self.pending.lock().clear();
        let mut written = self.files.lock();
        *written = FileState::default();
        let own = dir.join(DIRECTORY);
        let files = disk.list(&own).map_err(StoreError::io("list", &own))?;
        written.obsolete =
            files.iter().filter_map(|path| parse_offset(path.file_name()?.to_str()?)).collect();
        for number in 0..2 {
            let changed = read(disk, &path_of_changed(dir, number))?;
            let Some(changed) = changed.filter(|changed| changed.as_of == as_of) else { continue };
            let all = read(disk, &path_of_all(dir, changed.since))?;
            let Some(all) = all.filter(|all| all.as_of == changed.since) else { continue };
            written.obsolete.retain(|older| *older != changed.since);
            (written.full_list, written.recorded) = (FullListLocation::Written(all.queue_count()), number);
            let topics = changed.applied_to(all.topics).topics;
            written.changed = changed;
            return Ok(Some(topics));
        }
        Ok(None)
    }

    /// Discards the recovered offsets, because they do not match the queues.
    pub(crate) fn invalidate(&self) {
        let mut written = self.files.lock();
        (written.full_list, written.changed) = Default::default();
    }

    /// True if there is no list of all queues to build on, so that the next [`OffsetChanges`] must list every queue.
    pub(crate) fn needs_all_queues(&self) -> bool {
        self.files.lock().full_list == FullListLocation::Unknown && self.pending.lock().is_empty()
    }

    /// Adds changes that belong to the next checkpoint.
    pub(crate) fn add_pending(&self, changes: OffsetChanges) {
        self.pending.lock().push(changes);
    }

    /// Writes the added changes for the next checkpoint. `dir` is the directory of the queues. If the disk is full, the
    /// checkpoint is completed without this file, and recovery from it takes longer.
    pub(crate) fn flush(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
        let pending = std::mem::take(&mut *self.pending.lock());
        if pending.is_empty() {
            return Ok(());
        }
        let mut written = self.files.lock();
        pending.into_iter().for_each(|changes| written.add(changes));
        match written.write(disk, dir) {
            Err(error) if error.is_disk_full() => {
                tracing::warn!(
                    event = "disk-full",
                    "the next start reads all queue files, because maximum offsets cannot be written: {error}"
                );
                Ok(())
            }
            other => other,
        }
    }

    /// Removes obsolete files. Called when the checkpoint that was [flushed](Self::flush) last is complete.
    pub(crate) fn clean_up(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
        let mut written = self.files.lock();
        let Some(number) = written.flushed.take() else { return Ok(()) };
        written.recorded = number;
        for as_of in std::mem::take(&mut written.obsolete) {
            let path = path_of_all(dir, as_of);
            disk.remove(&path).map_err(StoreError::io("remove", &path))?;
        }
        Ok(())
    }
}

impl FileState {
    fn add(&mut self, changes: OffsetChanges) {
        if changes.has_all_queues {
            (self.full_list, self.changed) = (FullListLocation::Pending, FileContent::default());
        }
        self.changed.add(changes);
    }

    fn write(&mut self, disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
        let all = match self.full_list {
            FullListLocation::Unknown => return Ok(()),
            FullListLocation::Pending => Some(self.changed.applied_to(OffsetsByTopic::new())),
            FullListLocation::Written(count)
                if self.changed.len() <= FULL_REWRITE_CHANGES_MIN.max(count / FULL_REWRITE_RATIO) =>
            {
                None
            }
            FullListLocation::Written(_) => {
                let all = read(disk, &path_of_all(dir, self.changed.since))?;
                let Some(all) = all else {
                    // The next checkpoint lists all queues, because `needs_all_queues` is true now.
                    self.full_list = FullListLocation::Unknown;
                    return Ok(());
                };
                Some(self.changed.applied_to(all.topics))
            }
        };
        if let Some(all) = all {
            let as_of = all.as_of;
            write(disk, &path_of_all(dir, as_of), &all)?;
            if matches!(self.full_list, FullListLocation::Written(_)) {
                self.obsolete.push(self.changed.since);
            }
            self.obsolete.retain(|older| *older != as_of);
            self.full_list = FullListLocation::Written(all.queue_count());
            self.changed = FileContent { as_of, since: as_of, ..FileContent::default() };
        }
        let number = 1 - self.recorded;
        self.flushed = None;
        write(disk, &path_of_changed(dir, number), &self.changed)?;
        self.flushed = Some(number);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftmq_world::OsDisk;

    /// Builds the changes for a checkpoint at the physical offset `as_of` from (topic, queue id, maximum offset).
    fn changes(as_of: u64, queues: &[(&str, u32, u64)]) -> OffsetChanges {
        let queues = queues.iter().map(|(topic, id, next)| ((*topic).into(), *id, *next)).collect();
        OffsetChanges { as_of, queues, ..OffsetChanges::default() }
    }

    /// Recovers the checkpoint at the physical offset `as_of`, and returns (topic, queue id, maximum offset) for each queue.
    fn recovered_offsets(dir: &Path, as_of: u64) -> Option<Vec<(String, u32, u64)>> {
        let topics = MaxOffsets::default().recover(&OsDisk, dir, as_of).unwrap()?;
        let of_topic = |(topic, queues): (&Arc<str>, &BTreeMap<u32, u64>)| {
            queues.iter().map(|(id, next)| (topic.to_string(), *id, *next)).collect::<Vec<_>>()
        };
        Some(topics.iter().flat_map(of_topic).collect())
    }

    fn expected_offsets(queues: &[(&str, u32, u64)]) -> Option<Vec<(String, u32, u64)>> {
        Some(queues.iter().map(|(topic, id, next)| ((*topic).to_owned(), *id, *next)).collect())
    }

    #[test]
    fn offsets_of_recorded_and_next_checkpoint_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let offsets = MaxOffsets::default();
        assert!(offsets.needs_all_queues() && recovered_offsets(dir, 0).is_none());
        offsets.add_pending(OffsetChanges {
            has_all_queues: true,
            ..changes(10, &[("a", 0, 1), ("a", 7, 2), ("b", 0, 3)])
        });
        assert!(!offsets.needs_all_queues());
        offsets.flush(&OsDisk, dir).unwrap();
        offsets.clean_up(&OsDisk, dir).unwrap();
        let first = expected_offsets(&[("a", 0, 1), ("a", 7, 2), ("b", 0, 3)]);
        offsets.add_pending(changes(20, &[("a", 0, 5)]));
        offsets.flush(&OsDisk, dir).unwrap();
        // Without `clean_up`, the checkpoint at 20 is incomplete. So the one at 30 overwrites its file, and the one at 10
        // survives.
        offsets.add_pending(OffsetChanges { dropped: vec!["a".into()], ..changes(30, &[("a", 1, 9)]) });
        offsets.flush(&OsDisk, dir).unwrap();
        let third = expected_offsets(&[("a", 1, 9), ("b", 0, 3)]);
        assert_eq!(
            (recovered_offsets(dir, 10), recovered_offsets(dir, 20), recovered_offsets(dir, 30)),
            (first, None, third.clone())
        );
        offsets.clean_up(&OsDisk, dir).unwrap();

        let started = MaxOffsets::default();
        assert!(started.recover(&OsDisk, dir, 30).unwrap().is_some() && !started.needs_all_queues());
        started.add_pending(changes(40, &[("c", 0, 1)]));
        started.flush(&OsDisk, dir).unwrap();
        let fourth = expected_offsets(&[("a", 1, 9), ("b", 0, 3), ("c", 0, 1)]);
        assert_eq!((recovered_offsets(dir, 30), recovered_offsets(dir, 40)), (third, fourth));
    }

    #[test]
    fn all_queues_are_written_again_when_many_have_changed() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let offsets = MaxOffsets::default();
        let checkpoint = |as_of, count: u32, are_all| {
            let queues = (0..count).map(|id| ("t".into(), id, as_of)).collect();
            offsets.add_pending(OffsetChanges {
                as_of,
                has_all_queues: are_all,
                queues,
                ..OffsetChanges::default()
            });
            offsets.flush(&OsDisk, dir).unwrap();
        };
        checkpoint(10, 20_000, true);
        offsets.clean_up(&OsDisk, dir).unwrap();
        checkpoint(20, 2_000, false);
        assert!(!path_of_all(dir, 20).exists());
        offsets.clean_up(&OsDisk, dir).unwrap();
        checkpoint(30, 3_000, false);
        assert!(path_of_all(dir, 30).exists() && path_of_all(dir, 10).exists());
        let sum = |as_of| recovered_offsets(dir, as_of).unwrap().iter().map(|(.., next)| next).sum::<u64>();
        assert_eq!((sum(20), sum(30)), (18_000 * 10 + 2_000 * 20, 17_000 * 10 + 3_000 * 30));
        offsets.clean_up(&OsDisk, dir).unwrap();
        assert!(!path_of_all(dir, 10).exists());
        assert_eq!(sum(30), 17_000 * 10 + 3_000 * 30);
    }

    #[test]
    fn corrupt_file_is_rejected() {
        let content = FileContent {
            as_of: 30,
            since: 20,
            dropped: BTreeSet::from(["gone".into()]),
            topics: OffsetsByTopic::from([("t".into(), BTreeMap::from([(3, 4)]))]),
        };
        let bytes = content.encode();
        assert_eq!(FileContent::decode(bytes.clone().into()), Some(content));
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 4;
            assert_eq!(FileContent::decode(changed.into()), None);
            assert_eq!(FileContent::decode(bytes[..at].to_vec().into()), None);
        }
    }
}
