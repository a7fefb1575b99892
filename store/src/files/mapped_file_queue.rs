//! A directory of files of equal length that together hold one long sequence of bytes.
//!
//! Each file is named by the position of its first byte in the sequence, in 20 digits, and begins where the previous file ends.
//! The owner of the queue defines the meaning of the bytes. One thread adds and removes files while any number of threads read.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::RwLock;

use crate::error::StoreError;
use crate::files::open_files::{OpenFiles, PooledFile};
use raftmq_world::{Disk, DiskFile};

/// A file name has this many digits, enough for every `u64`, so that names sort like numbers.
const NAME_DIGITS: usize = 20;

/// The suffix that a file's name has while the file is being created. A crash can leave such a file behind.
const UNFINISHED_SUFFIX: &str = ".new";

/// A file and its position in the sequence.
#[derive(Debug, Clone)]
pub struct PositionedFile {
    /// The position of the file's first byte.
    pub start: u64,
    pub file: Arc<dyn DiskFile>,
}

/// A sequence of bytes in files of equal length. [`OpenFiles`] limits how many of the files are open.
#[derive(Debug)]
pub struct MappedFileQueue {
    files: Arc<OpenFiles>,
    dir: PathBuf,
    file_len: u64,
    table: RwLock<Table>,
}

/// The queue's files, in order. *Invariant*: file `i` covers `[start + i * file_len, start + (i + 1) * file_len)`, and none of
/// these bounds overflows a `u64`.
#[derive(Debug, Default)]
struct Table {
    start: u64,
    files: VecDeque<PooledFile>,
    /// Non-zero while listing the directory is still deferred: the end of the stored data, as passed to `with_end`.
    unlisted_end: u64,
    /// The directory listing ignores files whose start position is not a multiple of this.
    alignment: u16,
    /// True if the listing found that the first file holds no data yet. Its directory entry might then not be durable.
    is_unused: bool,
}

impl Table {
    /// Returns the offset just past the last file.
    fn end(&self, file_len: u64) -> u64 {
        self.start + self.files.len() as u64 * file_len
    }

    /// Returns the index of the file that contains `offset`.
    fn index_of(&self, offset: u64, file_len: u64) -> Option<usize> {
        let index = usize::try_from(offset.checked_sub(self.start)? / file_len).ok()?;
        (index < self.files.len()).then_some(index)
    }

    fn push(&mut self, start: u64, file: PooledFile) {
        if self.files.is_empty() {
            self.start = start;
        }
        self.files.push_back(file);
    }
}

impl MappedFileQueue {
    /// Opens the files in `dir`. After a crash, files that were created without a sync can be missing or empty. An empty first
    /// file is recreated. If a later file is missing or empty, it and all files after it are removed without an error; detecting
    /// the lost data is up to the caller.
    ///
    /// # Errors
    /// [`StoreError::Contradiction`] if the first file has a length other than `file_len` bytes, [`StoreError::Corrupt`] if a
    /// file name is not a position or a later file has a different length, [`StoreError::Illegal`] if `file_len` is 0.
    pub fn open(files: Arc<OpenFiles>, dir: &Path, file_len: u64) -> Result<Self, StoreError> {
        if file_len == 0 {
            return Err(StoreError::Illegal(format!(
                "the file length for {} is 0 bytes, but must be greater",
                dir.display()
            )));
        }
        let queue = Self::new(files, dir, file_len);
        let mut found = list_by_offset(&**queue.files.disk(), dir)?;
        for at in 0..found.len() {
            let (start, path) = &found[at];
            if !queue.add_existing(*start, path)? {
                found.drain(..at);
                // The last file is removed first, so a crash in between leaves the gap in place, and the remaining files are
                // removed next time.
                for (_, path) in found.iter().rev() {
                    queue.files.disk().remove(path).map_err(StoreError::io("remove", path))?;
                }
                break;
            }
        }
        Ok(queue)
    }

    /// Creates an empty queue without looking at `dir`. Any files that are already there are ignored.
    pub(crate) fn new(files: Arc<OpenFiles>, dir: &Path, file_len: u64) -> Self {
        Self { files, dir: dir.to_owned(), file_len, table: RwLock::default() }
    }

