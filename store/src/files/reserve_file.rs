//! A file that occupies part of the reserve (the disk space that messages may not use), so that no other program can take it.
//!
//! Freeing disk space needs some space itself: for the snapshot at the log's new start, for a checkpoint, and for the small files
//! that are written at startup. If other programs have filled the disk, this file is removed to get that space. It is created
//! again when the disk has enough space.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use raftmq_world::Disk;

use crate::error::StoreError;

/// The file's name in the data directory.
const FILE_NAME: &str = "reserve";
/// The file's size is the reserve divided by this number.
const RESERVE_RATIO: u64 = 32;

#[derive(Debug)]
pub(crate) struct ReserveFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// The file was found at startup. Its disk space may not be fully allocated, because a crash may have interrupted its
    /// creation.
    Unverified,
    Allocated,
    Missing,
    /// The disk returned an error when the file was created or removed. The next startup tries again.
    Refused,
}

impl ReserveFile {
    pub(crate) fn new(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        let path = dir.join(FILE_NAME);
        let state = if disk.open(&path).is_ok() { State::Unverified } else { State::Missing };
        Self { disk, path, state: Mutex::new(state) }
    }

    /// Removes the file if `free` is less than half of the file's size. Creates it if the disk is not considered full
    /// (`has_disk_space`) and `free` exceeds `reserve`, the number of bytes to keep free, by more than twice the file's size.
    pub(crate) fn create_or_remove(&self, free: u64, reserve: u64, has_disk_space: bool) {
        let (bytes, path, mut state) = (reserve / RESERVE_RATIO, self.path.display(), self.state.lock());
        let (changed, next) = match *state {
            State::Unverified | State::Allocated if free < bytes / 2 => {
                tracing::warn!(
                    event = "disk-full",
                    free,
                    "the disk is full, so {path} is removed to free its space"
                );
                (self.disk.remove(&self.path).map_err(StoreError::io("remove", &self.path)), State::Missing)
            }
            State::Unverified | State::Missing
                if has_disk_space && bytes > 0 && free > reserve + 2 * bytes =>
            {
                (self.create(bytes), State::Allocated)
            }
            _ => return,
        };
        *state = changed.map_or_else(
            |error| {
                tracing::warn!(
                    event = "disk-failure",
                    "cannot create or remove {path}, so other programs may take its disk space until this \
                     member restarts: {error}"
                );
                State::Refused
            },
            |()| next,
        );
    }

    fn create(&self, bytes: u64) -> Result<(), StoreError> {
        let file = match self.disk.open(&self.path) {
            Ok(file) if file.len() == bytes => file,
            _ => self.disk.create(&self.path, bytes).map_err(StoreError::io("create", &self.path))?,
        };
        file.allocate(0, bytes).map_err(StoreError::io("allocate space for", &self.path))
    }
}

#[cfg(test)]
mod tests {
    use raftmq_world::OsDisk;

    use super::*;

    #[test]
    fn full_disk_gets_space_of_reserve_file() {
        const RESERVE: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let (disk, path) = (Arc::new(OsDisk), dir.path().join(FILE_NAME));
        let file = ReserveFile::new(disk.clone(), dir.path());
        file.create_or_remove(2 * RESERVE, RESERVE, false);
        assert!(!path.exists(), "the disk has too little space for it");
        file.create_or_remove(2 * RESERVE, RESERVE, true);
        assert!(disk.open(&path).unwrap().allocated() >= RESERVE / RESERVE_RATIO);
        file.create_or_remove(RESERVE / RESERVE_RATIO, RESERVE, false);
        assert!(path.exists());
        // After a restart, the existing file is still removed when the disk fills up.
        let file = ReserveFile::new(disk, dir.path());
        file.create_or_remove(0, RESERVE, false);
        assert!(!path.exists());
        file.create_or_remove(0, RESERVE, false);
        file.create_or_remove(0, 0, true);
        assert!(!path.exists());
    }
}
