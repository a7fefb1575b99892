//! Keeps the queues of dropped topics until they can be removed.
//!
//! A restart may recover from a checkpoint before the drop, and then needs every unit that this checkpoint covers. So the queues
//! of a dropped topic stay until a checkpoint after the drop is durable, and until then checkpoints write them like the others.
//! If the topic is created again meanwhile, its new queues are in another directory:
//!
//! | directory | queues |
//! |---|---|
//! | `<topic>/` | of a topic that was never dropped |
//! | `@<20 digits>/<topic>/` | of a topic that was last dropped by the command at this physical offset |
//!
//! For each topic, recovery uses the directory that is named after the topic's last drop before the checkpoint. If the topic has
//! had no messages since that drop, this directory does not exist, and the old one would look current. So the drops are also
//! listed in a file, which is written before the checkpoint that covers them: one line `<topic> <physical offset>` for each,
//! followed by the CRC-32C of these lines. Obsolete directories are removed when a checkpoint is durable, or at the next startup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_world::Disk;
use raftmq_world::hash::HashMap;

use crate::error::StoreError;
use crate::files::mapped_file_queue::name_of;
use crate::views::consume_queue::ConsumeQueue;

/// The name of the file with the list of drops. No topic has a name that begins with a dot.
const LIST_FILE: &str = ".dropped";
/// The prefix of the list's last line, which holds the checksum. An older release takes this line for the drop of a topic that
/// does not exist, which is harmless.
const CHECKSUM_PREFIX: &str = "@checksum ";
/// The prefix of directories that are named after the physical offset of a drop.
const DROP_PREFIX: char = '@';

/// Returns the directory of a topic's queues. `last_drop` is the physical offset of the command that dropped the topic last; 0 if
/// it was never dropped.
pub(crate) fn topic_dir(dir: &Path, topic: &str, last_drop: u64) -> PathBuf {
    if last_drop == 0 {
        dir.join(topic)
    } else {
        dir.join(format!("{DROP_PREFIX}{last_drop:020}")).join(topic)
    }
}

/// Dropped topics whose queues are not removed yet.
#[derive(Debug, Default)]
pub(crate) struct DroppedTopics(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The physical offset of each topic's last drop. Drops of a topic without queues are not recorded.
    last_drops: HashMap<Arc<str>, u64>,
    /// Dropped topics in the order of the log.
    dropped: Vec<DroppedTopic>,
}

/// A dropped topic with the queues that it had.
#[derive(Clone, Debug)]
struct DroppedTopic {
    topic: Arc<str>,
    dir: PathBuf,
    /// The physical offset of the command that dropped it.
    physical_offset: u64,
    /// The queues stay here so that the next checkpoint can write their buffered units.
    queues: Vec<Arc<ConsumeQueue>>,
}

impl DroppedTopics {
    /// Returns the physical offset of the topic's last drop; 0 if it was never dropped.
    pub(crate) fn last_drop_of(&self, topic: &str) -> u64 {
        self.0.lock().last_drops.get(topic).copied().unwrap_or(0)
    }

    /// Returns the physical offset of the last drop whose queues are not removed yet.
    pub(crate) fn last_pending(&self) -> Option<u64> {
        self.0.lock().dropped.last().map(|dropped| dropped.physical_offset)
    }

    /// Adds a topic that the command at physical offset `at` drops, with its queues.
    pub(crate) fn add(&self, dir: &Path, topic: &str, at: u64, queues: Vec<Arc<ConsumeQueue>>) {
        queues.iter().for_each(|queue| queue.mark_dropped());
        let mut state = self.0.lock();
        let topic: Arc<str> = topic.into();
        let last_drop = state.last_drops.insert(topic.clone(), at).unwrap_or(0);
        let dir = topic_dir(dir, &topic, last_drop);
        state.dropped.push(DroppedTopic { topic, dir, physical_offset: at, queues });
    }

    /// Makes the list of drops durable, for recovery from a checkpoint after the drops. Recovery from an earlier checkpoint needs
    /// only the queues.
    pub(crate) fn flush(&self, disk: &dyn Disk, dir: &Path) -> Result<(), StoreError> {
        let dropped = self.0.lock().dropped.clone();
        if dropped.is_empty() { Ok(()) } else { write_list(disk, dir, &dropped) }
    }

    /// Removes the queues of topics that were dropped below `limit`, because no recovery needs them any more. Returns these
    /// topics.
    pub(crate) fn clean_up(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        limit: u64,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        let done: Vec<_> =
            self.0.lock().dropped.iter().filter(|dropped| dropped.physical_offset < limit).cloned().collect();
        if done.is_empty() {
            return Ok(Vec::new());
        }
        for dropped in &done {
            dropped.queues.iter().for_each(|queue| queue.detach_files());
            disk.remove_all(&dropped.dir).map_err(StoreError::io("remove", &dropped.dir))?;
        }
        let mut state = self.0.lock();
        state.dropped.retain(|dropped| dropped.physical_offset >= limit);
        let left = state.dropped.clone();
        drop(state);
        write_list(disk, dir, &left)?;
        Ok(done.into_iter().map(|dropped| dropped.topic).collect())
    }

    /// Forgets the last drop of a topic without queues, so that new queues are in the directory `<topic>/` again. Does nothing if
    /// files of the topic are still to be removed.
    pub(crate) fn forget(&self, topic: &str) {
        let mut state = self.0.lock();
        if state.dropped.iter().all(|dropped| &*dropped.topic != topic) {
            state.last_drops.remove(topic);
        }
    }