    /// Creates a queue over existing files that hold data up to position `end`. Listing the directory is deferred until a file is
    /// first needed. Files that start after `end`, or not at a multiple of `step`, are ignored.
    pub(crate) fn with_end(
        files: Arc<OpenFiles>,
        dir: &Path,
        file_len: u64,
        (end, step): (u64, u16),
    ) -> Self {
        let table = Table { unlisted_end: end, alignment: step, ..Table::default() };
        Self { files, dir: dir.to_owned(), file_len, table: RwLock::new(table) }
    }

    /// Returns whether the queue has at most one file, as far as this is known without listing the directory.
    pub(crate) fn has_one_file(&self) -> bool {
        let table = self.table.read();
        table.unlisted_end.max(table.files.len() as u64 * self.file_len) <= self.file_len
    }

    /// Performs the directory listing that `with_end` deferred, if it is still outstanding.
    fn list_directory(&self) -> Result<(), StoreError> {
        if self.table.read().unlisted_end == 0 {
            return Ok(());
        }
        let mut table = self.table.write();
        let end = table.unlisted_end;
        if end == 0 {
            return Ok(());
        }
        let paths = self.files.disk().list(&self.dir).map_err(StoreError::io("list", &self.dir))?;
        let names = paths.iter().filter_map(|path| parse_offset(path.file_name()?.to_str()?));
        // The listing only determines the first file's start. All files from there to `end` are assumed to exist, even if none
        // was listed; a missing one causes an error when it is opened.
        let counted = names.filter(|start| *start <= end && start.is_multiple_of(table.alignment.into()));
        let start = counted.min().unwrap_or(0);
        let count = (end - start).div_ceil(self.file_len).max(1);
        let files = (0..count).map(|_| PooledFile::default()).collect();
        *table = Table { start, files, unlisted_end: 0, is_unused: start == end, alignment: table.alignment };
        Ok(())
    }

    /// Returns `true`, on the first call only, if the first file existed at startup but held no data. Its directory entry might
    /// not be durable, so the caller has to sync the directory.
    pub(crate) fn take_unused_flag(&self) -> bool {
        std::mem::take(&mut self.table.write().is_unused)
    }

    /// Adds an existing file at the end of the queue. Returns `false` if the file is after a gap or was never fully created.
    fn add_existing(&self, start: u64, path: &Path) -> Result<bool, StoreError> {
        let mut table = self.table.write();
        let is_first = table.files.is_empty();
        if start.checked_add(self.file_len).is_none() {
            return Err(corrupt_file_error(path, start, "its end is beyond the largest position".to_owned()));
        }
        if !is_first && start != table.end(self.file_len) {
            return Ok(false);
        }
        let mut file = self.files.open(path).map_err(StoreError::io("open", path))?;
        if file.is_empty() {
            if !is_first {
                return Ok(false);
            }
            let created = self.files.disk().create_unsynced(path, self.file_len);
            file = created.map_err(StoreError::io("create", path))?;
        }
        if file.len() != self.file_len {
            return Err(self.wrong_length(&*file, start, is_first));
        }
        table.push(start, self.files.keep(file));
        Ok(true)
    }

    /// Returns the error for a file whose length is not `file_len`. For the `first` file, this means that the queue was created
    /// with a different setting; for a later one, that the file is corrupt.
    fn wrong_length(&self, file: &dyn DiskFile, start: u64, first: bool) -> StoreError {
        let (found, wanted) = (file.len(), self.file_len);
        if first {
            StoreError::Contradiction {
                path: file.path().to_owned(),
                what: "file length in bytes",
                found: found.to_string(),
                wanted: wanted.to_string(),
            }
        } else {
            corrupt_file_error(
                file.path(),
                start,
                format!("it has {found} bytes, but the files before it have {wanted}"),
            )
        }
    }

    /// The length of each file in bytes.
    pub fn file_len(&self) -> u64 {
        self.file_len
    }

    pub(crate) fn disk(&self) -> &dyn Disk {
        &**self.files.disk()
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the positions that the files cover, or `None` if there is no file.
    pub fn range(&self) -> Option<Range<u64>> {
        if let Err(error) = self.list_directory() {
            tracing::error!(event = "disk-failure", %error, "cannot list the files of a queue");
        }
        let table = self.table.read();
        (!table.files.is_empty()).then(|| table.start..table.end(self.file_len))
    }

    /// Returns the start position of every file, in order.
    pub fn file_starts(&self) -> Vec<u64> {
        let Some(_) = self.range() else { return Vec::new() };
        let table = self.table.read();
        (0..table.files.len() as u64).map(|i| table.start + i * self.file_len).collect()
    }

    /// Returns the file that holds position `offset`, and opens it if necessary.
    ///
    /// # Errors
    /// The disk cannot open the file, or the file's length has changed since the queue was opened.
    pub fn file_at(&self, offset: u64) -> Result<Option<PositionedFile>, StoreError> {
        {
            let table = self.table.read();
            match table.index_of(offset, self.file_len) {
                None if table.unlisted_end == 0 => return Ok(None),
                None => {}
                Some(index) => {
                    if let Some(file) = table.files[index].get() {
                        return Ok(Some(PositionedFile {
                            start: table.start + index as u64 * self.file_len,
                            file,
                        }));
                    }
                }
            }
        }
        self.list_directory()?;
        self.reopen(offset)
    }

    /// Returns how many of `len` bytes from `offset` on can be read without waiting for the disk. That is 0 if their file has to
    /// be opened first, and `len` if there is no such file.
    pub(crate) fn bytes_in_memory(&self, offset: u64, len: u64) -> u64 {
        let table = self.table.read();
        if table.unlisted_end > 0 {
            return 0;
        }
        let Some(index) = table.index_of(offset, self.file_len) else { return len };
        let Some(file) = table.files[index].get() else { return 0 };
        let start = table.start + index as u64 * self.file_len;
        drop(table);
        file.in_memory(offset - start, len)
    }

    /// Returns the file that contains `offset`, opening it again if the pool has closed it.
    fn reopen(&self, offset: u64) -> Result<Option<PositionedFile>, StoreError> {
        let mut table = self.table.write();
        let Some(index) = table.index_of(offset, self.file_len) else { return Ok(None) };
        let start = table.start + index as u64 * self.file_len;
        if let Some(file) = table.files[index].get() {
            return Ok(Some(PositionedFile { start, file }));
        }
        let path = self.path_of(start);
        let file = self.files.open(&path).map_err(StoreError::io("open", &path))?;
        if file.len() != self.file_len {
            return Err(self.wrong_length(&*file, start, false));
        }
        table.files[index] = self.files.keep(file.clone());
        Ok(Some(PositionedFile { start, file }))
    }

    /// Returns the path of the file that holds a position, and the position within that file, for error messages.
    pub(crate) fn path_at(&self, position: u64) -> (PathBuf, u64) {
        let first = self.range().map_or(0, |range| range.start).min(position);
        let within = (position - first) % self.file_len;
        (self.path_of(position - within), within)
    }

    /// Replaces the file that holds `position` with a zero-filled one. Used when that file is missing or damaged.
    pub(crate) fn recreate(&self, position: u64) -> Result<Option<PositionedFile>, StoreError> {
        let mut table = self.table.write();
        let Some(index) = table.index_of(position, self.file_len) else { return Ok(None) };
        let start = table.start + index as u64 * self.file_len;
        let path = self.path_of(start);
        let file = self.files.disk().create_unsynced(&path, self.file_len);
        let file = file.map_err(StoreError::io("create", &path))?;
        table.files[index] = self.files.keep(file.clone());
        Ok(Some(PositionedFile { start, file }))
    }

    /// Creates a zero-filled file that starts at `start`. This has to be the end of the last file, or any position if there is no
    /// file.
    ///
    /// # Errors
    /// [`StoreError::Divergence`] for any other `start`. If the disk returns an error, nothing has changed.
    pub fn push(&self, start: u64) -> Result<PositionedFile, StoreError> {
        self.push_created(start, |path| self.files.disk().create(path, self.file_len))
    }

    /// Does the same as [`push`](Self::push) without waiting for the disk: see [`Disk::create_unsynced`].
    ///
    /// # Errors
    /// As [`push`](Self::push).
    pub(crate) fn push_unsynced(&self, start: u64) -> Result<PositionedFile, StoreError> {
        self.push_created(start, |path| self.files.disk().create_unsynced(path, self.file_len))
    }

    /// Creates a file with `create` and appends it to the queue. `start` must be the offset at which the last file, if any, ends.
    fn push_created(
        &self,
        start: u64,
        create: impl FnOnce(&Path) -> io::Result<Arc<dyn DiskFile>>,
    ) -> Result<PositionedFile, StoreError> {
        let fits = match self.range() {
            Some(range) => start == range.end,
            None => true,
        };
        if !fits || start.checked_add(self.file_len).is_none() {
            let range = self.range();
            return Err(StoreError::Divergence(format!(
                "a file at {start} does not follow the range {range:?} in {}",
                self.dir.display()
            )));
        }
        // The file is created without holding the lock, because allocation takes milliseconds and readers need the lock. There is
        // only one writer.
        let path = self.path_of(start);
        let file = create(&path).map_err(StoreError::io("create", &path))?;
        self.table.write().push(start, self.files.keep(file.clone()));
        Ok(PositionedFile { start, file })
    }

    /// Removes every file that starts at or after `offset`. The last file is removed first, so a crash leaves no gap.
    ///
    /// # Errors
    /// A file cannot be deleted. That file and those after it have nevertheless been dropped from the queue.
    pub fn remove_from(&self, offset: u64) -> Result<(), StoreError> {
        self.list_directory()?;
        loop {
            let start = {
                let mut table = self.table.write();
                if table.files.is_empty() {
                    return Ok(());
                }
                let start = table.end(self.file_len) - self.file_len;
                if start < offset {
                    return Ok(());
                }
                table.files.pop_back().iter().for_each(|file| self.files.close(file));
                start
            };
            self.remove(start)?;
        }
    }

    /// Removes every file that ends at or below `offset`, oldest first. The last file always stays, because its name records the
    /// end of the sequence.
    ///
    /// # Errors
    /// A file cannot be deleted. That file and those before it have nevertheless been dropped from the queue.
    pub fn remove_below(&self, offset: u64) -> Result<(), StoreError> {
        self.list_directory()?;
        loop {
            let start = {
                let mut table = self.table.write();
                if table.files.len() < 2 || table.start + self.file_len > offset {
                    return Ok(());
                }
                let start = table.start;
                table.files.pop_front().iter().for_each(|file| self.files.close(file));
                table.start += self.file_len;
                start
            };
            self.remove(start)?;
        }
    }

    /// Closes every file, which releases the memory that their maps use. A file is opened again when it is requested.
    pub fn close_files(&self) {
        self.table.read().files.iter().for_each(|file| self.files.close(file));
    }

    /// Closes all files and removes them from the queue. The caller deletes them from the disk. Current readers can continue to
    /// use them.
    pub(crate) fn forget_files(&self) {
        let Table { files, .. } = std::mem::take(&mut *self.table.write());
        files.iter().for_each(|file| self.files.close(file));
    }

    /// Syncs the directory, which makes the names of new files durable.
    pub(crate) fn sync_dir(&self) -> Result<(), StoreError> {
        self.files.disk().sync_dir(&self.dir).map_err(StoreError::io("sync", &self.dir))
    }

    /// Deletes the file that begins at the offset `start` from the disk.
    fn remove(&self, start: u64) -> Result<(), StoreError> {
        let path = self.path_of(start);
        self.files.disk().remove(&path).map_err(StoreError::io("remove", &path))
    }

    fn path_of(&self, start: u64) -> PathBuf {
        self.dir.join(offset_name(start))
    }
}

impl Drop for MappedFileQueue {
    fn drop(&mut self) {
        self.close_files();
    }
}

/// Returns the last component of `path`. If that is not valid UTF-8, returns an empty string, which matches no topic or queue.
pub(crate) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns the name of the file that starts at `offset`.
pub(crate) fn offset_name(offset: u64) -> String {
    format!("{offset:0NAME_DIGITS$}")
}

/// Returns the start position in a file name, or `None` if the name is not a position.
pub(crate) fn parse_offset(name: &str) -> Option<u64> {
    let digits = name.len() == NAME_DIGITS && name.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| name.parse().ok()).flatten()
}