    /// Returns the directory of each topic for recovery from the checkpoint at `limit`, and removes all other directories
    /// durably.
    pub(crate) fn recover(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        limit: u64,
    ) -> Result<BTreeMap<String, PathBuf>, StoreError> {
        let mut last_drops: BTreeMap<String, u64> = BTreeMap::new();
        let mut note = |topic: &str, at: u64| {
            let newest = last_drops.entry(topic.to_owned()).or_default();
            *newest = at.max(*newest);
        };
        let listed = read_list(disk, dir)?;
        for (topic, at) in listed.iter().flatten().filter(|(_, at)| *at < limit) {
            note(topic, *at);
        }
        let found = find_topic_dirs(disk, dir)?;
        for (topic, at, _) in found.iter().filter(|(_, at, _)| *at == 0 || *at < limit) {
            note(topic, *at);
        }
        let (mut present, mut state) = (BTreeMap::new(), State::default());
        for (topic, at, path) in found {
            if last_drops.get(&topic) != Some(&at) {
                disk.remove_all(&path).map_err(StoreError::io("remove", &path))?;
                continue;
            }
            if at > 0 {
                state.last_drops.insert(topic.as_str().into(), at);
            }
            present.insert(topic, path);
        }
        if listed.is_some() {
            let list = dir.join(LIST_FILE);
            disk.remove(&list).map_err(StoreError::io("remove", &list))?;
        }
        *self.0.lock() = state;
        Ok(present)
    }
}

/// Returns all topic directories in `dir` as (topic, physical offset of the drop in the path or 0, path). Removes empty `@`
/// directories on the way.
fn find_topic_dirs(disk: &dyn Disk, dir: &Path) -> Result<Vec<(String, u64, PathBuf)>, StoreError> {
    let list = |dir: &Path| disk.list(dir).map_err(StoreError::io("list", dir));
    let mut found = Vec::new();
    for path in list(dir)? {
        let name = name_of(&path);
        if name.starts_with('.') {
            continue;
        }
        let Some(digits) = name.strip_prefix(DROP_PREFIX) else {
            found.push((name.to_owned(), 0, path));
            continue;
        };
        let at = digits.parse::<u64>().ok().filter(|at| *at > 0 && format!("{at:020}") == digits);
        let at = at.ok_or_else(|| unexpected_file(&path, "its name is not a physical offset"))?;
        let topics = list(&path)?;
        if topics.is_empty() {
            disk.remove_all(&path).map_err(StoreError::io("remove", &path))?;
        }
        found.extend(topics.into_iter().map(|path| (name_of(&path).to_owned(), at, path)));
    }
    Ok(found)
}

/// Returns the drops in the list; `None` if there is no list.
fn read_list(disk: &dyn Disk, dir: &Path) -> Result<Option<Vec<(String, u64)>>, StoreError> {
    let path = dir.join(LIST_FILE);
    let read = disk.read(&path).map_err(StoreError::io("read", &path));
    let bytes = match read {
        // An unreadable list is reported as corrupt, so that the queues are rebuilt from the log.
        Err(error) if error.is_lost_data() => return Err(unexpected_file(&path, &error.to_string())),
        read => read?,
    };
    let Some(bytes) = bytes else { return Ok(None) };
    let text = String::from_utf8_lossy(&bytes);
    let (text, checksum) = match text.rfind(CHECKSUM_PREFIX) {
        Some(at) => (&text[..at], text[at..].trim_end().strip_prefix(CHECKSUM_PREFIX).map(str::parse)),
        None => (&*text, None),
    };
    if checksum.is_some_and(|checksum| checksum != Ok(crc32c::crc32c(text.as_bytes()))) {
        return Err(unexpected_file(&path, "its checksum is wrong"));
    }
    let drop = |line: &str| {
        let (topic, at) = line.split_once(' ')?;
        Some((topic.to_owned(), at.parse().ok()?))
    };
    let drops: Option<_> = text.lines().map(drop).collect();
    drops.map(Some).ok_or_else(|| unexpected_file(&path, "it is not a list of dropped topics"))
}

/// Replaces the list of drops durably.
fn write_list(disk: &dyn Disk, dir: &Path, dropped: &[DroppedTopic]) -> Result<(), StoreError> {
    let path = dir.join(LIST_FILE);
    let text: String =
        dropped.iter().map(|dropped| format!("{} {}\n", dropped.topic, dropped.physical_offset)).collect();
    let text = format!("{text}{CHECKSUM_PREFIX}{}\n", crc32c::crc32c(text.as_bytes()));
    disk.replace(&path, text.as_bytes()).map_err(StoreError::io("write", &path))
}

/// Returns the error for a file that does not belong in its directory. `what` gives the reason.
pub(crate) fn unexpected_file(path: &Path, what: &str) -> StoreError {
    StoreError::Corrupt { path: path.to_owned(), position: 0, physical_offset: 0, what: what.to_owned() }
}

#[cfg(test)]
mod tests {
    use raftmq_world::OsDisk;

    use super::*;

    #[test]
    fn changed_byte_in_list_drops_no_other_topic() {
        let dir = tempfile::tempdir().unwrap();
        let dropped = DroppedTopic {
            topic: "orders".into(),
            dir: PathBuf::new(),
            physical_offset: 700,
            queues: Vec::new(),
        };
        write_list(&OsDisk, dir.path(), &[dropped]).unwrap();
        let path = dir.path().join(LIST_FILE);
        let intact = std::fs::read(&path).unwrap();
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            std::fs::write(&path, changed).unwrap();
            match read_list(&OsDisk, dir.path()) {
                Ok(drops) => assert_eq!(drops.unwrap()[0], ("orders".to_owned(), 700), "byte {at}"),
                Err(error) => assert!(error.is_lost_data(), "{error}"),
            }
        }
    }
}