/// Returns the files in `dir` with the positions in their names, in order. Files whose creation was interrupted by a crash are
/// removed.
pub(crate) fn list_by_offset(disk: &dyn Disk, dir: &Path) -> Result<Vec<(u64, PathBuf)>, StoreError> {
    let mut files = Vec::new();
    for path in disk.list(dir).map_err(StoreError::io("list", dir))? {
        let name = path.file_name().and_then(|n| n.to_str()).unwrap_or_default();
        if let Some(start) = parse_offset(name) {
            files.push((start, path));
        } else if name.strip_suffix(UNFINISHED_SUFFIX).is_some_and(|n| parse_offset(n).is_some()) {
            disk.remove(&path).map_err(StoreError::io("remove", &path))?;
        } else {
            return Err(corrupt_file_error(
                &path,
                0,
                format!("its name is not a position in {NAME_DIGITS} digits"),
            ));
        }
    }
    files.sort();
    Ok(files)
}

fn corrupt_file_error(path: &Path, start: u64, what: String) -> StoreError {
    StoreError::Corrupt { path: path.to_owned(), position: 0, physical_offset: start, what }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use raftmq_world::OsDisk;

    const LEN: u64 = 4096;

    /// Opens a queue with the smallest pool of open files.
    fn open(dir: &Path) -> Result<MappedFileQueue, StoreError> {
        MappedFileQueue::open(pool(), dir, LEN)
    }

    fn pool() -> Arc<OpenFiles> {
        OpenFiles::new(Arc::new(OsDisk), 0)
    }

    fn queue_with_files_at(dir: &Path, starts: &[u64]) -> MappedFileQueue {
        let queue = open(dir).unwrap();
        for start in starts {
            queue.push(*start).unwrap();
        }
        queue
    }

    fn count_open_files(queue: &MappedFileQueue) -> usize {
        let open = queue.table.read().files.iter().filter(|file| file.get().is_some()).count();
        assert_eq!(open, queue.files.count());
        open
    }

    #[test]
    fn queue_finds_files_by_offset_and_reopens_them() {
        let dir = tempfile::tempdir().unwrap();
        let queue = queue_with_files_at(dir.path(), &[LEN, 2 * LEN, 3 * LEN]);
        for queue in [queue, open(dir.path()).unwrap()] {
            assert_eq!(queue.range(), Some(LEN..4 * LEN));
            assert_eq!(queue.file_starts(), [LEN, 2 * LEN, 3 * LEN]);
            assert!(queue.file_at(LEN - 1).unwrap().is_none());
            assert!(queue.file_at(4 * LEN).unwrap().is_none());
            assert!(queue.file_at(u64::MAX).unwrap().is_none());
            for offset in [LEN, 2 * LEN - 1, 2 * LEN, 4 * LEN - 1] {
                let found = queue.file_at(offset).unwrap().unwrap();
                assert_eq!(found.start, offset / LEN * LEN);
                assert!(found.file.path().ends_with(offset_name(found.start)));
            }
        }
    }

    #[test]
    fn queue_keeps_few_files_open() {
        let dir = tempfile::tempdir().unwrap();
        let starts: Vec<u64> = (0..20).map(|i| i * LEN).collect();
        let queue = queue_with_files_at(dir.path(), &starts);
        let few = count_open_files(&queue);
        assert!(few < starts.len());
        let held = queue.file_at(0).unwrap().unwrap();
        for start in &starts {
            queue.file_at(*start).unwrap().unwrap().file.write_at(0, &[(*start / LEN) as u8 + 1]).unwrap();
            assert_eq!(count_open_files(&queue), few);
        }
        // A file that the queue has closed stays readable for its current readers.
        queue.close_files();
        assert_eq!(count_open_files(&queue), 0);
        assert_eq!(held.file.bytes()[0], 1);
        assert_eq!(queue.file_at(0).unwrap().unwrap().file.bytes()[0], 1);
        // A second queue shares the limit, and releases its files when it is dropped.
        let other = MappedFileQueue::open(queue.files.clone(), dir.path(), LEN).unwrap();
        assert_eq!(queue.files.count(), few);
        drop(other);
        assert_eq!(queue.files.count(), count_open_files(&queue));
        queue.forget_files();
        assert_eq!((queue.range(), queue.files.count()), (None, 0));
        assert_eq!(open(dir.path()).unwrap().file_starts(), starts);
    }

    #[test]
    fn queue_removes_files_at_both_ends() {
        let dir = tempfile::tempdir().unwrap();
        let queue = queue_with_files_at(dir.path(), &[0, LEN, 2 * LEN, 3 * LEN]);
        queue.remove_from(2 * LEN + 1).unwrap();
        assert_eq!(queue.range(), Some(0..3 * LEN));
        queue.remove_below(2 * LEN - 1).unwrap();
        assert_eq!(queue.range(), Some(LEN..3 * LEN));
        queue.remove_below(u64::MAX).unwrap();
        assert_eq!(queue.range(), Some(2 * LEN..3 * LEN));
        assert_eq!(open(dir.path()).unwrap().range(), queue.range());
        assert_eq!(count_open_files(&queue), 1);
        queue.remove_from(0).unwrap();
        assert_eq!((queue.range(), count_open_files(&queue)), (None, 0));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn queue_refuses_file_that_leaves_gap() {
        let dir = tempfile::tempdir().unwrap();
        let queue = queue_with_files_at(dir.path(), &[LEN]);
        for start in [0, LEN, LEN + 1, 3 * LEN] {
            assert!(matches!(queue.push(start), Err(StoreError::Divergence(_))), "{start}");
        }
        let empty = open(&dir.path().join("none")).unwrap();
        assert!(matches!(empty.push(u64::MAX - 1), Err(StoreError::Divergence(_))));
        assert!(MappedFileQueue::open(pool(), dir.path(), 0).is_err());
    }

    #[test]
    fn open_error_names_wrong_file() {
        let length =
            |len: u64| move |dir: &Path, name: &str| fs::write(dir.join(name), vec![0; len as usize]);
        let full = length(LEN);
        let case = |files: &[&str], short: Option<&str>| {
            let dir = tempfile::tempdir().unwrap();
            files.iter().for_each(|name| full(dir.path(), name).unwrap());
            if let Some(name) = short {
                length(7)(dir.path(), name).unwrap();
            }
            open(dir.path()).unwrap_err()
        };
        let (zero, one) = (offset_name(0), offset_name(LEN));
        for (error, culprit) in [
            (case(&["4096"], None), "4096"),
            (case(&["not-a-number-in-20-di"], None), "not-a-number"),
            (case(&["99999999999999999999"], None), "9999"),
            (case(&["18446744073709551615"], None), "largest position"),
            (case(&[&zero], Some(&one)), "it has 7 bytes"),
        ] {
            assert!(matches!(error, StoreError::Corrupt { .. }), "{error}");
            assert!(error.to_string().contains(culprit), "{error}");
        }
        let error = case(&[], Some(&zero));
        assert!(matches!(error, StoreError::Contradiction { .. }), "{error}");
    }

    #[test]
    fn open_keeps_files_before_first_gap_after_crash() {
        let names: Vec<_> = (0..4).map(|i| offset_name(i * LEN)).collect();
        for (empty, missing, left) in
            [(None, Some(1), 1), (Some(1), None, 1), (Some(3), None, 3), (Some(0), None, 4)]
        {
            let dir = tempfile::tempdir().unwrap();
            for (at, name) in names.iter().enumerate().filter(|(at, _)| Some(*at) != missing) {
                fs::write(dir.path().join(name), vec![1; if Some(at) == empty { 0 } else { LEN as usize }])
                    .unwrap();
            }
            let queue = open(dir.path()).unwrap();
            assert_eq!(queue.range(), Some(0..left * LEN), "{empty:?} {missing:?}");
            assert_eq!(fs::read_dir(dir.path()).unwrap().count() as u64, left);
            let first = queue.file_at(0).unwrap().unwrap().file;
            assert_eq!(first.bytes(), vec![u8::from(empty != Some(0)); LEN as usize]);
            assert_eq!(open(dir.path()).unwrap().range(), queue.range());
        }
    }

    #[test]
    fn open_removes_file_whose_creation_was_interrupted() {
        let dir = tempfile::tempdir().unwrap();
        drop(queue_with_files_at(dir.path(), &[0]));
        let unfinished = dir.path().join(format!("{}{UNFINISHED_SUFFIX}", offset_name(LEN)));
        fs::write(&unfinished, b"half").unwrap();
        assert_eq!(open(dir.path()).unwrap().range(), Some(0..LEN));
        assert!(!unfinished.exists());
    }
}
